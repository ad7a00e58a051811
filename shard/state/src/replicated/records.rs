//! The transactions in a group's replicated state: those that it has prepared as a secondary, those that
//! it has decided as the primary, and its parts of rounds.

use std::collections::BTreeMap;

use pinion_lsm::Timestamp;
use pinion_wal::GroupId;

use super::put_count;
use super::rounds::RoundRecord;
use crate::Malformed;
use crate::encoding::take_array;

/// Names one attempt at a transaction. It holds three big-endian `u64`: the coordinator's node, a
/// number for its core and start, and a counter.
pub type TransactionId = [u8; 24];

/// How a transaction stands in a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordState {
    /// The group holds locks until it learns the outcome. In a parallel commit, the primary does so too.
    Prepared {
        /// The group that decides.
        primary: GroupId,
        /// The positions of the locked keys. `None` stands for all keys.
        positions: Option<Vec<u64>>,
        /// The oracle's time at which the transaction ran.
        time_ms: u64,
    },
    /// The group is the primary, and has committed the transaction.
    Committed {
        /// The commit timestamp.
        at: Timestamp,
        /// The groups that may not know yet.
        secondaries: Vec<GroupId>,
    },
    /// The group has a part of a round.
    Round(RoundRecord),
}

impl RecordState {
    /// Whether the group holds locks or intents for it.
    pub const fn is_prepared(&self) -> bool {
        match self {
            Self::Prepared { .. } => true,
            Self::Committed { .. } => false,
            Self::Round(round) => round.is_open(),
        }
    }
}

/// A transaction that a group has not finished with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    /// The group.
    pub group: GroupId,
    /// The transaction.
    pub id: TransactionId,
    /// How it stands there.
    pub record_state: RecordState,
}

/// What a record does to the state.
#[derive(Debug)]
pub(crate) enum Update {
    Insert(TransactionId, RecordState),
    /// The group prepares as the primary of these secondaries.
    Stage(TransactionId, RecordState, Vec<GroupId>),
    /// `is_awaited` says that the coordinators may still ask for these decisions.
    Remove {
        ids: Vec<TransactionId>,
        is_awaited: bool,
    },
}

/// The open transactions of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    pub open: BTreeMap<TransactionId, RecordState>,
    /// The newest commit timestamp among the decisions that were removed while they were awaited.
    pub forgotten: Timestamp,
    /// The secondaries of the transactions that the group has prepared as their primary.
    pub staged: BTreeMap<TransactionId, Vec<GroupId>>,
}

/// No flag has these values.
const STAGED: u8 = 2;
const ROUND: u8 = 3;

pub(crate) fn group_id(number: u64) -> GroupId {
    GroupId(u32::try_from(number).unwrap_or(u32::MAX))
}

impl Records {
    pub(crate) fn update(&mut self, update: Update) {
        match update {
            Update::Insert(id, record_state) => {
                self.open.insert(id, record_state);
                self.staged.remove(&id);
            }
            Update::Stage(id, record_state, secondaries) => {
                self.open.insert(id, record_state);
                self.staged.insert(id, secondaries);
            }
            Update::Remove { ids, is_awaited } => {
                for id in ids {
                    self.staged.remove(&id);
                    let at = match self.open.remove(&id) {
                        Some(RecordState::Committed { at, .. }) if is_awaited => at,
                        Some(RecordState::Round(round)) if is_awaited => round.vote.stamp,
                        _ => continue,
                    };
                    self.forgotten = self.forgotten.max(at);
                }
            }
        }
    }

    pub fn is_prepared(&self, id: &TransactionId) -> bool {
        self.open.get(id).is_some_and(RecordState::is_prepared)
    }

    /// Each record has its id, whether it is committed, the primary or the commit timestamp, the time,
    /// and an optional list of positions or groups. A staged one has [`STAGED`] and its secondaries after its id.
    /// That of a round has [`ROUND`] and its own encoding there.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_words(out, &[self.forgotten.0, self.open.len() as u64]);
        for (id, record_state) in &self.open {
            out.extend_from_slice(id);
            let (is_committed, words, list) = match record_state {
                RecordState::Round(round) => {
                    out.push(ROUND);
                    round.encode(out);
                    continue;
                }
                RecordState::Prepared { primary, positions, time_ms } => {
                    (false, [primary.0.into(), *time_ms], positions.clone())
                }
                RecordState::Committed { at, secondaries } => {
                    (true, [at.0, 0], Some(secondaries.iter().map(|group| group.0.into()).collect()))
                }
            };
            if let Some(secondaries) = self.staged.get(id) {
                out.push(STAGED);
                put_count(out, secondaries.len());
                secondaries.iter().for_each(|group| put_words(out, &[group.0.into()]));
            }
            out.push(is_committed.into());
            put_words(out, &words);
            out.push(list.is_some().into());
            if let Some(list) = list {
                put_count(out, list.len());
                put_words(out, &list);
            }
        }
    }

    pub fn decode(input: &mut &[u8]) -> Result<Self, Malformed> {
        let mut records = Self { forgotten: Timestamp(take_word(input)?), ..Self::default() };
        for _ in 0..take_word(input)? {
            let id = take_array(input)?;
            if let [ROUND, rest @ ..] = *input {
                *input = rest;
                records.open.insert(id, RecordState::Round(RoundRecord::decode(input)?));
                continue;
            }
            if let [STAGED, rest @ ..] = *input {
                *input = rest;
                records.staged.insert(id, take_list(input)?.into_iter().map(group_id).collect());
            }
            let is_committed = take_flag(input)?;
            let (word, time_ms) = (take_word(input)?, take_word(input)?);
            let list = take_flag(input)?.then(|| take_list(input)).transpose()?;
            let record_state = if is_committed {
                let secondaries = list.ok_or(Malformed)?.into_iter().map(group_id).collect();
                RecordState::Committed { at: Timestamp(word), secondaries }
            } else {
                RecordState::Prepared { primary: group_id(word), positions: list, time_ms }
            };
            records.open.insert(id, record_state);
        }
        Ok(records)
    }
}

fn put_words(out: &mut Vec<u8>, words: &[u64]) {
    out.extend(words.iter().flat_map(|word| word.to_le_bytes()));
}

fn take_word(input: &mut &[u8]) -> Result<u64, Malformed> {
    take_array(input).map(u64::from_le_bytes)
}

fn take_list(input: &mut &[u8]) -> Result<Vec<u64>, Malformed> {
    (0..u32::from_le_bytes(take_array(input)?)).map(|_| take_word(input)).collect()
}

fn take_flag(input: &mut &[u8]) -> Result<bool, Malformed> {
    match take_array(input)? {
        [0] => Ok(false),
        [1] => Ok(true),
        _ => Err(Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_decoded_as_they_were_encoded_and_remember_what_was_forgotten() {
        let prepared = |positions| RecordState::Prepared { primary: GroupId(17), positions, time_ms: 5 };
        let committed = |at| RecordState::Committed { at: Timestamp(at), secondaries: vec![GroupId(18)] };
        let mut records = Records::default();
        let round = RecordState::Round(RoundRecord {
            groups: vec![GroupId(17), GroupId(18)],
            started: Timestamp(3),
            vote: super::super::rounds::Vote { stamp: Timestamp(9), dropped: 6 },
            progress: super::super::rounds::Progress::Decided,
            batch: b"batch"[..].into(),
            windows: [0, 2][..].into(),
        });
        let all =
            [prepared(None), prepared(Some(vec![7, 8])), committed(30), committed(40), committed(50), round];
        (0..).zip(all).for_each(|(n, record_state)| records.update(Update::Insert([n; 24], record_state)));
        records.update(Update::Remove { ids: vec![[2; 24]], is_awaited: true });
        records.update(Update::Remove { ids: vec![[3; 24]], is_awaited: false });
        assert_eq!((records.open.len(), records.forgotten), (4, Timestamp(30)));
        let mut bytes = Vec::new();
        records.encode(&mut bytes);
        assert_eq!(Records::decode(&mut &bytes[..]), Ok(records));
        assert!((0..bytes.len()).all(|len| Records::decode(&mut &bytes[..len]).is_err()));
    }

    #[test]
    fn records_are_stored_in_the_format_of_operation_arguments() {
        use crate::operation::{Argument, Sequence};

        let prepared = RecordState::Prepared { primary: GroupId(17), positions: None, time_ms: 5 };
        let committed = RecordState::Committed { at: Timestamp(40), secondaries: vec![GroupId(18)] };
        let open = [([1; 24], prepared), ([2; 24], committed)].into();
        let (mut bytes, mut expected, mut packed) = (Vec::new(), Vec::new(), Vec::new());
        Records { open, forgotten: Timestamp(30), ..Records::default() }.encode(&mut bytes);
        (30u64, 2u64).put(&mut expected);
        ((&[1u8; 24], false), ((17u64, 5u64), None::<u64>)).put(&mut expected);
        ((&[2u8; 24], true), ((40u64, 0u64), Some(Sequence::pack([18u64], &mut packed)))).put(&mut expected);
        assert_eq!(bytes, expected);
    }
}
