//! Reads keys of several groups from memory, in one step.

use std::ops::RangeInclusive;

use pinion_lsm::{Cell, Get};

use super::{Apply, Prefetch, live};
use crate::limits::PREFETCH_COMMANDS;
use crate::{Key, Keyspace, Row};

impl Apply {
    /// Passes the published row of each key to `each`. Returns `None` as soon as `each` does, or if a row
    /// is not in memory or lacks its value. The groups judge expiry by `times_ms`, so no key may expire between those.
    pub fn read_together(
        keys: &[Key<'_>],
        groups: &[&Self],
        database: u8,
        times_ms: RangeInclusive<u64>,
        each: &mut dyn FnMut(Option<Row<'_>>) -> Option<()>,
    ) -> Option<()> {
        let (mut window, mut hits) = (Vec::with_capacity(keys.len().min(PREFETCH_COMMANDS)), 0);
        for (keys, groups) in keys.chunks(PREFETCH_COMMANDS).zip(groups.chunks(PREFETCH_COMMANDS)) {
            window.clear();
            window.extend(keys.iter().zip(groups).map(|(key, group)| {
                Prefetch::of_key(
                    group.tree(),
                    group.state().databases.stored(Keyspace::of_database(database)),
                    key,
                )
            }));
            while window
                .iter_mut()
                .zip(groups)
                .fold(false, |more, (it, group)| more | it.advance(group.tree()))
            {}
            for ((key, group), Prefetch { place, .. }) in keys.iter().zip(groups).zip(&window) {
                let floor = group.state().marks().floor(place.database(), key.slot(), group.published());
                let pass_on = |at, cell: Cell<'_>| match live(at, cell, floor, *times_ms.start()).ok()? {
                    Some(row) if row.expired(*times_ms.end()) => None,
                    Some(row) if row.is_divided() => None,
                    row => each(row.inspect(|_| hits += 1)),
                };
                match group.tree().get(&place.row, place.hash, group.published(), pass_on) {
                    Get::Found(passed) => passed?,
                    Get::Absent => each(None)?,
                    Get::OnDisk(_) => return None,
                }
            }
        }
        groups.first()?.lookups().add([keys.len() as u64 - hits, hits]);
        Some(())
    }
}
