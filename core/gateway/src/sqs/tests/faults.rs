//! Producers and consumers on three nodes race under injected faults. Their history is checked afterwards.

use std::collections::BTreeMap;

use futures_util::future::{join, join_all};

use super::*;
use crate::sqs::sweep::SWEEP_MS;

const VISIBILITY_MS: u64 = 3000;
const PRODUCERS: [&str; 4] = ["a", "b", "c", "d"];
const SENDS: u64 = 25;

/// A message in a response.
#[derive(Debug)]
struct Seen {
    is_dead: bool,
    body: String,
    id: String,
    asked_ms: u64,
    answered_ms: u64,
}

#[derive(Default)]
struct History {
    /// The ids of acknowledged sends.
    acknowledged: BTreeSet<String>,
    seen: Vec<Seen>,
    /// For each id, when a client first began to delete it from the source queue, or to release it.
    delete_begun_ms: BTreeMap<String, u64>,
    releases: Vec<(String, u64, u64)>,
    deleted_ms: BTreeMap<String, u64>,
}

struct Scenario {
    cluster: Rc<Cluster>,
    nodes: [Node; 3],
    /// The source queue and its dead-letter queue.
    queues: [&'static str; 2],
    rng: RefCell<fastrand::Rng>,
    history: RefCell<History>,
}

impl Scenario {
    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().u64(..bound)
    }

    fn node(&self) -> &Node {
        &self.nodes[self.below(3) as usize]
    }

    fn now_ms(&self) -> u64 {
        self.cluster.memory.now_ms()
    }

    /// Repeats each send until it is acknowledged, and some even then.
    async fn produce(&self, group: &str) {
        for number in 0..SENDS {
            loop {
                if let Ok(sent) = self.node().send(self.queues[0], &format!("{group}{number:03}")).await {
                    self.history.borrow_mut().acknowledged.insert(text(&sent["MessageId"]).to_owned());
                    if self.below(8) > 0 {
                        break;
                    }
                }
            }
            sleep_ms(self.below(40)).await;
        }
    }

    async fn receive(&self, is_dead: bool, wait_s: u64) -> Vec<Value> {
        let (asked_ms, queue) = (self.now_ms(), self.queues[usize::from(is_dead)]);
        let messages = self.node().try_receive(queue, 1 + self.below(10), wait_s).await.unwrap_or_default();
        self.history.borrow_mut().seen.extend(messages.iter().map(|message| {
            let [body, id] = ["Body", "MessageId"].map(|field| text(&message[field]).to_owned());
            Seen { is_dead, body, id, asked_ms, answered_ms: self.now_ms() }
        }));
        messages
    }

    /// Deletes, releases or abandons messages. After one that it does not delete, it abandons the batch.
    async fn consume(&self, until_ms: u64) {
        while self.now_ms() < until_ms {
            for message in self.receive(false, 2).await {
                let (id, begun_ms) = (text(&message["MessageId"]).to_owned(), self.now_ms());
                match self.below(10) {
                    0 => {}
                    1 => {
                        let _ = self.node().hide(self.queues[0], &message, 0).await;
                        self.history.borrow_mut().releases.push((id, begun_ms, self.now_ms()));
                    }
                    _ => {
                        self.history.borrow_mut().delete_begun_ms.entry(id.clone()).or_insert(begun_ms);
                        if self.node().delete(self.queues[0], &message).await.is_ok() {
                            self.history.borrow_mut().deleted_ms.insert(id, self.now_ms());
                            continue;
                        }
                    }
                }
                break;
            }
        }
    }

    /// Empties both queues without faults.
    async fn drain(&self) {
        self.cluster.memory.failure_percent.set(0);
        for is_dead in [false, true] {
            while let batch @ [_, ..] = &self.receive(is_dead, 20).await[..] {
                for message in batch {
                    if !is_dead {
                        let id = text(&message["MessageId"]).to_owned();
                        self.history.borrow_mut().delete_begun_ms.entry(id).or_insert(self.now_ms());
                    }
                    self.node()
                        .delete(self.queues[usize::from(is_dead)], message)
                        .await
                        .expect("it is deleted");
                }
            }
            assert_eq!(self.node().counts(self.queues[usize::from(is_dead)]).await, [0; 3]);
        }
    }
}

impl History {
    fn check(&self, has_true_clocks: bool) {
        for id in &self.acknowledged {
            let dead = self.seen.iter().filter(|seen| seen.is_dead && seen.id == *id).count();
            assert!(dead > 0 || self.delete_begun_ms.contains_key(id), "{id} was lost");
            assert!(dead <= 1, "{id} was moved twice");
        }
        for (index, seen) in self.seen.iter().enumerate().filter(|(_, seen)| !seen.is_dead) {
            assert!(
                self.deleted_ms.get(&seen.id).is_none_or(|&at| seen.asked_ms <= at),
                "{seen:?} was deleted"
            );
            let earlier: Vec<_> = self.seen[..index].iter().filter(|earlier| earlier.id == seen.id).collect();
            assert!(earlier.len() < 3, "{seen:?} was received too often");
            if let Some(last) = earlier.last().filter(|_| has_true_clocks) {
                let is_released = |(id, from, to): &(String, u64, u64)| {
                    *id == seen.id && *from <= seen.answered_ms && *to >= last.answered_ms
                };
                // A response takes up to 200 ms after its messages were hidden.
                let is_over = seen.answered_ms + 200 >= last.answered_ms + VISIBILITY_MS;
                assert!(
                    is_over || self.releases.iter().any(is_released),
                    "in flight twice: {last:?} {seen:?}"
                );
            }
        }
    }

    fn check_fifo(&self) {
        assert_eq!(
            self.acknowledged.len() as u64,
            PRODUCERS.len() as u64 * SENDS,
            "a duplicate was accepted"
        );
        let dead: BTreeSet<_> = self.seen.iter().filter(|seen| seen.is_dead).map(|seen| &seen.body).collect();
        let ids: BTreeMap<_, _> = self.seen.iter().map(|seen| (&seen.body, &seen.id)).collect();
        for (index, seen) in self.seen.iter().enumerate() {
            assert_eq!(*ids[&seen.body], seen.id, "a duplicate was delivered");
            // Each earlier message of its group is gone, or precedes it in the same response.
            let before = ids.iter().filter(|(body, _)| body[..1] == seen.body[..1] && ***body < seen.body);
            for (body, id) in before.filter(|_| !seen.is_dead) {
                let is_deleted = self.delete_begun_ms.get(*id).is_some_and(|&at| at <= seen.answered_ms);
                let mut batch =
                    self.seen[..index].iter().rev().take_while(|other| other.asked_ms == seen.asked_ms);
                let is_in_order =
                    is_deleted || dead.contains(body) || batch.any(|other| other.body == **body);
                assert!(is_in_order, "{seen:?} overtook {body}");
            }
        }
    }
}

/// Returns how many messages were moved to the dead-letter queue.
fn race(seed: u64, queues: [&'static str; 2], skews_ms: [i64; 3]) -> usize {
    println!("seed {seed}");
    run(async {
        let cluster = Cluster::new(seed);
        let (nodes, rng) = (cluster.nodes(), RefCell::new(fastrand::Rng::with_seed(seed)));
        let scenario = Scenario { cluster, nodes, queues, rng, history: RefCell::default() };
        let (memory, node) = (&scenario.cluster.memory, &scenario.nodes[0]);
        node.create(queues[1], json!({})).await;
        node.create(
            queues[0],
            json!({"VisibilityTimeout": "3", "RedrivePolicy": redrive(queues[1], 2 + seed % 2)}),
        )
        .await;
        scenario.nodes.iter().zip(skews_ms).for_each(|(node, skew_ms)| node.machine.skew_ms.set(skew_ms));
        memory.latency_ms.set(1 + seed % 4);
        memory.failure_percent.set(6);
        let until_ms = scenario.now_ms() + 20_000;
        let consumers = join_all((0..4).map(|_| scenario.consume(until_ms)));
        join(join_all(PRODUCERS.map(|group| scenario.produce(group))), consumers).await;
        // The clocks are corrected, so one goes back.
        scenario.nodes.iter().for_each(|node| node.machine.skew_ms.set(0));
        scenario.drain().await;

        for queue in queues {
            node.ok("DeleteQueue", queue, json!({})).await;
        }
        memory.failure_percent.set(6);
        sleep_ms(SWEEP_MS).await;
        assert_eq!(memory.records(), 1, "only the cluster clock remains");

        let history = scenario.history.borrow();
        history.check(skews_ms == [0; 3]);
        if queues[0].ends_with(".fifo") {
            history.check_fifo();
        }
        history.seen.iter().filter(|seen| seen.is_dead).count()
    })
}

fn skews_ms(seed: u64) -> [i64; 3] {
    if seed % 3 == 2 { [0, 2000, -60_000] } else { [0; 3] }
}

#[test]
fn a_standard_queue_loses_nothing_and_honors_visibility_under_faults() {
    assert!((0..4).map(|seed| race(seed, ["jobs", "dead"], skews_ms(seed))).sum::<usize>() > 20);
}

#[test]
fn a_fifo_queue_keeps_order_and_drops_duplicates_under_faults() {
    assert!((0..4).map(|seed| race(seed, ["jobs.fifo", "dead.fifo"], skews_ms(seed))).sum::<usize>() > 20);
}

#[test]
fn a_message_is_in_exactly_one_queue_wherever_its_move_is_interrupted() {
    for (seed, queues) in (0..80).zip([["jobs", "dead"], ["jobs.fifo", "dead.fifo"]].into_iter().cycle()) {
        run(async {
            let cluster = Cluster::new(seed);
            let [first, second] = [cluster.node(), cluster.node()];
            first.create(queues[1], json!({})).await;
            first
                .create(queues[0], json!({"VisibilityTimeout": "0", "RedrivePolicy": redrive(queues[1], 1)}))
                .await;
            first.send_all(queues[0], &["a"]).await;
            assert_eq!(first.receive(queues[0], 1, 0).await.len(), 1);
            cluster.memory.failure_percent.set(10);
            let moves = join(first.try_receive(queues[0], 1, 0), second.try_receive(queues[0], 1, 0));
            let _ = tokio::time::timeout(Duration::from_millis(seed / 2), moves).await;
            cluster.memory.failure_percent.set(0);
            assert_eq!(first.counts(queues[0]).await[0] + first.counts(queues[1]).await[0], 1, "seed {seed}");
            assert!(second.receive(queues[0], 1, 0).await.is_empty());
            assert_eq!(bodies(&second.receive(queues[1], 10, 0).await), ["a"], "seed {seed}");
        });
    }
}

#[test]
fn a_deleted_queue_leaves_no_records_while_other_nodes_still_use_it() {
    for (seed, queue) in (0..8).zip(["jobs", "jobs.fifo"].into_iter().cycle()) {
        run(async {
            let cluster = Cluster::new(seed);
            let nodes: [Node; 3] = cluster.nodes();
            nodes[0].create(queue, json!({})).await;
            let work = async |(index, node): (usize, &Node)| {
                for number in 0.. {
                    if node.send(queue, &format!("{index}{number}")).await
                        == Err("QueueDoesNotExist".to_owned())
                    {
                        break;
                    }
                    let _ = node.try_receive(queue, 1, 0).await;
                }
            };
            let remove = async {
                for operation in ["PurgeQueue", "DeleteQueue"] {
                    sleep_ms(200).await;
                    nodes[0].ok(operation, queue, json!({})).await;
                }
            };
            join(join_all(nodes.iter().enumerate().map(work)), remove).await;
            assert!(cluster.memory.records() > 20);
            sleep_ms(30_000).await;
            assert_eq!(cluster.memory.records(), 1, "seed {seed}: only the cluster clock remains");
        });
    }
}

#[test]
fn a_slow_send_is_not_passed_by_the_low_water_mark() {
    run(async {
        let cluster = Cluster::new(1);
        let [slow, fast] = [cluster.node(), cluster.node()];
        slow.create("jobs", json!({})).await;
        slow.machine.skew_ms.set(-3_600_000);
        // The slow node learns a segment of each partition, and the fast one then closes them.
        assert!(slow.receive("jobs", 1, 0).await.is_empty());
        for _ in 0..8 {
            super::costs::churn(&fast, "jobs", 200).await;
        }
        slow.send_all("jobs", &["a", "b", "c", "d", "e", "f"]).await;
        assert!(cluster.conflicts.get() > 0, "it has met a closed segment");
        assert_eq!(fast.receive("jobs", 10, 0).await.len(), 6);
    });
}

#[test]
fn a_clock_that_is_a_year_wrong_neither_expires_nor_strands_messages() {
    const YEAR_MS: i64 = 365 * 86_400_000;
    for queue in ["jobs", "jobs.fifo"] {
        run(async {
            let cluster = Cluster::new(1);
            let [behind, ahead, right] = cluster.nodes();
            behind.machine.skew_ms.set(-YEAR_MS);
            ahead.machine.skew_ms.set(YEAR_MS);
            right.create(queue, json!({"MessageRetentionPeriod": "3600"})).await;
            behind.send_all(queue, &["a"]).await;
            ahead.send_all(queue, &["b"]).await;
            sleep_ms(2 * SWEEP_MS).await;
            assert_eq!(ahead.receive(queue, 10, 0).await.len(), 2);
            ahead.machine.skew_ms.set(0);
            assert!(right.receive(queue, 10, 20).await.is_empty());
            sleep_ms(2 * SWEEP_MS).await;
            assert_eq!(right.receive(queue, 10, 0).await.len(), 2);
            sleep_ms(3_600_000).await;
            assert_eq!(behind.counts(queue).await, [0; 3]);
        });
    }
}

#[test]
fn a_send_through_an_outdated_cache_is_not_lost_in_a_purged_partition() {
    run(async {
        let cluster = Cluster::new(1);
        let [node, other] = [cluster.node(), cluster.node()];
        node.create("jobs", json!({})).await;
        assert!(other.receive("jobs", 1, 0).await.is_empty());
        node.ok("PurgeQueue", "jobs", json!({})).await;
        other.send_all("jobs", &["a"]).await;
        assert_eq!(bodies(&node.receive("jobs", 10, 0).await), ["a"]);
    });
}

#[test]
fn a_send_that_races_with_the_last_delete_of_its_group_is_not_lost() {
    run(async {
        let (cluster, queue) = (Cluster::new(1), "jobs.fifo");
        let [node, other] = [cluster.node(), cluster.node()];
        node.create(queue, json!({})).await;
        node.send_all(queue, &["a0"]).await;
        for number in 0..100 {
            let received = node.receive(queue, 10, 0).await;
            assert_eq!(bodies(&received), [format!("a{number}")]);
            let send = async {
                sleep_ms(number % 4).await;
                other.send_all(queue, &[&format!("a{}", number + 1)]).await;
            };
            join(node.delete(queue, &received[0]), send).await.0.expect("it is deleted");
        }
    });
}

/// The sender makes no ticks for 10 minutes, as if it were cut off.
#[test]
fn a_node_with_an_old_cluster_clock_sends_a_message_that_lasts() {
    run(async {
        let cluster = Cluster::new(1);
        let (sender, receiver) = (cluster.node(), cluster.node());
        sender.create("q", json!({"MessageRetentionPeriod": "60"})).await;
        sender.send_all("q", &["expires"]).await;
        for _ in 0..60 {
            receiver.sqs.tick().await.expect("the store works");
        }
        sender.send_all("q", &["lasts"]).await;
        let received = receiver.receive("q", 10, 1).await;
        assert_eq!(Vec::from_iter(received.iter().map(|message| &message["Body"])), ["lasts"]);
    });
}
