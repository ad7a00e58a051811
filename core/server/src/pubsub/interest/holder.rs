//! The publisher's side: leases the filters of other nodes, and selects the messages for each link.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use pinion_io::Mono;
use pinion_protocol::bus::{Filter, Item, Items, Packet, Probe};

use super::HELD_MS;
use crate::pubsub::{Context, LinkSet};

/// The pause between two requests for a lease.
const RENEWAL_MS: u64 = 200;
/// A core renews its leases for this long after its last batch.
const ACTIVE_MS: u64 = 60_000;

/// The filter of the node at the other end of a link.
#[derive(Default)]
struct Lease {
    filter: Filter,
    /// 0 until a whole filter has arrived.
    version: u64,
    end: Mono,
}

/// The leases of one core.
#[derive(Default)]
pub(in crate::pubsub) struct Holder {
    /// By the place of the link.
    leases: BTreeMap<usize, Lease>,
    active_until: Mono,
    next_renewal: Mono,
}

impl Holder {
    /// Ends the leases of links that are lost.
    pub fn forget(&mut self, lost: &LinkSet) {
        self.leases.retain(|place, _| !lost.contains(place));
    }

    /// The filter of a link, while its lease lasts.
    pub fn filter(&self, place: usize, now: Mono) -> Option<&Filter> {
        let lease = self.leases.get(&place)?;
        (now < lease.end).then_some(&lease.filter)
    }
}

/// A batch of queries, from which each link gets a part.
pub(in crate::pubsub) struct Selection<'a> {
    queries: Items<'a>,
    /// One for each query. Only messages and counts of their receivers have a probe.
    probes: OnceCell<Vec<Option<Probe>>>,
}

impl<'a> Selection<'a> {
    pub const fn of(queries: Items<'a>) -> Self {
        Self { queries, probes: OnceCell::new() }
    }

    /// The queries that pass a filter, unless all do. The result is empty if none does.
    pub fn part_for(&self, filter: &Filter) -> Option<Vec<u8>> {
        let probe = |query| match query {
            Item::Publish { space, channel, .. } | Item::Receivers { space, channel } => {
                Some(Probe::of(space, channel))
            }
            _ => None,
        };
        let probes = self.probes.get_or_init(|| self.queries.iter().map(probe).collect());
        let passes = || probes.iter().map(|probe| probe.is_none_or(|probe| filter.admits(&probe)));
        if passes().all(|passes| passes) {
            return None;
        }
        let mut part = Vec::new();
        if passes().any(|passes| passes) {
            for (query, passes) in self.queries.iter().zip(passes()) {
                if passes { query } else { Item::Skip {} }.put(&mut part);
            }
        }
        Some(part)
    }
}

impl Context<'_> {
    /// Notes that this core sends batches to other nodes, so that it needs their filters.
    pub(in crate::pubsub) fn keep_leases(&mut self) {
        let (interests, now) = (&mut self.bus.interests, self.clock.now.mono);
        interests.holder.active_until = now.plus_millis(ACTIVE_MS);
        interests.due = interests.due.min(interests.holder.next_renewal);
    }

    /// Requests a lease on every link, if that is due. Returns when it is due again.
    pub(super) fn renew_leases(&mut self) -> Option<Mono> {
        let (holder, now) = (&mut self.bus.interests.holder, self.clock.now.mono);
        if now >= holder.active_until {
            return None;
        }
        if now >= holder.next_renewal {
            holder.next_renewal = now.plus_millis(RENEWAL_MS);
            self.bus.peers.up.clone().into_iter().for_each(|place| self.request_lease(place));
        }
        Some(self.bus.interests.holder.next_renewal)
    }

    fn request_lease(&mut self, place: usize) {
        let version = self.bus.interests.holder.leases.entry(place).or_default().version;
        self.send_control(&[place].into(), Packet::Lease { sent: self.clock.now.mono.0, version });
    }

    /// Takes the fields of a [`Packet::Filter`].
    pub(in crate::pubsub) fn take_filter(
        &mut self,
        place: usize,
        sent: Mono,
        version: u64,
        is_whole: bool,
        difference: &[u8],
    ) {
        let leases = &mut self.bus.interests.holder.leases;
        let Some(lease) = leases.get_mut(&place).filter(|lease| is_whole || lease.version > 0) else {
            return;
        };
        if is_whole {
            lease.filter = Filter::default();
        }
        if sent > self.clock.now.mono || lease.filter.apply(difference).is_none() {
            leases.remove(&place);
            return self.links().into_iter().for_each(|links| links.reject(place));
        }
        if sent > Mono(0) {
            lease.end = sent.plus_millis(HELD_MS);
            // The node answers again. It may get no batch by which it could show that.
            self.bus.peers.late.remove(&place);
        }
        if std::mem::replace(&mut lease.version, version) != version {
            self.request_lease(place);
        }
    }
}
