//! Removes the checkpoint of a hand-over once the target's tables hold the decision. Until then a replay needs it.

use pinion_io::task::{Class, Join};
use pinion_io::{Mono, planted};
use pinion_lsm::remove_all;
use pinion_state::State;
use pinion_state::catalog::Checkpoint;
use pinion_wal::GroupId;

use super::staging::{PAUSE_MS, REPEAT_MS};
use crate::group::Group;
use crate::groups::env::Env;

/// The removals of one core.
#[derive(Default)]
pub(in crate::groups) struct CheckpointRemoval {
    removing: Option<(Checkpoint, Join<bool>)>,
    next_sweep: Mono,
}

impl CheckpointRemoval {
    fn is_needed(
        Checkpoint { job, target, .. }: Checkpoint,
        replica: Option<&Group>,
        is_vacant: bool,
        env: &Env,
    ) -> bool {
        let Some(catalog) = env.current_catalog() else { return true };
        let has_ended = job < catalog.next_job && catalog.jobs.get(&job).is_none_or(|job| !job.is_running());
        let Some(group) = replica else {
            return !(catalog.is_retired(GroupId(target)) || has_ended && is_vacant);
        };
        let apply = &group.machine.apply;
        let flushed = State::decode(&apply.tree().flushed().state).map_or(0, |state| state.tenure.decision.0);
        let is_decided = match apply.state().tenure.decision {
            (decided, false) if decided == job => true,
            (decided, _) if planted::is("checkpoint-removed-before-flush") => decided >= job,
            _ => flushed >= job,
        };
        // A job that was abandoned before its fence has no decision, and no checkpoint either.
        !(is_decided || has_ended && group.outside.is_some())
    }

    /// Removes a checkpoint that its target no longer needs. Returns when to look again, in milliseconds.
    pub fn run<'a>(
        &mut self,
        replica_of: impl Fn(GroupId) -> Option<&'a Group>,
        is_vacant: impl Fn(GroupId) -> bool,
        env: &mut Env,
    ) -> Option<u64> {
        if let Some((checkpoint, task)) = &self.removing {
            let (checkpoint, Some(is_removed)) = (*checkpoint, task.take()) else { return Some(REPEAT_MS) };
            self.removing = None;
            if is_removed {
                env.post_on_board(false, |posted| _ = posted.checkpoints.remove(&checkpoint));
            }
            return Some(PAUSE_MS);
        }
        let is_own = |it: &Checkpoint| env.layout.core_of(GroupId(it.target)) == env.core;
        let mut own = env.view.posted.checkpoints.iter().copied().filter(is_own).peekable();
        own.peek()?;
        if self.next_sweep <= env.now.mono {
            if let Some(checkpoint) = own.find(|it| {
                !Self::is_needed(*it, replica_of(GroupId(it.target)), is_vacant(GroupId(it.target)), env)
            }) {
                let disk = env.disk.clone();
                let removed = async move { remove_all(&disk, &checkpoint.dir()).await.is_ok() };
                self.removing = Some((checkpoint, env.spawner.spawn_join(Class::Background, removed)));
            }
            self.next_sweep = env.now.mono.plus_millis(PAUSE_MS);
        }
        Some(PAUSE_MS)
    }
}
