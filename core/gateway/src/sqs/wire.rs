//! The two protocols. Operations see only the shapes of the JSON protocol, and this module converts them.

use std::ops::RangeInclusive;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::fault::{Code, Fault, Result};
use super::query;
use crate::service::Response;

/// Several times what the largest valid batch has.
const OBJECTS_MAX: usize = 2_000;
const NAMESPACE: &str = "http://queue.amazonaws.com/doc/2012-11-05/";

/// The parameters of a request.
pub enum Input<'a> {
    Json(&'a [u8]),
    Query(Value),
}

fn is_json(head: &Parts) -> bool {
    let has_type = |value: &HeaderValue| value.as_bytes().starts_with(b"application/x-amz-json");
    head.headers.contains_key("x-amz-target") || head.headers.get(CONTENT_TYPE).is_some_and(has_type)
}

impl<'a> Input<'a> {
    /// The name of a request's operation, and its parameters.
    pub fn of(head: &Parts, body: &'a [u8]) -> Result<(String, Self)> {
        if head.method != Method::POST && head.method != Method::GET {
            return Err(Code::InvalidAction.with("The method must be POST or GET."));
        }
        if !is_json(head) {
            return query::parse(&head.uri, body).map(|(action, input)| (action, Self::Query(input)));
        }
        let target = head.headers.get("x-amz-target").and_then(|target| target.to_str().ok());
        let action = target.and_then(|target| target.strip_prefix("AmazonSQS."));
        let action =
            action.ok_or_else(|| Code::MissingAction.with("X-Amz-Target must be AmazonSQS.OPERATION."))?;
        Ok((action.to_owned(), Self::Json(if body.is_empty() { b"{}" } else { body })))
    }

    /// The types have no recursion and refuse unknown fields, so they also bound the nesting.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T> {
        let parsed = match self {
            Self::Json(bytes) if crate::service::count_objects(bytes) > OBJECTS_MAX => {
                return Err(Fault::invalid(format!(
                    "A request may have at most {OBJECTS_MAX} JSON objects."
                )));
            }
            Self::Json(bytes) => serde_json::from_slice(bytes),
            Self::Query(value) => T::deserialize(value),
        };
        parsed.map_err(|error| match error.to_string() {
            why if why.starts_with("missing field") => {
                Code::MissingParameter.with(format!("The request has a {why}."))
            }
            why => Fault::invalid(format!("The request is not valid: {why}.")),
        })
    }
}

pub fn in_range(parameter: &str, value: Option<i64>, range: RangeInclusive<u64>) -> Result<Option<u64>> {
    let check = |value: i64| {
        u64::try_from(value).ok().filter(|value| range.contains(value)).ok_or_else(|| {
            let (min, max) = (range.start(), range.end());
            Fault::invalid(format!(
                "Value {value} for parameter {parameter} is invalid. Give {min} to {max}."
            ))
        })
    };
    value.map(check).transpose()
}

pub fn is_xml_char(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

fn write_text(text: &str, out: &mut String) {
    for character in text.chars() {
        match character {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            '"' => out.push_str("&quot;"),
            // A parser would turn a literal one into a line feed.
            '\r' => out.push_str("&#xD;"),
            _ => out.push(if is_xml_char(character) { character } else { char::REPLACEMENT_CHARACTER }),
        }
    }
}

/// Writes a field as the Query protocol flattens it. The keys of maps are user text, and never become tags.
fn write_field(operation: &str, name: &str, value: &Value, out: &mut String) {
    let entry = format!("{operation}ResultEntry");
    let (tag, key_tag) = match name {
        "Attributes" => ("Attribute", Some("Name")),
        "MessageAttributes" => ("MessageAttribute", Some("Name")),
        "Tags" => ("Tag", Some("Key")),
        "QueueUrls" | "queueUrls" => ("QueueUrl", None),
        "Messages" => ("Message", None),
        "Successful" => (entry.as_str(), None),
        "Failed" => ("BatchResultErrorEntry", None),
        _ => (name, None),
    };
    match (value, key_tag) {
        (Value::Array(items), _) => items.iter().for_each(|item| write_field(operation, tag, item, out)),
        (Value::Object(map), Some(key_tag)) => {
            for (key, value) in map {
                out.extend(["<", tag, "><", key_tag, ">"]);
                write_text(key, out);
                out.extend(["</", key_tag, ">"]);
                write_field(operation, "Value", value, out);
                out.extend(["</", tag, ">"]);
            }
        }
        _ => {
            out.extend(["<", tag, ">"]);
            match value {
                Value::Object(map) => {
                    map.iter().for_each(|(name, value)| write_field(operation, name, value, out))
                }
                Value::String(text) => write_text(text, out),
                _ => out.push_str(&value.to_string()),
            }
            out.extend(["</", tag, ">"]);
        }
    }
}

fn party(fault: &Fault) -> &'static str {
    if fault.code.is_senders() { "Sender" } else { "Receiver" }
}

fn xml(operation: &str, result: &Result<Value>, request_id: &str) -> String {
    let root = format!("{}Response", if result.is_ok() { operation } else { "Error" });
    let mut out = format!("<?xml version=\"1.0\"?><{root} xmlns=\"{NAMESPACE}\">");
    let mut write = |name: &str, value: &Value| write_field(operation, name, value, &mut out);
    match result {
        Ok(value) => {
            if !value.is_null() {
                write(&format!("{operation}Result"), value);
            }
            write("ResponseMetadata", &json!({"RequestId": request_id}));
        }
        Err(fault) => {
            write(
                "Error",
                &json!({"Type": party(fault), "Code": fault.code.query_name(), "Message": fault.message}),
            );
            write("RequestId", &request_id.into());
        }
    }
    out + "</" + &root + ">"
}

/// Words a result in the protocol of its request. `Value::Null` is the result of an operation that has none.
pub fn respond(head: &Parts, operation: &'static str, result: &Result<Value>, request_id: &str) -> Response {
    let body = match result {
        _ if !is_json(head) => xml(operation, result, request_id),
        Ok(Value::Null) => "{}".to_owned(),
        Ok(value) => value.to_string(),
        Err(fault) => {
            json!({"__type": format!("com.amazonaws.sqs#{:?}", fault.code), "message": fault.message})
                .to_string()
        }
    };
    let mut http = hyper::Response::new(body.into());
    let content_type = if is_json(head) { "application/x-amz-json-1.0" } else { "text/xml" };
    let mut headers =
        vec![("content-type", content_type.to_owned()), ("x-amzn-requestid", request_id.to_owned())];
    if let Err(fault) = result {
        *http.status_mut() = StatusCode::from_u16(fault.code.status()).unwrap_or(StatusCode::BAD_REQUEST);
        headers.push(("x-amzn-query-error", format!("{};{}", fault.code.query_name(), party(fault))));
    }
    for (name, value) in headers {
        if let Ok(value) = HeaderValue::try_from(value) {
            http.headers_mut().insert(name, value);
        }
    }
    Response { http, operation }
}
