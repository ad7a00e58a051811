//! The connection from a session to a core.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::commands::Batch;
use crate::protocol::resp::parse_i64;

/// The size of the replies to one request.
pub(super) const REPLY_BYTES_MAX: usize = 4 << 20;
/// The time for the replies to one request.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// A client connection to a core.
pub(super) struct Link(UnixStream);

impl Link {
    pub(super) fn new(stream: std::os::unix::net::UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        UnixStream::from_std(stream).map(Self)
    }

    /// Sends commands and returns their replies, or `None` if those were too large and were discarded. After an
    /// error, the link must not be used again.
    pub(super) async fn exchange(&mut self, batch: &Batch) -> io::Result<Option<Vec<u8>>> {
        timeout(REPLY_TIMEOUT, self.transfer(batch)).await?
    }

    async fn transfer(&self, batch: &Batch) -> io::Result<Option<Vec<u8>>> {
        let (mut unsent, mut replies, mut buffer) = (&batch.bytes[..], Some(Vec::new()), vec![0; 16 << 10]);
        let mut framing = Framing { values_left: batch.count, ..Framing::default() };
        // Reads while it writes, because a core stops reading from a client that leaves replies unread.
        while !framing.is_complete() {
            let interest =
                if unsent.is_empty() { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
            self.0.ready(interest).await?;
            if !unsent.is_empty() {
                unsent = &unsent[unless_blocked(self.0.try_write(unsent))?.unwrap_or(0)..];
            }
            let received = match unless_blocked(self.0.try_read(&mut buffer))? {
                Some(0) => return Err(ErrorKind::UnexpectedEof.into()),
                count => &buffer[..count.unwrap_or(0)],
            };
            framing.advance(received)?;
            replies = replies.filter(|replies| replies.len() + received.len() <= REPLY_BYTES_MAX);
            replies.iter_mut().for_each(|replies| replies.extend_from_slice(received));
        }
        Ok(replies)
    }
}

fn unless_blocked(outcome: io::Result<usize>) -> io::Result<Option<usize>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Finds the end of a number of RESP2 values in a stream, without keeping them.
#[derive(Default)]
struct Framing {
    /// The values whose first line is still to come, array elements included.
    values_left: usize,
    /// The rest of the current bulk string and its line ending.
    bulk_bytes_left: usize,
    /// The received part of the current line.
    line: Vec<u8>,
}

impl Framing {
    const fn is_complete(&self) -> bool {
        self.values_left == 0 && self.bulk_bytes_left == 0
    }

    fn advance(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        loop {
            let skipped = self.bulk_bytes_left.min(bytes.len());
            self.bulk_bytes_left -= skipped;
            bytes = &bytes[skipped..];
            let Some(end) = memchr::memchr(b'\n', bytes) else {
                self.line.extend_from_slice(bytes);
                return Ok(());
            };
            self.line.extend_from_slice(&bytes[..end]);
            bytes = &bytes[end + 1..];
            self.values_left = self.values_left.checked_sub(1).ok_or(ErrorKind::InvalidData)?;
            // A null has the length -1.
            let length = |digits: &[u8]| parse_i64(digits).and_then(|length| usize::try_from(length).ok());
            match self.line.as_slice() {
                [b'*', digits @ .., b'\r'] => self.values_left += length(digits).unwrap_or(0),
                [b'$', digits @ .., b'\r'] => {
                    self.bulk_bytes_left = length(digits).map_or(0, |length| length + 2)
                }
                _ => {}
            }
            self.line.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_end_at_their_last_byte_however_they_are_cut() {
        let replies =
            b"+OK\r\n*3\r\n$-1\r\n*0\r\n*2\r\n:1\r\n$0\r\n\r\n-ERR *1\r\n*-1\r\n$7\r\n\r\n*9\r\n$\r\n";
        for size in 1..=replies.len() {
            let mut framing = Framing { values_left: 5, ..Framing::default() };
            for chunk in replies.chunks(size) {
                assert!(!framing.is_complete(), "chunks of {size}");
                framing.advance(chunk).unwrap();
            }
            assert!(framing.is_complete(), "chunks of {size}");
        }
    }
}
