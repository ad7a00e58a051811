//! Uniform random ranks for HRANDFIELD, SRANDMEMBER and SPOP.

use std::collections::BTreeSet;

use crate::ReplyError;
use crate::command::tx::{Done, Stop, Tx};

/// The most elements that one command draws.
const COUNT_MAX: u64 = 1 << 20;
/// The memory that a drawn rank takes.
const RANK_BYTES: usize = 24;

/// Returns how many of `len` elements a command draws, and whether they are distinct. A negative
/// `count` allows repetitions.
pub(crate) fn sample_size(len: u64, count: Option<i64>) -> Done<(u64, bool)> {
    let (wanted, distinct) = (count.map_or(1, i64::unsigned_abs), count.is_none_or(|count| count >= 0));
    let wanted = if distinct || len == 0 { wanted.min(len) } else { wanted };
    if wanted > COUNT_MAX { Err(Stop::Limit(ReplyError::AnswerTooLong)) } else { Ok((wanted, distinct)) }
}

/// Draws `wanted` ranks below `len`.
pub(crate) async fn draw_ranks(tx: &mut Tx, len: u64, wanted: u64, distinct: bool) -> Done<Vec<u64>> {
    let (mut ranks, mut drawn) = (Vec::new(), BTreeSet::new());
    for number in 0..wanted {
        tx.pace().await?;
        tx.reserve(RANK_BYTES)?;
        let bound = if distinct { len - wanted + number + 1 } else { len };
        let mut rank = tx.random_below(bound);
        // Robert Floyd's algorithm: a repeated draw is replaced by the largest rank so far.
        if distinct && !drawn.insert(rank) {
            rank = bound - 1;
            drawn.insert(rank);
        }
        ranks.push(rank);
    }
    Ok(ranks)
}
