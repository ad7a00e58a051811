//! The commands that set, read and clear the deadlines of hash fields.

use super::storage::{Field, Hash};
use super::{HExpire, HPersist, HReap, HTtl};
use crate::command::operation::{Argument, Piece};
use crate::command::tx::{Done, Tx};
use crate::encoding::part::Part;
use crate::limits::FIELD_DEADLINE_MS_MAX;
use crate::{Malformed, ReplyError};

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

pub(super) async fn hexpire(
    tx: &mut Tx,
    HExpire { key, millis, absolute, condition, fields }: HExpire<'_>,
) -> Done {
    let (mut hash, env) = (Hash::open(tx, key).await?, tx.context().env);
    let at = if absolute { millis } else { millis.saturating_add(env.time_ms) };
    if at > FIELD_DEADLINE_MS_MAX {
        return Err(ReplyError::InvalidExpire.into());
    }
    let at = if absolute { at.saturating_add_signed(env.time_shift_ms) } else { at };
    let (is_past, mut has_changed) = (at <= env.time_ms, false);
    tx.reply(Part::Array(fields.count()))?;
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
    for field in fields.iter() {
        let reply = match hash.field(tx, field).await?.map(|field| field.deadline_ms) {
            None => NO_FIELD,
            Some(None) => NO_DEADLINE,
            Some(Some(at)) => {
                let millis =
                    if absolute { at.saturating_sub_signed(env.time_shift_ms) } else { at - env.time_ms };
                (if in_millis { millis } else { millis.div_ceil(1_000) }).cast_signed()
            }
        };
        tx.reply(reply)?;
    }
    Ok(())
}

pub(super) async fn hreap(tx: &mut Tx, HReap { key }: HReap<'_>) -> Done {
    Hash::open(tx, key).await?.reap(tx).await?;
    tx.reply(Part::Ok)
}
