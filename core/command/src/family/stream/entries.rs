//! Parsers of the stream commands that involve no consumer group.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::limits::STREAM_ENTRY_BYTES_MAX;
use pinion_state::operation::Sequence;
use pinion_state::operation::stream::{
    BLOCK_ENTRIES, Id, Keep, NewId, Trim, XAdd, XDel, XInfoStream, XRange, XSetId, XTrim,
};

use super::ids;
use crate::action::Action;
use crate::error::{CommandError, subcommand_syntax};
use crate::parse::{Parsed, integer, is, key, key_at};

/// An approximate trim without LIMIT removes at most this many entries.
const TRIM_LIMIT_DEFAULT: u64 = 100 * BLOCK_ENTRIES;
/// XINFO STREAM FULL without COUNT lists this many entries.
const FULL_COUNT_DEFAULT: u64 = 10;

pub(super) const NOT_AN_INTEGER: &[u8] = b"ERR value is not an integer or out of range";

/// A count in which 0 means no limit.
pub(super) const fn or_unlimited(count: u64) -> u64 {
    if count == 0 { u64::MAX } else { count }
}

/// Replaces a negative number by 0.
pub(super) fn at_least_zero(number: i64) -> u64 {
    number.max(0).cast_unsigned()
}

fn not_negative(argument: &[u8], error: &'static str) -> Result<u64, CommandError<'static>> {
    u64::try_from(integer(argument)?).map_err(|_| CommandError::Text(error))
}

/// The options of XADD and XTRIM.
#[derive(Default)]
struct TrimOptions {
    keep: Option<Keep>,
    is_approximate: bool,
    limit: Option<u64>,
    has_keepref: bool,
}

impl TrimOptions {
    /// Parses the option at argument `at`. Returns the index after it, or `None` if there is no option.
    fn take(&mut self, request: &Request<'_>, at: usize) -> Result<Option<usize>, CommandError<'static>> {
        // KEEPREF names what a trim always does.
        if is(request.arg(at), "keepref") && !std::mem::replace(&mut self.has_keepref, true) {
            return Ok(Some(at + 1));
        }
        let (option, Some(value)) = (request.arg(at), request.get(at + 1)) else { return Ok(None) };
        if is(option, "limit") {
            self.limit = Some(not_negative(value, "ERR The LIMIT argument must be >= 0.")?);
            return Ok(Some(at + 2));
        }
        if !is(option, "maxlen") && !is(option, "minid") {
            return Ok(None);
        }
        if self.keep.is_some() {
            let text = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible";
            return Err(CommandError::Text(text));
        }
        let has_operator = matches!(value, b"~" | b"=") && at + 2 < request.len();
        self.is_approximate = has_operator && value == b"~";
        let at = at + 1 + usize::from(has_operator);
        self.keep = Some(match is(option, "maxlen") {
            true => Keep::Newest(not_negative(request.arg(at), "ERR The MAXLEN argument must be >= 0.")?),
            false => Keep::From(ids::exact(request.arg(at)).ok_or(ids::INVALID)?),
        });
        Ok(Some(at + 1))
    }

    fn finish(self, is_required: bool) -> Result<Option<Trim>, CommandError<'static>> {
        let text = match self {
            Self { keep: None, limit: Some(1..), .. } => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            Self { keep: None, .. } if is_required => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            Self { is_approximate: false, limit: Some(_), .. } => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            Self { keep, is_approximate, limit, .. } => {
                let limit = is_approximate.then(|| limit.map_or(TRIM_LIMIT_DEFAULT, or_unlimited));
                return Ok(keep.map(|keep| Trim { keep, limit }));
            }
        };
        Err(CommandError::Text(text))
    }
}

pub(super) fn xadd(request: Request<'_>) -> Parsed<'_> {
    let (mut options, mut creates, mut at) = (TrimOptions::default(), true, 2);
    while at < request.len() {
        if let Some(next) = options.take(&request, at)? {
            at = next;
        } else if is(request.arg(at), "nomkstream") {
            (creates, at) = (false, at + 1);
        } else {
            break;
        }
    }
    let id = request.get(at).map(|id| ids::new_id(id).ok_or(ids::INVALID)).transpose()?;
    let (trim, count) = (options.finish(false)?, request.len().saturating_sub(at + 1));
    let id = id.filter(|_| count > 0 && count.is_multiple_of(2)).ok_or(CommandError::Arity("xadd"))?;
    if matches!(id, NewId::Exact(Id::MIN)) {
        return Err(CommandError::Text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    const _: () = assert!(STREAM_ENTRY_BYTES_MAX == 17_825_792);
    if request.args(at + 1).map(<[u8]>::len).sum::<usize>() > STREAM_ENTRY_BYTES_MAX {
        return Err(CommandError::Unsupported(
            "ERR stream entry exceeds maximum allowed size (17825792 bytes)",
        ));
    }
    let mut packed = Vec::new();
    let fields = Sequence::pack(request.args(at + 1), &mut packed);
    Ok(Action::operation(&XAdd { key: key(&request)?, id, creates, trim, fields }))
}

pub(super) fn xtrim(request: Request<'_>) -> Parsed<'_> {
    let (mut options, mut at) = (TrimOptions::default(), 2);
    while at < request.len() {
        at = options.take(&request, at)?.ok_or(CommandError::Syntax)?;
    }
    let trim = options.finish(true)?.expect("a strategy is required");
    Ok(Action::operation(&XTrim { key: key(&request)?, trim }))
}

pub(super) fn xdel(request: Request<'_>) -> Parsed<'_> {
    let mut packed = Vec::new();
    let (ids, error) = ids::list(request.args(2), &mut packed);
    Ok(Action::operation(&XDel { key: key(&request)?, ids, error }))
}

pub(super) fn xrange(request: Request<'_>, is_reverse: bool) -> Parsed<'_> {
    let (start, end) = if is_reverse { (3, 2) } else { (2, 3) };
    let (start, end, mut count) = (ids::start(request.arg(start))?, ids::end(request.arg(end))?, u64::MAX);
    for at in (4..request.len()).step_by(2) {
        let value = request.get(at + 1).filter(|_| is(request.arg(at), "count"));
        count = at_least_zero(integer(value.ok_or(CommandError::Syntax)?)?);
    }
    Ok(Action::operation(&XRange { key: key(&request)?, start, end, count, is_reverse }))
}

pub(super) fn xsetid(request: Request<'_>) -> Parsed<'_> {
    let last_id = ids::exact(request.arg(2)).ok_or(ids::INVALID)?;
    let (mut entries_added, mut max_deleted_id) = (None, None);
    for at in (3..request.len()).step_by(2) {
        let (option, value) = (request.arg(at), request.get(at + 1).ok_or(CommandError::Syntax)?);
        if is(option, "entriesadded") {
            entries_added = Some(not_negative(value, "ERR entries_added must be positive")?);
        } else if is(option, "maxdeletedid") {
            let id = ids::exact(value).ok_or(ids::INVALID)?;
            if id > last_id {
                let text = "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id";
                return Err(CommandError::Text(text));
            }
            max_deleted_id = (id != Id::MIN).then_some(id);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok(Action::operation(&XSetId { key: key(&request)?, last_id, entries_added, max_deleted_id }))
}

pub(super) fn xinfo_stream(request: Request<'_>) -> Parsed<'_> {
    let full = match request.len() {
        3 => Ok(None),
        4 if is(request.arg(3), "full") => Ok(Some(FULL_COUNT_DEFAULT)),
        6 if is(request.arg(3), "full") && is(request.arg(4), "count") => parse_i64(request.arg(5))
            .map(|count| Some(u64::try_from(count).map_or(FULL_COUNT_DEFAULT, or_unlimited)))
            .ok_or_else(|| NOT_AN_INTEGER.to_vec()),
        _ => Err(subcommand_syntax(&request)),
    };
    let (full, error) = full.map_or_else(|error| (None, Some(error)), |full| (full, None));
    Ok(Action::operation(&XInfoStream { key: key_at(&request, 2)?, full, error: error.as_deref() }))
}
