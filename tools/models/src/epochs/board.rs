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

    pub(super) fn sync(&mut self, core: usize) {
        let number = self.cores[core].log[self.cores[core].synced].epoch.map(|epoch| epoch.number);
        self.cores[core].synced += 1;
        for closed in self.board.closed.iter_mut().filter(|closed| Some(closed.epoch.number) == number) {
            closed.durable = closed.durable.with(core);
        }
        while self.board.closed.first().is_some_and(|closed| closed.durable == closed.epoch.cores) {
            self.board.released = self.board.closed.remove(0).epoch.number;
        }
    }
}

impl Epochs {
    pub(super) fn may_close(&self, state: &State) -> bool {
        !state.board.open.is_empty()
            && (state.board.closed.is_empty() || self.has(Bug::EpochsOverlap))
            && (state.ceiling != Ceiling::Reached || self.has(Bug::StampedWhenLogged))
    }

    pub(super) fn close(&self, Board { open, closed, released }: &mut Board) {
        let keys = open.iter().fold(Set::EMPTY, |keys, window| keys.or(self.windows[*window].1.keys));
        let epoch = Epoch { number: *released + closed.len() as u8 + 1, cores: self.cores_of(keys) };
        let [logged, durable, overtaken] = [Set::EMPTY; 3];
        closed.push(Closed { epoch, windows: std::mem::take(open), logged, durable, overtaken });
    }

    /// Whether a core may take a timestamp for another request.
    pub(super) fn may_stamp(&self, state: &State, core: usize) -> bool {
        state.next_part(core).is_none() || self.has(Bug::LaterStampFirst)
    }

    pub(super) fn may_log_part(&self, state: &State, core: usize) -> bool {
        let Some(at) = state.next_part(core) else { return false };
        let is_claimed = |window: &usize| self.meets(*window, core, state.cores[core].claims);
        !(state.board.closed[at].overtaken.has(core)
            || self.has(Bug::EpochWaitsForClaim) && state.board.closed[at].windows.iter().any(is_claimed)
            || self.has(Bug::StampedWhenLogged) && state.ceiling == Ceiling::Reached)
    }

    pub(super) fn log_part(&self, state: &mut State, core: usize) {
        let at = state.next_part(core).expect("the action is enabled");
        state.cores[core].heard = state.board.released;
        let closed = &mut state.board.closed[at];
        closed.logged = closed.logged.with(core);
        let (epoch, mut windows) = (Some(closed.epoch), closed.windows.clone());
        windows.retain(|window| !self.part(*window, core).keys.is_empty());
        if self.has(Bug::OwnOrder) && core == 1 {
            windows.reverse();
        }
        if self.has(Bug::PartSpansFlushes) {
            state.cores[core].append(Record { epoch, ..Record::default() });
        }
        let own = &mut state.cores[core];
        let joins_flush = self.has(Bug::PartJoinsFlush) && own.synced < own.log.len();
        own.append(Record { epoch, windows, joins_flush, ..Record::default() });
    }
}
