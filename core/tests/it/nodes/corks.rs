//! The replies to a pipeline leave together.

use pinion_gateway::store::{Range, RequestStep};
use pinion_node::records::encode;

use super::leadership::slow_disk;
use super::local::wait;
use super::prepared::{counted, two_cores};
use super::transactions::Scene;
use super::*;
use crate::turn::request;

fn received(scene: &mut Scene, client: ClusterClient) -> String {
    String::from_utf8(scene.cluster.take_received(client).expect("the node runs")).expect("it is text")
}

/// A node with a slow disk, and a client that has sent a pipeline 3 ms ago.
///
/// Only key 0 is on the client's core. A first read of another key makes the client wait at a limit, which sends its reply.
fn after_sending(pipeline: &str) -> (Scene, ClusterClient) {
    let mut scene = two_cores(470);
    slow_disk(&mut scene.cluster, 0, 100);
    let client = scene.cluster.connect(0, 0);
    wait(&mut scene, 3);
    let pipeline = scene.expand(pipeline);
    scene.cluster.send(client, &pipeline.split(", ").flat_map(words).collect::<Vec<u8>>());
    wait(&mut scene, 3);
    (scene, client)
}

#[test]
fn a_reply_waits_briefly_for_the_rest_of_its_pipeline() {
    let (mut scene, client) = after_sending("GET @0, GET @1, INCR @1");
    assert_eq!(received(&mut scene, client), "");
    wait(&mut scene, 12);
    assert_eq!(received(&mut scene, client), "$-1\r\n$-1\r\n");
}

#[test]
fn a_reply_does_not_wait_for_a_blocking_command_or_for_later_input() {
    let (mut scene, client) = after_sending("GET @0, GET @1, BLPOP @1 0");
    assert_eq!(received(&mut scene, client), "$-1\r\n$-1\r\n");

    let (mut scene, client) = after_sending("GET @0, INCR @1");
    scene.cluster.send(client, &words("PING"));
    wait(&mut scene, 2);
    assert_eq!(received(&mut scene, client), "$-1\r\n");
}

#[test]
fn a_reply_to_a_gateway_does_not_wait_for_other_requests() {
    let (mut scene, _) = after_sending("PING");
    let link = scene.cluster.connect_gateway(0, 0).expect("the node runs");
    wait(&mut scene, 3);
    let [read, written] = ["@0", "@1"].map(|key| scene.expand(key).into_bytes());
    let steps = [RequestStep::Read(Range::one(&read, b"")), RequestStep::put(&written, b"", b"new".to_vec())];
    let command = |step| request(&[b"PINION", b"RECORDS", encode(&[step]).as_operation().bytes()]);
    let [read, write] = steps.map(command);
    // The first reply tells the server how long the replies of this link are.
    scene.cluster.send(link, &read);
    wait(&mut scene, 3);
    let reply = received(&mut scene, link);
    assert!(reply.starts_with("*1\r\n"), "{reply}");
    scene.cluster.send(link, &[read, write].concat());
    wait(&mut scene, 3);
    assert_eq!(received(&mut scene, link), reply);
    wait(&mut scene, 20);
    assert_eq!(received(&mut scene, link), "", "the write was not slow");
}

/// A GET joins the window before it, and an LINDEX does not.
#[test]
fn only_a_long_pipeline_of_alternating_reads_and_writes_takes_locks() {
    let (get, other) = ("INCR @1, GET @2", "INCR @1, LINDEX @2 0");
    for (pair, pairs, takes_locks) in
        [(other, 8, false), (other, 32, true), (other, 200, true), (get, 200, false)]
    {
        let mut scene = two_cores(471);
        let replies = scene.ask(0, &vec![pair; pairs].join(", "));
        assert!(replies.ends_with(&format!(":{pairs} $-1")), "{replies}");
        assert_eq!(counted(&scene, |it| it.transactions) > 0, takes_locks, "{pairs} times {pair}");
    }
}

#[test]
fn only_its_own_push_makes_a_reply_leave_early() {
    let (mut scene, subscriber) = after_sending("HELLO 3, SUBSCRIBE news");
    let [other, publisher] = [(); 2].map(|()| scene.cluster.connect(0, 0));
    let pipeline = [words(&scene.expand("GET @0")), words(&scene.expand("INCR @2"))].concat();
    [subscriber, other].into_iter().for_each(|it| scene.cluster.send(it, &pipeline));
    let sent_at = scene.cluster.now();
    // This read makes the message follow the replies to the GETs.
    let message = [words(&scene.expand("GET @1")), words("PUBLISH news hello")];
    scene.cluster.send(publisher, &message.concat());
    let mut has_waited = |client, end: &[u8]| {
        assert!(
            scene.cluster.run_until(50, |it| it.take_received(client).is_some_and(|it| it.ends_with(end)))
        );
        scene.cluster.now() >= sent_at.plus_millis(10)
    };
    assert!(!has_waited(subscriber, b"hello\r\n"));
    assert!(has_waited(other, b"$-1\r\n"));
}
