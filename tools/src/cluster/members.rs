//! Who belongs to a cluster, and members that are taken out of it.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use pinion_core::config::Endpoint;
use pinion_core::host::tls::{NodeFiles, NodeIdentity};
use pinion_core::node::{members_at, remove_member_at};
use pinion_core::peers::card::member_id;

/// Whom to ask.
#[derive(Clone, Debug, Args)]
#[group(id = "members")]
pub struct Options {
    /// Peer addresses of cluster nodes, as in their --nodes. One reachable node is enough
    #[arg(id = "nodes", long, required = true, num_args = 1.., value_delimiter = ' ', help_heading = "Connection")]
    pub endpoints: Vec<Endpoint>,
    /// More peer addresses, for callers that set them in code
    #[arg(skip)]
    pub nodes: Vec<SocketAddr>,
    /// If nodes use TLS: a certificate signed by the node CA, in PEM. Any node's certificate works
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    pub nodes_tls_cert_file: Option<PathBuf>,
    /// The private key of that certificate
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    pub nodes_tls_key_file: Option<PathBuf>,
    /// The CA certificates of the nodes
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    pub nodes_tls_ca_cert_file: Option<PathBuf>,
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
        let load = || NodeIdentity::load(&files, None, &pinion_core::host::text_file::read_pem);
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
    for (id, card) in
        members_at(&options.peers(), options.identity()?.as_ref()).map_err(|error| error.to_string())?
    {
        let _ = match card {
            Some(card) => {
                let named = |at: SocketAddr| Endpoint::of(card.client_host_name.as_ref(), at.ip(), at.port());
                let clients = card.client_address(false).map(|at| named(at).to_string()).unwrap_or_default();
                let address = card.endpoint().to_string();
                write!(text, "\n{id:012x}  {address:<21}  {clients:<21}  {:>5}  {}", card.cores, card.version)
            }
            None => write!(text, "\n{id:012x}  cannot be reached"),
        };
    }
    Ok(text)
}

/// Takes a member out.
///
/// # Errors
/// Why it stays.
pub fn remove(options: &Options, member: &str) -> Result<String, String> {
    let id = member_id(member).ok_or_else(|| {
        format!("{member} is not a valid member id: `pinionctl cluster members` lists them")
    })?;
    remove_member_at(&options.peers(), options.identity()?.as_ref(), id)
        .map_err(|error| error.to_string())?;
    Ok(format!("{member} was removed from the cluster; stop it when `pinionctl cluster status` succeeds"))
}
