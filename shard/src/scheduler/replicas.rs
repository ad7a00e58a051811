//! The moves that keep data safe: repair, zones and decommissioning.

use pinion_state::catalog::settings::Kind;

use super::planner::Planner;
use super::view::{Range, Running};

/// The outcome of the search for a node that can take a replica.
enum Target {
    Found(usize),
    /// The best nodes receive other replicas now.
    Later,
    Lacking,
}

impl Planner<'_> {
    /// Whether a range can commit a change of its voters.
    fn can_move(&self, index: usize) -> bool {
        let range = &self.cluster.ranges[index];
        let live = range.nodes().filter(|node| self.is_live(*node)).count();
        !self.is_busy[index] && range.is_reported && live > range.voters.len() / 2
    }

    /// The fewest voters that a new one must share its zone with.
    fn least_crowd(&self, range: &Range, from: Option<usize>) -> usize {
        let zones = self.zones.iter().take(range.voters.len() + 1);
        zones.map(|zone| self.crowd_in(range, from, *zone)).min().unwrap_or(0)
    }

    /// The lightest node with disk space, in the zone with the fewest other voters. The nodes in
    /// `failed` come last.
    fn target(&self, range: &Range, from: Option<usize>, failed: &[usize]) -> Target {
        let ideal = (0, self.least_crowd(range, from), false);
        let mut best = None;
        for &(_, node) in &self.targets {
            if range.has(node) || !self.has_room(node, range.bytes) {
                continue;
            }
            let failures = failed.iter().filter(|other| **other == node).count();
            let rank = (failures, self.crowd(range, from, node), self.is_saturated(node));
            if best.is_none_or(|(best, _)| rank < best) {
                best = Some((rank, node));
            }
            if rank == ideal {
                break;
            }
        }
        match best {
            Some(((.., false), node)) => Target::Found(node),
            Some(_) => Target::Later,
            None => Target::Lacking,
        }
    }

    /// An operator's placement keeps its number of voters.
    fn voters_wanted(&self, range: &Range) -> usize {
        if range.is_pinned {
            range.voters.len() + range.voters_removed
        } else {
            self.cluster.replication_factor
        }
    }

    /// Takes a replica off a node that cannot keep it.
    fn evacuate(&mut self, kind: Kind, index: usize, from: usize, state: &str) {
        let range = &self.cluster.ranges[index];
        let why = format!("{} is {state}", self.name(from));
        if !self.may_start(kind) {
            if self.settings.jobs[kind as usize] == 0 {
                self.report_obstacle(format!("{why}, but {} is 0: raise it", kind.setting().name));
            }
        } else if range.voters.len() > self.voters_wanted(range) {
            self.replace(kind, index, Some(from), None, &why);
        } else {
            match self.target(range, Some(from), &range.failed) {
                Target::Found(to) => self.replace(kind, index, Some(from), Some(to), &why),
                Target::Later => {}
                Target::Lacking => self.report_obstacle(format!(
                    "{why}, and no other node can take its replicas: add a node or free disk space"
                )),
            }
        }
    }

    pub(super) fn repair(&mut self) {
        let ranges = &self.cluster.ranges;
        for node in 0..self.accounts.len() {
            if !self.is_dead(node) {
                continue;
            }
            for index in self.accounts[node].ranges.clone() {
                if self.can_move(index) {
                    self.evacuate(Kind::Repair, index, node, "dead");
                } else {
                    self.report_immovable(index);
                }
            }
        }
        for (index, range) in ranges.iter().enumerate() {
            let (has, wanted) = (range.voters.len(), self.voters_wanted(range));
            if (has == wanted && range.is_settled) || !self.may_start(Kind::Repair) || !self.can_move(index) {
                continue;
            }
            if !range.is_settled {
                let is_hopeless =
                    |node: &&usize| self.is_dead(**node) || (!range.is_pinned && range.failed.contains(node));
                if let Some(&node) = range.joining.iter().find(is_hopeless) {
                    let state = if self.is_dead(node) { "is dead" } else { "has failed to receive it" };
                    let why = format!("it waits for {}, which {state}", self.name(node));
                    // The node may have joined since the report, so a job with too few voters could remove one.
                    // A pin would also keep that lower number. Without a target, a later repair adds the voter again.
                    match (has < wanted).then(|| self.target(range, None, &range.failed)) {
                        Some(Target::Found(to)) => self.replace(Kind::Repair, index, None, Some(to), &why),
                        Some(Target::Later) => {}
                        _ if range.is_pinned && has != wanted => {}
                        _ => self.replace(Kind::Repair, index, None, None, &why),
                    }
                }
                continue;
            }
            let why = format!("it has {has} voters, and the replication factor is {wanted}");
            if has > wanted {
                let from = self.most_dispensable(range, range.nodes());
                self.replace(Kind::Repair, index, from, None, &why);
            } else if let Target::Found(to) = self.target(range, None, &range.failed) {
                self.replace(Kind::Repair, index, None, Some(to), &why);
            }
        }
    }

    /// Says why a range cannot lose a replica, if an operator can help.
    fn report_immovable(&mut self, index: usize) {
        let (range, jobs) = (&self.cluster.ranges[index], &self.cluster.jobs);
        let (group, live) = (range.group, range.nodes().filter(|node| self.is_live(*node)).count());
        let is_manual = |job: &&Running| job.kind.is_none() && job.can_abandon;
        if live <= range.voters.len() / 2 {
            self.report_obstacle(format!("group {group} has no live majority: bring one of its nodes back"));
        } else if self.is_busy[index]
            && let Some(job) =
                jobs.iter().filter(is_manual).find(|job| job.source == index || job.absorber == Some(index))
        {
            let id = job.id;
            self.report_obstacle(format!(
                "the replicas of group {group} move only after job {id}: wait for it, or end it with `pinionctl job abandon {id}`"
            ));
        }
    }

    pub(super) fn spread_over_zones(&mut self) {
        for (index, range) in self.cluster.ranges.iter().enumerate() {
            let is_crowded = |node: &usize| {
                let crowd = self.crowd(range, Some(*node), *node);
                crowd > 0 && crowd > self.least_crowd(range, Some(*node))
            };
            let movable = range.nodes().filter(|node| range.pinned_leader != Some(*node));
            let Some(from) = self.most_dispensable(range, movable.filter(is_crowded)) else { continue };
            if range.is_pinned || !self.may_start(Kind::Zone) || !self.is_at_rest(index) {
                continue;
            }
            let crowd = self.crowd(range, Some(from), from);
            if let Target::Found(to) = self.target(range, Some(from), &[])
                && self.crowd(range, Some(from), to) < crowd
            {
                let why =
                    format!("{} of its voters are in zone {}", crowd + 1, self.cluster.nodes[from].zone);
                self.replace(Kind::Zone, index, Some(from), Some(to), &why);
            }
        }
    }

    pub(super) fn empty_leaving_nodes(&mut self) {
        for node in (0..self.accounts.len()).filter(|node| self.cluster.nodes[*node].is_leaving) {
            for index in self.accounts[node].ranges.clone() {
                if self.can_move(index) {
                    self.evacuate(Kind::Decommission, index, node, "being decommissioned");
                } else {
                    self.report_immovable(index);
                }
            }
        }
    }
}
