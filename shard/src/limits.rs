//! Named limits that only this crate needs. The others are in `pinion_state::limits`.

use pinion_state::limits::EXACT_COUNT_KEYS_MAX;

/// In a large cluster, the interval of [`SEEK_TICKS`](pinion_state::limits::SEEK_TICKS) doubles
/// until it is this many times as long.
pub(crate) const SEEK_BACKOFF_MAX: usize = 8;
/// One pass of the garbage collector examines at most this many collections.
pub(crate) const COLLECT_GENERATIONS: usize = 128;
/// One pass deletes at most this many element rows.
pub(crate) const COLLECT_ROWS: usize = 2_048;
/// After a sweep, the garbage collector rests for this many times the duration of its idle passes.
pub(crate) const COLLECT_REST_FACTOR: u64 = 10;
/// Rows in one page of the survey.
pub(crate) const SURVEY_ROWS: usize = 2_048;
/// The rows that one INFO may read on a core. Each KiB counts like one more row.
pub(crate) const COUNT_ROWS_MAX: usize = 4 * EXACT_COUNT_KEYS_MAX as usize;
/// A group compacts fully when deletions have paused and one part in this many of its tables is garbage.
pub(crate) const GARBAGE_PART_IDLE: u64 = 16;
/// The same while deletions go on slowly.
pub(crate) const GARBAGE_PART_BUSY: u64 = 4;
/// The same while the disk is short of space.
pub(crate) const GARBAGE_PART_SHORT: u64 = 256;
/// The transactions that may hold or await locks in one group.
pub(crate) const LOCKS_MAX: usize = 256;
/// The prepared and decided transactions that one group keeps.
pub(crate) const OPEN_TRANSACTIONS_MAX: usize = 65_536;
/// After a lock request, a leader tracks the keys of its writes for this many milliseconds.
pub(crate) const GATE_SHUT_MS: u64 = 250;
/// Notes that wait for the catalog's leader. Further ones are dropped, and their senders repeat them.
pub(crate) const NOTES_MAX: usize = 4_096;
/// A replica waits this many milliseconds for the checkpoint of a hand-over. Then it goes on without.
pub(crate) const CHECKPOINT_WAIT_MS: u64 = 2_000;
/// A step of a hand-over waits this many milliseconds for the locks of transactions. It then lets
/// requests pass for as long, and tries again.
pub(crate) const STEP_LOCK_MS: u64 = 500;
/// The time between two attempts to fence a group doubles, up to this many milliseconds.
pub(crate) const FENCE_RETRY_MS_MAX: u64 = 8_000;
/// A replica that serves reads asks again when its vouch is this many milliseconds old.
pub(crate) const VOUCH_REFRESH_MS: u64 = 50;
/// A vouch lists at most this many locked keys. Beyond that, all keys count as locked.
pub(crate) const VOUCH_KEYS_MAX: usize = 1_024;
/// The rounds that may hold intents in one group, and the bytes of their batches. A flush stores those in the manifest.
pub(crate) const INTENTS_MAX: usize = 1_024;
pub(crate) const INTENT_BYTES_MAX: usize = 4 << 20;
