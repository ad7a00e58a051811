//! The thread that copies keys from the primary into the mirror's queue.

use std::time::Instant;

use super::Proxy;
use super::locks::Claim;
use super::mirror::{Entry, PAUSE, Phase, State};
use crate::migrate::Key;
use crate::migrate::connection::Connection;
use crate::migrate::keyspace::{self, Scan};
use crate::migrate::value::hash;
use crate::migrate::write::BATCH_BYTES;

/// The keys that are locked and read together.
const BATCH_KEYS: usize = 128;
/// The batches that may wait in the queue.
const BATCHES_MAX: usize = 2;

/// The work of one epoch of the mirror.
struct Repair<'a> {
    proxy: &'a Proxy,
    primary: Connection,
    epoch: u64,
    /// The size of the next batch. It shrinks while values are large.
    batch_keys: usize,
}

/// Makes full copies and copies stale keys, forever.
pub fn run(proxy: &Proxy) {
    loop {
        let state = proxy.mirror.wait_until(Instant::now() + PAUSE, |state| state.phase.is_active());
        let (mode, epoch, phase) = (state.mode, state.epoch, state.phase);
        drop(state);
        if !phase.is_active() {
            continue;
        }
        let outcome = keyspace::connect(proxy.primary(mode)).and_then(|mut primary| {
            proxy.register(mode, &primary);
            let id = keyspace::run_id(&mut primary)?;
            let mut repair = Repair { proxy, primary, epoch, batch_keys: 1 };
            repair.update(|state| {
                if state.primary_id != id {
                    state.halt();
                }
            })?;
            if phase == Phase::Copying {
                repair.copy_all(&mut keyspace::connect(proxy.secondary(mode))?)?;
            }
            repair.copy_stale_keys()
        });
        // The end of the epoch is an error too. A restart is needed only if it has not ended.
        let Err(why) = outcome;
        if proxy.mirror.update(|state| (state.epoch == epoch).then(|| state.restart(&why))).is_some() {
            std::thread::sleep(PAUSE);
        }
    }
}

impl Repair<'_> {
    fn copy_all(&mut self, secondary: &mut Connection) -> Result<(), String> {
        let guard = self.proxy.keys.acquire(Claim::exclusive());
        let libraries = keyspace::libraries(&mut self.primary)?;
        self.update(|state| state.push(Entry::Libraries(libraries)))?;
        drop(guard);
        for db in keyspace::databases(&mut self.primary)? {
            let mut scan = Scan::new(db);
            while let Some(keys) = scan.next_page(&mut self.primary)? {
                self.copy(keys)?;
            }
        }
        // A key that the primary lacks is copied too, which deletes it.
        for db in keyspace::databases(secondary)? {
            let mut scan = Scan::new(db);
            while let Some(keys) = scan.next_page(secondary)? {
                let missing = keyspace::missing(&mut self.primary, keys)?;
                self.copy(missing)?;
            }
        }
        self.update(|state| state.push(Entry::Copied))
    }

    fn copy_stale_keys(&mut self) -> Result<std::convert::Infallible, String> {
        loop {
            let has_work = |state: &State| state.epoch != self.epoch || !state.to_copy.is_empty();
            if has_work(&self.proxy.mirror.wait_until(Instant::now() + PAUSE, has_work)) {
                self.copy(Vec::new())?;
            } else {
                // A server may close an idle connection.
                self.primary.demand(&[b"PING"])?;
            }
        }
    }

    /// Copies these keys, and those that are stale now.
    fn copy(&mut self, mut keys: Vec<Key>) -> Result<(), String> {
        self.update(|state| keys.extend(std::mem::take(&mut state.to_copy)))?;
        keys.sort();
        keys.dedup();
        while !keys.is_empty() {
            // Wait before locking, so that no client waits for the secondary.
            let has_room = |state: &State| state.epoch != self.epoch || state.copies < BATCHES_MAX;
            while !has_room(&self.proxy.mirror.wait_until(Instant::now() + PAUSE, has_room)) {}
            let batch = keys.split_off(keys.len().saturating_sub(self.batch_keys));
            self.copy_batch(&batch)?;
        }
        Ok(())
    }

    fn copy_batch(&mut self, keys: &[Key]) -> Result<(), String> {
        let reads = keys.iter().map(|key| hash(&key.name)).collect();
        let _guard = self.proxy.keys.acquire(Claim { reads, ..Claim::default() });
        let (mut values, mut unreadable, mut bytes) = (Vec::new(), Vec::new(), 0);
        keyspace::fetch(&mut self.primary, keys, |index, fetched| {
            match fetched {
                Ok(value) => {
                    bytes += value.as_ref().map_or(0, |value| value.body.len());
                    values.push((keys[index].clone(), value));
                }
                Err(why) => unreadable.push((&keys[index], why)),
            }
            Ok(())
        })?;
        self.batch_keys =
            (keys.len() * BATCH_BYTES / (bytes + 1)).clamp(1, BATCH_KEYS.min(2 * self.batch_keys));
        self.update(|state| {
            unreadable.into_iter().for_each(|(key, why)| state.refuse(key, why));
            state.push(Entry::Values(values));
        })
    }

    /// Changes the mirror's state, unless the epoch has ended.
    fn update(&self, change: impl FnOnce(&mut State)) -> Result<(), String> {
        let changed = self.proxy.mirror.update(|state| (state.epoch == self.epoch).then(|| change(state)));
        changed.ok_or_else(|| "the queue was dropped".to_owned())
    }
}
