//! Requests from web pages.

use super::access::{HOST, presign};
use super::forms::{CONDITIONS, FORM_TYPE, form};
use super::*;

const APP: &str = "https://app.test";
const ALLOWED: &str = "access-control-allow-origin";
pub const RULES: &str = "<CORSConfiguration><CORSRule><ID>&lt;app&gt;</ID>\
    <AllowedOrigin>https://app.test</AllowedOrigin><AllowedOrigin>https://*.app.test</AllowedOrigin>\
    <AllowedMethod>PUT</AllowedMethod><AllowedHeader>X-Amz-*</AllowedHeader><AllowedHeader>authorization</AllowedHeader>\
    <ExposeHeader>ETag</ExposeHeader><MaxAgeSeconds>60</MaxAgeSeconds></CORSRule>\
    <CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod><AllowedHeader>*</AllowedHeader></CORSRule>\
    </CORSConfiguration>";

/// Asks whether a page may send `line` with some headers.
async fn preflight(world: &World, host: &str, origin: &str, line: &str, names: &str) -> Answer {
    let (method, uri) = line.split_once(' ').unwrap();
    let headers = [
        ("host", host),
        ("origin", origin),
        ("access-control-request-method", method),
        ("access-control-request-headers", names),
    ];
    world.ask(&format!("OPTIONS {uri}"), &headers, b"").await
}

#[test]
fn the_first_matching_rule_answers_preflights_and_marks_responses() {
    run(async {
        let world = World::new(70).await;
        world.expect("GET /bkt?cors", &[], b"", "NoSuchCORSConfiguration").await;
        world.ok("PUT /bkt?cors", &[], RULES.as_bytes()).await;
        assert_eq!(world.ok("GET /bkt?cors", &[], b"").await.all("ID"), ["&lt;app&gt;"]);
        let answer = preflight(&world, HOST.1, APP, "PUT /bkt/k", "X-Amz-Date, authorization").await;
        let names = ["allow-origin", "allow-credentials", "allow-methods", "allow-headers", "max-age"];
        assert_eq!(
            names.map(|name| answer.header(&format!("access-control-{name}"))),
            [APP, "true", "PUT", "x-amz-date, authorization", "60"]
        );
        for (origin, line, names, allowed) in [
            ("https://eu.app.test", "PUT /bkt/k", "", "https://eu.app.test"),
            ("https://other.test", "GET /bkt/k", "range", "*"),
            ("https://app.test.other.test", "PUT /bkt/k", "", ""),
            ("http://app.test", "PUT /bkt/k", "", ""),
            (APP, "PUT /bkt/k", "content-type", ""),
            (APP, "DELETE /bkt/k", "", ""),
            (APP, &presign("writer", "DELETE /bkt/k", &[HOST]), "", ""),
        ] {
            let answer = preflight(&world, HOST.1, origin, line, names).await;
            let status = if allowed.is_empty() { 403 } else { 200 };
            assert_eq!((answer.status, answer.header(ALLOWED)), (status, allowed), "{origin} {line} {names}");
        }
        let put = world.ok(&presign("writer", "PUT /bkt/k", &[HOST]), &[HOST, ("origin", APP)], b"").await;
        assert_eq!(
            [ALLOWED, "access-control-expose-headers", "vary"].map(|name| put.header(name)),
            [APP, "ETag", "Origin"]
        );
        // A rule grants no right, but lets the page see why it has none.
        let denied = world.ask("GET /bkt/k", &[HOST, ("origin", APP)], b"").await;
        assert_eq!((denied.status, denied.header(ALLOWED)), (403, "*"));

        for (from, to, code) in [
            (">PUT<", ">PATCH<", "InvalidRequest"),
            ("//*.", "//*.*.", "InvalidRequest"),
            (">ETag<", ">a&#13;&#10;b: c<", "InvalidRequest"),
            ("<AllowedMethod>GET</AllowedMethod>", "", "MalformedXML"),
            ("&lt;app&gt;", &"x".repeat(64 << 10), "InvalidRequest"),
            ("&lt;app&gt;", "<script/>", "MalformedXML"),
        ] {
            world.expect("PUT /bkt?cors", &[], RULES.replace(from, to).as_bytes(), code).await;
        }
        world.expect("DELETE /bkt?cors", &[], b"", "204").await;
        assert_eq!(preflight(&world, HOST.1, APP, "PUT /bkt/k", "").await.status, 403);
    });
}

/// A rule that allows an origin to read and to post.
fn rule_for(origin: &str) -> Vec<u8> {
    let methods =
        ["GET", "PUT", "POST"].map(|method| format!("<AllowedMethod>{method}</AllowedMethod>")).concat();
    format!("<CORSConfiguration><CORSRule><AllowedOrigin>{origin}</AllowedOrigin>{methods}</CORSRule></CORSConfiguration>")
        .into()
}

/// A form with an access key that no server knows.
fn forged_form() -> Vec<u8> {
    String::from_utf8(form(CONDITIONS, &[("key", "up/k")], b"")).unwrap().replace("writer", "made-up").into()
}

#[test]
fn without_a_rule_a_page_reads_no_response_and_changes_nothing() {
    run(async {
        let (world, page) = (World::new(71).await, &[HOST, ("origin", APP), FORM_TYPE]);
        world.ok("PUT /bkt?acl", &[("x-amz-acl", "public-read")], b"").await;
        world.ok("PUT /bkt/k", &[], b"old").await;
        let [get, put] = ["GET /bkt/k", "PUT /bkt/k"].map(|line| presign("writer", line, &[HOST]));
        let upload = form(CONDITIONS, &[("key", "up/k")], b"");
        for (line, names, status) in
            [(&*put, "content-type", 403), ("POST /bkt", "x-requested-with", 403), ("POST /bkt", "*", 400)]
        {
            assert_eq!(preflight(&world, HOST.1, APP, line, names).await.status, status, "{line} {names}");
        }
        world.expect(&put, page, b"new", "AccessForbidden").await;
        world.expect("POST /bkt", page, &upload, "AccessForbidden").await;
        assert_eq!(world.ok("GET /bkt", &[], b"").await.all("Size"), ["3"]);
        for line in [&*get, "GET /bkt/k"] {
            assert_eq!(world.ok(line, page, b"").await.header(ALLOWED), "");
            // An image or a link.
            world.ok(line, &[HOST, ("sec-fetch-site", "cross-site"), ("referer", APP)], b"").await;
        }
        world.ok("POST /bkt", &[HOST, ("origin", "https://s3.test"), FORM_TYPE], &upload).await;
        world.ok("PUT /bkt?cors", &[], &rule_for("*")).await;
        assert_eq!(world.ok("POST /bkt", page, &upload).await.header(ALLOWED), "*");
    });
}

#[test]
fn a_server_without_keys_needs_a_rule_for_a_page_from_localhost() {
    run(async {
        let (world, host, local) =
            (World::new(73).await, ("host", "localhost:9000"), "http://localhost:3000");
        world.ok("PUT /bkt/k", &[], b"secret").await;
        let [get, delete] = ["GET /bkt/k", "DELETE /bkt/k"].map(|line| presign("made-up", line, &[host]));
        let (origin, same_site) = (("origin", local), ("sec-fetch-site", "same-site"));
        let referer = ("referer", "http://localhost:3000/app/index.html");
        assert_eq!(preflight(&world, host.1, local, &delete, "").await.status, 403);
        world.expect(&delete, &[host, origin], b"", "AccessForbidden").await;
        world.expect("POST /bkt", &[host, origin, FORM_TYPE], &forged_form(), "AccessForbidden").await;
        let pages: [Pairs<'_>; 3] = [&[host, origin], &[host, same_site, referer], &[host, referer]];
        for page in pages {
            world.expect(&get, page, b"", "InvalidAccessKeyId").await;
        }
        let with_password = [host, same_site, ("authorization", "Basic dTpw")];
        assert_eq!(world.ask("GET /bkt/k", &with_password, b"").await.status / 100, 4);
        world.ok(&get, &[host, ("sec-fetch-site", "none")], b"").await;

        world.ok("PUT /bkt?cors", &[], &rule_for(local)).await;
        for page in pages {
            world.ok(&get, page, b"").await;
        }
        world.expect(&get, &[host, same_site], b"", "InvalidAccessKeyId").await;
        world.expect(&get, &[host, ("origin", "http://localhost:3001")], b"", "InvalidAccessKeyId").await;
        world.expect(&delete, &[host, origin], b"", "AccessForbidden").await;
    });
}

#[test]
fn a_server_without_keys_trusts_a_wildcard_only_for_local_pages() {
    run(async {
        let (world, host) = (World::new(72).await, ("host", "localhost"));
        world.ok("PUT /bkt?cors", &[], RULES.as_bytes()).await;
        let url = &presign("made-up", "PUT /bkt/k", &[host]);
        for (origin, is_trusted) in [(APP, true), ("https://eu.app.test", false)] {
            let asked = preflight(&world, host.1, origin, "PUT /bkt/k", "authorization").await;
            assert_eq!(asked.status == 200, is_trusted, "{origin}");
            assert_eq!(
                world.ask(url, &[host, ("origin", origin)], b"").await.status == 200,
                is_trusted,
                "{origin}"
            );
        }
        world.ok("PUT /bkt?cors", &[], &rule_for("*")).await;
        for (origin, code) in [
            ("http://localhost:3000", "204"),
            ("http://[::1]:3000", "204"),
            ("http://localhost.other.test", "InvalidAccessKeyId"),
            ("null", "InvalidAccessKeyId"),
        ] {
            world.expect("POST /bkt", &[host, ("origin", origin), FORM_TYPE], &forged_form(), code).await;
        }
    });
}

#[test]
fn the_rule_of_one_bucket_does_not_let_a_page_copy_from_another() {
    run(async {
        let world = World::new(74).await;
        world.ok("PUT /bkt?cors", &[], &rule_for(APP)).await;
        for line in ["PUT /secret", "PUT /secret/k", "PUT /bkt/k"] {
            world.ok(line, &[], b"").await;
        }
        for (source, code) in [("bkt/k", "200"), ("secret/k", "AccessDenied")] {
            world.expect("PUT /bkt/copy", &[("origin", APP), ("x-amz-copy-source", source)], b"", code).await;
        }
    });
}

#[test]
fn a_server_without_keys_serves_public_buckets_only_under_its_own_names() {
    run(async {
        let world = World::new(75).await;
        world.ok("PUT /bkt?acl", &[("x-amz-acl", "public-read")], b"").await;
        for (host, code) in [
            ("localhost:1", "200"),
            ("127.0.0.1", "200"),
            (HOST.1, "200"),
            ("rebound.test:1", "AccessDenied"),
        ] {
            world.expect("GET /bkt", &[("host", host)], b"", code).await;
        }
    });
}
