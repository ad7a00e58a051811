//! The `redis` table.

use pinion_protocol::resp::limits::{BULK_BYTES_MAX, REQUEST_BYTES_MAX};
use pinion_protocol::resp::{OwnedRequest, Protocol};

use super::until_zero;
use crate::convert::{DoubleText, error_text, push_reply};
use crate::engine::{Called, Done, Error, Halt, Lua, Return, Slot, Type, truncate};
use crate::source::{Digest, Flags, Function, check_name};

/// What a command costs besides its bytes.
const CALL_STEPS: usize = 64;
/// The buffers of a command are kept for the next one if its request and its reply have at most this many bytes.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// One run logs at most this many lines, each of at most this many bytes.
const LOG_LINES_MAX: u32 = 100;
const LOG_LINE_BYTES_MAX: usize = 1024;

/// Pushes the table that scripts and functions see.
pub fn push(lua: &mut Lua<'_>) {
    push_common(lua);
    lua.define(&[
        ("call", |lua| call(lua, true)),
        ("pcall", |lua| call(lua, false)),
        ("acl_check_cmd", may_call),
        ("sha1hex", sha1_hex),
        ("error_reply", |lua| make_reply(lua, "err")),
        ("status_reply", |lua| make_reply(lua, "ok")),
        ("setresp", set_protocol),
        ("set_repl", set_replication),
        ("replicate_commands", |lua| boolean(lua, true)),
        // There is no debugger, so these do what they do outside a debugging session.
        ("breakpoint", |lua| boolean(lua, false)),
        ("debug", |_| Ok(Return::Values(0))),
    ]);
    constants(
        lua,
        &[("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)],
    );
}

/// Pushes the table that a library sees while it is being loaded.
pub fn push_for_loading(lua: &mut Lua<'_>) {
    push_common(lua);
    lua.define(&[("register_function", register_function)]);
}

fn push_common(lua: &mut Lua<'_>) {
    lua.push_table(0);
    lua.define(&[("log", log)]);
    constants(lua, &[("LOG_DEBUG", 0), ("LOG_VERBOSE", 1), ("LOG_NOTICE", 2), ("LOG_WARNING", 3)]);
    constants(lua, &[("REDIS_VERSION_NUM", 0x07_02_04)]);
    lua.push_bytes(pinion_command::REDIS_VERSION.as_bytes());
    lua.set_field(-2, "REDIS_VERSION");
}

fn constants(lua: &mut Lua<'_>, constants: &[(&str, i32)]) {
    for &(name, value) in constants {
        lua.push_number(value.into());
        lua.set_field(-2, name);
    }
}

fn boolean(lua: &Lua<'_>, value: bool) -> Done<Return> {
    lua.push_bool(value);
    Ok(Return::Values(1))
}

/// Fills `request` with the command that the arguments spell, and pops them.
fn take_request(lua: &mut Lua<'_>, request: &mut OwnedRequest) -> Done {
    let (count, mut bytes) = (lua.top(), 0);
    if count == 0 {
        return Err(Error::reply("Please specify at least one argument for this redis lib call"));
    }
    request.clear();
    for index in 1..count + 1 {
        let number;
        let text = match lua.string(index) {
            Some(text) => text,
            None if lua.type_of(index) == Type::Number => {
                number = DoubleText::of(lua.number(index).unwrap_or_default());
                number.bytes()
            }
            None => return Err(Error::reply("Lua redis lib command arguments must be strings or integers")),
        };
        bytes += text.len();
        if text.len() > BULK_BYTES_MAX || bytes > REQUEST_BYTES_MAX {
            return lua.halt(Halt::Request);
        }
        request.push(text);
    }
    lua.truncate(0);
    lua.charge(CALL_STEPS + count as usize)?;
    lua.charge_bytes(bytes)
}

/// Lends the buffers for a request and its reply. No Lua code runs meanwhile, so no other command needs them.
#[inline(always)]
fn with_buffers(
    lua: &mut Lua<'_>,
    work: impl FnOnce(&mut Lua<'_>, &mut OwnedRequest, &mut Vec<u8>) -> Done<Return>,
) -> Done<Return> {
    let buffers = &mut *lua.context().buffers.borrow_mut();
    let result = work(lua, &mut buffers.0, &mut buffers.1);
    if buffers.0.bytes() + buffers.1.len() > KEPT_BYTES_MAX {
        *buffers = Default::default();
    }
    buffers.1.clear();
    result
}

fn call(lua: &mut Lua<'_>, raises: bool) -> Done<Return> {
    with_buffers(lua, |lua, request, reply| {
        match take_request(lua, request) {
            Err(Error::Reply(text)) if !raises => {
                lua.push_error_reply(&text);
                return Ok(Return::Values(1));
            }
            taken => taken?,
        }
        let (protocol, is_used) = (lua.context().protocol.get(), lua.are_results_used());
        let called = Called { request: request.as_request(), protocol, is_used };
        lua.with_host(|host, fiber| host.call(fiber, called, reply))?;
        if is_used || reply.starts_with(b"-") {
            return answer(lua, reply, raises);
        }
        lua.charge_bytes(reply.len()).map(|()| Return::Values(0))
    })
}

fn may_call(lua: &mut Lua<'_>) -> Done<Return> {
    with_buffers(lua, |lua, request, reply| {
        take_request(lua, request)?;
        lua.with_host(|host, _| {
            reply.extend_from_slice(host.may_call(request.as_request()));
            Ok(())
        })?;
        answer(lua, reply, true)
    })
}

fn answer(lua: &mut Lua<'_>, reply: &[u8], raises: bool) -> Done<Return> {
    push_reply(lua, &mut { reply })?;
    if raises && reply.starts_with(b"-") { Err(Error::OnStack) } else { Ok(Return::Values(1)) }
}

fn sha1_hex(lua: &mut Lua<'_>) -> Done<Return> {
    if lua.top() != 1 {
        return Err(Error::reply("wrong number of arguments"));
    }
    let text = lua.pinned_bytes(1).unwrap_or_default();
    let digest = Digest::of_pieces(text, |piece| lua.charge(16 + piece.len() / 2))?;
    lua.push_bytes(digest.hex());
    Ok(Return::Values(1))
}

fn make_reply(lua: &mut Lua<'_>, field: &str) -> Done<Return> {
    if lua.top() != 1 || lua.type_of(1) != Type::String {
        lua.push_error_reply(b"ERR wrong number or type of arguments");
    } else if field == "err" {
        let text = until_zero(lua.check_bytes(1)?);
        lua.charge_bytes(text.len())?;
        lua.push_error_reply(&error_text(text.strip_prefix(b"-").unwrap_or(text)));
    } else {
        lua.push_table(0);
        lua.push_copy(1);
        lua.set_field(-2, field);
    }
    Ok(Return::Values(1))
}

/// The only argument as an integer. Anything but a number counts as 0.
fn only_integer(lua: &Lua<'_>, complaint: &str) -> Done<i64> {
    if lua.top() == 1 { Ok(lua.number(1).map_or(0, truncate)) } else { Err(Error::reply(complaint)) }
}

fn set_protocol(lua: &mut Lua<'_>) -> Done<Return> {
    lua.context().protocol.set(match only_integer(lua, "redis.setresp() requires one argument.")? {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => return Err(Error::reply("RESP version must be 2 or 3.")),
    });
    Ok(Return::Values(0))
}

/// Checks its argument only: every write is replicated.
fn set_replication(lua: &mut Lua<'_>) -> Done<Return> {
    match only_integer(lua, "redis.set_repl() requires two arguments.")? {
        0..=3 => Ok(Return::Values(0)),
        _ => {
            Err(Error::reply("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."))
        }
    }
}

fn log(lua: &mut Lua<'_>) -> Done<Return> {
    if lua.top() < 2 {
        return Err(Error::reply("redis.log() requires two arguments or more."));
    }
    let level = lua.number(1).ok_or_else(|| Error::reply("First argument must be a number (log level)."))?;
    if !(0..=3).contains(&truncate(level)) {
        return Err(Error::reply("Invalid debug level."));
    }
    let logged = &lua.context().logged_lines;
    if logged.replace(logged.get().saturating_add(1)) < LOG_LINES_MAX {
        let words = (2..=lua.top()).filter_map(|index| lua.bytes(index));
        let line: Vec<u8> =
            words.flat_map(|word| b" ".iter().chain(word)).take(LOG_LINE_BYTES_MAX).copied().collect();
        let line = line.escape_ascii();
        match truncate(level) {
            3 => tracing::warn!("script:{line}"),
            2 => tracing::info!("script:{line}"),
            _ => tracing::debug!("script:{line}"),
        }
    }
    Ok(Return::Values(0))
}

/// The message handler of a script. It notes where the error was raised, and turns any value but a
/// table into an error reply.
pub fn locate_error(lua: &mut Lua<'_>) -> Done<Return> {
    let frame = lua.frame(1).and_then(|frame| if frame.is_c { lua.frame(2) } else { Some(frame) });
    lua.context().failed_at.set(frame.map(|frame| (frame.source, frame.line)));
    lua.truncate(1);
    let text = match lua.type_of(1) {
        Type::Table => return Ok(Return::Values(1)),
        Type::Boolean if lua.is_true(1) => b"true",
        Type::Boolean => &b"false"[..],
        kind => lua.bytes(1).unwrap_or(kind.name().as_bytes()),
    };
    lua.push_error_reply(&[b"ERR ", text].concat());
    Ok(Return::Values(1))
}

fn register_function(lua: &mut Lua<'_>) -> Done<Return> {
    if lua.context().registered.borrow().is_none() {
        return Err(Error::reply("redis.register_function can only be called on FUNCTION LOAD command"));
    }
    let function = match lua.top() {
        1 => named_arguments(lua)?,
        2 => {
            let name = text(lua, 1, "first argument to redis.register_function must be a string")?;
            if lua.type_of(2) != Type::Function {
                return Err(Error::reply("second argument to redis.register_function must be a function"));
            }
            Function { name, ..Function::default() }
        }
        _ => return Err(Error::reply("wrong number of arguments to redis.register_function")),
    };
    check_name(&function.name).map_err(Error::reply)?;
    lua.push_slot(Slot::Registered);
    if lua.get_field(-1, &function.name) != Type::Nil {
        return Err(Error::reply("Function already exists in the library"));
    }
    lua.push_copy(2);
    lua.set_field(-3, &function.name);
    // The descriptions are kept outside the Lua heap, so each byte counts as a step.
    lua.charge(CALL_STEPS + function.name.len() + function.description.as_ref().map_or(0, Vec::len))?;
    lua.context().registered.borrow_mut().get_or_insert_default().push(function);
    Ok(Return::Values(0))
}

fn text(lua: &Lua<'_>, index: i32, complaint: &str) -> Done<Vec<u8>> {
    lua.bytes(index).map(<[u8]>::to_vec).ok_or_else(|| Error::reply(complaint))
}

/// Reads the table in argument 1, and pushes its callback.
fn named_arguments(lua: &mut Lua<'_>) -> Done<Function> {
    if lua.type_of(1) != Type::Table {
        return Err(Error::reply(
            "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
        ));
    }
    let (mut function, mut name) = (Function::default(), None);
    lua.push_nil();
    lua.for_each(1, |lua| {
        let key = text(lua, -2, "named argument key given to redis.register_function is not a string")?;
        match (&key.to_ascii_lowercase()[..], lua.type_of(-1)) {
            (b"function_name", _) => {
                name = Some(text(
                    lua,
                    -1,
                    "function_name argument given to redis.register_function must be a string",
                )?);
            }
            (b"description", _) => {
                let complaint = "description argument given to redis.register_function must be a string";
                function.description = Some(text(lua, -1, complaint)?);
            }
            (b"callback", Type::Function) => {
                lua.push_copy(-1);
                lua.replace(2);
            }
            (b"callback", _) => {
                return Err(Error::reply(
                    "callback argument given to redis.register_function must be a function",
                ));
            }
            (b"flags", Type::Table) => function.flags = flags(lua)?,
            (b"flags", _) => {
                return Err(Error::reply(
                    "flags argument to redis.register_function must be a table representing function flags",
                ));
            }
            _ => return Err(Error::reply("unknown argument given to redis.register_function")),
        }
        Ok(true)
    })?;
    function.name =
        name.ok_or_else(|| Error::reply("redis.register_function must get a function name argument"))?;
    if lua.type_of(2) == Type::Nil {
        return Err(Error::reply("redis.register_function must get a callback argument"));
    }
    Ok(function)
}

/// Reads the array of flags on top.
fn flags(lua: &mut Lua<'_>) -> Done<Flags> {
    let (mut flags, mut index) = (Flags::default(), 1);
    while lua.get_item(-1, index) != Type::Nil {
        let name = text(lua, -1, "unknown flag given")?.to_ascii_lowercase();
        flags = flags.with(&name).ok_or_else(|| Error::reply("unknown flag given"))?;
        lua.pop(1);
        lua.charge(8)?;
        index += 1;
    }
    lua.pop(1);
    Ok(flags)
}
