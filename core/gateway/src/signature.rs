//! Verifies AWS Signature Version 4 in the `Authorization` header, in a presigned URL and in a chunked body.

use chrono::NaiveDateTime;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use ring::{digest, hmac};

use crate::service::Refusal;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// How far the time of a signature may be from the server's, in milliseconds.
const SKEW_MS_MAX: u64 = 15 * 60_000;
/// The longest life of a presigned URL, in seconds.
const EXPIRES_MAX: i64 = 7 * 86_400;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
pub(crate) const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');

/// What a request claims. Nothing in it is verified yet.
#[derive(Debug)]
pub struct Signature<'a> {
    /// The id of its access key.
    pub key_id: &'a str,
    /// The date, the region, the service and a constant.
    scope: &'a str,
    time: &'a str,
    signed_headers: &'a str,
    hex: &'a str,
}

/// Lowercase hexadecimal digits.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn signing_key(scope: &str, secret: &str) -> hmac::Key {
    let key_of = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
    let derive = |key, part: &str| key_of(hmac::sign(&key, part.as_bytes()).as_ref());
    scope.split('/').fold(key_of(format!("AWS4{secret}").as_bytes()), derive)
}

fn verify_hex(key: &hmac::Key, signed: &str, hex: &str) -> Result<(), Refusal> {
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    let tag: Vec<u8> = hex.as_bytes().chunks(2).map(byte).collect::<Option<_>>().unwrap_or_default();
    hmac::verify(key, signed.as_bytes(), &tag).map_err(|_| Refusal::WrongSignature)
}

/// Checks the signature of the policy of an S3 form upload, in constant time.
#[cfg(feature = "s3")]
pub(crate) fn verify_policy(policy: &str, scope: &str, hex: &str, secret: &str) -> Result<(), Refusal> {
    verify_hex(&signing_key(scope, secret), policy, hex)
}

impl<'a> Signature<'a> {
    /// Reads the signature of a request to `service`, and checks its time. Any region is accepted.
    ///
    /// # Errors
    /// If it is missing, malformed or expired.
    pub fn of(head: &'a Parts, service: &str, now_ms: u64) -> Result<Self, Refusal> {
        let header = head.headers.get(AUTHORIZATION).ok_or(Refusal::Unsigned)?.to_str().unwrap_or_default();
        let fields =
            header.strip_prefix(ALGORITHM).ok_or(Refusal::Malformed("only AWS4-HMAC-SHA256 is supported"))?;
        let field = |name: &str| {
            fields.split(',').find_map(|field| field.trim().strip_prefix(name)?.strip_prefix('='))
        };
        let (Some((key_id, scope)), Some(signed_headers), Some(hex)) = (
            field("Credential").and_then(|text| text.split_once('/')),
            field("SignedHeaders"),
            field("Signature"),
        ) else {
            return Err(Refusal::Malformed("Authorization needs Credential, SignedHeaders and Signature"));
        };
        let time = head.headers.get("x-amz-date").and_then(|time| time.to_str().ok()).unwrap_or_default();
        Self { key_id, scope, time, signed_headers, hex }.check(
            head,
            service,
            now_ms,
            SKEW_MS_MAX.cast_signed(),
        )
    }

    /// The same for a presigned URL. `parameter` looks up the decoded query.
    ///
    /// # Errors
    /// If it is malformed or expired.
    pub fn of_url(
        head: &Parts,
        parameter: impl Fn(&str) -> Option<&'a str>,
        service: &str,
        now_ms: u64,
    ) -> Result<Self, Refusal> {
        let names = ["Algorithm", "Credential", "Date", "Expires", "SignedHeaders", "Signature"];
        let [Some(ALGORITHM), Some(credential), Some(time), Some(expires), Some(signed_headers), Some(hex)] =
            names.map(|name| parameter(&format!("X-Amz-{name}")))
        else {
            return Err(Refusal::Malformed("the URL lacks a parameter of AWS4-HMAC-SHA256"));
        };
        let Ok(seconds @ 0..=EXPIRES_MAX) = expires.parse() else {
            return Err(Refusal::Malformed("X-Amz-Expires must be at most 604800 seconds"));
        };
        let (key_id, scope) = credential.split_once('/').unwrap_or_default();
        Self { key_id, scope, time, signed_headers, hex }.check(head, service, now_ms, seconds * 1000)
    }

    /// Whether a header is among the signed ones.
    #[must_use]
    pub fn covers(&self, header: &str) -> bool {
        self.signed_headers.split(';').any(|signed| signed == header)
    }

    fn check(self, head: &Parts, service: &str, now_ms: u64, age_ms_max: i64) -> Result<Self, Refusal> {
        let Self { scope, time, signed_headers, .. } = self;
        let parsed = NaiveDateTime::parse_from_str(time, "%Y%m%dT%H%M%SZ");
        let signed_ms = parsed
            .map_err(|_| Refusal::Malformed("X-Amz-Date is missing or malformed"))?
            .and_utc()
            .timestamp_millis();
        if !matches!(scope.split('/').collect::<Vec<_>>()[..], [date, _, name, "aws4_request"] if time.get(..8) == Some(date) && name == service)
        {
            return Err(Refusal::Malformed("the Credential is for another date or service"));
        }
        if !signed_headers.split(';').is_sorted_by(|name, next| name < next) {
            return Err(Refusal::Malformed("the SignedHeaders must be sorted and distinct"));
        }
        // An unsigned header could turn the request into another operation.
        if !self.covers("host") || head.headers.contains_key("x-amz-target") && !self.covers("x-amz-target") {
            return Err(Refusal::Malformed("Host and X-Amz-Target must be among the SignedHeaders"));
        }
        if !(-SKEW_MS_MAX.cast_signed()..=age_ms_max).contains(&(now_ms.cast_signed() - signed_ms)) {
            return Err(Refusal::Expired);
        }
        Ok(self)
    }

    fn canonical_request(&self, head: &Parts, path: &str, query: &str, body_hash: &str) -> Vec<u8> {
        let encode =
            |text: &str| percent_encode(&Vec::from_iter(percent_decode_str(text)), RESERVED).to_string();
        let pairs = query.split('&').filter(|pair| !pair.is_empty() && !pair.starts_with("X-Amz-Signature="));
        let mut query: Vec<[String; 2]> = pairs
            .map(|pair| <[&str; 2]>::from(pair.split_once('=').unwrap_or((pair, ""))).map(encode))
            .collect();
        query.sort();
        let query = query.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&");
        let mut canonical = format!("{}\n{path}\n{query}\n", head.method).into_bytes();
        for name in self.signed_headers.split(';') {
            let values = head.headers.get_all(name).iter().map(|value| {
                let words = value.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
                words.collect::<Vec<_>>().join(&b' ')
            });
            canonical
                .extend([name.as_bytes(), b":", &values.collect::<Vec<_>>().join(&b','), b"\n"].concat());
        }
        canonical.extend(format!("\n{}\n{body_hash}", self.signed_headers).as_bytes());
        canonical
    }

    /// Checks it against the secret of its key, in constant time.
    ///
    /// # Errors
    /// If it does not match.
    pub fn verify(&self, head: &Parts, body: &[u8], secret: &str) -> Result<(), Refusal> {
        let path = percent_encode(head.uri.path().as_bytes(), RESERVED_IN_PATH).to_string();
        let request =
            self.canonical_request(head, &path, head.uri.query().unwrap_or_default(), &sha256(body));
        self.chain(secret).verify("", &sha256(&request), self.hex)
    }

    /// The same by the rules of S3: the path is encoded once, and the client states the hash of the body.
    ///
    /// # Errors
    /// If it does not match.
    pub fn verify_head(&self, head: &Parts, body_hash: &str, secret: &str) -> Result<Chain, Refusal> {
        let (mut chain, path) = (self.chain(secret), head.uri.path());
        let query = head.uri.query().unwrap_or_default().replace('+', "%20");
        let mut verify = |path: &str| {
            chain.verify("", &sha256(&self.canonical_request(head, path, &query, body_hash)), self.hex)
        };
        // A browser or a proxy may have changed which characters are encoded.
        verify(path).or_else(|_| {
            verify(&percent_encode(&Vec::from_iter(percent_decode_str(path)), RESERVED_IN_PATH).to_string())
        })?;
        Ok(chain)
    }

    fn chain(&self, secret: &str) -> Chain {
        let key = signing_key(self.scope, secret);
        Chain { key, time_and_scope: format!("{}\n{}", self.time, self.scope), previous: String::new() }
    }
}

/// Verifies the signatures in a chunked body. Each covers the one before, and the first that of the request.
pub struct Chain {
    key: hmac::Key,
    time_and_scope: String,
    previous: String,
}

impl Chain {
    fn verify(&mut self, suffix: &str, hashes: &str, hex: &str) -> Result<(), Refusal> {
        let signed = format!("{ALGORITHM}{suffix}\n{}\n{hashes}", self.time_and_scope);
        hex.clone_into(&mut self.previous);
        verify_hex(&self.key, &signed, hex)
    }

    /// Checks the signature of the next chunk, which has this SHA-256.
    ///
    /// # Errors
    /// If it does not match.
    pub fn verify_chunk(&mut self, hash: &[u8], signature: &str) -> Result<(), Refusal> {
        self.verify("-PAYLOAD", &format!("{}\n{}\n{}", self.previous, sha256(b""), hex(hash)), signature)
    }

    /// Checks the signature of the line after the last chunk.
    ///
    /// # Errors
    /// If it does not match.
    pub fn verify_trailer(&mut self, line: &str, signature: &str) -> Result<(), Refusal> {
        self.verify(
            "-TRAILER",
            &format!("{}\n{}", self.previous, sha256(format!("{line}\n").as_bytes())),
            signature,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef";
    /// 2030-01-31T12:00:00Z
    const NOW_MS: u64 = 1_896_091_200_000;
    /// botocore has signed the request of `check`.
    const HEADER: &str = "AWS4-HMAC-SHA256 Credential=AK1/20300131/eu-west-1/sqs/aws4_request, SignedHeaders=host;x-amz-date;x-amz-target, Signature=590688ba273e46edba3b4d8ae26df067e92ea12d95874be5f1eb181491e7c337";

    fn check(header: &str, uri: &str, body: &[u8], secret: &str, now_ms: u64) -> Result<(), Refusal> {
        let request = hyper::Request::post(uri).header("host", "db:8000").header("x-amz-target", "A.B  c");
        let request = request.header("x-amz-date", "20300131T120000Z").header(AUTHORIZATION, header);
        let head = request.body(()).expect("it is valid").into_parts().0;
        Signature::of(&head, "sqs", now_ms)?.verify(&head, body, secret)
    }

    #[test]
    fn only_the_signed_request_is_accepted() {
        let uri = "/a%20b/q?z=1&a-b=%2F&a=";
        assert_eq!(check(HEADER, uri, b"{}", SECRET, NOW_MS + SKEW_MS_MAX), Ok(()));
        assert_eq!(check(HEADER, uri, b"{}", SECRET, NOW_MS - SKEW_MS_MAX - 1), Err(Refusal::Expired));
        for (uri, body, secret) in
            [("/a%20b/q?z=2&a-b=%2F&a=", b"{}", SECRET), (uri, b"[]", SECRET), (uri, b"{}", "other")]
        {
            assert_eq!(check(HEADER, uri, body, secret, NOW_MS), Err(Refusal::WrongSignature));
        }
        for (from, to) in [
            (";x-amz-target", ""),
            ("host;", "host;host;"),
            ("/sqs/", "/s3/"),
            ("20300131/", "20300130/"),
            ("SHA256", "SHA1"),
        ] {
            assert!(matches!(
                check(&HEADER.replace(from, to), uri, b"{}", SECRET, NOW_MS),
                Err(Refusal::Malformed(_))
            ));
        }
        assert!((0..HEADER.len()).all(|len| check(&HEADER[..len], uri, b"{}", SECRET, NOW_MS).is_err()));
    }
}
