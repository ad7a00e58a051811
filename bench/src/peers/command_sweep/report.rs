//! The report of the sweep: the rows from worst to best, those that are not counted, and the means.

use std::collections::BTreeSet;

use super::case::Case;
use super::workloads;
use crate::peers::summary::{self, Score};
use crate::peers::table::{HEADER, Outcome};

/// The results of the cases that have run.
#[derive(Default)]
pub struct Report {
    /// The family of each case that counts, and its outcome unless it failed.
    counted: Vec<(&'static str, Option<Outcome>)>,
    pointer_moves: Vec<Outcome>,
    skipped: BTreeSet<&'static str>,
    failures: Vec<String>,
}

impl Report {
    /// Records a case. `Ok(None)` means that no peer has its commands.
    pub fn add(&mut self, case: &Case, result: Result<Option<Outcome>, String>) {
        let workload = case.workload;
        let outcome = match result {
            Ok(Some(outcome)) => Some(outcome),
            Ok(None) => {
                self.skipped.insert(workload.command());
                return;
            }
            Err(error) => {
                self.failures.push(format!("{} ({}) failed: {error}", case.id(), workload.title()));
                None
            }
        };
        if workload.moves_pointer {
            self.pointer_moves.extend(outcome);
        } else {
            self.counted.push((workload.family(), outcome));
        }
    }

    /// One line for each case that failed, if any did.
    pub fn failures(&self) -> Option<String> {
        (!self.failures.is_empty()).then(|| self.failures.join("\n"))
    }

    pub fn text(&self) -> String {
        let mut parts = vec![
            "\nRates are operations per second of server CPU time, so a ratio above 1 favors Pinion."
                .to_owned(),
            worst_first(self.counted.iter().filter_map(|(_, outcome)| outcome.as_ref())),
        ];
        if !self.pointer_moves.is_empty() {
            parts.push("Not counted, because Redis does these by moving a pointer:".to_owned());
            parts.push(worst_first(self.pointer_moves.iter()));
        }
        if !self.skipped.is_empty() {
            let commands = Vec::from_iter(self.skipped.iter().copied()).join(", ");
            parts.push(format!("Skipped, because no peer has the commands: {commands}"));
        }
        let families: BTreeSet<_> = self.counted.iter().map(|&(family, _)| Some(family)).collect();
        let scores = families.into_iter().chain([None]).map(|family| self.score(family));
        parts.push(summary::table(&Vec::from_iter(scores.filter(|score| !score.rows.is_empty()))));
        parts.join("\n\n")
    }

    /// The score of one family, or of all.
    fn score(&self, family: Option<&str>) -> Score {
        let cases = || self.counted.iter().filter(|&&(own, _)| family.is_none_or(|family| family == own));
        let outcomes = cases().filter_map(|(_, outcome)| outcome.as_ref());
        Score {
            title: family.unwrap_or("All").to_owned(),
            rows_total: cases().count(),
            rows: outcomes.map(|outcome| (outcome.title.clone(), outcome.ratio().0)).collect(),
        }
    }
}

fn worst_first<'a>(outcomes: impl Iterator<Item = &'a Outcome>) -> String {
    let mut outcomes: Vec<_> = outcomes.collect();
    outcomes.sort_by(|a, b| a.ratio().0.total_cmp(&b.ratio().0));
    let lines = std::iter::once(HEADER.to_owned()).chain(outcomes.into_iter().map(Outcome::line));
    Vec::from_iter(lines).join("\n")
}

/// Lists the data commands of the command table that have no row, with the reasons.
pub fn untimed() -> String {
    let line =
        |name: String| format!("\n  {name}: {}", workloads::reason_untimed(&name).unwrap_or("no row yet"));
    let lines: String = workloads::commands_without_workload().into_iter().map(line).collect();
    format!("\nNot timed:{lines}")
}
