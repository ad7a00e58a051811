//! The memory that one core has reserved for its groups, and the `maxmemory` check.
//!
//! The turn reports usage after each iteration. A `follow_` method returns the new limit when the
//! reservation grew or shrank, and the turn passes that limit to the groups.
//!
//! Under `maxmemory`, the pool uses only a fraction of its reservation. The fraction
//! makes it fit into what the buffers and the requests leave. Writes are refused only if the requests alone
//! exceed the limit, because a refusal frees no fixed buffer.

use pinion_io::Mono;
use pinion_state::CoreId;

use super::memory_budget::{Budgets, Claimant, Reservation};
use super::usage::{Share, Usage};

/// The unit of [`Account::fraction`] is one such part.
const WHOLE: u64 = 1 << 16;
/// The pool of a core may always use this much.
const ROW_BYTES_MIN: u64 = 12 << 20;
/// The memory of requests counts in steps of this part of `maxmemory`, so that the limits change rarely.
const STEP_PART: u64 = 16;
/// A lower `maxmemory` refuses all writes, as in an empty Redis. Test suites provoke `OOM` that way.
const MAXMEMORY_MIN: u64 = 1 << 20;

/// Whether writes are refused while requests and replies hold `used_bytes`.
#[must_use]
pub const fn exceeds_maxmemory(maxmemory: u64, used_bytes: u64) -> bool {
    maxmemory > 0 && (used_bytes > maxmemory || maxmemory < MAXMEMORY_MIN)
}

/// The reservations of one core. The connections hold those for input and output.
pub struct Account {
    rows: Reservation,
    proposals: Reservation,
    /// The limit on proposals that the groups were given last.
    proposal_bytes_max: usize,
    claimant: Claimant,
    cores: u64,
    /// One core's share of the budget for rows.
    row_bytes: u64,
    /// The part of that reservation that `maxmemory` leaves usable.
    fraction: u64,
    /// This core's part of the memory that no flush or eviction frees.
    share: Share,
    /// Whether commands that may use more memory are rejected.
    pub out_of_memory: bool,
    /// The same for lack of disk space.
    pub out_of_space: bool,
}

impl Account {
    pub fn new(core: CoreId, cores: u16, budgets: &Budgets, usage: &Usage) -> Self {
        Self {
            rows: budgets.rows.reservation(),
            proposals: budgets.proposals.reservation(),
            proposal_bytes_max: budgets.proposals.reservation().bytes(),
            claimant: Claimant::new(&budgets.row_shares, core),
            cores: cores.into(),
            row_bytes: budgets.rows.fair_bytes(),
            fraction: WHOLE,
            share: usage.share(),
            out_of_memory: false,
            out_of_space: false,
        }
    }

    /// Compares the usage of the node with `maxmemory`. 0 means no limit. The fixed buffers take only from the rows.
    /// Returns whether the limit of the pool has changed.
    #[inline]
    pub fn follow_maxmemory(&mut self, maxmemory: u64, buffer_bytes: u64) -> bool {
        let mut fraction = WHOLE;
        self.out_of_memory = false;
        if maxmemory > 0 {
            let (used_bytes, step_bytes) = (self.share.of_all(), maxmemory.div_ceil(STEP_PART));
            self.out_of_memory = exceeds_maxmemory(maxmemory, used_bytes);
            let left_bytes = maxmemory.saturating_sub(buffer_bytes + used_bytes / step_bytes * step_bytes);
            // The last quarter covers one step, and a pool that exceeds its limit before a flush.
            let row_bytes = (left_bytes / 4 * 3 / self.cores).max(ROW_BYTES_MIN);
            if row_bytes < self.row_bytes {
                fraction = (row_bytes * WHOLE / self.row_bytes).max(1);
            }
        }
        std::mem::replace(&mut self.fraction, fraction) != fraction
    }

    /// The limit of this core's pool.
    pub const fn pool_bytes(&self) -> usize {
        (self.rows.bytes() as u64 * self.fraction / WHOLE) as usize
    }

    /// The reservation whose usable part is `bytes`.
    const fn reservation_for(&self, bytes: usize) -> usize {
        if self.fraction == WHOLE { bytes } else { (bytes as u64 * WHOLE).div_ceil(self.fraction) as usize }
    }

    /// Reports the bytes of this core that count against `maxmemory`, and its dirty rows.
    pub fn report_usage(&mut self, bytes: usize, dirty_bytes: usize) {
        self.share.follow(bytes as u64, dirty_bytes as u64);
    }

    /// `wanted_bytes` is the pool that the core could use.
    #[inline]
    pub fn follow_pool(&mut self, wanted_bytes: usize, spared_by_tib: u64, now: Mono) -> Option<usize> {
        self.claimant.follow(&mut self.rows, spared_by_tib, now);
        self.rows.follow(self.reservation_for(wanted_bytes)).then(|| self.pool_bytes())
    }

    /// While half of the reservation is free, the next turn's writes may use the overdraft. A large
    /// request is thus accepted whole, also if it has one batch for each group.
    pub fn follow_proposals(&mut self, bytes: usize) -> Option<usize> {
        self.proposals.follow(bytes);
        let reserved = self.proposals.bytes();
        let limit = reserved + if bytes <= reserved / 2 { self.proposals.overdraft_bytes() } else { 0 };
        (std::mem::replace(&mut self.proposal_bytes_max, limit) != limit).then_some(limit)
    }

    /// When the reservation of the pool must be reviewed next.
    pub fn next_deadline(&self) -> Option<Mono> {
        self.claimant.next_deadline(&self.rows)
    }
}

#[cfg(test)]
mod tests {
    use super::super::memory_budget::MemoryBudget;
    use super::*;

    #[test]
    fn rows_give_way_to_requests_before_writes_are_refused() {
        const MIB: usize = 1 << 20;
        let (budgets, usage) = (MemoryBudget::divide(4 << 30, 2).budgets(), Usage::default());
        let mut cores = [0, 1].map(|core| Account::new(CoreId(core), 2, &budgets, &usage));
        // Both cores want all they can get. Returns the sum of their limits in MiB.
        let mut settle = |maxmemory_mib: u64, request_mib: usize| {
            cores[0].report_usage(request_mib * MIB, 0);
            for turn in 0..200 {
                let core = &mut cores[turn % 2];
                core.follow_maxmemory(maxmemory_mib << 20, 16 << 20);
                core.follow_pool(core.pool_bytes(), 0, Mono(0));
            }
            let bytes: usize = cores.iter().map(Account::pool_bytes).sum();
            (bytes.div_ceil(MIB), cores[1].out_of_memory)
        };
        let unlimited = settle(0, 0);
        assert_eq!(settle(200, 0), (138, false));
        assert_eq!(settle(200, 100), (63, false));
        assert_eq!(settle(15, 0), (24, false), "the fixed buffers refuse no write");
        assert_eq!([settle(200, 190), settle(200, 201)], [(24, false), (24, true)]);
        assert_eq!([settle(4_096, 0), settle(0, 190)], [unlimited; 2]);
    }
}
