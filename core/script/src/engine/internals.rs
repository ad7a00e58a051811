//! The private structures of Lua 5.1.5, as far as the engine needs them.
//!
//! Lua 5.1 receives no further releases, so this layout is fixed. Some of them declare only their first
//! fields, and all are used only through pointers. The engine reads the stack directly, because a call
//! into the C library costs more than such a read.
#![expect(unsafe_code, reason = "Lua is a C library")]

use std::ffi::{c_int, c_void};

use mlua_sys as ffi;

/// `TValue`.
#[derive(Clone, Copy)]
#[repr(C)]
pub(super) struct Value {
    pub content: Content,
    pub kind: c_int,
}

/// `Value`. [`Value::kind`] says which field is valid.
#[derive(Clone, Copy)]
#[repr(C)]
pub(super) union Content {
    pub number: f64,
    pub text: *const Text,
    pub table: *const Table,
    pub closure: *const Closure,
}

/// `Closure`.
#[repr(C)]
pub(super) struct Closure {
    next: *mut c_void,
    kind: u8,
    marks: u8,
    is_c: u8,
    upvalue_count: u8,
    gray: *mut c_void,
    environment: *const Table,
    /// A C function has something else here.
    prototype: *const Prototype,
}

/// `Proto`.
#[repr(C)]
struct Prototype {
    next: *mut c_void,
    kind: u8,
    marks: u8,
    constants: *const Value,
    code: *const u32,
    nested: *const *const Prototype,
    debug_tables: [*const c_void; 4],
    upvalue_count: c_int,
    constant_count: c_int,
    code_len: c_int,
    line_count: c_int,
    nested_count: c_int,
}

impl Closure {
    /// False if neither it nor a function that it defines has an assignment to a global.
    pub fn may_set_globals(&self) -> bool {
        // SAFETY: only Lua creates closures, and that of a Lua function keeps its prototype alive.
        self.is_c != 0 || unsafe { &*self.prototype }.may_set_globals()
    }
}

impl Prototype {
    /// Lua nests at most 200 functions.
    fn may_set_globals(&self) -> bool {
        const OPCODE_MASK: u32 = 0x3f;
        const OP_SETGLOBAL: u32 = 7;
        // SAFETY: the parser has finished both arrays, and the prototype keeps the nested ones alive.
        unsafe {
            (0..self.code_len as usize).any(|at| *self.code.add(at) & OPCODE_MASK == OP_SETGLOBAL)
                || (0..self.nested_count as usize).any(|at| (**self.nested.add(at)).may_set_globals())
        }
    }
}

/// `Table`.
#[repr(C)]
pub(super) struct Table {
    next: *mut c_void,
    kind: u8,
    marks: u8,
    absent_metamethods: u8,
    node_count_log: u8,
    metatable: *const Table,
    array: *mut Value,
    /// Each `Node` begins with its value and its key. A table without any has one shared, empty node.
    nodes: *const [Value; 2],
    last_free: *mut c_void,
    gray: *mut c_void,
    array_len: c_int,
}

impl Table {
    /// Whether it has had a key outside its array since it was last resized.
    pub fn has_nodes(&self) -> bool {
        // SAFETY: only Lua creates tables, and each has a node.
        let [_, key] = unsafe { &*self.nodes };
        self.node_count_log > 0 || key.kind != ffi::LUA_TNIL
    }

    /// Whether it has an array of `len` values, and nothing else.
    pub fn is_bare_array(&self, len: usize) -> bool {
        self.array_len as usize == len && self.metatable.is_null() && !self.has_nodes()
    }
}

/// `lua_State`.
#[repr(C)]
pub(super) struct Thread {
    next: *mut c_void,
    kind: u8,
    marks: u8,
    status: u8,
    /// The first free slot of the stack.
    pub top: *mut Value,
    /// The first slot of the running function.
    pub base: *mut Value,
    global: *mut Global,
    call: *const Call,
}

/// `CallInfo`.
#[repr(C)]
struct Call {
    base: *mut c_void,
    function: *mut c_void,
    top: *mut c_void,
    instruction: *const c_void,
    /// How many results the caller takes, or -1 for all.
    results: c_int,
}

/// `global_State`.
#[repr(C)]
pub(super) struct Global {
    /// The chains of the string table. Their number is a power of 2.
    pub buckets: *mut *mut Text,
    pub string_count: u32,
    pub bucket_count: c_int,
    allocator: *mut c_void,
    pub allocator_data: *mut c_void,
    /// It has the white bit that marks new objects.
    pub current_white: u8,
    pub collector_phase: u8,
}

/// `TString`. The bytes and a zero follow it.
#[repr(C)]
pub(super) struct Text {
    pub next: *mut Text,
    pub kind: u8,
    pub marks: u8,
    /// The number of the keyword that it spells, or 0.
    pub keyword: u8,
    /// The hash by which tables place it.
    pub hash: u32,
    pub len: usize,
}

const _: () = assert!(size_of::<Text>().is_multiple_of(size_of::<f64>()));

/// The bits of [`Text::marks`] for the collector's 2 shades of white.
pub(super) const WHITES: u8 = 0b11;
/// The [`Global::collector_phase`] in which the collector walks the string table.
pub(super) const SWEEPING_STRINGS: u8 = 2;

/// # Safety
/// `text` must be a string that outlives `'a`.
#[inline]
pub(super) unsafe fn bytes_of<'a>(text: *const Text) -> &'a [u8] {
    // SAFETY: the bytes follow the header in the same allocation.
    unsafe { std::slice::from_raw_parts(text.add(1).cast(), (*text).len) }
}

/// # Safety
/// `state` must be a live thread.
#[inline]
pub(super) unsafe fn global_of(state: *mut ffi::lua_State) -> *mut Global {
    // SAFETY: a thread begins with these fields.
    unsafe { (*state.cast::<Thread>()).global }
}

/// Whether the caller of the running function takes any of its results.
///
/// # Safety
/// `state` must be a live thread.
#[inline]
pub(super) unsafe fn are_results_used(state: *mut ffi::lua_State) -> bool {
    // SAFETY: a thread begins with these fields, and always has a current call.
    unsafe { (*(*state.cast::<Thread>()).call).results != 0 }
}
