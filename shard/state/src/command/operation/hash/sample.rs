//! HRANDFIELD.
//!
//! A hash has no index by rank. If the hash is short compared with the count, the command draws
//! ranks and collects them in one pass, which is exactly uniform. Otherwise each draw seeks to a
//! random position and picks one of the next [`WINDOW`] fields, which is nearly uniform.

use std::collections::{BTreeMap, BTreeSet};

use super::HRandField;
use super::storage::Hash;
use crate::ReplyError;
use crate::command::operation::dictionary::{Entry, POSITIONS, draw_ranks, inconsistent, sample_size};
use crate::command::tx::{Done, Stop, Tx};
use crate::encoding::part::Part;

/// The number of consecutive fields among which one seek picks.
const WINDOW: u64 = 32;
/// A hash of at most this many fields is always sampled in one pass. Every inline hash is.
const ONE_PASS_LEN_MAX: u64 = 1024;

pub(super) async fn hrandfield(tx: &mut Tx, HRandField { key, count, values }: HRandField<'_>) -> Done {
    let hash = Hash::open(tx, key).await?;
    let len = hash.len(tx).await? as u64;
    let (wanted, distinct) = sample_size(len, count)?;
    match count {
        None if wanted == 0 => tx.reply(Part::Nil)?,
        None => {}
        Some(_) if values => tx.reply(Part::Pairs(wanted as u32))?,
        Some(_) => tx.reply(Part::Array(wanted as u32))?,
    }
    if len <= ONE_PASS_LEN_MAX.max(wanted * WINDOW) {
        return in_one_pass(tx, &hash, len, wanted, distinct, values).await;
    }
    let (mut seen, mut left) = (BTreeSet::new(), wanted);
    // Seeks may never reach some fields if their positions are crowded. A scan then supplies the rest.
    let (mut seeks, mut scan) = (0..4 * wanted + 64, hash.entries(tx, 0)?);
    while left > 0 {
        let entry = match seeks.next() {
            Some(_) => by_seeking(tx, &hash).await?,
            None => scan.next(tx).await?.ok_or_else(inconsistent)?,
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

async fn in_one_pass(
    tx: &mut Tx,
    hash: &Hash<'_>,
    len: u64,
    wanted: u64,
    distinct: bool,
    values: bool,
) -> Done {
    let ranks = draw_ranks(tx, len, wanted, distinct).await?;
    let mut drawn = BTreeMap::new();
    for &rank in &ranks {
        tx.pace().await?;
        drawn.insert(rank, None);
    }
    let (mut entries, mut next_rank, mut held_bytes) = (hash.entries(tx, 0)?, 0, 0);
    for (&rank, slot) in &mut drawn {
        let named = entries.nth_named(tx, rank - next_rank).await?.map_err(|_| inconsistent())?;
        next_rank = rank + 1;
        let mut entry = entries.resolve(tx, named).await?;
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
        match entries.nth_named(tx, skips).await? {
            Ok(entry) => return entries.resolve(tx, entry).await,
            Err(left) => skips = left,
        }
    }
    Err(inconsistent())
}
