//! What AWS documents about time, order and changes of a queue.

use futures_util::future::join;

use super::*;
use crate::sqs::sweep::SWEEP_MS;

fn error(name: &str) -> Result<Value, String> {
    Err(name.to_owned())
}

/// A long poll, with the seconds that it took.
async fn timed(node: &Node, queue: &str) -> (Vec<Value>, u64) {
    let begun = tokio::time::Instant::now();
    (node.receive(queue, 10, 20).await, (begun.elapsed().as_millis() as u64 + 500) / 1000)
}

#[test]
fn a_long_poll_wakes_for_a_delay_a_timeout_and_a_change_of_visibility() {
    for queue in ["jobs", "jobs.fifo"] {
        run(async {
            let cluster = Cluster::new(1);
            let [node, other] = [cluster.node(), cluster.node()];
            node.create(queue, json!({"DelaySeconds": "5", "VisibilityTimeout": "12"})).await;
            other.send_all(queue, &["a"]).await;
            assert_eq!(node.counts(queue).await, [0, 0, 1]);
            let (first, seconds) = timed(&node, queue).await;
            assert_eq!((seconds, node.counts(queue).await), (5, [0, 1, 0]));
            let (second, seconds) = timed(&node, queue).await;
            assert_eq!((seconds, text(&second[0]["Attributes"]["ApproximateReceiveCount"])), (12, "2"));
            assert_eq!(other.hide(queue, &second[0], 100).await, Ok(json!({})));
            assert_eq!(other.hide(queue, &first[0], 1).await, Ok(json!({})), "an old handle has no effect");
            assert_eq!(timed(&node, queue).await, (Vec::new(), 20));
            assert_eq!(other.hide(queue, &second[0], 43_200).await, error("InvalidParameterValue"));
            let shorten = async {
                sleep_ms(1000).await;
                other.hide(queue, &second[0], 2).await.expect("it is in flight");
            };
            assert_eq!(join(timed(&node, queue), shorten).await.0.1, 3);
        });
    }
}

#[test]
fn a_receive_without_memory_leaves_its_messages_visible() {
    run(async {
        let (cluster, body) = (Cluster::new(1), "a".repeat(10_000));
        let (node, pool) = (cluster.node(), cluster.memory.pool());
        node.create("jobs", json!({})).await;
        node.send_all("jobs", &[&body]).await;
        let others = pool.charge(pool.bytes_max());
        assert_eq!(node.try_receive("jobs", 1, 0).await, Err("ServiceUnavailable".to_owned()));
        drop(others);
        assert_eq!(bodies(&node.receive("jobs", 1, 0).await), [&body]);
    });
}

#[test]
fn a_lost_signal_delays_a_message_only_until_the_next_poll() {
    run(async {
        let cluster = Cluster::new(1);
        let node = cluster.node();
        node.create("jobs", json!({})).await;
        cluster.loses_signals.set(true);
        let send = async {
            sleep_ms(1000).await;
            node.send_all("jobs", &["a"]).await;
        };
        assert_eq!(join(timed(&node, "jobs"), send).await.0, (Vec::new(), 20));
        let (received, seconds) = timed(&node, "jobs").await;
        assert_eq!((bodies(&received), seconds), (vec!["a"], 0));
    });
}

#[test]
fn a_change_of_a_queue_takes_effect_on_all_nodes_at_once() {
    run(async {
        let cluster = Cluster::new(1);
        let [node, other] = [cluster.node(), cluster.node()];
        node.create("jobs", json!({"MaximumMessageSize": "1024"})).await;
        let long = "a".repeat(2000);
        assert_eq!(other.send("jobs", &long).await, error("InvalidParameterValue"));
        node.ok("SetQueueAttributes", "jobs", json!({"Attributes": {"MaximumMessageSize": "2000"}})).await;
        other.send_all("jobs", &[&long, "b"]).await;
        let old = other.receive("jobs", 1, 0).await;
        node.ok("PurgeQueue", "jobs", json!({})).await;
        assert_eq!(
            (other.delete("jobs", &old[0]).await, other.counts("jobs").await),
            (Ok(json!({})), [0; 3])
        );
        let purge_and_send = async {
            sleep_ms(1000).await;
            node.ok("PurgeQueue", "jobs", json!({})).await;
            node.send_all("jobs", &["c"]).await;
        };
        assert_eq!(bodies(&join(timed(&other, "jobs"), purge_and_send).await.0.0), ["c"]);
        node.ok("DeleteQueue", "jobs", json!({})).await;
        node.create("jobs", json!({})).await;
        node.send_all("jobs", &["d"]).await;
        assert_eq!(other.delete("jobs", &node.receive("jobs", 1, 0).await[0]).await, Ok(json!({})));
        assert_eq!(other.delete("jobs", &old[0]).await, error("ReceiptHandleIsInvalid"));
    });
}

#[test]
fn expired_messages_and_deduplication_ids_are_removed() {
    for queue in ["jobs", "jobs.fifo"] {
        run(async {
            let cluster = Cluster::new(1);
            let [node, _] = cluster.nodes();
            node.create(queue, json!({"MessageRetentionPeriod": "60", "VisibilityTimeout": "1"})).await;
            sleep_ms(25_000).await;
            let empty = cluster.memory.records();
            for number in 0..300 {
                node.send_all(queue, &[&format!("{}{number}", number % 3)]).await;
            }
            sleep_ms(55_000).await;
            assert_eq!(node.receive(queue, 10, 0).await.len(), 10);
            sleep_ms(6000).await;
            assert_eq!(node.counts(queue).await, [0; 3]);
            sleep_ms(2 * SWEEP_MS).await;
            // A FIFO queue keeps its sequence number and the mark of its token log.
            assert_eq!(cluster.memory.records(), empty + if queue == "jobs" { 0 } else { 2 });
            node.send_all(queue, &["a"]).await;
            sleep_ms(61_000).await;
            assert!(node.receive(queue, 10, 0).await.is_empty());
        });
    }
}

#[test]
fn a_change_of_visibility_after_the_timeout_succeeds_and_has_no_effect() {
    for queue in ["jobs", "jobs.fifo"] {
        run(async {
            let node = Cluster::new(1).node();
            node.create(queue, json!({"VisibilityTimeout": "1"})).await;
            node.send_all(queue, &["a"]).await;
            let first = node.receive(queue, 1, 0).await;
            sleep_ms(2000).await;
            assert_eq!(node.hide(queue, &first[0], 100).await, Ok(json!({})));
            assert_eq!(bodies(&node.receive(queue, 1, 0).await), ["a"]);
        });
    }
}

#[test]
fn a_group_delivers_its_first_message_again_while_later_ones_are_in_flight() {
    for seconds in [0, 3] {
        run(async {
            let (node, queue) = (Cluster::new(1).node(), "jobs.fifo");
            node.create(queue, json!({})).await;
            node.send_all(queue, &["a1", "a2", "a3", "a4"]).await;
            let first = node.receive(queue, 3, 0).await;
            node.hide(queue, &first[2], 0).await.expect("it is in flight");
            assert!(node.receive(queue, 10, 0).await.is_empty(), "a3 must not overtake a1");
            node.hide(queue, &first[0], seconds).await.expect("it is in flight");
            let (again, waited) = timed(&node, queue).await;
            assert_eq!((bodies(&again), waited), (vec!["a1"], seconds));
            node.delete(queue, &again[0]).await.expect("it is in flight");
            assert!(node.receive(queue, 10, 0).await.is_empty(), "a3 must not overtake a2");
            node.delete(queue, &first[1]).await.expect("its handle is still valid");
            assert_eq!(bodies(&node.receive(queue, 10, 0).await), ["a3", "a4"]);
        });
    }
}

#[test]
fn the_reuse_period_of_kms_keys_is_stored() {
    run(async {
        let (node, name) = (Cluster::new(1).node(), "KmsDataKeyReusePeriodSeconds");
        node.create("jobs", json!({name: "300"})).await;
        let found = node.ok("GetQueueAttributes", "jobs", json!({"AttributeNames": [name]})).await;
        assert_eq!(found["Attributes"], json!({name: "300"}));
    });
}

#[test]
fn duplicates_are_dropped_for_five_minutes_within_their_scope() {
    run(async {
        let [node] = Cluster::new(1).nodes();
        node.create("all.fifo", json!({})).await;
        node.create("group.fifo", json!({"DeduplicationScope": "messageGroup"})).await;
        let send = async |queue, group: &str| {
            let input = json!({"MessageBody": "x", "MessageGroupId": group, "MessageDeduplicationId": "1"});
            text(&node.ok("SendMessage", queue, input).await["SequenceNumber"]).to_owned()
        };
        assert!(send("group.fifo", "a").await < send("group.fifo", "b").await);
        let first = send("all.fifo", "a").await;
        sleep_ms(299_000).await;
        assert_eq!(send("all.fifo", "b").await, first);
        sleep_ms(2000).await;
        let second = send("all.fifo", "a").await;
        // The sweep removes the log entry of the first use, and keeps the second use.
        sleep_ms(299_800).await;
        assert!(second > first && send("all.fifo", "a").await == second);
        assert_eq!(node.counts("all.fifo").await, [2, 0, 0]);
    });
}

#[test]
fn a_repeated_receive_attempt_returns_the_same_messages() {
    run(async {
        let (cluster, queue) = (Cluster::new(1), "jobs.fifo");
        let [node, other] = [cluster.node(), cluster.node()];
        node.create(queue, json!({})).await;
        node.send_all(queue, &["a1", "b1", "c1"]).await;
        let input = json!({"ReceiveRequestAttemptId": "1", "MaxNumberOfMessages": 2});
        let first = messages(node.ok("ReceiveMessage", queue, input.clone()).await);
        sleep_ms(20_000).await;
        assert_eq!(messages(other.ok("ReceiveMessage", queue, input.clone()).await), first);
        sleep_ms(20_000).await;
        node.delete(queue, &first[0]).await.expect("the repetition has restarted its timeout");
        assert_eq!(bodies(&messages(node.ok("ReceiveMessage", queue, input).await)), ["c1"]);
    });
}

#[test]
fn the_largest_messages_move_to_a_dead_letter_queue_or_stay_if_it_is_gone() {
    run(async {
        let node = Cluster::new(1).node();
        node.create("dead.fifo", json!({})).await;
        node.create("jobs.fifo", json!({"VisibilityTimeout": "0", "RedrivePolicy": redrive("dead.fifo", 1)}))
            .await;
        node.send_all("jobs.fifo", &[&"a".repeat(1 << 20)]).await;
        let first = node.receive("jobs.fifo", 10, 0).await;
        node.send_all("jobs.fifo", &["a2"]).await;
        assert_eq!(bodies(&node.receive("jobs.fifo", 10, 0).await), ["a2"]);
        let moved = &node.receive("dead.fifo", 10, 0).await[0];
        assert!(["MessageId", "Body"].iter().all(|field| moved[field] == first[0][field]));
        assert!(text(&moved["Attributes"]["DeadLetterQueueSourceArn"]).ends_with(":jobs.fifo"));
        node.ok("DeleteQueue", "dead.fifo", json!({})).await;
        assert_eq!(bodies(&node.receive("jobs.fifo", 10, 0).await), ["a2"]);
    });
}
