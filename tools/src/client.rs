//! A blocking Redis client: enough for tools, no more.
#![expect(clippy::disallowed_types, reason = "a client has sockets of its own")]

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use pinion_bench::tls::Dialer;
use pinion_protocol::resp::Protocol;
use pinion_protocol::resp::reply::{Framer, Value};
use rustls::StreamOwned;

/// What carries the bytes of a connection.
trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// One connection. Requests are buffered until [`Client::flush`].
pub struct Client {
    reader: BufReader<Box<dyn Stream>>,
    out: Vec<u8>,
}

impl Client {
    /// Connects; a read that waits longer than `timeout` fails.
    ///
    /// # Errors
    /// When the address cannot be resolved or nobody listens there.
    pub fn connect(address: impl ToSocketAddrs, timeout: Duration) -> io::Result<Self> {
        Ok(Self::over(dial(address, timeout)?))
    }

    /// The same over TLS.
    ///
    /// # Errors
    /// Those of [`Client::connect`], and when one end does not trust the other.
    pub fn connect_secure(
        address: impl ToSocketAddrs,
        dialer: &Dialer,
        timeout: Duration,
    ) -> io::Result<Self> {
        let mut stream = StreamOwned::new(dialer.begin()?, dial(address, timeout)?);
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        Ok(Self::over(stream))
    }

    /// The same through a socket file.
    ///
    /// # Errors
    /// When nobody listens there.
    pub fn connect_file(path: &Path, timeout: Duration) -> io::Result<Self> {
        let socket = UnixStream::connect(path)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        Ok(Self::over(socket))
    }

    fn over(stream: impl Stream + 'static) -> Self {
        Self { reader: BufReader::with_capacity(64 << 10, Box::new(stream)), out: Vec::new() }
    }

    /// Adds a command to what [`Client::flush`] sends.
    pub fn push(&mut self, command: &[&[u8]]) {
        self.out.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
        for argument in command {
            self.out.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
            self.out.extend_from_slice(argument);
            self.out.extend_from_slice(b"\r\n");
        }
    }

    /// Adds a whole request as it goes over the wire.
    pub fn push_bytes(&mut self, request: &[u8]) {
        self.out.extend_from_slice(request);
    }

    /// Sends everything pushed.
    ///
    /// # Errors
    /// When the connection fails: any part of it may have arrived.
    pub fn flush(&mut self) -> io::Result<()> {
        let stream = self.reader.get_mut();
        let sent = stream.write_all(&self.out).and_then(|()| stream.flush());
        self.out.clear();
        sent
    }

    /// The next reply.
    ///
    /// # Errors
    /// When the connection ends or fails, or the reply is not RESP2.
    pub fn reply(&mut self) -> io::Result<Value> {
        let (mut framer, mut reply) = (Framer::new(Protocol::Resp2), Vec::new());
        loop {
            let received = match self.reader.fill_buf() {
                Ok([]) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                received => received?,
            };
            let end = framer.advance(received);
            // Invalid input is consumed too, so that the next call does not fail on it again.
            let len = if let Ok(Some(len)) = end { len } else { received.len() };
            reply.extend_from_slice(&received[..len]);
            self.reader.consume(len);
            if end?.is_some() {
                return Ok(Value::from_resp2(&reply));
            }
        }
    }

    /// Sends one command and waits for its reply.
    ///
    /// # Errors
    /// As [`Client::flush`] and [`Client::reply`].
    pub fn call(&mut self, command: &[&[u8]]) -> io::Result<Value> {
        self.push(command);
        self.flush()?;
        self.reply()
    }
}

fn dial(address: impl ToSocketAddrs, timeout: Duration) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(input: &[u8]) -> Client {
        Client::over(io::Cursor::new(input.to_vec()))
    }

    #[test]
    fn pipelined_replies_are_read_across_buffers() {
        let long = "x".repeat(200_000);
        let input = format!("+OK\r\n*3\r\n$200000\r\n{long}\r\n$-1\r\n*-1\r\n-ERR no\r\n:1\r\n$2\r\na");
        let array = vec![Value::Bulk(Some(long.into())), Value::Bulk(None), Value::Array(Vec::new())];
        let replies =
            [Value::Simple("OK".into()), Value::Array(array), Value::Error("ERR no".into()), Value::Int(1)];
        let (mut client, mut rest) = (client(input.as_bytes()), input.as_bytes());
        for expected in replies {
            assert_eq!(client.reply().unwrap(), expected);
            let (value, len) = Value::parse(rest).unwrap().unwrap();
            assert_eq!(value, expected);
            rest = &rest[len..];
        }
        assert_eq!(client.reply().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(Value::parse(rest).unwrap(), None);
    }

    #[test]
    fn resp3_and_excessive_nesting_are_refused() {
        let nested = |depth| ("*1\r\n".repeat(depth) + ":1\r\n").into_bytes();
        assert!(client(&nested(1024)).reply().is_ok());
        for input in [b"_\r\n".to_vec(), nested(100_000)] {
            assert_eq!(client(&input).reply().unwrap_err().kind(), io::ErrorKind::InvalidData);
            assert_eq!(Value::parse(&input).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
