//! Decides whether a command can exceed a size limit.
//!
//! A command that cannot is *bounded*. Its pipeline may log further writes before its result is known. Some commands
//! are bounded whatever their keys hold. Others are bounded while the [forecast](pinion_cluster::exchange::forecast)
//! shows that their keys are small.

use pinion_cluster::exchange::forecast::{Effect, Forecast};
use pinion_command::{Action, Class, CommandId, KeyedKind, Label};
use pinion_protocol::resp::Request;
use pinion_state::operation::Supply;

use super::order::{BATCHED_BYTES_MAX, written_bytes};
use crate::connection::conn::takes::is_take;

/// A request within both bounds is far below the limit on written bytes.
const SMALL_ARGUMENTS: usize = 16;
pub(super) const SMALL_BYTES: usize = 1 << 20;

/// Commands whose [`cost`] stays below this sum write at most half of the limit, and return at most a quarter.
pub(super) const COST_MAX: u64 = 16 << 20;
/// What an element row counts toward the write limit, besides its key and its element.
const ROW_BYTES: u64 = 64;

/// Whether an action is a write that a round can hold.
#[inline(always)]
pub(super) fn fits_round(action: &Action<'_>) -> bool {
    match action {
        Action::Write(_) => true,
        Action::Keyed(keyed) => matches!(keyed.kind, KeyedKind::Del | KeyedKind::MSet | KeyedKind::MSetNx),
        Action::BitField(field) => field.writes,
        Action::Operation(operation) => {
            let operation = operation.as_operation();
            operation.writes()
                && !(operation.can_run_in_steps() || operation.swaps_databases() || operation.has_pattern())
        }
        _ => false,
    }
}

/// Whether a read can be logged. It has one key, and its reply can be streamed because it begins with its length.
#[inline]
pub(super) fn is_loggable_read(command: CommandId, action: &Action<'_>) -> bool {
    match action {
        Action::Read(read) => command.has(Class::CHEAP) || read.is_streamable(),
        Action::Operation(operation) if !command.has(Class::WRITES) => {
            let operation = operation.as_operation();
            !operation.writes()
                && operation.only_key().is_some()
                && (command.has(Class::CHEAP) || operation.as_read().is_streamable())
        }
        _ => false,
    }
}

/// Whether the request of a write shows that it cannot exceed a size limit.
#[inline(always)]
pub(super) fn is_bounded(
    command: CommandId,
    action: &Action<'_>,
    request: &Request<'_>,
    bytes: usize,
) -> bool {
    let is_small = request.len() <= SMALL_ARGUMENTS && bytes <= SMALL_BYTES;
    let has_bounded_work = match action {
        Action::Operation(operation) if command.has(Class::BOUNDED) => {
            request.len() == 2
                || !command.has(Class::POPS)
                || operation.as_operation().supply() != Supply::Other
        }
        Action::Operation(_) => is_bounded_subcommand(command, request),
        // Each field may rewrite another piece of the string.
        Action::BitField(_) => is_small,
        // A string may be longer than the longest reply.
        _ => !is_take(command, action) && !command.has(Class::COPIES),
    };
    has_bounded_work && (is_small || written_bytes(command, request) <= BATCHED_BYTES_MAX)
}

#[inline(never)]
fn is_bounded_subcommand(command: CommandId, request: &Request<'_>) -> bool {
    !command.spec().subcommands.is_empty()
        && Label::of(command, request).spec().is_some_and(|spec| spec.class.has(Class::BOUNDED))
}

/// The most that a write with so many `bytes` of arguments can do to each of its keys.
#[inline(always)]
pub(super) fn effect(command: CommandId, request: &Request<'_>, bytes: usize, supply: Supply) -> Effect {
    match u16::try_from(request.len()) {
        // A request is far shorter than 4 GiB.
        Ok(elements) if command.has(Class::PROPORTIONAL) => Effect { bytes: bytes as u32, elements, supply },
        _ => Effect { bytes: u32::MAX, elements: 0, supply },
    }
}

/// What a [proportional](Class::PROPORTIONAL) command with so many arguments may cost on one key.
///
/// Each argument may name the largest element again. Reading it counts toward the limit on work, which is 16 times
/// that on a reply.
pub(super) const fn cost(
    forecast: &Forecast,
    key_bytes: usize,
    arguments: usize,
    returns_values: bool,
) -> u64 {
    // Escaping at most doubles a key.
    let row_bytes = (forecast.elements_max + 1) * (2 * key_bytes as u64 + ROW_BYTES);
    let named_bytes = forecast.bytes_max * arguments as u64;
    forecast.bytes_max + row_bytes + if returns_values { named_bytes } else { named_bytes / 16 }
}
