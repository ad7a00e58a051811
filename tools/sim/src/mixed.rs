//! Cluster seeds in which many features run together under lasting faults.
//!
//! A seed draws 3 to 9 nodes with correct clocks, a subset of the features, and a series of faults. Ranges
//! split, merge and move throughout. One fault is active at a time. It lasts for a drawn time, and then
//! until the waiting clients have their replies. So the cluster cannot wait a fault out.
//!
//! | invariant | checked in |
//! |---|---|
//! | each reply agrees with the model of its feature, and no key expires early | `features` |
//! | a pipeline takes effect in its order, and a fault leaves a prefix of it | `features` |
//! | no node serves a user after the reply to a revocation | `features` |
//! | a restored backup has whole transactions, and every write acknowledged before its cut | `features` |
//! | under the fault of a minority, a client of a healthy node gets no error | `client` |
//! | no replica halts, and voters change only if a majority of them holds the rows | `copies` |
//! | `/readyz` fails on a node that cannot serve, and on no healthy node | `faults` |
//! | a member that returns from a snapshot of its disk stops, and no other member does | `older_copy`, `copies` |
//! | Raft's invariants | `watch` |
//! | after the faults, all replicas agree and every acknowledged write is there | here |

mod client;
mod copies;
mod faults;
mod features;
mod older_copy;
mod report;
mod restore;

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use client::{Scene, World};
use copies::Copies;
use faults::{Episode, Fault};
use features::Feature;
use pinion_command::ReadMode;
use pinion_io::Mono;
use pinion_server_testkit::{Cluster, NodeOptions};
use pinion_shard_testkit::cluster::agree;
use pinion_state::limits::{MEMBERS_MAX, REPLICATION_FACTOR};
use pinion_state::placement::VoterSet;
use pinion_wal::GroupId;
pub use report::Report;

use crate::patient::Patient;
use crate::reshape::{self, Reshaper};
use crate::watch::Watch;

/// The drawn faults of one seed.
const EPISODES: usize = 3;
/// No phase of a seed may take longer.
const PHASE_MS_MAX: u64 = 120_000;
/// The same if snapshots are throttled. They then copy under 4 MiB a minute, while the clients keep adding data.
const THROTTLED_PHASE_MS_MAX: u64 = 480_000;
/// Ranges keep changing for this long while a node is replaced.
const DISTURBED_REPAIR_MS: u64 = 3_000;
/// The default of the server. It bounds the pause that a fault may cause.
const REQUEST_TIMEOUT_MS: u64 = 10_000;
/// The interval between two checks of the replicas, and of the end of a phase.
const CHECK_MS: u64 = 10;

type Task = Pin<Box<dyn Future<Output = Result<(), String>>>>;

struct Run {
    world: World,
    rng: fastrand::Rng,
    turn_micros: u64,
    phase_ms_max: u64,
    shares_users: bool,
    uses_modules: bool,
    ends_with_older_copy: bool,
    tasks: Vec<Task>,
    watch: Watch,
    copies: Copies,
    reshaper: Reshaper,
    /// No range job is requested or abandoned from then on.
    reshapes_until: Mono,
    /// The faults so far, for the report of a failure.
    episodes: Vec<Episode>,
}

/// Runs one seed.
///
/// # Errors
/// The first violation, with the faults that led to it.
pub fn run(seed: u64) -> Result<Report, String> {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x6d69_7865);
    let (patient, is_throttled) = start_cluster(seed, &mut rng);
    let mut run = Run {
        world: World::new(patient, rng.fork()),
        phase_ms_max: if is_throttled { THROTTLED_PHASE_MS_MAX } else { PHASE_MS_MAX },
        turn_micros: [500, 2_000, 2_000][rng.usize(..3)],
        reshaper: Reshaper::without_outages(seed, rng.bool(), [1, 2, 8][rng.usize(..3)]),
        shares_users: seed % 3 == 2,
        uses_modules: seed.is_multiple_of(5),
        ends_with_older_copy: seed % 4 == 1,
        rng,
        reshapes_until: Mono(u64::MAX),
        tasks: Vec::new(),
        watch: Watch::default(),
        copies: Copies::default(),
        episodes: Vec::new(),
    };
    crate::campaign::catch_panic(|| run.phases()).map_err(|violation| {
        let patient = &run.world.scene().patient;
        let (now, jobs) = (patient.cluster.now(), reshape::describe(&patient.cluster));
        format!("{violation}\nat {now:?} after {:?}\n{jobs}\n{}", run.episodes, patient.describe())
    })?;
    let mut scene = run.world.scene();
    let mut report = std::mem::take(&mut scene.report);
    report.counts.join(&run.reshaper.counts());
    report.counts.add("seeds", 1);
    report.counts.add("snapshots", scene.patient.cluster.snapshots());
    let replicas =
        scene.patient.cluster.running_cores().flat_map(|core| core.ids().filter_map(|id| core.machine(id)));
    report.counts.add("streamed_replies", replicas.map(|it| it.streamed_replies_total()).sum());
    let statuses = scene.patient.cluster.running_cores().flat_map(|core| {
        core.statuses(GroupId(0)..GroupId(u32::MAX)).filter(|it| core.machine(GroupId(it.group)).is_none())
    });
    report.counts.add("closed_replicas", statuses.filter(|it| it.committed > 0).count() as u64);
    report.hash = scene.patient.cluster.event_hash();
    Ok(report)
}

/// Also returns whether its snapshots are throttled.
fn start_cluster(seed: u64, rng: &mut fastrand::Rng) -> (Patient, bool) {
    let nodes = [3, 3, 3, 4, 5, 5, 5, rng.usize(6..=MEMBERS_MAX)][rng.usize(..8)];
    // One seed in 16 grows into a large cluster before its load begins.
    let joiners = if seed % 16 == 10 { rng.usize(1..=2) } else { 0 };
    let nodes = if joiners > 0 { MEMBERS_MAX } else { nodes };
    let cores_max = if rng.u8(..4) == 0 { 2 } else { 1 };
    let mut options = NodeOptions::small(1, 4, seed);
    options.replication_factor = Some(REPLICATION_FACTOR);
    options.request_timeout_ms = REQUEST_TIMEOUT_MS;
    options.shard.linger_ms = reshape::LINGER_MS;
    // Clients that stop reading can fill this.
    options.reply_bytes = (seed % 2 == 1).then_some(1 << 20);
    // Tables without space stop a core only once its budget for dirty rows is used up.
    options.rows.dirty_bytes_max = 1 << 20;
    (options.rows.dirty_bytes_seal, options.rows.table_bytes) = (32 << 10, 32 << 10);
    if nodes >= 5 && rng.bool() {
        options.placement = vec![VoterSet(0b00111), VoterSet(0b11001)];
    }
    if rng.u8(..3) == 0 {
        options.shard.laggard_bytes_max = 4 << 10;
    }
    if rng.u8(..4) == 0 {
        options.shard.snapshot_bytes_per_second = 64 << 10;
    }
    if rng.u8(..4) == 0 {
        (options.shard.reclaim_ms, options.shard.reclaim_bytes_min) = (1_000, 1);
    }
    if rng.u8(..5) == 0 {
        options.reads = ReadMode::Replica;
    }
    options.shard.recovered_bytes_max = [0, 16 << 10, 96 << 10, usize::MAX][seed as usize / 2 % 4];
    let node = |node: usize| NodeOptions {
        cores: rng.u16(1..=cores_max),
        key_ring: crate::key_ring(seed, node as u64),
        // Results must not depend on what a replica has in memory.
        cache_bytes: [0, 64 << 10, options.cache_bytes][(seed as usize + node) % 3],
        ..options.clone()
    };
    let mut cluster = Cluster::start((0..nodes).map(node).collect());
    (0..joiners).for_each(|_| _ = cluster.join());
    (
        Patient::new(cluster, MEMBERS_MAX + joiners, cores_max, seed),
        options.shard.snapshot_bytes_per_second > 0,
    )
}

/// Whether all members run, and the loss of any one of them would leave every group a majority.
fn is_whole(cluster: &Cluster) -> bool {
    cluster.is_whole() && cluster.serves() && reshape::is_replicated(cluster, cluster.belonging().count())
}

/// Whether the new node in a place serves, and all groups have their full number of voters without the lost one.
fn has_replaced(cluster: &Cluster, node: usize) -> bool {
    let new = cluster.node(node).filter(|new| new.serves()).and_then(|new| new.machines().next());
    let Some(new) = new.map(|core| core.owner()) else { return false };
    let machines = cluster.running_cores().flat_map(|core| core.ids().filter_map(|id| core.machine(id)));
    machines.filter(|it| !it.lacks_rows()).filter_map(|it| it.state().configuration.as_ref()).all(|it| {
        let members = if it.omits_members() { new.cluster_members() } else { &it.members };
        // A joint configuration still needs both of two old voters.
        members.has(new.layout().node)
            && it.voters.len() >= REPLICATION_FACTOR.into()
            && (it.outgoing.is_empty() || it.outgoing.len() >= REPLICATION_FACTOR.into())
            && it.voters.iter().chain(&it.outgoing).all(|voter| members.replicas.contains(voter))
    })
}

impl Run {
    fn phases(&mut self) -> Result<(), String> {
        self.run_until("the start", |_, scene| is_whole(&scene.patient.cluster))?;
        self.finish("the first writes", features::prepare(self.world.clone(), self.shares_users))?;
        self.world.scene().is_loaded = true;
        for feature in Feature::ALL {
            let is_used = match feature {
                Feature::Users => self.shares_users,
                Feature::Modules => self.uses_modules,
                _ => feature.is_essential() || self.rng.u8(..3) == 0,
            };
            if is_used {
                self.tasks.extend(feature.start(&self.world));
            }
        }
        for _ in 0..EPISODES {
            let gap_ms = if self.rng.bool() { self.rng.u64(..100) } else { self.rng.u64(..2_000) };
            self.run_for("a gap", gap_ms)?;
            let episode =
                Episode::draw(self.episodes.last().copied(), &self.world.scene().patient, &mut self.rng);
            self.episode(episode)?;
        }
        if self.ends_with_older_copy {
            let episode = Episode::older_copy(&self.world.scene().patient, &mut self.rng);
            self.episode(episode)?;
        }
        self.world.scene().is_loaded = false;
        self.run_until("the recovery", |run, scene| {
            let cluster = &scene.patient.cluster;
            run.tasks.is_empty()
                && reshape::is_idle(cluster)
                && is_whole(cluster)
                && agree(cluster.running_cores())
        })?;
        self.finish("the audit", features::audit(self.world.clone()))
    }

    fn episode(&mut self, episode: Episode) -> Result<(), String> {
        self.episodes.push(episode);
        episode.begin(&mut self.world.scene());
        if episode.fault == Fault::OlderCopy {
            self.put_back_older_copy(episode)?;
        } else {
            self.run_until("a fault", |_, scene| {
                scene.now() >= episode.end && scene.oldest_wait >= episode.end
            })?;
            episode.check_health(&self.world.scene())?;
        }
        episode.finish(&mut self.world.scene());
        if episode.loses_node() {
            // A throttled repair would never end if it were abandoned again and again.
            self.reshapes_until = self.world.now().plus_millis(DISTURBED_REPAIR_MS);
            // A second loss before the replacement has its rows would be that of a majority.
            self.run_until("a replacement", |_, scene| has_replaced(&scene.patient.cluster, episode.node))?;
            self.reshapes_until = Mono(u64::MAX);
        }
        self.world.scene().end_fault();
        Ok(())
    }

    fn finish(
        &mut self,
        phase: &str,
        task: impl Future<Output = Result<(), String>> + 'static,
    ) -> Result<(), String> {
        self.tasks.push(Box::pin(task));
        self.run_until(phase, |run, _| run.tasks.is_empty())
    }

    fn run_for(&mut self, phase: &str, millis: u64) -> Result<(), String> {
        let end = self.world.now().plus_millis(millis);
        self.run_until(phase, |_, scene| scene.now() >= end)
    }

    fn run_until(&mut self, phase: &str, is_over: impl Fn(&Self, &Scene) -> bool) -> Result<(), String> {
        let deadline = self.world.now().plus_millis(self.phase_ms_max);
        while self.world.now() < deadline {
            let check_at = self.world.now().plus_millis(CHECK_MS);
            while self.world.now() < check_at {
                self.step()?;
            }
            let mut scene = self.world.scene();
            self.copies.check(&scene.patient.cluster)?;
            if is_over(self, &scene) {
                return Ok(());
            }
            self.episodes.last_mut().into_iter().for_each(|episode| episode.sustain(&mut scene));
        }
        Err(format!("{phase} did not end within {} ms", self.phase_ms_max))
    }

    fn step(&mut self) -> Result<(), String> {
        self.world.scene().oldest_wait = Mono(u64::MAX);
        self.world.scene().note_retirements();
        self.world.scene().note_full_disks();
        for at in (0..self.tasks.len()).rev() {
            if let Poll::Ready(outcome) =
                self.tasks[at].as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                drop(self.tasks.swap_remove(at));
                // A halted replica explains the errors of its clients.
                outcome.map_err(|symptom| {
                    self.copies.check(&self.world.scene().patient.cluster).err().unwrap_or(symptom)
                })?;
            }
        }
        let Scene { patient, is_loaded, .. } = &mut *self.world.scene();
        patient.end_due(patient.cluster.now());
        if *is_loaded && patient.cluster.now() < self.reshapes_until {
            self.reshaper.step(patient);
        }
        patient
            .cluster
            .pass_moment(self.turn_micros, |cluster, node, core| self.watch.turned(cluster, node, core))
    }
}
