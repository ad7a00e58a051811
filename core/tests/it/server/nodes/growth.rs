//! A single server that grows beyond seven nodes.

use super::*;

const KEYS: usize = 30;

/// The replicas of a server with one core.
fn replicas(server: &Server) -> Vec<serde_json::Value> {
    let mut client = server.connect();
    client.send(&["PINION", "GROUPS", "0"]);
    let [_count, _node, core] = [(); 3].map(|()| client.receive().expect("it answers"));
    let core: serde_json::Value = serde_json::from_str(&core).expect("it is JSON");
    core["replicas"].as_array().expect("they are a list").clone()
}

fn set_all(server: &Server, before: &str, after: &str) {
    let mut client = server.connect();
    for key in (0..KEYS).map(|key| format!("key:{key}")) {
        assert_eq!(settled(&mut client, &["GET", &key]), before, "{key}");
        assert_eq!(settled(&mut client, &["SET", &key, after]), "OK");
    }
}

/// M2, M5, D1: a server that began without a peer port grows to nine nodes, each of which names one member. The
/// cluster survives two kills, and a node finds it again without the member that it named.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_single_server_grows_to_nine_nodes() {
    let Some(cpus) = cpus(1) else { return };
    let first = &addresses(20)[0];
    let addresses: Vec<String> = (1..=9).map(|node| first.replace(".1:", &format!(".{node}:"))).collect();
    let scratches: Vec<Scratch> = (1..=9).map(|node| Scratch::new(&format!("nine-{node}"))).collect();
    let start = |node: usize, more: &[&str]| {
        Server::start(&scratches[node], &[&["--cores", &cpus, "--memory", "128MiB"], more].concat())
    };
    let join =
        |node: usize, member: usize| start(node, &["--node", &addresses[node], "--join", &addresses[member]]);
    set_all(&start(0, &[]), "(nil)", "alone");
    let mut servers = vec![start(0, &["--node", first, "--nodes", first]), join(1, 0)];
    std::thread::scope(|scope| {
        let joining: Vec<_> = (2..9).map(|node| scope.spawn(move || join(node, node % 2))).collect();
        servers.extend(joining.into_iter().map(|thread| thread.join().expect("it starts")));
    });
    // Two system groups, and four data groups.
    eventually(|| {
        servers.iter().for_each(follow);
        let all: Vec<_> = servers.iter().map(replicas).collect();
        let count = |group: usize, role| all.iter().filter(|replicas| replicas[group][role] == true).count();
        (0..6)
            .map(|group| (count(group, "votes"), count(group, "learns")))
            .eq([(5, 4), (5, 4)].into_iter().chain([(3, 0); 4]))
    });
    set_all(&servers[8], "alone", "nine");

    // The first node votes in both system groups, and node 8 has named it.
    let votes =
        |node: usize| replicas(&servers[node])[2..].iter().map(|it| it["votes"] == true).collect::<Vec<_>>();
    let shares_no_group =
        |node: &usize| votes(0).into_iter().zip(votes(*node)).all(|(one, other)| !(one && other));
    let second = (1..8).find(shares_no_group).expect("four groups leave room for one");
    let stored = || std::fs::read_to_string(scratches[8].path().join("data/PEERS")).unwrap_or_default();
    eventually(|| addresses[..8].iter().all(|address| stored().contains(address)));
    [0, second].into_iter().for_each(|node| servers[node].kill());
    set_all(&servers[8], "nine", "seven");

    // No node remembers another one now, except by the file.
    servers.iter_mut().for_each(Server::kill);
    let restarted: Vec<Server> = std::thread::scope(|scope| {
        let starting: Vec<_> =
            (1..9).filter(|node| *node != second).map(|node| scope.spawn(move || join(node, 0))).collect();
        starting.into_iter().map(|thread| thread.join().expect("it starts")).collect()
    });
    set_all(&restarted[0], "seven", "again");
}

#[test]
fn eight_nodes_do_not_create_a_cluster_together() {
    let Some(cpus) = cpus(1) else { return };
    let (own, scratch) = (&addresses(21)[0], Scratch::new("eight"));
    let list: Vec<String> = (1..=8).map(|node| own.replace(".1:", &format!(".{node}:"))).collect();
    let flags = ["--cores", &cpus, "--memory", "128MiB", "--nodes", &list.join(" "), "--node", own];
    let (code, said) = outcome(pinion(&scratch).args(flags));
    assert!(code == Some(1) && said.contains("at most 7") && said.contains("--join"), "{said}");
}

/// M8: the first node of a cluster starts without its directory while the others are down, and creates a second
/// cluster. It stops when they return.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test handles files as an operator does")]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_second_cluster_stops_when_the_members_of_the_first_return() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("second", 22);
    let first = &nodes.addresses[0];
    let flags = |node: usize| {
        let (flag, own) = (if node == 0 { "--nodes" } else { "--join" }, &nodes.addresses[node]);
        ["--cores", &cpus, "--memory", "128MiB", "--groups", "1", "--node", own, flag, first]
    };
    let start = |node: usize| Server::start(&nodes.scratches[node], &flags(node));
    let mut servers = [0, 1, 2].map(start);
    set_all(&servers[0], "(nil)", "first");
    let stored = |node: usize| std::fs::read_to_string(nodes.scratches[node].path().join("data/PEERS"));
    eventually(|| (1..3).all(|node| stored(node).is_ok_and(|peers| peers.contains(first))));
    servers.iter().for_each(follow);
    servers.iter_mut().for_each(Server::kill);
    let data = nodes.scratches[0].path().join("data");
    std::fs::remove_dir_all(&data).expect("it was there");
    servers[0] = start(0);
    set_all(&servers[0], "(nil)", "second");

    // One member is no majority of the others.
    servers[1] = start(1);
    servers[0].await_line("a member of another cluster");
    set_all(&servers[0], "second", "kept");
    servers[2] = start(2);
    eventually(|| std::fs::read(data.join("STARTS")).is_ok());
    assert_ne!(servers[0].wait().0, Some(0));
    set_all(&servers[1], "first", "again");
    let again = pinion(&nodes.scratches[0]).args(flags(0)).output().expect("the binary runs");
    let said = String::from_utf8_lossy(&again.stderr);
    assert!(!again.status.success() && said.contains("has created a second cluster"), "{said}");

    // The remedy in that message.
    std::fs::remove_file(data.join("STARTS")).expect("it was there");
    set_all(&Server::start(&nodes.scratches[0], &flags(0)[..6]), "kept", "alone");
}

/// M8: a new node joins the second cluster before the members of the first return.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test handles files as an operator does")]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_second_cluster_that_was_joined_stops_too() {
    let Some(cpus) = cpus(1) else { return };
    let first = &addresses(37)[0];
    let addresses = [1, 2, 3, 4].map(|node| first.replace(".1:", &format!(".{node}:")));
    let scratches = [1, 2, 3, 4].map(|node| Scratch::new(&format!("joined-second-{node}")));
    let start = |node: usize| {
        let (flag, own) = (if node == 0 { "--nodes" } else { "--join" }, &addresses[node]);
        let flags = ["--cores", &cpus, "--memory", "128MiB", "--groups", "1", "--node", own, flag, first];
        Server::start(&scratches[node], &flags)
    };
    let stores = |node: usize, file: &str, text: &str| {
        let bytes = std::fs::read(scratches[node].path().join("data").join(file)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).contains(text)
    };
    let mut servers = [0, 1, 2].map(start);
    set_all(&servers[0], "(nil)", "first");
    eventually(|| (1..3).all(|node| stores(node, "PEERS", first)));
    servers.iter().for_each(follow);
    servers.iter_mut().for_each(Server::kill);
    std::fs::remove_dir_all(scratches[0].path().join("data")).expect("it was there");
    servers[0] = start(0);
    let joiner = start(3);
    set_all(&joiner, "(nil)", "second");

    (1..3).for_each(|node| servers[node] = start(node));
    eventually(|| stores(0, "STARTS", "has created a second cluster"));
    assert_ne!(servers[0].wait().0, Some(0));
    set_all(&servers[1], "first", "again");
}
