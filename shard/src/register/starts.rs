//! The file `STARTS`, which reveals a data directory that was replaced by an older copy.
//!
//! Such a node has forgotten votes and acknowledgements, so it could erase committed writes. Each start of a
//! member therefore stores a random id. Its peers remember the newest one, and name it when the member connects.
//! A member whose history lacks that id *retires*: it stops before it has sent them anything, and stays stopped.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pinion_wal::disk::{Disk, twin};
use serde::{Deserialize, Serialize};

use crate::limits::MEMBERS_MAX;
use crate::members::Members;
use crate::{ClusterId, NodeId, planted};

pub(crate) const FILE: &str = "STARTS";
/// An older start cannot be checked.
const HISTORY_MAX: usize = 1_024;

/// The number of a start, and its random id.
pub type Start = (u64, u64);

/// The contents of the file, as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Contents {
    /// A forced recovery changes it, and so voids the rest.
    cluster: String,
    own: VecDeque<Start>,
    /// The newest start of each other member.
    seen: BTreeMap<u64, Start>,
    /// Why this node must not run.
    retired: Option<String>,
}

impl Contents {
    fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it is numbers and text")
    }
}

#[derive(Debug, Default)]
struct State {
    cluster: String,
    /// `None` if the file cannot be read. Nothing is then checked or stored.
    contents: Option<Contents>,
    /// This start, once it is durable.
    current: Option<Start>,
}

/// The starts of this node and of its peers. All cores share it, and the catalog's core stores it.
#[derive(Debug, Default)]
pub struct Starts {
    state: Mutex<State>,
    is_loaded: AtomicBool,
    is_retired: AtomicBool,
    has_changed: AtomicBool,
}

impl Starts {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the file, and adds a start with this id, if one is given. Returns what has failed.
    pub(crate) async fn load(&self, disk: &Disk, cluster: ClusterId, id: Option<u64>) -> Result<(), String> {
        let outcome = self.read_and_extend(disk, format!("{:032x}", cluster.0), id).await;
        self.is_loaded.store(true, Ordering::Release);
        outcome
    }

    async fn read_and_extend(&self, disk: &Disk, cluster: String, id: Option<u64>) -> Result<(), String> {
        self.state().cluster.clone_from(&cluster);
        let bytes = twin::read(disk, FILE).await.map_err(|error| error.to_string())?;
        let stored = bytes.map(|bytes| serde_json::from_slice::<Contents>(&bytes)).transpose();
        let stored = stored.map_err(|error| error.to_string())?.filter(|stored| stored.cluster == cluster);
        let mut contents = stored.unwrap_or(Contents { cluster, ..Contents::default() });
        self.is_retired.store(contents.retired.is_some(), Ordering::Release);
        let number = contents.own.back().map_or(1, |(number, _)| number + 1);
        let start = id.filter(|_| contents.retired.is_none()).map(|id| (number, id));
        contents.own.extend(start);
        contents.own.drain(..contents.own.len().saturating_sub(HISTORY_MAX));
        let written =
            if start.is_some() { twin::replace(disk, FILE, &contents.to_bytes()).await } else { Ok(()) };
        let mut state = self.state();
        (state.contents, state.current) = (Some(contents), start.filter(|_| written.is_ok()));
        written.map_err(|error| error.to_string())
    }

    /// Whether this node may complete handshakes.
    pub fn may_connect(&self) -> bool {
        self.is_loaded.load(Ordering::Acquire) && !self.is_retired()
    }

    /// The start that peers are to remember.
    pub fn current(&self) -> Option<Start> {
        self.state().current
    }

    /// The newest known start of a peer.
    pub fn seen(&self, peer: NodeId) -> Option<Start> {
        self.state().contents.as_ref()?.seen.get(&peer.0).copied()
    }

    /// Remembers the start of a peer that has found the earlier one in its history.
    pub fn note(&self, peer: NodeId, start: Start) {
        if let Some(contents) =
            self.state().contents.as_mut().filter(|it| it.seen.get(&peer.0) < Some(&start))
        {
            contents.seen.insert(peer.0, start);
            self.has_changed.store(true, Ordering::Release);
        }
    }

    /// Retires the node `own` if its history lacks the start that `peer` has seen.
    pub fn verify(&self, own: NodeId, peer: NodeId, seen: Start) {
        let lacks =
            |it: &Contents| !it.own.contains(&seen) && it.own.front().is_none_or(|oldest| oldest.0 <= seen.0);
        let is_old = self.state().contents.as_ref().is_some_and(lacks);
        if is_old && !planted::is("older-copy-admitted") {
            self.retire(format!(
                "this data directory is an older copy: node {:012x} has seen a later start of this node. It could \
                 erase acknowledged writes. Put the newest directory back, or start with an empty one and --join {:012x}",
                peer.0, own.0
            ));
        }
    }

    /// Stops the node, now and at every later start.
    pub(crate) fn retire(&self, why: String) {
        let State { cluster, contents, .. } = &mut *self.state();
        contents
            .get_or_insert_with(|| Contents { cluster: cluster.clone(), ..Contents::default() })
            .retired
            .get_or_insert(why);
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

    /// The new contents of the file, if they have changed or the last write `has_failed`.
    pub(crate) fn take_change(&self, members: &Members, has_failed: bool) -> Option<Vec<u8>> {
        if !self.has_changed.swap(false, Ordering::AcqRel) && !has_failed {
            return None;
        }
        let mut state = self.state();
        let contents = state.contents.as_mut()?;
        // This node may meet a new member before it learns of that change.
        if contents.seen.len() > 2 * members.all().count() + MEMBERS_MAX {
            contents.seen.retain(|node, _| members.has(NodeId(*node)));
        }
        Some(contents.to_bytes())
    }
}
