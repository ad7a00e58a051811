//! Recognizes the cluster clients whose slot map may be outdated.
//!
//! A client sends a keyspace command to each primary in its map, and each covers only its own
//! [slots](super::Cluster::scope). No MOVED tells the client of a primary that it lacks. So the nodes that it does
//! ask refuse one command with CLUSTERDOWN, which makes client libraries read the map again and retry.
//!
//! A request does not say which map its client has. The node assumes the oldest that fits:
//!
//! | connection | its map is from |
//! |---|---|
//! | has read the map, or was refused | that moment |
//! | names a client library | its start, or the first map of that library at its IP address |
//! | any other | the last map of such a connection at its IP address; without one, it is no cluster client |
//!
//! Covering all slots on each node was rejected, because clients add up the replies.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use pinion_io::Mono;

use super::Topology;

/// For this many milliseconds after a change, new connections are suspected too.
const RECENT_MS: u64 = 600_000;
/// A client reads the map within this many milliseconds of a refusal, and then retries within as many.
const RETRY_MS: u64 = 2_000;
/// A node remembers this many pairs of an IP address and a library, and forgets the least recently used.
const HOSTS_MAX: usize = 4_096;
/// Only this many bytes of the name of a library count.
const LIBRARY_BYTES_MAX: usize = 64;
/// A core remembers this many slot ranges that it has lost.
const LOST_RANGES_MAX: usize = 1_024;
/// This library reads the map before each keyspace command, and does not retry one.
const REFRESHING_LIBRARY: &[u8] = b"go-redis";
/// A client of this library refreshes its map by connecting anew, and may read it from another node. Its retry needs
/// no proof, because such a client opens its connections when it reads the map.
const RECONNECTING_LIBRARY: &[u8] = b"node-redis";
const NEVER: Mono = Mono(0);

/// What is known of one connection's use of the slot map.
#[derive(Clone, Copy, Debug)]
pub struct MapUse {
    /// When it last read the map, or was told to.
    refreshed: Mono,
    /// When it was last told to.
    refused: Mono,
    /// When it last began a SCAN.
    scan_began: Mono,
}

impl MapUse {
    /// That of a new connection.
    pub const NONE: Self = Self { refreshed: NEVER, refused: NEVER, scan_began: NEVER };
}

/// The connection that sends a command.
pub struct Caller<'a> {
    pub ip: Option<IpAddr>,
    /// The name from CLIENT SETINFO. It may be empty.
    pub library: &'a [u8],
    pub connected: Mono,
    pub map_use: &'a mut MapUse,
}

/// The clients of one library at one IP address. Their connections come and go.
#[derive(Debug, Default)]
struct Host {
    /// The time of the oldest map that one of them may have.
    oldest_map: Option<Mono>,
    refused: Option<Mono>,
    /// Until then, one new connection counts as the retry of a refused client.
    retries_until: Mono,
    scan_began: Option<Mono>,
    used: Mono,
}

/// An IP address and the name of a library.
type HostKey = (Option<IpAddr>, Vec<u8>);

/// The hosts of cluster clients. All cores of a node share them.
#[derive(Debug, Default)]
pub(super) struct Hosts(Mutex<BTreeMap<HostKey, Host>>);

impl Hosts {
    fn with<T>(&self, caller: &Caller<'_>, now: Mono, change: impl FnOnce(&mut Host) -> T) -> T {
        let mut hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (caller.ip, caller.library[..caller.library.len().min(LIBRARY_BYTES_MAX)].to_vec());
        if hosts.len() >= HOSTS_MAX && !hosts.contains_key(&key) {
            let oldest = hosts.values().map(|host| host.used).min();
            hosts.retain(|_, host| Some(host.used) != oldest);
        }
        let host = hosts.entry(key).or_default();
        host.used = now;
        change(host)
    }
}

/// How the slot map of one core has changed, and who may not know.
#[derive(Debug, Default)]
pub struct Maps {
    hosts: Arc<Hosts>,
    /// The ids of the nodes that have slots, in ascending order.
    primaries: Vec<String>,
    /// When a node last became one of them.
    widened: Mono,
    /// The first and last slot of each range that this node covers.
    own: Vec<(u16, u16)>,
    /// The ranges that it has lost in whole or in part, and when. The oldest is first.
    lost: Vec<((u16, u16), Mono)>,
}

impl Maps {
    pub(super) fn new(hosts: Arc<Hosts>) -> Self {
        Self { hosts, ..Self::default() }
    }

    /// Takes the map that clients are told from now on.
    pub(super) fn observe(&mut self, topology: &Topology, now: Mono) {
        let mut primaries = Vec::from_iter(topology.primary_ids().map(str::to_owned));
        primaries.sort_unstable();
        if primaries.iter().any(|id| self.primaries.binary_search(id).is_err()) {
            self.widened = now;
        }
        self.primaries = primaries;
        let earlier = std::mem::replace(&mut self.own, topology.own_ranges().to_vec());
        for range in earlier.into_iter().filter(|range| !topology.owns_all(*range)) {
            self.lost.retain(|(other, _)| *other != range);
            self.lost.push((range, now));
        }
        self.lost.drain(..self.lost.len().saturating_sub(LOST_RANGES_MAX));
    }

    /// Notes that a client reads the map.
    pub fn note_read(&self, caller: Caller<'_>, now: Mono) {
        self.hosts.with(&caller, now, |host| {
            let first = host.oldest_map.filter(|_| !caller.library.is_empty());
            host.oldest_map = first.or(Some(now));
            if host.refused.is_some_and(|refused| now < refused.plus_millis(RETRY_MS)) {
                host.retries_until = now.plus_millis(RETRY_MS);
            }
        });
        caller.map_use.refreshed = now;
    }

    /// Whether a keyspace command may run. After a refusal, the connection is trusted until the next change.
    ///
    /// A client may ask the nodes one after another, and so be past the node that has taken slots from this one.
    /// A command is therefore also refused after a recent loss of slots.
    pub(super) fn admits(&self, caller: Caller<'_>, begins_scan: bool, now: Mono) -> bool {
        let is_recent = |change: &Mono| now < change.plus_millis(RECENT_MS);
        let lost = self.lost.last().map(|(_, at)| *at).filter(is_recent);
        let changed = self.widened.max(lost.unwrap_or(NEVER));
        let MapUse { mut refreshed, refused: was_refused, .. } = *caller.map_use;
        let is_admitted = self.hosts.with(&caller, now, |host| {
            let is_outdated = if caller.library.starts_with(REFRESHING_LIBRARY) {
                false
            } else if refreshed != NEVER {
                if host.refused == Some(was_refused) {
                    // The client has kept its connection, so a new one would be that of another client.
                    (host.refused, host.retries_until) = (None, NEVER);
                }
                refreshed < changed
            } else if !caller.library.is_empty() && caller.connected < changed {
                true
            } else if is_recent(&changed) && host.oldest_map.is_some_and(|oldest| oldest < changed) {
                refreshed = now;
                let is_retry = now < std::mem::take(&mut host.retries_until);
                if !is_retry && caller.library.starts_with(RECONNECTING_LIBRARY) {
                    host.retries_until = now.plus_millis(RETRY_MS);
                }
                !is_retry
            } else {
                false
            };
            if is_outdated {
                (host.refused, refreshed) = (Some(now), now);
            } else if begins_scan {
                host.scan_began = Some(now);
            }
            !is_outdated
        });
        caller.map_use.refreshed = refreshed;
        if !is_admitted {
            caller.map_use.refused = now;
        } else if begins_scan {
            caller.map_use.scan_began = now;
        }
        is_admitted
    }

    /// When the SCAN began that a client continues. A pool may continue it on another connection.
    pub(super) fn scan_began(&self, caller: &Caller<'_>, now: Mono) -> Mono {
        match caller.map_use.scan_began {
            NEVER => self.hosts.with(caller, now, |host| host.scan_began).unwrap_or(now),
            began => began,
        }
    }

    /// Whether this node has covered some of these slots, and lost them after `since`.
    pub(super) fn has_lost(&self, slots: Range<u16>, since: Mono) -> bool {
        let mut later = self.lost.iter().rev().take_while(|(_, at)| *at > since);
        later.any(|((first, last), _)| *first < slots.end && slots.start <= *last)
    }
}
