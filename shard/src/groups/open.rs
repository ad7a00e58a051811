//! Opening the groups of a core: the log, the rows of each group, and the entries that the rows do not have yet.
//!
//! For each group: its tables end at entry `b`; the entries `b + 1 ..` of the log are applied before the Raft node is
//! built, as far as they are committed. Of the only voter everything that is stable is: nobody else can have another opinion.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;

use pinion_io::disk::{Cause, Disk};
use pinion_io::task::{Spawner, together};
use pinion_lsm::{Engine, FlushPoint, KeyRange, Tree, TreeId};
use pinion_state::catalog::Checkpoint;
use pinion_state::{Apply, CATALOG_GROUP, CLOCK_GROUP, Configuration, CoreId, Lanes, Layout, Now, State};
use pinion_wal::{Contents, GroupId, Holding, LogId, LogIndex, Recovered, RecoveredGroup, Wal};
use raft::eraftpb::{ConfState, Entry, EntryType, HardState};

use super::active_groups::ActiveGroups;
use super::duties::Duties;
use super::env::{Env, View};
use super::jobs::{CheckpointRemoval, Jobs};
use super::laggards::Laggards;
use super::leadership::{Leadership, Used};
use super::lifecycle::Lifecycle;
use super::peers::Peers;
use super::quiescence::{Quiescence, Sleep};
use super::reclamation::Reclamation;
use super::scheduling::{Reported, Scheduling};
use super::snapshots::Snapshots;
use super::space::Shares;
use super::vacancies::{Remains, Vacancies};
use super::{Groups, Member, OpenError, Options};
use crate::clock::{Fetched, Grant, Oracle, TimestampAllocator};
use crate::cluster_view::ClusterView;
use crate::cluster_view::epochs::Terms;
use crate::cluster_view::starts::blocks_found;
use crate::consensus::node::{Node, Start};
use crate::consensus::storage::LogPoint;
use crate::directory::backlog::Backlog;
use crate::directory::replay::{DirtyLimits, Stuck, fresh, replay};
use crate::directory::snapshots::remove_leftovers;
use crate::directory::vacant::{hollow_flush_point, is_vacated, needs_no_tree};
use crate::directory::{keys, loss};
use crate::group::adoption::{is_adoption, last_adoption};
use crate::group::{Group, Late, Led, Machine, ReplicaHealth, ReplicaState, Rows};

type Found = RecoveredGroup<Contents>;

/// So many trees are opened at a time: each waits for the disk again and again, and it serves them together.
const TREES_AT_A_TIME: usize = 32;

/// What the groups of a core are opened with.
pub struct Setup {
    /// The core.
    pub core: CoreId,
    /// The layout of the node, homed on the number of cores that there are.
    pub layout: Layout,
    /// The disk.
    pub disk: Disk,
    /// Tasks of this core.
    pub spawner: Spawner,
    /// The engine of this core.
    pub engine: Engine,
    /// The timestamp allocator that all cores of the node share.
    pub allocator: Arc<TimestampAllocator>,
    /// The cluster view that all cores of the node share.
    pub cluster_view: Arc<ClusterView>,
    /// Seeds what is random about elections.
    pub seed: u64,
    /// Options.
    pub options: Options,
}

impl Groups {
    /// Opens the groups of a core and applies what their logs hold beyond their rows.
    ///
    /// # Errors
    /// When something on disk does not fit together. Damage to acknowledged records or to the rows of one group, or an entry
    /// of it that cannot be executed, is no error: that group refuses to serve ([`Groups::replica_health`]), the others go on.
    pub async fn open(setup: Setup, now: Now) -> Result<Self, OpenError> {
        Self::open_boxed(setup, now).await
    }

    /// Without the box, every crate that opens groups would compile the whole recovery again.
    #[inline(never)]
    fn open_boxed(setup: Setup, now: Now) -> Pin<Box<dyn Future<Output = Result<Self, OpenError>>>> {
        Box::pin(Self::recover(setup, now))
    }

    async fn recover(setup: Setup, now: Now) -> Result<Self, OpenError> {
        let Setup { core, layout, disk, spawner, engine, allocator, cluster_view, seed, mut options } = setup;
        let log = LogId(u32::from(core.0));
        // The start examines changes of the configuration and adoptions before it replays a group.
        let is_required = |kind, data: &[u8]| kind != EntryType::EntryNormal as u8 || is_adoption(data);
        let holding = Holding { bytes_max: options.recovered_bytes_max, is_required };
        let (mut wal, mut recovered) = Wal::open_holding(&disk, log, options.wal.clone(), holding)
            .await
            .map_err(|error| OpenError::Log { log, error })?;
        cluster_view.starts.note_opened(core, layout.cores, blocks_found(&wal, &recovered));
        options.wal = wal.options().clone();
        let mut ids = layout.groups_on(core);
        let unsettled: Vec<_> = layout.unsettled().map(|home| GroupId(home.group)).collect();
        for group in &unsettled {
            if recovered.groups.remove(group).is_some() && wal.writable().is_ok() {
                wal.release(*group);
            }
        }
        if let Some(&group) = recovered.groups.keys().find(|group| ids.binary_search(group).is_err()) {
            return Err(OpenError::Stray { log, group });
        }
        let vacancies = find_vacancies(&engine, &layout, &recovered).await?;
        ids.retain(|id| !vacancies.has(*id));
        let late = Late::default();
        let dirty_bytes_max = engine.dirty_bytes_max();
        let opening = Opening {
            disk: &disk,
            layout: &layout,
            spawner: &spawner,
            engine: &engine,
            late: &late,
            seal: dirty_bytes_max / 2 / ids.len().max(1),
            shares: Shares::new(&ids, &engine, &options),
            is_start: true,
            seed,
        };
        let whole = |id| recovered.groups.get(id).is_some_and(|found| found.lost.is_none());
        let concerns_nobody = ids.iter().all(whole);
        let mut members = Vec::with_capacity(ids.len());
        let (mut closed, mut lacks) = (BTreeMap::new(), Vec::new());
        let mut trees = Vec::with_capacity(ids.len());
        for ids in ids.chunks(TREES_AT_A_TIME) {
            let first = |id| recovered.groups.get(id).map_or(LogIndex(1), |found| found.first);
            trees.extend(
                together(ids.iter().map(|id| engine.open_tree_behind(TreeId(id.0), first(id)))).await,
            );
        }
        let mut backlog = Backlog::new(options.recovered_bytes_max);
        for (&id, tree) in ids.iter().zip(&trees) {
            if let Some(found) = recovered.groups.get(&id).filter(|found| found.lost.is_none()) {
                backlog.add(
                    id,
                    found,
                    tree.as_ref().map_or(LogIndex(0), |(_, flush_point)| flush_point.index),
                );
            }
        }
        for (&id, tree) in ids.iter().zip(trees) {
            // Every group has had a record since bootstrap. A group without one is therefore not
            // new: its records may have been in a damaged part of the log.
            let found = match (recovered.groups.remove(&id), recovered.damage.first()) {
                (Some(found), _) => found,
                (None, Some(damage)) => RecoveredGroup { lost: Some(damage.clone()), ..fresh() },
                (None, None) => return Err(OpenError::Unknown { log, group: id }),
            };
            let copied = tree.as_ref().ok().filter(|(_, flush_point)| is_beyond_log(flush_point, &found));
            let found = match copied {
                Some((_, flush_point)) => {
                    wal.append_restart(id, flush_point.index.next(), flush_point.term);
                    behind(flush_point, found)
                }
                None => found,
            };
            match opening.member(id, tree, (found, Some((&wal, &mut backlog))), &options).await {
                Ok((mut member, lack)) => {
                    member.group.at = members.len();
                    members.push(member);
                    lacks.extend(lack.map(|why| (id, why)));
                }
                Err(error) if error.concerns_one_group() => {
                    closed.insert(id, opening.closed(id, &error).await?);
                }
                Err(error) => return Err(error),
            }
        }
        drop(backlog);
        // A full disk may have kept more in memory.
        engine.set_dirty_bytes_max(dirty_bytes_max);
        if concerns_nobody && closed.is_empty() {
            // Every group was found and is whole: what is damaged held nothing that is missing, and keeps no segment.
            let accepted = wal.accept_damage();
            assert!(accepted, "no group has lost records");
        }
        let oracle = ids.contains(&CLOCK_GROUP).then(|| Oracle::new(allocator.clone()));
        let catalog = members.iter().find(|member| member.group.id == CATALOG_GROUP);
        if let Some(catalog) = catalog {
            cluster_view.publish(&catalog.group.configuration.members);
        }
        members.iter().for_each(|member| cluster_view.note_level(member.group.configuration.members.level));
        let mut peers = Peers::new(cluster_view, seed);
        let is_alone = |Member { group, .. }: &Member| {
            group.configuration.is_alone(layout.replica()) && !group.state.lacks_rows()
        };
        if peers.members.has_others_than(layout.replica())
            || !layout.began_alone()
            || !members.iter().all(is_alone)
            || vacancies.ids().next().is_some()
        {
            peers.get_company(now.mono);
        }
        remove_leftovers(&disk, &layout.groups_on(core)).await;
        let sampling = super::traffic::Sampling::open(&disk, core, layout.cores, &options).await;
        // They are listed again at the next start if this fails.
        let checkpoints = disk.list("").await.unwrap_or_default();
        // If a key is missing, the replay has stopped at that checkpoint, and has stored nothing about it.
        let is_own = |checkpoint: &Checkpoint| layout.core_of(GroupId(checkpoint.target)) == core;
        let held = keys::hold_for_checkpoints(&disk, &checkpoints, is_own).await;
        held.map_err(|(group, error)| OpenError::Rows { group, error })?;
        let env = Env {
            discards_history: false,
            whole_reply_bytes_max: None,
            core,
            layout: Arc::new(layout),
            options,
            disk,
            wal,
            flights: VecDeque::new(),
            disk_stalled_ms: 0,
            engine,
            spawner,
            active_groups: ActiveGroups::default(),
            peers,
            view: View::default(),
            epochs: None,
            allocator,
            election_ticks: pinion_state::limits::ELECTION_TICKS,
            fetched: Fetched::new(seed.rotate_left(32) ^ u64::from(core.0)),
            now,
            time_ms: 0,
            time_known_at: None,
            remarks: Vec::new(),
        };
        let mut groups = Self {
            env,
            member_ids: members.iter().map(|member| member.group.id).collect(),
            members,
            closed,
            vacancies,
            departed: Default::default(),
            fitness: Default::default(),
            leadership: Leadership::new(now.mono),
            quiescence: Quiescence::default(),
            checkpoints: CheckpointRemoval::default(),
            laggards: Laggards::default(),
            oracle,
            next_space_compaction: pinion_io::Mono(0),
            keeper: super::accounts::Keeper::default(),
            questions: super::replica_reads::Questions::new(seed),
            lifecycle: Lifecycle::default(),
            scheduling: Scheduling::new(now.mono),
            sampling,
            late,
            visits: Default::default(),
            starts_writer: Default::default(),
            stopped: None,
            halted: Vec::new(),
            rewrite_pace: super::space::RewritePace::default(),
            snapshots_taken: 0,
            completed: 0,
            next_clock_look: pinion_io::Mono(0),
        };
        let clock = groups.replica_health(CLOCK_GROUP);
        if !groups.env.peers.has_company()
            && clock.is_some_and(|replica_health| *replica_health != ReplicaHealth::Healthy)
        {
            groups.env.allocator.forsake();
        }
        lacks.iter().for_each(|(id, why)| groups.env.say_rows_lack(*id, why));
        groups.record_start().await;
        groups.tell_the_time_before();
        groups.open_board(&checkpoints);
        groups.campaign();
        Ok(groups)
    }

    /// Tells all cores how late it may have been when the clock stopped: without room for an election it does not go on.
    fn tell_the_time_before(&self) {
        if let Some(clock) = self.member(CLOCK_GROUP) {
            let time_ms_max = clock.group.machine.apply.state().ceiling_time_ms;
            self.env.allocator.publish(Grant { time_ms_max, ..self.env.allocator.grant() });
        }
    }

    /// Lets every group campaign of which this replica is the only voter.
    fn campaign(&mut self) {
        for at in 0..self.members.len() {
            self.start(at);
        }
    }

    /// Lets a replica that was just opened take part in its group.
    pub(super) fn start(&mut self, at: usize) {
        let group = &mut self.members[at].group;
        if !group.state.is_stopped() && group.node.is_only_voter() {
            group.node.campaign();
        }
        self.env.active_groups.awake.insert(at);
        self.mark(at);
    }

    /// Opens a replica without rows and entries, for a group that is new or vacant. `known` is its last known configuration.
    pub(super) fn open_empty(
        &self,
        id: GroupId,
        layout: Arc<Layout>,
        remains: Remains,
        known: Option<Configuration>,
    ) -> impl Future<Output = Result<Member, OpenError>> + use<> {
        let (disk, spawner, engine) =
            (self.env.disk.clone(), self.env.spawner.clone(), self.env.engine.clone());
        let (late, options, seed) = (self.late.clone(), self.env.options.clone(), self.env.peers.life);
        let shares = Shares::new(&self.member_ids, &engine, &options);
        async move {
            let (disk, layout, spawner, engine, late) = (&disk, &layout, &spawner, &engine, &late);
            let opening = Opening {
                disk,
                layout,
                spawner,
                engine,
                late,
                seal: usize::MAX,
                shares,
                is_start: false,
                seed,
            };
            let (tree, mut flush_point) =
                engine.open_tree(TreeId(id.0)).await.map_err(|error| OpenError::Rows { group: id, error })?;
            if flush_point.index < remains.last.index {
                flush_point = hollow_flush_point(remains.last, known);
                tree.excise(KeyRange::default(), flush_point.clone());
            }
            Ok(opening.member(id, Ok((tree, flush_point)), (remains.to_log(), None), &options).await?.0)
        }
    }
}

/// The groups of a log that have no tree, and need none.
async fn find_vacancies(
    engine: &Engine,
    layout: &Layout,
    log: &Recovered<Contents>,
) -> Result<Vacancies, OpenError> {
    let mut vacancies = Vacancies::default();
    for (&id, found) in log.groups.iter().filter(|(id, found)| needs_no_tree(layout, **id, found)) {
        vacancies.insert(id, Remains::of(found));
    }
    let first = vacancies.ids().next();
    if let Some(group) = first {
        let trees =
            engine.list_trees().await.map_err(|error| OpenError::Rows { group, error: error.into() })?;
        trees.into_iter().for_each(|tree| drop(vacancies.remove(GroupId(tree.0))));
    }
    Ok(vacancies)
}

/// The log and its backlog. A group without entries needs neither.
type Source<'a> = Option<(&'a Wal, &'a mut Backlog)>;

/// See [`Backlog::next`].
async fn next_entries(
    source: &mut Source<'_>,
    group: GroupId,
    entries: &mut &[pinion_wal::Entry<Contents>],
) -> Result<Vec<pinion_wal::Entry>, OpenError> {
    let Some((wal, backlog)) = source else {
        assert!(entries.is_empty());
        return Ok(Vec::new());
    };
    backlog.next(wal, group, entries).await.map_err(|error| OpenError::Reread { group, error })
}

/// Divides the entries of a group into the applied ones up to the last that is not in memory, and the others.
async fn entries_for_raft(
    mut source: Source<'_>,
    group: GroupId,
    found: &Found,
    applied: LogIndex,
) -> Result<RaftEntries, OpenError> {
    let last = found.entries.iter().rposition(|entry| entry.index <= applied && entry.data.held().is_none());
    let (evicted, mut rest) = found.entries.split_at(last.map_or(0, |last| last + 1));
    let mut entries = Vec::with_capacity(rest.len());
    while !rest.is_empty() {
        entries.extend(next_entries(&mut source, group, &mut rest).await?.into_iter().map(raft_entry));
    }
    let evicted = evicted.iter().map(|it| (LogPoint { index: it.index, term: it.term }, it.data.bytes()));
    Ok((evicted.collect(), entries))
}

/// [`Start::evicted`] and [`Start::entries`].
type RaftEntries = (Vec<(LogPoint, usize)>, Vec<Entry>);

/// What all groups are opened with.
struct Opening<'a> {
    disk: &'a Disk,
    layout: &'a Layout,
    spawner: &'a Spawner,
    engine: &'a Engine,
    late: &'a Late,
    /// See [`DirtyLimits`].
    seal: usize,
    shares: Shares,
    /// Whether a replica may have confirmed a lease a moment ago.
    is_start: bool,
    seed: u64,
}

impl Opening<'_> {
    /// The rows of a group. Where they are damaged or gone, and other nodes have them, a tree that waits for these: then it answers why.
    async fn rows(
        &self,
        id: GroupId,
        opened: Result<(Tree, FlushPoint), pinion_lsm::OpenError>,
        found: &Found,
    ) -> Result<(Tree, FlushPoint, Option<String>), OpenError> {
        let unopened = |error| OpenError::Rows { group: id, error };
        let before =
            FlushPoint { index: LogIndex(found.first.0 - 1), term: found.prev_term, ..FlushPoint::default() };
        match opened.map_err(unopened) {
            Ok((tree, flush_point)) if flush_point.index < before.index && self.is_replicated(id).await? => {
                Ok((tree, before, Some("their directory was gone or empty; put it back".to_owned())))
            }
            Err(error) if error.concerns_one_group() && self.is_replicated(id).await? => {
                let tree = self.engine.supersede_tree(TreeId(id.0)).await.map_err(unopened)?;
                Ok((tree, before, Some(error.to_string())))
            }
            opened => opened.map(|(tree, flush_point)| (tree, flush_point, None)),
        }
    }

    async fn is_replicated(&self, id: GroupId) -> Result<bool, OpenError> {
        let is = loss::is_replicated(self.disk, self.layout, id).await;
        is.map_err(|error| OpenError::Rows { group: id, error: error.into() })
    }

    /// How a group stands that cannot be opened.
    async fn closed(&self, id: GroupId, error: &OpenError) -> Result<ReplicaHealth, OpenError> {
        Ok(ReplicaHealth::Damaged(match self.is_replicated(id).await? {
            true => format!("{error} of a node that is alone; {}", loss::replacement(self.layout.node)),
            false => error.to_string(),
        }))
    }

    /// Brings a state machine as far as the log allows. Answers how the group stands, and why it lacks rows if it does.
    async fn recover(
        &self,
        id: GroupId,
        apply: &mut Apply,
        (flush_point, lack): (&FlushPoint, Option<String>),
        (found, source): (&Found, &mut Source<'_>),
        options: &Options,
    ) -> Result<(ReplicaHealth, Option<String>), OpenError> {
        if let Some(damage) = &found.lost {
            let remedy = match self.is_replicated(id).await? {
                true => loss::replacement(self.layout.node),
                false => format!(
                    "restore the data directory, or give up what is lost of the group with --accept-loss {id}"
                ),
            };
            return Ok((ReplicaHealth::Damaged(format!("{damage}; {remedy}")), lack));
        }
        check_continuity(id, flush_point, found)?;
        if lack.is_some() {
            return Ok((ReplicaHealth::Healthy, lack));
        }
        let limits =
            DirtyLimits { engine: self.engine, seal: self.seal, replay_bytes_max: options.replay_bytes_max };
        let is_alone = self.is_alone(id, apply.state(), found);
        let committed = committed(flush_point, found, is_alone);
        let [from, to] =
            [flush_point.index, committed].map(|index| found.entries.partition_point(|it| it.index <= index));
        let mut rest = &found.entries[from..to];
        let replayed = loop {
            let entries = next_entries(source, id, &mut rest).await?;
            let replayed = replay(self.disk, apply, entries.iter(), limits).await;
            if replayed.is_err() || rest.is_empty() {
                break replayed;
            }
        };
        // What it could not execute when it ran it cannot execute now; the other groups can.
        match replayed {
            Ok(()) => Ok((ReplicaHealth::Healthy, None)),
            Err(Stuck::Halted(halt)) => {
                apply.tree().forget_active();
                Ok(match halt.is_of_damaged_rows() && !is_alone {
                    true => (ReplicaHealth::Healthy, Some(halt.to_string())),
                    false => (ReplicaHealth::Halted(halt.to_string()), None),
                })
            }
            Err(Stuck::Full(error))
                if !is_alone && error.cause != Cause::NoSpace && apply.awaited().is_some() =>
            {
                apply.tree().forget_active();
                Ok((
                    ReplicaHealth::Healthy,
                    Some(format!("cannot read the checkpoint of a hand-over: {error}; check the disk")),
                ))
            }
            Err(Stuck::Full(error)) => Err(OpenError::NoRoom { group: id, error }),
            Err(Stuck::Poisoned(poison)) => Err(OpenError::Rows { group: id, error: poison.into() }),
        }
    }

    /// A group, and why it asks for other rows if it does.
    async fn member(
        &self,
        id: GroupId,
        tree: Result<(Tree, FlushPoint), pinion_lsm::OpenError>,
        (found, mut source): (Found, Source<'_>),
        options: &Options,
    ) -> Result<(Member, Option<String>), OpenError> {
        let (tree, flush_point, lack) = self.rows(id, tree, &found).await?;
        let lanes = Lanes::new(options.lanes).expect("a number of lanes that exists");
        let mut apply = Apply::open(tree, &flush_point, lanes, self.spawner.clone())
            .map_err(|error| OpenError::State { group: id, error })?;
        self.shares.give(&mut apply);
        // A crash may have interrupted the creation of the empty tree of a vacancy.
        let is_hollow = apply.state().hollow || (lack.is_some() && is_vacated(&found));
        let lack = lack.or_else(|| is_hollow.then(String::new));
        let is_alone = lack.is_none() && self.is_alone(id, apply.state(), &found);
        let (replica_health, lack) =
            self.recover(id, &mut apply, (&flush_point, lack), (&found, &mut source), options).await?;
        // With replicas elsewhere the log may begin before the tables end.
        let flushed = if is_alone { flush_point.index } else { LogIndex(found.first.0 - 1) };
        let configuration = self.configuration(id, apply.state());
        let is_sound = replica_health == ReplicaHealth::Healthy;
        // Who votes stood with the rows.
        let voters = if lack.is_some() { ConfState::default() } else { configuration.to_raft() };
        let last_adoption = last_adoption(&found.entries);
        let entries = match is_sound && !is_alone {
            true => entries_for_raft(source, id, &found, apply.applied().0).await?,
            false => RaftEntries::default(),
        };
        let mut node = self.node(id, &flush_point, (&found, entries), &apply, voters, (is_sound, is_alone));
        if lack.is_some() {
            apply.give_up_rows(apply.applied().0);
            node.abstain();
        }
        let machine = Machine::new(apply, self.spawner.clone(), self.late.clone());
        let mut group = Group::new(id, node, configuration, machine);
        let rows = match lack {
            _ if is_hollow => Rows::Vacated,
            Some(_) => Rows::Missing,
            None => Rows::Adopting,
        };
        (group.state, group.last_adoption) = (ReplicaState::opened(replica_health, rows), last_adoption);
        group.follow_adoptions();
        // A data group must log its slots, and the catalog of a single node its layout.
        group.is_set_up = id == CLOCK_GROUP || (id == CATALOG_GROUP && !is_alone);
        group.node.set_rank(group.rank());
        group.node.limit_appends(options.append_bytes_max);
        group.log.flushed = flushed;
        let member = Member {
            group,
            duties: Duties::new(options.safe_point_ms),
            reclamation: Reclamation::new(options.reclaim_bytes_min),
            snapshots: Snapshots::default(),
            led: Led::default(),
            alarm: None,
            terms: Terms::CLOSED,
            sleep: Sleep::Awake(0),
            used: Used::default(),
            jobs: Jobs::default(),
            reported: Reported::default(),
        };
        Ok((member, lack.filter(|_| is_sound && !is_hollow)))
    }

    fn node(
        &self,
        id: GroupId,
        flush_point: &FlushPoint,
        (found, (evicted, entries)): (&Found, RaftEntries),
        apply: &Apply,
        configuration: ConfState,
        (is_sound, is_alone): (bool, bool),
    ) -> Node {
        let (applied, applied_term) = apply.applied();
        let found_state = found.hard_state;
        let commit = committed(flush_point, found, is_alone).0;
        let (term, vote, commit, prev, applied) = if !is_sound {
            let prev = LogPoint { index: flush_point.index, term: flush_point.term };
            let term = found_state.term.max(flush_point.term);
            (term, 0, flush_point.index.0, prev, flush_point.index)
        } else if is_alone {
            // Everything stable is committed and was applied: nothing of it is asked for again.
            let prev = LogPoint { index: applied, term: applied_term };
            let vote = if found_state.term >= applied_term { found_state.vote } else { 0 };
            (found_state.term.max(applied_term), vote, applied.0, prev, applied)
        } else {
            let prev = LogPoint { index: LogIndex(found.first.0 - 1), term: found.prev_term };
            (found_state.term, found_state.vote, commit, prev, applied)
        };
        Node::new(Start {
            replica: self.layout.replica(),
            configuration,
            hard_state: HardState { term: term.0, vote, commit, ..HardState::default() },
            prev,
            evicted,
            entries,
            applied,
            seed: self.seed ^ u64::from(id.0).wrapping_mul(0x9e37_79b9_7f4a_7c15),
            restarted: self.is_start && !is_alone && found_state.term.0 > 0,
        })
    }

    /// The configuration of a group with this state.
    fn configuration(&self, id: GroupId, state: &State) -> Configuration {
        let founded = || self.layout.first_configuration(id);
        state.configuration.clone().unwrap_or_else(founded)
    }

    /// Whether nobody else had anything of a group, or was about to, at any entry that was found.
    fn is_alone(&self, id: GroupId, state: &State, found: &Found) -> bool {
        let is_alone = |configuration: Configuration| configuration.is_alone(self.layout.replica());
        // A lone node changes its configuration too, to raise the feature level.
        let stays_alone = |entry: &pinion_wal::Entry<Contents>| {
            entry.kind == EntryType::EntryNormal as u8
                || entry.data.held().and_then(|data| Configuration::decode(data)).is_some_and(is_alone)
        };
        is_alone(self.configuration(id, state)) && found.entries.iter().all(stays_alone)
    }
}

/// The last entry that is known to be committed.
fn committed(flush_point: &FlushPoint, found: &Found, is_alone: bool) -> LogIndex {
    if is_alone {
        return found.entries.last().map_or(flush_point.index, |last| last.index.max(flush_point.index));
    }
    // The log knows it as of its last record, tables as of their last flush.
    found.commit.max(found.hard_state.commit).max(flush_point.index)
}

pub(super) fn raft_entry(entry: pinion_wal::Entry) -> Entry {
    let pinion_wal::Entry { index, term, kind, data } = entry;
    let mut entry = Entry { index: index.0, term: term.0, data, ..Entry::default() };
    if kind != EntryType::EntryNormal as u8 {
        entry.set_entry_type(EntryType::EntryConfChangeV2);
    }
    entry
}

/// Whether the process ended after the rows were replaced by those of another replica, and before the log had followed: it ends before
/// them, or contradicts them.
fn is_beyond_log(flush_point: &FlushPoint, found: &Found) -> bool {
    let is_copied = State::decode(&flush_point.state).is_ok_and(|state| state.copied);
    let last = flush_point.index.0.checked_sub(found.first.0).and_then(|at| usize::try_from(at).ok());
    let term = match last {
        Some(at) => found.entries.get(at).map(|entry| entry.term),
        None => (flush_point.index.next() == found.first).then_some(found.prev_term),
    };
    is_copied && found.lost.is_none() && term != Some(flush_point.term)
}

/// What a log has that begins anew behind the rows: votes, and no entries.
fn behind(flush_point: &FlushPoint, found: Found) -> Found {
    let (first, prev_term) = (flush_point.index.next(), flush_point.term);
    RecoveredGroup { first, prev_term, entries: Vec::new(), ..found }
}

/// The log must hold every entry behind the rows, and begin no later.
fn check_continuity(group: GroupId, flush_point: &FlushPoint, found: &Found) -> Result<(), OpenError> {
    // A vote is logged before the entries of its term: a leader's entries without it were never acknowledged here.
    if let Some(last) = found.entries.last().filter(|last| last.term > found.hard_state.term) {
        return Err(OpenError::Vote { group, term: found.hard_state.term, entry: last.term });
    }
    let before = LogIndex(found.first.0 - 1);
    let last = found.entries.last().map_or(before, |entry| entry.index);
    if before > flush_point.index || last < flush_point.index {
        return Err(OpenError::Gap { group, rows: flush_point.index, first: found.first, last });
    }
    Ok(())
}
