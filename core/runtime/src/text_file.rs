//! Reads and replaces the files that an operator maintains: configuration, password, ACL and PEM.
//!
//! The server and the tools read all of them here. Every read has a size limit, and returns text
//! without byte order marks and with line feeds as line endings.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use pinion_protocol::text::{self, EncodingError};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::rand::{GetRandomFlags, getrandom};

/// The size limit of a configuration file and of a password file.
pub const SETTINGS_BYTES_MAX: usize = 1 << 20;
/// The size limit of an ACL file.
pub const ACL_BYTES_MAX: usize = 16 << 20;
/// The size limit of a file of certificates or keys.
pub const PEM_BYTES_MAX: usize = 16 << 20;

/// How long a named pipe may be without a writer.
const WRITER_WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 800_000_000 };
/// How long the writer of a pipe may be silent. It may have to ask a secret store first.
const DATA_WAIT: Timespec = Timespec { tv_sec: 60, tv_nsec: 0 };
/// The kernel follows this many symbolic links in a row.
const LINKS_MAX: usize = 40;

/// Reads a configuration file or a password file.
///
/// # Errors
/// See [`read_bytes`]. Text that is not UTF-8 gives [`ErrorKind::InvalidData`].
pub fn read_settings(path: &Path) -> io::Result<String> {
    text::into_string(read_bytes(path, SETTINGS_BYTES_MAX)?).map_err(invalid)
}

/// Reads a file of certificates or keys.
///
/// # Errors
/// See [`read_settings`].
pub fn read_pem(path: &Path) -> io::Result<String> {
    let text = read_bytes(path, PEM_BYTES_MAX).and_then(|bytes| text::into_string(bytes).map_err(invalid));
    text.map_err(|error| match error.kind() {
        ErrorKind::InvalidData => io::Error::new(
            ErrorKind::InvalidData,
            format!(
                "{error}. If it is DER or PKCS#12, convert it to PEM with `openssl x509 -inform der`, \
                 `openssl pkey -inform der` or `openssl pkcs12 -noenc`"
            ),
        ),
        _ => error,
    })
}

/// Reads text that need not be UTF-8. The file may be a pipe, as in `<(command)`.
///
/// # Errors
/// When the file cannot be read, is larger than `bytes_max`, or is a pipe that delivers nothing.
pub fn read_bytes(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    // Without O_NONBLOCK, opening a named pipe waits for a writer for ever.
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path)?;
    let kind = file.metadata()?.file_type();
    if kind.is_dir() {
        return Err(io::Error::new(
            ErrorKind::IsADirectory,
            "it is a directory, not a file. Docker creates a directory when the source of a mount is missing",
        ));
    }
    if kind.is_fifo() {
        // A read before a writer has opened the pipe would look like its end.
        is_readable(&file, &WRITER_WAIT)?;
    }
    // The size in the metadata is no help: devices and files of the kernel report 0.
    let mut limited = (&file).take(bytes_max as u64 + 1);
    let mut bytes = Vec::new();
    loop {
        match limited.read_to_end(&mut bytes) {
            // Taking a drained pipe for an empty file would remove the password or all users.
            Ok(_) if kind.is_fifo() && bytes.is_empty() => {
                return Err(io::Error::other(
                    "it is an empty pipe, and no process writes to it. A pipe can be read only once: \
                     use a regular file if it is to be reloaded",
                ));
            }
            Ok(_) => break,
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            Err(_) if is_readable(&file, &DATA_WAIT)? => {}
            Err(_) => {
                let why = format!("it is not a regular file, and sent nothing for {} s", DATA_WAIT.tv_sec);
                return Err(io::Error::new(ErrorKind::TimedOut, why));
            }
        }
    }
    check_size(bytes.len(), bytes_max)?;
    text::normalize(&bytes).map_err(invalid)
}

fn is_readable(file: &File, timeout: &Timespec) -> io::Result<bool> {
    let wait = || poll(&mut [PollFd::new(file, PollFlags::IN)], Some(timeout));
    Ok(rustix::io::retry_on_intr(wait)? > 0)
}

fn invalid(error: EncodingError) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}

fn check_size(bytes: usize, bytes_max: usize) -> io::Result<()> {
    if bytes <= bytes_max {
        return Ok(());
    }
    let why = format!("it is larger than {} MiB, the limit for this kind of file", bytes_max >> 20);
    Err(io::Error::new(ErrorKind::FileTooLarge, why))
}

/// Refuses pipes, devices and directories.
pub fn check_regular(path: &Path) -> io::Result<()> {
    if fs::metadata(path)?.is_file() { Ok(()) } else { Err(io::Error::other("it is not a regular file")) }
}

/// Replaces the content of a file. Links and the mode are kept, and so are the owner and the group
/// if this process may assign them. A new file gets mode 600.
///
/// The text is written to a temporary file, which is then renamed, so a crash leaves the old content or
/// the new one. If a rename is impossible or would lose something, the file is overwritten in place:
/// it is a mount point, has hard links, or its directory does not allow the rename.
///
/// Text above `bytes_max` is refused, because it could not be read again.
pub fn replace(path: &Path, text: &[u8], bytes_max: usize) -> io::Result<()> {
    replace_with(path, text, bytes_max, &rename)
}

/// Like [`replace`], for a file that exists and must never be half written: it fails if it cannot rename.
pub fn replace_by_rename(path: &Path, text: &[u8]) -> io::Result<()> {
    let path = &follow_links(path);
    check_regular(path)?;
    swap(path, text, Some(&fs::metadata(path)?), &rename)
}

#[expect(clippy::disallowed_methods, reason = "a file of the operator, not of the data directory")]
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

type Rename<'a> = &'a dyn Fn(&Path, &Path) -> io::Result<()>;

fn replace_with(path: &Path, text: &[u8], bytes_max: usize, rename: Rename<'_>) -> io::Result<()> {
    check_size(text.len(), bytes_max)?;
    let path = &follow_links(path);
    let old = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return swap(path, text, None, rename),
        old => old?,
    };
    check_regular(path)?;
    if old.nlink() > 1 {
        return overwrite(path, text);
    }
    swap(path, text, Some(&old), rename).or_else(|error| match error.raw_os_error() {
        Some(libc::EBUSY | libc::EXDEV | libc::EACCES | libc::EPERM | libc::EROFS) => overwrite(path, text),
        _ => Err(error),
    })
}

/// The file that `path` leads to. Unlike `canonicalize`, this accepts a target that does not exist.
fn follow_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { break };
        path = directory_of(&path).join(target);
    }
    path
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn swap(path: &Path, text: &[u8], old: Option<&Metadata>, rename: Rename<'_>) -> io::Result<()> {
    let mut random = [0; 8];
    getrandom(&mut random, GetRandomFlags::empty())?;
    let temporary = directory_of(path).join(format!(".pinion-{:016x}.tmp", u64::from_ne_bytes(random)));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    let mut fill_and_rename = || {
        if let Some(old) = old {
            // Only root can give a file away. Other users can keep a group that they belong to.
            let _ = fchown(&file, Some(old.uid()), Some(old.gid()))
                .or_else(|_| fchown(&file, None, Some(old.gid())));
            file.set_permissions(old.permissions())?;
        }
        file.write_all(text)?;
        file.sync_all()?;
        rename(&temporary, path)
    };
    if let Err(error) = fill_and_rename() {
        #[expect(clippy::disallowed_methods, reason = "a file of the operator, not of the data directory")]
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    sync_directory_of(path)
}

/// Makes the name of a file durable.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    OpenOptions::new().read(true).open(directory_of(path))?.sync_all()
}

/// Pads with blank lines, which every format ignores. The file grows first, so that a full disk leaves
/// the old content. It shrinks last, so that no old line follows the new ones.
fn overwrite(path: &Path, text: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let old_bytes = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    file.write_all_at(&vec![b'\n'; text.len().saturating_sub(old_bytes)], old_bytes as u64)?;
    file.sync_all()?;
    let mut padded = text.to_vec();
    padded.resize(text.len().max(old_bytes.min(ACL_BYTES_MAX)), b'\n');
    file.write_all_at(&padded, 0)?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

#[cfg(test)]
mod tests;
