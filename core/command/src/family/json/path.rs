//! Compiles a path to the code that replicas evaluate. A library parses it, after a rewrite to RFC 9535.

use std::collections::VecDeque;

use pinion_state::limits::PATTERN_BYTES_MAX;
use pinion_state::operation::Argument;
use pinion_state::operation::json::{Path, code, put_string};
use rsonpath_syntax::num::JsonNumber;
use rsonpath_syntax::{
    Comparable, ComparisonOp, Index, Literal, LogicalExpr, ParserBuilder, Segment, Selector, Step, TestExpr,
};

use crate::error::CommandError;

/// The nesting of filters, parentheses and logical operators.
const NESTING_MAX: usize = 32;
const OPERATORS_MAX: usize = 24;

/// The text of the numbers from 2^53 on, in their order in the path. The library rounds them to floats, so a
/// filter for one id would also select its neighbors.
type Large = VecDeque<String>;

fn is_large(number: f64) -> bool {
    number.abs() >= (1_u64 << f64::MANTISSA_DIGITS) as f64
}

pub(super) struct Compiled<'a> {
    text: &'a [u8],
    is_legacy: bool,
    code: Vec<u8>,
}

impl<'a> Compiled<'a> {
    pub fn new(text: &'a [u8]) -> Result<Self, CommandError<'a>> {
        const _: () = assert!(PATTERN_BYTES_MAX == 1024);
        let operators = text.windows(2).filter(|pair| matches!(*pair, b"&&" | b"||"));
        if text.len() > PATTERN_BYTES_MAX || operators.count() > OPERATORS_MAX {
            return Err(CommandError::Unsupported(
                "ERR a JSON path may have 1024 bytes, and 24 times && or ||",
            ));
        }
        let is_legacy = !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..]);
        let mut code = Vec::with_capacity(32);
        if matches!(text, b"$" | b".") {
            put_query(&[], &mut Large::new(), &mut code);
            return Ok(Self { text, is_legacy, code });
        }
        let parser = ParserBuilder::new().set_recursion_limit(Some(NESTING_MAX)).build();
        let mut large = Large::new();
        let query = std::str::from_utf8(text)
            .ok()
            .and_then(|text| parser.parse(&standard(text, is_legacy, &mut large)).ok());
        let remedy = "': use the syntax of RFC 9535, without functions and regular expressions";
        put_query(
            query.ok_or(CommandError::Quoting("ERR invalid JSON path '", text, remedy))?.segments(),
            &mut large,
            &mut code,
        );
        Ok(Self { text, is_legacy, code })
    }

    pub fn as_path(&self) -> Path<'_> {
        Path { text: self.text, is_legacy: self.is_legacy, code: &self.code }
    }
}

/// Rewrites the forms that only Redis accepts: a missing `$`, a dot before a bracket, and names such as `a-b` or `1`.
fn standard(text: &str, is_legacy: bool, large: &mut Large) -> String {
    let prefix = if !is_legacy {
        ""
    } else if text.starts_with(['.', '[']) {
        "$"
    } else {
        "$."
    };
    let (text, mut out) = (prefix.to_owned() + text, String::new());
    let (mut rest, mut brackets) = (text.as_str(), 0);
    while let Some(first) = rest.chars().next() {
        let mut len = first.len_utf8();
        match first {
            '[' => brackets += 1,
            ']' => brackets -= 1,
            '"' | '\'' => {
                let mut is_escaped = false;
                let closes = |letter| {
                    let closes = letter == first && !is_escaped;
                    is_escaped = letter == '\\' && !is_escaped;
                    closes
                };
                len = rest[1..].find(closes).map_or(rest.len(), |at| at + 2);
            }
            '-' | '0'..='9' if brackets > 0 => {
                len = rest
                    .find(|letter: char| !letter.is_ascii_digit() && !"+-.eE".contains(letter))
                    .unwrap_or(rest.len());
                large.extend(rest[..len].parse().is_ok_and(is_large).then(|| rest[..len].to_owned()));
            }
            '.' => {
                let (dots, after) = rest.split_at(if rest.starts_with("..") { 2 } else { 1 });
                let ends = |letter| ".[".contains(letter) || brackets > 0 && " ],()=!<>&|".contains(letter);
                let (name, after) = after.split_at(after.find(ends).unwrap_or(after.len()));
                let name = name.trim_matches(' ');
                out += match name {
                    _ if dots.len() == 2 => dots,
                    "" if !after.starts_with('[') => dots,
                    _ => "",
                };
                if !name.is_empty() {
                    let mut quoted = Vec::new();
                    put_string(name, &mut quoted);
                    out += &format!(
                        "[{}]",
                        if name == "*" { name.into() } else { String::from_utf8_lossy(&quoted) }
                    );
                }
                rest = after;
                continue;
            }
            _ => {}
        }
        out += &rest[..len];
        rest = &rest[len..];
    }
    out
}

fn put_text(tag: u8, string: &str, out: &mut Vec<u8>) {
    let mut text = Vec::new();
    put_string(string, &mut text);
    (tag, &text[..]).put(out);
}

fn signed(index: Index) -> i64 {
    match index {
        Index::FromStart(index) => index.as_u64().cast_signed(),
        Index::FromEnd(index) => -index.as_u64().cast_signed(),
    }
}

fn put_query(segments: &[Segment], large: &mut Large, out: &mut Vec<u8>) {
    for segment in segments {
        out.push(if segment.is_descendant() { code::DESCENDANT } else { code::CHILD });
        for selector in segment.selectors().as_slice() {
            match selector {
                Selector::Name(name) => put_text(code::NAME, name.unquoted(), out),
                Selector::Wildcard => out.push(code::WILDCARD),
                Selector::Index(index) => (code::INDEX, signed(*index)).put(out),
                Selector::Slice(slice) => {
                    let step = match slice.step() {
                        Step::Forward(step) => step.as_u64().cast_signed(),
                        Step::Backward(step) => -step.as_u64().cast_signed(),
                    };
                    (code::SLICE, (signed(slice.start()), (slice.end().map(signed), step))).put(out);
                }
                Selector::Filter(test) => {
                    out.push(code::FILTER);
                    put_test(test, large, out);
                }
            }
        }
        out.push(code::END);
    }
    out.push(code::END);
}

fn put_test(test: &LogicalExpr, large: &mut Large, out: &mut Vec<u8>) {
    match test {
        LogicalExpr::Or(left, right) | LogicalExpr::And(left, right) => {
            out.push(if matches!(test, LogicalExpr::Or(..)) { code::OR } else { code::AND });
            put_test(left, large, out);
            put_test(right, large, out);
        }
        LogicalExpr::Not(test) => {
            out.push(code::NOT);
            put_test(test, large, out);
        }
        LogicalExpr::Test(test @ (TestExpr::Relative(query) | TestExpr::Absolute(query))) => {
            out.extend([
                code::EXISTS,
                if matches!(test, TestExpr::Relative(_)) { code::RELATIVE } else { code::ABSOLUTE },
            ]);
            put_query(query.segments(), large, out);
        }
        LogicalExpr::Comparison(comparison) => {
            let [left, right] = [comparison.lhs(), comparison.rhs()].map(|operand| {
                let mut code = Vec::new();
                put_operand(operand, large, &mut code);
                code
            });
            let (tag, operands) = match comparison.op() {
                ComparisonOp::EqualTo => (code::EQUAL, [left, right]),
                ComparisonOp::NotEqualTo => (code::UNEQUAL, [left, right]),
                ComparisonOp::LessThan => (code::LESS, [left, right]),
                ComparisonOp::LesserOrEqualTo => (code::LESS_OR_EQUAL, [left, right]),
                ComparisonOp::GreaterThan => (code::LESS, [right, left]),
                ComparisonOp::GreaterOrEqualTo => (code::LESS_OR_EQUAL, [right, left]),
            };
            out.push(tag);
            out.extend(operands.into_iter().flatten());
        }
    }
}

fn put_operand(operand: &Comparable, large: &mut Large, out: &mut Vec<u8>) {
    let text = match operand {
        Comparable::RelativeSingularQuery(query) | Comparable::AbsoluteSingularQuery(query) => {
            let is_relative = matches!(operand, Comparable::RelativeSingularQuery(_));
            out.push(if is_relative { code::RELATIVE } else { code::ABSOLUTE });
            return put_query(&Vec::from_iter(query.segments().cloned().map(Segment::from)), large, out);
        }
        Comparable::Literal(Literal::String(string)) => {
            return put_text(code::LITERAL, string.unquoted(), out);
        }
        Comparable::Literal(Literal::Number(JsonNumber::Int(number))) => number.as_i64().to_string(),
        Comparable::Literal(Literal::Number(JsonNumber::Float(number))) => {
            let exact = if is_large(number.as_f64()) { large.pop_front() } else { None };
            exact.unwrap_or_else(|| format!("{:e}", number.as_f64()))
        }
        Comparable::Literal(Literal::Bool(value)) => value.to_string(),
        Comparable::Literal(Literal::Null) => "null".to_owned(),
    };
    (code::LITERAL, text.as_bytes()).put(out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_redis_compile_like_their_standard_ones() {
        let code = |text: &'static str| Compiled::new(text.as_bytes()).map(|path| path.code).ok();
        for (redis, standard) in [
            ("a.b", "$['a']['b']"),
            ("$a", "$['$a']"),
            ("[0].a", "$[0]['a']"),
            ("$.[0].[\"a.b\"]", "$[0]['a.b']"),
            ("..a-b.1.x y", "$..['a-b']['1']['x y']"),
            (".*..*", "$[*]..[*]"),
            (
                "$[?(@.a-1.b2.c>=1.5&&@.d=='x.\\'y')]",
                "$[?@['a-1']['b2']['c'] >= 15e-1 && @['d'] == \"x.'y\"]",
            ),
        ] {
            assert!(code(standard).is_some(), "{standard}");
            assert_eq!(code(redis), code(standard), "{redis}");
        }
        for invalid in ["", "$.", "$..", "$[", "$['a", "$[?(@.a=~'x')]", "$[?length(@)>1]"] {
            assert_eq!(code(invalid), None, "{invalid}");
        }
    }
}
