//! What a replica tells its node about the leader of its group.

use pinion_state::limits::MEMBERS_MAX;
use pinion_state::{NodeId, ReplicaId};
use pinion_wal::Term;

use super::Group;

/// The leader and the voters of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Led {
    /// The node, if one is known.
    pub by: Option<NodeId>,
    /// The term in which it does.
    pub term: Term,
    /// How many other nodes have what it acknowledges, at least.
    pub copies: usize,
    /// The nodes that vote; the other places have 0.
    pub voters: [u64; MEMBERS_MAX],
    /// Whether a majority of these is all that the group needs: they are known, and it is not on its way to others.
    pub is_settled: bool,
    /// The nodes that an operator has made learners of this group; the other places have 0.
    pub learners: [u64; MEMBERS_MAX],
}

impl Led {
    #[inline]
    pub(crate) fn new(
        by: Option<ReplicaId>,
        term: Term,
        configuration: &pinion_state::Configuration,
    ) -> Self {
        let (mut voters, mut learners) = ([0; MEMBERS_MAX], [0; MEMBERS_MAX]);
        voters.iter_mut().zip(&configuration.voters).for_each(|(node, voter)| *node = voter.node().0);
        if let Some(goal) = &configuration.placement {
            let kept = goal.learners.iter().filter(|it| configuration.has(**it));
            learners.iter_mut().zip(kept).for_each(|(node, learner)| *node = learner.node().0);
        }
        let (copies, is_settled) = (configuration.copies(), configuration.outgoing.is_empty());
        Self { by: by.map(ReplicaId::node), term, copies, voters, is_settled, learners }
    }
}

impl Group {
    /// The leader, as far as this replica knows.
    pub fn led(&self) -> Led {
        let (by, term) = match (&self.outside, &self.overheard) {
            (Some(notice), _) => (Some(notice.from), notice.term),
            (None, Some((led, _))) => return *led,
            (None, None) => (self.node.leader().filter(|_| !self.state.is_stopped()), self.node.term()),
        };
        let led = Led::new(by, term, self.known_configuration());
        // The configuration may have gone with the rows.
        if self.state.lacks_rows() && !self.state.is_vacated() { Led { copies: 0, ..led } } else { led }
    }

    /// Remembers another leader for [`Group::reported_leader`].
    pub(crate) fn note_leader(&mut self, now: pinion_io::Mono) {
        if let Some(leader) = self.node.leader().filter(|_| !self.node.is_leader()) {
            self.last_leader = Some((leader.node(), now));
        }
    }

    /// The leader in status reports. A replica in repair that has none makes its node unready. So it names the last
    /// one until the next heartbeat or election is overdue.
    pub(crate) fn reported_leader(&self, now: pinion_io::Mono) -> Option<NodeId> {
        const REMEMBERED_MS: u64 = 3_000;
        let last =
            self.last_leader.filter(|(_, at)| self.needs_repair() && now < at.plus_millis(REMEMBERED_MS));
        self.led().by.or(last.map(|(leader, _)| leader))
    }

    /// The newest configuration that this member has heard of.
    pub fn known_configuration(&self) -> &pinion_state::Configuration {
        self.outside.as_ref().map_or(&self.configuration, |notice| &notice.configuration)
    }
}
