//! How a core follows the catalog, and how the leader of group 0 changes it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use pinion_state::catalog::accounts::Edit;
use pinion_state::catalog::{Catalog, Checkpoint, Delta, Refusal, Request};
use pinion_state::encoding::to_json;
use pinion_state::members::Level;
use pinion_state::{CATALOG_GROUP, Control, CoreId};
use pinion_wal::GroupId;

use super::Groups;
use crate::cluster_view::board::Note;

impl Groups {
    /// The newest catalog that this core has seen. `None` until group 0 is open.
    #[must_use]
    pub const fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.env.catalog()
    }

    /// Rises whenever the catalog or the [layout](Groups::layout) may have changed.
    #[must_use]
    pub const fn catalog_changes(&self) -> u64 {
        self.env.view.version
    }

    /// Sends a request to the leader of the catalog. It is carried out if it arrives while the catalog has
    /// the version that this core knows.
    ///
    /// # Errors
    /// If the request does not fit that version.
    pub fn request(&mut self, request: Request, reason: &str) -> Result<(), Refusal> {
        let mut catalog = self.catalog().map(|catalog| Catalog::clone(catalog)).ok_or(Refusal::Starting)?;
        catalog.request(&request, reason, &self.env.peers.members, 0)?;
        self.env.send_note(Note::Request { version: catalog.version, request, reason: reason.to_owned() });
        Ok(())
    }

    /// A core that has to take a turn, because this one has changed what they share.
    pub fn next_to_wake(&mut self) -> Option<CoreId> {
        let Some(next) = self.env.view.to_wake.checked_sub(1) else {
            let helped = || self.env.engine.next_to_wake().map(|core| CoreId(core as u16));
            return self.env.view.called.pop().or_else(helped);
        };
        self.env.view.to_wake = next;
        Some(CoreId(self.env.view.to_wake))
            .filter(|core| *core != self.env.core)
            .or_else(|| self.next_to_wake())
    }

    /// Posts what this core has found at its start. `names` are those of the data directory.
    pub(super) fn open_board(&mut self, names: &[String]) {
        let found = names.iter().filter_map(|name| Checkpoint::of_dir(name));
        let own: Vec<_> =
            found.filter(|it| self.env.layout.core_of(GroupId(it.target)) == self.env.core).collect();
        let founded = (self.env.core == CoreId(0)).then(|| Arc::new(Catalog::founded(&self.env.layout)));
        let catalog = self.applied_catalog().cloned().or(founded);
        self.env.post_on_board(false, |posted| {
            posted.checkpoints.extend(own);
            posted.catalog = catalog.or(posted.catalog.take());
        });
        self.look_at_board();
        if self.env.core == CoreId(0) {
            self.open_accounts();
        }
    }

    fn applied_catalog(&self) -> Option<&Arc<Catalog>> {
        let first = self.members.first().filter(|member| member.group.id == CATALOG_GROUP)?;
        first.group.machine.apply.state().catalog.as_ref()
    }

    /// Posts the catalog if this core has applied a newer one.
    #[inline]
    pub(super) fn publish_catalog(&mut self) {
        let is_newer =
            |applied: &&Arc<Catalog>| self.catalog().is_none_or(|known| known.version < applied.version);
        if let Some(catalog) = self.applied_catalog().filter(is_newer).cloned() {
            self.env.post_on_board(false, |posted| posted.catalog = Some(catalog));
        }
    }

    /// Takes over what has changed on the board. The layout and the catalog stay the same for a turn.
    #[inline]
    pub(super) fn look_at_board(&mut self) {
        if self.env.board().version() != self.env.view.version {
            self.read_board();
        }
    }

    #[cold]
    fn read_board(&mut self) {
        (self.env.view.version, self.env.view.posted) = self.env.board().read();
        if let Some(layout) = &self.env.view.posted.layout {
            self.env.layout = layout.clone();
        }
        self.lifecycle.is_wanted = true;
        self.env.view.next_look = Some(self.env.now.mono);
        let Some(catalog) = self.catalog().cloned() else { return };
        self.scheduling.follow(&catalog);
        self.follow_election_timeout(&catalog);
        let in_jobs = catalog.running().flat_map(|(_, job)| job.groups());
        let empty = catalog.groups.iter().filter(|(_, record)| record.slots.is_empty()).map(|(id, _)| *id);
        let targets = self.env.view.posted.checkpoints.iter().map(|checkpoint| checkpoint.target);
        let groups = in_jobs.chain(empty).chain(targets);
        for at in groups.filter_map(|group| self.position_of(GroupId(group))).collect::<Vec<_>>() {
            self.env.active_groups.moving.insert(at);
        }
    }

    /// A note of a kind that this version does not know is dropped.
    pub(super) fn receive_note(&mut self, json: &[u8]) {
        match serde_json::from_slice(json) {
            Ok(Note::Report(report)) => self.absorb_report(report),
            Ok(Note::LeaseRequest(request)) => self.grant_lease(request),
            Ok(Note::LeaseAnswer(answer)) => self.take_lease(answer),
            Ok(note) => self.env.board().leave(note),
            Err(_) => {}
        }
    }

    /// Tells the other cores which node leads the catalog. As that leader, logs what the notes change.
    pub(super) fn keep_catalog(&mut self) {
        let first = self.members.first().filter(|member| member.group.id == CATALOG_GROUP);
        let leader = first.and_then(|member| member.group.node.leader()).map_or(0, |leader| leader.node().0);
        if self.env.board().leader.load(Relaxed) != leader {
            self.env.board().leader.store(leader, Relaxed);
        }
        if self.env.board().has_notes() {
            self.take_notes();
        }
    }

    #[cold]
    fn take_notes(&mut self) {
        let Some(at) = self.position_of(CATALOG_GROUP) else { return drop(self.env.board().take_notes()) };
        let moment = self.env.moment(None);
        let group = &self.members[at].group;
        let members = group.configuration.members.clone();
        if !group.leads_ready() || members.level < Level::MIN || self.env.wal.writable().is_err() {
            return drop(self.env.board().take_notes());
        }
        // One delta is in flight at a time.
        let may_propose = !group.has_proposed() && group.node.takes_proposals();
        let Some((base, time_ms)) = may_propose.then(|| group.stamps_for_control(&moment)).flatten() else {
            return;
        };
        let logged = self.applied_catalog().cloned();
        let before = logged.clone().unwrap_or_else(|| Arc::new(Catalog::founded(&self.env.layout)));
        let mut next = Catalog::clone(&before);
        let (mut requests, notes) = (0, self.env.board().take_notes());
        let is_scheduling = notes.contains(&Note::Schedule);
        let accounts = self.applied_accounts().cloned().unwrap_or_default();
        let mut edits = Vec::<Edit>::new();
        for note in notes {
            match note {
                // One request per version, so that a repeated request cannot start a second job.
                Note::Request { version, request, reason } if version == before.version && requests == 0 => {
                    requests += usize::from(next.request(&request, &reason, &members, time_ms).is_ok());
                }
                Note::Progress(progress) => next.advance(progress, time_ms),
                // Only one edit can make the next version.
                Note::Edit(edit) if edit.ticket.is_some() && edits.iter().any(|it| it.ticket.is_some()) => {}
                Note::Edit(edit) if accounts.accepts(&edit) => edits.push(edit),
                _ => {}
            }
        }
        if is_scheduling {
            self.schedule(&mut next, time_ms);
        }
        let mut delta = Delta::default();
        if next != *before {
            assert!(next.is_whole(), "a slot has no owner, or two");
            delta = Delta::between(&logged.unwrap_or_default(), &next);
        }
        delta.accounts = edits;
        if delta != Delta::default() {
            let delta = to_json(&delta);
            self.members[at].group.propose_control(&Control::Catalog { delta: &delta }, base, time_ms);
            self.mark(at);
        }
    }
}
