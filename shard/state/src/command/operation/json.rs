//! The `JSON.*` commands. `docs/internals/data-types.md` explains the design.
//!
//! A document is [canonical text](canonical), in its metadata row or in [pages]. A command scans that text, and
//! changes it by replacing ranges of bytes. The client's core parses values and paths, so applying a logged
//! command involves no library.
//!
//! From exec level 3 on, the results are those of RedisJSON 8.8. Entries of exec level 2 keep theirs: see `follows_redis`.

pub mod canonical;
mod edit;
mod gap;
mod matches;
mod pages;
mod path;
mod read;
mod text;
mod write;

use std::borrow::Cow;
use std::cell::Cell;

use bytes::Bytes;
pub use canonical::{Invalid, canonical, canonical_argument, put_string};
use pages::{Pages, Reach};
pub use path::{Format, Path, code};
use text::{Document, Type};

use super::Sequence;
use crate::command::tx::{Done, Need, Stop, Tx};
use crate::encoding::row::Row;
use crate::members::Level;
use crate::{Key, KeyType, ReplyError};

/// The nesting of arrays and objects. These limits belong to exec level 2.
pub const DEPTH_MAX: usize = 128;
/// The bytes that a command may scan in one document. It scans without yielding.
const SCANNED_BYTES_MAX: usize = 128 << 20;

/// The matches of a path, and of each of its prefixes.
const MATCHES_MAX: usize = 1 << 20;

/// A document would be too long or too deep. This undoes its whole transaction.
const TOO_LARGE: Stop = Stop::Limit(ReplyError::StringTooLong);
const NO_PATH: &str = "ERR Path does not exist";
const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";

/// Values in canonical text.
pub type Values<'a> = Sequence<'a, &'a [u8]>;

operations! {
    family 16;

    /// JSON.SET. NX clears `replaces`, and XX clears `adds`.
    write 1 JsonSet { key: Key<'a>, path: Path<'a>, value: &'a [u8], adds: bool, replaces: bool } => boxed;
    /// JSON.MSET.
    write 2 JsonMSet { items: Sequence<'a, (Key<'a>, (Path<'a>, &'a [u8]))> } => boxed;
    /// JSON.MERGE.
    write 3 JsonMerge { key: Key<'a>, path: Path<'a>, patch: &'a [u8] } => boxed;
    /// JSON.DEL and JSON.FORGET.
    write 4 JsonDel { key: Key<'a>, path: Path<'a> } => boxed;
    /// JSON.CLEAR.
    write 5 JsonClear { key: Key<'a>, path: Path<'a> } => boxed;
    /// JSON.NUMINCRBY and JSON.NUMMULTBY. It replies with a JSON array, which has no brackets for a legacy path.
    write 6 JsonCalculate { key: Key<'a>, path: Path<'a>, operand: &'a [u8], multiplies: bool } => boxed;
    /// JSON.TOGGLE.
    write 7 JsonToggle { key: Key<'a>, path: Path<'a> } => boxed;
    /// JSON.STRAPPEND. `string` has its quotes.
    write 8 JsonStrAppend { key: Key<'a>, path: Path<'a>, string: &'a [u8] } => boxed;
    /// JSON.ARRINSERT, and without an index JSON.ARRAPPEND.
    write 9 JsonArrInsert { key: Key<'a>, path: Path<'a>, index: Option<i64>, values: Values<'a> } => boxed;
    /// JSON.ARRPOP.
    write 10 JsonArrPop { key: Key<'a>, path: Path<'a>, index: i64 } => boxed;
    /// JSON.ARRTRIM.
    write 11 JsonArrTrim { key: Key<'a>, path: Path<'a>, start: i64, stop: i64 } => boxed;
    /// JSON.GET. If the first path is a [`Format`], the reply is inside an array of one element.
    read 12 JsonGet {
        key: Key<'a>, paths: Sequence<'a, Path<'a>>, indent: &'a [u8], newline: &'a [u8], space: &'a [u8],
    } => boxed;
    /// JSON.MGET.
    read 13 JsonMGet { keys: Sequence<'a, Key<'a>>, path: Path<'a> } => boxed;
    /// The commands that tell one fact about each match.
    read 14 JsonDescribe { key: Key<'a>, path: Path<'a>, fact: Fact } => boxed;
    /// JSON.ARRINDEX. A `stop` of 0 means the end.
    read 15 JsonArrIndex { key: Key<'a>, path: Path<'a>, value: &'a [u8], start: i64, stop: i64 } => boxed;
}

/// What [`JsonDescribe`] tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fact {
    /// JSON.TYPE.
    Type,
    /// JSON.STRLEN.
    StringLength,
    /// JSON.ARRLEN.
    ArrayLength,
    /// JSON.OBJLEN.
    ObjectLength,
    /// JSON.OBJKEYS.
    Keys,
    /// JSON.RESP.
    Resp,
    /// JSON.DEBUG MEMORY.
    Memory,
}

enum_arguments! {
    Fact { 0 Type, 1 StringLength, 2 ArrayLength, 3 ObjectLength, 4 Keys, 5 Resp, 6 Memory }
}

/// Executes a JSON operation.
trait Run {
    async fn run(self, tx: &mut Tx) -> Done;
}

/// These futures would enlarge the one that all operations share.
async fn boxed(tx: &mut Tx, operation: impl Run) -> Done {
    Box::pin(operation.run(tx)).await
}

/// Whether the command has the results of RedisJSON 8.8, and not those of release 0.3.
fn follows_redis(tx: &Tx) -> bool {
    tx.context().env.level >= Level::RELEASE_0_4.exec_level()
}

/// A document that a command has read.
struct Stored {
    /// It has gaps for the pages that the command does not need.
    text: Bytes,
    pages: Option<Pages>,
    expiry_ms: Option<u64>,
    scanned_bytes: Cell<usize>,
    follows_redis: bool,
}

impl Stored {
    /// Reads what a command needs for its paths. Returns `None` if the key does not exist. Fails with WRONGTYPE if it
    /// holds another type.
    async fn open(tx: &mut Tx, key: Key<'_>, paths: &[Path<'_>], reach: Reach) -> Done<Option<Self>> {
        let found = tx.find(key, Need::Value).await?;
        let row = found.live()?;
        tx.count_lookup(row.is_some());
        let Some(row) = row else { return Ok(None) };
        if row.kind != KeyType::Json {
            return Err(ReplyError::WrongType.into());
        }
        tx.pace_bytes(row.value.len()).await?;
        let (text, pages) = match Pages::open(tx, key, &row)? {
            None => (found.share(row.value), None),
            Some((mut pages, root)) => {
                // A transaction can write pages to a group before feature level 3 arrives there.
                let (mut text, reach) =
                    (root.to_vec(), if follows_redis(tx) { reach } else { Reach::Document });
                for &path in paths {
                    Box::pin(pages.fill(tx, &mut text, path, reach)).await?;
                    tx.pace_bytes(text.len()).await?;
                }
                (text.into(), Some(pages))
            }
        };
        let (expiry_ms, follows_redis) = (row.expiry_ms, follows_redis(tx));
        Ok(Some(Self { text, pages, expiry_ms, scanned_bytes: Cell::new(0), follows_redis }))
    }

    async fn require(tx: &mut Tx, key: Key<'_>, path: Path<'_>, reach: Reach) -> Done<Self> {
        Self::open(tx, key, &[path], reach).await?.ok_or_else(|| Stop::failure(NO_KEY))
    }

    /// Replaces its text, unless the document then exceeds a limit.
    async fn replace(&self, tx: &mut Tx, key: Key<'_>, text: &[u8]) -> Done {
        write(tx, (key, self.expiry_ms), self.pages.as_ref().map(|pages| (pages, &self.text[..])), text).await
    }

    fn document(&self) -> Document<'_> {
        Document::new(&self.text, &self.scanned_bytes, self.follows_redis)
    }

    /// Counts what was scanned as work of the transaction. That also bounds the memory of its matches and edits.
    async fn close(&self, tx: &mut Tx) -> Done {
        tx.reserve(self.scanned_bytes.get())?;
        tx.pace_bytes(self.scanned_bytes.take()).await
    }
}

/// Writes a document, unless it exceeds a limit.
pub(super) async fn store(tx: &mut Tx, key: Key<'_>, expiry_ms: Option<u64>, text: &[u8]) -> Done {
    write(tx, (key, expiry_ms), None, text).await
}

async fn write(tx: &mut Tx, head: (Key<'_>, Option<u64>), old: Option<(&Pages, &[u8])>, text: &[u8]) -> Done {
    tx.reserve(text.len())?;
    tx.pace_bytes(text.len()).await?;
    Pages::store(tx, head, old, text).await
}

/// The name, in its quotes, and the value of each member of an object in canonical text. In an array, the names are empty.
pub fn children(container: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    text::items(container).map(|item| (item.name(container), &container[item.value..item.end]))
}

/// The whole text of the document in a row.
pub(crate) async fn whole_text<'r>(tx: &mut Tx, key: Key<'_>, row: &Row<'r>) -> Done<Cow<'r, [u8]>> {
    let Some((mut pages, root)) = Pages::open(tx, key, row)? else { return Ok(row.value.into()) };
    let mut text = root.to_vec();
    Box::pin(pages.fill(tx, &mut text, Path::ROOT, Reach::Document)).await.map(|()| text.into())
}

/// The error of a legacy path that selects nothing.
fn no_match(document: Document<'_>, path: Path<'_>) -> Stop {
    if document.follows_redis { Stop::failure(NO_PATH) } else { no_match_at_level_2(path, "") }
}

fn no_match_at_level_2(path: Path<'_>, suffix: &str) -> Stop {
    Stop::failure([b"ERR Path '", path.text, b"' does not exist", suffix.as_bytes()].concat())
}

/// The error of a legacy path that selects no value of a type, from exec level 3 on.
fn no_match_of(wanted: Type) -> Stop {
    let article = if matches!(wanted, Type::Array | Type::Object) { "an" } else { "a" };
    let name = if wanted == Type::Boolean { "bool" } else { wanted.name() };
    Stop::failure(format!("{NO_PATH} or not {article} {name}"))
}
