//! Read-ahead of a walk: each time that it needs the disk it reads twice as much as before, in the way that it goes.
//!
//! What was read ahead stays as it is stored, within the budget of the cache. A block is verified and cached only when the walk comes to
//! it: neither damage nor a failure of the disk beyond its last row concerns a walk, and no block counts as used that was not.

use std::rc::Rc;

use super::block::Block;
use super::{Bytes, Meta, Table};
use crate::cache::{Cache, Reserved};
use crate::error::ReadError;
use crate::format::FileNumber;

/// Bytes of the longest read. From 128 KiB on the allocator would ask the kernel for each buffer.
const SPAN_BYTES_MAX: u64 = 96 << 10;

/// The read-ahead state of one walk: its direction, its next read size and the buffered bytes.
#[derive(Default)]
pub(crate) struct ReadAhead {
    is_backward: bool,
    /// Bytes of the next read, if its block is not longer.
    span_bytes: u64,
    window: Option<Window>,
}

/// Bytes of a file.
struct Window {
    file: FileNumber,
    offset: u64,
    bytes: Bytes,
    _reserved: Reserved,
}

impl ReadAhead {
    /// For a walk towards lower keys.
    pub fn backward() -> Self {
        Self { is_backward: true, ..Self::default() }
    }

    /// A data block, as [`Table::block`] gives it.
    pub async fn block(
        &mut self,
        table: &Rc<Table>,
        meta: &Rc<Meta>,
        number: usize,
    ) -> Result<Rc<Block>, ReadError> {
        if meta.blocks[number].is_empty() {
            let (file, read) =
                ((table.info.file, table.footer_at()), async |offset, len| table.read(offset, len).await);
            if let Some(bytes) = self.bytes(file, meta.block_range(number), &table.file.cache, read).await {
                return table.take_block(meta, number, bytes);
            }
        }
        table.block(meta, number).await
    }

    /// A `range` of a `file` of so many bytes, from what was `read` ahead, or is now; `None`: it is to be read by itself.
    pub async fn bytes(
        &mut self,
        (file, file_bytes): (FileNumber, u64),
        range: (u64, usize),
        cache: &Cache,
        read: impl AsyncFnOnce(u64, u64) -> Result<Bytes, ReadError>,
    ) -> Option<&[u8]> {
        if self.stored(file, range).is_none() {
            self.window = None;
            let (offset, len) = self.next_span(range, file_bytes)?;
            let reserved = cache.reserve(len as usize)?;
            cache.note_fetch(len);
            let bytes = read(offset, len).await.inspect_err(|_| self.span_bytes = 0).ok()?;
            self.window = Some(Window { file, offset, bytes, _reserved: reserved });
        }
        self.stored(file, range)
    }

    fn stored(&self, file: FileNumber, (offset, len): (u64, usize)) -> Option<&[u8]> {
        let window = self.window.as_ref().filter(|window| window.file == file)?;
        window.bytes.get(usize::try_from(offset.checked_sub(window.offset)?).ok()?..)?.get(..len)
    }

    /// Offset and length of a range with what follows it in the walk, if that is worth it.
    fn next_span(&mut self, (offset, len): (u64, usize), file_bytes: u64) -> Option<(u64, u64)> {
        let (span, len) = (self.span_bytes, len as u64);
        self.span_bytes = (2 * span.max(len)).min(SPAN_BYTES_MAX);
        let end = offset.checked_add(len).filter(|&end| end <= file_bytes && 0 < len && 2 * len <= span)?;
        Some(match self.is_backward {
            true => (end.saturating_sub(span), span.min(end)),
            false => (offset, span.min(file_bytes - offset)),
        })
    }
}
