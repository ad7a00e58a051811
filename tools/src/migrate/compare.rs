//! `pinionctl compare`: compares two running servers key by key, in both directions.
//!
//! It holds one value at a time, and keeps only fingerprints. A key that differs is read again a few
//! times, because a write may have reached only one server so far. A key that is written
//! constantly can be checked only while the proxy holds the writes.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::connection::Connection;
use super::keyspace::{self, Scan};
use super::value::{Fingerprint, hash};
use super::{EverySecond, Key, LISTED_MAX, NewServer, OldLogin, Problems, now_ms, progress, proxy};

/// The keys that may wait for another reading.
const SUSPECTS_MAX: usize = 10_000;
const RECHECK_PAUSE: Duration = Duration::from_millis(100);
const HOLD_ATTEMPTS: u32 = 3;
/// The keys that are read with one pipeline.
const BATCH_KEYS: usize = 256;

/// The flags of `pinionctl compare`.
#[derive(Args)]
pub struct Options {
    /// Address of Redis, as HOST:PORT or unix:PATH
    #[arg(long, value_name = "ADDRESS", help_heading = "Old server")]
    old: String,
    /// Largest difference between expiry times that counts as equal
    #[arg(long, value_name = "MS", default_value_t = 1000)]
    tolerance_ms: u64,
    /// How often a key that differs is read again, 100 ms apart
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    rechecks: u32,
    /// Let the proxy that runs in this directory hold all requests, for up to a second at a time, while
    /// keys that still differ are read a last time
    #[arg(long, value_name = "DIR")]
    proxy_dir: Option<PathBuf>,
    #[command(flatten)]
    new: NewServer,
    #[command(flatten)]
    old_login: OldLogin,
}

/// A key that differed at every reading so far.
struct Suspect {
    key: Key,
    difference: String,
    /// The hash of both fingerprints.
    state: u64,
    has_changed: bool,
}

struct Comparison<'a> {
    options: &'a Options,
    old: Connection,
    new: Connection,
    suspects: Vec<Suspect>,
    differences: Problems,
    /// The differing keys that were also being written.
    changing: u64,
}

/// Runs the comparison. Returns the report, and whether the servers are equal.
///
/// # Errors
/// If a server fails.
pub fn run(options: &Options) -> Result<(String, bool), String> {
    let mut old = keyspace::connect(&options.old_login.endpoint(&options.old)?)?;
    let mut new = keyspace::connect(&options.new.endpoint()?)?;
    keyspace::require_distinct(&mut old, &mut new)?;
    let (suspects, differences) = (Vec::new(), Problems::default());
    let mut this = Comparison { options, old, new, suspects, differences, changing: 0 };
    let (mut count, mut timer) = (0, EverySecond::new());
    for is_forward in [true, false] {
        for db in keyspace::databases(this.server(is_forward))? {
            let mut scan = Scan::new(db);
            while let Some(mut keys) = scan.next_page(this.server(is_forward))? {
                if !is_forward {
                    keys = keyspace::missing(&mut this.old, keys)?;
                }
                count += keys.len();
                let found = this.read(&keys)?;
                this.suspects.extend(found.into_iter().flatten());
                if this.suspects.len() >= SUSPECTS_MAX {
                    this.settle()?;
                }
                if timer.is_due() {
                    progress(format!("comparing: {count} keys, {} differences", this.differences.count));
                }
            }
        }
    }
    this.settle()?;
    if keyspace::libraries(&mut this.old)? != keyspace::libraries(&mut this.new)? {
        this.differences.add("the function libraries differ");
    }
    let Problems { count: differences, lines } = this.differences;
    let outcome = match (differences, this.changing) {
        (0, _) => "no differences".to_owned(),
        (_, 0) => format!("{differences} differences"),
        (_, changing) => format!("{differences} differences, {changing} of them in keys that kept changing"),
    };
    Ok((format!("{lines}compared {count} keys: {outcome}"), differences == 0))
}

impl Comparison<'_> {
    fn server(&mut self, is_old: bool) -> &mut Connection {
        if is_old { &mut self.old } else { &mut self.new }
    }

    /// Reads the keys on both servers. Returns a suspect in the place of each key that differs.
    fn read(&mut self, keys: &[Key]) -> Result<Vec<Option<Suspect>>, String> {
        let (old, new) = (fingerprints(&mut self.old, keys)?, fingerprints(&mut self.new, keys)?);
        let judge = |(key, pair): (&Key, (Reading, Reading))| {
            let difference = match &pair {
                (Err(why), _) => format!("cannot be read on old: {why}"),
                (_, Err(why)) => format!("cannot be read on new: {why}"),
                (Ok(None), Ok(None)) => return None,
                (Ok(Some(_)), Ok(None)) => "exists only on old".to_owned(),
                (Ok(None), Ok(Some(_))) => "exists only on new".to_owned(),
                (Ok(Some(old)), Ok(Some(new))) => old.difference(new, self.options.tolerance_ms)?,
            };
            Some(Suspect { key: key.clone(), difference, state: hash(pair), has_changed: false })
        };
        Ok(keys.iter().zip(old.into_iter().zip(new)).map(judge).collect())
    }

    /// Reads the suspects again, and reports those that still differ.
    fn settle(&mut self) -> Result<(), String> {
        let mut suspects = std::mem::take(&mut self.suspects);
        for _ in 0..self.options.rechecks {
            if suspects.is_empty() {
                break;
            }
            std::thread::sleep(RECHECK_PAUSE);
            for batch in std::mem::take(&mut suspects).chunks(BATCH_KEYS) {
                let keys: Vec<Key> = batch.iter().map(|suspect| suspect.key.clone()).collect();
                suspects.extend(self.read(&keys)?.into_iter().zip(batch).filter_map(|(now, before)| {
                    now.map(|now| Suspect {
                        has_changed: before.has_changed || before.state != now.state,
                        ..now
                    })
                }));
            }
        }
        while !suspects.is_empty() {
            let batch = suspects.drain(..suspects.len().min(BATCH_KEYS)).collect();
            for Suspect { key, difference, has_changed, .. } in self.read_while_held(batch)? {
                self.changing += u64::from(has_changed);
                let note = if has_changed { " (changing)" } else { "" };
                self.differences.add(format!("{key}: {difference}{note}"));
            }
        }
        Ok(())
    }

    /// Keeps the suspects that differ while no write is on its way, if the proxy can arrange that.
    fn read_while_held(&mut self, suspects: Vec<Suspect>) -> Result<Vec<Suspect>, String> {
        // With that many differences, the outcome is clear without more pauses.
        let is_open = self.differences.count < LISTED_MAX as u64;
        let Some(dir) = self.options.proxy_dir.as_ref().filter(|_| is_open) else { return Ok(suspects) };
        let keys: Vec<Key> = suspects.iter().map(|suspect| suspect.key.clone()).collect();
        for _ in 0..HOLD_ATTEMPTS {
            std::thread::sleep(RECHECK_PAUSE);
            if let Some(found) = proxy::while_held(dir, || self.read(&keys))? {
                return Ok(found?.into_iter().flatten().collect());
            }
        }
        progress("warning: the proxy could not hold the writes. Check `pinionctl proxy status`");
        Ok(suspects)
    }
}

type Reading = Result<Option<Fingerprint>, String>;

fn fingerprints(server: &mut Connection, keys: &[Key]) -> Result<Vec<Reading>, String> {
    let mut readings = vec![Ok(None); keys.len()];
    keyspace::fetch(server, keys, |index, fetched| {
        readings[index] =
            fetched.and_then(|value| value.map(|value| value.fingerprint(now_ms())).transpose());
        Ok(())
    })?;
    Ok(readings)
}
