//! Gives the object files new keys after the nodes have changed their encryption key.
//!
//! The key of a file is stored in a record, so whoever has the old encryption key may know it. A *pass* copies each
//! blob to a new one. A step of a pass swaps one reference and advances a stored cursor, in one transaction.
//!
//! | Invariant | Kept by |
//! |---|---|
//! | The pass starts over whenever a node changes its key. | the transaction that records the change |
//! | A new file key is stored only under the new encryption key. | steps wait until all nodes have that key |
//! | The completion of an upload moves no old blob behind the cursor. | all parts come before all objects |
//! | A step undoes no write. | it swaps a reference only if that is still stored |

use std::collections::BTreeMap;

use super::S3;
use super::layout::{ID_BYTES, OBJECT, Object, PART, Part, after, decoded, key_of, prefix};
use crate::blobs::{Blob, release};
use crate::codec::{decode, encode, stored, unreadable};
use crate::ordered::KEY;
use crate::store::{Error, Range, Transaction};

const KEYS: &[u8] = b"s3:keys";
/// The id of a node follows it. The value is the id of the node's encryption key.
const NODE: u8 = b'n';
/// The name of the [`Cursor`]. It exists until a pass has ended.
const CURSOR: &[u8] = b"p";
/// The id of the key of a node that does not encrypt.
const PLAINTEXT: &str = "none";
const POLL_MS: u64 = 1000;
const RETRY_MS: u64 = 30_000;
/// The records among which a step looks for a blob.
const BATCH: u32 = 32;

stored! {
    pub struct Cursor {
        pub has_passed_parts: bool,
        /// The first name that is left, and the first of its blobs.
        pub from: Vec<u8>,
        pub index: u64,
    }
}

fn node_name(node: u64) -> Vec<u8> {
    [&[NODE][..], &node.to_be_bytes()].concat()
}

/// The record with one reference replaced, if it has that reference.
fn swapped(name: &[u8], value: &[u8], old: &Blob, new: &Blob) -> Result<Option<Vec<u8>>, Error> {
    if name.get(ID_BYTES) == Some(&PART) {
        let part: Part = decode(value)?;
        return Ok((part.blob == *old).then(|| encode(&Part { blob: new.clone(), ..part })));
    }
    let mut object: Object = decode(value)?;
    let Some(blob) = object.blobs.iter_mut().find(|blob| *blob == old) else { return Ok(None) };
    *blob = new.clone();
    Ok(Some(encode(&object)))
}

impl S3 {
    pub(super) async fn rekey(&self) {
        loop {
            // The next poll makes up for a failure.
            while Box::pin(self.rekey_once()).await == Ok(true) {}
            self.store.sleep(POLL_MS).await;
        }
    }

    /// Records this node's key, and takes a step if one is due. Returns whether more work may be due.
    async fn rekey_once(&self) -> Result<bool, Error> {
        let (own, cluster) = (self.blobs.node(), self.blobs.cluster());
        let Some(view) = cluster.view() else {
            return Ok(false);
        };
        let key = cluster.encryption_key().unwrap_or_else(|| PLAINTEXT.to_owned());
        let mut records = BTreeMap::from_iter(self.store.read(Range::prefixed(KEYS, b"", u32::MAX)).await?);
        let cursor: Option<Cursor> = decoded(records.remove(CURSOR))?;
        if records.get(&node_name(own)) != Some(&encode(&key)) {
            return self.record_key(own, &key).await.map(|()| true);
        }
        let Some(cursor) = cursor else {
            cluster.report_rekeyed(Some(key));
            return Ok(false);
        };
        cluster.report_rekeyed(None);
        let nodes = view.placement.members.iter().map(|member| member.node);
        let keys = BTreeMap::from_iter(nodes.filter_map(|node| Some((node, records.get(&node_name(node))?))));
        // The node with the lowest id does the work.
        if keys.keys().next() != Some(&own) || keys.values().any(|other| **other != encode(&key)) {
            return Ok(false);
        }
        if key == PLAINTEXT {
            return self.advance(&cursor, None, None).await.map(|()| true);
        }
        self.rekey_step(&cursor).await.map(|()| true)
    }

    /// The first key of a node is no change, so neither an upgrade nor a new member starts a pass.
    async fn record_key(&self, node: u64, key: &String) -> Result<(), Error> {
        let record = async |transaction: &mut Transaction| {
            if transaction.get(KEYS, &node_name(node)).await?.is_some_and(|old| old != encode(key)) {
                transaction.put(KEYS, CURSOR, encode(&Cursor::default()));
            }
            transaction.put(KEYS, &node_name(node), encode(key));
            Ok(())
        };
        self.store.transact(record).await
    }

    async fn rekey_step(&self, cursor: &Cursor) -> Result<(), Error> {
        let page = self.store.read(Range::new(KEY, &cursor.from, None, BATCH)).await?;
        if page.is_empty() {
            let objects = Cursor { has_passed_parts: true, ..Cursor::default() };
            return self.advance(cursor, (!cursor.has_passed_parts).then_some(objects), None).await;
        }
        let mut from = Vec::new();
        for (name, value) in &page {
            let (bucket, kind) = name.split_first_chunk::<ID_BYTES>().ok_or_else(unreadable)?;
            let blobs = match (kind.first(), cursor.has_passed_parts) {
                (Some(&OBJECT), true) => decode::<Object>(value)?.blobs,
                (Some(&PART), false) => vec![decode::<Part>(value)?.blob],
                _ => Vec::new(),
            };
            let index = if *name == cursor.from { cursor.index } else { 0 };
            if let Some(old) = blobs.get(index as usize) {
                let new = self.copy_blob(name, old).await?;
                let next = Cursor { from: name.clone(), index: index + 1, ..*cursor };
                return self.advance(cursor, Some(next), Some((name, old, &new))).await;
            }
            from = after(name);
            if !cursor.has_passed_parts {
                from = from.max(prefix(u128::from_be_bytes(*bucket), PART, ""));
            }
        }
        self.advance(cursor, Some(Cursor { from, index: 0, ..*cursor }), None).await
    }

    async fn copy_blob(&self, name: &[u8], old: &Blob) -> Result<Blob, Error> {
        let copied = async { self.blobs.put(self.blobs.read(old, 0..old.size).await?).await }.await;
        if let Err(error) = &copied {
            let what = key_of(name).map_or_else(
                |_| "a part of an incomplete upload".to_owned(),
                |key| format!("the object {key:?}"),
            );
            tracing::warn!("cannot give {what} a new key, and will try again: {error}");
            self.store.sleep(RETRY_MS).await;
        }
        copied
    }

    /// Moves the cursor unless it has changed. A new blob that is not claimed here is deleted by itself.
    async fn advance(
        &self,
        cursor: &Cursor,
        next: Option<Cursor>,
        swap: Option<(&[u8], &Blob, &Blob)>,
    ) -> Result<(), Error> {
        let step = async |transaction: &mut Transaction| {
            if transaction.get(KEYS, CURSOR).await? != Some(encode(cursor)) {
                return Ok(());
            }
            if let Some((name, old, new)) = swap
                && let Some(value) = transaction.get(KEY, name).await?
                && let Some(value) = swapped(name, &value, old, new)?
            {
                transaction.put(KEY, name, value);
                release(transaction, [old]);
                new.claim(transaction).await?;
            }
            match &next {
                Some(next) => transaction.put(KEYS, CURSOR, encode(next)),
                None => transaction.delete(KEYS, CURSOR),
            }
            Ok(())
        };
        self.store.transact(step).await
    }
}
