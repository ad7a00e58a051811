//! One log line, and its text and JSON formats.

use std::fmt::{self, Write as _};
use std::time::{SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat, Utc};
use serde_json::Value;
use tracing::Level;
use tracing::field::{Field, Visit};

use super::{Format, name_of};

/// Bytes of a line, at most: what is beyond is cut.
pub const BYTES_MAX: usize = 4096;

/// What was told.
#[derive(Clone, Debug)]
pub struct Line {
    /// When.
    pub at: SystemTime,
    /// How grave it is.
    pub level: Level,
    /// Who told it.
    pub thread: String,
    /// The sentence.
    pub message: String,
    /// What belongs to it, for programs.
    pub fields: Vec<(&'static str, Value)>,
    /// The place of its kind in [`super::limit::Limits`].
    pub kind: usize,
    /// How many bytes more fit.
    pub bytes_left: usize,
}

/// A text that ends where its room does.
struct Bounded<'a> {
    text: String,
    left: &'a mut usize,
}

impl fmt::Write for Bounded<'_> {
    fn write_str(&mut self, more: &str) -> fmt::Result {
        let cut = (0..=more.len().min(*self.left)).rev().find(|&at| more.is_char_boundary(at)).unwrap_or(0);
        self.text.push_str(&more[..cut]);
        *self.left -= cut;
        // A short text ends its formatting here: nobody needs the rest.
        if cut < more.len() { Err(fmt::Error) } else { Ok(()) }
    }
}

impl Line {
    fn text(&mut self, value: fmt::Arguments<'_>) -> String {
        let mut bounded = Bounded { text: String::new(), left: &mut self.bytes_left };
        if bounded.write_fmt(value).is_err() {
            bounded.text.push('…');
        }
        bounded.text
    }

    fn add(&mut self, field: &Field, value: Value) {
        self.fields.push((field.name(), value));
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = self.text(format_args!("{value:?}"));
        if field.name() == "message" {
            self.message = text;
        } else {
            self.add(field, text.into());
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let text = self.text(format_args!("{value}"));
        if field.name() == "message" {
            self.message = text;
        } else {
            self.add(field, text.into());
        }
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value.into());
    }
}

/// Control characters escaped: a line stays a line, whoever chose its words.
fn one_line(text: &str) -> String {
    let escaped = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    text.chars().map(escaped).collect()
}

impl Line {
    /// Appends it to `out`, with its end.
    pub fn write(&self, format: Format, out: &mut String) {
        let at = Rfc3339(self.at);
        let written = match format {
            Format::Text => self.write_text(&at, out),
            Format::Json => self.write_json(&at, out),
        };
        written.expect("writing to memory does not fail");
    }

    fn write_text(&self, at: &Rfc3339, out: &mut String) -> fmt::Result {
        write!(out, "{at} {:<5} {}", self.level, one_line(&self.message))?;
        for (name, value) in &self.fields {
            match value {
                Value::String(word)
                    if !word.is_empty() && !word.contains(|c: char| c.is_whitespace() || c == '"') =>
                {
                    write!(out, " {name}={}", one_line(word))?;
                }
                // JSON escapes what would end the line.
                value => write!(out, " {name}={value}")?,
            }
        }
        writeln!(out)
    }

    fn write_json(&self, at: &Rfc3339, out: &mut String) -> fmt::Result {
        let [message, thread] = [&self.message, &self.thread].map(|text| Value::from(&text[..]));
        let level = name_of(self.level);
        write!(out, r#"{{"time":"{at}","level":"{level}","thread":{thread},"message":{message}"#)?;
        for (name, value) in &self.fields {
            write!(out, r#","{name}":{value}"#)?;
        }
        writeln!(out, "}}")
    }
}

/// A time as RFC 3339 writes it, in UTC with milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Rfc3339(pub SystemTime);

impl fmt::Display for Rfc3339 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.0.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let time = DateTime::from_timestamp_millis(millis as i64).unwrap_or(DateTime::<Utc>::MAX_UTC);
        f.write_str(&time.to_rfc3339_opts(SecondsFormat::Millis, true))
    }
}
