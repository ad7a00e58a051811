//! What cores tell each other.
//!
//! A message is one kind byte and then items, back to back, little endian. It is written into a pooled buffer while the
//! turn runs and read in place by the receiver; one message per owner and turn carries requests, one carries replies.
//!
//! | kind | item | bytes |
//! |---|---|---|
//! | 1 requests | 1 read | group u32, flight u32, number u32, after u32, length u32, rkyv archive of a `Read` |
//! | | 6 read in an epoch | epoch u64, then as 1. Item 1 stands for the first epoch |
//! | | 7 read on a replica | the `Freshness` as two u64, then item 1 or 6. It never leaves its node |
//! | | 8 validated read | `Since` as two u64, then as 6. It needs feature level 3 |
//! | | 2 batch | group u32, length u32, the batch as it will stand in the log |
//! | | 5 parking | group u32, flight u32, then 0 recall, 1 leave, or 2 park: database u8, supply u8, ticket u64, keys u32, consumer group and operation, each with its length; then 0, or 1 and an identity: session u128, role u8, number u64, distance u32, deadline u64 |
//! | 2 replies | 3 stage timing | flight u32, eight marks u64; between nodes their ages in nanoseconds |
//! | | 4 reply | flight u32, number u32, tag u8, then by tag: number u64, length u32 and bytes, or nothing |
//! | | 9 changed | flight u32, number u32, group u32, `Since` as two u64. It precedes the reply to a validated read |
//! | 3 question | | gathering u32, part u32, subject u8, bytes to the end: what else is asked |
//! | 4 answer | | gathering u32, part u32, bytes to the end |
//! | 5 quiet | | none: the sender was stopped and asks nothing any more |
//! | 6 shown | | bytes to the end: lines for monitors; none: some were lost |
//! | 7 frame | | bytes to the end: what another node said to groups of the receiver |
//! | 8 requests of | as 1 | remote requester u16, then the items |
//! | 9 replies to | as 2 | remote requester u16, then the items |
//! | 10 nudge | | bytes to the end: requests to the coordinator of the receiver, which takes a turn |
//! | 20 bus | | bytes to the end: a packet of the pub/sub bus |
//!
//! Items stand in the order in which the owner carries them out: a read that waits for a batch of its own turn stands
//! behind that batch. Sender and receiver are cores of one process, so a malformed message is an error of ours. Items also travel
//! between nodes: those are checked ([`Items::next_checked`]).

mod subject;

use pinion_io::Mono;
use pinion_lsm::Timestamp;
use pinion_metrics::stages::{MARK_COUNT, StageTiming};
use pinion_shard::After;
use pinion_shard::Freshness;
use pinion_state::catalog::FIRST_EPOCH;
use pinion_state::operation::Operation;
use pinion_state::{CoreId, Identity, Read, Reply, ReplyError, Role, Since};
use pinion_wal::GroupId;
pub use subject::Subject;

use super::parking::{Park, Parking, Supply};

const REQUESTS: u8 = 1;
const REPLIES: u8 = 2;
const QUESTION: u8 = 3;
const ANSWER: u8 = 4;
const QUIET: u8 = 5;
const SHOWN: u8 = 6;
const FRAME: u8 = 7;
const REQUESTS_OF: u8 = 8;
const REPLIES_TO: u8 = 9;
const NUDGE: u8 = 10;
const BUS: u8 = 20;

const READ: u8 = 1;
const BATCH: u8 = 2;
const TIMING: u8 = 3;
const REPLY: u8 = 4;
const PARKING: u8 = 5;
const READ_IN_EPOCH: u8 = 6;
const READ_ON_REPLICA: u8 = 7;
const VALIDATED_READ: u8 = 8;
const CHANGED: u8 = 9;

const fn encode_after(after: After) -> u32 {
    match after {
        After::Nothing => 0,
        After::Proposed => 1,
        After::Batch { position } => position + 2,
    }
}

const fn decode_after(code: u32) -> After {
    match code {
        0 => After::Nothing,
        1 => After::Proposed,
        _ => After::Batch { position: code - 2 },
    }
}

/// A message, opened.
pub enum Message<'a> {
    /// Requests for groups of the receiver.
    Requests(Items<'a>),
    /// Replies to requests of the receiver.
    Replies(Items<'a>),
    /// A question about the receiver.
    Question {
        /// What the sender calls it.
        gathering: u32,
        /// The part that the receiver gives.
        part: u32,
        /// What about.
        subject: Subject,
        /// What else is asked.
        detail: &'a [u8],
    },
    /// The answer to a question of the receiver.
    Answer {
        /// The gathering that asked.
        gathering: u32,
        /// The part.
        part: u32,
        /// The answer.
        bytes: &'a [u8],
    },
    /// The sender was stopped and asks nothing any more.
    Quiet,
    /// The receiver's engine has results from its compaction pool. Any turn collects them.
    Nudge,
    /// What clients of the sender have sent, for monitors; nothing: some of it was lost.
    Shown(&'a [u8]),
    /// A packet of the pub/sub bus.
    Bus(&'a [u8]),
    /// A frame of another node for groups of the receiver.
    Frame(&'a [u8]),
    /// Requests of a remote requester of the sender for groups of the receiver.
    RequestsOf(CoreId, Items<'a>),
    /// Replies to a remote requester of the receiver, as items.
    RepliesTo(CoreId, &'a [u8]),
}

impl<'a> Message<'a> {
    /// Opens a message.
    ///
    /// # Panics
    /// When it is malformed.
    #[must_use]
    pub fn open(bytes: &'a [u8]) -> Self {
        Self::read(Items::of(bytes)).expect("a sibling core sends whole messages")
    }

    fn read(mut items: Items<'a>) -> Option<Self> {
        Some(match items.u8()? {
            REQUESTS => Self::Requests(items),
            REPLIES => Self::Replies(items),
            QUESTION => Self::Question {
                gathering: items.u32()?,
                part: items.u32()?,
                subject: Subject::decode(items.u8()?),
                detail: items.rest,
            },
            ANSWER => Self::Answer { gathering: items.u32()?, part: items.u32()?, bytes: items.rest },
            QUIET => Self::Quiet,
            NUDGE => Self::Nudge,
            SHOWN => Self::Shown(items.rest),
            BUS => Self::Bus(items.rest),
            FRAME => Self::Frame(items.rest),
            REQUESTS_OF => Self::RequestsOf(items.remote_requester()?, items),
            REPLIES_TO => Self::RepliesTo(items.remote_requester()?, items.rest),
            _ => return None,
        })
    }
}

/// One item of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// A read.
    Read {
        /// Its group.
        group: GroupId,
        /// The sender's flight.
        flight: u32,
        /// Its number there.
        index: u32,
        /// What it waits for.
        after: After,
        /// The read.
        read: Read<'a>,
    },
    /// A batch of writes; it names its flight itself, as its origin.
    Batch {
        /// Its group.
        group: GroupId,
        /// The encoded batch.
        bytes: &'a [u8],
    },
    /// How far a flight of the receiver came.
    Timing {
        /// The flight.
        flight: u32,
        /// Its marks so far.
        timing: StageTiming,
    },
    /// A reply, or a part of one.
    Reply {
        /// The receiver's flight.
        flight: u32,
        /// The number there.
        index: u32,
        /// The reply.
        reply: Reply<'a>,
    },
    /// A validated read takes effect later than it was sent.
    Changed(Changed),
    /// A blocking request, or its end.
    Parking {
        /// The group that holds the request.
        group: GroupId,
        /// The sender's flight.
        flight: u32,
        /// What to do.
        parking: Parking<'a>,
    },
}

/// The notice that the keys of a validated read may have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed {
    pub flight: u32,
    pub index: u32,
    pub group: GroupId,
    /// The moment that the next reads of this group should name.
    pub since: Since,
}

impl Item<'_> {
    pub(crate) const fn is_recall(&self) -> bool {
        matches!(self, Self::Parking { parking: Parking::Recall, .. })
    }
}

/// The items of a message.
#[derive(Clone)]
pub struct Items<'a> {
    rest: &'a [u8],
    epoch: u64,
    freshness: Option<Freshness>,
    since: Option<Since>,
}

impl<'a> Items<'a> {
    /// The items in a buffer of items alone (see [`put_read`]).
    #[must_use]
    pub const fn of(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, epoch: FIRST_EPOCH, freshness: None, since: None }
    }

    /// The epoch of its group that the sender of the last read knew.
    pub(crate) const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Set if the last read is a validated one.
    pub(crate) const fn since(&self) -> Option<Since> {
        self.since
    }

    /// Set if the last read is for this node's replica, whether or not that leads.
    pub(crate) const fn take_freshness(&mut self) -> Option<Freshness> {
        self.freshness.take()
    }

    /// The bytes of the items that are left.
    #[must_use]
    pub const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Whether those that are left may be carried out later than those before: the first is no read that stands behind its
    /// batch.
    #[must_use]
    pub fn may_be_parted(&self) -> bool {
        !matches!(self.clone().next(), Some(Item::Read { after: After::Batch { .. }, .. }))
    }

    /// The next item of what another node sent; `Err` when it makes no sense. Nothing that a node says makes this one panic.
    pub fn next_checked(&mut self) -> Result<Option<Item<'a>>, Nonsense> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        match self.item().ok_or(Nonsense)? {
            Item::Reply { reply: Reply::Nested(bytes), .. } if !pinion_state::part::is_sound(bytes) => {
                Err(Nonsense)
            }
            _ if self.freshness.is_some() => Err(Nonsense),
            item => Ok(Some(item)),
        }
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(taken)
    }

    fn u8(&mut self) -> Option<u8> {
        Some(self.take(1)?[0])
    }

    fn u32(&mut self) -> Option<u32> {
        self.take(4)?.first_chunk().map(|bytes| u32::from_le_bytes(*bytes))
    }

    fn u64(&mut self) -> Option<u64> {
        self.take(8)?.first_chunk().map(|bytes| u64::from_le_bytes(*bytes))
    }

    fn remote_requester(&mut self) -> Option<CoreId> {
        self.take(2)?.first_chunk().map(|bytes| CoreId(u16::from_le_bytes(*bytes)))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.u32()? as usize;
        self.take(len)
    }

    fn item(&mut self) -> Option<Item<'a>> {
        match self.u8()? {
            tag @ (READ | READ_IN_EPOCH | VALIDATED_READ) => {
                self.since = if tag == VALIDATED_READ { Some(self.take_since()?) } else { None };
                self.epoch = if tag == READ { FIRST_EPOCH } else { self.u64()? };
                self.read()
            }
            READ_ON_REPLICA if self.freshness.is_none() => self.read_on_replica(),
            BATCH => Some(Item::Batch { group: GroupId(self.u32()?), bytes: self.bytes()? }),
            TIMING => self.timing(),
            REPLY => self.reply(),
            PARKING => self.parking(),
            CHANGED => {
                let (flight, index, group) = (self.u32()?, self.u32()?, GroupId(self.u32()?));
                Some(Item::Changed(Changed { flight, index, group, since: self.take_since()? }))
            }
            _ => None,
        }
    }

    fn take_since(&mut self) -> Option<Since> {
        Some(Since { at: Timestamp(self.u64()?), time_ms: self.u64()? })
    }

    fn read(&mut self) -> Option<Item<'a>> {
        let (group, flight, index) = (GroupId(self.u32()?), self.u32()?, self.u32()?);
        let after = decode_after(self.u32()?);
        let read = Read::open(self.bytes()?).ok()?;
        Some(Item::Read { group, flight, index, after, read })
    }

    #[inline(never)]
    fn read_on_replica(&mut self) -> Option<Item<'a>> {
        self.freshness = Some(Freshness { asked_since: Mono(self.u64()?), token: Timestamp(self.u64()?) });
        self.item()
    }

    #[cold]
    fn parking(&mut self) -> Option<Item<'a>> {
        let (group, flight) = (GroupId(self.u32()?), self.u32()?);
        let parking = match self.u8()? {
            0 => Parking::Recall,
            1 => Parking::Leave,
            2 => Parking::Park(Park {
                database: self.u8()?,
                supply: Supply::decode(self.u8()?)?,
                ticket: self.u64()?,
                key_count: self.u32()?,
                consumer_group: self.bytes()?,
                operation: Operation::open(self.bytes()?).ok()?,
                identity: if self.u8()? == 0 { None } else { Some(self.identity()?) },
            }),
            _ => return None,
        };
        Some(Item::Parking { group, flight, parking })
    }

    fn identity(&mut self) -> Option<Identity> {
        Some(Identity {
            session: u128::from_le_bytes(*self.take(16)?.first_chunk()?),
            role: Role::decode(self.u8()?)?,
            number: self.u64()?,
            distance: self.u32()?,
            deadline_ms: self.u64()?,
        })
    }

    fn timing(&mut self) -> Option<Item<'a>> {
        let flight = self.u32()?;
        let marks = self.take(8 * MARK_COUNT)?.as_chunks().0.first_chunk()?;
        Some(Item::Timing { flight, timing: StageTiming::from_marks(marks.map(u64::from_le_bytes)) })
    }

    fn reply(&mut self) -> Option<Item<'a>> {
        let (flight, index) = (self.u32()?, self.u32()?);
        let reply = match self.u8()? {
            0 => Reply::Ok,
            1 => Reply::Nil,
            2 => Reply::Int(self.u64()? as i64),
            3 => Reply::Bulk(self.bytes()?),
            4 => Reply::Simple(self.bytes()?),
            5 => Reply::Error(ReplyError::from_code(self.u32()?)?),
            6 => Reply::Array(self.u32()?),
            7 => Reply::Page { cursor: self.u64()?, count: self.u32()? },
            8 => Reply::Nested(self.bytes()?),
            _ => return None,
        };
        Some(Item::Reply { flight, index, reply })
    }
}

/// Bytes of the shortest reply.
pub const REPLY_BYTES_MIN: usize = 10;

/// Bytes that are no item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nonsense;

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        if self.rest.is_empty() {
            return None;
        }
        Some(self.item().expect("a sibling core sends whole items"))
    }
}

/// Begins a message of requests in an empty buffer.
pub fn begin_requests(out: &mut Vec<u8>) {
    debug_assert!(out.is_empty());
    out.push(REQUESTS);
}

/// Begins a message of replies in an empty buffer.
pub fn begin_replies(out: &mut Vec<u8>) {
    debug_assert!(out.is_empty());
    out.push(REPLIES);
}

fn put(out: &mut Vec<u8>, number: u32) {
    out.extend_from_slice(&number.to_le_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, u32::try_from(bytes.len()).expect("limits bound every value"));
    out.extend_from_slice(bytes);
}

/// Appends a read that its group answers only in this epoch.
#[inline]
pub(crate) fn put_read(
    out: &mut Vec<u8>,
    (group, epoch): (GroupId, u64),
    joined: (u32, u32),
    after: After,
    read: &Read<'_>,
) {
    if epoch == FIRST_EPOCH {
        out.push(READ);
    } else {
        out.push(READ_IN_EPOCH);
        out.extend_from_slice(&epoch.to_le_bytes());
    }
    put_read_body(out, group, joined, after, |out| read.archive(out));
}

#[inline(always)]
fn put_read_body(
    out: &mut Vec<u8>,
    group: GroupId,
    (flight, index): (u32, u32),
    after: After,
    archive: impl FnOnce(&mut Vec<u8>),
) {
    for number in [group.0, flight, index, encode_after(after), 0] {
        put(out, number);
    }
    let at = out.len();
    archive(out);
    let len = u32::try_from(out.len() - at).expect("limits bound every argument");
    out[at - 4..at].copy_from_slice(&len.to_le_bytes());
}

/// Appends a read that its group validates.
#[inline]
pub(crate) fn put_validated_read(
    out: &mut Vec<u8>,
    (group, epoch): (GroupId, u64),
    joined: (u32, u32),
    since: Since,
    archive: &[u8],
) {
    out.push(VALIDATED_READ);
    out.extend_from_slice([since.at.0, since.time_ms, epoch].map(u64::to_le_bytes).as_flattened());
    put_read_body(out, group, joined, After::Nothing, |out| out.extend_from_slice(archive));
}

pub fn put_changed(out: &mut Vec<u8>, Changed { flight, index, group, since }: Changed) {
    out.push(CHANGED);
    out.extend_from_slice([flight, index, group.0].map(u32::to_le_bytes).as_flattened());
    out.extend_from_slice([since.at.0, since.time_ms].map(u64::to_le_bytes).as_flattened());
}

/// Makes the next read one for this node's replica.
pub(crate) fn put_freshness(out: &mut Vec<u8>, Freshness { asked_since, token }: Freshness) {
    out.push(READ_ON_REPLICA);
    out.extend_from_slice([asked_since.0, token.0].map(u64::to_le_bytes).as_flattened());
}

/// Appends a batch.
pub fn put_batch(out: &mut Vec<u8>, group: GroupId, bytes: &[u8]) {
    out.push(BATCH);
    put(out, group.0);
    put_bytes(out, bytes);
}

/// Appends a blocking request, or its end.
pub fn put_parking(out: &mut Vec<u8>, group: GroupId, flight: u32, parking: &Parking<'_>) {
    out.push(PARKING);
    put(out, group.0);
    put(out, flight);
    match parking {
        Parking::Recall => out.push(0),
        Parking::Leave => out.push(1),
        Parking::Park(park) => {
            out.extend([2, park.database, park.supply as u8]);
            out.extend(park.ticket.to_le_bytes());
            put(out, park.key_count);
            put_bytes(out, park.consumer_group);
            put_bytes(out, park.operation.bytes());
            out.push(park.identity.is_some().into());
            if let Some(Identity { session, role, number, distance, deadline_ms }) = park.identity {
                out.extend(session.to_le_bytes());
                out.push(role as u8);
                out.extend(number.to_le_bytes());
                put(out, distance);
                out.extend(deadline_ms.to_le_bytes());
            }
        }
    }
}

/// Appends the stage timing of a flight.
pub fn put_timing(out: &mut Vec<u8>, flight: u32, timing: &StageTiming) {
    out.push(TIMING);
    put(out, flight);
    out.extend_from_slice(timing.marks().map(u64::to_le_bytes).as_flattened());
}

/// Appends a reply, or a part of one.
pub fn put_reply(out: &mut Vec<u8>, flight: u32, index: u32, reply: Reply<'_>) {
    out.push(REPLY);
    put(out, flight);
    put(out, index);
    match reply {
        Reply::Ok => out.push(0),
        Reply::Nil => out.push(1),
        Reply::Int(number) => {
            out.push(2);
            out.extend_from_slice(&number.to_le_bytes());
        }
        Reply::Bulk(bytes) => {
            out.push(3);
            put_bytes(out, bytes);
        }
        Reply::Simple(bytes) => {
            out.push(4);
            put_bytes(out, bytes);
        }
        Reply::Error(error) => {
            out.push(5);
            put(out, error.code());
        }
        Reply::Array(len) => {
            out.push(6);
            put(out, len);
        }
        Reply::Page { cursor, count } => {
            out.push(7);
            out.extend_from_slice(&cursor.to_le_bytes());
            put(out, count);
        }
        Reply::Nested(bytes) => {
            out.push(8);
            put_bytes(out, bytes);
        }
    }
}

/// Writes a question into an empty buffer.
pub fn put_question(out: &mut Vec<u8>, gathering: u32, part: u32, subject: Subject, detail: &[u8]) {
    out.push(QUESTION);
    put(out, gathering);
    put(out, part);
    out.push(subject as u8);
    out.extend_from_slice(detail);
}

/// Begins the answer to a question in an empty buffer; its bytes are appended behind.
pub fn begin_answer(out: &mut Vec<u8>, gathering: u32, part: u32) {
    out.push(ANSWER);
    put(out, gathering);
    put(out, part);
}

/// Writes lines for monitors into an empty buffer.
pub fn put_shown(out: &mut Vec<u8>, lines: &[u8]) {
    out.push(SHOWN);
    out.extend_from_slice(lines);
}

/// Begins a packet of the pub/sub bus in an empty buffer.
pub fn begin_bus(out: &mut Vec<u8>) {
    out.push(BUS);
}

/// Writes a frame of another node into an empty buffer.
pub fn put_frame(out: &mut Vec<u8>, frame: &[u8]) {
    out.push(FRAME);
    out.extend_from_slice(frame);
}

/// Writes requests of a remote requester into an empty buffer.
pub fn put_requests_of(out: &mut Vec<u8>, remote_requester: CoreId, items: &[u8]) {
    put_for_remote_requester(out, REQUESTS_OF, remote_requester, items);
}

/// Writes replies to a remote requester into an empty buffer.
pub fn put_replies_to(out: &mut Vec<u8>, remote_requester: CoreId, items: &[u8]) {
    put_for_remote_requester(out, REPLIES_TO, remote_requester, items);
}

fn put_for_remote_requester(out: &mut Vec<u8>, kind: u8, remote_requester: CoreId, items: &[u8]) {
    out.push(kind);
    out.extend_from_slice(&remote_requester.0.to_le_bytes());
    out.extend_from_slice(items);
}

/// Writes into an empty buffer that this core asks nothing any more.
pub fn put_quiet(out: &mut Vec<u8>) {
    out.push(QUIET);
}

/// Writes a [`Message::Nudge`].
pub fn put_nudge(out: &mut Vec<u8>) {
    out.push(NUDGE);
}

#[cfg(test)]
mod tests {
    use pinion_state::Key;

    use super::*;

    #[test]
    fn requests_come_out_as_they_went_in() {
        let mut bytes = Vec::new();
        begin_requests(&mut bytes);
        let read = Read::Get { key: Key::new(b"key") };
        for after in [After::Nothing, After::Proposed, After::Batch { position: 7 }] {
            put_read(&mut bytes, (GroupId(16), FIRST_EPOCH), (3, 4), after, &read);
        }
        put_batch(&mut bytes, GroupId(17), b"a batch");
        let Message::Requests(mut items) = Message::open(&bytes) else { panic!("not requests") };
        for after in [After::Nothing, After::Proposed, After::Batch { position: 7 }] {
            let expected = Item::Read { group: GroupId(16), flight: 3, index: 4, after, read };
            assert_eq!(items.next(), Some(expected));
        }
        assert_eq!(items.next(), Some(Item::Batch { group: GroupId(17), bytes: b"a batch" }));
        assert_eq!(items.next(), None);
    }

    #[test]
    fn every_reply_comes_out_as_it_went_in() {
        let mut replies = vec![
            Reply::Ok,
            Reply::Nil,
            Reply::Int(-3),
            Reply::Bulk(b"value"),
            Reply::Bulk(b""),
            Reply::Simple(b"string"),
            Reply::Array(2),
            Reply::Page { cursor: u64::MAX, count: 9 },
            Reply::Nested(b"parts"),
            Reply::Error(ReplyError::Moved { slot: 16383 }),
            Reply::Error(ReplyError::Moved { slot: 0 }),
            Reply::Error(ReplyError::Locked),
        ];
        replies.extend((0..).map_while(ReplyError::from_code).map(Reply::Error));
        let mut bytes = Vec::new();
        begin_replies(&mut bytes);
        let mut timing = StageTiming::default();
        timing.mark(pinion_metrics::stages::Stage::Route, 77);
        put_timing(&mut bytes, 5, &timing);
        for &reply in &replies {
            put_reply(&mut bytes, 5, 6, reply);
        }
        let Message::Replies(mut items) = Message::open(&bytes) else { panic!("not replies") };
        assert_eq!(items.next(), Some(Item::Timing { flight: 5, timing }));
        for reply in replies {
            assert_eq!(items.next(), Some(Item::Reply { flight: 5, index: 6, reply }));
        }
        assert_eq!(items.next(), None);
    }

    /// What another node sends may be anything.
    #[test]
    fn forged_items_are_refused_or_read() {
        let (mut sound, mut rng) = (Vec::new(), fastrand::Rng::with_seed(1));
        put_read(
            &mut sound,
            (GroupId(16), FIRST_EPOCH),
            (3, 4),
            After::Batch { position: 7 },
            &Read::Get { key: Key::new(b"key") },
        );
        put_batch(&mut sound, GroupId(17), b"a batch");
        for reply in
            [Reply::Array(2), Reply::Bulk(b"value"), Reply::Nested(&[2, 1, 0, 0, 0, 9]), Reply::Int(5)]
        {
            put_reply(&mut sound, 5, 6, reply);
        }
        let (mut refused, rounds) = (0, 50_000);
        for _ in 0..rounds {
            let mut forged = sound[..rng.usize(1..=sound.len())].to_vec();
            for _ in 0..rng.usize(1..4) {
                let at = rng.usize(..forged.len());
                forged[at] = if rng.bool() { rng.u8(..) } else { u8::MAX };
            }
            let mut items = Items::of(&forged);
            while let Ok(Some(_)) = items.next_checked() {}
            refused += u32::from(!items.rest().is_empty());
        }
        assert!(refused > rounds / 10 && refused < rounds, "{refused} were refused");
    }

    #[test]
    fn questions_and_answers_name_their_gathering() {
        for subject in [
            Subject::Stages,
            Subject::Counters,
            Subject::ResetStages,
            Subject::Flush,
            Subject::Tally,
            Subject::SlowLog,
            Subject::ResetSlowLog,
            Subject::Slowest,
            Subject::ResetSlowest,
            Subject::Latency,
            Subject::ResetStatistics,
            Subject::Denials,
            Subject::ResetDenials,
            Subject::Look,
            Subject::Reap,
            Subject::ReapNothing,
            Subject::Clients,
            Subject::Kill,
            Subject::Unblock,
            Subject::Spikes,
            Subject::ResetSpikes,
            Subject::Storage,
            Subject::Groups,
            Subject::Group,
            Subject::Compact,
            Subject::Locks,
            Subject::HeatMap,
            Subject::Plan,
        ] {
            let mut bytes = Vec::new();
            put_question(&mut bytes, 8, 1, subject, b"more");
            let Message::Question { gathering: 8, part: 1, subject: found, detail } = Message::open(&bytes)
            else {
                panic!("not that question")
            };
            assert_eq!((found, detail), (subject, &b"more"[..]));
        }
        let mut bytes = Vec::new();
        begin_answer(&mut bytes, 8, 1);
        bytes.extend_from_slice(b"text");
        assert!(matches!(Message::open(&bytes), Message::Answer { gathering: 8, part: 1, bytes: b"text" }));
    }
}
