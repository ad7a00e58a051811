//! Parsers of XREAD and XREADGROUP.

use std::ops::Range;

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::operation::Sequence;
use pinion_state::operation::blocking::{BXRead, BXReadGroup, BXReadLast};
use pinion_state::operation::stream::{Sources, XRead, XReadGroup, XReadLast};

use super::entries::{at_least_zero, or_unlimited};
use super::groups::new_name;
use super::ids;
use crate::action::Action;
use crate::blocking::Awaited;
use crate::error::CommandError;
use crate::movable::KeyUse;
use crate::parse::{Parsed, integer, is, key_at};

pub(super) const KEY_FLAGS: &str = "RO access";

/// The options of XREAD and XREADGROUP.
struct ReadOptions<'a> {
    /// The most entries of each stream.
    count: u64,
    /// BLOCK. A timeout of 0 has no end.
    block_ms: Option<u64>,
    /// The names of the group and of the consumer.
    group: Option<(&'a [u8], &'a [u8])>,
    no_ack: bool,
    /// The indexes of the keys. As many ids follow them.
    keys: Range<usize>,
}

impl<'a> ReadOptions<'a> {
    fn parse(request: &Request<'a>, has_group: bool) -> Result<Self, CommandError<'a>> {
        let (mut count, mut block_ms, mut group, mut no_ack, mut at) = (u64::MAX, None, None, false, 1);
        let refuse = |text| Err(CommandError::Text(text));
        loop {
            let option = request.get(at).ok_or(CommandError::Syntax)?;
            let following = request.len() - at - 1;
            if is(option, "block") && following > 0 {
                let timeout = parse_i64(request.arg(at + 1))
                    .ok_or(CommandError::Text("ERR timeout is not an integer or out of range"))?;
                let timeout =
                    u64::try_from(timeout).map_err(|_| CommandError::Text("ERR timeout is negative"))?;
                (block_ms, at) = (Some(timeout), at + 2);
            } else if is(option, "count") && following > 0 {
                (count, at) = (or_unlimited(at_least_zero(integer(request.arg(at + 1))?)), at + 2);
            } else if is(option, "streams") && following > 0 {
                if !following.is_multiple_of(2) {
                    return refuse(match has_group {
                        true => {
                            "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified."
                        }
                        false => {
                            "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified."
                        }
                    });
                }
                return Ok(Self { count, block_ms, group, no_ack, keys: at + 1..at + 1 + following / 2 });
            } else if is(option, "group") && following > 1 {
                if !has_group {
                    return refuse(
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                    );
                }
                (group, at) = (Some((request.arg(at + 1), request.arg(at + 2))), at + 3);
            } else if is(option, "noack") {
                if !has_group {
                    return refuse(
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                    );
                }
                (no_ack, at) = (true, at + 1);
            } else {
                return Err(CommandError::Syntax);
            }
        }
    }

    fn sources(
        &self,
        request: &Request<'a>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<Sources<'a>, CommandError<'static>> {
        let source = |at| Ok((key_at(request, at)?, ids::position(request.arg(at + self.keys.len()))));
        let sources: Result<Vec<_>, CommandError<'a>> = self.keys.clone().map(source).collect();
        Ok(Sequence::pack(sources.map_err(|_| CommandError::KeyTooLong)?, buffer))
    }
}

/// Finds the keys after STREAMS. A group or a consumer may have that name too, so the options are skipped.
pub(super) fn keys(request: &Request<'_>) -> Vec<KeyUse> {
    let keys_after =
        |at: usize| (at + 1..=at + (request.len() - at - 1) / 2).map(|at| (at, KEY_FLAGS)).collect();
    let mut at = 1;
    while let Some(option) = request.get(at) {
        let following = request.len() - at - 1;
        at += match option {
            _ if is(option, "streams") && following.is_multiple_of(2) => {
                return keys_after(at);
            }
            _ if is(option, "noack") => 1,
            _ if is(option, "block") || is(option, "count") => 2,
            _ if is(option, "group") => 3,
            _ => break,
        };
    }
    // The request is malformed. Redis still checks the keys that its key specification finds.
    let from = if is(request.name(), "xread") { 1 } else { 4 };
    (from..request.len()).find(|at| is(request.arg(*at), "streams")).map_or_else(Vec::new, keys_after)
}

pub(super) fn xread(request: Request<'_>) -> Parsed<'_> {
    let (options, mut packed) = (ReadOptions::parse(&request, false)?, Vec::new());
    let (sources, count) = (options.sources(&request, &mut packed)?, options.count);
    let given = || request.args(options.keys.end);
    if given().any(|id| id == b"+") {
        let sources =
            sources.iter().zip(given()).map(|((key, position), id)| (key, (id != b"+").then_some(position)));
        let mut packed = Vec::new();
        let sources = Sequence::pack(sources, &mut packed);
        return Ok(match options.block_ms {
            None => Action::operation(&XReadLast { sources, count }),
            Some(millis) => Action::blocking(
                &request,
                &BXReadLast { sources, count },
                Awaited::Entries,
                sources.count(),
                millis,
            ),
        });
    }
    Ok(match options.block_ms {
        None => Action::operation(&XRead { sources, count }),
        Some(millis) => Action::blocking(
            &request,
            &BXRead { sources, count, is_retry: false },
            Awaited::Entries,
            sources.count(),
            millis,
        ),
    })
}

pub(super) fn xreadgroup(request: Request<'_>) -> Parsed<'_> {
    let (options, mut packed) = (ReadOptions::parse(&request, true)?, Vec::new());
    let ReadOptions { count, group, no_ack, .. } = options;
    let (group, consumer) = group.ok_or(CommandError::Text("ERR Missing GROUP option for XREADGROUP"))?;
    let (sources, consumer) = (options.sources(&request, &mut packed)?, new_name(consumer)?);
    Ok(match options.block_ms {
        None => Action::operation(&XReadGroup { sources, group, consumer, count, no_ack }),
        Some(millis) => {
            let attempt = BXReadGroup { sources, group, consumer, count, no_ack, is_retry: false };
            Action::blocking(
                &request,
                &attempt,
                Awaited::GroupEntries(group.to_vec()),
                sources.count(),
                millis,
            )
        }
    })
}
