//! The transactions in a group's replicated state: those that it has prepared as a secondary, and
//! those that it has decided as the primary.

use std::collections::BTreeMap;

use super::TransactionId;
use crate::operation::{Argument, Sequence};
use crate::{GroupId, Malformed, Timestamp};

/// How a transaction stands in a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The group is a secondary, and holds locks until it learns the outcome.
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
}

/// A transaction that a group has not finished with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    /// The group.
    pub group: GroupId,
    /// The transaction.
    pub id: TransactionId,
    /// How it stands there.
    pub standing: Standing,
}

/// What a record does to the state.
#[derive(Debug)]
pub(crate) enum Update {
    Insert(TransactionId, Standing),
    /// `is_awaited` says that the coordinators may still ask for these decisions.
    Remove {
        ids: Vec<TransactionId>,
        is_awaited: bool,
    },
}

/// The open transactions of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Records {
    pub open: BTreeMap<TransactionId, Standing>,
    /// The newest commit timestamp among the decisions that were removed while they were awaited.
    pub forgotten: Timestamp,
}

/// The id, whether it is committed, the primary or the commit timestamp, the time, and the positions or groups.
type Encoded<'a> = ((&'a TransactionId, bool), ((u64, u64), Option<Sequence<'a, u64>>));

pub(crate) fn group_id(number: u64) -> GroupId {
    GroupId(u32::try_from(number).unwrap_or(u32::MAX))
}

impl Records {
    pub fn update(&mut self, update: Update) {
        match update {
            Update::Insert(id, standing) => drop(self.open.insert(id, standing)),
            Update::Remove { ids, is_awaited } => {
                for id in ids {
                    if let (Some(Standing::Committed { at, .. }), true) = (self.open.remove(&id), is_awaited)
                    {
                        self.forgotten = self.forgotten.max(at);
                    }
                }
            }
        }
    }

    pub fn is_prepared(&self, id: &TransactionId) -> bool {
        matches!(self.open.get(id), Some(Standing::Prepared { .. }))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        (self.forgotten.0, self.open.len() as u64).put(out);
        for (id, standing) in &self.open {
            let mut packed = Vec::new();
            let encoded: Encoded<'_> = match standing {
                Standing::Prepared { primary, positions, time_ms } => {
                    let positions =
                        positions.as_ref().map(|all| Sequence::pack(all.iter().copied(), &mut packed));
                    ((id, false), ((primary.0.into(), *time_ms), positions))
                }
                Standing::Committed { at, secondaries } => {
                    let groups =
                        Sequence::pack(secondaries.iter().map(|group| u64::from(group.0)), &mut packed);
                    ((id, true), ((at.0, 0), Some(groups)))
                }
            };
            encoded.put(out);
        }
    }

    pub fn decode(input: &mut &[u8]) -> Result<Self, Malformed> {
        let (forgotten, count): (u64, u64) = Argument::take(input)?;
        let mut records = Self { forgotten: Timestamp(forgotten), ..Self::default() };
        for _ in 0..count {
            let ((id, is_committed), ((word, time_ms), list)): Encoded<'_> = Argument::take(input)?;
            let standing = if is_committed {
                let secondaries = list.ok_or(Malformed)?.iter().map(group_id).collect();
                Standing::Committed { at: Timestamp(word), secondaries }
            } else {
                let positions = list.map(|list| list.iter().collect());
                Standing::Prepared { primary: group_id(word), positions, time_ms }
            };
            records.open.insert(*id, standing);
        }
        Ok(records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_decoded_as_they_were_encoded_and_remember_what_was_forgotten() {
        let prepared = |positions| Standing::Prepared { primary: GroupId(17), positions, time_ms: 5 };
        let committed = |at| Standing::Committed { at: Timestamp(at), secondaries: vec![GroupId(18)] };
        let mut records = Records::default();
        let all = [prepared(None), prepared(Some(vec![7, 8])), committed(30), committed(40), committed(50)];
        (0..).zip(all).for_each(|(n, standing)| records.update(Update::Insert([n; 24], standing)));
        records.update(Update::Remove { ids: vec![[2; 24]], is_awaited: true });
        records.update(Update::Remove { ids: vec![[3; 24]], is_awaited: false });
        assert_eq!((records.open.len(), records.forgotten), (3, Timestamp(30)));
        let mut bytes = Vec::new();
        records.encode(&mut bytes);
        assert_eq!(Records::decode(&mut &bytes[..]), Ok(records));
        assert!((0..bytes.len()).all(|len| Records::decode(&mut &bytes[..len]).is_err()));
    }
}
