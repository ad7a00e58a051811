//! The TLS session of one connection. It decrypts records and encrypts plaintext.

use rustls::CommonState;
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus};

use super::nodes::server_name;
use super::{Identity, NodeIdentity};
use crate::endpoint::Endpoint;

/// What a session takes beside what it has received and not opened, in bytes: keys, secrets and their schedules.
pub const SESSION_BYTES: usize = 8 << 10;
/// Plain bytes of a record, at most.
const RECORD_BYTES: usize = 16 << 10;
/// What sealing adds to a record, at most.
const RECORD_OVERHEAD_BYTES: usize = 64;
/// What may be held of a record or a message that is not whole: of the messages of clients only chains of certificates come near.
const UNOPENED_BYTES_MAX: usize = 64 << 10;
/// Room for a farewell.
const FAREWELL_BYTES: usize = 128;

/// Nothing can be sealed: the keys of a connection are worn out and its protocol knows no new ones, or it has none (any more).
#[derive(Debug, PartialEq, Eq)]
pub struct Exhausted;

/// Which end of a connection this is.
enum End {
    Accepted(Box<UnbufferedServerConnection>),
    Dialed(Box<UnbufferedClientConnection>),
}

/// What a step is taken for.
enum Work<'a> {
    /// To hand on the bytes of records.
    Open(&'a mut dyn FnMut(&[u8])),
    /// To make records of these bytes.
    Seal(&'a [u8]),
    /// To say that nothing more will be sent.
    Farewell,
}

/// What came of a step.
enum Stepped {
    /// Another one follows.
    On,
    PeerEnded,
    Sealed,
    /// Nothing can be done.
    Stuck,
    Failed(rustls::Error),
}

impl End {
    fn state(&self) -> &CommonState {
        match self {
            Self::Accepted(tls) => tls,
            Self::Dialed(tls) => tls,
        }
    }

    /// Takes one step, and appends what is for the peer to `out`. Answers how many bytes of `incoming` are done with.
    fn step(&mut self, incoming: &mut [u8], work: &mut Work<'_>, out: &mut Vec<u8>) -> (usize, Stepped) {
        match self {
            Self::Accepted(tls) => step(tls.process_tls_records(incoming), work, out),
            Self::Dialed(tls) => step(tls.process_tls_records(incoming), work, out),
        }
    }
}

/// The TLS state of one connection, with its buffered input and output.
pub struct Session {
    tls: End,
    /// Received and not opened: what came since the last [`Session::open`], behind a part of a record.
    incoming: Vec<u8>,
    /// What TLS itself has to tell the peer: its part of the handshake, tickets, alerts.
    outgoing: Vec<u8>,
    /// The peer has said that it will send no more.
    peer_ended: bool,
    /// The peer did not keep to the protocol, or was refused: nothing is opened or sealed any more.
    failed: bool,
}

impl Session {
    /// The server's side of a connection that has just been made.
    ///
    /// # Errors
    /// None that the identity's loading has not found before.
    pub fn new(identity: &Identity) -> Result<Self, rustls::Error> {
        Ok(Self::of(End::Accepted(Box::new(UnbufferedServerConnection::new(identity.config())?))))
    }

    /// The client side of a connection to `endpoint`. It speaks first: see [`Session::take_outgoing`]. If `endpoint` has
    /// a host name, the certificate of the peer must have that name.
    ///
    /// # Errors
    /// When no certificate can have that name.
    pub fn dial(identity: &NodeIdentity, endpoint: &Endpoint) -> Result<Self, rustls::Error> {
        let tls = UnbufferedClientConnection::new(identity.dialing.clone(), server_name(endpoint)?)?;
        let mut session = Self::of(End::Dialed(Box::new(tls)));
        session.open(&mut Vec::new(), &mut |_| ())?;
        Ok(session)
    }

    const fn of(tls: End) -> Self {
        Self { tls, incoming: Vec::new(), outgoing: Vec::new(), peer_ended: false, failed: false }
    }

    /// Takes bytes from the peer, to be opened later. `scratch` is memory that sessions share: whoever needs none has none.
    pub fn receive(&mut self, bytes: &[u8], scratch: &mut Vec<u8>) {
        if self.failed {
            return;
        }
        if self.incoming.capacity() == 0 {
            std::mem::swap(&mut self.incoming, scratch);
        }
        self.incoming.extend_from_slice(bytes);
    }

    /// Opens every record that has arrived whole, and hands its bytes to `each`. In the handshake this may take a millisecond.
    ///
    /// # Errors
    /// When the peer does not keep to the protocol or is refused: once, and then everything that it sends is ignored. What is to
    /// be told to it is in [`Session::take_outgoing`].
    pub fn open(&mut self, scratch: &mut Vec<u8>, each: &mut dyn FnMut(&[u8])) -> Result<(), rustls::Error> {
        let (mut done, mut failure) = (0, None);
        while !self.failed {
            let (discard, stepped) =
                self.tls.step(&mut self.incoming[done..], &mut Work::Open(each), &mut self.outgoing);
            done += discard;
            match stepped {
                Stepped::On => {}
                Stepped::PeerEnded => self.peer_ended = true,
                Stepped::Failed(error) => (failure, self.failed) = (Some(error), true),
                Stepped::Sealed | Stepped::Stuck => break,
            }
        }
        if failure.is_some() {
            self.fetch_alert();
        } else if self.incoming.len() - done > UNOPENED_BYTES_MAX {
            failure = Some(rustls::Error::PeerSentOversizedRecord);
            self.failed = true;
        }
        // What is left is a part of a record. It is kept in as many bytes as it has.
        let rest = if self.failed { Vec::new() } else { self.incoming[done..].to_vec() };
        let mut used = std::mem::replace(&mut self.incoming, rest);
        used.clear();
        if used.capacity() > scratch.capacity() && used.capacity() <= 4 * RECORD_BYTES {
            *scratch = used;
        }
        failure.map_or(Ok(()), Err)
    }

    /// Takes what TLS has to tell the peer of a failure. What was received is not looked at again: it would fail once more, and
    /// the protocol has but one alert.
    fn fetch_alert(&mut self) {
        while self.tls.state().wants_write() {
            let (_, stepped) = self.tls.step(&mut [], &mut Work::Open(&mut |_| ()), &mut self.outgoing);
            if !matches!(stepped, Stepped::On) {
                break;
            }
        }
    }

    /// Whether [`Session::open`] has failed.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.failed
    }

    /// Whether bytes may not be exchanged yet.
    #[must_use]
    pub fn is_handshaking(&self) -> bool {
        self.tls.state().is_handshaking()
    }

    /// Whether the peer has said that it will send no more. It may still read.
    #[must_use]
    pub const fn is_ended(&self) -> bool {
        self.peer_ended
    }

    /// Takes what TLS itself has to tell the peer. It leaves before anything that is sealed from now on.
    pub fn take_outgoing(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.outgoing)
    }

    /// Appends `plain` to `out`, as records.
    ///
    /// # Errors
    /// When the connection must end: its keys are worn out, or it has failed.
    pub fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> Result<(), Exhausted> {
        self.write(Work::Seal(plain), out)
    }

    /// Appends to `out` that nothing more will be sent.
    ///
    /// # Errors
    /// When the connection is past that.
    pub fn say_farewell(&mut self, out: &mut Vec<u8>) -> Result<(), Exhausted> {
        self.write(Work::Farewell, out)
    }

    fn write(&mut self, mut work: Work<'_>, out: &mut Vec<u8>) -> Result<(), Exhausted> {
        // In the handshake there may be records that were not opened: they are not to be, in passing.
        while !self.failed && !self.is_handshaking() {
            // Nothing of it is whole: it is shown because the session remembers how far it has looked.
            match self.tls.step(&mut self.incoming, &mut work, out).1 {
                Stepped::On => {}
                Stepped::PeerEnded => self.peer_ended = true,
                Stepped::Sealed => return Ok(()),
                Stepped::Stuck | Stepped::Failed(_) => break,
            }
        }
        Err(Exhausted)
    }

    /// Bytes that were received and belong to no whole record, or message.
    #[must_use]
    pub const fn unopened_bytes(&self) -> usize {
        self.incoming.len()
    }

    /// Bytes of memory that this session takes.
    #[must_use]
    pub const fn held_bytes(&self) -> usize {
        SESSION_BYTES + self.incoming.len() + self.outgoing.capacity()
    }
}

fn step<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    work: &mut Work<'_>,
    out: &mut Vec<u8>,
) -> (usize, Stepped) {
    let UnbufferedStatus { mut discard, state } = status;
    let stepped = match (state, work) {
        (Ok(ConnectionState::ReadTraffic(mut traffic)), Work::Open(each)) => {
            while let Some(Ok(record)) = traffic.next_record() {
                discard += record.discard;
                each(record.payload);
            }
            Stepped::On
        }
        (Ok(ConnectionState::WriteTraffic(mut traffic)), Work::Seal(plain)) => {
            let room = plain.len() + (plain.len() / RECORD_BYTES + 1) * RECORD_OVERHEAD_BYTES;
            encrypt(room, out, |out| traffic.encrypt(plain, out))
        }
        (Ok(ConnectionState::WriteTraffic(mut traffic)), Work::Farewell) => {
            encrypt(FAREWELL_BYTES, out, |out| traffic.queue_close_notify(out))
        }
        (Ok(ConnectionState::EncodeTlsData(data)), _) => {
            encode(data, out);
            Stepped::On
        }
        (Ok(ConnectionState::TransmitTlsData(data)), _) => {
            data.done();
            Stepped::On
        }
        (Ok(ConnectionState::PeerClosed), _) => Stepped::PeerEnded,
        (Ok(_), _) => Stepped::Stuck,
        (Err(error), _) => Stepped::Failed(error),
    };
    (discard, stepped)
}

fn encrypt(
    mut room: usize,
    out: &mut Vec<u8>,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, EncryptError>,
) -> Stepped {
    let at = out.len();
    loop {
        out.resize(at + room, 0);
        let (written, stepped) = match write(&mut out[at..]) {
            Ok(written) => (written, Stepped::Sealed),
            Err(EncryptError::EncryptExhausted) => (0, Stepped::Stuck),
            Err(EncryptError::InsufficientSize(error)) => {
                room = error.required_size;
                continue;
            }
        };
        out.truncate(at + written);
        return stepped;
    }
}

fn encode<Data>(mut data: EncodeTlsData<'_, Data>, out: &mut Vec<u8>) {
    let (at, mut room) = (out.len(), RECORD_OVERHEAD_BYTES);
    loop {
        out.resize(at + room, 0);
        match data.encode(&mut out[at..]) {
            Ok(written) => return out.truncate(at + written),
            Err(EncodeError::InsufficientSize(error)) => room = error.required_size,
            Err(EncodeError::AlreadyEncoded) => return out.truncate(at),
        }
    }
}
