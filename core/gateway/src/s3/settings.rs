//! The settings of a bucket that are stored as XML documents.
//!
//! Each kind has a key of its own, so that it never locks the key of the buckets, which every request reads.
//! A record is named by the id of its bucket, so a new bucket never inherits a setting.

use super::buckets::read_bucket;
use super::expiry::PROGRESS;
use super::fault::{Code, Fault, Result};
use super::layout::bucket_name;
use super::lifecycle::{Rules, disable_rules_without_filter};
use super::payload::Payload;
use super::reply::Reply;
use super::request::Request;
use super::xml::{Element, Xml};
use super::{S3, cors, tags};
use crate::codec::{decode, encode};
use crate::store::Transaction;

/// The first byte of the name of a document.
pub const DOCUMENT: u8 = b'd';

pub struct Setting {
    pub key: &'static [u8],
    root: &'static str,
    bytes_max: usize,
    /// The error for a bucket that has none.
    missing: Code,
    /// It must refuse every element that it does not know.
    check: fn(&Element) -> Result<()>,
}

pub const CORS: Setting = Setting {
    key: b"s3:cors",
    root: "CORSConfiguration",
    bytes_max: 64 << 10,
    missing: Code::NoSuchCORSConfiguration,
    check: |root| cors::rules(root).map(drop),
};

pub const TAGS: Setting = Setting {
    key: b"s3:tags",
    root: "Tagging",
    bytes_max: 128 << 10,
    missing: Code::NoSuchTagSet,
    check: tags::check_bucket_tags,
};

pub const LIFECYCLE: Setting = Setting {
    key: b"s3:lifecycle",
    root: "LifecycleConfiguration",
    bytes_max: 512 << 10,
    missing: Code::NoSuchLifecycleConfiguration,
    check: |root| Rules::parse(root).map(drop),
};

pub fn record_name(kind: u8, bucket: u128) -> Vec<u8> {
    [&[kind][..], &bucket.to_be_bytes()].concat()
}

/// Stages the removal of all settings of a bucket.
pub fn remove_all(transaction: &mut Transaction, bucket: u128) {
    for setting in [&CORS, &LIFECYCLE, &TAGS] {
        setting.stage(transaction, bucket, None);
    }
}

impl Setting {
    /// Checks a document, and returns the value of its record.
    pub fn value_of(&self, document: &Element) -> Result<Vec<u8>> {
        (self.check)(document)?;
        let text = self.text_of(document);
        if text.len() > self.bytes_max {
            let (root, kib) = (self.root, self.bytes_max >> 10);
            return Err(Code::InvalidRequest.with(format!("A {root} may have at most {kib} KiB")));
        }
        // A NUL can be read as it is, but not in its escaped form.
        Element::parse(text.as_bytes(), self.root)?;
        Ok(encode(&text))
    }

    pub fn parse(&self, value: &[u8]) -> Result<Element> {
        let mut document = Element::parse(decode::<String>(value)?.as_bytes(), self.root)?;
        if self.key == LIFECYCLE.key {
            disable_rules_without_filter(&mut document);
        }
        Ok(document)
    }

    fn text_of(&self, document: &Element) -> String {
        Xml::root(self.root).copies(&document.children).finish()
    }

    pub fn stage(&self, transaction: &mut Transaction, bucket: u128, value: Option<Vec<u8>>) {
        if self.key == LIFECYCLE.key {
            // New rules get a new pass.
            transaction.delete(self.key, &record_name(PROGRESS, bucket));
        }
        match value {
            Some(value) => transaction.put(self.key, &record_name(DOCUMENT, bucket), value),
            None => transaction.delete(self.key, &record_name(DOCUMENT, bucket)),
        }
    }
}

impl S3 {
    /// The value of a setting's record.
    pub(super) async fn find_setting(&self, setting: &Setting, bucket: u128) -> Result<Option<Vec<u8>>> {
        Ok(self.store.get(setting.key, &record_name(DOCUMENT, bucket)).await?)
    }

    /// The lifecycle rules of a bucket, and the value of their record.
    pub(super) async fn find_rules(&self, bucket: u128) -> Result<(Rules, Option<Vec<u8>>)> {
        let Some(value) = self.find_setting(&LIFECYCLE, bucket).await? else { return Ok(Default::default()) };
        Ok((Rules::parse(&LIFECYCLE.parse(&value)?)?, Some(value)))
    }

    async fn change_setting(
        &self,
        request: &Request,
        setting: &Setting,
        value: Option<Vec<u8>>,
    ) -> Result<()> {
        let change = async |transaction: &mut Transaction| {
            let bucket = read_bucket(transaction, &bucket_name(&request.bucket)).await?.id;
            setting.stage(transaction, bucket, value.clone());
            Ok::<_, Fault>(())
        };
        self.store.transact(change).await
    }

    pub(super) async fn get_setting(&self, request: &Request, setting: &Setting) -> Result<Reply> {
        let found = self.find_setting(setting, self.catalog.id(&request.bucket).await?).await?;
        let missing = || setting.missing.with(format!("The bucket has no {}", setting.root));
        let document = setting.parse(&found.ok_or_else(missing)?)?;
        Reply::xml(&setting.text_of(&document), None).charged_to(&self.memory)
    }

    pub(super) async fn put_setting(
        &self,
        request: &Request,
        setting: &Setting,
        payload: Payload<'_>,
    ) -> Result<Reply> {
        let (body, _held) = payload.buffer(&self.memory).await?;
        let value = setting.value_of(&Element::parse(&body, setting.root)?)?;
        self.change_setting(request, setting, Some(value)).await.map(|()| Reply::default())
    }

    pub(super) async fn delete_setting(&self, request: &Request, setting: &Setting) -> Result<Reply> {
        self.change_setting(request, setting, None).await.map(|()| Reply::default().status(204))
    }
}
