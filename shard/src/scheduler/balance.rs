//! Balance between nodes, and between the cores of a node.
//!
//! Every move lowers one sum: that of the squares of each node's bytes and load, both relative to
//! their means and divided by the node's capacity. The sum is lowest when bytes are proportional to
//! disk space, and load to cores. So no sequence of moves returns to an earlier state, and the balance
//! of bytes cannot undo the balance of load (S9). Two separate goals would pass the same replica back
//! and forth.

use std::collections::{BTreeSet, BinaryHeap};

use pinion_state::catalog::settings::Kind;

use super::planner::{BYTES, Burden, LOAD, Planner, Weight};
use super::view::Action;

/// A difference of less than this part of a fair share is left alone.
const TOLERANCE: f64 = 0.15;
/// The difference must be this many times what moves. The move back then fails by a wide margin.
const MARGIN: f64 = 1.5;
/// A node is compared with this many of the lightest nodes, and with as many in its own zone.
const CANDIDATES: usize = 4;

/// The smallest difference in level for which a receiver at this level gets a replica.
///
/// Most nodes exceed their shares if one node is too large to get its own. The noise in their levels then
/// grows with the levels, and so must the tolerance.
fn tolerance(level: f64) -> f64 {
    TOLERANCE * level.max(1.0)
}

/// How much the sum of squares falls if `moved` goes from `from` to `to`. `None` if it is not worth it.
fn gain(moved: Weight, from: Burden, to: Burden, mean: [f64; 2]) -> Option<f64> {
    let (mut relief, mut cost, mut noise) = (0.0, 0.0, 0.0);
    for part in [BYTES, LOAD] {
        let amount = moved[part] as f64 / mean[part];
        relief += amount * (from.level(part, mean) - to.level(part, mean));
        cost += amount * amount * from.capacity[part].recip().midpoint(to.capacity[part].recip());
        noise += (amount * tolerance(to.level(part, mean))).powi(2);
    }
    (relief > MARGIN * cost && relief > noise.sqrt()).then_some(relief - cost)
}

/// The nodes that can receive a replica now, the lightest first: all, and by zone.
#[derive(Default)]
struct Receivers(BTreeSet<(Option<usize>, u64, usize)>);

impl Receivers {
    fn set(&mut self, planner: &Planner<'_>, part: usize, node: usize, is_listed: bool) {
        for zone in [None, Some(planner.accounts[node].zone)] {
            let entry = (zone, planner.level(node, part).to_bits(), node);
            if is_listed && planner.has_room(node, 0) && !planner.is_saturated(node) {
                self.0.insert(entry);
            } else {
                self.0.remove(&entry);
            }
        }
    }

    fn lightest(&self, zone: Option<usize>) -> impl Iterator<Item = usize> {
        self.0.range((zone, 0, 0)..=(zone, u64::MAX, usize::MAX)).take(CANDIDATES).map(|entry| entry.2)
    }
}

impl Planner<'_> {
    /// A range whose leader has just moved stays as it is, so the leader balance is not undone (S8).
    fn may_balance(&self, index: usize) -> bool {
        self.is_at_rest(index) && self.has_cooled(self.cluster.ranges[index].led_ms)
    }

    fn is_comparable(&self, node: usize) -> bool {
        self.stays(node) && !self.accounts[node].is_unmeasured
    }

    /// Moves replicas from the nodes that have most of one `part` of the weight for their capacity.
    pub(super) fn balance_nodes(&mut self, kind: Kind, part: usize) {
        let (mut receivers, mut givers) = (Receivers::default(), BinaryHeap::new());
        for node in (0..self.accounts.len()).filter(|node| self.is_comparable(*node)) {
            receivers.set(self, part, node, true);
            givers.push((self.level(node, part).to_bits(), node));
        }
        while let Some((_, from)) = givers.pop().filter(|_| self.may_start(kind)) {
            let found = (receivers.lightest(None).chain(receivers.lightest(Some(self.accounts[from].zone))))
                .filter(|to| {
                    self.level(from, part) - self.level(*to, part) > tolerance(self.level(*to, part))
                })
                .find_map(|to| Some((self.best_move(part, from, to)?, to)));
            let Some((range, to)) = found else { continue };
            let why = self.comparison(part, [from, to]);
            [from, to].into_iter().for_each(|node| receivers.set(self, part, node, false));
            self.replace(kind, range, Some(from), Some(to), &why);
            [from, to].into_iter().for_each(|node| receivers.set(self, part, node, true));
            givers.push((self.level(from, part).to_bits(), from));
        }
    }

    /// The figures by which two nodes differ, for operators.
    fn comparison(&self, part: usize, nodes: [usize; 2]) -> String {
        let [one, other] = nodes.map(|node| self.accounts[node].burden);
        let (unit, resource) =
            if part == BYTES { ("bytes", "disk space") } else { ("requests per second", "cores") };
        format!(
            "they count {} and {} {unit}, and have {:.2} and {:.2} times the average {resource}",
            one.weight[part], other.weight[part], one.capacity[part], other.capacity[part]
        )
    }

    /// The range whose move between two nodes gains most.
    fn best_move(&self, part: usize, from: usize, to: usize) -> Option<usize> {
        let (giver, receiver) = (&self.accounts[from], &self.accounts[to]);
        let mut best = None;
        for &index in giver.ranges.iter().filter(|index| !self.is_busy[**index]) {
            let range = &self.cluster.ranges[index];
            let weight = self.weight(range);
            let Some(gain) = gain(weight, giver.burden, receiver.burden, self.mean) else { continue };
            if best.is_none_or(|(most, _)| gain > most)
                && weight[part] > 0
                && !range.is_pinned
                && range.pinned_leader != Some(from)
                && !range.has(to)
                && self.crowd(range, Some(from), to) <= self.crowd(range, Some(from), from)
                && self.has_room(to, range.bytes)
                && self.may_balance(index)
            {
                best = Some((gain, index));
            }
        }
        best.map(|(_, index)| index)
    }

    /// Moves one range per node from a busy core to the idlest.
    pub(super) fn balance_cores(&mut self) {
        for node in 0..self.accounts.len() {
            let account = &self.accounts[node];
            // The cores of a node in a job are about to have other loads.
            let is_steady = account.incoming == 0 && !account.ranges.iter().any(|index| self.is_busy[*index]);
            if is_steady
                && self.is_comparable(node)
                && self.may_start(Kind::CoreBalance)
                && let Some((action, reason)) = self.best_core_move(node)
            {
                self.decide(Kind::CoreBalance, action, reason);
            }
        }
    }

    fn best_core_move(&self, node: usize) -> Option<(Action, String)> {
        let mut loads = vec![0; usize::from(self.cluster.nodes[node].cores)];
        let mut homes = Vec::new();
        for &index in &self.accounts[node].ranges {
            let range = &self.cluster.ranges[index];
            let load = self.weight(range)[LOAD];
            if load > 0 {
                let core = usize::from(range.voters.iter().find(|voter| voter.node == node)?.core?);
                *loads.get_mut(core)? += load;
                homes.push((index, core, load));
            }
        }
        let (least, to) = loads.iter().copied().zip(0..).min()?;
        // A hand-over pauses the range, so it must relieve a core that is busy.
        let mean =
            [1.0, (loads.iter().sum::<u64>() / loads.len() as u64).max(self.settings.split_load) as f64];
        let gains = homes.into_iter().filter_map(|(index, core, load)| {
            let gain = gain([0, load], Burden::average([0, loads[core]]), Burden::average([0, least]), mean)?;
            // The new group would not inherit the choice of a leader.
            let is_free = self.cluster.ranges[index].pinned_leader.is_none();
            (is_free && self.may_balance(index) && self.can_hand_over(index)).then_some((gain, index, core))
        });
        let (_, range, from) = gains.max_by(|one, other| one.0.total_cmp(&other.0))?;
        let reason = format!(
            "group {} moves from core {from} to core {to} of {}: they count {} and {least} requests per second",
            self.cluster.ranges[range].group,
            self.name(node),
            loads[from]
        );
        Some((Action::MoveToCore { range, node, core: to }, reason))
    }
}
