//! Creates and retires the groups of a core as the catalog says.
//!
//! | step | creating | retiring |
//! |---|---|---|
//! | 1 | | the replica stops |
//! | 2 | `NODE` lists the group as not live | the same |
//! | 3 | the log gets its first record | the log releases it |
//! | 4 | its tree is made | its tree is deleted |
//! | 5 | `NODE` lists it as live, and the replica starts | `NODE` no longer lists it |
//!
//! A group that a crash or an error leaves between steps 2 and 5 is retired, and then created again
//! if the catalog has it. One core of a node does this at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use pinion_lsm::TreeId;
use pinion_wal::task::{Class, Join};
use pinion_wal::{HardState, HomeEpoch, Mono, Position};

use super::env::POLL_MS;
use super::{Groups, Member};
use crate::catalog::{Catalog, Request};
use crate::directory::snapshots::remove_leftovers;
use crate::layout::{Home, Layout};
use crate::{CoreId, GroupId, LogIndex, Replies, ReplyError, Term, layout};

/// The pause after an error, in milliseconds.
const PAUSE_MS: u64 = 1_000;

/// What a core does about its list of groups.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// Whether the catalog or the layout has changed since nothing was left to do.
    pub is_wanted: bool,
    /// The groups whose last task has failed, and when to try again. Others need not wait for them.
    postponed: BTreeMap<u32, Mono>,
    /// The last error that people were told.
    told: String,
    running: Option<Running>,
}

struct Running {
    /// As step 2 lists it.
    home: Home,
    is_creating: bool,
    layout: Arc<Layout>,
    stage: Stage,
}

enum Stage {
    Listing(Join<Result<(), String>>),
    Logging(Position),
    Finishing(Arc<Layout>, Join<Result<Option<Box<Member>>, String>>),
}

impl Lifecycle {
    /// The group that is being created or retired, and the last error.
    pub fn describe(&self) -> impl Iterator<Item = String> {
        let running =
            self.running.as_ref().map(|it| format!("group {} is being created or retired", it.home.group));
        running.into_iter().chain(Some(self.told.clone()).filter(|told| !told.is_empty()))
    }
}

impl Groups {
    /// Returns when to look again, in milliseconds.
    pub(super) fn run_lifecycle(&mut self, out: &mut dyn Replies) -> Option<u64> {
        if let Some(running) = self.lifecycle.running.take() {
            let (group, verb) = (running.home.group, if running.is_creating { "created" } else { "retired" });
            if let Err(why) = self.go_on_with(running) {
                self.lifecycle.postponed.insert(group, self.env.now.mono.plus_millis(PAUSE_MS));
                let line =
                    format!("group {group} cannot be {verb} here yet, and this node keeps trying: {why}");
                if std::mem::replace(&mut self.lifecycle.told, line.clone()) != line {
                    self.env.say(line);
                }
            }
            if self.lifecycle.running.is_none() {
                self.env.post_on_board(false, |posted| posted.is_editing = false);
            }
            return Some(POLL_MS);
        }
        // The core that is editing wakes the others when it has finished.
        if !self.lifecycle.is_wanted || self.env.view.posted.is_editing {
            return None;
        }
        if self.env.wal.writable().is_err() {
            return Some(PAUSE_MS / 10);
        }
        self.lifecycle.postponed.retain(|_, until| self.env.now.mono < *until);
        let catalog = self.env.current_catalog()?.clone();
        let Some((home, is_creating)) = self.next_task(&catalog) else {
            self.lifecycle.is_wanted = !self.lifecycle.postponed.is_empty();
            return self.lifecycle.is_wanted.then_some(PAUSE_MS / 10);
        };
        let group = GroupId(home.group);
        let is_stoppable = self.member(group).is_none_or(|member| member.group.log.flights == 0);
        if is_stoppable && self.env.post_on_board(true, |posted| posted.is_editing = true) {
            self.take_out(group, out);
            let layout = Arc::new(self.env.layout.with_home(group, Some(home.clone()), catalog.version));
            let stage = Stage::Listing(self.env.spawner.spawn_join(Class::Raft, self.store(layout.clone())));
            self.lifecycle.running = Some(Running { home, is_creating, layout, stage });
        }
        Some(POLL_MS)
    }

    /// A group that this core has to retire, or else one that it has to create.
    fn next_task(&self, catalog: &Catalog) -> Option<(Home, bool)> {
        let home = |group: u32, founding| Home { group, core: self.env.core.0, is_live: false, founding };
        let unsettled =
            self.env.layout.unsettled().filter(|home| home.core == self.env.core.0).map(|home| home.group);
        let retired =
            self.env.layout.groups_on(self.env.core).into_iter().filter(|group| catalog.is_retired(*group));
        let is_due = |group: &u32| !self.lifecycle.postponed.contains_key(group);
        if let Some(group) = unsettled.chain(retired.map(|group| group.0)).find(is_due) {
            return Some((home(group, None), false));
        }
        let is_missing = |group: u32| !self.env.layout.lists(GroupId(group)) && is_due(&group);
        let (&group, record) = catalog.groups.iter().find(|(group, _)| is_missing(**group))?;
        (self.core_for(group, catalog) == self.env.core).then(|| (home(group, record.founding.clone()), true))
    }

    /// Where a new group goes: to the core that its job names, or else to the one with the fewest ranges.
    fn core_for(&self, group: u32, catalog: &Catalog) -> CoreId {
        let job =
            catalog.jobs.values().find(|job| job.hand_over.as_ref().is_some_and(|it| it.target == group));
        let source = job.map(|job| self.env.layout.core_of(GroupId(job.source)));
        if let (Some(&Request::MoveToCore { node, core, .. }), Some(source)) =
            (job.map(|job| &job.request), source)
        {
            return if node == self.env.layout.node.0 && core < self.env.layout.cores {
                CoreId(core)
            } else {
                source
            };
        }
        let mut counts = vec![0; self.env.layout.cores.into()];
        for (&id, record) in catalog.groups.iter().filter(|(id, _)| self.env.layout.lists(GroupId(**id))) {
            let is_used = !record.slots.is_empty() || catalog.job_of(id).is_some();
            counts[usize::from(self.env.layout.core_of(GroupId(id)).0)] += usize::from(is_used);
        }
        let cores = (0..self.env.layout.cores).map(CoreId);
        cores.min_by_key(|core| (counts[usize::from(core.0)], Some(*core) == source)).unwrap_or_default()
    }

    fn store(&self, layout: Arc<Layout>) -> impl Future<Output = Result<(), String>> + use<> {
        let disk = self.env.disk.clone();
        async move { layout::store(&disk, &layout).await.map_err(|error| error.to_string()) }
    }

    /// Puts the task back unless it has ended.
    fn go_on_with(&mut self, mut running: Running) -> Result<(), String> {
        let group = GroupId(running.home.group);
        match &running.stage {
            Stage::Listing(task) if let Some(listed) = task.take() => {
                listed?;
                self.env.post_on_board(false, |posted| posted.layout = Some(running.layout.clone()));
                self.env.wal.writable().map_err(|error| error.to_string())?;
                if self.env.wal.holds(group) {
                    self.env.wal.release(group);
                }
                if running.is_creating {
                    self.env.wal.adopt(group, HomeEpoch(1), HardState::default(), LogIndex(1), Term(0));
                    self.env.wal.adopted(group);
                }
                running.stage = Stage::Logging(self.env.wal.appended());
            }
            Stage::Logging(position) if *position <= self.env.wal.stable() => {
                running.stage = self.finish(&running)
            }
            Stage::Finishing(layout, task) if let Some(finished) = task.take() => {
                finished?.into_iter().for_each(|member| self.put_in(*member));
                self.env.post_on_board(false, |posted| posted.layout = Some(layout.clone()));
                return Ok(());
            }
            _ => {}
        }
        self.lifecycle.running = Some(running);
        Ok(())
    }

    /// Begins steps 4 and 5.
    fn finish(&self, Running { home, is_creating, layout, .. }: &Running) -> Stage {
        let (group, live) = (GroupId(home.group), Home { is_live: true, ..home.clone() });
        let layout = Arc::new(layout.with_home(group, is_creating.then_some(live), 0));
        let (stored, opened) =
            (self.store(layout.clone()), is_creating.then(|| self.open_new(group, layout.clone())));
        let (disk, engine, tree) = (self.env.disk.clone(), self.env.engine.clone(), TreeId(group.0));
        let task = self.env.spawner.spawn_join(Class::Raft, async move {
            let mut member = None;
            if let Some(opened) = opened {
                member = Some(Box::new(opened.await.map_err(|error| error.to_string())?));
            } else if engine.list_trees().await.map_err(|error| error.to_string())?.contains(&tree) {
                remove_leftovers(&disk, &[group]).await;
                engine.drop_tree(tree).await.map_err(|error| error.to_string())?;
            }
            stored.await.map(|()| member)
        });
        Stage::Finishing(layout, task)
    }

    fn put_in(&mut self, member: Member) {
        let at = self.member_ids.partition_point(|id| *id < member.group.id);

        self.member_ids.insert(at, member.group.id);
        self.members.insert(at, member);
        self.renumber(&|other| Some(other + usize::from(other >= at)));
        self.start(at);
    }

    /// Stops the replica of a group for ever. Its log has nothing in flight.
    fn take_out(&mut self, group: GroupId, out: &mut dyn Replies) {
        self.closed.remove(&group);
        let Some(at) = self.position_of(group) else { return };
        self.rouse(at);
        self.member_ids.remove(at);
        let Member { mut group, .. } = self.members.remove(at);
        self.renumber(&|other| (other != at).then(|| other - usize::from(other > at)));
        group.machine.apply.stop();
        group.abandon(out);
        group.resign(out);
        group.refuse_pending(Mono(u64::MAX), ReplyError::TryAgain, out);
        group.refuse_waiting(ReplyError::TryAgain, out);
        group.forget_rows(ReplyError::TryAgain);
    }

    fn renumber(&mut self, place_of: &impl Fn(usize) -> Option<usize>) {
        self.members.iter_mut().enumerate().for_each(|(at, member)| member.group.at = at);
        self.env.attention.renumber(place_of);
        self.laggards.renumber(place_of);
        for flight in &mut self.env.flights {
            flight.member = place_of(flight.member).expect("a replica stops with nothing in flight");
        }
    }
}
