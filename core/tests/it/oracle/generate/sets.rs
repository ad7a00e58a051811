//! The set commands, on sets of integers, inline sets and large sets.

use super::{Generator, NUMBERS, Request};

const MEMBERS: &[&str] = &["f", "g", "", "a\u{0}b", "a", "a\u{0}", "32768", "-32769", "-2147483649"];

impl Generator {
    pub(super) fn set(&mut self) -> Request {
        let key = if self.one_in(4) { self.key() } else { self.near_key() };
        let (name, mut arguments) = match self.rng.u8(0..28) {
            0..=7 => (b"sadd".to_vec(), self.set_members()),
            8..=10 => (b"srem".to_vec(), self.set_members()),
            11 => (b"smismember".to_vec(), self.set_members()),
            12 => (b"sismember".to_vec(), vec![self.set_member()]),
            13 | 14 => (self.of(&["scard", "smembers"]), Vec::new()),
            15 => (b"sscan".to_vec(), self.scan_arguments()),
            16 => (b"spop".to_vec(), vec![self.number()]),
            17 => (b"srandmember".to_vec(), (0..self.below(2)).map(|_| self.number()).collect()),
            18..=20 => (b"smove".to_vec(), vec![self.near_key(), self.set_member()]),
            21..=23 => (self.of(&["sinter", "sunion", "sdiff"]), self.set_keys(0)),
            24 | 25 => (self.of(&["sinterstore", "sunionstore", "sdiffstore"]), self.set_keys(1)),
            _ => return self.intersection_count(),
        };
        // With three inputs, Redis may copy the first one. Its result then keeps the encoding of that copy.
        if name == b"sdiffstore" {
            arguments.truncate(2);
        }
        [vec![name, key], arguments].concat()
    }

    fn set_member(&mut self) -> Vec<u8> {
        match self.rng.u8(0..32) {
            0 => vec![b'f' + self.rng.u8(..2); 1_000 + self.below(30)],
            1 | 2 => self.of(MEMBERS),
            3 | 4 => self.of(NUMBERS),
            _ => self.rng.i64(-8..8).to_string().into_bytes(),
        }
    }

    fn set_members(&mut self) -> Request {
        match self.rng.u8(0..16) {
            0 => (0..=self.below(1_200)).map(|_| self.rng.i64(-500..500).to_string().into_bytes()).collect(),
            1 => (0..=self.below(200)).map(|_| format!("many:{}", self.below(300)).into_bytes()).collect(),
            _ => (0..=self.below(4)).map(|_| self.set_member()).collect(),
        }
    }

    fn set_keys(&mut self, least: usize) -> Request {
        (0..least + self.below(3)).map(|_| self.near_key()).collect()
    }

    fn intersection_count(&mut self) -> Request {
        let keys = self.set_keys(1);
        let count = if self.one_in(6) { self.number() } else { keys.len().to_string().into_bytes() };
        let mut request = [vec![b"sintercard".to_vec(), count], keys].concat();
        for _ in 0..self.below(3) {
            request.extend([self.of(&["limit", "LIMIT", "limit", "foo"]), self.number()]);
        }
        request
    }
}
