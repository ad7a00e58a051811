//! HRANDFIELD.
//!
//! A hash has no index by rank. If the hash is short compared with the count, the command draws
//! ranks and collects them in one pass, which is exactly uniform. Otherwise each draw seeks to a
//! random position and picks one of the next [`WINDOW`] fields, which is nearly uniform.

use std::collections::{BTreeMap, BTreeSet};

use super::HRandField;
use super::storage::{Entry, Hash, POSITIONS};
use crate::ReplyError;
use crate::command::tx::{Done, Stop, Tx};
use crate::encoding::part::Part;
use crate::encoding::row::RowError;

/// The number of consecutive fields among which one seek picks.
const WINDOW: u64 = 32;
/// A hash of at most this many fields is always sampled in one pass. Every inline hash is.
const ONE_PASS_LEN_MAX: u64 = 1024;
/// The most fields that one command returns.
const COUNT_MAX: u64 = 1 << 20;

pub(super) async fn hrandfield(tx: &mut Tx, HRandField { key, count, values }: HRandField<'_>) -> Done {
    let hash = Hash::open(tx, key).await?;
    let (len, distinct) = (hash.len() as u64, count.is_none_or(|count| count >= 0));
    let wanted = count.map_or(1, i64::unsigned_abs);
    let wanted = if distinct || len == 0 { wanted.min(len) } else { wanted };
    if wanted > COUNT_MAX {
        return Err(Stop::Limit(ReplyError::AnswerTooLong));
    }
    match count {
        None if wanted == 0 => tx.reply(Part::Nil)?,
        None => {}
        Some(_) if values => tx.reply(Part::Pairs(wanted as u32))?,
        Some(_) => tx.reply(Part::Array(wanted as u32))?,
    }
    if len <= ONE_PASS_LEN_MAX.max(wanted * WINDOW) {
        return in_one_pass(tx, &hash, wanted, distinct, values).await;
    }
    let (mut seen, mut left) = (BTreeSet::new(), wanted);
    // Seeks may never reach some fields if their positions are crowded. A scan then supplies the rest.
    let (mut seeks, mut scan) = (0..4 * wanted + 64, hash.entries(tx, 0)?);
    while left > 0 {
        let entry = match seeks.next() {
            Some(_) => by_seeking(tx, &hash).await?,
            None => scan.next(tx).await?.ok_or_else(miscounted)?,
        };
        if !distinct || seen.insert(entry.field.clone()) {
            reply(tx, &entry, values)?;
            left -= 1;
        }
    }
    Ok(())
}

fn reply(tx: &mut Tx, entry: &Entry, values: bool) -> Done {
    if !values {
        return tx.reply(Part::Bulk(&entry.field));
    }
    [Part::Pair, Part::Bulk(&entry.field), Part::Bulk(&entry.value)]
        .into_iter()
        .try_for_each(|part| tx.reply(part))
}

/// The metadata row counts more fields than there are element rows.
fn miscounted() -> Stop {
    RowError::of(b"").into()
}

async fn in_one_pass(tx: &mut Tx, hash: &Hash<'_>, wanted: u64, distinct: bool, values: bool) -> Done {
    let len = hash.len() as u64;
    let (mut ranks, mut drawn) = (Vec::new(), BTreeMap::new());
    for bound in (0..wanted).map(|number| if distinct { len - wanted + number + 1 } else { len }) {
        tx.pace().await?;
        // Robert Floyd's algorithm: a repeated draw is replaced by the largest rank so far.
        let rank = tx.random_below(bound);
        let rank = if distinct && drawn.contains_key(&rank) { bound - 1 } else { rank };
        drawn.insert(rank, None);
        ranks.push(rank);
    }
    let (mut entries, mut next_rank, mut held_bytes) = (hash.entries(tx, 0)?, 0, 0);
    for (&rank, slot) in &mut drawn {
        for _ in next_rank..rank {
            entries.next(tx).await?;
        }
        next_rank = rank + 1;
        let mut entry = entries.next(tx).await?.ok_or_else(miscounted)?;
        if !values {
            entry.value = Vec::new();
        }
        held_bytes += entry.field.len() + entry.value.len();
        if held_bytes > tx.limits().reply_value_bytes_max {
            return Err(Stop::Limit(ReplyError::AnswerTooLong));
        }
        tx.reserve(entry.field.len() + entry.value.len())?;
        *slot = Some(entry);
    }
    for rank in ranks {
        tx.pace().await?;
        reply(tx, drawn[&rank].as_ref().expect("every drawn rank was collected"), values)?;
    }
    Ok(())
}

async fn by_seeking(tx: &mut Tx, hash: &Hash<'_>) -> Done<Entry> {
    let (position, mut skips) = (tx.random_below(POSITIONS), tx.random_below(WINDOW));
    // A window that reaches the end continues at the first field.
    for position in [position, 0] {
        let mut entries = hash.entries(tx, position)?;
        while let Some(entry) = entries.next(tx).await? {
            if skips == 0 {
                return Ok(entry);
            }
            skips -= 1;
        }
    }
    Err(miscounted())
}
