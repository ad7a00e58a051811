//! Runs pure computations on idle engines of the compaction pool.
//!
//! Each engine has a queue of its own jobs. It hands the oldest job to an idle sibling, which then
//! takes further jobs from that queue until the queue is empty or the sibling becomes busy. The
//! owner works on the queue too, so a queued job never waits for a sibling.
//!
//! | invariant | reason |
//! |---|---|
//! | a job owns its data, and runs on one engine at a time | its result does not depend on where it runs |
//! | an engine helps one owner at a time | its `is_free` flag is the lock of its mailbox |
//! | a helper wakes the owner whenever it ends or returns a job | the owner may be asleep |
//!
//! Offloading one job at a time, as compactions do, would leave the helper idle until the owner's
//! next turn.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use pinion_io::task::Class;

use super::{Seat, locked};
use crate::engine::EngineShared;

/// After this many steps a job returns to the end of its queue, so that a long job does not block short ones.
const QUANTUM_STEPS: usize = 256;

/// Each call runs one step, and returns true after the last one.
type Job = Box<dyn FnMut() -> bool + Send>;

/// The part of a [`Seat`] that serves offloading.
#[derive(Default)]
pub(super) struct Jobs {
    /// The engine's own jobs that are not running.
    queue: Mutex<VecDeque<Job>>,
    /// Whether the engine has joined, and helps no other.
    pub is_free: AtomicBool,
    /// The engine that has hired this one, and its first job.
    mailbox: Mutex<Option<(usize, Job)>>,
    /// The engine's own jobs that a sibling has finished.
    offloaded: AtomicU64,
}

impl Seat {
    /// Whether it has time for a sibling's job: it is idle, and compacts for no other engine.
    fn has_time(&self, now: pinion_io::Mono) -> bool {
        self.is_idle(now) && self.is_free.load(Ordering::Relaxed)
    }

    fn next_job(&self) -> Option<Job> {
        locked(&self.jobs.queue).pop_front()
    }
}

impl EngineShared {
    /// See [`Tree::has_idle_sibling`](crate::Tree::has_idle_sibling).
    pub fn has_idle_sibling(&self) -> bool {
        self.member().siblings().any(|(_, seat)| seat.has_time(self.timer.now()))
    }

    pub fn jobs_offloaded(&self) -> u64 {
        self.member().seat().jobs.offloaded.load(Ordering::Relaxed)
    }

    /// See [`Engine::stop_helping`](crate::Engine::stop_helping).
    pub fn stop_helping(&self) -> bool {
        let member = self.member();
        member
            .has_left
            .set(member.has_left.get() || member.seat().jobs.is_free.swap(false, Ordering::Acquire));
        member.has_left.get()
    }

    /// See [`Tree::offload`](crate::Tree::offload).
    pub async fn offload<T: Send + 'static>(
        self: &Rc<Self>,
        mut step: impl FnMut() -> Option<T> + Send + 'static,
    ) -> T {
        let (member, result) = (self.member(), Arc::new(Mutex::new(None)));
        let slot = result.clone();
        let job = move || step().map(|value| *locked(&slot) = Some(value)).is_some();
        locked(&member.seat().jobs.queue).push_back(Box::new(job));
        self.dispatch();
        loop {
            if let Some(value) = locked(&result).take() {
                return value;
            }
            member.news.wait().await;
        }
    }

    /// Starts the job of an engine that has hired this one, and resumes the jobs that helpers have returned.
    pub fn follow_jobs(self: &Rc<Self>) {
        if let Some((owner, job)) = locked(&self.member().seat().jobs.mailbox).take() {
            self.spawner.spawn(Class::Background, self.clone().help(owner, job));
        }
        self.dispatch();
    }

    /// Hands the oldest queued jobs to idle siblings, and starts this engine's worker for the rest.
    fn dispatch(self: &Rc<Self>) {
        let (member, now) = (self.member(), self.timer.now());
        let mut queue = locked(&member.seat().jobs.queue);
        for (number, seat) in member.siblings() {
            let hire = |_: &mut Job| seat.has_time(now) && seat.jobs.is_free.swap(false, Ordering::Acquire);
            if let Some(job) = queue.pop_front_if(hire) {
                *locked(&seat.jobs.mailbox) = Some((member.number, job));
                member.tell(number);
            }
        }
        if !queue.is_empty() && !member.is_working.replace(true) {
            self.spawner.spawn(Class::Apply, self.clone().work());
        }
    }

    /// Runs this engine's own jobs until none is queued.
    async fn work(self: Rc<Self>) {
        let member = self.member();
        while let Some(job) = member.seat().next_job() {
            if self.run_quantum(member.seat(), job, || true).await {
                member.news.notify();
            }
            self.dispatch();
        }
        member.is_working.set(false);
    }

    /// Runs `first`, and then further jobs of its owner while this engine is idle.
    async fn help(self: Rc<Self>, owner: usize, first: Job) {
        let (member, mut next) = (self.member(), Some(first));
        let seat = &member.compaction_pool.0.seats[owner];
        let has_time = || member.seat().has_time(self.timer.now());
        while let Some(job) = next {
            if self.run_quantum(seat, job, has_time).await {
                seat.jobs.offloaded.fetch_add(1, Ordering::Relaxed);
            }
            next = if has_time() { seat.next_job() } else { None };
            member.seat().jobs.is_free.store(next.is_none(), Ordering::Release);
            member.tell(owner);
        }
    }

    /// Returns true if the job has ended. Otherwise the job is back in the queue of its owner.
    async fn run_quantum(&self, owner: &Seat, mut job: Job, has_time: impl Fn() -> bool) -> bool {
        for _ in (0..QUANTUM_STEPS).take_while(|_| has_time()) {
            self.spawner.pace().await;
            if job() {
                return true;
            }
        }
        locked(&owner.jobs.queue).push_back(job);
        false
    }
}
