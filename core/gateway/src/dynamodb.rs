//! The DynamoDB protocol (JSON 1.0, API version 2012-08-10).
//!
//! | modules | job |
//! |---|---|
//! | `number`, `value`, `item`, `expression`, `legacy` | the data model and the expression language |
//! | `table`, `layout`, `codec`, `catalog` | what is stored where; `layout` states the invariants |
//! | `manage`, `describe`, `tags`, `pricing` | operations on tables |
//! | `get`, `write`, `query`, `batch`, `transact` | operations on items |
//! | `jobs`, `tokens`, `census` | background work |

mod batch;
mod catalog;
mod census;
mod codec;
mod describe;
mod error;
mod expression;
mod get;
mod item;
mod jobs;
mod key_condition;
mod layout;
mod legacy;
mod manage;
mod number;
mod pricing;
mod query;
mod reply;
mod table;
mod tags;
#[cfg(test)]
mod tests;
mod tokens;
mod transact;
mod value;
mod write;

use std::rc::Rc;

use futures_util::future::join3;
use hyper::http::request::Parts;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::catalog::Catalog;
use self::census::Census;
use self::error::{Error, Kind, Result, require};
use self::write::Verb;
use crate::access::{Caller, Directory, Right};
use crate::http::{Front, Observer};
use crate::service::{Refusal, Request, Response, Server, Service};
use crate::store::Turns;
use crate::store::{self, Store};

/// The most JSON objects in a request. Each takes far more memory than text.
const OBJECTS_MAX: usize = 250_000;

/// The DynamoDB gateway of one node.
pub struct DynamoDb {
    store: Store,
    catalog: Catalog,
    census: Census,
    turns: Turns,
    /// A random identity for the leases of jobs.
    node: u64,
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all maps have string keys")
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    require!(
        body.len() <= OBJECTS_MAX || crate::service::count_objects(body) <= OBJECTS_MAX,
        "A request may have at most {OBJECTS_MAX} JSON objects. Send smaller batches"
    );
    serde_json::from_slice(body).map_err(|error| {
        let text = error.to_string();
        if text.starts_with("unknown field") {
            Kind::Validation.error(format!("A parameter is not supported: {text}"))
        } else if error.is_data() || serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok() {
            Kind::Validation.error(format!("One or more parameter values were invalid: {text}"))
        } else {
            Kind::Serialization.error(format!("The request is not valid JSON: {text}"))
        }
    })
}

fn target(head: &Parts) -> &str {
    let target = head.headers.get("x-amz-target").and_then(|target| target.to_str().ok());
    target.and_then(|target| target.strip_prefix("DynamoDB_20120810.")).unwrap_or_default()
}

/// Defines the list of operations and their dispatch from one table.
macro_rules! operations {
    ($($name:literal => $method:ident($($argument:expr),*),)*) => {
        const OPERATIONS: &[&str] = &[$($name),*];

        impl DynamoDb {
            /// Executes an operation, and returns the body of its response.
            async fn call(&self, caller: &Caller, operation: &str, body: &[u8]) -> Result<Vec<u8>> {
                match operation {
                    $($name => {
                        let reply = Box::pin(self.$method(caller, $($argument,)* parse(body)?)).await?;
                        Ok(to_json(&reply))
                    })*
                    _ => Err(Kind::UnknownOperation.error(format!("Unsupported operation: {operation}"))),
                }
            }
        }
    };
}

operations! {
    "BatchGetItem" => batch_get_item(),
    "BatchWriteItem" => batch_write_item(),
    "CreateTable" => create_table(),
    "DeleteItem" => write_item(Verb::Delete),
    "DeleteTable" => delete_table(),
    "DescribeContinuousBackups" => describe_backups(),
    "DescribeTable" => describe_table(),
    "DescribeTimeToLive" => describe_time_to_live(),
    "GetItem" => get_item(),
    "ListTables" => list_tables(),
    "ListTagsOfResource" => list_tags(),
    "PutItem" => write_item(Verb::Put),
    "Query" => query(),
    "Scan" => scan(),
    "TagResource" => tag_resource(),
    "TransactGetItems" => transact_get_items(),
    "TransactWriteItems" => transact_write_items(),
    "UntagResource" => untag_resource(),
    "UpdateContinuousBackups" => update_backups(),
    "UpdateItem" => write_item(Verb::Update),
    "UpdateTable" => update_table(),
    "UpdateTimeToLive" => update_time_to_live(),
}

/// The gateway as an HTTP server. A caller that wraps the service itself compiles all its operations again.
#[inline(never)]
#[must_use]
pub fn server(store: Store, directory: Box<dyn Directory>, observer: Observer) -> Rc<dyn Server> {
    Front::new(DynamoDb::new(store.clone()), store, directory, observer)
}

impl DynamoDb {
    /// A gateway over a store.
    #[must_use]
    pub fn new(store: Store) -> Self {
        let (catalog, node) = (Catalog::new(store.clone()), store.random_below(u64::MAX));
        Self { turns: store.turns(), store, catalog, census: Census::new(), node }
    }

    /// The names of the tables that the caller may read, in order. It costs one request.
    ///
    /// # Errors
    /// The cluster cannot serve the read.
    pub async fn table_names(&self, caller: &Caller) -> Result<Vec<String>, store::Error> {
        let mut names = self.catalog.names().await?;
        names.retain(|name| caller.may(Right::Read, &format!("dynamodb:{name}")));
        Ok(names)
    }

    fn respond(&self, head: &Parts, result: Result<Vec<u8>>) -> Response {
        let (status, body) =
            result.map_or_else(|error| (error.kind.wire().0, error.body()), |body| (200, body));
        let http = hyper::Response::builder()
            .status(status)
            .header(hyper::header::CONTENT_TYPE, "application/x-amz-json-1.0")
            .header("x-amzn-requestid", format!("{:032X}", u128::from_le_bytes(self.store.random())))
            .body(body.into());
        let target = target(head);
        let operation = OPERATIONS.iter().find(|&&name| name == target).unwrap_or(&"Unknown");
        Response { http: http.expect("the status and the headers are valid"), operation }
    }
}

impl Service for DynamoDb {
    const NAME: &'static str = "dynamodb";
    const BODY_BYTES_MAX: usize = 16 << 20;

    async fn handle(&self, Request { head, body, caller, .. }: Request) -> Response {
        let result = match head.method {
            hyper::Method::POST => self.call(&caller, target(&head), &body).await,
            _ => Err(Kind::UnknownOperation.error("The method of a request must be POST")),
        };
        self.respond(&head, result)
    }

    fn refuse(&self, head: &Parts, refusal: &Refusal) -> Response {
        self.respond(head, Err(Error::from(refusal)))
    }

    async fn maintain(&self) {
        join3(self.run_jobs(), self.sweep_tokens(), self.count_large_tables()).await;
    }
}
