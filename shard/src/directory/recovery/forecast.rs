//! Predicts which slots each group owns once its log is applied, without executing the log.
//!
//! A plan must not write, so it follows only the controls that change ranges or the catalog. The
//! recovery itself relies on the prediction only for the order of its work.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use pinion_io::collect::CollectTree as _;
use pinion_io::disk::{Cause, Disk, DiskError};
use pinion_lsm::{FlushPoint, OpenError, TreeId};
use pinion_state::apply::HandOverStep;
use pinion_state::catalog::{Catalog, Checkpoint, Delta, joined, without};
use pinion_state::{CATALOG_GROUP, CLOCK_GROUP, Control, Kind, Layout, Owned, RangeId, Slot, State, batches};
use pinion_wal::{Entry, GroupId, LogId, LogIndex, Recovered, Wal};
use raft::eraftpb::EntryType;

use super::owners::Inventory;
use super::replica::entries_after;
use crate::directory::rehome::log_ids;

/// The state of a group, and the steps of hand-overs that its log still has for it.
pub(super) struct Course {
    state: State,
    steps: VecDeque<(LogIndex, HandOverStep)>,
}

impl Course {
    /// `tail` has the entries after `state`.
    pub fn new(mut state: State, tail: &[Entry]) -> Self {
        let mut steps = VecDeque::new();
        for entry in tail.iter().filter(|entry| entry.kind == EntryType::EntryNormal as u8) {
            let batches = batches(&entry.data).map_while(Result::ok);
            for batch in batches.filter(|batch| batch.header.kind == Kind::Control) {
                for control in batch.controls().map_while(Result::ok) {
                    match control {
                        Control::Own { range, version, first_slot, last_slot } => {
                            let (first, last) = (Slot(first_slot), Slot(last_slot));
                            state.own(Owned { range: RangeId(range), version, first, last });
                            state.tenure.epoch = state.tenure.epoch.max(version);
                        }
                        Control::Catalog { delta } => {
                            let delta: Delta = serde_json::from_slice(delta).unwrap_or_default();
                            state.apply_delta(delta);
                        }
                        Control::HandOver { step } => {
                            steps.extend(serde_json::from_slice(step).ok().map(|step| (entry.index, step)));
                        }
                        _ => {}
                    }
                }
            }
        }
        Self { state, steps }
    }

    /// The checkpoint that a fenced group can make now, and can no longer make after its next step.
    fn checkpoint(&self, group: GroupId) -> Option<(Checkpoint, LogIndex)> {
        let fence = self.state.tenure.fence.as_ref()?;
        let before = match self.steps.front() {
            None => LogIndex(u64::MAX),
            Some((index, HandOverStep::Release { job, slots })) if *job == fence.job && !slots.is_empty() => {
                *index
            }
            Some(_) => return None,
        };
        Some((Checkpoint { job: fence.job, source: group.0, target: fence.target }, before))
    }

    /// Takes the next step as apply would. Returns false if there is none, or if it lacks its checkpoint.
    fn advance(&mut self, group: GroupId, checkpoints: &BTreeMap<Checkpoint, State>) -> bool {
        let (state, range) = (&mut self.state, RangeId(group.0.into()));
        let (epoch, decided) = (state.epoch(), state.tenure.decision.0);
        match self.steps.front().map(|(_, step)| step) {
            None => return false,
            Some(HandOverStep::Fence(fence)) if !state.tenure.has_finished(fence.job) => {
                state.tenure.fence = Some(fence.clone())
            }
            Some(&HandOverStep::Adopt { job, source, .. }) if decided < job => {
                let source = checkpoints.get(&Checkpoint { job, source, target: group.0 });
                let Some(fence) = source.and_then(|source| source.tenure.fence.as_ref()) else {
                    return false;
                };
                state.tenure.decision = (job, true);
                state.own_only(range, job, &joined(&state.slots(), &fence.slots));
            }
            Some(&HandOverStep::Abandon { job }) if decided < job => state.tenure.decision = (job, false),
            Some(HandOverStep::Release { job, slots }) if epoch < *job => {
                state.own_only(range, *job, &without(&state.slots(), slots));
            }
            Some(_) => {}
        }
        self.steps.pop_front();
        true
    }

    /// The slots and the epoch that the group would have after the adoption at which it stops.
    fn missed(&self) -> Option<(Range<u16>, u64)> {
        let (_, HandOverStep::Adopt { job, state, .. }) = self.steps.front()? else { return None };
        let fence = State::decode(&state.clone().into()).ok()?.tenure.fence?;
        Some((joined(&self.state.slots(), &fence.slots), *job))
    }
}

/// What a node has once all its logs are applied.
pub(super) struct Forecast {
    pub inventory: Inventory,
    /// The checkpoints to make, each before an entry of its source. One may need those before it.
    pub fences: Vec<(Checkpoint, LogIndex)>,
    /// The groups that stop at this entry, because the node lacks the rows that it adopts.
    pub stops: BTreeMap<GroupId, LogIndex>,
}

impl Forecast {
    pub fn new(
        layout: &Layout,
        mut courses: BTreeMap<GroupId, Course>,
        mut checkpoints: BTreeMap<Checkpoint, State>,
    ) -> Self {
        courses.remove(&CLOCK_GROUP);
        let logged = courses.remove(&CATALOG_GROUP).and_then(|course| course.state.catalog);
        let logged = logged.filter(|catalog| catalog.version > 0);
        let catalog = logged.map_or_else(|| Catalog::founded(layout), Arc::unwrap_or_clone);
        let mut fences = Vec::new();
        loop {
            let known = fences.len();
            for (&group, course) in &mut courses {
                loop {
                    if let Some(fence) =
                        course.checkpoint(group).filter(|it| !checkpoints.contains_key(&it.0))
                    {
                        checkpoints.insert(fence.0, course.state.clone());
                        fences.push(fence);
                    }
                    if !course.advance(group, &checkpoints) {
                        break;
                    }
                }
            }
            // Only a new checkpoint lets a group go on that has stopped.
            if fences.len() == known {
                break;
            }
        }
        let stops = courses
            .iter()
            .filter_map(|(group, course)| Some((*group, course.steps.front()?.0)))
            .collect_tree();
        let missed = courses.values().filter_map(Course::missed).collect();
        let states = courses.into_iter().map(|(group, course)| (group, course.state)).collect_tree();
        Self { inventory: Inventory { catalog, states, checkpoints, missed }, fences, stops }
    }
}

/// What the manifest of a group says, if it can be read. Nothing is written.
async fn read_manifest(disk: &Disk, group: GroupId) -> Result<Option<(FlushPoint, State)>, DiskError> {
    match pinion_lsm::copy::flush_point(disk, TreeId(group.0)).await {
        Ok(flush_point) => Ok(State::decode(&flush_point.state).ok().map(|state| (flush_point, state))),
        Err(OpenError::Disk(error)) if error.cause != Cause::NotFound => Err(error),
        Err(_) => Ok(None),
    }
}

/// The checkpoints whose manifest has the fence of their job, with the state of their source.
pub(super) async fn read_checkpoints(disk: &Disk) -> Result<BTreeMap<Checkpoint, State>, DiskError> {
    let mut found = BTreeMap::new();
    for checkpoint in disk.list("").await?.iter().filter_map(|name| Checkpoint::of_dir(name)) {
        let manifest = read_manifest(&disk.within(&checkpoint.dir()), GroupId(checkpoint.source)).await?;
        let is_fenced =
            |state: &State| state.tenure.fence.as_ref().is_some_and(|it| it.job == checkpoint.job);
        found.extend(manifest.map(|(_, state)| state).filter(is_fenced).map(|state| (checkpoint, state)));
    }
    Ok(found)
}

/// Whether what is left of a group still fits the catalog and the other groups, so that a recovery
/// would change nothing about it. `open` is a log that the caller has opened.
pub(crate) async fn fits_ranges(
    disk: &Disk,
    layout: &Layout,
    group: GroupId,
    open: (LogId, &Recovered),
    options: &pinion_wal::Options,
) -> Result<bool, DiskError> {
    let (mut tables, mut courses, mut ranks) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for group in [CATALOG_GROUP].into_iter().chain(layout.data_groups()) {
        let (flush_point, state) = read_manifest(disk, group).await?.unwrap_or_default();
        courses.insert(group, Course::new(state.clone(), &[]));
        tables.insert(group, (flush_point, state));
    }
    let mut follow = |recovered: &Recovered| {
        for (group, log) in &recovered.groups {
            // While the groups move to other cores, two logs may have one of them.
            let rank = (log.lost.is_none(), log.home_epoch);
            if let Some((flush_point, state)) = tables.get(group).filter(|_| ranks.get(group) < Some(&rank)) {
                let tail = entries_after(log, flush_point).unwrap_or_default();
                courses.insert(*group, Course::new(state.clone(), tail));
                ranks.insert(*group, rank);
            }
        }
    };
    follow(open.1);
    for log in log_ids(disk).await?.into_iter().filter(|log| *log != open.0) {
        // The groups of a log that cannot be opened count with their tables.
        if let Ok((wal, recovered)) = Wal::open(disk, log, options.clone()).await {
            wal.close().await?;
            follow(&recovered);
        }
    }
    let Forecast { inventory, stops, .. } = Forecast::new(layout, courses, read_checkpoints(disk).await?);
    let (old, new) = (&inventory.catalog, inventory.assign(layout, &[]).catalog);
    Ok(match group {
        CATALOG_GROUP => *old == new,
        GroupId(id) => {
            old.groups.get(&id) == new.groups.get(&id)
                && old.job_of(id).is_none()
                && !stops.contains_key(&group)
        }
    })
}
