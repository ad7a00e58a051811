//! Consistent snapshots of all groups, which backups and exports read.
//!
//! 1. A session locks all groups and takes a [`Cut`]: a timestamp that no transaction straddles.
//! 2. Each group logs a *pin* of that timestamp. Its replicas then keep the versions that the
//!    snapshot sees, until the pin is removed or expires.
//! 3. The reader fetches [`Page`]s of rows at that timestamp, from whichever group owns them by then.
//!
//! | invariant | reason |
//! |---|---|
//! | the timestamp is issued while all locks are held | a secondary writes later than its primary (B1) |
//! | a pin is added only at or above the safe point | older versions may be gone |
//! | a page is served only under a pin | it would lack rows |
//! | pins are replicated, and move with their slots | a backup outlasts elections, splits and merges |
//!
//! The rejected alternative is to hold the safe point back. That keeps every version that is written
//! during the backup, and not one for each row.

pub(crate) mod serve;
mod value;

use std::collections::BTreeSet;

use pinion_io::collect::CollectTree as _;
pub(crate) use serve::serve;
pub use value::LiveKey;

use crate::encoding::key::Keyspace;
use crate::operation::transaction::{ListPins, Pin, ReadPage};
use crate::operation::{Argument, Encode, Sequence};
pub use crate::transaction::session::Cut;
use pinion_lsm::Timestamp;
use pinion_wal::GroupId;

use crate::transaction::{Abort, Link};
use crate::{BoxFuture, Malformed, OwnedReply, ReplyError, SLOT_COUNT, SYSTEM_DATABASE, Slot};

/// A row key and its cell. In a page of changes, a deleted row has no cell. The key names its
/// database by the number that clients use.
pub type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// Consecutive rows of one keyspace.
#[derive(Clone, Copy, Debug)]
pub struct Page<'a> {
    /// Where the next page begins, unless the keyspace ends here.
    pub next: Option<&'a [u8]>,
    /// The rows, by rising key.
    pub rows: Sequence<'a, Change<'a>>,
}

impl<'a> Page<'a> {
    /// Decodes the reply to [`read`].
    pub fn decode(mut bytes: &'a [u8]) -> Result<Self, Malformed> {
        let (next, rows) = Argument::take(&mut bytes)?;
        if bytes.is_empty() { Ok(Self { next, rows }) } else { Err(Malformed) }
    }
}

/// Why a group cannot serve a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It has no pin of the snapshot.
    Unpinned,
    /// The database was swapped after the snapshot.
    Swapped,
    /// It cannot list the changes since the earlier snapshot.
    NoChanges,
}

impl Refusal {
    const ALL: [Self; 3] = [Self::Unpinned, Self::Swapped, Self::NoChanges];

    /// The error that a client gets. It begins with its code.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Unpinned => {
                "NOSNAPSHOT the snapshot is not pinned: its pin came too late or has expired, or 8 others are pinned"
            }
            Self::Swapped => {
                "NOSNAPSHOT a SWAPDB has changed the database since the snapshot: take a new one"
            }
            Self::NoChanges => {
                "NOCHANGES the earlier snapshot is not pinned, or a flush or SWAPDB followed it: read all rows instead"
            }
        }
    }
}

/// What all groups together say about their pins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The snapshots that every group has pinned.
    pub complete: BTreeSet<Timestamp>,
    /// The snapshots that any group has pinned.
    pub pinned: BTreeSet<Timestamp>,
    /// The databases that have ever had rows.
    pub databases: BTreeSet<u8>,
}

impl Survey {
    /// The first row key of each keyspace that may have rows, in order.
    pub fn keyspaces(&self) -> impl Iterator<Item = [u8; 2]> {
        let keys = self.databases.iter().map(|&database| Keyspace::of_database(database));
        keys.clone().map(Keyspace::prefix).chain(keys.map(|keyspace| keyspace.elements().prefix()))
    }
}

/// The database and the slot at which a row key, or the beginning of one, lies. `None` unless it is in
/// the keyspace of a database.
#[must_use]
pub fn locate(row: &[u8]) -> Option<(u8, Slot)> {
    let (&[kind, database], rest) = row.split_first_chunk()?;
    let keyspace = Keyspace::of_database(database);
    let slot = u16::from_be_bytes([0, 1].map(|at| rest.get(at).copied().unwrap_or(0)));
    ([keyspace.kind, keyspace.elements().kind].contains(&kind) && slot < SLOT_COUNT)
        .then_some((database, Slot(slot)))
}

fn unavailable(group: GroupId) -> impl Fn(ReplyError) -> Abort {
    // All these requests may be repeated.
    move |error| {
        Abort::Unavailable(group, if error == ReplyError::Unknown { ReplyError::TryAgain } else { error })
    }
}

/// Pins a snapshot in all groups for some milliseconds. 0 removes the pin. Only the returned survey
/// tells whether every group has accepted it.
///
/// # Errors
/// If a group does not answer, or the ranges have changed.
#[inline(never)]
pub fn pin(link: &Link, at: Timestamp, lease_ms: u64) -> BoxFuture<'_, Result<Survey, Abort>> {
    Box::pin(async move {
        let record = Pin { at: at.0, lease_ms, nothing: Default::default() };
        let answers: Vec<_> = link.groups().iter().map(|&group| (group, link.ask(group, &record))).collect();
        for (group, answer) in answers {
            answer.await.map_err(unavailable(group))?;
        }
        survey(link).await
    })
}

/// Asks all groups for their pins.
///
/// # Errors
/// If a group does not answer, or the ranges have changed.
#[inline(never)]
pub fn survey(link: &Link) -> BoxFuture<'_, Result<Survey, Abort>> {
    Box::pin(async move {
        let ask = |&group| (group, link.ask(group, &ListPins { nothing: Default::default() }));
        let answers: Vec<_> = link.groups().iter().map(ask).collect();
        let (mut survey, mut complete) = (Survey::default(), None::<BTreeSet<Timestamp>>);
        for (group, answer) in answers {
            let retry = Abort::Unavailable(group, ReplyError::TryAgain);
            let OwnedReply::Bulk(bytes) = answer.await.map_err(unavailable(group))? else {
                return Err(retry);
            };
            let (pins, databases): (Sequence<'_, u64>, &[u8]) =
                Argument::take(&mut &bytes[..]).map_err(|_| retry)?;
            let pins: BTreeSet<Timestamp> = pins.iter().map(Timestamp).collect_tree();
            survey.databases.extend(databases.iter().chain(&[SYSTEM_DATABASE]));
            survey.pinned.extend(&pins);
            complete = Some(complete.map_or_else(|| pins.clone(), |complete| &complete & &pins));
        }
        Ok(Survey { complete: complete.unwrap_or_default(), ..survey })
    })
}

/// Reads the encoded [`Page`] that begins at the row key `from`. With `since`, it has only the rows
/// that were written or deleted after that pinned snapshot.
///
/// # Errors
/// If the group does not answer, or the ranges have changed.
///
/// # Panics
/// If [`locate`] does not accept `from`.
#[inline(never)]
pub fn read<'a>(
    link: &'a Link,
    at: Timestamp,
    since: Option<Timestamp>,
    from: &'a [u8],
) -> BoxFuture<'a, Result<Result<Vec<u8>, Refusal>, Abort>> {
    Box::pin(async move {
        let group = link.group_of(locate(from).expect("the caller has checked it").1);
        let request = ReadPage { at: at.0, since: since.map(|since| since.0), from };
        let retry = Abort::Unavailable(group, ReplyError::TryAgain);
        match link.read(group, 0, request.encode()).await.map_err(unavailable(group))? {
            OwnedReply::Bulk(page) => Ok(Ok(page)),
            OwnedReply::Plain(crate::Reply::Int(number)) => {
                Refusal::ALL.into_iter().find(|refusal| *refusal as i64 == number).map(Err).ok_or(retry)
            }
            _ => Err(retry),
        }
    })
}
