//! The parked requests of one group, and the choice of those to attempt next.
//!
//! Requests that wait for the same thing share a queue. If the first of a queue finds nothing, so
//! would the others. A round therefore attempts only as many as the latest writes may satisfy, plus
//! one. If that last attempt succeeds too, the next round attempts twice as many.
//!
//! A *probe* only looks, and its sender then takes the element in a transaction. The requests behind
//! a probe that take elements themselves are held back until it has failed or its sender is done.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use pinion_io::Mono;
use pinion_state::operation::{OperationBuf, Piece};
use pinion_state::{Command, CoreId, Identity, Key};

use super::{Park, Supply};

/// Identifies a request: the core or remote requester that sent it, and its flight there.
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
    /// It is a probe that has been answered, and only keeps its place in line.
    Reserved,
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
    is_probe: bool,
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
    /// The requests that are owed an attempt: new ones, and those that were held back.
    new: BTreeSet<Requester>,
    reserved: BTreeSet<Requester>,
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
        let is_probe = supply != Supply::Entries && !operation.writes();
        let (bytes, operation) = (park.held_bytes(), operation.into());
        let request = Request {
            operation,
            database,
            identity,
            ticket,
            until,
            state: State::New,
            bytes,
            is_probe,
            queues,
        };
        self.requests.insert(requester, request);
        self.new.insert(requester);
    }

    pub fn remove(&mut self, requester: Requester) -> Option<Request> {
        let request = self.requests.remove(&requester)?;
        self.new.remove(&requester);
        self.reserved.remove(&requester);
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

    /// Gives an answered probe the name `reservation`, and keeps it in line `until` then. Returns false
    /// for any other request.
    pub fn reserve(&mut self, requester: Requester, reservation: Requester, until: Mono) -> bool {
        if !self.requests[&requester].is_probe {
            return false;
        }
        let request = self.requests.remove(&requester).expect("it was just found");
        for name in &request.queues {
            let queue = self.queues.get_mut(name).expect("a queue stays while it has members");
            queue.members.remove(&(request.ticket, requester));
            queue.members.insert((request.ticket, reservation));
        }
        self.requests.insert(reservation, Request { state: State::Reserved, until, ..request });
        self.reserved.insert(reservation)
    }

    /// The queues of a key, in all databases.
    pub fn names_of(&mut self, key: Key<'_>) -> Vec<Name> {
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

    /// Returns the chosen requests that may be attempted now, in order. The others stay owed an attempt.
    fn hold_back(&mut self, chosen: &BTreeSet<(u64, Requester)>) -> Vec<Requester> {
        let mut line = chosen.clone();
        line.extend(
            self.reserved.iter().map(|reservation| (self.requests[reservation].ticket, *reservation)),
        );
        // The queues in which a probe, or a request that is held back, comes earlier.
        let (mut probed, mut held, mut round) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for (_, requester) in line {
            let Request { queues, is_probe, state, .. } = &self.requests[&requester];
            if *state == State::Reserved {
                probed.extend(queues);
            } else if queues.iter().any(|name| held.contains(name) || !is_probe && probed.contains(name)) {
                held.extend(queues);
                self.new.insert(requester);
            } else {
                probed.extend(queues.iter().filter(|_| *is_probe));
                round.push(requester);
            }
        }
        round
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
            let waiting = queue.members.iter().filter(|(_, member)| !self.reserved.contains(member));
            chosen.extend(waiting.take(count));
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
        let mut round = self.hold_back(&chosen);
        // What BLMOVE pushes serves the first request that waits for its target, in the same round.
        let mut at = 0;
        while let Some(&requester) = round.get(at) {
            for name in self.targets(requester) {
                let first = *self.queues[&name].members.first().expect("a queue has members");
                if !self.reserved.contains(&first.1) && chosen.insert(first) {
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
