//! The `cjson` library and its settings.
//!
//! The settings of `cjson` itself last for one run. Those of an instance from `cjson.new` are the
//! payload of its functions.

mod decode;
mod encode;

use super::DEPTH_MAX;
use crate::engine::{Done, Error, Lua, Native, Return, Slot, Type};

/// A setting: its key in the table of settings, and its default.
#[derive(Clone, Copy)]
struct Setting(i32, i32);

const CONVERTS_SPARSE: Setting = Setting(1, 0);
const SPARSE_RATIO: Setting = Setting(2, 2);
const SPARSE_SAFE: Setting = Setting(3, 10);
const ENCODE_DEPTH: Setting = Setting(4, DEPTH_MAX as i32);
const DECODE_DEPTH: Setting = Setting(5, DEPTH_MAX as i32);
const PRECISION: Setting = Setting(6, 14);
const KEEPS_BUFFER: Setting = Setting(7, 1);
/// An index into `["off", "on", "null"]`.
const ENCODES_INVALID: Setting = Setting(8, 0);
const DECODES_INVALID: Setting = Setting(9, 1);

const SWITCH: &[&str] = &["off", "on"];

const FUNCTIONS: [(&str, Native); 10] = [
    ("encode", encode::encode),
    ("decode", decode::decode),
    ("new", |lua| {
        lua.push_table(0);
        push_instance(lua);
        Ok(Return::Values(1))
    }),
    ("encode_sparse_array", |lua| {
        configure(lua, 3, |lua| {
            CONVERTS_SPARSE.choose(lua, SWITCH)?;
            SPARSE_RATIO.adjust(lua, 2, 0, i32::MAX)?;
            SPARSE_SAFE.adjust(lua, 3, 0, i32::MAX)
        })
    }),
    ("encode_max_depth", |lua| configure(lua, 1, |lua| ENCODE_DEPTH.adjust(lua, 1, 1, i32::MAX))),
    ("decode_max_depth", |lua| configure(lua, 1, |lua| DECODE_DEPTH.adjust(lua, 1, 1, i32::MAX))),
    ("encode_number_precision", |lua| configure(lua, 1, |lua| PRECISION.adjust(lua, 1, 1, 14))),
    ("encode_keep_buffer", |lua| configure(lua, 1, |lua| KEEPS_BUFFER.choose(lua, SWITCH))),
    ("encode_invalid_numbers", |lua| {
        configure(lua, 1, |lua| ENCODES_INVALID.choose(lua, &["off", "on", "null"]))
    }),
    ("decode_invalid_numbers", |lua| configure(lua, 1, |lua| DECODES_INVALID.choose(lua, SWITCH))),
];

pub fn push(lua: &mut Lua<'_>) {
    lua.push_nil();
    push_instance(lua);
}

/// Replaces the settings on top with a table of functions that use them.
fn push_instance(lua: &mut Lua<'_>) {
    lua.push_table(0);
    for (name, native) in FUNCTIONS {
        lua.push_copy(-2);
        lua.push_nil();
        lua.push_closure(native);
        lua.set_field(-2, name);
    }
    lua.push_null();
    lua.set_field(-2, "null");
    for (name, value) in [("_NAME", "cjson"), ("_VERSION", "2.1.0")] {
        lua.push_bytes(value.as_bytes());
        lua.set_field(-2, name);
    }
    lua.replace(-2);
}

/// Pushes the settings of the running function. Returns false and pushes nil if all have their defaults.
fn push_settings(lua: &mut Lua<'_>) -> bool {
    lua.push_payload();
    if lua.type_of(-1) == Type::Nil {
        lua.pop(1);
        lua.push_slot(Slot::JsonSettings);
    }
    lua.type_of(-1) == Type::Table
}

fn read_settings<const N: usize>(lua: &mut Lua<'_>, settings: [Setting; N]) -> [usize; N] {
    let has_table = push_settings(lua);
    let values = settings.map(|Setting(key, default)| {
        if !has_table {
            return default as usize;
        }
        lua.get_item(-1, key);
        let value = lua.number(-1).unwrap_or(default.into());
        lua.pop(1);
        value as usize
    });
    lua.pop(1);
    values
}

/// Runs a function that has `count` optional arguments and returns as many settings.
fn configure(lua: &mut Lua<'_>, count: i32, apply: fn(&mut Lua<'_>) -> Done) -> Done<Return> {
    if lua.top() > count {
        return Err(Error::argument(count + 1, "found too many arguments"));
    }
    (lua.top()..count).for_each(|_| lua.push_nil());
    apply(lua).map(|()| Return::Values(count))
}

impl Setting {
    fn store(self, lua: &mut Lua<'_>, value: usize) {
        if !push_settings(lua) {
            lua.push_table(0);
            lua.replace(-2);
            lua.push_copy(-1);
            lua.set_slot(Slot::JsonSettings);
            lua.context().has_json_settings.set(true);
        }
        lua.push_number(value as f64);
        lua.set_item(-2, self.0);
        lua.pop(1);
    }

    /// Takes a number from argument `index` unless that is nil, and pushes the setting.
    fn adjust(self, lua: &mut Lua<'_>, index: i32, min: i32, max: i32) -> Done {
        if !lua.is_absent(index) {
            let value = lua.check_integer(index)? as i32;
            if !(min..=max).contains(&value) {
                return Err(Error::argument(1, format!("expected integer between {min} and {max}")));
            }
            self.store(lua, value as usize);
        }
        let [value] = read_settings(lua, [self]);
        lua.push_number(value as f64);
        Ok(())
    }

    /// Takes a boolean or a name from the first argument unless that is nil, and pushes the setting.
    fn choose(self, lua: &mut Lua<'_>, names: &[&str]) -> Done {
        if lua.type_of(1) == Type::Boolean {
            self.store(lua, lua.is_true(1).into());
        } else if !lua.is_absent(1) {
            let name = String::from_utf8_lossy(lua.check_bytes(1)?);
            let value = names.iter().position(|known| *known == name);
            self.store(lua, value.ok_or_else(|| Error::argument(1, format!("invalid option '{name}'")))?);
        }
        match read_settings(lua, [self]) {
            [value @ ..2] => lua.push_bool(value == 1),
            [value] => lua.push_bytes(names[value].as_bytes()),
        }
        Ok(())
    }
}

fn check_one_argument(lua: &Lua<'_>) -> Done {
    if lua.top() == 1 { Ok(()) } else { Err(Error::argument(1, "expected 1 argument")) }
}
