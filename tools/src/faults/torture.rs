//! The torture test: kills a real server under load with SIGKILL at random times, and restarts it,
//! sometimes on other cores.
//!
//! After each start, every key is compared with the [model](pinion_simulator::model) of what the
//! clients know:
//!
//! - An acknowledged write must be present.
//! - A write with an unknown outcome may be present or absent, but not partial.
//! - Nothing else may be present.
//! - A value that a reader saw must not vanish, and a write once found missing must not return.
//!
//! SIGKILL keeps the page cache, so only a power failure reveals a missing sync.
//! [`power_cut`](super::power_cut) runs the same test on a disk that can lose power.
#![expect(clippy::disallowed_methods, reason = "a tool beside the server: threads and clocks are its own")]

pub mod full_disk;
mod ground;
pub(crate) mod setup;
pub mod small_disk;
mod writer;

use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
pub use ground::{Ground, KeptCache};
use pinion_protocol::resp::reply::Value;
use setup::HandOvers;
pub use setup::Setup;
use writer::{Ended, Observer, TIMEOUT, Tally, Writer};

use crate::client::Client;
use crate::process::{Running, Server, free_port, sibling_program};

/// A stop that was asked for must end within this time.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A start, recovery included, must end within this time.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A life is short, so splits and merges follow each other closely.
const RANGE_PAUSE_MS: u64 = 100;

/// The torture, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of kills
    #[arg(long, default_value_t = 200)]
    pub kills: u32,
    /// The server's data directory. It must be empty or absent, and is kept afterwards
    #[arg(long)]
    pub data_dir: PathBuf,
    /// The server and its load.
    #[command(flatten)]
    pub load: Load,
}

/// A server and its load, as flags.
#[derive(Clone, Debug, Args)]
pub struct Load {
    /// The server program. The default is `pinion` in the directory of this program
    #[arg(long, help_heading = "Server and load")]
    pub server: Option<PathBuf>,
    /// Random seed. The exact moment of each kill still depends on timing
    #[arg(long, env = "PINION_SEED", default_value_t = 1, help_heading = "Server and load")]
    pub seed: u64,
    /// CPU list for the server. Repeat it to choose one at random for each start
    #[arg(long, default_values = ["0", "0,1"], help_heading = "Server and load")]
    pub cores: Vec<String>,
    /// Number of writer threads
    #[arg(long, default_value_t = 3, help_heading = "Server and load")]
    pub writers: usize,
    /// Maximum time under load between two kills, in milliseconds
    #[arg(long, default_value_t = 400, help_heading = "Server and load")]
    pub life_ms_max: u64,
    /// Extra argument for the server. Repeat it for more
    #[arg(long = "server-argument", allow_hyphen_values = true, help_heading = "Server and load")]
    pub server_arguments: Vec<String>,
}

/// What was done, or what broke.
#[derive(Clone, Debug, Default)]
pub struct Report {
    seed: u64,
    kills: u32,
    kills_in_start: u32,
    stops: u32,
    /// Lives in which the server agreed to flush shortly before the end.
    flushes: u32,
    checks: u64,
    tally: Tally,
    took: Duration,
    /// The slowest start, recovery included.
    start_max: Duration,
    /// The most memory that a server had resident when it was ended.
    resident_kib_max: u64,
    hand_overs: HandOvers,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed={} kills={} kills_in_start={} stops={} flushes={} checks={} acknowledged={} unknown={} refused={} try_again={} \
             loading={} reads={} start_ms_max={} resident_kib_max={} seconds={:.1} lost=0{}",
            self.seed,
            self.kills,
            self.kills_in_start,
            self.stops,
            self.flushes,
            self.checks,
            self.tally.acknowledged,
            self.tally.unknown,
            self.tally.refused,
            self.tally.try_again,
            self.tally.loading,
            self.tally.reads,
            self.start_max.as_millis(),
            self.resident_kib_max,
            self.took.as_secs_f64(),
            self.hand_overs
        )
    }
}

/// Kills the server `kills` times and checks it after each start.
/// The directories of further disks are `DATA_DIR.disk-2` and so on, which may be mount points.
///
/// # Errors
/// A sentence that says which promise was broken in which life, or why the torture could not go on.
pub fn run(options: &Options, setup: &Setup) -> Result<Report, String> {
    let others =
        Vec::from_iter((2..=setup.disks).map(|disk| options.data_dir.with_extension(format!("disk-{disk}"))));
    for dir in &others {
        std::fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
    }
    let mut load = options.load.clone();
    load.server_arguments.extend(setup::disk_arguments(&others));
    repeat(&mut KeptCache::new(&options.data_dir)?, options.kills, &load, setup)
}

pub(crate) fn repeat(
    ground: &mut impl Ground,
    kills: u32,
    load: &Load,
    setup: &Setup,
) -> Result<Report, String> {
    let mut torture = Torture::new(ground, load, setup)?;
    let begun = Instant::now();
    let mut life = 0;
    while torture.report.kills < kills {
        life += 1;
        torture.live().map_err(|what| format!("seed {}, life {life}: {what}", load.seed))?;
    }
    torture.last_check().map_err(|what| format!("seed {}, last check: {what}", load.seed))?;
    for writer in &torture.writers {
        torture.report.tally.acknowledged += writer.tally.acknowledged;
        torture.report.tally.unknown += writer.tally.unknown;
        torture.report.tally.refused += writer.tally.refused;
        torture.report.tally.try_again += writer.tally.try_again;
        torture.report.tally.loading += writer.tally.loading;
        torture.report.tally.reads += writer.tally.reads;
        if writer.tally.no_space > 0 {
            return Err("writes were refused for lack of space: give a larger disk".into());
        }
    }
    if torture.report.tally.acknowledged < u64::from(kills) {
        let acknowledged = torture.report.tally.acknowledged;
        return Err(format!("only {acknowledged} writes were acknowledged: the load proves nothing"));
    }
    torture.report.hand_overs.check(setup)?;
    torture.report.took = begun.elapsed();
    Ok(torture.report)
}

struct Torture<'a, G> {
    ground: &'a mut G,
    load: &'a Load,
    setup: &'a Setup,
    server: Server,
    writers: Vec<Writer>,
    rng: fastrand::Rng,
    report: Report,
}

impl<'a, G: Ground> Torture<'a, G> {
    fn new(ground: &'a mut G, load: &'a Load, setup: &'a Setup) -> Result<Self, String> {
        if load.writers == 0 || load.cores.is_empty() {
            return Err("at least one writer and one choice of cores are needed".into());
        }
        let server = Server {
            program: load.server.clone().unwrap_or_else(|| sibling_program("pinion")),
            data_dir: PathBuf::new(),
            port: 0,
            arguments: load.server_arguments.clone(),
        };
        let writers = (0..load.writers).map(|number| Writer::new(number, load.seed)).collect();
        let report = Report { seed: load.seed, ..Report::default() };
        Ok(Self { ground, load, setup, server, writers, rng: fastrand::Rng::with_seed(load.seed), report })
    }

    /// One life: start (perhaps killed within it), check, load, death.
    fn live(&mut self) -> Result<(), String> {
        if self.report.checks > 0 && self.rng.u32(0..5) == 0 {
            self.kill_while_starting()?;
        }
        let running = self.start_and_check()?;
        self.load_and_end(running)
    }

    fn start(&mut self) -> Result<Running, String> {
        let cores = self.rng.choice(&self.load.cores).expect("checked in new").clone();
        // The kernel frees the sockets of a killed ring some time after the process has ended: each start has its own.
        self.server.port = free_port().map_err(|e| format!("no free port: {e}"))?;
        self.server.data_dir = self.ground.prepare()?;
        self.server.start_with_log(&cores, self.ground.log()).map_err(|e| e.to_string())
    }

    fn start_and_check(&mut self) -> Result<Running, String> {
        let begun = Instant::now();
        let mut running = self.start()?;
        running.wait_until_ready(START_TIMEOUT).map_err(|e| format!("the server did not start: {e}"))?;
        self.report.start_max = self.report.start_max.max(begun.elapsed());
        self.check()?;
        Ok(running)
    }

    fn kill_while_starting(&mut self) -> Result<(), String> {
        let running = self.start()?;
        let micros = self.rng.u64(0..40_000);
        std::thread::sleep(Duration::from_micros(micros));
        self.ground.kill(running).map_err(|e| format!("killed while starting: {e}"))?;
        self.report.kills += 1;
        self.report.kills_in_start += 1;
        Ok(())
    }

    fn check(&mut self) -> Result<(), String> {
        let mut client =
            Client::connect(("127.0.0.1", self.server.port), TIMEOUT).map_err(|e| e.to_string())?;
        for writer in &mut self.writers {
            writer.verify(&mut client).map_err(|ended| match ended {
                Ended::Broken(broken) => broken.0,
                Ended::Disconnected => "the server closed the connection of the check".into(),
            })?;
        }
        if self.setup.ranges {
            self.report.hand_overs.note(&mut client);
        }
        self.report.checks += 1;
        Ok(())
    }

    fn load_and_end(&mut self, running: Running) -> Result<(), String> {
        let port = self.server.port;
        let life = Duration::from_micros(self.rng.u64(0..=self.load.life_ms_max * 1_000));
        let gently = self.rng.u32(0..10) == 0;
        // Half of the lives end 1 to 256 ms behind the beginning of a flush: within it, or a compaction that follows it.
        let (flushes, after_flush) =
            (self.rng.bool(), life.min(Duration::from_millis(1 << self.rng.u32(..9))));
        let mut observer = Observer::new(self.writers.len(), self.rng.u64(..));
        let (setup, seed) = (self.setup, self.load.seed ^ self.report.checks << 32);
        let (ended, stopped, flushed) = std::thread::scope(|scope| {
            scope.spawn(move || setup.change_ranges(port, seed, RANGE_PAUSE_MS));
            let seen = scope.spawn(|| observer.live(port));
            let loads: Vec<_> =
                self.writers.iter_mut().map(|writer| scope.spawn(move || writer.live(port))).collect();
            std::thread::sleep(life - after_flush);
            let flushed = scope.spawn(move || flushes && flush(port));
            std::thread::sleep(after_flush);
            self.report.resident_kib_max = self.report.resident_kib_max.max(running.resident_kib_max());
            let stopped = if gently {
                running.stop(STOP_TIMEOUT).map_err(|e| e.to_string()).and_then(|status| {
                    if status.success() { Ok(()) } else { Err(format!("stopped with {status}")) }
                })
            } else {
                self.ground.kill(running).map_err(|e| e.to_string())
            };
            let mut ended: Vec<Ended> =
                loads.into_iter().map(|load| load.join().expect("a writer panics on nothing")).collect();
            ended.push(seen.join().expect("an observer panics on nothing"));
            (ended, stopped, flushed.join().expect("a client panics on nothing"))
        });
        for ended in ended {
            if let Ended::Broken(broken) = ended {
                return Err(broken.0);
            }
        }
        stopped?;
        self.report.flushes += u32::from(flushed);
        self.report.tally.reads += observer.reads;
        observer.tell(&mut self.writers);
        if gently {
            self.ground.rest();
            self.report.stops += 1;
        } else {
            self.report.kills += 1;
        }
        Ok(())
    }

    fn last_check(&mut self) -> Result<(), String> {
        let running = self.start_and_check()?;
        match running.stop(STOP_TIMEOUT) {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("stopped with {status}")),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Has the server begin a flush, for the load alone causes none in a life. Answers whether it agreed: its end may come first, and
/// other servers do not know the command.
fn flush(port: u16) -> bool {
    let reply = Client::connect(("127.0.0.1", port), TIMEOUT)
        .and_then(|mut client| client.call(&[b"PINION", b"FLUSH"]));
    reply.is_ok_and(|reply| !matches!(reply, Value::Error(_)))
}
