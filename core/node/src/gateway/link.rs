//! A connection from a gateway to a core, over a socket pair.

use std::io::{self, ErrorKind};

use pinion_command::protocol::resp::Protocol;
use pinion_command::protocol::resp::reply::{Framer, Token};
use pinion_host::host::GATEWAY_ADDRESS;
use pinion_host::host::linux::{Arrival, Siblings, Way};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The least room for a read, and the buffer that an idle link keeps.
const READ_BYTES: usize = 8 << 10;

/// The strings and integers of a reply, or its error.
pub(super) type Reply = Result<Vec<Vec<u8>>, String>;

/// After an error, or a call that was dropped, it must not be used again.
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

    pub async fn call(&mut self, words: &[&[u8]]) -> io::Result<Reply> {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            request.extend_from_slice(word);
            request.extend_from_slice(b"\r\n");
        }
        self.stream.write_all(&request).await?;
        self.receive().await
    }

    /// The next reply or message.
    pub async fn receive(&mut self) -> io::Result<Reply> {
        let mut scanned = 0;
        let end = loop {
            if let Some(len) = self.framer.advance(&self.input[scanned..])? {
                break scanned + len;
            }
            scanned = self.input.len();
            self.input.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        };
        let reply = flatten(&self.input[..end]);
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
