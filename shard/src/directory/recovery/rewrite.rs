//! The steps of a forced recovery that change the directory. The parent module has the safety argument.

mod ranges;

use std::collections::BTreeMap;

use pinion_io::disk::{Disk, DiskError, Driver};
use pinion_io::task::Spawner;
use pinion_lsm::{Engine, FlushPoint, FlushState, OpenError, ReadError, Timestamp, Tree, TreeId};
use pinion_state::members::Members;
use pinion_state::{
    Apply, BatchError, CLOCK_GROUP, ClusterId, Configuration, CoreId, FIRST_DATA_GROUP, Halt, HaltCause,
    Lanes, State, layout,
};
use pinion_wal::{
    Entry, GroupId, HardState, HomeEpoch, LogId, LogIndex, Recovered, RecoveredGroup, Term, Wal,
};

use super::replica::{Replica, open_tables};
use super::{Directory, Options, Plan, RecoveryError, Workspace};
use crate::directory::replay::{Stuck, fresh, replay_all};
use crate::directory::snapshots::remove_leftovers;

/// Durably records that a group loses an entry and all later ones.
type RecordLoss<'a> = &'a mut dyn FnMut(GroupId, &Halt) -> Result<(), String>;

/// Makes the directory that `plan` describes the only member of the new cluster `cluster`.
///
/// If damage keeps an entry from being executed, that entry and all later ones of its group are lost.
/// `record_loss` is called before they are dropped.
///
/// # Errors
/// When the disk fails or is full, `record_loss` fails, or a loss was not in the plan. The recovery can
/// then be planned and run again.
///
/// # Panics
/// When `cluster` is the old cluster's id.
pub fn recover(
    driver: &mut dyn Driver,
    options: &Options,
    plan: &Plan,
    cluster: ClusterId,
    record_loss: RecordLoss<'_>,
) -> Result<(), RecoveryError> {
    let layout = &plan.layout;
    assert_ne!(cluster, layout.cluster, "the new id is what shuts the former members out");
    let (disk, own) = (Disk::new().with_keys(options.keys.clone()), [layout.replica()]);
    let members = Members {
        version: plan.members.version + 1,
        replicas: own.into(),
        readers: Vec::new(),
        ..plan.members
    };
    let mut rewrite = Rewrite {
        directory: Directory { disk: disk.clone(), driver, options },
        configuration: Configuration { members, ..Configuration::founded(&own) },
        newest: Timestamp::ZERO,
        newest_ms: 0,
        states: BTreeMap::new(),
        record_loss,
    };
    rewrite.directory.agree(layout)?;
    rewrite.directory.run(None, layout::store_for_recovery(&disk, layout))?;
    let checkpoints = rewrite.stage(plan)?;
    checkpoints.values().for_each(|state| rewrite.note_times(state));
    for core in (0..layout.cores).rev().map(CoreId) {
        let mut groups = layout.groups_on(core);
        // The clock group lives on core 0, and must see the state of all others.
        groups.sort_by_key(|group| *group == CLOCK_GROUP);
        rewrite.core(core, &groups)?;
    }
    let layout = rewrite.settle_ranges(plan, checkpoints)?;
    rewrite.directory.run(None, layout::store(&disk, &layout.alone_in(cluster)))
}

/// A recovery in progress.
struct Rewrite<'a> {
    directory: Directory<'a>,
    /// The configuration that every group gets.
    configuration: Configuration,
    /// The highest timestamp in the groups so far.
    newest: Timestamp,
    /// Their highest batch time.
    newest_ms: u64,
    /// Their states.
    states: BTreeMap<GroupId, State>,
    record_loss: RecordLoss<'a>,
}

impl Rewrite<'_> {
    /// Opens the log of a core, or a new one in the place of one that is too damaged.
    fn log(&mut self, core: CoreId) -> Result<(Wal, Recovered), RecoveryError> {
        let disk = self.directory.disk.clone();
        loop {
            match self.directory.open_log(core)? {
                Some(opened) => return Ok(opened),
                None => self.directory.run(None, set_aside(&disk, &format!("log-{:04}", core.0)))?,
            }
        }
    }

    fn core(&mut self, core: CoreId, groups: &[GroupId]) -> Result<(), RecoveryError> {
        let (disk, log) = (self.directory.disk.clone(), LogId(core.0.into()));
        let (mut wal, mut recovered) = self.log(core)?;
        for &group in groups {
            let found = recovered.groups.remove(&group).unwrap_or_else(fresh);
            let flush_point = self.tables(group, &found)?;
            self.directory.run(None, async {
                restart_log(&mut wal, group, found.home_epoch, &flush_point);
                wal.settle_and_mark().await.map_err(|error| RecoveryError::Log(log, error.into()))
            })?;
        }
        self.directory.run(None, async {
            remove_leftovers(&disk, groups).await;
            wal.close().await
        })
    }

    /// Whether the manifest of a group ends before its log begins. Opening such a tree regardless
    /// deletes the table files of the lost edits.
    fn has_lost_edits(&mut self, group: GroupId, log: &RecoveredGroup) -> Result<bool, RecoveryError> {
        let workspace = self.directory.workspace();
        self.directory.run(None, async {
            match workspace.engine.open_tree_behind(TreeId(group.0), log.first).await {
                Ok(_) | Err(OpenError::Corruption(_)) => Ok(false),
                Err(OpenError::Behind { .. }) => Ok(true),
                Err(error) => Err(RecoveryError::Tables(group, error)),
            }
        })
    }

    /// Opens what is kept of a group, and sets aside the tables that are not.
    fn replica<'l>(
        &mut self,
        group: GroupId,
        log: &'l RecoveredGroup,
    ) -> Result<(Workspace, Replica<'l>, Tree), RecoveryError> {
        let (disk, options) = (self.directory.disk.clone(), self.directory.options);
        let name = format!("tree-{:08}", group.0);
        if !options.emptied.contains(&group) && self.has_lost_edits(group, log)? {
            self.directory.run(None, preserve_tables(&disk, &name))?;
        }
        let mut workspace = self.directory.workspace();
        let mut replica =
            self.directory.run(None, Replica::open(&workspace.engine, group, Some(log), options))?;
        // Damaged tables cannot be copied, so no node could join. These groups hold no keys, and their
        // state is rebuilt below. The server stores the only row of group 0 again at its start.
        if group < FIRST_DATA_GROUP && self.directory.run(None, replica.are_tables_damaged(group))? {
            (replica.tree, replica.tail) = (None, &[]);
        }
        let tree = loop {
            if let Some(tree) = replica.tree.take() {
                break tree;
            }
            workspace = self.directory.workspace();
            self.directory.run(None, set_aside(&disk, &name))?;
            replica.tree = self.directory.run(None, open_tables(&workspace.engine, group))?.map(|it| it.0);
        };
        Ok((workspace, replica, tree))
    }

    fn note_times(&mut self, state: &State) {
        self.newest = self.newest.max(state.last);
        self.newest_ms = self.newest_ms.max(state.time_ms);
    }

    /// Moves all that is kept of a group into its tables, durably. Returns their flush point.
    fn tables(&mut self, group: GroupId, log: &RecoveredGroup) -> Result<FlushPoint, RecoveryError> {
        let disk = self.directory.disk.clone();
        let (mut workspace, replica, tree) = self.replica(group, log)?;
        let Workspace { engine, spawner, tasks } = &mut workspace;
        let tables = Tables { disk: &disk, engine, spawner, group, tree };
        let (mut state, _, halt) = self.directory.run(Some(tasks), tables.apply(replica.tail))?;
        if let Some(halt) = halt {
            (self.record_loss)(group, &halt).map_err(RecoveryError::Unrecorded)?;
        }

        self.note_times(&state);
        if group == CLOCK_GROUP {
            state.ceiling = state.ceiling.max(self.newest.plus(1));
            state.ceiling_time_ms = state.ceiling_time_ms.max(self.newest_ms);
        }
        self.states.insert(group, state.clone());
        let flush_point = self.flush_point_after(log, &replica.flush_point, state);
        tables.tree.seal(flush_point.clone());
        self.directory.run(Some(tasks), tables.flushed())?;
        Ok(flush_point)
    }

    /// A flush point after both the log and the tables of a group, at which this node is its only
    /// member.
    fn flush_point_after(&self, log: &RecoveredGroup, tables: &FlushPoint, mut state: State) -> FlushPoint {
        // The new term keeps a rerun from taking old entries for a continuation of these tables.
        let (last, last_term) =
            log.entries.last().map_or((log.first, log.prev_term), |entry| (entry.index, entry.term));
        let index = last.max(tables.index).next();
        let term = Term(last_term.max(log.hard_state.term).max(tables.term).0 + 1);
        state.configuration = Some(Configuration { index, ..self.configuration.clone() });
        (state.copied, state.hollow) = (true, false);
        // A backup that is under way must not go on over rows that may be lost.
        state.tenure.pins = Default::default();
        FlushPoint { index, term, state: state.encode() }
    }
}

/// The open tree of a group.
struct Tables<'a> {
    disk: &'a Disk,
    engine: &'a Engine,
    spawner: &'a Spawner,
    group: GroupId,
    tree: Tree,
}

impl Tables<'_> {
    /// Applies the tail of a replica, up to the first entry that damage keeps from being executed.
    /// Returns the state, the last entry in it, and the reason for an early end.
    async fn apply(&self, tail: &[Entry]) -> Result<(State, (LogIndex, Term), Option<Halt>), RecoveryError> {
        let mut halted: Option<Halt> = None;
        loop {
            let flush_point = self.tree.flushed();
            let mut apply =
                Apply::open(self.tree.clone(), &flush_point, Lanes::default(), self.spawner.clone())
                    .map_err(|error| RecoveryError::State(self.group, error))?;
            let end = halted.as_ref().map(|halt| halt.index);
            let entries = tail.iter().skip_while(|entry| entry.index <= flush_point.index);
            let entries = entries.take_while(|entry| end.is_none_or(|end| entry.index < end));
            match replay_all(self.disk, self.engine, &mut apply, entries).await {
                Ok(()) => return Ok((apply.state().clone(), apply.applied(), halted)),
                Err(Stuck::Halted(halt)) => halted = Some(accept_halt(self.group, halt)?),
                Err(Stuck::Full(error)) => return Err(error.into()),
                Err(Stuck::Poisoned(poison)) => return Err(RecoveryError::Tables(self.group, poison.into())),
            }
            // The pool may hold a part of that entry. Start again from the tables, and stop before it.
            self.tree.forget_active();
            self.flushed().await?;
        }
    }

    async fn flushed(&self) -> Result<(), RecoveryError> {
        flushed(self.disk, self.engine, self.group, &self.tree).await
    }
}

/// Waits until all sealed epochs of a tree are durable.
pub(super) async fn flushed(
    disk: &Disk,
    engine: &Engine,
    group: GroupId,
    tree: &Tree,
) -> Result<(), RecoveryError> {
    loop {
        if let Some(poison) = engine.poisoned() {
            return Err(RecoveryError::Tables(group, poison.into()));
        }
        match tree.flush_state() {
            FlushState::Idle => return Ok(()),
            FlushState::Paused(error) => return Err(error.into()),
            // A flush wakes nobody. Look again after the next disk operation.
            FlushState::Underway | FlushState::Over => drop(disk.free_space().await),
        }
    }
}

/// Accepts a halt only if the plan has announced it, or if it costs no keys.
fn accept_halt(group: GroupId, halt: Halt) -> Result<Halt, RecoveryError> {
    match halt.cause {
        HaltCause::Read(ReadError::Disk(_) | ReadError::Unsupported { .. })
        | HaltCause::Batch(BatchError::Unknown { .. }) => Err(RecoveryError::Halted(group, halt)),
        HaltCause::Read(ReadError::Corruption(_)) | HaltCause::RowsMissing => Ok(halt),
        _ if group < FIRST_DATA_GROUP => Ok(halt),
        _ => Err(RecoveryError::Unexecutable(group, halt)),
    }
}

/// Replaces all that the log knows of a group, including any loss, by an empty log after `flush_point`.
pub(super) fn restart_log(wal: &mut Wal, group: GroupId, home: HomeEpoch, flush_point: &FlushPoint) {
    let hard_state = HardState { term: flush_point.term, vote: 0, commit: flush_point.index };
    wal.adopt(group, HomeEpoch(home.0 + 1), hard_state, flush_point.index.next(), flush_point.term);
    wal.adopted(group);
}

/// Renames a directory, if it exists, to a name that no server looks at.
async fn set_aside(disk: &Disk, name: &str) -> Result<(), DiskError> {
    let names = disk.list("").await?;
    if !names.iter().any(|other| other == name) {
        return Ok(());
    }
    disk.rename(name, &lost_name(&names, name)).await?;
    disk.sync_dir("").await
}

/// Links the files of a tree into a directory that no server looks at. The manifest has the data keys.
async fn preserve_tables(disk: &Disk, name: &str) -> Result<(), DiskError> {
    let lost = lost_name(&disk.list("").await?, name);
    disk.make_dir(&lost).await?;
    for file in disk.list(name).await? {
        disk.link(&format!("{name}/{file}"), &format!("{lost}/{file}")).await?;
    }
    disk.sync_dir(&lost).await?;
    disk.sync_dir("").await
}

/// A free name for the remains of `name`, which is one of `names`.
fn lost_name(names: &[String], name: &str) -> String {
    let mut candidates = (1..=names.len()).map(|number| format!("lost-{number}-{name}"));
    candidates.find(|candidate| !names.contains(candidate)).expect("`name` is none of them")
}
