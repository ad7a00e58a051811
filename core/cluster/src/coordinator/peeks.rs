//! Runs batches of MGET and EXISTS without locks. A job that fails goes on in the lane of reads.

use std::rc::Rc;

use pinion_state::operation::Encode;
use pinion_state::operation::keyspace::Query;
use pinion_state::transaction::{Footprint, Link, Peekable, Session, peek};
use pinion_state::{Key, Keyspace, List, Read};
use rustc_hash::FxHashMap;

use super::batch::{Batch, Verdict};
use super::{Job, KEY_BYTES, Program, Run};

/// The first round may fail only because the core has not heard from a group for long.
const ROUNDS_MAX: usize = 2;

impl Program for Peekable {
    fn peekable(&self) -> Option<&Peekable> {
        Some(self)
    }

    fn run<'a>(&'a self, session: &'a mut Session, _: &'a Link) -> Run<'a> {
        let keys = Vec::from_iter(self.keys());
        let keys = List::new(&keys);
        let query =
            Query { read: if self.wants_values { Read::MGet { keys } } else { Read::Exists { keys } } }
                .encode();
        Box::pin(async move { session.run(Keyspace::of_database(self.database), query.as_operation()).await })
    }
}

impl Job {
    /// It declares its keys only once it needs locks.
    pub fn of_peekable(read: Peekable) -> Self {
        let bytes = read.keys().map(|key| key.len() + KEY_BYTES).sum();
        Self { program: Rc::new(read), declared: Footprint::default(), is_shared: true, bytes }
    }
}

impl Batch {
    /// A job that needs locks gets no result, and its keys as `touched`. It also returns the hits and the misses.
    pub(super) async fn peek(self, link: &Link) -> (Vec<Verdict>, [u64; 2]) {
        let (mut hits, mut lookups) = (0, 0);
        let read_of = |index: usize| self.jobs[index].2.peekable().expect("its lane has only such jobs");
        let (mut replies, mut left) = (vec![None; self.jobs.len()], Vec::from_iter(0..self.jobs.len()));
        for _ in 0..ROUNDS_MAX {
            let results = peek(link, &Vec::from_iter(left.iter().copied().map(read_of))).await;
            // A job that runs again sees newer values, so the later jobs of its connection must follow it.
            let mut may_retry = FxHashMap::default();
            for (index, result) in std::mem::take(&mut left).into_iter().zip(results) {
                let conn = self.jobs[index].1;
                match result {
                    Ok((reply, found)) if !may_retry.contains_key(&conn) => {
                        replies[index] = Some(reply);
                        (hits, lookups) =
                            (hits + u64::from(found), lookups + u64::from(read_of(index).count));
                    }
                    result => {
                        let may_retry = may_retry.entry(conn).or_insert(true);
                        *may_retry &= result != Err(false);
                        left.extend(may_retry.then_some(index));
                    }
                }
            }
        }
        let verdict_of = |(index, reply): (usize, Option<Vec<u8>>)| {
            let (read, mut touched) = (read_of(index), reply.is_none().then(Box::<Footprint>::default));
            if let Some(touched) = &mut touched {
                read.keys().for_each(|key| {
                    touched.add_key(link, Keyspace::of_database(read.database), Key::new(key))
                });
            }
            Verdict { number: self.jobs[index].0, result: reply.map(Ok), touched }
        };
        (replies.into_iter().enumerate().map(verdict_of).collect(), [hits, lookups - hits])
    }
}
