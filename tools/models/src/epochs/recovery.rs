//! Crashes, and the recovery that makes the logs agree on the newest epoch.
//!
//! | rule | broken variants |
//! |---|---|
//! | recovery first syncs all logs, because a killed process leaves records that are not durable | `JudgedBeforeSync` |
//! | if no log shows the release of the newest epoch, and one lacks its part, the others are cut before theirs | `NothingCut` |
//! | a destroyed log counts as having its own part, but only until it is replaced | `LostLogLacksEpoch`, `AnyDamageCounts`, `OldDamageCounts` |
//! | a log that is cut or opened forgets its parts, so all parts that stay are first marked as released | `CutBeforeMark`, `OpenedBeforeMark` |
//!
//! Damage that spares a part of a log is not modelled. Recovery keeps nothing in memory between its steps.

use super::{Board, Bug, Ceiling, Core, Epoch, Epochs, State};
use crate::history::Status;
use crate::set::Set;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    Kill,
    CutPower,
    Destroy { core: usize },
    Sync { core: usize },
    Cut { core: usize },
    Mark { core: usize },
    Open { core: usize },
    Serve,
}

impl Step {
    pub const fn is_fault(self) -> bool {
        matches!(self, Self::Kill | Self::CutPower | Self::Destroy { .. })
    }
}

impl Core {
    fn has_all_of(&self, epoch: Epoch) -> bool {
        self.log.last().is_some_and(|last| last.epoch == Some(epoch) && !last.is_continued)
    }

    fn forget_parts(&mut self) {
        for record in &mut self.log {
            (record.epoch, record.has_piece, record.is_continued, record.shows_release) =
                (None, false, false, false);
        }
    }
}

impl State {
    /// The newest epoch, unless a log shows its release.
    fn epoch_in_doubt(&self) -> Option<Epoch> {
        let newest = self.cores.iter().filter_map(Core::newest).max_by_key(|epoch| epoch.number);
        newest.filter(|_| self.cores.iter().all(|own| own.newest() != newest || own.doubt().is_some()))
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
            Some(Bug::AnyDamageCounts) => state.cores.iter().any(|own| own.is_damaged),
            _ => state.cores[core].is_damaged,
        };
        let lacks = |core: usize, epoch| !state.cores[core].has_all_of(epoch) && !is_excused(core);
        let is_incomplete = |epoch: &Epoch| epoch.cores.iter().any(|core| lacks(core, *epoch));
        state.epoch_in_doubt().filter(is_incomplete).filter(|_| !self.has(Bug::NothingCut))
    }

    /// The steps of the first phase that is not complete.
    fn next_steps(&self, state: &State) -> Vec<Step> {
        let steps = |is_due: &dyn Fn(&Core) -> bool, step: fn(usize) -> Step| {
            Vec::from_iter(self.all_cores().filter(|core| is_due(&state.cores[core])).iter().map(step))
        };
        let incomplete = self.incomplete_epoch(state);
        let is_cut = |own: &Core| incomplete.is_some() && own.newest() == incomplete;
        let mut phases = [
            steps(&|own| own.synced < own.log.len(), |core| Step::Sync { core }),
            steps(&|own| own.doubt().is_some() && !is_cut(own), |core| Step::Mark { core }),
            steps(&is_cut, |core| Step::Cut { core }),
            steps(&|own| own.is_damaged || own.newest().is_some(), |core| Step::Open { core }),
        ];
        match self.bug {
            Some(Bug::JudgedBeforeSync) => phases.rotate_left(1),
            Some(Bug::CutBeforeMark) => phases.swap(1, 2),
            Some(Bug::OpenedBeforeMark) => phases[1..].rotate_left(1),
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
                let own = &mut state.cores[core];
                let part =
                    own.log.iter().position(|it| it.epoch == own.newest()).expect("the step is enabled");
                own.synced = part.saturating_sub(own.log[part].joins_flush.into());
                own.log.truncate(own.synced);
                own.forget_parts();
            }
            Step::Mark { core } => {
                state.cores[core].log.last_mut().expect("it has a part").shows_release = true
            }
            Step::Open { core } => {
                state.cores[core].is_damaged = false;
                state.cores[core].forget_parts();
            }
            Step::Serve => self.serve(state),
        }
    }

    /// Replays the logs.
    fn serve(&self, state: &mut State) {
        (state.is_recovering, state.values) = (false, state.trimmed);
        if state.ceiling == Ceiling::Reached {
            state.ceiling = Ceiling::Raised;
        }
        for core in self.all_cores().iter() {
            self.add_writes(&mut state.values, state.cores[core].copies(|_| true), core);
            (0..state.cores[core].log.len()).for_each(|record| self.apply(state, core, record));
        }
    }
}
