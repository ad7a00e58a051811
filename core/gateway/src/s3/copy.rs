//! CopyObject and UploadPartCopy. A blob has one reference, so a copy streams the bytes through this node.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::FutureExt as _;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use super::checksum::{Algorithm, Checksum, Hasher};
use super::conditions::{bounds, check_read, check_write, precondition};
use super::fault::{Code, Fault, Result};
use super::layout::{Headers, Object, ObjectTags, decoded, object_name};
use super::multipart::part_number;
use super::operation::Operation;
use super::payload::{Content, check_size};
use super::reply::{Reply, quoted, xml_time};
use super::request::{Request, check_bucket_name, check_key, check_version, unescape};
use super::xml::Xml;
use super::{S3, within};
use crate::access::Right;
use crate::codec::encode;
use crate::ordered::KEY;
use crate::signature::hex;
use crate::store::Transaction;

/// A long copy sends a space this often, so that the client does not time out.
const KEEP_ALIVE_MS: u64 = 15_000;

/// The bucket and the key to copy from.
fn source_of(request: &Request) -> Result<(String, String)> {
    let source = request.header("x-amz-copy-source").unwrap_or_default();
    let (path, version) = source.split_once("?versionId=").unzip();
    let path = unescape(path.unwrap_or(source))?;
    let (bucket, key) = path.strip_prefix('/').unwrap_or(&path).split_once('/').unwrap_or_default();
    Code::InvalidArgument.unless(!key.is_empty(), "x-amz-copy-source must be BUCKET/KEY")?;
    check_bucket_name(bucket).and(check_key(key)).and(check_version(version))?;
    Ok((bucket.to_owned(), key.to_owned()))
}

fn check_source(request: &Request, source: &Object) -> Result<()> {
    precondition(check_read(request, "x-amz-copy-source-", source)?)
}

fn result(root: &'static str, etag: &str, modified_ms: u64, checksum: &Checksum) -> Xml {
    Xml::root(root).text("ETag", quoted(etag)).text("LastModified", xml_time(modified_ms)).checksum(checksum)
}

impl S3 {
    /// As in S3, a long copy has status 200 and reports a failure in its body.
    pub(super) async fn copy(self: Rc<Self>, request: Rc<Request>, operation: Operation) -> Result<Reply> {
        let (store, id) = (self.store.clone(), request.id.clone());
        let mut work = match operation {
            Operation::CopyObject => async move { self.copy_object(&request).await }.boxed_local(),
            _ => async move { self.copy_part(&request).await }.boxed_local(),
        };
        if let Some(result) = within(&store, KEEP_ALIVE_MS, &mut work).await {
            return result.map(Reply::from);
        }
        let rest = stream::unfold(Some((store, work, id)), |state| async move {
            let (store, mut work, id) = state?;
            Some(match within(&store, KEEP_ALIVE_MS, &mut work).await {
                Some(result) => (result.unwrap_or_else(|fault| fault.document(&id)).finish().into(), None),
                None => (Bytes::from_static(b" "), Some((store, work, id))),
            })
        });
        Ok(Reply::xml("", Some(rest.map(Ok).boxed_local())))
    }

    fn hashed<'a>(&self, source: Object, range: Range<u64>, hasher: &'a mut Hasher) -> Result<Content<'a>> {
        check_size(range.end - range.start)?;
        Ok(self.content(source, range)?.inspect_ok(|piece| hasher.update(piece)).err_into().boxed_local())
    }

    async fn copy_object(&self, request: &Request) -> Result<Xml> {
        let ((from, key), headers) = (source_of(request)?, request.stored_headers()?);
        let replaces = request.choice("x-amz-metadata-directive", &["COPY", "REPLACE"])? == Some("REPLACE");
        let tags = match request.choice("x-amz-tagging-directive", &["COPY", "REPLACE"])? {
            Some("REPLACE") => Some(super::tags::new_tags(request)?),
            _ => None,
        };
        let algorithm = Algorithm::named(request, "x-amz-checksum-algorithm")?;
        let bucket = self.prepare(request).await?;
        let source = self.open_object(request, &from, &key).await?;
        check_source(request, &source)?;
        // A public bucket does not make the tags public.
        if tags.is_none() && !source.tags.0.is_empty() {
            request.require(Right::Read, &from)?;
        }
        let itself = (from == request.bucket && key == request.key).then(|| source.clone());
        let object = if itself.is_some() && algorithm.is_none() {
            Code::InvalidRequest
                .unless(replaces, "A copy of an object to itself must replace its metadata")?;
            self.replace_headers(request, bucket, &headers, tags).await?
        } else {
            let mut hasher = Hasher::new(algorithm.or(source.checksum.algorithm));
            let (size, headers) = (source.size(), if replaces { headers } else { source.headers.clone() });
            let tags = tags.unwrap_or_else(|| source.tags.clone());
            let content = self.receive(self.hashed(source, 0..size, &mut hasher)?).await?;
            let object = Object { tags, ..self.label(content, &hasher, headers) };
            self.commit(request, bucket, &object, itself.as_ref()).await.map(|()| object)?
        };
        self.catalog.confirm(&request.bucket, bucket).await?;
        let xml = result("CopyObjectResult", &object.etag, object.modified_ms, &object.checksum);
        Ok(xml.optional("ChecksumType", object.checksum.kind()))
    }

    /// Copies an object to itself. It keeps its blobs, and its tags unless there are new ones.
    async fn replace_headers(
        &self,
        request: &Request,
        bucket: u128,
        headers: &Headers,
        tags: Option<ObjectTags>,
    ) -> Result<Object> {
        let name = &object_name(bucket, &request.key);
        let change = async |transaction: &mut Transaction| {
            let old: Object = decoded(transaction.get(KEY, name).await?)?.ok_or_else(Fault::no_key)?;
            check_source(request, &old).and(check_write(request, Some(&old)))?;
            let tags = tags.clone().unwrap_or(old.tags);
            let object = Object { modified_ms: self.store.now_ms(), headers: headers.clone(), tags, ..old };
            transaction.put(KEY, name, encode(&object));
            Ok(object)
        };
        self.store.transact(change).await
    }

    async fn copy_part(&self, request: &Request) -> Result<Xml> {
        let ((from, key), number) = (source_of(request)?, part_number(request)?);
        let (bucket, upload) = self.find_upload(request).await?;
        let source = self.open_object(request, &from, &key).await?;
        check_source(request, &source)?;
        let (size, mut hasher) = (source.size(), Hasher::new(upload.algorithm));
        let range = match request.header("x-amz-copy-source-range").map(bounds) {
            None => 0..size,
            Some(Some((Some(first), Some(last)))) if first <= last && last < size => first..last + 1,
            _ => {
                return Err(Code::InvalidArgument
                    .with(format!("The range must be bytes=FIRST-LAST, within {size} bytes")));
            }
        };
        let blob = self.blobs.put(self.hashed(source, range, &mut hasher)?).await?;
        let part = self.commit_part(request, bucket, number, blob, &hasher).await?;
        Ok(result("CopyPartResult", &hex(&part.md5), part.modified_ms, &part.checksum))
    }
}
