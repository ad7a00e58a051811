//! The blocking commands, with timeouts that end at once.

use super::{Generator, KEYS, Request};

impl Generator {
    /// A key that often belongs to another group than the others.
    fn blocking_key(&mut self) -> Vec<u8> {
        if self.keeps_to_one_slot || self.one_in(2) { self.near_key() } else { self.of(KEYS) }
    }

    pub(super) fn blocking(&mut self) -> Request {
        let timeout = match self.one_in(8) {
            true => self.of(&["-1", "a", "", "nan", "inf", "1e300", "1e-3", "0x1p-10", " 1"]),
            false => b"0.001".to_vec(),
        };
        let keys: Request = (0..1 + self.below(3)).map(|_| self.blocking_key()).collect();
        let side = |generator: &mut Self| generator.of(&["left", "RIGHT", "left", "right", "up"]);
        let parts = match self.rng.u8(0..12) {
            0..=2 => return self.list(),
            3..=5 => return self.sorted_set(),
            6 | 7 => [vec![self.of(&["blpop", "brpop", "bzpopmin", "bzpopmax"])], keys, vec![timeout]],
            8 => [
                vec![b"blmove".to_vec(), self.blocking_key(), self.blocking_key()],
                vec![side(self), side(self)],
                vec![timeout],
            ],
            9 => [vec![b"brpoplpush".to_vec()], vec![self.near_key(), self.near_key()], vec![timeout]],
            kind => {
                let (name, end) =
                    if kind == 10 { ("blmpop", side(self)) } else { ("bzmpop", self.of(&["min", "MAX"])) };
                let mut options = vec![end, b"count".to_vec(), self.number()];
                options.truncate(1 + 2 * self.below(2));
                [vec![name.into(), timeout, keys.len().to_string().into_bytes()], keys, options]
            }
        };
        parts.concat()
    }
}
