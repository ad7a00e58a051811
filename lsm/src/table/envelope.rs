//! The envelope in which every block of a table is stored: identity, compression, encryption, checksum.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | CRC-32C over (tree, file number, offset) and all that follows |
//! | 4 | 4 | bytes of the stored payload |
//! | 8 | 4 | bytes of the raw block |
//! | 12 | 1 | kind: 1 data, 2 filter, 3 index, 4 blob, 5 directory |
//! | 13 | 1 | compression: 0 none, 1 LZ4, 2 Zstd |
//! | 14 | 1 | encryption: 0 none, 1 AES-256-GCM |
//! | 15 | 1 | bytes of the authentication tag after the payload: 0 without encryption |
//! | 16 | 4 | id of the wrapping key: 0 without encryption |
//! | 20 | 4 | reserved, zero |
//! | 24 | | payload, authentication tag |
//!
//! Each encrypted file has its own data key and is written once, so the offset serves as the nonce.

use std::borrow::Cow;
use std::cell::RefCell;

use lz4_flex::block::CompressTable;
use pinion_io::crypto::{DataKey, TAG_BYTES, nonce};
use zstd::zstd_safe::{CCtx, DCtx};

use crate::error::{Flaw, ReadError};
use crate::format::{Origin, Put, Take, checksum, corruption};
use crate::slab::{Piece, Slab};

pub(crate) const ENVELOPE_BYTES: usize = 24;
/// No raw block is larger: what a damaged length may make a reader allocate.
pub(crate) const RAW_BYTES_MAX: usize = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Data = 1,
    Filter = 2,
    Index = 3,
    Blob = 4,
    Directory = 5,
}

/// How the payload of a block is compressed. One that would not get an eighth smaller is stored as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Compression {
    /// Not at all.
    None = 0,
    /// LZ4 blocks.
    Lz4 = 1,
    /// Zstandard frames, written at level 1.
    Zstd = 2,
}

const ZSTD_LEVEL: i32 = 1;
const AES_256_GCM: u8 = 1;

thread_local! {
    /// Nothing of one block stays in it for the next. It is kept, so that none is allocated and set up for each block.
    static ZSTD_DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// Memory for compression, used again from block to block.
#[derive(Default)]
pub(crate) struct Scratch {
    table: CompressTable,
    zstd: Option<CCtx<'static>>,
    bytes: Vec<u8>,
}

/// The location of an envelope's bytes.
#[derive(Clone, Copy)]
pub(crate) struct EnvelopeAddress<'a> {
    pub file: &'a str,
    pub origin: Origin,
    pub offset: u64,
    /// The key of the file, if it is encrypted.
    pub key: Option<&'a DataKey>,
}

/// Appends `raw` in an envelope; a payload that saves less than an eighth is stored as it is.
pub(crate) fn seal(
    out: &mut Vec<u8>,
    scratch: &mut Scratch,
    raw: &[u8],
    kind: Kind,
    wanted: Compression,
    (origin, key): (Origin, Option<&DataKey>),
    offset: u64,
) {
    assert!(raw.len() <= RAW_BYTES_MAX, "a block of {} bytes", raw.len());
    let start = out.len();
    out.resize(start + ENVELOPE_BYTES, 0);
    let compression = compress(out, scratch, raw, wanted);
    let stored = out.len() - start - ENVELOPE_BYTES;
    let mut head = Vec::with_capacity(ENVELOPE_BYTES - 4);
    head.put_u32(u32::try_from(stored).expect("below the raw limit"));
    head.put_u32(u32::try_from(raw.len()).expect("below the raw limit"));
    let [encryption, tag] = if key.is_some() { [AES_256_GCM, TAG_BYTES as u8] } else { [0, 0] };
    head.put(&[kind as u8, compression as u8, encryption, tag]);
    head.put_u32(key.map_or(0, |key| key.wrapped().key_id().0));
    head.put_u32(0);
    out[start + 4..start + ENVELOPE_BYTES].copy_from_slice(&head);
    if let Some(key) = key {
        let tag = key.seal(nonce(offset), &associated(origin, &head), &mut out[start + ENVELOPE_BYTES..]);
        out.extend_from_slice(&tag);
    }
    let crc = checksum(origin, offset, &[&out[start + 4..]]);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Binds a payload to its file and to the envelope's fields. The nonce binds it to its offset.
fn associated(origin: Origin, head: &[u8]) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes[..4].copy_from_slice(&origin.tree.0.to_le_bytes());
    bytes[4..12].copy_from_slice(&origin.number.0.to_le_bytes());
    bytes[12..].copy_from_slice(head);
    bytes
}

/// The plaintext payload of a whole envelope in an encrypted file.
#[inline(never)]
fn decrypt(envelope: &[u8], key: &DataKey, place: EnvelopeAddress<'_>) -> Result<Vec<u8>, ReadError> {
    let (head, mut bytes) = (&envelope[4..ENVELOPE_BYTES], envelope[ENVELOPE_BYTES..].to_vec());
    let opened = key.open(nonce(place.offset), &associated(place.origin, head), &mut bytes);
    let len =
        opened.map_err(|_| corruption(place.file, place.offset, Flaw::Authentication, 1u64, 0u64))?.len();
    bytes.truncate(len);
    Ok(bytes)
}

fn compress(out: &mut Vec<u8>, scratch: &mut Scratch, raw: &[u8], wanted: Compression) -> Compression {
    let Scratch { table, zstd, bytes } = scratch;
    let bytes_max = match wanted {
        Compression::None => 0,
        Compression::Lz4 => lz4_flex::block::get_maximum_output_size(raw.len()),
        Compression::Zstd => zstd::zstd_safe::compress_bound(raw.len()),
    };
    if bytes.len() < bytes_max {
        bytes.resize(bytes_max, 0);
    }
    let done = match wanted {
        Compression::None => None,
        Compression::Lz4 => lz4_flex::block::compress_into_with_table(raw, bytes, table).ok(),
        Compression::Zstd => {
            zstd.get_or_insert_with(CCtx::create).compress(&mut bytes[..], raw, ZSTD_LEVEL).ok()
        }
    };
    let worth = raw.len() - raw.len() / 8;
    if let Some(len) = done.filter(|&len| len < worth) {
        out.extend_from_slice(&bytes[..len]);
        return wanted;
    }
    out.extend_from_slice(raw);
    Compression::None
}

/// Changes what the envelope at `offset` of a file holds, or what it says of itself, and makes its checksum right again.
#[cfg(test)]
pub(crate) fn falsify(bytes: &mut [u8], offset: usize, origin: Origin, rng: &mut fastrand::Rng) {
    let end = |bytes: &[u8]| bytes.len().min(offset + stored_bytes(&bytes[offset..]) as usize);
    let from = offset + if rng.u8(..4) == 0 { 4 } else { ENVELOPE_BYTES };
    let to = end(bytes);
    pinion_testkit::fuzz::scribble(&mut bytes[from..to], rng);
    let crc = checksum(origin, offset as u64, &[&bytes[offset + 4..end(bytes)]]);
    bytes[offset..offset + 4].copy_from_slice(&crc.to_le_bytes());
}

/// The bytes of the envelope that begins with `head`, if they are what was written.
pub(crate) fn stored_bytes(head: &[u8]) -> u64 {
    let payload = u32::from_le_bytes(head[4..8].try_into().expect("four bytes"));
    ENVELOPE_BYTES as u64 + u64::from(payload) + u64::from(head[15])
}

/// Verifies the envelope at the front of `bytes` and gives the raw block and the bytes that the envelope takes.
pub(crate) fn open(
    bytes: &[u8],
    kind: Kind,
    place: EnvelopeAddress<'_>,
    slab: &Slab,
) -> Result<(Piece, usize, usize), ReadError> {
    let packed = verify(bytes, kind, place)?;
    let mut piece = slab.piece(packed.raw);
    packed.unpack(&mut piece[..packed.raw])?;
    Ok((piece, packed.raw, packed.total))
}

/// The payload of an envelope that was verified.
pub(crate) struct Packed<'a> {
    payload: Cow<'a, [u8]>,
    compression: Compression,
    /// Bytes of the raw block, and of the envelope.
    pub raw: usize,
    total: usize,
    place: EnvelopeAddress<'a>,
}

impl Packed<'_> {
    /// Whether the front of the raw block can be had without the rest.
    pub fn has_fronts(&self) -> bool {
        self.compression != Compression::Zstd
    }

    /// Fills `into` with the raw block, or with [its front](Self::has_fronts).
    ///
    /// LZ4 is packed by one library and unpacked by another: each takes two thirds of the other's time, and only this one can stop early.
    pub fn unpack(&self, into: &mut [u8]) -> Result<(), ReadError> {
        let (payload, len) = (&*self.payload, into.len());
        let done = match self.compression {
            Compression::None => (payload.len() == self.raw).then(|| {
                into.copy_from_slice(&payload[..len]);
                len
            }),
            Compression::Lz4 if len < self.raw => {
                // A match at distance zero, which no compressor writes, leaves what stood there.
                into.fill(0);
                lzzzz::lz4::decompress_partial(payload, into, len).ok()
            }
            Compression::Lz4 => lzzzz::lz4::decompress(payload, into).ok(),
            Compression::Zstd => {
                ZSTD_DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress(into, payload).ok())
            }
        };
        if done != Some(len) {
            let EnvelopeAddress { file, offset, .. } = self.place;
            return Err(corruption(file, offset, Flaw::Length, len, done.unwrap_or(0)).into());
        }
        Ok(())
    }
}

/// Verifies all of the envelope at the front of `bytes`.
pub(crate) fn verify<'a>(
    bytes: &'a [u8],
    kind: Kind,
    place: EnvelopeAddress<'a>,
) -> Result<Packed<'a>, ReadError> {
    let EnvelopeAddress { file, origin, offset, key } = place;
    let short = || corruption(file, offset, Flaw::Length, ENVELOPE_BYTES, bytes.len());
    let mut take = Take::new(bytes);
    let crc = take.u32().ok_or_else(short)?;
    let stored = take.u32().ok_or_else(short)? as usize;
    let raw = take.u32().ok_or_else(short)? as usize;
    let [found_kind, compression, encryption, tag] = *take.bytes(4).ok_or_else(short)? else {
        return Err(short().into());
    };
    let total = ENVELOPE_BYTES + stored + tag as usize;
    let Some(body) = bytes.get(4..total) else {
        return Err(corruption(file, offset, Flaw::Length, bytes.len(), total).into());
    };
    let found = checksum(origin, offset, &[body]);
    if found != crc {
        return Err(corruption(file, offset, Flaw::Checksum, crc, found).into());
    }
    if encryption != 0 && (encryption != AES_256_GCM || key.is_none()) {
        let (file, number) = (file.to_owned(), encryption.into());
        return Err(ReadError::Unsupported { file, what: "encryption algorithm", number });
    }
    if found_kind != kind as u8 {
        return Err(corruption(file, offset, Flaw::Kind, kind as u8, found_kind).into());
    }
    if raw.max(stored) > RAW_BYTES_MAX {
        return Err(corruption(file, offset, Flaw::Length, RAW_BYTES_MAX, raw.max(stored)).into());
    }
    let payload = match key {
        None => Cow::Borrowed(&bytes[ENVELOPE_BYTES..ENVELOPE_BYTES + stored]),
        Some(key) => Cow::Owned(decrypt(&bytes[..total], key, place)?),
    };
    let compression = match compression {
        0 => Compression::None,
        1 => Compression::Lz4,
        2 => Compression::Zstd,
        other => {
            let (file, number) = (file.to_owned(), other.into());
            return Err(ReadError::Unsupported { file, what: "compression", number });
        }
    };
    Ok(Packed { payload, compression, raw, total, place })
}
