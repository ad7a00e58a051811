//! `pinionctl range`: lists, splits, merges and moves ranges. Each change is a [job](jobs) in the catalog.

pub mod jobs;

use std::fmt::Write as _;
use std::ops::Range;

use clap::{ArgGroup, Args, Subcommand, value_parser};
use jobs::{Listing, Waiting};
use pinion_server::admin::info::human;
use pinion_shard::ReplicaStatus;
use pinion_state::SLOT_COUNT;
use pinion_state::catalog::{Catalog, GroupRecord, Request};
use pinion_state::limits::VOTERS_MIN;
use pinion_state::membership::Voters;
use serde::Serialize;

use crate::cluster::catalog::{self, WAIT_SECONDS};
use crate::cluster::survey::{Contact, Member, Survey, within};

/// What is done with ranges.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the ranges with their groups, nodes and sizes
    List(Listing),
    /// Start a new range and group at this slot
    Split(Target),
    /// Remove the boundary at this slot. The group with more data takes over the other range
    Merge(Target),
    /// Move the range that contains this slot: a replica to another node, or the range to another core
    Move(Move),
    /// Let the scheduler move the replicas of the range that contains this slot again
    Unpin(Target),
}

/// A slot, as arguments.
#[derive(Debug, Args)]
pub struct Target {
    /// The slot, from 0 to 16383. `pinionctl range list` shows the boundaries
    #[arg(value_parser = value_parser!(u16).range(..i64::from(SLOT_COUNT)))]
    pub slot: u16,
    /// The node to ask
    #[command(flatten)]
    pub waiting: Waiting,
}

/// A range and its destination, as arguments.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("destination").required(true).args(["to", "core"])))]
pub struct Move {
    /// Id or address of the node that gives up its replica
    #[arg(long, value_name = "NODE", requires = "to", conflicts_with_all = ["node", "core"])]
    pub from: Option<String>,
    /// Id or address of the node that receives the replica
    #[arg(long, value_name = "NODE", requires = "from")]
    pub to: Option<String>,
    /// Id or address of the node whose core changes. By default the node at --address
    #[arg(long, value_name = "NODE", requires = "core", conflicts_with = "to")]
    pub node: Option<String>,
    /// The new core, counted from 0
    #[arg(long, value_name = "N")]
    pub core: Option<u16>,
    /// Which range
    #[command(flatten)]
    pub target: Target,
}

/// Runs the command, and waits for its job. Returns the text to print.
///
/// # Errors
/// Why the job was refused or abandoned.
pub fn run(command: &Command) -> Result<String, String> {
    match command {
        Command::List(listing) => list(listing),
        Command::Split(Target { slot, waiting }) => waiting.complete(&Request::Split { slot: *slot }),
        Command::Merge(Target { slot, waiting }) => {
            let (catalog, survey) = (catalog::read(&waiting.contact)?, waiting.contact.survey()?);
            let bytes = |slot| Some(survey.leader(catalog.owner_of(slot)?.0)?.1.bytes);
            let keeps_upper = bytes(*slot) > bytes(slot.saturating_sub(1));
            waiting.complete(&Request::Merge { slot: *slot, keeps_upper })
        }
        Command::Move(arguments) => relocate(arguments),
        Command::Unpin(target) => unpin(target),
    }
}

/// A move to the present voters that does not pin them.
fn unpin(Target { slot, waiting }: &Target) -> Result<String, String> {
    let group = group_of(&waiting.contact, *slot)?;
    let nodes = voters_of(&waiting.contact, group)?;
    if nodes.len() >= VOTERS_MIN {
        waiting.complete(&Request::Place { group, voters: Voters { nodes, is_pinned: false } })?;
    }
    Ok(format!("the replicas of group {group} are not pinned"))
}

fn group_of(contact: &Contact, slot: u16) -> Result<u32, String> {
    let catalog = catalog::read(contact)?;
    catalog.owner_of(slot).map(|(group, _)| group).ok_or_else(|| format!("no group owns slot {slot}"))
}

fn relocate(
    Move { from, to, node, core, target: Target { slot, waiting } }: &Move,
) -> Result<String, String> {
    let contact = &waiting.contact;
    let (group, survey) = (group_of(contact, *slot)?, contact.survey()?);
    let request = match (from, to, *core) {
        (Some(from), Some(to), _) => {
            let nodes =
                with_replica_moved(voters_of(contact, group)?, survey.named(from)?, survey.named(to)?)?;
            Request::Place { group, voters: Voters { nodes, is_pinned: true } }
        }
        (.., Some(core)) => {
            let name = node.as_ref().unwrap_or(&contact.address);
            let member = reachable(survey.named(name)?)?;
            if core >= member.cores {
                return Err(format!(
                    "{name} has no core {core}: name one from 0 to {}",
                    member.cores.saturating_sub(1)
                ));
            }
            if !member.replicas.get(&group).is_some_and(|replica| replica.votes) {
                return Err(format!(
                    "{name} has no replica of this range: `pinionctl range list` shows its voters"
                ));
            }
            if member.homes.get(&group) == Some(&core) {
                return Ok(format!("group {group} runs on core {core} of {name} already"));
            }
            Request::MoveToCore { group, node: member.id, core }
        }
        _ => return Err("give --from and --to, or --core".to_owned()),
    };
    waiting.complete(&request)
}

fn reachable(member: &Member) -> Result<&Member, String> {
    let silent =
        |why| format!("node {:012x} does not answer ({why}): start it, or name another node", member.id);
    member.silence.as_ref().map_or(Ok(member), |why| Err(silent(why)))
}

fn voters_of(contact: &Contact, group: u32) -> Result<Vec<u64>, String> {
    let leaderless = || format!("group {group} has no leader: `pinionctl cluster status` shows why");
    within(WAIT_SECONDS, || contact.survey()?.leader(group).map(voters).ok_or_else(leaderless))
}

/// The ids of the nodes that vote according to a leader, ascending.
fn voters((leader, replica): (&Member, &ReplicaStatus)) -> Vec<u64> {
    let followers = replica.followers.iter().filter(|follower| follower.votes);
    let mut nodes: Vec<u64> = followers.map(|follower| follower.node).chain([leader.id]).collect();
    nodes.sort_unstable();
    nodes
}

fn with_replica_moved(mut voters: Vec<u64>, from: &Member, to: &Member) -> Result<Vec<u64>, String> {
    let refusal =
        |id: u64, what| Err(format!("node {id:012x} {what}: `pinionctl range list` shows the voters"));
    let Some(at) = voters.iter().position(|voter| *voter == from.id) else {
        return refusal(from.id, "has no replica of this range");
    };
    if voters.contains(&to.id) {
        return refusal(to.id, "has a replica of this range already");
    }
    voters[at] = reachable(to)?.id;
    voters.sort_unstable();
    Ok(voters)
}

/// Slots as people name them, with the last one included.
fn slots_text(slots: &Range<u16>) -> String {
    format!("{}-{}", slots.start, slots.end.saturating_sub(1))
}

/// A line of `range list`. Without a leader, the fields that it reports are empty.
#[derive(Serialize)]
struct Line {
    first_slot: u16,
    last_slot: u16,
    group: u32,
    leader: Option<u64>,
    /// The core of the leader.
    core: Option<u16>,
    bytes: Option<u64>,
    voters: Vec<u64>,
    job: Option<u64>,
}

impl Line {
    fn of(group: u32, record: &GroupRecord, catalog: &Catalog, survey: &Survey) -> Self {
        let leader = survey.leader(group);
        Self {
            first_slot: record.slots.start,
            last_slot: record.slots.end - 1,
            group,
            leader: leader.map(|(member, _)| member.id),
            core: leader.and_then(|(member, _)| member.homes.get(&group).copied()),
            bytes: leader.map(|(_, replica)| replica.bytes),
            voters: leader.map(voters).unwrap_or_default(),
            job: catalog.job_of(group).map(|(id, _)| id),
        }
    }
}

fn list(Listing { contact, json }: &Listing) -> Result<String, String> {
    let (catalog, survey) = (catalog::read(contact)?, contact.survey()?);
    let lines =
        catalog.ranges().into_iter().map(|(group, record)| Line::of(group.0, record, &catalog, &survey));
    if *json {
        return Ok(format!("{:#}", serde_json::json!(lines.collect::<Vec<_>>())));
    }
    let mut text = "slots        group  leader        core      bytes    job  voters\n".to_owned();
    for Line { first_slot, last_slot, group, leader, core, bytes, voters, job } in lines {
        let [slots, leader, core, bytes, job] = [
            Some(format!("{first_slot}-{last_slot}")),
            leader.map(|id| format!("{id:012x}")),
            core.map(|core| core.to_string()),
            bytes.map(human),
            job.map(|job| job.to_string()),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        let voters = jobs::nodes_text(&voters);
        let _ = writeln!(
            text,
            "{slots:<11}  {group:>5}  {leader:<12}  {core:>4}  {bytes:>9}  {job:>5}  {voters}"
        );
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_moves_from_a_voter_to_a_live_node_without_one() {
        let node = |id| Member { id, ..Member::default() };
        let dead = |id| Member { silence: Some("refused".to_owned()), ..node(id) };
        let moved = |from, to| with_replica_moved(vec![2, 3, 4], &from, &to);
        assert_eq!(moved(dead(3), node(1)), Ok(vec![1, 2, 4]));
        assert!(moved(node(1), node(5)).unwrap_err().contains("000000000001 has no replica"));
        assert!(moved(node(2), node(4)).unwrap_err().contains("000000000004 has a replica"));
        assert!(moved(node(2), dead(5)).unwrap_err().contains("000000000005 does not answer"));
    }
}
