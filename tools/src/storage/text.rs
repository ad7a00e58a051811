//! What rows take and cost as text and as JSON.

use std::fmt::Write as _;

use pinion_bench::text::thousands;
use pinion_server::admin::info::human;
use serde_json::{Value, json};

use super::sample::{CoreStorage, Sample};

/// The longest bar of the plot.
const BAR: u64 = 40;
/// Groups of a core that are shown: those with most bytes.
const GROUPS_SHOWN: usize = 8;
/// What is cached: parts of tables, and large values.
const CLASSES: [&str; 4] = ["data", "index", "filter", "value"];

fn times(factor: Option<f64>) -> String {
    factor.map_or_else(|| "-".to_owned(), |factor| format!("{factor:.2}"))
}

fn percent(share: Option<f64>) -> String {
    share.map_or_else(|| "-".to_owned(), |share| format!("{:.1} %", share * 100.0))
}

/// Everything as a table for each core, with a bar for the bytes of each level.
#[must_use]
pub fn table(sample: &Sample) -> String {
    let levels = sample.cores.iter().flat_map(|core| &core.levels);
    let largest = levels.map(|level| level.bytes).max().unwrap_or(0).max(1);
    let mut out = String::new();
    for core in &sample.cores {
        // Writing to memory does not fail.
        let _ = put_core(core, largest, &mut out);
    }
    out
}

fn put_core(core: &CoreStorage, largest: u64, out: &mut String) -> std::fmt::Result {
    let number = |name| thousands(core.figure(name) as f64);
    let bytes = |name| human(core.figure(name));
    writeln!(out, "core {:<6}{:>8}{:>16}{:>10}", core.figure("core"), "tables", "rows", "bytes")?;
    writeln!(out, "{:<11}{:>8}{:>16}{:>10}", "dirty rows", "", "", bytes("memtable_bytes"))?;
    let deepest = core.levels.iter().rposition(|level| level.tables > 0).map_or(0, |deepest| deepest + 1);
    for (at, level) in core.levels[..deepest].iter().enumerate() {
        let (rows, bar) = (thousands(level.rows as f64), (level.bytes * BAR).div_ceil(largest));
        let bar = "#".repeat(usize::try_from(bar).unwrap_or(0));
        writeln!(out, "level {at:<5}{:>8}{rows:>16}{:>10}  {bar}", level.tables, human(level.bytes))?;
    }
    if core.figure("blob_files") > 0 {
        let (files, live) = (number("blob_files"), percent(core.blobs_in_use()));
        writeln!(out, "{:<11}{files:>8}{:>16}{:>10}  {live} in use", "values", "", bytes("blob_bytes"))?;
    }
    let [write, space, read] =
        [core.write_amplification(), core.space_amplification(), core.read_amplification()].map(times);
    writeln!(out, "amplified  write {write}, space {space}, read {read} blocks per key")?;
    let found: Vec<String> =
        CLASSES.iter().map(|class| format!("{class} {}", percent(core.hit_ratio(class)))).collect();
    writeln!(
        out,
        "pool       {} resident of {}; hit rate {}, {} rows evicted; a replay takes about {:.1} s",
        bytes("resident_bytes"),
        bytes("pool_budget_bytes"),
        percent(core.pool_hit_ratio()),
        number("row_evictions"),
        core.figure("recovery_micros") as f64 / 1e6,
    )?;
    let blocks = human(core.figure("cache_bytes").saturating_sub(core.figure("cache_row_bytes")));
    writeln!(out, "cache      {blocks} of blocks; hit rates: {}", found.join(", "))?;
    writeln!(
        out,
        "work       {} flushes ({}), {} compactions ({}), {} given up; writes were held for {:.1} s, \
         slowed down for {:.1} s",
        number("flushes"),
        bytes("flush_bytes"),
        number("compactions"),
        bytes("compaction_bytes"),
        number("outputs_abandoned"),
        core.figure("writes_held_micros") as f64 / 1e6,
        core.figure("writes_slowed_micros") as f64 / 1e6,
    )?;
    put_tokens(core, out)?;
    let (passes, read) = (number("scrub_passes"), bytes("scrub_bytes"));
    writeln!(
        out,
        "scrubbing  {} of this pass, {passes} passes before it, {read} read",
        percent(core.scrubbed())
    )?;
    put_groups(core, out)?;
    for damage in &core.damages {
        writeln!(out, "DAMAGE     {damage}")?;
    }
    writeln!(out)
}

fn put_tokens(core: &CoreStorage, out: &mut String) -> std::fmt::Result {
    let told = ["log", "read", "flush", "compaction", "snapshot", "scrub"].map(|class| {
        let bytes = human(core.figure(&format!("{class}_token_bytes")));
        match core.figure(&format!("{class}_token_wait_micros")) {
            0 => format!("{class} {bytes}"),
            micros => format!("{class} {bytes} (waited {:.1} s)", micros as f64 / 1e6),
        }
    });
    writeln!(out, "I/O tokens {}", told.join(", "))
}

fn put_groups(core: &CoreStorage, out: &mut String) -> std::fmt::Result {
    let mut groups = core.groups.clone();
    groups.sort_by_key(|group| (std::cmp::Reverse(group.bytes), group.group));
    for group in groups.iter().take(GROUPS_SHOWN) {
        let found = percent(group.hit_ratio());
        writeln!(out, "group {:<5}{:>34}  {found} found in the cache", group.group, human(group.bytes))?;
    }
    match groups.len().saturating_sub(GROUPS_SHOWN) {
        0 => Ok(()),
        more => writeln!(out, "and {more} smaller groups"),
    }
}

fn core_json(core: &CoreStorage) -> Value {
    let levels = core.levels.iter();
    let levels = levels.map(|of| json!({"tables": of.tables, "bytes": of.bytes, "rows": of.rows}));
    let groups = core.groups.iter().map(|of| {
        json!({"group": of.group, "table_bytes": of.bytes, "hits": of.hits, "misses": of.misses, "hit_ratio": of.hit_ratio()})
    });
    json!({
        "core": core.figure("core"),
        "figures": core.figures,
        "levels": levels.collect::<Vec<_>>(),
        "groups": groups.collect::<Vec<_>>(),
        "damages": core.damages,
        "write_amplification": core.write_amplification(),
        "space_amplification": core.space_amplification(),
        "read_amplification": core.read_amplification(),
        "pool_hit_ratio": core.pool_hit_ratio(),
        "data_hit_ratio": core.hit_ratio("data"),
        "index_hit_ratio": core.hit_ratio("index"),
        "filter_hit_ratio": core.hit_ratio("filter"),
        "value_hit_ratio": core.hit_ratio("value"),
    })
}

/// Everything as one JSON object.
#[must_use]
pub fn json(sample: &Sample) -> String {
    let cores: Vec<Value> = sample.cores.iter().map(core_json).collect();
    format!("{:#}", json!({ "cores": cores }))
}
