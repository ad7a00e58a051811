//! The job of a command on scripts, or of a MULTI block that has one or works on a whole database.
//!
//! It replies like EXEC, with an array of the replies of its steps. The reply of a script step is an
//! array too: the encoded reply, and then the arguments of each PUBLISH.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use pinion_cluster::coordinator::{Job, Preparation, Program, Run};
use pinion_command::transaction::{BlockCommand, Frame};
use pinion_command::{Callee, NO_SCRIPT, ScriptAsk};
use pinion_protocol::resp::{Encoder, Request};
use pinion_state::operation::{Operation, OperationBuf};
use pinion_state::part::{Part, parts};
use pinion_state::transaction::{Abort, Footprint, Link, Session};
use pinion_state::{Keyspace, REDIS_KEYSPACE, ReplyError};
use smallvec::SmallVec;

use super::commands::Commands;
use super::convert::{REPLY_BYTES_MAX, SHORT_REPLY_BYTES};
use super::engine::{Halt, Lua, STEPS_MAX};
use super::host::{SHARED_BYTES_MAX, SessionHost};
use super::libraries::{Libraries, Library, sources_of_payload};
use super::registry::{self, Ticket, Wanted};
use super::source::{Digest, Failure, Flags, SOURCE_BYTES_MAX, Source, failure};
use super::stop::Stop;
use super::task::{self, Call};
use super::{Caller, Coverage, Scripts};

/// After this many failed commits, a call locks the libraries, so that changes of them cannot starve it.
const CACHED_COMMITS_MAX: u32 = 3;
/// The steps for loading one library.
const LOAD_STEPS_MAX: u64 = 20_000_000;

const TOO_MANY_KEYS: &str = "TOOLONG KEYS and DBSIZE read at most 262144 keys inside MULTI, so the transaction was undone: send them outside MULTI";

struct ScriptJob {
    scripts: Rc<Scripts>,
    caller: Caller,
    /// An EXEC without steps, which checks the watched keys.
    watches: Option<OperationBuf>,
    /// Each step with what it will look up.
    steps: SmallVec<(BlockCommand, Option<Wanted>), 1>,
    ticket: Cell<Ticket>,
    /// Whether it may change the epoch of the registry.
    is_writer: bool,
    /// Whether its last run may have used the cached libraries.
    has_used_libraries: Cell<bool>,
    /// The runs that have come as far as their commit.
    commits: Cell<u32>,
    /// The core is asked when a command first needs it.
    coverage: OnceCell<Coverage>,
}

/// The job that checks `watches` and then runs `steps`.
pub fn job(
    scripts: &Rc<Scripts>,
    link: &Link,
    caller: Caller,
    watches: Option<OperationBuf>,
    steps: &mut dyn Iterator<Item = BlockCommand>,
) -> Job {
    let mut program = Rc::new(ScriptJob {
        scripts: scripts.clone(),
        caller,
        watches,
        steps: SmallVec::new(),
        ticket: Cell::default(),
        is_writer: false,
        has_used_libraries: Cell::new(false),
        commits: Cell::new(0),
        coverage: OnceCell::new(),
    });
    let (job, mut declared, mut bytes) =
        (Rc::get_mut(&mut program).expect("it is new"), Footprint::default(), 0);
    if let Some(watches) = &job.watches {
        bytes += declare_operation(link, REDIS_KEYSPACE, watches.as_operation(), &mut declared);
    }
    for step in steps {
        bytes += declare(link, &step, &mut declared);
        if let BlockCommand::Script { ask, .. } = step {
            job.is_writer |= ask == ScriptAsk::Flush || ask.changes_libraries();
        }
        let wanted = wanted_by(&step);
        job.steps.push((step, wanted));
    }
    job.ticket.set(scripts.registry.admit(job.is_writer));
    Job { program, declared, is_shared: false, bytes }
}

/// Adds the keys that a step names. Returns its size.
fn declare(link: &Link, step: &BlockCommand, declared: &mut Footprint) -> usize {
    match step {
        BlockCommand::Operation(keyspace, operation) => {
            declare_operation(link, *keyspace, operation.as_operation(), declared)
        }
        BlockCommand::WholeDatabase { request, .. } => {
            link.groups().iter().for_each(|&group| declared.add_group(group));
            request.bytes()
        }
        BlockCommand::Script { ask, request, database } => {
            if let ScriptAsk::Run { key_count, .. } = *ask {
                let keys = request.as_request().args(3).take(key_count);
                declared.add_keys(link, Keyspace::of_database(*database), keys);
            }
            request.bytes()
        }
    }
}

fn declare_operation(
    link: &Link,
    keyspace: Keyspace,
    operation: Operation<'_>,
    declared: &mut Footprint,
) -> usize {
    if declared.add_operation(link, keyspace, operation) {
        declared.add_flush(link.groups().iter().copied());
    }
    operation.bytes().len()
}

/// What a step will look up in the registry.
fn wanted_by(step: &BlockCommand) -> Option<Wanted> {
    let BlockCommand::Script { ask: ScriptAsk::Run { callee, .. }, request, .. } = step else { return None };
    match (callee, request.as_request().arg(1)) {
        (Callee::Text, text) => (text.len() <= SOURCE_BYTES_MAX).then(|| Wanted::Script(Digest::of(text))),
        (Callee::Digest, digest) => Digest::parse(digest).map(Wanted::Script),
        (Callee::Function, _) => Some(Wanted::Libraries),
    }
}

impl Drop for ScriptJob {
    fn drop(&mut self) {
        if self.is_writer {
            self.scripts.registry.end_writer();
        }
    }
}

impl Program for ScriptJob {
    fn prepare<'a>(&'a self, link: &'a Link) -> Option<Preparation<'a>> {
        let is_ready = |wanted| self.scripts.registry.is_ready(self.ticket.get(), wanted);
        if !self.has_used_libraries.get() && self.steps.iter().filter_map(|(_, wanted)| *wanted).all(is_ready)
        {
            return None;
        }
        Some(Box::pin(async move {
            // The last run may have failed because the libraries have changed.
            if self.has_used_libraries.take() {
                self.ticket.set(self.scripts.registry.admit(false));
            }
            for wanted in self.steps.iter().filter_map(|(_, wanted)| *wanted) {
                self.scripts.registry.fetch(link, self.ticket.get(), wanted).await;
            }
        }))
    }

    fn run<'a>(&'a self, session: &'a mut Session, link: &'a Link) -> Run<'a> {
        Box::pin(self.run_steps(session, link))
    }
}

impl ScriptJob {
    async fn run_steps(&self, session: &mut Session, link: &Link) -> Result<Vec<u8>, Abort> {
        if let Some(watches) = &self.watches {
            let verdict = session.run(REDIS_KEYSPACE, watches.as_operation()).await?;
            if parts(&verdict).next() != Some(Part::Array(0)) {
                return Ok(self.await_commit(verdict));
            }
        }
        let mut out = Vec::with_capacity(SHORT_REPLY_BYTES);
        Part::Array(self.steps.len() as u32).put(&mut out);
        for (number, (step, wanted)) in (0..).zip(&self.steps) {
            let rest = self.steps[number as usize..].iter().map(|(step, _)| match step {
                BlockCommand::Operation(keyspace, operation) => Some((*keyspace, operation.as_operation())),
                _ => None,
            });
            if self.steps.len() > 1
                && let Some(fetch) = session.fetch_ahead(number as usize, rest)
            {
                fetch.await?;
            }
            let database = match step {
                BlockCommand::Operation(keyspace, operation) => {
                    out.extend(session.run(*keyspace, operation.as_operation()).await?);
                    check_reply(&out, session)?;
                    continue;
                }
                BlockCommand::Script { database, .. } | BlockCommand::WholeDatabase { database, .. } => {
                    *database
                }
            };
            let commands = Commands {
                scripts: &self.scripts,
                caller: &self.caller,
                coverage: &self.coverage,
                database,
                is_read_only: false,
                growth_refusal: self.caller.growth_refusal,
                random: fastrand::Rng::with_seed(self.caller.seed.wrapping_add(number)),
                messages: Vec::new(),
                message_count: 0,
                has_unsupported_call: false,
            };
            let mut runner = Runner { job: self, session: &mut *session, link, commands };
            let frame = Frame::begin(&mut out);
            let outcome = match runner.step(step, *wanted, &mut out).await {
                Ok(()) if runner.commands.has_unsupported_call && out[frame.start..].starts_with(b"-") => {
                    Err(Stop::with_encoded(&out[frame.start..]))
                }
                outcome => outcome,
            };
            match outcome {
                Ok(()) => {}
                Err(Stop::Failed(text)) => {
                    out.truncate(frame.start);
                    Encoder::new(&mut out, self.caller.protocol).error(&text);
                }
                Err(Stop::Aborted(abort)) => return Err(abort),
                Err(Stop::Ended(text)) => {
                    session.end_job(false);
                    session.begin_job();
                    out = Vec::new();
                    Part::Failure(&text).put(&mut out);
                    break;
                }
            }
            frame.end(&mut out, runner.commands.message_count, &runner.commands.messages);
            check_reply(&out, session)?;
        }
        Ok(self.await_commit(out))
    }

    /// Notes that a run has come as far as its commit.
    fn await_commit(&self, reply: Vec<u8>) -> Vec<u8> {
        self.commits.update(|count| count + 1);
        reply
    }
}

/// Limits the replies of all steps together. One script may reach its own limits on its reply and its messages.
fn check_reply(reply: &[u8], session: &Session) -> Result<(), Abort> {
    match reply.len() {
        len if len > 2 * REPLY_BYTES_MAX => Err(Abort::Refused(ReplyError::TransactionTooLarge)),
        len if len > SHARED_BYTES_MAX && !session.is_alone() => Err(Abort::NeedsRoom),
        _ => Ok(()),
    }
}

/// Runs one script step.
struct Runner<'a> {
    job: &'a ScriptJob,
    session: &'a mut Session,
    link: &'a Link,
    commands: Commands<'a>,
}

impl Runner<'_> {
    fn encoded(&self, write: impl FnOnce(&mut Encoder<'_>)) -> Vec<u8> {
        let mut reply = Vec::new();
        write(&mut Encoder::new(&mut reply, self.job.caller.protocol));
        reply
    }

    /// Appends the encoded reply.
    async fn step(
        &mut self,
        step: &BlockCommand,
        wanted: Option<Wanted>,
        out: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        let (ask, request) = match step {
            BlockCommand::Script { ask, request, .. } => (*ask, request.as_request()),
            BlockCommand::WholeDatabase { request, .. } => {
                let reply = Box::pin(self.commands.run_queued(self.session, request.as_request())).await?;
                out.extend(reply.ok_or_else(|| Stop::Ended(TOO_MANY_KEYS.into()))?);
                return Ok(());
            }
            BlockCommand::Operation(..) => unreachable!("the session runs it"),
        };
        let ScriptAsk::Run { callee, is_read_only, key_count } = ask else {
            out.extend(Box::pin(self.manage(ask, request)).await?);
            return Ok(());
        };
        let call = Call { request, key_count, protocol: self.job.caller.protocol };
        if callee == Callee::Function {
            return self.call_function(call, is_read_only, out).await;
        }
        let digest = if let Some(Wanted::Script(digest)) = &wanted { Some(digest) } else { None };
        let cached =
            digest.and_then(|digest| self.job.scripts.registry.script(self.job.ticket.get(), digest));
        let (script, is_stored) = match (cached, digest) {
            (Some(script), _) => (script, true),
            (None, Some(digest)) if callee == Callee::Digest => {
                let stored = Box::pin(registry::read_script(self.session, *digest)).await?;
                (Rc::new(stored.ok_or_else(|| Failure::from(NO_SCRIPT))?), true)
            }
            _ => (Rc::new(Source::new(request.arg(1)).map_err(Stop::Ended)?), false),
        };
        self.check_flags(script.script_flags()?, is_read_only)?;
        self.drive(false, STEPS_MAX, |lua| task::evaluate(lua, &script, call, out)).await?;
        // It is stored last, so that a long script does not hold the locks of the registry.
        if !is_stored && !self.is_short_of_space() {
            Box::pin(registry::store_script(self.session, &script)).await?;
        }
        Ok(())
    }

    /// Runs a task on a Lua state.
    async fn drive<T>(
        &mut self,
        is_function: bool,
        steps_max: u64,
        task: impl FnOnce(&mut Lua<'_>) -> Result<T, Failure>,
    ) -> Result<T, Stop> {
        let seed = self.commands.random.u64(..);
        let mut host = SessionHost::new(self.session, self.link, &mut self.commands, is_function);
        let result = self.job.scripts.engine.run(seed, steps_max, &mut host, task).await;
        match (host.stop.take(), result) {
            (Some(stop), _) => Err(stop),
            (None, Err(Halt::Steps)) if steps_max == LOAD_STEPS_MAX => {
                Err(failure(&[b"Error registering functions: ERR FUNCTION LOAD timeout"]).into())
            }
            (None, result) => Ok(result??),
        }
    }

    /// SCRIPT LOAD.
    async fn load_script(&mut self, text: &[u8]) -> Result<Digest, Stop> {
        let script = Source::new(text).map_err(Stop::Ended)?;
        script.script_flags()?;
        self.drive(false, STEPS_MAX, |lua| task::compile(lua, &script)).await?;
        if self.is_short_of_space() && !registry::has_script(self.session, script.digest).await? {
            return Err(Stop::at_limit(pinion_command::CommandError::NO_SPACE));
        }
        registry::store_script(self.session, &script).await?;
        Ok(script.digest)
    }

    /// Whether the disk reserve is in use. It has no room for new scripts.
    fn is_short_of_space(&self) -> bool {
        self.job.caller.growth_refusal.is_some_and(|refusal| refusal.is_no_space())
    }

    /// Applies the flags of a script or function. Without a `#!` line, a script has none.
    fn check_flags(&mut self, flags: Option<Flags>, is_read_only: bool) -> Result<(), Failure> {
        self.commands.is_read_only = is_read_only || flags.is_some_and(Flags::forbids_writes);
        let Some(flags) = flags else { return Ok(()) };
        if flags.forbids_cluster() && self.job.caller.databases.is_cluster {
            return Err(failure(&[b"Can not run script on cluster, 'no-cluster' flag is set."]));
        }
        if is_read_only && !flags.forbids_writes() {
            return Err(failure(&[b"Can not execute a script with write flag using *_ro command."]));
        }
        let lacks_memory = self.commands.growth_refusal.take_if(|refusal| !refusal.is_no_space()).is_some();
        if lacks_memory && !flags.allows_full_memory() && !flags.forbids_writes() {
            return Err("OOM command not allowed when used memory > 'maxmemory'.".into());
        }
        Ok(())
    }

    async fn call_function(
        &mut self,
        call: Call<'_>,
        is_read_only: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        let ScriptJob { scripts, ticket, has_used_libraries, commits, .. } = self.job;
        let may_use_cache = commits.get() < CACHED_COMMITS_MAX;
        let cached = may_use_cache.then(|| scripts.registry.libraries(ticket.get(), self.session)).flatten();
        has_used_libraries.set(may_use_cache);
        let libraries = match cached {
            Some(libraries) => libraries,
            None => Rc::new(Box::pin(registry::read_libraries(self.session)).await?),
        };
        let found = libraries.function(call.request.arg(1));
        let (library, function) = found.ok_or_else(|| failure(&[b"Function not found"]))?;
        self.check_flags(Some(function.flags), is_read_only)?;
        self.drive(true, STEPS_MAX, |lua| task::invoke(lua, &library.source, &function.name, call, out)).await
    }

    /// The subcommands of SCRIPT and FUNCTION.
    async fn manage(&mut self, ask: ScriptAsk, request: Request<'_>) -> Result<Vec<u8>, Stop> {
        match ask {
            ScriptAsk::Kill { functions } => {
                return Ok(self.encoded(|encoder| self.job.scripts.busy.kill(functions, encoder)));
            }
            ScriptAsk::Load => {
                let digest = self.load_script(request.arg(2)).await?;
                return Ok(self.encoded(|encoder| encoder.bulk(digest.hex())));
            }
            ScriptAsk::Exists => {
                let mut reply = self.encoded(|encoder| encoder.array(request.len() - 2));
                for named in request.args(2) {
                    let exists = match Digest::parse(named) {
                        Some(digest) => registry::has_script(self.session, digest).await?,
                        None => false,
                    };
                    reply.extend(self.encoded(|encoder| encoder.integer(exists.into())));
                }
                return Ok(reply);
            }
            ScriptAsk::Flush => {
                registry::flush_scripts(self.session).await?;
                return Ok(self.encoded(|encoder| encoder.ok()));
            }
            _ => {}
        }
        let mut libraries = match ask {
            ScriptAsk::FlushLibraries | ScriptAsk::RestoreLibraries { flushes: true, .. } => {
                Libraries::default()
            }
            _ => registry::read_libraries(self.session).await?,
        };
        let mut reply = self.encoded(|encoder| encoder.ok());
        match ask {
            ScriptAsk::ListLibraries { with_code, pattern } => {
                return Ok(self.encoded(|encoder| {
                    libraries.list(pattern.map(|at| request.arg(at)), with_code, encoder)
                }));
            }
            ScriptAsk::DumpLibraries => return Ok(self.encoded(|encoder| encoder.bulk(&libraries.dump()))),
            ScriptAsk::Statistics => return Ok(self.encoded(|encoder| libraries.statistics(encoder))),
            ScriptAsk::DeleteLibrary if !libraries.remove(request.arg(2)) => {
                return Err(failure(&[b"Library not found"]).into());
            }
            ScriptAsk::LoadLibrary { replaces } => {
                let source = Source::new(request.arg(request.len() - 1)).map_err(Stop::Ended)?;
                let name = source.library_name()?;
                if libraries.remove(name) && !replaces {
                    return Err(failure(&[b"Library '", name, b"' already exists"]).into());
                }
                reply = self.encoded(|encoder| encoder.bulk(name));
                libraries.add(self.load_library(source).await?)?;
            }
            ScriptAsk::RestoreLibraries { replaces, .. } => {
                let sources = sources_of_payload(request.arg(2))?;
                for name in sources.iter().flat_map(Source::library_name) {
                    if libraries.remove(name) && !replaces {
                        return Err(failure(&[b"Library ", name, b" already exists"]).into());
                    }
                }
                for source in sources {
                    libraries.add(self.load_library(source).await?)?;
                }
            }
            _ => {}
        }
        registry::store_libraries(self.session, &libraries.encode().map_err(Stop::Ended)?).await?;
        Ok(reply)
    }

    async fn load_library(&mut self, source: Source) -> Result<Library, Stop> {
        let (name, source) = (source.library_name()?.to_vec(), Rc::new(source));
        let functions = self.drive(true, LOAD_STEPS_MAX, |lua| task::load(lua, &source)).await?;
        Ok(Library { name, source, functions })
    }
}
