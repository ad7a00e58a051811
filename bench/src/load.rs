//! A load generator for the Redis protocol, with many connections and one thread per core.
//!
//! * Closed loop: each connection sends `pipeline` operations, and waits for all replies before it
//!   sends more. The result is the rate. Latency counts from just before the requests are written.
//! * Open loop (`--rate`): a [schedule] fixes when each request is due, whatever the server does.
//!   Latency counts from that time, so that a server cannot hide its stalls.
//! * Cluster mode: each connection becomes a client with a [connection to each owner](cluster) of
//!   slots.
//!
//! Requests come from a [mix] of templates, keys from a [chooser](keys), and lengths from [values].
//! Each thread has its own random streams, which derive from the seed.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a client has its own clock, files and sockets"
)]

mod check;
mod cluster;
mod connection;
mod driver;
#[cfg(test)]
pub(crate) mod fake;
pub mod inquiry;
pub mod keys;
pub mod mix;
pub mod options;
mod outputs;
mod reply;
mod report;
pub mod schedule;
mod secure;
pub mod tally;
#[cfg(test)]
mod tests;
pub mod timeline;
pub(crate) mod timing;
pub mod value;
pub mod values;

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use cluster::Topology;
use driver::Driver;
use keys::KeyCount;
pub use options::{ADDRESS, Operation, Options};
pub use outputs::{Outputs, write_file};
pub use report::Report;
pub use schedule::Pace;
pub use timeline::Progress;
use timeline::{Exchange, Submitter};

/// Requests a connection of a preload has under way.
const PRELOAD_PIPELINE: u32 = 64;

/// Why a load could not be run to its end.
#[derive(Debug)]
pub enum LoadError {
    /// The server could not be reached, or closed a connection.
    Connection(String, std::io::Error),
    /// The reply is not of the protocol.
    Protocol(String),
    /// The options contradict each other.
    Options(String),
    /// A file of figures could not be written.
    Output(String, std::io::Error),
    /// Another thread has failed, which says why.
    Stopped,
}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        use std::io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, TimedOut, UnexpectedEof};
        match self {
            Self::Connection(what, error)
                if matches!(error.kind(), UnexpectedEof | BrokenPipe | ConnectionReset) =>
            {
                write!(f, "{what}: the server closed the connection; did it end?")
            }
            Self::Connection(what, error) if error.kind() == ConnectionRefused => {
                write!(
                    f,
                    "{what}: {error}; does a server listen there? Give --address HOST:PORT or --socket PATH"
                )
            }
            Self::Connection(what, error) if error.kind() == TimedOut => {
                write!(f, "{what}: none came; the server, or the way to it, stands still")
            }
            Self::Connection(what, error) | Self::Output(what, error) => {
                let described = pinion_protocol::tls::describe_io(error);
                write!(f, "{what}: {}", described.unwrap_or_else(|| error.to_string()))
            }
            Self::Protocol(what) => write!(f, "the server's reply is not RESP: {what}"),
            Self::Options(what) => f.write_str(what),
            Self::Stopped => f.write_str("another part of the load has failed"),
        }
    }
}

/// Runs the load and reports its figures.
///
/// # Errors
/// When the options contradict each other, a connection fails or is closed, or a reply is not of the protocol. Error
/// replies are counted by their code, not fatal.
pub fn run(options: &Options) -> Result<Report, LoadError> {
    options.check()?;
    if options.preload {
        preload(options)?;
    }
    run_threads(options)
}

/// SETs every key once.
///
/// # Errors
/// Those of [`run`], and when the server refuses a value.
pub(crate) fn preload(options: &Options) -> Result<(), LoadError> {
    let mut fill = options.clone();
    (fill.operation, fill.mix, fill.preset, fill.rate) = (Operation::Fill, None, None, None);
    (fill.pipeline, fill.warm_up_seconds, fill.requests) = (PRELOAD_PIPELINE, 0.0, None);
    (fill.progress, fill.is_unordered) = (Progress::Never, true);
    fill.command.clear();
    (fill.near, fill.connections) = (false, fill.connections.max(fill.threads()));
    let report = run_threads(&fill)?;
    if report.errors() > 0 {
        return Err(LoadError::Options(format!("the server refused values of the preload: {report}")));
    }
    Ok(())
}

fn run_threads(options: &Options) -> Result<Report, LoadError> {
    let count = KeyCount::new(AtomicU64::new(options.keys));
    let threads = options.threads() as usize;
    let topology = options.cluster.then(|| Topology::ask(options)).transpose()?;
    let exchange = Exchange::default();
    let (parts, gathered) = std::sync::mpsc::channel();
    let (wrong, refreshes) = std::sync::mpsc::channel();
    // All are connected before any begins.
    let drivers = (0..threads).map(|thread| {
        let desk = Submitter { thread, exchange: &exchange, sender: parts.clone() };
        let cluster = topology.as_ref().map(|topology| (topology, wrong.clone()));
        Driver::connect(options, desk, &count, cluster)
    });
    let drivers = drivers.collect::<Result<Vec<_>, _>>()?;
    // Who receives ends when the last thread has.
    drop((parts, wrong));
    let (outcomes, tally, seconds) = std::thread::scope(|scope| {
        let threads: Vec<_> = drivers
            .into_iter()
            .enumerate()
            .map(|(thread, driver)| {
                let exchange = &exchange;
                scope.spawn(move || {
                    let outcome = run_thread(options, thread, driver);
                    if outcome.is_err() {
                        exchange.fail();
                    }
                    outcome
                })
            })
            .collect();
        if let Some(topology) = &topology {
            scope.spawn(move || topology.refresh(refreshes));
        }
        let (tally, seconds) = timeline::gather(&gathered, &exchange, threads.len(), options.progress);
        let outcomes: Vec<_> =
            threads.into_iter().map(|thread| thread.join().expect("a thread of the load panicked")).collect();
        (outcomes, tally, seconds)
    });
    let (mut took, mut cpu, mut stopped) = (Duration::ZERO, Duration::ZERO, false);
    for outcome in outcomes {
        match outcome {
            Ok((of_thread, cpu_of_thread)) => {
                took = took.max(of_thread);
                cpu += cpu_of_thread;
            }
            Err(LoadError::Stopped) => stopped = true,
            Err(error) => return Err(error),
        }
    }
    if stopped { Err(LoadError::Stopped) } else { Ok(Report::new(options, tally, seconds, took, cpu)) }
}

fn run_thread(
    options: &Options,
    thread: usize,
    driver: Driver<'_>,
) -> Result<(Duration, Duration), LoadError> {
    if let Some(cpus) = &options.cpus {
        crate::cpus::pin(&cpus.0[thread..=thread]).map_err(|e| LoadError::Options(format!("--cpus: {e}")))?;
    }
    if options.nice > 0 {
        // Of this thread alone: Linux knows no niceness of a process.
        rustix::process::setpriority_process(None, options.nice)
            .map_err(|e| LoadError::Options(format!("--nice {}: {e}", options.nice)))?;
    }
    driver.run()
}
