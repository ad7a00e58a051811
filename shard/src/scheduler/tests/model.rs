//! A model of a cluster that carries out the planner's decisions, and checks each of them.

use pinion_state::catalog::settings::{KINDS, Kind};

use crate::scheduler::Health;
use crate::scheduler::planner::plan;
use crate::scheduler::settings::Settings;
use crate::scheduler::view::{Action, Cluster, Decision, Node, Plan, Range, Voter};

pub const MIB: u64 = 1 << 20;
pub const CORES: u16 = 2;

pub struct Model {
    pub cluster: Cluster,
    pub settings: Settings,
    pub now_ms: u64,
    /// The bytes and the reads per second of each slot.
    pub slots: Vec<[u64; 2]>,
    /// The jobs so far, by kind.
    pub jobs: [usize; KINDS],
    next_group: u32,
}

impl Model {
    /// Ranges of `width` slots and 400 MiB, on three consecutive nodes each.
    pub fn new(nodes: usize, zones: usize, ranges: u32, width: u32) -> Self {
        let range = |group: u32| Range {
            group,
            bounds: group * width..(group + 1) * width,
            voters: (0..nodes.min(3))
                .map(|rank| Voter { node: (group as usize + rank) % nodes, core: Some(0) })
                .collect(),
            is_reported: true,
            is_settled: true,
            is_measured: true,
            ..Range::default()
        };
        let mut model = Self {
            cluster: Cluster {
                ranges: (0..ranges).map(range).collect(),
                replication_factor: 3,
                ranges_chosen: ranges as usize,
                ..Cluster::default()
            },
            settings: Settings::new(&std::collections::BTreeMap::new()),
            now_ms: 0,
            slots: vec![[400 * MIB / u64::from(width), 0]; (ranges * width) as usize],
            jobs: [0; KINDS],
            next_group: ranges,
        };
        model.add_nodes(nodes, zones);
        model
    }

    pub fn add_nodes(&mut self, count: usize, zones: usize) {
        let first = self.cluster.nodes.len();
        self.cluster.nodes.extend((first..first + count).map(|index| Node {
            id: index as u64,
            zone: index.checked_rem(zones).map(|zone| format!("z{zone}")).unwrap_or_default(),
            cores: CORES,
            free_bytes: 1 << 42,
            disk_bytes: 1 << 42,
            ..Node::default()
        }));
    }

    /// Lets a cooldown pass, and plans.
    pub fn plan(&mut self) -> Plan {
        self.now_ms += self.settings.cooldown_ms;
        self.plan_now()
    }

    pub fn plan_now(&mut self) -> Plan {
        for range in &mut self.cluster.ranges {
            let slots = &self.slots[range.bounds.start as usize..range.bounds.end as usize];
            let measure = |part: usize| {
                let (total, mut sum) = (slots.iter().map(|slot| slot[part]).sum::<u64>(), 0);
                let median = slots.iter().position(|slot| {
                    sum += slot[part];
                    2 * sum > total
                });
                (total, median.map(|offset| range.bounds.start + offset as u32))
            };
            ((range.bytes, range.size_median), (range.reads, range.load_median)) = (measure(0), measure(1));
            range.sustained_load = range.reads;
            if range.reads >= self.settings.cold_load() {
                range.warm_ms = self.now_ms;
            }
        }
        plan(&self.cluster, &self.settings, self.now_ms)
    }

    /// Runs until the planner has nothing to do. Returns its last plan.
    pub fn converge(&mut self, rounds_max: usize) -> Plan {
        for _ in 0..rounds_max {
            let plan = self.plan();
            if plan.decisions.is_empty() {
                return plan;
            }
            self.apply(&plan.decisions);
        }
        let next = self.plan();
        panic!("no end after {rounds_max} rounds and {:?} jobs: {:?}", self.jobs, next.decisions.first());
    }

    pub fn apply(&mut self, decisions: &[Decision]) {
        let (mut started, mut incoming) = ([0; KINDS], vec![0; self.cluster.nodes.len()]);
        let mut is_touched = vec![false; self.cluster.ranges.len()];
        for decision in decisions {
            let Self { cluster: Cluster { ranges, nodes: all, .. }, settings, now_ms, .. } = self;
            let mut touch = |range: &mut Range, index: usize| {
                assert!(!std::mem::replace(&mut is_touched[index], true), "a second job: {decision:?}");
                let is_urgent = matches!(decision.kind, Kind::Repair | Kind::Decommission);
                assert!(is_urgent || *now_ms >= range.changed_ms + settings.cooldown_ms, "{decision:?}");
                range.changed_ms = *now_ms;
            };
            match decision.action {
                Action::Split { range, at } => {
                    let lower = &mut ranges[range];
                    touch(lower, range);
                    assert!(lower.bounds.start < at && at < lower.bounds.end, "{decision:?}");
                    let upper =
                        Range { group: self.next_group, bounds: at..lower.bounds.end, ..lower.clone() };
                    (lower.bounds.end, self.next_group) = (at, self.next_group + 1);
                    ranges.push(upper);
                }
                Action::Merge { source, absorber } => {
                    [source, absorber].into_iter().for_each(|index| touch(&mut ranges[index], index));
                    let gone = std::mem::take(&mut ranges[source].bounds);
                    let bounds = &mut ranges[absorber].bounds;
                    assert!(gone.end == bounds.start || gone.start == bounds.end, "{decision:?}");
                    *bounds = gone.start.min(bounds.start)..gone.end.max(bounds.end);
                }
                Action::Place { range: index, ref nodes } => {
                    let range = &mut ranges[index];
                    touch(range, index);
                    range.voters.retain(|voter| nodes.contains(&voter.node));
                    for &node in nodes {
                        if !range.has(node) {
                            assert!(
                                all[node].health == Health::Live && !all[node].is_leaving,
                                "{decision:?}"
                            );
                            incoming[node] += 1;
                            assert!(incoming[node] <= settings.moves_per_node, "{decision:?}");
                            all[node].free_bytes -= range.bytes;
                            range.voters.push(Voter { node, core: Some(0) });
                        }
                    }
                    assert_eq!(range.voters.len(), nodes.len(), "{decision:?}");
                }
                Action::MoveToCore { range, node, core } => {
                    touch(&mut ranges[range], range);
                    ranges[range].voters.iter_mut().find(|voter| voter.node == node).unwrap().core =
                        Some(core);
                }
                Action::Abandon { job } => self.cluster.jobs.retain(|running| running.id != job),
            }
            let kind = decision.kind as usize;
            (started[kind], self.jobs[kind]) = (started[kind] + 1, self.jobs[kind] + 1);
            assert!(started[kind] <= self.settings.jobs[kind], "beyond the limit: {decision:?}");
        }
        self.cluster.ranges.retain(|range| !range.bounds.is_empty());
        self.cluster.ranges.sort_by_key(|range| range.bounds.start);
    }

    pub fn count(&self, kind: Kind) -> usize {
        self.jobs[kind as usize]
    }

    pub fn replicas_on(&self, node: usize) -> usize {
        self.cluster.ranges.iter().filter(|range| range.has(node)).count()
    }

    /// The sum of `amount` over the replicas of a node.
    pub fn total_on(&self, node: usize, amount: impl Fn(&Range) -> u64) -> u64 {
        self.cluster.ranges.iter().filter(|range| range.has(node)).map(amount).sum()
    }

    /// The largest deviation of a remaining node from the mean, in percent.
    pub fn deviation(&self, amount: impl Fn(&Range) -> u64) -> u64 {
        let mut sums = vec![0; self.cluster.nodes.len()];
        self.cluster
            .ranges
            .iter()
            .for_each(|range| range.nodes().for_each(|node| sums[node] += amount(range)));
        let mut nodes = self.cluster.nodes.iter();
        sums.retain(|_| nodes.next().is_some_and(|node| node.health == Health::Live && !node.is_leaving));
        let mean = sums.iter().sum::<u64>() / sums.len() as u64;
        sums.iter().map(|sum| sum.abs_diff(mean) * 100 / mean).max().unwrap()
    }

    pub fn has_distinct_zones(&self) -> bool {
        let zone = |node: usize| &self.cluster.nodes[node].zone;
        self.cluster.ranges.iter().all(|range| {
            range.nodes().all(|one| range.nodes().all(|other| one == other || zone(one) != zone(other)))
        })
    }
}
