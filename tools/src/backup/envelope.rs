//! The envelope of every backup object. `tools/FORMAT.md` has its bytes.
//!
//! Checksums and the authentication tag cover the object's name, so a misplaced object is refused.

use pinion_io::crypto::{KeyError, KeyId, KeyRing, WRAPPED_KEY_BYTES, WrappedKey, nonce};
use pinion_state::members::Level;

const MAGIC: &[u8; 8] = b"PINIONBK";
const FLAG_ENCRYPTED: u16 = 1;
/// Magic, version, flags, and the length of all without checksums.
const HEADER_BYTES: usize = 8 + 2 + 2 + 4;
/// A checksum follows after this many bytes, and at the end.
const BLOCK_BYTES: usize = 64 << 10;
const CHECKSUM_BYTES: usize = 4;
/// The largest contents of an object.
const CONTENTS_BYTES_MAX: usize = 64 << 20;
/// The largest object.
pub(super) const BYTES_MAX: usize = CONTENTS_BYTES_MAX + (1 << 20);

/// What an object holds.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Opened {
    pub contents: Vec<u8>,
    /// The key that has encrypted it.
    pub key: Option<KeyId>,
    /// The format version, which is the feature level that a reader needs.
    pub level: Level,
}

fn checksum(name: &str, number: usize, block: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let seed = crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), &(number as u32).to_le_bytes());
    crc32c::crc32c_append(seed, block).to_le_bytes()
}

/// Wraps the contents of the object `name`. With keys, it encrypts them under a new data key.
pub(super) fn seal(
    name: &str,
    contents: &[u8],
    level: Level,
    keys: Option<&KeyRing>,
) -> Result<Vec<u8>, String> {
    if contents.len() > CONTENTS_BYTES_MAX {
        return Err(format!("it would exceed {CONTENTS_BYTES_MAX} bytes"));
    }
    let mut body = zstd::bulk::compress(contents, 1).map_err(|error| error.to_string())?;
    if let Some(keys) = keys {
        let key = keys.new_data_key(super::random()?).ok_or("the key file has no current key")?;
        let tag = key.seal(nonce(0), name.as_bytes(), &mut body);
        body = [&key.wrapped().0[..], &body, &tag].concat();
    }
    let (flags, len) = (if keys.is_some() { FLAG_ENCRYPTED } else { 0 }, (HEADER_BYTES + body.len()) as u32);
    let Level(version) = level.max(Level::RELEASE_0_2);
    let whole =
        [&MAGIC[..], &version.to_le_bytes(), &flags.to_le_bytes(), &len.to_le_bytes(), &body].concat();
    let mut object = Vec::with_capacity(whole.len() + whole.len().div_ceil(BLOCK_BYTES) * CHECKSUM_BYTES);
    for (number, block) in whole.chunks(BLOCK_BYTES).enumerate() {
        object.extend_from_slice(block);
        object.extend(checksum(name, number, block));
    }
    Ok(object)
}

/// Checks the length and the checksums, and removes the checksums.
fn check(name: &str, object: &[u8]) -> Result<Vec<u8>, String> {
    let found = object.len();
    let Some((_, len)) = object.first_chunk::<HEADER_BYTES>().and_then(|header| header.split_last_chunk())
    else {
        return Err(format!("is truncated at offset {found}"));
    };
    if !object.starts_with(MAGIC) {
        return Err("is damaged at offset 0: it is not a Pinion backup file".to_owned());
    }
    let len = u32::from_le_bytes(*len) as usize;
    let expected = len + len.div_ceil(BLOCK_BYTES) * CHECKSUM_BYTES;
    if found < expected {
        return Err(format!("is truncated at offset {found}: its header says that it has {expected} bytes"));
    }
    if found > expected || len < HEADER_BYTES {
        return Err(format!("is damaged at offset {expected}: its header says that it ends there"));
    }
    let mut whole = Vec::with_capacity(len);
    for (number, stored) in object.chunks(BLOCK_BYTES + CHECKSUM_BYTES).enumerate() {
        let (block, sum) = stored.split_at(stored.len() - CHECKSUM_BYTES);
        if sum != checksum(name, number, block) {
            let offset = number * (BLOCK_BYTES + CHECKSUM_BYTES);
            return Err(format!(
                "is damaged at offset {offset}: the {} bytes there fail their checksum",
                stored.len()
            ));
        }
        whole.extend_from_slice(block);
    }
    Ok(whole)
}

/// Checks and unwraps the object `name`. An error goes on from the name, as in "is truncated at offset 5".
pub(super) fn open(name: &str, object: &[u8], keys: Option<&KeyRing>) -> Result<Opened, String> {
    let mut whole = check(name, object)?;
    let [version, flags] = [8, 10].map(|at| u16::from_le_bytes([whole[at], whole[at + 1]]));
    if !(Level::RELEASE_0_2..=Level::OWN).contains(&Level(version)) || flags & !FLAG_ENCRYPTED != 0 {
        return Err(format!(
            "has format version {version}, flags {flags}: use the pinionctl that wrote it, or a newer one"
        ));
    }
    let damaged = |why: &dyn std::fmt::Display| format!("is damaged at offset {HEADER_BYTES}: {why}");
    let (mut body, mut key_id) = (&mut whole[HEADER_BYTES..], None);
    if flags == FLAG_ENCRYPTED {
        let (wrapped, sealed) = body
            .split_first_chunk_mut::<WRAPPED_KEY_BYTES>()
            .ok_or_else(|| damaged(&"it has no data key"))?;
        let wrapped = WrappedKey(*wrapped);
        key_id = Some(wrapped.key_id());
        let key = keys.ok_or(KeyError::NoKeyFile(wrapped.key_id())).and_then(|keys| keys.unwrap(&wrapped));
        let key = key.map_err(|error| format!("cannot be read: {error}"))?;
        body = key.open(nonce(0), name.as_bytes(), sealed).map_err(|error| damaged(&error))?;
    }
    let len = zstd::zstd_safe::get_frame_content_size(body)
        .ok()
        .flatten()
        .filter(|len| *len <= CONTENTS_BYTES_MAX as u64);
    let len = len.ok_or_else(|| damaged(&"its contents have no valid length"))?;
    let contents = zstd::bulk::decompress(body, len as usize).map_err(|error| damaged(&error))?;
    Ok(Opened { contents, key: key_id, level: Level(version) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents() -> Vec<u8> {
        let mut rng = fastrand::Rng::with_seed(1);
        (0..BLOCK_BYTES + 100).map(|_| rng.u8(..)).collect()
    }

    #[test]
    fn damage_and_truncation_are_reported_with_their_offset() {
        let (contents, second) = (contents(), BLOCK_BYTES + CHECKSUM_BYTES);
        let object = seal("a", &contents, Level(1), None).expect("it is small");
        assert_eq!(open("a", &object, None), Ok(Opened { contents, key: None, level: Level(1) }));
        assert!(open("b", &object, None).is_err_and(|why| why.contains("offset 0")));
        for at in (0..40).chain(second - 8..object.len()) {
            let why = open("a", &object[..at], None).expect_err("it is cut");
            assert!(why.contains(&format!("truncated at offset {at}")), "{why}");
            let mut flipped = object.clone();
            flipped[at] ^= 0x10;
            let why = open("a", &flipped, None).expect_err("it is damaged");
            let offset = if at < second { 0 } else { second };
            assert!(why.contains(&format!("at offset {offset}:")) || (12..16).contains(&at), "{at}: {why}");
        }
        assert!(open("a", &[&object[..], &[0]].concat(), None).is_err());
    }

    #[test]
    fn an_object_of_a_higher_feature_level_is_refused() {
        let object = seal("a", b"point", Level(Level::OWN.0 + 1), None).expect("it is small");
        assert!(open("a", &object, None).is_err_and(|why| why.contains("or a newer one")));
    }

    #[test]
    fn an_encrypted_object_needs_its_key_and_has_a_data_key_of_its_own() {
        let (contents, keys) = (contents(), KeyRing::with_key([1; 32]));
        let [object, again] =
            [(); 2].map(|()| seal("a", &contents, Level(2), Some(&keys)).expect("it is small"));
        assert_ne!(object[100..132], again[100..132]);
        assert!(!object.windows(16).any(|window| window == &contents[..16]));
        assert_eq!(
            open("a", &object, Some(&keys)),
            Ok(Opened { contents, key: keys.current(), level: Level(2) })
        );
        assert!(open("a", &object, None).is_err_and(|why| why.contains("--encryption-key-file")));
        let other = KeyRing::with_key([2; 32]);
        assert!(open("a", &object, Some(&other)).is_err_and(|why| why.contains("not in the key file")));
    }
}
