//! The HyperLogLog commands. A sketch is a string with the same bytes as in Redis.

mod estimate;
mod sketch;
mod sparse;

use bytes::Bytes;
pub use sketch::self_test;
use sketch::{
    Corrupted, REGISTERS, SOUND_BYTES_MAX, Sketch, add_to_pieces, count_registers, merge_dense, raise_all,
};

use super::Sequence;
use super::divided::divides;
use crate::Key;
use crate::command::execute::as_string;
use crate::command::tx::{Class, Done, Need, Pieces, Stop, Tx};
use crate::encoding::part::Part;
use crate::encoding::row::Row;
use crate::limits::OFFLOAD_BYTES_MIN;

operations! {
    family 8;

    /// PFADD.
    write 1 PfAdd { key: Key<'a>, elements: Sequence<'a, &'a [u8]> } => pfadd;
    /// PFMERGE.
    write 2 PfMerge { target: Key<'a>, sources: Sequence<'a, Key<'a>> } => pfmerge;
    /// PFDEBUG. `subcommand` is the client's text, because Redis checks the key first.
    write 3 PfDebug { key: Key<'a>, subcommand: &'a [u8] } => pfdebug;
    /// PFCOUNT. It is not logged, so only the memory of its replica keeps the count.
    read 4 PfCount { keys: Sequence<'a, Key<'a>> } => pfcount;
}

/// Enough of a string to tell that it is too long.
const NEED: Need = Need::StringPrefix(SOUND_BYTES_MAX + 1);
/// A PFADD with more elements reads a divided sketch whole.
const FEW_ELEMENTS_MAX: u32 = 16;

impl From<Corrupted> for Stop {
    fn from(Corrupted: Corrupted) -> Self {
        Self::failure("INVALIDOBJ Corrupted HLL object detected")
    }
}

/// The sketch that a key holds, if it exists.
fn open(row: Option<Row<'_>>) -> Done<Option<Sketch<'_>>> {
    let Some(row) = as_string(row)? else { return Ok(None) };
    match Sketch::open(row.value) {
        None => Err(Stop::failure("WRONGTYPE Key is not a valid HyperLogLog string value.")),
        Some(_) if row.value.len() > SOUND_BYTES_MAX => Err(Corrupted.into()),
        sketch => Ok(sketch),
    }
}

/// Writes a sketch whose registers may have changed. The key keeps the expiry of its `old` row.
fn commit(tx: &mut Tx, key: Key<'_>, old: Option<Row<'_>>, mut sketch: Sketch<'_>) -> Done {
    sketch.invalidate();
    tx.notify(Class::String, "pfadd", key);
    tx.put(key, &Row::string(sketch.bytes(), old.and_then(|row| row.expiry_ms)))
}

/// Merges the sketches of keys into `registers`. Returns whether any of them is dense.
async fn merge(tx: &mut Tx, keys: Sequence<'_, Key<'_>>, registers: &mut Vec<u8>) -> Done<bool> {
    let (mut has_dense, mut backlog) = (false, tx.backlog(OFFLOAD_BYTES_MIN));
    tx.find_each(keys.iter(), NEED, |tx, _, found| {
        let row = found.live()?;
        tx.count_lookup(row.is_some());
        let Some(sketch) = open(row)? else { return Ok(()) };
        has_dense |= sketch.is_dense();
        // A sparse sketch may turn out to be corrupted, so it cannot wait.
        if sketch.is_dense() && backlog.admit(tx, sketch.bytes().len())? {
            backlog.push(found.share(sketch.bytes()), sketch.bytes().len());
            return Ok(());
        }
        Ok(sketch.merge_into(registers)?)
    })
    .await?;
    let step = |registers: &mut Vec<u8>, dense: Bytes| {
        merge_dense(&dense, registers);
        0
    };
    backlog.finish(tx, registers, step).await.map(|_| has_dense)
}

async fn pfadd(tx: &mut Tx, PfAdd { key, elements }: PfAdd<'_>) -> Done {
    let mut found = tx.find(key, Need::Prefix(SOUND_BYTES_MAX + 1)).await?;
    let mut pieces = Pieces::open(tx, key, found.live()?)?;
    if let Some(pieces) = &mut pieces {
        if elements.count() <= FEW_ELEMENTS_MAX && add_to_pieces(tx, pieces, elements.iter()).await? {
            return finish_pieces(tx, key, pieces);
        }
        found = tx.find(key, NEED).await?;
    }
    let row = found.live()?;
    let (mut sketch, mut has_changed) = (open(row)?.unwrap_or_else(Sketch::empty), row.is_none());
    for element in elements.iter() {
        tx.pace().await?;
        has_changed |= sketch.add(element)?;
    }
    let len = sketch.bytes().len();
    if has_changed && sketch.is_dense() && divides(&tx.context().env, len) {
        sketch.invalidate();
        let old = row.unwrap_or(Row::string(b"", None));
        let mut pieces = match pieces.filter(|pieces| pieces.len() == len) {
            Some(mut pieces) => {
                Box::pin(pieces.write_difference(tx, old.value, sketch.bytes())).await.map(|()| pieces)?
            }
            None => Box::pin(Pieces::divide(tx, key, Row { value: sketch.bytes(), ..old }, len)).await?,
        };
        return finish_pieces(tx, key, &mut pieces);
    }
    if has_changed {
        commit(tx, key, row, sketch)?;
    }
    tx.reply(has_changed)
}

fn finish_pieces(tx: &mut Tx, key: Key<'_>, pieces: &mut Pieces<'_>) -> Done {
    let has_changed = pieces.save(tx)?;
    if has_changed {
        tx.notify(Class::String, "pfadd", key);
    }
    tx.reply(has_changed)
}

async fn pfmerge(tx: &mut Tx, PfMerge { target, sources }: PfMerge<'_>) -> Done {
    let found = tx.find(target, NEED).await?;
    let row = found.live()?;
    let mut sketch = open(row)?.unwrap_or_else(Sketch::empty);
    let (old, mut merged) = (sketch.registers()?, vec![0; REGISTERS]);
    // Boxed, because its window of reads would make every program's future large.
    if Box::pin(merge(tx, sources, &mut merged)).await? || sketch.is_dense() {
        raise_all(&mut merged, &old);
        sketch.set_dense(&merged);
    } else {
        for index in (0..REGISTERS).filter(|&index| merged[index] > old[index]) {
            if !sketch.is_dense() {
                tx.pace().await?;
            }
            sketch.raise(index, merged[index])?;
        }
    }
    commit(tx, target, row, sketch)?;
    tx.reply(Part::Ok)
}

async fn pfcount(tx: &mut Tx, PfCount { keys }: PfCount<'_>) -> Done {
    let (1, Some(key)) = (keys.count(), keys.iter().next()) else {
        let mut registers = vec![0; REGISTERS];
        Box::pin(merge(tx, keys, &mut registers)).await?;
        return tx.reply(count_registers(&registers));
    };
    let version = tx.version_name(key).await?;
    if let Some(count) = version.and_then(|version| tx.context().lookups.estimates.get(version)) {
        tx.count_lookup(true);
        return tx.reply(count);
    }
    let found = tx.find(key, NEED).await?;
    let row = found.live()?;
    tx.count_lookup(row.is_some());
    let count = open(row)?.map_or(Ok(0), |sketch| sketch.count())?;
    version.into_iter().for_each(|version| tx.context().lookups.estimates.insert(version, count));
    tx.reply(count)
}

async fn pfdebug(tx: &mut Tx, PfDebug { key, subcommand }: PfDebug<'_>) -> Done {
    let found = tx.find(key, NEED).await?;
    let row = found.live()?;
    let mut sketch = open(row)?.ok_or_else(|| Stop::failure("ERR The specified key does not exist"))?;
    let was_dense = sketch.is_dense();
    match &subcommand.to_ascii_lowercase()[..] {
        b"encoding" => tx.reply(Part::Simple(if was_dense { b"dense" } else { b"sparse" })),
        b"decode" if was_dense => Err(Stop::failure("ERR HLL encoding is not sparse")),
        b"decode" => {
            let runs = sparse::runs(sketch.bytes()).map(|run| match (run.value, run.extent.len()) {
                (0, 1) => format!("z:{}", run.len),
                (0, _) => format!("Z:{}", run.len),
                (value, _) => format!("v:{value},{}", run.len),
            });
            tx.reply(Part::Bulk(runs.collect::<Vec<_>>().join(" ").as_bytes()))
        }
        name @ (b"todense" | b"getreg") => {
            if !was_dense {
                sketch.make_dense()?;
                tx.put(key, &Row::string(sketch.bytes(), row.and_then(|row| row.expiry_ms)))?;
            }
            if name == b"todense" {
                return tx.reply(!was_dense);
            }
            tx.reply(Part::array(REGISTERS))?;
            sketch.registers()?.into_iter().try_for_each(|value| tx.reply(i64::from(value)))
        }
        _ => Err(Stop::failure([b"ERR Unknown PFDEBUG subcommand '", subcommand, b"'"].concat())),
    }
}
