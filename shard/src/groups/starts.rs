//! Stores what reveals a member that has lost acknowledged entries: the [file of starts](crate::cluster_view::starts),
//! and the commit index of each group. No request waits for either.

use pinion_io::Mono;
use pinion_io::disk::dual_copy;
use pinion_io::task::{Class, Join};
use pinion_state::{CATALOG_GROUP, CLOCK_GROUP};

use super::Groups;
use crate::cluster_view::starts::FILE;

/// The progress of peers is stored at most once in this many milliseconds.
const PROGRESS_MS: u64 = 5_000;

/// The writes of the file, on the catalog's core.
#[derive(Default)]
pub(super) struct Writer {
    /// The write in flight. It returns whether it has failed.
    task: Option<Join<bool>>,
    /// From then on, the progress of peers is worth a write.
    progress_due: Mono,
}

impl Groups {
    fn keeps_starts(&self) -> bool {
        self.env.layout.core_of(CATALOG_GROUP) == self.env.core
    }

    pub(super) async fn record_start(&mut self) {
        let (peers, cluster) = (&self.env.peers, self.env.layout.cluster);
        let id = peers.has_company().then_some(peers.life);
        if self.keeps_starts()
            && let Err(cause) = peers.cluster_view.starts.load(&self.env.disk, cluster, id).await
        {
            self.env.say(format!(
                "cannot update the file {FILE}: {cause}. An older copy of a data directory may go unnoticed: check the disk"
            ));
        }
    }

    /// Publishes the progress of this core's log, and writes the file if it has changed. Once in a tick.
    #[inline(never)]
    pub(super) fn store_starts(&mut self) {
        let (peers, now) = (&self.env.peers, self.env.now.mono);
        let starts = &peers.cluster_view.starts;
        starts.note_stable(self.env.core, self.env.wal.stable_blocks());
        if !self.keeps_starts() || self.starts_writer.task.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let Writer { task, progress_due } = &mut self.starts_writer;
        let has_failed = task.take().and_then(|task| task.take());
        if has_failed == Some(false) {
            starts.note_stored();
        }
        if peers.has_company() {
            starts.ensure_start(peers.life);
        }
        let retries = has_failed == Some(true) && !starts.is_retired();
        if let Some(bytes) = starts.take_change(&peers.members, retries, now >= *progress_due) {
            let disk = self.env.disk.clone();
            let write = async move { dual_copy::replace(&disk, FILE, &bytes).await.is_err() };
            *task = Some(self.env.spawner.spawn_join(Class::Raft, write));
            *progress_due = now.plus_millis(PROGRESS_MS);
        }
    }

    /// Logs the commit index of the groups whose writes have paused. Once in a tick.
    ///
    /// Each entry carries the commit index, so only the last entries before a pause lack one. After a crash, the
    /// replica would take them for uncommitted, and let a leader that has lost them replace them.
    pub(super) fn store_commits(&mut self) {
        if self.env.wal.writable().is_err() {
            return;
        }
        for at in self.env.active_groups.awake.iter() {
            let (group, is_asleep) = (&self.members[at].group, self.members[at].sleep.is_asleep());
            // The timestamp group has no user data, and would keep the log of an idle node busy.
            if group.id != CLOCK_GROUP && group.state.is_running() && (is_asleep || group.node.has_paused()) {
                self.env.wal.append_commit(group.id, group.node.committed().min(group.node.stable()));
            }
        }
    }

    /// Why the process must exit, if its history contradicts that of its cluster.
    #[inline]
    #[must_use]
    pub fn retirement(&self) -> Option<String> {
        let starts = &self.env.peers.cluster_view.starts;
        let is_due = starts.is_retired() && self.keeps_starts();
        is_due.then(|| starts.retirement()).flatten().filter(|_| self.starts_writer.task.is_none())
    }
}
