//! Client-side caching: remembers which clients of this core cache which keys, and invalidates them.
//!
//! | invariant | reason |
//! |---|---|
//! | a key is remembered before its read is sent | a write right after the read must find it |
//! | a key that a script reads is remembered before its lock ends | likewise |
//! | an invalidation waits for the replies that are owed when it arrives | one of them may hold the old value |
//! | a client's own write does not forget a key under NOLOOP | a later read may have been sent already |
//! | a key that leaves the table is invalidated | later writes would go unnoticed |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use pinion_cluster::waiter::SequenceNumber;
use pinion_command::transaction::Transaction;
use pinion_command::{CommandId, Label, Tracking, key_uses, lookup};
use pinion_protocol::bus::{Item, Items};
use pinion_protocol::resp::{Encoder, Protocol, Request};
use pinion_runtime::ConnId;

use super::Connections;
use super::conn::{Connection, Phase, WaitReason};

/// What a key in the table costs besides its bytes, and what each of its readers costs.
const KEY_BYTES: usize = 192;
const READER_BYTES: usize = 16;
/// Invalidations that wait for one client are replaced by a flush beyond this many bytes.
const HELD_BYTES_MAX: usize = 1 << 20;
/// One turn collects this many bytes of keys for prefixes, and copies as many for BCAST clients. Further prefixes
/// and clients get a flush instead.
const BROADCAST_BYTES_MAX: usize = 16 << 20;
/// What one waiting invalidation costs besides its keys.
const HELD_OVERHEAD_BYTES: usize = 64;
/// Keys that one turn evicts from the table.
const EVICTIONS_MAX: usize = 4_096;

/// The state of one client with tracking on.
#[derive(Default)]
struct Tracker {
    /// Invalidations that wait until the replies before a place have left. Each holds
    /// [`Item::Key`]s, or nothing for a flush.
    held: VecDeque<(SequenceNumber, Vec<u8>)>,
    held_bytes: usize,
    /// The place of the last command to which CLIENT CACHING applies.
    caching_until: Option<SequenceNumber>,
    /// Whether the client may have cached anything since the last flush.
    may_cache: bool,
    /// Whether the keys that the scripts of its current command read are tracked.
    tracks_scripts: bool,
}

/// The clients that track a prefix.
#[derive(Default)]
struct Prefix {
    clients: BTreeSet<ConnId>,
    /// The keys that changed in this turn. Each has its writer, or 0 if there were several.
    changed: BTreeMap<Vec<u8>, u64>,
    /// Whether further keys have changed, for which there was no room.
    has_overflowed: bool,
}

/// An invalidation for a client other than the one that has read the keys.
pub struct Redirected {
    pub from: u64,
    pub to: u64,
    /// [`Item::Key`]s, or nothing for a flush.
    pub keys: Vec<u8>,
}

/// The tracking state of one core.
#[derive(Default)]
pub struct Trackers {
    clients: BTreeMap<ConnId, Tracker>,
    /// The readers of each key. Clients that have left stay until the key does.
    keys: BTreeMap<Vec<u8>, BTreeSet<ConnId>>,
    readers: usize,
    key_bytes: usize,
    /// The key that was evicted last. Eviction goes round the table.
    evicted: Vec<u8>,
    prefixes: BTreeMap<Vec<u8>, Prefix>,
    /// The prefixes with changes in this turn, and the memory of those changes.
    changed_prefixes: BTreeSet<Vec<u8>>,
    changed_bytes: usize,
    /// The clients with held invalidations.
    waiting: BTreeSet<ConnId>,
}

impl Trackers {
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// The memory of the table of keys.
    pub const fn bytes(&self) -> usize {
        self.key_bytes + self.readers * READER_BYTES
    }

    fn remember(&mut self, key: &[u8], conn: ConnId) {
        if !self.keys.contains_key(key) {
            self.key_bytes += key.len() + KEY_BYTES;
        }
        self.readers += usize::from(self.keys.entry(key.to_vec()).or_default().insert(conn));
    }

    /// Remembers the keys of a request if it only reads. A script reports its keys when it runs.
    fn remember_read(&mut self, command: CommandId, request: &Request<'_>, conn: ConnId) {
        let Some(spec) = Label::of(command, request).spec() else { return };
        let tracker = self.clients.get_mut(&conn).expect("its tracking is on");
        if spec.group == "scripting" {
            (tracker.may_cache, tracker.tracks_scripts) = (true, true);
        } else if spec.has_flag("readonly") {
            tracker.may_cache = true;
            key_uses(spec, request).into_iter().for_each(|(at, _)| self.remember(request.arg(at), conn));
        }
    }

    /// Whether the scripts of a client's current command must report the keys that they read.
    #[inline]
    pub fn tracks_scripts_of(&self, conn: ConnId) -> bool {
        self.clients.get(&conn).is_some_and(|tracker| tracker.tracks_scripts)
    }

    /// Remembers a key that a script has read, unless its client has left.
    pub fn remember_script_read(&mut self, conn: ConnId, key: &[u8]) {
        if let Some(tracker) = self.clients.get_mut(&conn) {
            tracker.may_cache = true;
            self.remember(key, conn);
        }
    }

    /// Notes a changed key for each of its tracked prefixes, from the longest on.
    fn note_for_prefixes(&mut self, key: &[u8], writer: u64) {
        let mut end = Bound::Included(key);
        // No name after the last one up to `end` is a prefix of the key.
        while let Some((name, prefix)) =
            self.prefixes.range_mut::<[u8], _>((Bound::Unbounded, end)).next_back()
        {
            let common = &key[..name.iter().zip(key).take_while(|(a, b)| a == b).count()];
            if common.len() < name.len() {
                end = Bound::Included(common);
                continue;
            }
            end = Bound::Excluded(common);
            if prefix.changed.is_empty() && !prefix.has_overflowed {
                self.changed_prefixes.insert(name.clone());
            }
            if self.changed_bytes > BROADCAST_BYTES_MAX {
                prefix.has_overflowed = true;
                continue;
            }
            self.changed_bytes += key.len() + HELD_OVERHEAD_BYTES;
            let known = prefix.changed.entry(key.to_vec()).or_insert(writer);
            *known = if *known == writer { writer } else { 0 };
        }
    }

    fn forget_keys(&mut self) {
        (self.keys, self.readers, self.key_bytes) = Default::default();
    }

    /// Queues an invalidation after the replies that a client is owed now.
    fn hold(&mut self, connection: &Connection, mut keys: Vec<u8>) {
        let Some(tracker) = self.clients.get_mut(&connection.id) else { return };
        if tracker.held_bytes > HELD_BYTES_MAX {
            (tracker.held, tracker.held_bytes, keys) = Default::default();
        }
        let entry = (connection.ring.next_place(), keys);
        // Each group reports the same FLUSHALL.
        if entry.1.is_empty() && tracker.held.back() == Some(&entry) {
            return;
        }
        tracker.held_bytes += entry.1.len() + HELD_OVERHEAD_BYTES;
        tracker.held.push_back(entry);
        self.waiting.insert(connection.id);
    }
}

fn options(connection: &Connection) -> Option<&Tracking> {
    connection.session.client.tracking.as_deref()
}

/// Whether a client is not told about a write, because it is its own.
fn is_spared(connection: &Connection, writer: u64) -> bool {
    connection.session.client.id == writer && options(connection).is_some_and(|options| options.is_no_loop)
}

fn pack<'a>(keys: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut packed = Vec::new();
    keys.into_iter().for_each(|key| Item::Key { key }.put(&mut packed));
    packed
}

impl Connections {
    /// Turns tracking on, or changes its options. Fails with the text of the error reply.
    pub fn start_tracking(&mut self, conn: ConnId, asked: Tracking) -> Result<(), Vec<u8>> {
        let Some(connection) = self.router.conns.get_mut(conn).filter(|conn| conn.phase == Phase::Open)
        else {
            return Ok(());
        };
        let tracking = asked.after(options(connection))?;
        for prefix in &tracking.prefixes {
            self.trackers.prefixes.entry(prefix.clone()).or_default().clients.insert(conn);
        }
        self.trackers.clients.entry(conn).or_default().may_cache |= tracking.is_broadcast;
        connection.session.client.tracking = Some(Box::new(tracking));
        self.refresh_listeners();
        Ok(())
    }

    /// Turns tracking off.
    pub fn end_tracking(&mut self, conn: ConnId) {
        let connection = self.router.conns.get_mut(conn);
        let Some(tracking) = connection.and_then(|conn| conn.session.client.tracking.take()) else { return };
        let trackers = &mut self.trackers;
        for name in &tracking.prefixes {
            let prefix = trackers.prefixes.get_mut(name).expect("the client tracks it");
            prefix.clients.remove(&conn);
            if prefix.clients.is_empty() {
                trackers.prefixes.remove(name);
            }
        }
        trackers.clients.remove(&conn);
        trackers.waiting.remove(&conn);
        if trackers.is_empty() {
            trackers.forget_keys();
            (trackers.changed_prefixes, trackers.changed_bytes) = Default::default();
        }
        self.count_tracking();
        self.refresh_listeners();
    }

    /// Remembers the keys that a command is about to read. It runs again if the command has to wait.
    pub fn track_command(&mut self, conn: ConnId, command: CommandId, is_exec: bool, request: &Request<'_>) {
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        let Some(tracking) = connection.session.client.tracking.as_deref_mut() else { return };
        let tracker = self.trackers.clients.get_mut(&conn).expect("its tracking is on");
        tracker.tracks_scripts = false;
        let transaction = connection.transaction.as_deref().filter(|transaction| transaction.is_open());
        // CLIENT CACHING applies to the next command other than CLIENT, or to a whole transaction.
        let place = connection.ring.next_place();
        if transaction.is_none() && tracker.caching_until.is_none_or(|until| until.is_before(place)) {
            (tracking.is_caching_given, tracker.caching_until) = (false, None);
        }
        if command.is("client") && transaction.is_none() {
            tracker.caching_until = Some(SequenceNumber(place.0.wrapping_add(1)));
        }
        let mut remembers = tracking.remembers_reads();
        match transaction.map(Transaction::requests) {
            None if remembers => self.trackers.remember_read(command, request, conn),
            Some(requests) if is_exec => {
                for request in requests {
                    let command = lookup(request.name()).expect("only known commands are queued");
                    if Label::of(command, &request).name() == "client|caching" {
                        remembers = !tracking.is_broadcast && (remembers || tracking.is_opt_in);
                    } else if remembers {
                        self.trackers.remember_read(command, &request, conn);
                    }
                }
            }
            _ => {}
        }
    }

    /// Invalidates changed keys. Their writers are [`Item::Client`]s of this node.
    pub fn invalidate(&mut self, changes: Items<'_>) {
        if self.trackers.is_empty() {
            return;
        }
        let mut writer = 0;
        for change in changes.iter() {
            match change {
                Item::Client { client } => writer = client,
                Item::Request { .. } => writer = 0,
                Item::Key { key } => {
                    self.invalidate_readers(key, writer);
                    self.trackers.note_for_prefixes(key, writer);
                }
                Item::Flush {} => self.invalidate_all(true),
                _ => {}
            }
        }
        self.count_tracking();
    }

    fn invalidate_readers(&mut self, key: &[u8], writer: u64) {
        let Some(readers) = self.trackers.keys.remove(key) else { return };
        self.trackers.readers -= readers.len();
        self.trackers.key_bytes -= key.len() + KEY_BYTES;
        for connection in readers.into_iter().filter_map(|conn| self.router.conns.get(conn)) {
            if is_spared(connection, writer) {
                self.trackers.remember(key, connection.id);
            } else if options(connection).is_some_and(|options| !options.is_broadcast) {
                self.trackers.hold(connection, pack([key]));
            }
        }
    }

    /// Tells clients to drop their whole cache: all of them, or those that may have cached anything.
    pub fn invalidate_all(&mut self, tells_all: bool) {
        self.trackers.forget_keys();
        for conn in self.trackers.clients.keys().copied().collect::<Vec<_>>() {
            let connection = self.router.conns.get(conn).expect("tracking ends before its connection");
            let tracker = self.trackers.clients.get_mut(&conn).expect("it was listed");
            let is_broadcast = options(connection).is_some_and(|options| options.is_broadcast);
            if std::mem::replace(&mut tracker.may_cache, is_broadcast) || tells_all {
                self.trackers.hold(connection, Vec::new());
            }
        }
    }

    /// Evicts keys until the table is within its limits. Returns whether more must be evicted.
    pub fn evict_tracked_keys(&mut self, keys_max: usize, bytes_max: usize) -> bool {
        for _ in 0..EVICTIONS_MAX {
            let Trackers { keys, evicted, .. } = &self.trackers;
            if (keys_max == 0 || keys.len() <= keys_max) && self.trackers.bytes() <= bytes_max {
                return false;
            }
            let after = keys.range::<[u8], _>((Bound::Excluded(&evicted[..]), Bound::Unbounded));
            let key = after.chain(keys).next().expect("the table exceeds a limit").0.clone();
            self.invalidate_readers(&key, 0);
            self.trackers.evicted = key;
        }
        true
    }

    /// Sends the invalidations whose turn has come. Returns those that go to other clients.
    pub fn release_invalidations(&mut self) -> Vec<Redirected> {
        self.hold_broadcasts();
        let mut redirected = Vec::new();
        for conn in std::mem::take(&mut self.trackers.waiting) {
            while let Some(keys) = self.next_invalidation(conn) {
                let connection = self.router.conns.get(conn).expect("tracking ends before its connection");
                let from = connection.session.client.id;
                match options(connection).map_or(0, |options| options.redirect) {
                    0 => self.send_invalidation(conn, Items(&keys), false),
                    to => redirected.push(Redirected { from, to, keys }),
                }
            }
        }
        self.count_tracking();
        redirected
    }

    fn hold_broadcasts(&mut self) {
        let (mut prefixes, mut bytes) = (std::mem::take(&mut self.trackers.prefixes), 0);
        self.trackers.changed_bytes = 0;
        for name in std::mem::take(&mut self.trackers.changed_prefixes) {
            let Some(prefix) = prefixes.get_mut(&name) else { continue };
            let (changed, has_overflowed) =
                (std::mem::take(&mut prefix.changed), std::mem::take(&mut prefix.has_overflowed));
            for connection in prefix.clients.iter().filter_map(|&conn| self.router.conns.get(conn)) {
                if has_overflowed || bytes > BROADCAST_BYTES_MAX {
                    self.trackers.hold(connection, Vec::new());
                    continue;
                }
                let told = changed.iter().filter(|(_, writer)| !is_spared(connection, **writer));
                let keys = pack(told.map(|(key, _)| &key[..]));
                bytes += keys.len();
                if !keys.is_empty() {
                    self.trackers.hold(connection, keys);
                }
            }
        }
        self.trackers.prefixes = prefixes;
    }

    fn next_invalidation(&mut self, conn: ConnId) -> Option<Vec<u8>> {
        let (tracker, connection) = (self.trackers.clients.get_mut(&conn)?, self.router.conns.get(conn)?);
        // A blocked command may never be answered, so invalidations do not wait for it.
        let is_blocked = connection.ring.len() == 1
            && connection.is_blocked()
            && connection.waits != Some(WaitReason::Paused);
        if !is_blocked && connection.ring.first_place().is_before(tracker.held.front()?.0) {
            self.trackers.waiting.insert(conn);
            return None;
        }
        let (_, keys) = tracker.held.pop_front()?;
        tracker.held_bytes -= keys.len() + HELD_OVERHEAD_BYTES;
        Some(keys)
    }

    /// Sends an invalidation, if the client's protocol has a form for it.
    pub fn send_invalidation(&mut self, conn: ConnId, keys: Items<'_>, is_redirected: bool) {
        let Some(connection) = self.router.conns.get(conn) else { return };
        let mut push = Vec::new();
        let mut encoder = Encoder::new(&mut push, connection.protocol());
        if connection.protocol() == Protocol::Resp3 {
            encoder.push(2);
            encoder.bulk(b"invalidate");
        } else if is_redirected && connection.is_subscriber() {
            encoder.push(3);
            encoder.bulk(b"message");
            encoder.bulk(b"__redis__:invalidate");
        } else {
            return;
        }
        match keys.iter().count() {
            0 => encoder.null(),
            count => encoder.array(count),
        }
        for item in keys.iter() {
            if let Item::Key { key } = item {
                encoder.bulk(key);
            }
        }
        self.push_or_cut(conn, &push);
    }

    /// Tells client `from` that client `to`, to which it redirects, is gone.
    pub fn break_redirect(&mut self, from: u64, to: u64) {
        let Some(connection) = self.find_client(from).and_then(|conn| self.router.conns.get_mut(conn)) else {
            return;
        };
        let tracking = connection.session.client.tracking.as_deref_mut();
        let Some(tracking) = tracking.filter(|tracking| tracking.redirect == to) else { return };
        tracking.is_redirect_broken = true;
        if connection.protocol() == Protocol::Resp3 {
            let (conn, mut push) = (connection.id, Vec::new());
            let mut encoder = Encoder::new(&mut push, Protocol::Resp3);
            encoder.push(2);
            encoder.bulk(b"tracking-redir-broken");
            encoder.integer(to.cast_signed());
            self.push_or_cut(conn, &push);
        }
    }

    fn count_tracking(&mut self) {
        let (counters, trackers) = (&mut self.router.counters, &self.trackers);
        counters.tracking_clients = trackers.clients.len() as u64;
        counters.tracking_keys = trackers.keys.len() as u64;
        counters.tracking_items = trackers.readers as u64;
        counters.tracking_prefixes = trackers.prefixes.len() as u64;
    }
}
