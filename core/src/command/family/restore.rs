//! RESTORE and RESTORE-ASKING.

use pinion_shard::{Expire, Key, SetWhen};

use crate::command::error::BUSY_KEY;
use crate::command::parse::{integer, is, key};
use crate::command::{Absent, Action, CommandError, Verdict};
use crate::dump::{self, Unreadable};
use crate::resp::Request;

/// A RESTORE whose payload is unbroken.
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
        if let Some(part) = dump::Unsupported::find(self.content) {
            return Err(verdict(self.when, CommandError::Payload(part)));
        }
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
        Ok((expire, content)) => Action::Restore(Restore { key, when, expire, content }),
        Err(error) => verdict(when, error).on(key),
    })
}

fn time_and_content<'a>(
    request: &Request<'a>,
    absolute: bool,
) -> Result<(Expire, &'a [u8]), CommandError<'static>> {
    let expire = match integer(request.arg(2))? {
        0 => Expire::Clear,
        millis if millis < 0 => return Err(CommandError::Text("ERR Invalid TTL value, must be >= 0")),
        millis if absolute => Expire::At(millis),
        millis => Expire::In(millis),
    };
    Ok((expire, dump::check(request.arg(3)).map_err(refused)?))
}
