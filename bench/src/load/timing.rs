//! The slowest operations of a load, with the time that each spent in the load generator itself.
#![expect(unsafe_code, reason = "no safe wrapper returns the timestamp of a read")]

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use pinion_runtime::receive_time::{self, CONTROL_BYTES};

use super::connection::{Clock, Sent};

/// The number of operations that are kept.
pub const SLOWEST: usize = 1_000;

/// One operation, as its client saw it. Operations are ordered by latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timed {
    pub latency_nanos: u64,
    /// From the time at which it was due until the load wrote it.
    pub unsent_nanos: u64,
    /// From the arrival of its reply until the load read it.
    pub unread_nanos: u64,
    /// When it was due, in nanoseconds since 1970.
    pub due_wall_nanos: u64,
    /// The client's end of the connection.
    pub client: SocketAddr,
    pub key: u64,
}

/// The [`SLOWEST`] slowest operations so far.
#[derive(Clone, Debug, Default)]
pub struct Slowest(BinaryHeap<Reverse<Timed>>);

impl Slowest {
    pub fn offer(&mut self, timed: Timed) {
        if self.0.len() < SLOWEST {
            self.0.push(Reverse(timed));
        } else if let Some(mut fastest) = self.0.peek_mut().filter(|fastest| fastest.0 < timed) {
            *fastest = Reverse(timed);
        }
    }

    /// In no particular order.
    pub fn iter(&self) -> impl Iterator<Item = Timed> {
        self.0.iter().map(|timed| timed.0)
    }
}

/// Times the operations of one TCP connection without TLS.
pub struct Timer {
    pub clock: Clock,
    /// The wall time at which `clock` showed 0.
    start_wall_nanos: u64,
    client: SocketAddr,
    /// When the bytes of the last read arrived, on `clock`.
    arrived: Option<u64>,
}

impl Timer {
    pub fn new(socket: &OwnedFd, clock: Clock) -> io::Result<Self> {
        receive_time::enable(socket.as_fd(), true);
        let client = rustix::net::getsockname(socket)?.try_into()?;
        Ok(Self { clock, start_wall_nanos: receive_time::now() - clock.now(), client, arrived: None })
    }

    /// Reads into the spare capacity of `bytes`, and notes when the bytes arrived.
    pub fn read(&mut self, socket: &OwnedFd, bytes: &mut Vec<u8>) -> io::Result<usize> {
        let (spare, mut control) = (bytes.spare_capacity_mut(), [0_u8; CONTROL_BYTES]);
        let mut vector = libc::iovec { iov_base: spare.as_mut_ptr().cast(), iov_len: spare.len() };
        // SAFETY: the header consists of integers and pointers, for which zero is valid.
        let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
        (header.msg_iov, header.msg_iovlen) = (&raw mut vector, 1);
        (header.msg_control, header.msg_controllen) = (control.as_mut_ptr().cast(), CONTROL_BYTES as _);
        // SAFETY: the header points to two live buffers and has their lengths.
        let result = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut header, 0) };
        let read = usize::try_from(result).map_err(|_| io::Error::last_os_error())?;
        // SAFETY: the kernel has initialized `read` bytes of the spare capacity.
        unsafe { bytes.set_len(bytes.len() + read) };
        self.arrived = receive_time::parse(&control).map(|nanos| nanos.saturating_sub(self.start_wall_nanos));
        Ok(read)
    }

    /// An operation that was written at `written`, and whose reply the last read returned at `now`.
    pub fn finish(&self, sent: Sent, written: u64, now: u64) -> Timed {
        let written = written.clamp(sent.since.min(now), now);
        Timed {
            latency_nanos: now.saturating_sub(sent.since),
            unsent_nanos: written.saturating_sub(sent.since),
            unread_nanos: now - self.arrived.unwrap_or(now).clamp(written, now),
            due_wall_nanos: self.start_wall_nanos + sent.since,
            client: self.client,
            key: sent.choice.key,
        }
    }
}
