//! Fetches timestamps from the oracle of another node, and answers such requests.

use pinion_state::{CLOCK_GROUP, CoreId, NodeId};

use super::Groups;
use crate::clock::Issued;
use crate::consensus::peer::{Ask, Grant, Said};

impl Groups {
    /// Tells the cores of this node which node has the oracle. Queues this core's demand for timestamps, and
    /// sends the node's request if one is due. Call it at the end of a turn.
    pub(super) fn ask_for_time(&mut self) {
        let wanted = self.env.fetched.take_wanted();
        if !self.env.peers.has_company() {
            return;
        }
        if let Some(clock) = self.member(CLOCK_GROUP) {
            self.env.allocator.set_keeper(clock.group.led().by.map_or(0, |node| node.0));
        }
        let (keeper, env) = (NodeId(self.env.allocator.keeper()), &mut self.env);
        let (own, was_answered) = (env.layout.node, std::mem::take(&mut env.peers.was_granted_time));
        let (combiner, now, core) = (&env.peers.cluster_view.combiner, env.now.mono, CoreId(0));
        let needs_request =
            wanted > 0 && keeper != own && !env.fetched.demand(combiner, env.core, wanted, now);
        if env.core != core {
            if needs_request && combiner.call() {
                env.view.to_wake = env.view.to_wake.max(1);
            }
            return;
        }
        let is_due = combiner.take_call() || wanted > 0 || was_answered;
        if !is_due || keeper == own || env.peers.unreachable.contains(&keeper) {
            return;
        }
        let Some((number, count)) = combiner.request(env.fetched.seed, now) else { return };
        // An unknown oracle is looked for in turn. Other nodes do not answer.
        let mut others = env.peers.members.replicas.iter().map(|it| it.node()).filter(|node| *node != own);
        let any = || others.nth(number as usize % others.clone().count().max(1));
        if let Some(to) = Some(keeper).filter(|keeper| keeper.0 != 0).or_else(any) {
            env.peers.outgoing.push(Said::Ask(Ask { node: own, core, number, count }).to(to));
        }
    }

    /// Whether this core has to ask for the timestamps of a sibling.
    pub(super) fn is_called_for_time(&self) -> bool {
        let peers = &self.env.peers;
        peers.has_company() && self.env.core == CoreId(0) && peers.cluster_view.combiner.is_called()
    }

    /// Issues timestamps of this node's oracle. If it has none, it does not answer, and the other node asks again.
    pub(super) fn answer_ask(&mut self, Ask { node, core, number, count }: Ask) {
        if count == 0 {
            return;
        }
        if let Ok(issued) = self.env.allocator.take(count, self.env.now.mono) {
            let grant = Grant { core, number, base: issued.base, count, time_ms: issued.time_ms };
            self.env.peers.outgoing.push(Said::Grant(grant).to(node));
        }
    }

    /// Divides the oracle's answer among the cores of this node.
    pub(super) fn take_grant(&mut self, Grant { number, base, count, time_ms, .. }: Grant) {
        let (own, granted) = (self.env.core, &mut self.env.view.called);
        let wake = |core| {
            if core != own && !granted.contains(&core) {
                granted.push(core);
            }
        };
        if self.env.peers.cluster_view.combiner.divide(number, Issued { base, time_ms }, count, wake) {
            self.env.peers.was_granted_time = true;
            self.collect_timestamps();
        }
    }

    /// Takes this core's part of the last answer, if it has one.
    pub(super) fn collect_timestamps(&mut self) {
        if let Some(time_ms) = self.env.fetched.collect(&self.env.peers.cluster_view.combiner, self.env.core)
        {
            self.learn_time(time_ms);
        }
    }
}
