//! Turns the key condition of a query into a range of names.

use super::error::{Result, invalid, require};
use super::expression::{Comparator, Condition, Operand};
use super::layout::{with_sort_key, with_sort_prefix};
use super::table::{Schema, Space, Table};
use super::value::Value;
use crate::store::prefix_end;

/// Consecutive names in one bucket.
pub struct Span {
    pub bucket: u32,
    pub from: Vec<u8>,
    /// The name after the last one.
    pub to: Vec<u8>,
}

enum Test<'a> {
    Compare(Comparator, &'a Value),
    Between(&'a Value, &'a Value),
    BeginsWith(&'a Value),
}

/// The name after all that begin with a prefix.
pub fn after(prefix: &[u8]) -> Vec<u8> {
    prefix_end(prefix).expect("a space does not consist of 0xff bytes")
}

/// Collects the test of each attribute.
fn collect<'a>(condition: &'a Condition, tests: &mut Vec<(&'a str, Test<'a>)>) -> Result<()> {
    use Operand::{Path, Value};
    let (path, test) = match condition {
        Condition::And(parts) => return parts.iter().try_for_each(|part| collect(part, tests)),
        Condition::Compare(Path(path), comparator, Value(value)) => (path, Test::Compare(*comparator, value)),
        Condition::Compare(Value(value), comparator, Path(path)) => {
            (path, Test::Compare(comparator.mirrored(), value))
        }
        Condition::Between(Path(path), Value(low), Value(high)) => (path, Test::Between(low, high)),
        Condition::BeginsWith(Path(path), Value(prefix)) => (path, Test::BeginsWith(prefix)),
        _ => invalid!(
            "Invalid operator used in KeyConditionExpression: it allows AND, comparisons, BETWEEN and \
             begins_with"
        ),
    };
    require!(path.is_top_level(), "KeyConditionExpressions cannot have conditions on nested attributes");
    require!(
        tests.iter().all(|(name, _)| **name != *path.attribute),
        "KeyConditionExpressions must only contain one condition per key"
    );
    tests.push((&path.attribute, test));
    Ok(())
}

pub fn span(table: &Table, space: Space, schema: &Schema, condition: &Condition) -> Result<Span> {
    let mut tests = Vec::new();
    collect(condition, &mut tests)?;
    let test = |name: &str| tests.iter().find(|(tested, _)| *tested == name).map(|(_, test)| test);
    let partition = match test(&schema.partition.name) {
        Some(Test::Compare(Comparator::Equal, value)) => {
            table.partition(space, &schema.encode(&schema.partition, value)?)
        }
        Some(_) => invalid!("Query key condition not supported: the partition key must be compared with ="),
        None => invalid!("Query condition missed key schema element: {}", schema.partition.name),
    };
    if let Some((name, _)) = tests.iter().find(|(name, _)| !schema.has(name)) {
        invalid!("Query key condition not supported: {name} is not a key attribute");
    }
    let (bucket, first, end) = (partition.bucket, partition.name.clone(), after(&partition.name));
    let Some((sort, test)) = schema.sort.as_ref().and_then(|sort| Some((sort, test(&sort.name)?))) else {
        return Ok(Span { bucket, from: first, to: end });
    };
    let at = |value| schema.encode(sort, value).map(|key| with_sort_key(&partition.name, &key));
    let (from, to) = match *test {
        Test::Compare(Comparator::Equal, value) => (at(value)?, after(&at(value)?)),
        Test::Compare(Comparator::Less, value) => (first, at(value)?),
        Test::Compare(Comparator::LessOrEqual, value) => (first, after(&at(value)?)),
        Test::Compare(Comparator::Greater, value) => (after(&at(value)?), end),
        Test::Compare(Comparator::GreaterOrEqual, value) => (at(value)?, end),
        Test::Compare(Comparator::NotEqual, _) => {
            invalid!("Invalid operator used in KeyConditionExpression: <>")
        }
        Test::Between(low, high) => (at(low)?, after(&at(high)?)),
        Test::BeginsWith(prefix) => {
            let from = with_sort_prefix(&partition.name, &schema.encode(sort, prefix)?);
            (from.clone(), after(&from))
        }
    };
    Ok(Span { bucket, from, to })
}
