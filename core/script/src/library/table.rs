//! The `table` library. Its loops count their steps, because `#t` of a sparse table can be 2^30.

use super::read_only::{check_writable, look_through};
use crate::engine::{Done, Error, Lua, Return, Slot, Standard, Type};

/// Lua sorts up to this many small values without a pause.
const UNPAUSED_SORT_MAX: usize = 256;

/// Functions whose instructions the hook counts. The chunk returns `foreach`, `foreachi`, and a
/// function that turns any order of `sort` into a Lua function. Each loop runs in a new closure,
/// because a visitor can change the environment of its caller.
const COUNTED: &str = "
local next = ...
return function(items, visit) return (function()
    for key, value in next, items do
        local result = visit(key, value)
        if result ~= nil then return result end
    end
end)() end, function(items, visit) return (function()
    for index = 1, #items do
        local result = visit(index, items[index])
        if result ~= nil then return result end
    end
end)() end, function(is_less)
    if is_less then return function(a, b) return is_less(a, b) end end
    return function(a, b) return a < b end
end";

pub fn push(lua: &mut Lua<'_>) {
    lua.open(Standard::Table);
    let table = lua.top();
    lua.define(&[("insert", insert), ("remove", remove), ("concat", concat), ("maxn", max_key)]);
    lua.compile(COUNTED.as_bytes(), b"=table").expect("the text is valid");
    // The functions must not have the writable globals as their environment.
    lua.push_slot(Slot::Environment);
    lua.set_environment(-2);
    lua.push_slot(Slot::Globals);
    lua.get_field(-1, "next");
    lua.replace(-2);
    lua.push_guard(look_through);
    lua.call(1, None, None).expect("the chunk only defines functions");
    lua.get_field(table, "sort");
    lua.push_closure(sort);
    lua.set_field(table, "sort");
    for name in ["foreachi", "foreach"] {
        lua.push_nil();
        lua.push_closure(call_payload);
        lua.set_field(table, name);
    }
}

/// Hides a Lua function that all scripts share, so that `setfenv` cannot reach it.
fn call_payload(lua: &mut Lua<'_>) -> Done<Return> {
    lua.truncate(2);
    lua.push_payload();
    lua.insert(1);
    lua.call(lua.top() - 1, None, None).map(|()| Return::Values(lua.top()))
}

fn writable_len(lua: &mut Lua<'_>) -> Done<i32> {
    lua.check_type(1, Type::Table)?;
    check_writable(lua)?;
    Ok(lua.len(1) as i32)
}

fn insert(lua: &mut Lua<'_>) -> Done<Return> {
    let end = writable_len(lua)?.wrapping_add(1);
    let position = match lua.top() {
        2 => end,
        3 => lua.check_integer(2)? as i32,
        _ => return Err(Error::message("wrong number of arguments to 'insert'")),
    };
    for index in (position..end).rev() {
        lua.get_item(1, index);
        lua.set_item(1, index + 1);
        lua.charge(2)?;
    }
    lua.set_item(1, position);
    Ok(Return::Values(0))
}

fn remove(lua: &mut Lua<'_>) -> Done<Return> {
    let last = writable_len(lua)?;
    let position = lua.integer_or(2, last.into())? as i32;
    if !(1..=last).contains(&position) {
        return Ok(Return::Values(0));
    }
    lua.get_item(1, position);
    for index in position..last {
        lua.get_item(1, index + 1);
        lua.set_item(1, index);
        lua.charge(2)?;
    }
    lua.push_nil();
    lua.set_item(1, last);
    Ok(Return::Values(1))
}

fn concat(lua: &mut Lua<'_>) -> Done<Return> {
    let separator = if lua.is_absent(2) { b"" } else { lua.check_bytes(2)? };
    lua.check_type(1, Type::Table)?;
    let (first, last) = (lua.integer_or(3, 1)? as i32, lua.integer_or(4, lua.len(1) as i64)? as i32);
    let mut text = Vec::new();
    for index in first..=last {
        let kind = lua.get_item(1, index);
        let Some(item) = lua.bytes(-1) else {
            let kind = kind.name();
            return Err(Error::message(format!(
                "invalid value ({kind}) at index {index} in table for 'concat'"
            )));
        };
        lua.append(&mut text, item)?;
        lua.append(&mut text, if index < last { separator } else { b"" })?;
        lua.charge(if kind == Type::Number { 32 } else { 0 })?;
        lua.pop(1);
    }
    lua.push_built(&text).map(|()| Return::Values(1))
}

fn max_key(lua: &mut Lua<'_>) -> Done<Return> {
    lua.check_type(1, Type::Table)?;
    let mut max = 0.0;
    lua.for_each(1, |lua| {
        if lua.type_of(-2) == Type::Number {
            max = lua.number(-2).map_or(max, |key| key.max(max));
        }
        Ok(true)
    })?;
    lua.push_number(max);
    Ok(Return::Values(1))
}

/// Makes a long sort compare through a Lua function, so that it can pause.
fn sort(lua: &mut Lua<'_>) -> Done<Return> {
    let len = writable_len(lua)? as usize;
    let is_long = len > UNPAUSED_SORT_MAX || lua.has_large_values();
    if lua.is_c_function(2) || (lua.is_absent(2) && is_long) {
        lua.truncate(2);
        lua.push_payload();
        lua.insert(2);
        lua.call(lua.top() - 2, Some(1), None)?;
    }
    lua.charge(16 * len.min(UNPAUSED_SORT_MAX)).map(|()| Return::Delegate)
}
