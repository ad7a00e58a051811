//! Stores scripts and libraries as strings in the system database, and caches them on each core.
//!
//! | key, after the hash tag | value |
//! |---|---|
//! | `script:DIGEST` | the text of a script |
//! | `queue` | the number of the oldest script, that of the next one, and the bytes of all |
//! | `queue:NUMBER` | the length and the digest of a script |
//! | `libraries` | all [`Libraries`] |
//! | `epoch` | the number of SCRIPT FLUSHes and changes of libraries |
//!
//! Locking these keys for every script would serialize the cluster. So a batch reads the epoch
//! without a lock before it locks anything, and its jobs use the cache.
//!
//! | invariant | reason |
//! |---|---|
//! | a job uses the cache only after a read of the epoch that began after the job was made | it sees every acknowledged change |
//! | no job uses the cache while a job of this core may change the epoch | it must see the uncommitted changes of its batch |
//! | a batch that has called a cached function reads the epoch again before it commits | old code must not run after new code |
//! | only reads outside sessions fill the cache | a session may not commit |

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use pinion_state::operation::keyspace::{Query, Write};
use pinion_state::operation::{Encode, OperationBuf};
use pinion_state::part::{Part, parts};
use pinion_state::transaction::{Abort, Link, Session};
use pinion_state::{Command, Key, Keyspace, List, OwnedReply, Read, ReplyError, SYSTEM_DATABASE};

use super::libraries::Libraries;
use super::source::{Digest, Source};

/// Beyond either limit, the oldest stored scripts are deleted.
const SCRIPTS_MAX: u64 = 10_000;
const SCRIPTS_BYTES_MAX: u64 = 64 << 20;
/// The scripts in the cache of a core. It is emptied when it would hold more.
const CACHED_BYTES_MAX: usize = 4 << 20;
/// What a cached script costs besides its text.
const CACHED_OVERHEAD_BYTES: usize = 192;
/// SCRIPT FLUSH deletes this many scripts per step.
const FLUSH_STEP: usize = 256;

const KEYSPACE: Keyspace = Keyspace::of_database(SYSTEM_DATABASE);
const EPOCH: &[u8] = b"{scripts}epoch";
const QUEUE: &[u8] = b"{scripts}queue";
/// The key in the system database that holds all function libraries.
pub const LIBRARIES: &[u8] = b"{scripts}libraries";

const CORRUPT: Abort = Abort::Refused(ReplyError::Corrupt);

fn script_key(digest: &[u8]) -> Vec<u8> {
    [b"{scripts}script:", digest].concat()
}

fn queue_key(number: u64) -> Vec<u8> {
    format!("{{scripts}}queue:{number}").into()
}

/// The little-endian numbers at the start of a value. Those of an absent value are 0.
fn numbers<const N: usize>(value: Option<&[u8]>) -> [u64; N] {
    let words = value.unwrap_or_default().as_chunks().0;
    std::array::from_fn(|at| words.get(at).copied().map_or(0, u64::from_le_bytes))
}

fn get_operation(keys: &[&[u8]]) -> OperationBuf {
    Query { read: Read::MGet { keys: List::new(keys) } }.encode()
}

/// The values in the reply to MGET.
fn values(reply: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    parts(reply).skip(1).map(|part| if let Part::Bulk(value) = part { Some(value) } else { None })
}

/// Runs an operation on the system database. It must not fail.
async fn run(session: &mut Session, operation: OperationBuf) -> Result<Vec<u8>, Abort> {
    let reply = session.run(KEYSPACE, operation.as_operation()).await?;
    let first = parts(&reply).next();
    if let Some(Part::Error(error)) = first { Err(Abort::Refused(error)) } else { Ok(reply) }
}

async fn get(session: &mut Session, key: &[u8]) -> Result<Option<Vec<u8>>, Abort> {
    Ok(values(&run(session, get_operation(&[key])).await?).next().flatten().map(<[u8]>::to_vec))
}

async fn set(session: &mut Session, pairs: &[&[u8]]) -> Result<(), Abort> {
    run(session, Write { command: Command::MSet { pairs: List::new(pairs), only_new: false } }.encode())
        .await
        .map(drop)
}

async fn delete(session: &mut Session, keys: &[&[u8]]) -> Result<(), Abort> {
    run(session, Write { command: Command::Del { keys: List::new(keys) } }.encode()).await.map(drop)
}

async fn advance_epoch(session: &mut Session) -> Result<(), Abort> {
    let [epoch] = numbers(get(session, EPOCH).await?.as_deref());
    set(session, &[EPOCH, &(epoch + 1).to_le_bytes()]).await
}

/// Deletes some scripts and their places in the queue. Returns the bytes of their texts.
async fn dequeue(session: &mut Session, range: impl Iterator<Item = u64>) -> Result<u64, Abort> {
    let mut keys: Vec<Vec<u8>> = range.map(queue_key).collect();
    let entries = run(session, get_operation(&keys.iter().map(Vec::as_slice).collect::<Vec<_>>())).await?;
    let mut bytes = 0;
    for entry in values(&entries) {
        let (len, digest) = entry.and_then(<[u8]>::split_first_chunk).ok_or(CORRUPT)?;
        bytes += u64::from_le_bytes(*len);
        keys.push(script_key(digest));
    }
    delete(session, &keys.iter().map(Vec::as_slice).collect::<Vec<_>>()).await.map(|()| bytes)
}

pub async fn has_script(session: &mut Session, digest: Digest) -> Result<bool, Abort> {
    let exists = Query { read: Read::Exists { keys: List::new(&[&script_key(digest.hex())]) } }.encode();
    Ok(parts(&run(session, exists).await?).next() == Some(Part::Int(1)))
}

pub async fn read_script(session: &mut Session, digest: Digest) -> Result<Option<Source>, Abort> {
    Ok(get(session, &script_key(digest.hex())).await?.map(|text| Source { digest, text: text.into() }))
}

/// Stores a script unless it is stored.
pub async fn store_script(session: &mut Session, Source { digest, text }: &Source) -> Result<(), Abort> {
    if has_script(session, *digest).await? {
        return Ok(());
    }
    let [mut first, next, mut bytes] = numbers(get(session, QUEUE).await?.as_deref());
    bytes += text.len() as u64;
    while next - first >= SCRIPTS_MAX || bytes > SCRIPTS_BYTES_MAX {
        bytes -= dequeue(session, first..=first).await?;
        first += 1;
    }
    let queue = [first, next + 1, bytes].map(u64::to_le_bytes);
    let entry = [&(text.len() as u64).to_le_bytes(), digest.hex()].concat();
    set(session, &[QUEUE, queue.as_flattened(), &queue_key(next), &entry, &script_key(digest.hex()), text])
        .await
}

pub async fn flush_scripts(session: &mut Session) -> Result<(), Abort> {
    let [first, next] = numbers(get(session, QUEUE).await?.as_deref());
    for from in (first..next).step_by(FLUSH_STEP) {
        dequeue(session, (from..next).take(FLUSH_STEP)).await?;
    }
    delete(session, &[QUEUE]).await?;
    advance_epoch(session).await
}

pub async fn read_libraries(session: &mut Session) -> Result<Libraries, Abort> {
    Libraries::decode(&get(session, LIBRARIES).await?.unwrap_or_default()).ok_or(CORRUPT)
}

/// The source code of the libraries in the value of [`LIBRARIES`], or `None` if that is malformed.
pub fn library_texts(stored: &[u8]) -> Option<Vec<Vec<u8>>> {
    let sources = super::libraries::sources_of_payload(&Libraries::decode(stored)?.dump()).ok()?;
    Some(sources.into_iter().map(|source| source.text.to_vec()).collect())
}

/// `encoded` is the stored form of all libraries.
pub async fn store_libraries(session: &mut Session, encoded: &[u8]) -> Result<(), Abort> {
    set(session, &[LIBRARIES, encoded]).await?;
    advance_epoch(session).await
}

/// The position of a job among those that this core has made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// What a job is going to look up.
#[derive(Clone, Copy)]
pub enum Wanted {
    Script(Digest),
    Libraries,
}

#[derive(Default)]
struct Cache {
    epoch: u64,
    scripts: BTreeMap<Digest, Rc<Source>>,
    script_bytes: usize,
    libraries: Option<Rc<Libraries>>,
}

/// The cache of one core.
#[derive(Default)]
pub struct Registry {
    cache: RefCell<Cache>,
    last_ticket: Cell<Ticket>,
    /// The jobs up to this one were made before a read of the epoch that has succeeded.
    validated: Cell<Ticket>,
    /// Likewise for a read that has failed. Those jobs use their sessions.
    failed: Cell<Ticket>,
    /// The jobs that may change the epoch.
    writers: Cell<u32>,
    /// A ticket from when the last of those ended.
    written: Cell<Ticket>,
}

impl Registry {
    fn next_ticket(&self) -> Ticket {
        self.last_ticket.update(|Ticket(last)| Ticket(last + 1));
        self.last_ticket.get()
    }

    /// Notes a new job. If it is a writer, [`Registry::end_writer`] must follow its commit.
    pub fn admit(&self, is_writer: bool) -> Ticket {
        self.writers.update(|writers| writers + u32::from(is_writer));
        self.next_ticket()
    }

    pub fn end_writer(&self) {
        self.writers.update(|writers| writers - 1);
        self.written.set(self.next_ticket());
    }

    fn is_valid(&self, ticket: Ticket) -> bool {
        self.writers.get() == 0 && ticket.max(self.written.get()) <= self.validated.get()
    }

    pub fn script(&self, ticket: Ticket, digest: &Digest) -> Option<Rc<Source>> {
        self.cache.borrow().scripts.get(digest).filter(|_| self.is_valid(ticket)).cloned()
    }

    /// The cached libraries. The session then commits only if they are still current.
    pub fn libraries(&self, ticket: Ticket, session: &mut Session) -> Option<Rc<Libraries>> {
        let cache = self.cache.borrow();
        let (libraries, epoch) =
            (cache.libraries.clone().filter(|_| self.is_valid(ticket))?, cache.epoch.to_le_bytes());
        session.assume(KEYSPACE, EPOCH, if cache.epoch == 0 { &[] } else { &epoch });
        Some(libraries)
    }

    fn is_cached(&self, wanted: Wanted) -> bool {
        match wanted {
            Wanted::Script(digest) => self.cache.borrow().scripts.contains_key(&digest),
            Wanted::Libraries => self.cache.borrow().libraries.is_some(),
        }
    }

    /// Whether [`Registry::fetch`] has nothing to do.
    pub fn is_ready(&self, ticket: Ticket, wanted: Wanted) -> bool {
        self.is_valid(ticket) && self.is_cached(wanted)
    }

    /// Validates the cache and fills it, if possible. The caller must hold no lock: the reads wait for locks.
    pub async fn fetch(&self, link: &Link, ticket: Ticket, wanted: Wanted) {
        if self.writers.get() > 0 || ticket <= self.failed.get() {
            return;
        }
        if self.is_cached(wanted) && !self.is_valid(ticket) {
            self.read(link, None).await;
        }
        if !self.is_cached(wanted) {
            self.read(link, Some(wanted)).await;
        }
    }

    /// Reads the epoch, and what is wanted from the same snapshot.
    async fn read(&self, link: &Link, wanted: Option<Wanted>) {
        let operation = match wanted {
            None => get_operation(&[EPOCH]),
            Some(Wanted::Script(digest)) => get_operation(&[EPOCH, &script_key(digest.hex())]),
            Some(Wanted::Libraries) => get_operation(&[EPOCH, LIBRARIES]),
        };
        let (covered, group) = (self.last_ticket.get(), link.group_of(Key::new(EPOCH).slot()));
        let Ok(OwnedReply::Nested(reply)) = link.read(group, SYSTEM_DATABASE, operation).await else {
            return self.failed.update(|failed| failed.max(covered));
        };
        let (mut values, cache) = (values(&reply), &mut *self.cache.borrow_mut());
        let [epoch] = numbers(values.next().flatten());
        if epoch > cache.epoch {
            *cache = Cache { epoch, ..Cache::default() };
        }

        self.validated.update(|validated| validated.max(covered));
        match (wanted.filter(|_| epoch == cache.epoch), values.next().flatten()) {
            (Some(Wanted::Script(digest)), Some(text)) => {
                let bytes = text.len() + CACHED_OVERHEAD_BYTES;
                if cache.script_bytes + bytes > CACHED_BYTES_MAX {
                    (cache.scripts, cache.script_bytes) = Default::default();
                }
                cache.scripts.insert(digest, Rc::new(Source { digest, text: text.into() }));
                cache.script_bytes += bytes;
            }
            (Some(Wanted::Libraries), stored) => {
                cache.libraries = Libraries::decode(stored.unwrap_or_default()).map(Rc::new);
            }
            _ => {}
        }
    }
}
