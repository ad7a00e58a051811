//! The same operations under many options give the same answers.

use pinion_lsm::{Compression, Options};
use pinion_lsm_testkit::{Reopens, Setting, operations_under};
use pinion_testkit::seeds::{Seeds, size};

/// From a flush after every entry to no flush at all, from a table for every key to one for all.
pub fn settings() -> Vec<(&'static str, Setting)> {
    use Compression::{Lz4, None, Zstd};
    use Reopens::{InPlace, Never, NewProcess};
    // Epochs of 24 KiB hold a few entries. The levels are small, so that rows come to the deeper ones.
    let small = Options {
        dirty_bytes_seal: 24 << 10,
        dirty_bytes_max: 1 << 20,
        block_bytes: 512,
        partition_blocks: 2,
        table_bytes: 8 << 10,
        level0_tables_compact: 2,
        level0_tables_max: 8,
        level_growth: 2,
        lent_bytes_min: 0,
        manifest_bytes_max: 32 << 10,
        ..Options::default()
    };
    let compressed =
        |compression, compression_last| Options { compression, compression_last, ..small.clone() };
    let level0 = |level0_tables_compact, level0_tables_max| Options {
        level0_tables_compact,
        level0_tables_max,
        ..small.clone()
    };
    let blocks = |block_bytes, table_bytes| Options { block_bytes, table_bytes, ..small.clone() };
    let blobs = |blob_bytes_min, blob_file_bytes, blob_garbage_percent_max| Options {
        blob_bytes_min,
        blob_file_bytes,
        blob_garbage_percent_max,
        ..small.clone()
    };
    let dirty =
        |dirty_bytes_seal, dirty_bytes_max| Options { dirty_bytes_seal, dirty_bytes_max, ..small.clone() };
    let mut settings = vec![
        ("defaults", Options::default(), 64 << 20, Never),
        ("defaults, closed and opened", Options::default(), 64 << 20, InPlace),
        ("defaults, restarted without a cache", Options::default(), 0, NewProcess),
        ("small", small.clone(), 1 << 20, Never),
        ("a flush after every entry", dirty(1, 1), 1 << 20, NewProcess),
        ("one epoch that takes the whole budget", dirty(64 << 10, 64 << 10), 1 << 20, Never),
        ("no flush", dirty(1 << 30, 1 << 30), 20 << 10, InPlace),
        ("blocks of one row, tables of one key", blocks(1, 1), 1 << 20, InPlace),
        ("blocks of one row, without a cache", blocks(1, 64 << 10), 0, Never),
        ("the largest blocks", blocks(64 << 10, 1 << 20), 80 << 10, NewProcess),
        ("no compression", compressed(None, None), 4 << 10, NewProcess),
        ("LZ4", compressed(Lz4, Lz4), 64 << 10, InPlace),
        ("Zstandard above LZ4", compressed(Zstd, Lz4), 0, Never),
        (
            "filters that let nearly everything pass",
            Options { filter_bits: 1, filter_bits_last: 1, ..small.clone() },
            0,
            InPlace,
        ),
        ("nothing is lent", Options { lent_bytes_min: u64::MAX, ..small.clone() }, 0, Never),
        ("nothing in level 0", level0(1, 1), 20 << 10, InPlace),
        ("everything in level 0", level0(1_000, 1_000), 20 << 10, NewProcess),
        (
            "a last level that holds nearly everything",
            Options { level_growth: 1_000, ..small.clone() },
            20 << 10,
            NewProcess,
        ),
        ("every value in a blob file of its own", blobs(1, 1, 0), 1 << 20, NewProcess),
        ("large blob files, without a cache", blobs(100, 1 << 30, 25), 0, InPlace),
        ("garbage stays", blobs(50, 8 << 10, 100), 20 << 10, Never),
        ("no blob files", blobs(usize::MAX, 1, 0), 1 << 20, InPlace),
        (
            "a manifest for every edit",
            Options { manifest_bytes_max: 1, ..small.clone() },
            64 << 10,
            NewProcess,
        ),
        (
            "flushes and compactions that take their time",
            Options { disk_bytes_per_second: 1 << 20, ..small.clone() },
            20 << 10,
            InPlace,
        ),
        (
            "scrubbed all the time",
            Options { scrub_bytes_per_second: 1 << 40, ..small.clone() },
            20 << 10,
            InPlace,
        ),
    ]
    .into_iter()
    .map(|(name, options, cache_bytes, reopens)| {
        (name, Setting { options: vec![options], cache_bytes, reopens })
    })
    .collect::<Vec<_>>();
    let options = settings.iter().flat_map(|(_, setting)| setting.options.clone()).rev().collect();
    settings.push((
        "other options after every restart",
        Setting { options, cache_bytes: 64 << 10, reopens: NewProcess },
    ));
    settings
}

/// What goes wrong with the operations of a seed under one of the settings.
pub fn failure(seed: u64, steps: u64) -> Option<String> {
    let mut drawn = Option::None;
    settings().iter().find_map(|(name, setting)| match operations_under(seed, steps, setting) {
        Ok(run) if *drawn.get_or_insert(run.drawn) == run.drawn => Option::None,
        Ok(_) => Some(format!("{name}: other operations than before")),
        Err(what) => Some(format!("{name}: {what}")),
    })
}

/// D3: whatever the options are, every answer is what a map of versions says. `PINION_SEEDS` makes it longer, and
/// `PINION_STEPS` the operations of each seed.
#[test]
fn every_setting_gives_the_same_history() {
    assert!(settings().len() >= 16);
    let steps = size("PINION_STEPS", 300);
    for seed in Seeds::new(6).iter() {
        if let Some(what) = failure(seed, steps) {
            panic!("{what}\nwith PINION_STEPS={steps}");
        }
    }
}
