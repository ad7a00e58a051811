//! The operations that create, change and delete tables. Each is one transaction.

use std::collections::BTreeSet;
use std::rc::Rc;

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::DynamoDb;
use super::catalog::{self, TABLES_MAX, authorize, check_name};
use super::census::Counts;
use super::describe::{Named, description};
use super::error::{Kind, Result, invalid, require};
use super::jobs::{self, Task};
use super::layout::BUCKETS;
use super::pricing::{OnDemand, Pricing, TableClass, Warm};
use super::table::{Attribute, Expiry, Index, Projected, ProjectionType, Schema, Space, Table, Throughput};
use super::tags::{self, Tag};
use crate::access::{Caller, Right};
use crate::store::Transaction;

const LOCAL_INDEXES_MAX: usize = 5;
const GLOBAL_INDEXES_MAX: usize = 20;
/// The non-key attributes that all indexes of a table name.
const PROJECTED_MAX: usize = 100;

/// `CreateTable` and `UpdateTable`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct TableRequest {
    table_name: String,
    #[serde(default)]
    attribute_definitions: Vec<Attribute>,
    billing_mode: Option<BillingMode>,
    provisioned_throughput: Option<Throughput>,
    deletion_protection_enabled: Option<bool>,
    table_class: Option<TableClass>,
    warm_throughput: Option<Warm>,
    on_demand_throughput: Option<OnDemand>,
    // Only in `CreateTable`.
    #[serde(default)]
    tags: Vec<Tag>,
    key_schema: Option<Vec<KeyElement>>,
    local_secondary_indexes: Option<Vec<NewIndex>>,
    global_secondary_indexes: Option<Vec<NewIndex>>,
    // Only in `UpdateTable`.
    #[serde(default)]
    global_secondary_index_updates: Vec<IndexUpdate>,
    // Tools send these even to ask for nothing. Anything else is refused.
    stream_specification: Option<Feature>,
    #[serde(rename = "SSESpecification")]
    sse_specification: Option<Feature>,
}

#[derive(Deserialize)]
struct Feature {
    #[serde(default, rename = "Enabled", alias = "StreamEnabled")]
    is_enabled: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum BillingMode {
    Provisioned,
    PayPerRequest,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct KeyElement {
    attribute_name: String,
    key_type: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct NewIndex {
    index_name: String,
    key_schema: Vec<KeyElement>,
    projection: Projected,
    provisioned_throughput: Option<Throughput>,
    warm_throughput: Option<Warm>,
    on_demand_throughput: Option<OnDemand>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all_fields = "PascalCase")]
enum IndexUpdate {
    Create(NewIndex),
    Update {
        index_name: String,
        provisioned_throughput: Option<Throughput>,
        warm_throughput: Option<Warm>,
        on_demand_throughput: Option<OnDemand>,
    },
    Delete {
        index_name: String,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct UpdateTimeToLive {
    table_name: String,
    time_to_live_specification: TimeToLive,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct TimeToLive {
    enabled: bool,
    attribute_name: String,
}

fn check_attribute_name(name: &str) -> Result<()> {
    require!(
        (1..=255).contains(&name.len()),
        "The name of a key, projected or TTL attribute has 1 to 255 bytes"
    );
    Ok(())
}

/// Some clients say "none" with zeros.
fn given(throughput: Option<Throughput>) -> Option<Throughput> {
    throughput.filter(|throughput| *throughput != Throughput::default())
}

impl TableRequest {
    fn pricing(&self) -> Pricing {
        Pricing { class: self.table_class, warm: self.warm_throughput, on_demand: self.on_demand_throughput }
    }

    fn check(&self) -> Result<()> {
        let is_enabled =
            |feature: &Option<Feature>| feature.as_ref().is_some_and(|feature| feature.is_enabled);
        require!(!is_enabled(&self.stream_specification), "Streams are not supported");
        require!(
            !is_enabled(&self.sse_specification),
            "SSESpecification is not supported. Encrypt the server's data"
        );
        let mut names = BTreeSet::new();
        for Attribute { name, type_name } in &self.attribute_definitions {
            check_attribute_name(name)?;
            require!(
                matches!(&**type_name, "S" | "N" | "B"),
                "The type of the attribute {name} must be S, N or B"
            );
            require!(names.insert(name), "AttributeDefinitions has the attribute {name} twice");
        }
        Ok(())
    }

    fn schema(&self, elements: &[KeyElement]) -> Result<Schema> {
        let attribute = |KeyElement { attribute_name: name, key_type }: &KeyElement, role: &str| {
            require!(key_type == role, "Invalid KeySchema: {name} must be a {role} key");
            match self.attribute_definitions.iter().find(|attribute| attribute.name == *name) {
                Some(attribute) => Ok(attribute.clone()),
                None => invalid!("The key attribute {name} is not defined in AttributeDefinitions"),
            }
        };
        match elements {
            [partition] => Ok(Schema { partition: attribute(partition, "HASH")?, sort: None }),
            [partition, sort] if partition.attribute_name != sort.attribute_name => {
                Ok(Schema { partition: attribute(partition, "HASH")?, sort: Some(attribute(sort, "RANGE")?) })
            }
            _ => invalid!("Invalid KeySchema: it has one HASH key, and may have a different RANGE key"),
        }
    }

    fn index(&self, table: &mut Table, new: &NewIndex, is_local: bool) -> Result<Index> {
        let (name, key, projected) =
            (new.index_name.clone(), self.schema(&new.key_schema)?, new.projection.clone());
        check_name(&name)?;
        require!(table.index(&name).is_none(), "The index {name} already exists");
        projected.non_key_attributes.iter().try_for_each(|name| check_attribute_name(name))?;
        require!(
            (projected.projection_type == ProjectionType::Include) != projected.non_key_attributes.is_empty(),
            "The index {name} must have NonKeyAttributes if its ProjectionType is INCLUDE, and only then"
        );
        let throughput = given(new.provisioned_throughput);
        if is_local {
            require!(
                table.key.sort.is_some() && key.sort.is_some() && key.partition == table.key.partition,
                "The local index {name} and its table need the same HASH key, and each needs a RANGE key"
            );
            require!(throughput.is_none(), "The local index {name} cannot have ProvisionedThroughput");
        }
        let pricing = Pricing { class: None, warm: new.warm_throughput, on_demand: new.on_demand_throughput };
        Ok(Index {
            name,
            space: table.new_space(),
            key,
            projected,
            throughput,
            is_local,
            is_backfilling: false,
            pricing: Pricing::default().with(pricing),
        })
    }

    /// Checks the description that results from the request.
    fn check_result(&self, table: &Table, billing: BillingMode) -> Result<()> {
        for (is_local, count_max) in [(true, LOCAL_INDEXES_MAX), (false, GLOBAL_INDEXES_MAX)] {
            let count = table.indexes.iter().filter(|index| index.is_local == is_local).count();
            require!(count <= count_max, "A table has at most 5 local and 20 global secondary indexes");
        }
        let projected: usize =
            table.indexes.iter().map(|index| index.projected.non_key_attributes.len()).sum();
        require!(
            projected <= PROJECTED_MAX,
            "All indexes together have at most {PROJECTED_MAX} NonKeyAttributes"
        );
        for Attribute { name, type_name } in &self.attribute_definitions {
            let mut uses = table.attributes().filter(|used| used.name == *name);
            require!(
                uses.all(|used| used.type_name == *type_name),
                "The attribute {name} has another type already"
            );
        }
        let global = table.indexes.iter().filter(|index| !index.is_local);
        for throughput in global.map(|index| index.throughput).chain([table.throughput]) {
            let least = throughput.map(|units| units.read_capacity_units.min(units.write_capacity_units));
            match billing {
                BillingMode::Provisioned => require!(
                    least > Some(0),
                    "The table and each global index need a ProvisionedThroughput of at least 1 unit, unless \
                     BillingMode is PAY_PER_REQUEST"
                ),
                BillingMode::PayPerRequest => require!(
                    least.is_none(),
                    "ProvisionedThroughput cannot be specified when BillingMode is PAY_PER_REQUEST"
                ),
            }
        }
        Ok(())
    }

    fn update(&self, transaction: &mut Transaction, table: &mut Table) -> Result<()> {
        let current =
            if table.throughput.is_some() { BillingMode::Provisioned } else { BillingMode::PayPerRequest };
        if self.billing_mode == Some(BillingMode::PayPerRequest) {
            table.throughput = None;
            table.indexes.iter_mut().for_each(|index| index.throughput = None);
        }
        table.throughput = given(self.provisioned_throughput).or(table.throughput);
        table.is_protected = self.deletion_protection_enabled.unwrap_or(table.is_protected);
        table.pricing = table.pricing.with(self.pricing());
        for update in &self.global_secondary_index_updates {
            let find = |name: &str| {
                let at = table.indexes.iter().position(|index| index.name == name && !index.is_local);
                at.ok_or_else(|| {
                    Kind::ResourceNotFound.error(format!("Requested resource not found: Index: {name}"))
                })
            };
            match update {
                IndexUpdate::Create(new) => {
                    let index = self.index(table, new, false)?;
                    jobs::start(transaction, table, Task::Backfill(index.space));
                    table.indexes.push(Index { is_backfilling: true, ..index });
                }
                IndexUpdate::Update {
                    index_name,
                    provisioned_throughput,
                    warm_throughput,
                    on_demand_throughput,
                } => {
                    let at = find(index_name)?;
                    let index = &mut table.indexes[at];
                    if provisioned_throughput.is_some() {
                        index.throughput = given(*provisioned_throughput);
                    }
                    let change =
                        Pricing { class: None, warm: *warm_throughput, on_demand: *on_demand_throughput };
                    index.pricing = index.pricing.with(change);
                }
                IndexUpdate::Delete { index_name } => {
                    let space = table.indexes.remove(find(index_name)?).space;
                    jobs::start(transaction, table, Task::Purge(space));
                }
            }
        }
        self.check_result(table, self.billing_mode.unwrap_or(current))
    }
}

impl DynamoDb {
    pub(super) async fn create_table(&self, caller: &Caller, request: TableRequest) -> Result<Json> {
        let name = authorize(caller, Right::Manage, &request.table_name)?;
        request.check()?;
        require!(
            request.global_secondary_index_updates.is_empty(),
            "CreateTable has no GlobalSecondaryIndexUpdates"
        );
        let mut table = Table {
            name,
            id: self.store.random_below(u64::MAX),
            revision: 0,
            created_ms: self.store.now_ms(),
            buckets: BUCKETS,
            key: request.schema(request.key_schema.as_deref().unwrap_or_default())?,
            indexes: Vec::new(),
            expiry: None,
            last_space: Space::ITEMS,
            throughput: given(request.provisioned_throughput),
            is_protected: request.deletion_protection_enabled.unwrap_or(false),
            pricing: Pricing::default().with(request.pricing()),
        };
        let billing = request.billing_mode.unwrap_or(BillingMode::Provisioned);
        for (list, is_local) in
            [(&request.local_secondary_indexes, true), (&request.global_secondary_indexes, false)]
        {
            require!(
                !list.as_ref().is_some_and(Vec::is_empty),
                "A list of secondary indexes must not be empty"
            );
            for new in list.iter().flatten() {
                let index = request.index(&mut table, new, is_local)?;
                table.indexes.push(index);
                require!(
                    table.indexes.len() <= LOCAL_INDEXES_MAX + GLOBAL_INDEXES_MAX,
                    "The table has too many indexes"
                );
            }
        }
        request.check_result(&table, billing)?;
        require!(
            request
                .attribute_definitions
                .iter()
                .all(|defined| table.attributes().any(|used| used == defined)),
            "AttributeDefinitions has an attribute that is in no KeySchema"
        );

        let tags = super::tags::new_tags(&request.tags)?;
        let is_full = self.catalog.names().await?.len() >= TABLES_MAX;
        let create = async |transaction: &mut Transaction| {
            if catalog::find(transaction, &table.name).await?.is_some() {
                return Err(Kind::ResourceInUse.error(format!("Table already exists: {}", table.name)));
            }
            if is_full {
                return Err(Kind::LimitExceeded.error(format!("A cluster has at most {TABLES_MAX} tables")));
            }
            catalog::publish(transaction, &mut table.clone());
            tags::stage(transaction, &table, &tags);
            Ok(())
        };
        self.store.transact(create).await?;
        Ok(json!({ "TableDescription": description(&table, "ACTIVE", &Counts::default()) }))
    }

    /// Changes the catalog entry of a table, and wakes the nodes for the jobs that the change has started.
    async fn change(
        &self,
        caller: &Caller,
        table: &str,
        change: impl Fn(&mut Transaction, &mut Table) -> Result<()>,
    ) -> Result<Table> {
        let name = authorize(caller, Right::Manage, table)?;
        let work = async |transaction: &mut Transaction| {
            let mut table = catalog::get(transaction, &name).await?;
            change(transaction, &mut table).map(|()| table)
        };
        self.store.transact(work).await.inspect(|_| self.store.signal(jobs::TOPIC))
    }

    pub(super) async fn update_table(&self, caller: &Caller, request: TableRequest) -> Result<Json> {
        request.check()?;
        require!(
            request.key_schema.is_none()
                && request.local_secondary_indexes.is_none()
                && request.global_secondary_indexes.is_none(),
            "UpdateTable changes indexes only through GlobalSecondaryIndexUpdates"
        );
        require!(request.tags.is_empty(), "UpdateTable has no Tags. Use TagResource");
        let updates = &request.global_secondary_index_updates;
        require!(
            request.billing_mode.is_some()
                || request.provisioned_throughput.is_some()
                || request.deletion_protection_enabled.is_some()
                || request.stream_specification.is_some()
                || request.sse_specification.is_some()
                || !request.pricing().is_default()
                || !updates.is_empty(),
            "UpdateTable needs a setting to change, such as BillingMode or GlobalSecondaryIndexUpdates"
        );
        if updates.iter().filter(|update| !matches!(update, IndexUpdate::Update { .. })).count() > 1 {
            return Err(Kind::LimitExceeded.error("One UpdateTable can create or delete only one index"));
        }
        let update = |transaction: &mut Transaction, table: &mut Table| {
            request.update(transaction, table)?;
            catalog::publish(transaction, table);
            Ok(())
        };
        let table = Rc::new(self.change(caller, &request.table_name, update).await?);
        Ok(json!({ "TableDescription": description(&table, "ACTIVE", &self.counts(&table).await) }))
    }

    pub(super) async fn delete_table(&self, caller: &Caller, request: Named) -> Result<Json> {
        let delete = |transaction: &mut Transaction, table: &mut Table| {
            require!(
                !table.is_protected,
                "The table is protected against deletion. Disable deletion protection first"
            );
            catalog::withdraw(transaction, table);
            jobs::start(transaction, table, Task::PurgeTable);
            Ok(())
        };
        let table = self.change(caller, &request.table_name, delete).await?;
        Ok(json!({ "TableDescription": description(&table, "DELETING", &Counts::default()) }))
    }

    pub(super) async fn update_time_to_live(
        &self,
        caller: &Caller,
        request: UpdateTimeToLive,
    ) -> Result<Json> {
        let TimeToLive { enabled, attribute_name } = &request.time_to_live_specification;
        check_attribute_name(attribute_name)?;
        let update = |transaction: &mut Transaction, table: &mut Table| {
            match (table.expiry.take(), enabled) {
                (None, true) => {
                    let space = table.new_space();
                    table.expiry = Some(Expiry { attribute: attribute_name.clone(), space });
                    jobs::start(transaction, table, Task::Backfill(space));
                }
                (None, false) => invalid!("TimeToLive is already disabled"),
                (Some(Expiry { attribute, .. }), _) if attribute != *attribute_name => {
                    invalid!("TimeToLive is active on a different AttributeName: {attribute}")
                }
                (Some(_), true) => invalid!("TimeToLive is already enabled"),
                (Some(expiry), false) => jobs::start(transaction, table, Task::Purge(expiry.space)),
            }
            catalog::publish(transaction, table);
            Ok(())
        };
        self.change(caller, &request.table_name, update).await?;
        Ok(json!({ "TimeToLiveSpecification": request.time_to_live_specification }))
    }
}
