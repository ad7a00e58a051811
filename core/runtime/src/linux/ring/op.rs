//! The operations of a ring, and their completions.

use std::ffi::c_char;
use std::os::fd::RawFd;

use super::super::Token;
use crate::receive_time::CONTROL_BYTES;

/// The bytes before the received ones in the buffer of a timed receive: the size of
/// `struct io_uring_recvmsg_out`, and the control data.
pub const TIMED_HEADER_BYTES: u16 = 16 + CONTROL_BYTES as u16;
/// The longest wait at a time: an hour.
pub const WAIT_NANOS_MAX: u64 = 3_600_000_000_000;

/// The flags of a completion have io_uring's layout, so that its completions need no conversion.
const HAS_BUFFER: u32 = 1;
const MORE: u32 = 1 << 1;
const BUFFER_SHIFT: u32 = 16;

/// An operation.
#[derive(Clone, Copy, Debug)]
pub enum Op {
    /// Completes at once.
    Nop,
    /// Completes with the descriptor of each new connection, until it fails or is cancelled.
    Accept(RawFd),
    /// Completes with a lent buffer each time that bytes arrive. It ends with 0 at the end of the input,
    /// and with `ENOBUFS` when no buffer is left. A timed one stores [`TIMED_HEADER_BYTES`] first, and
    /// counts them. A rationed one is not timed, fills one buffer at a time, and may end after each.
    Receive { socket: RawFd, is_timed: bool, is_rationed: bool },
    /// Completes when the kernel has taken all bytes, or the connection has failed.
    Send { socket: RawFd, from: *const u8, len: u32 },
    /// Ends an `Accept` or `Receive` with `ECANCELED`.
    Cancel { socket: RawFd, target: Token },
    /// Closes a socket that has no operation in progress.
    Close(RawFd),
    /// Completes with a positive result when `fd` is readable or writable, or has failed.
    Poll { fd: RawFd, for_writing: bool },
    /// Completes when this eventfd is written. A ring has one bell.
    Bell(RawFd),
    /// A call that may wait for the disk.
    File(FileCall, Lane),
}

/// A system call on a file. Paths end with a NUL and are relative to `dir`. `fixed` is the number of a
/// registered buffer.
#[derive(Clone, Copy, Debug)]
pub enum FileCall {
    Open { dir: RawFd, path: *const c_char, flags: i32, mode: u32 },
    Close(RawFd),
    Read { file: RawFd, into: *mut u8, len: u32, offset: u64, fixed: Option<u16> },
    Write { file: RawFd, from: *const u8, len: u32, offset: u64, fixed: Option<u16>, is_durable: bool },
    Allocate { file: RawFd, bytes: u64 },
    SyncData(RawFd),
    SyncAll(RawFd),
    Rename { dir: RawFd, from: *const c_char, to: *const c_char },
    Link { dir: RawFd, from: *const c_char, to: *const c_char },
    Symlink { dir: RawFd, target: *const c_char, path: *const c_char },
    Unlink { dir: RawFd, path: *const c_char, flags: i32 },
    MakeDir { dir: RawFd, path: *const c_char, mode: u32 },
}

/// A class of file calls. A back end with disk threads never queues a call behind one of another lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Everything on the write-ahead log except reads.
    Log,
    /// All reads.
    Reads,
    /// The writes, syncs and renames of flushes, compactions and snapshots.
    Other,
}

/// How an enter waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Not at all.
    No,
    /// For one completion.
    Forever,
    /// For one completion, but no longer than this many nanoseconds.
    Nanos(u64),
}

/// One completion.
#[derive(Clone, Copy, Debug)]
pub struct Completion {
    /// The token of its operation.
    pub token: Token,
    /// A count, or a negated `errno`.
    pub result: i32,
    pub(super) flags: u32,
}

impl Completion {
    /// The last completion of an operation.
    pub(super) const fn last(token: Token, result: i32) -> Self {
        Self { token, result, flags: 0 }
    }

    /// A completion of an operation that continues.
    pub(super) const fn partial(token: Token, result: i32) -> Self {
        Self { token, result, flags: MORE }
    }

    /// A completion of a receive that has stored `bytes` in `buffer`, and continues.
    pub(super) const fn received(token: Token, bytes: i32, buffer: u16) -> Self {
        Self { token, result: bytes, flags: MORE | HAS_BUFFER | (buffer as u32) << BUFFER_SHIFT }
    }

    /// Whether the same operation will complete again.
    pub const fn more(self) -> bool {
        self.flags & MORE != 0
    }

    /// The receive buffer that was used.
    pub const fn buffer(self) -> Option<u16> {
        if self.flags & HAS_BUFFER == 0 { None } else { Some((self.flags >> BUFFER_SHIFT) as u16) }
    }
}

/// The result of a completion, from the return value of the system call that this thread has just made.
pub fn result_of(returned: isize) -> i32 {
    if returned < 0 {
        return -std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO);
    }
    i32::try_from(returned).expect("Linux transfers less than 2 GiB in one call")
}
