//! Workloads and their checkers, shared by the cluster simulator and `pinionctl chaos`.
//!
//! A workload does no I/O and reads no clock. Its driver has these duties:
//!
//! 1. Call [`Workload::begin`], and then send the requests on an idle connection.
//! 2. Pass the replies to [`Workload::resume`]. Send the call that it returns on the same connection.
//!    A call that is never resumed has an unknown outcome, and its connection must not be used again.
//! 3. When the faults have ended and no call is outstanding, run [`Workload::audit`] in the same way
//!    until it returns no call.
//! 4. Call [`Workload::check`].

mod append;
mod bank;
mod graph;
mod pipelines;
mod queues;
mod reads;

use std::fmt;
use std::ops::Range;

use pinion_protocol::resp::reply::Value;

use super::Counts;
use crate::mirror::Requests;

/// A family of operations with its checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// Producers and consumers of lists, sets, sorted sets and streams
    Queues,
    /// Transactions that append to keys and read them
    Append,
    /// Transfers between accounts
    Bank,
    /// Counters that are read from replicas, in every read mode
    Reads,
    /// Pipelines of appends, reads and transactions, which must take effect in the order sent
    Pipelines,
}

impl Kind {
    /// Every workload.
    pub const ALL: [Self; 5] = [Self::Queues, Self::Append, Self::Bank, Self::Reads, Self::Pipelines];
}

/// Requests that a client sends together.
#[derive(Debug)]
pub struct Call {
    /// Identifies the call in [`Workload::resume`].
    pub id: usize,
    /// The commands.
    pub requests: Requests,
}

/// Generates operations, records their outcomes and checks the history.
pub struct Workload {
    kind: Kind,
    model: Box<dyn Model>,
    rng: fastrand::Rng,
    /// The time of the last event in nanoseconds. No two events share a time.
    now: u64,
    counts: Counts,
}

/// The part of a workload that depends on its [`Kind`].
trait Model: Send {
    fn begin(&mut self, rng: &mut fastrand::Rng, now: u64) -> Call;

    /// The next read of the final state, until all of it has been read.
    fn audit(&mut self, now: u64) -> Option<Call>;

    /// The operations of a call that end independently: the id of each, and the positions of its replies.
    fn parts(&self, id: usize, replies: usize) -> Vec<(usize, Range<usize>)> {
        vec![(id, 0..replies)]
    }

    /// Records the outcome of a call, or of one of its parts. `reply` is the last reply, unless the call failed.
    fn resume(&mut self, id: usize, status: Status, reply: Option<&Value>, now: u64) -> Resumed;

    /// Checks the history, and counts the situations that it covers.
    fn check(&self, coverage: &mut Counts) -> Result<(), String>;
}

/// The next call on the same connection, or an anomaly.
type Resumed = Result<Option<Call>, String>;

impl Workload {
    /// A workload on an empty database.
    #[must_use]
    pub fn new(kind: Kind, seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x776f_726b);
        let model: Box<dyn Model> = match kind {
            Kind::Queues => Box::new(queues::Queues::default()),
            Kind::Append => Box::new(append::Append::new("append", &mut rng)),
            Kind::Bank => Box::new(bank::Bank::new(&mut rng)),
            Kind::Reads => Box::new(reads::Reads::new(&mut rng)),
            Kind::Pipelines => Box::new(pipelines::Pipelines::new(&mut rng)),
        };
        Self { kind, model, rng, now: 0, counts: Counts::default() }
    }

    /// Begins a random operation. `now` is in nanoseconds.
    pub fn begin(&mut self, now: u64) -> Call {
        let now = self.advance(now);
        self.counts.add("calls", 1);
        self.model.begin(&mut self.rng, now)
    }

    /// Begins the next read of the final state. A read that fails is returned again.
    pub fn audit(&mut self, now: u64) -> Option<Call> {
        let now = self.advance(now);
        self.model.audit(now).inspect(|_| self.counts.add("calls", 1))
    }

    /// Records the replies to a call, and returns the next call of the same operation.
    ///
    /// # Errors
    /// When the replies are impossible in any history.
    pub fn resume(&mut self, id: usize, replies: &[Value], now: u64) -> Result<Option<Call>, String> {
        let (now, kind) = (self.advance(now), self.kind);
        let explain = |what| format!("{kind:?}: {what}: call {id} was answered with {replies:?}");
        let status = Status::of(replies, now).map_err(explain)?;
        self.counts.add("done", u64::from(status.ended().is_some()));
        self.counts.add("refused", u64::from(status == Status::Refused));
        let mut next = None;
        for (id, positions) in self.model.parts(id, replies.len()) {
            let replies = &replies[positions];
            let status = Status::of(replies, now).map_err(explain)?;
            let reply = replies.last().filter(|_| status.ended().is_some());
            next = self.model.resume(id, status, reply, now).map_err(explain)?;
        }
        Ok(next.inspect(|_| self.counts.add("calls", 1)))
    }

    /// The number of calls that were answered without an error.
    #[must_use]
    pub fn done(&self) -> u64 {
        self.counts.get("done")
    }

    /// Checks the history. Returns the number of `calls`, how many were `done` and `refused`, and how often
    /// the history covers certain situations.
    ///
    /// # Errors
    /// The first anomaly.
    pub fn check(&self) -> Result<Counts, String> {
        let mut counts = self.counts.clone();
        self.model.check(&mut counts).map_err(|anomaly| format!("{:?}: {anomaly}", self.kind))?;
        Ok(counts)
    }

    fn advance(&mut self, now: u64) -> u64 {
        self.now = now.max(self.now + 1);
        self.now
    }
}

/// Whether a reply reports a failed disk or damaged data. A driver that injects neither must reject it.
#[must_use]
pub fn is_io_error(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("IOERR"))
}

/// What a client knows about a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    /// It may take effect at any time after it began, or never.
    Unknown,
    /// It never takes effect.
    Refused,
    /// It took effect before this time.
    Done(u64),
}

impl Status {
    fn of(replies: &[Value], now: u64) -> Result<Self, String> {
        let mut status = Self::Done(now);
        for reply in replies {
            let Value::Error(text) = reply else { continue };
            status = match (text.split(' ').next(), status) {
                (Some("UNKNOWN" | "IOERR"), _) => Self::Unknown,
                (Some("TRYAGAIN" | "NOSPACE"), Self::Done(_)) => Self::Refused,
                (Some("TRYAGAIN" | "NOSPACE" | "EXECABORT"), Self::Refused | Self::Unknown) => status,
                _ => return Err("unexpected error".to_owned()),
            };
        }
        match replies.last() {
            Some(Value::Array(steps)) if steps.iter().any(|step| matches!(step, Value::Error(_))) => {
                Err("a part of a transaction failed".to_owned())
            }
            _ => Ok(status),
        }
    }

    const fn ended(self) -> Option<u64> {
        if let Self::Done(ended) = self { Some(ended) } else { None }
    }
}

/// When a call began, and how it ended.
#[derive(Clone, Copy, Debug)]
struct Span {
    begun: u64,
    status: Status,
}

impl Span {
    const fn new(begun: u64) -> Self {
        Self { begun, status: Status::Unknown }
    }

    /// Whether the call was answered before `time`.
    fn is_before(self, time: u64) -> bool {
        self.status.ended().is_some_and(|ended| ended < time)
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = |nanos: u64| nanos as f64 / 1e6;
        write!(f, "[{:.3} ms, ", millis(self.begun))?;
        match self.status {
            Status::Unknown => f.write_str("unknown]"),
            Status::Refused => f.write_str("refused]"),
            Status::Done(ended) => write!(f, "{:.3} ms]", millis(ended)),
        }
    }
}

/// Encodes commands whose words are separated by spaces.
fn requests(lines: impl IntoIterator<Item = impl AsRef<str>>) -> Requests {
    lines.into_iter().fold(Requests::default(), |requests, line| {
        requests.and(&line.as_ref().split(' ').map(str::as_bytes).collect::<Vec<_>>())
    })
}

/// Encodes commands as a MULTI block.
fn multi(lines: impl IntoIterator<Item = String>) -> Requests {
    requests(["MULTI".to_owned()].into_iter().chain(lines).chain(["EXEC".to_owned()]))
}

/// Encodes commands as a script that declares none of their keys. It replies like a MULTI block.
fn script(lines: impl IntoIterator<Item = String>) -> Requests {
    const SCRIPT: &str = "\
        local replies = {}
        for index, line in ipairs(ARGV) do
            local words = {}
            for word in string.gmatch(line, '%S+') do table.insert(words, word) end
            replies[index] = redis.call(unpack(words))
        end
        return replies";
    let lines: Vec<String> = lines.into_iter().collect();
    let words = ["EVAL", SCRIPT, "0"].into_iter().chain(lines.iter().map(String::as_str));
    Requests::of(&words.map(str::as_bytes).collect::<Vec<_>>())
}

/// The replies to the `count` steps of a transaction. A single step may be a plain command.
fn step_replies(reply: &Value, count: usize, is_plain: bool) -> Result<&[Value], String> {
    match reply {
        _ if is_plain => Ok(std::slice::from_ref(reply)),
        Value::Array(replies) if replies.len() == count => Ok(replies),
        _ => Err(format!("expected {count} replies")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified_by_their_effect() {
        let status = |codes: &[&str]| {
            let errors = codes.iter().map(|code| Value::Error(format!("{code} because")));
            Status::of(&[Value::Simple("OK".into())].into_iter().chain(errors).collect::<Vec<_>>(), 7).ok()
        };
        assert_eq!(status(&[]), Some(Status::Done(7)));
        assert_eq!(status(&["TRYAGAIN", "EXECABORT"]), Some(Status::Refused));
        assert_eq!(status(&["UNKNOWN", "NOSPACE"]), Some(Status::Unknown));
        assert_eq!(status(&["TRYAGAIN", "IOERR"]), Some(Status::Unknown));
        assert_eq!((status(&["EXECABORT"]), status(&["CROSSSLOT"])), (None, None));
        assert!(
            Status::of(&[Value::Array(vec![Value::Int(1), Value::Error("TRYAGAIN".into())])], 7).is_err()
        );
    }
}
