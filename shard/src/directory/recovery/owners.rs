//! Gives every slot one owner, from groups that each stand at another point of their history.
//!
//! The tables of each group claim its slots, and each checkpoint claims those of its source. A slot
//! passes only to a higher epoch, so the claim with the highest epoch has its newest rows. The catalog
//! decides nothing but which group gets a slot that has no claim.
//!
//! | invariant | reason |
//! |---|---|
//! | a group keeps its first run of slots, and every other run gets a new group | a range is contiguous |
//! | a group that changes gets an epoch above all that the node knows | a rerun finds the same winners |
//! | a directory whose groups agree with its catalog stays as it is | feature level 0 has no catalog |
//! | a group that wins nothing stays in the catalog | it may hold decisions, so the server retires it |

use std::collections::BTreeMap;
use std::ops::Range;

use pinion_io::collect::CollectTree as _;
use pinion_state::catalog::{Catalog, Checkpoint, GroupRecord};
use pinion_state::transaction::RecordState;
use pinion_state::{Layout, SLOT_COUNT, State};
use pinion_wal::GroupId;

/// All that a node knows about ranges.
pub(super) struct Inventory {
    /// It may be older or newer than any group.
    pub catalog: Catalog,
    /// The live data groups.
    pub states: BTreeMap<GroupId, State>,
    /// The usable checkpoints, with the state of their source.
    pub checkpoints: BTreeMap<Checkpoint, State>,
    /// Slots that have reached this epoch on other nodes.
    pub missed: Vec<(Range<u16>, u64)>,
}

/// Where the rows of a slot come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Tables(GroupId),
    Checkpoint(Checkpoint),
    /// The node has none. The catalog names this owner.
    Nothing(GroupId),
}

/// The ranges after a recovery.
pub(super) struct Assignment {
    /// It has no running job.
    pub catalog: Catalog,
    /// For each group that owns slots.
    pub sources: BTreeMap<GroupId, Source>,
    /// The slots that become empty.
    pub lost: Vec<Range<u16>>,
    /// The slots whose rows are from before a hand-over that the node knows of.
    pub outdated: Vec<Range<u16>>,
}

/// The epoch of a claim, whether it has reached the fence that ends that epoch, whether it is in place, and
/// whether it was not adopted. A source keeps slots in the epoch of an `Adopt` only if that never committed.
type Rank = (u64, bool, bool, bool);

/// The runs of consecutive slots with equal values.
fn runs<T: Copy + PartialEq>(value_of: impl Fn(usize) -> T) -> Vec<(Range<u16>, T)> {
    let mut runs: Vec<(Range<u16>, T)> = Vec::new();
    for slot in 0..SLOT_COUNT {
        match (runs.last_mut(), value_of(slot.into())) {
            (Some((slots, last)), value) if *last == value => slots.end += 1,
            (_, value) => runs.push((slot..slot + 1, value)),
        }
    }
    runs
}

fn slots_where(holds: impl Fn(usize) -> bool) -> Vec<Range<u16>> {
    runs(holds).into_iter().filter(|(_, holds)| *holds).map(|(slots, _)| slots).collect()
}

impl Inventory {
    /// The best claim to each slot. A checkpoint supplies no rows to a group in `emptied`.
    fn winners(&self, emptied: &[GroupId]) -> Vec<(Rank, Source)> {
        let mut best = vec![(Rank::default(), Source::Nothing(GroupId(0))); SLOT_COUNT.into()];
        for (group, record) in self.catalog.ranges() {
            record.slots.clone().for_each(|slot| best[usize::from(slot)].1 = Source::Nothing(group));
        }
        let mut claim = |slot: u16, state: &State, source| {
            let (epoch, is_in_place) = (state.epoch(), matches!(source, Source::Tables(_)));
            let rank =
                (epoch, state.tenure.fence.is_some(), is_in_place, state.tenure.decision != (epoch, true));
            if best[usize::from(slot)].0 < rank {
                best[usize::from(slot)] = (rank, source);
            }
        };
        for (group, state) in &self.states {
            state.slots().for_each(|slot| claim(slot, state, Source::Tables(*group)));
        }
        for (checkpoint, state) in &self.checkpoints {
            let moves = |slot| state.tenure.fence.as_ref().is_some_and(|fence| fence.slots.contains(&slot));
            let heir = |slot| GroupId(if moves(slot) { checkpoint.target } else { checkpoint.source });
            let wanted = state.slots().filter(|slot| !emptied.contains(&heir(*slot)));
            wanted.for_each(|slot| claim(slot, state, Source::Checkpoint(*checkpoint)));
        }
        best
    }

    /// The first id of a job and of a group that nothing on the node names.
    fn unused_ids(&self, layout: &Layout) -> (u64, u32) {
        let (mut jobs, mut groups) = (Vec::<u64>::new(), Vec::<u32>::new());
        groups.extend(layout.homes.iter().flat_map(|homes| &homes.groups).map(|home| home.group));
        jobs.extend(self.missed.iter().map(|(_, epoch)| *epoch));
        for state in self.states.values().chain(self.checkpoints.values()) {
            jobs.extend([state.epoch(), state.tenure.decision.0]);
            jobs.extend(state.tenure.fence.as_ref().map(|fence| fence.job));
            groups.extend(state.tenure.fence.as_ref().map(|fence| fence.target));
            // A transaction waits for a group that is yet to come, but not for a retired one.
            groups.extend(state.transactions.staged.values().flatten().map(|group| group.0));
            for record_state in state.transactions.open.values() {
                match record_state {
                    RecordState::Prepared { primary, .. } => groups.push(primary.0),
                    RecordState::Round(round) => groups.extend(round.groups.iter().map(|it| it.0)),
                    RecordState::Committed { secondaries, .. } => {
                        groups.extend(secondaries.iter().map(|it| it.0))
                    }
                }
            }
        }
        (
            jobs.into_iter().map(|job| job + 1).fold(self.catalog.next_job, u64::max),
            groups.into_iter().map(|group| group + 1).fold(self.catalog.next_group, u32::max),
        )
    }

    fn outdated(&self, best: &[(Rank, Source)]) -> Vec<Range<u16>> {
        let mut newest = vec![0; SLOT_COUNT.into()];
        let listed = self.catalog.groups.values().map(|record| (record.slots.clone(), record.epoch));
        for (slots, epoch) in listed.chain(self.missed.iter().cloned()) {
            slots.map(usize::from).for_each(|slot| newest[slot] = epoch.max(newest[slot]));
        }
        slots_where(|slot| match best[slot] {
            ((epoch, ..), Source::Tables(_)) => epoch < newest[slot],
            (_, source) => matches!(source, Source::Checkpoint(_)),
        })
    }

    /// Decides which group owns each slot, and where its rows come from.
    pub fn assign(&self, layout: &Layout, emptied: &[GroupId]) -> Assignment {
        let (best, (new_epoch, mut next_group)) = (self.winners(emptied), self.unused_ids(layout));
        let mut runs = runs(|slot| best[slot].1);
        // A group takes empty slots only if it keeps none of its own.
        runs.sort_by_key(|(_, source)| matches!(source, Source::Nothing(_)));
        let mut ranges: BTreeMap<_, _> = self.states.keys().map(|group| (*group, 0..0)).collect_tree();
        let mut sources = BTreeMap::new();
        for (slots, source) in runs {
            let group = match source {
                Source::Tables(group) | Source::Nothing(group)
                    if ranges.get(&group).is_some_and(|taken| *taken == (0..0)) =>
                {
                    group
                }
                _ => {
                    next_group += 1;
                    GroupId(next_group - 1)
                }
            };
            ranges.insert(group, slots);
            sources.insert(group, source);
        }
        let record = |(group, slots): (GroupId, Range<u16>)| {
            let listed = self.catalog.groups.get(&group.0);
            // A group that has never owned slots takes them from the catalog when it starts.
            let kept = match self.states.get(&group).filter(|state| state.is_founded()) {
                Some(state) => {
                    (state.slots() == slots && state.tenure.fence.is_none()).then(|| state.epoch())
                }
                None => listed.filter(|listed| listed.slots == slots).map(|listed| listed.epoch),
            };
            let epoch = kept.unwrap_or(new_epoch);
            (group.0, GroupRecord { slots, epoch, ..listed.cloned().unwrap_or_default() })
        };
        let groups: BTreeMap<_, _> = ranges.into_iter().map(record).collect_tree();
        let next_job = new_epoch + u64::from(groups.values().any(|record| record.epoch == new_epoch));
        let mut catalog = Catalog { groups, next_group, next_job, ..self.catalog.clone() };
        catalog.jobs.retain(|_, job| !job.is_running());
        let followed = layout.homes.as_ref().map_or(0, |homes| homes.catalog_version);
        if catalog != self.catalog || catalog.version < followed {
            catalog.version = catalog.version.max(followed) + 1;
        }
        assert!(catalog.is_whole(), "a slot has no owner, or two");
        let lost = slots_where(|slot| matches!(best[slot].1, Source::Nothing(_)));
        Assignment { catalog, sources, lost, outdated: self.outdated(&best) }
    }
}

#[cfg(test)]
mod tests {
    use pinion_state::RangeId;

    use super::*;

    /// The survivor has logged an `Adopt` that no quorum got, and then the source's return to service.
    #[test]
    fn a_source_that_has_resumed_wins_against_an_unconfirmed_adoption() {
        let state = |slots, decision| {
            let mut state = State::default();
            state.own_only(RangeId(0), 7, &slots);
            state.tenure.decision = decision;
            state
        };
        let states =
            [(GroupId(16), state(0..200, (7, true))), (GroupId(17), state(100..200, (0, false)))].into();
        let inventory = Inventory {
            catalog: Catalog::default(),
            states,
            checkpoints: BTreeMap::new(),
            missed: Vec::new(),
        };
        let winners = inventory.winners(&[]);
        assert_eq!([winners[99].1, winners[100].1], [16, 17].map(|group| Source::Tables(GroupId(group))));
    }
}
