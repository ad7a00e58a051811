//! Threads that make the blocking file calls of one core, for back ends without io_uring's file operations.
//!
//! Each [`Lane`] has its own queue and threads, so a log write never waits for a thread that a compaction
//! occupies. A lane starts with one thread, and gets another whenever a call finds none idle, up to its
//! limit. A queue is as long as the core has operations in flight.
//!
//! A thread reports a result only after its call has returned, and never repeats a call. Dropping the pool
//! discards the calls that have not started, and does not wait for the others: their owner leaks the memory.
#![expect(unsafe_code, reason = "file calls point to memory, and the threads are made by the C library")]

use std::collections::VecDeque;
use std::ffi::{CStr, c_void};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use rustix::event::{EventfdFlags, eventfd};

use super::super::Token;
use super::op::{Completion, FileCall, Lane, result_of};
use crate::pin;

/// The thread name and the most threads of each [`Lane`]. A log has up to 4 writes in flight, and
/// meanwhile prepares a segment and updates its small files.
const LANES: [(&CStr, usize); 3] = [(c"pinion-disk-log", 8), (c"pinion-disk-rd", 16), (c"pinion-disk-bg", 4)];
const STACK_BYTES: usize = 256 << 10;
/// The time slice that the threads ask for, in nanoseconds. From Linux 6.12 on, a thread that wakes with a
/// shorter slice preempts the running one. Otherwise a log write could wait for the end of the core's slice.
const SLICE_NANOS: u64 = 100_000;

/// The disk threads of one core.
pub struct DiskThreads {
    shared: Arc<Shared>,
    /// How many more threads each lane may start.
    spare: [usize; LANES.len()],
}

struct Shared {
    lanes: [(Mutex<Queue>, Condvar); LANES.len()],
    finished: Mutex<Vec<Completion>>,
    /// Whether `finished` has entries. It changes under that lock, and spares the core from taking it.
    has_finished: AtomicBool,
    /// Written when `finished` gets its first entry.
    bell: OwnedFd,
    cpus: Vec<usize>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    /// Threads that are making no call.
    idle: usize,
    is_closed: bool,
}

struct Job(FileCall, Token);

// SAFETY: the caller of `push` gives up the memory of a call until it has taken the completion.
unsafe impl Send for Job {}

impl DiskThreads {
    /// Starts one thread per lane. They run on `worker_cpus` and on the CPUs of the calling thread. So the
    /// kernel prefers an idle CPU without a core, and no other core is disturbed.
    pub fn start(worker_cpus: &[usize]) -> io::Result<Self> {
        let shared = Shared {
            lanes: Default::default(),
            finished: Mutex::default(),
            has_finished: AtomicBool::new(false),
            bell: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
            cpus: [worker_cpus, &pin::available()].concat(),
        };
        let mut threads = Self { shared: Arc::new(shared), spare: LANES.map(|(_, limit)| limit) };
        (0..LANES.len()).try_for_each(|lane| threads.grow(lane))?;
        Ok(threads)
    }

    /// An eventfd that is written when there are results to take.
    pub fn bell(&self) -> &OwnedFd {
        &self.shared.bell
    }

    /// Queues a call.
    ///
    /// # Safety
    /// As for [`Ring::push`](super::Ring::push).
    pub unsafe fn push(&mut self, call: FileCall, lane: Lane, token: Token) {
        let lane = lane as usize;
        let (queue, has_work) = &self.shared.lanes[lane];
        let mut queue = lock(queue);
        queue.jobs.push_back(Job(call, token));
        let has_thread = queue.jobs.len() <= queue.idle;
        drop(queue);
        if has_thread {
            has_work.notify_one();
        } else if self.spare[lane] > 0
            && let Err(error) = self.grow(lane)
        {
            self.spare[lane] = 0;
            tracing::warn!(
                "cannot start another disk thread: {error}. Fewer disk operations will run in parallel. Raise \
                 the limit on processes (ulimit -u, TasksMax or --pids-limit) and restart"
            );
        }
    }

    /// Moves the results of the calls that have returned to `done`.
    pub fn take_finished(&self, done: &mut VecDeque<Completion>) {
        if self.shared.has_finished.load(Ordering::Acquire) {
            let mut finished = lock(&self.shared.finished);
            self.shared.has_finished.store(false, Ordering::Release);
            done.extend(finished.drain(..));
        }
    }

    fn grow(&mut self, lane: usize) -> io::Result<()> {
        // The new thread is idle from the start: it looks at the queue before it sleeps.
        lock(&self.shared.lanes[lane].0).idle += 1;
        self.spare[lane] -= 1;
        let started = spawn(Box::new(Worker { shared: self.shared.clone(), lane }));
        started.inspect_err(|_| lock(&self.shared.lanes[lane].0).idle -= 1)
    }
}

impl Drop for DiskThreads {
    fn drop(&mut self) {
        for (queue, has_work) in &self.shared.lanes {
            lock(queue).is_closed = true;
            has_work.notify_all();
        }
    }
}

struct Worker {
    shared: Arc<Shared>,
    lane: usize,
}

impl Worker {
    fn run(&self) {
        self.configure();
        let Shared { lanes, finished, has_finished, bell, .. } = &*self.shared;
        let (queue, has_work) = &lanes[self.lane];
        loop {
            let waited = has_work.wait_while(lock(queue), |queue| queue.jobs.is_empty() && !queue.is_closed);
            let mut waiting = waited.unwrap_or_else(PoisonError::into_inner);
            let Some(Job(call, token)) = waiting.jobs.pop_front().filter(|_| !waiting.is_closed) else {
                return;
            };
            waiting.idle -= 1;
            drop(waiting);
            // SAFETY: promised by the caller of `push`.
            let result = result_of(unsafe { execute(call) });
            // Before the result is visible, so that the core's next call does not start another thread.
            lock(queue).idle += 1;
            let mut results = lock(finished);
            results.push(Completion::last(token, result));
            let is_first = !has_finished.swap(true, Ordering::AcqRel);
            drop(results);
            if is_first {
                rustix::io::write(bell, &1_u64.to_ne_bytes()).expect("an eventfd counts to 2^64");
            }
        }
    }

    /// Sets the name, CPUs, signal mask and time slice. The thread also works if the kernel refuses them.
    fn configure(&self) {
        let _ = affinity::set_thread_affinity(&self.shared.cpus);
        let size = size_of::<libc::sched_attr>();
        // SAFETY: the name ends with a NUL. The set and the attributes consist of integers, live on this
        // stack, and have the sizes that the kernel is told.
        unsafe {
            libc::prctl(libc::PR_SET_NAME, LANES[self.lane].0.as_ptr());
            // A write beyond the file size limit then fails instead of ending the process.
            let mut signals = std::mem::zeroed();
            libc::sigfillset(&raw mut signals);
            libc::pthread_sigmask(libc::SIG_BLOCK, &raw const signals, std::ptr::null_mut());
            let mut attributes: libc::sched_attr = std::mem::zeroed();
            if libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) == 0 {
                attributes.sched_runtime = SLICE_NANOS;
                libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
            }
        }
    }
}

/// Starts a detached thread. `std::thread` calls `malloc` on each new thread, and glibc then reserves 64 MiB
/// of address space for it. Under `ulimit -v`, a few disk threads would take the room of the memory budget.
fn spawn(worker: Box<Worker>) -> io::Result<()> {
    extern "C" fn main(worker: *mut c_void) -> *mut c_void {
        // SAFETY: `spawn` passes a box that it has given up.
        unsafe { Box::from_raw(worker.cast::<Worker>()) }.run();
        std::ptr::null_mut()
    }
    let worker = Box::into_raw(worker);
    let (mut attributes, mut thread) = (MaybeUninit::uninit(), MaybeUninit::uninit());
    // SAFETY: the attributes are initialized before their use, which cannot fail on Linux. A worker may
    // move to another thread. If none starts, the box is still ours.
    unsafe {
        libc::pthread_attr_init(attributes.as_mut_ptr());
        libc::pthread_attr_setstacksize(attributes.as_mut_ptr(), STACK_BYTES);
        libc::pthread_attr_setdetachstate(attributes.as_mut_ptr(), libc::PTHREAD_CREATE_DETACHED);
        let errno = libc::pthread_create(thread.as_mut_ptr(), attributes.as_ptr(), main, worker.cast());
        libc::pthread_attr_destroy(attributes.as_mut_ptr());
        if errno != 0 {
            drop(Box::from_raw(worker));
            return Err(io::Error::from_raw_os_error(errno));
        }
    }
    Ok(())
}

/// Makes the system call, and returns what it returns.
///
/// # Safety
/// The pointers of `call` are valid, and a `Close` owns its descriptor.
unsafe fn execute(call: FileCall) -> isize {
    // SAFETY: promised by the caller.
    let returned = unsafe {
        match call {
            FileCall::Read { file, into, len, offset, .. } => {
                return libc::pread(file, into.cast(), len as usize, offset.cast_signed());
            }
            FileCall::Write { file, from, len, offset, is_durable, .. } => {
                let vector = libc::iovec { iov_base: from.cast_mut().cast(), iov_len: len as usize };
                let flags = if is_durable { libc::RWF_DSYNC } else { 0 };
                return libc::pwritev2(file, &raw const vector, 1, offset.cast_signed(), flags);
            }
            FileCall::Open { dir, path, flags, mode } => libc::openat(dir, path, flags, mode),
            FileCall::Close(file) => libc::close(file),
            FileCall::Allocate { file, bytes } => libc::fallocate(file, 0, 0, bytes.cast_signed()),
            FileCall::SyncData(file) => libc::fdatasync(file),
            FileCall::SyncAll(file) => libc::fsync(file),
            FileCall::Rename { dir, from, to } => libc::renameat(dir, from, dir, to),
            FileCall::Link { dir, from, to } => libc::linkat(dir, from, dir, to, 0),
            FileCall::Symlink { dir, target, path } => libc::symlinkat(target, dir, path),
            FileCall::Unlink { dir, path, flags } => libc::unlinkat(dir, path, flags),
            FileCall::MakeDir { dir, path, mode } => libc::mkdirat(dir, path, mode),
        }
    };
    returned as isize
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use rustix::fs::{self, Mode, OFlags};

    use super::super::super::disk::tests::Directory;
    use super::*;

    #[test]
    fn a_lane_grows_to_its_limit_and_its_threads_end_with_the_pool() {
        let directory = Directory::new("pool");
        let (dir, mut threads) = (directory.open(), DiskThreads::start(&[]).unwrap());
        fs::mknodat(&dir, "fifo", fs::FileType::Fifo, Mode::from(0o600), 0).unwrap();
        // This blocks until the FIFO has a writer.
        let call =
            FileCall::Open { dir: dir.as_raw_fd(), path: c"fifo".as_ptr(), flags: libc::O_CLOEXEC, mode: 0 };
        for slot in 0..30 {
            // SAFETY: the path is static.
            unsafe { threads.push(call, Lane::Other, Token::disk(slot)) };
        }
        // Each thread holds one reference.
        assert_eq!(Arc::strong_count(&threads.shared) - 1, 1 + 1 + 4);
        let _writer = fs::openat(&dir, "fifo", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).unwrap();
        let mut done = VecDeque::new();
        while done.len() < 30 {
            threads.take_finished(&mut done);
            std::thread::yield_now();
        }
        done.iter().for_each(|completion| drop(super::super::take_descriptor(completion.result)));
        let shared = Arc::downgrade(&threads.shared);
        drop(threads);
        while shared.strong_count() > 0 {
            std::thread::yield_now();
        }
    }
}
