//! Core 0 follows the shared [accounts](pinion_state::catalog::accounts), renews the node's lease on them, and imports
//! its files. As the leader of group 0, it grants the leases. `docs/internals/replication.md` explains the
//! protocol.

mod grants;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use grants::Grants;
use pinion_io::{Mono, planted};
use pinion_state::catalog::accounts::{
    ACCOUNT_BYTES_MAX, ACCOUNT_LEASE_MS, Accounts, DEFAULT_USER, EDIT_RETRY_MS, Edit, Files,
};
use pinion_state::encoding::to_json;
use pinion_state::limits::CLOCK_DRIFT_PERCENT_MAX;
use pinion_state::{CATALOG_GROUP, NodeId};
use pinion_wal::LogIndex;

use super::Groups;
use crate::cluster_view::accounts::Import;
use crate::cluster_view::board::{LeaseAnswer, LeaseRequest, Note};
use crate::consensus::peer::{Outgoing, Said, Urgency};

/// How long a node relies on a lease. Its clock may be slower than the leader's.
const HELD_MS: u64 = ACCOUNT_LEASE_MS * (100 - CLOCK_DRIFT_PERCENT_MAX) / (100 + CLOCK_DRIFT_PERCENT_MAX);
/// The interval between two renewals. The rest of a lease outlasts two elections.
const RENEWAL_MS: u64 = 500;
/// A request without a grant is repeated after this time.
const RETRY_MS: u64 = 100;
/// The interval between two requests while a client waits for a change.
const POLL_MS: u64 = 5;
/// A client counts as waiting for this long after its core last looked.
const AWAITED_MS: u64 = 20;
/// A replacement by the files is given up after this time. Later, it could undo changes that its operator has not seen.
const REPLACEMENT_MS_MAX: u64 = 60_000;
/// The log reports an import that has waited this long.
const IMPORT_OVERDUE_MS: u64 = 10_000;
/// A log line names this many entries.
const NAMES_SHOWN: usize = 5;
const NEVER: Mono = Mono(u64::MAX);

/// The state of core 0.
#[derive(Default)]
pub(super) struct Keeper {
    published: Option<Arc<Accounts>>,
    /// When that version was first published.
    published_at: Mono,
    /// The version of the member list in group 0, and when this process first saw it.
    members_version: u64,
    members_changed_at: Option<Mono>,
    /// The version by which all threads of the node judge new requests.
    installed: u64,
    /// The version that all cores have also applied to their blocked clients.
    enforced: u64,
    /// The version that a restart would find.
    stored: u64,
    /// The next such version, and the log index that a flush must reach.
    storing: Option<(u64, LogIndex)>,
    /// The last request. The next one leaves at once if a version in it has changed.
    asked: Option<LeaseRequest>,
    is_granted: bool,
    next_edit: Mono,
    /// When a waiting replacement is given up.
    replacement_end: Option<Mono>,
    /// When a waiting import is reported as overdue.
    import_due: Option<Mono>,
    /// The names that the running import has asked to change.
    imported: Vec<String>,
    grants: Option<Grants>,
}

impl Groups {
    /// Sends an edit to the leader of group 0. It may be lost.
    pub fn edit_accounts(&mut self, mut edit: Edit) {
        edit.is_everywhere |= !self.env.peers.has_company();
        self.env.send_note(Note::Edit(edit));
    }

    /// Notes that the node judges requests by this version. Wakes the other cores, which then close the
    /// connections of deleted users.
    pub fn note_accounts_installed(&mut self, version: u64) {
        self.keeper.installed = version;
        self.end_service_without_lease();
        self.env.view.to_wake = self.env.layout.cores;
    }

    pub(super) fn applied_accounts(&self) -> Option<&Arc<Accounts>> {
        let first = self.members.first().filter(|member| member.group.id == CATALOG_GROUP)?;
        first.group.machine.apply.state().accounts.as_ref()
    }

    /// Publishes the accounts that core 0 has found at its start.
    pub(super) fn open_accounts(&mut self) {
        if self.applied_accounts().is_some() {
            self.env.peers.cluster_view.accounts.require_lease();
        }
        self.publish_accounts();
        self.end_service_without_lease();
    }

    fn publish_accounts(&mut self) {
        let is_new = |applied: &&Arc<Accounts>| {
            let known = self.keeper.published.as_ref();
            known.is_none_or(|known| known.version <= applied.version && !Arc::ptr_eq(known, applied))
        };
        if let Some(accounts) = self.applied_accounts().filter(is_new).cloned() {
            let shared = &self.env.peers.cluster_view.accounts;
            if accounts.is_everywhere {
                shared.require_lease();
            }
            shared.publish(accounts.clone());
            if self.keeper.published.as_ref().is_none_or(|known| known.version < accounts.version) {
                self.keeper.published_at = self.env.now.mono;
            }
            (self.keeper.published, self.keeper.next_edit) = (Some(accounts), Mono(0));
        }
    }

    /// While a running cluster begins to share its users, a node serves on until its first lease. It confirms no
    /// version before that.
    fn end_service_without_lease(&self) {
        let cluster_view = &self.env.peers.cluster_view;
        if !self.env.peers.has_company() {
            cluster_view.accounts.settle(self.keeper.enforced);
        } else if cluster_view.accounts.lease_end() == NEVER && cluster_view.accounts.is_lease_required() {
            cluster_view.accounts.set_lease_end(self.env.now.mono);
        }
    }

    /// The node will not use an older version again.
    fn confirmed_accounts(&self) -> u64 {
        let is_bound = self.env.peers.cluster_view.accounts.lease_end() != NEVER;
        if is_bound { self.keeper.stored.min(self.keeper.enforced) } else { 0 }
    }

    /// Runs at the end of each turn of core 0.
    #[inline]
    pub(super) fn keep_accounts(&mut self) {
        if self.applied_accounts().is_some()
            || self.keeper.published.is_some()
            || self.env.peers.cluster_view.accounts.is_expected()
        {
            self.follow_accounts();
        }
    }

    #[inline(never)]
    fn follow_accounts(&mut self) {
        self.publish_accounts();
        self.follow_member_list();
        self.store_accounts();
        if self.keeper.enforced < self.keeper.installed {
            self.keeper.enforced = self.env.peers.cluster_view.accounts.enforced(self.env.layout.cores);
        }
        let now = self.env.now.mono;
        if self.next_lease_request().is_some_and(|at| at <= now) {
            self.request_lease();
        }
        self.end_service_without_lease();
        if self.env.peers.cluster_view.accounts.has_import() {
            self.import_files();
        }
    }

    /// A removed member got its last lease before its removal was committed, and so before this node saw that.
    fn follow_member_list(&mut self) {
        let Some(is_everywhere) = self.applied_accounts().map(|it| it.is_everywhere) else { return };
        let version = self.members[0].group.configuration.members.version;
        if std::mem::replace(&mut self.keeper.members_version, version) != version && is_everywhere {
            self.keeper.members_changed_at = Some(self.env.now.mono);
        }
    }

    /// Flushes group 0 after a change. The log may not record that the change was committed.
    fn store_accounts(&mut self) {
        let Some(version) = self.applied_accounts().map(|accounts| accounts.version) else { return };
        if version <= self.keeper.stored {
            return;
        }
        let group = &mut self.members[0].group;
        let (version, index) = *self.keeper.storing.get_or_insert((version, group.machine.applied().index));
        if group.machine.apply.tree().flushed_index() >= index || planted::is("users-confirmed-unstored") {
            (self.keeper.stored, self.keeper.storing) = (version, None);
        } else {
            self.env.request_seal(group);
        }
    }

    fn next_lease_request(&self) -> Option<Mono> {
        let (Keeper { installed, asked, is_granted, .. }, stored) = (&self.keeper, self.confirmed_accounts());
        let installed = *installed;
        if installed == 0 || !self.env.peers.has_company() {
            return None;
        }
        let Some(asked) = asked.filter(|asked| (asked.installed, asked.stored) == (installed, stored)) else {
            return Some(self.env.now.mono);
        };
        let is_recent = |at: Mono| Mono(asked.sent) < at.plus_millis(AWAITED_MS);
        let is_awaited = self.env.peers.cluster_view.accounts.awaited_at().is_some_and(is_recent);
        let pause_ms = match is_granted {
            true if is_awaited => POLL_MS,
            true => RENEWAL_MS,
            false => RETRY_MS,
        };
        Some(Mono(asked.sent).plus_millis(pause_ms))
    }

    /// When core 0 must attend to the accounts.
    pub(super) fn next_look_at_accounts(&self) -> Option<Mono> {
        let version = self.keeper.published.as_ref()?.version;
        let (shared, now) = (&self.env.peers.cluster_view.accounts, self.env.now.mono);
        let is_confirming = self.keeper.stored < version || self.keeper.enforced < self.keeper.installed;
        let confirming = is_confirming.then(|| now.plus_millis(POLL_MS));
        let is_importing = shared.has_import() && now < shared.lease_end();
        let import = is_importing.then(|| self.keeper.next_edit.max(now.plus_millis(POLL_MS)));
        [self.next_lease_request(), confirming, import].into_iter().flatten().min()
    }

    fn request_lease(&mut self) {
        let (installed, stored) = (self.keeper.installed, self.confirmed_accounts());
        let (node, life, sent) = (self.env.layout.node.0, self.env.peers.life, self.env.now.mono.0);
        let request = LeaseRequest { node, life, sent, installed, stored };
        (self.keeper.asked, self.keeper.is_granted) = (Some(request), false);
        // A replica with a damaged log takes no part in Raft, but its node still forwards requests.
        let stopped = self.members.first().map(|member| &member.group).filter(|it| it.state.is_stopped());
        let overheard = stopped.and_then(|group| group.overheard?.0.by);
        match overheard.unwrap_or(NodeId(self.env.board().leader.load(Relaxed))) {
            NodeId(0) => {}
            leader if leader == self.env.layout.node => self.grant_lease(request),
            leader => self.send_urgent_note(leader, &Note::LeaseRequest(request)),
        }
    }

    /// A lease must not wait behind log entries.
    fn send_urgent_note(&mut self, to: NodeId, note: &Note) {
        let frame = Said::Note(self.env.layout.node, to_json(note).into()).to(to);
        self.env.peers.outgoing.push(Outgoing { urgency: Urgency::Heartbeat, ..frame });
    }

    /// Answers a member, if this core leads group 0 under its own lease.
    pub(super) fn grant_lease(&mut self, request: LeaseRequest) {
        let (now, node) = (self.env.now.mono, NodeId(request.node));
        let Some(accounts) = self.applied_accounts().cloned() else { return };
        self.follow_member_list();
        let group = &self.members[0].group;
        let members = &group.configuration.members;
        if !group.holds_lease(now) || !members.has(node) {
            return;
        }
        let (term, nodes) = (group.node.term(), || members.all().map(|replica| replica.node()));
        self.keeper.grants.take_if(|grants| grants.term != term);
        let is_published = self.keeper.published.as_ref().is_some_and(|it| it.version == accounts.version);
        let newest = (accounts.version, if is_published { self.keeper.published_at } else { now });
        let grants = self.keeper.grants.get_or_insert_with(|| {
            Grants::new(term, nodes(), newest, now).with_former_member(self.keeper.members_changed_at)
        });
        // A committed entry may hold a newer version, which a follower has applied already.
        let is_granted =
            request.installed == accounts.version && group.machine.applied().index >= group.node.committed();
        grants.note(node, request.stored, is_granted.then_some(accounts.version), now);
        let is_everywhere = accounts.is_everywhere || nodes().all(|node| grants.has_stored(node));
        let settled = if is_everywhere { grants.oldest_in_use(now).unwrap_or(accounts.version) } else { 0 };
        if is_everywhere && !accounts.is_everywhere {
            self.edit_accounts(Edit { base: accounts.version, is_everywhere, ..Edit::default() });
        }
        let answer = LeaseAnswer { life: request.life, sent: request.sent, is_granted, settled };
        if node == self.env.layout.node {
            self.take_lease(answer);
        } else {
            self.send_urgent_note(node, &Note::LeaseAnswer(answer));
        }
    }

    pub(super) fn take_lease(&mut self, answer: LeaseAnswer) {
        if answer.life != self.env.peers.life {
            return;
        }
        let shared = &self.env.peers.cluster_view.accounts;
        shared.settle(answer.settled);
        if answer.is_granted {
            let held_ms = if planted::is("users-without-lease") { 1 << 32 } else { HELD_MS };
            let (old, new) = (shared.lease_end(), Mono(answer.sent).plus_millis(held_ms));
            shared.set_lease_end(if old == NEVER { new } else { old.max(new) });
            self.keeper.is_granted |= self.keeper.asked.is_some_and(|asked| asked.sent == answer.sent);
        }
    }

    /// Sends the edit that the files call for. The import ends when they call for none.
    fn import_files(&mut self) {
        let (cluster_view, now) = (self.env.peers.cluster_view.clone(), self.env.now.mono);
        let Some((before, files, import)) = cluster_view.accounts.import() else { return };
        if matches!(import, Import::Replace)
            && *self.keeper.replacement_end.get_or_insert(now.plus_millis(REPLACEMENT_MS_MAX)) <= now
        {
            self.env.say(
                "the users were not replaced, because group 0 does not answer. Create LOAD_USERS again"
                    .to_owned(),
            );
            return self.end_import(&files, true);
        }
        if !Arc::ptr_eq(&before, &files)
            && *self.keeper.import_due.get_or_insert(now.plus_millis(IMPORT_OVERDUE_MS)) <= now
        {
            self.keeper.import_due = Some(NEVER);
            self.env.say(
                "the edits of this node's users and access keys are not in force yet, because group 0 does not answer. \
                 See `pinionctl cluster status`, and do not restart this node before they are"
                    .to_owned(),
            );
        }
        let is_due = now < cluster_view.accounts.lease_end() && self.keeper.next_edit <= now;
        let Some(accounts) = self.keeper.published.clone().filter(|_| is_due) else { return };
        let node = self.env.layout.node.0;
        let (changes, refused) = match import {
            Import::Merge(compare) => accounts.merge(node, &before, &files, compare),
            Import::Replace => (accounts.differences(&files), Vec::new()),
        };
        let edit = Edit {
            base: accounts.version,
            ticket: (!changes.is_empty()).then_some(self.env.peers.life),
            source: Some(node),
            agrees: refused.is_empty().then_some(files.scope),
            changes,
            is_everywhere: false,
        };
        let has_failed = !accounts.has_room_for(&edit.changes);
        if has_failed {
            self.env.say(format!(
                "the users and access keys of this node were not imported: the cluster's would exceed {} MiB. Remove some",
                ACCOUNT_BYTES_MAX >> 20
            ));
        } else if accounts.accepts(&edit) {
            self.keeper.next_edit = self.env.now.mono.plus_millis(EDIT_RETRY_MS);
            if !edit.changes.is_empty() {
                self.keeper.imported = edit.changes.keys().cloned().collect();
            }
            return self.edit_accounts(edit);
        } else if !refused.is_empty() {
            self.env.say(format!(
                "this node's requirepass, aclfile or access-keys-file differs from the cluster, and is not in force: {}. \
                 A start deletes nothing and widens no rights, and a reload applies only the edits since the start. Put \
                 the files in force with ACL LOAD, or update them, for example with ACL SAVE",
                list(&refused)
            ));
        }
        if before.scope.default_user
            && !files.scope.default_user
            && accounts.value(DEFAULT_USER) != files.values.get(DEFAULT_USER)
        {
            self.env.say(
                "this node no longer defines the default user, which stays as it is in the cluster. Change it with ACL \
                 SETUSER, or with CONFIG SET requirepass"
                    .to_owned(),
            );
        }
        self.keeper.imported.retain(|name| accounts.value(name) == files.values.get(name));
        if !self.keeper.imported.is_empty() {
            self.env.say(format!(
                "updated from this node's files, for the whole cluster: {}",
                list(&self.keeper.imported)
            ));
        }
        self.end_import(&files, has_failed);
    }

    fn end_import(&mut self, files: &Arc<Files>, has_failed: bool) {
        self.env.peers.cluster_view.accounts.end_import(files, has_failed);
        (self.keeper.replacement_end, self.keeper.import_due, self.keeper.imported) =
            (None, None, Vec::new());
    }
}

fn list(names: &[String]) -> String {
    let shown = names.iter().take(NAMES_SHOWN).map(|name| format!("{name:.80}").escape_debug().to_string());
    Vec::from_iter(shown).join(", ") + if names.len() > NAMES_SHOWN { " and others" } else { "" }
}
