//! The sorted set commands.

mod changes;
mod combine;
mod counts;
mod index;
mod page;
mod prefetch;
mod range;
mod sample;
mod score;
mod storage;

pub use combine::{Aggregate, Combination};
pub(crate) use prefetch::Descent;
use range::Listing;
pub use range::{Limit, Span};
pub use score::ScoreText;
pub(crate) use score::ordinal;
pub use score::{parse_score, parse_score_bound};
use score::{reply_score, sort_key};
pub(crate) use storage::{Builder, Held, SortedSet};

use super::Sequence;
use crate::Key;
use crate::command::tx::{Class, Done, Stop, Tx};
use crate::encoding::part::Part;
pub(super) use score::SCORE_BYTES;

/// Scores and their members.
pub type Entries<'a> = Sequence<'a, (f64, &'a [u8])>;
/// Members.
pub type Members<'a> = Sequence<'a, &'a [u8]>;
/// The keys that a command combines, and their weights.
pub type Inputs<'a> = Sequence<'a, (Key<'a>, f64)>;

/// The options of ZADD, as bits.
pub mod add {
    /// Only add members.
    pub const NX: u8 = 1;
    /// Only update members.
    pub const XX: u8 = 2;
    /// Only raise scores.
    pub const GT: u8 = 4;
    /// Only lower scores.
    pub const LT: u8 = 8;
    /// Count updated members too.
    pub const CH: u8 = 16;
    /// Add to the score, and reply with the sum.
    pub const INCR: u8 = 32;
}

operations! {
    family 6;

    /// ZADD, ZINCRBY and GEOADD. `options` are the bits in [`add`].
    write 1 ZAdd { key: Key<'a>, options: u8, entries: Entries<'a> } => zadd;
    /// ZREM.
    write 2 ZRem { key: Key<'a>, members: Members<'a> } => zrem;
    /// ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX.
    write 3 ZRemRange { key: Key<'a>, span: Span<'a> } => range::zremrange;
    /// ZPOPMIN and ZPOPMAX (`is_max`).
    write 4 ZPop { key: Key<'a>, is_max: bool, count: Option<u64> } => zpop;
    /// ZMPOP. Without a count, it pops one member and replies like BZPOPMIN.
    write 5 ZMPop { keys: Sequence<'a, Key<'a>>, is_max: bool, count: Option<u64> } => zmpop;
    /// ZRANGESTORE.
    write 6 ZRangeStore {
        destination: Key<'a>, key: Key<'a>, span: Span<'a>, is_reverse: bool, limit: Limit,
    } => range::zrangestore;
    /// ZUNIONSTORE, ZINTERSTORE and ZDIFFSTORE.
    write 7 ZCombineStore {
        destination: Key<'a>, inputs: Inputs<'a>, combination: Combination,
    } => combine::zcombinestore;
    /// ZCARD.
    read 8 ZCard { key: Key<'a> } => zcard;
    /// ZSCORE.
    read 9 ZScore { key: Key<'a>, member: &'a [u8] } => zscore;
    /// ZMSCORE.
    read 10 ZMScore { key: Key<'a>, members: Members<'a> } => zmscore;
    /// ZRANK and ZREVRANK.
    read 11 ZRank { key: Key<'a>, member: &'a [u8], is_reverse: bool } => zrank;
    /// ZCOUNT and ZLEXCOUNT.
    read 12 ZCount { key: Key<'a>, span: Span<'a> } => range::zcount;
    /// ZRANGE and its older forms.
    read 13 ZRange {
        key: Key<'a>, span: Span<'a>, is_reverse: bool, limit: Limit, with_scores: bool,
    } => range::zrange;
    /// ZRANDMEMBER. A negative `count` allows repetitions.
    read 14 ZRandMember { key: Key<'a>, count: Option<i64>, with_scores: bool } => sample::zrandmember;
    /// ZSCAN. `count` is the number of members to look at.
    read 15 ZScan { key: Key<'a>, cursor: u64, count: u64, pattern: Option<&'a [u8]> } => sample::zscan;
    /// ZUNION, ZINTER and ZDIFF.
    read 16 ZCombine { inputs: Inputs<'a>, combination: Combination, with_scores: bool } => combine::zcombine;
    /// ZINTERCARD. A `limit` of 0 means none.
    read 17 ZInterCard { inputs: Inputs<'a>, limit: u64 } => combine::zintercard;
    /// A combination with an invalid option. It fails with `error` unless an input has the wrong type.
    read 18 ZRefuse { inputs: Inputs<'a>, error: &'a [u8] } => combine::zrefuse;
    /// ZRANK and ZREVRANK with WITHSCORE.
    read 19 ZRankWithScore { key: Key<'a>, member: &'a [u8], is_reverse: bool } => zrank_with_score;
}

async fn zadd(tx: &mut Tx, ZAdd { key, options, entries }: ZAdd<'_>) -> Done {
    let has = |option: u8| options & option != 0;
    let mut set = SortedSet::open(tx, key).await?;
    let (before, mut changed, mut last_score) = (set.len(), 0, None);
    set.prefetch(tx, entries.count(), entries.iter().map(|(_, member)| member));
    for (mut score, member) in entries.iter() {
        let old = set.score(tx, member).await?;
        if has(if old.is_some() { add::NX } else { add::XX }) {
            continue;
        }
        if let Some(old) = old {
            if has(add::INCR) {
                score += old;
            }
            if score.is_nan() {
                return Err(Stop::failure("ERR resulting score is not a number (NaN)"));
            }
            if has(add::GT) && score <= old || has(add::LT) && score >= old {
                continue;
            }
        }
        last_score = Some(score);
        if old != Some(score) {
            set.change(tx, member, old, Some(score))?;
            changed += 1;
        }
    }
    let added = set.len() - before;
    if changed > 0 {
        tx.notify(Class::SortedSet, if has(add::INCR) { "zincr" } else { "zadd" }, key);
        set.save(tx).await?;
    }
    if has(add::INCR) {
        return reply_score(tx, last_score);
    }
    tx.reply(if has(add::CH) { changed } else { added as i64 })
}

async fn zrem(tx: &mut Tx, ZRem { key, members }: ZRem<'_>) -> Done {
    let mut set = SortedSet::open(tx, key).await?;
    let before = set.len();
    set.prefetch(tx, members.count(), members.iter());
    for member in members.iter() {
        if let Some(score) = set.score(tx, member).await? {
            set.change(tx, member, Some(score), None)?;
        }
    }
    let removed = before - set.len();
    if removed > 0 {
        tx.notify(Class::SortedSet, "zrem", key);
        set.save(tx).await?;
    }
    tx.reply(removed as i64)
}

/// Appends up to `count` members from one end of a set to the reply, and removes them.
async fn pop(tx: &mut Tx, mut set: SortedSet<'_>, is_max: bool, count: u64, listing: Listing) -> Done {
    let (len, count) = (set.len(), count.min(set.len()));
    let ranks = if is_max { len - count..len } else { 0..count };
    listing.reply(tx, &mut set, ranks.clone(), is_max).await?;
    if count == 0 {
        return Ok(());
    }
    tx.notify(Class::SortedSet, if is_max { "zpopmax" } else { "zpopmin" }, set.key());
    set.remove_ranks(tx, ranks).await?;
    set.save(tx).await
}

async fn zpop(tx: &mut Tx, ZPop { key, is_max, count }: ZPop<'_>) -> Done {
    let set = SortedSet::open(tx, key).await?;
    if count.is_none() {
        tx.reply(Part::Array(if set.len() == 0 { 0 } else { 2 }))?;
    }
    pop(tx, set, is_max, count.unwrap_or(1), count.map_or(Listing::Bare, |_| Listing::Pairs)).await
}

/// Pops from the first key that has members. Returns false, and does not reply, if none has any.
pub(crate) async fn try_zmpop(tx: &mut Tx, ZMPop { keys, is_max, count }: ZMPop<'_>) -> Done<bool> {
    for key in keys.iter() {
        let set = SortedSet::open(tx, key).await?;
        if set.len() > 0 {
            tx.reply(Part::Array(if count.is_some() { 2 } else { 3 }))?;
            tx.reply(Part::Bulk(key.bytes()))?;
            let listing = count.map_or(Listing::Bare, |_| Listing::Nested);
            Box::pin(pop(tx, set, is_max, count.unwrap_or(1), listing)).await?;
            return Ok(true);
        }
    }
    Ok(false)
}

async fn zmpop(tx: &mut Tx, arguments: ZMPop<'_>) -> Done {
    if try_zmpop(tx, arguments).await? { Ok(()) } else { tx.reply(Part::NilArray) }
}

async fn zcard(tx: &mut Tx, ZCard { key }: ZCard<'_>) -> Done {
    let len = SortedSet::open(tx, key).await?.len();
    tx.reply(len as i64)
}

async fn zscore(tx: &mut Tx, ZScore { key, member }: ZScore<'_>) -> Done {
    let set = SortedSet::open(tx, key).await?;
    let score = set.score(tx, member).await?;
    reply_score(tx, score)
}

async fn zmscore(tx: &mut Tx, ZMScore { key, members }: ZMScore<'_>) -> Done {
    let set = SortedSet::open(tx, key).await?;
    tx.reply(Part::Array(members.count()))?;
    set.scores(tx, members.iter(), &mut reply_score).await
}

/// The rank and the score of a member.
#[inline(always)]
async fn locate(tx: &mut Tx, ZRank { key, member, is_reverse }: ZRank<'_>) -> Done<Option<(i64, f64)>> {
    let mut set = SortedSet::open(tx, key).await?;
    let Some(score) = set.score(tx, member).await? else { return Ok(None) };
    let rank = set.rank(tx, &sort_key(score, member)).await?;
    Ok(Some(((if is_reverse { set.len() - 1 - rank } else { rank }) as i64, score)))
}

async fn zrank(tx: &mut Tx, arguments: ZRank<'_>) -> Done {
    let found = locate(tx, arguments).await?;
    tx.reply(found.map_or(Part::Nil, |(rank, _)| Part::Int(rank)))
}

async fn zrank_with_score(
    tx: &mut Tx,
    ZRankWithScore { key, member, is_reverse }: ZRankWithScore<'_>,
) -> Done {
    let Some((rank, score)) = locate(tx, ZRank { key, member, is_reverse }).await? else {
        return tx.reply(Part::NilArray);
    };
    tx.reply(Part::Array(2))?;
    tx.reply(rank)?;
    reply_score(tx, Some(score))
}
