//! A *layer* is a sorted run of written and deleted rows. It is stored in *chunks* of two objects each.
//!
//! One object has the row keys with a fingerprint of each value, and the other has the values. An
//! incremental backup therefore reads only the keys of the earlier ones.

use std::collections::VecDeque;

use pinion_state::snapshot::{Change, locate};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::repository::{Point, Repository};

/// A chunk ends when its keys or its values reach these sizes.
const KEYS_BYTES: usize = 1 << 20;
const VALUES_BYTES: usize = 8 << 20;
/// The length of the value of a deleted row.
const DELETED: u32 = u32::MAX;
pub(super) const FOLDER: &str = "layers";

/// The stored part of a layer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Layer {
    pub id: String,
    pub chunks: u64,
    pub written_rows: u64,
    pub deleted_rows: u64,
    /// The size of its objects.
    pub bytes: u64,
}

impl Layer {
    fn object(&self, chunk: u64, part: &str) -> String {
        format!("{FOLDER}/{}/{chunk:08}.{part}", self.id)
    }

    /// Checks that all its objects exist, without reading them.
    pub fn check_presence(&self, repository: &Repository) -> Result<(), String> {
        let folder = format!("{FOLDER}/{}", self.id);
        let names = repository.store.list(&folder)?;
        let mut objects =
            (0..self.chunks).flat_map(|chunk| ["keys", "values"].map(|part| self.object(chunk, part)));
        let missing = objects
            .find(|object| names.binary_search_by(|name| name[..].cmp(&object[folder.len() + 1..])).is_err());
        missing.map_or(Ok(()), |object| Err(format!("{} is missing", repository.store.describe(&object))))
    }

    fn read_keys(&self, repository: &Repository, point: &Point, chunk: u64) -> Result<Vec<Entry>, String> {
        let name = self.object(chunk, "keys");
        decode_keys(&repository.get(&name, point)?).ok_or_else(|| repository.foreign(&name))
    }

    /// Reads a chunk, and checks each value against its fingerprint.
    pub fn read(&self, repository: &Repository, point: &Point, chunk: u64) -> Result<Chunk, String> {
        let (entries, name) = (self.read_keys(repository, point, chunk)?, self.object(chunk, "values"));
        let chunk = Chunk { entries, values: repository.get(&name, point)? };
        let bytes: usize = chunk.entries.iter().filter_map(|entry| entry.value).map(|(len, _)| len).sum();
        let fits = |(entry, (_, value)): (&Entry, Change<'_>)| {
            entry.value == value.map(|value| describe(value, point.seed))
        };
        if bytes == chunk.values.len() && chunk.entries.iter().zip(chunk.rows()).all(fits) {
            Ok(chunk)
        } else {
            Err(repository.foreign(&name))
        }
    }
}

/// The length and the fingerprint of a value.
pub(super) type Fingerprint = (usize, u64);

pub(super) fn describe(value: &[u8], seed: u64) -> Fingerprint {
    (value.len(), xxh3_64_with_seed(value, seed))
}

/// A row without its value.
struct Entry {
    key: Vec<u8>,
    /// `None` if the row is deleted.
    value: Option<Fingerprint>,
}

fn decode_keys(mut input: &[u8]) -> Option<Vec<Entry>> {
    fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
        input.split_off(..N)?.try_into().ok()
    }
    let mut entries: Vec<Entry> = Vec::new();
    while !input.is_empty() {
        let len = u32::from_le_bytes(take(&mut input)?);
        let key = input.split_off(..len as usize)?.to_vec();
        let value = match u32::from_le_bytes(take(&mut input)?) {
            DELETED => None,
            len => Some((len as usize, u64::from_le_bytes(take(&mut input)?))),
        };
        locate(&key).filter(|_| entries.last().is_none_or(|last| last.key < key))?;
        entries.push(Entry { key, value });
    }
    Some(entries)
}

/// The rows of a chunk.
pub(super) struct Chunk {
    entries: Vec<Entry>,
    values: Vec<u8>,
}

impl Chunk {
    pub fn rows(&self) -> impl Iterator<Item = Change<'_>> {
        let mut values = &self.values[..];
        self.entries
            .iter()
            .map(move |entry| (&entry.key[..], entry.value.and_then(|(len, _)| values.split_off(..len))))
    }
}

/// Writes a layer.
pub(super) struct Writer<'a> {
    repository: &'a Repository,
    seed: u64,
    /// What is stored.
    pub stored: Layer,
    keys: Vec<u8>,
    values: Vec<u8>,
    /// The rows of the open chunk that are deleted, and those that are written.
    rows: [u64; 2],
    last_key: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub fn new(repository: &'a Repository, id: String, seed: u64) -> Self {
        let stored = Layer { id, ..Layer::default() };
        Self {
            repository,
            seed,
            stored,
            keys: Vec::new(),
            values: Vec::new(),
            rows: [0; 2],
            last_key: Vec::new(),
        }
    }

    pub fn add(&mut self, (key, value): Change<'_>) -> Result<(), String> {
        if *key <= *self.last_key || locate(key).is_none() {
            return Err("the server sent rows that this version does not understand: use the pinionctl of the server's version".to_owned());
        }
        key.clone_into(&mut self.last_key);
        self.keys.extend((key.len() as u32).to_le_bytes());
        self.keys.extend_from_slice(key);
        self.keys.extend(value.map_or(DELETED, |value| value.len() as u32).to_le_bytes());
        if let Some(value) = value {
            self.keys.extend(describe(value, self.seed).1.to_le_bytes());
            self.values.extend_from_slice(value);
        }
        self.rows[usize::from(value.is_some())] += 1;
        if self.keys.len() >= KEYS_BYTES || self.values.len() >= VALUES_BYTES {
            self.end_chunk()
        } else {
            Ok(())
        }
    }

    /// Stores the open chunk, if it has rows.
    pub fn end_chunk(&mut self) -> Result<(), String> {
        if self.keys.is_empty() {
            return Ok(());
        }
        let Self { repository, stored, .. } = self;
        let values = repository.put(&stored.object(stored.chunks, "values"), &self.values)?;
        let keys = repository.put(&stored.object(stored.chunks, "keys"), &self.keys)?;
        let [deleted, written] = std::mem::take(&mut self.rows);
        (stored.chunks, stored.bytes) = (stored.chunks + 1, stored.bytes + keys + values);
        (stored.written_rows, stored.deleted_rows) =
            (stored.written_rows + written, stored.deleted_rows + deleted);
        self.keys.clear();
        self.values.clear();
        Ok(())
    }
}

/// Walks over the keys of the rows that some layers leave. It holds the keys of one chunk of each layer.
pub(super) struct Merge<'a> {
    repository: &'a Repository,
    point: &'a Point,
    /// Each layer, the number of its next chunk, and the rest of the current one. Newest first.
    inputs: Vec<(Layer, u64, VecDeque<Entry>)>,
}

impl<'a> Merge<'a> {
    /// The layers are those of `point`, oldest first.
    pub fn new(repository: &'a Repository, point: &'a Point, layers: Vec<Layer>) -> Self {
        Self {
            repository,
            point,
            inputs: layers.into_iter().rev().map(|layer| (layer, 0, VecDeque::new())).collect(),
        }
    }

    /// Takes the next row, unless it lies after `last`.
    pub fn next_up_to(&mut self, last: Option<&[u8]>) -> Result<Option<(Vec<u8>, Fingerprint)>, String> {
        loop {
            for (layer, chunk, entries) in &mut self.inputs {
                while entries.is_empty() && *chunk < layer.chunks {
                    *entries = layer.read_keys(self.repository, self.point, *chunk)?.into();
                    *chunk += 1;
                }
            }
            // Of equal keys, it takes the first, which is the newest.
            let fronts =
                self.inputs.iter_mut().map(|(.., entries)| entries).filter(|entries| !entries.is_empty());
            let first = fronts.min_by(|one, other| one[0].key.cmp(&other[0].key));
            let is_due = |entry: &mut Entry| last.is_none_or(|last| *entry.key <= *last);
            let Some(entry) = first.and_then(|entries| entries.pop_front_if(is_due)) else { return Ok(None) };
            self.inputs
                .iter_mut()
                .for_each(|(.., entries)| drop(entries.pop_front_if(|older| older.key == entry.key)));
            if let Some(value) = entry.value {
                return Ok(Some((entry.key, value)));
            }
        }
    }
}
