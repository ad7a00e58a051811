//! Reading entries back by their indexes, while the log is in use.
//!
//! The log knows where the record of each entry starts, so nothing is searched: entries that stand close together come in one read, and
//! what other groups wrote between distant ones is passed over. Every block is verified as it is at an open.

use std::collections::VecDeque;

use pinion_io::crypto::Opener;
use pinion_io::disk::{AlignedBuf, BLOCK_BYTES, Disk};

use super::encryption::open_body;
use super::error::{Damage, ReadError};
use super::format::{
    Block, BlockHeader, Fragment, RECORD_HEADER_BYTES, RecordHeader, RecordType, SECTOR_BYTES, copy_records,
    inspect,
};
use super::group::{LossMark, NO_FILE};
use super::ids::{Address, BlockNumber};
use super::replay::Entry;
use super::wal::{Segment, Wal};
use crate::{GroupId, LogId, LogIndex};

/// Entries that one call answers: each may take a read of its own.
const ENTRIES_MAX: usize = 1024;
/// Blocks of one read.
const READ_BLOCKS_MAX: u64 = 64;
/// So many blocks between two entries cost less than another read.
const GAP_BLOCKS_MAX: u64 = 8;

impl Wal {
    /// Reads the entries of a group from `first` on, as they are at this call: until they have `bytes` of contents together, and 1024
    /// at most. They end before one whose record is not stable, which may be the copy that [`Wal::rewrite`] has just made; there are
    /// none if the log does not have `first`.
    ///
    /// The log may be used meanwhile, but uses no segment again until the future has ended or is dropped, and must not be closed before.
    ///
    /// # Errors
    /// When a block cannot be read, or is not what was written.
    pub fn read_entries(
        &self,
        group: GroupId,
        first: LogIndex,
        bytes: usize,
    ) -> impl Future<Output = Result<Vec<Entry>, ReadError>> + use<> {
        self.read_some(group, first, ENTRIES_MAX, bytes)
    }

    /// The same of `count` entries at most.
    pub(super) fn read_some(
        &self,
        group: GroupId,
        first: LogIndex,
        count: usize,
        bytes: usize,
    ) -> impl Future<Output = Result<Vec<Entry>, ReadError>> + use<> {
        let addresses = self.groups.get(&group).and_then(|state| {
            let before = usize::try_from(first.0.checked_sub(state.first)?).ok()?;
            Some(state.addresses.iter().skip(before).take(count.min(ENTRIES_MAX)).copied().collect())
        });
        self.fetch(addresses.unwrap_or_default()).entries(group, first, bytes)
    }

    /// Reads entries of any groups in one pass over the log. Omits those that the log does not have or that are not stable.
    ///
    /// # Errors
    /// As [`Wal::read_entries`].
    pub async fn read_scattered(
        &self,
        wanted: impl Iterator<Item = (GroupId, LogIndex)>,
    ) -> Result<Vec<(GroupId, Entry)>, ReadError> {
        let mut places = Vec::from_iter(wanted.filter_map(|(group, index)| {
            let state = self.groups.get(&group)?;
            let at = usize::try_from(index.0.checked_sub(state.first)?).ok()?;
            Some((*state.addresses.get(at)?, group, index))
        }));
        places.sort_unstable();
        let (mut fetch, mut entries) = (self.fetch(places.iter().map(|place| place.0).collect()), Vec::new());
        for (address, group, index) in places {
            fetch.ahead.pop_front();
            entries.extend(fetch.entry(group, index, address).await?.map(|entry| (group, entry)));
        }
        Ok(entries)
    }

    fn fetch(&self, ahead: VecDeque<Address>) -> Fetch {
        Fetch {
            disk: self.disk.clone(),
            log: self.id,
            dir: self.dir.clone(),
            segments: self.segments.iter().cloned().collect(),
            stable: self.stable_block,
            ahead,
            window: None,
            opener: Opener::new(self.disk.keys()),
        }
    }
}

struct Fetch {
    disk: Disk,
    log: LogId,
    dir: String,
    segments: Vec<Segment>,
    /// No block from here on is read.
    stable: BlockNumber,
    /// Of the entries that are still to come.
    ahead: VecDeque<Address>,
    window: Option<Window>,
    opener: Opener,
}

/// The blocks that were read last.
struct Window {
    first: BlockNumber,
    /// Of each, once it is verified.
    headers: Vec<Option<BlockHeader>>,
    buf: AlignedBuf,
}

impl Fetch {
    async fn entries(
        mut self,
        group: GroupId,
        first: LogIndex,
        bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let (mut entries, mut total) = (Vec::new(), 0);
        while let Some(address) = self.ahead.pop_front()
            && let Some(entry) = self.entry(group, LogIndex(first.0 + entries.len() as u64), address).await?
        {
            total += entry.data.len();
            entries.push(entry);
            if total >= bytes {
                break;
            }
        }
        Ok(entries)
    }

    /// Puts the fragments of an entry together; `None`: not all of them are stable.
    async fn entry(
        &mut self,
        group: GroupId,
        index: LogIndex,
        mut at: Address,
    ) -> Result<Option<Entry>, ReadError> {
        let (mut data, mut raw) = (Vec::new(), Vec::new());
        while at.block() < self.stable {
            let block = at.block();
            raw.clear();
            self.copy(&mut at, RECORD_HEADER_BYTES, &mut raw).await?;
            let header = RecordHeader::decode(raw.first_chunk().expect("as many were copied"));
            let Some(header) = header else { return Err(self.damage(block, 0, index.0 as u32, 0).into()) };
            match header.record {
                // Another segment begins between two fragments.
                RecordType::Summary | RecordType::SummaryEnd => {
                    self.copy(&mut at, header.bytes as usize, &mut raw).await?
                }
                RecordType::Entry | RecordType::EntryAgain
                    if (header.group, header.index) == (group, index) =>
                {
                    self.copy(&mut at, header.bytes as usize, &mut data).await?;
                    if matches!(header.fragment, Fragment::Full | Fragment::Last) {
                        // The log holds the keys of its segments, so a failure is damage.
                        let data = open_body(&mut self.opener, self.log, &header, data.into());
                        let data = data.map_err(|_| self.damage(block, 0, index.0 as u32, 0))?;
                        return Ok(Some(Entry { index, term: header.term, kind: header.kind, data }));
                    }
                }
                _ => return Err(self.damage(block, 0, index.0 as u32, header.index.0 as u32).into()),
            }
        }
        Ok(None)
    }

    /// Copies so many bytes of records, and moves `at` to the next one: behind the last of a flush comes the first of the next.
    async fn copy(&mut self, at: &mut Address, mut bytes: usize, to: &mut Vec<u8>) -> Result<(), ReadError> {
        while bytes > 0 {
            let (header, block) = self.block(at.block(), at.plus(bytes).block()).await?;
            let rest = header.record_bytes().saturating_sub(at.offset());
            let step = rest.min(bytes);
            copy_records(block, at.offset()..at.offset() + step, to);
            *at = if step == rest { Address::of(at.block().plus(1)) } else { at.plus(step) };
            bytes -= step;
        }
        Ok(())
    }

    /// A block, verified. Those up to `last` will be asked for, too.
    async fn block(
        &mut self,
        number: BlockNumber,
        last: BlockNumber,
    ) -> Result<(BlockHeader, &[u8; BLOCK_BYTES]), ReadError> {
        let has = |window: &Window| {
            (window.first..window.first.plus(window.headers.len() as u64)).contains(&number)
        };
        let mut window = match self.window.take().filter(has) {
            Some(window) => window,
            None => self.read(number, last).await?,
        };
        let place = (number.0 - window.first.0) as usize;
        let header = match window.headers[place] {
            Some(header) => header,
            None => *window.headers[place].insert(self.verify(number, &window.buf.as_chunks().0[place])?),
        };
        Ok((header, &self.window.insert(window).buf.as_chunks().0[place]))
    }

    /// Reads blocks, and those of the entries that follow closely, as far as one read of one segment goes.
    async fn read(&self, first: BlockNumber, mut last: BlockNumber) -> Result<Window, ReadError> {
        for next in self.ahead.iter().map(|address| address.block()) {
            if next < first || next > last.plus(GAP_BLOCKS_MAX) || last >= first.plus(READ_BLOCKS_MAX) {
                break;
            }
            last = last.max(next);
        }
        let Some(&Segment { base, blocks, file: Some(file), .. }) = self.segment_of(first) else {
            return Err(self.damage(first, 0, first.0 as u32, 0).into());
        };
        let later = self.segments.iter().map(|segment| segment.base).find(|base| *base > first);
        let segment_end = later.unwrap_or(self.stable).min(self.stable).min(base.plus(blocks));
        // A record ends in the block behind its beginning, most of the time.
        let count = (last.plus(2).min(segment_end).0 - first.0).min(READ_BLOCKS_MAX) as usize;
        let (offset, len) = ((first.0 - base.0) * BLOCK_BYTES as u64, count * BLOCK_BYTES);
        let buf = self.disk.read(file.file, offset, AlignedBuf::zeroed(len), len).await?;
        Ok(Window { first, headers: vec![None; count], buf })
    }

    fn verify(&self, number: BlockNumber, block: &[u8; BLOCK_BYTES]) -> Result<BlockHeader, Damage> {
        let identity = (self.log, self.segment_of(number).map(|segment| segment.epoch), number);
        match inspect(block) {
            Block::Valid(header) if (header.log, Some(header.epoch), header.number) == identity => Ok(header),
            Block::Valid(header) => Err(self.damage(number, 0, number.0 as u32, header.number.0 as u32)),
            Block::Zero | Block::Torn => Err(self.damage(number, 0, number.0 as u32, 0)),
            Block::Damaged { sector, expected, found, .. } => {
                Err(self.damage(number, sector, expected, found))
            }
        }
    }

    /// The segment of a block that is stable.
    fn segment_of(&self, number: BlockNumber) -> Option<&Segment> {
        let segment = self.segments.iter().rfind(|segment| segment.base <= number)?;
        (number < segment.base.plus(segment.blocks).min(self.stable)).then_some(segment)
    }

    fn damage(&self, number: BlockNumber, sector: usize, expected: u32, found: u32) -> Damage {
        let (file, offset) = match self.segment_of(number) {
            Some(&Segment { base, file: Some(file), .. }) => {
                (file.number, (number.0 - base.0) * BLOCK_BYTES as u64 + (sector * SECTOR_BYTES) as u64)
            }
            _ => (NO_FILE, 0),
        };
        LossMark { file, offset, expected, found }.damage(&self.dir)
    }
}
