//! PostObject: an upload from an HTML form.
//!
//! The fields become the key and the headers of the request, and the file becomes its body. From there on, it is
//! a PutObject. No byte of the file is stored before the signature and the policy are verified.

mod body;
mod policy;

use body::{Fields, Reader};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::fault::{Code, Result};
use super::payload::Source;
use super::reply::Reply;
use super::request::{Request, STORED_HEADERS, check_key};
use super::xml::Xml;
use super::{S3, signature_v2, tags, within};
use crate::access::Caller;
use crate::service::Refusal;
use crate::signature::verify_policy;

/// The time for the fields before the file.
const FIELDS_MS: u64 = 30_000;
/// These fields belong to the signature, and are no headers.
const CREDENTIALS: [&str; 4] = ["x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature"];

/// How a form wants its success to be reported.
pub enum Success {
    Redirect(String),
    Status(u16),
}

impl Success {
    fn of(fields: &Fields) -> Result<Self> {
        let url = fields.get("success_action_redirect").or(fields.get("redirect"));
        if let Some(url) = url.filter(|url| !url.is_empty()) {
            let is_web = url.starts_with("http://") || url.starts_with("https://");
            Code::InvalidArgument.unless(
                is_web && HeaderValue::from_bytes(url.as_bytes()).is_ok(),
                "success_action_redirect must be an http or https URL",
            )?;
            return Ok(Self::Redirect(url.clone()));
        }
        let status = fields.get("success_action_status").and_then(|text| text.parse().ok());
        Ok(Self::Status(status.filter(|status| matches!(status, 200 | 201)).unwrap_or(204)))
    }

    /// Converts the reply of PutObject.
    pub fn reply(&self, request: &Request, stored: Reply) -> Reply {
        let etag = stored.0.headers().get("etag").and_then(|etag| etag.to_str().ok()).unwrap_or_default();
        match self {
            Self::Redirect(url) => {
                let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
                let [key, etag] =
                    [&request.key, etag].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
                let joint = if url.contains('?') { '&' } else { '?' };
                let location =
                    format!("{url}{joint}bucket={}&key={key}&etag={etag}{fragment}", request.bucket);
                stored.status(303).header("location", location)
            }
            Self::Status(201) => {
                let xml = Xml::new("PostResponse").text("Location", request.object_url());
                let xml = xml.text("Bucket", &request.bucket).text("Key", &request.key).text("ETag", etag);
                let mut reply = Reply::from(xml).status(201).header("location", request.object_url());
                reply.0.headers_mut().extend(stored.0.into_parts().0.headers);
                reply
            }
            Self::Status(status) => stored.status(*status).header("location", request.object_url()),
        }
    }
}

/// Whether a header must be obeyed or refused, and never ignored.
fn is_option(name: &str) -> bool {
    name.starts_with("x-amz-") || name.starts_with("if-")
}

/// The headers that a PutObject would have in place of the fields.
fn headers_of(fields: &Fields) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, value) in fields {
        let (header, value) = match &**name {
            "acl" => ("x-amz-acl", value.clone()),
            "tagging" => ("x-amz-tagging", tags::header_of(value)?),
            name if CREDENTIALS.contains(&name) => continue,
            name if is_option(name) => (name, value.clone()),
            name if name == "content-md5" || STORED_HEADERS.contains(&name) => (name, value.clone()),
            _ => continue,
        };
        let (Ok(header), Ok(value)) =
            (HeaderName::try_from(header), HeaderValue::from_bytes(value.as_bytes()))
        else {
            return Err(Code::InvalidArgument.with(format!("The field {name:.100} is not valid as a header")));
        };
        headers.append(header, value);
    }
    Ok(headers)
}

impl S3 {
    fn form_signer(&self, request: &Request, fields: &Fields, policy: &str) -> Result<Caller> {
        let field = |name: &str| {
            fields
                .get(name)
                .ok_or_else(|| Code::InvalidArgument.with(format!("The form lacks the field {name}")))
        };
        let identified = if let Ok(key_id) = field("awsaccesskeyid") {
            let signature = field("signature")?;
            self.identify(request, key_id, |secret| {
                signature_v2::verify(policy.as_bytes(), signature, secret)
            })
        } else {
            let (algorithm, signature) = (field("x-amz-algorithm")?, field("x-amz-signature")?);
            let (key_id, scope) = field("x-amz-credential")?.split_once('/').unwrap_or_default();
            Code::InvalidArgument.unless(
                algorithm == "AWS4-HMAC-SHA256"
                    && matches!(Vec::from_iter(scope.split('/'))[..], [_, _, "s3", "aws4_request"]),
                "A form needs the algorithm AWS4-HMAC-SHA256, and a credential for the service s3",
            )?;
            self.identify(request, key_id, |secret| verify_policy(policy, scope, signature, secret))
        };
        Ok(identified?.0)
    }

    /// Reads and verifies the fields of a form. Sets the caller, the key, the headers and the body of the request.
    pub(super) async fn open_form(&self, request: &mut Request, source: &mut Source) -> Result<Success> {
        Code::AccessDenied.unless(
            !request.head.headers.keys().any(|name| is_option(name.as_str())),
            "A form does not sign x-amz- and If- headers. Send them as fields",
        )?;
        let mut reader = Reader::new(request.header("content-type").unwrap_or_default())?;
        let (mut fields, filename) = within(&self.store, FIELDS_MS, reader.fields(source))
            .await
            .ok_or_else(|| Code::RequestTimeout.with("The fields of the form took over 30 seconds"))??;
        let policy = fields.remove("policy").ok_or(Refusal::Unsigned)?;
        request.caller = Some(self.form_signer(request, &fields, &policy)?);

        let key = fields.get("key").map_or("", String::as_str);
        // The limit on keys is checked first, so that repeated variables cannot multiply a long name.
        check_key(key).and(check_key(if key.contains("${filename}") { &filename } else { "" }))?;
        request.key = key.replace("${filename}", &filename);
        Code::InvalidArgument
            .unless(!request.key.is_empty(), "The form needs a field key before its file")?;
        check_key(&request.key)?;
        fields.insert("key".to_owned(), request.key.clone());
        fields.insert("bucket".to_owned(), request.bucket.clone());
        let sizes = policy::check(&policy, &fields, self.store.now_ms())?;

        let host = request.head.headers.remove("host");
        request.head.headers = headers_of(&fields)?;
        request.head.headers.extend(host.map(|host| (hyper::header::HOST, host)));
        source.narrow(|frames| reader.file(frames, sizes));
        Success::of(&fields)
    }
}
