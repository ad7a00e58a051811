//! Reads the keys and function libraries of a pinned snapshot of Pinion.
//!
//! The server returns rows, as for a backup. The metadata rows and the element rows of a database are
//! in the same order of keys, so one pass over both joins them. The rows of one key are in memory at a time.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use pinion_io::Ticks;
use pinion_io::disk::{Disk, run_until};
use pinion_io::task::Tasks;
use pinion_lsm::{Cache, Engine, Tree, TreeId};
use pinion_state::Row;
use pinion_state::rdb::{self, kind};
use pinion_state::snapshot::{LiveKey, Page, locate};
use pinion_state::{Keyspace, RowKind, SYSTEM_DATABASE};
use pinion_testkit::disk::{Faults, SimDisk};

use super::Key;
use super::value::Stored;
use crate::backup::source::{Failure, Snapshot, Source};

/// A row key and its cell.
type OwnedRow = (Vec<u8>, Vec<u8>);

/// Reads the rows of one keyspace in order, and skips those that nobody asks for.
struct Cursor<'a> {
    snapshot: &'a Snapshot,
    /// The rest of the last page.
    rows: VecDeque<OwnedRow>,
    /// Where the next page begins, unless the keyspace has ended.
    next: Option<Vec<u8>>,
}

impl<'a> Cursor<'a> {
    fn new(snapshot: &'a Snapshot, keyspace: Keyspace) -> Self {
        Self { snapshot, rows: VecDeque::new(), next: Some(keyspace.prefix().to_vec()) }
    }

    /// The next row in `range`. The rows before it are skipped for good.
    fn next_in(&mut self, source: &mut Source, range: &Range<Vec<u8>>) -> Result<Option<OwnedRow>, Failure> {
        loop {
            while let Some(row) = self.rows.pop_front_if(|(key, _)| *key < range.end) {
                if row.0 >= range.start {
                    return Ok(Some(row));
                }
            }
            let Some(next) = self.next.as_ref().filter(|next| **next < range.end) else { return Ok(None) };
            let page = source.page(self.snapshot, None, next.max(&range.start))?;
            let page = Page::decode(&page).map_err(|_| source.unexpected())?;
            self.rows.extend(page.rows.iter().filter_map(|(key, cell)| Some((key.to_vec(), cell?.to_vec()))));
            self.next = page.next.map(<[u8]>::to_vec);
        }
    }
}

/// No client waits for the CPU, so tasks need no time slices.
struct Untimed;

impl Ticks for Untimed {
    fn now(&self) -> u64 {
        0
    }

    fn per_micro(&self) -> u64 {
        1
    }
}

/// What [`LiveKey::serialize`] runs on: an empty tree on a disk in memory.
struct Serializer {
    tree: Tree,
    _engine: Engine,
    tasks: Tasks,
    disk: Disk,
    driver: SimDisk,
}

impl Serializer {
    fn new() -> Self {
        let (disk, mut driver) = (Disk::new(), SimDisk::new(0, Faults::default()));
        let mut tasks = Tasks::new(Rc::new(Untimed));
        let engine = Engine::new(disk.clone(), tasks.spawner(), Cache::new(0), Default::default());
        let opened = run_until(&disk, &mut driver, Some(&mut tasks), engine.open_tree(TreeId(0)));
        let (tree, _) = opened.ok().and_then(Result::ok).expect("a disk in memory does not fail");
        Self { tree, _engine: engine, tasks, disk, driver }
    }

    /// Returns `None` if the rows are malformed.
    fn value(
        &mut self,
        snapshot: &Snapshot,
        key: &LiveKey<'_>,
        elements: Vec<OwnedRow>,
    ) -> Option<Stored<'static>> {
        let spawner = self.tasks.spawner();
        let work = key.serialize(elements, snapshot.level, &self.tree, &spawner);
        let mut body = run_until(&self.disk, &mut self.driver, Some(&mut self.tasks), work).ok()?.ok()?;
        // A task frees the rows of a large collection.
        self.tasks.run_all();
        let kind = body.remove(0);
        let version =
            if kind == kind::HASH_WITH_DEADLINES { rdb::VERSION_WITH_DEADLINES } else { rdb::VERSION };
        Some(Stored { kind, version, body: body.into(), deadline_ms: key.expiry_unix_ms() })
    }
}

/// Passes each key and its value to `receive`, one database after another.
pub fn keys(
    source: &mut Source,
    snapshot: &Snapshot,
    mut receive: impl FnMut(Key, Stored<'_>) -> Result<(), String>,
) -> Result<(), Failure> {
    let mut serializer = Serializer::new();
    for first in &snapshot.cursors {
        let (db, _) = locate(first).ok_or_else(|| source.unexpected())?;
        let keyspace = Keyspace::of_database(db);
        if db == SYSTEM_DATABASE || !first.starts_with(&keyspace.prefix()) {
            continue;
        }
        let all = first.clone()..Keyspace { id: db + 1, ..keyspace }.prefix().to_vec();
        let (mut keys, mut elements) =
            (Cursor::new(snapshot, keyspace), Cursor::new(snapshot, keyspace.elements()));
        while let Some((row_key, cell)) = keys.next_in(source, &all)? {
            let live = LiveKey::decode(&row_key, &cell, snapshot.cut).map_err(|_| source.unexpected())?;
            let Some(live) = live else { continue };
            let mut rows = Vec::new();
            if let Some(range) = live.element_rows() {
                while let Some(row) = elements.next_in(source, &range)? {
                    rows.push(row);
                }
            }
            let value = serializer.value(snapshot, &live, rows);
            let key = Key { db: db.into(), name: live.name };
            let value = value.ok_or_else(|| format!("cannot decode {key}: {}", source.unexpected()))?;
            receive(key, value)?;
        }
    }
    Ok(())
}

/// The source code of all function libraries.
pub fn libraries(source: &mut Source, snapshot: &Snapshot) -> Result<Vec<Vec<u8>>, Failure> {
    let keyspace = Keyspace::of_database(SYSTEM_DATABASE);
    let row_key = pinion_state::Key::new(pinion_script::LIBRARIES).row(keyspace, RowKind::Metadata);
    let only = row_key.to_vec()..[row_key.as_bytes(), &[0]].concat();
    let Some((_, cell)) = Cursor::new(snapshot, keyspace).next_in(source, &only)? else {
        return Ok(Vec::new());
    };
    let texts = Row::decode(&cell).ok().and_then(|row| pinion_script::library_texts(row.value));
    Ok(texts.ok_or_else(|| source.unexpected())?)
}
