//! The variable-length integers that lists, sorted sets and streams are stored with.

/// Appends a number in LEB128.
#[inline]
pub(crate) fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Splits a number in LEB128 off `bytes`.
#[inline(always)]
pub(crate) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = match *bytes {
        [low @ ..0x80, rest @ ..] => (u64::from(*low), rest),
        [low, high @ ..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
        long => take_long_varint(long)?,
    };
    *bytes = rest;
    Some(number)
}

fn take_long_varint(mut bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((number, bytes));
        }
    }
    None
}

/// Splits an item off `bytes`: its length in LEB128, and then that many bytes.
#[inline(always)]
pub(crate) fn take_item<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut rest = *bytes;
    let len = usize::try_from(take_varint(&mut rest)?).ok()?;
    let item = rest.split_off(..len)?;
    *bytes = rest;
    Some(item)
}

/// Copies a page, and leaves room for a short item.
pub(crate) fn copy_with_room(page: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(if page.is_empty() { 0 } else { page.len() + 256 });
    bytes.extend_from_slice(page);
    bytes
}

/// Inserts the length of an item and its bytes. Returns the number of new bytes.
pub(crate) fn insert_item(page: &mut Vec<u8>, offset: usize, item: &[u8]) -> usize {
    let (end, mut length) = (page.len(), [0; 10]);
    page.reserve(length.len() + item.len());
    put_varint(page, item.len() as u64);
    let length = &mut length[..page.len() - end];
    page.extend_from_slice(item);
    let added = page.len() - end;
    if offset < end {
        length.copy_from_slice(&page[end..end + added - item.len()]);
        page.copy_within(offset..end, offset + added);
        page[offset..][..length.len()].copy_from_slice(length);
        page[offset + length.len()..offset + added].copy_from_slice(item);
    }
    added
}
