//! I/O tokens: one byte rate, shared by priority, for all that the engines of a
//! [compaction pool](crate::CompactionPool) and their logs read and write.
//!
//! A durable log write waits until the disk has stored all earlier writes, from any writer. On a
//! disk of 300 MB/s it takes 0.4 ms alone, 1.3 ms beside 100 MB/s, and 8 ms when the disk is
//! saturated. So each [class](IoClass) gets what the higher classes leave of
//! [`Options::disk_bytes_per_second`](crate::Options::disk_bytes_per_second). Each class has a
//! virtual clock that says when it may proceed. Taking tokens advances that clock and the clocks of
//! all lower classes (Zhang: "Virtual Clock", SIGCOMM 1990).
//!
//! | so that | the rate is exceeded |
//! |---|---|
//! | no client waits for a token | by log and reads, which are counted afterwards |
//! | no class starves | by one request of each in [`DEBT_NANOS_MAX`] |
//! | writes do not come to a halt | by flushes and compactions, the more the less [`Slack`] they have |

use std::cell::Cell;

use pinion_io::Mono;

use crate::engine::EngineShared;

/// However small the rate is, a request keeps others from theirs for so long: what it waits for may have changed by then. And however
/// much higher classes take, they put off the next request of a lower one by so long.
const DEBT_NANOS_MAX: u64 = 100_000_000;
/// No piece of a snapshot waits for tokens longer, in milliseconds: another node would take it for lost.
pub const SNAPSHOT_WAIT_MILLIS_MAX: u64 = 200;
/// Log and reads are charged in portions of so many bytes: that takes a lock.
const PORTION_BYTES: u64 = 64 << 10;

/// What the disk is used for, from the highest rank to the lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoClass {
    /// Flushes of the log, as [its owner tells](crate::Engine::note_log_bytes).
    Log,
    /// What readers do not find in the cache.
    Read,
    /// Dirty rows that are written.
    Flush,
    /// Tables and values that compactions read and write.
    Compaction,
    /// Checkpoints that are [copied](crate::Tree::take_snapshot_tokens), and verified when they are taken in.
    Snapshot,
    /// Files that are read to find damage.
    Scrub,
}

const CLASSES: usize = IoClass::Scrub as usize + 1;

/// What a class has used of one engine's tokens since that was made. They are counted also without a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenUse {
    /// Bytes read and written.
    pub bytes: u64,
    /// Nanoseconds that its requests have waited, together.
    pub waited_nanos: u64,
}

/// The part of its room that is left to a class with a backlog. Its bytes cost, and it waits, that part of what they else would.
#[derive(Clone, Copy)]
pub(crate) struct Slack {
    pub left: usize,
    pub whole: usize,
}

impl Slack {
    pub const WHOLE: Self = Self { left: 1, whole: 1 };
    pub const NONE: Self = Self { left: 0, whole: 1 };

    fn of(self, nanos: u64) -> u64 {
        (u128::from(nanos) * self.left as u128 / self.whole.max(1) as u128) as u64
    }
}

/// The virtual clocks of a compaction pool, one per I/O class.
#[derive(Debug, Default)]
pub(crate) struct Clocks([Clock; CLASSES]);

#[derive(Debug, Default)]
struct Clock {
    /// When the last request of the class is paid for.
    paid_at: Mono,
    /// When the next one may begin; not before that.
    next_at: Mono,
}

impl Clocks {
    /// Answers when a request may begin that keeps the disk for `nanos`.
    pub fn take(&mut self, class: IoClass, now: Mono, nanos: u64, slack: Slack) -> Mono {
        let (own, lower) = self.0[class as usize..].split_first_mut().expect("each class has a clock");
        let wait = slack.of(own.next_at.nanos_since(now));
        let wait = match class {
            IoClass::Log | IoClass::Read => 0,
            IoClass::Snapshot => wait.min(SNAPSHOT_WAIT_MILLIS_MAX * 1_000_000),
            IoClass::Flush | IoClass::Compaction | IoClass::Scrub => wait,
        };
        own.paid_at = own.paid_at.max(Mono(now.0 + wait + slack.of(nanos).min(DEBT_NANOS_MAX)));
        own.next_at = own.next_at.max(own.paid_at);
        for Clock { paid_at, next_at } in lower {
            next_at.0 = now.max(*next_at).0.saturating_add(nanos).min(now.max(*paid_at).0 + DEBT_NANOS_MAX);
        }
        Mono(now.0 + wait)
    }
}

/// An engine's account.
#[derive(Default)]
pub(crate) struct Tokens {
    /// 0: no limit.
    pub bytes_per_second: Cell<u64>,
    used: [Cell<TokenUse>; CLASSES],
}

impl Tokens {
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: Cell::new(bytes_per_second), ..Self::default() }
    }

    pub fn used(&self, class: IoClass) -> TokenUse {
        self.used[class as usize].get()
    }
}

impl EngineShared {
    /// Counts so many bytes, and waits until they may be read or written, or no slack is left.
    pub async fn take_tokens(&self, class: IoClass, bytes: u64, slack: impl Fn() -> Slack) {
        let (begun, due) = (self.timer.now(), self.charge(class, bytes, slack()));
        while self.timer.now() < due && slack().left > 0 {
            self.timer.sleep_until(due.min(Mono(self.timer.now().0 + DEBT_NANOS_MAX))).await;
        }
        let waited = self.timer.now().nanos_since(begun);
        self.tokens.used[class as usize]
            .update(|used| TokenUse { waited_nanos: used.waited_nanos + waited, ..used });
    }

    /// A class that does not wait has come to so many bytes in all.
    #[inline]
    pub fn follow_tokens(&self, class: IoClass, all_bytes: u64) {
        let bytes = all_bytes.saturating_sub(self.tokens.used(class).bytes);
        if bytes >= PORTION_BYTES {
            self.charge(class, bytes, Slack::WHOLE);
            if class == IoClass::Log {
                self.member().write_pacing().note_log(self.timer.now(), bytes);
            }
        }
    }

    fn charge(&self, class: IoClass, bytes: u64, slack: Slack) -> Mono {
        self.tokens.used[class as usize].update(|used| TokenUse { bytes: used.bytes + bytes, ..used });
        let (rate, now) = (self.tokens.bytes_per_second.get(), self.timer.now());
        // A start is told no time, and has nobody to consider.
        if rate == 0 || bytes == 0 || now == Mono::default() {
            return now;
        }
        self.member().clocks().take(class, now, bytes.saturating_mul(1_000_000_000) / rate, slack)
    }
}

#[cfg(test)]
mod tests {
    use super::IoClass::{Compaction, Flush, Log, Read, Scrub, Snapshot};
    use super::*;

    /// Percent of the disk's time that users get who ask for a millisecond of it in every so many.
    fn shares<const N: usize>(users: [(IoClass, u64); N]) -> [u64; N] {
        let (mut clocks, mut free_at, mut got) = (Clocks::default(), [Mono::default(); N], [0; N]);
        for milli in 0..100_000 {
            let now = Mono::default().plus_millis(milli);
            for (user, (class, every)) in users.into_iter().enumerate() {
                if free_at[user] <= now && got[user] * every <= milli {
                    free_at[user] = clocks.take(class, now, 1_000_000, Slack::WHOLE);
                    got[user] += 1;
                }
            }
        }
        got.map(|millis| (millis + 500) / 1_000)
    }

    #[test]
    fn each_class_gets_what_the_higher_ones_leave_and_none_starves() {
        assert_eq!(shares([(Scrub, 1)]), [100]);
        assert_eq!(shares([(Compaction, 1), (Compaction, 1)]), [50, 50]);
        assert_eq!(
            shares([(Snapshot, 1), (Compaction, 10), (Flush, 5), (Read, 10), (Log, 4)]),
            [35, 10, 20, 10, 25]
        );
        assert_eq!(shares([(Log, 2), (Flush, 1), (Compaction, 1)]), [50, 50, 1]);
        assert_eq!(shares([(Log, 1), (Read, 1), (Flush, 1), (Scrub, 1)]), [100, 100, 1, 1]);
    }

    #[test]
    fn who_has_no_slack_goes_at_once_and_lets_nobody_else() {
        let mut clocks = Clocks::default();
        let slacks = [Slack::WHOLE, Slack::NONE, Slack { left: 1, whole: 4 }, Slack::WHOLE];
        assert_eq!(slacks.map(|slack| clocks.take(Flush, Mono(0), 1_000, slack).0), [0, 0, 250, 1_000]);
    }

    #[test]
    fn no_piece_of_a_snapshot_waits_until_it_is_taken_for_lost() {
        let (mut clocks, now) = (Clocks::default(), Mono(1));
        let last = (0..100).map(|_| clocks.take(Snapshot, now, u64::MAX, Slack::WHOLE)).max();
        assert_eq!(last, Some(now.plus_millis(SNAPSHOT_WAIT_MILLIS_MAX)));
    }
}
