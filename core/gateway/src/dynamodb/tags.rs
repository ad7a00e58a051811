//! The tags of a table. They have their own record, so a change does not touch the headers of the buckets.

use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::DynamoDb;
use super::catalog::{self, CATALOG, authorize, tags_name};
use super::codec::{decode_json, encode_json};
use super::error::{Kind, Result};
use super::table::Table;
use crate::access::{Caller, Right};
use crate::store::Transaction;
use crate::tags::{RESOURCE_TAGS_MAX, Tags, collect};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Tag {
    key: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct TagResource {
    resource_arn: String,
    tags: Vec<Tag>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct UntagResource {
    resource_arn: String,
    tag_keys: Vec<String>,
}

/// All tags fit in one page, so a client never has a `NextToken`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct ListTags {
    resource_arn: String,
}

fn checked(pairs: impl IntoIterator<Item = (String, String)>) -> Result<Tags> {
    collect(pairs, RESOURCE_TAGS_MAX).map_err(|why| Kind::Validation.error(why))
}

async fn read(transaction: &mut Transaction, name: &str) -> Result<(Table, Tags)> {
    let table = catalog::get(transaction, name).await?;
    let found = transaction.get(CATALOG, &tags_name(&table)).await?;
    Ok((table, found.as_deref().map(decode_json).transpose()?.unwrap_or_default()))
}

pub fn stage(transaction: &mut Transaction, table: &Table, tags: &Tags) {
    if tags.is_empty() {
        transaction.delete(CATALOG, &tags_name(table));
    } else {
        transaction.put(CATALOG, &tags_name(table), encode_json(tags));
    }
}

/// Checks the tags that a request adds.
pub(super) fn new_tags(tags: &[Tag]) -> Result<Tags> {
    checked(tags.iter().map(|tag| (tag.key.clone(), tag.value.clone())))
}

impl DynamoDb {
    async fn change_tags(&self, name: &str, change: impl Fn(&mut Tags)) -> Result<Json> {
        let work = async |transaction: &mut Transaction| {
            let (table, mut tags) = read(transaction, name).await?;
            change(&mut tags);
            stage(transaction, &table, &checked(tags)?);
            Ok(json!({}))
        };
        self.store.transact(work).await
    }

    pub(super) async fn tag_resource(&self, caller: &Caller, request: TagResource) -> Result<Json> {
        let name = authorize(caller, Right::Manage, &request.resource_arn)?;
        let added = new_tags(&request.tags)?;
        self.change_tags(&name, |tags| tags.extend(added.clone())).await
    }

    pub(super) async fn untag_resource(&self, caller: &Caller, request: UntagResource) -> Result<Json> {
        let name = authorize(caller, Right::Manage, &request.resource_arn)?;
        self.change_tags(&name, |tags| tags.retain(|key, _| !request.tag_keys.contains(key))).await
    }

    pub(super) async fn list_tags(&self, caller: &Caller, request: ListTags) -> Result<Json> {
        let name = authorize(caller, Right::Read, &request.resource_arn)?;
        let (_, tags) =
            self.store.transact(async |transaction: &mut Transaction| read(transaction, &name).await).await?;
        let tags = tags.iter().map(|(key, value)| json!({ "Key": key, "Value": value }));
        Ok(json!({ "Tags": Json::from_iter(tags) }))
    }
}
