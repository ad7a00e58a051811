//! SCAN and flushes inside a session. They lock whole groups, and see the session's own writes.
//!
//! A script that follows its cursor would pay round trips for each short page, while everybody waits for its
//! locks. So such a *walk* reads ahead, in windows that grow. No other session can change those keys. A key that
//! the session itself adds during a walk may be missing from it, as SCAN allows.

use std::collections::VecDeque;

use super::{Session, abort_of};
use crate::command::read::KeyFilter;
use crate::command::tx::{Done, Elements, Need};
use crate::encoding::key::decode_row;
use crate::limits::PAGE_BYTES_MAX;
use crate::operation::Operation;
use crate::transaction::{Abort, Footprint, Scope};
use crate::{BoxFuture, Key, Keyspace, SLOT_COUNT, ScanPosition, TypeFilter};

/// Each window of a walk has 4 times as many keys as the last one, up to this many.
const WINDOW_KEYS_MAX: usize = 1_024;
/// A longer walk starts again in a session of its own. It would probably outgrow a shared one later.
const SHARED_KEYS_MAX: usize = 16 << 10;

/// The next cursor, and the keys before it.
type KeyPage = (u64, Vec<Vec<u8>>);

/// Consecutive pages of one scan.
pub(super) struct Walk {
    /// The keyspace that stores the rows, and the filter.
    query: (Keyspace, Vec<u8>, TypeFilter),
    /// The matches that were read ahead, each with its cursor.
    found: VecDeque<(u64, Vec<u8>)>,
    /// The cursor after them.
    end: u64,
    window_keys: usize,
    /// The sum of all windows.
    seen_keys: usize,
}

impl Walk {
    /// The cursor of the next page.
    fn cursor(&self) -> u64 {
        self.found.front().map_or(self.end, |(cursor, _)| *cursor)
    }
}

impl Session {
    /// Returns the next cursor, or 0 after the last key, and up to about `count` keys from `cursor` on that match
    /// `pattern` and `kind`. An empty pattern matches all. It finishes the group of the cursor, and then visits
    /// only those of `scope`.
    ///
    /// # Errors
    /// Why the job must end at once.
    #[inline(never)]
    pub fn scan<'a>(
        &'a mut self,
        (keyspace, scope): (Keyspace, &'a Scope),
        cursor: u64,
        count: usize,
        pattern: &'a [u8],
        kind: TypeFilter,
    ) -> BoxFuture<'a, Result<KeyPage, Abort>> {
        Box::pin(async move {
            self.tx.select(keyspace);
            let (stored, filter, count) = (self.tx.keyspace(), KeyFilter::new(kind, pattern), count.max(1));
            let goes_on = |walk: &Walk| {
                let query = (walk.query.0, &walk.query.1[..], walk.query.2);
                cursor != 0 && walk.cursor() == cursor && query == (stored, pattern, kind)
            };
            let mut walk = self.walk.take().filter(|walk| goes_on(walk)).unwrap_or_else(|| {
                let query = (stored, pattern.to_vec(), kind);
                Box::new(Walk { query, found: VecDeque::new(), end: cursor, window_keys: 0, seen_keys: 0 })
            });
            if walk.found.is_empty() {
                if walk.seen_keys > SHARED_KEYS_MAX && !self.is_alone() {
                    return Err(Abort::NeedsRoom);
                }
                walk.window_keys = (4 * walk.window_keys).min(WINDOW_KEYS_MAX).max(count);
                walk.seen_keys += walk.window_keys;
                self.read_window(&mut walk, scope, &filter).await.map_err(abort_of)?;
            }
            let keys = self.take_page(&mut walk, count, &filter).await.map_err(abort_of)?;
            Ok((self.walk.insert(walk).cursor(), keys))
        })
    }

    /// Takes matches from the front of a walk, except those that the session has removed since it read them.
    async fn take_page(
        &mut self,
        walk: &mut Walk,
        count: usize,
        filter: &KeyFilter<'_>,
    ) -> Done<Vec<Vec<u8>>> {
        let (mut keys, mut last) = (Vec::new(), None);
        // Keys with one cursor share a page.
        while let Some((cursor, name)) =
            walk.found.pop_front_if(|it| keys.len() < count || last == Some(it.0))
        {
            last = Some(cursor);
            let key = Key::new(&name);
            if !self.tx.has_written(key)
                || self
                    .tx
                    .find(key, Need::Head)
                    .await?
                    .live()?
                    .is_some_and(|row| filter.accepts_type(row.kind))
            {
                keys.push(name);
            }
        }
        Ok(keys)
    }

    /// Finds the live matches in the next window of a walk.
    async fn read_window(&mut self, walk: &mut Walk, scope: &Scope, filter: &KeyFilter<'_>) -> Done {
        let from = match ScanPosition::of_cursor(walk.end) {
            ScanPosition(0) => start_of(scope.first_from(0)),
            position => position,
        };
        let (link, mut wanted) = (self.remote().link.clone(), Footprint::default());
        let first_group = (from.slot().0 < SLOT_COUNT).then(|| link.group_of(from.slot()));
        scope.groups(&link).into_iter().chain(first_group).for_each(|group| wanted.add_group(group));
        self.remote().lock_missing(wanted).await?;
        let (end, stored) = self.stored_keys(from, walk.window_keys, scope, filter).await?;
        walk.end = end;
        let found = self.tx.find_each(stored.iter().map(|key| Key::new(key)), Need::Head, |_, key, found| {
            if found.live()?.is_some_and(|row| filter.accepts_type(row.kind)) {
                walk.found.push_back((key.position().cursor(), key.bytes().to_vec()));
            }
            Ok(())
        });
        found.await
    }

    /// Looks at about `count` keys. Returns the next cursor, and the matching keys that have a row. They may be
    /// expired or flushed.
    async fn stored_keys(
        &mut self,
        mut from: ScanPosition,
        count: usize,
        scope: &Scope,
        filter: &KeyFilter<'_>,
    ) -> Done<KeyPage> {
        let (keyspace, link) = (self.tx.keyspace(), self.remote().link.clone());
        let (mut keys, mut key, mut seen, mut bytes, mut last) = (Vec::new(), Vec::new(), 0, 0, None);
        while from.slot().0 < SLOT_COUNT {
            let end = link.slots_of(link.group_of(from.slot())).end;
            let (first, after) = (from.first_row(keyspace), start_of(Some(end)).first_row(keyspace));
            let mut rows = self.tx.scan_range(&Elements::ALL, &first, Some(&after), false)?;
            rows.expect(count.saturating_sub(seen));
            while let Some((row, _)) = rows.next(&mut self.tx).await? {
                key.clear();
                let Some(cursor) = decode_row(row, &mut key).map(|parts| parts.position.cursor()) else {
                    continue;
                };
                // Keys with one cursor share a window.
                if last.replace(cursor) != Some(cursor) && (seen >= count || bytes >= PAGE_BYTES_MAX) {
                    return Ok((cursor, keys));
                }
                (seen, bytes) = (seen + 1, bytes + key.len());
                if filter.accepts_name(&key) {
                    keys.push(key.clone());
                }
                link.pace().await;
            }
            from = start_of(scope.first_from(end));
        }
        Ok((0, keys))
    }

    /// Like [`Session::run`], for a flush that covers only `scope`. All flushes of a job must have one scope.
    ///
    /// # Errors
    /// Why the job must end at once.
    #[inline(never)]
    pub fn flush<'a>(
        &'a mut self,
        (keyspace, scope): (Keyspace, &'a Scope),
        flush: Operation<'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, Abort>> {
        Box::pin(async move {
            let link = self.remote().link.clone();
            let groups = scope.groups(&link);
            if !self.may_flush || groups.len() == link.groups().len() {
                return self.run(keyspace, flush).await;
            }
            let spared = self.tx.confine_flushes(groups).await;
            let reply = self.run(keyspace, flush).await?;
            self.tx.restore_writes(spared).await;
            Ok(reply)
        })
    }
}

/// The first position of a slot. `None` stands for the end of all slots.
fn start_of(slot: Option<u16>) -> ScanPosition {
    ScanPosition(u64::from(slot.unwrap_or(SLOT_COUNT)) << 48)
}
