//! The compaction pool: the engines of a process share their [I/O tokens](crate::tokens), their
//! write pacing and their idle time.
//!
//! An engine with a compaction to run reserves idle engines ([`Member::hire`]) and offloads a
//! [`Job`] to each ([`Member::lend`]). The helpers read immutable files, write new files that no
//! manifest names, and return the list of those files. Only the owner of the tree installs them.
//!
//! Idle engines also run pure computations for the others: see [`offload`].
//!
//! Invariants:
//! - An engine is reserved by at most one other engine at a time.
//! - Every offloaded job ([`Loan`]) is answered, unless the process ends.

mod offload;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use pinion_io::Mono;
use pinion_io::task::Signal;

use crate::tokens::Clocks;
use crate::tree::{Files, Job};
use crate::write_pacing::WritePacing;

/// A thread is busy if it spends this many microseconds on foreground work …
const BUSY_MICROS: u64 = 10_000;
/// … within this many milliseconds, …
const WINDOW_MILLIS: u64 = 100;
/// … and it then counts as busy for this many milliseconds.
const BUSY_MILLIS: u64 = 500;

/// A set of engines that run compactions for each other: see [`Engine::join`](crate::Engine::join).
/// The engines must run in one process, and use the same root directory and clock. Clones refer to
/// the same pool.
#[derive(Clone)]
pub struct CompactionPool(Arc<Shared>);

struct Shared {
    seats: Vec<Seat>,
    clocks: Mutex<Clocks>,
    write_pacing: Mutex<WritePacing>,
}

/// The state of an engine that the other engines see. Each engine reads its own seat in every turn,
/// so no two seats share a cache line.
#[derive(Default)]
#[repr(align(128))]
struct Seat {
    /// It has joined, and is not hired.
    is_free: AtomicBool,
    /// Whether it has compactions of its own.
    is_compacting: AtomicBool,
    busy_until: AtomicU64,
    /// A loan or a job has come, or the answer to one.
    has_news: AtomicBool,
    loan: Mutex<Option<Arc<Loan>>>,
    jobs: offload::Jobs,
}

/// A job that is offloaded to another engine.
pub(crate) struct Loan {
    pub job: Job,
    lender: usize,
    /// `None`: it has failed, and left nothing behind.
    answer: OnceLock<Option<Files>>,
}

/// An engine that waits for a job: [`Member::lend`] must follow.
#[must_use]
pub(crate) struct Hired(usize);

impl CompactionPool {
    /// For so many engines.
    #[must_use]
    pub fn new(engines: usize) -> Self {
        let seats = std::iter::repeat_with(Seat::default).take(engines).collect();
        Self(Arc::new(Shared { seats, clocks: Mutex::default(), write_pacing: Mutex::default() }))
    }
}

impl fmt::Debug for CompactionPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a compaction pool of {}", self.0.seats.len())
    }
}

/// No lock is held for more than a few assignments.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An engine's membership in its compaction pool.
pub(crate) struct Member {
    compaction_pool: CompactionPool,
    number: usize,
    /// Since when its thread's work is counted, and the microseconds of it.
    worked: Cell<(Mono, u64)>,
    /// Those who have news and may be asleep.
    to_wake: RefCell<Vec<usize>>,
    news: Signal,
    /// What it is doing for another.
    pub borrowed: RefCell<Option<Arc<Loan>>>,
    /// Whether a task is running this engine's own offloadable jobs.
    is_working: Cell<bool>,
    /// Whether it takes no more jobs of other engines.
    has_left: Cell<bool>,
}

impl Member {
    pub fn new(compaction_pool: CompactionPool, number: usize) -> Self {
        let (worked, to_wake, news, borrowed, is_working, has_left) = Default::default();
        let member = Self { compaction_pool, number, worked, to_wake, news, borrowed, is_working, has_left };
        member.seat().jobs.is_free.store(true, Ordering::Release);
        member.seat().is_free.store(true, Ordering::Release);
        member
    }

    fn seat(&self) -> &Seat {
        &self.compaction_pool.0.seats[self.number]
    }

    /// The other engines with their numbers, beginning with the next one.
    fn siblings(&self) -> impl Iterator<Item = (usize, &Seat)> {
        let seats = &self.compaction_pool.0.seats;
        (1..seats.len()).map(|step| (self.number + step) % seats.len()).map(|other| (other, &seats[other]))
    }

    pub fn clocks(&self) -> MutexGuard<'_, Clocks> {
        locked(&self.compaction_pool.0.clocks)
    }

    pub fn write_pacing(&self) -> MutexGuard<'_, WritePacing> {
        locked(&self.compaction_pool.0.write_pacing)
    }

    pub fn note_work(&self, now: Mono, micros: u64) {
        let (since, before) = self.worked.get();
        let is_busy = before + micros >= BUSY_MICROS;
        if is_busy {
            self.seat().busy_until.store(now.plus_millis(BUSY_MILLIS).0, Ordering::Relaxed);
        }
        let begins_anew = is_busy || now >= since.plus_millis(WINDOW_MILLIS);
        self.worked.set(if begins_anew { (now, 0) } else { (since, before + micros) });
    }

    pub fn note_compacting(&self, is_compacting: bool) {
        self.seat().is_compacting.store(is_compacting, Ordering::Relaxed);
    }

    pub fn is_busy(&self, now: Mono) -> bool {
        self.seat().is_busy(now)
    }

    /// Idle engines, `count_max` at most.
    pub fn hire(&self, count_max: usize, now: Mono) -> Vec<Hired> {
        self.siblings().filter(|(_, seat)| seat.take(now)).take(count_max).map(|(to, _)| Hired(to)).collect()
    }

    pub fn lend(&self, Hired(to): Hired, job: Job) -> Arc<Loan> {
        let loan = Arc::new(Loan { job, lender: self.number, answer: OnceLock::new() });
        let before = locked(&self.compaction_pool.0.seats[to].loan).replace(loan.clone());
        assert!(before.is_none(), "engine {to} was hired twice");
        self.tell(to);
        loan
    }

    /// What was written for a loan; `None`: it has failed.
    pub async fn answer_to<'a>(&self, loan: &'a Loan) -> Option<&'a Files> {
        loop {
            match loan.answer.get() {
                Some(answer) => return answer.as_ref(),
                None => self.news.wait().await,
            }
        }
    }

    /// Wakes the tasks that wait for other engines. Returns whether there is any news.
    pub fn take_news(&self) -> bool {
        let news = &self.seat().has_news;
        let has_news = news.load(Ordering::Relaxed) && news.swap(false, Ordering::Acquire);
        if has_news {
            self.news.notify();
        }
        has_news
    }

    /// Takes the loan that has come, if there is one. It must be [answered](Self::answer).
    pub fn take_loan(&self) -> Option<Arc<Loan>> {
        let loan = locked(&self.seat().loan).take()?;
        self.borrowed.replace(Some(loan.clone()));
        Some(loan)
    }

    pub fn answer(&self, files: Option<Files>) {
        let loan = self.borrowed.take().expect("a loan has come");
        assert!(loan.answer.set(files).is_ok(), "a loan is answered once");
        self.seat().is_free.store(true, Ordering::Release);
        self.tell(loan.lender);
    }

    fn tell(&self, other: usize) {
        // If the flag is already set, the engine that set it does the waking.
        if !self.compaction_pool.0.seats[other].has_news.swap(true, Ordering::Release) {
            self.to_wake.borrow_mut().push(other);
        }
    }

    pub fn next_to_wake(&self) -> Option<usize> {
        self.to_wake.borrow_mut().pop()
    }
}

impl Seat {
    fn is_busy(&self, now: Mono) -> bool {
        now.0 < self.busy_until.load(Ordering::Relaxed)
    }

    fn is_idle(&self, now: Mono) -> bool {
        !self.is_busy(now) && !self.is_compacting.load(Ordering::Relaxed)
    }

    /// Hires it if it is idle.
    fn take(&self, now: Mono) -> bool {
        self.is_idle(now) && self.is_free.swap(false, Ordering::Acquire)
    }
}
