//! Counts the messages of a queue by reading its indexes. A stored counter would make senders conflict.

use super::Sqs;
use super::codec::decode;
use super::fault::Result;
use super::layout::{Entry, INBOX, TIMER, Unit, WAITING, after, by_number, range_from};
use super::partition::{Edit, Open};

/// The count of a queue ends after about this many messages.
const COUNTED_MAX: u64 = 100_000;
/// The records of one range, and the ranges of one request.
const PAGE: u32 = 500;
const RANGES_MAX: usize = 16;

/// The attributes that [`Sqs::count`] returns, in order.
pub const COUNTS: [&str; 3] = [
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesNotVisible",
    "ApproximateNumberOfMessagesDelayed",
];

impl Sqs {
    pub(super) async fn count(&self, open: &Open) -> Result<[u64; 3]> {
        let mut counts = [0; 3];
        for partition in 0..open.partitions.len() {
            let (edit, _) = Edit::begin(self, open, partition, &[]).await?;
            let mut pending = vec![
                range_from(edit.key, INBOX, &edit.head.inbox_from, PAGE),
                range_from(edit.key, TIMER, &by_number(TIMER, edit.head.timers_from_ms), PAGE),
            ];
            let mut seen = 0;
            while !pending.is_empty() && seen < COUNTED_MAX / open.queue.partitions {
                let ranges = pending.split_off(pending.len().saturating_sub(RANGES_MAX));
                for (found, mut range) in edit.read(ranges.clone()).await?.into_iter().zip(ranges) {
                    if let Some((last, _)) = found.last().filter(|_| range.is_cut(&found)) {
                        range.from = after(last);
                        pending.push(range);
                    }
                    let mut entries: Vec<Entry> = Vec::new();
                    for (name, value) in found {
                        if name.starts_with(WAITING) {
                            entries.push(decode(&value)?);
                        } else {
                            let unit: Unit = decode(&value)?;
                            pending.extend(open.settings.is_fifo.then(|| unit.waiting(edit.key, PAGE)));
                            entries.extend(unit.held);
                        }
                    }
                    seen += entries.len() as u64;
                    entries.retain(|entry| {
                        !edit.now.has_reached(entry.sent.plus(open.settings.retention_s * 1000))
                    });
                    for entry in entries {
                        let hidden = if entry.receives > 0 { 1 } else { 2 };
                        counts[if entry.due.wall_ms > edit.now.wall_ms { hidden } else { 0 }] += 1;
                    }
                }
            }
        }
        Ok(counts)
    }
}
