//! A model of hashes and MULTI blocks, and random operations on it. Hashes have keys of their own.

use std::collections::BTreeMap;

use crate::command::operation::exec::Exec;
use crate::command::operation::hash::{HDel, HGet, HIncrBy, HLen, HMGet, HSet, HSetNx};
use crate::command::operation::keyspace::Write;
use crate::command::operation::{Encode, OperationBuf, Sequence};
use crate::encoding::part::Part;
use crate::{Command, Expire, ExpireWhen, Key, List, ReplyError, SetWhen};

pub const KEYS: [&[u8]; 4] = [b"hash:0", b"hash:1", b"hash\0two", b"hash:3"];

pub type Fields = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone)]
struct Entry {
    /// `None` for a string.
    fields: Option<Fields>,
    expiry: Option<i64>,
}

#[derive(Clone, Default)]
pub struct HashModel {
    keys: BTreeMap<&'static [u8], Entry>,
}

fn field(rng: &mut fastrand::Rng) -> Vec<u8> {
    format!("f{}", rng.u8(..12)).into_bytes()
}

/// Some values are long enough to move a hash out of its metadata row.
fn value(rng: &mut fastrand::Rng) -> Vec<u8> {
    match rng.u8(..6) {
        0 => vec![rng.u8(..); rng.usize(300..1200)],
        1 => Vec::new(),
        _ => rng.i64(-9..9).to_string().into_bytes(),
    }
}

fn encoded(parts: &[Part<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    parts.iter().for_each(|part| part.put(&mut bytes));
    bytes
}

impl HashModel {
    fn live(&self, key: &[u8], now: i64) -> Option<&Entry> {
        self.keys.get(key).filter(|entry| entry.expiry.is_none_or(|expiry| now <= expiry))
    }

    /// The keys that exist, and whether each is a string.
    pub fn live_keys(&self, now: i64) -> impl Iterator<Item = (&'static [u8], bool)> {
        KEYS.into_iter().filter_map(move |key| Some((key, self.live(key, now)?.fields.is_none())))
    }

    /// The fields of a key, or `None` if it is a string.
    pub fn fields(&self, key: &[u8], now: i64) -> Option<Fields> {
        self.live(key, now).map_or(Some(Fields::new()), |entry| entry.fields.clone())
    }

    /// Applies a random operation or block. Returns it with its encoded reply.
    pub fn random(&mut self, rng: &mut fastrand::Rng, now: i64) -> (OperationBuf, Vec<u8>) {
        if rng.u8(..4) > 0 {
            return self.step(rng, now);
        }
        let (steps, replies): (Vec<_>, Vec<_>) = (0..rng.usize(..10)).map(|_| self.step(rng, now)).unzip();
        let (mut packed, mut none) = (Vec::new(), Vec::new());
        let exec = Exec {
            watches: Sequence::pack([], &mut none),
            steps: Sequence::pack(
                steps.iter().map(|step| (crate::REDIS_KEYSPACE, step.as_operation())),
                &mut packed,
            ),
        };
        (exec.encode(), [encoded(&[Part::array(steps.len())]), replies.concat()].concat())
    }

    fn step(&mut self, rng: &mut fastrand::Rng, now: i64) -> (OperationBuf, Vec<u8>) {
        let name = KEYS[rng.usize(..KEYS.len())];
        if rng.u8(..5) == 0 {
            return self.generic(rng, name, now);
        }
        let (old, expiry) = (self.fields(name, now), self.live(name, now).and_then(|entry| entry.expiry));
        let mut fields = old.clone().unwrap_or_default();
        let (operation, reply) = on_fields(rng, Key::new(name), &mut fields);
        if old.is_none() {
            return (operation, encoded(&[Part::Error(ReplyError::WrongType)]));
        }
        match fields.is_empty() {
            true => self.keys.remove(name),
            false => self.keys.insert(name, Entry { fields: Some(fields), expiry }),
        };
        (operation, reply)
    }

    /// DEL, SET, PEXPIRE, RENAME and COPY.
    fn generic(&mut self, rng: &mut fastrand::Rng, name: &'static [u8], now: i64) -> (OperationBuf, Vec<u8>) {
        let (key, old, keys) = (Key::new(name), self.live(name, now).cloned(), [name, KEYS[rng.usize(..4)]]);
        let (command, reply) = match rng.u8(..10) {
            0..3 => {
                self.keys.remove(name);
                (Command::Del { keys: List::new(&keys[..1]) }, old.is_some().into())
            }
            3 => {
                self.keys.insert(name, Entry { fields: None, expiry: Some(now + 5) });
                let (when, expire) = (SetWhen::Always, Expire::In(5));
                (Command::Set { key, value: b"v", when, expire, get: false }, Part::Ok)
            }
            4 => {
                self.keys.extend(old.clone().map(|entry| (name, Entry { expiry: Some(now + 30), ..entry })));
                (
                    Command::Expire { key, expire: Expire::In(30), when: ExpireWhen::Always },
                    old.is_some().into(),
                )
            }
            choice => {
                let remove = choice < 8;
                let reply = match &old {
                    None if remove => Part::Error(ReplyError::NoSuchKey),
                    Some(_) if remove => Part::Ok,
                    _ => (old.is_some() && keys[1] != name).into(),
                };
                if let Some(entry) = old {
                    self.keys.retain(|key, _| !remove || *key != name);
                    self.keys.insert(keys[1], entry);
                }
                (Command::Transfer { keys: List::new(&keys), replace: true, remove }, reply)
            }
        };
        (Write { command }.encode(), encoded(&[reply]))
    }
}

fn on_fields(rng: &mut fastrand::Rng, key: Key<'_>, fields: &mut Fields) -> (OperationBuf, Vec<u8>) {
    let pairs: Vec<_> = (0..rng.usize(1..5)).map(|_| (field(rng), value(rng))).collect();
    let (names, (field, value)) = (pairs.iter().map(|(field, _)| &field[..]), &pairs[0]);
    let (before, mut packed) = (fields.len(), Vec::new());
    let (operation, reply) = match rng.u8(..12) {
        0..4 => {
            fields.extend(pairs.clone());
            let pairs =
                Sequence::pack(pairs.iter().map(|(field, value)| (&field[..], &value[..])), &mut packed);
            (HSet { key, pairs, replies_ok: false }.encode(), vec![(fields.len() - before).into()])
        }
        4 => {
            fields.entry(field.clone()).or_insert(value.clone());
            (HSetNx { key, field, value }.encode(), vec![(fields.len() > before).into()])
        }
        5 | 6 => {
            names.clone().for_each(|name| drop(fields.remove(name)));
            (
                HDel { key, fields: Sequence::pack(names, &mut packed) }.encode(),
                vec![(before - fields.len()).into()],
            )
        }
        7 => {
            let old =
                fields.get(field).map_or(Some(0), |old| String::from_utf8_lossy(old).parse::<i64>().ok());
            fields.extend(old.map(|old| (field.clone(), (old + 3).to_string().into_bytes())));
            let reply = old.map_or(Part::Error(ReplyError::FieldNotAnInteger), |old| Part::Int(old + 3));
            (HIncrBy { key, field, delta: 3 }.encode(), vec![reply])
        }
        8 => (HLen { key }.encode(), vec![before.into()]),
        9 => (HGet { key, field }.encode(), vec![fields.get(field).map(Vec::as_slice).into()]),
        _ => {
            let values = names.clone().map(|name| fields.get(name).map(Vec::as_slice).into());
            let reply = std::iter::once(Part::array(pairs.len())).chain(values).collect();
            (HMGet { key, fields: Sequence::pack(names, &mut packed) }.encode(), reply)
        }
    };
    (operation, encoded(&reply))
}
