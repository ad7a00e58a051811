mod simulation;

use futures_util::future::{join, join_all};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::task::{JoinHandle, spawn_local};

use super::memory::{GRACE_MS, Network};
use super::*;
use crate::memory::{Memory, run};
use crate::store::{Host as _, Transaction};

const MIB: usize = 1 << 20;
const MINUTE: u64 = 60_000;

type Node = (Rc<Blobs>, JoinHandle<()>);

struct World {
    memory: Rc<Memory>,
    network: Rc<Network>,
    nodes: RefCell<BTreeMap<u64, Node>>,
}

fn content(size: usize) -> Bytes {
    let mut bytes = vec![0; size];
    fastrand::Rng::with_seed(size as u64).fill(&mut bytes);
    bytes.into()
}

impl World {
    async fn new(seed: u64, count: u64) -> Self {
        let world =
            Self { memory: Memory::new(seed), network: Network::new(count), nodes: RefCell::default() };
        world.network.latency_ms.set(2);
        (0..count).for_each(|node| world.start(node));
        world.settle().await;
        world
    }

    fn start(&self, node: u64) {
        let blobs = self.network.start(node, self.memory.store());
        let background = blobs.clone();
        let task = spawn_local(async move { background.maintain().await });
        self.nodes.borrow_mut().insert(node, (blobs, task)).inspect(|(_, old)| old.abort());
    }

    fn add(&self, node: u64) {
        self.network.change(|placement| placement.members.push(Member { node, ..Member::default() }));
        self.start(node);
    }

    fn cut_power(&self, node: u64) {
        self.nodes.borrow_mut().remove(&node).unwrap().1.abort();
        self.network.cut_power(node, &self.memory.store());
    }

    /// Destroys a node with its files. It stays a member.
    fn destroy(&self, node: u64) {
        self.cut_power(node);
        self.network.files.borrow_mut().retain(|(holder, _), _| *holder != node);
    }

    /// Destroys a node, and removes it.
    fn lose(&self, node: u64) {
        self.destroy(node);
        self.network.change(|placement| placement.members.retain(|member| member.node != node));
    }

    fn any(&self) -> Rc<Blobs> {
        let nodes = self.nodes.borrow();
        nodes.values().nth(self.memory.store().random_below(nodes.len() as u64) as usize).unwrap().0.clone()
    }

    fn node(&self, node: u64) -> Rc<Blobs> {
        self.nodes.borrow()[&node].0.clone()
    }

    /// Waits until the nodes report that all blobs have their copies.
    async fn settle(&self) {
        for _ in 0..300 {
            self.memory.sleep(1100).await;
            let health = self.network.health.borrow();
            if health.behind.is_empty() && health.placement == self.network.view.borrow().placement {
                return;
            }
        }
        panic!("it does not settle: {:?}", self.network.health);
    }

    fn copies(&self, blob: &Blob) -> Vec<u64> {
        self.network
            .files
            .borrow()
            .keys()
            .filter(|(_, file)| *file == (blob.id, true))
            .map(|(node, _)| *node)
            .collect()
    }

    async fn claim(&self, blob: &Blob) -> Result<(), Error> {
        self.memory
            .store()
            .transact(async |transaction: &mut Transaction| blob.claim(transaction).await)
            .await
    }

    async fn release(&self, blob: &Blob) -> Result<(), Error> {
        let work = async |transaction: &mut Transaction| {
            release(transaction, [blob]);
            Ok(())
        };
        self.memory.store().transact(work).await
    }

    /// Uploads and claims a blob, and pauses before each 100,000 bytes.
    async fn put(&self, blobs: &Blobs, size: usize, pause_ms: u64) -> Result<Blob, Error> {
        let bytes = content(size);
        let body = stream::iter(bytes.chunks(100_000)).then(async |piece| {
            self.memory.sleep(pause_ms).await;
            Ok::<_, Error>(bytes.slice_ref(piece))
        });
        let blob = blobs.put(body).await?;
        self.claim(&blob).await.map(|()| blob)
    }
}

async fn read(blobs: &Rc<Blobs>, blob: &Blob, range: std::ops::Range<u64>) -> Result<Vec<u8>, Error> {
    Ok(blobs.read(blob, range).await?.try_collect::<Vec<_>>().await?.concat())
}

async fn is_readable(blobs: &Rc<Blobs>, blob: &Blob) -> bool {
    read(blobs, blob, 0..blob.size)
        .await
        .inspect(|bytes| assert!(*bytes == content(blob.size as usize)))
        .is_ok()
}

#[test]
fn every_node_reads_any_range_and_no_file_has_plaintext() {
    run(async {
        let (world, mut rng) = (World::new(1, 5).await, fastrand::Rng::with_seed(1));
        for size in [0, 1, 65_535, 65_536, 65_537, MIB, MIB + 1, 2 * MIB + 70_000] {
            let (blob, bytes) = (world.put(&world.any(), size, 0).await.unwrap(), content(size));
            assert!(world.copies(&blob).len() == 3 && is_readable(&world.any(), &blob).await);
            for _ in 0..8 {
                let start = rng.usize(..=size);
                let end = rng.usize(start..=size);
                assert!(
                    read(&world.any(), &blob, start as u64..end as u64).await.unwrap() == bytes[start..end]
                );
            }
            assert!(
                size < 16
                    || world.network.files.borrow().values().all(|file| !file.starts_with(&bytes[..16]))
            );
        }
    });
}

/// D1.
#[test]
fn an_upload_needs_a_majority_and_the_other_holder_catches_up() {
    run(async {
        let world = World::new(2, 3).await;
        world.network.down.replace([1, 2].into());
        let error = world.put(&world.node(0), 10, 0).await.unwrap_err().to_string();
        assert!(error.contains("too few nodes") && error.contains("node 000000000002"), "{error}");
        world.network.down.replace([2].into());
        let blob = world.put(&world.node(0), 10, 0).await.unwrap();
        world.memory.sleep(2000).await;
        assert_eq!((world.copies(&blob), &world.network.health.borrow().behind), (vec![0, 1], &vec![2]));
        world.network.down.take();
        world.settle().await;
        assert_eq!(world.copies(&blob), [0, 1, 2]);
    });
}

#[test]
fn a_slow_upload_ends_on_a_majority_of_the_members_that_joined_meanwhile() {
    run(async {
        let (world, size) = (World::new(3, 1).await, 2 * MIB);
        let grow = async {
            world.memory.sleep(MINUTE).await;
            (1..3).for_each(|node| world.add(node));
        };
        let blob = join(world.put(&world.node(0), size, 10_000), grow).await.0.unwrap();
        world.lose(0);
        assert!(is_readable(&world.any(), &blob).await);
    });
}

#[test]
fn abandoned_uploads_are_deleted_and_cannot_be_claimed() {
    run(async {
        let world = World::new(4, 3).await;
        let (blobs, records) = (world.any(), world.memory.records());
        let unclaimed = blobs.put(stream::iter([Ok::<_, Error>(content(10))])).await.unwrap();
        assert!(blobs.put(stream::iter([Ok(content(3 * MIB)), Err(Error::TooLarge)])).await.is_err());
        assert_eq!(world.network.files.borrow().len(), 6);
        world.memory.sleep(2 * MINUTE).await;
        assert_eq!((world.network.files.borrow().len(), world.memory.records()), (0, records));
        assert!(world.claim(&unclaimed).await.is_err());
    });
}

/// B1.
#[test]
fn a_released_blob_stays_for_the_grace_period_and_for_an_older_snapshot() {
    run(async {
        let world = World::new(5, 3).await;
        for is_pinned in [[false; 20].as_slice(), &[true]].concat() {
            let blob = world.put(&world.any(), 10, 0).await.unwrap();
            world.network.snapshot.set(world.memory.store().timestamp().await.ok().filter(|_| is_pinned));
            world.release(&blob).await.unwrap();
            world.memory.sleep(if is_pinned { 15 * MINUTE } else { GRACE_MS - 100 }).await;
            assert!(is_readable(&world.any(), &blob).await);
        }
        // A node that misses the deletion finds the file later.
        world.network.down.replace([2].into());
        world.network.snapshot.set(world.memory.store().timestamp().await.ok());
        world.memory.sleep(MINUTE).await;
        world.network.down.take();
        assert!(!world.network.files.borrow().is_empty());
        world.memory.sleep(11 * MINUTE).await;
        assert!(world.network.files.borrow().is_empty());
    });
}

/// D3: every copy is damaged, each in another chunk.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn damage_is_never_returned_and_is_repaired_with_or_without_a_read() {
    run(async {
        let world = World::new(6, 3).await;
        world.memory.latency_ms.set(0);
        let blob = world.put(&world.any(), 3 * MIB, 0).await.unwrap();
        let intact = world.network.files.borrow().clone();
        let damage = |step: usize| {
            for ((node, _), file) in &mut *world.network.files.borrow_mut() {
                file[*node as usize * step + 5000] ^= 1;
            }
        };
        damage(MIB);
        for node in 0..3 {
            assert!(is_readable(&world.node(node), &blob).await);
        }
        world.memory.sleep(MINUTE).await;
        assert!(*world.network.files.borrow() == intact);
        damage(MIB);
        world.memory.sleep(260 * MINUTE).await;
        assert!(*world.network.files.borrow() == intact);
        damage(0);
        assert!(!is_readable(&world.any(), &blob).await);
        world.memory.sleep(MINUTE).await;
        assert_eq!((world.network.health.borrow().missing, world.copies(&blob).len()), (3, 3));
    });
}

#[test]
fn a_leaving_node_keeps_the_only_copy_until_the_new_holder_has_it() {
    run(async {
        let world = World::new(7, 1).await;
        world.network.change(|placement| placement.copies = 1);
        let blob = world.put(&world.any(), 10, 0).await.unwrap();
        world.network.down.replace([1].into());
        world.add(1);
        world.network.change(|placement| placement.members[0].is_leaving = true);
        world.memory.sleep(MINUTE).await;
        assert_eq!((world.copies(&blob), &world.network.health.borrow().behind), (vec![0], &vec![1]));
        world.network.down.take();
        world.memory.sleep(2 * MINUTE).await;
        assert_eq!(world.copies(&blob), [1]);
    });
}

#[test]
fn copies_spread_evenly_and_over_all_zones() {
    let (mut roster, mut rng, mut counts) = (roster::Roster::default(), fastrand::Rng::with_seed(1), [0; 9]);
    let members =
        (0..9).map(|node| Member { node, zone: (node % 3).to_string(), is_leaving: false }).collect();
    roster.head.view.placement = Placement { copies: 3, members };
    for _ in 0..3000 {
        let holders = roster.ranking(rng.u128(..)).holders();
        assert_eq!(BTreeSet::from_iter(holders.iter().map(|node| node % 3)).len(), 3);
        holders.into_iter().for_each(|node| counts[node as usize] += 1);
    }
    assert!(counts.iter().all(|count| (900..1100).contains(count)), "{counts:?}");
}

#[test]
fn stand_ins_in_a_single_zone_are_no_quorum() {
    run(async {
        let world = World::new(13, 6).await;
        world.network.change(|placement| {
            placement.members.iter_mut().for_each(|member| member.zone = (member.node / 2).to_string());
        });
        world.network.full.replace([2, 3, 4, 5].into());
        assert!(world.put(&world.any(), 10, 0).await.is_err());
        world.network.full.replace([2, 3, 4].into());
        assert_eq!(world.copies(&world.put(&world.any(), 10, 0).await.unwrap()), [0, 1, 5]);
    });
}

#[test]
fn copies_follow_the_replication_factor() {
    run(async {
        let world = World::new(14, 6).await;
        let blobs = join_all((0..10).map(async |size| world.put(&world.any(), size, 0).await.unwrap())).await;
        for factor in [5, 3] {
            world.network.change(|placement| placement.copies = factor as u64);
            world.settle().await;
            assert!(blobs.iter().all(|blob| world.copies(blob).len() >= factor));
            world.memory.sleep(10_000).await;
            for blob in &blobs {
                assert!(world.copies(blob).len() == factor && is_readable(&world.any(), blob).await);
            }
        }
    });
}

#[test]
fn a_stand_in_keeps_a_copy_only_from_dead_after_until_the_holder_returns() {
    run(async {
        let world = World::new(15, 5).await;
        world.network.dead_after_ms.set(Some(30_000));
        let blob = world.put(&world.any(), 10, 0).await.unwrap();
        let holders = world.copies(&blob);
        // An outage of the whole cluster does not count.
        world.memory.failure_percent.set(100);
        world.cut_power(holders[0]);
        world.memory.sleep(40_000).await;
        world.memory.failure_percent.set(0);
        world.memory.sleep(20_000).await;
        assert_eq!(world.copies(&blob), holders);
        world.memory.sleep(20_000).await;
        assert_eq!(world.copies(&blob).len(), 4);
        world.start(holders[0]);
        world.memory.sleep(20_000).await;
        assert_eq!(world.copies(&blob), holders);
    });
}

/// D1: in each round, nodes join, restart and fail beside uploads, and one is destroyed.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn no_claimed_blob_is_lost_under_faults() {
    for seed in 0..8 {
        run(async {
            let (world, kept) = (World::new(seed, 4).await, RefCell::new(Vec::new()));
            let store = world.memory.store();
            let upload = async |_| {
                for _ in 0..8 {
                    let size =
                        if store.random_below(40) == 0 { MIB + 1 } else { store.random_below(500) as usize };
                    match world.put(&world.any(), size, store.random_below(2000)).await {
                        Ok(blob) if store.random_below(3) == 0 => drop(world.release(&blob).await),
                        result => kept.borrow_mut().extend(result),
                    }
                }
            };
            for round in 0..5 {
                world.network.failure_percent.set(5);
                world.memory.failure_percent.set(round as u8 % 2 * 3);
                let disturb = async {
                    world.add(10 + round);
                    for _ in 0..4 {
                        store.sleep(store.random_below(3000)).await;
                        world.start(world.any().options.node);
                        world.network.change(|placement| {
                            placement.members[store.random_below(4) as usize].is_leaving ^= true
                        });
                    }
                    world.lose(world.any().options.node);
                };
                join(disturb, join_all((0..4).map(upload))).await;
                world.network.failure_percent.set(0);
                world.memory.failure_percent.set(0);
                world.settle().await;
                let kept = kept.borrow().clone();
                for blob in &kept {
                    assert!(
                        world.copies(blob).len() >= 3 && is_readable(&world.any(), blob).await,
                        "seed {seed}"
                    );
                }
            }
            store.sleep(12 * MINUTE).await;
            let kept = kept.take();
            assert!(kept.len() > 30 && kept.iter().all(|blob| world.copies(blob).len() == 3), "seed {seed}");
        });
    }
}

#[test]
fn stalled_transfers_take_little_memory_and_hold_up_no_other() {
    const SIZE: usize = 3 << 20;
    run(async {
        let world = World::new(8, 1).await;
        let blobs = world.any();
        let pool = &blobs.memory;
        let blob = world.put(&blobs, SIZE, 0).await.unwrap();
        let mut downloads = Vec::new();
        for _ in 0..2 * TRANSFERS_MAX {
            let mut pieces = Box::pin(blobs.read(&blob, 0..blob.size).await.unwrap());
            downloads.push((pieces.try_next().await.unwrap().unwrap(), pieces));
        }
        let stalled = || stream::iter([Ok::<_, Error>(content(70_000))]).chain(stream::pending());
        let uploads = join_all((0..2 * TRANSFERS_MAX).map(|_| blobs.put(stalled())));
        let others = async {
            world.memory.sleep(1000).await;
            assert!(
                (48 << 20..96 << 20).contains(&pool.used()) && world.memory.pool().used() == 0,
                "{}",
                pool.used()
            );
            let other = world.put(&blobs, SIZE, 0).await.unwrap();
            assert!(read(&blobs, &other, 0..other.size).await.unwrap() == content(SIZE));
        };
        let first_done = futures_util::future::select(Box::pin(uploads), Box::pin(others)).await;
        assert!(matches!(first_done, futures_util::future::Either::Right(_)));
        drop(first_done);
        let (first, rest) = downloads.swap_remove(0);
        assert!([vec![first], rest.try_collect().await.unwrap()].concat().concat() == content(SIZE));
        drop(downloads);
        assert_eq!(pool.used(), 0);
    });
}

#[test]
fn fuzzed_calls_change_no_file() {
    run(async {
        let (world, mut rng) = (World::new(9, 1).await, fastrand::Rng::with_seed(9));
        let id = world.put(&world.any(), 70_000, 0).await.unwrap().id;
        let files = world.network.files.borrow().clone();
        for _ in 0..2000 {
            let [offset, len] = [0; 2].map(|_| rng.u64(..) >> rng.u32(..64));
            let mut head = crate::codec::encode(&peer::Head {
                verb: rng.u64(..4),
                id,
                offset,
                len,
                ..Default::default()
            });
            head.truncate(rng.usize(..200));
            let _ = world.any().answer(Call { head, body: content(len.min(99) as usize) }).await;
        }
        assert!(*world.network.files.borrow() == files);
    });
}

#[test]
fn files_outlast_the_loss_of_their_records() {
    run(async {
        let mut world = World::new(10, 1).await;
        let blob = world.put(&world.any(), 10, 0).await.unwrap();
        world.memory = Memory::new(11);
        world.start(0);
        world.memory.sleep(MINUTE).await;
        assert!(is_readable(&world.any(), &blob).await);
    });
}

#[test]
fn a_node_that_restarts_without_its_files_is_behind_while_it_copies() {
    run(async {
        let world = World::new(12, 3).await;
        let blob = world.put(&world.any(), 10, 0).await.unwrap();
        world.network.files.borrow_mut().retain(|(node, _), _| *node != 2);
        world.network.latency_ms.set(100);
        world.start(2);
        world.memory.sleep(5000).await;
        assert_eq!(world.network.health.borrow().behind, [2]);
        world.settle().await;
        assert_eq!(world.copies(&blob), [0, 1, 2]);
    });
}

/// B2.
#[test]
fn files_and_their_holders_keep_their_format() {
    let (mut file, id) = (b"abc".to_vec(), 0xab << 120 | 7);
    format::Cipher::of(&Blob { id, size: 3, key: vec![1; 32] }).unwrap().seal(2, &mut file, 0);
    assert_eq!(crate::signature::hex(&file), "5987f14a4fff8bed3993a95184fbec7e7085746f79effb");
    assert_eq!(
        (&*format::path_of((id, true)), &*format::key_of(id)),
        ("ab/ab000000000000000000000000000007", &b"blobs:11"[..])
    );
    let mut roster = roster::Roster::default();
    roster.head.view = Network::new(6).view.take();
    assert_eq!(Vec::from_iter(roster.ranking(id).nodes()), [2, 0, 1, 4, 3, 5]);
}
