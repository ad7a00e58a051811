//! A connection from a gateway to a core, over a socket pair.

use std::io::{self, ErrorKind};

use pinion_command::protocol::resp::Protocol;
use pinion_command::protocol::resp::reply::{Framer, Token};
use pinion_gateway::pool::Reservation;
use pinion_host::host::GATEWAY_ADDRESS;
use pinion_host::host::linux::{Arrival, Siblings, Way};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The least room for a read, and the buffer that an idle link keeps.
const READ_BYTES: usize = 8 << 10;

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
    stream: UnixStream,
    framer: Framer,
    /// The bytes received after the last reply.
    input: Vec<u8>,
}

impl Link {
    pub fn connect(cores: &Siblings, clients_max: usize) -> io::Result<Self> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        if !cores.adopt(
            Arrival { socket: theirs.into(), way: Way::Unix(GATEWAY_ADDRESS), name: None },
            clients_max,
        ) {
            return Err(io::Error::other("maxclients is reached"));
        }
        ours.set_nonblocking(true)?;
        let stream = UnixStream::from_std(ours)?;
        Ok(Self { stream, framer: Framer::new(Protocol::Resp2), input: Vec::new() })
    }

    /// Whether the core has not closed it while it was idle.
    pub fn is_open(&self) -> bool {
        self.stream.try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    pub async fn send(&mut self, commands: &[u8]) -> io::Result<()> {
        self.stream.write_all(commands).await
    }

    /// The next reply or message. If `memory` cannot grow with it, it is discarded and counts as an error reply.
    pub async fn receive(&mut self, mut memory: Option<&mut Reservation>) -> io::Result<Reply> {
        let (mut scanned, mut refusal) = (0, Ok(()));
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
                (self.input, scanned) = (Vec::new(), 0);
                memory.clear();
            }
            self.input.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        };
        let reply = match refusal {
            Ok(()) => flatten(&self.input[..end]),
            Err(error) => Ok(Err(format!("OVERLOADED {error}"))),
        };
        self.input.drain(..end);
        if self.input.len() < READ_BYTES {
            self.input.shrink_to(READ_BYTES);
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
