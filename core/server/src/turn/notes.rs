//! Requests from a core to the coordinators of its siblings. One turn's requests travel as the body
//! of one nudge message. Each is a [shipped script](super::shipping).

use pinion_cluster::exchange::message;
use pinion_runtime::Outbox;
use pinion_state::CoreId;
use pinion_state::operation::Argument;

use super::Core;

#[derive(Default)]
pub(super) struct Notes {
    outgoing: Vec<(CoreId, Vec<u8>)>,
}

impl Notes {
    /// Begins a note. Append its content to the result.
    pub fn begin(&mut self, core: CoreId) -> &mut Vec<u8> {
        let at = self.outgoing.iter().position(|(known, _)| *known == core).unwrap_or_else(|| {
            let mut nudge = Vec::with_capacity(1024);
            message::put_nudge(&mut nudge);
            self.outgoing.push((core, nudge));
            self.outgoing.len() - 1
        });
        &mut self.outgoing[at].1
    }
}

pub(super) fn take<'a, T: Argument<'a>>(input: &mut &'a [u8]) -> T {
    T::take(input).expect("a sibling core has encoded it")
}

impl Core {
    #[inline]
    pub(super) fn send_notes(&mut self, outbox: &mut Outbox) {
        while let Some((core, nudge)) = self.notes.outgoing.pop() {
            outbox.message(core, nudge);
        }
    }

    #[inline(never)]
    pub(super) fn take_notes(&mut self, from: CoreId, nudge: &[u8]) {
        let input = &mut &nudge[1..];
        while !input.is_empty() {
            self.take_script(from, input);
        }
    }
}
