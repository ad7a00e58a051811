//! `TransactWriteItems` and `TransactGetItems`. Each is one serializable transaction of the store.

use std::rc::Rc;

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::batch::distinct_places;
use super::error::{Error, Kind, Reason, Result, require};
use super::get::{Get, GetRequest, project};
use super::layout::{RecordAddress, found_item, read_items};
use super::reply::{Capacity, Detail, Reply, read_units, write_units};
use super::table::Table;
use super::tokens::Token;
use super::value::item_size;
use super::write::{Metrics, Returned, Verb, Write, WriteRequest};
use super::{DynamoDb, to_json};
use crate::access::Caller;
use crate::store::Transaction;

const ACTIONS_MAX: usize = 100;
const ITEMS_BYTES_MAX: usize = 4 << 20;
const DUPLICATES: &str = "Transaction request cannot include multiple operations on one item";

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct TransactWrite {
    transact_items: Vec<WriteAction>,
    client_request_token: Option<String>,
    #[serde(default)]
    return_consumed_capacity: Detail,
    #[serde(default)]
    return_item_collection_metrics: Metrics,
}

#[derive(Serialize, Deserialize)]
enum WriteAction {
    Put(WriteRequest),
    Update(WriteRequest),
    Delete(WriteRequest),
    ConditionCheck(WriteRequest),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct TransactGet {
    transact_items: Vec<GetAction>,
    #[serde(default)]
    return_consumed_capacity: Detail,
}

#[derive(Deserialize)]
enum GetAction {
    Get(GetRequest),
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TransactGetReply {
    responses: Vec<Reply>,
    #[serde(skip_serializing_if = "Json::is_null")]
    consumed_capacity: Json,
}

fn check_count(count: usize) -> Result<()> {
    require!((1..=ACTIONS_MAX).contains(&count), "TransactItems has 1 to {ACTIONS_MAX} actions");
    Ok(())
}

fn add_bytes(total: &mut usize, bytes: usize) -> Result<()> {
    *total += bytes;
    require!(*total <= ITEMS_BYTES_MAX, "The items of a transaction may have at most 4 MB");
    Ok(())
}

impl WriteAction {
    fn parse(self, store: &crate::store::Store, caller: &Caller, metrics: Metrics) -> Result<Write> {
        let (verb, request) = match self {
            Self::Put(request) => (Verb::Put, request),
            Self::Update(request) => (Verb::Update, request),
            Self::Delete(request) => (Verb::Delete, request),
            Self::ConditionCheck(request) => (Verb::Check, request),
        };
        require!(
            request.return_values == Returned::None && request.return_consumed_capacity == Detail::None,
            "An action of a transaction has no ReturnValues or ReturnConsumedCapacity"
        );
        require!(
            verb != Verb::Update || request.update_expression.is_some(),
            "An Update needs an UpdateExpression"
        );
        Write::new(store, caller, verb, WriteRequest { return_item_collection_metrics: metrics, ..request })
    }
}

/// Stages all writes, or fails with a reason for each.
async fn stage_all(
    transaction: &mut Transaction,
    writes: &[Write],
    places: &[(&Table, RecordAddress)],
) -> Result<Capacity> {
    let (mut capacity, mut reasons, mut bytes) = (Capacity::default(), Vec::new(), 0);
    for ((write, (table, place)), found) in
        writes.iter().zip(places).zip(read_items(transaction, places).await?)
    {
        let old = found_item(&found)?;
        let old_bytes = old.as_ref().map_or(0, item_size);
        reasons.push(match write.evaluate(table, old) {
            Ok(change) => {
                add_bytes(&mut bytes, change.new_size())?;
                capacity.merge(Write::stage(transaction, table, place, &change));
                capacity.add(table, None, 2.0 * write_units(change.size()));
                Reason { code: "None", message: None, item: None }
            }
            Err(Error { kind, message, item, .. }) => {
                add_bytes(&mut bytes, if item.is_some() { old_bytes } else { 0 })?;
                let code =
                    if kind == Kind::Validation { "ValidationError" } else { "ConditionalCheckFailed" };
                Reason { code, message: Some(message), item }
            }
        });
    }
    if reasons.iter().all(|reason| reason.message.is_none()) {
        Ok(capacity)
    } else {
        Err(Error::canceled(reasons))
    }
}

impl DynamoDb {
    pub(super) async fn transact_write_items(
        &self,
        caller: &Caller,
        request: TransactWrite,
    ) -> Result<Reply> {
        let TransactWrite { transact_items: actions, return_item_collection_metrics: metrics, .. } = request;
        check_count(actions.len())?;
        let token = request.client_request_token.map(|token| Token::new(caller, &token, &to_json(&actions)));
        let token = token.transpose()?;
        let writes: Vec<Write> = actions
            .into_iter()
            .map(|action| action.parse(&self.store, caller, metrics))
            .collect::<Result<_>>()?;
        let work = async |tables: &[Rc<Table>]| {
            let places = distinct_places(tables, &writes, Write::place, DUPLICATES)?;
            let work = async |transaction: &mut Transaction| {
                if let Some(token) = &token
                    && token.claim(transaction, self.store.now_ms()).await?
                {
                    let mut capacity = Capacity::default();
                    tables.iter().for_each(|table| capacity.add(table, None, 2.0 * read_units(0, true)));
                    return Ok(capacity);
                }
                stage_all(transaction, &writes, &places).await
            };
            self.store.transact(work).await
        };
        let capacity =
            self.catalog.with_all(&Vec::from_iter(writes.iter().map(|write| &*write.table)), work).await?;
        Ok(Reply { consumed_capacity: capacity.list(request.return_consumed_capacity), ..Reply::default() })
    }

    pub(super) async fn transact_get_items(
        &self,
        caller: &Caller,
        request: TransactGet,
    ) -> Result<TransactGetReply> {
        check_count(request.transact_items.len())?;
        let gets = request.transact_items.into_iter().map(|GetAction::Get(get)| Get::new(caller, get));
        let gets: Vec<Get> = gets.collect::<Result<_>>()?;
        let work = async |tables: &[Rc<Table>]| {
            let places =
                distinct_places(tables, &gets, |get, table| table.place_of_key(None, &get.key), DUPLICATES)?;
            let found =
                self.store.transact(async |transaction| read_items(transaction, &places).await).await?;
            let (mut responses, mut capacity, mut total) = (Vec::new(), Capacity::default(), 0);
            for ((get, table), found) in gets.iter().zip(tables).zip(found) {
                let item = found_item(&found)?;
                let bytes = item.as_ref().map_or(0, item_size);
                add_bytes(&mut total, bytes)?;
                capacity.add(table, None, 2.0 * read_units(bytes, true));
                let item = item.map(|item| project(get.projection.as_ref(), item).item);
                responses.push(Reply { item, ..Reply::default() });
            }
            Ok(TransactGetReply {
                responses,
                consumed_capacity: capacity.list(request.return_consumed_capacity),
            })
        };
        self.catalog.with_all(&Vec::from_iter(gets.iter().map(|get| &*get.table)), work).await
    }
}
