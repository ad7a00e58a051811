//! The nodes of a cluster under fault injection: where they run, and how to reach them.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use pinion_protocol::resp::reply::Value;

use super::network::{self, Network};
use super::power_cut::disk::Disk;
use crate::client::Client;
use crate::cluster::nodes;
use crate::process::{Running, Server};

/// No answer takes longer while nothing is broken.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the request timeout, within which a server answers even while its cluster is broken.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The nodes have so long to start, and to agree in the end.
pub const START: Duration = Duration::from_secs(180);

/// Where nodes speak to each other on a network of their own.
const NODES_PORT: u16 = 7400;

/// The servers of a cluster under test, with their network and disk. Nodes are numbered from 0.
#[derive(Debug)]
pub struct Site {
    /// The servers, each with its CPU and the file that it prints into.
    pub servers: Vec<(Server, String, PathBuf)>,
    /// What connects them, if it is not loopback.
    pub network: Option<Network>,
    /// The node whose disk is ours, and that disk.
    pub disk: Option<(usize, Disk)>,
}

impl Site {
    /// Nodes as the options have them, on a network of their own or on loopback.
    ///
    /// # Errors
    /// When their directory cannot be made.
    pub fn new(options: &nodes::Options, network: Option<Network>) -> Result<Self, String> {
        let servers = match &network {
            Some(_) => options.servers(&["--nodes-exposed", "yes"], |place| {
                SocketAddr::new(network::address(usize::from(place)), NODES_PORT)
            }),
            None => options.servers(&[], |place| options.on_loopback(place)),
        }?;
        let with_log = |(server, cpu): (Server, String)| {
            let log = server.data_dir.with_extension("log");
            (server, cpu, log)
        };
        Ok(Self { servers: servers.into_iter().map(with_log).collect(), network, disk: None })
    }

    /// Has a node that was not started yet keep its data on a disk of ours.
    pub fn put_on(&mut self, node: usize, disk: Disk) {
        self.servers[node].0.data_dir = disk.path().join("data");
        self.disk = Some((node, disk));
    }

    /// Does something where a node runs.
    fn at<T>(&self, node: usize, what: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        match &self.network {
            Some(network) => network.at(node, what)?,
            None => what(),
        }
    }

    /// Starts a node, with so many more arguments.
    ///
    /// # Errors
    /// When its program cannot be started.
    pub fn start(&self, node: usize, more: &[String]) -> io::Result<Running> {
        let (server, cpu, log) = &self.servers[node];
        let mut server = server.clone();
        server.arguments.extend_from_slice(more);
        self.at(node, || server.start_with_log(cpu, log.clone()))
    }

    /// Waits until a node answers.
    ///
    /// # Errors
    /// When it does not.
    pub fn wait_for(&self, node: usize, running: &mut Running) -> io::Result<()> {
        self.at(node, || running.wait_until_ready(START))
    }

    /// A client of a node, which waits for so long for an answer.
    ///
    /// # Errors
    /// When nobody listens there.
    pub fn connect(&self, node: usize, timeout: Duration) -> io::Result<Client> {
        self.at(node, || Client::connect(("127.0.0.1", self.servers[node].0.port), timeout))
    }

    /// Says in the logs of all nodes what is done to them, so that each can be read by itself.
    ///
    /// # Errors
    /// When they cannot be written.
    pub fn tell(&self, what: &str) -> io::Result<()> {
        let append = |log: &PathBuf| {
            let mut log = OpenOptions::new().create(true).append(true).open(log)?;
            log.write_all(format!("== {what}\n").as_bytes())
        };
        self.servers.iter().try_for_each(|(.., log)| append(log))
    }

    /// What a node says of its cluster.
    ///
    /// # Errors
    /// When it does not.
    pub fn info(&self, node: usize, field: &str) -> Result<String, String> {
        let mut client = self.connect(node, TIMEOUT).map_err(|error| error.to_string())?;
        match client.call(&[b"INFO", b"cluster"]).map_err(|error| error.to_string())? {
            Value::Bulk(Some(text)) => {
                let text = String::from_utf8_lossy(&text).into_owned();
                let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
                value.map(str::to_owned).ok_or_else(|| format!("INFO has no {field}: {text}"))
            }
            other => Err(format!("INFO was answered {other:?}")),
        }
    }
}
