//! Applies and trims the log of one core.

use super::{Bug, Ceiling, Core, Epoch, Epochs, Record, State};
use crate::set::Set;

impl Core {
    pub(super) fn append(&mut self, record: Record) {
        let epoch = self.newest();
        let shows_release = epoch.is_some_and(|epoch| epoch.number <= self.heard);
        self.log.push(Record { epoch, shows_release, ..record });
    }

    pub(super) fn is_held(&self, record: &Record) -> bool {
        record.epoch.is_some_and(|epoch| epoch.number > self.heard)
    }

    pub(super) fn newest(&self) -> Option<Epoch> {
        self.log.last()?.epoch
    }

    /// The epoch of the newest part, unless the log shows its release.
    pub(super) fn doubt(&self) -> Option<Epoch> {
        self.log.last().filter(|last| !last.shows_release)?.epoch
    }

    /// Whether it can drop its first record. A later one must be stable.
    pub(super) fn may_trim(&self) -> bool {
        self.log.get(1).is_some_and(|second| second.is_applied)
    }

    /// The writes of the first record, if they are lone and applied.
    pub(super) fn oldest_lone_writes(&self) -> Set {
        let first = self.log.first().filter(|record| record.is_applied && !record.has_piece);
        Set::of(first.into_iter().flat_map(|record| record.windows.iter().copied()))
    }

    /// The writes that were copied into the chosen records.
    pub(super) fn copies(&self, is_chosen: impl Fn(usize) -> bool) -> Set {
        (0..self.log.len())
            .filter(|at| is_chosen(*at))
            .map(|at| self.log[at].copies)
            .fold(Set::EMPTY, Set::or)
    }

    /// The windows that are not applied, among the first records.
    pub(super) fn unapplied(&self, records: usize) -> Set {
        let records = self.log[..records].iter().filter(|record| !record.is_applied);
        Set::of(records.flat_map(|record| record.windows.iter().copied()))
    }
}

impl Epochs {
    /// The record that a core can apply.
    pub(super) fn next_record(&self, state: &State, core: usize) -> Option<usize> {
        let own @ Core { log, synced, .. } = &state.cores[core];
        let is_free = |at: &usize| {
            !own.is_held(&log[*at])
                || self.has(Bug::AppliedBeforeRelease)
                || self.has(Bug::LaterRecordPasses) && !log[*at].has_piece
        };
        let mut unapplied = (0..*synced).filter(|at| !log[*at].is_applied);
        if self.has(Bug::LaterRecordPasses) {
            unapplied.find(is_free)
        } else {
            unapplied.next().filter(is_free)
        }
    }

    pub(super) fn apply(&self, state: &mut State, core: usize, at: usize) {
        let record = &mut state.cores[core].log[at];
        record.is_applied = true;
        if record.raises_ceiling {
            state.ceiling = Ceiling::Raised;
        }
        for window in record.windows.clone() {
            let part = self.part(window, core);
            self.see(state, window, part.keys);
            self.add_writes(&mut state.values, Set::of([window]), core);
            if self.windows[window].1.keys.iter().all(|key| state.clients[window].seen[key].is_some()) {
                self.answer(state, window);
            }
        }
    }

    /// The tables take the writes of the first record, unless a later one has their copies.
    pub(super) fn trim(&self, state: &mut State, core: usize) {
        let own = &mut state.cores[core];
        let is_kept =
            |at: usize| own.log[at].is_applied || at < own.synced && self.has(Bug::TrimTrustsHeldCopy);
        let (copied, first) = (own.copies(is_kept), own.log.remove(0));
        own.synced -= 1;
        if self.has(Bug::PartNotRepeated) && !own.log.iter().any(|record| record.has_piece) {
            own.log.iter_mut().for_each(|record| record.epoch = None);
        }
        let windows = Set::of(first.windows).filter(|window| !copied.has(window));
        self.add_writes(&mut state.trimmed, windows.or(first.copies), core);
    }

    pub(super) fn add_writes(&self, values: &mut [Set], windows: Set, core: usize) {
        for window in windows.iter() {
            self.part(window, core).writes.iter().for_each(|key| values[key] = values[key].with(window));
        }
    }
}
