//! A seeded host that keeps records in memory, for the tests of the protocols.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::time::Instant;

use crate::http::BODIES_BYTES_MAX;
use crate::pool::Pool;
use crate::store::{Error, Host, Range, Record, RequestStep, Signals, Store, stamped};

type Records = BTreeMap<(Vec<u8>, Vec<u8>), Vec<u8>>;

/// Several gateways that share it behave like those of several nodes.
pub struct Memory {
    records: RefCell<Records>,
    rng: RefCell<fastrand::Rng>,
    signals: Signals,
    pool: Pool,
    started: Instant,
    timestamp: Cell<u64>,
    /// How far its wall clock is behind the cluster's time.
    pub(crate) behind_ms: Cell<u64>,
    /// Whether the disk is down to its reserve.
    pub(crate) is_full: Cell<bool>,
    /// Unix time at its start.
    pub start_ms: Cell<u64>,
    /// How far its wall clock is ahead of the cluster's time.
    pub ahead_ms: Cell<u64>,
    /// A request takes up to this many milliseconds before it is executed, and as many after.
    pub latency_ms: Cell<u64>,
    /// The percentage of requests that fail. Half of the failed writes are applied.
    pub failure_percent: Cell<u8>,
    /// The requests so far.
    pub requests: Cell<u64>,
}

impl Memory {
    /// An empty host. It must be made inside a runtime, whose clock it follows.
    #[must_use]
    pub fn new(seed: u64) -> Rc<Self> {
        Rc::new(Self {
            records: RefCell::default(),
            rng: RefCell::new(fastrand::Rng::with_seed(seed)),
            signals: Signals::default(),
            pool: Pool::new(BODIES_BYTES_MAX),
            started: Instant::now(),
            timestamp: Cell::new(0),
            behind_ms: Cell::new(0),
            is_full: Cell::new(false),
            start_ms: Cell::new(1_900_000_000_000),
            ahead_ms: Cell::new(0),
            latency_ms: Cell::new(2),
            failure_percent: Cell::new(0),
            requests: Cell::new(0),
        })
    }

    /// A store over it.
    #[must_use]
    pub fn store(self: &Rc<Self>) -> Store {
        Store::new(self.clone())
    }

    /// The number of its records.
    #[must_use]
    pub fn records(&self) -> usize {
        self.records.borrow().len()
    }

    async fn delay(&self) {
        let millis = self.rng.borrow_mut().u64(..=self.latency_ms.get());
        if millis > 0 { self.sleep(millis).await } else { tokio::task::yield_now().await }
    }

    fn apply(&self, steps: &[RequestStep]) -> Result<Vec<Vec<Record>>, Error> {
        let (records, mut found, mut undo) = (&mut *self.records.borrow_mut(), Vec::new(), Vec::new());
        let set = |records: &mut Records, place, value| match value {
            Some(value) => records.insert(place, value),
            None => records.remove(&place),
        };
        let cluster_ms = self.now_ms() + self.behind_ms.get() - self.ahead_ms.get();
        self.timestamp.update(|last| (last + 1).max(cluster_ms << 16));
        for step in steps {
            match step {
                RequestStep::Read(range) => found.push(read(records, range)),
                RequestStep::Expect(range, expected) if read(records, range) == *expected => {}
                RequestStep::ExpectTime(unix_ms) if *unix_ms <= cluster_ms => {}
                RequestStep::Timestamp => found.push(vec![(stamped(b"", self.timestamp.get()), Vec::new())]),
                RequestStep::Append { key, name, value } => {
                    let place = (key.clone(), stamped(name, self.timestamp.get()));
                    undo.push((place.clone(), set(records, place, Some(value.clone()))));
                }
                RequestStep::Move(range, to) if !range.is_cut(&read(records, range)) => {
                    for (name, value) in read(records, range) {
                        for (key, value) in [(&range.key, None), (to, Some(value))] {
                            let place = (key.clone(), name.clone());
                            undo.push((place.clone(), set(records, place, value)));
                        }
                    }
                }
                RequestStep::Expect(..) | RequestStep::ExpectTime(_) | RequestStep::Move(..) => {
                    undo.into_iter().rev().for_each(|(place, value)| drop(set(records, place, value)));
                    return Err(Error::Conflict);
                }
                RequestStep::Write { key, name, value } => {
                    let place = (key.clone(), name.clone());
                    undo.push((place.clone(), set(records, place, value.clone())));
                }
            }
        }
        Ok(found)
    }
}

fn read(records: &Records, range: &Range) -> Vec<Record> {
    let from = (range.key.clone(), range.from.clone());
    let to = range
        .to
        .clone()
        .map_or_else(|| ([&range.key[..], &[0]].concat(), Vec::new()), |to| (range.key.clone(), to));
    let (mut rest, mut found, mut bytes) = (records.range(from.clone()..to.max(from)), Vec::new(), 0);
    while found.len() < range.count_max as usize
        && bytes < range.bytes_max as usize
        && let Some(((_, name), value)) = if range.is_reverse { rest.next_back() } else { rest.next() }
    {
        bytes += name.len() + value.len();
        found.push((name.clone(), value.clone()));
    }
    found
}

impl Host for Memory {
    fn execute<'a>(
        &'a self,
        steps: &'a [RequestStep],
    ) -> LocalBoxFuture<'a, Result<Vec<Vec<Record>>, Error>> {
        Box::pin(async move {
            self.requests.update(|requests| requests + 1);
            self.delay().await;
            let (fails, is_applied) = {
                let mut rng = self.rng.borrow_mut();
                (rng.u8(..100) < self.failure_percent.get(), rng.bool())
            };
            let writes = steps.iter().any(RequestStep::writes);
            let result = match (fails, writes && is_applied) {
                (false, _) => self.apply(steps),
                (true, true) => self.apply(steps).and(Err(Error::Unknown("an injected fault".to_owned()))),
                (true, false) => Err(Error::Unavailable("an injected fault".to_owned())),
            };
            self.delay().await;
            result
        })
    }

    fn check_room(&self) -> Result<(), Error> {
        if self.is_full.get() { Err(Error::Unavailable("the disk is full".to_owned())) } else { Ok(()) }
    }

    fn pool(&self) -> Pool {
        self.pool.clone()
    }

    fn now_ms(&self) -> u64 {
        self.start_ms.get() + self.started.elapsed().as_millis() as u64 - self.behind_ms.get()
    }

    fn random(&self) -> [u8; 16] {
        self.rng.borrow_mut().u128(..).to_le_bytes()
    }

    fn sleep(&self, millis: u64) -> LocalBoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(Duration::from_millis(millis)))
    }

    fn signal(&self, topic: &[u8]) {
        self.signals.deliver(topic);
    }

    fn signals(&self) -> &Signals {
        &self.signals
    }
}

/// Runs a test on virtual time.
#[cfg(test)]
pub(crate) fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    tokio::task::LocalSet::new().block_on(&runtime.expect("it needs no resources"), test)
}
