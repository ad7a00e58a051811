//! A MULTI block: operations that run in one transaction context, at one timestamp.

use pinion_io::planted;
use pinion_lsm::Timestamp;

use super::keyspace::{Query, Write};
use super::{Argument, CHECKED, Encode, Operation, Piece, Program, Sequence, Step};
use crate::command::tx::{Done, Need, Tx};
use crate::encoding::part::Part;
use crate::limits::FETCH_AHEAD_STEPS;
use crate::{Key, Keyspace, Malformed, Read};

/// EXEC. Replies with a null array if a watched key has changed. Otherwise it runs the steps in
/// order and replies with an array of their replies. A step that fails does not stop the others.
#[derive(Clone, Copy, Debug)]
pub struct Exec<'a> {
    /// The keys that must not have changed.
    pub watches: Sequence<'a, Watched<'a>>,
    /// The queued commands, each with its keyspace.
    pub steps: Sequence<'a, (Keyspace, Operation<'a>)>,
}

/// What a [`Watch`](super::keyspace::Watch) saw of one key.
#[derive(Clone, Copy, Debug)]
pub struct Watched<'a> {
    /// The database of the key.
    pub keyspace: Keyspace,
    /// The key.
    pub key: Key<'a>,
    /// The timestamp of the snapshot.
    pub at: Timestamp,
    /// Whether the key existed in it.
    pub existed: bool,
    /// The first deadline among the live fields, if the key was a hash with any. It needs feature level 3.
    pub field_deadline_ms: Option<u64>,
}

/// Takes the place of the flag `existed` if a deadline follows.
const HAS_FIELD_DEADLINE: u8 = 2;

impl<'a> Argument<'a> for Watched<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        ((self.keyspace, self.key), self.at.0).put(out);
        match self.field_deadline_ms {
            Some(deadline_ms) => (HAS_FIELD_DEADLINE, deadline_ms).put(out),
            None => self.existed.put(out),
        }
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let ((keyspace, key), (at, state)): (_, (u64, u8)) = Argument::take(input)?;
        let field_deadline_ms = match state {
            0 | 1 => None,
            HAS_FIELD_DEADLINE => Some(u64::take(input)?),
            _ => return Err(Malformed),
        };
        Ok(Self { keyspace, key, at: Timestamp(at), existed: state != 0, field_deadline_ms })
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        ((self.keyspace, self.key), (self.at.0, self.existed)).visit(each);
    }
}

impl Operation<'_> {
    /// Whether it is an [`Exec`].
    pub(crate) fn is_block(&self) -> bool {
        self.bytes().starts_with(&Exec::OPCODE)
    }
}

impl<'a> Operation<'a> {
    /// The steps of an [`Exec`].
    pub fn steps(self) -> Option<impl Iterator<Item = (Keyspace, Operation<'a>)>> {
        self.is_block().then(|| Exec::of_checked(self.split().1).each_step())
    }

    /// The read that is equivalent to an operation that does not write.
    #[must_use]
    pub fn as_read(self) -> Read<'a> {
        if let Some(Program::Read(read)) = string_command(self) {
            read
        } else {
            Read::Operation { operation: self }
        }
    }
}

/// The string or keyspace command that an operation wraps.
fn string_command(operation: Operation<'_>) -> Option<Program<'_>> {
    match operation.split() {
        (Write::OPCODE, mut input) => Argument::take(&mut input).ok().map(Program::Command),
        (Query::OPCODE, mut input) => Argument::take(&mut input).ok().map(Program::Read),
        _ => None,
    }
}

impl Encode for Exec<'_> {
    fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&Self::OPCODE);
        (self.watches, self.steps).put(out);
    }
}

impl<'a> Exec<'a> {
    pub(super) const OPCODE: [u8; 2] = [0, 1];

    pub(super) fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        Argument::take(input).map(|(watches, steps)| Self { watches, steps })
    }

    /// Decodes the arguments of a checked block, without checking its steps again.
    pub(super) fn of_checked(mut input: &'a [u8]) -> Self {
        let watches = Argument::take(&mut input).expect(CHECKED);
        let (count, steps) = input.split_first_chunk().expect(CHECKED);
        Self { watches, steps: Sequence::of_encoded(u32::from_le_bytes(*count), steps) }
    }

    /// The steps. It finds the end of a string command by its length, because decoding it hashes its keys.
    pub(super) fn each_step(&self) -> impl Iterator<Item = (Keyspace, Operation<'a>)> + use<'a> {
        let mut rest = self.steps.encoded();
        (0..self.steps.count()).map(move |_| {
            let (keyspace, step) = (Keyspace::take(&mut rest).expect(CHECKED), rest);
            let Some((&(Write::OPCODE | Query::OPCODE), arguments)) = step.split_first_chunk() else {
                return (keyspace, Operation::take(&mut rest).expect(CHECKED));
            };
            rest = arguments;
            <&[u8]>::skip(&mut rest).expect(CHECKED);
            (keyspace, Operation(&step[..step.len() - rest.len()]))
        })
    }

    pub(super) fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(Piece::Name("Exec"));
        self.watches.visit(each);
        self.each_step().for_each(|step| step.visit(each));
    }

    pub(super) async fn run(self, tx: &mut Tx) -> Done {
        for watched in self.watches.iter() {
            if watched.has_changed(tx).await? && !planted::is("watch-ignored") {
                return tx.reply(Part::NilArray);
            }
        }
        tx.reply(Part::Array(self.steps.count()))?;
        let mut unfetched = tx.has_unfetched_keys().then(|| self.each_step());
        for (index, (keyspace, operation)) in self.each_step().enumerate() {
            if let Some(unfetched) = unfetched.as_mut().filter(|_| index.is_multiple_of(FETCH_AHEAD_STEPS)) {
                Box::pin(tx.fetch_steps(&mut unfetched.take(FETCH_AHEAD_STEPS))).await?;
            }
            tx.pace().await?;
            tx.select(keyspace);
            let savepoint = tx.savepoint();
            let done = tx.is_session().then(|| tx.run_single_row(&string_command(operation)?)).flatten();
            let result = match done {
                Some(done) => done,
                None => Step::run(operation, None, tx).await,
            };
            tx.conclude(&savepoint, &Program::Operation(operation), result)?;
        }
        Ok(())
    }
}

impl Watched<'_> {
    /// The verdict is the same whether or not compaction has dropped a tombstone. Tombstones are
    /// dropped only at or below the safe point, and an absent key that was watched before the safe
    /// point always counts as changed.
    async fn has_changed(&self, tx: &mut Tx) -> Done<bool> {
        tx.select(self.keyspace);
        let found = tx.find(self.key, Need::Head).await?;
        let was_written = found.written_at().is_some_and(|at| at > self.at);
        // Expiry, FLUSHALL and SWAPDB remove a key without writing a version.
        let has_vanished = self.existed && found.live()?.is_none();
        let is_unknown = !self.existed && self.at < tx.context().safe_point;
        let has_lost_field = self.field_deadline_ms.is_some_and(|at| at < tx.context().env.time_ms);
        if was_written || has_vanished || is_unknown || has_lost_field {
            return Ok(true);
        }
        if tx.context().databases.swapped_at(self.keyspace.id) <= self.at {
            return Ok(false);
        }
        let looks_further = tx.limits().sees_transient_keys;
        Ok(found.live()?.is_some() || looks_further && Box::pin(self.was_in_swapped_database(tx)).await?)
    }

    /// Whether the key has had a row since the WATCH, in any database that was swapped since. Only the
    /// last swap of a database is known, so each of them may have had the watched number.
    async fn was_in_swapped_database(&self, tx: &mut Tx) -> Done<bool> {
        let databases = tx.context().databases.clone();
        for (number, id, _) in databases.entries().filter(|&(.., swapped_at)| swapped_at > self.at) {
            tx.select(Keyspace::of_database(number));
            let found = tx.find(self.key, Need::Head).await?;
            let floor = tx.context().marks.floor(id, self.key.slot(), self.at);
            if found.written_at().is_some_and(|at| at > self.at || at >= floor && !found.is_deletion()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
