//! Operations on strings and on keys of any type.
//!
//! [`Command`] and [`Read`] are frozen, so their variants are wrapped instead of getting opcodes.
//! Single-row variants call the pure functions that also serve their direct path.

use std::collections::BTreeSet;

pub use super::conditional::Comparison;
use pinion_io::planted;

use super::hash::{Deadlines, Hash};
use super::{Argument, Piece, Sequence, conditional, divided};
use crate::command::execute::bits::combine;
use crate::command::execute::{Footprint, Write as RowWrite, as_string, execute_one};
use crate::command::read::{longest_common_subsequence, tell_one};
use crate::command::tx::{Class, Done, Need, Pieces, Stop, Tx, expiry_events, single_row_events};
use crate::encoding::part::Part;
use crate::encoding::row::Row;
use crate::limits::{BITOP_BYTES_MAX, FLOAT_BYTES_MAX, VALUE_BYTES_MAX};
use crate::membership::members::Level;
use crate::{
    BitOp, Command, Expire, Key, KeyType, Keyspace, List, Malformed, Read, Reply, ReplyError, SetWhen,
};

operations! {
    family 1;

    /// A string or keyspace write.
    write 1 Write { command: Command<'a> } => write;
    /// A string or keyspace read that names its keys.
    read 2 Query { read: Read<'a> } => query;
    /// WATCH. Replies with an array: the timestamp of the snapshot, then 1 or 0 for each key,
    /// depending on whether it exists. From exec level 3 on, the first deadline of a live hash field replaces the 1.
    read 3 Watch { keys: Sequence<'a, Key<'a>> } => watch;
    /// MOVE, and COPY to another database. Replies 1, or 0 if the source is absent or the target stays.
    write 4 Transfer { from: Key<'a>, to: Key<'a>, database: u8, replace: bool, remove: bool } => transfer;
    /// Deletes those keys that have expired. A leader logs it for a database other than 0.
    write 5 Reap { keys: Sequence<'a, Key<'a>> } => reap;
    /// RESTORE of a string. It differs from `Write` only in its keyspace event.
    write 16 RestoreString { command: Command<'a> } => restore_string;
    /// SWAPDB.
    write 17 SwapDb { databases: Swapped<'a> } => swap_db;
    /// SET with IFEQ, IFNE, IFDEQ or IFDNE.
    write 18 SetIf {
        key: Key<'a>, value: &'a [u8], expire: Expire, get: bool, comparison: Comparison, operand: &'a [u8],
    } => conditional::set_if;
    /// DELEX and DELIFEQ. `comparison` is `None` for an unknown condition. `wrong_type` replaces WRONGTYPE.
    write 19 DelIf {
        key: Key<'a>, comparison: Option<Comparison>, operand: &'a [u8], wrong_type: Option<&'a [u8]>,
    } => conditional::del_if;
    /// DIGEST.
    read 20 Digest { key: Key<'a> } => conditional::digest;
    /// MSETEX.
    write 21 MSetEx {
        pairs: Sequence<'a, (Key<'a>, &'a [u8])>, when: SetWhen, expire: Expire,
    } => conditional::mset_ex;
}

/// The numbers of two databases.
#[derive(Clone, Copy, Debug)]
pub struct Swapped<'a>(pub &'a [u8; 2]);

impl<'a> Argument<'a> for Swapped<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.0);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let (numbers, rest) = input.split_first_chunk().ok_or(Malformed)?;
        *input = rest;
        Ok(Self(numbers))
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        self.0.map(|number| Piece::Number(number.into())).into_iter().chain([Piece::AllKeys]).for_each(each);
    }
}

async fn swap_db(tx: &mut Tx, SwapDb { databases: Swapped(&[first, second]) }: SwapDb<'_>) -> Done {
    tx.pace().await?;
    tx.swap_databases(first, second)?;
    tx.reply(Part::Ok)
}

pub(super) async fn write(tx: &mut Tx, Write { command }: Write<'_>) -> Done {
    match command {
        Command::Del { keys } => delete(tx, keys).await,
        Command::MSet { pairs, only_new } => set_many(tx, pairs, only_new).await,
        Command::Transfer { keys, replace, remove } => rename(tx, keys, replace, remove).await,
        Command::BitOp { op, keys } => bit_op(tx, op, keys).await,
        Command::FlushAll => {
            tx.flush_database().await?;
            tx.reply(Part::Ok)
        }
        _ => write_one(tx, &command, |write| single_row_events(&command, write)).await,
    }
}

async fn restore_string(tx: &mut Tx, RestoreString { command }: RestoreString<'_>) -> Done {
    if !matches!(command, Command::Set { .. }) {
        return Err(Stop::failure("ERR syntax error"));
    }
    write_one(tx, &command, |write| if write == RowWrite::Put { &[(Class::Generic, "restore")] } else { &[] })
        .await
}

async fn write_one(
    tx: &mut Tx,
    command: &Command<'_>,
    events: impl FnOnce(RowWrite) -> &'static [(Class, &'static str)],
) -> Done {
    let Footprint::One { key, reads } = command.footprint() else { unreachable!("it has one key") };
    let is_number = matches!(command, Command::IncrBy { .. } | Command::IncrByFloat { .. });
    let need = if is_number { Need::StringPrefix(FLOAT_BYTES_MAX + 1) } else { Need::Value };
    let found = if reads { Some(tx.find(key, need).await?) } else { None };
    let row = found.as_ref().map(|found| found.live()).transpose()?.flatten();
    let env = tx.context().env;
    if divided::changes_pieces(command, &env, row) {
        if divided::write(tx, command, key, row).await? {
            events(RowWrite::Put).iter().for_each(|&(class, name)| tx.notify(class, name, key));
        }
        return Ok(());
    }
    // The other commands change only the metadata row of a divided string, but some reply with its value.
    let (mut cell, mut returned) = (Vec::with_capacity(32), Ok(None));
    let write = execute_one(command, &env, row, &mut cell, |reply| {
        returned = match reply {
            Reply::Bulk(_) if row.is_some_and(|row| row.is_divided()) => {
                Pieces::open(tx, key, row).map(|it| it.map(Box::new))
            }
            reply => tx.forward(reply).map(|()| None),
        }
    });
    if let Some(pieces) = returned? {
        Box::pin(divided::reply_range(tx, &pieces, 0..pieces.len())).await?;
    }
    events(write).iter().for_each(|&(class, name)| tx.notify(class, name, key));
    match write {
        RowWrite::Nothing => Ok(()),
        RowWrite::Put => tx.put_cell(key, cell),
        RowWrite::Header => tx.put_header(key, cell, row.map_or(&[], |row| row.value)),
        RowWrite::Delete => {
            tx.removed.bytes += row.map_or(0, |row| row.value.len());
            tx.delete(key)
        }
    }
}

/// Deletes the keys whose stored row satisfies `is_doomed`, and returns their number. `events_of`
/// names the events for each.
async fn delete_if<'k>(
    tx: &mut Tx,
    keys: impl Iterator<Item = Key<'k>>,
    events_of: fn(Row<'_>) -> &'static [(Class, &'static str)],
    is_doomed: impl Fn(Row<'_>) -> bool,
) -> Done<usize> {
    let mut doomed = BTreeSet::new();
    tx.find_each(keys, Need::Head, |tx, key, found| {
        if let Some(row) = found.stored()?.filter(|row| is_doomed(*row))
            && doomed.insert(key.bytes())
        {
            tx.removed.bytes += found.cell_bytes();
            events_of(row).iter().for_each(|&(class, event)| tx.notify(class, event, key));
        }
        Ok(())
    })
    .await?;
    for key in &doomed {
        tx.pace().await?;
        tx.delete(Key::new(key))?;
    }
    Ok(doomed.len())
}

async fn delete(tx: &mut Tx, keys: List<'_>) -> Done {
    let time_ms = tx.context().env.time_ms;
    let deleted =
        delete_if(tx, keys.keys(), |_| &[(Class::Generic, "del")], |row| !row.expired(time_ms)).await?;
    tx.reply(deleted)
}

async fn reap(tx: &mut Tx, Reap { keys }: Reap<'_>) -> Done {
    reap_keys(tx, keys.iter()).await
}

/// Deletes the keys that have expired. A key that was written again since the leader saw it stays.
pub(super) async fn reap_keys<'k>(tx: &mut Tx, keys: impl Iterator<Item = Key<'k>>) -> Done {
    let time_ms = tx.context().env.time_ms;
    tx.removed.expired_keys = delete_if(tx, keys, expiry_events, |row| row.expired(time_ms)).await?;
    tx.reply(Part::Ok)
}

async fn count_live<'k>(tx: &mut Tx, keys: impl Iterator<Item = Key<'k>>) -> Done<usize> {
    let mut count = 0;
    tx.find_each(keys, Need::Head, |tx, _, found| {
        let exists = found.live()?.is_some();
        tx.count_lookup(exists);
        count += usize::from(exists);
        Ok(())
    })
    .await?;
    Ok(count)
}

async fn set_many(tx: &mut Tx, pairs: List<'_>, only_new: bool) -> Done {
    if only_new && count_live(tx, pairs.pairs().map(|(key, _)| key)).await? > 0 {
        return tx.reply(false);
    }
    for (key, value) in pairs.pairs() {
        tx.pace().await?;
        tx.put(key, &Row::string(value, None))?;
        tx.notify(Class::String, "set", key);
    }
    if planted::is("key-written-twice")
        && let Some((key, value)) = pairs.pairs().next()
    {
        tx.put(key, &Row::string(value, None))?;
    }
    tx.reply(if only_new { Part::Int(1) } else { Part::Ok })
}

/// RENAME, RENAMENX and COPY within a database.
async fn rename(tx: &mut Tx, keys: List<'_>, replace: bool, remove: bool) -> Done {
    let mut keys = keys.keys();
    let [from, to] = [keys.next(), keys.next()].map(|key| key.expect("the archive has two keys"));
    let database = tx.context().env.keyspace.id;
    match copy_key(tx, Transfer { from, to, database, replace, remove }).await? {
        None if remove => Err(ReplyError::NoSuchKey.into()),
        _ if replace && remove => tx.reply(Part::Ok),
        copied => tx.reply(copied == Some(true)),
    }
}

async fn transfer(tx: &mut Tx, transfer: Transfer<'_>) -> Done {
    let copied = copy_key(tx, transfer).await?;
    tx.reply(copied == Some(true))
}

/// Returns whether the target was written, or `None` if the source does not exist.
async fn copy_key(
    tx: &mut Tx,
    Transfer { from, to, database, replace, remove }: Transfer<'_>,
) -> Done<Option<bool>> {
    let mut found = tx.find(from, Need::Value).await?;
    // Each piece would repeat the new key, which may be much longer.
    if Pieces::open(tx, from, found.live()?)?.is_some_and(|pieces| pieces.len() <= VALUE_BYTES_MAX) {
        found = tx.find(from, Need::String).await?;
    }
    let Some(mut row) = found.live()? else { return Ok(None) };
    let elements = row.generation.map(|generation| tx.elements(from, generation));
    let home = tx.select(Keyspace::of_database(database));
    let is_same = from == to && home.id == database;
    let copies = !is_same && (replace || tx.find(to, Need::Head).await?.live()?.is_none());
    if copies {
        if let Some(source) = elements {
            let target = tx.new_elements(to);
            let mut scan = tx.scan(&source, b"")?;
            while let Some((name, cell)) = scan.next(tx).await? {
                tx.put_element(&target, name, cell)?;
                tx.spill_if_due().await?;
            }
            row.generation = Some(target.generation());
        }
        tx.put(to, &row)?;
        let [from_event, to_event] =
            if home.id == database { ["rename_from", "rename_to"] } else { ["move_from", "move_to"] };
        if remove {
            let target = tx.select(home);
            tx.notify(Class::Generic, from_event, from);
            tx.select(target);
        }
        tx.notify(Class::Generic, if remove { to_event } else { "copy_to" }, to);
    }
    tx.select(home);
    if copies && remove {
        tx.removed.bytes += row.value.len();
        tx.delete(from)?;
    }
    Ok(Some(copies))
}

async fn bit_op(tx: &mut Tx, op: BitOp, keys: List<'_>) -> Done {
    let source_bytes_max = BITOP_BYTES_MAX / (keys.len() - 1);
    let mut keys = keys.keys();
    let target = keys.next().expect("the archive has a target");
    let (mut result, mut is_first) = (Vec::new(), true);
    tx.find_each(keys, Need::StringPrefix(source_bytes_max + 1), |_, _, found| {
        let value = as_string(found.live()?)?.map_or(&[][..], |row| row.value);
        if value.len() > source_bytes_max {
            return Err(ReplyError::TooLongToCombine.into());
        }
        combine(op, &mut result, value, std::mem::take(&mut is_first));
        Ok(())
    })
    .await?;
    if !result.is_empty() {
        let row = Row::string(&result, None);
        if result.len() > VALUE_BYTES_MAX {
            Box::pin(Pieces::divide(tx, target, row, result.len())).await?.save(tx)?;
        } else {
            tx.put(target, &row)?;
        }
        tx.notify(Class::String, "set", target);
    } else {
        if tx.find(target, Need::Head).await?.live()?.is_some() {
            tx.notify(Class::Generic, "del", target);
        }
        tx.delete(target)?;
    }
    tx.reply(result.len())
}

pub(super) async fn query(tx: &mut Tx, Query { read }: Query<'_>) -> Done {
    match read {
        Read::MGet { keys } => get_many(tx, keys).await,
        Read::Exists { keys } => {
            let count = count_live(tx, keys.keys()).await?;
            tx.reply(count)
        }
        Read::Lcs { keys, answer } => longest_common_subsequence(tx, keys, answer).await,
        _ => {
            let key = read.single_key().expect("the other reads have one key");
            let is_ttl = matches!(read, Read::Ttl { .. });
            let found = tx.find(key, if is_ttl { Need::Head } else { Need::Value }).await?;
            let mut row = found.live()?;
            tx.count_lookup(row.is_some());
            if let Some(pieces) = Pieces::open(tx, key, row.filter(|_| !is_ttl))?
                && Box::pin(divided::read(tx, &read, pieces)).await?
            {
                return Ok(());
            }
            if let (Read::Ttl { absolute: true, .. }, Some(Row { expiry_ms: Some(at), .. })) =
                (read, &mut row)
            {
                *at = at.saturating_sub_signed(tx.context().env.time_shift_ms);
            }
            tell_one(&read, row, tx.context().env.time_ms, |reply| tx.forward(reply))
        }
    }
}

async fn get_many(tx: &mut Tx, keys: List<'_>) -> Done {
    tx.reply(Part::array(keys.len()))?;
    tx.find_each(keys.keys(), Need::String, |tx, _, found| {
        let row = found.live()?;
        tx.count_lookup(row.is_some());
        tx.reply(row.filter(|row| row.kind == KeyType::String).map(|row| row.value))
    })
    .await
}

async fn watch(tx: &mut Tx, Watch { keys }: Watch<'_>) -> Done {
    tx.reply(Part::Array(1 + keys.count()))?;
    tx.reply(tx.context().env.at.0.cast_signed())?;
    let tells_deadlines = tx.context().env.level >= Level::RELEASE_0_4.exec_level();
    let mut seen = Vec::new();
    tx.find_each(keys.iter(), Need::Prefix(Deadlines::VALUE_BYTES), |tx, key, found| {
        let row = found.live()?;
        if row.is_none() {
            tx.context().lookups.watched_absent_key.set(true);
        }
        seen.push((key, row.map(|row| tells_deadlines && Deadlines::of_row(&row).is_some())));
        Ok(())
    })
    .await?;
    for (key, has_deadlines) in seen {
        let deadline_ms = match has_deadlines {
            Some(true) => Box::pin(async { Hash::open(tx, key).await?.next_deadline_ms(tx).await }).await?,
            _ => None,
        };
        tx.reply(deadline_ms.map_or(has_deadlines.is_some().into(), u64::cast_signed))?;
        tx.pace().await?;
    }
    Ok(())
}
