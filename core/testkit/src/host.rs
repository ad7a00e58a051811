//! The simulated host. It runs all cores of a node on one thread, on virtual time, and draws all
//! randomness from one seed.
//!
//! It drives the same machines as the real host. Clients are byte streams, whose data arrives in
//! arbitrary pieces after a random delay. Messages between cores are delayed too, and keep their
//! order for each pair. The simulated disk decides when disk operations complete. Cores take turns
//! one at a time, in random order. The input and output of every turn go into the event hash, so
//! two runs of a seed give the same hash.
//!
//! Start with [`SimHost::connect`], [`SimHost::send`] and [`SimHost::run_until`].

mod ticks;
mod wire;

use std::collections::VecDeque;
use std::hash::Hasher;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use pinion_io::Mono;
use pinion_io::disk::Disk;
use pinion_mesh::blocking_job;
use pinion_metrics::stalls::Stall;
use pinion_protocol::endpoint::{Endpoint, HostName};
use pinion_runtime::{Action, ConnId, Event, Exit, Inbox, Machine, Outbox, ReceiveEnd};
use pinion_state::{CoreId, Now};
use pinion_testkit::disk::SimDisk;
use rustc_hash::FxHasher;
pub use ticks::SimTicks;
pub use wire::ClientId;
use wire::Wire;

/// An inbox is replaced after this many turns of the node.
const INBOX_TURNS: u64 = 64;

/// How the world around the cores behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct World {
    /// Longest delay of bytes between a client and its core, in microseconds.
    pub network_micros_max: u64,
    /// Longest delay of a message between cores, in microseconds.
    pub mesh_micros_max: u64,
    /// Most bytes that one receive brings; each brings a drawn number of them.
    pub receive_bytes_max: usize,
    /// The wall clock at the beginning, in milliseconds since 1970.
    pub wall_ms: u64,
}

impl Default for World {
    fn default() -> Self {
        Self {
            network_micros_max: 50,
            mesh_micros_max: 20,
            receive_bytes_max: 16 << 10,
            wall_ms: 1_700_000_000_000,
        }
    }
}

impl World {
    /// The wall clock at a point in time.
    #[must_use]
    pub const fn wall_at(&self, now: Mono) -> u64 {
        self.wall_ms + now.0 / 1_000_000
    }
}

struct SimCore<M> {
    machine: M,
    inbox: Inbox,
    outbox: Outbox,
    deadline: Option<Mono>,
    again: bool,
    exit: Option<Exit>,
    /// No turn before this moment: the core's thread does not run.
    paused_until: Mono,
    /// Since when it has something to do and gets no turn for that.
    held_since: Option<Mono>,
    /// How often each slot of a connection was used.
    generations: Vec<u32>,
    free: Vec<u32>,
}

impl<M> SimCore<M> {
    fn has_news(&self, now: Mono) -> bool {
        self.again || self.deadline.is_some_and(|at| at <= now) || !self.inbox.is_empty()
    }
}

/// A deterministic host that runs one machine per core and simulates their clients.
pub struct SimHost<M> {
    cores: Vec<SimCore<M>>,
    wires: Vec<Wire>,
    /// Those that the server has not closed.
    open: Vec<usize>,
    /// Those on which something may be under way, rising. Most wires of a cluster are idle in any turn.
    stirred: Vec<usize>,
    /// Messages under way, by sender and receiver.
    mesh: Vec<VecDeque<(Mono, Vec<u8>)>>,
    disk: Option<(Disk, SimDisk)>,
    ticks: SimTicks,
    world: World,
    rng: fastrand::Rng,
    now: Mono,
    turns: u64,
    stopping: bool,
    hash: FxHasher,
    /// Which core wants to connect to which node, with which ticket.
    dials: Vec<(usize, u32, Endpoint)>,
}

impl<M: Machine> SimHost<M> {
    /// A node of these cores. `ticks` are those that the machines read; `disk` is the disk that they share.
    #[must_use]
    pub fn new(
        seed: u64,
        world: World,
        machines: Vec<M>,
        ticks: SimTicks,
        disk: Option<(Disk, SimDisk)>,
    ) -> Self {
        assert!(!machines.is_empty(), "a node has a core");
        let count = machines.len();
        let now = disk.as_ref().map_or(Mono(1_000), |(_, disk)| Mono(disk.clock().0.max(1_000)));
        let cores = machines.into_iter().map(|machine| SimCore {
            machine,
            inbox: Inbox::new(),
            outbox: Outbox::new(),
            deadline: None,
            again: true,
            exit: None,
            paused_until: Mono(0),
            held_since: None,
            generations: Vec::new(),
            free: Vec::new(),
        });
        ticks.set(now);
        Self {
            cores: cores.collect(),
            wires: Vec::new(),
            open: Vec::new(),
            stirred: Vec::new(),
            mesh: (0..count * count).map(|_| VecDeque::new()).collect(),
            disk,
            ticks,
            world,
            rng: fastrand::Rng::with_seed(seed),
            now,
            turns: 0,
            stopping: false,
            hash: FxHasher::default(),
            dials: Vec::new(),
        }
    }

    /// The time, as machines see it.
    #[must_use]
    pub const fn now(&self) -> Now {
        Now { mono: self.now, wall_ms: self.world.wall_at(self.now) }
    }

    /// The cycle counter of the cores.
    #[must_use]
    pub const fn ticks(&self) -> &SimTicks {
        &self.ticks
    }

    /// Turns so far.
    #[must_use]
    pub const fn turns(&self) -> u64 {
        self.turns
    }

    /// The hash of everything that happened.
    #[must_use]
    pub fn event_hash(&self) -> u64 {
        self.hash.finish()
    }

    /// The machines, by core.
    pub fn machines(&self) -> impl Iterator<Item = &M> {
        self.cores.iter().map(|core| &core.machine)
    }

    /// A machine.
    pub fn machine_mut(&mut self, core: usize) -> &mut M {
        &mut self.cores[core].machine
    }

    /// How a core ended, if it did.
    #[must_use]
    pub fn exit(&self, core: usize) -> Option<&Exit> {
        self.cores[core].exit.as_ref()
    }

    /// Whether a core ended.
    #[must_use]
    pub fn any_exit(&self) -> Option<&Exit> {
        self.cores.iter().find_map(|core| core.exit.as_ref())
    }

    /// The simulated disk.
    pub fn disk_mut(&mut self) -> Option<&mut SimDisk> {
        self.disk.as_mut().map(|(_, disk)| disk)
    }

    /// Ends the node as a crash would: everything but the disk is gone.
    #[must_use]
    pub fn crash(self) -> Option<SimDisk> {
        self.disk.map(|(_, disk)| disk)
    }

    /// Moves the wall clock.
    pub fn jump_wall(&mut self, millis: i64) {
        self.world.wall_ms = self.world.wall_ms.saturating_add_signed(millis);
    }

    /// From now on bytes between a client and its core take so long at most.
    pub const fn set_delay(&mut self, micros_max: u64) {
        self.world.network_micros_max = micros_max;
    }

    /// Gives a core no turn for so long, as if its thread did not run.
    pub fn pause(&mut self, core: usize, millis: u64) {
        let until = self.now.plus_millis(millis);
        self.cores[core].paused_until = self.cores[core].paused_until.max(until);
    }

    /// A client of this machine connects to a core.
    pub fn connect(&mut self, core: usize) -> ClientId {
        self.connect_from(core, Ipv4Addr::LOCALHOST)
    }

    /// A client connects to a core from somewhere.
    pub fn connect_from(&mut self, core: usize, address: Ipv4Addr) -> ClientId {
        let port = 10_000 + (self.wires.len() % 50_000) as u16;
        let peer = SocketAddr::from((address, port)).into();
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 6379)).into();
        self.open(core, |conn| Event::Accepted { conn, peer, local })
    }

    /// A gateway of the node connects to a core.
    pub fn connect_gateway(&mut self, core: usize) -> ClientId {
        let address = pinion_runtime::Address::Unix(pinion_runtime::GATEWAY_ADDRESS);
        self.open(core, |conn| Event::Accepted { conn, peer: address, local: address })
    }

    /// Takes the pending dials, and resolves their host names with `lookup`. A dial fails if its
    /// name does not resolve.
    pub fn resolve_dials(
        &mut self,
        lookup: impl Fn(&HostName) -> Option<IpAddr>,
    ) -> Vec<(usize, u32, SocketAddr)> {
        let mut resolved = Vec::new();
        for (core, ticket, endpoint) in std::mem::take(&mut self.dials) {
            let found = || Some(SocketAddr::new(lookup(endpoint.name()?)?, endpoint.port()));
            match endpoint.address().or_else(found) {
                Some(address) => resolved.push((core, ticket, address)),
                None => self.miss(core, ticket),
            }
        }
        resolved
    }

    /// Another node was reached, which speaks like a client from here on.
    pub fn reach(&mut self, core: usize, ticket: u32) -> ClientId {
        self.open(core, |conn| Event::Reached { ticket, conn: Some(conn) })
    }

    /// Another node was not reached.
    pub fn miss(&mut self, core: usize, ticket: u32) {
        self.cores[core].inbox.push(Event::Reached { ticket, conn: None });
    }

    /// Another node connects to a core.
    pub fn let_in(&mut self, core: usize) -> ClientId {
        self.open(core, |conn| Event::RemoteRequesterCame { conn })
    }

    fn open(&mut self, core: usize, event: impl FnOnce(ConnId) -> Event) -> ClientId {
        let at = &mut self.cores[core];
        let slot = at.free.pop().unwrap_or_else(|| {
            at.generations.push(0);
            (at.generations.len() - 1) as u32
        });
        let generation = at.generations[slot as usize];
        at.generations[slot as usize] += 1;
        let conn = ConnId { slot, generation };
        at.inbox.push(event(conn));
        self.open.push(self.wires.len());
        if self.wires.len() == self.wires.capacity() {
            self.wires.reserve_exact(1 + self.wires.len() / 8);
        }
        self.wires.push(Wire::new(core, conn));
        ClientId(self.wires.len() - 1)
    }

    /// A client sends bytes.
    pub fn send(&mut self, client: ClientId, bytes: &[u8]) {
        let due = self.now.plus_micros(self.rng.u64(..=self.world.network_micros_max));
        self.stir(client.0).send(due, bytes);
    }

    /// A client sends no more.
    pub fn finish(&mut self, client: ClientId) {
        self.stir(client.0).finishing = true;
    }

    /// A client vanishes: its connection breaks.
    pub fn vanish(&mut self, client: ClientId) {
        let wire = &mut self.wires[client.0];
        if !wire.closed && !wire.ended {
            wire.ended = true;
            wire.sending.clear();
            let end = ReceiveEnd::Failed(libc::ECONNRESET);
            self.cores[wire.core].inbox.push(Event::ReceiveEnded { conn: wire.conn, end });
        }
    }

    /// Whether a client reads. While it does not, what is sent to it stays with the server.
    pub fn set_reading(&mut self, client: ClientId, reading: bool) {
        (self.wires[client.0].reading, self.wires[client.0].trickles) = (reading, false);
    }

    /// Makes a client read so slowly that no send completes, until the next [`Self::set_reading`].
    pub fn read_slowly(&mut self, client: ClientId) {
        (self.wires[client.0].reading, self.wires[client.0].trickles) = (false, true);
    }

    /// Lets a client that [does not read](Self::set_reading) take the oldest send that waits for it.
    pub fn read_once(&mut self, client: ClientId) {
        self.wires[client.0].reads_once = true;
    }

    /// What a client has received and not taken.
    #[must_use]
    pub fn received(&self, client: ClientId) -> &[u8] {
        &self.wires[client.0].received
    }

    /// Takes what a client has received.
    pub fn take_received(&mut self, client: ClientId) -> Vec<u8> {
        std::mem::take(&mut self.wires[client.0].received)
    }

    /// Whether the server closed a client's connection.
    #[must_use]
    pub fn is_closed(&self, client: ClientId) -> bool {
        self.wires[client.0].closed
    }

    /// Whether the server has stopped receiving from a client.
    #[must_use]
    pub fn is_paused(&self, client: ClientId) -> bool {
        self.wires[client.0].paused
    }

    /// Bytes that a client sent and the server did not receive.
    #[must_use]
    pub fn unreceived_bytes(&self, client: ClientId) -> usize {
        self.wires[client.0].sending.iter().map(|(_, bytes)| bytes.len()).sum()
    }

    /// Asks all cores to stop.
    pub fn stop(&mut self) {
        if std::mem::replace(&mut self.stopping, true) {
            return;
        }
        for core in &mut self.cores {
            core.inbox.push(Event::Stop);
        }
    }

    /// Steps until `done`; answers whether it came to that before nothing could happen any more, and within
    /// `millis` of virtual time.
    pub fn run_until(&mut self, millis: u64, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.now.plus_millis(millis);
        loop {
            if done(self) {
                return true;
            }
            if self.now > end || !self.step() {
                return false;
            }
        }
    }

    /// One turn of one core, or, when no core has anything to do, the passing of time. Answers whether anything can
    /// happen any more.
    pub fn step(&mut self) -> bool {
        if self.take_turn().is_some() {
            return true;
        }
        let Some(next) = self.next_moment() else { return false };
        self.pass_time(next);
        true
    }

    /// One turn of one core that has something to do at this moment, if there is one. Answers which.
    pub fn take_turn(&mut self) -> Option<usize> {
        self.arrive();
        for core in &mut self.cores {
            if core.paused_until > self.now && core.has_news(self.now) {
                core.held_since.get_or_insert(self.now);
            }
        }
        let nth = self.rng.choice(0..self.ready().count())?;
        let core = self.ready().nth(nth)?;
        self.turn(core);
        Some(core)
    }

    fn ready(&self) -> impl Iterator<Item = usize> {
        let is_ready = |core: &SimCore<M>| {
            core.exit.is_none() && core.paused_until <= self.now && core.has_news(self.now)
        };
        (0..self.cores.len()).filter(move |&core| is_ready(&self.cores[core]))
    }

    /// Brings what is due at this moment.
    fn arrive(&mut self) {
        for at in 0..self.stirred.len() {
            self.arrive_at(self.stirred[at]);
        }
        self.stirred.retain(|at| !self.wires[*at].is_still());
        let count = self.cores.len();
        for pair in 0..self.mesh.len() {
            while self.mesh[pair].front().is_some_and(|(due, _)| *due <= self.now) {
                let (_, message) = self.mesh[pair].pop_front().expect("it was seen");
                self.cores[pair % count].inbox.push_message(CoreId((pair / count) as u16), message);
            }
        }
        // How long an operation took is measured when it completes.
        self.ticks.set(self.now);
        if let Some((disk, sim)) = &mut self.disk
            && sim.drive(disk, self.now) > 0
        {
            // The cores share one disk: whose operation it was, only they know.
            self.cores.iter_mut().for_each(|core| core.again = true);
        }
    }

    fn arrive_at(&mut self, index: usize) {
        let wire = &mut self.wires[index];
        let inbox = &mut self.cores[wire.core].inbox;
        if !wire.paused && !wire.ended && wire.closing.is_none() {
            let most = || self.rng.usize(1..=self.world.receive_bytes_max);
            if let Some((arrived, piece)) = wire.arrive(self.now, most) {
                self.hash.write(&piece);
                inbox.push_received(wire.conn, &piece);
                inbox.push_arrival(wire.conn, arrived.0);
            } else if wire.finishing && wire.sending.is_empty() {
                wire.ended = true;
                inbox.push(Event::ReceiveEnded { conn: wire.conn, end: ReceiveEnd::Eof });
            }
        }
        if std::mem::take(&mut wire.reads_once) {
            wire.read_next(inbox);
        }
        if !wire.reading && !wire.broken && wire.cut_at().is_none_or(|at| self.now < at) {
            return;
        }
        if !wire.reading {
            wire.unread.clear();
        }
        while wire.read_next(inbox) {}
        if wire.closing.is_some() && !wire.closed {
            (wire.closed, wire.unread) = (true, VecDeque::new());
            wire.sending.shrink_to_fit();
            inbox.push(Event::Closed { conn: wire.conn });
            self.cores[wire.core].free.push(wire.conn.slot);
            self.open.retain(|at| *at != index);
        }
    }

    fn turn(&mut self, index: usize) {
        let now = self.now();
        self.turns += 1;
        self.ticks.set(self.now);
        let core = &mut self.cores[index];
        if core.deadline.is_some_and(|at| at <= self.now) {
            core.deadline = None;
        }
        core.again = false;
        if let Some(since) = core.held_since.take() {
            core.inbox.away().note(Stall::Preempted, self.now.nanos_since(since));
        }
        core.inbox.set_received_at_ticks(self.ticks.peek());
        core.machine.turn(now, &mut core.inbox, &mut core.outbox);
        core.inbox.clear(drop, |_, _| unreachable!("the simulated host has no slab"));
        // This inbox holds the received bytes, and would keep the capacity of its largest burst. A real host
        // receives into a slab of fixed size.
        if self.turns.is_multiple_of(INBOX_TURNS) {
            core.inbox = Inbox::new();
        }
        self.hash.write_usize(index);
        self.hash.write_u64(self.now.0);
        self.carry_out_all(index);
        // One slice: as if there always were news after it.
        let core = &mut self.cores[index];
        if core.outbox.take_background() {
            core.machine.background(&mut core.outbox);
            core.again |= core.outbox.take_background();
            self.carry_out_all(index);
        }
        let core = &mut self.cores[index];
        core.again |= core.outbox.take_run_again();
        core.deadline = core.outbox.take_deadline();
        core.exit = core.exit.take().or(core.outbox.take_exit());
        // What was submitted in this turn is taken by the disk before time passes.
        if let Some((disk, sim)) = &mut self.disk
            && sim.drive(disk, self.now) > 0
        {
            self.cores.iter_mut().for_each(|core| core.again = true);
        }
    }

    fn carry_out_all(&mut self, core: usize) {
        let mut actions = Vec::new();
        self.cores[core].outbox.swap_actions(&mut actions);
        for action in actions.drain(..) {
            self.carry_out(core, action);
        }
        // Its memory is used again.
        self.cores[core].outbox.swap_actions(&mut actions);
    }

    fn carry_out(&mut self, core: usize, action: Action) {
        match action {
            Action::Send(conn, bytes) => {
                self.hash.write(&bytes);
                if let Some(wire) = self.wire(core, conn).filter(|wire| !wire.broken) {
                    wire.unread.push_back(bytes);
                }
            }
            Action::Close(conn) => {
                let now = self.now;
                if let Some(wire) = self.wire(core, conn) {
                    wire.closing = Some(now);
                }
            }
            Action::BreakIdle(conn) => {
                let idle = self.wire(core, conn).is_some_and(|wire| wire.break_if_idle());
                if idle {
                    self.cores[core].inbox.push(Event::Broken { conn, idle });
                }
            }
            Action::Cut(conn) => {
                if let Some(wire) = self.wire(core, conn) {
                    wire.broken = true;
                    wire.unread.clear();
                }
            }
            Action::PauseReceive(conn) => {
                if let Some(wire) = self.wire(core, conn) {
                    wire.paused = true;
                }
            }
            Action::ResumeReceive(conn) => {
                if let Some(wire) = self.wire(core, conn) {
                    wire.paused = false;
                }
            }
            // A turn receives only one piece from each client anyway.
            Action::RationReceives(_) => {}
            Action::BlockingJob(ticket, _) => {
                // There are no files but those of the simulated disk.
                let answer = Err("the simulator has no files".to_owned());
                self.cores[core].inbox.push_blocking_job_done(ticket, blocking_job::write_answer(&answer));
            }
            Action::Connect(ticket, address) => self.dials.push((core, ticket, address.into())),
            Action::ConnectByName(ticket, name, port) => {
                self.dials.push((core, ticket, Endpoint::Name(name, port)))
            }
            Action::StopNode => self.stop(),
            Action::Message(to, message) => {
                self.hash.write(&message);
                let pair = core * self.cores.len() + usize::from(to.0);
                assert_ne!(core, usize::from(to.0), "a core sent a message to itself");
                let drawn = self.now.plus_micros(self.rng.u64(..=self.world.mesh_micros_max));
                let due = self.mesh[pair].back().map_or(drawn, |(before, _)| drawn.max(*before));
                self.mesh[pair].push_back((due, message));
            }
        }
    }

    fn wire(&mut self, core: usize, conn: ConnId) -> Option<&mut Wire> {
        let is_it = |at: &&usize| self.wires[**at].core == core && self.wires[**at].conn == conn;
        let at = *self.open.iter().rfind(is_it)?;
        Some(self.stir(at))
    }

    /// A wire on which something is about to happen.
    fn stir(&mut self, at: usize) -> &mut Wire {
        if let Err(place) = self.stirred.binary_search(&at)
            && !self.wires[at].closed
        {
            self.stirred.insert(place, at);
        }
        &mut self.wires[at]
    }

    /// The next moment at which something happens by itself, if there is one.
    #[must_use]
    pub fn next_moment(&self) -> Option<Mono> {
        let wires = self.stirred.iter().filter_map(|at| self.wires[*at].next_due());
        let mesh = self.mesh.iter().filter_map(|pair| pair.front().map(|(due, _)| *due));
        let alive = self.cores.iter().filter(|core| core.exit.is_none());
        let deadlines = alive.filter_map(|core| {
            let paused = core.paused_until > self.now;
            if paused { Some(core.paused_until) } else { core.deadline }
        });
        let disk = self.disk.as_ref().and_then(|(_, sim)| sim.next_due());
        // A moment that has passed already brings nothing new: time goes on all the same.
        let next = wires.chain(mesh).chain(deadlines).chain(disk).min();
        next.map(|next| if next > self.now { next } else { Mono(self.now.0 + 1_000) })
    }

    /// Lets time pass until `to`.
    pub fn pass_time(&mut self, to: Mono) {
        self.now = self.now.max(to);
    }
}
