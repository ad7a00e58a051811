//! Crashes, and the recovery that makes the logs agree on the newest epoch.
//!
//! | rule | broken variants |
//! |---|---|
//! | recovery first syncs all logs, because a killed process leaves records that are not durable | `JudgedBeforeSync` |
//! | if no log has noted the newest epoch, and one lacks its part, the others are cut before theirs | `NothingCut` |
//! | a destroyed log counts as having its part, but only until it is replaced | `LostLogLacksEpoch`, `OldDamageCounts` |
//! | the logs note a kept epoch before one of them is replaced | `ReplacedBeforeNote` |
//!
//! A change of the number of cores also replaces logs. Damage that spares a part of a log is not modelled.
//! Recovery keeps nothing in memory between its steps.

use super::{Board, Bug, Ceiling, Core, Epoch, Epochs, Record, State};
use crate::history::Status;
use crate::set::Set;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    Kill,
    CutPower,
    Destroy { core: usize },
    Sync { core: usize },
    Cut { core: usize },
    Note { core: usize },
    Replace { core: usize },
    Serve,
}

impl Step {
    pub const fn is_fault(self) -> bool {
        matches!(self, Self::Kill | Self::CutPower | Self::Destroy { .. })
    }
}

impl Core {
    fn position_of(&self, epoch: Epoch) -> Option<usize> {
        self.log.iter().position(|record| record.epoch == Some(epoch))
    }
}

impl State {
    fn noted(&self) -> u8 {
        self.cores.iter().map(Core::note).max().unwrap_or(0)
    }

    /// The newest epoch, unless a log has noted its release.
    pub(super) fn epoch_in_doubt(&self) -> Option<Epoch> {
        let epochs = self.cores.iter().flat_map(|core| &core.log).filter_map(|record| record.epoch);
        epochs.max_by_key(|epoch| epoch.number).filter(|epoch| epoch.number > self.noted())
    }

    /// The newest epoch that the logs have or have noted.
    fn newest(&self) -> u8 {
        self.epoch_in_doubt().map_or(self.noted(), |epoch| epoch.number)
    }

    fn crash(&mut self) {
        (self.is_recovering, self.board) = (true, Board::default());
        for core in &mut self.cores {
            (core.claims, core.locks, core.heard) = (Set::EMPTY, Set::EMPTY, 0);
            core.log.iter_mut().for_each(|record| record.is_applied = false);
        }
        for client in &mut self.clients {
            client.reply(Status::Unknown);
            client.unsent = Set::EMPTY;
        }
    }
}

impl Epochs {
    /// The epoch that recovery must cut.
    pub(super) fn incomplete_epoch(&self, state: &State) -> Option<Epoch> {
        let is_excused = |core: usize| match self.bug {
            Some(Bug::LostLogLacksEpoch) => false,
            Some(Bug::OldDamageCounts) => state.lost.has(core),
            _ => state.cores[core].is_damaged,
        };
        let lacks = |core: usize, epoch| state.cores[core].position_of(epoch).is_none() && !is_excused(core);
        let is_incomplete = |epoch: &Epoch| epoch.cores.iter().any(|core| lacks(core, *epoch));
        state.epoch_in_doubt().filter(is_incomplete).filter(|_| !self.has(Bug::NothingCut))
    }

    /// The steps of the first phase that is not complete.
    fn next_steps(&self, state: &State) -> Vec<Step> {
        let steps = |is_due: &dyn Fn(&Core) -> bool, step: fn(usize) -> Step| {
            Vec::from_iter(self.all_cores().filter(|core| is_due(&state.cores[core])).iter().map(step))
        };
        let incomplete = self.incomplete_epoch(state);
        let has_part = |own: &Core| incomplete.is_some_and(|epoch| own.position_of(epoch).is_some());
        let mut phases = [
            steps(&|own| own.synced < own.log.len(), |core| Step::Sync { core }),
            steps(&has_part, |core| Step::Cut { core }),
            steps(&|own| !own.is_damaged && own.note() < state.newest(), |core| Step::Note { core }),
            steps(&|own| own.is_damaged, |core| Step::Replace { core }),
        ];
        match self.bug {
            Some(Bug::JudgedBeforeSync) => phases.rotate_left(1),
            Some(Bug::ReplacedBeforeNote) => phases.swap(2, 3),
            _ => {}
        }
        phases.into_iter().find(|steps| !steps.is_empty()).unwrap_or_else(|| vec![Step::Serve])
    }

    pub(super) fn recovery_steps(&self, state: &State) -> Vec<Step> {
        let mut steps = if state.is_recovering { self.next_steps(state) } else { Vec::new() };
        if self.has_crashes {
            steps.extend([Step::Kill, Step::CutPower]);
        }
        if self.has_damage && state.is_recovering && state.lost.is_empty() {
            steps.extend(self.all_cores().iter().map(|core| Step::Destroy { core }));
        }
        steps
    }

    pub(super) fn recover(&self, state: &mut State, step: Step) {
        match step {
            Step::Kill => state.crash(),
            Step::CutPower => {
                state.crash();
                state.cores.iter_mut().for_each(|core| core.log.truncate(core.synced));
            }
            Step::Destroy { core } => {
                state.exposed =
                    Set::of(0..self.windows.len()).filter(|it| state.clients[it].status != Status::Idle);
                (state.lost, state.cores[core]) =
                    (Set::of([core]), Core { is_damaged: true, ..Core::default() });
            }
            Step::Sync { core } => state.cores[core].synced = state.cores[core].log.len(),
            Step::Cut { core } => {
                let (epoch, own) = (self.incomplete_epoch(state), &mut state.cores[core]);
                let part = epoch.and_then(|epoch| own.position_of(epoch)).expect("the step is enabled");
                own.synced = part.saturating_sub(own.log[part].joins_flush.into());
                own.log.truncate(own.synced);
            }
            Step::Note { core } => {
                let (note, own) = (state.newest(), &mut state.cores[core]);
                own.log.push(Record { note, ..Record::default() });
                own.synced = own.log.len();
            }
            Step::Replace { core } => state.cores[core].is_damaged = false,
            Step::Serve => self.serve(state),
        }
    }

    /// Replays the logs.
    fn serve(&self, state: &mut State) {
        (state.is_recovering, state.board.released, state.values) = (false, state.newest(), state.trimmed);
        if state.ceiling == Ceiling::Reached {
            state.ceiling = Ceiling::Raised;
        }
        for core in self.all_cores().iter() {
            state.cores[core].heard = state.board.released;
            self.add_writes(&mut state.values, state.cores[core].copies(|_| true), core);
            (0..state.cores[core].log.len()).for_each(|record| self.apply(state, core, record));
        }
    }
}
