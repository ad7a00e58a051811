//! Simulated volumes, and the network between them, for tests.

use std::cell::{Cell, OnceCell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::rc::{Rc, Weak};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use pinion_io::collect::CollectTree as _;

use super::format::section_of;
use super::{Blobs, Call, Cluster, File, Health, Member, Options, Placement, View, Volume};
use crate::store::{Error, Store};

/// The grace period of simulated nodes.
pub const GRACE_MS: u64 = 5000;

/// What the nodes of a simulated cluster share. Tests change its fields.
#[derive(Default)]
pub struct Network {
    /// What all nodes know of the members.
    pub view: RefCell<View>,
    /// The files of each node.
    pub files: RefCell<BTreeMap<(u64, File), Vec<u8>>>,
    /// The nodes whose disks and links fail.
    pub down: RefCell<BTreeSet<u64>>,
    /// The percentage of calls and disk operations that fail, before and again after their effect.
    pub failure_percent: Cell<u64>,
    /// Each takes up to this many milliseconds, before and again after its effect.
    pub latency_ms: Cell<u64>,
    /// The oldest pinned snapshot.
    pub snapshot: Cell<Option<u64>>,
    /// The last report of any node.
    pub health: RefCell<Health>,
    /// The setting `dead-after`.
    pub(super) dead_after_ms: Cell<Option<u64>>,
    /// The encryption key of each node that has one.
    keys: RefCell<BTreeMap<u64, String>>,
    /// What each node has last passed to [`Cluster::report_rekeyed`].
    rekeyed: RefCell<BTreeMap<u64, Option<String>>>,
    /// The nodes whose disks refuse writes.
    pub(super) full: RefCell<BTreeSet<u64>>,
    /// The nodes whose disk operations wait.
    pub(super) frozen: RefCell<BTreeSet<u64>>,
    /// The callers and callees between which calls get no answer.
    pub(super) cut: RefCell<BTreeSet<(u64, u64)>>,
    /// Runs after a node has deleted its copy of a blob.
    pub(super) on_delete: OnceCell<Box<dyn Fn(u128)>>,
    /// The last file that each node has deleted. Deletions are not synced.
    deleted: RefCell<BTreeMap<u64, (File, Vec<u8>)>>,
    /// The power cuts of each node so far.
    power_cuts: RefCell<BTreeMap<u64, u64>>,
    nodes: RefCell<BTreeMap<String, Weak<Blobs>>>,
}

impl Network {
    /// A cluster of the nodes `0..count`, with up to three copies of each blob.
    #[must_use]
    pub fn new(count: u64) -> Rc<Self> {
        let network = Rc::new(Self::default());
        let members = (0..count).map(|node| Member { node, ..Member::default() }).collect();
        network.change(|placement| *placement = Placement { copies: 3, members });
        network
    }

    /// Changes the members.
    pub fn change(&self, change: impl FnOnce(&mut Placement)) {
        let view = &mut *self.view.borrow_mut();
        view.age += 1;
        change(&mut view.placement);
    }

    /// Changes the encryption key of these nodes.
    pub fn use_key(&self, nodes: impl IntoIterator<Item = u64>, key: &str) {
        self.keys.borrow_mut().extend(nodes.into_iter().map(|node| (node, key.to_owned())));
    }

    /// Whether all members report that they use this key, and that no file waits for a new one.
    #[must_use]
    pub fn is_rekeyed(&self, key: &str) -> bool {
        let reports = self.rekeyed.borrow();
        let has_key =
            |member: &Member| reports.get(&member.node).is_some_and(|id| id.as_deref() == Some(key));
        self.view.borrow().placement.members.iter().all(has_key)
    }

    /// Starts or restarts the blob store of a node. Run its [`Blobs::maintain`], so that the others find it.
    #[must_use]
    pub fn start(self: &Rc<Self>, node: u64, store: Store) -> Rc<Blobs> {
        let power_cuts = *self.power_cuts.borrow_mut().entry(node).or_default();
        let machine = Rc::new(Machine { network: self.clone(), node, power_cuts, store: store.clone() });
        let options = Options { node, address: node.to_string(), grace_ms: GRACE_MS };
        let blobs = Blobs::new(store, machine.clone(), machine, options);
        self.nodes.borrow_mut().insert(node.to_string(), Rc::downgrade(&blobs));
        blobs
    }

    /// Fails the operations of a node, and randomly undoes what a [`Volume`] need not have synced.
    #[cfg(test)]
    pub(super) fn cut_power(&self, node: u64, store: &Store) {
        self.nodes.borrow_mut().remove(&node.to_string());
        *self.power_cuts.borrow_mut().entry(node).or_default() += 1;
        let (files, toss) = (&mut *self.files.borrow_mut(), || store.random_below(2) == 0);
        if let Some((file, bytes)) = self.deleted.borrow_mut().remove(&node).filter(|_| toss()) {
            files.entry((node, file)).or_insert(bytes);
        }
        // A partial file loses its name, or ends with a torn write.
        files.retain(|&(owner, (_, is_complete)), bytes| {
            owner != node || is_complete || {
                bytes.push(0);
                toss()
            }
        });
    }
}

struct Machine {
    network: Rc<Network>,
    node: u64,
    /// The power cuts before its start.
    power_cuts: u64,
    store: Store,
}

impl Machine {
    async fn delay(&self, may_fail: bool) -> io::Result<()> {
        if let millis @ 1.. = self.store.random_below(self.network.latency_ms.get() + 1) {
            self.store.sleep(millis).await;
        }
        let fails = may_fail && self.store.random_below(100) < self.network.failure_percent.get();
        let has_power = self.network.power_cuts.borrow()[&self.node] == self.power_cuts;
        if fails || !has_power || self.network.down.borrow().contains(&self.node) {
            Err(io::Error::other("an injected fault"))
        } else {
            Ok(())
        }
    }

    fn on_disk<'a, T: 'a>(
        &'a self,
        may_fail: bool,
        work: impl FnOnce(RefMut<BTreeMap<(u64, File), Vec<u8>>>) -> io::Result<T> + 'a,
    ) -> LocalBoxFuture<'a, io::Result<T>> {
        Box::pin(async move {
            while self.network.frozen.borrow().contains(&self.node) {
                self.store.sleep(1000).await;
            }
            self.delay(may_fail).await?;
            let result = work(self.network.files.borrow_mut());
            self.delay(may_fail).await.and(result)
        })
    }
}

impl Volume for Machine {
    fn write(
        &self,
        id: u128,
        offset: u64,
        bytes: Bytes,
        is_last: bool,
    ) -> LocalBoxFuture<'_, io::Result<()>> {
        self.on_disk(true, move |mut files| {
            if self.network.full.borrow().contains(&self.node) {
                return Err(ErrorKind::StorageFull.into());
            }
            let (partial, start) = ((self.node, (id, false)), offset as usize);
            if files.get(&partial).map_or(0, Vec::len) < start {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let mut file = files.remove(&partial).unwrap_or_default();
            file.resize(file.len().max(start + bytes.len()), 0);
            file[start..][..bytes.len()].copy_from_slice(&bytes);
            files.insert((self.node, (id, is_last)), file);
            Ok(())
        })
    }

    fn read(&self, id: u128, offset: u64, len: usize) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        self.on_disk(true, move |files| {
            let file = files.get(&(self.node, (id, true))).ok_or(ErrorKind::NotFound)?;
            let bytes = file.get(offset as usize..).and_then(|rest| rest.get(..len));
            Ok(Bytes::copy_from_slice(bytes.ok_or(ErrorKind::UnexpectedEof)?))
        })
    }

    fn delete(&self, file: File) -> LocalBoxFuture<'_, io::Result<()>> {
        self.on_disk(true, move |mut files| {
            let Some(bytes) = files.remove(&(self.node, file)) else { return Ok(()) };
            drop(files);
            self.network.deleted.borrow_mut().insert(self.node, (file, bytes));
            if let (Some(on_delete), (id, true)) = (self.network.on_delete.get(), file) {
                on_delete(id);
            }
            Ok(())
        })
    }

    fn list(&self, section: u8) -> LocalBoxFuture<'_, io::Result<BTreeSet<File>>> {
        self.on_disk(false, move |files| {
            let rest =
                files.range((self.node, (u128::from(section) << 120, false))..).map(|(place, _)| *place);
            Ok(rest
                .take_while(|(node, (id, _))| (*node, section_of(*id)) == (self.node, section))
                .map(|(_, file)| file)
                .collect_tree())
        })
    }
}

impl Cluster for Machine {
    fn view(&self) -> Option<View> {
        Some(self.network.view.borrow().clone())
    }

    fn call<'a>(&'a self, address: &'a str, call: Call) -> LocalBoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            self.delay(true).await.map_err(|error| error.to_string())?;
            if address.parse().is_ok_and(|callee| self.network.cut.borrow().contains(&(self.node, callee))) {
                return std::future::pending().await;
            }
            let callee = self.network.nodes.borrow().get(address).and_then(Weak::upgrade);
            let answer = callee.ok_or("it is not running")?.answer(call).await;
            self.delay(true).await.map_err(|error| error.to_string()).and(answer)
        })
    }

    fn oldest_snapshot(&self) -> LocalBoxFuture<'_, Result<Option<u64>, Error>> {
        Box::pin(async { Ok(self.network.snapshot.get()) })
    }

    fn report(&self, health: Health) {
        self.network.health.replace(health);
    }

    fn encryption_key(&self) -> Option<String> {
        self.network.keys.borrow().get(&self.node).cloned()
    }

    fn report_rekeyed(&self, key: Option<String>) {
        self.network.rekeyed.borrow_mut().insert(self.node, key);
    }

    fn dead_after_ms(&self) -> Option<u64> {
        self.network.dead_after_ms.get()
    }
}
