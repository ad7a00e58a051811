//! Sends a command on keys the way that [`super::order`] has chosen: to a group, or to the coordinator.

use std::rc::Rc;

use pinion_cluster::coordinator::{self, Job};
use pinion_cluster::waiter::Waiter;
use pinion_command::transaction::ReplyPlan;
use pinion_command::{Action, CommandError, CommandId, KeyedKind, PubSubAsk, Restore, Verdict};
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_state::Command;
use pinion_state::operation::keyspace::{Query, RestoreString, Write};
use pinion_state::operation::{Encode, Program};
use pinion_state::part::Part;
use pinion_state::transaction::{Footprint, Link, Peekable, Session};

use super::Core;
use super::order::{Way, request_bytes};
use crate::connection::gathering::Shape;

/// The job of a PUBLISH. It only holds the place of the message among the other jobs.
struct Placeholder;

impl coordinator::Program for Placeholder {
    fn run<'a>(&'a self, _: &'a mut Session, _: &'a Link) -> coordinator::Run<'a> {
        let mut no_replies = Vec::new();
        Part::Array(0).put(&mut no_replies);
        Box::pin(std::future::ready(Ok(no_replies)))
    }
}

impl Core {
    #[inline(never)]
    pub(super) fn send_keys(&mut self, conn: ConnId, command: CommandId, action: &Action<'_>, way: Way) {
        let is_gateway = self.connection(conn).session.client.identity.is_gateway();
        match (action, &way) {
            (Action::Records(_), _) if !is_gateway => {
                let error = CommandError::Text("ERR only the server's own gateways use PINION RECORDS");
                return self.connections.refuse(conn, &error);
            }
            (Action::Records(_), _) => {}
            (_, Way::Leader(_, span) | Way::Job(span, _) | Way::Window(span) | Way::Validated(span))
                if self.redirect_span(conn, *span) =>
            {
                return;
            }
            (Action::Restore(restore), _) => return self.restore(conn, command, restore, way),
            _ => {}
        }
        if matches!(way, Way::Job(..)) && self.refuse_job(conn, command) {
            return;
        }
        if let Action::Read(read) = action {
            self.connections.portion().take_read(read);
        }
        let attempt = match (action, &way) {
            (Action::Operation(operation), Way::Leader(..)) => {
                self.begin_attempt(conn, operation).map(Action::Operation)
            }
            _ => None,
        };
        let waiter = match action {
            Action::Judge { verdict, .. } => self.await_verdict(conn, command, **verdict),
            _ => self.connections.take_place(conn, command),
        };
        attempt.as_ref().unwrap_or(action).with_program(|program| match way {
            Way::Leader(route, _) => self.sender().send(conn, route, program, waiter),
            Way::Window(span) => self.join_window(conn, (action, program), span, waiter),
            Way::Validated(span) => self.read_validated(conn, program, span, waiter),
            Way::Replica(route, way) => self.read_anywhere(conn, (route, way), program, waiter),
            Way::Job(_, is_batched) => {
                let job = self.job_of_keys(conn, (action, program), is_batched);
                let follows_writes = self.connection(conn).awaits_writes();
                self.submit_job(conn, job, waiter);
                if is_batched && follows_writes {
                    self.coordinator.batch_last_with_writes();
                }
            }
            _ => unreachable!("it is no way for keys"),
        });
    }

    fn await_verdict(&mut self, conn: ConnId, command: CommandId, verdict: Verdict) -> Waiter {
        Waiter::Part { gathering: self.connections.gather(conn, command, Shape::Judge(verdict), 1), part: 0 }
    }

    /// Unpacks the string of a RESTORE, and sends it.
    fn restore(&mut self, conn: ConnId, command: CommandId, restore: &Restore<'_>, way: Way) {
        let Restore { key, when, expire, .. } = *restore;
        let value = match restore.value() {
            Ok(value) => value,
            Err(verdict) => return self.send_keys(conn, command, &verdict.on(key), way),
        };
        self.connections.portion().take_unpacked(value.len());
        let set = Command::Set { key, value: &value, when, expire, get: false };
        // Only the operation reports the event `restore` instead of `set`.
        let action = match self.live.notifications.classes.is_on() {
            true => Action::Operation(RestoreString { command: set }.encode()),
            false => Action::Write(set),
        };
        self.send_keys(conn, command, &action, way);
    }

    fn job_of_keys(
        &self,
        conn: ConnId,
        (action, program): (&Action<'_>, &Program<'_>),
        is_batched: bool,
    ) -> Job {
        if let Action::Keyed(keyed) = action
            && matches!(keyed.kind, KeyedKind::MGet | KeyedKind::Exists)
            && keyed.len() <= super::direct::KEYS_MAX
            && !is_batched
        {
            let keys = (0..keyed.len()).flat_map(|index| keyed.items(index));
            return Job::of_peekable(Peekable::new(
                self.databases(conn).selected,
                keyed.kind == KeyedKind::MGet,
                keys,
            ));
        }
        let operation = match *program {
            Program::Command(command) => Write { command }.encode(),
            Program::Read(read) => Query { read }.encode(),
            Program::Operation(operation) => operation.into(),
            Program::Reap(_) => unreachable!("only a leader reaps"),
        };
        self.job_of(conn, operation)
    }

    /// Lets a PUBLISH keep its place among the jobs of its pipeline.
    pub(super) fn batch_message(
        &mut self,
        conn: ConnId,
        command: CommandId,
        ask: PubSubAsk,
        request: &Request<'_>,
    ) {
        if let Err(error) = self.bus().admit() {
            self.connections.refuse(conn, &error);
        } else if !self.refuse_sharded(conn, ask, request) {
            let (program, bytes) = (Rc::new(Placeholder), request_bytes(request));
            let job = Job { program, declared: Footprint::default(), is_shared: false, bytes };
            self.submit_block(conn, command, job, ReplyPlan::of_deferred(ask, request));
        }
    }
}
