//! The core's end of [pipes](crate::linux::pipe). A pipe has a slot among the sockets, and causes the same events.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use super::Net;
use crate::address::GATEWAY_ADDRESS;
use crate::linux::pipe::{Shared, State, WAITING_BYTES_MAX};
use crate::{Address, ConnId, Event, Inbox, Outbox, ReceiveEnd};

/// What one turn receives from one pipe, and from all.
const PIPE_TURN_BYTES_MAX: usize = 128 << 10;
const TURN_BYTES_MAX: usize = 512 << 10;

/// What the pipes of a core wait for.
#[derive(Default)]
pub(super) struct Pending {
    /// The pipes that the next turn looks at.
    listed: VecDeque<Arc<Shared>>,
    /// The relays that have readers to wake.
    relays: Vec<Waker>,
}

pub(super) struct End {
    shared: Arc<Shared>,
    /// What the machine has sent, and has got no [`Event::Sent`] for.
    unreported_bytes: usize,
    is_paused: bool,
    /// The end of receiving was reported.
    has_ended: bool,
    /// Its replies are dropped, and are not reported as sent.
    is_cut: bool,
    /// The machine has closed it.
    is_closing: bool,
}

impl End {
    /// Changes the state, so that both the core and the reader look at it again.
    fn change(&self, pending: &mut Pending, change: impl FnOnce(&mut State)) {
        let state = &mut *self.shared.lock();
        change(state);
        if state.is_closed || !state.replies.is_empty() {
            pending.relays.extend(self.shared.relay_reader(state));
        }
        if !std::mem::replace(&mut state.is_listed, true) {
            pending.listed.push_back(self.shared.clone());
        }
    }

    pub fn send(&mut self, buffer: Vec<u8>, pending: &mut Pending, outbox: &mut Outbox) {
        if self.is_cut {
            return outbox.recycle(buffer);
        }
        self.unreported_bytes += buffer.len();
        self.change(pending, |state| {
            if state.is_closed {
                return outbox.recycle(buffer);
            }
            state.reply_bytes += buffer.len();
            match state.replies.back_mut() {
                // Otherwise each short reply would keep a whole buffer.
                Some(last) if last.capacity() - last.len() >= buffer.len() => {
                    last.extend_from_slice(&buffer);
                    outbox.recycle(buffer);
                }
                _ => state.replies.push_back(buffer),
            }
        });
    }

    pub const fn pause(&mut self) {
        self.is_paused = true;
    }

    pub fn resume(&mut self, pending: &mut Pending) {
        self.is_paused = false;
        self.change(pending, |_| {});
    }

    /// The reader still gets the replies that are queued.
    pub fn close(&mut self, pending: &mut Pending) {
        self.is_closing = true;
        self.change(pending, |state| state.is_closed = true);
    }

    pub fn cut(&mut self, pending: &mut Pending) {
        (self.is_cut, self.unreported_bytes) = (true, 0);
        self.change(pending, State::discard);
    }

    /// Whether replies wait, and the reader has taken none since the last call.
    pub fn is_stalled(&self) -> bool {
        let mut state = self.shared.lock();
        !std::mem::take(&mut state.has_taken) && state.reply_bytes > WAITING_BYTES_MAX && !self.is_closing
    }

    /// Reports what has happened to an open pipe. Returns the number of bytes received.
    fn report(&mut self, conn: ConnId, state: &mut State, inbox: &mut Inbox) -> usize {
        let counted_bytes = if state.reply_bytes > WAITING_BYTES_MAX { state.reply_bytes } else { 0 };
        if self.unreported_bytes > counted_bytes {
            inbox.push(Event::Sent { conn, bytes: self.unreported_bytes - counted_bytes });
            self.unreported_bytes = counted_bytes;
        }
        state.is_listed = false;
        if self.is_paused {
            return 0;
        }
        if state.is_closed && !std::mem::replace(&mut self.has_ended, true) {
            inbox.push(Event::ReceiveEnded { conn, end: ReceiveEnd::Eof });
        }
        let rest = &state.requests[state.received_bytes..];
        let len = rest.len().min(PIPE_TURN_BYTES_MAX);
        if len > 0 {
            inbox.push_received(conn, &rest[..len]);
        }
        state.is_listed = len < rest.len();
        state.received_bytes += len;
        if !state.is_listed {
            (state.requests, state.received_bytes) = (Vec::new(), 0);
        }
        len
    }
}

impl Net {
    pub(super) fn pipe(&mut self, conn: ConnId) -> Option<(&mut End, &mut Pending)> {
        let slot =
            self.slots.get_mut(conn.slot as usize).filter(|slot| slot.generation == conn.generation)?;
        Some((slot.pipe.as_mut()?, &mut self.pipes))
    }

    /// Takes a pipe that its thread has announced. Returns false if it is new, and is refused because the core stops.
    pub(in crate::linux) fn list_pipe(
        &mut self,
        shared: Arc<Shared>,
        is_stopping: bool,
        inbox: &mut Inbox,
    ) -> bool {
        let mut state = shared.lock();
        if state.conn.is_none() {
            if is_stopping {
                state.discard();
                self.pipes.relays.extend(shared.relay_reader(&mut state));
                return false;
            }
            let (conn, address) = (*state.conn.insert(self.new_conn()), Address::Unix(GATEWAY_ADDRESS));
            self.slots[conn.slot as usize].pipe = Some(End {
                shared: shared.clone(),
                unreported_bytes: 0,
                is_paused: false,
                has_ended: false,
                is_cut: false,
                is_closing: false,
            });
            inbox.push(Event::Accepted { conn, peer: address, local: address });
        }
        drop(state);
        self.pipes.listed.push_back(shared);
        true
    }

    /// Turns the news of the listed pipes into events. Returns the number of pipes that have ended.
    pub fn poll_pipes(&mut self, inbox: &mut Inbox) -> usize {
        let (mut received_bytes, mut ended) = (0, 0);
        for _ in 0..self.pipes.listed.len() {
            if received_bytes >= TURN_BYTES_MAX {
                break;
            }
            let shared = self.pipes.listed.pop_front().expect("they were counted");
            let mut state = shared.lock();
            let conn = state.conn.expect("a listed pipe is accepted");
            let (end, pending) = self.pipe(conn).expect("a pipe keeps its slot until it is polled");
            if end.is_closing {
                // It stays marked as listed, so its thread never announces it again.
                self.free_slot(conn);
                inbox.push(Event::Closed { conn });
                ended += 1;
                continue;
            }
            received_bytes += end.report(conn, &mut state, inbox);
            if state.is_listed {
                pending.listed.push_back(shared.clone());
            }
        }
        ended
    }

    /// Whether the next turn has pipes to poll.
    pub fn has_listed_pipes(&self) -> bool {
        !self.pipes.listed.is_empty()
    }

    /// Whether [`Net::wake_pipes`] has a thread to wake.
    pub fn has_pipes_to_wake(&self) -> bool {
        !self.pipes.relays.is_empty()
    }

    /// Wakes the threads whose pipes have got replies, or have ended.
    pub fn wake_pipes(&mut self) {
        self.pipes.relays.drain(..).for_each(Waker::wake);
    }
}
