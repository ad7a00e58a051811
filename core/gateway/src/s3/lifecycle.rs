//! Lifecycle rules: which objects and uploads end, and when. `expiry` and `sweep` apply them.
//!
//! As on AWS, every time that a rule yields is a midnight in UTC.

use std::collections::BTreeSet;

use chrono::DateTime;

use super::fault::{Code, Result};
use super::layout::Object;
use super::reply::Reply;
use super::request::{check_key, decimal};
use super::tags;
use super::xml::{Element, malformed};
use crate::tags::Tags;

pub const DAY_MS: u64 = 86_400_000;
const RULES_MAX: usize = 1000;
const ID_CHARS_MAX: usize = 255;
const FILTER_TAGS_MAX: usize = 10;
const DAYS_MAX: u64 = i32::MAX as u64;
const CONDITIONS: [&str; 4] = ["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"];
/// These actions have no effect, because there is one storage class and one version. Each has its fields.
const IDLE_ACTIONS: [(&str, &[&str]); 3] = [
    ("Transition", &["Date", "Days", "StorageClass"]),
    ("NoncurrentVersionTransition", &["NoncurrentDays", "NewerNoncurrentVersions", "StorageClass"]),
    ("NoncurrentVersionExpiration", &["NoncurrentDays", "NewerNoncurrentVersions"]),
];

#[derive(Default)]
struct Filter {
    prefix: String,
    tags: Tags,
    larger_than: Option<u64>,
    smaller_than: Option<u64>,
}

#[derive(Clone, Copy)]
enum Expiration {
    Days(u64),
    AtMs(u64),
}

struct Rule {
    filter: Filter,
    expiration: Option<Expiration>,
    abort_days: Option<u64>,
}

/// The enabled rules of a bucket.
#[derive(Default)]
pub struct Rules(Vec<Rule>);

fn number(parent: &Element, name: &str) -> Result<Option<u64>> {
    let invalid = || Code::InvalidArgument.with(format!("{name} must be an integer of 0 or more"));
    parent.optional(name)?.map(|text| decimal(text.trim()).ok_or_else(invalid)).transpose()
}

fn days(parent: &Element, name: &str) -> Result<Option<u64>> {
    match number(parent, name)? {
        found @ (None | Some(1..=DAYS_MAX)) => Ok(found),
        _ => Err(Code::InvalidArgument.with(format!("{name} must be from 1 to {DAYS_MAX}"))),
    }
}

/// The first midnight that is at least some days after a time.
fn midnight_after(unix_ms: u64, days: u64) -> u64 {
    (unix_ms.div_ceil(DAY_MS) + days) * DAY_MS
}

/// Adds the default of a setting for transitions. It has no effect, but OpenTofu waits until it reads it.
pub fn with_transition_default(reply: Reply) -> Reply {
    reply.header("x-amz-transition-default-minimum-object-size", "all_storage_classes_128K")
}

/// Disables the stored rules that have neither a `Filter` nor a `Prefix`, which release 0.3 accepted. Nobody
/// knows whether such a rule was meant for all objects, and a deletion cannot be undone.
pub fn disable_rules_without_filter(root: &mut Element) {
    for rule in &mut root.children {
        if rule.children.iter().all(|child| !matches!(&*child.name, "Filter" | "Prefix")) {
            for status in rule.children.iter_mut().filter(|child| child.name == "Status") {
                "Disabled".clone_into(&mut status.text);
            }
            rule.children.push(Element { name: "Filter".to_owned(), ..Element::default() });
        }
    }
}

impl Filter {
    /// It is strict, because a condition that is overlooked would delete more objects.
    fn parse(rule: &Element) -> Result<Self> {
        let (filter, old_prefix) = (rule.child("Filter")?, rule.optional("Prefix")?);
        let Some(filter) = filter else {
            let missing =
                || malformed("a Rule needs a Filter or a Prefix. An empty Filter selects all objects");
            return Ok(Self { prefix: old_prefix.ok_or_else(missing)?.to_owned(), ..Self::default() });
        };
        if old_prefix.is_some() || filter.children.len() > 1 {
            return Err(malformed(
                "a Rule has a Prefix or a Filter, and a Filter combines conditions only in And",
            ));
        }
        let conditions = filter.child("And")?.unwrap_or(filter).fields(&CONDITIONS)?;
        filter.fields(&[&CONDITIONS[..], &["And"]].concat())?;
        let (larger_than, smaller_than) =
            (number(conditions, CONDITIONS[2])?, number(conditions, CONDITIONS[3])?);
        Code::InvalidArgument.unless(
            larger_than.zip(smaller_than).is_none_or(|(low, high)| low < high),
            "ObjectSizeGreaterThan must be less than ObjectSizeLessThan",
        )?;
        let prefix = conditions.optional("Prefix")?.unwrap_or_default().to_owned();
        Ok(Self {
            prefix,
            tags: tags::of_elements(conditions.all("Tag"), FILTER_TAGS_MAX)?,
            larger_than,
            smaller_than,
        })
    }

    fn matches(&self, key: &str, object: &Object) -> bool {
        key.starts_with(&self.prefix)
            && self.tags.iter().all(|(name, value)| object.tags.0.get(name) == Some(value))
            && self.larger_than.is_none_or(|size| object.size() > size)
            && self.smaller_than.is_none_or(|size| object.size() < size)
    }
}

impl Expiration {
    /// `None` if it only removes delete markers, which do not exist.
    fn parse(action: &Element) -> Result<Option<Self>> {
        let has_markers = action
            .fields(&["Days", "Date", "ExpiredObjectDeleteMarker"])?
            .optional("ExpiredObjectDeleteMarker")?;
        match (days(action, "Days")?, action.optional("Date")?) {
            (Some(days), None) => Ok(Some(Self::Days(days))),
            (None, Some(date)) => {
                let time = DateTime::parse_from_rfc3339(date.trim()).ok();
                let unix_ms = time.and_then(|time| u64::try_from(time.timestamp_millis()).ok());
                let invalid = || {
                    Code::InvalidArgument.with("Date must be a midnight in UTC, such as 2030-01-31T00:00:00Z")
                };
                unix_ms
                    .filter(|unix_ms| unix_ms.is_multiple_of(DAY_MS))
                    .map(|at| Some(Self::AtMs(at)))
                    .ok_or_else(invalid)
            }
            (None, None) if has_markers.is_some() => Ok(None),
            _ => Err(malformed("an Expiration has either Days or a Date")),
        }
    }
}

impl Rule {
    /// `None` if it is disabled.
    fn parse(rule: &Element) -> Result<Option<Self>> {
        let actions =
            [&IDLE_ACTIONS.map(|(name, _)| name)[..], &["Expiration", "AbortIncompleteMultipartUpload"]]
                .concat();
        rule.fields(&[&actions[..], &["ID", "Status", "Prefix", "Filter"]].concat())?;
        Code::InvalidRequest.unless(
            rule.children.iter().any(|child| actions.contains(&&*child.name)),
            "A Rule needs an action, such as Expiration",
        )?;
        for (name, fields) in IDLE_ACTIONS {
            for action in rule.all(name) {
                fields.iter().try_for_each(|field| action.fields(fields)?.optional(field).map(drop))?;
            }
        }
        let filter = Filter::parse(rule)?;
        check_key(&filter.prefix)?;
        let expiration = rule.child("Expiration")?.map(Expiration::parse).transpose()?.flatten();
        let mut abort_days = None;
        if let Some(action) = rule.child("AbortIncompleteMultipartUpload")? {
            action.fields(&["DaysAfterInitiation"])?.required("DaysAfterInitiation")?;
            abort_days = days(action, "DaysAfterInitiation")?;
            Code::InvalidRequest.unless(
                filter.tags.is_empty() && filter.larger_than.or(filter.smaller_than).is_none(),
                "A Rule with AbortIncompleteMultipartUpload can filter only by prefix",
            )?;
        }
        match rule.required("Status")?.trim() {
            "Enabled" => Ok(Some(Self { filter, expiration, abort_days })),
            "Disabled" => Ok(None),
            _ => Err(malformed("Status must be Enabled or Disabled")),
        }
    }
}

impl Rules {
    pub fn parse(root: &Element) -> Result<Self> {
        let (elements, mut ids, mut rules) = (&root.fields(&["Rule"])?.children, BTreeSet::new(), Vec::new());
        Code::MalformedXML
            .unless((1..=RULES_MAX).contains(&elements.len()), "Send 1 to 1000 lifecycle rules")?;
        for element in elements {
            let id = element.optional("ID")?.filter(|id| !id.is_empty());
            Code::InvalidArgument.unless(
                id.is_none_or(|id| id.chars().count() <= ID_CHARS_MAX && ids.insert(id)),
                "The ID of a Rule must be unique, and have at most 255 characters",
            )?;
            rules.extend(Rule::parse(element)?);
        }
        Ok(Self(rules))
    }

    /// Every key that can expire begins with one of these.
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|rule| rule.expiration.is_some()).map(|rule| &*rule.filter.prefix)
    }

    /// When an object expires, in Unix milliseconds.
    pub fn object_end_ms(&self, key: &str, object: &Object) -> Option<u64> {
        let expirations =
            self.0.iter().filter_map(|rule| rule.expiration.filter(|_| rule.filter.matches(key, object)));
        let end_ms = |expiration| match expiration {
            Expiration::Days(days) => midnight_after(object.modified_ms, days),
            Expiration::AtMs(unix_ms) => unix_ms,
        };
        expirations.map(end_ms).min()
    }

    /// When a rule aborts an upload.
    pub fn upload_end_ms(&self, key: &str, created_ms: u64) -> Option<u64> {
        let rules = self.0.iter().filter(|rule| key.starts_with(&rule.filter.prefix));
        rules.filter_map(|rule| rule.abort_days).min().map(|days| midnight_after(created_ms, days))
    }
}
