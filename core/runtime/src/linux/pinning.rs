//! Lets a core leave its CPU while another process keeps using that CPU.
//!
//! Nearly every client waits for every core. So one core that shares its CPU, for example with a load generator, slows
//! the whole node, although the CPUs of its siblings have time to spare.

#![expect(clippy::disallowed_methods, reason = "the host reads a statistic of the kernel")]

use std::fs::File;
use std::os::unix::fs::FileExt;

use pinion_io::Mono;

/// A pinned core judges its CPU after this many milliseconds.
const LOOK_MS: u64 = 100;
/// It leaves if it was ready but not running for this share of the time, twice in a row.
const WAITED_PERCENT_MAX: u64 = 20;
/// It tries its own CPU again after this many milliseconds.
const AWAY_MS: u64 = 10_000;

/// The affinity of one core's thread.
pub(super) struct Pinning {
    own_cpu: usize,
    /// The CPUs of all cores of the node. The thread never uses another one.
    cpus: Vec<usize>,
    statistics: File,
    next_look: Mono,
    /// The last look, and the nanoseconds that the thread had waited by then. `None` while it is away.
    last: Option<(Mono, u64)>,
    was_crowded: bool,
}

impl Pinning {
    /// Call it on the core's thread. `None` if there is no other CPU, or the kernel does not count waits.
    pub fn new(own_cpu: usize, cpus: Vec<usize>) -> Option<Self> {
        let statistics = File::open("/proc/thread-self/schedstat").ok().filter(|_| cpus.len() > 1)?;
        Some(Self { own_cpu, cpus, statistics, next_look: Mono(0), last: None, was_crowded: false })
    }

    #[inline]
    pub fn follow(&mut self, now: Mono) {
        if now >= self.next_look
            && let Some(cpus) = self.judge(now, self.waited_nanos().unwrap_or(0))
        {
            // This fails only if the CPUs were taken from the process. The kernel has then moved the thread.
            let _ = affinity::set_thread_affinity(cpus);
        }
    }

    #[cold]
    fn waited_nanos(&self) -> Option<u64> {
        let mut text = [0; 64];
        let len = self.statistics.read_at(&mut text, 0).ok()?;
        str::from_utf8(&text[..len]).ok()?.split(' ').nth(1)?.parse().ok()
    }

    /// Returns the new affinity, if it changes.
    #[cold]
    fn judge(&mut self, now: Mono, waited_nanos: u64) -> Option<&[usize]> {
        self.next_look = now.plus_millis(LOOK_MS);
        let Some((since, before)) = self.last.replace((now, waited_nanos)) else {
            return Some(std::slice::from_ref(&self.own_cpu));
        };
        let is_crowded =
            waited_nanos.saturating_sub(before) > now.nanos_since(since) / 100 * WAITED_PERCENT_MAX;
        let leaves = std::mem::replace(&mut self.was_crowded, is_crowded) && is_crowded;
        leaves.then(|| {
            (self.last, self.next_look) = (None, now.plus_millis(AWAY_MS));
            &self.cpus[..]
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_leaves_a_crowded_cpu_and_returns() {
        let statistics = File::open("/dev/null").unwrap();
        let mut pinning = Pinning {
            own_cpu: 3,
            cpus: vec![2, 3],
            statistics,
            next_look: Mono(0),
            last: None,
            was_crowded: false,
        };
        let (own, all) = (Some(&[3][..]), Some(&[2, 3][..]));
        for (waited_ms, expected) in [
            (0, own),
            (50, None),
            (55, None),
            (90, None),
            (130, all),
            (4_000, own),
            (4_040, all),
            (4_050, own),
            (4_051, None),
        ] {
            assert_eq!(pinning.judge(pinning.next_look, waited_ms * 1_000_000), expected, "{waited_ms}");
        }
    }
}
