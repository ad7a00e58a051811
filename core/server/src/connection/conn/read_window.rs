//! The pipelined reads of a connection that are [validated](crate::connection::router), so that they keep their order.

use std::ops::Range;

use pinion_cluster::waiter::{SequenceNumber, Waiter};
use pinion_command::CommandId;
use pinion_runtime::ConnId;
use pinion_state::Read;

const READS_MAX: usize = 1_024;
const BYTES_MAX: usize = 64 << 10;
/// An attempt sends twice as many reads as the one before has answered, and at least this many.
const ATTEMPT_READS_MIN: usize = 16;

pub struct KeptRead {
    pub place: SequenceNumber,
    command: CommandId,
    archive: Range<usize>,
    /// Its flight and its index there, while it counts as a validated read.
    pub joined: Option<(u32, u32)>,
}

/// The reads since the connection last owed no reply.
pub struct ReadWindow {
    reads: Vec<KeptRead>,
    archives: Vec<u8>,
    /// The reads before this one are answered or in flight. The others wait for them.
    sent: usize,
    /// The first read of the last attempt.
    attempted: usize,
    /// Whether the next read has failed, and runs alone.
    is_next_alone: bool,
}

impl Default for ReadWindow {
    fn default() -> Self {
        let (reads, archives) = (Vec::with_capacity(ATTEMPT_READS_MIN), Vec::with_capacity(1 << 10));
        Self { reads, archives, sent: 0, attempted: 0, is_next_alone: false }
    }
}

impl ReadWindow {
    /// Whether another read may be sent now.
    pub const fn takes_more(&self) -> bool {
        self.sent == self.reads.len() && self.reads.len() < READS_MAX && self.archives.len() < BYTES_MAX
    }

    /// Keeps a read that is being sent. Returns its number.
    #[inline]
    pub fn push(&mut self, place: SequenceNumber, command: CommandId, read: &Read<'_>) -> usize {
        let start = self.archives.len();
        read.archive(&mut self.archives);
        self.reads.push(KeptRead { place, command, archive: start..self.archives.len(), joined: None });
        self.sent += 1;
        self.sent - 1
    }

    /// The archive of a read, its recipient, and the field for its flight.
    #[inline]
    pub fn get(&mut self, conn: ConnId, number: usize) -> (&[u8], Waiter, &mut Option<(u32, u32)>) {
        let KeptRead { place, command, archive, joined } = &mut self.reads[number];
        (&self.archives[archive.clone()], Waiter::Conn { conn, place: *place, command: *command }, joined)
    }

    /// Lets the reads after a validated one wait for another attempt, and that one too if it `has_failed`.
    /// Returns the later ones that were sent, or `None` if there is no such read.
    pub fn cut(
        &mut self,
        place: SequenceNumber,
        joined: (u32, u32),
        has_failed: bool,
    ) -> Option<&[KeptRead]> {
        let at = self.reads.partition_point(|read| read.place.is_before(place));
        self.reads[..self.sent].get(at).filter(|read| read.joined == Some(joined))?;
        let end = std::mem::replace(&mut self.sent, at + usize::from(!has_failed));
        self.is_next_alone = has_failed;
        Some(&self.reads[at + 1..end])
    }

    /// The place of the first read that waits for an attempt.
    pub fn next_place(&self) -> Option<SequenceNumber> {
        self.reads.get(self.sent).map(|read| read.place)
    }

    /// Begins the next attempt. Returns the numbers of its reads, and whether they are validated.
    pub fn begin_attempt(&mut self) -> (Range<usize>, bool) {
        let is_alone = std::mem::take(&mut self.is_next_alone);
        let count =
            if is_alone { 1 } else { (2 * self.sent.saturating_sub(self.attempted)).max(ATTEMPT_READS_MIN) };
        (self.attempted, self.sent) = (self.sent, self.reads.len().min(self.sent + count));
        (self.attempted..self.sent, !is_alone)
    }
}
