//! Read-only tables. Lua 5.1 has none, so a script sees an empty proxy that forwards reads.
//!
//! Every function that bypasses metatables calls [`check_writable`] or [`look_through`]. A script
//! that assigns to no global has the real table of globals as its environment, because a proxy slows
//! each read. Only `getfenv` could reveal that table, and it calls [`hide_globals`].

use crate::engine::{Done, Error, Lua, Return, Slot, Type};

const MESSAGE: &str = "Attempt to modify a readonly table";

/// Pushes a proxy for `table`.
pub fn push_proxy(lua: &mut Lua<'_>, table: i32) {
    let table = lua.absolute(table);
    push_bare_proxy(lua, table);
    // `getmetatable` must not reveal the table, so it returns another proxy.
    assert!(lua.push_metatable(-1));
    lua.push_table(0);
    push_bare_proxy(lua, lua.top());
    assert!(lua.push_metatable(-1));
    lua.push_bool(false);
    lua.set_field(-2, "__metatable");
    lua.pop(1);
    lua.set_field(-3, "__metatable");
    lua.pop(2);
}

fn push_bare_proxy(lua: &mut Lua<'_>, table: i32) {
    lua.push_table(0);
    lua.push_table(0);
    lua.define(&[("__newindex", |_| Err(Error::message(MESSAGE)))]);
    lua.set_metatable(-2);
    lua.push_copy(-1);
    lua.push_copy(table);
    redirect(lua);
}

/// Replaces the table on top with a proxy for it.
pub fn protect(lua: &mut Lua<'_>) {
    push_proxy(lua, -1);
    lua.replace(-2);
}

/// Pops a table and then a proxy, and makes the proxy show the table.
pub fn redirect(lua: &mut Lua<'_>) {
    assert!(lua.push_metatable(-2));
    lua.push_copy(-2);
    lua.set_field(-2, "__index");
    lua.pop(1);
    lua.push_slot(Slot::Proxies);
    lua.insert(-3);
    lua.set(-3).expect("a table is a valid key");
    lua.pop(1);
}

/// Pushes the table behind the first argument, if that is a proxy.
fn push_hidden(lua: &mut Lua<'_>) -> bool {
    if lua.type_of(1) != Type::Table || !lua.push_metatable(1) {
        return false;
    }
    lua.push_slot(Slot::Proxies);
    lua.replace(-2);
    lua.push_copy(1);
    let is_proxy = lua.get(-2) == Type::Table;
    lua.replace(-2);
    if !is_proxy {
        lua.pop(1);
    }
    is_proxy
}

/// Guards a function that writes to its first argument.
pub fn check_writable(lua: &mut Lua<'_>) -> Done<Return> {
    if push_hidden(lua) { Err(Error::Plain(MESSAGE)) } else { Ok(Return::Delegate) }
}

/// Guards a function that reads its first argument and does not return it.
pub fn look_through(lua: &mut Lua<'_>) -> Done<Return> {
    if push_hidden(lua) {
        lua.replace(1);
    }
    Ok(Return::Delegate)
}

/// Returns the value on top, or `_G` if that is the table behind `_G`.
pub fn hide_globals(lua: &mut Lua<'_>) -> Done<Return> {
    lua.push_slot(Slot::Globals);
    if lua.is_same_table(-1, -2) {
        lua.push_slot(Slot::Environment);
    } else {
        lua.pop(1);
    }
    Ok(Return::Values(1))
}
