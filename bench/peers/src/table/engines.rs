//! Rows without a server: our tree and other engines do the same work in turn.
//!
//! One run of a side does all the work of a pair and brings the figures of every row; the first row waits for it.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use super::process::{figures, said, words};
use super::rows::{Place, self_program};
use super::{Promise, Row, Side, wanted};
use crate::figures::Figures;
use crate::storage::KEY_BYTES;

/// What both sides are given, by `bench/src/storage/work.rs` and the stores under it.
pub const CONFIGURATION: &str = "Rows, in all engines: no log, 32 MiB in four memtables, 512 MiB of cache (cold: a sixteenth of the rows), \
    blocks of 4 KiB with a hash index, LZ4, ten bits of filter for a key, all threads on one CPU, writers timed until nothing is left to compact. Direct I/O, \
    save in fjall, which has none and keeps its own filters: its files leave the kernel's cache before each hundred cold reads. Values from 4 KiB lie \
    in blob files, save in fjall, where that is another kind of tree. Of 16 keys at a time only our reads overlap: fjall has no such call, \
    and RocksDB is built without io_uring. Only ours keeps its memory on huge pages, that of memtables touched beforehand, waits for the disk \
    awake, and has what compactions write in its cache; RocksDB has what it flushes there. Alone, our cache finds a block by its number, quick_cache by hash.";

/// What a row is called, the work it is about, and which figure of it.
struct Shown {
    title: &'static str,
    workload: &'static str,
    figure: &'static str,
    unit: &'static str,
    promise: Promise,
}

const fn rate(title: &'static str, workload: &'static str, promise: Promise) -> Shown {
    Shown { title, workload, figure: "rate", unit: "ops/s", promise }
}

/// In the order in which the work is done.
const ROWS: [Shown; 14] = [
    rate("sequential fill", "fill-sequential", Promise::Shown),
    rate("random fill", "fill-random", Promise::AtLeast(1.5, 4.0)),
    rate("read cached", "read-cached", Promise::AtLeast(1.5, 4.0)),
    rate("seek + 50 next", "seek-next", Promise::AtLeast(1.5, 4.0)),
    Shown {
        title: "p99.9 of reads under overwrite",
        workload: "read-while-writing",
        figure: "p999_us",
        unit: "us",
        promise: Promise::AtMost(1.0, 0.5),
    },
    rate("overwrite", "overwrite", Promise::AtLeast(1.5, 4.0)),
    rate("read cold", "read-cold", Promise::AtLeast(1.0, 1.3)),
    rate("read cold, 16 keys at a time", "read-cold-many", Promise::Shown),
    rate("read at snapshots, ten versions of a row", "read-versions", Promise::Shown),
    rate("delete nine of ten", "delete", Promise::Shown),
    rate("seek + 50 next among deleted rows", "seek-deleted", Promise::Shown),
    rate("fill, values of 16 KiB", "fill-large", Promise::Shown),
    rate("read, values of 16 KiB", "read-large", Promise::Shown),
    Shown {
        title: "write amplification, values of 16 KiB",
        workload: "fill-large",
        figure: "write_amp",
        unit: "times",
        promise: Promise::Shown,
    },
];

/// These have runs of their own, [`beyond_memory`].
const AMPLIFICATION: [Shown; 2] = [
    Shown {
        title: "write amplification of five overwrites, set 4x the memory",
        workload: "overwrite-five",
        figure: "write_amp",
        unit: "times",
        promise: Promise::AtMost(1.2, 0.9),
    },
    Shown {
        title: "space amplification after five overwrites, set 4x the memory",
        workload: "overwrite-five",
        figure: "space_amp",
        unit: "times",
        promise: Promise::AtMost(1.2, 0.9),
    },
];

/// One side: a program and what its runs said so far.
struct Runs {
    program: PathBuf,
    arguments: Vec<String>,
    said: RefCell<Vec<Result<String, String>>>,
}

impl Runs {
    /// A figure of the run with this number, which is made when it is asked for first.
    fn figure(&self, run: usize, shown: &Shown) -> Result<f64, String> {
        let mut runs = self.said.borrow_mut();
        while runs.len() <= run {
            runs.push(said(&self.program, &self.arguments));
        }
        let text = runs[run].as_ref().map_err(Clone::clone)?;
        let line = text.lines().find(|line| line.split_whitespace().next() == Some(shown.workload));
        Figures::parse(line.ok_or_else(|| format!("no line of {}", shown.workload))?).get(shown.figure)
    }

    fn side<'a>(&'a self, shown: &'a Shown) -> Side<'a> {
        let mut run = 0;
        Box::new(move || {
            run += 1;
            self.figure(run - 1, shown)
        })
    }
}

/// What our block cache holds of skewed reads beside the crate `quick_cache`, and how fast. A point of about sixty is 0.985.
pub fn cache_rows(place: &Place<'_>, emit: &mut dyn FnMut(Row<'_>)) {
    let name = String::from("block cache, skewed reads that it held; theirs = quick_cache");
    if wanted(place.options, &name) {
        let held = |program: &Path| figures(program, &words("cache"))?.get("hit_percent");
        let ours: Side<'_> = Box::new(move || held(&place.program("pinion-bench")));
        let theirs: Side<'_> = Box::new(move || held(&self_program()));
        emit(Row { name, unit: "%", promise: Promise::AtLeast(0.985, 1.0), ours, theirs });
    }
    let name = String::from("block cache alone, speed of the same reads; theirs = quick_cache");
    if wanted(place.options, &name) {
        let side = |cache: &str| -> Side<'_> {
            let arguments = words(&format!("{cache} --reads 20000000"));
            Box::new(move || figures(&self_program().with_file_name("cache-alone"), &arguments)?.get("rate"))
        };
        let (ours, theirs) = (side("pinion"), side("quick-cache"));
        emit(Row { name, unit: "reads/s", promise: Promise::AtLeast(0.7, 1.0), ours, theirs });
    }
}

/// All rows of our tree beside each of the other engines.
pub fn rows(place: &Place<'_>, emit: &mut dyn FnMut(Row<'_>)) {
    let keys = place.options.keys;
    for peer in ["rocksdb", "fjall"] {
        rows_of(place, peer, &ROWS, &format!("--rows {keys}"), emit);
        rows_of(place, peer, &AMPLIFICATION, &beyond_memory(keys), emit);
    }
    let name = String::from("rows, read cold: a bare ring in our place; theirs = fjall");
    if wanted(place.options, &name) {
        let side = |command: String| -> Side<'_> {
            Box::new(move || {
                let line = format!("{command} --dir {}", place.fresh_dir("rows-theirs")?.display());
                figures(&self_program(), &words(&line))?.get("rate")
            })
        };
        let theirs = side(format!("storage --engine fjall --rows {keys} --workload read-cold"));
        emit(Row { name, unit: "ops/s", promise: Promise::Shown, ours: side("read-sectors".into()), theirs });
    }
}

/// Flags for a set of four times the bytes of memtables and cache together.
///
/// The set grows and the cache shrinks, so that at a million `keys` memtables stay about as large as in the other rows: tiny ones
/// would wrong engines whose levels have fixed sizes.
fn beyond_memory(keys: u64) -> String {
    const VALUE_BYTES: u64 = 100;
    let rows = keys * 3 / 2;
    let budget_bytes = rows * (KEY_BYTES as u64 + VALUE_BYTES) / 4;
    let cache_bytes = budget_bytes / 4;
    let memtable_bytes = budget_bytes - cache_bytes;
    format!(
        "--rows {rows} --value-bytes {VALUE_BYTES} --memtable-bytes {memtable_bytes} --cache-bytes {cache_bytes}"
    )
}

/// Rows that come of the same runs; both sides are given the flags in `sizes`.
fn rows_of(place: &Place<'_>, peer: &str, all: &[Shown], sizes: &str, emit: &mut dyn FnMut(Row<'_>)) {
    let name = |shown: &Shown| format!("rows, {}; theirs = {peer}", shown.title);
    let asked: Vec<&Shown> = all.iter().filter(|shown| wanted(place.options, &name(shown))).collect();
    let mut workloads: Vec<&str> = asked.iter().map(|shown| shown.workload).collect();
    workloads.dedup();
    let runs = |program: PathBuf, command: &str, dir: &str| {
        let dir = place.fresh_dir(dir)?;
        let line = format!("{command} --dir {} {sizes} --workload {}", dir.display(), workloads.join(","));
        Ok(Runs { program, arguments: words(&line), said: RefCell::default() })
    };
    let ours = runs(place.program("pinion-bench"), "storage", "rows-ours");
    let theirs = runs(self_program(), &format!("storage --engine {peer}"), "rows-theirs");
    let (ours, theirs) = match ours.and_then(|ours| Ok((ours, theirs?))) {
        Ok(sides) => sides,
        Err(error) => return super::rows::failed("rows", error, emit),
    };
    for shown in asked {
        let (ours, theirs) = (ours.side(shown), theirs.side(shown));
        // Beside fjall all rates have the same promise, cold reads too; tails and amplification have none.
        let promise = match (peer, shown.promise) {
            ("rocksdb", promise) => promise,
            (_, Promise::AtLeast(..)) => Promise::AtLeast(1.5, 4.0),
            _ => Promise::Shown,
        };
        emit(Row { name: name(shown), unit: shown.unit, promise, ours, theirs });
    }
}
