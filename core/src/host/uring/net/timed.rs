//! Receives that report when their bytes arrived, for the `socket-timestamps` setting.
//!
//! They are multishot `recvmsg` operations. The kernel starts each buffer with its own header and the
//! control data, and puts the received bytes after them.
#![expect(unsafe_code, reason = "the kernel reads the message header that the submission points to")]

use std::os::fd::{AsRawFd, OwnedFd};

use io_uring::{opcode, types};

use super::super::Token;
use super::super::ring::{RECEIVE_GROUP, Ring};
use crate::host::receive_time::{self, CONTROL_BYTES};

/// The bytes before the received ones: `struct io_uring_recvmsg_out` and the control data.
pub const HEADER_BYTES: u16 = 16 + CONTROL_BYTES as u16;

/// Asks for control data, and for no address.
const LAYOUT: &libc::msghdr = &{
    // SAFETY: the header consists of integers and pointers, for which zero is valid.
    let mut layout: libc::msghdr = unsafe { std::mem::zeroed() };
    layout.msg_controllen = CONTROL_BYTES as _;
    layout
};

/// Starts to receive from `socket`.
pub fn arm(socket: &OwnedFd, token: Token, ring: &mut Ring) {
    let entry = opcode::RecvMsgMulti::new(types::Fd(socket.as_raw_fd()), LAYOUT, RECEIVE_GROUP).build();
    // SAFETY: the layout is static, and a multishot receive only reads it.
    unsafe { ring.push(&entry, token) };
}

/// When the bytes in a filled buffer arrived, in nanoseconds since 1970. Packets that arrived before
/// the timestamps were turned on have no time.
pub fn arrival(buffer: &[u8]) -> Option<u64> {
    receive_time::parse(types::RecvMsgOut::parse(buffer, LAYOUT).ok()?.control_data())
}
