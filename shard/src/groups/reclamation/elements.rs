//! The garbage collector for the element rows of deleted and replaced collections.
//!
//! Deleting a collection writes only its metadata row, and a blind SET does not even know that it
//! replaces one. So the leader sweeps the element keyspace in the background. It seeks from one
//! generation to the next, and looks up whether the key still refers to it. For a dead generation
//! it logs [`Reclaim`] operations, whose tombstones compaction later drops along with the rows.
//!
//! Logged deletions need no further safety argument: snapshot reads, replays and replica copies
//! treat them like any other write. The price is one tombstone per element.
//!
//! The sweep also logs an [`HReap`] for each hash that may have expired fields. It logs an
//! [`XSweep`] for each stream whose first row says that it has trimmed rows.
//!
//! The rows that a command in steps has spilled look like a dead generation. A pass therefore skips the
//! generations that were written under the [lock](StepLocks) of such a command. Every other generation
//! that is dead in its snapshot stays dead, so a `Reclaim` waits for no lock on its key.
//!
//! A sweep begins only if the group may have element rows and was written to since the last one, if the
//! last one skipped something, or if a field that the last one saw has expired since.

use pinion_io::Mono;
use pinion_io::task::{Class, Join, Spawner};
use pinion_lsm::{Get, KeyRange, OwnedCell, ReadError, Timestamp, Tree, View};
use pinion_state::apply::{DatabaseMap, FlushMarks};
use pinion_state::encoding::key::{element_prefix, prefix_end};
use pinion_state::limits::{EXPIRED_FIELDS_PER_PASS, PAGE_BYTES_MAX, REAP_PAUSE_MS};
use pinion_state::members::Level;
use pinion_state::operation::hash::{Deadlines, HReap};
use pinion_state::operation::reclaim::Reclaim;
use pinion_state::operation::stream::{GARBAGE_ROW, XSweep};
use pinion_state::operation::{Encode, Sequence};
use pinion_state::{
    BatchBuilder, Key, KeyType, Keyspace, Kind, Origin, REDIS_KEYSPACE, RowKind, decode_element,
};

use crate::group::{Group, StepLocks};
use crate::groups::env::Env;
use crate::limits::{COLLECT_GENERATIONS, COLLECT_REST_FACTOR, COLLECT_ROWS};

/// How often the collector looks whether its pass or its proposal has finished, in milliseconds.
const POLL_MS: u64 = 1;
/// The longest wait for the deadline of a field, in milliseconds. The oracle's time may jump meanwhile.
const FIELD_WAIT_MS_MAX: u64 = 3_600_000;

/// The progress of one group's sweep.
#[derive(Default)]
pub(super) struct Collector {
    pub is_paused: bool,
    /// The row key at which the next pass begins. `None` between sweeps.
    position: Option<Vec<u8>>,
    pass: Option<Join<Result<Pass, ReadError>>>,
    /// The next pass waits until this timestamp, that of the last proposal, is published.
    proposed: Timestamp,
    /// Nothing happens before this time.
    rest: Mono,
    /// The published timestamp when the current or last sweep began.
    swept_at: Timestamp,
    /// Whether that sweep met an element row, or failed.
    saw_elements: bool,
    /// Its passes that found no garbage.
    idle_passes: u64,
    /// The oracle's time when that sweep began.
    swept_ms: u64,
    /// When the first field expires that the sweep has left in place.
    fields_due: Option<Mono>,
}

/// The result of examining some generations.
struct Pass {
    /// The operations that delete the garbage found.
    batch: BatchBuilder,
    saw_elements: bool,
    /// Whether it has left possible garbage in place because of a lock.
    has_skipped: bool,
    /// The earliest deadline in the hashes that the batch leaves alone.
    fields_due_ms: Option<u64>,
    /// Where the next pass begins. `None` at the end of the keyspace.
    next: Option<Vec<u8>>,
}

impl Collector {
    /// When the collector has something to do.
    pub fn next_deadline(&self, group: &Group) -> Option<Mono> {
        let apply = &group.machine.apply;
        let may_have_garbage =
            (self.saw_elements || apply.wrote_elements()) && apply.published() > self.swept_at;
        let is_enabled = !self.is_paused && group.configuration.members.level >= Level::MIN;
        let due = match self.position.is_some() || may_have_garbage {
            true => Some(self.rest),
            false => self.fields_due.map(|due| due.max(self.rest)),
        };
        due.filter(|_| is_enabled)
    }

    /// Ends a sweep that has to be repeated even if nothing is written.
    fn give_up(&mut self, rest: Mono) {
        (self.position, self.swept_at, self.saw_elements, self.rest) = (None, Timestamp::ZERO, true, rest);
    }

    /// Takes the result of the last pass, and begins the next one when it is due.
    pub(super) fn run(&mut self, group: &mut Group, env: &Env) {
        let (now, time_ms) = (env.now.mono, env.time_ms);
        if self.next_deadline(group).is_none_or(|due| now < due) {
            return;
        }
        self.rest = now.plus_millis(POLL_MS);
        if let Some(pass) = &self.pass {
            return pass.take().into_iter().for_each(|pass| self.conclude_pass(group, env, pass));
        }
        let Some(locks) = group.step_locks() else { return };
        // A proposal that was lost with a leadership is never published.
        let is_in_flight = group.has_proposed() && group.machine.apply.published() < self.proposed;
        let apply = &mut group.machine.apply;
        if is_in_flight || !apply.tree().room() || apply.tree().is_slowed() {
            return;
        }
        let from = self.position.get_or_insert_with(|| {
            (self.swept_at, self.saw_elements, self.idle_passes) = (apply.published(), false, 0);
            (self.swept_ms, self.fields_due) = (time_ms, None);
            apply.forget_elements();
            REDIS_KEYSPACE.elements().prefix().to_vec()
        });
        let (tree, snapshot) = (apply.tree().clone(), apply.published());
        let (view, marks, spawner) =
            (tree.view(snapshot), apply.state().marks().clone(), env.spawner.clone());
        let databases = apply.state().databases.clone();
        let sweeper = Sweeper {
            tree,
            view,
            snapshot,
            marks,
            databases,
            locks,
            spawner,
            time_ms,
            swept_ms: self.swept_ms,
        };
        self.pass = Some(env.spawner.spawn_join(Class::Background, sweeper.pass(from.clone())));
    }

    fn conclude_pass(&mut self, group: &mut Group, env: &Env, pass: Result<Pass, ReadError>) {
        let (now, rest_ms) = (env.now.mono, env.options.reap_ms);
        let estimated_ms = env.estimated_time_ms();
        let moment = env.moment(None);
        self.pass = None;
        // Client reads and the scrubber report damage.
        let Ok(Pass { batch, saw_elements, has_skipped, fields_due_ms, next }) = pass else {
            return self.give_up(now.plus_millis(rest_ms));
        };
        self.saw_elements |= saw_elements;
        if has_skipped {
            // A command that fails ends its locks without a write.
            self.swept_at = Timestamp::ZERO;
        }
        if let Some(due_ms) = fields_due_ms {
            let wait_ms = (due_ms + 1).saturating_sub(estimated_ms);
            let due = now.plus_millis(wait_ms.min(FIELD_WAIT_MS_MAX));
            self.fields_due = Some(self.fields_due.map_or(due, |other| other.min(due)));
            if wait_ms == 0 {
                // An idle core's time stands still. Timestamps come with the oracle's time.
                env.fetched.want(1);
            }
        }
        if batch.is_empty() {
            self.idle_passes += 1;
            self.rest = now.plus_millis(REAP_PAUSE_MS);
        } else {
            let batch = batch.finish(Kind::Maintenance, Origin::default());
            // Without timestamps the same pass is repeated. The attempt has asked for some.
            let Some(proposed) = group.propose_maintenance(batch, &moment) else {
                self.rest = now.plus_millis(REAP_PAUSE_MS);
                return;
            };
            self.proposed = proposed;
        }
        if next.is_none() {
            let scaled_ms = self.idle_passes * REAP_PAUSE_MS * COLLECT_REST_FACTOR;
            self.rest = now.plus_millis(if self.saw_elements { rest_ms.max(scaled_ms) } else { rest_ms });
        }
        self.position = next;
    }
}

/// Examines the element rows of a snapshot.
struct Sweeper {
    tree: Tree,
    view: View,
    snapshot: Timestamp,
    marks: FlushMarks,
    databases: DatabaseMap,
    locks: StepLocks,
    spawner: Spawner,
    time_ms: u64,
    /// Only fields that expired before this time hold the sweep at their hash.
    swept_ms: u64,
}

/// What the metadata row of a key says about one generation.
enum Use {
    Garbage,
    Referenced,
    /// It is a live hash with deadlines, and these are the bytes of its fields and values.
    Expiring(Deadlines, u64),
    /// It is a stream, which may have rows that it no longer refers to.
    Stream,
}

impl Sweeper {
    /// Under load, a whole pass takes many seconds. It must not keep flushed rows from eviction for that long (O1).
    fn is_done(&self, bytes: usize) -> bool {
        bytes >= PAGE_BYTES_MAX || self.view.pins_flushed_rows()
    }

    async fn pass(self, mut from: Vec<u8>) -> Result<Pass, ReadError> {
        let end = prefix_end(&[REDIS_KEYSPACE.elements().kind]);
        let mut pass = Pass {
            batch: BatchBuilder::reuse(Vec::new()),
            saw_elements: false,
            has_skipped: false,
            fields_due_ms: None,
            next: None,
        };
        let (mut rows_left, mut bytes) = (COLLECT_ROWS, 0);
        for _ in 0..COLLECT_GENERATIONS {
            let mut cursor = self.view.cursor(KeyRange { from: &from, to: Some(&end) });
            let Some(first) = cursor.next().await? else { return Ok(pass) };
            pass.saw_elements = true;
            let mut raw = Vec::new();
            let Some((generation, name)) = decode_element(first.key, &mut raw) else {
                from = [first.key, &[0]].concat();
                continue;
            };
            let keyspace = Keyspace::of_database(first.key[1]);
            // Each operation checks its key again, so a swap before it is applied does no harm.
            let named = Keyspace::of_database(self.databases.number_of(keyspace.id));
            if pass.batch.is_empty() {
                pass.batch = pass.batch.in_keyspace(named);
            } else if pass.batch.keyspace() != named {
                break;
            }
            let (key, mut names) = (Key::new(&raw), vec![name.to_vec()]);
            let (prefix, mut value_bytes) = (element_prefix(keyspace, &key, generation), first.value.len());
            from = prefix_end(&prefix);
            bytes += first.key.len() + first.value.len();
            // Compaction drops flushed rows by itself. A generation can be older than a flush in its own transaction.
            let is_flushed = first.at < self.marks.floor(keyspace.id, key.slot(), self.snapshot);
            let used =
                if is_flushed { Use::Referenced } else { self.use_of(keyspace, &key, generation).await? };
            let is_skipped = self.locks.spills_after(&key).is_some_and(|after| match used {
                Use::Referenced => false,
                Use::Garbage => first.at > after,
                // Their operations would wait at the gate, and delay the other keys of the batch.
                Use::Expiring(..) | Use::Stream => true,
            });
            if is_skipped {
                pass.has_skipped = true;
            } else if let Use::Expiring(deadlines, hash_bytes) = used {
                if deadlines.due_ms() < self.swept_ms {
                    pass.batch.push_operation(HReap { key }.encode().as_operation());
                    // One operation may not be enough, so the next pass looks at the hash again.
                    if deadlines.count > EXPIRED_FIELDS_PER_PASS || hash_bytes >= PAGE_BYTES_MAX as u64 {
                        from = prefix;
                        break;
                    }
                    rows_left = rows_left.saturating_sub(2 * deadlines.count as usize);
                    bytes += hash_bytes as usize;
                } else {
                    pass.fields_due_ms = pass.fields_due_ms.into_iter().chain([deadlines.due_ms()]).min();
                }
            } else if matches!(used, Use::Stream) && names[0] == GARBAGE_ROW {
                pass.batch.push_operation(XSweep { key, rows: COLLECT_ROWS as u64 }.encode().as_operation());
                // One operation may not be enough, so the next pass looks at the stream again.
                from = prefix;
                break;
            } else if matches!(used, Use::Garbage) {
                while let Some(row) = cursor.next().await?.filter(|row| row.key.starts_with(&prefix)) {
                    if names.len() >= rows_left || self.is_done(bytes) {
                        from = row.key.to_vec();
                        break;
                    }
                    bytes += row.key.len() + row.value.len();
                    value_bytes += row.value.len();
                    names.push(row.key[prefix.len()..].to_vec());
                    self.spawner.pace().await;
                }
                rows_left -= names.len();
                let mut packed = Vec::new();
                let names = Sequence::pack(names.iter().map(Vec::as_slice), &mut packed);
                let reclaim = Reclaim { key, generation: generation.0, bytes: value_bytes as u64, names };
                pass.batch.push_operation(reclaim.encode().as_operation());
            }
            if rows_left == 0 || self.is_done(bytes) {
                break;
            }
            self.spawner.pace().await;
        }
        Ok(Pass { next: Some(from), ..pass })
    }

    /// An expired key still refers to its generation, until it is reaped.
    async fn use_of(
        &self,
        keyspace: Keyspace,
        key: &Key<'_>,
        generation: Timestamp,
    ) -> Result<Use, ReadError> {
        let row = key.row(keyspace, RowKind::Metadata);
        let judge = |cell: pinion_lsm::Cell<'_>| {
            let pinion_lsm::Cell::Inline(cell) = cell else { return Use::Garbage };
            // A row that cannot be decoded keeps its elements.
            let Ok(row) = pinion_state::Row::decode(cell) else { return Use::Referenced };
            match (Deadlines::of_row(&row), row.totals()) {
                _ if row.generation != Some(generation) => Use::Garbage,
                (Some(deadlines), Some([_, bytes])) if !row.expired(self.time_ms) => {
                    Use::Expiring(deadlines, bytes)
                }
                _ if row.kind == KeyType::Stream => Use::Stream,
                _ => Use::Referenced,
            }
        };
        Ok(match self.view.get(&row, Tree::hash(&row), |_, cell| judge(cell)) {
            Get::Found(used) => used,
            Get::Absent => Use::Garbage,
            Get::OnDisk(probe) => self
                .tree
                .read(probe)
                .await?
                .map_or(Use::Garbage, |(_, cell): (_, OwnedCell)| judge(cell.borrow())),
        })
    }
}

#[cfg(test)]
mod tests {
    use pinion_io::disk::{Disk, block_on, run_until};
    use pinion_io::task::Tasks;
    use pinion_lsm::{Cache, Cell, Engine, FlushPoint, TreeId};
    use pinion_testkit::disk::{Faults, SimDisk};
    use pinion_wal::LogIndex;

    use super::*;
    use crate::group::tests::Still;

    /// O1
    #[test]
    fn a_pass_ends_when_its_rows_are_flushed() {
        let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
        let mut tasks = Tasks::new(std::rc::Rc::new(Still));
        let (spawner, snapshot) = (tasks.spawner(), Timestamp(1));
        let engine = Engine::new(disk.clone(), spawner.clone(), Cache::new(0), Default::default());
        let (tree, _) = block_on(&disk, &mut sim, Some(&mut tasks), engine.open_tree(TreeId(16))).unwrap();
        for key in [b"a", b"b", b"c"] {
            let row = [element_prefix(REDIS_KEYSPACE, &Key::new(key), snapshot), vec![1]].concat();
            tree.put(&row, Tree::hash(&row), snapshot, Cell::Inline(b"garbage"));
        }
        let sweeper = || Sweeper {
            tree: tree.clone(),
            view: tree.view(snapshot),
            snapshot,
            marks: FlushMarks::default(),
            databases: DatabaseMap::default(),
            locks: StepLocks::default(),
            spawner: spawner.clone(),
            time_ms: 0,
            swept_ms: 0,
        };
        let early = sweeper();
        tree.seal(FlushPoint { index: LogIndex(1), ..FlushPoint::default() });
        for second in 1..10 {
            engine.tick(Mono(0).plus_millis(second * 1_000));
            assert!(run_until(&disk, &mut sim, Some(&mut tasks), std::future::pending::<()>()).is_err());
        }
        assert_eq!(tree.flushed_index(), LogIndex(1));
        let mut from = Some(REDIS_KEYSPACE.elements().prefix().to_vec());
        for (sweeper, deletions) in [(early, 1), (sweeper(), 2)] {
            let pass = block_on(&disk, &mut sim, Some(&mut tasks), sweeper.pass(from.unwrap())).unwrap();
            assert_eq!(pass.batch.count(), deletions);
            from = pass.next;
        }
    }
}
