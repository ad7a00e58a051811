//! What is left of the rate of GETs when a server has ten and fifty times the keys.
//!
//! Each server is filled once, flushed, left until it compacts no more, and warmed. Keys are asked for as in YCSB: Zipfian with an
//! exponent of 0.99, the popular ones spread over all blocks. The cache is about a quarter of the data at every size, so that the row
//! tells what a larger tree costs. With `--growth-memory` it does not grow: that is the harder measure, and tells more of the disk.

use std::time::Duration;

use super::process::{Server, figures, words};
use super::rows::{Place, failed};
use super::{Promise, Row, Side, keys, wanted};

const SMALL_PORT: u16 = 17_607;
const LARGE_PORT: u16 = 17_608;
/// Memory of a server for each million keys: the least that a core takes.
const MIB_PER_MILLION: u64 = 96;
/// Flushes and compactions are waited for so long.
const SETTLE_SECONDS_MAX: u32 = 1_800;
/// The cache is warmed by so many requests for each row that it could hold: most ask for rows that it has already.
const WARM_REQUESTS: u64 = 5;
/// Seconds of one run of them.
const WARM_SECONDS: f64 = 5.0;

/// A server with all its keys in tables.
struct Filled<'a> {
    place: &'a Place<'a>,
    server: Server,
    keys: u64,
    cache_bytes: u64,
    /// Another one for each run: the same requests again would find even their rare keys cached.
    seed: u64,
}

impl<'a> Filled<'a> {
    fn start(place: &'a Place<'a>, name: &str, port: u16, keys: u64) -> Result<Self, String> {
        place.fresh_dir(name)?;
        let in_step = || format!("{}MiB", MIB_PER_MILLION * keys.div_ceil(1_000_000));
        let server =
            place.pinion_in(name, port, &place.options.growth_memory.clone().unwrap_or_else(in_step))?;
        keys::fill(port, keys, 64)?;
        server.flush()?;
        settle(&server)?;
        let mut filled = Self { place, server, keys, cache_bytes: 0, seed: 0 };
        let mut requests = 0;
        while requests <= WARM_REQUESTS * keys.min(filled.cache_bytes / keys::ROW_BYTES) {
            requests += (filled.rate(WARM_SECONDS)? * WARM_SECONDS) as u64;
            // Not sooner: a core leases its cache as it needs it.
            filled.cache_bytes = filled.server.storage("cache_budget_bytes")?;
        }
        Ok(filled)
    }

    fn rate(&mut self, seconds: f64) -> Result<f64, String> {
        self.seed += 1;
        let (port, keys, seed) = (self.server.port, self.keys, self.seed);
        let line = format!(
            "load --address 127.0.0.1:{port} --cpus 1 --operation get --pipeline 16 --distribution zipfian \
             --keys {keys} --seed {seed} --warm-up-seconds 0.3 --seconds {seconds}"
        );
        let found = figures(&self.place.program("pinion-bench"), &words(&line))?;
        let (errors, nils) = (found.get("errors")?, found.get("nils")?);
        if errors + nils > 0.0 {
            return Err(format!("{errors} errors, {nils} keys not found"));
        }
        found.get("rate")
    }
}

fn settle(server: &Server) -> Result<(), String> {
    for _ in 0..SETTLE_SECONDS_MAX {
        if server.storage("trees_at_work")? == 0 {
            return Ok(());
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    Err(format!("the server still flushes or compacts after {SETTLE_SECONDS_MAX} s"))
}

/// A row for each larger size. Their names do not say GET: who asks for the rows of that name does not wait for these.
pub fn rows(place: &Place<'_>, emit: &mut dyn FnMut(Row<'_>)) {
    let (few, seconds) = (place.options.keys, place.options.seconds);
    let title = |many: u64| {
        let (many, few) = (many as f64 / 1e6, few as f64 / 1e6);
        format!("growth to {many} M keys, skewed reads of a server, P16; theirs = {few} M keys")
    };
    let asked: Vec<u64> =
        [10 * few, 50 * few].into_iter().filter(|many| wanted(place.options, &title(*many))).collect();
    if asked.is_empty() {
        return;
    }
    let mut small = match Filled::start(place, "pinion-small", SMALL_PORT, few) {
        Ok(small) => small,
        Err(error) => return failed("growth", error, emit),
    };
    for many in asked {
        let mut large = match Filled::start(place, "pinion-large", LARGE_PORT, many) {
            Ok(large) => large,
            Err(error) => {
                failed(&title(many), error, emit);
                continue;
            }
        };
        let (cache_bytes, data_bytes) = (large.cache_bytes, many * keys::ROW_BYTES);
        let promise = if cache_bytes < data_bytes { Promise::AtLeast(0.6, 0.85) } else { Promise::Shown };
        let [cache, smaller, more, less] =
            [cache_bytes, small.cache_bytes, data_bytes, few * keys::ROW_BYTES].map(|bytes| bytes >> 20);
        let name = format!("{} (cache {cache} and {smaller} MiB, data {more} and {less} MiB)", title(many));
        let ours: Side<'_> = Box::new(|| large.rate(seconds));
        let theirs: Side<'_> = Box::new(|| small.rate(seconds));
        emit(Row { name, unit: "ops/s", promise, ours, theirs });
    }
}
