//! Rewrites the files of a tree whose key is not the current one. Plaintext counts as a key.
//!
//! | file | is rewritten by |
//! |---|---|
//! | table | the steps of a full compaction, which run when no other compaction is due |
//! | blob file | the compactions that empty [stale](crate::blob::garbage) files |
//! | manifest | a rollover, with the next edit or with an empty one |
//!
//! Nothing about this work is stored, so it resumes after a restart and covers ingested files too.

use std::rc::Rc;

use pinion_io::task::Class;

use super::TreeShared;
use crate::manifest::{Edit, Manifest};
use crate::table::Table;

impl TreeShared {
    /// Whether a table has to move down or be rewritten. Stale blob files are emptied only below level 0.
    pub(super) fn has_old_key(&self, level: usize, table: &Table) -> bool {
        let current = self.engine.keys.current();
        table.info.key.id() != current
            || level == 0 && table.blobs.iter().any(|file| file.info.key.id() != current)
    }

    /// A tree that supersedes a damaged one has no manifest yet, and must not get one this way.
    fn is_manifest_due(&self) -> bool {
        self.manifest.borrow().as_ref().is_some_and(Manifest::has_old_key)
    }

    pub(super) fn start_manifest_rekey(self: &Rc<Self>) {
        if !self.is_manifest_due() || self.rekeying.replace(true) {
            return;
        }
        let tree = self.clone();
        self.engine.spawner.spawn(Class::Background, async move {
            // Thousands of trees must not do this at the same time.
            let _place = tree.engine.compactions.enter(1).await;
            let _inside = tree.editing.enter().await;
            tree.rekeying.set(false);
            if tree.is_manifest_due() {
                // The engine reports a failure as its poison.
                let _ = tree.put_in_force(Edit::default(), &[], Vec::new(), || ()).await;
            }
        });
    }
}
