//! The torture with the power cut at each kill: the disk loses what was not synced.
//!
//! The server is the real one with its real ring; only its disk is ours (see [`disk`]). At a cut the disk stops answering,
//! the server is killed, and of what it had written without a sync the seed decides what survives: nothing, everything, a
//! random half, torn sectors. Then the next life begins on what is left. A stop in good order is followed by a cut, too.
//!
//! How the kernel tells our file system what must survive was found by experiment, and the truth of the model hangs on it:
//! a write with `RWF_DSYNC` arrives as one write whose flags have `O_DSYNC`, and with no sync of its own.
#![expect(clippy::disallowed_methods, reason = "a tool beside the server writes files of its own")]

pub mod disk;
mod fuse;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use pinion_wal::disk::sim::{Image, PATTERNS};

use crate::process::Running;
use crate::torture::{self, Ground, Load};
use disk::{DEVICE, Dark, Disk};

/// What the server may use when nothing else is said: the disk lies in memory, and a log is as large as memory allows.
const MEMORY: [&str; 2] = ["--memory", "512MiB"];

/// The run, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of power cuts
    #[arg(long, default_value_t = 100)]
    pub cuts: u32,
    /// Directory for the server's log and, after a failure, the disk's contents. It must be empty or absent,
    /// and is removed on success. The default is a temporary directory
    #[arg(long)]
    pub output: Option<PathBuf>,
    /// The server and its load.
    #[command(flatten)]
    pub load: Load,
}

/// What was done.
#[derive(Clone, Debug)]
pub struct Report {
    torture: torture::Report,
    /// Cuts at which something was not synced.
    cuts_with_loss: u32,
    /// Blocks and names that were not synced at a cut, over all cuts.
    unsynced: usize,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { torture, cuts_with_loss, unsynced } = self;
        write!(f, "{torture} cuts_with_unsynced={cuts_with_loss} unsynced_changes={unsynced}")
    }
}

/// Cuts the power `cuts` times and checks the server after each start.
///
/// # Errors
/// A sentence that says which promise was broken in which life, or why the run could not go on.
pub fn run(options: &Options) -> Result<Report, String> {
    let output = options
        .output
        .clone()
        .unwrap_or_else(|| std::env::temp_dir().join(format!("pinion-power-cut-{}", std::process::id())));
    let mut load = options.load.clone();
    if load.server_arguments.is_empty() {
        load.server_arguments = MEMORY.map(str::to_owned).to_vec();
    }
    let mut bench = Bench::new(&output, load.seed)?;
    let torture = torture::run_on(&mut bench, options.cuts, &load).map_err(|what| bench.keep(&what))?;
    if bench.cuts_with_loss == 0 {
        return Err("everything was synced at every cut: the load proves nothing".into());
    }
    std::fs::remove_dir_all(&output).map_err(|e| format!("{}: {e}", output.display()))?;
    Ok(Report { torture, cuts_with_loss: bench.cuts_with_loss, unsynced: bench.unsynced })
}

/// A disk whose power can be cut, between two lives or under one.
struct Bench {
    output: PathBuf,
    rng: fastrand::Rng,
    /// What the life under way, or the next one, found.
    found: Image,
    /// While a server may use it.
    disk: Option<Disk>,
    cuts_with_loss: u32,
    unsynced: usize,
}

impl Bench {
    fn new(output: &Path, seed: u64) -> Result<Self, String> {
        if std::fs::read_dir(output).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(format!("{} is not empty: give a directory of its own", output.display()));
        }
        std::fs::create_dir_all(output).map_err(|e| format!("{}: {e}", output.display()))?;
        Ok(Self {
            output: output.to_owned(),
            rng: fastrand::Rng::with_seed(seed),
            found: Image::default(),
            disk: None,
            cuts_with_loss: 0,
            unsynced: 0,
        })
    }

    /// What was not synced is lost, by the next pattern and seed.
    fn lose(&mut self, mut image: Image) {
        let unsynced = image.unsynced();
        self.cuts_with_loss += u32::from(unsynced > 0);
        self.unsynced += unsynced;
        let pattern = *self.rng.choice(&PATTERNS).expect("there are patterns");
        image.lose_power(pattern, self.rng.u64(..));
        self.found = image;
    }

    /// Writes down what the last life found on the disk; answers `what` happened, with the place.
    fn keep(&self, what: &str) -> String {
        let dir = self.output.join("disk");
        let kept = self.found.paths().into_iter().try_for_each(|(path, _)| {
            let file = dir.join(&path);
            std::fs::create_dir_all(file.parent().unwrap_or(&dir))?;
            std::fs::write(file, self.found.contents(&path).unwrap_or_default())
        });
        match kept {
            Ok(()) => format!(
                "{what}; the log of the server, and the disk as its last life found it: {}",
                self.output.display()
            ),
            Err(error) => format!("{what}; the disk could not be kept in {}: {error}", dir.display()),
        }
    }
}

impl Ground for Bench {
    fn prepare(&mut self) -> Result<PathBuf, String> {
        let disk = Disk::serve(self.found.clone()).map_err(|error| {
            format!("no file system of ours can be mounted (it takes root and {DEVICE}): {error}")
        })?;
        // A directory that the server has to make.
        let data_dir = disk.path().join("data");
        self.disk = Some(disk);
        Ok(data_dir)
    }

    fn log(&self) -> PathBuf {
        self.output.join("server.log")
    }

    fn kill(&mut self, running: Running) -> io::Result<()> {
        let Dark { image, device, root } = self.disk.take().expect("a server runs on it").cut();
        let ended = running.kill_and(|| drop(device));
        drop(root);
        self.lose(image);
        ended
    }

    fn rest(&mut self) {
        let dark = self.disk.take().expect("a server ran on it").cut();
        self.lose(dark.image);
    }
}
