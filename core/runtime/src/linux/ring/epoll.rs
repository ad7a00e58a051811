//! The back end for hosts without io_uring: non-blocking socket calls, and [threads](super::disk_threads)
//! for the disk.
//!
//! A send is tried at once, and waits for epoll only if the socket is full. Sockets are level-triggered, so
//! bytes that find no buffer in one turn are reported again in the next. A descriptor is registered only
//! while an operation waits for it, because epoll would otherwise report its hang-up forever.
//!
//! Timeouts use a timerfd. `epoll_wait` counts in milliseconds, and older kernels and seccomp profiles
//! lack `epoll_pwait2`.
#![expect(unsafe_code, reason = "operations name raw descriptors, and sends point to memory")]
#![expect(clippy::disallowed_methods, reason = "the host reads the clock for its timeouts")]

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags};

use super::super::{RingError, Token};
use super::Backend;
use super::buffers::{self, Buffers};
use super::disk_threads::DiskThreads;
use super::op::{Completion, Op, WAIT_NANOS_MAX, Wait, result_of};
use crate::slab::Slab;

/// Descriptors that one poll serves, at most.
const EVENTS_MAX: usize = 512;
/// Connections that a poll accepts from one listener, or buffers that it fills from one socket, at most.
const REPEATS_MAX: usize = 32;
/// The keys of events that are not those of a [`Watch`], whose key is its descriptor.
const DISK: u64 = u64::MAX;
const TIMER: u64 = u64::MAX - 1;
const BELL: u64 = u64::MAX - 2;
/// Every write to an eventfd, and every expiry of a timer, is an edge. So they never have to be read.
const EDGES: EventFlags = EventFlags::IN.union(EventFlags::ET);
const FAILURES: EventFlags = EventFlags::ERR.union(EventFlags::HUP);
const ZERO: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

/// The epoll instance of one core.
pub struct Epoll {
    poller: OwnedFd,
    timer: OwnedFd,
    /// When the timer expires, if it is running.
    timer_due: Option<Instant>,
    bell: Option<Token>,
    queued: Vec<(Op, Token)>,
    done: VecDeque<Completion>,
    watches: FxHashMap<RawFd, Watch>,
    events: Vec<Event>,
    buffers: Buffers,
    disk: DiskThreads,
}

/// The operations that wait for one descriptor.
#[derive(Default)]
struct Watch {
    /// The events that epoll reports for it. `None`: it is not registered.
    registered: Option<EventFlags>,
    input: Option<(Input, Token)>,
    send: Option<Unsent>,
    /// Several connection attempts may wait for one name lookup.
    polls: Vec<(EventFlags, Token)>,
}

#[derive(Clone, Copy)]
enum Input {
    Accept,
    Receive { is_timed: bool, is_rationed: bool },
}

struct Unsent {
    token: Token,
    from: *const u8,
    len: u32,
    sent: u32,
}

impl Unsent {
    /// Sends as much as the socket takes. Returns the completion if the send has ended.
    fn advance(&mut self, socket: RawFd) -> Option<Completion> {
        let (sent, flags) = (self.sent as usize, libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT);
        // SAFETY: the caller of `push` keeps `len` bytes at `from` valid, and `sent` is at most `len`.
        let returned =
            unsafe { libc::send(socket, self.from.add(sent).cast(), self.len as usize - sent, flags) };
        match result_of(returned) {
            bytes @ 0.. => {
                self.sent += bytes.unsigned_abs();
                (self.sent == self.len).then(|| Completion::last(self.token, self.len.cast_signed()))
            }
            error if matches!(-error, libc::EAGAIN | libc::EINTR) => None,
            error => Some(Completion::last(self.token, error)),
        }
    }
}

impl Watch {
    fn interest(&self) -> Option<EventFlags> {
        let input = self.input.iter().map(|_| EventFlags::IN);
        let send = self.send.iter().map(|_| EventFlags::OUT);
        input.chain(send).chain(self.polls.iter().map(|&(events, _)| events)).reduce(EventFlags::union)
    }

    fn tokens(self) -> impl Iterator<Item = Token> {
        let (input, send) = (self.input.map(|(_, token)| token), self.send.map(|send| send.token));
        input.into_iter().chain(send).chain(self.polls.into_iter().map(|(_, token)| token))
    }
}

impl Epoll {
    pub fn new(worker_cpus: &[usize]) -> Result<Self, RingError> {
        Self::create(worker_cpus).map_err(RingError::Epoll)
    }

    fn create(worker_cpus: &[usize]) -> io::Result<Self> {
        let poller = epoll::create(CreateFlags::CLOEXEC)?;
        let timer = rustix::time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        let disk = DiskThreads::start(worker_cpus)?;
        epoll::add(&poller, &timer, EventData::new_u64(TIMER), EDGES)?;
        epoll::add(&poller, disk.bell(), EventData::new_u64(DISK), EDGES)?;
        Ok(Self {
            poller,
            timer,
            timer_due: None,
            bell: None,
            queued: Vec::new(),
            done: VecDeque::new(),
            watches: FxHashMap::default(),
            events: vec![Event { flags: EventFlags::empty(), data: EventData::new_u64(0) }; EVENTS_MAX],
            buffers: Buffers::default(),
            disk,
        })
    }

    /// Readable while a poll would find an event.
    #[cfg(feature = "glommio")]
    pub const fn poller(&self) -> &OwnedFd {
        &self.poller
    }

    fn begin(&mut self, op: Op, token: Token) {
        match op {
            Op::Nop => self.done.push_back(Completion::last(token, 0)),
            // Another core may take a connection from a shared listener between the event and the call.
            Op::Accept(socket) => match rustix::io::ioctl_fionbio(borrow(socket), true) {
                Ok(()) => self.watch(socket, |watch| watch.input = Some((Input::Accept, token))),
                Err(errno) => self.fail(token, errno),
            },
            Op::Receive { socket, is_timed, is_rationed } => {
                self.watch(socket, |watch| {
                    watch.input = Some((Input::Receive { is_timed, is_rationed }, token))
                });
            }
            Op::Send { socket, from, len } => {
                let mut send = Unsent { token, from, len, sent: 0 };
                match send.advance(socket) {
                    Some(completion) => self.done.push_back(completion),
                    None => self.watch(socket, |watch| watch.send = Some(send)),
                }
            }
            Op::Cancel { socket, target } => {
                let watch = self.watches.get_mut(&socket);
                if watch.and_then(|watch| watch.input.take_if(|(_, token)| *token == target)).is_some() {
                    self.fail(target, Errno::CANCELED);
                    self.register(socket);
                }
            }
            Op::Close(socket) => {
                assert!(!self.watches.contains_key(&socket), "a socket was closed during an operation");
                // SAFETY: the operation owns the descriptor.
                let returned = unsafe { libc::close(socket) };
                self.done.push_back(Completion::last(token, result_of(returned as isize)));
            }
            Op::Poll { fd, for_writing } => {
                let events = if for_writing { EventFlags::OUT } else { EventFlags::IN };
                self.watch(fd, |watch| watch.polls.push((events, token)));
            }
            Op::Bell(bell) => match epoll::add(&self.poller, borrow(bell), EventData::new_u64(BELL), EDGES) {
                Ok(()) => self.bell = Some(token),
                Err(errno) => self.fail(token, errno),
            },
            // SAFETY: promised by the caller of `push`.
            Op::File(call, lane) => unsafe { self.disk.push(call, lane, token) },
        }
    }

    fn fail(&mut self, token: Token, errno: Errno) {
        self.done.push_back(Completion::last(token, -errno.raw_os_error()));
    }

    fn watch(&mut self, fd: RawFd, add: impl FnOnce(&mut Watch)) {
        add(self.watches.entry(fd).or_default());
        self.register(fd);
    }

    /// Tells epoll which events the operations of `fd` wait for. If it refuses, they fail.
    fn register(&mut self, fd: RawFd) {
        let watch = self.watches.get_mut(&fd).expect("the caller has changed its watch");
        let (interest, key) = (watch.interest(), EventData::new_u64(fd.unsigned_abs().into()));
        let changed = match (std::mem::replace(&mut watch.registered, interest), interest) {
            (before, now) if before == now => Ok(()),
            (_, None) => epoll::delete(&self.poller, borrow(fd)),
            (None, Some(events)) => epoll::add(&self.poller, borrow(fd), key, events),
            (Some(_), Some(events)) => epoll::modify(&self.poller, borrow(fd), key, events),
        };
        if let Err(errno) = changed {
            let _ = epoll::delete(&self.poller, borrow(fd));
            let tokens = self.watches.remove(&fd).into_iter().flat_map(Watch::tokens);
            tokens.for_each(|token| self.fail(token, errno));
        } else if interest.is_none() {
            self.watches.remove(&fd);
        }
    }

    /// Serves the descriptors that are ready. If `may_sleep`, first waits until one is.
    fn poll(&mut self, may_sleep: bool) -> io::Result<()> {
        if self.buffers.free_count() == 0 && self.done.iter().any(|done| done.buffer().is_some()) {
            // The next turn returns the buffers.
            return Ok(());
        }
        // epoll reports descriptors in rotation. Taking no more than can be served keeps that fair.
        let room = self.buffers.free_count().clamp(1, EVENTS_MAX);
        let (events, timeout_ms) = (self.events[..room].as_mut_ptr(), if may_sleep { -1 } else { 0 });
        // rustix would call `epoll_pwait2`, because the load generator enables that for the whole workspace.
        // SAFETY: `Event` has the layout of `epoll_event`, and the slice has `room` of them.
        let count =
            unsafe { libc::epoll_wait(self.poller.as_raw_fd(), events.cast(), room as i32, timeout_ms) };
        let count = match usize::try_from(count).map_err(|_| io::Error::last_os_error()) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
            count => count?,
        };
        for index in 0..count {
            let Event { flags, data } = self.events[index];
            match data.u64() {
                DISK => self.disk.take_finished(&mut self.done),
                TIMER => self.timer_due = None,
                BELL => self.done.extend(self.bell.map(|token| Completion::partial(token, 0))),
                fd => self.serve(
                    RawFd::try_from(fd).expect("other keys are descriptors"),
                    flags,
                    count - index - 1,
                ),
            }
        }
        Ok(())
    }

    /// Advances the operations of `fd`, and leaves `reserved` buffers to other descriptors.
    fn serve(&mut self, fd: RawFd, ready: EventFlags, reserved: usize) {
        let Self { watches, done, buffers, .. } = self;
        let Some(watch) = watches.get_mut(&fd) else { return };
        let is_ready = |events: EventFlags| ready.intersects(events | FAILURES);
        let mut has_changed = false;
        if let Some((input, token)) = watch.input.filter(|_| is_ready(EventFlags::IN)) {
            for _ in 0..REPEATS_MAX {
                let completion = match input {
                    Input::Accept => accept(fd, token),
                    Input::Receive { is_timed, .. } => {
                        buffers.fill(token, |into| buffers::receive(fd, into, is_timed))
                    }
                };
                let Some(completion) = completion else { break };
                done.push_back(completion);
                if !completion.more() {
                    (watch.input, has_changed) = (None, true);
                    break;
                }
                let may_read_on = buffers.is_filled(completion)
                    && buffers.free_count() > reserved
                    && !matches!(input, Input::Receive { is_rationed: true, .. });
                if completion.buffer().is_some() && !may_read_on {
                    break;
                }
            }
        }
        if is_ready(EventFlags::OUT)
            && let Some(completion) = watch.send.as_mut().and_then(|send| send.advance(fd))
        {
            done.push_back(completion);
            (watch.send, has_changed) = (None, true);
        }
        for (_, token) in watch.polls.extract_if(.., |&mut (events, _)| is_ready(events)) {
            done.push_back(Completion::last(token, ready.bits().cast_signed()));
            has_changed = true;
        }
        if has_changed {
            self.register(fd);
        }
    }

    /// Makes sure that the timer expires no later than `due`. Returns false if that time has come.
    fn arm_timer(&mut self, due: Instant) -> io::Result<bool> {
        let left = due.saturating_duration_since(Instant::now());
        // Most sleeps end early, and the next deadline is later. An early expiry then costs less than a
        // system call before every sleep.
        if !left.is_zero() && self.timer_due.is_none_or(|armed| due < armed) {
            let it_value = Timespec::try_from(left).expect("a wait lasts an hour at most");
            let once = Itimerspec { it_interval: ZERO, it_value };
            rustix::time::timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
            self.timer_due = Some(due);
        }
        Ok(!left.is_zero())
    }
}

impl Backend for Epoll {
    fn provide(&mut self, slab: &mut Slab) -> io::Result<()> {
        self.buffers.provide(slab);
        Ok(())
    }

    fn lend(&mut self, slab: &mut Slab, buffer: u16) {
        self.buffers.lend(slab, buffer);
    }

    // SAFETY: the memory is used only until the completion is queued.
    unsafe fn push(&mut self, op: Op, token: Token) {
        self.queued.push((op, token));
    }

    fn has_queued(&mut self) -> bool {
        !self.queued.is_empty()
    }

    fn submit(&mut self) {
        let mut queued = std::mem::take(&mut self.queued);
        for (op, token) in queued.drain(..) {
            self.begin(op, token);
        }
        self.queued = queued;
    }

    fn enter(&mut self, wait: Wait) -> io::Result<()> {
        self.submit();
        let due = deadline(wait);
        loop {
            let may_sleep = wait != Wait::No
                && self.done.is_empty()
                && due.map_or(Ok(true), |due| self.arm_timer(due))?;
            self.poll(may_sleep)?;
            if !may_sleep || !self.done.is_empty() {
                return Ok(());
            }
        }
    }

    fn is_ready(&mut self) -> bool {
        // The next enter reports an error.
        !self.done.is_empty() || self.poll(false).is_err() || !self.done.is_empty()
    }

    fn next(&mut self) -> Option<Completion> {
        if self.done.is_empty() {
            // A disk thread may have finished while the core yielded its CPU.
            self.disk.take_finished(&mut self.done);
        }
        self.done.pop_front()
    }
}

/// When a wait that begins now ends, if it has a timeout.
pub fn deadline(wait: Wait) -> Option<Instant> {
    let Wait::Nanos(nanos) = wait else { return None };
    Some(Instant::now() + Duration::from_nanos(nanos.min(WAIT_NANOS_MAX)))
}

/// Accepts a connection, if one is waiting.
fn accept(listener: RawFd, token: Token) -> Option<Completion> {
    // SAFETY: no address is asked for, so the kernel writes no memory.
    let returned =
        unsafe { libc::accept4(listener, std::ptr::null_mut(), std::ptr::null_mut(), libc::SOCK_CLOEXEC) };
    match result_of(returned as isize) {
        socket @ 0.. => Some(Completion::partial(token, socket)),
        error if -error == libc::EAGAIN => None,
        error => Some(Completion::last(token, error)),
    }
}

const fn borrow<'a>(fd: RawFd) -> BorrowedFd<'a> {
    // SAFETY: a descriptor stays open until its last completion was taken, and is borrowed only before.
    unsafe { BorrowedFd::borrow_raw(fd) }
}
