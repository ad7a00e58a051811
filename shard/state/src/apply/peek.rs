//! The leader's side of [reads without locks](crate::transaction::peek).

use pinion_lsm::{Cell, Get, Timestamp};

use super::{Apply, Prefetch, live};
use crate::limits::PREFETCH_COMMANDS;
use crate::operation::Argument;
use crate::operation::transaction::Peek;
use crate::transaction::peek::Seen;
use crate::{Key, KeyType, Keyspace};

/// Further values need a session, which accounts for their memory.
const REPLY_BYTES_MAX: usize = 256 << 10;

impl Apply {
    /// Returns `at` and `time_ms`, and then a [`Seen`] for each key.
    #[inline(never)]
    pub(super) fn peek(&self, peek: &Peek<'_>, database: u8, at: Timestamp, time_ms: u64) -> Vec<u8> {
        let (state, since) = (self.state(), Timestamp(peek.since));
        let keyspace = state.databases.stored(Keyspace::of_database(database));
        let is_reshaped = self.store.reshaped_at > since;
        let (mut keys, mut locked) =
            ((0..).zip(peek.keys.iter().map(Key::new)), peek.locked.iter().peekable());
        let (mut out, mut window) =
            (Vec::with_capacity(peek.keys.count() as usize * 96), Vec::with_capacity(PREFETCH_COMMANDS));
        (at.0, time_ms).put(&mut out);
        loop {
            let next = keys.by_ref().take(PREFETCH_COMMANDS);
            window.extend(
                next.map(|(index, key)| (index, key.slot(), Prefetch::new(self.tree(), keyspace, key, None))),
            );
            if window.is_empty() {
                return out;
            }
            while window.iter_mut().fold(false, |more, (.., it)| more | it.advance(self.tree())) {}
            for (index, slot, Prefetch { place, .. }) in window.drain(..) {
                let (floor, room_bytes) = (
                    state.marks().floor(place.database(), slot, at),
                    REPLY_BYTES_MAX.saturating_sub(out.len()),
                );
                let see = |version, cell: Cell<'_>| {
                    let seen = match live(version, cell, floor, 0) {
                        _ if version > since => Seen::Changed,
                        Ok(None) => Seen::Absent,
                        Ok(Some(row)) if peek.wants_values && row.is_divided() => Seen::NeedsLock,
                        Ok(Some(row)) => {
                            match (peek.wants_values && row.kind == KeyType::String).then_some(row.value) {
                                Some(value) if value.len() > room_bytes => Seen::NeedsLock,
                                value => Seen::Row { deadline_ms: row.deadline_ms(), value },
                            }
                        }
                        Err(_) => Seen::NeedsLock,
                    };
                    seen.put(&mut out);
                };
                let seen = if locked.next_if_eq(&index).is_some() || !state.owns(slot) {
                    Seen::NeedsLock
                } else if is_reshaped {
                    Seen::Changed
                } else {
                    match self.tree().get(&place.row, place.hash, at, see) {
                        Get::Found(()) => continue,
                        // A compaction may have dropped its tombstone.
                        Get::Absent if since < state.safe_point => Seen::Changed,
                        Get::Absent => Seen::Absent,
                        Get::OnDisk(_) => Seen::NeedsLock,
                    }
                };
                seen.put(&mut out);
            }
        }
    }
}
