//! One client connection, and the limits that keep its memory bounded.
//!
//! | limit | effect |
//! |---|---|
//! | unanswered commands ([`PENDING_REPLIES_MAX`]) | parsing stops until half are answered, and receiving stops 16 KiB later |
//! | the same on a crowded core ([`PENDING_REPLIES_CROWDED`]) | the same, but receiving stops at once |
//! | unread and expected reply bytes ([`UNSENT_BYTES_MAX`]) | as for unanswered commands |
//! | input while writes are outstanding (a quarter of the core's proposal memory) | one connection at a time waits for all its replies |
//! | the first read | parsing stops until its reply shows how long replies are |
//! | unread bytes on probation ([`UNSENT_BYTES_PROBATION`]) | parsing stops |
//!
//! A client is on *probation* until it has read [`PROBATION_BYTES`]. Replies for a client that never reads would take fresh
//! memory, and delay all others.
//!
//! Many clients send a whole pipeline before they read, so stopping them would deadlock. Probation therefore ends before
//! receiving stops. If a stopped client reads nothing for a while, the core [excuses](Connection::excused_bytes) its unread
//! bytes, as long as memory is spare. A slow reader can gain by that. It then has [`Arrears`], and the core disconnects it
//! if others need the memory.

mod arrivals;
pub(crate) mod order;
mod read_window;
mod reads;
mod replica_reads;
mod ring;
mod session;
mod socket_waits;
mod table;
pub(crate) mod takes;

use pinion_command::CommandId;
use pinion_protocol::resp::Request;
use std::cell::Cell;
use std::rc::Rc;

use pinion_cluster::waiter::SequenceNumber;

pub use arrivals::Arrivals;
use pinion_command::transaction::Transaction;
use pinion_command::{Client, Label};
use pinion_io::Mono;
use pinion_protocol::resp::{Parser, Protocol};
use pinion_runtime::ConnId;
use pinion_wal::GroupId;
pub(crate) use read_window::ReadWindow;
pub(crate) use reads::PendingReads;
pub(crate) use replica_reads::{ReplicaReads, Way};
pub use ring::{Passed, ReplyRing, Sketch};
pub use session::Session;
pub(crate) use socket_waits::SocketWaits;
pub use table::Conns;

/// Commands of one connection that may wait for replies.
pub const PENDING_REPLIES_MAX: usize = 4096;
/// The same limit on a crowded core.
pub const PENDING_REPLIES_CROWDED: usize = 16;
/// Parsing stops at this many unread reply bytes.
pub const UNSENT_BYTES_MAX: usize = 1 << 20;
/// The same limit on a crowded core.
pub const UNSENT_BYTES_CROWDED: usize = 4 << 10;
/// The same while it is on probation.
pub const UNSENT_BYTES_PROBATION: usize = 128 << 10;
/// This is more than the kernels on both sides buffer for a client that does not read.
pub const PROBATION_BYTES: usize = 1 << 20;

/// Connections with replies of this length wait in a queue of their own.
pub const LONG_BYTES: usize = 16 << 10;
/// The expected length of a first reply.
const UNKNOWN_BYTES: usize = LONG_BYTES;

/// Receiving stops beyond this much input of a blocked client.
const HALTED_INPUT_BYTES_MAX: usize = 4 << 10;
/// The same for other waiting clients, because stopping and resuming costs more than this memory.
const AHEAD_INPUT_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Its commands are parsed.
    Open,
    /// Nothing more is parsed; what is owed is still answered.
    Draining,
    /// The host was asked to close it.
    Closing,
}

/// Whether a client is shown what all others send: MONITOR.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Monitoring {
    No,
    /// It begins once every core knows of it.
    Soon,
    Yes,
}

/// Why the next command of a connection is not parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// The connection has reached a limit on its replies, or the turn has used its budget.
    Capacity,
    /// All earlier replies must leave first.
    EarlierReplies,
    /// CLIENT PAUSE is in force, or this node must first hear from another.
    Paused,
    /// The client is in WAIT, or in DEBUG SLEEP.
    Awaits {
        place: SequenceNumber,
        /// The timeout, if it has one.
        until: Option<Mono>,
        asleep: bool,
    },
    /// The client is in a blocking command, such as BLPOP.
    Parked,
}

/// The unread bytes beyond the limit of a client that has begun to read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrears {
    /// When it began to read, or had last read half of `bytes`.
    pub since: Mono,
    pub bytes: usize,
}

/// One client connection: its unparsed input, its pending replies and its unsent output.
pub struct Connection {
    pub id: ConnId,
    pub session: Session,
    pub parser: Parser,
    /// Received, not parsed: an incomplete command, or commands that must wait.
    pub input: Vec<u8>,
    /// The parser gets no further before `input` has this many bytes.
    pub input_need: usize,
    /// The bytes received in this window. A window begins when no write is outstanding.
    pub(crate) window_bytes: usize,
    /// Set while the rest of a refused request is discarded: when the connection closes at the latest.
    pub(crate) discard_until: Option<Mono>,
    /// When `input` was read.
    pub arrivals: Arrivals,
    /// How long it had waited before it was read.
    pub(crate) socket_waits: SocketWaits,
    pub ring: ReplyRing,
    /// To be sent at the end of the turn.
    pub out: Vec<u8>,
    pub(super) cork: super::cork::Cork,
    /// Given to the host and not taken by the kernel.
    pub unsent_bytes: usize,
    /// Those that count against no limit until the client reads again.
    pub excused_bytes: usize,
    /// Whether a timer for that is set.
    pub watched: bool,
    pub arrears: Option<Arrears>,
    /// What the client must still read to end its probation.
    pub probation_bytes: usize,
    /// Bytes of the newest reply; `None`: there was none.
    pub newest_bytes: Option<usize>,
    /// The lower bound of `newest_bytes`. It is raised for a while after a reply was refused.
    pub(crate) expected_bytes_min: usize,
    /// Its part of the bytes of long replies that its core awaits.
    pub(crate) awaited_long_bytes: usize,
    /// The size of its recent replies with a whole collection, if there were any.
    pub(crate) collection_bytes: Option<usize>,
    pub(crate) takes: takes::Takes,
    /// When the client last read, or when its unread output began.
    pub taken_at: Mono,
    /// When the host last checked whether its client reads.
    pub(crate) probed_at: Mono,
    pub phase: Phase,
    /// Whether the host was asked to stop receiving.
    pub paused: bool,
    /// Since when its unread output exceeds the soft limit.
    pub above_soft_since: Option<Mono>,
    /// Whether a timer for that is set.
    pub suspected: bool,
    /// Whether the host must also discard the output that it holds.
    pub cut: bool,
    /// Whether the peer will send no more.
    pub ended: bool,
    /// Why its next command is not parsed, if it is not.
    pub waits: Option<WaitReason>,
    /// Whether it is in the backlog of the intake.
    pub in_backlog: bool,
    /// Whether it is in a queue of the intake.
    pub queued: bool,
    pub monitoring: Monitoring,
    /// Whether the end of this turn settles it.
    pub listed: bool,
    /// The [lanes](lane) of all groups that it ever wrote to.
    pub lanes: u64,
    /// Its unanswered reads.
    pub(crate) reads: PendingReads,
    /// Set while it has validated reads.
    pub(crate) read_window: Option<Box<ReadWindow>>,
    /// Set while its reads may go to replicas.
    pub(crate) replica_reads: Option<Box<ReplicaReads>>,
    /// What MULTI has queued and WATCH has seen.
    pub(crate) transaction: Option<Box<Transaction>>,
    /// Set if the next command must wait until every earlier one is answered.
    pub(crate) fence: Option<Fence>,
    /// When its commands stop waiting for the node's lease on its users.
    pub(crate) lease_deadline: Option<Mono>,
    /// Whether its client has gone, while commands that it had sent still run.
    pub(crate) is_lost: bool,
    pub(crate) order: order::Order,
    pub(crate) subscribed: Option<Box<super::subscriptions::Subscribed>>,
}

/// Holds back the next command of a connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fence {
    /// The database that an outstanding EXEC has selected, once it has succeeded.
    pub selected: Option<Rc<Cell<Option<u8>>>>,
    /// The names that the client gets in that case.
    pub names: Option<Box<ClientNames>>,
    /// Whether only jobs of the coordinator are outstanding, so that further jobs may follow them.
    pub admits_jobs: bool,
    /// The other core that has all its outstanding commands, which are scripts, and their bytes.
    pub shipped: Option<(pinion_state::CoreId, usize)>,
}

/// What CLIENT SETNAME and CLIENT SETINFO set.
#[derive(Clone, Debug)]
pub(crate) struct ClientNames([Vec<u8>; 3]);

impl ClientNames {
    pub fn of(client: &Client) -> Self {
        Self([&client.name, &client.library, &client.library_version].map(Vec::clone))
    }

    pub fn swap(&mut self, client: &mut Client) {
        let own = [&mut client.name, &mut client.library, &mut client.library_version];
        self.0.iter_mut().zip(own).for_each(|(held, own)| std::mem::swap(held, own));
    }
}

/// One of 64 bits, by which a connection remembers a group.
pub const fn lane(group: GroupId) -> u64 {
    1 << (group.0 % u64::BITS)
}

impl Connection {
    pub fn new(id: ConnId, session: Session) -> Self {
        Self {
            id,
            session,
            parser: Parser::new(),
            input: Vec::new(),
            input_need: 0,
            window_bytes: 0,
            discard_until: None,
            arrivals: Arrivals::default(),
            socket_waits: SocketWaits::default(),
            ring: ReplyRing::default(),
            out: Vec::new(),
            cork: super::cork::Cork::Open,
            unsent_bytes: 0,
            excused_bytes: 0,
            watched: false,
            arrears: None,
            probation_bytes: PROBATION_BYTES,
            newest_bytes: None,
            expected_bytes_min: 0,
            awaited_long_bytes: 0,
            collection_bytes: None,
            takes: takes::Takes::default(),
            taken_at: Mono::default(),
            probed_at: Mono::default(),
            phase: Phase::Open,
            paused: false,
            above_soft_since: None,
            suspected: false,
            cut: false,
            ended: false,
            waits: None,
            in_backlog: false,
            queued: false,
            monitoring: Monitoring::No,
            listed: false,
            lanes: 0,
            reads: PendingReads::default(),
            read_window: None,
            replica_reads: None,
            transaction: None,
            fence: None,
            lease_deadline: None,
            is_lost: false,
            order: order::Order::default(),
            subscribed: None,
        }
    }

    pub const fn protocol(&self) -> Protocol {
        self.session.client.protocol
    }

    /// Whether `input` holds commands that must wait.
    pub const fn is_stalled(&self) -> bool {
        self.waits.is_some() && !self.input.is_empty()
    }

    /// Whether it counts as a blocked client. Replies alone do not end such a wait.
    pub const fn is_blocked(&self) -> bool {
        matches!(self.waits, Some(WaitReason::Paused | WaitReason::Awaits { .. } | WaitReason::Parked))
    }

    /// Whether another command may be taken in now.
    pub fn may_parse(&self, crowded: bool) -> bool {
        self.phase == Phase::Open
            && self.waits.is_none()
            && self.ring.len() < pending_max(crowded)
            && !self.awaits_first()
            && self.expected_bytes() < self.unsent_max(crowded)
    }

    /// How many commands may begin before its limits are checked again. It is at least 1.
    #[inline]
    pub(crate) fn window_commands(&self, crowded: bool) -> usize {
        // CLIENT CACHING applies to one command.
        let is_single =
            crowded || self.session.client.tracking.as_ref().is_some_and(|it| it.is_caching_given);
        let by_bytes =
            if is_single { 1 } else { LONG_BYTES / self.newest_bytes.unwrap_or(UNKNOWN_BYTES).max(1) };
        by_bytes.min(PENDING_REPLIES_MAX - self.ring.len()).clamp(1, super::intake::WINDOW_COMMANDS)
    }

    /// Whether a connection that was stopped at a bound is far enough below it.
    pub fn may_resume(&self, crowded: bool) -> bool {
        self.ring.len() <= pending_max(crowded) / 2
            && !self.awaits_first()
            && self.expected_bytes() <= self.unsent_max(crowded) / 2
    }

    /// Whether commands that had to wait may be parsed now.
    pub fn may_go_on(&self, crowded: bool) -> bool {
        match self.waits {
            Some(WaitReason::Capacity) => self.may_resume(crowded),
            Some(WaitReason::EarlierReplies) => self.ring.is_empty(),
            _ => false,
        }
    }

    /// Whether receiving must stop. It goes on for a little, so that the core notices a disconnect.
    pub fn must_pause(&self, crowded: bool) -> bool {
        let ahead_bytes_max = match self.is_blocked() {
            true => Some(HALTED_INPUT_BYTES_MAX),
            false => (self.queued || !crowded).then_some(AHEAD_INPUT_BYTES_MAX),
        };
        ahead_bytes_max.is_none_or(|most| self.input.len() > most) && !self.may_parse(crowded)
    }

    /// Whether it waits for a client that has gone to take replies.
    pub(crate) fn is_lost_and_full(&self, crowded: bool) -> bool {
        self.is_lost && self.ring.is_empty() && !self.may_resume(crowded)
    }

    /// Whether its queued jobs should wait until its client has read more.
    pub(crate) fn has_much_unread(&self) -> bool {
        self.unsent_bytes + self.out.len() - self.excused_bytes >= UNSENT_BYTES_MAX
            && !self.is_lost
            && !self.is_gone()
    }

    pub const fn is_on_probation(&self) -> bool {
        self.probation_bytes > 0
    }

    const fn unsent_max(&self, crowded: bool) -> usize {
        match (crowded, self.is_on_probation()) {
            (true, _) => UNSENT_BYTES_CROWDED,
            (false, true) => UNSENT_BYTES_PROBATION,
            (false, false) => UNSENT_BYTES_MAX,
        }
    }

    /// Whether no reply can reach its client.
    pub const fn is_gone(&self) -> bool {
        matches!(self.phase, Phase::Closing) || self.ring.is_abandoned()
    }

    /// Begins a command that counts under `label`.
    pub fn begin(&mut self, label: Label) {
        self.ring.begin(label);
        let answered = self.session.client.replies.take_next();
        self.ring.mute(!answered);
    }

    /// The same for a command that has been resolved. The slow log may need its arguments.
    #[inline(always)]
    pub(crate) fn begin_command(&mut self, command: CommandId, request: &Request<'_>, keeps_arguments: bool) {
        self.session.last = Label::of(command, request);
        self.begin(self.session.last);
        if keeps_arguments {
            self.ring.sketch(command, request);
        }
    }

    /// The bytes of its unparsed input and of its transaction.
    pub(crate) fn input_bytes(&self) -> usize {
        self.input.len() + self.transaction.as_deref().map_or(0, Transaction::held_bytes)
    }

    /// Lifts the fence if every earlier command is answered. Returns whether the next one may begin.
    #[cold]
    pub(crate) fn pass_fence(&mut self) -> bool {
        if let Some(fence) = self.fence.take_if(|_| self.ring.is_empty())
            && let Some(database) = fence.selected.and_then(|selected| selected.get())
        {
            self.session.client.database = database;
            fence.names.into_iter().for_each(|mut names| names.swap(&mut self.session.client));
        }
        self.fence.is_none()
    }

    /// Bytes of replies that the client has not taken.
    pub fn reply_bytes(&self) -> usize {
        self.unsent_bytes + self.out.len() + self.ring.early_bytes()
    }

    /// The same with those that reads are expected to come to, and without those that are excused.
    fn expected_bytes(&self) -> usize {
        self.reply_bytes() + self.ring.awaited_bytes() - self.excused_bytes
    }

    /// Notes that the client has read, which has completed sends of this many bytes.
    pub fn took(&mut self, bytes: usize, now: Mono) {
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
        self.probation_bytes = self.probation_bytes.saturating_sub(bytes);
        self.taken_at = now;
        let was_excused = std::mem::take(&mut self.excused_bytes) > 0;
        if self.unsent_bytes <= UNSENT_BYTES_MAX {
            self.arrears = None;
        } else if self.arrears.map_or(was_excused, |arrears| self.unsent_bytes <= arrears.bytes / 2) {
            self.arrears = Some(Arrears { since: now, bytes: self.unsent_bytes });
        }
    }

    /// Lets more replies be made, as if its client had taken those that there are.
    pub const fn excuse(&mut self) {
        self.excused_bytes = self.unsent_bytes;
        if let Some(arrears) = &mut self.arrears {
            arrears.bytes = self.unsent_bytes;
        }
    }

    /// Whether the client may be waiting to send while the server waits for it to read.
    pub const fn may_be_deadlocked(&self) -> bool {
        self.paused && self.unsent_bytes > self.excused_bytes && matches!(self.phase, Phase::Open)
    }

    /// Whether its first read is under way: how long its replies are shows when that is answered.
    const fn awaits_first(&self) -> bool {
        self.newest_bytes.is_none() && self.ring.awaited_bytes() > 0
    }

    /// Whether its commands may have long replies: the newest had one, or there was none yet.
    pub fn asks_for_long(&self) -> bool {
        self.newest_bytes.unwrap_or(UNKNOWN_BYTES) >= LONG_BYTES
    }

    /// Notes that its newest command reads. Returns the expected bytes, or 0 if that was noted before.
    pub fn expect_reply(&mut self) -> usize {
        let bytes = self.newest_bytes.unwrap_or(UNKNOWN_BYTES);
        if self.ring.expect(bytes) { bytes } else { 0 }
    }

    #[inline]
    pub fn wrote(&mut self, group: GroupId) {
        self.lanes |= lane(group);
        self.ring.note_write();
    }

    pub const fn awaits_writes(&self) -> bool {
        self.ring.awaits_writes()
    }

    pub fn check(&self) {
        self.ring.check();

        assert!(self.excused_bytes <= self.unsent_bytes);
        assert!(self.awaited_long_bytes <= self.ring.awaited().filter(|&bytes| bytes >= LONG_BYTES).sum());
        assert!(!(self.paused && self.is_on_probation()), "probation keeps a client from sending");
        assert!(self.ring.len() <= PENDING_REPLIES_MAX, "more commands were taken in than may wait");
    }
}

const fn pending_max(crowded: bool) -> usize {
    if crowded { PENDING_REPLIES_CROWDED } else { PENDING_REPLIES_MAX }
}
