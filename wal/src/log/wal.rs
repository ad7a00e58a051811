//! The log of a core: appending records.

use std::collections::VecDeque;
use std::rc::Rc;

use pinion_io::Mono;
use pinion_io::disk::{AlignedBuf, Arena, Disk, FileId, MailboxId, OpId};

use super::background::Background;
use super::batching::Batching;
use super::buffer::FlushBuffer;
use super::encryption::Encryption;
use super::error::Poison;
use super::format::{Fragment, Part, RECORD_HEADER_BYTES, RecordHeader, RecordType};
use super::group::{GroupState, Groups, HardState, References};
use super::head::Head;
use super::ids::{Address, BlockNumber, Epoch, HomeEpoch, Incarnation, Position, Start};
use super::options::Options;
use super::parts::Parts;
use crate::{GroupId, LogId, LogIndex, Term};

/// A record is not split when less than this of it would fit.
const FRAGMENT_BYTES_MIN: usize = 256;

/// An entry to be appended. The log does not look at `kind` and `data`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRef<'a> {
    /// Its index: the one after the last of its group, or a lower one, which removes the entries from there on.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
    /// What the owner says it is.
    pub kind: u8,
    /// Its contents, of any length.
    pub data: &'a [u8],
}

/// The log of a core. The [page of the crate](crate) says how it is used.
pub struct Wal {
    pub(super) disk: Disk,
    pub(super) mailbox: MailboxId,
    pub(super) id: LogId,
    pub(super) dir: String,
    pub(super) options: Options,
    pub(super) incarnation: Incarnation,
    /// As it stands on the disk.
    pub(super) head: Head,
    /// Damage was accepted; the summaries of all groups begin at this block, and end at this position.
    pub(super) accepting: Option<(BlockNumber, Position)>,

    pub(super) groups: Groups,
    pub(super) references: References,

    /// Segments that are needed, by epoch.
    pub(super) segments: VecDeque<Segment>,
    /// Whether the last of them was started by this incarnation.
    pub(super) current: bool,
    pub(super) next_epoch: Epoch,
    /// The block that the open buffer starts with, or the next one.
    pub(super) next_block: BlockNumber,
    /// Every segment below is not needed, durably: goes into block headers.
    pub(super) oldest: Epoch,
    /// Segments below this epoch will not be needed once this position is stable.
    pub(super) dropping: Option<(Epoch, Position)>,
    /// Segments that may be used again once a flush that tells so is stable.
    pub(super) retiring: VecDeque<(Segment, BlockNumber)>,
    /// Segments from this epoch on hold damage that nobody has accepted.
    pub(super) pinned: Option<Epoch>,

    pub(super) appended: Position,
    pub(super) stable: Position,
    pub(super) stable_block: BlockNumber,
    pub(super) open: Option<Open>,
    /// Set between [`Wal::begin_atomic`] and [`Wal::end_atomic`]: the first block of the open flush.
    pub(super) atomic: Option<BlockNumber>,
    pub(super) parts: Parts,
    pub(super) closed: VecDeque<Closed>,
    pub(super) flights: VecDeque<Flight>,
    pub(super) arena: Arena,
    /// Those from the heap are in front: they are used last, and given back.
    pub(super) spare_buffers: VecDeque<AlignedBuf>,

    /// Groups with records since the last marker.
    pub(super) touched: Vec<GroupId>,
    pub(super) marker_since: BlockNumber,
    /// Whether the last flush is a marker (or nothing was appended at all).
    pub(super) marked: bool,
    pub(super) idle_since: Option<Mono>,
    pub(super) batching: Batching,
    pub(super) now: Mono,

    pub(super) background: Background,
    /// `None` without a key file.
    pub(super) encryption: Option<Box<Encryption>>,
    pub(super) poison: Option<Poison>,
    pub(super) metrics: super::metrics::Metrics,
}

/// A use of a segment file.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub epoch: Epoch,
    pub base: BlockNumber,
    pub blocks: u64,
    /// `None` until its first flush is submitted.
    pub file: Option<SegmentFile>,
    /// Who reads the segment has a clone of it: its file is not used for anything else meanwhile.
    clones: Rc<()>,
}

impl Segment {
    pub fn new(epoch: Epoch, base: BlockNumber, blocks: u64, file: Option<SegmentFile>) -> Self {
        Self { epoch, base, blocks, file, clones: Rc::default() }
    }

    pub fn is_read(&self) -> bool {
        Rc::strong_count(&self.clones) > 1
    }

    /// Of the flush that begins with this block of its file.
    pub const fn start_of(&self, slot: usize) -> Start {
        Start { epoch: self.epoch, address: Address::of(self.base.plus(slot as u64)) }
    }
}

/// A segment file, open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentFile {
    pub file: FileId,
    /// The number in its name.
    pub number: u32,
    pub blocks: u64,
}

impl SegmentFile {
    pub fn path(dir: &str, number: u32) -> String {
        format!("{dir}/segment-{number:08}")
    }
}

/// The flush that records are appended to.
pub(super) struct Open {
    pub buffer: FlushBuffer,
    pub epoch: Epoch,
    /// The first turn that saw it with a record in it.
    pub since: Option<Mono>,
}

/// A flush that waits to be submitted.
pub(super) struct Closed {
    pub buffer: FlushBuffer,
    pub epoch: Epoch,
    pub start: BlockNumber,
    pub last: Position,
    pub part: Part,
}

/// A flush in flight.
pub(super) struct Flight {
    pub op: OpId,
    pub end: BlockNumber,
    pub last: Position,
    pub part: Part,
    /// When it was submitted.
    pub since: Mono,
    pub done: bool,
    /// Bytes of its buffer, while the kernel has it.
    pub bytes: usize,
}

/// Appending. Nothing here waits or allocates (but for the first record of a group, once per segment, and as an index grows); nothing is
/// written before [`Wal::flush`]. A record is durable once [`Wal::poll`] has answered the position that its append answered, or a
/// higher one. A log that is poisoned takes records still, into memory and no further.
impl Wal {
    /// Appends entries of a group in the order of their indexes, and the highest index known to be committed. An entry
    /// at an index that exists removes the entries from there on.
    ///
    /// # Panics
    /// When an index leaves a gap, or lies below the first index of the group: 1, unless [`Wal::append_first`] said otherwise.
    pub fn append_entries(&mut self, group: GroupId, commit: LogIndex, entries: &[EntryRef<'_>]) -> Position {
        for entry in entries {
            let state = self.groups.get(&group).map(Box::as_ref);
            let mut header = header_behind(state, group, RecordType::Entry);
            header.kind = entry.kind;
            header.index = entry.index;
            header.term = entry.term;
            let (known, first, last) =
                state.map_or((LogIndex(0), 1, 0), |state| (state.hard_state.commit, state.first, state.last));
            header.commit = commit.max(known);
            assert!(
                first <= entry.index.0 && entry.index.0 <= last + 1,
                "entry {} of group {group} does not follow {first}..={last}",
                entry.index,
            );
            let start = self.put_entry(header, entry.data);
            let (state, references) = self.finish(group, header.sequence);
            state.appended(entry.index.0, entry.term, start, references);
            state.hard_state.commit = header.commit;
        }
        self.appended
    }

    /// Appends the hard state of a group. Its commit index never goes back: a lower one is raised to what is known.
    pub fn append_hard_state(&mut self, group: GroupId, hard_state: HardState) -> Position {
        let mut header = self.next_header(group, RecordType::HardState);
        let known = self.groups.get(&group).map_or(LogIndex(0), |state| state.hard_state.commit);
        let commit = hard_state.commit.max(known);
        header.term = hard_state.term;
        header.commit = commit;
        self.put(header, &hard_state.vote.to_le_bytes());
        self.finish(group, header.sequence).0.hard_state = HardState { commit, ..hard_state };
        self.appended
    }

    /// Appends the hard state of a group again if that raises its commit index. The entries up to `commit` must be in the log.
    pub fn append_commit(&mut self, group: GroupId, commit: LogIndex) {
        let known = self.groups.get(&group).map(|state| state.hard_state);
        if let Some(known) = known.filter(|known| known.commit < commit) {
            self.append_hard_state(group, HardState { commit, ..known });
        }
    }

    /// Tells that entries below `first` are not needed any more, and the term of the entry before it. When `first` lies
    /// beyond the last entry the log of the group goes on there. It never goes back: a lower one changes nothing.
    pub fn append_first(&mut self, group: GroupId, first: LogIndex, prev_term: Term) -> Position {
        let mut header = self.next_header(group, RecordType::First);
        header.index = first;
        header.term = prev_term;
        self.put(header, &[]);
        let (state, references) = self.finish(group, header.sequence);
        state.set_first(first.0, prev_term, references);
        self.appended
    }

    /// Tells that no entry of a group is needed any more, whatever its index, and that the next one is `first`; `prev_term` is
    /// the term of the one before it. For a replica whose state came from elsewhere: what its log holds may contradict that.
    ///
    /// # Panics
    /// When `first` lies below the first index of the group.
    pub fn append_restart(&mut self, group: GroupId, first: LogIndex, prev_term: Term) -> Position {
        let mut header = self.next_header(group, RecordType::Restart);
        header.index = first;
        header.term = prev_term;
        self.put(header, &[]);
        let (state, references) = self.finish(group, header.sequence);
        assert!(first.0 >= state.first, "the log of group {group} went on to {}", state.first);
        state.restart(first.0, prev_term, references);
        self.appended
    }

    /// Begins to bring a group to this log, at a home epoch above all it had. Its entries from `first` on follow by
    /// [`Wal::append_entries`], then [`Wal::adopted`]: only from there on is this log its home.
    ///
    /// # Panics
    /// When the group lives here already, at this home epoch or a higher one.
    pub fn adopt(
        &mut self,
        group: GroupId,
        home: HomeEpoch,
        hard_state: HardState,
        first: LogIndex,
        prev_term: Term,
    ) -> Position {
        if let Some(old) = self.groups.get(&group) {
            assert!(old.home < home, "group {group} lives here at home epoch {}", old.home);
        }
        let state = GroupState {
            sequence: 0,
            home,
            hard_state,
            first: first.0,
            prev_term,
            last: first.0 - 1,
            last_term: prev_term,
            adopting: true,
            ..GroupState::default()
        };
        let body = state.encode_summary();
        let mut header = RecordHeader::new(RecordType::Adopt, group, 1, home);
        header.index = LogIndex(first.0 - 1);
        header.term = hard_state.term;
        header.commit = hard_state.commit;
        self.put(header, &body);
        if let Some(mut old) = self.groups.insert(group, Box::new(state)) {
            old.forget_runs(&mut self.references);
        }
        self.finish(group, header.sequence);
        self.appended
    }

    /// Ends what [`Wal::adopt`] began. When the answered position is stable the old home may [release](Wal::release) it.
    pub fn adopted(&mut self, group: GroupId) -> Position {
        let header = self.next_header(group, RecordType::Adopted);
        self.put(header, &[]);
        self.finish(group, header.sequence).0.adopting = false;
        self.appended
    }

    /// Whether the log has records of a group, and has not released it.
    #[must_use]
    pub fn holds(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    /// Removes a group that lives elsewhere now, or nowhere.
    pub fn release(&mut self, group: GroupId) -> Position {
        let header = self.next_header(group, RecordType::Release);
        self.put(header, &[]);
        if let Some(mut state) = self.groups.remove(&group) {
            state.forget_runs(&mut self.references);
        }
        self.appended
    }

    /// A person accepts that records of the group are lost: it is served again with what is left. The owner logs who
    /// and when.
    pub fn accept_loss(&mut self, group: GroupId) -> Position {
        let header = self.next_header(group, RecordType::AcceptLoss);
        self.put(header, &[]);
        self.finish(group, header.sequence).0.loss = None;
        if self.head.damage.is_none() && self.groups.values().all(|state| state.loss.is_none()) {
            self.pinned = None;
        }
        self.appended
    }

    /// Appends a copy of an entry that stands in an older segment.
    pub(super) fn append_again(&mut self, group: GroupId, entry: &EntryRef<'_>) {
        let mut header = self.next_header(group, RecordType::EntryAgain);
        header.kind = entry.kind;
        header.index = entry.index;
        header.term = entry.term;
        header.commit = self.groups.get(&group).expect("a laggard is known").hard_state.commit;
        let start = self.put_entry(header, entry.data);
        let (state, references) = self.finish(group, header.sequence);
        state.moved(entry.index.0, start, references);
    }

    fn next_header(&self, group: GroupId, record: RecordType) -> RecordHeader {
        header_behind(self.groups.get(&group).map(Box::as_ref), group, record)
    }

    /// Counts a record that was put, and answers the state of its group. That changes now, and not before: the record may have
    /// started a segment, and its summaries tell what was before the record.
    fn finish(&mut self, group: GroupId, sequence: u32) -> (&mut GroupState, &mut References) {
        let state = self.groups.entry(group).or_default();
        state.sequence = sequence;
        if !state.touched {
            state.touched = true;
            self.touched.push(group);
        }
        self.marked = false;
        (state, &mut self.references)
    }

    #[inline]
    fn put_entry(&mut self, header: RecordHeader, data: &[u8]) -> Start {
        if self.encryption.is_some() { self.put_sealed(header, data) } else { self.put(header, data) }
    }

    /// Ends the current segment early.
    pub(super) fn start_segment(&mut self) {
        self.close_buffer();
        self.current = false;
        self.open_buffer();
        self.marked = false;
    }

    /// Appends one record, in as many fragments as need be. Answers where it starts.
    pub(super) fn put(&mut self, mut header: RecordHeader, body: &[u8]) -> Start {
        let mut left = body;
        let mut start = None;
        loop {
            // The summaries of a new segment may fill the buffer that was opened for them.
            while self.open.is_none() {
                self.open_buffer();
            }
            let open = self.open.as_mut().expect("opened above");
            let room = open.buffer.room();
            let whole = RECORD_HEADER_BYTES + left.len();
            if room < whole && room < RECORD_HEADER_BYTES + FRAGMENT_BYTES_MIN {
                self.close_buffer();
                continue;
            }
            let (piece, rest) = left.split_at(left.len().min(room - RECORD_HEADER_BYTES));
            header.fragment = match (start.is_none(), rest.is_empty()) {
                (true, true) => Fragment::Full,
                (true, false) => Fragment::First,
                (false, false) => Fragment::Middle,
                (false, true) => Fragment::Last,
            };
            header.bytes = u32::try_from(piece.len()).expect("flush_bytes_max fits 32 bits");
            let address = Address::of(self.next_block).plus(open.buffer.len());
            let start = *start.get_or_insert(Start { epoch: open.epoch, address });
            open.buffer.put(&header.encode());
            open.buffer.put(piece);
            let half_full = open.buffer.len() * 2 >= self.options.flush_bytes_max && self.atomic.is_none();
            left = rest;
            if left.is_empty() {
                self.appended.0 += 1;
                if half_full {
                    self.close_buffer();
                }
                return start;
            }
        }
    }

    pub(super) fn open_buffer(&mut self) {
        if self.open.is_some() {
            return;
        }
        let flush_blocks = (self.options.flush_bytes_max / pinion_io::disk::BLOCK_BYTES) as u64;
        let worth = flush_blocks.min(self.options.segment_blocks() / 16).max(1);
        let rotate = !self.current || self.blocks_left() < worth;
        if rotate {
            let blocks = self.options.segment_blocks();
            self.segments.push_back(Segment::new(self.next_epoch, self.next_block, blocks, None));
            self.current = true;
            self.next_epoch.0 += 1;
            self.metrics.segments_started += 1;
        }
        let epoch = self.segments.back().expect("a segment is current").epoch;
        let blocks = usize::try_from(self.blocks_left().min(flush_blocks)).expect("a flush fits memory");
        let buf =
            self.spare_buffers.pop_back().unwrap_or_else(|| self.arena.take(self.options.flush_bytes_max));
        self.open = Some(Open { buffer: FlushBuffer::new(buf, blocks), epoch, since: None });
        if rotate {
            self.put_summaries();
        }
    }

    /// Blocks of the current segment from the open buffer on.
    pub(super) fn blocks_left(&self) -> u64 {
        match self.segments.back() {
            Some(segment) if self.current => segment.base.0 + segment.blocks - self.next_block.0,
            _ => 0,
        }
    }

    /// Every segment starts with the state of every group, so that older ones are needed for entries only, and a hard
    /// state stands in two segments.
    fn put_summaries(&mut self) {
        let room = self.options.segment_bytes / 2;
        let bytes = (self.groups.len() * (RECORD_HEADER_BYTES + super::group::SUMMARY_BYTES)) as u64;
        assert!(bytes <= room, "the states of {} groups do not fit half a segment", self.groups.len());
        let mut groups: Vec<GroupId> = self.groups.keys().copied().collect();
        groups.sort_unstable();
        for &group in &groups {
            let state = &self.groups[&group];
            let mut header = RecordHeader::new(RecordType::Summary, group, state.sequence, state.home);
            header.index = LogIndex(state.last);
            header.term = state.hard_state.term;
            header.commit = state.hard_state.commit;
            let body = state.encode_summary();
            self.put(header, &body);
        }
        let count = u32::try_from(groups.len()).expect("group ids have 32 bits");
        let header = RecordHeader::new(RecordType::SummaryEnd, GroupId(0), count, HomeEpoch(0));
        self.put(header, &[]);
    }

    /// Appends the marker of an idle log: which groups had records since the marker before, and where that was.
    pub(super) fn put_marker(&mut self) {
        self.open_buffer();
        let touched = std::mem::take(&mut self.touched);
        for &group in &touched {
            // A group that was released since has no state: the release itself is its last record.
            let Some(state) = self.groups.get_mut(&group) else { continue };
            state.touched = false;
            let header = RecordHeader::new(RecordType::Seen, group, state.sequence, state.home);
            self.put(header, &[]);
        }
        self.touched = touched;
        self.touched.clear();
        let mut header = RecordHeader::new(RecordType::Marker, GroupId(0), 0, HomeEpoch(0));
        header.index = LogIndex(self.marker_since.0);
        self.put(header, &[]);
        self.close_buffer();
        self.marker_since = self.next_block;
        self.marked = true;
        self.metrics.markers += 1;
    }

    /// Ends the open flush; it is submitted when it is its turn.
    pub(super) fn close_buffer(&mut self) {
        let Some(open) = self.open.take() else { return };
        assert!(open.buffer.len() > 0, "a flush holds at least one record");
        let blocks = open.buffer.blocks() as u64;
        let start = self.next_block;
        self.next_block = start.plus(blocks);
        let (last, part) = (self.appended, self.parts.newest);
        self.closed.push_back(Closed { buffer: open.buffer, epoch: open.epoch, start, last, part });
    }
}

/// The header of the next record of a group, of which the log may know nothing yet.
fn header_behind(state: Option<&GroupState>, group: GroupId, record: RecordType) -> RecordHeader {
    let (sequence, home) = state.map_or((0, HomeEpoch(0)), |state| (state.sequence, state.home));
    RecordHeader::new(record, group, sequence.wrapping_add(1), home)
}
