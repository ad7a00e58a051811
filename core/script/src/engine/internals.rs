//! The private structures of Lua 5.1.5, as far as the engine needs them.
//!
//! Lua 5.1 receives no further releases, so this layout is fixed. [`Thread`] and [`Global`] declare only
//! the first fields of theirs, and are used only through pointers.
#![expect(unsafe_code, reason = "Lua is a C library")]

use std::ffi::{c_int, c_void};

use mlua_sys as ffi;

/// `lua_State`.
#[repr(C)]
struct Thread {
    next: *mut c_void,
    kind: u8,
    marks: u8,
    status: u8,
    top: *mut c_void,
    base: *mut c_void,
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
    allocator_data: *mut c_void,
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
