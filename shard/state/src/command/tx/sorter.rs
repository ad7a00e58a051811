//! An external sort for commands that may [spill](super::spill).
//!
//! Items that outgrow the memory become element rows of a generation that no key will ever name. The LSM tree orders
//! them, and the garbage collector deletes them after the command.

use std::collections::BTreeMap;

use super::{Done, Elements, Gradual, Scan, Stop, Tx};
use crate::limits::FIELD_BYTES_MAX;
use crate::{Key, ReplyError};

/// The items in memory are spilled when they take this many bytes.
const RUN_BYTES: usize = 8 << 20;
/// The memory of an item besides its bytes.
const ITEM_BYTES: usize = 128;

/// A name and a value.
type Item = (Vec<u8>, Vec<u8>);

/// Orders items by their names, which must be distinct.
pub(crate) struct Sorter<'k> {
    /// The key that the command writes.
    target: Key<'k>,
    run: Gradual<BTreeMap<Vec<u8>, Vec<u8>>>,
    run_bytes: usize,
    /// The bytes of the items whose names are too long for a row. They stay in memory, within the write limit.
    long_bytes: usize,
    spilled: Option<Elements>,
}

/// Merges the spilled items with those in memory.
pub(crate) struct Sorted {
    run: Gradual<BTreeMap<Vec<u8>, Vec<u8>>>,
    scan: Option<Scan>,
    scanned: Option<Item>,
    is_reverse: bool,
}

impl<'k> Sorter<'k> {
    pub fn new(tx: &Tx, target: Key<'k>) -> Self {
        Self { target, run: tx.gradual(), run_bytes: 0, long_bytes: 0, spilled: None }
    }

    pub async fn push(&mut self, tx: &mut Tx, name: Vec<u8>, value: Vec<u8>) -> Done {
        let total = if name.len() > FIELD_BYTES_MAX { &mut self.long_bytes } else { &mut self.run_bytes };
        *total += name.len() + value.len() + ITEM_BYTES;
        if self.long_bytes > tx.limits.written_bytes_max {
            return Err(Stop::Limit(ReplyError::TransactionTooLarge));
        }
        self.run.insert(name, value);
        if self.run_bytes >= tx.remote_mut().link.step_bytes(RUN_BYTES) {
            Box::pin(self.spill_run(tx)).await?;
        }
        tx.spill_if_due().await
    }

    async fn spill_run(&mut self, tx: &mut Tx) -> Done {
        let elements = match &self.spilled {
            Some(elements) => elements,
            None => self.spilled.insert(tx.elements(self.target, tx.own_timestamp().await?)),
        };
        for (name, value) in std::mem::replace(&mut self.run, tx.gradual()).into_items() {
            tx.pace().await?;
            if name.len() > FIELD_BYTES_MAX {
                self.run.insert(name, value);
            } else {
                tx.put_element(elements, &name, value)?;
                tx.spill_if_due().await?;
            }
        }
        self.run_bytes = 0;
        // A scan would miss rows that leave the overlay while it runs.
        tx.spill().await
    }

    pub fn finish(self, tx: &Tx, is_reverse: bool) -> Done<Sorted> {
        let scan =
            self.spilled.map(|elements| tx.scan_range(&elements, b"", None, is_reverse)).transpose()?;
        Ok(Sorted { run: self.run, scan, scanned: None, is_reverse })
    }
}

impl Sorted {
    pub async fn next(&mut self, tx: &mut Tx) -> Done<Option<Item>> {
        tx.pace().await?;
        if let (None, Some(scan)) = (&self.scanned, &mut self.scan) {
            self.scanned = scan.next(tx).await?.map(|(name, value)| (name.to_vec(), value));
        }
        let held = if self.is_reverse { self.run.last_entry() } else { self.run.first_entry() };
        let is_next =
            |held: &Vec<u8>| self.scanned.as_ref().is_none_or(|(name, _)| (held < name) != self.is_reverse);
        Ok(held
            .filter(|held| is_next(held.key()))
            .map(|held| held.remove_entry())
            .or_else(|| self.scanned.take()))
    }
}
