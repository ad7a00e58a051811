//! The attempts of blocking commands.
//!
//! An attempt that finds nothing replies [`Part::Blocked`] with the next attempt. That one has
//! `is_retry` set: as in Redis, a client that already waits ignores a key of the wrong type.

use super::list::{self, End, LMove};
use super::sorted_set::{self, ZMPop};
use super::stream::{Position, Sources, SourcesOrLast, XRead, XReadGroup, XReadLast};
use super::{Encode, Operation, OperationBuf, Sequence};
use crate::command::tx::{Done, Need, Stop, Tx};
use crate::encoding::part::Part;
use crate::{Key, KeyType, ReplyError};

/// A stream reader without COUNT gets at most this many entries when it wakes, as in Redis.
const WAKING_ENTRIES_MAX: u64 = 1_000;

operations! {
    family 10;

    /// BLMPOP. Without a count, BLPOP and BRPOP.
    write 1 BLMPop { keys: Sequence<'a, Key<'a>>, end: End, count: Option<u64>, is_retry: bool } => blmpop;
    /// BLMOVE and BRPOPLPUSH.
    write 2 BLMove { source: Key<'a>, target: Key<'a>, from: End, to: End, is_retry: bool } => blmove;
    /// BZMPOP. Without a count, BZPOPMIN and BZPOPMAX.
    write 3 BZMPop { keys: Sequence<'a, Key<'a>>, is_max: bool, count: Option<u64>, is_retry: bool } => bzmpop;
    /// XREADGROUP with BLOCK.
    write 4 BXReadGroup {
        sources: Sources<'a>, group: &'a [u8], consumer: &'a [u8], count: u64, no_ack: bool, is_retry: bool,
    } => bxreadgroup;
    /// XREAD with BLOCK.
    read 5 BXRead { sources: Sources<'a>, count: u64, is_retry: bool } => bxread;
    /// Replies OK if one of the keys holds a list, or else a sorted set.
    read 6 ProbeElements { keys: Sequence<'a, Key<'a>>, is_list: bool } => probe_elements;
    /// Replies like XREADGROUP of one entry, but delivers nothing.
    read 7 ProbeGroup { sources: Sources<'a>, group: &'a [u8] } => probe_group;
    /// The first attempt of XREAD with BLOCK and the id `+`.
    read 8 BXReadLast { sources: SourcesOrLast<'a>, count: u64 } => bxread_last;
}

impl<'a> Operation<'a> {
    /// For an attempt with keys in several groups: a read that stops being blocked when the attempt
    /// may succeed through one of the selected keys. `None` if the attempt waits for none of them.
    #[must_use]
    pub fn probe(&self, is_selected: impl Fn(Key<'_>) -> bool) -> Option<OperationBuf> {
        let (opcode, mut input) = self.split();
        let Ok(super::Step::Blocking(attempt)) = super::Step::take(opcode, &mut input) else { return None };
        let (mut packed, mut source) = (Vec::new(), Vec::new());
        let (keys, is_list) = match attempt {
            Decoded::BLMPop(BLMPop { keys, .. }) => (keys.iter().collect::<Vec<_>>(), true),
            Decoded::BLMove(BLMove { source, .. }) => (vec![source], true),
            Decoded::BZMPop(BZMPop { keys, .. }) => (keys.iter().collect(), false),
            Decoded::BXRead(BXRead { sources, .. }) | Decoded::BXReadGroup(BXReadGroup { sources, .. }) => {
                let sources =
                    Sequence::pack(sources.iter().filter(|(key, _)| is_selected(*key)), &mut source);
                return (sources.count() > 0).then(|| match attempt {
                    Decoded::BXReadGroup(BXReadGroup { group, .. }) => ProbeGroup { sources, group }.encode(),
                    _ => BXRead { sources, count: 1, is_retry: true }.encode(),
                });
            }
            Decoded::ProbeElements(_) | Decoded::ProbeGroup(_) | Decoded::BXReadLast(_) => return None,
        };
        let keys = Sequence::pack(keys.into_iter().filter(|key| is_selected(*key)), &mut packed);
        (keys.count() > 0).then(|| ProbeElements { keys, is_list }.encode())
    }
}

async fn probe_elements(tx: &mut Tx, probe: ProbeElements<'_>) -> Done {
    let wanted = if probe.is_list { KeyType::List } else { KeyType::SortedSet };
    match first_of(tx, probe.keys.iter(), wanted, true).await? {
        Some(_) => tx.reply(Part::Ok),
        None => block(tx, &probe),
    }
}

/// A read is not logged, so what the delivery writes is discarded.
async fn probe_group(tx: &mut Tx, probe: ProbeGroup<'_>) -> Done {
    let read =
        XReadGroup { sources: probe.sources, group: probe.group, consumer: b"", count: 1, no_ack: true };
    if Box::pin(read.deliver(tx, true)).await? { Ok(()) } else { block(tx, &probe) }
}

fn block(tx: &mut Tx, next: &impl Encode) -> Done {
    tx.reply(Part::Blocked(next.encode().as_operation().bytes()))
}

async fn type_of(tx: &mut Tx, key: Key<'_>) -> Done<Option<KeyType>> {
    Ok(tx.find(key, Need::Head).await?.live()?.map(|row| row.kind))
}

/// The first key that holds `wanted`. A first attempt fails at a key of another type.
async fn first_of<'k>(
    tx: &mut Tx,
    keys: impl Iterator<Item = Key<'k>>,
    wanted: KeyType,
    is_retry: bool,
) -> Done<Option<Key<'k>>> {
    for key in keys {
        match type_of(tx, key).await? {
            Some(found) if found == wanted => return Ok(Some(key)),
            Some(_) if !is_retry => return Err(ReplyError::WrongType.into()),
            _ => {}
        }
    }
    Ok(None)
}

async fn blmpop(tx: &mut Tx, attempt: BLMPop<'_>) -> Done {
    let BLMPop { keys, end, count, is_retry } = attempt;
    let Some(key) = first_of(tx, keys.iter(), KeyType::List, is_retry).await? else {
        return block(tx, &BLMPop { is_retry: true, ..attempt });
    };
    Box::pin(list::pop_first(tx, Sequence::pack([key], &mut Vec::new()), end, count)).await.map(drop)
}

async fn blmove(tx: &mut Tx, attempt: BLMove<'_>) -> Done {
    let BLMove { source, target, from, to, is_retry } = attempt;
    if first_of(tx, [source].into_iter(), KeyType::List, is_retry).await?.is_none() {
        return block(tx, &BLMove { is_retry: true, ..attempt });
    }
    Box::pin(list::move_element(tx, LMove { source, target, from, to })).await.map(drop)
}

async fn bzmpop(tx: &mut Tx, attempt: BZMPop<'_>) -> Done {
    let BZMPop { keys, is_max, count, is_retry } = attempt;
    let Some(key) = first_of(tx, keys.iter(), KeyType::SortedSet, is_retry).await? else {
        return block(tx, &BZMPop { is_retry: true, ..attempt });
    };
    let mut packed = Vec::new();
    let pop = ZMPop { keys: Sequence::pack([key], &mut packed), is_max, count };
    Box::pin(sorted_set::try_zmpop(tx, pop)).await.map(drop)
}

const fn waking_count(count: u64) -> u64 {
    if count == u64::MAX { WAKING_ENTRIES_MAX } else { count }
}

async fn bxreadgroup(tx: &mut Tx, attempt: BXReadGroup<'_>) -> Done {
    let BXReadGroup { sources, group, consumer, count, no_ack, is_retry } = attempt;
    for (key, _) in sources.iter().filter(|_| is_retry) {
        if type_of(tx, key).await? != Some(KeyType::Stream) {
            return Err(Stop::failure("UNBLOCKED the stream key no longer exists"));
        }
    }
    match Box::pin(XReadGroup { sources, group, consumer, count, no_ack }.deliver(tx, is_retry)).await {
        Ok(false) => block(tx, &BXReadGroup { count: waking_count(count), is_retry: true, ..attempt }),
        Err(Stop::Failure(text)) if is_retry && text.starts_with(b"NOGROUP") => {
            Err(Stop::failure("NOGROUP the consumer group this client was blocked on no longer exists"))
        }
        result => result.map(drop),
    }
}

async fn bxread_last(tx: &mut Tx, BXReadLast { sources, count }: BXReadLast<'_>) -> Done {
    let mut packed = Vec::new();
    let sources = Box::pin(XReadLast { sources, count }.resolve(tx, &mut packed)).await?;
    Box::pin(bxread(tx, BXRead { sources, count, is_retry: false })).await
}

async fn bxread(tx: &mut Tx, attempt: BXRead<'_>) -> Done {
    let BXRead { sources, count, is_retry } = attempt;
    let (mut streams, mut packed) = (Vec::new(), Vec::new());
    for (key, position) in sources.iter() {
        if !is_retry || type_of(tx, key).await? == Some(KeyType::Stream) {
            streams.push((key, position));
        }
    }
    let read = XRead { sources: Sequence::pack(streams, &mut packed), count };
    let ids = Box::pin(read.resolve(tx)).await?;
    if Box::pin(read.deliver(tx, &ids)).await? {
        return Ok(());
    }
    if is_retry {
        return block(tx, &attempt);
    }
    // `$` keeps the meaning that it has now.
    let resolved = sources.iter().zip(ids).map(|((key, _), id)| (key, Position::After(id)));
    let sources = Sequence::pack(resolved, &mut packed);
    block(tx, &BXRead { sources, count: waking_count(count), is_retry: true })
}
