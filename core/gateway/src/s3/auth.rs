//! Finds the user of a request.

use std::net::IpAddr;

use hyper::header::{HeaderName, HeaderValue};

use super::S3;
use super::cors::{Sender, UNTRUSTED};
use super::fault::{Code, Fault, Result};
use super::payload::{BODY_HASH, UNSIGNED};
use super::request::Request;
use super::signature_v2::{KEY_ID, SignedUrl};
use crate::access::Caller;
use crate::browser::{host_of, is_for_loopback};
use crate::service::Refusal;
use crate::signature::{Chain, Signature};

const URL_PARAMETERS: [&str; 6] = [
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-SignedHeaders",
    "X-Amz-Signature",
];

fn url_fault(refusal: Refusal) -> Fault {
    match refusal {
        Refusal::Expired => Code::AccessDenied.with("Request has expired, or is not valid yet"),
        other => Code::AuthorizationQueryParametersError.with(other.to_string()),
    }
}

/// Whether its URL claims a signature. Such a request is never anonymous.
fn is_presigned(request: &Request) -> bool {
    URL_PARAMETERS.iter().chain([&KEY_ID]).any(|name| request.query.contains_key(*name))
}

/// A presigned URL can carry `x-amz-` headers as parameters.
fn move_parameters_to_headers(request: &mut Request) -> Result<()> {
    for (name, value) in
        request.query.extract_if(.., |name, _| name.to_ascii_lowercase().starts_with("x-amz-"))
    {
        let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes()))
        else {
            return Err(Code::InvalidArgument.with("An x-amz- parameter is not valid as a header"));
        };
        request.head.headers.insert(name, value);
    }
    Ok(())
}

impl S3 {
    /// The user of a request, if the server accepts any credentials from its sender.
    fn anyone(&self, request: &Request) -> Option<Caller> {
        let anyone = self.directory.anyone().filter(|_| is_for_loopback(&request.head))?;
        match request.sender {
            Sender::Client => Some(anyone),
            // The rule of one bucket must not let a page copy from another.
            Sender::TrustedPage => {
                let bucket = format!("s3:{}", request.bucket);
                let name = anyone.name.clone();
                Some(Caller::new(name, move |right, resource| {
                    resource == bucket && anyone.may(right, resource)
                }))
            }
            Sender::Page => None,
        }
    }

    /// The user of an access key, and what `verify` makes of its secret unless any credentials are accepted.
    pub(super) fn identify<T>(
        &self,
        request: &Request,
        key_id: &str,
        verify: impl FnOnce(&str) -> Result<T, Refusal>,
    ) -> Result<(Caller, Option<T>)> {
        if let Some(caller) = self.anyone(request) {
            return Ok((caller, None));
        }
        let unknown = || match self.is_open_for(request) {
            true => Code::InvalidAccessKeyId.with(UNTRUSTED),
            false => Refusal::UnknownKey.into(),
        };
        let (secret, caller) = self.directory.find(key_id).ok_or_else(unknown)?;
        Ok((caller, Some(verify(&secret)?)))
    }

    /// Defeats DNS rebinding, in which a site points its own name at a developer's server to read the public
    /// buckets. A server with keys may be reached under names that it does not know.
    fn check_anonymous_host(&self, request: &Request) -> Result<()> {
        let host = host_of(&request.head);
        let is_own = request.header("host").is_none()
            || request.is_virtual_hosted
            || self.domains.contains(&host)
            || host.parse::<IpAddr>().is_ok();
        Code::AccessDenied.unless(
            is_own || self.directory.anyone().is_none(),
            "A server without access keys does not serve this host name. Use localhost, or add it to s3-domains",
        )
    }

    /// Sets the caller, unless the request is anonymous. Returns what verifies the chunks of its body.
    pub(super) fn authenticate(&self, request: &mut Request) -> Result<Option<Chain>> {
        let (head, now_ms) = (&request.head, self.store.now_ms());
        let (is_presigned, anyone) = (is_presigned(request), self.anyone(request));
        let (signature, body_hash) = match (request.header("authorization").is_some(), is_presigned) {
            (false, false) => return self.check_anonymous_host(request).map(|()| None),
            (true, true) => return Err(Code::InvalidArgument.with("Sign either the URL or the headers")),
            (true, false) if anyone.is_some() => {
                request.caller = anyone;
                return Ok(None);
            }
            (false, true) if request.parameter(KEY_ID).is_some() => {
                let url = SignedUrl::take(request, now_ms)?;
                move_parameters_to_headers(request)?;
                request.caller =
                    Some(self.identify(request, &url.key_id, |secret| url.verify(request, secret))?.0);
                return Ok(None);
            }
            (true, false) => (Signature::of(head, "s3", now_ms)?, request.header(BODY_HASH)),
            (false, true) => {
                let signature = Signature::of_url(head, |name| request.parameter(name), "s3", now_ms)
                    .map_err(url_fault)?;
                let stated = request.header(BODY_HASH).filter(|_| signature.covers(BODY_HASH));
                (signature, request.parameter("X-Amz-Content-Sha256").or(stated).or(Some(UNSIGNED)))
            }
        };
        let body_hash =
            body_hash.ok_or_else(|| Code::InvalidRequest.with(format!("{BODY_HASH} is missing")))?;
        // An unsigned header could turn an upload into a copy.
        let is_unsigned =
            |name: &&str| name.starts_with("x-amz-") && *name != BODY_HASH && !signature.covers(name);
        if let Some(name) = head.headers.keys().map(HeaderName::as_str).find(is_unsigned) {
            return Err(Code::AccessDenied.with(format!("The header {name} is not signed")));
        }
        let (caller, chain) = self
            .identify(request, signature.key_id, |secret| signature.verify_head(head, body_hash, secret))?;
        request.caller = Some(caller);
        if is_presigned {
            request.query.retain(|name, _| !URL_PARAMETERS.contains(&&**name));
            // The JavaScript SDK adds the checksum of an empty body when it presigns an upload.
            if request.parameter("x-amz-checksum-crc32") == Some("AAAAAA==") {
                request.query.remove("x-amz-checksum-crc32");
            }
            move_parameters_to_headers(request)?;
        }
        Ok(chain)
    }
}
