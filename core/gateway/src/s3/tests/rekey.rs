use std::collections::BTreeSet;

use super::*;

impl World {
    async fn await_rekeyed(&self, key: &str) {
        for _ in 0..3000 {
            if self.network.is_rekeyed(key) {
                return;
            }
            self.memory.sleep(1000).await;
        }
        panic!("the pass does not end");
    }

    /// The blobs that have files, after the collector has had its time.
    async fn settled_blobs(&self) -> BTreeSet<u128> {
        self.memory.sleep(12 * 60_000).await;
        self.network.files.borrow().keys().map(|(_, (id, _))| *id).collect()
    }
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_new_encryption_key_replaces_every_file_and_changes_no_object() {
    run(async {
        let (world, large) = (World::new(40).await, content(5 * MIB));
        world.ok("PUT /other", &[], b"").await;
        let mut paths = vec!["/bkt/parts".to_owned(), "/other/k".to_owned()];
        paths.extend((0..70).map(|key| format!("/bkt/{key:02}")));
        for (at, path) in paths.iter().enumerate().skip(1) {
            let size = if at % 35 == 1 { 9000 + at } else { at };
            world.ok(&format!("PUT {path}"), &[("x-amz-tagging", "a=b")], &content(size)).await;
        }
        let part = async |uri: &str, number: u64, bytes: &[u8]| {
            world.ok(&format!("PUT {uri}&partNumber={number}"), &[], bytes).await.header("etag").to_owned()
        };
        let (whole, open) = (world.begin("/bkt/parts", &[]).await, world.begin("/bkt/open", &[]).await);
        let etags =
            [part(&whole, 1, &large).await, part(&whole, 2, b"").await, part(&open, 1, b"late").await];
        world.ok(&format!("POST {whole}"), &[], &completion(&[(1, &etags[0]), (2, &etags[1])])).await;
        let read_all = async || {
            let read = async |path| {
                let answer = world.ok(&format!("GET {path}"), &[], b"").await;
                let headers = ["etag", "last-modified", "x-amz-tagging-count"];
                (headers.map(|name| answer.header(name).to_owned()), answer.body)
            };
            join_all(paths.iter().map(read)).await
        };
        let (objects, old) = (read_all().await, world.settled_blobs().await);

        world.network.use_key([0, 1], "new");
        assert!(
            world.settled_blobs().await == old && !world.network.is_rekeyed("new"),
            "a node has the old key"
        );
        world.network.use_key([2], "new");
        world.memory.failure_percent.set(3);
        world.await_rekeyed("new").await;
        world.memory.failure_percent.set(0);
        let new = world.settled_blobs().await;
        assert!(new.len() == old.len() && new.is_disjoint(&old), "{old:x?} {new:x?}");
        assert!(read_all().await == objects);
        world.ok(&format!("POST {open}"), &[], &completion(&[(1, &etags[2])])).await;
        assert_eq!(world.ok("GET /bkt/open", &[], b"").await.body, "late");

        world.network.use_key(0..3, "none");
        world.await_rekeyed("none").await;
        assert_eq!(world.settled_blobs().await, new);
    });
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn writes_during_a_pass_are_kept_and_leave_no_old_file() {
    for seed in 0..20 {
        run(async {
            let world = World::new(seed).await;
            for key in ["replaced", "deleted"] {
                world.ok(&format!("PUT /bkt/{key}"), &[], &content(9000)).await;
            }
            let uri = world.begin("/bkt/a", &[]).await;
            let part = world.ok(&format!("PUT {uri}&partNumber=1"), &[], b"part").await;
            let old = world.settled_blobs().await;
            world.network.latency_ms.set(500);
            world.network.use_key(0..3, "new");
            let parts = completion(&[(1, part.header("etag"))]);
            let writes = [
                ("PUT /bkt/replaced".to_owned(), &b"new"[..]),
                ("DELETE /bkt/deleted".to_owned(), b""),
                (format!("POST {uri}"), &parts),
            ];
            join_all(writes.iter().map(async |(line, body)| {
                world.memory.sleep(world.random(10_000) as u64).await;
                world.ok(line, &[], body).await;
            }))
            .await;
            world.await_rekeyed("new").await;
            let new = world.settled_blobs().await;
            assert!(new.len() == 1 && new.is_disjoint(&old), "seed {seed}");
            assert_eq!(world.ok("GET /bkt/replaced", &[], b"").await.body, "new");
            assert_eq!(world.ok("GET /bkt/a", &[], b"").await.body, "part");
            world.expect("GET /bkt/deleted", &[], b"", "NoSuchKey").await;
        });
    }
}
