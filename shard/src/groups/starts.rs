//! Keeps the [file of starts](crate::register::starts) up to date, on the catalog's core.

use pinion_wal::disk::twin;
use pinion_wal::task::{Class, Join};

use super::Groups;
use crate::CATALOG_GROUP;
use crate::register::starts::FILE;

/// A write of the file. It returns whether it has failed.
pub(super) type Writing = Option<Join<bool>>;

impl Groups {
    fn keeps_starts(&self) -> bool {
        self.env.layout.core_of(CATALOG_GROUP) == self.env.core
    }

    pub(super) async fn record_start(&mut self) {
        let (peers, cluster) = (&self.env.peers, self.env.layout.cluster);
        let id = peers.has_company().then_some(peers.life);
        if self.keeps_starts()
            && let Err(cause) = peers.register.starts.load(&self.env.disk, cluster, id).await
        {
            self.env.say(format!(
                "cannot update the file {FILE}: {cause}. An older copy of a data directory may go unnoticed: check the disk"
            ));
        }
    }

    /// Writes the file if it has changed. Once in a tick.
    pub(super) fn store_starts(&mut self) {
        if !self.keeps_starts() || self.writing_starts.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let (starts, disk) = (&self.env.peers.register.starts, self.env.disk.clone());
        let has_failed = self.writing_starts.take().and_then(|task| task.take()) == Some(true);
        self.writing_starts =
            starts.take_change(&self.env.peers.members, has_failed && !starts.is_retired()).map(|bytes| {
                self.env
                    .spawner
                    .spawn_join(Class::Raft, async move { twin::replace(&disk, FILE, &bytes).await.is_err() })
            });
    }

    /// Why the process must exit, if its history contradicts that of its cluster.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn retirement(&self) -> Option<String> {
        let starts = &self.env.peers.register.starts;
        let is_due = starts.is_retired() && self.keeps_starts();
        is_due.then(|| starts.retirement()).flatten().filter(|_| self.writing_starts.is_none())
    }
}
