//! Applies a numbered transaction of a named client at most once, also across reconnects.
//!
//! The job reads and writes the client's *receipt* together with its own keys. Receipts are in the
//! system database, where nothing expires. So they share a fixed number of keys, and each write to one
//! of those drops its old receipts.

use std::rc::Rc;

use pinion_state::operation::keyspace::{Query, Write};
use pinion_state::operation::{Argument, Encode, Sequence};
use pinion_state::part::{Part, array_items, reply_of};
use pinion_state::transaction::{Abort, Link, Session};
use pinion_state::{Command, Expire, Key, Keyspace, Read, Reply, ReplyError, SYSTEM_DATABASE, SetWhen};

use super::{Job, Preparation, Program, Run};

const KEYSPACE: Keyspace = Keyspace::of_database(SYSTEM_DATABASE);
/// The number of keys that hold receipts, and of receipts in each.
const BUCKETS: u32 = 1 << 20;
const BUCKET_RECEIPTS_MAX: usize = 16;
/// A receipt is kept for this many milliseconds.
const KEPT_MS: u64 = 24 * 3_600_000;
/// A longer reply is not kept.
const REPLY_BYTES_MAX: usize = 64 << 10;

const OUTDATED: &[u8] =
    b"ERR this client has already committed a higher number: number each new transaction higher";
const OTHER_COMMANDS: &[u8] =
    b"ERR this client has already committed this number, with other commands, permissions or HELLO: use the next number";
const REPLY_LOST: &[u8] =
    b"ERR this transaction has already committed, but its reply was too long to be kept";

/// The user and the name, then the number and the checksum of the last transaction, then its time and its reply.
type Receipt<'a> = ((&'a [u8], &'a [u8]), ((u64, u64), (u64, Option<&'a [u8]>)));

/// Identifies a transaction of a named client.
pub struct Once {
    /// Each ACL user has names of its own.
    pub user: Vec<u8>,
    pub name: Vec<u8>,
    pub number: u64,
    /// A checksum of the commands, and of the form of their reply.
    pub checksum: u64,
}

struct Guarded {
    once: Once,
    bucket: String,
    program: Rc<dyn Program>,
}

impl Once {
    /// Makes the job of a MULTI block answer from the receipt if it has already committed.
    pub fn guard(self, link: &Link, mut job: Job) -> Job {
        let bucket =
            format!("once:{}", crc32c::crc32c_append(crc32c::crc32c(&self.user), &self.name) % BUCKETS);
        job.declared.add_key(link, KEYSPACE, Key::new(bucket.as_bytes()));
        Job {
            program: Rc::new(Guarded { once: self, bucket, program: job.program }),
            is_shared: false,
            ..job
        }
    }
}

fn failure(text: &[u8]) -> Vec<u8> {
    let mut reply = Vec::new();
    Part::Failure(text).put(&mut reply);
    reply
}

impl Guarded {
    async fn run_once(&self, session: &mut Session, link: &Link) -> Result<Vec<u8>, Abort> {
        let (key, now_ms) = (Key::new(self.bucket.as_bytes()), session.time_ms());
        let stored = session.run(KEYSPACE, Query { read: Read::Get { key } }.encode().as_operation()).await?;
        let mut receipts: Vec<Receipt<'_>> = match reply_of(&stored) {
            Reply::Bulk(mut bytes) => {
                Sequence::take(&mut bytes).map_err(|_| Abort::Refused(ReplyError::Corrupt))?.iter().collect()
            }
            _ => Vec::new(),
        };
        receipts.retain(|&(_, (_, (at_ms, _)))| now_ms < at_ms.saturating_add(KEPT_MS));
        let Once { user, name, number, checksum } = &self.once;
        let client = (&user[..], &name[..]);
        if let Some((_, (last, (_, reply)))) = receipts.extract_if(.., |receipt| receipt.0 == client).next() {
            match (last.0.cmp(number), last.1 == *checksum) {
                (std::cmp::Ordering::Less, _) => {}
                (std::cmp::Ordering::Greater, _) => return Ok(failure(OUTDATED)),
                (_, false) => return Ok(failure(OTHER_COMMANDS)),
                (_, true) => return Ok(reply.map_or_else(|| failure(REPLY_LOST), <[u8]>::to_vec)),
            }
        }
        if receipts.len() >= BUCKET_RECEIPTS_MAX {
            return Ok(failure(b"ERR too many named clients: use another name, and reuse names"));
        }
        let reply = self.program.run(session, link).await?;
        // After a failed WATCH, nothing has run.
        if array_items(&reply).is_some() {
            let kept = Some(&reply[..]).filter(|reply| reply.len() <= REPLY_BYTES_MAX);
            let (own, mut value) = ((client, ((*number, *checksum), (now_ms, kept))), Vec::new());
            Sequence::pack(receipts.into_iter().chain([own]), &mut Vec::new()).put(&mut value);
            let command =
                Command::Set { key, value: &value, when: SetWhen::Always, expire: Expire::Clear, get: false };
            session.run(KEYSPACE, Write { command }.encode().as_operation()).await?;
        }
        Ok(reply)
    }
}

impl Program for Guarded {
    fn prepare<'a>(&'a self, link: &'a Link) -> Option<Preparation<'a>> {
        self.program.prepare(link)
    }

    fn run<'a>(&'a self, session: &'a mut Session, link: &'a Link) -> Run<'a> {
        Box::pin(self.run_once(session, link))
    }
}
