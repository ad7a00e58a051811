//! Ingestion: tables that were made elsewhere take the place of a range.
//!
//! They come from a checkpoint, of this tree or of another one, on this node or copied here file by file. First every byte of their
//! files is compared with its checksums, where they lie. Then the files get second names in the directory of the tree, under
//! new numbers. Their checksums stay bound to the tree and the number under which they were written, which the manifest keeps
//! for each; no row is written.
//!
//! The tables enter at an entry of the log, as an [excision](super::excise) that leaves something in its place: what the tree had in
//! the range goes in the same edit. So they keep their levels, and what is newer or older among them stays so.

use std::collections::BTreeMap;
use std::rc::Rc;

use pinion_io::collect::CollectTree as _;
use pinion_io::disk::{Access, DiskError, DiskOp, FileId};

use super::checkpoint::unreadable;
use super::excise::{Excision, Span};
use super::open::open_tables;
use super::{KeyRange, Tree, TreeShared};
use crate::blob::{BlobFile, BlobInfo, Share};
use crate::error::{CheckpointError, OpenError};
use crate::flush_point::FlushPoint;
use crate::format::{FileNumber, Origin, blob_path, table_path, tree_dir};
use crate::ids::{Timestamp, TreeId};
use crate::manifest::Manifest;
use crate::metrics::Reads;
use crate::table::{Table, TableInfo};
use crate::tokens::IoClass;
use crate::version::Version;

/// Tables that stand ready to enter a tree. Should they not, their files go with this. The tree stays open meanwhile.
pub struct Ingestion {
    tree: Tree,
    excision: Excision,
    flush_point: FlushPoint,
}

impl Tree {
    /// Prepares to take over what the checkpoint `dir` holds in `range`. It is one of the tree `source`, and a path in the data
    /// directory and on its file system. It is not changed, and not needed any more once [`Tree::flushed`] has reached the
    /// entry at which the tables [enter](Ingestion::enter).
    ///
    /// All files that hold keys of the range are read and verified, in the background.
    ///
    /// # Errors
    /// See [`CheckpointError`]: nothing was changed then.
    ///
    /// # Panics
    /// When `dir` leaves the data directory.
    pub async fn ingest(
        &self,
        dir: &str,
        source: TreeId,
        range: KeyRange<'_>,
    ) -> Result<Ingestion, CheckpointError> {
        let (flush_point, spans, found) =
            self.shared.clipped(dir, source, |_| vec![Span::new(range)]).await?;
        let (engine, refused) = (&self.shared.engine, |error: crate::ReadError| refusal(dir, error.into()));
        for table in found.by_file().into_values() {
            table.verify(engine, IoClass::Snapshot).await.map_err(refused)?;
        }
        for file in found.blob_files().into_values() {
            file.verify(engine, IoClass::Snapshot).await.map_err(refused)?;
        }
        self.link_all(dir, (flush_point, spans), &found).await
    }

    /// Like [`Tree::ingest`], for a checkpoint that was made on this disk. No row is read, so the time
    /// does not depend on the size. Reads and the scrubber find damage as in any other table.
    ///
    /// `ranges_of` returns the first key and the end of each range, given the checkpoint's flush
    /// point.
    /// The ranges must not overlap.
    ///
    /// # Errors
    /// See [`CheckpointError`]: nothing was changed then.
    pub async fn ingest_local(
        &self,
        dir: &str,
        source: TreeId,
        ranges_of: impl FnOnce(&FlushPoint) -> Vec<(Vec<u8>, Vec<u8>)>,
    ) -> Result<Ingestion, CheckpointError> {
        let span = |(from, to)| Span { from, to: Some(to) };
        let spans_of = |flush_point: &FlushPoint| ranges_of(flush_point).into_iter().map(span).collect();
        let (flush_point, spans, found) = self.shared.clipped(dir, source, spans_of).await?;
        self.link_all(dir, (flush_point, spans), &found).await
    }

    async fn link_all(
        &self,
        dir: &str,
        (flush_point, spans): (FlushPoint, Vec<Span>),
        found: &Version,
    ) -> Result<Ingestion, CheckpointError> {
        let mut blobs = BTreeMap::new();
        for (number, file) in found.blob_files() {
            blobs.insert(
                number,
                self.shared.link_blobs(&format!("{dir}/{}", file.path()), file.info.clone()).await?,
            );
        }
        // By number: of two files the newer one gets the higher number here, too.
        let mut files = BTreeMap::new();
        for (number, table) in found.by_file() {
            let path = format!("{dir}/{}", table.path());
            files.insert(number, self.shared.link_table(&path, &table.info, &blobs).await?);
        }
        self.shared.sync_names(&tree_dir(self.id())).await?;
        let tables = found.tables().map(|(level, table)| {
            let (number, own) = (self.shared.progress.take_number(), &files[&table.info.file]);
            let (file, blobs) = (own.info.file, own.info.blobs.clone());
            (level, own.sibling(TableInfo { number, file, blobs, ..table.info.clone() }))
        });
        let excision = Excision::new(spans, Version::new(tables));
        Ok(Ingestion { tree: self.clone(), excision, flush_point })
    }
}

impl Ingestion {
    /// How far the checkpoint reaches in the log of its tree, and the state of its owner there.
    #[must_use]
    pub const fn flush_point(&self) -> &FlushPoint {
        &self.flush_point
    }

    /// The highest timestamp of a row that comes, as a bound: what is put under these keys later must lie above it.
    #[must_use]
    pub fn newest(&self) -> Timestamp {
        let tables = self.excision.instead.tables();
        tables.map(|(_, table)| table.info.at_max).max().unwrap_or(Timestamp::ZERO)
    }

    /// Puts the tables in the place of everything that the tree has in their range, and seals the active epoch at `flush_point`:
    /// an [excision](Tree::excise) that leaves something there. Reads that begin after the call see it. It is durable, in one
    /// edit, once [`Tree::flushed`] has reached `flush_point`; until then a replay of the log has to ingest the checkpoint again.
    ///
    /// A replica that ingests a whole checkpoint of its own group continues from the checkpoint's
    /// [flush point](Ingestion::flush_point).
    ///
    /// # Panics
    /// When `flush_point` does not lie behind the previous one.
    pub fn enter(self, flush_point: FlushPoint) {
        self.tree.replace(self.excision, flush_point);
    }
}

fn refusal(dir: &str, error: OpenError) -> CheckpointError {
    match error {
        OpenError::Disk(error) => error.into(),
        cause => CheckpointError::Unreadable { dir: dir.to_owned(), cause },
    }
}

impl TreeShared {
    /// How far the checkpoint `dir` reaches, the spans that follow from that, and its tables within them.
    async fn clipped(
        &self,
        dir: &str,
        source: TreeId,
        spans_of: impl FnOnce(&FlushPoint) -> Vec<Span>,
    ) -> Result<(FlushPoint, Vec<Span>, Version), CheckpointError> {
        let disk = self.disk_for_checkpoints()?.within(dir);
        let loaded = Manifest::load(&disk, source).await;
        let mut state = loaded.map_err(|error| unreadable(dir, source, error))?.state;
        let spans = spans_of(&state.flush_point);
        let parts = state
            .tables
            .values()
            .flat_map(|(level, info)| spans.iter().filter_map(move |span| Some((*level, span.clip(info)?))));
        // One table may yield several parts, and each needs a number of its own.
        let numbered = (state.next_number..).map(FileNumber).zip(parts);
        state.tables = numbered
            .map(|(number, (level, info))| (number, (level, TableInfo { number, ..info })))
            .collect_tree();
        state.drop_blobs();
        // What is damaged there is told by the error alone.
        let reads = Rc::new(Reads::new(Rc::default()));
        let opened = open_tables(&disk, &self.engine.cache, source, &state, &reads).await;
        Ok((state.flush_point, spans, opened.map_err(|error| refusal(dir, error))?))
    }

    /// Gives a table file of which `info` tells a name in the directory of this tree, where `blobs` are those that it knows by other
    /// numbers. It goes with its last table, unless an edit takes one in.
    async fn link_table(
        &self,
        path: &str,
        info: &TableInfo,
        blobs: &BTreeMap<FileNumber, Rc<BlobFile>>,
    ) -> Result<Rc<Table>, CheckpointError> {
        let (number, file) = self.link(path, info.origin, table_path).await?;
        let own: Vec<Rc<BlobFile>> = info.blobs.iter().map(|share| blobs[&share.file].clone()).collect();
        let shares =
            info.blobs.iter().zip(&own).map(|(share, own)| Share { file: own.info.number, ..*share });
        let info = TableInfo { number, file: number, blobs: shares.collect(), ..info.clone() };
        let (disk, cache) = (self.engine.disk.clone(), self.engine.cache.clone());
        let table = Table::new(self.id, info, own, file, disk, cache, self.reads.clone());
        table.retire_file();
        self.sync_linked(file).await?;
        Ok(table)
    }

    /// The same of a blob file.
    async fn link_blobs(&self, path: &str, info: BlobInfo) -> Result<Rc<BlobFile>, CheckpointError> {
        let (number, file) = self.link(path, info.origin, blob_path).await?;
        let (disk, cache) = (self.engine.disk.clone(), self.engine.cache.clone());
        let blobs =
            BlobFile::new(self.id, BlobInfo { number, ..info }, file, disk, cache, self.reads.clone());
        blobs.retire();
        self.sync_linked(file).await?;
        Ok(blobs)
    }

    /// Gives the file `path` a second name in the directory of this tree, and opens it there.
    async fn link(
        &self,
        path: &str,
        origin: Origin,
        path_of: fn(TreeId, FileNumber) -> String,
    ) -> Result<(FileNumber, FileId), CheckpointError> {
        let disk = &self.engine.disk;
        let mut number = self.progress.take_number();
        if number == origin.number {
            // What has the number under which it was written was written here.
            number = self.progress.take_number();
        }
        let own = path_of(self.id, number);
        disk.link(path, &own).await?;
        let opened = disk.open(&own, Access::Read).await;
        let (file, _) = opened.inspect_err(|_| drop(disk.start(DiskOp::Remove { path: own.clone() })))?;
        Ok((number, file))
    }

    /// Whoever copied a file may not have waited for the disk.
    async fn sync_linked(&self, file: FileId) -> Result<(), DiskError> {
        if !pinion_io::planted::is("ingested-before-sync") {
            self.engine.disk.sync(file).await?;
        }
        Ok(())
    }
}
