//! The memory that one core has reserved for its groups, and the `maxmemory` check.
//!
//! The turn reports usage after each iteration. A `follow_` method returns the new limit when the
//! reservation grew or shrank, and the turn passes that limit to the groups.

use pinion_shard::CoreId;
use pinion_wal::Mono;

use super::ledger::{Budgets, Claimant, Lease};
use super::usage::{Share, Usage};

/// The reservations of one core. The connections hold those for input and output.
pub struct Account {
    cache: Lease,
    memtables: Lease,
    proposals: Lease,
    /// The limit on proposals that the groups were given last.
    proposal_bytes_max: usize,
    cache_claimant: Claimant,
    /// This core's part of the total that `maxmemory` limits.
    share: Share,
    /// Whether commands that may use more memory are rejected.
    pub out_of_memory: bool,
    /// The same for lack of disk space.
    pub out_of_space: bool,
}

impl Account {
    pub fn new(core: CoreId, budgets: &Budgets, usage: &Usage) -> Self {
        Self {
            cache: budgets.cache.lease(),
            memtables: budgets.memtables.lease(),
            proposals: budgets.proposals.lease(),
            proposal_bytes_max: budgets.proposals.lease().bytes(),
            cache_claimant: Claimant::new(&budgets.cache_shares, core),
            share: usage.share(),
            out_of_memory: false,
            out_of_space: false,
        }
    }

    /// Compares the usage of the node, plus its fixed buffers, with `maxmemory`. 0 means no limit.
    pub fn check_maxmemory(&mut self, maxmemory: u64, buffer_bytes: u64) {
        self.out_of_memory = maxmemory > 0 && buffer_bytes + self.share.of_all() > maxmemory;
    }

    /// Reports the bytes of this core that count against `maxmemory`.
    pub fn report_usage(&mut self, bytes: usize) {
        self.share.follow(bytes as u64);
    }

    pub fn follow_memtables(&mut self, bytes: usize) -> Option<usize> {
        // The write throttle starts in the last quarter of the limit. Reserve enough that this
        // happens only when the node has no memory left.
        self.memtables.follow(bytes / 3 * 4).then(|| self.memtables.bytes())
    }

    pub fn follow_cache(&mut self, bytes: usize, spared_by_tib: u64, now: Mono) -> Option<usize> {
        self.cache_claimant.follow(&mut self.cache, spared_by_tib, now);
        self.cache.follow(bytes).then(|| self.cache.bytes())
    }

    /// While half of the reservation is free, the next turn's writes may use the overdraft. A large
    /// request is thus accepted whole, also if it has one batch for each group.
    pub fn follow_proposals(&mut self, bytes: usize) -> Option<usize> {
        self.proposals.follow(bytes);
        let reserved = self.proposals.bytes();
        let limit = reserved + if bytes <= reserved / 2 { self.proposals.overdraft_bytes() } else { 0 };
        (std::mem::replace(&mut self.proposal_bytes_max, limit) != limit).then_some(limit)
    }

    /// When the cache reservation must be reviewed next.
    pub fn next_deadline(&self) -> Option<Mono> {
        self.cache_claimant.next_deadline(&self.cache)
    }
}
