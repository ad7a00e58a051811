//! The lines of PINION LOCKS.

use std::cmp::Reverse;

use pinion_state::transaction::LockStatus;

/// A core lists this many of its oldest locks.
const LINES_MAX: usize = 1_000;
/// A line names the slots of this many keys.
const SLOTS_MAX: usize = 8;

/// Appends one line for each lock, oldest first.
pub(super) fn write(mut locks: Vec<LockStatus>, out: &mut Vec<u8>) {
    locks.sort_by_key(|lock| Reverse(lock.age_ms));
    for LockStatus { group, id, state, slots, primary, age_ms } in locks.into_iter().take(LINES_MAX) {
        let word = |at: usize| u64::from_be_bytes(id.as_chunks().0[at]);
        let (owner, start, number) = (word(0), word(1), word(2));
        let keys = slots.as_ref().map_or("all".to_owned(), |slots| slots.len().to_string());
        let slots: Vec<String> =
            slots.iter().flatten().take(SLOTS_MAX).map(|slot| slot.0.to_string()).collect();
        let primary = primary.map(|primary| primary.0.to_string()).unwrap_or_default();
        let line = format!(
            "age_ms={age_ms} group={} state={state} keys={keys} slots={} primary={primary} owner={owner:012x} \
             transaction={start:016x}-{number}\n",
            group.0,
            slots.join(","),
        );
        out.extend_from_slice(line.as_bytes());
    }
}
