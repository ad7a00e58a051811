//! The rows that compare pipelines in the default order with the relaxed mode, across cores and across nodes.

use super::rows::{Row, Suite, closed_loop, value};
use super::side::Side;
use super::suites::{Starter, prepared};
use crate::load;
use crate::load::keys::Distribution;

/// The name of a topology, and the CPUs of each of its nodes.
const TOPOLOGIES: [(&str, &[&str]); 2] = [("two cores", &["0,1"]), ("three nodes", &["0", "1", "0"])];

pub fn rows() -> Vec<Row> {
    let (set, hset) = (format!("SET __key__ {}", value()), format!("HSET h:__key__ f {}", value()));
    let mix = |shares: &str| load::Options { mix: Some(shares.to_owned()), ..closed_loop(16, &[]) };
    let loads = [
        ("set", "SET", closed_loop(16, &[&set]), None),
        ("incr", "INCR", closed_loop(16, &["INCR __key__"]), None),
        ("hset", "HSET", closed_loop(16, &[&hset]), None),
        ("get", "GET", closed_loop(16, &["GET __key__"]), Some(&set)),
        ("mixed", "GET with 5% SETs", mix("get=95,set=5"), Some(&set)),
        ("half", "GET with 50% SETs", mix("get=50,set=50"), Some(&set)),
    ];
    let mut rows = Vec::new();
    for (topology, _) in TOPOLOGIES {
        for (id, title, load, fill) in &loads {
            for (keys, distribution) in
                [("uniform", Distribution::Uniform), ("zipfian", Distribution::Zipfian)]
            {
                let id = format!("order-{}-{id}-{keys}", topology.replace(' ', "-"));
                let load = load::Options { distribution: Some(distribution), ..load.clone() };
                let row =
                    Row::new(Suite::Order, &id, &format!("{title}, P16, {keys} keys, {topology}"), load);
                rows.push(
                    Row { fill: fill.cloned(), argument: topology.to_owned(), keys_divisor: 5, ..row }
                        .started_by(start),
                );
            }
        }
    }
    rows
}

/// With `--against`, the other program runs the relaxed mode.
fn start(starter: &Starter<'_>, row: &Row) -> Result<Vec<Side>, String> {
    let (_, cores) =
        TOPOLOGIES.into_iter().find(|(name, _)| *name == row.argument).expect("the row names one");
    let own = &starter.programs.pinion;
    let relaxed =
        starter.options.against.as_ref().map_or(("relaxed", own), |other| ("other Pinion, relaxed", other));
    let start = |((name, program), order): ((&str, &std::path::PathBuf), &str)| {
        let mut side =
            starter.nodes_of(program, name, cores, &format!("--memory 2GiB --strict-order {order}"))?;
        side.is_pinned = false;
        if cores.len() > 1 {
            std::thread::sleep(super::suites::ELECTIONS);
        }
        prepared(side, |side| side.fill(row).and_then(|()| side.settle()))
    };
    [(("Pinion", own), "yes"), (relaxed, "no")].into_iter().map(start).collect()
}
