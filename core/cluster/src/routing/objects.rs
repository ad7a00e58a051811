//! What the cores share with the thread that stores the [files of S3 objects](pinion_gateway::blobs).

use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use pinion_gateway::blobs::{Health, Member, Placement, View};
use pinion_shard::cluster_view::ClusterView;
use pinion_state::Layout;
use pinion_state::catalog::settings::Setting;
use pinion_state::limits::{MEMBERS_MAX, REPLICATION_FACTOR};
use tokio::sync::{mpsc, oneshot};

/// The reads of backups that wait for that thread.
const FETCHES_MAX: usize = 16;

pub(crate) type Fetched = Result<Bytes, String>;
/// A backup's request for some bytes of the file of a blob.
pub type Fetch = (u128, Range<u64>, oneshot::Sender<Fetched>);

/// A node's store of object files, if it has one. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Objects(Arc<OnceLock<Store>>);

#[derive(Debug)]
struct Store {
    cluster_view: Arc<ClusterView>,
    cluster: u128,
    replication_factor: Option<u8>,
    health: Mutex<Health>,
    /// See [`Objects::rekeyed`].
    rekeyed: Mutex<Option<String>>,
    fetches: mpsc::Sender<Fetch>,
}

impl Objects {
    /// Announces that the node has a store, which must answer the returned requests.
    pub fn enable(&self, cluster_view: Arc<ClusterView>, layout: &Layout) -> mpsc::Receiver<Fetch> {
        let (fetches, receiver) = mpsc::channel(FETCHES_MAX);
        let (cluster, replication_factor) = (layout.cluster.0, layout.replication_factor);
        self.0
            .set(Store {
                cluster_view,
                cluster,
                replication_factor,
                health: Mutex::default(),
                rekeyed: Mutex::default(),
                fetches,
            })
            .expect("a node has one store");
        receiver
    }

    /// The members, as this node knows them.
    pub fn view(&self) -> Option<View> {
        let store = self.0.get()?;
        let (list, catalog) = (store.cluster_view.members(), store.cluster_view.catalog()?);
        let members = Vec::from_iter(list.replicas.iter().map(|replica| {
            let node = replica.node().0;
            let record = catalog.nodes.get(&node).cloned().unwrap_or_default();
            Member { node, zone: record.zone, is_leaving: record.is_leaving }
        }));
        let first = store
            .replication_factor
            .map_or(members.len().clamp(REPLICATION_FACTOR.into(), MEMBERS_MAX) as u64, u64::from);
        let copies = Setting::named("replication-factor")
            .expect("it is a setting")
            .value(&catalog.settings)
            .unwrap_or(first);
        Some(View {
            cluster: store.cluster,
            age: list.version + catalog.version,
            placement: Placement { copies, members },
        })
    }

    /// The setting `dead-after`, unless the operator has turned repairs off.
    pub fn dead_after_ms(&self) -> Option<u64> {
        let catalog = self.0.get()?.cluster_view.catalog()?;
        let value = |name| Setting::named(name).expect("it is a setting").value(&catalog.settings);
        value("dead-after").filter(|_| value("scheduler") == Some(1) && value("repair-jobs") != Some(0))
    }

    pub fn report(&self, health: Health) {
        if let Some(store) = self.0.get() {
            *store.health.lock().unwrap_or_else(PoisonError::into_inner) = health;
        }
    }

    /// The last report. If the members have changed since, all count as behind.
    pub fn health(&self) -> Option<Health> {
        let placement = self.view()?.placement;
        let health = self.0.get()?.health.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if health.placement == placement {
            return Some(health);
        }
        Some(Health {
            behind: placement.members.iter().map(|member| member.node).collect(),
            placement,
            ..health
        })
    }

    /// Takes the id of the node's encryption key if no file waits for a new key.
    pub fn report_rekeyed(&self, key: Option<String>) {
        if let Some(store) = self.0.get() {
            *store.rekeyed.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(key.unwrap_or_else(|| "pending".to_owned()));
        }
    }

    /// The last such id, or `pending`. `None` without an S3 gateway.
    pub fn rekeyed(&self) -> Option<String> {
        let store = self.0.get()?;
        store.rekeyed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Why a node may have the only copy of an object.
    pub(crate) fn need_of(&self, node: u64, is_running: bool) -> Option<String> {
        let health = self.health()?;
        if is_running { need_of(health, node) } else { need_of_stopped(health, node) }
    }

    /// Asks the store for some bytes of a file. The error is the text of a reply.
    pub(crate) fn fetch(
        &self,
        id: u128,
        bytes: Range<u64>,
    ) -> Result<oneshot::Receiver<Fetched>, &'static str> {
        let store = self.0.get().ok_or("NOOBJECT this node stores no S3 objects. Start it with s3-port")?;
        let (sender, receiver) = oneshot::channel();
        store
            .fetches
            .try_send((id, bytes, sender))
            .map(|()| receiver)
            .map_err(|_| "TRYAGAIN too many backups read S3 objects")
    }
}

fn need_of(Health { placement, behind, .. }: Health, node: u64) -> Option<String> {
    let member = placement.members.iter().find(|member| member.node == node)?;
    if placement.copies == 1 && !member.is_leaving {
        return Some(format!(
            "node {node:012x} may have the only copy of S3 objects: run `pinionctl cluster decommission` first"
        ));
    }
    let other = behind.into_iter().find(|other| *other != node)?;
    Some(format!(
        "node {other:012x} may still need S3 objects from node {node:012x}: try again when `pinionctl cluster status` succeeds"
    ))
}

/// Other nodes may be lost too, and stay behind. So it is enough that each object has one holder that is not.
fn need_of_stopped(health: Health, node: u64) -> Option<String> {
    let holders = health.placement.members.len().min(health.placement.copies as usize);
    let in_doubt = 1 + health.behind.iter().filter(|other| **other != node).count();
    (in_doubt >= holders && need_of(health, node).is_some()).then(|| {
        format!(
            "node {node:012x} is stopped, and may have the only copies of S3 objects. Start it, or copy its objects/ to a \
             member, and try again when no other node lacks files. If it is lost, give them up with --lose-objects"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_node_is_needed_if_all_other_holders_of_an_object_may_be_behind() {
        let is_needed = |copies, nodes, behind: &[u64]| {
            let members = Vec::from_iter((1..=nodes).map(|node| Member { node, ..Member::default() }));
            let placement = Placement { copies, members };
            need_of_stopped(Health { placement, behind: behind.to_vec(), missing: 0 }, 1).is_some()
        };
        assert!(is_needed(3, 5, &[2, 3]) && is_needed(3, 2, &[2]) && is_needed(1, 3, &[]));
        assert!(!is_needed(3, 3, &[1, 2]) && !is_needed(3, 5, &[2]) && !is_needed(2, 3, &[1]));
    }

    #[test]
    fn a_node_is_needed_while_another_is_behind_or_it_has_the_only_copies() {
        let is_needed = |copies, is_leaving, behind: &[u64]| {
            let members = vec![
                Member { node: 1, is_leaving, ..Member::default() },
                Member { node: 2, ..Member::default() },
            ];
            need_of(
                Health { placement: Placement { copies, members }, behind: behind.to_vec(), missing: 0 },
                1,
            )
            .is_some()
        };
        assert!(is_needed(3, false, &[2]) && is_needed(1, false, &[]) && is_needed(1, true, &[1, 2]));
        assert!(!is_needed(3, false, &[1]) && !is_needed(1, true, &[]));
    }
}
