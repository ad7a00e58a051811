//! Snapshots, the collector and the catalog.

use super::*;
use crate::ordered::KEY;
use crate::store::{Range, millis_of};

async fn stored_versions(kv: &Kv) -> usize {
    kv.ordered.store().read(Range::prefixed(KEY, b"", 100_000)).await.unwrap().len()
}

#[test]
fn snapshots_agree_with_a_model_beside_collectors_splits_and_faults() {
    for seed in 0..3 {
        println!("seed {seed}");
        run(async {
            let (memory, rng) = (Memory::new(seed), &mut Rng::with_seed(seed));
            let nodes = [(); 2].map(|()| node(&memory, 6, 2000));
            let (mut model, mut history, mut expired) = (Model::new(), Vec::new(), 0);
            memory.failure_percent.set(2);
            for _ in 0..500 {
                let (kv, key, value) = (&nodes[rng.usize(..2)], random_key(rng), random_value(rng));
                let timestamp = loop {
                    if let Ok(timestamp) = kv.write(&key, value.as_deref()).await {
                        break timestamp;
                    }
                };
                write_model(&mut model, &key, value);
                history.push((timestamp, model.clone()));
                let (then, past) = &history[rng.usize(history.len().saturating_sub(150)..history.len())];
                let (at, state) = if rng.u8(..4) == 0 { (None, &model) } else { (Some(*then), past) };
                let (kv, key, scan) = (&nodes[rng.usize(..2)], random_key(rng), random_scan(rng));
                match insist(async || Ok((kv.get(&key, at).await?, kv.scan(&scan, at).await?))).await {
                    Ok((version, pairs)) => {
                        assert_eq!(version.and_then(|version| version.value).as_ref(), state.get(&key));
                        assert_eq!(pairs, scan_model(state, &scan), "{scan:?}");
                    }
                    Err(Error::Expired(at)) if millis_of(at) + 2000 <= memory.now_ms() => expired += 1,
                    Err(error) => panic!("{error}"),
                }
            }
            assert!((1..250).contains(&expired), "{expired} reads have expired");
            memory.failure_percent.set(0);
            memory.sleep(4000).await;
            assert_eq!(stored_versions(&nodes[0]).await, model.len());
            assert!(nodes[0].catalog_version().await.unwrap() > 5);
        });
    }
}

#[test]
fn scans_seek_past_many_versions() {
    run(async {
        let memory = Memory::new(1);
        let (kv, mut timestamps) = (Kv::new(memory.store()), Vec::new());
        for key in [b"a", b"c"] {
            kv.write(key, Some(b"")).await.unwrap();
        }
        for number in 0..3000_u16 {
            timestamps.push(kv.write(b"b", Some(&number.to_be_bytes())).await.unwrap());
        }
        for (number, is_reverse) in [0_u16, 1500, 2999].into_iter().flat_map(|at| [(at, false), (at, true)]) {
            let (scan, before) = (Scan { limit: 3, is_reverse, ..Scan::default() }, memory.requests.get());
            let pairs = kv.scan(&scan, Some(timestamps[usize::from(number)])).await.unwrap();
            assert_eq!((pairs.len(), &pairs[1].1[..]), (3, &number.to_be_bytes()[..]));
            assert!(memory.requests.get() - before <= 4);
        }
        let before = memory.requests.get();
        kv.write(b"b", None).await.unwrap();
        kv.get(b"b", None).await.unwrap();
        assert_eq!(memory.requests.get() - before, 2);
    });
}

#[test]
fn a_deleted_key_stays_deleted_while_its_pages_are_collected() {
    run(async {
        let memory = Memory::new(2);
        // The writer has no collector, like a node that has restarted.
        let kv = Kv::new(memory.store());
        join_all((0..3000).map(|_| kv.write(b"k", Some(b"old")))).await;
        kv.write(b"k", None).await.unwrap();
        memory.sleep(200).await;
        let _nodes = [(); 2].map(|()| node(&memory, 4096, 120));
        memory.failure_percent.set(20);
        for _ in 0..300 {
            assert_eq!(kv.get(b"k", None).await.ok().flatten().and_then(|version| version.value), None);
        }
        assert_eq!(memory.records(), 0);
    });
}

#[test]
fn the_collector_keeps_up_with_overwrites_and_is_cheap_when_idle() {
    run(async {
        let memory = Memory::new(3);
        memory.latency_ms.set(0);
        let kv = node(&memory, 1 << 20, 60_000);
        for number in (0..8000_u16).chain(3000..8000) {
            kv.write(&number.to_be_bytes(), Some(b"")).await.unwrap();
        }
        memory.sleep(72_000).await;
        assert_eq!(stored_versions(&kv).await, 8000);
        let before = memory.requests.get();
        memory.sleep(10_000).await;
        assert!(memory.requests.get() - before < 30);
    });
}

#[test]
fn a_wall_clock_that_is_ahead_expires_nothing() {
    run(async {
        let memory = Memory::new(4);
        let kv = node(&memory, 4096, 60_000);
        let at = kv.write(b"k", Some(b"old")).await.unwrap();
        kv.write(b"k", None).await.unwrap();
        memory.start_ms.update(|start| start + 3_600_000);
        memory.ahead_ms.set(3_600_000);
        memory.sleep(59_000).await;
        assert_eq!(kv.get(b"k", Some(at)).await.unwrap().unwrap().timestamp, at);
        memory.sleep(2000).await;
        assert_eq!(kv.get(b"k", Some(at)).await, Err(Error::Expired(at)));
        assert_eq!(kv.scan(&everything(), Some(u64::MAX)).await, Err(Error::Future(u64::MAX)));
    });
}

#[test]
fn the_catalog_has_no_gaps_when_routes_split_among_versions() {
    run(async {
        let (memory, rng) = (Memory::new(5), &mut Rng::with_seed(5));
        let kv = node(&memory, 4, 60_000);
        for _ in 0..200 {
            kv.write(&random_key(rng), Some(b"")).await.unwrap();
        }
        memory.sleep(3000).await;
        assert!(kv.catalog().await.unwrap().1.len() < kv.ordered.routes().await.unwrap().1.len());
        for _ in 0..40 {
            let (key, (version, routes)) = (random_key(rng), kv.catalog().await.unwrap());
            assert!(routes[0].start.is_empty() && routes[routes.len() - 1].end.is_empty());
            assert!(routes.windows(2).all(|two| two[0].end == two[1].start && two[0].start < two[1].start));
            let route = kv.route(&key).await.unwrap();
            assert_eq!(routes.iter().rfind(|route| route.start <= key), Some(&route));
            assert_eq!(kv.split(version - 1, route.id, &key).await, Err(Error::StaleCatalog(version)));
            match kv.split(version, route.id, &key).await {
                Ok((_, [left, right])) => {
                    assert_eq!((&left.end, &right.start, right.parent), (&key, &key, route.id))
                }
                Err(error) => assert!(matches!(error, Error::Invalid(_)) && route.start == key, "{error}"),
            }
        }
    });
}

#[test]
fn the_largest_pairs_fit_and_a_large_result_is_refused() {
    run(async {
        let (kv, value) = (Kv::new(Memory::new(6).store()), vec![0; 1 << 20]);
        for byte in 0..5 {
            kv.write(&[byte; 4000], Some(&value)).await.unwrap();
        }
        for (key, value) in [(0, 0), (4001, 0), (1, value.len() + 1)] {
            assert!(matches!(kv.write(&vec![0; key], Some(&vec![0; value])).await, Err(Error::Invalid(_))));
        }
        assert!(kv.scan(&everything(), None).await.unwrap_err().to_string().ends_with("at most 3"));
        let keys = Scan { start: vec![0; 4001], is_keys_only: true, is_reverse: true, ..everything() };
        assert_eq!(kv.scan(&keys, None).await.unwrap().len(), 4);
    });
}
