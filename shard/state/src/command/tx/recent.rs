//! Remembers the names of the rows that sessions have had to fetch, so that the next lock of their key brings them along.
//!
//! A queue uses the same few pages again and again, and would otherwise wait a round trip for each. Only names are kept,
//! so an outdated one costs a needless read and nothing else.

use std::collections::BTreeSet;

use rustc_hash::FxHashMap;

use super::remote::position;
use crate::encoding::key::is_element;
use crate::limits::FETCH_AHEAD_BYTES;

pub(super) const CELL_BYTES_MAX: usize = 16 << 10;
const NAME_BYTES_MAX: usize = 256;
/// The rows that one session notes, and those that one round of locks fetches.
pub(super) const SESSION_ROWS_MAX: usize = 128;
const KEY_ROWS_MAX: usize = 16;
/// A core forgets all keys beyond this number. So it keeps at most 1 MiB of names.
const KEYS_MAX: usize = 256;

/// The rows that one session has used, except those that come with every lock.
#[derive(Default)]
pub(super) struct UsedRows(BTreeSet<Vec<u8>>);

impl UsedRows {
    pub fn note(&mut self, row: &[u8], cell_bytes: usize) {
        let bytes_min = if is_element(row) { 1 } else { FETCH_AHEAD_BYTES + 1 };
        let fits = row.len() <= NAME_BYTES_MAX && self.0.len() < SESSION_ROWS_MAX;
        if fits && (bytes_min..=CELL_BYTES_MAX).contains(&cell_bytes) && !self.0.contains(row) {
            self.0.insert(row.to_vec());
        }
    }
}

/// The rows of each position.
#[derive(Default)]
pub(super) struct RecentRows(FxHashMap<u64, Vec<Vec<u8>>>);

impl RecentRows {
    pub fn keep(&mut self, used: UsedRows) {
        for row in used.0 {
            if self.0.len() >= KEYS_MAX {
                self.0.clear();
            }
            let rows = self.0.entry(position(&row).0).or_default();
            if rows.len() < KEY_ROWS_MAX {
                rows.push(row);
            }
        }
    }

    /// Removes and returns up to `room` rows of some keys.
    pub fn take(&mut self, positions: &[u64], room: &mut usize) -> Vec<Vec<u8>> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let rows = Vec::from_iter(positions.iter().filter_map(|at| self.0.remove(at)).flatten().take(*room));
        *room -= rows.len();
        rows
    }
}
