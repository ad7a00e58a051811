//! Deletes expired keys, and runs the survey that the [census](crate::census) needs for it.
//!
//! The leader reads the segments that are due, a page at a time, and logs a `Reap` of the expired
//! keys. Each replica judges them again by the time of the entry. A follower reads nothing, unless
//! it is asked for its key counts before its survey is complete.

use pinion_wal::Mono;
use pinion_wal::task::{Class, Join};

use super::{Groups, Member};
use crate::census::Expired;
use crate::limits::{REAP_PAUSE_MS, REAP_ROWS, REAP_WAIT_MS_MAX, SURVEY_ROWS};
use crate::operation::keyspace::Reap;
use crate::operation::{Encode, Sequence};
use crate::{BatchBuilder, Control, Key, Keyspace, Kind, List, Origin, ReadFailure, Timestamp};

/// How often the sweep looks whether its page or its proposal has finished, in milliseconds.
const POLL_MS: u64 = 2;
/// Keys that expire within this many milliseconds of each other are deleted together.
const BATCHING_MS: u64 = 100;
/// If all segments are due all the time, a group reads about this many keys per millisecond, until
/// the rest between two reads of a segment reaches `reap_ms`.
const KEYS_PER_REST_MS: u64 = 8;
/// The shortest such rest, in milliseconds.
const REST_MS_MIN: u64 = 500;

/// The background reads of one replica.
#[derive(Default)]
pub(super) struct Sweep {
    /// Expired keys stay until they are overwritten.
    is_paused: bool,
    /// Whether the survey is needed even if the replica does not lead.
    pub wants_survey: bool,
    page: Option<Join<Result<Expired, ReadFailure>>>,
    /// Expired keys whose deletion waits for a timestamp.
    unproposed: Expired,
    /// The next page waits until this timestamp, that of the last proposal, is published.
    proposed: Timestamp,
    /// Nothing happens before this time.
    rest: Mono,
    /// Whether the last page was one of the survey. Both kinds take turns.
    has_surveyed: bool,
}

impl Member {
    fn needs_survey(&self) -> bool {
        (self.sweep.wants_survey || self.may_propose())
            && !self.group.machine.apply.census().borrow().is_surveyed()
    }

    /// The time after which this replica should look for expired keys.
    fn reap_due_ms(&self) -> Option<u64> {
        self.group.machine.apply.census().borrow().next_due_ms().filter(|_| self.may_propose())
    }

    /// When the sweep has something to do.
    pub(super) fn next_sweep(&self, now: Mono, time_ms: u64) -> Option<Mono> {
        if self.sweep.is_paused {
            return None;
        }
        if self.sweep.page.is_some() || !self.sweep.unproposed.is_empty() || self.needs_survey() {
            return Some(self.sweep.rest);
        }
        let due_ms = self.reap_due_ms()?;
        let wait_ms = due_ms.checked_sub(time_ms).map(|wait_ms| wait_ms.min(REAP_WAIT_MS_MAX) + BATCHING_MS);
        Some(wait_ms.map_or(self.sweep.rest, |wait_ms| now.plus_millis(wait_ms).max(self.sweep.rest)))
    }
}

impl Groups {
    /// Whether what has expired is looked for, and its memory reclaimed. Nobody finds it either way.
    pub fn set_reaping(&mut self, on: bool) {
        for at in 0..self.members.len() {
            self.members[at].sweep.is_paused = !on;
            self.members[at].collector.is_paused = !on;
            self.mark(at);
        }
    }

    /// Takes the result of the last page, or begins the next one when it is due.
    pub(super) fn sweep(&mut self, at: usize) {
        let (now, time_ms, reap_ms) = (self.now.mono, self.time_ms, self.options.reap_ms);
        if !self.members[at].sweep.unproposed.is_empty() {
            return self.propose_reaps(at);
        }
        let estimated_ms = self.estimated_time_ms();
        let member = &mut self.members[at];
        if now < member.sweep.rest || member.next_sweep(now, estimated_ms).is_none_or(|due| now < due) {
            return;
        }
        member.sweep.rest = now.plus_millis(POLL_MS);
        if let Some(page) = &member.sweep.page {
            return page.take().into_iter().for_each(|page| self.conclude_page(at, page));
        }
        let is_due = member.reap_due_ms().is_some_and(|due_ms| due_ms < time_ms);
        let surveys = member.needs_survey() && !(is_due && member.sweep.has_surveyed);
        let Member { group, sweep, .. } = member;
        sweep.has_surveyed = surveys;
        if surveys {
            let snapshot = group.machine.apply.snapshot(group.machine.apply.published());
            let page = async move { snapshot.survey(SURVEY_ROWS).await.map(|_| Expired::new()) };
            sweep.page = Some(self.spawner.spawn_join(Class::Background, page));
            return;
        }
        if !is_due {
            // Only the estimate says so. Timestamps come with the oracle's time.
            self.fetched.want(1);
            sweep.rest = now.plus_millis(BATCHING_MS);
            return;
        }
        // Tombstones take memory, too.
        if !group.machine.apply.tree().room() {
            sweep.rest = now.plus_millis(reap_ms.min(1_000));
            return;
        }
        let (time_ms, apply) = (group.read_time(time_ms), &group.machine.apply);
        // The snapshot must have every row that has made a segment due.
        if apply.is_writing() || group.has_proposed() && apply.published() < sweep.proposed {
            return;
        }
        let mut census = apply.census().borrow_mut();
        let keys: u64 = census.databases().map(|database| census.estimate(database, u64::MAX).keys).sum();
        let rest_ms = (keys / KEYS_PER_REST_MS).max(REST_MS_MIN).min(reap_ms);
        let (due, snapshot) =
            (census.take_due(time_ms, REAP_ROWS as usize), apply.snapshot(apply.published()));
        let page = async move { Ok(snapshot.find_expired(due, time_ms, rest_ms, REAP_ROWS as usize).await) };
        sweep.page = Some(self.spawner.spawn_join(Class::Background, page));
    }

    fn conclude_page(&mut self, at: usize, page: Result<Expired, ReadFailure>) {
        let now = self.now.mono;
        let sweep = &mut self.members[at].sweep;
        sweep.page = None;
        let Ok(expired) = page else {
            sweep.rest = now.plus_millis(self.options.reap_ms);
            return;
        };
        // A page that finds much is followed by the next one at once.
        if expired.values().map(Vec::len).sum::<usize>() < REAP_ROWS as usize / 4 {
            sweep.rest = now.plus_millis(REAP_PAUSE_MS);
        }
        sweep.unproposed = expired;
        self.propose_reaps(at);
    }

    /// Logs the deletion of the keys that were found. An attempt without a timestamp asks for one.
    fn propose_reaps(&mut self, at: usize) {
        while let Some((database, keys)) = self.members[at].sweep.unproposed.pop_first() {
            // After a change of leader, the keys are found again.
            if !self.members[at].may_propose() {
                continue;
            }
            let is_proposed = self.propose_reap(at, database, &keys);
            let Member { group, sweep, .. } = &mut self.members[at];
            if !is_proposed {
                sweep.unproposed.insert(database, keys);
                sweep.rest = self.now.mono.plus_millis(REAP_PAUSE_MS);
                return;
            }
            sweep.proposed = group.proposed_to();
            // The safe point must pass the tombstones.
            group.put_back_written(true);
        }
    }

    fn propose_reap(&mut self, at: usize, database: u8, keys: &[Vec<u8>]) -> bool {
        // If the database is swapped meanwhile, the entry only deletes other expired keys.
        let database = self.members[at].group.machine.apply.state().databases.number_of(database);
        let mut batch = BatchBuilder::default().in_keyspace(Keyspace::of_database(database));
        let kind = if database == 0 {
            // This form needs no feature level.
            let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            batch.push_control(&Control::Reap { keys: List::new(&keys) });
            Kind::Control
        } else {
            let mut packed = Vec::new();
            let reap = Reap { keys: Sequence::pack(keys.iter().map(|key| Key::new(key)), &mut packed) };
            batch.push_operation(reap.encode().as_operation());
            Kind::Maintenance
        };
        let moment =
            super::moment(&self.options, &self.word, &self.fetched, &self.peers, self.now.mono, None);
        self.members[at].group.propose_maintenance(batch.finish(kind, Origin::default()), &moment).is_some()
    }
}
