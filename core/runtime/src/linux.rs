//! The production host: one ring per core for sockets and disk, entered once per turn.
//!
//! The [ring] is an interface of operations and completions. The rest of this page describes its default back
//! end, io_uring.
//!
//! | step of a turn | what happens |
//! |---|---|
//! | gather | completions become events, or end disk operations; messages, handed connections and the requests of pipes are taken |
//! | turn | the time is sampled, then the machine runs |
//! | carry out | disk submissions, sends, closes and messages are queued, and the disk is started if many sends would hold it up; buffers are lent back |
//! | background | if the machine has work that nobody waits for: what is queued is submitted, then slices of it run until there is news |
//! | enter | one system call submits everything and waits: not at all while there is work, else until something happens or the deadline |
//!
//! Kernel workers run the calls that may block (sync, rename, unlink, preallocation). They stay on
//! the CPUs that no core is pinned to, if there are any. A message to its ring wakes a core, and is
//! sent only if the core sleeps.

mod cores;
mod dial;
mod disk;
mod error;
mod listener;
mod net;
mod pinning;
mod pipe;
mod ring;
mod siblings;
mod socket_file;
mod spin;
mod token;

#[cfg(test)]
mod tests;

use std::future::Future;
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;

pub use cores::{Cores, Opening, Plan, StartError, with_echo};
use dial::Dials;
use disk::DiskOps;
pub use error::RingError;
use listener::{Accepted, Listener};
pub use listener::{Arrival, ListenError, ListenSocket, ListenSockets, Placing, Way, bind, listen};
pub use net::LINGER_MS;
use net::Net;
use pinion_io::disk::{Disk, Driver, run_until};
use pinion_io::task::Tasks;
use pinion_io::{Mono, Ticks};
use pinion_mesh::Mesh;
use pinion_mesh::publish::{Published, Seen};
use pinion_state::CoreId;

use crate::budget::memory_budget::Reservation;
use pinion_config::{IoBackend, Live};
use pinion_metrics::stalls::Stall;
pub use pipe::{Pipe, Pipes};
pub use ring::{Choice, choose_backend, missing_operations};
use ring::{Completion, Op, Ring, Wait};
pub use siblings::Siblings;
pub use socket_file::{SocketFile, SocketFileError, bind_file};
use spin::{Awaited, Courtesy, Look, Spins};
use token::{Token, TokenKind};

use super::resolver::Resolver;
use super::{Clock, Machine, Slab, Tsc};
use crate::{Action, Event, Exit, Inbox, Outbox};

/// Sent to a client that is one too many, before its connection is closed: as Redis says it.
const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";
/// The same in cluster mode.
const TOO_MANY_CONNECTIONS: &[u8] = b"-ERR max number of clients + cluster connections reached\r\n";
/// A core with messages that found no room looks again after this many nanoseconds.
const FULL_MESH_NANOS: u64 = 20_000;
/// A core wakes by itself so many milliseconds after its last events. Only by a deadline can one that sleeps tell that it was woken and
/// given no CPU. Until then the time counts for a write that is under way, and must not make a stall of the disk of it.
const WATCHED_MILLIS: u64 = pinion_metrics::stalls::DISK_STALL_MICROS / 2 / 1_000;
/// So many slices of background work run at most between two turns: deadlines wait for them.
const BACKGROUND_SLICES_MAX: usize = 10;
/// Before so many sends the disk is started by a system call of its own. A send takes some 8 us on loopback, and a turn of 50 clients
/// that write has some 20: they held up the log's flush for as long as it takes, and a tenth of these clients' rate.
const ACTIONS_BEHIND_DISK_MIN: usize = 4;
/// After its machine has finished, a core waits this long for clients to take their last replies, in milliseconds.
const FAREWELL_MS: u64 = 1_000;
/// A client that speaks TLS has so long to shake hands unless it is told, in milliseconds.
const HANDSHAKE_MS: u64 = 10_000;

/// Sizes of a host.
#[derive(Clone, Debug)]
pub struct HostOptions {
    /// Receive buffers, a power of two.
    pub receive_buffers: u16,
    /// Bytes of each.
    pub receive_buffer_bytes: usize,
    /// CPUs for the kernel's workers and for disk threads; wherever the core runs, if empty.
    pub worker_cpus: Vec<usize>,
    /// A client that speaks TLS has so long to shake hands, in milliseconds.
    pub handshake_ms: u64,
    /// Resolves the host names of other nodes.
    pub resolver: Resolver,
    /// What carries out the I/O.
    pub backend: IoBackend,
}

impl Default for HostOptions {
    fn default() -> Self {
        Self {
            receive_buffers: 512,
            receive_buffer_bytes: 16 << 10,
            worker_cpus: Vec::new(),
            handshake_ms: HANDSHAKE_MS,
            resolver: Resolver::default(),
            #[cfg(not(test))]
            backend: IoBackend::Auto,
            #[cfg(test)]
            backend: tests::backend(),
        }
    }
}

/// What a host is made of.
pub struct Setup {
    /// Sizes.
    pub options: HostOptions,
    /// The data directory; `None` for machines without a disk.
    pub data_dir: Option<OwnedFd>,
    /// The disk handle of the core.
    pub disk: Disk,
    /// Its part of the mesh.
    pub mesh: Mesh,
    /// What it shares with the other hosts.
    pub siblings: Arc<Siblings>,
    /// Of it, what holds for connections is followed.
    pub live: Published<Live>,
    /// Memory for TLS.
    pub tls_memory: Reservation,
}

/// The host of one core. It is made on the core's own thread and stays there.
pub struct Host {
    core: CoreId,
    ring: Ring,
    disk: Disk,
    disk_ops: Option<DiskOps>,
    net: Net,
    dials: Dials,
    /// When the next handshake has taken too long.
    handshake_due: Option<Mono>,
    listeners: Vec<Listener>,
    /// To be listened on once every core is ready.
    closed: ListenSockets,
    mesh: Mesh,
    siblings: Arc<Siblings>,
    live: Seen<Live>,
    /// What the listening sockets were given, and accepted ones have from them, in seconds.
    keepalive_secs: u32,
    clock: Clock,
    ticks: Rc<Tsc>,
    inbox: Inbox,
    outbox: Outbox,
    actions: Vec<Action>,
    bell_armed: bool,
    stop_seen: bool,
    worker_cpus: Vec<usize>,
    spins: Spins,
    courtesy: Courtesy,
    pinning: Option<pinning::Pinning>,
    /// When this thread last let others have its CPU.
    rested: Mono,
    /// When a turn last had events.
    news_at: Mono,
    /// When the turn began.
    now: Mono,
    /// The counter at that moment.
    now_ticks: u64,
    /// The counter when what the host does between turns was looked at last.
    watched_ticks: u64,
    /// Whether the last turn made sends that the kernel has not been given yet.
    has_queued_sends: bool,
}

impl Host {
    /// A host on the calling thread.
    pub fn new(setup: Setup) -> Result<Self, RingError> {
        let Setup { options, data_dir, disk, mesh, siblings, live, tls_memory } = setup;
        let live = live.seen();
        let mut ring = Ring::new(options.backend, &options.worker_cpus)?;
        let mut slab = Slab::new(options.receive_buffers, options.receive_buffer_bytes);
        ring.provide(&mut slab).map_err(RingError::from_setup)?;
        let core = mesh.core();
        siblings.set_ring(core, ring.fd());
        let mut clock = siblings.clock();
        let ticks = Rc::new(Tsc::new());
        let (now, now_ticks) = (clock.sample().mono, ticks.now());
        Ok(Self {
            core,
            ring,
            disk,
            disk_ops: data_dir.map(DiskOps::new),
            net: Net::new(tls_memory, options.handshake_ms),
            dials: Dials::new(options.resolver, options.worker_cpus.clone()),
            handshake_due: None,
            listeners: Vec::new(),
            closed: Vec::new(),
            mesh,
            siblings,
            keepalive_secs: live.clients.keepalive_secs,
            live,
            clock,
            ticks,
            inbox: Inbox::with_slab(slab),
            outbox: Outbox::new(),
            actions: Vec::new(),
            bell_armed: false,
            stop_seen: false,
            worker_cpus: options.worker_cpus,
            spins: Spins::new(),
            courtesy: Courtesy::default(),
            pinning: None,
            rested: Mono::default(),
            news_at: Mono::default(),
            now,
            now_ticks,
            watched_ticks: 0,
            has_queued_sends: false,
        })
    }

    /// The time-stamp counter, for the machine's tasks and stages.
    #[must_use]
    pub fn ticks(&self) -> Rc<dyn Ticks> {
        self.ticks.clone()
    }

    /// Creates and removes files on these volumes too. Call it before the first disk operation.
    pub fn use_volumes(&mut self, volumes: Arc<pinion_io::disk::volumes::Volumes>) {
        if let Some(ops) = &mut self.disk_ops {
            ops.volumes = volumes;
        }
    }

    /// The time now, on the clock of the turns.
    pub fn now(&mut self) -> pinion_state::Now {
        self.clock.sample()
    }

    /// Drives the disk until `future` is ready; for opening what the machine is made of. `None` when it waits for
    /// something that no disk operation will bring.
    pub fn complete<T>(&mut self, tasks: Option<&mut Tasks>, future: impl Future<Output = T>) -> Option<T> {
        let disk = self.disk.clone();
        run_until(&disk, &mut DiskDriver { host: self }, tasks, future).ok()
    }

    /// Carries out what the disk was asked for, and ends what the kernel has finished; if `wait` says so, not before something
    /// is. Answers how many operations moved or may still: 0 only if nothing is in flight. A running machine needs no such call.
    pub fn drive_disk(&mut self, wait: bool) -> usize {
        let Some(ops) = &mut self.disk_ops else { return 0 };
        let at_once = ops.submit(&self.disk, &mut self.ring);
        let in_flight = ops.in_flight();
        if at_once + in_flight == 0 {
            return 0;
        }
        if wait && at_once == 0 {
            self.wait_for_disk()
        } else {
            self.enter_ring(Wait::No)
        }
        self.ring_completions();
        // Operations that go on with another step count as movement too: nothing is stalled.
        at_once + in_flight
    }

    /// Waits until an operation has ended: awake for a moment, as a running core does, if that was worth it before.
    fn wait_for_disk(&mut self) {
        let from = self.moment();
        if let Some(micros) = self.spins.of(Awaited::Disk).micros() {
            self.enter_ring(Wait::No);
            let (mut last, mut alone) = (from, true);
            while !self.ring.is_ready() && last < from.plus_micros(micros) {
                // Most reads end that soon, and would wait for the end of a system call.
                if last < from.plus_micros(spin::INTERRUPTED_MICROS) {
                    std::hint::spin_loop()
                } else {
                    std::thread::yield_now()
                }
                let now = self.moment();
                alone &= now <= last.plus_micros(spin::INTERRUPTED_MICROS);
                last = now;
            }
            let is_ready = self.ring.is_ready();
            self.spins.of(Awaited::Disk).looked(Look { found: is_ready, interrupted: !alone });
            if is_ready {
                return self.enter_ring(Wait::No);
            }
        }
        self.enter_ring(Wait::Forever);
        let to = self.moment();
        self.spins.of(Awaited::Disk).slept(from, to);
    }

    /// Runs the machine until it has finished. `ready` is called once, when it says that clients may come; they may when
    /// all cores have said so and the `sockets`, each of [`bind`], are listened on. Other nodes may come from the beginning: the
    /// machine may need them to be ready.
    pub fn run(&mut self, machine: &mut impl Machine, sockets: ListenSockets, ready: impl FnOnce()) -> Exit {
        self.run_loop(machine, sockets, Box::new(ready))
    }

    /// Not generic, so that the loop gets the optimization level of this crate and not that of the caller.
    fn run_loop(
        &mut self,
        machine: &mut dyn Machine,
        sockets: ListenSockets,
        ready: Box<dyn FnOnce() + '_>,
    ) -> Exit {
        let (of_clients, of_nodes) =
            sockets.into_iter().partition(|listen_socket| listen_socket.way.is_of_clients());
        self.closed = of_clients;
        self.start_listening(of_nodes);
        if let Some(ops) = &mut self.disk_ops {
            ops.start_trash(self.worker_cpus.clone());
        }
        let mut ready = Some(ready);
        // What the opening took is nobody's stall.
        drop(self.inbox.away().take());
        loop {
            self.gather();
            let now = self.clock.sample();
            self.now = now.mono;
            self.now_ticks = self.ticks.now();
            if !self.inbox.is_empty() {
                self.news_at = now.mono;
            }
            machine.turn(now, &mut self.inbox, &mut self.outbox);
            self.begin_watch();
            if machine.is_ready()
                && let Some(ready) = ready.take()
            {
                ready();
            }
            let sends = self.carry_out();
            self.courtesy.note_sends(sends);
            self.has_queued_sends = sends > 0;
            self.net.push_long_sends(&mut self.ring);
            self.pinning.iter_mut().for_each(|pinning| pinning.follow(now.mono));
            self.end_watch(Stall::CarryOut);
            if self.outbox.take_background() {
                self.run_background(machine);
            }
            if let Some(exit) = self.outbox.take_exit() {
                // Siblings that sleep are woken by it: they may wait for the last word of this core.
                if self.ring.has_queued() {
                    self.enter_ring(Wait::No);
                }
                if exit == Exit::Stopped {
                    self.say_farewell();
                }
                self.siblings.set_ring(self.core, None);
                return exit;
            }
            self.enter();
            self.give_way();
        }
    }

    fn start_listening(&mut self, listen_sockets: ListenSockets) {
        for listen_socket in listen_sockets {
            let number = u32::try_from(self.listeners.len()).expect("a core has few sockets");
            self.listeners.push(Listener::start(listen_socket, number, &mut self.ring));
        }
    }

    /// Lets the machine do what nobody waits for, once everything that its turn wanted has left.
    fn run_background(&mut self, machine: &mut dyn Machine) {
        if self.ring.has_queued() {
            self.enter_ring(Wait::No);
        }
        for _ in 0..BACKGROUND_SLICES_MAX {
            machine.background(&mut self.outbox);
            self.begin_watch();
            self.carry_out();
            self.end_watch(Stall::CarryOut);
            if !self.outbox.take_background() {
                return;
            }
            if self.ring.is_ready() || self.mesh.has_mail() || self.has_news() {
                break;
            }
        }
        self.outbox.run_again();
    }

    fn gather(&mut self) {
        self.begin_watch();
        self.net.begin(self.moment());
        self.live.look();
        self.net.wants_timestamps = self.live.socket_timestamps;
        self.net.tell_broken(&mut self.inbox);
        self.ring_completions();
        let Self { mesh, inbox, .. } = self;
        mesh.receive(|from, message| inbox.push_message(from, message));
        if self.has_news() {
            self.take_news();
        }
        if self.net.has_listed_pipes() {
            (0..self.net.poll_pipes(&mut self.inbox)).for_each(|_| self.siblings.gone(self.core));
        }
        self.handshake_due = self.net.shake_hands(&mut self.ring, &mut self.inbox);
        self.end_watch(Stall::CarryOut);
        self.inbox.set_received_at_ticks(self.watched_ticks);
        self.net.report_arrivals(self.watched_ticks, self.ticks.per_micro(), &mut self.inbox);
    }

    /// What the host does from now on is to take no time.
    fn begin_watch(&mut self) {
        self.watched_ticks = self.ticks.now();
    }

    /// What it was, until now.
    fn end_watch(&mut self, what: Stall) {
        let before = self.watched_ticks;
        self.begin_watch();
        self.inbox.away().note(what, self.watched_ticks.saturating_sub(before));
    }

    fn ring_completions(&mut self) {
        while let Some(completion) = self.ring.next() {
            match completion.token.kind() {
                TokenKind::Receive => self.net.received(completion, &mut self.ring, &mut self.inbox),
                TokenKind::Send => {
                    self.net.sent(completion, &mut self.ring, &mut self.inbox, &mut self.outbox);
                }
                TokenKind::Disk => {
                    let ops = self.disk_ops.as_mut().expect("operations come from a disk");
                    ops.completed(&self.disk, completion, &mut self.ring);
                    self.spins.disk_ended(self.moment());
                }
                TokenKind::Accept => self.accepted(completion),
                TokenKind::Close => {
                    if self.net.closed(completion, &mut self.inbox) {
                        self.siblings.gone(self.core);
                    }
                }
                TokenKind::Connected => match self.dials.ended(completion, &mut self.ring) {
                    Some((_, Some(arrival))) => self.open(arrival),
                    Some((ticket, None)) => self.inbox.push(Event::Reached { ticket, conn: None }),
                    None => {}
                },
                TokenKind::Bell => self.bell_armed = completion.more(),
                TokenKind::Ignored => {}
            }
        }
    }

    fn accepted(&mut self, completion: Completion) {
        let Some(listener) = self.listeners.get_mut(completion.token.slot() as usize) else { return };
        let placing = listener.placing();
        let Accepted::Connection(arrival) = listener.accepted(completion, self.now, &mut self.ring) else {
            return;
        };
        if !arrival.way.is_of_clients() {
            return self.open(arrival);
        }
        self.live.look();
        if !self.siblings.admit(self.live.clients.clients_max) {
            tracing::warn!("client rejected: maxclients is reached");
            let is_cluster = self.live.shown.get("cluster-enabled").is_some_and(|shown| shown == "yes");
            let refusal = if is_cluster { TOO_MANY_CONNECTIONS } else { TOO_MANY_CLIENTS };
            // Best effort: the client learns why, unless its window is closed already, or it expects TLS.
            if arrival.way != Way::Tls {
                let _ = rustix::net::send(&arrival.socket, refusal, rustix::net::SendFlags::DONTWAIT);
            }
            return self.inbox.push(Event::Refused);
        }
        if self.live.clients.keepalive_secs != self.keepalive_secs && !matches!(arrival.way, Way::Unix(_)) {
            // A peer that has left already needs none.
            let _ = listener::set_keepalive(&arrival.socket, self.live.clients.keepalive_secs);
        }
        let placed = match placing {
            Placing::Spread => self.siblings.place(self.core),
            Placing::Here => self.siblings.stay(self.core),
        };
        match placed {
            own if own == self.core => self.open(arrival),
            other => self.siblings.hand_over(other, arrival),
        }
    }

    fn open(&mut self, arrival: Arrival) {
        self.live.look();
        let Self { net, live, ring, inbox, .. } = self;
        let way = arrival.way;
        if !self.stop_seen && net.open(arrival, &live.tls, ring, inbox) {
            return;
        }
        match way {
            Way::RemoteRequester => {}
            Way::Dialed(ticket) => inbox.push(Event::Reached { ticket, conn: None }),
            Way::Plain | Way::Tls | Way::Unix(_) => self.siblings.gone(self.core),
        }
    }

    fn has_news(&self) -> bool {
        self.siblings.has_news(self.core, self.stop_seen, !self.closed.is_empty())
    }

    fn take_news(&mut self) {
        if self.siblings.is_open() {
            let listen_sockets = std::mem::take(&mut self.closed);
            self.start_listening(listen_sockets);
        }
        if self.siblings.is_stopping() && !std::mem::replace(&mut self.stop_seen, true) {
            for listener in &mut self.listeners {
                listener.stop(&mut self.ring);
            }
            self.inbox.push(Event::Stop);
        }
        for (ticket, answer) in self.siblings.take_answers(self.core) {
            self.inbox.push_blocking_job_done(ticket, answer);
        }
        for arrival in self.siblings.take_handed(self.core) {
            self.open(arrival);
        }
        for pipe in self.siblings.take_announced(self.core) {
            if !self.net.list_pipe(pipe, self.stop_seen, &mut self.inbox) {
                self.siblings.gone(self.core);
            }
        }
    }

    /// Does what the outbox says; answers how many sends were among it.
    fn carry_out(&mut self) -> u64 {
        self.outbox.swap_actions(&mut self.actions);
        self.start_disk();
        let mut actions = std::mem::take(&mut self.actions);
        let mut sends = 0;
        for action in actions.drain(..) {
            sends += u64::from(matches!(action, Action::Send(..)));
            match action {
                Action::Send(conn, buffer) => self.net.send(conn, buffer, &mut self.ring, &mut self.outbox),
                Action::Close(conn) => self.net.close(conn, self.now, &mut self.ring),
                Action::BreakIdle(conn) => self.net.break_idle(conn),
                Action::Cut(conn) => self.net.cut(conn),
                Action::PauseReceive(conn) => self.net.pause(conn, &mut self.ring),
                Action::ResumeReceive(conn) => self.net.resume(conn, &mut self.ring),
                Action::RationReceives(is_rationed) => self.net.ration(is_rationed, &mut self.ring),
                Action::Message(to, message) => self.mesh.send(to, message),
                Action::Connect(ticket, address) => self.dials.begin(ticket, address, &mut self.ring),
                Action::ConnectByName(ticket, name, port) => {
                    self.dials.begin_by_name(ticket, name, port, &mut self.ring)
                }
                Action::BlockingJob(ticket, blocking_job) => {
                    self.siblings.ask(self.core, ticket, blocking_job)
                }
                Action::StopNode => self.siblings.stop(),
            }
        }
        self.actions = actions;
        self.flush_mesh();
        let Self { inbox, outbox, ring, .. } = self;
        inbox.clear(|message| outbox.recycle(message), |slab, buffer| ring.lend(slab, buffer));
        ring.publish_buffers();
        self.net.feed_starved(&mut self.ring);
        if self.net.has_pipes_to_wake() {
            // A woken thread may preempt this one, and the disk should work meanwhile.
            if self.ring.has_queued() {
                self.ring.submit();
            }
            self.net.wake_pipes();
        }
        sends
    }

    /// Gives the disk its work before the turn's sends, so that it works while the kernel carries these out. The kernel holds
    /// requests to a disk back until the end of the call that brought them: before many sends they get a call of their own.
    fn start_disk(&mut self) {
        let Some(ops) = &mut self.disk_ops else { return };
        let before = ops.in_flight();
        if ops.submit(&self.disk, &mut self.ring) > 0 {
            self.outbox.run_again();
        }
        if ops.in_flight() > before && self.actions.len() >= ACTIONS_BEHIND_DISK_MIN {
            self.ring.submit();
        }
    }

    fn flush_mesh(&mut self) {
        let Self { mesh, ring, siblings, .. } = self;
        mesh.flush(|core| {
            if !siblings.ring_of(core).is_some_and(|fd| ring.wake(fd)) {
                siblings.ring_bell(usize::from(core.0));
            }
        });
    }

    /// Submits what is queued and waits for the next turn's events.
    fn enter(&mut self) {
        let Self { listeners, ring, now, .. } = self;
        let retry = listeners.iter_mut().filter_map(|listener| listener.retry(*now, ring)).min();
        let deadlines =
            [self.outbox.take_deadline(), self.net.cut_lingering(self.now), retry, self.handshake_due];
        let deadline = deadlines.into_iter().flatten().min();
        let has_work = self.net.has_handshakes() || self.net.has_long_sends() || self.net.has_listed_pipes();
        if self.outbox.take_run_again() || has_work {
            return self.enter_ring(Wait::No);
        }
        if self.mesh.is_waiting() {
            return self.enter_ring(Wait::Nanos(FULL_MESH_NANOS));
        }
        let awaited = self.spins.awaited(self.disk.in_flight() > 0, self.now);
        if let Some(micros) = self.spins.of(awaited).micros() {
            let has_submitted = self.ring.has_queued();
            self.enter_ring(Wait::No);
            // The kernel's work for a submission leaves the CPU cold, a virtual one most of all. An idle turn while the disk works
            // makes the one behind it some 3 us shorter. It submits nothing, so there is one only.
            if has_submitted && awaited == Awaited::Disk {
                return;
            }
            let look = self.look_around(micros, deadline);
            self.spins.of(awaited).looked(look);
            if look.found {
                return;
            }
        }
        if let Some((from, to)) = self.sleep(deadline) {
            self.spins.of(awaited).slept(from, to);
        }
    }

    /// Lets others run before the news are taken: while the log is under way, after many replies, and after long work.
    fn give_way(&mut self) {
        let begun = self.moment();
        let is_late = begun >= self.rested.plus_micros(spin::UNRESTED_MICROS);
        let has_reason = is_late || self.disk.in_flight() > 0 || self.courtesy.has_answered_many();
        if !has_reason || !self.courtesy.is_due() {
            return;
        }
        let mut last = None;
        while last.is_none_or(|last: Mono| last < begun.plus_micros(self.courtesy.micros())) {
            let from = last.unwrap_or(begun);
            std::thread::yield_now();
            let now = self.moment();
            self.note_absence(from, now);
            if !self.courtesy.gave_way(now.nanos_since(from)) {
                break;
            }
            last = Some(now);
        }
        self.rested = last.unwrap_or(begun);
        if last.is_some() {
            self.enter_ring(Wait::No);
        }
    }

    /// Looks for news for `micros`, but not beyond the deadline.
    fn look_around(&mut self, micros: u64, deadline: Option<Mono>) -> Look {
        let mut last = self.moment();
        let end = last.plus_micros(micros);
        let end = deadline.map_or(end, |deadline| deadline.min(end));
        let mut interrupted = false;
        while last < end {
            let is_ready = self.ring.is_ready();
            let found = is_ready || self.mesh.has_mail() || self.has_news();
            let mut now = self.moment();
            self.note_absence(last, now);
            if is_ready {
                self.enter_ring(Wait::No);
                now = self.moment();
            }
            interrupted |= now > last.plus_micros(spin::INTERRUPTED_MICROS);
            if found {
                return Look { found, interrupted };
            }
            last = now;
            // Whoever else needs this CPU gets it at once; when there is nobody, this takes a microsecond or two.
            std::thread::yield_now();
        }
        self.note_absence(last, self.moment());
        Look { found: deadline.is_some_and(|deadline| deadline <= last), interrupted }
    }

    /// In this time the core did nothing but offer its CPU to others.
    fn note_absence(&mut self, from: Mono, to: Mono) {
        if to > from.plus_micros(spin::INTERRUPTED_MICROS) {
            self.inbox.away().note(Stall::Preempted, to.nanos_since(from) * self.ticks.per_micro() / 1_000);
        }
    }

    /// Sleeps until there is news or the deadline has passed; answers from when to when, if it slept.
    fn sleep(&mut self, deadline: Option<Mono>) -> Option<(Mono, Mono)> {
        self.arm_bell();
        let from = self.moment();
        let watch = Some(self.news_at.plus_millis(WATCHED_MILLIS)).filter(|until| from < *until);
        let deadline = deadline.into_iter().chain(watch).min();
        let wait = match deadline {
            None => Wait::Forever,
            Some(deadline) if deadline <= from => Wait::No,
            Some(deadline) => Wait::Nanos(deadline.nanos_since(from)),
        };
        let may_sleep = wait != Wait::No && self.mesh.park();
        if !may_sleep {
            self.enter_ring(Wait::No);
            return None;
        }
        if self.has_news() {
            self.mesh.unpark();
            self.enter_ring(Wait::No);
            return None;
        }
        self.enter_ring(wait);
        self.mesh.unpark();
        let to = self.moment();
        self.rested = to;
        if let Some(late) = deadline.map(|deadline| to.nanos_since(deadline)) {
            self.inbox.away().note(Stall::Overslept, late * self.ticks.per_micro() / 1_000);
        }
        Some((from, to))
    }

    /// The time now, measured from the beginning of the turn: to wait by, and for nothing else.
    fn moment(&self) -> Mono {
        let ticks = self.ticks.now().saturating_sub(self.now_ticks);
        Mono(self.now.0 + ticks.saturating_mul(1_000) / self.ticks.per_micro())
    }

    fn enter_ring(&mut self, wait: Wait) {
        self.begin_watch();
        self.enter_kernel(wait);
        if std::mem::take(&mut self.has_queued_sends) {
            self.inbox.set_sent_at_ticks(self.ticks.now());
        }
        if wait == Wait::No {
            self.end_watch(Stall::Enter);
        }
    }

    fn enter_kernel(&mut self, wait: Wait) {
        if let Err(error) = self.ring.enter(wait) {
            panic!("the ring of core {} cannot be entered: {error}", self.core);
        }
    }

    fn arm_bell(&mut self) {
        if !std::mem::replace(&mut self.bell_armed, true) {
            let bell = self.siblings.bell(self.core).as_raw_fd();
            self.ring.start(Op::Bell(bell), Token::plain(TokenKind::Bell));
        }
    }

    /// Sends what is queued, closes every connection, and waits for that within a bound.
    fn say_farewell(&mut self) {
        let end = self.now.plus_millis(FAREWELL_MS);
        self.net.close_all(self.now, &mut self.ring);
        while self.net.len() > 0 && self.now < end {
            self.net.push_long_sends(&mut self.ring);
            let wait = Wait::Nanos(end.nanos_since(self.now));
            self.enter_ring(if self.net.has_long_sends() { Wait::No } else { wait });
            self.ring_completions();
            self.inbox.clear(|_| {}, |_, _| {});
            self.now = self.clock.sample().mono;
        }
    }
}

/// Drives the disk through the ring, for [`Host::complete`].
struct DiskDriver<'a> {
    host: &'a mut Host,
}

impl Driver for DiskDriver<'_> {
    fn drive(&mut self, _disk: &Disk) -> usize {
        self.host.drive_disk(true)
    }

    fn hand_over(&mut self, _disk: &Disk) {
        self.host.drive_disk(false);
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.siblings.set_ring(self.core, None);
        // What the kernel or a disk thread may still read or write must outlive the ring: it ends with the process.
        if self.disk_ops.as_ref().is_some_and(|ops| ops.in_flight() > 0) {
            std::mem::forget(self.disk_ops.take());
        }
        if self.net.len() > 0 {
            std::mem::forget(std::mem::take(&mut self.net));
        }
    }
}
