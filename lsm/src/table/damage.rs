//! What was found damaged in a table, and what is lost with it.

use std::cell::RefCell;
use std::fmt;

use super::{Meta, Table};
use crate::error::{Corruption, Flaw, ReadError};
use crate::ids::TreeId;
use crate::metrics::Reads;

/// Places of one table that are remembered; what else is damaged in it counts with them.
const PLACES_MAX: usize = 64;

/// A damaged place in a table or blob file. Reads of the rows that stood there are refused, and of ranges that begin between
/// its bounds; the others are served. No compaction takes the table, or values of the blob file. Of one file 64 places are remembered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The tree of the table.
    pub tree: TreeId,
    /// The file, relative to the data directory.
    pub file: String,
    /// Where in it, in bytes.
    pub offset: u64,
    /// What was found there.
    pub cause: ReadError,
    /// Bytes of the file that are of no use.
    pub bytes: u64,
    /// The lost rows have keys from the first of these to the second; `None`: no row is lost.
    pub keys: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; ", self.cause)?;
        match &self.keys {
            None => f.write_str("no row is lost"),
            Some(_) => write!(
                f,
                "until the file is restored, rows in {} bytes of it cannot be read: all others are served, and no compaction \
                 takes {}",
                self.bytes,
                if self.file.ends_with(".blobs") { "values from it" } else { "the table" }
            ),
        }
    }
}

impl Damage {
    /// Whether the bytes are what was once written: reading them again does not help.
    const fn is_written(&self) -> bool {
        match &self.cause {
            ReadError::Disk(_) => false,
            ReadError::Corruption(Corruption { what, .. }) => {
                !matches!(what, Flaw::Checksum | Flaw::Length | Flaw::Magic | Flaw::Identity)
            }
            ReadError::Unsupported { .. } => true,
        }
    }
}

/// The damaged places of a table that are known.
#[derive(Default)]
pub(crate) struct Quarantine(RefCell<Vec<Damage>>);

impl Quarantine {
    /// Whether rows are lost.
    pub fn holds(&self) -> bool {
        self.0.borrow().iter().any(|damage| damage.keys.is_some())
    }

    /// The places.
    pub fn places(&self) -> Vec<Damage> {
        self.0.borrow().clone()
    }

    /// Remembers a place, and tells of it if it is new.
    pub fn note(&self, damage: Damage, reads: &Reads) {
        if self.add(&damage) {
            reads.found(damage);
        }
    }

    /// The bytes of the whole file are what was written: what else was found was a fault of reading them.
    pub fn acquit(&self) {
        self.0.borrow_mut().retain(Damage::is_written);
    }

    /// Adds a place; answers whether it was not known.
    fn add(&self, damage: &Damage) -> bool {
        let mut places = self.0.borrow_mut();
        let is_new = places.len() < PLACES_MAX && !places.iter().any(|known| known.offset == damage.offset);
        if is_new {
            places.push(damage.clone());
        }
        is_new
    }
}

impl Table {
    /// Whether rows of it are lost: compactions leave it alone.
    pub fn is_damaged(&self) -> bool {
        self.file.quarantine.holds()
    }

    /// Its damaged places.
    pub fn damages(&self) -> Vec<Damage> {
        self.file.quarantine.places()
    }

    /// Remembers a damaged place, and tells of it if it is new.
    pub(super) fn note(&self, damage: Damage) {
        self.file.quarantine.note(damage, &self.file.reads);
    }

    /// The bytes of the whole file are what was written.
    pub(super) fn acquit(&self) {
        self.file.quarantine.acquit();
    }

    /// Passes `result` on, and notes the place at `offset` if its bytes are damaged. A disk that fails may answer the next time.
    pub(super) fn noting<T>(&self, offset: u64, result: Result<T, ReadError>) -> Result<T, ReadError> {
        if let Err(cause @ (ReadError::Corruption(_) | ReadError::Unsupported { .. })) = &result {
            self.note(self.damage(None, offset, cause.clone()));
        }
        result
    }

    /// Damage of the data block at `offset`; of the whole partition if no data block stands there or neither `meta` nor anybody else
    /// has its index; of everything if there is no partition.
    pub(super) fn damage(&self, meta: Option<&Meta>, offset: u64, cause: ReadError) -> Damage {
        let partition = self.file.directory.get().and_then(|directory| directory.at(offset));
        let used = partition.and_then(|partition| partition.used_meta.borrow().upgrade());
        let block = meta.or(used.as_deref()).and_then(|meta| Some((meta, meta.index.block_at(offset)?)));
        let (bytes, keys) = match (partition.map(|partition| &partition.extent), block) {
            (Some(extent), Some((meta, block))) => {
                let (first, last) = meta.index.keys(block);
                (meta.index.handle(block).bytes.into(), (first.unwrap_or(&extent.min), last))
            }
            (Some(extent), None) => (extent.end() - extent.start, (&*extent.min, &*extent.max)),
            (None, _) => (self.info.bytes, self.info.file_keys()),
        };
        let keys = Some((keys.0.to_vec(), keys.1.to_vec()));
        Damage { tree: self.file.tree, file: self.path().to_owned(), offset, cause, bytes, keys }
    }
}
