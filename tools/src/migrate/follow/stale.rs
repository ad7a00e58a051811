//! The keys whose writes an import cannot replay. It copies their values instead.
//!
//! A copy is the value at a later offset of the replication stream. The writes before that offset are left out.
//! A write that is left out makes its other keys stale too.

use std::collections::BTreeMap;

use pinion_command::{find, key_uses};
use pinion_protocol::resp::{Arguments, Limits, Next, Parser};

use super::Write;
use crate::migrate::connection::{Connection, strings};
use crate::migrate::write::store;
use crate::migrate::{Command, Key, destination, is, keyspace, parse};

/// The offset of a key that has not been copied yet.
const UNCOPIED: u64 = u64::MAX;
/// The keys that one transaction reads. It blocks the old server.
const COPIED_KEYS_MAX: usize = 256;
/// An import gives up beyond this many stale keys.
const STALE_KEYS_MAX: usize = 10_000_000;

/// For each stale key, the offset from which its writes apply again.
#[derive(Default)]
pub struct Stale(BTreeMap<Key, u64>);

/// The key names of a command that Pinion knows.
fn known_names(command: &Command) -> Option<Vec<Vec<u8>>> {
    let mut bytes = format!("*{}\r\n", command.len()).into_bytes();
    for word in command {
        bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    let mut arguments = Arguments::new();
    let Next::Request { request, .. } = Parser::new().next(&bytes, &mut arguments, &Limits::default()) else {
        return None;
    };
    let (_, spec) = find(request).ok().filter(|(_, spec)| spec.takes(command.len()))?;
    Some(key_uses(spec, &request).into_iter().filter_map(|(at, _)| command.get(at).cloned()).collect())
}

fn keys_of(Write { db, command, .. }: &Write, old: &mut Connection) -> Result<Vec<Key>, String> {
    let names = match known_names(command) {
        Some(names) => names,
        None => strings(old.call(&[&[b"COMMAND".to_vec(), b"GETKEYS".to_vec()], &command[..]].concat())?),
    };
    Ok(names.into_iter().map(|name| Key { db: *db, name }).chain(destination(*db, command)).collect())
}

impl Stale {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn is_ahead(&self, key: &Key, offset: u64) -> bool {
        self.0.get(key).is_some_and(|until| offset < *until)
    }

    /// Returns whether a write must be replayed. If not, its keys are stale. With `is_doubtful`, only a write
    /// without keys is replayed.
    pub fn admits(&mut self, write: &Write, is_doubtful: bool, old: &mut Connection) -> Result<bool, String> {
        let (keys, name) = (keys_of(write, old)?, &write.command[0]);
        if is(name, "SWAPDB") {
            let swapped = Vec::from_iter(write.command[1..].iter().filter_map(|db| parse::<u32>(db)));
            for Key { name, .. } in
                Vec::from_iter(self.0.keys().filter(|key| swapped.contains(&key.db)).cloned())
            {
                self.0.extend(swapped.iter().map(|&db| (Key { db, name: name.clone() }, UNCOPIED)));
            }
        }
        if is(name, "FLUSHALL") || is(name, "FLUSHDB") {
            self.0.values_mut().filter(|until| write.offset < **until).for_each(|until| *until = UNCOPIED);
        }
        // SORT also reads keys that it does not name.
        let is_left_out =
            is_doubtful || is(name, "SORT") || keys.iter().any(|key| self.is_ahead(key, write.offset));
        if keys.is_empty() || !is_left_out {
            return Ok(true);
        }
        for key in keys {
            if !self.is_ahead(&key, write.offset) {
                self.0.insert(key, UNCOPIED);
            }
        }
        if self.0.len() > STALE_KEYS_MAX {
            return Err(format!("more than {STALE_KEYS_MAX} keys would have to be copied again"));
        }
        Ok(false)
    }

    /// Makes the key stale in which a replayed write stores distances. Their last bits depend on the math library.
    pub fn add_if_inexact(&mut self, Write { db, command, .. }: &Write) {
        let mut options = command.windows(2).skip(2).filter(|pair| is(&pair[0], "STOREDIST"));
        let name = if is(&command[0], "GEOSEARCHSTORE") {
            command.get(1).filter(|_| command.iter().any(|word| is(word, "STOREDIST")))
        } else if is(&command[0], "GEORADIUS") || is(&command[0], "GEORADIUSBYMEMBER") {
            options.next_back().map(|pair| &pair[1])
        } else {
            None
        };
        self.0.extend(name.map(|name| (Key { db: *db, name: name.clone() }, UNCOPIED)));
    }

    /// Copies the stale keys, after the stream was processed up to `offset`. `adjust` maps each expiry time.
    pub fn copy(
        &mut self,
        offset: u64,
        [old, target]: [&mut Connection; 2],
        adjust: &mut dyn FnMut(u64) -> u64,
        keep_alive: &mut dyn FnMut(),
    ) -> Result<(), String> {
        // Keys that are written together become current only if they are copied together.
        if self.0.len() <= COPIED_KEYS_MAX && self.0.values().any(|until| *until == UNCOPIED) {
            self.0.values_mut().for_each(|until| *until = UNCOPIED);
        }
        self.0.retain(|_, until| offset < *until);
        let uncopied = self.0.iter().filter(|(_, until)| **until == UNCOPIED).map(|(key, _)| key.clone());
        let uncopied = Vec::from_iter(uncopied);
        // A transaction in a Redis Cluster can have only one slot.
        let is_cluster =
            !uncopied.is_empty() && old.info("cluster", "cluster_enabled")?.as_deref() == Some("1");
        for keys in uncopied.chunks(if is_cluster { 1 } else { COPIED_KEYS_MAX }) {
            let (until, mut values) = keyspace::fetch_at_offset(old, keys)?;
            for value in values.iter_mut().filter_map(|(_, value)| value.as_mut()) {
                value.deadline_ms = value.deadline_ms.map(&mut *adjust);
            }
            if let Some((index, why)) = store(target, &values)?.first() {
                return Err(format!("Pinion refused {}: {why}", keys[*index]));
            }
            self.0.extend(keys.iter().map(|key| (key.clone(), until)));
            keep_alive();
        }
        Ok(())
    }
}
