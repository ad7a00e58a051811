//! The stream commands. `docs/internals/data-types.md` describes the storage.
//!
//! Redis reports some invalid arguments only after it has checked the key or the group. The parser
//! passes the text of such an error in the argument `error`.

mod arguments;
mod block;
mod codec;
mod deletion;
mod delivery;
mod entries;
mod garbage;
pub(crate) mod group;
mod info;
mod management;
mod reply;
mod rows;
pub(crate) mod storage;
mod tree;

pub use arguments::{Claim, DeliveryTime, Id, Keep, NewId, Position, References, Trim};
pub use block::BLOCK_ENTRIES;
pub use rows::GARBAGE_ROW;

use super::Sequence;
use crate::Key;
use crate::command::tx::{Done, Tx};

/// The streams of XREAD or XREADGROUP, each with the position after which to read.
pub type Sources<'a> = Sequence<'a, (Key<'a>, Position)>;
/// The streams of an XREAD that has the id `+`, which is `None` here.
pub type SourcesOrLast<'a> = Sequence<'a, (Key<'a>, Option<Position>)>;
/// Entry ids.
pub type Ids<'a> = Sequence<'a, Id>;

operations! {
    family 7;

    /// XADD. `fields` are fields and values in turn. NOMKSTREAM clears `creates`.
    write 1 XAdd { key: Key<'a>, id: NewId, creates: bool, trim: Option<Trim>, fields: Sequence<'a, &'a [u8]> } => boxed;
    /// XDEL.
    write 2 XDel { key: Key<'a>, ids: Ids<'a>, error: Option<&'a [u8]> } => boxed;
    /// XTRIM.
    write 3 XTrim { key: Key<'a>, trim: Trim } => boxed;
    /// XSETID.
    write 4 XSetId { key: Key<'a>, last_id: Id, entries_added: Option<u64>, max_deleted_id: Option<Id> } => boxed;
    /// XGROUP CREATE. MKSTREAM sets `creates`.
    write 5 XGroupCreate {
        key: Key<'a>, group: &'a [u8], position: Position, entries_read: Option<u64>, creates: bool,
        error: Option<&'a [u8]>,
    } => boxed;
    /// XGROUP SETID.
    write 6 XGroupSetId {
        key: Key<'a>, group: &'a [u8], position: Position, entries_read: Option<u64>, error: Option<&'a [u8]>,
    } => boxed;
    /// XGROUP DESTROY.
    write 7 XGroupDestroy { key: Key<'a>, group: &'a [u8] } => boxed;
    /// XGROUP CREATECONSUMER.
    write 8 XGroupCreateConsumer { key: Key<'a>, group: &'a [u8], consumer: &'a [u8] } => boxed;
    /// XGROUP DELCONSUMER.
    write 9 XGroupDelConsumer { key: Key<'a>, group: &'a [u8], consumer: &'a [u8] } => boxed;
    /// XREADGROUP, without waiting. It delivers at most `count` entries of each stream.
    write 10 XReadGroup { sources: Sources<'a>, group: &'a [u8], consumer: &'a [u8], count: u64, no_ack: bool } => boxed;
    /// XACK.
    write 11 XAck { key: Key<'a>, group: &'a [u8], ids: Ids<'a>, error: Option<&'a [u8]> } => boxed;
    /// XCLAIM.
    write 12 XClaim {
        key: Key<'a>, group: &'a [u8], consumer: &'a [u8], ids: Ids<'a>, claim: Claim, error: Option<&'a [u8]>,
    } => boxed;
    /// XAUTOCLAIM.
    write 13 XAutoClaim {
        key: Key<'a>, group: &'a [u8], consumer: &'a [u8], min_idle_ms: u64, start: Id, count: u64, just_id: bool,
    } => boxed;
    /// Deletes about `rows` rows that the stream no longer refers to, and replies 1 if there were any.
    /// The garbage collector logs it.
    write 14 XSweep { key: Key<'a>, rows: u64 } => boxed;
    /// XLEN.
    read 15 XLen { key: Key<'a> } => boxed;
    /// XRANGE and XREVRANGE. Both bounds are inclusive.
    read 16 XRange { key: Key<'a>, start: Id, end: Id, count: u64, is_reverse: bool } => boxed;
    /// XREAD, without waiting. It returns at most `count` entries of each stream.
    read 17 XRead { sources: Sources<'a>, count: u64 } => boxed;
    /// XPENDING without a range.
    read 18 XPendingSummary { key: Key<'a>, group: &'a [u8] } => boxed;
    /// XPENDING with a range. Both bounds are inclusive.
    read 19 XPending {
        key: Key<'a>, group: &'a [u8], consumer: Option<&'a [u8]>, min_idle_ms: u64, start: Id, end: Id, count: u64,
    } => boxed;
    /// XINFO STREAM. With FULL, `full` is the most items in each list of entries.
    read 20 XInfoStream { key: Key<'a>, full: Option<u64>, error: Option<&'a [u8]> } => boxed;
    /// XINFO GROUPS.
    read 21 XInfoGroups { key: Key<'a> } => boxed;
    /// XINFO CONSUMERS.
    read 22 XInfoConsumers { key: Key<'a>, group: &'a [u8] } => boxed;
    /// XDELEX, or with a group XACKDEL. `count` is the number of id arguments, including invalid ones.
    write 23 XDelEx {
        key: Key<'a>, group: Option<&'a [u8]>, references: References, ids: Ids<'a>, count: u64,
    } => boxed;
    /// XREAD with the id `+`, without waiting.
    read 24 XReadLast { sources: SourcesOrLast<'a>, count: u64 } => boxed;
}

/// Executes a stream operation.
trait Run {
    async fn run(self, tx: &mut Tx) -> Done;
}

/// The futures of stream operations are large, and would enlarge the one that all operations share.
async fn boxed(tx: &mut Tx, operation: impl Run) -> Done {
    Box::pin(operation.run(tx)).await
}

/// The Unix time of the transaction, in milliseconds.
fn now_ms(tx: &Tx) -> u64 {
    let env = &tx.context().env;
    env.time_ms.saturating_sub_signed(env.time_shift_ms)
}
