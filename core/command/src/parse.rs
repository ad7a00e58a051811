//! Parses the arguments of a request into an [`Action`].
//!
//! The parser rejects every error that it can detect without reading stored data.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::Key;
use pinion_state::limits::{KEY_BYTES_MAX, PATTERN_BYTES_MAX};

use super::family::sort;
use super::later::later;
use super::lookup::{CommandId, lookup};
use super::{Action, CommandError, Spec};
use crate::acl::Identity;

/// What the parser of a command returns.
pub(super) type Parsed<'a> = Result<Action<'a>, CommandError<'a>>;

/// What a request asks for, and which command it is, or why it is refused. The checks are made in the order of the oracle:
/// there is such a command, it has as many arguments, the client may run commands, and this one with these keys, its
/// arguments make sense.
#[inline(always)]
pub fn resolve<'a>(
    request: Request<'a>,
    identity: &Identity,
) -> Result<(CommandId, Action<'a>), CommandError<'a>> {
    let (id, spec) = find(request)?;
    if !spec.takes(request.len()) {
        return Err(CommandError::Arity(spec.name));
    }
    if !identity.is_authenticated() && !spec.has_flag("no_auth") {
        return Err(CommandError::NoAuth);
    }
    if !identity.is_unrestricted() {
        let denied = |denied| CommandError::NoPermission(spec.name, denied);
        identity.user().check(id, spec, &request).map_err(denied)?;
        if matches!(spec.name, "sort" | "sort_ro") {
            return Ok((id, sort::parse(request, identity.user().may_read_all_keys(id, spec, &request))?));
        }
    }
    Ok((id, (spec.parse)(request)?))
}

/// The command of a request, and its row: that of the subcommand, where one is named.
#[inline(always)]
pub fn find<'a>(request: Request<'a>) -> Result<(CommandId, &'static Spec), CommandError<'a>> {
    let Some(id) = lookup(request.name()) else { return Err(unknown(request)) };
    let spec = id.spec();
    if spec.subcommands.is_empty() || request.len() == 1 {
        return Ok((id, spec));
    }
    let name = request.arg(1);
    // The name of a subcommand is that of its command, `|` and its own.
    let is_named = |sub: &&Spec| sub.name.as_bytes()[spec.name.len() + 1..].eq_ignore_ascii_case(name);
    let found = spec.subcommands.iter().find(is_named);
    Ok((id, found.ok_or(CommandError::UnknownSubcommand(request))?))
}

#[cold]
fn unknown(request: Request<'_>) -> CommandError<'_> {
    let name = request.name();
    if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
        CommandError::Http
    } else {
        later(name).map_or(CommandError::UnknownCommand(request), CommandError::Later)
    }
}

/// Argument 1 as a key.
#[inline]
pub(super) fn key<'a>(request: &Request<'a>) -> Result<Key<'a>, CommandError<'a>> {
    key_at(request, 1)
}

/// Argument `index` as a key.
#[inline]
pub(super) fn key_at<'a>(request: &Request<'a>, index: usize) -> Result<Key<'a>, CommandError<'a>> {
    let bytes = request.arg(index);
    if bytes.len() > KEY_BYTES_MAX {
        return Err(CommandError::KeyTooLong);
    }
    Ok(Key::new(bytes))
}

/// A pattern, if it is not too long.
pub(super) fn pattern(bytes: &[u8]) -> Result<&[u8], CommandError<'static>> {
    if bytes.len() > PATTERN_BYTES_MAX { Err(CommandError::PatternTooLong) } else { Ok(bytes) }
}

pub(super) fn integer<'a>(bytes: &[u8]) -> Result<i64, CommandError<'a>> {
    parse_i64(bytes).ok_or(CommandError::NotAnInteger)
}

pub(super) fn is(option: &[u8], name: &str) -> bool {
    option.eq_ignore_ascii_case(name.as_bytes())
}

/// Names that one request may ask about: each is looked for among all there are.
const NAMES_MAX: usize = 256;

/// The names behind a subcommand, if they are not too many.
///
/// # Errors
/// When they are.
pub fn few_names<'a>(
    request: &Request<'a>,
) -> Result<impl ExactSizeIterator<Item = &'a [u8]> + use<'a>, CommandError<'a>> {
    let names = request.args(request.len().min(2));
    let few = names.len() <= NAMES_MAX;
    few.then_some(names).ok_or(CommandError::Text("ERR too many names: ask for 256 at a time"))
}

#[cfg(test)]
mod tests;
