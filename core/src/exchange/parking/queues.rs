//! The parked requests of one group, and the choice of those to attempt next.
//!
//! Requests that wait for the same thing share a queue. If the first of a queue finds nothing, so
//! would the others. A round therefore attempts only as many as the latest writes may satisfy, plus
//! one. If that last attempt succeeds too, the next round attempts twice as many.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use pinion_shard::operation::{OperationBuf, Piece};
use pinion_shard::{Command, CoreId, Identity, Key};
use pinion_wal::Mono;

use super::{Park, Supply};

/// Identifies a request: the core or guest that sent it, and its flight there.
pub(super) type Requester = (CoreId, u32);

/// Names a queue: the length of the key, the key, the database, the supply and the consumer group.
type Name = Vec<u8>;

fn prefix_of(key: Key<'_>, out: &mut Name) {
    out.clear();
    out.extend_from_slice(&(key.bytes().len() as u32).to_be_bytes());
    out.extend_from_slice(key.bytes());
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// It has had no attempt here.
    New,
    /// An attempt is in flight. Only its result may answer the request.
    Attempting,
    /// Its last attempt found nothing.
    Idle,
}

pub(super) struct Request {
    pub operation: OperationBuf,
    pub database: u8,
    pub identity: Option<Identity>,
    /// Its place in line. Lower tickets are served first.
    pub ticket: u64,
    /// When it goes back to its sender.
    pub until: Mono,
    pub state: State,
    /// The bytes that count against the limit.
    pub bytes: usize,
    /// One queue for each key that it waits for.
    queues: Vec<Name>,
}

struct Queue {
    supply: Supply,
    members: BTreeSet<(u64, Requester)>,
    /// The attempts that writes since the last round call for.
    written: usize,
    /// The attempts that successes call for, if no failure came after them.
    surplus: usize,
}

#[derive(Default)]
pub(super) struct Queues {
    requests: BTreeMap<Requester, Request>,
    queues: BTreeMap<Name, Queue>,
    /// The queues that may call for attempts.
    due: BTreeSet<Name>,
    new: BTreeSet<Requester>,
    /// The number of attempts in flight.
    attempting: usize,
    scratch: Name,
}

impl Queues {
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn get_mut(&mut self, requester: Requester) -> Option<&mut Request> {
        self.requests.get_mut(&requester)
    }

    pub fn requesters(&self) -> impl Iterator<Item = Requester> {
        self.requests.keys().copied()
    }

    pub fn insert(&mut self, requester: Requester, park: &Park<'_>, until: Mono) {
        let Park { operation, database, ticket, supply, consumer_group, key_count, identity } = *park;
        let mut queues = Vec::new();
        operation.for_each_key(|key| {
            if queues.len() < key_count as usize {
                let mut name = Name::new();
                prefix_of(key, &mut name);
                name.extend([database, supply as u8]);
                name.extend_from_slice(consumer_group);
                let empty = Queue { supply, members: BTreeSet::new(), written: 0, surplus: 0 };
                self.queues.entry(name.clone()).or_insert(empty).members.insert((ticket, requester));
                queues.push(name);
            }
        });
        let (bytes, operation) = (park.held_bytes(), operation.into());
        let request =
            Request { operation, database, identity, ticket, until, state: State::New, bytes, queues };
        self.requests.insert(requester, request);
        self.new.insert(requester);
    }

    pub fn remove(&mut self, requester: Requester) -> Option<Request> {
        let request = self.requests.remove(&requester)?;
        self.new.remove(&requester);
        for name in &request.queues {
            if let Some(queue) = self.queues.get_mut(name)
                && queue.members.remove(&(request.ticket, requester))
                && queue.members.is_empty()
            {
                self.queues.remove(name);
                self.due.remove(name);
            }
        }
        Some(request)
    }

    /// The queues of a key, in all databases.
    fn names_of(&mut self, key: Key<'_>) -> Vec<Name> {
        prefix_of(key, &mut self.scratch);
        let from = self.queues.range::<[u8], _>((Bound::Included(&self.scratch[..]), Bound::Unbounded));
        from.map(|(name, _)| name).take_while(|name| name.starts_with(&self.scratch)).cloned().collect()
    }

    /// Notes a write that was submitted to the group. `visit` passes its pieces to a function.
    pub fn note_write<'a>(&mut self, visit: impl FnOnce(&mut dyn FnMut(Piece<'a>))) {
        let (mut names, mut arguments) = (BTreeSet::new(), 0);
        visit(&mut |piece| match piece {
            Piece::Key(key) => names.extend(self.names_of(key)),
            Piece::Command(Command::FlushAll) | Piece::AllKeys => names.extend(self.queues.keys().cloned()),
            Piece::Bytes(_) => arguments += 1,
            _ => {}
        });
        for name in names {
            let queue = self.queues.get_mut(&name).expect("it was just found");
            queue.written = match queue.supply {
                Supply::List | Supply::SortedSet => queue.written.max(1) + arguments.max(1),
                Supply::GroupEntries => queue.written.max(1) + 1,
                Supply::Entries => usize::MAX,
            };
            self.due.insert(name);
        }
    }

    /// The queues that an attempt may add elements to: those of the keys that it does not wait for.
    fn targets(&mut self, requester: Requester) -> Vec<Name> {
        let request = &self.requests[&requester];
        let (mut keys, mut count) = (Vec::new(), 0);
        request.operation.as_operation().for_each_key(|key| {
            count += 1;
            if count > request.queues.len() {
                keys.push(key.bytes().to_vec());
            }
        });
        keys.iter().flat_map(|key| self.names_of(Key::new(key))).collect()
    }

    /// Ends an attempt that found nothing. The next one runs `operation`.
    pub fn note_failure(&mut self, requester: Requester, operation: OperationBuf) {
        let request = self.requests.get_mut(&requester).expect("a request stays during its attempt");
        (request.operation, request.state) = (operation, State::Idle);
        self.attempting -= 1;
        for name in &request.queues {
            self.queues.get_mut(name).expect("a queue stays while it has members").surplus = 0;
        }
    }

    /// Ends an attempt that answered its request. The caller then removes the request.
    pub fn note_success(&mut self, requester: Requester) {
        self.attempting -= 1;
        for name in [self.targets(requester), self.requests[&requester].queues.clone()].concat() {
            let queue = self.queues.get_mut(&name).expect("a queue stays while it has members");
            if queue.supply != Supply::Entries {
                queue.surplus += 2;
                self.due.insert(name);
            }
        }
    }

    /// Begins a round, unless one is in flight. Returns the requests to attempt, in order.
    pub fn begin_round(&mut self) -> Vec<Requester> {
        if self.attempting > 0 {
            return Vec::new();
        }
        let (mut chosen, mut crowded) = (BTreeSet::new(), BTreeSet::new());
        for name in std::mem::take(&mut self.due) {
            let queue = self.queues.get_mut(&name).expect("only existing queues are due");
            let count = std::mem::take(&mut queue.written) + queue.surplus;
            chosen.extend(queue.members.iter().take(count));
            if std::mem::take(&mut queue.surplus) > 0 && count < queue.members.len() {
                crowded.insert(name);
            }
        }
        // A new request must not take the elements of older ones that this round leaves out.
        for &requester in &self.new {
            let request = &self.requests[&requester];
            if !request.queues.iter().any(|name| crowded.contains(name)) {
                chosen.insert((request.ticket, requester));
            }
        }
        let mut round: Vec<Requester> = chosen.iter().map(|(_, requester)| *requester).collect();
        // What BLMOVE pushes serves the first request that waits for its target, in the same round.
        let mut at = 0;
        while let Some(&requester) = round.get(at) {
            for name in self.targets(requester) {
                let first = *self.queues[&name].members.first().expect("a queue has members");
                if chosen.insert(first) {
                    round.push(first.1);
                }
            }
            self.new.remove(&requester);
            self.requests.get_mut(&requester).expect("members are requests").state = State::Attempting;
            at += 1;
        }
        self.attempting = round.len();
        round
    }
}
