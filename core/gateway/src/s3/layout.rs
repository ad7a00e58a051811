//! The names and values of the records.

use std::collections::BTreeMap;

use super::checksum::{Algorithm, Checksum};
use crate::blobs::Blob;
use crate::codec::{Field, decode, stored, unreadable};
use crate::store::Error;
use crate::tags::Tags;

/// The hashed key of all buckets.
pub const BUCKETS: &[u8] = b"s3:buckets";
/// The value under the id of a deleted bucket. A missing id proves nothing, because a forced recovery can lose it.
pub const DELETED: &[u8] = b"x";
/// An object up to this size is stored in its record.
pub const INLINE_BYTES_MAX: usize = 8 << 10;
pub const ID_BYTES: usize = 16;

/// The kinds of ordered records. The kind follows the id of the bucket.
pub const OBJECT: u8 = b'o';
pub const PART: u8 = b'p';
pub const UPLOAD: u8 = b'u';

pub type Headers = BTreeMap<String, Vec<u8>>;

/// The last field of a record. It takes no bytes while it is empty, as in the records of release 0.2.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectTags(pub Tags);

impl Field for ObjectTags {
    fn write(&self, out: &mut Vec<u8>) {
        if !self.0.is_empty() {
            self.0.write(out);
        }
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        if rest.is_empty() { Some(Self::default()) } else { Tags::read(rest).map(Self) }
    }
}

stored! {
    pub struct Bucket {
        /// A random number, so a new bucket never sees the records of an earlier one.
        pub id: u128,
        pub created_ms: u64,
        pub is_public: bool,
    }
}

stored! {
    pub struct Object {
        pub modified_ms: u64,
        /// Without quotes.
        pub etag: String,
        pub checksum: Checksum,
        pub headers: Headers,
        /// The multipart upload that has made it, or 0.
        pub upload: u128,
        /// The content, if there are no blobs.
        pub inline: Vec<u8>,
        pub blobs: Vec<Blob>,
        pub tags: ObjectTags,
    }
}

stored! {
    pub struct Upload {
        pub id: u128,
        pub created_ms: u64,
        pub algorithm: Option<Algorithm>,
        pub is_composite: bool,
        pub headers: Headers,
        pub tags: ObjectTags,
    }
}

stored! {
    pub struct Part {
        pub number: u64,
        pub modified_ms: u64,
        pub md5: Vec<u8>,
        pub checksum: Checksum,
        pub blob: Blob,
    }
}

impl Object {
    pub fn size(&self) -> u64 {
        self.inline.len() as u64 + self.blobs.iter().map(|blob| blob.size).sum::<u64>()
    }
}

pub fn decoded<T: Field>(value: Option<Vec<u8>>) -> Result<Option<T>, Error> {
    value.map(|value| decode(&value)).transpose()
}

pub fn bucket_name(name: &str) -> Vec<u8> {
    [b"b", name.as_bytes()].concat()
}

/// The record under [`BUCKETS`] that exists as long as a bucket has this id.
pub fn id_name(bucket: u128) -> Vec<u8> {
    [&b"i"[..], &bucket.to_be_bytes()].concat()
}

/// The start of the names of all records of one kind whose keys begin with `key`.
///
/// For an upload, 1 is added to each byte. UTF-8 has no byte 255, so that keeps the order and frees 0 as an end.
pub fn prefix(bucket: u128, kind: u8, key: &str) -> Vec<u8> {
    let key = key.bytes().map(|byte| byte + u8::from(kind == UPLOAD));
    bucket.to_be_bytes().into_iter().chain([kind]).chain(key).collect()
}

pub fn object_name(bucket: u128, key: &str) -> Vec<u8> {
    prefix(bucket, OBJECT, key)
}

pub fn upload_name(bucket: u128, key: &str, upload: u128) -> Vec<u8> {
    [&prefix(bucket, UPLOAD, key)[..], &[0], &upload.to_be_bytes()].concat()
}

pub fn part_name(bucket: u128, upload: u128, number: u64) -> Vec<u8> {
    let number = u16::try_from(number).unwrap_or(u16::MAX);
    [&prefix(bucket, PART, "")[..], &upload.to_be_bytes(), &number.to_be_bytes()].concat()
}

/// The key in the name of an object or an upload.
pub fn key_of(name: &[u8]) -> Result<String, Error> {
    let key = match name.get(ID_BYTES..) {
        Some([OBJECT, key @ ..]) => key.to_vec(),
        Some([UPLOAD, rest @ ..]) => rest.iter().map_while(|byte| byte.checked_sub(1)).collect(),
        _ => return Err(unreadable()),
    };
    String::from_utf8(key).map_err(|_| unreadable())
}

/// The smallest name after this one.
pub fn after(name: &[u8]) -> Vec<u8> {
    [name, &[0]].concat()
}
