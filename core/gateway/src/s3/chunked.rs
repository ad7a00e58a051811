//! Decodes `aws-chunked` bodies.
//!
//! The bytes of a chunk are passed on before its signature is verified, so a chunk of any size needs no memory.
//! They become visible only after the whole body is accepted.

use bytes::Bytes;
use ring::digest::{Context, SHA256};

use super::fault::{Code, Fault, Result};
use crate::signature::Chain;

const LINE_BYTES_MAX: usize = 256;
const TRAILER_BYTES_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Size,
    /// With the bytes that are left.
    Data(u64),
    DataEnd,
    Trailer,
}

pub struct Decoder {
    state: State,
    /// The incomplete line, or the trailer.
    text: Vec<u8>,
    /// `None` if signatures are not verified.
    chain: Option<Chain>,
    signature: String,
    hash: Context,
}

fn malformed() -> Fault {
    Code::IncompleteBody.with("The aws-chunked encoding is malformed or incomplete")
}

fn malformed_trailer() -> Fault {
    Code::MalformedTrailerError.with("The trailer must have exactly the checksum that x-amz-trailer names")
}

impl Decoder {
    pub fn new(chain: Option<Chain>) -> Self {
        Self {
            state: State::Size,
            text: Vec::new(),
            chain,
            signature: String::new(),
            hash: Context::new(&SHA256),
        }
    }

    /// Consumes the start of `input`, and returns the data in it, which can be empty.
    pub fn decode(&mut self, input: &mut Bytes) -> Result<Bytes> {
        match self.state {
            State::Data(left) => {
                let len = left.min(input.len() as u64);
                let data = input.split_to(len as usize);
                if self.chain.is_some() {
                    self.hash.update(&data);
                }
                self.state = if len == left { State::DataEnd } else { State::Data(left - len) };
                return Ok(data);
            }
            State::Trailer if self.text.len() + input.len() > TRAILER_BYTES_MAX => {
                return Err(malformed_trailer());
            }
            State::Trailer => self.text.extend_from_slice(&std::mem::take(input)),
            State::Size | State::DataEnd => {
                let len = input.iter().position(|&byte| byte == b'\n').map_or(input.len(), |at| at + 1);
                if self.text.len() + len > LINE_BYTES_MAX {
                    return Err(malformed());
                }
                self.text.extend_from_slice(&input.split_to(len));
                if self.text.ends_with(b"\n") {
                    let line = String::from_utf8(std::mem::take(&mut self.text)).map_err(|_| malformed())?;
                    self.state = self.after_line(line.strip_suffix("\r\n").ok_or_else(malformed)?)?;
                }
            }
        }
        Ok(Bytes::new())
    }

    fn after_line(&mut self, line: &str) -> Result<State> {
        if self.state == State::DataEnd {
            return if line.is_empty() {
                self.verify_chunk().map(|()| State::Size)
            } else {
                Err(malformed())
            };
        }
        let (size, signature) = line.split_once(";chunk-signature=").unwrap_or((line, ""));
        signature.clone_into(&mut self.signature);
        match u64::from_str_radix(size, 16).map_err(|_| malformed())? {
            0 => self.verify_chunk().map(|()| State::Trailer),
            size => Ok(State::Data(size)),
        }
    }

    fn verify_chunk(&mut self) -> Result<()> {
        let Some(chain) = &mut self.chain else { return Ok(()) };
        let hash = std::mem::replace(&mut self.hash, Context::new(&SHA256)).finish();
        Ok(chain.verify_chunk(hash.as_ref(), &self.signature)?)
    }

    /// Checks that the body is whole, and returns the value of the trailer that was announced.
    pub fn finish(&mut self, trailer: Option<&str>) -> Result<Option<String>> {
        if self.state != State::Trailer {
            return Err(malformed());
        }
        // Clients differ in their line ends and blank lines.
        let text = String::from_utf8_lossy(&self.text);
        let mut lines = Vec::from_iter(
            text.lines().filter(|line| !line.is_empty()).map(|line| line.split_once(':').unwrap_or_default()),
        );
        let signature = lines.pop_if(|(name, _)| *name == "x-amz-trailer-signature").unwrap_or_default().1;
        match (trailer, &lines[..]) {
            (None, []) => Ok(None),
            (Some(trailer), [(name, value)]) if name.eq_ignore_ascii_case(trailer) => {
                if let Some(chain) = &mut self.chain {
                    chain.verify_trailer(
                        &format!("{trailer}:{}", value.trim_matches(' ')),
                        signature.trim_matches(' '),
                    )?;
                }
                Ok(Some(value.trim_matches(' ').to_owned()))
            }
            _ => Err(malformed_trailer()),
        }
    }
}
