//! How requests and the progress of groups change the catalog.

use serde::{Deserialize, Serialize};

use super::{Catalog, FIRST_EPOCH, GroupRecord, HandOver, Job, NodeRecord, Phase, Voters};
use crate::catalog::settings::Setting;
use crate::limits::{DATA_GROUPS_MAX, ENDED_JOBS_KEPT, JOBS_MAX, MEMBERS_MAX, REASON_CHARS_MAX, VOTERS_MIN};
use crate::members::Members;
use crate::{NodeId, SLOT_COUNT};

/// What an operator or the scheduler asks of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Start a new group at this slot.
    Split {
        /// Its first slot.
        slot: u16,
    },
    /// Remove the boundary before this slot.
    Merge {
        /// The first slot of the upper range.
        slot: u16,
        /// Whether the upper group remains. The other one first moves to its nodes.
        keeps_upper: bool,
    },
    /// Move the replicas of a group.
    Place {
        /// The group.
        group: u32,
        /// The nodes that shall vote.
        voters: Voters,
    },
    /// Move a range to another core of a node. A new group takes it over.
    MoveToCore {
        /// The group that owns it.
        group: u32,
        /// The node.
        node: u64,
        /// The core.
        core: u16,
    },
    /// End a job without a change of ranges, unless it is too late for that.
    Abandon {
        /// The job.
        job: u64,
    },
    /// Change a [cluster-wide setting](crate::catalog::settings::SETTINGS). This starts no job.
    Set {
        /// Its name.
        name: String,
        /// `None` restores the default.
        value: Option<u64>,
    },
    /// Have the scheduler empty a node, or end that. This starts no job.
    Decommission {
        /// The node.
        node: u64,
        /// Whether it shall be emptied.
        is_leaving: bool,
    },
}

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This core has not read the catalog yet.
    #[error("this node is still starting: try again")]
    Starting,
    /// The slot cannot be a boundary.
    #[error("slot {0} cannot begin a range: name a slot from 1 to {last}", last = SLOT_COUNT - 1)]
    Slot(u16),
    /// The boundary exists.
    #[error("a range begins at slot {0} already: `pinionctl range list` shows the boundaries")]
    IsBoundary(u16),
    /// The boundary does not exist.
    #[error("no range begins at slot {0}: `pinionctl range list` shows the boundaries")]
    NoBoundary(u16),
    /// There is no such data group.
    #[error("group {0} owns no range: `pinionctl range list` shows the groups")]
    Group(u32),
    /// There is no such member.
    #[error("node {0:012x} is not a member: `pinionctl cluster status` shows the members")]
    Node(u64),
    /// The member holds no voters.
    #[error(
        "node {0:012x} is a read replica, which never votes: name another node, or use `pinionctl cluster remove`"
    )]
    Reader(u64),
    /// The list of voters is impossible.
    #[error("a group needs {VOTERS_MIN} to {MEMBERS_MAX} distinct voters: name other nodes")]
    Voters,
    /// A group takes part in one job at a time.
    #[error("job {0} is changing this range: wait for it, or end it with `pinionctl job abandon {0}`")]
    Busy(u64),
    /// Too many jobs run.
    #[error("{JOBS_MAX} jobs are running, which is the limit: wait for one to end")]
    Jobs,
    /// Too many groups exist.
    #[error("the cluster has {DATA_GROUPS_MAX} groups, which is the limit: merge some ranges first")]
    Groups,
    /// There is no such running job.
    #[error("job {0} is not running: `pinionctl job list` shows the jobs")]
    Job(u64),
    /// The hand-over is committed.
    #[error("job {0} has handed its slots over and can only complete: wait for it")]
    TooLate(u64),
    /// No cluster-wide setting has this name.
    #[error("there is no such cluster-wide setting: `pinionctl cluster settings` lists them")]
    Setting,
    /// The value of a setting is out of range.
    #[error("{name} must be from {min} to {max}: give another value")]
    Value {
        /// The setting.
        name: &'static str,
        /// Its lowest value.
        min: u64,
        /// Its highest value.
        max: u64,
    },
}

/// What the leader of a group reports. It repeats a report until the catalog shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    /// The group whose nodes a hand-over uses has these voters.
    Located { job: u64, voters: Voters, members_version: u64 },
    /// The target is ready to adopt.
    Placed { job: u64 },
    /// The target has logged its decision.
    Decided { job: u64, is_adopted: bool },
    /// The source has logged its last step, and has this epoch.
    Ended { job: u64, is_done: bool, epoch: u64 },
    /// The job cannot go on.
    Stuck { job: u64, why: String },
    /// A group without slots holds nothing that others need.
    Unused { group: u32 },
}

impl Job {
    /// The group on whose nodes a hand-over happens.
    pub fn anchor(&self) -> u32 {
        match (&self.request, &self.hand_over) {
            (Request::Merge { .. }, Some(hand_over)) => hand_over.target,
            _ => self.source,
        }
    }

    const fn enter(&mut self, phase: Phase, now_ms: u64) {
        (self.phase, self.changed_ms) = (phase, now_ms);
    }

    /// Once the source may be fenced, only the target's log can decide.
    fn ask_to_abandon(&mut self, why: &str, now_ms: u64) {
        if matches!(self.phase, Phase::Planned | Phase::Placing | Phase::Handing) {
            self.abandon.get_or_insert_with(|| why.chars().take(REASON_CHARS_MAX).collect());
        }
        if matches!(self.phase, Phase::Planned | Phase::Placing) {
            self.enter(Phase::Reverting, now_ms);
        }
    }
}

impl Catalog {
    /// Carries out a request, without changing the version. Returns the job that it begins or
    /// concerns, or 0.
    ///
    /// # Errors
    /// If the request does not fit this catalog. Nothing has changed then.
    pub fn request(
        &mut self,
        request: &Request,
        reason: &str,
        members: &Members,
        now_ms: u64,
    ) -> Result<u64, Refusal> {
        let member = |node: u64| match members.has(NodeId(node)) {
            true if members.is_reader(NodeId(node)) => Err(Refusal::Reader(node)),
            true => Ok(()),
            false => Err(Refusal::Node(node)),
        };
        let owner = |slot: u16| self.owner_of(slot).filter(|_| slot > 0).ok_or(Refusal::Slot(slot));
        let slots_of = |group: u32| {
            let slots = self.groups.get(&group).map(|record| record.slots.clone());
            slots.filter(|slots| !slots.is_empty()).ok_or(Refusal::Group(group))
        };
        let to_new_group = |slots| Some(HandOver { target: self.next_group, slots });
        let (source, voters, hand_over) = match *request {
            Request::Split { slot } => match owner(slot)? {
                (_, record) if record.slots.start == slot => return Err(Refusal::IsBoundary(slot)),
                (group, record) => (group, None, to_new_group(slot..record.slots.end)),
            },
            Request::Merge { slot, keeps_upper } => {
                let upper = owner(slot)?.0;
                let lower = self.owner_of(slot - 1).map(|(group, _)| group).filter(|lower| *lower != upper);
                let lower = lower.ok_or(Refusal::NoBoundary(slot))?;
                let (source, target) = if keeps_upper { (lower, upper) } else { (upper, lower) };
                (source, None, Some(HandOver { target, slots: slots_of(source)? }))
            }
            Request::Place { group, ref voters } => {
                slots_of(group)?;
                let mut voters = voters.clone();
                voters.nodes.sort_unstable();
                voters.nodes.iter().copied().try_for_each(member)?;
                let is_distinct = voters.nodes.is_sorted_by(|one, next| one < next);
                if !is_distinct || !(VOTERS_MIN..=MEMBERS_MAX).contains(&voters.nodes.len()) {
                    return Err(Refusal::Voters);
                }
                (group, Some(voters), None)
            }
            Request::MoveToCore { group, node, .. } => {
                member(node)?;
                (group, None, to_new_group(slots_of(group)?))
            }
            Request::Abandon { job } => return self.abandon(job, reason, now_ms),
            Request::Set { ref name, value } => return self.set(name, value).map(|()| 0),
            Request::Decommission { node, is_leaving } => {
                member(node)?;
                self.nodes.entry(node).or_default().is_leaving = is_leaving;
                self.nodes.retain(|_, record| *record != NodeRecord::default());
                return Ok(0);
            }
        };
        self.begin(Job {
            request: request.clone(),
            reason: reason.chars().take(REASON_CHARS_MAX).collect(),
            kind: None,
            source,
            phase: if voters.is_some() { Phase::Placing } else { Phase::Planned },
            voters,
            members_version: None,
            hand_over,
            abandon: None,
            started_ms: now_ms,
            changed_ms: now_ms,
        })
    }

    fn set(&mut self, name: &str, value: Option<u64>) -> Result<(), Refusal> {
        let &Setting { name, min, max, .. } = Setting::named(name).ok_or(Refusal::Setting)?;
        match value {
            Some(value) if !(min..=max).contains(&value) => return Err(Refusal::Value { name, min, max }),
            Some(value) => self.settings.insert(name.to_owned(), value),
            None => self.settings.remove(name),
        };
        Ok(())
    }

    fn begin(&mut self, job: Job) -> Result<u64, Refusal> {
        if let Some((other, _)) = job.groups().find_map(|group| self.job_of(group)) {
            return Err(Refusal::Busy(other));
        }
        if self.running().count() >= JOBS_MAX {
            return Err(Refusal::Jobs);
        }
        if job.groups().any(|group| group == self.next_group) {
            if self.groups.len() + self.running().count() >= DATA_GROUPS_MAX as usize {
                return Err(Refusal::Groups);
            }
            self.next_group += 1;
        }
        let id = self.next_job;
        self.next_job += 1;
        self.jobs.insert(id, job);
        Ok(id)
    }

    fn abandon(&mut self, id: u64, reason: &str, now_ms: u64) -> Result<u64, Refusal> {
        let job = self.jobs.get_mut(&id).filter(|job| job.is_running()).ok_or(Refusal::Job(id))?;
        if job.phase == Phase::Releasing {
            return Err(Refusal::TooLate(id));
        }
        job.ask_to_abandon(reason, now_ms);
        Ok(id)
    }

    /// Takes a report. One that is repeated or late changes nothing.
    pub fn advance(&mut self, progress: Progress, now_ms: u64) {
        let Self { jobs, groups, .. } = self;
        match progress {
            Progress::Located { job, voters, members_version } => {
                let Some(job) = jobs.get_mut(&job).filter(|job| job.phase == Phase::Planned) else { return };
                for group in job.groups() {
                    let bootstrap = Some(voters.clone());
                    let new = GroupRecord { slots: 0..0, epoch: FIRST_EPOCH, changed_ms: now_ms, bootstrap };
                    groups.entry(group).or_insert(new);
                }
                (job.voters, job.members_version) = (Some(voters), Some(members_version));
                job.enter(Phase::Placing, now_ms);
            }
            Progress::Placed { job } => {
                if let Some(job) = jobs.get_mut(&job).filter(|job| job.phase == Phase::Placing) {
                    job.enter(Phase::Handing, now_ms);
                }
            }
            Progress::Decided { job, is_adopted } => {
                if let Some(job) = jobs.get_mut(&job).filter(|job| job.phase == Phase::Handing) {
                    job.enter(if is_adopted { Phase::Releasing } else { Phase::Reverting }, now_ms);
                }
            }
            Progress::Ended { job, is_done, epoch } => self.end(job, is_done, epoch, now_ms),
            Progress::Stuck { job, why } => {
                jobs.get_mut(&job).into_iter().for_each(|job| job.ask_to_abandon(&why, now_ms));
            }
            Progress::Unused { group } => {
                let is_empty = groups.get(&group).is_some_and(|record| record.slots.is_empty());
                if is_empty && self.job_of(group).is_none() {
                    self.groups.remove(&group);
                }
            }
        }
    }

    /// Publishes the ranges and epochs that the groups of a job have by now.
    fn end(&mut self, id: u64, is_done: bool, epoch: u64, now_ms: u64) {
        let Some(job) = self.jobs.get_mut(&id).filter(|job| job.is_running()) else { return };
        // The voters of a completed move may have changed again before its report.
        let is_done = is_done || (job.hand_over.is_none() && job.abandon.is_none());
        job.enter(if is_done { Phase::Done } else { Phase::Abandoned }, now_ms);
        match (&job.request, job.phase, job.kind) {
            (Request::Split { .. }, Phase::Done, None) => self.ranges_chosen += 1,
            (Request::Merge { .. }, Phase::Done, None) => {
                self.ranges_chosen = self.ranges_chosen.saturating_sub(1)
            }
            _ => {}
        }
        for group in job.groups() {
            let Some(record) = self.groups.get_mut(&group) else { continue };
            record.changed_ms = now_ms;
            match (&job.hand_over, job.phase, group == job.source) {
                (Some(HandOver { slots, .. }), Phase::Done, true) => {
                    (record.slots, record.epoch) = (super::without(&record.slots, slots), id);
                }
                (Some(HandOver { slots, .. }), Phase::Done, false) => {
                    (record.slots, record.epoch) = (super::joined(&record.slots, slots), id);
                }
                // A source that was never fenced has kept its epoch.
                (Some(_), _, true) => record.epoch = epoch,
                // It has never served, and may never have a leader that could report it as unused.
                (Some(_), _, false) if record.slots.is_empty() => _ = self.groups.remove(&group),
                _ => {}
            }
        }
        let ended =
            || self.jobs.iter().filter(|(_, job)| !job.is_running()).map(|(id, job)| (job.changed_ms, *id));
        if let Some((_, oldest)) = ended().min().filter(|_| ended().count() > ENDED_JOBS_KEPT) {
            self.jobs.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use pinion_wal::GroupId;

    use super::*;
    use crate::catalog::Delta;
    use crate::layout::{Bootstrap, Wanted};
    use crate::{ClusterId, Layout, ReplicaId};

    fn founded() -> (Catalog, Members) {
        let bootstrap = Bootstrap::alone(ClusterId(1), NodeId(1));
        let layout = Layout::found(&Wanted { cores: 1, groups: Some(2), bootstrap });
        let replicas = (1..=4).map(|node| ReplicaId::new(NodeId(node), 1)).collect();
        (Catalog::founded(&layout), Members { replicas, ..Members::default() })
    }

    /// S2: whatever is asked and reported, in any order, each slot has one owner.
    #[test]
    fn every_version_is_whole_and_follows_from_its_delta() {
        let ((mut catalog, members), mut rng) = (founded(), fastrand::Rng::with_seed(1));
        let (mut follower, mut ends) = (Catalog::default(), [0; 2]);
        for now_ms in 0..7_000 {
            let (slot, group) = (rng.u16(..8) * 2048, rng.u32(16..=catalog.next_group));
            let running: Vec<_> = catalog.running().map(|(id, job)| (id, job.phase)).collect();
            let (job, phase) = rng.choice(running).unwrap_or((0, Phase::Done));
            let voters = Voters { nodes: vec![1, 2], is_pinned: false };
            match rng.u8(..24) {
                0 => drop(catalog.request(&Request::Split { slot }, "", &members, now_ms)),
                1 => drop(catalog.request(
                    &Request::Merge { slot, keeps_upper: rng.bool() },
                    "",
                    &members,
                    now_ms,
                )),
                2 => drop(catalog.request(
                    &Request::MoveToCore { group, node: 1, core: 0 },
                    "",
                    &members,
                    now_ms,
                )),
                3 => drop(catalog.request(&Request::Abandon { job }, "", &members, now_ms)),
                4..8 => catalog.advance(Progress::Unused { group }, now_ms),
                8..12 => catalog.advance(Progress::Located { job, voters, members_version: 0 }, now_ms),
                12..16 => catalog.advance(Progress::Placed { job }, now_ms),
                16..20 => catalog.advance(Progress::Decided { job, is_adopted: rng.u8(..4) > 0 }, now_ms),
                _ if matches!(phase, Phase::Releasing | Phase::Reverting) => {
                    let is_done = phase == Phase::Releasing;
                    ends[usize::from(is_done)] += 1;
                    catalog.advance(Progress::Ended { job, is_done, epoch: job }, now_ms);
                }
                _ => {}
            }
            let delta = Delta::between(&follower, &catalog);
            catalog.version += 1;
            [delta.clone(), delta].into_iter().for_each(|delta| delta.apply(&mut follower));
            assert!(catalog.is_whole() && follower == catalog, "{catalog:?}");
        }
        assert!(ends[0] > 20 && ends[1] > ENDED_JOBS_KEPT, "{ends:?}");
        assert_eq!(catalog.jobs.len() - catalog.running().count(), ENDED_JOBS_KEPT);
        assert!(catalog.is_retired(GroupId(16)) || catalog.is_retired(GroupId(17)));
    }

    #[test]
    fn requests_that_do_not_fit_are_refused_and_change_nothing() {
        let (mut catalog, members) = founded();
        let job = catalog.request(&Request::Split { slot: 100 }, "", &members, 0).unwrap();
        let place = |group, nodes: &[u64]| Request::Place {
            group,
            voters: Voters { nodes: nodes.to_vec(), is_pinned: true },
        };
        let before = catalog.clone();
        for (request, refusal) in [
            (Request::Split { slot: 0 }, Refusal::Slot(0)),
            (Request::Split { slot: SLOT_COUNT }, Refusal::Slot(SLOT_COUNT)),
            (Request::Split { slot: 8192 }, Refusal::IsBoundary(8192)),
            (Request::Split { slot: 200 }, Refusal::Busy(job)),
            (Request::Merge { slot: 9000, keeps_upper: false }, Refusal::NoBoundary(9000)),
            (Request::Merge { slot: 8192, keeps_upper: false }, Refusal::Busy(job)),
            (place(18, &[1, 2]), Refusal::Group(18)),
            (place(17, &[1, 9]), Refusal::Node(9)),
            (place(17, &[1, 1]), Refusal::Voters),
            (Request::Abandon { job: 9 }, Refusal::Job(9)),
        ] {
            assert_eq!(catalog.request(&request, "", &members, 0), Err(refusal));
        }
        assert_eq!(catalog, before);
    }
}
