//! Collects the answers of all cores to an admin command, within the reply memory budget.

use pinion_command::CommandId;
use pinion_protocol::resp::{Encoder, Protocol};

use super::{Committed, ReplyRouter, Waiter, refuse};
use crate::connection::conn::UNSENT_BYTES_CROWDED;
use crate::connection::gathering::{Gathering, Report, Shape, Step};

/// Reports up to this length are not refused to who takes what is sent: they tell why others are.
const SHORT_REPORT_BYTES: usize = 16 << 10;

impl ReplyRouter {
    /// Begins a report of all cores whose reply goes into that of an EXEC. Returns its gathering.
    pub(crate) fn gather_for_exec(&mut self, exec: Committed, report: Report) -> u32 {
        const INFO: CommandId = CommandId::named("info").expect("it is in the table");
        let Gathering { conn, place, .. } = *self.gatherings.get_mut(exec.gathering);
        let mut gathering =
            Gathering::new(conn, place, INFO, Protocol::Resp2, Shape::Cores(report), self.cores.into());
        gathering.exec = Some(Box::new(exec));
        self.gatherings.insert(gathering)
    }

    fn finish_for_exec(&mut self, exec: &Committed, flight: u32, encoded: Vec<u8>) {
        self.gatherings.get_mut(exec.gathering).plan().expect("it is an EXEC").resolve_info(encoded);
        self.flights.release(flight);
        self.finish_exec(exec);
    }

    /// Takes the answer of a core to a question.
    pub fn deliver_answer(&mut self, gathering: u32, part: u32, bytes: &[u8]) {
        let has_room = bytes.len() <= SHORT_REPORT_BYTES
            || self.admits_part(Waiter::Part { gathering, part }, bytes.len());
        let whole = self.gatherings.get_mut(gathering);
        let before = whole.held_bytes();
        let step = whole.answer(part, has_room.then_some(bytes));
        self.gathered_bytes = self.gathered_bytes + whole.held_bytes() - before;
        if step == Step::Whole {
            self.reports.push(gathering);
        }
    }

    /// What the cores answered to a report whose last answer came. `None`: there was no room for it.
    pub fn take_report(&mut self, gathering: u32) -> Option<(Report, Vec<Vec<u8>>)> {
        let whole = self.gatherings.get_mut(gathering);
        self.gathered_bytes -= whole.held_bytes();
        whole.report()
    }

    /// Fills the place of a report that was put together elsewhere.
    pub fn finish_report(&mut self, gathering: u32, flight: u32, encoded: &[u8]) {
        let whole = self.gatherings.remove(gathering);
        if let Some(exec) = &whole.exec {
            return self.finish_for_exec(exec, flight, encoded.to_vec());
        }
        let taken = self
            .conns
            .get(whole.conn)
            .is_some_and(|connection| connection.reply_bytes() <= UNSENT_BYTES_CROWDED);
        let admitted =
            (taken && encoded.len() <= SHORT_REPORT_BYTES) || self.admits(whole.conn, encoded.len());
        self.counters.replies_refused += u64::from(!admitted);
        self.fill_counted(whole.conn, whole.place, flight, |encoder| {
            if admitted { encoder.raw(encoded) } else { refuse(encoder) }
        });
    }

    /// Refuses a report for whose answers there was no room.
    pub fn refuse_report(&mut self, gathering: u32, flight: u32) {
        let whole = self.gatherings.remove(gathering);
        self.counters.replies_refused += 1;
        if let Some(exec) = &whole.exec {
            let mut encoded = Vec::new();
            refuse(&mut Encoder::new(&mut encoded, Protocol::Resp2));
            return self.finish_for_exec(exec, flight, encoded);
        }
        self.fill_counted(whole.conn, whole.place, flight, refuse);
    }
}
