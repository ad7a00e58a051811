//! Checks transactions for strict serializability, by searching their dependency graph for a cycle.
//!
//! The workloads arrange that each access reveals a version of its key. The versions of a key count its
//! writes, so version 0 is the absent key. An edge says that one transaction must come before another:
//!
//! | edge | the first transaction | the second transaction |
//! |---|---|---|
//! | ww | wrote a version | wrote a later one |
//! | wr | wrote a version | read it |
//! | rw | read a version | wrote a later one |
//! | order | was sent earlier in a pipeline | was sent later |
//! | real time | was answered | began afterwards |
//!
//! Real-time edges pass through a chain of extra nodes, one per answer, which keeps the graph linear in size.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;

use super::Span;

/// What a transaction did with a key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Access {
    Read(u64),
    Write(u64),
    /// A write of a version that is later than all versions that were seen.
    WriteUnseen,
}

/// A transaction. One that has not certainly committed must have no accesses.
pub(super) struct Transaction {
    pub span: Span,
    /// Keys and their accesses, in program order.
    pub accesses: Vec<(usize, Access)>,
    /// The transactions of its pipeline that must take effect before it.
    pub follows: Vec<usize>,
}

#[derive(Clone, Copy)]
enum Edge {
    WriteWrite(usize),
    WriteRead(usize),
    ReadWrite(usize),
    Order,
    RealTime,
}

/// The transactions that wrote one key.
#[derive(Default)]
struct Writers {
    by_version: BTreeMap<u64, usize>,
    unseen: Vec<usize>,
}

/// The first nodes are the transactions. The others are moments in time.
struct Graph {
    transactions: usize,
    edges: Vec<Vec<(usize, Edge)>>,
}

/// Checks that one order of the transactions explains all accesses and respects real time.
pub(super) fn check(transactions: &[Transaction], describe: impl Fn(usize) -> String) -> Result<(), String> {
    let report = |anomaly: String, involved: &[usize]| {
        involved.iter().fold(anomaly, |text, &index| format!("{text}\n  {}", describe(index)))
    };
    let mut graph = Graph { transactions: transactions.len(), edges: vec![Vec::new(); transactions.len()] };
    graph.add_dependencies(transactions).map_err(|(anomaly, involved)| report(anomaly, &involved))?;
    graph.add_order(transactions);
    graph.add_real_time(transactions);
    let Some(cycle) = graph.short_cycle() else { return Ok(()) };
    let mut text = format!("dependency cycle of {} transactions:", cycle.len());
    for (index, edge) in cycle {
        let _ = write!(text, "\n  {}\n    ", describe(index));
        let _ = match edge {
            Edge::WriteWrite(key) => write!(text, "ww: wrote key {key} before"),
            Edge::WriteRead(key) => write!(text, "wr: wrote key {key}, which was then read by"),
            Edge::ReadWrite(key) => write!(text, "rw: read key {key}, which was then written by"),
            Edge::Order => write!(text, "order: was sent before"),
            Edge::RealTime => write!(text, "real time: ended before the start of"),
        };
    }
    Err(text + " the first")
}

/// An anomaly that needs no cycle, and the transactions that show it.
type Anomaly = (String, Vec<usize>);

/// Collects the writers of each key, and checks each transaction against its own earlier accesses.
fn writers_of(transactions: &[Transaction]) -> Result<BTreeMap<usize, Writers>, Anomaly> {
    let mut keys: BTreeMap<usize, Writers> = BTreeMap::new();
    for (index, transaction) in transactions.iter().enumerate() {
        let mut latest = BTreeMap::new();
        for &(key, access) in &transaction.accesses {
            let writers = keys.entry(key).or_default();
            let (before, after) = match access {
                Access::Read(version) => (version, version),
                Access::Write(version) => (version - 1, version),
                Access::WriteUnseen => {
                    writers.unseen.push(index);
                    (latest.get(&key).copied().unwrap_or(u64::MAX), u64::MAX)
                }
            };
            if latest.insert(key, after).is_some_and(|latest| latest != before) {
                return Err((
                    format!("internal inconsistency: key {key} changed in a transaction"),
                    vec![index],
                ));
            }
            if let Access::Write(version) = access
                && let Some(other) = writers.by_version.insert(version, index)
            {
                return Err((
                    format!("lost update: key {key} has two versions {version}"),
                    vec![other, index],
                ));
            }
        }
    }
    Ok(keys)
}

impl Graph {
    fn link(&mut self, from: usize, to: usize, edge: Edge) {
        if from != to {
            self.edges[from].push((to, edge));
        }
    }

    fn add_dependencies(&mut self, transactions: &[Transaction]) -> Result<(), Anomaly> {
        let keys = writers_of(transactions)?;
        for (index, transaction) in transactions.iter().enumerate() {
            for &(key, access) in &transaction.accesses {
                let (version, edge) = match access {
                    Access::Read(version) => (version, Edge::ReadWrite(key)),
                    Access::Write(version) => (version, Edge::WriteWrite(key)),
                    Access::WriteUnseen => continue,
                };
                let Writers { by_version, unseen } = &keys[&key];
                let next = by_version.range(version + 1..).next().map(|(_, writer)| writer);
                for &later in next.map_or(unseen.as_slice(), std::slice::from_ref) {
                    self.link(index, later, edge);
                }
                // This finds nothing but the transaction itself for a write.
                let Some(&writer) = by_version.get(&version).filter(|&&writer| writer != index) else {
                    continue;
                };
                if next == Some(&writer) {
                    return Err((format!("intermediate read of key {key}"), vec![writer, index]));
                }
                self.link(writer, index, Edge::WriteRead(key));
            }
        }
        Ok(())
    }

    fn add_order(&mut self, transactions: &[Transaction]) {
        for (index, transaction) in transactions.iter().enumerate().filter(|(_, it)| !it.accesses.is_empty())
        {
            for &earlier in transaction.follows.iter().filter(|&&it| !transactions[it].accesses.is_empty()) {
                self.link(earlier, index, Edge::Order);
            }
        }
    }

    fn add_real_time(&mut self, transactions: &[Transaction]) {
        let committed = || transactions.iter().enumerate().filter(|(_, it)| !it.accesses.is_empty());
        let mut answers: Vec<(u64, usize)> =
            committed().filter_map(|(index, it)| Some((it.span.status.ended()?, index))).collect();
        answers.sort_unstable();
        for (number, &(_, index)) in answers.iter().enumerate() {
            let moment = self.edges.len();
            self.edges.push(Vec::new());
            self.link(index, moment, Edge::RealTime);
            if number > 0 {
                self.link(moment - 1, moment, Edge::RealTime);
            }
        }
        for (index, transaction) in committed() {
            let earlier = answers.partition_point(|&(ended, _)| ended < transaction.span.begun);
            if earlier > 0 {
                self.link(self.transactions + earlier - 1, index, Edge::RealTime);
            }
        }
    }

    /// A node on a cycle, by depth-first search.
    fn node_on_cycle(&self) -> Option<usize> {
        let mut is_on_path = vec![false; self.edges.len()];
        let mut unvisited: Vec<_> = self.edges.iter().map(|edges| edges.iter()).collect();
        for root in 0..self.transactions {
            let mut path = vec![root];
            while let Some(&node) = path.last() {
                is_on_path[node] = true;
                match unvisited[node].next() {
                    Some(&(next, _)) if is_on_path[next] => return Some(next),
                    Some(&(next, _)) => path.push(next),
                    None => {
                        is_on_path[node] = false;
                        path.pop();
                    }
                }
            }
        }
        None
    }

    /// The cycle through `start` with the fewest transactions, each with the edge that leaves it.
    fn shortest_cycle_through(&self, start: usize) -> Vec<(usize, Edge)> {
        let mut reached_from: Vec<Option<(usize, Edge)>> = vec![None; self.edges.len()];
        let mut queue = VecDeque::from([start]);
        while reached_from[start].is_none() {
            let node = queue.pop_front().expect("the start is on a cycle");
            for &(next, edge) in &self.edges[node] {
                if reached_from[next].is_none() {
                    reached_from[next] = Some((node, edge));
                    // A moment adds nothing to the length.
                    if next < self.transactions { queue.push_back(next) } else { queue.push_front(next) }
                }
            }
        }
        let earlier = |&(node, _): &(usize, Edge)| reached_from[node].filter(|_| node != start);
        let mut cycle: Vec<_> = std::iter::successors(reached_from[start], earlier).collect();
        cycle.retain(|&(node, _)| node < self.transactions);
        cycle.reverse();
        cycle
    }

    fn short_cycle(&self) -> Option<Vec<(usize, Edge)>> {
        /// Each start costs one search of the graph.
        const STARTS_MAX: usize = 32;
        let first = self.shortest_cycle_through(self.node_on_cycle()?);
        let others = first.iter().take(STARTS_MAX).map(|&(node, _)| self.shortest_cycle_through(node));
        others.min_by_key(Vec::len)
    }
}

#[cfg(test)]
mod tests {
    use super::Access::{Read, Write};
    use super::*;
    use crate::workload::Status;

    fn during(begun: u64, ended: u64, accesses: &[(usize, Access)]) -> Transaction {
        Transaction {
            span: Span { begun, status: Status::Done(ended) },
            accesses: accesses.to_vec(),
            follows: Vec::new(),
        }
    }

    fn check_named(transactions: &[Transaction]) -> Result<(), String> {
        check(transactions, |index| format!("T{index}"))
    }

    #[test]
    fn a_stale_read_in_a_long_history_is_reported_as_a_short_cycle() {
        let increment = |number: u64| during(10 * number, 10 * number + 5, &[(0, Write(number))]);
        let mut history: Vec<_> = (1..=50_000).map(increment).collect();
        assert_eq!(check_named(&history), Ok(()));
        history.push(during(400_000, 400_001, &[(0, Read(7))]));
        let expected = "dependency cycle of 2 transactions:\n  T7\n    real time: ended before the start of\n  \
                        T50000\n    rw: read key 0, which was then written by the first";
        assert_eq!(check_named(&history), Err(expected.to_owned()));
    }

    /// Compares the graph with a search through all orders, on small random histories.
    #[test]
    fn the_graph_agrees_with_an_exhaustive_search() {
        fn has_order(left: &[&Transaction], versions: [u64; 2]) -> bool {
            left.is_empty()
                || left.iter().enumerate().any(|(at, first)| {
                    let mut versions = versions;
                    let fits = first.accesses.iter().all(|&(key, access)| {
                        versions[key] += u64::from(matches!(access, Write(_)));
                        matches!(access, Read(version) | Write(version) if version == versions[key])
                    });
                    fits && !left.iter().any(|other| other.span.is_before(first.span.begun))
                        && has_order(&[&left[..at], &left[at + 1..]].concat(), versions)
                })
        }
        let (mut rng, mut verdicts) = (fastrand::Rng::with_seed(1), [0; 2]);
        for _ in 0..3_000 {
            let (mut history, mut versions) = (Vec::new(), [0; 2]);
            for number in 0..rng.u64(2..=5) {
                let access = |_| {
                    let (key, is_write) = (rng.usize(..2), rng.bool());
                    versions[key] += u64::from(is_write);
                    let stale = if rng.u8(..5) == 0 { rng.u64(..=versions[key]) } else { 0 };
                    (key, if is_write { Write(versions[key]) } else { Read(versions[key] - stale) })
                };
                let accesses: Vec<_> = (0..=number % 3).map(access).collect();
                let begun = number + rng.u64(..4);
                history.push(during(begun, begun + rng.u64(..4), &accesses));
            }
            let is_valid = has_order(&history.iter().collect::<Vec<_>>(), [0; 2]);
            let shown: Vec<_> = history.iter().map(|it| (it.span, &it.accesses)).collect();
            assert_eq!(check_named(&history).is_ok(), is_valid, "{shown:?}");
            verdicts[usize::from(is_valid)] += 1;
        }
        assert!(verdicts.iter().all(|&count| count > 500), "{verdicts:?}");
    }
}
