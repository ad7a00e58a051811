//! Reclaiming what expired: the leader looks through the rows in the background, a page at a time, and proposes a `Reap` of
//! the keys it found. Each replica judges them again by the time of the entry.
//!
//! A sweep reads all rows of its group, so there is one only when something may have expired: by what the last one saw, and by what was
//! written since it began. Of rows that were opened, or came with a snapshot, nothing is known before the first.

use std::cell::RefCell;
use std::rc::Rc;

use pinion_lsm::{KeyRange, ReadError, Tree};
use pinion_wal::Mono;
use pinion_wal::task::{Class, Spawner};

use super::Groups;
use crate::apply::{Apply, FlushMarks};
use crate::encoding::key::{REDIS_KEYSPACE, RowKind, ScanPosition, decode_row};
use crate::limits::{PAGE_BYTES_MAX, REAP_PAUSE_MS, REAP_ROWS, REAP_WAIT_MS_MAX};
use crate::{Control, List, Row, Timestamp};

/// Where the sweep of a group stands.
#[derive(Default)]
pub(super) struct Sweep {
    /// Where the next page begins; 0 is the first.
    cursor: u64,
    /// Nobody looks: what has expired stays until it is written over.
    paused: bool,
    looking: bool,
    /// Not before.
    rest: Mono,
    found: Rc<RefCell<Option<Page>>>,
    /// The earliest expiry that this sweep has seen, or the last one, in milliseconds.
    earliest: Option<u64>,
}

/// What one page held.
struct Page {
    expired: Vec<Vec<u8>>,
    /// The earliest expiry, also of those: a `Reap` may be refused, or lost with its leader.
    earliest: Option<u64>,
    next: u64,
}

impl Sweep {
    /// When to look again, if there is a reason to.
    pub fn next_deadline(&self, apply: &Apply, now: Mono, time_ms: u64) -> Option<Mono> {
        if self.paused {
            return None;
        }
        if self.cursor > 0 || self.looking {
            return Some(self.rest);
        }
        // What has expired is in nobody's way: a second more does not matter.
        let expires = self.earliest.into_iter().chain(apply.expiry_ms_min()).min()?;
        let wait_ms = (expires > time_ms).then(|| (expires - time_ms).clamp(1_000, REAP_WAIT_MS_MAX));
        let due = wait_ms.map_or(self.rest, |wait_ms| now.plus_millis(wait_ms));
        Some(due.max(self.rest))
    }
}

impl Groups {
    /// Whether what has expired is looked for, and its memory reclaimed. Nobody finds it either way.
    pub fn set_reaping(&mut self, on: bool) {
        for at in 0..self.members.len() {
            self.members[at].sweep.paused = !on;
            self.members[at].collector.is_paused = !on;
            self.mark(at);
        }
    }

    /// Takes the page that was looked through, and begins the next one when it is time.
    pub(super) fn reap(&mut self, at: usize) {
        self.take_page(at);
        let (now, time_ms, pause_ms) = (self.now.mono, self.time_ms, self.options.reap_ms);
        let member = &mut self.members[at];
        let (sweep, apply) = (&mut member.sweep, &mut member.group.machine.apply);
        if sweep.looking || sweep.next_deadline(apply, now, time_ms).is_none_or(|due| now < due) {
            return;
        }
        // Tombstones take memory, too.
        if !apply.tree().room() {
            sweep.rest = now.plus_millis(pause_ms);
            return;
        }
        if sweep.cursor == 0 {
            apply.forget_expiries();
            sweep.earliest = None;
        }
        sweep.looking = true;
        let (tree, marks) = (apply.tree().clone(), apply.state().marks().clone());
        let time_ms = member.group.read_time(time_ms);
        let (found, cursor, spawner) = (sweep.found.clone(), sweep.cursor, self.spawner.clone());
        self.spawner.spawn(Class::Background, async move {
            *found.borrow_mut() = Some(look(&tree, &spawner, &marks, time_ms, cursor).await);
        });
    }

    fn take_page(&mut self, at: usize) {
        let (now, pause_ms) = (self.now.mono, self.options.reap_ms);
        let sweep = &mut self.members[at].sweep;
        let Some(page) = sweep.found.borrow_mut().take() else {
            if sweep.looking {
                sweep.rest = now.plus_millis(REAP_PAUSE_MS);
            }
            return;
        };
        sweep.looking = false;
        sweep.cursor = page.next;
        sweep.earliest = [sweep.earliest, page.earliest].into_iter().flatten().min();
        sweep.rest = now.plus_millis(if page.next == 0 { pause_ms } else { REAP_PAUSE_MS });
        if !page.expired.is_empty() {
            let keys: Vec<&[u8]> = page.expired.iter().map(Vec::as_slice).collect();
            // What is not proposed now is found again by the next sweep.
            self.propose_control(at, &Control::Reap { keys: List::new(&keys) });
        }
    }
}

/// Looks through a page of the newest rows, without those that a FLUSHALL hides. A row that cannot be read
/// ends the sweep: reads of clients report it. If the disk has failed, there will be another.
async fn look(tree: &Tree, spawner: &Spawner, marks: &FlushMarks, time_ms: u64, cursor: u64) -> Page {
    let from = ScanPosition(cursor).first_row(REDIS_KEYSPACE);
    let to = [REDIS_KEYSPACE.kind, REDIS_KEYSPACE.id + 1];
    let mut rows = tree.cursor(KeyRange { from: &from, to: Some(&to) }, Timestamp::MAX);
    let mut page = Page { expired: Vec::new(), earliest: None, next: 0 };
    let (mut looked, mut bytes, mut last) = (0, 0, None);
    loop {
        let row = match rows.next().await {
            Ok(Some(row)) => row,
            Err(ReadError::Disk(_)) => return Page { earliest: Some(0), ..page },
            Ok(None) | Err(_) => break,
        };
        let mut raw = Vec::new();
        let parts = decode_row(row.key, &mut raw).filter(|parts| parts.kind == RowKind::Metadata as u8);
        let Some(parts) = parts else { continue };
        let full = looked >= REAP_ROWS || bytes >= PAGE_BYTES_MAX;
        if full && last != Some(parts.position) {
            page.next = parts.position.0;
            break;
        }
        looked += 1;
        bytes += row.value.len();
        last = Some(parts.position);
        let expiry_ms = Row::decode(row.value).ok().and_then(|row| row.expiry_ms);
        let floor = marks.floor(parts.keyspace.id, parts.position.slot(), Timestamp::MAX);
        if let Some(expiry) = expiry_ms.filter(|_| row.at >= floor) {
            page.earliest = Some(page.earliest.map_or(expiry, |known| known.min(expiry)));
            if time_ms > expiry {
                bytes += raw.len();
                page.expired.push(raw);
            }
        }
        spawner.pace().await;
    }
    page
}
