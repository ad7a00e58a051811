//! Creates and retires the groups of a core as the catalog says.
//!
//! | step | creating | retiring |
//! |---|---|---|
//! | 1 | | the replica stops |
//! | 2 | `NODE` lists the group as not live | the same |
//! | 3 | the log gets its first record | the log releases it |
//! | 4 | its tree is made, if this node is among its first voters | its tree is deleted |
//! | 5 | `NODE` lists it as live, and the replica starts | `NODE` no longer lists it |
//!
//! A group that a crash or an error leaves between steps 2 and 5 is retired, and then created again
//! if the catalog has it. One core of a node does this at a time. It creates the groups that need no tree together.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use pinion_io::Mono;
use pinion_io::task::{Class, Join};
use pinion_state::catalog::{Catalog, Request};
use pinion_state::layout::{self, Home};
use pinion_state::{CoreId, Layout, Replies, ReplyError};
use pinion_wal::{GroupId, HardState, HomeEpoch, LogIndex, Position, Term};

use super::env::{Env, POLL_MS};
use super::space::Shares;
use super::vacancies::Remains;
use super::{Groups, Member};
use crate::directory::vacant::delete_tree;

/// The pause after an error, in milliseconds.
const PAUSE_MS: u64 = 1_000;
/// One task lists at most this many groups.
const BATCH_GROUPS: usize = 1_024;

/// What a core does about its list of groups.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// Whether the catalog or the layout has changed since nothing was left to do.
    pub is_wanted: bool,
    /// The groups whose last task has failed, and when to try again. Others need not wait for them.
    postponed: BTreeMap<u32, Mono>,
    /// The first error of each group since its last success. It has been logged.
    told: BTreeMap<u32, String>,
    running: Option<Running>,
}

struct Running {
    /// As step 2 lists them, by id. Only the first can have a tree.
    homes: Vec<Home>,
    is_creating: bool,
    layout: Arc<Layout>,
    stage: Stage,
}

enum Stage {
    Listing(Join<Result<(), String>>),
    Logging(Position),
    Finishing(Arc<Layout>, Join<Result<Option<Box<Member>>, String>>),
}

fn ids_of(homes: &[Home]) -> Vec<GroupId> {
    homes.iter().map(|home| GroupId(home.group)).collect()
}

impl Lifecycle {
    /// The group that is being created or retired, and the last error.
    pub fn describe(&self) -> impl Iterator<Item = String> {
        let running = self
            .running
            .as_ref()
            .map(|it| format!("group {} is being created or retired", it.homes[0].group));
        running.into_iter().chain(self.told.values().cloned())
    }
}

impl Groups {
    /// Returns when to look again, in milliseconds.
    pub(super) fn run_lifecycle(&mut self, out: &mut dyn Replies) -> Option<u64> {
        if let Some(running) = self.lifecycle.running.take() {
            let (group, verb) =
                (running.homes[0].group, if running.is_creating { "created" } else { "retired" });
            if let Err(why) = self.go_on_with(running) {
                self.lifecycle.postponed.insert(group, self.env.now.mono.plus_millis(PAUSE_MS));
                let line =
                    format!("group {group} cannot be {verb} here yet, and this node keeps trying: {why}");
                if let Entry::Vacant(untold) = self.lifecycle.told.entry(group) {
                    self.env.say(untold.insert(line).clone());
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
        let Some((homes, is_creating)) = self.next_task(&catalog) else {
            self.lifecycle.is_wanted = !self.lifecycle.postponed.is_empty();
            return self.lifecycle.is_wanted.then_some(PAUSE_MS / 10);
        };
        let group = GroupId(homes[0].group);
        let is_stoppable = self.member(group).is_none_or(|member| member.group.log.flights == 0)
            && !self.vacancies.has_task(group);
        if is_stoppable && self.env.post_on_board(true, |posted| posted.is_editing = true) {
            self.take_out(group, out);
            let layout = Arc::new(self.env.layout.with_homes(&ids_of(&homes), &homes, catalog.version));
            let stage = Stage::Listing(self.env.spawner.spawn_join(Class::Raft, self.store(layout.clone())));
            self.lifecycle.running = Some(Running { homes, is_creating, layout, stage });
        }
        Some(POLL_MS)
    }

    /// A group that this core has to retire, or else some that it has to create.
    fn next_task(&self, catalog: &Catalog) -> Option<(Vec<Home>, bool)> {
        let Env { layout, core, .. } = &self.env;
        let home = |group: u32, bootstrap| Home { group, core: core.0, is_live: false, bootstrap };
        let unsettled = layout.unsettled().filter(|home| home.core == core.0).map(|home| home.group);
        let retired = layout.groups_on(*core).into_iter().filter(|group| catalog.is_retired(*group));
        let is_due = |group: &u32| !self.lifecycle.postponed.contains_key(group);
        if let Some(group) = unsettled.chain(retired.map(|group| group.0)).find(is_due) {
            return Some((vec![home(group, None)], false));
        }
        let mut missing =
            catalog.groups.iter().filter(|(id, _)| !layout.lists(GroupId(**id)) && is_due(id)).peekable();
        missing.peek()?;
        let mut counts = vec![0; layout.cores.into()];
        for (&id, record) in catalog.groups.iter().filter(|(id, _)| layout.lists(GroupId(**id))) {
            let is_used = !record.slots.is_empty() || catalog.job_of(id).is_some();
            counts[usize::from(layout.core_of(GroupId(id)).0)] += usize::from(is_used);
        }
        let (&first, record) =
            missing.next().filter(|(id, _)| self.core_for(**id, catalog, &mut counts) == *core)?;
        let further = missing
            .filter(|(_, it)| {
                it.bootstrap.as_ref().is_some_and(|voters| !voters.nodes.contains(&layout.node.0))
            })
            .filter(|(id, _)| self.core_for(**id, catalog, &mut counts) == *core);
        let all = [(&first, record)].into_iter().chain(further).take(BATCH_GROUPS);
        Some((all.map(|(id, record)| home(*id, record.bootstrap.clone())).collect(), true))
    }

    /// Where a new group goes: to the core that its job names, or else to the one with the fewest ranges in `counts`.
    fn core_for(&self, group: u32, catalog: &Catalog, counts: &mut [usize]) -> CoreId {
        let layout = &self.env.layout;
        let job =
            catalog.jobs.values().find(|job| job.hand_over.as_ref().is_some_and(|it| it.target == group));
        let source = job.map(|job| layout.core_of(GroupId(job.source)));
        let core = match job.map(|job| &job.request) {
            Some(&Request::MoveToCore { node, core, .. }) if node == layout.node.0 && core < layout.cores => {
                Some(CoreId(core))
            }
            Some(Request::MoveToCore { .. }) => source,
            _ => (0..layout.cores)
                .map(CoreId)
                .min_by_key(|core| (counts[usize::from(core.0)], Some(*core) == source)),
        };
        let core = core.unwrap_or_default();
        counts[usize::from(core.0)] += 1;
        core
    }

    fn store(&self, layout: Arc<Layout>) -> impl Future<Output = Result<(), String>> + use<> {
        let disk = self.env.disk.clone();
        async move { layout::store(&disk, &layout).await.map_err(|error| error.to_string()) }
    }

    /// Puts the task back unless it has ended.
    fn go_on_with(&mut self, mut running: Running) -> Result<(), String> {
        match &running.stage {
            Stage::Listing(task) if let Some(listed) = task.take() => {
                listed?;
                self.env.post_on_board(false, |posted| posted.layout = Some(running.layout.clone()));
                self.env.wal.writable().map_err(|error| error.to_string())?;
                for group in ids_of(&running.homes) {
                    if self.env.wal.holds(group) {
                        self.env.wal.release(group);
                    }
                    if running.is_creating {
                        self.env.wal.adopt(group, HomeEpoch(1), HardState::default(), LogIndex(1), Term(0));
                        self.env.wal.adopted(group);
                    }
                }
                running.stage = Stage::Logging(self.env.wal.appended());
            }
            Stage::Logging(position) if *position <= self.env.wal.stable() => {
                running.stage = self.finish(&running)
            }
            Stage::Finishing(layout, task) if let Some(finished) = task.take() => {
                finished?.into_iter().for_each(|member| self.put_in(*member));
                for group in ids_of(&running.homes) {
                    if running.is_creating && self.member(group).is_none() {
                        self.vacancies.insert(group, Remains::default());
                    }
                    // A failed creation is followed by a retirement, and then by another attempt.
                    if running.is_creating || self.catalog().is_some_and(|catalog| catalog.is_retired(group))
                    {
                        self.lifecycle.told.remove(&group.0);
                    }
                }
                self.env.post_on_board(false, |posted| posted.layout = Some(layout.clone()));
                return Ok(());
            }
            _ => {}
        }
        self.lifecycle.running = Some(running);
        Ok(())
    }

    /// Begins steps 4 and 5.
    fn finish(&self, &Running { ref homes, is_creating, ref layout, .. }: &Running) -> Stage {
        let live = homes.iter().filter(|_| is_creating).map(|home| Home { is_live: true, ..home.clone() });
        let layout = Arc::new(layout.with_homes(&ids_of(homes), &live.collect::<Vec<_>>(), 0));
        let group = GroupId(homes[0].group);
        let has_replica = is_creating && layout.first_configuration(group).has(layout.replica());
        let opened = has_replica.then(|| self.open_empty(group, layout.clone(), Remains::default(), None));
        let (stored, disk, engine) =
            (self.store(layout.clone()), self.env.disk.clone(), self.env.engine.clone());
        let task = self.env.spawner.spawn_join(Class::Raft, async move {
            let mut member = None;
            if let Some(opened) = opened {
                member = Some(Box::new(opened.await.map_err(|error| error.to_string())?));
            } else if !is_creating {
                delete_tree(&disk, &engine, group).await.map_err(|error| error.to_string())?;
            }
            stored.await.map(|()| member)
        });
        Stage::Finishing(layout, task)
    }

    pub(super) fn put_in(&mut self, member: Member) {
        let at = self.member_ids.partition_point(|id| *id < member.group.id);

        self.member_ids.insert(at, member.group.id);
        self.members.insert(at, member);
        self.renumber(&|other| Some(other + usize::from(other >= at)));
        self.env.active_groups.moving.insert(at);
        self.start(at);
    }

    /// Stops the replica of a group, or forgets its vacancy. Its log has nothing in flight.
    pub(super) fn take_out(&mut self, group: GroupId, out: &mut dyn Replies) {
        self.closed.remove(&group);
        self.vacancies.remove(group);
        let Some(at) = self.position_of(group) else { return };
        self.rouse(at);
        self.member_ids.remove(at);
        let Member { mut group, .. } = self.members.remove(at);
        if self.members.len() < self.members.capacity() / 2 {
            self.members.shrink_to_fit();
        }
        self.renumber(&|other| (other != at).then(|| other - usize::from(other > at)));
        self.departed = self.departed.plus(&group);
        group.machine.apply.stop();
        group.abandon(out);
        group.resign(out);
        group.refuse_pending(Mono(u64::MAX), ReplyError::TryAgain, out);
        group.refuse_waiting(ReplyError::TryAgain, out);
        group.forget_rows(ReplyError::TryAgain);
    }

    fn renumber(&mut self, place_of: &impl Fn(usize) -> Option<usize>) {
        let shares = Shares::new(&self.member_ids, &self.env.engine, &self.env.options);
        for (at, Member { group, .. }) in self.members.iter_mut().enumerate() {
            group.at = at;
            shares.give(&mut group.machine.apply);
        }
        self.env.active_groups.renumber(place_of);
        self.laggards.renumber(place_of);
        for flight in &mut self.env.flights {
            flight.member = place_of(flight.member).expect("a replica stops with nothing in flight");
        }
    }
}
