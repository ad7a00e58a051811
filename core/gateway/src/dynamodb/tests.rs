//! Tests through the JSON protocol, on virtual time.

mod expressions;
mod faults;
mod operations;
mod parsers;
mod settings;

use std::rc::Rc;

use serde_json::{Value as Json, json};
use tokio::task::{JoinHandle, spawn_local};

use super::error::Kind;
use super::{DynamoDb, to_json};
use crate::access::Caller;
use crate::memory::Memory;
use crate::service::Service as _;

/// The table `tab`, in another region and account than the server reports.
const ARN: &str = "arn:aws:dynamodb:eu-west-1:123456789012:table/tab";

/// One gateway, and a client of it.
#[derive(Clone)]
struct Node(Rc<DynamoDb>);

/// The kind of an error and the body of its response.
type Failure = (Kind, Json);

impl Node {
    fn new(memory: &Rc<Memory>) -> Self {
        Self(Rc::new(DynamoDb::new(memory.store())))
    }

    fn maintain(&self) -> JoinHandle<()> {
        let node = self.clone();
        spawn_local(async move { node.0.maintain().await })
    }

    async fn sleep(&self, millis: u64) {
        self.0.store.sleep(millis).await;
    }

    async fn call_as(&self, caller: &Caller, operation: &str, request: &Json) -> Result<Json, Failure> {
        let parse = |body: Vec<u8>| serde_json::from_slice::<Json>(&body).unwrap();
        let result = self.0.call(caller, operation, &to_json(request)).await;
        result.map(parse).map_err(|error| (error.kind, parse(error.body())))
    }

    async fn call(&self, operation: &str, request: &Json) -> Result<Json, Failure> {
        self.call_as(&Caller::unrestricted(), operation, request).await
    }

    /// Retries like an SDK.
    async fn retry(&self, operation: &str, request: &Json) -> Result<Json, Failure> {
        for _ in 0..1_000 {
            match self.call(operation, request).await {
                Err((kind, _)) if kind.is_transient() || kind == Kind::Internal => {}
                result => return result,
            }
        }
        panic!("{operation} keeps failing");
    }

    async fn ok(&self, operation: &str, request: Json) -> Json {
        self.retry(operation, &request)
            .await
            .unwrap_or_else(|error| panic!("{operation} {request}: {error:?}"))
    }

    async fn fails(&self, operation: &str, request: Json, kind: Kind, words: &str) -> Json {
        let (found, body) = self.call(operation, &request).await.expect_err(words);
        assert!(found == kind && body["message"].as_str().unwrap().contains(words), "{words}: {body}");
        body
    }

    async fn put(&self, item: Json) {
        self.ok("PutItem", json!({ "TableName": "tab", "Item": item })).await;
    }

    /// The items of all pages.
    async fn pages(&self, operation: &str, mut request: Json) -> Vec<Json> {
        let mut items = Vec::new();
        loop {
            let page = self.ok(operation, request.clone()).await;
            items.extend(page["Items"].as_array().unwrap().iter().cloned());
            let Some(key) = page.get("LastEvaluatedKey") else { return items };
            request["ExclusiveStartKey"] = key.clone();
        }
    }

    async fn scan(&self, index: Option<&str>) -> Vec<Json> {
        sorted(self.pages("Scan", json!({ "TableName": "tab", "IndexName": index })).await)
    }
}

fn sorted(mut items: Vec<Json>) -> Vec<Json> {
    items.sort_by_cached_key(Json::to_string);
    items
}

fn s(text: impl ToString) -> Json {
    json!({ "S": text.to_string() })
}

fn n(number: impl ToString) -> Json {
    json!({ "N": number.to_string() })
}

fn key(partition: impl ToString, sort: impl ToString) -> Json {
    json!({ "p": s(partition), "k": n(sort) })
}

/// An object with further members.
fn with(mut object: Json, members: Json) -> Json {
    object.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    object
}

fn schema(names: &[&str]) -> Json {
    names
        .iter()
        .zip(["HASH", "RANGE"])
        .map(|(name, role)| json!({ "AttributeName": name, "KeyType": role }))
        .collect()
}

fn definitions(attributes: &[(&str, &str)]) -> Json {
    attributes.iter().map(|(name, kind)| json!({ "AttributeName": name, "AttributeType": kind })).collect()
}

fn index(name: &str, keys: &[&str], projection: &str) -> Json {
    json!({ "IndexName": name, "KeySchema": schema(keys), "Projection": { "ProjectionType": projection } })
}

/// The table `tab` with the keys `p` and `k`.
fn plain_table() -> Json {
    json!({
        "TableName": "tab",
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": schema(&["p", "k"]),
        "AttributeDefinitions": definitions(&[("p", "S"), ("k", "N")]),
    })
}

/// The same with a local and a global index on the attribute `g`.
fn indexed_table() -> Json {
    let indexes = json!({
        "AttributeDefinitions": definitions(&[("p", "S"), ("k", "N"), ("g", "S")]),
        "LocalSecondaryIndexes": [index("local", &["p", "g"], "KEYS_ONLY")],
        "GlobalSecondaryIndexes": [index("global", &["g"], "ALL")],
    });
    with(plain_table(), indexes)
}

/// Adds the global index `late` on the attribute `g`.
fn add_index() -> Json {
    json!({
        "TableName": "tab",
        "AttributeDefinitions": definitions(&[("g", "S")]),
        "GlobalSecondaryIndexUpdates": [{ "Create": index("late", &["g"], "ALL") }],
    })
}

fn set_expiry(is_enabled: bool) -> Json {
    json!({ "TableName": "tab", "TimeToLiveSpecification": { "Enabled": is_enabled, "AttributeName": "e" } })
}

fn set_recovery(is_enabled: bool) -> Json {
    json!({ "TableName": "tab", "PointInTimeRecoverySpecification": { "PointInTimeRecoveryEnabled": is_enabled } })
}
