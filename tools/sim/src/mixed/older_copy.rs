//! A member returns from a snapshot that was taken of its disk while it ran.
//!
//! Another member is down during the last writes, so the two could elect a leader that lacks them. The copy must
//! stop instead. It is then replaced like a lost node.
//!
//! The fault stays within the guarantees: every peer runs for long enough after the snapshot to have stored the
//! member's later progress, and only one disk is lost.

use pinion_server_testkit::Node;
use pinion_shard_testkit::cluster::{self, Subject as _};
use pinion_testkit::disk::{Faults, PATTERNS, Pattern, SimDisk};

use super::Run;
use super::faults::{Episode, FOREVER_MS, Fault};

/// Peers store a member's progress within 8 seconds. The rest lets them recover from the previous fault.
const SNAPSHOT_AGE_MS: u64 = 11_000;
/// All nodes stay down until the leases have ended, because the copy has forgotten that it confirmed them.
const OUTAGE_MS: u64 = 1_000;
/// The copy must stop within this time. It is long enough for an election.
const REFUSAL_MS: u64 = 5_000;

impl Run {
    /// Returns when the copy has stopped. One node that has the last writes is then still down.
    pub(super) fn put_back_older_copy(&mut self, episode: Episode) -> Result<(), String> {
        let Episode { node, other: laggard, .. } = episode;
        let [at_snapshot, at_crash] = [(); 2].map(|()| PATTERNS[self.rng.usize(..PATTERNS.len())]);
        let snapshot = episode.disk(&mut self.world.scene().patient).crashed(at_snapshot, self.rng.u64(..));
        self.run_for("the time after a snapshot", SNAPSHOT_AGE_MS)?;

        let crash = |node, away_ms| cluster::Fault::Crash { node, pattern: at_crash, away_ms, halt: None };
        self.world.scene().begin_fault(Fault::OlderCopy, &[laggard]);
        self.world.scene().patient.cluster.crash(laggard, at_crash);
        let lag_ms = self.rng.u64(500..3_000);
        self.run_for("the writes that a copy lacks", lag_ms)?;

        let all = Vec::from_iter(0..self.world.scene().patient.cluster.count());
        let others = Vec::from_iter(all.iter().copied().filter(|it| ![node, laggard].contains(it)));
        let holder = others[self.rng.usize(..others.len())];
        {
            let mut scene = self.world.scene();
            scene.begin_fault(Fault::OlderCopy, &all);
            for other in others {
                scene.patient.suffer(crash(other, if other == holder { FOREVER_MS } else { OUTAGE_MS }));
            }
            let cluster = &mut scene.patient.cluster;
            let core = cluster.node(node).and_then(|it| it.machines().next()).expect("the node runs");
            self.copies.ignore(core.owner().layout().node);
            cluster.crash(node, Pattern::Nothing);
            *cluster.disk_mut(node).expect("it is down") =
                SimDisk::from_image(snapshot, self.rng.u64(..), Faults::default());
        }
        self.run_for("an outage", OUTAGE_MS)?;
        self.world.scene().patient.cluster.restart(laggard);
        self.world.scene().patient.cluster.restart_on(node, self.rng.u16(1..=2));

        let has_stopped = |copy: Option<&Node>| copy.is_some_and(|it| it.any_exit().is_some());
        let deadline = self.world.now().plus_millis(REFUSAL_MS);
        self.run_until("the start of a copy", |_, scene| {
            has_stopped(scene.patient.cluster.node(node)) || scene.now() >= deadline
        })?;
        let is_refused = has_stopped(self.world.scene().patient.cluster.node(node));
        is_refused.then_some(()).ok_or_else(|| format!("an older copy keeps running: node {node}"))
    }
}
