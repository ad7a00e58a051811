//! Reading segment files: large reads, several in flight, and every block judged when it arrives.
//!
//! An open keeps the verdict of each block. It keeps the needed records too, without the padding of flushes, until they
//! reach its limit. Entries are slices of those. The replay reads the other records again, a few pieces at a time.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use pinion_io::disk::{
    Access, AlignedBuf, Arena, BLOCK_BYTES, Disk, DiskError, DiskOp, Done, FileId, OpFuture,
};
use pinion_io::task::yield_now;
use pinion_io::{mapping, planted};

use super::error::OpenError;
use super::format::{self, Block, BlockHeader};
use super::head::Head;
use super::wal::SegmentFile;

const READ_BYTES: usize = 1 << 20;
const READ_BLOCKS: usize = READ_BYTES / BLOCK_BYTES;
const READS_IN_FLIGHT: usize = 8;
/// How often a read that fails is tried, before its blocks are read one by one.
const TRIES: usize = 3;
/// After so many blocks that cannot be read the rest of a read counts as unreadable.
const UNREADABLE_MAX: usize = 16;

/// A segment file as it was read.
pub(super) struct Scanned {
    pub file: SegmentFile,
    pub blocks: Vec<Block>,
    /// The needed records of [`READ_BLOCKS`] blocks each. A piece that is not in memory is empty.
    pieces: Vec<Bytes>,
    /// Where those of each block are in their piece.
    places: Vec<Range<u32>>,
}

impl Scanned {
    fn new(file: SegmentFile) -> Self {
        let blocks = file.blocks as usize;
        Self {
            file,
            blocks: Vec::with_capacity(blocks),
            pieces: Vec::new(),
            places: Vec::with_capacity(blocks),
        }
    }

    /// The bytes of a whole segment file, judged as if they had been read. Its file is not open.
    pub fn of_bytes(number: u32, bytes: &[u8], needs: impl Fn(&BlockHeader) -> bool) -> Self {
        let blocks = (bytes.len() / BLOCK_BYTES) as u64;
        let mut scanned = Self::new(SegmentFile { file: FileId(u32::MAX), number, blocks });
        bytes.chunks(READ_BYTES).for_each(|read| _ = scanned.take(read, &[], &needs, usize::MAX));
        scanned
    }

    /// Whether a block in it is damaged.
    pub fn is_damaged(&self) -> bool {
        self.blocks.iter().any(|block| matches!(block, Block::Damaged { .. }))
    }

    /// The pieces that hold the flush of `blocks` blocks at `slot`.
    pub const fn pieces_of(slot: usize, blocks: usize) -> RangeInclusive<usize> {
        slot / READ_BLOCKS..=(slot + blocks - 1) / READ_BLOCKS
    }

    /// The blocks of a piece.
    fn slots_of(&self, piece: usize) -> Range<usize> {
        piece * READ_BLOCKS..self.places.len().min((piece + 1) * READ_BLOCKS)
    }

    fn piece_bytes(&self, piece: usize) -> usize {
        self.places[self.slots_of(piece).end - 1].end as usize
    }

    pub fn is_in_memory(&self, piece: usize) -> bool {
        self.pieces[piece].len() == self.piece_bytes(piece)
    }

    pub fn forget(&mut self, piece: usize) {
        self.pieces[piece] = Bytes::new();
    }

    /// Reads a piece that was not kept. Its needed blocks must have the same verdicts as before.
    pub async fn read_piece(&mut self, disk: &Disk, dir: &str, piece: usize) -> Result<(), OpenError> {
        let slots = self.slots_of(piece);
        let (offset, len) = ((slots.start * BLOCK_BYTES) as u64, slots.len() * BLOCK_BYTES);
        let (buf, _) = read_with_retries(disk, self.file.file, offset, len, TRIES).await?;
        for (slot, block) in slots.zip(buf.as_chunks::<BLOCK_BYTES>().0) {
            if !self.places[slot].is_empty() && format::inspect(block) != self.blocks[slot] {
                let file = SegmentFile::path(dir, self.file.number);
                return Err(OpenError::Unsteady { file, offset: (slot * BLOCK_BYTES) as u64 });
            }
        }
        self.keep(piece, &buf);
        Ok(())
    }

    /// The records of the flush of `blocks` valid blocks at `slot`. Its pieces must be in memory.
    pub fn payload(&self, slot: usize, blocks: usize, bytes: usize) -> Payload<'_> {
        assert!(Self::pieces_of(slot, blocks).all(|piece| self.is_in_memory(piece)));
        let (pieces, last) = (&self.pieces[Self::pieces_of(slot, blocks)], slot + blocks - 1);
        let before_last: usize = pieces.iter().rev().skip(1).map(Bytes::len).sum();
        let (begin, end) = (self.places[slot].start as usize, before_last + self.places[last].end as usize);
        Payload { pieces, begin, len: bytes.min(end - begin) }
    }

    /// Judges the blocks of a read. Keeps the needed records if they fit into `room_bytes`, and returns the bytes kept.
    fn take(
        &mut self,
        read: &[u8],
        unreadable: &[usize],
        needs: impl Fn(&BlockHeader) -> bool,
        room_bytes: usize,
    ) -> usize {
        let (piece, mut end) = (self.pieces.len(), 0);
        for (number, block) in read.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
            let found = if unreadable.contains(&number) { Block::UNREADABLE } else { format::inspect(block) };
            let kept =
                valid(&found).filter(|header| needs(header)).map_or(0, BlockHeader::record_bytes) as u32;
            self.blocks.push(found);
            self.places.push(end..end + kept);
            end += kept;
        }
        self.pieces.push(Bytes::new());
        if (1..=room_bytes).contains(&(end as usize)) {
            self.keep(piece, read);
        }
        self.pieces[piece].len()
    }

    fn keep(&mut self, piece: usize, read: &[u8]) {
        let mut records = mapping::populated(self.piece_bytes(piece));
        for (block, place) in read.as_chunks::<BLOCK_BYTES>().0.iter().zip(&self.places[self.slots_of(piece)])
        {
            format::copy_records(block, 0..place.len(), &mut records);
        }
        self.pieces[piece] = records.into();
    }
}

/// The records of a flush, which may have come in several reads.
pub(super) struct Payload<'a> {
    pieces: &'a [Bytes],
    /// In the first piece.
    begin: usize,
    pub len: usize,
}

impl Payload<'_> {
    /// Copies only what lies across reads.
    pub fn slice(&self, range: Range<usize>) -> Bytes {
        assert!(range.end <= self.len, "a record ends within its flush");
        let (mut from, mut to) = (self.begin + range.start, self.begin + range.end);
        let mut joined = Vec::new();
        for piece in self.pieces {
            let here = from.min(piece.len())..to.min(piece.len());
            if here.len() == range.len() {
                return piece.slice(here);
            }
            (from, to) = (from - here.start, to - here.end);
            joined.extend_from_slice(&piece[here]);
        }
        joined.into()
    }
}

pub(super) fn valid(block: &Block) -> Option<&BlockHeader> {
    match block {
        Block::Valid(header) => Some(header),
        _ => None,
    }
}

/// Reads whole segment files, and keeps up to `bytes_max` of the records that `head` may need.
pub(super) async fn read_segments(
    disk: &Disk,
    dir: &str,
    head: &Head,
    numbers: &[u32],
    bytes_max: usize,
) -> Result<Vec<Scanned>, DiskError> {
    let mut files = Vec::with_capacity(numbers.len());
    for &number in numbers {
        let (file, bytes) = disk.open(&SegmentFile::path(dir, number), Access::ReadWrite).await?;
        files.push(Scanned::new(SegmentFile { file, number, blocks: bytes / BLOCK_BYTES as u64 }));
    }
    let all = planted::is("checksum-without-position");
    Reader::new(disk, &files, bytes_max).read(&mut files, |block| all || head.needs(block)).await?;
    Ok(files)
}

struct Reader<'a> {
    disk: &'a Disk,
    in_flight: VecDeque<Read>,
    arena: Arena,
    /// For further records.
    room_bytes: usize,
}

struct Read {
    /// Among the files that are read.
    index: usize,
    file: FileId,
    offset: u64,
    len: usize,
    done: OpFuture,
}

impl<'a> Reader<'a> {
    fn new(disk: &'a Disk, files: &[Scanned], room_bytes: usize) -> Self {
        let blocks = files.iter().map(|file| file.file.blocks as usize).max().unwrap_or(0);
        let arena = Arena::new(READS_IN_FLIGHT * blocks.min(READ_BLOCKS) * BLOCK_BYTES);
        Self { disk, in_flight: VecDeque::new(), arena, room_bytes }
    }

    async fn read(
        mut self,
        files: &mut [Scanned],
        needs: impl Fn(&BlockHeader) -> bool,
    ) -> Result<(), DiskError> {
        // Side by side, so that both have work all the time: a segment that is kept takes the CPU longer, any other the disk.
        let mut rest: VecDeque<(usize, u64)> = (0..files.len()).map(|index| (index, 0)).collect();
        while let Some((index, offset)) = rest.pop_front() {
            let SegmentFile { file, blocks, .. } = files[index].file;
            let len = (blocks * BLOCK_BYTES as u64 - offset).min(READ_BYTES as u64) as usize;
            if len == 0 {
                continue;
            }
            let buf = self.arena.take(len);
            let done = self.disk.start(DiskOp::Read { file, offset, buf, len });
            self.in_flight.push_back(Read { index, file, offset, len, done });
            rest.push_back((index, offset + len as u64));
            if self.in_flight.len() >= READS_IN_FLIGHT {
                // The disk gets this one now. Reads that end together would else all be judged first, while it has nothing to do.
                yield_now().await;
                self.take(files, &needs).await?;
            }
        }
        while !self.in_flight.is_empty() {
            self.take(files, &needs).await?;
        }
        Ok(())
    }

    async fn take(
        &mut self,
        files: &mut [Scanned],
        needs: impl Fn(&BlockHeader) -> bool,
    ) -> Result<(), DiskError> {
        let Some(Read { index, file, offset, len, done }) = self.in_flight.pop_front() else { return Ok(()) };
        let (buf, unreadable) = match done.await {
            Ok(Done::Buffer(buf)) => (buf, Vec::new()),
            Ok(other) => unreachable!("a read answered {other:?}"),
            Err(error) if error.cause.is_unreadable() && !planted::is("unreadable-refuses-the-log") => {
                read_with_retries(self.disk, file, offset, len, TRIES - 1).await?
            }
            Err(error) => return Err(error),
        };
        self.room_bytes -= files[index].take(&buf[..len], &unreadable, needs, self.room_bytes);
        Ok(())
    }
}

/// Tries a read so many times, and then its blocks one by one. Also returns the blocks that cannot be read.
async fn read_with_retries(
    disk: &Disk,
    file: FileId,
    offset: u64,
    len: usize,
    tries: usize,
) -> Result<(AlignedBuf, Vec<usize>), DiskError> {
    for _ in 0..tries {
        match disk.read(file, offset, AlignedBuf::zeroed(len), len).await {
            Err(error) if error.cause.is_unreadable() => {}
            other => return other.map(|buf| (buf, Vec::new())),
        }
    }
    let mut whole = AlignedBuf::zeroed(len);
    let mut unreadable = Vec::new();
    for block in 0..len / BLOCK_BYTES {
        let at = block * BLOCK_BYTES;
        if unreadable.len() >= UNREADABLE_MAX {
            unreadable.push(block);
            continue;
        }
        let buf = AlignedBuf::zeroed(BLOCK_BYTES);
        match disk.read(file, offset + at as u64, buf, BLOCK_BYTES).await {
            Ok(buf) => whole[at..at + BLOCK_BYTES].copy_from_slice(&buf),
            Err(error) if error.cause.is_unreadable() => unreadable.push(block),
            Err(error) => return Err(error),
        }
    }
    Ok((whole, unreadable))
}
