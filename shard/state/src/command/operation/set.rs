//! The set commands.

mod algebra;
mod integers;
mod storage;

pub use algebra::Operator;
use algebra::Pending;
pub(crate) use storage::{Members, Set, holds_integers};

use super::Sequence;
use super::dictionary::{Entries, Page, Window, draw_ranks, sample_size};
use crate::Key;
use crate::command::tx::{Class, Done, Tx};
use crate::encoding::part::Part;

/// SPOP rewrites the members that stay if it removes at least this many times as many.
const REWRITE_RATIO: u64 = 2;

operations! {
    family 5;

    /// SADD.
    write 1 SAdd { key: Key<'a>, members: Sequence<'a, &'a [u8]> } => sadd;
    /// SREM.
    write 2 SRem { key: Key<'a>, members: Sequence<'a, &'a [u8]> } => srem;
    /// SPOP.
    write 3 SPop { key: Key<'a>, count: Option<u64> } => spop;
    /// SMOVE.
    write 4 SMove { from: Key<'a>, to: Key<'a>, member: &'a [u8] } => smove;
    /// SINTERSTORE, SUNIONSTORE and SDIFFSTORE.
    write 5 SStore { operator: Operator, target: Key<'a>, keys: Sequence<'a, Key<'a>> } => algebra::store;
    /// SCARD.
    read 6 SCard { key: Key<'a> } => scard;
    /// SISMEMBER.
    read 7 SIsMember { key: Key<'a>, member: &'a [u8] } => sismember;
    /// SMISMEMBER.
    read 8 SMIsMember { key: Key<'a>, members: Sequence<'a, &'a [u8]> } => smismember;
    /// SMEMBERS.
    read 9 SMembers { key: Key<'a> } => smembers;
    /// SSCAN. `count` is the number of members to look at.
    read 10 SScan { key: Key<'a>, cursor: u64, count: u64, pattern: Option<&'a [u8]> } => sscan;
    /// SRANDMEMBER. A negative `count` allows repetitions.
    read 11 SRandMember { key: Key<'a>, count: Option<i64> } => srandmember;
    /// SINTER, SUNION and SDIFF.
    read 12 SCombine { operator: Operator, keys: Sequence<'a, Key<'a>> } => algebra::list;
    /// SINTERCARD. A `limit` of 0 stands for none.
    read 13 SInterCard { keys: Sequence<'a, Key<'a>>, limit: u64 } => algebra::count;
}

async fn sadd(tx: &mut Tx, SAdd { key, members }: SAdd<'_>) -> Done {
    let (mut set, mut added) = (Set::open(tx, key).await?, 0);
    set.prefetch(tx, members);
    for member in members.iter() {
        added += usize::from(set.insert(tx, member).await?);
    }
    if added > 0 {
        tx.notify(Class::Set, "sadd", key);
        set.save(tx)?;
    }
    tx.reply(added)
}

async fn srem(tx: &mut Tx, SRem { key, members }: SRem<'_>) -> Done {
    let (mut set, mut removed) = (Set::open(tx, key).await?, 0);
    set.prefetch(tx, members);
    for member in members.iter() {
        removed += usize::from(set.remove(tx, member).await?);
    }
    if removed > 0 {
        tx.notify(Class::Set, "srem", key);
        set.save(tx)?;
    }
    tx.reply(removed)
}

async fn spop(tx: &mut Tx, SPop { key, count }: SPop<'_>) -> Done {
    let mut set = Set::open(tx, key).await?;
    let len = set.len() as u64;
    let popped = count.unwrap_or(1).min(len);
    match count {
        None if popped == 0 => tx.reply(Part::Nil)?,
        None => {}
        Some(_) => tx.reply(Part::Set(u32::try_from(popped).unwrap_or(u32::MAX)))?,
    }
    if popped == 0 {
        return Ok(());
    }
    if popped == len || set.is_large() && popped >= REWRITE_RATIO * (len - popped) {
        Box::pin(pop_all_but(tx, &mut set, len - popped)).await?;
    } else {
        for _ in 0..popped {
            let member = set.pop(tx).await?;
            tx.reply(Part::Bulk(&member))?;
        }
    }
    tx.notify(Class::Set, "spop", key);
    set.save(tx)
}

/// Replies with all but `kept` random members, and builds the set again from those.
async fn pop_all_but(tx: &mut Tx, set: &mut Set<'_>, kept: u64) -> Done {
    let len = set.len() as u64;
    let (kept, _) = sample_size(len, Some(kept.cast_signed()))?;
    let mut ranks = draw_ranks(tx, len, kept, true).await?;
    ranks.sort_unstable();
    let (mut ranks, mut pending) = (ranks.into_iter().peekable(), Pending::default());
    let (mut members, mut rank) = (set.members(tx)?, 0);
    while let Some(member) = members.next(tx).await? {
        match ranks.next_if_eq(&rank) {
            Some(_) => pending.push(tx, &member)?,
            None => tx.reply(Part::Bulk(&member))?,
        }
        rank += 1;
    }
    set.clear();
    pending.add_to(tx, set).await
}

async fn smove(tx: &mut Tx, SMove { from, to, member }: SMove<'_>) -> Done {
    let mut source = Set::open(tx, from).await?;
    if source.len() == 0 || from == to {
        let is_member = source.contains(tx, member).await?;
        return tx.reply(is_member);
    }
    let mut target = Set::open(tx, to).await?;
    if !source.remove(tx, member).await? {
        return tx.reply(false);
    }
    tx.notify(Class::Set, "srem", from);
    source.save(tx)?;
    if target.insert(tx, member).await? {
        tx.notify(Class::Set, "sadd", to);
        target.save(tx)?;
    }
    tx.reply(true)
}

async fn scard(tx: &mut Tx, SCard { key }: SCard<'_>) -> Done {
    let set = Set::open(tx, key).await?;
    tx.reply(set.len())
}

async fn sismember(tx: &mut Tx, SIsMember { key, member }: SIsMember<'_>) -> Done {
    let set = Set::open(tx, key).await?;
    let is_member = set.contains(tx, member).await?;
    tx.reply(is_member)
}

async fn smismember(tx: &mut Tx, SMIsMember { key, members }: SMIsMember<'_>) -> Done {
    let set = Set::open(tx, key).await?;
    tx.reply(Part::Array(members.count()))?;
    let (mut members, mut window) = (members.iter(), Window::default());
    while window.refill(&mut members) {
        Box::pin(set.look_up(tx, &window, &mut |tx, is_member| tx.reply(is_member))).await?;
    }
    Ok(())
}

async fn smembers(tx: &mut Tx, SMembers { key }: SMembers<'_>) -> Done {
    let set = Set::open(tx, key).await?;
    reply_all(tx, &set, Part::Set).await
}

async fn reply_all(tx: &mut Tx, set: &Set<'_>, header: fn(u32) -> Part<'static>) -> Done {
    tx.reply(header(u32::try_from(set.len()).unwrap_or(u32::MAX)))?;
    tx.expect_rows(if set.is_large() { set.len() } else { 0 })?;
    set.members(tx)?.reply(tx).await
}

async fn sscan(tx: &mut Tx, SScan { key, cursor, count, pattern }: SScan<'_>) -> Done {
    let set = Set::open(tx, key).await?;
    // A set that was drained has many tombstones among its entry rows, and none in its index.
    let entries = if cursor == 0 && set.is_large() && set.is_short() && set.len() as u64 <= count {
        let (mut members, mut all) = (set.members(tx)?, Vec::new());
        while let Some(member) = members.next(tx).await? {
            all.push(member);
        }
        Entries::Listed(all.into_iter())
    } else {
        set.entries(tx, cursor)?
    };
    entries.reply_page(tx, Page { count, pattern, values: false }).await
}

async fn srandmember(tx: &mut Tx, SRandMember { key, count }: SRandMember<'_>) -> Done {
    let set = Set::open(tx, key).await?;
    let len = set.len() as u64;
    if count.is_some_and(|count| count >= len.cast_signed()) {
        return reply_all(tx, &set, Part::Array).await;
    }
    let (wanted, distinct) = sample_size(len, count)?;
    match count {
        None if wanted == 0 => tx.reply(Part::Nil)?,
        None => {}
        Some(_) => tx.reply(Part::Array(wanted as u32))?,
    }
    for rank in draw_ranks(tx, len, wanted, distinct).await? {
        let member = set.nth(tx, rank).await?;
        tx.reply(Part::Bulk(&member))?;
    }
    Ok(())
}
