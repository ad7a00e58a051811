//! What runs beside the rounds: lone requests, validated reads, transactions and a hand-over.

use super::gate::{Claim, Holder, Stage};
use super::{Access, Action, Bug, Entry, HandOver, KEYS_MAX, Prepared, ROUNDS_MAX, State, Status, Way};
use crate::set::Set;

impl State {
    pub fn abort_locked(&mut self, window: usize) {
        self.groups.iter_mut().for_each(|group| group.release(Holder::Lock(window)));
        self.clients[window] = crate::history::Client { status: Status::Refused, ..Default::default() };
    }

    /// A group that does not exist has no record, and logs no `Prepare`.
    pub fn delete_source(&mut self) {
        self.hand_over = HandOver::SourceDeleted;
        (self.groups[1].records, self.groups[1].barred) = ([None; _], ROUNDS_MAX as u8);
    }
}

impl Prepared {
    pub(super) fn other_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (window, (plan, client)) in self.windows.iter().zip(&state.clients).enumerate() {
            match (plan.way, client.status) {
                (Way::Round(_), _) => {}
                (_, Status::Idle) => actions.push(Action::BeginWindow { window }),
                (Way::Validated, Status::Sent) => {
                    let valid = client.unsent.filter(|group| self.is_valid(state, window, group));
                    actions.extend(valid.iter().map(|group| Action::Peek { window, group }));
                }
                (Way::Locks, Status::Sent) => {
                    actions.extend(client.unsent.iter().map(|group| Action::RequestLock { window, group }));
                    actions.extend(self.has_leader_changes.then_some(Action::ExpireLocks { window }));
                    let is_granted =
                        |it: usize| state.groups[it].stage(Holder::Lock(window)) == Some(Stage::Granted);
                    if self.groups_of(Set::of([window])).iter().all(is_granted) {
                        actions.push(Action::CommitLocked { window });
                    }
                }
                _ => {}
            }
        }
        let source = &state.groups[1];
        match state.hand_over {
            HandOver::Planned if self.has_hand_over && source.stage(Holder::Fence).is_none() => {
                actions.push(Action::RequestFence);
            }
            HandOver::Fenced if source.claims.is_empty() && source.log.is_empty() => {
                let may_go = !source.has_records() || self.has(Bug::GroupDeletedWithOutcome);
                actions.extend(may_go.then_some(Action::DeleteSource));
            }
            _ => {}
        }
    }

    /// A window is sent as late as possible, because it then follows the most windows.
    pub(super) fn begin_window(&self, state: &mut State, window: usize) {
        state.send_window(window);
        let (access, way) = (self.windows[window].access, self.windows[window].way);
        if way != Way::Lone {
            state.clients[window].unsent = self.groups_of(Set::of([window]));
            // The origin knows the newest timestamps. With older ones, only more reads would fail.
            for key in access.keys.iter().filter(|_| way == Way::Validated) {
                state.clients[window].seen[key] = Some(state.groups[self.owners[key]].values[key]);
            }
            return;
        }
        let group = self.owner(state, access.keys.iter().next().expect("a window has a key"));
        let awaited = self.awaited(&state.groups[group], access, !self.has(Bug::ReadPassesIntent));
        let has_one_key = access.keys.len() == 1 || self.has(Bug::ReadOfTwoKeysHasNoStamp);
        let claim = match access.writes.is_empty() {
            true if awaited.is_empty() => return self.run_lone(state, window, group),
            true if has_one_key => Claim { awaited, ..Claim::new(Holder::Read(window), access) },
            _ => Claim::new(Holder::Lone(window), access),
        };
        state.groups[group].claims.push(claim);
    }

    pub(super) fn run_lone(&self, state: &mut State, window: usize, group: usize) {
        let access = self.windows[window].access;
        let is_owner = access.keys.iter().all(|key| self.owner(state, key) == group);
        if is_owner {
            state.execute(window, group, access);
        }
        state.reply(window, if is_owner { Status::Answered } else { Status::Refused });
    }

    /// Whether no key of a validated read has changed or is about to. A read that fails has no effect.
    fn is_valid(&self, state: &State, window: usize, group: usize) -> bool {
        let (own, part) = (&state.groups[group], self.part(window, group));
        self.awaited(own, part, !self.has(Bug::ValidationIgnoresIntent)).is_empty()
            && part.keys.iter().all(|key| {
                self.owner(state, key) == group && state.clients[window].seen[key] == Some(own.values[key])
            })
    }

    pub(super) fn peek(&self, state: &mut State, window: usize, group: usize) {
        let unsent = &mut state.clients[window].unsent;
        *unsent = unsent.without(group);
        if unsent.is_empty() {
            state.reply(window, Status::Answered);
        }
    }

    pub(super) fn request_lock(&self, state: &mut State, window: usize, group: usize) {
        state.clients[window].unsent = state.clients[window].unsent.without(group);
        state.groups[group].claims.push(Claim::new(Holder::Lock(window), self.part(window, group)));
    }

    pub(super) fn fetch_locked(&self, state: &mut State, window: usize, group: usize) {
        for key in self.part(window, group).keys.iter() {
            state.clients[window].seen[key] = Some(state.groups[group].values[key]);
        }
    }

    pub(super) fn commit_locked(&self, state: &mut State, window: usize) {
        state.reply(window, Status::Answered);
        for group in &mut state.groups {
            if let Some(lock) = group.claim(Holder::Lock(window)) {
                lock.stage = Stage::Logged;
                group.log.push(Entry::Effects(Holder::Lock(window)));
            }
        }
    }

    /// A transaction logs rows that it has computed from the fetched ones.
    pub(super) fn write_locked(&self, state: &mut State, window: usize, group: usize) {
        for key in self.part(window, group).writes.iter() {
            let fetched = state.clients[window].seen[key].expect("the lock has fetched the key");
            state.groups[group].values[key] = fetched.with(window);
        }
    }

    pub(super) fn request_fence(&self, state: &mut State) {
        let keys = Set::of(0..KEYS_MAX);
        state.groups[1].claims.push(Claim::new(Holder::Fence, Access { keys, writes: keys }));
    }

    /// The model `hand_over` checks how the rows reach the target.
    pub(super) fn hand_over(&self, state: &mut State) {
        for key in (0..self.owners.len()).filter(|key| self.owners[*key] == 1) {
            state.groups[0].values[key] = state.groups[1].values[key];
        }
        state.hand_over = HandOver::Fenced;
    }
}
