//! Nodes that join a cluster that was bootstrapped before, and members that are taken out of one.
//!
//! Who wants that asks the members, one after the other and again and again: the one that leads the catalog begins the change, and all
//! tell who is a member by now.

use std::cmp::Reverse;
use std::path::Path;

use pinion_config::Nodes;
use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::handshake::{Change, Handshake};
use pinion_protocol::tls::NodeIdentity;
use pinion_state::layout::Bootstrap;
use pinion_state::members::Level;
use pinion_state::{ClusterId, NodeId};

use super::address_book;
use super::bootstrap::{BootstrapError, ROUNDS_TOLD, wait};
use super::calls::Caller;

/// A member is taken out within so many rounds, or its cluster has no majority.
const ROUNDS_MAX: usize = 300;
/// For so many a refusal is not final: an election or the last change may be under way.
const ROUNDS_REFUSED: usize = 100;

/// Asks until the members call this node one of theirs. The caller has no cluster yet, and says how it joins. Answers how many data groups
/// there are as well.
///
/// # Errors
/// Why it will be no member.
pub fn join(
    caller: &Caller<'_>,
    stop: &mut dyn FnMut() -> bool,
    say: &mut dyn FnMut(&str),
) -> Result<(Bootstrap, u32), BootstrapError> {
    for round in 0.. {
        if let Some(member) = ask_all(caller, |handshake| membership(&caller.own, handshake))? {
            return Ok(member);
        }
        if stop() {
            return Err(BootstrapError::Stopped);
        }
        if round % ROUNDS_TOLD == 0 {
            say("joining the cluster: waiting for a majority of its members to agree. A replacement waits \
                 until every group has a leader without the lost member, and other nodes have its S3 objects. If those are lost, run \
                 `pinionctl cluster remove ID --lose-objects`, and start this node with --join yes");
        }
        wait()?;
    }
    unreachable!("rounds never end")
}

/// Fails if one of the other nodes runs a release before 0.3. Call it before the store is changed, so
/// that the operator can still return to that release.
///
/// # Errors
/// That node, with the remedy.
pub(super) fn refuse_older_peers(
    nodes: &Nodes,
    directory: &Path,
    tls: Option<&NodeIdentity>,
) -> Result<(), BootstrapError> {
    let (level, mut endpoints) = address_book::last_known(directory);
    // An old node that returns to an upgraded cluster must not keep its members from restarting.
    if level >= Level::MIN {
        return Ok(());
    }
    learn(&mut endpoints, &nodes.endpoints());
    let own = Handshake {
        // Release 0.1 describes itself only to a caller that claims its protocol.
        protocol_min: 0,
        address: nodes.own,
        host_name: nodes.own_name.clone(),
        ..handshake_of_tool(&endpoints, None)
    };
    let is_raised = |handshake: &Handshake| (handshake.level_in_force >= Level::MIN.0).then_some(());
    match ask_all(&Caller::new(own, tls), is_raised) {
        Ok(_) | Err(BootstrapError::Refused { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes a member from the cluster of these nodes. If it runs, its groups move to other nodes first. With
/// `may_lose_objects`, a stopped member is removed even if it has the only copies of S3 objects.
///
/// # Errors
/// Why the member stays.
pub fn remove_member(
    nodes: &[Endpoint],
    tls: Option<&NodeIdentity>,
    member: u64,
    may_lose_objects: bool,
) -> Result<(), BootstrapError> {
    let handshakes = handshakes(nodes, tls)?;
    if !handshakes[0].members.contains(&member) {
        return Err(BootstrapError::Disagreement(format!(
            "{member:012x} is not a member, so nothing was changed. `pinionctl cluster members` lists \
             the members"
        )));
    }
    // A node that has missed its coming does not list it either.
    let is_gone = |handshake: &Handshake| {
        handshake.members_version > handshakes[0].members_version && !handshake.members.contains(&member)
    };
    let change = if may_lose_objects { Change::RemoveLost(member) } else { Change::Remove(member) };
    let caller = Caller::new(handshake_of_tool(nodes, Some(change)), tls);
    for round in 0..ROUNDS_MAX {
        match ask_all(&caller, |handshake| is_gone(handshake).then_some(())) {
            Err(BootstrapError::Refused { .. }) if round < ROUNDS_REFUSED => {}
            Err(BootstrapError::Refused { address, refusal }) => {
                return Err(BootstrapError::Disagreement(format!(
                    "the member was not removed: {address} answered that {refusal}"
                )));
            }
            asked => {
                if asked?.is_some() {
                    return Ok(());
                }
            }
        }
        wait()?;
    }
    Err(unreached(
        &caller,
        "cannot reach a majority of the cluster. When it is back, `pinionctl cluster status` shows \
         whether the member was removed",
    ))
}

fn handshake_of_tool(nodes: &[Endpoint], change: Option<Change>) -> Handshake {
    let (nodes, named_nodes) = Endpoint::split(nodes);
    Handshake { named_nodes, ..Handshake::of_nobody(nodes, change) }
}

/// What came of asking, with the reasons that are known.
fn unreached(caller: &Caller<'_>, outcome: &str) -> BootstrapError {
    let reasons: String =
        caller.misfits().iter().map(|(address, why)| format!("; node {address}: {why}")).collect();
    BootstrapError::Disagreement(format!("{outcome}{reasons}"))
}

/// The ids of the members of the cluster of these nodes, with the handshakes of those that can be reached.
///
/// # Errors
/// When none of these nodes can be reached, or none belongs to a cluster.
pub fn members(
    nodes: &[Endpoint],
    tls: Option<&NodeIdentity>,
) -> Result<Vec<(u64, Option<Handshake>)>, BootstrapError> {
    let handshakes = handshakes(nodes, tls)?;
    let handshake_of = |member: u64| handshakes.iter().find(|handshake| handshake.node == member).cloned();
    Ok(handshakes[0].members.iter().map(|&member| (member, handshake_of(member))).collect())
}

/// What the nodes of a cluster say that can be reached, one at least; first who has the newest list of members.
fn handshakes(nodes: &[Endpoint], tls: Option<&NodeIdentity>) -> Result<Vec<Handshake>, BootstrapError> {
    let caller = Caller::new(handshake_of_tool(nodes, None), tls);
    let mut handshakes: Vec<Handshake> = Vec::new();
    let (mut addresses, mut asked) = (nodes.to_vec(), 0);
    while let Some(address) = addresses.get(asked) {
        asked += 1;
        if let Some(Ok(handshake)) = caller.ask(address) {
            learn(&mut addresses, &handshake.known_endpoints());
            handshakes.push(handshake);
        }
    }
    handshakes.sort_by_key(|handshake| Reverse((handshake.cluster.is_some(), handshake.members_version)));
    if handshakes.first().is_none_or(|handshake| handshake.cluster.is_none()) {
        return Err(unreached(&caller, "none of these nodes can be reached, or none belongs to a cluster"));
    }
    Ok(handshakes)
}

/// Asks every other node once, and those that they know of, until one says what is wanted.
fn ask_all<T>(
    caller: &Caller<'_>,
    wanted: impl Fn(&Handshake) -> Option<T>,
) -> Result<Option<T>, BootstrapError> {
    let own = &caller.own;
    let (mut addresses, mut asked, mut refused) = (vec![own.endpoint()], 1, None);
    learn(&mut addresses, &own.listed());
    while let Some(address) = addresses.get(asked) {
        asked += 1;
        let handshake = match caller.ask(address) {
            Some(Ok(handshake)) => handshake,
            // It may know less than who decides.
            Some(Err((address, refusal))) => {
                refused = Some(BootstrapError::Refused { address, refusal });
                continue;
            }
            None => continue,
        };
        if let Some(objection) = own.objection(&handshake).filter(|_| own.protocol_with(&handshake).is_none())
        {
            return Err(BootstrapError::Disagreement(objection));
        }
        if let Some(found) = wanted(&handshake).filter(|_| handshake.cluster.is_some()) {
            return Ok(Some(found));
        }
        learn(&mut addresses, &handshake.known_endpoints());
    }
    refused.map_or(Ok(None), Err)
}

/// Adds those that are new.
fn learn(addresses: &mut Vec<Endpoint>, told: &[Endpoint]) {
    for address in told {
        if !addresses.contains(address) {
            addresses.push(address.clone());
        }
    }
}

/// What this node is to a cluster, and how many data groups that has, if another node says that it is a member.
pub(super) fn membership(own: &Handshake, handshake: &Handshake) -> Option<(Bootstrap, u32)> {
    let cluster = u128::from_str_radix(handshake.cluster.as_ref()?, 16).ok()?;
    let founders = handshake.founders.iter().copied().map(NodeId).collect();
    let bootstrap = Bootstrap {
        cluster: ClusterId(cluster),
        node: NodeId(own.node),
        founders,
        replication_factor: handshake.replication_factor,
        placement: handshake.voter_sets(),
    };
    handshake.members.contains(&own.node).then_some((bootstrap, handshake.groups))
}
