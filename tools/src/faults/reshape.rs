//! Splits and merges the ranges of real servers at random, beside the faults of `pinionctl chaos`.
#![expect(clippy::disallowed_methods, reason = "asks real servers in real time")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pinion_state::SLOT_COUNT;
use pinion_state::catalog::{Catalog, Request};

use super::site::{START, Site, TIMEOUT};
use crate::client::Client;
use crate::cluster::catalog::{fetch, send};
use crate::cluster::survey::within;

/// The longest pause between two requests, in milliseconds.
const PAUSE_MS_MAX: u64 = 1_000;
/// No range is split in a cluster that has so many.
const RANGES_MAX: usize = 8;

fn catalog_at(site: &Site, node: usize) -> Option<(Client, Catalog)> {
    let mut client = site.connect(node, TIMEOUT).ok()?;
    let catalog = fetch(&mut client).flatten().ok()?;
    Some((client, catalog))
}

/// The request may be refused or lost.
pub(crate) fn request_any(client: &mut Client, catalog: &Catalog, rng: &mut fastrand::Rng) -> Option<()> {
    let ranges = catalog.ranges();
    let request = if rng.usize(1..=RANGES_MAX) >= ranges.len() {
        Request::Split { slot: rng.u16(1..SLOT_COUNT) }
    } else {
        Request::Merge { slot: rng.choice(&ranges[1..])?.1.slots.start, keeps_upper: rng.bool() }
    };
    send(client, catalog, &request).ok().map(drop)
}

/// Runs `work` while ranges change. The cluster must be healthy when `work` returns. Returns the
/// result of `work`, and the number of jobs.
///
/// # Errors
/// The error of `work`, or a job that does not end.
pub(super) fn beside<T>(
    site: &Site,
    seed: u64,
    work: impl FnOnce() -> Result<T, String>,
) -> Result<(T, u64), String> {
    let (is_over, mut rng) = (AtomicBool::new(false), fastrand::Rng::with_seed(seed));
    let result = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(rng.u64(..PAUSE_MS_MAX)));
                if let Some((mut client, catalog)) = catalog_at(site, rng.usize(..site.servers.len())) {
                    request_any(&mut client, &catalog, &mut rng);
                }
            }
        });
        crate::cluster::stop_after(&is_over, work)
    })?;
    let jobs = within(START.as_secs(), || {
        let (_, catalog) = catalog_at(site, 0).ok_or("node 1 does not show its catalog")?;
        let running = catalog.running().next().map(|(id, job)| format!("job {id} does not end: {job:?}"));
        running.map_or(Ok(catalog.next_job - pinion_state::catalog::FIRST_EPOCH - 1), Err)
    })?;
    Ok((result, jobs))
}
