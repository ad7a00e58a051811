//! What a stopped node has of one group: its tables, and the log entries that continue them.

use pinion_lsm::{Engine, FlushPoint, OpenError, ReadError, Tree, TreeId};
use pinion_state::{Configuration, ReplicaId, State, batches};
use pinion_wal::{Entry, GroupId, RecoveredGroup};
use raft::eraftpb::EntryType;

use super::{GroupPlan, Holding, Options, RecoveryError};
use crate::directory::vacant::is_vacated;

/// The usable parts of a replica.
pub(super) struct Replica<'l> {
    /// `None` if the tables cannot be opened, or must not be used. The flush point is then that of
    /// an empty tree.
    pub tree: Option<Tree>,
    pub flush_point: FlushPoint,
    pub state: State,
    /// The entries after the flush point, committed or not.
    pub tail: &'l [Entry],
    log: Option<&'l RecoveredGroup>,
    /// Whether the log contains the flush point.
    is_continued: bool,
    is_emptied: bool,
}

impl<'l> Replica<'l> {
    /// Opens the tables of a group, unless the operator wants it empty.
    pub async fn open(
        engine: &Engine,
        group: GroupId,
        log: Option<&'l RecoveredGroup>,
        options: &Options,
    ) -> Result<Self, RecoveryError> {
        let is_emptied = options.emptied.contains(&group);
        let tables = if is_emptied { None } else { open_tables(engine, group).await? };
        let (tree, flush_point, state) = tables
            .map_or_else(Default::default, |(tree, flush_point, state)| (Some(tree), flush_point, state));
        let tail = log.and_then(|log| entries_after(log, &flush_point));
        // A hollow tree has a flush point, but none of the rows before it.
        let usable = tail.filter(|_| !state.hollow && !is_emptied).unwrap_or_default();
        Ok(Self { tree, flush_point, state, tail: usable, log, is_continued: tail.is_some(), is_emptied })
    }

    /// The last configuration, unless the group still has its first one.
    pub fn configuration(&self) -> Option<Configuration> {
        let changes = self.tail.iter().rev().filter(|entry| entry.kind != EntryType::EntryNormal as u8);
        let mut logged = changes.filter_map(|entry| Configuration::decode(&entry.data));
        logged.next().or_else(|| self.state.configuration.clone())
    }

    /// The oracle's time of the newest batch.
    pub fn newest_ms(&self) -> u64 {
        let entries = self.tail.iter().rev().filter(|entry| entry.kind == EntryType::EntryNormal as u8);
        let mut newest = entries.filter_map(|entry| batches(&entry.data).map_while(Result::ok).last());
        newest.next().map_or(self.state.time_ms, |batch| batch.header.stamp.time_ms)
    }

    /// Whether the log is missing, has lost records, or does not continue the tables.
    fn is_log_damaged(&self) -> bool {
        // Copied tables may be ahead of the log, but never behind its start.
        let is_outdated =
            |log: &RecoveredGroup| self.state.copied && log.first <= self.flush_point.index.next();
        !self.log.is_some_and(|log| {
            log.lost.is_none() && (self.is_continued || is_outdated(log) || is_vacated(log))
        })
    }

    /// Whether the tables are in use and the log continues them without a loss.
    pub fn is_whole(&self) -> bool {
        self.tree.is_some() && !self.is_log_damaged() && !self.log.is_some_and(is_vacated)
    }

    /// Whether some rows cannot be read. This reads all tables.
    pub async fn are_tables_damaged(&self, group: GroupId) -> Result<bool, RecoveryError> {
        let Some(tree) = &self.tree else { return Ok(false) };
        match tree.verify().await {
            Ok(()) => Ok(false),
            Err(ReadError::Corruption(_)) => Ok(true),
            Err(error) => Err(RecoveryError::Read(group, error)),
        }
    }

    /// Describes the replica of a data group. This reads all its tables.
    pub async fn plan(
        &self,
        group: GroupId,
        configuration: &Configuration,
        own: ReplicaId,
    ) -> Result<GroupPlan, RecoveryError> {
        let is_log_damaged = self.is_log_damaged();
        let has_data = self.state.is_founded() || !self.tail.is_empty();
        let holding = match has_data {
            _ if self.is_emptied => Holding::Emptied,
            false if !self.state.hollow && (self.tree.is_none() || is_log_damaged) => Holding::Unreadable,
            false => Holding::NoReplica,
            true if configuration.learners.contains(&own) => Holding::Learner,
            true if configuration.has(own) => Holding::Voter,
            true => Holding::Moving,
        };
        let are_tables_damaged = self.are_tables_damaged(group).await?;
        let committed = self.log.map(|log| log.commit).unwrap_or_default();
        Ok(GroupPlan {
            group,
            slots: self.state.slots(),
            holding,
            last: self.tail.last().map_or(self.flush_point.index, |entry| entry.index),
            unconfirmed: self.tail.iter().filter(|entry| entry.index > committed).count() as u64,
            is_log_damaged,
            are_tables_damaged,
        })
    }
}

/// Opens or creates the tree of a group. Returns `None` if it is damaged.
pub(super) async fn open_tables(
    engine: &Engine,
    group: GroupId,
) -> Result<Option<(Tree, FlushPoint, State)>, RecoveryError> {
    let (tree, flush_point) = match engine.open_tree(TreeId(group.0)).await {
        Ok(opened) => opened,
        Err(OpenError::Corruption(_)) => return Ok(None),
        Err(error) => return Err(RecoveryError::Tables(group, error)),
    };
    match State::decode(&flush_point.state) {
        Ok(state) => Ok(Some((tree, flush_point, state))),
        Err(error) if error.is_newer() => Err(RecoveryError::State(group, error)),
        Err(_) => Ok(None),
    }
}

/// The entries after a flush point, if the log contains the flush point's entry. Otherwise they
/// belong to another history, or some are missing in between.
pub(super) fn entries_after<'l>(log: &'l RecoveredGroup, flush_point: &FlushPoint) -> Option<&'l [Entry]> {
    let covered = usize::try_from(flush_point.index.next().0.checked_sub(log.first.0)?).ok()?;
    let (before, after) = log.entries.split_at_checked(covered)?;
    (before.last().map_or(log.prev_term, |entry| entry.term) == flush_point.term).then_some(after)
}

#[cfg(test)]
mod tests {
    use pinion_wal::{LogIndex, Term};

    use super::*;

    #[test]
    fn a_log_continues_only_tables_whose_last_entry_it_contains() {
        let entry =
            |index| Entry { index: LogIndex(index), term: Term(3), kind: 0, data: bytes::Bytes::new() };
        let entries = (5..=7).map(entry).collect();
        let log = RecoveredGroup {
            first: LogIndex(5),
            prev_term: Term(2),
            entries,
            ..crate::directory::replay::fresh()
        };
        let count = |(index, term)| {
            let flush_point =
                FlushPoint { index: LogIndex(index), term: Term(term), ..FlushPoint::default() };
            entries_after(&log, &flush_point).map(<[Entry]>::len)
        };
        assert_eq!([(4, 2), (5, 3), (7, 3)].map(count), [Some(3), Some(2), Some(0)]);
        assert_eq!([(3, 2), (4, 1), (6, 4), (8, 3)].map(count), [None; 4]);
    }
}
