//! The keys of a running node, and which of them its files use.
//!
//! Every open table, blob file, manifest and log holds a [`FileKey`], also a plaintext one. A key is
//! in use while a `FileKey` refers to it. That covers files which are still being written, and files
//! which only a reader keeps.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use thiserror::Error;

use super::{DataKey, KEY_BYTES, KeyError, KeyId, KeyRing, WrappedKey};

/// The key file of a node and its source of randomness. Clones share it, also between threads.
///
/// The default is a node without a key file: it encrypts nothing, and tracks nothing.
#[derive(Clone, Default)]
pub struct Keys(Option<Arc<Shared>>);

struct Shared {
    /// A copy of the ring's current key that needs no lock. 0 is none.
    current: AtomicU32,
    state: Mutex<State>,
}

struct State {
    ring: KeyRing,
    random: Box<dyn FnMut() -> [u8; KEY_BYTES] + Send>,
    /// Each [`FileKey`] holds a clone of the token of its key. `None` is plaintext.
    tokens: BTreeMap<Option<KeyId>, Arc<()>>,
    /// The keys of directories that nobody has open, by their path.
    directories: BTreeMap<String, Vec<FileKey>>,
}

/// A new key file lacks a key that stored data still needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "key {0} was removed, but stored data still needs it. Put it back, and wait until `pinionctl key \
     status` no longer lists it"
)]
pub struct KeyInUse(pub KeyId);

impl Keys {
    /// `random` supplies the data keys. It must be the operating system's generator, except in tests.
    pub fn new(ring: KeyRing, random: impl FnMut() -> [u8; KEY_BYTES] + Send + 'static) -> Self {
        let current = AtomicU32::new(ring.current().map_or(0, |id| id.0));
        let (tokens, directories) = Default::default();
        let state = Mutex::new(State { ring, random: Box::new(random), tokens, directories });
        Self(Some(Arc::new(Shared { current, state })))
    }

    /// Keys whose data keys follow from a seed, for simulations. They protect nothing.
    #[must_use]
    pub fn simulated(ring: KeyRing, seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        Self::new(ring, move || std::array::from_fn(|_| rng.u8(..)))
    }

    /// Whether there is a key file.
    #[must_use]
    pub const fn are_configured(&self) -> bool {
        self.0.is_some()
    }

    /// The key for new data. `None` if new data is stored as plaintext.
    #[inline]
    #[must_use]
    pub fn current(&self) -> Option<KeyId> {
        let id = self.0.as_ref()?.current.load(Ordering::Relaxed);
        (id != 0).then_some(KeyId(id))
    }

    /// The ids of the keys in the key file.
    #[must_use]
    pub fn loaded(&self) -> Vec<KeyId> {
        self.state().map(|state| state.ring.ids().collect()).unwrap_or_default()
    }

    /// The keys in use, each with the approximate number of its files. `None` is plaintext.
    #[must_use]
    pub fn in_use(&self) -> Vec<(Option<KeyId>, usize)> {
        self.state().map(|state| state.in_use().collect()).unwrap_or_default()
    }

    /// Checks whether [`Keys::replace`] would accept a ring now.
    ///
    /// # Errors
    /// When it lacks a key that is in use.
    pub fn check_replacement(&self, ring: &KeyRing) -> Result<(), KeyInUse> {
        self.state().map_or(Ok(()), |state| state.check(ring))
    }

    /// Puts another key file in force. Logs and trees then rewrite what its current key does not wrap.
    ///
    /// # Errors
    /// When it lacks a key that is in use. Nothing changes then.
    ///
    /// # Panics
    /// When there is no key file yet.
    pub fn replace(&self, ring: KeyRing) -> Result<(), KeyInUse> {
        let (shared, mut state) = self.0.as_ref().zip(self.state()).expect("there is a key file");
        state.check(&ring)?;
        shared.current.store(ring.current().map_or(0, |id| id.0), Ordering::Relaxed);
        state.ring = ring;
        Ok(())
    }

    /// The key for a new file: a fresh data key, unless no key is current.
    #[must_use]
    pub fn new_file_key(&self) -> FileKey {
        let Some(mut state) = self.state() else { return FileKey::default() };
        let random = (state.random)();
        let data_key = state.ring.new_data_key(random);
        let id = state.ring.current();
        state.file_key(id, data_key)
    }

    /// The key of a stored file, which is plaintext if there is no wrapped key.
    ///
    /// # Errors
    /// When the key file lacks the wrapping key.
    pub fn open_file_key(&self, wrapped: Option<&WrappedKey>) -> Result<FileKey, KeyError> {
        let Some(wrapped) = wrapped else { return self.hold(None) };
        let mut state = self.state().ok_or(KeyError::NoKeyFile(wrapped.key_id()))?;
        let data_key = state.ring.unwrap(wrapped)?;
        Ok(state.file_key(Some(wrapped.key_id()), Some(data_key)))
    }

    /// Keeps a key in use. The result has no data key.
    pub fn hold(&self, id: Option<KeyId>) -> Result<FileKey, KeyError> {
        match (self.state(), id) {
            (None, None) => Ok(FileKey::default()),
            (None, Some(id)) => Err(KeyError::NoKeyFile(id)),
            (Some(state), Some(id)) if !state.ring.has(id) => Err(KeyError::Missing(id)),
            (Some(mut state), _) => Ok(state.file_key(id, None)),
        }
    }

    /// Keeps the keys of a checkpoint in use until [`Keys::release_directory`].
    pub fn hold_directory(&self, dir: &str, keys: Vec<FileKey>) {
        if let Some(mut state) = self.state() {
            state.directories.insert(dir.to_owned(), keys);
        }
    }

    /// Notes that a directory was removed.
    pub fn release_directory(&self, dir: &str) {
        if let Some(mut state) = self.state() {
            state.directories.retain(|held, _| !std::path::Path::new(held).starts_with(dir));
        }
    }

    fn state(&self) -> Option<MutexGuard<'_, State>> {
        Some(self.0.as_ref()?.state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl State {
    fn check(&self, ring: &KeyRing) -> Result<(), KeyInUse> {
        self.in_use()
            .filter_map(|(id, _)| id)
            .find(|id| !ring.has(*id))
            .map_or(Ok(()), |id| Err(KeyInUse(id)))
    }

    fn in_use(&self) -> impl Iterator<Item = (Option<KeyId>, usize)> {
        let counts = self.tokens.iter().map(|(id, token)| (*id, Arc::strong_count(token) - 1));
        counts.filter(|(_, files)| *files > 0)
    }

    fn file_key(&mut self, id: Option<KeyId>, data_key: Option<DataKey>) -> FileKey {
        let wrapped = data_key.as_ref().map(|key| *key.wrapped());
        let _token = Some(self.tokens.entry(id).or_default().clone());
        FileKey(Some(Arc::new(Held { id, wrapped, data_key: data_key.map(Box::new), _token })))
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("loaded", &self.loaded()).field("current", &self.current()).finish()
    }
}

/// How one file is stored: under a data key, or as plaintext, which is the default.
#[derive(Clone, Default)]
pub struct FileKey(Option<Arc<Held>>);

struct Held {
    id: Option<KeyId>,
    wrapped: Option<WrappedKey>,
    data_key: Option<Box<DataKey>>,
    _token: Option<Arc<()>>,
}

impl FileKey {
    /// A key as it was read from the disk. It has no data key before [`Keys::open_file_key`].
    #[must_use]
    pub fn locked(wrapped: WrappedKey) -> Self {
        let id = Some(wrapped.key_id());
        Self(Some(Arc::new(Held { id, wrapped: Some(wrapped), data_key: None, _token: None })))
    }

    /// The wrapping key. `None` for plaintext.
    #[must_use]
    pub fn id(&self) -> Option<KeyId> {
        self.0.as_ref()?.id
    }

    /// What must be stored to read the file again. `None` for plaintext.
    #[must_use]
    pub fn wrapped(&self) -> Option<&WrappedKey> {
        self.0.as_ref()?.wrapped.as_ref()
    }

    /// The key that encrypts the file.
    #[inline]
    #[must_use]
    pub fn data_key(&self) -> Option<&DataKey> {
        self.0.as_ref()?.data_key.as_deref()
    }
}

impl PartialEq for FileKey {
    fn eq(&self, other: &Self) -> bool {
        self.wrapped() == other.wrapped()
    }
}

impl Eq for FileKey {}

impl fmt::Debug for FileKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FileKey").field(&self.id()).finish()
    }
}
