//! `pinionctl backup create` and `pinionctl backup archive`.

use std::time::{Duration, Instant};

use clap::Args;

use super::layer::{Layer, Merge, Writer, describe};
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
    #[command(flatten)]
    server: NewServer,
}

struct Backup<'a> {
    access: &'a Access,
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
    let mut base = backup.take(false)?;
    loop {
        progress(backup.report(&base));
        let mut failure = backup.follow(base, Duration::from_secs(*interval)).err();
        base = loop {
            match failure {
                Some(Failure::Other(why)) => {
                    progress(format!("archiving is interrupted: {why}"));
                    std::thread::sleep(RETRY_PAUSE);
                }
                Some(Failure::Snapshot(why)) => progress(why),
                None => {}
            }
            match backup.take(false) {
                Ok(taken) => break taken,
                Err(why) => failure = Some(why.into()),
            }
        };
    }
}

impl<'a> Backup<'a> {
    fn open(target: &'a Target) -> Result<Self, String> {
        let mut source = Source::connect(target.server.endpoint()?, target.skip_lost_objects)?;
        let is_encrypted = source.info("persistence", "encryption_key")?.is_some_and(|key| key != "none");
        if is_encrypted && target.access.encryption_key_file.is_none() && !target.plaintext {
            return Err("the server encrypts its data. Pass --encryption-key-file, or --plaintext for an unencrypted backup".to_owned());
        }
        Ok(Self { access: &target.access, repository: target.access.open(&target.to, true)?, source })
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

    /// Takes a backup for which all rows are read.
    fn take(&mut self, is_full: bool) -> Result<Taken, String> {
        // The key may have been rotated. A pipe cannot be read again.
        if let Some(path) = self.access.encryption_key_file.as_deref().filter(|path| path.is_file()) {
            self.repository.keys = Some(pinion_core::node::key_file::read(path)?);
        }
        for _ in 1..SNAPSHOTS_MAX {
            match self.attempt(is_full) {
                Err(Failure::Snapshot(why)) => progress(why),
                result => return Ok(result?),
            }
        }
        Ok(self.attempt(is_full)?)
    }

    /// What a new backup builds on: a point without a snapshot, and the layers of its whole chain.
    fn base(&self, is_full: bool) -> Result<(Point, Vec<Layer>), String> {
        let is_encrypted = self.repository.keys.is_some();
        let empty = Point { seed: u64::from_le_bytes(super::random()?), is_encrypted, ..Point::default() };
        let newest = self.repository.names(&[Folder::Partial, Folder::Backups])?.pop();
        let Some(name) = newest else { return Ok((empty, Vec::new())) };
        let point = match self.repository.read(&name) {
            // A full backup builds only on an unfinished full backup.
            Ok(point) if !is_full || name.folder == Folder::Partial && point.parent.is_none() => point,
            Err(why) if !is_full => return Err(why),
            _ => return Ok((empty, Vec::new())),
        };
        let layers = self.repository.layers(&point)?;
        if point.is_encrypted != is_encrypted || layers.len() >= CHAIN_LAYERS_MAX {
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
            // They may be what is damaged.
            repository.discard_partial(None);
            format!("{why}. With --full, a backup needs no earlier one")
        };
        let (base, layers) = base.map_err(unusable)?;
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
        Ok(Taken { name, point, snapshot })
    }

    /// Adds a point with the changes of each interval, until the chain is long enough or outdated.
    fn follow(&mut self, mut last: Taken, interval: Duration) -> Result<(), Failure> {
        let (Self { repository, source, .. }, mut due, mut points) = (self, Instant::now(), 0);
        let base = last.name.clone();
        while points < ARCHIVE_POINTS_MAX {
            due = (due + interval).max(Instant::now());
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let (users, snapshot) = (source.users()?, source.snapshot()?);
            let name = Name { id: new_id(snapshot.cut)?, folder: Folder::Archive };
            let mut writer = Writer::new(repository, name.id.clone(), last.point.seed);
            source.read(&snapshot, Some(&last.snapshot), |key, content| {
                writer.add((key, content.read()?.as_deref()))
            })?;
            writer.end_chunk()?;
            let Layer { chunks, written_rows, deleted_rows, .. } = writer.stored;
            if chunks > 0 || users != last.point.users {
                // A newer backup may replace a damaged chain, and lets `backup prune` delete this one.
                if repository.names(&[Folder::Backups])?.last() > Some(&base) {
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
