//! BITFIELD and BITFIELD_RO.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::{FieldAct, FieldOperation, FieldOverflow, Key};

use super::bitmap::BITS_MAX;
use crate::action::Action;
use crate::error::CommandError;
use crate::parse::{Parsed, integer, is, key};

const BAD_TYPE: CommandError<'static> = CommandError::Text(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
);

/// A BITFIELD whose operations make sense.
#[derive(Clone, Copy, Debug)]
pub struct BitField<'a> {
    /// The key.
    pub key: Key<'a>,
    /// Whether one of them writes.
    pub writes: bool,
    request: Request<'a>,
}

impl BitField<'_> {
    /// Its operations, packed.
    #[must_use]
    pub fn packed(&self) -> Vec<u8> {
        let mut packed = Vec::with_capacity(64);
        for operation in Operations::of(self.request) {
            operation.expect("the parser has seen them all").pack(&mut packed);
        }
        packed
    }
}

pub(super) fn bitfield(request: Request<'_>) -> Parsed<'_> {
    let key = key(&request)?;
    let mut writes = false;
    for operation in Operations::of(request) {
        writes |= operation?.act != FieldAct::Get;
    }
    Ok(Action::BitField(BitField { key, writes, request }))
}

pub(super) fn bitfield_ro(request: Request<'_>) -> Parsed<'_> {
    match bitfield(request)? {
        Action::BitField(BitField { writes: true, .. }) => {
            Err(CommandError::Text("ERR BITFIELD_RO only supports the GET subcommand"))
        }
        action => Ok(action),
    }
}

/// The operations of a request, read one by one.
struct Operations<'a> {
    request: Request<'a>,
    at: usize,
    overflow: FieldOverflow,
}

impl<'a> Operations<'a> {
    const fn of(request: Request<'a>) -> Self {
        Self { request, at: 2, overflow: FieldOverflow::Wrap }
    }

    fn read(&mut self) -> Result<Option<FieldOperation>, CommandError<'a>> {
        while self.request.len() > self.at + 1 && is(self.request.arg(self.at), "overflow") {
            self.overflow = match self.request.arg(self.at + 1) {
                word if is(word, "wrap") => FieldOverflow::Wrap,
                word if is(word, "sat") => FieldOverflow::Saturate,
                word if is(word, "fail") => FieldOverflow::Fail,
                _ => return Err(CommandError::Text("ERR Invalid OVERFLOW type specified")),
            };
            self.at += 2;
        }
        let Some(name) = self.request.get(self.at) else { return Ok(None) };
        let behind = self.request.len() - self.at - 1;
        let arguments = match name {
            _ if is(name, "get") => 2,
            _ if is(name, "set") || is(name, "incrby") => 3,
            _ => return Err(CommandError::Syntax),
        };
        if behind < arguments {
            return Err(CommandError::Syntax);
        }
        let (signed, bits) = width(self.request.arg(self.at + 1)).ok_or(BAD_TYPE)?;
        let offset = offset(self.request.arg(self.at + 2), bits)
            .ok_or(CommandError::Text("ERR bit offset is not an integer or out of range"))?;
        let act = if arguments == 2 {
            FieldAct::Get
        } else {
            let number = integer(self.request.arg(self.at + 3))?;
            let act = if is(name, "set") { FieldAct::Set } else { FieldAct::IncrBy };
            act(number, self.overflow)
        };
        self.at += 1 + arguments;
        Ok(Some(FieldOperation { act, signed, bits, offset }))
    }
}

impl<'a> Iterator for Operations<'a> {
    type Item = Result<FieldOperation, CommandError<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

/// `i8`, `u63`.
fn width(text: &[u8]) -> Option<(bool, u8)> {
    let (sign, bits) = text.split_first()?;
    let (signed, most) = match sign {
        b'i' => (true, 64),
        b'u' => (false, 63),
        _ => return None,
    };
    let bits = u8::try_from(parse_i64(bits)?).ok()?;
    (1..=most).contains(&bits).then_some((signed, bits))
}

/// A bit; or with `#` a number of this width, counted from the beginning.
fn offset(text: &[u8], bits: u8) -> Option<u64> {
    let (text, unit) = text.strip_prefix(b"#").map_or((text, 1), |number| (number, i64::from(bits)));
    let offset = parse_i64(text)?.checked_mul(unit)?;
    u64::try_from(offset).ok().filter(|_| offset < BITS_MAX)
}
