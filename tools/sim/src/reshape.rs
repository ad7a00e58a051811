//! Splits, merges, moves and abandons ranges at random, beside the faults and the clients of a cluster seed.
//!
//! A hand-over takes a few milliseconds, and the planned faults seldom hit one. So many jobs are
//! interrupted by a brief fault of their own. In a third of these seeds, the scheduler starts jobs too.

use std::collections::BTreeMap;
use std::sync::Arc;

use pinion_io::Mono;
use pinion_server_testkit::Cluster;
use pinion_shard::Groups;
use pinion_shard_testkit::cluster::{Fault, Subject};
use pinion_state::SLOT_COUNT;
use pinion_state::catalog::settings::Kind;
use pinion_state::catalog::{Catalog, Phase, Request};
use pinion_state::limits::REPLICATION_FACTOR;
use pinion_state::membership::Voters;
use pinion_testkit::disk::PATTERNS;
use pinion_wal::GroupId;

use super::patient::Patient;
use super::{Counts, broken};

/// How long a group without slots stays, in milliseconds.
pub(super) const LINGER_MS: u64 = 1_500;
/// The longest pause between two requests, in microseconds.
const PAUSE_MICROS_MAX: u64 = 300_000;
/// No group is created in a cluster that has so many.
const GROUPS_MAX: usize = 16;
/// A job is interrupted within this many steps of the simulation after it has begun to hand over.
const INTERRUPTION_STEPS_MAX: u8 = 60;
/// These settings make the scheduler act on the small load and the short faults of a seed.
const SETTINGS: [(&str, u64); 8] = [
    ("report-interval", 100),
    ("cooldown", 300),
    ("dead-after", 1_000),
    ("split-load", 16),
    // A sixteenth of it must exceed the few tables by which the replicas of a range differ.
    ("split-bytes", 1 << 20),
    ("free-bytes-min", 0),
    ("ranges-min", 4),
    ("replication-factor", REPLICATION_FACTOR as u64),
];
/// The pause between two requests for a setting, in microseconds.
const SETTING_MICROS: u64 = 20_000;
/// Beside the scheduler, requests are this many times rarer, so that ranges outlast their cooldown.
const THINNING: u64 = 4;

/// Whether the ranges of a cluster seed change.
#[must_use]
pub fn changes_ranges(seed: u64) -> bool {
    // The seed's other choices depend on its remainders modulo 3, 8 and 13.
    seed % 7 >= 5 && !broken::needs_idle_groups(seed)
}

/// Whether the scheduler is set to change the ranges of such a seed too.
pub const fn runs_scheduler(seed: u64) -> bool {
    (seed / 7).is_multiple_of(3)
}

pub(super) struct Reshaper {
    runs_scheduler: bool,
    /// Requests are this many times rarer.
    thinning: u64,
    /// Whether an interruption may take nodes out of service.
    causes_outages: bool,
    rng: fastrand::Rng,
    next_request: Mono,
    /// The newest version of the catalog that was seen.
    version: u64,
    /// The kind and the last known phase of each job, and the rule of the scheduler that started it.
    jobs: BTreeMap<u64, (&'static str, Phase, Option<Kind>)>,
    /// A job, and the steps until it is interrupted.
    interruption: Option<(u64, u8)>,
}

/// Whether no job runs.
pub(super) fn is_idle(cluster: &Cluster) -> bool {
    cluster.catalog().is_some_and(|catalog| catalog.running().next().is_none())
}

/// The request for the first of the [`SETTINGS`] that is not in force.
fn missing_setting(catalog: &Catalog) -> Option<Request> {
    let (name, value) =
        SETTINGS.into_iter().find(|(name, value)| catalog.settings.get(*name) != Some(value))?;
    Some(Request::Set { name: name.to_owned(), value: Some(value) })
}

/// Whether the scheduler plans nothing, and each range has all its voters. True if it has other settings (S9).
pub(super) fn is_scheduler_at_rest(cluster: &Cluster) -> bool {
    if cluster.catalog().is_none_or(|catalog| missing_setting(catalog).is_some()) {
        return true;
    }
    let outlook = cluster.running_cores().find_map(Groups::outlook);
    outlook.is_some_and(|it| it.next.is_empty() && it.later.is_empty() && it.ranges_unreported == 0)
        && is_replicated(cluster, cluster.belonging().count())
}

/// Whether each group has as many voters as a cluster of `members` voting nodes can give it.
pub(super) fn is_replicated(cluster: &Cluster, members: usize) -> bool {
    let wanted = members.min(REPLICATION_FACTOR.into());
    let has_voters = |&group: &u32| {
        let replicas =
            cluster.running_cores().flat_map(|core| core.statuses(GroupId(group)..GroupId(group + 1)));
        let voters = Vec::from_iter(replicas.filter(|replica| replica.votes && !replica.lacks_rows));
        // An operator's placement keeps its number of voters.
        voters.len() >= wanted || voters.iter().any(|voter| voter.is_placed_by_operator)
    };
    cluster.catalog().is_none_or(|catalog| catalog.groups.keys().all(has_voters))
}

/// The running jobs, the groups and the plan of the scheduler, for the report of a failure.
pub(super) fn describe(cluster: &Cluster) -> String {
    let jobs =
        |catalog: &Arc<Catalog>| format!("{:?} {:?}", Vec::from_iter(catalog.running()), catalog.groups);
    let outlook = cluster.running_cores().find_map(Groups::outlook);
    format!("{} {outlook:?}", cluster.catalog().map(jobs).unwrap_or_default())
}

impl Reshaper {
    pub fn new(seed: u64) -> Self {
        let rng = fastrand::Rng::with_seed(seed ^ 0x7261_6e67);
        Self {
            runs_scheduler: runs_scheduler(seed),
            thinning: if runs_scheduler(seed) { THINNING } else { 1 },
            causes_outages: true,
            rng,
            next_request: Mono(0),
            version: 0,
            jobs: BTreeMap::new(),
            interruption: None,
        }
    }

    /// For seeds that require progress: no interruption crashes or isolates a node.
    pub fn without_outages(seed: u64, runs_scheduler: bool, thinning: u64) -> Self {
        Self { runs_scheduler, thinning, causes_outages: false, ..Self::new(seed) }
    }

    /// Sends the request and causes the interruption that are due.
    pub fn step(&mut self, patient: &mut Patient) {
        self.observe(&patient.cluster);
        if let Some((job, 0)) = self.interruption {
            self.interrupt(patient, job);
        }
        self.interruption = self.interruption.and_then(|(job, steps)| Some((job, steps.checked_sub(1)?)));
        let now = patient.cluster.now();
        if now >= self.next_request {
            let catalog = patient.cluster.catalog();
            let setting =
                catalog.filter(|_| self.runs_scheduler).and_then(|catalog| missing_setting(catalog));
            self.next_request = now.plus_micros(match &setting {
                Some(_) => SETTING_MICROS,
                None => self.thinning * self.rng.u64(..PAUSE_MICROS_MAX),
            });
            let request = setting.or_else(|| self.draw(catalog?, &patient.cluster));
            request.into_iter().for_each(|request| self.send(&mut patient.cluster, request));
        }
    }

    /// Notes the phases of the jobs.
    pub fn observe(&mut self, cluster: &Cluster) {
        let Some(catalog) = cluster.catalog().filter(|catalog| catalog.version > self.version) else {
            return;
        };
        self.version = catalog.version;
        for (&id, job) in &catalog.jobs {
            let kind = match job.request {
                Request::Split { .. } => "splits",
                Request::Merge { .. } => "merges",
                Request::MoveToCore { .. } => "moves_between_cores",
                _ => "moves_between_nodes",
            };
            let before = self.jobs.insert(id, (kind, job.phase, job.kind)).map(|(_, phase, _)| phase);
            if job.phase == Phase::Handing && before != Some(job.phase) {
                self.interruption = Some((id, self.rng.u8(..INTERRUPTION_STEPS_MAX)));
            }
        }
    }

    /// How the jobs have ended.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for &(kind, phase, rule) in self.jobs.values() {
            if let (Some(rule), Phase::Done) = (rule, phase) {
                counts.add(rule.name(), 1);
            }
            counts.add(if phase == Phase::Done { kind } else { "abandoned" }, 1);
        }
        counts
    }

    fn draw(&mut self, catalog: &Catalog, cluster: &Cluster) -> Option<Request> {
        let (group, range) = self.rng.choice(catalog.ranges())?;
        let mut nodes: Vec<u64> = cluster.running_cores().map(|core| core.layout().node.0).collect();
        nodes.dedup();
        self.rng.shuffle(&mut nodes);
        let has_room = catalog.groups.len() < GROUPS_MAX;
        Some(match self.rng.u8(..16) {
            0..5 if has_room => Request::Split { slot: self.rng.u16(1..SLOT_COUNT) },
            5..7 if has_room => {
                Request::MoveToCore { group: group.0, node: nodes[0], core: self.rng.u16(..2) }
            }
            // With fewer voters, the loss of a disk would be the loss of a majority.
            7 if nodes.len() > 3 => {
                nodes.truncate(self.rng.usize(3..=nodes.len()));
                Request::Place { group: group.0, voters: Voters { nodes, is_pinned: false } }
            }
            8 => Request::Abandon { job: self.rng.choice(Vec::from_iter(catalog.running()))?.0 },
            _ => Request::Merge { slot: range.slots.start, keeps_upper: self.rng.bool() },
        })
    }

    /// The request may be refused or lost.
    fn send(&mut self, cluster: &mut Cluster, request: Request) {
        if let Some(node) = cluster.node_mut(self.rng.usize(..cluster.count())) {
            _ = node.machine_mut(0).owner_mut().request(request, "simulation");
        }
    }

    fn interrupt(&mut self, patient: &mut Patient, job: u64) {
        let (count, millis) = (patient.cluster.count(), self.rng.u64(1..300));
        let (node, pattern) = (self.rng.usize(..count), PATTERNS[self.rng.usize(..PATTERNS.len())]);
        let crash = |node| Fault::Crash { node, pattern, away_ms: millis, halt: None };
        match self.rng.u8(..32) {
            0..4 => self.send(&mut patient.cluster, Request::Abandon { job }),
            4..8 => (0..4).for_each(|_| _ = patient.hand_over(self.rng.u16(..).into())),
            8..10 => patient.cluster.reset(node),
            _ if !self.causes_outages => {}
            10..12 => _ = patient.suffer(Fault::CutOff { node, millis }),
            12..14 => _ = patient.suffer(crash(node)),
            14 => (0..count).for_each(|node| _ = patient.suffer(crash(node))),
            _ => {}
        }
    }
}
