//! Prefetches the paths to the leaves that a command on one member will visit, one level in each round.

use pinion_lsm::{Cell, Resident, ResidentElements};

use super::index::{COUNTS_ROW, Id, PAGE_ROW, child_for, row_name, split_header};
use super::score::{SCORE_BYTES, ordinal, split_sort_key};
use super::{Decoded, ZAdd, add};
use crate::KeyType;
use crate::command::operation::Operation;
use crate::command::operation::dictionary::{entry_name_of, split_cell};
use crate::encoding::row::Row;

/// About the bytes of a branch, and the number of keys in a leaf.
const BRANCH_BYTES: usize = 512;
const LEAF_KEYS: u64 = 24;

/// The nodes on the way to the old and the new score of a member. Equal scores may lead it to a wrong leaf.
#[derive(Clone, Copy)]
pub(crate) struct Descent {
    paths: [Option<(Id, [u8; SCORE_BYTES])>; 2],
    root: Id,
    /// The levels below the nodes of `paths`.
    height: u8,
    leaf_bytes: u16,
}

impl Descent {
    /// A descent that has not begun, if the operation uses the index of the large sorted set with this row.
    #[inline]
    pub fn of(operation: Operation<'_>, row: &Row<'_>) -> Option<Self> {
        let opcode = operation.split().0;
        let uses_index =
            [ZAdd::OPCODE, super::ZRem::OPCODE, super::ZRank::OPCODE, super::ZRankWithScore::OPCODE];
        if row.kind != KeyType::SortedSet || !uses_index.contains(&opcode) {
            return None;
        }
        let totals @ [len, bytes] = row.totals()?;
        let (root, _, height, _) = split_header(&row.value[size_of_val(&totals)..])?;
        let leaf_bytes = (bytes.checked_div(len)? * LEAF_KEYS).min(1_536) as u16;
        Some(Self { paths: [None; 2], root, height: height.try_into().ok()?, leaf_bytes })
    }

    /// Begins at the root, once the row of the member is in the CPU's cache.
    pub fn begin(
        &mut self,
        elements: &ResidentElements,
        prefix: &[u8],
        operation: Operation<'_>,
    ) -> Option<()> {
        let score_of = |_, cell: Cell<'_>| Some(split_sort_key(split_cell(cell.bytes()).ok()?.1)?.0);
        let old = match elements.get(prefix, &entry_name_of(operation.first_member()?), score_of) {
            Resident::Found(score) => score,
            _ => None,
        };
        let ([_, number], mut input) = operation.split();
        let new = match Decoded::take(number, &mut input).ok()? {
            Decoded::ZAdd(ZAdd { options, entries, .. }) => {
                let base = old.filter(|_| options & add::INCR != 0).unwrap_or(0.0);
                entries.iter().next().map(|(score, _)| base + score).filter(|score| !score.is_nan())
            }
            _ => None,
        };
        self.paths = [old, new].map(|score| Some((self.root, ordinal(score?).to_be_bytes())));
        let bytes = if self.height == 0 { self.leaf_bytes.into() } else { BRANCH_BYTES };
        elements.prefetch(prefix, std::iter::once((row_name(PAGE_ROW, self.root), bytes)));
        (self.height > 0).then_some(())
    }

    /// Goes down one level. Returns whether another follows.
    pub fn advance(&mut self, elements: &ResidentElements, prefix: &[u8]) -> bool {
        self.height -= 1;
        for path in &mut self.paths {
            *path = path.and_then(|(id, score)| {
                match elements.get(prefix, &row_name(PAGE_ROW, id), |_, cell| child_for(cell.bytes(), &score))
                {
                    Resident::Found(child) => Some((child?.1, score)),
                    _ => None,
                }
            });
        }
        let rows: &[_] = if self.height == 0 {
            &[(PAGE_ROW, self.leaf_bytes.into())]
        } else {
            &[(PAGE_ROW, BRANCH_BYTES), (COUNTS_ROW, 0)]
        };
        let ids = self.paths.iter().flatten();
        elements.prefetch(
            prefix,
            ids.flat_map(|&(id, _)| rows.iter().map(move |&(kind, bytes)| (row_name(kind, id), bytes))),
        );
        self.height > 0
    }
}
