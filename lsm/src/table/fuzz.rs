//! Tables whose checksums are right and whose contents make no sense: errors, or rows, and never a panic.

use pinion_testkit::fuzz::{Rounds, scribble};
use xxhash_rust::xxh3::xxh3_64;

use super::envelope::{Compression, falsify, stored_bytes};
use super::footer::{FOOTER_BYTES, Footer};
use super::survey::walk_table;
use super::tests::{ORIGIN, build, build_partitioned, with_table};
use super::*;
use crate::compact::Merge;
use crate::error::ReadError;
use crate::format::checksum;
use crate::hash::hash_of;

/// What the footer begins with and means something.
const FOOTER_FIELDS_BYTES: usize = 108;

/// Makes the footer say what the bytes before it have come to.
fn seal_footer(bytes: &mut [u8]) {
    let at = bytes.len() - FOOTER_BYTES;
    let hash = xxh3_64(&bytes[..at]);
    bytes[at + FOOTER_FIELDS_BYTES - 8..][..8].copy_from_slice(&hash.to_le_bytes());
    let end = bytes.len() - 4;
    let crc = checksum(ORIGIN, at as u64, &[&bytes[at..end]]);
    bytes[end..].copy_from_slice(&crc.to_le_bytes());
}

/// Reads all there is in every way there is; answers whether all of it made sense.
fn read_all(bytes: &[u8], info: &TableInfo) -> bool {
    let at = bytes.len() - FOOTER_BYTES;
    // The manifest was written with the same wrong figures.
    let info = match Footer::decode(&bytes[at..], "f", ORIGIN, at as u64) {
        Ok(Footer { rows, tombstones, at_min, at_max, file_hash, .. }) => {
            TableInfo { rows, tombstones, at_min, at_max, file_hash, ..info.clone() }
        }
        Err(_) => info.clone(),
    };
    let walked = walk_table(ORIGIN.tree, ORIGIN.number.0, None, bytes, &mut |_| true);
    let read = with_table(bytes, info, async |table| {
        let mut sound = true;
        for number in 0..22u32 {
            let key = format!("key-{number:04}").into_bytes();
            for at in [Timestamp(5), Timestamp::MAX] {
                sound &= table.get(&key, hash_of(&key), at, |_, _| ()).await.is_ok();
            }
        }
        if let Ok(meta) = table.meta(0).await {
            for offset in (0..meta.index.len()).map(|number| meta.index.handle(number).offset) {
                for key in (0..20).map(|number| format!("key-{number:04}").into_bytes()) {
                    let (stored, hash) = (bytes.get(offset as usize..).unwrap_or_default(), hash_of(&key));
                    let skimmed = table.skim_block(stored, offset, hash);
                    sound &= skimmed.map(|block| block.find(&key, hash, Timestamp(5))).is_some();
                }
            }
        }
        let merged = async {
            let mut merge = Merge::new(std::iter::once(vec![table.clone()])).await?;
            while merge.row().is_some() {
                merge.advance().await?;
            }
            Ok::<(), ReadError>(())
        };
        let backward = async {
            let mut walk = super::walk::RunWalk::new(vec![table.clone()], Timestamp::MAX);
            walk.seek_before(None).await?;
            for _ in 0..1_000 {
                if walk.key().is_none() {
                    return Ok::<(), ReadError>(());
                }
                walk.previous().await?;
            }
            panic!("a walk through twenty keys does not end")
        };
        sound & backward.await.is_ok() & merged.await.is_ok()
    });
    read && walked.is_ok()
}

fn fuzz(of: &'static str, change: impl Fn(&mut [u8], &mut fastrand::Rng)) {
    let compressions = [Compression::None, Compression::Lz4, Compression::Zstd];
    let sound = [compressions.map(build), compressions.map(build_partitioned)].concat();
    assert!(sound.iter().all(|(bytes, info)| read_all(bytes, info)));
    let mut rounds = Rounds::new(of, 500);
    let mut refused = 0;
    for mut rng in &mut rounds {
        let (mut bytes, info) = sound[rng.usize(..sound.len())].clone();
        change(&mut bytes, &mut rng);
        refused += u64::from(!read_all(&bytes, &info));
    }
    assert!(refused > rounds.count() / 10, "{refused} of {} were refused", rounds.count());
}

/// D3: blocks, filters, indexes and the directory.
#[test]
fn fuzzed_blocks_never_panic() {
    fuzz("fuzzed_blocks", |bytes, rng| {
        for _ in 0..rng.usize(1..3) {
            let mut parts = Vec::new();
            let mut at = 0;
            while at < bytes.len() - FOOTER_BYTES && bytes[at..at + 8] != [0; 8] {
                parts.push(at);
                at += usize::try_from(stored_bytes(&bytes[at..])).expect("a small table");
            }
            falsify(bytes, parts[rng.usize(..parts.len())], ORIGIN, rng);
        }
        seal_footer(bytes);
    });
}

/// D3: the footer.
#[test]
fn fuzzed_footers_never_panic() {
    fuzz("fuzzed_footers", |bytes, rng| {
        let at = bytes.len() - FOOTER_BYTES;
        scribble(&mut bytes[at..at + FOOTER_FIELDS_BYTES], rng);
        seal_footer(bytes);
    });
}
