//! `pinionctl import`: loads an RDB file, or the data of a running Redis, into Pinion.
//!
//! The file is read twice. The first pass checks all of it and writes nothing.
#![expect(unsafe_code, reason = "maps the file, which can be larger than memory")]

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use memmap2::Mmap;
use pinion_protocol::resp::reply::Value;

use super::connection::Connection;
use super::rdb_file::{Reader, Record};
use super::write::{BATCH_BYTES, BATCH_COMMANDS, store};
use super::{
    EverySecond, NewServer, OldLogin, Problems, follow, handover, keyspace, now_ms, progress, quoted,
};

/// The flags of `pinionctl import`.
#[derive(Args)]
#[command(group(ArgGroup::new("source").required(true).args(["file", "old"])))]
pub struct Options {
    /// RDB file of Redis 6 to 8 or Valkey
    file: Option<PathBuf>,
    /// Copy a snapshot from the Redis at this address, as HOST:PORT or unix:PATH
    #[arg(long, value_name = "ADDRESS", help_heading = "Old server")]
    old: Option<String>,
    /// After the snapshot, apply the old server's writes and show the lag, until interrupted or until
    /// the proxy takes over
    #[arg(long, conflicts_with = "file")]
    pub(super) follow: bool,
    /// Continue an interrupted --follow, without a new snapshot. Nothing else may have written to Pinion since
    #[arg(long, requires = "follow")]
    pub(super) resume: bool,
    /// Only check the file, without connecting to a server
    #[arg(long, conflicts_with = "old")]
    check: bool,
    /// Import although Pinion has keys. Keys with the same name are overwritten, and others stay
    #[arg(long)]
    overwrite: bool,
    /// Import although some keys have unsupported types or sizes. They are listed and left out
    #[arg(long)]
    skip_unsupported: bool,
    /// Directory for the temporary copy of the old server's snapshot, and for the position of --follow
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(super) temp_dir: PathBuf,
    #[command(flatten)]
    new: NewServer,
    #[command(flatten)]
    old_login: OldLogin,
}

/// Runs the import. Returns the report, and whether every key was written.
///
/// # Errors
/// If the file is not intact, or a server fails.
pub fn run(options: &Options) -> Result<(String, bool), String> {
    if let Some(old) = &options.old {
        return follow::run(options, &options.old_login.endpoint(old)?, &mut connect(options)?);
    }
    let path = options.file.as_deref().expect("clap requires a source");
    let (name, file) = (path.display().to_string(), map(&open(path)?)?);
    if options.check {
        let Summary { keys, libraries, unsupported, .. } = check(&name, &file, &mut || {})?;
        let Problems { count, lines } = unsupported;
        let summary = format!("{keys} keys, {libraries} function libraries, {count} unsupported");
        return Ok((format!("{lines}{name} is intact: {summary}"), count == 0));
    }
    let mut target = connect(options)?;
    let loaded = load(options, &name, &file, &mut target, &mut |deadline_ms| deadline_ms, &mut || {})?;
    Ok((loaded.report, loaded.is_complete))
}

fn open(path: &Path) -> Result<File, String> {
    let (name, failed) = (path.display(), |error| format!("cannot read {}: {error}", path.display()));
    let metadata = std::fs::metadata(path).map_err(failed)?;
    if metadata.is_dir() {
        return Err(format!("{name} is a directory. Name the RDB file, which is usually dump.rdb"));
    }
    if !metadata.is_file() {
        return Err(format!("{name} is not a regular file, and it must be read twice. Save it to a file"));
    }
    File::open(path).map_err(failed)
}

pub(super) fn map(file: &File) -> Result<Mmap, String> {
    // SAFETY: the file must not change while it is mapped. Redis replaces a snapshot by renaming a
    // new file, which leaves the mapped one intact.
    unsafe { Mmap::map(file) }.map_err(|error| format!("cannot map the RDB file: {error}"))
}

fn connect(options: &Options) -> Result<Connection, String> {
    let mut target = keyspace::connect(&options.new.endpoint()?)?;
    handover::announce(&mut target, "loading")?;
    if !options.overwrite
        && !options.resume
        && let Some(db) = keyspace::databases(&mut target)?.first()
    {
        return Err(format!(
            "{} already has keys in database {db}. If you do not need them, empty it with FLUSHALL. \
             To import on top of them, pass --overwrite",
            target.address
        ));
    }
    Ok(target)
}

#[derive(Default)]
struct Summary {
    keys: u64,
    libraries: u64,
    last_db: u32,
    stream_db: u32,
    unsupported: Problems,
}

fn check(name: &str, file: &[u8], keep_alive: &mut dyn FnMut()) -> Result<Summary, String> {
    let in_file = |why| format!("{name}: {why}");
    let mut reader = Reader::new(file).map_err(in_file)?;
    let (mut summary, mut timer) = (Summary::default(), EverySecond::new());
    while let Some(record) = reader.next_record().map_err(in_file)? {
        match record {
            Record::Key(key, _) => {
                summary.keys += 1;
                summary.last_db = summary.last_db.max(key.db);
            }
            Record::Library(_) => summary.libraries += 1,
            Record::StreamDatabase(db) => summary.stream_db = db,
            Record::Unsupported(description) => {
                summary.unsupported.add(format!("unsupported: {description}"))
            }
        }
        if timer.is_due() {
            progress(format!("checking: {}%", reader.offset() * 100 / file.len()));
            keep_alive();
        }
    }
    if !reader.check_end().map_err(in_file)? {
        progress(format!("warning: {name} has no checksum, so damage inside values cannot be detected"));
    }
    Ok(summary)
}

/// The remedy after the import from a running server has failed. Pinion may hold the only copy by then.
pub(super) const START_AGAIN: &str =
    "Check that the old server still has all its data. Only then empty Pinion and import again";

pub(super) struct Loaded {
    pub report: String,
    /// Whether every key was written, apart from those that the user chose to skip.
    pub is_complete: bool,
    /// The database that a replication stream continues in.
    pub stream_db: u32,
}

/// Checks a file, then writes its keys. `adjust` maps each expiry time. `keep_alive` is called about
/// once a second.
pub(super) fn load(
    options: &Options,
    name: &str,
    file: &[u8],
    target: &mut Connection,
    adjust: &mut dyn FnMut(u64) -> u64,
    keep_alive: &mut dyn FnMut(),
) -> Result<Loaded, String> {
    let untouched = |why| format!("{why}. Nothing was imported");
    let summary = check(name, file, keep_alive).map_err(untouched)?;
    let Problems { count: skipped, lines } = &summary.unsupported;
    if *skipped > 0 && !options.skip_unsupported {
        return Err(format!(
            "{name} has data that Pinion cannot store:\n{lines}Nothing was imported. Pass \
             --skip-unsupported to import the rest"
        ));
    }
    target.select(summary.last_db).map_err(untouched)?;
    // A running server may delete keys before the next attempt, and `--overwrite` would keep those.
    let remedy = if options.file.is_some() { "Repeat it with --overwrite" } else { START_AGAIN };
    let (expired, refused) = write_all(file, target, summary.keys, adjust, keep_alive)
        .map_err(|why| format!("{why}. The import is incomplete. {remedy}"))?;
    let (keys, libraries) = (summary.keys - expired, summary.libraries);
    let outcome = match refused.count {
        0 => format!("imported {keys} keys and {libraries} function libraries"),
        count => format!("INCOMPLETE: Pinion refused {count} of {keys} keys and {libraries} libraries"),
    };
    let report = format!("{lines}{}{outcome}; {expired} had expired, {skipped} were skipped", refused.lines);
    Ok(Loaded { report, is_complete: refused.count == 0, stream_db: summary.stream_db })
}

/// Returns the number of expired keys, and the keys and libraries that the server refused.
fn write_all(
    file: &[u8],
    target: &mut Connection,
    total: u64,
    adjust: &mut dyn FnMut(u64) -> u64,
    keep_alive: &mut dyn FnMut(),
) -> Result<(u64, Problems), String> {
    let (mut reader, mut timer, mut refused) = (Reader::new(file)?, EverySecond::new(), Problems::default());
    let (mut batch, mut batch_start, mut keys, mut expired) = (Vec::new(), 0, 0, 0);
    loop {
        let record = reader.next_record()?;
        let is_last = record.is_none();
        match record {
            Some(Record::Key(key, mut value)) => {
                value.deadline_ms = value.deadline_ms.map(&mut *adjust);
                let is_live = value.deadline_ms.is_none_or(|deadline_ms| deadline_ms > now_ms());
                (keys, expired) = (keys + 1, expired + u64::from(!is_live));
                batch.push((key, is_live.then_some(value)));
            }
            Some(Record::Library(source)) => {
                if let Value::Error(why) = target.call(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", &source])? {
                    let heading = source.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    refused.add(format!("refused: function library {}: {why}", quoted(heading)));
                }
            }
            _ => {}
        }
        if is_last || batch.len() >= 4 * BATCH_COMMANDS || reader.offset() - batch_start >= BATCH_BYTES {
            for (index, why) in store(target, &batch)? {
                let (key, value) = &batch[index];
                let type_name = value.as_ref().map(|value| value.type_name()).unwrap_or_default();
                refused.add(format!("refused: {key} ({type_name}): {why}"));
            }
            (batch, batch_start) = (Vec::new(), reader.offset());
            if timer.is_due() {
                progress(format!("importing: {keys} of {total} keys"));
                keep_alive();
            }
        }
        if is_last {
            return Ok((expired, refused));
        }
    }
}
