//! The form in which a flush stores the reply cache, so that it outlasts a restart and travels with a snapshot.
//!
//! The log rebuilds the replies to later entries. `shard/FORMAT.md` has the bytes.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::{Entry, Key, Missing, ReplyCache, ReplyPool, SMALL_BYTES_MAX, note_missing};
use crate::encoding::part::reply_of;
use crate::operation::Argument;
use crate::replicated::sessions::Sessions;
use crate::{Malformed, Timestamp};

/// Older replies are not stored. Most of them have arrived, but their idle sessions have not said so.
const STORED_AGE_MS_MAX: u64 = 60_000;

fn put_request(session: u128, number: u64, out: &mut Vec<u8>) {
    ((session as u64, (session >> 64) as u64), number).put(out);
}

fn take_request(input: &mut &[u8]) -> Result<(u128, u64), Malformed> {
    let ((low, high), number): ((u64, u64), u64) = Argument::take(input)?;
    Ok((u128::from(high) << 64 | u128::from(low), number))
}

impl Entry {
    /// The bytes of its replies in the pool, unless the pool has dropped one.
    fn large_bytes(&self) -> Option<usize> {
        self.large.iter().map(|(_, reply)| Some(reply.get()?.len())).sum()
    }

    /// A copy that holds its large replies itself.
    fn with_large_replies_inline(&self) -> Self {
        let (mut copy, mut large) = (Self { at: self.at, ..Self::default() }, self.large.iter().peekable());
        for index in 0..self.ends.len() as u32 {
            let pooled = large.next_if(|(at, _)| *at == index).and_then(|(_, reply)| reply.get());
            if let Some(reply) = pooled.as_ref().map(|it| reply_of(it)).or_else(|| self.get(index as usize)) {
                copy.push(index, reply, None);
            }
        }
        copy
    }

    /// The inverse of [`Entry::with_large_replies_inline`].
    pub(super) fn with_large_replies_in(&self, pool: &Rc<ReplyPool>) -> Self {
        let (mut copy, mut start) = (Self { at: self.at, ..Self::default() }, 0);
        for (index, &end) in (0..).zip(&self.ends) {
            if let Some(reply) = self.get(index as usize) {
                copy.push(index, reply, Some(pool).filter(|_| (end - start) as usize > SMALL_BYTES_MAX));
            }
            start = end;
        }
        copy
    }
}

impl ReplyCache {
    pub(super) fn set_stored_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.stored_bytes, bytes);
        self.pool.iter().for_each(|pool| pool.stored_bytes.update(|all| all - before + bytes));
    }

    /// At least this many stored bytes would be freed by another flush.
    pub fn stale_bytes(&self) -> usize {
        let large_bytes: usize = self.entries.values().filter_map(Entry::large_bytes).sum();
        let missing_bytes = (self.missing.len() + 1) * size_of::<(u128, u64)>();
        self.stored_bytes.saturating_sub(self.bytes + large_bytes + missing_bytes)
    }

    /// Encodes the recent replies. `now` is the timestamp of the last command.
    pub fn encode(&mut self, sessions: &Sessions, now: Timestamp) -> Vec<u8> {
        self.set_stored_bytes(0);
        if sessions.is_empty() {
            return Vec::new();
        }
        let (mut missing, mut entries) = (self.missing.clone(), Vec::new());
        for (at, key @ (session, is_blocking, number)) in self.by_age().into_iter().rev() {
            let entry = &self.entries[&key];
            let is_old = at.millis() + STORED_AGE_MS_MAX < now.millis();
            if is_old
                || entry
                    .large_bytes()
                    .is_none_or(|bytes| bytes > 0 && crate::planted::is("large-reply-not-stored"))
            {
                note_missing(&mut missing, key);
                continue;
            }
            let inline = (!entry.large.is_empty()).then(|| entry.with_large_replies_inline());
            let entry = inline.as_ref().unwrap_or(entry);
            let ends = Vec::from_iter(entry.ends.iter().flat_map(|end| end.to_le_bytes()));
            put_request(session, number, &mut entries);
            ((is_blocking, at.0), (&ends[..], &entry.encoded[..])).put(&mut entries);
        }
        missing.retain(|session, number| *number > 0 && sessions.contains(*session));
        let mut out = Vec::new();
        (missing.len() as u64).put(&mut out);
        missing.into_iter().for_each(|(session, number)| put_request(session, number, &mut out));
        out.extend(entries);
        self.set_stored_bytes(out.len());
        out
    }
}

pub(super) fn decode(mut input: &[u8]) -> Result<(Missing, BTreeMap<Key, Entry>), Malformed> {
    let (mut missing, mut entries) = (Missing::new(), BTreeMap::new());
    for _ in 0..u64::take(&mut input)? {
        missing.extend([take_request(&mut input)?]);
    }
    while !input.is_empty() {
        let (session, number) = take_request(&mut input)?;
        let (is_blocking, at) = Argument::take(&mut input)?;
        let (ends, encoded): (&[u8], &[u8]) = Argument::take(&mut input)?;
        let ends = Vec::from_iter(ends.as_chunks().0.iter().copied().map(u32::from_le_bytes));
        if ends.iter().any(|&end| end as usize > encoded.len()) {
            return Err(Malformed);
        }
        let entry = Entry { at: Timestamp(at), encoded: encoded.to_vec(), ends, large: Vec::new() };
        entries.insert((session, is_blocking, number), entry);
    }
    Ok((missing, entries))
}
