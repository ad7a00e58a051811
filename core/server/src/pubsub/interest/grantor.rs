//! Grants leases on this node's filter to the remote requesters of a core, and sends them its
//! changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use pinion_io::Mono;
use pinion_protocol::bus::{Filter, Packet};
use pinion_runtime::Outbox;
use pinion_state::CoreId;

use super::GRANTED_MS;
use crate::pubsub::Context;

/// The lease of one remote requester. It outlasts a closed connection, whose other end may still be
/// in use.
struct Grant {
    end: Mono,
    /// The remote requester uses no older version.
    confirmed: u64,
}

/// The leases that one core has granted.
#[derive(Default)]
pub(super) struct Grantor {
    grants: BTreeMap<CoreId, Grant>,
    /// The filter that was last sent to all holders.
    filter: Arc<Filter>,
    /// How often that has changed.
    changes: u64,
    /// The ticket of each core that awaits [`Packet::Announced`], and the version that it needs.
    announcements: BTreeMap<CoreId, (u64, u64)>,
}

impl Grantor {
    const fn version(&self) -> u64 {
        self.changes + 1
    }
}

impl Context<'_> {
    /// Takes the fields of a [`Packet::Lease`].
    pub(in crate::pubsub) fn grant_lease(
        &mut self,
        remote_requester: CoreId,
        sent: u64,
        known: u64,
        outbox: &mut Outbox,
    ) {
        if self.bus.interests.grantor.grants.is_empty() {
            self.bus.update_audience(|audience, core| _ = audience.grantors.insert(core));
            self.bus.interests.wake();
        }
        self.send_filter_changes();
        let grantor = &mut self.bus.interests.grantor;
        let (version, end) = (grantor.version(), self.clock.now.mono.plus_millis(GRANTED_MS));
        let is_whole = known == 0 || !grantor.grants.contains_key(&remote_requester);
        let grant = grantor.grants.entry(remote_requester).or_insert(Grant { end, confirmed: version });
        *grant = Grant { end, confirmed: grant.confirmed.max(known) };
        let difference = if is_whole { grantor.filter.difference(&Filter::default()) } else { Vec::new() };
        self.send_to_remote_requester(
            remote_requester,
            Packet::Filter { sent, version, is_whole, difference: &difference },
        );
        self.confirm_announcements(outbox);
    }

    /// Brings all holders up to the node's newest filter.
    fn send_filter_changes(&mut self) {
        self.bus.audience.look();
        let (grantor, newest) = (&mut self.bus.interests.grantor, &self.bus.audience.filter);
        if grantor.filter == *newest {
            return;
        }
        let difference = newest.difference(&grantor.filter);
        (grantor.filter, grantor.changes) = (newest.clone(), grantor.changes + 1);
        let packet =
            Packet::Filter { sent: 0, version: grantor.version(), is_whole: false, difference: &difference };
        for remote_requester in Vec::from_iter(grantor.grants.keys().copied()) {
            self.send_to_remote_requester(remote_requester, packet);
        }
    }

    /// A core of this node has added bits. It is answered when all holders have them.
    pub(in crate::pubsub) fn take_announcement(&mut self, from: CoreId, ticket: u64, outbox: &mut Outbox) {
        self.send_filter_changes();
        let grantor = &mut self.bus.interests.grantor;
        grantor.announcements.insert(from, (ticket, grantor.version()));
        self.confirm_announcements(outbox);
    }

    fn confirm_announcements(&mut self, outbox: &mut Outbox) {
        let Grantor { grants, announcements, .. } = &mut self.bus.interests.grantor;
        let is_known = |_: &CoreId, (_, version): &mut (u64, u64)| {
            grants.values().all(|grant| grant.confirmed >= *version)
        };
        for (core, (ticket, _)) in Vec::from_iter(announcements.extract_if(.., is_known)) {
            if core == self.bus.core {
                self.take_confirmation(core, ticket, outbox);
            } else {
                self.send_to_sibling(core, Packet::Announced { ticket }, outbox);
            }
        }
    }

    /// Forgets the leases that have ended. Returns when the next one ends.
    pub(super) fn expire_grants(&mut self, outbox: &mut Outbox) -> Option<Mono> {
        let (grants, now) = (&mut self.bus.interests.grantor.grants, self.clock.now.mono);
        if grants.is_empty() {
            return None;
        }
        grants.retain(|_, grant| now < grant.end);
        let next = grants.values().map(|grant| grant.end).min();
        if next.is_none() {
            self.bus.update_audience(|audience, core| _ = audience.grantors.remove(&core));
        }
        self.confirm_announcements(outbox);
        next
    }
}
