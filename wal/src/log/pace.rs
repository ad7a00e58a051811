//! How fast a new segment is filled with zeros.
//!
//! A synced write waits for what the disk was given before it, 4 ms behind a megabyte on a virtual disk. So zeros go in short
//! pieces and in step with the log, a little faster than it is written: a segment is ready when four fifths of another are used.
//! Only a log that nobody has written to for a while fills at the speed of the disk: under a light load there are pauses of
//! milliseconds all the time, and a segment that was filled in these doubled p99.

use std::cell::Cell;
use std::rc::Rc;
use std::task::Poll;

use pinion_io::disk::BLOCK_BYTES;

/// Bytes of zeros for each block that the log writes.
const LEAD_BYTES: u64 = BLOCK_BYTES as u64 * 5 / 4;
/// Bytes of the usual piece, or half a segment.
const PIECE_BYTES: u64 = 64 << 10;
/// Bytes of the longest piece.
const PIECE_BYTES_MAX: u64 = 1 << 20;

/// How soon the segment is wanted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Urgency {
    /// No other is ready, or somebody waits for the end of the job: as fast as the disk goes.
    #[default]
    Needed,
    /// Nobody has written for [a while](super::Options::quiet_millis), or files wait to be given back: one short piece after the other.
    Idle,
    /// In step with the log.
    Beside,
}

/// Shared by a log and its job. Nobody is woken: the log polls its job after every change.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace(Rc<State>);

#[derive(Debug, Default)]
struct State {
    urgency: Cell<Urgency>,
    /// Bytes of zeros that the log's own writes have earned.
    credit: Cell<u64>,
}

impl Pace {
    /// Bytes of the longest piece of a segment.
    pub fn longest(segment_bytes: u64) -> usize {
        segment_bytes.min(PIECE_BYTES_MAX) as usize
    }

    pub fn set(&self, urgency: Urgency) {
        self.0.urgency.set(urgency);
    }

    pub fn urgency(&self) -> Urgency {
        self.0.urgency.get()
    }

    /// The log has written so many blocks.
    pub fn earn(&self, blocks: u64) {
        self.0.credit.set(self.0.credit.get().saturating_add(LEAD_BYTES * blocks));
    }

    /// Waits until the piece at `offset` of a segment is due, and answers its bytes.
    pub async fn next(&self, offset: u64, segment_bytes: u64) -> usize {
        let State { urgency, credit } = &*self.0;
        if offset == 0 {
            credit.set(0);
        }
        let usual = PIECE_BYTES.min(segment_bytes / 2).next_multiple_of(BLOCK_BYTES as u64);
        let due = std::future::poll_fn(|_| match urgency.get() {
            Urgency::Needed => Poll::Ready(PIECE_BYTES_MAX),
            Urgency::Idle => Poll::Ready(usual),
            Urgency::Beside if credit.get() >= usual => Poll::Ready(credit.get().min(PIECE_BYTES_MAX)),
            Urgency::Beside => Poll::Pending,
        });
        let bytes = due.await.min(segment_bytes - offset) / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        credit.set(credit.get().saturating_sub(bytes));
        bytes as usize
    }
}
