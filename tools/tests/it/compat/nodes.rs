//! Real server processes on loopback, for the tests of this module.
#![expect(clippy::disallowed_types, reason = "probes for free ports")]

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use pinion_protocol::resp::reply::Value;
use pinion_tools::client::Client;
use pinion_tools::cluster::survey::{Contact, Survey, within};
use pinion_tools::faults::site::{START, Site};
use pinion_tools::login::Login;
use pinion_tools::process::{Running, Server};

/// Seconds to wait for a cluster to reach a state.
pub const WAIT_SECONDS: u64 = 120;

/// A free port below the ephemeral range, so that no outgoing connection takes it during a restart.
/// The other tests of this binary use lower ports.
pub fn unused_port() -> u16 {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    let candidate = |_| {
        let number = std::process::id() * 50 + TRIED.fetch_add(1, Ordering::Relaxed);
        30_000 + (number % 2_500) as u16
    };
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    (0..2_500).map(candidate).find(is_free).expect("a port is free")
}

/// Describes `count` one-core nodes with their data in `dir/node-N`. Several nodes form a cluster.
pub fn site(program: &Path, dir: &Path, count: usize) -> Site {
    let cpus = pinion_runtime::pin::available();
    let peers: Vec<String> = (0..count).map(|_| format!("127.0.0.1:{}", unused_port())).collect();
    let server = |node: usize| {
        let mut arguments = vec!["--memory".to_owned(), "256MiB".to_owned()];
        if count > 1 {
            arguments.extend(["--nodes".into(), peers.join(" "), "--node".into(), peers[node].clone()]);
        }
        let data_dir = dir.join(format!("node-{}", node + 1));
        let log = data_dir.with_extension("log");
        let server = Server { program: program.to_owned(), data_dir, port: unused_port(), arguments };
        (server, cpus[node % cpus.len()].to_string(), log)
    };
    Site { servers: (0..count).map(server).collect(), network: None, disk: None }
}

/// Gives the first node up to `cores` CPUs.
pub fn set_cores(site: &mut Site, cores: usize) {
    let cpus: Vec<String> =
        pinion_runtime::pin::available().iter().take(cores).map(usize::to_string).collect();
    site.servers[0].1 = cpus.join(",");
}

/// Enables all gateways on all nodes.
pub fn add_gateways(site: &mut Site) {
    for (server, ..) in &mut site.servers {
        let flag = |gateway| format!("--{gateway}-port={}", unused_port());
        server.arguments.extend(["dynamodb", "grpc", "s3", "sqs"].map(flag));
    }
}

/// The port that [`add_gateways`] has chosen.
pub fn gateway_port<'a>(site: &'a Site, node: usize, gateway: &str) -> &'a str {
    let (arguments, flag) = (&site.servers[node].0.arguments, format!("--{gateway}-port="));
    arguments.iter().find_map(|argument| argument.strip_prefix(&flag)).expect("the gateway is enabled")
}

/// Starts all nodes and waits until every group has a leader and all of its replicas.
pub fn start_all(site: &Site) -> Vec<Running> {
    let running = start_some(site, site.servers.len());
    wait_until_healthy(site);
    running
}

/// Starts the first `count` nodes and waits until they accept clients.
pub fn start_some(site: &Site, count: usize) -> Vec<Running> {
    let start = |node| site.start(node, &[]).expect("the server starts");
    let mut running: Vec<Running> = (0..count).map(start).collect();
    for (node, process) in running.iter_mut().enumerate() {
        site.wait_for(node, process).expect("the server becomes ready");
    }
    running
}

/// The checksum of every file below `dir`.
fn checksums(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let of_entry = |path: PathBuf| match path.is_dir() {
        true => checksums(&path),
        false => [(path.clone(), crc32c::crc32c(&std::fs::read(path).expect("the file is readable")))].into(),
    };
    std::fs::read_dir(dir).expect("it exists").flatten().flat_map(|entry| of_entry(entry.path())).collect()
}

/// Starts a node beside one of an older release. It must exit with the remedy, and leave its store as it was.
pub fn assert_refuses_older_peer(site: &Site, node: usize) {
    let (server, _, log) = &site.servers[node];
    let before = checksums(&server.data_dir);
    let mut process = site.start(node, &[]).expect("the program runs");
    assert!(site.wait_for(node, &mut process).is_err(), "the node starts beside an older one");
    let log = std::fs::read_to_string(log).expect("the log is readable");
    assert!(log.contains("cannot share a cluster") && log.contains("Stop all nodes"), "{log}");
    let mut changed = checksums(&server.data_dir);
    changed.retain(|path, checksum| before.get(path) != Some(checksum) && !path.ends_with("LOCK"));
    assert!(changed.is_empty(), "the refused start has changed {changed:?}");
}

pub fn wait_until_healthy(site: &Site) {
    within(WAIT_SECONDS, || survey(site)?.check_whole()).expect("the cluster becomes healthy");
}

pub fn survey(site: &Site) -> Result<Survey, String> {
    Contact { address: address(site, 0), login: Login::default() }.survey()
}

/// Makes one node lead all groups, by draining the others.
pub fn lead_from(site: &Site, leader: usize) {
    for node in 0..site.servers.len() {
        Connection::to(site, node).call(&[
            "CONFIG",
            "SET",
            "drained",
            if node == leader { "no" } else { "yes" },
        ]);
    }
    let leads_all = || {
        let survey = survey(site)?;
        let (led, all) = (survey.named(&address(site, leader))?.leaderships(), survey.groups().len());
        if led == all { Ok(()) } else { Err(format!("node {leader} leads {led} of {all} groups")) }
    };
    within(WAIT_SECONDS, leads_all).expect("the leaderships move");
}

/// The address that clients of a node connect to.
pub fn address(site: &Site, node: usize) -> String {
    format!("127.0.0.1:{}", site.servers[node].0.port)
}

/// A connection to one node.
pub struct Connection(Client);

impl Connection {
    pub fn to(site: &Site, node: usize) -> Self {
        Self(site.connect(node, START).expect("the node accepts connections"))
    }

    /// Sends a command once.
    pub fn call_once(&mut self, command: &[&str]) -> Value {
        let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
        self.0.call(&words).unwrap_or_else(|error| panic!("{command:?}: {error}"))
    }

    /// Sends an idempotent command, and retries it across leader changes. Panics on any other error.
    #[track_caller]
    pub fn call(&mut self, command: &[&str]) -> Value {
        let attempt = || match self.call_once(command) {
            Value::Error(text) if text.starts_with("TRYAGAIN") || text.starts_with("UNKNOWN") => Err(text),
            reply => Ok(reply),
        };
        match within(WAIT_SECONDS, attempt) {
            Ok(Value::Error(text)) | Err(text) => panic!("{command:?}: {text}"),
            Ok(reply) => reply,
        }
    }

    /// Like [`Self::call`], for a reply that is an array of strings.
    pub fn strings(&mut self, command: &[&str]) -> Vec<String> {
        let Value::Array(items) = self.call(command) else { panic!("{command:?} returns no array") };
        items.iter().filter_map(Value::text).collect()
    }
}
