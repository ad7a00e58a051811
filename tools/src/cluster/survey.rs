//! A look at all nodes of a cluster, found through one of them: what `PINION GROUPS` says on each.
#![expect(clippy::disallowed_methods, reason = "waits for real servers")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::Args;
use pinion_protocol::handshake::member_id;
use pinion_protocol::resp::reply::Value;
use pinion_server::admin::replicas::{CoreStatus, NodeStatus};
use pinion_shard::ReplicaStatus;
use pinion_state::limits::REPLICATION_FACTOR;
use serde::Serialize;

use crate::login::Login;

/// Who waits for something looks so often.
const LOOK: Duration = Duration::from_millis(100);

/// Whom to ask, as flags.
#[derive(Clone, Debug, Args)]
pub struct Contact {
    /// Client address of any node
    #[arg(long, default_value = "127.0.0.1:6379", help_heading = "Connection")]
    pub address: String,
    /// Who to log in as, on all nodes
    #[command(flatten)]
    pub login: Login,
}

/// One member.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Member {
    /// Its id.
    #[serde(skip)]
    pub id: u64,
    /// Where clients find it; empty if nobody knows.
    pub address: String,
    /// Why it told nothing, if so.
    pub silence: Option<String>,
    /// The version of its program.
    pub version: String,
    /// Another one after each start.
    pub run: String,
    /// Why cores of it would rather not lead.
    pub declines: BTreeSet<String>,
    /// Whether a log of it has no room.
    pub is_full: bool,
    /// Whether it is a read replica.
    pub is_reader: bool,
    /// Its replicas, by group.
    pub replicas: BTreeMap<u32, ReplicaStatus>,
    /// The number of its cores.
    #[serde(skip)]
    pub cores: u16,
    /// The core of each replica, by group.
    #[serde(skip)]
    pub homes: BTreeMap<u32, u16>,
}

/// What each node of a cluster reports about its groups. The nodes are asked one after the other,
/// so they may disagree about a change in progress.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// By address.
    pub members: Vec<Member>,
}

impl Contact {
    /// Has the node at `address` do something.
    ///
    /// # Errors
    /// When it cannot be reached, or does not say OK.
    pub fn order(&self, address: &str, command: &[&str]) -> Result<(), String> {
        let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
        match self.login.connect(address)?.call(&words).map_err(|error| format!("{address}: {error}"))? {
            Value::Simple(_) => Ok(()),
            other => Err(format!("{address}: {} was answered {other:?}", command.join(" "))),
        }
    }

    /// What one node says of itself, and of the members.
    ///
    /// # Errors
    /// When it does not.
    pub fn member(&self, address: &str) -> Result<(Member, NodeStatus), String> {
        let mut client = self.login.connect(address)?;
        let (mut member, mut first) = (Member { address: address.to_owned(), ..Member::default() }, 0);
        loop {
            let reply = client.call(&[b"PINION", b"GROUPS", first.to_string().as_bytes()]);
            let reply = reply.map_err(|error| format!("{address}: {error}"))?;
            let (node, cores) = read_page(&reply)
                .ok_or_else(|| format!("{address}: PINION GROUPS was answered {reply:?}"))?;
            member.cores = cores.len() as u16;
            for (core, number) in cores.into_iter().zip(0..) {
                member.homes.extend(core.replicas.iter().map(|replica| (replica.group, number)));
                member.declines.extend(core.declines);
                member.is_full |= core.is_full;
                member.replicas.extend(core.replicas.into_iter().map(|replica| (replica.group, replica)));
            }
            let Some(next) = node.next.filter(|next| *next > first) else {
                return Ok((
                    Member { id: node.node, version: node.version.clone(), run: node.run.clone(), ..member },
                    node,
                ));
            };
            first = next;
        }
    }

    /// Checks that all S3 objects have their copies. What the node `except` lacks does not count.
    pub(super) fn check_objects(&self, except: Option<u64>) -> Result<(), String> {
        let reply = self.login.connect(&self.address)?.call(&[b"INFO", b"persistence"]);
        // A user who may not run INFO learns nothing. A removal has its own check.
        let info = reply.map_err(|error| format!("{}: {error}", self.address))?.text().unwrap_or_default();
        let behind =
            info.lines().find_map(|line| line.strip_prefix("object_nodes_behind:")).unwrap_or_default();
        match behind.split_terminator(',').find(|node| u64::from_str_radix(node, 16).ok() != except) {
            Some(node) => Err(format!(
                "node {node} may lack S3 objects. It copies them if it runs with s3-port, and logs what fails"
            )),
            None => Ok(()),
        }
    }

    /// Asks all members.
    ///
    /// # Errors
    /// When the first one does not answer.
    pub fn survey(&self) -> Result<Survey, String> {
        let (first, told) = self.member(&self.address)?;
        let ask = |(id, address): (u64, Option<std::net::SocketAddr>)| {
            if id == first.id {
                return first.clone();
            }
            // A TLS certificate may be valid for the name only.
            let name = told.names.iter().find(|(node, _)| *node == id).map(|(_, name)| name.to_string());
            let address = name.or(address.map(|address| address.to_string()));
            let why = match address.as_ref().map(|address| self.member(address)) {
                Some(Ok((member, _))) if member.id == id => return member,
                Some(Ok((other, _))) => format!("node {:012x} answers at its address", other.id),
                Some(Err(why)) => why,
                None => format!("{} does not know its client address yet", self.address),
            };
            Member { id, address: address.unwrap_or_default(), silence: Some(why), ..Member::default() }
        };
        let mut members: Vec<Member> = told.members.iter().copied().map(ask).collect();
        members.iter_mut().for_each(|member| member.is_reader = told.readers.contains(&member.id));
        members.sort_by(|a, b| a.address.cmp(&b.address));
        Ok(Survey { members })
    }
}

pub(crate) fn read_page(reply: &Value) -> Option<(NodeStatus, Vec<CoreStatus>)> {
    let Value::Array(parts) = reply else { return None };
    let (node, cores) = parts.split_first()?;
    let cores = cores.iter().map(|core| serde_json::from_str(&core.text()?).ok()).collect::<Option<_>>()?;
    Some((serde_json::from_str(&node.text()?).ok()?, cores))
}

impl Member {
    /// How many groups it leads.
    #[must_use]
    pub fn leaderships(&self) -> usize {
        self.replicas.values().filter(|replica| replica.leads).count()
    }
}

impl Survey {
    /// The number of members that are no read replicas.
    #[must_use]
    pub fn voting_members(&self) -> usize {
        self.members.iter().filter(|member| !member.is_reader).count()
    }

    /// All groups.
    #[must_use]
    pub fn groups(&self) -> BTreeSet<u32> {
        self.members.iter().flat_map(|member| member.replicas.keys().copied()).collect()
    }

    /// The replicas of a group, of the members that have answered.
    pub fn replicas(&self, group: u32) -> impl Iterator<Item = (&Member, &ReplicaStatus)> {
        self.members.iter().filter_map(move |member| Some((member, member.replicas.get(&group)?)))
    }

    /// Who leads a group in the newest term.
    #[must_use]
    pub fn leader(&self, group: u32) -> Option<(&Member, &ReplicaStatus)> {
        self.replicas(group).filter(|(_, replica)| replica.leads).max_by_key(|(_, replica)| replica.term)
    }

    /// The member with this id or address.
    ///
    /// # Errors
    /// When there is none.
    pub fn named(&self, name: &str) -> Result<&Member, String> {
        let named =
            self.members.iter().find(|member| member.address == name || member_id(name) == Some(member.id));
        named.ok_or_else(|| {
            format!("{name} is not the id or address of a member: `pinionctl cluster status` lists them")
        })
    }

    /// What is wrong with a group, if anything is: the gravest.
    #[must_use]
    pub fn trouble(&self, group: u32) -> Option<String> {
        let Some((_, leader)) = self.leader(group) else { return Some("no leader".to_owned()) };
        let refuses = |(member, replica): (&Member, &ReplicaStatus)| {
            let why = replica
                .refuses
                .as_deref()
                .or(replica.lacks_rows.then_some("it is waiting for a snapshot from another node"))?;
            Some(format!("{:012x} refuses: {why}", member.id))
        };
        let behind = leader.followers.iter().find(|follower| follower.lag > 0 && !follower.is_prompt);
        let voters = 1 + leader.followers.iter().filter(|follower| follower.votes).count();
        let are_few = voters < self.voting_members().min(REPLICATION_FACTOR.into());
        self.replicas(group)
            .filter(|(member, replica)| {
                replica.leads || leader.followers.iter().any(|follower| follower.node == member.id)
            })
            .find_map(refuses)
            .or_else(|| are_few.then(|| format!("only {voters} voters")))
            .or_else(|| behind.map(|follower| format!("{:012x} is behind", follower.node)))
            .or_else(|| {
                self.replicas(group)
                    .any(|(_, replica)| replica.changes)
                    .then(|| "its voters change".to_owned())
            })
    }

    /// Whether every member answers and has room, and every group has a leader and all of its replicas.
    ///
    /// # Errors
    /// The first thing that is amiss.
    pub fn check_whole(&self) -> Result<(), String> {
        let silent = |member: &Member| {
            Some(format!("node {:012x} does not answer: {}", member.id, member.silence.as_ref()?))
        };
        let full = self.members.iter().find(|member| member.is_full);
        let troubled = |group| Some(format!("group {group}: {}", self.trouble(group)?));
        self.members
            .iter()
            .find_map(silent)
            .or_else(|| full.map(|member| format!("node {:012x} has a full disk", member.id)))
            .or_else(|| self.groups().into_iter().find_map(troubled))
            .map_or(Ok(()), Err)
    }
}

/// Tries something until it succeeds.
///
/// # Errors
/// Its last error, after so many seconds.
pub fn within<T>(seconds: u64, mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed().as_secs() < seconds => std::thread::sleep(LOOK),
            outcome => return outcome.map_err(|why| format!("after {seconds} s: {why}")),
        }
    }
}
