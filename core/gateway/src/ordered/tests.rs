use futures_util::future::join_all;
use tokio::task::spawn_local;

use super::*;
use crate::memory::{Memory, run};
use crate::store::{Range, timestamp_of};

/// The handle of one more node, with its background work.
fn node(memory: &Rc<Memory>, piece_records: u32) -> Rc<Ordered> {
    let ordered = Ordered::new(memory.store(), "test");
    ordered.piece_records.set(piece_records);
    let background = ordered.clone();
    spawn_local(async move { background.maintain().await });
    ordered
}

async fn count_routes(ordered: &Ordered) -> usize {
    let (_, routes) = ordered.routes().await.unwrap();
    assert!(
        routes.is_sorted_by(|left, right| left.end == right.start && left.start < left.end),
        "{routes:?}"
    );
    routes.len()
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn the_keyspace_behaves_like_one_key_while_its_routes_split_and_merge() {
    for seed in 0..6 {
        run(async {
            let (memory, model, rng) =
                (Memory::new(seed), Memory::new(0).store(), &mut fastrand::Rng::with_seed(seed));
            let nodes = [node(&memory, 3), node(&memory, 3)];
            let word = |rng: &mut fastrand::Rng| {
                Vec::from_iter((0..rng.usize(..5)).map(|_| [0, 1, 255][rng.usize(..3)]))
            };
            let (mut seen, mut most) = (Vec::new(), 0);
            for round in 0..3000 {
                let (name, to) = (word(rng), rng.bool().then(|| word(rng)));
                let range = Range {
                    is_reverse: rng.bool(),
                    bytes_max: rng.u32(..150),
                    ..Range::new(KEY, &name, to.as_deref(), rng.u32(..40))
                };
                seen.push(RequestStep::Expect(range.clone(), model.read(range.clone()).await.unwrap()));
                let recent = seen[rng.usize(seen.len().saturating_sub(9)..seen.len())].clone();
                let (point, is_growing) =
                    (RequestStep::Read(Range::one(KEY, &word(rng))), round / 750 % 2 == 0);
                let write = if is_growing {
                    RequestStep::put(KEY, &name, word(rng))
                } else {
                    RequestStep::delete(KEY, &name)
                };
                let steps = match rng.u8(..3) {
                    0 => vec![RequestStep::Read(range), RequestStep::Read(Range::one(b"other", b"")), point],
                    1 => vec![recent, write, RequestStep::put(b"other", b"", name)],
                    _ => vec![write, point],
                };
                let found = nodes[rng.usize(..2)].store().request(&steps).await;
                assert_eq!(found, model.request(&steps).await, "seed {seed}: {steps:?}");
                memory.start_ms.update(|start| start + 5000);
                most = most.max(count_routes(&nodes[0]).await);
            }
            let all = model.read(Range::new(KEY, b"", None, 1000)).await.unwrap();
            nodes[0]
                .store()
                .request(&Vec::from_iter(all.iter().map(|(name, _)| RequestStep::delete(KEY, name))))
                .await
                .unwrap();
            memory.sleep(700_000).await;
            assert!(most > 10, "seed {seed}: only {most} routes");
            // What remains is the other key, the version, and the entry and the header of the first route.
            assert_eq!((count_routes(&nodes[0]).await, memory.records()), (1, 4), "seed {seed}");
        });
    }
}

#[test]
fn stamped_records_of_one_name_stay_in_order_across_routes() {
    run(async {
        let memory = Memory::new(1);
        memory.failure_percent.set(5);
        let append = async |_| {
            let (store, mut stamps) = (node(&memory, 4).store(), Vec::new());
            for _ in 0..100 {
                let found = store
                    .request(&[RequestStep::append(KEY, b"name", Vec::new()), RequestStep::Timestamp])
                    .await;
                stamps.extend(found.map(|found| timestamp_of(&found[0][0].0)));
                store.sleep(30).await;
            }
            stamps
        };
        let acknowledged = join_all((0..3).map(append)).await.concat();
        memory.failure_percent.set(0);
        let ordered = node(&memory, 4);
        let found = ordered.store().read(Range::prefixed(KEY, b"name", 1000)).await.unwrap();
        assert!(found.is_sorted() && count_routes(&ordered).await > 10);
        assert!(acknowledged.iter().all(|stamp| found.iter().any(|(name, _)| timestamp_of(name) == *stamp)));
    });
}

/// S8.
#[test]
fn load_splits_a_route_unless_it_is_on_one_name() {
    run(async {
        let memory = Memory::new(1);
        memory.latency_ms.set(0);
        let ordered = node(&memory, 1000);
        let store = ordered.store();
        store
            .request(&Vec::from_iter((0..100).map(|name| RequestStep::put(KEY, &[name], Vec::new()))))
            .await
            .unwrap();
        for (names, routes) in [(1, 1), (50, 2)] {
            for _ in 0..9000 {
                store.get(KEY, &[25 + store.random_below(names) as u8]).await.unwrap();
            }
            store.sleep(60_000).await;
            assert_eq!(count_routes(&ordered).await, routes);
        }
        store.sleep(600_000).await;
        assert_eq!(count_routes(&ordered).await, 1);
    });
}
