//! The graph of all that can be committed: the catalog and the logs of the groups.
//!
//! The product's types are too large to copy for each state of the replicas. So their transitions are
//! computed once, and each edge has a guard that the replicas must satisfy.

use std::collections::BTreeMap;
use std::sync::Arc;

use pinion_state::catalog::{Catalog, FIRST_EPOCH, GroupRecord, Job, Progress, Request};
use pinion_state::{Configuration, FIRST_DATA_GROUP, SLOT_COUNT};

use super::leader::{Leader, nodes_in};
use super::log::{Entry, Log, members};
use super::{Bounds, Bug, FLUSH_POINT, GROUPS, SLOT};
use crate::set::Set;

const FIRST_JOB: u64 = FIRST_EPOCH + 1;

#[derive(Clone)]
pub struct Committed {
    pub catalog: Arc<Catalog>,
    /// Each running job of each version of the catalog. A leader may act on any of them.
    views: Vec<Arc<(u64, Job)>>,
    /// `None` before a group is created, and after it is retired.
    pub logs: [Option<Arc<Log>>; GROUPS],
    pub is_write_acknowledged: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Request(Request),
    Report(Progress),
    Append(Entry, Guard),
    Configure(Box<Configuration>, Guard),
}

/// What a leader checks about its replicas before it proposes an entry.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Guard {
    None,
    /// `steer`: a majority of these voters is well or new.
    MajorityAnswers(Set),
    /// `has_caught_up` for these learners, and `may_rely_on` for these voters.
    Copies {
        caught_up: Set,
        voters: Set,
    },
    /// `is_staged`.
    Staged {
        job: usize,
    },
}

pub struct Edge {
    /// The group whose leader acts, unless the change is a request.
    pub group: usize,
    pub change: Change,
    /// Whether it needs an old catalog, or an entry that is not applied yet.
    pub is_stale: bool,
    pub to: usize,
}

pub const fn index_of(group: u32) -> usize {
    (group - FIRST_DATA_GROUP.0) as usize
}

pub const fn id_of(group: usize) -> u32 {
    FIRST_DATA_GROUP.0 + group as u32
}

/// Returns each vertex with its edges. The first is the initial one.
pub fn graph(bounds: &Bounds) -> Vec<(Committed, Vec<Edge>)> {
    let (mut vertices, mut edges) = (vec![Committed::new(bounds)], Vec::new());
    let mut known = BTreeMap::from([(vertices[0].key(), 0)]);
    while let Some(from) = vertices.get(edges.len()).cloned() {
        let mut own: Vec<Edge> = Vec::new();
        for (group, change, is_stale) in from.changes(bounds) {
            let is_new = !own.iter().any(|edge| edge.group == group && edge.change == change);
            let Some(next) = is_new.then(|| from.after(group, &change, bounds)).flatten() else { continue };
            let to = *known.entry(next.key()).or_insert(vertices.len());
            vertices.extend((to == vertices.len()).then_some(next));
            own.push(Edge { group, change, is_stale, to });
        }
        edges.push(own);
    }
    vertices.into_iter().zip(edges).collect()
}

impl Committed {
    fn new(bounds: &Bounds) -> Self {
        let mut catalog = Catalog { next_group: id_of(2), next_job: FIRST_JOB, ..Catalog::default() };
        let mut logs = [const { None }; GROUPS];
        for (group, slots) in [0..FLUSH_POINT, FLUSH_POINT..SLOT_COUNT].into_iter().enumerate() {
            logs[group] = Some(Log::new(&slots, bounds.voters[group]).into());
            catalog
                .groups
                .insert(id_of(group), GroupRecord { slots, epoch: FIRST_EPOCH, ..GroupRecord::default() });
        }
        Self { catalog: catalog.into(), views: Vec::new(), logs, is_write_acknowledged: false }
    }

    /// Identifies a vertex. The product's types implement neither `Hash` nor `Ord`.
    fn key(&self) -> String {
        let logs = Vec::from_iter(self.logs().map(|(_, log)| (&log.entries, &log.configuration)));
        let views = Vec::from_iter(self.views.iter().map(|it| (it.0, it.1.phase, it.1.abandon.is_some())));
        format!("{:?}", (logs, views, &self.catalog, self.is_write_acknowledged))
    }

    pub fn logs(&self) -> impl Iterator<Item = (usize, &Log)> {
        self.logs.iter().enumerate().filter_map(|(group, log)| Some((group, log.as_deref()?)))
    }

    /// Each possible change with its group, and whether it is stale. A stale one follows its fresh equal.
    fn changes(&self, bounds: &Bounds) -> Vec<(usize, Change, bool)> {
        let request = match self.catalog.running().next() {
            Some((job, _)) => Some(Request::Abandon { job }),
            None => bounds.requests.get((self.catalog.next_job - FIRST_JOB) as usize).cloned(),
        };
        let mut changes = Vec::from_iter(request.map(|request| (0, Change::Request(request), false)));
        for (group, log) in self.logs() {
            let mut add =
                |change: Option<Change>, is_stale| changes.extend(change.map(|it| (group, it, is_stale)));
            let (id, state) = (id_of(group), log.state());
            let leader = Leader { bounds, committed: self, group: id, log, state };
            log.learners.subsets().for_each(|caught_up| add(leader.follow_members(caught_up), false));
            add(state.owned().is_empty().then_some(Change::Report(Progress::Unused { group: id })), false);

            let serves = state.owns(SLOT) && (state.tenure.serves(0) || bounds.has(Bug::WriteAfterFence));
            let writes = serves && bounds.has_write && !self.is_write_acknowledged;
            add(writes.then_some(Change::Append(Entry::Write, Guard::None)), false);

            if let Some((job_id, job)) = self.catalog.job_of(id) {
                add(leader.drive(job_id, job), false);
                // Of all steps, only `Abandon` does not wait until the step before it is applied.
                if let Some(Entry::Fence(_) | Entry::Adopt { .. }) = log.entries.last() {
                    let change = Leader { state: log.state_at(log.end() - 1), ..leader }.drive(job_id, job);
                    add(change.filter(|it| matches!(it, Change::Append(Entry::Abandon { .. }, _))), true);
                }
            }
            for view in self.views.iter().filter(|view| view.1.groups().any(|it| it == id)) {
                add(leader.drive(view.0, &view.1), true);
            }
        }
        changes
    }

    /// Returns `None` if the catalog refuses or ignores the change.
    fn after(&self, group: usize, change: &Change, bounds: &Bounds) -> Option<Self> {
        let mut next = self.clone();
        match change.clone() {
            Change::Request(request) => {
                _ = Arc::make_mut(&mut next.catalog).request(&request, "", &members(), 0)
            }
            Change::Report(progress) => Arc::make_mut(&mut next.catalog).advance(progress, 0),
            Change::Append(entry, _) => {
                next.is_write_acknowledged |= entry == Entry::Write;
                Arc::make_mut(next.logs[group].as_mut()?).append(entry, bounds);
                return Some(next);
            }
            Change::Configure(configuration, _) => {
                Arc::make_mut(next.logs[group].as_mut()?).configure(*configuration);
                return Some(next);
            }
        }
        (next.catalog != self.catalog).then(|| next.follow_catalog())
    }

    /// Records the new version of the running job, and creates and retires groups.
    fn follow_catalog(mut self) -> Self {
        let view = self.catalog.running().next().map(|(id, job)| Arc::new((id, job.clone())));
        self.views.extend(view.filter(|view| !self.views.contains(view)));
        for (group, log) in self.logs.iter_mut().enumerate() {
            *log = self.catalog.groups.get(&id_of(group)).and_then(|record| {
                log.take()
                    .or_else(|| Some(Log::new(&record.slots, nodes_in(record.bootstrap.as_ref()?)).into()))
            });
        }
        self
    }
}
