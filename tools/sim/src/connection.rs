//! A client connection to a simulated cluster, with a bound on the time to a reply.

use pinion_io::Mono;
use pinion_protocol::resp::reply::Value;
use pinion_server_testkit::ClusterClient;

use super::patient::Patient;
use crate::mirror::Requests;

/// The longest wait for the next reply in milliseconds of virtual time, not counting pauses of the node. A WATCH and
/// the read after it may be answered together, and may each take the server's request timeout of 10 seconds, on a slow clock.
pub(super) const ANSWER_MS_MAX: u64 = 25_000;

/// A connection with at most one set of requests in flight, which a `T` describes.
pub(super) struct Connection<T> {
    pub line: ClusterClient,
    input: Vec<u8>,
    pending: Option<Pending<T>>,
}

struct Pending<T> {
    tag: T,
    replies: usize,
    since: Mono,
    /// How long the node had been paused by then.
    paused_ms: u64,
}

/// The state of a connection.
pub(super) enum Polled<T> {
    /// It is idle, or still waits.
    Nothing,
    Answered(T, Vec<Value>),
    /// The outcome of its requests is unknown.
    Closed,
}

impl<T: std::fmt::Debug> Connection<T> {
    /// Connects to a random core of a node, if the node runs.
    pub fn open(patient: &mut Patient, node: usize, rng: &mut fastrand::Rng) -> Option<Self> {
        let core = rng.usize(..patient.cluster.node(node)?.machines().count());
        Some(Self { line: patient.cluster.connect(node, core), input: Vec::new(), pending: None })
    }

    pub const fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    pub fn send(&mut self, patient: &mut Patient, requests: &Requests, tag: T) {
        let (since, paused_ms) = (patient.cluster.now(), patient.paused_ms[self.line.node]);
        self.pending = Some(Pending { tag, replies: requests.replies, since, paused_ms });
        patient.cluster.send(self.line, &requests.bytes);
    }

    /// Takes what has arrived. An overdue reply and an unrequested one are errors.
    pub fn poll(&mut self, patient: &mut Patient) -> Result<Polled<T>, String> {
        let Some(bytes) = patient.cluster.take_received(self.line) else { return Ok(Polled::Closed) };
        self.input.extend(&bytes);
        let count = self.pending.as_ref().map_or(1, |pending| pending.replies);
        if !bytes.is_empty()
            && let Some((replies, length)) = parse(&self.input, count)?
        {
            self.input.drain(..length);
            return match self.pending.take() {
                Some(pending) if self.input.is_empty() => Ok(Polled::Answered(pending.tag, replies)),
                _ => Err(format!("unrequested reply: {replies:?} {}", self.input.escape_ascii())),
            };
        }
        let Some(Pending { tag, since, paused_ms, .. }) = &mut self.pending else {
            return Ok(Polled::Nothing);
        };
        // The timeout begins anew with each reply of a pipeline.
        if !bytes.is_empty() {
            (*since, *paused_ms) = (patient.cluster.now(), patient.paused_ms[self.line.node]);
        }
        let (line, limit_ms) = (self.line, ANSWER_MS_MAX + patient.paused_ms[self.line.node] - *paused_ms);
        if patient.cluster.now() > since.plus_millis(limit_ms) {
            let groups = patient.describe();
            return Err(format!(
                "no reply within {limit_ms} ms to {tag:?}, on {line:?} since {since:?}: {groups}"
            ));
        }
        Ok(Polled::Nothing)
    }
}

/// The first `count` replies in `input` and their length, once all have arrived.
pub(super) fn parse(input: &[u8], count: usize) -> Result<Option<(Vec<Value>, usize)>, String> {
    let (mut replies, mut at) = (Vec::new(), 0);
    while replies.len() < count {
        let Some((reply, length)) = Value::parse(&input[at..]).map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        replies.push(reply);
        at += length;
    }
    Ok(Some((replies, at)))
}
