//! Checks a bank history.
//!
//! - A read of all accounts sums to zero.
//! - Each version of an account has one balance, and a write changes it by its amount.
//! - An account has no more versions than acknowledged writes and writes with unknown outcomes.
//! - The [dependency graph](graph) has no cycle.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::Form;
use crate::workload::graph::Access;
use crate::workload::{Span, Status, graph};

pub(super) const ACCOUNTS: usize = 6;

#[derive(Clone, Copy)]
pub(super) struct State {
    /// The number of writes so far.
    pub version: u64,
    pub balance: i64,
}

#[derive(Clone, Copy)]
pub(super) struct Step {
    pub account: usize,
    /// What a write adds to the balance. A read has none.
    pub change: Option<i64>,
    /// The account after the step. It counts only if the transaction was acknowledged.
    pub state: Option<State>,
}

pub(super) struct Transaction {
    pub form: Form,
    pub span: Span,
    pub steps: Vec<Step>,
}

impl Transaction {
    /// The steps of an acknowledged transaction, each with its result.
    fn results(&self) -> impl Iterator<Item = (&Step, State)> {
        self.steps.iter().filter_map(|step| Some((step, self.span.status.ended().and(step.state)?)))
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}:", self.span, self.form)?;
        self.steps.iter().try_for_each(|Step { account, change, state }| {
            match change {
                Some(change) => write!(f, " add({account}, {change})")?,
                None => write!(f, " read({account})")?,
            }
            state.iter().try_for_each(|State { version, balance }| write!(f, "={balance}@v{version}"))
        })
    }
}

/// Checks transactions that are in the order in which they began.
pub(super) fn check(transactions: &[Transaction]) -> Result<(), String> {
    let describe = |index: usize| match transactions.get(index) {
        Some(transaction) => format!("T{index} {transaction}"),
        None => "a transaction with an unknown outcome".to_owned(),
    };
    let accesses = |transaction: &Transaction| {
        let access = |(step, State { version, .. }): (&Step, State)| {
            (step.account, if step.change.is_some() { Access::Write(version) } else { Access::Read(version) })
        };
        graph::Transaction {
            span: transaction.span,
            accesses: transaction.results().map(access).collect(),
            follows: Vec::new(),
        }
    };
    let mut nodes: Vec<graph::Transaction> = transactions.iter().map(accesses).collect();
    for account in 0..ACCOUNTS {
        let versions = unacknowledged_versions(transactions, account)
            .map_err(|(anomaly, index)| format!("{anomaly}\n  {}", describe(index)))?;
        // Separate nodes for the writes of one transaction can hide a cycle, but cannot add one.
        let node = |version| graph::Transaction {
            span: Span::new(0),
            accesses: vec![(account, Access::Write(version))],
            follows: Vec::new(),
        };
        nodes.extend(versions.into_iter().map(node));
    }
    graph::check(&nodes, describe)?;
    check_balances(transactions, describe)
}

/// The versions of an account that were read, but that no acknowledged transaction wrote.
fn unacknowledged_versions(
    transactions: &[Transaction],
    account: usize,
) -> Result<BTreeSet<u64>, (String, usize)> {
    let is_write = |step: &Step| step.account == account && step.change.is_some();
    let results = transactions.iter().flat_map(Transaction::results);
    let mut written: Vec<u64> =
        results.filter(|(step, _)| is_write(step)).map(|(_, state)| state.version).collect();
    written.sort_unstable();
    let unknown =
        transactions.iter().filter(|it| it.span.status == Status::Unknown && it.steps.iter().any(is_write));
    let unknown_since: Vec<u64> = unknown.map(|transaction| transaction.span.begun).collect();
    let mut versions = BTreeSet::new();
    for (index, transaction) in transactions.iter().enumerate() {
        for (_, State { version, .. }) in transaction.results().filter(|(step, _)| step.account == account) {
            let acknowledged = written.partition_point(|&other| other <= version);
            let unknown = unknown_since.partition_point(|&begun| !transaction.span.is_before(begun));
            if version > (acknowledged + unknown) as u64 {
                let anomaly = format!(
                    "duplicate or aborted write: account {account} has version {version} after {acknowledged} \
                     acknowledged and {unknown} unknown writes"
                );
                return Err((anomaly, index));
            }
            if version > 0 && written.binary_search(&version).is_err() {
                versions.insert(version);
            }
        }
    }
    Ok(versions)
}

fn check_balances(transactions: &[Transaction], describe: impl Fn(usize) -> String) -> Result<(), String> {
    let mut balances = BTreeMap::new();
    for (index, transaction) in transactions.iter().enumerate() {
        let total: i64 = transaction.results().map(|(_, state)| state.balance).sum();
        if transaction.steps.len() == ACCOUNTS && total != 0 {
            return Err(format!("wrong total: the balances sum to {total}\n  {}", describe(index)));
        }
        for (&Step { account, change, .. }, State { version, balance }) in transaction.results() {
            let before = change.map(|change| (version - 1, balance - change));
            for (version, balance) in before.into_iter().chain([(version, balance)]) {
                let first = (if version == 0 { 0 } else { balance }, index);
                let (expected, witness) = *balances.entry((account, version)).or_insert(first);
                if balance != expected {
                    let (one, other) = (describe(witness), describe(index));
                    return Err(format!(
                        "wrong balance: version {version} of account {account} is {expected} and {balance}\n  \
                         {one}\n  {other}"
                    ));
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The account, the change of a write, and the version and balance afterwards.
    type Access = (usize, Option<i64>, u64, i64);

    fn transaction(begun: u64, status: Status, accesses: &[Access]) -> Transaction {
        let step = |&(account, change, version, balance): &Access| Step {
            account,
            change,
            state: Some(State { version, balance }),
        };
        Transaction {
            form: Form::Multi,
            span: Span { begun, status },
            steps: accesses.iter().map(step).collect(),
        }
    }

    fn at(begun: u64, accesses: &[Access]) -> Transaction {
        transaction(begun, Status::Done(begun + 5), accesses)
    }

    /// Moves 7 from account 0 to account 1.
    fn transfer(status: Status) -> Transaction {
        transaction(0, status, &[(0, Some(-7), 1, -7), (1, Some(7), 1, 7)])
    }

    /// Reads all accounts. Only the first two were ever written.
    fn read_all(begun: u64, first: (u64, i64), second: (u64, i64)) -> Transaction {
        let states = [first, second].into_iter().chain([(0, 0); ACCOUNTS - 2]).enumerate();
        at(
            begun,
            &states
                .map(|(account, (version, balance))| (account, None, version, balance))
                .collect::<Vec<_>>(),
        )
    }

    #[test]
    fn possible_histories_are_accepted() {
        for status in [Status::Done(20), Status::Unknown] {
            let history = [transfer(status), read_all(10, (0, 0), (0, 0)), read_all(30, (1, -7), (1, 7))];
            assert_eq!(check(&history), Ok(()));
        }
        assert_eq!(check(&[transfer(Status::Refused), read_all(10, (0, 0), (0, 0))]), Ok(()));
    }

    #[test]
    fn anomalies_are_named() {
        let (done, unknown) = (|| transfer(Status::Done(5)), || transfer(Status::Unknown));
        let skewed = |begun, read, written| at(begun, &[(read, None, 0, 0), (written, Some(0), 1, 0)]);
        let late = transaction(90, Status::Unknown, &[(0, Some(0), 0, 0)]);
        for (history, expected) in [
            (vec![unknown(), read_all(10, (1, -7), (0, 0))], "wrong total"),
            (vec![done(), read_all(10, (1, -8), (1, 8))], "wrong balance"),
            (vec![at(0, &[(0, Some(3), 1, 4)])], "wrong balance"),
            (vec![unknown(), read_all(10, (2, -14), (2, 14))], "duplicate or aborted write"),
            (vec![transfer(Status::Refused), read_all(10, (1, -7), (1, 7))], "duplicate or aborted write"),
            (vec![at(10, &[(0, None, 1, 0)]), late], "duplicate or aborted write"),
            (vec![done(), done()], "lost update"),
            (vec![done(), read_all(10, (0, 0), (0, 0))], "cycle of 2"),
            (vec![skewed(0, 0, 1), skewed(1, 1, 0)], "cycle of 2"),
            (vec![unknown(), read_all(10, (1, -7), (1, 7)), read_all(20, (0, 0), (0, 0))], "cycle of 3"),
        ] {
            let anomaly = check(&history).err().unwrap_or_default();
            assert!(anomaly.contains(expected), "{expected}: {anomaly}");
        }
    }
}
