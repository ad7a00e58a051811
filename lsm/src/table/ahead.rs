//! Read-ahead of a walk: each time that it needs the disk it reads twice as much as before, in the way that it goes.
//!
//! What was read ahead stays as it is stored, within the budget of the cache. A block is verified and cached only when the walk comes to
//! it: neither damage nor a failure of the disk beyond its last row concerns a walk, and no block counts as used that was not.

use std::rc::Rc;

use super::block::Block;
use super::{Bytes, Meta, Table};
use crate::cache::Reserved;
use crate::error::ReadError;
use crate::format::FileNumber;

/// Bytes of the longest read. From 128 KiB on the allocator would ask the kernel for each buffer.
const SPAN_BYTES_MAX: u64 = 96 << 10;

/// See the module page.
#[derive(Default)]
pub(super) struct ReadAhead {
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
            let range = meta.block_range(number);
            if self.stored(table, range).is_none() {
                self.window = None;
                self.window = self.read(table, range).await;
            }
            if let Some(bytes) = self.stored(table, range) {
                return table.take_block(meta, number, bytes);
            }
        }
        table.block(meta, number).await
    }

    fn stored(&self, table: &Table, (offset, len): (u64, usize)) -> Option<&[u8]> {
        let window = self.window.as_ref().filter(|window| window.file == table.info.file)?;
        window.bytes.get(usize::try_from(offset.checked_sub(window.offset)?).ok()?..)?.get(..len)
    }

    /// A block and what follows it in the walk; `None`: the block is to be read by itself.
    async fn read(&mut self, table: &Table, (offset, len): (u64, usize)) -> Option<Window> {
        let (span, len) = (self.span_bytes, len as u64);
        self.span_bytes = (2 * span.max(len)).min(SPAN_BYTES_MAX);
        if span < 2 * len {
            return None;
        }
        let (offset, end) = match self.is_backward {
            true => ((offset + len).saturating_sub(span), offset + len),
            false => (offset, (offset + span).min(table.footer_at())),
        };
        let reserved = table.file.cache.reserve(span as usize)?;
        let bytes = table.read(offset, end - offset).await.inspect_err(|_| self.span_bytes = 0).ok()?;
        Some(Window { file: table.info.file, offset, bytes, _reserved: reserved })
    }
}
