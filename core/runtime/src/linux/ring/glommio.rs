//! The glommio back end: connections are glommio streams, and the core sleeps in glommio's reactor.
//!
//! Each receive, and each send, is a task of the core's executor. An enter runs the executor until a
//! completion is there, and the turn runs between two enters.
//!
//! glommio cannot wait for an arbitrary descriptor, and its files need its own buffers. So an [`Epoll`]
//! carries out the other operations, and the reactor watches that epoll instance as one more stream.
#![expect(unsafe_code, reason = "glommio adopts raw descriptors, and sends point to memory")]
#![expect(clippy::disallowed_methods, reason = "the host reads the clock for its timeouts")]

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::future::{poll_fn, yield_now};
use futures_lite::{AsyncRead, AsyncWrite, FutureExt};
use glommio::net::TcpStream;
use glommio::timer::Timer;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement, Task};
use rustc_hash::FxHashMap;

use super::super::{RingError, Token};
use super::Backend;
use super::buffers::{self, Buffers};
use super::epoll::{Epoll, deadline};
use super::op::{Completion, Op, Wait};
use crate::slab::Slab;

/// The period of the timer that guards against a lost wake-up.
///
/// If glommio 0.9 finds its preemption flag set before it has run a task, it parks although tasks are
/// runnable. A pending timer ends that sleep.
const GUARD_PERIOD: Duration = Duration::from_millis(10);
/// The number of guard timers. Each has twice the period of the one before. A timer that has fired is
/// restarted by a task, which may be among those that did not run. A slower one is then still pending.
const GUARDS: u32 = 13;
/// The preemption timer is the usual cause of that flag, and the tasks here are too short to need it.
const PREEMPT_AFTER: Duration = Duration::from_secs(3_600);
/// glommio's buffers for files, which are not used: its minimum.
const IO_MEMORY_BYTES: usize = 64 << 10;

/// The executor of one core.
pub struct Glommio {
    /// Dropped before the executor, which its tasks and streams refer to.
    state: Option<State>,
    executor: LocalExecutor,
}

struct State {
    epoll: Epoll,
    /// Waits until `epoll` has events. Such a stream reports readiness only once.
    epoll_watch: Option<TcpStream>,
    queued: Vec<(Op, Token)>,
    sockets: FxHashMap<RawFd, Socket>,
    shared: Rc<Shared>,
    guards: Vec<Task<()>>,
}

/// What the tasks share.
#[derive(Default)]
struct Shared {
    buffers: RefCell<Buffers>,
    done: RefCell<VecDeque<Completion>>,
    /// Wakes the enter.
    waker: Cell<Option<Waker>>,
}

/// A connection. Dropping a task cancels it.
struct Socket {
    stream: Rc<Stream>,
    receive: Option<Task<()>>,
    send: Option<Task<()>>,
}

/// glommio's `TcpStream` serves any stream socket.
struct Stream {
    /// The caller owns the descriptor until it closes it, and then this is taken and dropped.
    inner: RefCell<Option<ManuallyDrop<TcpStream>>>,
    /// The token of the receive in progress.
    receiving: Cell<Option<Token>>,
}

impl Stream {
    /// Polls the stream. Returns a count or a negated `errno`, which is `EAGAIN` if the task will be woken.
    fn poll(&self, poll: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<usize>>) -> i32 {
        let mut inner = self.inner.borrow_mut();
        match poll(Pin::new(inner.as_mut().expect("a closed socket has no tasks"))) {
            Poll::Ready(Ok(bytes)) => {
                i32::try_from(bytes).expect("Linux transfers less than 2 GiB in one call")
            }
            Poll::Ready(Err(error)) => -error.raw_os_error().unwrap_or(libc::EIO),
            Poll::Pending => -libc::EAGAIN,
        }
    }

    fn read(&self, cx: &mut Context<'_>, socket: RawFd, into: &mut [u8], is_timed: bool) -> i32 {
        if !is_timed {
            return self.poll(|stream| stream.poll_read(cx, into));
        }
        // glommio returns no control data. An empty read waits for bytes without taking them.
        loop {
            match self.poll(|stream| stream.poll_read(cx, &mut [])) {
                0 => match buffers::receive(socket, into, true) {
                    error if -error == libc::EAGAIN => {}
                    result => return result,
                },
                error => return error,
            }
        }
    }
}

impl Shared {
    fn complete(&self, completion: Completion) {
        self.done.borrow_mut().push_back(completion);
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

async fn receive(shared: Rc<Shared>, stream: Rc<Stream>, socket: RawFd, is_timed: bool, token: Token) {
    loop {
        let fill = |cx: &mut Context<'_>| {
            let filled =
                shared.buffers.borrow_mut().fill(token, |into| stream.read(cx, socket, into, is_timed));
            filled.map_or(Poll::Pending, Poll::Ready)
        };
        let completion = poll_fn(fill).await;
        shared.complete(completion);
        if !completion.more() {
            return stream.receiving.set(None);
        }
        // One busy client must not take all buffers.
        yield_now().await;
    }
}

async fn send(shared: Rc<Shared>, stream: Rc<Stream>, bytes: &'static [u8], token: Token) {
    let mut sent = 0;
    let advance = |cx: &mut Context<'_>| {
        while sent < bytes.len() {
            match stream.poll(|stream| stream.poll_write(cx, &bytes[sent..])) {
                count @ 0.. => sent += count.unsigned_abs() as usize,
                error if -error == libc::EAGAIN => return Poll::Pending,
                error => return Poll::Ready(error),
            }
        }
        Poll::Ready(i32::try_from(sent).expect("a send is below 2 GiB"))
    };
    shared.complete(Completion::last(token, poll_fn(advance).await));
}

impl State {
    /// Starts an operation on a connection. Must run on the executor.
    fn begin(&mut self, op: Op, token: Token) {
        let shared = self.shared.clone();
        match op {
            Op::Receive { socket: fd, is_timed, .. } => {
                let socket = self.socket(fd);
                socket.stream.receiving.set(Some(token));
                let task = receive(shared, socket.stream.clone(), fd, is_timed, token);
                socket.receive = Some(glommio::spawn_local(task));
            }
            Op::Send { socket, from, len } => {
                // SAFETY: the caller of `push` keeps the bytes until the task has completed the send.
                let bytes = unsafe { std::slice::from_raw_parts(from, len as usize) };
                let socket = self.socket(socket);
                socket.send = Some(glommio::spawn_local(send(shared, socket.stream.clone(), bytes, token)));
            }
            Op::Cancel { socket, target } => {
                let Some(socket) = self.sockets.get_mut(&socket) else { return self.delegate(op, token) };
                if socket.stream.receiving.get() == Some(target) {
                    socket.stream.receiving.set(None);
                    socket.receive = None;
                    shared.complete(Completion::last(target, -libc::ECANCELED));
                }
            }
            Op::Close(socket) => {
                let Some(socket) = self.sockets.remove(&socket) else { return self.delegate(op, token) };
                drop(socket.stream.inner.take().map(ManuallyDrop::into_inner));
                shared.complete(Completion::last(token, 0));
            }
            _ => self.delegate(op, token),
        }
    }

    fn delegate(&mut self, op: Op, token: Token) {
        // SAFETY: promised by the caller of `push`.
        unsafe { self.epoll.push(op, token) };
    }

    fn socket(&mut self, fd: RawFd) -> &mut Socket {
        self.sockets.entry(fd).or_insert_with(|| {
            // SAFETY: the descriptor is open, and the stream is dropped only when `Close` hands it over.
            let inner = RefCell::new(Some(ManuallyDrop::new(unsafe { TcpStream::from_raw_fd(fd) })));
            Socket {
                stream: Rc::new(Stream { inner, receiving: Cell::new(None) }),
                receive: None,
                send: None,
            }
        })
    }

    /// Returns when there is a completion, or as `wait` says. Must run on the executor.
    async fn enter(&mut self, wait: Wait) -> io::Result<()> {
        if self.guards.is_empty() {
            self.guards
                .extend((0..GUARDS).map(|index| glommio::spawn_local(guard(GUARD_PERIOD * (1 << index)))));
        }
        let due = deadline(wait);
        for (op, token) in std::mem::take(&mut self.queued) {
            self.begin(op, token);
        }
        loop {
            self.epoll.enter(Wait::No)?;
            self.shared.done.borrow_mut().extend(std::iter::from_fn(|| self.epoll.next()));
            let left = due.map(|due| due.saturating_duration_since(Instant::now()));
            if wait == Wait::No || left == Some(Duration::ZERO) || !self.shared.done.borrow().is_empty() {
                return Ok(());
            }
            if self.epoll_watch.is_none() {
                self.epoll_watch = self.epoll.poller().try_clone().ok().map(adopt);
            }
            // Without a free descriptor, the epoll instance is polled instead of watched.
            let retry = self.epoll_watch.is_none().then_some(GUARD_PERIOD);
            let mut timer = left.into_iter().chain(retry).min().map(Timer::new);
            poll_fn(|cx| {
                let is_over = !self.shared.done.borrow().is_empty()
                    || self
                        .epoll_watch
                        .take_if(|watch| Pin::new(watch).poll_read(cx, &mut []).is_ready())
                        .is_some()
                    || timer.as_mut().is_some_and(|timer| timer.poll(cx).is_ready());
                self.shared.waker.set((!is_over).then(|| cx.waker().clone()));
                if is_over { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        }
    }
}

/// A new stream asks the reactor for readability first. Its first read then waits for that, and fails
/// harmlessly on a descriptor that is no socket.
fn adopt(fd: OwnedFd) -> TcpStream {
    // SAFETY: the stream takes over the descriptor.
    unsafe { TcpStream::from_raw_fd(fd.into_raw_fd()) }
}

async fn guard(period: Duration) {
    loop {
        Timer::new(period).await;
    }
}

impl Glommio {
    pub fn new(worker_cpus: &[usize]) -> Result<Self, RingError> {
        Self::with_preemption(worker_cpus, PREEMPT_AFTER)
    }

    fn with_preemption(worker_cpus: &[usize], after: Duration) -> Result<Self, RingError> {
        // glommio panics without io_uring.
        super::choose_backend(pinion_config::IoBackend::Glommio)?;
        let builder = LocalExecutorBuilder::new(Placement::Unbound).io_memory(IO_MEMORY_BYTES);
        let executor =
            builder.preempt_timer(after).make().map_err(|error| RingError::Glommio(error.to_string()))?;
        let state = State {
            epoll: Epoll::new(worker_cpus)?,
            epoll_watch: None,
            queued: Vec::new(),
            sockets: FxHashMap::default(),
            shared: Rc::default(),
            guards: Vec::new(),
        };
        Ok(Self { state: Some(state), executor })
    }

    const fn state(&mut self) -> &mut State {
        self.state.as_mut().expect("it is taken only by the drop")
    }
}

impl Backend for Glommio {
    fn provide(&mut self, slab: &mut Slab) -> io::Result<()> {
        self.state().shared.buffers.borrow_mut().provide(slab);
        Ok(())
    }

    fn lend(&mut self, slab: &mut Slab, buffer: u16) {
        self.state().shared.buffers.borrow_mut().lend(slab, buffer);
    }

    // SAFETY: the memory is used only until the completion is queued.
    unsafe fn push(&mut self, op: Op, token: Token) {
        match op {
            Op::File(..) => self.state().delegate(op, token),
            _ => self.state().queued.push((op, token)),
        }
    }

    fn has_queued(&mut self) -> bool {
        !self.state().queued.is_empty() || self.state().epoll.has_queued()
    }

    fn submit(&mut self) {
        self.state().epoll.submit();
    }

    fn enter(&mut self, wait: Wait) -> io::Result<()> {
        let state = self.state.as_mut().expect("it is taken only by the drop");
        self.executor.run(state.enter(wait))
    }

    fn is_ready(&mut self) -> bool {
        let has_done = |ring: &mut Self| !ring.state().shared.done.borrow().is_empty();
        // The next enter reports an error.
        has_done(self) || self.enter(Wait::No).is_err() || has_done(self)
    }

    fn next(&mut self) -> Option<Completion> {
        self.state().shared.done.borrow_mut().pop_front()
    }
}

impl Drop for Glommio {
    /// glommio cancels a task only while its executor runs.
    fn drop(&mut self) {
        let mut state = self.state.take();
        if std::thread::panicking() {
            return std::mem::forget(state);
        }
        self.executor.run(async { drop(state.take()) });
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::thread::JoinHandleExt;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use super::*;

    extern "C" fn pause(_: libc::c_int) {
        std::thread::sleep(Duration::from_millis(8));
    }

    /// A signal handler pauses the executor for longer than its preemption timer, as a CPU quota does.
    #[test]
    fn a_lost_wake_up_only_delays_an_enter() {
        // SAFETY: the handler only sleeps, and no other test uses this signal.
        unsafe { libc::signal(libc::SIGUSR2, pause as *const () as libc::sighandler_t) };
        let shared = Arc::new((AtomicU64::new(0), AtomicBool::new(false)));
        let (enters, is_over) = &*shared;
        let of_core = shared.clone();
        let core = std::thread::spawn(move || {
            let mut ring = Glommio::with_preemption(&[], Duration::from_millis(5)).unwrap();
            while !of_core.1.load(Ordering::SeqCst) {
                ring.enter(Wait::No).unwrap();
                of_core.0.fetch_add(1, Ordering::SeqCst);
            }
        });
        for round in 0..100 {
            let (before, begun) = (enters.load(Ordering::SeqCst), Instant::now());
            while enters.load(Ordering::SeqCst) < before + 3 {
                assert!(begun.elapsed() < Duration::from_secs(10), "the executor hangs in round {round}");
                std::thread::sleep(Duration::from_millis(1));
            }
            // SAFETY: the thread runs until it is told to end.
            unsafe { libc::pthread_kill(core.as_pthread_t(), libc::SIGUSR2) };
        }
        is_over.store(true, Ordering::SeqCst);
        core.join().unwrap();
    }
}
