//! Intersection, union and difference.
//!
//! The entry rows of all large sets are in one order. A union merges them. An intersection or a
//! difference reads one set in that order and looks up a [window](Window) of members at a time in the
//! others, so successive lookups reach the same blocks.

use std::collections::BTreeMap;

use super::integers::INTEGERS_MAX;
use super::storage::{MEMBER_OVERHEAD_BYTES, SHORT_BYTES_MAX};
use super::{SCombine, SInterCard, SStore, Set};
use crate::command::execute::number::parse_int;
use crate::command::operation::dictionary::{
    Entries, PREFIX_BYTES, Window, inconsistent, is_long, position_of,
};
use crate::command::operation::{Argument, Piece, Sequence};
use crate::command::tx::{Class, Done, Need, Stop, Tx};
use crate::encoding::part::Part;
use crate::limits::OFFLOAD_BYTES_MIN;
use crate::{Key, Malformed, ReplyError};

/// The most memory that one command holds for its input sets.
const INPUT_BYTES_MAX: usize = 64 << 20;

/// How sets are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// The members of all sets.
    Intersection = 0,
    /// The members of any set.
    Union = 1,
    /// The members of the first set that no other set has.
    Difference = 2,
}

impl<'a> Argument<'a> for Operator {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let all = [Self::Intersection, Self::Union, Self::Difference];
        all.get(usize::from(u8::take(input)?)).copied().ok_or(Malformed)
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(Piece::Name(["Intersection", "Union", "Difference"][*self as usize]));
    }
}

/// Distinct members that wait until the sets that they come from have been read.
#[derive(Default)]
pub(super) struct Pending {
    packed: Vec<u8>,
    /// At most the bytes that the members count towards the write limit in a large set.
    written_bytes: usize,
}

impl Pending {
    pub fn push(&mut self, tx: &mut Tx, member: &[u8]) -> Done {
        self.written_bytes +=
            member.len() + member.len().min(PREFIX_BYTES) + 2 * tx.limits().row_overhead_bytes;
        if self.written_bytes > tx.limits().written_bytes_max {
            return Err(Stop::Limit(ReplyError::TransactionTooLarge));
        }
        member.put(&mut self.packed);
        tx.reserve(size_of::<u32>() + member.len())
    }

    /// Adds the members to an empty set.
    pub async fn add_to(self, tx: &mut Tx, set: &mut Set<'_>) -> Done {
        let mut rest = &self.packed[..];
        while let Ok(member) = <&[u8]>::take(&mut rest) {
            tx.pace().await?;
            tx.pace_member(member).await?;
            set.add(tx, member)?;
        }
        Ok(())
    }
}

/// The memory that a command holds for its input sets.
#[derive(Default)]
struct Held(usize);

impl Held {
    fn grow(&mut self, tx: &mut Tx, bytes: usize) -> Done {
        self.0 += bytes;
        if self.0 > INPUT_BYTES_MAX {
            Err(Stop::Limit(ReplyError::TransactionTooLarge))
        } else {
            tx.reserve(bytes)
        }
    }
}

/// Receives each member of a result once, and returns whether it wants more.
type Sink<'s> = &'s mut dyn FnMut(&mut Tx, &[u8]) -> Done<bool>;

async fn combine(
    tx: &mut Tx,
    operator: Operator,
    keys: Sequence<'_, Key<'_>>,
    (sink, window_max): (Sink<'_>, usize),
) -> Done {
    let (mut sets, mut held) = (Vec::new(), Held::default());
    let mut shortest = 0;
    for key in keys.iter() {
        let set = Set::open(tx, key).await?;
        held.grow(tx, set.held_bytes())?;
        sets.push(set);
        if sets[sets.len() - 1].len() < sets[shortest].len() {
            shortest = sets.len() - 1;
        }
    }
    match operator {
        _ if sets.is_empty() => Ok(()),
        Operator::Union => merge(tx, &sets, held, sink).await,
        Operator::Intersection => {
            filter(tx, (&sets.swap_remove(shortest), &sets), true, (sink, window_max)).await
        }
        Operator::Difference => filter(tx, (&sets[0], &sets[1..]), false, (sink, window_max)).await,
    }
}

/// Passes on the members of `first` that are in all of the others, or in none of them. It looks up `window_max` at a time.
async fn filter(
    tx: &mut Tx,
    (first, others): (&Set<'_>, &[Set<'_>]),
    in_all: bool,
    (sink, window_max): (Sink<'_>, usize),
) -> Done {
    // A short set keeps the order of its members.
    let mut members = if first.is_short() { first.members(tx)? } else { first.entries(tx, 0)?.into() };
    let (mut window, mut keeps, mut has_more) = (Window::default(), Vec::new(), true);
    while has_more {
        has_more = members.refill(tx, &mut window, window_max).await?;
        for other in others {
            let mut note = |_: &mut Tx, is_member| {
                keeps.push(is_member == in_all);
                Ok(())
            };
            other.look_up(tx, &window, &mut note).await?;
            window.retain(keeps.drain(..));
        }
        for (member, _) in window.iter() {
            if !sink(tx, member)? {
                return Ok(());
            }
        }
        tx.spill_if_due().await?;
    }
    Ok(())
}

/// Names of members in the order of positions, each with the streams that have reached it.
type Frontier = BTreeMap<(u64, Vec<u8>), Vec<usize>>;

async fn advance(tx: &mut Tx, streams: &mut [Entries<'_>], stream: usize, frontier: &mut Frontier) -> Done {
    if let Some(entry) = streams[stream].next_named(tx).await? {
        frontier.entry((entry.position, entry.field)).or_default().push(stream);
    }
    Ok(())
}

/// Adds a member of a short set to the frontier. Returns the memory that it adds.
fn enter(frontier: &mut Frontier, member: Vec<u8>) -> isize {
    let (bytes, before) = (member.len() + MEMBER_OVERHEAD_BYTES, frontier.len());
    frontier.entry((position_of(&member), member)).or_default();
    ((frontier.len() - before) * bytes).cast_signed()
}

/// Reads a long member from the first set that has it.
async fn long_member(tx: &mut Tx, sets: &[Set<'_>], name: &[u8]) -> Done<Vec<u8>> {
    for set in sets {
        if let Some(member) = set.find_named(tx, name).await? {
            return Ok(member);
        }
    }
    Err(inconsistent())
}

/// Passes on the union. Short sets enter the frontier whole, and the others one member at a time.
async fn merge(tx: &mut Tx, sets: &[Set<'_>], mut held: Held, sink: Sink<'_>) -> Done {
    let (mut frontier, mut streams, mut backlog) =
        (Frontier::new(), Vec::new(), tx.backlog(OFFLOAD_BYTES_MIN));
    for set in sets.iter().filter(|set| set.is_short()) {
        let mut members = set.members(tx)?;
        while let Some(member) = members.next_name(tx).await? {
            tx.pace().await?;
            let (bytes, room_bytes) = (member.len() + MEMBER_OVERHEAD_BYTES, INPUT_BYTES_MAX - held.0);
            let growth = backlog.add(tx, (&mut frontier, room_bytes), (member, bytes), enter).await?;
            held.grow(tx, growth.cast_unsigned())?;
        }
    }
    let growth = backlog.finish(tx, &mut frontier, enter).await?;
    held.grow(tx, growth.cast_unsigned())?;
    for set in sets.iter().filter(|set| !set.is_short()) {
        held.grow(tx, SHORT_BYTES_MAX as usize)?;
        let stream = streams.len();
        streams.push(set.entries(tx, 0)?);
        advance(tx, &mut streams, stream, &mut frontier).await?;
    }
    while let Some(((_, name), reached)) = frontier.pop_first() {
        tx.pace().await?;
        let member = if is_long(&name) { long_member(tx, sets, &name).await? } else { name };
        if !sink(tx, &member)? {
            break;
        }
        tx.spill_if_due().await?;
        for stream in reached {
            advance(tx, &mut streams, stream, &mut frontier).await?;
        }
    }
    Ok(())
}

fn reply_integers(tx: &mut Tx, integers: Option<Vec<i64>>) -> Done {
    let mut integers = integers.unwrap_or_default();
    integers.sort_unstable();
    integers.iter().try_for_each(|number| tx.reply(Part::Bulk(number.to_string().as_bytes())))
}

pub(super) async fn list(tx: &mut Tx, SCombine { operator, keys }: SCombine<'_>) -> Done {
    let header = tx.reply_header(Part::Set)?;
    // A result of few integers is held back and sorted, as if it were a stored set.
    let (mut count, mut integers) = (0, Some(Vec::new()));
    let mut sink = |tx: &mut Tx, member: &[u8]| {
        count += 1;
        if let Some(held) = integers.as_mut().filter(|_| count <= INTEGERS_MAX)
            && let Some(number) = parse_int(member)
        {
            held.push(number);
            return Ok(true);
        }
        reply_integers(tx, integers.take())?;
        tx.reply(Part::Bulk(member)).map(|()| true)
    };
    Box::pin(combine(tx, operator, keys, (&mut sink, usize::MAX))).await?;
    tx.set_count(header, count);
    reply_integers(tx, integers)
}

pub(super) async fn count(tx: &mut Tx, SInterCard { keys, limit }: SInterCard<'_>) -> Done {
    let mut count = 0_u64;
    let mut sink = |_: &mut Tx, _: &[u8]| {
        count += 1;
        Ok(count != limit)
    };
    // A logged command must count no work beyond its limit.
    let window_max = match limit {
        0 => usize::MAX,
        _ if tx.context().is_logged && !tx.is_session() => 1,
        _ => (limit as usize).max(16),
    };
    Box::pin(combine(tx, Operator::Intersection, keys, (&mut sink, window_max))).await?;
    tx.reply(count.cast_signed())
}

pub(super) async fn store(tx: &mut Tx, SStore { operator, target, keys }: SStore<'_>) -> Done {
    let (mut pending, mut set) = (Pending::default(), Set::new(target, None));
    let mut sink = |tx: &mut Tx, member: &[u8]| {
        if tx.may_spill() { set.add(tx, member) } else { pending.push(tx, member) }.map(|()| true)
    };
    Box::pin(combine(tx, operator, keys, (&mut sink, usize::MAX))).await?;
    let old = tx.find(target, Need::Head).await?;
    let existed = old.live()?.is_some();
    pending.add_to(tx, &mut set).await?;
    if set.len() > 0 {
        tx.notify(Class::Set, ["sinterstore", "sunionstore", "sdiffstore"][operator as usize], target);
    }
    if existed {
        tx.removed.bytes += old.cell_bytes();
    }
    if existed || set.len() > 0 {
        set.save(tx)?;
    }
    tx.reply(set.len())
}
