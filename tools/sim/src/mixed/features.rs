//! The features that the clients of a mixed seed use.
//!
//! A feature runs in *rounds*. Most rounds use new keys, so they know every reply in advance, and an unknown
//! outcome spoils only its own round. A round leaves *facts*: reads whose replies must never change.

mod backups;
mod bystanders;
mod data;
mod messages;
mod order;
mod records;
mod scripts;
mod time;
mod users;

use std::ops::Range;

use pinion_io::Mono;

use super::Task;
use super::client::{Outcome, Stop, World};
use crate::workload::{Call, Kind, Workload};

/// The audit pipelines this many facts.
const AUDIT_FACTS: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    Pipelines,
    OldFacts,
    Databases,
    Collections,
    Expiry,
    Locks,
    Blocking,
    /// Pipelines over several keys, which other clients watch.
    Order,
    MonotonicReads,
    Scripts,
    NumberedTransactions,
    Backups,
    Records,
    Messages,
    /// One of the [workloads](crate::workload) whose clients share their keys.
    SharedKeys,
    /// It runs in the seeds whose cluster shares its users.
    Users,
    /// JSON documents and Bloom filters.
    Modules,
    /// Clients that stop reading, flood, or run long commands.
    Bystanders,
}

#[derive(Clone, Default)]
struct Facts {
    /// Commands with their replies.
    reads: Vec<(String, String)>,
    records: Vec<records::Fact>,
}

/// What the rounds of a seed share.
#[derive(Default)]
pub(super) struct Models {
    rounds: u64,
    facts: Facts,
    /// Whether a SWAPDB was sent. It and the flushes after it may spoil a backup.
    has_swapped: bool,
    /// The pairs of databases in which an outcome was unknown.
    spoiled_databases: u64,
    /// The times in which a client certainly held the lock.
    lock_tenures: Vec<Range<Mono>>,
    workload: Option<Workload>,
}

impl Feature {
    pub const ALL: [Self; 18] = [
        Self::Pipelines,
        Self::OldFacts,
        Self::Databases,
        Self::Collections,
        Self::Expiry,
        Self::Locks,
        Self::Blocking,
        Self::Order,
        Self::MonotonicReads,
        Self::Scripts,
        Self::NumberedTransactions,
        Self::Backups,
        Self::Records,
        Self::Messages,
        Self::SharedKeys,
        Self::Users,
        Self::Modules,
        Self::Bystanders,
    ];

    /// Whether every seed runs it. These two write and read all ranges.
    pub const fn is_essential(self) -> bool {
        matches!(self, Self::Pipelines | Self::OldFacts)
    }

    /// The tasks of its clients.
    pub fn start(self, world: &World) -> Vec<Task> {
        let clients = match self {
            Self::SharedKeys => 3,
            Self::Pipelines | Self::Locks | Self::Order | Self::MonotonicReads => 2,
            _ => 1,
        };
        if self == Self::SharedKeys {
            // The feature `Order` checks pipelines.
            let kind = [Kind::Queues, Kind::Append, Kind::Bank, Kind::Reads][world.draw(..4) as usize];
            let workload = Workload::new(kind, world.draw(..));
            world.scene().models.workload = Some(workload);
        }
        (0..clients).map(|_| Box::pin(self.run(world.clone())) as Task).collect()
    }

    async fn run(self, world: World) -> Result<(), String> {
        while world.scene().is_loaded {
            let round = world.next_round();
            let fault_before = world.scene().fault;
            if let Err(Stop::Violation(violation)) = self.round(&world, round).await {
                return Err(format!("{self:?}: {violation}"));
            }
            let fault = fault_before.or(world.scene().fault);
            fault
                .into_iter()
                .for_each(|fault| world.scene().report.overlaps[self as usize][fault as usize] += 1);
            let is_costly =
                matches!(self, Self::Databases | Self::Collections | Self::Backups | Self::Bystanders);
            world.pause(if is_costly { 1_500 } else { 500 }).await;
        }
        Ok(())
    }

    async fn round(self, world: &World, round: u64) -> Outcome {
        match self {
            Self::Pipelines => data::pipeline(world, round).await,
            Self::OldFacts => {
                let count = world.scene().models.facts.reads.len() as u64;
                check_facts(world, &[(); 8].map(|()| world.draw(..count) as usize)).await
            }
            Self::Databases => data::databases(world, round).await,
            Self::Collections => data::collections(world, round).await,
            Self::Modules => data::modules(world, round).await,
            Self::Expiry => time::expiry(world, round).await,
            Self::Locks => time::lock(world, round).await,
            Self::Blocking => order::blocking(world, round).await,
            Self::Order if world.draw(..3) == 0 => order::crossed_pipelines(world, round).await,
            Self::Order => order::prefix(world, round).await,
            Self::Bystanders => bystanders::misbehave(world, round).await,
            Self::MonotonicReads => order::monotonic_reads(world, round).await,
            Self::Scripts => scripts::scripts(world, round).await,
            Self::NumberedTransactions => scripts::numbered_transaction(world, round).await,
            Self::Backups => backups::backup(world).await,
            Self::Records => records::transactions(world, round).await,
            Self::Messages => messages::publish(world, round).await,
            Self::Users => users::revoke(world, round).await,
            Self::SharedKeys => converse(world, world.with_workload(Workload::begin)).await,
        }
    }
}

impl World {
    fn next_round(&self) -> u64 {
        let models = &mut self.scene().models;
        models.rounds += 1;
        models.rounds
    }

    /// The command that chooses a random order mode.
    fn draw_order(&self) -> &'static str {
        ["PINION ORDER STRICT", "PINION ORDER RELAXED"][self.draw(..2) as usize]
    }

    fn add_fact(&self, read: String, reply: impl ToString) {
        self.scene().models.facts.reads.push((read, reply.to_string()));
    }

    fn with_workload<T>(&self, step: impl FnOnce(&mut Workload, u64) -> T) -> Option<T> {
        let now = self.now();
        self.scene().models.workload.as_mut().map(|workload| step(workload, now.0))
    }
}

/// Runs one operation of the workload.
async fn converse(world: &World, mut next: Option<Call>) -> Outcome {
    let mut client = world.connect()?;
    while let Some(Call { id, requests }) = next {
        client.send_requests(&requests);
        let mut replies = Vec::new();
        while replies.len() < requests.replies {
            replies.push(client.reply_or_error().await?);
        }
        next = world.with_workload(|workload, now| workload.resume(id, &replies, now)).transpose()?.flatten();
    }
    Ok(())
}

async fn check_facts(world: &World, numbers: &[usize]) -> Outcome {
    let (reads, replies): (Vec<_>, Vec<_>) =
        numbers.iter().map(|&number| world.scene().models.facts.reads[number].clone()).unzip();
    world.connect()?.expect(&reads.join("; "), &replies.join("; ")).await
}

/// Repeats `attempt` until no excused failure ends it.
async fn insist(world: &World, attempt: impl AsyncFn() -> Outcome) -> Result<(), String> {
    loop {
        match attempt().await {
            Ok(()) => return Ok(()),
            Err(Stop::Violation(violation)) => return Err(violation),
            Err(Stop::Excused) => world.pause(100).await,
        }
    }
}

/// Creates the first facts, before any fault.
pub(super) async fn prepare(world: World, shares_users: bool) -> Result<(), String> {
    if shares_users {
        insist(&world, async || users::share(&world).await).await?;
    }
    insist(&world, async || data::flush_all(&world).await).await
}

/// Checks all facts, and the history of the workload.
pub(super) async fn audit(world: World) -> Result<(), String> {
    let numbers = Vec::from_iter(0..world.scene().models.facts.reads.len());
    for numbers in numbers.chunks(AUDIT_FACTS) {
        insist(&world, async || check_facts(&world, numbers).await).await?;
    }
    let facts = world.scene().models.facts.records.clone();
    for facts in facts.chunks(AUDIT_FACTS) {
        insist(&world, async || records::check(&world, facts).await).await?;
    }
    let read_final_state = async || {
        while let Some(call) = world.with_workload(Workload::audit).flatten() {
            converse(&world, Some(call)).await?;
        }
        Ok(())
    };
    insist(&world, read_final_state).await?;
    world.with_workload(|workload, _| workload.check()).transpose().map(drop)
}
