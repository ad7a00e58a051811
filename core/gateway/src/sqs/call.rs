//! What all operations share: the request, its rights, and the URLs of queues.

use hyper::header::HOST;
use hyper::http::uri::Authority;
use serde_json::Value;

use super::Sqs;
use super::attributes::{ACCOUNT, is_queue_name};
use super::catalog::no_such_queue;
use super::fault::{Code, Result};
use super::wire::Input;
use crate::access::Right;
use crate::service::Request;

/// Every operation of AWS, including those that are refused.
pub const OPERATIONS: [&str; 23] = [
    "AddPermission",
    "CancelMessageMoveTask",
    "ChangeMessageVisibility",
    "ChangeMessageVisibilityBatch",
    "CreateQueue",
    "DeleteMessage",
    "DeleteMessageBatch",
    "DeleteQueue",
    "GetQueueAttributes",
    "GetQueueUrl",
    "ListDeadLetterSourceQueues",
    "ListMessageMoveTasks",
    "ListQueueTags",
    "ListQueues",
    "PurgeQueue",
    "ReceiveMessage",
    "RemovePermission",
    "SendMessage",
    "SendMessageBatch",
    "SetQueueAttributes",
    "StartMessageMoveTask",
    "TagQueue",
    "UntagQueue",
];

/// Defines the parameters of an operation. An unknown parameter is an error.
macro_rules! parameters {
    ($name:ident { $($(#[$meta:meta])* $field:ident: $type:ty),* $(,)? }) => {
        #[derive(serde::Deserialize)]
        #[serde(rename_all = "PascalCase", deny_unknown_fields)]
        struct $name { $($(#[$meta])* $field: $type),* }
    };
}
pub(super) use parameters;

pub struct Call<'a> {
    pub sqs: &'a Sqs,
    pub request: &'a Request,
    pub input: Input<'a>,
}

impl Call<'_> {
    pub async fn run(&self, operation: &str) -> Result<Value> {
        match operation {
            "ChangeMessageVisibility" => self.change_message_visibility().await,
            "ChangeMessageVisibilityBatch" => self.change_message_visibility_batch().await,
            "CreateQueue" => self.create_queue().await,
            "DeleteMessage" => self.delete_message().await,
            "DeleteMessageBatch" => self.delete_message_batch().await,
            "DeleteQueue" => self.delete_queue().await,
            "GetQueueAttributes" => self.get_queue_attributes().await,
            "GetQueueUrl" => self.get_queue_url().await,
            "ListDeadLetterSourceQueues" => self.list_dead_letter_source_queues().await,
            "ListQueueTags" => self.list_queue_tags().await,
            "ListQueues" => self.list_queues().await,
            "PurgeQueue" => self.purge_queue().await,
            "ReceiveMessage" => self.receive_message().await,
            "SendMessage" => self.send_message().await,
            "SendMessageBatch" => self.send_message_batch().await,
            "SetQueueAttributes" => self.set_queue_attributes().await,
            "TagQueue" => self.tag_queue().await,
            "UntagQueue" => self.untag_queue().await,
            _ => Err(Code::UnsupportedOperation.with(format!("The operation {operation} is not supported."))),
        }
    }

    pub fn may(&self, right: Right, name: &str) -> bool {
        self.request.caller.may(right, &format!("sqs:{name}"))
    }

    pub fn require(&self, right: Right, name: &str) -> Result<()> {
        if self.may(right, name) {
            return Ok(());
        }
        let user = &self.request.caller.name;
        Err(Code::AccessDenied.with(format!("The user {user} lacks the right {right:?} on sqs:{name}.")))
    }

    /// The queue that a URL names, if the caller has a right on it. Only the last segment of the URL counts, so
    /// a URL from one node works on all.
    pub fn queue<'u>(&self, url: &'u str, right: Right) -> Result<&'u str> {
        let name = url.trim_end_matches('/').rsplit('/').next().filter(|name| is_queue_name(name));
        let name = name.ok_or_else(no_such_queue)?;
        self.require(right, name).map(|()| name)
    }

    pub fn url(&self, name: &str) -> String {
        let scheme = if self.request.is_secure { "https" } else { "http" };
        let host =
            self.request.head.headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        format!("{scheme}://{}/{ACCOUNT}/{name}", host.as_ref().map_or("localhost", Authority::as_str))
    }
}
