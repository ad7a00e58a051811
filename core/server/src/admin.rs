//! Handlers of the commands that address the server instead of keys.
//!
//! `pinion_command` declares and parses commands, and most other parts depend on it. These handlers
//! are a layer above those parts: they inspect and change them through a [`Context`].
//!
//! | module | commands |
//! |---|---|
//! | `local` | PING, HELLO, CONFIG and others that need only the connection and the settings |
//! | `report` | INFO, PINION STAGES and others that query every core |
//! | `info`, `keyspace`, `memory` | the text of INFO and MEMORY |
//! | `clients`, `listing` | CLIENT, WAIT, MONITOR |
//! | `users`, `shared_users` | ACL, PINION USERS |
//! | `cluster`, `replicas` | CLUSTER, PINION GROUPS, PINION GROUP |
//! | `sentinel` | SENTINEL |
//! | `slowness`, `spikes`, `watching` | SLOWLOG, LATENCY, PINION LATENCY |
//! | `keyviz` | PINION KEYVIZ |
//! | `catalog`, `locks` | PINION CATALOG, PINION JOB, PINION PLAN, PINION LOCKS |
//! | `debug` | DEBUG |

mod catalog;
mod clients;
mod cluster;
mod debug;
pub mod info;
mod keyspace;
mod keyviz;
mod listing;
mod local;
mod locks;
pub mod memory;
pub mod replicas;
mod report;
mod sentinel;
mod shared_users;
pub mod slowness;
mod spikes;
mod users;
mod watching;

use std::collections::VecDeque;

use listing::Listing;
use pinion_cluster::exchange::Exchange;
use pinion_cluster::exchange::message::Subject;
use pinion_cluster::routing::Cluster;
use pinion_command::acl::Access;
use pinion_config::Live;
use pinion_mesh::blocking_job::BlockingJob;
use pinion_mesh::publish::Seen;
use pinion_metrics::{Observer, TurnClock};
use pinion_runtime::budget::Account;
use pinion_shard::Groups;
use pinion_state::CoreId;
pub use report::counters;
pub use watching::sample;

use crate::connection::{Connections, Sender};
use crate::pubsub::{self, Bus};
use crate::settings::Settings;

/// The admin commands that one core has in progress.
#[derive(Default)]
pub struct Admin {
    /// Unfinished CLIENT LIST requests, oldest first.
    listings: VecDeque<Listing>,
    /// The key counts that INFO waits for.
    pub counts: keyspace::Counts,
    /// This turn's questions to sibling cores: the core, the gathering, the subject and its details.
    questions: Vec<(u16, u32, Subject, Vec<u8>)>,
    /// This turn's blocking jobs, each with the gathering that awaits it.
    blocking_jobs: Vec<(u32, BlockingJob)>,
    /// The questions [`Subject::Look`] that are unanswered: the core, the gathering and the part.
    looks: Vec<(CoreId, u32, u32)>,
    /// A reusable buffer for encoding a reply.
    reply: Vec<u8>,
    sentinel: sentinel::Watch,
    pub shared_users: shared_users::SharedUsers,
    /// Whether a client sent SHUTDOWN in this turn.
    pub stop_asked: bool,
}

/// The admin state together with the parts that the handlers inspect and change.
pub struct Context<'a> {
    pub state: &'a mut Admin,
    pub settings: &'a Settings,
    pub live: &'a mut Seen<Live>,
    pub clock: &'a mut TurnClock,
    pub access: &'a mut Access,
    pub account: &'a mut Account,
    pub observer: &'a mut Observer,
    pub owner: &'a mut Groups,
    pub cluster: &'a mut Cluster,
    pub exchange: &'a mut Exchange,
    pub connections: &'a mut Connections,
    pub bus: &'a mut Bus,
}

impl Context<'_> {
    /// Applies changed settings to every part. Runs at the start of a turn and after CONFIG SET. Returns whether any has changed.
    pub fn refresh_settings(&mut self) -> bool {
        let has_changed = self.live.look();
        if has_changed {
            self.clock.tracking = self.live.latency_tracking;
            self.observer.slow.set_log(self.live.slowlog_above_micros, self.live.slowlog_max);
            self.observer.spikes.set_threshold(self.live.latency_monitor_millis);
            configure_groups(self.owner, self.live, self.settings);
        }
        if self.account.follow_maxmemory(self.live.maxmemory, self.settings.buffer_bytes) {
            self.owner.engine().divide_pool(self.account.pool_bytes());
        }
        self.account.out_of_space = self.owner.cluster_view().is_short_of_space();
        self.connections.follow_timeout(&self.live.clients);
        has_changed
    }

    /// Applies changed users to the connections. Runs at the start of a turn and after a change.
    pub fn refresh_users(&mut self) -> bool {
        let has_changed = self.access.users.look();
        if has_changed {
            for (conn, reason, object) in self.connections.follow_users(self.access) {
                self.note_denial(conn, reason, &object, None);
            }
        }
        has_changed
    }

    const fn bus(&mut self) -> pubsub::Context<'_> {
        let Self { bus, connections, cluster, live, clock, owner, .. } = self;
        pubsub::Context { bus, connections, cluster, live, clock, groups: owner }
    }

    const fn sender(&mut self) -> Sender<'_> {
        Sender { connections: self.connections, exchange: self.exchange, cluster: self.cluster }
    }
}

/// Passes the run-time settings to the groups of one of `cores` cores.
pub fn configure_groups(owner: &mut Groups, live: &Live, settings: &Settings) {
    // A member of a cluster sends a refused request again instead.
    owner.set_lock_wait_ms_max(if settings.neighbours.is_none() { live.request_timeout_ms } else { 0 });
    owner.discard_history();
    owner.stream_replies_above(pinion_state::limits::WHOLE_REPLY_BYTES_MAX);
    owner.set_leading(live.is_drained, live.spreads_leaderships);
    owner.engine().set_disk_bytes_per_second(live.disk_bytes_per_second);
    owner.engine().set_scrub_bytes_per_second(live.scrub_bytes_per_second.div_ceil(settings.cores.into()));
}
