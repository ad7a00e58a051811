//! Passes the node's files to the [users that its cluster shares](pinion_shard::cluster_view::accounts), and keeps two marker files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pinion_command::acl::{Users, shared};
use pinion_config::Config;
use pinion_gateway::access::AccessKeys;
use pinion_metrics::logging::NODE;
use pinion_shard::cluster_view::ClusterView;
use pinion_shard::cluster_view::accounts::{Import, SharedAccounts};
use pinion_state::catalog::accounts::{Accounts, Files, Scope};
use tracing::{info, warn};

use super::{NodeError, acl_file, bootstrap};

/// Exists if the cluster shares its users, or is new. It outlasts the loss of the node's replica of group 0.
pub(super) const SHARED: &str = "SHARED_USERS";
/// An operator creates it to put the node's files in force without a login.
const LOAD: &str = "LOAD_USERS";

/// The import of a start or a reload.
pub(super) const MERGE: Import = Import::Merge(shared::compare);

/// What `requirepass`, the text of the ACL file and the access keys say.
///
/// # Errors
/// If the ACL file is invalid.
pub(super) fn files(
    config: &Config,
    text: Option<&[u8]>,
    keys: Option<&AccessKeys>,
) -> Result<Files, String> {
    let users = acl_file::users(config, text, &Users::default())?;
    let default_user = config.password.is_some() || text.is_some_and(shared::defines_default_user);
    let scope = Scope { default_user, other_users: text.is_some(), keys: keys.is_some() };
    Ok(shared::files(&users, scope, keys))
}

/// Makes a cluster that is about to be created share its users. Call it before the layout is stored.
pub(super) fn mark_new_cluster(directory: &Path, files: &Files) -> Result<(), NodeError> {
    let none = Accounts::default();
    if !none.has_room_for(&none.differences(files)) {
        warn!(target: NODE, "the users and access keys are too large to share, so each node keeps its own");
        return Ok(());
    }
    bootstrap::create_marker(directory, SHARED)
        .map_err(|cause| NodeError::System { what: "cannot record that the users are shared", cause })
}

/// The handle of the thread that reads files.
#[derive(Clone)]
pub(super) struct SharedUsers {
    directory: PathBuf,
    cluster_view: Arc<ClusterView>,
}

impl SharedUsers {
    /// Call it before the cores open.
    pub fn open(directory: &Path, cluster_view: Arc<ClusterView>, files: Files, is_new: bool) -> Self {
        let this = Self { directory: directory.to_owned(), cluster_view };
        if directory.join(SHARED).exists() {
            this.accounts().expect(true);
            if !is_new {
                this.accounts().require_lease();
            }
        }
        this.accounts().set_files(files, Some(this.take_import()));
        this
    }

    pub fn accounts(&self) -> &SharedAccounts {
        &self.cluster_view.accounts
    }

    /// How files that were just read are to be imported. A request to load them counts once.
    pub fn take_import(&self) -> Import {
        if !self.directory.join(LOAD).exists() {
            return MERGE;
        }
        match bootstrap::remove(&self.directory, LOAD) {
            // Its files are in force anyway.
            Ok(()) if !self.accounts().are_shared() => return MERGE,
            Ok(()) => info!(target: NODE, "found {LOAD}: this node's files replace the users of the cluster"),
            Err(cause) => {
                warn!(target: NODE, "{LOAD} is ignored, because it cannot be removed: {cause}");
                return MERGE;
            }
        }
        Import::Replace
    }

    /// Keeps the marker up to date. After a failure, the next call tries again.
    pub fn update_marker(&self) {
        let (accounts, directory) = (self.accounts(), &self.directory);
        if accounts.version() > 0
            && !accounts.is_expected()
            && bootstrap::create_marker(directory, SHARED).is_ok()
        {
            accounts.expect(true);
        }
    }
}
