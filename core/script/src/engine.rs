//! Runs Lua 5.1 on a stack of its own, so that a script can be suspended at any point.
//!
//! Lua 5.1 cannot yield across `pcall`, a metamethod or a hook. Switching the native stack can. A
//! script calls its [`Host`] on that stack, so a command that need not wait is a plain function call. One
//! that must wait suspends the [`Fiber`], and with it the future of [`Engine::run`].

mod arguments;
mod fiber;
mod internals;
mod meter;
mod number;
mod stack;
mod state;
mod strings;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use corosensei::stack::DefaultStack;
pub use fiber::Fiber;
use meter::Meter;
pub use meter::{Halt, MEMORY_BYTES_MAX, STEPS_MAX};
pub use number::{put_number, take_number, truncate};
use pinion_protocol::resp::{OwnedRequest, Protocol, Request};
pub use stack::{Done, Error, Lua, Native, Return, Slot, Standard, Type};
use state::State;

use super::library;
use super::source::{Digest, Function};

/// The native stack of a script. Lua nests at most 200 C calls, and the libraries at most 1,000
/// values. Only the pages that are touched take memory.
const STACK_BYTES: usize = 8 << 20;
/// The idle states that a core keeps.
const IDLE_STATES_MAX: usize = 4;
/// A state that holds more than this after a run forgets its compiled scripts.
const IDLE_BYTES_MAX: usize = 8 << 20;

/// The [`Host`] has ended the script, and keeps the reason.
#[derive(Debug)]
pub struct Stopped;

/// A command that a script calls.
#[derive(Clone, Copy)]
pub struct Called<'a> {
    pub request: Request<'a>,
    /// The protocol of the reply.
    pub protocol: Protocol,
    /// False if the script discards the reply.
    pub is_used: bool,
}

/// What a running script needs from the server.
pub trait Host {
    /// Runs a command, and appends its encoded reply.
    fn call(&mut self, fiber: Fiber<'_>, called: Called<'_>, reply: &mut Vec<u8>) -> Result<(), Stopped>;

    /// Tells whether the user may run a command, as a RESP3 boolean or an error.
    fn may_call(&self, request: Request<'_>) -> &'static [u8];

    /// Takes a chance to let other work run.
    fn pause(&mut self, fiber: Fiber<'_>) -> Result<(), Stopped>;
}

/// A script or a library that a state has compiled.
#[derive(Clone, Copy)]
pub struct Compiled {
    /// Its index in the table [`Slot::Compiled`].
    pub index: i32,
    /// Whether it needs the read-only proxy as its environment.
    pub may_set_globals: bool,
}

/// The state of one run that library functions share.
#[derive(Default)]
pub struct Context {
    /// The protocol that `redis.setresp` has chosen.
    pub protocol: Cell<Protocol>,
    /// The state of `math.random`.
    pub random: Cell<u64>,
    pub logged_lines: Cell<u32>,
    /// The chunk and the line in which the uncaught error was raised.
    pub failed_at: Cell<Option<(Vec<u8>, i32)>>,
    /// The functions that were registered, while a library is being loaded.
    pub registered: RefCell<Option<Vec<Function>>>,
    /// What the table [`Slot::Compiled`] holds. It outlasts the run.
    pub compiled: RefCell<BTreeMap<Digest, Compiled>>,
    /// Whether [`Slot::JsonSettings`] is set.
    pub has_json_settings: Cell<bool>,
    /// The request and the reply of the current command. All commands reuse these buffers.
    pub buffers: RefCell<(OwnedRequest, Vec<u8>)>,
}

struct Machine {
    state: State,
    stack: DefaultStack,
}

impl Machine {
    fn new() -> Self {
        let mut state = State::new();
        state.shared.meter.begin(STEPS_MAX);
        state.enter(library::install);
        Self { state, stack: DefaultStack::new(STACK_BYTES).expect("the address space has room for a stack") }
    }
}

/// The Lua states of one core. Each running script has one to itself.
#[derive(Default)]
pub struct Engine {
    idle: RefCell<Vec<Machine>>,
}

impl Engine {
    /// Runs `task` on a state with the libraries loaded. `seed` seeds `math.random`. Dropping the future
    /// ends the script.
    pub async fn run<T>(
        &self,
        seed: u64,
        steps_max: u64,
        host: &mut dyn Host,
        task: impl FnOnce(&mut Lua<'_>) -> T,
    ) -> Result<T, Halt> {
        let machine = self.idle.borrow_mut().pop().unwrap_or_else(Machine::new);
        let mut loan = Loan { engine: self, machine: Some(machine) };
        let Machine { state, stack } = loan.machine.as_mut().expect("it was just lent");
        let shared = state.shared.clone();
        let (meter, context) = (&shared.meter, &shared.context);
        fiber::run(&shared, stack, host, || {
            meter.begin(steps_max);
            context.protocol.set(Protocol::Resp2);
            context.random.set(seed);
            context.logged_lines.set(0);
            let had_large_values = meter.has_large_values();
            let result = state.enter(task);
            let halt = meter.halt();
            // A cancelled run leaves its garbage to the next one.
            if halt != Some(Halt::Cancelled) {
                meter.begin(steps_max);
            }
            let _ = state.enter(|lua| clean(lua, meter, had_large_values));
            halt.map_or(Ok(result), Err)
        })
        .await
    }
}

/// Returns a machine to its engine, however its run ends.
struct Loan<'a> {
    engine: &'a Engine,
    machine: Option<Machine>,
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        let mut idle = self.engine.idle.borrow_mut();
        if idle.len() < IDLE_STATES_MAX && !std::thread::panicking() {
            idle.extend(self.machine.take());
        }
    }
}

/// Releases the values of a run, so that an idle state is small.
fn clean(lua: &mut Lua<'_>, meter: &Meter, had_large_values: bool) -> Done {
    library::reset(lua);
    let slows_hook = meter.has_long_strings() || (lua.has_large_values() && !had_large_values);
    if slows_hook || lua.used_bytes() > 2 * IDLE_BYTES_MAX {
        library::forget_arguments(lua);
        lua.collect_garbage()?;
        meter.forget_strings();
        if lua.used_bytes() > IDLE_BYTES_MAX {
            lua.push_table(0);
            lua.set_slot(Slot::Compiled);
            lua.context().compiled.take();
            lua.collect_garbage()?;
        }
    }
    Ok(())
}
