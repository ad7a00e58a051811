//! A safe view of the Lua stack, for library functions written in Rust.
//!
//! It is a thin layer over the C API. `mlua`'s own layer raises errors as userdata, but scripts
//! expect the strings and tables that Redis raises.
//!
//! | invariant | check |
//! |---|---|
//! | an index names an existing slot, and a table access names a table | assertion |
//! | a push has a free slot | assertion; recursive code calls [`Lua::reserve`] |
//! | a borrowed string stays on the stack | the borrow checker, or the pin of [`Lua::pinned_bytes`] |
#![expect(unsafe_code, reason = "Lua is a C library")]

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_void};
use std::ptr;

use mlua_sys as ffi;

use super::internals::{Content, Table, Thread, Value, bytes_of};
use super::meter::{Held, STEP_BYTES};
use super::state::{PAYLOAD, Shared, set_hook, trampoline};
use super::{Context, Fiber, Host, Stopped};

/// The parser gets its text in pieces of this size, and can pause between them.
const SOURCE_PIECE_BYTES: usize = 256;
/// What parsing one piece costs.
const SOURCE_PIECE_STEPS: usize = 1024;

/// A library function. Its arguments are on the stack.
pub type Native = fn(&mut Lua<'_>) -> Done<Return>;

pub type Done<T = ()> = Result<T, Error>;

/// How a [`Native`] ends.
#[derive(Clone, Copy)]
pub enum Return {
    /// It returns this many values from the top of the stack.
    Values(i32),
    /// The C function that it guards runs next, with the stack as its arguments.
    Delegate,
    /// The same, and then this function, with the results of that one on top of the stack.
    DelegateThen(Native),
}

/// An error that a [`Native`] raises.
#[derive(Debug)]
pub enum Error {
    /// A string that starts with the position of the caller.
    Message(Vec<u8>),
    /// A string without a position.
    Plain(&'static str),
    /// "bad argument", with its index and the reason.
    Argument(i32, String),
    /// A table whose field `err` is this text.
    Reply(Vec<u8>),
    /// The value on top of the stack.
    OnStack,
    /// The script must end.
    Halted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// An argument that was not given.
    None,
    Nil,
    Boolean,
    /// `cjson.null`, the only userdata.
    Null,
    Number,
    String,
    Table,
    Function,
    Thread,
}

/// A value in the registry, which scripts cannot reach.
#[derive(Clone, Copy)]
pub enum Slot {
    /// The table behind `_G`.
    Globals = 1,
    /// What `_G` shows while a library is being loaded.
    LoadGlobals,
    /// `_G`.
    Environment,
    /// Maps each read-only proxy to its table.
    Proxies,
    /// An array of the compiled scripts, and of the functions of each library by name.
    Compiled,
    /// The tables that the globals `KEYS` and `ARGV` hold.
    Keys,
    Arguments,
    /// The functions of the library that is being loaded.
    Registered,
    ErrorHandler,
    /// The settings of `cjson`, if this run has changed any.
    JsonSettings,
}

/// The standard libraries that touch nothing outside the state.
#[derive(Clone, Copy)]
pub enum Standard {
    Base,
    Table,
    String,
    Math,
}

/// The stack of the running function. Indices count from 1, or backwards from -1.
pub struct Lua<'a> {
    state: *mut ffi::lua_State,
    shared: &'a Shared,
    /// The highest slot that may be used.
    capacity: Cell<i32>,
    /// Slots up to this one hold strings that are borrowed for `'a`.
    pinned: Cell<i32>,
}

impl<'a> Lua<'a> {
    /// # Safety
    /// `state` must be a thread of the state of `shared`, with `LUA_MINSTACK` free slots. Nothing else
    /// may change its current frame during `'a`.
    pub(super) unsafe fn new(state: *mut ffi::lua_State, shared: &'a Shared) -> Self {
        let lua = Self { state, shared, capacity: Cell::new(0), pinned: Cell::new(0) };
        lua.capacity.set(lua.top() + ffi::LUA_MINSTACK);
        lua
    }

    pub fn context(&self) -> &'a Context {
        &self.shared.context
    }

    #[cfg(test)]
    pub(super) const fn thread(&self) -> *mut ffi::lua_State {
        self.state
    }

    /// Whether the caller of the running function takes any of its results.
    #[inline]
    pub fn are_results_used(&self) -> bool {
        // SAFETY: the thread is live.
        unsafe { super::internals::are_results_used(self.state) }
    }

    /// Calls the host. The script may be suspended or end here.
    #[inline]
    pub fn with_host(&self, ask: impl FnOnce(&mut dyn Host, Fiber<'_>) -> Result<(), Stopped>) -> Done {
        self.shared.with_host(ask)
    }

    /// Counts work. The script may pause or end here.
    #[inline]
    pub fn charge(&self, steps: usize) -> Done {
        if self.shared.meter.count(steps) { self.pause() } else { Ok(()) }
    }

    /// Counts the work of copying or scanning bytes.
    #[inline]
    pub fn charge_bytes(&self, bytes: usize) -> Done {
        self.charge(1 + bytes / STEP_BYTES)
    }

    /// Ends the script.
    pub fn halt(&self, reason: super::Halt) -> Done {
        self.shared.meter.stop(reason);
        self.shared.check_halt()
    }

    /// Counts a buffer outside the Lua heap against the memory limit.
    pub fn check_buffer(&self, bytes: usize) -> Done {
        if self.used_bytes().saturating_add(bytes) > super::MEMORY_BYTES_MAX {
            self.shared.meter.stop(super::Halt::Memory);
        }
        self.shared.check_halt()
    }

    /// Counts a buffer against the memory limit while Lua code runs.
    pub fn hold(&self, bytes: usize) -> Held<'a> {
        self.shared.meter.hold(bytes)
    }

    #[cold]
    fn pause(&self) -> Done {
        self.shared.pause()?;
        if self.shared.meter.needs_collection() { self.collect_garbage() } else { Ok(()) }
    }

    pub fn used_bytes(&self) -> usize {
        self.shared.meter.used_bytes()
    }

    pub fn has_large_values(&self) -> bool {
        self.shared.meter.has_large_values()
    }

    /// Frees all garbage, with pauses. The first cycle may have begun before a value became garbage.
    pub fn collect_garbage(&self) -> Done {
        for _ in 0..2 {
            // SAFETY: the collector runs no finalizer, because scripts cannot create userdata.
            while unsafe { ffi::lua_gc(self.state, ffi::LUA_GCSTEP, 16) } == 0 {
                self.with_host(|host, fiber| host.pause(fiber))?;
            }
        }
        self.shared.meter.collected();
        Ok(())
    }

    #[inline]
    pub fn top(&self) -> i32 {
        let thread = self.state.cast::<Thread>();
        // SAFETY: the thread is live, and both pointers are in its stack.
        unsafe { (*thread).top.offset_from((*thread).base) as i32 }
    }

    /// The content of a slot, or `None` for an argument that was not given.
    #[inline(always)]
    fn value(&self, index: i32) -> Option<Value> {
        // SAFETY: the slot exists.
        self.given(index).map(|index| unsafe { *(*self.state.cast::<Thread>()).base.add(index as usize - 1) })
    }

    #[inline(always)]
    fn push(&self, value: Value) {
        let thread = self.with_room().cast::<Thread>();
        // SAFETY: there is a free slot. The collector needs no barrier for the stack.
        unsafe {
            (*thread).top.write(value);
            (*thread).top = (*thread).top.add(1);
        }
    }

    /// Makes room for `count` more values. Returns false at Lua's limit of 8,000.
    #[must_use]
    pub fn reserve(&self, count: i32) -> bool {
        let needed = self.top().saturating_add(count);
        // SAFETY: the allocator refuses nothing, so no error is raised.
        if needed > self.capacity.get() && unsafe { ffi::lua_checkstack(self.state, count) } != 0 {
            self.capacity.set(needed);
        }
        needed <= self.capacity.get()
    }

    /// The thread, which is checked to have a free slot.
    #[inline]
    fn with_room(&self) -> *mut ffi::lua_State {
        assert!(self.top() < self.capacity.get(), "the Lua stack is full");
        self.state
    }

    /// The thread, whose top `count` values are checked to be removable.
    #[inline]
    fn with_removable(&mut self, count: i32) -> *mut ffi::lua_State {
        assert!(count >= 0 && self.top() - count >= self.pinned.get(), "a borrowed string would be removed");
        self.state
    }

    /// The positive index of an existing slot.
    #[inline]
    pub fn absolute(&self, index: i32) -> i32 {
        self.given(index).expect("no such slot on the Lua stack")
    }

    /// The same, or `None` for an argument that was not given.
    #[inline(always)]
    fn given(&self, index: i32) -> Option<i32> {
        let top = self.top();
        let index = if index < 0 { top + 1 + index } else { index };
        assert!(index >= 1, "no such slot on the Lua stack");
        (index <= top).then_some(index)
    }

    #[inline]
    fn table(&self, index: i32) -> i32 {
        assert!(self.value(index).is_some_and(|value| value.kind == ffi::LUA_TTABLE), "it is no table");
        index
    }

    fn as_table(&self, index: i32) -> Option<&Table> {
        let table = self.value(index).filter(|value| value.kind == ffi::LUA_TTABLE);
        // SAFETY: the value is a table, which lives while it is on the stack. The callers only read it at once.
        table.map(|table| unsafe { &*table.content.table })
    }

    /// Whether a value is a table that differs from a new one with room for `items` only in those items.
    pub fn is_bare_array(&self, index: i32, items: usize) -> bool {
        self.as_table(index).is_some_and(|table| table.is_bare_array(items))
    }

    /// Whether two slots hold the same table.
    pub fn is_same_table(&self, first: i32, second: i32) -> bool {
        self.as_table(first).zip(self.as_table(second)).is_some_and(|(first, second)| ptr::eq(first, second))
    }

    /// False if a value is a function that cannot assign to a global, and defines none that can.
    pub fn may_set_globals(&self, function: i32) -> bool {
        let function = self.value(function).filter(|value| value.kind == ffi::LUA_TFUNCTION);
        // SAFETY: the value is a function, which lives while it is on the stack.
        function.is_none_or(|function| unsafe { &*function.content.closure }.may_set_globals())
    }

    /// False if a table certainly has no string as a key.
    pub fn may_have_fields(&self, table: i32) -> bool {
        self.as_table(table).is_some_and(Table::has_nodes)
    }

    #[inline]
    pub fn type_of(&self, index: i32) -> Type {
        let Some(value) = self.value(index) else { return Type::None };
        match value.kind {
            ffi::LUA_TNIL => Type::Nil,
            ffi::LUA_TBOOLEAN => Type::Boolean,
            ffi::LUA_TNUMBER => Type::Number,
            ffi::LUA_TSTRING => Type::String,
            ffi::LUA_TTABLE => Type::Table,
            ffi::LUA_TFUNCTION => Type::Function,
            ffi::LUA_TTHREAD => Type::Thread,
            _ => Type::Null,
        }
    }

    pub fn is_true(&self, index: i32) -> bool {
        // SAFETY: the slot exists.
        index <= self.top() && unsafe { ffi::lua_toboolean(self.state, self.absolute(index)) } != 0
    }

    pub fn is_c_function(&self, index: i32) -> bool {
        // SAFETY: the slot exists.
        index <= self.top() && unsafe { ffi::lua_iscfunction(self.state, self.absolute(index)) } != 0
    }

    /// A number, or a string that can be read as one.
    #[inline]
    pub fn number(&self, index: i32) -> Option<f64> {
        let value = self.value(index)?;
        // SAFETY: the slot exists, and its kind says what it holds.
        unsafe {
            if value.kind == ffi::LUA_TNUMBER {
                return Some(value.content.number);
            }
            let number = ffi::lua_tonumber(self.state, index);
            (number != 0.0 || ffi::lua_isnumber(self.state, index) != 0).then_some(number)
        }
    }

    /// A string, but no number.
    #[inline(always)]
    pub fn string(&self, index: i32) -> Option<&[u8]> {
        let string = self.value(index).filter(|value| value.kind == ffi::LUA_TSTRING)?;
        // SAFETY: the string lives while it is on the stack, and only methods that take `&mut self` remove or
        // replace it there.
        Some(unsafe { bytes_of(string.content.text) })
    }

    /// A string. A number is converted in place.
    #[inline]
    pub fn bytes(&self, index: i32) -> Option<&[u8]> {
        if let Some(string) = self.string(index) {
            return Some(string);
        }
        let (index, mut len) = (self.given(index)?, 0);
        // SAFETY: the slot exists. The new string lives as long as one that `string` returns.
        unsafe {
            let start = ffi::lua_tolstring(self.state, index, &raw mut len);
            (!start.is_null()).then(|| std::slice::from_raw_parts(start.cast(), len))
        }
    }

    /// Like [`Lua::bytes`]. The slots up to `index` can no longer be removed.
    pub fn pinned_bytes(&self, index: i32) -> Option<&'a [u8]> {
        let bytes = ptr::from_ref(self.bytes(index)?);
        self.pinned.set(self.pinned.get().max(self.absolute(index)));
        // SAFETY: the pin keeps the string on the stack for `'a`.
        Some(unsafe { &*bytes })
    }

    /// The length of a table, as `#` computes it.
    pub fn len(&self, table: i32) -> usize {
        // SAFETY: the slot holds a table.
        unsafe { ffi::lua_objlen(self.state, self.table(table)) }
    }

    #[inline]
    pub fn push_nil(&self) {
        self.push(Value { content: Content { number: 0.0 }, kind: ffi::LUA_TNIL });
    }

    pub fn push_null(&self) {
        // SAFETY: there is a free slot.
        unsafe { ffi::lua_pushlightuserdata(self.with_room(), ptr::null_mut()) }
    }

    pub fn push_bool(&self, value: bool) {
        // SAFETY: there is a free slot.
        unsafe { ffi::lua_pushboolean(self.with_room(), value.into()) }
    }

    #[inline]
    pub fn push_number(&self, value: f64) {
        self.push(Value { content: Content { number: value }, kind: ffi::LUA_TNUMBER });
    }

    #[inline]
    pub fn push_bytes(&self, bytes: &[u8]) {
        let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
        // SAFETY: there is a free slot, and Lua copies the bytes.
        unsafe { ffi::lua_pushlstring_(self.with_room(), start, bytes.len()) }
    }

    /// Pushes a table with room for `items` values under the keys from 1 on.
    pub fn push_table(&self, items: u16) {
        // SAFETY: there is a free slot.
        unsafe { ffi::lua_createtable(self.with_room(), items.into(), 0) }
    }

    #[inline]
    pub fn push_copy(&self, index: i32) {
        self.push(self.value(index).expect("no such slot on the Lua stack"));
    }

    pub fn push_slot(&self, slot: Slot) {
        // SAFETY: there is a free slot.
        unsafe { ffi::lua_rawgeti_(self.with_room(), ffi::LUA_REGISTRYINDEX, slot as i32) }
    }

    /// Pops a value into the registry.
    pub fn set_slot(&mut self, slot: Slot) {
        // SAFETY: the value exists and is not borrowed.
        unsafe { ffi::lua_rawseti_(self.with_removable(1), ffi::LUA_REGISTRYINDEX, slot as i32) }
    }

    #[inline]
    pub fn pop(&mut self, count: i32) {
        let thread = self.with_removable(count).cast::<Thread>();
        // SAFETY: the values exist and are not borrowed.
        unsafe { (*thread).top = (*thread).top.sub(count as usize) }
    }

    /// Pops all values above `top`.
    pub fn truncate(&mut self, top: i32) {
        self.pop((self.top() - top).max(0));
    }

    /// Moves the top value to `index`, and the values from there on up.
    pub fn insert(&mut self, index: i32) {
        let index = self.absolute(index);
        // SAFETY: the slots exist and are not borrowed.
        unsafe { ffi::lua_insert(self.with_removable(self.top() + 1 - index), index) }
    }

    /// Pops a value into `index`.
    pub fn replace(&mut self, index: i32) {
        let index = self.absolute(index);
        // SAFETY: the slots exist and are not borrowed.
        unsafe { ffi::lua_replace(self.with_removable(self.top() + 1 - index), index) }
    }

    /// Replaces the key on top with its value in `table`, without metamethods.
    pub fn get(&mut self, table: i32) -> Type {
        // SAFETY: the table exists, and so does the key, which is not borrowed.
        unsafe { ffi::lua_rawget_(self.with_removable(1), self.table(table)) };
        self.type_of(-1)
    }

    /// Pushes `table[index]`, without metamethods.
    #[inline]
    pub fn get_item(&self, table: i32, index: i32) -> Type {
        // SAFETY: the table exists, and there is a free slot.
        unsafe { ffi::lua_rawgeti_(self.with_room(), self.table(table), index) };
        self.type_of(-1)
    }

    /// Pops a value and then its key into `table`, without metamethods.
    pub fn set(&mut self, table: i32) -> Done {
        match self.type_of(-2) {
            Type::Nil => return Err(Error::Plain("table index is nil")),
            Type::Number if self.number(-2).is_some_and(f64::is_nan) => {
                return Err(Error::Plain("table index is NaN"));
            }
            _ => {}
        }
        // SAFETY: the table, the key and the value exist, and the key is valid. The memory limit keeps
        // a table far below the size at which Lua raises an error.
        unsafe { ffi::lua_rawset(self.with_removable(2), self.table(table)) };
        Ok(())
    }

    /// Pops a value into `table[name]`, without metamethods.
    pub fn set_field(&mut self, table: i32, name: impl AsRef<[u8]>) {
        let table = self.table(self.absolute(table));
        self.push_bytes(name.as_ref());
        assert!(table < self.top() - 1, "the table is not below the value");
        // SAFETY: as in `set`. A string is a valid key.
        unsafe {
            ffi::lua_insert(self.with_removable(2), -2);
            ffi::lua_rawset(self.state, table);
        }
    }

    /// Pops a value into `table[index]`, without metamethods.
    #[inline]
    pub fn set_item(&mut self, table: i32, index: i32) {
        // SAFETY: as in `set`.
        unsafe { ffi::lua_rawseti_(self.with_removable(1), self.table(table), index) }
    }

    /// Calls `each` with every key at -2 and its value at -1, until it returns false. `each` must leave
    /// the stack and the table as they are, and must not run Lua code. It needs 3 free slots.
    pub fn for_each(&mut self, table: i32, mut each: impl FnMut(&mut Self) -> Done<bool>) -> Done {
        let (table, top) = (self.absolute(self.table(table)), self.top());
        self.push_nil();
        // SAFETY: the key is nil or the last one that Lua has returned. `each` sees only a copy of it,
        // because reading a number as a string would change it.
        while unsafe { ffi::lua_next(self.with_room(), table) } != 0 {
            self.push_copy(-2);
            self.insert(-2);
            self.charge(2)?;
            if !each(self)? {
                self.truncate(top);
                break;
            }
            assert_eq!(self.top(), top + 3);
            self.pop(2);
        }
        Ok(())
    }

    /// Pushes the metatable of a value, if it has one.
    pub fn push_metatable(&self, index: i32) -> bool {
        // SAFETY: the slot exists, and there is a free one.
        unsafe { ffi::lua_getmetatable(self.with_room(), self.absolute(index)) != 0 }
    }

    /// Pops a table and makes it the metatable of `table`.
    pub fn set_metatable(&mut self, table: i32) {
        self.table(-1);
        // SAFETY: both slots hold tables.
        unsafe { ffi::lua_setmetatable(self.with_removable(1), self.table(table)) };
    }

    /// Pops a table and makes it the environment of `function`.
    pub fn set_environment(&mut self, function: i32) {
        self.table(-1);
        // SAFETY: both slots exist, and the top one holds a table.
        unsafe { ffi::lua_setfenv(self.with_removable(1), self.absolute(function)) };
    }

    /// Makes `_G` the environment of the thread. A script can change that with `setfenv`.
    pub fn reset_environment(&mut self) {
        self.push_slot(Slot::Environment);
        self.table(-1);
        // SAFETY: the top slot holds a table.
        unsafe { ffi::lua_replace(self.state, ffi::LUA_GLOBALSINDEX) }
    }

    /// Replaces a table and a key with the key's value. It may call a metamethod.
    pub fn index(&mut self) -> Done {
        // SAFETY: there is a free slot.
        unsafe { ffi::lua_pushcfunction(self.with_room(), index) };
        self.insert(-3);
        self.call(2, Some(1), None)
    }

    /// Opens a standard library in the globals of a new state, and pushes its table.
    pub fn open(&mut self, library: Standard) {
        let open: ffi::lua_CFunction = match library {
            Standard::Base => ffi::luaopen_base,
            Standard::Table => ffi::luaopen_table,
            Standard::String => ffi::luaopen_string,
            Standard::Math => ffi::luaopen_math,
        };
        // SAFETY: there is a free slot.
        unsafe { ffi::lua_pushcfunction(self.with_room(), open) };
        self.call(0, Some(1), None).expect("opening a library cannot fail");
    }

    /// Pops a C function or nil, and then a payload. Pushes `native`, which may delegate to that function.
    pub fn push_closure(&mut self, native: Native) {
        // SAFETY: there are a free slot and two values. The upvalues are those that `trampoline` reads.
        unsafe {
            ffi::lua_pushlightuserdata(self.with_room(), native as *mut c_void);
            self.insert(-2);
            ffi::lua_pushcclosure(self.with_removable(3), trampoline, 3);
        }
    }

    /// Pushes the payload of the running [`Native`].
    pub fn push_payload(&self) {
        // SAFETY: there is a free slot, and only a `Native` has a reason to call this.
        unsafe { ffi::lua_pushvalue(self.with_room(), PAYLOAD) }
    }

    /// Pushes the first upvalue of a C function, or nil.
    pub fn push_upvalue(&self, function: i32) {
        assert!(self.is_c_function(function));
        // SAFETY: the slot holds a function, and there is a free one.
        if unsafe { ffi::lua_getupvalue(self.with_room(), function, 1) }.is_null() {
            self.push_nil();
        }
    }

    /// Grows the stack of a coroutine by `count` slots. If `coroutine.resume` did that and the
    /// allocation failed, Lua would end the process. Also makes the hook run at its first instruction.
    pub fn prepare_resume(&self, coroutine: i32, count: i32) {
        if self.type_of(coroutine) == Type::Thread {
            // SAFETY: the slot holds a thread, and the allocator refuses nothing.
            unsafe {
                let thread = ffi::lua_tothread(self.state, coroutine);
                ffi::lua_checkstack(thread, count);
                set_hook(thread, 1);
            }
        }
    }

    /// Calls the function below the top `arguments` values, and replaces all of them with its results.
    /// After an error, the error value replaces them. `handler` is the index of a message handler.
    pub fn call(&mut self, arguments: i32, results: Option<i32>, handler: Option<i32>) -> Done {
        assert!(results.is_none_or(|results| (0..=arguments + 1).contains(&results)));
        let handler = handler.map_or(0, |handler| self.absolute(handler));
        let state = self.with_removable(arguments + 1);
        self.shared.is_in_lua.set(true);
        // SAFETY: the values exist, the results have room, and the call catches every error.
        let status =
            unsafe { ffi::lua_pcall(state, arguments, results.unwrap_or(ffi::LUA_MULTRET), handler) };
        self.shared.is_in_lua.set(false);
        self.shared.check_halt()?;
        if status == 0 { Ok(()) } else { Err(Error::OnStack) }
    }

    /// Compiles source text, and pushes the function or the error message. It needs 2 free slots.
    pub fn compile(&mut self, source: &[u8], name: &[u8]) -> Done {
        // The parser does not anchor the name, so the collector could free it.
        self.push_bytes(name.split(|&byte| byte == 0).next().unwrap_or(name));
        if source.first() == ffi::LUA_SIGNATURE.first() {
            self.push_bytes(b"precompiled chunks are not allowed");
            self.replace(-2);
            return Err(Error::OnStack);
        }
        let mut reader = Reader { source, shared: self.shared };
        self.shared.is_in_lua.set(true);
        // SAFETY: there is a free slot, the reader outlives the call, and the call catches every error.
        let status = unsafe {
            let name = ffi::lua_tostring(self.state, -1);
            ffi::lua_load(self.with_room(), read, (&raw mut reader).cast(), name)
        };
        self.shared.is_in_lua.set(false);
        self.replace(-2);
        self.shared.check_halt()?;
        if status == 0 { Ok(()) } else { Err(Error::OnStack) }
    }

    /// The function at a level of the call stack. Level 0 is the running one.
    pub fn frame(&self, level: i32) -> Option<Frame> {
        // SAFETY: zero is a valid value of every field. `lua_getinfo` reads the record that
        // `lua_getstack` has filled, and sets the strings, which end with a zero byte.
        unsafe {
            let mut record: ffi::lua_Debug = std::mem::zeroed();
            if ffi::lua_getstack(self.state, level, &raw mut record) == 0 {
                return None;
            }
            ffi::lua_getinfo(self.state, c"Sl".as_ptr(), &raw mut record);
            Some(Frame {
                is_c: CStr::from_ptr(record.what) == c"C",
                source: CStr::from_ptr(record.source).to_bytes().to_vec(),
                short_source: CStr::from_ptr(record.short_src.as_ptr()).to_bytes().to_vec(),
                line: record.currentline,
            })
        }
    }

    /// The prefix of an error message, such as `user_script:1: `.
    pub(super) fn position(&self, level: i32) -> Vec<u8> {
        let frame = self.frame(level).filter(|frame| frame.line > 0);
        frame
            .map(|frame| [frame.short_source, format!(":{}: ", frame.line).into()].concat())
            .unwrap_or_default()
    }

    /// Pushes `{err = text}`. It needs 3 free slots.
    pub fn push_error_reply(&self, text: &[u8]) {
        self.push_table(0);
        self.push_bytes(b"err");
        self.push_bytes(text);
        // SAFETY: the three values were just pushed, so nothing borrows them.
        unsafe { ffi::lua_rawset(self.state, -3) }
    }
}

/// A function on the call stack.
#[derive(Debug)]
pub struct Frame {
    pub is_c: bool,
    pub source: Vec<u8>,
    short_source: Vec<u8>,
    pub line: i32,
}

/// # Safety
/// Only Lua calls it, with two arguments.
unsafe extern "C-unwind" fn index(state: *mut ffi::lua_State) -> i32 {
    // SAFETY: both slots exist, and this frame has no destructor.
    unsafe { ffi::lua_gettable_(state, 1) };
    1
}

struct Reader<'a> {
    source: &'a [u8],
    shared: &'a Shared,
}

/// Passes the next piece of the source to the parser. A halted script has no more source.
///
/// # Safety
/// `reader` must point to a [`Reader`], and `len` must be writable.
unsafe extern "C-unwind" fn read(
    _: *mut ffi::lua_State,
    reader: *mut c_void,
    len: *mut usize,
) -> *const c_char {
    // SAFETY: `Lua::compile` and Lua pass such pointers.
    let (reader, len) = unsafe { (&mut *reader.cast::<Reader<'_>>(), &mut *len) };
    if reader.shared.meter.count(SOURCE_PIECE_STEPS) && reader.shared.pause().is_err() {
        reader.source = &[];
    }
    let piece;
    (piece, reader.source) = reader.source.split_at(reader.source.len().min(SOURCE_PIECE_BYTES));
    *len = piece.len();
    piece.as_ptr().cast()
}
