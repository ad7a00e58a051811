//! The arguments of PINION SNAPSHOT.

use pinion_gateway::blobs::format::{CHUNK_BYTES, file_named};
use pinion_lsm::Timestamp;
use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::limits::PIN_LEASE_MS_MAX;
use pinion_state::snapshot::locate;

use super::{Action, CommandError};

const USAGE: CommandError<'static> = CommandError::Text(
    "ERR PINION SNAPSHOT takes CUT, LIST, PIN timestamp milliseconds (0 to 600000), READ timestamp cursor [since], or BLOB id offset length",
);

/// What a client wants of a [snapshot](pinion_state::snapshot).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotAsk {
    /// Choose its timestamp.
    Cut,
    /// List the pinned ones.
    List,
    /// Keep it readable.
    Pin {
        /// Its timestamp.
        at: Timestamp,
        /// For how long. 0 removes the pin.
        lease_ms: u64,
    },
    /// Read a page.
    Read {
        /// Its timestamp.
        at: Timestamp,
        /// The row key at which the page begins.
        from: Vec<u8>,
        /// An earlier snapshot, if only the changes after it are wanted.
        since: Option<Timestamp>,
    },
    /// Read a chunk of the file of an S3 object.
    Blob {
        /// The id of the file.
        id: u128,
        /// Where the chunk is.
        bytes: std::ops::Range<u64>,
    },
}

pub(super) fn snapshot(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    let number = |at| parse_i64(request.arg(at)).and_then(|number| u64::try_from(number).ok()).ok_or(USAGE);
    let is = |name: &str| request.arg(2).eq_ignore_ascii_case(name.as_bytes());
    let ask = match request.len() {
        3 if is("cut") => SnapshotAsk::Cut,
        3 if is("list") => SnapshotAsk::List,
        5 if is("pin") && number(4)? <= PIN_LEASE_MS_MAX => {
            SnapshotAsk::Pin { at: Timestamp(number(3)?), lease_ms: number(4)? }
        }
        len @ (5 | 6) if is("read") && is_cursor(request.arg(4)) => SnapshotAsk::Read {
            at: Timestamp(number(3)?),
            from: request.arg(4).to_vec(),
            since: (len == 6).then(|| number(5).map(Timestamp)).transpose()?,
        },
        6 if is("blob") && number(4)? % CHUNK_BYTES == 0 && (1..=CHUNK_BYTES).contains(&number(5)?) => {
            let (id, _) = std::str::from_utf8(request.arg(3)).ok().and_then(file_named).ok_or(USAGE)?;
            SnapshotAsk::Blob { id, bytes: number(4)?..number(4)? + number(5)? }
        }
        _ => return Err(USAGE),
    };
    Ok(Action::Snapshot(Box::new(ask)))
}

fn is_cursor(cursor: &[u8]) -> bool {
    /// More than any row key has.
    const BYTES_MAX: usize = 1 << 20;
    cursor.len() <= BYTES_MAX && locate(cursor).is_some()
}
