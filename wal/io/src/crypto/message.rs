//! Sealed messages, which carry their wrapped data key: entries of the log, and records of manifests.
//!
//! | bytes | field |
//! |---|---|
//! | 64 | wrapped data key |
//! | 8 | nonce: the number of messages that this data key has sealed before |
//! | n | ciphertext |
//! | 16 | tag |

use super::{FileKey, KeyError, Keys, TAG_BYTES, WRAPPED_KEY_BYTES, WrappedKey, nonce};

/// Seals messages under a data key that it has made itself, so its nonces cannot repeat.
#[derive(Debug)]
pub struct Sealer {
    key: FileKey,
    messages: u64,
    bytes: u64,
}

impl Sealer {
    /// Makes a data key under the current key.
    #[must_use]
    pub fn new(keys: &Keys) -> Self {
        Self { key: keys.new_file_key(), messages: 0, bytes: 0 }
    }

    /// Its key.
    #[must_use]
    pub const fn key(&self) -> &FileKey {
        &self.key
    }

    /// The total length of its messages.
    #[must_use]
    pub const fn sealed_bytes(&self) -> u64 {
        self.bytes
    }

    /// Replaces the contents of `out` by the sealed message. Returns `None` if no key was current.
    pub fn seal<'a>(&mut self, associated: &[u8], plain: &[u8], out: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        let key = self.key.data_key()?;
        out.clear();
        out.reserve(WRAPPED_KEY_BYTES + 8 + plain.len() + TAG_BYTES);
        out.extend_from_slice(&key.wrapped().0);
        out.extend_from_slice(&self.messages.to_le_bytes());
        out.extend_from_slice(plain);
        let tag = key.seal(nonce(self.messages), associated, &mut out[WRAPPED_KEY_BYTES + 8..]);
        out.extend_from_slice(&tag);
        self.messages += 1;
        self.bytes += out.len() as u64;
        Some(out)
    }
}

/// Why a sealed message cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unopened {
    /// Its key is not available.
    Key(KeyError),
    /// It was modified or moved.
    NotAuthentic,
}

/// Opens sealed messages. It keeps the last data key, because neighbours usually share it.
#[derive(Debug)]
pub struct Opener {
    keys: Keys,
    last: FileKey,
}

impl Opener {
    /// An opener for messages under any key of `keys`.
    #[must_use]
    pub fn new(keys: Keys) -> Self {
        Self { keys, last: FileKey::default() }
    }

    /// The key of the last message.
    #[must_use]
    pub const fn last_key(&self) -> &FileKey {
        &self.last
    }

    /// Returns the plaintext of a message.
    ///
    /// # Errors
    /// See [`Unopened`].
    pub fn open(&mut self, associated: &[u8], message: &[u8]) -> Result<Vec<u8>, Unopened> {
        let (wrapped, rest) = message.split_first_chunk().ok_or(Unopened::NotAuthentic)?;
        let (number, sealed) = rest.split_first_chunk().ok_or(Unopened::NotAuthentic)?;
        let wrapped = Some(&WrappedKey(*wrapped));
        if self.last.wrapped() != wrapped {
            self.last = self.keys.open_file_key(wrapped).map_err(Unopened::Key)?;
        }
        let (key, mut bytes) = (self.last.data_key().expect("it was unwrapped"), sealed.to_vec());
        let opened = key.open(nonce(u64::from_le_bytes(*number)), associated, &mut bytes);
        let len = opened.map_err(|_| Unopened::NotAuthentic)?.len();
        bytes.truncate(len);
        Ok(bytes)
    }
}
