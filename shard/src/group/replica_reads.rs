//! Reads on a replica that does not lead.
//!
//! The replica serves a read from a state that its leader has [vouched](super::vouching) for. It has at
//! most one question open. A read that it cannot serve gets `TryAgain`, and its origin asks the leader.
//!
//! | invariant | reason |
//! |---|---|
//! | a vouch is used only when its timestamp is published here | the read would miss acknowledged writes (L3) |
//! | rows are read at that timestamp and time | a later read at the leader could see an older state |
//! | a key that the vouch lists as locked is not read | its transaction may be committed in another group |
//! | the age of a vouch counts from its question, by the monotonic clock | delays and wrong wall clocks hide no staleness |
//! | a replica that leads forgets its vouch | later reads must not fall behind those that it served as the leader (L4) |
//! | so does one that installs a snapshot | the snapshot may lack versions above its own safe point |

use std::ops::Range;

use pinion_io::{Mono, planted};
use pinion_lsm::Timestamp;
use pinion_state::limits::REPLICA_WAIT_MS;
use pinion_state::{Prepared, Read, ReplicaId, Replies, Reply, ReplyError, ReplyTo};

use super::Group;
use crate::consensus::peer::{Question, Vouch};
use crate::key_set::KeySet;
use crate::limits::VOUCH_REFRESH_MS;

/// Waiting reads that are prefetched together.
const WINDOW: usize = 16;
/// A larger buffer of archives is freed when no read waits.
const ARCHIVE_BYTES_KEPT: usize = 64 << 10;

/// Which earlier vouch may serve a read. One that is requested after the read has arrived always may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// The replica must have asked for the vouch at this time or later.
    pub asked_since: Mono,
    /// The oracle must have issued this timestamp before the leader vouched.
    pub token: Timestamp,
}

impl Freshness {
    /// No earlier vouch may, so the read is linearizable.
    pub const LATEST: Self = Self { asked_since: Mono(u64::MAX), token: Timestamp::ZERO };
}

/// A vouch, and when this replica asked for it.
struct Vouched {
    vouch: Vouch,
    locked: KeySet,
    asked_at: Mono,
}

impl Vouched {
    fn satisfies(&self, freshness: Freshness) -> bool {
        self.asked_at >= freshness.asked_since && self.vouch.issued >= freshness.token
    }
}

/// A question. It stays open until this replica has applied what the answer names.
struct Asked {
    leader: ReplicaId,
    number: u64,
    at: Mono,
    answer: Option<Vouched>,
}

struct WaitingRead {
    archive: Range<usize>,
    epoch: u64,
    to: ReplyTo,
    freshness: Freshness,
    /// Whether it arrived before the open question left.
    is_asked_for: bool,
}

/// The vouch of a replica, and the reads that wait for the next one.
#[derive(Default)]
pub struct ReplicaReads {
    current: Option<Vouched>,
    asked: Option<Asked>,
    waiting: Vec<WaitingRead>,
    archives: Vec<u8>,
    wants_vouch: bool,
    /// Whether the last question timed out. Reads do not wait until another one succeeds.
    is_behind: bool,
    /// The reads that the leader has not been told of.
    unreported: u64,
    /// The slot in which half of this replica's load is reached.
    pub load_median: Option<u16>,
}

impl ReplicaReads {
    pub(super) const fn is_idle(&self) -> bool {
        !self.wants_vouch && self.asked.is_none()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.archives.len()
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.asked.as_ref().map(|asked| asked.at.plus_millis(REPLICA_WAIT_MS))
    }

    /// Gives up the open question, and returns the waiting reads to their origins.
    pub fn refuse(&mut self, error: ReplyError, out: &mut dyn Replies) {
        (self.asked, self.wants_vouch, self.archives) = (None, false, Vec::new());
        self.waiting.drain(..).for_each(|read| out.reply(read.to, Reply::Error(error)));
    }

    /// Forgets the vouches that it has received.
    pub fn forget_vouch(&mut self) {
        self.current = None;
        self.asked.iter_mut().for_each(|asked| asked.answer = None);
    }
}

impl Group {
    /// Serves a read from the current vouch, or keeps it for the next one.
    pub fn read_on_replica(
        &mut self,
        read: &Prepared<'_>,
        to: ReplyTo,
        freshness: Freshness,
        now: Mono,
        out: &mut dyn Replies,
    ) {
        let current = self.replica_reads.current.as_ref().filter(|current| current.satisfies(freshness));
        if let Some(current) = current.filter(|current| self.has_state_of(&current.vouch)) {
            // The next vouch is requested early, so that a steady load never waits.
            let age = now.nanos_since(current.asked_at);
            let life = current.asked_at.nanos_since(freshness.asked_since).min(VOUCH_REFRESH_MS * 1_000_000);
            self.replica_reads.wants_vouch |= age >= life && self.replica_reads.asked.is_none();
            return self.read_vouched(read, to, out);
        }
        let reads = &mut self.replica_reads;
        reads.wants_vouch = true;
        if reads.is_behind {
            return out.reply(to, Reply::Error(ReplyError::TryAgain));
        }
        let start = reads.archives.len();
        read.whole(&mut Vec::new()).archive(&mut reads.archives);
        let archive = start..reads.archives.len();
        reads.waiting.push(WaitingRead { archive, epoch: read.epoch, to, freshness, is_asked_for: false });
    }

    /// Whether the tree has every version that a read at the vouched timestamp sees, under the same names.
    fn has_state_of(&self, vouch: &Vouch) -> bool {
        let (published, state) = (self.machine.apply.published(), self.machine.apply.state());
        let is_swapped = state.databases.entries().any(|(.., swapped_at)| swapped_at > vouch.at);
        (vouch.at <= published || planted::is("replica-reads-before-apply"))
            && vouch.at >= state.safe_point.max(self.machine.history_start())
            && state.tenure.serves(vouch.epoch)
            && !is_swapped
    }

    fn is_locked_for(&self, read: &Read<'_>) -> bool {
        let locked = self.replica_reads.current.as_ref().map_or(&KeySet::All, |current| &current.locked);
        !matches!(locked, KeySet::Empty)
            && locked.overlaps(&KeySet::of_read(read))
            && !planted::is("replica-ignores-locks")
    }

    fn read_vouched(&mut self, read: &Prepared<'_>, to: ReplyTo, out: &mut dyn Replies) {
        let may_serve = |current: &&Vouched| {
            self.has_state_of(&current.vouch)
                && self.machine.apply.state().tenure.serves(read.epoch)
                && !self.is_locked_for(read.read())
        };
        let Some(Vouched { vouch, .. }) = self.replica_reads.current.as_ref().filter(may_serve) else {
            return out.reply(to, Reply::Error(ReplyError::TryAgain));
        };
        let is_newest =
            planted::is("replica-reads-newest-state") || planted::is("replica-reads-before-apply");
        let at = if is_newest { self.machine.apply.published() } else { vouch.at };
        self.machine.read_or(ReplyError::TryAgain, read, (at, vouch.time_ms), to, out);
        self.load.reads += 1;
        self.replica_reads.unreported += 1;
    }

    /// Takes the answer to the open question.
    pub fn take_vouch(&mut self, mut vouch: Vouch) {
        let is_answer = |asked: &&mut Asked| (asked.leader, asked.number) == (vouch.from, vouch.number);
        if let Some(asked) = self.replica_reads.asked.as_mut().filter(is_answer) {
            let locked = KeySet::of_positions(vouch.locked.take().map(Vec::into_iter));
            asked.answer = Some(Vouched { vouch, locked, asked_at: asked.at });
        }
    }

    /// Commits what the vouch says is committed. Raft would tell that only with its next message.
    pub fn commit_vouched(&mut self) {
        if let Some(Asked { answer: Some(answer), .. }) = &self.replica_reads.asked {
            self.node.learn_commit(answer.vouch.committed);
        }
    }

    /// Serves the reads whose vouch is applied. Returns the next question, numbered `number`, if one is due.
    pub fn serve_replica_reads(
        &mut self,
        now: Mono,
        number: u64,
        out: &mut dyn Replies,
    ) -> Option<(ReplicaId, Question)> {
        let leader = self.node.leader().filter(|_| self.node.follows() && self.outside.is_none());
        let reads = &mut self.replica_reads;
        let is_overdue = reads.next_deadline().is_some_and(|deadline| now >= deadline);
        let is_lost = reads.asked.as_ref().is_some_and(|asked| Some(asked.leader) != leader);
        let Some(leader) = leader.filter(|_| !is_overdue && !is_lost) else {
            reads.is_behind |= is_overdue;
            reads.refuse(ReplyError::TryAgain, out);
            return None;
        };
        let published = self.machine.apply.published();
        let is_applied =
            |answer: &Vouched| answer.vouch.at <= published || planted::is("replica-reads-before-apply");
        if let Some(asked) = reads.asked.take_if(|asked| asked.answer.as_ref().is_some_and(is_applied)) {
            (reads.current, reads.is_behind) = (asked.answer, false);
            self.serve_waiting(out);
        }
        let reads = &mut self.replica_reads;
        if reads.asked.is_some() || !std::mem::take(&mut reads.wants_vouch) {
            return None;
        }
        reads.asked = Some(Asked { leader, number, at: now, answer: None });
        reads.waiting.iter_mut().for_each(|read| read.is_asked_for = true);
        let (load_median, reads) = (reads.load_median, std::mem::take(&mut reads.unreported));
        Some((leader, Question { group: self.id, from: self.node.replica(), number, reads, load_median }))
    }

    /// Answers the waiting reads that the new vouch settles.
    fn serve_waiting(&mut self, out: &mut dyn Replies) {
        let mut archives = std::mem::take(&mut self.replica_reads.archives);
        let (waiting, mut kept_archives) = (std::mem::take(&mut self.replica_reads.waiting), Vec::new());
        let mut window = Vec::with_capacity(WINDOW);
        for reads in waiting.chunks(WINDOW) {
            for waiting in reads {
                let archive = &archives[waiting.archive.clone()];
                let read = Read::open(archive).expect("it was archived here");
                let current = self.replica_reads.current.as_ref();
                // A later read of a locked key follows the earlier ones to the leader, and so stays behind them.
                if waiting.is_asked_for
                    || current.is_some_and(|current| current.satisfies(waiting.freshness))
                    || self.is_locked_for(&read.split_database().1)
                {
                    let mut prepared = self.machine.apply.prepare(read);
                    prepared.expect_epoch(waiting.epoch);
                    window.push((prepared, waiting.to));
                } else {
                    let start = kept_archives.len();
                    kept_archives.extend_from_slice(archive);
                    self.replica_reads
                        .waiting
                        .push(WaitingRead { archive: start..kept_archives.len(), ..*waiting });
                }
            }
            while window.iter_mut().fold(false, |more, (read, _)| more | self.machine.apply.touch(read)) {}
            window.drain(..).for_each(|(read, to)| self.read_vouched(&read, to, out));
        }
        drop(window);
        archives.clear();
        archives.shrink_to(ARCHIVE_BYTES_KEPT);
        archives.extend(kept_archives);
        let reads = &mut self.replica_reads;
        (reads.archives, reads.wants_vouch) = (archives, !reads.waiting.is_empty());
    }
}
