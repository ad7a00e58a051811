//! Writes to one item: `PutItem`, `UpdateItem` and `DeleteItem`. Batches and transactions consist of them.

use serde::{Deserialize, Serialize};

use super::DynamoDb;
use super::catalog::authorize;
use super::codec::encode_item;
use super::error::{Error, Kind, Result, invalid, require};
use super::expression::{Condition, Names, Update};
use super::item::Packed;
use super::layout::{HEADER, RecordAddress, found_item, read_items};
use super::legacy::{Changes, Legacy, Tests};
use super::reply::{Capacity, Detail, Reply, write_units};
use super::table::Table;
use super::value::{Item, check_item, item_size};
use crate::access::{Caller, Right};
use crate::store::{self, RequestStep, Transaction};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Put,
    Update,
    Delete,
    Check,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Returned {
    #[default]
    None,
    AllOld,
    UpdatedOld,
    AllNew,
    UpdatedNew,
}

/// `ReturnItemCollectionMetrics`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Metrics {
    #[default]
    None,
    Size,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "PascalCase")]
pub struct WriteRequest {
    pub table_name: String,
    pub item: Option<Item>,
    pub key: Option<Item>,
    pub update_expression: Option<String>,
    pub condition_expression: Option<String>,
    pub expression_attribute_names: Option<Names>,
    pub expression_attribute_values: Option<Item>,
    pub return_values: Returned,
    pub return_values_on_condition_check_failure: Returned,
    pub return_consumed_capacity: Detail,
    pub return_item_collection_metrics: Metrics,
    pub expected: Option<Tests>,
    pub conditional_operator: Option<String>,
    pub attribute_updates: Option<Changes>,
}

/// A write that is valid, as far as that does not depend on its table.
pub struct Write {
    pub table: String,
    verb: Verb,
    /// The item of a put, or else the key.
    pub target: Item,
    update: Update,
    condition: Option<Condition>,
    returned: Returned,
    returns_item_on_failure: bool,
    metrics: Metrics,
}

/// The item before and after a write.
pub struct Change {
    old: Option<Item>,
    new: Option<Item>,
}

impl Change {
    /// The larger of the two sizes.
    pub fn size(&self) -> usize {
        self.old.iter().chain(&self.new).map(item_size).max().unwrap_or(0)
    }

    /// The size of the item that it leaves.
    pub fn new_size(&self) -> usize {
        self.new.as_ref().map_or(0, item_size)
    }
}

impl Write {
    pub fn new(
        store: &crate::store::Store,
        caller: &Caller,
        verb: Verb,
        request: WriteRequest,
    ) -> Result<Self> {
        let (returned, on_failure) =
            (request.return_values, request.return_values_on_condition_check_failure);
        let right = if verb == Verb::Check { Right::Read } else { Right::Write };
        let table = authorize(caller, right, &request.table_name)?;
        if (returned, on_failure) != (Returned::None, Returned::None) {
            authorize(caller, Right::Read, &table)?;
        }
        if matches!(verb, Verb::Put | Verb::Update) {
            store.check_room()?;
        }
        let is_simple = |returned| matches!(returned, Returned::None | Returned::AllOld);
        require!(verb == Verb::Update || is_simple(returned), "ReturnValues can only be ALL_OLD or NONE");
        require!(is_simple(on_failure), "ReturnValuesOnConditionCheckFailure can only be ALL_OLD or NONE");
        let target = match (verb, request.item, request.key) {
            (Verb::Put, Some(item), None) => check_item(&item).map(|()| item)?,
            (Verb::Put, ..) => invalid!("A put needs an Item, and has no Key"),
            (_, None, Some(key)) => key,
            _ => invalid!("The operation needs a Key, and has no Item"),
        };
        let mut legacy = Legacy::default();
        let translated = [
            legacy.update(request.attribute_updates)?,
            legacy.condition(request.expected, request.conditional_operator.as_deref())?,
        ];
        let (mut scope, [update, condition]) = legacy.choose(
            translated,
            [request.update_expression, request.condition_expression],
            request.expression_attribute_names,
            request.expression_attribute_values,
        )?;
        require!(verb == Verb::Update || update.is_none(), "Only an update has an UpdateExpression");
        require!(verb != Verb::Check || condition.is_some(), "A ConditionCheck needs a ConditionExpression");
        let update = scope.update(update.as_deref())?.unwrap_or_default();
        let condition = scope.condition("ConditionExpression", condition.as_deref())?;
        scope.finish()?;
        let (returns_item_on_failure, metrics) =
            (on_failure == Returned::AllOld, request.return_item_collection_metrics);
        Ok(Self { table, verb, target, update, condition, returned, returns_item_on_failure, metrics })
    }

    /// Checks it against its table, and returns the place of its item.
    pub fn place(&self, table: &Table) -> Result<RecordAddress> {
        // AWS returns these metrics only for tables with a local index.
        require!(
            self.metrics == Metrics::None || table.indexes.iter().all(|index| !index.is_local),
            "ReturnItemCollectionMetrics is not supported: item collections have no size limit"
        );
        if let Some(key) = table.key.attributes().find(|key| self.update.changes(&key.name)) {
            invalid!("Cannot update attribute {}. This attribute is part of the key", key.name);
        }
        if self.verb == Verb::Put {
            table.check_index_keys(None, &self.target)?;
            return table.place(None, &self.target);
        }
        table.place_of_key(None, &self.target)
    }

    /// Checks the condition, and computes the new item.
    pub fn evaluate(&self, table: &Table, old: Option<Item>) -> Result<Change> {
        if self
            .condition
            .as_ref()
            .is_some_and(|condition| !condition.holds(old.as_ref().unwrap_or(&Item::new())))
        {
            let error = Kind::ConditionalCheckFailed.error("The conditional request failed");
            return Err(Error {
                item: old.as_ref().filter(|_| self.returns_item_on_failure).map(Packed::new),
                ..error
            });
        }
        let new = match self.verb {
            Verb::Put => Some(self.target.clone()),
            Verb::Delete => None,
            Verb::Check => old.clone(),
            Verb::Update => {
                let new = self.update.apply(old.as_ref().unwrap_or(&self.target))?;
                check_item(&new)?;
                table.check_index_keys(old.as_ref(), &new)?;
                (old.is_some() || !self.update.only_removes()).then_some(new)
            }
        };
        Ok(Change { old, new })
    }

    /// Stages a change. Returns the capacity that its index entries take.
    pub fn stage(
        transaction: &mut Transaction,
        table: &Table,
        place: &RecordAddress,
        change: &Change,
    ) -> Capacity {
        let mut capacity = Capacity::default();
        capacity
            .add_entries(table, &table.stage(transaction, place, change.old.as_ref(), change.new.as_ref()));
        capacity
    }

    /// Whether nothing depends on the old item.
    fn is_blind(&self, table: &Table) -> bool {
        matches!(self.verb, Verb::Put | Verb::Delete)
            && self.condition.is_none()
            && self.returned == Returned::None
            && table.derived_spaces().next().is_none()
    }

    fn attributes(&self, Change { old, new }: Change) -> Result<Option<Packed>> {
        let attributes = match self.returned {
            Returned::None => None,
            Returned::AllOld => old,
            Returned::AllNew => new,
            Returned::UpdatedOld => Some(self.update.projection(true)?.apply(&old.unwrap_or_default())),
            Returned::UpdatedNew => Some(self.update.projection(false)?.apply(&new.unwrap_or_default())),
        };
        Ok(attributes.as_ref().filter(|attributes| !attributes.is_empty()).map(Packed::new))
    }
}

impl DynamoDb {
    pub(super) async fn write_item(
        &self,
        caller: &Caller,
        verb: Verb,
        request: WriteRequest,
    ) -> Result<Reply> {
        let detail = request.return_consumed_capacity;
        let write = Write::new(&self.store, caller, verb, request)?;
        let (attributes, capacity) = self.write(&write).await?;
        Ok(Reply { attributes, consumed_capacity: capacity.single(detail), item: None })
    }

    /// Returns the attributes that the request asks for.
    pub(super) async fn write(&self, write: &Write) -> Result<(Option<Packed>, Capacity)> {
        let work = async |table: &Table| {
            let place = write.place(table)?;
            if write.is_blind(table) {
                return Ok((None, self.write_blindly(table, place, write).await?));
            }
            let _turn =
                self.turns.wait([&table.bucket_key(place.bucket)[..], b"/", &place.name].concat()).await;
            let places = [(table, place)];
            let work = async |transaction: &mut Transaction| {
                let change =
                    write.evaluate(table, found_item(&read_items(transaction, &places).await?[0])?)?;
                let mut capacity = Write::stage(transaction, table, &places[0].1, &change);
                capacity.add(table, None, write_units(change.size()));
                Ok((write.attributes(change)?, capacity))
            };
            self.store.transact(work).await
        };
        self.catalog.with(&write.table, work).await
    }

    /// Writes in one request, without reading the old item.
    async fn write_blindly(&self, table: &Table, place: RecordAddress, write: &Write) -> Result<Capacity> {
        let value = (write.verb == Verb::Put).then(|| encode_item(&write.target));
        let steps = [
            RequestStep::Expect(table.header_range(place.bucket), vec![(HEADER.to_vec(), table.header())]),
            RequestStep::Write { key: table.bucket_key(place.bucket), name: place.name, value },
        ];
        match self.store.request(&steps).await {
            Ok(_) => Ok(Capacity::of(table, None, write_units(item_size(&write.target)))),
            Err(store::Error::Conflict) => Err(Error::stale()),
            Err(error) => Err(error.into()),
        }
    }
}
