//! Test support for the LSM engine: checks a tree against a model under crashes, failed operations
//! and damaged files. The server does not link this crate.
//!
//! Start with [`Workload`] and [`crash_points`]. A simulation stays on one thread.
//!
//! A scripted [`Workload`] feeds a tree from a log that loses nothing. [`crash_points`] stops the
//! disk after every operation, and a [`Pattern`] selects which unsynced data survives. It then
//! recovers, crashes again during the recovery, and checks that:
//! - The tree opens.
//! - Its flush point was sealed, and is not before one that was reported durable.
//! - Its tables hold exactly the rows up to the flush point.
//! - After replay, every row is present at every timestamp from the safe point on.
//! - Checkpoints exist as they were reported, and hold exactly the rows up to their flush points.
//!
//! [`failing_operations`] fails the n-th operation, once or permanently. [`flipped_bytes`] damages
//! every byte of every file. [`random_operations`] runs seeded random operations.

mod copies;
mod model;
mod random;
mod workload;
mod world;

use std::collections::BTreeSet;

use copies::check_copies;
use model::Model;
use pinion_io::collect::CollectTree as _;
use pinion_io::crypto::{KeyRing, Keys};
use pinion_lsm::{Damage, Timestamp};
use pinion_testkit::disk::{Faults, Image, PATTERNS, Pattern};
pub use random::{RandomRun, Reopens, Setting, operations_under, random_operations};
pub use workload::{WORKLOADS, Workload};
use world::{Stop, World, ensure, options};

const CACHE_BYTES: usize = 256 << 10;

/// What was tried, and the first thing that went wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Cases tried: a crash point under one pattern, a failing operation, a flipped byte.
    pub cases: u64,
    /// The first failure, with what replays it.
    pub failure: Option<String>,
}

impl Report {
    fn fail(&mut self, what: String) {
        self.failure.get_or_insert(what);
    }
}

fn fresh(workload: Workload, seed: u64, faults: Faults) -> World {
    let keys = (workload == Workload::Rekey).then(|| Keys::simulated(KeyRing::simulated(0), seed));
    World::new((Image::default(), keys.unwrap_or_default()), seed, faults, CACHE_BYTES, options(seed))
}

/// Opens a fresh tree and runs the script until it ends or the disk stops it.
fn run(world: &mut World, workload: Workload, seed: u64) -> Result<(), Stop> {
    match world.open()? {
        Ok(()) => workload.run(world, seed),
        Err(_) => Err(Stop::Halted),
    }
}

/// Every `stride`-th crash point of a script, under every pattern.
#[must_use]
pub fn crash_points(workload: Workload, seed: u64, stride: u64) -> Report {
    let mut report = Report::default();
    let mut whole = fresh(workload, seed, Faults::default());
    if let Err(stop) = run(&mut whole, workload, seed) {
        report.fail(format!("{workload:?} seed {seed} without a crash: {stop:?}"));
        return report;
    }
    let points = whole.sim.completed();
    for point in (seed % stride..=points).step_by(usize::try_from(stride).expect("a small stride")) {
        let mut world = fresh(workload, seed, Faults::default());
        world.sim.halt_after(Some(point));
        if let Err(Stop::Wrong(what)) = run(&mut world, workload, seed) {
            report.fail(format!("{workload:?} seed {seed} before crash point {point}: {what}"));
            return report;
        }
        for pattern in PATTERNS {
            report.cases += 1;
            if let Err(what) = recover(&world, pattern, seed ^ point) {
                report.fail(format!(
                    "{workload:?} seed {seed} crash point {point} pattern {pattern:?}: {what}"
                ));
                return report;
            }
        }
    }
    report
}

/// Recovers from what a crash leaves, crashing again within the recovery first.
fn recover(crashed: &World, pattern: Pattern, seed: u64) -> Result<(), String> {
    let mut image = crashed.sim.crashed(pattern, seed);
    // An opening writes at its end.
    let mut whole = reopened(image.clone(), crashed, seed);
    drop(whole.open_unread());
    let halt = fastrand::Rng::with_seed(seed).u64(..=whole.sim.completed());
    let mut again = reopened(image.clone(), crashed, seed);
    again.sim.halt_after(Some(halt));
    match again.open() {
        Err(Stop::Wrong(what)) => return Err(format!("crashed again after {halt}: {what}")),
        Ok(Err(error)) => return Err(format!("crashed again after {halt}: {error}")),
        Ok(Ok(())) | Err(Stop::Halted) => image = again.sim.crashed(pattern, seed ^ 1),
    }
    check_recovered(image, crashed, seed)
}

fn reopened(image: Image, before: &World, seed: u64) -> World {
    let mut world =
        World::new((image, before.disk.keys()), seed, Faults::default(), CACHE_BYTES, options(seed));
    world.model = before.model.clone();
    world.durable = before.durable;
    world.copies = before.copies.clone();
    world
}

fn check_recovered(image: Image, before: &World, seed: u64) -> Result<(), String> {
    let mut world = reopened(image, before, seed);
    let checked = (|| {
        if let Err(error) = world.open()? {
            return Err(Stop::Wrong(format!("refused to open: {error}")));
        }
        world.check_all()?;
        // It goes on: one more flush, one more recovery.
        world.put(vec![(b"after".to_vec(), before.model.now().plus(1), Some(b"crash".to_vec()))]);
        world.seal();
        world.settle()?;
        let last = world.model.last_index();
        ensure(world.tree().flushed() == Model::flush_point(last), || {
            "the flush after recovery is lost".into()
        })?;
        ensure(!world.check_all()?, || "a read failed".into())?;
        let tree = world.tree();
        let verified = world.wait(async move { tree.verify().await })?;
        ensure(verified.is_ok(), || format!("{verified:?}"))?;
        check_copies(&world.sim.crashed(Pattern::Everything, seed), before, seed)
    })();
    match checked {
        Ok(()) => Ok(()),
        Err(Stop::Wrong(what)) => Err(what),
        Err(Stop::Halted) => Err("recovery waits for ever".into()),
    }
}

/// Every `stride`-th operation of a script fails, once or from then on; then the process stops, loses what was not
/// synced, and recovers on a disk that works.
#[must_use]
pub fn failing_operations(workload: Workload, seed: u64, stride: u64) -> Report {
    let mut report = Report::default();
    let mut whole = fresh(workload, seed, Faults::default());
    if let Err(stop) = run(&mut whole, workload, seed) {
        report.fail(format!("{workload:?} seed {seed} without a fault: {stop:?}"));
        return report;
    }
    let count = whole.sim.completed();
    for nth in (1 + seed % stride..=count).step_by(usize::try_from(stride).expect("a small stride")) {
        for for_ever in [false, true] {
            report.cases += 1;
            let what = fail_one(workload, seed, nth, for_ever);
            if let Err(what) = what {
                report.fail(format!(
                    "{workload:?} seed {seed} operation {nth} fails, for ever {for_ever}: {what}"
                ));
                return report;
            }
        }
    }
    report
}

fn fail_one(workload: Workload, seed: u64, nth: u64, for_ever: bool) -> Result<(), String> {
    let mut world = fresh(workload, seed, Faults::default().fail_nth(nth, for_ever));
    // A disk that fails for ever lets retries go on for ever.
    world.sim.halt_after(Some(3_000));
    if let Err(Stop::Wrong(what)) = run(&mut world, workload, seed) {
        return Err(what);
    }
    for pattern in [Pattern::Nothing, Pattern::RandomHalf] {
        check_recovered(world.sim.crashed(pattern, seed ^ nth), &world, seed)?;
    }
    Ok(())
}

/// Every `stride`-th byte of every file of a finished script is flipped in turn. Each must be found before anybody reads: by the
/// open, or by scrubbing, which tells the place, unless the file goes before; no read may give a wrong value, and those that are
/// refused are of rows that stood there.
#[must_use]
pub fn flipped_bytes(workload: Workload, seed: u64, stride: u64) -> Report {
    let mut report = Report::default();
    let mut whole = fresh(workload, seed, Faults::default());
    if let Err(stop) = run(&mut whole, workload, seed) {
        report.fail(format!("{workload:?} seed {seed} without damage: {stop:?}"));
        return report;
    }
    while whole.step() {}
    let image = whole.sim.crashed(Pattern::Everything, seed);
    for (path, bytes) in image.paths() {
        for at in (seed % stride..bytes).step_by(usize::try_from(stride).expect("a small stride")) {
            report.cases += 1;
            let mut damaged = image.clone();
            damaged.flip(&path, at, (at % 8) as u8);
            let what = match find_damage(damaged, &path, at, &whole, seed) {
                Ok(()) => continue,
                Err(Stop::Wrong(what)) => what,
                Err(Stop::Halted) => "it waits for ever".into(),
            };
            report.fail(format!("{workload:?} seed {seed} {path} byte {at} flipped: {what}"));
            return report;
        }
    }
    report
}

fn find_damage(image: Image, path: &str, at: u64, before: &World, seed: u64) -> Result<(), Stop> {
    let mut world = reopened(image, before, seed);
    if let Some((checkpoint, _)) = path.split_once("/tree-") {
        world.enter(checkpoint);
    }
    let flush_point = match world.open_unread()? {
        Ok(flush_point) => flush_point,
        Err(pinion_lsm::OpenError::Corruption(damage)) if path.ends_with(&damage.file) => return Ok(()),
        Err(error) => return Err(Stop::Wrong(format!("refused for another reason: {error}"))),
    };
    world.model = world.model.up_to(flush_point.index);
    world.scrub()?;
    let damages = world.engine.take_damages();
    let is_there = |damage: &Damage| {
        let is_told = damage.keys.is_none() || (damage.offset..damage.offset + damage.bytes).contains(&at);
        path.ends_with(&damage.file) && (is_told || damage.bytes > at)
    };
    // Tables that were taken in from a checkpoint are further names of the same bytes: each is told, once.
    let files: BTreeSet<&String> = damages.iter().map(|damage| &damage.file).collect_tree();
    let is_one_place =
        damages.windows(2).all(|two| (two[0].offset, two[0].bytes) == (two[1].offset, two[1].bytes));
    let is_found = files.len() == damages.len() && is_one_place && damages.iter().any(is_there);
    // A compaction that needs nothing of what is damaged, as the filter, may be done with the file first; a further name of the same
    // bytes may still be there.
    let is_gone = || world.sim.crashed(Pattern::Everything, seed).contents(path).is_none();
    ensure(is_found || is_gone(), || format!("scrubbing found {damages:?}"))?;
    let is_lost = |key: &[u8]| {
        let mut keys = damages.iter().filter_map(|damage| damage.keys.as_ref());
        keys.any(|(first, last)| (&first[..]..=&last[..]).contains(&key))
    };
    let keys: Vec<Vec<u8>> = world.model.rows.keys().cloned().collect();
    for key in keys {
        let refused = world.check_get(&key, Timestamp::MAX)?;
        ensure(!refused || is_lost(&key), || format!("{} is refused", key.escape_ascii()))?;
    }
    Ok(())
}
