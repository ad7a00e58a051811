//! The recent replies of identified batches, so that any replica can answer a retry when it leads.
//!
//! The cache is not replicated state: it decides what a retry is answered, never what is executed.
//! A reply leaves when its session has acknowledged it. A full cache, and a flush, move replies [to the tree](stored).

mod stored;

use std::collections::BTreeMap;

use pinion_io::planted;
use pinion_lsm::{Cursor, Timestamp};

use self::stored::StoredReplies;
use super::decode::Item;
use super::store::Store;
use crate::encoding::part::{Part, parts, put_reply, reply_of};
use crate::limits::{REPLY_CACHE_BYTES_MAX, SESSIONS_MAX, SHORT_REPLY_BYTES};
use crate::operation::Argument;
use crate::replicated::sessions::{Sessions, Verdict};
use crate::transaction::round;
use crate::{Identity, Malformed, Replies, Reply, ReplyError, Role};

/// The estimated memory of an entry without its replies.
const ENTRY_BYTES: usize = 160;

/// The session, whether it is a blocking request, and the number. Rounds have sessions of their own.
type Key = (u128, bool, u64);

fn key_of(identity: &Identity) -> Key {
    (identity.session, matches!(identity.role, Role::Attempt | Role::Inquiry), identity.number)
}

const fn value_bytes(reply: Reply<'_>) -> usize {
    if let Reply::Bulk(bytes) | Reply::Nested(bytes) = reply { bytes.len() } else { 0 }
}

/// By session: a blocking request up to this number may have succeeded although it has no entry.
type Missing = BTreeMap<u128, u64>;

fn decode_missing(mut input: &[u8]) -> Result<Missing, Malformed> {
    let mut missing = Missing::new();
    for _ in 0..u64::take(&mut input)? {
        let ((low, high), number): ((u64, u64), u64) = Argument::take(&mut input)?;
        missing.insert(u128::from(high) << 64 | u128::from(low), number);
    }
    if input.is_empty() { Ok(missing) } else { Err(Malformed) }
}

/// Consecutive replies of one batch.
#[derive(Default)]
pub(super) struct Entry {
    /// The timestamp of the last one.
    at: Timestamp,
    /// The index of the first one in the batch.
    first: u32,
    encoded: Vec<u8>,
    /// Where each one ends. An empty one is missing.
    ends: Vec<u32>,
}

impl Entry {
    const fn bytes(&self) -> usize {
        ENTRY_BYTES + self.encoded.capacity() + self.ends.capacity() * size_of::<u32>()
    }

    const fn last(&self) -> u32 {
        (self.first + self.ends.len() as u32).saturating_sub(1)
    }

    fn get(&self, index: u32) -> Option<Reply<'_>> {
        let index = index.checked_sub(self.first)? as usize;
        let end = *self.ends.get(index)?;
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        self.encoded.get(start as usize..end as usize).filter(|reply| !reply.is_empty()).map(reply_of)
    }
}

/// What becomes of the next command to retire.
pub(super) enum Admission {
    Execute,
    Answered,
    /// It is a duplicate. Pass the first row of this cursor to [`ReplyCache::answer_from`].
    NeedsDisk(Box<Cursor>),
}

/// The replies that one replica keeps.
pub(super) struct ReplyCache {
    entries: BTreeMap<Key, Entry>,
    stored: StoredReplies,
    /// The stored entry that answers the next commands of the current duplicate.
    recalled: Option<Entry>,
    missing: Missing,
    /// The timestamp of the last batch that has resolved its round.
    resolving: Timestamp,
    bytes: usize,
    pub bytes_max: usize,
    /// The bytes of the values that this run has sent.
    pub sent_bytes: usize,
}

impl ReplyCache {
    /// The cache of a replica that starts with these sessions, and with the result of [`ReplyCache::flush`].
    pub fn open(sessions: &Sessions, flushed: &[u8]) -> Self {
        Self {
            entries: BTreeMap::new(),
            stored: StoredReplies::default(),
            recalled: None,
            missing: decode_missing(flushed).unwrap_or_else(|_| sessions.attempted().collect()),
            resolving: Timestamp::ZERO,
            bytes: 0,
            bytes_max: REPLY_CACHE_BYTES_MAX,
            sent_bytes: 0,
        }
    }

    /// Judges the next command to retire. `data` is its entry.
    #[inline(never)]
    pub fn admit(&mut self, store: &mut Store, data: &[u8], item: &Item, out: &mut dyn Replies) -> Admission {
        let Some(identity) = item.identity(data) else { return Admission::Execute };
        let base = Timestamp(item.env.at.0 - u64::from(item.number));
        if item.number == 0 {
            self.recalled = None;
        }
        let verdict = match identity.role {
            Role::Round if base == self.resolving => Verdict::Execute,
            Role::Round if store.state.resolve_round(&round::id_of(&identity), item.decision(data), base) => {
                self.resolving = base;
                store.state.sessions.prolong(&identity, item.env.time_ms);
                Verdict::Execute
            }
            Role::Round => Verdict::Recall,
            Role::Committed => {
                if item.number == 0 {
                    store.state.sessions.prolong(&identity, item.env.time_ms);
                }
                Verdict::Execute
            }
            _ => store.state.sessions.judge(&identity, base, item.env.time_ms),
        };
        match (verdict, item.to) {
            (Verdict::Execute, _) => {
                if item.number == 0 {
                    self.drop_unneeded(store, &identity, item);
                }
                return Admission::Execute;
            }
            (_, None) => {}
            (Verdict::Refuse(error), Some(to)) => out.reply(to, Reply::Error(error)),
            (Verdict::Recall, Some(to)) if !key_of(&identity).1 && item.is_blank(data) => {
                out.reply(to, Reply::Int(0))
            }
            (Verdict::Recall, Some(_)) => return self.recall(store, &identity, item, out),
        }
        Admission::Answered
    }

    #[cold]
    fn recall(
        &mut self,
        store: &Store,
        identity: &Identity,
        item: &Item,
        out: &mut dyn Replies,
    ) -> Admission {
        let mut stored = self.recalled.take();
        let mut known = self.entries.get(&key_of(identity)).into_iter().chain(&stored);
        if known.all(|entry| entry.get(item.number).is_none()) {
            let seek = || stored::seek(&store.tree, key_of(identity), item.number);
            stored = match seek().try_step(false) {
                Some(Ok(row)) => row.map(|row| Entry::of_cell(row.value)),
                _ => return Admission::NeedsDisk(Box::new(seek())),
            };
        }
        self.answer_from(stored, identity, item, out);
        Admission::Answered
    }

    /// Answers a command of a duplicate, from memory or from what the tree has for it.
    pub fn answer_from(
        &mut self,
        stored: Option<Entry>,
        identity: &Identity,
        item: &Item,
        out: &mut dyn Replies,
    ) {
        let Some(to) = item.to else { return };
        let mut known = self.entries.get(&key_of(identity)).into_iter().chain(&stored).peekable();
        let missing = self.missing.get(&identity.session).copied().unwrap_or(0);
        if identity.role == Role::Inquiry && known.peek().is_none() && identity.number > missing {
            return out.reply(to, Reply::Ok);
        }
        out.duplicate();
        let reply =
            known.find_map(|entry| entry.get(item.number)).unwrap_or(Reply::Error(ReplyError::ReplyLost));
        self.sent_bytes += value_bytes(reply);
        out.reply_to_write(to, reply);
        self.recalled = stored.filter(|entry| item.number < entry.last());
    }

    /// Drops the replies that the session of a new batch has received, and those that have expired.
    fn drop_unneeded(&mut self, store: &mut Store, identity: &Identity, item: &Item) {
        self.stored.expire(store, item.env.at, item.env.time_ms);
        if self.missing.len() > 2 * SESSIONS_MAX {
            self.missing.retain(|session, _| store.state.sessions.contains(*session));
        }
        let (session, earlier) = (identity.session, identity.number.saturating_sub(identity.distance.into()));
        let received = match identity.role {
            Role::Writes | Role::Round | Role::Committed => (session, false, 0)..(session, false, earlier),
            Role::Attempt if identity.distance > 0 => (session, true, earlier)..(session, true, earlier + 1),
            Role::Attempt | Role::Inquiry => return,
        };
        self.stored.acknowledge(store, received.clone(), item.env.at);
        self.bytes -=
            self.entries.extract_if(received, |_, _| true).map(|(_, old)| old.bytes()).sum::<usize>();
    }

    /// Keeps and sends the reply of an executed command. `data` is its entry. Call [`ReplyCache::trim`] afterwards.
    #[inline]
    pub fn answer(&mut self, data: &[u8], item: &Item, reply: Reply<'_>, out: &mut dyn Replies) {
        if item.is_identified {
            self.keep(data, item, reply);
        }
        if let Some(to) = item.to {
            self.sent_bytes += value_bytes(reply);
            out.reply_to_write(to, reply);
        }
    }

    #[inline(never)]
    fn keep(&mut self, data: &[u8], item: &Item, reply: Reply<'_>) {
        let Some(identity) = item.identity(data) else { return };
        let took_nothing = match reply {
            Reply::Nested(bytes) => {
                matches!(parts(bytes).next(), Some(Part::Blocked(_) | Part::Displaced(_)))
            }
            // An attempt that only acknowledges an earlier one replies 0.
            reply => matches!(reply, Reply::Error(_) | Reply::Int(0)),
        };
        // A commit epoch has its origin in this process, which asks again only for long replies and errors.
        let arrives =
            item.to.is_some() && !matches!(reply, Reply::Error(_)) && value_bytes(reply) <= SHORT_REPLY_BYTES;
        if identity.role == Role::Attempt && took_nothing || identity.role == Role::Committed && arrives {
            return;
        }
        let entry = self.entries.entry(key_of(&identity)).or_insert_with(|| {
            self.bytes += ENTRY_BYTES;
            Entry { first: item.number, ..Entry::default() }
        });
        let before = entry.bytes();
        entry.at = item.env.at;
        entry.ends.resize(item.number.saturating_sub(entry.first) as usize, entry.encoded.len() as u32);
        put_reply(reply, &mut entry.encoded);
        entry.ends.push(entry.encoded.len() as u32);
        self.bytes += entry.bytes() - before;
    }

    /// Frees a quarter of the cache if it is full. `at` is the timestamp of the last command.
    #[inline]
    pub fn trim(&mut self, store: &mut Store, at: Timestamp) {
        if self.bytes > self.bytes_max {
            let stores = !planted::is("evicted-replies-dropped");
            self.evict(stores.then_some(store), self.bytes_max / 4 * 3, at);
        }
    }

    /// Moves all replies to the tree before it is sealed. Returns what its flush point has to
    /// store.
    pub fn flush(&mut self, store: &mut Store, at: Timestamp) -> Vec<u8> {
        let mut out = Vec::new();
        if store.state.sessions.is_empty() || planted::is("replies-not-stored") {
            return out;
        }
        self.evict(Some(store), 0, at);
        self.missing.retain(|session, number| *number > 0 && store.state.sessions.contains(*session));
        (self.missing.len() as u64).put(&mut out);
        for (&session, &number) in &self.missing {
            ((session as u64, (session >> 64) as u64), number).put(&mut out);
        }
        out
    }

    /// Removes very large entries, and then the oldest, until at most `left_bytes` remain.
    #[cold]
    fn evict(&mut self, mut store: Option<&mut Store>, left_bytes: usize, at: Timestamp) {
        let rank = |(key, entry): (&Key, &Entry)| (entry.bytes() <= self.bytes_max / 4, entry.at, *key);
        let mut ranked = Vec::from_iter(self.entries.iter().map(rank));
        ranked.sort_unstable();
        for (.., key @ (session, is_blocking, number)) in ranked {
            if self.bytes <= left_bytes {
                return;
            }
            let entry = self.entries.remove(&key).expect("it was just ranked");
            self.bytes -= entry.bytes();
            if let Some(store) = &mut store {
                self.stored.write(store, key, entry, at);
            } else if is_blocking {
                let missing = self.missing.entry(session).or_default();
                *missing = number.max(*missing);
            }
        }
    }
}
