//! Multipart uploads. Each part is a blob, and the completion moves the references into the object's record.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::S3;
use super::checksum::{Algorithm, COMPOSITE, Checksum, FULL_OBJECT, Hasher};
use super::fault::{Code, Fault, Result};
use super::layout::{Object, Part, Upload, after, decoded, object_name, part_name, upload_name};
use super::lifecycle::Rules;
use super::payload::Payload;
use super::reply::{Reply, http_time, quoted};
use super::request::{Request, decimal};
use super::write::replace;
use super::xml::{Element, Xml};
use crate::blobs::{Blob, release};
use crate::codec::{decode, encode};
use crate::ordered::KEY;
use crate::signature::hex;
use crate::store::{Range, RequestStep, STEPS_MAX, Transaction, VALUE_BYTES_MAX};

const PARTS_MAX: u64 = 10_000;
/// The least size of each part but the last.
const PART_BYTES_MIN: u64 = 5 << 20;
/// An upload is aborted this long after its creation, unless a lifecycle rule names another time.
pub const UPLOAD_LIFE_MS: u64 = 7 * 86_400_000;

// A completion deletes all parts in one request, and stores under 64 bytes for each in one value.
const _: () = assert!(2 * PARTS_MAX as usize <= STEPS_MAX && 2 * 64 * PARTS_MAX as usize <= VALUE_BYTES_MAX);

/// A part as a completion names it.
struct Choice {
    number: u64,
    etag: String,
    checksums: Vec<(Algorithm, String)>,
}

pub fn part_number(request: &Request) -> Result<u64> {
    let number = request.number("partNumber")?.filter(|number| (1..=PARTS_MAX).contains(number));
    number.ok_or_else(|| Code::InvalidArgument.with("partNumber must be from 1 to 10000"))
}

pub fn format_id(id: u128) -> String {
    format!("{id:032x}")
}

pub fn parse_id(text: &str) -> Option<u128> {
    u128::from_str_radix(text, 16).ok().filter(|id| *id != 0 && format_id(*id) == text)
}

/// When an incomplete upload is aborted, in Unix milliseconds.
pub fn upload_end_ms(rules: &Rules, key: &str, created_ms: u64) -> u64 {
    rules.upload_end_ms(key, created_ms).unwrap_or(created_ms + UPLOAD_LIFE_MS)
}

fn upload_id(request: &Request) -> Result<u128> {
    request.parameter("uploadId").and_then(parse_id).ok_or_else(Fault::no_upload)
}

/// The parts of an upload from a number on.
pub fn parts_from(bucket: u128, upload: u128, number: u64, count_max: u32) -> Range {
    let [from, to] = [number.min(PARTS_MAX + 1), u64::MAX].map(|number| part_name(bucket, upload, number));
    Range::new(KEY, &from, Some(&to), count_max)
}

fn parse_choices(body: &[u8]) -> Result<Vec<Choice>> {
    let (root, mut choices) = (Element::parse(body, "CompleteMultipartUpload")?, Vec::new());
    for part in &root.only(&["Part"])?.children {
        let number = decimal(part.required("PartNumber")?.trim());
        let number = number.ok_or_else(|| Code::MalformedXML.with("A PartNumber is not a number"))?;
        let (etag, mut checksums) = (part.required("ETag")?.trim().trim_matches('"').to_owned(), Vec::new());
        for field in &part.children {
            match field.name.strip_prefix("Checksum") {
                Some(_) if field.text.is_empty() => {}
                Some(name) => checksums.push((Algorithm::parse(name)?, field.text.clone())),
                None => Code::MalformedXML
                    .unless(matches!(&*field.name, "PartNumber" | "ETag"), "A Part has an unknown element")?,
            }
        }
        choices.push(Choice { number, etag, checksums });
    }
    Code::MalformedXML.unless((1..=PARTS_MAX as usize).contains(&choices.len()), "Name 1 to 10000 parts")?;
    let is_sorted = choices.is_sorted_by(|choice, next| choice.number < next.number);
    Code::InvalidPartOrder.unless(is_sorted, "The parts must be in ascending order").map(|()| choices)
}

/// The MD5 of the parts' MD5s, and their number.
fn etag_of(choices: &[Choice]) -> String {
    let mut hasher = Hasher::new(None);
    for choice in choices {
        hasher.update(&u128::from_str_radix(&choice.etag, 16).unwrap_or(0).to_be_bytes());
    }
    format!("{}-{}", hex(&hasher.finish().0), choices.len())
}

/// Deletes an upload and its parts. The caller keeps or releases their blobs.
async fn take_upload(
    transaction: &mut Transaction,
    bucket: u128,
    name: &[u8],
) -> Result<Option<(Upload, BTreeMap<u64, Part>)>> {
    let Some(upload) = decoded::<Upload>(transaction.get(KEY, name).await?)? else { return Ok(None) };
    transaction.delete(KEY, name);
    let (mut range, mut parts) = (parts_from(bucket, upload.id, 0, 2048), BTreeMap::new());
    loop {
        let page = transaction.read(range.clone()).await?;
        for (name, value) in &page {
            let part: Part = decode(value)?;
            parts.insert(part.number, part);
            transaction.delete(KEY, name);
            range.from = after(name);
        }
        if !range.is_cut(&page) {
            return Ok(Some((upload, parts)));
        }
    }
}

pub async fn abort(transaction: &mut Transaction, bucket: u128, name: &[u8]) -> Result<()> {
    let (_, parts) = take_upload(transaction, bucket, name).await?.ok_or_else(Fault::no_upload)?;
    release(transaction, parts.values().map(|part| &part.blob));
    Ok(())
}

/// Takes the chosen parts out of `parts`.
fn choose(choices: &[Choice], parts: &mut BTreeMap<u64, Part>) -> Result<Vec<Part>> {
    let take = |Choice { number, etag, checksums }: &Choice| {
        let matches = |part: &Part| {
            hex(&part.md5) == *etag
                && checksums.iter().all(|(algorithm, text)| part.checksum.is(*algorithm, text))
        };
        let invalid =
            || Code::InvalidPart.with(format!("Part {number} is missing, or has another ETag or checksum"));
        parts.remove(number).filter(matches).ok_or_else(invalid)
    };
    let chosen: Vec<Part> = choices.iter().map(take).collect::<Result<_>>()?;
    let are_large = chosen.iter().rev().skip(1).all(|part| part.blob.size >= PART_BYTES_MIN);
    Code::EntityTooSmall.unless(are_large, "Each part but the last must have at least 5 MiB").map(|()| chosen)
}

fn checksum_kind(request: &Request) -> Result<Option<&'static str>> {
    request.choice("x-amz-checksum-type", &[COMPOSITE, FULL_OBJECT])
}

/// Computes the checksum of the object, and verifies what the completion states about it.
fn checksum_of(request: &Request, upload: &Upload, parts: &[Part]) -> Result<Checksum> {
    let (stated, sums) = (
        Algorithm::stated(request)?,
        Vec::from_iter(parts.iter().map(|part| (&part.checksum, part.blob.size))),
    );
    let size = sums.iter().map(|(_, size)| size).sum();
    let has_size = request.header("x-amz-mp-object-size").is_none_or(|text| decimal(text) == Some(size));
    Code::InvalidRequest.unless(has_size, "The parts do not add up to x-amz-mp-object-size")?;
    checksum_kind(request)?;
    let Some(algorithm) = upload.algorithm.or(stated.unzip().0) else { return Ok(Checksum::default()) };
    let have_it = sums.iter().all(|(checksum, _)| checksum.algorithm == Some(algorithm));
    Code::InvalidRequest.unless(have_it, "Name the checksum algorithm in CreateMultipartUpload")?;
    let checksum = Checksum::of_parts(algorithm, upload.is_composite, &sums);
    let matches = stated.is_none_or(|(algorithm, text)| checksum.is(algorithm, text))
        && checksum_kind(request)?.is_none_or(|kind| checksum.kind() == Some(kind));
    Code::BadDigest.unless(matches, "The parts do not match the checksum or its type").map(|()| checksum)
}

impl Upload {
    pub fn checksum_kind(&self) -> Option<&'static str> {
        self.algorithm.map(|_| if self.is_composite { COMPOSITE } else { FULL_OBJECT })
    }
}

impl S3 {
    pub(super) async fn create_upload(&self, request: &Request) -> Result<Reply> {
        let (headers, algorithm) =
            (request.stored_headers()?, Algorithm::named(request, "x-amz-checksum-algorithm")?);
        let is_composite = match (algorithm, checksum_kind(request)?) {
            (None | Some(Algorithm::Crc64Nvme), None) => false,
            (Some(algorithm), Some(FULL_OBJECT)) if algorithm.crc().is_some() => false,
            (Some(algorithm), None | Some(COMPOSITE)) if algorithm != Algorithm::Crc64Nvme => true,
            _ => {
                return Err(
                    Code::InvalidRequest.with("The checksum type does not suit the checksum algorithm")
                );
            }
        };
        // The uploads of a key are listed in the order of their ids.
        let created_ms = self.store.now_ms();
        let id = (u128::from(created_ms) << 80) | (u128::from_le_bytes(self.store.random()) >> 48);
        let upload = Upload {
            id,
            created_ms,
            algorithm,
            is_composite,
            headers,
            tags: super::tags::new_tags(request)?,
        };
        let end_ms = Cell::new(0);
        let create = async |bucket| {
            end_ms.set(upload_end_ms(&self.find_rules(bucket).await?.0, &request.key, created_ms));
            let step = RequestStep::put(KEY, &upload_name(bucket, &request.key, id), encode(&upload));
            Ok(self.store.request(&[step]).await.map(drop)?)
        };
        self.catalog.write(&request.bucket, create).await?;
        let xml = Xml::root("InitiateMultipartUploadResult")
            .text("Bucket", &request.bucket)
            .text("Key", &request.key);
        let reply = Reply::from(xml.text("UploadId", format_id(id)))
            .header("x-amz-abort-date", http_time(end_ms.get()));
        let Some((algorithm, kind)) = algorithm.zip(upload.checksum_kind()) else { return Ok(reply) };
        Ok(reply.header("x-amz-checksum-algorithm", algorithm.name()).header("x-amz-checksum-type", kind))
    }

    /// The id of the bucket, and the upload that a request names.
    pub(super) async fn find_upload(&self, request: &Request) -> Result<(u128, Upload)> {
        let bucket = self.catalog.id(&request.bucket).await?;
        let found = self.store.get(KEY, &upload_name(bucket, &request.key, upload_id(request)?)).await?;
        Ok((bucket, decoded(found)?.ok_or_else(Fault::no_upload)?))
    }

    pub(super) async fn upload_part(&self, request: &Request, mut payload: Payload<'_>) -> Result<Reply> {
        let (number, (bucket, upload)) = (part_number(request)?, self.find_upload(request).await?);
        upload.algorithm.map_or(Ok(()), |algorithm| payload.require(algorithm))?;
        let blob = self.blobs.put(self.transfers.admit_upload(payload.size, payload.stream())?).await?;
        let part = self.commit_part(request, bucket, number, blob, &payload.hasher).await?;
        Ok(Reply::default().header("etag", quoted(&hex(&part.md5))).checksum(&part.checksum))
    }

    pub(super) async fn commit_part(
        &self,
        request: &Request,
        bucket: u128,
        number: u64,
        blob: Blob,
        hasher: &Hasher,
    ) -> Result<Part> {
        let (id, (md5, checksum)) = (upload_id(request)?, hasher.finish());
        let part = Part { number, modified_ms: self.store.now_ms(), md5, checksum, blob };
        let name = &part_name(bucket, id, number);
        let commit = async |transaction: &mut Transaction| {
            transaction
                .get(KEY, &upload_name(bucket, &request.key, id))
                .await?
                .ok_or_else(Fault::no_upload)?;
            let old: Option<Part> = decoded(transaction.get(KEY, name).await?)?;
            release(transaction, old.iter().map(|old| &old.blob));
            transaction.put(KEY, name, encode(&part));
            part.blob.claim(transaction).await.map_err(Fault::from)
        };
        self.store.transact(commit).await?;
        self.catalog.confirm(&request.bucket, bucket).await.map(|()| part)
    }

    pub(super) async fn complete_upload(&self, request: &Request, payload: Payload<'_>) -> Result<Reply> {
        let (body, _held) = payload.buffer(&self.memory).await?;
        let (choices, bucket) = (parse_choices(&body)?, self.catalog.id(&request.bucket).await?);
        let (id, etag) = (upload_id(request)?, etag_of(&choices));
        let name = &upload_name(bucket, &request.key, id);
        let complete = async |transaction: &mut Transaction| {
            let Some((upload, mut parts)) = take_upload(transaction, bucket, name).await? else {
                // The client may be repeating a completion whose response was lost.
                let made: Option<Object> =
                    decoded(transaction.get(KEY, &object_name(bucket, &request.key)).await?)?;
                return made
                    .filter(|made| made.upload == id && made.etag == etag)
                    .ok_or_else(Fault::no_upload);
            };
            let chosen = choose(&choices, &mut parts)?;
            release(transaction, parts.values().map(|unused| &unused.blob));
            let object = Object {
                modified_ms: self.store.now_ms(),
                etag: etag.clone(),
                checksum: checksum_of(request, &upload, &chosen)?,
                headers: upload.headers,
                upload: id,
                inline: Vec::new(),
                blobs: chosen.into_iter().map(|part| part.blob).collect(),
                tags: upload.tags,
            };
            replace(transaction, request, bucket, &object).await.map(|()| object)
        };
        let checksum = self.store.transact(complete).await?.checksum;
        self.catalog.confirm(&request.bucket, bucket).await?;
        let xml = Xml::root("CompleteMultipartUploadResult")
            .text("Location", request.object_url())
            .text("Bucket", &request.bucket);
        let xml = xml.text("Key", &request.key).text("ETag", quoted(&etag));
        Ok(xml.checksum(&checksum).optional("ChecksumType", checksum.kind()).into())
    }

    pub(super) async fn abort_upload(&self, request: &Request) -> Result<Reply> {
        let bucket = self.catalog.id(&request.bucket).await?;
        let name = &upload_name(bucket, &request.key, upload_id(request)?);
        self.store
            .transact(async |transaction: &mut Transaction| abort(transaction, bucket, name).await)
            .await?;
        Ok(Reply::default().status(204))
    }
}
