//! `pinionctl backup`: online backups, continuous archiving and restores.
//!
//! A backup is a *restore point*: a consistent [snapshot](pinion_state::snapshot) of all rows, stored as
//! its differences from an earlier point. `docs/internals/backup-and-encryption.md` has the design, and
//! `tools/FORMAT.md` the format.
//!
//! | module | job |
//! |---|---|
//! | `store` | objects in a directory or a bucket |
//! | `envelope` | the checksums, compression and encryption of an object |
//! | `layer` | sorted rows in chunks |
//! | `repository` | restore points and their chains |
//! | `nodes` | a connection to any node of one cluster |
//! | `source` | the cluster that is backed up or exported |
//! | `create`, `restore`, `maintain` | the subcommands |
#![expect(clippy::disallowed_methods, reason = "these tools have clocks, threads and files of their own")]

mod create;
mod envelope;
mod layer;
mod maintain;
pub(crate) mod nodes;
mod objects;
mod repository;
mod restore;
pub(crate) mod source;
mod store;

use std::path::PathBuf;

use chrono::DateTime;
use clap::{Args, Subcommand};
use pinion_node::key_file;
use repository::Repository;
use store::Store;

/// The subcommands of `pinionctl backup`.
#[derive(Subcommand)]
pub enum Job {
    /// Back up a running server or cluster. Stores only what differs from the last backup there
    Create(create::Options),
    /// Take a backup, then add a restore point at every interval until it is stopped
    Archive(create::ArchiveOptions),
    /// List the restore points
    List(maintain::ListOptions),
    /// Read every byte of all restore points. Fails if one cannot be restored
    Verify(maintain::ListOptions),
    /// Build the data directory of a new server from a restore point
    Restore(restore::Options),
    /// Delete old restore points, and the data that only they need
    Prune(maintain::PruneOptions),
}

/// Runs a subcommand. Returns its report, and whether all is well.
///
/// # Errors
/// Why it could not finish.
pub fn run(job: &Job) -> Result<(String, bool), String> {
    let report = match job {
        Job::Create(options) => create::run(options),
        Job::Archive(options) => create::archive(options),
        Job::List(options) => maintain::list(options),
        Job::Verify(options) => return maintain::verify(options),
        Job::Restore(options) => restore::run(options),
        Job::Prune(options) => maintain::prune(options),
    };
    report.map(|text| (text, true))
}

/// How the backups are reached and decrypted, as flags.
#[derive(Args)]
struct Access {
    /// Key file that encrypts the backup. `pinionctl key create` makes one
    #[arg(long, value_name = "FILE")]
    encryption_key_file: Option<PathBuf>,
    /// URL of an S3-compatible service, such as http://127.0.0.1:9000. Default: AWS_ENDPOINT_URL, or else AWS
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Repeat a request to a bucket for this long after a temporary failure
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    s3_retry_seconds: u64,
}

impl Access {
    /// Opens a directory or a bucket. A missing directory is made if it `creates`.
    fn open(&self, location: &str, creates: bool) -> Result<Repository, String> {
        let keys = self.encryption_key_file.as_deref().map(key_file::read).transpose()?;
        let retry_time = std::time::Duration::from_secs(self.s3_retry_seconds);
        Ok(Repository {
            store: Store::open(location, self.s3_endpoint.as_deref(), retry_time, creates)?,
            keys,
        })
    }
}

/// Parses a time with its zone into Unix milliseconds.
fn parse_time(text: &str) -> Result<i64, String> {
    let time = DateTime::parse_from_rfc3339(text.trim());
    time.map(|time| time.timestamp_millis()).map_err(|_| {
        "expected a time with its zone, such as 2030-01-31T12:00:00Z or 2030-01-31T13:00:00+01:00".to_owned()
    })
}

fn random<const N: usize>() -> Result<[u8; N], String> {
    key_file::random_key().map(|key| *key.first_chunk().expect("no caller needs more than a key"))
}

fn size(bytes: u64) -> String {
    match bytes {
        ..0x10_0000 => format!("{:.1} KiB", bytes as f64 / 1024.0),
        _ => format!("{:.1} MiB", bytes as f64 / 1024.0 / 1024.0),
    }
}
