//! The turn: everything that happened since the last one, as a batch.
//!
//! ```text
//! 0 disk                   what completed is applied and answered
//! 1 messages of siblings   requests are carried out, replies delivered
//! 2 parse                  receive buffers, up to a bound; writes into the batch of their group, reads recorded
//! 3 reads                  of this core, prefetched in windows
//! 4 batches                to the groups of this core; one message to every other owner
//! 5 groups                 what was submitted is proposed and logged
//! 6 replies                in order per connection, one send each; one message to every asking core
//! 7 deadline
//! ```
//!
//! Tasks run under budgets: raft > client > apply in 0 and after 5. Those of the background have a slice of their own, for
//! which the host calls when everything that the turn wants done has left: a reply never waits for them.
//!
//! | file | what |
//! |---|---|
//! | `abroad` | other nodes: frames, and requests for groups that they lead |
//! | `intake` | events, receive buffers, the parser |
//! | `portion` | how much of it fits into one turn |
//! | `dispatch` | one command: where it goes, or its answer at once |
//! | `cluster` | what cluster clients ask |
//! | `debug` | what test suites need |
//! | `local` | commands that the core answers itself |
//! | `depart` | what the turn sends to each owner |
//! | `execute` | the owner's side of a request |
//! | `desk` | where replies arrive, with `flight` and `gathering` |
//! | `patience` | silent clients, and those that leave their replies untaken |
//! | `settle` | sends, back-pressure, ends of connections |
//! | `users` | ACL, and how connections follow their users |
//! | `report` | answers about the core itself, with `slowness` |
//! | `replicas` | PINION GROUPS and GROUP |
//! | `clients` | what clients ask about one another, and do |
//! | `listing` | CLIENT LIST |
//! | `monitors` | MONITOR |
//! | `halting` | clients whose commands wait: CLIENT PAUSE, WAIT, DEBUG SLEEP |
//! | `copies` | how many replicas have what a client in WAIT wrote |
//! | `spikes` | LATENCY |
//! | `watching` | what held the core up, and PINION LATENCY |
//!
//! Reads and writes of a connection: replies in order, always. A read of a group sees the connection's earlier writes
//! there, and none of its later ones: reads that wait for nothing are carried out before the batches of their turn,
//! the others stand behind the batch they wait for.

pub(crate) mod dispatch;
mod figures;
pub(crate) mod reporter;

pub use crate::cluster::owner;
pub use crate::command::admin::{replicas, slowness};
pub use crate::connection::{gathering, portion, router as desk};
pub use crate::exchange::{depart, flight};

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use pinion_shard::{CoreId, Groups};
use pinion_wal::task::{Class, Tasks};
use pinion_wal::{Mono, Ticks};

use crate::acl::{self, Passwords, Users};
use crate::budget::ledger::{Claimant, Leases};
use crate::budget::usage::Share;
use crate::cluster::peers::PLACES_MAX;
use crate::cluster::route::Routes;
use crate::cluster::{Advertising, Topology};
use crate::command::admin::listing::Listing;
use crate::command::admin::watching::Syncs;
use crate::config::Live;
use crate::connection::clients::{Pause, Traffic};
use crate::connection::conn::Conns;
use crate::connection::timeouts::Patience;
use crate::exchange::forward::Abroad;
use crate::exchange::message::{self, Subject};
use crate::host::{Machine, Now};
use crate::mesh::chore::Chore;
use crate::mesh::publish::Seen;
use crate::observe::metrics::{Counters, Pace};
use crate::observe::slow::Slow;
use crate::observe::spikes::Spikes;
use crate::observe::spread::Spread;
use crate::observe::stages::{Stage, Stages};
use crate::observe::stalls::{Stall, Stalls};
use crate::planted;
use crate::protocol::resp::Arguments;
use crate::{ConnId, Exit, Inbox, Outbox};
use depart::{Departure, Spare};
use desk::{Desk, Record};
use owner::Owner;
use portion::Portion;

pub use crate::settings::Settings;
pub use figures::Draw;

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
/// Time after which a stop no longer waits for clients.
const STOP_MILLIS_MAX: u64 = 5_000;
/// Time after which it no longer waits for other nodes to lead what this one does.
const HEIRS_MILLIS_MAX: u64 = 2_000;

/// The same for the same run and core.
fn seed_of(run_id: &str, core: CoreId) -> u64 {
    run_id.bytes().fold(u64::from(core.0), |seed, byte| seed.wrapping_mul(0x0100_0000_01b3) ^ u64::from(byte))
}

/// A pinned core. See the module page.
pub struct Core<O> {
    pub(crate) settings: Rc<Settings>,
    /// What may change while the server runs, as of this turn.
    pub(crate) live: Seen<Live>,
    /// Who may do what, as of this turn.
    pub(crate) users: Seen<Users>,
    /// What they were refused.
    pub(crate) denied: acl::Log,
    pub(crate) passwords: Passwords,
    /// What clients have decided for the commands of all, as of this turn.
    pub(crate) traffic: Seen<Traffic>,
    /// The pause that is not over.
    pub(crate) pause: Option<Pause>,
    /// Lists of clients in the making.
    pub(crate) listings: VecDeque<Listing>,
    /// Whether a client watches what all send.
    pub(crate) monitored: bool,
    /// Whether that or a pause makes commands go another way than usual.
    pub(crate) directed: bool,
    /// The monitors of this core.
    pub(crate) monitors: Vec<ConnId>,
    /// What monitors are shown of this turn.
    pub(crate) shown: Vec<u8>,
    /// Connections in WAIT or DEBUG SLEEP, by when they are answered.
    pub(crate) awaiting: BTreeSet<(Mono, ConnId)>,
    pub(crate) census: crate::connection::wait::Census,
    pub(crate) id: CoreId,
    pub(crate) routes: Routes,
    /// What cluster clients are told, in cluster mode.
    pub(crate) topology: Option<Topology>,
    /// What those are told that connect to this port, if they are told something else: they speak TLS, others do not.
    pub(crate) topology_over_tls: Option<(u16, Topology)>,
    /// The other nodes, if there are any.
    pub(crate) abroad: Option<Box<Abroad>>,
    pub(crate) owner: O,
    pub(crate) tasks: Tasks,
    pub(crate) ticks: Rc<dyn Ticks>,
    pub(crate) desk: Desk,
    pub(crate) leases: Leases,
    pub(crate) cache_claimant: Claimant,
    pub(crate) stages: Stages,
    pub(crate) slow: Slow,
    pub(crate) stalls: Stalls,
    /// What took longer than a person wants to hear of.
    pub(crate) spikes: Spikes,
    /// What the disk takes.
    pub(crate) syncs: Syncs,
    /// In which clients took nothing, in ticks.
    pub(crate) unsent: Spread,
    /// What the ways to followers and their disks took, in ticks.
    pub(crate) followers: [Spread; 2],
    /// Of commands, bytes received and bytes sent.
    pub(crate) pace: Pace<3>,
    pub(crate) arguments: Arguments,
    pub(crate) departures: Vec<Departure>,
    pub(crate) spare: Spare,
    /// Connections with input that had to wait; some may have gone on since.
    pub(crate) backlog: Vec<ConnId>,
    /// Those that may go on, the longest waiting first: found where something happened to them, so that no turn looks at all
    /// who wait.
    pub(crate) line: VecDeque<ConnId>,
    /// As `line`, of those who ask for long values.
    pub(crate) long_line: VecDeque<ConnId>,
    /// Whether somebody of a line goes on at this moment.
    pub(crate) resuming: bool,
    /// What this turn took in so far.
    pub(crate) portion: Portion,
    /// How long this turn carried out reads of its own, if it did.
    pub(crate) read_ticks: Option<u64>,
    /// Requests of sibling cores for which there was no room.
    pub(crate) postponed: VecDeque<(CoreId, Vec<u8>)>,
    /// Whether some may have waited because there were too many, since the whole backlog was looked at.
    pub(crate) was_crowded: bool,
    /// Flights of other cores that came in this turn, and whether they are writes.
    pub(crate) foreign: Vec<(CoreId, u32, bool)>,
    /// Reads among them that may look at every byte of a value.
    pub(crate) foreign_scans: usize,
    /// The flight of commands that this core answers itself; new in every turn that needs it.
    pub(crate) own_flight: Option<u32>,
    /// Questions to sibling cores: to whom, for which gathering, about what, and what else.
    pub(crate) questions: Vec<(u16, u32, Subject, Vec<u8>)>,
    /// What this core holds of the memory that `maxmemory` judges.
    pub(crate) share: Share,
    /// Whether commands that add to the memory are refused.
    pub(crate) out_of_memory: bool,
    /// What is to be carried out beside the cores, by the gathering that waits for it.
    pub(crate) chores: Vec<(u32, Chore)>,
    /// Seeded by the run's own name, which the host draws.
    pub(crate) random: fastrand::Rng,
    /// Replies of this core are written here first.
    pub(crate) reply: Vec<u8>,
    pub(crate) turn: u64,
    /// How long the last turn took, until background work was given as much.
    pub(crate) turn_micros: u64,
    pub(crate) now: Now,
    /// The counter at the beginning of this turn.
    pub(crate) begun_ticks: u64,
    pub(crate) next_client: u64,
    /// A client asked for the end of the server in this turn.
    pub(crate) stop_asked: bool,
    /// Counters at the last CONFIG RESETSTAT.
    pub(crate) counted_before: Counters,
    pub(crate) stopping: Option<Mono>,
    /// Whether this core was stopped and nothing of its own is in flight: it asks nothing of others any more.
    pub(crate) quiet: bool,
    /// Cores that are quiet, this one included.
    pub(crate) quiet_cores: u16,
    /// No client is looked for to be cut off before.
    pub(crate) cut_after: Mono,
    /// When silent clients are looked at.
    pub(crate) patience: Patience,
}

impl Core<Groups> {
    /// A core over the opened groups of a node.
    #[must_use]
    pub fn over(settings: Rc<Settings>, groups: Groups, tasks: Tasks, ticks: Rc<dyn Ticks>) -> Self {
        let routes = Routes::of(groups.layout());
        groups.engine().join(&settings.crew, settings.core.0.into());
        Self::new(settings, routes, groups, tasks, ticks)
    }
}

impl<O: Owner> Core<O> {
    /// A core over its opened groups. `tasks` are those that the groups spawn into.
    #[must_use]
    pub fn new(
        settings: Rc<Settings>,
        routes: Routes,
        mut owner: O,
        tasks: Tasks,
        ticks: Rc<dyn Ticks>,
    ) -> Self {
        let (id, cores) = (settings.core, settings.cores);
        let others = if settings.neighbours.is_some() { PLACES_MAX } else { 0 };
        let live = settings.live.seen();
        assert!(id.0 < cores, "core {id} of {cores}");
        owner.set_disk_bytes_per_second(live.disk_bytes_per_second);
        owner.set_scrub_bytes_per_second(live.scrub_bytes_per_second.div_ceil(cores.into()));
        owner.set_leading(live.is_drained, live.spreads_leaderships);
        let topology = settings
            .cluster
            .as_ref()
            .map(|advertising| Topology::new(advertising, settings.node, id, settings.port, &routes));
        let over_tls = settings.cluster.as_ref().and_then(Advertising::over_tls);
        let topology_over_tls = over_tls
            .map(|(advertising, port)| (port, Topology::new(&advertising, settings.node, id, port, &routes)));
        Self {
            traffic: settings.traffic.seen(),
            pause: None,
            listings: VecDeque::new(),
            monitored: false,
            directed: false,
            monitors: Vec::new(),
            shown: Vec::new(),
            awaiting: BTreeSet::new(),
            census: crate::connection::wait::Census::default(),
            id,
            users: settings.users.seen(),
            denied: acl::Log::default(),
            passwords: Passwords::new(&settings.password_seed, id.0),
            routes,
            topology,
            topology_over_tls,
            abroad: settings.neighbours.as_ref().map(|neighbours| Box::new(Abroad::new(neighbours, id))),
            owner,
            tasks,
            ticks,
            desk: Desk::new(id, cores, &settings.budgets),
            leases: Leases::of(&settings.budgets),
            cache_claimant: Claimant::new(&settings.budgets.cache_shares, id),
            stages: Stages::new(),
            slow: Slow::new(live.slowlog_above_micros, live.slowlog_max),
            stalls: Stalls::default(),
            spikes: Spikes::new(live.latency_monitor_millis),
            syncs: Syncs::default(),
            unsent: Spread::default(),
            followers: Default::default(),
            pace: Pace::default(),
            arguments: Arguments::new(),
            departures: (0..usize::from(cores) + others).map(|_| Departure::default()).collect(),
            spare: Spare::default(),
            backlog: Vec::new(),
            line: VecDeque::new(),
            long_line: VecDeque::new(),
            resuming: false,
            portion: Portion::default(),
            read_ticks: None,
            postponed: VecDeque::new(),
            was_crowded: false,
            foreign: Vec::new(),
            foreign_scans: 0,
            own_flight: None,
            questions: Vec::new(),
            share: settings.usage.share(),
            out_of_memory: false,
            chores: Vec::new(),
            random: fastrand::Rng::with_seed(seed_of(&settings.run_id, id)),
            reply: Vec::new(),
            turn: 0,
            turn_micros: 0,
            now: Now::default(),
            begun_ticks: 0,
            next_client: 0,
            stop_asked: false,
            counted_before: Counters::default(),
            stopping: None,
            quiet: false,
            quiet_cores: 0,
            cut_after: Mono::default(),
            patience: Patience::default(),
            settings,
            live,
        }
    }

    /// The groups, for tests and tools.
    #[must_use]
    pub const fn owner(&self) -> &O {
        &self.owner
    }

    /// The groups, for tests and tools between turns.
    pub const fn owner_mut(&mut self) -> &mut O {
        &mut self.owner
    }

    /// The connections.
    #[must_use]
    pub const fn conns(&self) -> &Conns {
        &self.desk.conns
    }

    /// Replies that are awaited, or whose send is not submitted.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.desk.flights.held() + self.desk.gatherings.count()
    }

    /// The requests that took longest.
    #[must_use]
    pub const fn slow(&self) -> &Slow {
        &self.slow
    }

    /// The measured stages.
    #[must_use]
    pub const fn stages(&self) -> &Stages {
        &self.stages
    }

    /// What must hold between turns.
    ///
    /// # Panics
    /// When it does not.
    pub fn check(&self) {
        self.desk.check();
        self.stages.check();
        assert!(self.departures.iter().all(Departure::is_empty), "a departure was left behind");
        assert!(self.foreign.is_empty() && self.own_flight.is_none());
        let blocked = self.desk.conns.iter().filter(|conn| conn.halt.is_some()).count() as u64;
        assert_eq!(blocked, self.desk.counters.clients_blocked, "clients that wait are counted wrongly");
        assert!(self.shown.is_empty(), "monitors were not shown everything");
        let queued = self.desk.conns.iter().filter(|conn| conn.queued).count();
        assert!(queued <= self.line.len() + self.long_line.len(), "a client that may go on is forgotten");
    }

    /// The flight of commands that are answered here in this turn.
    pub(crate) fn own_flight(&mut self) -> u32 {
        let flights = &mut self.desk.flights;
        *self.own_flight.get_or_insert_with(|| {
            let flight = flights.start(None);
            // Held until the end of the turn, so that the slot is not used again within it.
            flights.hold(flight);
            flight
        })
    }

    fn end_own_flight(&mut self) {
        if let Some(flight) = self.own_flight.take() {
            self.desk.flights.release(flight);
        }
    }

    /// Phases 3 and 4: carries out what this core owns, and sends the rest.
    fn depart(&mut self, outbox: &mut Outbox) {
        let parsed = self.counter();
        for departure in &self.departures {
            for flight in departure.flights() {
                self.desk.flights.get_mut(flight).trail.mark(Stage::Parse, parsed);
            }
        }
        if let Some(flight) = self.own_flight {
            self.desk.flights.get_mut(flight).trail.mark(Stage::Parse, parsed);
        }
        for core in 0..self.departures.len() {
            if core == usize::from(self.id.0) || self.departures[core].is_empty() {
                continue;
            }
            if let Some(place) = core.checked_sub(self.settings.cores.into()) {
                self.depart_abroad(place);
                continue;
            }
            let mut message = outbox.buffer();
            self.departures[core].into_message(&mut message, self.settings.node, self.id, &mut self.spare);
            self.desk.counters.requests_forwarded += 1;
            if planted::is("message-delivered-twice") {
                outbox.message(CoreId(core as u16), message.clone());
            }
            outbox.message(crate::CoreId(core as u16), message);
        }
        self.ask(outbox);
        self.carry_out_own(parsed);
    }

    /// Phase 0: what the disk has completed since the last turn.
    fn begin_groups(&mut self) {
        let begun = self.counter();
        self.tasks.run(Class::Apply, TASK_MICROS);
        self.owner.begin(self.now, &mut self.desk);
        let ended = self.counter();
        self.desk.mark_answered(begun, ended);
    }

    /// Phase 5, with the tasks that it waits for and those that it spawned.
    fn run_groups(&mut self) -> bool {
        let begun = self.counter();
        self.owner.turn(self.now, &mut self.desk);
        let ended = self.counter();
        self.mark_proposed(ended);
        self.desk.mark_answered(begun, ended);
        self.tasks.run(Class::Apply, TASK_MICROS)
    }

    /// The counter, for durations that are told to people; 0 while nobody wants them: then nothing is read or recorded.
    #[inline]
    pub(crate) fn counter(&self) -> u64 {
        if self.live.latency_tracking { self.ticks.now() } else { 0 }
    }

    /// Commands, bytes received and bytes sent, so far.
    pub(crate) const fn paced(&self) -> [u64; 3] {
        let counters = &self.desk.counters;
        [counters.commands, counters.input_bytes, counters.output_bytes]
    }

    /// Takes over settings that changed.
    pub(crate) fn look_at_live(&mut self) {
        if self.live.look() {
            self.slow.set_log(self.live.slowlog_above_micros, self.live.slowlog_max);
            self.spikes.set_threshold(self.live.latency_monitor_millis);
            self.owner.set_leading(self.live.is_drained, self.live.spreads_leaderships);
            let scrubbed = self.live.scrub_bytes_per_second.div_ceil(self.settings.cores.into());
            self.owner.set_disk_bytes_per_second(self.live.disk_bytes_per_second);
            self.owner.set_scrub_bytes_per_second(scrubbed);
        }
        let most = self.live.maxmemory;
        self.out_of_memory = most > 0 && self.settings.buffer_bytes + self.share.of_all() > most;
        self.follow_timeout();
    }

    /// Lets the budgets of this core follow what it holds.
    fn follow_leases(&mut self) {
        let Self { leases, owner, desk, share, .. } = self;
        desk.follow_lease();
        leases.partial_commands.follow(desk.counters.input_held_bytes as usize);
        let held = owner.held();
        let clients = desk.counters.input_held_bytes as usize + desk.unsent_bytes();
        share.follow((held.memtable_bytes + held.proposal_bytes + clients) as u64);
        // Writes are slowed down in the last quarter of what there is: that comes when no core has more to lend.
        if leases.memtables.follow(held.memtable_bytes / 3 * 4) {
            owner.set_memtable_bytes_max(leases.memtables.bytes());
        }
        self.cache_claimant.follow(&mut leases.cache, held.spared_by_tib, self.now.mono);
        if leases.cache.follow(held.cache_bytes) {
            owner.set_cache_bytes_max(leases.cache.bytes());
        }
        if leases.proposals.follow(held.proposal_bytes) {
            owner.set_proposal_bytes_max(leases.proposals.bytes());
        }
    }

    fn set_deadline(&self, ready: bool, outbox: &mut Outbox) {
        if ready {
            outbox.run_again();
        }
        let next_look = self.abroad.as_ref().and_then(|abroad| abroad.next_look());
        let deadlines = [
            self.owner.next_deadline(),
            self.patience.next_look(),
            self.next_halt_end(),
            next_look,
            self.cache_claimant.next_deadline(&self.leases.cache),
        ];
        for at in deadlines.into_iter().flatten() {
            outbox.wake_at(at);
        }
        if self.desk.takes_from_siblings() {
            outbox.wake_at(self.now.mono.plus_millis(crate::connection::settle::LOOK_MILLIS));
        }
        if let Some(began) = self.stopping {
            outbox.wake_at(began.plus_millis(STOP_MILLIS_MAX));
        }
    }

    /// Ends the core when its disk failed, or when it was stopped and everything is answered and stable.
    fn end_if_over(&mut self, outbox: &mut Outbox) {
        if let Some(why) = self.owner.poisoned() {
            return outbox.finish(Exit::Poisoned(why));
        }
        let Some(began) = self.stopping else { return };
        let late = self.now.mono.nanos_since(began) >= STOP_MILLIS_MAX * 1_000_000;
        let answered = self.in_flight() == 0 && self.desk.conns.is_empty();
        if answered && !std::mem::replace(&mut self.quiet, true) {
            // The log ends when nothing more is written.
            self.owner.set_reaping(false);
            self.quiet_cores += 1;
            for core in (0..self.settings.cores).filter(|&core| core != self.id.0) {
                let mut message = outbox.buffer();
                message::put_quiet(&mut message);
                outbox.message(CoreId(core), message);
            }
        }
        // Siblings that are not quiet may still ask something of this core's groups.
        let quiet = self.quiet && self.quiet_cores == self.settings.cores;
        // Others lead on before this node is gone, if there are any: nobody waits for an election then.
        let waits_for_heirs = self.now.mono.nanos_since(began) < HEIRS_MILLIS_MAX * 1_000_000;
        let over = quiet && (self.owner.retire() || !waits_for_heirs);
        if over {
            self.leave_cluster(outbox);
        }
        if (over && self.owner.is_idle()) || late {
            outbox.finish(Exit::Stopped);
        }
    }

    /// Records the replies that left in this turn.
    fn record(&mut self, end: u64) {
        let Self { live, slow, spikes, ticks, now, .. } = self;
        let record = live.latency_tracking.then(|| Record {
            slow,
            spikes,
            ticks_per_micro: ticks.per_micro(),
            wall_ms: now.wall_ms,
        });
        self.desk.record(record, end);
    }
}

impl<O: Owner> Machine for Core<O> {
    fn turn(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox) {
        let from = self.ticks.now();
        self.look_at_live();
        self.look_at_users();
        let begun = self.counter();
        self.desk.fill_histograms(&mut self.stages);
        self.now = now;
        self.begun_ticks = begun;
        self.look_at_traffic();
        self.look_abroad();
        self.turn += 1;
        self.desk.counters.turns += 1;
        self.note_away(inbox);
        self.begin_groups();
        let applied = self.counter();
        self.take_in(inbox, outbox);
        let taken_in = self.counter();
        self.depart(outbox);
        let departed = self.counter();
        let ready = self.run_groups();
        self.go_abroad(outbox);
        let grouped = self.counter();
        self.go_on_listing(outbox);
        self.finish_reports();
        self.desk.send_replies(outbox);
        self.show_to_monitors(outbox);
        self.cut_off(outbox);
        self.lose_patience();
        let more = self.settle(outbox);
        let end = self.counter();
        self.record(end);
        self.end_own_flight();
        if planted::is("replies-after-background") {
            self.tasks.run(Class::Background, 10 * BACKGROUND_MICROS);
        }
        self.follow_leases();
        self.pace.follow(self.now.mono, self.paced());
        let over = self.counter();
        self.note_stall([begun, applied, taken_in, departed, grouped, over]);
        if std::mem::take(&mut self.stop_asked) {
            outbox.stop_node();
        }
        self.end_if_over(outbox);
        let left =
            !self.desk.next_pages.is_empty() || !self.desk.counted.is_empty() || !self.postponed.is_empty();
        self.set_deadline(ready || more || left, outbox);
        if self.tasks.is_any_ready() {
            outbox.leave_background();
        }
        self.turn_micros = (self.ticks.now() - from) / self.ticks.per_micro();
        self.owner.note_work(self.turn_micros);
    }

    fn background(&mut self, outbox: &mut Outbox) {
        let begun = self.counter();
        let most = self
            .owner
            .backlog()
            .0
            .checked_sub(1)
            .map_or(BACKGROUND_MICROS, |further| BEHIND_MICROS << further);
        let owed = std::mem::take(&mut self.turn_micros).min(most);
        let left = self.tasks.run(Class::Background, owed.max(BACKGROUND_MICROS_MIN));
        while let Some(core) = self.owner.next_to_wake() {
            let mut message = outbox.buffer();
            message::put_nudge(&mut message);
            outbox.message(core, message);
        }
        self.follow_leases();
        self.note_stall_of(Stall::Background, begun, self.counter());
        self.end_if_over(outbox);
        self.set_deadline(false, outbox);
        if left {
            outbox.leave_background();
        }
    }
}
