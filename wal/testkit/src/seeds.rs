//! Seeds and sizes of the randomized tests of all crates.
//!
//! With no variable set, every test runs its own fixed seeds, so every run is the same. The
//! variables are for replaying a failure or for a longer search.
//!
//! | variable | effect |
//! |---|---|
//! | `PINION_SEED=s` | every test runs seed `s` only |
//! | `PINION_SEEDS=n` | tests with several seeds run `n` of them, starting at `PINION_SEED` or 1 |
//!
//! Each seed is printed with the command that replays it. The test harness shows that output when a
//! test fails, and the last such line names the failing seed.

use std::ops::Range;

const SEED: &str = "PINION_SEED";
const SEEDS: &str = "PINION_SEEDS";

/// Returns the seed of a test that runs one seed: `PINION_SEED`, or `default`.
#[must_use]
pub fn seed(default: u64) -> u64 {
    let seed = replayed().unwrap_or(default);
    print_replay_command(seed);
    seed
}

/// Returns the size that the environment variable `name` gives, or `default`.
///
/// # Panics
/// If the variable is set and is not a number.
#[must_use]
pub fn size(name: &str, default: u64) -> u64 {
    variable(name).unwrap_or(default)
}

/// The seeds of a test that runs several.
#[derive(Clone, Debug)]
pub struct Seeds {
    range: Range<u64>,
    default_count: u64,
}

impl Seeds {
    /// Seeds 1 to `default_count`, unless the environment selects others.
    #[must_use]
    pub fn new(default_count: u64) -> Self {
        Self::select(default_count, replayed(), variable(SEEDS))
    }

    fn select(default_count: u64, first: Option<u64>, count: Option<u64>) -> Self {
        let count = count.unwrap_or(if first.is_some() { 1 } else { default_count });
        let first = first.unwrap_or(1);
        Self { range: first..first + count, default_count }
    }

    /// Iterates over the seeds and prints the replay command of each.
    pub fn iter(&self) -> impl Iterator<Item = u64> + use<> {
        self.range.clone().inspect(|&seed| print_replay_command(seed))
    }

    /// The number of seeds.
    #[must_use]
    pub const fn count(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Whether at least the default number of seeds runs. A test asserts its coverage only then,
    /// because a single replayed seed need not reach every case.
    #[must_use]
    pub const fn is_full_run(&self) -> bool {
        self.count() >= self.default_count
    }
}

/// The value of `PINION_SEED`.
pub(crate) fn replayed() -> Option<u64> {
    variable(SEED)
}

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a whole number, but it is {text:?}")))
}

fn print_replay_command(seed: u64) {
    // The test harness names each thread after its test.
    let thread = std::thread::current();
    println!(
        "replay: {SEED}={seed} cargo test --workspace {} -- --include-ignored",
        thread.name().unwrap_or_default()
    );
}

#[cfg(test)]
mod tests {
    use super::Seeds;

    #[test]
    fn only_a_shortened_run_skips_coverage_assertions() {
        let selected = |first, count| {
            let seeds = Seeds::select(3, first, count);
            (seeds.iter().collect::<Vec<_>>(), seeds.is_full_run())
        };
        assert_eq!(selected(None, None), (vec![1, 2, 3], true));
        assert_eq!(selected(Some(7), None), (vec![7], false));
        assert_eq!(selected(None, Some(2)), (vec![1, 2], false));
        assert_eq!(selected(Some(7), Some(4)), (vec![7, 8, 9, 10], true));
    }
}
