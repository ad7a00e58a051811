//! The stored format: keys, record names and values. `core/gateway/FORMAT.md` describes it.

use std::collections::BTreeMap;

use ring::digest;

use super::clock::Stamp;
use super::codec::stored;
use crate::store::{Range, prefix_end};

/// The key that lists the queues.
pub const CATALOG: &[u8] = b"sqs:catalog";

/// The first byte of a name in the catalog.
pub mod catalog {
    pub const CLOCK: &[u8] = b"c";
    pub const QUEUE: &[u8] = b"q";
    pub const TAGS: &[u8] = b"t";
    pub const TRASH: &[u8] = b"x";
}

// The first byte of a name in a partition.
pub const REVISION: &[u8] = b"c";
pub const TOKEN: &[u8] = b"d";
pub const GROUP: &[u8] = b"g";
pub const HEAD: &[u8] = b"h";
pub const INBOX: &[u8] = b"i";
pub const MESSAGE: &[u8] = b"m";
pub const SEQUENCE: &[u8] = b"n";
pub const OPEN_SEGMENT: &[u8] = b"o";
pub const TIMER: &[u8] = b"t";
pub const UNIT: &[u8] = b"u";
pub const WAITING: &[u8] = b"w";
pub const TOKEN_LOG: &[u8] = b"x";
pub const TOKEN_LOG_MARK: &[u8] = b"z";

pub fn partition_key(storage: u128, partition: usize) -> Vec<u8> {
    format!("sqs:{storage:032x}:{partition}").into_bytes()
}

pub fn by_name(kind: &[u8], name: &str) -> Vec<u8> {
    [kind, name.as_bytes()].concat()
}

pub fn by_id(kind: &[u8], id: u128) -> Vec<u8> {
    [kind, &id.to_be_bytes()].concat()
}

pub fn by_number(kind: &[u8], number: u64) -> Vec<u8> {
    [kind, &number.to_be_bytes()].concat()
}

/// The number at a position of a name.
pub fn number_at(name: &[u8], at: usize) -> u64 {
    name.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// The records of one kind, from a name on.
pub fn range_from(key: &[u8], kind: &[u8], from: &[u8], count_max: u32) -> Range {
    Range::new(key, from, prefix_end(kind).as_deref(), count_max)
}

/// The smallest name after `name`.
pub fn after(name: &[u8]) -> Vec<u8> {
    [name, &[0]].concat()
}

/// The id of some texts that have no line break.
pub fn id_of(parts: &[&str]) -> u128 {
    let hash = digest::digest(&digest::SHA256, parts.join("\n").as_bytes());
    hash.as_ref().first_chunk().map_or(0, |bytes| u128::from_be_bytes(*bytes))
}

stored! {
    /// The description of a queue.
    pub struct Queue {
        pub name: String,
        /// It differs from that of an earlier queue with the same name.
        pub id: u128,
        /// Names the keys of its partitions. A purge replaces it.
        pub storage: u128,
        /// Every change replaces it. Each partition has a copy.
        pub revision: u128,
        pub partitions: u64,
        pub created_ms: u64,
        pub modified_ms: u64,
        pub attributes: BTreeMap<String, String>,
    }
}

stored! {
    /// The partitions of a deleted or purged queue.
    pub struct Trash {
        pub storage: u128,
        pub partitions: u64,
    }
}

stored! {
    /// Where the live records of a partition's two indexes are.
    pub struct Head {
        /// Counts the insertions of timers, so that each conflicts with a concurrent move of `timers_from_ms`.
        pub version: u64,
        /// The newest segment of the inbox. It and the one before it are open.
        pub segment: u64,
        /// The units that receivers have taken from open segments since `segment` was opened.
        pub taken: u64,
        /// No name in the inbox is smaller.
        pub inbox_from: Vec<u8>,
        /// No timer is earlier. `u64::MAX` if there is none.
        pub timers_from_ms: u64,
        /// No timer is later.
        pub timers_to_ms: u64,
    }
}

stored! {
    /// The delivery state of a message.
    pub struct Entry {
        pub id: u128,
        /// The size of its [`Message`].
        pub bytes: u64,
        /// 0 in a standard queue.
        pub sequence: u64,
        /// The start of its retention period.
        pub sent: Stamp,
        /// It is invisible until then. Zero if it is visible on any clock.
        pub due: Stamp,
        /// Its receives from this queue.
        pub receives: u64,
        /// Its receives from the queues that have moved it here.
        pub earlier_receives: u64,
        pub first_received_ms: u64,
        pub received_ms: u64,
    }
}

stored! {
    /// What the indexes schedule: one message of a standard queue, or one message group of a FIFO queue.
    pub struct Unit {
        pub id: u128,
        /// The message, or up to 10 messages from the front of the group.
        pub held: Vec<Entry>,
        /// No waiting message of the group has a smaller sequence number.
        pub next: u64,
    }
}

impl Unit {
    /// When it can deliver again: when its first message is visible.
    pub fn due_ms(&self) -> u64 {
        self.held.first().map_or(0, |entry| entry.due.wall_ms)
    }

    /// Whether a receipt handle can refer to it.
    pub fn is_received(&self) -> bool {
        self.held.iter().any(|entry| entry.receives > 0)
    }

    /// The messages of the group that follow those which it holds.
    pub fn waiting(&self, key: &[u8], count_max: u32) -> Range {
        let group = by_id(WAITING, self.id);
        range_from(key, &group, &by_number(&group, self.next), count_max)
    }
}

stored! {
    /// A unit, and its name in the inbox or among the timers.
    pub struct Placed {
        pub place: Vec<u8>,
        pub unit: Unit,
    }
}

stored! {
    /// The value of a message attribute.
    pub struct Attribute {
        pub data_type: String,
        pub value: Vec<u8>,
    }
}

stored! {
    /// The part of a message that does not change while it is in a queue.
    pub struct Message {
        pub body: String,
        pub attributes: BTreeMap<String, Attribute>,
        /// System attributes, such as `SenderId` and `MessageGroupId`.
        pub system: BTreeMap<String, String>,
    }
}

stored! {
    /// The contents of a receipt handle.
    pub struct Receipt {
        pub queue: u128,
        pub partition: u64,
        pub unit: u128,
        pub message: u128,
        /// [`Entry::receives`] after the receive.
        pub receives: u64,
    }
}

stored! {
    /// The result of a send with a deduplication id, or of a receive with an attempt id.
    pub struct Token {
        pub made: Stamp,
        /// Its position in the token log. For a send, also the sequence number of the message.
        pub sequence: u64,
        pub message: u128,
        pub receipts: Vec<Receipt>,
    }
}
