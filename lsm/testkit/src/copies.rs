//! Takes checkpoints of the tree under test, and verifies them.

use pinion_lsm::tree::checkpoint::UNFINISHED;
use pinion_lsm::{Cache, CheckpointError, Engine, Ingestion, KeyRange};
use pinion_testkit::disk::Image;
use pinion_wal::LogIndex;

use super::model::{Model, Range};
use super::world::{Stop, TREE, World, ensure, options};
use super::{CACHE_BYTES, reopened};

/// A directory for some of the checkpoints; the others lie beside the tree.
const PARENT: &str = "copies";

fn path(number: u32) -> String {
    if number.is_multiple_of(3) { format!("copy-{number}") } else { format!("{PARENT}/copy-{number}") }
}

impl World {
    /// Makes a checkpoint while other work goes on.
    pub fn make_copy(&mut self, number: u32) -> Result<(), Stop> {
        let (tree, disk, dir) = (self.tree(), self.disk.clone(), path(number));
        self.copies.insert(dir.clone(), None);
        let made = self.wait(async move {
            // It is there from the second time on.
            drop(disk.make_dir(PARENT).await);
            tree.checkpoint(&path(number)).await
        })?;
        match made {
            Ok(flush_point) => {
                let index = flush_point.index;
                ensure(index == LogIndex(0) || flush_point == Model::flush_point(index), || {
                    format!("a checkpoint at {flush_point:?}")
                })?;
                self.copies.insert(dir, Some(index));
            }
            Err(CheckpointError::Poisoned(_)) => return Err(Stop::Halted),
            Err(_) => drop(self.copies.remove(&dir)),
        }
        Ok(())
    }

    /// Removes a checkpoint, if it was made.
    pub fn remove_copy(&mut self, number: u32) -> Result<(), Stop> {
        let (tree, dir) = (self.tree(), path(number));
        let known = self.copies.insert(dir.clone(), None);
        match self.wait(async move { tree.remove_checkpoint(&path(number)).await })? {
            Ok(()) => ensure(known.is_some(), || format!("{dir} was removed and had not been made"))?,
            Err(CheckpointError::Poisoned(_)) => return Err(Stop::Halted),
            Err(_) if known.is_some() => {
                self.copies.insert(dir, known.flatten());
                return Ok(());
            }
            Err(_) => {}
        }
        self.copies.remove(&dir);
        Ok(())
    }

    /// One more entry, at which what a checkpoint holds of a range takes the place of that; none if it was not made, or cannot be read.
    pub fn ingest(&mut self, number: u32, range: Range) -> Result<(), Stop> {
        let dir = path(number);
        let Some(reach) = self.copies.get(&dir).copied().flatten() else { return Ok(()) };
        match self.prepare(&dir, &range)? {
            Ok(ingestion) => {
                ensure(ingestion.flush_point().index == reach, || format!("{dir} does not end at {reach}"))?;
                self.model.push(Vec::new());
                ingestion.enter(Model::flush_point(self.model.last_index()));
                self.model.excise(range, Some((dir, reach)));
                Ok(())
            }
            Err(CheckpointError::Poisoned(_)) => Err(Stop::Halted),
            Err(_) => Ok(()),
        }
    }

    pub fn prepare(
        &mut self,
        dir: &str,
        (from, to): &Range,
    ) -> Result<Result<Ingestion, CheckpointError>, Stop> {
        let (tree, range) = (self.tree(), KeyRange { from, to: to.as_deref() });
        Ok(self.wait(async move { tree.ingest(dir, TREE, range).await })?)
    }

    /// Goes on with what an engine finds in the checkpoint `dir`.
    pub fn enter(&mut self, dir: &str) {
        self.tree = None;
        self.durable = LogIndex(0);
        self.copies.clear();
        let (disk, spawner) = (self.disk.within(dir), self.tasks.spawner());
        self.engine = Engine::new(disk, spawner, Cache::new(CACHE_BYTES), options(0));
    }
}

/// Every checkpoint that was answered is there, every other one is there or not, and all that are there are whole.
pub(super) fn check_copies(image: &Image, before: &World, seed: u64) -> Result<(), Stop> {
    let mut looking = reopened(image.clone(), before, seed);
    let disk = looking.disk.clone();
    let names = looking.wait(async move {
        let mut names = disk.list("").await.unwrap_or_default();
        let inner = disk.list(PARENT).await.unwrap_or_default();
        names.extend(inner.iter().map(|name| format!("{PARENT}/{name}")));
        names
    })?;
    ensure(!names.iter().any(|name| name.starts_with(UNFINISHED)), || format!("leftovers among {names:?}"))?;
    let there: Vec<&String> = names.iter().filter(|name| name.contains("copy-")).collect();
    for (dir, made) in &before.copies {
        ensure(made.is_none() || there.contains(&dir), || format!("the checkpoint {dir} is lost"))?;
    }
    for dir in there {
        let known = before.copies.get(dir);
        ensure(known.is_some(), || format!("the checkpoint {dir} came back"))?;
        let mut copy = reopened(image.clone(), before, seed);
        copy.enter(dir);
        let opened = copy.open()?;
        ensure(opened.is_ok(), || format!("the checkpoint {dir} does not open: {opened:?}"))?;
        let (index, tree) = (copy.tree().flushed().index, copy.tree());
        ensure(known.is_some_and(|known| known.is_none_or(|known| known == index)), || {
            format!("the checkpoint {dir} ends at {index}, not at {known:?}")
        })?;
        let verified = copy.wait(async move { tree.verify().await })?;
        ensure(verified.is_ok(), || format!("the checkpoint {dir}: {verified:?}"))?;
    }
    Ok(())
}
