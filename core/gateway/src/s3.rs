//! The S3 gateway. `docs/internals/gateways.md` describes the design, and `core/gateway/FORMAT.md` the stored
//! format.
//!
//! | Invariant | Kept by |
//! |---|---|
//! | An object is one record, so its reads and writes are linearizable. | `layout` |
//! | A blob is claimed and released in the transactions that store and drop its reference. | `write`, `multipart` |
//! | A body is committed only after its length, checksums and signatures are verified. | `payload` |
//! | A write is acknowledged only if its bucket still exists after the commit. | `catalog` |
//! | A subresource or `x-amz-` header that the operation does not know is refused. | `operation` |

mod attributes;
mod auth;
mod buckets;
mod catalog;
mod checksum;
mod chunked;
mod conditions;
mod copy;
mod cors;
mod defaults;
mod expiry;
mod fault;
mod form;
mod layout;
mod lifecycle;
mod list;
mod multipart;
mod operation;
mod payload;
mod read;
mod rekey;
mod reply;
mod request;
mod settings;
mod signature_v2;
mod sweep;
mod tags;
#[cfg(test)]
mod tests;
mod transfers;
mod write;
mod xml;

use std::cell::Cell;
use std::convert::Infallible;
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use catalog::Catalog;
use cors::Grant;
use fault::Result;
use futures_util::future::{Either, FutureExt as _, LocalBoxFuture, TryFutureExt as _, join4, select};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use lifecycle::with_transition_default;
use operation::{Entry, Operation};
use payload::{Payload, Source};
pub use reply::Body;
use reply::Reply;
use request::Request;
use settings::{CORS, LIFECYCLE, TAGS};
use tokio::time::Instant;
use transfers::Transfers;

use crate::access::Directory;
use crate::blobs::Blobs;
use crate::http::{Observer, serve_connection};
use crate::ordered::Ordered;
use crate::pool::Pool;
use crate::service::Socket;
use crate::{Server, Store};

/// The S3 gateway of one node.
pub struct S3 {
    /// The keyspace of objects, uploads and parts.
    pub ordered: Rc<Ordered>,
    store: Store,
    blobs: Rc<Blobs>,
    catalog: Catalog,
    /// The longest comes first.
    domains: Vec<String>,
    directory: Box<dyn Directory>,
    observer: Observer,
    memory: Pool,
    transfers: Transfers,
    /// When this node's clock was last found not to be behind, by that clock.
    clock_checked_ms: Cell<Option<u64>>,
}

/// The result of `work`, unless it takes too long.
async fn within<T>(store: &Store, millis: u64, work: impl Future<Output = T>) -> Option<T> {
    // Work that is ready needs no timer.
    match select(pin!(work), pin!(async { store.sleep(millis).await })).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}

impl S3 {
    /// A host name of the form `BUCKET.DOMAIN` addresses a bucket, for `localhost` and each of `domains`.
    /// The caller runs [`Blobs::maintain`].
    pub fn new(
        store: Store,
        blobs: Rc<Blobs>,
        mut domains: Vec<String>,
        directory: Box<dyn Directory>,
        observer: Observer,
    ) -> Rc<Self> {
        domains.push("localhost".to_owned());
        domains.iter_mut().for_each(|domain| domain.make_ascii_lowercase());
        domains.sort_by_key(|domain| std::cmp::Reverse(domain.len()));
        let (catalog, ordered) = (Catalog::new(store.clone()), Ordered::new(store, "s3"));
        let (store, memory) = (ordered.store(), ordered.store().pool());
        let clock_checked_ms = Cell::new(None);
        Rc::new(Self {
            ordered,
            store,
            transfers: Transfers::new(blobs.chunk_memory_bytes()),
            blobs,
            catalog,
            domains,
            directory,
            observer,
            memory,
            clock_checked_ms,
        })
    }

    /// Authenticates and answers a request. It needs no socket and no runtime, and does not call the observer.
    pub async fn handle<B>(self: &Rc<Self>, request: hyper::Request<B>) -> hyper::Response<Body>
    where
        B: hyper::body::Body<Data = Bytes> + 'static,
    {
        let (head, body) = request.into_parts();
        let source = Source::new(self.store.clone(), &head, body);
        self.answer(head, source, false).await.1
    }

    async fn respond(
        self: Rc<Self>,
        request: hyper::Request<Incoming>,
        is_secure: bool,
    ) -> Result<hyper::Response<Body>, Infallible> {
        let (begun, (head, body)) = (Instant::now(), request.into_parts());
        let source = Source::new(self.store.clone(), &head, body);
        let (operation, response) = self.answer(head, source, is_secure).await;
        (self.observer)(operation, response.status().as_u16(), begun.elapsed());
        Ok(response)
    }

    /// The name of the operation, and the response.
    fn answer(
        self: &Rc<Self>,
        head: Parts,
        mut source: Source,
        is_secure: bool,
    ) -> LocalBoxFuture<'_, (&'static str, hyper::Response<Body>)> {
        Box::pin(async move {
            let (mut name, is_head) = ("Unknown", head.method == hyper::Method::HEAD);
            let id = format!("{:016X}", self.store.random_below(u64::MAX));
            let mut grant = Grant::default();
            let work = async {
                let mut request = Request::parse(head, &self.domains, id.clone(), is_secure)?;
                if request.head.method == hyper::Method::OPTIONS {
                    name = "Preflight";
                    return Box::pin(self.preflight(&request)).await;
                }
                request.sender = self.admit_sender(&request, &mut grant).await?;
                let entry = operation::find(&request)?;
                name = entry.name;
                if !self.directory.confirm().await {
                    return Err(crate::service::Refusal::Overloaded.into());
                }
                let (chain, form) = match entry.operation {
                    Operation::PostObject => {
                        (None, Some(Box::pin(self.open_form(&mut request, &mut source)).await?))
                    }
                    _ => (self.authenticate(&mut request)?, None),
                };
                entry.authorize(&request)?;
                entry.check(&request)?;
                if entry.operation.adds_data() {
                    self.store.check_room()?;
                }
                if entry.operation.starts_life() {
                    self.check_clock(&request.bucket).await?;
                }
                self.check_object_acl(&request).await?;
                let payload = Payload::new(&mut source, &request, entry.operation, chain)?;
                let request = Rc::new(request);
                let reply = self.dispatch(entry, &request, payload).await?;
                match form {
                    Some(success) => Ok(success.reply(&request, reply)),
                    None if name.starts_with("List") => reply.charged_to(&self.memory),
                    None => Ok(reply),
                }
            };
            let reply = work.await.unwrap_or_else(|fault| Reply::failure(&fault, &id));
            // Without it, a cache would give a page the response to a request that had no origin.
            let mut reply = grant.add_to(reply).header("vary", "Origin");
            // An overloaded node does not keep the buffers of a connection for the rest of a slow body.
            if !source.drain(reply.0.status() != hyper::StatusCode::SERVICE_UNAVAILABLE).await {
                reply = reply.header("connection", "close");
            }
            if is_head {
                reply = reply.body(Body::default());
            }
            (name, reply.header("x-amz-request-id", id).0)
        })
    }

    fn dispatch<'a>(
        self: &'a Rc<Self>,
        entry: &Entry,
        request: &'a Rc<Request>,
        payload: Payload<'a>,
    ) -> LocalBoxFuture<'a, Result<Reply>> {
        use Operation::*;
        let (operation, selector) = (entry.operation, entry.selector(request).unwrap_or_default());
        match operation {
            ListBuckets => self.list_buckets(request).boxed_local(),
            CreateBucket => self.create_bucket(request, payload).boxed_local(),
            DeleteBucket => self.delete_bucket(request).boxed_local(),
            PutBucketAcl => self.put_bucket_acl(request, payload).boxed_local(),
            HeadBucket | GetBucketAcl | GetBucketLocation | GetBucketVersioning | GetObjectAcl
            | GetObjectLock => self.describe(request, operation).boxed_local(),
            GetBucketCors => self.get_setting(request, &CORS).boxed_local(),
            PutBucketCors => self.put_setting(request, &CORS, payload).boxed_local(),
            DeleteBucketCors => self.delete_setting(request, &CORS).boxed_local(),
            GetBucketTagging => self.get_setting(request, &TAGS).boxed_local(),
            PutBucketTagging => {
                self.put_setting(request, &TAGS, payload).map_ok(|reply| reply.status(204)).boxed_local()
            }
            DeleteBucketTagging => self.delete_setting(request, &TAGS).boxed_local(),
            GetBucketLifecycleConfiguration => {
                self.get_setting(request, &LIFECYCLE).map_ok(with_transition_default).boxed_local()
            }
            PutBucketLifecycleConfiguration => {
                self.put_setting(request, &LIFECYCLE, payload).map_ok(with_transition_default).boxed_local()
            }
            DeleteBucketLifecycle => self.delete_setting(request, &LIFECYCLE).boxed_local(),
            GetBucketDefault => self.get_default(request, selector).boxed_local(),
            PutBucketDefault => self.put_default(request, selector, payload).boxed_local(),
            DeleteBucketDefault => self.delete_default(request).boxed_local(),
            GetObjectAttributes => self.get_attributes(request).boxed_local(),
            GetObjectTagging => self.get_object_tags(request).boxed_local(),
            PutObjectTagging => self.put_object_tags(request, payload).boxed_local(),
            DeleteObjectTagging => self.delete_object_tags(request).boxed_local(),
            PutObjectAcl => self.put_object_acl(request, payload).boxed_local(),
            ListObjectVersions => self.list_versions(request).boxed_local(),
            ListObjects | ListObjectsV2 => {
                self.list_objects(request, operation == ListObjectsV2).boxed_local()
            }
            ListMultipartUploads => self.list_uploads(request).boxed_local(),
            ListParts => self.list_parts(request).boxed_local(),
            GetObject | HeadObject => self.get_object(request, operation == GetObject).boxed_local(),
            PutObject | PostObject => self.put_object(request, payload).boxed_local(),
            DeleteObject => self.delete_object(request).boxed_local(),
            DeleteObjects => self.delete_objects(request, payload).boxed_local(),
            CopyObject | UploadPartCopy => self.clone().copy(request.clone(), operation).boxed_local(),
            CreateMultipartUpload => self.create_upload(request).boxed_local(),
            UploadPart => self.upload_part(request, payload).boxed_local(),
            CompleteMultipartUpload => self.complete_upload(request, payload).boxed_local(),
            AbortMultipartUpload => self.abort_upload(request).boxed_local(),
        }
    }
}

impl Server for S3 {
    fn serve(self: Rc<Self>, stream: Socket, is_secure: bool) -> LocalBoxFuture<'static, ()> {
        self.serve_until(stream, is_secure, Box::pin(std::future::pending()))
    }

    fn serve_until(
        self: Rc<Self>,
        stream: Socket,
        is_secure: bool,
        eviction: LocalBoxFuture<'static, ()>,
    ) -> LocalBoxFuture<'static, ()> {
        Box::pin(serve_connection(stream, eviction, move |request| self.clone().respond(request, is_secure)))
    }

    fn maintain(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            join4(self.ordered.maintain(), self.sweep(), self.expire_objects(), self.rekey()).await;
        })
    }
}
