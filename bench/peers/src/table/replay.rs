//! How fast one core executes its log again after it was killed.
//!
//! A pair is two starts after a kill: one with a SET of each key in its log and none in tables, and one with nothing to replay. Each
//! lasts until a read is served. What the first takes longer is the replay, the reading of its log included.

use std::time::Duration;

use super::rows::Place;
use super::{Promise, Row, Side, keys, wanted};

const PORT: u16 = 17_606;
const DIR: &str = "pinion-replay";
const MEMORY: &str = "4GiB";
/// Commands of a second that are aimed at: the row has no peer.
const RATE_GOAL: f64 = 1e6;
/// For the kernel to free what a killed server held: no start is to wait for that.
const PAUSE: Duration = Duration::from_secs(1);

/// The rate of the replay, and the starts that it comes from.
pub fn rows(place: &Place<'_>, emit: &mut dyn FnMut(Row<'_>)) {
    let name = String::from("replay of commands, one core, SETs of 128 B; theirs = a million a second");
    if !wanted(place.options, &name) {
        return;
    }
    let commands = place.options.keys;
    let (mut full_seconds, mut empty_seconds) = (Vec::new(), Vec::new());
    let ours: Side<'_> = Box::new(|| {
        let (full, empty) = (restart_seconds(place, commands)?, restart_seconds(place, 0)?);
        if full <= empty {
            return Err(format!(
                "a start took {full:.3} s with a replay, {empty:.3} s without: give more --keys"
            ));
        }
        full_seconds.push(full);
        empty_seconds.push(empty);
        Ok(commands as f64 / (full - empty))
    });
    let theirs: Side<'_> = Box::new(|| Ok(RATE_GOAL));
    emit(Row { name, unit: "commands/s", promise: Promise::AtLeast(0.3, 1.0), ours, theirs });
    if full_seconds.len() == place.options.pairs {
        let told = |mut seconds: Vec<f64>| -> Side<'_> { Box::new(move || Ok(seconds.remove(0) * 1e3)) };
        let name = format!("replay of commands, the whole start with {commands}; theirs = with none");
        emit(Row {
            name,
            unit: "ms",
            promise: Promise::Shown,
            ours: told(full_seconds),
            theirs: told(empty_seconds),
        });
    }
}

/// Gives a new server so many commands, kills it, and times its next start. Fails unless all of them came back from the log.
fn restart_seconds(place: &Place<'_>, commands: u64) -> Result<f64, String> {
    place.fresh_dir(DIR)?;
    let server = place.pinion_in(DIR, PORT, MEMORY)?;
    keys::fill(PORT, commands, 16)?;
    if server.storage("memtables_waiting")? + server.storage("flushes")? > 0 {
        return Err("rows were flushed, and would not be replayed: give fewer --keys".to_owned());
    }
    drop(server);
    std::thread::sleep(PAUSE);
    let server = place.pinion_in(DIR, PORT, MEMORY)?;
    // A core answers nobody before all its groups are replayed.
    let reply = server.say("GET absent")?;
    let seconds = server.begun.elapsed().as_secs_f64();
    let count = server.say("DBSIZE")?;
    if reply != "$-1" || count != format!(":{commands}") {
        return Err(format!("after a replay of {commands} SETs, GET says {reply:?} and DBSIZE {count:?}"));
    }
    keys::verify(PORT, commands)?;
    Ok(seconds)
}
