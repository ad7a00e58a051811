//! Runs the [workloads](pinion_simulator::workload) of the simulator on real servers.
#![expect(clippy::disallowed_methods, reason = "the clients run in real time")]

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use pinion_protocol::resp::reply::Value;
use pinion_simulator::Counts;
use pinion_simulator::workload::{Call, Kind, Workload, is_io_error};

use super::site::{REQUEST_TIMEOUT, START, Site};
use crate::client::Client;

/// The clients of each workload.
const CLIENTS: u64 = 6;
/// The longest pause between two operations of a client. It bounds the size of the history.
const PAUSE_MICROS_MAX: u64 = 20_000;
/// A client changes its node after at most this many operations.
const OPERATIONS_MAX: usize = 300;
const RECONNECT: Duration = Duration::from_millis(50);

struct Driver<'a> {
    site: &'a Site,
    nodes: Range<usize>,
    begun: Instant,
    workload: Mutex<Workload>,
}

/// Runs `work` while clients of `nodes` run every workload. The cluster must be healthy when `work` returns.
/// Returns the result of `work`, and that of [`Workload::check`] for each workload.
///
/// # Errors
/// The first anomaly, or the error of `work`.
///
/// # Panics
/// When a client or `work` panics.
pub fn run<T>(
    site: &Site,
    nodes: Range<usize>,
    seed: u64,
    work: impl FnOnce() -> Result<T, String>,
) -> Result<(T, Vec<(Kind, Counts)>), String> {
    let (begun, is_over) = (Instant::now(), &AtomicBool::new(false));
    let drivers = Kind::ALL.map(|kind| Driver {
        site,
        nodes: nodes.clone(),
        begun,
        workload: Mutex::new(Workload::new(kind, seed)),
    });
    let result = std::thread::scope(|scope| {
        let clients = drivers.iter().flat_map(|driver| (0..CLIENTS).map(move |_| driver)).zip(1_u64..);
        let clients: Vec<_> = clients
            .map(|(driver, number)| scope.spawn(move || driver.run_client(seed ^ number << 40, is_over)))
            .collect();
        let result = crate::cluster::stop_after(is_over, work);
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic")).and(result)
    })?;
    let counts = Kind::ALL.into_iter().zip(&drivers).map(|(kind, driver)| Ok((kind, driver.check()?)));
    Ok((result, counts.collect::<Result<_, String>>()?))
}

impl Driver<'_> {
    fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).expect("a run is shorter than centuries")
    }

    fn workload(&self) -> MutexGuard<'_, Workload> {
        self.workload.lock().expect("a client does not panic")
    }

    fn connect(&self, rng: &mut fastrand::Rng) -> Option<Client> {
        let client = self.site.connect(rng.usize(self.nodes.clone()), REQUEST_TIMEOUT);
        client.inspect_err(|_| std::thread::sleep(RECONNECT)).ok()
    }

    fn run_client(&self, seed: u64, is_over: &AtomicBool) -> Result<(), String> {
        let mut rng = fastrand::Rng::with_seed(seed);
        while !is_over.load(Ordering::Relaxed) {
            let Some(mut client) = self.connect(&mut rng) else { continue };
            // Replica reads are linearizable too, so every checker applies to them.
            if rng.bool() && client.call(&[b"PINION", b"READS", b"REPLICA"]).is_err() {
                continue;
            }
            for _ in 0..rng.usize(1..=OPERATIONS_MAX) {
                std::thread::sleep(Duration::from_micros(rng.u64(..PAUSE_MICROS_MAX)));
                let call = self.workload().begin(self.now());
                if !self.complete(&mut client, call)? || is_over.load(Ordering::Relaxed) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Runs a call and the calls that follow from it. Returns whether the connection is still usable.
    fn complete(&self, client: &mut Client, first: Call) -> Result<bool, String> {
        let mut next = Some(first);
        while let Some(Call { id, requests }) = next {
            client.push_bytes(&requests.bytes);
            let replies =
                client.flush().and_then(|()| (0..requests.replies).map(|_| client.reply()).collect());
            let Ok(replies): std::io::Result<Vec<Value>> = replies else { return Ok(false) };
            if replies.iter().any(is_io_error) {
                return Err(format!("a client was answered with {replies:?}"));
            }
            next = self.workload().resume(id, &replies, self.now())?;
        }
        Ok(true)
    }

    /// Reads the final state and checks the history.
    fn check(&self) -> Result<Counts, String> {
        let (mut rng, mut client) = (fastrand::Rng::with_seed(0), None);
        let mut deadline = Instant::now() + START;
        while Instant::now() < deadline {
            let Some(mut open) = client.take().or_else(|| self.connect(&mut rng)) else { continue };
            let (done, call) = {
                let mut workload = self.workload();
                (workload.done(), workload.audit(self.now()))
            };
            let Some(call) = call else { return self.workload().check() };
            if self.complete(&mut open, call)? && self.workload().done() > done {
                (client, deadline) = (Some(open), Instant::now() + START);
            } else {
                std::thread::sleep(RECONNECT);
            }
        }
        Err(format!("the final state cannot be read {START:?} after the last fault"))
    }
}
