//! Converts a client's JSON to the text that is stored.
//!
//! Canonical text has no white space and no repeated member names. Members keep their order.
//! A string escapes only quotes, backslashes and control characters, so equal strings have equal bytes.

use std::collections::BTreeMap;
use std::ops::Range;

use super::DEPTH_MAX;
use super::text::{float_text, string_end, wide_integer};
use crate::limits::DOCUMENT_BYTES_MAX;

/// Why a text is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalid<'a> {
    /// It is not UTF-8.
    Encoding,
    /// It stops being JSON where this rest begins. That includes lone surrogates, and numbers beyond a float.
    Syntax(&'a [u8]),
    /// It exceeds the limit on the length or on the depth.
    TooLarge,
}

/// Checks and converts a document that was stored before. Its numbers keep their digits.
pub fn canonical(input: &[u8]) -> Result<Vec<u8>, Invalid<'_>> {
    convert(input, false)
}

/// Checks and converts the argument of a command. A number that is no integer of 64 bits becomes a float.
pub fn canonical_argument(input: &[u8]) -> Result<Vec<u8>, Invalid<'_>> {
    convert(input, true)
}

fn convert(input: &[u8], rounds_numbers: bool) -> Result<Vec<u8>, Invalid<'_>> {
    let input = input.strip_prefix(b"\xef\xbb\xbf").unwrap_or(input);
    let text = std::str::from_utf8(input).map_err(|_| Invalid::Encoding)?;
    serde_json::from_str::<serde::de::IgnoredAny>(text).map_err(|error| {
        let lines = text.split_inclusive('\n').take(error.line().saturating_sub(1));
        let at =
            lines.map(str::len).sum::<usize>() + error.column().saturating_sub(usize::from(!error.is_eof()));
        Invalid::Syntax(input.get(at..).unwrap_or_default())
    })?;
    let (mut out, mut at) = (Vec::with_capacity(input.len().min(DOCUMENT_BYTES_MAX)), 0);
    // The names of the members of all open objects, and for each open container the number of names before it.
    let (mut names, mut open) = (Vec::<Range<usize>>::new(), Vec::new());
    let mut last_string = 0..0;
    while let Some(&byte) = input.get(at) {
        let mut end = at + 1;
        match byte {
            b'"' => {
                end = string_end(input, at);
                last_string.start = out.len();
                if input[at..end].contains(&b'\\') {
                    let string = serde_json::from_str::<String>(&text[at..end]);
                    put_string(&string.map_err(|_| Invalid::Syntax(&input[at..]))?, &mut out);
                } else {
                    out.extend_from_slice(&input[at..end]);
                }
                last_string.end = out.len();
            }
            b'-' | b'0'..=b'9' => {
                end += input[end..]
                    .iter()
                    .take_while(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte))
                    .count();
                let digits = &input[at..end];
                if digits != b"-0" && wide_integer(digits).is_some() {
                    out.extend_from_slice(digits);
                } else {
                    let number = text[at..end].parse().ok().filter(|number: &f64| number.is_finite());
                    let number = number.ok_or_else(|| Invalid::Syntax(&input[at..]))?;
                    let rounded =
                        rounds_numbers.then(|| float_text(digits[0] == b'-', &format!("{:e}", number.abs())));
                    out.extend_from_slice(rounded.as_ref().map_or(digits, String::as_bytes));
                }
            }
            b' ' | b'\t' | b'\n' | b'\r' => {}
            _ => {
                match byte {
                    b'[' | b'{' if open.len() == DEPTH_MAX => return Err(Invalid::TooLarge),
                    b'[' | b'{' => open.push(names.len()),
                    b':' => names.push(last_string.clone()),
                    b']' | b'}' => {
                        let first = open.pop().expect("the text is valid");
                        remove_repeated(&mut names[first..], &mut out);
                        names.truncate(first);
                    }
                    _ => {}
                }
                out.push(byte);
            }
        }
        if out.len() > DOCUMENT_BYTES_MAX {
            return Err(Invalid::TooLarge);
        }
        at = end;
    }
    Ok(out)
}

/// `out` ends with the members that have these names. A repeated name keeps its first place and its last value.
fn remove_repeated(names: &mut [Range<usize>], out: &mut Vec<u8>) {
    names.sort_unstable_by_key(|name| &out[name.clone()]);
    if !names.windows(2).any(|pair| out[pair[0].clone()] == out[pair[1].clone()]) {
        return;
    }
    names.sort_unstable_by_key(|name| name.start);
    let ends = names[1..].iter().map(|next| next.start - 1).chain([out.len()]);
    let (mut members, mut places) = (Vec::new(), BTreeMap::new());
    for (name, end) in names.iter().zip(ends) {
        let place = *places.entry(&out[name.clone()]).or_insert(members.len());
        members.resize(members.len().max(place + 1), &b""[..]);
        members[place] = &out[name.start..end];
    }
    let members = members.join(&b',');
    out.truncate(names[0].start);
    out.extend_from_slice(&members);
}

/// Appends a string with its quotes.
pub fn put_string(string: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in string.bytes() {
        match super::text::ESCAPES.iter().find(|(plain, _)| *plain == byte) {
            Some(&(_, letter)) => out.extend_from_slice(&[b'\\', letter]),
            None if byte < 0x20 => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            None => out.push(byte),
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(text: &str) -> String {
        String::from_utf8(canonical(text.as_bytes()).unwrap()).unwrap()
    }

    #[test]
    fn equal_documents_get_equal_text() {
        for (given, expected) in [
            (
                "\u{feff}{ \"a\" : [ 1 , 2.50 , -1E3 ],\r\n\t\"b\": null }\r\n",
                r#"{"a":[1,2.50,-1E3],"b":null}"#,
            ),
            (r#""\u00e9\/\u0022\u000a\u0001\ud83d\ude00 :{""#, "\"é/\\\"\\n\\u0001😀 :{\""),
            (r#"{"b":1,"a":{"x":1,"x":[2]},"\u0062":{"c":true}}"#, r#"{"b":{"c":true},"a":{"x":[2]}}"#),
            ("123456789012345678901234567890", "123456789012345678901234567890"),
        ] {
            assert_eq!(converted(given), expected);
        }
    }

    #[test]
    fn invalid_and_oversized_documents_are_refused_with_the_cause() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!(converted(&nested(DEPTH_MAX)), nested(DEPTH_MAX));
        for (given, cause) in [
            ("{\n\"a\":1,\n'b':2}", Invalid::Syntax(b"'b':2}")),
            ("[1,", Invalid::Syntax(b"")),
            ("1 2", Invalid::Syntax(b"2")),
            ("[1e999]", Invalid::Syntax(b"1e999]")),
            (r#""\ud800""#, Invalid::Syntax(br#""\ud800""#)),
            (&nested(DEPTH_MAX + 1), Invalid::TooLarge),
        ] {
            assert_eq!(canonical(given.as_bytes()), Err(cause), "{given:.20}");
        }
        assert_eq!(canonical(b"\xff\xfe1\0"), Err(Invalid::Encoding));
    }
}
