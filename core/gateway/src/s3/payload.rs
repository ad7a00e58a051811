//! Receives the body of a request, and verifies it at its end.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream, StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use hyper::http::request::Parts;
use ring::digest::{Context, SHA256};

use super::checksum::{Algorithm, Hasher};
use super::chunked::Decoder;
use super::fault::{Code, Fault, Result};
use super::operation::Operation;
use super::request::{Request, decimal};
use super::within;
use crate::Store;
use crate::pool::{Pool, Reservation};
use crate::service::Refusal;
use crate::signature::{Chain, hex};

pub const BODY_HASH: &str = "x-amz-content-sha256";
pub const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
const BODY_BYTES_MAX: u64 = 5 << 30;
const XML_BYTES_MAX: usize = 4 << 20;
/// The time for a whole XML body.
const XML_MS: u64 = 30_000;
/// The longest pause within any body.
const IDLE_MS: u64 = 20_000;
/// How much of a refused body is discarded, and for how long.
const DRAIN_BYTES_MAX: usize = 32 << 20;
const DRAIN_MS: u64 = 2000;

pub type Content<'a> = LocalBoxStream<'a, Result<Bytes>>;

pub fn check_size(size: u64) -> Result<()> {
    Code::EntityTooLarge
        .unless(size <= BODY_BYTES_MAX, "One request may store at most 5 GiB. Use a multipart upload")
}

/// A body as it arrives.
pub struct Source {
    store: Store,
    frames: Content<'static>,
    size: Option<u64>,
    /// Whether the client has asked for `100 Continue`, and has sent nothing yet.
    is_waiting: bool,
}

impl Source {
    pub fn new(store: Store, head: &Parts, body: impl hyper::body::Body<Data = Bytes> + 'static) -> Self {
        let size = body.size_hint().exact();
        let frames = body.into_data_stream().map(|frame| frame.map_err(|_| Refusal::Incomplete.into()));
        Self {
            store,
            frames: frames.fuse().boxed_local(),
            size,
            is_waiting: head.headers.contains_key("expect"),
        }
    }

    /// Replaces the rest of the body with a part of it.
    pub fn narrow(&mut self, part: impl FnOnce(Content<'static>) -> Content<'static>) {
        let frames = std::mem::replace(&mut self.frames, stream::empty().boxed_local());
        (self.frames, self.size) = (part(frames), None);
    }

    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        let frame = within(&self.store, IDLE_MS, self.frames.try_next()).await;
        let frame =
            frame.ok_or_else(|| Code::RequestTimeout.with("The body has stalled for 20 seconds"))??;
        self.is_waiting &= frame.is_none();
        Ok(frame)
    }

    /// Discards the rest, because many clients read no response while they send. Returns whether the connection
    /// can be used again. botocore cannot do so after a response that no `100 Continue` has preceded.
    pub async fn drain(&mut self, may_wait: bool) -> bool {
        let discard = async {
            let mut bytes = 0;
            while bytes <= DRAIN_BYTES_MAX {
                match self.frames.try_next().await {
                    Ok(Some(frame)) => bytes += frame.len(),
                    end => return end.is_ok(),
                }
            }
            false
        };
        !self.is_waiting
            && within(&self.store, if may_wait { DRAIN_MS } else { 0 }, discard).await == Some(true)
    }
}

/// A decoded body, and what the request states about it.
pub struct Payload<'a> {
    source: &'a mut Source,
    decoder: Option<Decoder>,
    undecoded: Bytes,
    received: u64,
    pub size: Option<u64>,
    pub hasher: Hasher,
    md5: Option<Vec<u8>>,
    sha256: Option<(Context, String)>,
    checksum: Option<String>,
    trailer: Option<Algorithm>,
}

/// Decodes Base64 of a known length.
fn digest(text: &str, bytes: usize) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok().filter(|digest| digest.len() == bytes)
}

impl<'a> Payload<'a> {
    pub fn new(
        source: &'a mut Source,
        request: &Request,
        operation: Operation,
        chain: Option<Chain>,
    ) -> Result<Self> {
        let (decoder, sha256) = match request.header(BODY_HASH).unwrap_or(UNSIGNED) {
            UNSIGNED => (None, None),
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => (Some(Decoder::new(None)), None),
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" | "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => {
                (Some(Decoder::new(chain)), None)
            }
            hash if hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                (None, Some((Context::new(&SHA256), hash.to_ascii_lowercase())))
            }
            _ => {
                return Err(
                    Code::InvalidArgument.with(format!("{BODY_HASH} is neither a SHA-256 nor a known mode"))
                );
            }
        };
        let is_chunked =
            request.header("content-encoding").is_some_and(|codings| codings.contains("aws-chunked"));
        Code::InvalidArgument.unless(
            !is_chunked || decoder.is_some() || source.size == Some(0),
            "An aws-chunked body needs a STREAMING mode in x-amz-content-sha256",
        )?;
        let no_size = || Code::MissingContentLength.with("x-amz-decoded-content-length is not a number");
        let size =
            request.header("x-amz-decoded-content-length").map(|text| decimal(text).ok_or_else(no_size));
        let size = size.transpose()?.or(source.size.filter(|_| decoder.is_none()));
        check_size(size.unwrap_or(0))?;
        let no_md5 = || Code::InvalidDigest.with("Content-MD5 must be 16 bytes in Base64");
        let md5 =
            request.header("content-md5").map(|text| digest(text, 16).ok_or_else(no_md5)).transpose()?;

        // The checksum header of a completion describes the object.
        let stated = Algorithm::stated(request)?.filter(|_| operation != Operation::CompleteMultipartUpload);
        let is_valid = stated.is_none_or(|(algorithm, text)| digest(text, algorithm.bytes()).is_some());
        Code::InvalidRequest.unless(is_valid, "The checksum is not Base64 of the algorithm's length")?;
        let trailer = Algorithm::named(request, "x-amz-trailer")?;
        Code::InvalidRequest.unless(
            trailer.is_none() || decoder.is_some() && stated.is_none(),
            "A trailer needs an aws-chunked body, and excludes a checksum header",
        )?;
        let named = Algorithm::named(request, "x-amz-sdk-checksum-algorithm")?
            .or(Algorithm::named(request, "x-amz-checksum-algorithm")?);
        let hasher = Hasher::new(stated.map(|(algorithm, _)| algorithm).or(trailer).or(named));
        let checksum = stated.map(|(_, text)| text.to_owned());
        Ok(Self {
            source,
            decoder,
            undecoded: Bytes::new(),
            received: 0,
            size,
            hasher,
            md5,
            sha256,
            checksum,
            trailer,
        })
    }

    /// Computes the checksum that a multipart upload needs. Call it before the first byte.
    pub fn require(&mut self, algorithm: Algorithm) -> Result<()> {
        if self.hasher.algorithm != Some(algorithm) && (self.checksum.is_some() || self.trailer.is_some()) {
            return Err(Code::InvalidRequest
                .with(format!("The upload was created with the checksum {}", algorithm.name())));
        }
        self.hasher = Hasher::new(Some(algorithm));
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Bytes>> {
        if self.undecoded.is_empty() {
            let Some(frame) = self.source.next().await? else { return self.verify().map(|()| None) };
            self.undecoded = frame;
        }
        let data = match &mut self.decoder {
            Some(decoder) => decoder.decode(&mut self.undecoded)?,
            None => std::mem::take(&mut self.undecoded),
        };
        self.received += data.len() as u64;
        check_size(self.received)?;
        Code::IncompleteBody
            .unless(self.size.is_none_or(|size| self.received <= size), "The body is longer than stated")?;
        self.hasher.update(&data);
        self.sha256.iter_mut().for_each(|(hash, _)| hash.update(&data));
        Ok(Some(data))
    }

    fn verify(&mut self) -> Result<()> {
        if let Some(decoder) = &mut self.decoder {
            self.checksum = decoder.finish(self.trailer.map(Algorithm::header))?.or(self.checksum.take());
        }
        Code::IncompleteBody
            .unless(self.size.is_none_or(|size| size == self.received), "The body is shorter than stated")?;
        let matches = self.sha256.take().is_none_or(|(hash, stated)| hex(hash.finish().as_ref()) == stated);
        Code::XAmzContentSHA256Mismatch.unless(matches, "The body does not match x-amz-content-sha256")?;
        let (md5, checksum) = self.hasher.finish();
        Code::BadDigest.unless(
            self.md5.take().is_none_or(|stated| stated == md5),
            "The body does not match Content-MD5",
        )?;
        let stated = checksum.algorithm.zip(self.checksum.take());
        Code::BadDigest.unless(
            stated.is_none_or(|(algorithm, text)| checksum.is(algorithm, &text)),
            "The body does not match its checksum",
        )
    }

    /// The stream ends without an error only if the body is verified.
    pub fn stream(&mut self) -> Content<'_> {
        stream::try_unfold(
            self,
            |this| async move { Ok::<_, Fault>(this.next().await?.map(|data| (data, this))) },
        )
        .boxed_local()
    }

    /// Reads a whole XML body within a shared budget.
    pub async fn buffer(mut self, memory: &Pool) -> Result<(Vec<u8>, Reservation)> {
        let store = self.source.store.clone();
        let read = async {
            let (mut bytes, mut held) = (Vec::new(), memory.charge(0));
            while self.size.unwrap_or(self.received) <= XML_BYTES_MAX as u64 {
                let Some(data) = self.next().await? else { return Ok((bytes, held)) };
                // The second half is for what the operation extracts from it.
                held.admit(2 * data.len()).map_err(Refusal::from)?;
                bytes.extend_from_slice(&data);
            }
            Err(Refusal::TooLarge(XML_BYTES_MAX).into())
        };
        within(&store, XML_MS, read)
            .await
            .ok_or_else(|| Code::RequestTimeout.with("The body took over 30 seconds"))?
    }
}
