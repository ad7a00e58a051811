//! Moves the pure part of a heavy command to an idle core.
//!
//! That part is a fold: a *step* function adds owned items to an owned state. The command reads
//! the items on its own core, and writes the result there. A step sees no `Tx`, tree or clock.
//!
//! | invariant | reason |
//! |---|---|
//! | steps count no rows, and cannot fail | replicas fold at different times (T12) |
//! | an item waits only while it cannot exceed a limit | a limit is met at the same item on all replicas |
//! | items wait only while a sibling is idle and memory allows | otherwise the owner folds each at once |

use super::gradual::Gradual;
use super::{Done, Reservation, Source, Tx};
use crate::limits::{OFFLOAD_HELD_BYTES_MAX, OFFLOAD_STEP_BYTES};

/// Adds an item to a state. Returns the bytes by which the state has grown, if the command counts them.
pub(crate) trait Step<S, I>: Fn(&mut S, I) -> isize + Copy + Send + 'static {}

impl<S, I, F: Fn(&mut S, I) -> isize + Copy + Send + 'static> Step<S, I> for F {}

/// Items that wait to be folded in one job.
pub(crate) struct Backlog<I: 'static> {
    /// Each item with its size.
    items: Gradual<Vec<(I, usize)>>,
    bytes: usize,
    /// A fold of fewer bytes is not worth a job.
    heavy_bytes: usize,
    /// `None` if no item may wait.
    reservation: Option<Reservation>,
}

impl Tx {
    fn may_offload(&self) -> bool {
        self.context.lanes.is_parallel()
            && !matches!(self.source, Source::Remote(_))
            && self.tree().has_idle_sibling()
    }

    /// Creates an empty backlog, which is offloaded if it reaches `heavy_bytes`.
    pub fn backlog<I: 'static>(&self, heavy_bytes: usize) -> Backlog<I> {
        let reservation = self.may_offload().then(|| self.reserve_backlog());
        Backlog { items: self.gradual(), bytes: 0, heavy_bytes, reservation }
    }

    fn reserve_backlog(&self) -> Reservation {
        self.context.lookups.backlog_pool.reserve(usize::MAX)
    }

    /// Folds items, each given with its size, into `state`. Returns the sum of the steps' results.
    /// A heavy fold is offloaded if a sibling is idle. Any other fold runs here, paced.
    pub async fn fold<S: Default + Send + 'static, I>(
        &mut self,
        is_heavy: bool,
        state: &mut S,
        mut items: impl Iterator<Item = (I, usize)> + Send + 'static,
        step: impl Step<S, I>,
    ) -> Done<isize> {
        let mut growth = 0;
        // Returns the growth after the last item.
        let mut advance = move |state: &mut S| {
            let mut bytes = 0;
            while bytes < OFFLOAD_STEP_BYTES {
                let Some((item, item_bytes)) = items.next() else { return Some(growth) };
                growth += step(state, item);
                bytes += item_bytes;
            }
            None
        };
        if is_heavy && self.may_offload() {
            self.need_task()?;
            let mut owned = std::mem::take(state);
            let job = move || advance(&mut owned).map(|growth| (std::mem::take(&mut owned), growth));
            let (folded, growth) = Box::pin(self.tree().offload(job)).await;
            *state = folded;
            return Ok(growth);
        }
        loop {
            if let Some(growth) = advance(state) {
                return Ok(growth);
            }
            if !matches!(self.source, Source::Memory(_)) {
                self.context.spawner.pace().await;
            }
        }
    }
}

impl<I: Send + 'static> Backlog<I> {
    /// Reserves memory for an input. If it returns false, the caller must fold the input itself.
    pub fn admit(&mut self, tx: &Tx, bytes: usize) -> Done<bool> {
        let Some(reservation) = &mut self.reservation else { return Ok(false) };
        if self.bytes + bytes >= self.heavy_bytes {
            tx.need_task()?;
        }
        Ok(tx.context.lookups.backlog_pool.held_bytes() < OFFLOAD_HELD_BYTES_MAX && reservation.grow(bytes))
    }

    /// Adds an input that was admitted.
    pub fn push(&mut self, item: I, bytes: usize) {
        self.items.push((item, bytes));
        self.bytes += bytes;
    }

    /// Folds an item after all earlier ones, now or in a later call. Returns the growth of the state
    /// in this call. The item must add at most `bytes`, and `room_bytes` is what the state may still
    /// grow before the command fails.
    pub async fn add<S: Default + Send + 'static>(
        &mut self,
        tx: &mut Tx,
        (state, room_bytes): (&mut S, usize),
        (item, bytes): (I, usize),
        step: impl Step<S, I>,
    ) -> Done<isize> {
        if self.bytes + bytes <= room_bytes && self.admit(tx, bytes)? {
            self.push(item, bytes);
            return Ok(0);
        }
        let growth = if self.items.is_empty() { 0 } else { Box::pin(self.finish(tx, state, step)).await? };
        Ok(growth + step(state, item))
    }

    /// Folds the waiting items in their order, and returns the growth of the state.
    pub async fn finish<S: Default + Send + 'static>(
        &mut self,
        tx: &mut Tx,
        state: &mut S,
        step: impl Step<S, I>,
    ) -> Done<isize> {
        let (mut items, bytes) = (std::mem::take(&mut *self.items), std::mem::take(&mut self.bytes));
        if pinion_io::planted::is("offloaded-items-reversed") {
            items.reverse();
        }
        let growth = tx.fold(bytes >= self.heavy_bytes, state, items.into_iter(), step).await;
        self.reservation = self.reservation.take().map(|_| tx.reserve_backlog());
        growth
    }
}
