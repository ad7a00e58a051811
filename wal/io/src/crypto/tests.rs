//! Tests of encryption at rest.

use super::*;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The expected bytes were computed with Python's `hmac` and `cryptography`.
#[test]
fn ids_wrapped_keys_and_ciphertexts_match_another_implementation() {
    let ring = KeyRing::with_key([1; 32]);
    assert_eq!(ring.current(), "5ffd57cc".parse().ok());
    let key = ring.new_data_key([2; 32]).unwrap();
    assert_eq!(
        hex(&key.wrapped().0),
        "cc57fd5f7517eb26f88a7d43aecd52e614eb4a0bb8b2ae718c6c3e161941d8342cb7a55964190a20101be6547cd1c126\
         3c298772bbb9e638fbe51508fc610d19"
    );
    let mut bytes = *b"a value";
    let tag = key.seal(nonce(7), b"place", &mut bytes);
    assert_eq!(hex(&bytes) + &hex(&tag), "3faaf40de1efddc63f6fb0ecae21af3815dd0026d8bd92");
}

#[test]
fn changed_ciphertext_nonce_or_place_fails_authentication() {
    let ring = KeyRing::with_key([1; 32]);
    let (key, mut sealed) = (ring.new_data_key([2; 32]).unwrap(), b"a value".to_vec());
    let tag = key.seal(nonce(7), b"place", &mut sealed);
    sealed.extend(tag);
    let key = ring.unwrap(key.wrapped()).unwrap();
    assert_eq!(key.open(nonce(7), b"place", &mut sealed.clone()).unwrap(), b"a value");
    assert!(key.open(nonce(8), b"place", &mut sealed.clone()).is_err());
    assert!(key.open(nonce(7), b"other", &mut sealed.clone()).is_err());
    for at in 0..sealed.len() {
        let mut flipped = sealed.clone();
        flipped[at] ^= 1;
        assert!(key.open(nonce(7), b"place", &mut flipped).is_err(), "byte {at}");
        assert!(key.open(nonce(7), b"place", &mut sealed.clone()[..at]).is_err(), "{at} bytes");
    }
}

#[test]
fn unwrapping_names_the_key_that_is_missing() {
    let wrapped = *KeyRing::with_key([1; 32]).new_data_key([2; 32]).unwrap().wrapped();
    let mut other = KeyRing::with_key([3; 32]);
    assert!(other.unwrap(&wrapped).unwrap_err().to_string().contains("key 5ffd57cc, which is not in"));
    let id = other.add([1; 32]).unwrap();
    assert!(other.unwrap(&wrapped).is_ok());
    for at in 4..WRAPPED_KEY_BYTES {
        let mut flipped = wrapped;
        flipped.0[at] ^= 1;
        assert_eq!(other.unwrap(&flipped).unwrap_err(), KeyError::Mismatch(id));
    }
}

#[test]
fn key_file_is_parsed_as_editors_save_it() {
    let mut ring = KeyRing::with_key([1; 32]);
    let second = ring.add([0xab; 32]).unwrap();
    for current in [Some(second), None] {
        ring.set_current(current).unwrap();
        let saved = format!("\u{feff}{}", ring.to_text().replace('\n', " \r\n\r\n").replace("abab", "ABAB"));
        assert_eq!(KeyRing::parse(saved.trim_end()), Ok(ring.clone()));
    }
    assert!(ring.new_data_key([2; 32]).is_none());
}

#[test]
fn wrong_key_file_is_refused_without_showing_a_secret() {
    let key = format!("key 5ffd57cc {}", "01".repeat(32));
    for (text, why) in [
        (String::new(), "has no key"),
        (key.clone(), "no line `current ID`"),
        (format!("current 00000007\n{key}"), "has no key 00000007"),
        (format!("current none\ncurrent none\n{key}"), "line 2: only one"),
        (format!("current none\n{key}\n{key}"), "line 3: key 5ffd57cc is in the file already"),
        (format!("current none\n{}", key.replace(" 01", " 02")), "line 2: the key does not match its id"),
        (format!("current none\n{key}0"), "line 2: a key has 64"),
        (format!("current {}", "01".repeat(32)), "line 1: a key id has 8"),
        ("01".repeat(32), "line 1: expected"),
    ] {
        let error = KeyRing::parse(&text).unwrap_err().to_string();
        assert!(error.contains(why) && !error.contains("0101"), "{error}");
    }
    assert!(!format!("{:?}", KeyRing::with_key([77; 32])).contains("77,"));
}
