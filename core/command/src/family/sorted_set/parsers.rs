//! The parsers of the sorted set commands.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::Key;
use pinion_state::operation::Sequence;
use pinion_state::operation::sorted_set::{
    Aggregate, Combination, Limit, Span, ZAdd, ZCombine, ZCombineStore, ZCount, ZInterCard, ZMPop, ZMScore,
    ZPop, ZRandMember, ZRange, ZRangeStore, ZRank, ZRankWithScore, ZRefuse, ZRem, ZRemRange, ZScan, add,
    parse_score, parse_score_bound,
};

use crate::action::Action;
use crate::error::CommandError;
use crate::family::generic::{INVALID_CURSOR, ScanOptions, Scanned, scan_cursor};
use crate::parse::{Parsed, integer, is, key, key_at};
use crate::verdict::{Absent, Verdict};

pub const SYNTAX: &str = "ERR syntax error";
pub const NOT_A_FLOAT: &str = "ERR value is not a valid float";
pub const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";

/// Parses an integer of at least `min`. Any other text gets `error`.
fn at_least(text: &[u8], min: u64, error: &'static str) -> Result<u64, &'static str> {
    parse_i64(text).and_then(|number| u64::try_from(number).ok()).filter(|&number| number >= min).ok_or(error)
}

/// ZADD and ZINCRBY. As in Redis, both look for options before the first score.
pub fn add_members(request: Request<'_>, mut options: u8) -> Parsed<'_> {
    const KNOWN: [(&str, u8); 6] = [
        ("nx", add::NX),
        ("xx", add::XX),
        ("gt", add::GT),
        ("lt", add::LT),
        ("ch", add::CH),
        ("incr", add::INCR),
    ];
    let mut first = 2;
    while let Some((_, option)) =
        request.get(first).and_then(|word| KNOWN.iter().find(|(name, _)| is(word, name)))
    {
        (options, first) = (options | option, first + 1);
    }
    let (rest, several_of) = (request.len() - first, |some: u8| (options & some).count_ones() > 1);
    if rest == 0 || !rest.is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    if several_of(add::NX | add::XX) {
        return Err(CommandError::Text("ERR XX and NX options at the same time are not compatible"));
    }
    if several_of(add::NX | add::GT | add::LT) {
        return Err(CommandError::Text("ERR GT, LT, and/or NX options at the same time are not compatible"));
    }
    if options & add::INCR != 0 && rest > 2 {
        return Err(CommandError::Text("ERR INCR option supports a single increment-element pair"));
    }
    let mut entries = Vec::with_capacity(rest / 2);
    for at in (first..request.len()).step_by(2) {
        let score = parse_score(request.arg(at)).ok_or(CommandError::Text(NOT_A_FLOAT))?;
        entries.push((score, request.arg(at + 1)));
    }
    let mut packed = Vec::new();
    Ok(Action::operation(&ZAdd {
        key: key(&request)?,
        options,
        entries: Sequence::pack(entries, &mut packed),
    }))
}

pub fn zrem(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::operation(&ZRem {
        key: key(&request)?,
        members: Sequence::pack(request.args(2), &mut Vec::new()),
    }))
}

pub fn zmscore(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::operation(&ZMScore {
        key: key(&request)?,
        members: Sequence::pack(request.args(2), &mut Vec::new()),
    }))
}

pub fn zrank(request: Request<'_>, is_reverse: bool) -> Parsed<'_> {
    let (key, member) = (key(&request)?, request.arg(2));
    match request.len() {
        3 => Ok(Action::operation(&ZRank { key, member, is_reverse })),
        4 if is(request.arg(3), "withscore") => {
            Ok(Action::operation(&ZRankWithScore { key, member, is_reverse }))
        }
        4 => Err(CommandError::Syntax),
        _ => Err(CommandError::Arity(if is_reverse { "zrevrank" } else { "zrank" })),
    }
}

pub fn zpop(request: Request<'_>, is_max: bool) -> Parsed<'_> {
    if request.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = request.get(2).map(|count| at_least(count, 0, "ERR value is out of range, must be positive"));
    let count = count.transpose().map_err(CommandError::Text)?;
    Ok(Action::operation(&ZPop { key: key(&request)?, is_max, count }))
}

/// Parses the arguments of ZMPOP and BZMPOP from the number of keys, argument `first`, on.
pub fn zmpop<'a: 'p, 'p>(
    request: &Request<'a>,
    first: usize,
    packed: &'p mut Vec<u8>,
) -> Result<ZMPop<'p>, CommandError<'a>> {
    let keys = at_least(request.arg(first), 1, "ERR numkeys should be greater than 0")
        .map_err(CommandError::Text)?;
    let end = first + 1 + keys.min(request.len() as u64) as usize;
    let side =
        request.get(end).filter(|side| is(side, "min") || is(side, "max")).ok_or(CommandError::Syntax)?;
    let count = match (request.get(end + 1), request.get(end + 2)) {
        (None, _) => 1,
        (Some(option), Some(count)) if is(option, "count") => {
            at_least(count, 1, "ERR count should be greater than 0").map_err(CommandError::Text)?
        }
        _ => return Err(CommandError::Syntax),
    };
    if request.len() > end + 3 {
        return Err(CommandError::Syntax);
    }
    let keys = (first + 1..end).map(|at| key_at(request, at)).collect::<Result<Vec<Key<'p>>, _>>()?;
    Ok(ZMPop { keys: Sequence::pack(keys, packed), is_max: is(side, "max"), count: Some(count) })
}

/// What the ends of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum By {
    Rank,
    Score,
    Lex,
}

fn span<'a>(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Span<'a>, CommandError<'a>> {
    let is_lex = |end: &[u8]| matches!(end, [b'[' | b'(', ..] | [b'+' | b'-'] | [b'+' | b'-', 0, ..]);
    match by {
        By::Rank => Ok(Span::Ranks((integer(min)?, integer(max)?))),
        By::Score => {
            let ends = parse_score_bound(min).zip(parse_score_bound(max));
            ends.map(Span::Scores).ok_or(CommandError::Text("ERR min or max is not a float"))
        }
        By::Lex if is_lex(min) && is_lex(max) => Ok(Span::Members((min, max))),
        By::Lex => Err(CommandError::Text("ERR min or max not valid string range item")),
    }
}

pub fn zcount(request: Request<'_>, by: By) -> Parsed<'_> {
    Ok(Action::operation(&ZCount { key: key(&request)?, span: span(by, request.arg(2), request.arg(3))? }))
}

pub fn zremrange(request: Request<'_>, by: By) -> Parsed<'_> {
    Ok(Action::operation(&ZRemRange { key: key(&request)?, span: span(by, request.arg(2), request.arg(3))? }))
}

/// Parses a range command from its source key, argument `first`, on. The older commands have a
/// `fixed` kind of range and direction.
fn range<'a>(
    request: &Request<'a>,
    first: usize,
    fixed: Option<(By, bool)>,
) -> Result<ZRange<'a>, CommandError<'a>> {
    let ((mut by, mut is_reverse), stores) = (fixed.unzip(), first > 1);
    let (mut limit, mut with_scores): (Limit, _) = (None, false);
    let mut options = request.args(first + 3);
    while let Some(option) = options.next() {
        if !stores && is(option, "withscores") {
            with_scores = true;
        } else if is(option, "limit") {
            let (offset, count) = options.next().zip(options.next()).ok_or(CommandError::Syntax)?;
            limit = Some((integer(offset)?, integer(count)?));
        } else if is_reverse.is_none() && is(option, "rev") {
            is_reverse = Some(true);
        } else if by.is_none() && (is(option, "byscore") || is(option, "bylex")) {
            by = Some(if is(option, "bylex") { By::Lex } else { By::Score });
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let (by, is_reverse) = (by.unwrap_or(By::Rank), is_reverse.unwrap_or(false));
    // A range of ranks ignores a limit whose count is -1.
    if by == By::Rank && limit.take().is_some_and(|(_, count)| count != -1) {
        let text = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
        return Err(CommandError::Text(text));
    }
    if by == By::Lex && with_scores {
        return Err(CommandError::Text(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    let (from, to) = (request.arg(first + 1), request.arg(first + 2));
    let span = if is_reverse && by != By::Rank { span(by, to, from) } else { span(by, from, to) }?;
    Ok(ZRange { key: key_at(request, first)?, span, is_reverse, limit, with_scores })
}

pub fn zrange(request: Request<'_>, fixed: Option<(By, bool)>) -> Parsed<'_> {
    Ok(Action::operation(&range(&request, 1, fixed)?))
}

pub fn zrangestore(request: Request<'_>) -> Parsed<'_> {
    let destination = key(&request)?;
    let ZRange { key, span, is_reverse, limit, .. } = range(&request, 2, None)?;
    Ok(Action::operation(&ZRangeStore { destination, key, span, is_reverse, limit }))
}

pub fn zscan(request: Request<'_>) -> Parsed<'_> {
    let (key, cursor) = (key(&request)?, scan_cursor(request.arg(2)).ok_or(INVALID_CURSOR)?);
    Ok(match ScanOptions::parse(&request, 3, Scanned::Members) {
        Ok(ScanOptions { count, pattern, .. }) => {
            Action::operation(&ZScan { key, cursor, count: count.into(), pattern })
        }
        // Redis looks at the options only if the key holds a sorted set.
        Err(present) => Verdict { present, absent: Absent::EmptyPage }.on(key),
    })
}

pub fn zrandmember(request: Request<'_>) -> Parsed<'_> {
    let (count, with_scores) = crate::family::hash::sample_options(&request, "withscores")?;
    Ok(Action::operation(&ZRandMember { key: key(&request)?, count, with_scores }))
}

/// What a command does with a combination of sets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Reply,
    Store,
    Count,
}

struct Combining<'a> {
    inputs: Vec<(Key<'a>, f64)>,
    combination: Combination,
    with_scores: bool,
    limit: u64,
}

impl Combining<'_> {
    fn parse_options<'o>(
        &mut self,
        mut options: impl ExactSizeIterator<Item = &'o [u8]>,
        output: Output,
    ) -> Result<(), &'static str> {
        let has_weights = self.combination != Combination::Difference && output != Output::Count;
        while let Some(option) = options.next() {
            if has_weights && is(option, "weights") && options.len() >= self.inputs.len() {
                for ((_, weight), text) in self.inputs.iter_mut().zip(&mut options) {
                    *weight = parse_score(text).ok_or("ERR weight value is not a float")?;
                }
            } else if has_weights
                && is(option, "aggregate")
                && let Combination::Union(aggregate) | Combination::Intersection(aggregate) =
                    &mut self.combination
            {
                *aggregate = match options.next() {
                    Some(name) if is(name, "sum") => Aggregate::Sum,
                    Some(name) if is(name, "min") => Aggregate::Min,
                    Some(name) if is(name, "max") => Aggregate::Max,
                    _ => return Err(SYNTAX),
                };
            } else if output == Output::Reply && is(option, "withscores") {
                self.with_scores = true;
            } else if output == Output::Count && is(option, "limit") {
                self.limit = at_least(options.next().ok_or(SYNTAX)?, 0, "ERR LIMIT can't be negative")?;
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(())
    }
}

pub fn combine(request: Request<'_>, combination: Combination, output: Output) -> Parsed<'_> {
    let first = if output == Output::Store { 3 } else { 2 };
    let count = integer(request.arg(first - 1))?;
    if count < 1 {
        let name = crate::parse::find(request)?.1.name.as_bytes();
        return Err(CommandError::Quoting("ERR at least 1 input key is needed for '", name, "' command"));
    }
    if count > (request.len() - first) as i64 {
        return Err(CommandError::Syntax);
    }
    let end = first + count as usize;
    let inputs =
        (first..end).map(|at| key_at(&request, at).map(|key| (key, 1.0))).collect::<Result<_, _>>()?;
    let mut combining = Combining { inputs, combination, with_scores: false, limit: 0 };
    let parsed = combining.parse_options(request.args(end), output);
    let (Combining { inputs, combination, with_scores, limit }, mut packed) = (combining, Vec::new());
    let inputs = Sequence::pack(inputs, &mut packed);
    Ok(match (parsed, output) {
        // Redis checks the types of the inputs before it looks at the options.
        (Err(error), _) => Action::operation(&ZRefuse { inputs, error: error.as_bytes() }),
        (_, Output::Reply) => Action::operation(&ZCombine { inputs, combination, with_scores }),
        (_, Output::Store) => {
            Action::operation(&ZCombineStore { destination: key(&request)?, inputs, combination })
        }
        (_, Output::Count) => Action::operation(&ZInterCard { inputs, limit }),
    })
}
