//! Connections that a core makes to other nodes.

use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use io_uring::{opcode, types};
use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

use super::net::bound_unsent_bytes;
use super::ring::{Completion, Ring};
use super::{Arrival, Token, TokenKind, Way};

/// A node that confirms nothing for so long, in milliseconds, has no connection: neither does one come about, nor does it last.
const UNCONFIRMED_MS_MAX: u32 = 2_000;

/// Those under way.
#[derive(Default)]
pub struct Dials {
    /// By number: the ticket, and the socket if there could be one.
    under_way: Vec<Option<(u32, Option<OwnedFd>)>>,
}

impl Dials {
    /// Begins to connect.
    pub fn begin(&mut self, ticket: u32, address: SocketAddr, ring: &mut Ring) {
        let socket = connecting(address).ok();
        let free = self.under_way.iter().position(Option::is_none);
        let number = free.unwrap_or_else(|| {
            self.under_way.push(None);
            self.under_way.len() - 1
        });
        let token = Token::connected(u32::try_from(number).expect("a cluster has few nodes"));
        let events = u32::try_from(libc::POLLOUT).expect("a small number");
        let entry = match &socket {
            Some(socket) => opcode::PollAdd::new(types::Fd(socket.as_raw_fd()), events).build(),
            // It is told like any other failure, with what happens next.
            None => opcode::Nop::new().build(),
        };
        self.under_way[number] = Some((ticket, socket));
        super::ring::push_without_memory(ring, &entry, token);
    }

    /// One has come about, or not.
    pub fn ended(&mut self, completion: Completion) -> (u32, Option<Arrival>) {
        debug_assert_eq!(completion.token.kind(), TokenKind::Connected);
        let taken = self.under_way[completion.token.slot() as usize].take();
        let (ticket, socket) = taken.expect("a connection comes about once");
        let works = |socket: &OwnedFd| {
            completion.result > 0
                && matches!(sockopt::socket_error(socket), Ok(Ok(())))
                // From here on the ring waits for it.
                && rustix::fs::fcntl_setfl(socket, OFlags::empty()).is_ok()
        };
        (ticket, socket.filter(works).map(|socket| Arrival { socket, way: Way::Dialed(ticket) }))
    }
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
