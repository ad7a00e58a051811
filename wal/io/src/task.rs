//! A single-threaded executor for multi-step work. It polls small tasks within a turn, under a
//! budget per class.
//!
//! A task is a future that stays on one core. Only [`Tasks::run`] polls it, after a disk operation,
//! a [`Signal`] or its own [`Spawner::pace`] has woken it. Ready tasks run in order of class, and
//! then in the order in which they were woken. No clock affects this order: ticks only decide when
//! to stop.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use crate::Ticks;

mod alone;

pub use alone::{ALONE_WAITING_MAX, Turn};

/// The classes of work within a turn, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Elections, replication, the log.
    Raft,
    /// Requests of clients: reads that miss the cache.
    Client,
    /// Applying committed entries.
    Apply,
    /// Flushes of dirty rows: writes wait for them.
    Flush,
    /// Compaction, scrubbing, snapshots: what flushes leave of the time, and at least one slice of four.
    Background,
}

/// All classes, most urgent first.
pub const CLASSES: [Class; 5] = [Class::Raft, Class::Client, Class::Apply, Class::Flush, Class::Background];

/// Where many trees are flushed there is always a flush that is ready: after so many of their slices the background has its turn, or
/// what they write would never be compacted.
const FLUSHES_IN_A_ROW: u32 = 3;

/// After this many slices of reads or of writes that used all their time, a less urgent class gets one.
/// A long read would otherwise hold up every write and flush of its core.
const FULL_SLICES_MAX: u32 = 3;

/// A slice of a task, of whatever class, ends at the first [`Spawner::pace`] after this many microseconds.
pub const SLICE_MICROS: u64 = 50;

type Work = Pin<Box<dyn Future<Output = ()>>>;

/// The executor that owns and polls the tasks of one core.
pub struct Tasks {
    slots: Vec<Slot>,
    free: Vec<usize>,
    ready: [VecDeque<usize>; CLASSES.len()],
    /// Slices of flushes since the background had its turn, counted while it waits.
    flushes: u32,
    /// For each class, the slices that used all their time since it last gave way.
    full_slices: [u32; CLASSES.len()],
    woken: Arc<Woken>,
    shared: Rc<Shared>,
}

struct Slot {
    class: Class,
    /// `None` while free.
    work: Option<Work>,
    waker: Waker,
}

/// Where wakers leave the numbers of their tasks. A mutex only because a waker must be `Sync`: it is never contended.
#[derive(Default)]
struct Woken {
    slots: Mutex<VecDeque<usize>>,
    /// Changed under the mutex: most looks find nothing, and need not take it.
    any: AtomicBool,
}

struct TaskWaker {
    slot: usize,
    woken: Arc<Woken>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut slots = self.woken.slots.lock().unwrap_or_else(PoisonError::into_inner);
        slots.push_back(self.slot);
        self.woken.any.store(true, Ordering::Relaxed);
    }
}

struct Shared {
    ticks: Rc<dyn Ticks>,
    spawned: RefCell<VecDeque<(Class, Work)>>,
    /// When the running slice has used up its time: the next `pace` after it yields.
    slice_end: Cell<u64>,
    alone: Rc<alone::Alone>,
    writing_alone: Rc<alone::Alone>,
}

/// A handle that adds tasks, for parts that do not own [`Tasks`]. Clones share one queue.
#[derive(Clone)]
pub struct Spawner {
    shared: Rc<Shared>,
}

impl Tasks {
    /// No tasks; slices are measured by `ticks`.
    #[must_use]
    pub fn new(ticks: Rc<dyn Ticks>) -> Self {
        let shared = Rc::new(Shared {
            ticks,
            spawned: RefCell::default(),
            slice_end: Cell::new(0),
            alone: Rc::default(),
            writing_alone: Rc::default(),
        });
        let (slots, free, ready, full_slices, woken) = Default::default();
        Self { slots, free, ready, flushes: 0, full_slices, woken, shared }
    }

    /// A handle that adds tasks.
    #[must_use]
    pub fn spawner(&self) -> Spawner {
        Spawner { shared: self.shared.clone() }
    }

    /// Tasks that have not finished.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len() + self.shared.spawned.borrow().len()
    }

    /// Whether every task has finished.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Polls ready tasks of `class` and of more urgent classes until none is ready or `micros` have passed; at least
    /// one ready task is polled. Answers whether ready tasks of these classes are left.
    pub fn run(&mut self, class: Class, micros: u64) -> bool {
        let ticks = self.shared.ticks.clone();
        let end = ticks.now().saturating_add(micros.saturating_mul(ticks.per_micro()));
        loop {
            self.collect();
            let Some(slot) = self.next_ready(class) else { return false };
            self.poll(slot, &*ticks, end);
            let (now, polled) = (ticks.now(), self.slots[slot].class);
            if now >= self.shared.slice_end.get() && matches!(polled, Class::Client | Class::Apply) {
                self.full_slices[polled as usize] = self.full_slices[polled as usize].saturating_add(1);
            }
            if now >= end {
                self.collect();
                return self.ready[..=class as usize].iter().any(|queue| !queue.is_empty());
            }
        }
    }

    /// Whether a task is ready, of whatever class.
    pub fn is_any_ready(&mut self) -> bool {
        self.collect();
        self.ready.iter().any(|queue| !queue.is_empty())
    }

    /// Polls until no task is ready, without a limit. For tests and for start and stop.
    pub fn run_all(&mut self) {
        while self.run(Class::Background, u64::MAX) {}
    }

    fn collect(&mut self) {
        loop {
            let Some((class, work)) = self.shared.spawned.borrow_mut().pop_front() else { break };
            let slot = self.free.pop().unwrap_or_else(|| {
                let waker =
                    Waker::from(Arc::new(TaskWaker { slot: self.slots.len(), woken: self.woken.clone() }));
                self.slots.push(Slot { class, work: None, waker });
                self.slots.len() - 1
            });
            self.slots[slot].class = class;
            self.slots[slot].work = Some(work);
            self.ready[class as usize].push_back(slot);
        }
        if !self.woken.any.load(Ordering::Relaxed) {
            return;
        }
        let mut woken = self.woken.slots.lock().unwrap_or_else(PoisonError::into_inner);
        self.woken.any.store(false, Ordering::Relaxed);
        for slot in woken.drain(..) {
            // A stale wake of a finished task finds an empty slot, or costs its successor one idle poll.
            if self.slots[slot].work.is_some() {
                self.ready[self.slots[slot].class as usize].push_back(slot);
            }
        }
    }

    fn next_ready(&mut self, class: Class) -> Option<usize> {
        let mut waiting = (0..=class as usize).filter(|&class| !self.ready[class].is_empty());
        let mut next = waiting.next()?;
        while self.full_slices[next] >= FULL_SLICES_MAX
            && let Some(later) = waiting.next()
        {
            self.full_slices[next] = 0;
            next = later;
        }
        let background = &mut self.ready[Class::Background as usize];
        if next == Class::Flush as usize && class == Class::Background && !background.is_empty() {
            self.flushes += 1;
            if self.flushes > FLUSHES_IN_A_ROW {
                self.flushes = 0;
                return background.pop_front();
            }
        }
        self.ready[next].pop_front()
    }

    fn poll(&mut self, slot: usize, ticks: &dyn Ticks, run_end: u64) {
        let slice_end = ticks.now().saturating_add(SLICE_MICROS * ticks.per_micro());
        self.shared.slice_end.set(slice_end.min(run_end));
        let waker = self.slots[slot].waker.clone();
        let Some(work) = self.slots[slot].work.as_mut() else { return };
        if work.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            self.slots[slot].work = None;
            self.free.push(slot);
        }
    }
}

impl Spawner {
    /// Adds a task; it is first polled within [`Tasks::run`], never here.
    pub fn spawn(&self, class: Class, work: impl Future<Output = ()> + 'static) {
        self.shared.spawned.borrow_mut().push_back((class, Box::pin(work)));
    }

    /// Adds a task and returns a future of its result.
    pub fn spawn_join<T: 'static>(&self, class: Class, work: impl Future<Output = T> + 'static) -> Join<T> {
        let slot = Rc::new(RefCell::new(JoinSlot { value: None, waker: None }));
        let filled = slot.clone();
        self.spawn(class, async move {
            let value = work.await;
            let mut slot = filled.borrow_mut();
            slot.value = Some(value);
            if let Some(waker) = slot.waker.take() {
                waker.wake();
            }
        });
        Join { slot }
    }

    /// Yields to other tasks when this slice has used up its time; call it every few microseconds of work.
    pub async fn pace(&self) {
        let over = self.shared.ticks.now() >= self.shared.slice_end.get();
        if over {
            yield_now().await;
        }
    }
}

/// Lets the other ready tasks of its class, and of more urgent ones, run first.
pub async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

struct JoinSlot<T> {
    value: Option<T>,
    waker: Option<Waker>,
}

/// The result of a task, to be awaited or looked at, once: who asks again waits for ever. Dropping it lets the task finish
/// unseen.
pub struct Join<T> {
    slot: Rc<RefCell<JoinSlot<T>>>,
}

impl<T> Join<T> {
    /// Whether there is a result to be taken.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.slot.borrow().value.is_some()
    }

    /// The result, if the task has finished and nobody took it yet.
    pub fn take(&self) -> Option<T> {
        self.slot.borrow_mut().value.take()
    }
}

impl<T> Future for Join<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let mut slot = self.slot.borrow_mut();
        match slot.value.take() {
            Some(value) => Poll::Ready(value),
            None => {
                slot.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// An event that tasks wait for: each [`Signal::notify`] wakes everyone who waits at that moment.
#[derive(Clone, Default)]
pub struct Signal {
    state: Rc<RefCell<SignalState>>,
}

#[derive(Default)]
struct SignalState {
    round: u64,
    waiting: Vec<Waker>,
}

impl Signal {
    /// Wakes everyone who waits.
    pub fn notify(&self) {
        let mut state = self.state.borrow_mut();
        state.round += 1;
        for waker in state.waiting.drain(..) {
            waker.wake();
        }
    }

    /// Waits for the next notification. One that came before the first poll is not remembered: look at the condition first.
    pub async fn wait(&self) {
        let round = self.state.borrow().round;
        std::future::poll_fn(|cx| {
            let mut state = self.state.borrow_mut();
            if state.round != round {
                return Poll::Ready(());
            }
            state.waiting.push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

/// Waits for all of a few futures at the same time; answers in their order.
pub async fn together<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut futures: Vec<_> = futures.into_iter().map(|future| (Box::pin(future), None)).collect();
    std::future::poll_fn(|context| {
        for (future, output) in futures.iter_mut().filter(|(_, output)| output.is_none()) {
            if let Poll::Ready(ready) = future.as_mut().poll(context) {
                *output = Some(ready);
            }
        }
        if futures.iter().all(|(_, output)| output.is_some()) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    futures.into_iter().filter_map(|(_, output)| output).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A counter that advances by one at every reading, one tick a microsecond.
    struct Counter(Cell<u64>);

    impl Ticks for Counter {
        fn now(&self) -> u64 {
            self.0.set(self.0.get() + 1);
            self.0.get()
        }

        fn per_micro(&self) -> u64 {
            1
        }
    }

    fn tasks() -> Tasks {
        Tasks::new(Rc::new(Counter(Cell::new(0))))
    }

    #[test]
    fn urgent_classes_run_first_and_order_within_a_class_is_kept() {
        let mut tasks = tasks();
        let seen = Rc::new(RefCell::new(Vec::new()));
        for (class, name) in
            [(Class::Background, 3), (Class::Client, 1), (Class::Raft, 0), (Class::Client, 2)]
        {
            let seen = seen.clone();
            tasks.spawner().spawn(class, async move { seen.borrow_mut().push(name) });
        }
        tasks.run_all();
        assert_eq!(*seen.borrow(), [0, 1, 2, 3]);
        assert!(tasks.is_empty());
    }

    #[test]
    fn a_long_read_starves_neither_writes_nor_flushes() {
        let mut tasks = tasks();
        let seen = Rc::new(RefCell::new(Vec::new()));
        for class in [Class::Client, Class::Apply, Class::Flush] {
            let (seen, spawner) = (seen.clone(), tasks.spawner());
            tasks.spawner().spawn(class, async move {
                for _ in 0..100 * SLICE_MICROS {
                    seen.borrow_mut().push(class);
                    spawner.pace().await;
                }
            });
        }
        tasks.run_all();
        let seen = seen.borrow();
        let share = |class| seen[..32 * SLICE_MICROS as usize].iter().filter(|seen| **seen == class).count();
        let slices =
            [Class::Client, Class::Apply, Class::Flush].map(|class| share(class) as u64 / SLICE_MICROS);
        assert_eq!(slices, [24, 6, 2]);
    }

    /// O4: flushes go before compactions, and never keep them from their turn.
    #[test]
    fn the_background_has_its_turn_beside_flushes() {
        let mut tasks = tasks();
        let seen = Rc::new(RefCell::new(Vec::new()));
        for class in [Class::Background, Class::Flush, Class::Flush] {
            let seen = seen.clone();
            tasks.spawner().spawn(class, async move {
                for _ in 0..100 {
                    seen.borrow_mut().push(class);
                    yield_now().await;
                }
            });
        }
        tasks.run_all();
        let seen = seen.borrow();
        let background = seen[..100].iter().filter(|class| **class == Class::Background).count();
        assert_eq!((seen[0], background), (Class::Flush, 25));
    }

    /// O1, O5: one at a time, in their order; who finds too many waiting is told at once.
    #[test]
    fn long_work_is_done_by_one_at_a_time() {
        let mut tasks = tasks();
        let (inside, seen) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(Vec::new())));
        for number in 0..ALONE_WAITING_MAX + 3 {
            let (spawner, inside, seen) = (tasks.spawner(), inside.clone(), seen.clone());
            tasks.spawner().spawn(Class::Client, async move {
                let turn = spawner.alone().await;
                if turn.is_some() {
                    assert_eq!(inside.replace(1), 0, "another one is at it");
                    yield_now().await;
                    inside.set(0);
                }
                seen.borrow_mut().push((number, turn.is_some()));
            });
        }
        tasks.run_all();
        let most = ALONE_WAITING_MAX + 1;
        let refused = [(most, false), (most + 1, false)];
        let served = (0..most).map(|number| (number, true));
        assert_eq!(*seen.borrow(), refused.into_iter().chain(served).collect::<Vec<_>>());
    }

    #[test]
    fn a_class_below_the_asked_one_does_not_run() {
        let mut tasks = tasks();
        tasks.spawner().spawn(Class::Background, async {});
        assert!(!tasks.run(Class::Apply, u64::MAX));
        assert_eq!(tasks.len(), 1);
    }

    #[test]
    fn a_long_task_yields_at_its_pace_and_others_get_their_turn() {
        let mut tasks = tasks();
        let spawner = tasks.spawner();
        let seen = Rc::new(RefCell::new(Vec::new()));
        for name in 0..2 {
            let (seen, spawner2) = (seen.clone(), spawner.clone());
            spawner.spawn(Class::Background, async move {
                for _ in 0..200 {
                    spawner2.pace().await;
                    seen.borrow_mut().push(name);
                }
            });
        }
        tasks.run_all();
        let switches = seen.borrow().windows(2).filter(|pair| pair[0] != pair[1]).count();
        assert!(switches >= 4, "{switches} switches");
    }

    #[test]
    fn join_and_signal_wake_who_waits() {
        let mut tasks = tasks();
        let spawner = tasks.spawner();
        let signal = Signal::default();
        let waiting = signal.clone();
        let join = spawner.spawn_join(Class::Client, async move {
            waiting.wait().await;
            42
        });
        tasks.run_all();
        assert_eq!(join.take(), None);
        signal.notify();
        tasks.run_all();
        assert_eq!(join.take(), Some(42));
    }
}
