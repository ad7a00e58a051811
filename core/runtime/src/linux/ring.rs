//! The completion interface under the host: a queue of operations, and a queue of their results.
//!
//! Connections, TLS, listeners and disk operations are written once against [`Ring`]. A [`Backend`] carries
//! the operations out: [`uring`], [`epoll`] with [disk threads](disk_threads), or `glommio`.
//!
//! | invariant | enforced by |
//! |---|---|
//! | an operation starts no earlier than the next `submit` or `enter`, unless the queue is full | back end |
//! | every operation except `Cancel` ends with exactly one completion without [`Completion::more`] | back end |
//! | a file call completes only after its system call has returned, and with its result unchanged | back end |
//! | a socket has at most one `Accept` or `Receive`, and one `Send`, at a time | caller |
//! | a descriptor stays open, and memory valid, until the last completion of the operation that names it | caller |
#![expect(unsafe_code, reason = "operations point to memory that a back end reads and writes later")]

mod buffers;
mod choice;
mod disk_threads;
mod epoll;
#[cfg(feature = "glommio")]
mod glommio;
mod op;
mod probe;
mod uring;

#[cfg(test)]
mod tests;

use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

pub use choice::{Choice, choose_backend};
pub use op::{Completion, FileCall, Lane, Op, TIMED_HEADER_BYTES, Wait};
use pinion_io::disk::AlignedBuf;
pub use probe::missing_operations;
pub use uring::Purpose;

use pinion_config::IoBackend;

use super::{RingError, Token, TokenKind};
use crate::slab::Slab;

/// What a back end implements. [`Ring`] documents the methods.
trait Backend {
    fn provide(&mut self, slab: &mut Slab) -> io::Result<()>;
    fn lend(&mut self, slab: &mut Slab, buffer: u16);
    fn publish_buffers(&mut self) {}
    /// # Safety
    /// As for [`Ring::push`].
    unsafe fn push(&mut self, op: Op, token: Token);
    fn has_queued(&mut self) -> bool;
    fn submit(&mut self);
    fn enter(&mut self, wait: Wait) -> io::Result<()>;
    fn is_ready(&mut self) -> bool;
    fn next(&mut self) -> Option<Completion>;
    fn arrival(&self, buffer: &[u8]) -> Option<u64> {
        buffers::arrival(buffer)
    }
}

/// The queues of one core. They belong to the thread that created them.
pub struct Ring(Kind);

/// An enum instead of a trait object, so that calls to io_uring are inlined.
#[expect(clippy::large_enum_variant, reason = "a core has one, and the default needs no indirection")]
enum Kind {
    Uring(uring::Uring),
    Epoll(Box<epoll::Epoll>),
    #[cfg(feature = "glommio")]
    Glommio(Box<glommio::Glommio>),
}

macro_rules! dispatch {
    ($kind:expr, $backend:ident => $call:expr) => {
        match $kind {
            Kind::Uring($backend) => $call,
            Kind::Epoll($backend) => $call,
            #[cfg(feature = "glommio")]
            Kind::Glommio($backend) => $call,
        }
    };
}

impl Ring {
    /// Queues without receive buffers. Blocking disk work runs on `worker_cpus`, if there are any.
    pub fn new(backend: IoBackend, worker_cpus: &[usize]) -> Result<Self, RingError> {
        Ok(Self(match backend {
            IoBackend::Auto => return Self::new(choose_backend(backend)?.backend, worker_cpus),
            IoBackend::IoUring => Kind::Uring(uring::Uring::new(worker_cpus)?),
            IoBackend::Epoll => Kind::Epoll(Box::new(epoll::Epoll::new(worker_cpus)?)),
            #[cfg(feature = "glommio")]
            IoBackend::Glommio => Kind::Glommio(Box::new(glommio::Glommio::new(worker_cpus)?)),
            #[cfg(not(feature = "glommio"))]
            IoBackend::Glommio => return Err(RingError::GlommioNotBuilt),
        }))
    }

    /// Lends all buffers of `slab` to receive into.
    pub fn provide(&mut self, slab: &mut Slab) -> io::Result<()> {
        dispatch!(&mut self.0, backend => backend.provide(slab))
    }

    /// Lends a buffer again. It is used from the next [`Ring::publish_buffers`] at the latest.
    #[inline]
    pub fn lend(&mut self, slab: &mut Slab, buffer: u16) {
        dispatch!(&mut self.0, backend => backend.lend(slab, buffer));
    }

    /// Makes the lent buffers available.
    #[inline]
    pub fn publish_buffers(&mut self) {
        dispatch!(&mut self.0, backend => backend.publish_buffers());
    }

    /// Queues an operation.
    ///
    /// # Safety
    /// The memory that `op` points to stays valid, and untouched if it is written, until the completion
    /// was taken. If the ring is dropped before that, the memory must be leaked.
    #[inline(always)]
    pub unsafe fn push(&mut self, op: Op, token: Token) {
        // SAFETY: promised by the caller.
        dispatch!(&mut self.0, backend => unsafe { backend.push(op, token) });
    }

    /// Queues an operation that points to no memory.
    #[inline(always)]
    pub fn start(&mut self, op: Op, token: Token) {
        assert!(!matches!(op, Op::Send { .. } | Op::File(..)), "this operation may point to memory");
        // SAFETY: there is nothing that would have to stay valid.
        unsafe { self.push(op, token) };
    }

    /// Ends the `Accept` or `Receive` of `socket` that carries `token`, if it is still running.
    pub fn cancel(&mut self, socket: RawFd, token: Token) {
        self.start(Op::Cancel { socket, target: token }, Token::plain(TokenKind::Ignored));
    }

    /// Whether operations are queued that have not started.
    #[inline]
    pub fn has_queued(&mut self) -> bool {
        dispatch!(&mut self.0, backend => backend.has_queued())
    }

    /// Starts the queued disk operations, and possibly the others.
    pub fn submit(&mut self) {
        dispatch!(&mut self.0, backend => backend.submit());
    }

    /// Starts what is queued, collects completions, and waits as asked.
    #[inline]
    pub fn enter(&mut self, wait: Wait) -> io::Result<()> {
        dispatch!(&mut self.0, backend => backend.enter(wait))
    }

    /// Whether an enter would find a completion. Only io_uring answers without a system call.
    #[inline]
    pub fn is_ready(&mut self) -> bool {
        dispatch!(&mut self.0, backend => backend.is_ready())
    }

    /// The next completion.
    #[inline]
    pub fn next(&mut self) -> Option<Completion> {
        dispatch!(&mut self.0, backend => backend.next())
    }

    /// When the bytes of a timed receive arrived, in nanoseconds since 1970. Packets that arrived before
    /// the timestamps were turned on have no time.
    pub fn arrival(&self, buffer: &[u8]) -> Option<u64> {
        dispatch!(&self.0, backend => backend.arrival(buffer))
    }

    /// The descriptor through which [`Ring::wake`] reaches this ring. Only io_uring has one.
    pub fn fd(&self) -> Option<RawFd> {
        if let Kind::Uring(uring) = &self.0 { Some(uring.fd()) } else { None }
    }

    /// Queues a wake-up for the ring with the descriptor `sibling`. Returns false if the back end cannot.
    pub fn wake(&mut self, sibling: RawFd) -> bool {
        let Kind::Uring(uring) = &mut self.0 else { return false };
        uring.wake(sibling);
        true
    }

    /// Registers the memory of `buf` with the kernel, if the back end can.
    pub fn register_buffer(&mut self, buf: &mut AlignedBuf, purpose: Purpose) {
        if let Kind::Uring(uring) = &mut self.0 {
            uring.register_buffer(buf, purpose);
        }
    }

    /// The number of a buffer, if it is registered here.
    pub const fn index_of(&self, buf: &AlignedBuf) -> Option<u16> {
        if let Kind::Uring(uring) = &self.0 { uring.index_of(buf) } else { None }
    }

    /// Queues on the back end that the tests are run for.
    #[cfg(test)]
    pub fn for_tests() -> Self {
        Self::new(super::HostOptions::default().backend, &[]).expect("this machine supports the back end")
    }
}

/// Owns a descriptor that a completion has handed out.
pub fn take_descriptor(descriptor: i32) -> OwnedFd {
    assert!(descriptor >= 0, "{descriptor} is an error, not a descriptor");
    // SAFETY: the kernel made it for the completion that carried it, and a completion is taken once.
    unsafe { OwnedFd::from_raw_fd(descriptor) }
}
