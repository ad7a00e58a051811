//! The attributes of a queue: their defaults, their validation and their meaning.

use std::collections::BTreeMap;

use pinion_io::collect::CollectTree as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::fault::{Code, Fault, Result};
use super::layout::Queue;

pub const ACCOUNT: &str = "000000000000";
pub const DELAY_S_MAX: u64 = 900;
pub const MESSAGE_BYTES_MAX: u64 = 1 << 20;
pub const VISIBILITY_S_MAX: u64 = 43_200;
pub const WAIT_S_MAX: u64 = 20;
const POLICY_BYTES_MAX: usize = 4096;

pub type Attributes = BTreeMap<String, String>;

/// The name, the minimum, the maximum and the default.
const NUMBERS: [(&str, u64, u64, u64); 5] = [
    ("DelaySeconds", 0, DELAY_S_MAX, 0),
    ("MaximumMessageSize", 1024, MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX),
    ("MessageRetentionPeriod", 60, 1_209_600, 345_600),
    ("ReceiveMessageWaitTimeSeconds", 0, WAIT_S_MAX, 0),
    ("VisibilityTimeout", 0, VISIBILITY_S_MAX, 30),
];

/// The attributes of FIFO queues and their values. The first value is the default.
const FIFO_CHOICES: [(&str, &[&str]); 4] = [
    ("FifoQueue", &["true"]),
    ("ContentBasedDeduplication", &["false", "true"]),
    ("DeduplicationScope", &["queue", "messageGroup"]),
    ("FifoThroughputLimit", &["perQueue", "perMessageGroupId"]),
];

const POLICIES: [&str; 2] = ["RedrivePolicy", "RedriveAllowPolicy"];
const UNSUPPORTED: [&str; 3] = ["Policy", "KmsMasterKeyId", "SqsManagedSseEnabled"];
/// A number without a default. It has no effect, because no queue has a KMS key.
const KEY_REUSE: (&str, u64, u64, u64) = ("KmsDataKeyReusePeriodSeconds", 60, 86_400, 0);

/// Whether AWS has a queue attribute of this name that can be set.
pub fn is_known(name: &str) -> bool {
    let names = NUMBERS.map(|row| row.0).into_iter().chain(FIFO_CHOICES.map(|row| row.0));
    names.chain(POLICIES).chain(UNSUPPORTED).chain([KEY_REUSE.0]).any(|known| known == name)
}

pub fn is_fifo(name: &str) -> bool {
    name.ends_with(".fifo")
}

/// Whether a text has the form of a queue name without its suffix, or of the id of a batch entry.
pub fn is_word(text: &str) -> bool {
    (1..=80).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

pub fn is_queue_name(name: &str) -> bool {
    name.len() <= 80 && is_word(name.strip_suffix(".fifo").unwrap_or(name))
}

pub fn arn(name: &str) -> String {
    format!("arn:aws:sqs:us-east-1:{ACCOUNT}:{name}")
}

/// The queue that an ARN names. A cluster has one namespace, so any region and account are accepted.
fn name_in(arn: &str) -> Option<&str> {
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "sqs", _, _, name]
            if arn.len() <= 200 && arn.bytes().all(|byte| byte.is_ascii_graphic()) =>
        {
            Some(name).filter(|name| is_queue_name(name))
        }
        _ => None,
    }
}

pub fn defaults(queue_name: &str) -> Attributes {
    let numbers = NUMBERS.map(|(name, .., default)| (name.to_owned(), default.to_string()));
    let choices = FIFO_CHOICES.map(|(name, values)| (name.to_owned(), values[0].to_owned()));
    numbers.into_iter().chain(choices.into_iter().filter(|_| is_fifo(queue_name))).collect_tree()
}

pub struct Redrive {
    pub target: String,
    pub receives_max: u64,
}

fn parse_policy<T: DeserializeOwned>(text: &str) -> Option<T> {
    (text.len() <= POLICY_BYTES_MAX).then(|| serde_json::from_str(text).ok()).flatten()
}

/// The dead-letter queue of a valid `RedrivePolicy`.
pub fn redrive_target(policy: &str) -> Option<String> {
    parse_redrive(policy).map(|parsed| parsed.0.target)
}

/// Parses a `RedrivePolicy`, and returns its normal form too.
fn parse_redrive(text: &str) -> Option<(Redrive, String)> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct Policy {
        dead_letter_target_arn: String,
        max_receive_count: Option<Value>,
    }
    let policy: Policy = parse_policy(text)?;
    let count = match policy.max_receive_count {
        None => Some(10),
        Some(Value::String(count)) => count.parse().ok(),
        Some(count) => count.as_u64(),
    };
    let receives_max = count.filter(|count| (1..=1000).contains(count))?;
    let normal =
        json!({"deadLetterTargetArn": policy.dead_letter_target_arn, "maxReceiveCount": receives_max});
    let target = name_in(&policy.dead_letter_target_arn)?.to_owned();
    Some((Redrive { target, receives_max }, normal.to_string()))
}

/// Parses a `RedriveAllowPolicy`. Returns whether it allows a source queue, and its normal form.
fn parse_redrive_allow(text: &str, source: &str) -> Option<(bool, String)> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct Policy {
        redrive_permission: String,
        #[serde(default)]
        source_queue_arns: Vec<String>,
    }
    let Policy { redrive_permission: permission, source_queue_arns: arns } = parse_policy(text)?;
    let sources: Vec<&str> = arns.iter().map(|arn| name_in(arn)).collect::<Option<_>>()?;
    let mut normal = json!({"redrivePermission": permission});
    let is_allowed = match (permission.as_str(), sources.len()) {
        ("allowAll", 0) => true,
        ("denyAll", 0) => false,
        ("byQueue", 1..=10) => {
            normal["sourceQueueArns"] = json!(arns);
            sources.contains(&source)
        }
        _ => return None,
    };
    Some((is_allowed, normal.to_string()))
}

/// The normal form of a value, or `None` if it unsets the attribute.
fn normalize(queue_name: &str, name: &str, value: &str) -> Result<Option<String>> {
    let invalid = |rule: &str| Code::InvalidAttributeValue.with(format!("Invalid value for {name}: {rule}."));
    if let Some((_, min, max, _)) = NUMBERS.iter().chain([&KEY_REUSE]).find(|row| row.0 == name) {
        let number = value.parse().ok().filter(|number| (*min..=*max).contains(number));
        let number = number.ok_or_else(|| invalid(&format!("give an integer from {min} to {max}")))?;
        return Ok(Some(number.to_string()));
    }
    if is_fifo(queue_name)
        && let Some((_, values)) = FIFO_CHOICES.iter().find(|row| row.0 == name)
    {
        let choice = values.iter().find(|choice| choice.eq_ignore_ascii_case(value));
        return Ok(Some(
            (*choice.ok_or_else(|| invalid(&format!("give {}", values.join(" or "))))?).to_owned(),
        ));
    }
    let policy_rule =
        |rule: &str| Fault::invalid(format!("Invalid value for {name}: give a JSON object with {rule}."));
    match name {
        "FifoQueue" | "SqsManagedSseEnabled" if value.eq_ignore_ascii_case("false") => Ok(None),
        "RedrivePolicy" | "RedriveAllowPolicy" | "Policy" | "KmsMasterKeyId" if value.is_empty() => Ok(None),
        "FifoQueue" => Err(Fault::invalid("The name of a FIFO queue must end with .fifo.")),
        "RedrivePolicy" => parse_redrive(value)
            .map(|parsed| Some(parsed.1))
            .ok_or_else(|| policy_rule("a deadLetterTargetArn and a maxReceiveCount from 1 to 1000")),
        "RedriveAllowPolicy" => {
            parse_redrive_allow(value, "").map(|parsed| Some(parsed.1)).ok_or_else(|| {
                policy_rule("a redrivePermission: allowAll, denyAll, or byQueue with 1 to 10 sourceQueueArns")
            })
        }
        _ if UNSUPPORTED.contains(&name) => Err(Code::UnsupportedOperation.with(format!(
            "The attribute {name} is not supported. Access rights and encryption are settings of the server."
        ))),
        _ => Err(Code::InvalidAttributeName.with(format!("Unknown Attribute {name}."))),
    }
}

/// Validates changes, and returns the attributes with them.
pub fn changed(queue_name: &str, attributes: &Attributes, changes: &Attributes) -> Result<Attributes> {
    let mut attributes = attributes.clone();
    for (name, value) in changes {
        match normalize(queue_name, name, value)? {
            Some(value) => attributes.insert(name.clone(), value),
            None => attributes.remove(name),
        };
    }
    let is = |name: &str, value: &str| attributes.get(name).is_some_and(|set| set == value);
    if is("FifoThroughputLimit", "perMessageGroupId") && is("DeduplicationScope", "queue") {
        let why = "FifoThroughputLimit can be perMessageGroupId only if DeduplicationScope is messageGroup.";
        return Err(Code::InvalidAttributeValue.with(why));
    }
    Ok(attributes)
}

/// Checks that `target` can be the dead-letter queue of the queue `source`.
pub fn check_dead_letter_queue(source: &str, target: Option<&Queue>) -> Result<()> {
    let allows = |policy: &String| parse_redrive_allow(policy, source).is_some_and(|parsed| parsed.0);
    let why = match target {
        None => "does not exist",
        Some(target) if target.name == source => "is the queue itself",
        Some(target) if is_fifo(&target.name) != is_fifo(source) => "must be of the same type as the queue",
        Some(target) if target.attributes.get("RedriveAllowPolicy").is_none_or(allows) => return Ok(()),
        Some(_) => "has a RedriveAllowPolicy that excludes the queue",
    };
    Err(Fault::invalid(format!("Invalid value for RedrivePolicy: the dead-letter queue {why}.")))
}

/// The attributes of a queue, parsed.
pub struct Settings {
    pub is_fifo: bool,
    pub delay_s: u64,
    pub message_bytes_max: u64,
    pub retention_s: u64,
    pub wait_s: u64,
    pub visibility_s: u64,
    pub deduplicates_by_content: bool,
    pub deduplicates_per_group: bool,
    pub redrive: Option<Redrive>,
}

impl Settings {
    pub fn of(queue: &Queue) -> Self {
        let text = |name: &str| queue.attributes.get(name).map_or("", String::as_str);
        let [delay_s, message_bytes_max, retention_s, wait_s, visibility_s] =
            NUMBERS.map(|(name, .., default)| text(name).parse().unwrap_or(default));
        Self {
            is_fifo: is_fifo(&queue.name),
            delay_s,
            message_bytes_max,
            retention_s,
            wait_s,
            visibility_s,
            deduplicates_by_content: text("ContentBasedDeduplication") == "true",
            deduplicates_per_group: text("DeduplicationScope") == "messageGroup",
            redrive: parse_redrive(text("RedrivePolicy")).map(|parsed| parsed.0),
        }
    }
}
