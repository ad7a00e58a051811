//! The board on which the cores of a standalone node agree on their [commit epochs](crate::groups::epochs).
//!
//! Origins post their rounds, and owners post the *terms* of their groups. Any core closes an epoch: it takes the
//! waiting rounds that meet those terms, and leaves each owner its part. A closed epoch cannot abort.
//!
//! | rule | without it |
//! |---|---|
//! | an epoch closes only after the previous one is released | recovery would have to cut several |
//! | none closes before all cores have opened their logs | recovery compares the numbers of two runs |
//! | it closes only while the oracle issues timestamps | the [reserve](crate::clock::RESERVED_TIMESTAMPS) runs out |
//! | a round returns to its origin if a window meets a lock, or a group that has changed | that window would have to wait inside the log |
//! | a lock leaves the board only together with new terms | a window follows a split with its old route |

use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pinion_io::planted;
use pinion_state::limits::CORES_MAX;
use pinion_state::transaction::TransactionId;
use pinion_state::transaction::round::{KEY_BYTES, Windows};
use pinion_state::{BatchBuf, CoreId};
use pinion_wal::{GroupId, LogId, Participants};
use rustc_hash::FxHashMap;

use super::ClusterView;
use crate::Admission;
use crate::clock::RESERVED_TIMESTAMPS;
use crate::key_set::KeySet;

/// The windows that an origin has collected in one turn.
#[derive(Debug)]
pub struct PostedRound {
    pub id: TransactionId,
    pub origin: CoreId,
    pub parts: Vec<PostedPart>,
    /// The windows that could not join an epoch, once the round has returned.
    pub dropped: Windows,
}

impl PostedRound {
    fn command_count(&self) -> u64 {
        self.parts.iter().map(|part| u64::from(part.batch.count())).sum()
    }
}

/// The commands of a round for one group.
#[derive(Debug)]
pub struct PostedPart {
    pub group: GroupId,
    pub batch: BatchBuf,
    /// The position of each key, and the number of its window.
    pub keys: Vec<u8>,
    /// The windows with a command in the batch.
    pub windows: Windows,
}

/// Whether a group takes part in epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    pub admission: Admission,
    /// The epoch of its range, which the routes of an origin must match.
    pub range_epoch: u64,
}

impl Terms {
    pub const CLOSED: Self = Self { admission: Admission::Closed, range_epoch: 0 };
}

#[derive(Debug)]
struct Offer {
    core: CoreId,
    terms: Terms,
    /// The keys of its held and awaited locks. A lock has ended when its gate has dropped the other reference.
    locks: Vec<Arc<KeySet>>,
}

/// What a core has to fetch.
#[derive(Debug, Default)]
pub(crate) struct Mail {
    /// Its part of the closed epoch, in the order of the rounds.
    pub batches: Vec<(GroupId, BatchBuf)>,
    pub bytes: usize,
    /// The number of that epoch, and the logs that have a part of it.
    pub epoch: u64,
    pub logs: Participants,
    pub returned: Vec<PostedRound>,
}

#[derive(Debug)]
struct Slot {
    /// It limits all groups of the core.
    admission: Admission,
    mail: Mail,
}

#[derive(Debug, Default)]
struct State {
    /// By core. `None` until it has opened its log.
    slots: Vec<Option<Slot>>,
    seated: usize,
    offers: FxHashMap<GroupId, Offer>,
    /// Each connection has at most one window here.
    waiting: VecDeque<PostedRound>,
    /// The number of the last closed epoch, the cores with a part of it, and how many of those parts are not durable.
    closed: u64,
    owners: Vec<CoreId>,
    undurable: usize,
}

#[derive(Debug)]
pub(crate) struct EpochBoard {
    state: Mutex<State>,
    /// The number of the last epoch whose parts are all durable.
    released: AtomicU64,
    /// By core. A flag changes only while the state is locked.
    has_mail: [AtomicBool; CORES_MAX as usize],
}

impl Default for EpochBoard {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            released: AtomicU64::new(0),
            has_mail: [const { AtomicBool::new(false) }; _],
        }
    }
}

/// The access of one core to the board.
pub struct Seat {
    view: Arc<ClusterView>,
    core: CoreId,
}

impl Seat {
    /// Joins the board of a node with so many `cores`.
    pub(crate) fn take(view: Arc<ClusterView>, core: CoreId, cores: u16) -> Self {
        let seat = Self { view, core };
        let mut state = seat.state();
        state.slots.resize_with(cores.into(), || None);
        state.slots[usize::from(core.0)] = Some(Slot { admission: Admission::Open, mail: Mail::default() });
        state.seated = state.slots.iter().flatten().count();
        drop(state);
        seat
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.view.epochs.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this core may have a part that it has not logged, or a round that has returned.
    #[inline]
    pub(crate) fn has_mail(&self) -> bool {
        self.view.epochs.has_mail[usize::from(self.core.0)].load(Acquire)
    }

    pub(crate) fn take_mail(&self) -> Mail {
        let mut state = self.state();
        self.view.epochs.has_mail[usize::from(self.core.0)].store(false, Release);
        std::mem::take(&mut state.slot(self.core).mail)
    }

    #[inline]
    pub(crate) fn is_released(&self, epoch: u64) -> bool {
        self.view.epochs.released.load(Acquire) >= epoch
    }

    /// Keeps the keys of a lock out of all epochs that close from now on.
    pub(crate) fn post_lock(&self, group: GroupId, keys: Arc<KeySet>) {
        self.state().offer(group, self.core).locks.push(keys);
    }

    /// Replaces the terms of a group, and removes its locks that have ended. `None` removes the group.
    pub(crate) fn post_terms(&self, group: GroupId, terms: Option<Terms>) {
        let mut state = self.state();
        let Some(terms) = terms else { return drop(state.offers.remove(&group)) };
        let offer = state.offer(group, self.core);
        offer.terms = terms;
        offer.locks.retain(|keys| Arc::strong_count(keys) > 1);
    }

    pub(crate) fn post_admission(&self, admission: Admission) {
        self.state().slot(self.core).admission = admission;
    }

    pub(crate) fn post_round(&self, round: PostedRound) {
        self.state().waiting.push_back(round);
    }

    /// Removes a round, unless an epoch has taken or returned it. Returns whether it did.
    pub(crate) fn take_back(&self, id: &TransactionId) -> bool {
        let waiting = &mut self.state().waiting;
        waiting.iter().position(|round| round.id == *id).and_then(|at| waiting.remove(at)).is_some()
    }

    /// Closes an epoch, if one can begin. It takes no further round once one of its parts has `bytes_max`.
    /// Adds the cores that get mail to `to_wake`. Returns true if rounds wait for a condition that no core announces.
    pub(crate) fn close(
        &self,
        has_timestamps: impl FnOnce() -> bool,
        bytes_max: usize,
        to_wake: &mut Vec<CoreId>,
    ) -> bool {
        let state = &mut *self.state();
        if state.undurable > 0 || state.waiting.is_empty() {
            return false;
        }
        if state.seated < state.slots.len() || !has_timestamps() {
            return true;
        }
        state.owners.clear();
        let (mut is_full, mut commands) = (false, 0);
        for _ in 0..state.waiting.len() {
            let mut round = state.waiting.pop_front().expect("they were counted");
            let count = round.command_count();
            is_full |= commands + count > RESERVED_TIMESTAMPS;
            match (!is_full).then(|| state.judge(&round)).flatten() {
                None => state.waiting.push_back(round),
                Some(0) => {
                    commands += count;
                    for PostedPart { group, batch, .. } in round.parts {
                        is_full |= state.add_to_part(group, batch) >= bytes_max;
                    }
                }
                Some(dropped) => {
                    round.dropped = dropped;
                    self.call(round.origin, to_wake);
                    state.slot(round.origin).mail.returned.push(round);
                }
            }
        }
        state.undurable = state.owners.len();
        state.closed += u64::from(state.undurable > 0);
        let (epoch, logs) = (state.closed, state.owners.iter().map(|core| LogId(core.0.into())).collect());
        for at in 0..state.undurable {
            let core = state.owners[at];
            let mail = &mut state.slot(core).mail;
            (mail.epoch, mail.logs) = (epoch, logs);
            self.call(core, to_wake);
        }
        false
    }

    /// Notes that this core's part is durable. The last part releases the epoch, and adds its cores to `to_wake`.
    pub(crate) fn note_durable(&self, to_wake: &mut Vec<CoreId>) {
        let mut state = self.state();
        state.undurable -= 1;
        if state.undurable == 0 {
            self.view.epochs.released.store(state.closed, Release);
            state.owners.iter().for_each(|core| self.wake(*core, to_wake));
        }
    }

    fn call(&self, core: CoreId, to_wake: &mut Vec<CoreId>) {
        self.view.epochs.has_mail[usize::from(core.0)].store(true, Release);
        self.wake(core, to_wake);
    }

    fn wake(&self, core: CoreId, to_wake: &mut Vec<CoreId>) {
        if core != self.core && !to_wake.contains(&core) {
            to_wake.push(core);
        }
    }
}

impl State {
    fn slot(&mut self, core: CoreId) -> &mut Slot {
        self.slots[usize::from(core.0)].as_mut().expect("the core has a seat")
    }

    fn offer(&mut self, group: GroupId, core: CoreId) -> &mut Offer {
        self.offers.entry(group).or_insert(Offer { core, terms: Terms::CLOSED, locks: Vec::new() })
    }

    /// The windows of a round that cannot join an epoch. `None` if all can, but one of their groups is throttled.
    fn judge(&self, round: &PostedRound) -> Option<Windows> {
        let (mut dropped, mut is_throttled) = (0, false);
        for PostedPart { group, batch, keys, windows } in &round.parts {
            let Some(Offer { core, terms, locks }) = self.offers.get(group) else {
                dropped |= windows;
                continue;
            };
            let of_core =
                self.slots[usize::from(core.0)].as_ref().map_or(Admission::Closed, |it| it.admission);
            let has = |admission| terms.admission == admission || of_core == admission;
            is_throttled |= has(Admission::Throttled);
            if has(Admission::Closed)
                || ![0, terms.range_epoch].contains(&batch.epoch())
                || locks.iter().any(|lock| matches!(**lock, KeySet::All))
            {
                dropped |= windows;
            } else if !planted::is("epoch-ignores-lock") {
                dropped |= locks
                    .iter()
                    .fold(0, |all, lock| all | lock.windows_among(keys.as_chunks::<KEY_BYTES>().0));
            }
        }
        (dropped != 0 || !is_throttled).then_some(dropped)
    }

    /// Returns the bytes of that part.
    fn add_to_part(&mut self, group: GroupId, batch: BatchBuf) -> usize {
        let core = self.offers[&group].core;
        if self.slot(core).mail.batches.is_empty() {
            self.owners.push(core);
        }
        let mail = &mut self.slot(core).mail;
        mail.bytes += batch.as_bytes().len();
        mail.batches.push((group, batch));
        mail.bytes
    }
}
