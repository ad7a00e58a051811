//! What a script can reach: the safe parts of Lua's standard library, and the libraries of Redis.
//!
//! All of it is read-only, because one Lua state runs the scripts of many clients.

mod base;
mod bit;
mod json;
mod message_pack;
mod packing;
mod pattern;
mod read_only;
mod redis;
mod string;
mod table;

use super::engine::{Done, Error, Lua, Return, Slot, Standard, Type};

/// The deepest nesting of a JSON text, a MessagePack value or a reply.
pub const DEPTH_MAX: usize = 1000;

/// The globals that hold the arguments of a script.
pub const ARGUMENTS: [(Slot, &str); 2] = [(Slot::Keys, "KEYS"), (Slot::Arguments, "ARGV")];

/// Pushes the table of a library.
type Push = fn(&mut Lua<'_>);

/// Fills a new state.
pub fn install(lua: &mut Lua<'_>) {
    for slot in [Slot::Proxies, Slot::Compiled] {
        lua.push_table(0);
        lua.set_slot(slot);
    }
    lua.open(Standard::Base);
    lua.push_copy(1);
    lua.set_slot(Slot::Globals);
    read_only::push_proxy(lua, 1);
    lua.set_slot(Slot::Environment);
    let libraries: [(&str, Push); 9] = [
        ("table", table::push),
        ("string", string::push),
        ("math", base::push_math),
        ("coroutine", base::push_coroutine),
        ("cjson", json::push),
        ("cmsgpack", message_pack::push),
        ("struct", packing::push),
        ("bit", bit::push),
        ("redis", redis::push),
    ];
    for (name, push) in libraries {
        push(lua);
        read_only::protect(lua);
        lua.set_field(1, name);
    }
    base::restrict(lua);
    string::hide_metatable(lua);
    lua.push_slot(Slot::Environment);
    lua.set_field(1, "_G");
    forbid_missing_fields(lua);

    lua.push_table(0);
    redis::push_for_loading(lua);
    forbid_missing_fields(lua);
    read_only::protect(lua);
    lua.set_field(-2, "redis");
    forbid_missing_fields(lua);
    lua.set_slot(Slot::LoadGlobals);

    lua.push_native(redis::locate_error);
    lua.set_slot(Slot::ErrorHandler);
    lua.truncate(0);
    reset(lua);
}

/// Undoes what a run may have changed.
pub fn reset(lua: &mut Lua<'_>) {
    lua.reset_environment();
    if lua.context().has_json_settings.take() {
        lua.push_nil();
        lua.set_slot(Slot::JsonSettings);
    }
}

/// Removes the arguments of the last script. The next script needs no such call, because it replaces them.
pub fn forget_arguments(lua: &mut Lua<'_>) {
    lua.push_slot(Slot::Keys);
    let has_none = lua.is_absent(-1);
    lua.pop(1);
    if has_none {
        return;
    }
    lua.push_slot(Slot::Globals);
    for (slot, name) in ARGUMENTS {
        lua.push_nil();
        lua.set_field(-2, name);
        lua.push_nil();
        lua.set_slot(slot);
    }
    lua.pop(1);
}

/// Makes `_G` show the table in `slot`.
pub fn show_globals(lua: &mut Lua<'_>, slot: Slot) {
    lua.push_slot(Slot::Environment);
    lua.push_slot(slot);
    read_only::redirect(lua);
}

/// Makes reading an absent field of the table on top an error.
fn forbid_missing_fields(lua: &mut Lua<'_>) {
    lua.push_table(0);
    lua.define(&[("__index", missing_field)]);
    lua.set_metatable(-2);
}

fn missing_field(lua: &mut Lua<'_>) -> Done<Return> {
    let name =
        lua.bytes(2).ok_or_else(|| Error::message("a global variable must have a string as its name"))?;
    Err(Error::Message([b"Script attempted to access nonexistent global variable '", name, b"'"].concat()))
}

/// The part of `bytes` that a C function would see.
pub fn until_zero(bytes: &[u8]) -> &[u8] {
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}

/// The key at `index`, if an array could have it.
fn array_index(lua: &Lua<'_>, index: i32) -> Option<usize> {
    let key = if lua.type_of(index) == Type::Number { lua.number(index)? } else { return None };
    (key >= 1.0 && f64::from(key as i32) == key).then_some(key as usize)
}
