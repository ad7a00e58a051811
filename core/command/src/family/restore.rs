//! DUMP, RESTORE and RESTORE-ASKING.

use pinion_protocol::dump::{self, Unreadable};
use pinion_protocol::resp::Request;
use pinion_state::operation::{json, payload};
use pinion_state::rdb::kind::STRING;
use pinion_state::rdb::module;
use pinion_state::{Expire, Key, SetWhen};

use crate::action::Action;
use crate::error::{BUSY_KEY, CommandError};
use crate::parse::{integer, is, key};
use crate::verdict::{Absent, Verdict};

/// A RESTORE of a string whose checksum is right.
#[derive(Clone, Copy, Debug)]
pub struct Restore<'a> {
    /// The key.
    pub key: Key<'a>,
    /// Whether a key that is there is replaced.
    pub when: SetWhen,
    /// What its expiry becomes.
    pub expire: Expire,
    content: &'a [u8],
}

impl Restore<'_> {
    /// The value, or how the request is refused when the payload holds none that can be served.
    pub fn value(&self) -> Result<Vec<u8>, Verdict> {
        let mut value = Vec::new();
        dump::restore(self.content, &mut value).map_err(|why| verdict(self.when, refused(why)))?;
        Ok(value)
    }
}

/// A key that must not be there and is comes before everything but the options.
fn verdict(when: SetWhen, error: CommandError<'static>) -> Verdict {
    let present = if when == SetWhen::Absent { BUSY_KEY } else { error };
    Verdict { present, absent: Absent::Error(error) }
}

fn refused(why: Unreadable) -> CommandError<'static> {
    use CommandError::{Text, Unsupported};
    match why {
        Unreadable::Footer => Text("ERR DUMP payload version or checksum are wrong"),
        Unreadable::Malformed | Unreadable::Type => Text("ERR Bad data format"),
        Unreadable::TooLong => Unsupported("ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
    }
}

pub(super) fn dump(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    Ok(Action::operation(&payload::Dump { key: key(&request)? }))
}

pub(super) fn restore(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    let (mut when, mut absolute, mut idle, mut frequent) = (SetWhen::Absent, false, false, false);
    let mut options = request.args(4);
    while let Some(option) = options.next() {
        if is(option, "replace") {
            when = SetWhen::Always;
        } else if is(option, "absttl") {
            absolute = true;
        } else if is(option, "idletime") && !frequent && options.len() > 0 {
            if integer(options.next().unwrap_or_default())? < 0 {
                return Err(CommandError::Text("ERR Invalid IDLETIME value, must be >= 0"));
            }
            idle = true;
        } else if is(option, "freq") && !idle && options.len() > 0 {
            if !(0..=255).contains(&integer(options.next().unwrap_or_default())?) {
                return Err(CommandError::Text("ERR Invalid FREQ value, must be >= 0 and <= 255"));
            }
            frequent = true;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let key = key(&request)?;
    Ok(match time_and_content(&request, absolute) {
        Ok((expire, &[kind, ref value @ ..], version)) if kind != STRING => {
            let ttl_ms = if let Expire::At(millis) | Expire::In(millis) = expire { millis } else { 0 };
            let (replace, version) = (when == SetWhen::Always, version.into());
            if kind == module::KIND {
                return restore_module(key, replace, ttl_ms, absolute, value)
                    .or_else(|error| Ok(verdict(when, error).on(key)));
            }
            Action::operation(&payload::Restore {
                key,
                replace,
                ttl_ms,
                is_absolute: absolute,
                kind,
                version,
                value,
            })
        }
        Ok((expire, content, _)) => Action::Restore(Restore { key, when, expire, content }),
        Err(error) => verdict(when, error).on(key),
    })
}

/// Checks a document here, because replicas must not depend on a JSON parser.
fn restore_module(
    key: Key<'_>,
    replace: bool,
    ttl_ms: i64,
    is_absolute: bool,
    value: &[u8],
) -> Result<Action<'static>, CommandError<'static>> {
    let (value, pages) =
        match module::decode(value).ok_or(CommandError::Payload(dump::Unsupported::Type(module::KIND)))? {
            module::Value::Bloom([header, pages]) => (header, Some(pages)),
            module::Value::Json(text) => match pinion_state::operation::json::canonical(&text) {
                Ok(text) if text.len() > pinion_state::limits::VALUE_BYTES_MAX => {
                    return Err(CommandError::Text(
                        "TOOLONG RESTORE takes a JSON document of up to 16 MiB: use pinionctl import",
                    ));
                }
                Ok(text) => (text.into(), None),
                Err(json::Invalid::TooLarge) => return Err(super::JSON_TOO_LARGE),
                Err(_) => return Err(refused(Unreadable::Malformed)),
            },
        };
    let (value, pages) = (&*value, pages.as_deref());
    Ok(Action::operation(&payload::RestoreModule { key, replace, ttl_ms, is_absolute, value, pages }))
}

/// The expiry, and the content and version of the payload.
fn time_and_content<'a>(
    request: &Request<'a>,
    absolute: bool,
) -> Result<(Expire, &'a [u8], u16), CommandError<'static>> {
    let expire = match integer(request.arg(2))? {
        0 => Expire::Clear,
        millis if millis < 0 => return Err(CommandError::Text("ERR Invalid TTL value, must be >= 0")),
        millis if absolute => Expire::At(millis),
        millis => Expire::In(millis),
    };
    let payload = request.arg(3);
    let content = dump::check(payload).map_err(refused)?;
    let version = u16::from_le_bytes([payload[content.len()], payload[content.len() + 1]]);
    match dump::Unsupported::find(content, version) {
        Some(part) if part != dump::Unsupported::Type(module::KIND) => Err(CommandError::Payload(part)),
        _ => Ok((expire, content, version)),
    }
}
