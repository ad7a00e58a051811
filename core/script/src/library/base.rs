//! The basic functions, `coroutine` and `math`.

use super::read_only::{check_writable, hide_globals, look_through};
use crate::engine::{Done, Error, Lua, Return, Slot, Standard, Type};

/// Lua's limit on the values of one C function.
const RESULTS_MAX: i64 = 8000;

/// Removes or guards the basic functions in the table on top.
pub fn restrict(lua: &mut Lua<'_>) {
    // `newproxy` creates finalizers, which would run in another client's script.
    for name in ["dofile", "loadfile", "print", "newproxy"] {
        lua.push_nil();
        lua.set_field(-2, name);
    }
    lua.guard(&[
        ("rawset", check_writable),
        ("setmetatable", check_writable),
        ("rawget", look_through),
        ("next", look_through),
        ("getfenv", |_| Ok(Return::DelegateThen(hide_globals))),
        ("xpcall", xpcall),
        ("unpack", unpack),
        ("tonumber", charge_strings),
    ]);
    lua.define(&[
        ("pcall", pcall),
        ("load", load),
        ("loadstring", load_string),
        ("collectgarbage", collect_garbage),
    ]);
    lua.get_field(-1, "next");
    lua.get_field(-2, "pairs");
    lua.push_closure(|_| Ok(Return::Delegate));
    lua.set_field(-2, "pairs");
}

/// Guards a function whose time is linear in its arguments.
pub fn charge_strings(lua: &mut Lua<'_>) -> Done<Return> {
    for index in 1..=lua.top() {
        let is_string = lua.type_of(index) == Type::String;
        lua.charge(if is_string { lua.bytes(index).map_or(0, <[u8]>::len) / 2 } else { 16 })?;
    }
    Ok(Return::Delegate)
}

/// Like Lua's, but an error reply is caught as its text.
fn pcall(lua: &mut Lua<'_>) -> Done<Return> {
    lua.check_any(1)?;
    lua.push_bool(true);
    lua.insert(1);
    match lua.call(lua.top() - 2, None, None) {
        Ok(()) => return Ok(Return::Values(lua.top())),
        Err(Error::OnStack) => {}
        Err(error) => return Err(error),
    }
    if lua.type_of(2) == Type::Table {
        if matches!(lua.get_field(2, "err"), Type::String | Type::Number) {
            lua.replace(2);
        }
        lua.truncate(2);
    }
    lua.push_bool(false);
    lua.replace(1);
    Ok(Return::Values(2))
}

/// Lua calls the message handler without the hook if the hook has raised the error. So the handler
/// goes behind the trampoline, which does not call it in a halted script.
fn xpcall(lua: &mut Lua<'_>) -> Done<Return> {
    if lua.type_of(2) == Type::Function {
        lua.truncate(2);
        lua.push_nil();
        lua.push_closure(|lua| {
            lua.truncate(1);
            lua.push_payload();
            lua.insert(1);
            lua.call(lua.top() - 1, Some(1), None).map(|()| Return::Values(1))
        });
    }
    Ok(Return::Delegate)
}

/// Lua computes the number of results in an `int`, which can overflow.
fn unpack(lua: &mut Lua<'_>) -> Done<Return> {
    lua.check_type(1, Type::Table)?;
    let (first, last) = (lua.integer_or(2, 1)? as i32, lua.integer_or(3, lua.len(1) as i64)? as i32);
    let count = i64::from(last) - i64::from(first) + 1;
    if count > RESULTS_MAX || (count > 0 && !lua.reserve(count as i32)) {
        return Err(Error::message("too many results to unpack"));
    }
    (first..=last).for_each(|index| _ = lua.get_item(1, index));
    lua.charge(count.max(0) as usize)?;
    Ok(Return::Values(count.max(0) as i32))
}

fn load_string(lua: &mut Lua<'_>) -> Done<Return> {
    let source = lua.check_bytes(1)?;
    let name = if lua.is_absent(2) { source } else { lua.check_bytes(2)? };
    let compiled = lua.compile(source, name);
    function_or_message(lua, compiled)
}

fn load(lua: &mut Lua<'_>) -> Done<Return> {
    let name = if lua.is_absent(2) { b"=(load)" } else { lua.check_bytes(2)? };
    lua.check_type(1, Type::Function)?;
    let mut source = Vec::new();
    let compiled = loop {
        let _held = lua.hold(source.len());
        lua.push_copy(1);
        if let Err(error) = lua.call(0, Some(1), None) {
            break Err(error);
        }
        match lua.bytes(-1) {
            Some(piece) if !piece.is_empty() => lua.append(&mut source, piece)?,
            None if lua.type_of(-1) != Type::Nil => {
                lua.push_bytes(b"reader function must return a string");
                break Err(Error::OnStack);
            }
            _ => break lua.compile(&source, name),
        }
        lua.pop(1);
    };
    function_or_message(lua, compiled)
}

fn function_or_message(lua: &mut Lua<'_>, compiled: Done) -> Done<Return> {
    match compiled {
        Err(Error::OnStack) => {
            lua.push_nil();
            lua.insert(-2);
            Ok(Return::Values(2))
        }
        other => other.map(|()| Return::Values(1)),
    }
}

/// A script cannot stop or tune the collector, because later scripts share it.
fn collect_garbage(lua: &mut Lua<'_>) -> Done<Return> {
    let option = if lua.is_absent(1) { b"collect" } else { lua.check_bytes(1)? };
    match option {
        b"count" => lua.push_number(lua.used_bytes() as f64 / 1024.0),
        b"collect" | b"step" => {
            lua.charge_bytes(lua.used_bytes())?;
            lua.collect_garbage()?;
            if option == b"step" { lua.push_bool(true) } else { lua.push_number(0.0) }
        }
        b"stop" | b"restart" => lua.push_number(0.0),
        b"setpause" | b"setstepmul" => lua.push_number(200.0),
        _ => return Err(Error::argument(1, format!("invalid option '{}'", String::from_utf8_lossy(option)))),
    }
    Ok(Return::Values(1))
}

pub fn push_coroutine(lua: &mut Lua<'_>) {
    lua.push_slot(Slot::Globals);
    lua.get_field(-1, "coroutine");
    lua.replace(-2);
    lua.guard(&[("resume", |lua| resume(lua, 1))]);
    lua.get_field(-1, "wrap");
    lua.push_nil();
    lua.push_closure(wrap);
    lua.set_field(-2, "wrap");
}

/// The cost of switching to a coroutine.
const RESUME_STEPS: usize = 128;

fn resume(lua: &Lua<'_>, coroutine: i32) -> Done<Return> {
    lua.prepare_resume(coroutine, lua.top());
    lua.charge(RESUME_STEPS).map(|()| Return::Delegate)
}

/// Calls Lua's `wrap`, which is the payload, and guards the function that it returns.
fn wrap(lua: &mut Lua<'_>) -> Done<Return> {
    if lua.type_of(1) != Type::Function || lua.is_c_function(1) {
        return Err(Error::argument(1, "Lua function expected"));
    }
    lua.push_payload();
    lua.push_copy(1);
    lua.call(1, Some(1), None)?;
    lua.push_guard(|lua| {
        lua.push_payload();
        let delegate = resume(lua, lua.top());
        lua.pop(1);
        delegate
    });
    Ok(Return::Values(1))
}

pub fn push_math(lua: &mut Lua<'_>) {
    lua.open(Standard::Math);
    lua.define(&[("random", random), ("randomseed", random_seed)]);
}

/// The generator is POSIX's `lrand48`, so a seed gives the same numbers as in Redis.
fn random(lua: &mut Lua<'_>) -> Done<Return> {
    let state = &lua.context().random;
    state.set(state.get().wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & ((1 << 48) - 1));
    let fraction = ((state.get() >> 17) % i32::MAX as u64) as f64 / f64::from(i32::MAX);
    let bound = |index| lua.check_integer(index).map(|bound| f64::from(bound as i32));
    let (low, high) = match lua.top() {
        0 => {
            lua.push_number(fraction);
            return Ok(Return::Values(1));
        }
        1 => (1.0, bound(1)?),
        2 => (bound(1)?, bound(2)?),
        _ => return Err(Error::message("wrong number of arguments")),
    };
    if low > high {
        return Err(Error::argument(lua.top(), "interval is empty"));
    }
    lua.push_number((fraction * (high - low + 1.0)).floor() + low);
    Ok(Return::Values(1))
}

fn random_seed(lua: &mut Lua<'_>) -> Done<Return> {
    lua.context().random.set(u64::from(lua.check_integer(1)? as u32) << 16 | 0x330E);
    Ok(Return::Values(0))
}
