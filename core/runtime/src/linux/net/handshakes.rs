//! Schedules TLS handshakes: a bounded number at once, one step at a time, within a timeout.
//!
//! A step can take 1 ms of the core, mostly for one signature. So a turn runs at most one step, and
//! established clients wait no longer than that.

use std::collections::VecDeque;

use pinion_io::Mono;

use crate::ConnId;

/// Handshakes under way on a core, at most; who comes beyond is not read from until one has ended.
pub const HANDSHAKES_MAX: usize = 512;
/// Clients have no longer to shake hands while others wait for their turn, in milliseconds.
const HANDSHAKE_CROWDED_MS: u64 = 1_000;

/// What a connection has come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeState {
    /// It waits for its turn to begin.
    Waiting,
    /// It is awaited from the client.
    Begun,
    /// Something came that was not looked at.
    Ready,
    /// It has ended.
    Over,
}

/// The queues of a core's waiting and running TLS handshakes.
#[derive(Default)]
pub struct Handshakes {
    waiting: VecDeque<ConnId>,
    /// Under way, by when their client was last waited for, and whether that was prolonged; some have ended.
    begun: VecDeque<(Mono, ConnId, bool)>,
    ready: VecDeque<ConnId>,
    running: usize,
    /// Clients have so long, in milliseconds.
    limit_ms: u64,
}

impl Handshakes {
    /// None yet. Each client has `limit_ms` milliseconds.
    pub fn new(limit_ms: u64) -> Self {
        Self { limit_ms, ..Self::default() }
    }

    /// A client has come. Answers whether its handshake begins at once.
    pub fn come(&mut self, conn: ConnId, now: Mono) -> HandshakeState {
        if self.running == HANDSHAKES_MAX {
            self.waiting.push_back(conn);
            return HandshakeState::Waiting;
        }
        self.begin(conn, now);
        HandshakeState::Begun
    }

    fn begin(&mut self, conn: ConnId, now: Mono) {
        self.running += 1;
        self.begun.push_back((now, conn, false));
    }

    /// Something of a client has come.
    pub fn note_ready(&mut self, conn: ConnId) {
        self.ready.push_back(conn);
    }

    /// Whether something waits to be looked at.
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The next one to be looked at.
    pub fn next_ready(&mut self) -> Option<ConnId> {
        self.ready.pop_front()
    }

    /// One that had begun has ended. Answers who begins in its place, if `is_there` says that it still waits.
    pub fn end(&mut self, now: Mono, is_there: impl Fn(ConnId) -> bool) -> Option<ConnId> {
        self.running -= 1;
        while let Some(next) = self.waiting.pop_front() {
            if is_there(next) {
                self.begin(next, now);
                return Some(next);
            }
        }
        None
    }

    /// The next client that has taken too long, by what `step` says of each; then when to ask again.
    pub fn late(
        &mut self,
        now: Mono,
        step: impl Fn(ConnId) -> HandshakeState,
    ) -> Result<ConnId, Option<Mono>> {
        let crowded = !self.waiting.is_empty();
        let limit = if crowded { self.limit_ms.min(HANDSHAKE_CROWDED_MS) } else { self.limit_ms };
        while let Some(&(since, conn, prolonged)) = self.begun.front() {
            let due = since.plus_millis(limit);
            match step(conn) {
                HandshakeState::Over | HandshakeState::Waiting => drop(self.begun.pop_front()),
                _ if now < due => return Err(Some(due)),
                // It is the server that is late. Once: who sends byte after byte would always be in time.
                HandshakeState::Ready if !prolonged => {
                    self.begun.pop_front();
                    self.begun.push_back((now, conn, true));
                }
                HandshakeState::Ready | HandshakeState::Begun => {
                    self.begun.pop_front();
                    return Ok(conn);
                }
            }
        }
        Err(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HANDSHAKE_MS: u64 = 10_000;

    const fn conn(slot: u32) -> ConnId {
        ConnId { slot, generation: 0 }
    }

    #[test]
    fn a_bounded_number_runs_and_the_others_follow_in_order() {
        let (mut all, now) = (Handshakes::new(HANDSHAKE_MS), Mono(1));
        for slot in 0..HANDSHAKES_MAX as u32 {
            assert_eq!(all.come(conn(slot), now), HandshakeState::Begun);
        }
        for slot in 1_000..1_004 {
            assert_eq!(all.come(conn(slot), now), HandshakeState::Waiting);
        }
        // The first of them has left meanwhile.
        assert_eq!(all.end(now, |waiting| waiting != conn(1_000)), Some(conn(1_001)));
        assert_eq!(all.end(now, |_| true), Some(conn(1_002)));
        assert_eq!(all.end(now, |waiting| waiting != conn(1_003)), None);
        assert_eq!(all.come(conn(2_000), now), HandshakeState::Begun);
    }

    #[test]
    fn who_takes_too_long_is_told_and_what_the_server_owes_prolongs_it_once() {
        let (mut all, start) = (Handshakes::new(HANDSHAKE_MS), Mono(1));
        for slot in 0..3 {
            let _ = all.come(conn(slot), start);
        }
        let step = |at: ConnId| {
            [HandshakeState::Over, HandshakeState::Ready, HandshakeState::Begun][at.slot as usize]
        };
        let due = start.plus_millis(HANDSHAKE_MS);
        assert_eq!(all.late(start, step), Err(Some(due)));
        assert_eq!(all.late(due, step), Ok(conn(2)));
        assert_eq!(all.late(due, step), Err(Some(due.plus_millis(HANDSHAKE_MS))));
        // Others wait, so the timeout is shorter.
        all.waiting.push_back(conn(9));
        let due = due.plus_millis(HANDSHAKE_CROWDED_MS);
        assert_eq!(all.late(Mono(due.0 - 1), step), Err(Some(due)));
        assert_eq!(all.late(due, step), Ok(conn(1)));
        assert_eq!(all.late(due, step), Err(None));
    }
}
