//! Producers and consumers of lists, sorted sets, sets and streams.
//!
//! Every element is unique. A pop with an unknown outcome excuses missing elements of its queue, so each
//! queue is replaced after a few dozen operations. Some queues grow past the inline limit. Others are mostly
//! empty, so that consumers block and time out.

mod history;

use std::collections::BTreeMap;

use pinion_protocol::resp::reply::Value;

use self::history::{History, Pop, Push};
use super::{Call, Model, Resumed, Span, Status, multi, requests};
use crate::Counts;
use crate::mirror::Requests;

/// A queue is replaced after this many operations.
const USES_MAX: usize = 32;
/// The most elements of one push or pop.
const COUNT_MAX: usize = 3;
/// The most entries of one push to a stream of small entries. Such a stream fills several blocks.
const ENTRIES_MAX: usize = 20;
/// The elements of one queue all have one of these sizes.
const ELEMENT_BYTES: [usize; 4] = [16, 120, 300, 700];
/// A larger collection is stored in element rows.
const INLINE_BYTES_MAX: usize = 1 << 10;
/// The shortest timeouts race with the first attempt. The longest outlasts a request's stay at the leader.
const TIMEOUTS_MS: [u32; 12] = [1, 1, 1, 2, 2, 5, 10, 20, 50, 100, 400, 3_500];
/// The consumer that reads the undelivered entries of a stream in the end.
const AUDITOR: &str = "auditor";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Type {
    List,
    SortedSet,
    Set,
    Stream,
}

const TYPES: [Type; 4] = [Type::List, Type::SortedSet, Type::Set, Type::Stream];

struct Queue {
    of_type: Type,
    key: String,
    push_percent: u8,
    element_bytes: usize,
    history: History,
}

/// What a call does. The numbers are indexes in the history of its queue.
#[derive(Clone, Copy)]
enum Action {
    /// Creates the consumer group of a stream.
    Create,
    Push(usize),
    Pop(usize),
    /// Acknowledges and deletes the stream entries of a pop.
    Acknowledge(usize),
    Audit,
}

#[derive(Default)]
pub(super) struct Queues {
    queues: Vec<Queue>,
    /// The queue in use for each type.
    current: [Option<usize>; TYPES.len()],
    /// The queue and action of each call.
    calls: Vec<(usize, Action)>,
    next_element: u64,
    /// The queues whose final state is still to be read.
    unaudited: Vec<usize>,
}

impl Queues {
    fn call(&mut self, queue: usize, action: Action, requests: Requests) -> Call {
        self.calls.push((queue, action));
        Call { id: self.calls.len() - 1, requests }
    }

    fn add_queue(&mut self, of_type: Type, rng: &mut fastrand::Rng) -> usize {
        self.queues.push(Queue {
            of_type,
            key: format!("{{queue:{}}}", self.queues.len()),
            push_percent: [30, 45, 65][rng.usize(..3)],
            element_bytes: ELEMENT_BYTES[rng.usize(..ELEMENT_BYTES.len())],
            history: History { is_ordered: of_type != Type::Set, ..History::default() },
        });
        self.queues.len() - 1
    }

    fn start_using(&mut self, queue: usize) {
        self.current[self.queues[queue].of_type as usize] = Some(queue);
        self.unaudited.push(queue);
    }
}

impl Model for Queues {
    fn begin(&mut self, rng: &mut fastrand::Rng, now: u64) -> Call {
        let of_type = TYPES[rng.usize(..TYPES.len())];
        let uses = |queue: &Queue| queue.history.pushes.len() + queue.history.pops.len();
        let index = match self.current[of_type as usize] {
            Some(index) if uses(&self.queues[index]) < USES_MAX => index,
            _ => {
                let index = self.add_queue(of_type, rng);
                if of_type == Type::Stream {
                    let create = format!("XGROUP CREATE {} group 0 MKSTREAM", self.queues[index].key);
                    return self.call(index, Action::Create, requests([create]));
                }
                self.start_using(index);
                index
            }
        };
        let queue = &mut self.queues[index];
        let (action, requests) = if rng.u8(..100) < queue.push_percent {
            let first = self.next_element;
            let is_bulk = of_type == Type::Stream && queue.element_bytes == ELEMENT_BYTES[0];
            self.next_element += rng.usize(1..=if is_bulk { ENTRIES_MAX } else { COUNT_MAX }) as u64;
            let push = Push { span: Span::new(now), elements: first..self.next_element };
            let requests = queue.push_requests(&push);
            queue.history.pushes.push(push);
            (Action::Push(queue.history.pushes.len() - 1), requests)
        } else {
            let (line, count, is_recorded) = queue.pop_command(rng);
            queue.history.pops.push(Pop::new(Span::new(now), count, is_recorded));
            (Action::Pop(queue.history.pops.len() - 1), requests([line]))
        };
        self.call(index, action, requests)
    }

    fn audit(&mut self, _: u64) -> Option<Call> {
        let index = *self.unaudited.last()?;
        let Queue { of_type, key, .. } = &self.queues[index];
        let requests = multi(match of_type {
            Type::List => vec![format!("LRANGE {key} 0 -1"), format!("LRANGE {key}:moved 0 -1")],
            Type::SortedSet => vec![format!("ZRANGE {key} 0 -1")],
            Type::Set => vec![format!("SMEMBERS {key}")],
            // The pending list shows what the first command delivered, so the audit can be repeated.
            Type::Stream => vec![
                format!("XREADGROUP GROUP group {AUDITOR} STREAMS {key} >"),
                format!("XRANGE {key} - +"),
                format!("XPENDING {key} group - + {}", USES_MAX * ENTRIES_MAX),
            ],
        });
        Some(self.call(index, Action::Audit, requests))
    }

    fn resume(&mut self, id: usize, status: Status, reply: Option<&Value>, _: u64) -> Resumed {
        let (index, action) = self.calls[id];
        let queue = &mut self.queues[index];
        match (action, reply) {
            (Action::Create, Some(_)) => self.start_using(index),
            (Action::Push(push), _) => {
                let push = &mut queue.history.pushes[push];
                push.span.status = status;
                let added = Some(push.elements.end - push.elements.start);
                let counts_members = matches!(queue.of_type, Type::Set | Type::SortedSet);
                if counts_members && reply.is_some_and(|reply| reply.number() != added) {
                    return Err("a new member was already there".to_owned());
                }
            }
            (Action::Pop(number), _) => {
                let elements = reply.map_or(Ok(Vec::new()), |reply| queue.elements_in(reply))?;
                let pop = &mut queue.history.pops[number];
                (pop.span.status, pop.elements) = (status, elements);
                // Every third delivery stays pending.
                if let Some(reply) = reply
                    && queue.of_type == Type::Stream
                    && !pop.elements.is_empty()
                    && !id.is_multiple_of(3)
                {
                    pop.acknowledgement = Some(Status::Unknown);
                    let ids: Vec<_> =
                        strings_in(reply).into_iter().filter(|text| text.contains('-')).collect();
                    let (key, ids) = (&queue.key, ids.join(" "));
                    let requests = multi([format!("XACK {key} group {ids}"), format!("XDEL {key} {ids}")]);
                    return Ok(Some(self.call(index, Action::Acknowledge(number), requests)));
                }
            }
            (Action::Acknowledge(pop), _) => {
                let pop = &mut queue.history.pops[pop];
                pop.acknowledgement = Some(status);
                let expected = Value::Array(vec![Value::Int(pop.elements.len() as i64); 2]);
                if reply.is_some_and(|reply| *reply != expected) {
                    return Err(format!("the delivered elements {:?} were not pending", pop.elements));
                }
            }
            (Action::Audit, Some(reply)) => {
                queue.note_final_state(reply)?;
                self.unaudited.pop();
            }
            (Action::Create | Action::Audit, None) => {}
        }
        Ok(None)
    }

    fn check(&self, coverage: &mut Counts) -> Result<(), String> {
        for Queue { of_type, key, element_bytes, history, .. } in &self.queues {
            let depth = history.check().map_err(|anomaly| format!("{anomaly}, in {of_type:?} {key}"))?;
            let name = match of_type {
                Type::List => "large_lists",
                Type::SortedSet => "large_sorted_sets",
                Type::Set => "large_sets",
                Type::Stream => "large_streams",
            };
            coverage.add(name, u64::from(depth * element_bytes > INLINE_BYTES_MAX));
            let is_empty = |pop: &&Pop| pop.span.status.ended().is_some() && pop.elements.is_empty();
            coverage.add("empty_pops", history.pops.iter().filter(is_empty).count() as u64);
        }
        Ok(())
    }
}

impl Queue {
    fn text_of(&self, element: u64) -> String {
        format!("e{element:.<width$}", width = self.element_bytes - 1)
    }

    /// The elements anywhere in a reply. No other string begins with `e`.
    fn elements_in(&self, reply: &Value) -> Result<Vec<u64>, String> {
        let parse = |text: String| {
            let element = text[1..].trim_end_matches('.').parse().ok();
            element.filter(|&element| self.text_of(element) == text).ok_or("an element is damaged".to_owned())
        };
        strings_in(reply).into_iter().filter(|text| text.starts_with('e')).map(parse).collect()
    }

    fn push_requests(&self, push: &Push) -> Requests {
        let argument = |element| match self.of_type {
            Type::List | Type::Set => format!(" {}", self.text_of(element)),
            Type::SortedSet => format!(" {element} {}", self.text_of(element)),
            Type::Stream => format!(" * field {}", self.text_of(element)),
        };
        let name = ["RPUSH", "ZADD", "SADD", "XADD"][self.of_type as usize];
        let command = |arguments: String| format!("{name} {}{arguments}", self.key);
        let arguments = push.elements.clone().map(argument);
        if self.of_type == Type::Stream && push.elements.clone().count() > 1 {
            return multi(arguments.map(command));
        }
        requests([command(arguments.collect())])
    }

    /// A random pop, the most elements that it takes, and whether the server keeps a record of them.
    fn pop_command(&self, rng: &mut fastrand::Rng) -> (String, usize, bool) {
        let (key, count) = (&self.key, rng.usize(1..=COUNT_MAX));
        let millis = TIMEOUTS_MS[rng.usize(..TIMEOUTS_MS.len())];
        let seconds = f64::from(millis) / 1_000.0;
        let read = format!("XREADGROUP GROUP group consumer{} COUNT {count}", rng.u8(..3));
        let (line, count) = match (self.of_type, rng.u8(..6)) {
            (Type::List, 0) => (format!("LPOP {key} {count}"), count),
            (Type::List, 1) => (format!("BLMPOP {seconds} 1 {key} LEFT COUNT {count}"), count),
            (Type::List, 2) => (format!("BLPOP {key}:unused {key} {seconds}"), 1),
            (Type::List, 3) => (format!("BLPOP {key} {seconds}"), 1),
            (Type::List, _) => return (format!("BLMOVE {key} {key}:moved LEFT RIGHT {seconds}"), 1, true),
            (Type::SortedSet, 0 | 1) => (format!("ZPOPMIN {key} {count}"), count),
            (Type::SortedSet, 2) => (format!("BZMPOP {seconds} 1 {key} MIN COUNT {count}"), count),
            (Type::SortedSet, 3) => (format!("BZPOPMIN {key}:unused {key} {seconds}"), 1),
            (Type::SortedSet, _) => (format!("BZPOPMIN {key} {seconds}"), 1),
            (Type::Set, 0..3) => (format!("SPOP {key} {count}"), count),
            (Type::Set, _) => (format!("SPOP {key}"), 1),
            (Type::Stream, 0 | 1) => (format!("{read} STREAMS {key} >"), count),
            (Type::Stream, _) => (format!("{read} BLOCK {millis} STREAMS {key} >"), count),
        };
        (line, count, self.of_type == Type::Stream)
    }

    fn note_final_state(&mut self, reply: &Value) -> Result<(), String> {
        let steps = if let Value::Array(steps) = reply { steps.as_slice() } else { &[] };
        (self.history.remaining, self.history.recorded) = match (self.of_type, steps) {
            (Type::List, [list, moved]) => (self.elements_in(list)?, self.elements_in(moved)?),
            (Type::SortedSet | Type::Set, [members]) => (self.elements_in(members)?, Vec::new()),
            (Type::Stream, [_, entries, Value::Array(pending)]) => self.split_pending(entries, pending)?,
            _ => return Err("the audit has an unexpected reply".to_owned()),
        };
        Ok(())
    }

    /// The pending elements of the auditor, and those of the other consumers.
    fn split_pending(&self, entries: &Value, pending: &[Value]) -> Result<(Vec<u64>, Vec<u64>), String> {
        let ids = strings_in(entries).into_iter().step_by(3);
        let mut elements: BTreeMap<String, u64> = ids.zip(self.elements_in(entries)?).collect();
        let (mut remaining, mut recorded) = (Vec::new(), Vec::new());
        for entry in pending {
            let fields = if let Value::Array(fields) = entry { fields.as_slice() } else { &[] };
            let [id, consumer, _, Value::Int(1)] = fields else {
                return Err(format!("the pending entry {entry:?} was delivered twice"));
            };
            let element = id.text().and_then(|id| elements.remove(&id));
            let list =
                if consumer.text().as_deref() == Some(AUDITOR) { &mut remaining } else { &mut recorded };
            list.push(element.ok_or_else(|| format!("the pending entry {id:?} was lost"))?);
        }
        match elements.first_key_value() {
            Some((id, _)) => Err(format!("entry {id} is neither acknowledged, pending nor deliverable")),
            None => Ok((remaining, recorded)),
        }
    }
}

/// The strings in a reply, at any depth.
fn strings_in(reply: &Value) -> Vec<String> {
    match reply {
        Value::Array(items) => items.iter().flat_map(strings_in).collect(),
        other => other.text().into_iter().collect(),
    }
}
