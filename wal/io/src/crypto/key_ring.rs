//! The key file: its text, and the wrapping of data keys.
//!
//! ```text
//! # a comment
//! current ID           the key that wraps new data keys, or `none`
//! key ID SECRET        8 and 64 hexadecimal digits
//! ```
//!
//! An id is a fingerprint of its secret. So it also serves as the checksum of its line, and keys
//! from different files do not share an id.

use std::fmt::{self, Write as _};
use std::str::FromStr;

use ring::hmac;
use thiserror::Error;

use super::KEY_BYTES;
use super::data_key::{Cipher, DataKey, NONCE_BYTES, WrappedKey};

/// The number of keys that a key file may hold.
pub const KEYS_MAX: usize = 256;

/// Names a key of a key file. It is never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub u32);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for KeyId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        from_hex(text).map(u32::from_be_bytes).map(Self).ok_or("a key id has 8 hexadecimal digits")
    }
}

/// Why a data key cannot be unwrapped. This never means that data is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum KeyError {
    /// There is no key file.
    #[error("it is encrypted with key {0}, but no key file was given: name one with --encryption-key-file")]
    NoKeyFile(KeyId),
    /// The key file lacks the key.
    #[error("it is encrypted with key {0}, which is not in the key file: use a key file that has this key")]
    Missing(KeyId),
    /// The key with this id does not unwrap the data key.
    #[error(
        "key {0} of the key file does not unwrap its data key: the key is a different one with the same \
         id, or the data was modified"
    )]
    Mismatch(KeyId),
}

/// Why a key file cannot be parsed or changed. The message never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct KeyFileError(String);

/// The keys of a key file. At most one is current.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyRing {
    keys: Vec<(KeyId, [u8; KEY_BYTES])>,
    current: Option<KeyId>,
}

impl KeyRing {
    /// A ring with one key, which is current.
    #[must_use]
    pub fn with_key(secret: [u8; KEY_BYTES]) -> Self {
        let id = id_of(&secret);
        Self { keys: vec![(id, secret)], current: Some(id) }
    }

    /// A ring with two fixed keys, for simulations. By `number` modulo 3, the first one is current, the
    /// second one, or none.
    #[must_use]
    pub fn simulated(number: u64) -> Self {
        let keys = Vec::from([[1; KEY_BYTES], [2; KEY_BYTES]].map(|secret| (id_of(&secret), secret)));
        Self { current: keys.get((number % 3) as usize).map(|(id, _)| *id), keys }
    }

    /// Parses a key file. A byte order mark, CRLF, blank lines and comments are accepted.
    ///
    /// # Errors
    /// The line that is wrong, and why.
    pub fn parse(text: &str) -> Result<Self, KeyFileError> {
        let (mut ring, mut current) = (Self::default(), None);
        for (line, number) in text.trim_start_matches('\u{feff}').lines().zip(1..) {
            let wrong = |why: &str| KeyFileError(format!("line {number}: {why}"));
            let line = line.split_once('#').map_or(line, |(before, _)| before);
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [] => {}
                ["current", _] if current.is_some() => return Err(wrong("only one key can be current")),
                ["current", "none"] => current = Some(None),
                ["current", id] => current = Some(Some(id.parse().map_err(wrong)?)),
                ["key", id, secret] => {
                    let secret = from_hex(secret).ok_or_else(|| wrong("a key has 64 hexadecimal digits"))?;
                    if id.parse::<KeyId>().map_err(wrong)? != id_of(&secret) {
                        return Err(wrong("the key does not match its id. Restore the line from a copy"));
                    }
                    ring.add(secret).map_err(|error| wrong(&error.0))?;
                }
                _ => {
                    return Err(wrong(
                        "expected `current ID` or `key ID SECRET`. `pinionctl key create` makes a key file",
                    ));
                }
            }
        }
        if ring.keys.is_empty() {
            return Err(KeyFileError("it has no key. `pinionctl key create` makes a key file".to_owned()));
        }
        let no_current = || KeyFileError("it has no line `current ID`. Add one that names a key".to_owned());
        ring.set_current(current.ok_or_else(no_current)?)?;
        Ok(ring)
    }

    /// The text of the key file, secrets included.
    #[must_use]
    pub fn to_text(&self) -> String {
        let current = self.current.map_or_else(|| "none".to_owned(), |id| id.to_string());
        let mut text = format!(
            "# Pinion key file. Keep it secret, and keep a copy: without it the data is lost.\ncurrent {current}\n"
        );
        for (id, secret) in &self.keys {
            let _ = write!(text, "key {id} ");
            secret.iter().for_each(|byte| _ = write!(text, "{byte:02x}"));
            text.push('\n');
        }
        text
    }

    /// The ids of all keys, in the order of the file.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.keys.iter().map(|(id, _)| *id)
    }

    /// Whether the ring has this key.
    #[must_use]
    pub fn has(&self, id: KeyId) -> bool {
        self.secret(id).is_some()
    }

    /// The key for new data. `None` if new data is not to be encrypted.
    #[must_use]
    pub const fn current(&self) -> Option<KeyId> {
        self.current
    }

    /// Adds a key made of random bytes, without making it current.
    ///
    /// # Errors
    /// When the ring is full, or has a key with the same id.
    pub fn add(&mut self, secret: [u8; KEY_BYTES]) -> Result<KeyId, KeyFileError> {
        let id = id_of(&secret);
        if self.has(id) {
            return Err(KeyFileError(format!("key {id} is in the file already")));
        }
        if self.keys.len() == KEYS_MAX {
            return Err(KeyFileError(format!(
                "a key file holds at most {KEYS_MAX} keys. Remove an unused one"
            )));
        }
        self.keys.push((id, secret));
        Ok(id)
    }

    /// Chooses the key for new data.
    ///
    /// # Errors
    /// When the ring lacks the key.
    pub fn set_current(&mut self, id: Option<KeyId>) -> Result<(), KeyFileError> {
        id.map_or(Ok(()), |id| self.require(id))?;
        self.current = id;
        Ok(())
    }

    /// Removes a key.
    ///
    /// # Errors
    /// When the ring lacks the key, or it is the current or the last one.
    pub fn remove(&mut self, id: KeyId) -> Result<(), KeyFileError> {
        self.require(id)?;
        if self.current == Some(id) || self.keys.len() == 1 {
            return Err(KeyFileError(format!("key {id} is the current or the only key, and must stay")));
        }
        self.keys.retain(|(other, _)| *other != id);
        Ok(())
    }

    /// Makes a data key of random bytes, wrapped by the current key. `None` if no key is current.
    #[must_use]
    pub fn new_data_key(&self, random: [u8; KEY_BYTES]) -> Option<DataKey> {
        let id = self.current?;
        let secret = self.secret(id)?;
        // Derived from the data key, so that two different data keys do not share a nonce.
        let nonce = *derive(secret, &[b"pinion wrap nonce", &random]).first_chunk::<NONCE_BYTES>()?;
        let (id, mut sealed) = (id.0.to_le_bytes(), random);
        let tag = wrapping_cipher(secret).seal(nonce, &id, &mut sealed);
        let wrapped = [&id[..], &nonce, &sealed, &tag].concat().try_into().expect("the parts add up");
        Some(DataKey { cipher: Cipher::new(&random), wrapped: WrappedKey(wrapped) })
    }

    /// Unwraps a stored data key.
    ///
    /// # Errors
    /// When the ring lacks the key that wraps it.
    pub fn unwrap(&self, wrapped: &WrappedKey) -> Result<DataKey, KeyError> {
        let (id, mut bytes) = (wrapped.key_id(), wrapped.0);
        let secret = self.secret(id).ok_or(KeyError::Missing(id))?;
        let (nonce, sealed) = bytes[4..].split_first_chunk_mut().expect("a wrapped key has a nonce");
        let opened = wrapping_cipher(secret).open(*nonce, &id.0.to_le_bytes(), sealed);
        let key = opened.ok().and_then(|key| key.first_chunk()).ok_or(KeyError::Mismatch(id))?;
        Ok(DataKey { cipher: Cipher::new(key), wrapped: *wrapped })
    }

    fn secret(&self, id: KeyId) -> Option<&[u8; KEY_BYTES]> {
        self.keys.iter().find(|(other, _)| *other == id).map(|(_, secret)| secret)
    }

    fn require(&self, id: KeyId) -> Result<(), KeyFileError> {
        let missing = || KeyFileError(format!("it has no key {id}. `pinionctl key list` shows its keys"));
        self.secret(id).map(drop).ok_or_else(missing)
    }
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<KeyId> = self.ids().collect();
        f.debug_struct("KeyRing").field("ids", &ids).field("current", &self.current).finish()
    }
}

/// HMAC-SHA256. Each purpose has its own label, so a secret is never used directly.
fn derive(secret: &[u8; KEY_BYTES], parts: &[&[u8]]) -> [u8; KEY_BYTES] {
    let mac = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), &parts.concat());
    mac.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn wrapping_cipher(secret: &[u8; KEY_BYTES]) -> Cipher {
    Cipher::new(&derive(secret, &[b"pinion wrap key"]))
}

fn id_of(secret: &[u8; KEY_BYTES]) -> KeyId {
    let [a, b, c, d, ..] = derive(secret, &[b"pinion key id"]);
    KeyId(u32::from_be_bytes([a, b, c, d]).max(1))
}

fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let digits: Vec<u32> = text.chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>()?;
    (digits.len() == 2 * N)
        .then(|| std::array::from_fn(|at| (digits[2 * at] << 4 | digits[2 * at + 1]) as u8))
}
