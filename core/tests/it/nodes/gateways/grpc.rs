//! The key-value store of the gRPC gateway, while its routes split.

use pinion_gateway::grpc::kv::{self, Kv, Scan};

use super::*;

fn open(world: &Rc<World>) -> [Kv; 3] {
    [0, 1, 2].map(|node| {
        let kv = Kv::new(world.store(node));
        kv.ordered.piece_records.set(6);
        kv
    })
}

fn everything(is_reverse: bool) -> Scan {
    Scan { limit: u64::MAX, is_reverse, ..Scan::default() }
}

/// Runs work beside the faults and the background work of all nodes.
fn run_disturbed(world: &Rc<World>, nodes: &[Kv], work: impl Future) {
    let work = pin!(join(world.disturb(), work));
    world.run(select(work, join_all(nodes.iter().map(Kv::maintain))));
}

/// Repeats an operation until it succeeds.
async fn retry<T>(clock: &Store, mut operation: impl AsyncFnMut() -> Result<T, kv::Error>) -> T {
    for _ in 0..100 {
        match operation().await {
            Ok(output) => return output,
            Err(_) => clock.sleep(50).await,
        }
    }
    operation().await.expect("the cluster is whole")
}

/// T8: each transaction counts the keys, and adds one whose value is that count.
#[test]
fn grpc_range_transactions_have_no_phantoms_under_faults() {
    let world = World::new(620);
    let (nodes, clock, acknowledged) = (open(&world), world.store(0), Cell::new(0));
    let add = async |kv: &Kv| {
        let mut transaction = kv.begin().await?;
        let count = transaction.scan(&everything(clock.random_below(2) == 0)).await?.len() as u64;
        transaction.write(&clock.random(), Some(&count.to_be_bytes()))?;
        transaction.commit().await
    };
    let work = async |node: usize| {
        let kv = &nodes[node];
        while !world.is_calm.get() || !matches!(kv.catalog_version().await, Ok(3..)) {
            if add(kv).await.is_ok() {
                acknowledged.update(|count| count + 1);
            }
            clock.sleep(clock.random_below(40)).await;
        }
    };
    run_disturbed(&world, &nodes, join_all((0..3).map(work)));
    let pairs = world.run(retry(&clock, async || nodes[0].scan(&everything(false), None).await));
    let mut counts = Vec::from_iter(pairs.into_iter().map(|(_, count)| count));
    counts.sort();
    assert!(counts.len() >= acknowledged.get(), "an acknowledged transaction is lost");
    assert!((0_u64..).zip(&counts).all(|(expected, count)| *count == expected.to_be_bytes()), "{counts:?}");
}

/// Transactions give `a` and `z`, which are in different routes, the same value. Blind puts write keys between them.
#[test]
fn grpc_snapshots_are_repeatable_and_atomic_under_faults() {
    let world = World::new(621);
    let (nodes, clock) = (open(&world), world.store(0));
    let (snapshots, acknowledged) = (RefCell::new(Vec::new()), RefCell::new(Vec::new()));
    let commit = async |kv: &Kv, value: &[u8]| {
        let mut transaction = kv.begin().await?;
        transaction.write(b"a", Some(value))?;
        transaction.write(b"z", Some(value))?;
        transaction.commit().await
    };
    world.run(retry(&clock, async || nodes[0].split(1, 1, b"m").await));
    world.run(retry(&clock, async || commit(&nodes[0], b"").await));
    let is_running = || !world.is_calm.get() || snapshots.borrow().len() < 10;
    let write = async |node: usize| {
        while is_running() {
            let (key, value) = ([b"aaaklmn"[clock.random_below(7) as usize]], clock.random());
            let result = match &key {
                b"a" => commit(&nodes[node], &value).await,
                _ => nodes[node].write(&key, Some(&value)).await,
            };
            acknowledged.borrow_mut().extend(result.ok().map(|timestamp| (key, timestamp, value)));
            clock.sleep(clock.random_below(100)).await;
        }
    };
    let read = async |node: usize| {
        while is_running() {
            // The point read comes first, so that it races with the writes just below its timestamp.
            if let Ok(at) = nodes[node].timestamp().await
                && let Ok(last) = nodes[node].get(b"z", Some(at)).await
                && let Ok(pairs) = nodes[node].scan(&everything(false), Some(at)).await
            {
                assert_eq!(
                    last.and_then(|last| last.value).as_ref(),
                    Some(&pairs[0].1),
                    "a commit is torn at {at}"
                );
                snapshots.borrow_mut().push((at, pairs));
            }
            clock.sleep(clock.random_below(100)).await;
        }
    };
    run_disturbed(&world, &nodes, join(join_all((0..3).map(write)), join_all((0..3).map(read))));
    for (at, pairs) in snapshots.take() {
        let mut again = world.run(retry(&clock, async || nodes[1].scan(&everything(true), Some(at)).await));
        again.reverse();
        assert_eq!(again, pairs, "the snapshot at {at} has changed");
    }
    assert!(acknowledged.borrow().len() > 5);
    for (key, timestamp, value) in acknowledged.take() {
        let found = world.run(retry(&clock, async || nodes[2].get(&key, Some(timestamp)).await));
        assert_eq!(found, Some(kv::Version { key: key.into(), timestamp, value: Some(value.into()) }));
    }
}
