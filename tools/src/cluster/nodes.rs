//! The servers of a cluster on this machine.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use pinion_node::look_at_hardware;

use crate::process::{Server, sibling_program};

/// The ports for nodes stand behind those for clients by so many.
const NODE_PORTS: u16 = 100;

/// How the servers are started.
#[derive(Clone, Debug, Args)]
#[group(id = "servers")]
pub struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(2..=7), help_heading = "Cluster")]
    pub nodes: u16,
    /// Client port of the first node. The other nodes use the following ports. Peer ports start 100 higher
    #[arg(long, default_value_t = 7000, value_parser = clap::value_parser!(u16).range(1..=65_000), help_heading = "Cluster")]
    pub port: u16,
    /// Directory for the data of all nodes. A later start reuses it
    #[arg(long, default_value = "./pinion-demo", help_heading = "Cluster")]
    pub dir: PathBuf,
    /// Memory of each node
    #[arg(long, default_value = "256MiB", help_heading = "Cluster")]
    pub memory: String,
    /// The server program. The default is `pinion` in the directory of this program
    #[arg(long, help_heading = "Cluster")]
    pub server: Option<PathBuf>,
}

impl Options {
    /// Where a node speaks to the others when all of them are on loopback.
    #[must_use]
    pub fn on_loopback(&self, place: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port + NODE_PORTS + place))
    }

    /// The servers, each with its CPU, and the directory made in which they live. They speak to each other at `address`, and have more
    /// `settings`.
    ///
    /// # Errors
    /// When it cannot be made.
    pub fn servers(
        &self,
        settings: &[&str],
        address: impl Fn(u16) -> SocketAddr,
    ) -> Result<Vec<(Server, String)>, String> {
        std::fs::create_dir_all(&self.dir)
            .map_err(|error| format!("{}: {error}; choose another with --dir", self.dir.display()))?;
        let cpus = look_at_hardware().cpus;
        let list = (0..self.nodes).map(|place| address(place).to_string()).collect::<Vec<_>>().join(" ");
        let node = |place: u16| {
            let own = address(place).to_string();
            let settings = [&["--nodes", &list, "--node", &own, "--memory", &self.memory], settings].concat();
            let server = Server {
                program: self.server.clone().unwrap_or_else(|| sibling_program("pinion")),
                data_dir: self.dir.join(format!("node-{}", place + 1)),
                port: self.port + place,
                arguments: settings.into_iter().map(str::to_owned).collect(),
            };
            (server, cpus[usize::from(place) % cpus.len()].to_string())
        };
        Ok((0..self.nodes).map(node).collect())
    }
}
