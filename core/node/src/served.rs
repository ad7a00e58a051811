//! A running core: decides when it accepts clients, and logs what it reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use pinion_io::Mono;
use pinion_metrics::logging::NODE;
use pinion_metrics::storage;
use pinion_runtime::{Inbox, Machine, Outbox};
use pinion_server::turn::Core;
use pinion_server::turn::reporter::Reporter;
use pinion_shard::ReplicaHealth;
use pinion_state::Now;
use pinion_state::members::Level;
use pinion_wal::GroupId;
use tracing::{error, info, warn};

use super::troubles::{Seen, Troubles};

/// A member that has restarted waits so many milliseconds for the leaders of its groups before it lets clients in without them.
const LEADERS_AWAITED_MS: u64 = 5_000;
/// The same for the import of its users.
const USERS_AWAITED_MS: u64 = 2_000;

/// A core whose clients come when its groups serve.
pub(crate) struct Served {
    core: Core,
    /// How many groups were told to have halted.
    told: usize,
    /// What clients went through that was told.
    troubles: Troubles,
    /// Who answers the admin port, if there is one.
    reporter: Option<Reporter>,
    /// Whether the node is new: then clients wait until it has everything (M5).
    is_new: bool,
    /// Since when it waits only for leaders or for the feature level.
    waiting_since: Option<Mono>,
    /// Whether clients may come.
    is_open: bool,
    /// Until then, clients also wait for the cluster's users and the import of this node's files.
    users_awaited_until: Option<Mono>,
    /// Whether some group has not served since the start.
    is_starting: bool,
    healthy_cores: Arc<AtomicUsize>,
}

impl Served {
    /// Logs the groups that refuse to serve. `healthy_cores` counts this core once all its groups serve without damage.
    pub fn new(
        core: Core,
        reporter: Option<Reporter>,
        is_new: bool,
        healthy_cores: Arc<AtomicUsize>,
    ) -> Self {
        let groups = core.owner();
        for id in groups.ids() {
            if let Some(ReplicaHealth::Damaged(why) | ReplicaHealth::Halted(why)) = groups.replica_health(id)
            {
                refuses(id, why);
            }
        }
        Self {
            told: groups.halted().len(),
            core,
            troubles: Troubles::default(),
            reporter,
            is_new,
            waiting_since: None,
            users_awaited_until: None,
            is_open: false,
            is_starting: true,
            healthy_cores,
        }
    }

    /// Looks whether clients may come. Groups without a majority must not keep them from the others, nor operators from asking why.
    fn go_on_starting(&mut self, now: Mono) {
        let groups = self.core.owner();
        self.is_starting = !self.core.has_started();
        let accounts = &groups.cluster_view().accounts;
        if !self.is_starting && accounts.version() > 0 && accounts.has_import() {
            // An operator who has changed a password expects it to work at once.
            self.is_starting =
                now < *self.users_awaited_until.get_or_insert(now.plus_millis(USERS_AWAITED_MS));
        }
        if !self.is_starting
            && groups.ids().all(|id| matches!(groups.replica_health(id), Some(ReplicaHealth::Healthy)))
        {
            self.healthy_cores.fetch_add(1, Ordering::Relaxed);
        }
        self.is_open |= !self.is_starting;
        if self.is_open || self.is_new {
            return;
        }
        let leaderless = groups.leaderless();
        if leaderless.is_none() && (!groups.is_ready() || groups.has_minimum_level()) {
            self.waiting_since = None;
            return;
        }
        self.is_open = now >= self.waiting_since.get_or_insert(now).plus_millis(LEADERS_AWAITED_MS);
        match leaderless {
            _ if !self.is_open => {}
            Some((first, count)) => warn!(
                target: NODE,
                "{count} groups have no known leader, such as {first}. They answer TRYAGAIN or CLUSTERDOWN until a \
                 majority of their nodes is back. `pinionctl cluster status` shows which nodes are \
                 missing"
            ),
            None => warn!(
                target: NODE,
                "the store is still below feature level {}. It is raised once a majority of the nodes and the leader of \
                 group 0 run this release, and can write to their logs",
                Level::MIN.0
            ),
        }
    }

    /// Tells of damage that was found in tables.
    fn tell_damages(&self) {
        for damage in self.core.owner().engine().take_damages() {
            error!(target: NODE, "{}", storage::tell(&damage));
        }
    }

    /// Tells of groups that have halted while they served.
    fn tell(&mut self) {
        let groups = self.core.owner();
        for &id in &groups.halted()[self.told..] {
            if let Some(ReplicaHealth::Halted(why)) = groups.replica_health(id) {
                refuses(id, why);
            }
        }
        self.told = groups.halted().len();
    }
}

impl Machine for Served {
    fn turn(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox) {
        self.core.turn(now, inbox, outbox);
        if self.is_starting {
            self.go_on_starting(now.mono);
            if self.is_starting && self.users_awaited_until.is_some() {
                outbox.wake_at(now.mono.plus_millis(5));
            }
        }
        if self.core.owner().halted().len() > self.told {
            self.tell();
        }
        self.tell_damages();
        for line in self.core.owner_mut().take_remarks().into_iter().chain(self.core.take_claim_warning()) {
            warn!(target: NODE, "{line}");
        }
        for line in self.core.take_told().into_iter().chain(self.core.owner_mut().take_decisions()) {
            info!(target: NODE, "{line}");
        }
        let counted = self.core.counted();
        self.troubles.tell(Seen {
            clients_cut: counted.clients_cut,
            inputs_refused: counted.inputs_refused,
            replies_refused: counted.replies_refused,
        });
        self.troubles.tell_outages(self.core.owner(), self.is_open, now.mono);
        if let Some(reporter) = &mut self.reporter {
            reporter.after_turn(&self.core, self.is_starting, now.mono, outbox);
        }
    }

    fn background(&mut self, outbox: &mut Outbox) {
        self.core.background(outbox);
        self.tell_damages();
    }

    fn is_ready(&self) -> bool {
        self.is_open
    }
}

fn refuses(id: GroupId, why: &str) {
    error!(target: NODE, "group {id} refuses to serve: {why}");
}
