//! Intersection and difference in a session, with one round trip for many lookups.

use super::{Combination, Input, Weighted, filter, or_zero};
use crate::command::operation::dictionary::{Entries, Entry};
use crate::command::operation::sorted_set::storage::score_of;
use crate::command::tx::{Done, Tx};

/// The members in the order of their rows, so that lookups in other inputs reach the same blocks.
pub(super) fn entries<'i>(tx: &Tx, (input, _): &'i Weighted<'_>) -> Done<Entries<'i>> {
    match input {
        Input::Sorted(set) => set.entries(tx, 0),
        Input::Plain(set) => set.entries(tx, 0),
    }
}

pub(super) fn weighted_score((input, weight): &Weighted<'_>, entry: &Entry) -> Done<f64> {
    let score = if matches!(input, Input::Sorted(_)) { score_of(&entry.value)? } else { 1.0 };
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
                && !each(tx, score, &entry.field).await?
            {
                return Ok(());
            }
        }
        tx.spill_if_due().await?;
    }
    Ok(())
}
