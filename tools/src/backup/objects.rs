//! The files of S3 objects, which a backup stores as if they were rows.
//!
//! The record of a blob is followed by one row for each chunk of its file. The key of such a row is that of the
//! record, and the chunk's offset. Layers, encryption, `verify` and `prune` therefore need not know about files.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use pinion_gateway::blobs::format::{DIRECTORY, kept_by, path_of};
use pinion_state::snapshot::{Change, locate};
use pinion_state::{SYSTEM_DATABASE, decode_element};

/// The id of the blob whose record has this row key.
pub(super) fn blob_of(row: &[u8]) -> Option<u128> {
    locate(row).filter(|(database, _)| *database == SYSTEM_DATABASE)?;
    let mut key = Vec::new();
    let (_, name) = decode_element(row, &mut key)?;
    kept_by(&key, name)
}

pub(super) fn chunk_row(record: &[u8], offset: u64) -> Vec<u8> {
    [record, &offset.to_be_bytes()].concat()
}

/// The blob and the offset of a [`chunk_row`].
pub(super) fn chunk_of(row: &[u8]) -> Option<(u128, u64)> {
    let (record, offset) = row.split_last_chunk()?;
    Some((blob_of(record)?, u64::from_be_bytes(*offset)))
}

/// Writes and deletes the files among some changes, durably. It can be repeated.
pub(super) fn restore<'a>(data_dir: &Path, changes: impl Iterator<Item = Change<'a>>) -> io::Result<()> {
    let (path_of, mut unsynced) = (|id| data_dir.join(DIRECTORY).join(path_of((id, true))), BTreeSet::new());
    for (row, value) in changes {
        if let (Some((id, offset)), Some(bytes)) = (chunk_of(row), value) {
            let path = path_of(id);
            fs::create_dir_all(path.parent().expect("it is in a section"))?;
            File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .open(&path)?
                .write_all_at(bytes, offset)?;
            // The file, its section, the directory of the sections, and the data directory.
            unsynced.extend(path.ancestors().take(4).map(Path::to_owned));
        } else if let (Some(id), None) = (blob_of(row), value) {
            fs::remove_file(path_of(id))
                .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        }
    }
    unsynced.iter().try_for_each(|path| File::open(path)?.sync_all())
}
