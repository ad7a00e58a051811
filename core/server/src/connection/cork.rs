//! Holds back the first replies to a pipeline until the rest are there, so that one send takes all.
//!
//! Its commands may be answered in several turns, and each send costs both sides a system call. Redis also answers the
//! commands of one receive together.
//!
//! | the replies leave at once if | reason |
//! |---|---|
//! | more input has arrived meanwhile | callers that share the connection would delay each other without end |
//! | it is the link of a gateway | its requests come from different clients |
//! | the client blocks, or has reached a limit | it may have to read before the rest can follow |
//! | a push follows them | it must not be later than the reply to its cause |
//! | they have waited for [`HELD_MS_MAX`] | a later command may wait for a lock or a failover |

use pinion_io::Mono;

use super::Connections;
use super::conn::{Connection, Phase, WaitReason};

const HELD_MS_MAX: u64 = 10;
const HELD_BYTES_MAX: usize = 32 << 10;

/// Whether the output of a connection may wait for further replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cork {
    #[default]
    Open,
    /// All its outstanding commands have arrived together.
    Allowed,
    Until(Mono),
}

impl Connection {
    /// Whether its output waits in this turn.
    #[inline]
    pub(super) fn stays_corked(&mut self, now: Mono) -> bool {
        let expects_more = match self.waits {
            None => !self.ring.is_empty(),
            Some(reason) => reason == WaitReason::EarlierReplies,
        };
        let may_hold =
            expects_more && self.out.len() < HELD_BYTES_MAX && self.phase == Phase::Open && !self.ended;
        self.cork = match self.cork {
            Cork::Allowed if may_hold => Cork::Until(now.plus_millis(HELD_MS_MAX)),
            Cork::Until(until) if may_hold && now < until => self.cork,
            _ => Cork::Open,
        };
        self.cork != Cork::Open
    }
}

impl Connections {
    /// Lists the connections whose output has waited long enough.
    #[inline]
    pub(super) fn end_corks(&mut self) {
        while let Some(&(until, conn)) = self.corked.front() {
            let is_held = self.router.conns.get(conn).is_some_and(|it| it.cork == Cork::Until(until));
            if is_held && self.now.mono < until {
                break;
            }
            self.corked.pop_front();
            if is_held {
                self.router.list(conn);
            }
        }
    }
}
