//! Repairs a replica whose rows are damaged or missing, and whose log is intact (D3).
//!
//! | finding | until the repair, the replica |
//! |---|---|
//! | a damaged table | hands its leadership over, or serves the readable rows if no voter is healthier |
//! | an entry or the tree needs rows that it lacks | neither leads, campaigns nor applies |
//! | lost log records, or an entry that no rows would help with | only tracks the leader; it is never repaired |
//!
//! In the first two cases the replica still votes and logs. It holds committed entries back, and asks its
//! leader at every tick for a [snapshot](super) beyond its applied index. It then applies the rest of its log.
//! A replica without rows sends a candidate the entries that it needs, within the limits of `node/tail.rs`.
//!
//! None of this is stored. After a crash, the replica finds either the damage or the new rows.

use pinion_io::Mono;
use pinion_state::ReplicaId;
use pinion_state::limits::{REPAIR_HEARD_MS, REPAIR_LED_MS, UNAPPLIED_BYTES_MAX};
use pinion_wal::LogIndex;

use super::{Snapshots, tell};
use crate::consensus::peer::{Part, Snapshot};
use crate::group::{Event, Group};
use crate::groups::env::Env;

/// The requests for repair that a leader has received.
#[derive(Default)]
pub(super) struct Repair {
    /// Of other replicas, one of each at most.
    wants: Vec<Want>,
}

/// Another replica is damaged.
struct Want {
    by: ReplicaId,
    /// Rows that reach up to here would repair it; 0: none would.
    rows_to: LogIndex,
    heard: Mono,
}

impl Repair {
    /// Whether no other replica asks for rows.
    pub const fn is_over(&self) -> bool {
        self.wants.is_empty()
    }

    /// Whom the rows of this replica would repair, and how far they must reach for each.
    pub fn wanted(&self) -> impl Iterator<Item = (ReplicaId, LogIndex)> {
        let helped = self.wants.iter().filter(|want| want.rows_to > LogIndex(0));
        helped.map(|want| (want.by, want.rows_to))
    }
}

impl Snapshots {
    /// Sees to the repair of a group that is awake, at a tick.
    pub fn oversee_repair(&mut self, group: &mut Group, env: &mut Env) {
        let now = env.now.mono;
        let is_old = |heard: Mono| now > heard.plus_millis(REPAIR_HEARD_MS);
        group.follow_adoptions();
        let wants = &mut self.repair.wants;
        wants.retain(|want| !is_old(want.heard));
        group.node.pass_over(wants.iter().map(|want| want.by));
        let is_healthy = |voter: ReplicaId| {
            !env.peers.unreachable.contains(&voter.node()) && wants.iter().all(|want| want.by != voter)
        };
        group.machine.has_fallback = group.configuration.others(group.node.replica()).any(is_healthy);
        if group.state.is_stopped() {
            if group.overheard.take_if(|(_, heard)| is_old(*heard)).is_some() {
                env.mark(group);
            }
            Self::want(group, env, LogIndex(0));
        } else if group.needs_repair() && !group.state.is_installing() {
            self.seek_rows(group, env);
        } else if group.unflushed_adoption().is_some_and(|index| index <= group.machine.applied().index) {
            // An `Adopt` that was refused or overwritten causes no flush of its own.
            env.request_seal(group);
        }
    }

    fn seek_rows(&mut self, group: &mut Group, env: &mut Env) {
        env.mark(group);
        if !group.state.lacks_rows() && !group.has_damaged_tables() {
            group.state.handle(Event::DamageGone);
            group.machine.apply.hold(false);
            let id = group.id;
            return env.say(format!(
                "group {id} needs no repair: its table is whole when it is read again, or gone"
            ));
        }
        // A leader that has no rows to give must not lose its quorum to who waits for them.
        let can_wait = self.is_taking() || group.machine.apply.submitted_bytes() < UNAPPLIED_BYTES_MAX / 2;
        let holds = can_wait && group.node.hears_leader() && group.busy_bytes() == 0;
        group.machine.apply.hold(holds);
        if !group.node.is_leader() {
            let next = group.machine.applied().index.next();
            Self::want(group, env, next);
        } else if group.ready_before(Mono(env.now.mono.0.saturating_sub(REPAIR_LED_MS * 1_000_000))) {
            env.give_leadership_away(group);
        }
    }

    /// Tells the leader that this replica is damaged; everybody, if none is known: the group may sleep.
    fn want(group: &mut Group, env: &mut Env, rows_to: LogIndex) {
        let leader = group.node.leader().filter(|_| !group.state.is_stopped());
        let told = leader.map_or_else(|| env.peers.members.replicas.clone(), |leader| vec![leader]);
        let (own, led_by) = (env.layout.replica(), group.led().by);
        for to in told.into_iter().filter(|to| *to != own && led_by.is_none_or(|node| node == to.node())) {
            tell(group, env, to, Snapshot::reaching(rows_to), Part::Want);
        }
    }

    /// Another replica says that it is damaged.
    pub(super) fn hear_want(&mut self, group: &mut Group, env: &mut Env, by: ReplicaId, rows_to: LogIndex) {
        let is_follower = group.node.confirmed_by(by).is_some();
        if is_follower && rows_to <= group.node.last().index.next() {
            let wants = &mut self.repair.wants;
            wants.retain(|want| want.by != by);
            wants.push(Want { by, rows_to, heard: env.now.mono });
        }
    }
}
