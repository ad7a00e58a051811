//! Routes changed keys to the cores with tracking clients, and invalidations to redirect targets.
//!
//! A core asks each other node for its changes on the link that also carries its reads. The changes
//! return on that link. So they cover every read that follows, and cannot be lost while it lasts.
//!
//! | changes may be missing after | remedy |
//! |---|---|
//! | the loss of a link | the tracking core flushes, and again when the link is back |
//! | a change of leader, because a leader reports only its own entries | the tracking core flushes |
//! | a full queue between cores | the sender owes a flush |
//! | a full queue between nodes | the sender closes the connection |

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use pinion_protocol::bus::{Item, Items, Packet};
use pinion_runtime::Outbox;
use pinion_state::CoreId;

use super::{Context, LinkSet};
use crate::connection::{Connections, Redirected};

/// How often a core tries to send a flush that it owes.
pub(super) const RETRY_MILLIS: u64 = 10;

fn flush_item() -> Vec<u8> {
    let mut flush = Vec::new();
    Item::Flush {}.put(&mut flush);
    flush
}

impl Context<'_> {
    /// Flushes the caches of this core's clients if a group has another leader. Call it whenever
    /// the view of the leaders was refreshed, before any read is sent.
    pub fn follow_leaders(&mut self) {
        let Some(peering) = &self.cluster.peering else { return };
        let mut hasher = DefaultHasher::new();
        peering
            .led()
            .iter()
            .for_each(|place| (place.led.by.map(|it| it.0), place.led.term.0).hash(&mut hasher));
        if std::mem::replace(&mut self.bus.leaders_hash, hasher.finish()) != hasher.finish() {
            self.connections.invalidate_all(false);
        }
    }

    /// Starts or ends the changes of other nodes. The links in `new` have just come up.
    pub(super) fn track_peers(&mut self, new: &LinkSet) {
        if !self.has_trackers() {
            if !self.bus.peers.tracked.is_empty() {
                let tracked = std::mem::take(&mut self.bus.peers.tracked);
                self.send_control(&tracked, Packet::Track { is_on: false, flush: false });
            }
        } else if self.bus.peers.tracked.len() < self.bus.peers.up.len() {
            let peers = &mut self.bus.peers;
            let untracked = &peers.up - &std::mem::replace(&mut peers.tracked, peers.up.clone());
            self.send_control(new, Packet::Track { is_on: true, flush: true });
            self.send_control(&(&untracked - new), Packet::Track { is_on: true, flush: false });
        }
    }

    /// Starts or ends the changes for a core of another node.
    pub(super) fn track_for(&mut self, remote_requester: CoreId, is_on: bool, flush: bool) {
        self.links().into_iter().for_each(|links| links.set_tracking(remote_requester, is_on));
        self.follow_listeners();
        if flush {
            self.send_to_remote_requester(
                remote_requester,
                Packet::Changes { receiver: remote_requester.0, changes: Items(&flush_item()) },
            );
        }
    }

    /// Sends the keys that this core's groups have changed in this turn.
    pub(super) fn send_changes(&mut self, outbox: &mut Outbox) {
        let own = std::mem::take(&mut self.connections.router.feed.changes);
        self.connections.invalidate(Items(&own));
        self.relay_changes(Items(&own));
        let changes = if std::mem::take(&mut self.bus.owes_flush) { flush_item() } else { own };
        let (audience, own_core) = (self.bus.audience.snapshot().clone(), self.bus.core.0);
        for &core in audience.changes.iter().filter(|&&core| core != own_core) {
            if self.has_transit_room(changes.len()) {
                self.send_to_sibling(
                    CoreId(core),
                    Packet::Changes { receiver: core, changes: Items(&changes) },
                    outbox,
                );
            } else {
                self.bus.owes_flush = true;
            }
        }
    }

    pub(super) fn take_sibling_changes(&mut self, changes: Items<'_>) {
        self.relay_changes(changes);
        if !self.connections.trackers.is_empty() {
            let mut resolved = Vec::with_capacity(changes.0.len());
            self.connections.router.resolve_writers(changes, self.bus.core, &mut resolved);
            self.connections.invalidate(Items(&resolved));
        }
    }

    /// Passes the changes of this node to the other nodes that have asked this core for them.
    fn relay_changes(&mut self, changes: Items<'_>) {
        let Some(links) = self.links().filter(|_| !changes.0.is_empty()) else { return };
        for remote_requester in links.tracking_remote_requesters().collect::<Vec<_>>() {
            self.send_to_remote_requester(
                remote_requester,
                Packet::Changes { receiver: remote_requester.0, changes },
            );
        }
    }

    /// Sends the invalidations that wait for no reply any more. Call it after the turn's last reply.
    #[inline]
    pub fn send_invalidations(&mut self, outbox: &mut Outbox) {
        if self.connections.trackers.is_empty() {
            return;
        }
        if self.connections.evict_tracked_keys(self.live.clients.tracked_keys_max, self.bus.table_bytes_max) {
            outbox.run_again();
        }
        for Redirected { from, to, keys } in self.connections.release_invalidations() {
            match Connections::core_of(to) {
                core if core == self.bus.core => self.take_redirect(from, to, Items(&keys), outbox),
                core => {
                    let keys = if self.has_transit_room(keys.len()) { &keys[..] } else { &[] };
                    self.send_to_sibling(core, Packet::Redirect { from, to, keys: Items(keys) }, outbox);
                }
            }
        }
    }

    /// Delivers an invalidation of client `from` to client `to`, which belongs to this core.
    pub(super) fn take_redirect(&mut self, from: u64, to: u64, keys: Items<'_>, outbox: &mut Outbox) {
        match (self.connections.find_client(to), Connections::core_of(from)) {
            (Some(conn), _) => self.connections.send_invalidation(conn, keys, true),
            (None, core) if core == self.bus.core => self.connections.break_redirect(from, to),
            (None, core) => self.send_to_sibling(core, Packet::Gone { from, to }, outbox),
        }
    }
}
