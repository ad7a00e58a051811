//! Decodes a collection into a sequence of items.
//!
//! The input is untrusted. No allocation follows a length that the input only claims, and every
//! loop reports to the [`Sink`], which paces and bounds the work.

use std::borrow::Cow;

use super::packed::{Packed, Packing};
use super::stream::{self, StreamId};
use super::{
    Error, Text, kind, lzf, require, take, take_length, take_signed, take_slice, take_string, take_time,
};
use crate::KeyType;

/// Valkey 9 began its own numbering of versions and types here.
const VALKEY_VERSION_MIN: u16 = 80;
/// Decompression reports to the sink after about this many bytes.
const DECOMPRESS_STEP_BYTES: usize = 16 << 10;
/// The work that a string or an entry of a compact sequence counts besides its bytes.
pub(super) const STEP_BYTES: usize = 8;
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// A part of a collection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Item<'a> {
    /// The next element of a list, or a member of a set.
    Element(&'a [u8]),
    /// A member of a sorted set. The score is not NaN.
    Scored { member: &'a [u8], score: f64 },
    /// A field of a hash. The deadline is a Unix time.
    Field { field: &'a [u8], value: &'a [u8], deadline_ms: Option<u64> },
    /// A stream entry, with fields and values in turn. Ids ascend.
    Entry { id: StreamId, fields: &'a [Cow<'a, [u8]>] },
    /// The counters of a stream. They follow its entries.
    Counters { last_id: StreamId, max_deleted_id: StreamId, entries_added: u64 },
    /// A consumer group. `entries_read` is `None` if the format lacks it, and `Some(None)` if it is unknown.
    Group { name: &'a [u8], last_id: StreamId, entries_read: Option<Option<u64>> },
    /// A consumer of the latest group.
    Consumer { name: &'a [u8], seen_ms: u64 },
    /// A pending entry of the latest consumer. An id is pending at most once in a group.
    Pending { id: StreamId, delivered_ms: u64, deliveries: u64 },
}

/// Receives a collection. It must reject duplicate members, fields, groups and consumers, because
/// the decoder does not remember them.
#[allow(async_fn_in_trait, reason = "a sink stays on one thread")]
pub trait Sink {
    /// Why decoding stops.
    type Error: From<Error>;

    /// Reports a step that unpacks about this many bytes. The sink may yield, or fail at its limit.
    async fn work(&mut self, bytes: usize) -> Result<(), Self::Error>;

    /// Receives the next item.
    async fn item(&mut self, item: Item<'_>) -> Result<(), Self::Error>;
}

/// An RDB type that [`decode`] can read.
#[derive(Clone, Copy, Debug)]
pub struct Format {
    /// The type of the collection.
    pub value_type: KeyType,
    layout: Layout,
}

#[derive(Clone, Copy, Debug)]
enum Layout {
    /// A count, then that many records.
    Counted(Record),
    /// One compact sequence.
    Packed(Packing),
    /// The earliest deadline, then a listpack of fields, values and deadlines.
    PackedWithDeadlines,
    /// A count, then that many ziplists.
    Quicklist,
    /// A count, then that many nodes. A node is a listpack or one element.
    Quicklist2,
    /// A stream in this revision of the format.
    Stream(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Record {
    Element,
    TextScore,
    BinaryScore,
    Field,
    /// See [`kind::HASH_WITH_DEADLINES`].
    DeadlineAndField,
    /// Valkey: the deadline has 8 bytes, and is -1 if there is none.
    FieldAndDeadline,
}

impl Format {
    /// The format of the type with this number, in a payload or file of this version.
    #[must_use]
    pub const fn of(number: u8, version: u16) -> Option<Self> {
        use KeyType::{Hash, List, Set, SortedSet, Stream};
        let (value_type, layout) = match number {
            kind::LIST => (List, Layout::Counted(Record::Element)),
            kind::SET => (Set, Layout::Counted(Record::Element)),
            3 => (SortedSet, Layout::Counted(Record::TextScore)),
            kind::HASH => (Hash, Layout::Counted(Record::Field)),
            kind::SORTED_SET => (SortedSet, Layout::Counted(Record::BinaryScore)),
            10 => (List, Layout::Packed(Packing::Ziplist)),
            11 => (Set, Layout::Packed(Packing::Intset)),
            12 => (SortedSet, Layout::Packed(Packing::Ziplist)),
            13 => (Hash, Layout::Packed(Packing::Ziplist)),
            14 => (List, Layout::Quicklist),
            15 => (Stream, Layout::Stream(1)),
            16 => (Hash, Layout::Packed(Packing::Listpack)),
            17 => (SortedSet, Layout::Packed(Packing::Listpack)),
            18 => (List, Layout::Quicklist2),
            kind::STREAM => (Stream, Layout::Stream(2)),
            20 => (Set, Layout::Packed(Packing::Listpack)),
            21 => (Stream, Layout::Stream(3)),
            22 if version >= VALKEY_VERSION_MIN => (Hash, Layout::Counted(Record::FieldAndDeadline)),
            _ if version >= VALKEY_VERSION_MIN => return None,
            kind::HASH_WITH_DEADLINES => (Hash, Layout::Counted(Record::DeadlineAndField)),
            25 => (Hash, Layout::PackedWithDeadlines),
            26 => (Stream, Layout::Stream(4)),
            27 => (Stream, Layout::Stream(5)),
            _ => return None,
        };
        Some(Self { value_type, layout })
    }
}

/// Takes a collection from the front of `input`, and passes its items to `sink`. Only a stream may
/// be empty. After an error, the caller must discard what the sink has received.
pub async fn decode<S: Sink>(format: Format, input: &mut &[u8], sink: &mut S) -> Result<(), S::Error> {
    let Format { value_type, layout } = format;
    let len = match layout {
        Layout::Stream(revision) => return stream::decode(revision, input, sink).await,
        Layout::Counted(record) => counted(record, input, sink).await?,
        Layout::Packed(packing) => packed(value_type, packing, false, input, sink).await?,
        Layout::PackedWithDeadlines => {
            take::<8>(input)?;
            packed(value_type, Packing::Listpack, true, input, sink).await?
        }
        Layout::Quicklist | Layout::Quicklist2 => {
            let mut len = 0;
            for _ in 0..take_length(input)? {
                let is_old = matches!(layout, Layout::Quicklist);
                len += match if is_old { PACKED_NODE } else { take_length(input)? } {
                    PLAIN_NODE => {
                        let element = string(input, sink).await?;
                        sink.item(Item::Element(&element)).await.map(|()| 1)?
                    }
                    PACKED_NODE => {
                        let packing = if is_old { Packing::Ziplist } else { Packing::Listpack };
                        packed(value_type, packing, false, input, sink).await?
                    }
                    _ => return Err(Error::Malformed.into()),
                };
            }
            len
        }
    };
    Ok(require(len > 0)?)
}

/// Takes a string, and decompresses it in steps.
pub(super) async fn string<'a, S: Sink>(
    input: &mut &'a [u8],
    sink: &mut S,
) -> Result<Cow<'a, [u8]>, S::Error> {
    sink.work(STEP_BYTES).await?;
    let (mut compressed, len) = match take_string(input)? {
        Text::Plain(bytes) => return Ok(bytes),
        Text::Compressed(compressed, len) => (compressed, len),
    };
    let mut out = Vec::new();
    while !compressed.is_empty() && out.len() <= len {
        let before = out.len();
        lzf::expand(&mut compressed, 0, before + DECOMPRESS_STEP_BYTES, &mut out).ok_or(Error::Malformed)?;
        sink.work(out.len() - before).await?;
    }
    require(out.len() == len)?;
    Ok(out.into())
}

fn checked_score(score: f64) -> Result<f64, Error> {
    require(!score.is_nan()).map(|()| score)
}

fn text_score(text: &[u8]) -> Result<f64, Error> {
    require(text.len() <= u8::MAX.into())?;
    checked_score(std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(Error::Malformed)?)
}

/// Returns the number of items.
async fn counted<S: Sink>(record: Record, input: &mut &[u8], sink: &mut S) -> Result<u64, S::Error> {
    let earliest_ms = if record == Record::DeadlineAndField { take_time(input)? } else { 0 };
    let len = take_length(input)?;
    for _ in 0..len {
        let mut deadline_ms = None;
        if record == Record::DeadlineAndField
            && let Some(distance) = take_length(input)?.checked_sub(1)
        {
            deadline_ms = Some(earliest_ms.checked_add(distance).ok_or(Error::Malformed)?);
        }
        let (first, value) = (string(input, sink).await?, &mut Cow::default());
        let item = match record {
            Record::Element => Item::Element(&first),
            Record::BinaryScore => {
                Item::Scored { member: &first, score: checked_score(f64::from_le_bytes(take(input)?))? }
            }
            Record::TextScore => {
                let score = match take(input)? {
                    [253] => return Err(Error::Malformed.into()),
                    [254] => f64::INFINITY,
                    [255] => f64::NEG_INFINITY,
                    [len] => text_score(take_slice(input, len.into())?)?,
                };
                Item::Scored { member: &first, score }
            }
            Record::Field | Record::DeadlineAndField | Record::FieldAndDeadline => {
                *value = string(input, sink).await?;
                if record == Record::FieldAndDeadline {
                    let time_ms = take_signed(input, 8)?;
                    require(time_ms >= -1)?;
                    deadline_ms = u64::try_from(time_ms).ok();
                }
                Item::Field { field: &first, value, deadline_ms }
            }
        };
        sink.item(item).await?;
    }
    Ok(len)
}

/// Takes a string that holds a compact sequence. Returns the number of items.
async fn packed<S: Sink>(
    value_type: KeyType,
    packing: Packing,
    has_deadlines: bool,
    input: &mut &[u8],
    sink: &mut S,
) -> Result<u64, S::Error> {
    let bytes = string(input, sink).await?;
    let (mut entries, mut len) = (Packed::open(packing, &bytes)?, 0);
    while !entries.is_done()? {
        sink.work(STEP_BYTES).await?;
        let (first, value) = (entries.value()?.text(), &mut Cow::default());
        let item = match value_type {
            KeyType::SortedSet => {
                Item::Scored { member: &first, score: text_score(&entries.value()?.text())? }
            }
            KeyType::Hash => {
                *value = entries.value()?.text();
                let deadline_ms = if has_deadlines { entries.count()? } else { 0 };
                Item::Field { field: &first, value, deadline_ms: (deadline_ms > 0).then_some(deadline_ms) }
            }
            _ => Item::Element(&first),
        };
        sink.item(item).await?;
        len += 1;
    }
    Ok(len)
}
