//! Iteration over a dictionary, and the pages of HSCAN and SSCAN.

use super::inline::split_entry;
use super::{POSITION_BYTES, Window, is_long, resolve, split_cell};
use crate::command::operation::sorted_set::SCORE_BYTES;
use crate::command::operation::varint::take_item;
use crate::command::read::Glob;
use crate::command::tx::{Done, Elements, Scan, Tx};
use crate::encoding::part::Part;
use crate::encoding::row::RowError;
use crate::glob_matches;
use crate::limits::PAGE_BYTES_MAX;

/// Steps of matching a long field that count as one row of work.
const GLOB_STEPS: usize = 1024;

/// A field and its value.
#[derive(Default)]
pub(crate) struct Entry {
    /// 0 unless the entry comes from an entry row.
    pub position: u64,
    pub index_key: Option<u64>,
    pub field: Vec<u8>,
    pub value: Vec<u8>,
}

/// An entry as it is stored.
#[derive(Clone, Copy)]
pub(crate) struct Lent<'e> {
    /// `None` unless the entry comes from an entry row.
    pub position: Option<u64>,
    /// The [name](super::Name) of its field.
    pub name: &'e [u8],
    pub value: &'e [u8],
    /// Whether the field has expired.
    pub is_hidden: bool,
}

impl Lent<'_> {
    fn to_entry(self) -> Entry {
        let position = self.position.unwrap_or(0);
        Entry { position, index_key: None, field: self.name.to_vec(), value: self.value.to_vec() }
    }
}

/// The position and the field in the name of an entry row.
#[inline]
fn split_name(name: &[u8]) -> Result<(u64, &[u8]), RowError> {
    let (&[_, a, b, c, d, e, f], field) =
        name.split_first_chunk::<{ 1 + POSITION_BYTES }>().ok_or_else(|| RowError::of(name))?;
    Ok((u64::from_be_bytes([0, 0, a, b, c, d, e, f]), field))
}

/// Iterates over the entries of a dictionary.
#[expect(clippy::large_enum_variant, reason = "a box would cost each scan an allocation")]
pub(crate) enum Entries<'d> {
    /// The bytes of an [`Inline`](super::Inline).
    Inline(&'d [u8]),
    /// Fields without values.
    Listed(std::vec::IntoIter<Vec<u8>>),
    /// The page of a small sorted set. The value of a member is its encoded score.
    Scored(&'d [u8]),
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

    /// Lends the next entries to `each`, until that returns false. `each` must not read or write rows.
    pub async fn visit(
        &mut self,
        tx: &mut Tx,
        mut each: impl FnMut(&mut Tx, Lent<'_>) -> Done<bool>,
    ) -> Done {
        let mut lend = |tx: &mut Tx, name: &[u8], value: &[u8]| {
            each(tx, Lent { position: None, name, value, is_hidden: false })
        };
        loop {
            let goes_on = match self {
                Self::Inline(rest) => split_entry(rest).map(|(field, value)| lend(tx, field, value)),
                Self::Listed(fields) => fields.next().map(|field| lend(tx, &field, b"")),
                Self::Scored(rest) => {
                    take_item(rest).map(|key| lend(tx, &key[SCORE_BYTES..], &key[..SCORE_BYTES]))
                }
                Self::Large { .. } => break,
            };
            if goes_on.transpose()? != Some(true) {
                return Ok(());
            }
        }
        let Self::Large { scan, index_key_min, .. } = self else { unreachable!("the others have ended") };
        let mut lend = |tx: &mut Tx, name: &[u8], cell: &[u8]| {
            let ((position, name), (index_key, value)) = (split_name(name)?, split_cell(cell)?);
            let is_hidden = index_key.is_some_and(|key| key < *index_key_min);
            each(tx, Lent { position: Some(position), name, value, is_hidden })
        };
        Box::pin(scan.visit(tx, &mut lend)).await
    }

    /// Replaces the content of a window by the next `count_max` entries, or by fewer if it is full. Returns whether
    /// more may follow.
    pub async fn refill(&mut self, tx: &mut Tx, window: &mut Window, count_max: usize) -> Done<bool> {
        window.clear();
        self.visit_resolved(tx, |_, Lent { position, name, value, .. }| {
            window.push(position, name, value);
            Ok(!window.is_full() && window.len() < count_max)
        })
        .await?;
        Ok(window.is_full() || window.len() == count_max)
    }

    /// Like [`Entries::visit`], without expired fields, and with each field in place of its name.
    pub async fn visit_resolved(
        &mut self,
        tx: &mut Tx,
        mut each: impl FnMut(&mut Tx, Lent<'_>) -> Done<bool>,
    ) -> Done {
        loop {
            let mut long = None;
            self.visit(tx, |tx, entry| match entry {
                Lent { is_hidden: true, .. } => Ok(true),
                Lent { position: Some(_), name, .. } if is_long(name) => {
                    Ok(long.replace(entry.to_entry()).is_some())
                }
                entry => each(tx, entry),
            })
            .await?;
            let Some(long) = long else { return Ok(()) };
            let Entry { position, field, value, .. } = self.resolve(tx, long).await?;
            if !each(tx, Lent { position: Some(position), name: &field, value: &value, is_hidden: false })? {
                return Ok(());
            }
        }
    }

    /// Lends all remaining fields and values to `each`, which must not read or write rows.
    pub async fn for_each(
        &mut self,
        tx: &mut Tx,
        mut each: impl FnMut(&mut Tx, &[u8], &[u8]) -> Done,
    ) -> Done {
        self.visit_resolved(tx, |tx, entry| each(tx, entry.name, entry.value).map(|()| true)).await
    }

    /// The entry after the next `count` ones, with the name of its field. Expired fields do not count. If there are too
    /// few, it returns how many more would have to be skipped.
    pub async fn nth_named(&mut self, tx: &mut Tx, mut count: u64) -> Done<Result<Entry, u64>> {
        let mut found = None;
        self.visit(tx, |_, entry| {
            match count.checked_sub(u64::from(!entry.is_hidden)) {
                Some(left) => count = left,
                None => found = Some(entry.to_entry()),
            }
            Ok(found.is_none())
        })
        .await?;
        Ok(found.ok_or(count))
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
            Self::Scored(rest) => Ok(take_item(rest).map(|key| Entry {
                field: key[SCORE_BYTES..].to_vec(),
                value: key[..SCORE_BYTES].to_vec(),
                ..Entry::default()
            })),
            Self::Large { scan, .. } => {
                let Some((name, mut cell)) = scan.next(tx).await? else { return Ok(None) };
                let (position, field) = split_name(name)?;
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
        // `shown` says which entries of `page` go into the reply.
        let (mut page, mut shown, mut seen_bytes, mut last) = (Window::default(), Vec::new(), 0, None);
        let mut next_cursor = 0;
        loop {
            let mut long = None;
            self.visit(tx, |_, entry| {
                let (position, is_full) =
                    (entry.position.unwrap_or(0), page.len() as u64 >= count || seen_bytes >= PAGE_BYTES_MAX);
                if is_full && last.is_some_and(|last| last != position) {
                    next_cursor = position;
                    return Ok(false);
                }
                last = Some(position);
                shown.push(!entry.is_hidden);
                if entry.position.is_some() && is_long(entry.name) {
                    long = Some(entry.to_entry());
                    return Ok(false);
                }
                seen_bytes += entry.name.len() + entry.value.len();
                page.push(Some(position), entry.name, if values { entry.value } else { b"" });
                Ok(true)
            })
            .await?;
            let Some(long) = long else { break };
            let Entry { position, field, value, .. } = self.resolve(tx, long).await?;
            seen_bytes += field.len() + value.len();
            page.push(Some(position), &field, &value);
        }
        if let Some(pattern) = pattern {
            for ((field, _), is_shown) in page.iter().zip(&mut shown) {
                *is_shown &= matches(tx, pattern, field).await?;
            }
        }
        page.retain(shown);
        tx.reply(Part::Array(2))?;
        tx.reply(Part::Bulk(itoa::Buffer::new().format(next_cursor).as_bytes()))?;
        tx.reply(Part::array(page.len() << usize::from(values)))?;
        for (field, value) in page.iter() {
            tx.reply(Part::Bulk(field))?;
            if values {
                reply_value(tx, value)?;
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
