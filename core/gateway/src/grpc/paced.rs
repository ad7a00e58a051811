//! Makes a connection yield after it has read a frame's worth of bytes.
//!
//! The HTTP/2 library reads until its whole window is full before any call runs. With many connections, these
//! windows would far exceed the memory pool. After a yield, the calls reserve or refuse what has arrived.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead as _, ReadBuf};

use super::authority::FRAME_BYTES_MAX;
use crate::service::Socket;

#[derive(Default)]
pub struct Pace {
    /// What was read since the last yield.
    read_bytes: usize,
}

impl Pace {
    pub fn poll_read(
        &mut self,
        stream: &mut Socket,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        let result = if self.read_bytes < FRAME_BYTES_MAX as usize {
            Pin::new(stream).poll_read(context, buffer)
        } else {
            context.waker().wake_by_ref();
            Poll::Pending
        };
        self.read_bytes = if result.is_ready() { self.read_bytes + buffer.filled().len() - start } else { 0 };
        result
    }
}
