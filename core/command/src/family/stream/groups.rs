//! Parsers of the commands on consumer groups, except XREADGROUP.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::limits::FIELD_BYTES_MAX;
use pinion_state::operation::stream::{
    Claim, DeliveryTime, Id, Position, References, XAck, XAutoClaim, XClaim, XDelEx, XGroupCreate,
    XGroupCreateConsumer, XGroupSetId, XPending, XPendingSummary,
};

use super::entries::at_least_zero;
use super::ids;
use crate::action::Action;
use crate::error::{CommandError, subcommand_syntax, text};
use crate::parse::{Parsed, integer, is, key, key_at};

const AUTOCLAIM_COUNT_DEFAULT: u64 = 100;
/// The greatest COUNT of XAUTOCLAIM that Redis accepts.
const AUTOCLAIM_COUNT_MAX: i64 = i64::MAX / 16;

/// Checks the name of a group or a consumer that may be created.
pub(super) fn new_name(name: &[u8]) -> Result<&[u8], CommandError<'static>> {
    const _: () = assert!(FIELD_BYTES_MAX == 32_768);
    if name.len() > FIELD_BYTES_MAX {
        let text = "ERR group or consumer name exceeds maximum allowed size (32768 bytes)";
        return Err(CommandError::Unsupported(text));
    }
    Ok(name)
}

/// Parses the options of XGROUP CREATE and XGROUP SETID. Returns ENTRIESREAD and MKSTREAM.
fn group_options<'a>(
    request: &Request<'a>,
    is_create: bool,
) -> Result<(Option<u64>, bool), CommandError<'a>> {
    let (mut entries_read, mut creates, mut arguments) = (None, false, request.args(5));
    while let Some(option) = arguments.next() {
        if is_create && is(option, "mkstream") {
            creates = true;
            continue;
        }
        let value = arguments.next().filter(|_| is(option, "entriesread"));
        entries_read = match integer(value.ok_or(CommandError::SubcommandSyntax(*request))?)? {
            ..-1 => return Err(CommandError::Text("ERR value for ENTRIESREAD must be positive or -1")),
            count => u64::try_from(count).ok(),
        };
    }
    Ok((entries_read, creates))
}

pub(super) fn create(request: Request<'_>) -> Parsed<'_> {
    let (entries_read, creates) = group_options(&request, true)?;
    let (key, group, position) =
        (key_at(&request, 2)?, new_name(request.arg(3))?, ids::position(request.arg(4)));
    let error = (request.len() > 8).then(|| subcommand_syntax(&request));
    Ok(Action::operation(&XGroupCreate {
        key,
        group,
        position,
        entries_read,
        creates,
        error: error.as_deref(),
    }))
}

pub(super) fn set_id(request: Request<'_>) -> Parsed<'_> {
    let (entries_read, _) = group_options(&request, false)?;
    let (key, group) = (key_at(&request, 2)?, request.arg(3));
    let position =
        ids::bound(request.arg(4), 0).map_or_else(|| ids::position(request.arg(4)), Position::After);
    let error = (request.len() > 7).then(|| subcommand_syntax(&request));
    Ok(Action::operation(&XGroupSetId { key, group, position, entries_read, error: error.as_deref() }))
}

pub(super) fn create_consumer(request: Request<'_>) -> Parsed<'_> {
    let (key, group, consumer) = (key_at(&request, 2)?, request.arg(3), new_name(request.arg(4))?);
    Ok(Action::operation(&XGroupCreateConsumer { key, group, consumer }))
}

pub(super) fn xack(request: Request<'_>) -> Parsed<'_> {
    let mut packed = Vec::new();
    let (ids, error) = ids::list(request.args(3), &mut packed);
    Ok(Action::operation(&XAck { key: key(&request)?, group: request.arg(2), ids, error }))
}

/// XDELEX, and with a group XACKDEL.
pub(super) fn xdelex(request: Request<'_>, has_group: bool) -> Parsed<'_> {
    let rules =
        [("keepref", References::Keep), ("delref", References::Delete), ("acked", References::Respect)];
    let (mut references, mut listed, mut at) = (None, None, 2 + usize::from(has_group));
    while let Some(option) = request.get(at) {
        if let Some((_, rule)) = rules.iter().find(|(name, _)| is(option, name) && references.is_none()) {
            (references, at) = (Some(*rule), at + 1);
            continue;
        }
        let count = request.get(at + 1).filter(|_| is(option, "ids")).ok_or(CommandError::Syntax)?;
        let count = parse_i64(count).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
        let count = count.ok_or(CommandError::Text("ERR Number of IDs must be a positive integer"))?;
        if count > request.len() - at - 2 {
            return Err(CommandError::Text("ERR The `numids` parameter must match the number of arguments"));
        }
        (listed, at) = (Some((at + 2, count)), at + 2 + count);
    }
    let (first, count) = listed.ok_or(CommandError::Text("ERR IDS option is required"))?;
    let (key, group, mut packed) = (key(&request)?, has_group.then(|| request.arg(2)), Vec::new());
    let (ids, _) = ids::list(request.args(first).take(count), &mut packed);
    let references = references.unwrap_or(References::Keep);
    Ok(Action::operation(&XDelEx { key, group, references, ids, count: count as u64 }))
}

pub(super) fn xpending(request: Request<'_>) -> Parsed<'_> {
    let (key, group) = (key(&request)?, request.arg(2));
    let (min_idle_ms, at) = match request.len() {
        3 => return Ok(Action::operation(&XPendingSummary { key, group })),
        6..=9 if is(request.arg(3), "idle") => (at_least_zero(integer(request.arg(4))?), 5),
        6..=9 => (0, 3),
        _ => return Err(CommandError::Syntax),
    };
    let count = at_least_zero(integer(request.get(at + 2).ok_or(CommandError::Syntax)?)?);
    let (start, end) = (ids::start(request.arg(at))?, ids::end(request.arg(at + 1))?);
    Ok(Action::operation(&XPending {
        key,
        group,
        consumer: request.get(at + 3),
        min_idle_ms,
        start,
        end,
        count,
    }))
}

const CLAIM_DEFAULTS: Claim = Claim {
    min_idle_ms: 0,
    time: DeliveryTime::Idle(0),
    deliveries: None,
    force: false,
    just_id: false,
    last_id: Id::MIN,
};

/// Parses the minimum idle time of XCLAIM, and its options from argument `from` on.
fn claim_options(request: &Request<'_>, from: usize) -> Result<Claim, Vec<u8>> {
    let number = |value: &[u8], what: &str| {
        parse_i64(value).ok_or_else(|| format!("ERR Invalid {what} argument for XCLAIM").into_bytes())
    };
    let min_idle_ms = at_least_zero(number(request.arg(4), "min-idle-time")?);
    let (mut claim, mut arguments) = (Claim { min_idle_ms, ..CLAIM_DEFAULTS }, request.args(from));
    while let Some(option) = arguments.next() {
        if is(option, "force") {
            claim.force = true;
            continue;
        }
        if is(option, "justid") {
            claim.just_id = true;
            continue;
        }
        match arguments.next() {
            Some(value) if is(option, "idle") => {
                claim.time = DeliveryTime::Idle(number(value, "IDLE option")?)
            }
            Some(value) if is(option, "time") => claim.time = DeliveryTime::At(number(value, "TIME option")?),
            Some(value) if is(option, "retrycount") => {
                claim.deliveries = u64::try_from(number(value, "RETRYCOUNT option")?).ok();
            }
            Some(value) if is(option, "lastid") => claim.last_id = ids::exact(value).ok_or(Id::INVALID)?,
            _ => return Err([b"ERR Unrecognized XCLAIM option '", text(option), b"'"].concat()),
        }
    }
    Ok(claim)
}

pub(super) fn xclaim(request: Request<'_>) -> Parsed<'_> {
    let (key, group, consumer) = (key(&request)?, request.arg(2), new_name(request.arg(3))?);
    let mut packed = Vec::new();
    let (ids, _) = ids::list(request.args(5), &mut packed);
    let options = claim_options(&request, 5 + ids.count() as usize);
    let (claim, error) = options.map_or_else(|error| (CLAIM_DEFAULTS, Some(error)), |claim| (claim, None));
    Ok(Action::operation(&XClaim { key, group, consumer, ids, claim, error: error.as_deref() }))
}

pub(super) fn xautoclaim(request: Request<'_>) -> Parsed<'_> {
    let min_idle_ms = parse_i64(request.arg(4)).map(at_least_zero);
    let min_idle_ms =
        min_idle_ms.ok_or(CommandError::Text("ERR Invalid min-idle-time argument for XAUTOCLAIM"))?;
    let start = ids::start(request.arg(5))?;
    let (mut count, mut just_id, mut arguments) = (AUTOCLAIM_COUNT_DEFAULT, false, request.args(6));
    while let Some(option) = arguments.next() {
        if is(option, "justid") {
            just_id = true;
            continue;
        }
        let value = arguments.next().filter(|_| is(option, "count")).ok_or(CommandError::Syntax)?;
        let value = parse_i64(value).filter(|count| (1..=AUTOCLAIM_COUNT_MAX).contains(count));
        count = value.ok_or(CommandError::Text("ERR COUNT must be > 0"))?.cast_unsigned();
    }
    let (key, group, consumer) = (key(&request)?, request.arg(2), new_name(request.arg(3))?);
    Ok(Action::operation(&XAutoClaim { key, group, consumer, min_idle_ms, start, count, just_id }))
}
