//! What the catalog's leader remembers of the reports.
//!
//! It lives in memory and uses this node's monotonic clock. A new leader starts with none: every
//! cooldown, and the silence of every node, then counts from its election.

use std::collections::BTreeMap;

use pinion_state::catalog::{Catalog, GroupRecord, Job, Phase, Request};
use pinion_state::members::Members;

use super::Health;
use super::report::{Leading, Report};
use super::settings::Settings;
use super::space::DiskSpace;
use super::view::{Cluster, Node, Range, Running, Voter};

/// A range is hot if all of this many windows in a row were.
const WINDOWS: usize = 4;
/// A node is silent after this many intervals without a report.
const SILENT_INTERVALS: u64 = 4;
/// A reported load holds for this many intervals.
const LOAD_INTERVALS: u64 = 2;

/// The memory of one term of the catalog's leader.
#[derive(Default)]
pub(crate) struct History {
    nodes: BTreeMap<u64, NodeHistory>,
    groups: BTreeMap<u32, GroupHistory>,
    /// The end of the last window, and the interval that was in force.
    window: (u64, u64),
}

#[derive(Default)]
struct NodeHistory {
    /// Its last report without the groups, and when that came.
    heard: Option<(Report, u64)>,
    /// Its silence counts from here.
    watched_ms: u64,
    space: DiskSpace,
}

#[derive(Default)]
struct GroupHistory {
    /// The last report of a leader, with its node and when it came.
    led: Option<(u64, Leading, u64)>,
    /// Whether that leader has stepped down since.
    has_resigned: bool,
    /// The core of each node that has reported a vote.
    cores: Vec<(u64, u16)>,
    /// The `changed_ms` and the slots of its record.
    seen: Option<(u64, std::ops::Range<u16>)>,
    /// Reads and writes per second in the recent windows.
    loads: [[u64; 2]; WINDOWS],
    /// Windows since its range last changed.
    windows: usize,
    changed_ms: u64,
    led_ms: u64,
    warm_ms: u64,
}

impl History {
    pub fn absorb(&mut self, mut report: Report, now_ms: u64) {
        for (group, leading) in std::mem::take(&mut report.groups) {
            let group = self.groups.entry(group).or_default();
            group.cores.retain(|(node, _)| *node != report.node);
            group.cores.push((report.node, report.core));
            let (leader, term) = group.led.as_ref().map_or((0, 0), |(node, led, _)| (*node, led.term));
            match leading {
                Some(leading) if leading.term >= term => {
                    if leader != report.node {
                        group.led_ms = now_ms;
                    }
                    (group.led, group.has_resigned) = (Some((report.node, leading, now_ms)), false);
                }
                Some(_) => {}
                None => group.has_resigned |= leader == report.node,
            }
        }
        let node = self.nodes.entry(report.node).or_default();
        (node.heard, node.watched_ms) = (Some((report, now_ms)), now_ms);
    }

    /// Records the load of each range, and forgets the nodes and groups that are gone.
    pub fn end_window(&mut self, catalog: &Catalog, members: &Members, settings: &Settings, now_ms: u64) {
        let interval_ms = settings.interval_ms;
        let (ended_ms, before_ms) = std::mem::replace(&mut self.window, (now_ms, interval_ms));
        // Silence proves nothing if this node was stalled, or the others kept another interval.
        let was_deaf = before_ms != interval_ms || now_ms > ended_ms + SILENT_INTERVALS * interval_ms;
        let mut known = std::mem::take(&mut self.nodes);
        for id in members.replicas.iter().map(|replica| replica.node().0) {
            let node =
                known.remove(&id).unwrap_or(NodeHistory { watched_ms: now_ms, ..NodeHistory::default() });
            let watched_ms = if was_deaf { now_ms } else { node.watched_ms };
            self.nodes.insert(id, NodeHistory { watched_ms, ..node });
        }
        self.groups.retain(|group, _| catalog.groups.contains_key(group));
        for (id, record) in &catalog.groups {
            let group = self.groups.entry(*id).or_default();
            let seen = group.seen.replace((record.changed_ms, record.slots.clone()));
            if seen != group.seen {
                group.changed_ms = now_ms;
            }
            if seen.is_none_or(|(_, slots)| slots != record.slots) {
                (group.windows, group.warm_ms) = (0, now_ms);
            }
            let fresh =
                group.led.as_ref().filter(|(.., at_ms)| now_ms <= at_ms + LOAD_INTERVALS * interval_ms);
            let load = fresh.map_or([0; 2], |(_, led, _)| [led.reads, led.writes]);
            if load[0] + load[1] >= settings.cold_load() {
                group.warm_ms = now_ms;
            }
            group.loads[group.windows % WINDOWS] = load;
            group.windows += 1;
            group.cores.retain(|(node, _)| self.nodes.contains_key(node));
        }
        self.measure_disks(catalog);
    }

    fn measure_disks(&mut self, catalog: &Catalog) {
        let mut held = BTreeMap::<u64, u64>::new();
        let ranges = self.groups.iter().filter(|(id, _)| !catalog.groups[id].slots.is_empty());
        for (_, led, _) in ranges.filter_map(|(_, group)| group.led.as_ref()) {
            led.voters.iter().for_each(|voter| *held.entry(*voter).or_default() += led.bytes);
        }
        for (id, node) in &mut self.nodes {
            if let Some((report, _)) = &node.heard {
                node.space.measure(report.free_bytes, held.get(id).copied().unwrap_or(0));
            }
        }
    }

    /// The zone that a node has last reported.
    pub fn zone_of(&self, node: u64) -> Option<&str> {
        Some(&self.nodes.get(&node)?.heard.as_ref()?.0.zone)
    }

    /// The planner's input. Its nodes are in the order of `members`.
    pub fn view(&self, catalog: &Catalog, members: &Members, settings: &Settings, now_ms: u64) -> Cluster {
        let ids = members.replicas.iter().map(|replica| replica.node().0);
        let nodes: Vec<_> = ids.map(|id| self.node(id, catalog, settings, now_ms)).collect();
        let records = catalog.ranges();
        let mut ranges: Vec<_> =
            records.iter().map(|(id, record)| self.range(id.0, record, catalog, &nodes, now_ms)).collect();
        let position = |group: u32| {
            let record = catalog.groups.get(&group).filter(|record| !record.slots.is_empty())?;
            records.binary_search_by_key(&record.slots.start, |(_, other)| other.slots.start).ok()
        };
        for job in catalog.jobs.values().filter(|job| !job.is_running()) {
            let Some(range) = position(job.source).map(|source| &mut ranges[source]) else { continue };
            match &job.voters {
                Some(voters) if job.phase == Phase::Abandoned => {
                    let receivers =
                        Vec::from_iter(indices(&nodes, &voters.nodes).filter(|it| !range.has(*it)));
                    range.failed.extend(receivers);
                }
                _ => range.failed.clear(),
            }
        }
        let running = |(id, job): (u64, &Job)| {
            let source = position(job.source)?;
            let absorber = job.hand_over.as_ref().and_then(|hand_over| position(hand_over.target));
            let nodes = match &job.voters {
                Some(voters) => indices(&nodes, &voters.nodes).collect(),
                None => ranges[absorber.unwrap_or(source)].nodes().collect(),
            };
            let can_abandon = job.abandon.is_none()
                && matches!(job.phase, Phase::Planned | Phase::Placing | Phase::Handing);
            let is_hand_over = !matches!(job.request, Request::Place { .. });
            Some(Running { id, kind: job.kind, source, absorber, nodes, is_hand_over, can_abandon })
        };
        let jobs = catalog.running().filter_map(running).collect();
        Cluster { nodes, ranges, jobs, replication_factor: 0, ranges_chosen: catalog.ranges_chosen as usize }
    }

    fn node(&self, id: u64, catalog: &Catalog, settings: &Settings, now_ms: u64) -> Node {
        let (history, silent_ms) = (self.nodes.get(&id), SILENT_INTERVALS * settings.interval_ms);
        let heard = history.and_then(|history| history.heard.as_ref());
        let health = if heard.is_some_and(|(_, at_ms)| now_ms < at_ms + silent_ms) {
            Health::Live
        } else if history.is_some_and(|it| now_ms >= it.watched_ms + settings.dead_after_ms.max(silent_ms)) {
            Health::Dead
        } else {
            Health::Silent
        };
        let record = catalog.nodes.get(&id).cloned().unwrap_or_default();
        let (cores, free_bytes) = heard.map_or((0, 0), |(report, _)| (report.cores, report.free_bytes));
        let disk_bytes = history.and_then(|history| history.space.bytes()).unwrap_or(free_bytes);
        Node { id, zone: record.zone, cores, free_bytes, disk_bytes, health, is_leaving: record.is_leaving }
    }

    fn range(&self, id: u32, record: &GroupRecord, catalog: &Catalog, nodes: &[Node], now_ms: u64) -> Range {
        let (unknown, unled) = (GroupHistory::default(), Leading::default());
        let group = self.groups.get(&id).unwrap_or(&unknown);
        let (leader, led) = group.led.as_ref().map_or((0, &unled), |(node, led, _)| (*node, led));
        let is_current = group.led.is_some() && led.changed_ms == record.changed_ms;
        // Until the leader reports again, the last job tells where the voters are.
        let ended = |job: &&Job| job.phase == Phase::Done && job.groups().any(|other| other == id);
        let last_job = if is_current { None } else { catalog.jobs.values().rev().find(ended) };
        let voters = last_job.and_then(|job| job.voters.as_ref()).map_or(&led.voters, |voters| &voters.nodes);
        let voter = |node: usize| {
            let core = group.cores.iter().find(|(id, _)| *id == nodes[node].id).map(|(_, core)| *core);
            Voter { node, core }
        };
        let is_seen = group.seen == Some((record.changed_ms, record.slots.clone()));
        let loads = &group.loads[..group.windows.min(WINDOWS)];
        let mean = |part: usize| loads.iter().map(|load| load[part]).sum::<u64>() / loads.len().max(1) as u64;
        let is_led = indices(nodes, &[leader]).any(|node| nodes[node].health == Health::Live);
        let voters_removed = voters.len() - indices(nodes, voters).count();
        Range {
            group: id,
            bounds: record.slots.start.into()..record.slots.end.into(),
            voters: indices(nodes, voters).map(voter).collect(),
            voters_removed,
            joining: indices(nodes, &led.joining).collect(),
            failed: Vec::new(),
            is_reported: is_current && is_led && !group.has_resigned,
            is_settled: led.is_settled && voters_removed == 0,
            is_pinned: led.is_pinned,
            pinned_leader: indices(nodes, led.pinned_leader.as_slice()).next(),
            bytes: led.bytes,
            reads: mean(0),
            writes: mean(1),
            sustained_load: loads.iter().map(|[reads, writes]| reads + writes).min().unwrap_or(0),
            // The first two windows after a change may hold load of the former range.
            is_measured: group.seen.as_ref().is_some_and(|(_, slots)| *slots == record.slots)
                && group.windows >= WINDOWS + LOAD_INTERVALS as usize,
            load_median: led.load_median.map(u32::from),
            size_median: led.size_median.map(u32::from),
            changed_ms: if is_seen { group.changed_ms } else { now_ms },
            led_ms: group.led_ms,
            warm_ms: group.warm_ms,
        }
    }
}

/// The positions of those of `ids` that are members.
fn indices<'a>(nodes: &'a [Node], ids: &'a [u64]) -> impl Iterator<Item = usize> + 'a {
    ids.iter().filter_map(|id| nodes.binary_search_by_key(id, |node| node.id).ok())
}
