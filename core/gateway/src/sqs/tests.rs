//! Gateways with their own clocks on one shared store, driven through the protocol.

mod costs;
mod faults;
mod protocol;
mod semantics;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};
use tokio::task::spawn_local;

use super::Sqs;
use crate::access::Caller;
use crate::memory::{Memory, run};
use crate::service::{Request, Service as _};
use crate::store::{Error, Host, Record, RequestStep, Signals, Store};

/// What the nodes of a test share.
struct Cluster {
    memory: Rc<Memory>,
    /// The keys and names that were deleted. An LSM tree would step over them.
    tombstones: RefCell<BTreeSet<(Vec<u8>, Vec<u8>)>>,
    /// `None` while a test does not count them.
    tombstones_scanned: Cell<Option<usize>>,
    conflicts: Cell<u64>,
    loses_signals: Cell<bool>,
    written_keys: RefCell<BTreeSet<Vec<u8>>>,
}

struct Machine {
    cluster: Rc<Cluster>,
    skew_ms: Cell<i64>,
}

impl Cluster {
    fn new(seed: u64) -> Rc<Self> {
        Rc::new(Self {
            memory: Memory::new(seed),
            tombstones: RefCell::default(),
            tombstones_scanned: Cell::new(None),
            conflicts: Cell::new(0),
            loses_signals: Cell::new(false),
            written_keys: RefCell::default(),
        })
    }

    fn node(self: &Rc<Self>) -> Node {
        let machine = Rc::new(Machine { cluster: self.clone(), skew_ms: Cell::new(0) });
        Node { sqs: Rc::new(Sqs::new(Store::new(machine.clone()))), machine }
    }

    /// Nodes that also do the background work.
    fn nodes<const N: usize>(self: &Rc<Self>) -> [Node; N] {
        [(); N].map(|()| {
            let node = self.node();
            let sqs = node.sqs.clone();
            spawn_local(async move { sqs.maintain().await });
            node
        })
    }

    fn account(&self, steps: &[RequestStep], found: &[Vec<Record>]) {
        let (mut tombstones, mut found) = (self.tombstones.borrow_mut(), found.iter());
        for step in steps {
            let (range, records) = match step {
                RequestStep::Read(range) => (range, found.next().expect("each read has a result")),
                RequestStep::Expect(range, records) => (range, records),
                RequestStep::ExpectTime(_) => continue,
                RequestStep::Timestamp | RequestStep::Append { .. } | RequestStep::Move(..) => {
                    unreachable!("SQS does not use it")
                }
                RequestStep::Write { key, name, value } => {
                    self.written_keys.borrow_mut().insert(key.clone());
                    let place = (key.clone(), name.clone());
                    if value.is_none() {
                        tombstones.insert(place)
                    } else {
                        tombstones.remove(&place)
                    };
                    continue;
                }
            };
            let Some(before) = self.tombstones_scanned.get() else { continue };
            let end =
                records.last().filter(|_| range.is_cut(records)).map(|(name, _)| name).or(range.to.as_ref());
            let scanned = tombstones.range((range.key.clone(), range.from.clone())..);
            let scanned =
                scanned.take_while(|(key, name)| *key == range.key && end.is_none_or(|end| name < end));
            self.tombstones_scanned.set(Some(before + scanned.count()));
        }
    }
}

impl Host for Machine {
    fn execute<'a>(
        &'a self,
        steps: &'a [RequestStep],
    ) -> LocalBoxFuture<'a, Result<Vec<Vec<Record>>, Error>> {
        Box::pin(async move {
            let result = self.cluster.memory.execute(steps).await;
            match &result {
                Ok(found) => self.cluster.account(steps, found),
                Err(error) => {
                    self.cluster.conflicts.update(|count| count + u64::from(*error == Error::Conflict))
                }
            }
            result
        })
    }

    fn pool(&self) -> crate::pool::Pool {
        self.cluster.memory.pool()
    }

    fn now_ms(&self) -> u64 {
        self.cluster.memory.now_ms().saturating_add_signed(self.skew_ms.get())
    }

    fn random(&self) -> [u8; 16] {
        self.cluster.memory.random()
    }

    fn sleep(&self, millis: u64) -> LocalBoxFuture<'_, ()> {
        self.cluster.memory.sleep(millis)
    }

    fn signal(&self, topic: &[u8]) {
        if !self.cluster.loses_signals.get() {
            self.cluster.memory.signal(topic);
        }
    }

    fn signals(&self) -> &Signals {
        self.cluster.memory.signals()
    }
}

#[derive(Clone)]
struct Node {
    sqs: Rc<Sqs>,
    machine: Rc<Machine>,
}

fn request(target: Option<&str>, uri: &str, body: impl Into<bytes::Bytes>) -> Request {
    let mut builder = hyper::Request::post(uri).header("host", "db:9324");
    if let Some(operation) = target {
        builder = builder.header("x-amz-target", format!("AmazonSQS.{operation}"));
    }
    let head = builder.body(()).expect("it is valid").into_parts().0;
    Request { head, body: body.into(), caller: Caller::unrestricted(), is_secure: false }
}

impl Node {
    /// The result of an operation, or the type of its error.
    async fn call_as(&self, caller: Caller, operation: &str, input: Value) -> Result<Value, String> {
        let response =
            self.sqs.handle(Request { caller, ..request(Some(operation), "/", input.to_string()) }).await;
        let body: Value = serde_json::from_slice(response.http.body()).expect("it is JSON");
        match body["__type"].as_str() {
            Some(name) => Err(name.trim_start_matches("com.amazonaws.sqs#").to_owned()),
            None => Ok(body),
        }
    }

    async fn call(&self, operation: &str, queue: &str, mut input: Value) -> Result<Value, String> {
        input["QueueUrl"] = queue.into();
        self.call_as(Caller::unrestricted(), operation, input).await
    }

    async fn ok(&self, operation: &str, queue: &str, input: Value) -> Value {
        self.call(operation, queue, input).await.expect(operation)
    }

    async fn create(&self, name: &str, mut attributes: Value) {
        if name.ends_with(".fifo") {
            (attributes["FifoQueue"], attributes["ContentBasedDeduplication"]) =
                ("true".into(), "true".into());
        }
        let input = json!({"QueueName": name, "Attributes": attributes});
        self.call_as(Caller::unrestricted(), "CreateQueue", input).await.expect("it is created");
    }

    /// Sends a message in the group that is named by the first character of its body.
    async fn send(&self, queue: &str, body: &str) -> Result<Value, String> {
        self.call("SendMessage", queue, json!({"MessageBody": body, "MessageGroupId": body[..1]})).await
    }

    async fn send_all(&self, queue: &str, bodies: &[&str]) {
        for body in bodies {
            self.send(queue, body).await.expect("it is sent");
        }
    }

    async fn try_receive(&self, queue: &str, count: u64, wait_s: u64) -> Result<Vec<Value>, String> {
        let input =
            json!({"MaxNumberOfMessages": count, "WaitTimeSeconds": wait_s, "AttributeNames": ["All"]});
        Ok(messages(self.call("ReceiveMessage", queue, input).await?))
    }

    async fn receive(&self, queue: &str, count: u64, wait_s: u64) -> Vec<Value> {
        self.try_receive(queue, count, wait_s).await.expect("it is answered")
    }

    async fn delete(&self, queue: &str, message: &Value) -> Result<Value, String> {
        self.call("DeleteMessage", queue, json!({"ReceiptHandle": message["ReceiptHandle"]})).await
    }

    async fn hide(&self, queue: &str, message: &Value, seconds: u64) -> Result<Value, String> {
        let input = json!({"ReceiptHandle": message["ReceiptHandle"], "VisibilityTimeout": seconds});
        self.call("ChangeMessageVisibility", queue, input).await
    }

    /// The visible, the received and the delayed messages.
    async fn counts(&self, queue: &str) -> [u64; 3] {
        let all = self.ok("GetQueueAttributes", queue, json!({"AttributeNames": ["All"]})).await;
        super::count::COUNTS.map(|name| text(&all["Attributes"][name]).parse().expect("it is a number"))
    }
}

fn messages(mut result: Value) -> Vec<Value> {
    serde_json::from_value(result["Messages"].take()).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("it is a string")
}

fn bodies(messages: &[Value]) -> Vec<&str> {
    messages.iter().map(|message| text(&message["Body"])).collect()
}

fn redrive(target: &str, receives_max: u64) -> String {
    json!({"deadLetterTargetArn": super::attributes::arn(target), "maxReceiveCount": receives_max})
        .to_string()
}

async fn sleep_ms(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}
