//! Requests from a core to the coordinators of its siblings. One turn's requests travel as the body
//! of one nudge message.

use std::collections::BTreeSet;

use pinion_cluster::exchange::message;
use pinion_runtime::Outbox;
use pinion_state::CoreId;
use pinion_state::operation::transaction::{Nothing, Recall};
use pinion_state::operation::{Argument, Encode};
use pinion_wal::GroupId;

use super::Core;

/// A group follows. An old lock there holds back requests of the receiver.
const RECALL: u8 = 1;
/// A [shipped script](super::shipping) follows.
pub(super) const SCRIPT: u8 = 2;

#[derive(Default)]
pub(super) struct Notes {
    outgoing: Vec<(CoreId, Vec<u8>)>,
    /// The groups from which this core recalls its requests in the next turn.
    pub recalls: BTreeSet<GroupId>,
}

impl Notes {
    /// Begins a note. Append its content to the result.
    pub fn begin(&mut self, core: CoreId, kind: u8) -> &mut Vec<u8> {
        let at = self.outgoing.iter().position(|(known, _)| *known == core).unwrap_or_else(|| {
            let mut nudge = Vec::with_capacity(1024);
            message::put_nudge(&mut nudge);
            self.outgoing.push((core, nudge));
            self.outgoing.len() - 1
        });
        self.outgoing[at].1.push(kind);
        &mut self.outgoing[at].1
    }
}

pub(super) fn take<'a, T: Argument<'a>>(input: &mut &'a [u8]) -> T {
    T::take(input).expect("a sibling core has encoded it")
}

impl Core {
    #[inline]
    pub(super) fn send_notes(&mut self, outbox: &mut Outbox) {
        while let Some((core, group)) = self.connections.router.wanted_recalls.pop() {
            if core == self.settings.core {
                self.notes.recalls.insert(group);
            } else {
                u64::from(group.0).put(self.notes.begin(core, RECALL));
            }
        }
        while let Some((core, nudge)) = self.notes.outgoing.pop() {
            outbox.message(core, nudge);
        }
    }

    #[inline(never)]
    pub(super) fn take_notes(&mut self, from: CoreId, nudge: &[u8]) {
        let input = &mut &nudge[1..];
        while let Ok(kind) = u8::take(input) {
            match kind {
                RECALL => _ = self.notes.recalls.insert(GroupId(take::<u64>(input) as u32)),
                _ => self.take_script(from, input),
            }
        }
    }

    /// Call it before any request of the turn is queued. The connections whose requests may come back then have
    /// none that follows the recall.
    #[cold]
    pub(super) fn recall_requests(&mut self) {
        self.sender().fence_all();
        let link = self.coordinator.link.clone();
        for group in std::mem::take(&mut self.notes.recalls) {
            drop(link.read(group, 0, Recall { nothing: Nothing::default() }.encode()));
        }
        link.take_requests().iter().for_each(|request| self.send_request(request));
    }
}
