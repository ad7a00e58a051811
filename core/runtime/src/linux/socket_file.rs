//! A listening Unix domain socket, and its file.

use std::path::{Path, PathBuf};

use rustix::event::Timespec;
use rustix::fd::OwnedFd;
use rustix::fs::{FileType, FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

/// A file that a server holds, or a directory that another start holds, is tried again so often …
const BUSY_TRIES: u32 = 25;
/// … with this pause: what a killed process had open closes a moment after it is gone.
const BUSY_PAUSE: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

/// Why a socket file cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum SocketFileError {
    /// Another server answers there.
    #[error("{path} is the socket of a running server: stop it, or choose another --unixsocket", path = .0.display())]
    Busy(PathBuf),
    /// Something else has the name.
    #[error("{path} exists and is not a socket: remove it, or choose another --unixsocket", path = .0.display())]
    NoSocket(PathBuf),
    /// Anything else.
    #[error("--unixsocket: cannot listen on {path}: {cause}", path = .path.display())]
    Other {
        /// The file.
        path: PathBuf,
        /// The reason.
        cause: std::io::Error,
    },
}

/// The name of a listening socket. It is removed with this value, unless it is another's by then.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    identity: Identity,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if identity(&self.path).ok() == Some(self.identity) {
            // If it stays, the next server finds nobody behind it and replaces it.
            let _ = rustix::fs::unlink(&self.path);
        }
    }
}

/// Device, number and time of a file: numbers are used again at once.
type Identity = (u64, u64, i64, u64);

fn identity(path: &Path) -> rustix::io::Result<Identity> {
    rustix::fs::lstat(path).map(|stat| (stat.st_dev, stat.st_ino, stat.st_mtime, stat.st_mtime_nsec))
}

/// Binds a socket to `path`, which only those may use whom `mode` allows; without one, whom the process's mask does. The file
/// of a server that is gone is replaced, that of one that runs is not.
pub fn bind_file(path: &Path, mode: Option<u32>) -> Result<(OwnedFd, SocketFile), SocketFileError> {
    let other = |errno: Errno| SocketFileError::Other { path: path.to_owned(), cause: errno.into() };
    let address = SocketAddrUnix::new(path).map_err(other)?;
    let _turn = take_turn(path).map_err(other)?;
    make_room(path, &address)?;
    let socket = socket(SocketFlags::CLOEXEC).map_err(other)?;
    rustix::net::bind(&socket, &address).map_err(other)?;
    let file = SocketFile { path: path.to_owned(), identity: identity(path).map_err(other)? };
    if let Some(mode) = mode {
        rustix::fs::chmod(path, Mode::from_raw_mode(mode)).map_err(other)?;
    }
    // From now on whoever asks sees that somebody is there.
    rustix::net::listen(&socket, 1).map_err(other)?;
    Ok((socket, file))
}

fn socket(flags: SocketFlags) -> rustix::io::Result<OwnedFd> {
    rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)
}

/// Two servers that start at once must not both find the file of a third one dead, and replace each other's. Whoever holds
/// the directory for long is no server: it is not waited for.
fn take_turn(path: &Path) -> rustix::io::Result<OwnedFd> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = rustix::fs::open(directory, flags, Mode::empty())?;
    for _ in 0..BUSY_TRIES {
        match rustix::fs::flock(&directory, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => rustix::event::poll(&mut [], Some(&BUSY_PAUSE)).map(drop)?,
            _ => break,
        }
    }
    Ok(directory)
}

/// Removes the socket of a server that is gone.
fn make_room(path: &Path, address: &SocketAddrUnix) -> Result<(), SocketFileError> {
    let other = |errno: Errno| SocketFileError::Other { path: path.to_owned(), cause: errno.into() };
    for _ in 0..BUSY_TRIES {
        match rustix::fs::lstat(path) {
            Err(Errno::NOENT) => return Ok(()),
            Err(errno) => return Err(other(errno)),
            Ok(stat) if FileType::from_raw_mode(stat.st_mode) != FileType::Socket => {
                return Err(SocketFileError::NoSocket(path.to_owned()));
            }
            Ok(_) => {}
        }
        // A full backlog must not hold up who asks.
        let asking = socket(SocketFlags::CLOEXEC | SocketFlags::NONBLOCK).map_err(other)?;
        match rustix::net::connect(&asking, address) {
            Err(Errno::CONNREFUSED) => return rustix::fs::unlink(path).map_err(other),
            // It listens, whether it has room for another one or not.
            Ok(()) | Err(Errno::AGAIN) => {
                rustix::event::poll(&mut [], Some(&BUSY_PAUSE)).map(drop).map_err(other)?;
            }
            Err(errno) => return Err(other(errno)),
        }
    }
    Err(SocketFileError::Busy(path.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// O7: the file of a server that runs stays, that of one that was killed is replaced, and nothing else is ever removed.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "a file that is in the way")]
    fn a_socket_file_has_one_server() {
        let directory = std::env::temp_dir().join(format!("pinion-socket-{}", std::process::id()));
        std::fs::create_dir_all(&directory).expect("a directory can be made");
        let path = directory.join("pinion.sock");
        let (socket, file) = bind_file(&path, Some(0o600)).expect("it is free");
        assert_eq!(rustix::fs::stat(&path).expect("it is there").st_mode & 0o777, 0o600);
        let error = bind_file(&path, None).expect_err("somebody listens").to_string();
        assert!(error.contains("running server") && error.contains("--unixsocket"), "{error}");
        // As after a kill: the file stays, and nobody is behind it.
        drop(socket);
        let (second, second_file) = bind_file(&path, None).expect("nobody listens any more");
        drop(file);
        assert!(path.exists(), "the file is another's by now");
        drop((second, second_file));
        assert!(!path.exists(), "a server that ends takes its file with it");
        std::fs::write(&path, "text").expect("it can be written");
        let error = bind_file(&path, None).expect_err("it is no socket").to_string();
        assert!(error.contains("not a socket") && path.exists(), "{error}");
        std::fs::remove_dir_all(&directory).expect("it is ours");
    }
}
