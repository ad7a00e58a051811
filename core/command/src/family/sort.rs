//! SORT and SORT_RO.

use pinion_protocol::resp::Request;
use pinion_state::operation::Sequence;
use pinion_state::operation::sort::{Order, Pattern, Sort, SortStore};

use crate::action::Action;
use crate::class::Class;
use crate::error::CommandError;
use crate::movable::{Begin, Extent, KeySpec, KeyUse, Movable};
use crate::parse::{Parsed, integer, is, key, key_at, pattern};
use crate::table::{EMPTY, Keys, Spec};

const COMPLEXITY: &str = "O(N log M) for N elements, of which M are returned or skipped by LIMIT";
const PATTERN_KEYS: KeySpec = KeySpec {
    flags: "RO access",
    notes: "The keys that BY and GET read depend on the elements",
    begin: Begin::Unknown,
    extent: Extent::Unknown,
};
const TARGET_KEY: KeySpec =
    KeySpec { flags: "OW update", notes: "STORE may be anywhere among the options", ..PATTERN_KEYS };

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "sort",
        class: Class::COPIES.and(Class::READS_COLLECTION),
        arity: -2,
        flags: "write denyoom movablekeys",
        categories: "@write @set @sortedset @list @slow @dangerous",
        keys: Keys::only("RO access"),
        movable: Some(Movable { specs: &[PATTERN_KEYS, TARGET_KEY], find: target }),
        group: "generic",
        since: "1.0.0",
        summary: "Orders a collection by its elements or by other keys, and can store the result",
        complexity: COMPLEXITY,
        parse: |request| parse(request, true),
        ..EMPTY
    },
    Spec {
        name: "sort_ro",
        class: Class::READS_COLLECTION,
        arity: -2,
        flags: "readonly movablekeys",
        categories: "@read @set @sortedset @list @slow @dangerous",
        keys: Keys::only("RO access"),
        movable: Some(Movable { specs: &[PATTERN_KEYS], find: |_| Vec::new() }),
        group: "generic",
        since: "7.0.0",
        summary: "Does the same as SORT, without STORE",
        complexity: COMPLEXITY,
        parse: |request| parse(request, true),
        ..EMPTY
    },
];

/// The index of each option. Permissions and the parser must agree on them. An option that lacks
/// its arguments comes with `false`.
fn options<'a>(request: &Request<'a>) -> impl Iterator<Item = (usize, bool)> + use<'a> {
    let (request, mut next) = (*request, 2);
    std::iter::from_fn(move || {
        let (at, option) = (next, request.get(next)?);
        let takes_one = ["by", "get", "store"].iter().any(|name| is(option, name));
        next += if is(option, "limit") { 3 } else { 1 + usize::from(takes_one) };
        Some((at, next <= request.len()))
    })
}

/// The key of the last STORE.
fn target(request: &Request<'_>) -> Vec<KeyUse> {
    let stores = options(request).filter(|&(at, is_whole)| is_whole && is(request.arg(at), "store"));
    stores.last().map(|(at, _)| (at + 1, TARGET_KEY.flags)).into_iter().collect()
}

/// Parses SORT or SORT_RO. Patterns need a user that `may_read_all_keys`.
pub(crate) fn parse(request: Request<'_>, may_read_all_keys: bool) -> Parsed<'_> {
    parse_for(request, may_read_all_keys, false)
}

/// Parses a permitted SORT or SORT_RO of a script. As in Redis, a script never sees the arbitrary order of a set.
///
/// # Errors
/// If the arguments are invalid.
pub fn sort_in_script(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    parse_for(request, true, true)
}

fn parse_for(request: Request<'_>, may_read_all_keys: bool, is_in_script: bool) -> Parsed<'_> {
    // These errors discard a transaction. Otherwise its keys would go unchecked if the user gained
    // the permission before EXEC.
    let allow = |denial| may_read_all_keys.then_some(()).ok_or(CommandError::Unsupported(denial));
    let mut order =
        Order { sorts: true, by: None, is_alpha: false, is_descending: false, offset: 0, count: u64::MAX };
    let (mut gets, mut target) = (Vec::new(), None);
    for (at, is_whole) in options(&request) {
        match request.arg(at) {
            _ if !is_whole => return Err(CommandError::Syntax),
            option if is(option, "asc") => order.is_descending = false,
            option if is(option, "desc") => order.is_descending = true,
            option if is(option, "alpha") => order.is_alpha = true,
            option if is(option, "limit") => {
                order.offset = u64::try_from(integer(request.arg(at + 1))?).unwrap_or(0);
                order.count = u64::try_from(integer(request.arg(at + 2))?).unwrap_or(u64::MAX);
            }
            option if is(option, "store") && is(request.name(), "sort") => {
                target = Some(key_at(&request, at + 1)?)
            }
            option if is(option, "by") => {
                let by = Pattern(pattern(request.arg(at + 1))?);
                if by.reads_keys() {
                    allow("ERR BY option of SORT denied due to insufficient ACL permissions.")?;
                }
                order.sorts &= by.reads_keys();
                order.by = order.sorts.then_some(by);
            }
            option if is(option, "get") => {
                allow("ERR GET option of SORT denied due to insufficient ACL permissions.")?;
                gets.push(Pattern(pattern(request.arg(at + 1))?));
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    order.is_alpha |= is_in_script && !order.sorts;
    let (key, buffer) = (key(&request)?, &mut Vec::new());
    let gets = Sequence::pack(gets, buffer);
    Ok(match target {
        Some(target) => Action::operation(&SortStore { key, order, gets, target }),
        None => Action::operation(&Sort { key, order, gets }),
    })
}
