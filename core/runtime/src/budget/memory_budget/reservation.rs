//! One core's reservation of a budget: a guaranteed floor, plus chunks from the node's pool.
//!
//! ```text
//! budget                = floors of all cores + chunks of the pool
//! reservation of a core = its floor + the chunks it holds
//! ```
//!
//! So the reservations never exceed the budget, and no core starves. A core that is alone under
//! load may use half of its siblings' shares. Idle chunks return to the pool. When a sibling finds
//! no free chunk, a core above its share releases one even if it is in use, because a cache is
//! never idle. Shares are equal, except [those of the rows](super::Shares).

use super::overdraft::{Loan, OVERDRAFT_BYTES_MAX, Overdraft};
use super::pool::Pool;
use super::sync::Arc;

/// The pool gets this many parts of a budget, out of [`PARTS`].
const POOL_PARTS: u64 = 1;
/// See [`POOL_PARTS`].
const PARTS: u64 = 2;
/// The pool has this many chunks for each core, so that one is small against a core's floor.
const CHUNKS_PER_CORE: u64 = 16;

/// One budget of the node, from which cores reserve memory. Clones share the same budget.
#[derive(Clone, Debug)]
pub struct Budget {
    pool: Arc<Pool>,
    floor_bytes: u64,
    chunk_bytes: u64,
    /// Chunks of all.
    pool_chunks: u64,
    /// Chunks of each core when all want as many as they can get.
    fair_chunks: u64,
    overdraft: Option<Overdraft>,
}

impl Budget {
    /// A budget of `bytes` for `cores` cores.
    #[must_use]
    pub fn shared(bytes: u64, cores: u64) -> Self {
        if cores <= 1 {
            return Self::fixed(bytes);
        }
        let chunk_bytes = bytes * POOL_PARTS / PARTS / (cores * CHUNKS_PER_CORE);
        let chunks = cores * CHUNKS_PER_CORE;
        let floor_bytes = (bytes - chunks * chunk_bytes) / cores;
        Self {
            pool: Pool::new(chunks),
            floor_bytes,
            chunk_bytes,
            pool_chunks: chunks,
            fair_chunks: CHUNKS_PER_CORE,
            overdraft: None,
        }
    }

    /// A budget for a single core, without a shared pool.
    #[must_use]
    pub fn fixed(bytes: u64) -> Self {
        Self {
            pool: Pool::new(0),
            floor_bytes: bytes,
            chunk_bytes: 1,
            pool_chunks: 0,
            fair_chunks: 0,
            overdraft: None,
        }
    }

    /// The same budget, which one large request or reply at a time may exceed.
    #[must_use]
    pub fn with_overdraft(self) -> Self {
        Self { overdraft: Some(Overdraft::default()), ..self }
    }

    /// A core's reservation of this budget, which starts at its floor.
    #[must_use]
    pub fn reservation(&self) -> Reservation {
        Reservation { budget: self.clone(), chunks: 0, share: self.fair_chunks, wants: false }
    }

    /// The bytes of each core when all want as many as they can get.
    pub const fn fair_bytes(&self) -> u64 {
        self.floor_bytes + self.fair_chunks * self.chunk_bytes
    }

    /// An equal share of the pool.
    pub(super) const fn fair_chunks(&self) -> u64 {
        self.fair_chunks
    }
}

/// What a core may use now. Dropped, its chunks go back.
#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    chunks: u64,
    /// Chunks that it keeps, or gets, whoever else wants them.
    share: u64,
    /// Whether the pool was told that this core wants more.
    wants: bool,
}

impl Reservation {
    /// Bytes that may be used.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        (self.budget.floor_bytes + self.chunks * self.budget.chunk_bytes) as usize
    }

    /// Bytes that might be used if no sibling used more than its floor.
    #[must_use]
    pub const fn bytes_max(&self) -> usize {
        (self.budget.floor_bytes + self.budget.pool_chunks * self.budget.chunk_bytes) as usize
    }

    /// Bytes that might be used with all that is free at this moment.
    #[must_use]
    pub fn bytes_in_reach(&self) -> usize {
        self.bytes() + (self.budget.pool.free() * self.budget.chunk_bytes) as usize
    }

    /// The bytes by which the budget may be exceeded.
    pub const fn overdraft_bytes(&self) -> usize {
        if self.budget.overdraft.is_some() { OVERDRAFT_BYTES_MAX } else { 0 }
    }

    /// Takes the overdraft of the budget, if it has one and that is free.
    pub fn take_overdraft(&self) -> Option<Loan> {
        self.budget.overdraft.as_ref()?.take()
    }

    /// Whether there is a pool.
    pub(super) const fn is_shared(&self) -> bool {
        self.budget.pool_chunks > 0
    }

    pub(super) const fn set_share(&mut self, chunks: u64) {
        self.share = chunks;
    }

    /// Whether some of it is of the pool.
    #[must_use]
    pub const fn is_above_floor(&self) -> bool {
        self.chunks > 0
    }

    /// Whether `bytes` may be used. Reserves the missing amount, as far as it is free.
    pub fn reach(&mut self, bytes: usize) -> bool {
        let Budget { pool, chunk_bytes, .. } = &self.budget;
        if bytes > self.bytes() && (self.chunks < self.share || !pool.is_wanted()) {
            let missing = (bytes - self.bytes()) as u64;
            self.chunks += pool.take(missing.div_ceil(*chunk_bytes));
        }
        let reached = bytes <= self.bytes();
        self.want(!reached && self.chunks < self.share);
        reached
    }

    /// Reserves one chunk more than `used` bytes need, gives back what lies beyond, and one more
    /// when a sibling wants it and this core has more than its share. Call it once a turn. Answers
    /// whether [`Reservation::bytes`] has changed.
    pub fn follow(&mut self, used: usize) -> bool {
        if !self.is_shared() {
            return false;
        }
        let before = self.chunks;
        let Budget { floor_bytes, chunk_bytes, .. } = self.budget;
        let needed = used as u64 + chunk_bytes;
        self.reach(needed as usize);
        let mut keep = needed.saturating_sub(floor_bytes).div_ceil(chunk_bytes);
        if self.chunks > self.share && self.budget.pool.is_wanted() {
            keep = keep.min(self.chunks - 1);
        }
        self.give_all_but(keep);
        self.chunks != before
    }

    fn give_all_but(&mut self, keep: u64) {
        if keep < self.chunks {
            self.budget.pool.give(self.chunks - keep);
            self.chunks = keep;
        }
    }

    fn want(&mut self, wants: bool) {
        if std::mem::replace(&mut self.wants, wants) != wants {
            self.budget.pool.want(wants);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.give_all_but(0);
        self.want(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// O1: whatever cores ask for, their reservations stay within the budget, and each always has
    /// its floor.
    #[test]
    fn reservations_stay_within_the_budget() {
        for seed in 0..50 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (cores, line) = (rng.u64(1..5), rng.u64(1 << 20..1 << 30));
            let budget = Budget::shared(line, cores);
            let mut reservations: Vec<Reservation> = (0..cores).map(|_| budget.reservation()).collect();
            let floor = reservations[0].bytes();
            assert!(floor as u64 >= line / 2 / cores);
            for _ in 0..500 {
                let reservation = rng.usize(..reservations.len());
                let used = rng.usize(..line as usize);
                if rng.bool() {
                    reservations[reservation].reach(used);
                } else {
                    reservations[reservation].follow(used);
                }
                let sum: usize = reservations.iter().map(Reservation::bytes).sum();
                assert!(sum as u64 <= line, "seed {seed}: {sum} of {line}");
                assert!(reservations.iter().all(|reservation| reservation.bytes() >= floor));
            }
        }
    }

    /// A core alone has half of what was meant for the others; when they come, it gives back until all are equal.
    #[test]
    fn idle_budget_is_used_and_returned_when_siblings_want_it() {
        let budget = Budget::shared(64 << 20, 2);
        let (mut first, mut second) = (budget.reservation(), budget.reservation());
        assert!(first.reach(48 << 20) && !first.reach(49 << 20));
        for _ in 0..100 {
            second.follow(40 << 20);
            first.follow(48 << 20);
        }
        assert_eq!((first.bytes(), second.bytes()), (32 << 20, 32 << 20));
        first.follow(0);
        assert!(second.reach(48 << 20), "what is idle is free");
        drop(second);
        assert!(first.reach(48 << 20));
    }
}
