//! Each core's rounds of reports, and the [scheduler](crate::scheduler) on the core that leads the catalog.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use pinion_io::Mono;
use pinion_io::task::{Class, Join, Spawner};
use pinion_lsm::{KeyRange, Sizes};
use pinion_state::catalog::settings::Kind;
use pinion_state::catalog::{Catalog, GroupRecord};
use pinion_state::placement::Rule;
use pinion_state::{CATALOG_GROUP, CoreId, FIRST_DATA_GROUP, Keyspace, ReplicaId};
use pinion_wal::{GroupId, Term};

use super::env::POLL_MS;
use super::{Groups, Member};
use crate::Load;
use crate::cluster_view::board::Note;
use crate::scheduler::report::{Leading, Report, Sent};
use crate::scheduler::{Context, Outlook, Scheduler, Settings};

/// One report covers at most this many groups.
const PAGE_GROUPS: usize = 256;
/// The pause between two pages of a round, in milliseconds.
const PAGE_PAUSE_MS: u64 = 10;
/// Log lines that wait for the host. Further ones are dropped.
const LINES_MAX: usize = 1_024;

/// The part of one core in scheduling.
pub(super) struct Scheduling {
    /// Those of the catalog that this core has last seen.
    settings: Settings,
    /// When the last round began.
    round_began: Mono,
    rounds: u32,
    /// The first group of the round's next page.
    next_page: Option<GroupId>,
    /// The page whose sizes are being read.
    page: Option<Join<Report>>,
    due: Mono,
    /// The scheduler, while this core leads the catalog in that term.
    leading: Option<(Term, Scheduler)>,
    lines: Vec<String>,
}

/// What a core remembers of one group from the last round.
#[derive(Default)]
pub(super) struct Reported {
    counted: Option<(Load, Mono)>,
    sent: Sent,
}

/// What it takes to measure the range of a group.
struct Measure {
    sizes: Sizes,
    slots: Range<u16>,
    databases: Vec<u8>,
}

impl Scheduling {
    pub fn new(now: Mono) -> Self {
        let settings = Settings::new(&Catalog::default().settings);
        let due = now.plus_millis(settings.interval_ms);
        let (page, leading, lines) = (None, None, Vec::new());
        Self { settings, round_began: now, rounds: 0, next_page: None, page, due, leading, lines }
    }

    pub const fn next_deadline(&self) -> Mono {
        self.due
    }

    /// The settings, unless the scheduler or this kind of decision is off.
    pub fn settings_if_enabled(&self, kind: Kind) -> Option<&Settings> {
        Some(&self.settings).filter(|settings| settings.is_on && settings.jobs[kind as usize] > 0)
    }

    /// Takes over the settings of a new catalog.
    pub fn follow(&mut self, catalog: &Catalog) {
        self.settings = Settings::new(&catalog.settings);
        self.due = self.due.min(self.round_began.plus_millis(self.settings.interval_ms));
    }
}

impl Groups {
    /// What the scheduler knows and intends. `None` unless this core leads the catalog.
    #[must_use]
    pub fn outlook(&self) -> Option<Outlook> {
        let (term, unstarted) = (self.leads(CATALOG_GROUP)?, Scheduler::default());
        let started = self.scheduling.leading.as_ref().filter(|(since, _)| *since == term);
        Some(started.map_or(&unstarted, |(_, it)| it).outlook(self.catalog()?, self.scheduler_context()))
    }

    /// The log lines of the scheduler's decisions since the last call.
    pub fn take_decisions(&mut self) -> Vec<String> {
        std::mem::take(&mut self.scheduling.lines)
    }

    /// How a group follows a change of members, with the replication factor of the catalog.
    pub(super) fn rule(&self, group: GroupId) -> Rule {
        let first = self.env.layout.rule(group);
        let factor = self.scheduling.settings.replication_factor.filter(|_| group >= FIRST_DATA_GROUP);
        Rule { factor: factor.unwrap_or(first.factor), ..first }
    }

    /// Whether the scheduler, and not the ring, gives a new member its replicas. The ring knows nothing
    /// of zones, sizes or earlier moves, so it serves only while the catalog is as it was
    /// bootstrapped.
    pub(super) fn scheduler_fills_new_members(&self) -> bool {
        let balances = self.scheduling.settings_if_enabled(Kind::SizeBalance).is_some();
        balances && self.catalog().is_some_and(|catalog| catalog.version > 0)
    }

    #[inline]
    pub(super) fn oversee_reports(&mut self) {
        if self.env.now.mono >= self.scheduling.due {
            self.continue_round();
        }
    }

    #[cold]
    fn continue_round(&mut self) {
        let now = self.env.now.mono;
        match self.scheduling.page.as_ref().map(Join::take) {
            Some(None) => {}
            Some(Some(report)) => {
                self.scheduling.page = None;
                self.send_report(report);
            }
            None => match self.scheduling.next_page {
                Some(first) => self.begin_page(first),
                None => self.begin_round(),
            },
        }
        let scheduling = &mut self.scheduling;
        scheduling.due = match (&scheduling.page, scheduling.next_page) {
            (Some(_), _) => now.plus_millis(POLL_MS),
            (None, Some(_)) => now.plus_millis(PAGE_PAUSE_MS),
            (None, None) => scheduling.round_began.plus_millis(scheduling.settings.interval_ms),
        };
    }

    fn begin_round(&mut self) {
        self.scheduling.round_began = self.env.now.mono;
        self.scheduling.rounds = self.scheduling.rounds.wrapping_add(1);
        if self.env.core == CoreId(0) {
            self.run_scheduler();
        }
        self.review_system_voters();
        self.begin_page(FIRST_DATA_GROUP);
    }

    fn begin_page(&mut self, first: GroupId) {
        let Some(catalog) = self.catalog().cloned() else { return };
        let start = self.member_ids.partition_point(|id| *id < first);
        let end = self.members.len().min(start + PAGE_GROUPS);
        self.scheduling.next_page = self.member_ids.get(end).copied();
        let mut groups = Vec::new();
        for at in start..end {
            let id = self.member_ids[at].0;
            if let Some(record) = catalog.groups.get(&id).filter(|record| !record.slots.is_empty()) {
                groups.push((id, self.describe_leading(at, record)));
            }
        }
        let (node, zone) = (self.env.layout.node.0, self.env.options.zone.clone());
        let mut report =
            Report { node, core: self.env.core.0, cores: self.env.layout.cores, zone, ..Report::default() };
        let (disk, spawner) = (self.env.disk.clone(), self.env.spawner.clone());
        let (split_bytes, is_full) = (self.scheduling.settings.split_bytes, self.env.wal.writable().is_err());
        let measured = async move {
            for (id, mut leading) in groups {
                if let Some((leading, measure)) = &mut leading {
                    leading.bytes =
                        measure.sizes.memory_bytes + measure.sizes.table_bytes(KeyRange::default()).await;
                    if leading.bytes > split_bytes {
                        leading.size_median = Some(measure.median(&spawner).await);
                    }
                }
                report.groups.push((id, leading.map(|(leading, _)| leading)));
            }
            report.free_bytes = if is_full { 0 } else { disk.free_space().await.unwrap_or(0) };
            report
        };
        self.scheduling.page = Some(self.env.spawner.spawn_join(Class::Background, measured));
    }

    /// What the member at this index knows of its range, if it leads. The sizes are still to be read.
    fn describe_leading(&mut self, at: usize, record: &GroupRecord) -> Option<(Leading, Measure)> {
        let (now, Member { group, reported, .. }) = (self.env.now.mono, &mut self.members[at]);
        let (before, since) = reported.counted.replace((group.load, now)).unwrap_or((group.load, now));
        let replica_reads = std::mem::take(&mut group.vouching.reads);
        let requests = (group.load.reads + group.load.writes).saturating_sub(before.reads + before.writes);
        let own_median = if requests > 0 { self.load_median(record.slots.clone()) } else { None };
        self.members[at].group.replica_reads.load_median = own_median;
        let (member, group) = (&self.members[at], &self.members[at].group);
        if !group.node.is_leader() || !member.group.keeps_keys() {
            return None;
        }
        let millis = (now.nanos_since(since) / 1_000_000).max(1);
        let rate = |count: u64, before: u64| count.saturating_sub(before) * 1_000 / millis;
        let (configuration, goal) = (&group.configuration, group.configuration.goal());
        let node = |replica: &ReplicaId| replica.node().0;
        let leading = Leading {
            term: group.node.term().0,
            changed_ms: record.changed_ms,
            voters: configuration.voters.iter().map(node).collect(),
            joining: goal.voters.iter().filter(|it| !configuration.voters.contains(it)).map(node).collect(),
            is_settled: !self.env.is_changing(&member.group),
            is_pinned: goal.is_pinned,
            pinned_leader: configuration.pinned().as_ref().map(node),
            reads: rate(group.load.reads.saturating_add(replica_reads), before.reads),
            writes: rate(group.load.writes, before.writes),
            load_median: if replica_reads > requests {
                group.vouching.load_median.filter(|slot| record.slots.contains(slot))
            } else {
                own_median
            },
            ..Leading::default()
        };
        let apply = &group.machine.apply;
        let databases = apply.census().borrow().databases().collect();
        Some((leading, Measure { sizes: apply.tree().sizes(), slots: record.slots.clone(), databases }))
    }

    /// The slot in which half of this core's load on `slots` is reached.
    fn load_median(&self, slots: Range<u16>) -> Option<u16> {
        let traffic = self.traffic(slots);
        if traffic.hottest_permille > 500 { Some(traffic.hottest_slot) } else { traffic.median_slot }
    }

    /// Sends the groups of a page that have news. The last page of a round is sent in any case.
    fn send_report(&mut self, mut report: Report) {
        let (term, own) = (self.env.board().mailbox.term.load(Relaxed), self.env.layout.replica());
        report.groups.retain(|(id, leading)| {
            let Some(at) = self.position_of(GroupId(*id)) else { return false };
            let Member { group, reported, .. } = &mut self.members[at];
            let votes = group.known_configuration().voters.contains(&own);
            reported.sent.is_due(term, votes, leading.as_ref(), self.scheduling.rounds.wrapping_add(*id))
        });
        if report.groups.is_empty() && self.scheduling.next_page.is_some() {
            return;
        }
        if self.env.core == CoreId(0) && self.leads(CATALOG_GROUP).is_some() {
            self.absorb_report(report);
        } else {
            self.env.send_note(Note::Report(report));
        }
    }

    /// The scheduler, if this core leads the catalog. Each term begins with a new one.
    fn scheduler(&mut self) -> Option<&mut Scheduler> {
        let term = self.leads(CATALOG_GROUP);
        self.scheduling.leading.take_if(|(since, _)| Some(*since) != term);
        let term = term?;
        Some(&mut self.scheduling.leading.get_or_insert_with(|| (term, Scheduler::default())).1)
    }

    fn scheduler_context(&self) -> Context<'_> {
        let now_ms = self.env.now.mono.0 / 1_000_000;
        Context { members: &self.env.peers.members, first_factor: self.env.layout.replication_factor, now_ms }
    }

    pub(super) fn absorb_report(&mut self, report: Report) {
        let now_ms = self.scheduler_context().now_ms;
        if let Some(scheduler) = self.scheduler() {
            scheduler.absorb(report, now_ms);
        }
    }

    /// Ends a window of the scheduler. It logs nothing unless it finds work.
    fn run_scheduler(&mut self) {
        let term = self.replica(CATALOG_GROUP).map_or(0, |replica| replica.term().0);
        self.env.board().mailbox.term.store(term, Relaxed);
        self.env.board().mailbox.take().into_iter().for_each(|report| self.absorb_report(report));
        let Some(mut scheduler) = self.scheduler().map(std::mem::take) else { return };
        let has_work = self.catalog().is_some_and(|it| scheduler.end_window(it, self.scheduler_context()));
        self.scheduling.leading = Some((Term(term), scheduler));
        if has_work {
            self.env.board().leave(Note::Schedule);
        }
    }

    /// Plans on the catalog that is about to be logged, so no decision rests on an outdated version.
    pub(super) fn schedule(&mut self, next: &mut Catalog, time_ms: u64) {
        let term = self.leads(CATALOG_GROUP);
        let Some((_, scheduler)) = self.scheduling.leading.as_ref().filter(|(since, _)| Some(*since) == term)
        else {
            return;
        };
        let lines = scheduler.act(next, self.scheduler_context(), time_ms);
        self.scheduling.lines.extend(lines);
        self.scheduling.lines.truncate(LINES_MAX);
    }
}

impl Measure {
    /// The bytes that tables hold of the slots below `end`.
    async fn bytes_below(&self, end: u16, spawner: &Spawner) -> u64 {
        let mut sum = 0;
        for keys in self.databases.iter().copied().map(Keyspace::of_database) {
            for prefix in [keys, keys.elements()].map(Keyspace::prefix) {
                let [from, to] = [self.slots.start, end].map(|slot| [prefix, slot.to_be_bytes()].concat());
                sum += self.sizes.table_bytes(KeyRange { from: &from, to: Some(&to) }).await;
                spawner.pace().await;
            }
        }
        sum
    }

    /// The slot in which half of the bytes are reached. Rows in memory are taken to be spread evenly.
    async fn median(&self, spawner: &Spawner) -> u16 {
        let Range { start, end } = self.slots;
        let total = self.bytes_below(end, spawner).await + self.sizes.memory_bytes;
        let (mut low, mut high) = (start, end);
        while high - low > 1 {
            let middle = low.midpoint(high);
            let in_memory = self.sizes.memory_bytes * u64::from(middle - start) / u64::from(end - start);
            if 2 * (self.bytes_below(middle, spawner).await + in_memory) > total {
                high = middle;
            } else {
                low = middle;
            }
        }
        low
    }
}
