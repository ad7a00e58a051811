//! Puts several records into one flush, so that a crash keeps all of them or none.

use pinion_io::disk::BLOCK_BYTES;

use super::wal::Wal;

impl Wal {
    /// An upper bound on what the log adds to the data of an entry: its header, and the overhead of encryption.
    pub const ENTRY_OVERHEAD_BYTES: usize = 128;

    /// The most bytes that [`Wal::begin_atomic`] accepts.
    #[must_use]
    pub fn atomic_bytes_max(&self) -> usize {
        (self.options.flush_bytes_max / 2).min(self.options.segment_bytes as usize / 8)
    }

    /// Makes the records until [`Wal::end_atomic`] share one flush. The caller must append at least one record, and at
    /// most `bytes` with their overhead.
    pub fn begin_atomic(&mut self, bytes: usize) {
        assert!(bytes <= self.atomic_bytes_max(), "{bytes} bytes do not fit into one flush");
        while self.open.as_ref().is_none_or(|open| open.buffer.room() < bytes) {
            self.close_buffer();
            // The headers of blocks and sectors take far less than half of the space.
            self.current &= self.blocks_left() as usize * BLOCK_BYTES >= 2 * bytes;
            self.open_buffer();
        }
        self.atomic = Some(self.next_block);
    }

    /// Ends what [`Wal::begin_atomic`] began.
    pub fn end_atomic(&mut self) {
        assert_eq!(self.atomic.take(), Some(self.next_block), "the records have exceeded their flush");
        if self.open.as_ref().is_some_and(|open| open.buffer.len() * 2 >= self.options.flush_bytes_max) {
            self.close_buffer();
        }
    }
}
