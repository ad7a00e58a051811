//! SORT and SORT_RO.
//!
//! The elements pass through a binary heap, so that every step is short and can be paced. The heap
//! keeps only the elements up to the end of the LIMIT window. An idle core may do the heap's work.

mod steps;

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::ops::Range;

use super::hash::Hash;
use super::list::{End, List};
use super::set::{Members, Set};
use super::sorted_set::{SortedSet, parse_score};
use super::{Argument, Piece, Sequence};
use crate::command::tx::{Class, Done, Gradual, Need, Stop, Tx};
use crate::encoding::part::Part;
use crate::limits::{KEY_BYTES_MAX, OFFLOAD_BYTES_MIN};
use crate::members::Level;
use crate::{Key, KeyType, Malformed, ReplyError};

/// The memory that a held element or result takes besides its bytes.
const OVERHEAD_BYTES: usize = 96;

operations! {
    family 11;

    /// SORT without STORE, and SORT_RO.
    read 1 Sort { key: Key<'a>, order: Order<'a>, gets: Sequence<'a, Pattern<'a>> } => sort;
    /// SORT with STORE.
    write 2 SortStore { key: Key<'a>, order: Order<'a>, gets: Sequence<'a, Pattern<'a>>, target: Key<'a> } => store;
}

/// The argument of BY or GET. Its first `*` stands for an element, and `->` after that begins the
/// name of a hash field. `#` is the element itself. Nothing after a NUL byte is special.
#[derive(Clone, Copy, Debug)]
pub struct Pattern<'a>(pub &'a [u8]);

/// Which elements SORT returns, and in which order.
#[derive(Clone, Copy, Debug)]
pub struct Order<'a> {
    /// False if the elements keep their stored order.
    pub sorts: bool,
    /// Where the weights are. Without it, an element is its own weight.
    pub by: Option<Pattern<'a>>,
    /// Whether weights compare as bytes instead of as numbers. From exec level 3 on, it orders a set even without
    /// `sorts`.
    pub is_alpha: bool,
    /// Whether the order is reversed.
    pub is_descending: bool,
    /// The number of elements to skip.
    pub offset: u64,
    /// The number of elements to return at most.
    pub count: u64,
}

impl<'a> Argument<'a> for Pattern<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        Argument::take(input).map(Self)
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(if self.reads_keys() { Piece::Pattern(self.0) } else { Piece::Bytes(self.0) });
    }
}

impl<'a> Order<'a> {
    fn fields(&self) -> impl Argument<'a> {
        (((self.sorts, self.by), (self.is_alpha, self.is_descending)), (self.offset, self.count))
    }
}

impl<'a> Argument<'a> for Order<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        self.fields().put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let (((sorts, by), (is_alpha, is_descending)), (offset, count)) = Argument::take(input)?;
        Ok(Self { sorts, by, is_alpha, is_descending, offset, count })
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        self.fields().visit(each);
    }
}

fn before_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|&byte| byte == 0).next().unwrap_or_default()
}

impl Pattern<'_> {
    /// Whether the pattern has a `*`, so that it reads keys that the command does not name.
    #[must_use]
    pub fn reads_keys(self) -> bool {
        before_nul(self.0).contains(&b'*')
    }

    /// The value for an element. A key or field that is absent or has another type gives `None`.
    async fn look_up(self, tx: &mut Tx, element: &[u8]) -> Done<Option<Vec<u8>>> {
        tx.pace_bytes(self.0.len() + element.len()).await?;
        let text = before_nul(self.0);
        let Some(star) = text.iter().position(|&byte| byte == b'*') else {
            return Ok((text == b"#").then(|| element.to_vec()));
        };
        let arrow = text[star..].windows(3).position(|bytes| bytes.starts_with(b"->")).map(|at| star + at);
        let field = arrow.map(|arrow| &self.0[arrow + 2..]);
        let name = [&self.0[..star], element, &self.0[star + 1..arrow.unwrap_or(self.0.len())]].concat();
        if name.len() > KEY_BYTES_MAX || field.is_some_and(|field| field.len() > tx.limits().member_bytes_max)
        {
            return Ok(None);
        }
        let value = match field {
            Some(field) => match Hash::open(tx, Key::new(&name)).await {
                Err(Stop::Error(ReplyError::WrongType)) => None,
                hash => hash?.get(tx, field).await?.map(Vec::from),
            },
            None => {
                let found = tx.find(Key::new(&name), Need::String).await?;
                let row = found.live()?;
                tx.count_lookup(row.is_some());
                row.filter(|row| row.kind == KeyType::String).map(|row| row.value.to_vec())
            }
        };
        tx.pace_bytes(value.as_ref().map_or(0, Vec::len)).await.map(|()| value)
    }
}

/// Parses a weight like C's `strtod`. A number that overflows or underflows is invalid.
fn parse_weight(text: &[u8]) -> Done<f64> {
    let text = before_nul(text);
    let spaces = text.iter().take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r')).count();
    let weight = if text.is_empty() { Some(0.0) } else { parse_score(&text[spaces..]) };
    // Adding 0 turns -0 into 0.
    let weight = weight.filter(|weight| !weight.is_subnormal()).map(|weight| weight + 0.0);
    weight.ok_or_else(|| Stop::failure("ERR One or more scores can't be converted into double"))
}

/// An element and its weight, which is a number or a text. Equal weights fall back on the elements.
struct Weighted {
    number: f64,
    text: Option<Vec<u8>>,
    element: Vec<u8>,
    is_descending: bool,
}

impl Weighted {
    async fn new(tx: &mut Tx, order: &Order<'_>, element: Vec<u8>) -> Done<Self> {
        let text = match order.by {
            Some(by) => by.look_up(tx, &element).await?,
            None => None,
        };
        let (number, text) = match order.by {
            _ if order.is_alpha => (0.0, text),
            Some(_) => (parse_weight(&text.unwrap_or_default())?, None),
            None => (parse_weight(&element)?, None),
        };
        Ok(Self { number, text, element, is_descending: order.is_descending })
    }

    /// The memory that it takes.
    fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.element.len() + self.text.as_ref().map_or(0, Vec::len)
    }
}

impl Ord for Weighted {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_bytes = || (&self.text, &self.element).cmp(&(&other.text, &other.element));
        let order = self.number.total_cmp(&other.number).then_with(by_bytes);
        if self.is_descending { order.reverse() } else { order }
    }
}

impl PartialOrd for Weighted {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Weighted {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Weighted {}

/// The memory that the command holds. It may hold as much as it may write.
#[derive(Default)]
struct Memory {
    held: usize,
    reserved: usize,
}

impl Memory {
    fn hold(&mut self, tx: &mut Tx, bytes: usize) -> Done {
        self.change(tx, (bytes + OVERHEAD_BYTES).cast_signed())
    }

    fn change(&mut self, tx: &mut Tx, bytes: isize) -> Done {
        self.held = self.held.strict_add_signed(bytes);
        if self.held > tx.limits().written_bytes_max {
            return Err(Stop::Limit(ReplyError::TransactionTooLarge));
        }
        let missing = self.held.saturating_sub(self.reserved);
        self.reserved += missing;
        tx.reserve(missing)
    }

    const fn release(&mut self, bytes: usize) {
        self.held -= bytes + OVERHEAD_BYTES;
    }
}

/// Iterates over some of the elements of a key in their stored order.
struct Elements<'s> {
    source: Source<'s>,
    /// The distances from the first element, or from the last if `is_reverse`, that are left.
    wanted: Range<usize>,
    is_reverse: bool,
}

enum Source<'s> {
    List(List<'s>, std::vec::IntoIter<Vec<u8>>),
    /// The members, and the number of them that were read. A set has no reverse order.
    Set(Members<'s>, usize),
    SortedSet(SortedSet<'s>),
}

impl Elements<'_> {
    async fn next(&mut self, tx: &mut Tx) -> Done<Option<Vec<u8>>> {
        let element = match &mut self.source {
            Source::List(list, batch) => {
                if batch.len() == 0 && !self.wanted.is_empty() {
                    let from = if self.is_reverse { End::Right } else { End::Left };
                    *batch = list.next_batch(tx, from, &mut self.wanted).await?.into_iter();
                }
                batch.next()
            }
            Source::Set(members, read) => {
                let (Some(distance), mut member) = (self.wanted.next(), None) else { return Ok(None) };
                while *read <= distance {
                    (member, *read) = (members.next(tx).await?, *read + 1);
                }
                member
            }
            Source::SortedSet(set) => {
                let Some(distance) = self.wanted.next().map(|distance| distance as u64) else {
                    return Ok(None);
                };
                let rank = if self.is_reverse { set.len() - 1 - distance } else { distance };
                Some(set.at(tx, rank).await?.1.to_vec())
            }
        };
        tx.pace_bytes(element.as_ref().map_or(0, Vec::len)).await.map(|()| element)
    }
}

/// Opens the elements that the command must read, and returns them with the LIMIT window.
async fn open<'s, 'k: 's>(
    tx: &mut Tx,
    key: Key<'k>,
    order: &mut Order<'_>,
    stores: bool,
    set: &'s mut Option<Set<'k>>,
) -> Done<(Elements<'s>, Range<usize>)> {
    let kind = tx.find(key, Need::Head).await?.live()?.map(|row| row.kind);
    let (len, source) = match kind {
        Some(KeyType::Set) => {
            // Like Redis, never store the arbitrary order of a set. A script avoids it with `is_alpha`.
            let has_level = tx.context().env.level >= Level::RELEASE_0_4.exec_level();
            if !order.sorts && (stores || order.is_alpha && has_level) {
                *order = Order { sorts: true, by: None, is_alpha: true, ..*order };
            }
            let set = set.insert(Set::open(tx, key).await?);
            (set.len(), Source::Set(set.members(tx)?, 0))
        }
        Some(KeyType::SortedSet) => {
            let set = SortedSet::open(tx, key).await?;
            (set.len() as usize, Source::SortedSet(set))
        }
        _ => {
            let list = List::open(tx, key).await?;
            (list.len(), Source::List(list, Vec::new().into_iter()))
        }
    };
    let [start, end] =
        [order.offset, order.offset.saturating_add(order.count)].map(|at| at.min(len as u64) as usize);
    let (wanted, is_reverse) = if order.sorts { (0..len, false) } else { (start..end, order.is_descending) };
    Ok((Elements { source, wanted, is_reverse }, start..end))
}

/// Returns the elements in the LIMIT window, last first.
async fn select(
    tx: &mut Tx,
    key: Key<'_>,
    mut order: Order<'_>,
    stores: bool,
    memory: &mut Memory,
) -> Done<Gradual<Vec<Vec<u8>>>> {
    let mut set = None;
    let (mut elements, Range { start, end }) = open(tx, key, &mut order, stores, &mut set).await?;
    let mut selected = tx.gradual::<Vec<_>>();
    if !order.sorts {
        while let Some(element) = elements.next(tx).await? {
            memory.hold(tx, element.len())?;
            selected.push(element);
        }
        selected.reverse();
        return Ok(selected);
    }
    let mut heap = tx.gradual::<BinaryHeap<Weighted>>();
    // Every weight must be valid, even if the window is empty.
    let kept = if start < end { end } else { 0 };
    let sift = move |heap: &mut BinaryHeap<Weighted>, weighted: Weighted| {
        if heap.len() == kept && heap.peek().is_none_or(|last| weighted >= *last) {
            return 0;
        }
        let evicted = if heap.len() == kept { heap.pop() } else { None };
        let growth = weighted.bytes().cast_signed() - evicted.map_or(0, |last| last.bytes().cast_signed());
        heap.push(weighted);
        growth
    };
    let mut backlog = tx.backlog(OFFLOAD_BYTES_MIN);
    while let Some(element) = elements.next(tx).await? {
        let weighted = Weighted::new(tx, &order, element).await?;
        let (bytes, room_bytes) = (weighted.bytes(), tx.limits().written_bytes_max - memory.held);
        let growth = backlog.add(tx, (&mut *heap, room_bytes), (weighted, bytes), sift).await?;
        memory.change(tx, growth)?;
    }
    let growth = backlog.finish(tx, &mut *heap, sift).await?;
    memory.change(tx, growth)?;
    let (window, mut heap) = (heap.len().saturating_sub(start), std::mem::take(&mut *heap));
    let last_first = std::iter::from_fn(move || heap.pop()).map(|weighted| {
        let bytes = weighted.bytes();
        (weighted, bytes)
    });
    let take = move |selected: &mut Vec<Vec<u8>>, weighted: Weighted| {
        let mut growth = -weighted.bytes().cast_signed();
        if selected.len() < window {
            growth += (weighted.element.len() + OVERHEAD_BYTES).cast_signed();
            selected.push(weighted.element);
        }
        growth
    };
    let growth = tx.fold(memory.held >= OFFLOAD_BYTES_MIN, &mut *selected, last_first, take).await?;
    memory.change(tx, growth).map(|()| selected)
}

/// The GET patterns, or `#` if there are none.
fn outputs<'a>(gets: Sequence<'a, Pattern<'a>>) -> impl Iterator<Item = Pattern<'a>> {
    gets.iter().chain((gets.count() == 0).then_some(Pattern(b"#")))
}

async fn sort(tx: &mut Tx, Sort { key, order, gets }: Sort<'_>) -> Done {
    Box::pin(async {
        let mut selected = select(tx, key, order, false, &mut Memory::default()).await?;
        let len = u32::try_from(selected.len()).ok().and_then(|len| len.checked_mul(gets.count().max(1)));
        tx.reply(Part::Array(len.ok_or(Stop::Limit(ReplyError::AnswerTooLong))?))?;
        while let Some(element) = selected.pop() {
            for pattern in outputs(gets) {
                let value = pattern.look_up(tx, &element).await?;
                tx.reply(value.as_deref())?;
            }
        }
        Ok(())
    })
    .await
}

async fn store(tx: &mut Tx, SortStore { key, order, gets, target }: SortStore<'_>) -> Done {
    Box::pin(async {
        if tx.may_spill() {
            let list = Box::pin(steps::build(tx, SortStore { key, order, gets, target })).await?;
            return replace_target(tx, list).await;
        }
        // All reads come first, because the source or a pattern may name the target.
        let (mut memory, mut values) = (Memory::default(), tx.gradual::<Vec<_>>());
        let mut selected = select(tx, key, order, true, &mut memory).await?;
        while let Some(element) = selected.pop() {
            memory.release(element.len());
            for pattern in outputs(gets) {
                let value = pattern.look_up(tx, &element).await?.unwrap_or_default();
                memory.hold(tx, value.len())?;
                values.push(value);
            }
        }
        let mut list = List::new(target, None);
        for value in values.into_items() {
            tx.pace_bytes(value.len()).await?;
            list.push(tx, End::Right, &value).await?;
        }
        replace_target(tx, list).await
    })
    .await
}

async fn replace_target(tx: &mut Tx, mut list: List<'_>) -> Done {
    let target = list.key();
    if !list.is_empty() {
        list.save(tx).await?;
        tx.notify(Class::List, "sortstore", target);
    } else if tx.find(target, Need::Head).await?.live()?.is_some() {
        tx.delete(target)?;
        tx.notify(Class::Generic, "del", target);
    }
    tx.reply(list.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::operation::{Encode, Program};

    #[test]
    fn only_a_pattern_that_reads_keys_makes_a_barrier() {
        for (by, get, expected) in
            [("w*", "#", true), ("w", "h*->f", true), ("w", "#", false), ("w\0*", "#", false)]
        {
            let (by, key, buffer) = (Some(Pattern(by.as_bytes())), Key::new(b"k"), &mut Vec::new());
            let order = Order { sorts: true, by, is_alpha: false, is_descending: false, offset: 0, count: 1 };
            let gets = Sequence::pack([Pattern(get.as_bytes())], buffer);
            let encoded = SortStore { key, order, gets, target: key }.encode();
            let is_barrier = Program::Operation(encoded.as_operation()).for_each_key(|_| {});
            assert_eq!(is_barrier, expected, "{by:?} {get}");
        }
    }
}
