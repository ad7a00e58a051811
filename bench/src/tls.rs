//! TLS with a server, for whoever is its client: the load, and tools.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use pinion_protocol::tls::{describe, pem, provider};
use pinion_runtime::text_file::read_pem;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

/// How a server is spoken to, as flags with the names of `redis-cli`.
#[derive(Clone, Debug, Default, Args)]
pub struct Tls {
    /// Connect with TLS. Needs --cacert
    #[arg(long, global = true, help_heading = "Connection")]
    pub tls: bool,
    /// CA certificates that verify the server, in PEM
    #[arg(long, value_name = "FILE", global = true, help_heading = "Connection")]
    pub cacert: Option<PathBuf>,
    /// Client certificate, in PEM
    #[arg(long, value_name = "FILE", global = true, help_heading = "Connection")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate, in PEM
    #[arg(long, value_name = "FILE", global = true, help_heading = "Connection")]
    pub key: Option<PathBuf>,
    /// Server name to verify, if it differs from the host in the address
    #[arg(long, value_name = "NAME", global = true, help_heading = "Connection")]
    pub sni: Option<String>,
}

/// Begins connections with one server.
#[derive(Clone, Debug)]
pub struct Dialer {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl Dialer {
    /// The client's side of a new connection.
    ///
    /// # Errors
    /// None that [`Tls::dialer`] has not found before.
    pub fn begin(&self) -> io::Result<ClientConnection> {
        ClientConnection::new(self.config.clone(), self.name.clone()).map_err(io::Error::other)
    }
}

impl Tls {
    /// What connections with the server at `address` (`HOST:PORT`) begin with; `None`: plain bytes are spoken.
    ///
    /// # Errors
    /// When a file does not load, or one is missing: a sentence with its flag.
    pub fn dialer(&self, address: &str) -> Result<Option<Dialer>, String> {
        if !self.tls && self.cacert.is_none() && self.cert.is_none() {
            return Ok(None);
        }
        let roots = self.cacert.as_deref().ok_or("--tls needs --cacert FILE: who may sign for the server")?;
        let mut store = RootCertStore::empty();
        for root in load("--cacert", roots, pem::certificates)? {
            store.add(root).map_err(|e| format!("--cacert {}: {}", roots.display(), describe(&e)))?;
        }
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|e| e.to_string())?
            .with_root_certificates(store);
        let config = match (&self.cert, &self.key) {
            (None, None) => builder.with_no_client_auth(),
            (Some(cert), Some(key)) => {
                let refused =
                    |e| format!("--cert {}, --key {}: {}", cert.display(), key.display(), describe(&e));
                let chain = load("--cert", cert, pem::certificates)?;
                builder
                    .with_client_auth_cert(chain, load("--key", key, pem::private_key)?)
                    .map_err(refused)?
            }
            _ => return Err("--cert and --key need each other".to_owned()),
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = self.sni.as_deref().unwrap_or(host.trim_matches(['[', ']']));
        let name = ServerName::try_from(name.to_owned())
            .map_err(|_| format!("{name:?} is no name that a certificate may have: give it with --sni"))?;
        Ok(Some(Dialer { config: Arc::new(config), name }))
    }
}

fn load<T>(flag: &str, path: &Path, parse: fn(&str) -> Result<T, String>) -> Result<T, String> {
    let parsed = read_pem(path).map_err(|error| error.to_string()).and_then(|text| parse(&text));
    parsed.map_err(|reason| format!("{flag} {}: {reason}", path.display()))
}
