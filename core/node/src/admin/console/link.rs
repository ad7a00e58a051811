//! The connection from a session to a core.

use std::io::{self, ErrorKind};
use std::time::Duration;

use pinion_protocol::resp::Protocol;
use pinion_protocol::resp::reply::Framer;
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::commands::Batch;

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
        let (mut framer, mut replies_left) = (Framer::new(Protocol::Resp2), batch.count);
        // Reads while it writes, because a core stops reading from a client that leaves replies unread.
        while replies_left > 0 {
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
            let mut rest = received;
            while let Some(len) = framer.advance(rest)? {
                replies_left = replies_left.checked_sub(1).ok_or(ErrorKind::InvalidData)?;
                rest = &rest[len..];
            }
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
