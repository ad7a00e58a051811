//! How a log is laid out and how it batches.

use pinion_io::disk::{Arena, BLOCK_BYTES};

/// Buffers beside those in flight: the one that records are appended to, and one that is closed or kept for use.
const SPARE_BUFFERS: usize = 2;
/// Bytes of buffers on huge pages: eight of the usual size. More are needed only while the disk is behind.
const ARENA_BYTES: usize = 4 << 20;

/// Sizes and times of a log. All of them may differ between two opens of one log.
#[derive(Clone, Debug)]
pub struct Options {
    /// Bytes of a segment; a multiple of 4 KiB, at least four times `flush_bytes_max`. Half of it must hold 112 bytes for every
    /// group of the log, else an append panics: 64 MiB suffice for 299,593 groups.
    pub segment_bytes: u64,
    /// Bytes of the largest flush; a multiple of 4 KiB, at most 64 MiB. Longer records are written in fragments. A flush that is half
    /// full waits for no more records, so that its write overlaps with the filling of the next.
    pub flush_bytes_max: usize,
    /// Flushes in flight at the same time; at least one.
    pub flights_max: usize,
    /// Bytes of memory for records on their way to the disk ([`Wal::has_room`](crate::Wal::has_room)); at least
    /// `flights_max + 2` of the largest flushes. Up to 4 MiB of it, in whole huge pages, are an [`Arena`].
    pub buffer_bytes: usize,
    /// How long a flush waits for more records when their rate makes that pay, in microseconds.
    pub wait_micros: u64,
    /// How long at most a flush leaves after the one before it when several turns append in the time of one, in microseconds.
    pub wait_behind_micros: u64,
    /// Flushes wait as soon as more than one turn appends in the time of one, and the disk rests for twice that time.
    pub is_patient: bool,
    /// A flush of so many bytes waits no longer, unless `flights_max` are under way.
    pub wait_bytes: usize,
    /// How long a log is idle before it writes its stable marker, in microseconds.
    pub marker_micros: u64,
    /// How long nothing is appended before a new segment is filled at the speed of the disk, and not in step with the log, in milliseconds.
    pub quiet_millis: u64,
    /// Segments that are made ready for use in advance; at least two.
    pub pool_segments: usize,
    /// When the log grew by more segments than these within so many milliseconds, as many are made ready, up to four times these.
    pub pool_millis: u64,
    /// For how long at least the log keeps as many files as it used at one time, in milliseconds; it is twice that at
    /// most. Then they are given back.
    pub keep_millis: u64,
    /// The time from one file that is given back to the next, in milliseconds.
    pub give_back_millis: u64,
    /// Above so many bytes in segments the log asks for truncation
    /// ([`Wal::needs_truncation`](crate::Wal::needs_truncation)); at least two segments. It is no limit.
    pub retained_bytes_max: u64,
    /// How long the log waits before it asks a full disk again, in milliseconds.
    pub no_space_retry_millis: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            flush_bytes_max: 512 << 10,
            flights_max: 4,
            buffer_bytes: 4 << 20,
            wait_micros: 20,
            wait_behind_micros: 1_000,
            is_patient: false,
            wait_bytes: 8 << 10,
            marker_micros: 2_000,
            quiet_millis: 200,
            pool_segments: 2,
            pool_millis: 250,
            keep_millis: 60_000,
            give_back_millis: 10_000,
            retained_bytes_max: 1 << 30,
            no_space_retry_millis: 1_000,
        }
    }
}

impl Options {
    /// Small segments and flushes and short times, for tests: a segment of 64 KiB, flushes of at most 16 KiB.
    #[must_use]
    pub fn tiny() -> Self {
        Self {
            segment_bytes: 64 << 10,
            flush_bytes_max: 16 << 10,
            buffer_bytes: 128 << 10,
            retained_bytes_max: 512 << 10,
            quiet_millis: 10,
            pool_millis: 0,
            keep_millis: 20,
            give_back_millis: 1,
            ..Self::default()
        }
    }

    /// The same for a replicated log, whose records come in bundles and wait for the network anyway: fewer and larger flushes.
    #[must_use]
    pub fn patient(self) -> Self {
        Self { is_patient: true, wait_behind_micros: 2_000, wait_bytes: 128 << 10, ..self }
    }

    /// The same with buffers of so many bytes altogether. Below [`Options::BUFFER_BYTES_MIN`] the flushes would be too
    /// small to be worth their writes: that much is used then.
    #[must_use]
    pub fn with_buffer_bytes(self, bytes: usize) -> Self {
        let buffer_bytes = bytes.max(Self::BUFFER_BYTES_MIN);
        let flush_bytes = buffer_bytes / (self.flights_max + SPARE_BUFFERS) / BLOCK_BYTES * BLOCK_BYTES;
        let most = Self::default()
            .flush_bytes_max
            .min(usize::try_from(self.segment_bytes / 4).unwrap_or(usize::MAX));
        Self { buffer_bytes, flush_bytes_max: flush_bytes.clamp(BLOCK_BYTES, most), ..self }
    }

    /// The least [`Options::buffer_bytes`], in bytes, that [`Options::with_buffer_bytes`] gives.
    pub const BUFFER_BYTES_MIN: usize = 256 << 10;

    /// Asserts what the fields promise.
    ///
    /// # Panics
    /// When they do not hold.
    pub fn check(&self) {
        let block = BLOCK_BYTES as u64;
        assert!(self.segment_bytes.is_multiple_of(block) && self.flush_bytes_max.is_multiple_of(BLOCK_BYTES));
        assert!(self.flush_bytes_max >= BLOCK_BYTES && self.flush_bytes_max <= 64 << 20);
        assert!(self.segment_bytes >= 4 * self.flush_bytes_max as u64);
        assert!(self.flights_max >= 1 && self.pool_segments >= 2);
        assert!(self.buffer_bytes >= (self.flights_max + SPARE_BUFFERS) * self.flush_bytes_max);
        assert!(self.retained_bytes_max >= 2 * self.segment_bytes);
    }

    pub(super) fn arena(&self) -> Arena {
        Arena::new(self.buffer_bytes.min(ARENA_BYTES))
    }

    pub(super) const fn segment_blocks(&self) -> u64 {
        self.segment_bytes / BLOCK_BYTES as u64
    }
}
