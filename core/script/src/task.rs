//! What runs on a Lua state: compiling a script, loading a library, and calling either.
//!
//! A state caches what it has compiled, by digest. So a task always brings the text with it.

use pinion_protocol::resp::{Protocol, Request};

use super::convert::Writer;
use super::engine::{Compiled, Done, Error, Lua, Slot, Type};
use super::library::{ARGUMENTS, forget_arguments, show_globals, until_zero};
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

/// Pushes what the state has compiled from `source`. Pushes nothing if that is not of this kind.
#[inline]
fn push_cached(lua: &mut Lua<'_>, source: &Source, kind: Type) -> Option<Compiled> {
    let compiled = *lua.context().compiled.borrow().get(&source.digest)?;
    lua.push_slot(Slot::Compiled);
    let is_cached = lua.get_item(-1, compiled.index) == kind;
    lua.replace(-2);
    lua.pop((!is_cached).into());
    is_cached.then_some(compiled)
}

/// Caches the value on top.
fn cache(lua: &mut Lua<'_>, source: &Source) -> Compiled {
    let all = &mut *lua.context().compiled.borrow_mut();
    let index = all.get(&source.digest).map_or(all.len() as i32 + 1, |known| known.index);
    let compiled = Compiled { index, may_set_globals: lua.may_set_globals(-1) };
    all.insert(source.digest, compiled);
    lua.push_slot(Slot::Compiled);
    lua.push_copy(-2);
    lua.set_item(-2, index);
    lua.pop(1);
    compiled
}

/// Pushes the function of a script.
#[inline]
pub fn compile(lua: &mut Lua<'_>, script: &Source) -> Result<Compiled, Failure> {
    if let Some(compiled) = push_cached(lua, script, Type::Function) {
        return Ok(compiled);
    }
    lua.compile(script.code(), b"@user_script")
        .map_err(|_| failure(&[b"Error compiling script (new function): ", message(lua)]))?;
    Ok(cache(lua, script))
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

/// Runs a script, and appends its encoded reply to `out`. Fails if it could not start.
pub fn evaluate(
    lua: &mut Lua<'_>,
    script: &Source,
    call: Call<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    lua.push_slot(Slot::ErrorHandler);
    let Compiled { may_set_globals, .. } = compile(lua, script)?;
    lua.push_slot(if may_set_globals { Slot::Environment } else { Slot::Globals });
    lua.set_environment(-2);
    let result = set_arguments(lua, call).and_then(|()| lua.call(0, Some(1), Some(1)));
    reply(lua, result, script.digest.hex(), Writer::new(out, call.protocol));
    Ok(())
}

/// The same for the function `name` of a library.
pub fn invoke(
    lua: &mut Lua<'_>,
    library: &Source,
    name: &[u8],
    call: Call<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    forget_arguments(lua);
    lua.push_slot(Slot::ErrorHandler);
    if push_cached(lua, library, Type::Table).is_none() {
        load(lua, library)?;
    }
    lua.get_field(-1, name);
    let pushed = call.lists().into_iter().try_for_each(|list| {
        push_list(lua, list.len());
        fill_list(lua, list)
    });
    let result = pushed.and_then(|()| lua.call(2, Some(1), Some(1)));
    reply(lua, result, name, Writer::new(out, call.protocol));
    Ok(())
}

impl<'a> Call<'a> {
    /// The keys, and the other arguments.
    fn lists(self) -> [impl ExactSizeIterator<Item = &'a [u8]>; 2] {
        let list = |first, count| self.request.args(first).take(count);
        [list(3, self.key_count), list(3 + self.key_count, usize::MAX)]
    }
}

/// Sets `KEYS` and `ARGV`. It refills the tables of the last script if they are as good as new. A script
/// can store nothing that outlasts its run, so nothing else refers to them. A function can.
fn set_arguments(lua: &mut Lua<'_>, call: Call<'_>) -> Done {
    for ((slot, name), list) in ARGUMENTS.into_iter().zip(call.lists()) {
        lua.push_slot(slot);
        if !lua.is_bare_array(-1, list.len()) {
            lua.pop(1);
            push_list(lua, list.len());
            lua.push_copy(-1);
            lua.set_slot(slot);
            lua.push_slot(Slot::Globals);
            lua.push_copy(-2);
            lua.set_field(-2, name);
            lua.pop(1);
        }
        fill_list(lua, list)?;
        lua.pop(1);
    }
    Ok(())
}

fn push_list(lua: &Lua<'_>, len: usize) {
    lua.push_table(len.try_into().unwrap_or(u16::MAX));
}

/// Sets the items of the table on top.
fn fill_list<'a>(lua: &mut Lua<'_>, list: impl Iterator<Item = &'a [u8]>) -> Done {
    for (index, item) in (1..).zip(list) {
        lua.push_built(item)?;
        lua.set_item(-2, index);
    }
    Ok(())
}

fn reply(lua: &mut Lua<'_>, result: Done, name: &[u8], mut writer: Writer<'_>) {
    let failed_at = lua.context().failed_at.take();
    let text = match result.and_then(|()| writer.value(lua, -1, 0)) {
        Ok(()) => return,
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
    writer.fail(&text);
}
