//! Kernel receive timestamps: the wall time at which a packet reached this machine.
//!
//! A TCP read reports the time of the newest packet that it returns. So if a read returns several
//! requests, the wait of the earlier ones is understated.
#![expect(unsafe_code, reason = "no safe wrapper sets SO_TIMESTAMPNS or reads its control message")]

use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::time::{ClockId, clock_gettime};

/// The control message that carries a timestamp.
#[derive(Clone, Copy)]
#[repr(C)]
struct Message {
    header: libc::cmsghdr,
    time: libc::timespec,
}

/// The size of the control buffer that `recvmsg` needs for a timestamp.
pub const CONTROL_BYTES: usize = size_of::<Message>();

/// Turns the timestamps of a socket on or off. If the kernel refuses, its reads carry none.
pub fn enable(socket: BorrowedFd<'_>, is_on: bool) {
    let value = libc::c_int::from(is_on);
    let (from, len) = ((&raw const value).cast(), size_of_val(&value) as libc::socklen_t);
    // SAFETY: the kernel reads `len` bytes of `value`, which has as many.
    unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_TIMESTAMPNS, from, len) };
}

/// The timestamp in the control data that `recvmsg` returned, in nanoseconds since 1970.
#[must_use]
pub fn parse(control: &[u8]) -> Option<u64> {
    let bytes = control.first_chunk::<CONTROL_BYTES>()?;
    // SAFETY: `bytes` is as long as a message, which consists of integers only.
    let Message { header, time } = unsafe { bytes.as_ptr().cast::<Message>().read_unaligned() };
    let is_time = (header.cmsg_level, header.cmsg_type) == (libc::SOL_SOCKET, libc::SCM_TIMESTAMPNS);
    is_time.then(|| time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs())
}

/// The current time on the clock of the timestamps.
#[must_use]
pub fn now() -> u64 {
    let time = clock_gettime(ClockId::Realtime);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}
