//! The table of operations: how each is addressed, who may call it, and what it accepts.

use super::defaults::{DELETABLE, READABLE, WRITABLE};
use super::fault::{Code, Fault, Result};
use super::request::{Request, check_version};
use crate::access::Right::{self, Manage, Read, Write};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Service,
    Bucket,
    Object,
    /// An object, with a source to copy from.
    Copy,
}

pub struct Entry {
    pub operation: Operation,
    pub name: &'static str,
    method: &'static str,
    target: Target,
    /// The parameters of which one selects it, if any.
    selectors: &'static str,
    /// `None` if the operation decides by the bucket.
    right: Option<Right>,
    parameters: &'static str,
    /// Lists of headers, without `x-amz-`. A final `*` matches any text.
    headers: &'static [&'static str],
}

macro_rules! operations {
    ($($name:ident: $method:ident $target:ident $selectors:expr, $right:expr, $parameters:expr, $headers:expr;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation { $($name),* }

        /// The first entry that matches applies.
        const ENTRIES: &[Entry] = &[$(Entry {
            operation: Operation::$name,
            name: stringify!($name),
            method: stringify!($method),
            target: Target::$target,
            selectors: $selectors,
            right: $right,
            parameters: $parameters,
            headers: &$headers,
        }),*];
    };
}

impl Operation {
    /// Whether it stores a time from which lifecycle rules count.
    pub const fn starts_life(self) -> bool {
        use Operation::*;
        matches!(self, PutObject | PostObject | CopyObject | CreateMultipartUpload | CompleteMultipartUpload)
    }

    /// Lifecycle rules do not count as data, because they free space.
    pub const fn adds_data(self) -> bool {
        use Operation::*;
        matches!(
            self,
            PutObject
                | PostObject
                | CopyObject
                | CreateMultipartUpload
                | UploadPart
                | UploadPartCopy
                | PutObjectTagging
                | PutBucketTagging
                | PutBucketCors
        )
    }
}

/// The parameters that name a part of a bucket or an object, whether or not Pinion has that part.
pub const SUBRESOURCES: &str = "abac accelerate acl analytics attributes cors delete encryption intelligent-tiering \
    inventory legal-hold lifecycle location logging metadataConfiguration metadataTable metrics notification \
    object-lock ownershipControls partNumber policy policyStatus publicAccessBlock replication requestPayment restore \
    retention select session tagging torrent uploadId uploads versionId versioning versions website";

/// These headers do not change what an operation does. One account owns all buckets and pays for nothing.
const COMMON: &str = "date content-sha256 user-agent api-version security-token te \
    expected-bucket-owner source-expected-bucket-owner request-payer";
/// No object is locked or archived, so these have no effect.
const UNLOCK: &str = "bypass-governance-retention";
const RESTORE_STATUS: &str = "optional-object-attributes";
const BODY: &str = "decoded-content-length trailer sdk-checksum-algorithm checksum-algorithm \
    checksum-crc32 checksum-crc32c checksum-crc64nvme checksum-sha1 checksum-sha256";
const NEW: &str = "meta-* acl tagging storage-class website-redirect-location object-lock-legal-hold \
    server-side-encryption-bucket-key-enabled";
const IF: &str = "if-match if-none-match";
const SOURCE: &str = "copy-source copy-source-if-match copy-source-if-none-match \
    copy-source-if-modified-since copy-source-if-unmodified-since";
const GET_HEADERS: &str = "if-modified-since if-unmodified-since if-range checksum-mode";
const GET_PARAMETERS: &str = "versionId partNumber response-cache-control response-content-disposition \
    response-content-encoding response-content-language response-content-type response-expires";

operations! {
    ListBuckets: GET Service "", None, "prefix max-buckets continuation-token", [];
    GetBucketAcl: GET Bucket "acl", Some(Read), "", [];
    GetBucketLocation: GET Bucket "location", None, "", [];
    GetBucketVersioning: GET Bucket "versioning", Some(Read), "", [];
    GetBucketCors: GET Bucket "cors", Some(Read), "", [];
    GetBucketTagging: GET Bucket "tagging", Some(Read), "", [];
    GetBucketLifecycleConfiguration: GET Bucket "lifecycle", Some(Read), "", [];
    GetBucketDefault: GET Bucket READABLE, Some(Read), "", [];
    ListObjectVersions: GET Bucket "versions", Some(Read),
        "prefix delimiter encoding-type max-keys key-marker version-id-marker", [RESTORE_STATUS];
    ListMultipartUploads: GET Bucket "uploads", Some(Read),
        "prefix delimiter encoding-type max-uploads key-marker upload-id-marker", [];
    ListObjectsV2: GET Bucket "list-type", None,
        "prefix delimiter encoding-type max-keys continuation-token start-after fetch-owner", [RESTORE_STATUS];
    ListObjects: GET Bucket "", None, "prefix delimiter encoding-type max-keys marker", [RESTORE_STATUS];
    HeadBucket: HEAD Bucket "", None, "", [];
    PutBucketAcl: PUT Bucket "acl", Some(Manage), "", [BODY, "acl"];
    PutBucketCors: PUT Bucket "cors", Some(Manage), "", [BODY];
    PutBucketTagging: PUT Bucket "tagging", Some(Manage), "", [BODY];
    PutBucketLifecycleConfiguration: PUT Bucket "lifecycle", Some(Manage), "",
        [BODY, "transition-default-minimum-object-size"];
    PutBucketDefault: PUT Bucket WRITABLE, Some(Manage), "", [BODY, "skip-destination-validation"];
    CreateBucket: PUT Bucket "", Some(Manage), "", [BODY, "acl bucket-object-lock-enabled object-ownership"];
    DeleteBucketCors: DELETE Bucket "cors", Some(Manage), "", [];
    DeleteBucketTagging: DELETE Bucket "tagging", Some(Manage), "", [];
    DeleteBucketLifecycle: DELETE Bucket "lifecycle", Some(Manage), "", [];
    DeleteBucketDefault: DELETE Bucket DELETABLE, Some(Manage), "", [];
    DeleteBucket: DELETE Bucket "", Some(Manage), "", [];
    DeleteObjects: POST Bucket "delete", Some(Write), "", [BODY, UNLOCK];
    PostObject: POST Bucket "", Some(Write), "", [BODY, NEW, IF];
    GetObjectAcl: GET Object "acl", Some(Read), "versionId", [];
    GetObjectTagging: GET Object "tagging", Some(Read), "versionId", [];
    GetObjectAttributes: GET Object "attributes", None, "versionId",
        [IF, "if-modified-since if-unmodified-since object-attributes max-parts part-number-marker"];
    GetObjectLock: GET Object "legal-hold retention", Some(Read), "versionId", [];
    ListParts: GET Object "uploadId", Some(Read), "max-parts part-number-marker", [];
    GetObject: GET Object "", None, GET_PARAMETERS, [IF, GET_HEADERS];
    HeadObject: HEAD Object "", None, GET_PARAMETERS, [IF, GET_HEADERS];
    UploadPartCopy: PUT Copy "uploadId", Some(Write), "partNumber", [SOURCE, "copy-source-range"];
    CopyObject: PUT Copy "", Some(Write), "",
        [SOURCE, NEW, IF, "metadata-directive tagging-directive checksum-algorithm"];
    PutObjectAcl: PUT Object "acl", Some(Write), "versionId", [BODY, "acl"];
    PutObjectTagging: PUT Object "tagging", Some(Write), "versionId", [BODY];
    UploadPart: PUT Object "uploadId", Some(Write), "partNumber", [BODY];
    PutObject: PUT Object "", Some(Write), "", [BODY, NEW, IF];
    CreateMultipartUpload: POST Object "uploads", Some(Write), "", [NEW, "checksum-algorithm checksum-type"];
    CompleteMultipartUpload: POST Object "uploadId", Some(Write), "", [BODY, IF, "checksum-type mp-object-size"];
    AbortMultipartUpload: DELETE Object "uploadId", Some(Write), "", [];
    DeleteObjectTagging: DELETE Object "tagging", Some(Write), "versionId", [];
    DeleteObject: DELETE Object "", Some(Write), "versionId", ["if-match", UNLOCK];
}

pub fn find(request: &Request) -> Result<&'static Entry> {
    let target = match request.header("x-amz-copy-source").or(request.parameter("x-amz-copy-source")) {
        _ if request.bucket.is_empty() => Target::Service,
        _ if request.key.is_empty() => Target::Bucket,
        Some(_) => Target::Copy,
        None => Target::Object,
    };
    let method = request.head.method.as_str();
    let matches = |entry: &&Entry| {
        (entry.method, entry.target) == (method, target)
            && (entry.selectors.is_empty() || entry.selector(request).is_some())
    };
    ENTRIES.iter().find(matches).ok_or_else(|| match method {
        "POST" if target != Target::Service => Fault::unsupported("This POST operation"),
        _ => Code::MethodNotAllowed.with("The method is not allowed for this resource"),
    })
}

pub fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|word| word.strip_suffix('*').map_or(word == name, |prefix| name.starts_with(prefix)))
}

impl Entry {
    /// The parameter that has selected it.
    pub fn selector(&self, request: &Request) -> Option<&'static str> {
        self.selectors.split_whitespace().find(|name| request.query.contains_key(*name))
    }

    pub fn authorize(&self, request: &Request) -> Result<()> {
        self.right.map_or(Ok(()), |right| request.require(right, &request.bucket))
    }

    /// Refuses what the operation would ignore. That includes the selectors of all unknown operations.
    ///
    /// A read may have parameters that mean nothing to S3, such as the `v=3` that defeats a cache. A write may not,
    /// because an operation that AWS adds later would then replace or delete its target.
    pub fn check(&self, request: &Request) -> Result<()> {
        let (selector, is_read) = (self.selector(request), matches!(self.method, "GET" | "HEAD"));
        for name in request.query.keys() {
            let is_known = Some(&**name) == selector || name == "x-id" || is_listed(self.parameters, name);
            let is_meaningless =
                is_read && !is_listed(SUBRESOURCES, name) && !name.to_ascii_lowercase().starts_with("x-amz-");
            if !is_known && !is_meaningless {
                return Err(Fault::unsupported(&format!("The parameter or subresource {name:?}")));
            }
        }
        for name in request.head.headers.keys().map(|name| name.as_str()) {
            let short = match name.strip_prefix("x-amz-") {
                Some(short) if short.starts_with("if-") => name,
                Some(short) => short,
                None if name.starts_with("if-") || name == "content-range" => name,
                None => continue,
            };
            if !self.headers.iter().chain([&COMMON]).any(|list| is_listed(list, short)) {
                return Err(Fault::unsupported(&format!("The header {name} of {}", self.name)));
            }
            if !is_listed("meta-* object-attributes", short)
                && request.head.headers.get_all(name).iter().nth(1).is_some()
            {
                return Err(Code::InvalidArgument.with(format!("The header {name} is repeated")));
            }
        }
        check_version(request.parameter("versionId"))
    }
}
