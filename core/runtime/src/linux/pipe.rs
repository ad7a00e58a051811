//! Pipes: connections in memory from another thread to a core. The core's machine sees ordinary clients.
//!
//! This file has the thread's end, and [`net`](super::net) has the core's. Each side wakes the other once for all
//! its pipes. On a shared CPU, a woken thread preempts the waker, so one wake-up per pipe would split every batch.
//!
//! | Invariant | Kept by |
//! |---|---|
//! | A pipe with news for its core is in exactly one list of that core. | `State::is_listed` |
//! | A core that sleeps is woken after its list has grown. | [`Pipes::relay`] |
//! | A pipe holds at most [`WAITING_BYTES_MAX`] of replies that the core's budgets no longer count. | `net` |

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use pinion_state::CoreId;

use super::Siblings;
use crate::ConnId;

/// Replies up to this size count as sent before they are taken, so taking them need not wake the core.
pub(super) const WAITING_BYTES_MAX: usize = 8 << 10;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What the relay of a thread has to wake.
#[derive(Default)]
struct Wakeups {
    readers: Vec<Waker>,
    cores: Vec<CoreId>,
    /// `None` if the relay is about to run.
    relay: Option<Waker>,
}

/// What both ends of a pipe see.
#[derive(Default)]
pub(super) struct State {
    /// `None` until the core has accepted the pipe.
    pub conn: Option<ConnId>,
    pub requests: Vec<u8>,
    /// The part of `requests` that the core has received.
    pub received_bytes: usize,
    pub replies: VecDeque<Vec<u8>>,
    pub reply_bytes: usize,
    /// Whether the thread has taken a reply since the core last cleared this.
    pub has_taken: bool,
    pub is_listed: bool,
    /// Nothing more is sent in either direction.
    pub is_closed: bool,
    reader: Option<Waker>,
}

impl State {
    /// Closes the pipe, and drops what is in it.
    pub fn discard(&mut self) {
        (self.requests, self.received_bytes) = (Vec::new(), 0);
        (self.replies, self.reply_bytes, self.is_closed) = (VecDeque::new(), 0, true);
    }
}

pub(super) struct Shared {
    state: Mutex<State>,
    wakeups: Arc<Mutex<Wakeups>>,
}

impl Shared {
    pub fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Passes the waiting reader to its relay. The caller must wake the result.
    #[must_use]
    pub fn relay_reader(&self, state: &mut State) -> Option<Waker> {
        let (reader, mut wakeups) = (state.reader.take()?, lock(&self.wakeups));
        wakeups.readers.push(reader);
        wakeups.relay.take()
    }
}

/// The pipes of one thread. They work only while [`Pipes::relay`] runs.
#[derive(Clone)]
pub struct Pipes {
    cores: Arc<Siblings>,
    wakeups: Arc<Mutex<Wakeups>>,
}

/// The thread's end of a pipe. Dropping it closes the pipe.
pub struct Pipe {
    shared: Arc<Shared>,
    core: CoreId,
    cores: Arc<Siblings>,
}

impl Pipes {
    /// A thread's pipes to these cores.
    #[must_use]
    pub fn new(cores: Arc<Siblings>) -> Self {
        Self { cores, wakeups: Arc::default() }
    }

    /// A pipe to the core with the fewest clients. `None` if the node has `clients_max` already.
    #[must_use]
    pub fn connect(&self, clients_max: usize) -> Option<Pipe> {
        let core = self.cores.admit(clients_max).then(|| self.cores.place(CoreId(0)))?;
        let shared = Arc::new(Shared { state: Mutex::default(), wakeups: self.wakeups.clone() });
        Some(Pipe { shared, core, cores: self.cores.clone() })
    }

    /// Wakes the readers that have replies, and the cores that have requests, for ever. Run it as a task
    /// of the thread. It then runs after the tasks that were ready, so their requests share a wake-up.
    pub async fn relay(self) {
        poll_fn(|context| {
            let next = Wakeups { relay: Some(context.waker().clone()), ..Wakeups::default() };
            let Wakeups { readers, cores, .. } = std::mem::replace(&mut *lock(&self.wakeups), next);
            readers.into_iter().for_each(Waker::wake);
            cores.into_iter().for_each(|core| self.cores.wake(core));
            Poll::Pending
        })
        .await
    }
}

impl Pipe {
    /// Makes the core look at this pipe.
    fn announce(&self, mut state: MutexGuard<'_, State>) {
        if std::mem::replace(&mut state.is_listed, true) {
            return;
        }
        drop(state);
        self.cores.announce(self.core, self.shared.clone());
        let relay = {
            let mut wakeups = lock(&self.shared.wakeups);
            wakeups.cores.push(self.core);
            wakeups.relay.take()
        };
        relay.into_iter().for_each(Waker::wake);
    }

    /// Whether the core has neither closed it, nor sent anything that is unread.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let state = self.shared.lock();
        !state.is_closed && state.replies.is_empty()
    }

    /// Queues bytes for the core, unless the pipe is closed. The caller limits how much it sends ahead.
    pub fn send(&self, bytes: Vec<u8>) {
        let mut state = self.shared.lock();
        if state.is_closed {
            return;
        }
        if state.requests.is_empty() {
            state.requests = bytes;
        } else {
            state.requests.extend_from_slice(&bytes);
        }
        self.announce(state);
    }

    /// The next bytes from the core. `None` after the core has closed the pipe.
    pub async fn receive(&mut self) -> Option<Vec<u8>> {
        poll_fn(|context| {
            let mut state = self.shared.lock();
            let Some(bytes) = state.replies.pop_front() else {
                state.reader = Some(context.waker().clone());
                return if state.is_closed { Poll::Ready(None) } else { Poll::Pending };
            };
            let was_counted = state.reply_bytes > WAITING_BYTES_MAX;
            (state.reply_bytes, state.has_taken) = (state.reply_bytes - bytes.len(), true);
            if was_counted {
                self.announce(state);
            }
            Poll::Ready(Some(bytes))
        })
        .await
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.discard();
        self.announce(state);
    }
}
