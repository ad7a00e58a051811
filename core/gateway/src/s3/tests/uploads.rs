use super::super::checksum::{Algorithm, Checksum, Hasher};
use super::super::layout::{Part, part_name};
use super::super::multipart::{UPLOAD_LIFE_MS, parse_id};
use super::super::sweep::PAUSE_MS;
use super::*;
use crate::blobs::Blob;
use crate::codec::encode;
use crate::store::RequestStep;

#[test]
fn a_completion_keeps_the_chosen_parts_and_releases_the_others() {
    run(async {
        let (world, bytes) = (World::new(10).await, content(5 * MIB));
        let uri = world.begin("/bkt/k", &[("x-amz-checksum-algorithm", "CRC64NVME")]).await;
        let put = async |number: u64, bytes: &[u8]| {
            world.ok(&format!("PUT {uri}&partNumber={number}"), &[], bytes).await.header("etag").to_owned()
        };
        let [replaced, large, empty] = [put(1, b"old").await, put(1, &bytes).await, put(2, b"").await];
        world.ok("PUT /bkt/k", &[], &bytes[..9000]).await;
        let source = [("x-amz-copy-source", "bkt/k"), ("x-amz-copy-source-range", "bytes=5-9")];
        let copied =
            world.ok(&format!("PUT {uri}&partNumber=10000"), &source, b"").await.all("ETag").remove(0);
        let listed = world.ok(&format!("GET {uri}&part-number-marker=1"), &[], b"").await;
        assert_eq!(listed.all("Size"), ["0", "5"]);
        let (post, valid) = (&format!("POST {uri}"), &completion(&[(1, &large), (10_000, &copied)]));
        world.expect(post, &[], &completion(&[(1, &replaced)]), "InvalidPart").await;
        world.expect(post, &[], &completion(&[(1, &large), (1, &large)]), "InvalidPartOrder").await;
        world.expect(post, &[], &completion(&[(2, &empty), (10_000, &copied)]), "EntityTooSmall").await;
        world.expect(post, &[("if-none-match", "*")], valid, "PreconditionFailed").await;
        world.expect(post, &[("x-amz-checksum-crc64nvme", "rosUhgp5mIg=")], valid, "BadDigest").await;
        let completed = world.ok(post, &[], valid).await;
        assert_eq!(completed.all("Location"), ["http://localhost/bkt/k"]);
        assert_eq!(completed.body, world.ok(post, &[], valid).await.body);
        let hosted = [("host", "bkt.localhost:9000"), ("authorization", "any")];
        let repeated = world.ok(&post.replace("/bkt", ""), &hosted, valid).await;
        assert_eq!(repeated.all("Location"), ["http://bkt.localhost:9000/k"]);
        world.expect(&format!("DELETE {uri}"), &[], b"", "NoSuchUpload").await;
        world.memory.sleep(100_000).await;
        let end = world.ok("GET /bkt/k", &[("range", "bytes=-8")], b"").await;
        assert_eq!(end.body, [&bytes[5 * MIB - 3..], &bytes[5..10]].concat());
        assert_eq!(world.ok("GET /bkt/k?partNumber=2", &[], b"").await.body, bytes[5..10]);

        // A slow copy keeps its connection alive.
        world.network.latency_ms.set(2400);
        let slow = world.ok("PUT /bkt/slow", &source[..1], b"").await;
        assert!(String::from_utf8_lossy(&slow.body).contains(" <CopyObjectResult"), "{:?}", slow.body);
        world.network.latency_ms.set(0);
        join(world.ok("DELETE /bkt/k", &[], b""), world.ok("DELETE /bkt/slow", &[], b"")).await;
        world.expect_empty().await;
    });
}

#[test]
fn attributes_describe_an_object_and_page_through_its_parts() {
    run(async {
        let world = World::new(13).await;
        let uri = world.begin("/bkt/k", &[("x-amz-checksum-algorithm", "CRC32")]).await;
        let first = world.ok(&format!("PUT {uri}&partNumber=2"), &[], &vec![0; 5 * MIB]).await;
        let last = world.ok(&format!("PUT {uri}&partNumber=7"), &[], b"end").await;
        let parts = completion(&[(2, first.header("etag")), (7, last.header("etag"))]);
        let made = world.ok(&format!("POST {uri}"), &[], &parts).await;
        let (line, name) = ("GET /bkt/k?attributes", "x-amz-object-attributes");
        let all = world.ok(line, &[(name, "ETag, Checksum"), (name, "ObjectSize,StorageClass")], b"").await;
        assert_eq!(all.all("ETag")[0], made.all("ETag")[0].replace("&quot;", ""));
        assert_eq!(format!("{}-2", all.all("ChecksumCRC32")[0]), made.all("ChecksumCRC32")[0]);
        assert_eq!([all.all("ObjectSize"), all.all("PartsCount")].concat(), ["5242883"]);
        for (marker, expected) in [("0", ["2", "true", "1", "5242880"]), ("1", ["2", "false", "2", "3"])] {
            let headers =
                [(name, "ObjectParts"), ("x-amz-max-parts", "1"), ("x-amz-part-number-marker", marker)];
            let page = world.ok(line, &headers, b"").await;
            assert_eq!(
                ["PartsCount", "IsTruncated", "PartNumber", "Size"].map(|tag| page.all(tag)).concat(),
                expected
            );
        }
        world.expect(line, &[(name, "Color")], b"", "InvalidArgument").await;
        world.expect(line, &[(name, "ETag"), ("host", "s3.test")], b"", "AccessDenied").await;
    });
}

#[test]
fn the_crcs_of_parts_combine_to_that_of_the_whole() {
    for algorithm in [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64Nvme] {
        let [whole, first, second, empty] = ["123456789", "1234", "56789", ""].map(|text| {
            let mut hasher = Hasher::new(Some(algorithm));
            hasher.update(text.as_bytes());
            hasher.finish().1
        });
        assert_eq!(Checksum::of_parts(algorithm, false, &[(&first, 4), (&second, 5), (&empty, 0)]), whole);
    }
}

/// The parts are records without files.
#[test]
fn ten_thousand_parts_of_the_largest_size_fit_the_store() {
    run(async {
        let world = World::new(11).await;
        let (node, uri) =
            (&world.nodes[0], world.begin("/bkt/k", &[("x-amz-checksum-algorithm", "SHA256")]).await);
        let (bucket, id) = (node.catalog.id("bkt").await.unwrap(), parse_id(&uri[uri.len() - 32..]).unwrap());
        let (md5, checksum) = Hasher::new(Some(Algorithm::Sha256)).finish();
        let steps = (1..=10_000).map(|number| {
            let blob = Blob { id: number.into(), size: 5 << 30, key: vec![0; 32] };
            let part =
                Part { number, modified_ms: 1 << 41, md5: md5.clone(), checksum: checksum.clone(), blob };
            RequestStep::put(KEY, &part_name(bucket, id, number), encode(&part))
        });
        node.store.request(&Vec::from_iter(steps)).await.unwrap();
        world.memory.sleep(3000).await;
        let etag = crate::signature::hex(&md5);
        let parts = Vec::from_iter((1..=10_000).map(|number| (number, &*etag)));
        world.ok(&format!("POST {uri}"), &[], &completion(&parts)).await;
        assert_eq!(world.ok("HEAD /bkt/k", &[], b"").await.header("content-length"), "53687091200000");
        world.ok("DELETE /bkt/k", &[], b"").await;
        world.expect_empty().await;
    });
}

#[test]
fn uploads_end_by_abort_with_their_bucket_and_by_the_time_of_the_cluster() {
    run(async {
        let (world, mut uris) = (World::new(12).await, Vec::new());
        world.ok("PUT /gone", &[], b"").await;
        for path in ["/bkt/aborted", "/bkt/expired", "/gone/k"] {
            let uri = world.begin(path, &[]).await;
            world.ok(&format!("PUT {uri}&partNumber=1"), &[], b"part").await;
            uris.push(uri);
        }
        let store = world.memory.store();
        let late = stream::once(async move { store.sleep(1000).map(|()| Ok(Bytes::from("late"))).await });
        let abort = async {
            world.memory.sleep(500).await;
            world.ok(&format!("DELETE {}", uris[0]), &[], b"").await
        };
        assert_eq!(
            join(world.stream(&format!("PUT {}&partNumber=2", uris[0]), late), abort).await.0.code(),
            "NoSuchUpload"
        );
        world.ok("DELETE /gone", &[], b"").await;
        world.memory.start_ms.update(|start| start + UPLOAD_LIFE_MS);
        world.memory.ahead_ms.set(UPLOAD_LIFE_MS);
        world.memory.sleep(PAUSE_MS * 3 / 2).await;
        assert_eq!(world.ok("GET /bkt?uploads", &[], b"").await.all("Key"), ["expired"]);
        world.memory.ahead_ms.set(0);
        world.expect_empty().await;
    });
}
