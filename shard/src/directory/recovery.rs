//! Forced recovery: turns the data directory of one stopped cluster member into a new single-node cluster.
//!
//! This is the last resort after a majority is lost for good. [`plan`] reports what the node has,
//! and [`recover`] rewrites the directory:
//!
//! 1. It marks the file `NODE`. From then on no server opens the directory.
//! 2. It makes the checkpoints that fenced groups have not made yet.
//! 3. For each group, it applies the whole log to the tables. It flushes them with a configuration
//!    whose only member is this node, and then restarts the group's log after them.
//! 4. It gives each slot to the group or checkpoint with its newest rows, and writes a matching catalog.
//! 5. It replaces `NODE` with one that has a new cluster id and this node as the only founder.
//!
//! | invariant | reason |
//! |---|---|
//! | a write that reached this node's log or tables is kept | a follower learns of a commit late, so its uncommitted tail may be acknowledged |
//! | each group keeps a prefix of one leader's log | the log is used only if it contains the tables' last entry, and only up to its first hole |
//! | the directory never serves half recovered | `NODE` is marked first, and replaced last, each atomically |
//! | a crash loses nothing more, and a rerun finishes the job | a log is dropped only after durable tables contain it, and every run rewrites every group |
//! | timestamps and batch times stay above all that are stored (T3) | the clock group comes last, and its ceiling is raised above every group's state |
//! | former members and this node refuse each other (M8) | the handshake compares cluster ids on both sides, whoever has a majority |
//! | a node that joins later never sees a former member | no old entry remains, so it starts from a snapshot |
//! | every slot has one owner, and no job runs (S2) | the catalog is rebuilt from the states that step 3 has left |
//! | all groups follow the catalog's next change | all get the same member list, with a version above any that they knew |
//!
//! Writes that only other nodes received are lost, and the tail may contain writes that were never
//! acknowledged. Groups can be cut at different times. Slots without a usable replica become empty.
//! A log, tree or checkpoint that cannot be opened is renamed to `lost-*`, not deleted. So are damaged
//! tables of the catalog and the clock group. Table files that a manifest has lost are linked there.
//!
//! The rejected alternative is to append a configuration entry to each log and let the server replay
//! it. A new node could then replay the old configurations from the start of the log, and no valid
//! membership change leads to them.

pub mod digests;
mod forecast;
mod owners;
mod replica;
mod restore;
mod rewrite;

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

pub use digests::digests;
pub(crate) use forecast::fits_ranges;
use forecast::{Course, Forecast};
use owners::Assignment;
use pinion_io::Ticks;
use pinion_io::disk::{Disk, DiskError, Driver, run_until};
use pinion_io::task::{Spawner, Tasks};
use pinion_lsm::{Cache, CheckpointError, Engine};
use pinion_wal::{LogId, Recovered, Wal};
use replica::Replica;
pub use restore::Restore;
pub use rewrite::recover;

use pinion_state::catalog::{Catalog, Checkpoint};
use pinion_state::layout::{self, LayoutError};
use pinion_state::members::{Level, Members};
use pinion_state::{CoreId, Halt, Layout, NodeId, State, StateError};
use pinion_wal::{GroupId, LogIndex};

/// How a directory is read and rewritten.
#[derive(Clone, Debug)]
pub struct Options {
    /// For the logs.
    pub wal: pinion_wal::Options,
    /// For the tables.
    pub rows: pinion_lsm::Options,
    /// Data groups that become empty although the node has some of their data.
    pub emptied: Vec<GroupId>,
    /// The keys of an encrypted directory.
    pub keys: pinion_io::crypto::Keys,
}

/// What a node holds of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holding {
    /// A voting replica.
    Voter,
    /// A replica that no write waited for.
    Learner,
    /// A replica that was moving to or from this node.
    Moving,
    /// Nothing: the group's replicas were on other nodes.
    NoReplica,
    /// Nothing: its tables are missing or cannot be opened, and its log cannot replace them.
    Unreadable,
    /// Nothing, because of [`Options::emptied`].
    Emptied,
}

impl Holding {
    /// Whether the group is empty after the recovery.
    #[must_use]
    pub const fn is_lost(self) -> bool {
        matches!(self, Self::NoReplica | Self::Unreadable | Self::Emptied)
    }
}

/// What a recovery keeps of one data group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPlan {
    /// The group.
    pub group: GroupId,
    /// Its slots after the recovery. A group without any is retired later.
    pub slots: Range<u16>,
    /// What the node has of it.
    pub holding: Holding,
    /// The last entry that is kept.
    pub last: LogIndex,
    /// How many of the kept entries are not known to be committed.
    pub unconfirmed: u64,
    /// Whether entries after `last` were logged here but cannot be used.
    pub is_log_damaged: bool,
    /// Whether some of its rows cannot be read.
    pub are_tables_damaged: bool,
}

/// What a recovery would do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The node as it is now.
    pub layout: Layout,
    /// Whether an earlier recovery was interrupted.
    pub is_resumed: bool,
    /// The expiry time of the newest batch that the node has, in milliseconds since 1970.
    pub newest_ms: Option<u64>,
    /// The data groups of the node, by id.
    pub groups: Vec<GroupPlan>,
    /// The groups that are created for slots which none of those can take.
    pub new_groups: Vec<(GroupId, Range<u16>)>,
    /// The slots whose rows are from before a split, merge or move that the node knows of.
    pub outdated_slots: Vec<Range<u16>>,
    lost_slots: Vec<Range<u16>>,
    /// The newest catalog that the node has.
    catalog: Catalog,
    /// See [`Forecast::fences`].
    fences: Vec<(Checkpoint, LogIndex)>,
    /// The newest member list that any group knows.
    members: Members,
}

impl Plan {
    /// The members that are shut out.
    pub fn former_members(&self) -> impl Iterator<Item = NodeId> {
        self.members.all().map(|replica| replica.node()).filter(|node| *node != self.layout.node)
    }

    /// The slots whose keys are all lost, with adjacent ranges joined.
    #[must_use]
    pub fn lost_slots(&self) -> Vec<Range<u16>> {
        self.lost_slots.clone()
    }

    /// The running jobs, which the recovery ends.
    pub fn ended_jobs(&self) -> impl Iterator<Item = u64> {
        self.catalog.running().map(|(id, _)| id)
    }
}

/// Why a directory is not recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// It is no data directory.
    #[error("the directory has no file NODE: name the data directory of a server")]
    NoLayout,
    /// Its layout cannot be read or written.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// A group may be in any of several logs.
    #[error(
        "a start of this node was interrupted while it rearranged its logs: start and stop the server once"
    )]
    Rehoming,
    /// [`Options::emptied`] names something else than a data group.
    #[error("there is no data group {0}: name only groups from the plan")]
    NoGroup(GroupId),
    /// A newer program wrote it.
    #[error("the cluster uses feature level {}, which this version does not support: use a newer pinionctl", .0.0)]
    Level(Level),
    /// A log cannot be opened, for another reason than damage.
    #[error("log {0}: {1}")]
    Log(LogId, pinion_wal::OpenError),
    /// Tables cannot be opened or written, for another reason than damage.
    #[error("tables of group {0}: {1}")]
    Tables(GroupId, pinion_lsm::OpenError),
    /// Tables cannot be read, for another reason than damage.
    #[error("tables of group {0}: {1}")]
    Read(GroupId, pinion_lsm::ReadError),
    /// Rows cannot be linked from one group into another.
    #[error("rows of group {0}: {1}")]
    Checkpoint(GroupId, CheckpointError),
    /// A newer program wrote the state of a group.
    #[error("tables of group {0}: {1}")]
    State(GroupId, StateError),
    /// An entry cannot be executed now, but may be with another disk or program.
    #[error("group {0}: {1}")]
    Halted(GroupId, Halt),
    /// An entry that the plan keeps can never be executed.
    #[error("group {0}: {1}. Recover from another node, or give up the group's keys with --empty-groups {0}")]
    Unexecutable(GroupId, Halt),
    /// The caller could not record a loss.
    #[error("{0}")]
    Unrecorded(String),
    /// The disk failed, or is full.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The disk completes no operation.
    #[error("the disk has stopped")]
    Stalled,
}

/// Examines a directory and reads all its tables. Returns `None` if it already is a single-node
/// cluster, no group is to be emptied, and no damage could hide other members.
///
/// Opening logs and trees writes to them. Pass a [`DryRun`](pinion_io::disk::dry_run::DryRun)
/// to leave the directory as it is.
///
/// # Errors
/// When the directory cannot be recovered. Damage to a group is no error.
pub fn plan(driver: &mut dyn Driver, options: &Options) -> Result<Option<Plan>, RecoveryError> {
    let mut directory = Directory { disk: Disk::new().with_keys(options.keys.clone()), driver, options };
    let disk = directory.disk.clone();
    let (layout, is_resumed) =
        directory.run(None, layout::load_for_recovery(&disk))?.ok_or(RecoveryError::NoLayout)?;
    if layout.moving_to.is_some() {
        return Err(RecoveryError::Rehoming);
    }
    let missing_key = |(group, error)| RecoveryError::Tables(group, error);
    directory.run(None, async {
        super::keys::check_all(&disk, &disk.list("").await?).await.map_err(missing_key)
    })?;
    let data_groups = layout.data_groups();
    if let Some(group) = options.emptied.iter().find(|group| !data_groups.contains(group)) {
        return Err(RecoveryError::NoGroup(*group));
    }
    directory.agree(&layout)?;
    let (mut groups, mut members, mut newest_ms) = (Vec::new(), layout.first_members(), 0);
    let (mut courses, mut level) = (BTreeMap::new(), members.level);
    let mut is_alone = layout.began_alone() && !is_resumed;
    for core in (0..layout.cores).map(CoreId) {
        let mut recovered = Recovered::default();
        if let Some((wal, found)) = directory.open_log(core)? {
            directory.run(None, wal.close())?;
            recovered = found;
        }
        for group in layout.groups_on(core) {
            // The tasks do not run, so nothing is compacted.
            let workspace = directory.workspace();
            let log = recovered.groups.get(&group);
            let replica = directory.run(None, Replica::open(&workspace.engine, group, log, options))?;
            let configuration = replica.configuration().unwrap_or_else(|| layout.first_configuration(group));
            // The tables of an emptied group are not opened, so it is not whole.
            is_alone &= replica.is_whole() && configuration.is_alone(layout.replica());
            newest_ms = newest_ms.max(replica.newest_ms());
            if data_groups.contains(&group) {
                groups.push(directory.run(None, replica.plan(group, &configuration, layout.replica()))?);
            }
            courses.insert(group, Course::new(replica.state.clone(), replica.tail));
            // A group takes the level and the time shift of a list later than the list itself.
            let known = configuration.members;
            level = level.max(known.level);
            if (known.version, known.level) > (members.version, members.level) {
                let replicas = if known.replicas.is_empty() { members.replicas } else { known.replicas };
                members = Members { replicas, ..known };
            }
        }
    }
    if level > Level::OWN {
        return Err(RecoveryError::Level(level));
    }
    let Forecast { inventory, fences, stops } = Forecast::new(&layout, courses, directory.checkpoints()?);
    if is_alone && stops.is_empty() {
        return Ok(None);
    }
    let Assignment { catalog, lost, outdated, .. } = inventory.assign(&layout, &options.emptied);
    members.level = if catalog.version > 0 { level.max(Level::RELEASE_0_2) } else { level };
    groups.sort_by_key(|plan: &GroupPlan| plan.group);
    for plan in &mut groups {
        plan.slots = catalog.groups[&plan.group.0].slots.clone();
        if let Some(stop) = stops.get(&plan.group) {
            plan.unconfirmed = plan.unconfirmed.saturating_sub(plan.last.next().0 - stop.0);
            (plan.last, plan.is_log_damaged) = (LogIndex(stop.0 - 1), true);
        }
    }
    let ranges = catalog.ranges().into_iter().map(|(group, record)| (group, record.slots.clone()));
    Ok(Some(Plan {
        is_resumed,
        newest_ms: (newest_ms > 0).then(|| newest_ms.saturating_sub_signed(members.time_shift_ms)),
        groups,
        new_groups: ranges.filter(|(group, _)| !data_groups.contains(group)).collect(),
        outdated_slots: outdated,
        lost_slots: lost,
        catalog: inventory.catalog,
        fences,
        members,
        layout,
    }))
}

/// A data directory that nobody else uses.
struct Directory<'a> {
    disk: Disk,
    driver: &'a mut dyn Driver,
    options: &'a Options,
}

/// An engine for one group. Dropping it ends the background work on that group, as a crash would.
struct Workspace {
    engine: Engine,
    spawner: Spawner,
    tasks: Tasks,
}

/// No client waits for the CPU, so tasks need no time slices.
struct Untimed;

impl Ticks for Untimed {
    fn now(&self) -> u64 {
        0
    }

    fn per_micro(&self) -> u64 {
        1
    }
}

impl Directory<'_> {
    fn run<T, E: Into<RecoveryError>>(
        &mut self,
        tasks: Option<&mut Tasks>,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, RecoveryError> {
        run_until(&self.disk, self.driver, tasks, work)
            .map_err(|_| RecoveryError::Stalled)?
            .map_err(Into::into)
    }

    fn workspace(&self) -> Workspace {
        self.workspace_on(self.disk.clone())
    }

    fn workspace_on(&self, disk: Disk) -> Workspace {
        let tasks = Tasks::new(Rc::new(Untimed));
        let engine = Engine::new(disk, tasks.spawner(), Cache::new(0), self.options.rows.clone());
        Workspace { engine, spawner: tasks.spawner(), tasks }
    }

    /// The checkpoints whose tables can be opened, with the state of their source.
    fn checkpoints(&mut self) -> Result<BTreeMap<Checkpoint, State>, RecoveryError> {
        let (disk, mut usable) = (self.disk.clone(), BTreeMap::new());
        for (checkpoint, state) in self.run(None, forecast::read_checkpoints(&disk))? {
            let workspace = self.workspace_on(disk.within(&checkpoint.dir()));
            let tables =
                self.run(None, replica::open_tables(&workspace.engine, GroupId(checkpoint.source)))?;
            usable.extend(tables.map(|_| (checkpoint, state)));
        }
        Ok(usable)
    }

    /// Makes the logs agree on their last commit epoch, without those that are lost.
    fn agree(&mut self, layout: &Layout) -> Result<(), RecoveryError> {
        let disk = self.disk.clone();
        self.run(None, async {
            super::agree(&disk, layout, true).await.map_err(|(log, error)| RecoveryError::Log(log, error))
        })
    }

    /// Opens the log of a core. Returns `None` if it is too damaged for that.
    fn open_log(&mut self, core: CoreId) -> Result<Option<(Wal, Recovered)>, RecoveryError> {
        use pinion_wal::OpenError::{Absurd, Head, WrongLog};
        let (disk, log, options) = (self.disk.clone(), LogId(core.0.into()), self.options.wal.clone());
        self.run(None, async {
            match Wal::open(&disk, log, options).await {
                Ok(opened) => Ok(Some(opened)),
                Err(Head(_) | Absurd { .. } | WrongLog { .. }) => Ok(None),
                Err(error) => Err(RecoveryError::Log(log, error)),
            }
        })
    }
}
