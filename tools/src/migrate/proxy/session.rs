//! One client of the proxy.
//!
//! The session has its own connection to the primary, on which the client logs in itself. When the
//! primary changes, the session repeats the client's login, database and subscriptions there.
//!
//! Nothing waits on the primary while it holds locks. So the session collects a transaction before it
//! sends it, and it turns a blocking command into attempts that do not block.

use std::collections::{BTreeSet, VecDeque};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use pinion_protocol::resp::reply::Value;
use pinion_protocol::resp::{Arguments, Limits, Next, Parser};

use super::locks::{Claim, Guard};
use super::request::{Access, Request};
use super::{Mode, Proxy, lock};
use crate::migrate::connection::{Connection, elements, error_code, strings, wait_readable};
use crate::migrate::{Command, command, is, parse};

/// The pipelined requests that are sent to the primary together.
const BATCH_REQUESTS: usize = 64;
/// The limit of a transaction, and of the input that arrives while the client is blocked.
const HELD_BYTES_MAX: usize = 64 << 20;
/// A blocked command is tried again after 1 ms, and then ever more rarely up to this interval.
const ATTEMPT_INTERVAL_MAX: Duration = Duration::from_millis(20);
/// How soon an idle subscriber follows a change of the primary.
const SUBSCRIBER_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// The prefixes of the commands for channels, patterns and shard channels.
const SUBSCRIPTION_KINDS: [&str; 3] = ["", "p", "s"];

/// The connection to the primary.
struct Upstream {
    connection: Connection,
    is_new: bool,
}

/// The commands after MULTI.
#[derive(Default)]
struct Transaction {
    requests: Vec<Request>,
    bytes: usize,
    is_aborted: bool,
}

/// The state of the client's connection that a server holds.
#[derive(Default)]
struct Settings {
    /// The latest successful AUTH or HELLO with a password.
    login: Option<Command>,
    is_resp3: bool,
    name: Option<Vec<u8>>,
    db: u32,
    subscriptions: [BTreeSet<Vec<u8>>; 3],
    is_watching: bool,
    /// Whether the watch was set on another connection.
    has_lost_watch: bool,
}

struct Session<'a> {
    proxy: &'a Proxy,
    client: TcpStream,
    parser: Parser,
    input: Vec<u8>,
    requests: VecDeque<Request>,
    output: Vec<u8>,
    upstream: Option<Upstream>,
    settings: Settings,
    transaction: Option<Transaction>,
}

/// The session ends. The client receives this error first, if it is not empty.
type End = String;

/// Serves a client until it leaves or its primary fails.
pub fn run(proxy: &Proxy, client: TcpStream) {
    let _ = client.set_nodelay(true);
    let _ = rustix::net::sockopt::set_socket_keepalive(&client, true);
    let mut session = Session {
        proxy,
        client,
        parser: Parser::new(),
        input: Vec::new(),
        requests: VecDeque::new(),
        output: Vec::new(),
        upstream: None,
        settings: Settings::default(),
        transaction: None,
    };
    let Err(end) = session.serve();
    if !end.is_empty() {
        session.error(&end);
    }
    let _ = session.flush();
}

/// The connection to the primary failed after a request may have been sent. The client only sees its
/// own connection close, as it would without the proxy.
fn lost(_: String) -> End {
    End::new()
}

impl<'a> Session<'a> {
    fn serve(&mut self) -> Result<std::convert::Infallible, End> {
        loop {
            self.wait_for_input()?;
            let parsed = self.parse();
            while let Some(request) = self.requests.pop_front() {
                self.handle(request)?;
                if self.output.len() >= 64 << 10 {
                    self.flush()?;
                }
            }
            parsed?;
            self.flush()?;
        }
    }

    /// Waits for more input. Meanwhile it forwards messages.
    fn wait_for_input(&mut self) -> Result<(), End> {
        while self.is_subscribed() {
            self.connect(self.mode())?;
            if self.server().has_input().map_err(lost)? {
                self.receive()?;
                self.flush()?;
            }
            let has_more = self.server().has_input().map_err(lost)?;
            let timeout = if has_more { Duration::ZERO } else { SUBSCRIBER_INTERVAL };
            let upstream = self.upstream.as_ref().expect("it has connected").connection.socket();
            if wait_readable([self.client.as_fd(), upstream], timeout)[0] {
                break;
            }
        }
        // A server sends nothing to an idle client, so it is closing the connection.
        while let Some(upstream) = self.upstream.as_mut().filter(|_| !self.settings.is_subscribed()) {
            match wait_readable([self.client.as_fd(), upstream.connection.socket()], IDLE_INTERVAL) {
                [_, true] if upstream.connection.has_input() != Ok(false) => self.upstream = None,
                [true, _] => break,
                _ => {}
            }
        }
        self.read()
    }

    fn read(&mut self) -> Result<(), End> {
        let mut buffer = [0; 16 << 10];
        match self.client.read(&mut buffer) {
            Ok(len @ 1..) if self.input.len() < HELD_BYTES_MAX => {
                self.input.extend_from_slice(&buffer[..len]);
                Ok(())
            }
            _ => Err(End::new()),
        }
    }

    /// Moves the whole requests in the input to the queue.
    fn parse(&mut self) -> Result<(), End> {
        let (mut arguments, mut taken) = (Arguments::new(), 0);
        loop {
            match self.parser.next(&self.input[taken..], &mut arguments, &Limits::default()) {
                Next::Request { request, consumed } => {
                    self.requests.push_back(Request::new(request));
                    taken += consumed;
                }
                Next::Incomplete { consumed, .. } => {
                    if taken + consumed > 0 {
                        self.input.drain(..taken + consumed);
                        self.input.shrink_to(64 << 10);
                    }
                    return Ok(());
                }
                Next::Broken { error } => {
                    let mut text = Vec::new();
                    error.write(&mut text);
                    let text = String::from_utf8_lossy(&text);
                    return Err(format!("ERR {}", text.trim_start_matches("ERR ")));
                }
            }
        }
    }

    fn flush(&mut self) -> Result<(), End> {
        let written = self.client.write_all(&self.output);
        self.output.clear();
        self.output.shrink_to(128 << 10);
        written.map_err(|_| End::new())
    }

    fn error(&mut self, text: &str) {
        let _ = write!(self.output, "-{}\r\n", text.replace(['\r', '\n'], " "));
    }

    fn is_subscribed(&self) -> bool {
        self.settings.is_subscribed()
    }

    fn mode(&self) -> Mode {
        self.proxy.mirror.state().mode
    }

    fn server(&mut self) -> &mut Connection {
        &mut self.upstream.as_mut().expect("it has connected").connection
    }

    fn handle(&mut self, request: Request) -> Result<(), End> {
        // A subscriber in RESP2 may send only a few commands, and the server refuses the others.
        let is_restricted = self.is_subscribed() && !self.settings.is_resp3;
        match (route(&request), &mut self.transaction) {
            (Route::Http, _) => return Err(End::new()),
            (Route::Quit, _) => {
                self.output.extend_from_slice(b"+OK\r\n");
                return Err(End::new());
            }
            (Route::Reset, _) => {
                (self.upstream, self.transaction, self.settings) = (None, None, Settings::default());
                self.output.extend_from_slice(b"+RESET\r\n");
            }
            (Route::Refused, transaction) => {
                transaction.iter_mut().for_each(|transaction| transaction.is_aborted = true);
                self.error("ERR the migration proxy does not support this command. Send it to a server");
            }
            (_, Some(_)) => self.queue(request)?,
            (Route::Multi, None) if !is_restricted => {
                self.transaction = Some(Transaction::default());
                self.output.extend_from_slice(b"+OK\r\n");
            }
            (Route::Subscription(kind), None) => self.subscribe(kind, &request)?,
            (Route::Blocking(timeout_ms), None) if !is_restricted => self.block(request, timeout_ms)?,
            (Route::Batch, None) => {
                let mut batch = vec![request];
                while batch.len() < BATCH_REQUESTS
                    && let Some(next) = self.requests.pop_front_if(|next| matches!(route(next), Route::Batch))
                {
                    batch.push(next);
                }
                self.forward(batch)?;
            }
            _ => self.forward(vec![request])?,
        }
        Ok(())
    }

    /// Connects to the primary of `mode`, unless it is connected there.
    fn connect(&mut self, mode: Mode) -> Result<(), End> {
        if self.upstream.as_ref().is_some_and(|upstream| upstream.is_new == mode.is_new_primary()) {
            return Ok(());
        }
        let unavailable = |why| format!("ERR the migration proxy cannot use its primary: {why}");
        let mut connection = self.proxy.primary(mode).connect_anonymously().map_err(unavailable)?;
        self.proxy.register(mode, &connection);
        for command in self.settings.commands() {
            if let Value::Error(why) = connection.call(&command).map_err(unavailable)? {
                return Err(unavailable(why));
            }
        }
        connection.remove_read_timeout().map_err(unavailable)?;
        self.upstream = Some(Upstream { connection, is_new: mode.is_new_primary() });
        self.settings.has_lost_watch = self.settings.is_watching;
        for (prefix, names) in SUBSCRIPTION_KINDS.iter().zip(self.settings.subscriptions.clone()) {
            for name in names {
                self.server().push(&[format!("{prefix}subscribe").into_bytes(), name]);
                if let (Value::Error(why), _) = self.reply()? {
                    return Err(unavailable(why));
                }
            }
        }
        Ok(())
    }

    /// Prepares requests for the primary, and locks their keys. The mode stays until the guards drop.
    fn begin(&mut self, requests: &mut [Request]) -> Result<(Mode, [Option<Guard<'a>>; 2]), End> {
        let proxy = self.proxy;
        // Connecting can be slow, so it normally happens outside the gate.
        self.connect(self.mode())?;
        let gate = proxy.gate.acquire(Claim::default());
        let (mode, mut claim) = (self.mode(), Claim::default());
        self.connect(mode)?;
        for request in requests {
            if request.name().starts_with("eval") || request.name().starts_with("script|") {
                lock(&proxy.scripts).resolve(request);
            }
            match request.access {
                _ if !mode.mirrors() => continue,
                Access::Read if mode == Mode::Shadow => claim.reads.extend(request.key_hashes()),
                Access::None | Access::Read => {}
                Access::Write | Access::Unknown => claim.writes.extend(request.key_hashes()),
                Access::WriteAny => claim.is_exclusive = true,
            }
            request.make_trim_exact();
        }
        let needs_keys = claim.is_exclusive || !claim.reads.is_empty() || !claim.writes.is_empty();
        Ok((mode, [needs_keys.then(|| proxy.keys.acquire(claim)), Some(gate)]))
    }

    /// Reads one frame from the primary. It forwards a message. It returns a reply, with its bytes.
    fn receive(&mut self) -> Result<Option<(Value, Vec<u8>)>, End> {
        let is_restricted = self.is_subscribed() && !self.settings.is_resp3;
        let connection = &mut self.upstream.as_mut().expect("it has connected").connection;
        let (value, bytes) = connection.reply_with_bytes().map_err(lost)?;
        if let Value::Array(parts) = &value
            && (bytes[0] == b'>' || is_restricted)
            && parts.first().and_then(Value::text).is_some_and(|kind| kind.ends_with("message"))
        {
            self.output.extend_from_slice(bytes);
            return Ok(None);
        }
        Ok(Some((value, bytes.to_vec())))
    }

    fn reply(&mut self) -> Result<(Value, Vec<u8>), End> {
        loop {
            if let Some(reply) = self.receive()? {
                return Ok(reply);
            }
        }
    }

    /// Tells the mirror that these requests may have run.
    fn doubt(&self, mode: Mode, requests: &[Request]) {
        if mode.mirrors() {
            let mut db = self.settings.db;
            self.proxy.mirror.submit(requests.iter().map(|request| {
                if request.name() == "select" {
                    db = parse(&request.words[1]).unwrap_or(db);
                }
                request.uncertain_effect(db)
            }));
        }
    }

    /// Notes the replies to requests that ran atomically, and queues their effects.
    fn finish(&mut self, mode: Mode, requests: &[Request], replies: &[Value]) {
        let mut effects = Vec::new();
        for (request, reply) in requests.iter().zip(replies) {
            if mode.mirrors() {
                effects.push(request.effect(self.settings.db, reply, mode == Mode::Shadow));
            }
            if !matches!(reply, Value::Error(_)) {
                self.settings.note(request);
            }
        }
        self.proxy.mirror.submit(effects);
    }

    fn forward(&mut self, mut batch: Vec<Request>) -> Result<(), End> {
        let (mode, _guards) = self.begin(&mut batch)?;
        batch.iter().for_each(|request| self.server().push(&request.words));
        for index in 0..batch.len() {
            let (reply, bytes) = self.reply().inspect_err(|_| self.doubt(mode, &batch[index..]))?;
            self.finish(mode, &batch[index..=index], &[reply]);
            self.output.extend_from_slice(&bytes);
        }
        Ok(())
    }

    /// Handles a request after MULTI.
    fn queue(&mut self, request: Request) -> Result<(), End> {
        let mut transaction = self.transaction.take().expect("MULTI came first");
        match request.name() {
            "exec" => return self.exec(transaction),
            "discard" => return self.end_watch(b"+OK\r\n"),
            "multi" => self.error("ERR MULTI calls can not be nested"),
            "watch" => self.error("ERR WATCH inside MULTI is not allowed"),
            _ if matches!(route(&request), Route::Subscription(_)) => {
                transaction.is_aborted = true;
                self.error("ERR Command not allowed inside a transaction");
            }
            _ if transaction.bytes + request.bytes() > HELD_BYTES_MAX => {
                transaction.is_aborted = true;
                self.error("TOOLONG the migration proxy limits a transaction to 64 MiB");
            }
            _ => {
                transaction.bytes += request.bytes();
                transaction.requests.push(request);
                self.output.extend_from_slice(b"+QUEUED\r\n");
            }
        }
        self.transaction = Some(transaction);
        Ok(())
    }

    /// Ends a transaction that does not run.
    fn end_watch(&mut self, reply: &[u8]) -> Result<(), End> {
        if std::mem::take(&mut self.settings.is_watching) && self.upstream.is_some() {
            self.server().push(&["UNWATCH"]);
            self.reply()?;
        }
        self.settings.has_lost_watch = false;
        self.output.extend_from_slice(reply);
        Ok(())
    }

    fn exec(&mut self, Transaction { mut requests, is_aborted, .. }: Transaction) -> Result<(), End> {
        if is_aborted {
            return self.end_watch(b"-EXECABORT Transaction discarded because of previous errors.\r\n");
        }
        let (mode, _guards) = self.begin(&mut requests)?;
        if self.settings.has_lost_watch {
            return self.end_watch(self.null_array());
        }
        let (reply, bytes) = self.transact(mode, &requests)?;
        self.settings.is_watching = false;
        self.finish(mode, &requests, &elements(reply));
        self.output.extend_from_slice(&bytes);
        Ok(())
    }

    fn null_array(&self) -> &'static [u8] {
        if self.settings.is_resp3 { b"_\r\n" } else { b"*-1\r\n" }
    }

    /// Runs requests inside MULTI. Returns the reply of EXEC, or the first error before it.
    fn transact(&mut self, mode: Mode, requests: &[Request]) -> Result<(Value, Vec<u8>), End> {
        // If MULTI were refused, pipelined requests would run outside a transaction.
        self.server().push(&["MULTI"]);
        let opened = self.reply()?;
        if matches!(opened.0, Value::Error(_)) {
            return Ok(opened);
        }
        requests.iter().for_each(|request| self.server().push(&request.words));
        self.server().push(&["EXEC"]);
        let mut refusal = None;
        for _ in requests {
            let reply = self.reply().inspect_err(|_| self.doubt(mode, requests))?;
            refusal = refusal.or(Some(reply).filter(|(reply, _)| matches!(reply, Value::Error(_))));
        }
        let reply = self.reply().inspect_err(|_| self.doubt(mode, requests))?;
        if error_code(&reply.0) == "UNKNOWN" {
            self.doubt(mode, requests);
        }
        Ok(refusal.filter(|_| matches!(reply.0, Value::Error(_))).unwrap_or(reply))
    }

    /// Repeats a blocking command inside MULTI, where it does not block, until it has a result.
    fn block(&mut self, request: Request, timeout_ms: u64) -> Result<(), End> {
        let (started, mut interval, mut requests) = (Instant::now(), Duration::from_millis(1), [request]);
        self.connect(self.mode())?;
        for (key, id) in requests[0].open_stream_ids() {
            self.server().push(&[&b"XREVRANGE"[..], &requests[0].words[key], b"+", b"-", b"COUNT", b"1"]);
            let (reply, bytes) = self.reply()?;
            if matches!(reply, Value::Error(_)) {
                self.output.extend_from_slice(&bytes);
                return Ok(());
            }
            let last_id = elements(reply).pop().and_then(|entry| strings(entry).pop());
            requests[0].words[id] = last_id.unwrap_or_else(|| b"0-0".to_vec());
        }
        for attempt in 0_u64.. {
            let (mode, guards) = self.begin(&mut requests)?;
            let (reply, bytes) = self.transact(mode, &requests)?;
            // EXEC has ended any watch, so the client's own transaction must not commit.
            self.settings.has_lost_watch = self.settings.is_watching;
            let replies = match reply {
                Value::Error(_) => {
                    self.output.extend_from_slice(&bytes);
                    break;
                }
                reply => elements(reply),
            };
            let has_result = replies.first().is_some_and(|reply| *reply != Value::Bulk(None));
            // An XREADGROUP without a result still creates its consumer.
            if has_result || (attempt == 0 && requests[0].name() == "xreadgroup") {
                self.finish(mode, &requests, &replies);
            }
            drop(guards);
            if has_result {
                self.output.extend_from_slice(&bytes[b"*1\r\n".len()..]);
                break;
            }
            if timeout_ms > 0 && started.elapsed() >= Duration::from_millis(timeout_ms) {
                self.output.extend_from_slice(self.null_array());
                break;
            }
            self.flush()?;
            // This notices a client that has left, which must not take an element.
            if wait_readable([self.client.as_fd()], interval)[0] {
                self.read()?;
            }
            interval = (2 * interval).min(ATTEMPT_INTERVAL_MAX);
        }
        Ok(())
    }

    /// Forwards a command that subscribes or unsubscribes, and each of its confirmations.
    fn subscribe(&mut self, kind: usize, request: &Request) -> Result<(), End> {
        self.connect(self.mode())?;
        self.server().push(&request.words);
        let named = request.words.len() - 1;
        for _ in 0..if named > 0 { named } else { self.settings.subscriptions[kind].len().max(1) } {
            let (reply, bytes) = self.reply()?;
            self.output.extend_from_slice(&bytes);
            if matches!(reply, Value::Error(_)) {
                break;
            }
            let names = &mut self.settings.subscriptions[kind];
            match strings(reply).into_iter().nth(1) {
                Some(name) if request.name().ends_with("unsubscribe") => drop(names.remove(&name)),
                name => names.extend(name),
            }
        }
        Ok(())
    }
}

impl Settings {
    fn is_subscribed(&self) -> bool {
        self.subscriptions.iter().any(|names| !names.is_empty())
    }

    /// Records the effect of a successful request on the connection.
    fn note(&mut self, request: &Request) {
        let words = &request.words;
        match request.name() {
            "auth" => self.login = Some(words.clone()),
            "select" => self.db = parse(&words[1]).unwrap_or(self.db),
            "client|setname" => self.name = Some(words[2].clone()),
            "watch" => self.is_watching = true,
            "unwatch" => (self.is_watching, self.has_lost_watch) = (false, false),
            "hello" if words.len() > 1 => {
                self.is_resp3 = words[1] == b"3";
                let mut options = &words[2..];
                loop {
                    options = match options {
                        [option, user, password, rest @ ..] if is(option, "AUTH") => {
                            self.login = Some(command(&[b"AUTH", user, password]));
                            rest
                        }
                        [_, name, rest @ ..] => {
                            self.name = Some(name.clone());
                            rest
                        }
                        _ => break,
                    };
                }
            }
            _ => {}
        }
    }

    /// The commands that give a new connection this state, apart from subscriptions.
    fn commands(&self) -> Vec<Command> {
        let hello = self.is_resp3.then(|| command(&[b"HELLO", b"3"]));
        let name = self.name.as_ref().map(|name| command(&[b"CLIENT", b"SETNAME", name]));
        let select = (self.db != 0).then(|| command(&[b"SELECT", self.db.to_string().as_bytes()]));
        [self.login.clone(), hello, name, select].into_iter().flatten().collect()
    }
}

/// How a session handles a request.
enum Route {
    /// It can share a pipeline with its neighbors.
    Batch,
    /// It changes how later replies are read, or it waits and so must hold no keys.
    Alone,
    Multi,
    /// With its timeout in milliseconds.
    Blocking(u64),
    /// With its index in [`SUBSCRIPTION_KINDS`].
    Subscription(usize),
    Reset,
    Quit,
    /// A browser is talking to the port, and its body must not run as commands.
    Http,
    Refused,
}

fn route(request: &Request) -> Route {
    let is_any = |names: &[&str]| names.iter().any(|name| is(&request.words[0], name));
    match request.name() {
        "multi" => Route::Multi,
        "hello" | "wait" => Route::Alone,
        "reset" => Route::Reset,
        "quit" => Route::Quit,
        "subscribe" | "unsubscribe" => Route::Subscription(0),
        "psubscribe" | "punsubscribe" => Route::Subscription(1),
        "ssubscribe" | "sunsubscribe" => Route::Subscription(2),
        // These change the replies on the connection, or the data, in ways that the proxy cannot follow.
        "monitor" | "client|reply" | "client|tracking" | "script|debug" | "replicaof" | "slaveof" => {
            Route::Refused
        }
        "" if is_any(&["SYNC", "PSYNC", "REPLCONF", "MIGRATE"]) => Route::Refused,
        "" if is_any(&["POST", "Host:"]) => Route::Http,
        _ => request.block_ms().map_or(Route::Batch, Route::Blocking),
    }
}
