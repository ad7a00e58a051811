//! The settings of the gateways.

use std::net::IpAddr;
use std::path::PathBuf;

use super::binds::LOOPBACK;
use super::tls::show_path;
use super::values::{parse_bool, parse_count, parse_hosts, parse_ip};
use super::{ConfigError, Given};

/// The protocols, each with its setting, and whether this program was built with it.
const PROTOCOLS: [(&str, &str, bool); 4] = [
    ("dynamodb", "dynamodb-port", cfg!(feature = "dynamodb")),
    ("grpc", "grpc-port", cfg!(feature = "grpc")),
    ("s3", "s3-port", cfg!(feature = "s3")),
    ("sqs", "sqs-port", cfg!(feature = "sqs")),
];

/// Which gateways a node runs, and how clients reach them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gateways {
    /// The name of each protocol that is served, and its port. 0 picks a free one.
    pub ports: Vec<(&'static str, u16)>,
    /// The address of all.
    pub bind: IpAddr,
    /// Whether they speak TLS.
    pub has_tls: bool,
    /// The file of access keys.
    pub access_keys_file: Option<PathBuf>,
    /// The host names under which S3 buckets are subdomains.
    pub s3_domains: Vec<String>,
    /// The port on which nodes exchange the files of S3 objects. 0 picks a free one.
    pub s3_peer_port: u16,
    /// How long the file of a deleted S3 object stays.
    pub s3_grace_seconds: u64,
}

pub(super) const THREADS_MAX: u64 = 16;

impl Given {
    pub(super) fn gateway_threads(&self, cores: usize) -> Result<u64, ConfigError> {
        let given = self.value("gateway-threads", |text| parse_count(text, 1, THREADS_MAX))?;
        Ok(given.unwrap_or((cores as u64 / 2).clamp(1, 8)))
    }

    pub(super) fn gateways(&self) -> Result<Gateways, ConfigError> {
        let (access_keys_file, mut ports) = (self.path("access-keys-file")?, Vec::new());
        for (name, setting, is_built) in PROTOCOLS {
            let port = self.value(setting, |text| match is_built {
                true => parse_count(text, 0, u16::MAX.into()),
                false => Err(format!(
                    "no value, because this program was built without the cargo feature `{name}`"
                )),
            })?;
            ports.extend(port.map(|port| (name, port as u16)));
        }
        let bind =
            self.value("gateway-bind", |text| match parse_ip(text)? {
                bind if bind.is_loopback() || access_keys_file.is_some() => Ok(bind),
                _ => Err("a loopback address, or an access-keys-file for the clients from other machines"
                    .to_owned()),
            })?;
        let has_tls = self.value("gateway-tls", parse_bool)?.unwrap_or(false);
        Ok(Gateways {
            ports,
            bind: bind.unwrap_or(LOOPBACK.address),
            has_tls,
            access_keys_file,
            s3_domains: self.value("s3-domains", parse_hosts)?.unwrap_or_default(),
            s3_peer_port: self
                .value("s3-peer-port", |text| parse_count(text, 0, u16::MAX.into()))?
                .unwrap_or(0) as u16,
            s3_grace_seconds: self
                .value("s3-grace-seconds", |text| parse_count(text, 5, 86_400))?
                .unwrap_or(300),
        })
    }
}

impl Gateways {
    pub(super) fn show(&self) -> impl Iterator<Item = (&'static str, String)> {
        let port =
            |name| self.ports.iter().find(|(other, _)| *other == name).map(|(_, port)| port.to_string());
        PROTOCOLS.map(|(name, setting, _)| (setting, port(name).unwrap_or_default())).into_iter().chain([
            ("access-keys-file", show_path(self.access_keys_file.as_ref())),
            ("gateway-bind", self.bind.to_string()),
            ("gateway-tls", if self.has_tls { "yes" } else { "no" }.to_owned()),
            ("s3-domains", self.s3_domains.join(" ")),
            ("s3-grace-seconds", self.s3_grace_seconds.to_string()),
            ("s3-peer-port", self.s3_peer_port.to_string()),
        ])
    }
}
