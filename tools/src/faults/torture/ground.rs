//! The storage that holds the data directory of the server in a torture test.

use std::io;
use std::path::{Path, PathBuf};

use crate::process::Running;

/// Where the data of a server lie, and what becomes of them when it dies.
pub trait Ground {
    /// Makes ready what the life before left; answers with the data directory of the next one.
    ///
    /// # Errors
    /// A sentence that says why no server can start there.
    fn prepare(&mut self) -> Result<PathBuf, String>;

    /// The file that all lives print into.
    fn log(&self) -> PathBuf;

    /// Kills the server, and takes from its data what such a death takes.
    ///
    /// # Errors
    /// When it had already ended: nobody asked it to.
    fn kill(&mut self, running: Running) -> io::Result<()>;

    /// The server has ended in good order.
    fn rest(&mut self);
}

/// A directory like any other: whatever was written survives a kill, because the kernel still has it.
pub struct KeptCache(PathBuf);

impl KeptCache {
    /// Data in `dir`.
    ///
    /// # Errors
    /// When something is in it, or it cannot be made.
    pub fn new(dir: &Path) -> Result<Self, String> {
        if std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(format!("{} is not empty: give a directory of its own", dir.display()));
        }
        std::fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        Ok(Self(dir.to_owned()))
    }
}

impl Ground for KeptCache {
    fn prepare(&mut self) -> Result<PathBuf, String> {
        Ok(self.0.clone())
    }

    fn log(&self) -> PathBuf {
        self.0.with_extension("log")
    }

    fn kill(&mut self, running: Running) -> io::Result<()> {
        running.kill()
    }

    fn rest(&mut self) {}
}
