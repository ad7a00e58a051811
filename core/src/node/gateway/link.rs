//! A connection from a gateway to a core, over a socket pair.

use std::io::{self, ErrorKind};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use crate::host::GATEWAY_ADDRESS;
use crate::host::linux::{Arrival, Siblings, Way};
use crate::protocol::resp::parse_i64;

/// The strings and integers of a reply, or its error.
pub(super) type Reply = Result<Vec<Vec<u8>>, String>;

/// After an error, or a call that was dropped, it must not be used again.
pub(super) struct Link(BufReader<UnixStream>);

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
        Ok(Self(BufReader::new(UnixStream::from_std(ours)?)))
    }

    /// Whether the core has not closed it while it was idle.
    pub fn is_open(&self) -> bool {
        self.0.get_ref().try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    pub async fn call(&mut self, words: &[&[u8]]) -> io::Result<Reply> {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            request.extend_from_slice(word);
            request.extend_from_slice(b"\r\n");
        }
        self.0.get_mut().write_all(&request).await?;
        self.receive().await
    }

    /// The next reply or message.
    pub async fn receive(&mut self) -> io::Result<Reply> {
        let (mut strings, mut left, mut line) = (Vec::new(), 1, Vec::new());
        while left > 0 {
            line.clear();
            self.0.read_until(b'\n', &mut line).await?;
            let [kind, ref text @ .., b'\r', b'\n'] = line[..] else {
                return Err(ErrorKind::UnexpectedEof.into());
            };
            let len =
                || parse_i64(text).and_then(|len| usize::try_from(len).ok()).ok_or(ErrorKind::InvalidData);
            left -= 1;
            match kind {
                b'-' => return Ok(Err(String::from_utf8_lossy(text).into_owned())),
                b'*' => left += len()?,
                b'$' => {
                    let mut string = vec![0; len()? + 2];
                    self.0.read_exact(&mut string).await?;
                    string.truncate(string.len() - 2);
                    strings.push(string);
                }
                b':' => strings.push(text.to_vec()),
                _ => {}
            }
        }
        Ok(Ok(strings))
    }
}
