//! Decimal numbers with 38 significant digits. Arithmetic is exact or fails.

use std::cmp::Ordering;
use std::fmt::{self, Write as _};

use serde::{Deserialize, Serialize, Serializer};

const DIGITS_MAX: usize = 38;
/// The powers of ten that the first digit may have.
const POWER_MIN: i64 = -130;
const POWER_MAX: i64 = 125;

/// Equal numbers have equal fields: `digits` has no leading or trailing zero, and zero is the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Number {
    is_negative: bool,
    /// The power of ten of the first digit.
    power: i16,
    digits: Box<[u8]>,
}

impl Number {
    fn new(is_negative: bool, power: i64, digits: &[u8]) -> Result<Self, &'static str> {
        let is_significant = |digit: &u8| *digit != 0;
        let (Some(first), Some(last)) =
            (digits.iter().position(is_significant), digits.iter().rposition(is_significant))
        else {
            return Ok(Self::default());
        };
        match power - first as i64 {
            ..POWER_MIN => Err(
                "Number underflow. Attempting to store a number with magnitude smaller than supported range",
            ),
            power if power > POWER_MAX => Err(
                "Number overflow. Attempting to store a number with magnitude larger than supported range",
            ),
            _ if last - first >= DIGITS_MAX => {
                Err("Attempting to store more than 38 significant digits in a Number")
            }
            power => Ok(Self { is_negative, power: power as i16, digits: digits[first..=last].into() }),
        }
    }

    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const MALFORMED: &str = "The parameter cannot be converted to a numeric value";
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits =
            Vec::from_iter(whole.bytes().chain(fraction.bytes()).map(|byte| byte.wrapping_sub(b'0')));
        if digits.is_empty() || digits.iter().any(|&digit| digit > 9) {
            return Err(MALFORMED);
        }
        let exponent: i32 = exponent.parse().map_err(|_| MALFORMED)?;
        Self::new(text.starts_with('-'), i64::from(exponent) + whole.len() as i64 - 1, &digits)
    }

    /// The digit at a power of ten.
    fn digit(&self, power: i16) -> u8 {
        usize::try_from(self.power - power).ok().and_then(|at| self.digits.get(at)).map_or(0, |digit| *digit)
    }

    fn last_power(&self) -> i16 {
        self.power + 1 - self.digits.len() as i16
    }

    fn magnitude(&self) -> (bool, i16, &[u8]) {
        (!self.digits.is_empty(), self.power, &self.digits)
    }

    pub fn negated(&self) -> Self {
        Self { is_negative: !self.is_negative && !self.digits.is_empty(), ..self.clone() }
    }

    pub fn plus(&self, other: &Self) -> Result<Self, &'static str> {
        let (large, small) =
            if self.magnitude() >= other.magnitude() { (self, other) } else { (other, self) };
        let sign = if large.is_negative == small.is_negative { 1 } else { -1 };
        let (top, mut digits, mut carry) = (large.power + 1, Vec::new(), 0);
        for power in large.last_power().min(small.last_power())..=top {
            let sum = large.digit(power) as i8 + sign * small.digit(power) as i8 + carry;
            digits.push(sum.rem_euclid(10) as u8);
            carry = sum.div_euclid(10);
        }
        digits.reverse();
        Self::new(large.is_negative, top.into(), &digits)
    }

    /// The integer part, unless the number is negative or too large.
    pub fn whole(&self) -> Option<u64> {
        let push = |whole: u64, power| whole.checked_mul(10)?.checked_add(self.digit(power).into());
        (0..=self.power).rev().try_fold(0, push).filter(|_| !self.is_negative)
    }

    /// What it adds to the size of an item.
    pub fn size(&self) -> usize {
        self.digits.len().div_ceil(2) + 1
    }

    /// Bytes that sort like the numbers.
    pub fn sortable(&self) -> Vec<u8> {
        if self.digits.is_empty() {
            return vec![2];
        }
        let pairs = self.digits.chunks(2).map(|pair| 1 + pair[0] * 10 + pair.get(1).unwrap_or(&0));
        let magnitude = [(i64::from(self.power) - POWER_MIN) as u8].into_iter().chain(pairs);
        if self.is_negative {
            [1].into_iter().chain(magnitude.map(|byte| !byte)).chain([u8::MAX]).collect()
        } else {
            [3].into_iter().chain(magnitude).collect()
        }
    }

    /// The inverse of [`Self::sortable`].
    pub fn from_sortable(bytes: &[u8]) -> Option<Self> {
        let (mask, power, pairs) = match bytes {
            [2] => return Some(Self::default()),
            [1, power, pairs @ .., u8::MAX] => (u8::MAX, power, pairs),
            [3, power, pairs @ ..] => (0, power, pairs),
            _ => return None,
        };
        let pairs = pairs.iter().map(|pair| (pair ^ mask).wrapping_sub(1));
        let digits = Vec::from_iter(pairs.flat_map(|pair| [pair / 10, pair % 10]));
        let number = Self::new(mask != 0, i64::from(power ^ mask) + POWER_MIN, &digits).ok();
        number.filter(|_| digits.iter().all(|&digit| digit <= 9))
    }
}

impl From<usize> for Number {
    fn from(count: usize) -> Self {
        Self::parse(&count.to_string()).expect("it has at most 20 digits")
    }
}

impl TryFrom<String> for Number {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text)
    }
}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        let order = self.magnitude().cmp(&other.magnitude());
        other.is_negative.cmp(&self.is_negative).then(if self.is_negative { order.reverse() } else { order })
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_negative {
            f.write_char('-')?;
        }
        for power in (self.last_power().min(0)..=self.power.max(0)).rev() {
            if power == -1 {
                f.write_char('.')?;
            }
            f.write_char((b'0' + self.digit(power)).into())?;
        }
        Ok(())
    }
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
