//! Background work of a tree: flush, and the edit that installs its result and that of a compaction.
//!
//! A job writes new files and syncs them and their names before the edit that names them. The edit
//! is durable before the tree acts on it. Only then are the replaced tables and the log up to the
//! flush point obsolete. A job that fails before its edit is discarded and run again. A failed edit
//! poisons the engine, unless the cause was a full disk or too many open files.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use pinion_io::disk::{DiskError, OpKind};
use pinion_io::task::Class;

use super::author::Author;
use super::excise::Excision;
use super::output::Output;
use super::written::Written;
use super::{Sealed, TreeShared};
use crate::backlog::Backlog;
use crate::cell::Stored;
use crate::compact::Cuts;
use crate::error::Poison;
use crate::format::{FileNumber, tree_dir};
use crate::manifest::{CreateError, Edit, Manifest, remove_unfinished};
use crate::pool::{BATCH_BYTES, DirtyRows};
use crate::table::Table;
use crate::version::Version;

/// The first and the longest pause before a retry, in milliseconds.
const RETRY_MILLIS_MIN: u64 = 10;
const RETRY_MILLIS_MAX: u64 = 2_000;

/// Pauses that double.
pub(super) struct Backoff(u64);

impl Backoff {
    pub const fn new() -> Self {
        Self(RETRY_MILLIS_MIN)
    }

    pub async fn wait(&mut self, tree: &TreeShared) {
        tree.engine.timer.sleep_millis(self.0).await;
        self.0 = (self.0 * 2).min(RETRY_MILLIS_MAX);
    }
}

impl TreeShared {
    /// Starts what background work there is, unless it runs already.
    pub(crate) fn start_jobs(self: &Rc<Self>) {
        let spawner = &self.engine.spawner;
        if !self.layers.borrow().sealed.is_empty() && !self.flushing.replace(true) {
            let tree = self.clone();
            spawner.spawn(Class::Flush, async move { tree.flush_all().await });
        }
        self.progress.level0_runs.store(self.version.borrow().level0_runs(), Ordering::Relaxed);
        let (engine, backlog) = (&self.engine, self.progress.backlog(&self.engine.options));
        *self.behind.borrow_mut() =
            (backlog > Backlog::NONE).then(|| (engine.behind.clone(), engine.backlogs.count(backlog)));
        self.start_compaction();
        self.start_manifest_rekey();
        self.start_loading();
    }

    /// Flushes sealed epochs, oldest first, until there is none.
    async fn flush_all(self: Rc<Self>) {
        let mut backoff = Backoff::new();
        while !self.engine.is_poisoned() {
            let Some(sealed) = self.layers.borrow().sealed.back().cloned() else { break };
            match self.flush(sealed).await {
                Ok(Ok(())) => backoff = Backoff::new(),
                Ok(Err(Poison { .. })) => break,
                Err(error) => self.pause_flush(error, &mut backoff).await,
            }
            // An owner that replays its log gives no ticks.
            while self.engine.budget.shrink() {
                self.engine.spawner.pace().await;
            }
        }
        self.flushing.set(false);
    }

    async fn flush(self: &Rc<Self>, sealed: Sealed) -> Result<Result<(), Poison>, DiskError> {
        let written = match self.write_flush(&sealed).await {
            Ok(written) => written,
            Err(error) => return self.retried_or_final(error).map(Err),
        };
        let (bytes, Sealed { pool, frozen, flush_point, excised }) = (written.bytes(), sealed);
        let mut recorded = flush_point.clone();
        if pinion_io::planted::is("replay-from-wrong-index") {
            recorded.index.0 = recorded.index.0.saturating_sub(1).max(self.flushed.borrow().index.0);
        }
        let edit = Edit { flush_point: Some(recorded), ..written.edit(0) };
        let tables = self.open_tables(&self.version(), written, 0).await;
        let installed = self.install_flush(edit, tables, excised.as_deref(), || {
            self.layers.borrow_mut().sealed.pop_back();
            pool.note_flush(frozen.epoch);
            *self.flushed.borrow_mut() = flush_point;
            if bytes > 0 {
                let mut usual = self.flushed_bytes.get();
                usual.follow(bytes);
                self.flushed_bytes.set(usual);
            }
            self.count(|work| {
                work.flushes += 1;
                work.flush_bytes += bytes;
            });
        });
        Ok(installed.await)
    }

    async fn write_flush(&self, sealed: &Sealed) -> Result<Written, DiskError> {
        // A flush holds several copies of a long row, outside the budget.
        let _place = match sealed.frozen.longest_cell_bytes {
            ..=BATCH_BYTES => None,
            bytes => Some(self.engine.flushing.enter(bytes).await),
        };
        let cuts = Cuts::new(self.engine.options.table_bytes, self.version.borrow().ends_below(0));
        let author = Author { engine: &self.engine, progress: &self.progress, is_flush: true };
        let mut output = Output::new(author, false, cuts, self.guards.borrow().iter().cloned().collect());
        let result = self.write_epoch(sealed, &mut output).await;
        output.conclude(result).await?.named(&self.engine.disk, self.id).await
    }

    async fn write_epoch(&self, sealed: &Sealed, output: &mut Output<'_>) -> Result<(), DiskError> {
        let rules = self.drop_rules();
        let excised = sealed.excised.as_ref().filter(|_| !pinion_io::planted::is("excised-rows-flushed"));
        let mut rows = DirtyRows::new(&sealed.pool, sealed.frozen.epoch, &rules);
        while rows.advance() {
            for (key, at, cell) in rows.batch() {
                if excised.is_none_or(|excision| !excision.covers(key)) {
                    output.add(key, at, Stored::Here(cell)).await?;
                    self.engine.spawner.pace().await;
                }
            }
            self.engine.spawner.pace().await;
        }
        output.finish().await
    }

    /// What follows from an error of an output. Its files are written again under other names; but a directory that could
    /// not be synced may have lost names for good, and a later sync of it would succeed: that is final.
    pub(super) fn retried_or_final(&self, error: DiskError) -> Result<Poison, DiskError> {
        let is_final = error.op == OpKind::SyncDir && !error.is_out_of_files();
        if is_final { Ok(self.engine.poison(self.id, error)) } else { Err(error) }
    }

    /// Makes `edit` durable, then replaces the tables it removes by `added` and runs `then`; or does nothing, if an excision
    /// has replaced one of them meanwhile, or put others where they were not.
    pub(super) async fn install(
        self: &Rc<Self>,
        edit: Edit,
        removed: &[FileNumber],
        added: Vec<(usize, Rc<Table>)>,
        then: impl FnOnce(),
    ) -> Result<(), Poison> {
        let _inside = self.editing.enter().await;
        let version = self.version.borrow().clone();
        let is_gone = |number| !self.state.borrow().tables.contains_key(number);
        if removed.iter().any(is_gone) || version.is_in_the_way(removed, &added) {
            version.retire_others(added.iter().map(|(_, table)| table));
            return Ok(());
        }
        self.put_in_force(edit, removed, added, then).await
    }

    /// Like `install`, for the output of a flush. It also removes the keys that were excised at the
    /// flush point from the tables.
    async fn install_flush(
        self: &Rc<Self>,
        mut edit: Edit,
        mut added: Vec<(usize, Rc<Table>)>,
        excised: Option<&Excision>,
        then: impl FnOnce(),
    ) -> Result<(), Poison> {
        let _inside = self.editing.enter().await;
        if let Some(excision) = excised {
            let (removed, parts) = self.cut(excision);
            edit.removed = removed;
            edit.added.extend(parts.iter().map(|(level, table)| (*level, table.info.clone())));
            edit.blobs.extend(excision.instead.blob_files().values().map(|file| file.info.clone()));
            added.extend(parts);
        }
        let removed = edit.removed.clone();
        self.put_in_force(edit, &removed, added, then).await
    }

    /// The rest of both, while nobody else writes an edit.
    pub(super) async fn put_in_force(
        self: &Rc<Self>,
        edit: Edit,
        removed: &[FileNumber],
        added: Vec<(usize, Rc<Table>)>,
        then: impl FnOnce(),
    ) -> Result<(), Poison> {
        self.record(&edit).await?;
        let old = self.version.borrow().clone();
        let kept = old.tables().filter(|(_, table)| !removed.contains(&table.info.number));
        let new = Version::new(kept.map(|(level, table)| (level, table.clone())).chain(added));
        new.retire_others(old.tables().map(|(_, table)| table));
        *self.version.borrow_mut() = Rc::new(new);
        then();
        *self.trouble.borrow_mut() = None;
        // Nobody may ask for a while: the time without room ends here.
        self.has_room();
        self.start_jobs();
        Ok(())
    }

    /// Appends `edit` to the manifest, or to a new one; waits while the disk is full or no more files can be open.
    async fn record(&self, edit: &Edit) -> Result<(), Poison> {
        let mut next = self.state.borrow().clone();
        next.next_number = self.progress.next_number();
        let mut edit = edit.clone();
        edit.next_number = Some(FileNumber(next.next_number));
        next.apply(self.id, &edit).expect("an edit of our own fits our state");
        let mut backoff = Backoff::new();
        loop {
            if let Some(poison) = self.engine.poisoned() {
                return Err(poison);
            }
            let mut manifest = self.manifest.borrow_mut().take();
            let bytes_max = self.engine.options.manifest_bytes_max;
            let result = if let Some(manifest) =
                manifest.as_mut().filter(|it| !it.must_roll_over(bytes_max) && !it.has_old_key())
            {
                manifest.append(&edit).await
            } else {
                let number = self.progress.take_number();
                next.next_number = self.progress.next_number();
                match Manifest::create(&self.engine.disk, self.id, number, &next).await {
                    Ok(new) => {
                        match manifest.replace(new) {
                            Some(former) => former.remove().await,
                            None => self.remove_superseded().await,
                        }
                        self.count(|work| work.rollovers += 1);
                        Ok(())
                    }
                    Err(CreateError::Before(error)) if error.is_full() || error.is_out_of_files() => {
                        remove_unfinished(&self.engine.disk, self.id, number).await;
                        Err(error)
                    }
                    Err(error) => return Err(self.engine.poison(self.id, error.into_disk())),
                }
            };
            *self.manifest.borrow_mut() = manifest;
            match result {
                Ok(()) => break,
                // Whichever job waits here, no flush is installed before it.
                Err(error) if error.is_full() || error.is_out_of_files() => {
                    self.pause_flush(error, &mut backoff).await;
                }
                Err(error) => return Err(self.engine.poison(self.id, error)),
            }
        }
        *self.state.borrow_mut() = next;
        Ok(())
    }

    /// What cannot be removed is a leftover to the next opening.
    async fn remove_superseded(&self) {
        for name in self.superseded.take() {
            drop(self.engine.disk.remove(&format!("{}/{name}", tree_dir(self.id))).await);
        }
    }

    pub(super) fn note_trouble(&self, error: DiskError) {
        self.count(|work| work.abandoned += 1);
        *self.trouble.borrow_mut() = Some(error);
    }

    async fn pause_flush(&self, error: DiskError, backoff: &mut Backoff) {
        self.note_trouble(error.clone());
        self.engine.pauses.borrow_mut().insert(self.id, error);
        backoff.wait(self).await;
        self.engine.pauses.borrow_mut().remove(&self.id);
    }

    pub(super) fn count(&self, change: impl FnOnce(&mut crate::metrics::Work)) {
        let mut work = self.work.get();
        change(&mut work);
        self.work.set(work);
    }
}
