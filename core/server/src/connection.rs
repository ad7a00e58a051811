//! Client connections: input, the order of replies, backpressure and timeouts.
//!
//! [`Connections`] holds the state of all clients of one core. It calls a [`intake::Server`] for each
//! window of commands, and borrows the exchange only through a [`Sender`].
//!
//! | module | job |
//! |---|---|
//! | `conn` | one connection, its limits and its reply ring |
//! | `lifecycle` | opens and closes connections |
//! | `intake`, `portion` | parse input, within a per-turn budget |
//! | `allowance`, `oversize` | limit the memory of input and replies, and handle large requests |
//! | `sender` | passes operations to the exchange |
//! | `answer` | reserves reply positions, and answers without a group |
//! | `router` | turns typed replies into RESP, in order |
//! | `gathering`, `report` | combine the replies of several groups or cores |
//! | `settle`, `cork`, `timeouts`, `pressure` | send output, apply backpressure, disconnect clients |
//! | `blocking`, `wait` | CLIENT PAUSE, WAIT and DEBUG SLEEP |
//! | `transaction` | stores the commands that MULTI queues |
//! | `clients`, `monitors` | CLIENT LIST lines and MONITOR |
//! | `subscriptions`, `tracking` | subscribers, and the keys that clients cache |

mod allowance;
mod answer;
mod blocking;
pub mod clients;
pub mod conn;
mod cork;
pub mod gathering;
pub mod intake;
mod keyspace;
mod lifecycle;
mod monitors;
mod oversize;
mod parked;
pub mod portion;
mod pressure;
pub mod report;
pub mod router;
mod sender;
mod settle;
mod subscriptions;
mod timeouts;
mod tracking;
mod transaction;
mod wait;

use std::collections::VecDeque;

use blocking::Blocked;
use clients::Traffic;
use intake::Intake;
pub use keyspace::PAGE_ROWS;
use monitors::Monitors;
pub use parked::DueAttempt;
use parked::ParkedClients;
use pinion_io::Mono;
use pinion_mesh::publish::Seen;
use pinion_metrics::TurnClock;
use pinion_runtime::ConnId;
use pinion_runtime::budget::memory_budget::Budgets;
use pinion_state::{CoreId, Now};
use portion::Portion;
use router::ReplyRouter;
use rustc_hash::FxHashMap;
pub use sender::Sender;
use subscriptions::Subscriptions;
use timeouts::Timeouts;
pub use tracking::Redirected;
use tracking::Trackers;

/// The clients of one core.
pub struct Connections {
    /// The connection table, and the replies that each connection awaits.
    pub router: ReplyRouter,
    intake: Intake,
    /// The connections whose output has been [held back](cork), and until when. Oldest first.
    corked: VecDeque<(Mono, ConnId)>,
    timeouts: Timeouts,
    looks: pressure::Looks,
    blocked: Blocked,
    parked: ParkedClients,
    monitors: Monitors,
    pub subscriptions: Subscriptions,
    pub trackers: Trackers,
    /// Whether a client of this core subscribes or tracks keys.
    has_listeners: bool,
    /// The open connections, by the ids of their clients.
    by_client: FxHashMap<u64, ConnId>,
    core: CoreId,
    /// The flight of the commands that this core answers itself in this turn.
    own_flight: Option<u32>,
    /// The flight of this turn's direct reads, and the time that they took.
    direct_flight: Option<u32>,
    pub direct_ticks: u64,
    /// The number of clients accepted so far.
    next_client: u64,
    // Copied from the clock at the start of each turn, because nearly every method needs them.
    now: Now,
    begun_ticks: u64,
    turn: u64,
}

impl Connections {
    pub fn new(
        core: CoreId,
        router: ReplyRouter,
        budgets: &Budgets,
        value_bytes_max: usize,
        traffic: Seen<Traffic>,
    ) -> Self {
        Self {
            router,
            intake: Intake::new(budgets, value_bytes_max),
            corked: VecDeque::new(),
            timeouts: Timeouts::default(),
            looks: pressure::Looks::new(budgets.pressure.clone()),
            blocked: Blocked::default(),
            parked: ParkedClients::default(),
            monitors: Monitors::new(traffic),
            subscriptions: Subscriptions::default(),
            trackers: Trackers::default(),
            has_listeners: false,
            by_client: FxHashMap::default(),
            core,
            own_flight: None,
            direct_flight: None,
            direct_ticks: 0,
            next_client: 0,
            now: Now::default(),
            begun_ticks: 0,
            turn: 0,
        }
    }

    /// Takes over the time of a new turn, and any change to pauses or monitors.
    pub fn begin_turn(&mut self, clock: &TurnClock) {
        (self.now, self.begun_ticks, self.turn) = (clock.now, clock.begun_ticks, clock.turn);
        self.router.begin_turn(clock.now.mono);
        self.refresh_traffic();
    }

    /// What this turn has used of its budget for commands.
    pub const fn portion(&mut self) -> &mut Portion {
        &mut self.intake.portion
    }

    /// The bytes of writes that one connection may have outstanding.
    pub const fn window_bytes_max(&self) -> usize {
        self.intake.window_bytes_max
    }

    /// Whether any core has a monitor.
    pub const fn is_monitored(&self) -> bool {
        self.monitors.monitored
    }

    /// Whether a pause or a monitor may [hold a command back](Self::hold_back).
    pub const fn may_hold_back(&self) -> bool {
        self.monitors.directed
    }

    /// Whether a client of this core subscribes or tracks keys.
    pub const fn has_listeners(&self) -> bool {
        self.has_listeners
    }

    fn refresh_listeners(&mut self) {
        self.has_listeners = !self.subscriptions.is_empty() || !self.trackers.is_empty();
    }

    /// Adjusts the memory reservations for input and output. Returns the bytes in use.
    pub fn follow_reservations(&mut self) -> usize {
        let input_bytes = self.router.counters.input_held_bytes as usize;
        self.router.follow_reservation();
        let counted_bytes = self.counted_input_bytes();
        let bytes_of = |conn| self.router.conns.get(conn).map_or(0, conn::Connection::input_bytes);
        self.intake.partial_commands.follow(counted_bytes, bytes_of);
        input_bytes
            + self.router.unsent_bytes()
            + self.subscriptions.bytes
            + self.trackers.bytes()
            + self.router.flights.retries.bytes()
    }

    /// Whether replies arrived that the next turn must follow up.
    pub fn has_follow_ups(&self) -> bool {
        self.router.has_due_pages()
            || !self.router.counted.is_empty()
            || self.router.feed.has_committed()
            || self.router.has_parked_replies()
    }

    /// When the next timeout or check is due.
    pub fn next_deadline(&self) -> Option<Mono> {
        Mono::earliest([
            self.timeouts.next_look(),
            self.intake.stuck_at,
            self.corked.front().map(|(until, _)| *until),
            self.next_halt_end(),
            self.parked.next_deadline(),
            self.next_look_for_pressure(),
            self.router.flights.retries.next_deadline(),
            self.router.next_look_for_room(),
        ])
    }

    /// Asserts the invariants that hold between turns.
    pub fn check(&self) {
        let Self { router, intake, .. } = self;
        router.check();
        assert!(self.own_flight.is_none() && self.direct_flight.is_none());
        let blocked = router.conns.iter().filter(|conn| conn.is_blocked()).count() as u64;
        assert_eq!(blocked, router.counters.clients_blocked, "clients that wait are counted wrongly");
        assert!(self.monitors.shown.is_empty(), "monitors were not shown everything");
        let queued = router.conns.iter().filter(|conn| conn.queued).count();
        assert!(queued <= intake.line.len() + intake.long_line.len(), "a client that may go on is forgotten");
    }
}
