//! The workload of read modes: clients increment counters, and read them from replicas.
//!
//! A *visit* chooses a mode and then makes several calls on one connection. Counters only grow, so each
//! promise is a lower bound on what a read returns:
//!
//! | mode | a read returns at least |
//! |---|---|
//! | `REPLICA` | every value that any client had got when the read began |
//! | `STALE` | the same, as of the bound before that |
//! | `SESSION` | every value that the visit has got, and the same as `STALE 1000` |
//! | `SESSION` and `STALE` | every value that any client had got when a presented token was requested |

use pinion_protocol::resp::reply::Value;

use super::{Call, Model, Resumed, Status, multi, requests};
use crate::Counts;
use crate::mirror::Requests;

const COUNTERS: usize = 3;
const VISIT_CALLS_MAX: u8 = 5;
const SESSION_STALE_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Replica,
    Session,
    Stale(u64),
}

/// The state of a visit, which passes from each call to the next.
#[derive(Clone, Copy)]
struct Visit {
    mode: Mode,
    calls_left: u8,
    is_audit: bool,
    /// The least value of each counter that its reads may return.
    known: [i64; COUNTERS],
}

enum Act {
    Read(usize),
    /// One counter with a plain command, or several in a transaction.
    Increment(Vec<usize>),
    Token,
}

struct Sent {
    visit: Visit,
    act: Act,
    begun: u64,
}

pub(super) struct Reads {
    rng: fastrand::Rng,
    /// Varies the slots of the counters.
    prefix: u16,
    calls: Vec<Sent>,
    /// For each counter: when a client first got each higher value.
    seen: [Vec<(u64, i64)>; COUNTERS],
    /// For each counter: the increments that were sent.
    sent: [i64; COUNTERS],
    /// The newest token, and when it was requested.
    token: Option<(String, u64)>,
    audited: usize,
    coverage: Counts,
}

impl Reads {
    pub fn new(rng: &mut fastrand::Rng) -> Self {
        Self {
            rng: rng.fork(),
            prefix: rng.u16(..),
            calls: Vec::new(),
            seen: Default::default(),
            sent: [0; COUNTERS],
            token: None,
            audited: 0,
            coverage: Counts::default(),
        }
    }

    /// The highest value of a counter that a client had got before `time`.
    fn seen_before(&self, counter: usize, time: u64) -> i64 {
        self.seen[counter].iter().rfind(|(at, _)| *at < time).map_or(0, |(_, value)| *value)
    }

    /// The first counter is a hash field.
    fn command(&self, counter: usize, increments: bool) -> String {
        let name = format!("reads{}:{counter}", self.prefix);
        match (counter, increments) {
            (0, true) => format!("HINCRBY {name} sum 1"),
            (0, false) => format!("HGET {name} sum"),
            (_, true) => format!("INCR {name}"),
            (_, false) => format!("GET {name}"),
        }
    }

    fn draw(&mut self) -> Act {
        let counter = self.rng.usize(..COUNTERS);
        match self.rng.u8(..16) {
            0..3 => Act::Increment(vec![counter]),
            3..5 => Act::Increment(vec![counter, (counter + 1) % COUNTERS]),
            5..7 => Act::Token,
            _ => Act::Read(counter),
        }
    }

    fn call(&mut self, mut visit: Visit, act: Act, now: u64) -> Call {
        let mut lines = vec![match visit.mode {
            Mode::Replica => "PINION READS REPLICA".to_owned(),
            Mode::Session => "PINION READS SESSION".to_owned(),
            Mode::Stale(bound_ms) => format!("PINION READS STALE {bound_ms}"),
        }];
        if let Some((token, requested)) = self.token.as_ref().filter(|_| self.rng.u8(..3) == 0) {
            lines.push(format!("PINION TOKEN {token}"));
            visit.known = std::array::from_fn(|at| visit.known[at].max(self.seen_before(at, *requested)));
        }
        let last = match &act {
            Act::Read(counter) => requests([self.command(*counter, false)]),
            Act::Token => requests(["PINION TOKEN"]),
            Act::Increment(counters) => {
                counters.iter().for_each(|counter| self.sent[*counter] += 1);
                let commands = counters.iter().map(|counter| self.command(*counter, true));
                if counters.len() == 1 { requests(commands) } else { multi(commands) }
            }
        };
        let first = requests(lines);
        self.calls.push(Sent { visit, act, begun: now });
        let requests =
            Requests { bytes: [first.bytes, last.bytes].concat(), replies: first.replies + last.replies };
        Call { id: self.calls.len() - 1, requests }
    }

    /// Checks a value that a call has got, and adds it to the history.
    fn observe(&mut self, counter: usize, reply: &Value, least: i64, now: u64) -> Result<i64, String> {
        let value = match reply {
            Value::Bulk(None) => Some(0),
            Value::Int(value) => Some(*value),
            other => other.text().and_then(|text| text.parse().ok()),
        };
        let value = value.ok_or("a counter is malformed")?;
        if value < least {
            return Err(format!("stale value: counter {counter} is {value}, and must be at least {least}"));
        }
        if value > self.sent[counter] {
            return Err(format!("counter {counter} is {value} after {} increments", self.sent[counter]));
        }
        if value > self.seen_before(counter, now) {
            self.seen[counter].push((now, value));
        }
        Ok(value)
    }

    fn judge(&mut self, id: usize, visit: &mut Visit, reply: &Value, now: u64) -> Result<(), String> {
        let begun = self.calls[id].begun;
        let mut got = Vec::new();
        match &self.calls[id].act {
            Act::Token => self.token = Some((reply.text().ok_or("a token is malformed")?, begun)),
            &Act::Read(counter) => {
                let (bound_ms, situation) = match visit.mode {
                    Mode::Replica => (0, "replica_reads"),
                    Mode::Session => (SESSION_STALE_MS, "session_reads"),
                    Mode::Stale(bound_ms) => (bound_ms, "stale_reads"),
                };
                let least = self.seen_before(counter, begun.saturating_sub(bound_ms * 1_000_000));
                let value = self.observe(counter, reply, least.max(visit.known[counter]), now);
                let value = value.map_err(|anomaly| format!("{:?}: {anomaly}", visit.mode))?;
                self.coverage.add(situation, 1);
                self.coverage.add("old_values", u64::from(value < self.seen_before(counter, begun)));
                got.push((counter, value));
            }
            Act::Increment(counters) => {
                let replies = super::step_replies(reply, counters.len(), counters.len() == 1)?;
                for (counter, reply) in counters.clone().into_iter().zip(replies) {
                    got.push((
                        counter,
                        self.observe(counter, reply, self.seen_before(counter, begun) + 1, now)?,
                    ));
                }
            }
        }
        if visit.mode == Mode::Session {
            got.into_iter().for_each(|(counter, value)| visit.known[counter] = value);
        }
        Ok(())
    }
}

impl Model for Reads {
    fn begin(&mut self, rng: &mut fastrand::Rng, now: u64) -> Call {
        let mode = [Mode::Replica, Mode::Session, Mode::Stale(rng.u64(1..=200))][rng.usize(..3)];
        let (visit, act) = (
            Visit { mode, calls_left: rng.u8(..VISIT_CALLS_MAX), is_audit: false, known: [0; COUNTERS] },
            self.draw(),
        );
        self.call(visit, act, now)
    }

    fn audit(&mut self, now: u64) -> Option<Call> {
        let visit = Visit { mode: Mode::Replica, calls_left: 0, is_audit: true, known: [0; COUNTERS] };
        (self.audited < COUNTERS).then(|| self.call(visit, Act::Read(self.audited), now))
    }

    fn resume(&mut self, id: usize, _: Status, reply: Option<&Value>, now: u64) -> Resumed {
        let mut visit = self.calls[id].visit;
        let Some(reply) = reply else { return Ok(None) };
        self.judge(id, &mut visit, reply, now)?;
        self.audited += usize::from(visit.is_audit);
        if visit.calls_left == 0 {
            return Ok(None);
        }
        let act = self.draw();
        Ok(Some(self.call(Visit { calls_left: visit.calls_left - 1, ..visit }, act, now)))
    }

    fn check(&self, coverage: &mut Counts) -> Result<(), String> {
        coverage.join(&self.coverage);
        Ok(())
    }
}
