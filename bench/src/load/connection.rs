//! One connection of the load: requests out, replies counted in order.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustls::StreamOwned;

use super::LoadError;
use super::cluster::Scans;
use super::mix::{Choice, Mix};
use super::options::RELAX_ORDER;
use super::options::Target;
use super::reply::{Reply, next_reply};
use super::secure::Secure;
use super::tally::Tally;
use super::timing::Timer;

/// Bytes read from the socket at once.
const READ_BYTES: usize = 256 << 10;
/// How long a server may take to answer the greeting.
const GREETING_MAX: Duration = Duration::from_secs(10);
/// A reply is never longer: a server that says more has lost the thread.
const REPLY_BYTES_MAX: usize = 1 << 30;
/// A request that was sent on so often goes in a circle.
const HOPS_MAX: u8 = 16;

/// Nanoseconds since the load began.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    /// One that shows 0.
    #[must_use]
    pub fn new() -> Self {
        Self(Instant::now())
    }

    /// What it shows.
    #[inline]
    #[must_use]
    pub fn now(&self) -> u64 {
        self.0.elapsed().as_nanos() as u64
    }
}

/// A choice on its way.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    /// What was chosen.
    pub choice: Choice,
    /// Its latency counts from then.
    pub since: u64,
    /// How often another node was named for it.
    pub hops: u8,
}

/// A choice that was sent and not wholly answered.
#[derive(Clone, Copy, Debug)]
struct Pending {
    sent: Sent,
    /// When a timed connection first offered it to the socket; 0 before that.
    written: u64,
    replies: u8,
    nil: bool,
    failed: bool,
}

/// Where a node of a cluster sends its clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirection {
    /// This once, while the slot moves; else for good.
    pub once: bool,
    /// The slot.
    pub slot: u16,
    /// `HOST:PORT`; the host may be missing when it is the same.
    pub to: String,
}

impl Redirection {
    fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let mut words = text.split(' ');
        let once = match words.next()? {
            "MOVED" => false,
            "ASK" => true,
            _ => return None,
        };
        Some(Self { once, slot: words.next()?.parse().ok()?, to: words.next()?.to_owned() })
    }
}

/// What a receipt needs beside the connection, shared by all of a thread.
pub struct Receipt<'a> {
    /// Tells when replies came.
    pub clock: &'a Clock,
    /// Bytes that were read.
    pub input: &'a mut Vec<u8>,
    /// What became of operations.
    pub tally: &'a mut Tally,
    /// Scans whose keys are asked for one by one.
    pub scans: &'a mut Scans,
    /// Choices that other nodes have to carry out; `None` when redirections are errors.
    pub redirected: Option<&'a mut Vec<(Sent, Redirection)>>,
}

/// A connection with its unsent bytes and its unanswered choices.
pub struct Connection {
    socket: OwnedFd,
    secure: Option<Box<Secure>>,
    timer: Option<Box<Timer>>,
    out: Vec<u8>,
    written: usize,
    pending: VecDeque<Pending>,
    /// The beginning of a reply whose end has not come.
    rest: Vec<u8>,
    /// Where the choice that is answered next has to go, when one of its replies said so.
    redirection: Option<Redirection>,
}

impl Connection {
    /// Connects, without Nagle's delay, says `greeting` (whole requests), and reads and writes without blocking then.
    pub fn open(target: &Target, greeting: &[Vec<u8>]) -> Result<Self, LoadError> {
        let failed = |e| LoadError::Connection(format!("connecting to {target}"), e);
        let connect = |address: &SocketAddr| {
            let socket = TcpStream::connect(address)?;
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(GREETING_MAX))?;
            Ok(socket)
        };
        let mut secure = None;
        let socket = match target {
            Target::Tcp(address) => {
                let mut socket = connect(address).map_err(failed)?;
                greet(&mut socket, greeting)?;
                socket.set_nonblocking(true).map_err(failed)?;
                socket.into()
            }
            Target::Tls(address, dialer) => {
                let socket = connect(address).map_err(failed)?;
                let mut stream = StreamOwned::new(dialer.begin().map_err(failed)?, socket);
                while stream.conn.is_handshaking() {
                    stream.conn.complete_io(&mut stream.sock).map_err(failed)?;
                }
                greet(&mut stream, greeting)?;
                let (session, socket) = stream.into_parts();
                socket.set_nonblocking(true).map_err(failed)?;
                let own = socket.try_clone().map_err(failed)?;
                secure = Some(Box::new(Secure::new(session, own)));
                socket.into()
            }
            Target::Unix(path) => {
                let mut socket = UnixStream::connect(path).map_err(failed)?;
                socket.set_read_timeout(Some(GREETING_MAX)).map_err(failed)?;
                greet(&mut socket, greeting)?;
                socket.set_nonblocking(true).map_err(failed)?;
                socket.into()
            }
        };
        Ok(Self {
            socket,
            secure,
            timer: None,
            out: Vec::new(),
            written: 0,
            pending: VecDeque::new(),
            rest: Vec::new(),
            redirection: None,
        })
    }

    /// From now on, offers every operation to the tally's list of the slowest.
    pub fn time(&mut self, clock: Clock) -> io::Result<()> {
        self.timer = Some(Box::new(Timer::new(&self.socket, clock)?));
        Ok(())
    }

    /// The socket, to be waited for.
    pub fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Choices without all of their replies.
    pub fn waiting(&self) -> usize {
        self.pending.len()
    }

    /// Whether bytes wait to be written.
    pub fn has_output(&self) -> bool {
        self.written < self.out.len() || self.secure.as_ref().is_some_and(|secure| secure.has_output())
    }

    /// Adds a choice, with leave to carry it out although the slot is not the node's if `asking`.
    #[inline]
    pub fn push(&mut self, sent: Sent, asking: bool, mix: &Mix, values: &[u8]) {
        let replies = mix.write(sent.choice, asking, values, &mut self.out);
        self.pending.push_back(Pending { sent, written: 0, replies, nil: false, failed: false });
    }

    /// Writes what the socket takes. What it does not take waits for the next reply.
    pub fn write(&mut self) -> io::Result<()> {
        if let Some(secure) = &mut self.secure {
            return secure.write(&mut self.out);
        }
        if let Some(timer) = &self.timer {
            let now = timer.clock.now();
            self.pending.iter_mut().rev().take_while(|it| it.written == 0).for_each(|it| it.written = now);
        }
        while self.written < self.out.len() {
            match send(&self.socket, &self.out[self.written..], SendFlags::NOSIGNAL) {
                Ok(bytes) => self.written += bytes,
                Err(rustix::io::Errno::AGAIN) => return Ok(()),
                Err(e) => return Err(e.into()),
            }
        }
        self.out.clear();
        self.written = 0;
        Ok(())
    }

    /// Reads once and counts what was answered; answers when that was.
    pub fn receive(&mut self, receipt: Receipt<'_>) -> Result<u64, LoadError> {
        let Receipt { clock, input, tally, scans, redirected } = receipt;
        // All replies are read into one place, which stays in the cache; but one that came in part is completed where its
        // beginning lies.
        let mut rest = std::mem::take(&mut self.rest);
        let now;
        if rest.is_empty() {
            input.clear();
            self.read(input)?;
            // One look at the clock for all that came at once.
            now = clock.now();
            let at = self.count(input, now, (tally, scans), redirected)?;
            rest.extend_from_slice(&input[at..]);
        } else {
            self.read(&mut rest)?;
            now = clock.now();
            let at = self.count(&rest, now, (tally, scans), redirected)?;
            rest.drain(..at);
        }
        self.rest = rest;
        if self.has_output() {
            self.write().map_err(|e| LoadError::Connection("sending requests".into(), e))?;
        }
        Ok(now)
    }

    /// Counts the whole replies in `bytes` and tells where they end.
    fn count(
        &mut self,
        bytes: &[u8],
        now: u64,
        (tally, scans): (&mut Tally, &mut Scans),
        mut redirected: Option<&mut Vec<(Sent, Redirection)>>,
    ) -> Result<usize, LoadError> {
        let mut at = 0;
        while at < bytes.len() {
            let Some((reply, length)) = next_reply(&bytes[at..])? else { break };
            at += length;
            if reply == Reply::Push {
                continue;
            }
            let pending = self.pending.front_mut();
            let pending = pending.ok_or_else(|| LoadError::Protocol("nobody asked for it".into()))?;
            pending.replies -= 1;
            match reply {
                Reply::Good | Reply::Push => {}
                Reply::Nil => pending.nil = true,
                Reply::Error(text) if !pending.failed => {
                    if redirected.is_some() && pending.sent.hops < HOPS_MAX && self.redirection.is_none() {
                        self.redirection = Redirection::parse(text);
                    }
                    if self.redirection.is_none() {
                        pending.failed = true;
                        let scan = pending.sent.choice.scan;
                        if scan == 0 || scans.fail(scan) {
                            tally.failed(text);
                        }
                    }
                }
                Reply::Error(_) => {}
            }
            if pending.replies > 0 {
                continue;
            }
            let Pending { sent, written, nil, failed, .. } = *pending;
            self.pending.pop_front();
            if let Some(timer) = &self.timer {
                tally.slowest.offer(timer.finish(sent, written, now));
            }
            match (self.redirection.take(), &mut redirected) {
                (Some(redirection), Some(redirected)) if !failed => {
                    tally.redirected(redirection.once);
                    redirected.push((Sent { hops: sent.hops + 1, ..sent }, redirection));
                }
                _ if sent.choice.scan != 0 => {
                    if let Some(since) = scans.answer(sent.choice.scan, sent.since) {
                        // As with an MGET, keys that are not there are none of its business.
                        tally.done(now.saturating_sub(since), false);
                    }
                }
                _ if failed => {}
                _ => tally.done(now.saturating_sub(sent.since), nil),
            }
        }
        Ok(at)
    }

    /// Reads once, behind what is there.
    fn read(&mut self, bytes: &mut Vec<u8>) -> Result<(), LoadError> {
        if bytes.len() >= REPLY_BYTES_MAX {
            return Err(LoadError::Protocol(format!("it is longer than {REPLY_BYTES_MAX} bytes")));
        }
        let failed = |e: io::Error| LoadError::Connection("reading replies".into(), e);
        if let Some(secure) = &mut self.secure {
            return secure.read(bytes).map_err(failed);
        }
        bytes.reserve(READ_BYTES);
        let read = match &mut self.timer {
            Some(timer) => timer.read(&self.socket, bytes),
            None => recv(&self.socket, spare_capacity(bytes), RecvFlags::empty())
                .map(|(read, _)| read)
                .map_err(Into::into),
        };
        match read {
            Ok(0) => Err(failed(io::ErrorKind::UnexpectedEof.into())),
            Err(e) if e.kind() != io::ErrorKind::WouldBlock => Err(failed(e)),
            _ => Ok(()),
        }
    }
}

/// Sends each request and waits for its reply, which must not be an error.
pub fn greet(socket: &mut (impl Read + Write), greeting: &[Vec<u8>]) -> Result<(), LoadError> {
    let failed = |e| LoadError::Connection("logging in".into(), e);
    for request in greeting {
        socket.write_all(request).map_err(failed)?;
        let (mut input, mut byte) = (Vec::new(), [0]);
        loop {
            socket.read_exact(&mut byte).map_err(failed)?;
            input.push(byte[0]);
            match next_reply(&input) {
                Ok(None) => {}
                Ok(Some((Reply::Error(text), _))) if request != RELAX_ORDER => {
                    let text = String::from_utf8_lossy(text);
                    return Err(LoadError::Options(format!(
                        "the server refused the login: {text}; check --user, --password and --resp"
                    )));
                }
                Ok(Some(_)) => break,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirections_are_read() {
        let moved = Redirection { once: false, slot: 3999, to: "127.0.0.1:6381".into() };
        assert_eq!(Redirection::parse(b"MOVED 3999 127.0.0.1:6381"), Some(moved));
        assert_eq!(Redirection::parse(b"ASK 0 :7").map(|r| (r.once, r.to)), Some((true, ":7".into())));
        for text in [&b"MOVED"[..], b"MOVED x y", b"ERR 1 a:2", b"\xff"] {
            assert_eq!(Redirection::parse(text), None);
        }
    }
}
