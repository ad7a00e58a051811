//! Gateways on simulated nodes, beside crashes and hand-overs.

mod grpc;
mod s3;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use futures_util::future::{LocalBoxFuture, join, join_all, select};
use pinion_gateway::access::Caller;
use pinion_gateway::dynamodb::DynamoDb;
use pinion_gateway::memory::Memory;
use pinion_gateway::service::Request;
use pinion_gateway::sqs::Sqs;
use pinion_gateway::store::{Error, Host, Range, Record, RequestStep, Signals, Transaction};
use pinion_gateway::{Service, Store};
use pinion_node::records::{decode, encode};
use serde_json::{Value, json};

use super::ranges::{QUARTER, merge, options, scene_of, split};
use super::snapshots::parse;
use super::transactions::Scene;
use super::*;
use crate::turn::request;

/// A cluster, and the tasks that use it.
struct World {
    scene: RefCell<Scene>,
    rng: RefCell<fastrand::Rng>,
    signals: Signals,
    /// Whether the faults are over.
    is_calm: Cell<bool>,
    /// Whether the background work that runs every few minutes runs 1,000 times as often.
    shortens_pauses: Cell<bool>,
}

/// The host of the gateways of one node.
struct NodeHost {
    world: Rc<World>,
    node: usize,
    idle: RefCell<Vec<ClusterClient>>,
}

/// Waits until `look` finds something. It looks after each millisecond.
async fn until<T>(mut look: impl FnMut() -> Option<T>) -> T {
    poll_fn(|context| {
        context.waker().wake_by_ref();
        look().map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

impl Host for NodeHost {
    fn execute<'a>(
        &'a self,
        steps: &'a [RequestStep],
    ) -> LocalBoxFuture<'a, Result<Vec<Vec<Record>>, Error>> {
        Box::pin(async move {
            let (operation, scene, mut received) = (encode(steps), &self.world.scene, Vec::new());
            let (operation, core) = (operation.as_operation(), self.world.rng.borrow_mut().usize(..2));
            let idle = self.idle.borrow_mut().pop();
            let Some(client) = idle.or_else(|| scene.borrow_mut().cluster.connect_gateway(self.node, core))
            else {
                self.sleep(100).await;
                return Err(Error::Unavailable("the node is down".to_owned()));
            };
            scene.borrow_mut().cluster.send(client, &request(&[b"PINION", b"RECORDS", operation.bytes()]));
            let reply = until(|| {
                let Some(bytes) = scene.borrow_mut().cluster.take_received(client) else {
                    return Some(Err("UNKNOWN the node has crashed".to_owned()));
                };
                received.extend(bytes);
                parse(&received).inspect(|_| self.idle.borrow_mut().push(client))
            });
            decode(reply.await, operation.writes())
        })
    }

    fn now_ms(&self) -> u64 {
        1_700_000_000_000 + self.world.scene.borrow().cluster.now().0 / 1_000_000
    }

    fn random(&self) -> [u8; 16] {
        self.world.rng.borrow_mut().u128(..).to_le_bytes()
    }

    fn sleep(&self, millis: u64) -> LocalBoxFuture<'_, ()> {
        let is_shortened = self.world.shortens_pauses.get() && millis >= 120_000;
        let end = self.now_ms() + if is_shortened { millis / 1000 } else { millis };
        Box::pin(until(move || (self.now_ms() >= end).then_some(())))
    }

    fn signal(&self, topic: &[u8]) {
        self.world.signals.deliver(topic);
    }

    fn signals(&self) -> &Signals {
        &self.world.signals
    }
}

impl World {
    fn new(default: u64) -> Rc<Self> {
        let (scene, rng) = (scene_of(options(default, 3, 2)), fastrand::Rng::with_seed(seed(default)));
        Rc::new(Self {
            scene: scene.into(),
            rng: rng.into(),
            signals: Signals::default(),
            is_calm: false.into(),
            shortens_pauses: false.into(),
        })
    }

    fn store(self: &Rc<Self>, node: usize) -> Store {
        Store::new(Rc::new(NodeHost { world: self.clone(), node, idle: RefCell::default() }))
    }

    fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        for _ in 0..30 * MILLIS {
            if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return result;
            }
            self.scene.borrow_mut().wait(1);
        }
        panic!("it does not end")
    }

    /// Splits and merges ranges, and crashes another node during each job.
    async fn disturb(self: &Rc<Self>) {
        let clock = self.store(0);
        for (victim, job) in [split(QUARTER), merge(2 * QUARTER), split(3 * QUARTER)].iter().enumerate() {
            clock.sleep(150).await;
            let job = self.scene.borrow_mut().begin(job);
            clock.sleep(clock.random_below(30)).await;
            self.scene.borrow_mut().cluster.crash(victim, Pattern::Nothing);
            clock.sleep(500).await;
            self.scene.borrow_mut().cluster.restart(victim);
            until(|| {
                let scene = self.scene.borrow();
                (scene.cluster.serves() && !scene.catalog().jobs[&job].is_running()).then_some(())
            })
            .await;
        }
        self.is_calm.set(true);
    }
}

/// Calls an operation of a JSON protocol. An error is the name of its type.
async fn call(service: &impl Service, target: &str, input: &Value) -> Result<Value, String> {
    let head = hyper::Request::post("/").header("host", "localhost").header("x-amz-target", target);
    let head = head
        .header("content-type", "application/x-amz-json-1.0")
        .body(())
        .expect("it is valid")
        .into_parts()
        .0;
    let request =
        Request { head, body: input.to_string().into(), caller: Caller::unrestricted(), is_secure: false };
    let response = service.handle(request).await.http;
    let output: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    if response.status().is_success() { Ok(output) } else { Err(output.to_string()) }
}

/// Repeats a call until it succeeds.
async fn insist(store: &Store, service: &impl Service, target: &str, input: Value) -> Value {
    let mut error = String::new();
    for _ in 0..200 {
        match call(service, target, &input).await {
            Ok(output) => return output,
            Err(why) => error = why,
        }
        store.sleep(50).await;
    }
    panic!("{target} keeps failing: {error}")
}

#[test]
fn the_cluster_executes_steps_like_the_host_in_memory() {
    let (world, memory) = (World::new(610), Memory::new(1));
    memory.latency_ms.set(0);
    let (model, store, mut rng) = (memory.store(), world.store(0), fastrand::Rng::with_seed(seed(610)));
    let word =
        |rng: &mut fastrand::Rng| Vec::from_iter((0..rng.usize(..3)).map(|_| [0, 1, 255][rng.usize(..3)]));
    world.run(async {
        for round in 0..400 {
            let (mut steps, keys) = (Vec::new(), rng.u8(1..6));
            for _ in 0..rng.usize(1..6) {
                let (key, name, to) =
                    ([b'k', rng.u8(..keys)], word(&mut rng), rng.bool().then(|| word(&mut rng)));
                let range = match rng.bool() {
                    true => Range::one(&key, &name),
                    false => Range {
                        is_reverse: rng.bool(),
                        bytes_max: rng.u32(..20),
                        ..Range::new(&key, &name, to.as_deref(), rng.u32(..9))
                    },
                };
                steps.push(match rng.u8(..6) {
                    0 | 1 => RequestStep::Read(range),
                    2 => {
                        RequestStep::Expect(range.clone(), model.read(range).await.expect("it is in memory"))
                    }
                    3 if rng.u8(..8) == 0 => RequestStep::ExpectTime([1, u64::MAX / 2][rng.usize(..2)]),
                    3 if rng.bool() => RequestStep::Move(range, vec![b'k', rng.u8(..keys)]),
                    3 => RequestStep::delete(&key, &name),
                    _ => RequestStep::put(&key, &name, word(&mut rng)),
                });
            }
            assert_eq!(store.request(&steps).await, model.request(&steps).await, "{steps:?}");
            if round % 100 == 50 {
                let replies = world.scene.borrow_mut().ask(0, "DBSIZE, FLUSHALL, PINION COMPACT");
                assert_eq!(replies, ":0 +OK +OK");
            }
        }
    });
    let operation = encode(&[RequestStep::put(b"k", b"", Vec::new())]);
    let scene = &mut *world.scene.borrow_mut();
    let client = scene.cluster.connect(0, 0);
    scene.cluster.send(client, &request(&[b"PINION", b"RECORDS", operation.as_operation().bytes()]));
    scene.wait(100);
    assert!(
        scene
            .cluster
            .take_received(client)
            .is_some_and(|reply| reply.starts_with(b"-ERR only the server's own"))
    );
}

/// T8: each transaction counts the records of several keys, and adds one whose value is that count.
#[test]
fn range_reads_of_records_have_no_phantoms_under_faults() {
    let world = World::new(611);
    let ranges = || Vec::from_iter((0..4).map(|key| Range::prefixed(&[b'k', key], b"", 10_000)));
    let add = async |node| {
        let store = world.store(node);
        while !world.is_calm.get() {
            let work = async |transaction: &mut Transaction| {
                let count = transaction.read_all(ranges()).await?.concat().len() as u64;
                transaction.put(
                    &[b'k', store.random_below(4) as u8],
                    &store.random(),
                    count.to_be_bytes().into(),
                );
                Ok::<_, Error>(())
            };
            let _ = store.transact(work).await;
            store.sleep(store.random_below(40)).await;
        }
    };
    world.run(join(world.disturb(), join_all((0..3).map(add))));
    let found =
        world.run(world.store(0).request(&Vec::from_iter(ranges().into_iter().map(RequestStep::Read))));
    let mut counts =
        Vec::from_iter(found.expect("the cluster is whole").concat().into_iter().map(|(_, count)| count));
    counts.sort();
    assert!(counts.len() > 20, "only {} transactions have committed", counts.len());
    assert!((0_u64..).zip(&counts).all(|(expected, count)| *count == expected.to_be_bytes()), "{counts:?}");
}

#[test]
fn dynamodb_transfers_apply_once_and_keep_their_index_under_faults() {
    let world = World::new(612);
    let nodes = [0, 1, 2].map(|node| (world.store(node), DynamoDb::new(world.store(node))));
    let ask = async |node: usize, operation: &str, input| {
        insist(&nodes[node].0, &nodes[node].1, &format!("DynamoDB_20120810.{operation}"), input).await
    };
    let key = |name| json!([{"AttributeName": name, "KeyType": "HASH"}]);
    let table = json!({
        "TableName": "bank", "BillingMode": "PAY_PER_REQUEST", "KeySchema": key("id"),
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "N"}, {"AttributeName": "money", "AttributeType": "N"}],
        "GlobalSecondaryIndexes": [{"IndexName": "by-money", "KeySchema": key("money"), "Projection": {"ProjectionType": "ALL"}}],
    });
    world.run(ask(0, "CreateTable", table));
    let expected = RefCell::new(BTreeMap::<i64, i64>::new());
    let transfer = async |node: usize| {
        let store = &nodes[node].0;
        while !world.is_calm.get() {
            let from = store.random_below(6).cast_signed();
            let changes = [(from, -3), ((from + 1 + store.random_below(5).cast_signed()) % 6, 3)];
            let updates = changes.map(|(id, amount)| {
                json!({"Update": {"TableName": "bank", "Key": {"id": {"N": id.to_string()}},
                    "UpdateExpression": "ADD money :amount", "ExpressionAttributeValues": {":amount": {"N": amount.to_string()}}}})
            });
            let token = format!("{:032x}", u128::from_le_bytes(store.random()));
            ask(node, "TransactWriteItems", json!({"TransactItems": updates, "ClientRequestToken": token}))
                .await;
            changes
                .into_iter()
                .for_each(|(id, amount)| *expected.borrow_mut().entry(id).or_default() += amount);
            store.sleep(store.random_below(40)).await;
        }
    };
    world.run(join(world.disturb(), join_all((0..3).map(transfer))));
    for scan in [json!({"TableName": "bank"}), json!({"TableName": "bank", "IndexName": "by-money"})] {
        let output = world.run(ask(1, "Scan", scan));
        let number = |item: &Value, name: &str| {
            item[name]["N"].as_str().and_then(|text| text.parse::<i64>().ok()).expect("a number")
        };
        let mut found = Vec::from_iter(
            output["Items"]
                .as_array()
                .expect("it has items")
                .iter()
                .map(|item| (number(item, "id"), number(item, "money"))),
        );
        found.sort_unstable();
        assert_eq!(found, Vec::from_iter(expected.borrow().clone()));
    }
    assert_eq!(expected.borrow().len(), 6);
}

#[test]
fn a_fifo_queue_keeps_its_order_under_faults() {
    let world = World::new(613);
    let nodes = [0, 1, 2].map(|node| (world.store(node), Sqs::new(world.store(node))));
    let ask = async |node: usize, operation: &str, input| {
        insist(&nodes[node].0, &nodes[node].1, &format!("AmazonSQS.{operation}"), input).await
    };
    let attributes =
        json!({"FifoQueue": "true", "ContentBasedDeduplication": "true", "VisibilityTimeout": "2"});
    let url = &world.run(ask(0, "CreateQueue", json!({"QueueName": "q.fifo", "Attributes": attributes})))["QueueUrl"];
    let (sent, senders) = ([0; 3].map(Cell::new), Cell::new(3));
    let send = async |node: usize| {
        while !world.is_calm.get() {
            let body = format!("{node} {}", sent[node].get());
            ask(
                node,
                "SendMessage",
                json!({"QueueUrl": url, "MessageBody": body, "MessageGroupId": node.to_string()}),
            )
            .await;
            sent[node].update(|count| count + 1);
            nodes[node].0.sleep(100).await;
        }
        senders.update(|count| count - 1);
    };
    // A message may come again after its visibility timeout, but only before its successor.
    let seen = [0_u64; 3].map(Cell::new);
    let receive = async |node: usize| {
        while senders.get() > 0 || seen != sent {
            let output = ask(node, "ReceiveMessage", json!({"QueueUrl": url, "WaitTimeSeconds": 1})).await;
            let Some((group, number)) =
                output["Messages"][0]["Body"].as_str().and_then(|body| body.split_once(' '))
            else {
                continue;
            };
            let (seen, number) =
                (&seen[group.parse::<usize>().expect("a group")], number.parse::<u64>().expect("a number"));
            assert!(number == seen.get() || number + 1 == seen.get(), "message {number} came after {seen:?}");
            seen.set(number + 1);
            let delete = json!({"QueueUrl": url, "ReceiptHandle": output["Messages"][0]["ReceiptHandle"]});
            let _ = call(&nodes[node].1, "AmazonSQS.DeleteMessage", &delete).await;
        }
    };
    let work = pin!(join(world.disturb(), join(join_all((0..3).map(send)), join_all((0..3).map(receive)))));
    world.run(select(work, pin!(nodes[0].1.maintain())));
    assert!(sent.iter().all(|count| count.get() > 3), "{sent:?}");
}
