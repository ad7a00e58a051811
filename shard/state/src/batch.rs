//! A batch: a fixed header followed by commands.
//!
//! The core that parsed the commands encodes the batch once. The same bytes cross the mesh, are
//! stored in the log, reach the followers and are executed. `FORMAT.md` gives the encoding.
//!
//! | holds | where |
//! |---|---|
//! | `body length <= BATCH_BYTES_MAX - HEADER_BYTES`, `count <= BATCH_COMMANDS_MAX` | builder, reader |
//! | the header's crc covers every header byte before it | [`Header::encode`], [`Header::decode`] |
//! | the body's crc is computed once, by the builder, and checked by every replica before it executes | [`Batch::check_body`] |
//! | command i executes at `base + i` | apply |

use pinion_io::checksum::crc32c;

use crate::command::operation::keyspace::Write;
use crate::command::operation::{Encode, Operation};
use crate::command::{Command, Control};
use crate::encoding::header::{
    BatchError, HEADER_BYTES, Header, Kind, Origin, SCHEMA_ID, Stamp, core, count, decision, exec_level, get,
    keyspace_kind, kind, node, put, renew_crc, role, slot,
};
use crate::encoding::key::{Keyspace, RECORD_KEYSPACE, REDIS_KEYSPACE, SYSTEM_KEYSPACE};
use crate::limits::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX};
use crate::membership::members::Level;
use crate::replicated::rounds::Vote;
use crate::{CoreId, Identity, Malformed, NodeId, Role};

pub(crate) mod displaced;
#[cfg(test)]
mod tests;

/// A batch that was encoded here, not yet stamped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchBuf {
    bytes: Vec<u8>,
}

impl BatchBuf {
    /// Takes bytes that came from another core.
    pub fn from_bytes(bytes: Vec<u8>) -> Result<Self, BatchError> {
        let (_, rest) = Batch::split(&bytes)?;
        if !rest.is_empty() {
            return Err(BatchError::Truncated { needed: bytes.len() - rest.len(), got: bytes.len() });
        }
        Ok(Self { bytes })
    }

    /// Writes the owner's stamp into the header.
    pub fn stamp(&mut self, stamp: &Stamp) {
        stamp.write(&mut self.bytes);
    }

    /// Like [`BatchBuf::stamp`], and sets the exec level that the group's feature level allows.
    #[inline]
    pub fn stamp_at(&mut self, level: Level, stamp: &Stamp) {
        put!(self.bytes, exec_level, level.exec_level());
        self.stamp(stamp);
    }

    /// The epoch of its group that its origin knew. 0 if it names none.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        Stamp::epoch_in(&self.bytes)
    }

    /// Writes the origin's identity into the header.
    pub fn identify(&mut self, identity: &Identity) {
        identity.write(&mut self.bytes);
    }

    /// Changes where the replies go.
    pub fn redirect(&mut self, origin: Origin) {
        origin.write(&mut self.bytes);
    }

    /// Writes the decision of its round into the header.
    pub(crate) fn decide(&mut self, vote: Vote) {
        put!(self.bytes, decision, vote.to_bits());
        renew_crc(&mut self.bytes);
    }

    /// Whether it resolves a [round](crate::transaction::round).
    #[inline]
    #[must_use]
    pub fn is_resolve(&self) -> bool {
        get!(self.bytes, role) == Role::Round as u8
    }

    /// The decision of that round.
    #[must_use]
    pub fn decision(&self) -> Vote {
        Vote::from_bits(get!(self.bytes, decision))
    }

    /// A copy in which a DEL without keys replaces each command that `is_answered` selects. A group does not
    /// repeat the replies of those when it answers the copy as a duplicate.
    #[must_use]
    pub fn blank(&self, is_answered: &dyn Fn(u32) -> bool) -> Self {
        let (batch, _) = Batch::split(&self.bytes).expect("it was checked or encoded here");
        let Header { kind, keyspace, origin, .. } = batch.header;
        let mut builder = BatchBuilder::default().in_keyspace(keyspace).in_epoch(self.epoch());
        builder.holds_operations = kind != Kind::Commands;
        for (index, archive) in (0..).zip(batch.archives()) {
            if is_answered(index) {
                builder.push(&Command::Del { keys: crate::List::new(&[]) });
            } else {
                builder.framed(|bytes| bytes.extend_from_slice(archive));
            }
        }
        // A command may be shorter than its replacement.
        if builder.len() > BATCH_BYTES_MAX {
            return self.clone();
        }
        let mut copy = builder.finish(kind, origin);
        Identity::read(&self.bytes).into_iter().for_each(|identity| copy.identify(&identity));
        copy.decide(self.decision());
        copy
    }

    /// How many commands there are.
    #[must_use]
    pub fn count(&self) -> u32 {
        get!(self.bytes, count)
    }

    /// What the body holds.
    #[must_use]
    pub fn kind(&self) -> Kind {
        Kind::decode(get!(self.bytes, kind)).expect("the header was checked or encoded here")
    }

    /// Whether a group with this feature level may log it (M1).
    #[inline]
    #[must_use]
    pub fn is_allowed_at(&self, level: Level) -> bool {
        level >= Level::OWN || get!(self.bytes, exec_level) <= level.exec_level()
    }

    /// Whether it holds a record of a transaction across groups.
    #[must_use]
    #[inline]
    pub fn is_record(&self) -> bool {
        get!(self.bytes, keyspace_kind) == RECORD_KEYSPACE.kind
    }

    /// Where replies go.
    #[must_use]
    pub fn origin(&self) -> Origin {
        let node = NodeId(get!(self.bytes, node));
        Origin { node, core: CoreId(get!(self.bytes, core)), slot: get!(self.bytes, slot) }
    }

    /// The encoded bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The encoded bytes; give the vector back to [`BatchBuilder::reuse`] when it is done with.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// Encodes commands one by one into one growing buffer: nothing is kept borrowed, nothing is allocated per command.
#[derive(Debug)]
pub struct BatchBuilder {
    bytes: Vec<u8>,
    count: u32,
    holds_operations: bool,
    /// `None`: database 0, or the system keyspace for controls.
    keyspace: Option<Keyspace>,
    epoch: u64,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::reuse(Vec::with_capacity(4096))
    }
}

impl BatchBuilder {
    /// An empty builder in an old buffer.
    #[must_use]
    pub fn reuse(mut bytes: Vec<u8>) -> Self {
        bytes.clear();
        bytes.resize(HEADER_BYTES, 0);
        Self { bytes, count: 0, holds_operations: false, keyspace: None, epoch: 0 }
    }

    /// Lets the group execute the batch only in this epoch.
    #[must_use]
    pub const fn in_epoch(mut self, epoch: u64) -> Self {
        self.epoch = epoch;
        self
    }

    /// Chooses the keyspace of an empty batch.
    ///
    /// The commands of a database other than 0 are wrapped as operations.
    #[must_use]
    pub fn in_keyspace(mut self, keyspace: Keyspace) -> Self {
        assert!(self.is_empty(), "a batch has one keyspace");
        (self.keyspace, self.holds_operations) = (Some(keyspace), keyspace.id != 0);
        self
    }

    /// The keyspace of its commands.
    #[must_use]
    #[inline]
    pub fn keyspace(&self) -> Keyspace {
        self.keyspace.unwrap_or(REDIS_KEYSPACE)
    }

    /// Commands so far.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// Whether there is no command yet.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Encoded bytes so far, header included.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether one more command with `argument_bytes` of arguments keeps the limits; if not, finish and start another batch.
    #[must_use]
    pub const fn has_room(&self, argument_bytes: usize) -> bool {
        (self.count as usize) < BATCH_COMMANDS_MAX
            && self.bytes.len() + argument_bytes + 256 <= BATCH_BYTES_MAX
    }

    /// Appends a command; answers its number.
    pub fn push(&mut self, command: &Command<'_>) -> u32 {
        if self.holds_operations {
            return self.framed(|bytes| Write { command: *command }.encode_into(bytes));
        }
        self.framed(|bytes| command.archive(bytes))
    }

    /// Whether [`BatchBuilder::push_operation`] may be called. Commands can follow an operation in
    /// a batch, but cannot precede the first one.
    #[must_use]
    pub const fn takes_operations(&self) -> bool {
        self.holds_operations || self.is_empty()
    }

    /// Appends an operation and returns its number.
    ///
    /// # Panics
    /// Unless the builder [takes operations](BatchBuilder::takes_operations).
    pub fn push_operation(&mut self, operation: Operation<'_>) -> u32 {
        self.push_with(|bytes| bytes.extend_from_slice(operation.bytes()))
    }

    /// Like [`BatchBuilder::push_operation`], for the operation that `encode` appends.
    #[inline]
    pub fn push_with(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> u32 {
        assert!(self.takes_operations(), "the batch holds commands that are not wrapped as operations");
        self.holds_operations = true;
        self.framed(encode)
    }

    /// The kind of a client's batch with this content.
    #[must_use]
    pub const fn client_kind(&self) -> Kind {
        if self.holds_operations { Kind::Operations } else { Kind::Commands }
    }

    /// Appends a control; answers its number. A batch holds commands or controls, never both.
    pub fn push_control(&mut self, control: &Control<'_>) -> u32 {
        self.framed(|bytes| control.archive(bytes))
    }

    fn framed(&mut self, archive: impl FnOnce(&mut Vec<u8>)) -> u32 {
        let at = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 4]);
        archive(&mut self.bytes);
        let len = u32::try_from(self.bytes.len() - at - 4).expect("limits bound every command");
        self.bytes[at..at + 4].copy_from_slice(&len.to_le_bytes());
        self.count += 1;
        self.count - 1
    }

    /// Finishes a client's batch in place. The builder must not be used again.
    #[must_use]
    pub fn take(&mut self, origin: Origin) -> BatchBuf {
        let kind = self.client_kind();
        Self { bytes: std::mem::take(&mut self.bytes), ..*self }.finish(kind, origin)
    }

    /// Writes the header.
    ///
    /// # Panics
    /// When the batch is empty or exceeds its limits.
    #[must_use]
    pub fn finish(mut self, kind: Kind, origin: Origin) -> BatchBuf {
        assert!(self.count > 0 && self.count as usize <= BATCH_COMMANDS_MAX, "{} commands", self.count);
        assert!(self.bytes.len() <= BATCH_BYTES_MAX, "a batch of {} bytes", self.bytes.len());
        assert_eq!(
            self.holds_operations,
            matches!(kind, Kind::Operations | Kind::Maintenance),
            "the body of {kind:?}"
        );
        let body = &self.bytes[HEADER_BYTES..];
        let header = Header {
            kind,
            schema: SCHEMA_ID,
            // The lowest that can run the batch. The leader raises it when it stamps the batch.
            exec_level: if self.holds_operations { Level::MIN.exec_level() } else { 1 },
            flags: 0,
            key_id: 0,
            keyspace: match kind {
                Kind::Commands | Kind::Operations | Kind::Maintenance => self.keyspace(),
                Kind::Control => SYSTEM_KEYSPACE,
            },
            count: self.count,
            stamp: Stamp { range_version: self.epoch, ..Stamp::default() },
            decision: 0,
            origin,
            deadline_ms: 0,
            client_id: 0,
            client_sequence: 0,
            body_bytes: u32::try_from(body.len()).expect("bounded by the batch limit"),
            body_crc: crc32c(body),
        };
        self.bytes[..HEADER_BYTES].copy_from_slice(&header.encode());
        BatchBuf { bytes: self.bytes }
    }
}

/// A batch as it stands in an entry.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    /// Its header.
    pub header: Header,
    body: &'a [u8],
}

/// The batches of an entry, in order. Iteration ends after the first error.
pub fn batches(mut entry: &[u8]) -> impl Iterator<Item = Result<Batch<'_>, BatchError>> {
    std::iter::from_fn(move || {
        if entry.is_empty() {
            return None;
        }
        let split = Batch::split(entry);
        entry = split.as_ref().map_or(&[], |(_, rest)| rest);
        Some(split.map(|(batch, _)| batch))
    })
}

impl<'a> Batch<'a> {
    /// The first batch in `bytes`, and what stands behind it.
    pub fn split(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), BatchError> {
        let header = Header::decode(bytes)?;
        let rest = &bytes[HEADER_BYTES..];
        let Some((body, rest)) = rest.split_at_checked(header.body_bytes as usize) else {
            let needed = HEADER_BYTES + header.body_bytes as usize;
            return Err(BatchError::Truncated { needed, got: bytes.len() });
        };
        Ok((Self { header, body }, rest))
    }

    /// Compares the body with its crc.
    pub fn check_body(&self) -> Result<(), BatchError> {
        let (expected, found) = (self.header.body_crc, crc32c(self.body));
        if expected == found { Ok(()) } else { Err(BatchError::BodyCrc { expected, found }) }
    }

    /// Checks that the body is as many length-prefixed archives as the header counts, at least one, and nothing else.
    pub fn check_lengths(&self) -> Result<(), BatchError> {
        let mut body = self.body;
        for index in 0..self.header.count {
            let malformed = BatchError::Malformed { index };
            let (len, rest) = body.split_first_chunk().ok_or(malformed)?;
            (_, body) = rest.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or(malformed)?;
        }
        if self.header.count == 0 || !body.is_empty() {
            return Err(BatchError::Malformed { index: self.header.count });
        }
        Ok(())
    }

    /// The commands in order; the kind must be [`Kind::Commands`].
    pub fn commands(&self) -> impl Iterator<Item = Result<Command<'a>, BatchError>> + use<'a> {
        assert_eq!(self.header.kind, Kind::Commands);
        self.bodies(Command::open)
    }

    /// The controls in order; the kind must be [`Kind::Control`].
    pub fn controls(&self) -> impl Iterator<Item = Result<Control<'a>, BatchError>> + use<'a> {
        assert_eq!(self.header.kind, Kind::Control);
        self.bodies(Control::open)
    }

    /// The operations in order. The kind must be [`Kind::Operations`] or [`Kind::Maintenance`].
    pub fn operations(&self) -> impl Iterator<Item = Result<Operation<'a>, BatchError>> + use<'a> {
        assert!(matches!(self.header.kind, Kind::Operations | Kind::Maintenance));
        self.bodies(Operation::open)
    }

    /// The encoded commands, controls or operations in order.
    pub fn archives(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.bodies(Ok).map_while(Result::ok)
    }

    fn bodies<T, F>(self, open: F) -> impl Iterator<Item = Result<T, BatchError>> + use<'a, T, F>
    where
        F: Fn(&'a [u8]) -> Result<T, Malformed>,
    {
        let (mut body, count) = (self.body, self.header.count);
        (0..count).map(move |index| {
            let malformed = BatchError::Malformed { index };
            let (len, rest) = body.split_first_chunk().ok_or(malformed)?;
            let (archive, rest) =
                rest.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or(malformed)?;
            body = rest;
            open(archive).map_err(|Malformed| malformed)
        })
    }
}
