//! The hash commands.

mod deadlines;
mod expiry;
mod sample;
mod storage;

pub use deadlines::Deadlines;
pub use expiry::Condition;
pub(crate) use storage::Hash;

use super::Sequence;
use super::dictionary::Page;
use crate::command::execute::float;
use crate::command::execute::number::parse_int;
use crate::command::tx::{Done, Tx};
use crate::encoding::part::Part;
use crate::{Expire, Key, ReplyError, SetWhen};

/// Fields and their values.
pub type Pairs<'a> = Sequence<'a, (&'a [u8], &'a [u8])>;
/// Field names.
pub type Fields<'a> = Sequence<'a, &'a [u8]>;

operations! {
    family 3;

    /// HSET replies with the number of new fields. HMSET (`replies_ok`) replies with OK.
    write 1 HSet { key: Key<'a>, pairs: Pairs<'a>, replies_ok: bool } => hset;
    /// HSETNX.
    write 2 HSetNx { key: Key<'a>, field: &'a [u8], value: &'a [u8] } => hsetnx;
    /// HDEL.
    write 3 HDel { key: Key<'a>, fields: Fields<'a> } => hdel;
    /// HINCRBY.
    write 4 HIncrBy { key: Key<'a>, field: &'a [u8], delta: i64 } => hincrby;
    /// HINCRBYFLOAT. `delta` is the client's text.
    write 5 HIncrByFloat { key: Key<'a>, field: &'a [u8], delta: &'a [u8] } => hincrbyfloat;
    /// HGET.
    read 6 HGet { key: Key<'a>, field: &'a [u8] } => hget;
    /// HMGET.
    read 7 HMGet { key: Key<'a>, fields: Fields<'a> } => hmget;
    /// HEXISTS.
    read 8 HExists { key: Key<'a>, field: &'a [u8] } => hexists;
    /// HSTRLEN.
    read 9 HStrLen { key: Key<'a>, field: &'a [u8] } => hstrlen;
    /// HLEN.
    read 10 HLen { key: Key<'a> } => hlen;
    /// HKEYS (`fields`), HVALS (`values`) and HGETALL (both).
    read 11 HGetAll { key: Key<'a>, fields: bool, values: bool } => hgetall;
    /// HSCAN. `count` is the number of fields to look at.
    read 12 HScan { key: Key<'a>, cursor: u64, count: u64, pattern: Option<&'a [u8]> } => hscan;
    /// HRANDFIELD. A negative `count` allows repetitions.
    read 13 HRandField { key: Key<'a>, count: Option<i64>, values: bool } => sample::hrandfield;
    /// HEXPIRE, HPEXPIRE, HEXPIREAT and HPEXPIREAT. `millis` is a Unix time if `absolute`.
    write 14 HExpire {
        key: Key<'a>, millis: u64, absolute: bool, condition: Condition, fields: Fields<'a>
    } => expiry::hexpire;
    /// HPERSIST.
    write 15 HPersist { key: Key<'a>, fields: Fields<'a> } => expiry::hpersist;
    /// HTTL, HPTTL, HEXPIRETIME and HPEXPIRETIME.
    read 16 HTtl { key: Key<'a>, in_millis: bool, absolute: bool, fields: Fields<'a> } => expiry::httl;
    /// Deletes a batch of expired fields. The garbage collector of a leader logs it.
    write 17 HReap { key: Key<'a> } => expiry::hreap;
    /// HGETDEL.
    write 18 HGetDel { key: Key<'a>, fields: Fields<'a> } => hgetdel;
    /// HGETEX.
    write 19 HGetEx { key: Key<'a>, expire: Expire, fields: Fields<'a> } => expiry::hgetex;
    /// HSETEX. `when` must hold for every field.
    write 20 HSetEx { key: Key<'a>, when: SetWhen, expire: Expire, pairs: Pairs<'a> } => expiry::hsetex;
    /// HSCAN with NOVALUES.
    read 21 HScanFields { key: Key<'a>, cursor: u64, count: u64, pattern: Option<&'a [u8]> } => hscan_fields;
}

async fn hset(tx: &mut Tx, HSet { key, pairs, replies_ok }: HSet<'_>) -> Done {
    let (mut hash, mut added) = (Hash::open(tx, key).await?, 0);
    hash.prefetch(tx, pairs.count(), pairs.iter().map(|(field, _)| field));
    for (field, value) in pairs.iter() {
        added += usize::from(hash.set(tx, field, value, None).await?);
    }
    hash.save(tx, "hset").await?;
    tx.reply(if replies_ok { Part::Ok } else { added.into() })
}

async fn hsetnx(tx: &mut Tx, HSetNx { key, field, value }: HSetNx<'_>) -> Done {
    let mut hash = Hash::open(tx, key).await?;
    let is_new = hash.get(tx, field).await?.is_none();
    if is_new {
        hash.set(tx, field, value, None).await?;
        hash.save(tx, "hset").await?;
    }
    tx.reply(is_new)
}

async fn hdel(tx: &mut Tx, HDel { key, fields }: HDel<'_>) -> Done {
    let (mut hash, mut removed) = (Hash::open(tx, key).await?, 0);
    hash.prefetch(tx, fields.count(), fields.iter());
    for field in fields.iter() {
        removed += usize::from(hash.remove(tx, field).await?);
    }
    if removed > 0 {
        hash.save(tx, "hdel").await?;
    }
    tx.reply(removed)
}

async fn hgetdel(tx: &mut Tx, HGetDel { key, fields }: HGetDel<'_>) -> Done {
    let (mut hash, mut has_changed) = (Hash::open(tx, key).await?, false);
    tx.reply(Part::Array(fields.count()))?;
    for field in fields.iter() {
        let value = hash.get(tx, field).await?;
        tx.reply(value.as_deref())?;
        has_changed |= value.is_some() && hash.remove(tx, field).await?;
    }
    if has_changed { hash.save(tx, "hdel").await } else { Ok(()) }
}

async fn hincrby(tx: &mut Tx, HIncrBy { key, field, delta }: HIncrBy<'_>) -> Done {
    let mut hash = Hash::open(tx, key).await?;
    let old = hash.field(tx, field).await?;
    let number = old.as_ref().map_or(Some(0), |old| parse_int(&old.value));
    let sum = number.ok_or(ReplyError::FieldNotAnInteger)?.checked_add(delta).ok_or(ReplyError::Overflow)?;
    hash.set(tx, field, itoa::Buffer::new().format(sum).as_bytes(), old.and_then(|old| old.deadline_ms))
        .await?;
    hash.save(tx, "hincrby").await?;
    tx.reply(sum)
}

async fn hincrbyfloat(tx: &mut Tx, HIncrByFloat { key, field, delta }: HIncrByFloat<'_>) -> Done {
    let mut hash = Hash::open(tx, key).await?;
    let mut sum = Vec::new();
    let old = hash.field(tx, field).await?;
    let number = old.as_ref().map_or(&b"0"[..], |old| &old.value);
    float::add(number, delta, &mut sum).map_err(|error| match error {
        ReplyError::NotAFloat => ReplyError::FieldNotAFloat,
        other => other,
    })?;
    hash.set(tx, field, &sum, old.and_then(|old| old.deadline_ms)).await?;
    hash.save(tx, "hincrbyfloat").await?;
    tx.reply(Part::Bulk(&sum))
}

async fn hget(tx: &mut Tx, HGet { key, field }: HGet<'_>) -> Done {
    let hash = Hash::open(tx, key).await?;
    let value = hash.get(tx, field).await?;
    tx.reply(value.as_deref())
}

async fn hmget(tx: &mut Tx, HMGet { key, fields }: HMGet<'_>) -> Done {
    let hash = Hash::open(tx, key).await?;
    tx.reply(Part::Array(fields.count()))?;
    hash.fields(tx, fields, &mut |tx, found| tx.reply(found.map(|(_, value)| value))).await
}

async fn hexists(tx: &mut Tx, HExists { key, field }: HExists<'_>) -> Done {
    let hash = Hash::open(tx, key).await?;
    let exists = hash.get(tx, field).await?.is_some();
    tx.reply(exists)
}

async fn hstrlen(tx: &mut Tx, HStrLen { key, field }: HStrLen<'_>) -> Done {
    let hash = Hash::open(tx, key).await?;
    let len = hash.get(tx, field).await?.map_or(0, |value| value.len());
    tx.reply(len)
}

async fn hlen(tx: &mut Tx, HLen { key }: HLen<'_>) -> Done {
    let hash = Hash::open(tx, key).await?;
    let len = hash.len(tx).await?;
    tx.reply(len)
}

async fn hgetall(tx: &mut Tx, HGetAll { key, fields, values }: HGetAll<'_>) -> Done {
    let hash = Hash::open(tx, key).await?;
    let kind = if fields && values { Part::Map } else { Part::Array };
    let header = if tx.is_streamed() {
        let len = hash.len(tx).await?;
        tx.reply_counted_header(kind, len)?
    } else {
        tx.reply_header(kind)?
    };
    tx.expect_rows(hash.rows())?;
    tx.expect_reply(2 * hash.rows(), hash.bytes());
    let mut len = 0;
    let reply = |tx: &mut Tx, field: &[u8], value: &[u8]| {
        len += 1;
        if fields {
            tx.reply(Part::Bulk(field))?;
        }
        if values { tx.reply(Part::Bulk(value)) } else { Ok(()) }
    };
    hash.entries(tx, 0)?.for_each(tx, reply).await?;
    tx.set_count(header, len);
    Ok(())
}

async fn hscan(tx: &mut Tx, HScan { key, cursor, count, pattern }: HScan<'_>) -> Done {
    let hash = Hash::open(tx, key).await?;
    hash.entries(tx, cursor)?.reply_page(tx, Page { count, pattern, values: true }).await
}

async fn hscan_fields(tx: &mut Tx, HScanFields { key, cursor, count, pattern }: HScanFields<'_>) -> Done {
    let hash = Hash::open(tx, key).await?;
    hash.entries(tx, cursor)?.reply_page(tx, Page { count, pattern, values: false }).await
}
