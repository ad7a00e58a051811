//! Data keys, and the AEAD operations.

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use thiserror::Error;

use super::{KEY_BYTES, KeyId};

/// The length of a nonce, in bytes.
pub const NONCE_BYTES: usize = 12;
/// The length of an authentication tag, in bytes.
pub const TAG_BYTES: usize = 16;
/// The length of a [`WrappedKey`], in bytes.
pub const WRAPPED_KEY_BYTES: usize = 4 + NONCE_BYTES + KEY_BYTES + TAG_BYTES;

/// The nonce for a counter or a file offset.
#[must_use]
pub fn nonce(number: u64) -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    nonce[..8].copy_from_slice(&number.to_le_bytes());
    nonce
}

/// An encrypted data key, which is safe to store: key id, nonce, ciphertext and tag.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct WrappedKey(pub [u8; WRAPPED_KEY_BYTES]);

impl WrappedKey {
    /// The key that wraps it.
    #[must_use]
    pub const fn key_id(&self) -> KeyId {
        KeyId(u32::from_le_bytes([self.0[0], self.0[1], self.0[2], self.0[3]]))
    }
}

impl fmt::Debug for WrappedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WrappedKey({})", self.key_id())
    }
}

/// The ciphertext, its nonce or its associated data differ from what was sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the data fails authentication: it was modified or moved")]
pub struct NotAuthentic;

/// A random key that encrypts one file, or one run of messages.
pub struct DataKey {
    pub(super) cipher: Cipher,
    pub(super) wrapped: WrappedKey,
}

impl DataKey {
    /// The form in which the key is stored.
    #[must_use]
    pub const fn wrapped(&self) -> &WrappedKey {
        &self.wrapped
    }

    /// Encrypts `bytes` in place, and returns the tag that must be stored after them.
    ///
    /// A nonce must never be used twice with one key. So seal only with a key that this process has
    /// made, and never with an unwrapped one: a copy of the data may be doing the same.
    #[must_use]
    pub fn seal(&self, nonce: [u8; NONCE_BYTES], associated: &[u8], bytes: &mut [u8]) -> [u8; TAG_BYTES] {
        self.cipher.seal(nonce, associated, bytes)
    }

    /// Decrypts a ciphertext followed by its tag in place. The plaintext is the front of `bytes`.
    ///
    /// # Errors
    /// When authentication fails. `bytes` are then unusable.
    pub fn open<'a>(
        &self,
        nonce: [u8; NONCE_BYTES],
        associated: &[u8],
        bytes: &'a mut [u8],
    ) -> Result<&'a mut [u8], NotAuthentic> {
        self.cipher.open(nonce, associated, bytes)
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataKey({})", self.wrapped.key_id())
    }
}

/// AES-256-GCM with an expanded key.
pub(super) struct Cipher(LessSafeKey);

impl Cipher {
    pub fn new(key: &[u8; KEY_BYTES]) -> Self {
        Self(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("AES-256 takes 32 bytes")))
    }

    pub fn seal(&self, nonce: [u8; NONCE_BYTES], associated: &[u8], bytes: &mut [u8]) -> [u8; TAG_BYTES] {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.0.seal_in_place_separate_tag(nonce, Aad::from(associated), bytes);
        tag.expect("a message is below 64 GiB").as_ref().try_into().expect("a tag has 16 bytes")
    }

    pub fn open<'a>(
        &self,
        nonce: [u8; NONCE_BYTES],
        associated: &[u8],
        bytes: &'a mut [u8],
    ) -> Result<&'a mut [u8], NotAuthentic> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        self.0.open_in_place(nonce, Aad::from(associated), bytes).map_err(|_| NotAuthentic)
    }
}
