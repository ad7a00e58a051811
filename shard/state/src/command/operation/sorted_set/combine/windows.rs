//! Intersection and difference, with many lookups at a time. A session needs one round trip for them.

use super::{Combination, Input, Weighted, or_zero};
use crate::command::operation::dictionary::{Entries, Window};
use crate::command::operation::sorted_set::storage::score_of;
use crate::command::tx::{Done, Tx};

/// The members in the order of their rows, so that lookups in other inputs reach the same blocks.
pub(super) fn entries<'i>(tx: &Tx, (input, _): &'i Weighted<'_>) -> Done<Entries<'i>> {
    match input {
        Input::Sorted(set) => set.entries(tx, 0),
        Input::Plain(set) => set.entries(tx, 0),
    }
}

pub(super) fn weighted_score((input, weight): &Weighted<'_>, value: &[u8]) -> Done<f64> {
    let score = if matches!(input, Input::Sorted(_)) { score_of(value)? } else { 1.0 };
    Ok(or_zero(score * weight))
}

/// Passes each score and member of the result to `each`, until it returns false.
pub(super) async fn filter_windows(
    tx: &mut Tx,
    inputs: &[Weighted<'_>],
    combination: Combination,
    mut each: impl AsyncFnMut(&mut Tx, f64, &[u8]) -> Done<bool>,
) -> Done {
    let [first, others @ ..] = inputs else { return Ok(()) };
    let (mut entries, mut window, mut has_more) = (entries(tx, first)?, Window::default(), true);
    while has_more {
        has_more = entries.refill(tx, &mut window, usize::MAX).await?;
        let mut totals: Vec<_> =
            window.iter().map(|(_, value)| weighted_score(first, value).map(Some)).collect::<Done<_>>()?;
        for (other, weight) in others {
            let mut slots = totals.iter_mut();
            let mut note = |_: &mut Tx, score: Option<f64>| {
                let slot = slots.next().expect("each member has a total");
                *slot = slot.and_then(|total| combination.with(total, score.map(|score| score * weight)));
                Ok(())
            };
            match other {
                Input::Sorted(set) => set.look_up(tx, &window, &mut note).await?,
                Input::Plain(set) => {
                    set.look_up(tx, &window, &mut |tx, is_member| note(tx, is_member.then_some(1.0))).await?
                }
            }
            window.retain(totals.iter().map(Option::is_some));
            totals.retain(Option::is_some);
        }
        for ((member, _), score) in window.iter().zip(totals.into_iter().flatten()) {
            if !each(tx, score, member).await? {
                return Ok(());
            }
        }
        tx.spill_if_due().await?;
    }
    Ok(())
}
