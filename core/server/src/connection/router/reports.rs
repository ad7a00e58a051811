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

    /// Delivers an encoded report. `None` stands for one whose answers did not fit in memory.
    pub fn finish_report(&mut self, gathering: u32, flight: u32, encoded: Option<&[u8]>) {
        let Gathering { conn, place, exec, .. } = self.gatherings.remove(gathering);
        let is_reading = self.conns.get(conn).is_some_and(|it| it.reply_bytes() <= UNSENT_BYTES_CROWDED);
        let encoded = encoded.filter(|it| {
            exec.is_some() || is_reading && it.len() <= SHORT_REPORT_BYTES || self.admits(conn, it.len())
        });
        self.counters.replies_refused += u64::from(encoded.is_none());
        let encode = |encoder: &mut Encoder<'_>| match encoded {
            Some(encoded) => encoder.raw(encoded),
            None => refuse(encoder),
        };
        let Some(exec) = exec else { return self.fill_counted(conn, place, flight, encode) };
        let mut reply = Vec::new();
        encode(&mut Encoder::new(&mut reply, Protocol::Resp2));
        self.gatherings.get_mut(exec.gathering).plan().expect("it is an EXEC").resolve_info(reply);
        self.flights.release(flight);
        self.finish_exec(&exec);
    }
}
