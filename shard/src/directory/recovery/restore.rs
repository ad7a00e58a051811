//! Builds the data directory of a new single-node cluster from the rows of a backup.
//!
//! The rows arrive in numbered *chunks*, and later ones replace earlier ones. A tree is flushed only
//! between chunks, with the number of the last one as its log position. An interrupted restore
//! therefore goes on like the replay of a log.
//!
//! | invariant | reason |
//! |---|---|
//! | the file `NODE` is written last | no server opens a part of a backup |
//! | timestamps and time begin above those of the backup (T3) | generations of collections must not repeat |
//! | each group lists the databases of its rows | a split would leave rows behind |

use pinion_io::disk::{Disk, Driver};
use pinion_lsm::{Cell, FlushPoint, Timestamp, Tree, TreeId};
use pinion_state::layout::{self, Bootstrap, Wanted};
use pinion_state::members::{Level, Members};
use pinion_state::snapshot::{Change, Cut, locate};
use pinion_state::{CLOCK_GROUP, Configuration, CoreId, Layout, State};
use pinion_wal::{GroupId, LogId, LogIndex, Term, Wal};

use super::rewrite::{flushed, restart_log};
use super::{Directory, Options, RecoveryError, Workspace};
use crate::cluster_view::starts::mark_restored;
use crate::directory::replay::fresh;

const TERM: Term = Term(1);

/// A restore in progress.
pub struct Restore<'a> {
    directory: Directory<'a>,
    workspace: Workspace,
    layout: Layout,
    /// All groups, by rising id.
    groups: Vec<Group>,
    /// The number of the last chunk that was added.
    chunk: LogIndex,
    level: Level,
}

struct Group {
    id: GroupId,
    tree: Tree,
    state: State,
    /// The last chunk that its tables had when they were opened.
    stored: LogIndex,
}

impl<'a> Restore<'a> {
    /// Begins a restore, or resumes one that had the same backup and the same number of groups.
    ///
    /// # Errors
    /// When the disk fails.
    ///
    /// # Panics
    /// When the number of groups is outside its limits.
    pub fn open(
        driver: &'a mut dyn Driver,
        options: &'a Options,
        bootstrap: Bootstrap,
        groups: u32,
    ) -> Result<Self, RecoveryError> {
        // The first start spreads the groups over the cores that it has.
        let layout = Layout::found(&Wanted { cores: 1, groups: Some(groups), bootstrap });
        let mut directory = Directory { disk: Disk::new().with_keys(options.keys.clone()), driver, options };
        let (mut workspace, mut groups) = (directory.workspace(), Vec::new());
        for id in layout.groups_on(CoreId(0)) {
            let Workspace { engine, tasks, .. } = &mut workspace;
            let opened = async {
                engine.open_tree(TreeId(id.0)).await.map_err(|error| RecoveryError::Tables(id, error))
            };
            let (tree, flush_point) = directory.run(Some(tasks), opened)?;
            let state = State::decode(&flush_point.state).map_err(|error| RecoveryError::State(id, error))?;
            tree.set_safe_point(Timestamp::MAX);
            tree.set_guards(pinion_state::apply::keyspace_guards().iter().map(|guard| &guard[..]));
            groups.push(Group { id, tree, state, stored: flush_point.index });
        }
        let chunk = groups.iter().map(|group| group.stored).min().unwrap_or_default();
        Ok(Self { directory, workspace, layout, groups, chunk, level: Level::RELEASE_0_2 })
    }

    /// Raises the feature level of the new directory to that of the backup, so that no older release opens it.
    pub fn require_level(&mut self, level: Level) {
        self.level = self.level.max(level);
    }

    /// The number of chunks that have been added, also before an interruption.
    #[must_use]
    pub const fn chunks(&self) -> u64 {
        self.chunk.0
    }

    /// Adds the next chunk.
    ///
    /// # Errors
    /// When the disk fails or is full.
    ///
    /// # Panics
    /// If [`locate`] does not accept a row key.
    pub fn add<'r>(&mut self, rows: impl IntoIterator<Item = Change<'r>>) -> Result<(), RecoveryError> {
        self.chunk = self.chunk.next();
        for (row, cell) in rows {
            let (database, slot) = locate(row).expect("the caller has checked it");
            let owner = self.layout.group_of(slot).id;
            let at = self.groups.partition_point(|group| group.id < owner);
            let group = &mut self.groups[at];
            if group.stored < self.chunk {
                group.state.tenure.databases.extend((database != 0).then_some(database));
                let cell = cell.map_or(Cell::Tombstone, Cell::Inline);
                group.tree.put(row, Tree::hash(row), Timestamp(self.chunk.0), cell);
            }
        }
        if self.workspace.engine.dirty_bytes() >= self.directory.options.rows.dirty_bytes_seal {
            self.flush(self.chunk)?;
        }
        Ok(())
    }

    fn flush(&mut self, index: LogIndex) -> Result<(), RecoveryError> {
        let (disk, Workspace { engine, tasks, .. }) = (self.directory.disk.clone(), &mut self.workspace);
        for group in self.groups.iter().filter(|group| group.stored <= index) {
            group.tree.seal(FlushPoint { index, term: TERM, state: group.state.encode() });
            self.directory.run(Some(tasks), flushed(&disk, engine, group.id, &group.tree))?;
        }
        Ok(())
    }

    /// Completes the directory, after all `chunks` of the backup have been added. `cut` is its snapshot.
    ///
    /// # Errors
    /// When the disk fails or is full.
    pub fn finish(mut self, chunks: u64, cut: Cut) -> Result<(), RecoveryError> {
        assert!(self.chunk.0 >= chunks, "only {} of {chunks} chunks were added", self.chunk);
        let (own, index) = ([self.layout.replica()], LogIndex(chunks + 1));
        let Cut { at, time_ms, time_shift_ms } = cut;
        let members = Members {
            version: 1,
            replicas: own.into(),
            level: self.level,
            time_shift_ms,
            readers: Vec::new(),
        };
        for Group { id, state, .. } in &mut self.groups {
            state.configuration =
                Some(Configuration { index, members: members.clone(), ..Configuration::founded(&own) });
            (state.copied, state.last, state.safe_point, state.time_ms) = (true, at, at, time_ms);
            if *id == CLOCK_GROUP {
                (state.ceiling, state.ceiling_time_ms) = (at.plus(1), time_ms);
            }
        }
        self.flush(index)?;
        let (disk, log, options) =
            (self.directory.disk.clone(), LogId(0), self.directory.options.wal.clone());
        self.directory.run(None, async {
            let opened = Wal::open(&disk, log, options).await;
            let (mut wal, mut recovered) = opened.map_err(|error| RecoveryError::Log(log, error))?;
            for group in &self.groups {
                let home = recovered.groups.remove(&group.id).unwrap_or_else(fresh).home_epoch;
                restart_log(&mut wal, group.id, home, &group.tree.flushed());
                wal.settle_and_mark().await.map_err(|error| RecoveryError::Log(log, error.into()))?;
            }
            wal.close().await?;
            mark_restored(&disk, self.layout.cluster).await?;
            layout::store(&disk, &self.layout).await.map_err(RecoveryError::from)
        })
    }
}
