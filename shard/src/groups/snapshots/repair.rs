//! Repair: a replica whose rows are damaged, and whose log is whole, takes those of its leader (D3).
//!
//! | it finds | meanwhile it |
//! |---|---|
//! | a damaged table | hands its leadership over; where nobody is better off it leads, and serves the rows that can be read |
//! | that an entry cannot be executed for the damage, or that its tree cannot be opened | *lacks rows*: it neither leads nor campaigns, and executes nothing |
//! | that its log lost records, or an entry that no rows would help with | is not repaired: it neither votes nor acknowledges, and only overhears who leads |
//!
//! In the first two cases it votes and logs as ever: a quorum loses nothing by it. It holds committed entries back, and tells its leader at
//! every tick that it wants rows that reach beyond what it has applied. They come as a [snapshot](super), which takes the place of the
//! damaged ones in one durable step; what its log has behind that is applied then.
//!
//! One that lacks rows gives who asks for its vote the entries which that one lacks for it, within the limits of `node/tail.rs`.
//!
//! Nothing of this is stored: after a crash the damage is found again, or the new rows are there.

use pinion_wal::{LogIndex, Mono};

use super::{Snapshots, tell};
use crate::ReplicaId;
use crate::consensus::peer::{Part, Snapshot};
use crate::group::{Event, Group};
use crate::groups::env::Env;
use crate::limits::{REPAIR_HEARD_MS, REPAIR_LED_MS, UNAPPLIED_BYTES_MAX};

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
