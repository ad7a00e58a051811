//! BITFIELD, LCS, DUMP and RESTORE.

use pinion_protocol::dump::dump;

use super::{Generator, Request};

impl Generator {
    pub(super) fn fields(&mut self) -> Request {
        let writes = !self.one_in(4);
        let name = if writes { "bitfield" } else { "bitfield_ro" };
        let mut request = vec![name.as_bytes().to_vec(), self.key()];
        for _ in 0..self.below(5) {
            if self.one_in(3) {
                request
                    .extend([b"overflow".to_vec(), self.of(&["wrap", "SAT", "fail", "fail", "sat", "foo"])]);
            }
            let act = if writes { self.of(&["get", "SET", "incrby", "IncrBy"]) } else { b"GET".to_vec() };
            let reads = act.eq_ignore_ascii_case(b"get");
            request.extend([act, self.width(), self.bit()]);
            if !reads {
                request.push(self.number());
            }
        }
        request
    }

    fn width(&mut self) -> Vec<u8> {
        match self.rng.u8(0..20) {
            0 => self.of(&["u64", "i65", "u0", "i", "8", "x8", "", "u-1", "i08", "U8"]),
            1..8 => self.of(&["u8", "i8", "u1", "i64", "u63"]),
            8..14 => format!("i{}", 1 + self.below(64)).into_bytes(),
            _ => format!("u{}", 1 + self.below(63)).into_bytes(),
        }
    }

    /// Where a number begins: never so far away that the oracle makes hundreds of megabytes of zeros.
    fn bit(&mut self) -> Vec<u8> {
        match self.rng.u8(0..24) {
            0 => self.of(&["-1", "a", "", "#", "#-1", "#a", "##1", "4294967296", "#9223372036854775807"]),
            1..8 => format!("#{}", self.below(40)).into_bytes(),
            _ => self.below(900).to_string().into_bytes(),
        }
    }

    pub(super) fn common(&mut self) -> Request {
        let mut request = vec![b"lcs".to_vec(), self.near_key(), self.near_key()];
        for _ in 0..self.below(4) {
            match self.rng.u8(0..8) {
                0 => request.push(self.of(&["len", "LEN", "foo", "minmatchlen"])),
                1..4 => request.extend([b"minmatchlen".to_vec(), self.below(5).to_string().into_bytes()]),
                4 => request.extend([b"MINMATCHLEN".to_vec(), self.number()]),
                5 => request.push(b"withmatchlen".to_vec()),
                _ => request.push(b"idx".to_vec()),
            }
        }
        request
    }

    pub(super) fn serialized(&mut self) -> Request {
        if self.one_in(2) {
            return vec![b"dump".to_vec(), self.key()];
        }
        let value = match self.rng.u8(0..3) {
            0 => vec![b'a' + self.rng.u8(0..3); self.below(400)],
            _ => self.value(),
        };
        let mut payload = dump(&value);
        if self.one_in(10) {
            let at = self.below(payload.len());
            payload[at] ^= 1 << self.below(8);
        }
        let absolute = self.one_in(3);
        let ttl = match self.rng.u8(0..8) {
            0..5 => b"0".to_vec(),
            // None that ends while the servers are compared.
            5 => self.of(&["-1", "a", "", "01", "9223372036854775808"]),
            _ if absolute => self.moment(true),
            _ => self.duration(true),
        };
        let name = if self.one_in(8) { "restore-asking" } else { "RESTORE" };
        let mut request = vec![name.as_bytes().to_vec(), self.key(), ttl, payload];
        if absolute {
            request.push(b"absttl".to_vec());
        }
        if !self.one_in(4) {
            request.push(b"replace".to_vec());
        }
        match self.rng.u8(0..12) {
            0 => request.extend([b"idletime".to_vec(), self.number()]),
            1 => request.extend([b"FREQ".to_vec(), self.number()]),
            2 => request.push(self.of(&["freq", "foo", "idletime"])),
            _ => {}
        }
        request
    }
}
