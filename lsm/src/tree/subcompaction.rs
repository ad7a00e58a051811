//! A sub-compaction merges the rows of one key span into new files. It is described by plain
//! values, so any engine of a [compaction pool](crate::CompactionPool) can run it.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::author::{Author, Progress};
use super::open::open_tables;
use super::output::Output;
use super::written::{Files, Written};
use crate::blob::BlobRef;
use crate::cell::{Cell, Stored};
use crate::compact::{Cuts, DropRules, Merge};
use crate::engine::EngineShared;
use crate::error::ReadError;
use crate::format::FileNumber;
use crate::ids::Timestamp;
use crate::manifest::State;
use crate::metrics::Reads;
use crate::table::{Table, TableInfo};
use crate::version::Version;

/// After so many bytes of rows a compaction asks whether it may go on: a few microseconds.
const PACED_BYTES: usize = 2 << 10;
/// Tokens are taken for so many bytes at a time: a class that gets little is granted requests, however small they are.
const CHARGED_BYTES: usize = 256 << 10;
/// What a row counts beside its value.
const ROW_BYTES: usize = 64;

/// The inputs and rules of one sub-compaction, in a form that another thread can run.
pub(crate) struct Job {
    pub progress: Arc<Progress>,
    /// What it reads: tables, narrowed to its span, and their blob files.
    pub(super) inputs: State,
    /// The tables of each level below its result.
    pub(super) deeper: Vec<Vec<TableInfo>>,
    pub(super) rules: DropRules,
    /// Blob files whose values it writes anew.
    pub(super) leaving: BTreeSet<FileNumber>,
    pub(super) guards: Vec<Bytes>,
    /// Whether its result is of a last level that is large.
    pub(super) is_last: bool,
    /// Another part has failed: this one may end early, for whatever it has written will be removed.
    pub(super) is_given_up: AtomicBool,
}

impl Job {
    /// Does it for the engine that has the tree. Why it fails that one finds out by doing it again: damage is noted in its tables.
    pub async fn run_borrowed(&self, engine: &EngineShared) -> Option<Files> {
        let reads = Rc::new(Reads::new(Rc::default()));
        let inputs =
            open_tables(&engine.disk, &engine.cache, self.progress.tree, &self.inputs, &reads).await.ok()?;
        Some(self.run(engine, &inputs).await.ok()?.close(&engine.disk))
    }

    /// Does it with the tables of `version`, among which its inputs are.
    pub(super) async fn run_at_home(
        &self,
        engine: &EngineShared,
        version: &Version,
    ) -> Result<Written, ReadError> {
        let narrowed = version.tables().filter_map(|(level, table)| {
            let (_, info) = self.inputs.tables.get(&table.info.number)?;
            Some((level, table.sibling(info.clone())))
        });
        self.run(engine, &Version::new(narrowed)).await
    }

    /// Leaves no file behind if it fails.
    async fn run(&self, engine: &EngineShared, inputs: &Version) -> Result<Written, ReadError> {
        let below = self.deeper.first().into_iter().flatten();
        let cuts = Cuts::new(engine.options.table_bytes, below.map(|table| table.max.clone()).collect());
        let author = Author { engine, progress: &self.progress, is_flush: false };
        let mut output = Output::new(author, self.is_last, cuts, self.guards.clone().into());
        let merged = self.merge(author, inputs, &mut output).await;
        output.conclude(merged).await
    }

    async fn merge(
        &self,
        author: Author<'_>,
        inputs: &Version,
        output: &mut Output<'_>,
    ) -> Result<(), ReadError> {
        let mut merge = Merge::new(inputs.runs()).await?;
        let mut judge = self.rules.judge(&[]);
        let (mut unpaced_bytes, mut read_bytes) = (0, 0);
        while let Some((key, at, cell)) = merge.row() {
            if merge.is_new_key() {
                judge = self.rules.judge(key);
            }
            unpaced_bytes += ROW_BYTES + cell.bytes().len();
            if judge.keeps(at, cell.is_tombstone(), || self.is_bottom(key)) {
                (output.is_among_hot, output.was_read) = (merge.is_hot(), merge.was_found());
                match cell {
                    Stored::Here(_) => output.add(key, at, cell).await?,
                    Stored::Blob(blob) => {
                        let row = (key, at, BlobRef::decode(blob));
                        read_bytes += self.add_blob(author, row, merge.table(), output).await?;
                    }
                }
            } else if merge.was_found() {
                output.note_read(key);
            }
            merge.advance().await?;
            if unpaced_bytes >= PACED_BYTES {
                if self.is_given_up.load(Ordering::Relaxed) {
                    break;
                }
                unpaced_bytes = 0;
                read_bytes += merge.take_fetched_bytes();
                author.engine.spawner.pace().await;
            }
            if read_bytes >= CHARGED_BYTES {
                author.take_tokens(std::mem::take(&mut read_bytes)).await;
            }
        }
        author.take_tokens(read_bytes + merge.take_fetched_bytes()).await;
        Ok(output.finish().await?)
    }

    /// Whether no deeper level may hold `key`.
    fn is_bottom(&self, key: &[u8]) -> bool {
        self.deeper.iter().all(|level| {
            let next = level.get(level.partition_point(|table| table.ends_before(key)));
            next.is_none_or(|table| !table.covers(key))
        })
    }

    /// Adds a row of `table`: where its value is, or the value, if that leaves its blob file. Answers the bytes that it has read.
    async fn add_blob(
        &self,
        author: Author<'_>,
        (key, at, blob): (&[u8], Timestamp, BlobRef),
        table: &Table,
        output: &mut Output<'_>,
    ) -> Result<usize, ReadError> {
        let file = table.blob_file(blob)?;
        if !self.leaving.contains(&file.info.number) {
            let own = BlobRef { file: file.info.number, ..blob }.encode();
            output.add(key, at, Stored::Blob(&own)).await?;
            return Ok(0);
        }
        let held = author.engine.moving.enter(blob.value_bytes as usize).await;
        let value = file.load(blob).await?;
        output.add(key, at, Stored::Here(Cell::Inline(&value))).await?;
        drop((value, held));
        author.engine.spawner.pace().await;
        Ok(blob.stored_bytes as usize)
    }
}
