//! The checksum of payloads: CRC-64 as Redis has it (polynomial `ad93d23594c935a9`, reflected, nothing inverted), eight bytes at a
//! time.

/// The polynomial, its lowest power first.
const POLYNOMIAL: u64 = 0xad93_d235_94c9_35a9_u64.reverse_bits();

/// For each byte what it adds to the sum when so many bytes follow it.
static TABLES: [[u64; 256]; 8] = {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let (mut sum, mut bit) = (byte as u64, 0);
        while bit < 8 {
            sum = if sum & 1 == 1 { sum >> 1 ^ POLYNOMIAL } else { sum >> 1 };
            bit += 1;
        }
        let mut behind = 0;
        while behind < 8 {
            tables[behind][byte] = sum;
            // One more byte follows: a zero.
            let mut bit = 0;
            while bit < 8 {
                sum = if sum & 1 == 1 { sum >> 1 ^ POLYNOMIAL } else { sum >> 1 };
                bit += 1;
            }
            behind += 1;
        }
        byte += 1;
    }
    tables
};

/// Extends a checksum by more bytes. The checksum of no bytes is 0.
#[must_use]
pub fn crc64(mut sum: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let mixed = (sum ^ u64::from_le_bytes(*word)).to_le_bytes();
        sum = (0..8).fold(0, |sum, at| sum ^ TABLES[7 - at][usize::from(mixed[at])]);
    }
    rest.iter().fold(sum, |sum, byte| TABLES[0][usize::from(sum as u8 ^ byte)] ^ sum >> 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_is_that_of_redis() {
        assert_eq!(crc64(crc64(0, b"12"), b"3456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(0, b""), 0);
        // Whole words and what is left give what single bytes give.
        let bytes: Vec<u8> = (0..40_u8).map(|at| at.wrapping_mul(37)).collect();
        for len in 0..bytes.len() {
            let one_by_one = bytes[..len]
                .iter()
                .fold(0, |sum: u64, byte| TABLES[0][usize::from(sum as u8 ^ byte)] ^ sum >> 8);
            assert_eq!(crc64(0, &bytes[..len]), one_by_one, "{len}");
        }
    }
}
