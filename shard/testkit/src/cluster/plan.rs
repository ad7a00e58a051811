//! The fault plan of a simulation. A seed generates it in advance, so that single faults can be
//! omitted.
//!
//! Each seed has its own kinds of faults, and some have none. Every third seed changes the
//! cluster's topology repeatedly, with other faults in between.

use std::fmt;

use pinion_state::limits::{CLOCK_DRIFT_PERCENT_MAX, LEASE_MS};
use pinion_testkit::disk::{Faults, Pattern};

use super::Size;

/// A cluster, and what happens to it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Of everything that is drawn later.
    pub seed: u64,
    /// How large the cluster is.
    pub size: Size,
    /// Faults in the order of their times.
    pub steps: Vec<PlannedFault>,
    /// Operations that clients begin at most.
    pub operations_max: u64,
}

/// A fault, and when it comes.
#[derive(Clone, Copy, Debug)]
pub struct PlannedFault {
    /// Virtual time since the beginning, in milliseconds.
    pub at_ms: u64,
    /// What happens.
    pub fault: Fault,
}

/// What happens to a cluster. What it names by a number is counted round, so that every number names something; [`KEEPER`] is who keeps the clock, and
/// those above it are counted from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A node ends as by a power cut, and comes back.
    Crash {
        /// The node.
        node: usize,
        /// What is left of that which was not synced.
        pattern: Pattern,
        /// For how long it is down.
        away_ms: u64,
        /// Its next start ends in the same way after so many operations of its disk.
        halt: Option<u64>,
    },
    /// As soon as a client is answered once more, all nodes crash: what it was told must be on their disks.
    CrashAll {
        /// As above.
        pattern: Pattern,
        /// For how long they are down at most: each has its own time.
        away_ms: u64,
    },
    /// A node does nothing for a while.
    Pause {
        /// The node.
        node: usize,
        /// For how long.
        millis: u64,
        /// For how much longer it hears nothing of what is sent from the beginning of that on.
        deaf_ms: Option<u64>,
    },
    /// A node neither hears the others nor is heard.
    CutOff {
        /// The node.
        node: usize,
        /// For how long.
        millis: u64,
    },
    /// Nothing comes from one node to another.
    CutOneWay {
        /// Who is not heard.
        from: usize,
        /// Who does not hear.
        to: usize,
        /// For how long.
        millis: u64,
    },
    /// Who hands the leadership of a data group over hears nothing from then on.
    Deafen {
        /// For how long.
        millis: u64,
    },
    /// The leadership of a data group is transferred. The order to take over arrives late, and the
    /// old leader then receives nothing.
    HandOverLate {
        /// The group.
        group: usize,
        /// How late.
        late_ms: u64,
    },
    /// What the network does to everything that is sent.
    Weather {
        /// How it is.
        weather: Weather,
        /// For how long.
        millis: u64,
    },
    /// The disk of a node is not well.
    Disk {
        /// The node.
        node: usize,
        /// What is wrong with it.
        trouble: Trouble,
        /// For how long.
        millis: u64,
    },
    /// The wall clock of a node is set.
    SetClock {
        /// The node.
        node: usize,
        /// By how much.
        millis: i64,
    },
    /// The clock of a node runs faster or slower from now on.
    Drift {
        /// The node.
        node: usize,
        /// How fast.
        percent: u64,
    },
    /// The cluster itself changes, as soon as the last change has come about.
    Change(Change),
}

/// What the network does to frames, in hundredths, and for how long it keeps them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weather {
    /// Frames that are lost.
    pub lost_percent: u8,
    /// Frames that come twice.
    pub repeated_percent: u8,
    /// How long a frame takes at most.
    pub delay_micros_max: u64,
}

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Some operations take long.
    Slow,
    /// It has no room.
    Full,
    /// Some writes and syncs fail. The node says so and ends; it comes back when the disk is well.
    Failing,
}

/// A change of the cluster itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A node loses its disk, and another one comes in its place.
    Replace(usize),
    /// Bits of its disk flip: it must not say anything wrong before it is repaired or replaced.
    Damage(usize),
    /// One more node joins, if there is a place for it.
    Join,
    /// A node is taken out, if enough are left.
    Leave(usize),
    /// The leadership of a data group is handed over.
    HandOver(usize),
    /// A replica of a data group is moved to a member without one; where there is none, its leadership is handed over.
    Move(usize),
}

impl Trouble {
    /// As the simulated disk knows it.
    #[must_use]
    pub fn faults(self) -> Faults {
        match self {
            Self::Slow => Faults { slow_ppm: 300_000, ..Faults::default() },
            Self::Full => Faults { capacity_bytes: Some(0), ..Faults::default() },
            Self::Failing => Faults { write_error_ppm: 20_000, sync_error_ppm: 50_000, ..Faults::default() },
        }
    }
}

/// See [`Fault`].
pub const KEEPER: usize = 100;

#[derive(Clone, Copy)]
enum Kind {
    Crash,
    Leave,
    CrashAll,
    Pause,
    CutOff,
    CutOneWay,
    Deafen,
    HandOverLate,
    Weather,
    Slow,
    Full,
    Failing,
    SetClock,
    Drift,
    Replace,
    Waver,
    Stall,
    Doze,
}

const KINDS: [Kind; 18] = [
    Kind::Crash,
    Kind::Leave,
    Kind::CrashAll,
    Kind::Pause,
    Kind::CutOff,
    Kind::CutOneWay,
    Kind::Deafen,
    Kind::HandOverLate,
    Kind::Weather,
    Kind::Slow,
    Kind::Full,
    Kind::Failing,
    Kind::SetClock,
    Kind::Drift,
    Kind::Replace,
    Kind::Waver,
    Kind::Stall,
    Kind::Doze,
];
/// Time before the first fault: the first leaders are elected in peace.
const PEACE_MS: u64 = 3_000;
/// Time between two faults, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 50..600;
/// How long most faults last, in milliseconds.
const LAST_MS: std::ops::Range<u64> = 10..3_000;
/// The farthest that a wall clock is set, in milliseconds.
const SET_MS_MAX: i64 = 10_000;
/// Nodes that a cluster which changes has at most.
const MEMBERS_MAX: usize = 5;
/// Faults name nodes and groups by numbers below this.
const NUMBERS: usize = 60;
const _: () = assert!(NUMBERS + MEMBERS_MAX < KEEPER);

impl Plan {
    /// What a seed draws.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x706c_616e);
        let changes = seed.is_multiple_of(3);
        // A cluster that was bootstrapped with 1 node grows first.
        let nodes = [if changes { 1 } else { 3 }, 3, 3, 5][rng.usize(..4)];
        let places = if changes { MEMBERS_MAX } else { nodes };
        let size = Size { nodes, places, groups: rng.u32(1..=4), spreads: rng.u8(..4) > 0 };
        let kinds: Vec<Kind> = KINDS.into_iter().filter(|_| rng.u8(..3) > 0).collect();
        let count = if rng.u8(..40) == 0 { 0 } else { rng.usize(26..36) };
        let mut at_ms = PEACE_MS;
        let mut steps = Vec::new();
        for number in 0..count {
            at_ms += rng.u64(PAUSE_MS);
            match kinds.get(rng.usize(..kinds.len().max(1))) {
                Some(kind) if !changes || number % 2 == 1 => steps.extend(kind.draw(at_ms, &mut rng)),
                _ => steps.push(PlannedFault { at_ms, fault: Fault::Change(Change::draw(&mut rng)) }),
            }
        }
        steps.sort_by_key(|step| step.at_ms);
        Self { seed, size, steps, operations_max: u64::MAX }
    }

    /// The same with these steps only, by their numbers.
    #[must_use]
    pub fn with_steps(&self, kept: &[usize]) -> Self {
        let steps = kept.iter().filter_map(|&number| self.steps.get(number).copied()).collect();
        Self { steps, ..self.clone() }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.size)?;
        self.steps
            .iter()
            .try_for_each(|PlannedFault { at_ms, fault }| write!(f, "\n{at_ms:>6} ms  {fault:?}"))
    }
}

/// Who keeps the clock and another node do not hear each other, and a third one, which hears both, restarts again and again.
fn waver(from_ms: u64) -> Vec<PlannedFault> {
    const RESTARTS: u64 = 8;
    const PAUSE_MS: u64 = 270;
    let cut = |from, to| Fault::CutOneWay { from, to, millis: RESTARTS * PAUSE_MS };
    let cuts = [cut(KEEPER, KEEPER + 1), cut(KEEPER + 1, KEEPER)];
    let restart = Fault::Crash { node: KEEPER + 2, pattern: Pattern::Everything, away_ms: 1, halt: None };
    let restarts =
        (1..=RESTARTS).map(move |nth| PlannedFault { at_ms: from_ms + nth * PAUSE_MS, fault: restart });
    cuts.map(|fault| PlannedFault { at_ms: from_ms, fault }).into_iter().chain(restarts).collect()
}

/// Who keeps the clock stands still for longer than any lease while answers are on their way to it, and does not hear what came later.
fn stall(from_ms: u64) -> Vec<PlannedFault> {
    let weather = Weather { delay_micros_max: 150_000, ..Weather::default() };
    let slow = Fault::Weather { weather, millis: 500 };
    let pause = Fault::Pause { node: KEEPER, millis: 2_500, deaf_ms: Some(1_000) };
    [(0, slow), (400, pause)]
        .map(|(after_ms, fault)| PlannedFault { at_ms: from_ms + after_ms, fault })
        .into()
}

/// The clock goes to a node that has fetched timestamps so far. That one stands still again and again: for longer than its lease, and not for
/// so long that it loses its groups.
fn doze(from_ms: u64) -> Vec<PlannedFault> {
    let pause = |after_ms, millis| PlannedFault {
        at_ms: from_ms + after_ms,
        fault: Fault::Pause { node: KEEPER, millis, deaf_ms: None },
    };
    vec![pause(0, 1_300), pause(1_800, LEASE_MS), pause(2_700, LEASE_MS)]
}

impl Kind {
    fn draw(self, at_ms: u64, rng: &mut fastrand::Rng) -> Vec<PlannedFault> {
        let node = if rng.u8(..3) == 0 { KEEPER } else { rng.usize(..NUMBERS) };
        let millis = rng.u64(LAST_MS);
        let pattern = [Pattern::Nothing, Pattern::Everything, Pattern::RandomHalf][rng.usize(..3)];
        let fault = match self {
            Self::Crash => {
                let halt = (rng.u8(..3) == 0).then(|| rng.u64(1..120));
                Fault::Crash { node, pattern, away_ms: millis, halt }
            }
            // It stays away until the others have gone on without it.
            Self::Leave => Fault::Crash { node, pattern, away_ms: rng.u64(3_000..10_000), halt: None },
            Self::CrashAll => Fault::CrashAll { pattern, away_ms: millis },
            Self::Pause => Fault::Pause { node, millis, deaf_ms: rng.bool().then(|| rng.u64(..2_000)) },
            Self::CutOff => Fault::CutOff { node, millis },
            Self::CutOneWay => Fault::CutOneWay { from: node, to: node + rng.usize(1..MEMBERS_MAX), millis },
            Self::Deafen => Fault::Deafen { millis },
            Self::HandOverLate => Fault::HandOverLate { group: node, late_ms: millis / 2 },
            Self::Weather => {
                let weather = Weather {
                    lost_percent: rng.u8(..=30),
                    repeated_percent: rng.u8(..=50),
                    delay_micros_max: rng.u64(..=100_000),
                };
                Fault::Weather { weather, millis }
            }
            Self::Slow => Fault::Disk { node, trouble: Trouble::Slow, millis },
            Self::Full => Fault::Disk { node, trouble: Trouble::Full, millis },
            Self::Failing => Fault::Disk { node, trouble: Trouble::Failing, millis },
            Self::SetClock => Fault::SetClock { node, millis: rng.i64(-SET_MS_MAX..=SET_MS_MAX) },
            Self::Drift => {
                let percent = rng.u64(100 - CLOCK_DRIFT_PERCENT_MAX..=100 + CLOCK_DRIFT_PERCENT_MAX);
                Fault::Drift { node, percent }
            }
            Self::Replace => Fault::Change(Change::Replace(node)),
            Self::Waver => return waver(at_ms),
            Self::Stall => return stall(at_ms),
            Self::Doze => return doze(at_ms),
        };
        vec![PlannedFault { at_ms, fault }]
    }
}

impl Change {
    fn draw(rng: &mut fastrand::Rng) -> Self {
        let node = rng.usize(..NUMBERS);
        match rng.u8(..7) {
            0 => Self::Replace(node),
            1 => Self::Damage(node),
            2 => Self::Join,
            3 => Self::Leave(node),
            4 | 5 => Self::Move(node),
            _ => Self::HandOver(node),
        }
    }
}
