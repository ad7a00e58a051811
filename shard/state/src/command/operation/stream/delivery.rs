//! The commands that deliver entries to consumers and acknowledge them.

use super::group::{Group, Pending};
use super::reply::{StreamsReply, check, number, reply_entry, reply_id, stream_and_group};
use super::storage::{Entries, Entry, Stream};
use super::{Claim, DeliveryTime, Id, Position, Run, XAck, XAutoClaim, XClaim, XReadGroup, now_ms};
use crate::command::tx::{Done, Stop, Tx};
use crate::encoding::part::Part;
use crate::{Key, ReplyError};

/// XAUTOCLAIM examines at most this many pending entries for each one that it may claim.
const EXAMINED_PER_CLAIM: u64 = 10;
/// The memory of one result of XAUTOCLAIM. A limit counts it, so it must be the same in every build.
const RESULT_BYTES: usize = 24;

impl XReadGroup<'_> {
    /// Delivers entries and replies with them. Returns false if there is nothing to return. It has
    /// then not replied. A first attempt may have recorded that the consumer was seen, and a retry has written nothing.
    pub(crate) async fn deliver(&self, tx: &mut Tx, is_retry: bool) -> Done<bool> {
        const MEANINGLESS: &str = "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read \
            the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ \
            ID would just return an empty result set.";
        let mut reply = StreamsReply::default();
        for (key, position) in self.sources.iter() {
            let suffix = " in XREADGROUP with GROUP option";
            let (mut stream, mut group) = stream_and_group(tx, key, self.group, suffix).await?;
            let history_from = match position {
                // Redis treats the greatest id like `>`.
                Position::After(id) => id.next(),
                Position::Undelivered => None,
                Position::End => return Err(Stop::failure(MEANINGLESS)),
                Position::Invalid => return Err(Stop::failure(Id::INVALID)),
            };
            let mut new = Entries::after(group.last_id);
            let first_new = if history_from.is_none() { new.next(tx, &mut stream).await? } else { None };
            if history_from.is_none() && first_new.is_none() {
                if !is_retry
                    && tx.limits().follows_current_redis
                    && !group.has_seen_lately(tx, self.consumer).await?
                {
                    group.touch_consumer(tx, key, self.consumer).await?;
                    group.save(tx, &mut stream)?;
                }
                continue;
            }
            reply.add(tx, key)?;
            let consumer = group.touch_consumer(tx, key, self.consumer).await?;
            let header = tx.reply_header(Part::Array)?;
            let len = match first_new {
                Some(first) => self.deliver_new(tx, &mut stream, &mut group, consumer, first, new).await?,
                None => self.deliver_again(tx, &mut stream, &mut group, consumer, history_from).await?,
            };
            tx.set_count(header, len as usize);
            group.save(tx, &mut stream)?;
        }
        Ok(reply.finish(tx))
    }

    async fn deliver_new(
        &self,
        tx: &mut Tx,
        stream: &mut Stream<'_>,
        group: &mut Group,
        consumer: u64,
        first: Entry,
        mut rest: Entries,
    ) -> Done<u64> {
        let pending = Pending { consumer, delivered_ms: now_ms(tx), deliveries: 1 };
        let (mut next, mut len) = (Some(first), 0);
        if !self.no_ack {
            group.consumer(tx, consumer).await?.active_ms = Some(pending.delivered_ms);
        }
        while let Some(entry) = next {
            if len == 0 || !pinion_io::planted::is("entry-delivered-twice") {
                group.advance(tx, stream, entry.id);
            }
            reply_entry(tx, stream, entry).await?;
            if !self.no_ack {
                group.set_pending(tx, entry.id, pending).await?;
            }
            len += 1;
            next = if len < self.count { rest.next(tx, stream).await? } else { None };
        }
        Ok(len)
    }

    /// Delivers the consumer's pending entries again.
    async fn deliver_again(
        &self,
        tx: &mut Tx,
        stream: &mut Stream<'_>,
        group: &mut Group,
        consumer: u64,
        mut from: Option<Id>,
    ) -> Done<u64> {
        let (delivered_ms, mut len) = (now_ms(tx), 0);
        while len < self.count
            && let Some((id, old)) = group.next_pending(tx, Some(consumer), &mut from).await?
        {
            len += 1;
            if let Some(entry) = stream.entry(tx, id).await? {
                reply_entry(tx, stream, entry).await?;
                let deliveries = old.deliveries.wrapping_add(1);
                group.set_pending(tx, id, Pending { consumer, delivered_ms, deliveries }).await?;
            } else {
                tx.reply(Part::Array(2))?;
                reply_id(tx, id)?;
                tx.reply(Part::NilArray)?;
            }
        }
        Ok(len)
    }
}

impl Run for XReadGroup<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        if self.deliver(tx, false).await? { Ok(()) } else { tx.reply(Part::NilArray) }
    }
}

impl Run for XAck<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let Some(mut stream) = Stream::open(tx, self.key).await? else { return tx.reply(number(0)) };
        let Some(mut group) = stream.group(tx, self.group).await? else { return tx.reply(number(0)) };
        check(self.error)?;
        let mut acknowledged = 0;
        for id in self.ids.iter() {
            tx.pace().await?;
            acknowledged += u64::from(group.remove_pending(tx, id).await?);
        }
        if acknowledged > 0 {
            group.save(tx, &mut stream)?;
        }
        tx.reply(number(acknowledged))
    }
}

/// Transfers pending entries to one consumer, for XCLAIM and XAUTOCLAIM.
struct Claimer<'a> {
    stream: Stream<'a>,
    group: Group,
    options: Claim,
    name: &'a [u8],
    /// At exec level 1, the consumer is created by its first successful claim.
    consumer: Option<u64>,
    is_changed: bool,
}

enum Claimed {
    Yes(Entry),
    No,
    /// The stream no longer has the entry, so it is no longer pending either.
    Deleted,
}

impl<'a> Claimer<'a> {
    async fn open(tx: &mut Tx, key: Key<'a>, group: &[u8], name: &'a [u8], options: Claim) -> Done<Self> {
        let (stream, mut group) = stream_and_group(tx, key, group, "").await?;
        let is_changed = options.last_id > group.last_id;
        group.last_id = group.last_id.max(options.last_id);
        let mut consumer = None;
        if tx.limits().follows_current_redis {
            consumer = Some(group.touch_consumer(tx, key, name).await?);
        }
        Ok(Self { stream, group, options, name, consumer, is_changed: is_changed || consumer.is_some() })
    }

    async fn claim(&mut self, tx: &mut Tx, id: Id, old: Option<Pending>) -> Done<Claimed> {
        let Some(entry) = self.stream.entry(tx, id).await? else {
            self.is_changed |= self.group.remove_pending(tx, id).await?;
            return Ok(Claimed::Deleted);
        };
        let (now_ms, Claim { min_idle_ms, time, deliveries, force, just_id, .. }) =
            (now_ms(tx), self.options);
        if !old.map_or(force, |old| old.idle_ms(now_ms) >= min_idle_ms) {
            return Ok(Claimed::No);
        }
        let consumer = match self.consumer {
            Some(consumer) => consumer,
            None => self.group.touch_consumer(tx, self.stream.key, self.name).await?,
        };
        (self.consumer, self.is_changed) = (Some(consumer), true);
        self.group.consumer(tx, consumer).await?.active_ms = Some(now_ms);
        let requested_ms = match time {
            DeliveryTime::Idle(ms) => now_ms.checked_sub_signed(ms),
            DeliveryTime::At(ms) => u64::try_from(ms).ok(),
        };
        let delivered_ms = requested_ms.map_or(now_ms, |ms| ms.min(now_ms));
        let counted = old.map_or(1, |old| old.deliveries).wrapping_add(u64::from(!just_id));
        let pending = Pending { consumer, delivered_ms, deliveries: deliveries.unwrap_or(counted) };
        self.group.set_pending(tx, id, pending).await.map(|()| Claimed::Yes(entry))
    }

    async fn reply(&self, tx: &mut Tx, entry: Entry) -> Done {
        if !self.options.just_id {
            return reply_entry(tx, &self.stream, entry).await;
        }
        tx.pace().await?;
        reply_id(tx, entry.id)
    }

    fn save(&mut self, tx: &mut Tx) -> Done {
        if self.is_changed { self.group.save(tx, &mut self.stream) } else { Ok(()) }
    }
}

impl Run for XClaim<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let mut claimer = Claimer::open(tx, self.key, self.group, self.consumer, self.claim).await?;
        check(self.error)?;
        let (header, mut len) = (tx.reply_header(Part::Array)?, 0);
        for id in self.ids.iter() {
            let old = claimer.group.pending(tx, id).await?;
            if let Claimed::Yes(entry) = claimer.claim(tx, id, old).await? {
                claimer.reply(tx, entry).await?;
                len += 1;
            }
        }
        tx.set_count(header, len);
        claimer.save(tx)
    }
}

impl Run for XAutoClaim<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let Self { key, group, consumer, min_idle_ms, start, count, just_id } = self;
        let time = DeliveryTime::Idle(0);
        let options = Claim { min_idle_ms, time, deliveries: None, force: false, just_id, last_id: Id::MIN };
        let mut claimer = Claimer::open(tx, key, group, consumer, options).await?;
        // The reply begins with the cursor, so the results are collected first.
        let (mut claimed, mut deleted, mut from) = (Vec::new(), Vec::new(), Some(start));
        let mut attempts = count.saturating_mul(EXAMINED_PER_CLAIM);
        let cursor = loop {
            let Some((id, old)) = claimer.group.next_pending(tx, None, &mut from).await? else {
                break Id::MIN;
            };
            let results = claimed.len() + deleted.len();
            if attempts == 0 || results as u64 == count {
                break id;
            }
            if results * RESULT_BYTES > tx.limits().reply_bytes_max {
                return Err(Stop::Limit(ReplyError::AnswerTooLong));
            }
            attempts -= 1;
            match claimer.claim(tx, id, Some(old)).await? {
                Claimed::Yes(entry) => claimed.push(entry),
                Claimed::Deleted => deleted.push(id),
                Claimed::No => continue,
            }
            tx.reserve(RESULT_BYTES)?;
        };
        tx.reply(Part::Array(3))?;
        reply_id(tx, cursor)?;
        tx.reply(Part::array(claimed.len()))?;
        for entry in claimed {
            claimer.reply(tx, entry).await?;
        }
        tx.reply(Part::array(deleted.len()))?;
        for id in deleted {
            tx.pace().await?;
            reply_id(tx, id)?;
        }
        claimer.save(tx)
    }
}
