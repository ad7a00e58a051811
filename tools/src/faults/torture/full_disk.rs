//! Fills a small file system while a real server runs on it.
//!
//! Each round takes the next choice of cores, and starts the server 3 times under the torture load:
//!
//! | run | what happens | what must hold |
//! |---|---|---|
//! | 1 | the disk fills; the server is killed | writes fail with NOSPACE and are never visible; reads succeed |
//! | 2 | it starts on the full disk; space is freed | no acknowledged write is lost; writes resume without a restart |
//! | 3 | the disk fills; space is freed | the same, for a server that met the full disk while running |
#![expect(clippy::disallowed_methods, reason = "a tool beside the server: threads and clocks are its own")]

use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use pinion_protocol::resp::reply::Value;

use super::setup::{HandOvers, disk_arguments};
use super::small_disk::SmallDisk;
use super::writer::{Ended, TIMEOUT, Writer};
use super::{Load, START_TIMEOUT, STOP_TIMEOUT, Setup};
use crate::client::Client;
use crate::process::{Running, Server, free_port, sibling_program};

/// A value that fills the disk.
const FILLING_BYTES: usize = 256 << 10;
/// What is left to the server when the disk is filled: the log and the tables use it up.
const LEFT_BYTES: u64 = 64 << 20;
/// Within this time a full disk must be noticed, and room on it too.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(120);
/// A server has recovered when it takes so many values in a row, with such pauses. One proves nothing: it may go to what is left of a segment.
/// These are more than a segment holds, and take longer than the log waits before it asks a full disk again.
const IN_A_ROW: u32 = 256;
const PAUSE: Duration = Duration::from_millis(8);
/// The longest pause between two splits or merges. Each delays the writes that fill the disk.
const RANGE_PAUSE_MS: u64 = 2_000;
/// How long a full disk is used.
const USED: Duration = Duration::from_millis(500);
/// What the server may use when nothing else is said: with little memory it goes to the disk soon.
const MEMORY: [&str; 2] = ["--memory", "256MiB"];

/// The run, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of times to fill the disk
    #[arg(long, default_value_t = 3)]
    pub rounds: u32,
    /// Size of the file system, in MiB
    #[arg(long, default_value_t = 1024)]
    pub disk_mib: u64,
    /// Directory for the file system image and the server's log. The default is a temporary directory
    #[arg(long)]
    pub output: Option<PathBuf>,
    /// The server and its load.
    #[command(flatten)]
    pub load: Load,
}

/// What was done.
#[derive(Clone, Debug, Default)]
pub struct Report {
    rounds: u32,
    acknowledged: u64,
    reads: u64,
    /// Writes that were refused because the disk was full.
    no_space: u64,
    /// The longest time for which writes were refused after there was room.
    recovery_max: Duration,
    hand_overs: HandOvers,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rounds, acknowledged, reads, no_space, recovery_max, hand_overs } = self;
        let recovery_ms_max = recovery_max.as_millis();
        write!(
            f,
            "rounds={rounds} acknowledged={acknowledged} refused_for_space={no_space} reads={reads} \
             recovery_ms_max={recovery_ms_max} lost=0{hand_overs}"
        )
    }
}

/// Fills the disk of a server `rounds` times.
/// All disks are filled together.
///
/// # Errors
/// A sentence that says which promise was broken in which round, or why the run could not go on.
pub fn run(options: &Options, setup: &Setup) -> Result<Report, String> {
    let output = options
        .output
        .clone()
        .unwrap_or_else(|| std::env::temp_dir().join(format!("pinion-full-disk-{}", std::process::id())));
    std::fs::create_dir_all(&output).map_err(|e| format!("{}: {e}", output.display()))?;
    let disks = (0..setup.disks).map(|_| SmallDisk::make(&output, options.disk_mib << 20));
    let disks = disks
        .collect::<Result<_, _>>()
        .map_err(|e| format!("no small file system can be made (it takes root and loop devices): {e}"))?;
    let mut run = Run::new(disks, &options.load, setup, output.join("server.log"));
    for round in 1..=options.rounds {
        let outcome = run.fill_up().and_then(|()| run.make_room(false)).and_then(|()| run.make_room(true));
        outcome.map_err(|what| format!("round {round}: {what}; log of the server: {}", run.log.display()))?;
        run.report.rounds = round;
    }
    for writer in &run.writers {
        run.report.acknowledged += writer.tally.acknowledged;
        run.report.reads += writer.tally.reads;
        run.report.no_space += writer.tally.no_space;
    }
    if run.report.no_space == 0 {
        return Err("the writers never met a full disk: the load proves nothing".into());
    }
    run.report.hand_overs.check(setup)?;
    std::fs::remove_dir_all(&output).map_err(|e| format!("{}: {e}", output.display()))?;
    Ok(run.report)
}

struct Run<'a> {
    /// The first holds the data directory.
    disks: Vec<SmallDisk>,
    load: &'a Load,
    setup: &'a Setup,
    log: PathBuf,
    port: u16,
    writers: Vec<Writer>,
    filling: Filling,
    report: Report,
}

impl<'a> Run<'a> {
    fn new(disks: Vec<SmallDisk>, load: &'a Load, setup: &'a Setup, log: PathBuf) -> Self {
        let writers = (0..load.writers).map(|number| Writer::new(number, load.seed)).collect();
        Self {
            disks,
            load,
            setup,
            log,
            port: 0,
            writers,
            filling: Filling::default(),
            report: Report::default(),
        }
    }

    /// Starts the server, which must serve everything that was acknowledged.
    fn start(&mut self) -> Result<Running, String> {
        self.port = free_port().map_err(|e| format!("no free port: {e}"))?;
        let mut arguments = self.load.server_arguments.clone();
        if arguments.is_empty() {
            arguments.extend(MEMORY.map(str::to_owned));
        }
        // The log and the tables must meet the full disk themselves.
        if !arguments.iter().any(|argument| argument.starts_with("--disk-reserve")) {
            arguments.push("--disk-reserve=0".to_owned());
        }
        let dirs = Vec::from_iter(self.disks.iter().map(|disk| disk.path().join("data")));
        for dir in &dirs[1..] {
            std::fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        }
        arguments.extend(disk_arguments(&dirs[1..]));
        let server = Server {
            program: self.load.server.clone().unwrap_or_else(|| sibling_program("pinion")),
            data_dir: dirs[0].clone(),
            port: self.port,
            arguments,
        };
        let cores =
            self.load.cores.iter().cycle().nth(self.report.rounds as usize).map_or("0", String::as_str);
        let mut running = server.start_with_log(cores, self.log.clone()).map_err(|e| e.to_string())?;
        running.wait_until_ready(START_TIMEOUT).map_err(|e| format!("the server did not start: {e}"))?;
        let mut client = connect(self.port)?;
        for writer in &mut self.writers {
            writer.verify(&mut client).map_err(said)?;
        }
        self.filling.verify(&mut client)?;
        if self.setup.ranges {
            self.report.hand_overs.note(&mut client);
        }
        Ok(running)
    }

    /// The first life of a round.
    fn fill_up(&mut self) -> Result<(), String> {
        let running = self.start()?;
        let Self { disks, setup, filling, writers, port, .. } = self;
        under_load(writers, setup, *port, || {
            let filled = (|| {
                fill(disks)?;
                let mut client = connect(*port)?;
                filling.until_refused(&mut client)?;
                std::thread::sleep(USED);
                filling.verify(&mut client)
            })();
            // Whatever came of it: the load ends with the server.
            filled.and(running.kill().map_err(|e| e.to_string()))
        })
    }

    /// The second life, or the third, which `fills` the disk first.
    fn make_room(&mut self, fills: bool) -> Result<(), String> {
        let running = self.start()?;
        let Self { disks, setup, filling, writers, port, report, .. } = self;
        under_load(writers, setup, *port, || {
            let recovered = (|| {
                if fills {
                    fill(disks)?;
                    filling.until_refused(&mut connect(*port)?)?;
                }
                std::thread::sleep(USED);
                disks
                    .iter()
                    .try_for_each(SmallDisk::make_room)
                    .map_err(|e| format!("no room can be made: {e}"))?;
                let mut client = connect(*port)?;
                report.recovery_max = report.recovery_max.max(filling.until_taken(&mut client)?);
                filling.verify(&mut client)?;
                filling.remove(&mut client)
            })();
            let stopped = running.stop(STOP_TIMEOUT).map_err(|e| e.to_string()).and_then(|status| {
                if status.success() { Ok(()) } else { Err(format!("stopped with {status}")) }
            });
            recovered.and(stopped)
        })
    }
}

fn fill(disks: &[SmallDisk]) -> Result<(), String> {
    let left_bytes = LEFT_BYTES / disks.len() as u64;
    disks
        .iter()
        .try_for_each(|disk| disk.fill(left_bytes))
        .map_err(|e| format!("the disk cannot be filled: {e}"))
}

/// Does `what` while the writers write; it must end the server.
fn under_load(
    writers: &mut [Writer],
    setup: &Setup,
    port: u16,
    what: impl FnOnce() -> Result<(), String>,
) -> Result<(), String> {
    std::thread::scope(|scope| {
        scope.spawn(move || setup.change_ranges(port, port.into(), RANGE_PAUSE_MS));
        let loads: Vec<_> = writers.iter_mut().map(|writer| scope.spawn(move || writer.live(port))).collect();
        let outcome = what();
        let ended = loads.into_iter().map(|load| load.join().expect("a writer panics on nothing"));
        let broken = ended.filter_map(|ended| match ended {
            Ended::Broken(broken) => Some(broken.0),
            Ended::Disconnected => None,
        });
        // What a writer saw says more than what came of it.
        broken.collect::<Vec<_>>().into_iter().next().map_or(outcome, Err)
    })
}

fn connect(port: u16) -> Result<Client, String> {
    Client::connect(("127.0.0.1", port), TIMEOUT).map_err(|e| e.to_string())
}

fn said(ended: Ended) -> String {
    match ended {
        Ended::Broken(broken) => broken.0,
        Ended::Disconnected => "the server closed the connection of the check".into(),
    }
}

/// Large values that use up the disk: `full:0` and so on, each acknowledged.
#[derive(Default)]
struct Filling {
    acknowledged: usize,
}

impl Filling {
    fn key(number: usize) -> Vec<u8> {
        format!("full:{number}").into_bytes()
    }

    /// No two are alike, and none can be compressed away.
    fn value(number: usize) -> Vec<u8> {
        let mut rng = fastrand::Rng::with_seed(number as u64);
        std::iter::repeat_with(|| rng.u8(..)).take(FILLING_BYTES).collect()
    }

    /// Writes the next value; answers whether it was taken. Only a full disk may refuse it, or a server that waits for one.
    fn write(&mut self, client: &mut Client) -> Result<Option<String>, String> {
        let number = self.acknowledged;
        match client.call(&[b"SET", &Self::key(number), &Self::value(number)]) {
            Ok(Value::Simple(_)) => {
                self.acknowledged += 1;
                Ok(None)
            }
            Ok(Value::Error(text)) if text.starts_with("NOSPACE") || text.starts_with("TRYAGAIN") => {
                Ok(Some(text))
            }
            other => Err(format!("full:{number} was answered with {other:?}")),
        }
    }

    fn until_refused(&mut self, client: &mut Client) -> Result<(), String> {
        let end = Instant::now() + NOTICE_TIMEOUT;
        while Instant::now() < end {
            if self.write(client)?.is_some_and(|text| text.starts_with("NOSPACE")) {
                return Ok(());
            }
        }
        Err(format!("a full disk was not noticed within {NOTICE_TIMEOUT:?}"))
    }

    /// Answers when the last write was refused.
    fn until_taken(&mut self, client: &mut Client) -> Result<Duration, String> {
        let (begun, mut refused, mut taken) = (Instant::now(), Duration::ZERO, 0);
        while refused < NOTICE_TIMEOUT {
            match self.write(client)? {
                Some(_) => (refused, taken) = (begun.elapsed(), 0),
                None => taken += 1,
            }
            if taken == IN_A_ROW {
                return Ok(refused);
            }
            std::thread::sleep(PAUSE);
        }
        Err(format!("there was room for {NOTICE_TIMEOUT:?}, and writes were still refused"))
    }

    /// Every value is there, and the one behind the last is not.
    fn verify(&self, client: &mut Client) -> Result<(), String> {
        for number in 0..=self.acknowledged {
            let expected = (number < self.acknowledged).then(|| Self::value(number));
            let found = client.call(&[b"GET", &Self::key(number)]).map_err(|e| e.to_string())?;
            if found != Value::Bulk(expected) {
                return Err(format!("full:{number} of {} is {found:?}", self.acknowledged));
            }
        }
        Ok(())
    }

    fn remove(&mut self, client: &mut Client) -> Result<(), String> {
        for number in 0..std::mem::take(&mut self.acknowledged) {
            match client.call(&[b"DEL", &Self::key(number)]) {
                Ok(Value::Int(1)) => {}
                other => return Err(format!("the removal of full:{number} was answered with {other:?}")),
            }
        }
        Ok(())
    }
}
