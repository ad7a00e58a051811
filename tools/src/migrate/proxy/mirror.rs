//! The queue of work for the secondary, and the thread that applies it in order.
//!
//! A key is *stale* if the secondary may hold another value than the primary. The repair thread
//! copies stale keys. A *full copy* treats every key as stale.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use pinion_protocol::resp::reply::Value;

use super::request::{Effect, Replay, command_bytes, digest};
use super::{Mode, Proxy, lock};
use crate::migrate::connection::{Connection, error_code};
use crate::migrate::value::{Stored, hash};
use crate::migrate::write::{BATCH_BYTES, BATCH_COMMANDS, replay, store};
use crate::migrate::{Key, LISTED_MAX, keyspace, progress};

/// With more stale keys, a full copy starts instead.
const STALE_KEYS_MAX: usize = 100_000;
const SAMPLES_MAX: usize = 20;
/// The pause after a server has failed. An idle mirror also checks the secondary this often.
pub const PAUSE: Duration = Duration::from_millis(500);

pub enum Entry {
    /// The commands of one request or transaction.
    Commands(Vec<Replay>),
    Stale(Vec<Key>),
    /// The values that keys had on the primary at this point of the queue.
    Values(Vec<(Key, Option<Stored<'static>>)>),
    /// The same for the function libraries.
    Libraries(Vec<Vec<u8>>),
    /// The end of a full copy.
    Copied,
    /// Checks that the secondary has not restarted since it applied the earlier entries.
    Ping,
}

impl Entry {
    fn bytes(&self) -> usize {
        let keys = |keys: &[Key]| keys.iter().map(key_bytes).sum::<usize>();
        let replay =
            |replay: &Replay| size_of::<Replay>() + command_bytes(&replay.command) + keys(&replay.keys);
        size_of::<Self>()
            + match self {
                Self::Commands(replays) => replays.iter().map(replay).sum(),
                Self::Stale(stale) => keys(stale),
                // The repair thread limits these itself.
                Self::Values(_) | Self::Libraries(_) | Self::Copied | Self::Ping => 0,
            }
    }
}

fn key_bytes(key: &Key) -> usize {
    2 * size_of::<Key>() + key.name.len()
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The mirror is not connected to the secondary. Nothing is queued.
    Unavailable,
    /// A full copy is needed or running.
    Copying,
    Copied,
    /// The primary has restarted and may have lost data, which a full copy would delete from the
    /// secondary too. Nothing is queued until the operator decides.
    Halted,
}

impl Phase {
    pub const fn is_active(self) -> bool {
        matches!(self, Self::Copying | Self::Copied)
    }
}

#[derive(Default)]
struct Counts {
    writes: u64,
    reads: u64,
    skipped_reads: u64,
    differences: u64,
    copied_keys: u64,
    restarts: u64,
}

pub struct State {
    pub mode: Mode,
    /// The run id that the primary had when mirroring began.
    pub primary_id: String,
    pub phase: Phase,
    /// Rises whenever the queue is dropped. Work of an earlier epoch is discarded.
    pub epoch: u64,
    queue: VecDeque<Entry>,
    /// The bytes of the queue, and of the entries that are being applied.
    bytes: usize,
    bytes_max: usize,
    /// The `Values` entries among them.
    pub copies: usize,
    stale: BTreeSet<Key>,
    stale_bytes: usize,
    /// The stale keys that the repair thread has not taken yet.
    pub to_copy: BTreeSet<Key>,
    /// The hashes of keys that were written during the full copy, and copied since.
    repaired: BTreeSet<u64>,
    /// The keys that cannot be copied, with the reasons.
    refused: BTreeMap<Key, String>,
    /// Why the queue was last dropped.
    cause: String,
    counts: Counts,
    samples: VecDeque<String>,
}

pub struct Mirror {
    state: Mutex<State>,
    /// Signals new entries.
    has_work: Condvar,
    /// Signals applied entries.
    has_progressed: Condvar,
}

impl Mirror {
    pub fn new(mode: Mode, primary_id: String, bytes_max: usize) -> Self {
        let state = State {
            mode,
            primary_id,
            phase: Phase::Unavailable,
            epoch: 0,
            queue: VecDeque::new(),
            bytes: 0,
            bytes_max,
            copies: 0,
            stale: BTreeSet::new(),
            stale_bytes: 0,
            to_copy: BTreeSet::new(),
            repaired: BTreeSet::new(),
            refused: BTreeMap::new(),
            cause: String::new(),
            counts: Counts::default(),
            samples: VecDeque::new(),
        };
        Self { state: Mutex::new(state), has_work: Condvar::new(), has_progressed: Condvar::new() }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Waits until `is_done` holds or the deadline passes.
    pub fn wait_until(&self, deadline: Instant, is_done: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let waited = self.has_progressed.wait_timeout_while(self.state(), timeout, |state| !is_done(state));
        waited.expect("no thread panics while it holds a lock").0
    }

    /// Changes the state, and wakes the threads that wait for it.
    pub fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state());
        self.has_work.notify_all();
        self.has_progressed.notify_all();
        result
    }

    /// Queues the effects of one request or transaction. It never waits for the secondary.
    pub fn submit(&self, effects: impl IntoIterator<Item = Effect>) {
        let (mut replays, mut stale) = (Vec::new(), Vec::new());
        for effect in effects {
            match effect {
                Effect::None => {}
                Effect::Replay(replay) => replays.push(replay),
                Effect::Copy(keys) => stale.extend(keys),
                Effect::Unsupported(name, keys) => {
                    self.state().note_difference(&name, &[], "Pinion lacks this command");
                    stale.extend(keys);
                }
                Effect::CopyAll => {
                    return self.update(|state| state.restart("a write had an unknown outcome"));
                }
            }
        }
        if replays.is_empty() && stale.is_empty() {
            return;
        }
        let mut state = self.state();
        if state.phase != Phase::Copied || state.bytes > state.bytes_max / 2 {
            state.counts.skipped_reads += replays.extract_if(.., |replay| replay.is_read).count() as u64;
        }
        // The keys are marked first, so that the other commands of a transaction see them as stale.
        if !stale.is_empty() {
            state.push(Entry::Stale(stale));
        }
        if !replays.is_empty() {
            state.push(Entry::Commands(replays));
        }
        self.has_work.notify_one();
    }
}

impl State {
    pub fn push(&mut self, entry: Entry) {
        if !self.phase.is_active() {
            return;
        }
        self.bytes += entry.bytes();
        self.copies += usize::from(matches!(entry, Entry::Values(_)));
        self.queue.push_back(entry);
        if self.bytes > self.bytes_max {
            self.restart("the queue overflowed");
        }
    }

    /// Drops all queued work.
    pub fn reset(&mut self, phase: Phase) {
        (self.phase, self.epoch) = (phase, self.epoch + 1);
        (self.queue, self.bytes, self.copies, self.stale_bytes) = (VecDeque::new(), 0, 0, 0);
        (self.stale, self.to_copy, self.repaired, self.refused) = Default::default();
    }

    /// Drops all queued work, and starts a full copy.
    pub fn restart(&mut self, cause: &str) {
        if self.phase.is_active() {
            self.fail(Phase::Copying, cause);
        }
    }

    pub fn halt(&mut self) {
        self.reset(Phase::Halted);
        progress(format!("secondary: {}", self.summary()));
    }

    fn fail(&mut self, phase: Phase, cause: &str) {
        if self.phase == Phase::Copied || self.cause != cause {
            progress(format!("the secondary is out of sync: {cause}"));
        }
        self.counts.restarts += u64::from(self.phase == Phase::Copied);
        cause.clone_into(&mut self.cause);
        self.reset(phase);
    }

    /// Whether the secondary has all keys, apart from the work that is queued.
    pub fn is_in_sync(&self) -> bool {
        self.phase == Phase::Copied && self.refused.is_empty()
    }

    /// Whether the secondary equals the primary.
    pub fn is_drained(&self) -> bool {
        self.is_in_sync() && self.bytes == 0 && self.stale.is_empty()
    }

    pub fn refuse(&mut self, key: &Key, why: String) {
        self.settle(key);
        if self.refused.len() < LISTED_MAX {
            self.refused.insert(key.clone(), why);
        }
    }

    fn settle(&mut self, key: &Key) {
        if self.stale.remove(key) {
            self.stale_bytes -= key_bytes(key);
            if self.phase == Phase::Copying && self.repaired.len() < STALE_KEYS_MAX {
                self.repaired.insert(hash(key));
            }
        }
        self.to_copy.remove(key);
        // A full list may have lost keys, so only the next full copy clears it.
        if self.refused.len() < LISTED_MAX {
            self.refused.remove(key);
        }
    }

    fn mark_stale(&mut self, keys: &[Key]) {
        for key in keys {
            if self.stale.insert(key.clone()) {
                self.stale_bytes += key_bytes(key);
                self.to_copy.insert(key.clone());
            }
        }
        if self.stale.len() > STALE_KEYS_MAX || self.stale_bytes > self.bytes_max {
            self.restart("too many keys differ");
        }
    }

    fn note_difference(&mut self, command: &str, keys: &[Key], how: &str) {
        self.counts.differences += 1;
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        let key = keys.first().map(|key| format!(" on {key}")).unwrap_or_default();
        self.samples.push_back(format!("{}{key}: {how}", command.to_uppercase()));
    }

    /// Compares the secondary's reply with the primary's.
    fn judge(&mut self, replay: &Replay, reply: &Value) {
        *(if replay.is_read { &mut self.counts.reads } else { &mut self.counts.writes }) += 1;
        let used_stale_key = replay.keys.iter().any(|key| {
            self.stale.contains(key)
                || self.refused.contains_key(key)
                || (self.phase != Phase::Copied && !self.repaired.contains(&hash(key)))
        }) || (replay.keys.is_empty() && self.phase != Phase::Copied);
        let differs = digest(reply, replay.order) != replay.expected;
        if differs && !used_stale_key {
            let how = match error_code(reply) {
                // A script can put a value into an error, but hardly as one word in capitals.
                code if !code.is_empty() && code.bytes().all(|byte| byte.is_ascii_uppercase()) => {
                    format!("the secondary answered {code}")
                }
                _ => "the replies differ".to_owned(),
            };
            self.note_difference(replay.name, &replay.keys, &how);
        }
        let is_settled = self.phase == Phase::Copied && self.stale.is_empty() && self.refused.is_empty();
        let is_script = matches!(replay.name, "eval" | "evalsha" | "fcall");
        if replay.keys.is_empty() && !is_script && (differs || (replay.name == "swapdb" && !is_settled)) {
            self.restart(&format!("{} was not mirrored", replay.name.to_uppercase()));
        } else if differs || (used_stale_key && !replay.is_read) {
            // A write can spread a stale value to its other keys, or hide its key from the scans.
            self.mark_stale(&replay.keys);
        }
    }

    /// Says whether the secondary can become the primary, and why not.
    pub fn summary(&self) -> String {
        match (self.phase, self.refused.first_key_value()) {
            _ if !self.mode.mirrors() => "receives nothing".to_owned(),
            (Phase::Unavailable, _) if self.cause.is_empty() => "connecting".to_owned(),
            (Phase::Unavailable, _) => format!("unavailable: {}", self.cause),
            (Phase::Halted, _) => format!(
                "halted, because the primary has restarted. If the primary has kept its data, run \
                 `pinionctl proxy mode {} --overwrite`. Otherwise run `pinionctl proxy mode {} --force`",
                self.mode,
                if self.mode.is_new_primary() { Mode::OldOnly } else { Mode::NewOnly }
            ),
            (Phase::Copying, _) if self.cause.is_empty() => "copying all keys".to_owned(),
            (Phase::Copying, _) => format!("copying all keys, after: {}", self.cause),
            (Phase::Copied, Some((key, why))) => {
                format!("lacks {} keys, such as {key}: {why}", self.refused.len())
            }
            (Phase::Copied, None) => "in sync".to_owned(),
        }
    }

    pub fn report(&self) -> String {
        let Counts { writes, reads, skipped_reads, differences, copied_keys, restarts } = self.counts;
        let mut report = format!(
            "queued: {} bytes, {} stale keys\nmirrored writes: {writes}\nshadow reads: {reads} compared, \
             {skipped_reads} skipped\ncopied keys: {copied_keys}\nlosses of sync: {restarts}\n\
             differences: {differences}\n",
            self.bytes,
            self.stale.len()
        );
        for sample in &self.samples {
            let _ = writeln!(report, "  {sample}");
        }
        for (key, why) in &self.refused {
            let _ = writeln!(report, "cannot copy {key}: {why}");
        }
        report
    }

    /// Takes the next entry, and the commands that can share its transaction.
    fn take_batch(&mut self) -> Vec<Entry> {
        // A command without keys runs alone, because it may be refused inside MULTI.
        let shared = |entry: &Entry| match entry {
            Entry::Commands(replays) if replays.iter().all(|replay| !replay.keys.is_empty()) => {
                Some(replays.len())
            }
            Entry::Stale(_) => Some(1),
            _ => None,
        };
        let (mut len, mut commands, mut bytes) = (0, 0, 0);
        while commands < BATCH_COMMANDS
            && bytes < BATCH_BYTES
            && let Some(count) = self.queue.get(len).and_then(shared)
        {
            (commands, bytes, len) = (commands + count, bytes + self.queue[len].bytes(), len + 1);
        }
        self.queue.drain(..len.max(1).min(self.queue.len())).collect()
    }

    /// Records the outcome of an applied batch.
    fn finish(&mut self, batch: &[Entry], Outcome { replies, refused }: Outcome) {
        let (epoch, mut replies) = (self.epoch, replies.iter());
        self.bytes -= batch.iter().map(Entry::bytes).sum::<usize>();
        for entry in batch {
            match entry {
                _ if self.epoch != epoch => return,
                Entry::Commands(replays) => {
                    replays.iter().zip(&mut replies).for_each(|(replay, reply)| self.judge(replay, reply));
                }
                Entry::Stale(keys) => self.mark_stale(keys),
                Entry::Values(values) => {
                    self.copies -= 1;
                    self.counts.copied_keys += values.len() as u64;
                    values.iter().for_each(|(key, _)| self.settle(key));
                    refused.iter().for_each(|(index, why)| self.refuse(&values[*index].0, why.clone()));
                }
                Entry::Libraries(_) | Entry::Ping => {}
                Entry::Copied => {
                    (self.phase, self.cause, self.repaired) = (Phase::Copied, String::new(), BTreeSet::new());
                    progress(format!("the full copy is complete. Secondary: {}", self.summary()));
                }
            }
        }
    }
}

#[derive(Default)]
struct Outcome {
    /// The replies to all commands of a batch.
    replies: Vec<Value>,
    /// The values that the secondary refused.
    refused: Vec<(usize, String)>,
}

fn apply(secondary: &mut Connection, batch: &[Entry]) -> Result<Outcome, String> {
    let (mut outcome, mut groups) = (Outcome::default(), Vec::new());
    for entry in batch {
        match entry {
            Entry::Commands(replays) => {
                groups.push(replays.iter().map(|replay| (replay.db, &replay.command)).collect());
            }
            Entry::Values(values) => outcome.refused = store(secondary, values)?,
            Entry::Libraries(sources) if *sources != keyspace::libraries(secondary)? => {
                secondary.demand(&[b"FUNCTION", b"FLUSH"])?;
                for source in sources {
                    secondary.demand(&[b"FUNCTION", b"LOAD", source])?;
                }
            }
            Entry::Ping => drop(secondary.demand(&[b"PING"])?),
            Entry::Libraries(_) | Entry::Stale(_) | Entry::Copied => {}
        }
    }
    if batch.is_empty() {
        secondary.demand(&[b"PING"])?;
    }
    outcome.replies = replay(secondary, &groups)?;
    Ok(outcome)
}

fn connect(proxy: &Proxy, mode: Mode) -> Result<Connection, String> {
    let mut secondary = keyspace::connect(proxy.secondary(mode))?;
    keyspace::require_distinct(&mut proxy.primary(mode).connect()?, &mut secondary)?;
    Ok(secondary)
}

/// Applies the queue to the secondary, forever.
pub fn run(proxy: &Proxy) {
    let mirror = &proxy.mirror;
    // The connection, and whether it leads to the old server.
    let mut link: Option<(Connection, bool)> = None;
    loop {
        let is_idle = |state: &mut State| {
            state.queue.is_empty() && (state.phase != Phase::Unavailable || !state.mode.mirrors())
        };
        let waited = mirror.has_work.wait_timeout_while(mirror.state(), PAUSE, is_idle);
        let mut state = waited.expect("no thread panics while it holds a lock").0;
        let (mode, epoch, batch) = (state.mode, state.epoch, state.take_batch());
        let is_needed = mode.mirrors() && state.phase != Phase::Halted;
        drop(state);
        link = link.filter(|(_, is_old)| is_needed && *is_old == mode.is_new_primary());
        if !is_needed {
            continue;
        }
        let connected = link.take().map_or_else(|| connect(proxy, mode), |link| Ok(link.0));
        let outcome = connected.and_then(|mut secondary| {
            let outcome = apply(&mut secondary, &batch)?;
            link = Some((secondary, mode.is_new_primary()));
            Ok(outcome)
        });
        mirror.update(|state| match outcome {
            _ if state.epoch != epoch => {}
            Ok(_) if state.phase == Phase::Unavailable => state.reset(Phase::Copying),
            Ok(outcome) => state.finish(&batch, outcome),
            Err(why) => state.fail(Phase::Unavailable, &why),
        });
        if link.is_none() {
            std::thread::sleep(PAUSE);
        }
    }
}
