//! The bank workload: transfers between accounts whose balances sum to zero.
//!
//! An account is one integer that holds its balance and counts its writes. So every reply reveals a version,
//! and the history can be checked for strict serializability as well as for the total.
//!
//! A transfer is either INCRBY commands in a MULTI block or script, or WATCH, MGET and a MULTI block that
//! overwrites the accounts. Some transfers also read a third account. Plain GET and INCRBY commands use the
//! same accounts, and one account is hot.

mod history;

use pinion_protocol::resp::reply::Value;

use self::history::{ACCOUNTS, State, Step, Transaction};
use super::{Call, Model, Resumed, Span, Status, multi, requests, script, step_replies};
use crate::Counts;

/// A write adds this to the stored integer. A balance stays far below half of it.
const VERSION_UNIT: i64 = 1_000_000_000;

/// How the steps of a transaction are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Plain,
    Mget,
    Multi,
    Script,
    /// WATCH and MGET. The client then moves this amount from the first account to the second.
    Watch(i64),
    /// The MULTI block after a WATCH. Its steps are the watched reads and the writes that it computed.
    Exec,
    /// UNWATCH, after a failed WATCH or MGET.
    Unwatch,
    /// An MGET of the final state.
    Audit,
}

pub(super) struct Bank {
    /// Varies the slots of the accounts.
    prefix: u16,
    transactions: Vec<Transaction>,
    is_audited: bool,
}

fn encode(State { version, balance }: State) -> i64 {
    version.cast_signed() * VERSION_UNIT + balance
}

fn decode(reply: &Value) -> Option<State> {
    let stored = match reply {
        Value::Bulk(None) => 0,
        Value::Int(stored) => *stored,
        other => other.text()?.parse().ok()?,
    };
    let version = stored.checked_add(VERSION_UNIT / 2)?.div_euclid(VERSION_UNIT);
    Some(State { version: version.try_into().ok()?, balance: stored - version * VERSION_UNIT })
}

fn reads(accounts: impl IntoIterator<Item = usize>) -> Vec<Step> {
    accounts.into_iter().map(|account| Step { account, change: None, state: None }).collect()
}

impl Bank {
    pub fn new(rng: &mut fastrand::Rng) -> Self {
        Self { prefix: rng.u16(..), transactions: Vec::new(), is_audited: false }
    }

    fn call(&mut self, form: Form, steps: Vec<Step>, now: u64) -> Call {
        let id = self.transactions.len();
        let name = |step: &Step| format!("bank{}:{}", self.prefix, step.account);
        let names = steps.iter().map(name).collect::<Vec<_>>().join(" ");
        let commands = steps.iter().map(|step| match step.change {
            Some(change) => format!("INCRBY {} {}", name(step), VERSION_UNIT + change),
            None => format!("GET {}", name(step)),
        });
        let pairs = steps
            .iter()
            .filter_map(|step| Some(format!("{} {}", name(step), encode(step.change.and(step.state)?))));
        let requests = match form {
            Form::Script => script(commands),
            Form::Plain => requests(commands),
            Form::Mget | Form::Audit => requests([format!("MGET {names}")]),
            Form::Multi => multi(commands),
            Form::Watch(_) => requests([format!("WATCH {names}"), format!("MGET {names}")]),
            Form::Exec if id.is_multiple_of(2) => multi(pairs.map(|pair| format!("SET {pair}"))),
            Form::Exec => multi([format!("MSET {}", pairs.collect::<Vec<_>>().join(" "))]),
            Form::Unwatch => requests(["UNWATCH"]),
        };
        self.transactions.push(Transaction { form, span: Span::new(now), steps });
        Call { id, requests }
    }
}

impl Model for Bank {
    fn begin(&mut self, rng: &mut fastrand::Rng, now: u64) -> Call {
        let mut accounts: [usize; ACCOUNTS] = std::array::from_fn(|account| account);
        // Account 0 is hot: half of the time it is among the first two.
        let kept = usize::from(rng.u8(..3) == 0);
        rng.shuffle(&mut accounts[kept..]);
        let mut steps = reads(accounts);
        let (amount, involved) = (rng.i64(-100..=100), rng.usize(2..=3));
        let block = if rng.u8(..4) == 0 { Form::Script } else { Form::Multi };
        let (form, count, changes) = match rng.u8(..16) {
            0..2 => (Form::Plain, 1, vec![]),
            2..4 => (Form::Plain, 1, vec![0]),
            4..6 => (Form::Mget, ACCOUNTS, vec![]),
            6 => (block, ACCOUNTS, vec![]),
            7..12 => (block, involved, vec![-amount, amount]),
            _ => (Form::Watch(amount), involved, vec![]),
        };
        steps.truncate(count);
        steps.iter_mut().zip(changes).for_each(|(step, change)| step.change = Some(change));
        self.call(form, steps, now)
    }

    fn audit(&mut self, now: u64) -> Option<Call> {
        (!self.is_audited).then(|| self.call(Form::Audit, reads(0..ACCOUNTS), now))
    }

    fn resume(&mut self, id: usize, status: Status, reply: Option<&Value>, now: u64) -> Resumed {
        let Transaction { form, span, steps } = &mut self.transactions[id];
        span.status = status;
        match (*form, reply) {
            (Form::Watch(_), None) => return Ok(Some(self.call(Form::Unwatch, Vec::new(), now))),
            // A watched account has changed.
            (Form::Exec, Some(Value::Array(replies))) if replies.is_empty() => span.status = Status::Refused,
            (Form::Exec | Form::Unwatch, _) | (_, None) => {}
            (form, Some(reply)) => {
                let replies = step_replies(reply, steps.len(), form == Form::Plain)?;
                for (step, reply) in steps.iter_mut().zip(replies) {
                    let state = decode(reply).filter(|state| state.version > 0 || step.change.is_none());
                    step.state = Some(state.ok_or("an account is malformed")?);
                }
                self.is_audited |= form == Form::Audit;
                if let Form::Watch(amount) = form {
                    let write = |(step, change): (&Step, i64)| {
                        let next =
                            |old: State| State { version: old.version + 1, balance: old.balance + change };
                        Step { account: step.account, change: Some(change), state: step.state.map(next) }
                    };
                    let writes = steps.iter().zip([-amount, amount]).map(write);
                    let steps = steps.iter().copied().chain(writes).collect();
                    return Ok(Some(self.call(Form::Exec, steps, now)));
                }
            }
        }
        Ok(None)
    }

    fn check(&self, coverage: &mut Counts) -> Result<(), String> {
        for Transaction { form, span, steps } in &self.transactions {
            match (form, span.status) {
                (Form::Exec, Status::Done(_)) => coverage.add("watched_transfers", 1),
                (Form::Exec, Status::Refused) => coverage.add("aborted_transfers", 1),
                (_, Status::Done(_)) if steps.iter().any(|step| step.change.unwrap_or(0) != 0) => {
                    coverage.add("transfers", 1);
                }
                _ => {}
            }
        }
        history::check(&self.transactions)
    }
}
