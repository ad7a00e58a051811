//! Commit epochs: a standalone node commits the pipelines that span its cores with one sync in each log.
//!
//! The [board](crate::cluster_view::epochs) puts the rounds of all cores into one order, and gives each core its part.
//! The core logs that part as plain entries. Its [log](pinion_wal::Wal::begin_part) holds them, and all later records,
//! until every part is durable. Recovery [cuts](pinion_wal::agree) an epoch that lacks one. `tools/models` checks the protocol.
//!
//! | rule | without it |
//! |---|---|
//! | a core logs its part whatever has happened to its groups since | the other logs wait for ever, or keep half of an MSET |
//! | a lock is on the board, and the core has no unlogged part, before the lock is granted | a window writes a locked key |
//! | a turn looks for the release after it has received its input | one core hides a write while another shows a later one |
//!
//! Disk writes and wake-ups leave only at the end of a turn. So the turn that sees a release logs the next part and applies
//! nothing. The following one applies, beside the next sync and the other cores.

use std::cell::Cell;

use pinion_io::{Mono, planted};
use pinion_state::transaction::TransactionId;
use pinion_state::{BatchBuf, FIRST_DATA_GROUP, Replies, ReplyError};
use pinion_wal::{GroupId, Participants};

use super::Groups;
use super::env::POLL_MS;
use crate::Admission;
use crate::cluster_view::epochs::{Mail, PostedRound, Seat, Terms};

/// An epoch takes no further round once one of its parts has the bytes of so many full [rounds](super::rounds).
const FULL_ROUNDS_MAX: usize = 4;

/// What one core knows about the epochs.
pub(super) struct Epochs {
    pub seat: Seat,
    /// What the board says about this core.
    admission: Admission,
    /// The groups whose terms may change although they are idle.
    watched: Vec<GroupId>,
    /// The last epoch whose part this core has reported as durable.
    reported: u64,
    /// When this core next tries to close an epoch.
    next_close: Option<Mono>,
    /// Whether the board knows of a throttle here. Its end is not announced.
    is_throttled: bool,
    /// Whether this turn, and the previous one, leave committed entries to the next.
    defers_apply: bool,
    has_deferred_apply: bool,
}

impl Epochs {
    pub const fn begin_turn(&mut self) {
        self.has_deferred_apply = std::mem::replace(&mut self.defers_apply, false);
    }

    pub const fn defers_apply(&self) -> bool {
        self.defers_apply
    }
}

/// This core's part of a closed epoch. Pass it to [`Groups::log_part`] at once.
pub struct EpochPart {
    epoch: u64,
    logs: Participants,
    pub batches: Vec<(GroupId, BatchBuf)>,
}

impl Groups {
    /// Lets this core take part in commit epochs, if its directory allows them. Only a standalone node may call it, on all cores.
    pub fn use_epochs(&mut self) {
        if !crate::directory::may_have_epochs(&self.env.layout) {
            return;
        }
        let seat = Seat::take(self.env.peers.cluster_view.clone(), self.env.core, self.env.layout.cores);
        let (admission, watched) = (Admission::Open, self.member_ids.clone());
        self.env.epochs = Some(Epochs {
            seat,
            admission,
            watched,
            reported: 0,
            next_close: None,
            is_throttled: false,
            defers_apply: false,
            has_deferred_apply: false,
        });
    }

    #[inline]
    #[must_use]
    pub const fn uses_epochs(&self) -> bool {
        self.env.epochs.is_some()
    }

    /// Queues a round for the next epoch. Its groups answer it, unless it [returns](Self::take_part).
    pub fn post_round(&mut self, round: PostedRound) {
        let epochs = self.env.epochs.as_mut().expect("the node uses epochs");
        epochs.seat.post_round(round);
        epochs.next_close = Some(Mono(0));
    }

    /// Withdraws a round that still waits. Returns whether it did.
    pub fn take_back_round(&mut self, id: &TransactionId) -> bool {
        self.env.epochs.as_ref().is_some_and(|epochs| epochs.seat.take_back(id))
    }

    /// Closes an epoch if that is due. Returns this core's part of a closed one, and its rounds that have returned.
    #[inline]
    pub fn take_part(&mut self) -> Option<(EpochPart, Vec<PostedRound>)> {
        if self.env.epochs.as_ref()?.next_close.is_some_and(|due| due <= self.env.now.mono) {
            self.close_epoch();
        }
        let seat = &self.env.epochs.as_ref()?.seat;
        let Mail { batches, epoch, logs, returned, .. } = seat.has_mail().then(|| seat.take_mail())?;
        Some((EpochPart { epoch, logs, batches }, returned))
    }

    #[inline(never)]
    fn close_epoch(&mut self) {
        self.post_terms();
        let (now, env) = (self.env.now.mono, &mut self.env);
        let Some(epochs) = &mut env.epochs else { return };
        let bytes_max = FULL_ROUNDS_MAX * env.wal.atomic_bytes_max();
        let must_poll = epochs.seat.close(|| env.allocator.issues(now), bytes_max, &mut env.view.called);
        epochs.next_close = must_poll.then(|| now.plus_millis(POLL_MS));
    }

    /// Appends a part to the log, with one entry per group as far as their size allows.
    pub fn log_part(&mut self, EpochPart { epoch, logs, mut batches }: EpochPart, out: &mut dyn Replies) {
        if batches.is_empty() {
            return;
        }
        // This epoch has closed, so the previous one is released.
        self.follow_epoch();
        self.env.wal.begin_part(epoch);
        batches.sort_by_key(|(group, _)| *group);
        let mut batches = batches.into_iter().peekable();
        let mut of_group = Vec::new();
        while let Some((group, batch)) = batches.next() {
            of_group.push(batch);
            if batches.peek().is_none_or(|(next, _)| *next != group) {
                let at = self.position_of(group).expect("a group retires only after it was locked");
                self.log_batches(at, &mut of_group, out);
            }
        }
        self.env.wal.end_part(logs);
    }

    /// Logs the batches of a part for one group, after those that are pending there.
    fn log_batches(&mut self, at: usize, batches: &mut Vec<BatchBuf>, out: &mut dyn Replies) {
        let (now, refusal) = (self.env.now.mono, self.refusal(at));
        let count: u64 = batches.iter().map(|batch| u64::from(batch.count())).sum();
        let (moment, group) = (self.env.moment(refusal), &mut self.members[at].group);
        if refusal.is_some() || group.state.is_stopped() {
            group.propose(&moment, out);
        }
        let floor = group.stamp_floor();
        let issued =
            moment.allocator.take(count + group.pending_size().1, now).ok().filter(|it| it.base > floor);
        let reserved = Cell::new(issued.unwrap_or_else(|| {
            group.refuse_pending(Mono(u64::MAX), ReplyError::TryAgain, out);
            moment.allocator.take_reserved(count, floor, now)
        }));
        for batch in batches.drain(..) {
            self.sample_batch(at, &batch);
            self.members[at].group.submit_unclaimed(batch, now);
        }
        let (moment, group) = (self.env.moment(None), &mut self.members[at].group);
        group.propose_all(&crate::group::Moment { reserved: Some(&reserved), ..moment });
        let was_stopped = group.state.is_stopped();
        self.mark(at);
        if let Err(halt) = self.take_ready(at)
            && !was_stopped
        {
            self.repair_or_halt(at, &halt, out);
        }
    }

    /// Reports this core's part once it is durable, and ends the hold on the log once all parts are.
    #[inline]
    pub(super) fn follow_epoch(&mut self) {
        let env = &mut self.env;
        let (Some(epochs), Some(epoch)) = (&mut env.epochs, env.wal.awaited_epoch()) else { return };
        if env.wal.has_durable_part() && std::mem::replace(&mut epochs.reported, epoch) != epoch {
            epochs.seat.note_durable(&mut env.view.called);
        }
        if epochs.seat.is_released(epoch) || planted::is("part-not-held") && epochs.reported == epoch {
            env.wal.release_part();
            (epochs.next_close, epochs.defers_apply) = (Some(Mono(0)), !epochs.has_deferred_apply);
        }
    }

    /// Whether another core has closed or released an epoch that concerns this one.
    #[inline]
    pub(super) fn has_epoch_news(&self) -> bool {
        self.env.epochs.as_ref().is_some_and(|Epochs { seat, .. }| {
            let is_released = self.env.wal.awaited_epoch().is_some_and(|epoch| seat.is_released(epoch));
            seat.has_mail() || is_released
        })
    }

    #[inline]
    pub(super) fn next_look_at_epochs(&self) -> Option<Mono> {
        let epochs = self.env.epochs.as_ref()?;
        let poll = epochs.is_throttled.then(|| self.env.now.mono.plus_millis(POLL_MS));
        Mono::earliest([epochs.next_close, poll, self.has_epoch_news().then_some(Mono(0))])
    }

    /// Tells the board what has changed in the groups of this core.
    #[inline(never)]
    pub(super) fn post_terms(&mut self) {
        let Some(mut epochs) = self.env.epochs.take() else { return };
        let admission = if self.stopped.is_some() || self.env.wal.writable().is_err() {
            Admission::Closed
        } else if self.proposal_bytes() > self.proposal_room_bytes() {
            // The second half of the budget is for the writes that do not wait on the board.
            Admission::Throttled
        } else {
            Admission::Open
        };
        let mut has_changed = std::mem::replace(&mut epochs.admission, admission) != admission;
        if has_changed {
            epochs.seat.post_admission(admission);
        }
        epochs.is_throttled = admission == Admission::Throttled;
        for group in std::mem::take(&mut epochs.watched) {
            match self.position_of(group) {
                Some(at) if self.env.active_groups.busy.has(at) => {}
                Some(at) => has_changed |= self.post_terms_of(at, &mut epochs),
                None => epochs.seat.post_terms(group, None),
            }
        }
        for number in 0..self.env.active_groups.busy.len() {
            has_changed |= self.post_terms_of(self.env.active_groups.busy.get(number), &mut epochs);
        }
        if has_changed {
            epochs.next_close = Some(Mono(0));
        }
        self.env.epochs = Some(epochs);
    }

    /// Returns whether the terms have changed.
    fn post_terms_of(&mut self, at: usize, epochs: &mut Epochs) -> bool {
        let group = &self.members[at].group;
        if group.id < FIRST_DATA_GROUP {
            return false;
        }
        let range_epoch = group.machine.apply.state().tenure.epoch;
        let admission = match self.admission_at(at, range_epoch) {
            // An earlier run may have left prepared commands.
            Admission::HasClaims | Admission::Throttled if group.has_intents() => Admission::Closed,
            Admission::HasClaims => Admission::Open,
            admission => admission,
        };
        let (terms, member) = (Terms { admission, range_epoch }, &mut self.members[at]);
        let has_changed = std::mem::replace(&mut member.terms, terms) != terms;
        if member.group.take_ended_locks() || has_changed {
            epochs.seat.post_terms(member.group.id, Some(terms));
        }
        if admission != Admission::Open || member.group.has_claims() {
            epochs.watched.push(member.group.id);
        }
        epochs.is_throttled |= admission == Admission::Throttled;
        has_changed
    }
}
