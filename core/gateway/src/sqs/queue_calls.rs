//! The operations on queues.

use serde_json::{Value, json};

use super::attributes::{self, ACCOUNT, Attributes, Settings, arn, is_fifo, is_queue_name};
use super::call::{Call, parameters};
use super::catalog::no_such_queue;
use super::count::COUNTS;
use super::fault::{Code, Fault, Result};
use super::layout::Queue;
use super::partition::Open;
use super::wire::{in_range, is_xml_char};
use crate::access::Right;

const TAGS_MAX: usize = 50;
const LISTED_MAX: u64 = 1000;

parameters!(OnQueue { queue_url: String });

fn check_tags(tags: &Attributes) -> Result<()> {
    let fits = |text: &str, chars_max| text.chars().count() <= chars_max && text.chars().all(is_xml_char);
    if tags.len() <= TAGS_MAX
        && tags.iter().all(|(key, value)| !key.is_empty() && fits(key, 128) && fits(value, 256))
    {
        return Ok(());
    }
    Err(Fault::invalid(
        "A queue can have 50 tags. A key has 1 to 128 printable characters, and a value up to 256.",
    ))
}

/// An object with one field, which is left out if it is empty.
fn unless_empty(field: &str, map: &Attributes) -> Value {
    if map.is_empty() { json!({}) } else { json!({field: map}) }
}

impl Call<'_> {
    /// A redrive policy writes to the dead-letter queue on behalf of the user who sets it.
    fn require_redrive_right(&self, attributes: &Attributes) -> Result<()> {
        let target = attributes.get("RedrivePolicy").and_then(|policy| attributes::redrive_target(policy));
        target.map_or(Ok(()), |target| self.require(Right::Write, &target))
    }

    pub async fn create_queue(&self) -> Result<Value> {
        parameters!(Create {
            queue_name: String,
            attributes: Option<Attributes>,
            #[serde(alias = "tags")]
            tags: Option<Attributes>,
        });
        let Create { queue_name: name, attributes, tags } = self.input.parse()?;
        let (attributes, tags) = (attributes.unwrap_or_default(), tags.unwrap_or_default());
        if !is_queue_name(&name) {
            return Err(Fault::invalid("A queue name has 1 to 80 letters, digits, hyphens or underscores."));
        }
        self.require(Right::Manage, &name)?;
        if is_fifo(&name)
            && !attributes.get("FifoQueue").is_some_and(|value| value.eq_ignore_ascii_case("true"))
        {
            return Err(Fault::invalid(
                "A queue whose name ends with .fifo needs the attribute FifoQueue=true.",
            ));
        }
        check_tags(&tags)?;
        self.require_redrive_right(&attributes)?;
        self.sqs.create(&name, &attributes, &tags).await?;
        Ok(json!({"QueueUrl": self.url(&name)}))
    }

    pub async fn get_queue_url(&self) -> Result<Value> {
        parameters!(Get { queue_name: String, #[serde(rename = "QueueOwnerAWSAccountId")] owner: Option<String> });
        let Get { queue_name: name, owner } = self.input.parse()?;
        if !is_queue_name(&name) || owner.is_some_and(|owner| owner != ACCOUNT) {
            return Err(no_such_queue());
        }
        // A user who may only send needs the URL too.
        self.require(Right::Write, &name).or_else(|_| self.require(Right::Read, &name))?;
        self.sqs.load(&name).await?.ok_or_else(no_such_queue)?;
        Ok(json!({"QueueUrl": self.url(&name)}))
    }

    pub async fn delete_queue(&self) -> Result<Value> {
        let OnQueue { queue_url } = self.input.parse()?;
        self.sqs.destroy(self.queue(&queue_url, Right::Manage)?).await.map(|()| Value::Null)
    }

    pub async fn purge_queue(&self) -> Result<Value> {
        let OnQueue { queue_url } = self.input.parse()?;
        self.sqs.purge(self.queue(&queue_url, Right::Manage)?).await.map(|()| Value::Null)
    }

    pub async fn set_queue_attributes(&self) -> Result<Value> {
        parameters!(Set { queue_url: String, attributes: Attributes });
        let Set { queue_url, attributes } = self.input.parse()?;
        let name = self.queue(&queue_url, Right::Manage)?;
        self.require_redrive_right(&attributes)?;
        self.sqs.configure(name, &attributes).await.map(|()| Value::Null)
    }

    pub async fn get_queue_attributes(&self) -> Result<Value> {
        parameters!(Get { queue_url: String, attribute_names: Option<Vec<String>> });
        let Get { queue_url, attribute_names } = self.input.parse()?;
        let (name, asked) = (self.queue(&queue_url, Right::Read)?, attribute_names.unwrap_or_default());
        let is_asked = |name: &str| asked.iter().any(|asked| asked == "All" || asked == name);
        self.sqs.load(name).await?.ok_or_else(no_such_queue)?;
        let describe = async |open: &Open| {
            let counts = if COUNTS.into_iter().any(is_asked) { self.sqs.count(open).await? } else { [0; 3] };
            let times = [
                ("CreatedTimestamp", open.queue.created_ms),
                ("LastModifiedTimestamp", open.queue.modified_ms),
            ];
            let numbers =
                COUNTS.into_iter().zip(counts).chain(times.map(|(name, millis)| (name, millis / 1000)));
            let mut all = open.queue.attributes.clone();
            all.extend(numbers.map(|(name, number)| (name.to_owned(), number.to_string())));
            all.insert("QueueArn".to_owned(), arn(name));
            all.insert("SqsManagedSseEnabled".to_owned(), "false".to_owned());
            Ok(all)
        };
        let mut all = self.sqs.with_queue(name, describe).await?;
        let is_unknown =
            |name: &&String| *name != "All" && !all.contains_key(*name) && !attributes::is_known(name);
        if let Some(unknown) = asked.iter().find(is_unknown) {
            return Err(Code::InvalidAttributeName.with(format!("Unknown Attribute {unknown}.")));
        }
        all.retain(|name, _| is_asked(name));
        Ok(unless_empty("Attributes", &all))
    }

    /// A page of the URLs of the queues that the caller may read. Its token is the last name.
    async fn page(
        &self,
        field: &str,
        prefix: &str,
        (token, count_max): (Option<String>, Option<i64>),
        filter: impl Fn(&Queue) -> bool,
    ) -> Result<Value> {
        let asked = in_range("MaxResults", count_max, 1..=LISTED_MAX)?;
        if token.as_ref().is_some_and(|token| !is_queue_name(token)) {
            return Err(Fault::invalid("The NextToken is not valid."));
        }
        let count_max = asked.unwrap_or(LISTED_MAX) as usize;
        let filter = |queue: &Queue| self.may(Right::Read, &queue.name) && filter(queue);
        let queues = self.sqs.list(prefix, &token.unwrap_or_default(), count_max + 1, filter).await?;
        let mut page = json!({});
        if asked.is_some() && queues.len() > count_max {
            page["NextToken"] = json!(queues[count_max - 1].name);
        }
        // Only the list of source queues is a required field.
        if !queues.is_empty() || field == "queueUrls" {
            page[field] = queues.iter().take(count_max).map(|queue| self.url(&queue.name)).collect();
        }
        Ok(page)
    }

    pub async fn list_queues(&self) -> Result<Value> {
        parameters!(List { queue_name_prefix: Option<String>, next_token: Option<String>, max_results: Option<i64> });
        let List { queue_name_prefix, next_token, max_results } = self.input.parse()?;
        // No name has 81 characters, so a longer prefix matches the same.
        let prefix: String = queue_name_prefix.unwrap_or_default().chars().take(81).collect();
        self.page("QueueUrls", &prefix, (next_token, max_results), |_| true).await
    }

    pub async fn list_dead_letter_source_queues(&self) -> Result<Value> {
        parameters!(List { queue_url: String, next_token: Option<String>, max_results: Option<i64> });
        let List { queue_url, next_token, max_results } = self.input.parse()?;
        let name = self.queue(&queue_url, Right::Read)?;
        self.sqs.load(name).await?.ok_or_else(no_such_queue)?;
        let is_source =
            |queue: &Queue| Settings::of(queue).redrive.is_some_and(|redrive| redrive.target == name);
        self.page("queueUrls", "", (next_token, max_results), is_source).await
    }

    pub async fn list_queue_tags(&self) -> Result<Value> {
        let OnQueue { queue_url } = self.input.parse()?;
        Ok(unless_empty("Tags", &self.sqs.tags(self.queue(&queue_url, Right::Read)?, |_| Ok(())).await?))
    }

    pub async fn tag_queue(&self) -> Result<Value> {
        parameters!(Tag { queue_url: String, tags: Attributes });
        let Tag { queue_url, tags: added } = self.input.parse()?;
        let add = |tags: &mut Attributes| {
            tags.extend(added.clone());
            if added.is_empty() { Err(Fault::missing("Tags")) } else { check_tags(tags) }
        };
        self.sqs.tags(self.queue(&queue_url, Right::Manage)?, add).await.map(|_| Value::Null)
    }

    pub async fn untag_queue(&self) -> Result<Value> {
        parameters!(Untag { queue_url: String, tag_keys: Vec<String> });
        let Untag { queue_url, tag_keys } = self.input.parse()?;
        let remove = |tags: &mut Attributes| {
            tag_keys.iter().for_each(|key| drop(tags.remove(key)));
            if tag_keys.is_empty() { Err(Fault::invalid("Give at least one tag key.")) } else { Ok(()) }
        };
        self.sqs.tags(self.queue(&queue_url, Right::Manage)?, remove).await.map(|_| Value::Null)
    }
}
