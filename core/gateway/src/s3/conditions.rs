//! Conditional requests and byte ranges.

use std::ops::Range;

use chrono::{DateTime, NaiveDateTime};

use super::fault::{Code, Fault, Result};
use super::layout::Object;
use super::reply::quoted;
use super::request::{Request, decimal};

pub fn precondition(holds: bool) -> Result<()> {
    Code::PreconditionFailed.unless(holds, "At least one of the preconditions does not hold")
}

/// Whether a list of entity tags includes that of an object.
pub fn includes(list: &str, object: &Object) -> bool {
    list.split(',').map(str::trim).any(|tag| tag == "*" || tag.trim_matches('"') == object.etag)
}

/// Reads the three formats of an HTTP date.
fn seconds(date: &str) -> Option<i64> {
    let obsolete =
        |format| NaiveDateTime::parse_from_str(date, format).map(|time| time.and_utc().timestamp());
    let current = DateTime::parse_from_rfc2822(date).map(|time| time.timestamp());
    current.or_else(|_| obsolete("%A, %d-%b-%y %T GMT")).or_else(|_| obsolete("%a %b %e %T %Y")).ok()
}

fn modified_seconds(object: &Object) -> i64 {
    (object.modified_ms / 1000).cast_signed()
}

/// Evaluates the conditions of a read, whose headers begin with `prefix`. `false` means "not modified".
/// As HTTP requires, a tag takes precedence over a date, and a malformed date is no condition.
pub fn check_read(request: &Request, prefix: &str, object: &Object) -> Result<bool> {
    let is_same = |tags: Option<&str>, date: Option<&str>| {
        tags.map(|tags| includes(tags, object)).or_else(|| Some(modified_seconds(object) <= seconds(date?)?))
    };
    let header = |name| request.header(&[prefix, name].concat());
    precondition(is_same(header("if-match"), header("if-unmodified-since")) != Some(false))?;
    let weak_tags = header("if-none-match").map(|tags| tags.replace("W/", ""));
    Ok(is_same(weak_tags.as_deref(), header("if-modified-since")) != Some(true))
}

/// Evaluates the conditions of a write against the object that it would replace.
pub fn check_write(request: &Request, old: Option<&Object>) -> Result<()> {
    if let Some(tags) = request.header("if-match") {
        precondition(includes(tags, old.ok_or_else(Fault::no_key)?))?;
    }
    match request.header("if-none-match") {
        None => Ok(()),
        Some("*") => precondition(old.is_none()),
        Some(_) => Err(Fault::unsupported("In a write, an If-None-Match other than *")),
    }
}

/// The two numbers of `bytes=FIRST-LAST`. Each may be missing.
pub fn bounds(range: &str) -> Option<(Option<u64>, Option<u64>)> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let number = |text: &str| if text.is_empty() { Some(None) } else { decimal(text).map(Some) };
    number(first).zip(number(last))
}

/// The bytes that a read asks for, which are none if the range cannot be satisfied. `None` is the whole object.
/// As in S3, that is also the answer to several ranges and to a malformed one.
pub fn range_of(request: &Request, object: &Object) -> Option<Range<u64>> {
    let is_current =
        |tag: &str| tag == quoted(&object.etag) || seconds(tag) == Some(modified_seconds(object));
    let range = request.header("range").filter(|_| request.header("if-range").is_none_or(is_current))?;
    let size = object.size();
    match bounds(range)? {
        (Some(first), None) => Some(first..size),
        (Some(first), Some(last)) if first <= last => Some(first..last.saturating_add(1).min(size)),
        (None, Some(count)) if size > 0 || count == 0 => Some(size.saturating_sub(count)..size),
        _ => None,
    }
}
