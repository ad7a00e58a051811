//! Nodes that come and go: the catalog group decides who is a member, and the leader of every group leads it there, step by step.
//!
//! A change of the list is a change of the catalog group's own [configuration](pinion_state::Configuration). When that is committed the other
//! cores of the node read the new list, and all nodes do so as they apply it; from then on every leader proposes the
//! [next step](pinion_state::Configuration::next) of its group until exactly the members vote.

use std::sync::Arc;

use pinion_io::Mono;
use pinion_state::layout::FIRST_INCARNATION;
use pinion_state::limits::{ATTENDED_TICKS, NODES_MAX, READERS_MAX, TICK_MS};
use pinion_state::members::{Level, Members};
use pinion_state::placement::{Order, Refusal};
use pinion_state::{CATALOG_GROUP, Configuration, FIRST_DATA_GROUP, Halt, HaltCause, NodeId, ReplicaId};
use pinion_wal::{GroupId, LogIndex, Term};
use raft::eraftpb::HardState;

use super::Groups;
use crate::group::Group;

/// How long the first rise of the level waits for silent members. The nodes of a new cluster connect within
/// this time, so that it begins at the highest level.
const SILENT_WAIT_MS: u64 = 3_000;

/// Why a change of the list of members was not begun.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unchanged {
    /// Another node has to be asked, or the same one later.
    #[error("this node does not lead the catalog, or changes it already: try again")]
    Later,
    /// There is no such member.
    #[error("there is no member {0:012x}")]
    Unknown(u64),
    /// Somebody must be left.
    #[error("the last member stays")]
    Last,
    /// The cluster has as many as it can.
    #[error("a cluster has {NODES_MAX} nodes at most: take one out first")]
    Full,
    /// Who wants to join cannot do what the members may ask of it.
    #[error("level {} is in force in the cluster, and the new node lacks it: start it with a newer program", .0.0)]
    Level(Level),
    /// Another read replica is not possible.
    #[error("a cluster has at most {READERS_MAX} read replicas")]
    Readers,
    /// Its replacement would vote.
    #[error(
        "node {0:012x} is a read replica: remove it with `pinionctl cluster remove`, and join with --read-replica yes"
    )]
    ReplacesReader(u64),
}

impl Groups {
    /// Who belongs to the cluster, as far as this node knows.
    #[must_use]
    pub const fn cluster_members(&self) -> &Arc<Members> {
        &self.env.peers.members
    }

    /// The nodes that vote in the catalog, if this core leads it.
    #[must_use]
    pub fn catalog_voters(&self) -> Option<Vec<u64>> {
        let catalog = self.member(CATALOG_GROUP).filter(|member| member.group.node.is_leader())?;
        Some(catalog.group.configuration.voters.iter().map(|voter| voter.node().0).collect())
    }

    /// Groups whose voters are not yet the members, as far as this node knows either.
    #[must_use]
    pub fn groups_changing(&self) -> usize {
        self.members.iter().filter(|member| self.env.is_changing(&member.group)).count()
            + self.vacancies.count_changing(&self.env)
    }

    /// Begins to take a node into the cluster, in the place of another one if `replaces` says so. For the core that has the catalog, on the
    /// node that leads it. It is a member when [`Groups::cluster_members`] says so; asking again does no harm.
    ///
    /// # Errors
    /// Why nothing was begun.
    pub fn admit(&mut self, node: NodeId, replaces: Option<NodeId>) -> Result<(), Unchanged> {
        self.change_members(|members| {
            if members.has(node) {
                return Ok(false);
            }
            if let Some(gone) = replaces {
                if members.is_reader(gone) {
                    return Err(Unchanged::ReplacesReader(gone.0));
                }
                take_out(members, gone)?;
            }
            if members.all().count() >= NODES_MAX {
                return Err(Unchanged::Full);
            }
            members.replicas.push(ReplicaId::new(node, FIRST_INCARNATION));
            members.replicas.sort_unstable();
            Ok(true)
        })
    }

    /// Begins to take a node into the cluster as a read replica. As [`Groups::admit`].
    ///
    /// # Errors
    /// Why nothing was begun.
    pub fn admit_reader(&mut self, node: NodeId) -> Result<(), Unchanged> {
        self.change_members(|members| {
            if members.has(node) {
                return Ok(false);
            }
            if members.all().count() >= NODES_MAX {
                return Err(Unchanged::Full);
            }
            if members.readers.len() >= READERS_MAX {
                return Err(Unchanged::Readers);
            }
            members.readers.push(ReplicaId::new(node, FIRST_INCARNATION));
            members.readers.sort_unstable();
            Ok(true)
        })
    }

    /// Begins to take a node out of the cluster. As [`Groups::admit`].
    ///
    /// # Errors
    /// Why nothing was begun.
    pub fn dismiss(&mut self, node: NodeId) -> Result<(), Unchanged> {
        self.change_members(|members| {
            if !members.has(node) {
                return Ok(false);
            }
            take_out(members, node)?;
            if members.replicas.is_empty() { Err(Unchanged::Last) } else { Ok(true) }
        })
    }

    /// Whether a node of this level may be [admitted](Groups::admit) at this moment (M1).
    ///
    /// # Errors
    /// When it lacks the level in force.
    pub fn check_level(&self, level: Level) -> Result<(), Unchanged> {
        let in_force = self.env.peers.cluster_view.members().level;
        if level < in_force { Err(Unchanged::Level(in_force)) } else { Ok(()) }
    }

    /// Begins to raise the level to the highest that every member supports, if this core leads the
    /// catalog (M1). `level_of` returns `None` for a node that is silent. A joining node is a member
    /// before it is a learner of any group, and the list changes once at a time, so none is missed.
    ///
    /// Below [`Level::MIN`] the cluster serves nothing, so it must not wait for a dead node. Once a
    /// majority of the voters runs this release, that level comes into force without the silent members.
    pub fn raise_level(&mut self, level_of: &dyn Fn(NodeId) -> Option<Level>) {
        let Some(catalog) = self.member(CATALOG_GROUP).map(|member| &member.group) else { return };
        let now = &catalog.configuration;
        let is_urgent = now.members.level < Level::MIN;
        if !(is_urgent || now.is_settled()) || self.env.wal.writable().is_err() {
            return;
        }
        let current = now.voters.iter().filter(|voter| level_of(voter.node()) >= Some(Level::OWN));
        let skips_silent = is_urgent
            && 2 * current.count() > now.voters.len()
            && catalog.ready_before(Mono(self.env.now.mono.0.saturating_sub(SILENT_WAIT_MS * 1_000_000)));
        let assumed = if skips_silent { Level::MIN } else { Level(0) };
        // The next turn repeats a change that cannot begin now.
        let _ = self.change_members(|members| {
            let levels = members.all().map(|replica| level_of(replica.node()).unwrap_or(assumed));
            let (before, lowest) = (members.level, levels.min().unwrap_or_default());
            members.level = before.max(lowest);
            Ok(members.level > before)
        });
    }

    /// Whether the level has risen to [`Level::MIN`], in the cluster and in the groups that this core leads.
    #[must_use]
    pub fn has_minimum_level(&self) -> bool {
        let lags = |group: &Group| group.node.is_leader() && group.configuration.members.level < Level::MIN;
        self.env.peers.cluster_view.level() >= Level::MIN
            && !self.members.iter().any(|member| member.group.state.is_running() && lags(&member.group))
    }

    pub(super) fn change_members(
        &mut self,
        change: impl FnOnce(&mut Members) -> Result<bool, Unchanged>,
    ) -> Result<(), Unchanged> {
        let at = self.position_of(CATALOG_GROUP).ok_or(Unchanged::Later)?;
        let group = &self.members[at].group;
        // M4: whoever changes it has seen the last change. One that waits for a learner need not come to its end: that may be lost.
        if !group.leads_ready() || !group.node.takes_changes() || !group.configuration.outgoing.is_empty() {
            return Err(Unchanged::Later);
        }
        let mut members = group.configuration.members.clone();
        if !change(&mut members)? {
            return Ok(());
        }
        members.version += 1;
        let next = group
            .configuration
            .next(&members, self.env.layout.rule(CATALOG_GROUP), |_| false)
            .expect("the list is another one");
        if self.env.propose_configuration(&mut self.members[at].group, &next) {
            Ok(())
        } else {
            Err(Unchanged::Later)
        }
    }

    /// Begins to change the replicas of a data group that leads here, if its configuration is still that with the index `seen` (M4).
    ///
    /// # Errors
    /// Why nothing was begun.
    pub fn place(&mut self, id: GroupId, seen: LogIndex, order: Order) -> Result<(), Refusal> {
        if id < FIRST_DATA_GROUP {
            return Err(Refusal::System);
        }
        let at = self.position_of(id).ok_or(Refusal::Later)?;
        let (group, now) = (&self.members[at].group, &self.members[at].group.configuration);
        let is_current =
            now.outgoing.is_empty() && !self.env.leader_lags(group) && self.env.members_of(now).is_some();
        if !group.leads_ready()
            || !group.node.takes_changes()
            || !is_current
            || self.env.wal.writable().is_err()
        {
            return Err(Refusal::Later);
        }
        if now.index != seen {
            return Err(Refusal::Outdated(now.index.0));
        }
        // Only a group that is awake, and has led for a few ticks, knows who answers.
        if self.members[at].sleep.is_asleep()
            || self.members[at].sleep.is_hushed()
            || !group.ready_before(Mono(self.env.now.mono.0.saturating_sub(3 * TICK_MS * 1_000_000)))
        {
            self.members[at].used.attended_ticks = ATTENDED_TICKS;
            self.wake(at);
            return Err(Refusal::Later);
        }
        let placement = order
            .apply(&self.env.with_members(group), |replica| group.is_well(replica, self.env.now.mono))?;
        let next = Configuration { placement: Some(placement), ..now.clone() };
        if self.env.propose_configuration(&mut self.members[at].group, &next) {
            Ok(())
        } else {
            Err(Refusal::Later)
        }
    }

    /// Moves some voter of a group that leads here to some member without a replica, for simulations. Answers whether that has begun.
    pub fn move_any(&mut self, id: GroupId, number: usize) -> bool {
        let Some(now) = self.member(id).map(|member| &member.group.configuration) else { return false };
        let free: Vec<_> = self.env.audience(now).iter().filter(|member| !now.has(**member)).collect();
        let Some(to) = free.get(number / now.voters.len() % free.len().max(1)) else { return false };
        let order = Order::Move(now.voters[number % now.voters.len()].node(), to.node());
        self.place(id, now.index, order).is_ok()
    }

    /// Looks whether other nodes have come or gone since the last turn.
    pub(super) fn look_at_members(&mut self) {
        if let Some(earlier) = self.env.peers.follow_cluster_view() {
            self.note_new_members(&earlier);
            // Groups that lead alone have not ticked so far.
            if self.env.peers.members.has_others_than(self.env.layout.replica()) {
                self.env.peers.get_company(self.env.now.mono);
            } else {
                (0..self.members.len()).for_each(|at| self.mark(at));
            }
            self.wake_all();
        }
    }

    /// Tells the other cores once a new member has each group of this core that has only one voter. Once in a tick.
    pub(super) fn note_first_copies(&mut self) {
        let version = self.env.peers.members.version;
        if self.env.peers.copied_version == Some(version) {
            return;
        }
        let lacks_copy = |group: &Group| {
            let now = &group.configuration;
            let mut joiners = now.learners.iter().filter(|it| !now.keeps_learning(**it)).peekable();
            self.env.lags(now)
                || (joiners.peek().is_some() && !joiners.any(|it| group.has_copy(*it, now.index)))
        };
        let mut awake = self.env.active_groups.awake.iter().map(|at| &self.members[at].group);
        if !awake.any(|group| {
            group.node.is_only_voter()
                && group.state.is_running()
                && group.outside.is_none()
                && lacks_copy(group)
        }) {
            self.env.peers.cluster_view.note_copied(self.env.core, version);
            self.env.peers.copied_version = Some(version);
        }
    }

    /// Proposes the next step of a group towards the members that it shall have.
    pub(super) fn follow_members(&mut self, at: usize) {
        let group = &self.members[at].group;
        let (has, wanted) = (&group.configuration.members, &self.env.peers.members);
        let is_there = group.configuration.is_settled()
            && !self.env.leader_lags(group)
            && has.level >= wanted.level
            && (has.version > wanted.version || has.time_shift_ms == wanted.time_shift_ms);
        if is_there || !group.leads_ready() || !group.node.takes_changes() || self.env.wal.writable().is_err()
        {
            return;
        }
        let (configuration, node) = (self.env.with_members(group), &group.node);
        let keeps_up = |replica| replica == node.replica() || group.has_caught_up(replica);
        let (rule, shares) = (self.rule(group.id), !self.scheduler_fills_new_members());
        let Some(next) = configuration.next_sharing(&self.env.peers.members, rule, shares, keeps_up) else {
            return;
        };
        let changes_voters = !configuration.outgoing.is_empty() || !next.outgoing.is_empty();
        if changes_voters && !group.may_rely_on(&next.voters, self.env.now.mono) {
            return;
        }
        // A second voter makes the cluster depend on its node. That node must first have all groups, or its failure
        // would stop the cluster during the whole copy.
        let is_copied =
            || self.env.peers.cluster_view.cores_copied(wanted.version) == usize::from(self.env.layout.cores);
        if changes_voters && node.is_only_voter() && !is_copied() {
            return;
        }
        let stays = next.voters.contains(&self.env.layout.replica()) || !next.outgoing.is_empty();
        if stays {
            self.env.propose_configuration(&mut self.members[at].group, &next);
            return;
        }
        // This leader loses its vote. A voter with a faulty disk may be unable to campaign, and each failed
        // transfer pauses the group.
        let can_lead = |voter| !group.has_faulty_disk(voter);
        let heir = next.voters.iter().copied().find(|voter| group.has_caught_up(*voter) && can_lead(*voter));
        if let Some(heir) = heir {
            self.env.hand_over_to(&mut self.members[at].group, heir);
        }
    }

    /// Lets a committed configuration take force.
    pub(super) fn configure(
        &mut self,
        at: usize,
        index: LogIndex,
        term: Term,
        entry: &[u8],
    ) -> Result<(), Halt> {
        let member = &mut self.members[at];
        let group = &mut member.group;
        let next = Configuration::decode(entry).filter(|next| {
            // A replica that has halted only counts.
            group.state.is_stopped() || group.configure(next).is_ok()
        });
        let Some(next) = next else {
            let halt = Halt { index, cause: HaltCause::Configuration };
            group.machine.apply.halt(halt.clone());
            return Err(halt);
        };
        // Who has forgotten that it is committed asks for votes of those before, who may be gone for ever.
        let HardState { term: voted_in, vote, .. } = group.node.stored_hard_state();
        let known = pinion_wal::HardState { term: Term(voted_in), vote, commit: index };
        group.log.configured = self.env.wal.append_hard_state(group.id, known);
        self.env.peers.cluster_view.note_level(next.members.level);
        if group.id == CATALOG_GROUP {
            self.env.peers.cluster_view.publish(&next.members);
            // The other cores may be idle until their groups have the new level.
            if next.members.level > self.env.peers.members.level {
                self.env.view.to_wake = self.env.layout.cores;
            }
        }
        group.machine.apply.submit_configuration(index, term, next)
    }
}

fn take_out(members: &mut Members, node: NodeId) -> Result<(), Unchanged> {
    if !members.has(node) {
        return Err(Unchanged::Unknown(node.0));
    }
    for list in [&mut members.replicas, &mut members.readers] {
        list.retain(|replica| replica.node() != node);
    }
    Ok(())
}
