//! Short scripted workloads that together cover every kind of disk work.

use pinion_lsm::Timestamp;

use super::model::{Put, Range};
use super::world::{Stop, World};

/// A script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Entries, seals and flushes.
    Flush,
    /// Overwrites and deletions until tables are merged through several levels.
    Compact,
    /// Many small seals, so that the manifest is replaced.
    Rollover,
    /// Checkpoints that are made and removed while tables come and go.
    Checkpoint,
    /// Ranges leave the tree while tables are merged.
    Excise,
    /// What a checkpoint holds of a range takes the place of that.
    Ingest,
    /// Like `Ingest`, with encryption and changes of the current key.
    Rekey,
}

/// All scripts.
pub const WORKLOADS: [Workload; 7] = [
    Workload::Flush,
    Workload::Compact,
    Workload::Rollover,
    Workload::Checkpoint,
    Workload::Excise,
    Workload::Ingest,
    Workload::Rekey,
];

/// Keys of several shapes: hashed ones, elements of objects, ones with a long common prefix, prefixes of one another.
pub(super) fn random_key(rng: &mut fastrand::Rng, spread: u32) -> Vec<u8> {
    let number = rng.u32(..spread);
    match rng.u8(..10) {
        8.. => {
            let name = [u64::from(number), pinion_lsm::hash_of(&number.to_le_bytes())][number as usize % 2];
            [&[0x81; 10][..], &[0, 1], &u64::from(number % 3).to_be_bytes(), &name.to_be_bytes()].concat()
        }
        0 => vec![b'x'; (number % 20) as usize],
        1..4 => format!("collection/member-{number:05}").into_bytes(),
        _ => pinion_lsm::hash_of(&number.to_le_bytes()).to_be_bytes().to_vec(),
    }
}

/// The puts of the next entry.
pub(super) fn random_puts(world: &World, rng: &mut fastrand::Rng, spread: u32) -> Vec<Put> {
    let base = world.model.now().0;
    let count = rng.u64(1..6);
    let put = |number| {
        let value = (rng.u8(..5) > 0)
            .then(|| vec![(base + number) as u8; if rng.u8(..50) == 0 { 6_000 } else { rng.usize(..120) }]);
        (random_key(rng, spread), Timestamp(base + number + 1), value)
    };
    (0..count).map(put).collect()
}

fn random_range(rng: &mut fastrand::Rng, spread: u32, has_end: bool) -> Range {
    let (a, b) = (random_key(rng, spread), random_key(rng, spread));
    let (from, to) = if a < b { (a, b) } else { (b, a) };
    (from, has_end.then_some(to))
}

impl Workload {
    /// Runs the script on an open tree.
    pub(super) fn run(self, world: &mut World, seed: u64) -> Result<(), Stop> {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (seals, entries, spread) = match self {
            Self::Flush => (3, 15, 60),
            Self::Compact => (20, 12, 80),
            Self::Rollover => (12, 1, 10),
            Self::Checkpoint => (5, 8, 40),
            Self::Excise => (6, 12, 40),
            Self::Ingest | Self::Rekey => (4, 8, 40),
        };
        for round in 0..seals {
            for _ in 0..entries {
                let puts = random_puts(world, &mut rng, spread);
                world.put(puts);
            }
            if self == Self::Compact && rng.bool() {
                let at = Timestamp(rng.u64(world.model.safe_point.0..=world.model.now().0));
                world.model.safe_point = at;
                world.tree().set_safe_point(at);
            }
            world.seal();
            if rng.bool() {
                world.settle()?;
            }
            if self == Self::Checkpoint {
                world.make_copy(round)?;
                if round % 2 == 1 {
                    world.remove_copy(round - 1)?;
                }
            }
            match self {
                Self::Excise => world.excise(random_range(&mut rng, spread, round != 4)),
                Self::Ingest | Self::Rekey if round % 2 == 0 => world.make_copy(round)?,
                Self::Ingest | Self::Rekey => {
                    world.ingest(round - 1, random_range(&mut rng, spread, round != 1))?
                }
                _ => {}
            }
            if self == Self::Rekey && round < 3 {
                let ring = pinion_io::crypto::KeyRing::simulated(round as u64 + 1);
                world.disk.keys().replace(ring).expect("it has all keys");
            }
            let key = random_key(&mut rng, spread);
            world.check_get(&key, Timestamp::MAX)?;
        }
        world.settle()
    }
}
