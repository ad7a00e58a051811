//! Keeps the requests that came back because of outdated routes, an old lock or a lack of reply memory,
//! until they may run again.
//!
//! A group that returns one request of a connection returns all its later ones too, because they carry
//! the same epoch. The connection sends nothing new meanwhile. So its order holds if each request runs
//! again only when all earlier ones are answered, or run again with it.
//!
//! The commands of a window that its round has not executed come back too. They run *stepwise*, each after the reply to the
//! one before. As jobs they would take locks, and those would make later rounds drop their windows in turn.
//! A window runs as jobs only if it is long, because each step costs a sync, or if it has a divided command.

use std::collections::BTreeMap;

use pinion_io::{Mono, planted};
use pinion_runtime::ConnId;
use pinion_state::operation::OperationBuf;
use pinion_state::{Displaced, Keyspace, Reply, ReplyError};

use super::{ReplyRouter, SequenceNumber, Step, Waiter};
use crate::connection::conn::Way;
use crate::connection::conn::order::{EARLIER_COMMAND_FAILED, Run};

/// A read of many pages begins again after this pause, in milliseconds.
const PAUSE_MS: u64 = 5;

/// A window with more commands than this runs again as jobs.
const STEPS_MAX: usize = 32;

/// What has to run again.
pub(crate) enum Rerun {
    /// It becomes a job of the coordinator, which takes any keys and keeps the order of a connection.
    Job { waiter: Waiter, keyspace: Keyspace, operation: OperationBuf },
    /// A command of a window. It becomes a job, or else a plain request. A write must not follow a failed command,
    /// and a read must not follow a timeout.
    InWindow { waiter: Waiter, keyspace: Keyspace, operation: OperationBuf, is_job: bool },
    /// A read of many pages begins anew. Its flight is still held.
    Pages { gathering: u32, flight: u32 },
}

impl Rerun {
    fn is_write(&self) -> bool {
        matches!(self, Self::InWindow { operation, .. } if operation.as_operation().writes())
    }
}

struct Entry {
    place: SequenceNumber,
    flight: u32,
    rerun: Rerun,
    not_before: Option<Mono>,
}

/// The displaced requests of a core, by connection and in its order.
#[derive(Default)]
pub(super) struct Displacements(BTreeMap<ConnId, Vec<Entry>>);

impl ReplyRouter {
    /// Takes a request that came back. Only those of clients run again here: all other senders have kept theirs.
    #[cold]
    pub(super) fn displace(&mut self, waiter: Waiter, flight: u32, request: Displaced<'_>) {
        let Some((conn, place)) = self.place_of(waiter) else {
            return self.finish(waiter, flight, Reply::Error(Displaced::REFUSAL));
        };
        let (keyspace, operation) = (request.keyspace, request.operation.into());
        let rerun = if self.conns.get(conn).is_some_and(|it| it.order.run == Run::Window) {
            Rerun::InWindow { waiter, keyspace, operation, is_job: true }
        } else {
            Rerun::Job { waiter, keyspace, operation }
        };
        self.keep_displaced(conn, Entry { place, flight, rerun, not_before: Some(Mono(0)) });
    }

    fn place_of(&mut self, waiter: Waiter) -> Option<(ConnId, SequenceNumber)> {
        match waiter {
            Waiter::Conn { conn, place, .. } => Some((conn, place)),
            Waiter::Part { gathering, .. } => {
                let gathering = self.gatherings.get_mut(gathering);
                Some((gathering.conn, gathering.place))
            }
            _ => None,
        }
    }

    /// Takes a command of a window that was dropped or refused.
    pub(super) fn keep_step(
        &mut self,
        waiter: Waiter,
        flight: u32,
        keyspace: Keyspace,
        operation: OperationBuf,
    ) {
        let (conn, place) = self.place_of(waiter).expect("a window has the commands of a connection");
        let is_job = self.conns.get(conn).is_some_and(|it| it.ring.len() > STEPS_MAX || it.order.has_divided);
        self.counters.stepwise_writes += u64::from(!is_job && operation.as_operation().writes());
        let rerun = Rerun::InWindow { waiter, keyspace, operation, is_job };
        self.keep_displaced(conn, Entry { place, flight, rerun, not_before: Some(Mono(0)) });
    }

    /// Keeps a whole gathering if a group has refused one of its pages for their epoch. Returns whether it did.
    pub(super) fn displace_pages(&mut self, gathering: u32, flight: u32) -> bool {
        let whole = self.gatherings.get_mut(gathering);
        let (conn, place, is_displaced) = (whole.conn, whole.place, whole.is_displaced());
        if is_displaced {
            let rerun = Rerun::Pages { gathering, flight };
            self.keep_displaced(conn, Entry { place, flight, rerun, not_before: None });
        }
        is_displaced
    }

    fn keep_displaced(&mut self, conn: ConnId, entry: Entry) {
        self.counters.requests_retried += 1;
        if let Some(connection) =
            self.conns.get_mut(conn).filter(|_| !planted::is("displaced-request-overtaken"))
        {
            connection.fence.get_or_insert_default().admits_jobs = false;
            connection.replica_reads.iter_mut().for_each(|state| state.note(entry.place, Way::Leader));
        }
        // It may wait long for a lock, and must not hold back the long reads of other clients.
        self.forget_awaited(conn);
        let entries = self.displaced.0.entry(conn).or_default();
        entries.insert(entries.partition_point(|other| !entry.place.is_before(other.place)), entry);
    }

    #[inline]
    pub(crate) fn has_displaced(&self) -> bool {
        !self.displaced.0.is_empty()
    }

    /// Takes the requests that may run again, in the order of each connection.
    pub(crate) fn take_reruns(&mut self, now: Mono) -> Vec<(ConnId, Rerun)> {
        let mut reruns = Vec::new();
        for (conn, mut entries) in std::mem::take(&mut self.displaced.0) {
            let count = self.count_runnable(conn, &mut entries, now);
            let may_step =
                self.conns.get(conn).is_some_and(|it| !it.ring.is_abandoned() && !it.order.has_failed_window);
            let has_timed_out = self.conns.get(conn).is_some_and(|it| it.order.has_timed_out);
            for Entry { place, flight, rerun, .. } in entries.drain(..count) {
                match rerun {
                    Rerun::InWindow { waiter, .. }
                        if (rerun.is_write() || has_timed_out)
                            && !may_step
                            && !planted::is("failed-write-ignored") =>
                    {
                        if let Waiter::Part { gathering, .. } = waiter {
                            self.gatherings.remove(gathering);
                        }
                        self.fill_counted(conn, place, flight, |encoder| {
                            encoder.error(EARLIER_COMMAND_FAILED.as_bytes())
                        });
                        continue;
                    }
                    Rerun::Job { .. } | Rerun::InWindow { .. } => self.flights.release(flight),
                    Rerun::Pages { .. } => {}
                }
                reruns.push((conn, rerun));
            }
            self.displaced.0.extend((!entries.is_empty()).then_some((conn, entries)));
        }
        reruns
    }

    fn count_runnable(&self, conn: ConnId, entries: &mut [Entry], now: Mono) -> usize {
        // The writes of a client that has left are still executed.
        let Some(connection) = self.conns.get(conn).filter(|it| !it.ring.is_abandoned()) else {
            return entries.len();
        };
        let mut count = 0;
        for place in connection.ring.awaited_places() {
            let parts = entries[count..].iter().take_while(|entry| entry.place == place).count();
            match entries.get_mut(count).filter(|_| parts > 0) {
                Some(Entry { rerun: Rerun::Job { .. } | Rerun::InWindow { is_job: true, .. }, .. }) => {
                    count += parts
                }
                Some(Entry { rerun, .. }) if rerun.is_write() && connection.order.has_failed_window => {
                    count += parts
                }
                // Steps and pages do not keep their order with jobs.
                Some(Entry { not_before, .. }) if count == 0 => {
                    return usize::from(*not_before.get_or_insert(now.plus_millis(PAUSE_MS)) <= now);
                }
                _ => break,
            }
        }
        count
    }

    /// Lets a gathering ask for these first pages, each a part and a cursor. Without any, it fails.
    pub(crate) fn restart_pages(&mut self, gathering: u32, flight: u32, pages: Vec<(u32, u64)>) {
        let whole = self.gatherings.get_mut(gathering);
        self.gathered_bytes -= whole.held_bytes();
        whole.restart(pages.len().max(1) as u32);
        if pages.is_empty() {
            whole.part(0, Reply::Error(ReplyError::TryAgain));
            return self.step(gathering, 0, flight, Step::Whole);
        }
        self.flights.release(flight);
        self.next_pages.extend(pages.into_iter().map(|(part, cursor)| super::NextPage {
            gathering,
            part,
            cursor,
        }));
    }
}
