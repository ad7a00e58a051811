//! Who belongs to a cluster, and members that are taken out of it.

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{ArgMatches, Args, Command, FromArgMatches, Id};
use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::handshake::member_id;
use pinion_protocol::tls::{NodeFiles, NodeIdentity};
use pinion_state::limits::REPLICATION_FACTOR;

/// Whom to ask.
#[derive(Clone, Debug)]
pub struct Options {
    /// Peer addresses of cluster nodes. One reachable node is enough.
    pub nodes: Vec<SocketAddr>,
    /// More of them, given by host name.
    pub endpoints: Vec<Endpoint>,
    /// If nodes use TLS: a certificate signed by the node CA, in PEM.
    pub nodes_tls_cert_file: Option<PathBuf>,
    /// The private key of that certificate.
    pub nodes_tls_key_file: Option<PathBuf>,
    /// The CA certificates of the nodes.
    pub nodes_tls_ca_cert_file: Option<PathBuf>,
}

// The flags of `Options`. One flag fills both `nodes` and `endpoints`.
#[derive(Args)]
#[group(id = "members")]
struct Flags {
    /// Peer addresses of cluster nodes, as in their --nodes. One reachable node is enough
    #[arg(long, required = true, num_args = 1.., value_delimiter = ' ', help_heading = "Connection")]
    nodes: Vec<Endpoint>,
    /// If nodes use TLS: a certificate signed by the node CA, in PEM. Any node's certificate works
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    nodes_tls_cert_file: Option<PathBuf>,
    /// The private key of that certificate
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    nodes_tls_key_file: Option<PathBuf>,
    /// The CA certificates of the nodes
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    nodes_tls_ca_cert_file: Option<PathBuf>,
}

impl FromArgMatches for Options {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let Flags { nodes: given, nodes_tls_cert_file, nodes_tls_key_file, nodes_tls_ca_cert_file } =
            Flags::from_arg_matches(matches)?;
        let (mut nodes, mut endpoints) = (Vec::new(), Vec::new());
        for endpoint in given {
            match endpoint {
                Endpoint::Ip(address) => nodes.push(address),
                Endpoint::Name(..) => endpoints.push(endpoint),
            }
        }
        Ok(Self { nodes, endpoints, nodes_tls_cert_file, nodes_tls_key_file, nodes_tls_ca_cert_file })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|options| *self = options)
    }
}

impl Args for Options {
    fn group_id() -> Option<Id> {
        Flags::group_id()
    }

    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}

impl Options {
    /// The nodes to ask.
    #[must_use]
    pub fn peers(&self) -> Vec<Endpoint> {
        Endpoint::join(&self.nodes, &self.endpoints)
    }

    /// What nodes are shown, if they speak TLS.
    ///
    /// # Errors
    /// Which file cannot be used, and why.
    pub fn identity(&self) -> Result<Option<NodeIdentity>, String> {
        let files = NodeFiles {
            cert: self.nodes_tls_cert_file.clone(),
            key: self.nodes_tls_key_file.clone(),
            ca: self.nodes_tls_ca_cert_file.clone(),
        };
        let load = || NodeIdentity::load(&files, None, &pinion_runtime::text_file::read_pem);
        files.are_given().then(load).transpose().map_err(|error| error.to_string())
    }
}

/// A table of the members.
///
/// # Errors
/// When nobody tells.
pub fn show(options: &Options) -> Result<String, String> {
    let mut text =
        format!("{:<12}  {:<21}  {:<21}  {:>5}  {}", "member", "address", "clients", "cores", "version");
    for (id, handshake) in pinion_node::members(&options.peers(), options.identity()?.as_ref())
        .map_err(|error| error.to_string())?
    {
        let _ = match handshake {
            Some(handshake) => {
                let named =
                    |at: SocketAddr| Endpoint::of(handshake.client_host_name.as_ref(), at.ip(), at.port());
                let clients =
                    handshake.client_address(false).map(|at| named(at).to_string()).unwrap_or_default();
                let address = handshake.endpoint().to_string();
                write!(
                    text,
                    "\n{id:012x}  {address:<21}  {clients:<21}  {:>5}  {}",
                    handshake.cores, handshake.version
                )
            }
            None => write!(text, "\n{id:012x}  cannot be reached"),
        };
    }
    Ok(text)
}

/// Warns if a removal leaves fewer nodes than the replication factor. On a terminal, it then asks.
pub(super) fn confirm_removal(options: &Options, member: &str) -> Result<(), String> {
    let Some(id) = member_id(member) else { return Ok(()) };
    let members = pinion_node::members(&options.peers(), options.identity()?.as_ref())
        .map_err(|error| error.to_string())?;
    let handshakes = members.into_iter().filter_map(|(_, handshake)| handshake);
    let Some(handshake) = handshakes.max_by_key(|handshake| handshake.members_version) else { return Ok(()) };
    let voters = Vec::from_iter(handshake.members.iter().filter(|node| !handshake.readers.contains(node)));
    let factor = usize::from(handshake.replication_factor.unwrap_or(REPLICATION_FACTOR));
    if !voters.contains(&&id) || !(2..=factor).contains(&voters.len()) {
        return Ok(());
    }
    let left = voters.len() - 1;
    let risk = if left <= 2 { " The failure of one more node then stops the cluster." } else { "" };
    eprintln!(
        "warning: this leaves {left} of the {factor} replicas of each range.{risk} Add or replace a node to keep them all."
    );
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(());
    }
    eprint!("Remove {member} anyway? [y/N] ");
    let answer = std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    let agrees = ["y", "yes"].contains(&answer.trim().to_lowercase().as_str());
    if agrees { Ok(()) } else { Err("nothing was changed".to_owned()) }
}

/// Takes a member out.
///
/// # Errors
/// Why it stays.
pub fn remove(options: &Options, member: &str, may_lose_objects: bool) -> Result<String, String> {
    let id = member_id(member).ok_or_else(|| {
        format!("{member} is not a valid member id: `pinionctl cluster members` lists them")
    })?;
    pinion_node::remove_member(&options.peers(), options.identity()?.as_ref(), id, may_lose_objects)
        .map_err(|error| error.to_string())?;
    Ok(format!("{member} was removed from the cluster; stop it when `pinionctl cluster status` succeeds"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsed_addresses_are_in_nodes_and_names_in_endpoints() {
        let command = Options::augment_args(Command::new("members"));
        let matches = command.get_matches_from(["members", "--nodes", "db1:7400 10.0.0.1:7400"]);
        let options = Options::from_arg_matches(&matches).unwrap();
        assert_eq!(options.nodes, ["10.0.0.1:7400".parse::<SocketAddr>().unwrap()]);
        assert_eq!(options.endpoints, ["db1:7400".parse::<Endpoint>().unwrap()]);
    }
}
