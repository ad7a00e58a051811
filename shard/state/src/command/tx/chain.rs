//! Chained batches: a session runs while the log still syncs its predecessors.
//!
//! A transaction is *appended* once all its records are in the log of its own core. Only a crash can then undo it,
//! and that also undoes all later records. Its locks keep its rows until they are applied. A later session of that
//! core passes those locks, and *inherits* the rows.
//!
//! | rule | without it |
//! |---|---|
//! | only the first lock request of a session passes | it reads a later key without the inherited rows |
//! | it inherits after the grant, from the locks that still exist | it overlooks a write that came in between |
//! | it inherits only the rows of its own keys | it reads a key that it has not locked |
//! | a session that logs nothing waits until its predecessors are applied | it shows a write that a crash undoes |

use super::effects::PackedRows;
use super::remote::position;
use super::{Source, Tx};
use crate::encoding::key::is_element;

/// What an appended transaction writes to one group.
#[derive(Default)]
pub struct AppendedRows(pub(super) PackedRows);

impl Tx {
    /// Takes over the rows of the transactions whose locks the session has passed. It passes none afterwards.
    pub fn inherit_rows(&mut self) {
        let predecessors = self.remote_mut().predecessors.take().unwrap_or_default();
        for (row, cell) in predecessors.iter().flat_map(|rows| rows.0.iter()) {
            if self.remote_mut().covers(position(row)) {
                self.overlay.inherit(row, cell);
                if self.context.notifies_expiry && !is_element(row) {
                    self.remote_mut().inherited_keys.push((row.to_vec(), cell.map(<[u8]>::to_vec)));
                }
                self.remote_mut().has_inherited = true;
            }
        }
    }

    /// Puts the inherited metadata rows into an empty overlay, which then shows the keys as the session has found them.
    pub(super) fn show_inherited_keys(&mut self) {
        if let Source::Remote(remote) = &self.source {
            remote.inherited_keys.iter().for_each(|(row, cell)| self.overlay.inherit(row, cell.as_deref()));
        }
    }
}
