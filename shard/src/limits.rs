//! Named limits of groups and their state machine.

pub use pinion_state::limits::{
    APPLY_CELL_BYTES_KEPT, APPLY_COMMANDS_MAX, APPLY_FETCHED_BYTES_MAX, APPLY_PARALLELISM,
    APPLY_READS_AGAIN_MAX, APPLY_ROW_BYTES, APPLY_ROWS_IN_FLIGHT, APPLY_STEPS_MAX, APPLY_WRITTEN_BYTES_MAX,
    ASK_AGAIN_MS, ASK_TICKS, ATTENDED_TICKS, BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, BITOP_BYTES_MAX,
    CEILING_RENEWAL_MS, CEILING_WINDOW_MS, CLOCK_ANCHOR_MS, CLOCK_DRIFT_PERCENT_MAX, CLOCK_STEP_MS_MAX,
    CLOCK_WRONG_MS, CONTRADICTION_TOLD_MS, CORES_MAX, DATA_GROUPS_MAX, DOUBT_MS_MAX, ELECTION_TICKS,
    ELECTIONS_PER_TICK_MAX, ENDED_JOBS_KEPT, ENTRY_BYTES_MAX, EXACT_COUNT_KEYS_MAX, FENCED_MS_MAX,
    FIELD_BYTES_MAX, FIELD_DEADLINE_MS_MAX, FLOAT_BYTES_MAX, FRAME_BEATS_MAX, FRAME_ENTRIES_MAX,
    HAND_OVER_AFTER_MS, HAND_OVER_ENTRIES_MAX, HAND_OVER_GROUPS, HAND_OVER_PAUSE_MS, HEARTBEAT_TICKS,
    JOBS_MAX, KEY_BYTES_MAX, LCS_AT_ONCE_NUMBERS, LCS_BYTES_MAX, LCS_NUMBERS_MAX, LEASE_MS, LINGER_MS,
    LOAD_MOVED_MIN, LOAD_WINDOW_MS, LOCK_LEASE_MS, LOCK_LEASE_MS_MAX, LOCKED_KEYS_MAX, LOG_READS_MAX,
    MEMBERS_MAX, NODES_MAX, PAGE_BYTES_MAX, PAGE_DEAD_ROWS, PATTERN_BYTES_MAX, PEERS_MAX, PIECE_AGAIN_MS,
    PIECE_BYTES_MAX, PIECE_PATIENCE_MS, PIECES_AHEAD, PIECES_PER_SECOND_MIN, PIECES_READ_MAX,
    PIN_LEASE_MS_MAX, PINS_MAX, PREFETCH_COMMANDS, RANK_PATIENCE_TICKS, RANK_TICKS, RANKS, READ_BYTES_MAX,
    READ_ROWS_IN_FLIGHT, READERS_MAX, READY_COMMITTED_BYTES_MAX, REAP_PAUSE_MS, REAP_ROWS, REAP_WAIT_MS_MAX,
    REASON_CHARS_MAX, REMARKS_MAX, REPAIR_HEARD_MS, REPAIR_LED_MS, REPLICA_WAIT_MS, REPLICATION_FACTOR,
    REPLY_CACHE_BYTES_MAX, REST_TICKS, SEEK_TICKS, SLOW_MS, SNAPSHOT_BYTES_PER_SECOND_MIN, SNAPSHOT_KEPT_MS,
    SNAPSHOT_PAUSE_MS, SNAPSHOTS_TAKEN_MAX, STREAM_ENTRY_BYTES_MAX, STUCK_TICKS, SYSTEM_VOTERS, TICK_MS,
    TIME_AGE_MS_MAX, TRANSACTION_PAUSE_MS, UNAPPLIED_BYTES_MAX, UNEVEN_WINDOWS, UNFENCED_MS_MAX, UNFIT_MS,
    VALUE_BYTES_MAX, VOTER_SETS_MAX, VOTERS_MIN, WAIT_MS_MAX, WATCH_HOLD_MS,
};
pub(crate) use pinion_state::limits::{ELECTION_TIMEOUT_MS_MAX, EXPIRED_FIELDS_PER_PASS};
#[doc(hidden)]
pub use pinion_state::limits::{REPLY_CHUNK_BYTES, WHOLE_REPLY_BYTES_MAX};

/// In a large cluster, the interval of [`SEEK_TICKS`] doubles until it is this many times as long.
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
