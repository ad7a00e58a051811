//! The commands on ranges. Each one turns its range into ranks first.

use std::ops::Range;

use super::score::{ordinal, reply_score, sort_key};
use super::storage::Held;
use super::{SortedSet, ZCount, ZRange, ZRangeStore, ZRemRange};
use crate::command::operation::{Argument, Piece};
use crate::command::tx::{Class, Done, Stop, Tx};
use crate::encoding::part::Part;
use crate::{Malformed, ReplyError};

/// A range of a sorted set, by its lower and its upper end.
#[derive(Clone, Copy, Debug)]
pub enum Span<'a> {
    /// Inclusive ranks. A negative rank counts from the end.
    Ranks((i64, i64)),
    /// Scores, each with whether it is exclusive.
    Scores(((f64, bool), (f64, bool))),
    /// Members as the client wrote them: `-`, `+`, or `[` or `(` and a member.
    Members((&'a [u8], &'a [u8])),
}

/// A span is a tag (0 to 2), then its ends.
impl<'a> Argument<'a> for Span<'a> {
    const KEYS_MAX: u8 = 0;

    fn put(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Ranks(ends) => (0_u8, ends).put(out),
            Self::Scores(ends) => (1_u8, ends).put(out),
            Self::Members(ends) => (2_u8, ends).put(out),
        }
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        match u8::take(input)? {
            0 => Argument::take(input).map(Self::Ranks),
            1 => Argument::take(input).map(Self::Scores),
            2 => Argument::take(input).map(Self::Members),
            _ => Err(Malformed),
        }
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        match *self {
            Self::Ranks(ends) => (0_u8, ends).visit(each),
            Self::Scores(ends) => (1_u8, ends).visit(each),
            Self::Members(ends) => (2_u8, ends).visit(each),
        }
    }
}

/// The LIMIT option: an offset and a count. A negative count means all.
pub type Limit = Option<(i64, i64)>;

impl SortedSet<'_> {
    /// The number of members with a score below `score`, or `or_equal` to it.
    pub(crate) async fn count_below(&mut self, tx: &mut Tx, score: f64, or_equal: bool) -> Done<u64> {
        match (score, or_equal) {
            (f64::NEG_INFINITY, false) => Ok(0),
            (f64::INFINITY, true) => Ok(self.len()),
            _ => self.rank(tx, &(ordinal(score) + u64::from(or_equal)).to_be_bytes()).await,
        }
    }

    /// The rank at which a range of members begins, or ends (`is_upper`).
    async fn member_rank(&mut self, tx: &mut Tx, end: &[u8], is_upper: bool) -> Done<u64> {
        let len = self.len();
        let mut first_after = match end {
            [b'[' | b'(', member @ ..] if len > 0 => member.to_vec(),
            [b'+', ..] => return Ok(len),
            _ => return Ok(0),
        };
        if end.starts_with(b"[") == is_upper {
            first_after.push(0);
        }
        let score = self.name_at(tx, 0).await?.0;
        if self.name_at(tx, len - 1).await?.0 == score {
            return self.rank(tx, &sort_key(score, &first_after)).await;
        }
        // Redis leaves the result unspecified, but gives the expected one if the members are in order.
        let mut ranks = 0..len;
        while !ranks.is_empty() {
            let middle = ranks.start.midpoint(ranks.end);
            let is_before = self.at(tx, middle).await?.1 < &first_after[..];
            ranks = if is_before { middle + 1..ranks.end } else { ranks.start..middle };
        }
        Ok(ranks.start)
    }

    /// The ascending ranks of a span. If `is_reverse`, the given ranks and the limit count from the end.
    async fn ranks(
        &mut self,
        tx: &mut Tx,
        span: Span<'_>,
        is_reverse: bool,
        limit: Limit,
    ) -> Done<Range<u64>> {
        let len = self.len();
        let (start, end) = match span {
            Span::Ranks((first, last)) => {
                let absolute = |rank: i64| if rank < 0 { rank + len as i64 } else { rank };
                let [start, end] = [absolute(first), absolute(last).saturating_add(1)]
                    .map(|rank| rank.clamp(0, len as i64) as u64);
                if is_reverse { (len - end, len - start) } else { (start, end) }
            }
            Span::Scores(((min, excludes_min), (max, excludes_max))) => (
                self.count_below(tx, min, excludes_min).await?,
                self.count_below(tx, max, !excludes_max).await?,
            ),
            Span::Members((min, max)) => {
                (self.member_rank(tx, min, false).await?, self.member_rank(tx, max, true).await?)
            }
        };
        let (end, (offset, count)) = (end.max(start), limit.unwrap_or((0, -1)));
        // Negative numbers become larger than any length.
        let skipped = (offset as u64).min(end - start);
        let count = (count as u64).min(end - start - skipped);
        let start = if is_reverse { end - skipped - count } else { start + skipped };
        Ok(start..start + count)
    }
}

/// The shape of a reply that lists members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Listing {
    Members,
    /// Members and scores, in pairs that RESP2 flattens.
    Pairs,
    /// Members and scores in turn, within an array that the caller has begun.
    Bare,
    /// An array for each member and its score.
    Nested,
}

impl Listing {
    pub const fn new(with_scores: bool) -> Self {
        if with_scores { Self::Pairs } else { Self::Members }
    }

    pub fn begin(self, tx: &mut Tx, len: u64) -> Done {
        let len = u32::try_from(len).map_err(|_| Stop::Limit(ReplyError::AnswerTooLong))?;
        match self {
            Self::Members | Self::Nested => tx.reply(Part::Array(len)),
            Self::Pairs => tx.reply(Part::Pairs(len)),
            Self::Bare => Ok(()),
        }
    }

    pub fn entry(self, tx: &mut Tx, score: f64, member: &[u8]) -> Done {
        match self {
            Self::Members => return tx.reply(Part::Bulk(member)),
            Self::Pairs => tx.reply(Part::Pair)?,
            Self::Nested => tx.reply(Part::Array(2))?,
            Self::Bare => {}
        }
        tx.reply(Part::Bulk(member))?;
        reply_score(tx, Some(score))
    }

    /// Replies with the members that have these ranks.
    pub async fn reply(
        self,
        tx: &mut Tx,
        set: &mut SortedSet<'_>,
        ranks: Range<u64>,
        is_reverse: bool,
    ) -> Done {
        let len = ranks.end - ranks.start;
        self.begin(tx, len)?;
        for step in 0..len {
            let rank = if is_reverse { ranks.end - 1 - step } else { ranks.start + step };
            let (score, member) = set.at(tx, rank).await?;
            self.entry(tx, score, member)?;
        }
        Ok(())
    }
}

pub(super) async fn zcount(tx: &mut Tx, ZCount { key, span }: ZCount<'_>) -> Done {
    let mut set = SortedSet::open(tx, key).await?;
    let ranks = set.ranks(tx, span, false, None).await?;
    tx.reply((ranks.end - ranks.start) as i64)
}

pub(super) async fn zrange(
    tx: &mut Tx,
    ZRange { key, span, is_reverse, limit, with_scores }: ZRange<'_>,
) -> Done {
    let mut set = SortedSet::open(tx, key).await?;
    let ranks = set.ranks(tx, span, is_reverse, limit).await?;
    Listing::new(with_scores).reply(tx, &mut set, ranks, is_reverse).await
}

pub(super) async fn zrangestore(tx: &mut Tx, arguments: ZRangeStore<'_>) -> Done {
    let ZRangeStore { destination, key, span, is_reverse, limit } = arguments;
    let mut set = SortedSet::open(tx, key).await?;
    if tx.may_spill() {
        let ranks = set.ranks(tx, span, is_reverse, limit).await?;
        let mut target = SortedSet::new(destination);
        Box::pin(target.append_ranks(tx, &mut set, ranks)).await?;
        return Box::pin(target.replace_key(tx, "zrangestore")).await;
    }
    // The destination may be the source, so all members are read first.
    let (mut entries, mut held) = (tx.gradual::<Vec<_>>(), Held::default());
    for rank in set.ranks(tx, span, is_reverse, limit).await? {
        let (score, member) = set.at(tx, rank).await?;
        held.add(tx, member.len())?;
        entries.push((score, member.to_vec()));
    }
    Box::pin(SortedSet::store(tx, destination, entries.into_items(), "zrangestore")).await
}

pub(super) async fn zremrange(tx: &mut Tx, ZRemRange { key, span }: ZRemRange<'_>) -> Done {
    let mut set = SortedSet::open(tx, key).await?;
    let ranks = set.ranks(tx, span, false, None).await?;
    let removed = ranks.end - ranks.start;
    if removed > 0 {
        let event = match span {
            Span::Ranks(_) => "zremrangebyrank",
            Span::Scores(_) => "zremrangebyscore",
            Span::Members(_) => "zremrangebylex",
        };
        tx.notify(Class::SortedSet, event, key);
        set.remove_ranks(tx, ranks).await?;
        set.save(tx).await?;
    }
    tx.reply(removed as i64)
}
