//! The io_uring back end: submissions, completions, and the buffers that the kernel picks from when bytes arrive.
#![expect(unsafe_code, reason = "the kernel reads and writes memory that submissions point to")]

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU16, AtomicU32, AtomicU64, Ordering};

use io_uring::types::{self, BufRingEntry, Fd};
use io_uring::{IoUring, opcode, squeue};
use pinion_io::disk::{AlignedBuf, Fixed};
use pinion_io::mapping::page_bytes;

use super::super::{RingError, Token, TokenKind};
use super::Backend;
use super::op::{Completion, FileCall, Op, WAIT_NANOS_MAX, Wait};
use crate::receive_time::{self, CONTROL_BYTES};
use crate::slab::Slab;

/// Submissions that wait for the next enter, at most; more are submitted in between.
const SUBMISSIONS: u32 = 1024;
/// Completions that the kernel keeps without overflowing into its slow list.
const COMPLETIONS: u32 = 8192;
/// The numbers of registered buffers, by [`Purpose`]: reads leave the log its own.
const REGISTERED: [Range<u16>; 2] = [0..16, 16..80];
/// A submission that the kernel refuses is tried so often, with this pause in nanoseconds, before the core gives up.
const REFUSALS_MAX: u32 = 10_000;
/// See [`REFUSALS_MAX`].
const REFUSAL_NANOS: u64 = 1_000_000;
/// Linux from 6.13 on finishes so many operations in a call, and leaves the others to the next one. Requests of fifty clients that
/// came together would take three turns, and the first twenty a flush of their own.
const FINISHED_PER_CALL: usize = 20;
/// An enter makes so many calls at most, which keeps its turn short.
const CALLS_MAX: usize = 4;
/// The group number of the receive buffers.
const RECEIVE_GROUP: u16 = 0;
/// Kernel workers per core, of either kind.
const WORKERS_MAX: u32 = 4;

const ENTER_GETEVENTS: u32 = 1;
const ENTER_EXT_ARG: u32 = 1 << 3;

/// The message header of a timed receive. It asks for control data, and for no address.
const TIMED_LAYOUT: &libc::msghdr = &{
    // SAFETY: the header consists of integers and pointers, for which zero is valid.
    let mut layout: libc::msghdr = unsafe { std::mem::zeroed() };
    layout.msg_controllen = CONTROL_BYTES as _;
    layout
};
/// Where the kernel stores the counters of all bells. It is never read.
static BELL_COUNTER: AtomicU64 = AtomicU64::new(0);

/// What a buffer is registered for.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Log,
    /// It spares a read of 4 KiB 0.7 of its 25 us.
    Reads,
}

/// The kernel's `struct io_uring_getevents_arg`.
#[repr(C)]
#[derive(Default)]
struct EnterArgument {
    sigmask: u64,
    sigmask_sz: u32,
    min_wait_usec: u32,
    timespec: u64,
}

/// The ring of one core, used by one thread.
pub struct Uring {
    uring: IoUring,
    buffers: Option<BufferRing>,
    /// No other ring of the process has it.
    number: u32,
    /// What is left of [`REGISTERED`].
    unregistered: [Range<u16>; 2],
    /// Completions taken while a submission had to wait.
    stashed: VecDeque<Completion>,
}

/// Sets a ring up with everything that the host relies on.
pub fn set_up() -> Result<IoUring, RingError> {
    let uring = IoUring::builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_coop_taskrun()
        .setup_taskrun_flag()
        .setup_submit_all()
        .setup_cqsize(COMPLETIONS)
        .build(SUBMISSIONS)
        .map_err(RingError::from_setup)?;
    if !uring.params().is_feature_ext_arg() || !uring.params().is_feature_nodrop() {
        return Err(RingError::TooOld);
    }
    Ok(uring)
}

impl Uring {
    /// A ring without receive buffers. It belongs to the calling thread.
    pub fn new(worker_cpus: &[usize]) -> Result<Self, RingError> {
        static RINGS: AtomicU32 = AtomicU32::new(0);
        let uring = set_up()?;
        let has_table = uring.submitter().register_buffers_sparse(REGISTERED[1].end.into()).is_ok();
        let unregistered = if has_table { REGISTERED } else { Default::default() };
        let number = RINGS.fetch_add(1, Ordering::Relaxed);
        let ring = Self { uring, buffers: None, number, unregistered, stashed: VecDeque::new() };
        // Where workers run is a matter of speed: a kernel that cannot be told is served as well.
        let _ = ring.confine_workers(worker_cpus, WORKERS_MAX);
        Ok(ring)
    }

    /// The descriptor of the ring, to which siblings send wake-ups.
    pub fn fd(&self) -> RawFd {
        self.uring.as_raw_fd()
    }

    /// Keeps the kernel's own workers on `cpus` and at most `workers_max` of either kind.
    fn confine_workers(&self, cpus: &[usize], workers_max: u32) -> io::Result<()> {
        // SAFETY: a set of CPUs is plain data; all zeros is the empty set.
        let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
        for &cpu in cpus {
            // SAFETY: writes one bit inside `set`; the macro ignores numbers beyond it.
            unsafe { libc::CPU_SET(cpu, &mut set) };
        }
        if !cpus.is_empty() {
            self.uring.submitter().register_iowq_aff(&set)?;
        }
        self.uring.submitter().register_iowq_max_workers(&mut [workers_max, workers_max])
    }

    /// Registers the memory of `buf` with the kernel, for good, and tells the buffer its number. One that finds no room, or no
    /// memory that may be locked, is used as it is.
    pub fn register_buffer(&mut self, buf: &mut AlignedBuf, purpose: Purpose) {
        let unregistered = &mut self.unregistered[purpose as usize];
        let Some(index) = unregistered.next() else { return };
        let vector = libc::iovec { iov_base: buf.as_mut_ptr().cast(), iov_len: buf.capacity() };
        // SAFETY: the kernel pins the pages behind the address: they stay its own even if the buffer is freed, and
        // nothing but the buffer that carries the number ever uses them through the ring.
        match unsafe { self.uring.submitter().register_buffers_update(index.into(), &[vector], None) } {
            Ok(()) => buf.set_fixed(Fixed::At { ring: self.number, index }),
            Err(_) => *unregistered = Range::default(),
        }
    }

    /// The number of a buffer, if it is registered here.
    pub const fn index_of(&self, buf: &AlignedBuf) -> Option<u16> {
        match buf.fixed() {
            Fixed::At { ring, index } if ring == self.number => Some(index),
            _ => None,
        }
    }

    /// Wakes the core whose ring this is, if it still is one.
    pub fn wake(&mut self, sibling: RawFd) {
        let token = Token::plain(TokenKind::Ignored);
        let entry = opcode::MsgRingData::new(Fd(sibling), 0, token.bits(), None).build();
        // SAFETY: the entry points to no memory.
        unsafe { self.push_entry(&entry.flags(squeue::Flags::SKIP_SUCCESS), token) };
    }

    /// Queues a submission; submits what is queued when there is no room.
    ///
    /// # Safety
    /// Everything the entry points to stays valid until its completion (its last one, of several) was taken.
    unsafe fn push_entry(&mut self, entry: &squeue::Entry, token: Token) {
        let entry = entry.clone().user_data(token.bits());
        for _ in 0..REFUSALS_MAX {
            // SAFETY: promised by the caller.
            if unsafe { self.uring.submission().push(&entry) }.is_ok() {
                return;
            }
            match self.uring.submit() {
                Ok(_) => {}
                // The kernel has no room for completions, or no memory: taking some makes room, and a moment may help.
                Err(error) if is_transient(&error) => {
                    self.stash_completions();
                    if let Err(error) = self.enter(Wait::Nanos(REFUSAL_NANOS)) {
                        panic!("the ring of this core cannot be entered: {error}");
                    }
                    self.stash_completions();
                }
                Err(error) => panic!("the ring of this core refuses submissions: {error}"),
            }
        }
        panic!(
            "the kernel has taken no submission for {REFUSALS_MAX} ms: it is out of memory, or its io_uring is stuck"
        );
    }

    /// Takes the completions that are there, for [`Backend::next`] to answer first: their slots are free then.
    fn stash_completions(&mut self) {
        while let Some(entry) = self.uring.completion().next() {
            let token = Token::from_bits(entry.user_data());
            self.stashed.push_back(Completion { token, result: entry.result(), flags: entry.flags() });
        }
    }

    fn enter_once(&mut self, wait: Wait) -> io::Result<()> {
        // What was stashed is answered at once.
        let wait = if self.stashed.is_empty() { wait } else { Wait::No };
        let submissions = u32::try_from(self.uring.submission().len()).expect("the queue is small");
        // The kernel adds its own clock: what would overflow with it would be over at once, again and again.
        let nanos = if let Wait::Nanos(nanos) = wait { nanos.min(WAIT_NANOS_MAX) } else { 0 };
        let time = [nanos / 1_000_000_000, nanos % 1_000_000_000];
        let argument = EnterArgument { timespec: (&raw const time) as u64, ..EnterArgument::default() };
        let argument = matches!(wait, Wait::Nanos(_)).then_some(&argument);
        let want = u32::from(wait != Wait::No);
        let flags = ENTER_GETEVENTS | argument.map_or(0, |_| ENTER_EXT_ARG);
        // SAFETY: the argument and the time it points to live until the call returns; what submissions point to is
        // promised by the callers of `push`.
        let entered = unsafe { self.uring.submitter().enter(submissions, want, flags, argument) };
        match entered {
            Ok(_) => Ok(()),
            Err(error) if error.raw_os_error() == Some(libc::ETIME) || is_transient(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl Backend for Uring {
    fn provide(&mut self, slab: &mut Slab) -> io::Result<()> {
        assert!(self.buffers.is_none(), "one slab per ring");
        let entries = u16::try_from(slab.buffers()).expect("a slab counts its buffers in 16 bits");
        let mut ring = BufferRing::new(entries, page_bytes());
        let address = ring.entries.as_ptr() as u64;
        // SAFETY: the ring's memory is page-aligned, has `entries` entries, and lives as long as `self.uring` (it is
        // leaked when dropped with the ring alive in the kernel, see `Drop`).
        let registered = unsafe {
            self.uring.submitter().register_buf_ring_with_flags(address, entries, RECEIVE_GROUP, 0)
        };
        // A kernel that has set this ring up knows buffer rings, so EINVAL does not mean that it is too old.
        registered.map_err(|error| match error.raw_os_error() {
            Some(libc::EINVAL) => {
                io::Error::other(format!("the kernel refused the receive buffers: {error}"))
            }
            _ => error,
        })?;
        for buffer in 0..entries {
            ring.add(slab, buffer);
        }
        ring.publish();
        self.buffers = Some(ring);
        Ok(())
    }

    fn lend(&mut self, slab: &mut Slab, buffer: u16) {
        self.buffers.as_mut().expect("buffers were provided before one came").add(slab, buffer);
    }

    fn publish_buffers(&mut self) {
        if let Some(buffers) = &mut self.buffers {
            buffers.publish();
        }
    }

    // SAFETY: the kernel uses the memory only until it posts the completion.
    #[inline(always)]
    unsafe fn push(&mut self, op: Op, token: Token) {
        // SAFETY: promised by the caller. The other memory that entries point to is static.
        unsafe { self.push_entry(&entry_of(op), token) };
    }

    fn submit(&mut self) {
        // What the kernel does not take now is left to the next enter, which tells why.
        let _ = self.uring.submit();
    }

    fn enter(&mut self, mut wait: Wait) -> io::Result<()> {
        for _ in 0..CALLS_MAX {
            let before = self.uring.completion().len();
            self.enter_once(wait)?;
            let has_stopped = self.uring.completion().len() >= before + FINISHED_PER_CALL;
            if !(has_stopped && self.uring.submission().taskrun()) {
                break;
            }
            wait = Wait::No;
        }
        Ok(())
    }

    fn is_ready(&mut self) -> bool {
        !self.stashed.is_empty() || !self.uring.completion().is_empty() || self.uring.submission().taskrun()
    }

    fn has_queued(&mut self) -> bool {
        !self.uring.submission().is_empty()
    }

    fn next(&mut self) -> Option<Completion> {
        if let Some(completion) = self.stashed.pop_front() {
            return Some(completion);
        }
        let entry = self.uring.completion().next()?;
        let token = Token::from_bits(entry.user_data());
        Some(Completion { token, result: entry.result(), flags: entry.flags() })
    }

    fn arrival(&self, buffer: &[u8]) -> Option<u64> {
        receive_time::parse(types::RecvMsgOut::parse(buffer, TIMED_LAYOUT).ok()?.control_data())
    }
}

/// Inlined, so that a caller with a known operation builds its entry without a branch.
#[inline(always)]
fn entry_of(op: Op) -> squeue::Entry {
    match op {
        Op::Nop => opcode::Nop::new().build(),
        Op::Accept(socket) => opcode::AcceptMulti::new(Fd(socket)).flags(libc::SOCK_CLOEXEC).build(),
        Op::Receive { socket, is_rationed: true, .. } => {
            let receive = opcode::Recv::new(Fd(socket), std::ptr::null_mut(), 0).buf_group(RECEIVE_GROUP);
            receive.build().flags(squeue::Flags::BUFFER_SELECT)
        }
        Op::Receive { socket, is_timed: false, .. } => {
            opcode::RecvMulti::new(Fd(socket), RECEIVE_GROUP).build()
        }
        Op::Receive { socket, is_timed: true, .. } => {
            opcode::RecvMsgMulti::new(Fd(socket), TIMED_LAYOUT, RECEIVE_GROUP).build()
        }
        Op::Send { socket, from, len } => {
            opcode::Send::new(Fd(socket), from, len).flags(libc::MSG_NOSIGNAL | libc::MSG_WAITALL).build()
        }
        Op::Cancel { target, .. } => {
            opcode::AsyncCancel::new(target.bits()).build().flags(squeue::Flags::SKIP_SUCCESS)
        }
        Op::Close(socket) => opcode::Close::new(Fd(socket)).build(),
        Op::Poll { fd, for_writing } => {
            let events = if for_writing { libc::POLLOUT } else { libc::POLLIN };
            opcode::PollAdd::new(Fd(fd), events.cast_unsigned().into()).build()
        }
        Op::Bell(bell) => opcode::Read::new(Fd(bell), BELL_COUNTER.as_ptr().cast(), 8).build(),
        Op::File(call, _) => file_entry_of(call),
    }
}

fn file_entry_of(call: FileCall) -> squeue::Entry {
    match call {
        FileCall::Open { dir, path, flags, mode } => {
            opcode::OpenAt::new(Fd(dir), path).flags(flags).mode(mode).build()
        }
        FileCall::Close(file) => opcode::Close::new(Fd(file)).build(),
        FileCall::Read { file, into, len, offset, fixed } => match fixed {
            Some(index) => opcode::ReadFixed::new(Fd(file), into, len, index).offset(offset).build(),
            None => opcode::Read::new(Fd(file), into, len).offset(offset).build(),
        },
        FileCall::Write { file, from, len, offset, fixed, is_durable } => {
            let flags = if is_durable { libc::RWF_DSYNC } else { 0 };
            match fixed {
                Some(index) => {
                    opcode::WriteFixed::new(Fd(file), from, len, index).offset(offset).rw_flags(flags).build()
                }
                None => opcode::Write::new(Fd(file), from, len).offset(offset).rw_flags(flags).build(),
            }
        }
        FileCall::Allocate { file, bytes } => opcode::Fallocate::new(Fd(file), bytes).build(),
        FileCall::SyncData(file) => opcode::Fsync::new(Fd(file)).flags(types::FsyncFlags::DATASYNC).build(),
        FileCall::SyncAll(file) => opcode::Fsync::new(Fd(file)).build(),
        FileCall::Rename { dir, from, to } => opcode::RenameAt::new(Fd(dir), from, Fd(dir), to).build(),
        FileCall::Link { dir, from, to } => opcode::LinkAt::new(Fd(dir), from, Fd(dir), to).build(),
        FileCall::Symlink { dir, target, path } => opcode::SymlinkAt::new(Fd(dir), target, path).build(),
        FileCall::Unlink { dir, path, flags } => opcode::UnlinkAt::new(Fd(dir), path).flags(flags).build(),
        FileCall::MakeDir { dir, path, mode } => opcode::MkDirAt::new(Fd(dir), path).mode(mode).build(),
    }
}

/// Errors of an enter that go away by themselves: the next turn tries again.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY))
}

/// The ring of buffers lent to the kernel.
struct BufferRing {
    entries: NonNull<BufRingEntry>,
    layout: Layout,
    count: u16,
    tail: u16,
}

impl BufferRing {
    /// The kernel requires the ring to start at a page boundary, and pins whole pages.
    fn new(count: u16, page_bytes: usize) -> Self {
        assert!(count.is_power_of_two(), "{count} receive buffers: their ring counts in a power of two");
        let layout = Layout::from_size_align(usize::from(count) * size_of::<BufRingEntry>(), page_bytes);
        let layout = layout.expect("a page size is a power of two").pad_to_align();
        // SAFETY: the size is above zero.
        let raw = unsafe { alloc_zeroed(layout) };
        let Some(entries) = NonNull::new(raw.cast()) else { handle_alloc_error(layout) };
        Self { entries, layout, count, tail: 0 }
    }

    fn add(&mut self, slab: &mut Slab, buffer: u16) {
        let len = u32::try_from(slab.buffer_bytes()).expect("a receive buffer is small");
        let address = slab.lend(buffer) as u64;
        let index = usize::from(self.tail & (self.count - 1));
        // SAFETY: the index lies inside the ring; the kernel reads entries below the published tail alone, and every
        // buffer is lent once, so that the entry at `tail` is not one of those.
        let entry = unsafe { &mut *self.entries.as_ptr().add(index) };
        entry.set_addr(address);
        entry.set_len(len);
        entry.set_bid(buffer);
        self.tail = self.tail.wrapping_add(1);
    }

    fn publish(&mut self) {
        // SAFETY: the ring's first entry holds the tail; the kernel reads it with acquire.
        let tail = unsafe { &*BufRingEntry::tail(self.entries.as_ptr()).cast::<AtomicU16>() };
        tail.store(self.tail, Ordering::Release);
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        if let Some(buffers) = self.buffers.take()
            && self.uring.submitter().unregister_buf_ring(RECEIVE_GROUP).is_ok()
        {
            // SAFETY: allocated with the same layout; the kernel has just given it up.
            unsafe { dealloc(buffers.entries.as_ptr().cast(), buffers.layout) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buffer_ring_is_aligned_to_the_page_size() {
        for page_bytes in [4 << 10, 16 << 10, 64 << 10] {
            let ring = BufferRing::new(64, page_bytes);
            assert_eq!((ring.entries.addr().get() % page_bytes, ring.layout.size()), (0, page_bytes));
            // SAFETY: allocated with this layout, and never given to the kernel.
            unsafe { dealloc(ring.entries.as_ptr().cast(), ring.layout) };
        }
    }
}
