//! Navigates in canonical text. Other bytes give meaningless results, but never a panic or an endless loop.

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::gap::{Gap, is_gap};
use super::{DEPTH_MAX, SCANNED_BYTES_MAX};
use crate::ReplyError;
use crate::command::tx::{Done, Stop};

/// The bytes that have a short escape, each with its letter.
pub(super) const ESCAPES: [(u8, u8); 7] =
    [(b'"', b'"'), (b'\\', b'\\'), (8, b'b'), (12, b'f'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't')];
/// What visiting a value costs besides its bytes. This also bounds the memory of a list of nodes.
const NODE_BYTES: usize = 32;

/// The place of a value in its document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Node {
    /// Where its name begins if it is a member of an object, and otherwise `start`.
    item: u32,
    start: u32,
    end: u32,
}

impl Node {
    pub const fn start(self) -> usize {
        self.start as usize
    }

    pub const fn end(self) -> usize {
        self.end as usize
    }

    /// Where the value begins together with its name.
    pub const fn item_start(self) -> usize {
        self.item as usize
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl Type {
    pub const fn of(value: &[u8]) -> Self {
        match value {
            [b'{', .., _] => Self::Object,
            [b'[', .., _] => Self::Array,
            [b'"', .., _] => Self::String,
            [b't' | b'f', ..] => Self::Boolean,
            [b'-' | b'0'..=b'9', ..] => Self::Number,
            _ => Self::Null,
        }
    }

    pub const fn name(self) -> &'static str {
        ["null", "boolean", "number", "string", "array", "object"][self as usize]
    }
}

/// A text, with the count of the bytes that a command has scanned.
#[derive(Clone, Copy)]
pub(super) struct Document<'a> {
    pub text: &'a [u8],
    scanned_bytes: &'a Cell<usize>,
    /// Whether the command runs at exec level 3 or above.
    pub follows_redis: bool,
}

/// A value with its document.
pub(super) type Value<'a> = (Document<'a>, Node);

impl<'a> Document<'a> {
    pub const fn new(text: &'a [u8], scanned_bytes: &'a Cell<usize>, follows_redis: bool) -> Self {
        Self { text, scanned_bytes, follows_redis }
    }

    /// The root of another text that the same command scans.
    pub const fn beside(self, text: &'a [u8]) -> Value<'a> {
        let other = Self { text, ..self };
        (other, other.root())
    }

    pub const fn root(self) -> Node {
        Node { item: 0, start: 0, end: self.text.len() as u32 }
    }

    pub fn value(self, node: Node) -> &'a [u8] {
        &self.text[node.start()..node.end()]
    }

    /// The name of a member, with its quotes. It is empty for any other value.
    pub fn name(self, node: Node) -> &'a [u8] {
        self.text.get(node.item_start()..node.start().saturating_sub(1)).unwrap_or_default()
    }

    pub fn type_of(self, node: Node) -> Type {
        Type::of(self.value(node))
    }

    /// Counts a step that processes this many bytes.
    pub fn charge(self, bytes: usize) -> Done {
        self.scanned_bytes.update(|scanned| scanned + bytes + NODE_BYTES);
        if self.scanned_bytes.get() > SCANNED_BYTES_MAX {
            return Err(Stop::Limit(ReplyError::TransactionTooLarge));
        }
        Ok(())
    }

    /// The elements of an array, or the members of an object. Any other value has none.
    pub fn children(self, node: Node) -> impl Iterator<Item = Done<Node>> {
        items(self.value(node)).map(move |Item { start, value, end }| {
            let [item, start, end] = [start, value, end].map(|offset| node.start + offset as u32);
            self.charge((end - item) as usize).map(|()| Node { item, start, end })
        })
    }

    /// The number of items that a child stands for.
    pub fn count(self, child: Node) -> usize {
        count_at(&self.text[child.item_start()..])
    }

    /// The elements of an array, each with its index, and their number. A [gap](super::gap) has the index of its first.
    pub fn elements(self, node: Node) -> Done<(Vec<(usize, Node)>, usize)> {
        let mut len = 0;
        let number = |child: Node| {
            len += self.count(child);
            (len - self.count(child), child)
        };
        Ok((self.all_children(node)?.into_iter().map(number).collect(), len))
    }

    pub fn all_children(self, node: Node) -> Done<Vec<Node>> {
        self.children(node).collect()
    }

    pub fn len(self, node: Node) -> Done<usize> {
        self.children(node).try_fold(0, |len, child| child.map(|child| len + self.count(child)))
    }

    /// The member with this name, which has its quotes.
    pub fn member(self, node: Node, name: &[u8]) -> Done<Option<Node>> {
        let mut members = self.children(node).take_while(|_| self.type_of(node) == Type::Object);
        members.find(|child| child.as_ref().map_or(true, |child| self.name(*child) == name)).transpose()
    }

    /// The members of an object by their names.
    pub fn members(self, node: Node) -> Done<BTreeMap<&'a [u8], Node>> {
        let mut members = BTreeMap::new();
        for child in self.children(node) {
            let child = child?;
            members.insert(self.name(child), child);
        }
        Ok(members)
    }
}

/// An element or a member, as offsets in the text of its container.
pub(super) struct Item {
    /// Where its name begins, if it has one.
    pub start: usize,
    pub value: usize,
    pub end: usize,
}

impl Item {
    /// The name of a member, with its quotes.
    pub fn name<'t>(&self, container: &'t [u8]) -> &'t [u8] {
        container.get(self.start..self.value.saturating_sub(1)).unwrap_or_default()
    }

    /// The number of items that it stands for.
    pub fn count(&self, container: &[u8]) -> usize {
        count_at(&container[self.start..])
    }
}

#[inline]
fn count_at(item: &[u8]) -> usize {
    if is_gap(item) { Gap::at(item).map_or(1, |(gap, _)| gap.count) } else { 1 }
}

/// The items of an array or an object. Any other value has none.
pub(super) fn items(container: &[u8]) -> impl Iterator<Item = Item> {
    items_from(container, 1)
}

/// The same from the item that begins `at` an offset.
pub(super) fn items_from(container: &[u8], mut at: usize) -> impl Iterator<Item = Item> {
    let kind = Type::of(container);
    let text = &container[..if matches!(kind, Type::Array | Type::Object) { container.len() - 1 } else { 0 }];
    std::iter::from_fn(move || {
        let start = Some(at).filter(|at| *at < text.len())?;
        let value = if kind == Type::Object { text.len().min(string_end(text, start) + 1) } else { start };
        let end = value_end(text, value);
        at = end + 1;
        Some(Item { start, value, end })
    })
}

/// The position after the string that begins at `start`.
pub(super) fn string_end(text: &[u8], start: usize) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let mut at = start + 1;
    loop {
        // Eight bytes at a time. The lowest high bit marks the first quote or backslash.
        while let Some(word) = text.get(at..).and_then(<[u8]>::first_chunk) {
            let [quotes, escapes] =
                (*b"\"\\").map(|byte| u64::from_le_bytes(*word) ^ (ONES * u64::from(byte)));
            let found =
                (quotes.wrapping_sub(ONES) & !quotes | escapes.wrapping_sub(ONES) & !escapes) & ONES << 7;
            at += found.trailing_zeros() as usize / 8;
            if found != 0 {
                break;
            }
        }
        let Some(&byte) = text.get(at) else { return text.len() };
        at += 1 + usize::from(byte == b'\\');
        if byte == b'"' {
            return at;
        }
    }
}

/// The position of the comma after the value that begins at `at`, or else the end of the text.
fn value_end(text: &[u8], mut at: usize) -> usize {
    let mut depth = 0_usize;
    while let Some(&byte) = text.get(at) {
        match byte {
            b'"' => at = string_end(text, at) - 1,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' if depth == 0 => break,
            _ => {}
        }
        at += 1;
    }
    at
}

/// The deepest nesting of arrays and objects.
pub(super) fn depth(text: &[u8]) -> usize {
    let (mut at, mut depth, mut deepest) = (0, 0_usize, 0);
    while let Some(&byte) = text.get(at) {
        match byte {
            b'"' if is_gap(&text[at..])
                && let Some((gap, len)) = Gap::at(&text[at..]) =>
            {
                (at, deepest) = (at + len - 1, deepest.max(depth + gap.depth));
            }
            b'"' => at = string_end(text, at) - 1,
            b'[' | b'{' => (depth, deepest) = (depth + 1, deepest.max(depth + 1)),
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        at += 1;
    }
    deepest
}

/// Lets a recursive function go one level down. Canonical text never reaches the limit.
pub(super) fn descend(depth: usize) -> Done<usize> {
    if depth < DEPTH_MAX { Ok(depth + 1) } else { Err(super::TOO_LARGE) }
}

/// The bytes that a string with its quotes stands for.
pub(super) fn unescape(string: &[u8]) -> Vec<u8> {
    let mut rest = string.get(1..string.len().saturating_sub(1)).unwrap_or_default();
    let mut bytes = Vec::with_capacity(rest.len());
    while let Some(&byte) = rest.split_off_first() {
        let letter = if byte == b'\\' { rest.split_off_first() } else { None };
        bytes.push(match letter {
            None => byte,
            Some(b'u') => {
                let digits = rest.split_off(..4).and_then(|digits| std::str::from_utf8(digits).ok());
                digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()).unwrap_or(0)
            }
            Some(letter) => ESCAPES.iter().find(|(_, known)| known == letter).map_or(0, |(plain, _)| *plain),
        });
    }
    bytes
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Number {
    Integer(i64),
    Float(f64),
}

impl Number {
    pub fn parse(text: &[u8]) -> Self {
        let text = std::str::from_utf8(text).unwrap_or_default();
        text.parse().map_or_else(|_| Self::Float(text.parse().unwrap_or(0.0)), Self::Integer)
    }

    pub const fn float(self) -> f64 {
        match self {
            Self::Integer(number) => number as f64,
            Self::Float(number) => number,
        }
    }

    /// The text of a finite number. It has the first of 15, 16 and 17 digits that identifies a float, which
    /// unlike "the shortest" is one string in every version of Rust.
    pub fn text(self) -> String {
        let number = match self {
            Self::Integer(number) => return number.to_string(),
            Self::Float(number) => number,
        };
        let mut candidates = (14..=16).map(|decimals| format!("{:.decimals$e}", number.abs()));
        let scientific = candidates.find(|text| text.parse() == Ok(number.abs())).expect("17 digits suffice");
        float_text(number.is_sign_negative(), &scientific)
    }
}

/// Lays out a float as RedisJSON does. `scientific` is its magnitude in the format `{:e}`.
pub(super) fn float_text(is_negative: bool, scientific: &str) -> String {
    let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is an integer");
    let (sign, digits) = (if is_negative { "-" } else { "" }, mantissa.replace('.', ""));
    let digits = digits.trim_end_matches('0');
    match exponent {
        -5..0 => format!("{sign}0.{}{digits}", "0".repeat(exponent.unsigned_abs() as usize - 1)),
        0..16 => {
            let whole = exponent as usize + 1;
            let padded = format!("{digits:0<0$}", whole + 1);
            format!("{sign}{}.{}", &padded[..whole], &padded[whole..])
        }
        _ => format!("{sign}{}e{exponent}", mantissa.trim_end_matches('0').trim_end_matches('.')),
    }
}

/// The value of an integer that fits in 64 bits, with or without a sign.
pub(super) fn wide_integer(text: &[u8]) -> Option<i128> {
    let number = std::str::from_utf8(text).ok()?.parse().ok()?;
    (i128::from(i64::MIN)..=u64::MAX.into()).contains(&number).then_some(number)
}

/// The order of two numbers or of two strings.
pub(super) fn order(left: &[u8], right: &[u8]) -> Option<Ordering> {
    match (Type::of(left), Type::of(right)) {
        (Type::Number, Type::Number) => match (Number::parse(left), Number::parse(right)) {
            (Number::Integer(left), Number::Integer(right)) => Some(left.cmp(&right)),
            (left, right) => left.float().partial_cmp(&right.float()),
        },
        (Type::String, Type::String) => Some(unescape(left).cmp(&unescape(right))),
        _ => None,
    }
}

/// Whether two values are equal, in any order of their members. If it `is_strict`, 1 differs from 1.0.
pub(super) fn equals(left: Value<'_>, right: Value<'_>, is_strict: bool, depth: usize) -> Done<bool> {
    let [a, b] = [left, right].map(|(document, node)| document.value(node));
    left.0.charge(a.len() + b.len())?;
    let pairs: Vec<(Node, Node)> = match (Type::of(a), Type::of(b)) {
        _ if a == b => return Ok(true),
        (Type::Number, Type::Number) if is_strict => return Ok(Number::parse(a) == Number::parse(b)),
        (Type::Number, Type::Number) => return Ok(order(a, b) == Some(Ordering::Equal)),
        (Type::Array, Type::Array) => {
            let (a, b) = (left.0.all_children(left.1)?, right.0.all_children(right.1)?);
            if a.len() != b.len() {
                return Ok(false);
            }
            a.into_iter().zip(b).collect()
        }
        (Type::Object, Type::Object) => {
            let (a, b) = (left.0.members(left.1)?, right.0.members(right.1)?);
            if !a.keys().eq(b.keys()) {
                return Ok(false);
            }
            a.into_values().zip(b.into_values()).collect()
        }
        _ => return Ok(false),
    };
    for (a, b) in pairs {
        if !equals((left.0, a), (right.0, b), is_strict, descend(depth)?)? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logged commands store these texts.
    #[test]
    fn floats_have_a_fixed_text() {
        for text in "0.0 -0.0 7.0 0.1 0.30000000000000004 -120.5 0.00001 1e-6 1000000000000000.0 1e16 1.5e300"
            .split(' ')
        {
            assert_eq!(Number::Float(text.parse().unwrap()).text(), text);
        }
    }
}
