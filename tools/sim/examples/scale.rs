//! Measures the memory and the traffic per node in simulated clusters of the given sizes.
//!
//! `docs/internals/ranges.md` describes the method and has the figures.
#![expect(unsafe_code, reason = "an allocator is unsafe to implement")]
#![expect(clippy::print_stdout, reason = "the figures are the result")]

use std::alloc::{GlobalAlloc, Layout};
use std::convert::Infallible;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use pinion_runtime::allocator::Allocator;
use pinion_server_testkit::{Cluster, NodeOptions};
use pinion_shard::Groups;
use pinion_state::FIRST_DATA_GROUP;
use pinion_state::catalog::Request;
use pinion_state::limits::{MEMBERS_MAX, REPLICATION_FACTOR};
use pinion_testkit::disk::Pattern;
use pinion_wal::GroupId;

const GROUPS_PER_NODE: usize = 4;

struct Counting(AtomicUsize);

#[global_allocator]
static HEAP: Counting = Counting(AtomicUsize::new(0));

// SAFETY: all calls are passed on unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.0.fetch_add(layout.size(), Relaxed);
        // SAFETY: the caller's guarantees are passed on.
        unsafe { Allocator.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        self.0.fetch_sub(layout.size(), Relaxed);
        // SAFETY: as in `alloc`.
        unsafe { Allocator.dealloc(block, layout) }
    }
}

/// Returns the bytes that the nodes have sent to each other meanwhile.
fn pass(cluster: &mut Cluster, seconds: u64) -> u64 {
    let (end, before) = (cluster.now().plus_millis(seconds * 1_000), cluster.traffic().bytes);
    while cluster.now() < end {
        let Ok(()) = cluster.pass_moment(10_000, |_, _, _| Ok::<_, Infallible>(()));
    }
    cluster.traffic().bytes - before
}

fn is_at_rest(cluster: &Cluster) -> bool {
    let sleeps = |core: &Groups| core.groups_asleep() + 2 == core.ids().count();
    cluster.is_whole() && cluster.serves() && cluster.running_cores().all(sleeps)
}

/// Returns the bytes that were sent, and the simulated seconds.
fn come_to_rest(cluster: &mut Cluster) -> (u64, u64) {
    let (mut bytes, mut seconds) = (0, 0);
    while !is_at_rest(cluster) {
        assert!(seconds < 600, "the cluster does not come to rest");
        (bytes, seconds) = (bytes + pass(cluster, 1), seconds + 1);
    }
    (bytes, seconds)
}

fn set(cluster: &mut Cluster, name: &str, value: u64) {
    while cluster.catalog().is_none_or(|catalog| catalog.settings.get(name) != Some(&value)) {
        let core = cluster.node_mut(0).expect("it runs").machine_mut(0).owner_mut();
        drop(core.request(Request::Set { name: name.to_owned(), value: Some(value) }, ""));
        pass(cluster, 1);
    }
}

/// Returns the bytes of an idle second, the further bytes of one join, and the replicas of the new node.
fn join(cluster: &mut Cluster) -> (u64, u64, usize) {
    let joiner = cluster.join().expect("the size was checked");
    let (joining, seconds) = come_to_rest(cluster);
    let idle = pass(cluster, seconds);
    let core = cluster.running_cores().nth(joiner).expect("it has joined");
    let replicas = core.statuses(FIRST_DATA_GROUP..GroupId(u32::MAX)).filter(|it| it.votes).count();
    (idle / seconds, joining.saturating_sub(idle), replicas)
}

fn measure(nodes: usize) {
    let groups = u32::try_from(nodes * GROUPS_PER_NODE).expect("the size was checked");
    let mut options = NodeOptions::small(1, groups, 1);
    options.replication_factor = Some(REPLICATION_FACTOR);
    // Each segment begins with the state of all groups.
    options.shard.wal.segment_bytes = 256 << 10;
    options.shard.wal.retained_bytes_max = 1 << 20;
    let mut cluster = Cluster::start(vec![options; MEMBERS_MAX]);
    pass(&mut cluster, 2);
    // Without the scheduler, a new node gets its share at once.
    set(&mut cluster, "scheduler", 0);
    set(&mut cluster, "report-interval", 600_000);
    while cluster.count() < nodes - 2 {
        cluster.join();
    }
    come_to_rest(&mut cluster);

    let (_, filling, moved) = join(&mut cluster);
    // The scheduler would fill the next node only after the measurement.
    set(&mut cluster, "scheduler", 1);
    let (idle, joining, replicas) = join(&mut cluster);
    assert_eq!(replicas, 0);

    // A crash frees all of a node. The copies keep the blocks of its simulated disk.
    let _disks =
        Vec::from_iter((0..nodes).map(|node| Some(cluster.node_mut(node)?.disk_mut()?.image().clone())));
    let before = HEAP.0.load(Relaxed);
    (0..nodes).for_each(|node| cluster.crash(node, Pattern::Everything));
    let heap = before - HEAP.0.load(Relaxed);
    let per_node = |bytes: u64| bytes as f64 / nodes as f64 / 1e3;
    println!(
        "{nodes} nodes, per node: {:.0} kB of heap, {:.1} kB/s when idle, {:.1} kB for a join, {:.1} kB if it moves {moved} replicas",
        per_node(heap as u64),
        per_node(idle),
        per_node(joining),
        per_node(filling),
    );
}

fn main() -> Result<(), &'static str> {
    let size = |text: String| text.parse().ok().filter(|nodes| (10..=500).contains(nodes));
    let sizes: Option<Vec<usize>> = std::env::args().skip(1).map(size).collect();
    let sizes =
        sizes.filter(|sizes| !sizes.is_empty()).ok_or("name cluster sizes from 10 to 500, such as 25 200")?;
    sizes.into_iter().for_each(measure);
    Ok(())
}
