//! A circuit breaker for requests that are forwarded to one node (Nygard: "Release It!", 2007).
//!
//! A leader that accepts connections and then drops them leaves every write in doubt. After several
//! such failures in a row, the core forwards nothing for a while, and clients get a retryable
//! error. The breaker applies only to the leaderships that failed: a node that has won an election
//! since then has shown that it works.

use pinion_io::Mono;
use pinion_wal::{GroupId, Term};

/// It opens at so many failures without a reply between them, and at each further one, …
const FAILURES: u32 = 3;
/// … for so many milliseconds.
const OPEN_MILLIS: u64 = 1_000;

/// The circuit breaker for the requests that are forwarded to one node.
#[derive(Clone, Debug, Default)]
pub struct Breaker {
    failures: u32,
    open_until: Mono,
    /// What the node led at the last failure, rising.
    led: Vec<(GroupId, Term)>,
}

impl Breaker {
    /// A connection has ended on which the node owed replies. What it has `led` rises.
    pub fn failed(&mut self, led: Vec<(GroupId, Term)>, now: Mono) {
        *self =
            Self { failures: self.failures.saturating_add(1), open_until: now.plus_millis(OPEN_MILLIS), led };
    }

    /// The node has replied.
    pub const fn succeeded(&mut self) {
        self.failures = 0;
    }

    /// Whether requests for a group that the node leads in `term` are refused.
    #[must_use]
    pub fn is_open(&self, group: GroupId, term: Term, now: Mono) -> bool {
        self.failures >= FAILURES && now < self.open_until && self.led.binary_search(&(group, term)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_opens_for_a_while_and_for_the_terms_that_failed() {
        let (mut breaker, group, now) = (Breaker::default(), GroupId(16), Mono(1));
        let fail = |breaker: &mut Breaker| {
            breaker.failed(vec![(group, Term(4))], now);
            breaker.is_open(group, Term(4), now)
        };
        assert_eq!([(); 4].map(|()| fail(&mut breaker)), [false, false, true, true]);
        assert!(!breaker.is_open(group, Term(5), now) && !breaker.is_open(GroupId(17), Term(4), now));
        assert!(!breaker.is_open(group, Term(4), now.plus_millis(OPEN_MILLIS)));
        breaker.succeeded();
        assert!(!fail(&mut breaker));
    }
}
