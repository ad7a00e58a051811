//! Who shall lead a group, and how its leadership gets there.
//!
//! The voters of a group stand in an order of [succession](Configuration::succession), and the first who does not *decline* shall lead. A core
//! declines while its node is drained, removed or about to end, and while it is unfit: its disk is slow or full, or its turns come late. Followers say so
//! in their answers. The order spreads leaderships by count; an operator, or an uneven load, puts another voter first.
//!
//! | why nothing swings (S9) | |
//! |---|---|
//! | who does not decline hands over only to somebody before it in the order | so a leadership moves a few times at most |
//! | a core is unfit for a while after the last sign of it | and a slow disk is slow for a follower, too |
//! | the busiest core moves one group, with at most two thirds of what it has more than the heir | the two are closer then, and the move back fails the same test |

use pinion_wal::Mono;

use super::Groups;
use crate::consensus::peer::Condition;
use crate::group::Group;
use crate::limits::{
    ELECTIONS_PER_TICK_MAX, HAND_OVER_AFTER_MS, HAND_OVER_GROUPS, HAND_OVER_PAUSE_MS, LOAD_MOVED_MIN,
    LOAD_WINDOW_MS, SLOW_MS, UNEVEN_WINDOWS, UNFIT_MS,
};
use crate::membership::placement::Refusal;
use crate::{Configuration, FIRST_DATA_GROUP, GroupId, NodeId, Preference, ReplicaId, Replies};

/// What a core knows of how well it can lead.
#[derive(Default)]
pub(super) struct Leadership {
    /// Its node is about to end.
    pub retires: bool,
    /// Until when it is unfit, and why.
    unfit: Option<(Mono, &'static str)>,
    /// Whether the last tick came late.
    was_late: bool,
    /// No leadership is handed over before, unless this core declines.
    next_transfer: Mono,
    /// Since when the load is counted.
    window: Mono,
    /// Requests in a second for the groups that it led in the last window.
    load: u32,
    /// Windows in a row after which a move would have evened the load.
    uneven: u32,
}

impl Leadership {
    pub fn new(now: Mono) -> Self {
        Self { next_transfer: now.plus_millis(HAND_OVER_AFTER_MS), window: now, ..Self::default() }
    }
}

/// What clients asked of a group.
#[derive(Default)]
pub(super) struct Used {
    /// By the last tick.
    ever: u64,
    /// In this window, while it led.
    lately: u64,
    /// For so many ticks it counts as used all the same.
    pub attended_ticks: usize,
}

impl Used {
    /// Counts what came since the last tick. Answers whether anything did.
    pub fn count(&mut self, group: &Group) -> bool {
        let ever = group.load.reads + group.load.writes;
        let new = ever - std::mem::replace(&mut self.ever, ever);
        self.lately = if group.node.is_leader() { self.lately + new } else { 0 };
        self.attended_ticks = self.attended_ticks.saturating_sub(1);
        new > 0 || self.attended_ticks > 0
    }
}

impl Groups {
    /// Changes whether this node [is drained](super::Options::is_drained), and whether it [spreads](super::Options::spreads_leaderships)
    /// leaderships.
    pub fn set_leading(&mut self, is_drained: bool, spreads: bool) {
        if (self.options.is_drained, self.options.spreads_leaderships) != (is_drained, spreads) {
            (self.options.is_drained, self.options.spreads_leaderships) = (is_drained, spreads);
            self.wake_misled();
        }
    }

    /// Hands over what this core leads, because it is about to end. Answers whether nothing is left that others could lead; until then it is to
    /// be asked again.
    pub fn retire(&mut self) -> bool {
        if !std::mem::replace(&mut self.peers.leadership.retires, true) {
            self.wake_misled();
        }
        // What waits is sent away as soon as the heir is known.
        let is_needed = |group: &Group| {
            let has_heir = group.configuration.others(self.layout.replica()).next().is_some();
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
        let is_so = configuration.preference == preference || !self.peers.has_company();
        if is_so || self.prefer(at, preference) { Ok(()) } else { Err(Refusal::Later) }
    }

    fn prefer(&mut self, at: usize, preference: Option<Preference>) -> bool {
        let next = Configuration { preference, ..self.members[at].group.configuration.clone() };
        next.is_settled() && self.wal.writable().is_ok() && self.propose_configuration(at, &next)
    }

    /// Why this core would rather not lead, in a few words.
    #[must_use]
    pub fn declines(&self) -> Option<&'static str> {
        self.withdraws().or(self.peers.leadership.unfit.map(|(_, why)| why))
    }

    /// The same, if it holds for groups that nobody uses as well.
    fn withdraws(&self) -> Option<&'static str> {
        let is_removed = self.peers.members.version > 0 && !self.peers.members.has(self.layout.node);
        let reasons = [
            (self.peers.leadership.retires, "stopping"),
            (self.options.is_drained, "drained"),
            (is_removed, "no member"),
        ];
        reasons.into_iter().find_map(|(holds, why)| holds.then_some(why))
    }

    /// What this core says of itself in an answer that has waited for the disk `since` then.
    pub(super) fn condition(&self, at: usize, since: Mono) -> Condition {
        let persist_micros = u32::try_from(self.now.mono.nanos_since(since) / 1_000).unwrap_or(u32::MAX);
        Condition {
            lacks_rows: !self.members[at].group.state.is_copy(),
            declines: self.declines().is_some(),
            load: self.peers.leadership.load,
            persist_micros,
        }
    }

    /// Looks whether this core is fit to lead, in the tick that was `due` then.
    pub(super) fn judge_fitness(&mut self, due: Mono) {
        let (now, leadership) = (self.now.mono, &mut self.peers.leadership);
        let is_late = now >= due.plus_millis(SLOW_MS);
        // After a late turn the disk may have been done for long.
        let is_slow = self.flights.front().is_some_and(|flight| due >= flight.since.plus_millis(SLOW_MS));
        let signs = [
            (std::mem::replace(&mut leadership.was_late, is_late) && is_late, "stalled core"),
            (self.wal.writable().is_err(), "full disk"),
            (is_slow, "slow disk"),
        ];
        if let Some((_, why)) = signs.into_iter().find(|(is_seen, _)| *is_seen) {
            leadership.unfit = Some((now.plus_millis(UNFIT_MS), why));
        } else if leadership.unfit.take_if(|(until, _)| now >= *until).is_some() {
            self.wake_misled();
        }
    }

    /// Wakes the groups that shall get another leader for what has changed about this core.
    fn wake_misled(&mut self) {
        for at in 0..self.members.len() {
            let group = &self.members[at].group;
            let mut before_leader = group
                .configuration
                .succession(group.id)
                .take_while(|voter| Some(*voter) != group.node.leader());
            let is_heir = self.declines().is_none()
                && group.outside.is_none()
                && before_leader.any(|voter| voter == group.node.replica());
            drop(before_leader);
            if is_heir || (group.node.is_leader() && !self.shall_lead(at)) {
                self.wake(at);
            }
        }
    }

    /// The voters to whom a group that leads here belongs rather than to this one, the best first.
    fn betters(&self, group: &Group) -> impl Iterator<Item = ReplicaId> {
        let before =
            group.configuration.succession(group.id).take_while(|voter| *voter != group.node.replica());
        before
            .filter(|voter| self.options.spreads_leaderships || group.configuration.pinned() == Some(*voter))
    }

    /// Whether a group that leads here shall go on to do so.
    pub(super) fn shall_lead(&self, at: usize) -> bool {
        let group = &self.members[at].group;
        let declines = |voter| group.condition_of(voter).is_some_and(|condition| condition.declines);
        self.withdraws().is_none() && self.betters(group).all(declines)
    }

    /// To whom a group is handed over now, if to anybody.
    fn heir_of(&self, at: usize) -> Option<ReplicaId> {
        let (group, now, leadership) = (&self.members[at].group, self.now.mono, &self.peers.leadership);
        let is_used = group.id < FIRST_DATA_GROUP || self.members[at].used.lately > 0 || group.has_proposed();
        if self.withdraws().is_some() || (leadership.unfit.is_some() && is_used) {
            let others =
                || group.configuration.succession(group.id).filter(|voter| *voter != group.node.replica());
            // Anybody is better than who is gone.
            let anybody = || others().find(|voter| leadership.retires && group.node.keeps_up(*voter));
            return others().find(|voter| group.may_succeed(*voter)).or_else(anybody);
        }
        let has_led_long = group.ready_before(Mono(now.0.saturating_sub(HAND_OVER_AFTER_MS * 1_000_000)));
        let is_due = has_led_long && now >= leadership.next_transfer && group.configuration.is_settled();
        self.betters(group).find(|voter| is_due && group.may_succeed(*voter))
    }

    /// Hands leaderships over to the voters that shall have them. Once in a tick.
    pub(super) fn spread_leaderships(&mut self, out: &mut impl Replies) {
        let mut handed = 0;
        for number in 0..self.attention.awake.len() {
            let at = self.attention.awake.get(number);
            let group = &mut self.members[at].group;
            if !group.node.takes_proposals() || handed == ELECTIONS_PER_TICK_MAX {
                continue;
            }
            if group.lease.was_transferred() {
                group.node.lead_anew();
                group.notice_leadership(out);
                self.mark(at);
            } else if self.heir_of(at).is_some_and(|heir| self.hand_over_to(at, heir)) {
                handed += 1;
                if handed > self.members.len() / HAND_OVER_GROUPS {
                    self.peers.leadership.next_transfer = self.now.mono.plus_millis(HAND_OVER_PAUSE_MS);
                }
            }
        }
        self.even_load();
    }

    /// At the end of a window: takes the load of this core, and prefers another leader for one group if it has been too much for long.
    fn even_load(&mut self) {
        let millis = self.now.mono.nanos_since(self.peers.leadership.window) / 1_000_000;
        if millis < LOAD_WINDOW_MS {
            return;
        }
        let rate = |requests: u64| u32::try_from(requests * 1_000 / millis).unwrap_or(u32::MAX);
        let taken = |at: usize| (rate(std::mem::take(&mut self.members[at].used.lately)), at);
        let loads: Vec<(u32, usize)> = self.attention.awake.iter().map(taken).collect();
        let own = loads.iter().fold(0, |sum: u32, (load, _)| sum.saturating_add(*load));
        let moves = loads.iter().filter_map(|&(load, at)| Some((load, at, self.relief(at, load, own)?)));
        let best = moves.max().filter(|_| self.options.spreads_leaderships);
        let leadership = &mut self.peers.leadership;
        (leadership.window, leadership.load) = (self.now.mono, own);
        leadership.uneven = if best.is_some() { leadership.uneven + 1 } else { 0 };
        if let Some((_, at, replica)) = best.filter(|_| leadership.uneven >= UNEVEN_WINDOWS) {
            leadership.uneven = 0;
            self.prefer(at, Some(Preference { replica, is_pinned: false }));
        }
    }

    /// Who should take a group with this `load` from a core that has `own`. Nobody while a voter is away or declines: that passes.
    fn relief(&self, at: usize, load: u32, own: u32) -> Option<ReplicaId> {
        let group = &self.members[at].group;
        if load < LOAD_MOVED_MIN || group.configuration.pinned().is_some() || group.rank() > 0 {
            return None;
        }
        let load_of = |voter| {
            let condition = group.condition_of(voter)?;
            (!condition.declines && condition.load <= own && group.node.is_prompt(voter))
                .then_some((condition.load, voter))
        };
        let others: Option<Vec<_>> = group.configuration.others(group.node.replica()).map(load_of).collect();
        let (least, heir) = others?.into_iter().min()?;
        (own - least > own / 4 && load <= (own - least) / 3 * 2).then_some(heir)
    }
}
