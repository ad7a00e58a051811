//! What runs on a Lua state: compiling a script, loading a library, and calling either.
//!
//! A state caches what it has compiled, by digest. So a task always brings the text with it.

use pinion_protocol::resp::{Protocol, Request};

use super::convert::Writer;
use super::engine::{Done, Error, Lua, Slot, Type};
use super::library::{forget_arguments, show_globals, until_zero};
use super::source::{Failure, Function, Source, failure};

/// An error message is cut to this length.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// The string on top of the stack.
fn message<'a>(lua: &'a Lua<'_>) -> &'a [u8] {
    let text = until_zero(lua.bytes(-1).unwrap_or(b"unknown error"));
    &text[..text.len().min(MESSAGE_BYTES_MAX)]
}

/// The text of the error value on top of the stack.
fn caught(lua: &mut Lua<'_>) -> Failure {
    let has_code =
        lua.type_of(-1) == Type::Table && matches!(lua.get_field(-1, "err"), Type::String | Type::Number);
    if has_code { message(lua).to_vec() } else { failure(&[message(lua)]) }
}

/// Pushes what the state has compiled from `source`. Returns false and pushes nothing if there is none.
fn push_cached(lua: &mut Lua<'_>, source: &Source, kind: Type) -> bool {
    lua.push_slot(Slot::Compiled);
    let is_cached = lua.get_field(-1, source.digest.hex()) == kind;
    lua.replace(-2);
    lua.pop((!is_cached).into());
    is_cached
}

/// Caches the value on top.
fn cache(lua: &mut Lua<'_>, source: &Source) {
    lua.push_slot(Slot::Compiled);
    lua.push_copy(-2);
    lua.set_field(-2, source.digest.hex());
    lua.pop(1);
}

/// Pushes the function of a script.
pub fn compile(lua: &mut Lua<'_>, script: &Source) -> Result<(), Failure> {
    if !push_cached(lua, script, Type::Function) {
        lua.compile(script.code(), b"@user_script")
            .map_err(|_| failure(&[b"Error compiling script (new function): ", message(lua)]))?;
        cache(lua, script);
    }
    Ok(())
}

/// Runs the code of a library. Pushes the table of its functions, and returns their declarations.
pub fn load(lua: &mut Lua<'_>, library: &Source) -> Result<Vec<Function>, Failure> {
    lua.compile(library.code(), b"@user_function")
        .map_err(|_| failure(&[b"Error compiling function: ", message(lua)]))?;
    lua.push_table(0);
    lua.set_slot(Slot::Registered);
    lua.context().registered.replace(Some(Vec::new()));
    show_globals(lua, Slot::LoadGlobals);
    let loaded = lua.call(0, Some(0), None);
    show_globals(lua, Slot::Globals);
    let functions = lua.context().registered.take().unwrap_or_default();
    lua.push_slot(Slot::Registered);
    lua.push_nil();
    lua.set_slot(Slot::Registered);
    match loaded {
        Err(Error::OnStack) => {
            lua.pop(1);
            Err(failure(&[b"Error registering functions: ", &caught(lua)]))
        }
        // The caller learns the reason from the engine.
        Err(_) => Err(Failure::new()),
        Ok(()) if functions.is_empty() => Err(failure(&[b"No functions registered"])),
        Ok(()) => {
            cache(lua, library);
            Ok(functions)
        }
    }
}

/// The arguments of EVAL or FCALL, and the protocol of the reply.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub request: Request<'a>,
    pub key_count: usize,
    pub protocol: Protocol,
}

/// Runs a script. Returns its encoded reply, or why it could not start.
pub fn evaluate(lua: &mut Lua<'_>, script: &Source, call: Call<'_>) -> Result<Vec<u8>, Failure> {
    lua.push_slot(Slot::ErrorHandler);
    compile(lua, script)?;
    lua.push_slot(Slot::Environment);
    lua.set_environment(-2);
    lua.push_slot(Slot::Globals);
    let result = push_arguments(lua, call).and_then(|()| {
        lua.set_field(-3, "ARGV");
        lua.set_field(-2, "KEYS");
        lua.pop(1);
        lua.call(0, Some(1), Some(1))
    });
    Ok(reply(lua, result, script.digest.hex(), call.protocol))
}

/// Runs the function `name` of a library. Returns its encoded reply, or why it could not start.
pub fn invoke(lua: &mut Lua<'_>, library: &Source, name: &[u8], call: Call<'_>) -> Result<Vec<u8>, Failure> {
    forget_arguments(lua);
    lua.push_slot(Slot::ErrorHandler);
    if !push_cached(lua, library, Type::Table) {
        load(lua, library)?;
    }
    lua.get_field(-1, name);
    let result = push_arguments(lua, call).and_then(|()| lua.call(2, Some(1), Some(1)));
    Ok(reply(lua, result, name, call.protocol))
}

/// Pushes the table of keys, and then that of the other arguments.
fn push_arguments(lua: &mut Lua<'_>, call: Call<'_>) -> Done {
    let mut arguments = call.request.args(3);
    for count in [call.key_count, arguments.len() - call.key_count] {
        lua.push_table(count.try_into().unwrap_or(u16::MAX));
        for (index, argument) in (1..).zip(arguments.by_ref().take(count)) {
            lua.push_built(argument)?;
            lua.set_item(-2, index);
        }
    }
    Ok(())
}

fn reply(lua: &mut Lua<'_>, result: Done, name: &[u8], protocol: Protocol) -> Vec<u8> {
    let (mut writer, failed_at) = (Writer::new(protocol), lua.context().failed_at.take());
    let text = match result.and_then(|()| writer.value(lua, -1, 0)) {
        Ok(()) => return writer.out,
        Err(Error::OnStack) => match (caught(lua), failed_at) {
            (text, Some((chunk, line))) => {
                let chunk = &chunk[..chunk.len().min(MESSAGE_BYTES_MAX)];
                [&text, &b" script: "[..], name, b", on ", chunk, format!(":{line}.").as_bytes()].concat()
            }
            (text, None) => text,
        },
        // The caller learns the reason from the engine.
        Err(_) => Vec::new(),
    };
    writer.out = Vec::new();
    writer.encoder().error(&text);
    writer.out
}
