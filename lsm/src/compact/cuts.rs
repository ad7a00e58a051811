//! Where the tables of an output end.

use crate::table::block::compare;

/// A table ends when it is full, or half full and at the end of a table of the level below: then it overlaps one less when
/// its turn comes, and tables of different flushes lie above one another.
#[derive(Debug)]
pub(crate) struct Cuts {
    table_bytes: u64,
    /// Last keys of the tables below, in order.
    ends: Vec<Vec<u8>>,
    /// How many of them lie before the last key.
    passed: usize,
}

impl Cuts {
    pub const fn new(table_bytes: u64, ends: Vec<Vec<u8>>) -> Self {
        Self { table_bytes, ends, passed: 0 }
    }

    /// Whether a table of `bytes` ends before `key`, which is new to it. Keys rise from call to call.
    pub fn is_end(&mut self, bytes: u64, key: &[u8]) -> bool {
        let before = self.passed;
        self.passed += self.ends[before..].iter().take_while(|end| compare(end, key).is_lt()).count();
        bytes >= self.table_bytes || self.passed > before && bytes >= self.table_bytes / 2
    }
}
