//! Estimates of how much of a tree lies in a range of keys.

use std::rc::Rc;

use super::{KeyRange, Tree};
use crate::error::ReadError;
use crate::table::Table;
use crate::version::Version;

/// The size of a tree at one moment. It keeps the tables of that moment on the disk.
pub struct Sizes {
    version: Rc<Version>,
    /// Bytes of the dirty rows, without their displaced versions.
    pub memory_bytes: u64,
}

impl Tree {
    /// Its size now.
    #[must_use]
    pub fn sizes(&self) -> Sizes {
        let memory_bytes =
            self.shared.layers.borrow().pools().map(|pool| pool.dirty_row_bytes() as u64).sum();
        Sizes { version: self.shared.version(), memory_bytes }
    }
}

impl Sizes {
    /// The bytes of tables and their blobs within a range, to about one block per table. Excised parts
    /// of files do not count. It reads the index of a file that a bound falls into, and counts the
    /// whole file if that fails.
    pub async fn table_bytes(&self, range: KeyRange<'_>) -> u64 {
        let mut sum = 0;
        for (_, table) in self.version.tables() {
            let info = &table.info;
            if info.ends_before(range.from) || range.to.is_some_and(|to| *to <= *info.min) {
                continue;
            }
            let from = offset_of(table, range.from.max(&info.min)).await.unwrap_or(0);
            let to = match range.to.filter(|to| **to <= *info.max) {
                Some(to) => offset_of(table, to).await,
                None if info.max == info.file_keys().1 && !info.is_open() => Ok(info.bytes),
                None => offset_of(table, &info.max).await,
            };
            let part = u128::from(to.unwrap_or(info.bytes).saturating_sub(from));
            sum += (part * u128::from(info.bytes + info.blob_bytes()) / u128::from(info.bytes.max(1))) as u64;
        }
        sum
    }
}

/// About where a key lies in the file of a table.
async fn offset_of(table: &Table, key: &[u8]) -> Result<u64, ReadError> {
    if key <= table.info.file_keys().0 {
        return Ok(0);
    }
    let (meta, block) = table.seek(key).await?;
    let handle = meta.index.handle(block);
    Ok(handle.offset + u64::from(handle.bytes / 2))
}
