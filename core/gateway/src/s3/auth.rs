//! Finds the user of a request.

use hyper::header::{HeaderName, HeaderValue};

use super::S3;
use super::fault::{Code, Fault, Result};
use super::payload::{BODY_HASH, UNSIGNED};
use super::request::Request;
use crate::http::is_for_loopback;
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

/// A presigned URL can carry `x-amz-` headers as parameters.
fn move_parameters_to_headers(request: &mut Request) -> Result<()> {
    request.query.retain(|name, _| !URL_PARAMETERS.contains(&&**name));
    // The JavaScript SDK adds the checksum of an empty body when it presigns an upload.
    if request.parameter("x-amz-checksum-crc32") == Some("AAAAAA==") {
        request.query.remove("x-amz-checksum-crc32");
    }
    for (name, value) in
        request.query.extract_if(.., |name, _| name.to_ascii_lowercase().starts_with("x-amz-"))
    {
        let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) else {
            return Err(Code::InvalidArgument.with("An x-amz- parameter is not valid as a header"));
        };
        request.head.headers.insert(name, value);
    }
    Ok(())
}

impl S3 {
    /// Sets the caller, unless the request is anonymous. Returns what verifies the chunks of its body.
    pub(super) fn authenticate(&self, request: &mut Request) -> Result<Option<Chain>> {
        Code::InvalidRequest.unless(
            request.parameter("AWSAccessKeyId").is_none(),
            "Signature Version 2 is not supported. Please use AWS4-HMAC-SHA256: set signature_version to s3v4",
        )?;
        let (head, now_ms) = (&request.head, self.store.now_ms());
        let is_presigned = URL_PARAMETERS.iter().any(|name| request.query.contains_key(*name));
        // Any web page can make a browser request a URL with a made-up signature, but cannot add a header.
        let is_from_page =
            request.header("origin").is_some() || request.header("sec-fetch-site") == Some("cross-site");
        let anyone =
            self.directory.anyone().filter(|_| is_for_loopback(head) && !(is_presigned && is_from_page));
        let (signature, body_hash) = match (request.header("authorization").is_some(), is_presigned) {
            (false, false) => return Ok(None),
            (true, true) => return Err(Code::InvalidArgument.with("Sign either the URL or the headers")),
            (true, false) if anyone.is_some() => {
                request.caller = anyone;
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
        let (caller, chain) = match anyone {
            Some(caller) => (caller, None),
            None => {
                let (secret, caller) = self.directory.find(signature.key_id).ok_or(Refusal::UnknownKey)?;
                (caller, Some(signature.verify_head(head, body_hash, &secret)?))
            }
        };
        request.caller = Some(caller);
        if is_presigned {
            move_parameters_to_headers(request)?;
        }
        Ok(chain)
    }
}
