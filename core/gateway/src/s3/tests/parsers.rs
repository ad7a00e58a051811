use fastrand::Rng;
use pinion_testkit::fuzz::Rounds;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::super::chunked::Decoder;
use super::super::xml::{Element, Xml};
use super::forms::{CONDITIONS, FORM_TYPE, form};
use super::*;

const CHUNKED: &str = "4\r\n1234\r\n5\r\n56789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n";

/// Replaces a short piece of ASCII text.
fn mutate(rng: &mut Rng, text: &str) -> String {
    let words = " - 0 18446744073709551615 ffffffffffffffff / % %00 %C3%A9 é & &#0; = , ; : < > </ \" \r\n";
    let (word, start) = (rng.choice(Vec::from_iter(words.split(' '))).unwrap(), rng.usize(..=text.len()));
    [&text[..start], word, &text[(start + rng.usize(..3)).min(text.len())..]].concat()
}

#[test]
fn xml_keeps_text_and_refuses_entities_and_excess() {
    let mut rng = Rng::with_seed(40);
    for _ in 0..500 {
        let text = String::from_iter((0..20).map(|_| rng.char('\u{1}'..'\u{90}')));
        let parsed = Element::parse(Xml::root("a").text("b", &text).finish().as_bytes(), "a").unwrap();
        assert_eq!(parsed.required("b"), Ok(&*text));
    }
    assert!(Element::parse("\u{feff}<?xml version=\"1.0\"?>\r\n<a/>\n".as_bytes(), "a").is_ok());
    let (deep, wide) = ("<a>".repeat(9) + &"</a>".repeat(9), format!("<a>{}</a>", "<b/>".repeat(100_000)));
    for text in [
        "",
        "<a>",
        "<a><a/>",
        "<a/><a/>",
        "<a></b>",
        "<a>&e;</a>",
        "<!DOCTYPE a [<!ENTITY e 'x'>]><a/>",
        &deep,
        &wide,
    ] {
        assert!(Element::parse(text.as_bytes(), "a").is_err(), "{text:.50}");
    }
}

#[test]
fn chunks_decode_alike_however_they_arrive() {
    let decode = |text: &str, step| {
        let (mut decoder, mut data) = (Decoder::new(None), Vec::new());
        for mut input in text.as_bytes().chunks(step).map(Bytes::copy_from_slice) {
            while !input.is_empty() {
                data.extend(decoder.decode(&mut input)?);
            }
        }
        decoder.finish(Some("x-amz-checksum-crc32")).map(|trailer| (data, trailer))
    };
    assert_eq!(decode(CHUNKED, 1), Ok((b"123456789".into(), Some("y/Q5Jg==".into()))));
    assert!(decode(&("0".repeat(300) + CHUNKED), 7).is_err());
    let mut rng = Rng::with_seed(41);
    for _ in 0..3000 {
        let text = mutate(&mut rng, CHUNKED);
        assert_eq!(decode(&text, rng.usize(1..9)), decode(&text, 1000), "{text:?}");
    }
}

#[test]
fn fuzzed_requests_cause_no_server_error() {
    for rng in &mut Rounds::new("fuzzed_requests", 10) {
        send_mutated_requests(rng);
    }
}

fn send_mutated_requests(mut rng: Rng) {
    run(async {
        let world = World::new(rng.u64(..)).await;
        world.ok("PUT /bkt/k", &[], &content(9000)).await;
        let uri = world.begin("/bkt/up", &[]).await;
        let (time, scope) = ("20300317T174640Z", "reader/20300317/r/s3/aws4_request");
        // A method, a URI, a body and headers.
        let samples = [
            "GET|/bkt/k||range|bytes=1-5|if-modified-since|Sun, 06 Nov 1994 08:49:37 GMT",
            "GET|/bkt/k?partNumber=1&response-expires=0||if-none-match|W/\"a\", \"b\"",
            "GET|/bkt?list-type=2&prefix=k&delimiter=/&max-keys=1&continuation-token=aw|",
            "GET|/bkt?uploads&key-marker=u&upload-id-marker=&max-uploads=1|",
            "GET|/bkt?versions&key-marker=a&version-id-marker=null&max-keys=1|",
            "PUT|/bkt?versioning|<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>",
            "PUT|/bkt/v2?AWSAccessKeyId=writer&Expires=1900009999&Signature=AA%3D%3D&content-type=a&x-amz-meta-a=b||host|s3.test",
            &format!("PUT|/bkt?cors|{}", super::cors::RULES),
            "OPTIONS|/bkt/k||origin|https://a.app.test|access-control-request-method|PUT\
             |access-control-request-headers|x-amz-date, authorization",
            "PUT|/bkt/k?tagging|<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>",
            "PUT|/bkt/tagged||x-amz-tagging|a=b%20c&d",
            "GET|/bkt/k?attributes||x-amz-object-attributes|ETag,ObjectParts|x-amz-max-parts|1",
            &format!("PUT|/bkt?lifecycle|{}", super::lifecycle::RULES),
            "GET|/?prefix=b&max-buckets=1&continuation-token=c|",
            "POST|/bkt?delete|<Delete><Quiet>true</Quiet><Object><Key>a&amp;<![CDATA[b]]></Key></Object></Delete>",
            &format!("GET|{uri}&max-parts=1&part-number-marker=1|"),
            &format!("PUT|{uri}&partNumber=1||x-amz-copy-source|bkt/k|x-amz-copy-source-range|bytes=1-5"),
            &format!("POST|{uri}|{}", String::from_utf8(completion(&[(1, "a"), (2, "b")])).unwrap()),
            &format!(
                "PUT|/bkt/new|{CHUNKED}|x-amz-content-sha256|STREAMING-UNSIGNED-PAYLOAD-TRAILER\
                 |x-amz-trailer|x-amz-checksum-crc32|x-amz-decoded-content-length|9"
            ),
            &format!(
                "GET|/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={scope}&X-Amz-Date={time}\
                 &X-Amz-Expires=900&X-Amz-SignedHeaders=host&X-Amz-Signature=00||host|bkt.s3.test"
            ),
        ];
        for sample in samples.repeat(25) {
            let mut fields = Vec::from_iter(sample.split('|'));
            let at = (2 * rng.usize(..=fields.len() / 2)).max(1);
            let changed = mutate(&mut rng, fields[at]);
            fields[at] = &changed;
            if fields[1].parse::<hyper::Uri>().is_ok() && (at == 2 || !changed.contains('\n')) {
                let headers = Vec::from_iter(fields[3..].chunks(2).map(|pair| (pair[0], pair[1])));
                let answer = world.ask(&fields[..2].join(" "), &headers, fields[2].as_bytes()).await;
                assert!(answer.status < 500 || answer.status == 501, "{fields:?}: {:?}", answer.body);
            }
        }
    });
}

#[test]
fn fuzzed_forms_and_policies_cause_no_server_error() {
    for rng in &mut Rounds::new("fuzzed_forms", 1) {
        send_mutated_forms(rng);
    }
}

fn send_mutated_forms(mut rng: Rng) {
    run(async {
        let (world, mut stored) = (World::new(rng.u64(..)).await, 0);
        let conditions =
            format!(r#"{CONDITIONS}, ["content-length-range", 1, 9], {{"redirect": "http://a/"}}"#);
        let fields = [("key", "up/${filename}"), ("redirect", "http://a/")];
        for round in 0..900 {
            let mut vary =
                |turn, text: &str| if round % 3 == turn { mutate(&mut rng, text) } else { text.to_owned() };
            let body = String::from_utf8(form(&vary(0, &conditions), &fields, b"text")).unwrap();
            let (body, kind) = (vary(1, &body), vary(2, FORM_TYPE.1).replace("\r\n", ""));
            let answer = world
                .ask("POST /bkt", &[("host", "localhost"), ("content-type", &kind)], body.as_bytes())
                .await;
            assert!(answer.status < 500, "{kind} {body}: {:?}", answer.body);
            stored += u32::from(answer.status == 303);
        }
        assert!(stored > 10, "{stored}");
    });
}

#[test]
fn a_connection_outlives_a_refused_body_unless_the_client_withholds_it() {
    run(async {
        let (world, (mut client, server)) = (World::new(43).await, tokio::io::duplex(MIB));
        spawn_local(world.nodes[0].clone().serve(Box::new(server), false));
        let large = format!("content-length: 200000\r\n\r\n{}", "x".repeat(200_000));
        let withheld = "content-length: 200000\r\nexpect: 100-continue\r\n\r\n";
        for (line, rest) in [
            ("PUT /none/k", &*large),
            ("PUT /bkt/k", &large),
            ("HEAD /bkt/k", "\r\n"),
            ("PUT /none/k", withheld),
        ] {
            let request = format!("{line} HTTP/1.1\r\nhost: localhost\r\nauthorization: any\r\n{rest}");
            client.write_all(request.as_bytes()).await.unwrap();
        }
        let mut text = String::new();
        client.read_to_string(&mut text).await.unwrap();
        let responses = Vec::from_iter(text.split("HTTP/1.1 ").skip(1));
        assert_eq!(
            Vec::from_iter(responses.iter().map(|response| &response[..3])),
            ["404", "200", "200", "404"]
        );
        assert!(
            responses[2].contains("content-length: 200000") && responses[3].contains("connection: close")
        );
    });
}
