//! Builds a collection from a payload.
//!
//! Every replica decodes the payload while it applies the command. A malformed payload fails the
//! command, which undoes its writes.

use super::{Restore, RestoreModule};
use crate::command::operation::hash::Hash;
use crate::command::operation::list::{End, List};
use crate::command::operation::set::Set;
use crate::command::operation::sorted_set::SortedSet;
use crate::command::operation::stream::Id;
use crate::command::operation::stream::group::{Group, Pending};
use crate::command::operation::stream::storage::Stream;
use crate::command::operation::{bloom, json};
use crate::command::tx::{Class, Done, Need, Stop, Tx};
use crate::encoding::part::Part;
use crate::encoding::row::Row;
use crate::limits::{FIELD_BYTES_MAX, FIELD_DEADLINE_MS_MAX, STREAM_ENTRY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::rdb::{self, Error, Format, Item, Sink, StreamId};
use crate::{Key, KeyType, ReplyError};

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        match error {
            Error::Malformed => Self::failure("ERR Bad data format"),
            Error::Encoding(number) => {
                Self::failure(format!("ERR Bad data format: unknown string encoding {number}"))
            }
            Error::TooManyFields => Self::Limit(ReplyError::TransactionTooLarge),
            Error::UnownedPending => Self::failure(
                "ERR the stream has pending entries without a consumer: claim or acknowledge them before DUMP",
            ),
        }
    }
}

pub(super) async fn restore(tx: &mut Tx, arguments: Restore<'_>) -> Done {
    let Restore { key, replace, ttl_ms, is_absolute, kind, version, mut value } = arguments;
    let target = Target::clear(tx, key, replace, ttl_ms, is_absolute).await?;
    let format = u16::try_from(version).ok().and_then(|version| Format::of(kind, version));
    let format = format.ok_or(Error::Malformed)?;
    let collection = Collection::new(tx, key, format.value_type).await?;
    let mut builder = Builder { tx, collection, unpacked_bytes: 0 };
    rdb::decode(format, &mut value, &mut builder).await?;
    if !value.is_empty() {
        return Err(Error::Malformed.into());
    }
    let Builder { tx, collection, .. } = builder;
    let is_saved = !target.has_expired(tx) && collection.save(tx).await?;
    target.finish(tx, is_saved).await
}

pub(super) async fn restore_module(tx: &mut Tx, arguments: RestoreModule<'_>) -> Done {
    let RestoreModule { key, replace, ttl_ms, is_absolute, value, pages } = arguments;
    let target = Target::clear(tx, key, replace, ttl_ms, is_absolute).await?;
    let is_saved = !target.has_expired(tx);
    match pages {
        _ if !is_saved => {}
        Some(pages) => bloom::restore(tx, key, value, pages).await?,
        None => json::store(tx, key, None, value).await?,
    }
    target.finish(tx, is_saved).await
}

/// The key that a RESTORE writes.
struct Target<'k> {
    key: Key<'k>,
    existed: bool,
    expiry_ms: Option<u64>,
}

impl<'k> Target<'k> {
    /// Deletes the old value.
    async fn clear(tx: &mut Tx, key: Key<'k>, replace: bool, ttl_ms: i64, is_absolute: bool) -> Done<Self> {
        let found = tx.find(key, Need::Head).await?;
        let existed = found.live()?.is_some();
        if existed && !replace {
            return Err(Stop::failure("BUSYKEY Target key name already exists."));
        }
        let env = tx.context().env;
        let expiry_ms = match ttl_ms {
            0 => None,
            _ if is_absolute => Some(ttl_ms.saturating_add(env.time_shift_ms)),
            _ => Some(ttl_ms.checked_add_unsigned(env.time_ms).ok_or(ReplyError::InvalidExpire)?),
        };
        if existed {
            tx.removed.bytes += found.cell_bytes();
            tx.delete(key)?;
        }
        Ok(Self { key, existed, expiry_ms: expiry_ms.map(|expiry_ms| expiry_ms.max(0).cast_unsigned()) })
    }

    fn has_expired(&self, tx: &Tx) -> bool {
        self.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= tx.context().env.time_ms)
    }

    /// Sets the expiry of the new value, if one was saved, and replies.
    async fn finish(self, tx: &mut Tx, is_saved: bool) -> Done {
        let Self { key, existed, expiry_ms } = self;
        if !is_saved {
            tx.discard_elements(key).await?;
            if existed {
                tx.notify(Class::Generic, "del", key);
            }
            return tx.reply(Part::Ok);
        }
        if expiry_ms.is_some() {
            let saved = tx.find(key, Need::Value).await?;
            tx.put(key, &Row { expiry_ms, ..saved.stored()?.expect("the value was saved") })?;
        }
        tx.notify(Class::Generic, "restore", key);
        tx.reply(Part::Ok)
    }
}

enum Collection<'k> {
    List(List<'k>),
    Set(Set<'k>),
    SortedSet(SortedSet<'k>),
    Hash(Hash<'k>),
    Stream(Box<StreamBuilder<'k>>),
}

struct StreamBuilder<'k> {
    stream: Stream<'k>,
    /// The latest group.
    group: Option<Group>,
    /// The latest consumer of that group.
    consumer: u64,
}

struct Builder<'t, 'k> {
    tx: &'t mut Tx,
    collection: Collection<'k>,
    unpacked_bytes: usize,
}

impl<'k> Collection<'k> {
    /// Begins a collection under a key that does not exist.
    async fn new(tx: &mut Tx, key: Key<'k>, value_type: KeyType) -> Done<Self> {
        Ok(match value_type {
            KeyType::List => Self::List(List::new(key, None)),
            KeyType::Set => Self::Set(Set::new(key, None)),
            KeyType::SortedSet => Self::SortedSet(SortedSet::new(key)),
            KeyType::Hash => Self::Hash(Hash::open(tx, key).await?),
            KeyType::Stream => Self::Stream(Box::new(StreamBuilder {
                stream: Stream::create(tx, key),
                group: None,
                consumer: 0,
            })),
            KeyType::String | KeyType::Json | KeyType::Bloom => {
                unreachable!("only collections have a format")
            }
        })
    }

    /// Returns false and writes nothing if all fields of a hash have expired.
    async fn save(self, tx: &mut Tx) -> Done<bool> {
        match self {
            Self::List(mut list) => list.save(tx).await?,
            Self::Set(set) => set.save(tx)?,
            Self::SortedSet(set) => set.save(tx).await?,
            Self::Hash(mut hash) => {
                if hash.len(tx).await? == 0 {
                    return Ok(false);
                }
                hash.save(tx, None).await?;
            }
            Self::Stream(mut builder) => builder.save(tx)?,
        }
        Ok(true)
    }
}

/// Fails if a string is longer than a client could have sent it.
async fn admit(tx: &mut Tx, bytes: &[u8], bytes_max: usize) -> Done {
    if bytes.len() > bytes_max {
        return Err(ReplyError::StringTooLong.into());
    }
    tx.pace_bytes(bytes.len()).await
}

impl Sink for Builder<'_, '_> {
    type Error = Stop;

    /// A command may unpack as much as it may write.
    async fn work(&mut self, bytes: usize) -> Done {
        self.unpacked_bytes += bytes;
        if self.unpacked_bytes > self.tx.limits().written_bytes_max {
            return Err(Stop::Limit(ReplyError::TransactionTooLarge));
        }
        self.tx.reserve(bytes)?;
        self.tx.pace_bytes(bytes).await
    }

    async fn item(&mut self, item: Item<'_>) -> Done {
        let tx = &mut *self.tx;
        let member_bytes_max = tx.limits().member_bytes_max;
        let is_new = match (&mut self.collection, item) {
            (Collection::List(list), Item::Element(element)) => {
                admit(tx, element, VALUE_BYTES_MAX).await?;
                list.push(tx, End::Right, element).await.map(|()| true)?
            }
            (Collection::Set(set), Item::Element(member)) => {
                admit(tx, member, member_bytes_max).await?;
                set.insert(tx, member).await?
            }
            (Collection::SortedSet(set), Item::Scored { member, score }) => {
                admit(tx, member, member_bytes_max).await?;
                let is_new = set.score(tx, member).await?.is_none();
                if is_new {
                    set.change(tx, member, None, Some(score))?;
                }
                is_new
            }
            (Collection::Hash(hash), Item::Field { field, value, deadline_ms }) => {
                admit(tx, field, member_bytes_max).await?;
                admit(tx, value, VALUE_BYTES_MAX).await?;
                let env = tx.context().env;
                let deadline_ms = deadline_ms.map(|unix_ms| {
                    unix_ms.min(FIELD_DEADLINE_MS_MAX).saturating_add_signed(env.time_shift_ms)
                });
                let has_expired = deadline_ms.is_some_and(|deadline_ms| deadline_ms < env.time_ms);
                has_expired || hash.set(tx, field, value, deadline_ms).await?
            }
            (Collection::Stream(builder), item) => builder.add(tx, item).await?,
            _ => unreachable!("the items of a format have its type"),
        };
        if is_new { Ok(()) } else { Err(Error::Malformed.into()) }
    }
}

const fn id_of([ms, sequence]: StreamId) -> Id {
    Id { ms, sequence }
}

impl StreamBuilder<'_> {
    /// Returns false if the item repeats the name of a group or consumer.
    async fn add(&mut self, tx: &mut Tx, item: Item<'_>) -> Done<bool> {
        match (item, &mut self.group) {
            (Item::Entry { id, fields }, _) => {
                let mut room = STREAM_ENTRY_BYTES_MAX;
                for bytes in fields {
                    admit(tx, bytes, room.min(VALUE_BYTES_MAX)).await?;
                    room -= bytes.len();
                }
                self.stream
                    .append(tx, id_of(id), fields.len() as u32, fields.iter().map(|bytes| &**bytes))
                    .await?;
            }
            (Item::Counters { last_id, max_deleted_id, entries_added }, _) => {
                (self.stream.last_id, self.stream.max_deleted_id) = (id_of(last_id), id_of(max_deleted_id));
                self.stream.entries_added = entries_added;
            }
            (Item::Group { name, last_id, entries_read }, _) => {
                admit(tx, name, FIELD_BYTES_MAX).await?;
                self.save(tx)?;
                let Some(mut group) = self.stream.create_group(tx, name).await? else { return Ok(false) };
                group.last_id = id_of(last_id);
                group.entries_read = entries_read.unwrap_or_else(|| self.stream.added_until(group.last_id));
                self.group = Some(group);
            }
            (Item::Consumer { name, seen_ms }, Some(group)) => {
                admit(tx, name, FIELD_BYTES_MAX).await?;
                if group.find_consumer(tx, name).await?.is_some() {
                    return Ok(false);
                }
                self.consumer = group.add_consumer(tx, name, seen_ms, Some(seen_ms)).await?;
            }
            (Item::Pending { id, delivered_ms, deliveries }, Some(group)) => {
                let pending = Pending { consumer: self.consumer, delivered_ms, deliveries };
                group.set_pending(tx, id_of(id), pending).await?;
            }
            _ => unreachable!("a stream has no other items, and a group precedes its consumers"),
        }
        Ok(true)
    }

    /// Saves the latest group and the stream.
    fn save(&mut self, tx: &mut Tx) -> Done {
        match self.group.take() {
            Some(mut group) => group.save(tx, &mut self.stream),
            None => self.stream.save(tx),
        }
    }
}
