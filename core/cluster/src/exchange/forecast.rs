//! Bounds what a key will hold when the next write of the [round](super::round) executes.
//!
//! A write in a round is logged before its result is known. Its pipeline may go on only if that write can neither exceed
//! a size limit nor block. For many commands, this depends on their keys. A *forecast* adds the effects of the unapplied
//! rounds to the applied size of a key.
//!
//! | rule | reason |
//! |---|---|
//! | the pushes of an earlier round do not count | it may have been refused, or be applied in part |
//! | its growth and its pops do count | counting them twice only weakens the bounds |
//! | a push counts only for a pop of its type | it fails on a key of another type |

use std::collections::VecDeque;

use pinion_state::operation::Supply;
use pinion_state::{KeySize, KeyType};
use rustc_hash::FxHashMap;

/// The effects of this many rounds are kept. Each has at most some thousand writes.
const ROUNDS_MAX: usize = 8;

/// The most that one write can do to a key.
#[derive(Clone, Copy, Debug)]
pub struct Effect {
    /// It adds at most so many bytes and elements. `u32::MAX` bytes stand for any number.
    pub bytes: u32,
    pub elements: u16,
    pub supply: Supply,
}

/// Bounds on what a key will hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forecast {
    pub bytes_max: u64,
    pub elements_max: u64,
    /// A pop of the type that was asked for finds at least so many elements, or a key of another type.
    pub elements_min: u64,
}

/// The effects of one round on one key.
#[derive(Clone, Copy, Default)]
struct Sum {
    bytes: u32,
    elements: u32,
    pops: u32,
    /// A key with `n` elements of this type has at least `max(n + change, floor)` afterwards.
    kind: Option<KeyType>,
    change: i32,
    floor: u32,
}

impl Sum {
    fn add(&mut self, Effect { bytes, elements, supply }: Effect) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.elements = self.elements.saturating_add(elements.into());
        let kind = match supply {
            Supply::Adds | Supply::Rotates => Some(KeyType::List),
            Supply::Fills => Some(KeyType::SortedSet),
            Supply::TakesOne(kind) => Some(kind),
            Supply::Other => None,
        };
        if kind.is_none() || self.kind.is_some_and(|earlier| Some(earlier) != kind) {
            (self.pops, self.change, self.floor) = (u32::MAX, i32::MIN / 2, 0);
        }
        self.kind = kind;
        match supply {
            Supply::Adds => (self.change, self.floor) = (self.change + 1, self.floor + 1),
            Supply::Fills => self.floor = self.floor.max(1),
            Supply::TakesOne(_) => {
                self.pops = self.pops.saturating_add(1);
                (self.change, self.floor) = (self.change - 1, self.floor.saturating_sub(1));
            }
            Supply::Rotates | Supply::Other => {}
        }
    }
}

/// The effects of one round. They are added up only when somebody asks.
#[derive(Default)]
struct Effects {
    recent: Vec<(u64, Effect)>,
    sums: FxHashMap<u64, Sum>,
}

impl Effects {
    fn on(&mut self, key: u64) -> Option<Sum> {
        self.recent.drain(..).for_each(|(key, effect)| self.sums.entry(key).or_default().add(effect));
        self.sums.get(&key).copied()
    }
}

/// The effects of the open round, and of the last ones. A key is named by [`key_of`].
#[derive(Default)]
pub struct Forecasts {
    open: Effects,
    /// The number of the open round.
    number: u64,
    /// The newest comes first.
    earlier: VecDeque<Effects>,
}

/// Names the key with this position in a database.
#[inline]
#[must_use]
pub const fn key_of(database: u8, position: u64) -> u64 {
    position + database as u64
}

impl Forecasts {
    /// Notes what the next write of the open round does to a key.
    #[inline]
    pub fn note(&mut self, key: u64, effect: Effect) {
        self.open.recent.push((key, effect));
    }

    /// Whether the open round may write a key.
    pub fn is_written(&mut self, key: u64) -> bool {
        self.open.on(key).is_some()
    }

    /// Ends the open round, and returns its number.
    pub(super) fn end_round(&mut self) -> u64 {
        let oldest = (self.earlier.len() == ROUNDS_MAX).then(|| self.earlier.pop_back()).flatten();
        self.earlier.push_front(std::mem::replace(&mut self.open, oldest.unwrap_or_default()));
        self.clear_round();
        self.number += 1;
        self.number - 1
    }

    /// Forgets the notes of an open round that logs nothing.
    pub(super) fn clear_round(&mut self) {
        self.open.recent.clear();
        self.open.sums.clear();
    }

    /// The forecast for a key of this size, to which the rounds from `first_round` on may not be applied yet.
    pub fn of(&mut self, key: u64, (size, first_round): (KeySize, u64), kind: KeyType) -> Option<Forecast> {
        let count = usize::try_from(self.number.saturating_sub(first_round)).ok()?;
        if count > self.earlier.len() {
            return None;
        }
        let mut forecast = Forecast {
            bytes_max: size.bytes,
            elements_max: size.elements,
            elements_min: size.lasting_elements,
        };
        for sum in self.earlier.iter_mut().take(count).filter_map(|round| round.on(key)) {
            forecast.grow(&sum);
            let pops = if sum.pops == u32::MAX { u64::MAX } else { sum.pops.into() };
            forecast.elements_min = forecast.elements_min.saturating_sub(pops);
        }
        if let Some(sum) = self.open.on(key) {
            forecast.grow(&sum);
            let left = forecast.elements_min.min(1 << 20).saturating_add_signed(sum.change.into());
            forecast.elements_min = if sum.kind == Some(kind) { left.max(sum.floor.into()) } else { 0 };
        }
        Some(forecast)
    }
}

impl Forecast {
    fn grow(&mut self, sum: &Sum) {
        self.bytes_max += u64::from(sum.bytes);
        self.elements_max += u64::from(sum.elements);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The type and the length of a key.
    type Model = Option<(KeyType, u64)>;

    /// Executes a write that does as little for a later pop as its supply allows.
    fn execute(model: Model, supply: Supply) -> Model {
        match (supply, model) {
            (Supply::Adds, None) => Some((KeyType::List, 1)),
            (Supply::Adds, Some((KeyType::List, len))) => Some((KeyType::List, len + 1)),
            (Supply::Fills, None) => Some((KeyType::SortedSet, 1)),
            (Supply::TakesOne(wanted), Some((kind, len))) if wanted == kind => {
                (len > 1).then(|| (kind, len - 1))
            }
            (Supply::Other, _) => None,
            _ => model,
        }
    }

    #[test]
    fn a_pop_that_is_foreseen_to_succeed_finds_its_key() {
        let kinds = [KeyType::List, KeyType::SortedSet];
        let (list, set) = (Supply::TakesOne(kinds[0]), Supply::TakesOne(kinds[1]));
        let supplies =
            [Supply::Adds, Supply::Adds, Supply::Fills, Supply::Rotates, list, list, set, Supply::Other];
        let mut foreseen = 0;
        for seed in 0..20_000 {
            let (mut rng, mut forecasts) = (fastrand::Rng::with_seed(seed), Forecasts::default());
            let mut model = rng.bool().then(|| (kinds[rng.usize(..2)], rng.u64(1..4)));
            // Any prefix of the earlier rounds may be applied.
            let (mut applied, mut is_applying, rounds) = (model, true, rng.u8(..3));
            for round in 0..=rounds {
                let is_refused = round < rounds && rng.u8(..5) == 0;
                for _ in 0..rng.u8(..4) {
                    let supply = supplies[rng.usize(..supplies.len())];
                    forecasts.note(7, Effect { bytes: 1, elements: 1, supply });
                    model = if is_refused { model } else { execute(model, supply) };
                    is_applying &= round < rounds && rng.u8(..3) > 0;
                    applied = if is_applying { model } else { applied };
                }
                if round < rounds {
                    forecasts.end_round();
                }
            }
            let len = applied.map_or(0, |(_, len)| len);
            let size = KeySize { bytes: len, elements: len, lasting_elements: len };
            let forecast = forecasts.of(7, (size, 0), kinds[rng.usize(..2)]).unwrap();
            assert!(forecast.elements_min == 0 || model.is_some(), "seed {seed}");
            assert!(forecast.elements_max >= model.map_or(0, |(_, len)| len), "seed {seed}");
            foreseen += u32::from(forecast.elements_min > 0);
        }
        assert!(foreseen > 4_000, "{foreseen}");
    }

    #[test]
    fn a_round_that_is_forgotten_gives_no_forecast() {
        let mut forecasts = Forecasts::default();
        (0..=ROUNDS_MAX).for_each(|_| _ = forecasts.end_round());
        let mut knows =
            |first_round| forecasts.of(7, (KeySize::default(), first_round), KeyType::List).is_some();
        assert_eq!([0, 1, u64::MAX].map(&mut knows), [false, true, true]);
    }
}
