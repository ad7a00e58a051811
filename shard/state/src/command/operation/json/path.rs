//! Compiled paths, and their evaluation. Exec level 2 follows RFC 9535, and later ones follow RedisJSON.
//!
//! | part of the code | bytes, as [arguments](Argument) |
//! |---|---|
//! | query | segments, then `END` |
//! | segment | `CHILD` or `DESCENDANT`, selectors, then `END` |
//! | selector | `NAME` and canonical text; `WILDCARD`; `INDEX` and a number; `SLICE`, a start, an optional end and a step; `FILTER` and a test |
//! | test | `OR` or `AND` and two tests; `NOT` and a test; `EXISTS` and an operand; a comparison and two operands |
//! | operand | `LITERAL` and canonical text; `RELATIVE` or `ABSOLUTE` and a query |
//! | [format](Format), in place of a query | `FORMAT` and its number |

use std::cmp::Ordering;

use super::text::{Document, Node, Type, Value, equals, order};
use crate::Malformed;
use crate::command::operation::{Argument, Piece};
use crate::command::tx::{Done, Stop};

/// The tags of the code. Logs contain them.
pub mod code {
    pub const END: u8 = 0;
    pub const CHILD: u8 = 1;
    pub const DESCENDANT: u8 = 2;
    pub const NAME: u8 = 3;
    pub const WILDCARD: u8 = 4;
    pub const INDEX: u8 = 5;
    pub const SLICE: u8 = 6;
    pub const FILTER: u8 = 7;
    pub const OR: u8 = 8;
    pub const AND: u8 = 9;
    pub const NOT: u8 = 10;
    pub const EXISTS: u8 = 11;
    pub const EQUAL: u8 = 12;
    pub const UNEQUAL: u8 = 13;
    pub const LESS: u8 = 14;
    pub const LESS_OR_EQUAL: u8 = 15;
    pub const LITERAL: u8 = 16;
    pub const RELATIVE: u8 = 17;
    pub const ABSOLUTE: u8 = 18;
    pub const FORMAT: u8 = 19;
}

/// The nesting of tests in the code.
const NESTING_MAX: usize = 128;

/// A path argument.
#[derive(Clone, Copy, Debug)]
pub struct Path<'a> {
    /// What the client wrote.
    pub text: &'a [u8],
    /// Whether it has the legacy syntax, whose commands reply with one value instead of an array.
    pub is_legacy: bool,
    /// The compiled query.
    pub code: &'a [u8],
}

/// The FORMAT option of JSON.GET. It travels as a path, so that exec level 2 refuses it as a malformed one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// JSON text.
    String,
    /// For each path, an array of its matches. Strings, arrays and objects among them are JSON text.
    ExpandOnce,
    /// The same, with nested replies in place of JSON text.
    Expand,
}

impl Format {
    /// The path that stands for it.
    #[must_use]
    pub const fn as_path(self) -> Path<'static> {
        let code: &[u8] = match self {
            Self::String => &[code::FORMAT, 0],
            Self::ExpandOnce => &[code::FORMAT, 1],
            Self::Expand => &[code::FORMAT, 2],
        };
        Path { text: b"FORMAT", is_legacy: true, code }
    }

    pub(super) fn of(path: Path<'_>) -> Option<Self> {
        [Self::String, Self::ExpandOnce, Self::Expand].into_iter().find(|it| it.as_path().code == path.code)
    }
}

impl<'a> Argument<'a> for Path<'a> {
    const KEYS_MAX: u8 = 0;

    fn put(&self, out: &mut Vec<u8>) {
        (self.text, (self.is_legacy, self.code)).put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        Argument::take(input).map(|(text, (is_legacy, code))| Self { text, is_legacy, code })
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(Piece::Bytes(self.text));
    }
}

impl<'a> Path<'a> {
    pub(super) const ROOT: Self = Self { text: b"$", is_legacy: false, code: &[code::END] };

    pub(super) fn is_root(self) -> bool {
        self.code == [code::END]
    }

    pub(super) fn query(mut self) -> Done<Query<'a>> {
        Query::take(&mut self.code, 0).map_err(|Malformed| Stop::failure("ERR the path is malformed"))
    }

    /// The values that it selects, in order and with repetitions.
    pub(super) fn select(self, document: Document<'_>) -> Done<Vec<Node>> {
        self.query()?.select(document, document.root())
    }
}

pub(super) struct Query<'a>(Vec<Segment<'a>>);

/// A segment that selects at most one child.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step<'a> {
    Name(&'a [u8]),
    Index(i64),
}

struct Segment<'a> {
    descends: bool,
    selectors: Vec<Selector<'a>>,
}

enum Selector<'a> {
    Name(&'a [u8]),
    Wildcard,
    Index(i64),
    Slice { start: i64, end: Option<i64>, step: i64 },
    Filter(Test<'a>),
}

enum Test<'a> {
    Or(Box<[Self; 2]>),
    And(Box<[Self; 2]>),
    Not(Box<Self>),
    Exists(Operand<'a>),
    Compare(u8, [Operand<'a>; 2]),
}

enum Operand<'a> {
    Literal(&'a [u8]),
    Relative(Query<'a>),
    Absolute(Query<'a>),
}

impl<'a> Query<'a> {
    fn take(input: &mut &'a [u8], nesting: usize) -> Result<Self, Malformed> {
        let mut segments = Vec::new();
        loop {
            let descends = match u8::take(input)? {
                code::END => return Ok(Self(segments)),
                tag @ (code::CHILD | code::DESCENDANT) => tag == code::DESCENDANT,
                _ => return Err(Malformed),
            };
            let mut selectors = Vec::new();
            loop {
                selectors.push(match u8::take(input)? {
                    code::END => break,
                    code::NAME => Selector::Name(Argument::take(input)?),
                    code::WILDCARD => Selector::Wildcard,
                    code::INDEX => Selector::Index(i64::take(input)?),
                    code::SLICE => {
                        let (start, (end, step)) = Argument::take(input)?;
                        Selector::Slice { start, end, step }
                    }
                    code::FILTER => Selector::Filter(Test::take(input, nesting)?),
                    _ => return Err(Malformed),
                });
            }
            segments.push(Segment { descends, selectors });
        }
    }

    /// Whether it consists of single names and indexes, and so names one place.
    pub fn is_singular(&self) -> bool {
        self.steps().all(|step| step.is_some())
    }

    /// Each segment, if it is a single name or index.
    pub fn steps(&self) -> impl Iterator<Item = Option<Step<'a>>> {
        self.0.iter().map(|segment| match segment.selectors[..] {
            _ if segment.descends => None,
            [Selector::Name(name)] => Some(Step::Name(name)),
            [Selector::Index(index)] => Some(Step::Index(index)),
            _ => None,
        })
    }

    /// Whether a filter refers to the root of the document.
    pub fn uses_root(&self) -> bool {
        let mut selectors = self.0.iter().flat_map(|segment| &segment.selectors);
        selectors.any(|selector| matches!(selector, Selector::Filter(test) if test.uses_root()))
    }

    /// If it ends with one member name, splits that off. The rest selects the objects that may have the member.
    pub fn split_name(mut self) -> Option<(Self, &'a [u8])> {
        let last = self.0.pop().filter(|last| !last.descends)?;
        if let [Selector::Name(name)] = last.selectors[..] { Some((self, name)) } else { None }
    }

    pub fn select(&self, document: Document<'_>, from: Node) -> Done<Vec<Node>> {
        let mut nodes = vec![from];
        for Segment { descends, selectors } in &self.0 {
            let mut waiting = std::mem::take(&mut nodes);
            waiting.reverse();
            while let Some(node) = waiting.pop() {
                for selector in selectors {
                    document.charge(0)?;
                    selector.select(document, node, &mut nodes)?;
                    if nodes.len() > super::MATCHES_MAX {
                        return Err(Stop::Limit(crate::ReplyError::TransactionTooLarge));
                    }
                }
                if *descends {
                    let children = document.all_children(node)?.into_iter().rev();
                    waiting.extend(
                        children.filter(|it| matches!(document.type_of(*it), Type::Array | Type::Object)),
                    );
                }
            }
        }
        Ok(nodes)
    }
}

impl Selector<'_> {
    fn select(&self, document: Document<'_>, node: Node, out: &mut Vec<Node>) -> Done {
        match *self {
            Self::Name(name) => out.extend(document.member(node, name)?),
            Self::Wildcard => out.append(&mut document.all_children(node)?),
            Self::Filter(ref test) => {
                for child in document.children(node) {
                    let child = child?;
                    if test.holds(document, child)? {
                        out.push(child);
                    }
                }
            }
            _ if document.type_of(node) != Type::Array => {}
            Self::Index(index) => {
                let index = if index < 0 { index + document.len(node)? as i64 } else { index };
                // In RedisJSON, an index before the start selects the first element.
                let index = if document.follows_redis { index.max(0) } else { index };
                let mut at = 0;
                for child in document.children(node) {
                    if at > index {
                        break;
                    }
                    let child = child?;
                    out.extend((at == index).then_some(child));
                    at += document.count(child) as i64;
                }
            }
            Self::Slice { start, end, step } => {
                let elements = document.all_children(node)?;
                let (len, stride) = (elements.len() as i64, step.unsigned_abs() as usize);
                let absolute = |index: i64| if index < 0 { index + len } else { index };
                // The number of elements before an index, or for a negative step up to it.
                let count = |index| absolute(index).saturating_add((step < 0).into()).clamp(0, len) as usize;
                if step > 0 {
                    let range = count(start)..end.map_or(elements.len(), count);
                    out.extend(elements.get(range).unwrap_or_default().iter().step_by(stride));
                } else if step < 0 {
                    let range = end.map_or(0, count)..count(start);
                    out.extend(elements.get(range).unwrap_or_default().iter().rev().step_by(stride));
                }
            }
        }
        Ok(())
    }
}

impl<'a> Test<'a> {
    fn take(input: &mut &'a [u8], nesting: usize) -> Result<Self, Malformed> {
        let nesting = Some(nesting + 1).filter(|nesting| *nesting <= NESTING_MAX).ok_or(Malformed)?;
        Ok(match u8::take(input)? {
            code::OR => Self::Or(Box::new([Self::take(input, nesting)?, Self::take(input, nesting)?])),
            code::AND => Self::And(Box::new([Self::take(input, nesting)?, Self::take(input, nesting)?])),
            code::NOT => Self::Not(Box::new(Self::take(input, nesting)?)),
            code::EXISTS => Self::Exists(Operand::take(input, nesting)?),
            tag @ code::EQUAL..=code::LESS_OR_EQUAL => {
                Self::Compare(tag, [Operand::take(input, nesting)?, Operand::take(input, nesting)?])
            }
            _ => return Err(Malformed),
        })
    }

    fn uses_root(&self) -> bool {
        let uses_root = |operand: &Operand<'_>| match operand {
            Operand::Literal(_) => false,
            Operand::Relative(query) => query.uses_root(),
            Operand::Absolute(_) => true,
        };
        match self {
            Self::Or(both) | Self::And(both) => both.iter().any(Self::uses_root),
            Self::Not(test) => test.uses_root(),
            Self::Exists(operand) => uses_root(operand),
            Self::Compare(_, operands) => operands.iter().any(uses_root),
        }
    }

    fn holds(&self, document: Document<'_>, current: Node) -> Done<bool> {
        document.charge(0)?;
        let (tag, left, right) = match self {
            Self::Or(both) => {
                return Ok(both[0].holds(document, current)? || both[1].holds(document, current)?);
            }
            Self::And(both) => {
                return Ok(both[0].holds(document, current)? && both[1].holds(document, current)?);
            }
            Self::Not(test) => return test.holds(document, current).map(|holds| !holds),
            Self::Exists(operand) => return operand.first(document, current).map(|value| value.is_some()),
            Self::Compare(tag, [left, right]) => {
                (*tag, left.first(document, current)?, right.first(document, current)?)
            }
        };
        let (is_equal, is_less) = match (left, right) {
            // In RedisJSON, booleans have an order, and arrays, objects and missing values have none.
            (Some(left), Some(right)) if document.follows_redis && tag >= code::LESS => {
                let [a, b] = [left, right].map(|(document, node)| document.value(node));
                document.charge(a.len() + b.len())?;
                let ordering = match (Type::of(a), Type::of(b)) {
                    (Type::Boolean, Type::Boolean) | (Type::Null, Type::Null) => Some(a.cmp(b)),
                    _ => order(a, b),
                };
                (ordering == Some(Ordering::Equal), ordering == Some(Ordering::Less))
            }
            (Some(left), Some(right)) => (
                equals(left, right, false, 0)?,
                tag >= code::LESS
                    && order(left.0.value(left.1), right.0.value(right.1)) == Some(Ordering::Less),
            ),
            (left, right) => (!document.follows_redis && left.is_none() && right.is_none(), false),
        };
        Ok(match tag {
            code::EQUAL => is_equal,
            code::UNEQUAL => !is_equal,
            code::LESS => is_less,
            _ => is_less || is_equal,
        })
    }
}

impl<'a> Operand<'a> {
    fn take(input: &mut &'a [u8], nesting: usize) -> Result<Self, Malformed> {
        match u8::take(input)? {
            code::LITERAL => Argument::take(input).map(Self::Literal),
            code::RELATIVE => Query::take(input, nesting).map(Self::Relative),
            code::ABSOLUTE => Query::take(input, nesting).map(Self::Absolute),
            _ => Err(Malformed),
        }
    }

    fn first(&self, document: Document<'a>, current: Node) -> Done<Option<Value<'a>>> {
        let nodes = match self {
            Self::Literal(text) => return Ok(Some(document.beside(text))),
            Self::Relative(query) => query.select(document, current)?,
            Self::Absolute(query) => query.select(document, document.root())?,
        };
        Ok(nodes.first().map(|node| (document, *node)))
    }
}
