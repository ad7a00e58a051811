//! How a cluster stands: a line for each node, and one for each group that is worth it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::Args;
use pinion_server::admin::info::human;
use pinion_shard::ReplicaStatus;
use serde_json::json;

use super::survey::{Contact, Member, Survey};

/// What is shown.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Whom to ask
    #[command(flatten)]
    pub contact: Contact,
    /// Maximum number of groups to list. Unhealthy groups come first, then the largest
    #[arg(long, default_value_t = 24)]
    pub groups: usize,
    /// Print one JSON object that includes every replica
    #[arg(long)]
    pub json: bool,
}

/// Answers the text to print, and whether the cluster is whole.
///
/// # Errors
/// When the node that is asked first does not answer.
pub fn run(options: &Options) -> Result<(String, bool), String> {
    let survey = options.contact.survey()?;
    let trouble = survey.check_whole().and_then(|()| options.contact.check_objects(None)).err();
    let text = if options.json {
        let members: BTreeMap<u64, &Member> =
            survey.members.iter().map(|member| (member.id, member)).collect();
        format!("{:#}", json!({ "trouble": trouble, "members": members }))
    } else {
        let verdict = trouble.as_deref().unwrap_or(match survey.voting_members() {
            2 => {
                "both nodes answer, and all groups are healthy; losing either node stops the cluster, so add \
             a third"
            }
            _ => "all nodes answer, and all groups are healthy",
        });
        format!(
            "{}\n{}(column `on`, one letter per node above: L leader, v voter, l learner)\n\n{verdict}",
            nodes(&survey),
            groups(&survey, options.groups)
        )
    };
    Ok((text, trouble.is_none()))
}

fn nodes(survey: &Survey) -> String {
    let mut text =
        "node          clients                version  leads  follows  learns  asleep     bytes  state\n"
            .to_owned();
    for member @ Member { id, address, version, replicas, .. } in &survey.members {
        let count = |is: fn(&ReplicaStatus) -> bool| replicas.values().filter(|replica| is(replica)).count();
        let (follows, learns) = (count(|it| it.votes && !it.leads), count(|it| it.learns));
        let (leads, asleep) = (member.leaderships(), count(|it| it.sleeps));
        let bytes = human(replicas.values().map(|replica| replica.bytes).sum());
        let declines = Vec::from_iter(member.declines.iter().cloned()).join(", ");
        let state = match (declines.is_empty(), member.is_reader) {
            (true, true) => "up, read replica",
            (true, false) => "up",
            (false, _) => &declines,
        };
        let _ = match member.silence {
            Some(_) => writeln!(text, "{id:012x}  {address:<21}  does not answer"),
            None => writeln!(
                text,
                "{id:012x}  {address:<21}  {version:<7}  {leads:>5}  {follows:>7}  {learns:>6}  {asleep:>6}  {bytes:>8}  {state}"
            ),
        };
    }
    text
}

fn groups(survey: &Survey, most: usize) -> String {
    let mut groups = Vec::from_iter(survey.groups());
    let bytes = |group| survey.leader(group).map_or(u64::MAX, |(_, leader)| leader.bytes);
    groups.sort_by_cached_key(|&group| (survey.trouble(group).is_none(), Reverse(bytes(group))));
    let left_out = groups.split_off(most.min(groups.len()));
    groups.sort_unstable();
    let width = survey.members.len().max(7);
    let mut text =
        format!("group  leader        {:<width$}   term   committed     lag  lease      bytes\n", "on");
    text.extend(groups.into_iter().map(|group| format!("{}\n", line(survey, group).trim_end())));
    if !left_out.is_empty() {
        let troubled = left_out.iter().filter(|group| survey.trouble(**group).is_some()).count();
        let _ = writeln!(
            text,
            "{} more groups, {troubled} of them unhealthy; --groups shows more",
            left_out.len()
        );
    }
    text
}

fn line(survey: &Survey, group: u32) -> String {
    let Some((Member { id, .. }, leader)) = survey.leader(group) else {
        return format!("{group:>5}  no leader");
    };
    let lag = leader.followers.iter().map(|follower| follower.lag).max().unwrap_or(0);
    let lease = match (leader.sleeps, leader.has_lease) {
        (true, _) => "asleep",
        (false, true) => "held",
        (false, false) => "none",
    };
    let note = survey
        .trouble(group)
        .or(leader.pinned.map(|node| format!("pinned to {node:012x}")))
        .unwrap_or_default();
    let role = |member: &Member| match leader.followers.iter().find(|follower| follower.node == member.id) {
        Some(follower) if follower.votes => 'v',
        Some(_) => 'l',
        None if member.id == *id => 'L',
        None => '.',
    };
    let roles: String = survey.members.iter().map(role).collect();
    let (term, committed, bytes) = (leader.term, leader.committed, human(leader.bytes));
    format!(
        "{group:>5}  {id:012x}  {roles:<7} {term:>6}  {committed:>10}  {lag:>6}  {lease:<6}  {bytes:>8}  {note}"
    )
}

#[cfg(test)]
mod tests {
    use pinion_shard::FollowerStatus;

    use super::*;

    #[test]
    fn a_full_disk_is_trouble() {
        let survey = |is_full| Survey { members: vec![Member { id: 1, is_full, ..Member::default() }] };
        assert_eq!(survey(false).check_whole(), Ok(()));
        assert_eq!(survey(true).check_whole(), Err("node 000000000001 has a full disk".to_owned()));
    }

    #[test]
    fn of_ten_thousand_groups_those_in_trouble_are_shown() {
        let replica = |group| {
            let followers = vec![FollowerStatus { node: 2, votes: true, lag: 9, is_prompt: group != 77 }];
            (
                group,
                ReplicaStatus {
                    group,
                    leads: group != 5_000,
                    bytes: group.into(),
                    followers,
                    ..Default::default()
                },
            )
        };
        let member = Member { id: 1, replicas: (0..10_000).map(replica).collect(), ..Member::default() };
        let survey = Survey { members: vec![member] };
        let text = groups(&survey, 3);
        let lines: Vec<&str> = text.lines().skip(1).map(str::trim).collect();
        assert!(lines[0].starts_with("77 ") && lines[0].ends_with("000000000002 is behind"), "{text}");
        assert!(lines[1] == "5000  no leader" && lines[2].starts_with("9999 "), "{text}");
        assert_eq!(lines[3..], ["9997 more groups, 0 of them unhealthy; --groups shows more"]);
        assert_eq!(survey.check_whole(), Err("group 77: 000000000002 is behind".to_owned()));
    }
}
