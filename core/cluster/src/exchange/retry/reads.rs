//! The copies of unanswered reads.
//!
//! A read that is sent again may see a newer state than the later reads of its connection have seen. Their
//! replies cannot have left yet, so they are taken back, and those reads are sent again too.

use std::ops::Range;

use pinion_io::{Mono, planted};
use pinion_state::{Read, Reply, ReplyError};
use pinion_wal::GroupId;

use super::{Recipient, Retries};
use crate::exchange::outbound::Target;

/// A flight keeps buffers up to this size for its next use.
const BUFFER_BYTES_KEPT: usize = 4 << 10;

/// The start of a read's timeout, and its number among the reads of this core.
#[derive(Clone, Copy)]
pub(in crate::exchange) struct Age {
    since: Mono,
    number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    InFlight,
    /// It is in flight, and its reply will not count.
    Outdated,
    Answered,
}

#[derive(Clone)]
struct KeptRead<W> {
    recipient: W,
    state: State,
    group: GroupId,
    /// A retry keeps it, because the writes before the read may have been displaced.
    epoch: u64,
    archive: Range<usize>,
    age: Age,
    sent_at: Mono,
}

/// The reads of one flight.
pub(super) struct KeptReads<W> {
    /// By index. `None`: it is not retried, or its reply was withheld.
    reads: Vec<Option<KeptRead<W>>>,
    archives: Vec<u8>,
}

impl<W> KeptReads<W> {
    pub const EMPTY: Self = Self { reads: Vec::new(), archives: Vec::new() };

    pub const fn bytes(&self) -> usize {
        self.archives.len()
    }

    /// Returns the bytes that it held.
    pub fn clear(&mut self) -> usize {
        let bytes = self.bytes();
        self.reads.clear();
        self.reads.shrink_to(BUFFER_BYTES_KEPT / size_of::<KeptRead<W>>());
        self.archives.clear();
        self.archives.shrink_to(BUFFER_BYTES_KEPT);
        bytes
    }
}

/// A read whose reply was withheld. Its flight lasts until it leaves again.
pub(super) struct WithheldRead<W> {
    pub flight: u32,
    pub index: u32,
    pub recipient: W,
    read: KeptRead<W>,
    /// Whether it failed after its timeout.
    is_overdue: bool,
}

/// A withheld read that is due.
pub(super) enum Due {
    /// It leaves again, with this archive.
    Again(Target, Vec<u8>, Age),
    GivenUp,
}

impl<W: Recipient> Retries<W> {
    /// Keeps a read. It has an `age` if it has left before.
    pub(in crate::exchange) fn keep_read(
        &mut self,
        (flight, index): (u32, u32),
        (group, epoch): Target,
        read: &Read<'_>,
        recipient: W,
        age: Option<Age>,
    ) {
        self.read_count += 1;
        let sent_at = self.terms.now;
        let age = age.unwrap_or(Age { since: sent_at, number: self.read_count });
        let KeptReads { reads, archives } = &mut self.kept(flight).reads;
        let start = archives.len();
        read.archive(archives);
        let archive = start..archives.len();
        let bytes = archive.len();
        reads.resize(index as usize, None);
        reads.push(Some(KeptRead { recipient, state: State::InFlight, group, epoch, archive, age, sent_at }));
        self.bytes += bytes;
    }

    pub(super) fn screen_read(&mut self, flight: u32, index: u32, reply: Reply<'_>) -> bool {
        let Some(Some(read)) = self.by_flight[flight as usize].reads.reads.get_mut(index as usize) else {
            return false;
        };
        let is_outdated = std::mem::replace(&mut read.state, State::Answered) == State::Outdated;
        let (group, is_locked_out) = (read.group, reply == Reply::Error(ReplyError::Locked));
        if is_locked_out {
            self.return_reads(group);
        }
        let is_withheld = is_outdated || is_locked_out || reply == Reply::Error(ReplyError::TryAgain);
        if is_withheld {
            self.withhold_read(flight, index);
        }
        is_withheld
    }

    /// Lets the reads of a group so far run as jobs, if they have to run again. Jobs keep the order of a connection.
    pub(super) fn return_reads(&mut self, group: GroupId) {
        self.streams.entry(group).or_default().returned_reads = self.read_count;
        self.disturbances += 1;
    }

    /// Lets a read run again as a job, because its reply was dropped. Returns false if the read is not kept.
    pub fn return_answered_read(&mut self, flight: u32, index: u32) -> bool {
        let Some(Some(read)) = self.kept(flight).reads.reads.get(index as usize) else {
            return false;
        };
        let group = read.group;
        self.return_reads(group);
        self.withhold_read(flight, index);
        true
    }

    /// Sends a read again whose reply was lost after it had arrived. Returns false if the read is not kept.
    pub fn repeat_answered_read(&mut self, flight: u32, index: u32) -> bool {
        let is_kept = matches!(self.kept(flight).reads.reads.get(index as usize), Some(Some(_)));
        if is_kept {
            self.withhold_read(flight, index);
        }
        is_kept
    }

    pub(super) fn is_returned(&self, group: GroupId, age: Age) -> bool {
        self.streams.get(&group).is_some_and(|stream| age.number <= stream.returned_reads)
    }

    pub(super) fn withhold_read(&mut self, flight: u32, index: u32) {
        let mut read = self.kept(flight).reads.reads[index as usize].take().expect("the read is kept");
        read.age.since = self.terms.after_attempt(read.age.since, read.sent_at);
        let (due, is_overdue) = (self.terms.retry_at(read.age.since), self.terms.is_overdue(read.age.since));
        self.reads_due = Some(self.reads_due.map_or(due, |earlier| earlier.min(due)));
        self.disturbances += 1;
        self.withheld_reads.push(WithheldRead { flight, index, recipient: read.recipient, read, is_overdue });
    }

    /// The recipient, the group and the number of each withheld read that may leave again in this turn.
    pub(super) fn reads_to_repeat(&self) -> Vec<(W, GroupId, u64)> {
        if self.reads_due.is_none_or(|due| due > self.terms.now) || planted::is("retried-read-overtaken") {
            return Vec::new();
        }
        let timely = self.withheld_reads.iter().filter(|it| !it.is_overdue);
        timely.map(|it| (it.recipient, it.read.group, it.read.age.number)).collect()
    }

    /// Outdates the reads in flight that `is_later` selects. Returns the selected ones that were answered.
    pub(super) fn outdate_reads(&mut self, is_later: impl Fn(W, GroupId, u64) -> bool) -> Vec<(u32, u32, W)> {
        let mut answered = Vec::new();
        for (flight, kept) in (0..).zip(&mut self.by_flight) {
            for (index, read) in (0..).zip(&mut kept.reads.reads) {
                match read.as_mut().filter(|read| is_later(read.recipient, read.group, read.age.number)) {
                    Some(read) if read.state == State::Answered => {
                        answered.push((flight, index, read.recipient))
                    }
                    Some(read) => read.state = State::Outdated,
                    None => {}
                }
            }
        }
        answered
    }

    /// Takes the withheld reads once they are due, oldest first.
    pub(super) fn take_due_reads(
        &mut self,
        is_hopeless: impl Fn(GroupId) -> bool,
    ) -> Vec<(WithheldRead<W>, Due)> {
        let (mut taken, terms) = (Vec::new(), self.terms);
        if self.reads_due.take_if(|due| *due <= terms.now).is_none() {
            return taken;
        }
        let mut all = std::mem::take(&mut self.withheld_reads);
        all.sort_by_key(|withheld| withheld.read.age.number);
        for withheld in all {
            let KeptRead { group, epoch, ref archive, age, .. } = withheld.read;
            if withheld.is_overdue || is_hopeless(group) {
                taken.push((withheld, Due::GivenUp));
            } else {
                let archive = self.kept(withheld.flight).reads.archives[archive.clone()].to_vec();
                taken.push((withheld, Due::Again((group, epoch), archive, age)));
            }
        }
        taken
    }
}
