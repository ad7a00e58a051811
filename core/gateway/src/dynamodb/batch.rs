//! `BatchGetItem` and `BatchWriteItem`. Their items are independent requests that run concurrently.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::catalog::authorize;
use super::error::{Error, Result, require};
use super::get::GetRequest;
use super::item::Packed;
use super::layout::RecordAddress;
use super::reply::{Capacity, Detail};
use super::table::Table;
use super::value::{Item, item_size};
use super::write::{Metrics, Verb, Write, WriteRequest};
use super::{DynamoDb, to_json};
use crate::access::{Caller, Right};

const GETS_MAX: usize = 100;
const WRITES_MAX: usize = 25;
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The JSON of an item can be 7 times its size.
const RESPONSE_JSON_BYTES_MAX: usize = 24 << 20;
const CONCURRENT_GETS: usize = 25;
/// A batch writes about this much at a time. All of the largest batch at once would overload a small budget.
const CONCURRENT_WRITE_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct BatchGet {
    request_items: BTreeMap<String, GetRequest>,
    #[serde(default)]
    return_consumed_capacity: Detail,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct BatchGetReply {
    responses: BTreeMap<String, Vec<Packed>>,
    unprocessed_keys: BTreeMap<String, GetRequest>,
    #[serde(skip_serializing_if = "Json::is_null")]
    consumed_capacity: Json,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct BatchWrite {
    request_items: BTreeMap<String, Vec<Entry>>,
    #[serde(default)]
    return_consumed_capacity: Detail,
    #[serde(default)]
    return_item_collection_metrics: Metrics,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all_fields = "PascalCase")]
enum Entry {
    PutRequest { item: Item },
    DeleteRequest { key: Item },
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct BatchWriteReply {
    unprocessed_items: BTreeMap<String, Vec<Entry>>,
    #[serde(skip_serializing_if = "Json::is_null")]
    consumed_capacity: Json,
}

/// Finds the place of each element in its table, and fails with `message` if two are the same.
pub fn distinct_places<'a, T>(
    tables: &'a [Rc<Table>],
    elements: &[T],
    place: impl Fn(&T, &Table) -> Result<RecordAddress>,
    message: &str,
) -> Result<Vec<(&'a Table, RecordAddress)>> {
    let places = tables.iter().zip(elements).map(|(table, element)| Ok((&**table, place(element, table)?)));
    let places: Vec<_> = places.collect::<Result<_>>()?;
    let distinct = BTreeSet::from_iter(places.iter().map(|(table, place)| (table.id, place))).len();
    require!(distinct == places.len(), "{message}");
    Ok(places)
}

fn check_counts(counts: impl Iterator<Item = usize> + Clone, count_max: usize) -> Result<()> {
    require!(counts.clone().min() > Some(0), "RequestItems and each of its lists must not be empty");
    require!(
        counts.sum::<usize>() <= count_max,
        "Too many items requested: the batch has at most {count_max}"
    );
    Ok(())
}

const DUPLICATES: &str = "Provided list of item keys contains duplicates";

impl DynamoDb {
    pub(super) async fn batch_get_item(&self, caller: &Caller, request: BatchGet) -> Result<BatchGetReply> {
        check_counts(request.request_items.values().map(|keys| keys.keys.len()), GETS_MAX)?;
        let (mut reply, mut lists, mut gets) = (BatchGetReply::default(), Vec::new(), Vec::new());
        for (label, mut list) in request.request_items {
            require!(
                list.key.is_none() && list.table_name.is_empty(),
                "A batch has Keys, and no Key or TableName"
            );
            gets.extend(std::mem::take(&mut list.keys).into_iter().map(|key| (lists.len(), key)));
            reply.responses.insert(label.clone(), Vec::new());
            lists.push((authorize(caller, Right::Read, &label)?, list.projection()?, label, list));
        }
        let names = Vec::from_iter(gets.iter().map(|(at, _)| lists[*at].0.as_str()));
        let check = async |tables: &[Rc<Table>]| {
            distinct_places(tables, &gets, |(_, key), table| table.place_of_key(None, key), DUPLICATES)
                .map(drop)
        };
        self.catalog.with_all(&names, check).await?;

        let reads = gets.iter().map(async |(at, key)| {
            let (table, projection, _, list) = &lists[*at];
            let (found, units) = self.get(table, key, projection.as_ref(), list.consistent_read).await?;
            let memory = self.store.pool().charge(found.as_ref().map_or(0, |found| found.item.bytes()));
            Ok::<_, Error>((found, units, memory))
        });
        let mut results = stream::iter(reads).buffered(CONCURRENT_GETS);
        let (mut capacity, mut reservations, mut failures) = (Capacity::default(), Vec::new(), 0);
        let (mut bytes, mut json_bytes, mut fits) = (0, 0, true);
        for (at, key) in &gets {
            let (_, _, label, list) = &lists[*at];
            let result = if fits { results.next().await } else { None };
            match result {
                Some(Ok((found, units, memory))) => {
                    bytes += found.as_ref().map_or(0, |found| found.size);
                    json_bytes += found.as_ref().map_or(0, |found| to_json(&found.item).len());
                    fits = bytes <= RESPONSE_BYTES_MAX && json_bytes <= RESPONSE_JSON_BYTES_MAX;
                    if fits {
                        reply
                            .responses
                            .entry(label.clone())
                            .or_default()
                            .extend(found.map(|found| found.item));
                        reservations.push(memory);
                        capacity.merge(units);
                        continue;
                    }
                }
                Some(Err(error)) if !error.kind.is_transient() || failures + 1 == gets.len() => {
                    return Err(error);
                }
                Some(Err(_)) => failures += 1,
                None => {}
            }
            reply
                .unprocessed_keys
                .entry(label.clone())
                .or_insert_with(|| list.clone())
                .keys
                .push(key.clone());
        }
        reply.consumed_capacity = capacity.list(request.return_consumed_capacity);
        Ok(reply)
    }

    pub(super) async fn batch_write_item(
        &self,
        caller: &Caller,
        request: BatchWrite,
    ) -> Result<BatchWriteReply> {
        check_counts(request.request_items.values().map(Vec::len), WRITES_MAX)?;
        let mut writes = Vec::new();
        for (label, entries) in request.request_items {
            for entry in entries {
                let (verb, item, key) = match entry {
                    Entry::PutRequest { item } => (Verb::Put, Some(item), None),
                    Entry::DeleteRequest { key } => (Verb::Delete, None, Some(key)),
                };
                let (table_name, return_item_collection_metrics) =
                    (label.clone(), request.return_item_collection_metrics);
                let one = WriteRequest {
                    table_name,
                    item,
                    key,
                    return_item_collection_metrics,
                    ..Default::default()
                };
                writes.push((Write::new(&self.store, caller, verb, one)?, verb, label.clone()));
            }
        }
        let names = Vec::from_iter(writes.iter().map(|(write, ..)| write.table.as_str()));
        let check = async |tables: &[Rc<Table>]| {
            distinct_places(tables, &writes, |(write, ..), table| write.place(table), DUPLICATES).map(drop)
        };
        self.catalog.with_all(&names, check).await?;

        let largest = writes.iter().map(|(write, ..)| item_size(&write.target)).fold(1, usize::max);
        let mut results = Vec::new();
        for round in writes.chunks(CONCURRENT_WRITE_BYTES.div_ceil(largest)) {
            results.extend(join_all(round.iter().map(|(write, ..)| self.write(write))).await);
            // Each further round could wait for the same timeout.
            if results.iter().any(Result::is_err) {
                break;
            }
        }
        let (mut reply, mut capacity) = (BatchWriteReply::default(), Capacity::default());
        let (mut left, mut results) = (results.len(), results.into_iter());
        for (Write { target, .. }, verb, label) in writes {
            match results.next() {
                Some(Ok((_, units))) => {
                    capacity.merge(units);
                    continue;
                }
                // The batch fails as a whole if no write was applied, or if the outcome of one is unknown.
                Some(Err(error)) if !error.kind.is_transient() || left == 1 => return Err(error),
                Some(Err(_)) => left -= 1,
                None => {}
            }
            reply.unprocessed_items.entry(label).or_default().push(match verb {
                Verb::Put => Entry::PutRequest { item: target },
                _ => Entry::DeleteRequest { key: target },
            });
        }
        reply.consumed_capacity = capacity.list(request.return_consumed_capacity);
        Ok(reply)
    }
}
