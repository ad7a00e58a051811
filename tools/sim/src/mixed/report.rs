//! What mixed seeds have covered.

use std::fmt;

use super::faults::Fault;
use super::features::Feature;
use crate::Counts;

/// The coverage of one seed, or the sum of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub(super) counts: Counts,
    /// How often a round of each feature overlapped each fault.
    pub(super) overlaps: [[u64; Fault::ALL.len()]; Feature::ALL.len()],
    /// The longest wait for a reply that no fault excused.
    pub(super) longest_wait_ms: u64,
    pub(super) hash: u64,
}

impl Report {
    /// The pairs of a feature and a fault that never overlapped.
    #[must_use]
    pub fn missing_pairs(&self) -> Vec<String> {
        let pairs = Feature::ALL.into_iter().flat_map(|feature| Fault::ALL.map(|fault| (feature, fault)));
        pairs
            .filter(|&(feature, fault)| self.overlaps[feature as usize][fault as usize] == 0)
            .map(|(feature, fault)| format!("{feature:?}+{fault:?}"))
            .collect()
    }
}

impl std::ops::AddAssign for Report {
    fn add_assign(&mut self, other: Self) {
        self.counts.join(&other.counts);
        let sums = self.overlaps.as_flattened_mut().iter_mut();
        sums.zip(other.overlaps.as_flattened()).for_each(|(sum, count)| *sum += count);
        self.longest_wait_ms = self.longest_wait_ms.max(other.longest_wait_ms);
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { counts, overlaps, longest_wait_ms, hash } = self;
        let rarest = overlaps.as_flattened().iter().min().unwrap_or(&0);
        write!(f, "{counts} rarest_pair={rarest} longest_wait_ms={longest_wait_ms} hash={hash:016x}")
    }
}
