//! What people read: lines, and numbers in them.

use std::fmt;
use std::io::Write as _;

/// Prints a line. Whoever reads only the first ones closes the pipe, which is no failure.
pub fn say(line: impl fmt::Display) {
    if cfg!(test) {
        // Kept back until a test fails.
        println!("{line}");
    } else {
        let _ = writeln!(std::io::stdout(), "{line}");
    }
}

/// Digits in groups of three.
#[must_use]
pub fn thousands(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) && !text.ends_with('-') {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A ratio with 2 decimal places, or with more if it needs them for 2 significant digits.
#[must_use]
pub fn ratio(value: f64) -> String {
    let places = if value > 0.0 { (1.0 - value.log10().floor()).clamp(2.0, 6.0) as usize } else { 2 };
    format!("{value:.places$}")
}

/// Microseconds with the unit that needs the fewest digits.
#[must_use]
pub fn duration(micros: f64) -> String {
    let (value, unit) = match micros {
        ..1e3 => (micros, "µs"),
        ..1e6 => (micros / 1e3, "ms"),
        _ => (micros / 1e6, "s"),
    };
    let places = match value {
        _ if (value - value.round()).abs() < 1e-9 => 0,
        ..10.0 => 2,
        ..100.0 => 1,
        _ => 0,
    };
    format!("{value:.places$} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_grouped() {
        assert_eq!([1.4, 999.0, 1000.0, 1_234_567.0].map(thousands), ["1", "999", "1,000", "1,234,567"]);
        let durations = [0.0, 1.234, 56.78, 100.0, 999.4, 1000.0, 2345.0, 12e6];
        let expected = ["0 µs", "1.23 µs", "56.8 µs", "100 µs", "999 µs", "1 ms", "2.35 ms", "12 s"];
        assert_eq!(durations.map(duration), expected);
        assert_eq!([12.0, 0.5, 0.083, 0.0031, 0.0].map(ratio), ["12.00", "0.50", "0.083", "0.0031", "0.00"]);
    }
}
