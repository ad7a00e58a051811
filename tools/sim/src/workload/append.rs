//! The list-append workload: transactions append unique elements to keys and read whole keys.
//!
//! Half of the keys are lists and half are strings. Plain commands, MGET, MULTI blocks and scripts use the
//! same keys, and one key is hot. A key is replaced after a few dozen uses, which keeps the reads short.
//! MSET writes the first element of new strings.

mod history;

use std::ops::Range;

use pinion_protocol::resp::reply::Value;

use self::history::{ListOperation, Order, Transaction};
use super::{Call, Model, Resumed, Span, Status, multi, requests, script, step_replies};
use crate::Counts;

/// The keys in use at one time. The first half are strings.
const ACTIVE_KEYS: usize = 8;
const STRINGS: usize = ACTIVE_KEYS / 2;
/// A key is replaced after this many uses.
const USES_MAX: u32 = 40;
/// The keys that one audit reads.
const AUDIT_KEYS: usize = 16;

struct Key {
    is_string: bool,
    /// With the larger size, a list outgrows its inline form.
    element_bytes: usize,
    uses: u32,
    /// False until the MSET that creates it is acknowledged, because that MSET would erase an append.
    takes_appends: bool,
}

/// How the steps of a transaction are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Plain,
    Mget,
    /// SET, or MSET of several keys.
    Mset,
    Multi,
    Script,
    /// A MULTI block that reads the final state.
    Audit,
}

/// The operations from which one is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mix {
    Any,
    /// Single commands.
    Plain,
    /// Commands of one kind that need no locks.
    Appends,
    Reads,
    Creations,
}

pub(super) struct Append {
    /// The names of its keys begin with this.
    prefix: &'static str,
    keys: Vec<Key>,
    active: [usize; ACTIVE_KEYS],
    /// The index of the hot key in `active`.
    hot: usize,
    transactions: Vec<Transaction>,
    next_element: u64,
    /// The number of keys whose final state has been read.
    audited: usize,
}

impl Append {
    pub fn new(prefix: &'static str, rng: &mut fastrand::Rng) -> Self {
        let mut workload = Self {
            prefix,
            keys: Vec::new(),
            active: [0; ACTIVE_KEYS],
            hot: rng.usize(..ACTIVE_KEYS),
            transactions: Vec::new(),
            next_element: 0,
            audited: 0,
        };
        (0..ACTIVE_KEYS).for_each(|position| workload.replace_key(position, true));
        workload
    }

    /// Notes that a transaction is sent on one connection with the one before it, without waiting for its reply.
    pub fn follow_previous(&mut self, id: usize, reads_leaders: bool) {
        self.transactions[id].order = if reads_leaders { Order::Strict } else { Order::ReadsPerKey };
    }

    fn name_of(&self, key: usize) -> String {
        format!("{}:{key}", self.prefix)
    }

    fn replace_key(&mut self, position: usize, takes_appends: bool) {
        let (key, is_string) = (self.keys.len(), position < STRINGS);
        let element_bytes = if !is_string && key.is_multiple_of(3) { 150 } else { 10 };
        self.keys.push(Key { is_string, element_bytes, uses: 0, takes_appends });
        self.active[position] = key;
    }

    /// Draws one of these active keys.
    fn draw_key(&mut self, rng: &mut fastrand::Rng, among: Range<usize>) -> usize {
        let position =
            if among.contains(&self.hot) && rng.u8(..4) == 0 { self.hot } else { rng.usize(among) };
        if self.keys[self.active[position]].uses == USES_MAX {
            self.replace_key(position, true);
        }
        self.keys[self.active[position]].uses += 1;
        self.active[position]
    }

    fn draw_step(&mut self, rng: &mut fastrand::Rng, appends: bool) -> ListOperation {
        let key = self.draw_key(rng, 0..ACTIVE_KEYS);
        if appends && self.keys[key].takes_appends { self.append_to(key) } else { ListOperation::read(key) }
    }

    fn append_to(&mut self, key: usize) -> ListOperation {
        self.next_element += 1;
        ListOperation::Append { key, element: self.next_element, length: None }
    }

    /// The key of a step, and the element of an append.
    fn arguments_of(&self, step: &ListOperation) -> String {
        match *step {
            ListOperation::Read { key, .. } => self.name_of(key),
            ListOperation::Append { key, element, .. } => {
                format!("{} {element:0width$}", self.name_of(key), width = self.keys[key].element_bytes)
            }
        }
    }

    fn command_of(&self, step: &ListOperation) -> String {
        let arguments = self.arguments_of(step);
        match (step, self.keys[step.key()].is_string) {
            (ListOperation::Read { .. }, true) => format!("GET {arguments}"),
            (ListOperation::Read { .. }, false) => format!("LRANGE {arguments} 0 -1"),
            (ListOperation::Append { .. }, true) => format!("APPEND {arguments}"),
            (ListOperation::Append { .. }, false) => format!("RPUSH {arguments}"),
        }
    }

    /// Begins a random operation.
    pub fn draw_call(&mut self, rng: &mut fastrand::Rng, mix: Mix, now: u64) -> Call {
        let count = rng.usize(if mix == Mix::Creations { 1..=2 } else { 2..=4 });
        let kinds = match mix {
            Mix::Any => 0..32,
            Mix::Plain => 0..14,
            Mix::Appends => 0..6,
            Mix::Reads => 6..10,
            Mix::Creations => 13..14,
        };
        let block = if rng.u8(..4) == 0 { Form::Script } else { Form::Multi };
        let (form, steps) = match rng.u8(kinds) {
            0 if mix == Mix::Appends => {
                let key = self.draw_key(rng, STRINGS..ACTIVE_KEYS);
                (Form::Multi, (0..count).map(|_| self.append_to(key)).collect())
            }
            0..6 => (Form::Plain, vec![self.draw_step(rng, true)]),
            6..10 => (Form::Plain, vec![self.draw_step(rng, false)]),
            10..13 => (
                Form::Mget,
                (0..count).map(|_| ListOperation::read(self.draw_key(rng, 0..STRINGS))).collect(),
            ),
            13 => {
                let first = rng.usize(..STRINGS);
                let create = |offset| {
                    self.replace_key((first + offset) % STRINGS, false);
                    self.append_to(self.keys.len() - 1)
                };
                (Form::Mset, (0..count).map(create).collect())
            }
            14..17 => (block, (0..count).map(|_| self.draw_step(rng, false)).collect()),
            // Two of these can form a write skew.
            17..23 => (block, vec![self.draw_step(rng, false), self.draw_step(rng, true)]),
            _ => {
                let step = |_| {
                    let appends = rng.u8(..3) > 0;
                    self.draw_step(rng, appends)
                };
                (block, (0..count).map(step).collect())
            }
        };
        self.call(form, steps, now)
    }

    fn call(&mut self, form: Form, steps: Vec<ListOperation>, now: u64) -> Call {
        let commands = steps.iter().map(|step| self.command_of(step));
        let arguments = || steps.iter().map(|step| self.arguments_of(step)).collect::<Vec<_>>().join(" ");
        let requests = match form {
            Form::Script => script(commands),
            Form::Plain => requests(commands),
            Form::Mget => requests([format!("MGET {}", arguments())]),
            Form::Mset if steps.len() == 1 => requests([format!("SET {}", arguments())]),
            Form::Mset => requests([format!("MSET {}", arguments())]),
            Form::Multi | Form::Audit => multi(commands),
        };
        self.transactions.push(Transaction { form, span: Span::new(now), steps, order: Order::First });
        Call { id: self.transactions.len() - 1, requests }
    }
}

impl Key {
    /// Stores the reply to a step in it. Returns `None` if the reply is malformed.
    fn note(&self, step: &mut ListOperation, reply: &Value) -> Option<()> {
        let parse = |digits: &[u8]| -> Option<u64> {
            str::from_utf8(digits).ok().filter(|_| digits.len() == self.element_bytes)?.parse().ok()
        };
        match (step, reply) {
            (ListOperation::Append { length, .. }, reply) => {
                let unit = if self.is_string { self.element_bytes as u64 } else { 1 };
                *length = Some(reply.number()? / unit);
            }
            (ListOperation::Read { elements, .. }, Value::Bulk(bytes)) if self.is_string => {
                let chunks = bytes.as_deref().unwrap_or_default().chunks(self.element_bytes);
                *elements = chunks.map(parse).collect::<Option<_>>()?;
            }
            (ListOperation::Read { elements, .. }, Value::Array(items)) if !self.is_string => {
                *elements = items.iter().map(|item| parse(item.text()?.as_bytes())).collect::<Option<_>>()?;
            }
            (ListOperation::Read { .. }, _) => return None,
        }
        Some(())
    }
}

impl Model for Append {
    fn begin(&mut self, rng: &mut fastrand::Rng, now: u64) -> Call {
        self.draw_call(rng, Mix::Any, now)
    }

    fn audit(&mut self, now: u64) -> Option<Call> {
        let steps: Vec<ListOperation> =
            (self.audited..self.keys.len()).take(AUDIT_KEYS).map(ListOperation::read).collect();
        (!steps.is_empty()).then(|| self.call(Form::Audit, steps, now))
    }

    fn resume(&mut self, id: usize, status: Status, reply: Option<&Value>, _: u64) -> Resumed {
        let Transaction { form, span, steps, .. } = &mut self.transactions[id];
        span.status = status;
        let Some(reply) = reply else { return Ok(None) };
        if *form == Form::Mset {
            steps.iter().for_each(|step| self.keys[step.key()].takes_appends = true);
            return Ok(None);
        }
        let replies = step_replies(reply, steps.len(), *form == Form::Plain)?;
        for (step, reply) in steps.iter_mut().zip(replies) {
            self.keys[step.key()].note(step, reply).ok_or("a value is malformed")?;
        }
        if *form == Form::Audit {
            self.audited += steps.len();
        }
        Ok(None)
    }

    fn check(&self, coverage: &mut Counts) -> Result<(), String> {
        let is_counted = |transaction: &&Transaction| {
            let Transaction { span, steps, .. } = transaction;
            let appends = steps.iter().any(|step| matches!(step, ListOperation::Append { .. }));
            span.status.ended().is_some() && appends && steps.iter().any(|step| step.key() != steps[0].key())
        };
        coverage.add("multi_key_writes", self.transactions.iter().filter(is_counted).count() as u64);
        history::check(&self.transactions)
    }
}
