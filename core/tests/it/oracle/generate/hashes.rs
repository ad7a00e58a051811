//! The hash commands, on hashes that are stored inline and on larger ones.

use super::{Generator, NUMBERS, Request};

const FIELDS: &[&str] = &["f", "g", "count", "7", "", "a\u{0}b", "a", "a\u{0}"];
const PATTERNS: &[&str] = &["*", "f*", "?", "[fg]", "many:1*", "x"];

impl Generator {
    pub(super) fn hash(&mut self) -> Request {
        let (name, arguments) = match self.rng.u8(0..22) {
            0..=4 => (self.of(&["hset", "hset", "hmset"]), self.field_pairs()),
            5 => (b"hsetnx".to_vec(), vec![self.field(), self.field_value()]),
            6..=8 => (b"hdel".to_vec(), self.field_names()),
            9 => (b"hmget".to_vec(), self.field_names()),
            10 | 11 => (b"hincrby".to_vec(), vec![self.field(), self.number()]),
            12 => (b"hincrbyfloat".to_vec(), vec![self.field(), self.float()]),
            13..=15 => (self.of(&["hget", "hget", "hexists", "hstrlen"]), vec![self.field()]),
            16..=18 => (self.of(&["hlen", "hkeys", "hvals", "hgetall"]), Vec::new()),
            19 => (b"hscan".to_vec(), self.scan_arguments()),
            _ => (b"hrandfield".to_vec(), self.sample_arguments()),
        };
        [vec![name, self.key()], arguments].concat()
    }

    fn field(&mut self) -> Vec<u8> {
        if self.one_in(4) { format!("many:{}", self.below(150)).into_bytes() } else { self.of(FIELDS) }
    }

    fn field_value(&mut self) -> Vec<u8> {
        match self.rng.u8(0..16) {
            0 => vec![self.rng.u8(..); self.below(5_000)],
            1 => self.float(),
            _ => self.value(),
        }
    }

    fn field_count(&mut self) -> usize {
        let most = if self.one_in(8) { 120 } else { 4 };
        1 + self.below(most)
    }

    fn field_names(&mut self) -> Request {
        (0..self.field_count()).map(|_| self.field()).collect()
    }

    fn field_pairs(&mut self) -> Request {
        (0..self.field_count()).flat_map(|_| [self.field(), self.field_value()]).collect()
    }

    pub(super) fn scan_arguments(&mut self) -> Request {
        let mut arguments = vec![if self.one_in(4) { self.of(NUMBERS) } else { b"0".to_vec() }];
        for _ in 0..self.below(3) {
            arguments.extend(match self.rng.u8(0..5) {
                0 | 1 => [b"match".to_vec(), self.of(PATTERNS)],
                2 | 3 => [b"COUNT".to_vec(), self.number()],
                _ => [b"type".to_vec(), b"string".to_vec()],
            });
        }
        arguments
    }

    fn sample_arguments(&mut self) -> Request {
        let mut arguments = vec![self.number(), self.of(&["withvalues", "WITHVALUES", "foo"])];
        arguments.truncate(self.below(3));
        arguments
    }
}
