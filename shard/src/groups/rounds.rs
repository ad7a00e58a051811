//! Logs the writes of pipelines to several groups of one core, as one step.
//!
//! A *round* holds batches for groups that commit alone. They share the core's log, so the order of the rounds in that
//! log is the order of their commands in every group.
//!
//! | rule | without it |
//! |---|---|
//! | all groups agree, and all timestamps are taken, before the first entry is proposed | a later write commits, and an earlier one is refused |
//! | the entries share one flush | a crash keeps a later write, and loses an earlier one |
//! | no key has a lock or a held batch | a later write overtakes one that waits |
//! | a read waits for the [durable writes](crate::group) to its keys | one group shows a later write, while another hides an earlier one |

use std::cell::Cell;

use pinion_io::planted;
use pinion_state::{BatchBuf, Key, KeySize, Replies, ReplyError};
use pinion_wal::{GroupId, Wal};
use smallvec::SmallVec;

use super::Groups;
use crate::Admission;
use crate::clock::Issued;
use crate::group::{Moment, refuse};

impl Groups {
    /// Whether a round may write to a group that its origin knows in `epoch`.
    #[must_use]
    pub fn admission(&self, group: GroupId, epoch: u64) -> Admission {
        self.position_of(group).map_or(Admission::Closed, |at| self.admission_at(at, epoch))
    }

    pub(super) fn admission_at(&self, at: usize, epoch: u64) -> Admission {
        let (group, tree) = (&self.members[at].group, self.members[at].group.machine.apply.tree());
        if self.stopped.is_some() || !group.takes_rounds(epoch) || self.refusal(at).is_some() {
            Admission::Closed
        } else if !tree.room() || tree.is_slowed() || !self.env.allocator.issues(self.env.now.mono) {
            Admission::Throttled
        } else if group.has_claims() {
            Admission::HasClaims
        } else {
            Admission::Open
        }
    }

    /// Whether a write to the key at `position` would wait at the gate of its group.
    #[must_use]
    pub fn is_claimed(&self, group: GroupId, position: u64) -> bool {
        self.member(group).is_none_or(|member| member.group.is_claimed(position, true))
    }

    /// The size of a key that is not claimed, and the first round that may still change it. `None` if its row is not in
    /// memory, or if a write outside the rounds may change it.
    #[must_use]
    pub fn applied_size(&self, group: GroupId, database: u8, key: &Key<'_>) -> Option<(KeySize, u64)> {
        let group = &self.member(group)?.group;
        let first_round = group.first_unapplied_round()?;
        Some((group.machine.apply.key_size(database, key)?, first_round))
    }

    /// The most bytes of a round with several batches, each with [`Wal::ENTRY_OVERHEAD_BYTES`].
    #[must_use]
    pub fn round_bytes_max(&self) -> usize {
        self.env.wal.atomic_bytes_max()
    }

    /// The bytes that the budget for proposals has left.
    #[must_use]
    pub fn proposal_room_bytes(&self) -> usize {
        self.env.options.proposal_bytes_max.saturating_sub(self.proposal_bytes())
    }

    /// Logs all batches of a round, or else refuses all. The caller has checked the [admission](Self::admission) of each
    /// group and key, and has passed no lock request or other batch to this core since.
    pub fn append_round(
        &mut self,
        number: u64,
        batches: &mut Vec<(GroupId, BatchBuf)>,
        out: &mut dyn Replies,
    ) {
        let mut places: SmallVec<usize, 16> = SmallVec::new();
        let mut commands = 0;
        let mut bytes = 0;
        for (group, batch) in batches.iter() {
            places.push(self.position_of(*group).expect("the group has admitted the round"));
            commands += u64::from(batch.count());
            bytes += batch.as_bytes().len() + Wal::ENTRY_OVERHEAD_BYTES;
        }
        let mut members = places.clone();
        members.sort_unstable();
        members.dedup();
        let is_atomic = members.len() > 1 && !planted::is("round-spans-flushes");
        // Batches of other cores may be pending. They join the entries of the round if they fit.
        for &at in &members {
            let (count, more_commands, more_bytes) = self.members[at].group.pending_size();
            let more_bytes = more_bytes + count * Wal::ENTRY_OVERHEAD_BYTES;
            if count > 0 && is_atomic && bytes + more_bytes > self.round_bytes_max() {
                self.propose_and_log(at, None, out);
                if self.members[at].group.pending_size().0 > 0 {
                    return refuse_round(batches, out);
                }
            } else {
                (commands, bytes) = (commands + more_commands, bytes + more_bytes);
            }
        }
        let fits = !is_atomic || bytes <= self.round_bytes_max();
        let issued = self.env.allocator.take(commands, self.env.now.mono).ok().filter(|issued| {
            let is_ready =
                |group: &crate::group::Group| !group.state.is_stopped() && group.stamp_floor() < issued.base;
            fits && members.iter().all(|&at| is_ready(&self.members[at].group))
        });
        let Some(reserved) = issued.map(Cell::new) else { return refuse_round(batches, out) };
        let firsts =
            SmallVec::<_, 16>::from_iter(members.iter().map(|&at| self.members[at].group.next_round_entry()));
        for (at, (_, batch)) in places.into_iter().zip(batches.drain(..)) {
            self.sample_batch(at, &batch);
            self.members[at].group.submit_unclaimed(batch, self.env.now.mono);
        }
        if is_atomic {
            self.env.wal.begin_atomic(bytes);
        }
        for (&at, first) in members.iter().zip(firsts) {
            self.propose_and_log(at, Some(&reserved), out);
            first.into_iter().for_each(|first| self.members[at].group.note_round(first, number));
            assert_eq!(self.members[at].group.pending_size().0, 0, "a part of a round was not proposed");
            if planted::is("round-spans-flushes") {
                self.env.wal.flush(self.env.now.mono, true);
            }
        }
        if is_atomic {
            self.env.wal.end_atomic();
        }
    }

    fn propose_and_log(&mut self, at: usize, reserved: Option<&Cell<Issued>>, out: &mut dyn Replies) {
        self.mark(at);
        self.members[at].group.propose(&Moment { reserved, ..self.env.moment(None) }, out);
        if let Err(halt) = self.take_ready(at) {
            self.repair_or_halt(at, &halt, out);
        }
    }
}

#[cold]
fn refuse_round(batches: &mut Vec<(GroupId, BatchBuf)>, out: &mut dyn Replies) {
    batches.drain(..).for_each(|(_, batch)| refuse(&batch, ReplyError::TryAgain, out));
}
