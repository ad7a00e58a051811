//! The payloads of DUMP and RESTORE: their checksum, and the conversion of strings.
//!
//! [`pinion_state::rdb`] describes the format. The group of a key converts its collection.
//!
//! The version says nothing about a string: Redis and its forks raise it for new types, each with its own
//! numbers (Valkey 9 writes 80). The type and encoding bytes decide whether a payload can be read.

use std::fmt;

use pinion_state::limits::VALUE_BYTES_MAX;
use pinion_state::rdb::kind::STRING;
use pinion_state::rdb::{self, COMPRESSED, Format, Text, VERSION, crc64, lzf};

const FOOTER_BYTES: usize = 10;
/// A shorter string is not worth compressing.
const COMPRESS_BYTES_MIN: usize = 21;

/// Why a payload is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// Its checksum is wrong.
    Footer,
    /// It is no value.
    Malformed,
    /// It is a value of another type.
    Type,
    /// The string exceeds the limit.
    TooLong,
}

/// The part of an intact payload that Pinion cannot read. It is displayed as an error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsupported {
    /// The RDB type with this number.
    Type(u8),
    /// The string encoding with this number.
    Encoding(u8),
}

impl Unsupported {
    /// Finds it at the start of the content of a payload with this version.
    #[must_use]
    pub const fn find(content: &[u8], version: u16) -> Option<Self> {
        match *content {
            [STRING, first, ..] if first > COMPRESSED => Some(Self::Encoding(first & 0x3f)),
            [] | [STRING, ..] => None,
            [kind, ..] if Format::of(kind, version).is_some() => None,
            [kind, ..] => Some(Self::Type(kind)),
        }
    }
}

impl fmt::Display for Unsupported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Type(kind) => match type_name(kind) {
                Some(name) => {
                    write!(f, "ERR the payload holds a {name} in an unsupported encoding (RDB type {kind})")
                }
                None => {
                    write!(f, "ERR Bad data format: unknown RDB type {kind}")
                }
            },
            Self::Encoding(number) => {
                write!(
                    f,
                    "ERR Bad data format: unknown string encoding {number}. Copy the value with GET and SET"
                )
            }
        }
    }
}

/// The data type of an RDB type other than a string. Redis and Valkey disagree about 23.
const fn type_name(kind: u8) -> Option<&'static str> {
    Some(match kind {
        1 | 10 | 14 | 18 => "list",
        2 | 11 | 20 => "set",
        3 | 5 | 12 | 17 => "sorted set",
        4 | 9 | 13 | 16 | 22 | 24 | 25 => "hash",
        6 | 7 => "module value",
        15 | 19 | 21 | 26 | 27 => "stream",
        _ => return None,
    })
}

/// Serializes a string.
#[must_use]
pub fn dump(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 16);
    out.push(STRING);
    rdb::put_string(value, COMPRESS_BYTES_MIN, &mut out);
    out.extend_from_slice(&VERSION.to_le_bytes());
    let sum = crc64(0, &out);
    out.extend_from_slice(&sum.to_le_bytes());
    out
}

/// Bytes of a string as it is serialized, without what stands around it.
#[must_use]
pub fn string_bytes(value: &[u8]) -> usize {
    let mut out = Vec::new();
    rdb::put_string(value, COMPRESS_BYTES_MIN, &mut out);
    out.len()
}

/// Checks the checksum of a payload. Returns the content before the version.
pub fn check(payload: &[u8]) -> Result<&[u8], Unreadable> {
    let content = payload.len().checked_sub(FOOTER_BYTES).ok_or(Unreadable::Footer)?;
    let (summed, sum) = payload.split_at(content + 2);
    let sound = crc64(0, summed).to_le_bytes() == *sum;
    if sound { Ok(&payload[..content]) } else { Err(Unreadable::Footer) }
}

/// Appends the string that the content of a payload holds. What follows it is not looked at, as in Redis.
pub fn restore(content: &[u8], out: &mut Vec<u8>) -> Result<(), Unreadable> {
    let (&kind, mut rest) = content.split_first().ok_or(Unreadable::Malformed)?;
    if kind != STRING {
        return Err(if type_name(kind).is_some() { Unreadable::Type } else { Unreadable::Malformed });
    }
    match rdb::take_string(&mut rest).map_err(|_| Unreadable::Malformed)? {
        Text::Plain(value) if value.len() <= VALUE_BYTES_MAX => out.extend_from_slice(&value),
        Text::Compressed(compressed, len @ ..=VALUE_BYTES_MAX) => {
            lzf::decompress(compressed, len, out).ok_or(Unreadable::Malformed)?;
        }
        _ => return Err(Unreadable::TooLong),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restored(payload: &[u8]) -> Result<Vec<u8>, Unreadable> {
        let mut value = Vec::new();
        restore(check(payload)?, &mut value).map(|()| value)
    }

    /// What redis-server 7.0.15 answers to DUMP.
    #[test]
    fn golden_payloads() {
        let golden: [(&[u8], &[u8]); 7] = [
            (b"", b"\x00\x00\x0a\x00]\x9b\x5c@\x0f\x7f\xa2\xda"),
            (b"7", b"\x00\xc0\x07\x0a\x00t\xcdH\xa2\x83\xab\xce\x92"),
            (b"-129", b"\x00\xc1\x7f\xff\x0a\x00\x17`\x82(T\x80\x84\x80"),
            (b"2147483647", b"\x00\xc2\xff\xff\xff\x7f\x0a\x00,t\xe5\x9e\xe0.\xad\xa1"),
            (b"2147483648", b"\x00\x0a2147483648\x0a\x00\xe7\xb1)\xa3L\x1dv\xee"),
            (b"hello", b"\x00\x05hello\x0a\x00cr\xdfve4 \x0a"),
            (b"0123456789abcdefghijk", b"\x00\x150123456789abcdefghijk\x0a\x00,~\x0d\xe6W\xfe\x7f\xe6"),
        ];
        for (value, payload) in golden {
            assert_eq!(dump(value), payload, "{}", value.escape_ascii());
        }
    }

    #[test]
    fn strings_of_every_form_come_back() {
        let mut rng = fastrand::Rng::with_seed(1);
        let numbers = ["0", "-1", "127", "128", "-129", "32768", "2147483647", "2147483648", "-0", "01", ""];
        let mut values: Vec<Vec<u8>> = numbers.iter().map(|text| text.as_bytes().to_vec()).collect();
        for len in [1, 20, 21, 63, 64, 16_383, 16_384, 70_000, rdb::COMPRESS_BYTES_MAX + 1] {
            values.push((0..len).map(|_| rng.u8(..)).collect());
            values.push((0..len).map(|at| (at / 50) as u8).collect());
            values.push((0..len).map(|_| rng.u8(..3)).collect());
        }
        for value in values {
            assert_eq!(restored(&dump(&value)), Ok(value));
        }
        assert!(dump(&[b'a'; 1000]).len() < 50, "it is compressed");
    }

    fn sealed(mut content: Vec<u8>, version: u16) -> Vec<u8> {
        content.extend_from_slice(&version.to_le_bytes());
        let sum = crc64(0, &content);
        content.extend_from_slice(&sum.to_le_bytes());
        content
    }

    #[test]
    fn strings_of_newer_servers_are_read() {
        let from_redis_8_8 = b"\x00\x05hello\x0e\x00\x11\x29\x07\x09\x36\x07\x34\x7b";
        assert_eq!(restored(from_redis_8_8), Ok(b"hello".to_vec()));
        for version in [11, 12, 13, 80, u16::MAX] {
            for value in [&b"text"[..], b"-129", &[b'a'; 1000]] {
                let content = check(&dump(value)).unwrap().to_vec();
                assert_eq!(restored(&sealed(content, version)), Ok(value.to_vec()));
            }
        }
    }

    #[test]
    fn unsupported_types_and_encodings_are_named() {
        for (content, name) in [
            ([9, 0], "holds a hash in an unsupported encoding (RDB type 9)"),
            ([22, 0], "holds a hash in an unsupported encoding (RDB type 22)"),
            ([7, 0], "holds a module value"),
            ([200, 0], "unknown RDB type 200"),
            ([0, 0xc4], "unknown string encoding 4"),
        ] {
            assert!(Unsupported::find(&content, 12).unwrap().to_string().contains(name), "{name}");
        }
        assert_eq!(Unsupported::find(&[0, COMPRESSED], 12), None);
        assert_eq!(Unsupported::find(&[22, 0], 80), None);
    }

    #[test]
    fn what_is_no_string_is_refused() {
        let cases: [(&[u8], Unreadable); 9] = [
            (&[], Unreadable::Malformed),
            (&[0], Unreadable::Malformed),
            (&[0, 3, b'a'], Unreadable::Malformed),
            (&[0, 0xc4, 1], Unreadable::Malformed),
            (&[0, 0xc3, 2, 9, 0, b'a'], Unreadable::Malformed),
            (&[0, 0x81, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff], Unreadable::Malformed),
            (&[0, 0xc3, 2, 0x80, 0x7f, 0, 0, 0, 0, b'a'], Unreadable::TooLong),
            (&[1, 0], Unreadable::Type),
            (&[250, 0], Unreadable::Malformed),
        ];
        for (content, expected) in cases {
            assert_eq!(restored(&sealed(content.to_vec(), VERSION)), Err(expected), "{content:?}");
        }
        assert_eq!(restored(&sealed(vec![0, 0x80, 0, 0, 0, 1, b'a'], 1)), Ok(b"a".to_vec()));
        assert_eq!(restored(b"short"), Err(Unreadable::Footer));
        let mut payload = dump(b"value");
        for bit in 0..payload.len() * 8 {
            payload[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(restored(&payload), Err(Unreadable::Footer), "bit {bit}");
            payload[bit / 8] ^= 1 << (bit % 8);
        }
    }

    /// Content with a right checksum and any bytes: an error or a string, never a panic.
    #[test]
    fn any_content_is_read_or_refused() {
        let mut rng = fastrand::Rng::with_seed(2);
        let (mut read, mut refused) = (0, 0);
        for _ in 0..20_000 {
            let mut content = vec![0];
            rdb::put_string(
                &(0..rng.usize(..60)).map(|_| rng.u8(..3)).collect::<Vec<u8>>(),
                COMPRESS_BYTES_MIN,
                &mut content,
            );
            for _ in 0..rng.usize(1..4) {
                let at = rng.usize(1..content.len());
                content[at] = rng.u8(..);
            }
            match restore(&content, &mut Vec::new()) {
                Ok(()) => read += 1,
                Err(_) => refused += 1,
            }
        }
        assert!(read > 1_000 && refused > 1_000, "{read} {refused}");
    }
}
