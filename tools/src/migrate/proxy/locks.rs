//! Locks on sets of keys, granted in order of arrival.
//!
//! A claim waits for every earlier claim that conflicts with it, so there are no deadlocks and no
//! starvation. Keys are identified by hash, and a collision only causes a needless wait.

use std::sync::Mutex;
use std::thread::Thread;
use std::time::Instant;

use super::lock;

/// The keys that a thread wants to use.
#[derive(Default)]
pub struct Claim {
    pub reads: Vec<u64>,
    pub writes: Vec<u64>,
    /// It conflicts with every other claim.
    pub is_exclusive: bool,
}

impl Claim {
    pub fn exclusive() -> Self {
        Self { is_exclusive: true, ..Self::default() }
    }

    /// The hashes of `other` must be sorted.
    fn conflicts(&self, other: &Self) -> bool {
        let overlap = |own: &[u64], sorted: &[u64]| own.iter().any(|key| sorted.binary_search(key).is_ok());
        self.is_exclusive
            || other.is_exclusive
            || overlap(&self.writes, &other.writes)
            || overlap(&self.writes, &other.reads)
            || overlap(&self.reads, &other.writes)
    }
}

struct Holder {
    thread: Thread,
    claim: Claim,
    /// The earlier claims that conflict with this one.
    blockers: usize,
}

/// The claims in order of arrival. A thread has at most one.
#[derive(Default)]
pub struct Locks(Mutex<Vec<Holder>>);

/// Releases the claim of this thread when it is dropped.
pub struct Guard<'a>(&'a Locks);

impl Locks {
    pub fn acquire(&self, claim: Claim) -> Guard<'_> {
        self.acquire_until(claim, None).expect("there is no deadline")
    }

    /// Returns `None` if the claim is not granted before the deadline.
    pub fn acquire_until(&self, mut claim: Claim, deadline: Option<Instant>) -> Option<Guard<'_>> {
        claim.reads.sort_unstable();
        claim.writes.sort_unstable();
        let (thread, mut holders) = (std::thread::current(), lock(&self.0));
        let id = thread.id();
        let mut blockers = holders.iter().filter(|earlier| claim.conflicts(&earlier.claim)).count();
        holders.push(Holder { thread, claim, blockers });
        drop(holders);
        let guard = Guard(self);
        while blockers > 0 {
            match deadline {
                Some(deadline) => std::thread::park_timeout(deadline.checked_duration_since(Instant::now())?),
                None => std::thread::park(),
            }
            blockers = lock(&self.0).iter().find(|holder| holder.thread.id() == id)?.blockers;
        }
        Some(guard)
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        let (id, mut holders) = (std::thread::current().id(), lock(&self.0.0));
        let index = holders.iter().position(|holder| holder.thread.id() == id).expect("it holds a claim");
        let released = holders.remove(index).claim;
        for later in holders[index..].iter_mut().filter(|later| later.claim.conflicts(&released)) {
            later.blockers -= 1;
            if later.blockers == 0 {
                later.thread.unpark();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_conflicting_claims_wait() {
        let claim = |reads: &[u64], writes: &[u64]| Claim {
            reads: reads.to_vec(),
            writes: writes.to_vec(),
            is_exclusive: false,
        };
        let locks = Locks::default();
        let is_granted = |claim| {
            let try_now = || locks.acquire_until(claim, Some(Instant::now())).is_some();
            std::thread::scope(|scope| scope.spawn(try_now).join().unwrap())
        };
        let held = locks.acquire(claim(&[1], &[9, 2]));
        assert!(is_granted(claim(&[1], &[3])));
        assert!(!is_granted(claim(&[], &[1])));
        assert!(!is_granted(claim(&[9], &[])));
        assert!(!is_granted(claim(&[], &[2])));
        assert!(!is_granted(Claim::exclusive()));
        drop(held);
        assert!(is_granted(Claim::exclusive()), "claims that timed out left nothing behind");
    }
}
