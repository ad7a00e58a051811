//! A blocking connection to a server.
//!
//! Unlike [`crate::client::Client`], it reads RESP3, exposes the bytes of replies, and can be polled.
#![expect(clippy::disallowed_types, reason = "a client has sockets of its own")]

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::time::Duration;

use pinion_bench::tls::Dialer;
use pinion_protocol::resp::Protocol;
use pinion_protocol::resp::reply::{Framer, Value};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustls::StreamOwned;

use super::text;
use crate::login::Login;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A server that sends nothing for this long has failed.
const TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 16 << 10;
/// The longest line of the replication handshake, and the largest buffer that an idle connection keeps.
const LINE_BYTES_MAX: usize = 1 << 20;
/// The DUMP of a collection is one string, which can far exceed the largest string value.
const BULK_BYTES_MAX: usize = 64 << 30;
/// A refused request is repeated this many times, with pauses that add up to about 30 seconds.
pub const RETRIES: u32 = 36;

/// Waits before the next attempt.
pub fn back_off(attempt: u32) {
    std::thread::sleep(Duration::from_millis((10_u64 << attempt.min(7)).min(1000)));
}

/// Whether the server did not run the request, and may accept it later.
pub fn is_temporary(reply: &Value) -> bool {
    ["TRYAGAIN", "OVERLOADED", "CLUSTERDOWN", "LOADING", "BUSY"].contains(&error_code(reply))
}

/// The first word of an error, or an empty string for any other reply.
pub fn error_code(reply: &Value) -> &str {
    match reply {
        Value::Error(text) => text.split(' ').next().unwrap_or_default(),
        _ => "",
    }
}

/// Waits until one of the sockets is readable or closed. Returns which are.
pub fn wait_readable<const N: usize>(sockets: [BorrowedFd<'_>; N], timeout: Duration) -> [bool; N] {
    let mut polled = sockets.map(|socket| PollFd::from_borrowed_fd(socket, PollFlags::IN));
    // After an interruption, no socket is marked as ready.
    let _ = poll(&mut polled, Timespec::try_from(timeout).ok().as_ref());
    polled.map(|socket| !socket.revents().is_empty())
}

/// The address of a server, with the credentials for it.
#[derive(Clone)]
pub struct Endpoint {
    pub address: String,
    dialer: Option<Dialer>,
    auth: Option<Vec<u8>>,
    /// The prefix of the flags for this server, for messages.
    flags: &'static str,
}

impl Endpoint {
    pub fn new(address: &str, login: &Login, flags: &'static str) -> Result<Self, String> {
        if address.contains("://") {
            // The URL may contain a password, so the message does not repeat it.
            return Err(format!("an address is HOST:PORT or unix:PATH, not a URL. Use {flags}password"));
        }
        let dialer = login.tls.dialer(address).map_err(|why| why.replace("--", flags))?;
        Ok(Self { address: address.to_owned(), dialer, auth: login.request(), flags })
    }

    /// Connects and logs in.
    pub fn connect(&self) -> Result<Connection, String> {
        let (mut connection, flags) = (self.connect_anonymously()?, self.flags);
        match &self.auth {
            Some(auth) => connection.output.extend_from_slice(auth),
            None => connection.push(&[b"PING"]),
        }
        let reply = connection.reply();
        match reply.map_err(|why| format!("{why}. If the server expects TLS, pass {flags}cacert"))? {
            Value::Error(why) if self.auth.is_some() || why.starts_with("NOAUTH") => {
                Err(format!("{}: {why} Check {flags}user and {flags}password", self.address))
            }
            _ => Ok(connection),
        }
    }

    /// Connects without logging in.
    pub fn connect_anonymously(&self) -> Result<Connection, String> {
        let (stream, socket) = self.dial().map_err(|error| {
            let why = pinion_protocol::tls::describe_io(&error);
            let why = why.unwrap_or_else(|| format!("{error}. Check that the server is running there"));
            format!("cannot connect to {}: {why}", self.address)
        })?;
        let (address, input, output) = (self.address.clone(), Vec::new(), Vec::new());
        Ok(Connection { address, stream, socket: Arc::new(socket), input, taken: 0, output, db: 0 })
    }

    fn dial(&self) -> io::Result<(Box<dyn Stream>, OwnedFd)> {
        let with_timeouts = |socket: BorrowedFd<'_>| {
            set_socket_timeout(socket, Timeout::Recv, Some(TIMEOUT))?;
            set_socket_timeout(socket, Timeout::Send, Some(TIMEOUT))?;
            socket.try_clone_to_owned()
        };
        if let Some(path) = self.address.strip_prefix("unix:") {
            let stream = UnixStream::connect(path)?;
            return with_timeouts(stream.as_fd()).map(|socket| (Box::new(stream) as _, socket));
        }
        let mut stream = Err(io::Error::other("the name has no address"));
        for address in self.address.to_socket_addrs()? {
            stream = stream.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
        }
        let stream = stream?;
        stream.set_nodelay(true)?;
        rustix::net::sockopt::set_socket_keepalive(&stream, true)?;
        let socket = with_timeouts(stream.as_fd())?;
        let Some(dialer) = &self.dialer else { return Ok((Box::new(stream), socket)) };
        let mut stream = StreamOwned::new(dialer.begin()?, stream);
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        Ok((Box::new(stream), socket))
    }
}

trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// One connection. Requests are buffered until a reply is needed. After an error it is unusable.
pub struct Connection {
    pub address: String,
    stream: Box<dyn Stream>,
    socket: Arc<OwnedFd>,
    input: Vec<u8>,
    /// The bytes of `input` that have been consumed.
    taken: usize,
    output: Vec<u8>,
    /// The selected database.
    pub db: u32,
}

impl Connection {
    pub fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// A handle with which another thread can shut the socket down.
    pub fn handle(&self) -> Weak<OwnedFd> {
        Arc::downgrade(&self.socket)
    }

    /// Lets a read wait without limit. A blocked client of the proxy has its own timeout.
    pub fn remove_read_timeout(&self) -> Result<(), String> {
        set_socket_timeout(&self.socket, Timeout::Recv, None).map_err(|error| self.failed(&error.into()))
    }

    pub fn push(&mut self, command: &[impl AsRef<[u8]>]) {
        let _ = write!(self.output, "*{}\r\n", command.len());
        for argument in command.iter().map(AsRef::as_ref) {
            let _ = write!(self.output, "${}\r\n", argument.len());
            self.output.extend_from_slice(argument);
            self.output.extend_from_slice(b"\r\n");
        }
    }

    pub fn flush(&mut self) -> Result<(), String> {
        let sent = self.stream.write_all(&self.output).and_then(|()| self.stream.flush());
        self.output.clear();
        self.output.shrink_to(LINE_BYTES_MAX);
        sent.map_err(|error| self.failed(&error))
    }

    /// Sends one command, and repeats it while it is refused temporarily.
    pub fn call(&mut self, command: &[impl AsRef<[u8]>]) -> Result<Value, String> {
        let mut attempt = 0;
        loop {
            self.push(command);
            let reply = self.reply()?;
            if !is_temporary(&reply) || attempt == RETRIES {
                return Ok(reply);
            }
            back_off(attempt);
            attempt += 1;
        }
    }

    /// Like [`Connection::call`], but an error reply is an error.
    pub fn demand(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        match self.call(command)? {
            Value::Error(why) => {
                Err(format!("{} refused {}: {why}", self.address, command[0].escape_ascii()))
            }
            reply => Ok(reply),
        }
    }

    /// Selects a database. Returns whether the server has it.
    pub fn try_select(&mut self, db: u32) -> Result<bool, String> {
        if self.db != db {
            match self.call(&[b"SELECT".as_slice(), &text(db)])? {
                Value::Error(why) if why.contains("out of range") => return Ok(false),
                Value::Error(why) => return Err(format!("{} refused SELECT {db}: {why}", self.address)),
                _ => self.db = db,
            }
        }
        Ok(true)
    }

    pub fn select(&mut self, db: u32) -> Result<(), String> {
        if self.try_select(db)? {
            return Ok(());
        }
        Err(format!(
            "{} has no database {db}. Set `databases` to at least {}",
            self.address,
            u64::from(db) + 1
        ))
    }

    /// A field of a section of INFO.
    pub fn info(&mut self, section: &str, field: &str) -> Result<Option<String>, String> {
        let info = self.demand(&[b"INFO", section.as_bytes()])?.text().unwrap_or_default();
        Ok(info.lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.to_owned())))
    }

    /// The next reply, with RESP3 types converted to their RESP2 forms.
    pub fn reply(&mut self) -> Result<Value, String> {
        Ok(self.reply_with_bytes()?.0)
    }

    /// The next reply, and the bytes that it consists of.
    pub fn reply_with_bytes(&mut self) -> Result<(Value, &[u8]), String> {
        self.prepare()?;
        let mut framer = Framer::with_bulk_limit(Protocol::Resp3, BULK_BYTES_MAX);
        let (start, mut scanned) = (self.taken, self.taken);
        self.taken = loop {
            match framer.advance(&self.input[scanned..]) {
                Ok(Some(len)) => break scanned + len,
                Ok(None) => scanned = self.input.len(),
                Err(_) => return Err(format!("{} does not speak the Redis protocol", self.address)),
            }
            self.fill()?;
        };
        let bytes = &self.input[start..self.taken];
        Ok((Value::take(&mut { bytes }, &Value::Bulk(None)), bytes))
    }

    /// The next line, without its end.
    pub fn line(&mut self) -> Result<Vec<u8>, String> {
        self.prepare()?;
        loop {
            let rest = &self.input[self.taken..];
            if let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                self.taken += end + 1;
                return Ok(rest[..end].strip_suffix(b"\r").unwrap_or(&rest[..end]).to_vec());
            }
            if rest.len() > LINE_BYTES_MAX {
                return Err(format!("{} does not speak the Redis protocol", self.address));
            }
            self.fill()?;
        }
    }

    /// Between 1 and `most` bytes.
    pub fn bytes(&mut self, most: usize) -> Result<&[u8], String> {
        self.prepare()?;
        if self.taken == self.input.len() {
            self.fill()?;
        }
        let start = self.taken;
        self.taken += most.min(self.input.len() - start);
        Ok(&self.input[start..self.taken])
    }

    /// Returns the last bytes that [`Connection::bytes`] gave to the input.
    pub fn unread(&mut self, len: usize) {
        self.taken -= len;
    }

    /// Whether input has arrived. It does not wait.
    pub fn has_input(&mut self) -> Result<bool, String> {
        if self.taken < self.input.len() {
            return Ok(true);
        }
        self.prepare()?;
        // A readable socket may hold only TLS records without data, and TLS may hold unread data.
        let set_nonblocking = |this: &Self, value| {
            rustix::io::ioctl_fionbio(&this.socket, value).map_err(|error| this.failed(&error.into()))
        };
        set_nonblocking(self, true)?;
        let read = self.read();
        set_nonblocking(self, false)?;
        match read {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            read => read.map(|()| true).map_err(|error| self.failed(&error)),
        }
    }

    /// Sends the buffered requests, and drops consumed input.
    fn prepare(&mut self) -> Result<(), String> {
        if self.taken >= self.input.len() / 2 {
            self.input.drain(..std::mem::take(&mut self.taken));
            self.input.shrink_to(LINE_BYTES_MAX);
        }
        if self.output.is_empty() { Ok(()) } else { self.flush() }
    }

    fn fill(&mut self) -> Result<(), String> {
        self.read().map_err(|error| self.failed(&error))
    }

    fn read(&mut self) -> io::Result<()> {
        let mut buffer = [0; READ_BYTES];
        let len = loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read?,
            }
        };
        self.input.extend_from_slice(&buffer[..len]);
        Ok(())
    }

    fn failed(&self, error: &io::Error) -> String {
        let why = pinion_protocol::tls::describe_io(error).unwrap_or_else(|| match error.kind() {
            io::ErrorKind::UnexpectedEof => "the server closed the connection".to_owned(),
            io::ErrorKind::WouldBlock => format!("no response for {} seconds", TIMEOUT.as_secs()),
            _ => error.to_string(),
        });
        format!("{}: {why}", self.address)
    }
}

/// The elements of an array. Any other reply has none.
pub fn elements(reply: Value) -> Vec<Value> {
    if let Value::Array(values) = reply { values } else { Vec::new() }
}

/// The strings in an array.
pub fn strings(reply: Value) -> Vec<Vec<u8>> {
    let string = |value| if let Value::Bulk(bytes) = value { bytes } else { None };
    elements(reply).into_iter().filter_map(string).collect()
}
