//! Passes each event of the inbox, and each message of a sibling core, to the part that handles it.

use pinion_cluster::exchange::message::Message;
use pinion_mesh::blocking_job;
use pinion_protocol::bus::Packet;
use pinion_runtime::{Event, Inbox, Outbox, ReceiveEnd};
use pinion_shard::consensus::peer::Frame;
use pinion_state::CoreId;

use super::Core;
use crate::connection::intake;

/// Replies from other cores return their memory budget in steps of this size, and after the last event of a turn.
const ARRIVED_BYTES_MAX: usize = 16 << 10;

/// The sender and the packet of an event that brings the changed keys of a sibling core.
fn changes_in(event: Event, inbox: &Inbox) -> Option<(CoreId, &[u8])> {
    let Event::Message { from, chunk } = event else { return None };
    let Message::Bus(packet) = Message::open(inbox.bytes(chunk)) else { return None };
    matches!(Packet::take(&mut &packet[..]), Some(Packet::Changes { .. })).then_some((from, packet))
}

impl Core {
    /// Phases 1 and 2: handles the inbox, then the work that earlier turns left over.
    pub(super) fn take_in(&mut self, inbox: &Inbox, outbox: &mut Outbox) {
        let received_ticks = match inbox.received_at_ticks() {
            0 => self.clock.begun_ticks,
            ticks => ticks.min(self.clock.begun_ticks),
        };
        self.exchange().execute_postponed();
        self.connections.begin_portion();
        // A read that follows the reply to a write must not lose its key to that write's change.
        let takes_changes_first = !self.connections.trackers.is_empty();
        if takes_changes_first {
            for (from, packet) in (0..inbox.len()).filter_map(|index| changes_in(inbox.event(index), inbox)) {
                self.bus().take_sibling_packet(from, packet, outbox);
            }
        }
        // A request of another core ends the round. If it comes first, it shares the entries of the round instead.
        let takes_messages_first = self.settings.cores > 1 && self.cluster.peering.is_none();
        let is_early = |event: &Event| takes_messages_first && matches!(event, Event::Message { .. });
        let events = || (0..inbox.len()).map(|index| inbox.event(index));
        let early = takes_messages_first.then(|| events().filter(is_early)).into_iter().flatten();
        for event in early.chain(events().filter(|event| !is_early(event))) {
            if takes_changes_first && changes_in(event, inbox).is_some() {
                continue;
            }
            if self.cluster.peering.is_none() || !self.exchange().take_peer_event(event, inbox, outbox) {
                self.take_event(event, received_ticks, inbox, outbox);
            } else {
                self.bus().take_peer_packets(outbox);
            }
        }
        self.report_arrivals();
        if self.live.socket_timestamps && self.clock.tracking {
            self.connections.router.note_arrivals(inbox.arrivals(), received_ticks, &mut self.observer);
        }
        self.sender().count_copies();
        self.connections.end_waits();
        self.end_user_lease_wait();
        self.sender().follow_parked();
        intake::resume_backlog(self);
        if self.connections.router.has_due_pages() {
            self.is_full_turn = true;
            self.sender().ask_next_pages();
        }
    }

    /// Updates the counter that all cores share, once for many short messages.
    fn report_arrivals(&mut self) {
        if self.arrived_bytes > 0 {
            self.connections.router.transit.arrive(std::mem::take(&mut self.arrived_bytes));
        }
    }

    #[inline]
    fn take_event(&mut self, event: Event, received_ticks: u64, inbox: &Inbox, outbox: &mut Outbox) {
        self.is_full_turn |= !matches!(event, Event::Received { .. } | Event::Sent { .. });
        let connections = &mut self.connections;
        match event {
            Event::Message { from, chunk } => {
                // Replies from other cores do not count against the per-turn budget of clients.
                let made = connections.router.made;
                self.take_message(from, inbox.bytes(chunk), outbox);
                self.connections.router.made = made;
            }
            Event::Received { conn, chunk } => {
                intake::receive(self, conn, inbox.bytes(chunk), received_ticks)
            }
            Event::Accepted { conn, peer, local } => {
                connections.accept(conn, peer, local, &self.access, self.shutdown.has_begun());
            }
            Event::Sent { conn, bytes } => {
                if let Some(nanos) = connections.sent(conn, bytes) {
                    self.observer.note_unsent(nanos, &self.clock);
                }
            }
            Event::Reached { .. } | Event::RemoteRequesterCame { .. } => {
                unreachable!("a standalone node has no connections to other nodes")
            }
            Event::HandshakeFailed => connections.router.counters.handshakes_failed += 1,
            Event::Refused => connections.router.counters.connections_refused += 1,
            Event::ReceiveEnded { conn, end: ReceiveEnd::Eof } => connections.end_input(conn),
            Event::ReceiveEnded { conn, .. } | Event::Broken { conn, idle: false } => {
                connections.lose_client(conn)
            }
            Event::Broken { conn, idle: true } => {
                connections.router.counters.clients_cut += 1;
                connections.break_off(conn);
            }
            Event::Closed { conn } => connections.forget(conn),
            Event::BlockingJobDone { ticket: blocking_job::NOBODY, .. } => {}
            Event::BlockingJobDone { ticket, chunk } => {
                if !self.admin.shared_users.take_files(ticket, inbox.bytes(chunk)) {
                    connections.router.deliver_answer(ticket, 0, inbox.bytes(chunk));
                }
            }
            Event::Stop => {
                self.shutdown.begin(self.clock.now.mono);
                connections.drain_all();
                self.exchange().stop_parking();
            }
        }
    }

    fn take_message(&mut self, from: CoreId, bytes: &[u8], outbox: &mut Outbox) {
        match Message::open(bytes) {
            Message::Requests(items) => self.exchange().execute_or_postpone(from, items),
            Message::Replies(items) => {
                self.exchange().take_sibling_replies(items);
                self.arrived_bytes += bytes.len();
                if self.arrived_bytes >= ARRIVED_BYTES_MAX {
                    self.report_arrivals();
                }
            }
            Message::RequestsOf(remote_requester, items) => {
                self.exchange().execute_or_postpone(remote_requester, items)
            }
            Message::RepliesTo(remote_requester, items) => {
                self.exchange().reply_to_remote(remote_requester, items)
            }
            Message::Frame(bytes) => {
                let frame =
                    Frame::read(&bytes::Bytes::copy_from_slice(bytes)).expect("a sibling core has read it");
                self.exchange().take_frame(frame, bytes, outbox);
            }
            Message::Question { gathering, part, subject, detail } => {
                self.admin().answer_core(from, gathering, part, subject, detail, outbox);
            }
            Message::Answer { gathering, part, bytes } => {
                self.connections.router.deliver_answer(gathering, part, bytes)
            }
            Message::Shown(lines) => {
                self.connections.router.transit.arrive(bytes.len());
                self.connections.take_shown(lines);
            }
            Message::Bus(packet) => self.bus().take_sibling_packet(from, packet, outbox),
            Message::Quiet => self.shutdown.note_quiet_core(),
            Message::Nudge => self.take_notes(from, bytes),
        }
    }
}
