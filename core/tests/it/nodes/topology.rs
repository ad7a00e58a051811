//! What cluster clients are told of leaders and replicas.

use pinion_core::cluster::Advertising;

use super::*;

/// The words of an answer of the first node.
fn told(cluster: &mut Cluster, what: &str) -> Vec<String> {
    let client = cluster.connect(0, 0);
    cluster.send(client, &[words(what), words("PING")].concat());
    let mut text = Vec::new();
    assert!(cluster.run_until(MILLIS, |cluster| {
        text.extend(cluster.take_received(client).expect("it runs"));
        text.ends_with(b"+PONG\r\n")
    }));
    String::from_utf8_lossy(&text)
        .split_whitespace()
        .filter(|word| !word.starts_with('$'))
        .map(str::to_owned)
        .collect()
}

/// Which node has this id, if it is one.
fn node_of(word: &str) -> Option<usize> {
    (word.len() == 40).then(|| word[..12].parse::<usize>().expect("a small id") - 1)
}

/// Sees that SLOTS, SHARDS and NODES agree, and that each range is on the nodes that are `there`. Answers who leads the ranges.
fn leaders(cluster: &mut Cluster, there: &[usize]) -> Vec<usize> {
    let [slots, shards, nodes] =
        ["SLOTS", "SHARDS", "NODES"].map(|what| told(cluster, &format!("CLUSTER {what}")));
    let (mut leaders, mut next) = (Vec::new(), 0);
    // A range is its length, two slots, and five words for each node.
    for range in slots[1..slots.len() - 1].chunks(3 + 5 * there.len()) {
        let [first, last] = [1, 2].map(|at| range[at][1..].parse::<u16>().expect("a slot"));
        assert_eq!(std::mem::replace(&mut next, last + 1), first, "{slots:?}");
        let mut replicas: Vec<usize> = range.iter().filter_map(|word| node_of(word)).collect();
        let leader = replicas[0];
        replicas.sort_unstable();
        assert_eq!(replicas, there, "{slots:?}");
        let line = nodes.iter().take_while(|word| **word != format!("{first}-{last}"));
        assert_eq!(line.filter_map(|word| node_of(word)).last(), Some(leader), "{nodes:?}");
        let shard =
            shards.split(|word| word == "slots").find(|shard| shard.contains(&range[2])).expect("a shard");
        let all =
            |field: &'static str| shard.windows(2).filter(move |pair| pair[0] == field).map(|pair| &pair[1]);
        assert_eq!(all("id").count(), 3);
        for ((node, role), health) in
            all("id").filter_map(|id| node_of(id)).zip(all("role")).zip(all("health"))
        {
            assert_eq!(
                (role == "master", health == "online"),
                (node == leader, there.contains(&node)),
                "{shard:?}"
            );
        }
        leaders.push(leader);
    }
    assert_eq!(next, pinion_shard::SLOT_COUNT);
    assert_eq!(nodes.iter().filter(|word| *word == "connected").count(), there.len(), "{nodes:?}");
    leaders
}

#[test]
fn clients_are_told_of_leaders_and_replicas_as_they_change() {
    let options = NodeOptions { cluster: Some(Advertising::default()), ..NodeOptions::small(1, 3, seed(96)) };
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(3 * MILLIS, |_| false);
    assert!(leaders(&mut cluster, &[0, 1, 2]).contains(&2));
    cluster.crash(2, Pattern::Nothing);
    cluster.run_until(2 * MILLIS, |_| false);
    assert!(!leaders(&mut cluster, &[0, 1]).contains(&2));
    cluster.restart(2);
    cluster.run_until(3 * MILLIS, |_| false);
    assert!(leaders(&mut cluster, &[0, 1, 2]).contains(&2));
}
