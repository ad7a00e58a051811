//! How a hash is stored: as a [dictionary](crate::command::operation::dictionary).
//!
//! Only the large form has [deadlines](super::deadlines). A small hash takes that form when a field
//! gets one.

use bytes::Bytes;

use super::Fields;
use super::deadlines::Deadlines;
use crate::command::operation::dictionary::{Entries, Found, Head, Inline, Large, Name, Stored};
use crate::command::tx::{Class, Done, Tx};
use crate::limits::EXPIRED_FIELDS_PER_PASS;
use crate::{Key, KeyType};

/// A write reclaims up to this many expired fields, and one more for each deadline that it sets.
const EXPIRED_FIELDS_PER_WRITE: u64 = 8;
/// A write looks this many milliseconds ahead for the next deadline. A longer look could pass the
/// same tombstones again and again.
const LOOKAHEAD_MS: u64 = 1_000;

/// A hash that a command has opened. A key that does not exist is an empty hash.
pub(crate) struct Hash<'k> {
    head: Head<'k>,
    body: Body,
    /// The number of deadlines that the command has set.
    new_deadlines: u64,
    /// Whether the command has reported `hexpired`.
    has_reported_expiry: bool,
}

enum Body {
    Inline(Inline),
    Large(Large, Deadlines),
}

/// A field that exists.
pub(crate) struct Field {
    pub value: Bytes,
    pub deadline_ms: Option<u64>,
}

fn is_live(tx: &Tx, stored: &Stored) -> bool {
    stored.index_key.is_none_or(|deadline_ms| deadline_ms >= tx.context().env.time_ms)
}

impl<'k> Hash<'k> {
    /// Fails with WRONGTYPE if the key holds another type.
    pub async fn open(tx: &mut Tx, key: Key<'k>) -> Done<Self> {
        let head = Head { key, kind: KeyType::Hash, expiry_ms: None };
        let mut hash = Self {
            head,
            body: Body::Inline(Inline::default()),
            new_deadlines: 0,
            has_reported_expiry: false,
        };
        hash.head
            .read(tx, |large, rest| {
                hash.body = match large {
                    None => Body::Inline(Inline::decode(rest)?),
                    Some(large) => Body::Large(large, Deadlines::decode(rest)?),
                };
                Some(())
            })
            .await?;
        Ok(hash)
    }

    /// The number of fields that have not expired.
    pub async fn len(&self, tx: &mut Tx) -> Done<usize> {
        Ok(match &self.body {
            Body::Inline(inline) => inline.len(),
            Body::Large(large, deadlines) if deadlines.due_ms() < tx.context().env.time_ms => {
                (large.len - Box::pin(deadlines.count_expired(tx, large)).await?) as usize
            }
            Body::Large(large, _) => large.len as usize,
        })
    }

    /// The number of entry rows.
    pub const fn rows(&self) -> usize {
        if let Body::Large(large, _) = &self.body { large.len as usize } else { 0 }
    }

    /// About the bytes of all fields and values.
    pub fn bytes(&self) -> usize {
        match &self.body {
            Body::Inline(inline) => inline.bytes().len(),
            Body::Large(large, _) => large.bytes as usize,
        }
    }

    /// Whether any field has a deadline, even one that has passed.
    pub const fn has_deadlines(&self) -> bool {
        matches!(&self.body, Body::Large(_, deadlines) if deadlines.count > 0)
    }

    /// The first deadline among the fields that have not expired.
    pub async fn next_deadline_ms(&self, tx: &mut Tx) -> Done<Option<u64>> {
        let Body::Large(large, deadlines) = &self.body else { return Ok(None) };
        deadlines.next_ms(tx, large).await
    }

    /// Returns a field unless it is absent or has expired.
    pub async fn field(&self, tx: &mut Tx, field: &[u8]) -> Done<Option<Field>> {
        Ok(match &self.body {
            Body::Inline(inline) => {
                tx.pace().await?;
                inline
                    .get(field)
                    .map(|value| Field { value: Bytes::copy_from_slice(value), deadline_ms: None })
            }
            Body::Large(large, _) => {
                tx.pace_member(field).await?;
                let stored = large.get(tx, &Name::of(field)).await?.filter(|stored| is_live(tx, stored));
                stored.map(|Stored { index_key, value }| Field { value, deadline_ms: index_key })
            }
        })
    }

    /// Lends the deadline and the value of each field to `each`, or `None` if it is absent or has expired.
    pub async fn fields(&self, tx: &mut Tx, fields: Fields<'_>, each: Found<'_>) -> Done {
        let now_ms = tx.context().env.time_ms;
        let mut each = |tx: &mut Tx, found: Option<(Option<u64>, &[u8])>| {
            each(tx, found.filter(|(deadline_ms, _)| deadline_ms.is_none_or(|at| at >= now_ms)))
        };
        match &self.body {
            Body::Large(large, _) if fields.count() > 1 => {
                return Box::pin(large.look_up_all(tx, fields.iter(), &mut each)).await;
            }
            _ => {}
        }
        for field in fields.iter() {
            if let Body::Inline(inline) = &self.body {
                tx.pace().await?;
                each(tx, inline.get(field).map(|value| (None, value)))?;
            } else {
                let found = self.field(tx, field).await?;
                each(tx, found.as_ref().map(|found| (found.deadline_ms, &found.value[..])))?;
            }
        }
        Ok(())
    }

    /// Prefetches `count` fields that the command is going to change.
    #[inline]
    pub fn prefetch<'f>(&self, tx: &Tx, count: u32, fields: impl Iterator<Item = &'f [u8]>) {
        if let Body::Large(large, _) = &self.body {
            large.prefetch(tx, count, fields);
        }
    }

    pub async fn get(&self, tx: &mut Tx, field: &[u8]) -> Done<Option<Bytes>> {
        Ok(self.field(tx, field).await?.map(|field| field.value))
    }

    /// Sets the value and the deadline of a field, and returns whether the field is new. Call
    /// [`Hash::save`] after the last change.
    pub async fn set(
        &mut self,
        tx: &mut Tx,
        field: &[u8],
        value: &[u8],
        deadline_ms: Option<u64>,
    ) -> Done<bool> {
        if let Body::Inline(inline) = &mut self.body {
            let before = inline.len();
            if deadline_ms.is_none() && inline.set(field, value, tx.limits().inline_bytes_max) {
                return tx.pace().await.map(|()| inline.len() > before);
            }
            let mut large = Large::new(tx, self.head.key);
            inline
                .iter()
                .try_for_each(|(field, value)| large.put(tx, (&Name::of(field), value), None, None))?;
            self.body = Body::Large(large, Deadlines::default());
        }
        let Body::Large(large, deadlines) = &mut self.body else {
            unreachable!("the hash was converted above")
        };
        tx.pace_member(field).await?;
        let field = &Name::of(field);
        let old = large.peek(tx, field, |deadline_ms, value| (deadline_ms, value.len())).await?;
        large.put(tx, (field, value), deadline_ms, old.map(|(_, bytes)| bytes))?;
        let old_deadline_ms = old.and_then(|(deadline_ms, _)| deadline_ms);
        deadlines.change(tx, large, field, old_deadline_ms, deadline_ms)?;
        self.new_deadlines += u64::from(deadline_ms.is_some());
        let had_expired = old_deadline_ms.is_some_and(|at| at < tx.context().env.time_ms);
        if had_expired && !std::mem::replace(&mut self.has_reported_expiry, true) {
            tx.notify(Class::Hash, "hexpired", self.head.key);
        }
        Ok(old.is_none() || had_expired)
    }

    /// Removes a field, and returns whether it existed. Call [`Hash::save`] after the last change.
    pub async fn remove(&mut self, tx: &mut Tx, field: &[u8]) -> Done<bool> {
        match &mut self.body {
            Body::Inline(inline) => tx.pace().await.map(|()| inline.remove(field)),
            Body::Large(large, deadlines) => {
                tx.pace_member(field).await?;
                let field = &Name::of(field);
                let Some(old) = large.get(tx, field).await?.filter(|old| is_live(tx, old)) else {
                    return Ok(false);
                };
                large.delete(tx, field, old.value.len())?;
                deadlines.change(tx, large, field, old.index_key, None).map(|()| true)
            }
        }
    }

    /// Reports `event`, if any, and writes the metadata row, or deletes the key if no field is left. It also
    /// reclaims a few expired fields.
    pub async fn save(&mut self, tx: &mut Tx, event: impl Into<Option<&'static str>>) -> Done {
        let event = event.into();
        if self.has_deadlines() {
            let fields_max = EXPIRED_FIELDS_PER_WRITE + self.new_deadlines;
            let horizon_ms = tx.context().env.time_ms + LOOKAHEAD_MS;
            return Box::pin(self.save_with_deadlines(tx, event, fields_max, horizon_ms)).await;
        }
        if let Some(event) = event {
            tx.notify(Class::Hash, event, self.head.key);
        }
        match &self.body {
            Body::Inline(inline) if inline.len() > 0 => self.head.save(tx, None, &[inline.bytes()]),
            Body::Large(large, _) if large.len > 0 => self.head.save(tx, Some(large), &[]),
            _ => self.head.delete(tx),
        }
    }

    /// Reclaims a batch of expired fields, if any may exist, and writes the metadata row.
    pub async fn reap(&mut self, tx: &mut Tx) -> Done {
        match &self.body {
            Body::Large(_, deadlines) if deadlines.due_ms() < tx.context().env.time_ms => {
                Box::pin(self.save_with_deadlines(tx, None, EXPIRED_FIELDS_PER_PASS, u64::MAX)).await
            }
            _ => Ok(()),
        }
    }

    async fn save_with_deadlines(
        &mut self,
        tx: &mut Tx,
        event: Option<&'static str>,
        fields_max: u64,
        horizon_ms: u64,
    ) -> Done {
        let Body::Large(large, deadlines) = &mut self.body else { unreachable!("the hash has deadlines") };
        let now_ms = tx.context().env.time_ms;
        if deadlines.due_ms() < now_ms
            && deadlines.reclaim(tx, large, fields_max, horizon_ms).await? > 0
            && !self.has_reported_expiry
        {
            tx.notify(Class::Hash, "hexpired", self.head.key);
        }
        if let Some(event) = event {
            tx.notify(Class::Hash, event, self.head.key);
        }
        if large.len == 0 {
            return self.head.delete(tx);
        }
        let all_expire = deadlines.count == large.len;
        let deadline_ms = if all_expire { deadlines.latest_ms(tx, large).await? } else { u64::MAX };
        match deadlines.count {
            _ if deadline_ms < now_ms => self.head.delete(tx),
            0 => self.head.save(tx, Some(large), &[]),
            _ => self.head.save(tx, Some(large), &[deadlines.encode(deadline_ms).as_flattened()]),
        }
    }

    /// The entries from `position` on that have not expired. The index key of an entry is its
    /// deadline. A small hash always yields all of its entries.
    pub fn entries(&self, tx: &Tx, position: u64) -> Done<Entries<'_>> {
        match &self.body {
            Body::Inline(inline) => Ok(Entries::Inline(inline.bytes())),
            Body::Large(large, _) => large.entries(tx, position, tx.context().env.time_ms),
        }
    }
}
