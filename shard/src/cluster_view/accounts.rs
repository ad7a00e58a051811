//! What the threads of a node share about the [accounts](pinion_state::catalog::accounts) of their cluster.
//!
//! Core 0 writes the accounts and the lease. Read the lease first: it covers what was written before it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pinion_io::Mono;
use pinion_state::CoreId;
use pinion_state::catalog::accounts::{Accounts, Compare, Files};

/// How the files of a node change the accounts.
#[derive(Clone, Copy, Debug)]
pub enum Import {
    /// Only where an operator has [edited](Accounts::merge) them.
    Merge(Compare),
    /// Wherever they differ.
    Replace,
}

#[derive(Debug, Default)]
struct Contents {
    accounts: Option<Arc<Accounts>>,
    files: Arc<Files>,
    /// The files as of the start or the last completed import. A difference from them is an edit.
    imported: Option<Arc<Files>>,
    import: Option<Import>,
    /// By core: the version below which none of its requests runs.
    enforced: BTreeMap<CoreId, u64>,
}

/// The accounts that a node has applied, its lease on them, and its own files.
#[derive(Debug)]
pub struct SharedAccounts {
    contents: Mutex<Contents>,
    version: AtomicU64,
    has_import: AtomicBool,
    has_new_files: AtomicBool,
    is_expected: AtomicBool,
    is_lease_required: AtomicBool,
    lease_end: AtomicU64,
    settled: AtomicU64,
    /// When a client last waited for a version that was not settled.
    awaited_at: AtomicU64,
}

impl Default for SharedAccounts {
    fn default() -> Self {
        Self {
            contents: Mutex::default(),
            version: AtomicU64::new(0),
            has_import: AtomicBool::new(false),
            has_new_files: AtomicBool::new(false),
            is_expected: AtomicBool::new(false),
            is_lease_required: AtomicBool::new(false),
            lease_end: AtomicU64::new(u64::MAX),
            settled: AtomicU64::new(0),
            awaited_at: AtomicU64::new(0),
        }
    }
}

impl SharedAccounts {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` while each node has its own users.
    pub fn get(&self) -> Option<Arc<Accounts>> {
        self.lock().accounts.clone()
    }

    /// Their version, or 0.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn publish(&self, accounts: Arc<Accounts>) {
        let version = accounts.version;
        self.lock().accounts = Some(accounts);
        self.version.store(version, Ordering::Release);
    }

    /// Notes that the cluster is new, or has had accounts. If there are none, core 0 proposes the first.
    pub fn expect(&self, is_expected: bool) {
        self.is_expected.store(is_expected, Ordering::Release);
    }

    /// See [`SharedAccounts::expect`].
    #[inline]
    pub fn is_expected(&self) -> bool {
        self.is_expected.load(Ordering::Acquire)
    }

    /// Whether changes of users must go through the cluster.
    pub fn are_shared(&self) -> bool {
        self.version() > 0 || self.is_expected()
    }

    /// Notes that the leader may rely on this node to serve only under a lease.
    pub fn require_lease(&self) {
        self.is_lease_required.store(true, Ordering::Release);
    }

    pub(crate) fn is_lease_required(&self) -> bool {
        self.is_lease_required.load(Ordering::Acquire)
    }

    /// Until then the node may serve data. It is the far end of time if the node needs no lease.
    #[inline]
    pub fn lease_end(&self) -> Mono {
        Mono(self.lease_end.load(Ordering::Acquire))
    }

    pub(crate) fn set_lease_end(&self, end: Mono) {
        self.lease_end.store(end.0, Ordering::Release);
    }

    /// Whether no member serves data with a version below this one. If some may, core 0 asks often while these calls go on.
    pub fn is_settled(&self, version: u64, now: Mono) -> bool {
        let is_settled = self.settled.load(Ordering::Acquire) >= version;
        if !is_settled {
            self.awaited_at.fetch_max(now.0, Ordering::AcqRel);
        }
        is_settled
    }

    pub(crate) fn settle(&self, version: u64) {
        self.settled.fetch_max(version, Ordering::AcqRel);
    }

    /// When a client last waited for a settlement.
    pub(crate) fn awaited_at(&self) -> Option<Mono> {
        Some(Mono(self.awaited_at.load(Ordering::Acquire))).filter(|at| at.0 > 0)
    }

    /// Notes that a core judges requests by this version, and has ended the waits that the version forbids.
    pub fn note_enforced(&self, core: CoreId, version: u64) {
        self.lock().enforced.insert(core, version);
    }

    /// The lowest such version among the node's cores.
    pub(crate) fn enforced(&self, cores: u16) -> u64 {
        let contents = self.lock();
        (0..cores).map(|core| contents.enforced.get(&CoreId(core)).copied().unwrap_or(0)).min().unwrap_or(0)
    }

    /// The files as the node last read them.
    pub fn files(&self) -> Arc<Files> {
        self.lock().files.clone()
    }

    /// Core 0 imports them as soon as it has current accounts. Without `import`, the caller puts them in force.
    pub fn set_files(&self, files: Files, import: Option<Import>) {
        let (mut contents, files) = (self.lock(), Arc::new(files));
        if import.is_none() || contents.imported.is_none() || !self.are_shared() {
            contents.imported = Some(files.clone());
        }
        // A reload must not cancel a replacement that still waits.
        let import = contents.import.filter(|waiting| matches!(waiting, Import::Replace)).or(import);
        (contents.files, contents.import) = (files, import);
        self.has_import.store(import.is_some(), Ordering::Release);
        self.has_new_files.store(true, Ordering::Release);
    }

    /// Whether the files were read since [`SharedAccounts::take_files`].
    #[inline]
    pub fn has_new_files(&self) -> bool {
        self.has_new_files.load(Ordering::Acquire)
    }

    /// The files, for core 0 to install the users with.
    pub fn take_files(&self) -> Arc<Files> {
        let contents = self.lock();
        self.has_new_files.store(false, Ordering::Release);
        contents.files.clone()
    }

    /// Whether the files wait for their import.
    #[inline]
    pub fn has_import(&self) -> bool {
        self.has_import.load(Ordering::Acquire)
    }

    /// The files of the last import, those that wait, and how to import them.
    pub(crate) fn import(&self) -> Option<(Arc<Files>, Arc<Files>, Import)> {
        let contents = self.lock();
        Some((contents.imported.clone()?, contents.files.clone(), contents.import?))
    }

    /// Ends the import, unless newer files have replaced these. After a failure, the next one finds the same edits.
    pub(crate) fn end_import(&self, files: &Arc<Files>, has_failed: bool) {
        let mut contents = self.lock();
        if !has_failed {
            contents.imported = Some(files.clone());
        }
        if Arc::ptr_eq(&contents.files, files) {
            contents.import = None;
            self.has_import.store(false, Ordering::Release);
        }
    }
}
