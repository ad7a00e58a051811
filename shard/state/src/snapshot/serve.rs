//! How a leader answers the reader of a snapshot.

use pinion_io::planted;
use pinion_io::task::Spawner;
use pinion_lsm::{KeyRange, Timestamp, Tree};

use super::{Change, Refusal, locate};
use crate::encoding::key::prefix_end;
use crate::limits::{PAGE_BYTES_MAX, SNAPSHOT_PAGE_ROWS};
use crate::operation::transaction::{Decoded, ReadPage};
use crate::operation::{Argument, Sequence};
use crate::replicated::State;
use crate::{OwnedReply, ReadFailure, Reply, ReplyError, SLOT_COUNT};

/// Rows between two offers to let other tasks run.
const ROWS_PER_PACE: usize = 32;

/// Answers a `ListPins` or a `ReadPage`, or returns the future of its reply.
#[cold]
pub(crate) fn serve(
    state: &State,
    tree: &Tree,
    spawner: &Spawner,
    message: Decoded<'_>,
    answer: &mut dyn FnMut(Reply<'_>),
) -> Option<impl Future<Output = Result<OwnedReply, ReadFailure>> + use<>> {
    if let Decoded::ReadPage(request) = message {
        return read_page(state, tree, spawner, request).map_err(answer).ok();
    }
    let (mut packed, mut reply) = (Vec::new(), Vec::new());
    let ids = [0].iter().chain(&state.tenure.databases);
    // A database that was swapped with an empty one has changed too.
    let swapped = state.databases.entries().map(|(number, ..)| number);
    let numbers: Vec<u8> = ids.copied().chain(swapped).collect();
    (Sequence::pack(state.pins().map(|at| at.0), &mut packed), &numbers[..]).put(&mut reply);
    answer(Reply::Bulk(&reply));
    None
}

/// Why the group cannot serve the rows of a database at `at`, or their changes after `since`.
fn refusal(state: &State, database: u8, at: Timestamp, since: Option<Timestamp>) -> Option<Refusal> {
    let (pins, swapped_at) = (&state.tenure.pins, state.databases.swapped_at(database));
    // A flush and a swap change the contents of a database without writing its rows.
    let hides_changes = |since: Timestamp| {
        let is_flushed = state.marks().all().iter().any(|mark| since < mark.at && mark.at <= at);
        !pins.has(since) || is_flushed || swapped_at > since
    };
    if !pins.has(at) {
        Some(Refusal::Unpinned)
    } else if swapped_at > at {
        Some(Refusal::Swapped)
    } else {
        since.is_some_and(hides_changes).then_some(Refusal::NoChanges)
    }
}

/// Begins to read a page. The future holds the pool and the tables that it needs.
fn read_page(
    state: &State,
    tree: &Tree,
    spawner: &Spawner,
    ReadPage { at, since, from }: ReadPage<'_>,
) -> Result<impl Future<Output = Result<OwnedReply, ReadFailure>> + use<>, Reply<'static>> {
    let (at, since) = (Timestamp(at), since.map(Timestamp));
    let Some((database, _)) = locate(from).filter(|(_, slot)| state.owns(*slot)) else {
        return Err(Reply::Error(ReplyError::TryAgain));
    };
    if let Some(refusal) = refusal(state, database, at, since) {
        return Err(Reply::Int(refusal as i64));
    }
    let (first, end_slot) = (state.databases.stored_row(from), state.slots().end);
    let next_group = (end_slot < SLOT_COUNT).then(|| [&from[..2], &end_slot.to_be_bytes()].concat());
    let end = next_group
        .as_ref()
        .map_or_else(|| prefix_end(&first[..2]), |next| [&first[..2], &next[2..]].concat());
    let (marks, id, oldest) =
        (state.marks().clone(), first[1], since.map_or(Timestamp::ZERO, |since| since.plus(1)));
    let view = tree.view(if planted::is("snapshot-reads-newest") { Timestamp::MAX } else { at });
    let range = KeyRange { from: &first, to: Some(&end) };
    let mut cursor = view.changes_since(range, oldest);
    let spawner = spawner.clone();
    Ok(async move {
        let (mut rows, mut bytes, mut next) = (Vec::new(), 0, next_group);
        for visited in 1.. {
            let Some(row) = cursor.next().await? else { break };
            let (mut key, written) = (row.key.to_vec(), row.at);
            let floor = crate::position_of(&key).map_or(at, |position| marks.floor(id, position.slot(), at));
            let cell = (written >= floor.max(oldest)).then(|| row.value.to_vec());
            key[1] = database;
            bytes += cell.as_ref().map_or(0, |cell| key.len() + cell.len());
            let is_full = bytes >= PAGE_BYTES_MAX || visited == SNAPSHOT_PAGE_ROWS;
            if is_full {
                next = Some([&key[..], &[0]].concat());
            }
            match cell {
                Some(cell) if !cursor.is_at_tombstone() => rows.push((key, Some(cell))),
                Some(_) if since.is_some() => rows.push((key, None)),
                _ => {}
            }
            if is_full {
                break;
            }
            if visited.is_multiple_of(ROWS_PER_PACE) {
                spawner.pace().await;
            }
        }
        let (mut packed, mut page) = (Vec::with_capacity(bytes + 16 * rows.len()), Vec::new());
        let changes = rows.iter().map(|(key, cell)| -> Change<'_> { (key, cell.as_deref()) });
        (next.as_deref(), Sequence::pack(changes, &mut packed)).put(&mut page);
        Ok(OwnedReply::Bulk(page))
    })
}
