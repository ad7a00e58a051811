//! Conveniences over the stack: argument checks with Lua's messages, and fields by name.

use super::number::truncate;
use super::stack::{Done, Error, Lua, Native, Type};

impl Type {
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "no value",
            Self::Nil => "nil",
            Self::Boolean => "boolean",
            Self::Null => "userdata",
            Self::Number => "number",
            Self::String => "string",
            Self::Table => "table",
            Self::Function => "function",
            Self::Thread => "thread",
        }
    }
}

impl Error {
    pub fn message(text: impl Into<Vec<u8>>) -> Self {
        Self::Message(text.into())
    }

    pub fn argument(index: i32, reason: impl Into<String>) -> Self {
        Self::Argument(index, reason.into())
    }

    /// An error reply with the code `ERR`.
    pub fn reply(text: &str) -> Self {
        Self::Reply(format!("ERR {text}").into())
    }
}

impl<'a> Lua<'a> {
    pub fn type_error(&self, index: i32, expected: &str) -> Error {
        Error::Argument(index, format!("{expected} expected, got {}", self.type_of(index).name()))
    }

    pub fn is_absent(&self, index: i32) -> bool {
        matches!(self.type_of(index), Type::None | Type::Nil)
    }

    pub fn check_type(&self, index: i32, expected: Type) -> Done {
        if self.type_of(index) == expected { Ok(()) } else { Err(self.type_error(index, expected.name())) }
    }

    pub fn check_any(&self, index: i32) -> Done {
        if index <= self.top() { Ok(()) } else { Err(Error::argument(index, "value expected")) }
    }

    pub fn check_bytes(&self, index: i32) -> Done<&'a [u8]> {
        self.pinned_bytes(index).ok_or_else(|| self.type_error(index, "string"))
    }

    pub fn check_number(&self, index: i32) -> Done<f64> {
        if self.type_of(index) == Type::String {
            self.charge_bytes(self.bytes(index).map_or(0, <[u8]>::len))?;
        }
        self.number(index).ok_or_else(|| self.type_error(index, "number"))
    }

    pub fn check_integer(&self, index: i32) -> Done<i64> {
        self.check_number(index).map(truncate)
    }

    pub fn integer_or(&self, index: i32, default: i64) -> Done<i64> {
        if self.is_absent(index) { Ok(default) } else { self.check_integer(index) }
    }

    /// Pushes a string that a library has built, and counts the work.
    pub fn push_built(&self, bytes: &[u8]) -> Done {
        self.check_buffer(bytes.len())?;
        self.push_bytes(bytes);
        self.charge_bytes(bytes.len())
    }

    /// Appends to a buffer, within the limits on memory and steps.
    #[inline]
    pub fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Done {
        self.check_buffer(buffer.len() + bytes.len())?;
        buffer.extend_from_slice(bytes);
        self.charge_bytes(bytes.len())
    }

    /// Pushes `table[name]`, without metamethods.
    pub fn get_field(&mut self, table: i32, name: impl AsRef<[u8]>) -> Type {
        let table = self.absolute(table);
        self.push_bytes(name.as_ref());
        self.get(table)
    }

    pub fn push_native(&mut self, native: Native) {
        self.push_nil();
        self.push_nil();
        self.push_closure(native);
    }

    /// Adds functions to the table on top.
    pub fn define(&mut self, functions: &[(&str, Native)]) {
        for &(name, native) in functions {
            self.push_native(native);
            self.set_field(-2, name);
        }
    }

    /// Replaces the C function on top with `guard`, which may delegate to it.
    pub fn push_guard(&mut self, guard: Native) {
        self.push_upvalue(-1);
        self.insert(-2);
        self.push_closure(guard);
    }

    /// Puts guards in front of C functions of the table on top.
    pub fn guard(&mut self, guards: &[(&str, Native)]) {
        for &(name, guard) in guards {
            self.get_field(-1, name);
            self.push_guard(guard);
            self.set_field(-2, name);
        }
    }
}
