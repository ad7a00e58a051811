//! Skewed reads of blocks, for `pinion-bench cache`.
#![expect(clippy::disallowed_methods, reason = "measuring needs a clock")]

use std::time::Instant;

use clap::Args;

/// What a block is counted for.
pub const BLOCK_BYTES: usize = 4096;

/// The reads, as flags.
#[derive(Clone, Debug, Args)]
pub struct Trace {
    /// Number of distinct blocks
    #[arg(long, default_value_t = 20_000)]
    pub blocks: u32,
    /// Cache size as a percentage of all blocks
    #[arg(long, default_value_t = 10)]
    pub cache_percent: u32,
    /// Number of reads
    #[arg(long, default_value_t = 1_000_000)]
    pub reads: usize,
    /// Exponent of the Zipfian distribution
    #[arg(long, default_value_t = 0.9)]
    pub theta: f64,
}

impl Trace {
    /// Blocks that the cache has room for.
    pub const fn room(&self) -> usize {
        self.blocks as usize * self.cache_percent as usize / 100
    }

    /// The budget of the cache.
    pub const fn cache_bytes(&self) -> usize {
        self.room() * BLOCK_BYTES
    }

    /// The blocks in the order in which they are read. Popular ones are neighbours, which no cache looks at.
    fn numbers(&self) -> Vec<u32> {
        let mut sum = 0.0;
        let weight = |rank: u32| {
            sum += f64::from(rank + 1).powf(-self.theta);
            sum
        };
        let sums: Vec<f64> = (0..self.blocks).map(weight).collect();
        let mut rng = fastrand::Rng::with_seed(1);
        let choose = |_| {
            let place = rng.f64() * sum;
            sums.partition_point(|sum| *sum <= place).min(sums.len() - 1) as u32
        };
        (0..self.reads).map(choose).collect()
    }
}

/// Reads everything through a cache, of which `is_hit` is told each number, and prints the part that it held and the reads of a
/// second, with all that `is_hit` does. The first tenth only fills it.
///
/// # Errors
/// Those of `is_hit`.
pub fn run(trace: &Trace, mut is_hit: impl FnMut(u32) -> Result<bool, String>) -> Result<(), String> {
    let numbers = trace.numbers();
    let (first, rest) = numbers.split_at(numbers.len() / 10);
    for &number in first {
        is_hit(number)?;
    }
    let mut hits = 0;
    let begun = Instant::now();
    for &number in rest {
        hits += usize::from(is_hit(number)?);
    }
    let rate = rest.len() as f64 / begun.elapsed().as_secs_f64();
    println!(
        "reads={} hits={hits} hit_percent={:.2} rate={rate:.0}",
        rest.len(),
        100.0 * hits as f64 / rest.len().max(1) as f64
    );
    Ok(())
}
