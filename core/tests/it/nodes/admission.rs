//! Who is let into a cluster, and when it lets clients in.

use pinion_protocol::handshake::Handshake;
use pinion_protocol::packet::{Kind, put};

use super::*;

/// A node's answer to a peer that sends `handshake`.
pub fn greet(cluster: &mut Cluster, node: usize, handshake: &Handshake) -> String {
    let mut hello = Vec::new();
    put(&mut hello, Kind::Hello, |out| out.extend(handshake.to_bytes()));
    let host = cluster.node_mut(node).expect("it runs");
    let remote_requester = host.let_in(0);
    host.send(remote_requester, &hello);
    cluster.run_until(1_000, |_| false);
    String::from_utf8_lossy(&cluster.node_mut(node).expect("it runs").take_received(remote_requester))
        .into_owned()
}

/// M8: a peer is refused if it names another cluster, a non-member or the node that it greets, and
/// the cluster keeps serving. The same handshake with the name of a member is accepted.
#[test]
fn strangers_are_refused_at_the_handshake() {
    let mut cluster = start(98, 1, 2);
    let (name, address) = (format!("{:032x}", 1), ([10, 0, 0, 2], 7400).into());
    let member = Handshake {
        cluster: Some(name),
        node: 2,
        address,
        groups: 2,
        ..Handshake::of_nobody(Vec::new(), None)
    };
    let client = cluster.connect(0, 0);
    for (stranger, why) in [
        (Handshake { cluster: Some(format!("{:032x}", 2)), ..member.clone() }, "belongs to another cluster"),
        (Handshake { node: 99, ..member.clone() }, "is no member"),
        (Handshake { groups: 3, ..member.clone() }, "was created with different groups"),
        (Handshake { node: 1, ..member.clone() }, "has the id of this node"),
    ] {
        let told = greet(&mut cluster, 0, &stranger);
        assert!(told.contains(why) && !told.contains("members_version"), "{told}");
        assert_eq!(answer(&mut cluster, client, "SET k v").unwrap(), "+OK\r\n");
    }
    let told = greet(&mut cluster, 0, &member);
    assert!(told.contains("members_version"), "it does not answer with its own card: {told}");
}

/// M5: a member that restarts and hears no leader may let clients in, to tell them so. One that restarts before it has joined may not.
#[test]
fn who_restarts_while_it_joins_does_not_give_up_waiting() {
    let gives_up = |cluster: &mut Cluster| {
        for other in [0, 1] {
            cluster.cut(other, 2, 2 * MILLIS);
            cluster.cut(2, other, 2 * MILLIS);
        }
        cluster.crash(2, Pattern::Nothing);
        cluster.restart(2);
        cluster.run_until(MILLIS, |_| false);
        let groups = cluster.node(2).and_then(|node| node.machines().next()).expect("it runs").owner();
        let follows = groups.ids().filter_map(|id| groups.replica(id)).any(|replica| replica.follows());
        assert!(!groups.is_ready() && !follows, "it waits for leaders, and hears none");
        groups.leaderless().is_some()
    };
    let mut cluster = start(99, 1, 2);
    assert!(gives_up(&mut cluster), "a member waits for ever");
    cluster.mend();
    cluster.replace(2);
    assert!(cluster.run_until(4 * MILLIS, |cluster| cluster.node(2).is_some()), "it is not let in");
    assert!(!gives_up(&mut cluster), "it has none of the rows");
    cluster.mend();
    assert!(cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole()), "it does not join");
}
