//! Remembers numbers that reads have computed from the value of a key.

use std::cell::RefCell;

use pinion_lsm::{Timestamp, Tree};

use super::{Done, Need, Tx};
use crate::{Key, RowKind};

/// A group remembers this many numbers, in 6 KiB.
const SLOTS: usize = 256;

/// The hash of a metadata row, and the timestamp of one of its versions. Every change of a value writes that row.
pub(crate) type VersionName = (u64, Timestamp);

/// A direct-mapped cache.
#[derive(Debug, Default)]
pub(crate) struct Memo(RefCell<Vec<(VersionName, i64)>>);

impl Memo {
    pub fn get(&self, version: VersionName) -> Option<i64> {
        self.0.borrow().get(version.0 as usize % SLOTS).filter(|slot| slot.0 == version).map(|slot| slot.1)
    }

    pub fn insert(&self, version: VersionName, number: i64) {
        let mut slots = self.0.borrow_mut();
        slots.resize(SLOTS, Default::default());
        slots[version.0 as usize % SLOTS] = (version, number);
    }
}

impl Tx {
    /// Names the value of a key that exists. A logged program and a session get no name: they may have written the key,
    /// and the work of a logged one must not depend on a cache.
    pub async fn version_name(&mut self, key: Key<'_>) -> Done<Option<VersionName>> {
        if self.context.is_logged || self.is_session() {
            return Ok(None);
        }
        let found = self.find(key, Need::Head).await?;
        let hash = Tree::hash(&key.row(self.keyspace(), RowKind::Metadata));
        Ok(found.live()?.and(found.written_at()).map(|at| (hash, at)))
    }
}
