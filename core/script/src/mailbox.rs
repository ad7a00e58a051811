//! What running scripts need from their core, besides rows.
//!
//! A script runs in a task, which cannot borrow the core. It leaves questions and the keys that it has read here.
//! The core must take the keys before it handles any write that follows the script.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Poll, Waker};

use pinion_protocol::bus::Space;
use pinion_runtime::ConnId;
use pinion_state::transaction::{Scope, TransactionId};

/// A session remembers the receivers of this many channels, if their names have at most this many bytes.
const COUNTS_MAX: usize = 256;
const COUNTED_NAME_BYTES_MAX: usize = 1024;

/// What a script waits for.
pub enum Question {
    /// How many clients would receive a message?
    Receivers {
        /// That of PUBLISH or of SPUBLISH.
        space: Space,
        /// The channel of the message.
        channel: Vec<u8>,
        /// Takes the count.
        answer: Answer<u64>,
    },
    /// What do KEYS, FLUSHALL and the like cover for a client?
    Coverage {
        /// The port to which the client has connected.
        port: Option<u16>,
        /// Takes the result.
        answer: Answer<Coverage>,
    },
}

/// What the commands on a whole database mean at one address.
pub struct Coverage {
    /// The slots that they cover.
    pub scope: Scope,
    /// Whether the address is that of a read replica, which refuses flushes.
    pub is_replica: bool,
}

struct Slot<T> {
    value: Cell<Option<T>>,
    is_given: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

/// Takes the answer to a [`Question`]. Clones share it, and only the first answer counts.
#[derive(Clone)]
pub struct Answer<T>(Rc<Slot<T>>);

impl<T> Answer<T> {
    /// Lets the script go on.
    pub fn give(&self, value: T) {
        if !self.0.is_given.replace(true) {
            self.0.value.set(Some(value));
            self.0.waker.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Whether the question is answered.
    pub fn is_given(&self) -> bool {
        self.0.is_given.get()
    }
}

/// The receivers that one session has counted, by namespace and channel.
#[derive(Default)]
struct Counts {
    session: TransactionId,
    by_channel: BTreeMap<(u8, Vec<u8>), u64>,
}

/// The mailbox of one core.
#[derive(Default)]
pub struct Mailbox {
    questions: RefCell<Vec<Question>>,
    reads: RefCell<Vec<(ConnId, Vec<u8>)>>,
    counts: RefCell<Counts>,
}

impl Mailbox {
    /// Whether a script waits for the core to take its question.
    #[inline]
    pub fn has_questions(&self) -> bool {
        !self.questions.borrow().is_empty()
    }

    /// Takes the questions. Each must be answered.
    pub fn take_questions(&self) -> Vec<Question> {
        self.questions.take()
    }

    /// Takes the keys that the scripts of tracking clients have read.
    pub fn take_reads(&self) -> Vec<(ConnId, Vec<u8>)> {
        self.reads.take()
    }

    pub(crate) fn note_read(&self, conn: ConnId, key: &[u8]) {
        self.reads.borrow_mut().push((conn, key.to_vec()));
    }

    pub(crate) async fn ask<T>(&self, question: impl FnOnce(Answer<T>) -> Question) -> T {
        let slot =
            Rc::new(Slot { value: Cell::new(None), is_given: Cell::new(false), waker: Cell::new(None) });
        self.questions.borrow_mut().push(question(Answer(slot.clone())));
        std::future::poll_fn(|context| {
            slot.waker.set(Some(context.waker().clone()));
            slot.value.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// The receivers of a channel. The jobs of a session take effect together, so they share one count.
    pub(crate) async fn count_receivers(&self, session: TransactionId, space: Space, channel: &[u8]) -> u64 {
        let name = (space as u8, channel.to_vec());
        let known =
            |counts: &Counts| counts.by_channel.get(&name).copied().filter(|_| counts.session == session);
        if let Some(count) = known(&self.counts.borrow()) {
            return count;
        }
        let count = self.ask(|answer| Question::Receivers { space, channel: channel.to_vec(), answer }).await;
        let counts = &mut *self.counts.borrow_mut();
        if counts.session != session {
            *counts = Counts { session, by_channel: BTreeMap::new() };
        }
        if counts.by_channel.len() < COUNTS_MAX && channel.len() <= COUNTED_NAME_BYTES_MAX {
            counts.by_channel.insert(name, count);
        }
        count
    }
}
