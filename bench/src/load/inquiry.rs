//! A connection for single questions.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::LoadError;
use super::connection::greet;
use super::options::request;
use super::value::Value;

/// Asks one server, and waits for each answer.
pub struct Inquiry {
    socket: TcpStream,
    /// Who is asked.
    pub address: SocketAddr,
}

impl Inquiry {
    /// Connects and says `greeting`; an answer may take as long as `timeout`.
    ///
    /// # Errors
    /// When the server cannot be reached or refuses the greeting.
    pub fn open(address: SocketAddr, greeting: &[Vec<u8>], timeout: Duration) -> Result<Self, LoadError> {
        let failed = |e| LoadError::Connection(format!("connecting to {address}"), e);
        let mut socket = TcpStream::connect_timeout(&address, timeout).map_err(failed)?;
        socket.set_read_timeout(Some(timeout)).map_err(failed)?;
        greet(&mut socket, greeting)?;
        Ok(Self { socket, address })
    }

    /// The answer to a command of these words; it may be an error of the server.
    ///
    /// # Errors
    /// When none comes, or one that is no reply.
    pub fn ask(&mut self, words: &[&str]) -> Result<Value, LoadError> {
        self.exchange(&request(words), &words.join(" "))
    }

    /// The same for a command line with the server's rules for quotes.
    ///
    /// # Errors
    /// Those of [`ask`](Self::ask).
    pub fn say(&mut self, line: &str) -> Result<Value, LoadError> {
        self.exchange(format!("{line}\r\n").as_bytes(), line)
    }

    fn exchange(&mut self, request: &[u8], name: &str) -> Result<Value, LoadError> {
        let failed = |e| LoadError::Connection(format!("asking {} for {name}", self.address), e);
        self.socket.write_all(request).map_err(failed)?;
        Value::read(&mut self.socket).map_err(failed)
    }
}
