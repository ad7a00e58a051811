//! Reads and writes the key file for encryption at rest, for the server and for the tools.

use std::io::Write as _;
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use pinion_io::crypto::{KEY_BYTES, KeyId, KeyRing, Keys};
use pinion_runtime::text_file;
use rustix::rand::{GetRandomFlags, getrandom};

/// Reads and parses a key file.
///
/// # Errors
/// A sentence that names the file, and contains no secret.
pub fn read(path: &Path) -> Result<KeyRing, String> {
    let shown = path.display();
    let text = text_file::read_settings(path)
        .map_err(|cause| format!("cannot read the key file {shown}: {cause}"))?;
    KeyRing::parse(&text).map_err(|error| format!("the key file {shown} is not valid: {error}"))
}

/// The keys of a process that may have a key file. Its data keys come from the kernel's generator.
///
/// # Errors
/// See [`read`].
pub fn open(path: Option<&Path>) -> Result<Keys, String> {
    let Some(path) = path else { return Ok(Keys::default()) };
    let ring = read(path)?;
    random_key()?;
    Ok(Keys::new(ring, || random_key().expect("the kernel's generator cannot fail once it has worked")))
}

/// A new key from the kernel's generator.
///
/// # Errors
/// When the system call is forbidden.
pub fn random_key() -> Result<[u8; KEY_BYTES], String> {
    let mut bytes = [0; KEY_BYTES];
    let filled = rustix::io::retry_on_intr(|| getrandom(&mut bytes, GetRandomFlags::empty()))
        .map_err(|errno| format!("cannot get random bytes from the kernel: {errno}"))?;
    assert_eq!(filled, KEY_BYTES, "short requests are filled whole");
    Ok(bytes)
}

/// Writes a new key file with mode 600, durably.
///
/// # Errors
/// When the file exists or cannot be written.
pub fn create(path: &Path, ring: &KeyRing) -> Result<(), String> {
    let write = || {
        let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(ring.to_text().as_bytes())?;
        file.sync_all()?;
        text_file::sync_directory_of(path)
    };
    write().map_err(|cause| format!("cannot create the key file {}: {cause}", path.display()))
}

/// Replaces a key file atomically. Its mode and owner are kept.
///
/// # Errors
/// When that is impossible. The file is unchanged then.
pub fn replace(path: &Path, ring: &KeyRing) -> Result<(), String> {
    text_file::replace_by_rename(path, ring.to_text().as_bytes())
        .map_err(|cause| format!("cannot replace the key file {}: {cause}", path.display()))
}

/// Reads the key file for a reload. Returns `None` if it is a pipe, which was drained at the start.
pub(super) fn read_again(path: &Path, keys: &Keys) -> Result<Option<KeyRing>, String> {
    if std::fs::metadata(path).is_ok_and(|file| file.file_type().is_fifo()) {
        return Ok(None);
    }
    let ring = read(path)?;
    keys.check_replacement(&ring).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(Some(ring))
}

/// What the log says about the keys in force.
pub(super) fn describe(keys: &Keys) -> String {
    let loaded: Vec<String> = keys.loaded().iter().map(KeyId::to_string).collect();
    let new_data =
        keys.current().map_or_else(|| "NOT encrypted".to_owned(), |id| format!("encrypted with key {id}"));
    format!("new data is {new_data} (keys loaded: {})", loaded.join(", "))
}

/// Why the key file does not protect much where it is.
pub(super) fn exposure(path: &Path, data_dir: &Path) -> Option<String> {
    let (shown, real) = (path.display(), path.canonicalize().ok()?);
    if data_dir.canonicalize().is_ok_and(|dir| real.starts_with(dir)) {
        return Some(format!(
            "the key file {shown} is in the data directory, so every copy of the data includes it: move it"
        ));
    }
    let is_public = std::fs::metadata(real).ok()?.permissions().mode() & 0o004 != 0;
    is_public.then(|| format!("every user can read the key file {shown}: run chmod 600 on it"))
}
