//! Collects this core's metrics for the admin port over several turns, because summarizing one
//! histogram takes several microseconds.

use pinion_metrics::figures::{CommandFigures, CoreFigures, Distribution};
use pinion_metrics::stages::STAGES;
use pinion_metrics::stalls::CLASSES;
use pinion_metrics::storage::Storage;
use pinion_wal::GroupId;

use super::Core;

/// Commands drawn in one turn.
const COMMANDS_A_TURN: usize = 8;

/// How far an answer has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Draw {
    /// At the stages.
    #[default]
    Stages,
    /// At the first command that was seen and has this place in the table, or a later one.
    Commands(usize),
}

impl Core {
    /// Puts the next part into `figures`; answers whether that was the last one.
    pub fn draw(&self, draw: &mut Draw, figures: &mut CoreFigures) -> bool {
        let per_micro = self.clock.ticks.per_micro();
        let from = match *draw {
            Draw::Stages => {
                for (place, &stage) in STAGES.iter().enumerate() {
                    figures.stages[place] = self.observer.stages.distribution(stage, per_micro);
                }
                figures.whole = self.observer.stages.whole_distribution(per_micro);
                let steps = self.observer.transactions.each_ref();
                figures.transaction_steps = steps.map(|step| Distribution::of_histogram(step, per_micro));
                let waits = self.observer.socket_waits.each_ref();
                figures.socket_waits = waits.map(|wait| Distribution::of_histogram(wait, per_micro));
                *draw = Draw::Commands(0);
                return false;
            }
            Draw::Commands(from) => from,
        };
        let mut rows = self
            .connections
            .router
            .command_stats
            .rows()
            .filter(|(label, _)| label.place().is_some_and(|place| place >= from));
        figures.commands.extend(rows.by_ref().take(COMMANDS_A_TURN).map(|(label, row)| CommandFigures {
            name: label.name(),
            calls: row.calls,
            failed: row.failed,
            rejected: row.rejected,
            durations: Distribution::of(row.histogram(), row.whole_ticks, per_micro),
        }));
        if let Some(place) = rows.next().and_then(|(label, _)| label.place()) {
            *draw = Draw::Commands(place);
            return false;
        }
        figures.stopping = self.shutdown.has_begun();
        figures.counters = self.counters();
        figures.codes = self
            .connections
            .router
            .command_stats
            .codes()
            .map(|(code, count)| (code.to_owned(), count))
            .collect();
        figures.ranges = self.owner.loads().collect();
        figures.replicas = self.owner.statuses(GroupId(0)..GroupId(u32::MAX)).collect();
        figures.storage = Storage::of(self.owner.engine());
        figures.stalls = CLASSES.map(|class| self.observer.stalls.of(class).count());
        true
    }
}
