//! Keeps the history of a core in the file `traffic-NNNN`, one record to a block.
//!
//! Blocks are overwritten in place and never synced, so the file does not delay the log. A block that
//! is torn or damaged fails its checksum, and only its record is lost. No error here stops the node.
//!
//! The file is never encrypted. A node that has a key file stores no key names in it.

use pinion_io::disk::{Access, AlignedBuf, BLOCK_BYTES, Cause, Disk, DiskError};
use pinion_io::task::{Class, Join, Spawner};
use pinion_state::CoreId;

use super::history::{History, RECORDS_MAX};
use super::record::Record;

const PREFIX: &str = "traffic-";

pub(crate) struct HistoryFile {
    path: String,
    writing: Option<Join<Result<(), DiskError>>>,
    has_failed: bool,
}

impl HistoryFile {
    /// Reads what is left of the history. Core 0 also removes the files of cores that no longer exist.
    pub async fn open(disk: &Disk, core: CoreId, cores: u16) -> (Self, History) {
        let names = if core.0 == 0 { disk.list("").await.unwrap_or_default() } else { Vec::new() };
        for name in names {
            if name.strip_prefix(PREFIX).and_then(|core| core.parse::<u16>().ok()) >= Some(cores) {
                let _ = disk.remove(&name).await;
            }
        }
        let path = format!("{PREFIX}{:04}", core.0);
        let records = read(disk, &path).await.unwrap_or_default();
        // A block that is not valid may contain names too.
        let has_names = records.iter().any(|record| record.as_ref().is_none_or(|it| !it.keys.is_empty()));
        if has_names && disk.keys().are_configured() {
            let blocks = records.iter().map(|record| encode(record.as_ref(), disk)).enumerate().collect();
            if write(disk.clone(), path.clone(), blocks).await.is_err() {
                let _ = disk.remove(&path).await;
            }
        }
        (Self { path, writing: None, has_failed: false }, History::of(records))
    }

    /// Starts to write the changed records, unless an earlier write is still running. Returns the
    /// error of the earlier write, if the one before it succeeded.
    pub fn save(&mut self, history: &mut History, disk: &Disk, spawner: &Spawner) -> Option<DiskError> {
        let error = match &self.writing {
            Some(writing) => writing.take()?.err(),
            None => None,
        };
        let encode = |block: usize| (block, encode(history.records[block].as_ref(), disk));
        let blocks = std::mem::take(&mut history.changed).into_iter().map(encode).collect();
        self.writing =
            Some(spawner.spawn_join(Class::Background, write(disk.clone(), self.path.clone(), blocks)));
        let had_failed = std::mem::replace(&mut self.has_failed, error.is_some());
        error.filter(|_| !had_failed)
    }
}

fn encode(record: Option<&Record>, disk: &Disk) -> AlignedBuf {
    let (mut bytes, mut buf) = (Vec::new(), AlignedBuf::zeroed(BLOCK_BYTES));
    match record {
        Some(record) if disk.keys().are_configured() => {
            Record { keys: Vec::new(), ..record.clone() }.encode(&mut bytes)
        }
        Some(record) => record.encode(&mut bytes),
        None => {}
    }
    buf[..bytes.len()].copy_from_slice(&bytes);
    buf
}

async fn read(disk: &Disk, path: &str) -> Result<Vec<Option<Record>>, DiskError> {
    let (file, bytes) = disk.open(path, Access::Read).await?;
    let length = (bytes / BLOCK_BYTES as u64).min(RECORDS_MAX as u64) as usize * BLOCK_BYTES;
    let mut records = Vec::new();
    if length > 0
        && let Ok(buf) = disk.read(file, 0, AlignedBuf::zeroed(length), length).await
    {
        records.extend(buf[..length].chunks(BLOCK_BYTES).map(|mut block| Record::decode(&mut block)));
    }
    disk.close(file).await?;
    Ok(records)
}

async fn write(disk: Disk, path: String, blocks: Vec<(usize, AlignedBuf)>) -> Result<(), DiskError> {
    let (file, _) = match disk.open(&path, Access::ReadWrite).await {
        Err(DiskError { cause: Cause::NotFound, .. }) => disk.open(&path, Access::CreateNew).await?,
        opened => opened?,
    };
    let mut written = Ok(());
    for (block, buf) in blocks {
        let offset = (block * BLOCK_BYTES) as u64;
        written = written.and(disk.write(file, offset, buf, BLOCK_BYTES, false).await.map(drop));
    }
    written.and(disk.close(file).await)
}
