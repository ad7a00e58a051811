//! The replies that a connection is owed, in the order of its commands.
//!
//! A command takes a place when it is parsed. The reply of the oldest place is encoded straight into the send buffer;
//! any other is kept encoded until everything before it has left. So replies leave in order, whichever order groups
//! and cores answer in.
//!
//! Invariants, executed by [`ReplyRing::check`]: the oldest place is never filled (it would have left); the bytes kept
//! are those of the filled places plus what already left; `early` is empty when no place is filled.

use std::collections::VecDeque;

use pinion_cluster::waiter::SequenceNumber;
use pinion_command::{CommandId, Label};
use pinion_metrics::slow::sketch;
use pinion_protocol::resp::Request;

/// A reply that has left the ring: what is needed to record its stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Passed {
    /// When the last byte of its command was read, in ticks.
    pub start_ticks: u64,
    pub flight: u32,
    /// What it is counted for.
    pub label: Label,
    pub failed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    start_ticks: u64,
    flight: u32,
    /// The offset of its reply in `early`. While `len` is [`WAITING`], the expected length instead.
    at: usize,
    len: usize,
    label: Label,
    failed: bool,
    /// Its client does not want the reply.
    muted: bool,
    is_write: bool,
    /// Bytes of its sketch.
    sketch: u16,
}

impl Entry {
    const fn passed(self) -> Passed {
        let Self { start_ticks, flight, label, failed, .. } = self;
        Passed { start_ticks, flight, label, failed }
    }
}

/// Where a ring has the arguments of consecutive requests, as [`sketch::draft`] kept them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sketch {
    at: u32,
    len: u32,
}

impl Sketch {
    /// Includes the sketch of the next request.
    pub const fn extend(&mut self, next: Self) {
        self.len += next.len;
    }

    pub const fn is_empty(self) -> bool {
        self.len == 0
    }
}

/// The length of a reply that has not come.
const WAITING: usize = usize::MAX;
/// `early` is packed when it has grown beyond this many bytes and half of them have left.
const PACK_BYTES_MIN: usize = 64 << 10;
/// Bytes of early replies that an idle connection may keep room for.
const EARLY_BYTES_KEPT: usize = 4 << 10;
/// Places that an idle connection may keep room for.
const PLACES_KEPT: usize = 64;
/// Bytes of sketches that an idle connection may keep room for.
const SKETCH_BYTES_KEPT: usize = 1 << 10;

/// Writes a reply, unless it is muted. Returns whether it is an error.
#[inline]
fn write(muted: bool, into: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) -> bool {
    let at = into.len();
    encode(into);
    let failed = into.get(at) == Some(&b'-');
    if muted {
        into.truncate(at);
    }
    failed
}

/// The pending replies of a connection, in the order of its commands.
#[derive(Default)]
pub struct ReplyRing {
    /// What the next place is counted for.
    label: Label,
    /// The arguments of what has left and was not forgotten, of what is owed a reply, and of the next place, in this order.
    sketches: Vec<u8>,
    /// Bytes of the first of these.
    sketches_left: usize,
    /// Whether the reply of the next place is dropped.
    next_muted: bool,
    /// Bytes of the sketch of the next place.
    next_sketch: u16,
    entries: VecDeque<Entry>,
    /// The number of the oldest place.
    head: u32,
    /// Replies that came before their turn.
    early: Vec<u8>,
    /// Bytes of `early` that have not left.
    early_live: usize,
    /// The start of a streamed reply. Once that has left, the pushes that wait for its end.
    pub(crate) withheld: Vec<u8>,
    /// Bytes of replies that have not come, as far as some are expected.
    awaited_bytes: usize,
    /// The places of writes whose replies have not come.
    awaited_writes: usize,
    abandoned: bool,
}

impl ReplyRing {
    /// Commands that have not been answered, or whose answer waits for an earlier one.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Bytes of replies that wait for an earlier one.
    pub const fn early_bytes(&self) -> usize {
        self.early_live + self.withheld.len()
    }

    /// Bytes of replies that have not come, as far as they were [expected](Self::expect).
    pub const fn awaited_bytes(&self) -> usize {
        self.awaited_bytes
    }

    /// Sets the expected length of the newest reply. Returns false if it has one already.
    pub fn expect(&mut self, bytes: usize) -> bool {
        let newest = self.entries.back_mut().filter(|entry| entry.len == WAITING && entry.at == 0);
        let Some(entry) = newest else { return false };
        entry.at = bytes;
        self.awaited_bytes += bytes;
        true
    }

    /// Notes that the command of the newest place writes.
    #[inline]
    pub fn note_write(&mut self) {
        if let Some(entry) = self.entries.back_mut().filter(|entry| entry.len == WAITING && !entry.is_write) {
            entry.is_write = true;
            self.awaited_writes += 1;
        }
    }

    /// Whether the reply of a write has not come.
    pub const fn awaits_writes(&self) -> bool {
        self.awaited_writes > 0
    }

    /// Sets the label of the next place.
    #[inline]
    pub fn begin(&mut self, label: Label) {
        self.label = label;
        self.sketches.truncate(self.sketches.len() - usize::from(std::mem::take(&mut self.next_sketch)));
    }

    /// Sets whether the reply of the next place is dropped.
    pub const fn mute(&mut self, muted: bool) {
        self.next_muted = muted;
    }

    /// Keeps the arguments of the next place until its reply leaves.
    #[inline]
    pub fn sketch(&mut self, command: CommandId, request: &Request<'_>) {
        debug_assert_eq!(self.next_sketch, 0);
        let before = self.sketches.len();
        sketch::draft(command, request, &mut self.sketches);
        self.next_sketch = (self.sketches.len() - before) as u16;
    }

    /// The arguments of a request whose reply has left since [`ReplyRing::forget_sketches`]; none, if the ring was ended.
    pub fn sketched(&self, sketch: Sketch) -> &[u8] {
        self.sketches
            .get(sketch.at as usize..)
            .and_then(|rest| rest.get(..sketch.len as usize))
            .unwrap_or_default()
    }

    /// Forgets the arguments of requests whose replies have left.
    pub fn forget_sketches(&mut self) {
        // What is still awaited is moved, and not more often than it is long.
        if self.sketches_left * 2 >= self.sketches.len() {
            self.sketches.drain(..std::mem::take(&mut self.sketches_left));
            if self.sketches.is_empty() {
                self.sketches.shrink_to(SKETCH_BYTES_KEPT);
            }
        }
    }

    /// The oldest place whose reply has not left.
    pub(crate) const fn first_place(&self) -> SequenceNumber {
        SequenceNumber(self.head)
    }

    /// The place that the next command will take.
    #[inline]
    pub(crate) fn next_place(&self) -> SequenceNumber {
        SequenceNumber(self.head.wrapping_add(self.entries.len() as u32))
    }

    #[inline]
    pub fn take_place(&mut self, start_ticks: u64) -> SequenceNumber {
        let place = self.next_place();
        self.entries.push_back(Entry {
            start_ticks,
            flight: 0,
            at: 0,
            len: WAITING,
            label: self.label,
            failed: false,
            is_write: false,
            muted: std::mem::take(&mut self.next_muted),
            sketch: std::mem::take(&mut self.next_sketch),
        });
        place
    }

    /// Fills a place: `encode` writes the reply into the buffer it is given. Replies that may leave are appended to
    /// `out`, and `passed` is told of each. Returns the label, and how many bytes were expected.
    ///
    /// # Panics
    /// When the place is not owed a reply: it was answered twice, or never taken.
    #[inline(always)]
    pub fn fill(
        &mut self,
        place: SequenceNumber,
        flight: u32,
        out: &mut Vec<u8>,
        encode: impl FnOnce(&mut Vec<u8>),
        mut passed: impl FnMut(Passed, Sketch),
    ) -> (Label, usize) {
        let index = place.0.wrapping_sub(self.head) as usize;
        let entry = self.entries.get_mut(index).expect("the place is owed a reply");
        assert!(entry.len == WAITING, "a place was answered twice");
        self.awaited_writes -= usize::from(std::mem::take(&mut entry.is_write));
        let label = entry.label;
        if index > 0 {
            let at = self.early.len();
            let failed = write(entry.muted, &mut self.early, encode);
            let len = self.early.len() - at;
            self.early_live += len;
            entry.flight = flight;
            entry.failed = failed;
            // `early` may be cleared before a muted reply leaves.
            let expected = std::mem::replace(&mut entry.at, if len == 0 { 0 } else { at });
            entry.len = len;
            self.awaited_bytes -= expected;
            self.pack_if_worth();
            return (label, expected);
        }
        let entry = self.pop();
        let expected = entry.at;
        self.awaited_bytes -= expected;
        let failed = write(entry.muted, out, encode);
        let entry = Entry { flight, failed, ..entry };
        self.hand_over(entry.passed(), entry.sketch, &mut passed);
        if self.entries.front().is_none_or(|next| next.len != WAITING) {
            self.release(out, passed);
        }
        (label, expected)
    }

    /// Fills the next place of an empty ring. Returns its label.
    #[inline(always)]
    pub fn pass(
        &mut self,
        (start_ticks, flight): (u64, u32),
        out: &mut Vec<u8>,
        encode: impl FnOnce(&mut Vec<u8>),
        mut passed: impl FnMut(Passed, Sketch),
    ) -> Label {
        debug_assert!(self.is_empty());
        self.head = self.head.wrapping_add(1);
        let failed = write(std::mem::take(&mut self.next_muted), out, encode);
        let sketch = std::mem::take(&mut self.next_sketch);
        self.hand_over(Passed { start_ticks, flight, label: self.label, failed }, sketch, &mut passed);
        self.label
    }

    /// Makes a place that `flight` has filled wait again. Returns the length of the dropped reply.
    pub(crate) fn revoke(&mut self, place: SequenceNumber, flight: u32) -> Option<usize> {
        let entry = self.entries.get_mut(place.0.wrapping_sub(self.head) as usize);
        let entry = entry.filter(|entry| entry.len != WAITING && entry.flight == flight)?;
        let len = std::mem::replace(&mut entry.len, WAITING);
        (entry.at, entry.failed) = (0, false);
        self.early_live -= len;
        Some(len)
    }

    /// The command of a place, unless its reply has left.
    pub(crate) fn label_of(&self, place: SequenceNumber) -> Option<Label> {
        self.entries.get(place.0.wrapping_sub(self.head) as usize).map(|entry| entry.label)
    }

    /// The labels of the commands after a place.
    pub(crate) fn labels_after(&self, place: SequenceNumber) -> impl Iterator<Item = Label> + '_ {
        self.entries.iter().skip(place.0.wrapping_sub(self.head) as usize).skip(1).map(|entry| entry.label)
    }

    /// Whether the client does not want the reply of a place.
    pub(crate) fn is_muted(&self, place: SequenceNumber) -> bool {
        self.entries.get(place.0.wrapping_sub(self.head) as usize).is_some_and(|entry| entry.muted)
    }

    /// Moves filled places from the front into `out`.
    #[inline(never)]
    fn release(&mut self, out: &mut Vec<u8>, mut passed: impl FnMut(Passed, Sketch)) {
        while let Some(front) = self.entries.front()
            && front.len != WAITING
        {
            let entry = self.pop();
            out.extend_from_slice(&self.early[entry.at..][..entry.len]);
            self.early_live -= entry.len;
            self.hand_over(entry.passed(), entry.sketch, &mut passed);
        }
        if self.early_live == 0 {
            self.early.clear();
            self.early.shrink_to(EARLY_BYTES_KEPT);
        }
        if self.entries.is_empty() {
            self.entries.shrink_to(PLACES_KEPT);
        }
    }

    /// Tells of the oldest reply, which has left.
    #[inline]
    fn hand_over(&mut self, reply: Passed, sketch_bytes: u16, passed: &mut impl FnMut(Passed, Sketch)) {
        passed(reply, Sketch { at: self.sketches_left as u32, len: sketch_bytes.into() });
        self.sketches_left += usize::from(sketch_bytes);
    }

    fn pop(&mut self) -> Entry {
        self.head = self.head.wrapping_add(1);
        self.entries.pop_front().expect("the caller saw an entry")
    }

    fn pack_if_worth(&mut self) {
        if self.early.len() < PACK_BYTES_MIN || self.early_live * 2 > self.early.len() {
            return;
        }
        let mut packed = Vec::with_capacity(self.early_live);
        for entry in self.entries.iter_mut().filter(|entry| entry.len != WAITING) {
            let at = packed.len();
            packed.extend_from_slice(&self.early[entry.at..][..entry.len]);
            entry.at = at;
        }
        self.early = packed;
    }

    /// Whether replies that still arrive are dropped.
    pub const fn is_abandoned(&self) -> bool {
        self.abandoned
    }

    /// Drops all replies, and passes those that had arrived to `passed`.
    pub fn abandon(&mut self, passed: impl FnMut(Passed)) {
        self.abandoned = true;
        self.entries.drain(..).filter(|entry| entry.len != WAITING).map(Entry::passed).for_each(passed);
        (self.awaited_bytes, self.awaited_writes) = (0, 0);
        (self.early, self.withheld) = Default::default();
        self.early_live = 0;
        self.sketches = Vec::new();
        (self.sketches_left, self.next_sketch) = (0, 0);
    }

    /// The places whose replies have not come, oldest first.
    pub(crate) fn awaited_places(&self) -> impl Iterator<Item = SequenceNumber> + '_ {
        let awaited = (0..).zip(&self.entries).filter(|(_, entry)| entry.len == WAITING);
        awaited.map(|(index, _)| SequenceNumber(self.head.wrapping_add(index)))
    }

    /// The bytes that are expected of each reply that has not come.
    pub fn awaited(&self) -> impl Iterator<Item = usize> + '_ {
        self.entries.iter().filter(|entry| entry.len == WAITING).map(|entry| entry.at)
    }

    /// Asserts the invariants of the ring.
    pub fn check(&self) {
        assert!(
            self.entries.front().is_none_or(|front| front.len == WAITING),
            "a reply stayed though it may leave"
        );
        let live: usize =
            self.entries.iter().filter(|entry| entry.len != WAITING).map(|entry| entry.len).sum();
        assert_eq!(live, self.early_live);
        let awaited: usize = self.awaited().sum();
        assert_eq!(awaited, self.awaited_bytes);
        assert_eq!(self.entries.iter().filter(|entry| entry.is_write).count(), self.awaited_writes);
        assert!(live <= self.early.len());
        let sketches: usize = self.entries.iter().map(|entry| usize::from(entry.sketch)).sum();
        assert_eq!(self.sketches_left + sketches + usize::from(self.next_sketch), self.sketches.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_muted_reply_can_outlast_the_early_replies_before_it() {
        let (mut ring, mut out) = (ReplyRing::default(), Vec::new());
        for is_muted in [false, false, false, true] {
            ring.mute(is_muted);
            ring.take_place(0);
        }
        for place in [1, 3, 0, 2] {
            ring.fill(SequenceNumber(place), 0, &mut out, |to| to.push(place as u8), |_, _| ());
        }
        assert_eq!((out, ring.len()), (vec![0, 1, 2], 0));
    }

    /// Replies in any order of arrival leave in the order of the commands, each once.
    #[test]
    fn replies_leave_in_order() {
        for seed in 0..50 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut ring = ReplyRing { head: u32::MAX - 20, ..ReplyRing::default() };
            let (mut out, mut expected, mut open) = (Vec::new(), Vec::new(), Vec::new());
            let (mut left, mut taken) = (Vec::new(), 0u64);
            for _ in 0..400 {
                if rng.bool() || open.is_empty() {
                    open.push((ring.take_place(taken), taken));
                    expected.extend_from_slice(reply(taken).as_bytes());
                    taken += 1;
                } else {
                    let (place, number) = open.swap_remove(rng.usize(..open.len()));
                    let text = reply(number);
                    let encode = |to: &mut Vec<u8>| to.extend_from_slice(text.as_bytes());
                    ring.fill(place, number as u32, &mut out, encode, |passed, _| left.push(passed));
                }
                ring.check();
                assert!(expected.starts_with(&out), "seed {seed}");
            }
            for (place, number) in open {
                let text = reply(number);
                let encode = |to: &mut Vec<u8>| to.extend_from_slice(text.as_bytes());
                ring.fill(place, number as u32, &mut out, encode, |passed, _| left.push(passed));
                ring.check();
            }
            assert_eq!(out, expected, "seed {seed}");
            assert!(ring.is_empty() && ring.early.is_empty());
            let order: Vec<u64> = left.iter().map(|passed| passed.start_ticks).collect();
            assert_eq!(order, (0..taken).collect::<Vec<_>>());
            assert!(left.iter().all(|passed| u64::from(passed.flight) == passed.start_ticks));
        }
    }

    fn reply(number: u64) -> String {
        format!("+{number}{}\r\n", "x".repeat((number as usize * 7919) % 3000))
    }

    #[test]
    #[should_panic(expected = "answered twice")]
    fn a_second_reply_is_refused() {
        let mut ring = ReplyRing::default();
        ring.take_place(0);
        let second = ring.take_place(0);
        for _ in 0..2 {
            ring.fill(second, 0, &mut Vec::new(), |to| to.push(b'+'), |_, _| {});
        }
    }

    #[test]
    fn a_sketch_leaves_with_its_reply() {
        let limits = pinion_protocol::resp::Limits { authenticated: true, bulk_bytes_max: 1 << 20 };
        let command = pinion_command::lookup(b"get").expect("it is in the table");
        let mut arguments = pinion_protocol::resp::Arguments::new();
        let (mut ring, mut left) = (ReplyRing::default(), Vec::new());
        let mut sketched = Vec::new();
        for round in 0..200u32 {
            let line = format!("GET {}\r\n", "k".repeat(1 + round as usize % 90));
            let next =
                pinion_protocol::resp::Parser::default().next(line.as_bytes(), &mut arguments, &limits);
            let pinion_protocol::resp::Next::Request { request, .. } = next else {
                panic!("{line} is a request")
            };
            // What takes no place leaves no sketch.
            for _ in 0..2 {
                ring.begin(Label::of_command(command));
                ring.sketch(command, &request);
                ring.check();
            }
            let mut expected = Vec::new();
            sketch::draft(command, &request, &mut expected);
            sketched.push(expected);
            let place = ring.take_place(0);
            // Every third reply comes late, so that sketches of several wait.
            let mut filled = if round % 3 == 0 { vec![] } else { vec![place] };
            if round % 3 == 2 {
                filled.push(SequenceNumber(round - 2));
            }
            for place in filled {
                let mut passed = Vec::new();
                ring.fill(place, 0, &mut Vec::new(), |to| to.push(b'+'), |_, sketch| passed.push(sketch));
                left.extend(passed.into_iter().map(|sketch| ring.sketched(sketch).to_vec()));
                ring.check();
            }
            if round % 7 == 0 {
                ring.forget_sketches();
                ring.check();
            }
        }
        assert_eq!(left, sketched[..left.len()]);
        assert_eq!(left.len(), 198);
    }

    /// O1: what a burst needed is given back when it is over: idle connections are many.
    #[test]
    fn an_idle_ring_is_small() {
        let mut ring = ReplyRing::default();
        let places: Vec<SequenceNumber> = (0..4_096).map(|number| ring.take_place(number)).collect();
        for place in places.into_iter().rev() {
            ring.fill(place, 0, &mut Vec::new(), |to| to.extend_from_slice(&[b'+'; 100]), |_, _| {});
        }
        assert!(ring.is_empty());
        assert!(ring.early.capacity() <= EARLY_BYTES_KEPT, "{}", ring.early.capacity());
        assert!(ring.entries.capacity() <= 2 * PLACES_KEPT, "{}", ring.entries.capacity());
    }

    #[test]
    fn an_abandoned_ring_names_what_was_answered_and_keeps_nothing() {
        let mut ring = ReplyRing::default();
        ring.take_place(0);
        let second = ring.take_place(1);
        ring.fill(second, 7, &mut Vec::new(), |to| to.push(b'-'), |_, _| {});
        let mut named = Vec::new();
        ring.abandon(|passed| named.push(passed));
        assert_eq!(named, [Passed { start_ticks: 1, flight: 7, label: Label::NONE, failed: true }]);
        assert!(ring.is_empty() && ring.early_bytes() == 0);
    }
}
