//! Bootstraps a cluster: at the first start, each node learns the ids of the others before it
//! creates its groups with them.
//!
//! Each node draws an id, stores it, and asks the others for theirs until all have answered.
//! Meanwhile it answers their requests. So all nodes arrive at the same cluster. A bootstrapped
//! node keeps answering, so that a node whose bootstrap was interrupted can finish.
//!
//! A node stores its id before it reveals it. So a node that returns with another id has lost its
//! directory, and is no longer a member.
#![expect(clippy::disallowed_types, reason = "nothing else runs yet: the nodes have no cores")]

use std::fs::OpenOptions;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::handshake::{Handshake, cluster_of};
use pinion_state::NodeId;
use pinion_state::layout::Bootstrap;
use pinion_state::limits::MEMBERS_MAX;
use pinion_state::placement::VoterSet;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::calls::Caller;
use super::joining::membership;

/// The file that stores the id until the node is bootstrapped.
const FILE: &str = "FOUNDING";
/// An empty file that is there until a node that joins has been ready for the first time.
const JOINING: &str = "JOINING";
/// Who did not answer is asked again after this time.
const PAUSE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// People are told every so many rounds whom it waits for.
pub(super) const ROUNDS_TOLD: usize = 100;
/// A node that bootstraps alone listens for this many rounds. Nodes look for one another 3 times a
/// second.
const ROUNDS_ALONE: usize = 10;

/// Why the bootstrap of a cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// They were told different things.
    #[error("{0}")]
    Disagreement(String),
    /// The other nodes were bootstrapped with a different node.
    #[error(
        "this data directory is new, but the cluster already exists: node {address} lists the members \
         {members}, of which {silent} cannot be reached. Pass --join with the id of a lost member to \
         replace it, or --join yes to add this node. Never restore an older copy of a member's directory"
    )]
    Late {
        /// Who says so.
        address: SocketAddr,
        /// With whom.
        members: String,
        /// Those that do not answer.
        silent: String,
    },
    /// It will not become a member.
    #[error("this node cannot join the cluster: {address} answered that {refusal}")]
    Refused {
        /// Who says so.
        address: SocketAddr,
        /// Why not.
        refusal: String,
    },
    /// Somebody wanted it to stop.
    #[error("shutdown was requested while waiting for the other nodes")]
    Stopped,
    /// Its id cannot be written down, or the port fails.
    #[error("{what}: {cause}")]
    System {
        /// What was tried.
        what: &'static str,
        /// Why it failed.
        cause: std::io::Error,
    },
}

fn system(what: &'static str) -> impl FnOnce(std::io::Error) -> BootstrapError {
    move |cause| BootstrapError::System { what, cause }
}

/// The id that a node drew at an earlier try, or `drawn`, which is written down.
///
/// # Errors
/// When the directory cannot be written.
pub fn identity(directory: &Path, drawn: NodeId) -> Result<NodeId, BootstrapError> {
    let path = directory.join(FILE);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(system("cannot store the id of this node"))?;
    let mut text = String::new();
    file.read_to_string(&mut text).map_err(system("cannot read the id of this node"))?;
    // A crash may have left a part of it, which nobody has heard.
    let known = text.strip_suffix('\n').and_then(|text| u64::from_str_radix(text, 16).ok());
    if let Some(known) = known {
        return Ok(NodeId(known));
    }
    let written = file
        .set_len(0)
        .and_then(|()| std::io::Seek::rewind(&mut file))
        .and_then(|()| file.write_all(format!("{:012x}\n", drawn.0).as_bytes()))
        .and_then(|()| file.sync_all())
        .and_then(|()| sync(directory));
    written.map_err(system("cannot store the id of this node"))?;
    Ok(drawn)
}

/// Removes the stored id after the bootstrap. A node that has lost everything else must not reuse
/// it.
///
/// # Errors
/// When the directory cannot be written.
pub fn forget_identity(directory: &Path) -> Result<(), BootstrapError> {
    remove(directory, FILE).map_err(system("cannot remove the bootstrap id of this node"))
}

/// Whether the node joins a cluster and was never ready, by an earlier start or because this one `begins` to (M5).
///
/// # Errors
/// When the directory cannot be read or written.
pub fn is_joining(directory: &Path, begins: bool) -> Result<bool, BootstrapError> {
    let path = directory.join(JOINING);
    if begins {
        create_marker(directory, JOINING).map_err(system("cannot record that this node is joining"))?;
    }
    path.try_exists().map_err(system("cannot read whether this node is still joining"))
}

/// The node is ready.
///
/// # Errors
/// When the directory cannot be written.
pub fn end_joining(directory: &Path) -> Result<(), BootstrapError> {
    remove(directory, JOINING).map_err(system("cannot record that this node has joined"))
}

/// Creates an empty file durably.
pub(super) fn create_marker(directory: &Path, name: &str) -> std::io::Result<()> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(directory.join(name))?
        .sync_all()?;
    sync(directory)
}

pub(super) fn remove(directory: &Path, name: &str) -> std::io::Result<()> {
    match rustix::fs::unlink(directory.join(name)) {
        Err(rustix::io::Errno::NOENT) => Ok(()),
        gone => gone.map_err(std::io::Error::from).and_then(|()| sync(directory)),
    }
}

fn sync(directory: &Path) -> std::io::Result<()> {
    OpenOptions::new().read(true).open(directory)?.sync_all()
}

/// Asks the others until all have answered, and answers them at `listen_socket`. The caller has no cluster yet.
///
/// # Errors
/// When they do not agree, or have been bootstrapped without this one.
pub fn found(
    caller: &Caller<'_>,
    listen_socket: &OwnedFd,
    stop: &mut dyn FnMut() -> bool,
    say: &mut dyn FnMut(&str),
) -> Result<Bootstrap, BootstrapError> {
    let own = &caller.own;
    if own.listed().len() > MEMBERS_MAX {
        return Err(BootstrapError::Disagreement(format!(
            "this data directory is new and --nodes lists {} nodes, but at most {MEMBERS_MAX} can create a \
             cluster. Create it with fewer, and start the others with --join",
            own.listed().len()
        )));
    }
    let listener = TcpListener::from(listen_socket.try_clone().map_err(system("cannot use the peer port"))?);
    let (is_over, greeted) = (AtomicBool::new(false), Mutex::new(None));
    let bootstrap = std::thread::scope(|scope| {
        scope.spawn(|| answer_others(caller, &listener, &is_over, &greeted));
        let bootstrap = ask_others(caller, stop, say).and_then(|bootstrap| {
            // Who has nobody to ask may be looked for by those that have joined it, and that its directory would know.
            (0..if own.listed().len() == 1 { ROUNDS_ALONE } else { 0 }).try_for_each(|_| wait())?;
            Ok(bootstrap)
        });
        is_over.store(true, Ordering::Relaxed);
        bootstrap
    })?;
    match greeted.into_inner().unwrap_or_else(PoisonError::into_inner) {
        Some(handshake) if own.listed().len() == 1 => Err(late(caller, &handshake)),
        _ => Ok(bootstrap),
    }
}

pub(super) fn wait() -> Result<(), BootstrapError> {
    poll(&mut [], Some(&PAUSE)).map_err(|errno| system("waiting failed")(errno.into()))?;
    Ok(())
}

fn ask_others(
    caller: &Caller<'_>,
    stop: &mut dyn FnMut() -> bool,
    say: &mut dyn FnMut(&str),
) -> Result<Bootstrap, BootstrapError> {
    let own = &caller.own;
    let others: Vec<Endpoint> = own.listed().into_iter().filter(|node| *node != own.endpoint()).collect();
    let mut handshakes: Vec<Handshake> = Vec::new();
    for round in 0.. {
        // All anew: one that was asked before may have begun again, as another.
        handshakes.clear();
        for address in &others {
            let Some(answer) = caller.ask(address) else { continue };
            let handshake =
                answer.map_err(|(address, refusal)| BootstrapError::Refused { address, refusal })?;
            if let Some((bootstrap, _)) = membership(own, &handshake) {
                // It was bootstrapped with them, and interrupted.
                return own
                    .other_groups(&handshake)
                    .map_or(Ok(bootstrap), |why| Err(BootstrapError::Disagreement(why)));
            }
            if address.name().is_some() && handshake.endpoint() != *address {
                // The name may still resolve to an address that another node has now.
                if round % ROUNDS_TOLD == 0 {
                    let found = handshake.endpoint();
                    say(&format!("{address} leads to the node {found}: check DNS, and that node's --node"));
                }
                continue;
            }
            if handshake.cluster.is_some() {
                return Err(own
                    .other_name(&handshake)
                    .map_or_else(|| late(caller, &handshake), BootstrapError::Disagreement));
            }
            if let Some(disagreement) = own.disagreement(&handshake) {
                return Err(BootstrapError::Disagreement(disagreement));
            }
            if handshake.node == own.node || handshakes.iter().any(|other| other.node == handshake.node) {
                return Err(BootstrapError::Disagreement(format!(
                    "the node at {address} has the same id as another node ({:012x}), so one data \
                     directory is a copy. Give each node its own",
                    handshake.node
                )));
            }
            handshakes.push(match *address {
                Endpoint::Ip(address) => Handshake { address, host_name: None, ..handshake },
                Endpoint::Name(..) => handshake,
            });
        }
        if handshakes.len() == others.len() {
            break;
        }
        if stop() {
            return Err(BootstrapError::Stopped);
        }
        if round % ROUNDS_TOLD == 0 {
            let missing = others
                .iter()
                .filter(|address| !handshakes.iter().any(|handshake| handshake.endpoint() == **address));
            let missing: Vec<String> = missing.map(Endpoint::to_string).collect();
            say(&format!("bootstrapping the cluster: waiting for {}", missing.join(", ")));
        }
        wait()?;
    }
    Ok(together(own, &handshakes))
}

/// The bootstrap parameters of a node, on which all `others` agree.
fn together(own: &Handshake, others: &[Handshake]) -> Bootstrap {
    let ids_at = |addresses: &[&Endpoint]| -> Vec<NodeId> {
        let there = others.iter().chain([own]).filter(|handshake| addresses.contains(&&handshake.endpoint()));
        there.map(|handshake| NodeId(handshake.node)).collect()
    };
    let listed = own.listed();
    let listed: Vec<&Endpoint> = listed.iter().collect();
    let founders = ids_at(&listed);
    let by_ids = |set: VoterSet| VoterSet::of(&founders, &ids_at(&set.among(&listed)));
    Bootstrap {
        cluster: cluster_of(&founders),
        node: NodeId(own.node),
        placement: own.voter_sets().into_iter().map(by_ids).collect(),
        founders,
        replication_factor: own.replication_factor,
    }
}

/// The advice for an operator whose new node finds a cluster that was bootstrapped without it:
/// which member it could replace.
fn late(caller: &Caller<'_>, handshake: &Handshake) -> BootstrapError {
    let own = &caller.own;
    let all = [own.listed(), handshake.known_endpoints(), vec![handshake.endpoint()]].concat();
    let others = all.iter().filter(|node| **node != own.endpoint());
    let there: Vec<u64> = others.filter_map(|node| Some(caller.ask(node)?.ok()?.node)).collect();
    let silent = handshake.members.iter().filter(|member| !there.contains(member));
    let names = |nodes: &mut dyn Iterator<Item = &u64>| {
        let names: Vec<String> = nodes.map(|node| format!("{node:012x}")).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    };
    BootstrapError::Late {
        address: handshake.address,
        members: names(&mut handshake.members.iter()),
        silent: names(&mut silent.into_iter()),
    }
}

/// Answers whoever asks, until it is over, and notes who belongs to a cluster. Who comes later is answered by the cores.
fn answer_others(
    caller: &Caller<'_>,
    listener: &TcpListener,
    is_over: &AtomicBool,
    greeted: &Mutex<Option<Handshake>>,
) {
    while !is_over.load(Ordering::Relaxed) {
        let mut ready = [PollFd::new(listener, PollFlags::IN)];
        if !poll(&mut ready, Some(&PAUSE)).is_ok_and(|count| count > 0) {
            continue;
        }
        let Ok((stream, from)) = listener.accept() else { continue };
        if let Some(handshake) = caller.answer(stream, from).filter(|handshake| handshake.cluster.is_some()) {
            *greeted.lock().unwrap_or_else(PoisonError::into_inner) = Some(handshake);
        }
    }
}
