//! The state of one round of planning: what each node will hold once all jobs have ended.

use std::collections::{BTreeMap, BTreeSet};

use pinion_state::catalog::settings::{KINDS, Kind};

use super::Health;
use super::settings::Settings;
use super::view::{Action, Cluster, Decision, Plan, Range, Running};

/// Bytes and load, which are balanced together.
pub(super) type Weight = [u64; 2];
pub(super) const BYTES: usize = 0;
pub(super) const LOAD: usize = 1;

/// A plan lists at most this many obstacles.
const OBSTACLES_MAX: usize = 16;
/// More than one silent node in this many looks like a partition.
const SILENT_PART: usize = 5;
/// The lowest relative capacity. A node with a full disk and no replicas would otherwise have none.
const CAPACITY_MIN: f64 = 1.0 / 1_024.0;

/// Decides which jobs to start. The result depends on the arguments alone.
pub(crate) fn plan(cluster: &Cluster, settings: &Settings, now_ms: u64) -> Plan {
    let mut planner = Planner::new(cluster, settings, now_ms);
    planner.abandon_stuck_jobs();
    if planner.suspects_partition() {
        planner.empty_leaving_nodes();
        return planner.plan;
    }
    planner.repair();
    planner.spread_over_zones();
    planner.empty_leaving_nodes();
    planner.split_large_ranges();
    planner.split_hot_ranges();
    planner.balance_nodes(Kind::SizeBalance, BYTES);
    planner.balance_nodes(Kind::LoadBalance, LOAD);
    planner.balance_cores();
    planner.merge_cold_ranges();
    planner.plan
}

/// What a node carries, and how much it can carry.
#[derive(Clone, Copy)]
pub(super) struct Burden {
    pub weight: Weight,
    /// Its disk space and its cores, as multiples of those of an average node.
    pub capacity: [f64; 2],
}

impl Burden {
    /// A weight on a node of average capacity.
    pub const fn average(weight: Weight) -> Self {
        Self { weight, capacity: [1.0; 2] }
    }

    /// One part of the weight, as a multiple of the node's fair share. It is not negative, so its bits
    /// sort like its value.
    pub fn level(&self, part: usize, mean: [f64; 2]) -> f64 {
        self.weight[part] as f64 / (mean[part] * self.capacity[part])
    }
}

impl Default for Burden {
    fn default() -> Self {
        Self::average([0; 2])
    }
}

/// A node, with the running and the planned jobs counted as complete.
#[derive(Clone, Default)]
pub(super) struct Account {
    /// Equal for the nodes of one zone.
    pub zone: usize,
    pub burden: Burden,
    /// The ranges that have a voter here now.
    pub ranges: Vec<usize>,
    pub incoming: usize,
    pub incoming_bytes: u64,
    /// Whether the load of one of its ranges is not known yet.
    pub is_unmeasured: bool,
}

pub(super) struct Planner<'a> {
    pub cluster: &'a Cluster,
    pub settings: &'a Settings,
    pub now_ms: u64,
    pub accounts: Vec<Account>,
    /// The weight of an average node.
    pub mean: [f64; 2],
    /// The nodes that may receive replicas, the lightest first.
    pub targets: BTreeSet<(u64, usize)>,
    /// The zones of those nodes.
    pub zones: BTreeSet<usize>,
    /// By range: whether it takes part in a running or planned job.
    pub is_busy: Vec<bool>,
    jobs: [usize; KINDS],
    plan: Plan,
}

impl<'a> Planner<'a> {
    fn new(cluster: &'a Cluster, settings: &'a Settings, now_ms: u64) -> Self {
        let mut zones = BTreeMap::new();
        let accounts = cluster.nodes.iter().enumerate().map(|(index, node)| Account {
            zone: if node.zone.is_empty() { index } else { *zones.entry(&node.zone).or_insert(index) },
            ..Account::default()
        });
        let mut this = Self {
            cluster,
            settings,
            now_ms,
            accounts: accounts.collect(),
            mean: [1.0; 2],
            targets: BTreeSet::new(),
            zones: BTreeSet::new(),
            is_busy: vec![false; cluster.ranges.len()],
            jobs: [0; KINDS],
            plan: Plan::default(),
        };
        let mut total = [0; 2];
        for (index, range) in cluster.ranges.iter().enumerate() {
            let weight = this.weight(range);
            for voter in &range.voters {
                let account = &mut this.accounts[voter.node];
                account.ranges.push(index);
                account.is_unmeasured |= !range.is_measured;
                account.burden.weight = sum(account.burden.weight, weight);
                total = sum(total, weight);
            }
        }
        let staying: Vec<_> = (0..cluster.nodes.len()).filter(|node| this.stays(*node)).collect();
        let mean = total.map(|total| total / staying.len().max(1) as u64);
        // Differences in a light load do not matter.
        this.mean = [mean[BYTES].max(1) as f64, mean[LOAD].max(settings.split_load) as f64];
        this.weigh_capacities(&staying);
        for node in staying {
            if this.has_room(node, 0) {
                this.targets.insert((this.fullness(node), node));
                this.zones.insert(this.accounts[node].zone);
            }
        }
        for job in &cluster.jobs {
            job.kind.into_iter().for_each(|kind| this.jobs[kind as usize] += 1);
            job.absorber.into_iter().for_each(|range| this.is_busy[range] = true);
            this.is_busy[job.source] = true;
            this.account_for_move(job.source, &job.nodes);
        }
        this
    }

    /// Sets the capacities of `nodes`, relative to their mean.
    fn weigh_capacities(&mut self, nodes: &[usize]) {
        let resources = |&index: &usize| {
            let node = &self.cluster.nodes[index];
            [node.disk_bytes, node.cores.into()].map(|amount| amount.max(1) as f64)
        };
        let resources = Vec::from_iter(nodes.iter().map(resources));
        for part in [BYTES, LOAD] {
            let mean = resources.iter().map(|own| own[part]).sum::<f64>() / nodes.len() as f64;
            for (node, own) in nodes.iter().zip(&resources) {
                self.accounts[*node].burden.capacity[part] = (own[part] / mean).max(CAPACITY_MIN);
            }
        }
    }

    /// One part of a node's weight, as a multiple of its fair share.
    pub fn level(&self, node: usize, part: usize) -> f64 {
        self.accounts[node].burden.level(part, self.mean)
    }

    /// What one replica adds to its node.
    pub fn weight(&self, range: &Range) -> Weight {
        [range.bytes.max(self.settings.replica_bytes_min()), range.load_per_voter()]
    }

    /// A key that orders nodes by bytes and load together.
    fn fullness(&self, node: usize) -> u64 {
        (self.level(node, BYTES) + self.level(node, LOAD)).to_bits()
    }

    /// Of these voters, the one that a group can spare best.
    pub fn most_dispensable(&self, range: &Range, among: impl Iterator<Item = usize>) -> Option<usize> {
        among.max_by_key(|&node| {
            let is_chosen = range.pinned_leader == Some(node);
            (
                !self.is_live(node),
                !self.stays(node),
                !is_chosen,
                self.crowd(range, Some(node), node),
                self.fullness(node),
            )
        })
    }

    fn account_for_move(&mut self, range: usize, to: &[usize]) {
        let range = &self.cluster.ranges[range];
        let weight = self.weight(range);
        let leaving = range.nodes().filter(|node| !to.contains(node));
        for node in leaving.chain(to.iter().copied().filter(|node| !range.has(*node))) {
            let is_target = self.targets.remove(&(self.fullness(node), node));
            let account = &mut self.accounts[node];
            if range.has(node) {
                account.burden.weight = [BYTES, LOAD].map(|part| account.burden.weight[part] - weight[part]);
            } else {
                account.burden.weight = sum(account.burden.weight, weight);
                account.incoming += 1;
                account.incoming_bytes += range.bytes;
            }
            if is_target {
                self.targets.insert((self.fullness(node), node));
            }
        }
    }

    pub fn is_live(&self, node: usize) -> bool {
        self.cluster.nodes[node].health == Health::Live
    }

    pub fn is_dead(&self, node: usize) -> bool {
        self.cluster.nodes[node].health == Health::Dead
    }

    /// Whether a node is live and is not being decommissioned.
    pub fn stays(&self, node: usize) -> bool {
        self.is_live(node) && !self.cluster.nodes[node].is_leaving
    }

    /// Whether a node can store this many more bytes, and compact them.
    pub fn has_room(&self, node: usize, bytes: u64) -> bool {
        let needed = 2 * (self.accounts[node].incoming_bytes + bytes) + self.settings.free_bytes_min;
        self.cluster.nodes[node].free_bytes > needed
    }

    pub fn is_saturated(&self, node: usize) -> bool {
        self.accounts[node].incoming >= self.settings.moves_per_node
    }

    /// The voters of a range in the zone of `node`, not counting `without`.
    pub fn crowd(&self, range: &Range, without: Option<usize>, node: usize) -> usize {
        self.crowd_in(range, without, self.accounts[node].zone)
    }

    pub fn crowd_in(&self, range: &Range, without: Option<usize>, zone: usize) -> usize {
        range.nodes().filter(|node| Some(*node) != without && self.accounts[*node].zone == zone).count()
    }

    pub fn has_cooled(&self, since_ms: u64) -> bool {
        self.now_ms >= since_ms + self.settings.cooldown_ms
    }

    /// Whether a range may get a job that is not needed for safety.
    pub fn is_at_rest(&self, index: usize) -> bool {
        let range = &self.cluster.ranges[index];
        !self.is_busy[index]
            && range.is_reported
            && range.is_settled
            && self.has_cooled(range.changed_ms)
            && range.nodes().all(|node| self.stays(node))
    }

    /// Whether a range may take part in a hand-over, for which all voters write tables.
    pub fn can_hand_over(&self, index: usize) -> bool {
        self.is_at_rest(index) && self.cluster.ranges[index].nodes().all(|node| self.has_room(node, 0))
    }

    pub fn may_start(&self, kind: Kind) -> bool {
        self.jobs[kind as usize] < self.settings.jobs[kind as usize]
    }

    pub fn decide(&mut self, kind: Kind, action: Action, reason: String) {
        match action {
            Action::Split { range, .. } | Action::MoveToCore { range, .. } => self.is_busy[range] = true,
            Action::Place { range, ref nodes } => {
                self.is_busy[range] = true;
                self.account_for_move(range, nodes);
            }
            Action::Merge { source, absorber } => {
                (self.is_busy[source], self.is_busy[absorber]) = (true, true);
                let nodes: Vec<_> = self.cluster.ranges[absorber].nodes().collect();
                self.account_for_move(source, &nodes);
            }
            Action::Abandon { .. } => {}
        }
        self.jobs[kind as usize] += 1;
        self.plan.decisions.push(Decision { kind, action, reason });
    }

    /// Removes a voter, adds one, or both.
    pub fn replace(&mut self, kind: Kind, range: usize, from: Option<usize>, to: Option<usize>, why: &str) {
        let old = &self.cluster.ranges[range];
        let nodes = old.nodes().filter(|node| Some(*node) != from).chain(to).collect();
        let change = match (from.map(|node| self.name(node)), to.map(|node| self.name(node))) {
            (Some(from), Some(to)) => format!("moves from {from} to {to}"),
            (Some(from), None) => format!("leaves {from}"),
            (None, Some(to)) => format!("gets a replica on {to}"),
            (None, None) => "keeps its voters".to_owned(),
        };
        self.decide(kind, Action::Place { range, nodes }, format!("group {} {change}: {why}", old.group));
    }

    pub fn name(&self, node: usize) -> String {
        format!("node {:012x}", self.cluster.nodes[node].id)
    }

    pub fn report_obstacle(&mut self, obstacle: String) {
        if self.plan.obstacles.len() < OBSTACLES_MAX && !self.plan.obstacles.contains(&obstacle) {
            self.plan.obstacles.push(obstacle);
        }
    }

    fn abandon_stuck_jobs(&mut self) {
        for job in self.cluster.jobs.iter().filter(|job| job.can_abandon) {
            if let Some((node, state)) = self.blocker(job).filter(|_| self.may_start(Kind::Abandon)) {
                let reason = format!("job {} waits for {}, which is {state}", job.id, self.name(node));
                self.decide(Kind::Abandon, Action::Abandon { job: job.id }, reason);
            }
        }
    }

    /// A node that keeps a job from ending, and its state.
    fn blocker(&self, job: &Running) -> Option<(usize, &'static str)> {
        let Cluster { nodes, ranges, .. } = self.cluster;
        let receivers = || job.nodes.iter().copied().filter(|node| !ranges[job.source].has(*node));
        let is_gone = |node: &usize| self.is_dead(*node) || (!self.is_live(*node) && nodes[*node].is_leaving);
        let dead = if job.is_hand_over {
            // It begins only when the earlier changes of its groups have ended.
            let joining = job.absorber.iter().chain([&job.source]).flat_map(|range| &ranges[*range].joining);
            job.nodes.iter().chain(joining).copied().find(is_gone)
        } else {
            receivers().find(is_gone)
        };
        // An operator may use the space that the scheduler leaves free.
        let is_full = |node: &usize| {
            job.kind.is_some()
                && self.is_live(*node)
                && nodes[*node].free_bytes <= self.settings.free_bytes_min
        };
        dead.map(|node| (node, "dead"))
            .or_else(|| receivers().find(is_full).map(|node| (node, "short of disk space")))
    }

    /// Many nodes rarely die together. Copying all their data would overload the others, and would be
    /// wasted when the network heals.
    fn suspects_partition(&mut self) -> bool {
        let nodes = &self.cluster.nodes;
        let matters = |node: usize| !nodes[node].is_leaving && !self.accounts[node].ranges.is_empty();
        let silent = (0..nodes.len()).filter(|&node| !self.is_live(node) && matters(node)).count();
        let is_suspect = silent > (nodes.len() / SILENT_PART).max(1);
        if is_suspect {
            self.report_obstacle(format!(
                "{silent} of {} nodes are silent, which may be a network partition: \
                 decommission those that will not return",
                nodes.len()
            ));
        }
        is_suspect
    }
}

const fn sum(one: Weight, other: Weight) -> Weight {
    [one[BYTES] + other[BYTES], one[LOAD] + other[LOAD]]
}
