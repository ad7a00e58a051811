//! The scans of a session, and how a leader serves them.

use std::collections::VecDeque;

use pinion_lsm::Cursor;

use super::remote::{bulk, malformed, position};
use super::{Done, Elements, Remote, Tx};
use crate::encoding::part::Part;
use crate::operation::Argument;
use crate::operation::transaction::FetchRange;

/// The first page of a scan has this many rows. Each further page has four times as many.
const PAGE_ROWS: std::ops::RangeInclusive<u64> = 4..=4096;
/// A page ends after this many bytes.
const PAGE_BYTES: usize = 256 << 10;

/// Reads a range of element rows from their leader, a page at a time. Lent rows need no pages while they are in memory.
pub(super) struct Pages {
    /// The range that is left to fetch. `None` after its last page.
    range: Option<(Vec<u8>, Vec<u8>)>,
    page: VecDeque<(Vec<u8>, Vec<u8>)>,
    pub count: u64,
    cursor: Option<Cursor>,
}

impl Pages {
    pub fn new(remote: &Remote, from: &[u8], to: &[u8]) -> Self {
        // A cursor would keep flushed rows in memory for the whole of a long command.
        let cursor =
            remote.loan_of(from).filter(|_| remote.has_spilled.is_none()).map(|rows| rows.cursor(from, to));
        Self {
            range: Some((from.to_vec(), to.to_vec())),
            page: VecDeque::new(),
            count: *PAGE_ROWS.start(),
            cursor,
        }
    }

    /// The next row of the cursor. After `None`, [`Pages::next`] returns those that are left.
    pub fn next_lent(&mut self, remote: &Remote, is_reverse: bool) -> Option<(Vec<u8>, Vec<u8>)> {
        let (cursor, (from, to)) = (self.cursor.as_mut()?, self.range.as_mut()?);
        match remote.loan_of(from).and_then(|_| cursor.try_step(is_reverse)) {
            Some(Ok(Some(row))) => {
                // The session knows the database by its number.
                let named = [&from[..2], &row.key[2..]].concat();
                if is_reverse {
                    to.clone_from(&named);
                } else {
                    from.clone_from(&named);
                    from.push(0);
                }
                return Some((named, row.value.to_vec()));
            }
            Some(Ok(None)) => self.range = None,
            Some(Err(_)) | None => self.cursor = None,
        }
        None
    }

    pub async fn next(&mut self, remote: &Remote, is_reverse: bool) -> Done<Option<(Vec<u8>, Vec<u8>)>> {
        if let Some((from, to)) = self.range.take_if(|_| self.page.is_empty()) {
            let (group, count) = (remote.link.group_of(position(&from).slot()), self.count);
            let request = FetchRange { id: &remote.id, from: &from, to: &to, is_reverse, count };
            let bytes = bulk(group, remote.link.ask(group, &request)).await?;
            let mut input = &bytes[..];
            while input.len() > 1 {
                let (row, cell): (&[u8], &[u8]) = Argument::take(&mut input).map_err(malformed(group))?;
                self.page.push_back((row.to_vec(), cell.to_vec()));
            }
            let has_more = bool::take(&mut input).map_err(malformed(group))?;
            let last = self.page.back().filter(|_| has_more).map(|(row, _)| &row[..]);
            self.range =
                last.map(|last| if is_reverse { (from, last.to_vec()) } else { ([last, &[0]].concat(), to) });
            self.count = count.saturating_mul(4).min(*PAGE_ROWS.end());
        }
        Ok(self.page.pop_front())
    }
}

impl Tx {
    /// Answers a `FetchRange` with rows and their cells, and then whether more may follow.
    pub async fn serve_range(
        &mut self,
        FetchRange { from, to, is_reverse, count, .. }: FetchRange<'_>,
    ) -> Done {
        let [first, after] = [from, to].map(|row| self.context.databases.stored_row(row));
        let mut scan = self.scan_range(&Elements::ALL, &first, Some(&after), is_reverse)?;
        let (mut reply, mut left) = (Vec::new(), count.min(*PAGE_ROWS.end()));
        let has_more = loop {
            if left == 0 || reply.len() >= PAGE_BYTES {
                break true;
            }
            let Some((row, cell)) = scan.next(self).await? else { break false };
            // The session knows the database by its number.
            let named = [&from[..2], &row[2..]].concat();
            (&named[..], &cell[..]).put(&mut reply);
            left -= 1;
        };
        has_more.put(&mut reply);
        self.reply(Part::Bulk(&reply))
    }
}
