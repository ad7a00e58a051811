//! The results of a storm, and whether they pass.

use std::fmt::Write as _;

use hdrhistogram::Histogram;
use pinion_bench::text::thousands;
use serde_json::json;

use super::crowd::Faults;
use crate::latency::text::duration;

/// Resident memory may be so much of what the server was given, in percent.
const MEMORY_PERCENT_MAX: u64 = 110;
/// The p99 of good clients may be so many times that of a quiet server.
const SLOWDOWN_MAX: f64 = 2.0;

/// How long good clients waited in one phase.
#[derive(Clone, Debug)]
pub struct Phase {
    /// Its name.
    pub name: &'static str,
    /// In nanoseconds.
    pub waits: Histogram<u64>,
}

impl Phase {
    fn p99(&self) -> u64 {
        self.waits.value_at_quantile(0.99)
    }
}

/// What was seen.
#[derive(Clone, Debug)]
pub struct Report {
    /// Quiet, arrival, storm, and quiet again if latency is judged.
    pub phases: Vec<Phase>,
    /// What went wrong.
    pub faults: Faults,
    /// Requests that were never answered.
    pub unanswered: usize,
    /// Clients that read nothing, and those of them that the server cut.
    pub silent: (usize, u64),
    /// The most resident memory, in bytes, if it could be seen.
    pub resident_bytes_max: Option<u64>,
    /// What the server may take, if it says so.
    pub memory_bytes: Option<u64>,
    /// What an idle client takes of it.
    pub idle_client_bytes: Option<u64>,
    /// Whether latency is judged.
    pub timed: bool,
}

/// One thing that was judged.
struct Finding {
    name: &'static str,
    /// `None`: it could not be judged.
    good: Option<bool>,
    text: String,
}

impl Report {
    /// Whether nothing is bad.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.findings().iter().all(|finding| finding.good != Some(false))
    }

    /// How many times longer than quiet the slowest hundredth of good requests took in the storm.
    #[must_use]
    pub fn slowdown(&self) -> Option<f64> {
        let p99 = |name| self.phases.iter().find(|phase| phase.name == name).map(Phase::p99);
        // The quiet behind it is no measure: a storm may leave a server slow.
        Some(p99("storm")? as f64 / p99("quiet")?.max(1) as f64)
    }

    fn findings(&self) -> Vec<Finding> {
        let Faults { wrong, refused, cut, first } = &self.faults;
        let mut answers = format!(
            "{wrong} wrong, {refused} refused, {} missing, {cut} clients cut who asked properly",
            self.unanswered
        );
        if let Some(first) = first {
            let _ = write!(answers, "; first: {first}");
        }
        let requests = self.phases.iter().map(|phase| phase.waits.len()).sum();
        let answered = self.faults.are_few(requests) && self.unanswered == 0;
        let mebibytes = |bytes: u64| bytes >> 20;
        let memory = match (self.resident_bytes_max, self.memory_bytes) {
            (Some(most), Some(given)) => {
                let good = most <= given / 100 * MEMORY_PERCENT_MAX;
                let text = format!(
                    "{} MiB resident at most, {} MiB configured, {MEMORY_PERCENT_MAX} % allowed",
                    mebibytes(most),
                    mebibytes(given)
                );
                (Some(good), text)
            }
            (Some(most), None) => {
                (None, format!("{} MiB resident at most; the server has no bound", mebibytes(most)))
            }
            (None, _) => (None, "the server's process is not to be seen from here".to_owned()),
        };
        let latency = match self.slowdown().filter(|_| self.timed) {
            Some(slowdown) => {
                let text = format!("p99 in the storm is {slowdown:.2} times quiet, {SLOWDOWN_MAX} allowed");
                (Some(slowdown <= SLOWDOWN_MAX), text)
            }
            None => (None, "not judged".to_owned()),
        };
        vec![
            Finding { name: "answers", good: Some(answered), text: answers },
            Finding { name: "memory", good: memory.0, text: memory.1 },
            Finding { name: "latency", good: latency.0, text: latency.1 },
        ]
    }

    /// For people.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = format!(
            "{:<12}{:>12}{:>10}{:>10}{:>10}{:>10}\n",
            "phase", "requests", "p50", "p99", "p99.9", "max"
        );
        for phase in &self.phases {
            let quantile = |q| duration(phase.waits.value_at_quantile(q));
            let _ = writeln!(
                out,
                "{:<12}{:>12}{:>10}{:>10}{:>10}{:>10}",
                phase.name,
                thousands(phase.waits.len() as f64),
                quantile(0.5),
                quantile(0.99),
                quantile(0.999),
                duration(phase.waits.max())
            );
        }
        if let Some(bytes) = self.idle_client_bytes {
            let _ = writeln!(out, "an idle client takes {} bytes of the server", thousands(bytes as f64));
        }
        let (silent, cut) = self.silent;
        let _ = writeln!(out, "of {silent} clients that read nothing the server cut {cut}");
        for Finding { name, good, text } in self.findings() {
            let word = match good {
                Some(true) => "good",
                Some(false) => "BAD",
                None => "-",
            };
            let _ = writeln!(out, "{word:<6}{name:<10}{text}");
        }
        out
    }

    /// For programs.
    #[must_use]
    pub fn json(&self) -> String {
        let phase = |phase: &Phase| {
            let quantile = |q| phase.waits.value_at_quantile(q);
            json!({
                "name": phase.name, "requests": phase.waits.len(), "p50_ns": quantile(0.5), "p99_ns": quantile(0.99),
                "p999_ns": quantile(0.999), "max_ns": phase.waits.max(),
            })
        };
        let phases: Vec<_> = self.phases.iter().map(phase).collect();
        let findings = self.findings();
        let findings: Vec<_> = findings
            .iter()
            .map(|finding| json!({ "name": finding.name, "good": finding.good, "text": finding.text }))
            .collect();
        json!({
            "good": self.is_good(), "phases": phases, "findings": findings, "slowdown": self.slowdown(),
            "resident_bytes_max": self.resident_bytes_max, "memory_bytes": self.memory_bytes,
            "idle_client_bytes": self.idle_client_bytes, "silent": self.silent.0, "silent_cut": self.silent.1,
        })
        .to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn phase(name: &'static str, nanos: u64) -> Phase {
        let mut waits = Histogram::new(3).expect("three digits are allowed");
        waits.record_n(nanos, 1_000).expect("it is in range");
        Phase { name, waits }
    }

    fn report() -> Report {
        Report {
            phases: vec![phase("quiet", 100_000), phase("storm", 190_000), phase("quiet again", 90_000)],
            faults: Faults::default(),
            unanswered: 0,
            silent: (5, 2),
            resident_bytes_max: Some(109 << 20),
            memory_bytes: Some(100 << 20),
            idle_client_bytes: Some(1_234),
            timed: true,
        }
    }

    #[test]
    fn a_storm_that_was_weathered_is_good() {
        let mut report = report();
        report.faults.refused = 30;
        assert!(report.is_good(), "{}", report.text());
        assert!(report.text().contains("an idle client takes 1,234 bytes"), "{}", report.text());
        let value: serde_json::Value = serde_json::from_str(&report.json()).expect("it is JSON");
        assert_eq!((&value["good"], &value["phases"][1]["requests"]), (&json!(true), &json!(1_000)));
    }

    #[test]
    fn each_fault_is_bad() {
        let bad: [fn(&mut Report); 7] = [
            |report| report.faults.cut = 1,
            |report| report.faults.wrong = 1,
            |report| report.faults.refused = 31,
            |report| report.unanswered = 1,
            |report| report.resident_bytes_max = Some(111 << 20),
            |report| report.phases[1] = phase("storm", 210_000),
            |report| {
                report.phases[1..].clone_from_slice(&[phase("storm", 900_000), phase("quiet again", 900_000)])
            },
        ];
        for (number, spoil) in bad.iter().enumerate() {
            let mut report = report();
            spoil(&mut report);
            assert!(!report.is_good() && report.text().contains("BAD"), "{number}: {}", report.text());
        }
    }

    #[test]
    fn what_cannot_be_judged_is_not_bad() {
        let mut report = report();
        report.phases[1] = phase("storm", 900_000);
        report.timed = false;
        report.resident_bytes_max = None;
        assert!(report.is_good(), "{}", report.text());
    }
}
