//! Fuzzing support: mutates bytes under valid checksums, to check that no decoder panics.
//!
//! `PINION_SEED` sets the first seed, and `PINION_FUZZ_SECONDS` (default 1) sets the duration.

use std::time::{Duration, Instant};

use crate::seeds;

/// The rounds of a fuzz target. Each gets a generator with a seed of its own, so that one can be replayed alone.
#[derive(Debug)]
pub struct Rounds {
    of: &'static str,
    seed: u64,
    least: u64,
    done: u64,
    end: Instant,
}

impl Rounds {
    /// Rounds of the test `of`, at least so many.
    ///
    /// # Panics
    /// When one of the variables is set and no number.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "how long to look for faults is no part of what is looked at"
    )]
    pub fn new(of: &'static str, least: u64) -> Self {
        let end = Instant::now() + Duration::from_secs(seeds::size("PINION_FUZZ_SECONDS", 1));
        Self { of, seed: seeds::replayed().unwrap_or(1), least, done: 0, end }
    }

    /// How many rounds began.
    #[must_use]
    pub const fn count(&self) -> u64 {
        self.done
    }
}

impl Iterator for &mut Rounds {
    type Item = fastrand::Rng;

    #[expect(clippy::disallowed_methods, reason = "as above")]
    fn next(&mut self) -> Option<fastrand::Rng> {
        if self.done >= self.least && Instant::now() >= self.end {
            return None;
        }
        let seed = self.seed.wrapping_add(self.done);
        self.done += 1;
        Some(fastrand::Rng::with_seed(seed))
    }
}

impl Drop for Rounds {
    fn drop(&mut self) {
        let Self { of, seed, done, .. } = self;
        if std::thread::panicking() {
            let seed = seed.wrapping_add(done.saturating_sub(1));
            println!("PINION_SEED={seed} PINION_FUZZ_SECONDS=0 cargo test --workspace {of}");
        } else {
            println!("{of}: {done} rounds");
        }
    }
}

/// What tends to be special as a number.
const SPECIAL: [u64; 12] =
    [0, 1, 2, 7, 16, 4096, u32::MAX as u64, 1 << 32, 1 << 48, i64::MAX as u64, u64::MAX - 1, u64::MAX];

/// Changes one to three places of `bytes`, which stay as many.
pub fn scribble(bytes: &mut [u8], rng: &mut fastrand::Rng) {
    if bytes.is_empty() {
        return;
    }
    for _ in 0..rng.usize(1..4) {
        let at = rng.usize(..bytes.len());
        let rest = bytes.len() - at;
        match rng.u8(..4) {
            0 => bytes[at] ^= 1 << rng.u8(..8),
            1 => bytes[at] = rng.u8(..),
            2 => {
                let number = SPECIAL[rng.usize(..SPECIAL.len())].to_le_bytes();
                let len = rest.min(1 << rng.u8(..4));
                bytes[at..at + len].copy_from_slice(&number[..len]);
            }
            _ => {
                let len = rest.min(rng.usize(1..64));
                let from = rng.usize(..=bytes.len() - len);
                bytes.copy_within(from..from + len, at);
            }
        }
    }
}
