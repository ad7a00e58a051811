//! The jobs by which backups and the console read what the gateways store.

use std::ops::Range;
use std::rc::Rc;

use pinion_state::operation::{Encode as _, OperationBuf, Sequence, record};
use pinion_state::part::{Part, parts};
use pinion_state::transaction::{Abort, Footprint, Link, Session};
use pinion_state::{Key, REDIS_KEYSPACE, ReplyError};
use tokio::sync::oneshot::error::TryRecvError;

use super::snapshot::{array, reply};
use super::{Job, Program, Run};
use crate::routing::objects::Objects;

/// PINION RESOURCES lists this many names of each kind.
const NAMES_MAX: u64 = 1000;
/// A read of an object file is given up after this many pauses of a millisecond. Flushes wait for it.
const POLLS_MAX: u32 = 3000;

/// Reads a chunk of an object file.
struct ReadBlob(Objects, u128, Range<u64>);

impl ReadBlob {
    async fn fetch(&self, link: &Link) -> Result<bytes::Bytes, String> {
        let mut answer = self.0.fetch(self.1, self.2.clone())?;
        // No other thread can wake a task of a core.
        for _ in 0..POLLS_MAX {
            link.pause(1).await;
            match answer.try_recv() {
                Ok(result) => return result.map_err(|why| format!("NOOBJECT {why}")),
                Err(TryRecvError::Empty | TryRecvError::Closed) => {}
            }
        }
        Err("TRYAGAIN a node with the S3 object does not answer".to_owned())
    }
}

impl Program for ReadBlob {
    fn run_without_locks<'a>(&'a self, link: &'a Link) -> Option<Run<'a>> {
        Some(Box::pin(async move {
            Ok(match self.fetch(link).await {
                Ok(bytes) => reply([Part::Bulk(&bytes)]),
                Err(why) => reply([Part::Failure(why.as_bytes())]),
            })
        }))
    }

    fn run<'a>(&'a self, _: &'a mut Session, _: &'a Link) -> Run<'a> {
        unreachable!("it takes no locks")
    }
}

/// Reads the catalogs, and replies with the names in each.
struct ListResources(OperationBuf);

impl Program for ListResources {
    fn run<'a>(&'a self, session: &'a mut Session, _: &'a Link) -> Run<'a> {
        Box::pin(async {
            let found = session.run(REDIS_KEYSPACE, self.0.as_operation()).await?;
            let (mut names, corrupt) = (Vec::new(), |_| Abort::Refused(ReplyError::Corrupt));
            for part in parts(&found) {
                match part {
                    Part::Bulk(records) => {
                        names.extend(array(
                            record::decode(records)
                                .map_err(corrupt)?
                                .iter()
                                .map(|(name, _)| Part::Bulk(&name[1..])),
                        ));
                    }
                    other => other.put(&mut names),
                }
            }
            Ok(names)
        })
    }
}

impl Job {
    /// The job of PINION SNAPSHOT BLOB.
    pub(super) fn of_blob(objects: &Objects, id: u128, bytes: Range<u64>) -> Self {
        let program = Rc::new(ReadBlob(objects.clone(), id, bytes));
        Self { program, declared: Footprint::default(), is_shared: true, bytes: size_of::<ReadBlob>() }
    }

    /// The job of PINION RESOURCES.
    pub fn of_resources(link: &Link) -> Self {
        let bounds = pinion_gateway::CATALOGS.map(|(key, prefix)| (key, [prefix], [prefix + 1]));
        let reads = bounds.iter().map(|(key, from, to)| {
            record::RecordStep::Read(record::Range {
                key: Key::new(key),
                from,
                to: Some(to),
                is_reverse: false,
                count_max: NAMES_MAX,
                bytes_max: 4 << 20,
            })
        });
        let operation = record::ReadRecords { steps: Sequence::pack(reads, &mut Vec::new()) }.encode();
        Self {
            program: Rc::new(ListResources(operation.clone())),
            ..Self::of_operation(link, REDIS_KEYSPACE, operation)
        }
    }
}
