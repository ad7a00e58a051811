//! Blocked Bloom filters: all bits of a key lie in one cache line (Putze, Sanders, Singler: "Cache-, Hash- and
//! Space-Efficient Bloom Filters", 2007). Six probes a key: about one false answer in a hundred with ten bits for
//! each, at most 3.5 in a thousand with fourteen.

use crate::slab::Piece;

const LINE_BYTES: usize = 64;
const PROBES: u32 = 6;

/// The filter of keys with these hashes.
pub(crate) fn build(hashes: &[u64], bits_per_key: usize) -> Vec<u8> {
    let lines = (hashes.len() * bits_per_key).div_ceil(LINE_BYTES * 8).max(1);
    let mut bytes = vec![0; lines * LINE_BYTES];
    for &hash in hashes {
        let line = &mut bytes[line_of(hash, lines) * LINE_BYTES..][..LINE_BYTES];
        bits_of(hash).for_each(|bit| line[bit / 8] |= 1 << (bit % 8));
    }
    bytes
}

fn line_of(hash: u64, lines: usize) -> usize {
    (((hash >> 32) * lines as u64) >> 32) as usize
}

/// Six times nine bits of the hash, mixed anew: the line was chosen by its upper half.
fn bits_of(hash: u64) -> impl Iterator<Item = usize> {
    let mixed = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 10;
    (0..PROBES).map(move |probe| (mixed >> (probe * 9)) as usize % (LINE_BYTES * 8))
}

/// A filter in memory.
#[derive(Debug)]
pub(crate) struct Filter {
    piece: Piece,
    lines: usize,
}

impl Filter {
    /// Takes `len` bytes for a filter, if they can be one.
    pub fn parse(piece: Piece, len: usize) -> Option<Self> {
        let lines = len / LINE_BYTES;
        (lines > 0 && len.is_multiple_of(LINE_BYTES)).then_some(Self { piece, lines })
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.piece.len()
    }

    /// Asks for the line that [`Filter::may_hold`] will test.
    #[inline]
    pub fn prefetch(&self, hash: u64) {
        self.piece.prefetch(line_of(hash, self.lines) * LINE_BYTES);
    }

    /// Whether a key with this hash may be in the table.
    #[inline]
    pub fn may_hold(&self, hash: u64) -> bool {
        let line = &self.piece[line_of(hash, self.lines) * LINE_BYTES..][..LINE_BYTES];
        bits_of(hash).all(|bit| line[bit / 8] & (1 << (bit % 8)) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::hash_of;
    use crate::slab::Slab;

    #[test]
    fn holds_every_key_and_few_others() {
        let hashes: Vec<u64> = (0..10_000u32).map(|n| hash_of(&n.to_le_bytes())).collect();
        for (bits, wrong_max) in [(10, 1_300), (14, 350)] {
            let bytes = &build(&hashes, bits);
            assert!(bytes.len() * 8 <= hashes.len() * bits + LINE_BYTES * 8);
            let mut piece = Slab::new().piece(bytes.len());
            piece[..bytes.len()].copy_from_slice(bytes);
            let filter = Filter::parse(piece, bytes.len()).unwrap();
            assert!(hashes.iter().all(|&hash| filter.may_hold(hash)));
            let wrong = (10_000..110_000u32).filter(|n| filter.may_hold(hash_of(&n.to_le_bytes()))).count();
            assert!(wrong < wrong_max, "{wrong} of 100000 false answers with {bits} bits");
        }
    }
}
