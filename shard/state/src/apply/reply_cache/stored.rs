//! The form in which a flush stores the reply cache, so that it outlasts a restart and travels with a snapshot.
//!
//! The log rebuilds the replies to later entries. `shard/FORMAT.md` has the bytes.

use std::collections::BTreeMap;

use super::{ENTRY_BYTES, Entry, Key, Missing, ReplyCache, note_missing};
use crate::operation::Argument;
use crate::replicated::sessions::Sessions;
use crate::{Malformed, Timestamp};

/// The bytes of replies in one flush. The newest that fit are stored.
const STORED_BYTES_MAX: usize = 256 << 10;
/// Older replies are not stored. Most of them have arrived, but their idle sessions have not said so.
const STORED_AGE_MS_MAX: u64 = 60_000;

fn put_request(session: u128, number: u64, out: &mut Vec<u8>) {
    ((session as u64, (session >> 64) as u64), number).put(out);
}

fn take_request(input: &mut &[u8]) -> Result<(u128, u64), Malformed> {
    let ((low, high), number): ((u64, u64), u64) = Argument::take(input)?;
    Ok((u128::from(high) << 64 | u128::from(low), number))
}

impl ReplyCache {
    /// Encodes the recent replies. `now` is the timestamp of the last command.
    pub fn encode(&self, sessions: &Sessions, now: Timestamp) -> Vec<u8> {
        let (mut missing, mut entries) = (self.missing.clone(), Vec::new());
        for (at, key @ (session, is_blocking, number)) in self.by_age().into_iter().rev() {
            let entry = &self.entries[&key];
            let bytes = ENTRY_BYTES + entry.encoded.len() + size_of_val(&entry.ends[..]);
            let is_old = at.millis() + STORED_AGE_MS_MAX < now.millis();
            if is_old || !entry.large.is_empty() || entries.len() + bytes > STORED_BYTES_MAX {
                note_missing(&mut missing, key);
                continue;
            }
            let ends = Vec::from_iter(entry.ends.iter().flat_map(|end| end.to_le_bytes()));
            put_request(session, number, &mut entries);
            ((is_blocking, at.0), (&ends[..], &entry.encoded[..])).put(&mut entries);
        }
        missing.retain(|session, number| *number > 0 && sessions.contains(*session));
        let mut out = Vec::new();
        (missing.len() as u64).put(&mut out);
        missing.into_iter().for_each(|(session, number)| put_request(session, number, &mut out));
        out.extend(entries);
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
