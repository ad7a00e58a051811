//! Any range of a file, read in whole blocks of the disk.

use std::cell::RefCell;

use pinion_wal::disk::{AlignedBuf, BLOCK_BYTES, Disk, DiskOp, Done, FileId, OpFuture};

use crate::error::ReadError;

/// Bytes of a buffer that is used again: a data block lies in two blocks of the disk.
const SPARE_BYTES: usize = 2 * BLOCK_BYTES;
/// So many are kept.
const SPARES_MAX: usize = 256;

thread_local! {
    /// Else each read allocates and zeroes one: the allocator and `memset` had a tenth of a core whose reads go to the disk.
    static SPARES: RefCell<Vec<AlignedBuf>> = const { RefCell::new(Vec::new()) };
}

/// Room for so many bytes, with any contents.
fn buffer(bytes: usize) -> AlignedBuf {
    let spare = if bytes <= SPARE_BYTES { SPARES.with_borrow_mut(Vec::pop) } else { None };
    spare.unwrap_or_else(|| AlignedBuf::zeroed(bytes.max(SPARE_BYTES)))
}

/// Bytes of a file on their way.
pub(crate) struct Reading {
    op: OpFuture,
    skip: usize,
    len: usize,
}

impl Reading {
    /// Starts to read the blocks of the disk in which `len` bytes at `offset` lie.
    pub fn start(disk: &Disk, file: FileId, offset: u64, len: u64) -> Self {
        let start = offset / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        let end = (offset + len).next_multiple_of(BLOCK_BYTES as u64);
        let bytes = |len: u64| usize::try_from(len).expect("blocks fit memory");
        let span = bytes(end - start);
        let op = disk.start(DiskOp::Read { file, offset: start, buf: buffer(span), len: span });
        Self { op, skip: bytes(offset - start), len: bytes(len) }
    }

    /// Waits for them.
    pub async fn end(self) -> Result<Bytes, ReadError> {
        let Self { op, skip, len } = self;
        Ok(Bytes { buf: Some(op.await.map(Done::into_buffer)?), skip, len })
    }
}

/// Bytes that were read.
pub(crate) struct Bytes {
    /// There until they are dropped.
    buf: Option<AlignedBuf>,
    skip: usize,
    len: usize,
}

impl std::ops::Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buf.as_ref().expect("they are not dropped")[self.skip..self.skip + self.len]
    }
}

impl Drop for Bytes {
    fn drop(&mut self) {
        let Some(buf) = self.buf.take().filter(|buf| buf.capacity() == SPARE_BYTES) else { return };
        SPARES.with_borrow_mut(|spares| spares.extend((spares.len() < SPARES_MAX).then_some(buf)));
    }
}
