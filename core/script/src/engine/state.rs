//! A Lua state, and the functions that Lua calls: the allocator, the hook and the trampoline.
//!
//! Lua raises an error with `longjmp`, which must not skip a Rust destructor.
//!
//! | invariant | how it holds |
//! |---|---|
//! | Lua raises no error while Rust is in control | the allocator then refuses nothing, [`Lua`] offers only raw accesses and protected calls, and scripts cannot create finalizers |
//! | Rust raises errors only from frames without destructors | a [`Native`] returns its error, and the trampoline raises it |
//! | a halted script cannot go on | every function that catches errors is behind the trampoline, which raises again |
#![expect(unsafe_code, reason = "Lua is a C library")]

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr::{self, NonNull};
use std::rc::Rc;

use mlua_sys as ffi;

use super::Context;
use super::fiber::Borrowed;
use super::internals::global_of;
use super::meter::{Growth, Meter};
use super::stack::{Done, Error, Lua, Native, Return};

/// After a large allocation, only the main thread runs the hook at once. So a coroutine runs it this often.
const COROUTINE_HOOK_STEPS: c_int = 2;

/// What the functions of one state share. The allocator's user data points to it.
#[derive(Default)]
pub(super) struct Shared {
    pub meter: Meter,
    pub context: Context,
    /// Whether the interpreter or a C library is running, rather than Rust.
    pub is_in_lua: Cell<bool>,
    main: Cell<*mut ffi::lua_State>,
    pub borrowed: Borrowed,
}

impl Shared {
    #[inline]
    pub fn check_halt(&self) -> Done {
        if self.meter.halt().is_some() { Err(Error::Halted) } else { Ok(()) }
    }

    /// Enforces the limits, and lets the host pause the script.
    pub fn pause(&self) -> Done {
        self.meter.schedule_pause();
        self.with_host(|host, fiber| host.pause(fiber))
    }
}

/// An open Lua state.
pub(super) struct State {
    main: NonNull<ffi::lua_State>,
    pub shared: Rc<Shared>,
}

impl State {
    pub fn new() -> Self {
        let shared = Rc::<Shared>::default();
        // SAFETY: `shared` outlives the state, which `drop` closes.
        let main = unsafe { ffi::lua_newstate(allocate, Rc::as_ptr(&shared).cast_mut().cast()) };
        shared.main.set(main);
        Self { main: NonNull::new(main).expect("the allocator refuses nothing here"), shared }
    }

    /// Runs `task` on the empty stack of the main thread.
    pub fn enter<T>(&mut self, task: impl FnOnce(&mut Lua<'_>) -> T) -> T {
        // SAFETY: the state is open and idle, and an idle stack has `LUA_MINSTACK` free slots.
        let mut lua = unsafe {
            ffi::lua_settop(self.main.as_ptr(), 0);
            set_hook(self.main.as_ptr(), self.shared.meter.hook_steps());
            Lua::new(self.main.as_ptr(), &self.shared)
        };
        task(&mut lua)
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.shared.main.set(ptr::null_mut());
        // SAFETY: the state is open, and no `Lua` borrows it.
        unsafe { ffi::lua_close(self.main.as_ptr()) }
    }
}

/// # Safety
/// `state` must be a thread of a [`State`] that outlives `'a`.
unsafe fn shared_of<'a>(state: *mut ffi::lua_State) -> &'a Shared {
    // SAFETY: `State::new` has made its `Shared` the user data.
    unsafe { &*(*global_of(state)).allocator_data.cast() }
}

/// # Safety
/// `state` must be a live thread.
pub(super) unsafe fn set_hook(state: *mut ffi::lua_State, steps: c_int) {
    // SAFETY: the call only stores its arguments, so it is allowed at any time.
    unsafe { ffi::lua_sethook(state, Some(hook), ffi::LUA_MASKCOUNT, steps) };
}

/// # Safety
/// Only Lua calls it, with a block of `old` bytes that this function has returned.
unsafe extern "C" fn allocate(
    shared: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: `State::new` has made its `Shared` the user data.
    let shared = unsafe { &*shared.cast::<Shared>() };
    if new <= old {
        shared.meter.release(old - new);
    } else {
        let growth = shared.meter.grow(old, new, shared.is_in_lua.get());
        if growth != Growth::Granted && !shared.main.get().is_null() {
            // SAFETY: the pointer is set only while the state is open.
            unsafe { set_hook(shared.main.get(), 1) };
        }
        if growth == Growth::Refused {
            return ptr::null_mut();
        }
    }
    // SAFETY: the meter has limited the size, and no Lua value is aligned more strictly than a double.
    let layout = |bytes| unsafe { Layout::from_size_align_unchecked(bytes, align_of::<f64>()) };
    if new == 0 {
        if !block.is_null() {
            // SAFETY: this function has allocated the block with that layout.
            unsafe { alloc::dealloc(block.cast(), layout(old)) };
        }
        return ptr::null_mut();
    }
    // SAFETY: likewise, and the new size is not 0.
    let block = unsafe {
        if block.is_null() {
            alloc::alloc(layout(new))
        } else {
            alloc::realloc(block.cast(), layout(old), new)
        }
    };
    if block.is_null() {
        // As for every other allocation of the process.
        std::process::abort();
    }
    block.cast()
}

/// Counts instructions.
///
/// # Safety
/// Only Lua calls it.
unsafe extern "C-unwind" fn hook(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua gives a hook `LUA_MINSTACK` free slots. Nothing here has a destructor when the
    // error is raised.
    unsafe {
        let (shared, steps) = (shared_of(state), ffi::lua_gethookcount(state));
        shared.is_in_lua.set(false);
        let is_halted = Lua::new(state, shared).charge(steps as usize).is_err();
        shared.is_in_lua.set(true);
        let most = if state == shared.main.get() { c_int::MAX } else { COROUTINE_HOOK_STEPS };
        let next = shared.meter.hook_steps().min(most);
        if steps != next {
            set_hook(state, next);
        }
        if is_halted {
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
    }
}

/// What the trampoline does after a [`Native`] has returned. It owns nothing.
#[derive(Clone, Copy)]
enum Exit {
    Return(c_int),
    /// Call the guarded function, and then possibly another [`Native`].
    Delegate(Option<Native>),
    /// Raise the value on top of the stack.
    Raise,
    /// Blame this argument. The reason is on top of the stack.
    BadArgument(c_int),
}

/// The upvalue that a [`Native`] may use. It comes first, where a delegate expects its own.
pub(super) const PAYLOAD: c_int = ffi::lua_upvalueindex(1);
const NATIVE: c_int = ffi::lua_upvalueindex(2);
const DELEGATE: c_int = ffi::lua_upvalueindex(3);

/// The C function behind every [`Native`].
///
/// # Safety
/// Only Lua calls it, as a closure that [`Lua::push_closure`] has made.
pub(super) unsafe extern "C-unwind" fn trampoline(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the upvalues are those of `push_closure`, and scripts cannot change upvalues. Lua gives
    // a function `LUA_MINSTACK` free slots. This frame has no destructor.
    unsafe {
        let shared = shared_of(state);
        let mut native = std::mem::transmute::<*mut c_void, Native>(ffi::lua_touserdata(state, NATIVE));
        let count = loop {
            shared.is_in_lua.set(false);
            let exit = run(state, shared, native);
            shared.is_in_lua.set(true);
            break match exit {
                Exit::Return(count) => count,
                Exit::Delegate(next) => {
                    let count = ffi::lua_tocfunction(state, DELEGATE).map_or(0, |delegate| delegate(state));
                    let Some(next) = next else { break count };
                    // The guarded function may have used some of the free slots.
                    ffi::luaL_checkstack(state, ffi::LUA_MINSTACK, c"too many arguments".as_ptr());
                    native = next;
                    continue;
                }
                Exit::Raise => ffi::lua_error(state),
                Exit::BadArgument(index) => ffi::luaL_argerror(state, index, ffi::lua_tostring(state, -1)),
            };
        };
        if shared.meter.halt().is_some() {
            ffi::lua_settop(state, 0);
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
        count
    }
}

/// # Safety
/// `state` must be running the trampoline.
#[inline(never)]
unsafe fn run(state: *mut ffi::lua_State, shared: &Shared, native: Native) -> Exit {
    // SAFETY: a function starts with `LUA_MINSTACK` free slots.
    let mut lua = unsafe { Lua::new(state, shared) };
    let error = match lua.charge(4).and_then(|()| native(&mut lua)) {
        Ok(Return::Values(count)) => {
            assert!((0..=lua.top()).contains(&count));
            return Exit::Return(count);
        }
        Ok(Return::Delegate) => return Exit::Delegate(None),
        Ok(Return::DelegateThen(next)) => return Exit::Delegate(Some(next)),
        Err(Error::OnStack) => return Exit::Raise,
        Err(error) => error,
    };
    // SAFETY: the native has returned, so nothing borrows a string on the stack.
    let lua = unsafe {
        ffi::lua_settop(state, 0);
        Lua::new(state, shared)
    };
    match error {
        Error::Message(text) => lua.push_bytes(&[lua.position(1), text].concat()),
        Error::Plain(text) => lua.push_bytes(text.as_bytes()),
        Error::Reply(text) => lua.push_error_reply(&text),
        Error::Argument(index, reason) => {
            lua.push_bytes(reason.as_bytes());
            return Exit::BadArgument(index);
        }
        Error::OnStack | Error::Halted => lua.push_nil(),
    }
    Exit::Raise
}
