//! Upgrades from a release to this build: one node at a time from 0.3, and with all nodes stopped from older ones.
//!
//! The test needs the released server, which `RELEASED_SERVER` names. `tools/compat/upgrade` builds the
//! server of each release and runs the test with it.

use std::path::Path;

use pinion_protocol::resp::reply::Value;
use pinion_state::members::Level;
use pinion_tools::cluster::survey::within;
use pinion_tools::faults::chaos::under_load;
use pinion_tools::faults::site::{START, Site};
use pinion_tools::faults::workloads;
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
/// Seconds after the last upgrade within which the feature level must rise.
const ENABLE_SECONDS: u64 = 30;

fn accepted(reply: Value) -> Result<(), String> {
    if let Value::Error(text) = reply { Err(text) } else { Ok(()) }
}

fn knows(site: &Site, node: usize, command: &str) -> bool {
    let commands = Connection::to(site, node).strings(&["COMMAND", "LIST"]);
    commands.iter().any(|name| name.eq_ignore_ascii_case(command))
}

/// The keys and values of one step. The longer values go to blob files.
fn rows(step: usize) -> impl Iterator<Item = (String, String)> {
    (0..KEYS_PER_STEP).map(move |n| (format!("step:{step}:{n}"), format!("{step}-{n};").repeat(1 + 5 * n)))
}

/// Writes the rows of a step through `node`, and flushes most of them.
fn write_step(site: &Site, node: usize, step: usize) {
    let mut connection = Connection::to(site, node);
    for (number, (key, value)) in rows(step).enumerate() {
        connection.call(&["SET", &key, &value]);
        if number == KEYS_PER_STEP * 9 / 10 {
            connection.call(&["PINION", "FLUSH"]);
        }
    }
}

fn await_load(site: &Site, node: usize) {
    let mut connection = Connection::to(site, node);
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

/// Stops a node. One of them crashes, so that the new server also recovers a log that was in use.
fn stop(process: Running, node: usize) {
    if node == 1 {
        process.kill().expect("the node was running");
    } else {
        assert!(process.stop(START).expect("the node stops").success(), "node {node} failed to stop");
    }
}

/// Replaces the running nodes by those of `new`, one at a time. Returns the number of steps written.
fn upgrade_one_at_a_time(new: &Site, running: &mut Vec<Running>) -> usize {
    let mut step = 0;
    let mut write = |node| {
        write_collections(new, node, step);
        write_step(new, node, step);
        await_load(new, node);
        step += 1;
    };
    let mut upgrade = |node| {
        write(node);
        stop(running.remove(node), node);
        write((node + 1) % NODES);
        new.tell(&format!("node {} is upgraded", node + 1)).expect("the logs are writable");
        running.insert(node, new.start(node, &[]).expect("the new server starts"));
        new.wait_for(node, &mut running[node]).expect("the new server becomes ready");
        nodes::wait_until_healthy(new);
        write(node);
        assert_user_works(new);
        println!("node {} runs the new server", node + 1);
    };
    upgrade(0);
    // The first node keeps the order of pipelines while the others still run the release.
    let rest = || {
        (1..NODES).for_each(&mut upgrade);
        Ok(())
    };
    let ((), counts) = workloads::run(new, 0..1, 1, rest).expect("the workloads find no anomaly");
    for (kind, counts) in counts {
        println!("{kind:?}: {counts}");
        assert!(counts.get("done") > 100, "{kind:?} has hardly run");
    }
    step
}

/// Tries to upgrade one node, returns to the release, and then upgrades with all nodes stopped. Returns the number of
/// steps written.
fn upgrade_all_at_once(old: &Site, new: &Site, running: &mut Vec<Running>, has_collections: bool) -> usize {
    let write = |site, node, step| {
        if has_collections {
            write_collections(site, node, step);
        }
        write_step(site, node, step);
    };
    write(old, 0, 0);
    stop(running.remove(0), 0);
    nodes::assert_refuses_older_peer(new, 0);
    running.insert(0, old.start(0, &[]).expect("the released server starts"));
    old.wait_for(0, &mut running[0]).expect("the released server still opens its store");
    write(old, 0, 1);

    running.drain(..).enumerate().for_each(|(node, process)| stop(process, node));
    // The last node is dead at first. It then returns with the old program, and at last with the new one.
    let last = NODES - 1;
    *running = nodes::start_some(new, last);
    write(new, 0, 2);
    let outdated = old.start(last, &[]).expect("the released server starts");
    let log = || std::fs::read_to_string(&old.servers[last].2).expect("the log is readable");
    within(WAIT_SECONDS, || log().contains("Stop all nodes").then_some(()).ok_or_else(log))
        .expect("the old node logs the remedy");
    stop(running.remove(0), 0);
    running.insert(0, new.start(0, &[]).expect("the new server starts"));
    new.wait_for(0, &mut running[0]).expect("an upgraded node restarts beside the old one");
    drop(outdated);
    running.push(new.start(last, &[]).expect("the new server starts"));
    new.wait_for(last, &mut running[last]).expect("the new server becomes ready");
    nodes::wait_until_healthy(new);
    write(new, last, 3);
    4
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

/// B3: no acknowledged write is lost. The history of the load during a rolling upgrade is linearizable.
#[test]
#[ignore = "needs a released server: run tools/compat/upgrade"]
fn a_released_cluster_upgrades() {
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
    let info = Connection::to(&old, 0).call(&["INFO", "server"]).text().unwrap_or_default();
    // Releases before 0.3 do not report their level.
    let steps = if info.contains("feature_level:") {
        let work = || Ok(upgrade_one_at_a_time(&new, &mut running));
        let (steps, report) =
            under_load(&new, CLIENTS, 1, 0..NODES, work).expect("the history is linearizable");
        println!("{report}");
        steps
    } else {
        upgrade_all_at_once(&old, &new, &mut running, has_collections)
    };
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
