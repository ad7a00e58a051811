//! What requests cost in store requests, conflicts and tombstones.

use futures_util::future::{join, join_all};

use super::*;
use crate::sqs::claim::SEGMENT_UNITS;

/// Sends, receives and deletes messages in batches of 10.
pub async fn churn(node: &Node, queue: &str, count: usize) {
    for _ in 0..count / 10 {
        let entry = |id: usize| json!({"Id": id.to_string(), "MessageBody": node.sqs.ticket().to_string(), "MessageGroupId": (id % 2).to_string()});
        node.ok("SendMessageBatch", queue, json!({"Entries": Vec::from_iter((0..10).map(entry))})).await;
        let received = node.receive(queue, 10, 0).await;
        let entry = |(id, message): (usize, &Value)| json!({"Id": id.to_string(), "ReceiptHandle": message["ReceiptHandle"]});
        let entries = Vec::from_iter(received.iter().enumerate().map(entry));
        let deleted = node.ok("DeleteMessageBatch", queue, json!({"Entries": entries})).await;
        assert_eq!(deleted["Successful"].as_array().map(Vec::len), Some(10));
    }
}

#[test]
fn a_receive_scans_a_bounded_number_of_tombstones() {
    for (queue, count, partitions) in [("jobs", 2000, 4), ("jobs.fifo", 2000, 1)] {
        run(async {
            let cluster = Cluster::new(1);
            let node = cluster.node();
            node.create(queue, json!({"VisibilityTimeout": "10"})).await;
            churn(&node, queue, count).await;
            cluster.tombstones_scanned.set(Some(0));
            churn(&node, queue, 10).await;
            let scanned = cluster.tombstones_scanned.get().expect("they are counted") as u64;
            assert!(scanned <= partitions * (2 * SEGMENT_UNITS + 40), "{queue}: {scanned}");
        });
    }
}

#[test]
fn senders_spread_over_keys_with_one_request_each_and_no_conflict() {
    run(async {
        let cluster = Cluster::new(1);
        let nodes = [cluster.node(), cluster.node(), cluster.node()];
        nodes[0].create("jobs", json!({})).await;
        join_all(nodes.iter().map(|node| node.receive("jobs", 1, 0))).await;
        cluster.written_keys.take();
        cluster.memory.requests.set(0);
        join_all((0..90).map(|index| nodes[index % 3].send_all("jobs", &["a", "b"]))).await;
        assert_eq!((cluster.memory.requests.get(), cluster.conflicts.get()), (180, 0));
        assert_eq!(cluster.written_keys.borrow().len(), 4);
    });
}

#[test]
fn consumers_of_one_node_do_not_conflict() {
    for queue in ["jobs", "jobs.fifo"] {
        run(async {
            let cluster = Cluster::new(1);
            let node = cluster.node();
            node.create(queue, json!({})).await;
            let names: Vec<_> = ('A'..='z').map(String::from).collect();
            node.send_all(queue, &Vec::from_iter(names.iter().map(String::as_str))).await;
            let consume = async |_| {
                let received = node.receive(queue, 1, 0).await;
                node.delete(queue, &received[0]).await.expect("it is deleted");
            };
            join_all(names.iter().map(consume)).await;
            assert_eq!((cluster.conflicts.get(), node.counts(queue).await), (0, [0; 3]));
        });
    }
}

#[test]
fn idle_long_polls_make_no_requests_and_share_the_scan_after_a_signal() {
    for queue in ["jobs", "jobs.fifo"] {
        run(async {
            let cluster = Cluster::new(1);
            let [consumer, producer] = [cluster.node(), cluster.node()];
            consumer.create(queue, json!({})).await;
            consumer.send_all(queue, &["x"]).await;
            assert_eq!(consumer.receive(queue, 1, 0).await.len(), 1);
            let watch = async {
                sleep_ms(1000).await;
                cluster.memory.requests.set(0);
                sleep_ms(9000).await;
                assert_eq!(cluster.memory.requests.get(), 0);
                producer.send_all(queue, &["a"]).await;
                sleep_ms(100).await;
                assert!((4..16).contains(&cluster.memory.requests.take()));
            };
            let (received, ()) = join(join_all((0..50).map(|_| consumer.receive(queue, 1, 20))), watch).await;
            assert_eq!((bodies(&received.concat()), cluster.memory.requests.get()), (vec!["a"], 0));
        });
    }
}

#[test]
fn an_idle_cluster_only_advances_its_clock() {
    run(async {
        let cluster = Cluster::new(1);
        let [node, _, _] = cluster.nodes();
        sleep_ms(60_000).await;
        assert!(cluster.written_keys.borrow().is_empty());
        node.create("jobs", json!({})).await;
        cluster.written_keys.take();
        cluster.memory.requests.set(0);
        sleep_ms(600_000).await;
        assert_eq!(cluster.written_keys.borrow().len(), 1);
        assert!(cluster.memory.requests.get() < 480, "{}", cluster.memory.requests.get());
    });
}

#[test]
fn busy_nodes_share_a_queue_without_starving_each_other() {
    for queue in ["jobs", "jobs.fifo"] {
        run(async {
            let cluster = Cluster::new(1);
            let nodes = [cluster.node(), cluster.node(), cluster.node()];
            nodes[0].create(queue, json!({})).await;
            let (until_ms, done) = (cluster.memory.now_ms() + 1000, RefCell::new([0; 3]));
            let work = async |index: usize| {
                let node = &nodes[index % 3];
                while cluster.memory.now_ms() < until_ms {
                    node.send_all(
                        queue,
                        &[&format!("{}{}", char::from(b'A' + index as u8), node.sqs.ticket())],
                    )
                    .await;
                    for message in node.receive(queue, 1, 1).await {
                        node.delete(queue, &message).await.expect("it is deleted");
                        done.borrow_mut()[index % 3] += 1;
                    }
                }
            };
            join_all((0..24).map(work)).await;
            let done = done.into_inner();
            assert!(done.iter().all(|count| count * 6 > done.iter().sum()), "{queue}: {done:?}");
        });
    }
}
