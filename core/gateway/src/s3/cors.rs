//! Cross-origin requests: a bucket's rules, preflights, and the headers that let a page read a response.
//!
//! | Invariant | Why |
//! |---|---|
//! | A page of another origin reads a response only if a rule allows it. | Its browser can reach networks that its site cannot. |
//! | It changes something only if a rule allows it. | A POST needs no preflight, so the browser does not stop it. |
//! | A server that accepts any credentials takes them only from a trusted page. | Any other site could read and change a developer's buckets. |
//!
//! A page is *trusted* if a rule matches it, and the rule names its origin without a wildcard or the page comes
//! from loopback.

use hyper::Uri;
use hyper::header::HeaderName;

use super::S3;
use super::fault::{Code, Result};
use super::reply::Reply;
use super::request::{Request, decimal};
use super::settings::CORS;
use super::xml::{Element, malformed};
use crate::browser::{foreign_origin, is_for_loopback, is_loopback};

const RULES_MAX: usize = 100;
/// The headers that a preflight may ask for.
const HEADERS_MAX: usize = 100;
const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];
/// The remedy for a page that is not trusted.
pub const UNTRUSTED: &str = "A server without access keys serves a web page only if a CORS rule of the bucket names \
    its origin without a wildcard. Name this origin with PutBucketCors, or set access-keys-file";
const NO_RULE: &str = "No CORS rule of the bucket allows this origin, method and headers. Use PutBucketCors";

/// What has caused a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    /// A program, a browser's address bar, or a page of the gateway's own origin.
    Client,
    TrustedPage,
    /// Any other page.
    Page,
}

pub struct Rule<'a> {
    origins: Vec<&'a str>,
    methods: Vec<&'a str>,
    headers: Vec<&'a str>,
    exposed: Vec<&'a str>,
    max_age: Option<u64>,
}

impl<'a> Rule<'a> {
    fn parse(rule: &'a Element) -> Result<Self> {
        rule.fields(&[
            "ID",
            "AllowedOrigin",
            "AllowedMethod",
            "AllowedHeader",
            "ExposeHeader",
            "MaxAgeSeconds",
        ])?;
        rule.optional("ID")?;
        let texts = |name| rule.texts(name).map(|texts| Vec::from_iter(texts.into_iter().map(str::trim)));
        let (origins, methods) = (texts("AllowedOrigin")?, texts("AllowedMethod")?);
        let (headers, exposed) = (texts("AllowedHeader")?, texts("ExposeHeader")?);
        if origins.is_empty() || methods.is_empty() {
            return Err(malformed("a CORSRule needs an AllowedOrigin and an AllowedMethod"));
        }
        Code::InvalidRequest.unless(
            methods.iter().all(|method| METHODS.contains(method)),
            "An AllowedMethod is GET, HEAD, PUT, POST or DELETE",
        )?;
        Code::InvalidRequest.unless(
            origins.iter().chain(&headers).all(|pattern| pattern.matches('*').count() <= 1),
            "An AllowedOrigin or AllowedHeader may have at most one wildcard",
        )?;
        Code::InvalidRequest.unless(
            exposed.iter().all(|name| HeaderName::try_from(*name).is_ok()),
            "An ExposeHeader is the name of one header",
        )?;
        let seconds =
            |text: &str| decimal(text.trim()).ok_or_else(|| malformed("MaxAgeSeconds is not a number"));
        Ok(Self {
            origins,
            methods,
            headers,
            exposed,
            max_age: rule.optional("MaxAgeSeconds")?.map(seconds).transpose()?,
        })
    }

    fn allows(&self, origin: &str, method: &str, headers: &[String]) -> bool {
        let has = |patterns: &[&str], text: &str| patterns.iter().any(|pattern| matches(pattern, text));
        self.methods.contains(&method)
            && has(&self.origins, origin)
            && headers.iter().all(|name| has(&self.headers, name))
    }

    fn grant(&self, origin: &str) -> Grant {
        let is_named =
            self.origins.iter().any(|named| !named.contains('*') && named.eq_ignore_ascii_case(origin));
        let is_any = !is_named && self.origins.contains(&"*");
        let headers = vec![
            ("access-control-allow-origin", if is_any { "*" } else { origin }.to_owned()),
            ("access-control-allow-credentials", if is_any { "" } else { "true" }.to_owned()),
            ("access-control-allow-methods", self.methods.join(", ")),
            ("access-control-expose-headers", self.exposed.join(", ")),
            ("access-control-max-age", self.max_age.map(|seconds| seconds.to_string()).unwrap_or_default()),
        ];
        let is_local = origin
            .parse::<Uri>()
            .is_ok_and(|uri| uri.scheme().is_some() && uri.host().is_some_and(is_loopback));
        Grant { headers, is_trusted: is_named || is_local }
    }
}

pub fn rules(root: &Element) -> Result<Vec<Rule<'_>>> {
    let rules = &root.fields(&["CORSRule"])?.children;
    Code::MalformedXML.unless((1..=RULES_MAX).contains(&rules.len()), "Send 1 to 100 CORS rules")?;
    rules.iter().map(Rule::parse).collect()
}

/// Compares without regard to case. A `*` in the pattern stands for any text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, end)) = pattern.split_once('*') else { return pattern.eq_ignore_ascii_case(text) };
    let is = |part: Option<&str>, wanted| part.is_some_and(|part| part.eq_ignore_ascii_case(wanted));
    text.len() >= start.len() + end.len()
        && is(text.get(..start.len()), start)
        && is(text.get(text.len() - end.len()..), end)
}

/// What a rule allows a page. The default allows nothing.
#[derive(Default)]
pub struct Grant {
    /// An empty value is not sent.
    headers: Vec<(&'static str, String)>,
    is_trusted: bool,
}

impl Grant {
    pub fn add_to(self, reply: Reply) -> Reply {
        let headers = self.headers.into_iter().filter(|(_, value)| !value.is_empty());
        headers.fold(reply, |reply, (name, value)| reply.header(name, value))
    }
}

impl S3 {
    /// What the first matching rule allows.
    async fn grant(
        &self,
        bucket: &str,
        origin: &str,
        method: &str,
        headers: &[String],
    ) -> Result<Option<Grant>> {
        let bucket = if bucket.is_empty() { None } else { self.catalog.find(bucket).await? };
        let Some(bucket) = bucket else { return Ok(None) };
        let Some(stored) = self.find_setting(&CORS, bucket.id).await? else { return Ok(None) };
        let document = CORS.parse(&stored)?;
        let rules = rules(&document)?;
        Ok(rules.iter().find(|rule| rule.allows(origin, method, headers)).map(|rule| rule.grant(origin)))
    }

    /// Refuses a change by a page that no rule allows. Sets `grant` to the headers for the response.
    pub(super) async fn admit_sender(&self, request: &Request, grant: &mut Grant) -> Result<Sender> {
        let (foreign, method) = (foreign_origin(&request.head), request.head.method.as_str());
        // With access keys, an image or a link needs only its signature or a public bucket.
        let origin = request.header("origin").or(foreign.filter(|_| self.is_open_for(request)));
        let found = match origin {
            Some(origin) => Box::pin(self.grant(&request.bucket, origin, method, &[])).await?,
            None => None,
        };
        let is_allowed =
            found.is_some() || request.head.method.is_safe() || request.header("origin").is_none();
        Code::AccessForbidden.unless(is_allowed || foreign.is_none(), NO_RULE)?;
        let sender = match &found {
            _ if foreign.is_none() => Sender::Client,
            Some(found) if found.is_trusted => Sender::TrustedPage,
            _ => Sender::Page,
        };
        *grant = found.filter(|_| request.header("origin").is_some()).unwrap_or_default();
        Ok(sender)
    }

    /// Whether a program could send this request with any credentials.
    pub(super) fn is_open_for(&self, request: &Request) -> bool {
        is_for_loopback(&request.head) && self.directory.anyone().is_some()
    }

    pub(super) async fn preflight(&self, request: &Request) -> Result<Reply> {
        let asked = request.header("origin").zip(request.header("access-control-request-method"));
        let (origin, method) = asked.ok_or_else(|| {
            Code::BadRequest.with("A preflight needs Origin and Access-Control-Request-Method")
        })?;
        let lists = request.head.headers.get_all("access-control-request-headers").iter();
        let names =
            lists.flat_map(|list| list.as_bytes().split(|&byte| byte == b',')).map(<[u8]>::trim_ascii);
        let headers = Vec::from_iter(
            names
                .filter(|name| !name.is_empty())
                .map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()),
        );
        // The reply repeats the names, and a browser would take `*` for all headers.
        Code::BadRequest.unless(
            headers.len() <= HEADERS_MAX && headers.iter().all(|name| name != "*"),
            "A preflight may name at most 100 headers, and no wildcard",
        )?;
        let grant = self.grant(&request.bucket, origin, method, &headers).await?;
        let mut grant = grant.ok_or_else(|| Code::AccessForbidden.with(NO_RULE))?;
        let has_credentials = headers.iter().any(|name| name == "authorization");
        Code::AccessForbidden
            .unless(!self.is_open_for(request) || !has_credentials || grant.is_trusted, UNTRUSTED)?;
        grant.headers.push(("access-control-allow-headers", headers.join(", ")));
        Ok(grant.add_to(Reply::default()))
    }
}
