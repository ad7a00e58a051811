//! The scheduler as the catalog's leader runs it: reports in, changes of the catalog out.

use std::collections::BTreeMap;

use pinion_io::collect::CollectTree as _;
use pinion_state::catalog::settings::Kind;
use pinion_state::catalog::{Catalog, NodeRecord, Request};
use pinion_state::limits::{MEMBERS_MAX, REPLICATION_FACTOR};
use pinion_state::members::Members;
use pinion_state::membership::Voters;
use serde::{Deserialize, Serialize};

use super::Health;
use super::history::History;
use super::planner::plan;
use super::report::Report;
use super::settings::Settings;
use super::view::{Action, Cluster, Decision, Node};

/// What the scheduler knows and intends, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outlook {
    /// Whether it starts jobs. If not, it still plans.
    pub is_on: bool,
    /// The voters that a data group shall have, if there are that many nodes.
    pub replication_factor: usize,
    /// The members.
    pub nodes: Vec<NodeOutlook>,
    /// The number of ranges.
    pub ranges: usize,
    /// The ranges that it leaves alone until their leaders report.
    pub ranges_unreported: usize,
    /// The jobs that it would start now.
    pub next: Vec<Intent>,
    /// The other jobs that it would start if all cooldowns had passed.
    pub later: Vec<Intent>,
    /// Why necessary work cannot start.
    pub obstacles: Vec<String>,
}

/// A node as the scheduler sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeOutlook {
    /// Its id.
    pub node: u64,
    /// Its zone, or nothing.
    pub zone: String,
    /// Whether it reports.
    pub health: Health,
    /// Whether it is being decommissioned.
    pub is_leaving: bool,
    /// The ranges that have a voter on it, or are about to.
    pub replicas: usize,
    /// Their bytes.
    pub bytes: u64,
    /// Their writes and its share of their reads, per second.
    pub load: u64,
    /// The free space of its disk.
    pub free_bytes: u64,
}

/// A job that the scheduler intends to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The rule that asks for it.
    pub kind: Kind,
    /// What it does.
    pub request: Request,
    /// Why, for people.
    pub reason: String,
}

/// What the scheduler reads, besides the catalog.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub members: &'a Members,
    /// The replication factor of the first start. `None` stands for a voter on every member.
    pub first_factor: Option<u8>,
    /// This node's monotonic time.
    pub now_ms: u64,
}

/// The scheduler during one term of the catalog's leader.
#[derive(Default)]
pub(crate) struct Scheduler {
    history: History,
}

impl Scheduler {
    pub fn absorb(&mut self, report: Report, now_ms: u64) {
        self.history.absorb(report, now_ms);
    }

    /// Call this once per interval. Returns whether [`Scheduler::act`] would change the catalog.
    pub fn end_window(&mut self, catalog: &Catalog, context: Context<'_>) -> bool {
        let settings = Settings::new(&catalog.settings);
        self.history.end_window(catalog, context.members, &settings, context.now_ms);
        self.node_records(catalog, context.members) != catalog.nodes
            || !self.intents(catalog, context).is_empty()
    }

    /// Updates the records of nodes, and starts jobs. Returns a log line for each decision.
    pub fn act(&self, catalog: &mut Catalog, context: Context<'_>, time_ms: u64) -> Vec<String> {
        catalog.nodes = self.node_records(catalog, context.members);
        let intents = self.intents(catalog, context);
        let start = |Intent { kind, request, reason }| {
            let id = catalog.request(&request, &reason, context.members, time_ms).ok()?;
            if kind != Kind::Abandon {
                catalog.jobs.get_mut(&id)?.kind = Some(kind);
            }
            Some(format!("scheduler: {}, job {id}: {reason}", kind.name()))
        };
        intents.into_iter().filter_map(start).collect()
    }

    pub fn outlook(&self, catalog: &Catalog, context: Context<'_>) -> Outlook {
        let settings = Settings::new(&catalog.settings);
        let cluster = self.view(catalog, &settings, context);
        let now = plan(&cluster, &settings, context.now_ms);
        let mut later = plan(&cluster, &settings, context.now_ms + settings.cooldown_ms).decisions;
        later.retain(|later| now.decisions.iter().all(|now| now.action != later.action));
        let node = |node: &Node| NodeOutlook {
            node: node.id,
            zone: node.zone.clone(),
            health: node.health,
            is_leaving: node.is_leaving,
            free_bytes: node.free_bytes,
            ..NodeOutlook::default()
        };
        let mut nodes: Vec<_> = cluster.nodes.iter().map(node).collect();
        for range in &cluster.ranges {
            for index in range.nodes().chain(range.joining.iter().copied().filter(|node| !range.has(*node))) {
                let node = &mut nodes[index];
                node.replicas += 1;
                node.bytes += range.bytes;
                node.load += range.load_per_voter();
            }
        }
        Outlook {
            is_on: settings.is_on,
            replication_factor: cluster.replication_factor,
            nodes,
            ranges: cluster.ranges.len(),
            ranges_unreported: cluster.ranges.iter().filter(|range| !range.is_reported).count(),
            next: now.decisions.into_iter().map(|decision| intent(&cluster, decision)).collect(),
            later: later.into_iter().map(|decision| intent(&cluster, decision)).collect(),
            obstacles: now.obstacles,
        }
    }

    fn view(&self, catalog: &Catalog, settings: &Settings, context: Context<'_>) -> Cluster {
        let cluster = self.history.view(catalog, context.members, settings, context.now_ms);
        let staying = cluster.nodes.iter().filter(|node| !node.is_leaving).count();
        let everywhere = staying.clamp(REPLICATION_FACTOR.into(), MEMBERS_MAX);
        let first = context.first_factor.map_or(everywhere, usize::from);
        Cluster { replication_factor: settings.replication_factor.unwrap_or(first), ..cluster }
    }

    fn intents(&self, catalog: &Catalog, context: Context<'_>) -> Vec<Intent> {
        let settings = Settings::new(&catalog.settings);
        if !settings.is_on {
            return Vec::new();
        }
        let cluster = self.view(catalog, &settings, context);
        let decisions = plan(&cluster, &settings, context.now_ms).decisions;
        decisions.into_iter().map(|decision| intent(&cluster, decision)).collect()
    }

    /// The records of the members, with the zones that they report.
    fn node_records(&self, catalog: &Catalog, members: &Members) -> BTreeMap<u64, NodeRecord> {
        let record = |node: u64| {
            let mut record = catalog.nodes.get(&node).cloned().unwrap_or_default();
            self.history.zone_of(node).into_iter().for_each(|zone| zone.clone_into(&mut record.zone));
            // The survivor of a forced recovery has nowhere to send its replicas.
            record.is_leaving &= members.replicas.len() > 1;
            (record != NodeRecord::default()).then_some((node, record))
        };
        members.replicas.iter().filter_map(|replica| record(replica.node().0)).collect_tree()
    }
}

fn intent(cluster: &Cluster, Decision { kind, action, reason }: Decision) -> Intent {
    let slot = |bound: u32| u16::try_from(bound).expect("the bounds of a catalog are slots");
    let (ranges, id) = (&cluster.ranges, |node: usize| cluster.nodes[node].id);
    let request = match action {
        Action::Split { at, .. } => Request::Split { slot: slot(at) },
        Action::Merge { source, absorber } => Request::Merge {
            slot: slot(ranges[source.max(absorber)].bounds.start),
            keeps_upper: absorber > source,
        },
        Action::Place { range, nodes } => {
            let voters =
                Voters { nodes: nodes.into_iter().map(id).collect(), is_pinned: ranges[range].is_pinned };
            Request::Place { group: ranges[range].group, voters }
        }
        Action::MoveToCore { range, node, core } => {
            Request::MoveToCore { group: ranges[range].group, node: id(node), core }
        }
        Action::Abandon { job } => Request::Abandon { job },
    };
    Intent { kind, request, reason }
}
