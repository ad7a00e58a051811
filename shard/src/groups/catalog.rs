//! How a core follows the catalog, and how the leader of group 0 changes it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use pinion_wal::Mono;
use pinion_wal::task::Join;

use super::Groups;
use crate::catalog::{Catalog, Checkpoint, Delta, Refusal, Request, to_json};
use crate::consensus::peer::Said;
use crate::members::Level;
use crate::register::board::{Board, Note, Posted};
use crate::{CATALOG_GROUP, Control, CoreId, GroupId, NodeId, Replies};

/// How often a core looks at work whose end nothing announces, in milliseconds.
pub(super) const POLL_MS: u64 = 1;

/// The board as one core has last read it.
#[derive(Default)]
pub(super) struct View {
    pub version: u64,
    pub posted: Posted,
    /// The cores below this number are to be woken.
    to_wake: u16,
    /// When a job needs the next turn.
    pub next_look: Option<Mono>,
    /// The checkpoint that is being removed, and when to look for the next.
    pub removing: Option<(Checkpoint, Join<bool>)>,
    pub next_sweep: Mono,
}

impl Groups {
    /// The newest catalog that this core has seen. `None` until group 0 is open.
    #[must_use]
    pub const fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.view.posted.catalog.as_ref()
    }

    /// Rises whenever the catalog or the [layout](Groups::layout) may have changed.
    #[must_use]
    pub const fn catalog_changes(&self) -> u64 {
        self.view.version
    }

    /// Sends a request to the leader of the catalog. It is carried out if it arrives while the catalog has
    /// the version that this core knows.
    ///
    /// # Errors
    /// If the request does not fit that version.
    pub fn request(&mut self, request: Request, reason: &str) -> Result<(), Refusal> {
        let mut catalog = self.catalog().map(|catalog| Catalog::clone(catalog)).ok_or(Refusal::Level)?;
        catalog.request(&request, reason, &self.peers.members, 0)?;
        self.send_note(Note::Request { version: catalog.version, request, reason: reason.to_owned() });
        Ok(())
    }

    /// A core that has to take a turn, because this one has changed what they share.
    pub fn next_to_wake(&mut self) -> Option<CoreId> {
        self.view.to_wake = self.view.to_wake.checked_sub(1)?;
        Some(CoreId(self.view.to_wake)).filter(|core| *core != self.core).or_else(|| self.next_to_wake())
    }

    /// The catalog, unless this node has acted on a newer one before it restarted.
    pub(super) fn current_catalog(&self) -> Option<&Arc<Catalog>> {
        let oldest = self.layout.homes.as_ref().map_or(0, |homes| homes.catalog_version);
        self.catalog().filter(|catalog| catalog.version >= oldest)
    }

    pub(super) fn board(&self) -> &Board {
        &self.peers.register.board
    }

    /// Changes the board. If `is_conditional`, only when this core has seen its newest version.
    pub(super) fn post_on_board(&mut self, is_conditional: bool, change: impl FnOnce(&mut Posted)) -> bool {
        let is_posted = self.board().post(is_conditional.then_some(self.view.version), change);
        if is_posted {
            self.view.to_wake = self.layout.cores;
        }
        is_posted
    }

    /// Posts what this core has found at its start. `names` are those of the data directory.
    pub(super) fn open_board(&mut self, names: &[String]) {
        let found = names.iter().filter_map(|name| Checkpoint::of_dir(name));
        let own: Vec<_> = found.filter(|it| self.layout.core_of(GroupId(it.target)) == self.core).collect();
        let founded = (self.core == CoreId(0)).then(|| Arc::new(Catalog::founded(&self.layout)));
        let catalog = self.applied_catalog().cloned().or(founded);
        self.post_on_board(false, |posted| {
            posted.checkpoints.extend(own);
            posted.catalog = catalog.or(posted.catalog.take());
        });
        self.look_at_board();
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
            self.post_on_board(false, |posted| posted.catalog = Some(catalog));
        }
    }

    /// Takes over what has changed on the board. The layout and the catalog stay the same for a turn.
    #[inline]
    pub(super) fn look_at_board(&mut self) {
        if self.board().version() != self.view.version {
            self.read_board();
        }
    }

    #[cold]
    fn read_board(&mut self) {
        (self.view.version, self.view.posted) = self.board().read();
        if let Some(layout) = &self.view.posted.layout {
            self.layout = layout.clone();
        }
        self.lifecycle.is_wanted = true;
        self.view.next_look = Some(self.now.mono);
        let Some(catalog) = self.catalog().cloned() else { return };
        self.scheduling.follow(&catalog);
        let in_jobs = catalog.running().flat_map(|(_, job)| job.groups());
        let empty = catalog.groups.iter().filter(|(_, record)| record.slots.is_empty()).map(|(id, _)| *id);
        let targets = self.view.posted.checkpoints.iter().map(|checkpoint| checkpoint.target);
        let groups = in_jobs.chain(empty).chain(targets);
        for at in groups.filter_map(|group| self.position_of(GroupId(group))).collect::<Vec<_>>() {
            self.attention.moving.insert(at);
        }
    }

    pub(super) fn send_note(&mut self, note: Note) {
        let leader = NodeId(self.board().leader.load(Relaxed));
        if leader == self.layout.node || !self.peers.has_company() {
            self.board().leave(note);
            self.view.to_wake = self.view.to_wake.max(1);
        } else if leader.0 != 0 {
            self.peers.outgoing.push(Said::Note(self.layout.node, to_json(&note).into()).to(leader));
        }
    }

    /// A note of a kind that this version does not know is dropped.
    pub(super) fn receive_note(&mut self, json: &[u8]) {
        match serde_json::from_slice(json) {
            Ok(Note::Report(report)) => self.absorb_report(report),
            Ok(note) => self.board().leave(note),
            Err(_) => {}
        }
    }

    /// Does the work of this turn on the catalog, on jobs and on the list of groups.
    #[inline]
    pub(super) fn oversee_ranges(&mut self, out: &mut impl Replies) {
        if self.view.next_look.is_some() {
            let looks = [self.run_lifecycle(out), self.sweep_checkpoints(), self.drive_jobs(out)];
            self.view.next_look = looks.into_iter().flatten().min().map(|ms| self.now.mono.plus_millis(ms));
        }
        self.oversee_reports();
        if self.core == CoreId(0) {
            self.keep_catalog();
        }
    }

    pub(super) fn next_look_at_ranges(&self) -> Option<Mono> {
        if self.board().version() != self.view.version {
            return Some(self.now.mono);
        }
        let has_notes = self.core == CoreId(0) && self.board().has_notes();
        let notes = has_notes.then(|| self.now.mono.plus_millis(POLL_MS));
        [self.view.next_look, notes, Some(self.scheduling.next_deadline())].into_iter().flatten().min()
    }

    /// Tells the other cores which node leads the catalog. As that leader, logs what the notes change.
    fn keep_catalog(&mut self) {
        let first = self.members.first().filter(|member| member.group.id == CATALOG_GROUP);
        let leader = first.and_then(|member| member.group.node.leader()).map_or(0, |leader| leader.node().0);
        if self.board().leader.load(Relaxed) != leader {
            self.board().leader.store(leader, Relaxed);
        }
        if self.board().has_notes() {
            self.take_notes();
        }
    }

    #[cold]
    fn take_notes(&mut self) {
        let Some(at) = self.position_of(CATALOG_GROUP) else { return drop(self.board().take_notes()) };
        let moment =
            super::moment(&self.options, &self.word, &self.fetched, &self.peers, self.now.mono, None);
        let group = &self.members[at].group;
        let members = group.configuration.members.clone();
        if !group.leads_ready() || members.level < Level::OPERATIONS || self.wal.writable().is_err() {
            return drop(self.board().take_notes());
        }
        // One delta is in flight at a time.
        let may_propose = !group.has_proposed() && group.node.takes_proposals();
        let Some((base, time_ms)) = may_propose.then(|| group.stamps_for_control(&moment)).flatten() else {
            return;
        };
        let logged = self.applied_catalog().cloned();
        let before = logged.clone().unwrap_or_else(|| Arc::new(Catalog::founded(&self.layout)));
        let mut next = Catalog::clone(&before);
        let (mut requests, notes) = (0, self.board().take_notes());
        let is_scheduling = notes.contains(&Note::Schedule);
        for note in notes {
            match note {
                // One request per version, so that a repeated request cannot start a second job.
                Note::Request { version, request, reason } if version == before.version && requests == 0 => {
                    requests += usize::from(next.request(&request, &reason, &members, time_ms).is_ok());
                }
                Note::Request { .. } | Note::Report(_) | Note::Schedule => {}
                Note::Progress(progress) => next.advance(progress, time_ms),
            }
        }
        if is_scheduling {
            self.schedule(&mut next, time_ms);
        }
        if next != *before {
            assert!(next.is_whole(), "a slot has no owner, or two");
            let delta = to_json(&Delta::between(&logged.unwrap_or_default(), &next));
            self.members[at].group.propose_control(&Control::Catalog { delta: &delta }, base, time_ms);
            self.mark(at);
        }
    }
}
