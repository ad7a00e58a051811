//! The serialization of streams.
//!
//! | part | content |
//! |---|---|
//! | nodes | a count; for each a string with its base id, and a listpack |
//! | counters | length, last id; from revision 2 the first id, the greatest deleted id and entries added |
//! | groups | a count; for each its name, last id, from revision 2 entries read, pending entries, consumers |
//! | pending entries | a count; for each a raw id, the delivery time and the number of deliveries |
//! | consumers | a count; for each its name, time last seen, from revision 3 time last active, a count of raw ids |
//!
//! A raw id has 16 bytes, big endian. Other ids are 2 lengths. Revision 4 ends with the state of
//! idempotent producers, which the decoder skips. Revision 5 ends each group with the pending ids
//! that have no consumer.
//!
//! A node's listpack begins with the numbers of live and deleted entries, the number of shared field
//! names, those names and 0. An entry has flags, its id's 2 differences from the base id, its content,
//! and the number of listpack entries that it has used so far. The content is the values of the
//! shared fields, or a count followed by fields and values.

use std::borrow::Cow;

use super::collection::{Item, STEP_BYTES, Sink, string};
use super::packed::{Listpack, Packed, Packing, Value};
use super::{Error, put_string, require, take, take_length, take_time};

/// Milliseconds and a sequence number.
pub type StreamId = [u64; 2];

const DELETED: u64 = 1;
const SHARES_FIELDS: u64 = 2;
/// The fields of one entry. No request can add more.
const FIELDS_MAX: u64 = 1 << 19;
/// A node that is written ends after as many entries as one of Redis, or else at this size.
const NODE_ENTRIES_MAX: i64 = 100;
const NODE_BYTES_MAX: usize = 128 << 10;
/// A shorter node is not worth compressing.
const COMPRESS_BYTES_MIN: usize = 1024;

/// Appends a raw id.
pub fn put_raw_id(id: StreamId, out: &mut Vec<u8>) {
    out.extend_from_slice(id.map(u64::to_be_bytes).as_flattened());
}

fn take_raw_id(input: &mut &[u8]) -> Result<StreamId, Error> {
    Ok([take(input)?, take(input)?].map(u64::from_be_bytes))
}

fn take_id(input: &mut &[u8]) -> Result<StreamId, Error> {
    Ok([take_length(input)?, take_length(input)?])
}

fn field_count(entries: &mut Packed<'_>) -> Result<u64, Error> {
    match entries.count()? {
        0 => Err(Error::Malformed),
        count @ ..=FIELDS_MAX => Ok(count),
        _ => Err(Error::TooManyFields),
    }
}

pub(super) async fn decode<S: Sink>(revision: u8, input: &mut &[u8], sink: &mut S) -> Result<(), S::Error> {
    let (mut len, mut newest) = (0, [0, 0]);
    for _ in 0..take_length(input)? {
        let base = string(input, sink).await?;
        require(base.len() == size_of::<StreamId>())?;
        let listpack = string(input, sink).await?;
        len += node(take_raw_id(&mut &*base)?, &listpack, &mut newest, sink).await?;
    }
    require(take_length(input)? == len)?;
    let (last_id, mut max_deleted_id, mut entries_added) = (take_id(input)?, [0, 0], len);
    if revision >= 2 {
        // The first id follows from the entries.
        take_id(input)?;
        (max_deleted_id, entries_added) = (take_id(input)?, take_length(input)?);
    }
    require(last_id >= newest && entries_added >= len)?;
    sink.item(Item::Counters { last_id, max_deleted_id, entries_added }).await?;
    for _ in 0..take_length(input)? {
        group(revision, input, sink).await?;
    }
    if revision >= 4 {
        skip_producers(input, sink).await?;
    }
    Ok(())
}

/// Returns the number of live entries, whose ids must be greater than `newest`.
async fn node<S: Sink>(
    base: StreamId,
    listpack: &[u8],
    newest: &mut StreamId,
    sink: &mut S,
) -> Result<u64, S::Error> {
    let mut entries = Packed::open(Packing::Listpack, listpack)?;
    let (declared, mut shared) = ([entries.count()?, entries.count()?], Vec::new());
    for _ in 0..field_count(&mut entries)? {
        sink.work(STEP_BYTES).await?;
        shared.push(entries.value()?);
    }
    require(entries.integer()? == 0)?;
    let (mut live, mut deleted, mut fields) = (0, 0, Vec::new());
    while !entries.is_done()? {
        let flags = entries.count()?;
        require(flags <= DELETED | SHARES_FIELDS)?;
        let id = [
            base[0].wrapping_add_signed(entries.integer()?),
            base[1].wrapping_add_signed(entries.integer()?),
        ];
        let shares = flags & SHARES_FIELDS != 0;
        let count = if shares { shared.len() as u64 } else { field_count(&mut entries)? };
        let mut names = shared.iter().filter(|_| shares);
        fields.clear();
        for _ in 0..count {
            let field: Cow<'_, [u8]> = names.next().map_or_else(|| entries.value(), |name| Ok(*name))?.text();
            // A shared name is unpacked once for every entry.
            sink.work(STEP_BYTES + if shares { field.len() } else { 0 }).await?;
            fields.extend([field, entries.value()?.text()]);
        }
        require(entries.count()? == if shares { count + 3 } else { 2 * count + 4 })?;
        if flags & DELETED == 0 {
            require(std::mem::replace(newest, id) < id)?;
            sink.item(Item::Entry { id, fields: &fields }).await?;
            live += 1;
        } else {
            deleted += 1;
        }
    }
    require(declared == [live, deleted])?;
    Ok(live)
}

async fn group<S: Sink>(revision: u8, input: &mut &[u8], sink: &mut S) -> Result<(), S::Error> {
    let (name, last_id) = (string(input, sink).await?, take_id(input)?);
    let entries_read = (revision >= 2).then(|| take_length(input)).transpose()?;
    let entries_read = entries_read.map(|count| (count != u64::MAX).then_some(count));
    sink.item(Item::Group { name: &name, last_id, entries_read }).await?;
    // A delivery is removed when a consumer claims it.
    let mut pending: Vec<(StreamId, Option<(u64, u64)>)> = Vec::new();
    for _ in 0..take_length(input)? {
        sink.work(size_of::<(StreamId, Option<(u64, u64)>)>()).await?;
        let id = take_raw_id(input)?;
        require(pending.last().is_none_or(|(previous, _)| *previous < id))?;
        pending.push((id, Some((take_time(input)?, take_length(input)?))));
    }
    let mut unowned = pending.len() as u64;
    for _ in 0..take_length(input)? {
        let (name, seen_ms) = (string(input, sink).await?, take_time(input)?);
        if revision >= 3 {
            take::<8>(input)?;
        }
        sink.item(Item::Consumer { name: &name, seen_ms }).await?;
        for _ in 0..take_length(input)? {
            sink.work(STEP_BYTES).await?;
            let id = take_raw_id(input)?;
            let index = pending.binary_search_by_key(&id, |(id, _)| *id).map_err(|_| Error::Malformed)?;
            let (delivered_ms, deliveries) = pending[index].1.take().ok_or(Error::Malformed)?;
            unowned -= 1;
            sink.item(Item::Pending { id, delivered_ms, deliveries }).await?;
        }
    }
    require(unowned == if revision >= 5 { take_length(input)? } else { 0 })?;
    if unowned > 0 { Err(Error::UnownedPending.into()) } else { Ok(()) }
}

/// Skips 2 settings, the recent ids of each producer, and 2 counters.
async fn skip_producers<S: Sink>(input: &mut &[u8], sink: &mut S) -> Result<(), S::Error> {
    let _settings = [take_length(input)?, take_length(input)?];
    for _ in 0..take_length(input)? {
        string(input, sink).await?;
        for _ in 0..take_length(input)? {
            string(input, sink).await?;
            take_id(input)?;
        }
    }
    let _counters = [take_length(input)?, take_length(input)?];
    Ok(())
}

/// A node that is being written. The field names of its first entry are the shared ones.
#[derive(Default)]
pub struct StreamNode {
    base: StreamId,
    len: i64,
    shared: Vec<Vec<u8>>,
    entries: Listpack,
}

impl StreamNode {
    /// Adds an entry with fields and values in turn.
    pub fn push(&mut self, id: StreamId, fields: &[&[u8]]) {
        let names = || fields.iter().step_by(2).copied();
        if self.len == 0 {
            (self.base, self.shared) = (id, names().map(<[u8]>::to_vec).collect());
        }
        let (shares, count) = (names().eq(self.shared.iter().map(Vec::as_slice)), fields.len() as i64 / 2);
        let flags = if shares { SHARES_FIELDS } else { 0 };
        for number in [flags, id[0].wrapping_sub(self.base[0]), id[1].wrapping_sub(self.base[1])] {
            self.entries.push(Value::Integer(number.cast_signed()));
        }
        if !shares {
            self.entries.push(Value::Integer(count));
        }
        let (skipped, step) = if shares { (1, 2) } else { (0, 1) };
        fields.iter().skip(skipped).step_by(step).for_each(|bytes| self.entries.push(Value::of(bytes)));
        self.entries.push(Value::Integer(if shares { count + 3 } else { 2 * count + 4 }));
        self.len += 1;
    }

    /// Whether the next entry belongs in a new node.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.len == NODE_ENTRIES_MAX || self.entries.bytes.len() >= NODE_BYTES_MAX
    }

    /// Appends the base id and the listpack.
    pub fn finish(self, out: &mut Vec<u8>) {
        let mut head = Listpack::default();
        [self.len, 0, self.shared.len() as i64]
            .into_iter()
            .for_each(|number| head.push(Value::Integer(number)));
        self.shared.iter().for_each(|name| head.push(Value::of(name)));
        head.push(Value::Integer(0));
        out.push(size_of::<StreamId>() as u8);
        put_raw_id(self.base, out);
        put_string(&head.join(&self.entries), COMPRESS_BYTES_MIN, out);
    }
}
