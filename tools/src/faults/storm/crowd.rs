//! Drives many clients on one thread, tracks their requests and checks the replies.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rustix::event::{Timespec, epoll};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

use crate::login::Login;

/// Clients that connect from one address of loopback: a pair of addresses has some 28,000 ports.
const CLIENTS_PER_SOURCE: usize = 16_384;
/// The first of these addresses, how many a process has, and how many processes have different ones.
const FIRST_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 0);
const SOURCES_PER_PROCESS: u32 = 256;
const PROCESSES: u32 = 0xF000;
/// Bytes that are read at once.
const READ_BYTES: usize = 64 << 10;
/// Bytes of the values that good clients write.
const VALUE_BYTES: usize = 64;
/// Bytes of the value that silent clients ask for.
pub const LARGE_BYTES: usize = 256 << 10;
/// How often a silent client asks for it.
const LARGE_REQUESTS: usize = 64;
/// The key of that value.
pub const LARGE_KEY: &str = "pinionctl:storm:large";
/// What a slow client sends, byte by byte.
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// What a client is like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It asks by a schedule and checks every answer.
    Good,
    /// It asks when it comes and when it goes.
    Idle,
    /// It asks for much and never reads.
    Silent,
    /// It sends one byte at a time.
    Slow,
}

/// The answer to one request.
enum Expected {
    Line(&'static [u8]),
    /// That the value with this number was written.
    Written(u64),
    /// The value that was written last.
    Value,
}

struct Peer {
    socket: OwnedFd,
    role: Role,
    /// What the kernel has not taken yet.
    out: Vec<u8>,
    /// What has arrived and is no whole answer yet.
    input: Vec<u8>,
    /// What is awaited, with the moments at which it was to be asked, in nanoseconds; 0: nobody measures it.
    awaited: VecDeque<(u64, Expected)>,
    /// Requests of a good client, bytes of a slow one.
    sent: u64,
    /// The number of the value that a good client has written last.
    written: Option<u64>,
    ended: bool,
}

/// A server that is overloaded may refuse so many requests, in percent, as long as it says that they may be tried again.
const REFUSED_PERCENT_MAX: u64 = 1;

/// What went wrong, counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Answers that are not those of the requests.
    pub wrong: u64,
    /// Requests that the server did not carry out for now: it is overloaded, and says so.
    pub refused: u64,
    /// Connections that ended, but for silent clients.
    pub cut: u64,
    /// What the first of them was.
    pub first: Option<String>,
}

impl Faults {
    /// Whether there was none, but for a few requests of so many that were refused.
    #[must_use]
    pub const fn are_few(&self, requests: u64) -> bool {
        self.wrong + self.cut == 0 && self.refused * 100 <= requests * REFUSED_PERCENT_MAX
    }
}

/// A set of clients that one thread drives with epoll.
pub struct Crowd {
    server: SocketAddr,
    login: Login,
    poll: OwnedFd,
    events: Vec<epoll::Event>,
    buffer: Vec<u8>,
    begun: Instant,
    peers: Vec<Peer>,
    /// Requests whose answers have not come, but for silent clients.
    awaited: usize,
    /// How long good clients waited, from the moments at which they were to ask, in nanoseconds.
    pub waits: Histogram<u64>,
    /// What went wrong.
    pub faults: Faults,
    /// Silent clients whose connections the server ended.
    pub silent_cut: u64,
}

fn told(errno: Errno) -> String {
    io::Error::from(errno).to_string()
}

impl Crowd {
    /// Nobody yet.
    ///
    /// # Errors
    /// When the kernel has no descriptor left.
    pub fn new(server: SocketAddr, login: Login) -> Result<Self, String> {
        Ok(Self {
            server,
            login,
            poll: epoll::create(epoll::CreateFlags::CLOEXEC).map_err(told)?,
            events: Vec::with_capacity(1_024),
            buffer: vec![0; READ_BYTES],
            begun: Instant::now(),
            peers: Vec::new(),
            awaited: 0,
            waits: waits(),
            faults: Faults::default(),
            silent_cut: 0,
        })
    }

    /// Nanoseconds since the crowd was made, and 1 at least.
    #[must_use]
    pub fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).unwrap_or(u64::MAX).max(1)
    }

    /// Answers that have not come.
    #[must_use]
    pub const fn awaited(&self) -> usize {
        self.awaited
    }

    /// Begins a connection, and asks what every client asks first.
    ///
    /// # Errors
    /// When no socket can be had, with what to do.
    pub fn connect(&mut self, role: Role) -> Result<(), String> {
        let index = self.peers.len();
        let socket = self
            .socket(index)
            .map_err(|errno| format!("client {index} cannot connect to {}: {}", self.server, told(errno)))?;
        let flags = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::ET;
        epoll::add(&self.poll, &socket, epoll::EventData::new_u64(index as u64), flags).map_err(told)?;
        let (out, input) = (Vec::new(), Vec::new());
        self.peers.push(Peer {
            socket,
            role,
            out,
            input,
            awaited: VecDeque::new(),
            sent: 0,
            written: None,
            ended: false,
        });
        if let Some(request) = self.login.request() {
            self.ask(index, &request, Expected::Line(b"+OK\r\n"), 0);
        }
        match role {
            Role::Good | Role::Idle => self.ask(index, PING, Expected::Line(b"+PONG\r\n"), 0),
            Role::Silent => {
                let get = format!("*2\r\n$3\r\nGET\r\n${}\r\n{LARGE_KEY}\r\n", LARGE_KEY.len());
                self.send(index, get.repeat(LARGE_REQUESTS).as_bytes());
            }
            Role::Slow => {}
        }
        Ok(())
    }

    fn socket(&self, index: usize) -> rustix::io::Result<OwnedFd> {
        let family = if self.server.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
        sockopt::set_tcp_nodelay(&socket, true)?;
        if let Some(source) = source(self.server.ip(), std::process::id(), index) {
            rustix::net::bind(&socket, &SocketAddr::from((source, 0)))?;
        }
        match rustix::net::connect(&socket, &self.server) {
            Ok(()) | Err(Errno::INPROGRESS) => Ok(socket),
            Err(errno) => Err(errno),
        }
    }

    /// A good client writes its key, or reads it, as it was to do at `due`.
    pub fn ask_good(&mut self, client: usize, due: u64) {
        let Some(peer) = self.peers.get_mut(client) else { return };
        let number = peer.sent;
        peer.sent += 1;
        let key = format!("pinionctl:storm:{client}");
        let key = format!("${}\r\n{key}\r\n", key.len());
        if number.is_multiple_of(2) {
            let set = format!("*3\r\n$3\r\nSET\r\n{key}{}", bulk(number));
            self.ask(client, set.as_bytes(), Expected::Written(number), due);
        } else {
            let get = format!("*2\r\n$3\r\nGET\r\n{key}");
            self.ask(client, get.as_bytes(), Expected::Value, due);
        }
    }

    /// Every idle client asks once more.
    pub fn ask_idle(&mut self) {
        for index in self.of(Role::Idle) {
            self.ask(index, PING, Expected::Line(b"+PONG\r\n"), 0);
        }
    }

    /// Every slow client sends its next byte; with `whole` the rest of its request.
    pub fn trickle(&mut self, whole: bool) {
        for index in self.of(Role::Slow) {
            loop {
                let at = self.peers[index].sent as usize % PING.len();
                if whole && at == 0 {
                    break;
                }
                self.peers[index].sent += 1;
                if at + 1 == PING.len() {
                    self.ask(index, &PING[at..], Expected::Line(b"+PONG\r\n"), 0);
                } else {
                    self.send(index, &PING[at..=at]);
                }
                if !whole {
                    break;
                }
            }
        }
    }

    fn of(&self, role: Role) -> Vec<usize> {
        (0..self.peers.len()).filter(|&index| self.peers[index].role == role).collect()
    }

    /// Ends the connections of all but good clients.
    pub fn dismiss(&mut self) {
        let good = self.peers.iter().take_while(|peer| peer.role == Role::Good).count();
        self.awaited -= self.peers.drain(good..).map(|peer| peer.awaited.len()).sum::<usize>();
    }

    fn ask(&mut self, index: usize, request: &[u8], expected: Expected, due: u64) {
        if self.peers[index].ended {
            return;
        }
        // Who never reads awaits nothing.
        if self.peers[index].role != Role::Silent {
            self.peers[index].awaited.push_back((due, expected));
            self.awaited += 1;
        }
        self.send(index, request);
    }

    fn send(&mut self, index: usize, bytes: &[u8]) {
        self.peers[index].out.extend_from_slice(bytes);
        self.flush(index);
    }

    fn flush(&mut self, index: usize) {
        let peer = &mut self.peers[index];
        while !peer.out.is_empty() && !peer.ended {
            match rustix::io::write(&peer.socket, &peer.out) {
                Ok(taken) => drop(peer.out.drain(..taken)),
                // The kernel tells when it takes more, or when the connection stands.
                Err(Errno::AGAIN | Errno::NOTCONN) => return,
                Err(Errno::INTR) => {}
                Err(errno) => return self.end(index, &told(errno)),
            }
        }
    }

    /// Waits for news, at most until `until`, and takes it.
    ///
    /// # Errors
    /// When the kernel refuses to wait.
    pub fn turn(&mut self, until: u64) -> Result<(), String> {
        let wait = Duration::from_nanos(until.saturating_sub(self.now()));
        let wait = Timespec::try_from(wait).map_err(|e| e.to_string())?;
        self.events.clear();
        match epoll::wait(&self.poll, rustix::buffer::spare_capacity(&mut self.events), Some(&wait)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(told(errno)),
        }
        let events = std::mem::take(&mut self.events);
        for event in &events {
            let index = usize::try_from(event.data.u64()).expect("an index was put there");
            let (flags, broken) = (event.flags, epoll::EventFlags::HUP | epoll::EventFlags::ERR);
            if self.peers.get(index).is_none_or(|peer| peer.ended) {
                continue;
            }
            self.flush(index);
            if self.peers[index].role != Role::Silent {
                self.read(index);
            } else if flags.intersects(broken) {
                self.end(index, "closed");
            }
        }
        self.events = events;
        Ok(())
    }

    fn read(&mut self, index: usize) {
        while !self.peers[index].ended {
            match rustix::io::read(&self.peers[index].socket, &mut self.buffer[..]) {
                Ok(0) => self.end(index, "closed by the server"),
                Ok(count) => {
                    self.peers[index].input.extend_from_slice(&self.buffer[..count]);
                    self.take_answers(index);
                }
                Err(Errno::AGAIN | Errno::NOTCONN) => return,
                Err(Errno::INTR) => {}
                Err(errno) => self.end(index, &told(errno)),
            }
        }
    }

    fn take_answers(&mut self, index: usize) {
        let now = self.now();
        let Self { peers, awaited, waits, faults, .. } = self;
        let peer = &mut peers[index];
        let mut at = 0;
        while let Some((due, expected)) = peer.awaited.front() {
            let rest = &peer.input[at..];
            let value;
            let expected = match expected {
                Expected::Line(line) => *line,
                Expected::Written(_) => b"+OK\r\n",
                Expected::Value => {
                    value = peer.written.map_or_else(|| "$-1\r\n".to_owned(), bulk);
                    value.as_bytes()
                }
            };
            if rest.len() < expected.len() && expected.starts_with(rest) {
                break;
            }
            let taken = if rest.starts_with(expected) {
                if let Some((_, Expected::Written(number))) = peer.awaited.front() {
                    peer.written = Some(*number);
                }
                if *due > 0 {
                    waits.saturating_record(now.saturating_sub(*due).max(1));
                }
                expected.len()
            } else {
                let Some(end) = rest.iter().position(|&byte| byte == b'\n') else { break };
                let is_refused = rest.starts_with(b"-TRYAGAIN");
                *(if is_refused { &mut faults.refused } else { &mut faults.wrong }) += 1;
                faults.first.get_or_insert_with(|| {
                    format!("client {index} was answered {:?}", rest[..end].escape_ascii().to_string())
                });
                end + 1
            };
            at += taken;
            peer.awaited.pop_front();
            *awaited -= 1;
        }
        peer.input.drain(..at);
        if peer.input.is_empty() && peer.role != Role::Good {
            // Thousands of idle clients shall not take the memory of the machine.
            peer.input = Vec::new();
        }
    }

    fn end(&mut self, index: usize, why: &str) {
        let peer = &mut self.peers[index];
        peer.ended = true;
        self.awaited -= peer.awaited.len();
        peer.awaited.clear();
        if peer.role == Role::Silent {
            self.silent_cut += 1;
            return;
        }
        self.faults.cut += 1;
        let role = peer.role;
        self.faults.first.get_or_insert_with(|| format!("client {index} ({role:?}) was cut: {why}"));
    }
}

/// Waits of up to two minutes, in nanoseconds; longer ones count as this.
pub fn waits() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 1 << 37, 3).expect("the bounds are in order and three digits are allowed")
}

/// A value as it is written and answered.
fn bulk(number: u64) -> String {
    format!("${VALUE_BYTES}\r\n{number:0VALUE_BYTES$}\r\n")
}

/// From which address a client comes: many of loopback, so that ports suffice; elsewhere as the system likes.
///
/// Each process has its own: for a minute after a storm the kernel looks through all its ports before it gives out one.
fn source(server: IpAddr, process: u32, client: usize) -> Option<Ipv4Addr> {
    let loopback = matches!(server, IpAddr::V4(address) if address.is_loopback());
    let number = u32::try_from(client / CLIENTS_PER_SOURCE).ok()?;
    loopback
        .then(|| Ipv4Addr::from(u32::from(FIRST_SOURCE) + process % PROCESSES * SOURCES_PER_PROCESS + number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_of_loopback_come_from_many_addresses() {
        let server = IpAddr::from([127, 0, 0, 1]);
        assert_eq!(source(server, 3, 0), Some(Ipv4Addr::new(127, 1, 3, 0)));
        assert_eq!(source(server, 3, CLIENTS_PER_SOURCE), Some(Ipv4Addr::new(127, 1, 3, 1)));
        assert!(source(server, u32::MAX, 10 * CLIENTS_PER_SOURCE).is_some_and(|source| source.is_loopback()));
        assert_eq!(source(IpAddr::from([192, 0, 2, 1]), 3, 0), None);
    }
}
