//! Applies the decisions of [`Leadership`](super::Leadership), and those of operators, to the groups of a core.

use pinion_state::limits::{ELECTIONS_PER_TICK_MAX, HAND_OVER_GROUPS};
use pinion_state::placement::Refusal;
use pinion_state::{Configuration, NodeId, Preference, Replies};
use pinion_wal::GroupId;

use super::{Groups, Member};
use crate::group::Group;

impl Groups {
    /// Changes whether this node [is drained](super::Options::is_drained), and whether it [spreads](super::Options::spreads_leaderships)
    /// leaderships.
    pub fn set_leading(&mut self, is_drained: bool, spreads: bool) {
        if (self.env.options.is_drained, self.env.options.spreads_leaderships) != (is_drained, spreads) {
            (self.env.options.is_drained, self.env.options.spreads_leaderships) = (is_drained, spreads);
            self.wake_misled();
        }
    }

    /// Hands over what this core leads, because it is about to end. Answers whether nothing is left that others could lead; until then it is to
    /// be asked again.
    pub fn retire(&mut self) -> bool {
        if !std::mem::replace(&mut self.leadership.retires, true) {
            self.wake_misled();
        }
        // What waits is sent away as soon as the heir is known.
        let is_needed = |group: &Group| {
            let has_heir = group.configuration.others(self.env.layout.replica()).next().is_some();
            !group.state.is_stopped() && has_heir && (group.node.is_leader() || group.is_waiting())
        };
        !self.members.iter().any(|member| is_needed(&member.group))
    }

    /// Begins to have a group that leads here led by `node` from now on, whenever that can; without one, by whoever's turn it is. Asking again
    /// does no harm.
    ///
    /// # Errors
    /// Why nothing was begun.
    pub fn pin_leader(&mut self, group: GroupId, node: Option<NodeId>) -> Result<(), Refusal> {
        let leads = |at: &usize| self.members[*at].group.leads_ready();
        let at = self.position_of(group).filter(leads).ok_or(Refusal::Later)?;
        let configuration = &self.members[at].group.configuration;
        let pin = |node: NodeId| match configuration.voters.iter().find(|voter| voter.node() == node) {
            Some(&replica) => Ok(Preference { replica, is_pinned: true }),
            None => Err(Refusal::Node(node.0, "has no vote in the group")),
        };
        let preference = node.map(pin).transpose()?;
        let is_so = configuration.preference == preference || !self.env.peers.has_company();
        if is_so || self.prefer(at, preference) { Ok(()) } else { Err(Refusal::Later) }
    }

    fn prefer(&mut self, at: usize, preference: Option<Preference>) -> bool {
        let next = Configuration { preference, ..self.members[at].group.configuration.clone() };
        next.is_settled()
            && self.env.wal.writable().is_ok()
            && self.env.propose_configuration(&mut self.members[at].group, &next)
    }

    /// Why this core would rather not lead, in a few words.
    #[must_use]
    pub fn declines(&self) -> Option<&'static str> {
        self.leadership.declines(&self.env)
    }

    /// Wakes the groups that need another leader after a change of this core's fitness.
    pub(super) fn wake_misled(&mut self) {
        for at in 0..self.members.len() {
            if self.leadership.is_misled(&self.members[at].group, &self.env) {
                self.wake(at);
            }
        }
    }

    /// Hands leaderships over to the voters that shall have them. Once in a tick.
    pub(super) fn spread_leaderships(&mut self, out: &mut dyn Replies) {
        let (env, mut handed) = (&mut self.env, 0);
        for number in 0..env.active_groups.awake.len() {
            let Member { group, used, .. } = &mut self.members[env.active_groups.awake.get(number)];
            if handed < ELECTIONS_PER_TICK_MAX && self.leadership.transfer(group, env, used, out) {
                handed += 1;
                if handed > self.members.len() / HAND_OVER_GROUPS {
                    self.leadership.pause_transfers(env.now.mono);
                }
            }
        }
        if self.leadership.is_window_over(env.now.mono) {
            let awake = self.members.iter_mut().filter(|member| env.active_groups.awake.has(member.group.at));
            let requests: Vec<_> = awake.map(|member| (member.used.take(), &member.group)).collect();
            if let Some((at, replica)) = self.leadership.end_window(&requests, env) {
                self.prefer(at, Some(Preference { replica, is_pinned: false }));
            }
        }
    }
}
