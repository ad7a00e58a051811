//! The rate limit for each kind of log line. A kind is one call site.
//!
//! Any thread can check the limit without blocking, because each kind has a slot in a small table
//! of numbers.

use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, AtomicU64, Ordering};

use tracing::Metadata;

/// Lines of one kind in one window, at most.
pub const LINES_MAX: u64 = 20;
/// How long a window is.
pub const WINDOW_MILLIS: u64 = 10_000;
/// Kinds that are told apart; all others share the last place.
pub const KINDS_MAX: usize = 256;

/// Lines of a window, in the lower half of the word of a kind; the upper half is the window's number.
const COUNT_BITS: u32 = 32;

#[derive(Debug, Default)]
struct Kind {
    /// Compared only; null: nothing yet.
    of: AtomicPtr<Metadata<'static>>,
    /// The window of its last line, and how many came in it.
    window: AtomicU64,
    /// Lines that were not written and not told yet.
    suppressed: AtomicU64,
}

/// The kinds that were seen, in the order of their first line.
#[derive(Debug)]
pub struct Limits(Vec<Kind>);

impl Default for Limits {
    fn default() -> Self {
        Self((0..KINDS_MAX).map(|_| Kind::default()).collect())
    }
}

impl Limits {
    /// The place of a kind.
    pub fn place(&self, of: &'static Metadata<'static>) -> usize {
        let of = std::ptr::from_ref(of).cast_mut();
        let is_its = |kind: &Kind| {
            let before = kind.of.compare_exchange(null_mut(), of, Ordering::Relaxed, Ordering::Relaxed);
            before.map_or_else(|there| there == of, |_| true)
        };
        self.0.iter().position(is_its).unwrap_or(KINDS_MAX - 1)
    }

    /// Whether a line of the kind at `place` is written at `millis`; if not, it is counted.
    pub fn admits(&self, place: usize, millis: u64) -> bool {
        let kind = &self.0[place];
        let now = millis / WINDOW_MILLIS;
        let next = |word: u64| if word >> COUNT_BITS == now { word + 1 } else { now << COUNT_BITS | 1 };
        let before = kind.window.try_update(Ordering::Relaxed, Ordering::Relaxed, |word| Some(next(word)));
        let count = next(before.expect("it always changes")) & ((1 << COUNT_BITS) - 1);
        if count > LINES_MAX {
            kind.suppressed.fetch_add(1, Ordering::Relaxed);
        }
        count <= LINES_MAX
    }

    /// Takes the places of which lines were suppressed in windows that are over at `millis`, with their number.
    pub fn take_suppressed(&self, millis: u64) -> Vec<(usize, u64)> {
        let now = millis / WINDOW_MILLIS;
        let over = |kind: &Kind| kind.window.load(Ordering::Relaxed) >> COUNT_BITS != now;
        let seen =
            self.0.iter().enumerate().take_while(|(_, kind)| !kind.of.load(Ordering::Relaxed).is_null());
        let taken = seen.filter(|(_, kind)| over(kind));
        let taken = taken.map(|(place, kind)| (place, kind.suppressed.swap(0, Ordering::Relaxed)));
        taken.filter(|(_, count)| *count > 0).collect()
    }
}
