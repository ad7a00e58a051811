//! How a compaction is divided between the engine that has the tree and idle ones.
//!
//! It is cut where tables of its longest run begin, into as many [jobs](Job) as there are engines for it; its own is among them unless
//! that is busy. While nobody is idle it is one job. All results are installed by one edit, or none is.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};

use pinion_io::collect::CollectTree as _;
use pinion_io::planted;

use super::TreeShared;
use super::excise::Span;
use super::subcompaction::Job;
use super::written::Written;
use crate::compact::Pick;
use crate::compaction_pool::Hired;
use crate::error::ReadError;
use crate::manifest::State;
use crate::table::Table;
use crate::version::Version;

/// Jobs of one compaction, at most: each ends with a table that is not full.
const JOBS_MAX: usize = 4;

impl TreeShared {
    /// Has the tables of `pick` merged. `version` keeps their files until every job has ended.
    pub(super) async fn merge(&self, pick: &Pick, version: &Version) -> Result<Written, ReadError> {
        let (engine, member) = (&*self.engine, self.engine.member());
        let picked = version.tables().filter(|(_, table)| pick.has(table.info.number));
        let inputs = Version::new(picked.map(|(level, table)| (level, table.clone())));
        let run = inputs.runs().max_by_key(Vec::len).expect("a pick has tables");
        let (hired, count) = self.staff(pick, &inputs, run.len().min(JOBS_MAX));
        let mut jobs = spans(&run, count).map(|span| self.job(pick, version, &inputs, &span));
        let loans: Vec<_> = hired.into_iter().zip(&mut jobs).map(|(to, job)| member.lend(to, job)).collect();
        let mut parts = Vec::new();
        if let Some(own) = jobs.next() {
            parts.push(own.run_at_home(engine, version).await);
        }
        for loan in &loans {
            let has_failed = parts.iter().any(Result::is_err);
            // On a full disk they would take what the failed part has given back.
            loans.iter().for_each(|loan| loan.job.is_given_up.store(has_failed, Ordering::Relaxed));
            match member.answer_to(loan).await {
                Some(files) if has_failed => files.remove(&engine.disk, self.id),
                Some(files) => {
                    self.count(|work| work.jobs_lent += 1);
                    parts.push(files.open(&engine.disk, self.id).await.map_err(ReadError::from));
                }
                None if has_failed || planted::is("failed-loan-forgotten") => {}
                None => {
                    self.count(|work| work.abandoned += 1);
                    parts.push(loan.job.run_at_home(engine, version).await);
                }
            }
        }
        self.join(parts).await
    }

    /// All parts with durable names, or the first error and none of them.
    async fn join(&self, parts: Vec<Result<Written, ReadError>>) -> Result<Written, ReadError> {
        let (disk, mut whole, mut failure) = (&self.engine.disk, Written::default(), None);
        for part in parts {
            match part {
                Ok(written) => whole.append(written),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        if let Some(error) = failure {
            whole.close(disk).remove(disk, self.id);
            return Err(error);
        }
        Ok(whole.named(disk, self.id).await?)
    }

    /// Who else works on a compaction, and how many jobs it has: as many, or one more.
    fn staff(&self, pick: &Pick, inputs: &Version, count_max: usize) -> (Vec<Hired>, usize) {
        let (member, now, options) = (self.engine.member(), self.engine.timer.now(), &self.engine.options);
        // What others write is not kept in this cache: readers bear that only where writers would have to wait.
        let is_read = inputs.tables().any(|(_, table)| table.is_warm()) && !self.progress.is_behind(options);
        if is_read || pick.bytes < options.lent_bytes_min {
            return (Vec::new(), 1);
        }
        let own = usize::from(!member.is_busy(now));
        let hired = member.hire(count_max - own, now);
        let count = (hired.len() + own).max(1);
        (hired, count)
    }

    fn job(&self, pick: &Pick, version: &Version, inputs: &Version, span: &Span) -> Job {
        let clipped =
            |(level, table): (usize, &Rc<Table>)| Some((table.info.number, (level, span.clip(&table.info)?)));
        let tables: BTreeMap<_, _> = inputs.tables().filter_map(clipped).collect_tree();
        let read = inputs.tables().filter(|(_, table)| tables.contains_key(&table.info.number));
        let blobs = read
            .flat_map(|(_, table)| &table.blobs)
            .map(|file| (file.info.number, file.info.clone()))
            .collect_tree();
        let (min, max) = &pick.span;
        let beneath = |level: &Vec<Rc<Table>>| {
            let infos = level.iter().map(|table| &table.info);
            infos.filter(|info| info.max >= *min && info.min <= *max).cloned().collect()
        };
        let deeper: Vec<_> =
            version.levels[pick.target + 1..].iter().filter(|level| !level.is_empty()).map(beneath).collect();
        // Before a first flush nothing tells a small tree from a large one, which has more to lose.
        let large_bytes = self.flushed_bytes.get().level1_bytes(&self.engine.options).unwrap_or(0);
        let bytes =
            version.levels[pick.target].iter().map(|table| table.info.bytes + table.info.blob_bytes());
        Job {
            progress: self.progress.clone(),
            inputs: State { tables, blobs, ..State::default() },
            is_last: deeper.is_empty() && bytes.sum::<u64>() >= large_bytes,
            deeper,
            is_given_up: AtomicBool::new(false),
            rules: self.drop_rules(),
            leaving: pick.leaving.clone(),
            guards: self.guards.borrow().iter().cloned().collect(),
        }
    }
}

/// All keys in `count` spans, each with about as many tables of `run`, which has at least so many.
fn spans(run: &[Rc<Table>], count: usize) -> impl Iterator<Item = Span> {
    let cut =
        move |part: usize| (0 < part && part < count).then(|| run[part * run.len() / count].info.min.clone());
    (0..count).map(move |part| Span { from: cut(part).unwrap_or_default(), to: cut(part + 1) })
}
