//! How the pool reads a key.
//!
//! A key whose first byte is 128 or more belongs to an *element*. It begins with the *prefix* of its
//! object: 10 bytes, more bytes up to the first pair 0, 1, and a generation of 8 bytes. The rest is
//! the element's *name*. If such a key lacks the pair or the generation, all of it is the prefix.
//! Every other key is a *head*.
//!
//! So all heads precede all elements, and elements sort by prefix and then by name.

use crate::ids::Timestamp;

/// The bytes of a prefix before its variable part.
const FRONT_BYTES: usize = 10;
const TERMINATOR: [u8; 2] = [0, 1];

#[inline(always)]
pub(crate) fn is_element(key: &[u8]) -> bool {
    key.first().is_some_and(|&first| first >= 0x80)
}

/// The length of a prefix that ends with a generation.
pub(super) fn full_prefix_len(key: &[u8]) -> Option<usize> {
    let terminator = key.get(FRONT_BYTES..)?.array_windows().position(|&pair| pair == TERMINATOR)?;
    Some(FRONT_BYTES + terminator + TERMINATOR.len() + size_of::<Timestamp>()).filter(|&len| len <= key.len())
}

/// The prefix and the name of an element.
pub(crate) fn split(key: &[u8]) -> (&[u8], &[u8]) {
    key.split_at(full_prefix_len(key).unwrap_or(key.len()))
}

/// The first key after all that begin with `prefix`.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

/// Whether all keys from the start of an object up to `end`, which is excluded, belong to that object.
pub(super) fn is_within(end: &[u8], prefix: &[u8]) -> bool {
    full_prefix_len(prefix).is_some()
        && (end.starts_with(prefix) || prefix_end(prefix).is_some_and(|after| after == end))
}

pub(super) fn generation(prefix: &[u8]) -> Option<Timestamp> {
    full_prefix_len(prefix).and(prefix.last_chunk()).map(|&bytes| Timestamp(u64::from_be_bytes(bytes)))
}

/// The code of a head or a prefix: its first 8 bytes, padded with zeros. Codes never fall while keys rise.
#[inline(always)]
pub(super) fn key_code(key: &[u8]) -> u64 {
    if let Some(&front) = key.first_chunk() {
        return u64::from_be_bytes(front);
    }
    match (key.first_chunk(), key.last_chunk()) {
        (Some(&first), Some(&last)) => {
            let [first, last] = [first, last].map(|word| u64::from(u32::from_be_bytes(word)));
            first << 32 | last << (64 - 8 * key.len())
        }
        _ => key.iter().zip([56, 48, 40]).fold(0, |code, (&byte, shift)| code | u64::from(byte) << shift),
    }
}

/// The code of a name, which never falls while names rise.
///
/// Names begin with a byte for their kind, and then with a hash or a number. The code keeps that
/// byte and the upper 55 bits of a hash. It keeps all of a number below 2^42, and a second number
/// up to 8,191. So it tells ids, ranks and the ids of stream entries apart.
#[inline(always)]
pub(super) fn name_code(name: &[u8]) -> u64 {
    let Some((&kind, rest)) = name.split_first() else { return 0 };
    let first = key_code(rest);
    let code = match first >> 42 {
        0 => first << 13 | rest.get(8..).map_or(0, key_code).min((1 << 13) - 1),
        _ => 1 << 55 | first >> 9,
    };
    u64::from(kind) << 56 | code
}

#[cfg(test)]
mod tests {
    use super::*;

    fn word(rng: &mut fastrand::Rng, len_max: usize) -> Vec<u8> {
        (0..rng.usize(..len_max)).map(|_| [0, 0, 0, 0, 1, 3, 32, 255][rng.usize(..8)]).collect()
    }

    #[test]
    fn codes_never_fall_while_keys_rise() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut keys: Vec<_> = (0..100_000).map(|_| word(&mut rng, 20)).collect();
        keys.sort();
        assert!(keys.iter().map(|key| key_code(key)).is_sorted());
        assert!(keys.iter().map(|key| name_code(key)).is_sorted());
    }

    #[test]
    fn elements_sort_by_prefix_and_then_by_name() {
        let mut rng = fastrand::Rng::with_seed(2);
        let mut key = || [&[0x81; FRONT_BYTES][..rng.usize(9..=10)], &word(&mut rng, 16)].concat();
        let mut keys: Vec<_> = (0..100_000).map(|_| key()).collect();
        keys.sort();
        assert!(keys.iter().map(|key| split(key)).is_sorted());
        assert!(keys.iter().filter(|key| !split(key).1.is_empty()).count() > 1_000);
    }
}
