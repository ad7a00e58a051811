//! Counts and latencies: of one thread in one second, or of all that ran.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use super::timing::Slowest;

/// Kinds of errors told apart at most; further ones count as `other`.
const ERROR_KINDS_MAX: usize = 64;
/// Longer latencies count as this one, in nanoseconds.
const LATENCY_NANOS_MAX: u64 = 600_000_000_000;

/// What became of operations.
///
/// An operation is what one choice of the mix sends: one request, or the GET and the SET of a read-modify-write, which
/// are over when both are answered. One with an error counts as an error of that code, and nowhere else.
#[derive(Clone, Debug)]
pub struct Tally {
    /// Nanoseconds of operations without an error.
    latency: Histogram<u64>,
    /// The newest latency, and how many operations in a row had it: what is answered at once has one latency.
    same: (u64, u64),
    nils: u64,
    errors: BTreeMap<String, u64>,
    moved: u64,
    asked: u64,
    /// Empty unless the load [is timed](super::Options::is_timed).
    pub(crate) slowest: Slowest,
}

impl Default for Tally {
    fn default() -> Self {
        let latency = Histogram::new_with_bounds(1, LATENCY_NANOS_MAX, 3).expect("the bounds are sound");
        Self {
            latency,
            same: (0, 0),
            nils: 0,
            errors: BTreeMap::new(),
            moved: 0,
            asked: 0,
            slowest: Slowest::default(),
        }
    }
}

impl Tally {
    /// Counts an operation that was answered. [`settle`](Self::settle) must be called before anything is read.
    #[inline]
    pub fn done(&mut self, nanos: u64, nil: bool) {
        if nanos != self.same.0 {
            self.settle();
            self.same.0 = nanos;
        }
        self.same.1 += 1;
        self.nils += u64::from(nil);
    }

    /// Counts an operation with an error, whose code is the first word.
    pub fn failed(&mut self, text: &[u8]) {
        let kind = text.split(|b| *b == b' ').next().unwrap_or_default();
        self.count_error(&String::from_utf8_lossy(kind), 1);
    }

    /// Counts an operation that another node has to carry out: for good, or this once.
    pub const fn redirected(&mut self, once: bool) {
        if once { self.asked += 1 } else { self.moved += 1 }
    }

    /// Brings what was counted last into the distribution.
    pub fn settle(&mut self) {
        if self.same.1 > 0 {
            self.latency.saturating_record_n(self.same.0.max(1), self.same.1);
            self.same.1 = 0;
        }
    }

    fn count_error(&mut self, kind: &str, count: u64) {
        let full = self.errors.len() >= ERROR_KINDS_MAX && !self.errors.contains_key(kind);
        *self.errors.entry(if full { "other" } else { kind }.to_owned()).or_default() += count;
    }

    /// Adds what another one has counted.
    pub fn merge(&mut self, other: &Self) {
        self.latency.add(&other.latency).expect("both have the same bounds");
        self.nils += other.nils;
        self.moved += other.moved;
        self.asked += other.asked;
        other.slowest.iter().for_each(|timed| self.slowest.offer(timed));
        other.errors.iter().for_each(|(kind, count)| self.count_error(kind, *count));
    }

    /// Begins anew.
    pub fn clear(&mut self) {
        self.latency.reset();
        self.errors.clear();
        self.slowest = Slowest::default();
        (self.same, self.nils, self.moved, self.asked) = ((0, 0), 0, 0, 0);
    }

    /// Operations without an error.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.latency.len()
    }

    /// Operations that met a key that is not there.
    #[must_use]
    pub const fn nils(&self) -> u64 {
        self.nils
    }

    /// Operations with an error.
    #[must_use]
    pub fn errors(&self) -> u64 {
        self.errors.values().sum()
    }

    /// The same by code.
    #[must_use]
    pub const fn errors_by_kind(&self) -> &BTreeMap<String, u64> {
        &self.errors
    }

    /// Requests sent again because another node owns their slot (MOVED), and because one takes it over (ASK).
    #[must_use]
    pub const fn redirections(&self) -> (u64, u64) {
        (self.moved, self.asked)
    }

    /// The latency that a part of the operations keeps, in microseconds.
    #[must_use]
    pub fn micros(&self, quantile: f64) -> f64 {
        self.latency.value_at_quantile(quantile) as f64 / 1e3
    }

    /// The distribution of latencies, in nanoseconds.
    #[must_use]
    pub const fn latency(&self) -> &Histogram<u64> {
        &self.latency
    }
}
