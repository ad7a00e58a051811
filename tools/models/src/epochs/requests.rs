//! Admits windows to the board, and runs lone requests and transactions beside them.

use super::{Bug, Epochs, Record, State, Way};
use crate::history::{self, Status};
use crate::set::Set;

impl Epochs {
    /// Whether a window conflicts on a core with another one of `others`.
    pub(super) fn meets(&self, window: usize, core: usize, others: Set) -> bool {
        others.without(window).iter().any(|other| self.part(window, core).conflicts(self.part(other, core)))
    }

    pub(super) fn send(&self, state: &mut State, window: usize) {
        history::send(&mut state.clients, window);
        let (way, access) = self.windows[window];
        let cores = self.cores_of(access.keys);
        let is_claimed = cores.iter().any(|core| self.meets(window, core, state.cores[core].claims))
            && !self.has(Bug::WindowIgnoresClaim)
            && !self.has(Bug::EpochWaitsForClaim);
        match way {
            Way::Epoch if is_claimed => state.clients[window].reply(Status::Refused),
            Way::Epoch => state.board.open.push(window),
            Way::Lone | Way::Locks => state.clients[window].unsent = cores,
        }
    }

    pub(super) fn may_run_lone(&self, state: &State, window: usize, core: usize) -> bool {
        let own = &state.cores[core];
        let is_read = self.windows[window].1.writes.is_empty();
        let stable = own.log[..own.synced].iter().take_while(|record| !own.is_held(record)).count();
        let has_looked = own.heard == state.board.released || self.has(Bug::ReadMissesRelease);
        !self.meets(window, core, own.claims)
            && (!is_read || has_looked && !self.meets(window, core, own.unapplied(stable)))
    }

    /// Logs the write of a lone window or a transaction, or answers a read.
    pub(super) fn commit(&self, state: &mut State, window: usize) {
        match self.cores_of(self.windows[window].1.writes).iter().next() {
            Some(core) => state.cores[core].append(Record { windows: vec![window], ..Record::default() }),
            None => {
                self.see(state, window, self.windows[window].1.keys);
                self.answer(state, window);
            }
        }
    }

    /// No window joins the board after a claim that it meets, so all that the lock finds there came earlier.
    pub(super) fn may_grant(&self, state: &State, window: usize, core: usize) -> bool {
        let own = &state.cores[core];
        let on_board = if self.has(Bug::LockPassesBoard) { Set::EMPTY } else { state.unlogged(core) };
        !self.meets(window, core, own.locks.or(own.unapplied(own.log.len())).or(on_board))
    }

    pub(super) fn grant(&self, state: &mut State, window: usize, core: usize) {
        state.cores[core].locks = state.cores[core].locks.with(window);
        self.see(state, window, self.part(window, core).keys);
        if self.cores_of(self.windows[window].1.keys).iter().all(|it| state.cores[it].locks.has(window)) {
            self.commit(state, window);
        }
    }

    pub(super) fn see(&self, state: &mut State, window: usize, keys: Set) {
        keys.iter().for_each(|key| _ = state.clients[window].seen[key].get_or_insert(state.values[key]));
    }

    pub(super) fn answer(&self, state: &mut State, window: usize) {
        state.clients[window].reply(Status::Answered);
        for core in &mut state.cores {
            (core.claims, core.locks) = (core.claims.without(window), core.locks.without(window));
        }
    }
}
