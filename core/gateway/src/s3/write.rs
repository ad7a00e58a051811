//! PutObject, DeleteObject and DeleteObjects.

use std::collections::BTreeSet;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use super::S3;
use super::checksum::Hasher;
use super::conditions::{check_write, includes, precondition};
use super::fault::{Code, Fault, Result};
use super::layout::{Headers, INLINE_BYTES_MAX, Object, decoded, object_name};
use super::payload::{Content, Payload};
use super::reply::{Reply, quoted};
use super::request::{Request, check_key, check_version};
use super::xml::{Element, Xml};
use crate::blobs::release;
use crate::codec::encode;
use crate::ordered::KEY;
use crate::signature::hex;
use crate::store::{Error, Range, Transaction};

const DELETIONS_MAX: usize = 1000;
/// The objects that one transaction deletes. The record of one with 10,000 parts has over 500 KiB.
const DELETE_BATCH: usize = 16;

struct Deletion {
    key: String,
    etag: Option<String>,
}

/// The objects of a DeleteObjects, and whether it reports errors only.
fn parse_deletions(body: &[u8]) -> Result<(Vec<Deletion>, bool)> {
    let (root, mut deletions) = (Element::parse(body, "Delete")?, Vec::new());
    for object in root.only(&["Object", "Quiet"])?.all("Object") {
        let key = object.only(&["Key", "VersionId", "ETag"])?.required("Key")?;
        check_key(key).and(check_version(object.optional("VersionId")?.filter(|id| !id.is_empty())))?;
        deletions.push(Deletion { key: key.to_owned(), etag: object.optional("ETag")?.map(str::to_owned) });
    }
    Code::MalformedXML.unless((1..=DELETIONS_MAX).contains(&deletions.len()), "Name 1 to 1000 objects")?;
    let is_quiet = root.optional("Quiet")?.map_or(Ok(false), |text| text.trim().to_ascii_lowercase().parse());
    Ok((deletions, is_quiet.map_err(|_| Code::MalformedXML.with("Quiet must be true or false"))?))
}

/// Stores the object of a request if its conditions hold, and releases the blobs of the one that it replaces.
pub async fn replace(
    transaction: &mut Transaction,
    request: &Request,
    bucket: u128,
    object: &Object,
) -> Result<()> {
    let name = &object_name(bucket, &request.key);
    let old: Option<Object> = decoded(transaction.get(KEY, name).await?)?;
    check_write(request, old.as_ref())?;
    release(transaction, old.iter().flat_map(|old| &old.blobs));
    transaction.put(KEY, name, encode(object));
    Ok(())
}

impl S3 {
    /// Returns an object that has only its content. A blob in it is not claimed yet.
    pub(super) async fn receive(&self, mut content: Content<'_>) -> Result<Object> {
        let mut inline = Vec::new();
        while let Some(piece) = content.try_next().await? {
            if inline.len() + piece.len() > INLINE_BYTES_MAX {
                let whole = stream::iter([Ok(inline.into()), Ok(piece)]).chain(content).boxed_local();
                return Ok(Object {
                    blobs: vec![Box::pin(self.blobs.put(whole)).await?],
                    ..Object::default()
                });
            }
            inline.extend_from_slice(&piece);
        }
        Ok(Object { inline, ..Object::default() })
    }

    /// Adds the metadata to what [`S3::receive`] has returned.
    pub(super) fn label(&self, content: Object, hasher: &Hasher, headers: Headers) -> Object {
        let (md5, checksum) = hasher.finish();
        Object { modified_ms: self.store.now_ms(), etag: hex(&md5), checksum, headers, ..content }
    }

    /// With `old`, it replaces only that object.
    pub(super) async fn commit(
        &self,
        request: &Request,
        bucket: u128,
        object: &Object,
        old: Option<&Object>,
    ) -> Result<()> {
        let commit = async |transaction: &mut Transaction| {
            if old.is_some()
                && transaction.get(KEY, &object_name(bucket, &request.key)).await? != old.map(encode)
            {
                return Err(Error::Conflict.into());
            }
            replace(transaction, request, bucket, object).await?;
            for blob in &object.blobs {
                blob.claim(transaction).await?;
            }
            Ok(())
        };
        self.store.transact(commit).await
    }

    /// Refuses a write that would fail, before its content is transferred. Returns the id of the bucket.
    pub(super) async fn prepare(&self, request: &Request) -> Result<u128> {
        let bucket = self.catalog.id(&request.bucket).await?;
        if request.header("if-match").or(request.header("if-none-match")).is_some() {
            check_write(request, self.find_object(bucket, &request.key).await?.as_ref())?;
        }
        Ok(bucket)
    }

    pub(super) async fn put_object(&self, request: &Request, mut payload: Payload<'_>) -> Result<Reply> {
        let (headers, tags) = (request.stored_headers()?, super::tags::new_tags(request)?);
        let is_inline = payload.size.is_some_and(|size| size <= INLINE_BYTES_MAX as u64);
        // A blob can be claimed only once, so its commit cannot be tried with a cached id.
        let bucket = if is_inline { None } else { Some(self.prepare(request).await?) };
        let content = self.receive(self.transfers.admit_upload(payload.size, payload.stream())?).await?;
        let object = Object { tags, ..self.label(content, &payload.hasher, headers) };
        if let Some(bucket) = bucket {
            self.commit(request, bucket, &object, None).await?;
            self.catalog.confirm(&request.bucket, bucket).await?;
        } else {
            self.catalog
                .write(&request.bucket, async |bucket| self.commit(request, bucket, &object, None).await)
                .await?;
        }
        Ok(Reply::default().header("etag", quoted(&object.etag)).checksum(&object.checksum))
    }

    /// Deletes objects in one transaction, and returns the outcome for each.
    async fn delete_batch(&self, bucket: u128, batch: &[Deletion]) -> Vec<Result<()>> {
        let delete = async |transaction: &mut Transaction| {
            let ranges = batch.iter().map(|deletion| Range::one(KEY, &object_name(bucket, &deletion.key)));
            let (mut outcomes, mut deleted, mut blobs) = (Vec::new(), BTreeSet::new(), Vec::new());
            for (deletion, mut found) in batch.iter().zip(transaction.read_all(ranges.collect()).await?) {
                let old: Option<Object> = decoded(found.pop().map(|(_, value)| value))?;
                let check =
                    |etag: &String| precondition(includes(etag, old.as_ref().ok_or_else(Fault::no_key)?));
                let outcome = deletion.etag.as_ref().map_or(Ok(()), check);
                if let Some(old) = old.filter(|_| outcome.is_ok() && deleted.insert(&deletion.key)) {
                    transaction.delete(KEY, &object_name(bucket, &deletion.key));
                    blobs.extend(old.blobs);
                }
                outcomes.push(outcome);
            }
            release(transaction, &blobs);
            Ok(outcomes)
        };
        self.store.transact(delete).await.unwrap_or_else(|fault: Fault| vec![Err(fault); batch.len()])
    }

    pub(super) async fn delete_object(&self, request: &Request) -> Result<Reply> {
        let batch =
            [Deletion { key: request.key.clone(), etag: request.header("if-match").map(str::to_owned) }];
        self.catalog
            .write(&request.bucket, async |bucket| self.delete_batch(bucket, &batch).await.remove(0))
            .await?;
        Ok(Reply::default().status(204))
    }

    pub(super) async fn delete_objects(&self, request: &Request, payload: Payload<'_>) -> Result<Reply> {
        let (body, _held) = payload.buffer(&self.memory).await?;
        let (deletions, is_quiet) = parse_deletions(&body)?;
        let (bucket, mut entries) = (self.catalog.id(&request.bucket).await?, Vec::new());
        for batch in deletions.chunks(DELETE_BATCH) {
            for (deletion, outcome) in batch.iter().zip(self.delete_batch(bucket, batch).await) {
                match outcome {
                    Ok(()) if is_quiet => {}
                    Ok(()) => entries.push(Xml::new("Deleted").text("Key", &deletion.key)),
                    // Clients repeat a failed request by themselves, but not a failed entry.
                    Err(fault) if fault.code.status() >= 500 => return Err(fault),
                    Err(fault) => entries.push(fault.xml().text("Key", &deletion.key)),
                }
            }
        }
        Ok(Xml::root("DeleteResult").children(entries).into())
    }
}
