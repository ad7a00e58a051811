//! The last phase of a turn: sends replies, applies backpressure and closes finished connections.

use pinion_config::ClientRules;
use pinion_runtime::{ConnId, Outbox};

use super::Connections;
use super::conn::Phase;
use super::cork::Cork;

impl Connections {
    /// Settles every connection to which something happened. Answers whether input waits that could be parsed at once.
    pub fn settle(&mut self, rules: &ClientRules, timeout_ms: u64, outbox: &mut Outbox) -> bool {
        self.end_corks();
        let mut listed = std::mem::take(&mut self.router.listed);
        listed.drain(..).for_each(|conn| self.settle_one(conn, rules, timeout_ms, outbox));
        if self.router.listed.is_empty() {
            self.router.listed = listed;
        }
        self.ration_receives(outbox);
        let crowded = self.router.is_crowded();
        let relieved = !crowded && self.intake.was_crowded && !self.intake.backlog.is_empty();
        self.intake.was_crowded |= crowded;
        relieved || self.has_next()
    }

    fn settle_one(&mut self, conn: ConnId, rules: &ClientRules, timeout_ms: u64, outbox: &mut Outbox) {
        let crowded = self.router.is_crowded();
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        connection.listed = false;
        if connection.phase == Phase::Closing {
            return;
        }
        let untaken_bytes = connection.reply_bytes();
        if untaken_bytes >= rules.output.of(connection.is_subscriber()).least_bytes()
            || connection.above_soft_since.is_some()
        {
            self.limit_untaken(conn, rules);
        }
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        connection.listed = false;
        connection.read_window.take_if(|_| connection.ring.is_empty());
        let mut withheld = None;
        if connection.order.is_active()
            && let Some(until) = connection.end_pipeline(self.now.mono, timeout_ms)
        {
            outbox.wake_at(until);
            withheld = Some(connection.out.pop());
        }
        let mut sent = false;
        let was_allowed = connection.cork == Cork::Allowed;
        if crowded || withheld.is_some() {
            connection.cork = Cork::Open;
        }
        if !connection.out.is_empty() && connection.stays_corked(self.now.mono) {
            if let (true, Cork::Until(until)) = (was_allowed, connection.cork) {
                self.corked.push_back((until, conn));
            }
        } else if !connection.out.is_empty() {
            // An idle connection holds no buffer: ten thousand of them would take the memory of the others.
            let full = std::mem::take(&mut connection.out);
            if connection.unsent_bytes == 0 {
                connection.taken_at = self.now.mono;
            }
            connection.unsent_bytes += full.len();
            self.router.counters.output_bytes += full.len() as u64;
            outbox.send(conn, full);
            sent = true;
        }
        connection.out.extend(withheld.flatten());
        // All that was received before the end has been parsed, unless it waits in the backlog.
        let over = connection.phase == Phase::Open
            && connection.ended
            && (!connection.is_stalled() || connection.is_lost_and_full(crowded));
        if sent {
            self.router.keep_buffer(|| outbox.buffer());
        }
        if over {
            self.drain(conn);
        }
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        connection.listed = false;
        if connection.phase == Phase::Draining && connection.ring.is_empty() {
            if connection.discard_until.is_some() && !connection.ended {
                if std::mem::take(&mut connection.paused) {
                    outbox.resume_receive(conn);
                }
                return;
            }
            connection.phase = Phase::Closing;
            outbox.recycle(std::mem::take(&mut connection.out));
            if connection.cut {
                outbox.cut(conn);
            }
            return outbox.close(conn);
        }
        if connection.is_on_probation() && connection.must_pause(crowded) {
            connection.probation_bytes = 0;
        }
        if connection.phase == Phase::Open && connection.may_go_on(crowded) {
            self.queue(conn);
        }
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        let full = connection.must_pause(crowded);
        if full && !connection.paused {
            connection.paused = true;
            outbox.pause_receive(conn);
        } else if connection.paused && !connection.is_stalled() && connection.may_resume(crowded) {
            connection.paused = false;
            outbox.resume_receive(conn);
        }
        if connection.may_be_deadlocked() {
            self.timeouts.watch(connection, self.now.mono);
        }
        if withheld.is_some() {
            self.router.list(conn);
        }
    }
}
