//! Clusters with encryption at rest: snapshots, splits, key rotation and forced recovery.

use pinion_io::crypto::{KeyRing, Keys};
use pinion_io::disk::{Access, AlignedBuf, Disk, DiskError, block_on};
use pinion_server_testkit::Node;
use pinion_shard::directory::recovery::{self, RecoveryError};
use pinion_state::{ClusterId, FIRST_DATA_GROUP};
use pinion_testkit::disk::Image;

use super::leadership::groups;
use super::ranges::{QUARTER, scene_of, split};
use super::recovery::{crash_all, disk_of, start_from};
use super::transactions::Scene;
use super::*;

const MARKER: &str = "secret-marker";
const KEYS: usize = 80;

/// Three encrypted nodes. The last one is down, and has missed more writes than the logs keep.
fn with_laggard(default: u64) -> Scene {
    let mut options = NodeOptions::small(1, 1, seed(default));
    (options.shard.laggard_bytes_max, options.shard.wal.retained_bytes_max) = (0, 256 << 10);
    options.rows.compression = pinion_lsm::Compression::None;
    options.key_ring = Some(KeyRing::simulated(0));
    let mut scene = scene_of(vec![options; 3]);
    scene.cluster.crash(2, Pattern::Everything);
    scene.wait(MILLIS);
    for key in 0..KEYS {
        assert_eq!(scene.ask(0, &format!("SET {MARKER}:{key} {}", value(key))), "+OK");
        scene.wait(1);
    }
    scene.wait(MILLIS);
    scene
}

/// Every other value goes to a blob file.
fn value(key: usize) -> String {
    format!("{key}{}", MARKER.repeat(1 + key % 2 * 500))
}

fn assert_values(cluster: &mut Cluster, node: usize) {
    let client = cluster.connect(node, 0);
    for key in 0..KEYS {
        let reply = settled(cluster, client, &format!("GETRANGE {MARKER}:{key} 0 13"));
        assert_eq!(reply.lines().nth(1), Some(&value(key)[..14]));
    }
}

fn assert_no_marker(image: &Image) {
    for (path, _) in image.paths() {
        assert!(
            !String::from_utf8_lossy(&image.contents(&path).expect("it is listed")).contains(MARKER),
            "{path}"
        );
    }
}

/// D9: files that move between nodes, groups and cores stay encrypted.
#[test]
fn snapshots_splits_and_rotation_keep_every_file_encrypted() {
    let mut scene = with_laggard(560);
    scene.cluster.restart(2);
    assert!(scene.cluster.run_until(MILLIS, |cluster| cluster.snapshots() > 0));
    let job = scene.begin(&split(2 * QUARTER));
    let all: Vec<Keys> = (0..3).map(|node| groups(&mut scene.cluster, node).keys()).collect();
    all.iter().for_each(|keys| keys.replace(KeyRing::simulated(1)).unwrap());
    assert_eq!(scene.finish(job), pinion_state::catalog::Phase::Done);
    let is_done = |keys: &Keys| keys.in_use().iter().all(|(id, _)| *id == keys.current());
    let is_rotated = scene.cluster.run_until(4 * MILLIS, |_| all.iter().all(is_done));
    assert!(is_rotated, "{:?}", all.iter().map(Keys::in_use).collect::<Vec<_>>());

    let mut ring = KeyRing::simulated(1);
    ring.remove(KeyRing::simulated(0).current().unwrap()).unwrap();
    crash_all(&mut scene.cluster);
    for node in 0..3 {
        assert_no_marker(scene.cluster.disk_mut(node).unwrap().image());
        scene.cluster.set_key_ring(node, Some(ring.clone()));
    }
    // Node 2 got its rows from the snapshot, and now moves them to other logs.
    scene.cluster.restart(1);
    scene.cluster.restart_on(2, 2);
    assert_values(&mut scene.cluster, 2);
    scene.cluster.crash(2, Pattern::Nothing);
    assert_no_marker(scene.cluster.disk_mut(2).unwrap().image());
}

#[test]
fn a_snapshot_under_an_unknown_key_is_refused_until_the_key_is_added() {
    let mut scene = with_laggard(561);
    let secret = [9; 32];
    let (mut ring, new) = (KeyRing::simulated(0), KeyRing::with_key(secret).current());
    ring.add(secret).and_then(|id| ring.set_current(Some(id))).unwrap();
    (0..2).for_each(|node| groups(&mut scene.cluster, node).keys().replace(ring.clone()).unwrap());
    scene.wait(MILLIS);
    scene.cluster.restart(2);
    scene.wait(5_000);
    let remarks = groups(&mut scene.cluster, 2).take_remarks().join("\n");
    assert!(remarks.contains(&format!("key {}, which is not in the key file", new.unwrap())), "{remarks}");
    assert_eq!(scene.cluster.snapshots(), 0);

    groups(&mut scene.cluster, 2).keys().replace(ring).unwrap();
    scene.wait(MILLIS);
    let [own, other] =
        [2, 0].map(|node| groups(&mut scene.cluster, node).machine(FIRST_DATA_GROUP).unwrap().digest());
    assert!(own.is_some() && own == other);
}

#[test]
fn forced_recovery_needs_the_keys_and_writes_no_plaintext() {
    let mut scene = with_laggard(562);
    let image = crash_all(&mut scene.cluster);
    let mut options = super::recovery::options(&[]);
    let refused = recovery::plan(&mut disk_of(&image), &options);
    assert!(matches!(refused, Err(RecoveryError::Tables(_, pinion_lsm::OpenError::Key { .. }))));

    options.keys = Keys::simulated(KeyRing::simulated(0), 1);
    let plan = recovery::plan(&mut disk_of(&image), &options).unwrap().unwrap();
    let mut disk = disk_of(&image);
    recovery::recover(&mut disk, &options, &plan, ClusterId(2), &mut |_, _| Ok(())).unwrap();
    let image = disk.crashed(Pattern::Nothing, 1);
    assert_no_marker(&image);
    start_from(&mut scene.cluster, &image);
    assert_values(&mut scene.cluster, 0);
}

/// The checkpoint is the only thing left under the old key, and a replay may need it.
#[test]
fn a_hand_over_checkpoint_without_its_key_stops_the_start() {
    let mut options = NodeOptions::small(1, 1, seed(563));
    options.key_ring = Some(KeyRing::simulated(0));
    let mut cluster = Cluster::start(vec![options.clone()]);
    cluster.run_until(1_000, |_| false);
    let old = crash_all(&mut cluster);
    cluster.set_key_ring(0, Some(KeyRing::simulated(2)));
    cluster.restart(0);
    cluster.run_until(MILLIS, |_| false);
    let (plain, dir) = (crash_all(&mut cluster), "handover-00000001-00000016-00000016");
    options.key_ring = None;
    assert!(Node::start(disk_of(&plain), &options).is_ok());

    let (disk, mut sim) = (Disk::new(), disk_of(&plain));
    let copy = async {
        disk.make_dir(dir).await?;
        disk.make_dir(&format!("{dir}/tree-00000016")).await?;
        for (path, bytes) in old.paths().into_iter().filter(|(path, _)| path.starts_with("tree-00000016/")) {
            let (file, _) = disk.open(&format!("{dir}/{path}"), Access::CreateNew).await?;
            let mut buf = AlignedBuf::zeroed(bytes as usize);
            buf.copy_from_slice(&old.contents(&path).unwrap());
            disk.write(file, 0, buf, bytes as usize, true).await?;
            disk.close(file).await?;
        }
        Ok::<_, DiskError>(())
    };
    block_on(&disk, &mut sim, None, copy).unwrap();
    let refusal = Node::start(disk_of(sim.image()), &options).err().expect("it refuses").1.to_string();
    assert!(refusal.contains(dir) && refusal.contains("no key file was given"), "{refusal}");
}
