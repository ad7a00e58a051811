//! The runbooks of a cluster, with real processes and the commands of the manual. Clients write all the while, and every answer is judged.

use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use pinion_tools::cluster::nodes::Options;
use pinion_tools::cluster::survey::{Contact, Survey, within};
use pinion_tools::faults::chaos::under_load;
use pinion_tools::faults::site::{START, Site, TIMEOUT};
use pinion_tools::faults::workloads;
use pinion_tools::login::Login;
use pinion_tools::process::Running;

use crate::{built, oracle};

struct Nodes {
    site: Site,
    dir: PathBuf,
}

impl Nodes {
    /// Slots for 4 nodes, of which the first are bootstrapped together. Each test has its own
    /// number, which determines its ports.
    fn new(test: u16, founders: u16) -> Option<Self> {
        let (server, dir) = (Some(built::program("pinion")?), oracle::fresh_dir(&format!("upkeep-{test}")));
        let port = 12_000 + (std::process::id() % 64) as u16 * 200 + test * 5;
        let site = |nodes| {
            let options =
                Options { nodes, port, dir: dir.clone(), memory: "128MiB".into(), server: server.clone() };
            Site::new(&options, None).expect("its directory can be made")
        };
        let servers = (0..4).map(|node| site(founders.max(node + 1)).servers.remove(node.into())).collect();
        Some(Self { site: Site { servers, network: None, disk: None }, dir })
    }

    fn address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.site.servers[node].0.port)
    }

    fn start(&self, nodes: Range<usize>, more: &[&str]) -> Vec<Running> {
        let more: Vec<String> = more.iter().map(ToString::to_string).collect();
        let mut running: Vec<_> =
            nodes.clone().map(|node| self.site.start(node, &more).expect("it starts")).collect();
        nodes.zip(&mut running).for_each(|(node, it)| self.site.wait_for(node, it).expect("it serves"));
        running
    }

    fn pinionctl(&self, node: usize, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinionctl"));
        command.args(arguments).args(["--address", &self.address(node)]);
        command
    }

    /// What `pinionctl` says: as an error if it fails.
    fn ask(&self, node: usize, arguments: &[&str]) -> Result<String, String> {
        let output = self.pinionctl(node, arguments).output().expect("it is built");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(said) } else { Err(said) }
    }

    fn survey(&self, node: usize) -> Result<Survey, String> {
        Contact { address: self.address(node), login: Login::default() }.survey()
    }

    /// Waits until three members have everything.
    fn become_whole(&self, node: usize) -> Result<(), String> {
        within(START.as_secs(), || self.ask(node, &["cluster", "status"]))?;
        assert_eq!(self.survey(node)?.members.len(), 3);
        self.see_writes(node)
    }

    /// Waits until clients have written some more.
    fn see_writes(&self, node: usize) -> Result<(), String> {
        let count = || {
            let reply = self.site.connect(node, TIMEOUT).and_then(|mut it| it.call(&[b"GET", b"counter:0"]));
            reply.ok()?.text()?.parse::<u64>().ok()
        };
        let above = |least| {
            within(START.as_secs(), || {
                count().filter(|count| *count > least).ok_or("nobody writes".to_owned())
            })
        };
        above(above(0)? + 5).map(drop)
    }

    /// One that asks again until it is done.
    fn patient_client(&self, node: usize) -> impl FnMut(&[&str]) -> String {
        let mut client = self.site.connect(node, START).expect("it serves");
        move |words| {
            let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            let ask = || match client.call(&words).expect("it answers") {
                pinion_protocol::resp::reply::Value::Error(text) => Err(text),
                reply => Ok(reply.text().unwrap_or_default()),
            };
            within(START.as_secs(), ask).expect("it is done in the end")
        }
    }

    fn write_old_rows(&self) {
        let mut client = self.patient_client(0);
        old_rows().for_each(|(key, value)| drop(client(&["SET", &key, &value])));
        client(&["PINION", "FLUSH"]);
    }

    fn under_load(
        &self,
        mut running: Vec<Running>,
        left: Range<usize>,
        work: impl FnOnce(&mut Vec<Running>) -> Result<(), String>,
    ) {
        self.write_old_rows();
        let judged = under_load(&self.site, 6, 1, left.clone(), || {
            self.see_writes(0).and_then(|()| work(&mut running))
        });
        let ((), report) =
            judged.unwrap_or_else(|why| panic!("{why}; the logs are in {}", self.dir.display()));
        println!("{report}");
        for node in left {
            let mut client = self.patient_client(node);
            assert!(
                old_rows().all(|(key, value)| client(&["GET", &key]) == value),
                "node {node} has lost an old row"
            );
        }
        drop(running);
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// Rows that stand in tables and blob files before the load begins, and that it does not write anew.
fn old_rows() -> impl Iterator<Item = (String, String)> {
    (1..=300).map(|number| (format!("old:{number}"), number.to_string().repeat(10 * number)))
}

/// M2, D1: one node becomes three, and the two new ones have everything.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn one_node_grows_to_three_under_load() {
    let Some(nodes) = Nodes::new(0, 1) else { return };
    nodes.under_load(nodes.start(0..1, &[]), 1..3, |running| {
        running.extend(nodes.start(1..2, &["--join", "yes"]));
        running.extend(nodes.start(2..3, &["--join", "yes"]));
        nodes.become_whole(0)?;
        drop(running.remove(0));
        nodes.see_writes(1)
    });
}

/// M7, D1: another machine takes the place of a dead one, so that the next one may die.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_dead_node_is_replaced_under_load() {
    let Some(nodes) = Nodes::new(1, 3) else { return };
    nodes.under_load(nodes.start(0..3, &[]), 2..4, |running| {
        let dead = nodes.site.info(0, "node")?;
        drop(running.remove(0));
        let status = nodes.ask(1, &["cluster", "status"]).expect_err("one is missing");
        assert!(status.contains(&format!("node {dead} does not answer")), "{status}");
        let refusal = nodes
            .ask(1, &["cluster", "restart", "--with", "exit 7", "--seconds", "0"])
            .expect_err("one is missing");
        assert!(refusal.contains("does not answer") && !refusal.contains("exit 7"), "{refusal}");
        nodes.see_writes(1)?;
        running.extend(nodes.start(3..4, &["--join", &dead]));
        nodes.become_whole(3)?;
        drop(running.remove(0));
        nodes.see_writes(3)
    });
}

/// M5, D1: a node whose directory was wiped joins anew at its old address.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_wiped_node_rejoins_under_load() {
    let Some(nodes) = Nodes::new(2, 3) else { return };
    nodes.under_load(nodes.start(0..3, &[]), 1..3, |running| {
        let wiped = nodes.site.info(2, "node")?;
        drop(running.pop());
        std::fs::remove_dir_all(&nodes.site.servers[2].0.data_dir).expect("it was there");
        nodes.see_writes(0)?;
        running.extend(nodes.start(2..3, &["--join", &wiped]));
        nodes.become_whole(2)?;
        drop(running.remove(0));
        nodes.see_writes(2)
    });
}

/// M6, D1: a drained node leads nothing and is given nothing; when it resumes, a group can be handed to it.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_node_is_drained_under_load() {
    let Some(nodes) = Nodes::new(3, 3) else { return };
    nodes.under_load(nodes.start(0..3, &[]), 0..3, |_| {
        let transfer = ["group", "transfer", "16", &nodes.address(1)];
        nodes.become_whole(0)?;
        nodes.ask(0, &transfer)?;
        nodes.ask(1, &["node", "drain"])?;
        nodes.see_writes(1)?;
        within(START.as_secs(), || {
            let leads = nodes.survey(0)?.members[1].replicas.values().any(|replica| replica.leads);
            if leads { Err("it is drained, and leads".to_owned()) } else { Ok(()) }
        })?;
        assert!(nodes.ask(0, &transfer).expect_err("it is drained").contains("drained"));
        nodes.ask(1, &["node", "resume"])?;
        within(START.as_secs(), || {
            let leads = nodes.survey(0)?.members[1].replicas.get(&16).is_some_and(|replica| replica.leads);
            leads.then_some(()).ok_or("it does not get back what was pinned to it".to_owned())
        })?;
        nodes.ask(2, &["group", "transfer", "16", "any"]).map(drop)
    });
}

/// D1: `pinionctl cluster restart` has each node restarted once. Its command leaves a file, which this test takes for the order.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn all_nodes_are_restarted_under_load() {
    let Some(nodes) = Nodes::new(4, 3) else { return };
    nodes.under_load(nodes.start(0..3, &[]), 0..3, |running| {
        nodes.become_whole(0)?;
        let command = format!("touch '{}/{{host}}:{{port}}'", nodes.dir.display());
        let mut restart = nodes.pinionctl(0, &["cluster", "restart", "--with", &command]);
        let restart = restart.stdout(Stdio::piped()).spawn().expect("it is built");
        let restarted = (0..3).try_for_each(|node| {
            let order = |node| nodes.dir.join(nodes.address(node));
            within(START.as_secs(), || std::fs::remove_file(order(node)).map_err(|error| error.to_string()))?;
            assert!(nodes.survey(node)?.members[node].declines.contains("drained"));
            assert!(running.remove(node).stop(START).expect("it stops").success());
            nodes.see_writes((node + 1) % 3)?;
            assert!(!order(node + 1).exists(), "two nodes would be away");
            running.splice(node..node, nodes.start(node..node + 1, &[]));
            Ok(())
        });
        let output = restart.wait_with_output().expect("it ends");
        assert!(output.status.success(), "{output:?}");
        restarted
    });
}

/// O8, T10: the clients of node 0 run transfers, appends and queues, and every call succeeds.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn transactions_see_no_error_while_the_other_nodes_are_drained_restarted_and_killed() {
    let Some(nodes) = Nodes::new(6, 3) else { return };
    let mut running = nodes.start(0..3, &["--request-timeout", "14000"]);
    let become_whole = || within(START.as_secs(), || nodes.ask(0, &["cluster", "status"])).map(drop);
    become_whole().expect("the cluster forms");
    let judged = workloads::run(&nodes.site, 0..1, 1, || {
        for node in 1..3 {
            for is_killed in [false, true] {
                within(START.as_secs(), || nodes.ask(0, &["group", "transfer", "16", &nodes.address(node)]))?;
                if is_killed {
                    running.remove(node).kill().expect("it runs");
                } else {
                    nodes.ask(node, &["node", "drain"])?;
                    assert!(running.remove(node).stop(START).expect("it stops").success());
                }
                running.splice(node..node, nodes.start(node..node + 1, &[]));
                within(START.as_secs(), || nodes.ask(node, &["node", "resume"]))?;
                become_whole()?;
            }
        }
        Ok(())
    });
    let ((), counts) = judged.unwrap_or_else(|why| panic!("{why}; the logs are in {}", nodes.dir.display()));
    for (kind, counts) in counts {
        assert!(counts.get("done") > 100, "{kind:?}: {counts:?}");
        assert_eq!(counts.get("done"), counts.get("calls"), "{kind:?}: {counts:?}");
    }
    assert_eq!(
        nodes.ask(0, &["locks", "--older-than", "30000"]).as_deref(),
        Ok("no lock is older than 30000 ms\n")
    );
    drop(running);
    let _ = std::fs::remove_dir_all(&nodes.dir);
}

/// M2, D1: of four nodes three have each group. Replicas are added, promoted, removed and moved, also back to where they were.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn replicas_are_moved_under_load() {
    let Some(nodes) = Nodes::new(5, 4) else { return };
    nodes.under_load(nodes.start(0..4, &[]), 0..4, |_| {
        within(START.as_secs(), || nodes.ask(0, &["cluster", "status"]))?;
        let (voters, others): (Vec<_>, Vec<_>) =
            nodes.survey(0)?.members.into_iter().partition(|member| member.replicas[&16].votes);
        let ([first, second, _], [free]) = (&voters[..], &others[..]) else { panic!("{voters:?}") };
        // On a busy machine a replica may be behind for a moment.
        let order = |words: &[&str]| within(START.as_secs(), || nodes.ask(0, &[&["group"], words].concat()));
        assert!(
            nodes
                .ask(0, &["group", "promote", "16", &free.address])
                .expect_err("it has nothing")
                .contains("no learner")
        );
        assert!(order(&["add-learner", "16", &free.address])?.contains("learns"));
        assert!(!order(&["promote", "16", &free.address])?.contains("learns"));
        order(&["remove", "16", &first.address])?;
        within(START.as_secs(), || {
            match nodes.survey(0)?.named(&first.address)?.replicas.get(&16).map(|replica| replica.bytes) {
                Some(0) => Ok(()),
                bytes => Err(format!("{bytes:?} bytes stay where the group has gone from")),
            }
        })?;
        order(&["move", "16", &second.address, &first.address])?;
        order(&["transfer", "16", &first.address])?;
        nodes.see_writes(0)
    });
}

/// The scheduler empties a decommissioned node while clients write.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_node_is_decommissioned_under_load() {
    let Some(nodes) = Nodes::new(9, 4) else { return };
    nodes.under_load(nodes.start(0..4, &["--zone", "east"]), 0..4, |_| {
        let refusal = nodes.ask(0, &["cluster", "settings", "report-interval", "1"]).expect_err("no unit");
        assert!(refusal.contains("100ms to 10m"), "{refusal}");
        within(START.as_secs(), || nodes.ask(0, &["cluster", "settings", "report-interval", "100ms"]))?;
        nodes.ask(0, &["cluster", "settings", "free-bytes-min", "0"])?;
        assert!(nodes.ask(1, &["cluster", "settings"])?.contains("split-bytes            1GiB  default"));
        assert!(nodes.ask(1, &["cluster", "decommission", &nodes.address(3)])?.contains("holds no data"));
        within(START.as_secs(), || {
            let survey = nodes.survey(0)?;
            let is_empty = survey.named(&nodes.address(3))?.replicas.range(16..).all(|(_, it)| !it.votes);
            is_empty.then_some(()).ok_or("it still votes".to_owned())
        })?;
        let refusal = nodes.ask(1, &["cluster", "decommission", &nodes.address(2)]).expect_err("too few");
        assert!(refusal.contains("2 nodes would remain"), "{refusal}");
        // On a busy machine, reports come late, and nodes look silent for a moment.
        within(START.as_secs(), || {
            let plan = nodes.ask(2, &["cluster", "plan"])?;
            (plan.contains("east") && plan.contains("live, decommissioning")).then_some(()).ok_or(plan)
        })?;
        nodes.ask(0, &["cluster", "decommission", "--cancel", &nodes.address(3)])?;
        assert!(!nodes.ask(0, &["cluster", "plan"])?.contains("decommissioning"));
        let unpinned = nodes.ask(0, &["range", "unpin", "0"])?;
        assert!(unpinned.contains("move group 16") && unpinned.contains("are not pinned"), "{unpinned}");
        Ok(())
    });
}
