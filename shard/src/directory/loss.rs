//! Giving up what a group has lost, because a person says so.
//!
//! What can still be read in one piece is kept: the rows in tables, and the entries of the log up to the first one that is
//! missing. The log of the group goes on behind it. Nobody may serve the directory meanwhile.
//!
//! Everything is appended before the acceptance itself, and what is appended first is stable first: a crash leaves the group
//! lost as it was, or accepted. It can be tried again.
//!
//! A group that would forget a split or a merge is refused, and so is a catalog that would. Two groups could own a slot
//! afterwards. A [forced recovery](super::recovery) repairs such a directory.
//!
//! No loss is accepted in a cluster: a replica that has forgotten a vote or an entry could elect a leader that lacks acknowledged writes. Its node is
//! replaced by one with another id, which learns everything before it votes.

use std::fmt;

use pinion_io::disk::{Cause, Disk, DiskError};
use pinion_lsm::{Engine, FlushPoint, TreeId};
use pinion_state::{BoxFuture, CATALOG_GROUP, CLOCK_GROUP, Layout, NodeId, State};
use pinion_wal::{
    Damage, GroupId, HardState, HomeEpoch, LogId, LogIndex, Recovered, RecoveredGroup, Term, Wal,
};

use super::recovery::fits_ranges;
use crate::directory::rehome::log_ids;

/// What was given up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// The group.
    pub group: GroupId,
    /// The last entry that is kept; 0 if there is none.
    pub kept: LogIndex,
    /// Where records of it are damaged; `None` when the log has nothing of it at all.
    pub damage: Option<Damage>,
}

impl Accepted {
    /// What is kept and what is lost, in words for people.
    #[must_use]
    pub fn consequence(&self) -> String {
        let kept = match self.kept {
            LogIndex(0) => "nothing of it is left".to_owned(),
            kept => format!("everything up to entry {kept} is kept"),
        };
        let why = match &self.damage {
            Some(damage) => damage.to_string(),
            None => "no log has a record of it".to_owned(),
        };
        format!("{kept}, how many later entries are lost is not known; {why}")
    }
}

impl fmt::Display for Accepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the loss of group {} is accepted: {}", self.group, self.consequence())
    }
}

/// Why a loss is not accepted. Nothing has changed, unless the disk failed: then it can be tried again.
#[derive(Debug, thiserror::Error)]
pub enum LossError {
    /// There is no such group.
    #[error(
        "--accept-loss names group {group}, which this directory does not have: name 0, 1, or one of the groups from 16 to {last} that `pinionctl table manifest` lists"
    )]
    NoGroup {
        /// The group.
        group: GroupId,
        /// The last group.
        last: GroupId,
    },
    /// Other nodes have replicas of the group.
    #[error("no loss of group {group} is accepted: {}", replacement(*node))]
    Replicated {
        /// The group.
        group: GroupId,
        /// This node.
        node: NodeId,
    },
    /// What is left of the group does not fit the ranges of the others.
    #[error(
        "no loss of group {group} is accepted: it may have lost a split, merge or move of a range, so slots could have two owners or none. Restore the whole data directory, or run `pinionctl recover`, which shows what is lost and repairs the ranges"
    )]
    Ranges {
        /// The group.
        group: GroupId,
    },
    /// Nothing of the group is lost, or its loss was accepted before.
    #[error(
        "group {group} has lost nothing, or its loss was accepted before: start without --accept-loss {group}"
    )]
    NothingLost {
        /// The group.
        group: GroupId,
    },
    /// The rows end before the log begins: accepting what the log lost would not help.
    #[error(
        "group {group}: its rows contain everything up to entry {rows}, but its log begins at {first}: what is between is in no file, and accepting a loss cannot replace it; a member of a cluster rejoins with an empty directory and --join ID; only on a lone node restore the whole data directory"
    )]
    Gap {
        /// The group.
        group: GroupId,
        /// The last entry that the rows contain.
        rows: LogIndex,
        /// The first entry of the log.
        first: LogIndex,
    },
    /// A log cannot be opened.
    #[error("log {log}: {error}")]
    Log {
        /// The log.
        log: LogId,
        /// Why not.
        error: pinion_wal::OpenError,
    },
    /// The rows of the group cannot be opened.
    #[error("rows of group {group}: {error}")]
    Rows {
        /// The group.
        group: GroupId,
        /// Why not.
        error: pinion_lsm::OpenError,
    },
    /// The log cannot be written.
    #[error("log {log}: {error}")]
    Write {
        /// The log.
        log: LogId,
        /// Why not.
        error: pinion_wal::Unwritable,
    },
    /// The disk failed.
    #[error("{0}")]
    Disk(#[from] DiskError),
}

/// Accepts that records of a group are lost, so that it is served with what is left. Other groups of its log that lost
/// something stay as they are. `engine` serves to look at the rows; its tasks need not run.
///
/// # Errors
/// When the group has lost nothing, has replicas elsewhere or would forget a change of ranges, or the disk fails.
#[inline(never)]
pub fn accept_loss<'a>(
    disk: &'a Disk,
    engine: &'a Engine,
    layout: &'a Layout,
    group: GroupId,
    options: &'a pinion_wal::Options,
) -> BoxFuture<'a, Result<Accepted, LossError>> {
    Box::pin(async move {
        let data_groups = layout.data_groups();
        if ![CATALOG_GROUP, CLOCK_GROUP].contains(&group) && !data_groups.contains(&group) {
            let last = data_groups.last().copied().unwrap_or(CLOCK_GROUP);
            return Err(LossError::NoGroup { group, last });
        }
        if layout.is_being_founded() {
            return Err(LossError::NothingLost { group });
        }
        let names = disk.list("").await?;
        super::keys::check_all(disk, &names)
            .await
            .map_err(|(group, error)| LossError::Rows { group, error })?;
        if is_replicated(disk, layout, group).await? {
            return Err(LossError::Replicated { group, node: layout.node });
        }
        super::agree(disk, layout, true).await.map_err(|(log, error)| LossError::Log { log, error })?;
        let home = home(disk, layout, group, options).await?;
        let Home { log, mut wal, recovered } = home;
        let found = recovered.groups.get(&group);
        let first = found.map_or(LogIndex(1), |found| found.first);
        let (tree, rows) = match engine.open_tree_behind(TreeId(group.0), first).await {
            Ok(opened) => opened,
            Err(pinion_lsm::OpenError::Behind { rows, first, .. }) => {
                return Err(LossError::Gap { group, rows, first });
            }
            Err(error) => return Err(LossError::Rows { group, error }),
        };
        drop(tree);
        if group != CLOCK_GROUP && !fits_ranges(disk, layout, group, (log, &recovered), options).await? {
            wal.close().await?;
            return Err(LossError::Ranges { group });
        }
        let accepted = match found {
            Some(found) => keep(&mut wal, group, &rows, found)?,
            None => {
                found_anew(&mut wal, group, &rows);
                Accepted { group, kept: rows.index, damage: recovered.damage.first().cloned() }
            }
        };
        wal.settle_and_mark().await.map_err(|error| LossError::Write { log, error })?;
        wal.close().await?;
        Ok(accepted)
    })
}

/// What a person does about a member of a cluster whose log lost records.
pub(crate) fn replacement(node: NodeId) -> String {
    format!(
        "a member of a cluster that has lost records must not vote again, and no older copy of its directory either; while the other nodes are \
         healthy, stop this one, move its data directory aside, and start it with all of them in --nodes and with --join {:012x}: it \
         copies everything from them",
        node.0
    )
}

/// Whether other nodes may have replicas of a group, whatever its log has lost. A node that began alone has it in its manifests: who
/// joined it has copied tables that were flushed for that. Those of a few other groups are asked as well, for its own may be damaged.
pub(crate) async fn is_replicated(disk: &Disk, layout: &Layout, group: GroupId) -> Result<bool, DiskError> {
    const DATA_GROUPS_ASKED: usize = 4;
    let others = layout.data_groups().into_iter().take(DATA_GROUPS_ASKED);
    for group in [group, CATALOG_GROUP, CLOCK_GROUP].into_iter().chain(others) {
        let state = match pinion_lsm::copy::flush_point(disk, TreeId(group.0)).await {
            Err(pinion_lsm::OpenError::Disk(error)) if error.cause != Cause::NotFound => return Err(error),
            flush_point => flush_point.ok().and_then(|flush_point| State::decode(&flush_point.state).ok()),
        };
        let configuration = state.and_then(|state| state.configuration);
        let began_alone =
            || layout.began_alone() && layout.first_configuration(group).is_alone(layout.replica());
        if !configuration.map_or_else(began_alone, |known| known.is_alone(layout.replica())) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The log that a group is served from, open.
struct Home {
    log: LogId,
    wal: Wal,
    recovered: Recovered,
}

/// Opens the log with what is left of a group: the one it lived in or, while a move is under way, the one with its highest
/// home epoch.
async fn home(
    disk: &Disk,
    layout: &Layout,
    group: GroupId,
    options: &pinion_wal::Options,
) -> Result<Home, LossError> {
    let lived = LogId(layout.core_of(group).0.into());
    let mut logs = vec![lived];
    if layout.moving_to.is_some() {
        logs.extend(log_ids(disk).await?.into_iter().filter(|log| *log != lived));
    }
    let mut best: Option<(Option<HomeEpoch>, Home)> = None;
    for log in logs {
        let opened = Wal::open(disk, log, options.clone()).await;
        let (wal, recovered) = opened.map_err(|error| LossError::Log { log, error })?;
        let held = recovered.groups.get(&group);
        // While it moves it may stand in two logs. A copy that is whole is never given up.
        if held.is_some_and(|held| held.lost.is_none()) {
            return Err(LossError::NothingLost { group });
        }
        let epoch = held.map(|held| held.home_epoch);
        let next = Home { log, wal, recovered };
        match best.as_ref() {
            Some((known, _)) if *known >= epoch => next.wal.close().await?,
            _ => {
                if let Some((_, former)) = best.replace((epoch, next)) {
                    former.wal.close().await?;
                }
            }
        }
    }
    let (_, home) = best.expect("the log it lived in was opened");
    Ok(home)
}

/// Keeps what can be read in one piece, and begins behind it.
fn keep(
    wal: &mut Wal,
    group: GroupId,
    rows: &FlushPoint,
    found: &RecoveredGroup,
) -> Result<Accepted, LossError> {
    let before = LogIndex(found.first.0 - 1);
    if before > rows.index {
        return Err(LossError::Gap { group, rows: rows.index, first: found.first });
    }
    let (last, last_term) =
        found.entries.last().map_or((before, found.prev_term), |entry| (entry.index, entry.term));
    // The hard state may be what was lost: its term is never below that of an entry.
    let term = found.hard_state.term.max(last_term).max(rows.term);
    if term > found.hard_state.term {
        wal.append_hard_state(group, HardState { term, vote: 0, commit: found.commit });
    }
    if last < rows.index {
        wal.append_first(group, rows.index.next(), rows.term);
    }
    wal.accept_loss(group);
    Ok(Accepted { group, kept: last.max(rows.index), damage: found.lost.clone() })
}

/// Brings a group that no record is left of back to the log, where its rows end.
fn found_anew(wal: &mut Wal, group: GroupId, rows: &FlushPoint) {
    let hard_state = HardState { term: Term(rows.term.0), vote: 0, commit: rows.index };
    wal.adopt(group, HomeEpoch(1), hard_state, rows.index.next(), rows.term);
    wal.adopted(group);
}
