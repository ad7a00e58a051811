//! Stops a node that has created a second cluster at the address of a member of another one.
//!
//! A node that lists only itself creates a cluster when its directory is empty. If it has lost that directory, the
//! members of its former cluster keep dialing it. Each hello *claims* the address for the member that was there.
//! The node stops only if all of this holds, because otherwise the callers may be the ones that are wrong:
//!
//! | condition | the case that it excludes |
//! |---|---|
//! | the callers have reached a member at this address | a wrong address in their `--nodes` |
//! | this node created its cluster alone | a member that has joined, or was listed with others |
//! | that cluster has always had fewer nodes than theirs has voters | the members of a second cluster call the first |
//! | it is not one of their members, and was not restored from a backup | former members return after a recovery |
//! | both clusters have the same name | an address that was given to another cluster |
//! | a majority of their other voting members calls | a forgotten node of a cluster that is gone |

use std::collections::BTreeMap;

use pinion_io::Mono;
use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::handshake::Handshake;
use pinion_state::limits::NODES_MAX;

use super::Links;

/// A claim counts for this many milliseconds. Members repeat it several times a second.
const CLAIM_MS: u64 = 5_000;
/// Claims are logged at most once in this many milliseconds.
const WARNING_MS: u64 = 60_000;

/// The recent claims on this node's address.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The cluster and the time of each caller's last claim, by its id.
    callers: BTreeMap<u64, (Option<String>, Mono)>,
    warning: Option<String>,
    next_warning: Mono,
}

impl Claims {
    /// Notes a claim for the member `expected`. Returns whether a majority of the other voting members agrees.
    fn add(&mut self, caller: &Handshake, expected: u64, now: Mono) -> bool {
        self.callers.retain(|_, (_, at)| now < at.plus_millis(CLAIM_MS));
        if self.callers.len() < NODES_MAX {
            self.callers.insert(caller.node, (caller.cluster.clone(), now));
        }
        let others = caller.members.iter().filter(|it| **it != expected && !caller.readers.contains(it));
        let agrees =
            |node: &&u64| self.callers.get(node).is_some_and(|(cluster, _)| *cluster == caller.cluster);
        2 * others.clone().filter(agrees).count() > others.count()
    }
}

/// Whether this node gives way to the cluster of `caller`. The peers that it has met count too, because a node that
/// has just started may not know its members yet.
fn may_be_second_cluster(own: &Handshake, peers_met: usize, caller: &Handshake) -> bool {
    let voters = caller.members.iter().filter(|node| !caller.readers.contains(node)).count();
    own.founders == [own.node]
        && own.members.len().max(1 + peers_met) < voters
        && !caller.members.contains(&own.node)
        && own.other_name(caller).is_none()
}

impl Links {
    /// Takes the warning that another cluster claims this node's address.
    pub const fn take_claim_warning(&mut self) -> Option<String> {
        self.claims.warning.take()
    }

    /// Notes where members were before this node started.
    pub(super) fn remember_members(&mut self, members: &BTreeMap<Endpoint, u64>) {
        self.peers.iter_mut().for_each(|peer| peer.remembered = members.get(&peer.address).copied());
    }

    /// The member that was last reached at the address of a peer, unless it has left or moved.
    pub(super) fn member_expected_at(&self, place: usize) -> Option<u64> {
        let peer = &self.peers[place];
        let has_not_moved = |node: &u64| self.handshakes().flatten().all(|handshake| handshake.node != *node);
        let node = peer
            .handshake
            .as_ref()
            .map(|handshake| handshake.node)
            .or_else(|| peer.remembered.filter(has_not_moved));
        node.filter(|node| self.own.members.contains(node))
    }

    /// Takes the hello of a node that expects the member `expected` here.
    pub(super) fn hear_claim(&mut self, caller: &Handshake, expected: u64, now: Mono) {
        let own = &self.own;
        let Some(cluster) = caller.cluster.as_ref().filter(|_| caller.cluster != own.cluster) else { return };
        if caller.dialed != Some(own.endpoint()) {
            return;
        }
        let (address, node, other) = (own.endpoint(), caller.node, caller.endpoint());
        let may_be_wrong = |peers_met| may_be_second_cluster(own, peers_met, caller);
        let cluster_view = self
            .starts
            .0
            .as_ref()
            .filter(|it| it.starts.peers_met_unless_restored().is_some_and(may_be_wrong));
        if let Some(cluster_view) = cluster_view.filter(|_| self.claims.add(caller, expected, now)) {
            cluster_view.starts.retire(format!(
                "this node has created a second cluster at {address}: the members of cluster {cluster}, such as {other}, \
                 know their member {expected:012x} at this address. Its data is kept. Put that member's data directory \
                 back, or start with an empty one, --nodes \"{address} {other}\" and --join {expected:012x}. To serve this \
                 directory instead, delete its file STARTS, and stop those members or use another address"
            ));
        } else if now >= self.claims.next_warning {
            self.claims.next_warning = now.plus_millis(WARNING_MS);
            self.claims.warning = Some(format!(
                "node {node:012x} at {other}, a member of another cluster ({cluster}), knows its member {expected:012x} at \
                 the address of this node. If this node has lost its data directory, it now serves a second cluster: \
                 stop it, and put the directory back or replace it. Otherwise stop that node"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::handshake;
    use super::*;

    #[test]
    fn only_a_simultaneous_majority_of_one_cluster_wins_an_address() {
        let (mut claims, now) = (Claims::default(), Mono(0));
        assert!(
            !claims.add(&handshake(2), 1, now) && !claims.add(&handshake(2), 1, now),
            "one caller counts once"
        );
        assert!(!claims.add(&Handshake { cluster: Some("other".to_owned()), ..handshake(3) }, 1, now));
        let later = now.plus_millis(CLAIM_MS);
        assert!(!claims.add(&handshake(3), 1, later), "the first claim has expired");
        assert!(claims.add(&handshake(2), 1, later));
        assert!(!Claims::default().add(&Handshake { readers: vec![2], ..handshake(2) }, 1, now));
    }

    #[test]
    fn only_the_creator_of_a_smaller_cluster_gives_way() {
        let caller = Handshake { members: vec![7, 8, 9], node: 8, ..handshake(2) };
        let own =
            |members: &[u64]| Handshake { founders: vec![1], members: members.to_vec(), ..handshake(1) };
        assert!(
            may_be_second_cluster(&own(&[1]), 0, &caller) && may_be_second_cluster(&own(&[1, 2]), 1, &caller)
        );
        assert!(!may_be_second_cluster(&own(&[1, 2, 3]), 0, &caller), "both have the same size");
        assert!(!may_be_second_cluster(&own(&[1]), 2, &caller), "it has not read its members yet");
        assert!(!may_be_second_cluster(&Handshake { founders: vec![1, 2], ..own(&[1, 2]) }, 1, &caller));
        assert!(!may_be_second_cluster(&own(&[1, 2]), 1, &Handshake { readers: vec![9], ..caller }));
    }

    #[test]
    fn only_the_address_of_a_member_is_claimed() {
        let mut links = Links::new(handshake(1), &[handshake(2).address, handshake(3).address], 1 << 20);
        assert_eq!(links.member_expected_at(0), None, "it is only configured");
        links.remember_members(&[(handshake(2).endpoint(), 2), (handshake(3).endpoint(), 9)].into());
        assert_eq!([0, 1].map(|place| links.member_expected_at(place)), [Some(2), None]);
        links.peers[1].handshake = Some(handshake(2));
        assert_eq!([0, 1].map(|place| links.member_expected_at(place)), [None, Some(2)], "it has moved");
    }
}
