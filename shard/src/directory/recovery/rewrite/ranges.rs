//! The steps of a forced recovery that move rows between groups and rewrite the catalog.
//!
//! | invariant | reason |
//! |---|---|
//! | a fenced group makes its checkpoint before it applies its release | its rows may be nowhere else |
//! | new groups get their rows before other groups lose slots | a rerun still finds every row |
//! | checkpoints are removed last | the same |

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use pinion_io::disk::{Disk, DiskError};
use pinion_lsm::{FlushPoint, KeyRange, TreeId, remove_all};
use pinion_state::catalog::{Catalog, Checkpoint, GroupRecord};
use pinion_state::layout::{self, Home};
use pinion_state::membership::Voters;
use pinion_state::{CATALOG_GROUP, FIRST_DATA_GROUP, Layout, RangeId, State};
use pinion_wal::{GroupId, LogId, LogIndex};

use super::super::owners::{Assignment, Inventory, Source};
use super::{Plan, RecoveryError, Rewrite, Tables, Workspace, restart_log, set_aside};
use crate::directory::replay::fresh;

/// How the rows of a group change.
enum Rows {
    /// It takes those of its slots from a checkpoint.
    From(Checkpoint),
    /// It loses those of these slots.
    Without(Vec<Range<u16>>),
}

impl Rewrite<'_> {
    /// Makes the checkpoints that are missing, and sets damaged ones aside. Returns all that are usable.
    pub(super) fn stage(&mut self, plan: &Plan) -> Result<BTreeMap<Checkpoint, State>, RecoveryError> {
        let (disk, mut usable) = (self.directory.disk.clone(), self.directory.checkpoints()?);
        self.directory.run(None, async {
            for name in disk.list("").await? {
                if Checkpoint::of_dir(&name).is_some_and(|checkpoint| !usable.contains_key(&checkpoint)) {
                    set_aside(&disk, &name).await?;
                }
            }
            Ok::<_, DiskError>(())
        })?;
        for &(checkpoint, before) in &plan.fences {
            let state = self.apply_before(&plan.layout, GroupId(checkpoint.source), before)?;
            // Damaged rows may have stopped the group earlier. It then keeps the slots.
            if state.tenure.fence.as_ref().is_some_and(|fence| fence.job == checkpoint.job) {
                self.make_checkpoint(checkpoint)?;
                usable.insert(checkpoint, state);
            }
        }
        Ok(usable)
    }

    /// Moves the entries before `end` into the tables of a group. Its log stays as it is.
    fn apply_before(
        &mut self,
        layout: &Layout,
        group: GroupId,
        end: LogIndex,
    ) -> Result<State, RecoveryError> {
        let (disk, (wal, mut recovered)) = (self.directory.disk.clone(), self.log(layout.core_of(group))?);
        self.directory.run(None, wal.close())?;
        let log = recovered.groups.remove(&group).unwrap_or_else(fresh);
        let (mut workspace, replica, tree) = self.replica(group, &log)?;
        let Workspace { engine, spawner, tasks } = &mut workspace;
        let tables = Tables { disk: &disk, engine, spawner, group, tree };
        let tail = &replica.tail[..replica.tail.partition_point(|entry| entry.index < end)];
        let (state, (index, term), _) = self.directory.run(Some(tasks), tables.apply(tail))?;
        if index > tables.tree.flushed_index() {
            tables.tree.seal(FlushPoint { index, term, state: state.encode() });
        }
        self.directory.run(Some(tasks), tables.flushed())?;
        Ok(state)
    }

    fn make_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), RecoveryError> {
        let (workspace, group) = (self.directory.workspace(), GroupId(checkpoint.source));
        self.directory.run(None, async {
            let opened = workspace.engine.open_tree(TreeId(group.0)).await;
            let (tree, _) = opened.map_err(|error| RecoveryError::Tables(group, error))?;
            let made = tree.checkpoint(&checkpoint.dir()).await;
            made.map(drop).map_err(|error| RecoveryError::Checkpoint(group, error))
        })
    }

    /// Gives every slot one owner, after all logs are applied. Returns the layout with the new groups.
    pub(super) fn settle_ranges(
        &mut self,
        plan: &Plan,
        checkpoints: BTreeMap<Checkpoint, State>,
    ) -> Result<Layout, RecoveryError> {
        let (disk, mut layout) = (self.directory.disk.clone(), plan.layout.clone());
        let states = self.states.split_off(&FIRST_DATA_GROUP);
        let inventory = Inventory { catalog: plan.catalog.clone(), states, checkpoints, missed: Vec::new() };
        let Assignment { mut catalog, sources, .. } =
            inventory.assign(&layout, &self.directory.options.emptied);
        let alone = Voters { nodes: vec![layout.node.0], is_pinned: false };
        // Neighbours can merge only if their databases have the same ids.
        let newest =
            inventory.states.values().filter(|state| !state.owned().is_empty()).max_by_key(|it| it.last);
        let databases = newest.map(|state| state.databases.clone()).unwrap_or_default();
        let (old, new): (Vec<_>, Vec<_>) =
            catalog.groups.iter().partition(|(id, _)| inventory.states.contains_key(&GroupId(**id)));
        for (&id, record) in new.into_iter().chain(old) {
            let group = GroupId(id);
            let before = inventory.states.get(&group);
            if before.is_none() {
                let core = u16::try_from(id % u32::from(layout.cores)).expect("below the number of cores");
                let home = Home { group: id, core, is_live: true, bootstrap: Some(alone.clone()) };
                layout = layout.with_home(group, Some(home), 0);
                self.directory.run(None, layout::store_for_recovery(&disk, &layout))?;
            }
            let (mut state, rows) = match sources.get(&group).copied() {
                Some(Source::Tables(source)) if source != group => {
                    let checkpoint = Checkpoint { job: record.epoch, source: source.0, target: id };
                    self.make_checkpoint(checkpoint)?;
                    (heir_of(&inventory.states[&source]), Rows::From(checkpoint))
                }
                Some(Source::Checkpoint(it)) => (heir_of(&inventory.checkpoints[&it]), Rows::From(it)),
                source => {
                    let mut state = before.cloned().unwrap_or_default();
                    if matches!(source, Some(Source::Nothing(_))) {
                        state.databases = databases.clone();
                    }
                    let gone = outside(&state.slots(), record);
                    (state, Rows::Without(gone))
                }
            };
            if state.is_founded() && state.epoch() != record.epoch {
                state.own_only(RangeId(id.into()), record.epoch, &record.slots);
            }
            if before != Some(&state) {
                self.edit(&layout, group, state, &rows)?;
            }
        }
        // A node that joins later must not look for the former members.
        let homes = layout.homes.iter_mut().flat_map(|homes| &mut homes.groups);
        homes.filter_map(|home| home.bootstrap.as_mut()).for_each(|voters| voters.clone_from(&alone));
        for (id, record) in &mut catalog.groups {
            record.bootstrap = layout.spec(GroupId(*id)).is_none().then(|| alone.clone());
        }
        // The survivor must not stay marked for decommissioning.
        catalog.nodes.clear();
        self.store_catalog(&layout, catalog)?;
        self.directory.run(None, remove_checkpoints(&disk))?;
        Ok(layout)
    }

    fn store_catalog(&mut self, layout: &Layout, catalog: Catalog) -> Result<(), RecoveryError> {
        let mut state = self.states.remove(&CATALOG_GROUP).expect("every group was rewritten");
        let catalog = (catalog.version > 0).then(|| Arc::new(catalog));
        if state.catalog == catalog {
            return Ok(());
        }
        state.catalog = catalog;
        self.edit(layout, CATALOG_GROUP, state, &Rows::Without(Vec::new()))
    }

    /// Replaces the state of a group and changes its rows, in one edit of its manifest.
    fn edit(
        &mut self,
        layout: &Layout,
        group: GroupId,
        state: State,
        rows: &Rows,
    ) -> Result<(), RecoveryError> {
        let (disk, core) = (self.directory.disk.clone(), layout.core_of(group));
        let (mut wal, mut recovered) = self.log(core)?;
        let log = recovered.groups.remove(&group).unwrap_or_else(fresh);
        let (slots, tenure) = (state.slots(), state.tenure.clone());
        let mut workspace = self.directory.workspace();
        let Workspace { engine, spawner, tasks } = &mut workspace;
        let (tree, before) = self.directory.run(None, async {
            engine.open_tree(TreeId(group.0)).await.map_err(|error| RecoveryError::Tables(group, error))
        })?;
        let (flush_point, tables) = (
            self.flush_point_after(&log, &before, state),
            Tables { disk: &disk, engine, spawner, group, tree },
        );
        self.directory.run(Some(tasks), async {
            match rows {
                Rows::From(checkpoint) => {
                    let (dir, source) = (checkpoint.dir(), TreeId(checkpoint.source));
                    let linked = tables.tree.ingest_local(&dir, source, |_| tenure.spans(&slots)).await;
                    linked
                        .map_err(|error| RecoveryError::Checkpoint(group, error))?
                        .enter(flush_point.clone());
                }
                Rows::Without(gone) => {
                    let spans: Vec<_> = gone.iter().flat_map(|slots| tenure.spans(slots)).collect();
                    let ranges: Vec<_> =
                        spans.iter().map(|(from, to)| KeyRange { from, to: Some(to) }).collect();
                    tables.tree.excise_all(&ranges, flush_point.clone());
                }
            }
            tables.flushed().await
        })?;
        self.directory.run(None, async {
            restart_log(&mut wal, group, log.home_epoch, &flush_point);
            let settled = wal.settle_and_mark().await;
            settled.map_err(|error| RecoveryError::Log(LogId(core.0.into()), error.into()))?;
            Ok::<_, RecoveryError>(wal.close().await?)
        })
    }
}

/// The state of a new group that takes rows from a group with this one.
fn heir_of(source: &State) -> State {
    let mut state = source.clone();
    (state.transactions, state.tenure.decision, state.idempotence_rows) = Default::default();
    state
}

/// The parts of `slots` that a record does not have.
fn outside(slots: &Range<u16>, record: &GroupRecord) -> Vec<Range<u16>> {
    let sides =
        [slots.start..slots.end.min(record.slots.start), slots.start.max(record.slots.end)..slots.end];
    sides.into_iter().filter(|side| !side.is_empty()).collect()
}

async fn remove_checkpoints(disk: &Disk) -> Result<(), DiskError> {
    for name in disk.list("").await?.iter().filter(|name| Checkpoint::of_dir(name).is_some()) {
        remove_all(disk, name).await?;
    }
    disk.sync_dir("").await
}
