//! Registers that test hashes and transactions with the checkers for plain strings.
//!
//! A mirrored register is a string and a hash whose fields are a function of the string. One
//! transaction writes both, and one transaction reads both. If the hash does not match the string,
//! the server has lost a field, kept a deleted one, or applied part of a transaction. For half of
//! the registers, the hash is in another database than the string.

use std::collections::BTreeMap;
use std::hash::Hasher;

use pinion_protocol::resp::reply::Value;

use super::model::{Broken, describe};
use crate::session::command;

/// The most fields of a mirror.
const FIELDS_MAX: usize = 12;
/// The lengths of field values. With the longest, most hashes are too large to be stored inline.
const FIELD_BYTES: [usize; 3] = [16, 60, 700];

/// Encoded commands that are sent together.
#[derive(Clone, Debug, Default)]
pub struct Requests {
    /// The commands.
    pub bytes: Vec<u8>,
    /// The number of replies to wait for.
    pub replies: usize,
}

impl Requests {
    /// Appends a command.
    #[must_use]
    pub fn and(mut self, words: &[&[u8]]) -> Self {
        command(&mut self.bytes, words);
        self.replies += 1;
        self
    }

    /// A single command.
    pub fn of(words: &[&[u8]]) -> Self {
        Self::default().and(words)
    }
}

/// The name of a register.
#[derive(Clone, Debug)]
pub struct RegisterKey {
    /// The key of the string. It must contain no braces.
    pub name: String,
    /// Whether a hash mirrors the string.
    pub is_mirrored: bool,
}

impl RegisterKey {
    /// The key of the hash, in the slot of the string.
    fn mirror(&self) -> Vec<u8> {
        format!("{{{}}}:mirror", self.name).into_bytes()
    }

    /// The database of the hash.
    fn mirror_database(&self) -> &'static [u8] {
        if digest(self.name.as_bytes()).is_multiple_of(2) { b"0" } else { b"7" }
    }

    /// Sets the register, or deletes it.
    pub fn write(&self, value: Option<&[u8]>) -> Requests {
        let name = self.name.as_bytes();
        let plain: &[&[u8]] = match value {
            Some(value) => &[b"SET", name, value],
            None => &[b"DEL", name],
        };
        if !self.is_mirrored {
            return Requests::of(plain);
        }
        let (mirror, fields) = (self.mirror(), fields_of(value));
        let mut requests = Requests::of(&[b"MULTI"]).and(plain).and(&[b"SELECT", self.mirror_database()]);
        // Some writes replace the hash, and the others change it in place.
        if value.is_none_or(|value| digest(value) >> 32 & 3 == 0) {
            requests = requests.and(&[b"DEL", &mirror]);
        } else if fields.len() < FIELDS_MAX {
            let stale: Vec<Vec<u8>> = (fields.len()..FIELDS_MAX).map(field_name).collect();
            let words = [&b"HDEL"[..], &mirror].into_iter().chain(stale.iter().map(Vec::as_slice));
            requests = requests.and(&words.collect::<Vec<_>>());
        }
        if !fields.is_empty() {
            let pairs = fields.iter().flat_map(|(field, value)| [field.as_slice(), value]);
            requests = requests.and(&[&b"HSET"[..], &mirror].into_iter().chain(pairs).collect::<Vec<_>>());
        }
        requests.and(&[b"SELECT", b"0"]).and(&[b"EXEC"])
    }

    /// Reads the register.
    pub fn read(&self) -> Requests {
        let plain: &[&[u8]] = &[b"GET", self.name.as_bytes()];
        if !self.is_mirrored {
            return Requests::of(plain);
        }
        let mirror = self.mirror();
        Requests::of(&[b"MULTI"])
            .and(plain)
            .and(&[b"SELECT", self.mirror_database()])
            .and(&[b"HGETALL", &mirror])
            .and(&[b"HLEN", &mirror])
            .and(&[b"SELECT", b"0"])
            .and(&[b"EXEC"])
    }
}

/// Reduces the replies to one write or read to the reply of the plain SET, DEL or GET.
///
/// # Errors
/// When a read finds a hash that does not match its string, or only a part of a transaction fails.
pub fn outcome(replies: &[Value]) -> Result<Value, Broken> {
    let is_error = |reply: &&Value| matches!(reply, Value::Error(_));
    match replies {
        [plain] => Ok(plain.clone()),
        [.., Value::Error(_)] => Ok(replies.iter().find(is_error).expect("the last is one").clone()),
        [.., Value::Array(steps)]
            if !steps.is_empty() && !replies.iter().chain(steps).any(|it| is_error(&it)) =>
        {
            if let [Value::Bulk(value), _, pairs, len, _] = steps.as_slice() {
                check_mirror(value.as_deref(), pairs, len)?;
            }
            Ok(steps[0].clone())
        }
        _ => Err(Broken(format!("a transaction was answered with {replies:?}"))),
    }
}

fn check_mirror(value: Option<&[u8]>, pairs: &Value, len: &Value) -> Result<(), Broken> {
    let expected = fields_of(value);
    let is_there = |pairs: &[Value], (field, value): (&Vec<u8>, &Vec<u8>)| {
        let pair = [field, value].map(|bytes| Value::Bulk(Some(bytes.clone())));
        pairs.chunks(2).any(|found| found == pair)
    };
    let matches = matches!(pairs, Value::Array(pairs)
        if pairs.len() == 2 * expected.len() && expected.iter().all(|pair| is_there(pairs, pair)));
    if matches && len.number() == Some(expected.len() as u64) {
        return Ok(());
    }
    let (value, count) = (describe(value), expected.len());
    Err(Broken(format!(
        "the hash of {value} must have its {count} fields, but HLEN is {len:?} and HGETALL {pairs:?}"
    )))
}

fn digest(value: &[u8]) -> u64 {
    let mut hasher = rustc_hash::FxHasher::default();
    hasher.write(value);
    fastrand::Rng::with_seed(hasher.finish()).u64(..)
}

fn field_name(number: usize) -> Vec<u8> {
    format!("field:{number}").into_bytes()
}

/// The fields that mirror a value.
fn fields_of(value: Option<&[u8]>) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let Some(digest) = value.map(digest) else { return BTreeMap::new() };
    let (count, bytes) =
        (1 + digest as usize % FIELDS_MAX, FIELD_BYTES[(digest >> 16) as usize % FIELD_BYTES.len()]);
    (0..count).map(|number| (field_name(number), format!("{digest:0bytes$x}").into_bytes())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replies_to_read(value: &[u8], fields: &BTreeMap<Vec<u8>, Vec<u8>>, len: usize) -> [Value; 2] {
        let bulk = |bytes: &[u8]| Value::Bulk(Some(bytes.to_vec()));
        let pairs = fields.iter().flat_map(|(field, value)| [bulk(field), bulk(value)]).collect();
        let ok = || Value::Simple("OK".into());
        let steps = vec![bulk(value), ok(), Value::Array(pairs), Value::Int(len as i64), ok()];
        [ok(), Value::Array(steps)]
    }

    #[test]
    fn a_hash_that_differs_from_its_string_is_detected() {
        let fields = fields_of(Some(b"new"));
        let found = outcome(&replies_to_read(b"new", &fields, fields.len()));
        assert_eq!(found, Ok(Value::Bulk(Some(b"new".to_vec()))));

        let (mut lost, mut kept) = (fields.clone(), fields.clone());
        lost.pop_first();
        kept.insert(field_name(FIELDS_MAX), Vec::new());
        for wrong in [fields_of(Some(b"old")), lost, kept] {
            assert!(outcome(&replies_to_read(b"new", &wrong, wrong.len())).is_err(), "{wrong:?}");
        }
        assert!(outcome(&replies_to_read(b"new", &fields, fields.len() + 1)).is_err());
    }
}
