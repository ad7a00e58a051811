//! BITFIELD: whole numbers of 1 to 64 bits at any bit of a string. Bit 0 is the highest one of the first byte; behind the
//! end there are zeros.
//!
//! The operations of one command stand packed in 18 bytes each; those that write are logged, so these bytes never change:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | 0 GET, 1 SET, 2 INCRBY; plus 16 times what happens to a number that does not fit: 0 WRAP, 1 SAT, 2 FAIL |
//! | 1 | how many bits, 1 to 64; plus 128 when it is signed. Unsigned ones have 63 at most |
//! | 8 | the first bit |
//! | 8 | the number that is written or added; 0 for GET |

use super::{Write, as_string};
use crate::encoding::part::Part;
use crate::encoding::row::Row;
use crate::limits::VALUE_BYTES_MAX;
use crate::{Malformed, ReplyError};

/// Bytes of a packed operation.
const PACKED_BYTES: usize = 18;
const SIGNED: u8 = 0x80;

/// One operation of a BITFIELD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldOperation {
    /// What is done.
    pub act: FieldAct,
    /// Whether the number has a sign.
    pub signed: bool,
    /// How many bits it has: 1 to 64, without a sign to 63.
    pub bits: u8,
    /// Its first bit.
    pub offset: u64,
}

/// What is done with a number in a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldAct {
    /// It is answered.
    Get,
    /// It becomes this one; the old one is answered.
    Set(i64, FieldOverflow),
    /// This is added; the sum is answered.
    IncrBy(i64, FieldOverflow),
}

/// What happens to a number that does not fit its bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FieldOverflow {
    /// Its lowest bits are written.
    Wrap = 0,
    /// The nearest one that fits is written.
    Saturate = 1,
    /// Nothing is written, and nil is answered.
    Fail = 2,
}

impl FieldOperation {
    /// Appends it to packed operations.
    pub fn pack(&self, out: &mut Vec<u8>) {
        let (act, number) = match self.act {
            FieldAct::Get => (0, 0),
            FieldAct::Set(value, overflow) => (1 | (overflow as u8) << 4, value),
            FieldAct::IncrBy(by, overflow) => (2 | (overflow as u8) << 4, by),
        };
        out.extend_from_slice(&[act, self.bits | if self.signed { SIGNED } else { 0 }]);
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.extend_from_slice(&number.to_le_bytes());
    }

    fn unpack(packed: &[u8; PACKED_BYTES]) -> Option<Self> {
        let (&[act, bits], rest) = packed.split_first_chunk()?;
        let (offset, number) = rest.split_first_chunk()?;
        let (offset, number) = (u64::from_le_bytes(*offset), i64::from_le_bytes(number.try_into().ok()?));
        let overflow = match act >> 4 {
            0 => FieldOverflow::Wrap,
            1 => FieldOverflow::Saturate,
            2 => FieldOverflow::Fail,
            _ => return None,
        };
        let act = match act & 0xf {
            0 if act == 0 && number == 0 => FieldAct::Get,
            1 => FieldAct::Set(number, overflow),
            2 => FieldAct::IncrBy(number, overflow),
            _ => return None,
        };
        let (signed, bits) = (bits & SIGNED != 0, bits & !SIGNED);
        let sound = (1..=if signed { 64 } else { 63 }).contains(&bits) && offset <= i64::MAX as u64;
        sound.then_some(Self { act, signed, bits, offset })
    }

    /// The last byte that it touches.
    pub(crate) const fn last_byte(&self) -> u64 {
        (self.offset + self.bits as u64 - 1) / 8
    }

    const fn writes(&self) -> bool {
        !matches!(self.act, FieldAct::Get)
    }
}

/// The packed operations, one by one.
///
/// # Panics
/// When [`check`] refuses them.
pub fn field_operations(packed: &[u8]) -> impl Iterator<Item = FieldOperation> + Clone {
    packed.as_chunks().0.iter().map(|one| FieldOperation::unpack(one).expect("they were checked"))
}

/// Whether these bytes are packed operations.
pub(crate) fn check(packed: &[u8]) -> Result<(), Malformed> {
    let (operations, rest) = packed.as_chunks();
    let sound = rest.is_empty() && operations.iter().all(|one| FieldOperation::unpack(one).is_some());
    if sound { Ok(()) } else { Err(Malformed) }
}

/// Bytes that a string has at least, after these operations.
pub(crate) fn bytes_touched(packed: &[u8]) -> u64 {
    let writes = field_operations(packed).filter(FieldOperation::writes);
    writes.map(|operation| operation.last_byte() + 1).max().unwrap_or(0)
}

/// Answers operations that write nothing.
pub(crate) fn read(value: &[u8], packed: &[u8], answer: &mut Vec<u8>) {
    begin(packed, answer);
    for operation in field_operations(packed) {
        Part::Int(get(value, &operation)).put(answer);
    }
}

/// Carries operations out, one after the other. The string grows to the last bit that one of them could write.
pub(super) fn write(
    row: Option<Row<'_>>,
    cell: &mut Vec<u8>,
    packed: &[u8],
    answer: &mut Vec<u8>,
) -> Result<Write, ReplyError> {
    let old = as_string(row)?.unwrap_or(Row::string(b"", None));
    let touched = bytes_touched(packed);
    if touched > VALUE_BYTES_MAX as u64 {
        return Err(ReplyError::StringTooLong);
    }
    old.encode(cell);
    let head = cell.len() - old.value.len();
    let mut changed = old.value.len() < touched as usize;
    cell.resize(cell.len().max(head + touched as usize), 0);
    let value = &mut cell[head..];
    begin(packed, answer);
    for operation in field_operations(packed) {
        let (new, answered) = evaluate(value, &operation);
        if let Some(new) = new {
            set(value, &operation, new);
            changed = true;
        }
        answered.put(answer);
    }
    Ok(if changed { Write::Put } else { Write::Nothing })
}

/// Returns the number that an operation must write, if it differs from the old one, and the reply.
pub(crate) fn evaluate(value: &[u8], operation: &FieldOperation) -> (Option<i64>, Part<'static>) {
    let old = get(value, operation);
    let (new, answered) = match operation.act {
        FieldAct::Get => (None, Some(old)),
        FieldAct::Set(new, overflow) => {
            let new = fitting(operation, new, 0, overflow);
            (new, new.map(|_| old))
        }
        FieldAct::IncrBy(by, overflow) => {
            let new = fitting(operation, old, by, overflow);
            (new, new)
        }
    };
    (new.filter(|&new| new != old), answered.map_or(Part::Nil, Part::Int))
}

pub(crate) fn count(packed: &[u8]) -> u32 {
    u32::try_from(packed.len() / PACKED_BYTES).expect("limits bound every command")
}

fn begin(packed: &[u8], answer: &mut Vec<u8>) {
    Part::Array(count(packed)).put(answer);
}

/// The bytes that hold a number of up to 64 bits, as one integer, and how many bits stand behind the number.
fn window(value: &[u8], operation: &FieldOperation) -> (u128, u32) {
    let first = usize::try_from(operation.offset / 8).unwrap_or(usize::MAX);
    let held = value.get(first..).unwrap_or_default();
    let mut bytes = [0; 16];
    let len = held.len().min(9);
    bytes[..len].copy_from_slice(&held[..len]);
    (u128::from_be_bytes(bytes), 128 - (operation.offset % 8) as u32 - u32::from(operation.bits))
}

fn get(value: &[u8], operation: &FieldOperation) -> i64 {
    let (window, behind) = window(value, operation);
    let unused = 64 - u32::from(operation.bits);
    let bits = (window >> behind) as u64;
    if operation.signed { (bits << unused) as i64 >> unused } else { (bits << unused >> unused) as i64 }
}

pub(crate) fn set(value: &mut [u8], operation: &FieldOperation, number: i64) {
    let (window, behind) = window(value, operation);
    let mask = (u128::from(u64::MAX >> (64 - u32::from(operation.bits)))) << behind;
    let bytes = (window & !mask | u128::from(number as u64) << behind & mask).to_be_bytes();
    let (first, last) = ((operation.offset / 8) as usize, operation.last_byte() as usize);
    value[first..=last].copy_from_slice(&bytes[..=last - first]);
}

/// What becomes of `value + by` in the bits of an operation; `None` when it does not fit and must not be cut.
fn fitting(operation: &FieldOperation, value: i64, by: i64, overflow: FieldOverflow) -> Option<i64> {
    let nearest = if operation.signed {
        signed_overflow(value, by, operation.bits)
    } else {
        unsigned_overflow(value as u64, by, operation.bits)
    };
    let sum = value.wrapping_add(by);
    let Some(nearest) = nearest else { return Some(sum) };
    let unused = 64 - u32::from(operation.bits);
    match overflow {
        FieldOverflow::Fail => None,
        FieldOverflow::Saturate => Some(nearest),
        FieldOverflow::Wrap if operation.signed => Some(sum << unused >> unused),
        FieldOverflow::Wrap => Some(((sum as u64) << unused >> unused) as i64),
    }
}

/// The number nearest to a sum that does not fit. Differences wrap around as in `checkSignedBitfieldOverflow` of Redis: a
/// number below its least one by 2^63 or more counts as too large.
const fn signed_overflow(value: i64, by: i64, bits: u8) -> Option<i64> {
    let max = i64::MAX >> (64 - bits);
    let min = -max - 1;
    let (most, least) = (max.wrapping_sub(value), min.wrapping_sub(value));
    if value > max || (bits != 64 && by > most) || (value >= 0 && by > 0 && by > most) {
        Some(max)
    } else if value < min || (bits != 64 && by < least) || (value < 0 && by < 0 && by < least) {
        Some(min)
    } else {
        None
    }
}

const fn unsigned_overflow(value: u64, by: i64, bits: u8) -> Option<i64> {
    let max = u64::MAX >> (64 - bits);
    if value > max || (by > 0 && by > max.wrapping_sub(value) as i64) {
        Some(max as i64)
    } else if by < 0 && by < (value as i64).wrapping_neg() {
        Some(0)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_come_out_as_they_went_in_and_others_are_refused() {
        let all = [
            FieldOperation { act: FieldAct::Get, signed: false, bits: 63, offset: 9 },
            FieldOperation {
                act: FieldAct::Set(-3, FieldOverflow::Fail),
                signed: true,
                bits: 64,
                offset: i64::MAX as u64,
            },
            FieldOperation {
                act: FieldAct::IncrBy(1, FieldOverflow::Saturate),
                signed: false,
                bits: 1,
                offset: 0,
            },
        ];
        let mut packed = Vec::new();
        all.iter().for_each(|operation| operation.pack(&mut packed));
        assert_eq!(check(&packed), Ok(()));
        assert_eq!(field_operations(&packed).collect::<Vec<_>>(), all);
        for (at, byte) in [(0, 3), (0, 16), (1, 64), (1, 0), (1, SIGNED | 65), (9, 0x80), (10, 1), (18, 0x31)]
        {
            let mut bad = packed.clone();
            bad[at] = byte;
            assert_eq!(check(&bad), Err(Malformed), "{at} {byte}");
        }
        assert_eq!(check(&packed[1..]), Err(Malformed));
    }

    /// Every width at every bit of a byte, against one bit after the other.
    #[test]
    fn numbers_stand_where_their_bits_stand() {
        let mut rng = fastrand::Rng::with_seed(1);
        for bits in 1..=64 {
            for offset in 0..24 {
                let signed = bits == 64 || rng.bool();
                let operation = FieldOperation { act: FieldAct::Get, signed, bits, offset };
                let mut value: Vec<u8> = (0..11).map(|_| rng.u8(..)).collect();
                let (before, number) = (value.clone(), rng.i64(..));
                let unused = 64 - u32::from(bits);
                let number = if signed {
                    number << unused >> unused
                } else {
                    ((number as u64) << unused >> unused) as i64
                };
                set(&mut value, &operation, number);
                assert_eq!(get(&value, &operation), number, "{bits} at {offset}");
                for bit in 0..88 {
                    let inside = (offset..offset + u64::from(bits)).contains(&bit);
                    let expected = if inside {
                        number >> (offset + u64::from(bits) - 1 - bit) & 1 == 1
                    } else {
                        super::super::bits::bit_at(&before, bit)
                    };
                    assert_eq!(
                        super::super::bits::bit_at(&value, bit),
                        expected,
                        "{bits} at {offset}: {bit}"
                    );
                }
            }
        }
    }

    #[test]
    fn what_does_not_fit_is_cut_held_or_refused() {
        use FieldOverflow::{Fail, Saturate, Wrap};
        let signed = |bits| FieldOperation { act: FieldAct::Get, signed: true, bits, offset: 0 };
        let unsigned = |bits| FieldOperation { signed: false, ..signed(bits) };
        let cases = [
            (signed(8), 127, 1, [-128, 127]),
            (signed(8), -128, -1, [127, -128]),
            (signed(64), i64::MAX, 1, [i64::MIN, i64::MAX]),
            (signed(64), i64::MIN, -1, [i64::MAX, i64::MIN]),
            (signed(8), i64::MIN, 0, [0, 127]),
            (unsigned(8), 255, 2, [1, 255]),
            (unsigned(8), 3, -4, [255, 0]),
            (unsigned(8), -1, 0, [255, 255]),
            (unsigned(63), i64::MAX, 1, [0, i64::MAX]),
        ];
        for (operation, value, by, [wrapped, nearest]) in cases {
            let seen = [Wrap, Saturate, Fail].map(|overflow| fitting(&operation, value, by, overflow));
            assert_eq!(seen, [Some(wrapped), Some(nearest), None], "{operation:?} {value} {by}");
        }
        assert_eq!(fitting(&signed(64), -1, i64::MAX, Fail), Some(i64::MAX - 1));
        assert_eq!(fitting(&unsigned(63), i64::MAX, i64::MIN + 1, Fail), Some(0));
    }
}
