//! The subscriber's side: delays SUBSCRIBE until no leased filter lacks its bits, and clears unused bits.

use std::collections::BTreeSet;
use std::sync::Arc;

use pinion_io::Mono;
use pinion_protocol::bus::{Bit, Filter, Packet, Space};
use pinion_protocol::resp::Request;
use pinion_runtime::{ConnId, Outbox};
use pinion_state::CoreId;

use super::GRANTED_MS;
use crate::pubsub::Context;

/// Unused bits are cleared this often. Until then, a client can subscribe again without waiting.
const SWEEP_MS: u64 = 2_000;

/// Bits that are on their way to the holders of leases.
struct Announcement {
    ticket: u64,
    filter: Filter,
    /// The cores that have not confirmed it.
    grantors: BTreeSet<u16>,
    /// All earlier leases have ended by then. It is set in the next turn, because the time of a turn is
    /// older than the bits that the turn adds.
    deadline: Option<Mono>,
}

/// One core's part of the node's filter.
#[derive(Default)]
pub(super) struct Announcer {
    /// The bits that this core has put into the node's filter.
    published: Filter,
    /// Those of them that every leased filter has.
    announced: Filter,
    /// Those of them that SUBSCRIBE has waited for since the last sweep.
    recent: Filter,
    /// One is in flight at a time.
    announcement: Option<Announcement>,
    /// The clients whose SUBSCRIBE waits.
    waiting: BTreeSet<ConnId>,
    next_sweep: Option<Mono>,
}

impl Context<'_> {
    /// Whether other nodes send the messages for the names of a SUBSCRIBE. If not, pause the client. It is
    /// resumed when it should ask again.
    pub fn is_announced(&mut self, conn: ConnId, space: Space, request: &Request<'_>) -> bool {
        if self.cluster.peering.is_none() {
            return true;
        }
        let announcer = &mut self.bus.interests.announcer;
        let (mut is_announced, mut has_changed) = (true, false);
        for bit in request.args(1).map(|name| Bit::of(space, name)) {
            is_announced &= announcer.announced.has(bit);
            has_changed |= announcer.published.insert(bit);
            announcer.recent.insert(bit);
        }
        if is_announced {
            return true;
        }
        self.bus.interests.wake();
        if has_changed {
            self.publish_filter();
        }
        let announcer = &mut self.bus.interests.announcer;
        if self.bus.audience.grantors.is_empty() {
            announcer.announced.unite(&announcer.published);
            return true;
        }
        announcer.waiting.insert(conn);
        false
    }

    fn publish_filter(&mut self) {
        let own = Arc::new(self.bus.interests.announcer.published.clone());
        self.bus.update_audience(|audience, core| {
            audience.core_filters.insert(core, own);
            let mut filter = Filter::default();
            audience.core_filters.values().for_each(|part| filter.unite(part));
            audience.filter = Arc::new(filter);
        });
    }

    /// Starts an announcement if clients wait, or ends one at its deadline. Returns when to call it again.
    pub(super) fn announce(&mut self, outbox: &mut Outbox) -> Option<Mono> {
        let (announcer, now) = (&mut self.bus.interests.announcer, self.clock.now.mono);
        if let Some(announcement) = &mut announcer.announcement {
            let deadline = *announcement.deadline.get_or_insert(now.plus_millis(GRANTED_MS));
            if now < deadline {
                return Some(deadline);
            }
            self.end_announcement(outbox);
            return None;
        }
        if announcer.waiting.is_empty() {
            return None;
        }
        let (filter, grantors) = (announcer.published.clone(), self.bus.audience.grantors.clone());
        let ticket = self.bus.next_ticket();
        self.bus.interests.announcer.announcement =
            Some(Announcement { ticket, filter, grantors: grantors.clone(), deadline: None });
        if grantors.is_empty() {
            self.end_announcement(outbox);
        }
        for core in grantors.into_iter().map(CoreId) {
            if core == self.bus.core {
                self.take_announcement(core, ticket, outbox);
            } else {
                self.send_to_sibling(core, Packet::Announce { ticket }, outbox);
            }
        }
        Some(now)
    }

    /// All holders of the leases that a core has granted have the bits of an announcement.
    pub(in crate::pubsub) fn take_confirmation(&mut self, from: CoreId, ticket: u64, outbox: &mut Outbox) {
        let current = self.bus.interests.announcer.announcement.as_mut();
        let Some(announcement) = current.filter(|it| it.ticket == ticket) else { return };
        announcement.grantors.remove(&from.0);
        if announcement.grantors.is_empty() {
            self.end_announcement(outbox);
        }
    }

    fn end_announcement(&mut self, outbox: &mut Outbox) {
        let announcer = &mut self.bus.interests.announcer;
        let announcement = announcer.announcement.take().expect("one is in flight");
        announcer.announced.unite(&announcement.filter);
        std::mem::take(&mut announcer.waiting)
            .into_iter()
            .for_each(|conn| self.connections.resume_client(conn));
        outbox.run_again();
    }

    /// Clears the bits that no client needs, if that is due. Returns when it is due again.
    pub(super) fn sweep(&mut self) -> Option<Mono> {
        let (announcer, now) = (&mut self.bus.interests.announcer, self.clock.now.mono);
        if announcer.next_sweep.take_if(|due| *due <= now).is_some() {
            let mut kept = std::mem::take(&mut announcer.recent);
            self.connections.subscriptions.bits().for_each(|bit| _ = kept.insert(bit));
            announcer.announced.intersect(&kept);
            announcer.announcement.iter_mut().for_each(|it| it.filter.intersect(&kept));
            if announcer.published != kept {
                announcer.published = kept;
                self.publish_filter();
            }
        }
        let announcer = &mut self.bus.interests.announcer;
        (!announcer.published.is_empty())
            .then(|| *announcer.next_sweep.get_or_insert(now.plus_millis(SWEEP_MS)))
    }
}
