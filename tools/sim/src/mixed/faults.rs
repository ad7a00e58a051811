//! The lasting faults of a mixed seed.

use pinion_io::Mono;
use pinion_io::disk::OpKind;
use pinion_metrics::board::Health;
use pinion_server_testkit::Node;
use pinion_shard_testkit::cluster::{self, KEEPER, Subject as _};
use pinion_testkit::disk::{self, Faults, PATTERNS, Rule, SimDisk};

use super::client::Scene;
use crate::patient::Patient;

/// A node must notice its outage within this time. One that does not vote in the timestamp group takes longest: it closes
/// a silent link after 2 seconds, and then waits 3 seconds for another leader.
const NOTICE_MS: u64 = 5_500;
/// Bytes reach another node within this time.
const DELIVERY_MS: u64 = 5;
/// Longer than any seed.
pub(super) const FOREVER_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Two nodes cannot reach each other, in one direction or both.
    CutLink,
    IsolatedNode,
    FullDisk,
    /// Tables and blob files find no space, while the log reuses its segments.
    FullTables,
    /// No disk operation completes.
    FrozenDisk,
    DownNode,
    /// A node loses its disk. It is replaced when the fault ends.
    LostNode,
    /// A node pauses again and again.
    StutteringNode,
    /// All nodes crash, and restart at different times.
    PowerCut,
    /// All nodes crash, and one returns from a [snapshot of its running disk](super::older_copy). It is
    /// not drawn, but ends some seeds.
    OlderCopy,
}

impl Fault {
    pub const ALL: [Self; 10] = [
        Self::CutLink,
        Self::IsolatedNode,
        Self::FullDisk,
        Self::FullTables,
        Self::FrozenDisk,
        Self::DownNode,
        Self::LostNode,
        Self::StutteringNode,
        Self::PowerCut,
        Self::OlderCopy,
    ];
}

/// One occurrence of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Episode {
    pub fault: Fault,
    pub node: usize,
    /// The other end of a cut link, or the node that lags like an older copy.
    pub other: usize,
    pub start: Mono,
    /// The fault lasts at least until then.
    pub end: Mono,
    /// When the node pauses again, if it stutters.
    next_pause: Option<Mono>,
}

impl Episode {
    pub fn draw(previous: Option<Self>, patient: &Patient, rng: &mut fastrand::Rng) -> Self {
        let (count, start) = (patient.cluster.count(), patient.cluster.now());
        let node = patient.named(if rng.u8(..3) == 0 { KEEPER } else { rng.usize(..count) });
        let (fault, other) =
            (Fault::ALL[rng.usize(..Fault::OlderCopy as usize)], (node + rng.usize(1..count)) % count);
        // Pauses make the timers of a node that catches up coincide with its messages.
        let returned =
            previous.filter(|it| matches!(it.fault, Fault::DownNode | Fault::IsolatedNode) && rng.bool());
        let (fault, node) = returned.map_or((fault, node), |it| (Fault::StutteringNode, it.node));
        // A node without space misses hand-overs while it still runs.
        let is_full = matches!(fault, Fault::FullDisk | Fault::FullTables);
        let next_pause = (fault == Fault::StutteringNode || is_full && rng.bool()).then_some(start);
        Self { fault, node, other, start, end: start.plus_millis(rng.u64(500..6_000)), next_pause }
    }

    pub fn older_copy(patient: &Patient, rng: &mut fastrand::Rng) -> Self {
        Self { fault: Fault::OlderCopy, next_pause: None, ..Self::draw(None, patient, rng) }
    }

    pub fn begin(self, scene: &mut Scene) {
        let (Self { fault, node, other, .. }, count) = (self, scene.patient.cluster.count());
        let victims = match fault {
            Fault::PowerCut => (0..count).collect(),
            Fault::CutLink => vec![node, other],
            Fault::OlderCopy => Vec::new(),
            _ => vec![node],
        };
        scene.begin_fault(fault, &victims);
        let Scene { patient, rng, .. } = scene;
        let pattern = PATTERNS[rng.usize(..PATTERNS.len())];
        let crash = |node, away_ms| cluster::Fault::Crash { node, pattern, away_ms, halt: None };
        match fault {
            Fault::CutLink => {
                let ways = [(node, other), (other, node)];
                let cut = [&ways[..], &ways[..], &ways[..1], &ways[1..]][rng.usize(..4)];
                cut.iter().for_each(|&(from, to)| patient.cluster.cut(from, to, FOREVER_MS));
            }
            Fault::IsolatedNode => _ = patient.suffer(cluster::Fault::CutOff { node, millis: FOREVER_MS }),
            Fault::FullDisk => self.disk(patient).set_capacity(Some(0)),
            Fault::FullTables => {
                let rule = |suffix: &str| Rule {
                    kind: Some(OpKind::Write),
                    path_part: suffix.to_owned(),
                    nth: 1,
                    for_ever: true,
                    fault: disk::Fault::NoSpace,
                };
                self.disk(patient)
                    .set_faults(Faults { rules: vec![rule(".table"), rule(".blob")], ..Faults::default() });
            }
            Fault::FrozenDisk => self.disk(patient).halt_after(Some(0)),
            Fault::DownNode => _ = patient.suffer(crash(node, FOREVER_MS)),
            Fault::LostNode => patient.cluster.crash(node, pattern),
            Fault::StutteringNode | Fault::OlderCopy => {}
            Fault::PowerCut => (0..count).for_each(|node| _ = patient.suffer(crash(node, rng.u64(1..3_000)))),
        }
    }

    /// Repeats the faults that consist of short events.
    pub fn sustain(&mut self, scene: &mut Scene) {
        if scene.fault.is_none() || self.next_pause.is_none_or(|next| scene.now() < next) {
            return;
        }
        let (node, millis) = (self.node, scene.rng.u64(10..400));
        let running_ms_max = if scene.rng.u8(..8) == 0 { 600 } else { 60 };
        self.next_pause = Some(scene.now().plus_millis(millis + scene.rng.u64(10..running_ms_max)));
        scene.patient.suffer(cluster::Fault::Pause { node, millis, deaf_ms: None });
        // A simulated receive brings one send, but a real one brings all that has piled up in the socket.
        // Bytes that are held back arrive as one send, so they share a turn with the overdue timers.
        let cluster = &mut scene.patient.cluster;
        (0..cluster.count()).for_each(|from| cluster.cut(from, node, millis - DELIVERY_MS));
    }

    /// Checks the readiness of all nodes, if the fault has lasted long enough to show.
    pub fn check_health(self, scene: &Scene) -> Result<(), String> {
        let (cluster, now) = (&scene.patient.cluster, scene.now());
        for node in (0..cluster.count()).filter(|_| now >= self.start.plus_millis(NOTICE_MS)) {
            let Some(health) = cluster.node(node).map(Node::health) else { continue };
            let is_out = node == self.node && matches!(self.fault, Fault::IsolatedNode | Fault::FrozenDisk);
            if if health == Health::Good { is_out } else { !scene.is_excused(node, now) } {
                return Err(format!("wrong readiness: {health:?} on node {node}"));
            }
        }
        Ok(())
    }

    pub fn finish(self, scene: &mut Scene) {
        let patient = &mut scene.patient;
        patient.heal();
        if self.loses_node() {
            return patient.cluster.replace(self.node);
        }
        self.disk(patient).set_faults(Faults::default());
        self.disk(patient).halt_after(None);
    }

    /// Whether its node is replaced when it ends.
    pub fn loses_node(self) -> bool {
        matches!(self.fault, Fault::LostNode | Fault::OlderCopy)
    }

    pub fn disk(self, patient: &mut Patient) -> &mut SimDisk {
        patient.cluster.node_mut(self.node).and_then(|node| node.disk_mut()).expect("the node runs")
    }
}
