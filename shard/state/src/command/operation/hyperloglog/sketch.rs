//! A HyperLogLog sketch in the string format of Redis 7.0.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | `HYLL` |
//! | 1 | form: 0 dense, 1 [sparse](super::sparse) |
//! | 3 | unused |
//! | 8 | cached count, little endian; its highest bit marks it as stale |
//! | n | 16,384 registers; the dense form packs 6 bits each, lowest bit first |
//!
//! A client can store any bytes with SET, so nothing here trusts them.

use std::borrow::Cow;

use pinion_io::with_vectors;

use super::estimate::{Histogram, estimate};
use super::sparse::{self, Raised};
use crate::command::tx::{Done, Pieces, Tx};

const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
/// The bits of a hash that decide the value of a register.
pub(super) const RANK_BITS: u32 = u64::BITS - INDEX_BITS;
pub(super) const HEADER_BYTES: usize = 16;
/// No longer value is a sound sketch: a run has at least 1 register and at most 2 bytes.
pub(super) const SOUND_BYTES_MAX: usize = HEADER_BYTES + 2 * REGISTERS;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS / 4 * 3;
/// Registers that are processed together. Their number fits into a byte.
const BLOCK_REGISTERS: usize = 128;
const MAGIC: &[u8] = b"HYLL";
const FORM_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const STALE: u8 = 0x80;

/// The runs of a sparse sketch do not add up to the number of registers.
#[derive(Debug)]
pub(super) struct Corrupted;

/// A string with a valid header. It is copied when it first changes.
pub(super) struct Sketch<'a>(Cow<'a, [u8]>);

/// MurmurHash64A, with the seed that Redis uses.
fn hash(element: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    let scramble = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |word: u64| word ^ word >> 47;
    let (words, tail) = element.as_chunks();
    let mut state = words.iter().fold(SEED ^ scramble(element.len() as u64), |state, word| {
        scramble(state ^ scramble(fold(scramble(u64::from_le_bytes(*word)))))
    });
    if !tail.is_empty() {
        state = scramble(state ^ tail.iter().rfold(0, |word, &byte| word << 8 | u64::from(byte)));
    }
    fold(scramble(fold(state)))
}

/// Unpacks the 4 registers that share 3 bytes.
fn unpack([a, b, c]: [u8; 3]) -> [u8; 4] {
    let bits = u32::from_le_bytes([a, b, c, 0]);
    [0, 6, 12, 18].map(|shift| (bits >> shift) as u8 & 0x3f)
}

fn pack(registers: [u8; 4]) -> [u8; 3] {
    let [a, b, c, _] = registers.iter().rfold(0, |bits, &value| bits << 6 | u32::from(value)).to_le_bytes();
    [a, b, c]
}

/// Like [`unpack`] for 8 registers. Each step moves the upper half of every field into the next lane.
#[inline(always)]
const fn unpack_eight([a, b, c, d, e, f]: [u8; 6]) -> [u8; 8] {
    let bits = u64::from_le_bytes([a, b, c, 0, d, e, f, 0]);
    let bits = bits & 0x0000_0fff_0000_0fff | bits << 4 & 0x0fff_0000_0fff_0000;
    (bits & 0x003f_003f_003f_003f | bits << 2 & 0x3f00_3f00_3f00_3f00).to_le_bytes()
}

#[inline]
const fn pack_eight(registers: [u8; 8]) -> [u8; 6] {
    let bits = u64::from_le_bytes(registers);
    let bits = bits & 0x003f_003f_003f_003f | bits >> 2 & 0x0fc0_0fc0_0fc0_0fc0;
    let [a, b, c, _, d, e, f, _] =
        (bits & 0x0000_0fff_0000_0fff | bits >> 4 & 0x00ff_f000_00ff_f000).to_le_bytes();
    [a, b, c, d, e, f]
}

/// The register of an element, and the value that it gives that register.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    (hash as usize % REGISTERS, (hash >> INDEX_BITS).trailing_zeros().min(RANK_BITS) as u8 + 1)
}

/// The 3 bytes that hold a register after it was raised to `value`, if it is lower.
fn raised(group: [u8; 3], index: usize, value: u8) -> Option<[u8; 3]> {
    let mut registers = unpack(group);
    (std::mem::replace(&mut registers[index % 4], value) < value).then(|| pack(registers))
}

/// Adds elements to a divided string, and reads only their registers. Returns false unless it is a dense sketch.
pub(super) async fn add_to_pieces(
    tx: &mut Tx,
    pieces: &mut Pieces<'_>,
    elements: impl Iterator<Item = &[u8]>,
) -> Done<bool> {
    let (mut header, mut has_changed) = ([0; HEADER_BYTES], false);
    pieces.read(tx, 0, &mut header).await?;
    if !header.starts_with(MAGIC) || (header[FORM_AT], pieces.len()) != (DENSE, DENSE_BYTES) {
        return Ok(false);
    }
    for (index, value) in elements.map(register_of) {
        let (offset, mut group) = (HEADER_BYTES + index / 4 * 3, [0; 3]);
        pieces.read(tx, offset, &mut group).await?;
        if let Some(group) = raised(group, index, value) {
            pieces.write(tx, offset, &group).await?;
            has_changed = true;
        }
    }
    if let [.., last] = header
        && has_changed
        && last & STALE == 0
    {
        pieces.write(tx, HEADER_BYTES - 1, &[last | STALE]).await?;
    }
    Ok(true)
}

impl<'a> Sketch<'a> {
    /// A sparse sketch of no elements.
    pub fn empty() -> Self {
        let mut bytes = [MAGIC, &[SPARSE]].concat();
        bytes.resize(HEADER_BYTES, 0);
        sparse::put_run(&mut bytes, 0, REGISTERS);
        Self(bytes.into())
    }

    /// Returns `None` if the string has no valid header, or is dense and has the wrong length.
    pub fn open(bytes: &'a [u8]) -> Option<Self> {
        let header = bytes.get(..HEADER_BYTES).filter(|header| header.starts_with(MAGIC))?;
        matches!((header[FORM_AT], bytes.len()), (SPARSE, _) | (DENSE, DENSE_BYTES))
            .then(|| Self(bytes.into()))
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn is_dense(&self) -> bool {
        self.0[FORM_AT] == DENSE
    }

    fn groups(&self) -> &[[u8; 3]] {
        self.0[HEADER_BYTES..].as_chunks().0
    }

    /// Marks the cached count as stale. Call it after the last change.
    pub fn invalidate(&mut self) {
        self.0.to_mut()[HEADER_BYTES - 1] |= STALE;
    }

    /// Adds an element. Returns whether a register has changed.
    pub fn add(&mut self, element: &[u8]) -> Result<bool, Corrupted> {
        let (index, value) = register_of(element);
        self.raise(index, value)
    }

    /// Raises a register to `value` if it is lower. Returns whether it was.
    pub fn raise(&mut self, index: usize, value: u8) -> Result<bool, Corrupted> {
        if !self.is_dense() {
            match sparse::raise(self.0.to_mut(), index, value)? {
                Raised::Unchanged => return Ok(false),
                Raised::Changed => return Ok(true),
                Raised::NeedsDense => self.make_dense()?,
            }
        }
        let Some(group) = raised(self.groups()[index / 4], index, value) else { return Ok(false) };
        self.0.to_mut()[HEADER_BYTES..].as_chunks_mut().0[index / 4] = group;
        Ok(true)
    }

    pub fn make_dense(&mut self) -> Result<(), Corrupted> {
        if !self.is_dense() {
            self.set_dense(&self.registers()?);
        }
        Ok(())
    }

    /// Replaces all registers, and stores them in the dense form.
    pub fn set_dense(&mut self, registers: &[u8]) {
        let mut bytes = vec![0; DENSE_BYTES];
        let (header, groups) = bytes.split_at_mut(HEADER_BYTES);
        header.copy_from_slice(&self.0[..HEADER_BYTES]);
        header[FORM_AT] = DENSE;
        for (group, &registers) in groups.as_chunks_mut().0.iter_mut().zip(registers.as_chunks().0) {
            *group = pack_eight(registers);
        }
        self.0 = bytes.into();
    }

    /// All registers, one byte each.
    pub fn registers(&self) -> Result<Vec<u8>, Corrupted> {
        let mut registers = vec![0; REGISTERS];
        self.merge_into(&mut registers).map(|()| registers)
    }

    /// Raises each of `registers` to the value that it has in this sketch.
    pub fn merge_into(&self, registers: &mut [u8]) -> Result<(), Corrupted> {
        if !self.is_dense() {
            return sparse::for_each_run(&self.0, |run, value| {
                if value > 0 {
                    registers[run].iter_mut().for_each(|register| *register = value.max(*register));
                }
            });
        }
        merge_dense(&self.0, registers);
        Ok(())
    }

    /// The cached count if it is current, or else an estimate from the registers.
    pub fn count(&self) -> Result<i64, Corrupted> {
        let cached = i64::from_le_bytes(self.0[..HEADER_BYTES].as_chunks().0[1]);
        if cached >= 0 {
            return Ok(cached);
        }
        if self.is_dense() {
            return self.registers().map(|registers| count_registers(&registers));
        }
        let mut histogram: Histogram = [0; _];
        sparse::for_each_run(&self.0, |run, value| histogram[usize::from(value)] += run.len() as u32)?;
        Ok(estimate(&histogram))
    }
}

/// Raises each of `registers` to the value that it has in the bytes of a dense sketch.
pub(super) fn merge_dense(sketch: &[u8], registers: &mut [u8]) {
    // Blocks, because the maximum of single groups does not compile to vector instructions.
    let blocks = sketch[HEADER_BYTES..].as_chunks::<{ BLOCK_REGISTERS / 4 * 3 }>().0;
    with_vectors(
        #[inline(always)]
        || {
            for (registers, block) in registers.as_chunks_mut::<BLOCK_REGISTERS>().0.iter_mut().zip(blocks) {
                let mut values = [[0; 8]; BLOCK_REGISTERS / 8];
                for (values, &packed) in values.iter_mut().zip(block.as_chunks().0) {
                    *values = unpack_eight(packed);
                }
                raise_all(registers, values.as_flattened());
            }
        },
    );
}

/// Raises each register to the value at its index.
#[inline(always)]
pub(super) fn raise_all(registers: &mut [u8], values: &[u8]) {
    registers.iter_mut().zip(values).for_each(|(register, &value)| *register = value.max(*register));
}

/// Estimates the number of distinct elements from the values of all registers.
pub(super) fn count_registers(registers: &[u8]) -> i64 {
    // Most registers share a few values. Counting one value in a block takes a few vector instructions.
    let mut histogram: Histogram = [0; _];
    with_vectors(
        #[inline(always)]
        || {
            for block in registers.as_chunks::<BLOCK_REGISTERS>().0 {
                let (mut value, mut left) = (block.iter().copied().fold(u8::MAX, u8::min), BLOCK_REGISTERS);
                while left > 0 {
                    let count: u8 = block.iter().map(|&register| u8::from(register == value)).sum();
                    histogram[usize::from(value)] += u32::from(count);
                    (value, left) = (value + 1, left - usize::from(count));
                }
            }
        },
    );
    estimate(&histogram)
}

/// PFSELFTEST: checks the packing of registers, the agreement of both forms and the error of the
/// estimate. Fails with the text of the reply.
pub fn self_test() -> Result<(), &'static str> {
    let mut patterns = (0..64 * 64)
        .map(|pair: u32| [pair / 64, pair % 64, 63 - pair / 64, 63 - pair % 64].map(|value| value as u8));
    if patterns.any(|group| unpack(pack(group)) != group) {
        return Err("ERR TESTFAILED a register does not keep its value");
    }
    let corrupted = |Corrupted| "ERR TESTFAILED a sketch became corrupted";
    let (mut growing, mut dense, mut added) = (Sketch::empty(), Sketch::empty(), 0);
    dense.make_dense().map_err(corrupted)?;
    for checkpoint in [1, 10, 100, 1_000, 10_000, 100_000_i64] {
        for sketch in [&mut growing, &mut dense] {
            (added..checkpoint)
                .try_for_each(|element| sketch.add(&element.to_le_bytes()).map(drop))
                .map_err(corrupted)?;
            sketch.invalidate();
        }
        added = checkpoint;
        let count = dense.count().map_err(corrupted)?;
        if growing.is_dense() != (added > 1_000) || growing.count().map_err(corrupted)? != count {
            return Err("ERR TESTFAILED the sparse and dense forms disagree");
        }
        // 5 % is about 6 standard errors.
        if (count - added).abs() > added / 20 {
            return Err("ERR TESTFAILED the estimate is too far from the true count");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_self_test_passes() {
        assert_eq!(self_test(), Ok(()));
    }

    /// Logs are replayed into these bytes, so they must never change. Redis stores the same.
    #[test]
    fn sketches_keep_their_encoding() {
        let mut sketch = Sketch::empty();
        for element in ["a", "", "eight by", "more than sixteen bytes"] {
            assert!(sketch.add(element.as_bytes()).unwrap());
        }
        sketch.invalidate();
        assert_eq!(
            sketch.bytes(),
            b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x4a\x7b\x80\x4c\xb4\x84\x41\xb2\x8c\x58\xbf\x84\x4e\x57"
        );
        assert_eq!(sketch.count().unwrap(), 4);
    }

    /// Whatever SET has stored, an operation fails or agrees with plain registers.
    #[test]
    fn damaged_sketches_fail_or_behave_like_their_registers() {
        let mut rng = fastrand::Rng::with_seed(pinion_testkit::seeds::seed(1));
        let mut outcomes = [0; 2];
        for _ in 0..400 {
            let mut sound = Sketch::empty();
            for _ in 0..rng.usize(..60) {
                sound.raise(rng.usize(..REGISTERS), rng.u8(1..4)).unwrap();
            }
            sound.invalidate();
            let mut bytes = sound.bytes().to_vec();
            let at = rng.usize(HEADER_BYTES..bytes.len());
            match rng.u8(..5) {
                0 => bytes.truncate(at),
                1 => bytes.extend((0..rng.usize(..9)).map(|_| rng.u8(..))),
                2 => bytes[at] = rng.u8(..),
                3 => drop(bytes.splice(at..at, [0x7f, 0xff].repeat(5_000))),
                _ => bytes[at] ^= 4 * (bytes[at] >> 7),
            }
            let mut sketch = Sketch::open(&bytes).unwrap();
            let mut model = sketch.registers().ok();
            assert_eq!(sketch.count().ok(), model.as_deref().map(count_registers));
            outcomes[usize::from(model.is_some())] += 1;
            for _ in 0..40 {
                let (index, value) = (rng.usize(..8) * rng.usize(..REGISTERS / 8), rng.u8(1..34));
                let raised = sketch.raise(index, value).ok();
                if let Some(model) = &mut model {
                    assert_eq!(raised, Some(model[index] < value));
                    model[index] = model[index].max(value);
                }
            }
            assert_eq!(sketch.registers().ok(), model);
        }
        assert!(outcomes.iter().all(|&count| count > 20), "{outcomes:?}");
    }

    #[test]
    fn whole_sketches_agree_with_single_registers() {
        let mut rng = fastrand::Rng::with_seed(pinion_testkit::seeds::seed(2));
        for values in [0..64, 0..3, 9..20] {
            let registers = Vec::from_iter((0..REGISTERS).map(|_| rng.u8(values.clone())));
            let (mut sketch, mut histogram) = (Sketch::empty(), [0; 64]);
            sketch.set_dense(&registers);
            assert!(sketch.groups().iter().flat_map(|&group| unpack(group)).eq(registers.iter().copied()));
            assert_eq!(sketch.registers().unwrap(), registers);
            registers.iter().for_each(|&value| histogram[usize::from(value)] += 1);
            assert_eq!(count_registers(&registers), estimate(&histogram));
        }
    }

    #[test]
    fn saturated_registers_give_the_largest_count() {
        assert_eq!([51, 63].map(|value| count_registers(&[value; REGISTERS])), [i64::MAX; 2]);
    }
}
