//! The output of a turn: the actions that the host is to perform.
//!
//! The machine fills the outbox during a turn, and the host performs the actions afterwards, in
//! order. Buffers come from the outbox's pool and return to it automatically. A submitted buffer
//! belongs to the host until the kernel or the sibling core has taken it.
//!
//! The sends of a connection reach the client in order. Each produces one
//! [`Event::Sent`](crate::Event::Sent). Consecutive sends may share one event for their sum, and
//! one `Broken` covers all. The machine counts the outstanding bytes, and stops reading from a
//! client that does not read.
//!
//! The host takes disk submissions from the [`pinion_io::disk::Disk`] handle, not from the outbox.

use std::net::SocketAddr;

use pinion_io::Mono;
use pinion_mesh::blocking_job::BlockingJob;
use pinion_protocol::endpoint::{Endpoint, HostName};
use pinion_state::CoreId;

use crate::ConnId;

/// Buffers kept for reuse; more are freed.
const POOL_BUFFERS_MAX: usize = 256;
/// A buffer that grew beyond this many bytes is not handed out by [`Outbox::buffer`].
const POOLED_BUFFER_BYTES_MAX: usize = 16 << 10;
/// A larger buffer is kept only for long replies, and only up to this many bytes.
const LARGE_BUFFER_BYTES_MAX: usize = 512 << 10;
/// The number of such buffers that are kept. Each would otherwise cost a page fault for every 4 KiB.
pub const LARGE_BUFFERS_MAX: usize = 4;
/// The least capacity of a fresh buffer, in bytes.
const FRESH_BUFFER_BYTES: usize = 4 << 10;

/// One thing to be done by the host.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Send these bytes (at least one).
    Send(ConnId, Vec<u8>),
    /// Send what is queued, then close; answered by [`Event::Closed`](crate::Event::Closed).
    Close(ConnId),
    /// Break the connection if its client has taken nothing since the last time; then answered by
    /// [`Event::Broken`](crate::Event::Broken).
    BreakIdle(ConnId),
    /// Drop what its client has not taken, and let nothing more reach it.
    Cut(ConnId),
    /// Stop receiving. What the kernel handed over before may still arrive.
    PauseReceive(ConnId),
    /// Receive again.
    ResumeReceive(ConnId),
    /// Whether to receive at most one buffer per turn from each client.
    RationReceives(bool),
    /// Deliver to a sibling core.
    Message(CoreId, Vec<u8>),
    /// Connect to another node; answered by [`Event::Reached`](crate::Event::Reached) with the same ticket.
    Connect(u32, SocketAddr),
    /// Resolve a name, then connect to this port as [`Action::Connect`] does. Requests with the same
    /// ticket and name that wait for one lookup get one answer.
    ConnectByName(u32, HostName, u16),
    /// Carry out beside the cores; answered by [`Event::BlockingJobDone`](crate::Event::BlockingJobDone) with the same ticket.
    BlockingJob(u32, BlockingJob),
    /// Ask every core of the node to stop.
    StopNode,
}

/// How a core ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// It was asked to, and everything in flight is answered and stable.
    Stopped,
    /// It must not go on: what happened, to what, and what to do. The process exits with an error.
    Poisoned(String),
}

/// The actions that one turn of a core requests, and the pool of their buffers.
#[derive(Default)]
pub struct Outbox {
    actions: Vec<Action>,
    pool: Vec<Vec<u8>>,
    large_pool: Vec<Vec<u8>>,
    deadline: Option<Mono>,
    again: bool,
    background: bool,
    exit: Option<Exit>,
}

impl Outbox {
    /// An empty outbox.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty buffer from the pool.
    pub fn buffer(&mut self) -> Vec<u8> {
        self.pool.pop().unwrap_or_else(Self::fresh_buffer)
    }

    /// An empty buffer of the size that the pool likes.
    #[must_use]
    pub fn fresh_buffer() -> Vec<u8> {
        Vec::with_capacity(FRESH_BUFFER_BYTES)
    }

    /// Gives a buffer back that was taken and not used, or used up.
    pub fn recycle(&mut self, mut buffer: Vec<u8>) {
        let (pool, buffers_max) = match buffer.capacity() {
            0 => return,
            1..=POOLED_BUFFER_BYTES_MAX => (&mut self.pool, POOL_BUFFERS_MAX),
            bytes if bytes <= LARGE_BUFFER_BYTES_MAX => (&mut self.large_pool, LARGE_BUFFERS_MAX),
            _ => return,
        };
        if pool.len() < buffers_max {
            buffer.clear();
            pool.push(buffer);
        }
    }

    /// An empty buffer that has held long replies, if there is one.
    pub fn large_buffer(&mut self) -> Option<Vec<u8>> {
        self.large_pool.pop()
    }

    /// Sends `buffer` on `conn`, after what was sent before. An empty buffer is recycled and answered by nothing.
    pub fn send(&mut self, conn: ConnId, buffer: Vec<u8>) {
        if buffer.is_empty() {
            return self.recycle(buffer);
        }
        self.actions.push(Action::Send(conn, buffer));
    }

    /// Closes `conn` once everything sent so far has left. Nothing may be sent on it afterwards.
    ///
    /// A peer that does not read cannot hold the connection: the host drops what is left after its linger time.
    pub fn close(&mut self, conn: ConnId) {
        self.actions.push(Action::Close(conn));
    }

    /// Breaks `conn`, to which something is being sent, if its client has taken nothing since the last call for it, or ever.
    /// The kernel tells of a send only when much of it has left: a slow client may have taken bytes for long without a
    /// [`Event::Sent`](crate::Event::Sent).
    pub fn break_idle(&mut self, conn: ConnId) {
        self.actions.push(Action::BreakIdle(conn));
    }

    /// Drops everything that was sent on `conn` and that its client has not taken. [`Outbox::close`] follows.
    pub fn cut(&mut self, conn: ConnId) {
        self.actions.push(Action::Cut(conn));
    }

    /// Stops receiving on `conn`: the peer is pushed back by its full window.
    pub fn pause_receive(&mut self, conn: ConnId) {
        self.actions.push(Action::PauseReceive(conn));
    }

    /// Receives on `conn` again.
    pub fn resume_receive(&mut self, conn: ConnId) {
        self.actions.push(Action::ResumeReceive(conn));
    }

    /// Starts or stops to receive at most one buffer per turn from each client. Otherwise, a client can
    /// deliver megabytes before [`Outbox::pause_receive`] takes effect.
    pub fn ration_receives(&mut self, is_rationed: bool) {
        self.actions.push(Action::RationReceives(is_rationed));
    }

    /// Sends `message` to a sibling core; never to the own one. It arrives in order, once, and is opaque to the mesh.
    pub fn message(&mut self, to: CoreId, message: Vec<u8>) {
        self.actions.push(Action::Message(to, message));
    }

    /// Connects to another node. A host name is resolved anew. The answer names the ticket, and may take as long as
    /// the kernel tries.
    pub fn connect(&mut self, ticket: u32, endpoint: Endpoint) {
        match endpoint {
            Endpoint::Ip(address) => self.actions.push(Action::Connect(ticket, address)),
            Endpoint::Name(name, port) => self.actions.push(Action::ConnectByName(ticket, name, port)),
        }
    }

    /// Has something carried out beside the cores, which may take long. Its answer names the ticket.
    pub fn blocking_job(&mut self, ticket: u32, blocking_job: BlockingJob) {
        self.actions.push(Action::BlockingJob(ticket, blocking_job));
    }

    /// Asks every core of the node to stop, this one included: [`Event::Stop`](crate::Event::Stop) follows.
    pub fn stop_node(&mut self) {
        self.actions.push(Action::StopNode);
    }

    /// The next turn must begin at `at` at the latest, whatever happens. The least of all calls of a turn holds.
    pub fn wake_at(&mut self, at: Mono) {
        self.deadline = Some(self.deadline.map_or(at, |before| before.min(at)));
    }

    /// There is work left: the host shall look for events and run the next turn without waiting.
    pub const fn run_again(&mut self) {
        self.again = true;
    }

    /// There is work that nobody waits for: the host shall carry out what was asked so far, and then let the machine do a
    /// slice of it.
    pub const fn leave_background(&mut self) {
        self.background = true;
    }

    /// This core has ended: no turn follows. The first call holds.
    pub fn finish(&mut self, exit: Exit) {
        self.exit.get_or_insert(exit);
    }

    /// For hosts: takes what is to be done, in order.
    pub fn drain(&mut self) -> std::vec::Drain<'_, Action> {
        self.actions.drain(..)
    }

    /// For hosts: moves what is to be done into `into`, which must be empty; its memory is used for the next turn.
    pub fn swap_actions(&mut self, into: &mut Vec<Action>) {
        assert!(into.is_empty(), "actions of an earlier turn were not carried out");
        std::mem::swap(&mut self.actions, into);
    }

    /// For hosts: the deadline of the next turn; forgets it.
    pub const fn take_deadline(&mut self) -> Option<Mono> {
        self.deadline.take()
    }

    /// For hosts: whether the next turn shall follow at once; forgets it.
    pub const fn take_run_again(&mut self) -> bool {
        std::mem::replace(&mut self.again, false)
    }

    /// For hosts: whether there is work that nobody waits for, and the core goes on; forgets it.
    pub const fn take_background(&mut self) -> bool {
        std::mem::replace(&mut self.background, false) && self.exit.is_none()
    }

    /// For hosts: how the core ended, if it did.
    pub const fn take_exit(&mut self) -> Option<Exit> {
        self.exit.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_deadline_holds_and_is_forgotten_when_taken() {
        let mut outbox = Outbox::new();
        outbox.wake_at(Mono(30));
        outbox.wake_at(Mono(10));
        outbox.wake_at(Mono(20));
        assert_eq!(outbox.take_deadline(), Some(Mono(10)));
        assert_eq!(outbox.take_deadline(), None);
    }

    #[test]
    fn buffers_return_empty_and_oversized_ones_are_not_kept() {
        let mut outbox = Outbox::new();
        let mut buffer = outbox.buffer();
        buffer.extend_from_slice(b"abc");
        let place = buffer.as_ptr();
        outbox.recycle(buffer);
        let again = outbox.buffer();
        assert_eq!((again.as_ptr(), again.len()), (place, 0));
        outbox.recycle(Vec::with_capacity(POOLED_BUFFER_BYTES_MAX + 1));
        assert!(outbox.buffer().capacity() <= POOLED_BUFFER_BYTES_MAX);
        outbox.recycle(Vec::with_capacity(LARGE_BUFFER_BYTES_MAX + 1));
        let kept = [(); 2].map(|()| outbox.large_buffer().map(|buffer| buffer.capacity()));
        assert_eq!(kept, [Some(POOLED_BUFFER_BYTES_MAX + 1), None]);
    }

    #[test]
    fn an_empty_send_is_no_action() {
        let mut outbox = Outbox::new();
        outbox.send(ConnId { slot: 0, generation: 0 }, Vec::new());
        assert_eq!(outbox.drain().count(), 0);
    }
}
