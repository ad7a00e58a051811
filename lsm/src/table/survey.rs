//! What stands in the files of a tree, without changing a byte: for people who look into the rows of a server that is not
//! running.

use std::collections::BTreeMap;

use pinion_io::collect::CollectTree as _;
use pinion_io::crypto::{DataKey, Keys};
use xxhash_rust::xxh3::xxh3_64;

use super::TableInfo;
use super::block::Block;
use super::envelope::{self, EnvelopeAddress, Kind};
use super::filter::Filter;
use super::footer::{FOOTER_BYTES, Footer};
use super::index::{Handle, Index};
use super::partition::Extent;
use crate::blob::{BlobInfo, BlobRef, garbage};
use crate::cell::{Cell, Stored};
use crate::error::{Flaw, OpenError, ReadError};
use crate::flush_point::FlushPoint;
use crate::format::{
    FileNumber, Origin, blob_path, corruption, manifest_name, manifest_path, number_of_name, table_name,
    table_path, tree_dir, tree_of_dir,
};
use crate::hash::hash_of;
use crate::ids::{Timestamp, TreeId};
use crate::manifest;
use crate::slab::{Piece, Slab};

/// The name of the directory of a tree, within the data directory.
#[must_use]
pub fn dir_name(tree: TreeId) -> String {
    tree_dir(tree)
}

/// The tree whose directory has this name.
#[must_use]
pub fn tree_named(name: &str) -> Option<TreeId> {
    tree_of_dir(name)
}

/// The number of the table whose file has this name.
#[must_use]
pub fn table_named(name: &str) -> Option<u64> {
    number_of_name(name).filter(|&number| table_name(number) == name).map(|number| number.0)
}

/// A tree as its manifest describes it.
#[derive(Clone, Debug)]
pub struct Described {
    /// The tree.
    pub tree: TreeId,
    /// The manifest, relative to the data directory.
    pub manifest: String,
    /// How many edits it holds.
    pub edits: usize,
    /// Whether the write of its last edit was cut short.
    pub torn: bool,
    /// How far the tables reach in the log.
    pub flush_point: FlushPoint,
    /// No file has this number or a higher one.
    pub next_number: u64,
    /// The tables, by number.
    pub tables: Vec<DescribedTable>,
    /// The blob files, by number.
    pub blobs: Vec<DescribedBlobs>,
}

/// A table as the manifest describes it. Several may share a file: each is the part between its first and its last key, and
/// what is counted is counted of the whole file.
#[derive(Clone, Debug)]
pub struct DescribedTable {
    /// The file, relative to the data directory.
    pub file: String,
    /// The number of the file.
    pub number: u64,
    /// Its level.
    pub level: usize,
    /// Bytes of the file.
    pub bytes: u64,
    /// Its rows.
    pub rows: u64,
    /// How many of them say that a key is gone.
    pub tombstones: u64,
    /// The lowest and the highest timestamp.
    pub at: (Timestamp, Timestamp),
    /// The first and the last key.
    pub keys: (Vec<u8>, Vec<u8>),
    info: TableInfo,
    /// The blob files to which its rows refer, by the names that they have there.
    blobs: BTreeMap<FileNumber, BlobInfo>,
}

/// A blob file as the manifest describes it.
#[derive(Clone, Debug)]
pub struct DescribedBlobs {
    /// The file, relative to the data directory.
    pub file: String,
    /// Bytes of its blobs.
    pub bytes: u64,
    /// How many of them tables refer to.
    pub live_bytes: u64,
    info: BlobInfo,
}

/// The name of the manifest that counts, from the bytes of `CURRENT`.
///
/// # Errors
/// When they are damaged, or of a newer version.
pub fn current(tree: TreeId, bytes: &[u8]) -> Result<String, OpenError> {
    let path = format!("{}/{}", tree_dir(tree), manifest::CURRENT);
    manifest::named_by(tree, &path, bytes).map(manifest_name)
}

/// What a manifest says, from its name and the bytes of the whole file.
///
/// # Errors
/// When they are damaged or of a newer version, or when a key is missing.
pub fn describe(keys: &Keys, tree: TreeId, name: &str, bytes: &[u8]) -> Result<Described, OpenError> {
    let missing = || corruption(&format!("{}/{name}", tree_dir(tree)), 0, Flaw::Missing, 1u64, 0u64);
    let number = number_of_name(name).ok_or_else(missing)?;
    let (state, edits, torn) = manifest::add_up(tree, number, bytes, keys)?;
    let table = |(level, info): (usize, TableInfo)| DescribedTable {
        file: table_path(tree, info.file),
        number: info.file.0,
        level,
        bytes: info.bytes,
        rows: info.rows,
        tombstones: info.tombstones,
        at: (info.at_min, info.at_max),
        keys: (info.min.clone(), info.max.clone()),
        blobs: info.blobs.iter().map(|share| (share.name, state.blobs[&share.file].clone())).collect_tree(),
        info,
    };
    let live = garbage::live(state.tables.values().map(|(_, table)| table));
    let blobs = |info: BlobInfo| DescribedBlobs {
        file: blob_path(tree, info.number),
        bytes: info.blob_bytes,
        live_bytes: live.get(&info.number).copied().unwrap_or(0),
        info,
    };
    Ok(Described {
        tree,
        manifest: manifest_path(tree, number),
        edits,
        torn,
        flush_point: state.flush_point,
        next_number: state.next_number,
        blobs: state.blobs.values().cloned().map(blobs).collect(),
        tables: state.tables.values().cloned().map(table).collect(),
    })
}

/// A row of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SurveyedRow<'a> {
    /// Where its block stands in the file, in bytes.
    pub offset: u64,
    /// Its key, as it stands in the tree.
    pub key: &'a [u8],
    /// Its timestamp.
    pub at: Timestamp,
    /// What it holds.
    pub cell: SurveyedCell<'a>,
}

/// What a row of a table holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SurveyedCell<'a> {
    /// The cell itself.
    Here(Cell<'a>),
    /// Where its value is.
    Blob(BlobPlace),
}

/// Where a value is in a blob file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobPlace {
    tree: TreeId,
    number: FileNumber,
    origin: Origin,
    blob: BlobRef,
}

impl BlobPlace {
    /// The file, relative to the data directory.
    #[must_use]
    pub fn file(&self) -> String {
        blob_path(self.tree, self.number)
    }

    /// Where its envelope begins in the file, in bytes.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.blob.offset
    }

    /// Bytes of the value.
    #[must_use]
    pub const fn value_bytes(&self) -> u32 {
        self.blob.value_bytes
    }

    /// The value, from the bytes of the whole file. [`DescribedTable::value`] also reads encrypted files.
    ///
    /// # Errors
    /// When it is damaged, or of a newer version.
    pub fn value(&self, bytes: &[u8]) -> Result<Vec<u8>, ReadError> {
        self.open(bytes, None)
    }

    fn open(&self, bytes: &[u8], key: Option<&DataKey>) -> Result<Vec<u8>, ReadError> {
        let (path, blob) = (self.file(), self.blob);
        let place = EnvelopeAddress { file: &path, origin: self.origin, offset: blob.offset, key };
        let handle = Handle { offset: blob.offset, bytes: blob.stored_bytes };
        blob.open(bytes_at(&path, bytes, handle)?, place, &Slab::new()).map(|value| value.to_vec())
    }
}

impl DescribedTable {
    /// The value that a row of this table refers to, from the bytes of the whole blob file.
    ///
    /// # Errors
    /// When it is damaged, or of a newer version.
    pub fn value(&self, place: &BlobPlace, bytes: &[u8]) -> Result<Vec<u8>, ReadError> {
        place.open(bytes, self.blobs.get(&place.blob.file).and_then(|file| file.key.data_key()))
    }
}

/// Checks the bytes of a whole blob file.
///
/// # Errors
/// When they are not those that the manifest describes.
pub fn check_blobs(described: &DescribedBlobs, bytes: &[u8]) -> Result<(), ReadError> {
    let DescribedBlobs { file, info, .. } = described;
    if bytes.len() as u64 != info.file_bytes() {
        return Err(corruption(file, 0, Flaw::Length, info.file_bytes(), bytes.len()).into());
    }
    let found = xxh3_64(bytes);
    if found != info.file_hash {
        return Err(corruption(file, 0, Flaw::Checksum, info.file_hash, found).into());
    }
    Ok(())
}

/// What a table holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// Data blocks.
    pub blocks: usize,
    /// Rows.
    pub rows: u64,
    /// Different keys.
    pub keys: u64,
    /// Rows that say that a key is gone.
    pub tombstones: u64,
}

/// Checks the bytes of a whole table, and gives each row to `with` in order until it answers `false`: every checksum, the
/// hash of the file, the order and counts of rows, that the filter lets every key pass, and that footer and index repeat
/// what the manifest says, if it names the table. Of a table that is a part of its file only its own rows are given. What was not
/// walked is not checked.
///
/// # Errors
/// The first damage, with its place, or what a newer version wrote.
pub fn walk_table(
    tree: TreeId,
    number: u64,
    described: Option<&DescribedTable>,
    bytes: &[u8],
    with: &mut dyn FnMut(SurveyedRow<'_>) -> bool,
) -> Result<Counted, ReadError> {
    let info = described.map(|described| &described.info);
    let number = FileNumber(number);
    let origin = info.map_or(Origin { tree, number }, |info| info.origin);
    let blobs = described.map(|described| &described.blobs);
    let key = info.and_then(|info| info.key.data_key());
    let file = File { path: table_path(tree, number), tree, origin, key, blobs, bytes, slab: Slab::new() };
    let footer = file.footer(info)?;
    let mut own = |row: SurveyedRow<'_>| !info.is_none_or(|info| info.covers(row.key)) || with(row);
    let mut walk =
        Walk { counted: Counted::default(), last: None, at_min: Timestamp(u64::MAX), at_max: Timestamp(0) };
    for extent in file.extents(&footer, info)? {
        let (filter, index) = file.meta(&extent)?;
        for block in 0..index.len() {
            if !file.rows(index.handle(block), (&extent, &filter), &mut walk, &mut own)? {
                return Ok(walk.counted);
            }
            walk.counted.blocks += 1;
        }
    }
    file.whole(&footer, &walk)?;
    Ok(walk.counted)
}

struct File<'a> {
    path: String,
    tree: TreeId,
    origin: Origin,
    key: Option<&'a DataKey>,
    /// Those that its rows may name; any of its tree if nobody knows.
    blobs: Option<&'a BTreeMap<FileNumber, BlobInfo>>,
    bytes: &'a [u8],
    slab: Slab,
}

fn bytes_at<'a>(path: &str, bytes: &'a [u8], handle: Handle) -> Result<&'a [u8], ReadError> {
    let start = usize::try_from(handle.offset).unwrap_or(usize::MAX);
    let end = start.saturating_add(handle.bytes as usize);
    let short = || corruption(path, handle.offset, Flaw::Length, end as u64, bytes.len()).into();
    bytes.get(start..end).ok_or_else(short)
}

struct Walk {
    counted: Counted,
    last: Option<(Vec<u8>, Timestamp)>,
    at_min: Timestamp,
    at_max: Timestamp,
}

impl File<'_> {
    fn broken(&self, offset: u64, what: Flaw, expected: u64, found: u64) -> ReadError {
        corruption(&self.path, offset, what, expected, found).into()
    }

    fn part(&self, handle: Handle, kind: Kind) -> Result<(Piece, usize), ReadError> {
        let bytes = bytes_at(&self.path, self.bytes, handle)?;
        let place =
            EnvelopeAddress { file: &self.path, origin: self.origin, offset: handle.offset, key: self.key };
        let (piece, len, _) = envelope::open(bytes, kind, place, &self.slab)?;
        Ok((piece, len))
    }

    fn footer(&self, info: Option<&TableInfo>) -> Result<Footer, ReadError> {
        let len = self.bytes.len() as u64;
        if let Some(info) = info.filter(|info| info.bytes != len) {
            return Err(self.broken(0, Flaw::Length, info.bytes, len));
        }
        let Some(footer_at) = self.bytes.len().checked_sub(FOOTER_BYTES) else {
            return Err(self.broken(0, Flaw::Length, FOOTER_BYTES as u64, len));
        };
        let footer = Footer::decode(&self.bytes[footer_at..], &self.path, self.origin, footer_at as u64)?;
        if let Some(info) = info {
            let told = (info.rows, info.tombstones, info.at_min, info.at_max, info.file_hash);
            if told != (footer.rows, footer.tombstones, footer.at_min, footer.at_max, footer.file_hash) {
                let (expected, found) = (info.file_hash, footer.file_hash);
                return Err(self.broken(footer_at as u64, Flaw::Identity, expected, found));
            }
        }
        Ok(footer)
    }

    fn extents(&self, footer: &Footer, info: Option<&TableInfo>) -> Result<Vec<Extent>, ReadError> {
        let keys = info.map(TableInfo::file_keys);
        let extents = if let Some(handle) = footer.directory() {
            let (piece, len) = self.part(handle, Kind::Directory)?;
            Extent::decode_all(&piece[..len], handle.offset, keys)
        } else {
            let (piece, len) = self.part(footer.index, Kind::Index)?;
            keys.or_else(|| Index::span(&piece[..len])).map(|keys| vec![Extent::only(footer, keys)])
        };
        extents.ok_or_else(|| self.broken(footer.index.offset, Flaw::Layout, 0, 0))
    }

    fn meta(&self, extent: &Extent) -> Result<(Filter, Index), ReadError> {
        let layout = |handle: Handle| self.broken(handle.offset, Flaw::Layout, 0, 0);
        let (piece, len) = self.part(extent.filter, Kind::Filter)?;
        let filter = Filter::parse(piece, len).ok_or_else(|| layout(extent.filter))?;
        let (piece, len) = self.part(extent.index, Kind::Index)?;
        Ok((filter, Index::parse(&piece[..len], extent).ok_or_else(|| layout(extent.index))?))
    }

    fn rows(
        &self,
        handle: Handle,
        (extent, filter): (&Extent, &Filter),
        walk: &mut Walk,
        with: &mut dyn FnMut(SurveyedRow<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let offset = handle.offset;
        let (piece, len) = self.part(handle, Kind::Data)?;
        let block = Block::parse(piece, len).map_err(|at| self.broken(offset, Flaw::Layout, 0, at as u64))?;
        let mut key = Vec::new();
        for number in 0..block.count() {
            block.copy_key(number, &mut key);
            let row = block.row(number);
            let (new_key, in_order) = match &walk.last {
                None => (true, true),
                Some((last, at)) => (*last != key, *last < key || *last == key && *at > row.at),
            };
            if !in_order || key < extent.min || key > extent.max || !filter.may_hold(hash_of(&key)) {
                return Err(self.broken(offset, Flaw::Order, 0, number as u64));
            }
            walk.counted.rows += 1;
            walk.counted.keys += u64::from(new_key);
            walk.counted.tombstones += u64::from(row.cell.is_tombstone());
            (walk.at_min, walk.at_max) = (walk.at_min.min(row.at), walk.at_max.max(row.at));
            let cell = match row.cell {
                Stored::Here(cell) => SurveyedCell::Here(cell),
                Stored::Blob(blob) => SurveyedCell::Blob(self.blob_at(offset, BlobRef::decode(blob))?),
            };
            let go_on = with(SurveyedRow { offset, key: &key, at: row.at, cell });
            let (last, at) = walk.last.get_or_insert_default();
            last.clone_from(&key);
            *at = row.at;
            if !go_on {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Where the value of a row of the block at `offset` is.
    fn blob_at(&self, offset: u64, blob: BlobRef) -> Result<BlobPlace, ReadError> {
        let (tree, name) = (self.tree, blob.file);
        let (number, origin) = match self.blobs.map(|blobs| blobs.get(&name)) {
            None => (name, Origin { tree, number: name }),
            Some(Some(file)) => (file.number, file.origin),
            Some(None) => return Err(self.broken(offset, Flaw::Blob, 0, name.0)),
        };
        Ok(BlobPlace { tree, number, origin, blob })
    }

    /// What only the whole file shows.
    fn whole(&self, footer: &Footer, walk: &Walk) -> Result<(), ReadError> {
        let footer_at = (self.bytes.len() - FOOTER_BYTES) as u64;
        let Counted { rows, keys, tombstones, .. } = walk.counted;
        for (expected, found) in [(footer.rows, rows), (footer.keys, keys), (footer.tombstones, tombstones)] {
            if expected != found {
                return Err(self.broken(footer_at, Flaw::Rows, expected, found));
            }
        }
        if (footer.at_min, footer.at_max) != (walk.at_min, walk.at_max) {
            return Err(self.broken(footer_at, Flaw::Span, footer.at_max.0, walk.at_max.0));
        }
        let found = xxh3_64(&self.bytes[..self.bytes.len() - FOOTER_BYTES]);
        if found != footer.file_hash {
            return Err(self.broken(0, Flaw::Checksum, footer.file_hash, found));
        }
        Ok(())
    }
}
