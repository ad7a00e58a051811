//! Executes a fault [`Plan`] against any simulated cluster that supports its faults.

use std::collections::VecDeque;

use pinion_io::Mono;
use pinion_testkit::disk::Pattern;

use super::Report;
use super::plan::{Change, Fault, Plan, PlannedFault};

/// A cluster to which a plan happens.
pub trait Subject {
    /// The time since the beginning.
    fn now(&self) -> Mono;

    /// Nodes that there may be.
    fn places(&self) -> usize;

    /// Lets a fault come about that concerns one node or the network. Answers whether anything has happened.
    fn suffer(&mut self, fault: Fault) -> bool;

    /// Whether a change may begin now. No disk is lost before the last change has come about.
    fn is_ready_for(&self, change: Change) -> bool;

    /// Begins a change. Answers whether it could; if not it is tried again.
    ///
    /// # Errors
    /// A promise that is broken.
    fn begin(&mut self, change: Change) -> Result<bool, String>;
}

/// Injects the faults of a [`Plan`] when they are due.
pub struct Disturber<'a> {
    steps: &'a [PlannedFault],
    last_ms: u64,
    rng: fastrand::Rng,
    /// Changes that wait until the last one has come about.
    changes: VecDeque<Change>,
    /// When it is looked whether it has.
    look_at: Mono,
    /// As soon as more operations are done than these, all nodes crash.
    armed: Option<(u64, Pattern, u64)>,
}

/// So long after the last fault it is over, in milliseconds.
const LAST_MS: u64 = 500;
/// Changes that wait longer than this are left out.
const CHANGES_MS_MAX: u64 = 15_000;
/// A cluster without faults lives for so long, in milliseconds.
const PEACE_MS: u64 = 5_000;
/// It is looked so often whether a change has come about, in milliseconds.
const LOOK_MS: u64 = 20;

impl<'a> Disturber<'a> {
    /// For the steps of `plan`.
    #[must_use]
    pub fn new(plan: &'a Plan) -> Self {
        Self {
            steps: &plan.steps,
            last_ms: plan.steps.last().map_or(PEACE_MS, |step| step.at_ms),
            rng: fastrand::Rng::with_seed(plan.seed ^ 0x6661_756c),
            changes: VecDeque::new(),
            look_at: Mono(0),
            armed: None,
        }
    }

    /// Whether nothing comes any more.
    #[must_use]
    pub fn is_over(&self, now: Mono) -> bool {
        let after = |millis| now >= Mono(0).plus_millis(self.last_ms + millis);
        self.steps.is_empty() && after(if self.changes.is_empty() { LAST_MS } else { CHANGES_MS_MAX })
    }

    /// When the next fault comes.
    #[must_use]
    pub fn next_due(&self) -> Mono {
        self.steps.first().map_or(Mono(u64::MAX), |step| Mono(0).plus_millis(step.at_ms))
    }

    /// Does what is due when clients know of `done` operations.
    ///
    /// # Errors
    /// A promise that is broken.
    pub fn disturb(
        &mut self,
        subject: &mut impl Subject,
        done: u64,
        report: &mut Report,
    ) -> Result<(), String> {
        let now = subject.now();
        if let Some((_, pattern, away_ms)) = self.armed.take_if(|(before, ..)| *before < done) {
            for node in 0..subject.places() {
                let away_ms = self.rng.u64(1..=away_ms);
                subject.suffer(Fault::Crash { node, pattern, away_ms, halt: None });
            }
        }
        while let Some((step, later)) = self.steps.split_first()
            && now >= Mono(0).plus_millis(step.at_ms)
        {
            self.steps = later;
            report.faults += match step.fault {
                Fault::CrashAll { pattern, away_ms } => {
                    self.armed = Some((done, pattern, away_ms));
                    1
                }
                Fault::Change(change) => {
                    self.changes.push_back(change);
                    0
                }
                fault => u64::from(subject.suffer(fault)),
            };
        }
        if now >= self.look_at && !self.changes.is_empty() {
            self.look_at = now.plus_millis(LOOK_MS);
            let change = self.changes[0];
            if subject.is_ready_for(change) {
                self.changes.pop_front();
                if subject.begin(change)? {
                    report.faults += 1;
                    report.changes += 1;
                } else {
                    self.changes.push_back(change);
                }
            }
        }
        Ok(())
    }
}
