//! Runs Lua 5.1 on a stack of its own, so that a script can be suspended at any point.
//!
//! Lua 5.1 cannot yield across `pcall`, a metamethod or a hook. Switching the native stack can. A
//! [`Run`] is therefore a state machine: it is resumed with an answer, and returns its next [`Ask`].

mod arguments;
mod internals;
mod meter;
mod number;
mod stack;
mod state;
mod strings;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult};
use meter::Meter;
pub use meter::{Halt, MEMORY_BYTES_MAX, STEPS_MAX};
pub use number::{put_number, take_number, truncate};
use pinion_protocol::resp::{OwnedRequest, Protocol};
pub use stack::{Done, Error, Lua, Native, Return, Slot, Standard, Type};
use state::{Shared, State};

use super::library;
use super::source::Function;

/// The native stack of a script. Lua nests at most 200 C calls, and the libraries at most 1,000
/// values. Only the pages that are touched take memory.
const STACK_BYTES: usize = 8 << 20;
/// The idle states that a core keeps.
const IDLE_STATES_MAX: usize = 4;
/// A state that holds more than this after a run forgets its compiled scripts.
const IDLE_BYTES_MAX: usize = 8 << 20;

/// What a suspended script needs from its caller.
#[derive(Debug)]
pub enum Ask {
    /// A chance to do other work. The answer is ignored.
    Pause,
    /// Run this command. The answer is its reply in this protocol. `is_used` is false if the script discards it.
    Call { request: OwnedRequest, protocol: Protocol, is_used: bool },
    /// Tell whether the user may run this command. The answer is a RESP3 boolean or an error.
    MayCall(OwnedRequest),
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
}

struct Machine {
    state: State,
    stack: DefaultStack,
}

impl Machine {
    fn new() -> Self {
        let mut state = State::new();
        state.shared.meter.begin(STEPS_MAX);
        state.enter(None, library::install);
        Self { state, stack: DefaultStack::new(STACK_BYTES).expect("the address space has room for a stack") }
    }
}

/// The Lua states of one core. Each running script has one to itself.
#[derive(Default)]
pub struct Engine {
    idle: RefCell<Vec<Machine>>,
}

impl Engine {
    /// Prepares `task` to run on a state with the libraries loaded. `seed` seeds `math.random`.
    pub fn start<T: 'static>(
        &self,
        seed: u64,
        steps_max: u64,
        task: impl FnOnce(&mut Lua<'_>) -> T + 'static,
    ) -> Run<'_, T> {
        let Machine { mut state, stack } = self.idle.borrow_mut().pop().unwrap_or_else(Machine::new);
        let shared = state.shared.clone();
        let coroutine = Coroutine::with_stack(stack, move |yielder, _| {
            let shared = state.shared.clone();
            shared.meter.begin(steps_max);
            shared.context.protocol.set(Protocol::Resp2);
            shared.context.random.set(seed);
            shared.context.logged_lines.set(0);
            let had_large_values = shared.meter.has_large_values();
            let result = state.enter(Some(yielder), task);
            let halt = shared.meter.halt();
            if halt != Some(Halt::Cancelled) {
                shared.meter.begin(steps_max);
            }
            // A cancelled run leaves its garbage to the next one.
            let _ = state.enter(Some(yielder), |lua| clean(lua, &shared.meter, had_large_values));
            (halt.map_or(Ok(result), Err), state)
        });
        Run { engine: self, shared, coroutine: Some(coroutine) }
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
            lua.collect_garbage()?;
        }
    }
    Ok(())
}

/// What a [`Run`] returns when it is resumed.
#[derive(Debug)]
pub enum Resumed<T> {
    Ask(Ask),
    Done(Result<T, Halt>),
}

type Script<T> = Coroutine<Vec<u8>, Ask, (Result<T, Halt>, State)>;

/// A running script. Dropping it ends the script.
pub struct Run<'a, T> {
    engine: &'a Engine,
    shared: Rc<Shared>,
    /// `None` after the end.
    coroutine: Option<Script<T>>,
}

impl<T> Run<'_, T> {
    /// The steps that the script has taken, and the memory of its state.
    pub fn usage(&self) -> (u64, usize) {
        (self.shared.meter.steps(), self.shared.meter.used_bytes())
    }

    /// Runs the script until it needs something. The first answer is ignored.
    pub fn resume(&mut self, answer: Vec<u8>) -> Resumed<T> {
        let (result, state) = match self.coroutine.as_mut().expect("the script has not ended").resume(answer)
        {
            CoroutineResult::Yield(ask) => return Resumed::Ask(ask),
            CoroutineResult::Return(end) => end,
        };
        let stack = self.coroutine.take().expect("it has just run").into_stack();
        let mut idle = self.engine.idle.borrow_mut();
        if idle.len() < IDLE_STATES_MAX {
            idle.push(Machine { state, stack });
        }
        Resumed::Done(result)
    }
}

/// The stack has C frames and cannot be unwound, so the script is resumed with an error that it cannot catch.
impl<T> Drop for Run<'_, T> {
    fn drop(&mut self) {
        while self.coroutine.as_ref().is_some_and(|coroutine| coroutine.started() && !coroutine.done()) {
            self.shared.meter.stop(Halt::Cancelled);
            self.resume(Vec::new());
        }
    }
}
