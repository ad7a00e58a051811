//! GetObject and HeadObject.

use std::ops::Range;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use hyper::header::HeaderValue;

use super::S3;
use super::conditions::{check_read, range_of};
use super::fault::{Code, Fault, Result};
use super::layout::{Object, decoded, object_name};
use super::multipart::part_number;
use super::reply::{Body, Pieces, Reply, http_time, quoted};
use super::request::{Request, STORED_HEADERS};
use crate::access::Right;
use crate::blobs::Blob;
use crate::ordered::KEY;

fn part_range(object: &Object, number: u64) -> Result<Range<u64>> {
    let index = number as usize - 1;
    Code::InvalidPartNumber.unless(index < object.blobs.len().max(1), "The object has fewer parts")?;
    let start = object.blobs[..index].iter().map(|blob| blob.size).sum();
    Ok(start..object.blobs.get(index).map_or(object.size(), |blob| start + blob.size))
}

/// Applies the `response-` parameters.
fn override_headers(request: &Request, mut reply: Reply) -> Result<Reply> {
    for name in STORED_HEADERS {
        if let Some(value) = request.parameter(&["response-", name].concat()) {
            Code::InvalidRequest
                .unless(request.caller.is_some(), "An anonymous request cannot set response headers")?;
            Code::InvalidArgument.unless(
                HeaderValue::from_bytes(value.as_bytes()).is_ok(),
                "A response header has a control character",
            )?;
            reply = reply.header(name, value);
        }
    }
    Ok(reply)
}

impl S3 {
    pub(super) async fn find_object(&self, bucket: u128, key: &str) -> Result<Option<Object>> {
        Ok(decoded(self.store.get(KEY, &object_name(bucket, key)).await?)?)
    }

    /// Reads the record of an object, if the caller may.
    pub(super) async fn open_object(&self, request: &Request, bucket: &str, key: &str) -> Result<Object> {
        let find = async |id| self.find_object(id, key).await?.ok_or_else(Fault::no_key);
        self.catalog.with_cached(bucket, false, |found| request.readable(bucket, found), find).await
    }

    /// Streams a range that is within an object.
    pub(super) fn content(&self, object: Object, range: Range<u64>) -> Result<Pieces> {
        if object.blobs.is_empty() {
            let bytes = Bytes::from(object.inline).slice(range.start as usize..range.end as usize);
            return Ok(stream::iter([Ok(bytes)]).boxed_local());
        }
        let memory = self.transfers.admit_download(range.end - range.start)?;
        let (blobs, mut spans, mut offset) = (self.blobs.clone(), Vec::new(), 0);
        for blob in object.blobs {
            let span = range.start.saturating_sub(offset)..range.end.saturating_sub(offset).min(blob.size);
            offset += blob.size;
            if !span.is_empty() {
                spans.push((blob, span));
            }
        }
        let open = move |(blob, span): (Blob, Range<u64>)| {
            let (blobs, _memory) = (blobs.clone(), &memory);
            async move { blobs.read(&blob, span).await }
        };
        Ok(stream::iter(spans).then(open).try_flatten().boxed_local())
    }

    pub(super) async fn get_object(&self, request: &Request, has_body: bool) -> Result<Reply> {
        let wants_checksum = request.choice("x-amz-checksum-mode", &["ENABLED"])?.is_some();
        let object = self.open_object(request, &request.bucket, &request.key).await?;
        let (size, is_modified) = (object.size(), check_read(request, "", &object)?);
        let mut reply = Reply::default()
            .header("etag", quoted(&object.etag))
            .header("last-modified", http_time(object.modified_ms));
        if is_modified {
            reply = reply.header("content-type", "binary/octet-stream").header("accept-ranges", "bytes");
        }
        for (name, value) in
            object.headers.iter().filter(|(name, _)| is_modified || !name.starts_with("content-"))
        {
            reply = reply.header(name, value);
        }
        if !is_modified {
            return Ok(reply.status(304));
        }
        if !object.tags.0.is_empty() && request.require(Right::Read, &request.bucket).is_ok() {
            reply = reply.header("x-amz-tagging-count", object.tags.0.len().to_string());
        }
        let mut range = range_of(request, &object);
        if request.parameter("partNumber").is_some() {
            Code::InvalidRequest
                .unless(request.header("range").is_none(), "Send either Range or partNumber")?;
            range = Some(part_range(&object, part_number(request)?)?);
            if object.upload != 0 {
                reply = reply.header("x-amz-mp-parts-count", object.blobs.len().to_string());
            }
        } else if range.as_ref().is_some_and(Range::is_empty) {
            let fault = Code::InvalidRange.with(format!("The range is not within the object's {size} bytes"));
            return Ok(Reply::failure(&fault, &request.id).header("content-range", format!("bytes */{size}")));
        }
        reply = match range {
            Some(Range { start, end }) if start < end => {
                reply.status(206).header("content-range", format!("bytes {start}-{}/{size}", end - 1))
            }
            None if wants_checksum => reply.checksum(&object.checksum),
            _ => reply,
        };
        let range = range.unwrap_or(0..size);
        let length = range.end - range.start;
        reply = override_headers(request, reply)?.header("content-length", length.to_string());
        if !has_body {
            return Ok(reply);
        }
        // Until the first piece is here, a failure can still be answered with its own status.
        let mut rest = self.content(object, range)?;
        let first = rest.try_next().await?.unwrap_or_default();
        Ok(reply.body(Body { rest: (length > first.len() as u64).then_some(rest), first }))
    }
}
