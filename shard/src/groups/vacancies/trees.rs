//! Closes the empty replicas of a core, and opens a replica when another one addresses a vacancy.
//!
//! | invariant | reason |
//! |---|---|
//! | the log keeps the term and the last position of a closed replica | it may be asked for a vote under an old configuration |
//! | a reopened replica gives no vote in that term | its earlier vote is no longer stored |
//! | the tree is deleted only after the log durably has the vote `VACATED` | a start would report a lost tree |
//! | a replica is closed only [`UNUSED_MS`] after its last Raft message | no lease depends on it, so it may vote as soon as it is open again |

use std::collections::BTreeMap;

use pinion_io::Mono;
use pinion_io::task::{Class, Join};
use pinion_state::Replies;
use pinion_wal::{Contents, GroupId, HardState, LogIndex, Position, RecoveredGroup, Term};
use raft::eraftpb::MessageType;

use super::Vacancies;
use crate::consensus::peer::{Frame, Said};
use crate::consensus::storage::LogPoint;
use crate::directory::replay::fresh;
use crate::directory::vacant::{VACATED, delete_tree};
use crate::groups::env::POLL_MS;
use crate::groups::quiescence::Sleep;
use crate::groups::{Groups, Member};

/// An empty replica stays open for this long. That outlasts a lease, and the pause between two campaigns.
const UNUSED_MS: u64 = 3_000;
/// The pause after an error, in milliseconds.
const PAUSE_MS: u64 = 1_000;
/// A core opens or deletes at most this many trees at a time.
const TASKS_MAX: usize = 32;

const _: () = assert!(UNUSED_MS > 2 * pinion_state::limits::LEASE_MS);

/// What the log keeps of a vacant group.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::groups) struct Remains {
    pub term: Term,
    /// It is committed.
    pub last: LogPoint,
}

impl Remains {
    pub const fn of(log: &RecoveredGroup<Contents>) -> Self {
        let last = LogPoint { index: LogIndex(log.first.0 - 1), term: log.prev_term };
        Self { term: log.hard_state.term, last }
    }

    pub fn to_log(self) -> RecoveredGroup<Contents> {
        let Self { term, last } = self;
        let vote = if term > Term(0) { VACATED } else { 0 };
        let hard_state = HardState { term, vote, commit: last.index };
        RecoveredGroup { hard_state, first: last.index.next(), prev_term: last.term, ..fresh() }
    }
}

#[derive(Default)]
pub(super) struct Trees {
    /// The replicas that have had a notice, and when each may be closed.
    unused: BTreeMap<GroupId, Mono>,
    work: BTreeMap<GroupId, Work>,
}

/// A tree is opened if a message waits for it, and deleted otherwise.
#[derive(Default)]
struct Work {
    /// The newest message, without its entries.
    message: Option<Box<Frame>>,
    /// The log must be stable up to here.
    after: Position,
    not_before: Mono,
    task: Option<Join<Result<Option<Box<Member>>, String>>>,
}

impl Trees {
    pub fn forget(&mut self, id: GroupId) {
        self.unused.remove(&id);
        self.work.remove(&id);
    }
}

impl Vacancies {
    /// A replica has been told that its group no longer includes it.
    pub fn note_unused(&mut self, id: GroupId, now: Mono) {
        self.trees.unused.entry(id).or_insert(now.plus_millis(UNUSED_MS));
    }

    /// A replica has received a Raft message.
    pub fn note_used(&mut self, id: GroupId, now: Mono) {
        if let Some(due) = self.trees.unused.get_mut(&id) {
            *due = now.plus_millis(UNUSED_MS);
        }
    }

    /// Whether a task is opening or deleting the tree of a group.
    pub fn has_task(&self, id: GroupId) -> bool {
        self.trees.work.get(&id).is_some_and(|work| work.task.is_some())
    }
}

impl Groups {
    /// Takes a Raft message for a group without a replica here. A request opens one.
    pub(in crate::groups) fn receive_in_vacancy(&mut self, mut said: Said) {
        use MessageType::{MsgAppend, MsgHeartbeat, MsgRequestPreVote, MsgRequestVote};
        let Said::Raft { group, ref mut message, .. } = said else { return };
        let is_request =
            matches!(message.get_msg_type(), MsgAppend | MsgHeartbeat | MsgRequestPreVote | MsgRequestVote);
        if is_request && message.to == self.env.layout.replica().0 && self.vacancies.has(group) {
            drop(message.take_entries());
            self.vacancies.trees.work.entry(group).or_default().message = Some(Box::new(Frame(said)));
            self.env.view.next_look = Some(self.env.now.mono);
        }
    }

    /// Closes the replicas that their groups neither include nor need. Once in a tick.
    pub(in crate::groups) fn close_unused(&mut self, out: &mut dyn Replies) {
        if self.env.wal.writable().is_err() {
            return;
        }
        let now = self.env.now.mono;
        let due = self.vacancies.trees.unused.iter().filter(|(_, due)| **due <= now).map(|(id, _)| *id);
        let mut closed = 0;
        for id in due.collect::<Vec<_>>() {
            let Some(member) = self.member(id).filter(|member| member.group.outside.is_some()) else {
                self.vacancies.trees.unused.remove(&id);
                continue;
            };
            let is_quiet = member.is_quiet(now) && member.snapshots.are_over();
            if closed < TASKS_MAX && is_quiet && member.group.may_close() {
                closed += 1;
                self.close(id, out);
            }
        }
    }

    fn close(&mut self, id: GroupId, out: &mut dyn Replies) {
        let Member { group, sleep, .. } = self.member(id).expect("the caller has found it");
        let (notice, sleep) = (group.outside.clone().expect("the caller has checked it"), sleep.clone());
        let remains = Remains { term: group.node.term(), last: group.node.last() };
        let Remains { term, last } = remains;
        self.take_out(id, out);
        self.env.wal.append_first(id, last.index.next(), last.term);
        let after = self.env.wal.append_hard_state(id, HardState { term, vote: VACATED, commit: last.index });
        self.vacancies.insert(id, remains);
        self.vacancies.take_notice(*notice);
        if let Sleep::Following(liveness) = sleep {
            self.vacancies.sleep(id, liveness);
        }
        self.vacancies.trees.work.insert(id, Work { after, ..Work::default() });
        self.env.view.next_look = Some(self.env.now.mono);
    }

    /// Opens and deletes the trees of vacancies. Returns when to look again, in milliseconds.
    pub(in crate::groups) fn oversee_vacant_trees(&mut self, out: &mut dyn Replies) -> Option<u64> {
        let (now, stable) = (self.env.now.mono, self.env.wal.stable());
        let works = || self.vacancies.trees.work.iter();
        let running = works().filter(|(_, work)| work.task.is_some());
        let due = works().filter(|(_, it)| it.task.is_none() && it.after <= stable && it.not_before <= now);
        let ids: Vec<GroupId> = running.chain(due).take(TASKS_MAX).map(|(id, _)| *id).collect();
        for &id in &ids {
            let work = self.vacancies.trees.work.remove(&id).expect("it was listed");
            if let Some(work) = self.advance_vacant_tree(id, work, out) {
                self.vacancies.trees.work.insert(id, work);
            }
        }
        (!self.vacancies.trees.work.is_empty()).then_some(if ids.is_empty() {
            PAUSE_MS / 10
        } else {
            POLL_MS
        })
    }

    /// Returns the work unless it is done.
    fn advance_vacant_tree(&mut self, id: GroupId, mut work: Work, out: &mut dyn Replies) -> Option<Work> {
        let Some(task) = &work.task else {
            work.task = Some(self.start_on_vacant_tree(id, work.message.is_some()));
            return Some(work);
        };
        let Some(outcome) = task.take() else { return Some(work) };
        work.task = None;
        match outcome {
            Ok(None) => work.message.is_some().then_some(work),
            Ok(Some(mut member)) => {
                member.group.outside = self.vacancies.remove(id);
                self.vacancies.note_unused(id, self.env.now.mono);
                self.put_in(*member);
                work.message.into_iter().for_each(|frame| self.take_frame(*frame, out));
                None
            }
            Err(line) => {
                if work.not_before == Mono(0) {
                    self.env.say(line);
                }
                Some(Work { not_before: self.env.now.mono.plus_millis(PAUSE_MS), ..work })
            }
        }
    }

    fn start_on_vacant_tree(&self, id: GroupId, opens: bool) -> Join<Result<Option<Box<Member>>, String>> {
        let vacancy = &self.vacancies.all[&id];
        let known = || vacancy.notice.as_ref().map(|notice| notice.configuration());
        let opened = opens.then(|| self.open_empty(id, self.env.layout.clone(), vacancy.remains, known()));
        let (disk, engine) = (self.env.disk.clone(), self.env.engine.clone());
        self.env.spawner.spawn_join(Class::Raft, async move {
            let failed = |verb, why: &dyn std::fmt::Display| {
                format!("cannot {verb} the empty tree of group {id} yet, and this node keeps trying: {why}")
            };
            match opened {
                Some(opened) => {
                    opened.await.map(|it| Some(Box::new(it))).map_err(|why| failed("create", &why))
                }
                None => {
                    delete_tree(&disk, &engine, id).await.map(|()| None).map_err(|why| failed("delete", &why))
                }
            }
        })
    }
}
