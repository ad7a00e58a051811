//! Encryption at rest: AES-256-GCM with data keys that the keys of a key file wrap.
//!
//! A [`KeyRing`] is a parsed key file. It makes and unwraps [`DataKey`]s, which encrypt the data.
//! A running node shares its ring as [`Keys`], which logs and trees get from their
//! [`Disk`](crate::disk::Disk). This module reads no file and draws no randomness: the caller
//! supplies both.
//!
//! ```
//! use pinion_io::crypto::{KeyRing, nonce};
//!
//! let ring = KeyRing::parse(&KeyRing::with_key([1; 32]).to_text())?;
//! let key = ring.new_data_key([2; 32]).expect("the ring has a current key");
//! let mut bytes = b"a value".to_vec();
//! let tag = key.seal(nonce(0), b"its place", &mut bytes);
//! bytes.extend(tag);
//!
//! // The wrapped key is stored with the data.
//! let key = ring.unwrap(key.wrapped())?;
//! assert_eq!(key.open(nonce(0), b"its place", &mut bytes)?, b"a value");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod data_key;
mod key_ring;
mod keys;
mod message;
#[cfg(test)]
mod tests;

pub use data_key::{DataKey, NONCE_BYTES, NotAuthentic, TAG_BYTES, WRAPPED_KEY_BYTES, WrappedKey, nonce};
pub use key_ring::{KEYS_MAX, KeyError, KeyFileError, KeyId, KeyRing};
pub use keys::{FileKey, KeyInUse, Keys};
pub use message::{Opener, Sealer, Unopened};

/// The length of every key, in bytes.
pub const KEY_BYTES: usize = 32;
