//! One core's connections to the other nodes, and its view of which node leads each data group.
//!
//! The view changes only in [`Peering::refresh`], at the start of a turn. So all requests of a turn
//! for one group go to the same node.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use pinion_io::Mono;
use pinion_protocol::handshake::Handshake;
use pinion_shard::Groups;
use pinion_state::{CoreId, NodeId};
use pinion_wal::{GroupId, Term};

use super::peers::Neighbours;
use super::peers::leaders::{Leaders, PackedLed};
use super::peers::links::Links;
use super::route::Routes;

/// The leader of a data group.
pub struct LeaderLocation {
    pub led: Arc<PackedLed>,
    /// The index of the leader's link, if the leader is another node and is reachable.
    pub away: Option<usize>,
}

/// The links and the leader view of one core.
pub struct Peering {
    pub links: Links,
    /// The leader of each group in `routes`, as of this turn.
    led: Vec<LeaderLocation>,
    routes: Routes,
    /// The leaders as all cores of this node report them.
    pub leaders: Arc<Leaders>,
    /// The version of `leaders` that `led` reflects. `None` forces a refresh.
    version: Option<u64>,
    /// The time of the newest ceiling, and when this core first saw it.
    ceiling: Option<(u64, Mono)>,
}

impl Peering {
    pub fn new(neighbours: &Neighbours, core: CoreId, routes: Routes) -> Self {
        let own = Handshake { core: core.0, ..neighbours.handshake.clone() };
        Self {
            links: Links::new(own, &neighbours.addresses, neighbours.unsent_bytes_max)
                .holding_back_from(neighbours.ahead_bytes_max),
            led: Vec::new(),
            routes,
            leaders: neighbours.leaders.clone(),
            version: None,
            ceiling: None,
        }
    }

    /// Updates the view if a leader or a link changed, and returns whether it did.
    ///
    /// `owes_replies` is called with the link of each node that lost a leadership. If it returns
    /// true, the link is closed early when that node is unresponsive.
    pub(super) fn refresh(
        &mut self,
        now: Mono,
        routes: &Routes,
        mut owes_replies: impl FnMut(usize) -> bool,
    ) -> bool {
        let version = self.leaders.version();
        if self.version.replace(version) == Some(version) {
            return false;
        }
        let earlier = std::mem::replace(&mut self.routes, routes.clone());
        let Self { links, leaders, led, .. } = self;
        links.share_endpoints(leaders, now);
        links.changed_factor = routes.replication_factor;
        let all = leaders.of(routes);
        let mut deposed = vec![false; links.places()];
        let leader_of = |group| all[routes.find(group)?].by;
        let changed =
            led.iter().zip(earlier.all()).filter(|(before, route)| before.led.by != leader_of(route.group));
        changed.filter_map(|(before, _)| before.away).for_each(|place| deposed[place] = true);
        for place in (0..deposed.len()).filter(|&place| deposed[place] && owes_replies(place)) {
            links.depose(place, now);
        }
        led.clear();
        let place_of = links.place_finder();
        led.extend(all.into_iter().map(|led| LeaderLocation { away: led.by.and_then(&place_of), led }));
        true
    }

    /// The leaders of the groups that own slots, by place. Empty before the first turn.
    pub fn led(&self) -> &[LeaderLocation] {
        self.led.get(..self.routes.groups().len()).unwrap_or_default()
    }

    /// The leader of a data group.
    #[inline]
    pub fn leader_of(&self, group: GroupId) -> Option<&LeaderLocation> {
        self.led.get(self.routes.find(group)?)
    }

    /// All data groups with their leaders.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &LeaderLocation)> {
        self.routes.all().iter().map(|route| route.group).zip(&self.led)
    }

    /// Makes the next turn refresh the view.
    pub const fn invalidate(&mut self) {
        self.version = None;
    }

    /// Queues the Raft frames of this core's groups, and takes over their members and leaders.
    pub fn follow_groups(&mut self, owner: &mut Groups, now: Mono) {
        let Self { links, leaders, version, .. } = self;
        if owner.cluster_members().version > links.members_version() {
            links.follow(owner.cluster_members());
            *version = None;
        }
        if links.is_ahead() {
            owner.raise_level(&|node| links.level_of(node, now));
        }
        for outgoing in owner.take_outgoing() {
            links.frame(outgoing.to, outgoing.urgency, &outgoing.frame);
        }
        for (group, led) in owner.take_leaders() {
            leaders.note(group, led);
        }
        let ceiling_time_ms =
            owner.machine(pinion_state::CLOCK_GROUP).map(|clock| clock.state().ceiling_time_ms);
        if let Some(time_ms) = ceiling_time_ms.filter(|&ms| ms > leaders.ceiling_time_ms.load(Relaxed)) {
            leaders.ceiling_time_ms.store(time_ms, Relaxed);
        }
    }

    /// An estimate of the oracle's time that does not depend on this node's wall clock.
    pub fn oracle_time_ms(&mut self, now: Mono) -> u64 {
        let newest_ms = self.leaders.ceiling_time_ms.load(Relaxed);
        self.ceiling.take_if(|(time_ms, _)| *time_ms != newest_ms);
        let (time_ms, seen_at) = *self.ceiling.get_or_insert((newest_ms, now));
        time_ms + now.nanos_since(seen_at) / 1_000_000
    }

    /// How many other nodes have every write that was answered, at least.
    pub fn copies(&self) -> usize {
        self.led().iter().map(|place| place.led.copies()).min().unwrap_or(0)
    }

    /// What the other members said of themselves, as far as they were ever reached.
    pub fn handshakes(&self) -> impl Iterator<Item = &Handshake> {
        self.links.handshakes().flatten()
    }

    /// Whether a group is led in `term` by `node`.
    pub fn is_led(&self, group: GroupId, node: NodeId, term: Term) -> bool {
        self.leader_of(group).is_some_and(|place| (place.led.by, place.led.term) == (Some(node), term))
    }
}
