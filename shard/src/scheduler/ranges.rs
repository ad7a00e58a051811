//! Splits and merges.

use std::cmp::Reverse;

use pinion_state::catalog::settings::Kind;

use super::planner::Planner;
use super::view::{Action, Range};

/// A range with less than this part of an average core's load is not split by load: the ranges are
/// already small enough to even out the cores.
const CORE_LOAD_PART: u64 = 3;

/// The cut before the median slot, or after it if it is the first. A dominant slot is the median
/// twice, and is then a range that cannot be cut (S8).
fn cut(range: &Range, median: u32) -> Option<u32> {
    let at = median.max(range.bounds.start + 1);
    (range.bounds.contains(&median) && at < range.bounds.end).then_some(at)
}

impl Planner<'_> {
    pub(super) fn split_large_ranges(&mut self) {
        let limit = self.settings.split_bytes;
        self.split(Kind::SizeSplit, limit, "bytes", |range| (range.bytes, range.size_median));
    }

    pub(super) fn split_hot_ranges(&mut self) {
        let total: u64 = self.cluster.ranges.iter().map(|range| range.reads + range.writes).sum();
        let limit = self.settings.split_load.max(total / (CORE_LOAD_PART * self.cores().max(1)));
        self.split(Kind::LoadSplit, limit, "requests per second", |range| {
            (if range.is_measured { range.sustained_load } else { 0 }, range.load_median)
        });
    }

    /// Splits the ranges whose measure exceeds the limit, the largest first.
    fn split(&mut self, kind: Kind, limit: u64, unit: &str, measure: impl Fn(&Range) -> (u64, Option<u32>)) {
        let ranges = &self.cluster.ranges;
        let mut excessive: Vec<_> = (0..ranges.len()).filter(|at| measure(&ranges[*at]).0 > limit).collect();
        excessive.sort_by_key(|index| Reverse(measure(&ranges[*index]).0));
        for index in excessive {
            let (range, (amount, median)) = (&ranges[index], measure(&ranges[index]));
            let Some(at) = median.and_then(|median| cut(range, median)) else { continue };
            if self.may_start(kind) && self.can_hand_over(index) {
                let group = range.group;
                let reason = format!("group {group} splits at slot {at}: {amount} {unit} exceed {limit}");
                self.decide(kind, Action::Split { range: index, at }, reason);
            }
        }
    }

    /// The cores of the nodes that stay.
    fn cores(&self) -> u64 {
        let staying = (0..self.accounts.len()).filter(|node| self.stays(*node));
        staying.map(|node| u64::from(self.cluster.nodes[node].cores)).sum()
    }

    pub(super) fn merge_cold_ranges(&mut self) {
        let (cluster, ranges) = (self.cluster, &self.cluster.ranges);
        let least = self.settings.ranges_min.unwrap_or(cluster.ranges_chosen.max(self.cores() as usize));
        let merging = cluster.jobs.iter().filter(|job| job.absorber.is_some()).count();
        let mut spare = ranges.len().saturating_sub(least + merging);
        let is_cold = |range: &Range| {
            let is_cold_now = range.reads + range.writes < self.settings.cold_load();
            range.is_measured && is_cold_now && self.has_cooled(range.warm_ms)
        };
        let fits = |upper: &usize| {
            let (lower, upper) = (&ranges[upper - 1], &ranges[*upper]);
            lower.bytes + upper.bytes < self.settings.merge_bytes() && is_cold(lower) && is_cold(upper)
        };
        let mut boundaries: Vec<_> = (1..ranges.len()).filter(|upper| spare > 0 && fits(upper)).collect();
        // The narrowest first, so that the remaining ranges get similar shares of new keys.
        boundaries.sort_by_key(|upper| ranges[*upper].bounds.end - ranges[upper - 1].bounds.start);
        for upper in boundaries {
            if spare == 0 || !self.may_start(Kind::Merge) {
                break;
            }
            let mut pair = [upper, upper - 1];
            pair.sort_by_key(|index| (ranges[*index].pinned_leader.is_some(), ranges[*index].bytes));
            let [source, absorber] = pair;
            if self.can_merge(source, absorber) {
                let (small, large) = (&ranges[source], &ranges[absorber]);
                let reason = format!(
                    "group {} merges into group {}: both are cold, and have {} bytes together",
                    small.group,
                    large.group,
                    small.bytes + large.bytes
                );
                self.decide(Kind::Merge, Action::Merge { source, absorber }, reason);
                spare -= 1;
            }
        }
    }

    fn can_merge(&self, source: usize, absorber: usize) -> bool {
        let (small, large) = (&self.cluster.ranges[source], &self.cluster.ranges[absorber]);
        let mut new = large.nodes().filter(|node| !small.has(*node));
        let is_together = new.clone().next().is_none() && small.voters.len() == large.voters.len();
        let keeps_pins = small.is_pinned == large.is_pinned
            && (is_together || !small.is_pinned)
            && small.pinned_leader.is_none_or(|node| large.pinned_leader == Some(node));
        keeps_pins
            && self.can_hand_over(source)
            && self.can_hand_over(absorber)
            && new.all(|node| self.has_room(node, small.bytes) && !self.is_saturated(node))
    }
}
