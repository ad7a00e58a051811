//! The board: the part of the cluster view that describes groups and ranges.
//!
//! A core that changes the board wakes the others. Each core reads the version once per turn.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pinion_state::Layout;
use pinion_state::catalog::accounts::Edit;
use pinion_state::catalog::{Catalog, Checkpoint, Progress, Request};
use serde::{Deserialize, Serialize};

use crate::limits::NOTES_MAX;
use crate::scheduler::report::{Mailbox, Report};

/// A message to the leader of the catalog. It may be lost, so its sender repeats it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Note {
    /// It is carried out only if the catalog still has this version.
    Request {
        version: u64,
        request: Request,
        reason: String,
    },
    Progress(Progress),
    Report(Report),
    /// From the scheduler to its own core: it has something to change.
    Schedule,
    Edit(Edit),
    LeaseRequest(LeaseRequest),
    /// The only note that the leader sends.
    LeaseAnswer(LeaseAnswer),
}

/// A member asks for a lease on the version of the accounts that it has installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseRequest {
    pub node: u64,
    /// Tells this start of the member from others.
    pub life: u64,
    /// The member's monotonic clock, in nanoseconds.
    pub sent: u64,
    pub installed: u64,
    /// A version that it has installed, and would find again after a restart.
    pub stored: u64,
}

/// `life` and `sent` are those of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseAnswer {
    pub life: u64,
    pub sent: u64,
    pub is_granted: bool,
    /// No member serves data with an older version.
    pub settled: u64,
}

/// The contents of the board.
#[derive(Clone, Debug, Default)]
pub(crate) struct Posted {
    /// `None` until core 0 has opened group 0.
    pub catalog: Option<Arc<Catalog>>,
    /// `None` until the file `NODE` has been replaced.
    pub layout: Option<Arc<Layout>>,
    /// Whether a core is creating or retiring a group. Only that core may replace `NODE`.
    pub is_editing: bool,
    /// The checkpoints that are durable on this node.
    pub checkpoints: BTreeSet<Checkpoint>,
}

/// The state about ranges that the cores of a node share.
#[derive(Debug, Default)]
pub(crate) struct Board {
    version: AtomicU64,
    posted: Mutex<Posted>,
    /// The node that leads the catalog, or 0.
    pub leader: AtomicU64,
    has_notes: AtomicBool,
    notes: Mutex<Vec<Note>>,
    pub mailbox: Mailbox,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Board {
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The contents, with their version.
    pub fn read(&self) -> (u64, Posted) {
        let posted = lock(&self.posted);
        (self.version(), posted.clone())
    }

    /// Changes the contents. If `seen` is given, only as long as they have that version. Returns whether it did.
    pub fn post(&self, seen: Option<u64>, change: impl FnOnce(&mut Posted)) -> bool {
        let mut posted = lock(&self.posted);
        let is_current = seen.is_none_or(|seen| seen == self.version());
        if is_current {
            change(&mut posted);
            self.version.fetch_add(1, Ordering::Release);
        }
        is_current
    }

    /// Leaves a note for core 0.
    pub fn leave(&self, note: Note) {
        if let Note::Report(report) = note {
            return self.mailbox.leave(report);
        }
        let mut notes = lock(&self.notes);
        if notes.len() < NOTES_MAX && !notes.contains(&note) {
            notes.push(note);
        }
        self.has_notes.store(true, Ordering::Release);
    }

    #[inline]
    pub fn has_notes(&self) -> bool {
        self.has_notes.load(Ordering::Acquire)
    }

    pub fn take_notes(&self) -> Vec<Note> {
        let mut notes = lock(&self.notes);
        self.has_notes.store(false, Ordering::Release);
        std::mem::take(&mut notes)
    }
}
