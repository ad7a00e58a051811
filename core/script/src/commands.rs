//! Runs the commands that a script calls, with the permissions of its client.

use std::cell::OnceCell;
use std::pin::pin;
use std::sync::LazyLock;

use pinion_command::acl::{Denied, Users};
use pinion_command::transaction::{Source, has_no_effect, lists_keys, step_of};
use pinion_command::{
    Action, COUNT, Client, CommandError, CommandId, Databases, Label, Local, PubSubAsk, Server, Spec, TABLE,
    answer, encode, find, key_uses, resolve, sort_in_script,
};
use pinion_protocol::bus::Space;
use pinion_protocol::resp::{Encoder, Protocol, Request};
use pinion_state::operation::Program;
use pinion_state::part::{Part, reply_of};
use pinion_state::transaction::{Abort, Session};
use pinion_state::{Keyspace, ReplyError, ScanPosition, TypeFilter};

use super::convert::REPLY_BYTES_MAX;
use super::engine::{Called, Fiber};
use super::stop::Stop;
use super::{Caller, Coverage, Question, Scripts};

/// The messages of one script have at most this many bytes.
const MESSAGES_BYTES_MAX: usize = 16 << 20;
/// The denials of a core that wait for the ACL log.
const DENIALS_MAX: usize = 128;
/// KEYS and DBSIZE read this many keys at a time.
const PAGE_KEYS: usize = 1024;
/// Inside MULTI they read at most this many pages, because all groups are locked meanwhile.
const QUEUED_PAGES_MAX: usize = 256;

/// The state of one run of a script, outside Lua.
pub struct Commands<'a> {
    pub scripts: &'a Scripts,
    pub caller: &'a Caller,
    pub coverage: &'a OnceCell<Coverage>,
    /// SELECT changes it until the script ends.
    pub database: u8,
    pub is_read_only: bool,
    /// Set while commands that add data are refused. The first write ends a refusal for lack of memory,
    /// so that a script does not stop halfway. A refusal for lack of disk space undoes the script instead.
    pub growth_refusal: Option<CommandError<'static>>,
    pub random: fastrand::Rng,
    /// The name, the channel and the text of each PUBLISH, as parts.
    pub messages: Vec<u8>,
    pub message_count: u32,
    /// Whether it has called a command that only Redis runs in scripts. A script may probe for such a
    /// command, so it is undone only if it then fails.
    pub has_unsupported_call: bool,
}

type Resolved<'r> = Result<(CommandId, Action<'r>), CommandError<'r>>;

/// What the commands without keys may know of the server.
struct Face<'a> {
    users: &'a Users,
    databases: Databases,
    time_ms: u64,
}

impl Server for Face<'_> {
    fn users(&self) -> &Users {
        self.users
    }

    fn time_us(&self) -> u64 {
        self.time_ms * 1000
    }

    fn is_cluster(&self) -> bool {
        self.databases.is_cluster
    }

    fn databases(&self) -> u16 {
        self.databases.count
    }

    fn set(&self, _: &[(&str, &str)], _: Option<&[u8]>) -> Result<(), String> {
        Err("a script cannot change settings".into())
    }

    fn settings(&self, _: &mut dyn FnMut(&str, &str)) {}
}

/// Runs a command in the session, and returns its reply as parts.
#[inline]
fn run<'s>(
    session: &'s mut Session,
    fiber: Fiber<'_>,
    keyspace: Keyspace,
    program: &Program<'_>,
) -> Result<&'s [u8], Abort> {
    // Only a job that is dropped cannot wait, and nobody takes its result.
    session.run_blocking(keyspace, program, &|step| fiber.block_on(step).unwrap_or(Err(Abort::Unknown)))
}

/// Whether a read-only script is denied a command.
fn counts_as_write(spec: &Spec) -> bool {
    spec.has_flag("write") || matches!(spec.name, "publish" | "spublish" | "pfcount")
}

/// What a command needs besides its parser, when a script calls it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    Nothing,
    /// A script that may write.
    Writes,
    /// All checks of [`Commands::admit`].
    Special,
}

static RULES: LazyLock<[Rule; COUNT]> = LazyLock::new(|| {
    TABLE.each_ref().map(|spec| {
        if !spec.subcommands.is_empty()
            || spec.has_flag("noscript")
            || matches!(spec.name, "sort" | "sort_ro")
        {
            Rule::Special
        } else if counts_as_write(spec) {
            Rule::Writes
        } else {
            Rule::Nothing
        }
    })
});

impl<'a> Commands<'a> {
    /// `redis.acl_check_cmd`.
    pub fn may_call(&self, request: Request<'_>) -> &'static [u8] {
        match find(request) {
            Ok((_, spec)) if !spec.takes(request.len()) => {
                b"-ERR Wrong number of args calling Redis command from script\r\n"
            }
            Ok((command, spec)) if self.caller.identity.user().check(command, spec, &request).is_ok() => {
                b"#t\r\n"
            }
            Ok(_) => b"#f\r\n",
            Err(_) => b"-ERR Invalid command passed to redis.acl_check_cmd()\r\n",
        }
    }

    fn deny(&self, name: &str, denied: Denied, request: &Request<'_>) -> CommandError<'static> {
        let (object, text) = match denied {
            Denied::Command => {
                (name.as_bytes(), "ERR The user executing the script can't run this command or subcommand")
            }
            Denied::Key(at) => (
                request.arg(at),
                "ERR The user executing the script can't access at least one of the keys mentioned in the command arguments",
            ),
            Denied::Channel(at) => (
                request.arg(at),
                "ERR The user executing the script can't publish to the channel mentioned in the command",
            ),
        };
        let denials = &mut *self.scripts.denials.borrow_mut();
        if denials.len() < DENIALS_MAX {
            denials.push((self.caller.conn, denied, object[..object.len().min(1024)].to_vec()));
        }
        CommandError::Text(text)
    }

    /// Applies the rules for commands in scripts.
    fn check<'r>(
        &mut self,
        request: Request<'r>,
        error: Option<&CommandError<'r>>,
    ) -> Result<(), CommandError<'r>> {
        let spec = match find(request) {
            Ok((_, spec)) => spec,
            Err(error @ CommandError::Later(_)) => {
                self.has_unsupported_call = true;
                return Err(error);
            }
            Err(_) => return Err(CommandError::Text("ERR Unknown Redis command called from script")),
        };
        if !spec.takes(request.len()) {
            return Err(CommandError::Text("ERR Wrong number of args calling Redis command from script"));
        }
        if spec.has_flag("noscript") {
            return Err(CommandError::Text("ERR This Redis command is not allowed from script"));
        }
        if let Some(&CommandError::NoPermission(name, denied)) = error {
            return Err(self.deny(name, denied, &request));
        }
        if self.is_read_only && counts_as_write(spec) {
            return Err(CommandError::Text("ERR Write commands are not allowed from read-only scripts."));
        }
        if let Some(refusal) = self.growth_refusal.filter(|refusal| refusal.applies_to(spec)) {
            return Err(refusal);
        }
        self.growth_refusal.take_if(|refusal| spec.has_flag("write") && !refusal.is_no_space());
        // Redis also denies patterns to a user who may not read all keys.
        if let (Some(CommandError::Unsupported(denial)), "sort" | "sort_ro") = (error, spec.name) {
            return Err(CommandError::Text(denial));
        }
        Ok(())
    }

    /// Checks a parsed command, and adapts it to scripts.
    fn admit<'r>(&mut self, request: Request<'r>, resolved: Resolved<'r>) -> Resolved<'r> {
        if !resolved.as_ref().is_ok_and(|(command, _)| self.needs_no_check(*command)) {
            self.check(request, resolved.as_ref().err())?;
        }
        match resolved? {
            (command, Action::BetweenDatabases(between)) => Ok((command, between.resolve(self.databases())?)),
            (command, Action::Blocking(_)) if command.spec().group == "stream" => Err(CommandError::Quoting(
                "ERR ",
                request.name(),
                " command is not allowed with BLOCK option from scripts",
            )),
            (command, _) if matches!(command.spec().name, "sort" | "sort_ro") => {
                Ok((command, sort_in_script(request)?))
            }
            resolved => Ok(resolved),
        }
    }

    const fn databases(&self) -> Databases {
        Databases { selected: self.database, ..self.caller.databases }
    }

    #[inline]
    fn needs_no_check(&self, command: CommandId) -> bool {
        let rule = RULES[command.index()];
        self.growth_refusal.is_none() && (rule == Rule::Nothing || rule == Rule::Writes && !self.is_read_only)
    }

    /// `redis.call`. Appends the encoded reply.
    pub fn call(
        &mut self,
        session: &mut Session,
        fiber: Fiber<'_>,
        called @ Called { request, protocol, .. }: Called<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        use Action::{Keyed, Operation, Read, Write};
        let resolved = resolve(request, &self.caller.identity);
        let (command, action) = match &resolved {
            Ok((command, action @ (Write(_) | Read(_) | Operation(_) | Keyed(_))))
                if self.needs_no_check(*command) =>
            {
                (*command, action)
            }
            _ => return self.call_other(session, fiber, called, resolved, reply),
        };
        let keyspace = Keyspace::of_database(self.database);
        let parts = action.with_program(
            #[inline(always)]
            move |program| run(session, fiber, keyspace, program),
        )?;
        encode(command, reply_of(parts), &mut Encoder::new(reply, protocol));
        self.track(command, &request);
        Ok(())
    }

    /// The rest of [`Commands::call`]: errors, checks, and commands that are no plain reads or writes.
    #[inline(never)]
    fn call_other<'r>(
        &mut self,
        session: &mut Session,
        fiber: Fiber<'_>,
        Called { request, protocol, is_used }: Called<'r>,
        resolved: Resolved<'r>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        let encoder = &mut Encoder::new(reply, protocol);
        match self.admit(request, resolved) {
            Err(error) if error.is_limitation() || error.is_no_space() => return Err(Stop::at_limit(error)),
            Err(error) => error.encode(encoder),
            Ok((_, Action::Local(local))) if has_no_effect(local) => {
                encoder.raw(&self.answer(local, &request, protocol, session.time_ms()));
            }
            Ok((_, Action::PubSub(PubSubAsk::Publish(space)))) => {
                self.keep_message(&request)?;
                let count = pin!(self.count_receivers(session, space, &request));
                encoder.integer(if is_used { fiber.block_on(count)? } else { 0 });
            }
            Ok((command, action @ (Action::FlushAll | Action::FlushDb))) => {
                fiber.block_on(pin!(self.flush(session, command, action, encoder)))??;
            }
            Ok((_, action)) if lists_keys(&action) => {
                fiber.block_on(pin!(self.list_keys(session, &request, action, usize::MAX, encoder)))??;
            }
            Ok((command, action)) => match step_of(self.database, command, action) {
                Ok((keyspace, operation, source)) => {
                    if let Source::Verdict(_, verdict) = &source
                        && let Some(error) = verdict.limitation()
                    {
                        return Err(Stop::at_limit(error));
                    }
                    let parts = run(session, fiber, keyspace, &Program::Operation(operation.as_operation()))?;
                    source.encode(|| reply_of(parts), encoder);
                    self.track(command, &request);
                }
                Err(_) => {
                    self.has_unsupported_call = true;
                    let complaint = "' is not supported in scripts: send it as a command of its own";
                    CommandError::Quoting("ERR '", command.spec().name.as_bytes(), complaint).encode(encoder);
                }
            },
        }
        Ok(())
    }

    fn answer(&mut self, local: Local, request: &Request<'_>, protocol: Protocol, time_ms: u64) -> Vec<u8> {
        let face = Face { users: &self.scripts.no_users, databases: self.databases(), time_ms };
        let (mut client, mut reply) =
            (Client { protocol, database: self.database, ..Client::new(0, face.users) }, Vec::new());
        // None of these commands closes the connection.
        let _ = answer(local, request, &mut client, &face, &mut reply);
        self.database = client.database;
        reply
    }

    /// Reports the keys of a command that only reads. They stay locked until the core has taken them.
    #[inline]
    fn track(&self, command: CommandId, request: &Request<'_>) {
        if self.caller.tracks_reads
            && let Some(spec) = Label::of(command, request).spec().filter(|spec| spec.has_flag("readonly"))
        {
            for (at, _) in key_uses(spec, request) {
                self.scripts.mailbox.note_read(self.caller.conn, request.arg(at));
            }
        }
    }

    async fn count_receivers(&self, session: &mut Session, space: Space, publish: &Request<'_>) -> i64 {
        let count = self.scripts.mailbox.count_receivers(session.id(), space, publish.arg(1)).await;
        count.try_into().unwrap_or(i64::MAX)
    }

    /// Keeps a message until the commit.
    fn keep_message(&mut self, request: &Request<'_>) -> Result<(), Stop> {
        if self.messages.len() + request.args(0).map(<[u8]>::len).sum::<usize>() > MESSAGES_BYTES_MAX {
            let text = "TOOLONG a script may publish 16 MiB, so it was undone: send the messages after it";
            return Err(Stop::Ended(text.into()));
        }
        request.args(0).for_each(|argument| Part::Bulk(argument).put(&mut self.messages));
        self.message_count += 1;
        Ok(())
    }

    async fn coverage(&self) -> &'a Coverage {
        if let Some(known) = self.coverage.get() {
            return known;
        }
        let coverage =
            self.scripts.mailbox.ask(|answer| Question::Coverage { port: self.caller.port, answer }).await;
        self.coverage.get_or_init(|| coverage)
    }

    /// FLUSHALL or FLUSHDB.
    async fn flush(
        &self,
        session: &mut Session,
        command: CommandId,
        action: Action<'_>,
        encoder: &mut Encoder<'_>,
    ) -> Result<(), Abort> {
        let Coverage { scope, is_replica } = self.coverage().await;
        if *is_replica {
            encoder.error(b"READONLY You can't write against a read only replica.");
            return Ok(());
        }
        let (keyspace, flush, source) = step_of(self.database, command, action).expect("a flush is a step");
        let parts = session.flush((keyspace, scope), flush.as_operation()).await?;
        source.encode(|| reply_of(&parts), encoder);
        Ok(())
    }

    /// A command on a whole database inside MULTI. Returns the encoded reply, or `None` if there are too many keys.
    pub async fn run_queued(
        &mut self,
        session: &mut Session,
        request: Request<'_>,
    ) -> Result<Option<Vec<u8>>, Abort> {
        let mut reply = Vec::new();
        let encoder = &mut Encoder::new(&mut reply, self.caller.protocol);
        match resolve(request, &self.caller.identity) {
            Ok((command, action @ (Action::FlushAll | Action::FlushDb))) => {
                self.flush(session, command, action, encoder).await?;
                Ok(Some(reply))
            }
            Ok((_, action)) => Ok(self
                .list_keys(session, &request, action, QUEUED_PAGES_MAX, encoder)
                .await?
                .then_some(reply)),
            Err(error) => {
                error.encode(encoder);
                Ok(Some(reply))
            }
        }
    }

    /// KEYS, SCAN, DBSIZE or RANDOMKEY. Returns false, without a reply, if it needs more than `pages_max` pages.
    async fn list_keys(
        &mut self,
        session: &mut Session,
        request: &Request<'_>,
        action: Action<'_>,
        pages_max: usize,
        encoder: &mut Encoder<'_>,
    ) -> Result<bool, Abort> {
        let scope = &self.coverage().await.scope;
        let database = (Keyspace::of_database(self.database), scope);
        let put_all = |keys: &[Vec<u8>], encoder: &mut Encoder<'_>| {
            encoder.array(keys.len());
            keys.iter().for_each(|key| encoder.bulk(key));
        };
        let (mut cursor, pattern, kind) = match action {
            Action::Scan { cursor, count, kind, .. } => {
                let pattern = &pinion_command::scan_pattern(request);
                let (next, keys) = session
                    .scan(database, cursor, (count as usize).min(64 * PAGE_KEYS), pattern, kind)
                    .await?;
                encoder.array(2);
                encoder.bulk_integer(next.cast_signed());
                put_all(&keys, encoder);
                return Ok(true);
            }
            Action::Keys { pattern, kind } => (0, pattern, kind),
            Action::RandomKey => {
                let slot = scope.pick_slot(self.random.u64(..));
                let start = |slot: pinion_state::Slot| {
                    ScanPosition(u64::from(slot.0) << 48 | self.random.u64(..1 << 48))
                };
                let position = slot.map(start);
                (position.map_or(0, ScanPosition::cursor), &b""[..], TypeFilter::Any)
            }
            _ => (0, &b""[..], TypeFilter::Any),
        };
        let is_random = matches!(action, Action::RandomKey);
        let (mut keys, mut count, mut bytes, mut wraps) = (Vec::new(), 0, 0, is_random);
        for pages in 1.. {
            let page;
            (cursor, page) =
                session.scan(database, cursor, if is_random { 16 } else { PAGE_KEYS }, pattern, kind).await?;
            count += page.len();
            if !matches!(action, Action::DbSize) {
                bytes += page.iter().map(|key| key.len() + size_of_val(key)).sum::<usize>();
                keys.extend(page);
            }
            if bytes > REPLY_BYTES_MAX {
                return Err(Abort::Refused(ReplyError::AnswerTooLong));
            }
            if (is_random && count > 0) || (cursor == 0 && !std::mem::take(&mut wraps)) {
                break;
            }
            if pages >= pages_max && !is_random {
                return Ok(false);
            }
        }
        match action {
            Action::DbSize => encoder.integer(count as i64),
            Action::RandomKey if keys.is_empty() => encoder.null(),
            Action::RandomKey => encoder.bulk(&keys[self.random.usize(..keys.len())]),
            _ => put_all(&keys, encoder),
        }
        Ok(true)
    }
}
