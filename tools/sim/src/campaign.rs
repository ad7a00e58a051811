//! Many clusters at a time, each from a seed, and what is left of a plan when everything is taken out that its failure does not need.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use pinion_shard_testkit::cluster::{self, Plan, Report};

use super::nodes;

/// What a plan is carried out on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clusters {
    /// Groups alone.
    Groups,
    /// Whole nodes, with their clients and connections.
    Nodes,
    /// The same, with so many nodes in every seed.
    Sized(u16),
}

impl Clusters {
    /// How the command line calls them.
    #[must_use]
    pub const fn flag(self) -> &'static str {
        match self {
            Self::Groups => "--groups",
            Self::Nodes | Self::Sized(_) => "--cluster",
        }
    }

    /// All flags that select them.
    #[must_use]
    pub fn flags(self) -> String {
        match self {
            Self::Sized(nodes) => format!("{} --nodes {nodes}", self.flag()),
            Self::Groups | Self::Nodes => self.flag().to_owned(),
        }
    }

    /// What a seed draws for them.
    #[must_use]
    pub fn draw(self, seed: u64) -> Plan {
        match self {
            Self::Groups => Plan::draw(seed),
            Self::Nodes => nodes::draw(seed),
            Self::Sized(nodes) => nodes::draw_sized(seed, nodes.into()),
        }
    }

    /// Carries a plan out. A panic is a broken promise, too.
    ///
    /// # Errors
    /// The first broken promise.
    pub fn run(self, plan: &Plan) -> Result<Report, String> {
        catch_panic(|| match self {
            Self::Groups => cluster::run(plan),
            Self::Nodes | Self::Sized(_) => nodes::run(plan),
        })
    }
}

/// Turns a panic into a violation.
pub(crate) fn catch_panic<R>(run: impl FnOnce() -> Result<R, String>) -> Result<R, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(format!("panicked: {}", text.unwrap_or("without a word")))
    })
}

/// What a campaign came to: the sum, and the seeds that broke a promise, with how they did.
pub struct Outcome {
    /// Of all seeds that broke none.
    pub total: Report,
    /// The others, rising.
    pub broken: Vec<(u64, String)>,
}

/// Runs `seeds`, as many at a time as there are CPUs, and tells `each` of every one. `prepare` is called on each thread before.
pub fn run_all(
    clusters: Clusters,
    seeds: &[u64],
    goes_on: bool,
    prepare: impl Fn() + Sync,
    each: impl Fn(u64, &Result<Report, String>) + Sync,
) -> Outcome {
    let (total, broken) = run_seeds(seeds, goes_on, prepare, |seed| {
        let outcome = clusters.run(&clusters.draw(seed));
        each(seed, &outcome);
        outcome
    });
    Outcome { total, broken }
}

/// The same for any kind of seed. Returns the sum of the reports, and the failures.
pub fn run_seeds<R: Default + Send + std::ops::AddAssign>(
    seeds: &[u64],
    goes_on: bool,
    prepare: impl Fn() + Sync,
    run: impl Fn(u64) -> Result<R, String> + Sync,
) -> (R, Vec<(u64, String)>) {
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (next, broken) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let some = || {
        prepare();
        let mut total = R::default();
        while let Some(&seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
            match run(seed) {
                Ok(report) => total += report,
                Err(error) => {
                    broken.lock().expect("nobody panics with it").push((seed, error));
                    if !goes_on {
                        next.store(seeds.len() as u64, Ordering::Relaxed);
                    }
                }
            }
        }
        total
    };
    let mut total = R::default();
    std::thread::scope(|scope| {
        let started: Vec<_> = (0..threads).map(|_| scope.spawn(some)).collect();
        started.into_iter().for_each(|thread| total += thread.join().expect("panics are caught"));
    });
    let mut broken = broken.into_inner().expect("nobody panics with it");
    broken.sort();
    (total, broken)
}

/// Leaves out of a plan that fails all that it can fail without: steps, then operations of clients from the end on. Answers the numbers
/// of the steps that are left, the plan with these, and how it fails; `None`: it does not fail.
pub fn shrink(
    plan: &Plan,
    run: impl Fn(&Plan) -> Result<Report, String>,
) -> Option<(Vec<usize>, Plan, String)> {
    let mut failure = run(plan).err()?;
    let kind = kind_of(&failure);
    let mut fails = |plan: &Plan| match run(plan) {
        Err(error) if kind_of(&error) == kind => {
            failure = error;
            true
        }
        _ => false,
    };
    let mut kept: Vec<usize> = (0..plan.steps.len()).collect();
    let mut part = kept.len().div_ceil(2);
    while part > 0 {
        let mut from = 0;
        while from < kept.len() {
            let mut fewer = kept.clone();
            fewer.drain(from..(from + part).min(kept.len()));
            if fails(&plan.with_steps(&fewer)) {
                kept = fewer;
            } else {
                from += part;
            }
        }
        part /= 2;
    }
    let mut short = plan.with_steps(&kept);
    let mut operations_max = 1 << 14;
    while operations_max > 0 && fails(&Plan { operations_max, ..short.clone() }) {
        short.operations_max = operations_max;
        operations_max /= 2;
    }
    Some((kept, short, failure))
}

/// The first words of an error without their numbers: another run breaks the same promise at another time.
fn kind_of(error: &str) -> String {
    let words = error.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty());
    words.take(4).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A plan that fails as long as two of its steps are there comes down to these two.
    #[test]
    fn what_a_failure_does_not_need_is_left_out() {
        let mut plan = Plan::draw(1);
        // Steps are told apart by their times here.
        plan.steps.dedup_by_key(|step| step.at_ms);
        let needed = [plan.steps[7].at_ms, plan.steps[19].at_ms];
        let run = |plan: &Plan| {
            let has = |at_ms: &u64| plan.steps.iter().any(|step| step.at_ms == *at_ms);
            match needed.iter().all(has) && plan.operations_max > 100 {
                true => Err(format!("{} steps are too many", plan.steps.len())),
                false => Err("another failure".to_owned()),
            }
        };
        let (kept, short, failure) = shrink(&plan, run).expect("it fails");
        assert_eq!((kept, &failure[..]), (vec![7, 19], "2 steps are too many"));
        assert_eq!((short.steps.len(), short.operations_max), (2, 128));
        assert!(shrink(&plan, |_| Ok(Report::default())).is_none());
    }
}
