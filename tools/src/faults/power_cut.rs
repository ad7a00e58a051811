//! The torture test with a power cut at each kill, so that the disk loses unsynced writes.
//!
//! The server and its I/O ring are real, and only the [`disk`] is simulated. At a cut, the disk
//! stops responding, and the server is killed a moment later. The seed decides which unsynced writes
//! survive: none, all, a random half, or torn sectors. The server then restarts on what is left. A
//! cut also follows a clean shutdown.
//!
//! The model depends on a kernel behavior that was found by experiment: a write with `RWF_DSYNC`
//! reaches the file system as one write whose flags have `O_DSYNC`, without a separate sync.
#![expect(clippy::disallowed_methods, reason = "a tool beside the server writes files of its own")]

pub mod disk;
mod fuse;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};

use clap::Args;
use disk::{DEVICE, Dark, Disk};
use pinion_testkit::disk::{Image, PATTERNS};

use super::torture::setup::disk_arguments;
use super::torture::{self, Ground, Load, Setup};
use crate::process::Running;

/// What the server may use when nothing else is said: the disk lies in memory, and a log is as large as memory allows.
const MEMORY: [&str; 2] = ["--memory", "512MiB"];

/// The server outlives its disks by up to this long. So it has time to acknowledge a write that no disk has confirmed.
const OUTLIVES_MS_MAX: u64 = 200;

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
/// Each disk loses its own part of what was not synced.
///
/// # Errors
/// A sentence that says which promise was broken in which life, or why the run could not go on.
pub fn run(options: &Options, setup: &Setup) -> Result<Report, String> {
    let output = options
        .output
        .clone()
        .unwrap_or_else(|| std::env::temp_dir().join(format!("pinion-power-cut-{}", std::process::id())));
    let mut load = options.load.clone();
    if load.server_arguments.is_empty() {
        load.server_arguments = MEMORY.map(str::to_owned).to_vec();
    }
    let mut bench = Bench::new(&output, load.seed, setup.disks.into())?;
    load.server_arguments
        .extend(disk_arguments(&Vec::from_iter((1..bench.found.len()).map(|disk| bench.mount_point(disk)))));
    let torture =
        torture::repeat(&mut bench, options.cuts, &load, setup).map_err(|what| bench.keep(&what))?;
    if bench.cuts_with_loss == 0 {
        return Err("everything was synced at every cut: the load proves nothing".into());
    }
    std::fs::remove_dir_all(&output).map_err(|e| format!("{}: {e}", output.display()))?;
    Ok(Report { torture, cuts_with_loss: bench.cuts_with_loss, unsynced: bench.unsynced })
}

/// Disks whose power can be cut, between two lives or under one. The first holds the data directory.
struct Bench {
    output: PathBuf,
    rng: fastrand::Rng,
    /// What the life under way, or the next one, found on each disk.
    found: Vec<Image>,
    /// While a server may use them.
    disks: Vec<Disk>,
    cuts_with_loss: u32,
    unsynced: usize,
}

impl Bench {
    fn new(output: &Path, seed: u64, disks: usize) -> Result<Self, String> {
        if std::fs::read_dir(output).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(format!("{} is not empty: give a directory of its own", output.display()));
        }
        std::fs::create_dir_all(output).map_err(|e| format!("{}: {e}", output.display()))?;
        Ok(Self {
            output: output.to_owned(),
            rng: fastrand::Rng::with_seed(seed),
            found: vec![Image::default(); disks],
            disks: Vec::new(),
            cuts_with_loss: 0,
            unsynced: 0,
        })
    }

    /// A symbolic link to the root of a disk, whose own path differs in each life.
    fn mount_point(&self, disk: usize) -> PathBuf {
        self.output.join(format!("mount-{}", disk + 1))
    }

    /// Cuts the power, and loses what was not synced, by the next patterns and seeds. `end` gets the devices to drop.
    fn cut<T>(&mut self, end: impl FnOnce(Vec<File>) -> T) -> T {
        let cut =
            self.disks.drain(..).map(Disk::cut).map(|Dark { image, device, root }| (image, device, root));
        let (images, devices, _roots): (Vec<_>, Vec<_>, Vec<_>) = cut.collect();
        let ended = end(devices);
        self.found = images;
        let unsynced: usize = self.found.iter().map(Image::unsynced).sum();
        self.cuts_with_loss += u32::from(unsynced > 0);
        self.unsynced += unsynced;
        for image in &mut self.found {
            let pattern = *self.rng.choice(&PATTERNS).expect("there are patterns");
            image.lose_power(pattern, self.rng.u64(..));
        }
        ended
    }

    /// Writes down what the last life found on the disks; answers `what` happened, with the place.
    fn keep(&self, what: &str) -> String {
        let kept = self.found.iter().enumerate().try_for_each(|(disk, image)| {
            let dir =
                self.output.join(if disk == 0 { "disk".to_owned() } else { format!("disk-{}", disk + 1) });
            image.paths().into_iter().try_for_each(|(path, _)| {
                let file = dir.join(&path);
                std::fs::create_dir_all(file.parent().unwrap_or(&dir))?;
                std::fs::write(file, image.contents(&path).unwrap_or_default())
            })
        });
        let output = self.output.display();
        match kept {
            Ok(()) => {
                format!("{what}; the log of the server, and the disk as its last life found it: {output}")
            }
            Err(error) => format!("{what}; the disk could not be kept in {output}: {error}"),
        }
    }
}

impl Ground for Bench {
    fn prepare(&mut self) -> Result<PathBuf, String> {
        for (number, image) in self.found.iter().enumerate() {
            let disk = Disk::serve(image.clone()).map_err(|error| {
                format!("no file system of ours can be mounted (it takes root and {DEVICE}): {error}")
            })?;
            let link = self.mount_point(number);
            let _ = std::fs::remove_file(&link);
            std::os::unix::fs::symlink(disk.path(), &link).map_err(|e| format!("{}: {e}", link.display()))?;
            self.disks.push(disk);
        }
        // A directory that the server has to make.
        Ok(self.mount_point(0).join("data"))
    }

    fn log(&self) -> PathBuf {
        self.output.join("server.log")
    }

    fn kill(&mut self, running: Running) -> io::Result<()> {
        let outlives = Duration::from_millis(self.rng.u64(0..=OUTLIVES_MS_MAX));
        self.cut(|devices| {
            std::thread::sleep(outlives);
            running.kill_and(|| drop(devices))
        })
    }

    fn rest(&mut self) {
        self.cut(drop);
    }
}
