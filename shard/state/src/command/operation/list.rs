//! The list commands that do not block.

mod chunk;
mod storage;
mod tree;

use std::ops::Range;

pub(crate) use storage::List;
pub(crate) use tree::LEAF_BYTES_MAX;

use super::{Argument, Piece, Sequence};
use crate::command::tx::{Class, Done, Stop, Tx};
use crate::encoding::part::Part;
use crate::{Key, Malformed, ReplyError};

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The head, where index 0 is.
    Left = 0,
    /// The tail.
    Right = 1,
}

impl End {
    fn choose<T>(self, left: T, right: T) -> T {
        if self == Self::Left { left } else { right }
    }

    fn opposite(self) -> Self {
        self.choose(Self::Right, Self::Left)
    }

    /// Converts a distance from this end to an index.
    fn index(self, distance: usize, len: usize) -> usize {
        self.choose(distance, len - 1 - distance)
    }
}

/// One byte: 0 for left, 1 for right.
impl<'a> Argument<'a> for End {
    const KEYS_MAX: u8 = 0;

    fn put(&self, out: &mut Vec<u8>) {
        (*self == Self::Right).put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        Ok(if bool::take(input)? { Self::Right } else { Self::Left })
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(Piece::Bytes(self.choose("left", "right").as_bytes()));
    }
}

operations! {
    family 4;

    /// LPUSH and RPUSH, or LPUSHX and RPUSHX (`only_existing`).
    write 1 Push { key: Key<'a>, end: End, only_existing: bool, elements: Sequence<'a, &'a [u8]> } => push;
    /// LPOP and RPOP. With a `count`, the reply is an array.
    write 2 Pop { key: Key<'a>, end: End, count: Option<u64> } => pop;
    /// LMPOP.
    write 3 LMPop { keys: Sequence<'a, Key<'a>>, end: End, count: u64 } => lmpop;
    /// LMOVE and RPOPLPUSH.
    write 4 LMove { source: Key<'a>, target: Key<'a>, from: End, to: End } => lmove;
    /// LSET.
    write 5 LSet { key: Key<'a>, index: i64, element: &'a [u8] } => lset;
    /// LINSERT. `side` is the side of the pivot that gets the element.
    write 6 LInsert { key: Key<'a>, side: End, pivot: &'a [u8], element: &'a [u8] } => linsert;
    /// LREM.
    write 7 LRem { key: Key<'a>, count: i64, element: &'a [u8] } => lrem;
    /// LTRIM.
    write 8 LTrim { key: Key<'a>, start: i64, stop: i64 } => ltrim;
    /// LLEN.
    read 9 LLen { key: Key<'a> } => llen;
    /// LINDEX.
    read 10 LIndex { key: Key<'a>, index: i64 } => lindex;
    /// LRANGE.
    read 11 LRange { key: Key<'a>, start: i64, stop: i64 } => lrange;
    /// LPOS. It searches `max_len` elements at one end and ignores the first `skip` matches. With a
    /// `count`, the reply is an array. A `count` or `max_len` of 0 means no limit.
    read 12 LPos { key: Key<'a>, element: &'a [u8], from: End, skip: u64, count: Option<u64>, max_len: u64 } => lpos;
}

/// Resolves an index that counts from the right if it is negative.
fn position(index: i64, len: usize) -> Option<usize> {
    usize::try_from(if index < 0 { index + len as i64 } else { index }).ok().filter(|&index| index < len)
}

/// Resolves inclusive bounds, and clips them to the list.
fn span(start: i64, stop: i64, len: usize) -> Range<usize> {
    let [start, stop] = [start, stop].map(|index| if index < 0 { index + len as i64 } else { index });
    let (start, stop) = (start.max(0), stop.min(len as i64 - 1));
    if start > stop { 0..0 } else { start as usize..stop as usize + 1 }
}

/// Interprets a limit of which 0 means none.
const fn limit(count: u64) -> usize {
    if count == 0 { usize::MAX } else { count as usize }
}

/// Reports a change of a list and saves it.
async fn commit(tx: &mut Tx, list: &mut List<'_>, event: &'static str) -> Done {
    tx.notify(Class::List, event, list.key());
    if list.is_empty() {
        tx.notify(Class::Generic, "del", list.key());
    }
    list.save(tx).await
}

async fn push(tx: &mut Tx, Push { key, end, only_existing, elements }: Push<'_>) -> Done {
    let mut list = List::open(tx, key).await?;
    if !(only_existing && list.is_empty()) {
        for element in elements.iter() {
            list.push(tx, end, element).await?;
        }
        commit(tx, &mut list, end.choose("lpush", "rpush")).await?;
    }
    tx.reply(list.len())
}

/// Pops from a list that is not empty. Replies with one element, or with an array if there is a `count`.
pub(super) async fn pop_from(tx: &mut Tx, list: &mut List<'_>, end: End, count: Option<u64>) -> Done {
    let popped = count.map_or(1, |count| list.len().min(count as usize));
    if count.is_some() {
        tx.reply(Part::Array(u32::try_from(popped).unwrap_or(u32::MAX)))?;
    }
    if popped == 0 {
        return Ok(());
    }
    list.pop(tx, end, popped, |tx, element| tx.reply(Part::Bulk(element))).await?;
    commit(tx, list, end.choose("lpop", "rpop")).await
}

async fn pop(tx: &mut Tx, Pop { key, end, count }: Pop<'_>) -> Done {
    let mut list = List::open(tx, key).await?;
    if list.is_empty() {
        return tx.reply(if count.is_some() { Part::NilArray } else { Part::Nil });
    }
    pop_from(tx, &mut list, end, count).await
}

/// Pops from the first list that exists. Replies with its key and what [`pop_from`] replies. Returns
/// false, without a reply, if no list exists.
pub(super) async fn pop_first(
    tx: &mut Tx,
    keys: Sequence<'_, Key<'_>>,
    end: End,
    count: Option<u64>,
) -> Done<bool> {
    for key in keys.iter() {
        let mut list = List::open(tx, key).await?;
        if !list.is_empty() {
            tx.reply(Part::Array(2))?;
            tx.reply(Part::Bulk(key.bytes()))?;
            return pop_from(tx, &mut list, end, count).await.map(|()| true);
        }
    }
    Ok(false)
}

async fn lmpop(tx: &mut Tx, LMPop { keys, end, count }: LMPop<'_>) -> Done {
    if pop_first(tx, keys, end, Some(count)).await? { Ok(()) } else { tx.reply(Part::NilArray) }
}

/// Moves an element and replies with it. Returns false, without a reply, if the source does not exist.
pub(super) async fn move_element(tx: &mut Tx, LMove { source, target, from, to }: LMove<'_>) -> Done<bool> {
    let mut source = List::open(tx, source).await?;
    if source.is_empty() {
        return Ok(false);
    }
    let mut other = if target == source.key() { None } else { Some(List::open(tx, target).await?) };
    let mut moved = Vec::new();
    source
        .pop(tx, from, 1, |tx, element| {
            moved.extend_from_slice(element);
            tx.reply(Part::Bulk(element))
        })
        .await?;
    other.as_mut().unwrap_or(&mut source).push(tx, to, &moved).await?;
    tx.notify(Class::List, to.choose("lpush", "rpush"), target);
    if let Some(other) = &mut other {
        other.save(tx).await?;
    }
    commit(tx, &mut source, from.choose("lpop", "rpop")).await.map(|()| true)
}

async fn lmove(tx: &mut Tx, arguments: LMove<'_>) -> Done {
    // Boxed, because it holds two lists.
    if Box::pin(move_element(tx, arguments)).await? { Ok(()) } else { tx.reply(Part::Nil) }
}

async fn lset(tx: &mut Tx, LSet { key, index, element }: LSet<'_>) -> Done {
    let mut list = List::open(tx, key).await?;
    if list.is_empty() {
        return Err(ReplyError::NoSuchKey.into());
    }
    let index = position(index, list.len()).ok_or_else(|| Stop::failure("ERR index out of range"))?;
    list.edit(tx, index, |chunk, index| {
        chunk.remove(index);
        chunk.insert(index, element);
    })
    .await?;
    commit(tx, &mut list, "lset").await?;
    tx.reply(Part::Ok)
}

async fn linsert(tx: &mut Tx, LInsert { key, side, pivot, element }: LInsert<'_>) -> Done {
    let mut list = List::open(tx, key).await?;
    let Some(index) = list.find(tx, End::Left, 0, pivot).await? else {
        return tx.reply(Part::Int(if list.is_empty() { 0 } else { -1 }));
    };
    list.edit(tx, index, |chunk, index| chunk.insert(side.choose(index, index + 1), element)).await?;
    commit(tx, &mut list, "linsert").await?;
    tx.reply(list.len())
}

async fn lrem(tx: &mut Tx, LRem { key, count, element }: LRem<'_>) -> Done {
    let mut list = List::open(tx, key).await?;
    let (from, count_max) = (if count < 0 { End::Right } else { End::Left }, limit(count.unsigned_abs()));
    let (mut removed, mut searched) = (0, 0);
    while removed < count_max
        && let Some(distance) = list.find(tx, from, searched, element).await?
    {
        let index = from.index(distance, list.len());
        list.edit(tx, index, |chunk, _| removed += chunk.remove_equal(from, element, count_max - removed))
            .await?;
        searched = distance;
    }
    if removed > 0 {
        commit(tx, &mut list, "lrem").await?;
    }
    tx.reply(removed)
}

async fn ltrim(tx: &mut Tx, LTrim { key, start, stop }: LTrim<'_>) -> Done {
    let mut list = List::open(tx, key).await?;
    // As in Redis, a trim that removes nothing still counts as a change for WATCH and notifications.
    if !list.is_empty() {
        list.trim(tx, span(start, stop, list.len())).await?;
        commit(tx, &mut list, "ltrim").await?;
    }
    tx.reply(Part::Ok)
}

async fn llen(tx: &mut Tx, LLen { key }: LLen<'_>) -> Done {
    let list = List::open(tx, key).await?;
    tx.reply(list.len())
}

async fn reply_with(tx: &mut Tx, list: &List<'_>, indexes: Range<usize>) -> Done {
    list.visit(tx, End::Left, indexes, |tx, _, element| tx.reply(Part::Bulk(element)).map(|()| true)).await
}

async fn lindex(tx: &mut Tx, LIndex { key, index }: LIndex<'_>) -> Done {
    let list = List::open(tx, key).await?;
    match position(index, list.len()) {
        Some(index) => reply_with(tx, &list, index..index + 1).await,
        None => tx.reply(Part::Nil),
    }
}

async fn lrange(tx: &mut Tx, LRange { key, start, stop }: LRange<'_>) -> Done {
    let list = List::open(tx, key).await?;
    let indexes = span(start, stop, list.len());
    tx.reply(Part::Array(u32::try_from(indexes.len()).unwrap_or(u32::MAX)))?;
    tx.expect_reply(indexes.len(), indexes.len() * list.size().div_ceil(list.len().max(1)));
    reply_with(tx, &list, indexes).await
}

async fn lpos(tx: &mut Tx, LPos { key, element, from, mut skip, count, max_len }: LPos<'_>) -> Done {
    let list = List::open(tx, key).await?;
    let header = count.map(|_| tx.reply_header(Part::Array)).transpose()?;
    let (mut found, count_max, len) = (0, count.map_or(1, limit), list.len());
    list.visit(tx, from, 0..limit(max_len), |tx, distance, other| {
        if other == element && skip > 0 {
            skip -= 1;
        } else if other == element {
            found += 1;
            tx.reply(from.index(distance, len))?;
        }
        Ok(found < count_max)
    })
    .await?;
    match header {
        Some(header) => tx.set_count(header, found),
        None if found == 0 => tx.reply(Part::Nil)?,
        None => {}
    }
    Ok(())
}
