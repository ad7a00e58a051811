//! What can be set about the groups of a core.

use pinion_state::limits::{ENTRY_BYTES_MAX, WAIT_MS_MAX};

/// Options of the groups of a core. The default suits a server.
#[derive(Clone, Debug)]
pub struct Options {
    /// The log.
    pub wal: pinion_wal::Options,
    /// The degree of parallelism of each group's apply pipeline: see [`Lanes`](pinion_state::Lanes).
    pub lanes: u32,
    /// Batches of a turn are proposed as one entry up to this many bytes.
    pub entry_bytes_max: usize,
    /// A message to another replica carries entries up to this many bytes, and one at least.
    pub append_bytes_max: usize,
    /// Bytes of batches and waiting reads of all groups of the core that may wait or be in flight; more are refused as
    /// overload.
    pub proposal_bytes_max: usize,
    /// Bytes that dirty rows may take while the log is replayed and the disk takes no rows, if that is more than their budget:
    /// what was in memory when the disk became full must fit again, also when other cores held it, or writes that waited for room.
    pub replay_bytes_max: usize,
    /// A core flushes when a replay of its log would take about this long.
    pub recovery_target_ms: u64,
    /// Bytes of entries that a start holds when it opens the log. It reads the others in passes of the same size.
    pub recovered_bytes_max: usize,
    /// Bytes of entries that the groups of the core keep in memory, together, for replicas that lack them. When there are more, the
    /// groups that keep most leave their oldest ones to the log.
    pub laggard_bytes_max: usize,
    /// Entries of a group that the log alone keeps for them, as long as it has room. Who lacks older ones gets a snapshot.
    pub laggard_entries_max: u64,
    /// Bytes of a snapshot that are sent at a time, in whole blocks of the disk.
    pub piece_bytes: usize,
    /// Bytes of snapshots that the core asks for in a second; 0: as many as it can take.
    pub snapshot_bytes_per_second: u64,
    /// How long a write waits for a timestamp, and a read for its group, in milliseconds.
    pub wait_ms_max: u64,
    /// How long a read or write waits for the locks of transactions, if that is longer.
    pub lock_wait_ms_max: u64,
    /// How often a group that was written to moves its safe point, in milliseconds. A read may wait so long to begin; one that
    /// has begun keeps its rows. Flushes write every later version: the longer this is, the more.
    pub safe_point_ms: u64,
    /// The length of a window of [load samples](crate::traffic), in milliseconds.
    pub load_window_ms: u64,
    /// Whether the history of the load is kept in a file. A server sets it.
    pub stores_load_history: bool,
    /// Whether leaders hand their leadership over to the voters that shall have it.
    pub spreads_leaderships: bool,
    /// Whether this node leads nothing that another one can lead.
    pub is_drained: bool,
    /// The failure domain of this node, or nothing.
    pub zone: String,
    /// The longest rest between two searches of one segment for expired keys, and the rest between
    /// two sweeps of the garbage collector, in milliseconds.
    pub reap_ms: u64,
    /// How often a group with deleted rows decides whether to compact, in milliseconds.
    pub reclaim_ms: u64,
    /// A group does not compact for fewer bytes of deleted rows.
    pub reclaim_bytes_min: u64,
    /// Bytes that the groups of the core may use together for samples of their keys. With few large
    /// values, the census may use as much again.
    pub census_bytes_max: usize,
    /// How long a group without slots stays before it is retired, in milliseconds.
    pub linger_ms: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            wal: pinion_wal::Options::default(),
            lanes: pinion_state::limits::APPLY_PARALLELISM,
            entry_bytes_max: ENTRY_BYTES_MAX,
            append_bytes_max: ENTRY_BYTES_MAX,
            proposal_bytes_max: 128 << 20,
            replay_bytes_max: 0,
            recovery_target_ms: 10_000,
            recovered_bytes_max: 64 << 20,
            laggard_bytes_max: 64 << 20,
            laggard_entries_max: 1 << 20,
            piece_bytes: 256 << 10,
            snapshot_bytes_per_second: 0,
            wait_ms_max: WAIT_MS_MAX,
            lock_wait_ms_max: 0,
            safe_point_ms: 1_000,
            load_window_ms: 2_000,
            stores_load_history: false,
            spreads_leaderships: true,
            is_drained: false,
            zone: String::new(),
            reap_ms: 30_000,
            reclaim_ms: 10_000,
            reclaim_bytes_min: 256 << 10,
            census_bytes_max: 4 << 20,
            linger_ms: pinion_state::limits::LINGER_MS,
        }
    }
}
