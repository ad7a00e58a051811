//! Applies the records of [rounds](crate::transaction::round). They change the replicated state, and no row.

use std::sync::Arc;

use pinion_io::planted;
use pinion_lsm::Timestamp;

use super::State;
use crate::operation::transaction::{Decoded, Intend, Settle};
use crate::replicated::rounds::{Progress, RoundRecord, Standing, Vote, unpack_groups};
use crate::transaction::{RecordState, TransactionId};

impl State {
    /// Applies a message `at` its timestamp, if it is the record of a round.
    pub(super) fn apply_round_record(&mut self, message: Decoded<'_>, at: Timestamp) -> Option<Standing> {
        match message {
            Decoded::Intend(intend) => Some(self.intend(intend, at)),
            Decoded::Settle(settle) => Some(self.settle(settle, at)),
            _ => None,
        }
    }

    fn intend(&mut self, intend: Intend<'_>, at: Timestamp) -> Standing {
        let Intend { id, started, dropped, groups, windows, batch, .. } = intend;
        if Timestamp(started) < self.barred || self.transactions.open.contains_key(id) {
            return Standing::Missing(at);
        }
        let vote = Vote { stamp: at, dropped };
        let record = RoundRecord {
            groups: unpack_groups(groups),
            started: Timestamp(started),
            vote,
            progress: Progress::Prepared,
            batch: batch.into(),
            windows: windows.into(),
        };
        self.transactions.open.insert(*id, RecordState::Round(record));
        Standing::Prepared(vote)
    }

    fn settle(&mut self, Settle { id, started, aborts, commit }: Settle<'_>, at: Timestamp) -> Standing {
        let Some(RecordState::Round(record)) = self.transactions.open.get_mut(id) else {
            if !planted::is("question-bars-nothing") {
                self.barred = self.barred.max(Timestamp(started.saturating_add(1)));
            }
            let may_be_forgotten = self.transactions.forgotten > Timestamp(started);
            return if may_be_forgotten { Standing::Forgotten } else { Standing::Missing(at) };
        };
        match (record.progress, commit) {
            (Progress::Prepared, _) if aborts => {
                self.transactions.open.remove(id);
                Standing::Missing(at)
            }
            (Progress::Prepared, Some((stamp, dropped))) => {
                (record.progress, record.vote) =
                    (Progress::Decided, Vote { stamp: Timestamp(stamp), dropped });
                Standing::Decided(record.vote)
            }
            (Progress::Prepared, None) => Standing::Prepared(record.vote),
            (Progress::Decided, _) => Standing::Decided(record.vote),
            (Progress::Resolved(_), _) => Standing::Resolved(record.vote),
        }
    }

    /// Whether the batch with the timestamp `base` executes its round. A replay may ask again within that batch.
    pub(super) fn resolve_round(&mut self, id: &TransactionId, decision: Vote, base: Timestamp) -> bool {
        let Some(RecordState::Round(record)) = self.transactions.open.get_mut(id) else { return false };
        if record.is_open() {
            (record.progress, record.vote) = (Progress::Resolved(base), decision);
            (record.batch, record.windows) = (Arc::default(), Arc::default());
        }
        let executes = record.progress == Progress::Resolved(base);
        if planted::is("round-outcome-not-kept") {
            self.transactions.open.remove(id);
        }
        executes
    }
}
