//! Dispatches MULTI, EXEC, DISCARD, WATCH and UNWATCH, and queues the commands in between.

use pinion_cluster::coordinator::{Job, Once};
use pinion_cluster::waiter::Waiter;
use pinion_command::acl::Denied;
use pinion_command::transaction::{Block, BlockCommand, Execution, ReplyPlan, Transaction, lists_keys};
use pinion_command::{Action, CommandError, CommandId, Label, Local, Report, Span, TransactionAsk, lookup};
use pinion_protocol::resp::{Encoder, Request};
use pinion_runtime::ConnId;
use pinion_state::Key;
use pinion_state::operation::keyspace::Watch;
use pinion_state::operation::{Encode, Sequence};

use super::Core;
use super::order::Way;
use crate::connection::conn::{ClientNames, Fence};
use crate::connection::gathering::Shape;

const EXEC: CommandId = CommandId::named("exec").expect("it is in the table");
const WATCH: CommandId = CommandId::named("watch").expect("it is in the table");

/// Whether MULTI queues this action. The others run at once.
pub(super) fn is_queued(action: &Action<'_>) -> bool {
    match action {
        Action::Transaction(ask) => matches!(ask, TransactionAsk::Unwatch | TransactionAsk::Once(_)),
        Action::Local(local) => !matches!(local, Local::Quit | Local::Reset),
        _ => true,
    }
}

const fn is_flush(action: &Action<'_>) -> bool {
    matches!(action, Action::FlushAll | Action::FlushDb)
}

impl Core {
    pub(super) fn transaction(&mut self, conn: ConnId, ask: TransactionAsk, request: Request<'_>) {
        let transaction = self.connections.transaction(conn);
        let error = match (ask, transaction.is_some_and(Transaction::is_open)) {
            (TransactionAsk::Multi, true) => "ERR MULTI calls can not be nested",
            (TransactionAsk::Watch, true) => "ERR WATCH inside MULTI is not allowed",
            (TransactionAsk::Exec, false) => "ERR EXEC without MULTI",
            (TransactionAsk::Discard, false) => "ERR DISCARD without MULTI",
            (TransactionAsk::Once(_), _) => "ERR PINION ONCE works only inside MULTI",
            (TransactionAsk::Exec, true) => return self.exec(conn, &Way::Handler),
            (TransactionAsk::Watch, false) => return self.watch(conn, &request),
            (TransactionAsk::Multi | TransactionAsk::Discard | TransactionAsk::Unwatch, _) => {
                match ask {
                    TransactionAsk::Multi => self.connections.change_transaction(conn, Transaction::open),
                    _ => drop(self.connections.take_transaction(conn)),
                }
                return self.connections.answer(conn, |encoder| encoder.ok());
            }
        };
        // These errors leave the transaction as it is.
        self.connections.answer(conn, |encoder| encoder.error(error.as_bytes()));
    }

    /// Queues a command. `action` is `None` if its arguments are invalid.
    pub(super) fn queue(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: Option<&Action<'_>>,
        request: &Request<'_>,
    ) {
        let queue = |transaction: &mut Transaction| transaction.queue(command, request, action);
        match self.connections.grow_transaction(conn, queue) {
            Ok(()) => {
                if let Some(action) = action {
                    self.note_plain(conn, command, (action, request));
                    self.note_share(conn, command, action, request);
                }
                self.connections.answer(conn, |encoder| encoder.simple("QUEUED"));
            }
            Err(error) => self.connections.refuse(conn, &error),
        }
    }

    /// Rejects a command before it runs. A rejected EXEC ends the transaction. A WATCH that
    /// Redis would have accepted makes the next EXEC fail.
    pub(super) fn reject(&mut self, conn: ConnId, request: &Request<'_>, error: &CommandError<'_>) {
        match (lookup(request.name()), error) {
            (Some(EXEC), _) => return self.abort_exec(conn, error),
            (Some(WATCH), error) if error.is_limitation() => {
                self.connections.change_transaction(conn, Transaction::lose_watch)
            }
            _ => {}
        }
        self.connections.refuse(conn, error);
    }

    fn abort_exec(&mut self, conn: ConnId, cause: &CommandError<'_>) {
        self.connections.take_transaction(conn);
        self.connections.answer(conn, |encoder| {
            let mut encoded = Vec::new();
            cause.encode(&mut Encoder::new(&mut encoded, encoder.protocol()));
            let text = encoded[1..].trim_ascii_end();
            let text = text.strip_prefix(b"ERR ").unwrap_or(text);
            encoder.error(&[b"EXECABORT Transaction discarded because of: ", text].concat());
        });
    }

    fn watch(&mut self, conn: ConnId, request: &Request<'_>) {
        let (routes, database) = (&self.cluster.routes, self.databases(conn).selected);
        let watch = self.connections.grow_transaction(conn, |transaction| {
            transaction.watch(request, database, |slot| routes.place_of(slot))
        });
        let watch = match watch {
            Ok(Some(watch)) => watch,
            Ok(None) => return self.connections.answer(conn, |encoder| encoder.ok()),
            Err(error) => {
                self.connections.change_transaction(conn, Transaction::lose_watch);
                return self.connections.refuse(conn, &error);
            }
        };
        if self.redirect_span(conn, Span::of_keys(request.args(1).map(Key::new))) {
            return self.connections.change_transaction(conn, Transaction::lose_watch);
        }
        let gathering =
            self.connections.gather(conn, WATCH, Shape::Watch(watch.clone()), watch.parts().len());
        for (part, watched) in (0..).zip(watch.parts()) {
            let operation = Watch { keys: Sequence::pack(watched.keys(), &mut Vec::new()) }.encode();
            let slot = Span::of_keys(watched.keys().take(1)).first();
            self.sender().operation(conn, slot, operation.as_operation(), Waiter::Part { gathering, part });
        }
    }

    pub(super) fn exec(&mut self, conn: ConnId, way: &Way) {
        let transaction = self.connections.take_transaction(conn).expect("MULTI has opened it");
        if transaction.is_aborted() {
            let text = b"EXECABORT Transaction discarded because of previous errors.";
            return self.connections.answer(conn, |encoder| encoder.error(text));
        }
        // A queued SELECT, CLIENT SETNAME or CLIENT SETINFO takes effect for the block at once, and for the
        // connection only on success.
        let database = self.databases(conn).selected;
        let connection = self.connections.router.conns.get(conn).filter(|_| transaction.names_client());
        let mut names = connection.map(|connection| Box::new(ClientNames::of(&connection.session.client)));
        let mut block = self.build(conn, &transaction);
        let connection = self.connections.router.conns.get_mut(conn).expect("it has sent the EXEC");
        let selected = std::mem::replace(&mut connection.session.client.database, database);
        names.iter_mut().for_each(|names| names.swap(&mut connection.session.client));
        block
            .iter_mut()
            .filter(|_| selected != database || names.is_some())
            .for_each(|block| block.select(selected));
        let execution = block.and_then(|block| block.finish(&transaction));
        let mut plan_checksum = 0;
        if let Ok(Execution::Local(plan) | Execution::Remote(_, plan) | Execution::Scripts(.., plan)) =
            &execution
        {
            if transaction.numbering().is_some() {
                plan_checksum = plan.checksum(connection.protocol());
            }
            // A later PUBLISH must not overtake those of the transaction.
            let selected = plan.selected();
            if selected.is_some() || plan.has_deferred() {
                connection.fence = Some(Fence { selected, names, ..Fence::default() });
            }
        }
        let once = transaction.numbering().map(|(name, number)| Once {
            user: connection.session.client.identity.user().name().to_vec(),
            name: name.to_vec(),
            number,
            checksum: u64::from(plan_checksum) << 32 | u64::from(transaction.checksum(database)),
        });
        let guarded = |core: &Self, job| match once {
            Some(once) => once.guard(&core.coordinator.link, job),
            None => job,
        };
        match execution {
            Err(cause) => return self.abort_exec(conn, &cause),
            Ok(Execution::Conflict) => return self.connections.answer(conn, |encoder| encoder.null_array()),
            Ok(Execution::Local(plan)) if plan.has_deferred() => {
                let gathering = self.connections.gather(conn, EXEC, Shape::Exec(plan), 1);
                self.connections.router.commit_without_keys(gathering);
            }
            Ok(Execution::Local(plan)) => {
                let connection = self.connections.router.conns.get(conn).expect("it has sent the EXEC");
                let mut reply = Vec::new();
                plan.succeed();
                plan.encode_items(std::iter::empty(), &mut Encoder::new(&mut reply, connection.protocol()));
                self.connections.answer_encoded(conn, &reply);
            }
            Ok(Execution::Scripts(watches, steps, plan)) => {
                let job = self.script_job(conn, watches, &mut steps.into_iter());
                self.submit_block(conn, EXEC, guarded(self, job), plan);
            }
            Ok(Execution::Remote(operation, plan)) if let Way::RoundOfBlock(seat) = *way => {
                self.join_round_as_block(conn, (EXEC, plan), &operation, seat);
            }
            Ok(Execution::Remote(operation, plan)) if matches!(way, Way::Shares) => {
                if self.redirect_span(conn, transaction.span()) {
                    return;
                }
                self.connections.portion().take_unpacked(transaction.division.bytes);
                let gathering = self.connections.gather(conn, EXEC, Shape::Exec(plan), 1);
                let waiter = Waiter::Part { gathering, part: 0 };
                self.divide_block(conn, &operation, transaction.division.has_results, waiter);
            }
            Ok(Execution::Remote(operation, plan)) if self.needs_coordinator(&transaction) => {
                self.submit_block(conn, EXEC, guarded(self, self.job_of(conn, operation)), plan);
            }
            Ok(Execution::Remote(operation, plan)) => {
                if self.redirect_span(conn, transaction.span()) {
                    return;
                }
                if self.runs_as_job(conn, &transaction) {
                    self.submit_block(conn, EXEC, self.job_of(conn, operation), plan);
                    return self.show_block(conn, &transaction);
                }
                let operation = operation.as_operation();
                self.connections.portion().take_unpacked(operation.bytes().len() + plan.local_bytes());
                let gathering = self.connections.gather(conn, EXEC, Shape::Exec(plan), 1);
                self.sender().operation(
                    conn,
                    transaction.span().first(),
                    operation,
                    Waiter::Part { gathering, part: 0 },
                );
            }
        }
        self.show_block(conn, &transaction);
    }

    /// Shows the commands of an executed block to MONITOR.
    fn show_block(&mut self, conn: ConnId, transaction: &Transaction) {
        if self.connections.is_monitored() {
            for request in transaction.requests() {
                let command = lookup(request.name()).expect("only known commands are queued");
                self.connections.show(conn, command, &request);
            }
        }
    }

    /// Queues the job of a MULTI block, unless no job can begin.
    pub(super) fn submit_block(&mut self, conn: ConnId, command: CommandId, job: Job, plan: ReplyPlan) {
        if !self.refuse_job(conn, command) {
            let gathering = self.connections.gather(conn, command, Shape::Exec(plan), 1);
            self.submit_job(conn, job, Waiter::Part { gathering, part: 0 });
        }
    }

    /// Resolves the queued commands again, because permissions and free memory may have changed.
    fn build(&mut self, conn: ConnId, transaction: &Transaction) -> Result<Block, CommandError<'static>> {
        let mut block = Block::default();
        for request in transaction.requests() {
            let connection =
                self.connections.router.conns.get(conn).expect("a command comes from a connection");
            let (databases, mut reply) = (self.databases(conn), Vec::new());
            let resolved = self.resolve(connection, request).and_then(|(command, action)| match action {
                Action::BetweenDatabases(between) => Ok((command, between.resolve(databases)?)),
                action => Ok((command, action)),
            });
            let mut encoder = Encoder::new(&mut reply, connection.protocol());
            match resolved {
                Err(error) if error.refuses_growth() => {
                    return Err(self.growth_refusal().expect("it has refused"));
                }
                Err(CommandError::NoPermission(name, denied)) => {
                    encoder.error(changed_permissions(denied));
                    self.note_denial(conn, name, denied, &request);
                }
                Err(error) => error.encode(&mut encoder),
                // UNWATCH has no effect here: EXEC checks the keys first. PINION ONCE wraps the whole block.
                Ok((_, Action::Transaction(_))) => encoder.ok(),
                Ok((_, Action::Local(local))) => {
                    // No command that may be queued closes the connection.
                    let _ = self.admin().answer_local(conn, local, &request, &mut reply);
                }
                Ok((_, Action::Script(ask))) => {
                    block.push_script(BlockCommand::script(ask, &request, databases.selected));
                    continue;
                }
                Ok((_, action))
                    if lists_keys(&action) || (is_flush(&action) && self.cluster.has_scopes()) =>
                {
                    block.push_script(BlockCommand::WholeDatabase {
                        request: (&request).into(),
                        database: databases.selected,
                    });
                    continue;
                }
                Ok((_, Action::Report(Report::Info))) => {
                    block.push_info(&request)?;
                    continue;
                }
                Ok((_, Action::PubSub(ask))) => {
                    self.bus().admit()?;
                    block.push_deferred(ask, &request);
                    continue;
                }
                Ok((command, action)) => {
                    block.push_action(databases.selected, command, action)?;
                    continue;
                }
            }
            block.push_reply(reply)?;
        }
        Ok(block)
    }
}

/// Whether a command that was refused with `label` is still queued. Redis reports invalid
/// arguments only when it executes a command.
pub(super) fn fails_at_exec(label: Label, error: &CommandError<'_>) -> bool {
    let may_fail_late = label.spec().is_some_and(|spec| !matches!(spec.name, "watch" | "pinion|once"));
    !label.is_rejected() && !error.is_limitation() && may_fail_late
}

const fn changed_permissions(denied: Denied) -> &'static [u8] {
    macro_rules! because {
        ($reason:literal) => {
            concat!(
                "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. ",
                "This command is no longer allowed for the following reason: ",
                $reason
            )
            .as_bytes()
        };
    }
    match denied {
        Denied::Command => because!("no permission to execute the command or subcommand"),
        Denied::Key(_) => because!("no permission to touch the specified keys"),
        Denied::Channel(_) => because!("no permission to access one of the channels used as arguments"),
    }
}
