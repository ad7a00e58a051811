//! The list commands, on lists that are stored inline and on larger ones.

use super::{Generator, Request};

/// Few elements, so that searches find them.
const ELEMENTS: &[&str] = &["a", "b", "c", "7", "07", "", "a\u{0}b"];

impl Generator {
    pub(super) fn list(&mut self) -> Request {
        let (name, arguments) = match self.rng.u8(0..32) {
            0..=7 => (self.of(&["lpush", "rpush"]), self.list_elements()),
            8 => (self.of(&["lpushx", "rpushx"]), self.list_elements()),
            9..=11 => (self.of(&["lpop", "rpop"]), Vec::new()),
            12 | 13 => (self.of(&["lpop", "rpop"]), vec![self.list_index()]),
            14 => (b"llen".to_vec(), Vec::new()),
            15 | 16 => (b"lindex".to_vec(), vec![self.list_index()]),
            17 | 18 => (b"lset".to_vec(), vec![self.list_index(), self.list_element()]),
            19 | 20 => (b"lrange".to_vec(), vec![self.list_index(), self.list_index()]),
            21 if self.one_in(3) => (b"ltrim".to_vec(), vec![self.list_index(), self.list_index()]),
            21 => (b"ltrim".to_vec(), vec![self.of(&["0", "1", "30"]), self.of(&["-1", "-2", "-40", "200"])]),
            22 | 23 => (b"lrem".to_vec(), vec![self.number(), self.list_element()]),
            24 | 25 => {
                let side = self.of(&["before", "AFTER", "BEFORE", "after", "left"]);
                (b"linsert".to_vec(), vec![side, self.list_element(), self.list_element()])
            }
            26 | 27 => (b"lpos".to_vec(), self.lpos_arguments()),
            28 => return vec![b"rpoplpush".to_vec(), self.near_key(), self.near_key()],
            29 | 30 => {
                return vec![
                    b"lmove".to_vec(),
                    self.near_key(),
                    self.near_key(),
                    self.list_end(),
                    self.list_end(),
                ];
            }
            _ => return self.lmpop(),
        };
        [vec![name, self.key()], arguments].concat()
    }

    fn list_end(&mut self) -> Vec<u8> {
        self.of(&["left", "right", "LEFT", "RIGHT", "Left", "Right", "up"])
    }

    fn list_index(&mut self) -> Vec<u8> {
        if self.one_in(3) { self.rng.i64(-300..300).to_string().into_bytes() } else { self.number() }
    }

    fn list_element(&mut self) -> Vec<u8> {
        match self.rng.u8(0..40) {
            0 => vec![b'x'; 1_000 * self.below(4)],
            1..16 => self.value(),
            _ => self.of(ELEMENTS),
        }
    }

    fn list_elements(&mut self) -> Request {
        let most = if self.one_in(8) { 150 } else { 3 };
        (0..1 + self.below(most)).map(|_| self.list_element()).collect()
    }

    fn lpos_arguments(&mut self) -> Request {
        let mut arguments = vec![self.list_element()];
        for _ in 0..self.below(4) {
            let value = if self.one_in(2) { self.of(&["0", "1", "2", "-1", "50"]) } else { self.number() };
            arguments.extend([self.of(&["rank", "RANK", "count", "COUNT", "maxlen"]), value]);
        }
        arguments
    }

    fn lmpop(&mut self) -> Request {
        let keys: Request = (0..1 + self.below(3)).map(|_| self.near_key()).collect();
        let count = if self.one_in(8) { self.number() } else { keys.len().to_string().into_bytes() };
        let mut request = [vec![b"lmpop".to_vec(), count], keys, vec![self.list_end()]].concat();
        for _ in 0..[0, 0, 1, 1, 1, 2][self.below(6)] {
            request.extend([b"count".to_vec(), self.number()]);
        }
        request
    }
}
