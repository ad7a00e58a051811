//! Converts the form of a Query request to the shape that the JSON protocol has.

use hyper::Uri;
use percent_encoding::percent_decode;
use serde_json::{Map, Value};

use super::fault::{Code, Fault, Result};

/// The most parameters of a request. A full batch has about 400.
const PARAMETERS_MAX: usize = 1000;
/// The most parts of a parameter's name.
const DEPTH_MAX: usize = 8;
const INTEGERS: [&str; 5] =
    ["DelaySeconds", "MaxNumberOfMessages", "MaxResults", "VisibilityTimeout", "WaitTimeSeconds"];

/// The flattened lists and maps: the name in a form, the name in JSON, and the key of a map's entries.
const COLLECTIONS: [(&str, &str, Option<&str>); 13] = [
    ("Attribute", "Attributes", Some("Name")),
    ("MessageAttribute", "MessageAttributes", Some("Name")),
    ("MessageSystemAttribute", "MessageSystemAttributes", Some("Name")),
    ("Tag", "Tags", Some("Key")),
    ("AttributeName", "AttributeNames", None),
    ("MessageAttributeName", "MessageAttributeNames", None),
    ("MessageSystemAttributeName", "MessageSystemAttributeNames", None),
    ("TagKey", "TagKeys", None),
    ("StringListValue", "StringListValues", None),
    ("BinaryListValue", "BinaryListValues", None),
    ("SendMessageBatchRequestEntry", "Entries", None),
    ("DeleteMessageBatchRequestEntry", "Entries", None),
    ("ChangeMessageVisibilityBatchRequestEntry", "Entries", None),
];

fn malformed(why: impl AsRef<str>) -> Fault {
    Code::MalformedQueryString.with(why)
}

fn unescape(bytes: &[u8]) -> Result<String> {
    let spaced: Vec<u8> = bytes.iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
    String::from_utf8(percent_decode(&spaced).collect())
        .map_err(|_| malformed("A parameter is not valid UTF-8."))
}

/// Adds a parameter to a tree that has one level for each part of a name.
fn insert(tree: &mut Map<String, Value>, name: &str, value: String) -> Result<()> {
    let clash = || malformed(format!("A parameter is given twice: {name}"));
    let mut parts: Vec<&str> = name.splitn(DEPTH_MAX + 1, '.').collect();
    if parts.len() > DEPTH_MAX {
        return Err(malformed(format!("The name of a parameter can have at most {DEPTH_MAX} parts.")));
    }
    let (last, mut node) = (parts.pop().unwrap_or_default(), tree);
    for part in parts {
        node = node.entry(part).or_insert_with(|| Map::new().into()).as_object_mut().ok_or_else(clash)?;
    }
    node.insert(last.to_owned(), value.into()).map_or(Ok(()), |_| Err(clash()))
}

/// The members of a collection, ordered by their numbers. A single member needs no number.
fn members(value: Value) -> Result<Vec<Value>> {
    match value {
        Value::String(text) if text.is_empty() => Ok(Vec::new()),
        Value::Object(map) if map.keys().all(|key| key.parse::<u32>().is_ok()) => {
            let mut members = Vec::from_iter(map);
            members.sort_by_key(|(key, _)| key.parse::<u32>().ok());
            members.into_iter().map(|(_, member)| convert(member)).collect()
        }
        single => Ok(vec![convert(single)?]),
    }
}

fn to_map(name: &str, key_name: &str, members: Vec<Value>) -> Result<Value> {
    let mut map = Map::new();
    for mut member in members {
        let parts =
            member.as_object_mut().map(|parts| (parts.remove(key_name), parts.remove("Value"), parts.len()));
        let Some((Some(Value::String(key)), Some(value), 0)) = parts else {
            return Err(Fault::invalid(format!("Each {name} must have exactly a {key_name} and a Value.")));
        };
        if map.insert(key, value).is_some() {
            return Err(Fault::invalid(format!("Each {name} must have a different {key_name}.")));
        }
    }
    Ok(map.into())
}

fn convert(value: Value) -> Result<Value> {
    let Value::Object(tree) = value else { return Ok(value) };
    let mut shape = Map::new();
    for (name, value) in tree {
        let (name, value) = match COLLECTIONS.iter().find(|row| name == row.0 || name == row.1) {
            Some(&(_, plural, Some(key_name))) => {
                (plural.to_owned(), to_map(&name, key_name, members(value)?)?)
            }
            Some(&(_, plural, None)) => (plural.to_owned(), members(value)?.into()),
            None if INTEGERS.contains(&name.as_str()) => {
                let number = value.as_str().and_then(|text| text.parse::<i64>().ok());
                let number = number.ok_or_else(|| Fault::invalid(format!("{name} must be an integer.")))?;
                (name, number.into())
            }
            None => (name, convert(value)?),
        };
        if shape.insert(name, value).is_some() {
            return Err(malformed("A list is given under two names."));
        }
    }
    Ok(shape.into())
}

/// The action and the parameters in the query string and the body. The path can stand for `QueueUrl`.
pub fn parse(uri: &Uri, body: &[u8]) -> Result<(String, Value)> {
    let sources = [uri.query().unwrap_or_default().as_bytes(), body];
    let pairs = sources.into_iter().flat_map(|source| source.split(|&byte| byte == b'&'));
    let mut tree = Map::new();
    for (index, pair) in pairs.filter(|pair| !pair.is_empty()).enumerate() {
        if index == PARAMETERS_MAX {
            return Err(malformed(format!("A request can have at most {PARAMETERS_MAX} parameters.")));
        }
        let mut halves = pair.splitn(2, |&byte| byte == b'=').map(unescape);
        let mut half = || halves.next().unwrap_or(Ok(String::new()));
        insert(&mut tree, &half()?, half()?)?;
    }
    let Some(Value::String(action)) = tree.remove("Action") else {
        return Err(Code::MissingAction
            .with("The request must have the parameter Action or the header X-Amz-Target."));
    };
    if tree.remove("Version").is_some_and(|version| version != "2012-11-05") {
        return Err(Fault::invalid("The only supported Version is 2012-11-05."));
    }
    if uri.path() != "/" && !["CreateQueue", "GetQueueUrl", "ListQueues"].contains(&action.as_str()) {
        tree.entry("QueueUrl").or_insert_with(|| uri.path().into());
    }
    Ok((action, convert(tree.into())?))
}
