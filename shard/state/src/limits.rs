//! Limits of the state machine, and the public limits of groups that are tied to them.

/// Bytes of a key, as a client names it.
pub const KEY_BYTES_MAX: usize = 32 << 10;
/// Bytes of a value.
pub const VALUE_BYTES_MAX: usize = 16 << 20;
/// Bytes of a number of INCRBYFLOAT, read or written: the largest has 4933 digits.
pub const FLOAT_BYTES_MAX: usize = 5 * 1024;
/// Bytes of a batch, header included. One command always fits.
pub const BATCH_BYTES_MAX: usize = 64 << 20;
/// Commands of a batch: each takes one of the 65536 timestamps of a millisecond, and a batch never takes them all.
pub const BATCH_COMMANDS_MAX: usize = 16 << 10;

const _: () = assert!(VALUE_BYTES_MAX + KEY_BYTES_MAX + 4096 <= BATCH_BYTES_MAX);
const _: () = assert!(BATCH_BYTES_MAX <= u32::MAX as usize);
const _: () = assert!(BATCH_COMMANDS_MAX < 1 << 16);

/// The default and lowest election timeout. A follower that has confirmed a lease gives no vote for this long.
pub const ELECTION_TICKS: usize = 10;
/// The highest `election-timeout`.
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 10_000;
/// A leader sends a heartbeat every so many ticks.
pub const HEARTBEAT_TICKS: usize = 2;
/// A group of which nobody wanted anything for so many ticks sleeps.
pub const REST_TICKS: usize = 5;
/// A leader that has asked its followers to rest puts its next heartbeat off by so many ticks.
pub const ASK_TICKS: usize = 4;

// Who does not agree hears its leader again in good time.
const _: () = assert!(ASK_TICKS + 2 * HEARTBEAT_TICKS < ELECTION_TICKS);
/// A replica that has not applied so many bytes of committed entries takes no more.
pub const UNAPPLIED_BYTES_MAX: usize = 64 << 20;
/// Committed entries handed out at a time, in bytes.
pub const READY_COMMITTED_BYTES_MAX: u64 = 8 << 20;

/// The oracle may issue so far ahead of the time at which its ceiling was proposed, in milliseconds.
pub const CEILING_WINDOW_MS: u64 = 3_000;
/// It renews its ceiling so often, in milliseconds.
pub const CEILING_RENEWAL_MS: u64 = 1_000;
/// It compares its time with the wall clock at most so often, in milliseconds.
pub const CLOCK_ANCHOR_MS: u64 = 10;
/// A wall clock that is further ahead than this many milliseconds is followed by slewing only.
pub const CLOCK_STEP_MS_MAX: i64 = 1_000;
/// People are told of a node whose wall clock was as far from those of the others for so many milliseconds.
pub const CLOCK_WRONG_MS: u64 = 3_000;

const _: () = assert!(2 * CEILING_RENEWAL_MS < CEILING_WINDOW_MS);
/// Cores of a node.
pub const CORES_MAX: u16 = 256;
/// Replicas of a group on other nodes.
pub const PEERS_MAX: usize = 6;
/// Voters of a group, replicas of a data group, and nodes that bootstrap a cluster together.
pub const MEMBERS_MAX: usize = PEERS_MAX + 1;
/// Nodes of a cluster.
pub const NODES_MAX: usize = 1_024;
/// Voters of each system group in a [large](crate::members::Members::is_large) cluster.
pub const SYSTEM_VOTERS: usize = 5;
/// Voters of each data group, unless the first start says otherwise; also the fewest that it may say.
pub const REPLICATION_FACTOR: u8 = 3;
/// A group that an order has woken stays awake for so many ticks: the order comes again.
pub const ATTENDED_TICKS: usize = 200;
/// No operator leaves a group with fewer voters.
pub const VOTERS_MIN: usize = 2;
/// [Sets of voters](crate::placement::VoterSet) that a cluster is bootstrapped with: seven nodes
/// make 35 of three.
pub const VOTER_SETS_MAX: usize = 64;
/// A member without a replica that hears nothing of the leader asks for it every so many ticks.
pub const SEEK_TICKS: usize = 5;
/// Data groups of a node: a slot is never cut.
pub const DATA_GROUPS_MAX: u32 = 16_384;

const _: () = assert!(DATA_GROUPS_MAX <= crate::SLOT_COUNT as u32);
/// Commands of a group that may be in flight between admission and publication.
pub const APPLY_STEPS_MAX: usize = 1024;
/// The default number of commands of a group that run at the same time.
pub const APPLY_PARALLELISM: u32 = 64;
/// A fold over this many bytes of elements or sketches is worth another core: it takes about 50 microseconds.
pub(crate) const OFFLOAD_BYTES_MIN: usize = 64 << 10;
/// A fold may yield after items of this many bytes.
pub(crate) const OFFLOAD_STEP_BYTES: usize = 8 << 10;
/// The commands of a group collect inputs for other cores while they hold fewer bytes of them.
pub(crate) const OFFLOAD_HELD_BYTES_MAX: usize = 16 << 20;
/// The commands in flight of a group may hold this many bytes of rows and replies. They may also
/// span this many bytes of log entries. The oldest command is exempt from this limit.
pub const APPLY_FETCHED_BYTES_MAX: usize = 16 << 20;
/// The oldest command of a group needs the core's turn for large writes to hold more bytes than this.
pub const APPLY_LARGE_BYTES: usize = 8 << 20;
/// The assumed size of a row before any was read.
pub const APPLY_ROW_BYTES: usize = VALUE_BYTES_MAX;
/// The most rows that one command reads from the disk at the same time.
pub const APPLY_ROWS_IN_FLIGHT: usize = READ_ROWS_IN_FLIGHT;
/// A command with more keys than this is a barrier in the apply pipeline.
pub(crate) const APPLY_TRACKED_KEYS_MAX: usize = 256;
/// A group flushes early when this many tombstones can be dropped only after its next flush.
pub(crate) const WITHHELD_TOMBSTONES_MAX: u64 = 1 << 16;
/// The strings of a BITOP, each counted as long as the longest: it is executed at a stretch, on every replica and in every replay.
pub const BITOP_BYTES_MAX: usize = 8 * VALUE_BYTES_MAX;
/// Failed reads of rows that one command tries again before its replica halts.
pub const APPLY_READS_AGAIN_MAX: u32 = 8;
/// Commands whose memory is asked for before the first of them is touched.
pub const PREFETCH_COMMANDS: usize = 16;

/// A tick of the election clock, in milliseconds.
pub const TICK_MS: u64 = 75;
/// How long a confirmed round entitles a leader to answer alone, in milliseconds.
pub const LEASE_MS: u64 = 550;

/// A clock runs faster or slower than it should by so many percent at most; beyond that a lease may outlast an election.
pub const CLOCK_DRIFT_PERCENT_MAX: u64 = 10;

// The slowest leader gives up before the fastest follower campaigns; the first of its ticks may come at once.
const _: () = assert!(
    LEASE_MS * (100 + CLOCK_DRIFT_PERCENT_MAX)
        < (ELECTION_TICKS as u64 - 1) * TICK_MS * (100 - CLOCK_DRIFT_PERCENT_MAX)
);

/// Leadership is handed over to who lacks so many entries at most: writes wait until it has them.
pub const HAND_OVER_ENTRIES_MAX: u64 = 64;
/// A leader hands its leadership over to the voter that shall have it no earlier than so long after it was won, in milliseconds.
pub const HAND_OVER_AFTER_MS: u64 = 3_000;
/// A core hands a few leaderships over at a time, with so many milliseconds in between.
pub const HAND_OVER_PAUSE_MS: u64 = 300;
/// They are one, and one more for so many groups of the core.
pub const HAND_OVER_GROUPS: usize = 64;

// What was handed over and not taken is noticed before the next try.
const _: () = assert!(HAND_OVER_AFTER_MS > 2 * ELECTION_TICKS as u64 * TICK_MS);

/// So many voters of a group campaign in a fixed order when they miss their leader.
pub const RANKS: usize = 3;
/// Ticks between two of them. Nodes do not tick together: with one they would meet.
pub const RANK_TICKS: usize = 2;
/// A core begins so many elections in a tick at most, and hands so many leaderships over: with thousands at once, none would end in time.
pub const ELECTIONS_PER_TICK_MAX: usize = 128;
/// Where more are due, a campaign counts as so many ticks younger for each voter that shall rather lead.
pub const RANK_TIMEOUT_TICKS: usize = 100;
/// A core is unfit to lead when a write to its log takes this many milliseconds. One stall counts for at most as long.
pub const SLOW_MS: u64 = 300;
/// It stays so for so many milliseconds after the last sign of it.
pub const UNFIT_MS: u64 = 10_000;
/// The load of a core is measured over so many milliseconds.
pub const LOAD_WINDOW_MS: u64 = 5_000;
/// A leadership moves when the load was uneven in so many of them in a row: by then all cores have told what the last move did.
pub const UNEVEN_WINDOWS: u32 = 4;
/// No leadership moves for fewer requests in a second.
pub const LOAD_MOVED_MIN: u32 = 200;

const _: () = assert!(RANKS * RANK_TICKS < ELECTION_TICKS);
// A core that stands still hands nothing over: the next in rank campaigns within a second, also in a group that sleeps.
const _: () = assert!((ELECTION_TICKS + RANK_TICKS + 1) as u64 * TICK_MS < 1_000);

/// Batches of a turn are proposed as one entry up to this many bytes.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;
/// How long a write waits for a timestamp, and a read for its group to be ready, in milliseconds.
pub const WAIT_MS_MAX: u64 = 2_000;

/// The sessions that a group remembers. Each run of each core that writes to it is one.
pub(crate) const SESSIONS_MAX: usize = 4_096;
/// Bytes of replies that the groups of a core keep for retries. Each group has an equal share.
pub const REPLY_CACHE_BYTES_MAX: usize = 16 << 20;
/// No core refuses or drops a reply up to this length: an error would be no shorter.
pub const SHORT_REPLY_BYTES: usize = 256;
/// The least share of a group.
pub(crate) const REPLY_CACHE_BYTES_MIN: usize = 4 << 10;

const _: () = assert!(SESSIONS_MAX > 2 * MEMBERS_MAX * CORES_MAX as usize);

/// Commands that a group executes at a time before others get their turn.
pub const APPLY_COMMANDS_MAX: usize = 4_096;
/// Bytes of rows that it writes at a time; the last command may exceed it.
pub const APPLY_WRITTEN_BYTES_MAX: usize = 4 << 20;
/// A buffer for rows that has grown beyond this is freed.
pub const APPLY_CELL_BYTES_KEPT: usize = 256 << 10;

/// Bytes of the values that one read of several keys answers: as many as one batch can write.
pub const READ_BYTES_MAX: usize = BATCH_BYTES_MAX;
/// A server streams a longer reply, if its command allows that.
pub const WHOLE_REPLY_BYTES_MAX: usize = 4 << 20;
/// The same for a read in a commit epoch. Its reply cannot be refused, so many long ones would pause the writes.
pub(crate) const LOGGED_READ_BYTES_MAX: usize = 16 << 10;
/// A chunk of such a reply ends with the element that reaches this size.
pub const REPLY_CHUNK_BYTES: usize = 256 << 10;
/// Rows that such a read asks the disk for at the same time.
pub const READ_ROWS_IN_FLIGHT: usize = 16;
/// Bytes of a string that LCS compares.
pub const LCS_BYTES_MAX: usize = 256 << 10;
/// Numbers in the table of an LCS: those of the oracle have 4 bytes, and 512 MiB together.
pub const LCS_NUMBERS_MAX: usize = 512 << 18;
/// Numbers of an LCS that is answered at once, as other reads are; a longer one is a task.
pub const LCS_AT_ONCE_NUMBERS: usize = 1 << 19;
/// Bytes of keys after which a page of SCAN ends; for a pass of the garbage collector the values count, too.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// Rows of deleted and expired keys that such a page may pass over, when it was asked for fewer keys.
pub const PAGE_DEAD_ROWS: u32 = 1_024;
/// Bytes of a pattern: what it costs to match one grows with its length times that of the name.
pub const PATTERN_BYTES_MAX: usize = 1 << 10;

/// Bytes of a name that is part of a row key: that of a consumer or its group, or a short field or
/// member. Longer fields and members have another stored form.
pub const FIELD_BYTES_MAX: usize = KEY_BYTES_MAX;
/// Bytes of the fields and values of one stream entry, which is one row.
pub const STREAM_ENTRY_BYTES_MAX: usize = VALUE_BYTES_MAX + (1 << 20);
/// The canonical text of a JSON document, from exec level 3 on.
pub const DOCUMENT_BYTES_MAX: usize = 64 << 20;
/// The latest deadline of a hash field, in milliseconds since 1970. Redis has the same limit.
pub const FIELD_DEADLINE_MS_MAX: u64 = (1 << 46) - 1;
/// One logged pass of the garbage collector deletes at most this many expired fields of a hash.
pub const EXPIRED_FIELDS_PER_PASS: u64 = 1_024;
/// A transaction on the stack moves to a task after this many rows.
pub(crate) const TX_STACK_ROWS_MAX: usize = 256;
/// A scan on the stack moves to a task after its transaction has processed this many bytes.
pub(crate) const TX_STACK_SCAN_BYTES_MAX: usize = 256 << 10;
/// A transaction in a task offers to yield after this many rows.
pub(crate) const TX_PACE_ROWS: usize = 16;
/// Processing this many bytes counts as one row.
pub(crate) const TX_PACE_ROW_BYTES: usize = 4096;
/// The read tasks of a group may hold this many bytes together. Beyond that, they run one at a time.
pub(crate) const READ_TASK_BYTES_MAX: usize = 8 << 20;
/// WATCH of an absent key holds the group's safe point back for this many milliseconds.
pub const WATCH_HOLD_MS: u64 = 30_000;

/// The limits that decide what a logged command does. Every replica must reach the same verdict,
/// also in a replay, so changing one of them needs a new exec level.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExecLimits {
    /// Bytes that one command or MULTI block writes: row keys, cells and `row_overhead_bytes` each.
    pub written_bytes_max: usize,
    pub row_overhead_bytes: usize,
    /// The work of one MULTI block: the bytes that it reads and writes, and `row_work_bytes` for
    /// each row. It bounds how long the block delays the later writes of its group.
    pub work_bytes_max: usize,
    pub row_work_bytes: usize,
    /// The work of any one program: the bytes of the element rows that it reads, and `row_work_bytes`
    /// for each row. It ends a command that names one large element or collection very many times.
    pub command_work_bytes_max: usize,
    /// Bytes of the values in one reply.
    pub reply_value_bytes_max: usize,
    /// Bytes of one encoded reply.
    pub reply_bytes_max: usize,
    /// A collection is stored in its metadata row while it takes at most this many bytes there.
    pub inline_bytes_max: u16,
    /// Bytes of a hash field, or of a member of a set or sorted set.
    pub member_bytes_max: usize,
    /// Whether EXEC notices a watched key that appeared, and that a swap or a flush took away again.
    pub sees_transient_keys: bool,
    /// The length to which a string may grow.
    pub string_bytes_max: usize,
    /// A change to a part of a longer string divides it into pieces.
    pub undivided_bytes_max: usize,
    /// The buffers of a list grow to hold this many elements, and the leaves of a sorted set this many members.
    pub buffer_elements: usize,
    pub leaf_members: usize,
    /// Whether a sparse leaf of a sorted set merges with a sibling.
    pub merges_leaves: bool,
    /// Whether an approximate trim of a stream assumes full blocks, instead of reading the first one.
    pub assumes_full_blocks: bool,
    /// Whether scores and consumer groups behave as in current Redis, and not as in Redis 7.0.
    pub follows_current_redis: bool,
    /// If only the header of a longer metadata row changes, the digest covers only this many of its bytes.
    pub digested_header_bytes: usize,
    /// The length of a JSON document. A longer one than the second limit is stored in pages.
    pub document_bytes_max: usize,
    pub unpaged_document_bytes_max: usize,
}

/// The newest behaviour version. This version executes every one from 1 on. The feature level in
/// force decides which one it writes.
pub(crate) const EXEC_LEVEL: u16 = 3;

impl ExecLimits {
    /// The limits of an exec level that a batch header has accepted.
    #[inline]
    pub fn at(level: u16) -> Self {
        const FIRST: ExecLimits = ExecLimits {
            // A request has at most 32 MiB and 2^20 keys, and escaping at most doubles a key. So
            // every MSET and DEL fits.
            written_bytes_max: 128 << 20,
            row_overhead_bytes: 32,
            work_bytes_max: 1 << 30,
            row_work_bytes: 256,
            command_work_bytes_max: 32 << 30,
            reply_value_bytes_max: 64 << 20,
            reply_bytes_max: 72 << 20,
            inline_bytes_max: 1024,
            member_bytes_max: FIELD_BYTES_MAX,
            sees_transient_keys: false,
            string_bytes_max: VALUE_BYTES_MAX,
            undivided_bytes_max: usize::MAX,
            buffer_elements: 0,
            leaf_members: 1,
            merges_leaves: false,
            assumes_full_blocks: false,
            follows_current_redis: false,
            digested_header_bytes: usize::MAX,
            document_bytes_max: 4 << 20,
            unpaged_document_bytes_max: usize::MAX,
        };
        const SECOND: ExecLimits = ExecLimits {
            member_bytes_max: VALUE_BYTES_MAX,
            sees_transient_keys: true,
            string_bytes_max: 512 << 20,
            undivided_bytes_max: 2048,
            buffer_elements: 12,
            leaf_members: 32,
            assumes_full_blocks: true,
            follows_current_redis: true,
            ..FIRST
        };
        const THIRD: ExecLimits = ExecLimits {
            merges_leaves: true,
            digested_header_bytes: 128,
            document_bytes_max: DOCUMENT_BYTES_MAX,
            unpaged_document_bytes_max: 8 << 10,
            ..SECOND
        };
        const LEVELS: [ExecLimits; EXEC_LEVEL as usize] = [FIRST, SECOND, THIRD];
        const _: () = assert!(LEVELS[LEVELS.len() - 1].reply_value_bytes_max == READ_BYTES_MAX);
        LEVELS[usize::from(level) - 1]
    }
}

/// At most one key in 2 to this power is a sample of the census.
pub(crate) const CENSUS_SAMPLE_SHIFT_MIN: u32 = 4;
/// The bounds on a group's limit of samples. Halving the sampling rate visits all of them at a stretch.
pub(crate) const CENSUS_SEGMENTS: std::ops::RangeInclusive<usize> = 256..=65_536;
/// INFO counts a database exactly if it has about this many keys on a core, or fewer.
pub const EXACT_COUNT_KEYS_MAX: u64 = 16_384;

/// Rows of a group that a search for expired keys looks at in one page.
pub const REAP_ROWS: u32 = 512;
/// Rest between two such pages, in milliseconds.
pub const REAP_PAUSE_MS: u64 = 10;
/// An expiry is waited for in steps of so many milliseconds at most: a client may name one beyond what a clock counts in nanoseconds.
pub const REAP_WAIT_MS_MAX: u64 = 86_400_000;

/// Entries of a message between replicas. Their bytes end most of them before.
pub const FRAME_ENTRIES_MAX: usize = 1 << 16;
/// Heartbeats of a frame.
pub const FRAME_BEATS_MAX: usize = 1 << 10;
/// Reads of its log for other replicas that a core has under way, each of [`ENTRY_BYTES_MAX`] and one entry at most.
pub const LOG_READS_MAX: usize = 2;
/// Bytes of a snapshot that one frame carries.
pub const PIECE_BYTES_MAX: usize = 1 << 20;
/// Pieces of a snapshot that a replica asks for before it has the first of them.
pub const PIECES_AHEAD: usize = 4;
/// A piece that did not come is asked for again after so many milliseconds.
pub const PIECE_AGAIN_MS: u64 = 500;
/// A snapshot of which nothing came for so many milliseconds is given up.
pub const PIECE_TIMEOUT_MS: u64 = 5_000;
/// Pieces that a core reads for other nodes at a time. Those that are asked for meanwhile are asked for again.
pub const PIECES_READ_MAX: usize = 16;
/// Snapshots that a core takes in at a time.
pub const SNAPSHOTS_TAKEN_MAX: usize = 4;
/// After a snapshot that could not be made or copied the next one is tried after so many milliseconds.
pub const SNAPSHOT_PAUSE_MS: u64 = 1_000;
/// A snapshot that nobody has asked for since so many milliseconds is removed.
pub const SNAPSHOT_KEPT_MS: u64 = 10_000;

/// A core that limits the rate of snapshots takes so many bytes in a second at least.
pub const SNAPSHOT_BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// Under such a limit pieces are so short that a core takes this many in a second: no sender thinks that it was forgotten.
pub const PIECES_PER_SECOND_MIN: u64 = 16;
/// What a damaged replica says, or overhears, holds for so many milliseconds.
pub const REPAIR_HEARD_MS: u64 = 2_000;
/// A leader with a damaged table hands over when it has led for so many milliseconds: it knows by then who else is damaged.
pub const REPAIR_LED_MS: u64 = 5 * TICK_MS;
/// A leader whose entries no quorum takes for so many ticks gives them up, although its heartbeats are answered.
pub const STUCK_TICKS: usize = 64;
/// A core tells of messages that contradict its logs once in so many milliseconds.
pub const CONTRADICTION_TOLD_MS: u64 = 60_000;
/// Lines for people that wait to be told.
pub const REMARKS_MAX: usize = 1_000;

const _: () =
    assert!(SNAPSHOT_BYTES_PER_SECOND_MIN / PIECES_PER_SECOND_MIN >= pinion_io::disk::BLOCK_BYTES as u64);
const _: () = assert!(SNAPSHOTS_TAKEN_MAX as u64 * 1_000 / PIECES_PER_SECOND_MIN < PIECE_AGAIN_MS);
const _: () = assert!(PIECE_BYTES_MAX.is_multiple_of(pinion_io::disk::BLOCK_BYTES));
const _: () = assert!(2 * pinion_lsm::SNAPSHOT_WAIT_MILLIS_MAX < PIECE_AGAIN_MS);
const _: () = assert!(2 * PIECE_AGAIN_MS < PIECE_TIMEOUT_MS && PIECE_TIMEOUT_MS < SNAPSHOT_KEPT_MS);

/// A core that was not answered by the oracle asks again after so many milliseconds.
pub const ASK_AGAIN_MS: u64 = 200;
/// A read judges expiry by an oracle's time that is at most so old when the read comes, in milliseconds.
pub const TIME_AGE_MS_MAX: u64 = 10;

/// A transaction locks at most this many single keys in a group. Beyond that, it locks the whole group.
pub const LOCKED_KEYS_MAX: usize = 4_096;
/// The bytes of the `Prepare` or `Commit` of a transaction for one group.
pub(crate) const RECORD_BYTES_MAX: usize = 48 << 20;
const _: () = assert!(RECORD_BYTES_MAX + (1 << 20) < BATCH_BYTES_MAX);
/// The writes and replies of a session that runs several jobs.
pub(crate) const SESSION_BYTES_MAX: usize = 4 << 20;
/// A session caches about this many bytes of fetched rows.
pub(crate) const FETCHED_BYTES_MAX: usize = 4 << 20;
/// A session fetches at most this many rows before it needs them.
pub(crate) const FETCH_AHEAD_ROWS: usize = 1_024;
/// A session that has more keys fetches the rows of this many commands of a block at a time.
pub(crate) const FETCH_AHEAD_STEPS: usize = 512;
/// A later session inherits the rows of a transaction only if they have at most this many bytes.
pub(crate) const INHERITED_BYTES_MAX: usize = 256 << 10;
/// It fetches this many bytes of each.
pub(crate) const FETCH_AHEAD_BYTES: usize = 4 << 10;
/// Locks that are not prepared end after this many milliseconds without a message.
pub const LOCK_LEASE_MS: u64 = 750;
/// A coordinator that keeps losing its locks may ask for a lease of up to this many milliseconds.
pub const LOCK_LEASE_MS_MAX: u64 = 6_000;
/// A coordinator renews its locks at this interval, in milliseconds.
pub(crate) const LOCK_RENEWAL_MS: u64 = LOCK_LEASE_MS / 5;
/// The pause before a step of a transaction is tried again, in milliseconds.
pub const TRANSACTION_PAUSE_MS: u64 = 20;
/// An overloaded leader extends the wait for a write in doubt for at most this many milliseconds.
pub const DOUBT_MS_MAX: u64 = 300_000;
/// A coordinator sends a `Resolve` this often, and then leaves it to recovery.
pub(crate) const RESOLVE_TRIES: usize = 10;
/// A coordinator collects obsolete decisions for this many milliseconds.
pub(crate) const FORGET_MS: u64 = 100;
/// The interval at which recovery looks at open transactions, in milliseconds.
pub(crate) const RECOVERY_LOOK_MS: u64 = 100;
/// A secondary asks the primary after this many milliseconds, and then at this interval.
pub(crate) const PREPARED_TIMEOUT_MS: u64 = 200;
/// The same for the part of a round. Its recovery logs a question in every group.
pub(crate) const ROUND_TIMEOUT_MS: u64 = 500;
/// A primary keeps a decision for a silent coordinator for this many milliseconds.
pub(crate) const DECISION_KEPT_MS: u64 = 60_000;

/// Jobs that run at the same time.
pub const JOBS_MAX: usize = 256;
/// Ended jobs that the catalog keeps, for operators.
pub const ENDED_JOBS_KEPT: usize = 64;
/// Characters of the reason of a job.
pub const REASON_CHARS_MAX: usize = 200;
/// A hand-over is abandoned if its source has been fenced for this many milliseconds.
pub const FENCED_MS_MAX: u64 = 5_000;
/// It is also abandoned if its groups have been in place for this long without a fence.
pub const UNFENCED_MS_MAX: u64 = 60_000;
/// A group without slots is retired after this many milliseconds. Until then it answers retries.
pub const LINGER_MS: u64 = 30_000;

/// A replica waits this many milliseconds for its leader's vouch, and to apply what that names. Its reads
/// then go to the leader.
pub const REPLICA_WAIT_MS: u64 = 250;
/// The most read replicas of a cluster. A leader sends every entry to each of them.
pub const READERS_MAX: usize = MEMBERS_MAX;

/// The snapshots that a group keeps pinned at the same time.
pub const PINS_MAX: usize = 8;
/// The longest time for which one request pins a snapshot, in milliseconds.
pub const PIN_LEASE_MS_MAX: u64 = 600_000;
/// The rows that one page of a snapshot looks at.
pub(crate) const SNAPSHOT_PAGE_ROWS: usize = 16 << 10;
