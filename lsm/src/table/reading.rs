//! Any range of a file, read in whole sectors of the disk.
//!
//! A compressed data block mostly lies across two blocks of the disk. In sectors of 512 bytes it is half as much to transfer, into one page of memory.

use pinion_io::disk::{AlignedBuf, Disk, DiskOp, Done, FileId, OpFuture};

use crate::buffers;
use crate::error::ReadError;

/// Bytes that a compaction reads at once. The log may wait behind them: 0.1 ms on a virtual disk.
pub(super) const WINDOW_BYTES: usize = 64 << 10;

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
        let op = disk.start(DiskOp::Read { file, offset: start, buf: buffers::for_read(span), len: span });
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
        self.buf.take().into_iter().for_each(buffers::keep);
    }
}

#[cfg(test)]
mod tests {
    use pinion_io::disk::{Access, block_on};
    use pinion_testkit::disk::{Faults, SimDisk};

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
