//! The nodes and their actions. The guards follow `followers.rs` and `vacating.rs` in `shard/src/group`, and
//! `staging.rs` and `removal.rs` in `shard/src/groups/jobs`.

use pinion_state::catalog::Request;
use stateright::Property;

use super::committed::{Change, Committed, Edge, Guard, graph, index_of};
use super::log::{Entry, Log, nodes_of};
use super::replica::Replica;
use super::{Bounds, Bug, GROUPS, NODES, checks};
use crate::check::{Protocol, Search};
use crate::product::replica_state::Event;
use crate::set::Set;

pub struct Cluster {
    pub bounds: Bounds,
    graph: Vec<(Committed, Vec<Edge>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// What is committed.
    vertex: usize,
    pub replicas: [[Replica; NODES]; GROUPS],
    /// The jobs whose checkpoints each node has.
    pub checkpoints: [Set; NODES],
    pub live: Set,
    pub has_promoted_early: bool,
    pub has_deleted_early: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Action {
    /// Takes an edge. If that appends an entry, these nodes log it.
    Commit {
        edge: usize,
        nodes: Set,
    },
    Replica {
        group: usize,
        node: usize,
        work: Work,
    },
    Restart {
        node: usize,
    },
    Lose {
        node: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Work {
    CatchUp,
    /// Installs a snapshot because the leader has dropped the entries.
    Snapshot,
    /// Installs a snapshot because it lacks rows.
    Repair,
    Checkpoint {
        job: usize,
    },
    /// Ends the wait of `Release` for its checkpoint.
    SkipCheckpoint,
    /// Ends the wait of `Adopt` for its checkpoint.
    GiveUpRows,
    Flush,
    Delete,
}

impl State {
    /// The live nodes whose replica of a group meets a condition.
    pub fn nodes(&self, group: usize, condition: impl Fn(Replica) -> bool) -> Set {
        self.live.filter(|node| condition(self.replicas[group][node]))
    }

    pub const fn has_lost_node(&self) -> bool {
        self.live.len() < NODES as u32
    }

    fn leaders(&self, group: usize, log: &Log) -> Set {
        let is_ready = |it: Replica| it.is_configured && it.applied == log.end() && !it.state().lacks_rows();
        if log.is_quorum(self.live) { self.nodes(group, is_ready).and(log.all_voters()) } else { Set::EMPTY }
    }

    /// The replicas that report their rows, and have the newest configuration.
    fn copies(&self, group: usize) -> Set {
        self.nodes(group, |it| it.is_configured && it.state().is_copy())
    }

    /// The replicas that really need nothing but their tables and their log.
    fn true_copies(&self, group: usize, log: &Log) -> Set {
        self.nodes(group, |it| it.can_replay(log, it.logged, Set::EMPTY))
    }
}

impl Cluster {
    pub fn new(bounds: Bounds) -> Self {
        Self { graph: graph(&bounds), bounds }
    }

    pub fn committed(&self, state: &State) -> &Committed {
        &self.graph[state.vertex].0
    }

    fn edges(&self, state: &State) -> &[Edge] {
        &self.graph[state.vertex].1
    }

    fn log(&self, state: &State, group: usize) -> &Log {
        self.committed(state).logs[group].as_ref().expect("the group exists")
    }

    fn allows(&self, state: &State, group: usize, leader: usize, guard: Guard) -> bool {
        let (log, has) = (self.log(state, group), |bug| self.bounds.has(bug));
        match guard {
            Guard::None => true,
            Guard::MajorityAnswers(voters) => {
                let well = state.nodes(group, |it| it.state().is_copy()).with(leader);
                voters.filter(|node| well.has(node) || !log.voters.has(node)).has_majority_of(voters)
            }
            Guard::Copies { caught_up, voters } => {
                let (copies, configured) = (state.copies(group), state.nodes(group, |it| it.is_configured));
                let promotable = if has(Bug::LearnerPromotedWithoutRows) { configured } else { copies };
                promotable.has_all(caught_up)
                    && (copies.has_majority_of(voters) || has(Bug::VoterLeavesWithTheRows))
                    && (log.outgoing.is_empty() || voters.has(leader))
            }
            Guard::Staged { job } => {
                let counts = |it: Replica| {
                    (it.has_whole(log) && it.state().is_copy()) || has(Bug::StagedWithoutOwnRows)
                };
                let staged =
                    state.nodes(group, counts).with(leader).filter(|node| state.checkpoints[node].has(job));
                staged.has(leader) && (log.is_quorum(staged) || has(Bug::AdoptWithoutQuorum))
            }
        }
    }

    fn list_commits(&self, state: &State, actions: &mut Vec<Action>) {
        for (edge, &Edge { group, ref change, .. }) in self.edges(state).iter().enumerate() {
            let is_enabled = match *change {
                Change::Request(Request::Abandon { .. }) => self.bounds.abandons || state.has_lost_node(),
                Change::Request(_) => true,
                Change::Report(_) => !state.leaders(group, self.log(state, group)).is_empty(),
                Change::Append(_, guard) | Change::Configure(_, guard) => {
                    let log = self.log(state, group);
                    let leaders = state.leaders(group, log).filter(|it| self.allows(state, group, it, guard));
                    let prompt = log.replicas().and(state.live).filter(|it| !self.bounds.laggards.has(it));
                    let commits = |nodes: Set| {
                        log.is_quorum(nodes.or(prompt)) && !nodes.or(prompt).and(leaders).is_empty()
                    };
                    // A larger quorum is a minimal one after which others catch up.
                    let quorums = log.all_voters().and(state.live).subsets();
                    let minimal =
                        quorums.filter(|it| commits(*it) && !it.iter().any(|node| commits(it.without(node))));
                    actions.extend(minimal.map(|nodes| Action::Commit { edge, nodes: nodes.or(prompt) }));
                    continue;
                }
            };
            actions.extend(is_enabled.then_some(Action::Commit { edge, nodes: Set::EMPTY }));
        }
    }

    fn list_work(&self, state: &State, group: usize, log: &Log, actions: &mut Vec<Action>) {
        let leaders = state.leaders(group, log);
        let has_snapshot = leaders.iter().any(|it| state.replicas[group][it].flushed == log.end());
        // A voter that cannot lead still passes its entries to a candidate.
        let has_entries = !state.nodes(group, |it| it.has_whole(log)).and(log.all_voters()).is_empty();
        let is_kept = || {
            let are_copies =
                state.copies(group).has_all(log.voters) || self.bounds.has(Bug::DeletionIgnoresVoters);
            are_copies && !leaders.is_empty() && log.configuration.is_settled()
        };
        for node in state.live.iter() {
            let (replica, mut add) =
                (state.replicas[group][node], |work| actions.push(Action::Replica { group, node, work }));
            if log.replicas().has(node) {
                if has_entries && !replica.has_whole(log) {
                    add(Work::CatchUp);
                }
                if has_snapshot && replica.state().lacks_rows() {
                    add(Work::Repair);
                } else if has_snapshot && !replica.has_whole(log) {
                    add(Work::Snapshot);
                }
            } else if replica != Self::outsider(log) && replica != Replica::ABSENT && is_kept() {
                add(Work::Delete);
            }
            if let Some(job) = replica.fence_to_checkpoint(log) {
                add(Work::Checkpoint { job });
            }
            match replica.next_entry(log) {
                Some(Entry::Release { .. }) => add(Work::SkipCheckpoint),
                Some(_) if !self.bounds.has(Bug::WaitsForCheckpointForever) => add(Work::GiveUpRows),
                _ => {}
            }
            if replica.flushed < replica.applied {
                add(Work::Flush);
            }
        }
    }

    /// A node that has never had a replica. It can replay the log of a group that began without rows.
    fn outsider(log: &Log) -> Replica {
        if log.state_at(0).owned().is_empty() { Replica::NEW } else { Replica::ABSENT }
    }

    fn create(state: &mut State, group: usize, log: &Log) {
        for node in state.live.iter() {
            let voter = Replica { is_configured: true, ..Replica::NEW };
            state.replicas[group][node] = if log.voters.has(node) { voter } else { Self::outsider(log) };
        }
    }

    fn commit(&self, state: &mut State, edge: &Edge, nodes: Set) {
        let (before, group) = (self.committed(state), edge.group);
        if let Change::Configure(next, _) = &edge.change {
            let log = self.log(state, group);
            state.has_promoted_early |=
                !state.true_copies(group, log).has_all(log.learners.and(nodes_of(&next.voters)));
            state.replicas[group].iter_mut().for_each(|replica| replica.is_configured = false);
        }
        state.vertex = edge.to;
        for node in nodes.iter() {
            let log = self.log(state, group);
            state.replicas[group][node].catch_up(log);
            state.replicas[group][node].is_configured = log.replicas().has(node);
        }
        for (group, log) in self.committed(state).logs.iter().enumerate() {
            match log {
                Some(log) if before.logs[group].is_none() => Self::create(state, group, log),
                Some(_) => {}
                None => state.replicas[group] = [Replica::ABSENT; NODES],
            }
        }
    }

    fn work(&self, state: &mut State, group: usize, node: usize, work: Work) {
        let log = self.log(state, group);
        let replica = &mut state.replicas[group][node];
        match work {
            Work::CatchUp => replica.catch_up(log),
            Work::Snapshot | Work::Repair => replica.install_snapshot(log),
            Work::Checkpoint { job } => {
                (replica.flushed, replica.is_checkpointed) = (replica.applied, true);
                state.checkpoints[node] = state.checkpoints[node].with(job);
            }
            Work::SkipCheckpoint => replica.is_checkpointed = true,
            Work::GiveUpRows => replica.handle([Event::RowsLost]),
            Work::Flush => replica.flushed = replica.applied,
            Work::Delete => {
                replica.delete();
                state.has_deleted_early |= !state.true_copies(group, log).has_all(log.voters);
            }
        }
    }

    /// Applies entries and removes checkpoints, both as early as possible.
    fn settle(&self, state: &mut State, node: usize) {
        for (group, log) in self.committed(state).logs() {
            state.replicas[group][node].apply(log, state.checkpoints[node], &self.bounds);
        }
        state.checkpoints[node] =
            state.checkpoints[node].filter(|job| self.needs_checkpoint(state, node, job as u64));
    }

    fn needs_checkpoint(&self, state: &State, node: usize, id: u64) -> bool {
        let Committed { catalog, logs, .. } = self.committed(state);
        let job = &catalog.jobs[&id];
        let target = index_of(job.hand_over.as_ref().expect("the job has a checkpoint").target);
        let (Some(log), replica) = (&logs[target], state.replicas[target][node]) else { return false };
        let durable = if self.bounds.has(Bug::CheckpointRemovedBeforeFlush) {
            replica.applied
        } else {
            replica.flushed
        };
        let is_decided = log.state_at(replica.applied).tenure.decision == (id, false)
            || log.state_at(durable).tenure.decision.0 >= id;
        !is_decided && (job.is_running() || log.replicas().has(node))
    }
}

impl Protocol for Cluster {
    type State = State;
    type Action = Action;

    fn initial(&self) -> State {
        let mut state = State {
            vertex: 0,
            replicas: [[Replica::ABSENT; NODES]; GROUPS],
            checkpoints: [Set::EMPTY; NODES],
            live: Set::of(0..NODES),
            has_promoted_early: false,
            has_deleted_early: false,
        };
        self.committed(&state).logs().for_each(|(group, log)| Self::create(&mut state, group, log));
        state
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.list_commits(state, actions);
        self.committed(state).logs().for_each(|(group, log)| self.list_work(state, group, log, actions));
        if self.bounds.restarts {
            actions.extend(state.live.iter().map(|node| Action::Restart { node }));
        }
        if !state.has_lost_node() {
            actions.extend(self.bounds.losable.iter().map(|node| Action::Lose { node }));
        }
    }

    fn act(&self, state: &mut State, action: Action) {
        match action {
            Action::Commit { edge, nodes } => {
                self.commit(state, &self.edges(state)[edge], nodes);
                state.live.iter().for_each(|node| self.settle(state, node));
            }
            Action::Replica { group, node, work } => {
                self.work(state, group, node, work);
                self.settle(state, node);
            }
            Action::Restart { node } => {
                state.replicas.iter_mut().for_each(|group| group[node].restart());
                self.settle(state, node);
            }
            Action::Lose { node } => {
                (state.live, state.checkpoints[node]) = (state.live.without(node), Set::EMPTY);
                state.replicas.iter_mut().for_each(|group| group[node] = Replica::ABSENT);
            }
        }
    }

    fn is_reliable(&self, state: &State, action: Action) -> bool {
        match action {
            Action::Commit { edge, .. } => match &self.edges(state)[edge] {
                // While all nodes live, a job must be able to end without being abandoned.
                Edge { change: Change::Request(Request::Abandon { .. }), .. } => state.has_lost_node(),
                Edge { change: Change::Request(_) | Change::Append(Entry::Write, _), .. } => false,
                edge => !edge.is_stale,
            },
            Action::Replica { work, .. } => !matches!(work, Work::Snapshot),
            Action::Restart { .. } | Action::Lose { .. } => false,
        }
    }

    /// No job runs, no checkpoint or empty group is left, and all live voters are copies that could lead.
    fn is_finished(&self, state: &State) -> bool {
        let is_healthy = |(group, log): (usize, &Log)| {
            state.leaders(group, log).and(state.copies(group)) == log.voters.and(state.live)
                && log.configuration.is_settled()
                && !log.state().owned().is_empty()
        };
        state.checkpoints == [Set::EMPTY; NODES]
            && self.committed(state).catalog.running().next().is_none()
            && self.committed(state).logs().all(is_healthy)
    }

    fn properties() -> Vec<Property<Search<Self>>> {
        checks::properties()
    }

    fn describe(&self, state: &State, action: Action) -> String {
        let Action::Commit { edge, nodes } = action else { return format!("{action:?}") };
        let Edge { group, change, .. } = &self.edges(state)[edge];
        match change {
            Change::Append(entry, _) => format!("group {group} logs on {nodes:?}: {entry:?}"),
            Change::Configure(next, _) => {
                let lists = [&next.goal().voters, &next.voters, &next.outgoing, &next.learners]
                    .map(|it| nodes_of(it));
                format!("group {group} logs on {nodes:?}: goal, voters, outgoing, learners = {lists:?}")
            }
            change => format!("{change:?}"),
        }
    }
}
