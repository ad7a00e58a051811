//! CRC-32C for input that is often short.
//!
//! The `crc32c` crate aligns and divides its input first. For a batch header, that costs more than the checksum.
#![cfg_attr(
    target_arch = "x86_64",
    expect(unsafe_code, reason = "the CRC instruction is used after a check that the CPU has it")
)]

/// The same as [`crc32c::crc32c`].
#[inline]
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    // From 768 bytes on, the crate computes three parts in parallel.
    #[cfg(target_arch = "x86_64")]
    if bytes.len() < 768 && std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: the CPU has the instructions that the function is compiled for.
        return unsafe { in_one_pass(bytes) };
    }
    crc32c::crc32c(bytes)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn in_one_pass(bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64};

    let (words, mut rest) = bytes.as_chunks();
    let mut crc = u64::from(u32::MAX);
    for word in words {
        crc = _mm_crc32_u64(crc, u64::from_le_bytes(*word));
    }
    let mut crc = crc as u32;
    if let Some((half, after)) = rest.split_first_chunk() {
        (crc, rest) = (_mm_crc32_u32(crc, u32::from_le_bytes(*half)), after);
    }
    for &byte in rest {
        crc = _mm_crc32_u8(crc, byte);
    }
    !crc
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_length_and_alignment_matches_the_crate() {
        let mut bytes = [0; 800];
        fastrand::Rng::with_seed(1).fill(&mut bytes);
        for start in 0..8 {
            for end in start..bytes.len() {
                assert_eq!(super::crc32c(&bytes[start..end]), crc32c::crc32c(&bytes[start..end]));
            }
        }
    }
}
