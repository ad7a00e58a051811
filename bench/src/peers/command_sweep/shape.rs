//! Draws the amount of data from a seed.

use std::fmt;
use std::ops::RangeInclusive;

use fastrand::Rng;

use crate::text::thousands;

/// The elements of all collections in one data set.
const ELEMENTS_TOTAL: RangeInclusive<u64> = 30_000..=100_000;
/// The bytes of all strings in one data set.
const BYTES_TOTAL: RangeInclusive<u64> = 8 << 20..=32 << 20;
const KEYS_MIN: u64 = 4;

/// The class from which a [`Shape`] is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    Small,
    Medium,
    Large,
}

impl Size {
    pub const ALL: [Self; 3] = [Self::Small, Self::Medium, Self::Large];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Small => "small",
            Self::Medium => "medium",
            Self::Large => "large",
        }
    }
}

/// The quantity that grows from small to large data.
#[derive(Clone, Copy, Debug)]
pub enum Scale {
    Elements,
    Bytes,
    /// Bytes, for a command that takes quadratic time.
    FewBytes,
    Keys,
}

/// The amount of data in one data set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    pub keys: u64,
    /// The elements of each collection, or `None` if the keys hold strings.
    pub elements: Option<u64>,
    /// The length of a string or of an element. It is at least 16.
    pub bytes: u64,
}

impl Shape {
    pub fn draw(scale: Scale, size: Size, rng: &mut Rng) -> Self {
        let mut by_size = |ranges: [RangeInclusive<u64>; 3]| log_uniform(rng, ranges[size as usize].clone());
        match scale {
            Scale::Elements => {
                let elements = by_size([4..=32, 100..=1_000, 4_000..=16_000]);
                let bytes = by_size([16..=48, 16..=128, 16..=128]);
                let keys = (log_uniform(rng, ELEMENTS_TOTAL) / elements).max(KEYS_MIN);
                Self { keys, elements: Some(elements), bytes }
            }
            Scale::Bytes => {
                let bytes = by_size([16..=128, 512..=4_096, 16_384..=131_072]);
                let keys = (log_uniform(rng, BYTES_TOTAL) / bytes).min(log_uniform(rng, ELEMENTS_TOTAL));
                Self { keys, elements: None, bytes }
            }
            Scale::FewBytes => {
                let bytes = by_size([16..=64, 100..=300, 500..=1_500]);
                Self { keys: log_uniform(rng, 100..=1_000), elements: None, bytes }
            }
            Scale::Keys => {
                let keys = by_size([100..=1_000, 3_000..=10_000, ELEMENTS_TOTAL]);
                Self { keys, elements: None, bytes: 16 }
            }
        }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys of ", thousands(self.keys as f64))?;
        if let Some(elements) = self.elements {
            write!(f, "{} × ", thousands(elements as f64))?;
        }
        write!(f, "{} B", thousands(self.bytes as f64))
    }
}

/// A generator that depends only on `seed` and `name`, so that a case does not depend on the selection.
pub fn generator(seed: u32, name: &str) -> Rng {
    let mix = |state: u64, byte: u8| Rng::with_seed(state ^ u64::from(byte)).u64(..);
    Rng::with_seed(name.bytes().fold(Rng::with_seed(seed.into()).u64(..), mix))
}

/// A number in `range`. Each order of magnitude is equally likely.
pub fn log_uniform(rng: &mut Rng, range: RangeInclusive<u64>) -> u64 {
    let (low, high) = range.into_inner();
    let ratio = (high + 1) as f64 / low as f64;
    ((low as f64 * ratio.powf(rng.f64())) as u64).clamp(low, high)
}
