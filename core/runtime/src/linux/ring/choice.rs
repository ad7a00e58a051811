//! Decides which back end a node uses.

use std::fmt;

use pinion_config::IoBackend;

use super::super::RingError;
use super::probe::missing_operations;

/// The back end that the cores will use.
#[derive(Debug)]
pub struct Choice {
    /// The back end. It is never [`IoBackend::Auto`].
    pub backend: IoBackend,
    /// Why `auto` did not choose io_uring.
    pub fallback: Option<RingError>,
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.backend.name())?;
        self.fallback.iter().try_for_each(|reason| write!(f, ", because {reason}"))
    }
}

/// Resolves `auto`, and checks that this machine and build support the back end. With `epoll`, no io_uring
/// system call is made, so that also works under a seccomp filter that kills the caller.
///
/// # Errors
/// When `wanted` names a back end that cannot work here.
pub fn choose_backend(wanted: IoBackend) -> Result<Choice, RingError> {
    let chosen = |backend, fallback| Ok(Choice { backend, fallback });
    match wanted {
        IoBackend::Epoll => chosen(wanted, None),
        IoBackend::Glommio if !cfg!(feature = "glommio") => Err(RingError::GlommioNotBuilt),
        IoBackend::IoUring | IoBackend::Glommio => try_io_uring().and(chosen(wanted, None)),
        IoBackend::Auto => match try_io_uring() {
            Ok(()) => chosen(IoBackend::IoUring, None),
            Err(reason) => chosen(IoBackend::Epoll, Some(reason)),
        },
    }
}

/// Runs on its own thread, because closing a ring later interrupts a system call of its creator.
fn try_io_uring() -> Result<(), RingError> {
    let probe = std::thread::Builder::new().spawn(missing_operations).map_err(RingError::Other)?;
    let missing = probe.join().expect("the probe does not panic")?;
    if missing.is_empty() { Ok(()) } else { Err(RingError::TooOld) }
}
