//! The integers and byte strings that the rows of a stream are made of.

pub(super) use crate::operation::varint::{put_varint as put_number, take_varint as take_number};

pub(super) fn put_numbers(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|number| put_number(out, *number));
}

/// Encodes varints into a new buffer.
pub(super) fn encode_numbers(numbers: &[u64]) -> Vec<u8> {
    let mut out = Vec::with_capacity(32);
    put_numbers(&mut out, numbers);
    out
}

#[inline]
pub(super) fn take_numbers<const N: usize>(input: &mut &[u8]) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = take_number(input)?;
    }
    Some(numbers)
}

/// Appends a byte string after its length.
pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(super) fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_number(input)?).ok()?;
    input.split_off(..len)
}

/// Appends a number so that byte order equals numeric order: its length, then its big-endian bytes.
pub(super) fn put_ordered(out: &mut Vec<u8>, number: u64) {
    let significant = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
    out.push(significant.len() as u8);
    out.extend_from_slice(significant);
}

pub(super) fn take_ordered(input: &mut &[u8]) -> Option<u64> {
    let bytes = take_bytes(input).filter(|bytes| bytes.len() <= size_of::<u64>())?;
    Some(bytes.iter().fold(0, |number, &byte| number << 8 | u64::from(byte)))
}
