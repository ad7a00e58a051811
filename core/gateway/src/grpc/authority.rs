//! Masks the `:authority` of each request before the HTTP/2 library sees it.
//!
//! A gRPC client sends its target as the authority, and a target can list several nodes: `a:1,b:2`. That is no
//! valid URI authority, so the library resets the stream. It has no option against that. The gateway never uses
//! the authority, so this module overwrites it with harmless characters.
//!
//! | Invariant | Why |
//! |---|---|
//! | The value keeps its encoded length. | No frame changes its size. |
//! | The value keeps its decoded length. | The HPACK tables of both sides evict the same entries. |
//! | What cannot be parsed is passed on unchanged. | The library reports the error. |
//!
//! Decoding and encoding all headers with an HPACK library would double their cost in every call.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::paced::Pace;
use crate::service::Socket;

const PREFACE_BYTES: usize = 24;
const FRAME_HEAD_BYTES: usize = 9;
/// The largest frame that the server accepts.
pub const FRAME_BYTES_MAX: u32 = 16 << 10;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in HPACK's static table, and the name as a plain and as a Huffman string.
const NAME_INDEX: usize = 1;
const NAMES: [(bool, &[u8]); 2] = [(false, b":authority"), (true, b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f")];
/// The Huffman codes of RFC 7541 by length: the bits, the last code, and the code of a harmless character.
/// No authority has a character with another length. The harmless characters are `0-BX!+$`.
const CODES: [(usize, u16, u16); 7] = [
    (5, 0x09, 0x00),
    (6, 0x2d, 0x16),
    (7, 0x7b, 0x5d),
    (8, 0xfd, 0xfc),
    (10, 0x3fc, 0x3f8),
    (11, 0x7fc, 0x7fb),
    (13, 0x1ffd, 0x1ff9),
];

/// Replaces each character with one whose code is as long. It stops at the padding.
fn mask_huffman(bytes: &mut [u8]) {
    let mut at = 0;
    loop {
        let peek = |bits: usize| {
            (at..at + bits).try_fold(0, |code, bit| {
                Some(code << 1 | u16::from(bytes.get(bit / 8)? >> (7 - bit % 8) & 1))
            })
        };
        let found = CODES.into_iter().find(|&(bits, last, _)| peek(bits).is_some_and(|code| code <= last));
        let Some((bits, _, harmless)) = found else { return };
        for shift in (0..bits).rev() {
            let mask = 0x80 >> (at % 8);
            bytes[at / 8] = bytes[at / 8] & !mask | if harmless >> shift & 1 == 1 { mask } else { 0 };
            at += 1;
        }
    }
}

/// Takes an HPACK integer that begins in the low bits of the first byte.
fn take_integer(rest: &mut &mut [u8], bits: u32) -> Option<usize> {
    let full = (1 << bits) - 1;
    let mut number = usize::from(*rest.split_off_first_mut()?) & full;
    if number < full {
        return Some(number);
    }
    for shift in [0, 7, 14] {
        let byte = *rest.split_off_first_mut()?;
        number += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Takes an HPACK string, and says whether it is in Huffman code.
fn take_string<'a>(rest: &mut &'a mut [u8]) -> Option<(bool, &'a mut [u8])> {
    let is_huffman = *rest.first()? >= 0x80;
    let len = take_integer(rest, 7)?;
    Some((is_huffman, rest.split_off_mut(..len)?))
}

/// Masks the authority in the payload of a HEADERS frame. `None` if it has no literal one.
fn mask_fields(mut rest: &mut [u8], flags: u8) -> Option<()> {
    rest.split_off_mut(..usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0))?;
    loop {
        let (bits, is_literal) = match *rest.first()? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let is_authority = match take_integer(&mut rest, bits)? {
            _ if !is_literal => continue,
            0 => take_string(&mut rest).map(|(is_huffman, name)| NAMES.contains(&(is_huffman, &*name)))?,
            index => index == NAME_INDEX,
        };
        let (is_huffman, value) = take_string(&mut rest)?;
        if is_authority {
            if is_huffman {
                mask_huffman(value);
            } else {
                value.fill(b'x');
            }
            return Some(());
        }
    }
}

/// Masks the frames in `bytes`, and returns how many bytes can be passed on. The rest is the beginning of a frame.
/// `unseen` counts the bytes that remain of the current frame.
fn scan(unseen: &mut usize, bytes: &mut [u8]) -> usize {
    let mut at = 0;
    loop {
        let passed = (*unseen).min(bytes.len() - at);
        (at, *unseen) = (at + passed, *unseen - passed);
        let Some((head, rest)) = bytes[at..].split_first_chunk_mut::<FRAME_HEAD_BYTES>() else { return at };
        let len = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        if head[3] == HEADERS && len <= FRAME_BYTES_MAX {
            let Some(payload) = rest.get_mut(..len as usize) else { return at };
            mask_fields(payload, head[4]);
        }
        *unseen = FRAME_HEAD_BYTES + len as usize;
    }
}

/// The server's side of an HTTP/2 connection. It holds at most one frame and one read.
pub struct Masked {
    stream: Socket,
    pace: Pace,
    unseen: usize,
    /// What was read and not passed on.
    held: Vec<u8>,
    /// How much of `held` is scanned.
    scanned: usize,
}

impl Masked {
    pub fn new(stream: Socket) -> Self {
        Self { stream, pace: Pace::default(), unseen: PREFACE_BYTES, held: Vec::new(), scanned: 0 }
    }
}

impl AsyncRead for Masked {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), buffer.filled().len());
        while this.scanned == 0 {
            ready!(this.pace.poll_read(&mut this.stream, context, buffer))?;
            let fresh = &mut buffer.filled_mut()[start..];
            let passed = if this.held.is_empty() { scan(&mut this.unseen, fresh) } else { 0 };
            let has_ended = fresh.is_empty();
            this.held.extend_from_slice(&fresh[passed..]);
            buffer.set_filled(start + passed);
            if passed > 0 || has_ended {
                return Poll::Ready(Ok(()));
            }
            this.scanned = scan(&mut this.unseen, &mut this.held);
        }
        let count = this.scanned.min(buffer.remaining());
        buffer.put_slice(&this.held[..count]);
        (this.held, this.scanned) = (this.held.split_off(count), this.scanned - count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Masked {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join;
    use pinion_testkit::fuzz::{Rounds, scribble};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::memory::run;

    /// A padded HEADERS frame with a priority and a size update, then a DATA frame that looks like HEADERS.
    fn frames(authority: &[u8]) -> Vec<u8> {
        let fields = [b"\x01\0\0\0\0\0\x3f\x01\x83\x04\x02/a", authority, b"\0"].concat();
        let headers = [0, 0, fields.len() as u8, HEADERS, PADDED | PRIORITY, 0, 0, 0, 1];
        [
            &[0; PREFACE_BYTES][..],
            &headers,
            &fields,
            b"\0\0\x0c\0\0\0\0\0\x01\0\0\x03\x01\0\0\0\0\x01\x41\x01:",
        ]
        .concat()
    }

    async fn masked(bytes: &[u8], bytes_per_read: usize) -> Vec<u8> {
        let ((mut near, far), mut out) = (tokio::io::duplex(bytes_per_read), Vec::new());
        let send = async move { near.write_all(bytes).await };
        join(send, Masked::new(Box::new(far)).read_to_end(&mut out)).await.1.unwrap();
        out
    }

    #[test]
    fn only_the_authority_changes_however_fuzzed_frames_arrive() {
        run(async {
            // `a:1,[(+` becomes `0B0X$!+`.
            let sample =
                frames(b"\x10\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f\x88\x1d\xc0\xfd\x7f\xef\xfa\xff\x7f");
            assert_eq!(
                masked(&sample, 1).await,
                frames(b"\x10\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f\x88\x05\xd0\x7e\x7f\xe7\xf8\xff\x7f")
            );
            for mut rng in &mut Rounds::new("fuzzed_frames", 1000) {
                let mut bytes = sample.clone();
                scribble(&mut bytes[PREFACE_BYTES..], &mut rng);
                assert_eq!(masked(&bytes, rng.usize(1..20)).await, masked(&bytes, 1000).await, "{bytes:?}");
            }
        });
    }
}
