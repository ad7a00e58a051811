//! Signature Version 2 in presigned URLs and forms. boto3 and version 1 of the AWS CLI use it by default.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::header::HeaderValue;
use percent_encoding::{percent_decode_str, percent_encode};
use ring::hmac;

use super::fault::{Code, Result};
use super::operation::{SUBRESOURCES, is_listed};
use super::request::{Request, STORED_HEADERS, decimal};
use crate::service::Refusal;
use crate::signature::RESERVED_IN_PATH;

pub const KEY_ID: &str = "AWSAccessKeyId";
/// The standard headers that are signed. botocore also copies them into the URL.
const SIGNED_HEADERS: [&str; 2] = ["content-md5", "content-type"];

/// Checks a signature in constant time.
pub fn verify(text: &[u8], signature: &str, secret: &str) -> Result<(), Refusal> {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
    // An unescaped `+` in a URL has become a space.
    let tag = BASE64_STANDARD.decode(signature.replace(' ', "+")).unwrap_or_default();
    hmac::verify(&key, text, &tag).map_err(|_| Refusal::WrongSignature)
}

/// Every parameter that selects an operation is signed, so a URL cannot be turned into another one.
fn is_signed(name: &str) -> bool {
    is_listed(SUBRESOURCES, name)
        || name.strip_prefix("response-").is_some_and(|header| STORED_HEADERS.contains(&header))
}

/// What a presigned URL claims. Only its time is verified.
pub struct SignedUrl {
    pub key_id: String,
    expires: String,
    signature: String,
}

impl SignedUrl {
    /// Removes its parameters from a request.
    pub fn take(request: &mut Request, now_ms: u64) -> Result<Self> {
        let [Some(key_id), Some(expires), Some(signature)] =
            [KEY_ID, "Expires", "Signature"].map(|name| request.query.remove(name))
        else {
            return Err(
                Code::AccessDenied.with("A presigned URL needs AWSAccessKeyId, Expires and Signature")
            );
        };
        let seconds =
            decimal(&expires).ok_or_else(|| Code::AccessDenied.with("Expires must be a Unix time"))?;
        Code::AccessDenied.unless(now_ms / 1000 <= seconds, "Request has expired")?;
        // botocore signs no newer subresource, so its URL for `DELETE ?encryption` would also delete the bucket.
        Code::AccessDenied.unless(
            !request.key.is_empty() || !matches!(request.head.method.as_str(), "PUT" | "DELETE"),
            "Signature Version 2 cannot create, configure or delete a bucket. Set signature_version to s3v4",
        )?;
        for name in SIGNED_HEADERS {
            if let Some(value) = request.query.remove(name) {
                let invalid = |_| Code::InvalidArgument.with(format!("{name} is not valid as a header"));
                request
                    .head
                    .headers
                    .entry(name)
                    .or_insert(HeaderValue::from_bytes(value.as_bytes()).map_err(invalid)?);
            }
        }
        Ok(Self { key_id, expires, signature })
    }

    /// The method, the time and the headers. All `x-amz-` headers are signed.
    fn signed_head(&self, request: &Request) -> Vec<u8> {
        let headers = &request.head.headers;
        let value = |name: &str| {
            Vec::from_iter(headers.get_all(name).iter().map(|value| value.as_bytes().trim_ascii()))
                .join(&b',')
        };
        let mut lines = vec![request.head.method.as_str().into()];
        lines.extend(SIGNED_HEADERS.map(value));
        lines.push(self.expires.clone().into());
        let mut names = Vec::from_iter(headers.keys().map(|name| name.as_str()));
        names.retain(|name| name.starts_with("x-amz-"));
        names.sort();
        lines.extend(names.into_iter().map(|name| [name.as_bytes(), b":", &value(name)].concat()));
        lines.join(&b'\n')
    }

    /// The `x-amz-` parameters must have become headers.
    pub fn verify(&self, request: &Request, secret: &str) -> Result<(), Refusal> {
        let mut query = String::new();
        for (name, value) in request.query.iter().filter(|(name, _)| is_signed(name)) {
            // Values are signed unescaped, so one could swallow the next parameter and keep the signature.
            if value.split('&').skip(1).filter_map(|pair| pair.split('=').next()).any(is_signed) {
                return Err(Refusal::WrongSignature);
            }
            query.extend([
                if query.is_empty() { "?" } else { "&" },
                name,
                if value.is_empty() { "" } else { "=" },
                value,
            ]);
        }
        let (head, sent) = (self.signed_head(request), request.head.uri.path());
        let bucket = if request.is_virtual_hosted { format!("/{}", request.bucket) } else { String::new() };
        // A browser or a proxy may have changed which characters are encoded, and botocore ends a bucket with a slash.
        let mut normal =
            percent_encode(&Vec::from_iter(percent_decode_str(sent)), RESERVED_IN_PATH).to_string();
        if request.key.is_empty() && !normal.ends_with('/') {
            normal.push('/');
        }
        let check = |path: &str| {
            verify(
                &[&head[..], format!("\n{bucket}{path}{query}").as_bytes()].concat(),
                &self.signature,
                secret,
            )
        };
        check(sent).or_else(|_| check(&normal))
    }
}
