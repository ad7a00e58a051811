//! Adopts new routes from the catalog, and retries the requests that outdated routes misdirected.

use pinion_cluster::coordinator::{Job, Position};
use pinion_cluster::routing::route::{Owners, Routes};
use pinion_command::transaction::Transaction;
use pinion_io::Mono;
use pinion_state::Command;
use pinion_state::operation::Encode;
use pinion_state::operation::keyspace::Write;

use super::Core;
use crate::connection::router::Rerun;

/// How often displaced requests look whether it is their turn, in milliseconds.
const LOOK_MS: u64 = 1;

impl Core {
    /// Takes over the routes of a new catalog. Call it before any request of the turn is routed.
    #[inline]
    pub(super) fn follow_catalog(&mut self) {
        let seen = std::mem::replace(&mut self.catalog_changes, self.owner.catalog_changes());
        if seen != self.catalog_changes
            && let Some(catalog) = self.owner.catalog()
        {
            let routes = Routes::new(catalog, self.owner.layout());
            self.reroute(routes);
        }
    }

    #[cold]
    fn reroute(&mut self, routes: Routes) {
        let earlier = self.cluster.reroute(routes, self.clock.now.mono);
        self.follow_leaders();
        if !self.cluster.routes.has_ranges_of(&earlier) {
            self.coordinator.follow_ranges(Owners::of(&self.cluster.routes));
            self.connections.router.validation.since.clear();
            self.sender().follow_ranges();
            self.exchange().follow_ranges(&earlier);
        }
    }

    #[cold]
    pub(super) fn rerun_displaced(&mut self) {
        let reruns = self.connections.router.take_reruns(self.clock.now.mono);
        let conns = &self.connections.router.conns;
        let is_plain_read = |conn, rerun: &Rerun| {
            matches!(rerun, Rerun::Job { operation, .. } if !operation.as_operation().writes())
                && !conns
                    .get(conn)
                    .and_then(|it| it.transaction.as_deref())
                    .is_some_and(Transaction::awaits_watch)
        };
        // They are sorted by connection.
        let writers = Vec::from_iter(
            reruns.iter().filter(|(conn, rerun)| !is_plain_read(*conn, rerun)).map(|(conn, _)| *conn),
        );
        let mut last_writer = None;
        for (conn, rerun) in reruns {
            let (waiter, keyspace, operation) = match rerun {
                Rerun::Job { waiter, keyspace, operation } => (waiter, keyspace, operation),
                Rerun::InWindow { waiter, keyspace, operation, is_job: true } => {
                    let job = Job::of_operation(&self.coordinator.link, keyspace, operation);
                    self.start_job(conn, job, waiter, Position::of(last_writer.replace(conn) != Some(conn)));
                    continue;
                }
                Rerun::InWindow { waiter, keyspace, operation, is_job: false } => {
                    self.send_step(conn, keyspace, operation, waiter);
                    continue;
                }
                Rerun::Pages { gathering, flight } => {
                    let timeout_ms = self.live.request_timeout_ms;
                    self.sender().restart_pages(conn, (gathering, flight), timeout_ms);
                    continue;
                }
            };
            if self.cluster.has_scopes() && operation == (Write { command: Command::FlushAll }).encode() {
                // The client meant the slots that its group had, and the new routes do not show them.
                self.connections.router.fail_unsent(waiter);
                continue;
            }
            let job = Job::of_operation(&self.coordinator.link, keyspace, operation);
            // Reads share the batches of the writes around them. A WATCH gets its timestamp in that way.
            let is_shared = job.is_shared && writers.binary_search(&conn).is_err();
            self.start_job(conn, Job { is_shared, ..job }, waiter, Position::Unordered);
        }
    }

    pub(super) fn next_rerun(&self) -> Option<Mono> {
        self.connections.router.has_displaced().then(|| self.clock.now.mono.plus_millis(LOOK_MS))
    }
}
