//! The scheduler with a real catalog and hand-written reports.

use pinion_state::catalog::settings::Kind;
use pinion_state::catalog::{Catalog, Phase, Refusal, Request};
use pinion_state::layout::{Bootstrap, Wanted};
use pinion_state::members::{Level, Members};
use pinion_state::{ClusterId, Layout, NodeId, ReplicaId};

use crate::scheduler::report::{Leading, Report};
use crate::scheduler::{Context, Scheduler};

const INTERVAL_MS: u64 = 10_000;

/// Four nodes and one group, which node 1 leads.
struct Fixture {
    scheduler: Scheduler,
    catalog: Catalog,
    members: Members,
    now_ms: u64,
}

impl Fixture {
    fn new() -> Self {
        let bootstrap = Bootstrap::alone(ClusterId(1), NodeId(1));
        let catalog = Catalog::founded(&Layout::found(&Wanted { cores: 1, groups: Some(1), bootstrap }));
        let replicas = (1..=4).map(|node| ReplicaId::new(NodeId(node), 1)).collect();
        let members = Members { replicas, level: Level::RELEASE_0_2, ..Members::default() };
        Self { scheduler: Scheduler::default(), catalog, members, now_ms: 1 << 40 }
    }

    /// Runs windows in which only `nodes` report. Returns the kinds of all jobs so far.
    fn run(&mut self, windows: usize, nodes: &[u64], reads: u64) -> Vec<Kind> {
        for _ in 0..windows {
            self.now_ms += INTERVAL_MS;
            for &node in nodes {
                let (voters, load_median) = (vec![1, 2, 3], Some(100));
                let leading = Leading { voters, is_settled: true, reads, load_median, ..Leading::default() };
                let groups = vec![(16, (node == 1).then_some(leading))];
                let report = Report { node, cores: 1, free_bytes: 1 << 40, groups, ..Report::default() };
                self.scheduler.absorb(report, self.now_ms);
            }
            let context = Context { members: &self.members, first_factor: Some(3), now_ms: self.now_ms };
            if self.scheduler.end_window(&self.catalog, context) {
                assert_eq!(self.scheduler.act(&mut self.catalog, context, 7).len(), 1);
            }
        }
        self.catalog.jobs.values().filter_map(|job| job.kind).collect()
    }
}

/// S8.
#[test]
fn a_split_needs_four_hot_windows_in_a_row() {
    let (mut fixture, all) = (Fixture::new(), [1, 2, 3, 4]);
    for _ in 0..10 {
        fixture.run(3, &all, 50_000);
        assert_eq!(fixture.run(1, &all, 5_000), []);
    }
    assert_eq!(fixture.run(4, &all, 50_000), [Kind::LoadSplit]);

    // A job that waits for a node is abandoned when that node is dead.
    fixture.run(59, &[1, 2, 4], 0);
    assert_eq!(fixture.catalog.jobs[&2].phase, Phase::Planned);
    fixture.run(1, &[1, 2, 4], 0);
    assert_eq!(fixture.catalog.jobs[&2].phase, Phase::Reverting);
}

#[test]
fn silence_counts_anew_after_an_election_or_a_stall() {
    let mut fixture = Fixture::new();
    fixture.run(1, &[1, 2, 3, 4], 0);
    assert_eq!(fixture.run(59, &[1, 2, 4], 0), []);
    fixture.scheduler = Scheduler::default();
    assert_eq!(fixture.run(59, &[1, 2, 4], 0), []);
    fixture.now_ms += 3_600_000;
    assert_eq!(fixture.run(60, &[1, 2, 4], 0), []);
    assert_eq!(fixture.run(1, &[1, 2, 4], 0), [Kind::Repair]);
    assert_eq!(fixture.catalog.jobs[&2].voters.as_ref().unwrap().nodes, [1, 2, 4]);
}

#[test]
fn a_new_leader_waits_one_cooldown_before_it_splits() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.run(12, &[1, 2, 3, 4], 50_000), []);
    assert_eq!(fixture.run(1, &[1, 2, 3, 4], 50_000), [Kind::LoadSplit]);
}

#[test]
fn wrong_settings_and_nodes_are_refused() {
    let Fixture { mut catalog, members, .. } = Fixture::new();
    let (before, set) = (catalog.clone(), |name: &str, value| Request::Set { name: name.to_owned(), value });
    for (request, refusal) in [
        (set("colour", None), Refusal::Setting),
        (set("replication-factor", Some(2)), Refusal::Value { name: "replication-factor", min: 3, max: 7 }),
        (Request::Decommission { node: 9, is_leaving: true }, Refusal::Node(9)),
    ] {
        assert_eq!(catalog.request(&request, "", &members, 0), Err(refusal));
    }
    assert_eq!(catalog, before);
}
