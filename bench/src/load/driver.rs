//! One thread of the load with its connections.

use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::event::{Timespec, epoll};
use rustix::thread::set_current_timer_slack;

use super::LoadError;
use super::cluster::{Clients, Next, Scans, Topology, Wrong, redirected_to};
use super::connection::{Clock, Connection, Receipt, Redirection, Sent};
use super::keys::{Chooser, KeyCount};
use super::mix::{Choice, Mix};
use super::options::{Options, Target};
use super::schedule::{Pace, Schedule};
use super::tally::Tally;
use super::timeline::{Moment, Submitter};
use super::values::ValueSizes;

/// A server that says nothing for so long has failed.
const SILENCE_NANOS_MAX: u64 = 30 * SECOND_NANOS;
const SECOND_NANOS: u64 = 1_000_000_000;
/// What a socket did not take is offered again after so long: at most large values are cut like this.
const OFFER_NANOS: u64 = 1_000_000;
/// Distance of the seeds of two threads.
const SEED_STEP: u64 = 0x9E37_79B9_7F4A_7C15;
/// Events taken from the kernel at once.
const EVENTS_MAX: usize = 256;

/// Where operations come from.
struct Source {
    mix: Mix,
    rng: fastrand::Rng,
    keys: Chooser,
    sizes: ValueSizes,
    /// Every value is a beginning of this.
    values: Vec<u8>,
    /// Operations that may still be drawn.
    left: u64,
    /// Where each key has an owner of its own, a scan becomes a request for each of its keys.
    splits: bool,
    scans: Scans,
    /// What is left of the newest one: the scan, its number, and the place of its next key.
    rest: Option<(Choice, u32, u16)>,
}

impl Source {
    #[inline]
    fn draw(&mut self) -> Option<Choice> {
        if self.rest.is_some() {
            return self.next_part();
        }
        self.left = self.left.checked_sub(1)?;
        let choice = self.mix.choose(&mut self.rng, &mut self.keys, &self.sizes);
        if choice.scanned > 0 && self.splits {
            self.rest = Some((choice, self.scans.begin(choice.scanned), 0));
            return self.next_part();
        }
        Some(choice)
    }

    fn next_part(&mut self) -> Option<Choice> {
        let (scan, number, place) = self.rest?;
        let part = scan.part(number, place);
        self.rest = part.more.then_some((scan, number, place + 1));
        Some(part)
    }
}

/// The second that is being counted.
#[derive(Clone, Copy, Debug)]
struct Counted {
    moment: Moment,
    /// When the phase began, and when the second ends.
    start: u64,
    end: u64,
    /// Seconds of the phase: what is answered late belongs to the last one.
    seconds: u32,
}

/// A thread's part of the load.
pub struct Driver<'a> {
    options: &'a Options,
    thread: u32,
    seed: u64,
    source: Source,
    connections: Vec<Connection>,
    clients: Option<Clients<'a>>,
    epoll: OwnedFd,
    clock: Clock,
    input: Vec<u8>,
    tally: Tally,
    counted: Counted,
    desk: Submitter<'a>,
    /// Choices without all of their replies, on all connections.
    waiting: usize,
    /// When a reply came last, or nothing was waited for.
    heard: u64,
    /// Connections whose socket did not take all at once.
    cut: Vec<usize>,
    redirected: Vec<(Sent, Redirection)>,
}

impl<'a> Driver<'a> {
    /// Connects the part of thread `desk.thread`. `cluster` is what is known of one, and where to tell that it is wrong.
    pub fn connect(
        options: &'a Options,
        desk: Submitter<'a>,
        count: &KeyCount,
        cluster: Option<(&'a Topology, Wrong)>,
    ) -> Result<Self, LoadError> {
        let (thread, threads) = (desk.thread as u32, options.threads());
        let mine = options.connections_of(thread);
        let seed = options.seed.wrapping_add(u64::from(thread).wrapping_mul(SEED_STEP));
        let mut rng = fastrand::Rng::with_seed(seed);
        let sizes = options.sizes();
        let values = (0..sizes.longest()).map(|_| rng.alphanumeric() as u8).collect();
        let turn = (u64::from(thread), u64::from(threads));
        let keys =
            Chooser::new(options.keys_by(), options.shape(), options.keys, count.clone(), rng.u64(..), turn);
        let clients = cluster.map(|(topology, wrong)| {
            let place = options.near.then_some(thread as usize);
            Clients::new(topology, wrong, mine as usize, options.pipeline as usize, place)
        });
        let moment = Moment { measured: false, second: 0 };
        let mut driver = Self {
            options,
            thread,
            seed,
            source: Source {
                mix: options.mix()?,
                rng,
                keys,
                sizes,
                values,
                left: u64::MAX,
                splits: clients.is_some(),
                scans: Scans::default(),
                rest: None,
            },
            connections: Vec::new(),
            clients,
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC).map_err(of_epoll)?,
            clock: Clock::new(),
            input: Vec::new(),
            tally: Tally::default(),
            counted: Counted { moment, start: 0, end: 0, seconds: 0 },
            desk,
            waiting: 0,
            heard: 0,
            cut: Vec::new(),
            redirected: Vec::new(),
        };
        if driver.clients.is_some() {
            for client in 0..mine as usize {
                for node in driver.clients.as_ref().map_or(0..0, Clients::wanted) {
                    driver.open_to(client, node)?;
                }
            }
        } else {
            let target = options.target()?;
            (0..mine).try_for_each(|_| driver.open(&target))?;
        }
        Ok(driver)
    }

    fn open(&mut self, target: &Target) -> Result<(), LoadError> {
        let mut connection = Connection::open(target, &self.options.greeting())?;
        if self.options.is_timed {
            connection
                .time(self.clock)
                .map_err(|e| LoadError::Connection("timing a connection".into(), e))?;
        }
        let data = epoll::EventData::new_u64(self.connections.len() as u64);
        epoll::add(&self.epoll, connection.socket(), data, epoll::EventFlags::IN).map_err(of_epoll)?;
        self.connections.push(connection);
        Ok(())
    }

    /// Connects a client to a node of the cluster and answers with the connection's number.
    fn open_to(&mut self, client: usize, node: usize) -> Result<usize, LoadError> {
        let address = self.clients.as_ref().expect("there is a cluster").address(node);
        self.open(&Target::Tcp(address))?;
        self.clients.as_mut().expect("there is a cluster").connected(client, node);
        Ok(self.connections.len() - 1)
    }

    /// Warms up and measures; answers how long it measured, and with how much CPU.
    pub fn run(mut self) -> Result<(Duration, Duration), LoadError> {
        if self.options.rate.is_some() {
            // A pause ends when it is over, not up to 50 microseconds later.
            set_current_timer_slack(NonZeroU64::new(1))
                .map_err(|e| LoadError::Connection("the timer slack of the kernel".into(), e.into()))?;
        }
        if self.options.warm_up_seconds > 0.0 {
            // A ramp begins where the warm-up ends.
            let pace = if self.options.pace == Pace::Poisson { Pace::Poisson } else { Pace::Fixed };
            self.phase(false, pace, self.options.warm_up_seconds)?;
        }
        if let Some(operations) = self.options.operations_of(self.thread) {
            self.source.left = operations;
        }
        let cpu = thread_cpu();
        self.phase(true, self.options.pace, self.options.seconds)?;
        let took = Duration::from_nanos(self.clock.now() - self.counted.start);
        Ok((took, thread_cpu().saturating_sub(cpu)))
    }

    fn phase(&mut self, measured: bool, pace: Pace, seconds: f64) -> Result<(), LoadError> {
        let start = self.clock.now();
        // A number of operations takes as long as it takes.
        let counted = self.source.left < u64::MAX / 2;
        let whole = if counted { u32::MAX } else { seconds.ceil() as u32 };
        let moment = Moment { measured, second: 0 };
        self.counted = Counted { moment, start, end: start + SECOND_NANOS, seconds: whole };
        self.heard = start;
        match self.options.rate {
            Some(rate) => self.open_loop(rate, pace, seconds)?,
            None => {
                let end = if counted { u64::MAX } else { start + (seconds * SECOND_NANOS as f64) as u64 };
                self.closed_loop(end)?;
            }
        }
        self.hand_in(self.clock.now(), measured);
        Ok(())
    }

    fn hand_in(&mut self, now: u64, last: bool) {
        let Counted { moment, start, .. } = self.counted;
        let begun = start + u64::from(moment.second) * SECOND_NANOS;
        let length = now.saturating_sub(begun) as f64 / SECOND_NANOS as f64;
        self.desk.hand_in(moment, length, &mut self.tally, last);
    }

    /// Hands in the second that is over, if there is one behind it.
    fn tick(&mut self, now: u64) -> Result<(), LoadError> {
        while now >= self.counted.end && self.counted.moment.second + 1 < self.counted.seconds {
            self.hand_in(self.counted.end, false);
            self.counted.moment.second += 1;
            self.counted.end += SECOND_NANOS;
            if self.desk.exchange.has_failed() {
                return Err(LoadError::Stopped);
            }
            if let Some(clients) = &mut self.clients {
                clients.update();
            }
        }
        Ok(())
    }

    fn closed_loop(&mut self, end: u64) -> Result<(), LoadError> {
        for index in 0..self.connections.len() {
            self.feed(index, self.clock.now())?;
        }
        let mut events = Vec::with_capacity(EVENTS_MAX);
        while self.waiting > 0 {
            let now = if events.is_empty() { self.clock.now() } else { self.heard };
            self.tick(now)?;
            self.wait(&mut events, now, SILENCE_NANOS_MAX)?;
            for event in &events {
                let index = event.data.u64() as usize;
                let now = self.receive(index)?;
                if self.connections[index].waiting() == 0 && now < end {
                    self.feed(index, now)?;
                }
            }
        }
        if let Some(clients) = &mut self.clients {
            clients.forget();
            self.source.scans.forget();
            self.source.rest = None;
        }
        Ok(())
    }

    /// Gives a connection without requests under way its next ones. Their latency counts from `now`, when the last reply was
    /// read: it includes what it costs to write them.
    fn feed(&mut self, index: usize, now: u64) -> Result<(), LoadError> {
        if self.clients.is_some() {
            return self.feed_client(index, now);
        }
        for _ in 0..self.options.pipeline {
            let Some(choice) = self.source.draw() else { break };
            self.push(index, Sent { choice, since: now, hops: 0 }, false);
        }
        self.write(index)
    }

    fn feed_client(&mut self, index: usize, now: u64) -> Result<(), LoadError> {
        let clients = self.clients.as_mut().expect("there is a cluster");
        clients.rests(index);
        let (client, _) = clients.ends(index);
        loop {
            let clients = self.clients.as_mut().expect("there is a cluster");
            match clients.next(client, || self.source.draw()) {
                Next::Wait => return Ok(()),
                Next::Connect(node) => {
                    let connection = self.open_to(client, node)?;
                    self.clients.as_mut().expect("there is a cluster").rests(connection);
                }
                Next::Send(connection) => {
                    for choice in clients.batch(connection) {
                        let sent = Sent { choice, since: now, hops: 0 };
                        let Source { mix, values, .. } = &self.source;
                        self.connections[connection].push(sent, false, mix, values);
                        self.waiting += 1;
                    }
                    self.write(connection)?;
                }
            }
        }
    }

    #[inline]
    fn push(&mut self, index: usize, sent: Sent, asking: bool) {
        self.connections[index].push(sent, asking, &self.source.mix, &self.source.values);
        self.waiting += 1;
    }

    fn open_loop(&mut self, rate: f64, pace: Pace, seconds: f64) -> Result<(), LoadError> {
        let threads = f64::from(self.options.threads());
        let rates = (rate / threads, self.options.rate_end.unwrap_or(rate) / threads);
        let mut schedule = Schedule::new(pace, rates, self.options.steps, seconds, !self.seed);
        let (start, end) = (self.counted.start, Duration::from_secs_f64(seconds));
        let senders = self.clients.as_ref().map_or(self.connections.len(), Clients::count);
        let mut next = 0;
        let mut touched = Vec::new();
        let mut events = Vec::with_capacity(EVENTS_MAX);
        loop {
            let now = self.clock.now();
            self.tick(now)?;
            let passed = Duration::from_nanos(now - start);
            while schedule.due() <= passed && schedule.due() < end {
                let Some(choice) = self.source.draw() else { break };
                let index = self.connection_for(next, choice)?;
                if !self.connections[index].has_output() {
                    touched.push(index);
                }
                let since = start + schedule.due().as_nanos() as u64;
                self.push(index, Sent { choice, since, hops: 0 }, false);
                // All keys of a scan are due at once.
                if self.source.rest.is_none() {
                    schedule.advance();
                    next = (next + 1) % senders;
                }
            }
            for index in touched.drain(..) {
                self.write(index)?;
            }
            let over = schedule.due() >= end;
            if over && self.waiting == 0 {
                return Ok(());
            }
            let now = self.clock.now();
            let due = start + schedule.due().as_nanos() as u64;
            let pause = if over { SILENCE_NANOS_MAX } else { due.saturating_sub(now) };
            self.wait(&mut events, now, pause)?;
            for event in &events {
                self.receive(event.data.u64() as usize)?;
            }
        }
    }

    /// The connection on which sender number `sender` sends a choice.
    fn connection_for(&mut self, sender: usize, choice: Choice) -> Result<usize, LoadError> {
        let Some(clients) = &mut self.clients else { return Ok(sender) };
        let node = clients.owner(sender, choice);
        match clients.connection(sender, node) {
            Some(connection) => Ok(connection),
            None => self.open_to(sender, node),
        }
    }

    /// Waits for replies, at most until the second is over.
    fn wait(&mut self, events: &mut Vec<epoll::Event>, now: u64, pause: u64) -> Result<(), LoadError> {
        events.clear();
        if self.waiting == 0 {
            self.heard = now;
        } else if now.saturating_sub(self.heard) >= SILENCE_NANOS_MAX {
            let what = format!("waiting for replies for {} s", SILENCE_NANOS_MAX / SECOND_NANOS);
            return Err(LoadError::Connection(what, std::io::ErrorKind::TimedOut.into()));
        }
        let most = if self.cut.is_empty() { SECOND_NANOS } else { OFFER_NANOS };
        let pause = pause.min(most);
        let timeout =
            Timespec { tv_sec: (pause / SECOND_NANOS) as i64, tv_nsec: (pause % SECOND_NANOS) as i64 };
        match epoll::wait(&self.epoll, rustix::buffer::spare_capacity(events), Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(e) => return Err(of_epoll(e)),
        }
        if !self.cut.is_empty() {
            for index in std::mem::take(&mut self.cut) {
                self.write(index)?;
            }
        }
        Ok(())
    }

    fn write(&mut self, index: usize) -> Result<(), LoadError> {
        let connection = &mut self.connections[index];
        connection.write().map_err(|e| LoadError::Connection(format!("connection {index}"), e))?;
        if connection.has_output() && !self.cut.contains(&index) {
            self.cut.push(index);
        }
        Ok(())
    }

    /// Reads what came on a connection, counts it, and answers when that was.
    fn receive(&mut self, index: usize) -> Result<u64, LoadError> {
        let before = self.connections[index].waiting();
        let now = self.connections[index].receive(Receipt {
            clock: &self.clock,
            input: &mut self.input,
            tally: &mut self.tally,
            scans: &mut self.source.scans,
            redirected: self.clients.is_some().then_some(&mut self.redirected),
        })?;
        self.waiting -= before - self.connections[index].waiting();
        self.heard = now;
        if !self.redirected.is_empty() {
            self.follow(index)?;
        }
        Ok(now)
    }

    /// Sends on what `from` has refused to carry out, to the nodes that it has named.
    fn follow(&mut self, from: usize) -> Result<(), LoadError> {
        for (sent, redirection) in std::mem::take(&mut self.redirected) {
            let clients = self.clients.as_mut().expect("only nodes of a cluster redirect");
            let (client, node) = clients.ends(from);
            let to = redirected_to(&redirection.to, clients.address(node))?;
            let node = clients.node(to);
            if !redirection.once {
                clients.moved(redirection.slot, node);
            }
            let connection = match clients.connection(client, node) {
                Some(connection) => connection,
                None => self.open_to(client, node)?,
            };
            self.push(connection, sent, redirection.once);
            self.write(connection)?;
        }
        Ok(())
    }
}

fn of_epoll(error: rustix::io::Errno) -> LoadError {
    LoadError::Connection("epoll".into(), error.into())
}

/// CPU that this thread has used.
fn thread_cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
