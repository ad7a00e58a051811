//! Serializes a collection.

use crate::command::operation::bloom;
use crate::command::operation::hash::Hash;
use crate::command::operation::json::whole_text;
use crate::command::operation::list::{End, List};
use crate::command::operation::set::Set;
use crate::command::operation::sorted_set::SortedSet;
use crate::command::operation::stream::Id;
use crate::command::operation::stream::group::Group;
use crate::command::operation::stream::storage::{Entries, Stream};
use crate::command::read::tell_one;
use crate::command::tx::{Done, Need, Stop, Tx};
use crate::encoding::part::Part;
use crate::rdb::{self, StreamNode, kind, module};
use crate::{Key, KeyType, ObjectField, Read, ReplyError, Row};

/// Compression has a high fixed cost, so shorter elements are left alone.
const COMPRESS_BYTES_MIN: usize = 1024;

/// A payload that is being written.
#[derive(Default)]
struct Payload {
    bytes: Vec<u8>,
    /// The length at the last call of [`Payload::account`].
    accounted: usize,
}

impl Payload {
    fn length(&mut self, len: u64) {
        rdb::put_length(len, &mut self.bytes);
    }

    fn id(&mut self, id: Id) {
        self.length(id.ms);
        self.length(id.sequence);
    }

    fn word(&mut self, word: u64) {
        self.bytes.extend_from_slice(&word.to_le_bytes());
    }

    async fn string(&mut self, tx: &mut Tx, string: &[u8]) -> Done {
        rdb::put_string(string, COMPRESS_BYTES_MIN, &mut self.bytes);
        self.account(tx)?;
        tx.pace_bytes(string.len()).await
    }

    fn module(&mut self, tx: &mut Tx, id: u64, strings: &[&[u8]]) -> Done {
        module::put(id, strings, &mut self.bytes);
        self.account(tx)
    }

    /// Reserves the new bytes. Fails if the payload no longer fits in a reply.
    fn account(&mut self, tx: &mut Tx) -> Done {
        if self.bytes.len() > tx.limits().reply_value_bytes_max {
            return Err(Stop::Limit(ReplyError::AnswerTooLong));
        }
        let before = std::mem::replace(&mut self.accounted, self.bytes.len());
        tx.reserve(self.bytes.len() - before)
    }
}

/// The type byte and the RDB form of the value of a key, whose metadata row was read with [`Need::String`].
pub(crate) async fn serialize(tx: &mut Tx, key: Key<'_>, row: Row<'_>) -> Done<Vec<u8>> {
    let mut out = Payload::default();
    match row.kind {
        KeyType::String => {
            out.bytes.push(kind::STRING);
            out.string(tx, row.value).await?;
        }
        KeyType::List => list(tx, key, &mut out).await?,
        KeyType::Set => set(tx, key, &mut out).await?,
        KeyType::SortedSet => sorted_set(tx, key, &mut out).await?,
        KeyType::Hash => hash(tx, key, &mut out).await?,
        KeyType::Stream => stream(tx, key, &mut out).await?,
        KeyType::Json => {
            let text = whole_text(tx, key, &row).await?;
            out.module(tx, module::JSON, &[&text])?;
        }
        KeyType::Bloom => {
            let [header, pages] = bloom::dump(tx, key).await?;
            out.module(tx, module::BLOOM, &[&header, &pages])?;
        }
    }
    Ok(out.bytes)
}

/// Replies to DUMP, or to DEBUG OBJECT if it `describes`.
pub(super) async fn reply(tx: &mut Tx, key: Key<'_>, describes: bool) -> Done {
    let found = tx.find(key, Need::String).await?;
    let row = found.live()?;
    let Some(collection) = row.filter(|row| row.kind != KeyType::String) else {
        tx.count_lookup(row.is_some());
        return tx.reply(row.map(|row| row.value));
    };
    let mut bytes = serialize(tx, key, collection).await?;
    if describes {
        tx.reply(Part::Array(2))?;
        let encoding = Read::Object { key, field: ObjectField::Encoding };
        tell_one(&encoding, row, tx.context().env.time_ms, |reply| tx.forward(reply))?;
        return tx.reply(bytes.len() - 1);
    }
    let version =
        if bytes[0] == kind::HASH_WITH_DEADLINES { rdb::VERSION_WITH_DEADLINES } else { rdb::VERSION };
    bytes.extend_from_slice(&version.to_le_bytes());
    let mut sum = 0;
    for piece in bytes.chunks(64 << 10) {
        tx.pace_bytes(piece.len()).await?;
        sum = crate::rdb::crc64(sum, piece);
    }
    bytes.extend_from_slice(&sum.to_le_bytes());
    tx.reply(Part::Array(1))?;
    tx.reply(Part::Bulk(&bytes))
}

async fn list(tx: &mut Tx, key: Key<'_>, out: &mut Payload) -> Done {
    let list = List::open(tx, key).await?;
    out.bytes.push(kind::LIST);
    out.length(list.len() as u64);
    let mut wanted = 0..list.len();
    while !wanted.is_empty() {
        for element in list.next_batch(tx, End::Left, &mut wanted).await? {
            out.string(tx, &element).await?;
        }
    }
    Ok(())
}

async fn set(tx: &mut Tx, key: Key<'_>, out: &mut Payload) -> Done {
    let set = Set::open(tx, key).await?;
    out.bytes.push(kind::SET);
    out.length(set.len() as u64);
    let mut members = set.members(tx)?;
    while let Some(member) = members.next(tx).await? {
        out.string(tx, &member).await?;
    }
    Ok(())
}

async fn sorted_set(tx: &mut Tx, key: Key<'_>, out: &mut Payload) -> Done {
    let mut set = SortedSet::open(tx, key).await?;
    out.bytes.push(kind::SORTED_SET);
    out.length(set.len());
    // Redis loads a sorted set fastest in descending order.
    for rank in (0..set.len()).rev() {
        let (score, member) = set.at(tx, rank).await?;
        out.string(tx, member).await?;
        out.word(score.to_bits());
    }
    Ok(())
}

async fn hash(tx: &mut Tx, key: Key<'_>, out: &mut Payload) -> Done {
    let hash = Hash::open(tx, key).await?;
    let shift_ms = tx.context().env.time_shift_ms;
    let unix_ms = |deadline_ms: u64| deadline_ms.saturating_sub_signed(shift_ms);
    let mut earliest_ms: Option<u64> = None;
    if hash.has_deadlines() {
        let mut entries = hash.entries(tx, 0)?;
        while let Some(entry) = entries.next_named(tx).await? {
            earliest_ms = earliest_ms.into_iter().chain(entry.index_key.map(unix_ms)).min();
        }
    }
    out.bytes.push(if earliest_ms.is_some() { kind::HASH_WITH_DEADLINES } else { kind::HASH });
    earliest_ms.into_iter().for_each(|earliest_ms| out.word(earliest_ms));
    out.length(hash.len(tx).await? as u64);
    let mut entries = hash.entries(tx, 0)?;
    while let Some(entry) = entries.next(tx).await? {
        if let Some(earliest_ms) = earliest_ms {
            out.length(entry.index_key.map_or(0, |deadline_ms| unix_ms(deadline_ms) - earliest_ms + 1));
        }
        out.string(tx, &entry.field).await?;
        out.string(tx, &entry.value).await?;
    }
    Ok(())
}

async fn stream(tx: &mut Tx, key: Key<'_>, out: &mut Payload) -> Done {
    let mut stream = Stream::open(tx, key).await?.expect("the key holds a stream");
    // The number of nodes is known only later, so it takes the 32-bit form of a length.
    out.bytes.extend_from_slice(&[kind::STREAM, 0x80, 0, 0, 0, 0]);
    let (mut entries, mut left) = (Entries::all(false), stream.len());
    let (mut node, mut nodes) = (StreamNode::default(), 0_u32);
    while let Some(entry) = entries.next(tx, &mut stream).await? {
        let (stored, mut fields) = (stream.fields(tx, entry).await?, Vec::new());
        for bytes in stored.iter() {
            tx.pace_bytes(bytes.len()).await?;
            fields.push(bytes);
        }
        node.push([entry.id.ms, entry.id.sequence], &fields);
        left -= 1;
        if node.is_full() || left == 0 {
            std::mem::take(&mut node).finish(&mut out.bytes);
            out.account(tx)?;
            nodes += 1;
        }
    }
    out.bytes[2..6].copy_from_slice(&nodes.to_be_bytes());
    out.length(stream.len());
    [stream.last_id, stream.first_id(), stream.max_deleted_id].into_iter().for_each(|id| out.id(id));
    out.length(stream.entries_added);
    let mut groups = stream.groups(tx).await?;
    out.length(groups.len());
    while let Some(mut group) = groups.next_group(tx, &stream).await? {
        out.string(tx, &groups.name).await?;
        out.id(group.last_id);
        out.length(group.entries_read.unwrap_or(u64::MAX));
        out.length(group.pending_count());
        pending_entries(tx, &mut group, None, out).await?;
        let mut consumers = group.consumers(tx).await?;
        out.length(consumers.len());
        while let Some(number) = consumers.next_consumer(tx).await? {
            out.string(tx, &consumers.name).await?;
            let consumer = group.consumer(tx, number).await?;
            out.word(consumer.seen_ms);
            out.length(consumer.pending_count());
            pending_entries(tx, &mut group, Some(number), out).await?;
        }
    }
    Ok(())
}

/// Writes the pending entries of a group, or only the ids of those of one consumer.
async fn pending_entries(tx: &mut Tx, group: &mut Group, consumer: Option<u64>, out: &mut Payload) -> Done {
    let mut from = Some(Id::MIN);
    while let Some((id, pending)) = group.next_pending(tx, consumer, &mut from).await? {
        rdb::put_raw_id([id.ms, id.sequence], &mut out.bytes);
        if consumer.is_none() {
            out.word(pending.delivered_ms);
            out.length(pending.deliveries);
        }
        out.account(tx)?;
    }
    Ok(())
}
