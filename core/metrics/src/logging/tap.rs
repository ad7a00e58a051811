//! Receives the events of the `tracing` macros, and queues each as a line for the writer thread.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::{Instant, SystemTime};

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use super::limit::Limits;
use super::line::{BYTES_MAX, Line};
use super::write::Order;
use super::{LEVELS, NODE};

/// What those who tell and the thread that writes share.
#[derive(Debug)]
pub struct Shared {
    /// Nobody ever waits at its other end: a queue with a sleeping reader has a lock.
    orders: SyncSender<Order>,
    /// The thread that writes, once it runs.
    writer: OnceLock<Thread>,
    /// Whether the file is to be opened anew, which did not fit into the queue.
    reopens: AtomicBool,
    /// The place in [`LEVELS`] of the least grave level that is told.
    level: AtomicUsize,
    /// How many kinds of lines were limited, and of which.
    pub limits: Limits,
    /// Lines that did not fit into the queue and were not told yet.
    lost: AtomicU64,
    started: Instant,
}

impl Shared {
    /// Whoever holds the other end of `orders` writes.
    #[expect(
        clippy::disallowed_methods,
        reason = "lines carry the time of the wall: no decision depends on them"
    )]
    pub fn new(orders: SyncSender<Order>, level: Level) -> Self {
        Self {
            orders,
            writer: OnceLock::new(),
            reopens: AtomicBool::new(false),
            level: AtomicUsize::new(place_of(level)),
            limits: Limits::default(),
            lost: AtomicU64::new(0),
            started: Instant::now(),
        }
    }

    /// The calling thread writes from now on: orders wake it.
    pub fn write_here(&self) {
        self.writer.get_or_init(std::thread::current);
    }

    /// The level in force.
    pub fn level(&self) -> Level {
        LEVELS[self.level.load(Ordering::Relaxed)].1
    }

    /// See [`super::Logs::set_level`].
    pub fn set_level(&self, level: Level) {
        self.level.store(place_of(level), Ordering::Relaxed);
    }

    /// Milliseconds since the start of the logs.
    pub fn millis(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Leaves an order, unless too many wait.
    pub fn order(&self, order: Order) -> bool {
        let is_left = self.orders.try_send(order).is_ok();
        if let Some(writer) = self.writer.get() {
            writer.unpark();
        }
        is_left
    }

    /// See [`super::Logs::reopen`].
    pub fn reopen(&self) {
        if !self.order(Order::Reopen) {
            self.reopens.store(true, Ordering::Relaxed);
        }
    }

    /// Takes whether the file is to be opened anew.
    pub fn take_reopen(&self) -> bool {
        self.reopens.swap(false, Ordering::Relaxed)
    }

    /// Takes how many lines were lost.
    pub fn take_lost(&self) -> u64 {
        self.lost.swap(0, Ordering::Relaxed)
    }
}

fn place_of(level: Level) -> usize {
    LEVELS.iter().position(|(_, known)| *known == level).expect("every level has its place")
}

/// The subscriber. Spans mean nothing to it.
#[derive(Debug)]
pub struct Tap(pub Arc<Shared>);

impl Subscriber for Tap {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= self.0.level()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::from_level(self.0.level()))
    }

    fn event(&self, event: &Event<'_>) {
        let (shared, metadata) = (&self.0, event.metadata());
        let kind = shared.limits.place(metadata);
        if metadata.target() != NODE && !shared.limits.admits(kind, shared.millis()) {
            return;
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "lines carry the time of the wall: no decision depends on them"
        )]
        let at = SystemTime::now();
        let mut line = Line {
            at,
            level: *metadata.level(),
            thread: std::thread::current().name().unwrap_or_default().to_owned(),
            message: String::new(),
            fields: Vec::new(),
            kind,
            bytes_left: BYTES_MAX,
        };
        event.record(&mut line);
        if !shared.order(Order::Line(line)) {
            shared.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
