//! What every replica does for a hand-over: the source makes a checkpoint under its fence, and the
//! target links the rows of that checkpoint and later removes it.
//!
//! | invariant | reason |
//! |---|---|
//! | a checkpoint counts only if its boundary has the fence | all replicas must adopt the same rows (S5) |
//! | it is removed only when the target's tables hold the decision | until then a replay needs it |
//! | a replica of the target that has none asks its leader for a snapshot | it must not serve without the rows |

use pinion_lsm::{CheckpointError, Ingestion, Tree, remove_all};
use pinion_wal::disk::Disk;
use pinion_wal::task::{Class, Join};
use pinion_wal::{LogIndex, Mono};

use super::catalog::POLL_MS;
use super::{Groups, Member};
use crate::apply::{Awaited, State, ingest};
use crate::catalog::Checkpoint;
use crate::consensus::peer::Said;
use crate::limits::CHECKPOINT_WAIT_MS;
use crate::{GroupId, ReplicaId, Replies, planted};

/// The pause before a step is repeated that has failed, or that may wait for long, in milliseconds.
const PAUSE_MS: u64 = 100;
/// How often a follower says that it has the rows, in milliseconds.
const REPEAT_MS: u64 = 10;

/// The work of one replica on checkpoints.
#[derive(Default)]
pub(super) struct Staging {
    /// The job of the fence, and an entry at which it stood.
    fenced: (u64, LogIndex),
    making: Option<(Checkpoint, Join<Result<(), CheckpointError>>)>,
    linking: Option<(u64, Join<Result<Ingestion, CheckpointError>>)>,
    /// A job whose checkpoint cannot be used.
    unusable: u64,
    not_before: Mono,
    /// Since when the next entry waits.
    waiting: Option<(Awaited, Mono)>,
    /// Of a leader: the last job whose checkpoint each follower has linked.
    staged: Vec<(ReplicaId, u64)>,
}

impl Member {
    /// Whether a quorum has the rows of a job on its disks, this leader included. A follower that lacks the
    /// target's own rows does not count, because it could not apply `Adopt`.
    pub(super) fn is_staged(&self, job: u64) -> bool {
        let Self { group, jobs, .. } = self;
        let staged = jobs.staging.staged.iter().filter(|(_, staged)| *staged == job).map(|(from, _)| *from);
        let counts = |from: &ReplicaId| {
            group.has_copy(*from, group.node.committed()) || planted::is("staged-without-own-rows")
        };
        group.machine.apply.has_rows_of(job) && group.node.is_quorum(staged.filter(counts))
    }
}

async fn make(tree: Tree, disk: Disk, checkpoint: Checkpoint) -> Result<(), CheckpointError> {
    let dir = checkpoint.dir();
    let boundary = match tree.checkpoint(&dir).await {
        Err(CheckpointError::Exists(_)) => return Ok(disk.sync_dir("").await?),
        made => made?,
    };
    let fence = State::decode(&boundary.state).ok().and_then(|state| state.tenure.fence);
    if fence.is_some_and(|fence| fence.job == checkpoint.job) {
        return Ok(());
    }
    remove_all(&disk, &dir).await?;
    Err(CheckpointError::Missing { dir, tree: tree.id() })
}

impl Groups {
    /// Does what a replica has to do about checkpoints. Returns when to look again, in milliseconds.
    pub(super) fn stage(&mut self, at: usize, out: &mut impl Replies) -> Option<u64> {
        let made = self.collect_checkpoint(at);
        if !self.members[at].group.keeps_keys() {
            self.members[at].jobs.staging.linking = None;
            return made;
        }
        [made, self.make_checkpoint(at), self.link_rows(at), self.limit_wait(at, out)]
            .into_iter()
            .flatten()
            .min()
    }

    fn collect_checkpoint(&mut self, at: usize) -> Option<u64> {
        let Member { group, jobs, .. } = &mut self.members[at];
        let (checkpoint, task) = jobs.staging.making.as_ref()?;
        let (checkpoint, Some(made)) = (*checkpoint, task.take()) else { return Some(POLL_MS) };
        jobs.staging.making = None;
        if made.is_err() {
            jobs.staging.not_before = self.now.mono.plus_millis(PAUSE_MS);
            return None;
        }
        if group.machine.apply.fence_to_checkpoint().is_some_and(|fence| fence.job == checkpoint.job) {
            group.machine.apply.end_checkpoint();
        }
        self.post_on_board(false, |posted| _ = posted.checkpoints.insert(checkpoint));
        self.mark(at);
        None
    }

    fn make_checkpoint(&mut self, at: usize) -> Option<u64> {
        let Member { group, jobs, .. } = &mut self.members[at];
        let (apply, staging) = (&group.machine.apply, &mut jobs.staging);
        let fence = apply.fence_to_checkpoint()?;
        let checkpoint = Checkpoint { job: fence.job, source: group.id.0, target: fence.target };
        if staging.fenced.0 != fence.job {
            staging.fenced = (fence.job, apply.applied().0);
        }
        if apply.tree().flushed_index() < staging.fenced.1 {
            self.request_seal(at);
        } else if staging.making.is_none() && staging.not_before <= self.now.mono {
            let made = make(apply.tree().clone(), self.disk.clone(), checkpoint);
            staging.making = Some((checkpoint, self.spawner.spawn_join(Class::Raft, made)));
        }
        Some(POLL_MS)
    }

    /// The newest checkpoint for a group whose job it has not decided.
    pub(super) fn checkpoint_for(&self, at: usize) -> Option<Checkpoint> {
        let group = &self.members[at].group;
        let (apply, all) = (&group.machine.apply, self.view.posted.checkpoints.iter().copied());
        let mut own = all.filter(|it| it.target == group.id.0 && it.job > apply.state().tenure.decision.0);
        match apply.awaited() {
            Some(Awaited::Rows(awaited)) => own.find(|checkpoint| *checkpoint == awaited),
            _ => own.next_back(),
        }
    }

    fn link_rows(&mut self, at: usize) -> Option<u64> {
        let (checkpoint, now) = (self.checkpoint_for(at), self.now.mono);
        let Member { group, jobs, .. } = &mut self.members[at];
        let (apply, staging) = (&mut group.machine.apply, &mut jobs.staging);
        if let Some((job, task)) = &staging.linking {
            let (job, Some(linked)) = (*job, task.take()) else { return Some(POLL_MS) };
            staging.linking = None;
            match linked {
                Ok(ingestion) => apply.offer_rows(job, ingestion),
                Err(CheckpointError::Disk(_) | CheckpointError::NoSpace(_)) => {
                    staging.not_before = now.plus_millis(PAUSE_MS)
                }
                Err(_) => staging.unusable = job,
            }
            self.mark(at);
            return Some(0);
        }
        let checkpoint = checkpoint.filter(|checkpoint| checkpoint.job != staging.unusable)?;
        if now < staging.not_before {
            return Some(REPEAT_MS);
        }
        if !apply.has_rows_of(checkpoint.job) {
            let linked = ingest(apply.tree().clone(), checkpoint);
            staging.linking = Some((checkpoint.job, self.spawner.spawn_join(Class::Raft, linked)));
            return Some(POLL_MS);
        }
        staging.not_before = now.plus_millis(REPEAT_MS);
        let from = group.node.replica();
        if let Some(leader) = group.node.leader().filter(|leader| *leader != from) {
            let staged = Said::Staged { group: group.id, from, job: checkpoint.job };
            self.peers.outgoing.push(staged.to(leader.node()));
        }
        Some(REPEAT_MS)
    }

    /// Ends the wait of an entry for a checkpoint that does not come.
    fn limit_wait(&mut self, at: usize, out: &mut impl Replies) -> Option<u64> {
        let (checkpoint, now) = (self.checkpoint_for(at), self.now.mono);
        let Member { group, jobs, .. } = &mut self.members[at];
        let (apply, staging) = (&mut group.machine.apply, &mut jobs.staging);
        let awaited = apply.awaited();
        staging.waiting.take_if(|(before, _)| Some(*before) != awaited);
        let (awaited, since) = *staging.waiting.get_or_insert((awaited?, now));
        if now >= since.plus_millis(CHECKPOINT_WAIT_MS) {
            match awaited {
                Awaited::Checkpoint => apply.end_checkpoint(),
                Awaited::Rows(it) if checkpoint.is_none() || staging.unusable == it.job => {
                    // A stopped state machine refuses entries, so the repair must begin before the next one.
                    let halt = apply.stop();
                    if !planted::is("repair-begins-late") {
                        self.repair_or_halt(at, &halt, out);
                    }
                }
                Awaited::Rows(_) => return Some(PAUSE_MS),
            }
            self.mark(at);
        }
        Some(POLL_MS)
    }

    pub(super) fn hear_staged(&mut self, group: GroupId, from: ReplicaId, job: u64) {
        let Some(at) = self.position_of(group) else { return };
        let Member { group, jobs, .. } = &mut self.members[at];
        jobs.staging.staged.retain(|(other, _)| *other != from && group.configuration.has(*other));
        jobs.staging.staged.push((from, job));
    }

    fn is_needed(&self, Checkpoint { job, target, .. }: Checkpoint) -> bool {
        let Some(catalog) = self.current_catalog() else { return true };
        let Some(member) = self.member(GroupId(target)) else { return !catalog.is_retired(GroupId(target)) };
        let has_ended = job < catalog.next_job && catalog.jobs.get(&job).is_none_or(|job| !job.is_running());
        let apply = &member.group.machine.apply;
        let flushed = State::decode(&apply.tree().flushed().state).map_or(0, |state| state.tenure.decision.0);
        let is_decided = match apply.state().tenure.decision {
            (decided, false) if decided == job => true,
            (decided, _) if planted::is("checkpoint-removed-before-flush") => decided >= job,
            _ => flushed >= job,
        };
        // A job that was abandoned before its fence has no decision, and no checkpoint either.
        !(is_decided || has_ended && member.group.outside.is_some())
    }

    /// Removes a checkpoint that its target no longer needs. Returns when to look again, in milliseconds.
    pub(super) fn sweep_checkpoints(&mut self) -> Option<u64> {
        if let Some((checkpoint, task)) = &self.view.removing {
            let (checkpoint, Some(is_removed)) = (*checkpoint, task.take()) else { return Some(REPEAT_MS) };
            self.view.removing = None;
            if is_removed {
                self.post_on_board(false, |posted| _ = posted.checkpoints.remove(&checkpoint));
            }
            return Some(PAUSE_MS);
        }
        let is_own = |it: &Checkpoint| self.layout.core_of(GroupId(it.target)) == self.core;
        let mut own = self.view.posted.checkpoints.iter().copied().filter(is_own).peekable();
        own.peek()?;
        if self.view.next_sweep <= self.now.mono {
            if let Some(checkpoint) = own.find(|checkpoint| !self.is_needed(*checkpoint)) {
                let disk = self.disk.clone();
                let removed = async move { remove_all(&disk, &checkpoint.dir()).await.is_ok() };
                self.view.removing = Some((checkpoint, self.spawner.spawn_join(Class::Background, removed)));
            }
            self.view.next_sweep = self.now.mono.plus_millis(PAUSE_MS);
        }
        Some(PAUSE_MS)
    }
}
