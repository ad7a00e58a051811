//! Decoding: from an entry to commands, one by one, with the time and timestamp of each.

use std::ops::Range;

use bytes::Bytes;
use pinion_lsm::Timestamp;
use pinion_wal::{LogIndex, Term};

use super::{Committed, State};
use crate::apply::halt::HaltCause;
use crate::command::execute::Env;
use crate::command::operation::keyspace::Write;
use crate::command::operation::{Operation, Program};
use crate::members::Level;
use crate::replicated::rounds::Vote;
use crate::{Batch, BatchError, Command, Control, HEADER_BYTES, Header, Identity, Kind, ReplyTo};

/// An entry that is being decoded.
pub(super) struct Reading {
    pub index: LogIndex,
    pub term: Term,
    pub data: Bytes,
    pub answer: bool,
    /// Whether this replica reports its changes, with or without replies.
    is_reported: bool,
    /// Commands up to here were executed before the rows were written out, and are passed over.
    executed: Option<Timestamp>,
    /// Where the batch at hand begins, and its header if its commands are not all decoded.
    batch_at: usize,
    batch: Option<Header>,
    /// The command after the last decoded one, in its batch.
    next: u32,
    /// The first byte that is not decoded.
    at: usize,
    /// That of the state when the current batch began.
    time_shift_ms: i64,
    /// See [`Item::is_displaced`].
    is_displaced: bool,
}

/// A command within its entry.
#[derive(Clone, Debug)]
pub(super) struct Item {
    /// Where its archive stands.
    pub span: Range<usize>,
    /// Where its batch begins.
    batch_at: usize,
    /// Its number in its batch.
    pub number: u32,
    /// A command in a batch of operations is unwrapped, so that it takes its direct path.
    pub kind: Kind,
    pub env: Env,
    /// Where the reply goes, if it goes anywhere.
    pub to: Option<ReplyTo>,
    /// Its deadline passed before it was stamped.
    pub late: bool,
    /// The group is fenced, or its origin has routed it by another epoch.
    pub is_displaced: bool,
    /// Whether this replica reports its changes.
    pub is_reported: bool,
    /// Whether its batch has an [`Identity`].
    pub is_identified: bool,
}

/// A decoded item.
pub(super) enum Work<'d> {
    /// A [`Program::Read`] is logged only to keep its place in a pipeline.
    Program(Program<'d>),
    /// Any control but `Reap`, which is a program.
    Control(Control<'d>),
    /// The deadline passed, or it is a read without a client. Nothing is executed.
    Late,
    /// It is not executed, and goes back to its origin.
    Displaced(Program<'d>),
}

impl<'d> Work<'d> {
    /// The key of a single-row command.
    #[inline(always)]
    pub fn single_key(&self) -> Option<crate::Key<'d>> {
        let Self::Program(Program::Command(command)) = self else { return None };
        command.single_key()
    }
}

impl Item {
    /// The identity of its batch. `data` is its entry.
    pub fn identity(&self, data: &[u8]) -> Option<Identity> {
        self.is_identified.then(|| Identity::read(&data[self.batch_at..])).flatten()
    }

    /// The decision of the round that its batch resolves.
    pub fn decision(&self, data: &[u8]) -> Vote {
        Vote::from_bits(Header::decode(&data[self.batch_at..]).expect("it was decoded before").decision)
    }

    /// Whether it [takes the place](crate::BatchBuf::blank) of a command whose reply has arrived.
    pub fn is_blank(&self, data: &[u8]) -> bool {
        self.kind == Kind::Commands
            && matches!(Command::open(&data[self.span.clone()]), Ok(Command::Del { keys }) if keys.iter().next().is_none())
    }

    /// Whether it is a read that is logged only to keep its place in a pipeline.
    #[inline]
    fn is_logged_read(&self, operation: Operation<'_>) -> bool {
        !(operation.is_block() || operation.writes() || operation.is_transaction_message())
            && self.env.level >= Level::RELEASE_0_4.exec_level()
    }

    /// Decodes the item. `data` is its entry.
    #[inline(always)]
    pub fn open<'d>(&self, data: &'d [u8]) -> Result<Work<'d>, BatchError> {
        let bytes = &data[self.span.clone()];
        let work = match self.kind {
            _ if self.late => Ok(Work::Late),
            Kind::Commands => Command::open(bytes).map(|command| Work::Program(Program::Command(command))),
            Kind::Operations | Kind::Maintenance => {
                Operation::open(bytes).map(|operation| Work::Program(Program::Operation(operation)))
            }
            Kind::Control => Control::open(bytes).map(|control| match control {
                Control::Reap { keys } => Work::Program(Program::Reap(keys)),
                control => Work::Control(control),
            }),
        };
        match work {
            Ok(Work::Program(program)) if self.is_displaced => Ok(Work::Displaced(program)),
            Ok(Work::Program(Program::Operation(operation))) if self.is_logged_read(operation) => {
                // Nobody awaits it in a replay.
                Ok(if self.is_reported {
                    Work::Program(Program::Read(operation.as_read()))
                } else {
                    Work::Late
                })
            }
            work => work.map_err(|_| BatchError::Malformed { index: self.number }),
        }
    }
}

/// The opcode and the length before the archive of a wrapped command.
const WRAPPER_BYTES: usize = 6;

fn is_wrapped_command(operation: &[u8]) -> bool {
    let rest = operation.strip_prefix(&Write::OPCODE).and_then(<[u8]>::split_first_chunk);
    rest.is_some_and(|(len, archive)| u32::from_le_bytes(*len) as usize == archive.len())
}

impl Reading {
    pub fn new(entry: Committed, executed: Option<Timestamp>) -> Self {
        let Committed { index, term, data, answer } = entry;
        Self {
            index,
            term,
            data,
            answer,
            is_reported: answer,
            executed,
            batch_at: 0,
            batch: None,
            next: 0,
            at: 0,
            time_shift_ms: 0,
            is_displaced: false,
        }
    }

    /// The next command of the entry. The first of a batch moves time in `state` forward.
    #[inline(always)]
    pub fn next(&mut self, state: &mut State) -> Result<Option<Item>, HaltCause> {
        let header = match self.batch {
            Some(header) => header,
            None => {
                self.pass_over_batches()?;
                if self.at == self.data.len() {
                    return Ok(None);
                }
                self.start_batch(state)?
            }
        };
        let index = self.next;
        let (mut span, mut kind) = (self.step(&header)?, header.kind);
        if kind == Kind::Operations && is_wrapped_command(&self.data[span.clone()]) {
            (span.start, kind) = (span.start + WRAPPER_BYTES, Kind::Commands);
        }
        let Header { stamp, keyspace, exec_level: level, .. } = header;
        Ok(Some(Item {
            span,
            batch_at: self.batch_at,
            number: index,
            kind,
            env: Env {
                at: stamp.base.plus(u64::from(index)),
                time_ms: stamp.time_ms,
                time_shift_ms: self.time_shift_ms,
                keyspace,
                level,
            },
            to: (self.answer && kind.is_answered()).then(|| header.origin.reply_to(index)),
            late: header.deadline_ms != 0
                && header.stamp.time_ms > header.deadline_ms
                && Identity::read(&self.data[self.batch_at..]).is_none_or(|it| !it.role.is_of_round()),
            is_displaced: self.is_displaced,
            is_reported: self.is_reported,
            is_identified: header.client_id != 0,
        }))
    }

    /// Goes back, so that `item` of this entry is the next.
    pub fn rewind(&mut self, item: &Item, state: &mut State) {
        let (batch, _) = Batch::split(&self.data[item.batch_at..]).expect("it was decoded before");
        let wrapper_bytes = if item.kind == batch.header.kind { 0 } else { WRAPPER_BYTES };
        (self.batch_at, self.next) = (item.batch_at, item.number);
        self.at = item.span.start - wrapper_bytes - 4;
        self.batch = Some(batch.header);
        self.is_displaced = state.tenure.displaces(&batch.header);
        state.last = last_of(&batch.header);
        state.time_ms = batch.header.stamp.time_ms;
    }

    /// The kind of the next command, if there is one and its batch is valid so far.
    pub fn next_kind(&self) -> Option<Kind> {
        let ahead = || Header::decode(&self.data[self.at..]).ok();
        self.batch.or_else(ahead).map(|header| header.kind)
    }

    /// Whether no command has been decoded.
    pub const fn is_at_start(&self) -> bool {
        self.at == 0
    }

    /// Whether every command has been decoded.
    pub fn is_done(&self) -> bool {
        self.batch.is_none() && self.at == self.data.len()
    }

    /// The span of the next command of the batch at hand, which is then the one before the next.
    #[inline]
    fn step(&mut self, header: &Header) -> Result<Range<usize>, BatchError> {
        let malformed = BatchError::Malformed { index: self.next };
        let (len, rest) = self.data[self.at..].split_first_chunk().ok_or(malformed)?;
        let (start, len) = (self.at + 4, u32::from_le_bytes(*len) as usize);
        if len > rest.len() {
            return Err(malformed);
        }
        self.at = start + len;
        self.next += 1;
        if self.next == header.count {
            self.batch = None;
        }
        Ok(start..self.at)
    }

    /// Passes over batches of which every command is executed.
    fn pass_over_batches(&mut self) -> Result<(), BatchError> {
        while let Some(executed) = self.executed
            && self.at < self.data.len()
        {
            let (batch, rest) = Batch::split(&self.data[self.at..])?;
            if last_of(&batch.header) > executed {
                break;
            }
            self.at = self.data.len() - rest.len();
        }
        Ok(())
    }

    fn start_batch(&mut self, state: &mut State) -> Result<Header, HaltCause> {
        let (batch, _) = Batch::split(&self.data[self.at..])?;
        batch.check_body()?;
        batch.check_lengths()?;
        let (header, stamp) = (batch.header, batch.header.stamp);
        let executed = match self.executed.take().filter(|&executed| executed >= stamp.base) {
            Some(executed) => executed.0 - stamp.base.0 + 1,
            None => 0,
        };
        if (stamp.base <= state.last && executed == 0) || stamp.time_ms < state.time_ms {
            let (last, last_ms) = (state.last, state.time_ms);
            return Err(HaltCause::Disorder { base: stamp.base, time_ms: stamp.time_ms, last, last_ms });
        }
        state.last = last_of(&header);
        state.time_ms = stamp.time_ms;
        self.time_shift_ms = state.time_shift_ms();
        self.is_displaced = state.tenure.displaces(&header);
        self.batch_at = self.at;
        self.at += HEADER_BYTES;
        self.next = 0;
        self.batch = Some(header);
        for _ in 0..executed {
            self.step(&header)?;
        }
        Ok(header)
    }
}

/// The timestamp of the last command of a batch.
const fn last_of(header: &Header) -> Timestamp {
    header.stamp.base.plus(header.count as u64 - 1)
}
