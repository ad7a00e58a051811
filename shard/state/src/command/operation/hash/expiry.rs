//! The commands that set, read and clear the deadlines of hash fields.

use super::storage::{Field, Hash};
use super::{HExpire, HGetEx, HPersist, HReap, HSetEx, HTtl};
use crate::command::operation::{Argument, Piece};
use crate::command::tx::{Class, Done, Tx};
use crate::encoding::part::Part;
use crate::limits::FIELD_DEADLINE_MS_MAX;
use crate::{Expire, Malformed, ReplyError, SetWhen};

// The replies for one field.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const UNCHANGED: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// When HEXPIRE changes a deadline. A field without one counts as expiring never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// In every case.
    Always = 0,
    /// NX: the field has no deadline.
    Absent = 1,
    /// XX: the field has a deadline.
    Present = 2,
    /// GT: the new deadline is later.
    Later = 3,
    /// LT: the new deadline is earlier.
    Earlier = 4,
}

impl Condition {
    fn holds(self, old: Option<u64>, new: u64) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => old.is_none(),
            Self::Present => old.is_some(),
            Self::Later => old.is_some_and(|old| new > old),
            Self::Earlier => old.is_none_or(|old| new < old),
        }
    }
}

impl<'a> Argument<'a> for Condition {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let all = [Self::Always, Self::Absent, Self::Present, Self::Later, Self::Earlier];
        all.get(usize::from(u8::take(input)?)).copied().ok_or(Malformed)
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(Piece::Name(["Always", "Absent", "Present", "Later", "Earlier"][*self as usize]));
    }
}

/// Converts a duration or a Unix time to the time that rows store.
fn deadline(tx: &Tx, millis: u64, absolute: bool) -> Done<u64> {
    let env = &tx.context().env;
    let at = if absolute { millis } else { millis.saturating_add(env.time_ms) };
    if at > FIELD_DEADLINE_MS_MAX {
        return Err(ReplyError::InvalidExpire.into());
    }
    Ok(if absolute { at.saturating_add_signed(env.time_shift_ms) } else { at })
}

/// The deadline that an option of HGETEX or HSETEX sets, and whether it has passed.
fn new_deadline(tx: &Tx, expire: Expire) -> Done<(Option<u64>, bool)> {
    let (Expire::At(millis) | Expire::In(millis)) = expire else { return Ok((None, false)) };
    let at = deadline(tx, millis.cast_unsigned(), matches!(expire, Expire::At(_)))?;
    Ok((Some(at), at <= tx.context().env.time_ms))
}

pub(super) async fn hgetex(tx: &mut Tx, HGetEx { key, expire, fields }: HGetEx<'_>) -> Done {
    let (mut hash, (at, is_past)) = (Hash::open(tx, key).await?, new_deadline(tx, expire)?);
    let mut has_changed = false;
    tx.reply(Part::Array(fields.count()))?;
    for field in fields.iter() {
        let old = hash.field(tx, field).await?;
        tx.reply(old.as_ref().map(|old| &old.value[..]))?;
        if let Some(old) = old.filter(|old| expire != Expire::Keep && at.or(old.deadline_ms).is_some()) {
            if is_past { hash.remove(tx, field).await } else { hash.set(tx, field, &old.value, at).await }?;
            has_changed = true;
        }
    }
    let event = if is_past { "hdel" } else { at.map_or("hpersist", |_| "hexpire") };
    if has_changed { hash.save(tx, event).await } else { Ok(()) }
}

pub(super) async fn hsetex(tx: &mut Tx, HSetEx { key, when, expire, pairs }: HSetEx<'_>) -> Done {
    let (mut hash, (at, is_past)) = (Hash::open(tx, key).await?, new_deadline(tx, expire)?);
    for (field, _) in pairs.iter().filter(|_| when != SetWhen::Always) {
        if hash.field(tx, field).await?.is_some() != (when == SetWhen::Present) {
            return tx.reply(false);
        }
    }
    let mut has_changed = !is_past;
    for (field, value) in pairs.iter() {
        if is_past {
            has_changed |= hash.remove(tx, field).await?;
        } else {
            let old = if expire == Expire::Keep { hash.field(tx, field).await? } else { None };
            hash.set(tx, field, value, old.map_or(at, |old| old.deadline_ms)).await?;
        }
    }
    if has_changed {
        tx.notify(Class::Hash, "hset", key);
        hash.save(tx, at.map(|_| if is_past { "hdel" } else { "hexpire" })).await?;
    }
    tx.reply(true)
}

pub(super) async fn hexpire(
    tx: &mut Tx,
    HExpire { key, millis, absolute, condition, fields }: HExpire<'_>,
) -> Done {
    let (mut hash, at) = (Hash::open(tx, key).await?, deadline(tx, millis, absolute)?);
    let (is_past, mut has_changed) = (at <= tx.context().env.time_ms, false);
    tx.reply(Part::Array(fields.count()))?;
    hash.prefetch(tx, fields.count(), fields.iter());
    for field in fields.iter() {
        let reply = match hash.field(tx, field).await? {
            None => NO_FIELD,
            Some(old) if !condition.holds(old.deadline_ms, at) => UNCHANGED,
            Some(_) if is_past => hash.remove(tx, field).await.map(|_| DELETED)?,
            Some(old) => hash.set(tx, field, &old.value, Some(at)).await.map(|_| CHANGED)?,
        };
        has_changed |= reply >= CHANGED;
        tx.reply(reply)?;
    }
    if has_changed { hash.save(tx, if is_past { "hdel" } else { "hexpire" }).await } else { Ok(()) }
}

pub(super) async fn hpersist(tx: &mut Tx, HPersist { key, fields }: HPersist<'_>) -> Done {
    let (mut hash, mut has_changed) = (Hash::open(tx, key).await?, false);
    tx.reply(Part::Array(fields.count()))?;
    for field in fields.iter() {
        let reply = match hash.field(tx, field).await? {
            None => NO_FIELD,
            Some(Field { deadline_ms: None, .. }) => NO_DEADLINE,
            Some(old) => hash.set(tx, field, &old.value, None).await.map(|_| CHANGED)?,
        };
        has_changed |= reply == CHANGED;
        tx.reply(reply)?;
    }
    if has_changed { hash.save(tx, "hpersist").await } else { Ok(()) }
}

/// Seconds are rounded up, as in Redis.
pub(super) async fn httl(tx: &mut Tx, HTtl { key, in_millis, absolute, fields }: HTtl<'_>) -> Done {
    let (hash, env) = (Hash::open(tx, key).await?, tx.context().env);
    tx.reply(Part::Array(fields.count()))?;
    let mut reply = |tx: &mut Tx, found: Option<(Option<u64>, &[u8])>| {
        let reply = match found.map(|(deadline_ms, _)| deadline_ms) {
            None => NO_FIELD,
            Some(None) => NO_DEADLINE,
            Some(Some(at)) => {
                let millis =
                    if absolute { at.saturating_sub_signed(env.time_shift_ms) } else { at - env.time_ms };
                (if in_millis { millis } else { millis.div_ceil(1_000) }).cast_signed()
            }
        };
        tx.reply(reply)
    };
    hash.fields(tx, fields, &mut reply).await
}

pub(super) async fn hreap(tx: &mut Tx, HReap { key }: HReap<'_>) -> Done {
    Hash::open(tx, key).await?.reap(tx).await?;
    tx.reply(Part::Ok)
}
