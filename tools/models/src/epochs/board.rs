//! Closes epochs, logs their parts, and releases them.

use super::{Board, Bug, Ceiling, Closed, Epoch, Epochs, Record, State};
use crate::set::Set;

impl State {
    /// The windows on the board that a core has not logged.
    pub(super) fn unlogged(&self, core: usize) -> Set {
        let closed = self.board.closed.iter().filter(|closed| !closed.logged.has(core));
        Set::of(closed.flat_map(|closed| &closed.windows).chain(&self.board.open).copied())
    }

    pub(super) fn next_part(&self, core: usize) -> Option<usize> {
        self.board.closed.iter().position(|it| it.epoch.cores.has(core) && !it.logged.has(core))
    }
}

impl Epochs {
    pub(super) fn sync(&self, State { cores, board, .. }: &mut State, core: usize) {
        let record = &cores[core].log[cores[core].synced];
        let ended = record.epoch.filter(|_| !record.is_continued || self.has(Bug::FirstFlushCounts));
        cores[core].synced += 1;
        for closed in board.closed.iter_mut().filter(|closed| Some(closed.epoch) == ended) {
            closed.durable = closed.durable.with(core);
        }
        while board.closed.first().is_some_and(|closed| closed.durable == closed.epoch.cores) {
            board.released = board.closed.remove(0).epoch.number;
        }
    }

    pub(super) fn may_close(&self, state: &State) -> bool {
        !state.board.open.is_empty()
            && (state.board.closed.is_empty() || self.has(Bug::EpochsOverlap))
            && state.ceiling != Ceiling::Reached
    }

    pub(super) fn close(&self, Board { open, closed, released }: &mut Board) {
        let keys = open.iter().fold(Set::EMPTY, |keys, window| keys.or(self.windows[*window].1.keys));
        let epoch = Epoch { number: *released + closed.len() as u8 + 1, cores: self.cores_of(keys) };
        closed.push(Closed { epoch, windows: std::mem::take(open), logged: Set::EMPTY, durable: Set::EMPTY });
    }

    pub(super) fn may_log_part(&self, state: &State, core: usize) -> bool {
        let Some(at) = state.next_part(core) else { return false };
        let is_claimed = |window: &usize| self.meets(*window, core, state.cores[core].claims);
        !(self.has(Bug::EpochWaitsForClaim) && state.board.closed[at].windows.iter().any(is_claimed)
            || self.has(Bug::StampsNotReserved) && state.ceiling == Ceiling::Reached)
    }

    pub(super) fn log_part(&self, state: &mut State, core: usize, joins: bool, spans: bool) {
        let at = state.next_part(core).expect("the action is enabled");
        state.cores[core].heard = state.board.released;
        let closed = &mut state.board.closed[at];
        closed.logged = closed.logged.with(core);
        let (epoch, mut windows) = (Some(closed.epoch), closed.windows.clone());
        windows.retain(|window| !self.part(*window, core).keys.is_empty());
        if self.has(Bug::OwnOrder) && core == 1 {
            windows.reverse();
        }
        let (own, joins_flush) = (&mut state.cores[core], joins && self.has(Bug::EarlierRecordPasses));
        let mut record = own.log.pop_if(|_| joins && !joins_flush).unwrap_or_default();
        (record.epoch, record.has_piece, record.shows_release) = (epoch, true, false);
        if spans {
            own.log.push(Record { is_continued: true, ..record.clone() });
        }
        record.windows.extend(windows);
        own.log.push(Record { joins_flush, ..record });
    }
}
