//! The changes that a receiver of replies can subscribe to.

use super::ReplyTo;

/// The changes that a receiver of [replies](super::Replies) wants to hear of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interest {
    /// Whether it wants [`Change::Event`].
    pub events: bool,
    /// Whether those include `new`, for which every write must read its key.
    pub new_keys: bool,
    /// Whether those include the expiry of keys, for which every write must read its key too.
    pub expiry: bool,
    /// Whether it wants the other changes.
    pub keys: bool,
}

/// Something that a command changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// The next keys are written by the command with this reply, or by the server itself. It is
    /// reported before the reply.
    Writer(Option<ReplyTo>),
    /// A key was written or deleted in some database.
    Key(&'a [u8]),
    /// Any key may have changed.
    Flush,
    /// A keyspace event.
    Event {
        /// Its class.
        class: Class,
        /// Its name, such as `set`.
        name: &'a str,
        /// The database of the key.
        database: u8,
        /// The key.
        key: &'a [u8],
    },
}

/// The classes of `notify-keyspace-events` that commands report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Commands on keys of any type, such as DEL and EXPIRE.
    Generic,
    /// String and bitmap commands.
    String,
    /// List commands.
    List,
    /// Set commands.
    Set,
    /// Hash commands.
    Hash,
    /// Sorted set commands.
    SortedSet,
    /// Stream commands.
    Stream,
    /// The deletion of an expired key.
    Expired,
    /// The creation of a key. It is derived from the other events.
    New,
}
