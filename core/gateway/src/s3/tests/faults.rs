use super::*;

#[test]
fn an_interrupted_upload_leaves_nothing() {
    run(async {
        let world = World::new(20).await;
        for size in [10, MIB + MIB / 4] {
            let start = || stream::iter([Ok(Bytes::from(content(size)))]);
            assert_eq!(
                world.stream("PUT /bkt/k", start().chain(stream::iter([Err(())]))).await.code(),
                "IncompleteBody"
            );
            let stalled = || world.stream("PUT /bkt/k", start().chain(stream::pending()));
            let answer = stalled().await;
            assert_eq!([&*answer.code(), answer.header("connection")], ["RequestTimeout", "close"]);
            assert!(within(&world.memory.store(), 1000, stalled()).await.is_none());
        }
        assert!(!world.network.files.borrow().is_empty());
        world.expect_empty().await;
    });
}

#[test]
fn missing_disks_and_full_memory_answer_slow_down() {
    run(async {
        let world = World::new(21).await;
        world.ok("PUT /bkt/k", &[], &content(9000)).await;
        world.network.down.borrow_mut().extend(0..3);
        world.expect("GET /bkt/k", &[], b"", "SlowDown").await;
        world.expect("PUT /bkt/k", &[], &content(9000), "SlowDown").await;
        world.expect("POST /bkt?delete", &[], &vec![b' '; 4 * MIB + 1], "MaxMessageLengthExceeded").await;
        let _held = world.memory.pool().charge(crate::http::BODIES_BYTES_MAX);
        world.expect("POST /bkt?delete", &[], &[b' '; 4000], "SlowDown").await;
    });
}

#[test]
fn a_write_and_the_deletion_of_its_bucket_never_both_succeed() {
    run(async {
        let (world, mut wins) = (World::new(22).await, [0; 2]);
        world.ok("PUT /source", &[], b"").await;
        world.ok("PUT /source/k", &[], b"text").await;
        for round in 0..200 {
            let (mut line, mut headers, mut body) = ("PUT /bkt/k".to_owned(), Vec::new(), Vec::new());
            match round % 4 {
                0 => {}
                1 => body = content(9000),
                2 => headers.push(("x-amz-copy-source", "source/k")),
                _ => {
                    let uri = world.begin("/bkt/k", &[]).await;
                    let part = world.ok(&format!("PUT {uri}&partNumber=1"), &[], b"part").await;
                    (line, body) = (format!("POST {uri}"), completion(&[(1, part.header("etag"))]));
                }
            }
            let delete =
                world.memory.sleep(world.random(8) as u64).then(|()| world.ask("DELETE /bkt", &[], b""));
            let write =
                world.memory.sleep(world.random(8) as u64).then(|()| world.ask(&line, &headers, &body));
            let (written, deleted) = join(write, delete).await;
            match (written.status, deleted.status) {
                (200, 409) => world.ok("DELETE /bkt/k", &[("if-match", "*")], b"").await,
                (404, 204) => world.ok("PUT /bkt", &[], b"").await,
                other => panic!("round {round}: {other:?}"),
            };
            wins[usize::from(written.status == 200)] += 1;
            world.expect("GET /bkt/k", &[], b"", "NoSuchKey").await;
        }
        assert!(wins.iter().all(|count| *count > 10), "{wins:?}");
        world.ok("DELETE /source/k", &[], b"").await;
        world.expect_empty().await;
    });
}

/// Only an increment with status 200 or 500 may count.
#[test]
fn a_counter_is_linearizable_and_leaks_no_blob_under_faults() {
    for seed in 23..26 {
        run(async {
            let (world, least, most) = (World::new(seed).await, Cell::new(0), Cell::new(0));
            let body =
                |count: u64| count.to_be_bytes().repeat(if count.is_multiple_of(3) { 1 } else { 1100 });
            world.ok("PUT /bkt/k", &[], &body(0)).await;
            world.memory.failure_percent.set(4);
            world.network.failure_percent.set(3);
            let increment = async |_| {
                for _ in 0..60 {
                    let (before, got) = (least.get(), world.ask("GET /bkt/k", &[], b"").await);
                    if got.status == 503 {
                        continue;
                    }
                    let count = u64::from_be_bytes(*got.body.first_chunk().unwrap());
                    assert!((before..=most.get()).contains(&count) && got.body == body(count), "{count}");
                    most.update(|most| most + 1);
                    match world
                        .ask("PUT /bkt/k", &[("if-match", got.header("etag"))], &body(count + 1))
                        .await
                        .status
                    {
                        200 => least.update(|least| least + 1),
                        412 | 503 => most.update(|most| most - 1),
                        other => assert_eq!(other, 500),
                    }
                }
            };
            join_all((0..4).map(increment)).await;
            assert!(least.get() > 20);
            world.memory.failure_percent.set(0);
            world.network.failure_percent.set(0);
            world.ok("DELETE /bkt/k", &[], b"").await;
            world.expect_empty().await;
        });
    }
}

#[test]
fn the_sweep_keeps_the_objects_of_a_bucket_whose_id_was_lost() {
    run(async {
        let world = World::new(1).await;
        world.ok("PUT /bkt/k", &[], b"kept").await;
        let id = layout::id_name(world.nodes[0].catalog.find("bkt").await.unwrap().unwrap().id);
        world
            .memory
            .store()
            .request(&[crate::store::RequestStep::delete(layout::BUCKETS, &id)])
            .await
            .unwrap();
        world.memory.sleep(2 * sweep::PAUSE_MS).await;
        assert_eq!(world.ok("GET /bkt/k", &[], b"").await.body, "kept");
    });
}

#[test]
fn a_copy_to_itself_does_not_undo_a_concurrent_write() {
    run(async {
        let world = World::new(1).await;
        world.ok("PUT /bkt/k", &[], &content(20_000)).await;
        world.network.latency_ms.set(500);
        let headers = [("x-amz-copy-source", "bkt/k"), ("x-amz-checksum-algorithm", "CRC32")];
        let write = async {
            world.memory.sleep(50).await;
            world.ok("PUT /bkt/k", &[], b"new").await
        };
        join(world.expect("PUT /bkt/k", &headers, b"", "SlowDown"), write).await;
        assert_eq!(world.ok("GET /bkt/k", &[], b"").await.body, "new");
    });
}

#[test]
fn an_unsent_list_counts_against_the_memory() {
    run(async {
        let world = World::new(1).await;
        let s3 = &world.nodes[0];
        for key in 0..5 {
            world.ok(&format!("PUT /bkt/{key:01000}"), &[], b"").await;
        }
        let list = async || s3.handle(build("GET /bkt", &[], Full::new(Bytes::new()))).await;
        let unsent = list().await;
        let _others = s3.memory.charge(s3.memory.bytes_max() - 5000);
        assert_eq!(list().await.status(), 503);
        drop(unsent);
        assert_eq!(list().await.status(), 200);
    });
}

#[test]
fn a_write_that_answers_slow_down_has_no_effect() {
    run(async {
        let world = World::new(26).await;
        for (key, size) in [10, 9000].repeat(100).into_iter().enumerate() {
            world.memory.failure_percent.set(15);
            let written = world.ask(&format!("PUT /bkt/{key}"), &[], &content(size)).await.status;
            world.memory.failure_percent.set(0);
            let read = world.ask(&format!("GET /bkt/{key}"), &[], b"").await.status;
            assert!(matches!((written, read), (200 | 500, 200) | (500 | 503, 404)), "{written}, {read}");
        }
    });
}
