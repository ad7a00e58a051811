//! Reads keys of several groups without locks, in one round trip.
//!
//! The core sends each leader the newest published timestamp that it has heard from that group. The leader returns
//! the keys that are unlocked and have not changed since. Those values were all current when the round began.
//!
//! | rule | without it |
//! |---|---|
//! | all timestamps are fixed before any request leaves | two values were never current together |
//! | a read uses the answers of one round only | the same |
//! | a key with a logged lock is not returned | a committed transaction is missed |
//! | an absent key counts as changed below the safe point | a compacted deletion is missed |
//! | no key may expire between the times of the groups | keys with one deadline expire apart |

use std::ops::Range;

use pinion_lsm::Timestamp;
use pinion_wal::GroupId;
use rustc_hash::FxHashMap;

use super::Link;
use crate::encoding::part::Part;
use crate::operation::transaction::Peek;
use crate::operation::{Argument, Encode, Sequence};
use crate::{Malformed, OwnedReply, Slot};

/// A leader reads the keys of one request without a pause.
const REQUEST_KEYS_MAX: u32 = 128;

/// An MGET, or an EXISTS.
pub struct Peekable {
    /// The database of all keys.
    pub database: u8,
    /// Whether it is MGET rather than EXISTS.
    pub wants_values: bool,
    /// The number of keys.
    pub count: u32,
    keys: Vec<u8>,
}

impl Peekable {
    /// A read of `keys`.
    pub fn new<'k>(database: u8, wants_values: bool, keys: impl Iterator<Item = &'k [u8]>) -> Self {
        let mut packed = Vec::with_capacity(256);
        let count = keys.fold(0, |count, key| {
            key.put(&mut packed);
            count + 1
        });
        Self { database, wants_values, count, keys: packed }
    }

    /// The keys, in the order of the reply.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        Sequence::of_encoded(self.count, &self.keys).iter()
    }
}

/// What a leader says about a key.
#[derive(Clone, Copy)]
pub(crate) enum Seen<'a> {
    /// Another round may succeed.
    Changed,
    /// The key is locked, on the disk, or large.
    NeedsLock,
    Absent,
    /// It has a value if it is a string, and values are wanted.
    Row {
        deadline_ms: Option<u64>,
        value: Option<&'a [u8]>,
    },
}

impl<'a> Seen<'a> {
    pub fn put(self, out: &mut Vec<u8>) {
        match self {
            Self::Changed => out.push(0),
            Self::NeedsLock => out.push(1),
            Self::Absent => out.push(2),
            Self::Row { deadline_ms, value } => (3_u8, (deadline_ms, value)).put(out),
        }
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        match u8::take(input)? {
            0 => Ok(Self::Changed),
            1 => Ok(Self::NeedsLock),
            2 => Ok(Self::Absent),
            3 => Argument::take(input).map(|(deadline_ms, value)| Self::Row { deadline_ms, value }),
            _ => Err(Malformed),
        }
    }
}

/// Runs one round. Returns the reply to each read, or else whether another round may succeed.
/// A reply comes with the number of its keys that exist.
pub async fn peek(link: &Link, reads: &[&Peekable]) -> Vec<Result<(Vec<u8>, u32), bool>> {
    let (requests, request_of_key) = divide(link, reads);
    let answers = Vec::from_iter(requests.iter().map(
        |&(group, Peekable { database, wants_values, count, ref keys })| {
            let (keys, locked) = (Sequence::of_encoded(count, keys), Sequence::of_encoded(0, &[]));
            link.read(
                group,
                database,
                Peek { since: link.published(group).0, wants_values, keys, locked }.encode(),
            )
        },
    ));
    let mut replies = Vec::with_capacity(answers.len());
    for answer in answers {
        replies.push(if let Ok(OwnedReply::Bulk(bytes)) = answer.await { bytes } else { Vec::new() });
    }
    let (mut inputs, mut earliest_ms, mut latest_ms) =
        (Vec::from_iter(replies.iter().map(Vec::as_slice)), u64::MAX, 0);
    for ((group, _), input) in requests.iter().zip(&mut inputs) {
        if let Ok((at, time_ms)) = Argument::take(input) {
            link.note_published(*group, Timestamp(at));
            (earliest_ms, latest_ms) = (earliest_ms.min(time_ms), latest_ms.max(time_ms));
        }
    }
    let mut seen =
        request_of_key.into_iter().map(|request| Seen::take(&mut inputs[request]).unwrap_or(Seen::NeedsLock));
    reads.iter().map(|read| reply_to(read, &mut seen, earliest_ms..latest_ms)).collect()
}

/// Returns the requests to the leaders, and the index of the request of each key.
fn divide(link: &Link, reads: &[&Peekable]) -> (Vec<(GroupId, Peekable)>, Vec<usize>) {
    let (mut requests, mut request_of_key, mut open) =
        (Vec::<(GroupId, Peekable)>::new(), Vec::new(), FxHashMap::default());
    for &read @ &Peekable { database, wants_values, .. } in reads {
        for key in read.keys() {
            let group = link.group_of(Slot::of(key));
            let at = open.entry((group, database, wants_values)).or_insert(usize::MAX);
            if requests.get(*at).is_none_or(|(_, request)| request.count == REQUEST_KEYS_MAX) {
                *at = requests.len();
                requests.push((
                    group,
                    Peekable { database, wants_values, count: 0, keys: Vec::with_capacity(512) },
                ));
            }
            key.put(&mut requests[*at].1.keys);
            requests[*at].1.count += 1;
            request_of_key.push(*at);
        }
    }
    (requests, request_of_key)
}

/// Takes one item of `seen` for each key. The groups disagree about the deadlines in `times_ms`.
fn reply_to<'a>(
    read: &Peekable,
    seen: impl Iterator<Item = Seen<'a>>,
    times_ms: Range<u64>,
) -> Result<(Vec<u8>, u32), bool> {
    let (mut reply, mut found, mut may_retry) = (Vec::with_capacity(read.count as usize * 96), 0_u32, None);
    Part::Array(read.count).put(&mut reply);
    for seen in seen.take(read.count as usize) {
        match seen {
            Seen::NeedsLock => may_retry = Some(false),
            Seen::Changed => may_retry = may_retry.or(Some(true)),
            Seen::Row { deadline_ms: Some(deadline), .. } if times_ms.contains(&deadline) => {
                may_retry = Some(false)
            }
            Seen::Row { deadline_ms, value }
                if deadline_ms.is_none_or(|deadline| deadline >= times_ms.end) =>
            {
                value.map_or(Part::Nil, Part::Bulk).put(&mut reply);
                found += 1;
            }
            Seen::Row { .. } | Seen::Absent => Part::Nil.put(&mut reply),
        }
    }
    if !read.wants_values {
        reply.clear();
        Part::Int(found.into()).put(&mut reply);
    }
    may_retry.map_or(Ok((reply, found)), Err)
}
