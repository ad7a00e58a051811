//! The file that holds the proxy's mode, so that a restarted proxy uses the same primary.
//!
//! Its lines are the mode, the run id of the primary, and the addresses of both servers.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use pinion_io::disk::FileLock;

use super::Mode;
use crate::migrate::connection::Endpoint;
use crate::migrate::export::publish;

pub struct Saved {
    path: PathBuf,
    /// The last lines of the file.
    servers: String,
    _dir_lock: FileLock,
}

impl Saved {
    /// Creates the directory, and locks it.
    pub fn open(dir: &Path, old: &Endpoint, new: &Endpoint) -> Result<Self, String> {
        let failed = |error: io::Error| format!("cannot use {}: {error}. Pass another --dir", dir.display());
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        let dir_lock = FileLock::take(File::open(dir).map_err(failed)?)
            .map_err(|_| format!("another proxy runs in {}", dir.display()))?;
        let servers = format!("old {}\nnew {}\n", old.address, new.address);
        Ok(Self { path: dir.join("mode"), servers, _dir_lock: dir_lock })
    }

    /// The mode and the run id, unless the directory is new.
    pub fn read(&self) -> Result<Option<(Mode, String)>, String> {
        let path = self.path.display();
        let saved = match std::fs::read_to_string(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            saved => saved.map_err(|error| format!("cannot read {path}: {error}"))?,
        };
        match saved.splitn(3, '\n').collect::<Vec<_>>()[..] {
            [mode, id, servers]
                if servers == self.servers
                    && let Ok(mode) = Mode::from_str(mode, false) =>
            {
                Ok(Some((mode, id.to_owned())))
            }
            _ => Err(format!("{path} is not a mode for these servers: {saved:?}. Pass another --dir")),
        }
    }

    pub fn write(&self, mode: Mode, primary_id: &str) -> Result<(), String> {
        let partial = self.path.with_extension("partial");
        let written = File::create(&partial).and_then(|mut file| {
            file.write_all(format!("{mode}\n{primary_id}\n{}", self.servers).as_bytes())?;
            file.sync_all().and_then(|()| publish(&partial, &self.path))
        });
        written.map_err(|error| format!("cannot save the mode in {}: {error}", self.path.display()))
    }
}
