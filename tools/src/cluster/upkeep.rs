//! What operators do to a cluster while it serves: move a leadership or a replica, drain a node, restart all nodes in turn. Each waits until it is done.

use std::process::Command;

use clap::{Args, Subcommand};
use pinion_bench::text::say;

use super::survey::{Contact, Member, Survey, within};

/// Whom to ask, and for how long to wait.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Whom to ask
    #[command(flatten)]
    pub contact: Contact,
    /// Timeout of each step in seconds
    #[arg(long, default_value_t = 120)]
    pub seconds: u64,
}

/// What is done with a group.
#[derive(Debug, Subcommand)]
pub enum GroupJob {
    /// Make a node the preferred leader of a group
    Transfer {
        /// The group id, as shown by `pinionctl cluster status`
        group: u32,
        /// Id or address of the node, or `any` to restore automatic balancing
        node: String,
        /// Whom to ask
        #[command(flatten)]
        options: Options,
    },
    /// Add a non-voting replica on a node and wait until it has caught up
    AddLearner(Replica),
    /// Make a learner a voter. Refused while the learner lags
    Promote(Replica),
    /// Remove a group's replica from a node, or cancel a move to that node
    Remove(Replica),
    /// Move a voting replica to another node, which catches up before it votes
    Move {
        /// From where
        #[command(flatten)]
        replica: Replica,
        /// Id or address of the destination node
        to: String,
    },
}

/// A replica, as arguments.
#[derive(Debug, Args)]
pub struct Replica {
    /// The group id, as shown by `pinionctl cluster status`
    pub group: u32,
    /// Id or address of the node
    pub node: String,
    /// Whom to ask
    #[command(flatten)]
    pub options: Options,
}

/// What is done with the node at --address.
#[derive(Debug, Subcommand)]
pub enum NodeJob {
    /// Move all leaderships off a node until `resume`, a reload or a restart. It still votes and serves
    /// clients
    Drain(Options),
    /// Let a drained node lead groups again
    Resume(Options),
}

/// Does it.
///
/// # Errors
/// Why it was not done in time.
pub fn with_group(job: &GroupJob) -> Result<String, String> {
    match job {
        GroupJob::Transfer { group, node, options } => transfer(*group, node, options),
        GroupJob::AddLearner(replica) => place("ADD-LEARNER", replica, None, Some(false)),
        GroupJob::Promote(replica) => place("PROMOTE", replica, None, Some(true)),
        GroupJob::Remove(replica) => place("REMOVE", replica, None, None),
        GroupJob::Move { replica, to } => place("MOVE", replica, Some(to), None),
    }
}

fn survey_with(contact: &Contact, group: u32) -> Result<Survey, String> {
    let survey = Some(contact.survey()?).filter(|survey| survey.groups().contains(&group));
    survey.ok_or_else(|| format!("there is no group {group}: `pinionctl cluster status` lists the groups"))
}

/// Gives an order, and waits until the node `votes` so; `None`: until it has no replica.
fn place(order: &str, replica: &Replica, to: Option<&String>, votes: Option<bool>) -> Result<String, String> {
    let Replica { group, node, options: Options { contact, seconds } } = replica;
    let survey = survey_with(contact, *group)?;
    let id = survey.named(node)?.id;
    let to =
        to.map(|to| survey.named(to)).transpose()?.map(|to| format!(" {:012x}", to.id)).unwrap_or_default();
    let leader = || {
        let survey = contact.survey()?;
        let (leader, replica) = survey.leader(*group).ok_or("the group has no leader")?;
        Ok::<_, String>((leader.id, leader.address.clone(), replica.clone()))
    };
    within(*seconds, || {
        let (_, address, replica) = leader()?;
        let command = format!("PINION GROUP {group} {order} {id:012x}{to} {}", replica.configuration);
        match contact.order(&address, &Vec::from_iter(command.split(' '))) {
            Err(why) if why.contains("-TRYAGAIN") => Err(why),
            answer => Ok(answer),
        }
    })??;
    within(*seconds, || {
        let (leader, _, replica) = leader()?;
        let follower = replica.followers.iter().find(|follower| follower.node == id);
        let role = follower.map(|follower| follower.votes).or((leader == id).then_some(true));
        if role == votes && !replica.changes && follower.is_none_or(|follower| follower.is_prompt) {
            let others = replica
                .followers
                .iter()
                .map(|it| format!(", {:012x} {}", it.node, if it.votes { "votes" } else { "learns" }));
            return Ok(format!("group {group}: {leader:012x} leads{}", others.collect::<String>()));
        }
        Err("the change continues unless its leader failed: check `pinionctl cluster status`".to_owned())
    })
}

fn transfer(group: u32, node: &str, Options { contact, seconds }: &Options) -> Result<String, String> {
    let survey = survey_with(contact, group)?;
    let heir = (node != "any").then(|| survey.named(node)).transpose()?;
    if let Some(why) = heir.and_then(|heir| heir.silence.as_ref().or(heir.declines.get("drained"))) {
        return Err(format!("{node} cannot lead ({why}): name another node"));
    }
    if heir.is_some_and(|heir| !heir.replicas.get(&group).is_some_and(|replica| replica.votes)) {
        return Err(format!("{node} is not a voter of group {group}: `pinionctl group move` makes it one"));
    }
    let wanted = heir.map(|heir| heir.id);
    let name = wanted.map_or("any".to_owned(), |id| format!("{id:012x}"));
    within(*seconds, || {
        let survey = contact.survey()?;
        let (leader, replica) = survey.leader(group).ok_or("the group has no leader")?;
        contact.order(&leader.address, &["PINION", "GROUP", &group.to_string(), "TRANSFER", &name])?;
        let text = format!("group {group} is led by {:012x} at {}", leader.id, leader.address);
        let is_noted = replica.pinned == wanted || replica.followers.is_empty();
        if is_noted && wanted.is_none_or(|id| id == leader.id) {
            Ok(text)
        } else {
            Err(format!("{text}; leadership moves when {node} has caught up and is healthy"))
        }
    })
}

/// Does it.
///
/// # Errors
/// Why it was not done in time.
pub fn with_node(job: &NodeJob) -> Result<String, String> {
    match job {
        NodeJob::Drain(options) => {
            let address = &options.contact.address;
            let (_, told) = options.contact.member(address)?;
            if told.members.len() == 1 + told.readers.len() && !told.readers.contains(&told.node) {
                return Err(format!("{address} is a single node: no other node can lead"));
            }
            drain(options, address)?;
            Ok(format!("{address} leads nothing; `pinionctl node resume` undoes it"))
        }
        NodeJob::Resume(Options { contact, .. }) => {
            contact.order(&contact.address, &["CONFIG", "SET", "drained", "no"])?;
            Ok(format!("{} may lead again", contact.address))
        }
    }
}

fn drain(Options { contact, seconds }: &Options, address: &str) -> Result<(), String> {
    contact.order(address, &["CONFIG", "SET", "drained", "yes"])?;
    within(*seconds, || match contact.member(address)?.0.leaderships() {
        0 => Ok(()),
        count => Err(format!(
            "{address} is drained but still leads {count} groups: `pinionctl cluster status` shows why \
             no other node takes them"
        )),
    })
}

/// Restarts one node after the other with a command of the shell. Each is drained first, and none is touched unless the cluster is whole.
///
/// # Errors
/// Where it has stopped, and why.
pub fn restart(options: &Options, command: &str) -> Result<String, String> {
    let members = options.contact.survey()?.members;
    let mut leaders =
        members.iter().flat_map(|member| member.replicas.values()).filter(|replica| replica.leads);
    if leaders.any(|leader| leader.followers.iter().filter(|follower| follower.votes).count() < 2) {
        return Err("a group with fewer than three voters is unavailable while one restarts: add a voter, or restart \
         the nodes by hand"
            .to_owned());
    }
    for member in &members {
        restart_one(options, member.id, command)
            .map_err(|why| format!("stopped at node {:012x}: {why}", member.id))?;
    }
    within(options.seconds, || options.contact.survey()?.check_whole())?;
    Ok(format!("all {} nodes were restarted, and the cluster is healthy", members.len()))
}

fn restart_one(options: &Options, id: u64, command: &str) -> Result<(), String> {
    let (Options { contact, seconds }, id) = (options, format!("{id:012x}"));
    let whole =
        || within(*seconds, || contact.survey().and_then(|survey| survey.check_whole().map(|()| survey)));
    let Member { address, run, declines, .. } = whole()?.named(&id)?.clone();
    let (host, port) =
        address.rsplit_once(':').filter(|(host, _)| *host != "unix").ok_or("give --address as HOST:PORT")?;
    let command = command
        .replace("{host}", host.trim_matches(['[', ']']))
        .replace("{port}", port)
        .replace("{node}", &id);
    drain(options, &address)?;
    whole()?;
    say(format_args!("{address} is drained: {command}"));
    let status =
        Command::new("sh").args(["-c", &command]).status().map_err(|error| format!("sh: {error}"))?;
    if !status.success() {
        return Err(format!(
            "the command ended with {status}; `pinionctl node resume --address {address}` lets the node lead again"
        ));
    }
    within(*seconds, || {
        let is_new = contact.member(&address)?.0.run != run;
        if is_new {
            Ok(())
        } else {
            Err(format!("{address} was not restarted by the command, and stays drained"))
        }
    })?;
    if declines.contains("drained") { drain(options, &address) } else { Ok(()) }
}
