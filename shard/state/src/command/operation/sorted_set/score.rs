//! Scores: their text, their encoding as arguments, and the sort keys that begin with them.

use std::io::{Cursor, Write};

use rustc_apfloat::ieee::Double;
use rustc_apfloat::{Float, Round};

use crate::Malformed;
use crate::command::execute::float::normalize;
use crate::command::operation::{Argument, Piece};
use crate::command::tx::{Done, Tx};
use crate::encoding::part::Part;

/// Bytes of the score at the start of a sort key.
pub(crate) const SCORE_BYTES: usize = 8;
const SIGN: u64 = 1 << 63;
/// Redis 7.0 prints this many significant digits.
const DIGITS: i32 = 17;

/// A floating-point argument is its IEEE 754 bits. It is never NaN.
impl<'a> Argument<'a> for f64 {
    const KEYS_MAX: u8 = 0;

    fn put(&self, out: &mut Vec<u8>) {
        self.to_bits().put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        Some(Self::from_bits(u64::take(input)?)).filter(|number| !number.is_nan()).ok_or(Malformed)
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        self.to_bits().visit(each);
    }
}

/// Maps a score to an integer with the same order. Both zeros map to the same integer.
pub(crate) fn ordinal(score: f64) -> u64 {
    if score < 0.0 { !score.to_bits() } else { score.to_bits() | SIGN }
}

/// The bytes whose order is the order of a sorted set: the score's ordinal, then the member.
pub(super) fn sort_key(score: f64, member: &[u8]) -> Vec<u8> {
    crate::operation::dictionary::join(ordinal(score).to_be_bytes(), member)
}

/// Splits a sort key into its score and member.
pub(super) fn split_sort_key(key: &[u8]) -> Option<(f64, &[u8])> {
    let (ordinal, member) = key.split_first_chunk::<SCORE_BYTES>()?;
    let ordinal = u64::from_be_bytes(*ordinal);
    Some((f64::from_bits(if ordinal & SIGN == 0 { !ordinal } else { ordinal ^ SIGN }), member))
}

/// Parses all of `text` in the syntax of C's `strtod`, without leading spaces or NaN.
fn parse_number(text: &[u8]) -> Option<f64> {
    if let Ok(number) = std::str::from_utf8(text).ok()?.parse::<f64>() {
        return (!number.is_nan()).then_some(number);
    }
    // Rust's parser accepts everything except the hexadecimal form.
    let unsigned = text.strip_prefix(b"-").or_else(|| text.strip_prefix(b"+")).unwrap_or(text);
    let number = Double::from_str_r(&normalize(unsigned)?, Round::NearestTiesToEven).ok()?.value;
    let number = f64::from_bits(number.to_bits() as u64);
    Some(if text.starts_with(b"-") { -number } else { number })
}

/// Parses a score, weight or coordinate. A number that overflows or underflows to zero is invalid.
#[must_use]
pub fn parse_score(text: &[u8]) -> Option<f64> {
    let number = parse_number(text)?;
    if number != 0.0 && number.is_finite() {
        return Some(number);
    }
    let text = text.to_ascii_lowercase();
    let exponent_mark = if text.contains(&b'x') { b'p' } else { b'e' };
    let mut mantissa = text.iter().take_while(|&&byte| byte != exponent_mark);
    (text.contains(&b'i') || mantissa.all(|byte| b"+-0.x".contains(byte))).then_some(number)
}

/// Parses one end of a range of scores, and tells whether it is exclusive.
///
/// Redis is more lenient here than with scores: it allows overflow, leading spaces and an empty
/// number, and it ignores everything after a NUL byte.
#[must_use]
pub fn parse_score_bound(text: &[u8]) -> Option<(f64, bool)> {
    let number = text.strip_prefix(b"(").unwrap_or(text).split(|&byte| byte == 0).next()?;
    let spaces = number.iter().take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r')).count();
    let score = if number.is_empty() { 0.0 } else { parse_number(&number[spaces..])? };
    Some((score, text.starts_with(b"(")))
}

/// The text of a number that is not NaN.
pub struct ScoreText(Cursor<[u8; 32]>);

impl ScoreText {
    /// The fewest digits that identify the number, as current Redis lays them out.
    #[must_use]
    pub fn shortest(score: f64) -> Self {
        Self::new(score, true)
    }

    /// Exec level 1 prints like C's `%.17g`.
    pub(super) fn of(tx: &Tx, score: f64) -> Self {
        Self::new(score, tx.limits().follows_current_redis)
    }

    fn new(score: f64, is_shortest: bool) -> Self {
        let mut text = Self(Cursor::new([0; 32]));
        text.print(score, is_shortest).expect("a score has at most 25 characters");
        text
    }

    fn print(&mut self, score: f64, is_shortest: bool) -> std::io::Result<()> {
        let (out, magnitude) = (&mut self.0, score.abs());
        if score.is_sign_negative() {
            out.write_all(b"-")?;
        }
        if magnitude.is_infinite() {
            return out.write_all(b"inf");
        }
        let whole = magnitude as u64;
        if whole as f64 == magnitude && (magnitude < 1e17 || is_shortest && whole <= 1 << 62) {
            return out.write_all(itoa::Buffer::new().format(whole).as_bytes());
        }
        if is_shortest {
            let scientific = format!("{magnitude:e}");
            let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
            let exponent: i32 = exponent.parse().expect("the exponent is an integer");
            // The power of 10 of the last digit.
            let last = exponent - mantissa.len().saturating_sub(2) as i32;
            let is_plain = if last >= 0 { last < 8 } else { last > -7 || exponent.abs() < 4 };
            return if is_plain {
                write!(out, "{magnitude}")
            } else {
                write!(out, "{mantissa}e{exponent:+}")
            };
        }
        let scientific = format!("{magnitude:.16e}");
        let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
        let exponent: i32 = exponent.parse().expect("the exponent is an integer");
        let mantissa = mantissa.trim_end_matches('0').trim_end_matches('.');
        if !(-4..DIGITS).contains(&exponent) {
            return write!(out, "{mantissa}e{exponent:+03}");
        }
        let (first, rest) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        match usize::try_from(exponent) {
            // A number that is not an integer keeps a fraction, because 17 digits identify it.
            Ok(whole) => write!(out, "{first}{}.{}", &rest[..whole], &rest[whole..]),
            Err(_) => write!(out, "{}{first}{rest}", &"0.000"[..=exponent.unsigned_abs() as usize]),
        }
    }

    /// The text.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0.get_ref()[..self.0.position() as usize]
    }
}

/// Appends a score to the reply, or a null.
pub(super) fn reply_score(tx: &mut Tx, score: Option<f64>) -> Done {
    match score {
        Some(score) => tx.reply(Part::Double(ScoreText::of(tx, score).bytes())),
        None => tx.reply(Part::Nil),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_keys_have_the_order_of_their_scores() {
        let scores = [f64::NEG_INFINITY, -2.5, -5e-324, 0.0, 5e-324, 1.0, f64::MAX, f64::INFINITY];
        let keys = scores.map(|score| sort_key(score, b"m"));
        assert!(keys.is_sorted_by(|left, right| left < right));
        assert_eq!(
            keys.each_ref().map(|key| split_sort_key(key)),
            scores.map(|score| Some((score, &b"m"[..])))
        );
        assert_eq!(sort_key(-0.0, b"m"), b"\x80\0\0\0\0\0\0\0m");
        assert_eq!(sort_key(-1.0, b""), b"\x40\x0f\xff\xff\xff\xff\xff\xff");
    }

    #[test]
    fn scores_print_with_17_significant_digits() {
        for (score, text) in [
            (-0.0, "-0"),
            (0.1, "0.10000000000000001"),
            (-120.5, "-120.5"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (0.0001, "0.0001"),
            (0.00001, "1.0000000000000001e-05"),
            (1.0 / 33_554_432.0, "2.9802322387695312e-08"),
            (-f64::MIN_POSITIVE, "-2.2250738585072014e-308"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(ScoreText::new(score, false).bytes(), text.as_bytes(), "{text}");
        }
    }

    /// Redis 8.8 and Valkey 9.1 reply with these texts.
    #[test]
    fn shortest_scores_have_the_layout_of_current_redis() {
        let texts = "0.1 -0 -inf 5e-324 1e-7 1.5e-7 0.000001 0.00001 1.234e-5 1.23456789e-4 0.00123456 123456.5 \
            1234.5678901234567 1.2345678901234567e+4 100000000000000000 4611686018427387904 \
            4611686018427389000 5e+18 12345678901230000000 123456789012345680000 1e+21 1.2345e+25";
        for text in texts.split(' ') {
            assert_eq!(ScoreText::shortest(text.parse().unwrap()).bytes(), text.as_bytes(), "{text}");
        }
    }

    #[test]
    fn bounds_accept_more_than_scores() {
        for (text, score, bound) in [
            ("-0x1.8p1", Some(-3.0), Some(-3.0)),
            ("+Infinity", Some(f64::INFINITY), Some(f64::INFINITY)),
            ("0e999", Some(0.0), Some(0.0)),
            ("1e999", None, Some(f64::INFINITY)),
            ("0xep-9999", None, Some(0.0)),
            (" 1", None, Some(1.0)),
            ("", None, Some(0.0)),
            ("2\0x", None, Some(2.0)),
            ("1 ", None, None),
            ("nan", None, None),
            ("--1", None, None),
        ] {
            assert_eq!(parse_score(text.as_bytes()), score, "{text:?}");
            assert_eq!(parse_score_bound(text.as_bytes()), bound.map(|bound| (bound, false)), "{text:?}");
        }
    }
}
