//! Excision: a range of keys leaves a tree at once, whatever it holds.
//!
//! An excision belongs to a log entry, as rows do. The tree seals its epoch at that entry, and
//! every read that starts after the call skips older rows in the range. Epochs sealed earlier
//! are flushed unchanged, because a replay from their flush points must find those rows. The edit
//! that installs the flush of the excision's own epoch removes the range from all tables. It
//! drops the tables inside the range, and narrows those that cross an end to parts of their files.
//! The flush point therefore tells whether the excision is durable.
//!
//! No row is read or written for it. What a part leaves out of its file stays on the disk until a compaction replaces the last
//! part.
//!
//! This is how rows go that nobody may ask for any more, at any timestamp. Versions that are only dead from some timestamp
//! on, as after a FLUSHALL, are declared so by [`Tree::set_drop_below`], which costs their owner as little.

use std::rc::Rc;

use super::{KeyRange, Tree, TreeShared};
use crate::flush_point::FlushPoint;
use crate::format::FileNumber;
use crate::table::{Table, TableInfo};
use crate::version::Version;

/// What an entry of the log took out of a tree.
#[derive(Clone, Debug)]
pub(super) struct Excision {
    /// They do not overlap, and none is empty.
    spans: Vec<Span>,
    /// What is there since, all of it within the spans.
    pub instead: Rc<Version>,
}

impl Excision {
    pub fn new(mut spans: Vec<Span>, instead: Version) -> Self {
        spans.retain(|span| !span.ends_before(&span.from));
        Self { spans, instead: Rc::new(instead) }
    }

    pub fn span_of(&self, key: &[u8]) -> Option<&Span> {
        self.spans.iter().find(|span| span.covers(key))
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.span_of(key).is_some()
    }

    /// What is left of a table; none if no span touches it.
    fn cut(&self, table: &TableInfo) -> Option<Vec<TableInfo>> {
        self.spans.iter().any(|span| span.cut(table).is_some()).then(|| {
            self.spans.iter().fold(vec![table.clone()], |parts, span| {
                parts.into_iter().flat_map(|part| span.cut(&part).unwrap_or_else(|| vec![part])).collect()
            })
        })
    }
}

/// Keys from `from` (inclusive) up to `to` (exclusive; all if none).
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub from: Vec<u8>,
    pub to: Option<Vec<u8>>,
}

impl Span {
    pub fn new(range: KeyRange<'_>) -> Self {
        Self { from: range.from.to_vec(), to: range.to.map(<[u8]>::to_vec) }
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        *self.from <= *key && !self.ends_before(key)
    }

    fn ends_before(&self, key: &[u8]) -> bool {
        self.to.as_ref().is_some_and(|to| **to <= *key)
    }

    /// What is left of a table on both sides; none if the span does not touch it.
    fn cut(&self, table: &TableInfo) -> Option<Vec<TableInfo>> {
        if table.ends_before(&self.from) || self.ends_before(&table.min) {
            return None;
        }
        let mut left = Vec::new();
        if table.min < self.from {
            left.push(table.narrowed(&table.min, &self.from, true));
        }
        if let Some(to) = self.to.as_ref().filter(|to| !table.ends_before(to)) {
            left.push(table.narrowed(to, &table.max, table.is_open()));
        }
        Some(left)
    }

    /// What of a table lies in the span, if anything may.
    pub fn clip(&self, table: &TableInfo) -> Option<TableInfo> {
        if table.ends_before(&self.from) || self.ends_before(&table.min) {
            return None;
        }
        let min = table.min.as_slice().max(&self.from);
        let end = self.to.as_ref().filter(|to| !table.ends_before(to));
        Some(match end {
            Some(to) => table.narrowed(min, to, true),
            None => table.narrowed(min, &table.max, table.is_open()),
        })
    }
}

impl Tree {
    /// Takes every key of `range` out of the tree, with all of its versions, and seals the active epoch at `flush_point` as
    /// [`Tree::seal`] does. Keys may be put there again at once.
    ///
    /// Reads that begin after the call do not find what was there, at any timestamp; those that began before see what they
    /// saw. It is durable once [`Tree::flushed`] has reached `flush_point`: until then a replay of the log has to
    /// call it again, at the same entry. Its cost depends on the number of tables, not on what they hold.
    ///
    /// # Panics
    /// When `flush_point` does not lie behind the previous one: a replay would leave the entry out.
    pub fn excise(&self, range: KeyRange<'_>, flush_point: FlushPoint) {
        self.excise_all(&[range], flush_point);
    }

    /// Like [`Tree::excise`], for several ranges that do not overlap.
    pub fn excise_all(&self, ranges: &[KeyRange<'_>], flush_point: FlushPoint) {
        let spans = ranges.iter().copied().map(Span::new).collect();
        self.replace(Excision::new(spans, Version::new([])), flush_point);
    }

    /// The bytes of the tables that are only a part of their file. Each counts with the whole file,
    /// here and in all other sizes, until a compaction replaces it.
    #[must_use]
    pub fn cut_bytes(&self) -> u64 {
        let version = self.shared.version();
        let parts = version.tables().map(|(_, table)| &table.info).filter(|info| info.part.is_some());
        parts.map(|info| info.bytes + info.blob_bytes()).sum()
    }

    pub(super) fn replace(&self, excision: Excision, flush_point: FlushPoint) {
        let previous = self.shared.sealed_flush_point();
        assert!(flush_point.index > previous, "excised at {}, sealed at {previous}", flush_point.index);
        self.seal_without((!excision.spans.is_empty()).then(|| Rc::new(excision)), flush_point);
    }
}

impl TreeShared {
    /// The tables that lose keys to `excision`, and what comes for them: the parts that stay, under new numbers, since who still
    /// merges the whole ones must not install the result; and what is there instead.
    pub(super) fn cut(&self, excision: &Excision) -> (Vec<FileNumber>, Vec<(usize, Rc<Table>)>) {
        let (mut removed, mut parts) = (Vec::new(), Vec::new());
        for (level, table) in self.version.borrow().tables() {
            let Some(left) = excision.cut(&table.info) else { continue };
            removed.push(table.info.number);
            let part =
                |info| (level, table.sibling(TableInfo { number: self.progress.take_number(), ..info }));
            parts.extend(left.into_iter().map(part));
        }
        for (level, table) in excision.instead.tables() {
            table.keep_files();
            parts.push((level, table.clone()));
        }
        (removed, parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::Origin;
    use crate::ids::{Timestamp, TreeId};

    fn table(min: &str, max: &str) -> TableInfo {
        let number = FileNumber(3);
        TableInfo {
            number,
            file: number,
            origin: Origin { tree: TreeId(16), number },
            bytes: 8192,
            file_hash: 0,
            rows: 9,
            tombstones: 0,
            shadowed: 0,
            at_min: Timestamp(1),
            at_max: Timestamp(2),
            min: min.into(),
            max: max.into(),
            part: None,
            key: Default::default(),
            blobs: Vec::new(),
        }
    }

    /// What a span leaves of tables, as text: `[` and `]` for bounds that belong to a table, `)` for one that does not.
    fn left(tables: &[TableInfo], from: &str, to: Option<&str>) -> (String, Vec<TableInfo>) {
        let span = Span { from: from.into(), to: to.map(Into::into) };
        let cut = |table: &TableInfo| span.cut(table).unwrap_or_else(|| vec![table.clone()]);
        let tables: Vec<TableInfo> = tables.iter().flat_map(cut).collect();
        let text = |table: &TableInfo| {
            assert_eq!(table.misfit(TreeId(16)), None);
            let end = if table.is_open() { ')' } else { ']' };
            format!("[{}-{}{end}", table.min.escape_ascii(), table.max.escape_ascii())
        };
        (tables.iter().map(text).collect::<Vec<_>>().join(" "), tables)
    }

    /// Every key of a table is either in what a span leaves of it or in what it clips.
    fn assert_whole(table: &TableInfo, from: &str, to: Option<&str>) {
        let span = Span { from: from.into(), to: to.map(Into::into) };
        let (left, clipped) = (span.cut(table).unwrap_or_else(|| vec![table.clone()]), span.clip(table));
        for key in b'a'..=b'z' {
            let covers = |table: &TableInfo| table.covers(&[key]);
            assert_eq!(clipped.as_ref().is_some_and(covers), covers(table) && span.covers(&[key]));
            assert_eq!(left.iter().any(covers), covers(table) && !span.covers(&[key]));
        }
    }

    #[test]
    fn a_span_leaves_what_lies_beside_it() {
        let whole = [table("d", "m")];
        for (from, to, expected) in [
            ("", None, ""),
            ("a", Some("d"), "[d-m]"),
            ("a", Some("e"), "[e-m]"),
            ("d", Some("m"), "[m-m]"),
            ("d", Some("n"), ""),
            ("e", Some("g"), "[d-e) [g-m]"),
            ("m", None, "[d-m)"),
            ("n", None, "[d-m]"),
            ("d", None, ""),
        ] {
            assert_eq!(left(&whole, from, to).0, expected, "{from}..{to:?}");
            assert_whole(&whole[0], from, to);
        }
        // What is a part already is cut again.
        let (_, parts) = left(&whole, "f", Some("h"));
        for (from, to, expected) in [
            ("f", Some("h"), "[d-f) [h-m]"),
            ("e", Some("f"), "[d-e) [h-m]"),
            ("e", Some("i"), "[d-e) [i-m]"),
            ("i", Some("j"), "[d-f) [h-i) [j-m]"),
            ("d", Some("h"), "[h-m]"),
        ] {
            assert_eq!(left(&parts, from, to).0, expected, "{from}..{to:?} of parts");
            parts.iter().for_each(|part| assert_whole(part, from, to));
        }
    }
}
