//! `pinionctl backup restore`: builds a data directory from a restore point.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use pinion_io::crypto::Keys;
use pinion_io::disk::direct::DirectDisk;
use pinion_node::{Directory, LOCK_FILE};
use pinion_shard::directory::recovery::Restore;
use pinion_state::layout::{Bootstrap, MARKER, default_group_count};
use pinion_state::limits::{DATA_GROUPS_MAX, MEMBERS_MAX, REPLICATION_FACTOR};
use pinion_state::{ClusterId, NodeId};

use super::repository::{Name, Repository};
use super::{Access, objects, parse_time, random, size};
use crate::migrate::{EverySecond, progress};

/// The ACL file that a restore leaves in the data directory.
const USERS: &str = "users.acl";

/// The flags of `pinionctl backup restore`.
#[derive(Args)]
pub struct Options {
    /// Directory or s3://BUCKET/PREFIX that holds the backups
    #[arg(long, value_name = "DEST")]
    from: String,
    /// New or empty directory for the server. With a key file, it is encrypted too
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Empty directories on further disks, separated by commas, which share the tables
    #[arg(long, value_name = "DIRS", value_delimiter = ',')]
    table_dirs: Vec<PathBuf>,
    /// Restore the last point at or before this time, such as 2030-01-31T12:00:00Z. Default: the newest
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<i64>,
    /// Data groups of the new cluster. Default: 4 for each CPU, or fewer above 8 CPUs
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(DATA_GROUPS_MAX)))]
    groups: Option<u32>,
    /// Replicas of each group, once the cluster has that many nodes
    #[arg(long, value_name = "COUNT", default_value_t = REPLICATION_FACTOR, value_parser = clap::value_parser!(u8).range(1..=MEMBERS_MAX as i64))]
    replication_factor: u8,
    #[command(flatten)]
    access: Access,
    /// Accept an unencrypted backup, although a key file is given
    #[arg(long)]
    plaintext: bool,
}

/// Writes a file durably, under a temporary name at first.
fn write_file(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.new"));
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all())?;
    std::fs::rename(temporary, dir.join(name))?;
    File::open(dir)?.sync_all()
}

/// The point and the number of groups of an interrupted restore. Fails if the directory has anything else.
fn interrupted(dir: &Path) -> Result<Option<(Name, u32)>, String> {
    let (shown, mut names) = (dir.display(), Vec::new());
    match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => {
            let listed = entries.and_then(|entries| {
                entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()
            });
            names.extend(listed.map_err(|error| format!("cannot read {shown}: {error}"))?);
        }
    }
    let has = |name: &str| names.iter().any(|other| other == name);
    if has(MARKER) && !has(pinion_state::layout::FILE) {
        let marker =
            std::fs::read(dir.join(MARKER)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let marker = marker.filter(|(_, groups)| (1..=DATA_GROUPS_MAX).contains(groups));
        return marker
            .map(Some)
            .ok_or_else(|| format!("cannot read {shown}/{MARKER}. Empty the directory, and restore again"));
    }
    let ignored = [LOCK_FILE, "lost+found", &format!("{MARKER}.new")].map(std::ffi::OsString::from);
    match names.iter().find(|name| !ignored.contains(name)) {
        Some(name) => Err(format!(
            "{shown} is not empty: it has {}. Nothing was changed. Choose a new or empty directory",
            name.display()
        )),
        None => Ok(None),
    }
}

fn choose(repository: &Repository, at: Option<i64>) -> Result<Name, String> {
    let names = repository.restore_points()?;
    let chosen = names.iter().rfind(|name| at.is_none_or(|at| name.time_ms() <= at));
    chosen
        .cloned()
        .ok_or_else(|| format!("the oldest restore point is {}. Choose a later --at", names[0].time()))
}

pub(super) fn run(options: &Options) -> Result<String, String> {
    let (dir, shown) = (&options.data_dir, options.data_dir.display());
    let repository = options.access.open(&options.from, false)?;
    let (chosen, begun) = (choose(&repository, options.at)?, interrupted(dir)?);
    let default_groups = default_group_count(pinion_runtime::pin::available().len() as u16);
    // An archive may have added points since the interruption.
    let (name, groups) =
        begun.clone().unwrap_or_else(|| (chosen.clone(), options.groups.unwrap_or(default_groups)));
    if options.at.is_some() && name != chosen || options.groups.is_some_and(|wanted| wanted != groups) {
        return Err(format!(
            "{shown} has an interrupted restore. Resume it with --at {} --groups {groups}, or empty the directory",
            name.time()
        ));
    }
    let point = repository.read(&name)?;
    if repository.keys.is_some() && point.key.is_none() && !options.plaintext {
        let shown = repository.store.describe(&name.path());
        return Err(format!(
            "{shown} is not encrypted, so the key cannot prove who wrote it. Pass --plaintext to restore it"
        ));
    }
    let layers = repository.layers(&point)?;

    let _held = Directory::hold(dir).map_err(|error| error.to_string())?;
    if interrupted(dir)? != begun {
        return Err(format!("another process has changed {shown}. Choose another directory"));
    }
    let unwritable = |error: io::Error| format!("cannot write to {shown}: {error}");
    write_file(dir, MARKER, &serde_json::json!([name, groups]).to_string()).map_err(unwritable)?;
    let stopped = |why: &dyn std::fmt::Display| {
        format!(
            "{why}. The restore is incomplete, and no server opens {shown}. Fix the cause and run this command again, or empty the directory and choose an earlier point with --at. Empty those in --table-dirs too"
        )
    };
    let (cluster, node) =
        (ClusterId(u128::from_le_bytes(random()?)), NodeId(u64::from_le_bytes(random()?) >> 16 | 1));
    let bootstrap =
        Bootstrap { replication_factor: Some(options.replication_factor), ..Bootstrap::alone(cluster, node) };
    crate::offline::raise_file_limit();
    let data_key = || random().expect("the kernel has just given random bytes");
    let keys = repository.keys.clone().map(|ring| Keys::new(ring, data_key));
    let volumes =
        pinion_node::volumes::open(dir, &options.table_dirs, &[]).map_err(|why| stopped(&why))?.volumes;
    let table_dirs = Vec::from_iter(volumes.tables().iter().map(|volume| volume.path.as_str())).join(",");
    let (mut disk, settings) = (
        DirectDisk::new(dir).map_err(|error| stopped(&error))?.with_volumes(volumes),
        crate::recover::settings(&[], keys.unwrap_or_default()),
    );
    let mut restore =
        Restore::open(&mut disk, &settings, bootstrap, groups).map_err(|error| stopped(&error))?;
    let (total, mut timer) = (layers.iter().map(|layer| layer.chunks).sum::<u64>(), EverySecond::new());
    if begun.is_some() {
        progress(format!(
            "resuming the restore of {} at chunk {} of {total}",
            name.id,
            restore.chunks().min(total)
        ));
    }
    let chunks = layers.iter().flat_map(|layer| (0..layer.chunks).map(move |chunk| (layer, chunk)));
    for (layer, chunk) in chunks.skip(restore.chunks() as usize) {
        let chunk = layer.read(&repository, &point, chunk).map_err(|why| stopped(&why))?;
        objects::restore(dir, chunk.rows()).map_err(|error| stopped(&unwritable(error)))?;
        restore
            .add(chunk.rows().filter(|(row, _)| objects::chunk_of(row).is_none()))
            .map_err(|error| stopped(&error))?;
        if timer.is_due() {
            progress(format!("restoring: chunk {} of {total}", restore.chunks()));
        }
    }
    write_file(dir, USERS, &(point.users.join("\n") + "\n")).map_err(|error| stopped(&unwritable(error)))?;
    restore.require_level(point.level);
    restore.finish(total, point.cut()).map_err(|error| stopped(&error))?;
    std::fs::remove_file(dir.join(MARKER)).map_err(unwritable)?;
    Ok(format!(
        "restored the state of {} from {} of backups into {groups} groups. Start the server with its users:\n  pinion --data-dir {shown}{} --aclfile {}{}",
        name.time(),
        size(layers.iter().map(|layer| layer.bytes).sum()),
        if table_dirs.is_empty() { table_dirs } else { format!(" --table-dirs {table_dirs}") },
        dir.join(USERS).display(),
        options
            .access
            .encryption_key_file
            .as_deref()
            .map_or_else(String::new, |path| format!(" --encryption-key-file {}", path.display()))
    ))
}
