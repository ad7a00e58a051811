//! An inode view of the disk image, for a file system to serve. Files and directories have numbers,
//! and names are looked up in their parent directory.
//!
//! The rules for pending changes and syncs are those of the simulated disk. In a power failure, a
//! real process on such a file system therefore loses what the simulator says it may lose.

use std::collections::BTreeSet;

use super::{DirNode, FileNode, Image, Node};
use crate::disk::{Cause, Pattern};

/// What a number stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file of this many bytes, whole blocks.
    File {
        /// Its size in bytes.
        bytes: u64,
    },
    /// A directory.
    Directory,
}

impl Image {
    /// What `node` is; `None` when it is gone.
    #[must_use]
    pub fn kind(&self, node: Node) -> Option<Kind> {
        match self.files.get(&node) {
            Some(file) => Some(Kind::File { bytes: file.seen.bytes }),
            None => self.dirs.contains_key(&node).then_some(Kind::Directory),
        }
    }

    /// What is called `name` in the directory `dir`.
    ///
    /// # Errors
    /// When `dir` is no directory, or there is no such name.
    pub fn child(&self, dir: Node, name: &str) -> Result<Node, Cause> {
        self.directory(dir)?.seen.get(name).copied().ok_or(Cause::NotFound)
    }

    /// The names in the directory `dir`, sorted.
    ///
    /// # Errors
    /// When `dir` is no directory.
    pub fn children(&self, dir: Node) -> Result<impl Iterator<Item = (&str, Node)>, Cause> {
        Ok(self.directory(dir)?.seen.iter().map(|(name, node)| (name.as_str(), *node)))
    }

    /// Makes an empty file.
    ///
    /// # Errors
    /// When the name is taken, or `dir` is no directory.
    pub fn create_in(&mut self, dir: Node, name: &str) -> Result<Node, Cause> {
        self.vacant(dir, name)?;
        let node = self.new_node();
        self.files.insert(node, FileNode::default());
        self.change_names(vec![(dir, name.to_owned(), Some(node))], false);
        Ok(node)
    }

    /// Makes an empty directory.
    ///
    /// # Errors
    /// When the name is taken, or `dir` is no directory.
    pub fn make_dir_in(&mut self, dir: Node, name: &str) -> Result<Node, Cause> {
        self.vacant(dir, name)?;
        let node = self.new_node();
        self.dirs.insert(node, DirNode::default());
        self.change_names(vec![(dir, name.to_owned(), Some(node))], false);
        Ok(node)
    }

    /// Gives the file `node` another name.
    ///
    /// # Errors
    /// When the name is taken, or `dir` is no directory.
    pub fn link_in(&mut self, node: Node, dir: Node, name: &str) -> Result<(), Cause> {
        self.vacant(dir, name)?;
        self.change_names(vec![(dir, name.to_owned(), Some(node))], false);
        Ok(())
    }

    /// Renames what is called `from.1` in `from.0`, in place of what has the new name. A `lost` rename is undone by a crash
    /// whatever was synced.
    ///
    /// # Errors
    /// When there is no such name, or a directory that is not empty would be replaced.
    pub fn rename_in(&mut self, from: (Node, &str), to: (Node, &str), lost: bool) -> Result<(), Cause> {
        let node = self.child(from.0, from.1)?;
        let replaced = self.directory(to.0)?.seen.get(to.1);
        // Two names of one file both stay.
        if replaced != Some(&node) {
            if replaced.is_some_and(|node| self.holds_names(*node)) {
                return Err(Cause::Os(libc::ENOTEMPTY));
            }
            let (old, new) = ((from.0, from.1.to_owned(), None), (to.0, to.1.to_owned(), Some(node)));
            self.change_names(vec![old, new], lost);
        }
        Ok(())
    }

    /// Removes a name: of a file, or of an empty directory.
    ///
    /// # Errors
    /// When there is no such name, or the directory is not empty.
    pub fn unlink_in(&mut self, dir: Node, name: &str) -> Result<(), Cause> {
        if self.holds_names(self.child(dir, name)?) {
            return Err(Cause::Os(libc::ENOTEMPTY));
        }
        self.change_names(vec![(dir, name.to_owned(), None)], false);
        Ok(())
    }

    /// Makes stable what is done so far: the bytes of a file, or the names in a directory.
    pub fn sync(&mut self, node: Node) {
        let until = self.sequence();
        if self.files.contains_key(&node) {
            self.sync_node(node, until);
        } else {
            self.sync_names(node, until);
        }
    }

    /// How many blocks, sizes and names a power failure may undo now.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.files.values().map(|file| file.pending.len()).sum::<usize>() + self.pending_names.len()
    }

    /// The power fails: what is not stable survives by `pattern` and `seed`.
    pub fn lose_power(&mut self, pattern: Pattern, seed: u64) {
        self.crash(pattern, &mut fastrand::Rng::with_seed(seed));
    }

    /// Frees the space of files and directories that have no name left, present or pending, and are not in `open`.
    pub fn reclaim(&mut self, open: &BTreeSet<Node>) {
        self.collect(open);
    }

    fn directory(&self, node: Node) -> Result<&DirNode, Cause> {
        self.dirs.get(&node).ok_or(Cause::Os(libc::ENOTDIR))
    }

    fn vacant(&self, dir: Node, name: &str) -> Result<(), Cause> {
        if self.directory(dir)?.seen.contains_key(name) { Err(Cause::Exists) } else { Ok(()) }
    }

    fn holds_names(&self, node: Node) -> bool {
        self.dirs.get(&node).is_some_and(|dir| !dir.seen.is_empty())
    }
}
