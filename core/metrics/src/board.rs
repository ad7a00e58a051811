//! The shared state through which the admin thread requests figures and the cores return them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pinion_shard::Condition;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::registry::Registry;

use crate::figures::CoreFigures;

/// One question to all cores, and the answer of each. Shared by the cores and the admin thread; there is one question at a
/// time, whoever asks meanwhile shares the next.
#[derive(Debug)]
pub struct Board {
    /// The number of the newest question; 0: none was asked.
    asked: AtomicU64,
    /// By core: the question that was answered last, and the answer.
    answers: Vec<Mutex<(u64, CoreFigures)>>,
    conditions: Mutex<Conditions>,
    /// The metrics that belong to no core.
    others: Registry,
}

/// The newest reports on the health of a node.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    pub cores: Vec<Condition>,
    /// The free bytes of the file system that holds the data, and its size.
    pub space: Option<(u64, u64)>,
    /// The path, the free bytes and the size of each directory in `table-dirs` and `wal-dirs`.
    pub volumes: Vec<(String, u64, u64)>,
    /// The setting that names each certificate in use, and when that expires, in Unix seconds.
    pub certificates: Vec<(&'static str, u64)>,
}

/// Whether a node fares well.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// It does.
    Good,
    /// It does not: each line says what is the matter.
    Bad(Vec<String>),
}

impl Board {
    /// A board of `cores` cores.
    #[must_use]
    pub fn new(cores: usize) -> Self {
        Self {
            asked: AtomicU64::new(0),
            answers: (0..cores).map(|_| Mutex::default()).collect(),
            conditions: Mutex::new(Conditions {
                cores: vec![Condition::default(); cores],
                ..Conditions::default()
            }),
            others: Registry::default(),
        }
    }

    /// Adds metrics that belong to no core.
    #[must_use]
    pub fn with_metrics(self, others: Registry) -> Self {
        Self { others, ..self }
    }

    /// Those metrics in the OpenMetrics text format, without its end.
    pub fn other_metrics(&self) -> String {
        let mut text = String::new();
        encode_registry(&mut text, &self.others).expect("writing to memory does not fail");
        text
    }

    /// Asks all cores; answers the number of the question.
    pub fn ask(&self) -> u64 {
        self.asked.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// The newest question.
    #[must_use]
    pub fn asked(&self) -> u64 {
        self.asked.load(Ordering::Acquire)
    }

    /// A core's answer to `question`.
    pub fn answer(&self, core: usize, question: u64, figures: CoreFigures) {
        *self.of(core) = (question, figures);
    }

    /// Whether all cores have answered `question` or a later one.
    #[must_use]
    pub fn is_answered(&self, question: u64) -> bool {
        (0..self.answers.len()).all(|core| self.of(core).0 >= question)
    }

    /// The answers to `question` or a later one, by core; `None` where there is none.
    #[must_use]
    pub fn answers(&self, question: u64) -> Vec<Option<CoreFigures>> {
        let answer = |core: usize| {
            let place = self.of(core);
            (place.0 >= question).then(|| place.1.clone())
        };
        (0..self.answers.len()).map(answer).collect()
    }

    /// Whether every core turns, by their answers.
    #[must_use]
    pub fn liveness(answers: &[Option<CoreFigures>]) -> Health {
        let silent = answers.iter().enumerate().filter(|(_, answer)| answer.is_none());
        of_lines(silent.map(|(core, _)| format!("core {core} does not answer")).collect())
    }

    /// Whether the node serves everything that it should, by the answers of its cores.
    #[must_use]
    pub fn readiness(answers: &[Option<CoreFigures>]) -> Health {
        let mut lines = match Self::liveness(answers) {
            Health::Good => Vec::new(),
            Health::Bad(lines) => lines,
        };
        if answers.iter().flatten().any(|figures| figures.starting) {
            lines.push("groups have not served since the start; see `pinionctl cluster status`".to_owned());
        }
        if answers.iter().flatten().any(|figures| figures.stopping) {
            lines.push("the server is stopping".to_owned());
        }
        for (core, figures) in answers.iter().enumerate() {
            let Some(CoreFigures { counters, replicas, .. }) = figures else { continue };
            // The node forwards the requests for a replica that its leader is repairing.
            let mut impaired = replicas.iter().filter(|it| it.lacks_rows || it.refuses.is_some()).peekable();
            let is_under_repair =
                impaired.peek().is_some() && impaired.all(|it| it.refuses.is_none() && it.leader.is_some());
            let faults = [
                (
                    if is_under_repair { 0 } else { counters.groups_damaged },
                    "groups lost records or rows and refuse to serve; see the server's output",
                ),
                (counters.groups_halted, "groups halted and refuse to serve; see the server's output"),
                (counters.tables_damaged, "tables are damaged; see the server's output"),
            ];
            lines.extend(
                faults
                    .into_iter()
                    .filter(|(count, _)| *count > 0)
                    .map(|(count, what)| format!("core {core}: {count} {what}")),
            );
            if counters.cores_without_space > 0 {
                lines.push(format!("core {core}: the disk is full: writes are refused; make room"));
            }
        }
        of_lines(lines)
    }

    /// A core updates its condition before its [`Board::answer`]. Cores wait for this lock, so hold it briefly.
    pub fn conditions(&self) -> MutexGuard<'_, Conditions> {
        self.conditions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// [`Board::readiness`], together with the outages that the cores have noted.
    #[must_use]
    pub fn health(&self, answers: &[Option<CoreFigures>]) -> Health {
        let mut lines = if let Health::Bad(lines) = Self::readiness(answers) { lines } else { Vec::new() };
        for (core, condition) in self.conditions().cores.iter().enumerate() {
            lines.extend(condition.outage.map(|outage| format!("core {core}: {}", outage.text())));
        }
        of_lines(lines)
    }

    fn of(&self, core: usize) -> MutexGuard<'_, (u64, CoreFigures)> {
        self.answers[core].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn of_lines(lines: Vec<String>) -> Health {
    if lines.is_empty() { Health::Good } else { Health::Bad(lines) }
}
