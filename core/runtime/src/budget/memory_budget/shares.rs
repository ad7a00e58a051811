//! Assigns the chunks of the budget for rows to the cores where they save the most disk reads.
//!
//! Once per period, each core reports how many reads more memory would have saved it. If that is
//! over twice the figure of the core with the least need, it takes one chunk of that core's share.
//! Their [reservations](super::Reservation) follow. A need decays slowly, because a cache that has
//! just enough reports none, and would otherwise lose and regain a chunk in alternate periods.
//!
//! Invariant: the shares add up to the chunks of the pool.

use std::sync::{Arc, Mutex, PoisonError};

use pinion_io::Mono;
use pinion_state::CoreId;

use super::{Budget, Reservation};

const PERIOD_MILLIS: u64 = 1_000;
/// A smaller need is noise: so many reads in a period for a TiB are one for 16 MiB.
const NEED_MIN: u64 = 1 << 16;
/// A need loses this part in each period.
const FADING_PART: u64 = 16;

/// The shares of all cores. Clones are the same.
#[derive(Clone, Debug)]
pub struct Shares(Arc<Mutex<Vec<Share>>>);

#[derive(Clone, Copy, Debug, Default)]
struct Share {
    chunks: u64,
    need: u64,
}

impl Shares {
    /// Equal ones of `budget`.
    #[must_use]
    pub fn of(budget: &Budget, cores: usize) -> Self {
        Self(Arc::new(Mutex::new(vec![Share { chunks: budget.fair_chunks(), need: 0 }; cores])))
    }

    /// Answers the share of `core` from now on.
    fn tell(&self, core: usize, need: u64) -> Share {
        let mut shares = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = shares[core].need;
        shares[core].need = need.max(before - before.div_ceil(FADING_PART));
        let least = shares.iter_mut().filter(|share| share.chunks > 0).min_by_key(|share| share.need);
        if let Some(least) = least.filter(|least| least.need < need / 2 && need >= NEED_MIN) {
            least.chunks -= 1;
            shares[core].chunks += 1;
        }
        shares[core]
    }
}

/// A core's part in that.
#[derive(Debug)]
pub struct Claimant {
    shares: Shares,
    core: CoreId,
    /// When it told last, and what it had counted by then.
    told: (Mono, u64),
    has_need: bool,
}

impl Claimant {
    /// For `core`, which has one.
    #[must_use]
    pub fn new(shares: &Shares, core: CoreId) -> Self {
        Self { shares: shares.clone(), core, told: Default::default(), has_need: false }
    }

    /// Has `reservation` follow the share of this core; `spared` is `CacheMetrics::spared_by_tib`.
    #[inline]
    pub fn follow(&mut self, reservation: &mut Reservation, spared: u64, now: Mono) {
        let (told_at, before) = self.told;
        if reservation.is_shared() && now >= told_at.plus_millis(PERIOD_MILLIS) {
            self.told = (now, spared);
            let share = self.shares.tell(self.core.0.into(), spared.wrapping_sub(before));
            reservation.set_share(share.chunks);
            self.has_need = share.need > 0;
        }
    }

    /// When a core that sleeps must look whether it has to give something back, or let its need fade.
    #[must_use]
    pub fn next_deadline(&self, reservation: &Reservation) -> Option<Mono> {
        (self.has_need || reservation.is_above_floor()).then(|| self.told.0.plus_millis(PERIOD_MILLIS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_goes_to_the_core_where_it_spares_most_and_comes_back() {
        let budget = Budget::shared(64 << 20, 2);
        let (shares, mut now) = (Shares::of(&budget, 2), Mono::default());
        let mut cores = [0, 1].map(|core| (Claimant::new(&shares, CoreId(core)), budget.reservation(), 0));
        // Both caches are always full.
        let mut mib_after = |seconds: u64, needs: [u64; 2]| {
            for _ in 0..10 * seconds {
                now = now.plus_millis(100);
                for ((claimant, reservation, spared), need) in cores.iter_mut().zip(needs) {
                    *spared += 100 * need;
                    if need > 0 || claimant.next_deadline(reservation).is_some_and(|at| at <= now) {
                        claimant.follow(reservation, *spared, now);
                        reservation.follow(reservation.bytes());
                    }
                }
                assert!(
                    cores.iter().map(|(_, reservation, _)| reservation.bytes()).sum::<usize>() <= 64 << 20
                );
            }
            cores.each_ref().map(|(_, reservation, _)| reservation.bytes() >> 20)
        };
        let even = mib_after(60, [1_000, 1_500]);
        assert!(even[0].abs_diff(even[1]) <= 2, "{even:?}");
        assert_eq!(mib_after(10, [1_000, 0]), even, "a need is remembered");
        assert_eq!(mib_after(60, [1_000, 0]), [48, 16], "who sleeps keeps its floor");
        assert_eq!(mib_after(60, [1_000, 3_000]), [16, 48]);
        assert_eq!(mib_after(600, [10, 0]), [16, 48], "a read now and then moves nothing");
    }
}
