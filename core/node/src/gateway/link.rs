//! A connection from a gateway to a core, over a pipe in memory.

use std::io::{self, ErrorKind};

use pinion_gateway::pool::Reservation;
use pinion_protocol::resp::Protocol;
use pinion_protocol::resp::reply::{Framer, Token};
use pinion_runtime::linux::{Pipe, Pipes};

/// The strings and integers of a reply, or its error.
pub(super) type Reply = Result<Vec<Vec<u8>>, String>;

/// Encodes a command.
pub(super) fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut command = Vec::with_capacity(words.iter().map(|word| word.len() + 16).sum());
    let header = |command: &mut Vec<u8>, kind: u8, len: usize| {
        command.push(kind);
        command.extend_from_slice(itoa::Buffer::new().format(len).as_bytes());
        command.extend_from_slice(b"\r\n");
    };
    header(&mut command, b'*', words.len());
    for word in words {
        header(&mut command, b'$', word.len());
        command.extend_from_slice(word);
        command.extend_from_slice(b"\r\n");
    }
    command
}

/// After an error, or a future that was dropped, it must not be used again.
pub(super) struct Link {
    pipe: Pipe,
    framer: Framer,
    /// Received bytes. The next reply begins at `start`.
    input: Vec<u8>,
    start: usize,
}

impl Link {
    pub fn connect(pipes: &Pipes, clients_max: usize) -> io::Result<Self> {
        let pipe = pipes.connect(clients_max).ok_or_else(|| io::Error::other("maxclients is reached"))?;
        Ok(Self { pipe, framer: Framer::new(Protocol::Resp2), input: Vec::new(), start: 0 })
    }

    /// Whether the core has not closed it while it was idle.
    pub fn is_open(&self) -> bool {
        self.pipe.is_idle()
    }

    pub fn send(&self, commands: Vec<u8>) {
        self.pipe.send(commands);
    }

    /// The next reply or message. If `memory` cannot grow with it, it is discarded and counts as an error reply.
    pub async fn receive(&mut self, mut memory: Option<&mut Reservation>) -> io::Result<Reply> {
        let (mut scanned, mut refusal) = (self.start, Ok(()));
        let end = loop {
            let last = self.framer.advance(&self.input[scanned..])?;
            let len = last.unwrap_or(self.input.len() - scanned);
            // The reply exists twice while it is converted.
            refusal = refusal.and_then(|()| memory.as_mut().map_or(Ok(()), |memory| memory.grow(2 * len)));
            scanned += len;
            if last.is_some() {
                break scanned;
            }
            if let (Err(_), Some(memory)) = (refusal, &mut memory) {
                (self.input, self.start, scanned) = (Vec::new(), 0, 0);
                memory.clear();
            }
            let bytes = self.pipe.receive().await.ok_or(ErrorKind::UnexpectedEof)?;
            if self.input.is_empty() {
                self.input = bytes;
            } else {
                scanned -= self.input.drain(..std::mem::take(&mut self.start)).len();
                self.input.extend_from_slice(&bytes);
            }
        };
        let reply = match refusal {
            Ok(()) => flatten(&self.input[self.start..end]),
            Err(error) => Ok(Err(format!("OVERLOADED {error}"))),
        };
        self.start = end;
        if end == self.input.len() {
            (self.input, self.start) = (Vec::new(), 0);
        }
        reply
    }
}

/// Converts a complete reply. No command of a gateway replies with a null.
fn flatten(mut reply: &[u8]) -> io::Result<Reply> {
    let mut strings = Vec::new();
    while let Some(token) = Token::take(&mut reply) {
        match token {
            Token::Error(text) => return Ok(Err(String::from_utf8_lossy(text).into_owned())),
            Token::Bulk(bytes) => strings.push(bytes.to_vec()),
            Token::Integer(number) => strings.push(number.to_string().into_bytes()),
            Token::Simple(_) | Token::Array(_) => {}
            _ => return Err(ErrorKind::InvalidData.into()),
        }
    }
    Ok(Ok(strings))
}
