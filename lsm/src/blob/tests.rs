use pinion_io::disk::BLOCK_BYTES;
use pinion_testkit::fuzz::{Rounds, scribble};

use super::garbage::Usage;
use super::*;
use crate::error::ReadError;
use crate::format::Origin;
use crate::ids::{Timestamp, TreeId};
use crate::manifest::Edit;
use crate::options::Options;
use crate::slab::Slab;
use crate::table::TableInfo;
use crate::table::envelope::{Compression, EnvelopeAddress, falsify};
use crate::testing::{assert_golden, hex};

const ORIGIN: Origin = Origin { tree: TreeId(16), number: FileNumber(7) };

fn build(values: &[&[u8]]) -> (Vec<BlobRef>, BlobInfo, Vec<u8>) {
    let mut builder = BlobBuilder::new(ORIGIN.tree, ORIGIN.number, Compression::None, Default::default());
    let mut bytes = Vec::new();
    let mut take = |builder: &mut BlobBuilder| {
        let start = bytes.len();
        bytes.resize(start + builder.ready_bytes(), 0);
        builder.take(&mut bytes[start..]);
    };
    let mut refs = Vec::new();
    for value in values {
        refs.push(builder.add(value));
        take(&mut builder);
    }
    let info = builder.finish();
    take(&mut builder);
    (refs, info, bytes)
}

/// D3: a value comes back from its place, and from no other.
#[test]
fn values_come_back_from_their_place_only() {
    let values: [&[u8]; 4] = [&[1; 5_000], &[2; 9_000], b"", &[3; 40]];
    let (refs, info, bytes) = build(&values);
    assert_eq!((bytes.len() as u64, bytes.len() % BLOCK_BYTES), (info.file_bytes(), 0));
    let slab = Slab::new();
    let open = |blob: BlobRef, offset: u64| {
        let start = usize::try_from(offset).unwrap();
        let place = EnvelopeAddress { file: "f", origin: ORIGIN, offset, key: None };
        blob.open(&bytes[start..][..blob.stored_bytes as usize], place, &slab).map(|value| value.to_vec())
    };
    for (blob, value) in refs.iter().zip(values) {
        assert_eq!(BlobRef::decode(&blob.encode()), *blob);
        assert_eq!(open(*blob, blob.offset), Ok(value.to_vec()));
    }
    let shorter = BlobRef { value_bytes: 4_999, ..refs[0] };
    assert!(matches!(open(shorter, 0), Err(ReadError::Corruption(damage)) if damage.what == Flaw::Length));
    assert!(open(refs[3], refs[0].offset).is_err());
}

/// D3: a blob whose checksum is right, or a reference to it, that makes no sense is damage, and never a panic.
#[test]
fn fuzzed_blobs_never_panic() {
    let values: [&[u8]; 3] = [&[1; 5_000], b"", &[3; 40]];
    let (refs, _, sound) = build(&values);
    let slab = Slab::new();
    let (mut rounds, mut refused) = (Rounds::new("fuzzed_blobs", 5_000), 0);
    for mut rng in &mut rounds {
        let mut bytes = sound.clone();
        let mut blob = refs[rng.usize(..refs.len())];
        if rng.bool() {
            falsify(&mut bytes, usize::try_from(blob.offset).unwrap(), ORIGIN, &mut rng);
        } else {
            let mut encoded = blob.encode();
            scribble(&mut encoded, &mut rng);
            blob = BlobRef::decode(&encoded);
        }
        let start = bytes.len().min(usize::try_from(blob.offset).unwrap_or(usize::MAX));
        let end = bytes.len().min(start + blob.stored_bytes as usize);
        let place = EnvelopeAddress { file: "f", origin: ORIGIN, offset: blob.offset, key: None };
        match blob.open(&bytes[start..end], place, &slab) {
            Ok(value) => assert_eq!(value.len(), blob.value_bytes as usize),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > rounds.count() / 10, "{refused} of {} were refused", rounds.count());
}

/// The bytes of a blob file, of a reference and of what a manifest says never change: whoever changes them must raise the
/// format version.
#[test]
fn the_bytes_of_blobs_are_golden() {
    let (refs, info, bytes) = build(&[b"a value", &[7; 40]]);
    let shares = vec![share_of(info.number.0, info.blob_bytes)];
    let edit =
        Edit { added: vec![(1, table(8, 8192, shares))], blobs: vec![info.clone()], ..Edit::default() };
    let encoded = edit.encode();
    assert_eq!(Edit::decode(&encoded, "f", 0), Ok(edit));
    let end = usize::try_from(info.blob_bytes).unwrap();
    assert!(bytes[end..].iter().all(|&byte| byte == 0));
    let golden = [hex(&bytes[..end]), hex(&refs[1].encode()), hex(&encoded)].join("\n");
    assert_golden("blobs.hex", &golden);
}

fn share_of(number: u64, bytes: u64) -> Share {
    Share { name: FileNumber(number), file: FileNumber(number), bytes }
}

fn table(number: u64, bytes: u64, blobs: Vec<Share>) -> TableInfo {
    TableInfo {
        number: FileNumber(number),
        file: FileNumber(number),
        origin: Origin { number: FileNumber(number), ..ORIGIN },
        bytes,
        file_hash: 0,
        rows: 2,
        tombstones: 1,
        shadowed: 0,
        at_min: Timestamp(5),
        at_max: Timestamp(6),
        min: b"a".to_vec(),
        max: b"b".to_vec(),
        part: None,
        key: Default::default(),
        blobs,
    }
}

/// What is written anew of blob files of 1,000 bytes each, when the tables of 300 bytes refer to them as `shares` says: one
/// table a word, `file:bytes` with commas between. First the files that a compaction of the first table leaves, then the
/// tables that are worth writing anew.
fn picked(shares: &str, small: bool, room: u64) -> String {
    let share = |text: &str| {
        let (file, bytes) = text.split_once(':').unwrap();
        share_of(file.parse().unwrap(), bytes.parse().unwrap())
    };
    let tables: Vec<TableInfo> = shares
        .split_whitespace()
        .enumerate()
        .map(|(number, word)| table(number as u64, 300, word.split(',').map(share).collect()))
        .collect();
    let files: Vec<BlobInfo> = (1..4)
        .map(|n| BlobInfo {
            number: FileNumber(n),
            origin: ORIGIN,
            blob_bytes: 1_000,
            file_hash: 0,
            key: Default::default(),
        })
        .collect();
    let used = files.iter().filter(|file| garbage::live(tables.iter()).contains_key(&file.number));
    let blob_file_bytes = if small { 1 << 20 } else { 1_000 };
    let options = Options { blob_file_bytes, blob_garbage_percent_max: 25, ..Options::default() };
    let usage = Usage::new(used, tables.iter(), &options, None);
    let (files, bytes) = usage.leaving(tables[..1].iter(), room);
    let files: Vec<String> = files.iter().map(|file| file.0.to_string()).collect();
    let anew = usage.worth_rewriting(tables.iter(), room);
    let anew: Vec<String> = anew.iter().map(|table| table.0.to_string()).collect();
    format!(
        "{} of {bytes}, {}",
        files.join("+"),
        if anew.is_empty() { "none".into() } else { anew.join("+") }
    )
}

#[test]
fn values_are_written_anew_when_it_pays() {
    for (shares, small, expected) in [
        ("1:1000", false, " of 0, none"),
        ("1:750 2:1000", false, " of 0, none"),
        // Beyond the bound, but less garbage than the table is long.
        ("1:740 2:1000", false, "1 of 740, none"),
        ("1:600 2:1000", false, "1 of 600, 0"),
        // Two tables would have to be written.
        ("1:300 1:200", false, "1 of 300, none"),
        ("1:200 1:100", false, "1 of 200, 0+1"),
        ("2:1000 1:300", false, " of 0, 1"),
        ("1:500,2:900,3:100", false, "1+3 of 600, 0"),
        // Small files become one; one alone stays.
        ("1:900,2:900 3:1000", true, "1+2 of 1800, none"),
        ("1:1000 2:1000", true, " of 0, none"),
    ] {
        assert_eq!(picked(shares, small, u64::MAX), expected, "{shares}");
    }
    let with_room = [1_000, 500, 50].map(|room| picked("1:700 2:100", false, room));
    assert_eq!(with_room, ["1 of 700, 0", " of 0, 1", " of 0, none"], "the oldest that fits comes first");
}
