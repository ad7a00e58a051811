//! Decides which voter should lead a group.
//!
//! The voters have an order of [succession](pinion_state::Configuration::succession), and the first that does not
//! *decline* should lead. A core declines while its node is drained, removed or stopping, while its disk is
//! slow, failing or full, and while its turns are late. Followers report that in their answers. The order spreads
//! leaderships evenly. An operator, or an uneven load, can put another voter first.
//!
//! The [`Handicap`] overrides that order. Both ends of a cut link have one, so their leaderships move to nodes
//! that reach both. That restores timestamps, transactions and range jobs without relaying any message.
//!
//! | rule against oscillation (S9) | effect |
//! |---|---|
//! | a leader that does not decline hands over only to an earlier voter | a leadership moves a few times at most |
//! | only a stopping leader hands over to a higher handicap | a leadership does not return during the fault |
//! | a core stays unfit for a while after the last symptom | a slow disk, which is slow for a follower too, keeps it unfit |
//! | the busiest core moves one group, with at most two thirds of the difference in load | the move back fails the same test |

use pinion_io::Mono;
use pinion_state::limits::{
    HAND_OVER_AFTER_MS, HAND_OVER_PAUSE_MS, LOAD_MOVED_MIN, LOAD_WINDOW_MS, SLOW_MS, TICK_MS, UNEVEN_WINDOWS,
    UNFIT_MS,
};
use pinion_state::{FIRST_DATA_GROUP, ReplicaId, Replies};

use super::env::Env;
use crate::consensus::peer::{Condition, Handicap};
use crate::group::Group;

/// The nodes notice the failure or the return of a peer at different times. So a voter must reach more members
/// than its leader for this many ticks.
const OUTRANKED_TICKS: usize = 10;

/// A fault of the disk that keeps a core from leading.
#[derive(Clone, Copy)]
pub(super) struct DiskFault {
    /// The reason in status reports.
    pub name: &'static str,
    /// The line that is logged when it begins.
    pub warning: &'static str,
}

/// What a core knows of how well it can lead.
#[derive(Default)]
pub(super) struct Leadership {
    /// Its node is about to end.
    pub retires: bool,
    /// Until when it is unfit, and why.
    unfit: Option<(Mono, &'static str)>,
    handicap: Handicap,
    /// The time that recent stalls have cost. See [`Leadership::note_delay`].
    stalled_ms: u64,
    /// No leadership is handed over before, unless this core declines.
    next_transfer: Mono,
    /// Since when the load is counted.
    window: Mono,
    /// Requests in a second for the groups that it led in the last window.
    load: u32,
    /// Windows in a row after which a move would have evened the load.
    uneven: u32,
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
    /// The ticks in a row at which a follower had a lower handicap.
    outranked_ticks: usize,
}

impl Used {
    /// The requests of the window that ends now.
    pub fn take(&mut self) -> u64 {
        std::mem::take(&mut self.lately)
    }

    /// Counts what came since the last tick. Answers whether anything did.
    pub fn count(&mut self, group: &Group) -> bool {
        let ever = group.load.reads + group.load.writes;
        let new = ever - std::mem::replace(&mut self.ever, ever);
        self.lately = if group.node.is_leader() { self.lately + new } else { 0 };
        self.attended_ticks = self.attended_ticks.saturating_sub(1);
        new > 0 || self.attended_ticks > 0
    }
}

impl Leadership {
    pub fn new(now: Mono) -> Self {
        Self { next_transfer: now.plus_millis(HAND_OVER_AFTER_MS), window: now, ..Self::default() }
    }

    /// Why this core would rather not lead, in a few words.
    pub fn declines(&self, env: &Env) -> Option<&'static str> {
        self.withdraws(env).or(self.unfit.map(|(_, why)| why))
    }

    /// The same, if it holds for groups that nobody uses as well.
    fn withdraws(&self, env: &Env) -> Option<&'static str> {
        let reasons = [
            (self.retires, "stopping"),
            (env.options.is_drained, "drained"),
            (env.is_removed(), "no member"),
        ];
        reasons.into_iter().find_map(|(holds, why)| holds.then_some(why))
    }

    /// What this core says of itself in an answer that has waited for the disk `since` then.
    pub(super) fn condition(&self, group: &Group, env: &Env, since: Mono) -> Condition {
        let persist_micros = u32::try_from(env.now.mono.nanos_since(since) / 1_000).unwrap_or(u32::MAX);
        Condition {
            lacks_rows: !group.state.is_copy(),
            declines: self.declines(env).is_some(),
            load: self.load,
            persist_micros,
            handicap: Some(self.handicap),
        }
    }

    /// Looks whether this core is fit to lead, in the tick that was `due` then. Returns true if it has improved.
    pub(super) fn judge_fitness(
        &mut self,
        env: &mut Env,
        due: Mono,
        fault: Option<DiskFault>,
        handicap: Handicap,
    ) -> bool {
        if let Some(fault) = fault.filter(|fault| self.unfit.is_none_or(|(_, why)| why != fault.name)) {
            env.say(fault.warning.to_owned());
        }
        let has_improved = handicap < std::mem::replace(&mut self.handicap, handicap);
        let now = env.now.mono;
        let is_stalled = self.note_delay(now.nanos_since(due) / 1_000_000);
        // After a late turn the disk may have been done for long.
        let is_slow = env.flights.front().is_some_and(|flight| due >= flight.since.plus_millis(SLOW_MS));
        let signs = [(is_stalled, "stalled core"), (is_slow, "slow disk")];
        let sign = signs.into_iter().find_map(|(is_seen, why)| is_seen.then_some(why));
        if let Some(why) = fault.map(|fault| fault.name).or(sign) {
            self.unfit = Some((now.plus_millis(UNFIT_MS), why));
        }
        self.unfit.take_if(|(until, _)| now >= *until).is_some() || has_improved
    }

    /// Takes the delay of a tick, and returns whether the core keeps stalling. One stall is never enough. Two of
    /// [`SLOW_MS`] in a row are, and so are shorter ones that keep taking more than a quarter of the time.
    fn note_delay(&mut self, delay_ms: u64) -> bool {
        const FORGIVEN_MS: u64 = TICK_MS / 3;
        const LIMIT_MS: u64 = 2 * SLOW_MS - FORGIVEN_MS;

        let stall_ms = if delay_ms < TICK_MS { 0 } else { delay_ms.min(SLOW_MS) };
        self.stalled_ms = LIMIT_MS.min(self.stalled_ms.saturating_sub(FORGIVEN_MS) + stall_ms);
        self.stalled_ms == LIMIT_MS
    }

    /// The voters that have reported a handicap below `limit`, in their order of succession.
    fn voters_below(group: &Group, limit: Handicap) -> impl Iterator<Item = (Handicap, ReplicaId)> {
        let voters =
            (limit > Handicap::NONE).then(|| group.configuration.succession(group.id)).into_iter().flatten();
        voters.filter_map(move |voter| {
            Some((group.condition_of(voter)?.handicap.filter(|it| *it < limit)?, voter))
        })
    }

    /// Whether another voter with a working disk is likely to lead the group soon.
    pub fn has_relief(group: &Group, env: &Env) -> bool {
        let mut others = group.configuration.others(group.node.replica());
        let has_disk = |it: Condition| it.handicap.map_or(!it.declines, |handicap| handicap < Handicap::DISK);
        // A link that has just broken is usually restored at once.
        let is_present = |voter: ReplicaId| {
            !env.peers.unreachable.contains(&voter.node()) || group.has_heard(voter, env.now.mono)
        };
        others.any(|voter| is_present(voter) && group.condition_of(voter).is_none_or(has_disk))
    }

    /// The voter that can take over and has the lowest handicap, if that is below this core's.
    /// A leader with a faulty disk prefers one that has caught up, because it may be unable to send a snapshot.
    fn fitter_voter(&self, group: &Group, env: &Env) -> Option<(Handicap, ReplicaId)> {
        let is_stuck = |voter| self.handicap == Handicap::DISK && !group.has_caught_up(voter);
        Self::voters_below(group, self.handicap)
            .filter(|&(_, voter)| group.has_heard(voter, env.now.mono) && group.has_rows(voter))
            .min_by_key(|&(handicap, voter)| (is_stuck(voter), handicap, !group.may_succeed(voter)))
    }

    fn is_worse(&self, group: &Group, voter: ReplicaId) -> bool {
        group.condition_of(voter).is_some_and(|condition| condition.handicap > Some(self.handicap))
    }

    /// The voters to whom a group that leads here belongs rather than to this one, the best first.
    fn betters(group: &Group, env: &Env) -> impl Iterator<Item = ReplicaId> {
        let before =
            group.configuration.succession(group.id).take_while(|voter| *voter != group.node.replica());
        before.filter(|voter| env.options.spreads_leaderships || group.configuration.pinned() == Some(*voter))
    }

    /// Whether a group that leads here shall go on to do so.
    pub(super) fn shall_lead(&self, group: &Group, env: &Env) -> bool {
        let declines = |voter| group.condition_of(voter).is_some_and(|condition| condition.declines);
        self.withdraws(env).is_none()
            && self.fitter_voter(group, env).is_none()
            && Self::betters(group, env).all(|voter| declines(voter) || self.is_worse(group, voter))
    }

    /// To whom a group is handed over now, if to anybody.
    fn heir_of(&self, group: &Group, env: &Env, used: &mut Used) -> Option<ReplicaId> {
        let fitter = self.fitter_voter(group, env);
        used.outranked_ticks = if fitter.is_some() { used.outranked_ticks + 1 } else { 0 };
        if let Some((_, heir)) = fitter
            && (self.handicap == Handicap::DISK || used.outranked_ticks >= OUTRANKED_TICKS)
            && group.has_caught_up(heir)
        {
            used.outranked_ticks = 0;
            return Some(heir);
        }
        let may_succeed = |voter: &ReplicaId| group.may_succeed(*voter) && !self.is_worse(group, *voter);
        let now = env.now.mono;
        let is_used = group.id < FIRST_DATA_GROUP || used.lately > 0 || group.has_proposed();
        if self.withdraws(env).is_some() || (self.unfit.is_some() && is_used) {
            let others =
                || group.configuration.succession(group.id).filter(|voter| *voter != group.node.replica());
            // Anybody is better than who is gone.
            let anybody = || {
                others()
                    .filter(|voter| group.has_rows(*voter))
                    .chain(others())
                    .find(|voter| self.retires && group.node.keeps_up(*voter))
            };
            return others().find(may_succeed).or_else(anybody);
        }
        let has_led_long = group.ready_before(Mono(now.0.saturating_sub(HAND_OVER_AFTER_MS * 1_000_000)));
        let is_due = has_led_long && now >= self.next_transfer && group.configuration.is_settled();
        // A command that runs in steps would begin again. Only an operator's choice does not wait for it.
        let may_interrupt = |voter| !group.has_spills() || group.configuration.pinned() == Some(voter);
        Self::betters(group, env).find(|voter| is_due && may_succeed(voter) && may_interrupt(*voter))
    }

    /// Whether this replica should take or give up the leadership.
    pub fn is_misled(&self, group: &Group, env: &Env) -> bool {
        let mut before_leader =
            group.configuration.succession(group.id).take_while(|voter| Some(*voter) != group.node.leader());
        let is_heir = self.declines(env).is_none()
            && group.outside.is_none()
            && before_leader.any(|voter| voter == group.node.replica());
        is_heir || (group.node.is_leader() && !self.shall_lead(group, env))
    }

    /// Hands a leadership over if another voter shall have it. Returns whether a transfer has begun.
    pub fn transfer(&self, group: &mut Group, env: &mut Env, used: &mut Used, out: &mut dyn Replies) -> bool {
        if !group.node.takes_proposals() {
            return false;
        }
        if group.lease.was_transferred() {
            group.node.lead_anew();
            group.notice_leadership(out);
            env.mark(group);
            return false;
        }
        self.heir_of(group, env, used).is_some_and(|heir| env.hand_over_to(group, heir))
    }

    /// Delays the transfers that are not urgent.
    pub fn pause_transfers(&mut self, now: Mono) {
        self.next_transfer = now.plus_millis(HAND_OVER_PAUSE_MS);
    }

    pub fn is_window_over(&self, now: Mono) -> bool {
        now >= self.window.plus_millis(LOAD_WINDOW_MS)
    }

    /// Takes the requests that each group has had in a window. If the load has been uneven for long, returns the
    /// index of a group and the voter that should lead it.
    pub fn end_window(&mut self, requests: &[(u64, &Group)], env: &Env) -> Option<(usize, ReplicaId)> {
        let millis = env.now.mono.nanos_since(self.window) / 1_000_000;
        let loads = requests
            .iter()
            .map(|&(count, group)| (u32::try_from(count * 1_000 / millis).unwrap_or(u32::MAX), group));
        let own = loads.clone().fold(0, |sum: u32, (load, _)| sum.saturating_add(load));
        let moves = loads.filter_map(|(load, group)| Some((load, group.at, Self::relief(group, load, own)?)));
        let best = moves.max().filter(|_| env.options.spreads_leaderships);
        (self.window, self.load) = (env.now.mono, own);
        self.uneven = if best.is_some() { self.uneven + 1 } else { 0 };
        let (_, at, heir) = best.filter(|_| self.uneven >= UNEVEN_WINDOWS)?;
        self.uneven = 0;
        Some((at, heir))
    }

    /// Who should take a group with this `load` from a core that has `own`. Nobody while a voter is away or declines: that passes.
    fn relief(group: &Group, load: u32, own: u32) -> Option<ReplicaId> {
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
