//! Restores a backup of a mixed seed on a new simulated node, which has no faults.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use pinion_io::crypto::Keys;
use pinion_server_testkit::{Cluster, NodeOptions};
use pinion_shard::directory::recovery::{Options, RecoveryError, Restore};
use pinion_state::ClusterId;
use pinion_state::layout::Bootstrap;
use pinion_state::snapshot::Cut;
use pinion_testkit::disk::{Faults, Pattern, SimDisk};

use super::PHASE_MS_MAX;
use super::client::World;
use crate::patient::Patient;

/// Row keys and their cells. A deleted row has no cell.
pub(super) type Chunk = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// Runs `check` on the restored node. Meanwhile, no time passes in the `source` of the backup.
pub(super) fn run(
    source: &World,
    chunks: &[Chunk],
    cut: Cut,
    check: impl AsyncFnOnce(World) -> Result<(), String>,
) -> Result<(), String> {
    let mut rng = source.scene().rng.fork();
    let mut options = NodeOptions::small(1, rng.u32(1..=3), rng.u64(..));
    options.world.wall_ms = options.world.wall_at(source.now());
    (options.rows.dirty_bytes_seal, options.rows.table_bytes) = (1 << 20, 1 << 20);
    let disk = write_disk(&options, chunks, cut).map_err(|error| error.to_string())?;
    let mut cluster = Cluster::start(vec![options]);
    cluster.crash(0, Pattern::Nothing);
    *cluster.disk_mut(0).expect("the node is down") = disk;
    cluster.restart(0);
    if !cluster.run_until(PHASE_MS_MAX, |cluster| cluster.serves()) {
        return Err("the node does not serve".to_owned());
    }
    let world = World::new(Patient::new(cluster, 1, 1, rng.u64(..)), rng);
    let mut check = pin!(check(world.clone()));
    loop {
        if let Poll::Ready(outcome) = check.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return outcome;
        }
        world.scene().patient.cluster.step();
    }
}

/// The disk after a restore and a power cut.
fn write_disk(node: &NodeOptions, chunks: &[Chunk], cut: Cut) -> Result<SimDisk, RecoveryError> {
    let (wal, rows) = (node.shard.wal.clone(), node.rows.clone());
    let options = Options { wal, rows, emptied: Default::default(), keys: Keys::default() };
    let mut disk = SimDisk::new(node.seed, Faults::default());
    let mut restore =
        Restore::open(&mut disk, &options, Bootstrap::alone(ClusterId(2), node.id()), node.groups)?;
    for chunk in chunks {
        restore.add(chunk.iter().map(|(row, cell)| (&row[..], cell.as_deref())))?;
    }
    restore.require_level(node.level);
    restore.finish(chunks.len() as u64, cut)?;
    disk.crash(Pattern::Nothing);
    Ok(disk)
}
