//! The HyperLogLog commands, on sound sketches, damaged ones and other values.

use super::super::hyperloglogs::SOUND_KEYS;
use super::{Generator, Request};

/// The header of a sparse sketch with a stale count.
const SPARSE_HEADER: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";

impl Generator {
    pub(super) fn hyperloglog(&mut self) -> Request {
        let name = |name: &str| name.as_bytes().to_vec();
        match self.rng.u8(0..32) {
            0..8 => {
                let most = if self.one_in(12) { 900 } else { 20 };
                let elements =
                    (0..self.below(most)).map(|_| self.rng.u16(..).to_string().into_bytes()).collect();
                [vec![name("pfadd"), self.of(SOUND_KEYS)], elements].concat()
            }
            8..13 => vec![name("pfadd"), self.sketch_key(), self.value()],
            13 => vec![name("pfadd"), self.key()],
            14..19 => [vec![name("pfcount")], self.sketch_keys()].concat(),
            19..22 => [vec![name("pfmerge")], self.sketch_keys()].concat(),
            22 if self.one_in(8) => vec![name("pfdebug"), name("getreg"), self.sketch_key()],
            22 if self.one_in(8) => vec![name("pfdebug"), name("TODENSE"), self.sketch_key()],
            22..25 => {
                let subcommand = self.of(&["decode", "DECODE", "encoding", "encoding\0x", "x\r\ny", ""]);
                vec![name("pfdebug"), subcommand, self.sketch_key()]
            }
            25..28 => vec![name("get"), self.sketch_key()],
            28 => vec![name("del"), self.sketch_key()],
            29 if self.one_in(2) => vec![name("ttl"), self.sketch_key()],
            29 => vec![name("expire"), self.sketch_key(), name("100000")],
            _ => vec![name("set"), self.near_key(), self.crafted_sketch()],
        }
    }

    fn sketch_key(&mut self) -> Vec<u8> {
        if self.one_in(3) { self.near_key() } else { self.of(SOUND_KEYS) }
    }

    fn sketch_keys(&mut self) -> Request {
        (0..1 + self.below(3)).map(|_| self.sketch_key()).collect()
    }

    /// A value that PFADD would not have written.
    fn crafted_sketch(&mut self) -> Vec<u8> {
        let mut value = SPARSE_HEADER.to_vec();
        match self.rng.u8(0..8) {
            0 => {
                value[4] = 0;
                value.extend((0..12_287 + self.below(2)).map(|_| self.rng.u8(..)));
            }
            // Runs of 4 registers: one too few, enough, or one too many.
            1 => value.extend((0..4_095 + self.below(3)).map(|_| [0x03, 0x83, 0x87, 0xff][self.below(4)])),
            2 => value.extend([0x5f, 0xff]),
            3 => value.extend([0x7f, 0xff, 0x00]),
            4 => value.extend([0x40, 0x00, 0x80, 0x80, 0x7f, 0xfc]),
            5 => value.truncate(self.below(17)),
            _ => {
                value.extend([0x7f, 0xff]);
                let at = self.below(16);
                value[at] = self.rng.u8(..);
            }
        }
        value
    }
}
