//! The contents of a message: their validation, their checksums and their form in a response.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use pinion_io::collect::CollectTree as _;
use ring::digest;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::attributes::{DELAY_S_MAX, Settings};
use super::claim::Delivery;
use super::fault::{Code, Fault, Result};
use super::layout::{Attribute, Message, id_of};
use super::wire::{in_range, is_xml_char};
use crate::signature::hex;

const ATTRIBUTES_MAX: usize = 10;
const TRACE_HEADER: &str = "AWSTraceHeader";
const TRACE_HEADER_BYTES_MAX: usize = 4096;

type Attributes = BTreeMap<String, Attribute>;

/// The parameters of `SendMessage`, or an entry of `SendMessageBatch`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct Submitted {
    pub queue_url: Option<String>,
    pub id: Option<String>,
    message_body: Option<String>,
    delay_seconds: Option<i64>,
    message_attributes: Option<BTreeMap<String, SubmittedAttribute>>,
    message_system_attributes: Option<BTreeMap<String, SubmittedAttribute>>,
    message_deduplication_id: Option<String>,
    message_group_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct SubmittedAttribute {
    data_type: Option<String>,
    string_value: Option<String>,
    binary_value: Option<String>,
    string_list_values: Option<Vec<String>>,
    binary_list_values: Option<Vec<String>>,
}

/// A valid message.
pub struct Checked {
    pub message: Message,
    pub delay_s: u64,
    /// Identifies its duplicates in a FIFO queue.
    pub token: Option<u128>,
    /// The checksums for the response.
    pub checksums: Value,
}

/// Formats an id as a version 4 UUID.
pub fn uuid(id: u128) -> String {
    let text = format!("{:032x}", id & !(0xf << 76 | 0x3 << 62) | 0x4 << 76 | 0x2 << 62);
    [&text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..]].join("-")
}

/// Checks a group id, a deduplication id or an attempt id.
pub fn check_id(parameter: &str, id: &str) -> Result<()> {
    if (1..=128).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    Err(Fault::invalid(format!("{parameter} must have 1 to 128 ASCII letters, digits or punctuation marks.")))
}

fn check_characters(text: &str) -> Result<()> {
    text.chars().find(|&character| !is_xml_char(character)).map_or(Ok(()), |character| {
        let why = format!(
            "The character U+{:04X} is not allowed in a message. Encode the data.",
            u32::from(character)
        );
        Err(Code::InvalidMessageContents.with(why))
    })
}

fn is_attribute_name(name: &str) -> bool {
    let is_part = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_reserved =
        |(first, _): (&str, &str)| ["aws", "amazon"].iter().any(|word| first.eq_ignore_ascii_case(word));
    name.len() <= 256 && name.split('.').all(is_part) && !name.split_once('.').is_some_and(is_reserved)
}

/// Whether a text is a decimal number of at most 38 digits, between 10^-128 and 10^126 or zero.
fn is_number(text: &str) -> bool {
    let digits: String =
        text.chars().take_while(|c| !"eE".contains(*c)).filter(char::is_ascii_digit).collect();
    match (text.parse::<f64>(), digits.trim_matches('0').len()) {
        (Ok(number), 0) => number == 0.0,
        (Ok(number), ..=38) => (1e-128..=1e126).contains(&number.abs()),
        _ => false,
    }
}

impl SubmittedAttribute {
    fn check(&self, name: &str) -> Result<Attribute> {
        let invalid = |rule: &str| Fault::invalid(format!("The message attribute '{name}' {rule}."));
        if [&self.string_list_values, &self.binary_list_values]
            .into_iter()
            .flatten()
            .any(|list| !list.is_empty())
        {
            return Err(Code::UnsupportedOperation.with("Message attributes cannot have list values."));
        }
        let data_type = self.data_type.clone().unwrap_or_default();
        let is_valid = data_type.len() <= 256 && data_type.chars().all(is_xml_char);
        let base = data_type.split('.').next().filter(|_| is_valid);
        let value = match (base, &self.string_value, &self.binary_value) {
            (Some("Number"), Some(text), None) if !is_number(text) => return Err(invalid("is not a number")),
            (Some("String" | "Number"), Some(text), None) => {
                check_characters(text).map(|()| text.clone().into())?
            }
            (Some("Binary"), None, Some(text)) => {
                STANDARD.decode(text).map_err(|_| invalid("is not valid Base64"))?
            }
            (Some("String" | "Number" | "Binary"), ..) => {
                return Err(invalid("must have one value of its type"));
            }
            _ => {
                return Err(invalid("must have the type String, Number or Binary, with an optional .suffix"));
            }
        };
        if value.is_empty() { Err(invalid("must not be empty")) } else { Ok(Attribute { data_type, value }) }
    }
}

impl Attribute {
    fn is_binary(&self) -> bool {
        self.data_type.starts_with("Binary")
    }
}

/// The checksum that the SDKs verify.
fn attributes_md5<'a>(attributes: impl IntoIterator<Item = (&'a String, &'a Attribute)>) -> String {
    let mut md5 = Md5::new();
    let framed = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    for (name, attribute) in attributes {
        md5.update(framed(name.as_bytes()));
        md5.update(framed(attribute.data_type.as_bytes()));
        md5.update([1 + u8::from(attribute.is_binary())]);
        md5.update(framed(&attribute.value));
    }
    hex(&md5.finalize())
}

impl Submitted {
    /// The size that counts against the limits: the body, and the names, types and values of the attributes.
    pub fn bytes(&self) -> u64 {
        let len = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let attributes = self.message_attributes.iter().flatten().map(|(name, attribute)| {
            let binary =
                attribute.binary_value.as_ref().map_or(0, |text| text.trim_end_matches('=').len() * 3 / 4);
            name.len() + len(&attribute.data_type) + len(&attribute.string_value) + binary
        });
        (len(&self.message_body) + attributes.sum::<usize>()) as u64
    }

    fn attributes(&self) -> Result<[Attributes; 2]> {
        let [mut user, mut system] = [Attributes::new(), Attributes::new()];
        for (name, attribute) in self.message_attributes.iter().flatten() {
            if user.len() == ATTRIBUTES_MAX {
                return Err(Fault::invalid("A message can have at most 10 attributes."));
            }
            if !is_attribute_name(name) {
                return Err(Fault::invalid(format!(
                    "The name of a message attribute has up to 256 letters, digits, '-', '_' and inner periods, \
                     and does not begin with AWS. or Amazon.: '{name}'"
                )));
            }
            user.insert(name.clone(), attribute.check(name)?);
        }
        for (name, attribute) in self.message_system_attributes.iter().flatten() {
            let attribute = attribute.check(name)?;
            if name != TRACE_HEADER
                || attribute.data_type != "String"
                || attribute.value.len() > TRACE_HEADER_BYTES_MAX
            {
                return Err(Fault::invalid(
                    "The only system attribute is AWSTraceHeader, a String of up to 4096 bytes.",
                ));
            }
            system.insert(name.clone(), attribute);
        }
        Ok([user, system])
    }

    /// The deduplication id, which only a message of a FIFO queue has.
    fn deduplication_id(&self, settings: &Settings, body: &str) -> Result<Option<String>> {
        match (settings.is_fifo, &self.message_deduplication_id) {
            (false, None) => Ok(None),
            (false, Some(_)) => Err(Fault::invalid("MessageDeduplicationId is valid only for a FIFO queue.")),
            _ if self.message_group_id.is_none() => Err(Fault::missing("MessageGroupId")),
            _ if self.delay_seconds.is_some_and(|seconds| seconds != 0) => Err(Fault::invalid(
                "DelaySeconds is not valid for a message of a FIFO queue. Set it on the queue.",
            )),
            (_, Some(id)) => check_id("MessageDeduplicationId", id).map(|()| Some(id.clone())),
            _ if settings.deduplicates_by_content => {
                Ok(Some(hex(digest::digest(&digest::SHA256, body.as_bytes()).as_ref())))
            }
            _ => Err(Fault::invalid(
                "Give a MessageDeduplicationId, or enable ContentBasedDeduplication on the queue.",
            )),
        }
    }

    pub fn check(&self, settings: &Settings, sender: &str) -> Result<Checked> {
        let body = self
            .message_body
            .clone()
            .filter(|body| !body.is_empty())
            .ok_or_else(|| Fault::missing("MessageBody"))?;
        if self.bytes() > settings.message_bytes_max {
            return Err(Fault::invalid(format!(
                "A message can have at most {} bytes.",
                settings.message_bytes_max
            )));
        }
        check_characters(&body)?;
        let delay_s = in_range("DelaySeconds", self.delay_seconds, 0..=DELAY_S_MAX)?;
        let [attributes, traced] = self.attributes()?;
        let mut checksums = json!({"MD5OfMessageBody": hex(&Md5::digest(&body))});
        for (name, attributes) in
            [("MD5OfMessageAttributes", &attributes), ("MD5OfMessageSystemAttributes", &traced)]
        {
            if !attributes.is_empty() {
                checksums[name] = attributes_md5(attributes).into();
            }
        }
        let traced =
            traced.into_iter().map(|(name, text)| (name, String::from_utf8_lossy(&text.value).into_owned()));
        let mut system: BTreeMap<_, _> =
            traced.chain([("SenderId".to_owned(), sender.to_owned())]).collect_tree();
        if let Some(group) = &self.message_group_id {
            check_id("MessageGroupId", group)?;
            system.insert("MessageGroupId".to_owned(), group.clone());
        }
        let token = self.deduplication_id(settings, &body)?.map(|id| {
            let scope = self.message_group_id.as_deref().filter(|_| settings.deduplicates_per_group);
            let token = id_of(&["send", scope.unwrap_or_default(), &id]);
            system.insert("MessageDeduplicationId".to_owned(), id);
            token
        });
        let delay_s = delay_s.filter(|_| !settings.is_fifo).unwrap_or(settings.delay_s);
        Ok(Checked { message: Message { body, attributes, system }, delay_s, token, checksums })
    }
}

impl Delivery {
    /// Its form in a response, with the system attributes and the message attributes that were asked for.
    pub fn describe(self, system_names: &[String], patterns: &[String]) -> Value {
        let Self { receipt, entry, message: Message { body, mut attributes, mut system }, .. } = self;
        let numbers = [
            ("SentTimestamp", entry.sent.wall_ms),
            ("ApproximateReceiveCount", entry.earlier_receives + entry.receives),
            ("ApproximateFirstReceiveTimestamp", entry.first_received_ms),
        ];
        system.extend(numbers.map(|(name, number)| (name.to_owned(), number.to_string())));
        system.extend(
            (entry.sequence > 0).then(|| ("SequenceNumber".to_owned(), sequence_number(entry.sequence))),
        );
        system.retain(|name, _| system_names.iter().any(|asked| asked == "All" || asked == name));
        attributes.retain(|name, _| {
            patterns.iter().any(|pattern| match pattern.strip_suffix(".*") {
                Some(prefix) => name.starts_with(prefix),
                None => pattern == name || pattern == "All" || pattern == "*",
            })
        });
        let mut described = json!({"MessageId": uuid(entry.id), "ReceiptHandle": receipt.handle(), "MD5OfBody": hex(&Md5::digest(&body))});
        described["Body"] = body.into();
        if !system.is_empty() {
            described["Attributes"] = json!(system);
        }
        if !attributes.is_empty() {
            described["MD5OfMessageAttributes"] = attributes_md5(&attributes).into();
            let values = attributes.into_iter().map(|(name, attribute)| {
                let (field, text) = match attribute.is_binary() {
                    true => ("BinaryValue", STANDARD.encode(&attribute.value)),
                    false => ("StringValue", String::from_utf8_lossy(&attribute.value).into_owned()),
                };
                (name, json!({"DataType": attribute.data_type, field: text}))
            });
            described["MessageAttributes"] = Map::from_iter(values).into();
        }
        described
    }
}

/// Sequence numbers have one width, so that they also compare as text.
pub fn sequence_number(sequence: u64) -> String {
    (10_u128.pow(19) + u128::from(sequence)).to_string()
}
