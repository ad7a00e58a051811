//! Checks a list-append history, in the manner of Jepsen's Elle.
//!
//! Every read of a key must be a prefix of the longest one. That read orders the appends, and so gives each
//! access its version for the [dependency graph](graph). A transaction with an unknown outcome has committed
//! if one of its elements was read, or if a later write of its pipeline has. Otherwise it is left out.

use std::collections::BTreeMap;
use std::fmt;

use super::Form;
use crate::workload::graph::Access;
use crate::workload::{Span, Status, graph};

pub(super) enum ListOperation {
    /// `length` is the number of elements after the append, if the reply says so.
    Append { key: usize, element: u64, length: Option<u64> },
    /// `elements` is empty unless the transaction was acknowledged.
    Read { key: usize, elements: Vec<u64> },
}

impl ListOperation {
    pub const fn read(key: usize) -> Self {
        Self::Read { key, elements: Vec::new() }
    }

    pub const fn key(&self) -> usize {
        let (Self::Append { key, .. } | Self::Read { key, .. }) = self;
        *key
    }
}

/// How a transaction relates to the one before it in the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// It begins a pipeline, or is sent alone.
    First,
    /// It continues a pipeline.
    Strict,
    /// The same in a replica read mode, where reads of different keys may overtake each other.
    ReadsPerKey,
}

pub(super) struct Transaction {
    pub form: Form,
    pub span: Span,
    pub steps: Vec<ListOperation>,
    pub order: Order,
}

impl Transaction {
    fn writes(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, ListOperation::Append { .. }))
    }

    /// Whether it must take effect after an earlier transaction of its pipeline.
    fn follows(&self, earlier: &Self) -> bool {
        let has_same_key =
            matches!((&self.steps[..], &earlier.steps[..]), ([one], [other]) if one.key() == other.key());
        // A read is served even if the outcome of an earlier write is unknown.
        self.writes()
            || earlier.span.status.ended().is_some()
                && (self.order == Order::Strict || earlier.writes() || has_same_key)
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// A read shows this many of its last elements.
        const SHOWN: usize = 4;
        write!(f, "{} {:?}:", self.span, self.form)?;
        self.steps.iter().try_for_each(|step| match step {
            ListOperation::Append { key, element, .. } => write!(f, " append({key}, {element})"),
            ListOperation::Read { key, .. } if self.span.status.ended().is_none() => {
                write!(f, " read({key})")
            }
            ListOperation::Read { key, elements } => match elements.len().saturating_sub(SHOWN) {
                0 => write!(f, " read({key})={elements:?}"),
                hidden => write!(f, " read({key})={hidden}+{:?}", &elements[hidden..]),
            },
        })
    }
}

/// What the reads of one key returned.
#[derive(Clone, Copy)]
struct Reads<'a> {
    /// The longest result, and the transaction that got it.
    longest: (&'a [u64], usize),
    /// The transaction that began last.
    latest: usize,
}

struct History<'a>(&'a [Transaction]);

/// Checks that the transactions are strictly serializable. They are in the order in which they began.
pub(super) fn check(transactions: &[Transaction]) -> Result<(), String> {
    let history = History(transactions);
    let reads = history.reads()?;
    let versions = history.versions(&reads)?;
    let committed = (0..transactions.len()).map(|index| history.accesses(index, &reads, &versions));
    graph::check(&committed.collect::<Result<Vec<_>, _>>()?, |index| history.describe(index))
}

impl<'a> History<'a> {
    fn describe(&self, index: usize) -> String {
        format!("T{index} {}", self.0[index])
    }

    fn report<T>(&self, anomaly: String, involved: &[usize]) -> Result<T, String> {
        Err(involved.iter().fold(anomaly, |text, &index| format!("{text}\n  {}", self.describe(index))))
    }

    fn steps(&self) -> impl Iterator<Item = (usize, &'a ListOperation)> + use<'a> {
        self.0.iter().enumerate().flat_map(|(index, it)| it.steps.iter().map(move |step| (index, step)))
    }

    fn reads(&self) -> Result<BTreeMap<usize, Reads<'a>>, String> {
        let mut keys = BTreeMap::new();
        for (index, step) in self.steps().filter(|&(index, _)| self.0[index].span.status.ended().is_some()) {
            let ListOperation::Read { key, elements } = step else { continue };
            let reads = keys.entry(*key).or_insert(Reads { longest: (elements, index), latest: index });
            let (longest, reader) = reads.longest;
            if let Some((one, other)) = longest.iter().zip(elements).find(|(one, other)| one != other) {
                let anomaly = format!("incompatible reads: key {key} has {one} and {other} at one position");
                return self.report(anomaly, &[reader, index]);
            }
            reads.latest = index;
            if elements.len() > longest.len() {
                reads.longest = (elements, index);
            }
        }
        Ok(keys)
    }

    /// The version that each element created, for the elements that were read.
    fn versions(&self, reads: &BTreeMap<usize, Reads<'_>>) -> Result<BTreeMap<u64, u64>, String> {
        let append = |(index, step): (usize, &ListOperation)| match *step {
            ListOperation::Append { key, element, .. } => Some(((key, element), index)),
            ListOperation::Read { .. } => None,
        };
        let writers: BTreeMap<(usize, u64), usize> = self.steps().filter_map(append).collect();
        let mut versions = BTreeMap::new();
        for (&key, &Reads { longest: (elements, reader), .. }) in reads {
            for (&element, version) in elements.iter().zip(1..) {
                let Some(&writer) = writers.get(&(key, element)) else {
                    return self.report(format!("garbage read: {element} in key {key}"), &[reader]);
                };
                if self.0[writer].span.status == Status::Refused {
                    return self.report(format!("aborted read: {element} in key {key}"), &[writer, reader]);
                }
                if versions.insert(element, version).is_some() {
                    return self
                        .report(format!("duplicate append: {element} in key {key}"), &[writer, reader]);
                }
            }
        }
        Ok(versions)
    }

    fn accesses(
        &self,
        index: usize,
        reads: &BTreeMap<usize, Reads<'_>>,
        versions: &BTreeMap<u64, u64>,
    ) -> Result<graph::Transaction, String> {
        let Transaction { span, ref steps, .. } = self.0[index];
        let is_acknowledged = span.status.ended().is_some();
        let was_read = |step: &ListOperation| matches!(step, ListOperation::Append { element, .. } if versions.contains_key(element));
        let is_known = |it: &Transaction| it.span.status.ended().is_some() || it.steps.iter().any(was_read);
        let mut later = (index + 1..self.0.len()).take_while(|&later| self.0[later].order != Order::First);
        let later_write = later.find(|&later| self.0[later].writes() && is_known(&self.0[later]));
        if let (Some(later), Status::Refused) = (later_write, span.status) {
            return self.report("write after a refusal in its pipeline".to_owned(), &[index, later]);
        }
        let has_committed = is_known(&self.0[index]) || later_write.is_some();
        let mut accesses = Vec::new();
        for step in steps.iter().filter(|_| has_committed) {
            let access = match *step {
                ListOperation::Read { ref elements, .. } if is_acknowledged => {
                    Access::Read(elements.len() as u64)
                }
                ListOperation::Read { .. } => continue,
                ListOperation::Append { key, element, length } => {
                    match (versions.get(&element), reads.get(&key)) {
                        (Some(&version), _) if length.is_some_and(|length| length != version) => {
                            let anomaly =
                                format!("wrong reply: {element} is at position {version}, not {length:?}");
                            return self.report(anomaly, &[index]);
                        }
                        (Some(&version), _) => Access::Write(version),
                        (None, Some(reads)) if span.is_before(self.0[reads.latest].span.begun) => {
                            return self.report(
                                format!("lost append: {element} in key {key}"),
                                &[index, reads.latest],
                            );
                        }
                        (None, _) => Access::WriteUnseen,
                    }
                }
            };
            accesses.push((step.key(), access));
        }
        let earlier = (0..index).rev().take_while(|&earlier| self.0[earlier + 1].order != Order::First);
        let follows = earlier.filter(|&earlier| self.0[index].follows(&self.0[earlier])).collect();
        Ok(graph::Transaction { span, accesses, follows })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks transactions such as `1 4 x+7 y=5,6`. That one begins at time 1 and ends at time 4, appends 7
    /// to x, and reads 5 and 6 from y. The end may be `?` or `refused`. `x+7@2` has the reply 2. A line that begins
    /// with `>` continues a pipeline, and one with `~` does so in a replica read mode.
    fn check_lines(lines: &[&str]) -> Result<(), String> {
        let step = |word: &str| {
            let key = usize::from(word.as_bytes()[0] - b'x');
            let numbers: Vec<u64> =
                word[2..].split_terminator([',', '@']).map(|it| it.parse().unwrap()).collect();
            match &word[1..2] {
                "+" => ListOperation::Append { key, element: numbers[0], length: numbers.get(1).copied() },
                _ => ListOperation::Read { key, elements: numbers },
            }
        };
        let transaction = |line: &&str| {
            let order = match line.as_bytes()[0] {
                b'>' => Order::Strict,
                b'~' => Order::ReadsPerKey,
                _ => Order::First,
            };
            let words: Vec<&str> = line.trim_start_matches(['>', '~']).split(' ').collect();
            let status = match words[1] {
                "?" => Status::Unknown,
                "refused" => Status::Refused,
                ended => Status::Done(ended.parse().unwrap()),
            };
            let span = Span { begun: words[0].parse().unwrap(), status };
            Transaction {
                form: Form::Multi,
                span,
                order,
                steps: words[2..].iter().copied().map(step).collect(),
            }
        };
        check(&lines.iter().map(transaction).collect::<Vec<_>>())
    }

    #[test]
    fn serializable_histories_are_accepted() {
        for lines in [
            &["1 2 x= x+1@1 x=1 x+2@2 y+3", "3 4 x=1,2 y=3"][..],
            // Concurrent transactions may take effect in any order.
            &["1 9 x+1", "2 8 x+2", "3 7 x=", "10 11 x=2,1"],
            // An unknown transaction may take effect late, or never. Its reads mean nothing.
            &["1 ? x+1 y+2", "2 3 x= y=", "4 5 x=1 y=2"],
            &["1 ? x+1", "2 refused x+2", "3 4 x+3@1", "5 6 x=3"],
            &["1 2 y+1", "3 ? y= x+2", "4 5 x=2 y=1"],
            &["1 ? x+1 y+2", "2 3 y=", "4 5 x=1"],
            // A fault leaves a prefix of a pipeline, and a read may pass a write in doubt.
            &["1 ? x+1", ">1 ? y+2", "4 5 x=1 y="],
            &["1 ? x+1", ">1 2 x=", ">1 refused y+2", "4 5 x=1 y="],
            &["1 9 x+1", "2 9 x=1", ">2 9 y+2", "3 9 x=", ">3 9 y=2"],
            &["1 9 x+1 y+2", "2 9 x=1", "~2 9 y="],
        ] {
            assert_eq!(check_lines(lines), Ok(()), "{lines:?}");
        }
    }

    #[test]
    fn anomalies_are_named() {
        for (lines, expected) in [
            (&["1 2 x=9"][..], &["garbage read"][..]),
            (&["1 2 y+1", "3 4 x=1"], &["garbage read"]),
            (&["1 refused x+1", "3 4 x=1"], &["aborted read"]),
            (&["1 ? x+1", "3 4 x=1,1"], &["duplicate append"]),
            (&["1 2 x+1", "3 4 x+2", "5 6 x=2"], &["lost append: 1"]),
            (&["1 9 x+1", "2 9 x+2", "3 9 x=1", "4 9 x=2"], &["incompatible reads"]),
            (&["1 2 x+1@2", "3 4 x=1"], &["wrong reply"]),
            (&["1 9 x+1 x+2", "2 8 x=1", "10 11 x=1,2"], &["intermediate read"]),
            (&["1 9 x+1", "2 8 x= x=1"], &["internal inconsistency"]),
            (&["1 9 x+1 x="], &["internal inconsistency"]),
            (&["1 9 x+1 x+2", "2 8 x+3", "10 11 x=1,3,2"], &["internal inconsistency"]),
            // A write cycle, circular information flow, read skew and write skew.
            (
                &["1 9 x+1 y+2", "2 8 x+3 y+4", "10 11 x=1,3 y=4,2"],
                &["cycle of 2", "ww: wrote key 0", "ww: wrote key 1"],
            ),
            (&["1 9 x+1 y=2", "2 8 y+2 x=1"], &["cycle of 2", "wr: wrote key 0", "wr: wrote key 1"]),
            (
                &["1 9 x+1 y+2", "2 8 x=1 y=", "10 11 y=2"],
                &["cycle of 2", "wr: wrote key 0", "rw: read key 1"],
            ),
            (
                &["1 9 x= y+1", "2 8 y= x+2", "10 11 x=2 y=1"],
                &["cycle of 2", "rw: read key 0", "rw: read key 1"],
            ),
            // Half of an unknown transaction, and a long fork.
            (&["1 ? x+1 y+2", "2 3 x=1", "4 5 y="], &["cycle of 3", "real time", "rw: read key 1"]),
            (&["1 9 x+1", "2 9 y+2", "3 9 x=1 y=", "4 9 x= y=2"], &["cycle of 4"]),
            // These are serializable, but not strictly: a stale read, a read of the future, a causal reverse.
            (&["1 2 x+1", "3 4 x=", "5 6 x=1"], &["cycle of 2", "real time", "rw: read key 0"]),
            (&["1 2 x=1", "3 4 x+1"], &["cycle of 2", "real time", "wr: wrote key 0"]),
            (&["1 9 x= y=2", "2 3 x+1", "4 5 y+2", "10 11 x=1"], &["cycle of 3", "real time"]),
            // Pipelines whose writes, reads or both change places, and two that lack a prefix.
            (&["1 9 x+1", ">1 9 y+2", "2 9 x= y=2", "10 11 x=1"], &["cycle of 3", "order"]),
            (&["1 9 x+1 y+2", "2 9 x=1", ">2 9 y=", "10 11 y=2"], &["cycle of 3", "order"]),
            (&["1 9 x+1", "2 9 x=1", "~2 9 x="], &["cycle of 3", "order"]),
            (&["1 9 x+1", "~1 9 y=", "2 9 y+2", "~2 9 x=", "10 11 x=1 y=2"], &["cycle of 4", "order"]),
            (&["1 ? x+1", ">1 ? y+2", "4 5 y=2", "6 7 x="], &["cycle of 4", "order"]),
            (&["1 refused x+1", ">1 2 y+2"], &["write after a refusal"]),
        ] {
            let anomaly = check_lines(lines).err().unwrap_or_default();
            assert!(expected.iter().all(|part| anomaly.contains(part)), "{lines:?}: {anomaly}");
        }
    }
}
