//! Takes and records the locks of a session.

use std::collections::BTreeMap;

use pinion_wal::GroupId;
use rustc_hash::FxHashMap;

use super::footprint::for_each_key;
use super::remote::{bulk, bulk_of, malformed};
use super::{Abort, Footprint, GroupKeys, Link, Remote};
use crate::encoding::part::{Part, parts};
use crate::limits::{FETCH_AHEAD_ROWS, LOCKED_KEYS_MAX};
use crate::operation::transaction::{Grant, Lock, Preempt, YieldingLock};
use crate::operation::{Program, Sequence};
use crate::{Keyspace, OwnedReply, ReplyError, ScanPosition};

/// The locks that a session holds.
#[derive(Default)]
pub(crate) struct Locks {
    /// The positions in each group. `None` stands for all.
    pub groups: BTreeMap<GroupId, Option<Vec<u64>>>,
    /// The oracle's time in the grant of each position.
    granted_ms: FxHashMap<u64, u64>,
}

impl Locks {
    fn add(&mut self, GroupKeys { group, positions, .. }: &GroupKeys<'_>, time_ms: u64) {
        match (self.groups.entry(*group).or_insert(Some(Vec::new())), positions) {
            (Some(locked), Some(positions)) => {
                locked.extend(positions);
                self.granted_ms.extend(positions.iter().map(|&position| (position, time_ms)));
            }
            (locked, _) => *locked = None,
        }
    }

    /// Whether a key of a group is locked. A session may also ask a group only for the time.
    pub fn has_keys_in(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|keys| keys.as_ref().is_none_or(|keys| !keys.is_empty()))
    }

    /// The time of the grant that covers a key. Whole groups are locked before the session has a time, and give 0.
    pub(super) fn granted_ms(&self, link: &Link, position: ScanPosition) -> Option<u64> {
        let of_group = || matches!(self.groups.get(&link.group_of(position.slot())), Some(None)).then_some(0);
        self.granted_ms.get(&position.0).copied().or_else(of_group)
    }
}

impl Remote {
    pub fn covers(&self, position: ScanPosition) -> bool {
        self.locked.granted_ms(&self.link, position).is_some()
    }

    /// Locks keys in all their groups at once, and fetches their metadata rows. Returns the latest
    /// time of any grant. The first lock of a session that writes also gets a timestamp.
    pub async fn lock(&mut self, wanted: &[GroupKeys<'_>], waits: bool) -> Result<Grant, Abort> {
        let (link, id, lenders) = (self.link.clone(), &{ self.id }, self.lenders(wanted).await);
        let mut room = super::recent::SESSION_ROWS_MAX;
        let recent =
            Vec::from_iter(wanted.iter().map(|keys| {
                link.recent_rows().take(keys.positions.as_deref().unwrap_or_default(), &mut room)
            }));
        let (mut locks, mut fetches, mut room) = (Vec::new(), Vec::new(), FETCH_AHEAD_ROWS);
        for (keys @ &GroupKeys { group, .. }, recent) in wanted.iter().zip(&recent) {
            let mut packed = Vec::new();
            let positions =
                keys.positions.as_ref().map(|all| Sequence::pack(all.iter().copied(), &mut packed));
            let (is_shared, lease_ms, is_first) =
                (self.is_shared, self.lease_ms, !self.locked.groups.contains_key(&group));
            let wants_timestamp = !is_shared && self.locked.groups.is_empty() && locks.is_empty();
            link.enlist(id, group);
            locks.push(match self.yields {
                true => link.ask(
                    group,
                    &YieldingLock { id, positions, is_shared, is_first, waits, wants_timestamp, lease_ms },
                ),
                false => link.ask(
                    group,
                    &Lock { id, positions, is_shared, is_first, waits, wants_timestamp, lease_ms },
                ),
            });
            if self.preempts && waits {
                drop(link.ask(group, &Preempt { id }));
            }
            if lenders.binary_search(&group).is_err() {
                self.ask_for_rows(group, &keys.rows, &mut room, &mut fetches);
                self.ask_for_recent(group, recent, &mut fetches);
            }
        }
        let mut contested = Vec::new();
        self.locked
            .granted_ms
            .reserve(wanted.iter().filter_map(|keys| keys.positions.as_ref()).map(Vec::len).sum());
        let (mut latest, mut failure) = (Grant::default(), None);
        // Every reply is awaited, so that `locked` says which locks the session holds.
        for (keys @ &GroupKeys { group, .. }, answer) in wanted.iter().zip(locks) {
            let reply = match answer.await {
                Ok(OwnedReply::Nested(value)) => {
                    if let Some(Part::Bulk(positions)) = parts(&value).next() {
                        contested.extend(positions.as_chunks().0.iter().copied().map(u64::from_le_bytes));
                    }
                    Err(ReplyError::Locked)
                }
                reply => reply,
            };
            match bulk_of(group, reply).and_then(|bytes| Grant::decode(&bytes).map_err(malformed(group))) {
                Ok(grant) => {
                    latest.timestamp = latest.timestamp.max(grant.timestamp);
                    (latest.time_ms, latest.time_shift_ms) =
                        (latest.time_ms.max(grant.time_ms), grant.time_shift_ms);
                    self.locked.add(keys, grant.time_ms);
                    self.databases.note_swap_times(&grant.databases);
                }
                Err(conflict @ Abort::Conflict(_)) => {
                    link.count(|statistics| statistics.conflicts += 1);
                    failure.get_or_insert(conflict);
                }
                Err(abort) => failure = Some(abort),
            }
        }
        if let Some(abort) = failure {
            link.note_contested(contested);
            return Err(abort);
        }
        let local = Vec::from_iter(wanted.iter().filter(|keys| lenders.binary_search(&keys.group).is_ok()));
        self.borrow_rows(&local).await;
        local.iter().for_each(|keys| self.ask_for_rows(keys.group, &keys.rows, &mut room, &mut fetches));
        self.has_unfetched_keys |= room == 0 || wanted.iter().any(|keys| keys.positions.is_none());
        self.cache_all(fetches).await.map(|()| latest)
    }

    /// Asks a group that the session has locked for a new timestamp.
    pub async fn take_timestamp(&self) -> Result<Grant, Abort> {
        let (group, mut packed) =
            (*self.locked.groups.keys().next().expect("an open session has a lock"), Vec::new());
        let lock = Lock {
            id: &self.id,
            positions: Some(Sequence::pack([], &mut packed)),
            is_shared: self.is_shared,
            is_first: false,
            waits: true,
            wants_timestamp: true,
            lease_ms: self.lease_ms,
        };
        Grant::decode(&bulk(group, self.link.ask(group, &lock)).await?).map_err(malformed(group))
    }

    /// The keys of a program that are not locked yet, and whether it flushes or swaps databases.
    pub fn missing_keys(&self, keyspace: Keyspace, program: Program<'_>) -> (Footprint, bool) {
        let mut missing = Footprint::default();
        let flushes = for_each_key(program, |key, is_read| {
            if !self.covers(key.position()) {
                missing.add(&self.link, keyspace, key, is_read);
            }
        });
        (missing, flushes)
    }

    /// Locks a few keys without messages, if their groups lend their rows and all are free.
    async fn extend_locally(&mut self, missing: &Footprint) -> Option<()> {
        const KEYS_MAX: usize = 16;
        let has_room = |(group, _)| {
            self.loans.contains_key(&group)
                && matches!(self.locked.groups.get(&group), Some(Some(locked)) if locked.len() + KEYS_MAX <= LOCKED_KEYS_MAX)
        };
        let keys = missing.positions().filter(|keys| keys.len() <= KEYS_MAX && keys.clone().all(has_room))?;
        let (id, mut grants) = (self.id, Vec::from_iter(keys.map(|(group, position)| (group, position, 0))));
        let granted = self.link.locally(move |_, local| {
            for (group, position, time_ms) in &mut grants {
                *time_ms = local.extend_lock(*group, &id, *position)?;
            }
            Some(grants)
        });
        for (group, position, time_ms) in granted.await? {
            if self.locked.granted_ms.insert(position, time_ms).is_none() {
                self.locked.groups.get_mut(&group)?.as_mut()?.push(position);
            }
        }
        Some(())
    }

    /// Locks keys that the session has not locked yet, without waiting for other sessions.
    pub async fn lock_missing(&mut self, missing: Footprint) -> Result<(), Abort> {
        self.touched.get_or_insert_default().merge(&missing);
        if self.extend_locally(&missing).await.is_some() {
            return Ok(());
        }
        let mut wanted = missing.by_group();
        wanted.retain(|keys| !matches!(self.locked.groups.get(&keys.group), Some(None)));
        let is_crowded = |keys: &&GroupKeys<'_>| {
            let locked = self.locked.groups.get(&keys.group).and_then(Option::as_ref).map_or(0, Vec::len);
            keys.positions.as_ref().is_none_or(|positions| locked + positions.len() > LOCKED_KEYS_MAX)
        };
        if let Some(&GroupKeys { group, .. }) = wanted.iter().rfind(is_crowded) {
            self.touched.get_or_insert_default().add_group(group);
            return Err(Abort::Conflict(group));
        }
        if wanted.is_empty() { Ok(()) } else { Box::pin(self.lock(&wanted, false)).await.map(drop) }
    }
}
