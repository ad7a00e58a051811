//! Turns the rows of a snapshot into the values that clients see, outside a server.
//!
//! The rows of one key become the writes of a transaction over an empty tree. The code of DUMP then reads
//! them, so no second decoder of the stored forms exists.

use std::ops::Range;

use pinion_io::task::Spawner;
use pinion_lsm::{Timestamp, Tree};

use super::Cut;
use crate::command::execute::Env;
use crate::command::operation::payload::serialize;
use crate::command::tx::{Context, Done, Elements, Need, Tx};
use crate::encoding::key::{Keyspace, decode_row, element_prefix, prefix_end};
use crate::membership::members::Level;
use crate::{Key, Malformed, Row};

/// A key that exists at the time of a snapshot.
pub struct LiveKey<'a> {
    /// The key as clients name it.
    pub name: Vec<u8>,
    keyspace: Keyspace,
    row_key: &'a [u8],
    cell: &'a [u8],
    row: Row<'a>,
    cut: Cut,
}

impl<'a> LiveKey<'a> {
    /// Decodes a metadata row of the snapshot. Returns `None` if its key has expired by then.
    pub fn decode(row_key: &'a [u8], cell: &'a [u8], cut: Cut) -> Result<Option<Self>, Malformed> {
        let mut name = Vec::new();
        let keyspace = decode_row(row_key, &mut name).ok_or(Malformed)?.keyspace;
        let row = Row::decode(cell).map_err(|_| Malformed)?;
        Ok((!row.expired(cut.time_ms)).then_some(Self { name, keyspace, row_key, cell, row, cut }))
    }

    /// The expiry time in Unix milliseconds, as PEXPIRETIME reports it.
    #[must_use]
    pub fn expiry_unix_ms(&self) -> Option<u64> {
        self.row.expiry_ms.map(|expiry_ms| expiry_ms.saturating_sub_signed(self.cut.time_shift_ms))
    }

    /// The keys of its element rows, if it has any. These ranges rise with the keys of the metadata rows.
    #[must_use]
    pub fn element_rows(&self) -> Option<Range<Vec<u8>>> {
        let prefix = element_prefix(self.keyspace, &Key::new(&self.name), self.row.generation?);
        let end = prefix_end(&prefix);
        Some(prefix..end)
    }

    /// The type byte and the RDB form of the value, given the key and the cell of all its element rows.
    /// Unlike DUMP, it has no size limit.
    pub async fn serialize(
        &self,
        elements: Vec<(Vec<u8>, Vec<u8>)>,
        level: Level,
        empty_tree: &Tree,
        spawner: &Spawner,
    ) -> Result<Vec<u8>, Malformed> {
        let Cut { at, time_ms, time_shift_ms } = self.cut;
        let context = Context {
            spawner: spawner.clone(),
            marks: Default::default(),
            databases: Default::default(),
            safe_point: Timestamp::ZERO,
            env: Env { at, time_ms, time_shift_ms, keyspace: self.keyspace, level: level.exec_level() },
            is_logged: false,
            lanes: Default::default(),
            seed: 0,
            notifies: false,
            notifies_new_keys: false,
            notifies_expiry: false,
            lookups: Default::default(),
        };
        let mut tx = Tx::pinned(empty_tree, context, None);
        let limits = tx.limits_mut();
        limits.written_bytes_max = usize::MAX;
        limits.command_work_bytes_max = usize::MAX;
        limits.reply_value_bytes_max = usize::MAX;
        self.serialize_in(&mut tx, elements).await.ok().flatten().ok_or(Malformed)
    }

    async fn serialize_in(&self, tx: &mut Tx, elements: Vec<(Vec<u8>, Vec<u8>)>) -> Done<Option<Vec<u8>>> {
        tx.put_element(&Elements::ALL, self.row_key, self.cell.to_vec())?;
        for (row_key, cell) in elements {
            tx.put_element(&Elements::ALL, &row_key, cell)?;
        }
        let key = Key::new(&self.name);
        let found = tx.find(key, Need::String).await?;
        let Some(row) = found.live()? else { return Ok(None) };
        serialize(tx, key, row).await.map(Some)
    }
}
