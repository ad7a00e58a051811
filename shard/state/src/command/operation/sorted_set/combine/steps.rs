//! Stores a combination of any size, in a command that [spills](Tx::spill).

use super::windows::{entries, filter_windows, weighted_score};
use super::{Aggregate, Combination, Held, Weighted, ZCombineStore, open};
use crate::command::operation::dictionary::inconsistent;
use crate::command::operation::sorted_set::storage::Builder;
use crate::command::tx::{Done, Sorter, Tx};

pub(super) async fn store(tx: &mut Tx, arguments: ZCombineStore<'_>, event: &'static str) -> Done {
    let ZCombineStore { destination, inputs, combination } = arguments;
    let inputs = open(tx, inputs, combination, &mut Held::default()).await?;
    let mut result = Builder::new(tx, destination);
    if let Combination::Union(aggregate) = combination {
        unite(tx, &inputs, aggregate, Sorter::new(tx, destination), &mut result).await?;
    } else {
        let add =
            async |tx: &mut Tx, score: f64, member: &[u8]| result.add(tx, score, member).await.map(|()| true);
        filter_windows(tx, &inputs, combination, add).await?;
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
            scores.push(tx, name, weighted_score(input, &entry.value)?.to_le_bytes().to_vec()).await?;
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
