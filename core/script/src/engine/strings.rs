//! Lua's table of all strings, with a hash of all their bytes.
//!
//! Lua 5.1 interns every string by a hash of at most 32 of its bytes. Long strings that differ only in an id
//! then share a chain, and creating them takes quadratic time. This module defines the 3 symbols of Lua's
//! `lstring.c`, so the linker leaves that file out of the program. A build that links both fails.
//!
//! | invariant | reason |
//! |---|---|
//! | the hash is the same as in Redis | it decides the order of `pairs` and `cjson.encode` |
//! | no frame here has a destructor | a refused allocation raises an error with `longjmp` |
#![expect(unsafe_code, reason = "Lua is a C library")]

use std::ffi::{c_int, c_void};
use std::{ptr, slice};

use mlua_sys as ffi;

use super::internals::{Global, SWEEPING_STRINGS, Text, WHITES, bytes_of, global_of};

// SAFETY: this is its declaration in Lua's `lmem.h`.
unsafe extern "C-unwind" {
    /// Allocates through the state, so that the collector counts the bytes.
    #[link_name = "luaM_realloc_"]
    fn reallocate(state: *mut ffi::lua_State, block: *mut c_void, old: usize, new: usize) -> *mut c_void;
}

/// The hash that Lua 5.1 gives a short string, for strings of any length.
#[inline]
fn hash_of(bytes: &[u8]) -> u32 {
    let mix = |hash: u32, &byte: &u8| hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add(byte.into());
    bytes.iter().rev().fold(bytes.len() as u32, mix)
}

#[inline]
const fn bucket_of(hash: u32, bucket_count: c_int) -> usize {
    hash as usize & (bucket_count as usize - 1)
}

/// Returns the string with these bytes, and creates it if necessary.
///
/// # Safety
/// Only Lua calls it, with `len` readable bytes.
#[unsafe(export_name = "luaS_newlstr")]
unsafe extern "C-unwind" fn intern(state: *mut ffi::lua_State, start: *const u8, len: usize) -> *mut Text {
    // SAFETY: the table has `bucket_count` chains of allocated strings. An allocation runs no collector, so it
    // changes neither the table nor the bytes. The new block has room for the header, the bytes and a zero.
    unsafe {
        let (global, bytes) =
            (global_of(state), if len == 0 { &[] } else { slice::from_raw_parts(start, len) });
        let (hash, white) = (hash_of(bytes), (*global).current_white & WHITES);
        let chain = (*global).buckets.add(bucket_of(hash, (*global).bucket_count));
        let mut text = *chain;
        while !text.is_null() {
            if (*text).hash == hash && bytes_of(text) == bytes {
                // The other white marks garbage that the collector has not freed yet.
                if (*text).marks & (white ^ WHITES) != 0 {
                    (*text).marks ^= WHITES;
                }
                return text;
            }
            text = (*text).next;
        }
        let text = reallocate(state, ptr::null_mut(), 0, size_of::<Text>() + len + 1).cast::<Text>();
        text.write(Text { next: *chain, kind: ffi::LUA_TSTRING as u8, marks: white, keyword: 0, hash, len });
        let content = text.add(1).cast::<u8>();
        content.copy_from_nonoverlapping(bytes.as_ptr(), len);
        content.add(len).write(0);
        *chain = text;
        (*global).string_count += 1;
        // The memory limit keeps the count far from an overflow.
        if (*global).string_count > (*global).bucket_count as u32 {
            resize(state, 2 * (*global).bucket_count);
        }
        text
    }
}

/// Moves all strings to a table of `bucket_count` chains, unless the collector is walking the old one.
///
/// # Safety
/// `state` must be a live thread, and `bucket_count` a power of 2.
#[unsafe(export_name = "luaS_resize")]
unsafe extern "C-unwind" fn resize(state: *mut ffi::lua_State, bucket_count: c_int) {
    let bytes = |count: c_int| count as usize * size_of::<*mut Text>();
    // SAFETY: each table has as many chains as its count says. A new state has a null table of 0 chains.
    unsafe {
        let global: *mut Global = global_of(state);
        if (*global).collector_phase == SWEEPING_STRINGS {
            return;
        }
        let buckets = reallocate(state, ptr::null_mut(), 0, bytes(bucket_count)).cast::<*mut Text>();
        buckets.write_bytes(0, bucket_count as usize);
        let (old_buckets, old_count) = ((*global).buckets, (*global).bucket_count);
        for index in 0..old_count as usize {
            let mut text = *old_buckets.add(index);
            while !text.is_null() {
                let chain = buckets.add(bucket_of((*text).hash, bucket_count));
                let rest = std::mem::replace(&mut (*text).next, *chain);
                (*chain, text) = (text, rest);
            }
        }
        ((*global).buckets, (*global).bucket_count) = (buckets, bucket_count);
        reallocate(state, old_buckets.cast(), bytes(old_count), 0);
    }
}

/// Only `newproxy` and the libraries that are not loaded create userdata.
#[unsafe(export_name = "luaS_newudata")]
extern "C" fn create_userdata(_: *mut ffi::lua_State, _: usize, _: *mut c_void) -> *mut c_void {
    unreachable!("scripts cannot create userdata")
}

#[cfg(test)]
mod tests {
    use super::super::state::State;
    use super::*;

    /// The comparisons that finding each string once takes, after `count` similar ones were created.
    fn comparisons(count: i32) -> usize {
        State::new().enter(|lua| {
            lua.push_table(0);
            for id in 1..=count {
                lua.push_bytes(format!("{id:08}{}", "x".repeat(1_016)).as_bytes());
                lua.set_item(-2, id);
            }
            // SAFETY: the state is open, and its table has `bucket_count` chains.
            unsafe {
                let global = global_of(lua.thread());
                let next = |text: &*mut Text| Some((**text).next).filter(|next| !next.is_null());
                let heads = slice::from_raw_parts((*global).buckets, (*global).bucket_count as usize);
                let chains = heads.iter().filter(|head| !head.is_null());
                let lengths = chains.map(|&head| std::iter::successors(Some(head), next).count());
                lengths.map(|length| length * (length + 1) / 2).sum()
            }
        })
    }

    #[test]
    fn strings_that_differ_only_in_an_id_take_linear_work() {
        for count in [3_000, 30_000] {
            let comparisons = comparisons(count);
            assert!(comparisons < 2 * count as usize, "{comparisons} comparisons for {count} strings");
        }
    }
}
