//! Otmar Ertl's improved estimator for HyperLogLog sketches, which Redis also uses.
//!
//! It needs only the basic operations and the square root of IEEE 754, so all machines agree on the
//! result. No stored byte depends on it.

use super::sketch::{RANK_BITS, REGISTERS};

/// How many registers have each value.
pub(super) type Histogram = [u32; 64];

/// The limit of the bias correction for many registers: 1 / (2 ln 2).
const ALPHA: f64 = std::f64::consts::LOG2_E / 2.0;

/// Adds terms to `sum` until it no longer changes.
fn converge(mut sum: f64, mut next_term: impl FnMut() -> f64) -> f64 {
    loop {
        let before = sum;
        sum += next_term();
        if sum == before {
            return sum;
        }
    }
}

/// The correction for the share of registers that are 0.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight) = (share, 0.5);
    converge(share, || {
        (power, weight) = (power * power, 2.0 * weight);
        power * weight
    })
}

/// The correction for the share of registers that are not saturated.
fn tau(share: f64) -> f64 {
    if share == 0.0 {
        return 0.0;
    }
    let (mut root, mut weight) = (share, 1.0);
    let sum = converge(1.0 - share, || {
        (root, weight) = (root.sqrt(), weight / 2.0);
        -((1.0 - root) * (1.0 - root) * weight)
    });
    sum / 3.0
}

/// Estimates the number of distinct elements. The result saturates at `i64::MAX`.
pub(super) fn estimate(histogram: &Histogram) -> i64 {
    let (registers, ranks) = (REGISTERS as f64, RANK_BITS as usize);
    let saturated = registers * tau((registers - f64::from(histogram[ranks + 1])) / registers);
    let sum = histogram[1..=ranks].iter().rfold(saturated, |sum, &count| (sum + f64::from(count)) / 2.0);
    let sum = sum + registers * sigma(f64::from(histogram[0]) / registers);
    (ALPHA * registers * registers / sum).round() as i64
}
