//! Clusters of real processes.

mod growth;
mod large;
mod manual;
mod names;
mod repair;
mod scripts;
mod tls;
mod users;

use super::*;

/// Addresses of nodes that no other test has: all of 127.0.0.0/8 is this machine.
fn addresses(test: u8) -> Vec<String> {
    let process = std::process::id();
    let (high, low) = ((process >> 8) as u8, process as u8);
    (1..=3).map(|node| format!("127.{}.{low}.{node}:{}", high.max(1), 7_400 + 10 * u16::from(test))).collect()
}

struct Nodes {
    scratches: Vec<Scratch>,
    list: String,
    addresses: Vec<String>,
}

impl Nodes {
    fn new(name: &str, test: u8) -> Self {
        let addresses = addresses(test);
        let scratches = (1..=3).map(|node| Scratch::new(&format!("{name}-{node}"))).collect();
        Self { scratches, list: addresses.join(" "), addresses }
    }

    fn flags<'a>(&'a self, node: usize, cpus: &'a str) -> [&'a str; 8] {
        ["--cores", cpus, "--memory", "128MiB", "--nodes", &self.list, "--node", &self.addresses[node]]
    }

    fn start(&self, node: usize, cpus: &str) -> Server {
        Server::start(&self.scratches[node], &self.flags(node, cpus))
    }

    /// Starts all of them together: each waits for the others.
    fn start_all(&self, cpus: &str) -> Vec<Server> {
        std::thread::scope(|scope| {
            let starting: Vec<_> = (0..3).map(|node| scope.spawn(move || self.start(node, cpus))).collect();
            starting.into_iter().map(|thread| thread.join().expect("it starts")).collect()
        })
    }
}

/// Asks until it is known to be done: these commands may be carried out twice.
#[expect(clippy::disallowed_methods, reason = "real servers take real time")]
fn settled(client: &mut Client, arguments: &[&str]) -> String {
    let begun = Instant::now();
    loop {
        let reply = client.ask(arguments);
        if !reply.starts_with("TRYAGAIN") && !reply.starts_with("UNKNOWN") {
            return reply;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{arguments:?} is never carried out");
    }
}

#[track_caller]
#[expect(clippy::disallowed_methods, reason = "real servers take real time")]
pub(super) fn eventually(mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(60), "it does not come about");
    }
}

/// D1: three processes found a cluster; each answers for all keys; whichever is killed takes nothing with it, and finds what it missed
/// when it comes back.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_cluster_loses_a_process_and_no_data() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("cluster", 0);
    let mut servers = nodes.start_all(&cpus);
    for victim in 0..3 {
        let mut client = servers[(victim + 1) % 3].connect();
        for key in 0..50 {
            assert_eq!(settled(&mut client, &["SET", &format!("{victim}:{key}"), "before"]), "OK");
        }
        servers[victim].kill();
        for key in 0..50 {
            let key = format!("{victim}:{key}");
            assert_eq!(settled(&mut client, &["GET", &key]), "before", "node {victim} took {key} with it");
            assert_eq!(settled(&mut client, &["SET", &key, "after"]), "OK");
        }
        servers[victim] = nodes.start(victim, &cpus);
        let mut client = servers[victim].connect();
        for key in 0..50 {
            assert_eq!(settled(&mut client, &["GET", &format!("{victim}:{key}")]), "after");
        }
    }
    for server in servers {
        let (code, said) = server.stop();
        assert_eq!(code, Some(0), "{said}");
    }
}

/// A member that returns alone lets clients in, tells them and its operator what is missing, and is not ready.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_member_without_a_majority_says_so() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("minority", 3);
    let mut servers = nodes.start_all(&cpus);
    assert_eq!(settled(&mut servers[0].connect(), &["SET", "key", "value"]), "OK");
    servers.iter_mut().for_each(Server::kill);
    servers[0] =
        Server::start(&nodes.scratches[0], &[&nodes.flags(0, &cpus)[..], &["--admin-port", "0"]].concat());
    servers[0].await_line("have no known leader");
    let port = admin::admin_of(&servers[0]);
    eventually(|| admin::path(port, "/readyz").1.contains("have not served since the start"));
    let mut client = servers[0].connect();
    assert_eq!(client.ask(&["CONFIG", "SET", "request-timeout", "100"]), "OK");
    assert!(client.ask(&["GET", "key"]).starts_with("TRYAGAIN"));
    servers[1] = nodes.start(1, &cpus);
    assert_eq!(settled(&mut client, &["GET", "key"]), "value");
    eventually(|| admin::path(port, "/readyz").0.contains("200"));
}

/// M3, M8, O7: who has another list, or comes back with an empty directory, is refused and told why; the others do not notice.
#[test]
fn strangers_are_not_let_into_a_cluster() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("strangers", 1);
    let mut servers = nodes.start_all(&cpus);
    let other = nodes.addresses[2].replace(".3:", ".4:");
    let list = format!("{} {other}", nodes.addresses[0]);
    let scratch = Scratch::new("other-list");
    let flags = ["--cores", &cpus, "--memory", "128MiB", "--nodes", &list, "--node", &other];
    let (code, said) = outcome(pinion(&scratch).args(flags));
    assert!(code == Some(1) && said.contains("already exists") && said.contains("--join"), "{said}");
    let (code, said) =
        outcome(pinion(&scratch).args(flags).args(["--join", "yes", "--cluster-name", "shop"]));
    assert!(code == Some(1) && said.contains("name of the cluster") && said.contains("shop"), "{said}");
    assert!(scratch.path().join("data/JOINING").exists(), "a restart would take it for a member");
    servers[2].kill();
    let (code, said) = outcome(pinion(&nodes.scratches[2]).args(&flags[..4]));
    assert!(code == Some(1) && said.contains("--nodes"), "{said}");
    std::fs::remove_dir_all(nodes.scratches[2].path().join("data")).expect("it was there");
    let (code, said) = outcome(pinion(&nodes.scratches[2]).args(nodes.flags(2, &cpus)));
    assert!(code == Some(1) && said.contains("already exists") && said.contains("Never restore"), "{said}");
    assert_eq!(settled(&mut servers[0].connect(), &["SET", "key", "value"]), "OK");
}

/// M2, M5, M7, D1: a node that was alone gets two others while a client goes on; then the first one loses its directory, and its machine is taken
/// for lost: another one has its place, and no key is missing. A node that returns without its directory
/// bootstraps nothing at the old address.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_cluster_grows_and_outlives_its_first_node() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("grows", 2);
    let list = |count: usize| nodes.addresses[..count].join(" ");
    let start = |node: usize, join: &str| {
        let (known, own) = (list(node.max(1) + 1), &nodes.addresses[node]);
        let known = if join == "no" { own.clone() } else { known };
        let flags =
            ["--cores", &cpus, "--memory", "128MiB", "--nodes", &known, "--node", own, "--join", join];
        Server::start(&nodes.scratches[node], &flags)
    };
    let mut servers = vec![start(0, "no")];
    let mut client = servers[0].connect();
    for (count, joiner) in (1..).zip([nodes.scratches.get(1), nodes.scratches.get(2), None]) {
        for key in 0..50 {
            assert_eq!(settled(&mut client, &["SET", &format!("{count}:{key}"), "v"]), "OK");
        }
        if let Some(joiner) = joiner {
            servers.push(start(count, "yes"));
            assert!(!joiner.path().join("data/JOINING").exists());
        }
    }
    servers.iter().for_each(follow);
    let lost = info(&mut client, "node");
    servers[0].kill();
    servers[0] = start(0, "no");
    servers[0].await_line("--nodes names only this node");
    servers[0].kill();
    std::fs::remove_dir_all(nodes.scratches[0].path().join("data")).expect("it was there");
    let alone = [
        "--cores",
        &cpus,
        "--memory",
        "128MiB",
        "--nodes",
        &nodes.addresses[0],
        "--node",
        &nodes.addresses[0],
    ];
    let (code, said) = outcome(pinion(&nodes.scratches[0]).args(alone));
    assert!(code == Some(1) && said.contains("already exists") && said.contains(&lost), "{said}");
    let flags =
        [&alone[..4], &["--nodes", &nodes.list, "--node", &nodes.addresses[0], "--join", &lost]].concat();
    servers[0] = Server::start(&nodes.scratches[0], &flags);
    servers.iter().for_each(follow);
    let mut client = servers[0].connect();
    assert_ne!(info(&mut client, "node"), lost);
    for key in 0..150 {
        let key = format!("{}:{}", key / 50 + 1, key % 50);
        assert_eq!(settled(&mut client, &["GET", &key]), "v", "{key} is lost");
    }
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn groups_are_founded_where_the_configuration_places_them() {
    let Some(cpus) = cpus(1) else { return };
    let mut nodes = Nodes::new("placed", 4);
    nodes.scratches.push(Scratch::new("placed-4"));
    nodes.addresses.push(nodes.addresses[2].replace(".3:", ".4:"));
    nodes.list = nodes.addresses.join(" ");
    let sets = [[0, 1, 2], [0, 1, 3], [0, 1, 2], [0, 2, 3], [0, 1, 2], [0, 1, 3]];
    let placement = sets.map(|set| set.map(|node| &nodes.addresses[node][..]).join("+")).join(" ");
    let start = |node: usize, more: &[&str]| {
        Server::start(
            &nodes.scratches[node],
            &[&nodes.flags(node, &cpus)[..], &["--groups", "6"], more].concat(),
        )
    };
    let mut servers = std::thread::scope(|scope| {
        let (start, flags) = (&start, ["--placement", &placement]);
        [0, 1, 2, 3]
            .map(|node| scope.spawn(move || start(node, &flags)))
            .map(|thread| thread.join().expect("it starts"))
    });
    // Neither a restart nor who takes the place of a lost node needs to be told.
    servers[1].kill();
    servers[1] = start(1, &[]);
    let lost = info(&mut servers[3].connect(), "node");
    servers[3].kill();
    std::fs::remove_dir_all(nodes.scratches[3].path().join("data")).expect("it was there");
    servers[3] = start(3, &["--join", &lost]);
    servers.iter().for_each(follow);
    for (node, server) in servers.iter().enumerate() {
        let mut client = server.connect();
        client.send(&["PINION", "GROUPS", "16"]);
        let [_count, _node, core] = [(); 3].map(|()| client.receive().expect("it answers"));
        let core: serde_json::Value = serde_json::from_str(&core).expect("it is JSON");
        let votes: [bool; 6] = std::array::from_fn(|group| core["replicas"][group]["votes"] == true);
        assert_eq!(votes, sets.map(|set| set.contains(&node)), "node {node}");
    }
}

/// A field of INFO about the cluster.
fn info(client: &mut Client, field: &str) -> String {
    let text = client.ask(&["INFO", "cluster"]);
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("there is no {field}: {text}")).to_owned()
}

/// Waits until all groups have the replicas that they shall have, as far as this server knows.
#[expect(clippy::disallowed_methods, reason = "real servers take real time")]
fn follow(server: &Server) {
    let begun = Instant::now();
    while info(&mut server.connect(), "groups_changing") != "0" {
        assert!(begun.elapsed() < Duration::from_secs(60), "some groups do not follow");
        std::thread::sleep(Duration::from_millis(50));
    }
}
