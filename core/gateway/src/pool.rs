//! The memory that the gateways of a node share.
//!
//! A reservation is refused while the *other* reservations fill the pool, so one of any size fits when it is alone.
//! New requests are refused at half of the pool or earlier, so that the admitted ones can finish. Nothing waits for memory.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Semaphore;

/// A reservation up to this size is never refused. The limits on connections and calls bound their number.
const SMALL_BYTES_MAX: usize = 4 << 10;
/// The allocator takes a buffer of this size from the kernel, and the page faults cost more than encrypting it.
const SPARE_BYTES_MIN: usize = 128 << 10;
/// The unused buffers that a pool keeps beside its reservations.
const SPARES_MAX: usize = 4;
/// A small gRPC call takes about 4 KiB and is never refused. With this limit, such calls fill at most a quarter of the pool.
const POOL_BYTES_PER_CALL: usize = 16 << 10;
const CALLS_MAX: usize = 8192;

/// A number of bytes. Clones share them, also across threads.
#[derive(Clone)]
pub struct Pool(Arc<Shared>);

struct Shared {
    bytes_max: usize,
    /// New requests are refused from here on.
    admitted_bytes_max: usize,
    used: AtomicUsize,
    #[cfg_attr(not(feature = "grpc"), expect(dead_code, reason = "only gRPC has such calls"))]
    calls: Arc<Semaphore>,
    /// The oldest comes first.
    spares: Mutex<Vec<Vec<u8>>>,
}

/// Some bytes of a [`Pool`]. Dropping it returns them.
pub struct Reservation {
    pool: Pool,
    bytes: usize,
}

/// The pool has no room now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the memory of the gateways is in use. Try again, or raise the setting memory")]
pub struct Exhausted;

impl Pool {
    /// An unused pool.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self::at_least(bytes_max, 0)
    }

    /// A pool that admits as much as one of `bytes`, but has at least `least_bytes` for the admitted requests.
    #[must_use]
    pub fn at_least(bytes: usize, least_bytes: usize) -> Self {
        Self(Arc::new(Shared {
            bytes_max: bytes.max(least_bytes),
            admitted_bytes_max: bytes / 2,
            used: AtomicUsize::new(0),
            calls: Arc::new(Semaphore::new((bytes / POOL_BYTES_PER_CALL).min(CALLS_MAX))),
            spares: Mutex::default(),
        }))
    }

    /// Its size.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// The sum of its reservations.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.used.load(Relaxed)
    }

    /// The places for the unary gRPC calls of all threads. Many small calls thus keep out no larger request.
    #[cfg(feature = "grpc")]
    pub(crate) fn calls(&self) -> Arc<Semaphore> {
        self.0.calls.clone()
    }

    /// Reserves memory that the caller can do without.
    ///
    /// # Errors
    /// If the pool is full.
    pub fn reserve(&self, bytes: usize) -> Result<Reservation, Exhausted> {
        let mut reservation = self.charge(0);
        reservation.grow(bytes).map(|()| reservation)
    }

    /// Reserves memory for a step of an admitted request, which a refusal would waste.
    ///
    /// # Errors
    /// If the reservations fill the pool twice.
    pub fn overdraw(&self, bytes: usize) -> Result<Reservation, Exhausted> {
        let mut reservation = self.charge(0);
        reservation.grow_below(2 * self.bytes_max(), bytes).map(|()| reservation)
    }

    /// Counts memory that cannot be refused, such as the response to a write.
    #[must_use]
    pub fn charge(&self, bytes: usize) -> Reservation {
        let mut reservation = Reservation { pool: self.clone(), bytes: 0 };
        reservation.charge(bytes);
        reservation
    }

    /// An empty buffer for a chunk of an S3 transfer. It is a used one if possible.
    #[must_use]
    pub fn buffer(&self, capacity: usize) -> Vec<u8> {
        let mut spares = self.spares();
        let position = spares.iter().rposition(|spare| spare.capacity() == capacity);
        position.map_or_else(|| Vec::with_capacity(capacity), |at| spares.remove(at))
    }

    fn spares(&self) -> MutexGuard<'_, Vec<Vec<u8>>> {
        self.0.spares.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    /// Its size.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds bytes as [`Pool::reserve`] does.
    ///
    /// # Errors
    /// If the other reservations fill the pool.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.grow_below(self.pool.bytes_max(), bytes)
    }

    /// Adds bytes of a request that has not begun to run.
    pub(crate) fn admit(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.grow_below(self.pool.0.admitted_bytes_max, bytes)
    }

    /// Fails if the other reservations have filled the pool since this one was made.
    #[cfg(feature = "grpc")]
    pub(crate) fn check_room(&self) -> Result<(), Exhausted> {
        self.check_below(self.pool.bytes_max(), 0)
    }

    fn grow_below(&mut self, others_max: usize, bytes: usize) -> Result<(), Exhausted> {
        self.check_below(others_max, bytes).map(|()| self.charge(bytes))
    }

    fn check_below(&self, others_max: usize, bytes: usize) -> Result<(), Exhausted> {
        let fits = self.bytes + bytes <= SMALL_BYTES_MAX || self.pool.used() - self.bytes < others_max;
        if fits { Ok(()) } else { Err(Exhausted) }
    }

    /// Adds bytes as [`Pool::charge`] does.
    pub fn charge(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.pool.0.used.fetch_add(bytes, Relaxed);
    }

    /// Returns all its bytes.
    pub fn clear(&mut self) {
        self.pool.0.used.fetch_sub(std::mem::take(&mut self.bytes), Relaxed);
    }

    /// Keeps the reservation until the last clone of the bytes is dropped.
    #[must_use]
    pub(crate) fn attach(self, bytes: Bytes) -> Bytes {
        struct Owner(Bytes, #[expect(dead_code, reason = "it is only dropped")] Reservation);

        impl AsRef<[u8]> for Owner {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        Bytes::from_owner(Owner(bytes, self))
    }

    /// The same for a chunk, whose buffer then returns to [`Pool::buffer`].
    #[must_use]
    pub(crate) fn attach_chunk(self, chunk: Vec<u8>) -> Bytes {
        Bytes::from_owner(Chunk(chunk, self))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.clear();
    }
}

struct Chunk(Vec<u8>, Reservation);

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        if self.0.capacity() >= SPARE_BYTES_MIN {
            let mut spares = self.1.pool.spares();
            if spares.len() == SPARES_MAX {
                spares.remove(0);
            }
            self.0.clear();
            spares.push(std::mem::take(&mut self.0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buffers_of_the_last_chunks_are_used_again() {
        let pool = Pool::new(1 << 20);
        let chunks = [(); SPARES_MAX + 1].map(|()| pool.charge(1).attach_chunk(vec![1; SPARE_BYTES_MIN]));
        let last = chunks[SPARES_MAX].as_ptr();
        drop(chunks);
        assert_eq!((pool.spares().len(), pool.used()), (SPARES_MAX, 0));
        let buffer = pool.buffer(SPARE_BYTES_MIN);
        assert_eq!((buffer.as_ptr(), buffer.len(), pool.spares().len()), (last, 0, SPARES_MAX - 1));
    }

    #[test]
    fn half_of_a_pool_is_kept_for_the_requests_that_run() {
        let pool = Pool::new(1 << 20);
        let (mut first, mut second) = (pool.charge(0), pool.charge(0));
        assert_eq!((first.admit(1 << 19), second.admit(1 << 19)), (Ok(()), Err(Exhausted)));
        assert_eq!(second.grow(1 << 19), Ok(()));
        let _write = pool.overdraw(1 << 20).unwrap();
        assert_eq!(pool.overdraw(1 << 20).err(), Some(Exhausted));
    }

    #[test]
    fn the_least_size_of_a_pool_admits_no_further_requests() {
        let pool = Pool::at_least(1 << 20, 4 << 20);
        let _first = pool.charge(1 << 19);
        assert_eq!(pool.charge(0).admit(1 << 19), Err(Exhausted));
        let _read = pool.reserve(3 << 20).unwrap();
        assert!(pool.reserve(1 << 20).is_ok());
    }

    #[test]
    fn a_full_pool_admits_only_small_reservations_and_the_growth_of_the_one_that_fills_it() {
        let pool = Pool::new(1 << 20);
        let mut large = pool.reserve(2 << 20).unwrap();
        assert_eq!(pool.reserve(SMALL_BYTES_MAX + 1).err(), Some(Exhausted));
        let mut small = pool.reserve(SMALL_BYTES_MAX).unwrap();
        assert_eq!((small.grow(1), large.grow(1 << 20)), (Err(Exhausted), Ok(())));
        let part = large.attach(vec![0; 2].into()).slice(1..);
        assert_eq!(pool.used(), (3 << 20) + SMALL_BYTES_MAX);
        drop((part, small));
        assert_eq!(pool.used(), 0);
    }
}
