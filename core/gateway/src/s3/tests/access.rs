//! `tools/gateways/s3_check.py` checks the same signatures against botocore and MinIO.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::{digest, hmac};

use super::*;
use crate::signature::hex;

/// The start of the store's clock.
pub const TIME: &str = "20300317T174640Z";
pub const SCOPE: &str = "20300317/any/s3/aws4_request";
pub const HOST: (&str, &str) = ("host", "s3.test");

fn sha256(text: &str) -> String {
    hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

pub fn sign_v2(text: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, SECRET.as_bytes());
    BASE64_STANDARD.encode(hmac::sign(&key, text.as_bytes()))
}

pub fn sign_v4(text: &str) -> String {
    let mac = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let key = SCOPE.split('/').fold(format!("AWS4{SECRET}").into(), mac);
    hex(&mac(key, text))
}

fn sign(suffix: &str, hashes: &str) -> String {
    sign_v4(&format!("AWS4-HMAC-SHA256{suffix}\n{TIME}\n{SCOPE}\n{hashes}"))
}

/// Adds a signature for one hour to a line without a query. The headers are sorted.
pub fn presign(user: &str, line: &str, headers: Pairs<'_>) -> String {
    let names = Vec::from_iter(headers.iter().map(|(name, _)| *name)).join(";");
    let lines = headers.iter().fold(String::new(), |lines, (name, value)| lines + name + ":" + value + "\n");
    let query = format!(
        "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={user}/{SCOPE}&X-Amz-Date={TIME}&X-Amz-Expires=3600\
         &X-Amz-SignedHeaders={names}"
    );
    let query = query.replace('/', "%2F").replace(';', "%3B");
    let hash =
        headers.iter().find(|(name, _)| *name == payload::BODY_HASH).map_or(payload::UNSIGNED, |pair| pair.1);
    let canonical = [&line.replace(' ', "\n"), &query, &lines, &names, hash].join("\n");
    format!("{line}?{query}&X-Amz-Signature={}", sign("", &sha256(&canonical)))
}

#[test]
fn a_request_needs_its_signature_and_its_rights() {
    run(async {
        let world = World::new(30).await;
        world.ok("PUT /secret", &[], b"").await;
        world.ok("PUT /secret/k", &[], b"").await;
        let copy = |source| [HOST, ("x-amz-copy-source", source)];
        let cases: &[(&str, &str, Pairs<'_>, &str)] = &[
            ("writer", "PUT /bkt/k", &[HOST], "200"),
            ("reader", "GET /k", &[("host", "bkt.s3.test:9000")], "200"),
            ("writer", "PUT /bkt/copy", &copy("bkt/k"), "200"),
            ("writer", "PUT /bkt/copy", &copy("secret/k"), "AccessDenied"),
            ("writer", "DELETE /bkt", &[HOST], "AccessDenied"),
            ("reader", "PUT /bkt/k", &[HOST], "AccessDenied"),
            ("reader", "GET /secret/missing", &[HOST], "AccessDenied"),
            ("reader", "GET /missing", &[HOST], "AccessDenied"),
            ("other", "GET /bkt/k", &[HOST], "InvalidAccessKeyId"),
            ("other", "GET /k", &[("host", "bkt.localhost")], "200"),
            ("other", "GET /k", &[("host", "bkt.localhost"), ("origin", "null")], "InvalidAccessKeyId"),
        ];
        for (user, line, headers, code) in cases {
            world.expect(&presign(user, line, headers), headers, b"", code).await;
        }
        assert_eq!(world.ok(&presign("reader", "GET /", &[HOST]), &[HOST], b"").await.all("Name"), ["bkt"]);
        assert_eq!(world.ok("GET /?max-buckets=1", &[], b"").await.all("ContinuationToken"), ["secret"]);
        assert_eq!(world.ok("GET /?continuation-token=secret", &[], b"").await.all("Name"), ["secret"]);

        let line = &presign("writer", "PUT /bkt/k", &[HOST]);
        for changed in
            [line.replace("/k?", "/l?"), line.replace("PUT", "GET"), format!("{line}&x-amz-meta-a=b")]
        {
            world.expect(&changed, &[HOST], b"", "SignatureDoesNotMatch").await;
        }
        world.expect(line, &copy("bkt/copy"), b"", "AccessDenied").await;
        world
            .expect(&line.replace("=3600", "=604801"), &[HOST], b"", "AuthorizationQueryParametersError")
            .await;
        for code in ["200", "AccessDenied"] {
            world.memory.start_ms.update(|start| start + 1_800_000);
            world.expect(line, &[HOST], b"", code).await;
        }
        let header = format!("AWS4-HMAC-SHA256 Credential=reader/{SCOPE}, SignedHeaders=host, Signature=00");
        world
            .expect(
                "GET /",
                &[HOST, ("x-amz-date", TIME), ("authorization", &header)],
                b"",
                "RequestTimeTooSkewed",
            )
            .await;
    });
}

#[test]
fn a_url_of_signature_version_2_allows_only_what_was_signed() {
    run(async {
        let world = World::new(33).await;
        let url = |line: &str, user: &str, text: &str| {
            format!("{line}AWSAccessKeyId={user}&Expires=1900000100&Signature={}", escaped(&sign_v2(text)))
        };
        let signed = "PUT\n\ntext/css\n1900000100\nx-amz-meta-a:b c\n/bkt/a%20%2A";
        let put = &url("PUT /bkt/a%20*?content-type=text%2Fcss&x-amz-meta-a=b%20c&", "writer", signed);
        world.ok(put, &[HOST], b"text").await;
        world.ok(put, &[HOST, ("content-type", "text/css")], b"text").await;
        let signed = "GET\n\n\n1900000100\n/bkt/a%20%2A?response-expires=0";
        let get = &url("GET /a%20%2A?response-expires=0&", "reader", signed);
        let hosted = &[("host", "bkt.s3.test")];
        let got = world.ok(get, hosted, b"").await;
        assert_eq!(
            ["content-type", "x-amz-meta-a", "expires"].map(|name| got.header(name)),
            ["text/css", "b c", "0"]
        );
        world.ok(&url("GET /bkt?prefix=a&", "reader", "GET\n\n\n1900000100\n/bkt/"), &[HOST], b"").await;

        let query = "?response-content-disposition=inline; filename=a&b&response-content-type=text/plain";
        let line = "GET /a%20%2A?response-content-disposition=inline;+filename=a%26b&response-content-type=text/plain&";
        let typed = &url(line, "reader", &format!("GET\n\n\n1900000100\n/bkt/a%20%2A{query}"));
        assert_eq!(world.ok(typed, hosted, b"").await.header("content-type"), "text/plain");

        let wrong = "SignatureDoesNotMatch";
        let cases: &[(&str, Pairs<'_>, &str)] = &[
            // An escaped separator must not hide a signed parameter in a name or in a value.
            (&get.replace("expires=0", "expires%3D0"), hosted, wrong),
            (&typed.replace("&response-content-type=", "%26response-content-type%3D"), hosted, wrong),
            (&put.replace("a%20*", "b"), &[HOST], wrong),
            (&put.replace("PUT", "DELETE"), &[HOST], wrong),
            (&put.replace("=1900000100", "=1900000101"), &[HOST], wrong),
            (&format!("{put}&acl"), &[HOST], wrong),
            (&format!("{put}&x-amz-meta-z=1"), &[HOST], wrong),
            (put, &[HOST, ("content-type", "text/html")], wrong),
            (put, &[HOST, ("x-amz-copy-source", "bkt/k")], wrong),
            (&get.replace("expires=0", "expires=1"), hosted, wrong),
            (&put.replace("writer", "reader"), &[HOST], "AccessDenied"),
            (&put.replace("writer", "other"), &[HOST], "InvalidAccessKeyId"),
            (&put.replace("&Expires", "&E"), &[HOST], "AccessDenied"),
        ];
        for (line, headers, code) in cases {
            world.expect(line, headers, b"", code).await;
        }
        // On loopback, the user has every right.
        let delete = url("DELETE /bkt?", "any", "DELETE\n\n\n1900000100\n/bkt/");
        world.expect(&delete, &[("host", "localhost")], b"", "AccessDenied").await;
        world.memory.start_ms.update(|start| start + 100_000);
        world.expect(get, hosted, b"", "AccessDenied").await;
    });
}

#[test]
fn each_chunk_and_the_trailer_are_verified() {
    run(async {
        let world = World::new(31).await;
        let mode = (payload::BODY_HASH, "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER");
        let headers = &[HOST, mode, ("x-amz-trailer", "x-amz-checksum-crc32")];
        let line = &presign("writer", "PUT /bkt/k", headers);
        let mut previous = line[line.len() - 64..].to_owned();
        let chunks = ["1234", "56789", ""].map(|data| {
            previous = sign("-PAYLOAD", &format!("{previous}\n{}\n{}", sha256(""), sha256(data)));
            format!("{:x};chunk-signature={previous}\r\n{data}", data.len())
        });
        let trailer = "x-amz-checksum-crc32:y/Q5Jg==";
        let signature = sign("-TRAILER", &format!("{previous}\n{}", sha256(&format!("{trailer}\n"))));
        let body =
            format!("{}{trailer}\r\nx-amz-trailer-signature:{signature}", chunks.join("\r\n")).into_bytes();
        for at in 0..body.len() {
            let mut changed = body.clone();
            changed[at] ^= 1;
            assert!(matches!(world.ask(line, headers, &changed).await.status, 400 | 403), "byte {at}");
            assert!(matches!(world.ask(line, headers, &body[..at]).await.status, 400 | 403), "{at} bytes");
        }
        world.ok(line, headers, &body).await;
        assert_eq!(world.ok("GET /bkt/k", &[], b"").await.body, "123456789");
    });
}

#[test]
fn an_acl_applies_at_once_on_all_nodes_and_only_to_reads() {
    run(async {
        let (world, is_done) = (World::new(32).await, Cell::new(false));
        world.ok("PUT /bkt/k", &[], b"").await;
        world.memory.latency_ms.set(20);
        // These keep older reads of the bucket in flight.
        let load = async |_| {
            while !is_done.get() {
                world.ok("HEAD /bkt", &[], b"").await;
                world.memory.sleep(1).await;
            }
        };
        let check = async {
            for (acl, code) in [("public-read", "200"), ("private", "AccessDenied")].repeat(20) {
                world.ok("PUT /bkt?acl", &[("x-amz-acl", acl)], b"").await;
                let reads = ["GET /bkt", "GET /bkt/k"].repeat(3);
                join_all(reads.iter().map(|line| world.expect(line, &[HOST], b"", code))).await;
                for line in [
                    "PUT /bkt/k",
                    "DELETE /bkt/k",
                    "POST /bkt?delete",
                    "GET /bkt?uploads",
                    "PUT /bkt?acl",
                    "GET /",
                ] {
                    world.expect(line, &[("host", "localhost")], b"", "AccessDenied").await;
                }
            }
            is_done.set(true);
        };
        join(check, join_all((0..6).map(load))).await;
    });
}

#[test]
fn a_private_object_is_refused_in_a_public_bucket() {
    run(async {
        let world = World::new(1).await;
        for (acl, code) in [("private", "200"), ("public-read", "NotImplemented")] {
            world.ok("PUT /bkt?acl", &[("x-amz-acl", acl)], b"").await;
            world.expect("PUT /bkt/k", &[("x-amz-acl", "private")], b"", code).await;
        }
    });
}

#[test]
fn parameters_that_become_headers_may_have_any_letters() {
    run(async {
        let world = World::new(61).await;
        world.ok("PUT /bkt/k", &[], b"").await;
        let got = world.ok("GET /bkt/k?response-content-disposition=inline;filename=%C3%A9", &[], b"").await;
        assert_eq!(got.headers["content-disposition"], "inline;filename=é");
    });
}
