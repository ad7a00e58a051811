//! The latency measurements of one core.
//!
//! Counters and per-command statistics change with every reply, so the reply router stores them.
//! Methods that need them take them as arguments.

use std::rc::Rc;

use pinion_io::disk::{SYNC_KINDS, SyncKind, SyncTimes};

use super::clock::{TurnClock, nanos};
use super::command_stats::CommandStats;
use super::histogram::DurationHistogram;
use super::series::{FOLLOWER_PARTS, Name, SOCKET_WAITS, Series, TOTAL, TRANSACTION_STAGES};
use super::slow::Slow;
use super::spikes::{Event, Spikes};
use super::stages::Stages;
use super::stalls::{Away, CLASSES, PHASE_COUNT, Stall, Stalls};
use crate::counters::{Counters, Pace};

/// How long durable operations of this core took, in ticks.
#[derive(Default)]
struct Syncs {
    times: Option<Rc<SyncTimes>>,
    by_kind: [DurationHistogram; SYNC_KINDS.len()],
}

impl Syncs {
    const fn of(&self, kind: SyncKind) -> &DurationHistogram {
        &self.by_kind[kind as usize]
    }

    /// A stall of the core is none of the disk.
    fn excuse(&self, ticks: u64) {
        self.times.iter().for_each(|times| times.excuse(ticks));
    }
}

/// The histograms and logs of one core.
pub struct Observer {
    /// Request latency by stage.
    pub stages: Stages,
    /// The slow log and the slowest requests.
    pub slow: Slow,
    /// Stalls of the event loop, by class.
    pub stalls: Stalls,
    /// The events that LATENCY reports.
    pub spikes: Spikes,
    /// The counters at the last CONFIG RESETSTAT.
    pub counted_before: Counters,
    syncs: Syncs,
    /// How long output waited for clients to read it, in ticks.
    unsent: DurationHistogram,
    /// Network time and disk time of followers, in ticks.
    followers: [DurationHistogram; 2],
    /// The steps of transactions across groups, in ticks.
    pub transactions: [DurationHistogram; TRANSACTION_STAGES.len()],
    /// The waits before the first stage and after the last one, in ticks.
    pub socket_waits: [DurationHistogram; SOCKET_WAITS.len()],
    /// Rates of commands, received bytes and sent bytes.
    pace: Pace<3>,
}

const fn paced(counters: &Counters) -> [u64; 3] {
    [counters.commands, counters.input_bytes, counters.output_bytes]
}

impl Observer {
    /// An observer that has measured nothing yet.
    pub fn new(slow: Slow, spikes: Spikes) -> Self {
        Self {
            stages: Stages::new(),
            slow,
            stalls: Stalls::default(),
            spikes,
            counted_before: Counters::default(),
            syncs: Syncs::default(),
            unsent: DurationHistogram::default(),
            followers: Default::default(),
            transactions: Default::default(),
            socket_waits: Default::default(),
            pace: Pace::default(),
        }
    }

    /// Records the durations of disk syncs from `times` from now on.
    pub fn time_syncs(&mut self, times: Rc<SyncTimes>) {
        self.syncs.times = Some(times);
    }

    /// Records the time that the host and the disk spent since the last turn.
    pub fn note_away(&mut self, away: &mut Away, clock: &TurnClock) {
        let Self { stalls, spikes, syncs, .. } = self;
        let per_micro = clock.ticks.per_micro();
        let mut note = |class, ticks| {
            spikes.note(Event::of_stall(class), nanos(ticks, per_micro), clock.now.wall_ms);
            stalls.note(class, ticks, per_micro)
        };
        for (class, ticks) in away.take() {
            if note(class, ticks) {
                syncs.excuse(ticks);
            }
        }
        let Syncs { times, by_kind } = syncs;
        if let Some(times) = times {
            times.take(|kind, ticks| {
                by_kind[kind as usize].record(ticks);
                note(Stall::Disk, ticks);
            });
        }
    }

    /// Records a turn under the class of its longest phase. `marks` holds the start of the turn and
    /// the end of each phase. Returns whether the turn was a stall.
    pub fn note_turn(&mut self, marks: [u64; PHASE_COUNT], clock: &TurnClock) -> bool {
        let took = |phase: &usize| marks[phase + 1].saturating_sub(marks[*phase]);
        let longest = (0..PHASE_COUNT - 1).max_by_key(took).unwrap_or(0);
        self.note_work(CLASSES[longest], marks[0], marks[PHASE_COUNT - 1], clock)
    }

    /// Records work that lasted from `begun` to `ended`. Returns whether it was a stall.
    pub fn note_work(&mut self, class: Stall, begun: u64, ended: u64, clock: &TurnClock) -> bool {
        if begun == 0 {
            // Latency tracking was off when the work began.
            return false;
        }
        let (ticks, per_micro) = (ended.saturating_sub(begun), clock.ticks.per_micro());
        let stalled = self.stalls.note(class, ticks, per_micro);
        self.spikes.note(Event::of_stall(class), nanos(ticks, per_micro), clock.now.wall_ms);
        if stalled {
            self.syncs.excuse(ticks);
        }
        stalled
    }

    /// Records how long output waited for a client to read it.
    pub fn note_unsent(&mut self, nanos: u64, clock: &TurnClock) {
        if clock.tracking {
            self.unsent.record(nanos.saturating_mul(clock.ticks.per_micro()) / 1_000);
        }
    }

    /// Records the network time and the disk time of a follower, in nanoseconds.
    pub fn note_replication(&mut self, took: [u64; 2], clock: &TurnClock) {
        if clock.tracking {
            for (histogram, nanos) in self.followers.iter_mut().zip(took) {
                histogram.record(nanos.saturating_mul(clock.ticks.per_micro()) / 1_000);
            }
        }
    }

    /// Records durations of the [`TRANSACTION_STAGES`], in nanoseconds.
    pub fn note_transactions(&mut self, took: [Vec<u64>; TRANSACTION_STAGES.len()], clock: &TurnClock) {
        for (histogram, took) in self.transactions.iter_mut().zip(took).filter(|_| clock.tracking) {
            took.iter()
                .for_each(|nanos| histogram.record(nanos.saturating_mul(clock.ticks.per_micro()) / 1_000));
        }
    }

    /// Samples the counters for [`Observer::rates`].
    pub fn sample_rates(&mut self, counters: &Counters, clock: &TurnClock) {
        self.pace.follow(clock.now.mono, paced(counters));
    }

    /// Commands, received bytes and sent bytes per second.
    pub fn rates(&self, counters: &Counters, clock: &TurnClock) -> [u64; 3] {
        self.pace.per_second(clock.now.mono, paced(counters))
    }

    /// Clears the histograms, for PINION STAGES RESET.
    pub fn reset_durations(&mut self, command_stats: &mut CommandStats) {
        self.stages.reset();
        self.stalls.reset();
        self.syncs.by_kind = Default::default();
        self.unsent.reset();
        self.followers = Default::default();
        self.transactions = Default::default();
        self.socket_waits = Default::default();
        command_stats.reset_histograms();
    }

    /// The age of the oldest disk sync in flight, in ticks.
    pub fn oldest_sync_ticks(&self) -> u64 {
        self.syncs.times.as_ref().map_or(0, |times| times.oldest())
    }

    /// The histogram of every stage, and every other histogram that is not empty.
    pub fn series(&self, command_stats: &CommandStats) -> Vec<Series> {
        let mut series: Vec<Series> = (0..=TOTAL).map(|stage| self.stages.series(stage)).collect();
        let mut put = |name, histogram: &DurationHistogram| {
            if histogram.count() > 0 {
                series.push(Series::of(name, histogram));
            }
        };
        for (label, row) in command_stats.rows() {
            row.histograms()
                .iter()
                .enumerate()
                .for_each(|(at, histogram)| put(Name::Command(label, at), histogram));
        }
        CLASSES.iter().for_each(|&class| put(Name::Stall(class), self.stalls.of(class)));
        SYNC_KINDS.iter().for_each(|&kind| put(Name::Sync(kind), self.syncs.of(kind)));
        FOLLOWER_PARTS
            .iter()
            .zip(&self.followers)
            .for_each(|(part, histogram)| put(Name::Follower(part), histogram));
        for (stage, histogram) in TRANSACTION_STAGES.iter().zip(&self.transactions) {
            put(Name::Transaction(stage), histogram);
        }
        for (wait, histogram) in SOCKET_WAITS.iter().zip(&self.socket_waits) {
            put(Name::Socket(wait), histogram);
        }
        put(Name::Unsent, &self.unsent);
        series
    }
}
