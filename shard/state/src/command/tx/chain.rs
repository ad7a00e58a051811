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

use super::Tx;
use super::effects::PackedRows;
use super::remote::position;
use crate::planted;

/// What an appended transaction writes to one group.
#[doc(hidden)]
#[derive(Default)]
pub struct AppendedRows(pub(super) PackedRows);

impl Tx {
    /// Takes over the rows of the transactions whose locks the session has passed. It passes none afterwards.
    pub fn inherit_rows(&mut self) {
        let predecessors = self.remote_mut().predecessors.take().unwrap_or_default();
        if planted::is("later-lock-passes") {
            self.remote_mut().predecessors = Some(Vec::new());
        }
        for (row, cell) in predecessors.iter().flat_map(|rows| rows.0.iter()) {
            if self.remote_mut().covers(position(row)) || planted::is("unlocked-rows-inherited") {
                self.overlay.inherit(row, cell);
                self.remote_mut().awaits_proposed = !planted::is("inherited-rows-shown-early");
            }
        }
    }
}
