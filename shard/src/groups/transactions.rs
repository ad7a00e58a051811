//! Lists the open transactions and the locks of the groups that a core leads.

use std::sync::Arc;

use pinion_state::transaction::{LockStatus, Open};

use super::Groups;
use crate::cluster_view::ClusterView;

impl Groups {
    /// Keeps track of whether a group leads and has open transactions.
    #[inline]
    pub(super) fn note_transactions(&mut self, at: usize) {
        let group = &self.members[at].group;
        let has_some = !group.machine.apply.state().transactions.open.is_empty() && group.leads_ready();
        if has_some {
            self.env.active_groups.transacting.insert(at);
        } else if self.env.active_groups.transacting.has(at) {
            self.env.active_groups.transacting.retain(|other| other != at);
        }
    }

    /// What the cores of this node know about the cluster, including whether it has transactions.
    #[must_use]
    pub const fn cluster_view(&self) -> &Arc<ClusterView> {
        &self.env.peers.cluster_view
    }

    /// See [`Options::linger_ms`](crate::Options::linger_ms).
    #[must_use]
    pub const fn linger_ms(&self) -> u64 {
        self.env.options.linger_ms
    }

    /// Changes [`Options::lock_wait_ms_max`](crate::Options::lock_wait_ms_max).
    pub const fn set_lock_wait_ms_max(&mut self, millis: u64) {
        self.env.options.lock_wait_ms_max = millis;
    }

    /// The locks that transactions hold or await in the groups that this core leads.
    #[must_use]
    pub fn locks(&self) -> Vec<LockStatus> {
        self.busy().flat_map(|member| member.group.locks(self.env.now.mono)).collect()
    }

    /// Whether [`Groups::open_transactions`] has any.
    #[must_use]
    pub const fn has_open_transactions(&self) -> bool {
        !self.env.active_groups.transacting.is_empty()
    }

    /// The transactions that are prepared or decided in the groups that this core leads.
    #[must_use]
    pub fn open_transactions(&self) -> Vec<Open> {
        let groups = self.env.active_groups.transacting.iter().map(|at| &self.members[at].group);
        let open = groups.flat_map(|group| {
            let open = group.machine.apply.state().transactions.open.iter();
            open.map(|(id, record_state)| Open {
                group: group.id,
                id: *id,
                record_state: record_state.clone(),
            })
        });
        open.collect()
    }
}
