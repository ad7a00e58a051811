//! The operations on messages. A single operation runs as a batch of one.

use serde_json::{Value, json};

use super::attributes::{self, MESSAGE_BYTES_MAX, VISIBILITY_S_MAX, WAIT_S_MAX, is_fifo, is_word};
use super::call::{Call, parameters};
use super::claim::RECEIVE_MAX;
use super::fault::{Code, Fault, Result};
use super::layout::{Entry, Receipt, id_of};
use super::message::{Submitted, check_id, sequence_number, uuid};
use super::partition::Open;
use super::receive::Poll;
use super::send::Outgoing;
use super::settle::Action;
use super::wire::in_range;
use crate::access::Right;

const BATCH_MAX: usize = 10;
/// The most attribute names that a receive can ask for.
const NAMES_MAX: usize = 100;
const SYSTEM_ATTRIBUTES: [&str; 10] = [
    "All",
    "ApproximateFirstReceiveTimestamp",
    "ApproximateReceiveCount",
    "AWSTraceHeader",
    "DeadLetterQueueSourceArn",
    "MessageDeduplicationId",
    "MessageGroupId",
    "SenderId",
    "SentTimestamp",
    "SequenceNumber",
];

fn check_batch(ids: &[&str]) -> Result<()> {
    if ids.is_empty() {
        Err(Code::EmptyBatchRequest.with("A batch must have at least one entry."))
    } else if ids.len() > BATCH_MAX {
        Err(Code::TooManyEntriesInBatchRequest.with("A batch can have at most 10 entries."))
    } else if !ids.iter().all(|id| is_word(id)) {
        Err(Code::InvalidBatchEntryId
            .with("The Id of an entry has 1 to 80 letters, digits, hyphens or underscores."))
    } else if let Some(index) = (0..ids.len()).find(|&index| ids[..index].contains(&ids[index])) {
        Err(Code::BatchEntryIdsNotDistinct.with(format!("Id {} is repeated.", ids[index])))
    } else {
        Ok(())
    }
}

fn batch_result(ids: &[&str], results: Vec<Result<Value>>) -> Value {
    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for (id, result) in ids.iter().zip(results) {
        match result {
            Ok(mut value) => {
                value["Id"] = json!(id);
                successful.push(value);
            }
            Err(Fault { code, message, .. }) => failed
                .push(json!({"Id": id, "SenderFault": code.is_senders(), "Code": code.query_name(), "Message": message})),
        }
    }
    json!({"Successful": successful, "Failed": failed})
}

/// Puts the results of the valid entries back among the errors of the others.
fn merge<T, U>(
    checked: Vec<Result<T>>,
    results: Vec<U>,
    finish: impl Fn(T, U) -> Result<Value>,
) -> Vec<Result<Value>> {
    let mut results = results.into_iter();
    let merged = checked.into_iter().filter_map(|checked| match checked {
        Ok(valid) => results.next().map(|result| finish(valid, result)),
        Err(fault) => Some(Err(fault)),
    });
    merged.collect()
}

fn deletion(handle: &str) -> Result<(Receipt, Action)> {
    Ok((Receipt::parse(handle)?, Action::Delete))
}

fn visibility_change(handle: &str, seconds: Option<i64>) -> Result<(Receipt, Action)> {
    let seconds = in_range("VisibilityTimeout", seconds, 0..=VISIBILITY_S_MAX)?;
    Ok((Receipt::parse(handle)?, Action::Hide(seconds.ok_or_else(|| Fault::missing("VisibilityTimeout"))?)))
}

impl Call<'_> {
    async fn send(&self, name: &str, entries: &[Submitted]) -> Result<Vec<Result<Value>>> {
        let work = async |open: &Open| {
            self.sqs.store.check_room()?;
            let checked: Vec<_> =
                entries.iter().map(|entry| entry.check(&open.settings, &self.request.caller.name)).collect();
            let sent = self.sqs.now();
            let outgoing = checked.iter().zip(entries).filter_map(|(checked, submitted)| {
                let checked = checked.as_ref().ok()?;
                let (id, bytes, due) =
                    (self.sqs.random_id(), submitted.bytes(), sent.due_in(checked.delay_s));
                let entry = Entry { id, bytes, sent, due, ..Entry::default() };
                Some(Outgoing { message: &checked.message, entry, token: checked.token })
            });
            let accepted = self.sqs.send(open, &Vec::from_iter(outgoing)).await?;
            Ok(merge(checked, accepted, |checked, (id, sequence)| {
                let mut result = checked.checksums;
                result["MessageId"] = uuid(id).into();
                if open.settings.is_fifo {
                    result["SequenceNumber"] = sequence_number(sequence).into();
                }
                Ok(result)
            }))
        };
        self.sqs.with_queue(name, work).await
    }

    pub async fn send_message(&self) -> Result<Value> {
        let mut message: Submitted = self.input.parse()?;
        let url = message.queue_url.take().ok_or_else(|| Fault::missing("QueueUrl"))?;
        if message.id.is_some() {
            return Err(Fault::invalid("Only an entry of a batch has an Id."));
        }
        self.send(self.queue(&url, Right::Write)?, &[message]).await?.swap_remove(0)
    }

    pub async fn send_message_batch(&self) -> Result<Value> {
        parameters!(Batch { queue_url: String, #[serde(default)] entries: Vec<Submitted> });
        let Batch { queue_url, entries } = self.input.parse()?;
        let name = self.queue(&queue_url, Right::Write)?;
        let ids: Vec<_> = entries.iter().map(|entry| entry.id.as_deref().unwrap_or_default()).collect();
        check_batch(&ids)?;
        if entries.iter().any(|entry| entry.queue_url.is_some()) {
            return Err(Fault::invalid("An entry of a batch has no QueueUrl."));
        }
        if entries.iter().map(Submitted::bytes).sum::<u64>() > MESSAGE_BYTES_MAX {
            return Err(Code::BatchRequestTooLong
                .with(format!("A batch can have at most {MESSAGE_BYTES_MAX} bytes.")));
        }
        Ok(batch_result(&ids, self.send(name, &entries).await?))
    }

    pub async fn receive_message(&self) -> Result<Value> {
        parameters!(Receive {
            queue_url: String,
            attribute_names: Option<Vec<String>>,
            message_system_attribute_names: Option<Vec<String>>,
            message_attribute_names: Option<Vec<String>>,
            max_number_of_messages: Option<i64>,
            visibility_timeout: Option<i64>,
            wait_time_seconds: Option<i64>,
            receive_request_attempt_id: Option<String>,
        });
        let input: Receive = self.input.parse()?;
        let name = self.queue(&input.queue_url, Right::Read)?;
        self.require(Right::Write, name)?;
        let system: Vec<_> = [input.attribute_names, input.message_system_attribute_names]
            .into_iter()
            .flatten()
            .flatten()
            .collect();
        let patterns = input.message_attribute_names.unwrap_or_default();
        if system.len() + patterns.len() > NAMES_MAX {
            return Err(Fault::invalid(format!(
                "A receive can ask for at most {NAMES_MAX} attribute names."
            )));
        }
        // The SDKs declare `AttributeNames` as a list of queue attributes, so those are valid and match nothing.
        let is_known = |name: &str| SYSTEM_ATTRIBUTES.contains(&name) || attributes::is_known(name);
        if let Some(unknown) = system.iter().find(|name| !is_known(name)) {
            return Err(Code::InvalidAttributeName.with(format!("Unknown Attribute {unknown}.")));
        }
        let attempt = input.receive_request_attempt_id.as_deref();
        attempt.map_or(Ok(()), |id| check_id("ReceiveRequestAttemptId", id))?;
        let poll = Poll {
            count_max: in_range("MaxNumberOfMessages", input.max_number_of_messages, 1..=RECEIVE_MAX as u64)?
                .unwrap_or(1) as usize,
            visibility_s: in_range("VisibilityTimeout", input.visibility_timeout, 0..=VISIBILITY_S_MAX)?,
            wait_s: in_range("WaitTimeSeconds", input.wait_time_seconds, 0..=WAIT_S_MAX)?,
            // AWS defines it for FIFO queues only, and some clients send it to all queues.
            attempt: attempt.filter(|_| is_fifo(name)).map(|id| id_of(&["receive", id])),
        };
        let (deliveries, mut result) = (self.sqs.receive(name, poll, self.request).await?, json!({}));
        if !deliveries.is_empty() {
            result["Messages"] =
                deliveries.into_iter().map(|delivery| delivery.describe(&system, &patterns)).collect();
        }
        Ok(result)
    }

    async fn settle(&self, url: &str, actions: Vec<Result<(Receipt, Action)>>) -> Result<Vec<Result<Value>>> {
        let valid: Vec<_> = actions.iter().flatten().cloned().collect();
        let results = self.sqs.settle(self.queue(url, Right::Write)?, &valid).await?;
        Ok(merge(actions, results, |_, result| result.map(|()| Value::Null)))
    }

    pub async fn delete_message(&self) -> Result<Value> {
        parameters!(Delete { queue_url: String, receipt_handle: String });
        let Delete { queue_url, receipt_handle } = self.input.parse()?;
        self.settle(&queue_url, vec![deletion(&receipt_handle)]).await?.swap_remove(0)
    }

    pub async fn delete_message_batch(&self) -> Result<Value> {
        parameters!(Delete { id: String, receipt_handle: String });
        parameters!(Batch { queue_url: String, #[serde(default)] entries: Vec<Delete> });
        let Batch { queue_url, entries } = self.input.parse()?;
        let ids: Vec<_> = entries.iter().map(|entry| entry.id.as_str()).collect();
        check_batch(&ids)?;
        let actions = entries.iter().map(|entry| deletion(&entry.receipt_handle));
        Ok(batch_result(&ids, self.settle(&queue_url, actions.collect()).await?))
    }

    pub async fn change_message_visibility(&self) -> Result<Value> {
        parameters!(Change { queue_url: String, receipt_handle: String, visibility_timeout: Option<i64> });
        let Change { queue_url, receipt_handle, visibility_timeout } = self.input.parse()?;
        self.settle(&queue_url, vec![visibility_change(&receipt_handle, visibility_timeout)])
            .await?
            .swap_remove(0)
    }

    pub async fn change_message_visibility_batch(&self) -> Result<Value> {
        parameters!(Change { id: String, receipt_handle: String, visibility_timeout: Option<i64> });
        parameters!(Batch { queue_url: String, #[serde(default)] entries: Vec<Change> });
        let Batch { queue_url, entries } = self.input.parse()?;
        let ids: Vec<_> = entries.iter().map(|entry| entry.id.as_str()).collect();
        check_batch(&ids)?;
        let actions =
            entries.iter().map(|entry| visibility_change(&entry.receipt_handle, entry.visibility_timeout));
        Ok(batch_result(&ids, self.settle(&queue_url, actions.collect()).await?))
    }
}
