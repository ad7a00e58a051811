//! The groups of a core that have no replica on this node.
//!
//! A *vacancy* has no tree, no state machine and no Raft node. It keeps the last [notice](super::outside) of
//! its leader, so that the node can route requests. `trees` turns a vacancy into a replica, and back.

mod trees;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pinion_state::limits::ELECTION_TICKS;
use pinion_state::{Configuration, ReplicaId};
use pinion_wal::{GroupId, LogIndex, Term};
pub(super) use trees::Remains;
use trees::Trees;

use super::env::Env;
use super::outside::{is_seek_due, seek};
use super::quiescence::Quiescence;
use super::status::ReplicaStatus;
use crate::consensus::peer::{Liveness, Notice, Rest};
use crate::consensus::storage::LogPoint;
use crate::group::Led;

/// In a large cluster, a core sends about this many messages per tick in search of leaders.
const SEEKS_PER_TICK: usize = 256;

/// A notice with its configuration encoded, which halves its size. Most groups of a large cluster are vacant.
struct PackedNotice {
    from: ReplicaId,
    term: Term,
    kept: LogPoint,
    is_lasting: bool,
    configuration: Box<[u8]>,
}

impl PackedNotice {
    fn of(notice: &Notice) -> Self {
        let Notice { from, term, kept, is_lasting, .. } = *notice;
        Self { from, term, kept, is_lasting, configuration: notice.configuration.encode()[..].into() }
    }

    fn configuration(&self) -> Configuration {
        Configuration::decode(&self.configuration).expect("it was decoded from a frame before")
    }

    fn unpack(&self, group: GroupId) -> Notice {
        let Self { from, term, kept, is_lasting, .. } = *self;
        Notice { group, from, term, kept, is_lasting, configuration: self.configuration() }
    }
}

struct Vacancy {
    remains: Remains,
    /// The last notice. It names the voters even after it has expired.
    notice: Option<PackedNotice>,
    has_expired: bool,
    /// The leader's core, while the group sleeps in a small cluster.
    liveness: Option<Box<Liveness>>,
}

impl Vacancy {
    fn valid_notice(&self) -> Option<&PackedNotice> {
        self.notice.as_ref().filter(|_| !self.has_expired)
    }

    fn led(&self) -> Led {
        let Some(notice) = &self.notice else { return Led::default() };
        Led::new(self.valid_notice().map(|notice| notice.from), notice.term, &notice.configuration())
    }

    fn is_changing(&self, env: &Env) -> bool {
        self.notice.as_ref().map(|it| it.configuration()).is_none_or(|it| !it.is_settled() || env.lags(&it))
    }
}

/// The vacancies of one core.
#[derive(Default)]
pub(super) struct Vacancies {
    all: BTreeMap<GroupId, Box<Vacancy>>,
    /// Those that expect further notices, with the ticks since the last one.
    awake: BTreeMap<GroupId, usize>,
    /// Those that wait for their turn to seek a leader.
    seeking: BTreeSet<GroupId>,
    next_seeker: u32,
    /// Those whose leader or voters have changed since the node was last told.
    changed: BTreeSet<GroupId>,
    trees: Trees,
}

impl Vacancies {
    pub fn insert(&mut self, id: GroupId, remains: Remains) {
        self.all.insert(id, Box::new(Vacancy { remains, notice: None, has_expired: false, liveness: None }));
        self.awake.insert(id, 0);
    }

    /// Returns the notice that was valid.
    pub fn remove(&mut self, id: GroupId) -> Option<Box<Notice>> {
        self.awake.remove(&id);
        self.seeking.remove(&id);
        self.changed.remove(&id);
        self.trees.forget(id);
        Some(Box::new(self.all.remove(&id)?.valid_notice()?.unpack(id)))
    }

    pub fn has(&self, id: GroupId) -> bool {
        self.all.contains_key(&id)
    }

    pub fn ids(&self) -> impl Iterator<Item = GroupId> {
        self.all.keys().copied()
    }

    pub fn notice(&self, id: GroupId) -> Option<Notice> {
        Some(self.all.get(&id)?.valid_notice()?.unpack(id))
    }

    /// Returns whether the group is vacant and the notice is not outdated.
    pub fn take_notice(&mut self, notice: Notice) -> bool {
        let id = notice.group;
        let is_newer = |known: &PackedNotice| {
            known.term > notice.term || known.configuration().index > notice.configuration.index
        };
        let Some(vacancy) = self.all.get_mut(&id).filter(|it| !it.valid_notice().is_some_and(is_newer))
        else {
            return false;
        };
        if notice.is_lasting {
            self.awake.remove(&id);
        } else {
            self.awake.insert(id, 0);
        }
        self.seeking.remove(&id);
        let before = vacancy.led();
        (vacancy.notice, vacancy.has_expired, vacancy.liveness) =
            (Some(PackedNotice::of(&notice)), false, None);
        if vacancy.led() != before {
            self.changed.insert(id);
        }
        true
    }

    /// The leader has asked to let the group sleep.
    pub fn hear_request(&mut self, rest: &Rest, quiescence: &mut Quiescence, env: &mut Env) {
        if !rest.agrees && self.notice(rest.group).is_some_and(|notice| notice.matches(rest)) {
            self.sleep(rest.group, rest.liveness);
            quiescence.agree(env, rest);
        }
    }

    fn sleep(&mut self, id: GroupId, liveness: Liveness) {
        self.awake.remove(&id);
        self.all.entry(id).and_modify(|vacancy| vacancy.liveness = Some(Box::new(liveness)));
    }

    /// Forgets the leaders whose liveness heartbeat has stopped.
    pub fn lose_liveness_beats(&mut self, lost: &[Liveness]) {
        for (&id, vacancy) in &mut self.all {
            if vacancy.liveness.take_if(|liveness| lost.contains(&**liveness)).is_some() {
                vacancy.has_expired = true;
                self.awake.insert(id, 0);
                self.changed.insert(id);
            }
        }
    }

    /// Lets notices expire, and asks for the missing leaders.
    pub fn tick(&mut self, env: &mut Env) {
        for (&id, ticks) in &mut self.awake {
            *ticks += 1;
            if is_seek_due(*ticks, env) {
                self.seeking.insert(id);
            }
            if *ticks == ELECTION_TICKS {
                self.all.entry(id).and_modify(|vacancy| vacancy.has_expired = true);
                self.changed.insert(id);
            }
        }
        let members = env.peers.members.clone();
        let turns =
            if members.is_large() { SEEKS_PER_TICK.div_ceil(members.replicas.len()) } else { usize::MAX };
        for _ in 0..turns {
            let next = self.seeking.range(GroupId(self.next_seeker)..).next().or(self.seeking.first());
            let Some(&id) = next else { break };
            self.seeking.remove(&id);
            self.next_seeker = id.0 + 1;
            seek(id, &members.replicas, env);
        }
    }

    /// Adds the leaders that have changed since the last call.
    #[inline]
    pub fn take_leaders(&mut self, leaders: &mut Vec<(GroupId, Led)>) {
        if !self.changed.is_empty() {
            leaders.extend(std::mem::take(&mut self.changed).into_iter().map(|id| (id, self.all[&id].led())));
        }
    }

    /// The groups that have never had entries here, and whose leader is unknown. A node that joins may be
    /// about to get a replica of them (M5).
    pub fn unready(&self) -> impl Iterator<Item = GroupId> {
        let is_unready = |it: &Vacancy| it.valid_notice().is_none() && it.remains.last.index == LogIndex(0);
        self.awake.keys().copied().filter(move |id| is_unready(&self.all[id]))
    }

    pub fn count_asleep(&self) -> usize {
        self.all.len() - self.awake.len()
    }

    pub fn count_changing(&self, env: &Env) -> usize {
        self.all.values().filter(|vacancy| vacancy.is_changing(env)).count()
    }

    pub fn statuses(&self, groups: Range<GroupId>, env: &Env) -> impl Iterator<Item = ReplicaStatus> {
        self.all.range(groups).map(|(id, vacancy)| ReplicaStatus {
            group: id.0,
            sleeps: !self.awake.contains_key(id),
            changes: vacancy.is_changing(env),
            leader: vacancy.valid_notice().map(|notice| notice.from.node().0),
            term: vacancy.remains.term.0,
            committed: vacancy.remains.last.index.0,
            applied: vacancy.remains.last.index.0,
            ..vacancy.notice.as_ref().map(|it| ReplicaStatus::of(&it.configuration())).unwrap_or_default()
        })
    }

    pub fn describe(&self) -> impl Iterator<Item = String> {
        self.all.iter().map(|(id, it)| format!("{id}: vacant, led by {:?}, {:?}", it.led().by, it.remains))
    }
}
