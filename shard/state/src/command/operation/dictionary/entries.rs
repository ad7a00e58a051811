//! Iteration over a dictionary, and the pages of HSCAN and SSCAN.

use super::inline::split_entry;
use super::{POSITION_BYTES, is_long, resolve, split_cell};
use crate::command::read::Glob;
use crate::command::tx::{Done, Elements, Scan, Tx};
use crate::encoding::part::Part;
use crate::encoding::row::RowError;
use crate::glob_matches;
use crate::limits::PAGE_BYTES_MAX;

/// Steps of matching a long field that count as one row of work.
const GLOB_STEPS: usize = 1024;

const WINDOW_ENTRIES: usize = 512;
const WINDOW_BYTES: usize = 128 << 10;

/// A field and its value.
#[derive(Default)]
pub(crate) struct Entry {
    /// 0 unless the entry comes from an entry row.
    pub position: u64,
    pub index_key: Option<u64>,
    pub field: Vec<u8>,
    pub value: Vec<u8>,
}

/// Iterates over the entries of a dictionary.
#[expect(clippy::large_enum_variant, reason = "a box would cost each scan an allocation")]
pub(crate) enum Entries<'d> {
    /// The bytes of an [`Inline`](super::Inline).
    Inline(&'d [u8]),
    /// Fields without values.
    Listed(std::vec::IntoIter<Vec<u8>>),
    /// Fields and their values.
    Pairs(std::vec::IntoIter<(Vec<u8>, Vec<u8>)>),
    /// Entry rows in the order of their positions.
    Large { elements: &'d Elements, scan: Scan, index_key_min: u64 },
}

/// The options of HSCAN and SSCAN.
pub(crate) struct Page<'a> {
    /// The number of entries to look at.
    pub count: u64,
    pub pattern: Option<&'a [u8]>,
    /// Whether each field is followed by its value.
    pub values: bool,
}

impl Entries<'_> {
    pub async fn next(&mut self, tx: &mut Tx) -> Done<Option<Entry>> {
        match self.next_named(tx).await? {
            Some(entry) if is_long(&entry.field) => self.resolve(tx, entry).await.map(Some),
            entry => Ok(entry),
        }
    }

    /// The next entries, which a session looks up elsewhere together. It is empty at the end.
    pub async fn next_window(&mut self, tx: &mut Tx) -> Done<Vec<Entry>> {
        let (mut window, mut bytes) = (Vec::new(), 0);
        while bytes < WINDOW_BYTES
            && let Some(entry) = self.next(tx).await?
        {
            bytes += WINDOW_BYTES / WINDOW_ENTRIES + entry.field.len();
            window.push(entry);
        }
        Ok(window)
    }

    /// Lends all remaining fields and values to `each`, which must not read or write rows.
    pub async fn for_each(
        &mut self,
        tx: &mut Tx,
        mut each: impl FnMut(&mut Tx, &[u8], &[u8]) -> Done,
    ) -> Done {
        match self {
            Self::Inline(rest) => {
                std::iter::from_fn(|| split_entry(rest)).try_for_each(|(field, value)| each(tx, field, value))
            }
            Self::Listed(fields) => fields.try_for_each(|field| each(tx, &field, b"")),
            Self::Pairs(pairs) => pairs.try_for_each(|(field, value)| each(tx, &field, &value)),
            Self::Large { elements, scan, index_key_min } => loop {
                let mut long = None;
                let mut lend = |tx: &mut Tx, name: &[u8], cell: &[u8]| {
                    let field = name.get(1 + POSITION_BYTES..).ok_or_else(|| RowError::of(name))?;
                    match split_cell(cell)? {
                        (Some(index_key), _) if index_key < *index_key_min => {}
                        (_, value) if is_long(field) => long = Some((field.to_vec(), value.to_vec())),
                        (_, value) => each(tx, field, value)?,
                    }
                    Ok(long.is_none())
                };
                Box::pin(scan.visit(tx, &mut lend)).await?;
                let Some((name, value)) = long else { return Ok(()) };
                let field = resolve(tx, elements, name).await?;
                each(tx, &field, &value)?;
            },
        }
    }

    /// Replaces the name of an entry's field by the field.
    pub async fn resolve(&self, tx: &mut Tx, entry: Entry) -> Done<Entry> {
        let Self::Large { elements, .. } = self else { return Ok(entry) };
        Ok(Entry { field: resolve(tx, elements, entry.field).await?, ..entry })
    }

    /// The next entry, with the [name](super::Name) of its field in place of the field.
    pub async fn next_named(&mut self, tx: &mut Tx) -> Done<Option<Entry>> {
        loop {
            match self.next_stored(tx).await? {
                Some(entry) if self.hides(&entry) => {}
                entry => return Ok(entry),
            }
        }
    }

    fn hides(&self, entry: &Entry) -> bool {
        matches!((self, entry.index_key), (Self::Large { index_key_min, .. }, Some(key)) if key < *index_key_min)
    }

    async fn next_stored(&mut self, tx: &mut Tx) -> Done<Option<Entry>> {
        match self {
            Self::Inline(rest) => Ok(split_entry(rest).map(|(field, value)| Entry {
                field: field.to_vec(),
                value: value.to_vec(),
                ..Entry::default()
            })),
            Self::Listed(fields) => Ok(fields.next().map(|field| Entry { field, ..Entry::default() })),
            Self::Pairs(pairs) => {
                Ok(pairs.next().map(|(field, value)| Entry { field, value, ..Entry::default() }))
            }
            Self::Large { scan, .. } => {
                let Some((name, mut cell)) = scan.next(tx).await? else { return Ok(None) };
                let (head, field) = name.split_at_checked(1 + POSITION_BYTES).ok_or(RowError::of(name))?;
                let position = head[1..].iter().fold(0, |position, &byte| position << 8 | u64::from(byte));
                let (index_key, value) = split_cell(&cell)?;
                cell.drain(..cell.len() - value.len());
                Ok(Some(Entry { position, index_key, field: field.to_vec(), value: cell }))
            }
        }
    }

    /// Replies with a cursor and a page. The cursor is the position of the first entry that was not
    /// looked at. Entries that share a position are returned together, so a field that exists
    /// throughout a scan is returned once.
    pub async fn reply_page(self, tx: &mut Tx, page: Page<'_>) -> Done {
        self.reply_page_with(tx, page, |tx, value| tx.reply(Part::Bulk(value))).await
    }

    /// Like [`Entries::reply_page`], with a function that appends a value to the reply.
    pub async fn reply_page_with(
        mut self,
        tx: &mut Tx,
        Page { count, pattern, values }: Page<'_>,
        reply_value: fn(&mut Tx, &[u8]) -> Done,
    ) -> Done {
        let (mut page, mut seen, mut seen_bytes, mut last) = (Vec::new(), 0, 0, None);
        let next_cursor = loop {
            let Some(entry) = self.next_stored(tx).await? else { break 0 };
            let is_full = seen >= count || seen_bytes >= PAGE_BYTES_MAX;
            if is_full && last.is_some_and(|last| last != entry.position) {
                break entry.position;
            }
            let entry = self.resolve(tx, entry).await?;
            (seen, last) = (seen + 1, Some(entry.position));
            seen_bytes += entry.field.len() + entry.value.len();
            let is_match = match pattern {
                Some(pattern) => matches(tx, pattern, &entry.field).await?,
                None => true,
            };
            if is_match && !self.hides(&entry) {
                page.push(entry);
            }
        };
        tx.reply(Part::Array(2))?;
        tx.reply(Part::Bulk(next_cursor.to_string().as_bytes()))?;
        tx.reply(Part::array(page.len() << usize::from(values)))?;
        for entry in &page {
            tx.reply(Part::Bulk(&entry.field))?;
            if values {
                reply_value(tx, &entry.value)?;
            }
        }
        Ok(())
    }
}

/// Whether a field matches a pattern. A long field can take seconds, so other tasks run meanwhile.
async fn matches(tx: &mut Tx, pattern: &[u8], field: &[u8]) -> Done<bool> {
    if !is_long(field) {
        return tx.pace_bytes(pattern.len() * field.len()).await.map(|()| glob_matches(pattern, field));
    }
    let mut glob = Glob::default();
    loop {
        match glob.advance(pattern, field, 0..GLOB_STEPS) {
            Some(is_match) => return Ok(is_match),
            None => tx.pace().await?,
        }
    }
}
