//! Lets a request for all keys of the group wait for a long job without holding back other requests.
//!
//! In the queue of claims, such a request would stop every later one. So it leaves the queue when it meets
//! an old lock or intent, and waits *aside* until the old intents and the claims that were ahead of it have ended. Then it
//! tries again.
//!
//! | request | how it steps aside | after 2 rounds |
//! |---|---|---|
//! | a lock | it is refused; its session releases all locks and sends `AwaitLocks` | it preempts old locks |
//! | SCAN, KEYS, DBSIZE | it stays here; its connection sends nothing meanwhile | it keeps its place |
//!
//! The last round prevents starvation by long jobs that overlap. Holding back later long jobs instead
//! is impossible, because the length of a script shows only while it runs.

use pinion_io::Mono;
use pinion_state::members::Level;
use pinion_state::operation::transaction::AwaitLocks;
use pinion_state::transaction::{ROUNDS_ASIDE_MAX, TransactionId};
use pinion_state::{CoreId, Replies, Reply, ReplyTo};

use super::long_waits::OLD_LOCK_MS;
use super::{Claim, KeySet, Stage};
use crate::group::{Group, Moment};

/// A request that waits aside. Its claim has no keys meanwhile.
pub(super) struct Aside {
    keys: KeySet,
    /// Its time limit begins here. That is postponed while a job ahead of it runs.
    pub since: Mono,
    pub waiter: Waiter,
}

#[derive(Clone, Copy)]
pub(super) enum Waiter {
    /// An `AwaitLocks`.
    Session(ReplyTo),
    /// The reads of the claim, from this core.
    Walk(CoreId),
}

impl Group {
    pub(super) fn await_locks(
        &mut self,
        AwaitLocks { positions, is_shared }: AwaitLocks<'_>,
        to: ReplyTo,
        now: Mono,
        out: &mut dyn Replies,
    ) {
        if self.gate.is_open {
            return out.reply(to, Reply::Ok);
        }
        let keys = KeySet::of_positions(positions.map(|positions| positions.iter()));
        let stage = Stage::Aside(Aside { keys, since: now, waiter: Waiter::Session(to) });
        self.gate.push(Claim::new(KeySet::Empty, is_shared, None, stage));
    }

    /// Lets the waiting lock request of a transaction end old locks.
    pub(super) fn let_preempt(&mut self, id: &TransactionId) {
        for claim in self.gate.claims.iter_mut().filter(|claim| claim.owner == Some(*id)) {
            if let Stage::Requested(request) = &mut claim.stage {
                request.preempts = true;
            }
        }
    }

    /// Handles a claim that has to wait. Returns whether it has ended.
    pub(super) fn make_way(
        &mut self,
        claim: &mut Claim,
        earlier: &mut [Claim],
        (now, time_ms): (Mono, u64),
        out: &mut dyn Replies,
    ) -> bool {
        match claim.stage {
            Stage::Requested(request) if request.preempts => {
                // Preempting another request for whole groups could let them end each other in turn.
                for lock in earlier.iter_mut().filter(|lock| lock.conflicts(claim) && !lock.has_all_keys()) {
                    if let Stage::Granted { until, lease_ms } = &mut lock.stage
                        && self.is_old(Some(lock.locked_at), now)
                    {
                        (*until, *lease_ms) = (now, 0);
                    }
                }
            }
            Stage::Requested(request)
                if claim.has_all_keys()
                    && !claim.is_patient
                    && self.machine.apply.state().level() >= Level::RELEASE_0_4 =>
            {
                let ahead = earlier.iter().filter(|other| other.conflicts(claim));
                let starts = ahead.map(|other| other.owner.map_or(request.since, |_| other.locked_at));
                if self.is_old(starts.chain(self.gate.oldest_intent_on(&claim.keys)).min(), now) {
                    claim.send_back(request.to, Vec::new(), out);
                    return true;
                }
            }
            Stage::Held { origin, since, .. }
                if claim.has_all_keys() && claim.walk_rounds.is_some_and(|it| it < ROUNDS_ASIDE_MAX) =>
            {
                // An earlier request of its connection could return to its core, and then run after it.
                let is_first = !earlier.iter().any(|other| other.is_held_from(origin));
                let locks = earlier.iter().filter(|lock| lock.conflicts(claim) && !lock.admits_read(time_ms));
                let starts = locks.map(|lock| lock.locked_at).chain(self.gate.oldest_intent_on(&claim.keys));
                if is_first && self.is_old(starts.min(), now) {
                    let keys = std::mem::take(&mut claim.keys);
                    claim.order = None;
                    claim.stage = Stage::Aside(Aside { keys, since, waiter: Waiter::Walk(origin) });
                }
            }
            _ => {}
        }
        false
    }

    /// Whether a claim that began at `start` is old. If it is not, the gate looks again when it is.
    fn is_old(&mut self, start: Option<Mono>, now: Mono) -> bool {
        let Some(old_at) = start.map(|start| start.plus_millis(OLD_LOCK_MS)) else { return false };
        if now < old_at {
            self.gate.look_again_at(old_at);
        }
        old_at <= now
    }

    /// Advances a claim that waits aside. Returns whether it stays in its place.
    pub(super) fn advance_aside(
        &mut self,
        claim: &mut Claim,
        earlier: &[Claim],
        moment: &Moment<'_>,
        out: &mut dyn Replies,
    ) -> bool {
        let Stage::Aside(aside) = &mut claim.stage else { unreachable!("the claim waits aside") };
        let is_ahead = |other: &Claim| {
            let is_read_only = other.is_shared && claim.is_shared;
            // A walk waits only for locks.
            let counts = other.owner.is_some() || matches!(aside.waiter, Waiter::Session(_));
            !is_read_only && counts && other.keys.overlaps(&aside.keys)
        };
        let is_old = |since: Mono| since.plus_millis(OLD_LOCK_MS) <= moment.mono;
        let has_old_intent = self.gate.oldest_intent_on(&aside.keys).is_some_and(is_old);
        if !self.gate.is_restored || has_old_intent || earlier.iter().any(is_ahead) {
            if earlier.iter().any(|other| matches!(other.stage, Stage::Granted { .. })) {
                aside.since = moment.mono;
            }
            return !self.refuse_if_overdue(claim, moment, out);
        }
        match aside.waiter {
            Waiter::Session(to) => out.reply(to, Reply::Ok),
            Waiter::Walk(origin) => {
                let stage = Stage::Held { origin, since: moment.mono, batch: None };
                self.gate.push(Claim {
                    reads: std::mem::take(&mut claim.reads),
                    bytes: claim.bytes,
                    walk_rounds: claim.walk_rounds.map(|rounds| rounds + 1),
                    ..Claim::new(KeySet::All, true, None, stage)
                });
                self.gate.look_again_at(moment.mono);
            }
        }
        false
    }
}
