//! The recent replies of identified batches, so that any replica can answer a retry when it leads.
//!
//! The cache is not replicated state: it decides what a retry is answered, never what is executed.
//! A reply leaves when its session has acknowledged it, or when the cache is full. A large reply is
//! kept in the [`ReplyPool`] of the core.

mod pool;
mod stored;

use std::collections::BTreeMap;
use std::rc::Rc;

use self::pool::Pooled;
pub use self::pool::ReplyPool;
use super::decode::Item;
use crate::encoding::part::{Part, parts, put_reply, reply_of};
use crate::limits::{REPLY_CACHE_BYTES_MAX, SESSIONS_MAX};
use crate::replicated::sessions::{Sessions, Verdict};
use crate::{Identity, Replies, Reply, ReplyError, Role, Timestamp};

/// The estimated memory of an entry without its replies.
const ENTRY_BYTES: usize = 160;

/// The session, whether it is a blocking request, and the number.
type Key = (u128, bool, u64);

fn key_of(identity: &Identity) -> Key {
    (identity.session, identity.role != Role::Writes, identity.number)
}

/// By session: a blocking request up to this number may have succeeded although it has no entry.
type Missing = BTreeMap<u128, u64>;

fn note_missing(missing: &mut Missing, (session, is_blocking, number): Key) {
    if is_blocking {
        let missing = missing.entry(session).or_default();
        *missing = number.max(*missing);
    }
}

/// A longer reply is large. Only the pool can take the room of an idle group for a busy one.
const SMALL_BYTES_MAX: usize = 2 << 10;

/// The replies of one batch.
#[derive(Default)]
struct Entry {
    /// The timestamp of the last one.
    at: Timestamp,
    encoded: Vec<u8>,
    /// Where each one ends. An empty one is missing.
    ends: Vec<u32>,
    /// Those in the pool, with their indexes.
    large: Vec<(u32, Pooled)>,
}

impl Entry {
    const fn bytes(&self) -> usize {
        ENTRY_BYTES * (1 + self.large.len())
            + self.encoded.capacity()
            + self.ends.capacity() * size_of::<u32>()
    }

    /// Adds the reply with this index. It goes into the pool, if one is given.
    #[inline]
    fn push(&mut self, index: u32, reply: Reply<'_>, pool: Option<&Rc<ReplyPool>>) {
        self.ends.resize(index as usize, self.encoded.len() as u32);
        match pool {
            Some(pool) => self.large.push((index, pool.keep(self.at, reply))),
            None => put_reply(reply, &mut self.encoded),
        }
        self.ends.push(self.encoded.len() as u32);
    }

    fn get(&self, index: usize) -> Option<Reply<'_>> {
        let end = *self.ends.get(index)?;
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        (start < end).then(|| reply_of(&self.encoded[start as usize..end as usize]))
    }
}

/// The replies that one replica keeps.
pub(super) struct ReplyCache {
    entries: BTreeMap<Key, Entry>,
    missing: Missing,
    bytes: usize,
    /// What its last flush has stored. The tree holds that in memory.
    stored_bytes: usize,
    /// It may always hold this much.
    pub bytes_max: usize,
    /// A cache may use what the others of its pool leave of [`REPLY_CACHE_BYTES_MAX`].
    pool: Option<Rc<ReplyPool>>,
}

impl Drop for ReplyCache {
    fn drop(&mut self) {
        self.entries.clear();
        self.set_bytes(0);
        self.set_stored_bytes(0);
    }
}

impl ReplyCache {
    /// The cache of a replica that starts with these sessions, and with what [`ReplyCache::encode`] has stored.
    pub fn open(sessions: &Sessions, stored: &[u8]) -> Self {
        let (missing, entries) =
            stored::decode(stored).unwrap_or_else(|_| (sessions.attempted().collect(), BTreeMap::new()));
        let bytes = entries.values().map(Entry::bytes).sum();
        Self {
            entries,
            missing,
            bytes,
            stored_bytes: stored.len(),
            bytes_max: REPLY_CACHE_BYTES_MAX,
            pool: None,
        }
    }

    /// Counts its bytes in a pool from now on. Call it at most once.
    pub fn join(&mut self, pool: Rc<ReplyPool>) {
        for entry in self.entries.values_mut().filter(|entry| entry.encoded.len() > SMALL_BYTES_MAX) {
            *entry = entry.with_large_replies_in(&pool);
        }
        self.bytes = self.entries.values().map(Entry::bytes).sum();
        pool.bytes.update(|bytes| bytes + self.bytes);
        pool.stored_bytes.update(|bytes| bytes + self.stored_bytes);
        self.pool = Some(pool);
    }

    /// Takes the limit and the pool of the cache that it replaces.
    pub fn inherit(&mut self, old: &mut Self) {
        // Both may hold the same replies, which would push others out of the pool.
        if !crate::planted::is("replaced-replies-kept") {
            old.entries.clear();
        }
        self.bytes_max = old.bytes_max;
        old.pool.iter().for_each(|pool| self.join(pool.clone()));
    }

    fn set_bytes(&mut self, bytes: usize) {
        if let Some(pool) = &self.pool {
            pool.bytes.set(pool.bytes.get() - self.bytes + bytes);
        }
        self.bytes = bytes;
    }

    /// The bytes that it may hold now.
    fn room_bytes(&self) -> usize {
        let left = self
            .pool
            .as_ref()
            .map(|pool| REPLY_CACHE_BYTES_MAX.saturating_sub(pool.bytes.get() - self.bytes));
        self.bytes_max.max(left.unwrap_or(0))
    }

    /// Returns whether the next command to retire is to be executed. If not, answers it. `data` is its entry.
    #[inline(never)]
    pub fn admit(
        &mut self,
        sessions: &mut Sessions,
        data: &[u8],
        item: &Item,
        out: &mut dyn Replies,
    ) -> bool {
        let Some(identity) = item.identity(data) else { return true };
        let base = Timestamp(item.env.at.0 - u64::from(item.number));
        let verdict = sessions.judge(&identity, base, item.env.time_ms);
        match (verdict, item.to) {
            (Verdict::Execute, _) if item.number == 0 => {
                self.acknowledge(&identity);
                if self.missing.len() > 2 * SESSIONS_MAX {
                    self.missing.retain(|session, _| sessions.contains(*session));
                }
            }
            (Verdict::Execute, _) | (_, None) => {}
            (Verdict::Refuse(error), Some(to)) => out.reply(to, Reply::Error(error)),
            (Verdict::Recall, Some(to)) => {
                let mut large =
                    self.entries.get(&key_of(&identity)).into_iter().flat_map(|entry| &entry.large);
                let large = large.find(|(index, _)| *index == item.number).map(|(_, reply)| reply.get());
                let reply = match &large {
                    Some(Some(encoded)) => reply_of(encoded),
                    Some(None) => Reply::Error(ReplyError::ReplyLost),
                    None => self.recall(&identity, item.number),
                };
                if identity.role == Role::Writes || reply != Reply::Ok {
                    out.duplicate();
                }
                out.reply(to, reply);
            }
        }
        verdict == Verdict::Execute
    }

    fn recall(&self, identity: &Identity, index: u32) -> Reply<'_> {
        let kept = self.entries.get(&key_of(identity)).and_then(|entry| entry.get(index as usize));
        let missing = self.missing.get(&identity.session).copied().unwrap_or(0);
        let took_nothing = identity.role == Role::Inquiry && identity.number > missing;
        kept.unwrap_or(if took_nothing { Reply::Ok } else { Reply::Error(ReplyError::ReplyLost) })
    }

    /// Drops the replies that the session has received.
    fn acknowledge(&mut self, identity: &Identity) {
        let (session, earlier) = (identity.session, identity.number.saturating_sub(identity.distance.into()));
        let received = match identity.role {
            Role::Writes => (session, false, 0)..(session, false, earlier),
            Role::Attempt if identity.distance > 0 => (session, true, earlier)..(session, true, earlier + 1),
            Role::Attempt | Role::Inquiry => return,
        };
        let freed: usize = self.entries.extract_if(received, |_, _| true).map(|(_, old)| old.bytes()).sum();
        self.set_bytes(self.bytes - freed);
    }

    /// Keeps the reply of an executed command. `data` is its entry.
    #[inline(never)]
    pub fn keep(&mut self, data: &[u8], item: &Item, reply: Reply<'_>) {
        let Some(identity) = item.identity(data) else { return };
        let (reply_bytes, took_nothing) = match reply {
            Reply::Nested(bytes) => {
                (bytes.len(), matches!(parts(bytes).next(), Some(Part::Blocked(_) | Part::Displaced(_))))
            }
            Reply::Bulk(bytes) => (bytes.len(), false),
            // An attempt that only acknowledges an earlier one replies 0.
            reply => (0, matches!(reply, Reply::Error(_) | Reply::Int(0))),
        };
        if identity.role == Role::Attempt && took_nothing {
            return;
        }
        let (key, room_bytes, mut bytes) = (key_of(&identity), self.room_bytes(), self.bytes);
        let is_large = reply_bytes > SMALL_BYTES_MAX.min(room_bytes / 4);
        let pool = self.pool.as_ref().filter(|_| is_large && !crate::planted::is("large-reply-dropped"));
        if reply_bytes > room_bytes / 4 && pool.is_none() {
            return note_missing(&mut self.missing, key);
        }
        let entry = self.entries.entry(key).or_insert_with(|| {
            bytes += ENTRY_BYTES;
            Entry::default()
        });
        let before = entry.bytes();
        entry.at = item.env.at;
        entry.push(item.number, reply, pool);
        bytes += entry.bytes() - before;
        self.set_bytes(bytes);
        if bytes > room_bytes {
            self.evict(room_bytes);
        }
    }

    /// The entries, oldest first.
    fn by_age(&self) -> Vec<(Timestamp, Key)> {
        let mut by_age: Vec<_> = self.entries.iter().map(|(key, entry)| (entry.at, *key)).collect();
        by_age.sort_unstable();
        by_age
    }

    /// Drops the oldest entries until a quarter of the cache is free.
    #[cold]
    fn evict(&mut self, room_bytes: usize) {
        for (_, key) in self.by_age() {
            if self.bytes <= room_bytes / 4 * 3 {
                return;
            }
            let freed = self.entries.remove(&key).map_or(0, |entry| entry.bytes());
            self.set_bytes(self.bytes - freed);
            note_missing(&mut self.missing, key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_cache_frees_its_room_in_the_pool_first() {
        let (pool, value) = (Rc::<ReplyPool>::default(), vec![0; 12 << 20]);
        let of_other_group = pool.keep(Timestamp::ZERO, Reply::Ok);
        let [mut old, mut new] = [(); 2].map(|()| {
            let (mut cache, mut entry) = (ReplyCache::open(&Sessions::default(), &[]), Entry::default());
            (0..2).for_each(|index| entry.push(index, Reply::Bulk(&value), None));
            cache.entries.insert((1, false, 1), entry);
            cache
        });
        old.join(pool);
        new.inherit(&mut old);
        assert!(of_other_group.get().is_some());
    }

    #[cfg(debug_assertions)]
    #[test]
    fn replies_that_count_twice_are_caught() {
        let test = "apply::reply_cache::tests::a_replaced_cache_frees_its_room_in_the_pool_first";
        pinion_wal::planted::assert_caught("replaced-replies-kept", &[test]);
    }
}
