//! The long-running scripts of a node, so that a client of any core can kill them.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use pinion_protocol::resp::Encoder;

#[derive(Debug, Default)]
struct Counts {
    running: AtomicU64,
    kills: AtomicU64,
}

/// The counts of scripts, and those of functions. The cores of a node have clones of one.
#[derive(Clone, Debug, Default)]
pub struct Busy(Arc<[Counts; 2]>);

impl Busy {
    /// Counts a script or a function as running until the result is dropped.
    pub(super) fn enter(&self, is_function: bool) -> Running<'_> {
        let counts = &self.0[usize::from(is_function)];
        let kills = counts.kills.load(Relaxed);
        counts.running.fetch_add(1, Relaxed);
        Running { counts, kills }
    }

    /// SCRIPT KILL, or FUNCTION KILL.
    pub fn kill(&self, functions: bool, encoder: &mut Encoder<'_>) {
        let counts = &self.0[usize::from(functions)];
        if counts.running.load(Relaxed) == 0 {
            return encoder.error(b"NOTBUSY No scripts in execution right now.");
        }
        counts.kills.fetch_add(1, Relaxed);
        encoder.ok();
    }
}

pub(super) struct Running<'a> {
    counts: &'a Counts,
    kills: u64,
}

impl Running<'_> {
    pub fn is_killed(&self) -> bool {
        self.counts.kills.load(Relaxed) != self.kills
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.counts.running.fetch_sub(1, Relaxed);
    }
}
