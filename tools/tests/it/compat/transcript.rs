//! Repeats requests that a release has answered, and compares the replies.
//!
//! `tools/compat/stores/client.py` records them. A step is a JSON object with a `kind` and a `reply`.
//! Strings of Redis, S3 and gRPC stand for bytes, one for each character.
//!
//! | Kind | Request | Reply |
//! |---|---|---|
//! | `redis`, `redis-sorted` | `command` | the value, or the sorted array |
//! | `dynamodb`, `sqs` | `action`, `body` | the response body |
//! | `sqs-drain` | `body` of a receive | all messages of the queue, which are deleted |
//! | `s3` | `method`, `path`, `headers`, `body` | `status`, `headers`, `body` |
//! | `grpc` | `path`, `body` | `status`, `body` |

use std::sync::Arc;
use std::time::Duration;

use pinion_protocol::resp::reply::Value;
use pinion_tools::client::Client;
use pinion_tools::cluster::survey::within;
use pinion_tools::faults::site::{START, Site};
use reqwest::RequestBuilder;
use serde_json::{Map, Value as Json, json};
use tokio::runtime::{Builder, Runtime};

use super::nodes::{self, WAIT_SECONDS};

/// Sends the steps to a node. Panics at the first reply that differs from the recorded one.
pub fn replay(site: &Site, node: usize, steps: &Json, when: &str) {
    assert!(!items(steps).is_empty(), "no requests are recorded {when}");
    let mut clients = Clients::connect(site, node);
    for step in items(steps) {
        if let Some(difference) = difference(&step["reply"], &clients.send(step)) {
            let request = ["kind", "command", "action", "method", "path", "body"].map(|name| &step[name]);
            let request = Json::from_iter(request.into_iter().filter(|part| !part.is_null()).cloned());
            panic!("node {node} {when}: {:.300}\nreply{difference}", request.to_string());
        }
    }
}

/// Describes the first difference. An object may have more fields than the recorded one.
pub fn difference(recorded: &Json, found: &Json) -> Option<String> {
    match (recorded, found) {
        (Json::Object(fields), Json::Object(found_fields)) => {
            // DynamoDB items are data, so they must have no further attribute.
            let is_item = fields.contains_key("id");
            if is_item && fields.len() != found_fields.len() {
                return Some(format!(" is {found}, but the release answered {recorded}"));
            }
            // Release 0.2 did not count the items of a table, and answered 0.
            let counts = ["ItemCount", "TableSizeBytes", "IndexSizeBytes"];
            fields
                .iter()
                .filter(|(name, field)| {
                    !(counts.contains(&name.as_str()) && **field == 0 && found[name].is_u64())
                })
                .find_map(|(name, field)| Some(format!(".{name}{}", difference(field, &found[name])?)))
        }
        // Release 0.2 printed scores with 17 digits.
        (Json::String(old), Json::String(new))
            if old.len() > 17
                && old.contains('.')
                && old.parse::<f64>().is_ok_and(|old| old.to_string() == *new) =>
        {
            None
        }
        (Json::Array(recorded), Json::Array(found)) => {
            // XINFO of release 0.2 lacked this field of a consumer.
            let mut found = found.clone();
            let has_active_time = |fields: &[Json]| fields.get(4).is_some_and(|name| name == "active-time");
            if has_active_time(&found) && !has_active_time(recorded) {
                found.drain(4..6);
            }
            let mut pairs = recorded.iter().zip(&found).enumerate();
            let first = pairs.find_map(|(at, (old, new))| Some(format!("[{at}]{}", difference(old, new)?)));
            let (old, new) = (recorded.len(), found.len());
            first
                .or_else(|| (old != new).then(|| format!(" has {new} items, but the release answered {old}")))
        }
        _ if recorded == found => None,
        _ => Some(format!(
            " is {:.600}, but the release answered {:.600}",
            found.to_string(),
            recorded.to_string()
        )),
    }
}

/// The items of an array, or none.
pub fn items(array: &Json) -> &[Json] {
    array.as_array().map_or(&[], Vec::as_slice)
}

pub fn text(string: &Json) -> &str {
    string.as_str().expect("the field is a string")
}

fn to_bytes(string: &Json) -> Vec<u8> {
    text(string).chars().map(|c| u8::try_from(c).expect("the character stands for a byte")).collect()
}

fn from_bytes(bytes: &[u8]) -> Json {
    Json::String(bytes.iter().copied().map(char::from).collect())
}

fn from_resp(value: Value) -> Json {
    match value {
        Value::Simple(text) => text.into(),
        Value::Error(text) => json!({ "error": text }),
        Value::Int(number) => number.into(),
        Value::Bulk(bytes) => bytes.map_or(Json::Null, |bytes| from_bytes(&bytes)),
        Value::Array(values) => values.into_iter().map(from_resp).collect(),
    }
}

/// Clients for all protocols of one node. They retry only requests that have had no effect.
struct Clients<'a> {
    site: &'a Site,
    node: usize,
    redis: Client,
    http1: reqwest::Client,
    http2: reqwest::Client,
    runtime: Runtime,
}

impl<'a> Clients<'a> {
    fn connect(site: &'a Site, node: usize) -> Self {
        // reqwest needs a provider even for plain HTTP. Only the first call installs it.
        let _ = Arc::unwrap_or_clone(pinion_protocol::tls::provider()).install_default();
        let timeout = Duration::from_secs(WAIT_SECONDS);
        let builder = || reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(timeout);
        Self {
            site,
            node,
            redis: site.connect(node, START).expect("the node accepts connections"),
            http1: builder().pool_max_idle_per_host(0).build().expect("the options are valid"),
            http2: builder().http2_prior_knowledge().build().expect("the options are valid"),
            runtime: Builder::new_current_thread().enable_all().build().expect("the runtime starts"),
        }
    }

    fn send(&mut self, step: &Json) -> Json {
        let body = &step["body"];
        match text(&step["kind"]) {
            "redis" => self.redis(&step["command"]),
            "redis-sorted" => {
                let mut reply = self.redis(&step["command"]);
                if let Some(strings) = reply.as_array_mut() {
                    strings.sort_by(|a, b| text(a).cmp(text(b)));
                }
                reply
            }
            gateway @ ("dynamodb" | "sqs") => self.aws(gateway, text(&step["action"]), body),
            "sqs-drain" => self.drain(body),
            "s3" => {
                let method = text(&step["method"]).parse().expect("the method is valid");
                let mut request = self.http1.request(method, self.url("s3", text(&step["path"])));
                for (name, value) in step["headers"].as_object().expect("the headers are an object") {
                    request = request.header(name, text(value));
                }
                let mut reply = self.http(&request.header("authorization", "any").body(to_bytes(body)));
                // An error has this further field, which differs each time.
                let id = format!("<RequestId>{}</RequestId>", text(&reply["headers"]["x-amz-request-id"]));
                reply["body"] = text(&reply["body"]).replace(&id, "").into();
                reply
            }
            "grpc" => {
                let request = self.http2.post(self.url("grpc", text(&step["path"])));
                self.http(&request.header("content-type", "application/grpc").body(to_bytes(body)))
            }
            kind => panic!("unknown kind of step: {kind}"),
        }
    }

    fn redis(&mut self, command: &Json) -> Json {
        let words: Vec<Vec<u8>> = items(command).iter().map(to_bytes).collect();
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let attempt = || match self.redis.call(&words).expect("the node replies") {
            Value::Error(text) if text.starts_with("TRYAGAIN") => Err(text),
            reply => Ok(reply),
        };
        from_resp(within(WAIT_SECONDS, attempt).unwrap_or_else(Value::Error))
    }

    fn url(&self, gateway: &str, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", nodes::gateway_port(self.site, self.node, gateway))
    }

    fn http(&self, request: &RequestBuilder) -> Json {
        const GRPC_UNAVAILABLE: &str = "14";
        let exchange = async || {
            let response = request.try_clone().expect("the body is in memory").send().await?;
            let headers = response.headers().iter();
            let headers =
                Map::from_iter(headers.map(|(name, it)| (name.to_string(), from_bytes(it.as_bytes()))));
            let (status, body) = (response.status().as_u16(), from_bytes(&response.bytes().await?));
            reqwest::Result::Ok(json!({ "status": status, "headers": headers, "body": body }))
        };
        let attempt = || match self.runtime.block_on(exchange()) {
            Ok(it) if it["status"] == 503 || it["headers"]["grpc-status"] == GRPC_UNAVAILABLE => {
                Err(it.to_string())
            }
            Ok(response) => Ok(response),
            Err(error) if error.is_connect() => Err(error.to_string()),
            Err(error) => panic!("{request:?}: {error:?}"),
        };
        within(WAIT_SECONDS, attempt).unwrap_or_else(|error| panic!("{request:?}: {error}"))
    }

    fn aws(&self, gateway: &str, action: &str, body: &Json) -> Json {
        let service = if gateway == "sqs" { "AmazonSQS" } else { "DynamoDB_20120810" };
        let request = (self.http1.post(self.url(gateway, "/")).body(body.to_string()))
            .header("authorization", "any")
            .header("content-type", "application/x-amz-json-1.0")
            .header("x-amz-target", format!("{service}.{action}"));
        let response = self.http(&request);
        assert_eq!(response["status"], 200, "{action} {body}: {response}");
        serde_json::from_slice(&to_bytes(&response["body"])).expect("the response is JSON")
    }

    fn drain(&self, receive: &Json) -> Json {
        let mut messages = Vec::new();
        while let batch @ [_, ..] = items(&self.aws("sqs", "ReceiveMessage", receive)["Messages"]) {
            for message in batch {
                let delete =
                    json!({ "QueueUrl": receive["QueueUrl"], "ReceiptHandle": message["ReceiptHandle"] });
                self.aws("sqs", "DeleteMessage", &delete);
            }
            messages.extend_from_slice(batch);
        }
        // Only the messages of one group have an order. The sort is stable, and keeps it.
        messages
            .sort_by_key(|it| text(it["Attributes"].get("MessageGroupId").unwrap_or(&it["Body"])).to_owned());
        messages.into()
    }
}

#[test]
fn a_reply_may_differ_only_by_new_fields() {
    let recorded = json!({ "list": [1, { "id": "a" }] });
    assert_eq!(difference(&recorded, &json!({ "list": [1, { "id": "a" }], "new": 0 })), None);
    for list in [
        json!(null),
        json!([1]),
        json!([1, { "id": "b" }]),
        json!([1, { "id": "a" }, 2]),
        json!([1, { "id": "a", "attribute": 0 }]),
    ] {
        assert!(difference(&recorded, &json!({ "list": list })).is_some(), "{list}");
    }
}
