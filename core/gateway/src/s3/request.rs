//! The address, the parameters and the headers of a request.

use std::collections::BTreeMap;

use hyper::http::request::Parts;
use percent_encoding::{percent_decode_str, utf8_percent_encode};

use super::cors::Sender;
use super::fault::{Code, Fault, Result};
use super::layout::{Bucket, Headers};
use crate::access::{Caller, Right};
use crate::browser::host_of;
use crate::service::Refusal;
use crate::signature::RESERVED_IN_PATH;

pub const KEY_BYTES_MAX: usize = 1024;
const PARAMETERS_MAX: usize = 100;
const METADATA_BYTES_MAX: usize = 2 << 10;
const STORED_HEADERS_BYTES_MAX: usize = 8 << 10;
/// The standard headers that are stored with an object.
pub const STORED_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

/// It is stored and returned too. It has no effect, because no bucket is a website.
const REDIRECT: &str = "x-amz-website-redirect-location";
/// On AWS, they differ only in price and redundancy. Every object is stored and reported as the first.
const STORAGE_CLASSES: [&str; 6] =
    ["STANDARD", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR", "REDUCED_REDUNDANCY"];

pub struct Request {
    pub head: Parts,
    pub id: String,
    /// Whether it came over TLS.
    pub is_secure: bool,
    /// Whether the host name has the bucket, and the path only the key.
    pub is_virtual_hosted: bool,
    /// Whether a page of another origin has caused it.
    pub sender: Sender,
    /// Empty if it addresses no bucket.
    pub bucket: String,
    /// Empty if it addresses no object.
    pub key: String,
    pub query: BTreeMap<String, String>,
    /// `None` if it is anonymous.
    pub caller: Option<Caller>,
}

pub fn unescape(text: &str) -> Result<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    Ok(decoded.map_err(|_| Code::InvalidURI.with("The URI is not UTF-8"))?.into_owned())
}

/// A number that consists of digits only.
pub fn decimal(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

pub fn check_bucket_name(name: &str) -> Result<()> {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    Code::InvalidBucketName.unless(
        (3..=63).contains(&name.len())
            && name.split('.').all(is_label)
            && name.parse::<std::net::Ipv4Addr>().is_err(),
        "A bucket name is a DNS name of 3 to 63 lowercase letters, digits, hyphens and dots",
    )
}

pub fn check_key(key: &str) -> Result<()> {
    Code::KeyTooLongError.unless(key.len() <= KEY_BYTES_MAX, "A key may have at most 1024 bytes")
}

pub fn check_version(id: Option<&str>) -> Result<()> {
    Code::InvalidArgument
        .unless(matches!(id, None | Some("null")), "Invalid version id: buckets have no versions")
}

impl Request {
    pub fn parse(head: Parts, domains: &[String], id: String, is_secure: bool) -> Result<Self> {
        let (host, path) = (host_of(&head), unescape(head.uri.path())?);
        let path = path.strip_prefix('/').unwrap_or(&path);
        let named = domains.iter().find_map(|domain| host.strip_suffix(domain)?.strip_suffix('.'));
        let named = named.filter(|_| !domains.contains(&host));
        let (bucket, key) = match named {
            Some(bucket) => (bucket, path),
            None => path.split_once('/').unwrap_or((path, "")),
        };
        if (bucket, key) != ("", "") {
            check_bucket_name(bucket).and(check_key(key))?;
        }
        let mut query = BTreeMap::new();
        for pair in
            head.uri.query().unwrap_or_default().replace('+', " ").split('&').filter(|pair| !pair.is_empty())
        {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let is_new = query.insert(unescape(name)?, unescape(value)?).is_none();
            Code::InvalidArgument.unless(is_new, "A parameter is repeated")?;
            Code::InvalidArgument
                .unless(query.len() <= PARAMETERS_MAX, "A URL may have at most 100 parameters")?;
        }
        let (bucket, key, is_virtual_hosted) = (bucket.to_owned(), key.to_owned(), named.is_some());
        Ok(Self {
            head,
            id,
            is_secure,
            is_virtual_hosted,
            sender: Sender::Page,
            bucket,
            key,
            query,
            caller: None,
        })
    }

    /// The URL of its object, with the host and in the style that the client has used.
    pub fn object_url(&self) -> String {
        let (scheme, host) =
            (if self.is_secure { "https" } else { "http" }, self.header("host").unwrap_or("localhost"));
        let bucket = if self.is_virtual_hosted { String::new() } else { format!("/{}", self.bucket) };
        format!("{scheme}://{host}{bucket}/{}", utf8_percent_encode(&self.key, RESERVED_IN_PATH))
    }

    /// A value that is not UTF-8 is returned as U+FFFD, which is valid for no header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.headers.get(name).map(|value| std::str::from_utf8(value.as_bytes()).unwrap_or("\u{fffd}"))
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str)
    }

    pub fn number(&self, name: &str) -> Result<Option<u64>> {
        let invalid = || Code::InvalidArgument.with(format!("{name} must be an integer of 0 or more"));
        self.parameter(name).map(|text| decimal(text).ok_or_else(invalid)).transpose()
    }

    /// A header or parameter that has one of some values.
    pub fn choice(&self, name: &str, values: &[&'static str]) -> Result<Option<&'static str>> {
        let found = if name.starts_with("x-amz-") { self.header(name) } else { self.parameter(name) };
        let invalid = || Code::InvalidArgument.with(format!("{name} must be {}", values.join(" or ")));
        let known = |text| values.iter().copied().find(|value| value.eq_ignore_ascii_case(text));
        found.map(|text| known(text).ok_or_else(invalid)).transpose()
    }

    pub fn require(&self, right: Right, bucket: &str) -> Result<()> {
        let caller = self.caller.as_ref().ok_or(Refusal::Unsigned)?;
        if caller.may(right, &format!("s3:{bucket}")) {
            return Ok(());
        }
        Err(Code::AccessDenied
            .with(format!("The user {} lacks the right {right:?} on s3:{bucket}", caller.name)))
    }

    /// Passes a bucket that is public, or that the caller may read. Others do not learn whether it exists.
    pub fn readable(&self, name: &str, bucket: Option<Bucket>) -> Result<Bucket> {
        if !bucket.as_ref().is_some_and(|bucket| bucket.is_public) {
            self.require(Right::Read, name)?;
        }
        bucket.ok_or_else(Fault::no_bucket)
    }

    /// Checks the options of a new object, and returns the headers that are stored with it.
    pub fn stored_headers(&self) -> Result<Headers> {
        self.choice("x-amz-object-lock-legal-hold", &["OFF"])
            .map_err(|_| Fault::unsupported("Object Lock"))?;
        Code::InvalidStorageClass.unless(
            self.header("x-amz-storage-class").is_none_or(|class| STORAGE_CLASSES.contains(&class)),
            "The storage class is unknown, or is an archive. Use STANDARD",
        )?;
        let (mut headers, mut metadata_bytes) = (Headers::new(), 0);
        for name in self.head.headers.keys().map(|name| name.as_str()) {
            let values = self.head.headers.get_all(name).iter().map(|value| value.as_bytes());
            let mut value = Vec::from_iter(values).join(&b',');
            if let Some(own) = name.strip_prefix("x-amz-meta-") {
                metadata_bytes += own.len() + value.len();
            } else if name == "content-encoding" {
                let codings =
                    value.split(|&byte| byte == b',').filter(|coding| coding.trim_ascii() != b"aws-chunked");
                value = Vec::from_iter(codings).join(&b',').trim_ascii().to_vec();
            }
            if name.starts_with("x-amz-meta-")
                || name == REDIRECT
                || STORED_HEADERS.contains(&name) && !value.is_empty()
            {
                headers.insert(name.to_owned(), value);
            }
        }
        let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        Code::MetadataTooLarge.unless(
            metadata_bytes <= METADATA_BYTES_MAX && bytes <= STORED_HEADERS_BYTES_MAX,
            "User metadata may have at most 2 KiB, and all stored headers 8 KiB",
        )?;
        Ok(headers)
    }
}
