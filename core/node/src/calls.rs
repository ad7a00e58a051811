//! One greeting and its answer at the port for nodes, for who has no cores: a node before it is a member, and tools.
//!
//! What goes wrong with TLS ends a call and nothing else: who has shown no certificate must not be able to end a start.
#![expect(clippy::disallowed_types, reason = "who calls has no cores")]

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::handshake::Handshake;
use pinion_protocol::packet::{GREETING_BYTES_MAX, Kind, Packets, put};
use pinion_protocol::tls::{HUNG_UP, NodeIdentity, Session, explain};
use pinion_runtime::resolver::lookup;

/// Another node is given so long for each step of a call.
const TIMEOUT: Duration = Duration::from_millis(500);
/// A call has so many steps at most: who sends byte after byte would always be in time.
const READS_MAX: usize = 32;

/// Why a call came to nothing.
enum Failure {
    /// Nobody is there, or not in time.
    Silent,
    /// The two ends do not go together: why, and what to do.
    Misfit(String),
}

impl From<std::io::Error> for Failure {
    fn from(_: std::io::Error) -> Self {
        Self::Silent
    }
}

impl From<rustls::Error> for Failure {
    fn from(error: rustls::Error) -> Self {
        Self::Misfit(explain(&error))
    }
}

/// The handshake of a node, or the address that refused and its reason.
pub type Answer = Result<Handshake, (SocketAddr, String)>;

/// Who asks, and answers.
pub struct Caller<'a> {
    /// What it says of itself.
    pub own: Handshake,
    tls: Option<&'a NodeIdentity>,
    misfits: Mutex<BTreeMap<Endpoint, String>>,
}

impl<'a> Caller<'a> {
    pub fn new(own: Handshake, tls: Option<&'a NodeIdentity>) -> Self {
        Self { own, tls, misfits: Mutex::default() }
    }

    /// Asks one node who it is. It may have a reason to say nothing but that. `None`: there is no answer.
    pub fn ask(&self, address: &Endpoint) -> Option<Answer> {
        let answer = self.call_any(address);
        let before = self.misfits().remove(address);
        if let Err(Failure::Misfit(why)) = &answer {
            if before.as_ref() != Some(why) {
                tracing::warn!("no connection to node {address}: {why}");
            }
            self.misfits().insert(address.clone(), why.clone());
        }
        answer.ok()
    }

    /// Nodes that were there when they were asked last, and why they gave no answer.
    pub fn misfits(&self) -> MutexGuard<'_, BTreeMap<Endpoint, String>> {
        self.misfits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls the addresses of `endpoint` in turn, until one answers.
    fn call_any(&self, endpoint: &Endpoint) -> Result<Answer, Failure> {
        let (name, port) = match endpoint {
            Endpoint::Ip(address) => return self.call(endpoint, *address),
            Endpoint::Name(name, port) => (name, *port),
        };
        let mut failure = Failure::Silent;
        for ip in lookup(name).map_err(|cause| Failure::Misfit(format!("cannot resolve {name}: {cause}")))? {
            match self.call(endpoint, SocketAddr::new(ip, port)) {
                Ok(answer) => return Ok(answer),
                Err(Failure::Silent) => {}
                Err(misfit) => failure = misfit,
            }
        }
        Err(failure)
    }

    fn call(&self, endpoint: &Endpoint, address: SocketAddr) -> Result<Answer, Failure> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        let mut call = Call::begin(stream, self.tls.map(|tls| Session::dial(tls, endpoint)).transpose()?)?;
        while call.session.as_ref().is_some_and(Session::is_handshaking) {
            if !call.read()? {
                return Err(Failure::Misfit(HUNG_UP.to_owned()));
            }
        }
        call.send(Kind::Hello, &self.own);
        match call.receive()? {
            (Kind::Welcome, handshake) => Handshake::read(&handshake).map(Ok).map_err(Failure::Misfit),
            (Kind::Refusal, why) => Ok(Err((address, String::from_utf8_lossy(&why).into_owned()))),
            _ => Err(Failure::Silent),
        }
    }

    /// Tells somebody who has connected who this is. Answers what it said of itself.
    pub fn answer(&self, stream: TcpStream, from: SocketAddr) -> Option<Handshake> {
        let handshake = self.take_call(stream);
        if let Err(Failure::Misfit(why)) = &handshake {
            tracing::warn!("rejected {from} on the peer port: {why}");
        }
        handshake.ok()
    }

    fn take_call(&self, stream: TcpStream) -> Result<Handshake, Failure> {
        let mut call = Call::begin(stream, self.tls.map(|tls| Session::new(tls.accepting())).transpose()?)?;
        let (Kind::Hello, handshake) = call.receive()? else { return Err(Failure::Silent) };
        call.send(Kind::Welcome, &self.own);
        Handshake::read(&handshake).map_err(Failure::Misfit)
    }
}

/// One connection. Writes that fail are not looked at: the next read fails, too, or brings the reason.
struct Call {
    stream: TcpStream,
    session: Option<Session>,
    packets: Packets,
    reads_left: usize,
}

impl Call {
    fn begin(mut stream: TcpStream, mut session: Option<Session>) -> Result<Self, Failure> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        if let Some(session) = &mut session {
            let _ = stream.write_all(&session.take_outgoing());
        }
        Ok(Self { stream, session, packets: Packets::default(), reads_left: READS_MAX })
    }

    fn send(&mut self, kind: Kind, handshake: &Handshake) {
        let mut bytes = Vec::new();
        put(&mut bytes, kind, |out| out.extend(handshake.to_bytes()));
        if let Some(session) = &mut self.session {
            let _ = session.seal(&std::mem::take(&mut bytes), &mut bytes);
        }
        let _ = self.stream.write_all(&bytes);
    }

    fn receive(&mut self) -> Result<(Kind, Bytes), Failure> {
        loop {
            match self.packets.next(GREETING_BYTES_MAX) {
                Ok(Some(packet)) => return Ok(packet),
                Ok(None) if self.read()? => {}
                Ok(None) => return Err(Failure::Silent),
                Err(broken) => return Err(Failure::Misfit(broken.to_string())),
            }
        }
    }

    /// Takes what comes next. Answers whether that was not the end.
    fn read(&mut self) -> Result<bool, Failure> {
        self.reads_left = self.reads_left.checked_sub(1).ok_or(Failure::Silent)?;
        let mut bytes = [0; 4096];
        let count = self.stream.read(&mut bytes)?;
        if let Some(session) = &mut self.session {
            session.receive(&bytes[..count], &mut Vec::new());
            let opened = session.open(&mut Vec::new(), &mut |plain| self.packets.receive(plain));
            let _ = self.stream.write_all(&session.take_outgoing());
            opened?;
        } else {
            self.packets.receive(&bytes[..count]);
        }
        Ok(count > 0)
    }
}
