//! The dry-run driver: keeps all writes in memory, as an overlay on the existing files.
//!
//! Any code that uses a [`Disk`] can be tried on a data directory this way. The code reads back its
//! own writes, and the directory does not change. This driver cannot rename directories.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::direct::DirectDisk;
use super::{
    Access, AlignedBuf, BLOCK_BYTES, Cause, Disk, DiskError, DiskOp, Done, Driver, FileId, Outcome,
    Submission,
};
use crate::collect::CollectTree as _;

/// A number that no open file has: for looking whether something is there.
const PROBE: FileId = FileId(u32::MAX);

/// A file or directory.
#[derive(Debug, Default)]
struct Node {
    /// Where it is on the disk; `None`: only here.
    origin: Option<String>,
    /// Its size on the disk.
    origin_bytes: u64,
    bytes: u64,
    /// What was written, by the offset of its block.
    written: BTreeMap<u64, Vec<u8>>,
}

/// A driver that reads a real data directory and keeps every change in memory.
#[derive(Debug)]
pub struct DryRun {
    real: DirectDisk,
    nodes: Vec<Node>,
    /// What stands under a path that was used; `None`: nothing any more.
    paths: BTreeMap<String, Option<usize>>,
    open: BTreeMap<FileId, usize>,
}

impl DryRun {
    /// Over the directory `root`, which must exist.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub fn new(root: impl AsRef<Path>) -> Result<Self, DiskError> {
        let real = DirectDisk::new(root)?;
        Ok(Self { real, nodes: Vec::new(), paths: BTreeMap::new(), open: BTreeMap::new() })
    }

    fn call(&mut self, disk: &Disk, op: DiskOp) -> Outcome {
        let kind = op.kind();
        let (path, offset) = match &op {
            DiskOp::Open { path, .. } | DiskOp::Remove { path } | DiskOp::MakeDir { path } => {
                (path.clone(), None)
            }
            DiskOp::Read { file, offset, .. } | DiskOp::Write { file, offset, .. } => {
                (disk.path_of(*file), Some(*offset))
            }
            DiskOp::Close { file } | DiskOp::Sync { file } | DiskOp::Preallocate { file, .. } => {
                (disk.path_of(*file), None)
            }
            DiskOp::Rename { from, .. } | DiskOp::Link { from, .. } => (from.clone(), None),
            DiskOp::List { dir } | DiskOp::SyncDir { dir } => (dir.clone(), None),
            DiskOp::FreeSpace => (".".to_owned(), None),
        };
        self.carry_out(op).map_err(|cause| DiskError { op: kind, path, offset, cause })
    }

    fn carry_out(&mut self, op: DiskOp) -> Result<Done, Cause> {
        match op {
            DiskOp::Open { file, path, access } => return self.open(file, path, access),
            DiskOp::Close { file } => {
                if self.open.remove(&file).is_some_and(|node| self.nodes[node].origin.is_some()) {
                    self.real.call(DiskOp::Close { file })?;
                }
            }
            DiskOp::Preallocate { file, bytes } => {
                let node = self.node(file)?;
                node.bytes = node.bytes.max(bytes);
            }
            DiskOp::Read { file, offset, buf, len } => return self.read(file, offset, buf, len),
            DiskOp::Write { file, offset, buf, len, .. } => {
                let node = self.node(file)?;
                for (at, block) in (offset..).step_by(BLOCK_BYTES).zip(buf[..len].chunks(BLOCK_BYTES)) {
                    // New files are filled with zeros: these need no memory.
                    if at >= node.origin_bytes && block.iter().all(|&byte| byte == 0) {
                        node.written.remove(&at);
                    } else {
                        node.written.insert(at, block.to_vec());
                    }
                }
                node.bytes = node.bytes.max(offset + len as u64);
                return Ok(Done::Buffer(buf));
            }
            DiskOp::Rename { from, to } => {
                let node = self.find(&from)?;
                // Two names of one file both stay.
                if self.paths.get(&to) != Some(&Some(node)) {
                    self.paths.insert(from, None);
                    self.paths.insert(to, Some(node));
                }
            }
            DiskOp::Link { from, to } => {
                let node = self.find(&from)?;
                if self.find(&to).is_ok() {
                    return Err(Cause::Exists);
                }
                self.paths.insert(to, Some(node));
            }
            DiskOp::Remove { path } => {
                self.find(&path)?;
                self.paths.insert(path, None);
            }
            DiskOp::MakeDir { path } => self.make(path).map(drop)?,
            DiskOp::List { dir } => return self.list(&dir),
            DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => {}
            DiskOp::FreeSpace => return self.real.call(DiskOp::FreeSpace),
        }
        Ok(Done::Nothing)
    }

    fn node(&mut self, file: FileId) -> Result<&mut Node, Cause> {
        let node = self.open.get(&file).ok_or(Cause::Os(libc::EBADF))?;
        Ok(&mut self.nodes[*node])
    }

    /// What stands under a path, here or on the disk.
    fn find(&mut self, path: &str) -> Result<usize, Cause> {
        if let Some(known) = self.paths.get(path) {
            return known.ok_or(Cause::NotFound);
        }
        let bytes = self.open_real(PROBE, path)?;
        self.real.call(DiskOp::Close { file: PROBE })?;
        let origin = Some(path.to_owned());
        self.nodes.push(Node { origin, origin_bytes: bytes, bytes, written: BTreeMap::new() });
        self.paths.insert(path.to_owned(), Some(self.nodes.len() - 1));
        Ok(self.nodes.len() - 1)
    }

    /// Opens a file of the disk, to read it.
    fn open_real(&mut self, file: FileId, path: &str) -> Result<u64, Cause> {
        match self.real.call(DiskOp::Open { file, path: path.to_owned(), access: Access::Read })? {
            Done::Opened { bytes } => Ok(bytes),
            other => unreachable!("an open answers a size, not {other:?}"),
        }
    }

    fn make(&mut self, path: String) -> Result<usize, Cause> {
        match self.find(&path) {
            Ok(_) => Err(Cause::Exists),
            Err(Cause::NotFound) => {
                self.nodes.push(Node::default());
                self.paths.insert(path, Some(self.nodes.len() - 1));
                Ok(self.nodes.len() - 1)
            }
            Err(other) => Err(other),
        }
    }

    fn open(&mut self, file: FileId, path: String, access: Access) -> Result<Done, Cause> {
        let node = if access == Access::CreateNew { self.make(path)? } else { self.find(&path)? };
        if let Some(origin) = self.nodes[node].origin.clone() {
            self.open_real(file, &origin)?;
        }
        self.open.insert(file, node);
        Ok(Done::Opened { bytes: self.nodes[node].bytes })
    }

    fn read(&mut self, file: FileId, offset: u64, mut buf: AlignedBuf, len: usize) -> Result<Done, Cause> {
        let node = self.node(file)?;
        let in_reach = |bytes: u64| usize::try_from(bytes.saturating_sub(offset)).unwrap_or(len).min(len);
        let (real, got) = (in_reach(node.origin_bytes), in_reach(node.bytes));
        if got < len {
            return Err(Cause::Short { expected: len, got });
        }
        if real > 0 {
            match self.real.call(DiskOp::Read { file, offset, buf, len: real })? {
                Done::Buffer(filled) => buf = filled,
                other => unreachable!("a read answers its buffer, not {other:?}"),
            }
        }
        buf[real..len].fill(0);
        for (at, block) in self.node(file)?.written.range(offset..offset + len as u64) {
            let place = usize::try_from(at - offset).expect("within the buffer");
            buf[place..place + block.len()].copy_from_slice(block);
        }
        Ok(Done::Buffer(buf))
    }

    fn list(&mut self, dir: &str) -> Result<Done, Cause> {
        let mut names: BTreeSet<String> = match self.real.call(DiskOp::List { dir: dir.to_owned() }) {
            Ok(Done::Names(names)) => names.into_iter().collect_tree(),
            Ok(other) => unreachable!("a listing answers names, not {other:?}"),
            Err(Cause::NotFound) if matches!(self.paths.get(dir), Some(Some(_))) => BTreeSet::new(),
            Err(cause) => return Err(cause),
        };
        for (path, node) in &self.paths {
            let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
            if parent != dir {
                continue;
            }
            if node.is_some() {
                names.insert(name.to_owned());
            } else {
                names.remove(name);
            }
        }
        Ok(Done::Names(names.into_iter().collect()))
    }
}

impl Driver for DryRun {
    fn drive(&mut self, disk: &Disk) -> usize {
        let mut completed = 0;
        while let Some(Submission { id, op }) = disk.next_submission() {
            disk.complete(id, self.call(disk, op));
            completed += 1;
        }
        completed
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::super::block_on;
    use super::*;

    const NAMES: [&str; 5] = ["a", "b", "d/a", "d/b", "e"];
    const BLOCKS: u64 = 4;

    /// One random operation; answers what can be seen of its outcome.
    async fn step(disk: &Disk, rng: &mut fastrand::Rng) -> String {
        let [name, other] = [0; 2].map(|_| NAMES[rng.usize(..NAMES.len())]);
        let (offset, byte) = (rng.u64(..BLOCKS) * BLOCK_BYTES as u64, rng.u8(..3));
        match rng.u8(..9) {
            0 => match disk.open(name, Access::CreateNew).await {
                Ok((file, bytes)) => format!("{bytes} {:?}", disk.close(file).await),
                Err(error) => error.to_string(),
            },
            1 | 2 => match disk.open(name, Access::ReadWrite).await {
                Ok((file, _)) => {
                    let mut buf = AlignedBuf::zeroed(BLOCK_BYTES);
                    buf.fill(byte);
                    let written = disk.write(file, offset, buf, BLOCK_BYTES, false).await.map(drop);
                    format!("{written:?} {:?}", disk.close(file).await)
                }
                Err(error) => error.to_string(),
            },
            3 | 4 => match disk.open(name, Access::Read).await {
                Ok((file, bytes)) => {
                    let read = disk.read(file, offset, AlignedBuf::zeroed(BLOCK_BYTES), BLOCK_BYTES).await;
                    let read = read.map(|buf| buf[..BLOCK_BYTES].to_vec());
                    format!("{bytes} {read:?} {:?}", disk.close(file).await)
                }
                Err(error) => error.to_string(),
            },
            5 => format!("{:?}", disk.rename(name, other).await),
            6 => format!("{:?}", disk.remove(name).await),
            7 => format!("{:?}", disk.link(name, other).await),
            _ => format!("{:?} {:?}", disk.list("").await, disk.list("d").await),
        }
    }

    fn directory(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("pinion-rehearsal-{}-{name}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(path.join("d")).expect("a directory for the test");
        for (byte, name) in [(1, "a"), (2, "d/b")] {
            let content = vec![byte; 2 * BLOCK_BYTES];
            std::fs::OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .open(path.join(name))
                .and_then(|mut file| std::io::Write::write_all(&mut file, &content))
                .expect("a file for the test");
        }
        path
    }

    /// Whatever is done, it answers as the disk itself would, and the disk stays as it was.
    #[test]
    fn a_dry_run_answers_like_the_disk_and_changes_nothing() {
        for seed in 0..40 {
            let (tried, done) = (directory("tried"), directory("done"));
            let outcomes = |driver: &mut dyn Driver| {
                let (disk, mut rng) = (Disk::new(), fastrand::Rng::with_seed(seed));
                let step = |_| block_on(&disk, driver, None, step(&disk, &mut rng));
                (0..60).map(step).collect::<Vec<String>>()
            };
            let rehearsed = outcomes(&mut DryRun::new(&tried).expect("it is there"));
            let real = outcomes(&mut DirectDisk::new(&done).expect("it is there"));
            for (step, (rehearsed, real)) in rehearsed.iter().zip(&real).enumerate() {
                assert!(
                    rehearsed == real,
                    "seed {seed}, step {step}: {rehearsed:.200} instead of {real:.200}"
                );
            }
            for (name, byte) in [("a", 1), ("d/b", 2)] {
                assert_eq!(
                    std::fs::read_to_string(tried.join(name)).expect("it is there").as_bytes(),
                    vec![byte; 2 * BLOCK_BYTES]
                );
            }
            assert!(!tried.join("b").exists() && !tried.join("e").exists());
            let _ = (std::fs::remove_dir_all(&tried), std::fs::remove_dir_all(&done));
        }
    }
}
