//! Passes messages and turns to the [snapshots](super::snapshots) of a core's groups.

use pinion_io::Mono;
use pinion_wal::GroupId;

use super::{Groups, Member};
use crate::consensus::peer::{Part, Transfer};
use crate::group::{Event, Rows};

impl Groups {
    /// When a snapshot that comes needs a turn.
    pub(super) fn next_snapshot_deadline(&self) -> Option<Mono> {
        if !self.env.peers.has_company() {
            return None;
        }
        let read = self.env.peers.pieces.has_some().then_some(self.env.now.mono);
        let deadlines = self.busy().filter_map(|member| member.snapshots.next_deadline(self.env.now.mono));
        deadlines.chain(read).min()
    }

    /// Begins the repair of groups in whose tables damage was found. Once in a tick.
    pub(super) fn notice_damage(&mut self) {
        for id in self.env.engine.take_damaged_trees().into_iter().map(|tree| GroupId(tree.0)) {
            let Some(at) = self.position_of(id) else { continue };
            let member = &mut self.members[at];
            let can_be_helped = !member.group.state.is_stopped() && !member.group.node.is_only_voter();
            if can_be_helped
                && matches!(member.group.state.rows(), Rows::Complete | Rows::Adopting)
                && member.group.has_damaged_tables()
            {
                member.group.state.handle(Event::DamageFound);
                self.env
                    .say(format!("group {id} has a damaged table here, and asks another node for its rows"));
                self.wake(at);
            }
        }
    }

    /// Takes what another replica says of a snapshot.
    pub(super) fn receive_transfer(&mut self, transfer: Transfer) {
        let Some(at) = self.position_of(transfer.group) else { return };
        if transfer.to != self.env.layout.replica() || !self.members[at].group.state.is_running() {
            return;
        }
        self.mark(at);
        if matches!(transfer.part, Part::Want) {
            self.wake(at);
        }
        // Only an offer needs the count, which visits all busy groups.
        let copies = if matches!(transfer.part, Part::Offer { .. }) { self.copies() } else { 0 };
        let Member { group, snapshots, .. } = &mut self.members[at];
        if let Some(confirmation) = snapshots.receive(group, &mut self.env, transfer, copies) {
            self.post(at, vec![confirmation]);
        }
    }

    /// Advances the snapshots that groups are receiving.
    pub(super) fn oversee_taken(&mut self) {
        if !self.env.peers.has_company() {
            return;
        }
        for number in 0..self.env.active_groups.busy.len() {
            let at = self.env.active_groups.busy.get(number);
            if !self.members[at].snapshots.are_under_way() {
                continue;
            }
            let (copies, Member { group, snapshots, .. }) = (self.copies(), &mut self.members[at]);
            if let Some(confirmation) = snapshots.go_on_taking(group, &mut self.env, copies) {
                self.snapshots_taken += 1;
                self.post(at, vec![confirmation]);
            }
        }
    }

    /// Snapshots that this core is taking in.
    fn copies(&self) -> usize {
        self.busy().filter(|member| member.snapshots.is_taking()).count()
    }
}
