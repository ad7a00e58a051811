//! The object files of a node, on a pool of threads with blocking I/O.
#![expect(clippy::disallowed_methods, reason = "this is the host of the blob store")]

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use pinion_gateway::blobs::format::{DIRECTORY, file_named, path_of, section_name};
use pinion_gateway::blobs::{File, Volume};
use pinion_gateway::pool::Pool;
use pinion_io::planted;
use tokio::sync::Semaphore;

use crate::gateway::host::Boxed;

/// The disk operations under way.
const THREADS_MAX: usize = 16;
/// Objects leave a twentieth of the disk to the log and the trees, within these bounds.
const RESERVED_BYTES: (u64, u64) = (256 << 20, 8 << 30);

pub(super) struct Files {
    directory: Arc<Directory>,
    pool: Pool,
    threads: Arc<Semaphore>,
}

struct Directory {
    path: PathBuf,
    /// Between its write and its rename, a partial file must not be replaced by a shorter one.
    /// A file must not be read before its name is durable, because the reader may then delete its own copy.
    locks: [Mutex<()>; 256],
}

fn sync(directory: &Path) -> io::Result<()> {
    fs::File::open(directory)?.sync_all()
}

impl Directory {
    fn lock(&self, id: u128) -> MutexGuard<'_, ()> {
        self.locks[usize::from(id as u8)].lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, id: u128, offset: u64, bytes: &[u8], is_last: bool) -> io::Result<()> {
        let space = rustix::fs::statvfs(&self.path)?;
        let reserved = (space.f_blocks * space.f_frsize / 20).clamp(RESERVED_BYTES.0, RESERVED_BYTES.1);
        if space.f_bavail * space.f_frsize < reserved {
            let why = format!("its disk has less than {} MiB free. Delete data or add space", reserved >> 20);
            return Err(io::Error::new(ErrorKind::StorageFull, why));
        }
        let (_lock, partial) = (self.lock(id), self.path.join(path_of((id, false))));
        let file =
            fs::File::options().write(true).create(offset == 0).truncate(false).mode(0o600).open(&partial)?;
        if file.metadata()?.len() < offset {
            return Err(io::Error::other("it has lost the earlier chunks"));
        }
        // After a failed sync, the content is unknown.
        file.write_all_at(bytes, offset)
            .and_then(|()| if planted::is("object-file-not-synced") { Ok(()) } else { file.sync_data() })
            .inspect_err(|_| drop(fs::remove_file(&partial)))?;
        if !is_last {
            return Ok(());
        }
        let complete = self.path.join(path_of((id, true)));
        let is_new = !complete.try_exists()?;
        fs::rename(&partial, &complete)?;
        if planted::is("object-name-not-synced") {
            return Ok(());
        }
        let synced = sync(partial.parent().expect("it is in a section"));
        if synced.is_err() && is_new {
            fs::remove_file(&complete)?;
        }
        synced
    }

    fn read(&self, id: u128, offset: u64, len: usize, mut bytes: Vec<u8>) -> io::Result<Bytes> {
        let lock = self.lock(id);
        let mut file = fs::File::open(self.path.join(path_of((id, true))))?;
        drop(lock);
        file.seek(SeekFrom::Start(offset))?;
        if file.take(len as u64).read_to_end(&mut bytes)? < len {
            Err(ErrorKind::UnexpectedEof.into())
        } else {
            Ok(bytes.into())
        }
    }

    /// A file that comes back after a crash is deleted again.
    fn delete(&self, file: File) -> io::Result<()> {
        let _lock = self.lock(file.0);
        match fs::remove_file(self.path.join(path_of(file))) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn list(&self, section: u8) -> io::Result<BTreeSet<File>> {
        let entries = fs::read_dir(self.path.join(section_name(section)))?;
        entries
            .filter_map(|entry| entry.map(|entry| file_named(entry.file_name().to_str()?)).transpose())
            .collect()
    }
}

impl Files {
    /// Creates the directories that are missing.
    pub fn open(data_dir: &Path, pool: Pool) -> io::Result<Self> {
        let path = data_dir.join(DIRECTORY);
        (0..=u8::MAX).try_for_each(|section| fs::create_dir_all(path.join(section_name(section))))?;
        // This also covers a rename that the last process has not synced.
        (0..=u8::MAX).try_for_each(|section| sync(&path.join(section_name(section))))?;
        sync(&path).and_then(|()| sync(data_dir))?;
        let directory = Arc::new(Directory { path, locks: [const { Mutex::new(()) }; 256] });
        Ok(Self { directory, pool, threads: Arc::new(Semaphore::new(THREADS_MAX)) })
    }

    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> Boxed<'_, io::Result<T>> {
        Box::pin(async move {
            let (directory, thread) = (self.directory.clone(), self.threads.clone().acquire_owned().await);
            let work = move || {
                let _thread = thread;
                work(&directory)
            };
            tokio::task::spawn_blocking(work).await?
        })
    }
}

impl Volume for Files {
    fn pool(&self) -> Pool {
        self.pool.clone()
    }

    fn write(&self, id: u128, offset: u64, bytes: Bytes, is_last: bool) -> Boxed<'_, io::Result<()>> {
        self.run(move |directory| directory.write(id, offset, &bytes, is_last))
    }

    fn read(&self, id: u128, offset: u64, len: usize) -> Boxed<'_, io::Result<Bytes>> {
        // The allocator keeps a heap for each thread. Buffers from the disk threads would leave holes in many heaps.
        let buffer = self.pool.buffer(len);
        self.run(move |directory| directory.read(id, offset, len, buffer))
    }

    fn delete(&self, file: File) -> Boxed<'_, io::Result<()>> {
        self.run(move |directory| directory.delete(file))
    }

    fn list(&self, section: u8) -> Boxed<'_, io::Result<BTreeSet<File>>> {
        self.run(move |directory| directory.list(section))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_not_read_before_its_name_is_durable() {
        let path = std::env::temp_dir().join(format!("pinion-object-files-{}", std::process::id()));
        fs::create_dir_all(path.join(section_name(0))).unwrap();
        let directory = Directory { path: path.clone(), locks: [const { Mutex::new(()) }; 256] };
        let read = std::thread::scope(|scope| {
            // This thread acts as a writer whose sync of the directory fails after a while.
            let lock = directory.lock(7);
            fs::write(path.join(path_of((7, true))), b"a").unwrap();
            let reader = scope.spawn(|| directory.read(7, 0, 1, Vec::new()));
            std::thread::sleep(std::time::Duration::from_millis(100));
            fs::remove_dir_all(&path).unwrap();
            drop(lock);
            reader.join().unwrap()
        });
        assert_eq!(read.unwrap_err().kind(), ErrorKind::NotFound);
    }
}
