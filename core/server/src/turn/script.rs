//! Dispatches the commands on scripts and functions.

use pinion_cluster::coordinator::Job;
use pinion_command::transaction::BlockCommand;
use pinion_command::{CommandId, ScriptAsk, Span};
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_script::{Caller, Coverage, Question};
use pinion_state::Key;
use pinion_state::members::Level;
use pinion_state::operation::OperationBuf;
use pinion_state::transaction::Scope;

use super::Core;
use crate::pubsub::Count;

impl Core {
    #[inline(never)]
    pub(super) fn script(&mut self, conn: ConnId, command: CommandId, ask: ScriptAsk, request: Request<'_>) {
        let core = if let ScriptAsk::Run { key_count, .. } = ask {
            self.core_for_script(conn, key_count, &request)
        } else {
            None
        };
        match ask {
            ScriptAsk::Kill { functions } => {
                self.connections.answer(conn, |encoder| self.scripts.busy.kill(functions, encoder));
                return;
            }

            ScriptAsk::Run { key_count, .. }
                if self.cluster.redirects()
                    && self.redirect_span(
                        conn,
                        Span::of_keys(request.args(3).take(key_count).map(Key::new)),
                    ) =>
            {
                return;
            }
            _ => {}
        }
        if let Some(core) = core {
            self.ship_script(conn, command, core, &request);
            return;
        }
        let step = BlockCommand::script(ask, &request, self.databases(conn).selected);
        if !self.refuse_job(conn, command) {
            let job = self.script_job(conn, None, &mut std::iter::once(step));
            let waiter = self.connections.take_place(conn, command);
            self.submit_job(conn, job, waiter);
        }
    }

    /// The job of steps that include a script.
    pub(super) fn script_job(
        &mut self,
        conn: ConnId,
        watches: Option<OperationBuf>,
        steps: &mut dyn Iterator<Item = BlockCommand>,
    ) -> Job {
        let connection = self.connections.router.conns.get(conn).expect("a command comes from a connection");
        let caller = Caller {
            conn,
            port: connection.session.local.port(),
            tracks_reads: self.connections.trackers.tracks_scripts_of(conn),
            identity: connection.session.client.identity.clone(),
            protocol: connection.protocol(),
            databases: self.databases(conn),
            growth_refusal: self.growth_refusal(),
            seed: self.random.u64(..),
        };
        pinion_script::job(&self.scripts, &self.coordinator.link, caller, watches, steps)
    }

    /// Takes what scripts have left for this core: questions, keys to track, and denials for the ACL log.
    pub(super) fn serve_scripts(&mut self) {
        for question in self.scripts.mailbox.take_questions() {
            match question {
                Question::Receivers { space, channel, answer } => {
                    let may_ask_peers = self.level() >= Level::RELEASE_0_4;
                    self.bus().count_receivers(Count { space, channel, may_ask_peers, answer });
                }
                Question::Coverage { port, answer } => {
                    let scope =
                        Scope::new(self.cluster.scope(port).map(|place| self.cluster.routes.slots_of(place)));
                    answer.give(Coverage { scope, is_replica: self.cluster.upstream().is_some() });
                }
            }
        }
        for (conn, key) in self.scripts.mailbox.take_reads() {
            self.connections.trackers.remember_script_read(conn, &key);
        }
        for (conn, denied, object) in self.scripts.denials.take() {
            self.admin().note_denial(conn, denied.into(), &object, None);
        }
    }
}
