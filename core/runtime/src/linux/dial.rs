//! Connections that a core makes to other nodes.
//!
//! An *attempt* connects to one address, or resolves a name and then connects to all its addresses at
//! once. The first connection wins, so an address that drops packets does not delay the others.

use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

use pinion_protocol::endpoint::HostName;
use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

use super::net::bound_unsent_bytes;
use super::ring::{Completion, Op, Ring};
use super::{Arrival, Token, TokenKind, Way};
use crate::resolver::{Lookup, Resolver};

/// A node that confirms nothing for so long, in milliseconds, has no connection: neither does one come about, nor does it last.
const UNCONFIRMED_MS_MAX: u32 = 2_000;

/// The attempts in progress.
pub struct Dials {
    resolver: Resolver,
    /// Where lookups run.
    worker_cpus: Vec<usize>,
    /// What the ring waits for, by the slot of its token.
    steps: Vec<Option<(Attempt, DialState)>>,
    attempts: u64,
}

#[derive(Clone)]
struct Attempt {
    number: u64,
    ticket: u32,
    /// The name that the peer's certificate must have. `None`: its IP address.
    name: Option<HostName>,
    /// Whether another of its addresses has won.
    has_connected: bool,
}

enum DialState {
    /// Waits for addresses, to connect to them at this port.
    Resolving(Arc<Lookup>, u16),
    Connecting(OwnedFd),
    /// Could not start. It is reported like any other failure, with the next completions.
    Failed,
}

impl Dials {
    pub const fn new(resolver: Resolver, worker_cpus: Vec<usize>) -> Self {
        Self { resolver, worker_cpus, steps: Vec::new(), attempts: 0 }
    }

    /// Begins to connect to an address.
    pub fn begin(&mut self, ticket: u32, address: SocketAddr, ring: &mut Ring) {
        let attempt = self.attempt(ticket, None);
        self.connect(attempt, address, ring);
    }

    /// Begins to connect to a name. A ticket that still waits for this name continues that attempt.
    pub fn begin_by_name(&mut self, ticket: u32, name: HostName, port: u16, ring: &mut Ring) {
        let waiting = self.steps.iter_mut().flatten().find_map(|(attempt, step)| match step {
            DialState::Resolving(lookup, waiting_port)
                if (attempt.ticket, attempt.name.as_ref()) == (ticket, Some(&name)) =>
            {
                (*waiting_port, attempt.has_connected) = (port, false);
                Some((attempt.clone(), lookup.clone()))
            }
            _ => None,
        });
        let (attempt, lookup) = match waiting {
            Some(waiting) => waiting,
            None => {
                let lookup = self.resolver.begin(&name, &self.worker_cpus);
                let lookup =
                    lookup.inspect_err(|cause| tracing::warn!("cannot start to resolve {name}: {cause}"));
                let attempt = self.attempt(ticket, Some(name));
                let Ok(lookup) = lookup else { return self.wait(attempt, DialState::Failed, ring) };
                self.wait(attempt.clone(), DialState::Resolving(lookup.clone(), port), ring);
                (attempt, lookup)
            }
        };
        // A name server that does not answer must not delay the connection to a known address.
        for &ip in lookup.meanwhile() {
            self.connect(attempt.clone(), SocketAddr::new(ip, port), ring);
        }
    }

    /// Takes a completion. If it ends an attempt, returns the ticket, and the connection if there is one.
    pub fn ended(&mut self, completion: Completion, ring: &mut Ring) -> Option<(u32, Option<Arrival>)> {
        debug_assert_eq!(completion.token.kind(), TokenKind::Connected);
        let (attempt, step) = self.steps[completion.token.slot() as usize].take().expect("a step ends once");
        let Attempt { number, ticket, .. } = attempt;
        match step {
            _ if attempt.has_connected => return None,
            DialState::Resolving(lookup, port) => {
                for &ip in lookup.addresses() {
                    self.connect(attempt.clone(), SocketAddr::new(ip, port), ring);
                }
            }
            DialState::Connecting(socket) if completion.result > 0 && is_connected(&socket) => {
                for (other, _) in self.steps.iter_mut().flatten() {
                    other.has_connected |= other.number == number;
                }
                return Some((
                    ticket,
                    Some(Arrival { socket, way: Way::Dialed(ticket), name: attempt.name }),
                ));
            }
            DialState::Connecting(_) | DialState::Failed => {}
        }
        self.steps.iter().flatten().all(|(other, _)| other.number != number).then_some((ticket, None))
    }

    const fn attempt(&mut self, ticket: u32, name: Option<HostName>) -> Attempt {
        self.attempts += 1;
        Attempt { number: self.attempts, ticket, name, has_connected: false }
    }

    fn connect(&mut self, attempt: Attempt, address: SocketAddr, ring: &mut Ring) {
        self.wait(attempt, connecting(address).map_or(DialState::Failed, DialState::Connecting), ring);
    }

    fn wait(&mut self, attempt: Attempt, step: DialState, ring: &mut Ring) {
        let op = match &step {
            DialState::Resolving(lookup, _) => {
                Op::Poll { fd: lookup.as_fd().as_raw_fd(), for_writing: false }
            }
            DialState::Connecting(socket) => Op::Poll { fd: socket.as_raw_fd(), for_writing: true },
            DialState::Failed => Op::Nop,
        };
        let slot = self.steps.iter().position(Option::is_none).unwrap_or_else(|| {
            self.steps.push(None);
            self.steps.len() - 1
        });
        self.steps[slot] = Some((attempt, step));
        let token = Token::connected(u32::try_from(slot).expect("a cluster has few nodes"));
        ring.start(op, token);
    }
}

/// Whether `socket` has connected. From then on it blocks, because the ring waits for it.
fn is_connected(socket: &OwnedFd) -> bool {
    matches!(sockopt::socket_error(socket), Ok(Ok(())))
        && rustix::fs::fcntl_setfl(socket, OFlags::empty()).is_ok()
}

/// A socket that has begun to connect.
fn connecting(address: SocketAddr) -> rustix::io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_tcp_nodelay(&socket, true)?;
    sockopt::set_tcp_user_timeout(&socket, UNCONFIRMED_MS_MAX)?;
    bound_unsent_bytes(&socket, false)?;
    match rustix::net::connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(socket),
        Err(errno) => Err(errno),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::disallowed_types, reason = "the test is the other node")]

    use std::net::{IpAddr, TcpListener};

    use super::super::ring::Wait;
    use super::*;

    /// Runs the ring until all steps have ended. Returns each reported ticket with its peer and name.
    fn outcomes(dials: &mut Dials, ring: &mut Ring) -> Vec<(u32, Option<(SocketAddr, String)>)> {
        let mut outcomes = Vec::new();
        while dials.steps.iter().any(Option::is_some) {
            ring.enter(Wait::Forever).unwrap();
            while let Some(completion) = ring.next() {
                let Some((ticket, arrival)) = dials.ended(completion, ring) else { continue };
                let peer = |it: Arrival| {
                    (std::net::TcpStream::from(it.socket).peer_addr().unwrap(), it.name.unwrap().to_string())
                };
                outcomes.push((ticket, arrival.map(peer)));
            }
        }
        outcomes
    }

    #[test]
    fn all_addresses_of_a_name_are_tried_and_one_outcome_is_reported() {
        let listener = TcpListener::bind("127.0.0.77:0").unwrap();
        let address = listener.local_addr().unwrap();
        let [before, after] = [76, 78].map(|last| IpAddr::from([127, 0, 0, last]));
        let resolver = Resolver::with(move |name| match name.as_str() {
            "second" => Ok(vec![before, address.ip(), after]),
            "twice" => Ok(vec![address.ip(), address.ip()]),
            "refusing" => Ok(vec![before, after]),
            _ => Err(std::io::Error::other("unknown name")),
        });
        let (mut dials, mut ring) = (Dials::new(resolver, Vec::new()), Ring::for_tests());
        for (name, connects) in [("second", true), ("twice", true), ("refusing", false), ("unknown", false)] {
            // The second request joins the first.
            for port in [1, address.port()] {
                dials.begin_by_name(7, name.parse().unwrap(), port, &mut ring);
            }
            assert_eq!(outcomes(&mut dials, &mut ring), [(7, connects.then(|| (address, name.to_owned())))]);
        }
    }
}
