//! The certificate that the server presents to TLS clients, and what it requires of theirs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};

use super::{describe, pem};
use crate::text::excerpt_of_path;

/// Whether clients show a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// They need not, and nobody looks at it.
    No,
    /// They may; a wrong one is refused.
    Optional,
    /// They must.
    #[default]
    Yes,
}

/// Where certificates and keys are, all in PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The certificate of the server, followed by those between it and a root.
    pub cert: Option<PathBuf>,
    /// Its private key.
    pub key: Option<PathBuf>,
    /// The roots of clients' certificates.
    pub ca: Option<PathBuf>,
    /// Whether clients show one.
    pub auth: ClientAuth,
}

/// Why an identity cannot be had: which setting, which file, and what is wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// A file is not named.
    #[error("{setting} is not set: TLS needs {needs}")]
    Missing {
        /// The setting.
        setting: &'static str,
        /// What it is for, and what to do without.
        needs: &'static str,
    },
    /// Files are named for nodes that speak plain bytes.
    #[error("this node was started without TLS between nodes: turning it on needs a restart of all nodes")]
    Plain,
    /// A file cannot be used.
    #[error("{setting}: {path}: {reason}", path = excerpt_of_path(.path))]
    File {
        /// The setting that names it.
        setting: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}

impl IdentityError {
    /// The setting that is to blame.
    #[must_use]
    pub const fn setting(&self) -> &'static str {
        match self {
            Self::Missing { setting, .. } | Self::File { setting, .. } => setting,
            Self::Plain => "nodes-tls-cert-file",
        }
    }
}

/// The algorithms of clients' connections, for both ends of them.
#[must_use]
#[expect(
    deprecated,
    reason = "it has no key exchange that withstands quantum computers; those that have one need more than a C compiler"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The server's TLS configuration for clients. Clones compare equal.
#[derive(Clone)]
pub struct Identity(pub(super) Arc<ServerConfig>, pub(super) Option<u64>);

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Identity {}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity")
    }
}

/// Reads a file.
pub type Read<'a> = &'a dyn Fn(&Path) -> io::Result<String>;

impl Identity {
    /// Reads an identity from its files.
    ///
    /// # Errors
    /// When one is missing, is not what its setting says, or does not fit the others.
    pub fn load(files: &Files, read: Read<'_>) -> Result<Self, IdentityError> {
        let own =
            certified(("tls-cert-file", files.cert.as_ref()), ("tls-key-file", files.key.as_ref()), read)?;
        let provider = provider();
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("the provider has suites for the versions that it is built for");
        let builder = if files.auth == ClientAuth::No {
            builder.with_no_client_auth()
        } else {
            let (path, store) = roots("tls-ca-cert-file", files.ca.as_ref(), read)?;
            let refuse_ca = |reason: String| refuse("tls-ca-cert-file", path, reason);
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(store), provider);
            let lenient = files.auth == ClientAuth::Optional;
            let verifier = if lenient { verifier.allow_unauthenticated() } else { verifier };
            builder.with_client_cert_verifier(verifier.build().map_err(|error| refuse_ca(error.to_string()))?)
        };
        let expiry = expiry_of(&own.cert);
        Ok(Self(Arc::new(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)))), expiry))
    }

    /// When its chain of certificates expires, in Unix seconds.
    #[must_use]
    pub const fn expiry(&self) -> Option<u64> {
        self.1
    }

    pub fn config(&self) -> Arc<ServerConfig> {
        self.0.clone()
    }
}

/// The earliest end of validity in a chain. webpki reveals it only in the error for a later time.
pub(super) fn expiry_of(chain: &[CertificateDer<'_>]) -> Option<u64> {
    let (never, usage) =
        (UnixTime::since_unix_epoch(std::time::Duration::MAX), webpki::KeyUsage::server_auth());
    let expiry = |der| match webpki::EndEntityCert::try_from(der).ok()?.verify_for_usage(
        &[],
        &[],
        &[],
        never,
        usage,
        None,
        None,
    ) {
        Err(webpki::Error::CertExpired { not_after, .. }) => Some(not_after.as_secs()),
        _ => None,
    };
    chain.iter().filter_map(expiry).min()
}

/// A chain of certificates and its key, each from the file that a setting names.
pub(super) fn certified(
    (cert_setting, cert): (&'static str, Option<&PathBuf>),
    (key_setting, key): (&'static str, Option<&PathBuf>),
    read: Read<'_>,
) -> Result<CertifiedKey, IdentityError> {
    let (cert_path, chain) = certificates(cert_setting, cert, read)?;
    let (key_path, text) = content(key_setting, key, read)?;
    let refuse_key = |reason: String| refuse(key_setting, key_path, reason);
    let key = pem::private_key(&text).map_err(refuse_key)?;
    // A key that no suite can use is the key's fault; one that does not fit is told with both files.
    CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => refuse_key(format!(
            "the key does not match the certificate in {}: use the key that it was issued for. In a chain, \
             that certificate must come first",
            cert_path.display()
        )),
        error @ rustls::Error::InvalidCertificate(_) => refuse(cert_setting, cert_path, describe(&error)),
        error => refuse_key(describe(&error)),
    })
}

/// The authorities in the file that a setting names; at least one.
pub(super) fn roots<'a>(
    setting: &'static str,
    path: Option<&'a PathBuf>,
    read: Read<'_>,
) -> Result<(&'a Path, RootCertStore), IdentityError> {
    let (path, roots) = certificates(setting, path, read)?;
    let mut store = RootCertStore::empty();
    for root in roots {
        store.add(root).map_err(|error| refuse(setting, path, describe(&error)))?;
    }
    Ok((path, store))
}

pub(super) fn refuse(setting: &'static str, path: &Path, reason: String) -> IdentityError {
    IdentityError::File { setting, path: path.to_owned(), reason }
}

fn content<'a>(
    setting: &'static str,
    path: Option<&'a PathBuf>,
    read: Read<'_>,
) -> Result<(&'a Path, String), IdentityError> {
    let needs = match setting {
        "tls-ca-cert-file" => "the CA certificates for clients, or tls-auth-clients no",
        "nodes-tls-ca-cert-file" => "the CA certificates for nodes",
        "nodes-tls-cert-file" => "the certificate of this node",
        "tls-key-file" | "nodes-tls-key-file" => "the private key of the certificate",
        _ => "the certificate of the server",
    };
    let path = path.ok_or(IdentityError::Missing { setting, needs })?;
    let text = read(path).map_err(|cause| refuse(setting, path, cause.to_string()))?;
    Ok((path, text))
}

type Certificates = Vec<CertificateDer<'static>>;

fn certificates<'a>(
    setting: &'static str,
    path: Option<&'a PathBuf>,
    read: Read<'_>,
) -> Result<(&'a Path, Certificates), IdentityError> {
    let (path, text) = content(setting, path, read)?;
    Ok((path, pem::certificates(&text).map_err(|reason| refuse(setting, path, reason))?))
}

#[cfg(test)]
mod tests {
    use super::super::testing::Authority;
    use super::*;

    /// Made by `openssl x509 -req` without extensions.
    const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIIBEzCBuwIUN3duU954SvebmwvdSRaa/pHGYuwwCgYIKoZIzj0EAwIwDTELMAkG
A1UEAwwCdjEwHhcNMjYxMjMwMDEzMjQwWhcNMzYxMjI3MDEzMjQwWjANMQswCQYD
VQQDDAJ2MTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABBjkBR4HpJTuGuhNQVhW
g04zSz09js2Z7M/cVI9Sc22YgTiuQ5AnUthbRKDiASCEIMrjKyGFQDP0Bm4HmKeO
bkowCgYIKoZIzj0EAwIDRwAwRAIgUuHxhz1BicowAEGb/YDyf/iSzMKkpJNcUSRP
5fxpxdACIEQDfr4s4TF2SgkAETv2fOw/PNj6abk4TWwC5O2UIjRm
-----END CERTIFICATE-----";

    /// O7: what does not load is told with its setting, its file and the reason.
    #[test]
    fn each_file_that_does_not_load_is_named_with_its_reason() {
        let (authority, other) = (Authority::new("ours"), Authority::new("theirs"));
        let (own, foreign) = (authority.issue("localhost"), other.issue("localhost"));
        let read = |path: &Path| match path.to_str() {
            Some("cert") => Ok(own.cert.clone()),
            Some("key") => Ok(own.key.clone()),
            Some("foreign") => Ok(foreign.key.clone()),
            Some("ca") => Ok(authority.pem()),
            Some("text") => Ok("no certificate".to_owned()),
            Some("torn") => Ok(own.cert[..own.cert.len() / 2].to_owned()),
            Some("v1") => Ok(VERSION_1.to_owned()),
            Some("damaged") => Ok("-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----".to_owned()),
            _ => Err(io::Error::from(io::ErrorKind::NotFound)),
        };
        let load = |cert: &str, key: &str, ca: &str, auth| {
            let path = |name: &str| (!name.is_empty()).then(|| PathBuf::from(name));
            Identity::load(&Files { cert: path(cert), key: path(key), ca: path(ca), auth }, &read)
        };
        assert!(load("cert", "key", "ca", ClientAuth::Yes).is_ok());
        assert!(load("cert", "key", "", ClientAuth::No).is_ok());
        for (cert, key, ca, parts) in [
            ("", "key", "ca", ["tls-cert-file", "not set"]),
            ("cert", "", "ca", ["tls-key-file", "not set"]),
            ("cert", "key", "", ["tls-ca-cert-file", "tls-auth-clients no"]),
            ("absent", "key", "ca", ["tls-cert-file: absent", "not found"]),
            ("text", "key", "ca", ["tls-cert-file: text", "no certificate in PEM"]),
            ("torn", "key", "ca", ["tls-cert-file: torn", "PEM"]),
            ("v1", "key", "ca", ["tls-cert-file: v1", "X.509 version 1, and version 3 is required: reissue"]),
            ("cert", "damaged", "ca", ["tls-key-file: damaged", "P-256 or P-384"]),
            ("cert", "cert", "ca", ["tls-key-file: cert", "no unencrypted private key"]),
            ("cert", "foreign", "ca", ["tls-key-file: foreign", "does not match the certificate in cert"]),
            ("cert", "key", "key", ["tls-ca-cert-file: key", "no certificate"]),
        ] {
            let error = load(cert, key, ca, ClientAuth::Optional).expect_err("it is wrong").to_string();
            for part in parts {
                assert!(error.contains(part), "{part:?} is missing in: {error}");
            }
        }
    }
}
