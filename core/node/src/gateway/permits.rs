//! Limits the connections of the gateways, and makes room for new ones.
//!
//! A connection needs a permit of its port, and a share of the memory that all ports have together.
//! While a new connection lacks either, the oldest connections are asked to close. So idle clients
//! cannot lock others out, and busy clients take turns. A protocol first finishes its running
//! requests, except those that only wait.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;
use tracing::warn;

/// If no connection has ended in this time, the next one is asked.
const ASK_INTERVAL: Duration = Duration::from_millis(2);

/// Becomes ready when a connection is asked to end.
pub(super) type Eviction = oneshot::Receiver<()>;

/// The memory for the connections of some ports.
pub(super) struct Memory {
    kib_max: u64,
    free_kib: Arc<Semaphore>,
    candidates: Mutex<Candidates>,
}

/// The connections that have not been asked to end, oldest first, each with the name of its port.
#[derive(Default)]
struct Candidates {
    by_serial: BTreeMap<u64, (&'static str, oneshot::Sender<()>)>,
    last_serial: u64,
}

/// The places of one port.
pub(super) struct Places {
    name: &'static str,
    free: Arc<Semaphore>,
    memory: Arc<Memory>,
    kib_each: u32,
}

/// The place of one connection. Dropping it frees the place.
pub(super) struct ConnectionPermit {
    serial: u64,
    memory: Arc<Memory>,
    _permits: [OwnedSemaphorePermit; 2],
}

impl Memory {
    pub fn new(bytes: u64) -> Arc<Self> {
        let (kib_max, candidates) = (bytes >> 10, Mutex::default());
        Arc::new(Self { kib_max, free_kib: Arc::new(Semaphore::new(kib_max as usize)), candidates })
    }

    fn candidates(&self) -> MutexGuard<'_, Candidates> {
        self.candidates.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the oldest connection of a port, or of any port, to end.
    fn evict(&self, port: Option<&str>) {
        let by_serial = &mut self.candidates().by_serial;
        let oldest = by_serial.extract_if(.., |_, (name, _)| port.is_none_or(|port| port == *name)).next();
        oldest.map(|(_, (_, eviction))| eviction.send(()));
    }
}

impl Places {
    /// If ports `share` the memory, each leaves an eighth of it. Slow requests on one port then keep out no other.
    pub fn new(
        name: &'static str,
        count_max: usize,
        memory: Arc<Memory>,
        bytes_each: u64,
        share: bool,
    ) -> Self {
        let (kib_each, kib_max) = (bytes_each >> 10, memory.kib_max);
        let own_kib = if share { kib_max / 8 * 7 } else { kib_max };
        let count = own_kib.checked_div(kib_each).map_or(count_max, |count| count_max.min(count as usize));
        Self { name, free: Arc::new(Semaphore::new(count)), memory, kib_each: kib_each as u32 }
    }

    /// Waits for a place. A port has one such call at a time, so the ports get memory in turn.
    pub async fn take(&self) -> (ConnectionPermit, Eviction) {
        let own = self.acquire(&self.free, 1, Some(self.name)).await;
        let shared = self.acquire(&self.memory.free_kib, self.kib_each, None).await;
        let (Candidates { by_serial, last_serial }, (sender, eviction)) =
            (&mut *self.memory.candidates(), oneshot::channel());
        *last_serial += 1;
        by_serial.insert(*last_serial, (self.name, sender));
        (
            ConnectionPermit { serial: *last_serial, memory: self.memory.clone(), _permits: [own, shared] },
            eviction,
        )
    }

    /// `port` has the connections that hold the permits. `None` means all ports.
    async fn acquire(
        &self,
        permits: &Arc<Semaphore>,
        count: u32,
        port: Option<&str>,
    ) -> OwnedSemaphorePermit {
        if let Ok(permit) = permits.clone().try_acquire_many_owned(count) {
            return permit;
        }
        warn!(
            "the {} port has reached its limit of connections, so the oldest are closed between their requests. \
             Use fewer, or raise memory, gateway-threads or the open file limit",
            self.name
        );
        let mut permit = std::pin::pin!(permits.clone().acquire_many_owned(count));
        loop {
            self.memory.evict(port);
            if let Ok(permit) = timeout(ASK_INTERVAL, &mut permit).await {
                return permit.expect("the semaphore is never closed");
            }
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.memory.candidates().by_serial.remove(&self.serial);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join;

    use super::*;

    fn run(test: impl Future<Output = ()>) {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(test);
    }

    /// Two ports that share the memory for 8 connections.
    fn ports() -> [Places; 2] {
        let memory = Memory::new(8 << 20);
        ["a", "b"].map(|name| Places::new(name, 100, memory.clone(), 1 << 20, true))
    }

    fn take(places: &Places, count: usize) -> Vec<(ConnectionPermit, Eviction)> {
        Vec::from_iter((0..count).map(|_| places.take().now_or_never().unwrap()))
    }

    async fn end_when_asked((_place, eviction): (ConnectionPermit, Eviction)) {
        eviction.await.unwrap();
    }

    #[test]
    fn a_new_connection_replaces_the_oldest_of_any_port_that_can_end() {
        run(async {
            let [first, second] = ports();
            let (mut older, _newer) = (take(&first, 6), take(&second, 2));
            let _taken = join(second.take(), end_when_asked(older.remove(1))).await;
            let asked = Vec::from_iter(older.iter_mut().map(|(_, eviction)| eviction.try_recv().is_ok()));
            assert!(asked[0] && !asked[4], "{asked:?}");
        });
    }

    #[test]
    fn a_port_whose_connections_never_end_leaves_memory_for_the_others() {
        run(async {
            let [first, second] = ports();
            let (mut other, mut busy) = (take(&second, 1), take(&first, 7));
            let mut waiting = std::pin::pin!(first.take());
            assert!(timeout(Duration::from_millis(50), &mut waiting).await.is_err());
            assert!(other[0].1.try_recv().is_err());
            other.clear();
            assert!(waiting.as_mut().now_or_never().is_none());
            other = take(&second, 1);
            let taken = join(waiting, end_when_asked(busy.remove(0))).await;
            drop((other, busy, taken));
            assert!(first.memory.candidates().by_serial.is_empty());
        });
    }
}
