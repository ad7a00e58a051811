//! The transaction of one connection: its queued commands, its watched keys, and how EXEC turns
//! them into one operation.
//!
//! A transaction is all or nothing. If a command cannot be queued, because it is invalid or
//! exceeds a limit, EXEC discards the whole transaction.

mod script;

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use pinion_lsm::Timestamp;
use pinion_state::operation::exec::{Exec, Watched};
use pinion_state::operation::keyspace::{Query, RestoreString, Write};
use pinion_state::operation::{Encode, OperationBuf, Sequence};
use pinion_state::part::{Part, array_items, parts};
use pinion_state::{ALL_DATABASES, Command, Key, Keyspace, Read, Reply, ReplyError, Slot};
pub use script::{BlockCommand, Frame};

use pinion_protocol::resp::limits::REQUEST_BYTES_MAX;
use pinion_protocol::resp::{Encoder, OwnedRequest, Request};

use super::{
    Action, CommandError, CommandId, Local, PubSubAsk, Report, Restore, Span, TransactionAsk, Verdict,
};
use crate::encode;

/// The queued commands and watched keys of a connection take at most this much memory.
const HELD_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;
/// The operations that EXEC builds from them take at most this much.
const BUILT_BYTES_MAX: usize = 2 * ENTRY_BYTES_MAX;
/// The same for a transaction that holds no more than a request. Only that may become one log entry.
const ENTRY_BYTES_MAX: usize = 48 << 20;
const _: () = assert!(ENTRY_BYTES_MAX < pinion_state::limits::BATCH_BYTES_MAX - (1 << 20));
/// The replies that EXEC makes without a group, such as those to PING, take at most this much.
const LOCAL_BYTES_MAX: usize = 1 << 20;
/// What the reply to an INFO counts against that limit.
const INFO_BYTES: usize = 4 << 10;
/// What a queued command or a watched key costs besides its bytes.
const OVERHEAD_BYTES: usize = 96;

const TOO_LONG: CommandError<'static> =
    CommandError::Text("TOOLONG the transaction exceeds 64 MiB: split it into smaller ones");
const ENTRY_TOO_LONG: CommandError<'static> =
    CommandError::Text("TOOLONG the encoded transaction exceeds 48 MiB: split it into smaller ones");
const LOCAL_TOO_LONG: CommandError<'static> =
    CommandError::Text("TOOLONG the replies to commands without keys exceed 1 MiB: send them outside MULTI");
const UNSUPPORTED: CommandError<'static> = CommandError::Text("ERR Command not allowed inside a transaction");

/// The state between the first WATCH or MULTI of a connection and its EXEC.
#[derive(Debug, Default)]
pub struct Transaction {
    /// `Some` after MULTI.
    queue: Option<Vec<OwnedRequest>>,
    /// Whether a command was rejected since MULTI.
    is_aborted: bool,
    /// Whether a queued command writes.
    writes: bool,
    /// Whether a queued command concerns scripts or functions, or lists keys.
    has_scripts: bool,
    has_flush: bool,
    has_info: bool,
    /// Whether CLIENT SETNAME or CLIENT SETINFO is queued.
    names_client: bool,
    /// The client name and the number that PINION ONCE has given.
    numbering: Option<(Vec<u8>, u64)>,
    watches: Vec<Rc<Watch>>,
    /// Whether a WATCH was rejected. EXEC then fails as if a key had changed.
    lost_watch: bool,
    /// The slots of the keys that were watched or queued.
    span: Span,
    held_bytes: usize,
    /// The server fills it in as it queues commands.
    pub division: Division,
    /// The same for the commands that name one key as their first argument, and could be part of a round.
    pub plain: Vec<Plain>,
}

/// What decides whether a block with this command can exceed a size limit.
#[derive(Clone, Copy, Debug)]
pub struct Plain {
    pub command: CommandId,
    /// An upper bound on its encoded size.
    pub bytes: usize,
    /// Whether its reply may hold values.
    pub returns_values: bool,
}

/// What decides whether the commands of a block can be sent separately.
#[derive(Debug, Default)]
pub struct Division {
    /// The slot of each queued command that is fit for it.
    pub slots: Vec<Slot>,
    /// An upper bound on their encoded size.
    pub bytes: usize,
    /// Whether the reply to one of them depends on the data.
    pub has_results: bool,
}

/// One WATCH command. The connection shares it with the reply that it waits for.
#[derive(Debug)]
pub struct Watch {
    keyspace: Keyspace,
    parts: Vec<WatchedPart>,
}

/// The keys of a WATCH that belong to one group.
#[derive(Debug, Default)]
pub struct WatchedPart {
    keys: Vec<Vec<u8>>,
    /// The snapshot, and for each key 0 if it was absent, 1, or the first deadline of a field. `None` if the read failed.
    seen: OnceCell<Option<(Timestamp, Vec<u64>)>>,
}

impl Watch {
    pub fn parts(&self) -> &[WatchedPart] {
        &self.parts
    }

    /// Records the reply of the group of a part.
    pub fn observe(&self, part: u32, reply: Reply<'_>) {
        self.parts[part as usize].observe(reply);
    }
}

impl WatchedPart {
    fn observe(&self, reply: Reply<'_>) {
        let decode = || {
            let Reply::Nested(array) = reply else { return None };
            let mut items = array_items(array)?;
            let Reply::Int(at) = items.next()? else { return None };
            let state = |item| if let Reply::Int(state) = item { state.cast_unsigned() } else { 0 };
            let states: Vec<u64> = items.map(state).collect();
            (states.len() == self.keys.len()).then(|| (Timestamp(at.cast_unsigned()), states))
        };
        self.seen.get_or_init(decode);
    }

    pub fn keys(&self) -> impl Iterator<Item = Key<'_>> {
        self.keys.iter().map(|key| Key::new(key))
    }
}

impl Transaction {
    /// Whether commands are queued instead of executed.
    pub const fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// Whether a WATCH is in force.
    pub const fn is_watching(&self) -> bool {
        !self.watches.is_empty()
    }

    /// The number of queued commands, after MULTI.
    pub fn queued(&self) -> Option<usize> {
        self.queue.as_ref().map(Vec::len)
    }

    pub const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub const fn writes(&self) -> bool {
        self.writes
    }

    /// Whether it watches no key, and has only commands that can be sent separately.
    pub fn is_divisible(&self) -> bool {
        let count = self.division.slots.len();
        count > 0
            && self.queued() == Some(count)
            && !(self.is_watching() || self.lost_watch || self.is_aborted)
    }

    /// Whether it writes, watches no key, and has only [plain](Transaction::plain) commands.
    pub fn is_plain(&self) -> bool {
        self.writes
            && self.queued() == Some(self.plain.len())
            && !(self.is_watching() || self.lost_watch || self.is_aborted || self.span.needs_session)
    }

    pub const fn has_scripts(&self) -> bool {
        self.has_scripts
    }

    pub const fn has_flush(&self) -> bool {
        self.has_flush
    }

    pub const fn has_info(&self) -> bool {
        self.has_info
    }

    pub const fn names_client(&self) -> bool {
        self.names_client
    }

    pub fn numbering(&self) -> Option<(&[u8], u64)> {
        self.numbering.as_ref().map(|(name, number)| (&name[..], *number))
    }

    /// A checksum of the queued commands, if they begin in `database`.
    pub fn checksum(&self, database: u8) -> u32 {
        self.requests().fold(database.into(), |sum, request| {
            let sum = crc32c::crc32c_append(sum, &(request.len() as u64).to_le_bytes());
            request.args(0).fold(sum, |sum, argument| {
                crc32c::crc32c_append(
                    crc32c::crc32c_append(sum, &(argument.len() as u64).to_le_bytes()),
                    argument,
                )
            })
        })
    }

    pub const fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    pub const fn span(&self) -> Span {
        self.span
    }

    /// MULTI.
    pub fn open(&mut self) {
        self.has_lost_watch();
        self.queue = Some(Vec::new());
    }

    /// Makes EXEC fail, because a queued command was rejected. Frees everything.
    pub fn abort(&mut self) {
        *self = Self { queue: Some(Vec::new()), is_aborted: true, ..Self::default() };
    }

    /// Makes EXEC reply with a null array, because a WATCH has failed. Forgets the watched keys,
    /// because client libraries reuse such a connection without sending UNWATCH.
    pub fn lose_watch(&mut self) {
        if !self.is_open() {
            *self = Self { lost_watch: true, ..Self::default() };
        }
    }

    /// Whether a WATCH has failed, here or in its group.
    fn has_lost_watch(&mut self) -> bool {
        if self
            .watches
            .last()
            .is_some_and(|watch| watch.parts.iter().any(|part| part.seen.get() == Some(&None)))
        {
            self.lose_watch();
        }
        self.lost_watch
    }

    /// Whether the reply to a WATCH is outstanding. No other command may start then: a read could
    /// overtake the WATCH and return a value that is older than the watched one.
    pub fn awaits_watch(&self) -> bool {
        self.watches.last().is_some_and(|watch| watch.parts.iter().any(|part| part.seen.get().is_none()))
    }

    fn hold(&mut self, bytes: usize) -> Result<(), CommandError<'static>> {
        self.held_bytes =
            Some(self.held_bytes + bytes).filter(|&held| held <= HELD_BYTES_MAX).ok_or(TOO_LONG)?;
        self.span.needs_session |= self.held_bytes > REQUEST_BYTES_MAX;
        Ok(())
    }

    /// Begins to watch the keys of a WATCH request. Returns `None` if EXEC will fail anyway.
    pub fn watch(
        &mut self,
        request: &Request<'_>,
        database: u8,
        place_of: impl Fn(Slot) -> u32,
    ) -> Result<Option<Rc<Watch>>, CommandError<'static>> {
        if self.has_lost_watch() {
            return Ok(None);
        }
        self.hold(request.args(1).map(|key| key.len() + OVERHEAD_BYTES).sum())?;
        let mut parts = BTreeMap::<u32, WatchedPart>::new();
        for key in request.args(1).map(Key::new) {
            self.span.add(key);
            parts.entry(place_of(key.slot())).or_default().keys.push(key.bytes().to_vec());
        }
        let parts = parts.into_values().collect();
        let watch = Rc::new(Watch { keyspace: Keyspace::of_database(database), parts });
        self.watches.push(watch.clone());
        Ok(Some(watch))
    }

    /// Queues a request. `action` is `None` if its arguments are invalid, which EXEC reports.
    pub fn queue(
        &mut self,
        command: CommandId,
        request: &Request<'_>,
        action: Option<&Action<'_>>,
    ) -> Result<(), CommandError<'static>> {
        let mut claim = |key| self.span.add(key);
        match action {
            Some(Action::Write(write)) => write.for_each_key(claim),
            Some(Action::Read(read)) => read.for_each_key(claim),
            Some(Action::Keyed(keyed)) => keyed.keys().for_each(claim),
            Some(Action::Operation(operation)) => self.span.add_operation(operation.as_operation()),
            Some(Action::Blocking(blocking)) => blocking.operation.as_operation().for_each_key(claim),
            Some(Action::BitField(field)) => claim(field.key),
            Some(Action::Restore(restore)) => {
                restore.value().err().and_then(|verdict| verdict.limitation()).map_or(Ok(()), Err)?;
                claim(restore.key);
            }
            Some(Action::Judge { key, verdict }) => {
                verdict.limitation().map_or(Ok(()), Err)?;
                claim(*key);
            }
            Some(Action::BetweenDatabases(command)) if command.swaps() => self.span.needs_session = true,
            Some(Action::BetweenDatabases(command)) => command.keys().into_iter().for_each(claim),
            Some(Action::FlushAll | Action::FlushDb) => {
                self.span.add_all();
                self.has_flush = true;
            }
            Some(Action::Script(ask)) => {
                (self.has_scripts, self.writes) = (true, self.writes || ask.writes())
            }
            Some(action) if lists_keys(action) => self.has_scripts = true,
            Some(Action::Report(Report::Info)) => self.has_info = true,
            Some(Action::PubSub(ask)) if ask.is_query() => {}
            Some(Action::Local(Local::ClientSetName | Local::ClientSetInfo)) => self.names_client = true,
            Some(Action::Local(local)) if has_no_effect(*local) => {}
            Some(Action::Transaction(TransactionAsk::Once(number))) => {
                if self.numbering.replace((request.arg(2).to_vec(), *number)).is_some() {
                    return Err(CommandError::Text("ERR PINION ONCE may appear only once in a transaction"));
                }
                self.span.needs_session = true;
            }
            Some(Action::Transaction(_)) | None => {}
            Some(_) => return Err(UNSUPPORTED),
        }
        // EXEC will discard it anyway.
        if self.is_aborted {
            return Ok(());
        }
        let writes = self.writes
            || matches!(action, Some(Action::Write(_)))
            || super::Label::of(command, request).spec().is_some_and(|spec| spec.has_flag("write"));
        let request = OwnedRequest::from(request);
        self.hold(request.bytes() + OVERHEAD_BYTES)?;
        self.writes = writes;
        self.queue.get_or_insert_default().push(request);
        Ok(())
    }

    /// The queued requests.
    pub fn requests(&self) -> impl Iterator<Item = Request<'_>> {
        self.queue.iter().flatten().map(OwnedRequest::as_request)
    }

    /// What every WATCH saw. `None` if one of them failed.
    fn watched(&self) -> Option<Vec<Watched<'_>>> {
        let mut watched = Vec::new();
        for (watch, part) in
            self.watches.iter().flat_map(|watch| watch.parts.iter().map(move |part| (watch, part)))
        {
            let (at, states) = part.seen.get()?.as_ref()?;
            watched.extend(part.keys().zip(states).map(|(key, &state)| Watched {
                keyspace: watch.keyspace,
                key,
                at: *at,
                existed: state > 0,
                field_deadline_ms: (state > 1).then_some(state),
            }));
        }
        (!self.lost_watch).then_some(watched)
    }
}

/// Whether it is KEYS, SCAN, DBSIZE or RANDOMKEY.
pub const fn lists_keys(action: &Action<'_>) -> bool {
    matches!(action, Action::Keys { .. } | Action::Scan { .. } | Action::DbSize | Action::RandomKey)
}

/// Whether a local command only replies, so that it can be answered before the transaction commits.
/// The effect of SELECT is put off until then.
pub const fn has_no_effect(local: Local) -> bool {
    use Local as L;
    matches!(local, L::Ping | L::Echo | L::Select | L::Time | L::LastSave | L::Role | L::Lolwut | L::Done)
        || matches!(local, L::Command | L::CommandCount | L::CommandInfo | L::CommandList | L::CommandDocs)
        || matches!(local, L::CommandGetKeys | L::CommandGetKeysAndFlags | L::ConfigGet)
        || matches!(local, L::ClientId | L::ClientGetName | L::ClientTrackingInfo | L::ClientGetRedir)
        || matches!(local, L::ClientCaching)
}

/// Where the reply to one queued command comes from.
#[derive(Debug)]
pub enum Source {
    /// It is encoded already.
    Local(Vec<u8>),
    /// The next reply of the group.
    Group(CommandId),
    /// A verdict on the next reply of the group, which is the type of the key.
    Verdict(CommandId, Box<Verdict>),
    /// A pub/sub command, which runs after the commit. Its reply then takes its place.
    Deferred(PubSubAsk, OwnedRequest),
    /// An INFO, which runs after the commit too.
    Info(OwnedRequest),
    /// The next reply of the job, which a script has encoded. Its messages are known after the commit.
    Script(Vec<OwnedRequest>),
}

/// How the group's reply becomes the reply to EXEC.
#[derive(Debug, Default)]
pub struct ReplyPlan {
    sources: Vec<Source>,
    /// Whether the reply is that of the only source, and no array.
    is_bare: bool,
    /// Whether the messages of scripts were taken from the reply.
    has_messages: bool,
    local_bytes: usize,
    /// The database that the transaction ends in, if it has changed. The cell receives it on success.
    selection: Option<(u8, Rc<Cell<Option<u8>>>)>,
}

/// Builds the operation and the reply plan of an EXEC.
#[derive(Default)]
pub struct Block {
    steps: Vec<BlockCommand>,
    plan: ReplyPlan,
    bytes: usize,
}

/// What EXEC has to do.
pub enum Execution {
    /// Reply with a null array: a WATCH has failed.
    Conflict,
    /// Reply at once: the transaction has no key.
    Local(ReplyPlan),
    /// Send the operation to the group.
    Remote(OperationBuf, ReplyPlan),
    /// Run steps that include a script, if this EXEC without steps finds the watched keys unchanged.
    Scripts(Option<OperationBuf>, Vec<BlockCommand>, ReplyPlan),
}

/// The operation of a command on the keys of a database, with its keyspace and the source of its reply.
pub fn step_of(
    database: u8,
    command: CommandId,
    action: Action<'_>,
) -> Result<(Keyspace, OperationBuf, Source), CommandError<'static>> {
    let write = |write: Command<'_>| (Write { command: write }.encode(), Source::Group(command));
    let read = |read: Read<'_>| (Query { read }.encode(), Source::Group(command));
    let judge = |key, verdict| (read(Read::Type { key }).0, Source::Verdict(command, Box::new(verdict)));
    let keyspace =
        if matches!(action, Action::FlushAll) { ALL_DATABASES } else { Keyspace::of_database(database) };
    let (step, source) = match action {
        Action::Write(command) => write(command),
        Action::Read(query) => read(query),
        Action::Operation(operation) => (operation, Source::Group(command)),
        Action::Blocking(blocking) => (blocking.operation, Source::Group(command)),
        Action::FlushAll | Action::FlushDb => write(Command::FlushAll),
        Action::Keyed(keyed) => (keyed.operation(), Source::Group(command)),
        Action::BitField(field) if field.writes => {
            write(Command::BitField { key: field.key, fields: &field.packed() })
        }
        Action::BitField(field) => read(Read::BitField { key: field.key, fields: &field.packed() }),
        Action::Restore(restore @ Restore { key, when, expire, .. }) => match restore.value() {
            Ok(value) => {
                let set = Command::Set { key, value: &value, when, expire, get: false };
                (RestoreString { command: set }.encode(), Source::Group(command))
            }
            Err(verdict) => judge(key, verdict),
        },
        Action::Judge { key, verdict } => judge(key, *verdict),
        _ => return Err(UNSUPPORTED),
    };
    Ok((keyspace, step, source))
}

impl Source {
    /// Writes the reply. `next` gives the next reply of the group.
    pub fn encode<'r>(&self, next: impl FnOnce() -> Reply<'r>, encoder: &mut Encoder<'_>) {
        match self {
            Self::Local(encoded) => encoder.raw(encoded),
            Self::Deferred(..) | Self::Info(_) => unreachable!("it runs before EXEC is answered"),
            Self::Group(command) => encode(*command, next(), encoder),
            Self::Verdict(command, verdict) => verdict.encode_for_type(*command, next(), encoder),
            Self::Script(_) => encoder.raw(script::encoded_reply(next())),
        }
    }
}

impl Block {
    fn count(&mut self, bytes: usize) -> Result<(), CommandError<'static>> {
        self.bytes += bytes;
        if self.bytes > BUILT_BYTES_MAX { Err(TOO_LONG) } else { Ok(()) }
    }

    /// Adds a command whose reply is known.
    pub fn push_reply(&mut self, encoded: Vec<u8>) -> Result<(), CommandError<'static>> {
        self.push_local(encoded.len(), Source::Local(encoded))
    }

    /// Adds an INFO. It runs only if the transaction commits.
    pub fn push_info(&mut self, request: &Request<'_>) -> Result<(), CommandError<'static>> {
        self.push_local(INFO_BYTES, Source::Info(request.into()))
    }

    fn push_local(&mut self, bytes: usize, source: Source) -> Result<(), CommandError<'static>> {
        self.plan.local_bytes += bytes;
        if self.plan.local_bytes > LOCAL_BYTES_MAX {
            return Err(LOCAL_TOO_LONG);
        }
        self.plan.sources.push(source);
        Ok(())
    }

    /// Adds a pub/sub command. It runs only if the transaction commits.
    pub fn push_deferred(&mut self, ask: PubSubAsk, request: &Request<'_>) {
        self.plan.sources.push(Source::Deferred(ask, request.into()));
    }

    /// Adds a command on the keys of a database.
    pub fn push_action(
        &mut self,
        database: u8,
        command: CommandId,
        action: Action<'_>,
    ) -> Result<(), CommandError<'static>> {
        let (keyspace, step, source) = step_of(database, command, action)?;
        self.count(step.as_operation().bytes().len())?;
        self.steps.push(BlockCommand::Operation(keyspace, step));
        self.plan.sources.push(source);
        Ok(())
    }

    /// Makes the connection select a database if the transaction succeeds.
    pub fn select(&mut self, database: u8) {
        self.plan.selection = Some((database, Rc::default()));
    }

    /// Combines the commands with the watched keys of `transaction`.
    pub fn finish(mut self, transaction: &Transaction) -> Result<Execution, CommandError<'static>> {
        let Some(watched) = transaction.watched() else { return Ok(Execution::Conflict) };
        if watched.is_empty() && self.steps.is_empty() && transaction.numbering.is_none() {
            return Ok(Execution::Local(self.plan));
        }
        let (mut watches, mut steps) = (Vec::new(), Vec::new());
        let (is_watched, has_scripts) =
            (!watched.is_empty(), self.steps.iter().any(|step| step.operation().is_none()));
        let exec = Exec {
            watches: Sequence::pack(watched, &mut watches),
            steps: Sequence::pack(
                self.steps.iter().filter(|_| !has_scripts).filter_map(BlockCommand::operation),
                &mut steps,
            ),
        };
        let operation = exec.encode();
        self.count(watches.len())?;
        if self.bytes > ENTRY_BYTES_MAX && !transaction.span.needs_session {
            return Err(ENTRY_TOO_LONG);
        }
        if has_scripts {
            return Ok(Execution::Scripts(is_watched.then_some(operation), self.steps, self.plan));
        }
        Ok(Execution::Remote(operation, self.plan))
    }
}

impl ReplyPlan {
    /// The bytes that it adds to the group's reply.
    pub const fn local_bytes(&self) -> usize {
        self.local_bytes
    }

    /// The pub/sub commands that have no reply yet.
    pub fn deferred(&self) -> impl Iterator<Item = (PubSubAsk, Request<'_>)> {
        self.sources.iter().flat_map(|source| {
            let (queued, messages) = match source {
                Source::Deferred(ask, request) => (Some((*ask, request.as_request())), &[][..]),
                Source::Script(messages) => (None, &messages[..]),
                _ => (None, &[][..]),
            };
            queued.into_iter().chain(messages.iter().map(script::publication))
        })
    }

    pub fn has_deferred(&self) -> bool {
        self.deferred().next().is_some() || self.next_info().is_some()
    }

    /// The first INFO that has no reply yet.
    pub fn next_info(&self) -> Option<Request<'_>> {
        self.sources.iter().find_map(|source| match source {
            Source::Info(request) => Some(request.as_request()),
            _ => None,
        })
    }

    /// Takes the encoded reply to that INFO.
    pub fn resolve_info(&mut self, reply: Vec<u8>) {
        if let Some(source) = self.sources.iter_mut().find(|source| matches!(source, Source::Info(_))) {
            self.local_bytes = self.local_bytes - INFO_BYTES + reply.len();
            *source = Source::Local(reply);
        }
    }

    /// Takes the encoded replies to the pub/sub commands.
    pub fn resolve_deferred(&mut self, mut replies: impl Iterator<Item = Vec<u8>>) {
        for source in &mut self.sources {
            if let Source::Script(messages) = source {
                messages.drain(..).for_each(|_| drop(replies.next()));
            } else if let Source::Deferred(..) = source
                && let Some(reply) = replies.next()
            {
                self.local_bytes += reply.len();
                *source = Source::Local(reply);
            }
        }
    }

    /// The cell that receives the newly selected database, if the transaction changes it.
    pub fn selected(&self) -> Option<Rc<Cell<Option<u8>>>> {
        self.selection.as_ref().map(|(_, selected)| selected.clone())
    }

    /// Notes whether the group has executed the transaction.
    pub fn observe(&self, reply: Reply<'_>) {
        if matches!(reply, Reply::Nested(value) if array_items(value).is_some()) {
            self.succeed();
        }
    }

    /// Notes that the transaction was executed.
    pub fn succeed(&self) {
        self.selection.iter().for_each(|(database, selected)| selected.set(Some(*database)));
    }

    /// Writes the reply to EXEC, given the group's.
    pub fn encode(&self, exec: CommandId, reply: Reply<'_>, encoder: &mut Encoder<'_>) {
        match reply {
            // A script has ended the whole job.
            Reply::Nested(value) if matches!(parts(value).next(), Some(Part::Failure(_))) => {
                encode(exec, reply, encoder)
            }
            Reply::Nested(value) => match array_items(value) {
                Some(items) => self.encode_items(items, encoder),
                None => encoder.null_array(),
            },
            // Only a faulty peer replies anything else.
            _ => encode(exec, Reply::Error(ReplyError::Unknown), encoder),
        }
    }

    /// Writes the array of replies, given those of the steps.
    pub fn encode_items<'r>(&self, mut items: impl Iterator<Item = Reply<'r>>, encoder: &mut Encoder<'_>) {
        let mut next = || items.next().unwrap_or(Reply::Error(ReplyError::Unknown));
        if !self.is_bare {
            encoder.array(self.sources.len());
        }
        self.sources.iter().for_each(|source| source.encode(&mut next, encoder));
    }
}
