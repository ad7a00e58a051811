//! The file `PEERS`: the last known peer addresses of the other members, and the feature level.
//!
//! A node that joined may have been told of one member only. With this file it finds the cluster after a restart,
//! even if that member is gone. The file is a hint: the handshake checks every node, and a damaged file is ignored.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pinion_cluster::routing::peers::leaders::Leaders;
use pinion_metrics::logging::NODE;
use pinion_protocol::endpoint::Endpoint;
use pinion_runtime::text_file::{self, SETTINGS_BYTES_MAX};
use pinion_shard::cluster_view::ClusterView;
use pinion_state::members::Level;
use pinion_state::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use tracing::warn;

const FILE: &str = "PEERS";

/// The contents of the file, as JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Contents {
    /// A forced recovery changes it. The former members are then not dialed.
    cluster: String,
    members: BTreeMap<u64, Endpoint>,
    /// The feature level in force. Release 0.3 stores none.
    #[serde(default)]
    level: u16,
}

fn read(path: &Path) -> Option<Contents> {
    serde_json::from_str(&text_file::read_settings(path).ok()?).ok()
}

/// The feature level and the endpoints of the other members when the node last ran. Without the file, these are
/// level 0 and none.
pub(super) fn last_known(directory: &Path) -> (Level, Vec<Endpoint>) {
    let known = |contents: Contents| (Level(contents.level), contents.members.into_values().collect());
    read(&directory.join(FILE)).map(known).unwrap_or_default()
}

/// Keeps the file up to date. It runs on the thread that started the cores.
pub(super) struct AddressBook {
    path: PathBuf,
    stored: Contents,
    leaders: Arc<Leaders>,
    cluster_view: Arc<ClusterView>,
    /// Whether the last write failed, and was logged.
    has_failed: bool,
}

impl AddressBook {
    /// Reads the file, and makes the cores dial the members in it.
    pub fn open(
        directory: &Path,
        cluster: ClusterId,
        leaders: Arc<Leaders>,
        cluster_view: Arc<ClusterView>,
    ) -> Self {
        let (path, cluster) = (directory.join(FILE), format!("{:032x}", cluster.0));
        let stored = read(&path).filter(|read| read.cluster == cluster);
        let stored = stored.unwrap_or(Contents { cluster, members: BTreeMap::new(), level: 0 });
        leaders.remember(&stored.members);
        Self { path, stored, leaders, cluster_view, has_failed: false }
    }

    /// Rewrites the file if a member has come, gone or moved, or if the level has risen.
    pub fn update(&mut self) {
        let (mut contents, members) = (self.stored.clone(), self.cluster_view.members());
        contents.level = self.cluster_view.level().0;
        contents.members.extend(self.leaders.reached());
        contents.members.retain(|node, _| members.has(NodeId(*node)));
        if contents == self.stored {
            return;
        }
        let text = serde_json::to_vec(&contents).expect("it is numbers and text");
        let written = text_file::replace(&self.path, &text, SETTINGS_BYTES_MAX);
        match &written {
            Ok(()) => self.stored = contents,
            Err(_) if self.has_failed => {}
            Err(cause) => warn!(
                target: NODE,
                "cannot store the addresses of the members in {}: {cause}; retrying. Until then, a restart \
                 needs a running member in --nodes",
                self.path.display()
            ),
        }
        self.has_failed = written.is_err();
    }
}
