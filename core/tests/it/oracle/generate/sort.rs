//! SORT and SORT_RO without key patterns. `oracle/sort.rs` compares the patterns.

use super::super::sort::{LIST_KEY, SET_KEY, SORTED_SET_KEY};
use super::{Generator, Request};

const ODD_ELEMENTS: &[&str] = &["", "-0", "01", "1.0", "+1e1", "0x10", "inf", "-inf", "1e-3"];

impl Generator {
    pub(super) fn sort(&mut self) -> Request {
        let (name, key, elements) = match self.rng.u8(0..24) {
            0 | 1 => ("rpush", LIST_KEY, self.sortable()),
            2 | 3 => ("sadd", SET_KEY, self.sortable()),
            4 | 5 => {
                let members = self.sortable();
                let scored = |member| [self.below(9).to_string().into_bytes(), member];
                ("zadd", SORTED_SET_KEY, members.into_iter().flat_map(scored).collect())
            }
            6 => return vec![b"del".to_vec(), self.of(&[LIST_KEY, SET_KEY, SORTED_SET_KEY])],
            7 => return vec![b"lrange".to_vec(), self.near_key(), b"0".to_vec(), b"-1".to_vec()],
            _ => return self.sort_command(),
        };
        [vec![name.into(), key.into()], elements].concat()
    }

    /// Numbers, and rarely a word that only ALPHA can sort.
    fn sortable(&mut self) -> Request {
        let most = if self.one_in(4) { 600 } else { 6 };
        let mut elements: Request = (0..=self.below(most))
            .map(|_| match self.one_in(8) {
                true => self.of(ODD_ELEMENTS),
                false => self.rng.i64(-100_000..100_000).to_string().into_bytes(),
            })
            .collect();
        if self.one_in(12) {
            elements.push(self.of(&["word", "nan", "1e999", "1 "]));
        }
        elements
    }

    fn sort_command(&mut self) -> Request {
        let key =
            if self.one_in(5) { self.near_key() } else { self.of(&[LIST_KEY, SET_KEY, SORTED_SET_KEY]) };
        let mut request = vec![self.of(&["sort", "sort", "sort_ro"]), key];
        for _ in 0..self.below(4) {
            request.extend(match self.rng.u8(0..10) {
                0 | 1 => vec![self.of(&["asc", "DESC", "desc"])],
                2 | 3 => vec![b"alpha".to_vec()],
                4 | 5 => vec![b"LIMIT".to_vec(), self.number(), self.number()],
                6 => vec![b"by".to_vec(), b"nosort".to_vec()],
                7 => vec![b"get".to_vec(), self.of(&["#", "#", "fixed"])],
                _ => vec![b"store".to_vec(), self.near_key()],
            });
        }
        request
    }
}
