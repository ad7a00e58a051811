//! Stores a combination of any size, in a command that [spills](Tx::spill).

use super::{Aggregate, Combination, Held, Input, ZCombineStore, filter, open, or_zero};
use crate::command::operation::dictionary::{Entries, Entry, inconsistent};
use crate::command::operation::sorted_set::storage::{Builder, score_of};
use crate::command::tx::{Done, Sorter, Tx};

type Weighted<'k> = (Input<'k>, f64);

/// The members in the order of their rows, so that lookups in other inputs reach the same blocks.
fn entries<'i>(tx: &Tx, (input, _): &'i Weighted<'_>) -> Done<Entries<'i>> {
    match input {
        Input::Sorted(set) => set.entries(tx, 0),
        Input::Plain(set) => set.entries(tx, 0),
    }
}

fn weighted_score((input, weight): &Weighted<'_>, entry: &Entry) -> Done<f64> {
    let score = if matches!(input, Input::Sorted(_)) { score_of(&entry.value)? } else { 1.0 };
    Ok(or_zero(score * weight))
}

pub(super) async fn store(tx: &mut Tx, arguments: ZCombineStore<'_>, event: &'static str) -> Done {
    let ZCombineStore { destination, inputs, combination } = arguments;
    let inputs = open(tx, inputs, combination, &mut Held::default()).await?;
    let mut result = Builder::new(tx, destination);
    if let Combination::Union(aggregate) = combination {
        unite(tx, &inputs, aggregate, Sorter::new(tx, destination), &mut result).await?;
    } else if let [first, others @ ..] = &inputs[..] {
        let mut entries = entries(tx, first)?;
        while let window = entries.next_window(tx).await?
            && !window.is_empty()
        {
            for (other, _) in others {
                match other {
                    Input::Sorted(set) => set.fetch(tx, &window).await?,
                    Input::Plain(set) => set.fetch(tx, &window).await?,
                }
            }
            for entry in window {
                if let Some(score) =
                    filter(tx, others, combination, weighted_score(first, &entry)?, &entry.field).await?
                {
                    result.add(tx, score, &entry.field).await?;
                }
            }
            tx.spill_if_due().await?;
        }
    }
    result.store(tx, event).await
}

/// Sorts all scores by member and input, so that they are added in the same order as in memory.
async fn unite(
    tx: &mut Tx,
    inputs: &[Weighted<'_>],
    aggregate: Aggregate,
    mut scores: Sorter<'_>,
    result: &mut Builder<'_>,
) -> Done {
    for (number, input) in (0_u32..).zip(inputs) {
        let mut entries = entries(tx, input)?;
        while let Some(entry) = entries.next(tx).await? {
            tx.pace().await?;
            let name =
                [&(entry.field.len() as u32).to_be_bytes(), &entry.field[..], &number.to_be_bytes()].concat();
            scores.push(tx, name, weighted_score(input, &entry)?.to_le_bytes().to_vec()).await?;
        }
    }
    let (mut scores, mut current) = (scores.finish(tx, false)?, None::<(f64, Vec<u8>)>);
    while let Some((name, score)) = scores.next(tx).await? {
        let member = &name[size_of::<u32>()..name.len() - size_of::<u32>()];
        let score = f64::from_le_bytes(*score.first_chunk().ok_or_else(inconsistent)?);
        if let Some((total, _)) = current.as_mut().filter(|(_, last)| last == member) {
            *total = aggregate.apply(*total, score);
        } else if let Some((total, last)) = current.replace((score, member.to_vec())) {
            result.add(tx, total, &last).await?;
        }
    }
    if let Some((total, last)) = current { result.add(tx, total, &last).await } else { Ok(()) }
}
