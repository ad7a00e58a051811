//! Operations on buckets.

use super::S3;
use super::fault::{Code, Fault, Result};
use super::layout::{BUCKETS, Bucket, DELETED, after, bucket_name, decoded, id_name, object_name};
use super::operation::Operation;
use super::payload::Payload;
use super::reply::{OWNER, Reply, owner, xml_time};
use super::request::Request;
use super::settings::{self, TAGS};
use super::xml::{Element, Xml};
use crate::access::Right;
use crate::codec::{decode, encode};
use crate::ordered::KEY;
use crate::service::Refusal;
use crate::store::{Range, Transaction};

const LISTED_MAX: u64 = 10_000;
const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

fn unsupported_acl() -> Fault {
    Fault::unsupported("An ACL other than private and public-read")
}

fn is_public_canned(acl: &str) -> Result<bool> {
    match acl {
        "private" | "bucket-owner-read" | "bucket-owner-full-control" => Ok(false),
        "public-read" => Ok(true),
        _ => Err(unsupported_acl()),
    }
}

fn is_public_policy(body: &[u8]) -> Result<bool> {
    let (policy, mut is_public) = (Element::parse(body, "AccessControlPolicy")?, false);
    for list in policy.only(&["Owner", "AccessControlList"])?.all("AccessControlList") {
        for grant in &list.only(&["Grant"])?.children {
            let grantee = grant.all("Grantee").next().ok_or_else(unsupported_acl)?;
            match (grantee.optional("ID")?, grantee.optional("URI")?, grant.required("Permission")?) {
                (Some(OWNER), None, "FULL_CONTROL") => {}
                (None, Some(ALL_USERS), "READ") => is_public = true,
                _ => return Err(unsupported_acl()),
            }
        }
    }
    Ok(is_public)
}

/// Whether the ACL in the header or the body of a request is public.
fn is_public_acl(request: &Request, body: &[u8]) -> Result<bool> {
    match request.header("x-amz-acl") {
        Some(acl) if body.is_empty() => is_public_canned(acl),
        Some(_) => Err(Code::InvalidRequest.with("Send either x-amz-acl or a policy")),
        None => is_public_policy(body),
    }
}

/// An object has no ACL of its own, so it can only be given that of its bucket.
fn check_same_acl(bucket: &Bucket, is_public: bool) -> Result<()> {
    let why = if bucket.is_public {
        "All objects of this bucket are public. Send no x-amz-acl, or use a private bucket"
    } else {
        "Objects have no ACL of their own. Set that of the bucket"
    };
    Code::NotImplemented.unless(bucket.is_public == is_public, why)
}

fn policy(bucket: &Bucket) -> Xml {
    let grant = |kind, field, id, permission| {
        let attributes =
            format!("xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xsi:type=\"{kind}\"");
        let grantee = Xml::with_attributes("Grantee", &attributes).text(field, id);
        Xml::new("Grant").children([grantee]).text("Permission", permission)
    };
    let list = Xml::new("AccessControlList")
        .children([grant("CanonicalUser", "ID", OWNER, "FULL_CONTROL")])
        .children(bucket.is_public.then(|| grant("Group", "URI", ALL_USERS, "READ")));
    Xml::root("AccessControlPolicy").children([owner("Owner"), list])
}

pub async fn read_bucket(transaction: &mut Transaction, name: &[u8]) -> Result<Bucket> {
    decoded(transaction.get(BUCKETS, name).await?)?.ok_or_else(Fault::no_bucket)
}

impl S3 {
    /// Checks the body of CreateBucket, and returns the record of its tags. The cluster serves every region.
    fn first_tags(&self, body: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut root = Element::parse(body, "CreateBucketConfiguration")?;
        root.only(&["LocationConstraint", "Tags"])?;
        root.children.retain(|child| child.name == "Tags" && !child.children.is_empty());
        let Some(set) = root.children.first_mut() else { return Ok(None) };
        "TagSet".clone_into(&mut set.name);
        TAGS.value_of(&root).map(Some)
    }

    pub(super) async fn create_bucket(&self, request: &Request, payload: Payload<'_>) -> Result<Reply> {
        let is_public = request.header("x-amz-acl").map_or(Ok(false), is_public_canned)?;
        request
            .choice("x-amz-bucket-object-lock-enabled", &["false"])
            .map_err(|_| Fault::unsupported("Object Lock"))?;
        request
            .choice("x-amz-object-ownership", &["BucketOwnerPreferred", "ObjectWriter"])
            .map_err(|_| Fault::unsupported("Disabling ACLs with x-amz-object-ownership"))?;
        let (body, _held) = payload.buffer(&self.memory).await?;
        let tags = if body.is_empty() { None } else { self.first_tags(&body)? };
        let name = &bucket_name(&request.bucket);
        let bucket = Bucket {
            id: u128::from_le_bytes(self.store.random()),
            created_ms: self.store.now_ms(),
            is_public,
        };
        let create = async |transaction: &mut Transaction| {
            let is_new = transaction.get(BUCKETS, name).await?.is_none();
            Code::BucketAlreadyOwnedByYou.unless(is_new, "The bucket exists already")?;
            transaction.put(BUCKETS, name, encode(&bucket));
            transaction.put(BUCKETS, &id_name(bucket.id), Vec::new());
            if tags.is_some() {
                TAGS.stage(transaction, bucket.id, tags.clone());
            }
            Ok(Reply::default().header("location", format!("/{}", request.bucket)))
        };
        self.store.transact(create).await
    }

    /// Refuses to store an object as private in a bucket that would publish it, and the reverse.
    pub(super) async fn check_object_acl(&self, request: &Request) -> Result<()> {
        let Some(acl) = request.header("x-amz-acl").filter(|_| !request.key.is_empty()) else {
            return Ok(());
        };
        let is_public = is_public_canned(acl)?;
        check_same_acl(&self.catalog.find(&request.bucket).await?.ok_or_else(Fault::no_bucket)?, is_public)
    }

    pub(super) async fn put_object_acl(&self, request: &Request, payload: Payload<'_>) -> Result<Reply> {
        let (body, _held) = payload.buffer(&self.memory).await?;
        let bucket = self.catalog.find(&request.bucket).await?.ok_or_else(Fault::no_bucket)?;
        check_same_acl(&bucket, is_public_acl(request, &body)?)?;
        self.find_object(bucket.id, &request.key).await?.map(|_| Reply::default()).ok_or_else(Fault::no_key)
    }

    /// The sweep removes the bucket's incomplete uploads.
    pub(super) async fn delete_bucket(&self, request: &Request) -> Result<Reply> {
        let name = &bucket_name(&request.bucket);
        let delete = async |transaction: &mut Transaction| {
            let id = read_bucket(transaction, name).await?.id;
            let is_empty = transaction.read(Range::prefixed(KEY, &object_name(id, ""), 1)).await?.is_empty();
            Code::BucketNotEmpty.unless(is_empty, "The bucket is not empty. Delete its objects first")?;
            transaction.delete(BUCKETS, name);
            settings::remove_all(transaction, id);
            transaction.put(BUCKETS, &id_name(id), DELETED.to_vec());
            Ok(Reply::default().status(204))
        };
        self.store.transact(delete).await
    }

    pub(super) async fn put_bucket_acl(&self, request: &Request, payload: Payload<'_>) -> Result<Reply> {
        let (name, (body, _held)) = (&bucket_name(&request.bucket), payload.buffer(&self.memory).await?);
        let is_public = is_public_acl(request, &body)?;
        let change = async |transaction: &mut Transaction| {
            let bucket = Bucket { is_public, ..read_bucket(transaction, name).await? };
            transaction.put(BUCKETS, name, encode(&bucket));
            Ok(Reply::default())
        };
        self.store.transact(change).await
    }

    /// Answers the operations that read a setting. Only the ACL can differ from the default.
    pub(super) async fn describe(&self, request: &Request, operation: Operation) -> Result<Reply> {
        let bucket = request.readable(&request.bucket, self.catalog.find(&request.bucket).await?)?;
        if !request.key.is_empty() {
            self.find_object(bucket.id, &request.key).await?.ok_or_else(Fault::no_key)?;
        }
        Ok(match operation {
            Operation::GetBucketAcl | Operation::GetObjectAcl => policy(&bucket).into(),
            Operation::GetObjectLock => {
                return Err(Code::InvalidRequest.with("Bucket is missing Object Lock Configuration"));
            }
            Operation::GetBucketLocation => Xml::root("LocationConstraint").into(),
            Operation::GetBucketVersioning => Xml::root("VersioningConfiguration").into(),
            _ => Reply::default().header("x-amz-bucket-region", "us-east-1"),
        })
    }

    pub(super) async fn list_buckets(&self, request: &Request) -> Result<Reply> {
        request.caller.as_ref().ok_or(Refusal::Unsigned)?;
        let count_max = request.number("max-buckets")?.unwrap_or(LISTED_MAX);
        Code::InvalidArgument
            .unless((1..=LISTED_MAX).contains(&count_max), "max-buckets must be from 1 to 10000")?;
        let [prefix, token] = ["prefix", "continuation-token"]
            .map(|name| bucket_name(request.parameter(name).unwrap_or_default()));
        let (mut range, mut listed, mut next) = (Range::prefixed(BUCKETS, &prefix, 1000), Vec::new(), None);
        range.from = prefix.max(token);
        'pages: while range.to.as_ref().is_some_and(|to| range.from < *to) {
            let page = self.store.read(range.clone()).await?;
            for (name, value) in &page {
                range.from = after(name);
                let name = String::from_utf8_lossy(&name[1..]);
                if request.require(Right::Read, &name).is_err() {
                    continue;
                }
                if listed.len() as u64 == count_max {
                    next = Some(name.into_owned());
                    break 'pages;
                }
                let created = xml_time(decode::<Bucket>(value)?.created_ms);
                listed.push(Xml::new("Bucket").text("Name", name).text("CreationDate", created));
            }
            if !range.is_cut(&page) {
                break;
            }
        }
        let result = Xml::root("ListAllMyBucketsResult")
            .children([owner("Owner"), Xml::new("Buckets").children(listed)]);
        Ok(result.optional("ContinuationToken", next).optional("Prefix", request.parameter("prefix")).into())
    }
}
