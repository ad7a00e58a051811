//! The file `STARTS`, which reveals a data directory that was replaced by an older copy.
//!
//! Such a node has forgotten votes and acknowledgements, so it could erase committed writes. Each start of a
//! member therefore stores a random id, and the member reports its *progress* during the run: the number of
//! durable blocks in each of its logs. Its peers remember both, and name them when the member connects. A member
//! that lacks the start or the blocks *retires*: it stops before it has sent them anything, and stays stopped.
//!
//! | invariant | reason |
//! |---|---|
//! | a start and a block are reported only when they are durable | a crash or a power loss must not retire a member |
//! | a run is compared by where the next start found its logs to end | the logs of a copy grow again |
//! | those ends are stored before groups move between logs | a move removes logs, and creates them anew |
//! | a peer notes only what follows an accepted welcome | a copy must not replace the evidence against it |
//!
//! A counter in this file would need writes of its own, and would miss an older copy of a log disk alone.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pinion_io::disk::dual_copy::{self, DualCopyError};
use pinion_io::disk::{Disk, DiskError};
use pinion_io::planted;
use pinion_state::limits::{CORES_MAX, MEMBERS_MAX};
use pinion_state::members::Members;
use pinion_state::{ClusterId, CoreId, NodeId};
use pinion_wal::{Recovered, Wal};
use serde::{Deserialize, Serialize};

pub(crate) const FILE: &str = "STARTS";
/// An older start cannot be checked.
const HISTORY_MAX: usize = 1_024;
/// The progress of an older run cannot be checked.
const ENDS_MAX: usize = 64;

/// The number of a start, and its random id.
pub type Start = (u64, u64);

/// The contents of the file, as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Contents {
    /// A forced recovery changes it, and so voids the rest.
    cluster: String,
    own: VecDeque<Start>,
    /// By the number of an own start: the blocks of each log after that run. `None` until the next start.
    #[serde(default)]
    ends: BTreeMap<u64, Option<Vec<u64>>>,
    /// The newest start of each other member.
    seen: BTreeMap<u64, Start>,
    /// The blocks of each log that the member has reported since that start.
    #[serde(default)]
    progress: BTreeMap<u64, Vec<u64>>,
    /// Whether the cluster was restored from a backup.
    #[serde(default)]
    restored: bool,
    /// Why this node must not run.
    retired: Option<String>,
}

impl Contents {
    fn of(cluster: ClusterId) -> Self {
        Self { cluster: format!("{:032x}", cluster.0), ..Self::default() }
    }

    async fn read(disk: &Disk, cluster: ClusterId) -> Result<Self, ReadError> {
        let (bytes, empty) = (dual_copy::read(disk, FILE).await?, Self::of(cluster));
        let stored = bytes.map(|bytes| serde_json::from_slice::<Self>(&bytes)).transpose()?;
        Ok(stored.filter(|stored| stored.cluster == empty.cluster).unwrap_or(empty))
    }

    fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it is numbers and text")
    }

    fn add_start(&mut self, id: u64) -> Start {
        let number = self.own.back().map_or(1, |(number, _)| number + 1);
        self.own.push_back((number, id));
        self.own.drain(..self.own.len().saturating_sub(HISTORY_MAX));
        self.ends.insert(number, None);
        self.ends.retain(|other, _| other + ENDS_MAX as u64 > number);
        (number, id)
    }

    /// Records the ends of the runs that have none, except for the `current` one. Returns whether there were any.
    fn end_runs(&mut self, current: Option<Start>, blocks: &[u64]) -> bool {
        let mut has_changed = false;
        for (number, end) in &mut self.ends {
            if end.is_none() && current.is_none_or(|current| current.0 != *number) {
                (*end, has_changed) = (Some(blocks.to_vec()), true);
            }
        }
        has_changed
    }
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    File(#[from] DualCopyError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

/// The blocks that a log had when it was opened. Damage may have cut off durable ones. No group of the log votes
/// again then, so the result passes every comparison.
pub(crate) fn blocks_found<Data>(wal: &Wal, recovered: &Recovered<Data>) -> u64 {
    let is_lost = !recovered.damage.is_empty() && recovered.groups.values().all(|group| group.lost.is_some());
    if is_lost { u64::MAX } else { wal.stable_blocks() }
}

/// Stores where the logs ended after the last run, before groups move between them.
pub(crate) async fn end_last_run(disk: &Disk, cluster: ClusterId, blocks: &[u64]) -> Result<(), DiskError> {
    let mut contents = match Contents::read(disk, cluster).await {
        Ok(contents) => contents,
        Err(ReadError::File(DualCopyError::Disk(error))) => return Err(error),
        // The start reports a damaged file, and checks nothing against it.
        Err(_) => return Ok(()),
    };
    if contents.end_runs(None, blocks) {
        dual_copy::replace(disk, FILE, &contents.to_bytes()).await
    } else {
        Ok(())
    }
}

/// Records that a cluster was restored from a backup, and so replaces its predecessor on purpose.
pub(crate) async fn mark_restored(disk: &Disk, cluster: ClusterId) -> Result<(), DiskError> {
    dual_copy::replace(disk, FILE, &Contents { restored: true, ..Contents::of(cluster) }.to_bytes()).await
}

/// One log of this node.
#[derive(Clone, Copy, Debug)]
struct Log {
    /// See [`blocks_found`].
    found: u64,
    stable: u64,
}

#[derive(Debug, Default)]
struct State {
    cluster: Option<ClusterId>,
    is_loaded: bool,
    /// `None` if the file cannot be read. Nothing is then checked or stored.
    contents: Option<Contents>,
    /// This start. A node has none while it is alone.
    current: Option<Start>,
    is_current_stored: bool,
    /// By core. `None` until the log is open.
    logs: Vec<Option<Log>>,
    /// Whether a peer has reported progress since the last write.
    has_progress: bool,
}

impl State {
    fn add_start(&mut self, id: u64) -> bool {
        let contents = self.contents.as_mut().filter(|it| self.current.is_none() && it.retired.is_none());
        contents.map(|contents| self.current = Some(contents.add_start(id))).is_some()
    }

    /// Ends the earlier runs. Returns whether there were any, or `None` until all logs are open.
    fn end_runs(&mut self) -> Option<bool> {
        let found: Vec<u64> = self.logs.iter().map(|log| Some(log.as_ref()?.found)).collect::<Option<_>>()?;
        Some(self.contents.as_mut().is_some_and(|contents| contents.end_runs(self.current, &found)))
    }

    /// What this node lacks of a run that a peer has seen, if anything.
    fn lack(&self, start: Start, progress: &[u64]) -> Option<String> {
        let Contents { own, ends, .. } = self.contents.as_ref()?;
        if !own.contains(&start) {
            let is_in_history = own.front().is_none_or(|oldest| oldest.0 <= start.0);
            return is_in_history.then(|| "a later start of this node".to_owned());
        }
        let blocks = match ends.get(&start.0)? {
            Some(blocks) => blocks.clone(),
            None => self.logs.iter().flatten().map(|log| log.stable).collect(),
        };
        let (log, (seen, own)) =
            progress.iter().zip(blocks).enumerate().find(|(_, (seen, own))| *seen > own)?;
        Some(format!("{seen} durable blocks in log {log} of this node, which has only {own} of them"))
    }
}

/// The starts of this node and of its peers. All cores share it, and the catalog's core stores it.
#[derive(Debug, Default)]
pub struct Starts {
    state: Mutex<State>,
    /// Whether the file is loaded and all logs are open.
    is_ready: AtomicBool,
    is_retired: AtomicBool,
    /// Whether a change must be stored without delay.
    has_changed: AtomicBool,
}

impl Starts {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the [blocks](blocks_found) with which the log of one of `cores` cores was opened.
    pub(crate) fn note_opened(&self, core: CoreId, cores: u16, found: u64) {
        let mut state = self.state();
        state.logs.resize(cores.into(), None);
        state.logs[usize::from(core.0)] = Some(Log { found, stable: 0 });
        self.become_ready(&mut state);
    }

    fn become_ready(&self, state: &mut State) {
        if state.is_loaded
            && let Some(has_changed) = state.end_runs()
        {
            self.has_changed.fetch_or(has_changed, Ordering::AcqRel);
            self.is_ready.store(true, Ordering::Release);
        }
    }

    /// Reads the file, and adds a start with this id, if one is given. Returns what has failed.
    pub(crate) async fn load(&self, disk: &Disk, cluster: ClusterId, id: Option<u64>) -> Result<(), String> {
        self.state().cluster = Some(cluster);
        let outcome = self.read_and_extend(disk, cluster, id).await;
        let mut state = self.state();
        state.is_loaded = true;
        self.become_ready(&mut state);
        outcome
    }

    async fn read_and_extend(&self, disk: &Disk, cluster: ClusterId, id: Option<u64>) -> Result<(), String> {
        let contents = Contents::read(disk, cluster).await.map_err(|error| error.to_string())?;
        self.is_retired.store(contents.retired.is_some(), Ordering::Release);
        let bytes = {
            let mut state = self.state();
            state.contents = Some(contents);
            if !id.is_some_and(|id| state.add_start(id)) {
                return Ok(());
            }
            state.end_runs();
            state.contents.as_ref().expect("it was just set").to_bytes()
        };
        let written = dual_copy::replace(disk, FILE, &bytes).await;
        self.state().is_current_stored = written.is_ok();
        self.has_changed.fetch_or(written.is_err(), Ordering::AcqRel);
        written.map_err(|error| error.to_string())
    }

    /// Adds a start with this id, if the node has been alone so far. No write may be in flight.
    pub(crate) fn ensure_start(&self, id: u64) {
        if self.state().add_start(id) {
            self.has_changed.store(true, Ordering::Release);
        }
    }

    /// Notes that the last result of [`Starts::take_change`] is durable.
    pub(crate) fn note_stored(&self) {
        let mut state = self.state();
        state.is_current_stored = state.current.is_some();
    }

    /// Whether this node may complete handshakes.
    pub fn may_connect(&self) -> bool {
        self.is_ready.load(Ordering::Acquire) && !self.is_retired()
    }

    /// The start that peers are to remember.
    pub fn current(&self) -> Option<Start> {
        let state = self.state();
        state.current.filter(|_| state.is_current_stored)
    }

    /// Notes the durable blocks in the log of a core of this node.
    pub(crate) fn note_stable(&self, core: CoreId, blocks: u64) {
        if let Some(Some(log)) = self.state().logs.get_mut(usize::from(core.0)) {
            log.stable = blocks;
        }
    }

    /// The durable blocks in the log of a core of this node.
    pub fn stable(&self, core: CoreId) -> u64 {
        self.state().logs.get(usize::from(core.0)).copied().flatten().map_or(0, |log| log.stable)
    }

    /// The newest known start of a peer, and its progress since then.
    pub fn seen(&self, peer: NodeId) -> Option<(Start, Vec<u64>)> {
        let state = self.state();
        let Contents { seen, progress, .. } = state.contents.as_ref()?;
        Some((*seen.get(&peer.0)?, progress.get(&peer.0).cloned().unwrap_or_default()))
    }

    /// Remembers the start of a peer that has found the earlier one in its history.
    pub fn note(&self, peer: NodeId, start: Start) {
        if let Some(contents) =
            self.state().contents.as_mut().filter(|it| it.seen.get(&peer.0) < Some(&start))
        {
            contents.seen.insert(peer.0, start);
            contents.progress.remove(&peer.0);
            self.has_changed.store(true, Ordering::Release);
        }
    }

    /// The same, with the durable blocks in the log of one of its cores.
    pub fn note_progress(&self, peer: NodeId, start: Start, core: CoreId, blocks: u64) {
        self.note(peer, start);
        let State { contents, has_progress, .. } = &mut *self.state();
        let is_current = |it: &&mut Contents| it.seen.get(&peer.0) == Some(&start) && core.0 < CORES_MAX;
        let Some(contents) = contents.as_mut().filter(is_current) else { return };
        let (logs, log) = (contents.progress.entry(peer.0).or_default(), usize::from(core.0));
        logs.resize(logs.len().max(log + 1), 0);
        *has_progress |= blocks > logs[log];
        logs[log] = logs[log].max(blocks);
    }

    /// Retires the node `own` if it lacks the start or the progress that `peer` has seen.
    pub fn verify(&self, own: NodeId, peer: NodeId, start: Start, progress: &[u64]) {
        let lack = self.state().lack(start, progress);
        if let Some(lack) = lack.filter(|_| !planted::is("older-copy-admitted")) {
            self.retire(format!(
                "this data directory is an older copy, or one of its disks is: node {:012x} has seen {lack}. It could \
                 erase acknowledged writes. Start with an empty directory, empty disks and --join {:012x}. Only a node \
                 without other disks can get its newest directory back instead",
                peer.0, own.0
            ));
        }
    }

    /// The number of peers that this node remembers. `None` if it was restored from a backup, or cannot tell.
    pub fn peers_met_unless_restored(&self) -> Option<usize> {
        self.state().contents.as_ref().filter(|it| !it.restored).map(|it| it.seen.len())
    }

    /// Stops the node, now and at every later start.
    pub fn retire(&self, why: String) {
        let State { cluster, contents, .. } = &mut *self.state();
        let empty = || cluster.map(Contents::of).unwrap_or_default();
        contents.get_or_insert_with(empty).retired.get_or_insert(why);
        self.has_changed.store(true, Ordering::Release);
        self.is_retired.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Why the node has retired, once no change waits for its write.
    pub(crate) fn retirement(&self) -> Option<String> {
        self.state().contents.as_ref()?.retired.clone().filter(|_| !self.has_changed.load(Ordering::Acquire))
    }

    /// The new contents of the file, if they have changed or the last write `has_failed`. The progress of peers
    /// counts as a change only if it `is_due`.
    pub(crate) fn take_change(&self, members: &Members, has_failed: bool, is_due: bool) -> Option<Vec<u8>> {
        let State { contents, has_progress, .. } = &mut *self.state();
        if !(self.has_changed.swap(false, Ordering::AcqRel) || has_failed || is_due && *has_progress) {
            return None;
        }
        *has_progress = false;
        let contents = contents.as_mut()?;
        // This node may meet a new member before it learns of that change.
        if contents.seen.len() > 2 * members.all().count() + MEMBERS_MAX {
            contents.seen.retain(|node, _| members.has(NodeId(*node)));
            contents.progress.retain(|node, _| members.has(NodeId(*node)));
        }
        Some(contents.to_bytes())
    }
}
