//! The compression of payloads: LZF, the format of Marc Lehmann's liblzf.
//!
//! | bytes | what |
//! |---|---|
//! | `000nnnnn`, n + 1 bytes | these bytes |
//! | `lllddddd dddddddd` | l + 2 bytes (l from 1 to 6) that stood d + 1 bytes before |
//! | `111ddddd llllllll dddddddd` | l + 9 bytes that stood d + 1 bytes before |

/// How far back repeated bytes may stand.
const DISTANCE_MAX: usize = 1 << 13;
/// Repeated bytes that one step covers.
const REPEATED_MAX: usize = 255 + 9;
/// Bytes that one step gives as they are.
const LITERAL_MAX: usize = 32;
const HASH_BITS: u32 = 14;

/// These bytes in at most `most`; `None` when they do not fit.
pub fn compress(bytes: &[u8], most: usize) -> Option<Vec<u8>> {
    // Where three bytes with this hash stood last, plus one.
    let mut seen = vec![0_u32; 1 << HASH_BITS];
    let mut out = Vec::with_capacity(most);
    let (mut at, mut literal) = (0, 0);
    while at + 2 < bytes.len() {
        let three = u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], 0]);
        let slot = (three.wrapping_mul(0x9e37_79b1) >> (32 - HASH_BITS)) as usize;
        let before = std::mem::replace(&mut seen[slot], at as u32 + 1) as usize;
        if before == 0 || at + 1 - before > DISTANCE_MAX || bytes[before - 1..before + 2] != bytes[at..at + 3]
        {
            at += 1;
            continue;
        }
        let (from, room) = (before - 1, REPEATED_MAX.min(bytes.len() - at));
        let len = (3..room).find(|&len| bytes[from + len] != bytes[at + len]).unwrap_or(room);
        put_literals(&bytes[literal..at], &mut out);
        let distance = at - from - 1;
        if len < 9 {
            out.push((len as u8 - 2) << 5 | (distance >> 8) as u8);
        } else {
            out.extend_from_slice(&[7 << 5 | (distance >> 8) as u8, (len - 9) as u8]);
        }
        out.push(distance as u8);
        (at, literal) = (at + len, at + len);
        if out.len() > most {
            return None;
        }
    }
    put_literals(&bytes[literal..], &mut out);
    (out.len() <= most).then_some(out)
}

fn put_literals(bytes: &[u8], out: &mut Vec<u8>) {
    for run in bytes.chunks(LITERAL_MAX) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

/// Appends the `len` bytes that were compressed; `None` when that is not what they are.
pub fn decompress(mut compressed: &[u8], len: usize, out: &mut Vec<u8>) -> Option<()> {
    let start = out.len();
    expand(&mut compressed, start, start + len, out)?;
    (compressed.is_empty() && out.len() == start + len).then_some(())
}

/// Decompresses until the input ends or `out` has at least `goal` bytes. The string begins at
/// `out[start]`. Returns `None` if the input is malformed.
pub(super) fn expand(compressed: &mut &[u8], start: usize, goal: usize, out: &mut Vec<u8>) -> Option<()> {
    while out.len() < goal
        && let Some(&head) = compressed.split_off_first()
    {
        if head < LITERAL_MAX as u8 {
            out.extend_from_slice(compressed.split_off(..usize::from(head) + 1)?);
        } else {
            let long = if head >> 5 == 7 { *compressed.split_off_first()? } else { 0 };
            let repeated = usize::from(head >> 5) + usize::from(long) + 2;
            let distance = (usize::from(head & 0x1f) << 8 | usize::from(*compressed.split_off_first()?)) + 1;
            let from = (out.len() - start).checked_sub(distance)? + start;
            // The source may overlap the bytes that it produces.
            (from..from + repeated).for_each(|at| out.push(out[at]));
        }
    }
    Some(())
}
