//! Requests whose keys lie in several slots.

use pinion_state::Slot;

use super::action::Keyed;
use super::error::CommandError;

/// Where the keys of a request lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crossing {
    /// In one slot.
    One(Slot),
    /// In several: the request is split by group (or has only one group to go to).
    Many,
}

/// Where the keys lie. Fails if the request would need a transaction across groups, which the server
/// itself no longer refuses.
pub fn crossing(keyed: &Keyed<'_>, data_groups: usize) -> Result<Crossing, CommandError<'static>> {
    let mut keys = keyed.keys();
    let first = keys.next().expect("there is a key").slot();
    if keys.all(|key| key.slot() == first) {
        return Ok(Crossing::One(first));
    }
    if keyed.kind.splits() || data_groups == 1 { Ok(Crossing::Many) } else { Err(CommandError::CrossSlot) }
}
