//! The effects of a transaction across groups: the coordinator divides them, and participants store
//! and apply them.
//!
//! A secondary keeps prepared effects in rows of the system keyspace. Their keys are the id of the
//! transaction and the number of a chunk.

use std::collections::BTreeMap;

use pinion_lsm::{OwnedCell, Timestamp};
use pinion_wal::GroupId;

use super::{Class, Done, Event, Link, Locks, Source, Tx};
use crate::encoding::key::{PREFIX_BYTES, SUFFIX_BYTES, is_element};
use crate::encoding::row::RowError;
use crate::limits::TX_PACE_ROW_BYTES;
use crate::operation::transaction::RowName;
use crate::operation::{Argument, Piece, Sequence};
use crate::replicated::records::{TransactionId, Update};
use crate::{Key, Malformed, ReplyError, RowKind, SYSTEM_KEYSPACE, decode_row};

/// The size of a chunk of prepared effects. Only the last chunk is shorter.
const CHUNK_BYTES: usize = 1 << 20;

/// A share begins with room for at most this many bytes of rows.
const RESERVED_BYTES_MAX: usize = 32 << 10;

/// In a session, this stands for the timestamp of its own swaps.
const UNCOMMITTED: Timestamp = Timestamp::MAX;

/// The classes of events, in the order of their codes.
const CLASSES: [Class; 9] = [
    Class::Generic,
    Class::String,
    Class::List,
    Class::Set,
    Class::Hash,
    Class::SortedSet,
    Class::Stream,
    Class::Expired,
    Class::New,
];

/// The class, the database, the name and the key of an event.
type EncodedEvent<'a> = ((u8, u8), (&'a [u8], &'a [u8]));

/// What a transaction does to one group. Flushes and rows name a database by its number before the swaps.
#[derive(Clone, Copy, Debug)]
pub struct Effects<'a> {
    /// The databases that it flushes first. `None` stands for all.
    flushes: Sequence<'a, Option<u8>>,
    /// The databases that it swaps, each with the number that its rows had before.
    swaps: Sequence<'a, (u8, u8)>,
    /// The new cell of each row, or `None` for a deletion.
    rows: Sequence<'a, (RowName<'a>, Option<&'a [u8]>)>,
    events: Sequence<'a, EncodedEvent<'a>>,
    /// An estimate of the bytes that it deletes.
    removed_bytes: u64,
}

impl<'a> Effects<'a> {
    /// The rows that it writes or deletes.
    pub fn row_names(&self) -> impl Iterator<Item = RowName<'a>> {
        self.rows.iter().map(|(row, _)| row)
    }
}

impl<'a> Argument<'a> for Effects<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        (((self.flushes, self.swaps), self.rows), (self.events, self.removed_bytes)).put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let (((flushes, swaps), rows), (events, removed_bytes)) = Argument::take(input)?;
        Ok(Self { flushes, swaps, rows, events, removed_bytes })
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        if self.flushes.count() + self.swaps.count() > 0 {
            each(Piece::AllKeys);
        }
        [Piece::Name("Rows"), Piece::Number(self.rows.count().into())].into_iter().for_each(each);
    }
}

/// Rows with their new cells, encoded as in [`Effects`].
#[derive(Default)]
pub(crate) struct PackedRows {
    bytes: Vec<u8>,
    /// Where the rows begin that are not taken yet, and their number.
    start: usize,
    count: u32,
}

impl PackedRows {
    pub(super) const fn is_unused(&self) -> bool {
        self.bytes.capacity() == 0
    }

    #[inline]
    fn push(&mut self, row: &[u8], cell: Option<&[u8]>) {
        (row, cell).put(&mut self.bytes);
        self.count += 1;
    }

    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let mut rest = &self.bytes[self.start..];
        std::iter::from_fn(move || Argument::take(&mut rest).ok())
    }

    /// Takes rows from the front, as far as the iterator is advanced.
    pub fn drain(&mut self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let (bytes, start, count) = (&self.bytes, &mut self.start, &mut self.count);
        std::iter::from_fn(move || {
            let mut rest = &bytes[*start..];
            let write = Argument::take(&mut rest).ok()?;
            (*start, *count) = (bytes.len() - rest.len(), *count - 1);
            Some(write)
        })
    }
}

/// The effects on one group, before they are encoded.
#[derive(Default)]
pub(crate) struct Share {
    flushes: Vec<Option<u8>>,
    swaps: Vec<(u8, u8)>,
    rows: PackedRows,
    /// The encoded keys whose metadata rows are among those.
    keys: Vec<u8>,
    key_count: u32,
    events: Vec<Event>,
    removed_bytes: u64,
    bytes: usize,
}

impl Share {
    pub(super) fn push(&mut self, row: &[u8], cell: Option<&[u8]>) {
        self.bytes += row.len() + cell.map_or(0, <[u8]>::len);
        self.rows.push(row, cell);
    }

    /// Adds a row, and also its key if it is a metadata row.
    fn push_with_key(&mut self, row: &[u8], cell: Option<&[u8]>) {
        self.push(row, cell);
        if is_element(row) {
            return;
        }
        let (escaped, mut unescaped) = (&row[PREFIX_BYTES..row.len() - SUFFIX_BYTES], Vec::new());
        let is_plain = !crate::slot::holds(escaped, 0);
        if is_plain || decode_row(row, &mut unescaped).is_some() {
            let key = if is_plain { escaped } else { &unescaped };
            key.put(&mut self.keys);
            self.key_count += 1;
        }
    }

    /// The size of its rows.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether it flushes or swaps databases.
    pub const fn changes_databases(&self) -> bool {
        !self.flushes.is_empty() || !self.swaps.is_empty()
    }

    pub fn into_rows(self) -> super::AppendedRows {
        super::AppendedRows(self.rows)
    }

    /// Passes its keys and its effects to `encode`.
    pub fn with_arguments<R>(
        &self,
        encode: impl for<'a> FnOnce(Sequence<'a, Key<'a>>, Effects<'a>) -> R,
    ) -> R {
        let [flushes, swaps, events] = &mut <[Vec<u8>; 3]>::default();
        let reported = self.events.iter().map(|Event { class, name, database, key }| {
            let code = CLASSES.iter().position(|known| known == class).expect("every class is listed");
            ((code as u8, *database), (name.as_bytes(), &key[..]))
        });
        let effects = Effects {
            flushes: Sequence::pack(self.flushes.iter().copied(), flushes),
            swaps: Sequence::pack(self.swaps.iter().copied(), swaps),
            rows: Sequence::of_encoded(self.rows.count, &self.rows.bytes),
            events: Sequence::pack(reported, events),
            removed_bytes: self.removed_bytes,
        };
        encode(Sequence::of_encoded(self.key_count, &self.keys), effects)
    }
}

fn chunk_name(id: &TransactionId, number: usize) -> Vec<u8> {
    [&id[..], &(number as u32).to_be_bytes()].concat()
}

impl Tx {
    /// Divides the writes among the groups. A flush or a swap goes to every group in `locked` that it covers.
    pub async fn take_shares(&mut self, link: &Link, locked: &Locks) -> BTreeMap<GroupId, Share> {
        let mut shares = BTreeMap::<GroupId, Share>::new();
        while let Some(database) = self.overlay.pop_flush() {
            let flushed = locked.groups.keys().filter(|&&group| !self.spares_group(group));
            flushed.for_each(|&group| shares.entry(group).or_default().flushes.push(database));
        }
        let swapped =
            self.context.databases.entries().filter(|&(.., at)| at == UNCOMMITTED && self.has_swapped);
        for (number, id, _) in swapped {
            locked.groups.keys().for_each(|&group| shares.entry(group).or_default().swaps.push((number, id)));
        }
        let usual_bytes = (self.written_bytes / locked.groups.len().max(1)).min(RESERVED_BYTES_MAX);
        // It returns whether to offer a pause.
        let mut add = |row: &[u8], cell: Option<Vec<u8>>| {
            let share = shares.entry(link.group_of(super::remote::position(row).slot())).or_default();
            if share.rows.is_empty() {
                share.rows.bytes.reserve(usual_bytes);
                share.keys.reserve(usual_bytes / 4);
            }
            share.push_with_key(row, cell.as_deref());
            share.rows.count.is_multiple_of(64)
        };
        for (row, cell) in self.overlay.drain_unsorted() {
            if add(row, cell) {
                link.pace().await;
            }
        }
        while let Some((row, cell)) = self.overlay.pop() {
            if add(row, cell) {
                link.pace().await;
            }
        }
        let keys: u64 = shares.values().map(|share| u64::from(share.key_count)).sum();
        for event in self.events.drain(..) {
            let share = shares.get_mut(&link.group_of(Key::new(&event.key).slot()));
            share.into_iter().zip([event]).for_each(|(share, event)| share.events.push(event));
        }
        for share in shares.values_mut() {
            share.removed_bytes = self.removed.bytes as u64 * u64::from(share.key_count) / keys.max(1);
        }
        shares
    }

    /// Changes the open transactions of the group, together with the writes.
    pub fn update_records(&mut self, update: Update) {
        self.update = Some(Box::new(super::StateUpdate::Records(update)));
    }

    /// Pins a snapshot until a time of the oracle, or removes its pin.
    pub fn update_pin(&mut self, at: Timestamp, until_ms: Option<u64>) {
        self.update = Some(Box::new(super::StateUpdate::Pin { at, until_ms }));
    }

    /// Exchanges two databases. Only a session may do so, because all groups must agree.
    pub fn swap_databases(&mut self, first: u8, second: u8) -> Done {
        if !matches!(self.source, Source::Remote(_)) {
            return Err(ReplyError::TryAgain.into());
        }
        let map = &mut self.context.databases;
        if first != second {
            for (number, id) in [(first, map.id_of(second)), (second, map.id_of(first))] {
                map.set(number, id, UNCOMMITTED);
            }
            self.has_swapped = true;
        }
        Ok(())
    }

    /// Performs the effects of a transaction that has committed `at` this timestamp.
    pub async fn apply_effects(&mut self, effects: Effects<'_>, at: Timestamp) -> Done {
        let before = self.context.databases.clone();
        effects
            .swaps
            .iter()
            .for_each(|(number, old)| self.context.databases.set(number, before.id_of(old), at));
        self.has_swapped = effects.swaps.count() > 0;
        effects.flushes.iter().for_each(|database| self.overlay.flush(database.map(|old| before.id_of(old))));
        self.overlay.effects.bytes.reserve(effects.rows.encoded().len());
        for (RowName(row), cell) in effects.rows.iter() {
            // This is `pace_bytes`, without its futures.
            for _ in 0..=cell.map_or(0, <[u8]>::len) / TX_PACE_ROW_BYTES {
                if self.count_row()? {
                    self.context.spawner.pace().await;
                }
            }
            self.overlay.effects.push(&before.stored_row(row), cell);
            self.count_write(self.limits.row_overhead_bytes + row.len() + cell.map_or(0, <[u8]>::len), 0)?;
        }
        self.removed.bytes += effects.removed_bytes as usize;
        for ((code, database), (name, key)) in effects.events.iter().filter(|_| self.context.notifies) {
            let (name, key) = (String::from_utf8_lossy(name).into_owned().into(), key.to_vec());
            let class = CLASSES.get(usize::from(code)).copied().unwrap_or(Class::Generic);
            self.events.push(Event { class, name, database, key });
        }
        Ok(())
    }

    /// Keeps effects until [`Tx::resolve_effects`].
    pub async fn store_effects(&mut self, id: &TransactionId, effects: Effects<'_>) -> Done {
        if effects.flushes.count() + effects.swaps.count() + effects.rows.count() == 0 {
            return Ok(());
        }
        let mut encoded = Vec::with_capacity(effects.rows.encoded().len() + 64);
        effects.put(&mut encoded);
        self.select(SYSTEM_KEYSPACE);
        for number in 0..=encoded.len() / CHUNK_BYTES {
            let rest = &encoded[number * CHUNK_BYTES..];
            let chunk = &rest[..rest.len().min(CHUNK_BYTES)];
            self.pace_bytes(chunk.len()).await?;
            // The first byte keeps a cell from being empty.
            self.put_cell(Key::new(&chunk_name(id, number)), [&[0], chunk].concat())?;
        }
        Ok(())
    }

    /// Deletes the stored effects of a transaction, and performs them if it has committed. Returns whether it had any.
    pub async fn resolve_effects(&mut self, id: &TransactionId, committed: Option<Timestamp>) -> Done<bool> {
        let mut encoded = Vec::new();
        for number in 0.. {
            let row = Key::new(&chunk_name(id, number)).row(SYSTEM_KEYSPACE, RowKind::Metadata);
            let stored = self.version(&row, usize::MAX).await?;
            let Some(OwnedCell::Inline(cell)) = stored.map(|stored| stored.cell) else { break };
            self.pace_bytes(cell.len()).await?;
            encoded.extend_from_slice(cell.get(1..).unwrap_or_default());
            self.write(&row, None)?;
            if cell.len() <= CHUNK_BYTES {
                break;
            }
        }
        self.removed.bytes += encoded.len();
        if let Some(at) = committed.filter(|_| !encoded.is_empty()) {
            self.apply_effects(Effects::take(&mut &encoded[..]).map_err(|_| RowError::of(&encoded))?, at)
                .await?;
        }
        Ok(!encoded.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::REDIS_KEYSPACE;

    #[test]
    fn a_share_lists_the_keys_of_its_metadata_rows() {
        let (names, mut share) = ([&b"plain"[..], b"", b"\0", b"a longer key\0\x01"], Share::default());
        for name in names {
            let row = Key::new(name).row(REDIS_KEYSPACE, RowKind::Metadata);
            share.push_with_key(&row, None);
            share.push_with_key(&row.element(Timestamp(1), b"field"), None);
        }
        share.with_arguments(|keys, _| assert_eq!(Vec::from_iter(keys.iter().map(|key| key.bytes())), names));
    }
}
