//! Tags of objects and buckets.

use super::access::{HOST, presign};
use super::forms::{CONDITIONS, FORM_TYPE, form};
use super::*;

fn elements(keys: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    keys.into_iter()
        .fold(String::new(), |xml, key| format!("{xml}<Tag><Key>{key}</Key><Value>v</Value></Tag>"))
}

fn tagging(keys: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    format!("<Tagging><TagSet>{}</TagSet></Tagging>", elements(keys))
}

async fn keys(world: &World, path: &str) -> Vec<String> {
    world.ok(&format!("GET {path}?tagging"), &[], b"").await.all("Key")
}

#[test]
fn tags_follow_an_object_through_uploads_and_copies() {
    run(async {
        let (world, tagged) = (World::new(80).await, ("x-amz-tagging", "a+b=1&%3C%C3%A9%3E"));
        let both = ["&lt;é&gt;", "a b"];
        let put = world.ok("PUT /bkt/k", &[tagged], &content(9000)).await;
        assert_eq!(keys(&world, "/bkt/k").await, both);
        let uri = world.begin("/bkt/parts", &[tagged]).await;
        let part = world.ok(&format!("PUT {uri}&partNumber=1"), &[], b"part").await;
        world.ok(&format!("POST {uri}"), &[], &completion(&[(1, part.header("etag"))])).await;
        assert_eq!(keys(&world, "/bkt/parts").await, both);
        let conditions = format!(r#"{CONDITIONS}, ["starts-with", "$tagging", ""]"#);
        let body = form(&conditions, &[("key", "up/k"), ("tagging", &tagging(both))], b"");
        world.ok("POST /bkt", &[HOST, FORM_TYPE], &body).await;
        assert_eq!(keys(&world, "/bkt/up/k").await, both);

        let copy = [
            ("x-amz-copy-source", "bkt/k"),
            ("x-amz-metadata-directive", "REPLACE"),
            ("x-amz-tagging", "new="),
        ];
        for path in ["/bkt/copy", "/bkt/k"] {
            world.ok(&format!("PUT {path}"), &copy, b"").await;
            assert_eq!(keys(&world, path).await, both);
            world
                .ok(
                    &format!("PUT {path}"),
                    &[&copy[..], &[("x-amz-tagging-directive", "REPLACE")]].concat(),
                    b"",
                )
                .await;
            assert_eq!(keys(&world, path).await, ["new"]);
        }
        world.ok("PUT /bkt/k?tagging", &[], tagging(0..10).as_bytes()).await;
        for body in [tagging(0..11), tagging([1, 1]), tagging([""]), tagging(["&#10;"])] {
            world.expect("PUT /bkt/k?tagging", &[], body.as_bytes(), "InvalidTag").await;
        }
        world.expect("PUT /bkt/missing?tagging", &[], tagging(0..1).as_bytes(), "NoSuchKey").await;
        world
            .expect(
                &format!("{}&tagging", presign("writer", "DELETE /bkt/k", &[HOST])),
                &[HOST],
                b"",
                "SignatureDoesNotMatch",
            )
            .await;
        world.memory.sleep(100_000).await;
        let got = world.ok("GET /bkt/k", &[], b"").await;
        assert_eq!([got.header("x-amz-tagging-count"), got.header("etag")], ["10", put.header("etag")]);
        assert!(got.body == content(9000));
        world.expect("DELETE /bkt/k?tagging", &[], b"", "204").await;
        world.ok("PUT /bkt/parts", &[], b"").await;
        assert!(keys(&world, "/bkt/k").await.is_empty() && keys(&world, "/bkt/parts").await.is_empty());
    });
}

#[test]
fn the_tags_and_rules_of_a_bucket_end_with_it() {
    run(async {
        let world = World::new(81).await;
        let before = world.memory.records();
        let body = format!(
            "<CreateBucketConfiguration><Tags>{}</Tags></CreateBucketConfiguration>",
            elements(["a"])
        );
        world.ok("PUT /new", &[], body.as_bytes()).await;
        assert_eq!(keys(&world, "/new").await, ["a"]);
        world.expect("DELETE /new?tagging", &[], b"", "204").await;
        world.expect("GET /new?tagging", &[], b"", "NoSuchTagSet").await;
        world.expect("PUT /new?tagging", &[], tagging(0..51).as_bytes(), "InvalidTag").await;
        world.expect("PUT /new?tagging", &[], tagging(0..50).as_bytes(), "204").await;
        assert_eq!(keys(&world, "/new").await.len(), 50);
        world.ok("PUT /new?cors", &[], super::cors::RULES.as_bytes()).await;
        world.ok("PUT /new?lifecycle", &[], super::lifecycle::RULES.as_bytes()).await;
        world.nodes[0].expire_round().await.unwrap();
        world.ok("DELETE /new", &[], b"").await;
        assert_eq!(world.memory.records(), before + 1, "only the mark of its id remains");
    });
}

#[test]
fn a_full_disk_refuses_tags_and_uploads_but_takes_rules_that_free_space() {
    run(async {
        let (world, tags) = (World::new(83).await, tagging(["a"]));
        world.ok("PUT /bkt/k", &[], b"").await;
        world.memory.is_full.set(true);
        world.expect("PUT /bkt/k?tagging", &[], tags.as_bytes(), "SlowDown").await;
        world.expect("PUT /bkt?tagging", &[], tags.as_bytes(), "SlowDown").await;
        world.expect("PUT /bkt?cors", &[], super::cors::RULES.as_bytes(), "SlowDown").await;
        world.expect("POST /bkt/k?uploads", &[("x-amz-tagging", "a=b")], b"", "SlowDown").await;
        world.ok("PUT /bkt?lifecycle", &[], super::lifecycle::RULES.as_bytes()).await;
        world.ok("DELETE /bkt/k?tagging", &[], b"").await;
    });
}

#[test]
fn an_untagged_object_has_the_record_of_release_0_2() {
    run(async {
        let world = World::new(82).await;
        world.ok("PUT /bkt/k", &[("x-amz-tagging", "")], b"x").await;
        // The record ends with the inline bytes and an empty list of blobs.
        let records = world.nodes[0].store.read(Range::prefixed(KEY, b"", 9)).await.unwrap();
        assert!(records.len() == 1 && records[0].1.ends_with(b"\x01x\0"));
    });
}

#[test]
fn the_tags_of_a_public_object_need_the_read_right() {
    run(async {
        let world = World::new(85).await;
        world.ok("PUT /open", &[("x-amz-acl", "public-read")], b"").await;
        world.ok("PUT /open/k", &[("x-amz-tagging", "customer=1")], b"").await;
        world.expect("GET /open/k?tagging", &[HOST], b"", "AccessDenied").await;
        assert_eq!(world.ok("GET /open/k", &[HOST], b"").await.header("x-amz-tagging-count"), "");
        for (directive, code) in [("COPY", "AccessDenied"), ("REPLACE", "200")] {
            let headers = [HOST, ("x-amz-copy-source", "open/k"), ("x-amz-tagging-directive", directive)];
            world.expect(&presign("writer", "PUT /bkt/copy", &headers), &headers, b"", code).await;
        }
    });
}
