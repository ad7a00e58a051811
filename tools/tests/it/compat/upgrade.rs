//! A rolling upgrade from a release to this build, under load.
//!
//! The test needs the released server, which `RELEASED_SERVER` names. `tools/compat/upgrade` builds the
//! server of each release and runs the test with it.

use std::path::Path;

use pinion_protocol::resp::reply::Value;
use pinion_state::members::Level;
use pinion_tools::cluster::survey::within;
use pinion_tools::faults::chaos::under_load;
use pinion_tools::faults::site::{START, Site};
use pinion_tools::process::Running;

use super::nodes::{self, Connection, WAIT_SECONDS};
use crate::{built, oracle};

/// One more than a group has replicas.
const NODES: usize = 4;
const CLIENTS: usize = 6;
/// Keys written at each step of the upgrade, beside the load.
const KEYS_PER_STEP: usize = 200;
/// Collections of each type written at each step, if the release has them.
const COLLECTIONS_PER_STEP: usize = 8;
/// Increments of one counter of the load that each step waits for.
const INCREMENTS_PER_STEP: u64 = 50;
/// Seconds after the last upgrade within which every node must serve the new commands.
const ENABLE_SECONDS: u64 = 30;

/// A command that a cluster may serve only when all members support it.
struct Feature {
    command: &'static str,
    /// Writes `key` with the command. Returns the error reply, if any.
    write: fn(&mut Connection, key: &str) -> Result<(), String>,
}

const FEATURES: [Feature; 3] = [
    Feature {
        command: "JSON.SET",
        write: |connection, key| accepted(connection.call_once(&["JSON.SET", key, "$", "[1]"])),
    },
    Feature {
        command: "HSET",
        write: |connection, key| accepted(connection.call_once(&["HSET", key, "f", "v"])),
    },
    Feature {
        command: "MULTI",
        // Pipelining clients send the whole transaction, even if MULTI is refused.
        write: |connection, key| {
            let commands: [&[&str]; 4] = [&["MULTI"], &["SET", key, "1"], &["INCR", key], &["EXEC"]];
            commands.map(|command| connection.call_once(command)).into_iter().try_for_each(accepted)
        },
    },
];

fn accepted(reply: Value) -> Result<(), String> {
    if let Value::Error(text) = reply { Err(text) } else { Ok(()) }
}

fn knows(site: &Site, node: usize, command: &str) -> bool {
    let commands = Connection::to(site, node).strings(&["COMMAND", "LIST"]);
    commands.iter().any(|name| name.eq_ignore_ascii_case(command))
}

/// Checks that an upgraded node of a mixed cluster refuses a feature and executes nothing.
fn assert_refused(site: &Site, node: usize, feature: &Feature) {
    let (mut connection, command) = (Connection::to(site, node), feature.command);
    // Several keys, to reach groups with old leaders and with new ones.
    for number in 0..20 {
        let key = format!("refused:{command}:{number}");
        let reply = (feature.write)(&mut connection, &key);
        let error = reply.expect_err(&format!("node {node} must refuse {command} in a mixed cluster"));
        assert!(!error.starts_with("UNKNOWN"), "node {node} may have executed {command}: {error}");
        assert_eq!(connection.call(&["EXISTS", &key]), Value::Int(0), "the refused {command} wrote {key}");
    }
}

fn assert_enabled(site: &Site, node: usize, feature: &Feature) {
    let (mut connection, command) = (Connection::to(site, node), feature.command);
    for number in 0..20 {
        let key = format!("enabled:{command}:{node}:{number}");
        within(ENABLE_SECONDS, || (feature.write)(&mut connection, &key))
            .unwrap_or_else(|error| panic!("node {node} refuses {command} after the upgrade: {error}"));
        assert_eq!(connection.call(&["EXISTS", &key]), Value::Int(1), "{command} did not write {key}");
    }
}

/// The keys and values of one step. The longer values go to blob files.
fn rows(step: usize) -> impl Iterator<Item = (String, String)> {
    (0..KEYS_PER_STEP).map(move |n| (format!("step:{step}:{n}"), format!("{step}-{n};").repeat(1 + 5 * n)))
}

/// Writes the rows of a step through `node`, flushes most of them, and waits for the load to progress.
fn write_step(site: &Site, node: usize, step: usize) {
    let mut connection = Connection::to(site, node);
    for (number, (key, value)) in rows(step).enumerate() {
        connection.call(&["SET", &key, &value]);
        if number == KEYS_PER_STEP * 9 / 10 {
            connection.call(&["PINION", "FLUSH"]);
        }
    }
    let mut count = || connection.call(&["GET", "counter:0"]).text().and_then(|text| text.parse().ok());
    let goal = count().unwrap_or(0) + INCREMENTS_PER_STEP;
    within(WAIT_SECONDS, || count().filter(|count| *count >= goal).ok_or("no progress".to_owned()))
        .expect("the load keeps writing");
}

/// The collections of one step: a write, a read, and the reply to that read.
fn collections(step: usize) -> impl Iterator<Item = [String; 3]> {
    (0..COLLECTIONS_PER_STEP).flat_map(move |n| {
        // Collections above 1 KiB are stored in element rows.
        let (key, value) = (format!("{step}:{n}"), format!("{step}-{n};").repeat(1 + 60 * n));
        [
            (format!("HSET hash:{key} field {value}"), format!("HGET hash:{key} field")),
            (format!("RPUSH list:{key} {value}"), format!("LINDEX list:{key} 0")),
            (format!("SADD set:{key} {value}"), format!("SRANDMEMBER set:{key}")),
            (format!("ZADD zset:{key} 1 {value}"), format!("ZRANDMEMBER zset:{key}")),
            // For most keys, this is a transaction across groups.
            (format!("COPY hash:{key} copy:{key}"), format!("HGET copy:{key} field")),
            (
                format!("EVAL redis.call('COPY',KEYS[1],KEYS[2]) 2 list:{key} script:{key}"),
                format!("LINDEX script:{key} 0"),
            ),
        ]
        .map(|(write, read)| [write, read, value.clone()])
    })
}

fn write_collections(site: &Site, node: usize, step: usize) {
    let mut connection = Connection::to(site, node);
    for [write, ..] in collections(step) {
        connection.call(&Vec::from_iter(write.split(' ')));
    }
}

/// Gives each node an ACL file with one more user.
fn add_user(site: &mut Site) {
    for (server, ..) in &mut site.servers {
        let file = server.data_dir.with_extension("acl");
        let users =
            "user default on nopass ~* &* +@all\nuser reader on >secret ~step:* &news +get +subscribe\n";
        std::fs::write(&file, users).expect("the directory is writable");
        server.arguments.push(format!("--aclfile={}", file.display()));
    }
}

/// That user can log in on every node, read, and get the messages of every node.
fn assert_user_works(site: &Site) {
    let mut subscribers = Vec::from_iter((0..NODES).map(|node| Connection::to(site, node)));
    for connection in &mut subscribers {
        assert!(accepted(connection.call_once(&["AUTH", "reader", "wrong"])).is_err());
        connection.call(&["AUTH", "reader", "secret"]);
        assert_eq!(connection.call(&["GET", "step:0:0"]).text().as_deref(), Some("0-0;"));
        connection.call(&["SUBSCRIBE", "news"]);
    }
    for node in 0..NODES {
        let receivers = Connection::to(site, node).call(&["PUBLISH", "news", "text"]);
        assert_eq!(receivers, Value::Int(NODES as i64), "from node {node}");
    }
}

/// The release has an empty tree for each group without a replica. The upgraded nodes delete these.
fn assert_empty_trees_go(site: &Site) {
    let counts = || {
        let (survey, directories) = (nodes::survey(site)?, site.servers.iter().map(|it| &it.0.data_dir));
        let replicas =
            survey.members.iter().flat_map(|it| it.replicas.values()).filter(|it| it.votes).count();
        let entries = directories.flat_map(|dir| std::fs::read_dir(dir).expect("it exists")).flatten();
        let trees = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("tree-")).count();
        assert!(replicas < NODES * survey.groups().len(), "every node has every group");
        (trees == replicas).then_some(()).ok_or(format!("{trees} trees for {replicas} replicas"))
    };
    within(WAIT_SECONDS, counts).expect("the empty trees are deleted");
}

/// Replaces the nodes of `old` by those of `new`, one at a time. Returns the number of steps written.
fn upgrade(old: &Site, new: &Site, running: &mut Vec<Running>, has_collections: bool) -> usize {
    let missing: Vec<&Feature> = FEATURES.iter().filter(|feature| !knows(old, 0, feature.command)).collect();
    let added = || missing.iter().copied().filter(|feature| knows(new, 0, feature.command));
    let mut step = 0;
    let mut write = |node| {
        if has_collections {
            write_collections(new, node, step);
        }
        write_step(new, node, step);
        step += 1;
    };
    for node in 0..NODES {
        write(node);
        let process = running.remove(node);
        // One node crashes, so that the new server also recovers a log that was in use.
        if node == 1 {
            process.kill().expect("the node was running");
        } else {
            assert!(process.stop(START).expect("the node stops").success(), "node {node} failed to stop");
        }
        write((node + 1) % NODES);
        new.tell(&format!("node {} is upgraded", node + 1)).expect("the logs are writable");
        running.insert(node, new.start(node, &[]).expect("the new server starts"));
        new.wait_for(node, &mut running[node]).expect("the new server becomes ready");
        nodes::wait_until_healthy(new);
        write(node);
        if has_collections {
            assert_user_works(new);
        }
        println!("node {} runs the new server", node + 1);
        for feature in added() {
            if node + 1 < NODES {
                (0..=node).for_each(|upgraded| assert_refused(new, upgraded, feature));
                println!("{} is refused in the mixed cluster", feature.command);
            } else {
                (0..NODES).for_each(|upgraded| assert_enabled(new, upgraded, feature));
                println!("{} works on all nodes", feature.command);
            }
        }
    }
    step
}

fn assert_rows(site: &Site, steps: usize, has_collections: bool) {
    for node in 0..NODES {
        let mut connection = Connection::to(site, node);
        for [_, read, value] in (0..steps).filter(|_| has_collections).flat_map(collections) {
            let found = connection.call(&Vec::from_iter(read.split(' ')));
            assert_eq!(found, Value::Bulk(Some(value.into())), "{read} on node {node}");
        }
        for (key, value) in (0..steps).flat_map(rows) {
            assert_eq!(
                connection.call(&["GET", &key]),
                Value::Bulk(Some(value.into())),
                "{key} on node {node}"
            );
        }
    }
}

/// The nodes of a cluster from before release 0.3 keep their own users until an operator shares them.
fn share_users(site: &Site, were_shared: bool) {
    let has_user = |node| Connection::to(site, node).strings(&["ACL", "USERS"]).contains(&"app".to_owned());
    Connection::to(site, 0).call(&["ACL", "SETUSER", "app", "on", ">secret", "+get", "~*"]);
    if were_shared {
        let is_everywhere = || (0..NODES).all(has_user).then_some(()).ok_or("a node lacks it".to_owned());
        return within(WAIT_SECONDS, is_everywhere).expect("the user is shared");
    }
    assert!(has_user(0) && !has_user(1));
    let address = nodes::address(site, 0);
    let share = |more: &[&str]| {
        let program = built::program("pinionctl").expect("the tool is built");
        let output = std::process::Command::new(program)
            .args(["share-users", "--address", &address])
            .args(more)
            .output();
        let output = output.expect("it runs");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (is_done, why) = share(&[]);
    assert!(!is_done && why.contains("has other users"), "{why}");
    assert_eq!(share(&["--force"]), (true, String::new()));
    assert!((0..NODES).all(has_user));
}

/// B3: the history of the load is linearizable, no acknowledged write is lost, and new commands wait for
/// the last node.
#[test]
#[ignore = "needs a released server: run tools/compat/upgrade"]
fn a_released_cluster_upgrades_one_node_at_a_time() {
    let released =
        std::env::var_os("RELEASED_SERVER").expect("RELEASED_SERVER is set: run tools/compat/upgrade");
    let current = built::program("pinion").expect("the server is built");
    let dir = oracle::fresh_dir("upgrade");
    println!("data and logs stay in {} if the test fails", dir.display());
    let mut old = nodes::site(Path::new(&released), &dir, NODES);
    let help =
        std::process::Command::new(&released).arg("--help").output().expect("the released program runs");
    if String::from_utf8_lossy(&help.stdout).contains("--aclfile") {
        add_user(&mut old);
    }
    let mut new = Site { servers: old.servers.clone(), network: None, disk: None };
    new.servers.iter_mut().for_each(|(server, ..)| server.program.clone_from(&current));

    let mut running = nodes::start_all(&old);
    let has_collections = knows(&old, 0, "HSET");
    let shares_users = accepted(Connection::to(&old, 0).call_once(&["PINION", "USERS"])).is_ok();
    let work = || Ok(upgrade(&old, &new, &mut running, has_collections));
    let (steps, report) = under_load(&new, CLIENTS, 1, 0..NODES, work).expect("the history is linearizable");
    println!("{report}");
    assert_rows(&new, steps, has_collections);

    let level = format!("feature_level:{}\r\n", Level::OWN.0);
    for node in 0..NODES {
        let info = || Connection::to(&new, node).call(&["INFO", "server"]).text().unwrap_or_default();
        within(ENABLE_SECONDS, || info().contains(&level).then_some(()).ok_or_else(info))
            .expect("the level rises");
    }

    assert_empty_trees_go(&new);
    share_users(&new, shares_users);

    drop(running);
    let mut outdated = old.start(0, &[]).expect("the released program runs");
    assert!(old.wait_for(0, &mut outdated).is_err(), "the released server opens an upgraded store");
    drop(outdated);
    let running = nodes::start_all(&new);
    assert_rows(&new, steps, has_collections);
    if has_collections {
        assert_user_works(&new);
    }
    drop(running);
    let _ = std::fs::remove_dir_all(&dir);
}
