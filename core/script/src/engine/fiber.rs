//! Runs blocking code on a native stack of its own, as a future.
//!
//! | invariant | how it holds |
//! |---|---|
//! | the stack runs only while its future is polled or dropped | nothing else has the coroutine |
//! | the stack is never unwound, because it has C frames | a dropped future resumes it with a halt |
//! | the host has one user at a time | [`Shared::with_host`] takes the pointer while it uses it |
#![expect(unsafe_code, reason = "the stack borrows from the future that runs it")]

use std::cell::Cell;
use std::pin::Pin;
use std::ptr::NonNull;
use std::task::{Context, Poll, Waker};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use super::stack::Done;
use super::state::Shared;
use super::{Halt, Host, Stopped};

/// What the stack of a run borrows. Each pointer is set only while its target is borrowed.
#[derive(Default)]
pub(super) struct Borrowed {
    host: Cell<Option<NonNull<dyn Host>>>,
    yielder: Cell<Option<NonNull<Yielder<(), ()>>>>,
    /// The waker of the current poll.
    waker: Cell<Option<NonNull<Waker>>>,
}

/// The stack of a running script, as its [`Host`] sees it.
#[derive(Clone, Copy)]
pub struct Fiber<'a>(&'a Shared);

impl Fiber<'_> {
    /// Waits for a future, and suspends the script meanwhile. Fails if the run is dropped.
    #[inline]
    pub fn block_on<F: Future + ?Sized>(self, mut future: Pin<&mut F>) -> Result<F::Output, Halt> {
        let Borrowed { yielder, waker, .. } = &self.0.borrowed;
        while let (Some(yielder), Some(waker)) = (yielder.get(), waker.get()) {
            // SAFETY: the pointer is set only during a poll of the run, and this call ends within that poll.
            let polled = future.as_mut().poll(&mut Context::from_waker(unsafe { waker.as_ref() }));
            if let Poll::Ready(output) = polled {
                return Ok(output);
            }
            // SAFETY: the yielder lives on this stack until the work ends. Only that work can get a `Fiber`.
            unsafe { yielder.as_ref() }.suspend(());
        }
        Err(Halt::Cancelled)
    }

    /// The steps that the script has taken, and the memory of its state.
    pub fn usage(self) -> (u64, usize) {
        (self.0.meter.steps(), self.0.meter.used_bytes())
    }
}

impl Shared {
    /// Calls the host, unless the script is halted or its state is still being filled.
    #[inline]
    pub fn with_host(&self, ask: impl FnOnce(&mut dyn Host, Fiber<'_>) -> Result<(), Stopped>) -> Done {
        self.check_halt()?;
        let Some(mut host) = self.borrowed.host.take() else { return Ok(()) };
        // SAFETY: `run` borrows the host exclusively while the pointer is set, and the pointer was just taken.
        if ask(unsafe { host.as_mut() }, Fiber(self)).is_err() {
            self.meter.stop(Halt::Cancelled);
        }
        self.borrowed.host.set(Some(host));
        self.check_halt()
    }
}

/// Runs `work` on `stack`. Meanwhile the functions of the state of `shared` can call `host`.
pub(super) fn run<'a, T>(
    shared: &'a Shared,
    stack: &'a mut DefaultStack,
    host: &'a mut (dyn Host + 'a),
    work: impl FnOnce() -> T + 'a,
) -> impl Future<Output = T> {
    let on_stack = move |yielder: &Yielder<(), ()>, ()| {
        // SAFETY: only the lifetime changes, and the pointer is removed before that ends.
        let host = unsafe { std::mem::transmute::<NonNull<dyn Host + 'a>, NonNull<dyn Host>>(host.into()) };
        shared.borrowed.host.set(Some(host));
        shared.borrowed.yielder.set(Some(yielder.into()));
        let output = work();
        shared.borrowed.host.set(None);
        shared.borrowed.yielder.set(None);
        output
    };
    // SAFETY: the future holds the borrows of `on_stack`, and drives it to its end when it is dropped. The
    // only caller owns the stack and the state within its own future, so leaking that leaks them too.
    Running { shared, coroutine: unsafe { Coroutine::with_stack_unchecked(stack, on_stack) } }
}

struct Running<'a, T> {
    shared: &'a Shared,
    coroutine: Coroutine<(), (), T, &'a mut DefaultStack>,
}

impl<T> Unpin for Running<'_, T> {}

impl<T> Future for Running<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.shared.borrowed.waker.set(Some(context.waker().into()));
        let resumed = self.coroutine.resume(());
        self.shared.borrowed.waker.set(None);
        match resumed {
            CoroutineResult::Yield(()) => Poll::Pending,
            CoroutineResult::Return(output) => Poll::Ready(output),
        }
    }
}

impl<T> Drop for Running<'_, T> {
    fn drop(&mut self) {
        if self.coroutine.started() && !self.coroutine.done() {
            // Without a waker, it cannot be suspended again.
            self.shared.meter.stop(Halt::Cancelled);
            self.coroutine.resume(());
        }
    }
}
