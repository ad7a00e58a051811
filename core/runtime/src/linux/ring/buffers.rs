//! Receive buffers for the back ends that call `recv` themselves.
#![expect(unsafe_code, reason = "receives write into buffers that the slab has lent")]

use std::os::fd::RawFd;

use super::super::Token;
use super::op::{Completion, TIMED_HEADER_BYTES, result_of};
use crate::receive_time::{self, CONTROL_BYTES};
use crate::slab::Slab;

/// The lent buffers that hold no bytes. The one that was lent last is used first, because it is cached.
#[derive(Default)]
pub struct Buffers {
    free: Vec<(u16, *mut u8)>,
    buffer_bytes: usize,
}

impl Buffers {
    pub fn provide(&mut self, slab: &mut Slab) {
        assert_eq!(self.buffer_bytes, 0, "one slab per ring");
        self.buffer_bytes = slab.buffer_bytes();
        let count = u16::try_from(slab.buffers()).expect("a slab counts its buffers in 16 bits");
        (0..count).rev().for_each(|buffer| self.lend(slab, buffer));
    }

    pub fn lend(&mut self, slab: &mut Slab, buffer: u16) {
        assert_eq!(slab.buffer_bytes(), self.buffer_bytes, "buffers come from the provided slab");
        self.free.push((buffer, slab.lend(buffer)));
    }

    pub const fn free_count(&self) -> usize {
        self.free.len()
    }

    /// Whether a receive has filled its whole buffer, so that more bytes may be waiting.
    pub const fn is_filled(&self, completion: Completion) -> bool {
        completion.more() && completion.result.unsigned_abs() as usize == self.buffer_bytes
    }

    /// Lets `read` fill a buffer; it returns a count or a negated `errno`. Returns the completion of the
    /// receive, or `None` if no bytes were waiting.
    pub fn fill(&mut self, token: Token, read: impl FnOnce(&mut [u8]) -> i32) -> Option<Completion> {
        let Some(&(buffer, address)) = self.free.last() else {
            return Some(Completion::last(token, -libc::ENOBUFS));
        };
        // SAFETY: the buffer has this size and is lent to this ring alone. A slab leaks its memory if it
        // is dropped with lent buffers.
        match read(unsafe { std::slice::from_raw_parts_mut(address, self.buffer_bytes) }) {
            bytes @ 1.. => {
                self.free.pop();
                Some(Completion::received(token, bytes, buffer))
            }
            error if matches!(-error, libc::EAGAIN | libc::EINTR) => None,
            end => Some(Completion::last(token, end)),
        }
    }
}

/// Receives without waiting. Returns the result of a completion.
pub fn receive(socket: RawFd, buffer: &mut [u8], is_timed: bool) -> i32 {
    if !is_timed {
        let (into, len) = (buffer.as_mut_ptr().cast(), buffer.len());
        // SAFETY: the kernel writes at most `len` bytes to `buffer`, which has as many.
        return result_of(unsafe { libc::recv(socket, into, len, libc::MSG_DONTWAIT) });
    }
    let (header, data) = buffer.split_at_mut(TIMED_HEADER_BYTES.into());
    // A packet without a timestamp must not show that of the buffer's previous use.
    header.fill(0);
    let mut vector = libc::iovec { iov_base: data.as_mut_ptr().cast(), iov_len: data.len() };
    // SAFETY: the header consists of integers and pointers, for which zero is valid.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    (message.msg_iov, message.msg_iovlen) = (&raw mut vector, 1);
    (message.msg_control, message.msg_controllen) = (header.as_mut_ptr().cast(), CONTROL_BYTES as _);
    // SAFETY: the message points to the two parts of `buffer`, and gives no more than their lengths.
    match result_of(unsafe { libc::recvmsg(socket, &raw mut message, libc::MSG_DONTWAIT) }) {
        bytes @ 1.. => bytes + i32::from(TIMED_HEADER_BYTES),
        end => end,
    }
}

/// The timestamp that a timed [`receive`] has stored.
pub fn arrival(buffer: &[u8]) -> Option<u64> {
    receive_time::parse(buffer)
}
