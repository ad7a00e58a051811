//! Any range of a file, read in whole sectors of the disk.
//!
//! A compressed data block mostly lies across two blocks of the disk. In sectors of 512 bytes it is half as much to transfer, into one page of memory.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::RangeInclusive;

use pinion_wal::disk::{AlignedBuf, BLOCK_BYTES, Disk, DiskOp, Done, FileId, Fixed, OpFuture};

use crate::error::ReadError;

/// Bytes that a compaction reads at once. The log may wait behind them: 0.1 ms on a virtual disk.
pub(super) const WINDOW_BYTES: usize = 64 << 10;

/// Buffers that are used again: for reads of how many bytes, and how many are kept. Those of data blocks, and those of windows.
const KINDS: [(RangeInclusive<usize>, usize); 2] =
    [(0..=2 * BLOCK_BYTES, 256), (WINDOW_BYTES..=WINDOW_BYTES + BLOCK_BYTES, 4)];

thread_local! {
    /// Else each read allocates and zeroes one: the allocator and `memset` had a tenth of a core whose reads go to the disk. For a
    /// window the kernel would have to find fresh pages.
    static SPARES: RefCell<[VecDeque<AlignedBuf>; KINDS.len()]> = RefCell::default();
}

/// Room for so many bytes, with any contents.
fn buffer(bytes: usize) -> AlignedBuf {
    let Some(kind) = KINDS.iter().position(|(reads, _)| reads.contains(&bytes)) else {
        return AlignedBuf::zeroed(bytes);
    };
    SPARES.with_borrow_mut(|spares| spares[kind].pop_back()).unwrap_or_else(|| {
        let mut buf = AlignedBuf::zeroed(*KINDS[kind].0.end());
        buf.set_fixed(if bytes < WINDOW_BYTES { Fixed::Wanted } else { Fixed::No });
        buf
    })
}

/// Keeps a buffer for the next read, if it is of use.
fn spare(buf: AlignedBuf) {
    if let Some(kind) = KINDS.iter().position(|(reads, _)| *reads.end() == buf.capacity()) {
        SPARES.with_borrow_mut(|spares| {
            // Registered ones are used first, and all kept: the kernel would hold on to their pages.
            if matches!(buf.fixed(), Fixed::At { .. }) {
                spares[kind].push_back(buf);
            } else if spares[kind].len() < KINDS[kind].1 {
                spares[kind].push_front(buf);
            }
        });
    }
}

/// Bytes of a file on their way.
pub(crate) struct Reading {
    op: OpFuture,
    skip: usize,
    len: usize,
}

impl Reading {
    /// Starts to read the sectors in which `len` bytes at `offset` lie.
    pub fn start(disk: &Disk, file: FileId, offset: u64, len: u64) -> Self {
        let sector = disk.sector_bytes(file) as u64;
        let (start, end) = (offset / sector * sector, (offset + len).next_multiple_of(sector));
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
        self.buf.take().into_iter().for_each(spare);
    }
}

#[cfg(test)]
mod tests {
    use pinion_wal::disk::sim::{Faults, SimDisk};
    use pinion_wal::disk::{Access, block_on};

    use super::*;

    #[test]
    fn a_read_takes_the_sectors_of_its_bytes_and_no_others() {
        let (disk, mut driver) = (Disk::new(), SimDisk::new(1, Faults::default()));
        let (file, _) = block_on(&disk, &mut driver, None, disk.open("f", Access::CreateNew)).unwrap();
        // A driver that does not know says 0.
        for (sector, expected) in [(4096, (0, 8192)), (0, (0, 8192)), (8192, (0, 8192)), (512, (3584, 1024))]
        {
            disk.set_sector_bytes(file, sector);
            let reading = Reading::start(&disk, file, 4000, 100);
            let DiskOp::Read { offset, len, .. } = disk.next_submission().unwrap().op else { unreachable!() };
            assert_eq!(((offset, len), offset + reading.skip as u64), (expected, 4000));
        }
    }
}
