//! The `string` library. The functions whose time is not linear in their input are replaced.

use super::base::charge_strings;
use super::pattern::{Captured, Matcher};
use super::{read_only, until_zero};
use crate::engine::{Done, Error, Lua, Return, Slot, Standard, Type};

pub fn push(lua: &mut Lua<'_>) {
    lua.open(Standard::String);
    lua.guard(&[
        ("upper", charge_strings),
        ("lower", charge_strings),
        ("reverse", charge_strings),
        ("format", charge_strings),
    ]);
    lua.define(&[
        ("find", find),
        ("match", match_first),
        ("gmatch", match_all),
        ("gfind", match_all),
        ("gsub", substitute),
        ("rep", repeat),
    ]);
}

/// Makes `getmetatable("")` return a read-only view.
pub fn hide_metatable(lua: &mut Lua<'_>) {
    lua.push_bytes(b"");
    assert!(lua.push_metatable(-1));
    lua.push_table(0);
    lua.push_slot(Slot::Globals);
    lua.get_field(-1, "string");
    lua.set_field(-3, "__index");
    lua.pop(1);
    read_only::protect(lua);
    lua.set_field(-2, "__metatable");
    lua.pop(2);
}

fn repeat(lua: &mut Lua<'_>) -> Done<Return> {
    let (text, count) = (lua.check_bytes(1)?, (lua.check_integer(2)? as i32).max(0) as usize);
    lua.check_buffer(text.len() * count)?;
    lua.push_built(&text.repeat(count)).map(|()| Return::Values(1))
}

/// The pattern in argument `index`. It ends at a zero byte.
fn check_pattern<'a>(lua: &Lua<'a>, index: i32) -> Done<&'a [u8]> {
    let pattern = lua.check_bytes(index)?;
    lua.charge_bytes(pattern.len()).map(|()| until_zero(pattern))
}

/// The offset at which a search begins.
fn check_start(lua: &Lua<'_>, len: usize) -> Done<usize> {
    let start = lua.integer_or(3, 1)?;
    let start = if start < 0 { start + len as i64 + 1 } else { start };
    Ok((start.max(1) as usize - 1).min(len))
}

/// The first match at or after `start`, with its beginning and its end.
fn search<'a>(lua: &Lua<'a>, subject: &'a [u8], start: usize) -> Done<Option<(Matcher<'a>, usize, usize)>> {
    let pattern = check_pattern(lua, 2)?;
    let anchored = pattern.strip_prefix(b"^");
    let mut matcher = Matcher::new(subject, anchored.unwrap_or(pattern));
    for start in start..=if anchored.is_some() { start } else { subject.len() } {
        if let Some(end) = matcher.match_at(lua, start)? {
            return Ok(Some((matcher, start, end)));
        }
    }
    Ok(None)
}

fn push_capture(lua: &Lua<'_>, matcher: &Matcher<'_>, index: usize) -> Done {
    match matcher.capture(index)? {
        Captured::Text(text) => return lua.push_built(text),
        Captured::Position(position) => lua.push_number(position as f64),
    }
    Ok(())
}

/// Pushes the captures, but at least `count_min`. Returns their number.
fn push_captures(lua: &Lua<'_>, matcher: &Matcher<'_>, count_min: usize) -> Done<i32> {
    let count = matcher.capture_count().max(count_min);
    if !lua.reserve(count as i32) {
        return Err(Error::message("stack overflow (too many captures)"));
    }
    (0..count).try_for_each(|index| push_capture(lua, matcher, index))?;
    Ok(count as i32)
}

fn no_match(lua: &Lua<'_>) -> Done<Return> {
    lua.push_nil();
    Ok(Return::Values(1))
}

fn find(lua: &mut Lua<'_>) -> Done<Return> {
    let (subject, text) = (lua.check_bytes(1)?, lua.check_bytes(2)?);
    let start = check_start(lua, subject.len())?;
    let push_span = |start: usize, end: usize| [start + 1, end].map(|at| lua.push_number(at as f64));
    if lua.is_true(4) || !until_zero(text).iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        let offset = memchr::memmem::find(&subject[start..], text);
        lua.charge_bytes(offset.unwrap_or(subject.len() - start) + text.len())?;
        let Some(offset) = offset else { return no_match(lua) };
        push_span(start + offset, start + offset + text.len());
        return Ok(Return::Values(2));
    }
    let Some((matcher, start, end)) = search(lua, subject, start)? else { return no_match(lua) };
    push_span(start, end);
    Ok(Return::Values(2 + push_captures(lua, &matcher, 0)?))
}

fn match_first(lua: &mut Lua<'_>) -> Done<Return> {
    let (subject, _) = (lua.check_bytes(1)?, lua.check_bytes(2)?);
    match search(lua, subject, check_start(lua, subject.len())?)? {
        Some((matcher, ..)) => push_captures(lua, &matcher, 1).map(Return::Values),
        None => no_match(lua),
    }
}

/// The payload of the iterator is the table `{subject, pattern, offset}`.
fn match_all(lua: &mut Lua<'_>) -> Done<Return> {
    lua.push_table(3);
    lua.insert(1);
    for index in [1, 2] {
        if lua.bytes(index + 1).is_none() {
            let kind = lua.type_of(index + 1).name();
            return Err(Error::argument(index, format!("string expected, got {kind}")));
        }
        lua.push_copy(index + 1);
        lua.set_item(1, index);
    }
    lua.truncate(1);
    lua.push_nil();
    lua.push_closure(next_match);
    Ok(Return::Values(1))
}

fn next_match(lua: &mut Lua<'_>) -> Done<Return> {
    lua.truncate(0);
    lua.push_payload();
    (1..=3).for_each(|index| _ = lua.get_item(1, index));
    let subject = lua.check_bytes(2)?;
    let mut matcher = Matcher::new(subject, check_pattern(lua, 3)?);
    for start in lua.integer_or(4, 0)? as usize..=subject.len() {
        if let Some(end) = matcher.match_at(lua, start)? {
            lua.push_number(end.max(start + 1) as f64);
            lua.set_item(1, 3);
            return push_captures(lua, &matcher, 1).map(Return::Values);
        }
    }
    Ok(Return::Values(0))
}

fn substitute(lua: &mut Lua<'_>) -> Done<Return> {
    let (subject, pattern) = (lua.check_bytes(1)?, check_pattern(lua, 2)?);
    let count_max = lua.integer_or(4, i32::MAX.into())? as i32;
    if !matches!(lua.type_of(3), Type::Number | Type::String | Type::Function | Type::Table) {
        return Err(Error::argument(3, "string/function/table expected"));
    }
    let (template, anchored) = (lua.pinned_bytes(3), pattern.strip_prefix(b"^"));
    let mut matcher = Matcher::new(subject, anchored.unwrap_or(pattern));
    let (mut out, mut copied, mut at, mut count) = (Vec::new(), 0, 0, 0);
    while count < count_max && at <= subject.len() {
        let end = matcher.match_at(lua, at)?;
        if let Some(end) = end {
            lua.append(&mut out, &subject[copied..at])?;
            match template {
                Some(template) => expand(lua, &matcher, template, &mut out)?,
                None => look_up(lua, &matcher, &mut out)?,
            }
            (copied, count) = (end, count + 1);
        }
        at = end.unwrap_or(0).max(at + 1);
        if anchored.is_some() {
            break;
        }
    }
    lua.append(&mut out, &subject[copied..])?;
    lua.push_built(&out)?;
    lua.push_number(count.into());
    Ok(Return::Values(2))
}

/// Appends a replacement in which `%0` to `%9` stand for captures.
fn expand(lua: &Lua<'_>, matcher: &Matcher<'_>, mut template: &[u8], out: &mut Vec<u8>) -> Done {
    while let Some(at) = memchr::memchr(b'%', template) {
        lua.append(out, &template[..at])?;
        match template.get(at + 1).copied().unwrap_or(0) {
            b'0' => lua.append(out, matcher.matched())?,
            digit @ b'1'..=b'9' => match matcher.capture(usize::from(digit - b'1'))? {
                Captured::Text(text) => lua.append(out, text)?,
                Captured::Position(at) => lua.append(out, itoa::Buffer::new().format(at).as_bytes())?,
            },
            byte => out.push(byte),
        }
        template = template.get(at + 2..).unwrap_or_default();
    }
    lua.append(out, template)
}

/// Appends the replacement that the function or the table in argument 3 gives.
fn look_up(lua: &mut Lua<'_>, matcher: &Matcher<'_>, out: &mut Vec<u8>) -> Done {
    let held = lua.hold(out.len());
    lua.push_copy(3);
    if lua.type_of(3) == Type::Function {
        let count = push_captures(lua, matcher, 1)?;
        lua.call(count, Some(1), None)?;
    } else {
        push_capture(lua, matcher, 0)?;
        lua.index()?;
    }
    drop(held);
    match lua.bytes(-1) {
        Some(text) => lua.append(out, text)?,
        None if !lua.is_true(-1) => lua.append(out, matcher.matched())?,
        None => {
            return Err(Error::message(format!("invalid replacement value (a {})", lua.type_of(-1).name())));
        }
    }
    lua.pop(1);
    Ok(())
}
