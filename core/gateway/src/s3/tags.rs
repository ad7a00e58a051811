//! The tags of objects and buckets.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::S3;
use super::fault::{Code, Fault, Result};
use super::layout::{Object, ObjectTags, decoded, object_name};
use super::payload::Payload;
use super::reply::Reply;
use super::request::{Request, unescape};
use super::xml::{Element, Xml, malformed};
use crate::codec::encode;
use crate::ordered::KEY;
use crate::store::Transaction;
use crate::tags::{RESOURCE_TAGS_MAX, Tags, collect};

const OBJECT_TAGS_MAX: usize = 10;

fn checked(pairs: Result<Vec<(String, String)>>, count_max: usize) -> Result<Tags> {
    collect(pairs?, count_max).map_err(|why| Code::InvalidTag.with(why))
}

/// Checks `Tag` elements.
pub fn of_elements<'a>(tags: impl Iterator<Item = &'a Element>, count_max: usize) -> Result<Tags> {
    let pair = |tag: &Element| {
        let value = tag.fields(&["Key", "Value"])?.optional("Value")?.unwrap_or_default();
        Ok((tag.required("Key")?.to_owned(), value.to_owned()))
    };
    checked(tags.map(pair).collect(), count_max)
}

fn of_document(root: &Element, count_max: usize) -> Result<Tags> {
    let set = root.fields(&["TagSet"])?.child("TagSet")?.ok_or_else(|| malformed("TagSet is missing"))?;
    of_elements(set.fields(&["Tag"])?.children.iter(), count_max)
}

pub fn check_bucket_tags(root: &Element) -> Result<()> {
    of_document(root, RESOURCE_TAGS_MAX).map(drop)
}

fn of_object_document(xml: &[u8]) -> Result<Tags> {
    of_document(&Element::parse(xml, "Tagging")?, OBJECT_TAGS_MAX)
}

/// Converts the field `tagging` of a form to the header `x-amz-tagging`.
pub fn header_of(xml: &str) -> Result<String> {
    let escape = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let tags = of_object_document(xml.as_bytes())?;
    Ok(Vec::from_iter(tags.iter().map(|(key, value)| escape(key) + "=" + &escape(value))).join("&"))
}

/// The tags in the header of a request that makes an object.
pub(super) fn new_tags(request: &Request) -> Result<ObjectTags> {
    let text = request.header("x-amz-tagging").unwrap_or_default().replace('+', " ");
    let pair = |pair: &str| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let pair = unescape(key).ok().zip(unescape(value).ok());
        pair.ok_or_else(|| Code::InvalidTag.with("x-amz-tagging must be URL-encoded UTF-8"))
    };
    Ok(ObjectTags(checked(
        text.split('&').filter(|pair| !pair.is_empty()).map(pair).collect(),
        OBJECT_TAGS_MAX,
    )?))
}

impl S3 {
    pub(super) async fn get_object_tags(&self, request: &Request) -> Result<Reply> {
        let object = self.open_object(request, &request.bucket, &request.key).await?;
        let tags =
            object.tags.0.iter().map(|(key, value)| Xml::new("Tag").text("Key", key).text("Value", value));
        Ok(Xml::root("Tagging").children([Xml::new("TagSet").children(tags)]).into())
    }

    /// The object keeps its time and its ETag.
    async fn set_object_tags(&self, request: &Request, tags: ObjectTags) -> Result<()> {
        let write = async |bucket| {
            let name = &object_name(bucket, &request.key);
            let change = async |transaction: &mut Transaction| {
                let old: Object = decoded(transaction.get(KEY, name).await?)?.ok_or_else(Fault::no_key)?;
                transaction.put(KEY, name, encode(&Object { tags: tags.clone(), ..old }));
                Ok(())
            };
            self.store.transact(change).await
        };
        self.catalog.write(&request.bucket, write).await
    }

    pub(super) async fn put_object_tags(&self, request: &Request, payload: Payload<'_>) -> Result<Reply> {
        let (body, _held) = payload.buffer(&self.memory).await?;
        self.set_object_tags(request, ObjectTags(of_object_document(&body)?)).await.map(|()| Reply::default())
    }

    pub(super) async fn delete_object_tags(&self, request: &Request) -> Result<Reply> {
        self.set_object_tags(request, ObjectTags::default()).await.map(|()| Reply::default().status(204))
    }
}
