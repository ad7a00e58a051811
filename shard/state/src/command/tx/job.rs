//! Runs the jobs of a [session](crate::transaction::Session) on one [`Tx`] over remote rows.

use pinion_lsm::Timestamp;
use pinion_wal::GroupId;

use super::footprint::for_each_key;
use super::{Context, Done, Interrupt, Remote, Removed, Reservation, Source, Stop, Tx};
use crate::limits::{FETCH_AHEAD_ROWS, TX_PACE_ROWS};
use crate::operation::{Operation, Program};
use crate::{Keyspace, ReplyError, RowKind};

/// Most replies fit into this many bytes.
const REPLY_BYTES_MIN: usize = 64;
/// The next command reuses a reply buffer of at most this size.
const KEPT_REPLY_BYTES_MAX: usize = 64 << 10;

/// Why a session cannot go on with a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abort {
    /// The job needs a key of this group that it did not declare. Run it again with that key.
    Conflict(GroupId),
    /// The job needs more memory than a shared session has. Run it again alone.
    NeedsRoom,
    /// The job flushes or swaps databases. Run it again alone, with all groups.
    Flushes,
    /// The job fails with this error, and has no effect.
    Refused(ReplyError),
    /// A participant has failed. No job of the session has an effect.
    Unavailable(GroupId, ReplyError),
    /// The session may have committed.
    Unknown,
}

/// The point to which a failed job returns.
#[derive(Clone, Copy, Default)]
pub(crate) struct JobStart {
    written_bytes: usize,
    events: usize,
    removed_bytes: usize,
}

impl Tx {
    /// Creates a transaction that fetches its rows from the leaders of their groups.
    pub fn over_remote(context: Context, remote: Remote, reservation: Option<Reservation>) -> Self {
        Self::new(context, Source::Remote(Box::new(remote)), reservation)
    }

    pub fn remote_mut(&mut self) -> &mut Remote {
        let Source::Remote(remote) = &mut self.source else { unreachable!("a session has remote rows") };
        remote
    }

    pub const fn is_session(&self) -> bool {
        matches!(self.source, Source::Remote(_))
    }

    pub const fn has_reservation(&self) -> bool {
        self.reservation.is_some()
    }

    /// The keys that reads have missed and found.
    pub const fn lookup_counts(&self) -> [u64; 2] {
        self.lookups
    }

    /// Begins a job, and resets the work that counts against the limits.
    pub fn begin_job(&mut self) -> JobStart {
        self.overlay.begin_job();
        (self.processed_bytes, self.element_bytes, self.rows) = (0, 0, 0);
        JobStart {
            written_bytes: self.written_bytes,
            events: self.events.len(),
            removed_bytes: self.removed.bytes,
        }
    }

    /// Resets the work that counts against the limits, but not the progress towards the next pause.
    #[inline]
    pub const fn forget_work(&mut self) {
        (self.processed_bytes, self.element_bytes, self.rows) = (0, 0, self.rows % TX_PACE_ROWS);
    }

    /// Undoes the effects of the current job.
    pub fn roll_back_job(&mut self, start: JobStart) {
        self.overlay.roll_back_job();
        self.events.truncate(start.events);
        self.has_swapped = false;
        self.written_bytes = start.written_bytes;
        self.removed = Removed { bytes: start.removed_bytes, expired_keys: 0 };
    }

    #[inline]
    fn begin_command(&mut self, keyspace: Keyspace) {
        self.select(keyspace);
        self.reply.clear();
        self.value_bytes = 0;
        if !(REPLY_BYTES_MIN..=KEPT_REPLY_BYTES_MAX).contains(&self.reply.capacity()) {
            self.reply = Vec::with_capacity(REPLY_BYTES_MIN);
        }
    }

    /// Like [`Tx::run_in_job`], if the command has [one row at hand](super::single_row).
    #[inline]
    pub fn run_at_once(&mut self, keyspace: Keyspace, program: &Program<'_>) -> Option<Done> {
        self.begin_command(keyspace);
        self.overlay.release_savepoint();
        self.run_single_row(program)
    }

    /// Makes room in the overlay for the rows of this many keys.
    pub fn expect_keys(&mut self, keys: usize) {
        self.overlay.reserve(keys);
    }

    /// Runs one command of the current job. Its reply replaces that of the last one.
    pub async fn run_in_job<'a>(
        &mut self,
        keyspace: Keyspace,
        program: Program<'a>,
        only_key: Option<&crate::Key<'a>>,
    ) -> Done {
        self.begin_command(keyspace);
        let savepoint = self.savepoint();
        let result = match self.pace().await {
            Ok(()) => program.run_with(only_key, self).await,
            stop => stop,
        };
        self.conclude(&savepoint, &program, result)
    }

    /// The reply of the last command of a job.
    pub const fn job_reply(&mut self) -> &mut Vec<u8> {
        &mut self.reply
    }

    /// Whether it is a session that had too many keys to fetch their rows with the locks.
    #[inline]
    pub fn has_unfetched_keys(&self) -> bool {
        matches!(&self.source, Source::Remote(remote) if remote.has_unfetched_keys)
    }

    /// Fetches the metadata rows that some steps will read, side by side.
    pub async fn fetch_steps(
        &mut self,
        steps: &mut dyn Iterator<Item = (Keyspace, Operation<'_>)>,
    ) -> Result<(), Abort> {
        let mut rows = Vec::new();
        for (keyspace, operation) in steps {
            for_each_key(Program::Operation(operation), |key, is_read| {
                if is_read && rows.len() < FETCH_AHEAD_ROWS {
                    rows.push(key.row(self.context.databases.stored(keyspace), RowKind::Metadata));
                }
            });
        }
        self.remote_mut().fetch_ahead(&rows).await
    }

    /// A timestamp that no other operation has. For the keys that it has locked, or for its group if it is
    /// logged, it lies above those of all earlier writes and below those of all later ones.
    pub async fn own_timestamp(&self) -> Result<Timestamp, Stop> {
        match &self.source {
            // The session's first timestamp may be older than some of its locks, and its jobs share it.
            Source::Remote(remote) => {
                let grant = remote.take_timestamp().await;
                grant.map(|grant| grant.timestamp).map_err(|abort| Stop::Interrupt(Interrupt::Aborted(abort)))
            }
            _ => Ok(self.context.env.at),
        }
    }
}
