//! The flush of a cluster client, which means only the slots of the node that it has asked.

use std::rc::Rc;

use pinion_state::operation::keyspace::Write;
use pinion_state::operation::{Encode, OperationBuf};
use pinion_state::transaction::{Abort, Footprint, Link, Session};
use pinion_state::{Command, Keyspace, ReplyError};
use pinion_wal::GroupId;

use super::{Job, Program, Run};

struct PartialFlush {
    keyspace: Keyspace,
    operation: OperationBuf,
    /// The groups, each with the epoch that it had when the command arrived.
    epochs: Vec<(GroupId, Option<u64>)>,
}

impl Program for PartialFlush {
    fn run<'a>(&'a self, session: &'a mut Session, link: &'a Link) -> Run<'a> {
        // After a hand-over, the session has locked the new owners. They may have other slots too.
        if self.epochs.iter().any(|&(group, epoch)| link.epoch_of(group) != epoch) {
            return Box::pin(std::future::ready(Err(Abort::Refused(ReplyError::TryAgain))));
        }
        Box::pin(session.run(self.keyspace, self.operation.as_operation()))
    }
}

impl Job {
    /// The job that flushes only these groups. It fails with TRYAGAIN if their slots change first.
    pub fn of_partial_flush(link: &Link, keyspace: Keyspace, groups: &[GroupId]) -> Self {
        let (mut declared, operation) = (Footprint::default(), Write { command: Command::FlushAll }.encode());
        declared.add_flush(groups.iter().copied());
        let epochs = groups.iter().map(|&group| (group, link.epoch_of(group))).collect();
        let bytes = operation.as_operation().bytes().len();
        Self {
            program: Rc::new(PartialFlush { keyspace, operation, epochs }),
            declared,
            is_shared: false,
            bytes,
        }
    }
}
