//! Collects the votes of a round, and commits or aborts it.
//!
//! | votes | outcome |
//! |---|---|
//! | all groups are prepared | it has committed |
//! | one has refused | it aborts, because no `Intend` is sent twice |
//! | one is lost or late | the primary aborts it, unless recovery has committed it there |

use pinion_io::{Mono, planted};
use pinion_lsm::Timestamp;
use pinion_state::limits::TRANSACTION_PAUSE_MS;
use pinion_state::operation::transaction::Settle;
use pinion_state::transaction::round::{self, Standing, Vote, Windows};
use pinion_state::transaction::{TransactionId, postpone};
use pinion_state::{Batch, Reply, ReplyError};
use pinion_wal::GroupId;

use super::window::record_batch;
use super::{Errand, Part, Request, Round};
use crate::exchange::{Collector, Context};

/// The origin waits this many milliseconds for a vote. Meanwhile the intents in the other groups hold back their keys.
/// It then leaves the silent group out of rounds for as long. A round waits equally long for a commit epoch.
const VOTE_WAIT_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Voting {
    Awaited,
    Prepared(Vote),
    Refused,
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// It waits for a commit epoch, unless one has taken it.
    Posted,
    Voting,
    /// The question to the primary has left at this moment.
    Asking(Mono),
    /// The same, and the primary has given this answer, if any.
    Answered(Mono, Option<Standing>),
    /// It is asked again at this moment.
    Pausing(Mono),
    Resolving,
    Ended,
}

impl Phase {
    pub fn deadline(self, since: Mono) -> Option<Mono> {
        match self {
            Self::Posted | Self::Voting => Some(since.plus_millis(VOTE_WAIT_MS)),
            Self::Pausing(until) => Some(until),
            Self::Asking(_) | Self::Answered(..) | Self::Resolving | Self::Ended => None,
        }
    }
}

impl<W> Round<W> {
    /// Takes the reply to an `Intend`, or that of the primary. Returns a timestamp that it has revealed.
    pub(super) fn take_standing(&mut self, part: usize, request: Request, reply: Reply<'_>) -> Timestamp {
        let standing = if let Reply::Bulk(bytes) = reply { Standing::decode(bytes) } else { None };
        match (request, self.phase) {
            (Request::Abort, Phase::Asking(since)) => self.phase = Phase::Answered(since, standing),
            _ => {
                self.parts[part].voting = match (standing, reply) {
                    (Some(Standing::Prepared(vote)), _) => Voting::Prepared(vote),
                    (None, Reply::Error(ReplyError::Unknown)) if !planted::is("lost-vote-means-aborted") => {
                        Voting::Lost
                    }
                    _ => Voting::Refused,
                }
            }
        }
        match standing {
            Some(Standing::Missing(stamp) | Standing::Prepared(Vote { stamp, .. })) => stamp,
            _ => Timestamp::ZERO,
        }
    }

    fn has_voting(&self, voting: Voting) -> bool {
        self.parts.iter().any(|part| part.voting == voting)
    }
}

impl<C: Collector> Context<'_, C> {
    /// Takes the next step of a round that is not decided.
    pub(super) fn decide(&mut self, id: &TransactionId, round: &mut Round<C::Recipient>, timeout_ms: u64) {
        let now = self.clock.now.mono;
        let is_due = round.phase.deadline(round.since).is_some_and(|due| due <= now);
        let add = |sum: Vote, part: &Part<_>| {
            if let Voting::Prepared(vote) = part.voting { Some(sum.and(vote)) } else { None }
        };
        match round.phase {
            Phase::Posted if is_due => self.end_posting(id, round),
            Phase::Voting if let Some(decision) = round.parts.iter().try_fold(Vote::default(), add) => {
                self.commit(round, decision)
            }
            Phase::Voting if round.has_voting(Voting::Refused) => self.abort(id, round),
            Phase::Voting if is_due || round.has_voting(Voting::Lost) => {
                let silent = round.parts.iter().filter(|part| is_due && part.voting == Voting::Awaited);
                self.rounds().shunned.extend(silent.map(|part| (part.group, now.plus_millis(VOTE_WAIT_MS))));
                self.ask_primary(id, round);
            }
            Phase::Pausing(_) if is_due => self.ask_primary(id, round),
            Phase::Answered(_, Some(standing)) if let Some(decision) = standing.decision() => {
                self.commit(round, decision)
            }
            Phase::Answered(_, Some(Standing::Missing(_))) => self.abort(id, round),
            Phase::Answered(asked_at, standing) => {
                round.since = postpone(round.since, asked_at, now);
                round.phase = Phase::Pausing(now.plus_millis(TRANSACTION_PAUSE_MS));
                if standing.is_some() || round.since.plus_millis(timeout_ms) <= now {
                    self.give_up_round(round);
                }
            }
            _ => {}
        }
    }

    fn ask_primary(&mut self, id: &TransactionId, round: &mut Round<C::Recipient>) {
        let primary = round.parts[0].group;
        if self.cluster.routes.is_retired(primary) {
            return self.give_up_round(round);
        }
        let flight = self.send_abort(id, round.started, primary);
        self.rounds().set_errand(flight, Errand { round: *id, part: 0, request: Request::Abort });
        round.phase = Phase::Asking(self.clock.now.mono);
    }

    fn send_abort(&mut self, id: &TransactionId, started: Timestamp, group: GroupId) -> u32 {
        let record = Settle { id, started: started.0, aborts: true, commit: None };
        self.send_unawaited(group, record_batch(&record, 0, Vec::new()))
    }

    /// Recovery finishes the round.
    fn give_up_round(&mut self, round: &mut Round<C::Recipient>) {
        for part in &round.parts {
            self.collector.counters().retries_given_up += u64::from(part.batch.count());
            self.collector.give_up(part.flight, ReplyError::Unknown);
        }
        round.phase = Phase::Ended;
    }

    /// If an abort is lost, recovery repeats it.
    fn abort(&mut self, id: &TransactionId, round: &mut Round<C::Recipient>) {
        let has_asked = round.phase != Phase::Voting;
        for (at, part) in round.parts.iter().enumerate() {
            if part.voting != Voting::Refused
                && !(at == 0 && has_asked)
                && !self.cluster.routes.is_retired(part.group)
            {
                self.send_abort(id, round.started, part.group);
            }
            self.return_windows(part, Vote { dropped: Windows::MAX, ..Vote::default() });
        }
        round.phase = Phase::Ended;
    }

    /// Returns the dropped windows, and answers those whose replies are known.
    fn commit(&mut self, round: &mut Round<C::Recipient>, decision: Vote) {
        let is_known = Vote { dropped: !(decision.dropped | round.with_results), ..decision };
        for part in &mut round.parts {
            self.return_windows(part, decision);
            for (index, _) in (0..).zip(&part.windows).filter(|(_, window)| is_known.drops(**window)) {
                self.collector.deliver(part.flight, index, Reply::Ok);
            }
            round::decide(&mut part.batch, &part.windows, decision);
            part.delivery.begin(self.clock.now.mono);
        }
        round.phase = Phase::Resolving;
    }

    pub(super) fn return_windows(&mut self, part: &Part<C::Recipient>, decision: Vote) {
        if decision.dropped == 0 {
            return;
        }
        let (batch, _) = Batch::split(part.batch.as_bytes()).expect("it was encoded here");
        for ((index, operation), window) in (0..).zip(batch.operations().flatten()).zip(&part.windows) {
            if decision.drops(*window) {
                self.collector.return_command(part.flight, index, batch.header.keyspace, operation);
            }
        }
    }
}
