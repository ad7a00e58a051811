//! Parameters, rights and the two encodings.

use super::*;
use crate::access::Right;
use crate::sqs::call::OPERATIONS;
use crate::sqs::codec::{decode, encode};
use crate::sqs::layout::{Entry, Placed, Receipt, Unit};

async fn query(node: &Node, uri: &str, form: &str) -> String {
    let response = node.sqs.handle(request(None, uri, form.to_owned())).await;
    String::from_utf8(response.http.body().to_vec()).expect("it is UTF-8")
}

#[test]
fn user_text_stays_text_in_xml() {
    run(async {
        let node = Cluster::new(1).node();
        let created =
            query(&node, "/", "Action=CreateQueue&QueueName=q&Tag.1.Key=%3Ca%3E&Tag.1.Value=%26+b").await;
        assert!(created.contains("<QueueUrl>http://db:9324/000000000000/q</QueueUrl>"), "{created}");
        let tags = query(&node, "/0/q?Action=ListQueueTags", "").await;
        assert!(tags.contains("<Tag><Key>&lt;a&gt;</Key><Value>&amp; b</Value></Tag>"), "{tags}");
        let attribute = "MessageAttribute.1.Name=Tags&MessageAttribute.1.Value.DataType=Binary&MessageAttribute.1.Value.BinaryValue=AP8%3D";
        query(
            &node,
            "/0/q",
            &format!("Action=SendMessage&MessageBody=%3C/Body%3E%0D%0A]]%3E%C3%A9&{attribute}"),
        )
        .await;
        let received = query(&node, "/0/q", "Action=ReceiveMessage&MessageAttributeName.1=All").await;
        assert!(received.contains("<Body>&lt;/Body&gt;&#xD;\n]]&gt;é</Body>"), "{received}");
        assert!(received.contains("<Name>Tags</Name><Value><BinaryValue>AP8=</BinaryValue>"), "{received}");
        let refused = query(&node, "/", "Action=%3Cx%3E%00").await;
        assert!(refused.contains("action: &lt;x&gt;\u{fffd}</Message>"), "{refused}");
        let secure = Request { is_secure: true, ..request(Some("ListQueues"), "/", "") };
        assert_eq!(
            node.sqs.handle(secure).await.http.body(),
            r#"{"QueueUrls":["https://db:9324/000000000000/q"]}"#
        );
    });
}

#[test]
fn bad_requests_get_the_protocols_errors() {
    run(async {
        let node = Cluster::new(1).node();
        node.create("q", json!({"RedriveAllowPolicy": r#"{"redrivePermission":"denyAll"}"#})).await;
        let number = |value: &str| {
            format!(
                "SendMessage&MessageBody=a&MessageAttribute.1.Name=n&MessageAttribute.1.Value.DataType=Number&MessageAttribute.1.Value.StringValue={value}"
            )
        };
        let set = |name: &str, value: &str| {
            format!("SetQueueAttributes&Attribute.Name={name}&Attribute.Value={value}")
        };
        for (form, code) in [
            ("SendMessage&MessageBody=a&Color=red".to_owned(), "InvalidParameterValue"),
            ("SendMessage&MessageBody=%01".to_owned(), "InvalidMessageContents"),
            ("SendMessage&MessageBody=%FF".to_owned(), "MalformedQueryString"),
            ("SendMessage&MessageBody=a&MessageBody=b".to_owned(), "MalformedQueryString"),
            ("SendMessage&MessageBody=a&MessageDeduplicationId=1".to_owned(), "InvalidParameterValue"),
            ("SendMessage".to_owned(), "MissingParameter"),
            (format!("SendMessage&{}=1", "a.".repeat(100_000)), "MalformedQueryString"),
            (
                format!("UntagQueue{}", String::from_iter((0..1000).map(|n| format!("&TagKey.{n}=a")))),
                "MalformedQueryString",
            ),
            (number("NaN"), "InvalidParameterValue"),
            (number("1e127"), "InvalidParameterValue"),
            ("ReceiveMessage&WaitTimeSeconds=21".to_owned(), "InvalidParameterValue"),
            ("ReceiveMessage&AttributeName.1=Color".to_owned(), "InvalidAttributeName"),
            ("DeleteMessage&ReceiptHandle=AQ".to_owned(), "ReceiptHandleIsInvalid"),
            ("DeleteMessageBatch".to_owned(), "EmptyBatchRequest"),
            ("AddPermission".to_owned(), "UnsupportedOperation"),
            (set("KmsMasterKeyId", "key"), "UnsupportedOperation"),
            (set("DelaySeconds", "901"), "InvalidAttributeValue"),
            (set("ContentBasedDeduplication", "true"), "InvalidAttributeName"),
            (set("RedrivePolicy", &redrive("missing", 1)), "InvalidParameterValue"),
            (
                format!(
                    "CreateQueue&QueueName=r&Attribute.Name=RedrivePolicy&Attribute.Value={}",
                    redrive("q", 1)
                ),
                "InvalidParameterValue",
            ),
            (
                "CreateQueue&QueueName=q&Attribute.1.Name=DelaySeconds&Attribute.1.Value=1".to_owned(),
                "QueueAlreadyExists",
            ),
        ] {
            let answer = query(&node, "/0/q", &format!("Action={form}")).await;
            assert!(answer.contains(&format!("{code}</Code>")), "{form:.100}: {answer}");
        }
        assert!(query(&node, "/0/q", &format!("Action={}", number("-1.5E3"))).await.contains("<MessageId>"));
        let nested =
            request(Some("SendMessage"), "/", format!("{{\"MessageAttributes\":{}", "[".repeat(100_000)));
        assert_eq!(node.sqs.handle(nested).await.http.status(), 400);
    });
}

#[test]
fn each_operation_needs_its_right() {
    use Right::{Manage, Read, Write};
    run(async {
        let node = Cluster::new(1).node();
        node.create("q", json!({})).await;
        node.create("other", json!({})).await;
        let handle = Receipt::default().handle();
        let change = json!({"Id": "1", "ReceiptHandle": handle, "VisibilityTimeout": 1});
        for (operation, rights, mut input) in [
            ("CreateQueue", &[Manage][..], json!({"QueueName": "q"})),
            ("GetQueueAttributes", &[Read], json!({})),
            ("ListQueueTags", &[Read], json!({})),
            ("ListDeadLetterSourceQueues", &[Read], json!({})),
            ("SendMessage", &[Write], json!({"MessageBody": "a"})),
            ("SendMessageBatch", &[Write], json!({"Entries": [{"Id": "1", "MessageBody": "a"}]})),
            ("ReceiveMessage", &[Read, Write], json!({})),
            ("DeleteMessage", &[Write], json!({"ReceiptHandle": handle})),
            ("DeleteMessageBatch", &[Write], json!({"Entries": [{"Id": "1", "ReceiptHandle": handle}]})),
            ("ChangeMessageVisibility", &[Write], json!({"ReceiptHandle": handle, "VisibilityTimeout": 1})),
            ("ChangeMessageVisibilityBatch", &[Write], json!({"Entries": [change]})),
            ("SetQueueAttributes", &[Manage], json!({"Attributes": {}})),
            ("TagQueue", &[Manage], json!({"Tags": {"a": "b"}})),
            ("UntagQueue", &[Manage], json!({"TagKeys": ["a"]})),
            ("PurgeQueue", &[Manage], json!({})),
            ("DeleteQueue", &[Manage], json!({})),
        ] {
            if operation != "CreateQueue" {
                input["QueueUrl"] = "q".into();
            }
            for lacking in [Read, Write, Manage] {
                let caller =
                    Caller::new("app".to_owned(), move |right, on| right != lacking || on != "sqs:q");
                let is_denied =
                    node.call_as(caller, operation, input.clone()).await == Err("AccessDenied".to_owned());
                assert_eq!(is_denied, rights.contains(&lacking), "{operation} without {lacking:?}");
            }
        }
        node.create("q", json!({})).await;
        let caller = Caller::new("app".to_owned(), |_, on| on == "sqs:q");
        let listed = node.call_as(caller.clone(), "ListQueues", json!({})).await;
        assert_eq!(listed, Ok(json!({"QueueUrls": ["http://db:9324/000000000000/q"]})));
        for (operation, input) in [
            ("GetQueueUrl", json!({"QueueName": "other"})),
            (
                "SetQueueAttributes",
                json!({"QueueUrl": "q", "Attributes": {"RedrivePolicy": redrive("other", 1)}}),
            ),
        ] {
            assert_eq!(node.call_as(caller.clone(), operation, input).await, Err("AccessDenied".to_owned()));
        }
    });
}

#[test]
fn lists_are_paged_in_order() {
    run(async {
        let node = Cluster::new(1).node();
        let names = Vec::from_iter((0..300).map(|number| format!("q{number:03}")));
        for name in &names {
            node.create(name, json!({})).await;
        }
        for (prefix, count, expected) in [("", 280, &names[..]), ("q1", 50, &names[100..200]), ("a", 1, &[])]
        {
            let (mut input, mut listed) =
                (json!({"QueueNamePrefix": prefix, "MaxResults": count}), Vec::new());
            while listed.is_empty() == input["NextToken"].is_null() {
                let page = node
                    .call_as(Caller::unrestricted(), "ListQueues", input.clone())
                    .await
                    .expect("it lists");
                let Some(urls) = page["QueueUrls"].as_array() else { break };
                listed.extend(urls.iter().filter_map(|url| text(url).rsplit('/').next().map(str::to_owned)));
                input["NextToken"] = page["NextToken"].clone();
            }
            assert_eq!(listed, expected);
        }
    });
}

fn mutate(rng: &mut fastrand::Rng, bytes: &mut Vec<u8>) {
    for _ in 0..rng.usize(1..4) {
        let (at, from) = (rng.usize(..bytes.len()), rng.usize(..bytes.len()));
        match rng.u8(..4) {
            0 => bytes[at] = rng.u8(..),
            1 => bytes[at] = rng.choice(*b".&=%1<\"{[").unwrap_or(0),
            2 => drop(bytes.drain(at..bytes.len().min(at + 3))),
            _ => drop(bytes.splice(at..at, bytes[from..bytes.len().min(from + 20)].to_vec())),
        }
    }
}

#[test]
fn mutated_requests_are_answered_without_a_server_error() {
    const ENTRY: &str = "&SendMessageBatchRequestEntry.1";
    let forms = [
        format!(
            "Action=SendMessageBatch{ENTRY}.Id=a{ENTRY}.MessageBody=%3Cx%3E{ENTRY}.DelaySeconds=1{ENTRY}.MessageAttribute.1.Name=n\
             {ENTRY}.MessageAttribute.1.Value.DataType=Number{ENTRY}.MessageAttribute.1.Value.StringValue=1.5e3"
        ),
        format!("Action=SetQueueAttributes&Attribute.1.Name=RedrivePolicy&Attribute.1.Value={}", redrive("dead", 5)),
        format!("Action=ChangeMessageVisibility&VisibilityTimeout=10&ReceiptHandle={}", Receipt::default().handle()),
        "Action=ReceiveMessage&AttributeName.1=All&MessageAttributeName.1=n.*&MaxNumberOfMessages=10".to_owned(),
        json!({"QueueUrl": "q", "MessageBody": "é", "MessageAttributes": {"b": {"DataType": "Binary", "BinaryValue": "AP8="}}}).to_string(),
    ];
    run(async {
        let (node, mut rng, mut accepted) = (Cluster::new(1).node(), fastrand::Rng::with_seed(1), 0);
        node.create("q", json!({})).await;
        node.create("dead", json!({})).await;
        for form in forms.iter().cycle().take(5000) {
            let mut body = form.clone().into_bytes();
            mutate(&mut rng, &mut body);
            let operation =
                if rng.bool() { "SendMessage" } else { OPERATIONS[rng.usize(..OPERATIONS.len())] };
            let target = form.starts_with('{').then_some(operation);
            let response = node.sqs.handle(request(target, "/0/q", body.clone())).await.http;
            assert!(!response.status().is_server_error(), "{}", body.escape_ascii());
            assert!(target.is_some() || !response.body().iter().any(|byte| *byte < b'\t'));
            accepted += usize::from(response.status().is_success());
        }
        assert!(accepted > 50, "{accepted}");
    });
}

#[test]
fn stored_values_round_trip_and_damaged_ones_do_not_panic() {
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..3000 {
        let entry = Entry { id: rng.u128(..), sequence: rng.u64(..) >> rng.u32(..64), ..Entry::default() };
        let placed =
            Placed { place: vec![rng.u8(..); 3], unit: Unit { id: 1, held: vec![entry; 2], next: u64::MAX } };
        let mut bytes = encode(&placed);
        assert_eq!(decode(&bytes), Ok(placed));
        assert!(decode::<Placed>(&bytes[..rng.usize(..bytes.len())]).is_err());
        mutate(&mut rng, &mut bytes);
        let _ = decode::<Placed>(&bytes);
    }
}

#[test]
fn a_long_poll_takes_nothing_after_its_user_has_changed() {
    run(async {
        let (node, is_current) = (Cluster::new(1).node(), std::rc::Rc::new(std::cell::Cell::new(true)));
        node.create("q", json!({})).await;
        let seen = is_current.clone();
        let caller = Caller::unrestricted().valid_while(move || seen.get());
        let poll = node.call_as(caller, "ReceiveMessage", json!({"QueueUrl": "q", "WaitTimeSeconds": 20}));
        let revoke = async {
            sleep_ms(1000).await;
            is_current.set(false);
            node.send_all("q", &["a"]).await;
        };
        assert_eq!(futures_util::future::join(poll, revoke).await.0, Ok(json!({})));
        assert_eq!(bodies(&node.receive("q", 1, 0).await), ["a"]);
    });
}

#[test]
fn a_long_poll_ends_early_if_its_connection_is_evicted() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    run(async {
        let (cluster, (mut near, far)) = (Cluster::new(1), tokio::io::duplex(1 << 10));
        query(&cluster.node(), "/", "Action=CreateQueue&QueueName=q").await;
        let server =
            crate::sqs::server(cluster.memory.store(), Box::new(crate::access::Open), Box::new(|_, _, _| {}));
        spawn_local(server.serve_until(
            Box::new(far),
            false,
            Box::pin(tokio::time::sleep(Duration::from_secs(3))),
        ));
        let poll = "POST /0/q?Action=ReceiveMessage&WaitTimeSeconds=20 HTTP/1.1\r\nhost: localhost\r\nauthorization: a\r\n\r\n";
        let (begun, mut response) = (tokio::time::Instant::now(), String::new());
        near.write_all(poll.as_bytes()).await.unwrap();
        near.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("connection: close"), "{response}");
        assert_eq!(begun.elapsed().as_secs(), 3);
    });
}
