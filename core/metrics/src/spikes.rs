//! The events that LATENCY reports: those that took at least `latency-monitor-threshold`.
//!
//! | event | what it measures |
//! |---|---|
//! | `command` | a request, from reading its last byte to sending its reply, with the wait for the log |
//! | `fast-command` | the same, for a command with the flag `fast` |
//! | a class of [`stalls`](crate::stalls) | a stall of a core |
//!
//! For each event, a core keeps the maximum of each of the last [`SAMPLES_MAX`] seconds in which
//! the event occurred.

mod text;

use std::collections::{BTreeMap, VecDeque};

use pinion_command::Label;
use pinion_io::collect::CollectTree as _;
pub use text::{doctor, graph};

use crate::stalls::{CLASS_COUNT, CLASSES, Stall};

/// Seconds of an event that are kept.
pub const SAMPLES_MAX: usize = 160;
/// Events there are.
const EVENT_COUNT: usize = 2 + CLASS_COUNT;

/// The kind of a latency event: a command, a fast command or a class of stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event(u8);

impl Event {
    /// A request.
    pub const COMMAND: Self = Self(0);
    /// A request that should have been fast.
    pub const FAST_COMMAND: Self = Self(1);

    /// Something that held a core up.
    #[must_use]
    pub const fn of_stall(class: Stall) -> Self {
        Self(2 + class as u8)
    }

    /// All of them.
    fn all() -> impl Iterator<Item = Self> {
        (0..EVENT_COUNT as u8).map(Self)
    }

    /// The one of this name, in small letters.
    #[must_use]
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::all().find(|event| event.name().as_bytes() == name)
    }

    /// Its name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::COMMAND => "command",
            Self::FAST_COMMAND => "fast-command",
            Self(class) => CLASSES[usize::from(class) - 2].name(),
        }
    }
}

/// The longest of an event, by second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Seconds since 1970 and milliseconds, oldest first.
    pub samples: VecDeque<(u64, u64)>,
    /// The longest ever, in milliseconds.
    pub longest: u64,
}

impl History {
    fn note(&mut self, second: u64, millis: u64) {
        self.longest = self.longest.max(millis);
        match self.samples.back_mut() {
            Some((last, longest)) if *last >= second => *longest = millis.max(*longest),
            _ => self.samples.push_back((second, millis)),
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }
}

/// The events of one core.
#[derive(Debug)]
pub struct Spikes {
    above_nanos: u64,
    by_event: [History; EVENT_COUNT],
}

impl Spikes {
    /// Nothing so far. What takes so many milliseconds is kept; 0: nothing is.
    #[must_use]
    pub fn new(above_millis: u64) -> Self {
        let mut spikes = Self { above_nanos: 0, by_event: std::array::from_fn(|_| History::default()) };
        spikes.set_threshold(above_millis);
        spikes
    }

    /// Changes what is kept from now on.
    pub const fn set_threshold(&mut self, above_millis: u64) {
        self.above_nanos = if above_millis == 0 { u64::MAX } else { above_millis.saturating_mul(1_000_000) };
    }

    /// Keeps something that took so long, if that is long enough.
    #[inline]
    pub fn note(&mut self, event: Event, nanos: u64, wall_ms: u64) {
        if nanos >= self.above_nanos {
            self.by_event[usize::from(event.0)].note(wall_ms / 1_000, nanos / 1_000_000);
        }
    }

    /// The same for a request.
    #[inline]
    pub fn note_command(&mut self, label: Label, nanos: u64, wall_ms: u64) {
        if nanos >= self.above_nanos {
            let fast = label.spec().is_some_and(|spec| spec.has_flag("fast"));
            self.note(if fast { Event::FAST_COMMAND } else { Event::COMMAND }, nanos, wall_ms);
        }
    }

    /// Forgets these events, or all; appends a bit for each of which there was something.
    pub fn reset(&mut self, names: &[Vec<u8>], out: &mut Vec<u8>) {
        let mut forgotten = 0_u64;
        for event in Event::all().filter(|event| names.is_empty() || names.contains(&event.name().into())) {
            let history = std::mem::take(&mut self.by_event[usize::from(event.0)]);
            forgotten |= u64::from(!history.samples.is_empty()) << event.0;
        }
        out.extend_from_slice(&forgotten.to_le_bytes());
    }

    /// Appends everything, for a sibling core.
    pub fn write(&self, out: &mut Vec<u8>) {
        let mut put = |number: u64| out.extend_from_slice(&number.to_le_bytes());
        for (event, history) in Event::all().zip(&self.by_event) {
            if history.samples.is_empty() {
                continue;
            }
            [u64::from(event.0), history.longest, history.samples.len() as u64]
                .into_iter()
                .for_each(&mut put);
            history.samples.iter().for_each(|&(second, millis)| {
                put(second);
                put(millis);
            });
        }
    }
}

/// How many events some core has forgotten, by what [`Spikes::reset`] wrote on each.
#[must_use]
pub fn count_forgotten(answers: &[Vec<u8>]) -> u32 {
    answers.iter().fold(0, |all, answer| all | number(&mut &answer[..])).count_ones()
}

/// What all cores together have seen, by what [`Spikes::write`] wrote on each.
///
/// # Panics
/// When it did not.
#[must_use]
pub fn merge(answers: &[Vec<u8>]) -> BTreeMap<Event, History> {
    let mut merged: BTreeMap<Event, (u64, BTreeMap<u64, u64>)> = BTreeMap::new();
    for mut answer in answers.iter().map(|answer| &answer[..]) {
        while !answer.is_empty() {
            let event = Event(u8::try_from(number(&mut answer)).expect("events are few"));
            let (longest, seconds) = merged.entry(event).or_default();
            *longest = number(&mut answer).max(*longest);
            for _ in 0..number(&mut answer) {
                let (second, millis) = (number(&mut answer), number(&mut answer));
                let kept = seconds.entry(second).or_default();
                *kept = millis.max(*kept);
            }
        }
    }
    let newest = |(event, (longest, seconds)): (Event, (u64, BTreeMap<u64, u64>))| {
        let samples = seconds.into_iter().rev().take(SAMPLES_MAX).rev().collect();
        (event, History { samples, longest })
    };
    merged.into_iter().map(newest).collect_tree()
}

fn number(bytes: &mut &[u8]) -> u64 {
    let (number, rest) = bytes.split_first_chunk().expect("events of another version");
    *bytes = rest;
    u64::from_le_bytes(*number)
}

#[cfg(test)]
mod tests {
    use pinion_command::lookup;

    use super::*;

    #[test]
    fn what_is_long_enough_is_kept_by_second() {
        let mut spikes = Spikes::new(0);
        spikes.note(Event::COMMAND, u64::MAX - 1, 0);
        assert!(merge(&[written(&spikes)]).is_empty());
        spikes.set_threshold(5);
        let label = |name: &str| Label::of_command(lookup(name.as_bytes()).expect("it is in the table"));
        for (name, nanos, wall_ms) in [
            ("get", 4_999_999, 1_000),
            ("get", 5_000_000, 1_000),
            ("get", 9_000_000, 1_999),
            ("get", 7_000_000, 1_999),
            ("keys", 6_500_000, 2_000),
        ] {
            spikes.note_command(label(name), nanos, wall_ms);
        }
        let merged = merge(&[written(&spikes)]);
        assert_eq!(merged[&Event::FAST_COMMAND], History { samples: [(1, 9)].into(), longest: 9 });
        assert_eq!(merged[&Event::COMMAND], History { samples: [(2, 6)].into(), longest: 6 });
        assert_eq!(merged.len(), 2);
    }

    fn written(spikes: &Spikes) -> Vec<u8> {
        let mut out = Vec::new();
        spikes.write(&mut out);
        out
    }

    /// What cores saw together is what one core would have seen, bounded alike.
    #[test]
    fn cores_are_merged_by_second() {
        let mut rng = fastrand::Rng::with_seed(3);
        let (mut one, mut cores) = (Spikes::new(1), [Spikes::new(1), Spikes::new(1)]);
        for second in 0..400 {
            let (event, nanos) = (Event(rng.u8(..EVENT_COUNT as u8)), rng.u64(1_000_000..90_000_000));
            one.note(event, nanos, second * 1_000);
            cores[rng.usize(..2)].note(event, nanos, second * 1_000);
        }
        let answers = cores.each_ref().map(written);
        assert_eq!(merge(&answers), merge(&[written(&one)]));
        let reset = |cores: &mut [Spikes], names: &[&str]| {
            let names: Vec<Vec<u8>> = names.iter().map(|name| name.as_bytes().to_vec()).collect();
            let forget = |spikes: &mut Spikes| {
                let mut out = Vec::new();
                spikes.reset(&names, &mut out);
                out
            };
            count_forgotten(&cores.iter_mut().map(forget).collect::<Vec<_>>())
        };
        assert_eq!(reset(&mut cores, &["disk", "command", "nothing"]), 2);
        assert_eq!(reset(&mut cores, &[]), EVENT_COUNT as u32 - 2);
        assert_eq!(reset(&mut cores, &[]), 0);
    }

    #[test]
    fn every_event_has_a_name_of_its_own() {
        for event in Event::all() {
            assert_eq!(Event::named(event.name().as_bytes()), Some(event));
        }
        assert_eq!(Event::named(b"Command"), None);
        assert_eq!(Event::of_stall(Stall::Disk).name(), "disk");
    }
}
