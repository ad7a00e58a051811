//! How a hash is stored: as a [dictionary](crate::command::operation::dictionary).

use bytes::Bytes;

use crate::command::operation::dictionary::{Entries, Head, Inline, Large};
use crate::command::tx::{Class, Done, Tx};
use crate::{Key, ValueType};

/// A hash that a command has opened. A key that does not exist is an empty hash.
pub(crate) struct Hash<'k> {
    head: Head<'k>,
    body: Body,
}

enum Body {
    Inline(Inline),
    Large(Large),
}

impl<'k> Hash<'k> {
    /// Fails with WRONGTYPE if the key holds another type.
    pub async fn open(tx: &mut Tx, key: Key<'k>) -> Done<Self> {
        let (head, body) = Head::open(tx, key, ValueType::Hash, |large, rest| match large {
            None => Inline::decode(rest).map(Body::Inline),
            Some(large) => Some(Body::Large(large)),
        })
        .await?;
        Ok(Self { head, body: body.unwrap_or_else(|| Body::Inline(Inline::default())) })
    }

    /// The number of fields.
    pub const fn len(&self) -> usize {
        match &self.body {
            Body::Inline(inline) => inline.len(),
            Body::Large(large) => large.len as usize,
        }
    }

    pub async fn get(&self, tx: &mut Tx, field: &[u8]) -> Done<Option<Bytes>> {
        match &self.body {
            Body::Inline(inline) => tx.pace().await.map(|()| inline.get(field).map(Bytes::copy_from_slice)),
            Body::Large(large) => Ok(large.get(tx, field).await?.map(|stored| stored.value)),
        }
    }

    /// Sets a field. Call [`Hash::save`] after the last change.
    pub async fn set(&mut self, tx: &mut Tx, field: &[u8], value: &[u8]) -> Done {
        if let Body::Inline(inline) = &mut self.body {
            if inline.set(field, value, tx.limits().inline_bytes_max) {
                return tx.pace().await;
            }
            let mut large = Large::new(tx, self.head.key);
            inline.iter().try_for_each(|entry| large.put(tx, entry, None, None))?;
            self.body = Body::Large(large);
        }
        let Body::Large(large) = &mut self.body else { unreachable!("the hash was converted above") };
        let old = large.get(tx, field).await?;
        large.put(tx, (field, value), None, old.map(|old| old.value.len()))
    }

    /// Removes a field if it exists. Call [`Hash::save`] after the last change.
    pub async fn remove(&mut self, tx: &mut Tx, field: &[u8]) -> Done {
        match &mut self.body {
            Body::Inline(inline) => tx.pace().await.map(|()| _ = inline.remove(field)),
            Body::Large(large) => {
                let Some(old) = large.get(tx, field).await? else { return Ok(()) };
                large.delete(tx, field, old.value.len())
            }
        }
    }

    /// Reports `event` and writes the metadata row, or deletes the key if no field is left.
    pub fn save(&self, tx: &mut Tx, event: &'static str) -> Done {
        tx.notify(Class::Hash, event, self.head.key);
        match &self.body {
            _ if self.len() == 0 => self.head.delete(tx),
            Body::Inline(inline) => self.head.save(tx, None, &[inline.bytes()]),
            Body::Large(large) => self.head.save(tx, Some(large), &[]),
        }
    }

    /// The entries from `position` on. A small hash always yields all of its entries.
    pub fn entries(&self, tx: &Tx, position: u64) -> Done<Entries<'_>> {
        match &self.body {
            Body::Inline(inline) => Ok(Entries::Inline(inline.bytes())),
            Body::Large(large) => large.entries(tx, position, 0),
        }
    }
}
