//! The state that the hosts of one node share: wake-up signals, connection counts, sockets in
//! transit to another core, blocking jobs and the stop request.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use pinion_mesh::Parking;
use pinion_mesh::blocking_job::{self, BlockingJob};
use pinion_state::CoreId;
use rustix::event::{EventfdFlags, eventfd};

use super::{Arrival, pipe};
use crate::clock::Clock;

/// A core hands a connection away only if it has this many more than the core with the fewest.
const SPREAD_SLACK: usize = 1;

/// The hosts of one node, as each of them and the thread that started them see them.
pub struct Siblings {
    /// The clock of the node: what cores tell one another about time means the same to all.
    clock: Clock,
    parking: Arc<[Parking]>,
    members: Vec<Member>,
    clients: AtomicUsize,
    /// All cores are ready: clients may come.
    open: AtomicBool,
    stop: AtomicBool,
    /// What the cores want carried out, oldest first: who asks, with which ticket.
    blocking_jobs: Mutex<VecDeque<(CoreId, u32, BlockingJob)>>,
    /// Readable while there may be blocking jobs.
    blocking_job_bell: OwnedFd,
}

struct Member {
    /// Rung by who has no ring, or does not know ours.
    bell: OwnedFd,
    /// Rung by siblings; -1 until the ring is there and after it is gone.
    ring: AtomicI32,
    conns: AtomicUsize,
    handed: Mutex<Vec<Arrival>>,
    handed_count: AtomicUsize,
    /// The pipes that have news for it.
    announced: Mutex<Vec<Arc<pipe::Shared>>>,
    announced_count: AtomicUsize,
    /// The results of its blocking jobs.
    answers: Mutex<Vec<(u32, Vec<u8>)>>,
    answer_count: AtomicUsize,
}

impl Siblings {
    /// The hosts of the cores whose `parking` this is.
    pub fn new(parking: Arc<[Parking]>) -> io::Result<Arc<Self>> {
        let member = || -> io::Result<Member> {
            Ok(Member {
                bell: eventfd(0, EventfdFlags::CLOEXEC)?,
                ring: AtomicI32::new(-1),
                conns: AtomicUsize::new(0),
                handed: Mutex::default(),
                handed_count: AtomicUsize::new(0),
                announced: Mutex::default(),
                announced_count: AtomicUsize::new(0),
                answers: Mutex::default(),
                answer_count: AtomicUsize::new(0),
            })
        };
        let members = parking.iter().map(|_| member()).collect::<io::Result<_>>()?;
        let clients = AtomicUsize::new(0);
        let (open, stop) = (AtomicBool::new(false), AtomicBool::new(false));
        let blocking_job_bell = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let blocking_jobs = Mutex::default();
        Ok(Arc::new(Self {
            clock: Clock::new(),
            parking,
            members,
            clients,
            open,
            stop,
            blocking_jobs,
            blocking_job_bell,
        }))
    }

    /// The time, by the clock of the cores.
    #[must_use]
    pub fn now(&self) -> pinion_io::Mono {
        let mut clock = self.clock;
        clock.sample().mono
    }

    /// Asks every core to stop, and wakes them.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.wake_all();
    }

    /// Lets every core listen, and wakes them.
    pub(super) fn open(&self) {
        self.open.store(true, Ordering::Release);
        self.wake_all();
    }

    /// Whether the cores may listen.
    pub(super) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }

    fn wake_all(&self) {
        for (index, parking) in self.parking.iter().enumerate() {
            if parking.must_wake() {
                self.ring_bell(index);
            }
        }
    }

    /// Whether the cores are asked to stop.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// A copy of the node's clock: all copies answer alike.
    #[must_use]
    pub const fn clock(&self) -> Clock {
        self.clock
    }

    /// Connections of the node.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    /// Connections of one core.
    #[must_use]
    pub fn conns_of(&self, core: CoreId) -> usize {
        self.members[usize::from(core.0)].conns.load(Ordering::Relaxed)
    }

    /// Counts one more connection of the node, unless there are `clients_max` already.
    pub(super) fn admit(&self, clients_max: usize) -> bool {
        let admitted = self.clients.try_update(Ordering::Relaxed, Ordering::Relaxed, |clients| {
            (clients < clients_max).then_some(clients + 1)
        });
        admitted.is_ok()
    }

    /// The core that shall have a connection which `own` accepted: itself, unless another has clearly fewer. The
    /// connection is counted there.
    pub(super) fn place(&self, own: CoreId) -> CoreId {
        let count = |index: usize| self.members[index].conns.load(Ordering::Relaxed);
        let fewest = (0..self.members.len()).min_by_key(|&index| count(index)).unwrap_or(usize::from(own.0));
        let chosen = if count(usize::from(own.0)) >= count(fewest) + SPREAD_SLACK {
            fewest
        } else {
            usize::from(own.0)
        };
        self.members[chosen].conns.fetch_add(1, Ordering::Relaxed);
        CoreId(u16::try_from(chosen).expect("cores are counted in 16 bits"))
    }

    /// Counts a connection of `own` that is to stay there.
    pub(super) fn stay(&self, own: CoreId) -> CoreId {
        self.members[usize::from(own.0)].conns.fetch_add(1, Ordering::Relaxed);
        own
    }

    /// Forgets a connection of `core` that was admitted and placed.
    pub(super) fn gone(&self, core: CoreId) {
        self.members[usize::from(core.0)].conns.fetch_sub(1, Ordering::Relaxed);
        self.clients.fetch_sub(1, Ordering::Relaxed);
    }

    /// Gives a core a client that no listener has accepted. Returns false if there are `clients_max` already.
    pub fn adopt(&self, arrival: Arrival, clients_max: usize) -> bool {
        let is_admitted = self.admit(clients_max);
        if is_admitted {
            self.hand_over(self.place(CoreId(0)), arrival);
        }
        is_admitted
    }

    /// Hands an admitted and placed connection to its core.
    pub(super) fn hand_over(&self, to: CoreId, arrival: Arrival) {
        let member = &self.members[usize::from(to.0)];
        member.handed.lock().unwrap_or_else(PoisonError::into_inner).push(arrival);
        member.handed_count.fetch_add(1, Ordering::Release);
        self.wake(to);
    }

    /// Wakes a core if it sleeps.
    pub(super) fn wake(&self, core: CoreId) {
        if self.parking[usize::from(core.0)].must_wake() {
            self.ring_bell(usize::from(core.0));
        }
    }

    /// Tells a core that a pipe has news. It does not [wake](Siblings::wake) the core.
    pub(super) fn announce(&self, to: CoreId, pipe: Arc<pipe::Shared>) {
        let member = &self.members[usize::from(to.0)];
        let mut announced = member.announced.lock().unwrap_or_else(PoisonError::into_inner);
        announced.push(pipe);
        member.announced_count.store(announced.len(), Ordering::Release);
    }

    /// Takes the pipes that were announced to `core`.
    pub(super) fn take_announced(&self, core: CoreId) -> Vec<Arc<pipe::Shared>> {
        let member = &self.members[usize::from(core.0)];
        if member.announced_count.load(Ordering::Acquire) == 0 {
            return Vec::new();
        }
        let mut announced = member.announced.lock().unwrap_or_else(PoisonError::into_inner);
        member.announced_count.store(0, Ordering::Release);
        std::mem::take(&mut *announced)
    }

    /// Whether something other than a message waits for `core`: a connection, the wish to stop, or that it may listen.
    pub(super) fn has_news(&self, core: CoreId, stop_seen: bool, closed: bool) -> bool {
        let member = &self.members[usize::from(core.0)];
        member.handed_count.load(Ordering::Acquire) > 0
            || member.announced_count.load(Ordering::Acquire) > 0
            || member.answer_count.load(Ordering::Acquire) > 0
            || (!stop_seen && self.is_stopping())
            || (closed && self.is_open())
    }

    /// Queues a blocking job of `core` for the thread that runs them. Refuses it at once if too
    /// many wait.
    pub(super) fn ask(&self, core: CoreId, ticket: u32, blocking_job: BlockingJob) {
        let mut blocking_jobs = self.blocking_jobs.lock().unwrap_or_else(PoisonError::into_inner);
        if blocking_jobs.len() == blocking_job::WAITING_MAX {
            drop(blocking_jobs);
            return self.answer(core, ticket, &Err(blocking_job::TOO_MANY.to_owned()));
        }
        blocking_jobs.push_back((core, ticket, blocking_job));
        rustix::io::write(&self.blocking_job_bell, &1_u64.to_ne_bytes()).expect("a bell can be rung");
    }

    /// Readable while there may be blocking jobs.
    #[must_use]
    pub const fn blocking_job_bell(&self) -> &OwnedFd {
        &self.blocking_job_bell
    }

    /// Runs the waiting blocking jobs in order, and wakes the cores that submitted them.
    pub fn carry_out_blocking_jobs(&self, carry_out: &mut dyn FnMut(BlockingJob) -> blocking_job::Answer) {
        // Silent if nothing rang. What is asked from here on rings again.
        let _ = rustix::io::read(&self.blocking_job_bell, &mut [0; 8]);
        let next = || self.blocking_jobs.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
        while let Some((core, ticket, blocking_job)) = next() {
            self.answer(core, ticket, &carry_out(blocking_job));
        }
    }

    /// Has every core look at what is published, those that sleep included.
    pub fn let_look(&self) {
        for core in 0..self.members.len() {
            let core = CoreId(u16::try_from(core).expect("cores are counted in 16 bits"));
            self.answer(core, blocking_job::NOBODY, &Ok(()));
        }
    }

    fn answer(&self, core: CoreId, ticket: u32, answer: &blocking_job::Answer) {
        let (index, bytes) = (usize::from(core.0), blocking_job::write_answer(answer));
        let member = &self.members[index];
        member.answers.lock().unwrap_or_else(PoisonError::into_inner).push((ticket, bytes));
        member.answer_count.fetch_add(1, Ordering::Release);
        if self.parking[index].must_wake() {
            self.ring_bell(index);
        }
    }

    /// Takes the results of the blocking jobs of `core`.
    pub(super) fn take_answers(&self, core: CoreId) -> Vec<(u32, Vec<u8>)> {
        let member = &self.members[usize::from(core.0)];
        if member.answer_count.load(Ordering::Acquire) == 0 {
            return Vec::new();
        }
        let taken = std::mem::take(&mut *member.answers.lock().unwrap_or_else(PoisonError::into_inner));
        member.answer_count.fetch_sub(taken.len(), Ordering::Release);
        taken
    }

    /// Takes the connections handed to `core`.
    pub(super) fn take_handed(&self, core: CoreId) -> Vec<Arrival> {
        let member = &self.members[usize::from(core.0)];
        if member.handed_count.load(Ordering::Acquire) == 0 {
            return Vec::new();
        }
        let taken = std::mem::take(&mut *member.handed.lock().unwrap_or_else(PoisonError::into_inner));
        member.handed_count.fetch_sub(taken.len(), Ordering::Release);
        taken
    }

    /// The bell of `core`.
    pub(super) fn bell(&self, core: CoreId) -> &OwnedFd {
        &self.members[usize::from(core.0)].bell
    }

    /// The ring of `core`, if it has one now.
    pub(super) fn ring_of(&self, core: CoreId) -> Option<RawFd> {
        Some(self.members[usize::from(core.0)].ring.load(Ordering::Acquire)).filter(|&fd| fd >= 0)
    }

    /// Tells the siblings the ring of `core`, or that it is gone.
    pub(super) fn set_ring(&self, core: CoreId, ring: Option<RawFd>) {
        self.members[usize::from(core.0)].ring.store(ring.unwrap_or(-1), Ordering::Release);
    }

    /// Wakes `core` without a ring.
    pub(super) fn ring_bell(&self, index: usize) {
        // The counter of a bell does not overflow before its core has read it; a failure would be a closed bell, and the
        // bells live as long as this value.
        rustix::io::write(&self.members[index].bell, &1_u64.to_ne_bytes()).expect("a bell can be rung");
    }
}

#[cfg(test)]
mod tests {
    use super::super::Way;
    use super::*;

    fn siblings(cores: usize) -> Arc<Siblings> {
        let parking: Arc<[Parking]> = (0..cores).map(|_| Parking::new()).collect();
        Siblings::new(parking).expect("bells can be made")
    }

    #[test]
    fn few_connections_are_spread_evenly_whoever_accepts_them() {
        let siblings = siblings(3);
        for _ in 0..9 {
            assert!(siblings.admit(100));
            let _ = siblings.place(CoreId(0));
        }
        assert_eq!([0, 1, 2].map(|core| siblings.conns_of(CoreId(core))), [3, 3, 3]);
    }

    /// O5: the number of connections has a bound, and room comes back.
    #[test]
    fn connections_beyond_the_bound_are_not_admitted() {
        let siblings = siblings(1);
        assert!(siblings.admit(2) && siblings.admit(2));
        assert!(!siblings.admit(2));
        let _ = siblings.place(CoreId(0));
        siblings.gone(CoreId(0));
        assert!(siblings.admit(2));
        // A lower bound sends nobody away, and lets nobody in.
        assert!(!siblings.admit(1) && siblings.clients() == 2);
    }

    #[test]
    fn a_sleeping_core_is_woken_for_a_handed_connection() {
        let siblings = siblings(2);
        siblings.parking[1].announce();
        assert!(!siblings.has_news(CoreId(1), false, false));
        let socket = eventfd(0, EventfdFlags::CLOEXEC).expect("a descriptor");
        siblings.hand_over(CoreId(1), Arrival { socket, way: Way::Plain, name: None });
        assert!(siblings.has_news(CoreId(1), false, false));
        let mut rings = [0; 8];
        rustix::io::read(siblings.bell(CoreId(1)), &mut rings).expect("the bell was rung");
        assert_eq!(siblings.take_handed(CoreId(1)).len(), 1);
        assert!(!siblings.has_news(CoreId(1), false, false));
    }
}
