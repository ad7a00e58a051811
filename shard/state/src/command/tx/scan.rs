//! Scans of element rows.
//!
//! A scan merges the overlay with the stored rows. It takes those straight from the pool while their object
//! is complete there. Otherwise it needs a cursor that also reads the tables, or the leader of another group.
//! It may change over at any row.

use std::collections::VecDeque;
use std::ops::Bound;
use std::rc::Rc;

use pinion_lsm::{Cell, Cursor, KeyRange, Resident};

use super::chunks::CursorSlot;
use super::pages::Pages;
use super::{Done, Elements, Interrupt, Source, Tx};
use crate::encoding::key::{RowKey, prefix_end};
use crate::limits::{TX_PACE_ROW_BYTES, TX_STACK_SCAN_BYTES_MAX};

/// After this many tombstones in a row, a cursor takes over, because it can yield.
const TOMBSTONES_MAX: usize = 256;
/// A scan copies this many rows from the pool at a time. The number doubles at each step.
const AHEAD_ROWS: [usize; 2] = [2, 64];
/// They have at most this many bytes, unless there is only one.
const AHEAD_BYTES_MAX: usize = 8 << 10;

/// Visits element rows in the order of their names, or in reverse. It sees writes ahead of its position.
///
/// A short scan runs on the stack while its rows are in the pool or the block cache.
pub(crate) struct Scan {
    prefix: RowKey,
    is_reverse: bool,
    /// The rows that are left are beyond this one.
    position: Position,
    /// The first row of a reverse scan's range, or the row after a forward scan's range.
    end: Vec<u8>,
    /// `None` when the tree has no more rows.
    reader: Option<Reader>,
    /// The next rows of the tree that were read already.
    ahead: Ahead,
    /// About the bytes of all rows of the object, if it is worth loading. Otherwise 0.
    object_bytes: usize,
}

struct Position {
    row: Vec<u8>,
    /// Whether the row itself is still to come.
    is_included: bool,
}

#[derive(Default)]
struct Ahead {
    /// The names of the rows, one after the other, from `start` on.
    names: Vec<u8>,
    start: usize,
    /// The length of each name, and the cell.
    rows: VecDeque<(usize, Vec<u8>)>,
    /// The number of rows of the last step.
    step_rows: usize,
}

/// Reads the stored rows of a scan.
enum Reader {
    Pool,
    /// The slot is empty until the first step, and after a streamed reply was suspended.
    Tree(Rc<CursorSlot>),
    Leader(Box<Pages>),
}

/// Takes the name and the cell of an element, and returns whether to go on. It must not read or write rows.
pub(crate) type Visitor<'a> = &'a mut dyn FnMut(&mut Tx, &[u8], &[u8]) -> Done<bool>;

impl Tx {
    /// Begins a scan at the first element whose name is `from` or greater.
    pub fn scan(&self, elements: &Elements, from: &[u8]) -> Done<Scan> {
        self.scan_range(elements, from, None, false)
    }

    /// Begins a scan of the elements whose names are at least `from` and less than `to`.
    pub fn scan_range(
        &self,
        elements: &Elements,
        from: &[u8],
        to: Option<&[u8]>,
        is_reverse: bool,
    ) -> Done<Scan> {
        let (prefix, row) = (&elements.prefix[..], |name: &[u8]| [&elements.prefix, name].concat());
        let (from, to) = (row(from), to.map_or_else(|| prefix_end(prefix), row));
        let is_empty = self.is_new(elements) || from >= to;
        let (row, end) = if is_reverse { (to, from) } else { (from, to) };
        let (position, ahead) = (Position { row, is_included: !is_reverse }, Ahead::default());
        let mut scan = Scan {
            prefix: elements.prefix.clone(),
            is_reverse,
            position,
            end,
            reader: None,
            ahead,
            object_bytes: 0,
        };
        if !is_empty {
            let may_lend = !is_reverse && !prefix.is_empty() && self.resident(prefix).is_some();
            scan.reader = Some(if may_lend { Reader::Pool } else { scan.general_reader(self) });
        }
        Ok(scan)
    }

    /// Lets the pool load an object that a scan has missed. 0 bytes offer nothing.
    #[cold]
    fn offer_object(&self, prefix: &[u8], bytes: usize) {
        match &self.source {
            _ if bytes == 0 => {}
            Source::Remote(remote) => {
                remote.loan_of(prefix).iter().for_each(|it| it.tree.offer_object(prefix, bytes))
            }
            Source::Memory(tree) | Source::Pinned(tree, _) => tree.offer_object(prefix, bytes),
        }
    }

    /// Moves a long scan off the stack.
    #[inline]
    fn check_scan(&self) -> Done {
        if self.processed_bytes > TX_STACK_SCAN_BYTES_MAX { self.need_task() } else { Ok(()) }
    }
}

impl Position {
    fn bound(&self) -> Bound<&[u8]> {
        if self.is_included { Bound::Included(&self.row) } else { Bound::Excluded(&self.row) }
    }

    fn pass(&mut self, prefix: &[u8], name: &[u8]) {
        self.row.clear();
        self.row.extend_from_slice(prefix);
        self.row.extend_from_slice(name);
        self.is_included = false;
    }
}

impl Ahead {
    fn push(&mut self, name: &[u8], cell: Vec<u8>) {
        if self.rows.is_empty() {
            self.names.clear();
            self.start = 0;
        }
        self.names.extend_from_slice(name);
        self.rows.push_back((name.len(), cell));
    }

    fn first_name(&self) -> Option<&[u8]> {
        self.rows.front().map(|&(len, _)| &self.names[self.start..][..len])
    }

    fn pop(&mut self) -> Option<(&[u8], Vec<u8>)> {
        let (len, cell) = self.rows.pop_front()?;
        self.start += len;
        Some((&self.names[self.start - len..self.start], cell))
    }
}

impl Scan {
    /// Lets it read this many rows with its first step.
    pub fn expect(&mut self, rows: usize) {
        self.ahead.step_rows = rows.div_ceil(2);
        if let Some(Reader::Leader(pages)) = &mut self.reader {
            pages.count = (rows as u64).saturating_add(1);
        }
    }

    /// Lets the pool load the whole object, which takes about `bytes`, if the scan needs the tables.
    #[must_use]
    pub fn loading(self, bytes: usize) -> Self {
        Self { object_bytes: bytes, ..self }
    }

    /// Calls `with` for the range of the rows that are left.
    fn with_range<R>(&self, with: impl FnOnce(&[u8], &[u8]) -> R) -> R {
        match &self.position {
            Position { row, .. } if self.is_reverse => with(&self.end, row),
            Position { row, is_included: true } => with(row, &self.end),
            Position { row, .. } => with(&[row, &[0][..]].concat(), &self.end),
        }
    }

    /// A reader for the rows that are left, wherever they are.
    fn general_reader(&self, tx: &Tx) -> Reader {
        match &tx.source {
            Source::Remote(remote) => {
                Reader::Leader(Box::new(self.with_range(|from, to| Pages::new(remote, from, to))))
            }
            _ => Reader::Tree(tx.outlet.as_ref().map_or_else(Rc::default, |outlet| outlet.add_cursor())),
        }
    }

    /// The name and the write of the next row in the overlay.
    #[inline]
    fn next_written<'t>(&self, tx: &'t mut Tx) -> Option<(&'t [u8], Option<&'t [u8]>)> {
        let written = match self.is_reverse {
            _ if !tx.overlay.may_have_prefix(&self.prefix) => return None,
            true => tx.overlay.last_before(self.position.bound()).filter(|(row, _)| *row >= &self.end[..]),
            false => tx.overlay.first_from(self.position.bound()).filter(|(row, _)| *row < &self.end[..]),
        };
        written.map(|(row, cell)| (&row[self.prefix.len()..], cell))
    }

    /// Lends the next elements to `each`. It counts the same work as [`Scan::next`], and mostly copies nothing.
    /// Box its future, which holds that of a disk read.
    pub async fn visit(&mut self, tx: &mut Tx, each: Visitor<'_>) -> Done {
        let is_plain = !tx.is_streamed() && self.ahead.rows.is_empty() && self.next_written(tx).is_none();
        while is_plain && matches!(self.reader, Some(Reader::Pool)) {
            let (prefix_len, mut goes_on, mut last) = (self.prefix.len(), Ok(true), None);
            let reader = self.lend_resident(tx, |tx, name, cell| {
                let mut should_yield = cell.len() > TX_PACE_ROW_BYTES;
                goes_on = tx.count_row().and_then(|_| {
                    should_yield |= tx.rows.is_multiple_of(AHEAD_ROWS[1]);
                    tx.check_scan()?;
                    tx.processed_bytes += prefix_len + name.len() + cell.len();
                    tx.element_bytes += cell.len();
                    each(tx, name, cell)
                });
                let stops = should_yield || !matches!(goes_on, Ok(true));
                last = stops.then(|| name.to_vec());
                !stops
            });
            match (reader, last) {
                (_, Some(name)) => self.position.pass(&self.prefix, &name),
                (Lent::End, _) => self.reader = None,
                (Lent::Lacking(passed), _) => {
                    passed.into_iter().for_each(|name| self.position.pass(&self.prefix, &name));
                    self.reader = Some(self.general_reader(tx));
                }
                (Lent::Stopped, None) => unreachable!("the last name was noted"),
            }
            if !goes_on? {
                return Ok(());
            }
            if !matches!(tx.source, Source::Memory(_)) {
                tx.context.spawner.pace().await;
            }
        }
        while let Some((name, cell)) = self.next(tx).await?
            && each(tx, name, &cell)?
        {}
        Ok(())
    }

    /// Lends the resident rows beyond the position to `each`, until that returns false.
    #[inline]
    fn lend_resident(&self, tx: &mut Tx, mut each: impl FnMut(&mut Tx, &[u8], &[u8]) -> bool) -> Lent {
        let (prefix, from) = self.position.row.split_at(self.prefix.len());
        let Some(resident) = tx.resident(prefix) else { return Lent::Lacking(None) };
        let (mut passed, end) = ((!self.position.is_included).then_some(from), self.end.strip_prefix(prefix));
        let (mut tombstones, mut lent) = (0, Lent::Stopped);
        let result = resident.scan(prefix, from, |name, cell| match cell {
            _ if passed.take() == Some(name) => true,
            _ if end.is_some_and(|end| name.first() >= end.first() && name >= end) => {
                lent = Lent::End;
                false
            }
            Cell::Inline(cell) => {
                tombstones = 0;
                each(tx, name, cell)
            }
            Cell::Tombstone if tombstones == TOMBSTONES_MAX => {
                lent = Lent::Lacking(Some(name.to_vec()));
                false
            }
            Cell::Tombstone => {
                tombstones += 1;
                true
            }
        });
        match result {
            Resident::Found(()) => lent,
            Resident::Absent => Lent::End,
            Resident::Unknown => {
                tx.offer_object(prefix, self.object_bytes);
                Lent::Lacking(None)
            }
        }
    }

    /// Returns the name and the cell of the next element.
    pub async fn next(&mut self, tx: &mut Tx) -> Done<Option<(&[u8], Vec<u8>)>> {
        let cell = loop {
            tx.pace().await?;
            if self.ahead.rows.is_empty() && self.reader.is_some() {
                tx.check_scan()?;
                self.copy_resident(tx);
                if self.ahead.rows.is_empty() && self.reader.is_some() {
                    self.read_stored(tx).await?;
                }
            }
            let is_reverse = self.is_reverse;
            let comes_first =
                |name: &[u8], other: &[u8]| if is_reverse { name >= other } else { name <= other };
            let (name, cell) = match (self.next_written(tx), self.ahead.first_name()) {
                (Some((name, cell)), stored) if stored.is_none_or(|stored| comes_first(name, stored)) => {
                    if stored == Some(name) {
                        self.ahead.pop();
                    }
                    (name, cell.map(<[u8]>::to_vec))
                }
                _ => match self.ahead.pop() {
                    Some((name, cell)) => (name, Some(cell)),
                    None => return Ok(None),
                },
            };
            self.position.pass(&self.prefix, name);
            if let Some(cell) = cell {
                break cell;
            }
        };
        tx.processed_bytes += self.position.row.len() + cell.len();
        tx.element_bytes += cell.len();
        Ok(Some((&self.position.row[self.prefix.len()..], cell)))
    }

    /// Copies the next rows from the pool, or changes the reader.
    fn copy_resident(&mut self, tx: &mut Tx) {
        if !matches!(self.reader, Some(Reader::Pool)) {
            return;
        }
        let (mut ahead, mut bytes) = (std::mem::take(&mut self.ahead), 0);
        ahead.step_rows = (2 * ahead.step_rows).clamp(AHEAD_ROWS[0], AHEAD_ROWS[1]);
        let lent = self.lend_resident(tx, |_, name, cell| {
            bytes += name.len() + cell.len();
            let fits = bytes <= AHEAD_BYTES_MAX || ahead.rows.is_empty();
            if fits {
                ahead.push(name, cell.to_vec());
            }
            fits && ahead.rows.len() < ahead.step_rows
        });
        match lent {
            Lent::End => self.reader = None,
            Lent::Lacking(_) if ahead.rows.is_empty() => self.reader = Some(self.general_reader(tx)),
            Lent::Lacking(_) | Lent::Stopped => {}
        }
        self.ahead = ahead;
    }

    /// Reads the first stored row beyond the position with a cursor, or from a leader.
    async fn read_stored(&mut self, tx: &Tx) -> Done {
        let (is_reverse, prefix_len) = (self.is_reverse, self.prefix.len());
        match (&mut self.reader, &tx.source) {
            (Some(Reader::Leader(pages)), Source::Remote(remote)) => {
                let row = match pages.next_lent(remote, is_reverse) {
                    None => Box::pin(pages.next(remote, is_reverse)).await?,
                    row => row,
                };
                row.into_iter().for_each(|(row, cell)| self.ahead.push(&row[prefix_len..], cell));
            }
            (Some(Reader::Tree(slot)), source) => {
                let slot = slot.clone();
                let mut cursor = slot.take().unwrap_or_else(|| self.open_cursor(tx));
                let row = match source {
                    Source::Memory(_) => cursor.try_step(is_reverse).ok_or(Interrupt::NeedsTask)??,
                    // Boxed, because the future of a disk read would make every program's future large.
                    _ if is_reverse => Box::pin(cursor.prev()).await?,
                    _ => Box::pin(cursor.next()).await?,
                };
                row.into_iter().for_each(|row| self.ahead.push(&row.key[prefix_len..], row.value.to_vec()));
                slot.set(Some(cursor));
            }
            _ => unreachable!("the reader belongs to another source"),
        }
        if self.ahead.rows.is_empty() {
            self.reader = None;
        }
        Ok(())
    }

    fn open_cursor(&self, tx: &Tx) -> Box<Cursor> {
        Box::new(self.with_range(|from, to| match &tx.source {
            Source::Pinned(_, view) => view.cursor(KeyRange { from, to: Some(to) }),
            _ => tx.tree().cursor(KeyRange { from, to: Some(to) }, tx.context.visible_at()),
        }))
    }
}

/// Why the pool has stopped lending rows.
enum Lent {
    /// The callback has had enough.
    Stopped,
    /// The range has no more rows.
    End,
    /// The pool cannot serve the rest. It may have passed tombstones up to this name.
    Lacking(Option<Vec<u8>>),
}
