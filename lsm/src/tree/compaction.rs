//! Compactions of a tree: which of them run, and what each does.
//!
//! A compaction claims its tables, and the place of its result, before it first waits, and keeps them to its end: several run
//! at the same time, and none sees another. One runs as soon as there is something to do; another for each time that a level
//! is full once more.

use std::rc::Rc;

use pinion_io::disk::{Cause, DiskError, OpKind};
use pinion_io::task::Class;

use super::jobs::Backoff;
use super::{KeyRange, Tree, TreeShared};
use crate::compact::{DropRules, Pick, Shape, TableShape, pick};
use crate::engine::COMPACTION_SHARES_OF_ONE;
use crate::error::{Poison, ReadError};
use crate::format::{FileNumber, tree_dir};
use crate::ids::Timestamp;
use crate::manifest::{Edit, LEVELS};
use crate::table::{Table, TableInfo};
use crate::version::Version;

/// The extent of the last full compaction that was requested.
#[derive(Clone, Copy, Default)]
pub(super) struct FullCompaction {
    /// Tables with a row at or below this timestamp move down to the last level.
    newest: Timestamp,
    /// Files below this number are rewritten there.
    next_file: u64,
}

impl FullCompaction {
    fn covers(self, level: usize, table: &TableInfo) -> bool {
        let has_old_rows = self.next_file > 0 && level + 1 < LEVELS && table.at_min <= self.newest;
        has_old_rows || table.file.0 < self.next_file
    }
}

impl Tree {
    /// Merges all rows that are in tables now into the last level, and drops every version that may
    /// go. It runs in the background, when no other compaction is due. A restart ends it.
    pub fn compact(&self) {
        let (newest, next_file) = (self.shared.version().at_max(), self.shared.progress.next_number());
        self.shared.full_compaction.set(FullCompaction { newest, next_file });
        self.shared.start_compaction();
    }

    /// Whether a [full compaction](Tree::compact) has work left.
    #[must_use]
    pub fn is_compacting_fully(&self) -> bool {
        let (full, version) = (self.shared.full_compaction.get(), self.shared.version());
        !self.is_idle() && version.tables().any(|(level, table)| full.covers(level, &table.info))
    }

    /// The bytes of the tables that overlap a range, with the values that they keep in blob files.
    #[must_use]
    pub fn table_bytes(&self, range: KeyRange<'_>) -> u64 {
        let version = self.shared.version();
        let overlaps =
            |info: &&TableInfo| !info.ends_before(range.from) && range.to.is_none_or(|to| *info.min < *to);
        let tables = version.tables().map(|(_, table)| &table.info).filter(overlaps);
        tables.map(|info| info.bytes + info.blob_bytes()).sum()
    }
}

/// A compaction under way; dropped when it has ended.
struct Claimed<'a> {
    tree: &'a TreeShared,
    pick: Pick,
}

impl<'a> Claimed<'a> {
    fn new(tree: &'a TreeShared, pick: Pick) -> Self {
        let taken = &tree.engine.compacting_bytes;
        taken.set(taken.get() + pick.bytes);
        tree.engine.member().note_compacting(true);
        tree.claims.borrow_mut().push(pick.clone());
        Self { tree, pick }
    }
}

impl Drop for Claimed<'_> {
    fn drop(&mut self) {
        let taken = &self.tree.engine.compacting_bytes;
        taken.set(taken.get() - self.pick.bytes);
        self.tree.engine.member().note_compacting(taken.get() > 0);
        self.tree.claims.borrow_mut().retain(|claim| claim.inputs != self.pick.inputs);
    }
}

impl TreeShared {
    /// Starts one more compaction, if there is one to do beside those under way.
    pub(super) fn start_compaction(self: &Rc<Self>) {
        // A task that has claimed nothing yet is about to.
        if self.compacting.get() > self.claims.borrow().len() || !self.has_pick() {
            return;
        }
        self.compacting.set(self.compacting.get() + 1);
        let tree = self.clone();
        self.engine.spawner.spawn(Class::Background, async move {
            tree.compact_all().await;
            tree.compacting.set(tree.compacting.get() - 1);
        });
    }

    /// Compacts until there is nothing to do beside the other compactions under way.
    async fn compact_all(self: &Rc<Self>) {
        let mut backoff = Backoff::new();
        while !self.engine.is_poisoned() {
            // All trees of the core take turns.
            let place = self.engine.compactions.enter(self.compaction_shares()).await;
            let compacted = match self.claim().await {
                Ok(None) => break,
                Ok(Some(claimed)) => {
                    self.start_compaction();
                    self.compact(&claimed.pick).await
                }
                Err(error) => Err(error.into()),
            };
            drop(place);
            match compacted {
                Ok(Ok(())) => backoff = Backoff::new(),
                Ok(Err(Poison { .. })) => break,
                // Damage is noted in its table, which is not picked again.
                Err(ReadError::Corruption(_) | ReadError::Unsupported { .. }) => {
                    self.engine.timer.sleep_millis(1).await
                }
                Err(ReadError::Disk(error)) => {
                    self.note_trouble(error);
                    backoff.wait(self).await;
                }
            }
        }
    }

    /// How much a compaction counts among those of the core that run at a time: one for each 256 KiB that the tree has.
    pub(crate) fn compaction_shares(&self) -> usize {
        let bytes: u64 =
            self.version.borrow().tables().map(|(_, table)| table.info.bytes + table.info.blob_bytes()).sum();
        usize::try_from(bytes >> 18).unwrap_or(usize::MAX).clamp(1, COMPACTION_SHARES_OF_ONE)
    }

    /// The next compaction that leaves space for what is in memory now and for the others under way, should none of its rows
    /// go. One that fills the disk takes it from the flushes and the log, and is abandoned in the end.
    async fn claim(&self) -> Result<Option<Claimed<'_>>, DiskError> {
        if !self.has_pick() {
            return Ok(None);
        }
        let engine = &self.engine;
        let free = engine.disk.free_space().await;
        let taken = engine.dirty_bytes() as u64 + engine.compacting_bytes.get();
        let room = free.as_ref().map_or(0, |free| free.saturating_sub(taken));
        let (version, claims) = (self.version(), self.claims.borrow().clone());
        let Some(mut pick) = pick(&self.shape(&version, &claims, room), &engine.options) else {
            // What there is to do waits for space, unless another compaction has done it meanwhile.
            if !self.has_pick() {
                return Ok(None);
            }
            return Err(free.err().unwrap_or_else(|| self.no_space()));
        };
        if !pick.dead && !pick.is_move {
            self.take_values(&version, &mut pick, room)?;
        }
        Ok(Some(Claimed::new(self, pick)))
    }

    pub(super) fn no_space(&self) -> DiskError {
        let (op, cause) = (OpKind::FreeSpace, Cause::NoSpace);
        DiskError { op, path: tree_dir(self.id), offset: None, cause }
    }

    async fn compact(self: &Rc<Self>, pick: &Pick) -> Result<Result<(), Poison>, ReadError> {
        let version = self.version();
        let replaced: Vec<FileNumber> = [&pick.inputs[..], &pick.below].concat();
        let edit = Edit { removed: replaced.clone(), ..Edit::default() };
        let done = |bytes: u64| {
            self.count(|work| {
                work.compactions += 1;
                work.blob_rewrites += u64::from(pick.stale);
                work.compaction_bytes += bytes;
            });
        };
        if pick.dead {
            return Ok(self.install(edit, &replaced, Vec::new(), || done(0)).await);
        }
        if pick.is_move {
            let (_, moved) =
                version.tables().find(|(_, table)| pick.has(table.info.number)).expect("it was just picked");
            let added = vec![(pick.target, moved.info.clone())];
            let tables = vec![(pick.target, moved.clone())];
            return Ok(self.install(Edit { added, ..edit }, &replaced, tables, || done(0)).await);
        }
        let written = match self.merge(pick, &version).await {
            Err(ReadError::Disk(error)) => return Ok(Err(self.retried_or_final(error)?)),
            merged => merged?,
        };
        let (bytes, edit) = (written.bytes(), Edit { removed: edit.removed, ..written.edit(pick.target) });
        let tables = self.open_tables(&version, written, pick.target).await;
        Ok(self.install(edit, &replaced, tables, || done(bytes)).await)
    }

    /// Starts what the safe point allows now, and did not at `before`: the removal of dead tables, and of what tombstones and newer versions hide.
    pub(super) fn follow_drop_rules(self: &Rc<Self>, before: &DropRules) {
        let rules = self.drop_rules();
        let is_due = |info: &TableInfo| {
            let is_passed = |from: Timestamp, to: Timestamp| from < info.at_max && info.at_max <= to;
            rules.is_dead(info)
                || info.shadowed + info.tombstones > 0 && is_passed(before.safe_point, rules.safe_point)
                || info.tombstones > 0 && is_passed(before.tombstone_horizon, rules.tombstone_horizon)
        };
        if self.version.borrow().tables().any(|(_, table)| is_due(&table.info)) {
            self.start_compaction();
        }
        self.layers.borrow().active.follow_rules(rules);
    }

    pub(super) fn drop_rules(&self) -> DropRules {
        let (owners, pins) = (self.safe_point.get(), self.pins.borrow());
        let mut readers: Vec<Timestamp> = pins.iter().copied().filter(|pin| *pin < owners).collect();
        for at in self.snapshots.borrow().below(owners) {
            if let Err(place) = readers.binary_search(&at) {
                readers.insert(place, at);
            }
        }
        let safe_point = readers.first().copied().unwrap_or(owners);
        readers.extend((safe_point < owners).then_some(owners));
        let tombstone_horizon = self.tombstone_horizon.get().min(safe_point);
        DropRules { safe_point, tombstone_horizon, drop_below: self.drop_below.borrow().clone(), readers }
    }

    /// Whether there is something to compact, be there room for it or not.
    fn has_pick(&self) -> bool {
        let (version, claims) = (self.version.borrow(), self.claims.borrow());
        pick(&self.shape(&version, &claims, u64::MAX), &self.engine.options).is_some()
    }

    fn shape<'a>(&self, version: &'a Version, claims: &'a [Pick], room: u64) -> Shape<'a> {
        let (rules, stale) = (self.drop_rules(), self.stale(version, room));
        let shape = |level: usize, table: &'a Rc<Table>| {
            let info = &table.info;
            TableShape {
                number: info.number,
                bytes: info.bytes,
                blob_bytes: info.blob_bytes(),
                rows: info.rows,
                tombstones: if info.at_max <= rules.safe_point { info.tombstones } else { 0 },
                keeps_tombstones: info.at_max > rules.tombstone_horizon,
                shadowed: if info.at_max <= rules.safe_point { info.shadowed } else { 0 },
                min: &info.min,
                max: &info.max,
                open: info.part.as_ref().is_some_and(|part| part.open),
                damaged: table.is_damaged(),
                dead: rules.is_dead(info),
                stale: stale.contains(&info.number),
                requested: self.full_compaction.get().covers(level, info) || self.has_old_key(level, table),
            }
        };
        let levels = version.levels.iter().enumerate();
        let levels =
            levels.map(|(level, tables)| tables.iter().map(|table| shape(level, table)).collect()).collect();
        Shape {
            levels,
            claims,
            room,
            level1_bytes: self.flushed_bytes.get().level1_bytes(&self.engine.options),
        }
    }
}
