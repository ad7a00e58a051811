//! What every replica does for a hand-over: the source makes a checkpoint under its fence, and the
//! target links the rows of that checkpoint.
//!
//! | invariant | reason |
//! |---|---|
//! | a checkpoint counts only if its flush point has the fence | all replicas must adopt the same rows (S5) |
//! | a replica of the target that has none asks its leader for a snapshot | it must not serve without the rows |

use pinion_io::disk::Disk;
use pinion_io::task::{Class, Join};
use pinion_io::{Mono, planted};
use pinion_lsm::{CheckpointError, Ingestion, Tree, remove_all};
use pinion_state::apply::{Awaited, ingest};
use pinion_state::catalog::Checkpoint;
use pinion_state::{ReplicaId, State};
use pinion_wal::LogIndex;

use crate::consensus::peer::Said;
use crate::group::Group;
use crate::groups::env::{Env, POLL_MS};
use crate::limits::CHECKPOINT_WAIT_MS;

/// The pause before a step is repeated that has failed, or that may wait for long, in milliseconds.
pub(super) const PAUSE_MS: u64 = 100;
/// How often a follower says that it has the rows, in milliseconds.
pub(super) const REPEAT_MS: u64 = 10;

/// The work of one replica on checkpoints.
#[derive(Default)]
pub(in crate::groups) struct Staging {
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

async fn make(tree: Tree, disk: Disk, checkpoint: Checkpoint) -> Result<(), CheckpointError> {
    let dir = checkpoint.dir();
    let flush_point = match tree.checkpoint(&dir).await {
        Err(CheckpointError::Exists(_)) => return Ok(disk.sync_dir("").await?),
        made => made?,
    };
    let fence = State::decode(&flush_point.state).ok().and_then(|state| state.tenure.fence);
    if fence.is_some_and(|fence| fence.job == checkpoint.job) {
        return Ok(());
    }
    remove_all(&disk, &dir).await?;
    Err(CheckpointError::Missing { dir, tree: tree.id() })
}

impl Staging {
    /// Does what a replica has to do about checkpoints. Returns when to look again, in milliseconds. If it
    /// halts the state machine, the caller must begin the repair before it submits another entry.
    pub fn run(&mut self, group: &mut Group, env: &mut Env) -> Option<u64> {
        let made = self.collect_checkpoint(group, env);
        if !group.keeps_keys() {
            self.linking = None;
            return made;
        }
        [made, self.make_checkpoint(group, env), self.link_rows(group, env), self.limit_wait(group, env)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Notes that a follower has linked the checkpoint of a job.
    pub fn hear_staged(&mut self, group: &Group, from: ReplicaId, job: u64) {
        self.staged.retain(|(other, _)| *other != from && group.configuration.has(*other));
        self.staged.push((from, job));
    }

    /// The followers that have the rows of a job on their disks. One that lacks the target's own rows does not
    /// count, because it could not apply `Adopt`.
    fn staged_followers(&self, group: &Group, job: u64) -> impl Iterator<Item = ReplicaId> {
        let staged = self.staged.iter().filter(move |(_, staged)| *staged == job).map(|(from, _)| *from);
        staged.filter(|from| {
            group.has_copy(*from, group.node.committed()) || planted::is("staged-without-own-rows")
        })
    }

    /// Whether a quorum has these rows, this leader included.
    pub(super) fn is_staged(&self, group: &Group, job: u64) -> bool {
        group.machine.apply.has_rows_of(job)
            && !group.needs_repair()
            && group.node.is_quorum(self.staged_followers(group, job))
    }

    /// A follower that could log `Adopt` as the leader, because a majority has these rows without this replica.
    pub(super) fn abler_leader(&self, group: &Group, job: u64) -> Option<ReplicaId> {
        let voters = &group.configuration.voters;
        let staged = || self.staged_followers(group, job).filter(|it| voters.contains(it));
        let is_majority = staged().count() > voters.len() / 2;
        staged().find(|&it| is_majority && group.may_succeed(it))
    }

    fn collect_checkpoint(&mut self, group: &mut Group, env: &mut Env) -> Option<u64> {
        let (checkpoint, task) = self.making.as_ref()?;
        let (checkpoint, Some(made)) = (*checkpoint, task.take()) else { return Some(POLL_MS) };
        self.making = None;
        if made.is_err() {
            self.not_before = env.now.mono.plus_millis(PAUSE_MS);
            return None;
        }
        if group.machine.apply.fence_to_checkpoint().is_some_and(|fence| fence.job == checkpoint.job) {
            group.machine.apply.end_checkpoint();
        }
        env.post_on_board(false, |posted| _ = posted.checkpoints.insert(checkpoint));
        env.mark(group);
        None
    }

    fn make_checkpoint(&mut self, group: &mut Group, env: &mut Env) -> Option<u64> {
        let apply = &group.machine.apply;
        let fence = apply.fence_to_checkpoint()?;
        let checkpoint = Checkpoint { job: fence.job, source: group.id.0, target: fence.target };
        if self.fenced.0 != fence.job {
            self.fenced = (fence.job, apply.applied().0);
        }
        if apply.tree().flushed_index() < self.fenced.1 {
            env.request_seal(group);
        } else if self.making.is_none() && self.not_before <= env.now.mono {
            let made = make(apply.tree().clone(), env.disk.clone(), checkpoint);
            self.making = Some((checkpoint, env.spawner.spawn_join(Class::Raft, made)));
        }
        Some(POLL_MS)
    }

    /// The newest checkpoint for a group whose job it has not decided.
    pub(super) fn checkpoint_for(group: &Group, env: &Env) -> Option<Checkpoint> {
        let (apply, all) = (&group.machine.apply, env.view.posted.checkpoints.iter().copied());
        let mut own = all.filter(|it| it.target == group.id.0 && it.job > apply.state().tenure.decision.0);
        match apply.awaited() {
            Some(Awaited::Rows(awaited)) => own.find(|checkpoint| *checkpoint == awaited),
            _ => own.next_back(),
        }
    }

    fn link_rows(&mut self, group: &mut Group, env: &mut Env) -> Option<u64> {
        let (checkpoint, now) = (Self::checkpoint_for(group, env), env.now.mono);
        let apply = &mut group.machine.apply;
        if let Some((job, task)) = &self.linking {
            let (job, Some(linked)) = (*job, task.take()) else { return Some(POLL_MS) };
            self.linking = None;
            match linked {
                Ok(ingestion) => apply.offer_rows(job, ingestion),
                // After the wait for the checkpoint, the leader is the better source.
                Err(CheckpointError::Disk(_))
                    if !group.node.is_only_voter()
                        && self
                            .waiting
                            .is_some_and(|(_, since)| now >= since.plus_millis(CHECKPOINT_WAIT_MS)) =>
                {
                    self.unusable = job
                }
                Err(CheckpointError::Disk(_) | CheckpointError::NoSpace(_)) => {
                    self.not_before = now.plus_millis(PAUSE_MS)
                }
                Err(_) => self.unusable = job,
            }
            env.mark(group);
            return Some(0);
        }
        let checkpoint = checkpoint.filter(|checkpoint| checkpoint.job != self.unusable)?;
        if now < self.not_before {
            return Some(REPEAT_MS);
        }
        if !apply.has_rows_of(checkpoint.job) {
            let linked = ingest(apply.tree().clone(), checkpoint);
            self.linking = Some((checkpoint.job, env.spawner.spawn_join(Class::Raft, linked)));
            return Some(POLL_MS);
        }
        self.not_before = now.plus_millis(REPEAT_MS);
        let from = group.node.replica();
        if let Some(leader) = group.node.leader().filter(|leader| *leader != from) {
            let staged = Said::Staged { group: group.id, from, job: checkpoint.job };
            env.peers.outgoing.push(staged.to(leader.node()));
        }
        Some(REPEAT_MS)
    }

    /// Ends the wait of an entry for a checkpoint that does not come.
    fn limit_wait(&mut self, group: &mut Group, env: &mut Env) -> Option<u64> {
        let (checkpoint, now) = (Self::checkpoint_for(group, env), env.now.mono);
        let apply = &mut group.machine.apply;
        let awaited = apply.awaited();
        self.waiting.take_if(|(before, _)| Some(*before) != awaited);
        let (awaited, since) = *self.waiting.get_or_insert((awaited?, now));
        if now >= since.plus_millis(CHECKPOINT_WAIT_MS) {
            match awaited {
                Awaited::Checkpoint => apply.end_checkpoint(),
                Awaited::Rows(it) if checkpoint.is_none() || self.unusable == it.job => _ = apply.stop(),
                Awaited::Rows(_) => return Some(PAUSE_MS),
            }
            env.mark(group);
        }
        Some(POLL_MS)
    }
}
