use std::fmt::Write as _;
use std::rc::Rc;

use pinion_io::disk::{Access, AlignedBuf, Disk, block_on};
use pinion_testkit::disk::{Faults, SimDisk};

use super::block::{Block, BlockBuilder, Found};
use super::envelope::{Compression, EnvelopeAddress, Kind};
use super::index::{Handle, IndexBuilder, Parsing};
use super::partition::Extent;
use super::*;
use crate::cell::Cell;
use crate::error::{Flaw, ReadError};
use crate::format::FileNumber;
use crate::hash::hash_of;
use crate::ids::TreeId;
use crate::slab::Slab;

pub(super) const ORIGIN: Origin = Origin { tree: TreeId(16), number: FileNumber(3) };

fn block(rows: &[(&[u8], u64, Cell<'_>)]) -> (Block, Vec<u8>) {
    let mut builder = BlockBuilder::default();
    let mut bytes = usize::MAX;
    for (key, at, cell) in rows {
        if !builder.is_empty() {
            bytes = (0..)
                .find(|&bytes| !builder.may_exceed(bytes, key, (*cell).into()))
                .expect("there is an end");
        }
        builder.add(key, hash_of(key), Timestamp(*at), (*cell).into());
    }
    let mut out = vec![1, 2, 3];
    builder.finish(&mut out);
    assert!(out.len() <= bytes && builder.is_empty());
    let mut piece = Slab::new().piece(out.len());
    piece[..out.len()].copy_from_slice(&out);
    (Block::parse(piece, out.len()).unwrap(), out)
}

#[test]
fn a_block_finds_keys_and_versions_and_their_order() {
    let rows: &[(&[u8], u64, Cell<'_>)] = &[
        (b"key-a", 9, Cell::Inline(b"nine")),
        (b"key-a", 5, Cell::Tombstone),
        (b"key-a", 2, Cell::Inline(b"")),
        (b"key-aa", 3, Cell::Inline(b"x")),
        (b"key-b", 7, Cell::Inline(&[7; 300])),
    ];
    let (block, _) = block(rows);
    assert_eq!(block.prefix(), b"key-");
    let find = |key: &[u8], at| block.find(key, hash_of(key), Timestamp(at));
    assert_eq!(find(b"key-a", u64::MAX), Found::Row(0));
    assert_eq!(find(b"key-a", 8), Found::Row(1));
    assert_eq!(find(b"key-a", 2), Found::Row(2));
    assert_eq!(find(b"key-a", 1), Found::Nothing);
    assert_eq!(find(b"key-b", 6), Found::GoOn, "the next block may hold older versions");
    assert_eq!(find(b"key-c", 6), Found::Nothing);
    assert_eq!(find(b"other", 6), Found::Nothing);
    for (key, bound) in [
        (&b""[..], 0),
        (b"k", 0),
        (b"key-", 0),
        (b"key-a", 0),
        (b"key-a0", 3),
        (b"key-b", 4),
        (b"l", 5),
        (b"a", 0),
    ] {
        assert_eq!(block.lower_bound(key), bound, "{key:?}");
    }
    let mut key = Vec::new();
    for (index, (expected, at, cell)) in rows.iter().enumerate() {
        block.copy_key(index, &mut key);
        assert_eq!((&*key, block.row(index).at.0, block.row(index).cell), (*expected, *at, (*cell).into()));
        assert!(block.key_is(index, expected));
    }
}

/// Tags collide among so many keys, and the head of the largest blocks is longer than what is unpacked first.
#[test]
fn a_skimmed_block_answers_as_the_whole_one_for_half_of_its_bytes() {
    let keys: Vec<_> = (0..120).map(|number| format!("key-{number:03}").into_bytes()).collect();
    for (count, compression) in
        [(1, Compression::Lz4), (20, Compression::None), (20, Compression::Lz4), (100, Compression::Lz4)]
    {
        let values: Vec<_> = keys[..count].iter().map(|key| key.repeat(30)).collect();
        let pairs = keys.iter().zip(&values);
        let rows = pairs
            .flat_map(|(key, value)| [(&key[..], 9, Cell::Inline(value)), (&key[..], 4, Cell::Tombstone)]);
        let (whole, raw) = block(&rows.collect::<Vec<_>>());
        let (mut sealed, slab, unpacked) = (Vec::new(), Slab::new(), std::cell::Cell::new(0));
        envelope::seal(
            &mut sealed,
            &mut envelope::Scratch::default(),
            &raw,
            Kind::Data,
            compression,
            (ORIGIN, None),
            0,
        );
        assert_eq!(sealed[13], compression as u8);
        let packed = envelope::verify(
            &sealed,
            Kind::Data,
            EnvelopeAddress { file: "f", origin: ORIGIN, offset: 0, key: None },
        )
        .unwrap();
        let unpack = |front: &mut [u8]| {
            unpacked.update(|bytes| bytes + front.len());
            packed.unpack(front).ok()
        };
        for key in &keys[..=count] {
            let (mut piece, hash) = (slab.piece(raw.len()), hash_of(key));
            piece.fill(hash as u8);
            let skimmed = Block::skim(piece, raw.len(), hash, unpack).expect("it is sound");
            for at in [1, 4, 9].map(Timestamp) {
                let found = whole.find(key, hash, at);
                assert_eq!(skimmed.find(key, hash, at), found);
                if let Found::Row(row) = found {
                    assert_eq!(skimmed.row(row).cell, whole.row(row).cell);
                }
            }
        }
        assert!(count == 1 || unpacked.get() < count * raw.len() * 3 / 4, "{unpacked:?} of {count}");
    }
}

#[test]
fn a_cut_or_changed_block_never_panics() {
    let (_, bytes) = block(&[(b"aa", 1, Cell::Inline(b"1")), (b"ab", 2, Cell::Inline(&[5; 200]))]);
    let slab = Slab::new();
    let parse = |bytes: &[u8]| {
        let mut piece = slab.piece(bytes.len());
        piece[..bytes.len()].copy_from_slice(bytes);
        Block::parse(piece, bytes.len())
    };
    for end in 0..bytes.len() {
        assert!(parse(&bytes[..end]).is_err());
    }
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..50_000 {
        let mut changed = bytes.clone();
        for _ in 0..rng.usize(1..4) {
            let at = rng.usize(..60);
            changed[at] = rng.u8(..);
        }
        if let Ok(block) = parse(&changed) {
            for row in 0..block.count() {
                block.row(row);
            }
            block.find(b"aa", hash_of(b"aa"), Timestamp::MAX);
            block.lower_bound(b"ab");
        }
    }
}

pub(super) fn build(compression: Compression) -> (Vec<u8>, TableInfo) {
    build_with(compression, usize::MAX)
}

/// The same rows in several partitions.
pub(super) fn build_partitioned(compression: Compression) -> (Vec<u8>, TableInfo) {
    build_with(compression, 2)
}

fn build_with(compression: Compression, partition_blocks: usize) -> (Vec<u8>, TableInfo) {
    let options = TableOptions { block_bytes: 256, partition_blocks, compression, filter_bits: 10 };
    let mut builder = TableBuilder::new(ORIGIN, options, Default::default());
    for number in 0..20u32 {
        let key = format!("key-{number:04}");
        builder.add(key.as_bytes(), Timestamp(9), Cell::Inline(&[b'v'; 40]).into());
        builder.add(key.as_bytes(), Timestamp(4), Cell::Tombstone.into());
    }
    let info = builder.finish();
    let mut bytes = vec![0; builder.ready_bytes()];
    builder.take(&mut bytes);
    assert_eq!((bytes.len() as u64, builder.ready_bytes()), (info.bytes, 0));
    (bytes, info)
}

/// The bytes of a table never change: whoever changes them must raise the format version.
#[test]
fn the_bytes_of_a_table_are_golden() {
    assert_golden("table.hex", build(Compression::None));
    assert_golden("partitioned.hex", build_partitioned(Compression::None));
}

/// Another release of a compressor may write other bytes, but must read these.
#[test]
fn compressed_blocks_of_earlier_programs_are_read() {
    const LZ4: &str =
        "a35ac10c14000000400100000101000000000000000000008f70696e696f6e2c200800ff20606e696f6e2c20";
    const ZSTD: &str =
        "59c116b1190000004001000001020000000000000000000028b52ffd6040007d00004070696e696f6e2c20010035530b17";
    let raw = b"pinion, ".repeat(40);
    for (compression, golden) in [(Compression::Lz4, LZ4), (Compression::Zstd, ZSTD)] {
        let byte = |at| u8::from_str_radix(&golden[at..at + 2], 16).unwrap();
        let bytes: Vec<u8> = (0..golden.len()).step_by(2).map(byte).collect();
        let place = EnvelopeAddress { file: "f", origin: ORIGIN, offset: 0, key: None };
        let (piece, len, _) = envelope::open(&bytes, Kind::Data, place, &Slab::new()).unwrap();
        assert_eq!((&piece[..len], bytes[13]), (&raw[..], compression as u8));
    }
}

fn assert_golden(name: &str, (bytes, info): (Vec<u8>, TableInfo)) {
    let mut golden = String::new();
    writeln!(golden, "{} bytes, hash {:016x}", info.bytes, info.file_hash).unwrap();
    let last = bytes.len() - 4096;
    let end = bytes[..last].iter().rposition(|&byte| byte != 0).unwrap() + 1;
    for part in [&bytes[..end], &bytes[last..last + 128], &bytes[bytes.len() - 16..]] {
        golden += "\n";
        golden += &crate::testing::hex(part);
    }
    crate::testing::assert_golden(name, &golden);
}

#[test]
fn envelopes_come_back_under_every_compression_and_only_at_their_place() {
    let slab = Slab::new();
    let raw: Vec<u8> = (0..5_000u32).flat_map(|n| (n / 7).to_le_bytes()).collect();
    for compression in [Compression::None, Compression::Lz4, Compression::Zstd] {
        let mut out = Vec::new();
        envelope::seal(
            &mut out,
            &mut envelope::Scratch::default(),
            &raw,
            Kind::Data,
            compression,
            (ORIGIN, None),
            4096,
        );
        assert_eq!(out.len() < raw.len(), compression != Compression::None);
        let open = |bytes: &[u8], kind, origin, offset| {
            envelope::open(bytes, kind, EnvelopeAddress { file: "f", origin, offset, key: None }, &slab)
        };
        let (piece, len, total) = open(&out, Kind::Data, ORIGIN, 4096).unwrap();
        assert_eq!((&piece[..len], total), (&raw[..], out.len()));
        let flaw = |result: Result<_, ReadError>| match result {
            Err(ReadError::Corruption(corruption)) => Some(corruption.what),
            _ => None,
        };
        let other = Origin { number: FileNumber(4), ..ORIGIN };
        assert_eq!(flaw(open(&out, Kind::Index, ORIGIN, 4096)), Some(Flaw::Kind));
        assert_eq!(flaw(open(&out, Kind::Data, ORIGIN, 8192)), Some(Flaw::Checksum));
        assert_eq!(flaw(open(&out, Kind::Data, other, 4096)), Some(Flaw::Checksum));
        assert_eq!(flaw(open(&out[..out.len() - 1], Kind::Data, ORIGIN, 4096)), Some(Flaw::Length));
        for at in 0..out.len().min(3_000) {
            let mut damaged = out.clone();
            damaged[at] ^= 1 << (at % 8);
            assert!(flaw(open(&damaged, Kind::Data, ORIGIN, 4096)).is_some(), "byte {at}");
        }
    }
}

#[test]
fn incompressible_blocks_are_stored_as_they_are() {
    let mut rng = fastrand::Rng::with_seed(1);
    let raw: Vec<u8> = std::iter::repeat_with(|| rng.u8(..)).take(4_000).collect();
    let mut out = Vec::new();
    envelope::seal(
        &mut out,
        &mut envelope::Scratch::default(),
        &raw,
        Kind::Data,
        Compression::Lz4,
        (ORIGIN, None),
        0,
    );
    assert_eq!(out[13], Compression::None as u8);
    assert_eq!(out.len(), raw.len() + envelope::ENVELOPE_BYTES);
}

/// D3: rows whose order no writer writes are damage of their table for a merge, whatever the checksums say; and so is an
/// index of other keys than the manifest names.
#[test]
fn a_table_that_makes_no_sense_is_damage_and_never_a_panic() {
    let (sound, info) = build(Compression::None);
    // A version above the one before it, in the first block, whose envelope is sealed anew.
    let payload = u32::from_le_bytes(sound[4..8].try_into().unwrap()) as usize;
    let mut raw = sound[envelope::ENVELOPE_BYTES..][..payload].to_vec();
    let row = raw.windows(9).position(|row| row == [4, 0, 0, 0, 0, 0, 0, 0, 1]).unwrap();
    raw[row] = 99;
    let mut sealed = Vec::new();
    envelope::seal(
        &mut sealed,
        &mut envelope::Scratch::default(),
        &raw,
        Kind::Data,
        Compression::None,
        (ORIGIN, None),
        0,
    );
    let mut disordered = sound.clone();
    disordered[..sealed.len()].copy_from_slice(&sealed);
    let other_keys = TableInfo { max: b"key-0042".to_vec(), ..info.clone() };
    let other_times = TableInfo { at_max: Timestamp(10), ..info.clone() };
    for (bytes, info, expected) in [
        (&sound, &info, None),
        (&disordered, &info, Some(Flaw::Order)),
        (&sound, &other_keys, Some(Flaw::Layout)),
        (&sound, &other_times, Some(Flaw::Identity)),
    ] {
        let found = merged(bytes, info.clone());
        match (&found, expected) {
            (Ok(rows), None) => assert_eq!(*rows, 40),
            (Err(ReadError::Corruption(damage)), Some(flaw)) => {
                assert_eq!((damage.file.as_str(), damage.what), ("tree-00000016/000000000003.table", flaw));
            }
            _ => panic!("{found:?}, expected {expected:?}"),
        }
    }
}

/// Merges the only table of `bytes` with nothing, and counts its rows.
fn merged(bytes: &[u8], info: TableInfo) -> Result<u32, ReadError> {
    with_table(bytes, info, async |table| {
        let mut merge = crate::compact::Merge::new(std::iter::once(vec![table.clone()])).await?;
        let mut rows = 0;
        while merge.row().is_some() {
            rows += 1;
            merge.advance().await.inspect_err(|_| assert!(table.is_damaged()))?;
        }
        Ok(rows)
    })
}

/// Opens the table of `bytes` on a disk of its own.
pub(super) fn with_table<R>(bytes: &[u8], info: TableInfo, with: impl AsyncFnOnce(Rc<Table>) -> R) -> R {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    block_on(&disk, &mut sim, None, async {
        let path = crate::format::table_path(ORIGIN.tree, ORIGIN.number);
        disk.make_dir("tree-00000016").await.unwrap();
        let (file, _) = disk.open(&path, Access::CreateNew).await.unwrap();
        let mut buf = AlignedBuf::zeroed(bytes.len());
        buf[..bytes.len()].copy_from_slice(bytes);
        disk.write(file, 0, buf, bytes.len(), true).await.unwrap();
        let (cache, reads) = (crate::cache::Cache::new(1 << 20), crate::metrics::Reads::new(Rc::default()));
        with(Table::new(ORIGIN.tree, info, Vec::new(), file, disk.clone(), cache, Rc::new(reads))).await
    })
}

/// Within a collection, keys share their first 8 bytes, so only whole keys tell its blocks apart.
#[test]
fn seeks_find_blocks_and_partitions_within_collections_of_any_size() {
    let key = |size: u8, row: u8| [[size; 12].as_slice(), &[row]].concat();
    let ends: Vec<_> = (1..=30).flat_map(|size| (0..size).map(move |row| key(size, 2 * row + 1))).collect();
    let extent = |min: &[u8], max: &[u8]| {
        let end = Handle { offset: ends.len() as u64, bytes: 1 };
        Extent { start: 0, filter: end, index: end, min: min.to_vec(), max: max.to_vec() }
    };
    let mut builder = IndexBuilder::default();
    builder.begin(&ends[0]);
    (0..).zip(&ends).for_each(|(offset, end)| builder.add(Handle { offset, bytes: 1 }, end));
    let whole = extent(&ends[0], &ends[ends.len() - 1]);
    let index = super::index::Index::parse(&builder.finish(), &whole).expect("an index");
    let extents = ends.iter().map(|end| extent(end, end)).collect();
    let directory = super::partition::Directory::new(ORIGIN.tree, ORIGIN, extents);
    let keys = (1..=30).flat_map(|size| (0..=2 * size).map(move |row| key(size, row)));
    for wanted in keys.filter(|wanted| (&whole.min..=&whole.max).contains(&wanted)) {
        let expected = ends.partition_point(|end| *end < wanted);
        assert_eq!((index.seek(&wanted), directory.seek(&wanted)), (Some(expected), expected), "{wanted:?}");
    }
}

/// O4: what takes long for a large table is done in parts, between which others have their turn.
#[test]
fn a_large_table_is_ended_and_its_index_parsed_in_parts() {
    const KEYS: u32 = 20_000;
    let options = TableOptions {
        block_bytes: 4096,
        partition_blocks: usize::MAX,
        compression: Compression::Lz4,
        filter_bits: 10,
    };
    let (mut builder, mut index) =
        (TableBuilder::new(ORIGIN, options, Default::default()), IndexBuilder::default());
    index.begin(&[0; 4]);
    for key in 0..KEYS {
        builder.add(&key.to_be_bytes(), Timestamp(1), Cell::Tombstone.into());
        index.add(Handle { offset: key.into(), bytes: 1 }, &key.to_be_bytes());
    }
    let TableInfo { min, max, .. } = builder.finish();
    assert_eq!(builder.take_ended().map(|(last, _)| last.partition), Some(2));
    // Tables from before there were partitions have such an index.
    let end = Handle { offset: KEYS.into(), bytes: 1 };
    let (bytes, extent) = (index.finish(), Extent { start: 0, filter: end, index: end, min, max });
    let mut parsing = Parsing::new(&bytes, &extent).expect("an index");
    let parts =
        std::iter::repeat_with(|| parsing.go_on().expect("an index")).take_while(|&more| more).count();
    assert!(parts >= 4, "{parts} parts");
    assert_eq!(parsing.finish().expect("it fits the data").len(), KEYS as usize);
}

#[test]
fn a_damaged_filter_costs_the_rows_of_its_partition_and_no_others() {
    let (mut bytes, info) = build_partitioned(Compression::None);
    let second = async |table: Rc<Table>| table.directory().await.unwrap().partitions[1].extent.clone();
    let Extent { filter, min, max, .. } = with_table(&bytes, info.clone(), second);
    assert!(info.min < min && max < info.max);
    bytes[filter.offset as usize + envelope::ENVELOPE_BYTES] ^= 1;
    let lost = |table: &Table| table.damages().into_iter().map(|damage| damage.keys).collect::<Vec<_>>();
    with_table(&bytes, info, async |table| {
        let mut check = Check::new();
        while let CheckProgress::Read(_) = check.go_on(&table).await.unwrap() {}
        assert_eq!(lost(&table), [Some((min.clone(), max.clone()))]);
        for key in (0..20).map(|number| format!("key-{number:04}").into_bytes()) {
            let found = table.get(&key, hash_of(&key), Timestamp::MAX, |at, _| at).await;
            assert_eq!(found.ok(), (key < min || key > max).then_some(Some(Timestamp(9))));
        }
        assert_eq!(lost(&table).len(), 1, "reads find the same place");
    });
}

#[test]
fn a_modified_or_moved_encrypted_block_with_a_correct_checksum_is_damage() {
    let key = pinion_io::crypto::KeyRing::simulated(0).new_data_key([3; 32]).unwrap();
    let seal = |key| {
        let mut out = Vec::new();
        envelope::seal(
            &mut out,
            &mut Default::default(),
            b"rows",
            Kind::Data,
            Compression::None,
            (ORIGIN, key),
            0,
        );
        out
    };
    let open = |mut bytes: Vec<u8>, origin, offset| {
        let crc = crate::format::checksum(origin, offset, &[&bytes[4..]]);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        match envelope::verify(
            &bytes,
            Kind::Data,
            EnvelopeAddress { file: "f", origin, offset, key: Some(&key) },
        ) {
            Err(ReadError::Corruption(damage)) => Some(damage.what),
            other => other.map(|_| None).unwrap(),
        }
    };
    let (sealed, refused) = (seal(Some(&key)), Some(Flaw::Authentication));
    assert_eq!(open(sealed.clone(), ORIGIN, 0), None);
    assert_eq!(open(sealed.clone(), ORIGIN, 4096), refused);
    assert_eq!(open(sealed.clone(), Origin { number: FileNumber(999), ..ORIGIN }, 0), refused);
    assert_eq!(open(seal(None), ORIGIN, 0), refused);
    for at in [8, 13, 14].into_iter().chain(16..sealed.len()) {
        let mut modified = sealed.clone();
        modified[at] ^= 1;
        assert_eq!(open(modified, ORIGIN, 0), refused, "byte {at}");
    }
}
