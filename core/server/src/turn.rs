//! The event loop of one core. One iteration, a turn, handles all pending events as a batch.
//!
//! [`Core`] holds the parts of a core and calls them in this order:
//!
//! ```text
//! 0 disk       apply and answer the writes whose I/O completed
//! 1 messages   execute the requests of other cores, and deliver their replies
//! 2 parse      parse client input within a budget, answer its direct reads, and log its round
//! 3 send       run the coordinator, and send one message to each other core or node that has requests
//! 4 execute    execute this core's reads, then submit its write batches
//! 5 groups     propose and log the submitted batches
//! 6 replies    send one buffer to each client, and one message to each requesting core
//! 7 deadline   tell the host when the next turn is due
//! ```
//!
//! A turn skips the phases that can have no work. See [`Core::may_skip_groups`].
//!
//! Tasks of the groups run under a time budget in phase 0 and after phase 5. Background tasks run in
//! a separate call after the host has sent the turn's output, so a reply never waits for them.
//!
//! | module | job |
//! |---|---|
//! | `events` | passes events and messages to the parts |
//! | `window` | parses and starts the next commands of a connection |
//! | `direct` | answers reads at once, if this core leads their groups |
//! | `order` | chooses how any other command runs, and whether it waits |
//! | `rounds` | adds writes to the round of this core |
//! | `spread` | runs pipelines across cores and nodes as windows and validated reads |
//! | `keys` | sends other commands on keys to their group, or to the coordinator |
//! | `dispatch` | passes the remaining commands to their handlers |
//! | `transaction` | MULTI, EXEC and WATCH |
//! | `coordination` | commands with keys in several groups |
//! | `replica_reads` | reads from the local replica |
//! | `streamed` | requests the chunks of streamed replies |
//! | `script`, `shipping` | scripts and functions, and the core that runs them |
//! | `notes` | requests to the coordinators of other cores |
//! | `pubsub` | pub/sub commands and CLIENT TRACKING |
//! | `ranges` | new routes, and requests that old ones have misled |
//! | `retry` | delays commands that a retry would reorder or fail |
//! | `user_lease` | delays commands while the node may have outdated users, or lacks the minimum level |
//! | `shutdown` | stops the core gracefully |
//! | `figures`, `reporter` | supply the admin port with this core's metrics |

mod bounds;
mod coordination;
mod direct;
mod dispatch;
mod division;
mod events;
mod figures;
mod keys;
mod notes;
mod order;
mod pubsub;
mod ranges;
mod replica_reads;
pub mod reporter;
mod retry;
mod rounds;
mod script;
mod shipping;
mod shutdown;
mod spread;
mod streamed;
mod transaction;
mod user_lease;
mod window;

use pinion_io::Mono;
use std::rc::Rc;

pub use figures::Draw;
use pinion_cluster::coordinator::Coordinator;
use pinion_cluster::exchange::retry::Retries;
use pinion_cluster::exchange::{self, Collector as _, Exchange, message};
use pinion_cluster::routing::Cluster;
use pinion_cluster::routing::route::{Owners, Routes};
use pinion_command::acl::{Access, Passwords};
use pinion_config::Live;
use pinion_io::Ticks;
use pinion_io::disk::SyncTimes;
use pinion_io::task::{Class, Tasks};
use pinion_mesh::publish::Seen;
use pinion_metrics::counters::Counters;
use pinion_metrics::series::Sample;
use pinion_metrics::slow::Slow;
use pinion_metrics::spikes::Spikes;
use pinion_metrics::stages::Stages;
use pinion_metrics::stalls::Stall;
use pinion_metrics::{Observer, TurnClock};
use pinion_runtime::budget::Account;
use pinion_runtime::{Inbox, Machine, Outbox};
use pinion_script::Scripts;
use pinion_shard::Groups;
use pinion_shard::cluster_view::accounts::SharedAccounts;
use pinion_state::members::Level;
use pinion_state::transaction::Link;
use pinion_state::{CoreId, Now};
use shutdown::Shutdown;
use user_lease::UserLease;

use crate::admin::{self, Admin};
use crate::connection::conn::Conns;
use crate::connection::router::{Record, ReplyRouter};
use crate::connection::{Connections, Sender};
use crate::pubsub::Bus;
pub use crate::settings::Settings;

/// Time for tasks of clients, groups and apply in one turn.
const TASK_MICROS: u64 = 500;
/// Time for background tasks in one slice: what comes meanwhile waits so long. With 50 the median of a lone GET was a fifth longer, and
/// compactions were no faster.
const BACKGROUND_MICROS_MIN: u64 = 10;
/// The first slice behind a turn is as long as that took, up to this …
const BACKGROUND_MICROS: u64 = 50;
/// … or to this once background work is behind; twice as much with each further step of its backlog. A turn of a thousand busy groups
/// takes milliseconds.
const BEHIND_MICROS: u64 = 500;

/// A core looks at all its parts at least this often while it takes turns, because not every other thread wakes it.
const FULL_TURN_MILLIS: u64 = 1;

/// The same for the same run and core.
fn seed_of(run_id: &str, core: CoreId) -> u64 {
    run_id.bytes().fold(u64::from(core.0), |seed, byte| seed.wrapping_mul(0x0100_0000_01b3) ^ u64::from(byte))
}

/// The state of one pinned thread, as a list of its parts.
pub struct Core {
    /// The settings that are fixed at start-up.
    settings: Rc<Settings>,
    /// The settings that can change at run time, as of this turn.
    live: Seen<Live>,
    clock: TurnClock,
    connections: Connections,
    exchange: Exchange,
    /// The bytes of delivered replies from other cores that still count against their budget.
    arrived_bytes: usize,
    coordinator: Coordinator,
    /// The flight of the last job, with its connection and whether it only reads, until the coordinator runs.
    job_flight: Option<(u32, (pinion_runtime::ConnId, bool))>,
    notes: notes::Notes,
    scripts: Rc<Scripts>,
    /// The user of shipped scripts.
    unrestricted: pinion_command::acl::Identity,
    bus: Bus,
    cluster: Cluster,
    /// The count of the owner's catalog changes that the routes reflect.
    catalog_changes: u64,
    /// The Raft groups of this core.
    owner: Groups,
    admin: Admin,
    access: Access,
    account: Account,
    observer: Observer,
    shutdown: Shutdown,
    user_lease: UserLease,
    /// The tasks that the groups spawn.
    tasks: Tasks,
    /// Before this time, nothing is due unless an event, the disk or a task asks for it.
    next_full_turn: Mono,
    /// The deadline of all parts but the connections, as of the last turn that could change it.
    deadline: Option<Mono>,
    /// Whether this turn has done more than answer direct reads and note sends.
    is_full_turn: bool,
    /// The duration of the last turn. The next background slice may take as long.
    turn_micros: u64,
    /// Seeded from the run id, which the host draws.
    random: fastrand::Rng,
    /// The event loop is generic and large. Through these pointers, only the crate that calls [`Core::new`]
    /// compiles it, rather than each crate that drives a core.
    run_turn: fn(&mut Self, Now, &mut Inbox, &mut Outbox),
    run_background: fn(&mut Self, &mut Outbox),
}

impl Core {
    /// A core over its opened groups. `tasks` are those that the groups spawn into.
    #[must_use]
    pub fn new(settings: Rc<Settings>, mut owner: Groups, tasks: Tasks, ticks: Rc<dyn Ticks>) -> Self {
        let routes = Routes::of(owner.layout());
        owner.engine().join(&settings.compaction_pool, settings.core.0.into());
        let Settings { node, core, cores, port, value_bytes_max, protected, ref budgets, .. } = *settings;
        assert!(core.0 < cores, "core {core} of {cores}");
        let (live, neighbours) = (settings.live.seen(), settings.neighbours.as_ref());
        admin::configure_groups(&mut owner, &live, &settings);
        if neighbours.is_none() {
            owner.use_epochs();
        }
        let seed = seed_of(&settings.run_id, core);
        let link = Link::new(node, seed, tasks.spawner(), Owners::of(&routes));
        let session = u128::from(seed) << 64 | u128::from(node.0);
        let kept_bytes = match neighbours {
            Some(_) => budgets.proposals.reservation().bytes(),
            None => budgets.proposals.fair_bytes() as usize,
        };
        let retries = Retries::new(session, kept_bytes);
        let router = ReplyRouter::new(core, cores, budgets, retries);
        let connections = Connections::new(core, router, budgets, value_bytes_max, settings.traffic.seen());
        let mut cluster = Cluster::new(
            node,
            core,
            port,
            routes,
            settings.cluster.as_ref(),
            neighbours,
            settings.objects.clone(),
        );
        cluster
            .peering
            .iter_mut()
            .for_each(|peering| peering.links.check_starts(owner.cluster_view().clone()));
        let mut this = Self {
            coordinator: Coordinator::new(link),
            arrived_bytes: 0,
            job_flight: None,
            notes: notes::Notes::default(),
            unrestricted: pinion_command::acl::Identity::unrestricted(),
            scripts: Rc::new(Scripts::new(settings.busy_scripts.clone())),
            clock: TurnClock::new(ticks, live.latency_tracking),
            connections,
            exchange: Exchange::new(node, core, cores, neighbours),
            bus: Bus::new(node, core, cores, settings.memory_bytes_max, settings.audience.seen()),
            cluster,
            catalog_changes: 0,
            owner,
            admin: Admin::default(),
            access: Access::new(
                settings.users.seen(),
                Passwords::new(&settings.password_seed, core.0),
                protected,
            ),
            account: Account::new(core, cores, budgets, &settings.usage),
            observer: Observer::new(
                Slow::new(live.slowlog_above_micros, live.slowlog_max),
                Spikes::new(live.latency_monitor_millis),
            ),
            shutdown: Shutdown::default(),
            user_lease: UserLease::default(),
            tasks,
            next_full_turn: Mono(0),
            deadline: None,
            is_full_turn: true,
            turn_micros: 0,
            random: fastrand::Rng::with_seed(seed),
            run_turn: Self::run_turn,
            run_background: Self::run_background,
            settings,
            live,
        };
        // No client may connect while the users of the files are in force.
        this.follow_shared_users();
        this
    }

    /// Makes the core report the durations of its disk syncs, which `times` measures.
    #[must_use]
    pub fn timing_syncs(mut self, times: Rc<SyncTimes>) -> Self {
        self.observer.time_syncs(times);
        self
    }

    /// The groups, for tests and tools.
    #[must_use]
    pub const fn owner(&self) -> &Groups {
        &self.owner
    }

    /// Whether the groups of this core serve, and the feature level has risen to its minimum.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.owner.is_ready() && self.owner.has_minimum_level()
    }

    /// The groups, for tests and tools between turns.
    pub const fn owner_mut(&mut self) -> &mut Groups {
        self.next_full_turn = Mono(0);
        &mut self.owner
    }

    /// Replaces the budgets for replies while the node is idle, for tests.
    pub fn set_reply_budgets(&mut self, budgets: &pinion_runtime::budget::memory_budget::Budgets) {
        self.connections.router.set_budgets(budgets);
    }

    /// Makes jobs build even small collections in steps.
    pub fn use_small_steps(&self) {
        self.coordinator.link.use_small_steps();
    }

    /// The connections.
    #[must_use]
    pub const fn conns(&self) -> &Conns {
        &self.connections.router.conns
    }

    /// Replies that are awaited, or whose send is not submitted.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.connections.router.flights.held() + self.connections.router.gatherings.count()
    }

    /// The requests that took longest.
    #[must_use]
    pub const fn slow(&self) -> &Slow {
        &self.observer.slow
    }

    /// The measured stages.
    #[must_use]
    pub const fn stages(&self) -> &Stages {
        &self.observer.stages
    }

    /// The totals since start-up, without gauges. Cheap enough for every turn.
    #[must_use]
    pub fn counted(&self) -> &Counters {
        &self.connections.router.counters
    }

    /// The totals since start-up, and the current gauges.
    #[must_use]
    pub fn counters(&self) -> Counters {
        admin::counters(&self.connections.router, &self.owner, &self.observer, &self.clock)
    }

    /// The latency histograms of this core.
    #[must_use]
    pub fn sample(&self) -> Sample {
        admin::sample(self.settings.core, &self.connections.router, &self.observer, self.clock.now.mono)
    }

    /// Takes the log messages about other nodes.
    pub fn take_told(&mut self) -> Vec<String> {
        self.cluster.peering.as_mut().map_or_else(Vec::new, |peering| peering.links.take_told())
    }

    /// Whether this core has closed a connection to another node for an invalid message.
    #[must_use]
    pub fn has_rejected_peer(&self) -> bool {
        self.cluster.peering.as_ref().is_some_and(|peering| peering.links.has_rejected())
    }

    /// Checks the invariants that hold between turns.
    ///
    /// # Panics
    /// If one is violated.
    pub fn check(&self) {
        self.connections.check();
        self.exchange.check();
        assert_eq!(self.arrived_bytes, 0, "a turn has kept budget for replies between cores");
        self.observer.stages.check();
    }

    #[inline]
    const fn sender(&mut self) -> Sender<'_> {
        Sender { connections: &mut self.connections, exchange: &mut self.exchange, cluster: &self.cluster }
    }

    #[inline]
    const fn exchange(&mut self) -> exchange::Context<'_, ReplyRouter> {
        let Self { exchange, owner, cluster, clock, connections, .. } = self;
        exchange::Context { state: exchange, owner, cluster, clock, collector: &mut connections.router }
    }

    fn admin(&mut self) -> admin::Context<'_> {
        let Self {
            settings,
            live,
            clock,
            access,
            account,
            observer,
            owner,
            cluster,
            exchange,
            connections,
            bus,
            ..
        } = self;
        let state = &mut self.admin;
        admin::Context {
            state,
            settings,
            live,
            clock,
            access,
            account,
            observer,
            owner,
            cluster,
            exchange,
            connections,
            bus,
        }
    }

    /// Advances the clock, and takes over what other threads published since the last turn. Returns whether
    /// the settings or the users have changed.
    fn begin_turn(&mut self, now: Now, inbox: &mut Inbox) -> bool {
        if self.cluster.peering.is_some() {
            self.look_at_user_lease(now.mono);
        }
        let mut admin = self.admin();
        let has_changed = admin.refresh_settings() | admin.refresh_users();
        self.clock.begun_ticks = self.clock.counter();
        self.clock.now = now;
        self.clock.turn += 1;
        let per_micro = self.clock.ticks.per_micro();
        self.connections.router.finish_recording(&mut self.observer, inbox.sent_at_ticks(), per_micro);
        self.connections.router.counters.turns += 1;
        self.connections.begin_turn(&self.clock);
        self.owner.pass_time(now);
        let timeout_ms = self.live.request_timeout_ms;
        self.exchange().begin_retries(timeout_ms);
        if self.cluster.peering.is_some() {
            self.follow_leaders();
            self.admin().dismiss_sentinel_clients();
        }
        self.bus().begin_turn();
        self.observer.note_away(inbox.away(), &self.clock);
        has_changed
    }

    /// Whether the groups, the coordinator and the bus can do without this turn so far. If the turn then only answers
    /// direct reads and notes sends, it skips them, and their deadline stays as it is.
    #[inline]
    fn may_skip_groups(&mut self, inbox: &Inbox) -> bool {
        self.clock.now.mono < self.next_full_turn
            && !inbox.is_empty()
            && !self.owner.has_news()
            && !self.tasks.is_any_ready()
    }

    #[inline]
    fn follow_leaders(&mut self) {
        if self.exchange().refresh_leaders() {
            self.connections.set_quorum_copies(self.cluster.quorum_copies());
            self.bus().follow_leaders();
            self.admin().announce_lost_nodes();
        }
    }

    /// Phase 0.
    fn begin_groups(&mut self) {
        let begun = self.clock.counter();
        self.tasks.run(Class::Apply, TASK_MICROS);
        self.owner.collect(&mut self.connections.router);
        self.connections.router.mark_answered(begun, self.clock.counter());
        self.follow_catalog();
    }

    /// Phases 3 and 4.
    fn depart(&mut self, outbox: &mut Outbox) {
        self.exchange().append_round();
        let Self { exchange, owner, cluster, clock, connections, coordinator, live, .. } = self;
        exchange::Context { state: exchange, owner, cluster, clock, collector: &mut connections.router }
            .advance_rounds(&coordinator.link, live.request_timeout_ms);
        self.run_coordinator();
        if self.connections.router.has_streamed() {
            self.request_chunks();
        }
        let parsed = self.clock.counter();
        self.bus().follow_listeners();
        self.connections.mark_own_flights(parsed);
        self.exchange().send(parsed, outbox);
        self.admin().ask(outbox);
        if self.exchange.has_local_requests() {
            self.connections.portion().look();
            self.exchange().execute_own(parsed);
        }
        if self.exchange.has_parked() {
            self.exchange().serve_parked();
        }
    }

    /// Phase 5. Returns whether tasks are still ready to run.
    fn run_groups(&mut self, outbox: &mut Outbox) -> bool {
        // With peers, the level waits until all of them have it.
        if self.cluster.peering.is_none() && self.owner.cluster_members().level < Level::OWN {
            self.owner.raise_level(&|node| (node == self.settings.node).then_some(Level::OWN));
        }
        let begun = self.clock.counter();
        self.owner.turn(self.clock.now, &mut self.connections.router);
        let ended = self.clock.counter();
        self.exchange().mark_proposed(ended);
        self.connections.router.mark_answered(begun, ended);
        let ready = self.tasks.run(Class::Apply, TASK_MICROS);
        self.follow_shared_users();
        self.wake_siblings(outbox);
        self.send_notes(outbox);
        self.bus().flush(outbox);
        if self.cluster.peering.is_some() {
            for took in self.connections.router.replicated.drain(..) {
                self.observer.note_replication(took, &self.clock);
            }
            self.exchange().flush_peers(outbox);
        }
        ready
    }

    #[inline]
    fn follow_shared_users(&mut self) {
        let is_behind = |accounts: &SharedAccounts| match accounts.version() {
            0 => accounts.is_expected(),
            version => version > self.access.users.shared_version() || accounts.has_new_files(),
        };
        if self.settings.core == CoreId(0) && is_behind(&self.owner.cluster_view().accounts) {
            let ticket = self.random.u64(..);
            self.admin().install_shared_users(ticket);
        }
        let version = self.access.users.shared_version();
        if self.admin.shared_users.enforced < version && !self.connections.has_revoked_waits() {
            self.admin.shared_users.enforced = version;
            self.owner.cluster_view().accounts.note_enforced(self.settings.core, version);
        }
        if self.admin.shared_users.has_pending() {
            let ticket = self.random.u64(..);
            self.admin().advance_user_changes(ticket);
        }
    }

    #[inline]
    fn wake_siblings(&mut self, outbox: &mut Outbox) {
        while let Some(core) = self.owner.next_to_wake() {
            let mut message = outbox.buffer();
            message::put_nudge(&mut message);
            outbox.message(core, message);
        }
    }

    /// Phase 6. Returns whether input waits that could be parsed at once.
    fn reply(&mut self, outbox: &mut Outbox) -> bool {
        let mut admin = self.admin();
        admin.go_on_listing(outbox);
        admin.go_on_counting(outbox);
        admin.confirm_looks(outbox);
        admin.finish_reports();
        self.bus().send_invalidations(outbox);
        let Self { connections, live, clock, observer: Observer { slow, spikes, .. }, .. } = self;
        connections.router.responder.send_replies(&connections.router.transit, outbox);
        connections.show_to_monitors(outbox);
        connections.disconnect_under_pressure(outbox);
        connections.check_timeouts(&live.clients);
        let more = connections.settle(&live.clients, live.request_timeout_ms, outbox);
        let end = clock.counter();
        let mut record = clock.tracking.then(|| Record {
            slow,
            spikes,
            ticks_per_micro: clock.ticks.per_micro(),
            wall_ms: clock.now.wall_ms,
        });
        connections.router.measure(record.as_mut(), end);
        connections.end_own_flights();
        more
    }

    /// Adjusts the memory reservations of this core to its usage.
    fn follow_reservations(&mut self) {
        let Self { account, owner, connections, clock, .. } = self;
        let client_bytes = connections.follow_reservations();
        let (engine, proposal_bytes) = (owner.engine(), owner.proposal_bytes());
        account.report_usage(proposal_bytes + client_bytes, engine.dirty_bytes());
        let (wanted_bytes, spared_by_tib) = (engine.wanted_pool_bytes(), engine.cache().spared_by_tib());
        if let Some(bytes) = account.follow_pool(wanted_bytes, spared_by_tib, clock.now.mono) {
            engine.divide_pool(bytes);
        }
        if let Some(bytes) = account.follow_proposals(proposal_bytes) {
            owner.set_proposal_bytes_max(bytes);
        }
    }

    /// Computes the deadline of all parts but the connections.
    fn update_deadline(&mut self) {
        let router = &self.connections.router;
        let deadlines = [
            router.has_streamed().then(|| router.next_chunk_request()),
            self.owner.next_deadline(),
            self.exchange.next_deadline(),
            self.next_coordination(),
            self.next_rerun(),
            router.rounds.next_deadline(),
            router.has_due_read_windows().then_some(Mono(0)),
            self.cluster.next_deadline(),
            self.account.next_deadline(),
            self.admin.counts.next_deadline(),
            self.bus.next_deadline(self.clock.now.mono),
            self.shutdown.deadline(),
            self.user_lease.next_deadline(self.clock.now.mono, &self.connections),
            self.admin.shared_users.next_deadline(self.clock.now.mono),
        ];
        self.deadline = Mono::earliest(deadlines);
    }

    /// Phase 7.
    fn set_deadline(&mut self, ready: bool, outbox: &mut Outbox) {
        // These go on when a client takes its replies, when memory is freed, or when a peer speaks.
        let needs_full_turns = self.cluster.peering.is_some()
            || self.connections.has_listeners()
            || self.connections.router.has_streamed()
            || self.connections.router.next_look_for_room().is_some()
            || self.has_coordination()
            || self.shutdown.has_begun();
        if ready {
            outbox.run_again();
        }
        if ready || needs_full_turns {
            self.next_full_turn = Mono(0);
        }
        if let Some(at) = Mono::earliest([self.deadline, self.connections.next_deadline()]) {
            outbox.wake_at(at);
            self.next_full_turn = self.next_full_turn.min(at);
        }
    }

    fn run_turn(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox) {
        let from = self.clock.ticks.now();
        let has_changed = self.begin_turn(now, inbox);
        self.connections.router.keep_large_buffers(outbox);
        self.is_full_turn = has_changed || !self.may_skip_groups(inbox);
        if self.is_full_turn {
            self.next_full_turn = now.mono.plus_millis(FULL_TURN_MILLIS);
            self.begin_groups();
        }
        let applied = self.clock.counter();
        self.take_in(inbox, outbox);
        let taken_in = self.clock.counter();
        let (mut departed, mut grouped, mut ready) = (taken_in, taken_in, false);
        if self.is_full_turn {
            self.depart(outbox);
            departed = self.clock.counter();
            ready = self.run_groups(outbox);
            grouped = self.clock.counter();
        } else {
            debug_assert!(!self.exchange.has_requests(), "only a full turn sends requests");
            self.connections.mark_own_flights(taken_in);
        }
        let more = self.reply(outbox);
        if self.is_full_turn {
            self.follow_reservations();
        } else {
            self.connections.follow_reservations();
        }
        let counters = &mut self.connections.router.counters;
        self.observer.sample_rates(counters, &self.clock);
        let marks = [self.clock.begun_ticks, applied, taken_in, departed, grouped, self.clock.counter()];
        counters.turns_stalled += u64::from(self.observer.note_turn(marks, &self.clock));
        if std::mem::take(&mut self.admin.stop_asked) {
            outbox.stop_node();
        }
        self.end_if_over(outbox);
        let left = self.connections.has_follow_ups() || self.exchange.has_postponed();
        if self.is_full_turn {
            self.update_deadline();
        }
        self.set_deadline(ready || more || left, outbox);
        if self.tasks.is_any_ready() {
            outbox.leave_background();
        }
        self.turn_micros = (self.clock.ticks.now() - from) / self.clock.ticks.per_micro();
        self.owner.engine().note_work(self.turn_micros);
    }

    fn run_background(&mut self, outbox: &mut Outbox) {
        let begun = self.clock.counter();
        let most = self
            .owner
            .engine()
            .backlog()
            .0
            .checked_sub(1)
            .map_or(BACKGROUND_MICROS, |further| BEHIND_MICROS << further);
        let owed = std::mem::take(&mut self.turn_micros).min(most);
        let left = self.tasks.run(Class::Background, owed.max(BACKGROUND_MICROS_MIN));
        self.wake_siblings(outbox);
        self.follow_reservations();
        let stalled = self.observer.note_work(Stall::Background, begun, self.clock.counter(), &self.clock);
        self.connections.router.counters.turns_stalled += u64::from(stalled);
        self.end_if_over(outbox);
        self.update_deadline();
        self.set_deadline(false, outbox);
        self.next_full_turn = Mono(0);
        if left {
            outbox.leave_background();
        }
    }
}

impl Machine for Core {
    fn turn(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox) {
        (self.run_turn)(self, now, inbox, outbox);
    }

    fn background(&mut self, outbox: &mut Outbox) {
        (self.run_background)(self, outbox);
    }
}
