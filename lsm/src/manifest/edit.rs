//! Edits: what a record of a manifest says, as fields that readers may know or not.
//!
//! | field | bytes | |
//! |---|---|---|
//! | tag | 1 | |
//! | flags | 1 | bit 0: a reader that does not know the tag must refuse the file |
//! | length | 4 | |
//! | contents | | |
//!
//! | tag | contents |
//! |---|---|
//! | 1 tree | format version 4, creator version 4, tree 4: the first field of the first record |
//! | 2 next number | 8: no file has this number or a higher one |
//! | 3 boundary (the flush point) | index 8, term 8, state |
//! | 4 table added | level 1, tree 4, number 8, bytes 8, hash 8, rows 8, tombstones 8, timestamps 8 + 8, first key 4 + n, last key 4 + n |
//! | 5 table removed | number 8 |
//! | 6 blob file added | number 8, then tree 4 and number 8 under which it was written, bytes of blobs 8, hash 8 |
//! | 7 shares of a table that the edit has added | number 8, then of each blob file: its number in rows 8, number 8, bytes 8 |
//! | 10 part added | number 8, name of the file 8, bounds 1, first key 4 + n, last key 4 + n, then field 4 of the whole file |
//! | 11 shadowed rows of a table that the edit has added; need not be known | number 8, rows 8 |
//! | 12 key of a table or blob file that the edit has added | number 8, wrapped data key 64 |
//! | 13 [sealed edit](super::sealed), the only field of its record | a sealed message that holds the fields |
//!
//! The first record of a file holds the whole state; each later one changes it.

use bytes::Bytes;
use pinion_io::crypto::{FileKey, WrappedKey};
use pinion_wal::{LogIndex, Term};

use crate::blob::{BlobInfo, Share};
use crate::error::{Flaw, OpenError};
use crate::flush_point::FlushPoint;
use crate::format::{CREATOR_VERSION, FORMAT_VERSION, FileNumber, Origin, Put, Take, corruption};
use crate::ids::{Timestamp, TreeId};
use crate::table::TableInfo;

const MUST_KNOW: u8 = 1;

const TREE: u8 = 1;
const NEXT_NUMBER: u8 = 2;
const FLUSH_POINT: u8 = 3;
const TABLE_ADDED: u8 = 4;
const TABLE_REMOVED: u8 = 5;
const BLOBS_ADDED: u8 = 6;
const SHARES: u8 = 7;
const PART_ADDED: u8 = 10;
const SHADOWED: u8 = 11;
const FILE_KEY: u8 = 12;
pub(super) const SEALED: u8 = 13;

/// In the bounds of a part: it ends before its last key.
const OPEN: u8 = 1;

/// One atomic change of a tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Edit {
    /// In the first edit of a file.
    pub tree: Option<TreeId>,
    pub next_number: Option<FileNumber>,
    pub flush_point: Option<FlushPoint>,
    /// Tables with their levels.
    pub added: Vec<(usize, TableInfo)>,
    pub removed: Vec<FileNumber>,
    /// Blob files. They go with the last table that refers to them.
    pub blobs: Vec<BlobInfo>,
}

impl Edit {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(tree) = self.tree {
            let mut field = Vec::new();
            [FORMAT_VERSION, CREATOR_VERSION, tree.0].into_iter().for_each(|number| field.put_u32(number));
            put_field(&mut out, TREE, &field);
        }
        if let Some(number) = self.next_number {
            put_field(&mut out, NEXT_NUMBER, &number.0.to_le_bytes());
        }
        if let Some(flush_point) = &self.flush_point {
            let mut field = Vec::new();
            field.put_u64(flush_point.index.0);
            field.put_u64(flush_point.term.0);
            field.put(&flush_point.state);
            put_field(&mut out, FLUSH_POINT, &field);
        }
        for (level, table) in &self.added {
            let is_plain = table.is_plain();
            let (tag, mut field) =
                if is_plain { (TABLE_ADDED, Vec::new()) } else { (PART_ADDED, encode_part(table)) };
            encode_table(*level, table, &mut field);
            put_field(&mut out, tag, &field);
            put_key(&mut out, table.number, &table.key);
            if table.shadowed > 0 {
                put_field(
                    &mut out,
                    SHADOWED,
                    [table.number.0, table.shadowed].map(u64::to_le_bytes).as_flattened(),
                );
            }
            if !table.blobs.is_empty() {
                let shares = table.blobs.iter().flat_map(|share| [share.name.0, share.file.0, share.bytes]);
                let mut field = Vec::new();
                [table.number.0].into_iter().chain(shares).for_each(|number| field.put_u64(number));
                put_field(&mut out, SHARES, &field);
            }
        }
        for number in &self.removed {
            put_field(&mut out, TABLE_REMOVED, &number.0.to_le_bytes());
        }
        for BlobInfo { number, origin, blob_bytes, file_hash, key } in &self.blobs {
            let mut field = Vec::new();
            field.put_u64(number.0);
            field.put_u32(origin.tree.0);
            [origin.number.0, *blob_bytes, *file_hash].into_iter().for_each(|number| field.put_u64(number));
            put_field(&mut out, BLOBS_ADDED, &field);
            put_key(&mut out, *number, key);
        }
        out
    }

    /// Reads an edit that stands in `file` in the record that ends before `offset`.
    pub fn decode(bytes: &[u8], file: &str, offset: u64) -> Result<Self, OpenError> {
        let mut edit = Self::default();
        let mut take = Take::new(bytes);
        let broken = |at: usize| corruption(file, offset, Flaw::Layout, 0u64, at);
        while !take.rest.is_empty() {
            let at = bytes.len() - take.rest.len();
            let field = (|| Some((take.u8()?, take.u8()?, take.string()?)))();
            let (tag, flags, contents) = field.ok_or_else(|| broken(at))?;
            let known = edit.take_field(tag, contents, file)?.ok_or_else(|| broken(at))?;
            if !known && flags & MUST_KNOW != 0 {
                let (file, number) = (file.to_owned(), tag.into());
                return Err(OpenError::Unsupported { file, what: "the edit", number });
            }
        }
        Ok(edit)
    }

    fn added_as(&mut self, number: u64) -> Option<&mut TableInfo> {
        self.added.iter_mut().map(|(_, table)| table).rfind(|table| table.number.0 == number)
    }

    /// Answers whether the tag is known; `None` when the contents make no sense.
    fn take_field(&mut self, tag: u8, contents: &[u8], file: &str) -> Result<Option<bool>, OpenError> {
        let mut take = Take::new(contents);
        let taken = match tag {
            TREE => {
                let version = take.u32().unwrap_or(0);
                if version != FORMAT_VERSION {
                    let (file, number) = (file.to_owned(), version.into());
                    return Err(OpenError::Unsupported { file, what: "format version", number });
                }
                take.u32().and_then(|_creator| take.u32()).map(|tree| self.tree = Some(TreeId(tree)))
            }
            NEXT_NUMBER => take.u64().map(|number| self.next_number = Some(FileNumber(number))),
            FLUSH_POINT => (|| {
                let (index, term) = (LogIndex(take.u64()?), Term(take.u64()?));
                self.flush_point = Some(FlushPoint { index, term, state: Bytes::copy_from_slice(take.rest) });
                take.rest = &[];
                Some(())
            })(),
            TABLE_ADDED => decode_table(&mut take).map(|table| self.added.push(table)),
            PART_ADDED => decode_part(&mut take).map(|part| self.added.push(part)),
            TABLE_REMOVED => take.u64().map(|number| self.removed.push(FileNumber(number))),
            BLOBS_ADDED => (|| {
                let number = FileNumber(take.u64()?);
                let origin = Origin { tree: TreeId(take.u32()?), number: FileNumber(take.u64()?) };
                let (blob_bytes, file_hash) = (take.u64()?, take.u64()?);
                self.blobs.push(BlobInfo { number, origin, blob_bytes, file_hash, key: FileKey::default() });
                Some(())
            })(),
            SHARES => (|| {
                let table = self.added_as(take.u64()?)?;
                while !take.rest.is_empty() {
                    let (name, file) = (FileNumber(take.u64()?), FileNumber(take.u64()?));
                    table.blobs.push(Share { name, file, bytes: take.u64()? });
                }
                Some(())
            })(),
            SHADOWED => (|| {
                let table = self.added_as(take.u64()?)?;
                table.shadowed = take.u64().filter(|&rows| rows < table.rows)?;
                Some(())
            })(),
            FILE_KEY => (|| {
                let (number, wrapped) = (take.u64()?, std::mem::take(&mut take.rest).try_into().ok()?);
                let key = match self.blobs.last_mut().filter(|blobs| blobs.number.0 == number) {
                    Some(blobs) => &mut blobs.key,
                    None => &mut self.added_as(number)?.key,
                };
                *key = FileKey::locked(WrappedKey(wrapped));
                Some(())
            })(),
            _ => return Ok(Some(false)),
        };
        Ok(taken.filter(|()| take.rest.is_empty()).map(|()| true))
    }
}

fn put_key(out: &mut Vec<u8>, number: FileNumber, key: &FileKey) {
    if let Some(WrappedKey(wrapped)) = key.wrapped() {
        put_field(out, FILE_KEY, &[&number.0.to_le_bytes()[..], wrapped].concat());
    }
}

pub(super) fn put_field(out: &mut Vec<u8>, tag: u8, contents: &[u8]) {
    out.put_u8(tag);
    out.put_u8(if tag == SHADOWED { 0 } else { MUST_KNOW });
    out.put_string(contents);
}

fn encode_table(level: usize, table: &TableInfo, out: &mut Vec<u8>) {
    out.put_u8(u8::try_from(level).expect("there are a few levels"));
    out.put_u32(table.origin.tree.0);
    let TableInfo { bytes, file_hash, rows, tombstones, .. } = *table;
    let numbers = [table.origin.number.0, bytes, file_hash, rows, tombstones, table.at_min.0, table.at_max.0];
    numbers.into_iter().for_each(|number| out.put_u64(number));
    let (min, max) = table.file_keys();
    out.put_string(min);
    out.put_string(max);
}

fn decode_table(take: &mut Take<'_>) -> Option<(usize, TableInfo)> {
    let level = take.u8()?.into();
    let tree = TreeId(take.u32()?);
    let number = FileNumber(take.u64()?);
    let table = TableInfo {
        number,
        file: number,
        origin: Origin { tree, number },
        bytes: take.u64()?,
        file_hash: take.u64()?,
        rows: take.u64()?,
        tombstones: take.u64()?,
        shadowed: 0,
        at_min: Timestamp(take.u64()?),
        at_max: Timestamp(take.u64()?),
        min: take.string()?.to_vec(),
        max: take.string()?.to_vec(),
        part: None,
        blobs: Vec::new(),
        key: FileKey::default(),
    };
    Some((level, table))
}

/// What stands before the description of the file.
fn encode_part(table: &TableInfo) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u64(table.number.0);
    out.put_u64(table.file.0);
    out.put_u8(if table.is_open() { OPEN } else { 0 });
    out.put_string(&table.min);
    out.put_string(&table.max);
    out
}

fn decode_part(take: &mut Take<'_>) -> Option<(usize, TableInfo)> {
    let (number, file) = (FileNumber(take.u64()?), FileNumber(take.u64()?));
    let open = match take.u8()? {
        0 => false,
        OPEN => true,
        _ => return None,
    };
    let (min, max) = (take.string()?, take.string()?);
    let (level, whole) = decode_table(take)?;
    Some((level, TableInfo { number, file, ..whole.narrowed(min, max, open) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Edit {
        let table = TableInfo {
            number: FileNumber(7),
            file: FileNumber(7),
            origin: Origin { tree: TreeId(16), number: FileNumber(7) },
            bytes: 8192,
            file_hash: 0x0102_0304_0506_0708,
            rows: 5,
            tombstones: 1,
            shadowed: 0,
            at_min: Timestamp(10),
            at_max: Timestamp(20),
            min: b"a".to_vec(),
            max: b"zz".to_vec(),
            part: None,
            blobs: Vec::new(),
            key: FileKey::default(),
        };
        Edit {
            tree: Some(TreeId(16)),
            next_number: Some(FileNumber(9)),
            flush_point: Some(FlushPoint {
                index: LogIndex(42),
                term: Term(3),
                state: Bytes::from_static(b"state"),
            }),
            added: vec![(1, table)],
            removed: vec![FileNumber(5)],
            blobs: Vec::new(),
        }
    }

    #[test]
    fn edits_come_back_and_their_bytes_never_change() {
        let bytes = full().encode();
        assert_eq!(Edit::decode(&bytes, "f", 0), Ok(full()));
        crate::testing::assert_golden("edit.hex", &crate::testing::hex(&bytes));
    }

    #[test]
    fn parts_of_files_come_back_and_their_bytes_never_change() {
        let whole = full().added.remove(0).1;
        let left = TableInfo { number: FileNumber(9), ..whole.narrowed(b"a", b"m", true) };
        let right = TableInfo { number: FileNumber(10), ..whole.narrowed(b"n", b"zz", false) };
        // All of a file that another tree wrote as its number 7.
        let origin = Origin { tree: TreeId(20), ..whole.origin };
        let foreign = TableInfo { number: FileNumber(11), file: FileNumber(11), origin, ..whole };
        let edit = Edit { added: vec![(1, left), (1, right), (2, foreign)], ..Edit::default() };
        let bytes = edit.encode();
        assert_eq!(Edit::decode(&bytes, "f", 0), Ok(edit));
        crate::testing::assert_golden("part.hex", &crate::testing::hex(&bytes));
    }

    #[test]
    fn shadowed_rows_are_told_in_a_field_that_older_readers_skip() {
        let mut edit = Edit { added: full().added, ..Edit::default() };
        let without = edit.encode();
        edit.added[0].1.shadowed = 3;
        let field = [11, 0, 16, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(edit.encode(), [&without[..], &field].concat());
        assert_eq!(Edit::decode(&edit.encode(), "f", 0), Ok(edit));
    }

    #[test]
    fn an_unknown_field_is_skipped_unless_it_must_be_known() {
        let mut bytes = full().encode();
        bytes.extend_from_slice(&[99, 0, 1, 0, 0, 0, 7]);
        assert_eq!(Edit::decode(&bytes, "f", 0), Ok(full()));
        bytes.extend_from_slice(&[77, MUST_KNOW, 0, 0, 0, 0]);
        let expected = OpenError::Unsupported { file: "f".into(), what: "the edit", number: 77 };
        assert_eq!(Edit::decode(&bytes, "f", 0), Err(expected));
    }

    #[test]
    fn cut_edits_are_refused() {
        let bytes = full().encode();
        let ends: Vec<usize> =
            (0..bytes.len()).filter(|&end| Edit::decode(&bytes[..end], "f", 0).is_ok()).collect();
        assert_eq!(ends.len(), 5, "only between fields: {ends:?}");
    }
}
