//! Deletes expired keys, and runs the survey that the [census](pinion_state::census) needs for it.
//!
//! The leader reads the segments that are due, a page at a time, and logs a `Reap` of the expired
//! keys. Each replica judges them again by the time of the entry. A follower reads nothing, unless
//! it is asked for its key counts before its survey is complete.

use pinion_io::Mono;
use pinion_io::task::{Class, Join};
use pinion_lsm::Timestamp;
use pinion_state::census::Expired;
use pinion_state::limits::{REAP_PAUSE_MS, REAP_ROWS, REAP_WAIT_MS_MAX};
use pinion_state::operation::keyspace::Reap;
use pinion_state::operation::{Encode, Sequence};
use pinion_state::{BatchBuilder, Control, Key, Keyspace, Kind, List, Origin, ReadFailure};

use crate::group::Group;
use crate::groups::env::Env;
use crate::limits::SURVEY_ROWS;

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
    pub is_paused: bool,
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

impl Sweep {
    fn needs_survey(&self, group: &Group) -> bool {
        !group.machine.apply.census().borrow().is_surveyed() && (self.wants_survey || group.may_propose())
    }

    /// The time after which this replica should look for expired keys.
    fn reap_due_ms(group: &Group) -> Option<u64> {
        group.machine.apply.census().borrow().next_due_ms().filter(|_| group.may_propose())
    }

    /// When the sweep has something to do.
    #[inline]
    pub(super) fn next_deadline(&self, group: &Group, now: Mono, time_ms: u64) -> Option<Mono> {
        if self.is_paused {
            return None;
        }
        if self.page.is_some() || !self.unproposed.is_empty() || self.needs_survey(group) {
            return Some(self.rest);
        }
        let due_ms = Self::reap_due_ms(group)?;
        let wait_ms = due_ms.checked_sub(time_ms).map(|wait_ms| wait_ms.min(REAP_WAIT_MS_MAX) + BATCHING_MS);
        Some(wait_ms.map_or(self.rest, |wait_ms| now.plus_millis(wait_ms).max(self.rest)))
    }

    /// Takes the result of the last page, or begins the next one when it is due.
    pub(super) fn run(&mut self, group: &mut Group, env: &Env) {
        let (now, time_ms, reap_ms) = (env.now.mono, env.time_ms, env.options.reap_ms);
        if !self.unproposed.is_empty() {
            return self.propose_reaps(group, env);
        }
        let estimated_ms = env.estimated_time_ms();
        if now < self.rest || self.next_deadline(group, now, estimated_ms).is_none_or(|due| now < due) {
            return;
        }
        self.rest = now.plus_millis(POLL_MS);
        if let Some(page) = &self.page {
            return page.take().into_iter().for_each(|page| self.conclude_page(group, env, page));
        }
        let is_due = Self::reap_due_ms(group).is_some_and(|due_ms| due_ms < time_ms);
        let surveys = self.needs_survey(group) && !(is_due && self.has_surveyed);
        self.has_surveyed = surveys;
        if surveys {
            let snapshot = group.machine.apply.snapshot(group.machine.apply.published());
            let page = async move { snapshot.survey(SURVEY_ROWS).await.map(|_| Expired::new()) };
            self.page = Some(env.spawner.spawn_join(Class::Background, page));
            return;
        }
        if !is_due {
            // Only the estimate says so. Timestamps come with the oracle's time.
            env.fetched.want(1);
            self.rest = now.plus_millis(BATCHING_MS);
            return;
        }
        // Tombstones take memory, too.
        if !group.machine.apply.tree().room() {
            self.rest = now.plus_millis(reap_ms.min(1_000));
            return;
        }
        let (time_ms, apply) = (group.read_time(time_ms), &group.machine.apply);
        // The snapshot must have every row that has made a segment due.
        if apply.is_writing() || group.has_proposed() && apply.published() < self.proposed {
            return;
        }
        let mut census = apply.census().borrow_mut();
        let keys: u64 = census.databases().map(|database| census.estimate(database, u64::MAX).keys).sum();
        let rest_ms = (keys / KEYS_PER_REST_MS).max(REST_MS_MIN).min(reap_ms);
        let (due, snapshot) =
            (census.take_due(time_ms, REAP_ROWS as usize), apply.snapshot(apply.published()));
        let page = async move { Ok(snapshot.find_expired(due, time_ms, rest_ms, REAP_ROWS as usize).await) };
        self.page = Some(env.spawner.spawn_join(Class::Background, page));
    }

    fn conclude_page(&mut self, group: &mut Group, env: &Env, page: Result<Expired, ReadFailure>) {
        let now = env.now.mono;
        self.page = None;
        let Ok(expired) = page else {
            self.rest = now.plus_millis(env.options.reap_ms);
            return;
        };
        // A page that finds much is followed by the next one at once.
        if expired.values().map(Vec::len).sum::<usize>() < REAP_ROWS as usize / 4 {
            self.rest = now.plus_millis(REAP_PAUSE_MS);
        }
        self.unproposed = expired;
        self.propose_reaps(group, env);
    }

    /// Logs the deletion of the keys that were found. An attempt without a timestamp asks for one.
    fn propose_reaps(&mut self, group: &mut Group, env: &Env) {
        let locks = group.step_locks().unwrap_or_default();
        while let Some((database, mut keys)) = self.unproposed.pop_first() {
            // A key that a command in steps has locked would hold back the others. It is found again later.
            keys.retain(|key| locks.spills_after(&Key::new(key)).is_none());
            // So are all keys after a change of leader.
            if keys.is_empty() || !group.may_propose() {
                continue;
            }
            let is_proposed = Self::propose_reap(group, env, database, &keys);
            if !is_proposed {
                self.unproposed.insert(database, keys);
                self.rest = env.now.mono.plus_millis(REAP_PAUSE_MS);
                return;
            }
            self.proposed = group.proposed_to();
            // The safe point must pass the tombstones.
            group.put_back_written(true);
        }
    }

    fn propose_reap(group: &mut Group, env: &Env, database: u8, keys: &[Vec<u8>]) -> bool {
        // If the database is swapped meanwhile, the entry only deletes other expired keys.
        let database = group.machine.apply.state().databases.number_of(database);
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
        let moment = env.moment(None);
        group.propose_maintenance(batch.finish(kind, Origin::default()), &moment).is_some()
    }
}
