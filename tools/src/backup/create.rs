//! `pinionctl backup create` and `pinionctl backup archive`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;

use super::layer::{Layer, Merge, Writer, describe};
use super::nodes::Nodes;
use super::repository::{Folder, Name, Point, Repository, new_id};
use super::source::{Content, Failure, Snapshot, Source};
use super::{Access, size};
use crate::migrate::{EverySecond, NewServer, progress};

/// After this many layers, the next backup is a full one.
const CHAIN_LAYERS_MAX: usize = 32;
/// After this many points, an archive takes a backup again. That limits the objects that a restore reads.
const ARCHIVE_POINTS_MAX: usize = 4096;
/// A backup gives up after it has lost this many snapshots.
const SNAPSHOTS_MAX: u32 = 3;
/// How long an archive waits after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The flags of `pinionctl backup create`.
#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// Store all rows, and depend on no earlier backup
    #[arg(long)]
    full: bool,
}

/// The flags of `pinionctl backup archive`.
#[derive(Args)]
pub struct ArchiveOptions {
    #[command(flatten)]
    target: Target,
    /// Seconds between two restore points
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    interval: u64,
}

#[derive(Args)]
struct Target {
    /// Directory or s3://BUCKET/PREFIX that holds the backups
    #[arg(long, value_name = "DEST")]
    to: String,
    #[command(flatten)]
    access: Access,
    /// Allow a backup without a key file, although the server encrypts its data
    #[arg(long)]
    plaintext: bool,
    /// Leave out the bytes of S3 objects that no node can read, and name their files
    #[arg(long)]
    skip_lost_objects: bool,
    /// Write the time of the newest restore point to this file, for the textfile collector of Prometheus
    #[arg(long, value_name = "FILE")]
    metrics_file: Option<PathBuf>,
    #[command(flatten)]
    server: NewServer,
}

struct Backup<'a> {
    target: &'a Target,
    repository: Repository,
    source: Source,
}

/// A point that is stored, and whose snapshot is still pinned.
struct Taken {
    name: Name,
    point: Point,
    snapshot: Snapshot,
}

pub(super) fn run(Options { target, full }: &Options) -> Result<String, String> {
    let mut backup = Backup::open(target)?;
    let taken = backup.take(*full)?;
    Ok(backup.report(&taken))
}

pub(super) fn archive(ArchiveOptions { target, interval }: &ArchiveOptions) -> Result<String, String> {
    let mut backup = Backup::open(target)?;
    // A mistake in the setup ends the command. Later failures may pass, so they do not.
    let mut base = backup.take(false).map_err(|failure| match failure {
        Failure::Chain(why) => format!("{why}. Begin a new chain with `backup create --full`"),
        failure => failure.into(),
    })?;
    loop {
        progress(backup.report(&base));
        let mut failure = backup.follow(base, Duration::from_secs(*interval)).err();
        base = loop {
            match &failure {
                Some(Failure::Other(why) | Failure::Chain(why)) => {
                    progress(format!("archiving is interrupted: {why}"));
                    std::thread::sleep(RETRY_PAUSE);
                }
                Some(Failure::Snapshot(why)) => progress(why),
                None => {}
            }
            match backup.take(matches!(failure, Some(Failure::Chain(_)))) {
                Ok(taken) => break taken,
                Err(Failure::Snapshot(why)) => failure = Some(why.into()),
                Err(why) => failure = Some(why),
            }
        };
    }
}

/// Replaces the file whole, because its collector may read it at any time.
fn write_metric(path: &Path, destination: &str, seconds: i64) -> std::io::Result<()> {
    let name = "pinion_backup_timestamp_seconds";
    let label = destination.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let help = "The newest restore point has all writes up to this time.";
    let temporary = path.with_added_extension("new");
    let text =
        format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name}{{destination=\"{label}\"}} {seconds}\n");
    std::fs::write(&temporary, text)?;
    std::fs::set_permissions(&temporary, std::fs::Permissions::from_mode(0o644))?;
    std::fs::rename(temporary, path)
}

impl Target {
    /// Exports that the destination has all rows of a snapshot. A failure must not stop the backups.
    fn note_stored(&self, Snapshot { cut, .. }: &Snapshot) {
        let seconds = cut.time_ms.cast_signed().saturating_sub(cut.time_shift_ms) / 1000;
        if let Some(path) = &self.metrics_file
            && let Err(error) = write_metric(path, &self.to, seconds)
        {
            progress(format!("cannot write {}: {error}. Check --metrics-file", path.display()));
        }
    }
}

impl<'a> Backup<'a> {
    fn open(target: &'a Target) -> Result<Self, String> {
        let mut source = Source::new(Nodes::connect(&target.server)?, target.skip_lost_objects);
        let is_encrypted = source.info("persistence", "encryption_key")?.is_some_and(|key| key != "none");
        if is_encrypted && target.access.encryption_key_file.is_none() && !target.plaintext {
            return Err("the server encrypts its data. Pass --encryption-key-file, or --plaintext for an unencrypted backup".to_owned());
        }
        Ok(Self { target, repository: target.access.open(&target.to, true)?, source })
    }

    fn report(&self, Taken { name, point, .. }: &Taken) -> String {
        let Layer { written_rows, deleted_rows, bytes, .. } =
            point.layers.last().cloned().unwrap_or_default();
        let kind = if point.parent.is_some() { "incremental" } else { "full" };
        format!(
            "{kind} backup {} is in {}: {written_rows} rows written, {deleted_rows} deleted, {} stored",
            name.id,
            self.repository.store.location,
            size(bytes)
        )
    }

    /// Reads the key file again, unless it is a pipe. Returns whether the chain may use an outdated key.
    fn reread_keys(&mut self) -> Result<bool, String> {
        let path = self.target.access.encryption_key_file.as_deref().filter(|path| path.is_file());
        let (Some(path), Some(keys)) = (path, &mut self.repository.keys) else { return Ok(false) };
        let old = std::mem::replace(keys, pinion_node::key_file::read(path)?);
        Ok(old.current() != keys.current() || !old.ids().all(|id| keys.has(id)))
    }

    /// Takes a backup for which all rows are read.
    fn take(&mut self, is_full: bool) -> Result<Taken, Failure> {
        self.reread_keys()?;
        self.repository.claim(self.source.nodes.cluster)?;
        for _ in 1..SNAPSHOTS_MAX {
            match self.attempt(is_full) {
                Err(Failure::Snapshot(why)) => progress(why),
                result => return result,
            }
        }
        self.attempt(is_full)
    }

    /// What a new backup builds on: a point without a snapshot, and the layers of its whole chain.
    fn base(&self, is_full: bool) -> Result<(Point, Vec<Layer>), String> {
        let key = self.repository.keys.as_ref().and_then(|keys| keys.current());
        let empty = Point { seed: u64::from_le_bytes(super::random()?), key, ..Point::default() };
        let newest = self.repository.names(&[Folder::Partial, Folder::Backups])?.pop();
        let Some(name) = newest else { return Ok((empty, Vec::new())) };
        let point = match self.repository.read(&name) {
            // A full backup builds only on an unfinished full backup.
            Ok(point) if !is_full || name.folder == Folder::Partial && point.parent.is_none() => point,
            Err(why)
                if !is_full || name.folder == Folder::Partial && self.repository.store.is_unavailable() =>
            {
                return Err(why);
            }
            _ => return Ok((empty, Vec::new())),
        };
        // After a rotation, new points must not need the old key.
        if point.key != key {
            return Ok((empty, Vec::new()));
        }
        let layers = self.repository.layers(&point)?;
        if layers.len() >= CHAIN_LAYERS_MAX {
            return Ok((empty, Vec::new()));
        }
        layers.iter().try_for_each(|layer| layer.check_presence(&self.repository))?;
        if name.folder == Folder::Backups {
            return Ok((Point { parent: Some(name), layers: Vec::new(), ..point }, layers));
        }
        progress(format!(
            "resuming backup {}: {} are stored",
            name.id,
            size(point.layers.iter().map(|layer| layer.bytes).sum())
        ));
        Ok((
            Point { layers: point.layers.into_iter().filter(|layer| layer.chunks > 0).collect(), ..point },
            layers,
        ))
    }

    fn attempt(&mut self, is_full: bool) -> Result<Taken, Failure> {
        let base = self.base(is_full);
        let Self { repository, source, .. } = self;
        let unusable = |why: String| {
            if repository.store.is_unavailable() {
                return Failure::Other(why);
            }
            // They may be what is damaged.
            repository.discard_partial(None);
            Failure::Chain(why)
        };
        let (mut base, layers) = base.map_err(unusable)?;
        base.cluster = source.nodes.cluster.map(|id| format!("{id:032x}"));
        let (users, snapshot) = (source.users()?, source.snapshot()?);
        let mut name = Name { id: new_id(snapshot.cut)?, folder: Folder::Partial };
        let point_with = |layer: &Layer| {
            let layers = base.layers.iter().chain([layer]).cloned().collect();
            Point { layers, ..point_of(&snapshot, users.clone(), &base) }
        };
        let mut writer = Writer::new(repository, name.id.clone(), base.seed);
        repository.write(&name, &point_with(&writer.stored))?;
        let (mut earlier, mut recorded_chunks) = (Merge::new(repository, &base, layers), 0);
        let (mut rows, mut bytes, mut timer) = (0_u64, 0, EverySecond::new());
        source.read(&snapshot, None, |key, content| {
            let mut old = None;
            while let Some((stored, fingerprint)) = earlier.next_up_to(Some(key)).map_err(unusable)? {
                match stored == key {
                    true => old = Some(fingerprint),
                    false => writer.add((&stored, None))?,
                }
            }
            if old.is_some() && matches!(content, Content::Chunk(..)) {
                return Ok(());
            }
            let value = content.read()?;
            let value = value.as_deref();
            if old.is_none() || old != value.map(|value| describe(value, base.seed)) {
                writer.add((key, value))?;
            }
            if std::mem::replace(&mut recorded_chunks, writer.stored.chunks) != writer.stored.chunks {
                repository.write(&name, &point_with(&writer.stored))?;
            }
            (rows, bytes) = (rows + 1, bytes + (key.len() + value.map_or(0, <[u8]>::len)) as u64);
            if timer.is_due() {
                progress(format!(
                    "backing up: {rows} rows and {} read, {} stored",
                    size(bytes),
                    size(writer.stored.bytes)
                ));
            }
            Ok(())
        })?;
        while let Some((stored, _)) = earlier.next_up_to(None).map_err(unusable)? {
            writer.add((&stored, None))?;
        }
        writer.end_chunk()?;
        let point = point_with(&writer.stored);
        // `backup prune` may have run meanwhile.
        repository.layers(&point)?.iter().try_for_each(|layer| layer.check_presence(repository))?;
        name.folder = Folder::Backups;
        repository.write(&name, &point)?;
        repository.discard_partial(Some(&name.id));
        self.target.note_stored(&snapshot);
        Ok(Taken { name, point, snapshot })
    }

    /// Adds a point with the changes of each interval, until the chain is long enough or outdated.
    fn follow(&mut self, mut last: Taken, interval: Duration) -> Result<(), Failure> {
        let (mut due, mut points) = (Instant::now(), 0);
        let base = last.name.clone();
        while points < ARCHIVE_POINTS_MAX {
            due = (due + interval).max(Instant::now());
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if self.reread_keys()? {
                break;
            }
            let Self { repository, source, .. } = self;
            let (users, snapshot) = (source.users()?, source.snapshot()?);
            let name = Name { id: new_id(snapshot.cut)?, folder: Folder::Archive };
            let mut writer = Writer::new(repository, name.id.clone(), last.point.seed);
            source.read(&snapshot, Some(&last.snapshot), |key, content| {
                Ok(writer.add((key, content.read()?.as_deref()))?)
            })?;
            writer.end_chunk()?;
            let Layer { chunks, written_rows, deleted_rows, .. } = writer.stored;
            let backups = repository.names(&[Folder::Backups])?;
            if !backups.contains(&base) {
                break;
            }
            if chunks > 0 || users != last.point.users {
                // A newer backup may replace a damaged chain, and lets `backup prune` delete this one.
                if backups.last() > Some(&base) {
                    break;
                }
                let (parent, layers) = (Some(last.name), vec![writer.stored]);
                let point = Point { parent, layers, ..point_of(&snapshot, users, &last.point) };
                repository.write(&name, &point)?;
                progress(format!(
                    "restore point {}: {written_rows} rows written, {deleted_rows} deleted",
                    name.time()
                ));
                (last.name, last.point, points) = (name, point, points + 1);
            }
            self.target.note_stored(&snapshot);
            last.snapshot = snapshot;
        }
        Ok(())
    }
}

/// A point like `other`, at another snapshot.
fn point_of(snapshot: &Snapshot, users: Vec<String>, other: &Point) -> Point {
    let cut = snapshot.cut;
    Point {
        timestamp: cut.at.0,
        time_ms: cut.time_ms,
        time_shift_ms: cut.time_shift_ms,
        level: snapshot.level,
        users,
        ..other.clone()
    }
}
