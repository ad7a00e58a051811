//! The CRC-64 of DUMP payloads and RDB files.

use crc_fast::{CrcAlgorithm, Digest};

/// Extends a checksum by more bytes. The checksum of no bytes is 0.
#[must_use]
pub fn crc64(sum: u64, bytes: &[u8]) -> u64 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, sum);
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_is_that_of_redis_however_the_bytes_are_split() {
        assert_eq!(crc64(crc64(0, b"12"), b"3456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(0, b""), 0);
        let bytes = Vec::from_iter((0..1_000_u32).map(|at| (at * 37) as u8));
        for at in 0..=bytes.len() {
            assert_eq!(crc64(crc64(0, &bytes[..at]), &bytes[at..]), crc64(0, &bytes), "{at}");
        }
    }
}
