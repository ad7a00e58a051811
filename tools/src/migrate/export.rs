//! `pinionctl export`: writes the keys of a running server to an RDB file.
//!
//! It reads one pinned [snapshot](super::snapshot), so the file has each transaction whole or not at all.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use pinion_state::rdb::{self, crc64, module};

use super::rdb_file::{HEADER_BYTES, opcode};
use super::{EverySecond, NewServer, Problems, progress, snapshot};
use crate::backup::nodes::Nodes;
use crate::backup::source::{Failure, Source};

/// SWAPDB ends a snapshot, and so does a long outage. The export then begins again.
const ATTEMPTS: u32 = 3;

const DISPUTED: &str = "a string of this stream has 16,378 or 2,097,146 bytes, and no file with it suits all \
                        versions of Redis. For Redis 7.0, pass --for-redis-7-0. Otherwise copy with the proxy, or \
                        delete the entry";

/// The flags of `pinionctl export`.
#[derive(Args)]
pub struct Options {
    /// RDB file to write
    file: PathBuf,
    /// Replace the file if it exists
    #[arg(long)]
    overwrite: bool,
    /// Also export the streams that only Redis 7.0 can read. Newer servers crash on them
    #[arg(long)]
    for_redis_7_0: bool,
    #[command(flatten)]
    server: NewServer,
}

/// Runs the export. The file gets its name only when it is complete and synced.
///
/// # Errors
/// If a key cannot be read, or the file cannot be written.
pub fn run(Options { file: path, overwrite, for_redis_7_0, server }: &Options) -> Result<String, String> {
    let name = path.display();
    match std::fs::metadata(path) {
        Ok(metadata) if !metadata.is_file() => return Err(format!("{name} is not a regular file")),
        Ok(_) if !overwrite => {
            return Err(format!("{name} exists. Choose another name, or pass --overwrite"));
        }
        _ => {}
    }
    let mut server = Source::new(Nodes::connect(server)?, false);
    if server.info("server", "pinion_version")?.is_none() {
        return Err(format!("{} is not Pinion. Use `redis-cli --rdb` for Redis", server.nodes.address()));
    }
    let failed = |error: io::Error| format!("cannot write {name}: {error}");
    let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&partial);
    let file = file.map_err(failed)?;
    let written = write_with_retries(&mut server, &file, *for_redis_7_0, &failed).and_then(
        |Written { keys, version, needs }| {
            seal(&file, version).and_then(|()| publish(&partial, path)).map_err(failed)?;
            let readers = match version {
                rdb::VERSION => "Redis 7.0 or later, or Valkey",
                _ => "Redis 7.4 or later, because hash fields have expiry times",
            };
            let needs: String = needs.iter().map(|need| format!(". {need}")).collect();
            Ok(format!("exported {keys} keys to {name}. It needs {readers}{needs}"))
        },
    );
    written.map_err(|why| {
        let _ = std::fs::remove_file(&partial);
        format!("{why}. No file was written")
    })
}

struct Written {
    keys: u64,
    /// The RDB version that the keys need.
    version: u16,
    /// Sentences on what else they need.
    needs: BTreeSet<&'static str>,
}

fn write_with_retries(
    server: &mut Source,
    mut file: &File,
    for_redis_7_0: bool,
    failed: &dyn Fn(io::Error) -> String,
) -> Result<Written, String> {
    for _ in 1..ATTEMPTS {
        match write_records(server, file, for_redis_7_0, failed) {
            Err(Failure::Snapshot(why)) => progress(format!("{why}. The export begins again")),
            result => return Ok(result?),
        }
        file.set_len(0).and_then(|()| file.rewind()).map_err(failed)?;
    }
    Ok(write_records(server, file, for_redis_7_0, failed)?)
}

/// Takes a snapshot, and writes all but the header and the checksum.
fn write_records(
    server: &mut Source,
    file: &File,
    for_redis_7_0: bool,
    failed: &dyn Fn(io::Error) -> String,
) -> Result<Written, Failure> {
    let pinned = server.snapshot()?;
    let (mut out, mut head) = (BufWriter::with_capacity(1 << 20, file), vec![0; HEADER_BYTES]);
    for source in snapshot::libraries(server, &pinned)? {
        head.push(opcode::LIBRARY);
        rdb::put_string(&source, usize::MAX, &mut head);
    }
    let (mut count, mut version, mut needs, mut db) = (0, rdb::VERSION, BTreeSet::new(), None);
    let (mut unreadable, mut timer) = (Problems::default(), EverySecond::new());
    snapshot::keys(server, &pinned, |key, value| {
        match (value.module(), value.depends_on_redis_version()) {
            (Some(module::Value::Json(_)), _) => _ = needs.insert("Its JSON documents need the JSON module"),
            (Some(module::Value::Bloom(_)), _) => _ = needs.insert("Only Pinion loads its Bloom filters"),
            (None, true) if for_redis_7_0 => _ = needs.insert("Only Redis 7.0 reads all its streams"),
            (None, true) => unreadable.add(format!("{key}: {DISPUTED}")),
            (None, false) => {}
        }
        if db.replace(key.db) != Some(key.db) {
            head.push(opcode::SELECT);
            rdb::put_length(key.db.into(), &mut head);
        }
        if let Some(deadline_ms) = value.deadline_ms {
            head.push(opcode::DEADLINE_MS);
            head.extend_from_slice(&deadline_ms.to_le_bytes());
        }
        head.push(value.kind);
        rdb::put_string(&key.name, usize::MAX, &mut head);
        (count, version) = (count + 1, version.max(value.version));
        if timer.is_due() {
            progress(format!("exporting: {count} keys"));
        }
        out.write_all(&std::mem::take(&mut head)).and_then(|()| out.write_all(&value.body)).map_err(failed)
    })?;
    if unreadable.count > 0 {
        let Problems { count, lines } = unreadable;
        return Err(format!("some keys cannot be exported:\n{lines}{count} in all").into());
    }
    head.push(opcode::END);
    out.write_all(&head).and_then(|()| out.flush()).map_err(failed)?;
    Ok(Written { keys: count, version, needs })
}

/// Writes the header, then reads the file back to compute the checksum, which covers the header.
fn seal(mut file: &File, version: u16) -> io::Result<()> {
    file.rewind()?;
    file.write_all(format!("REDIS{version:04}").as_bytes())?;
    file.rewind()?;
    let (mut sum, mut buffer) = (0, vec![0; 1 << 20]);
    while let len @ 1.. = file.read(&mut buffer)? {
        sum = crc64(sum, &buffer[..len]);
    }
    file.write_all(&sum.to_le_bytes())?;
    file.sync_all()
}

/// Renames a synced file, and makes the new name durable.
pub(super) fn publish(partial: &Path, path: &Path) -> io::Result<()> {
    std::fs::rename(partial, path)?;
    File::open(path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")))?.sync_all()
}
