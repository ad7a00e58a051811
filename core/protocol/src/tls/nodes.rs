//! Mutual TLS between nodes. Both ends present a certificate from an authority that signs no client
//! certificates.
//!
//! The certificate of the accepting node must contain the dialed host name or address. The dialing
//! side may connect from any address, as tools do. Sessions are never resumed, so each connection
//! is verified against the current roots and date.

use std::path::PathBuf;
use std::sync::Arc;

use pinion_io::planted;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, Error, ServerConfig};

use super::identity::{Read, certified, expiry_of, refuse, roots};
use super::{Files, Identity, IdentityError, provider};
use crate::endpoint::Endpoint;

const CERT: &str = "nodes-tls-cert-file";
const KEY: &str = "nodes-tls-key-file";
const CA: &str = "nodes-tls-ca-cert-file";

/// What people are told of a node that ends a connection in the handshake without a word.
pub const HUNG_UP: &str = "the peer closed the connection during the handshake, as a node without TLS does: set \
 --nodes-tls-cert-file on all nodes or on none";

/// Where certificates and keys for other nodes are, all in PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeFiles {
    /// The certificate that nodes are shown, followed by those between it and a root.
    pub cert: Option<PathBuf>,
    /// Its private key.
    pub key: Option<PathBuf>,
    /// The roots of nodes' certificates.
    pub ca: Option<PathBuf>,
}

impl NodeFiles {
    /// Whether TLS is wanted. One file says so: the lack of another is an error, never a reason for plain bytes.
    #[must_use]
    pub const fn are_given(&self) -> bool {
        self.cert.is_some() || self.key.is_some() || self.ca.is_some()
    }

    /// Sees that no root of nodes is one of `clients` as well.
    ///
    /// # Errors
    /// When one is.
    pub fn check_apart(&self, clients: &Files, read: Read<'_>) -> Result<(), IdentityError> {
        // What is wrong with that file is told by who needs it.
        let Ok((_, theirs)) = roots("tls-ca-cert-file", clients.ca.as_ref(), read) else { return Ok(()) };
        let (path, ours) = roots(CA, self.ca.as_ref(), read)?;
        let mut keys = ours.roots.iter().map(|root| &root.subject_public_key_info);
        if keys.any(|key| theirs.roots.iter().any(|root| root.subject_public_key_info == *key)) {
            let reason = "it has a root of tls-ca-cert-file, so that every client could act as a node: give nodes an authority of their own";
            return Err(refuse(CA, path, reason.to_owned()));
        }
        Ok(())
    }
}

/// A node's TLS configurations for accepting and dialing other nodes. Clones compare equal.
#[derive(Clone)]
pub struct NodeIdentity {
    accepting: Identity,
    pub(super) dialing: Arc<ClientConfig>,
}

impl PartialEq for NodeIdentity {
    fn eq(&self, other: &Self) -> bool {
        self.accepting == other.accepting
    }
}

impl Eq for NodeIdentity {}

impl std::fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeIdentity")
    }
}

impl NodeIdentity {
    /// Reads the identity of `node`, or of a tool, which has no endpoint.
    ///
    /// # Errors
    /// When a file is missing or is not what its setting says, or when a node with the same roots would refuse the
    /// certificate.
    pub fn load(files: &NodeFiles, node: Option<&Endpoint>, read: Read<'_>) -> Result<Self, IdentityError> {
        let own = certified((CERT, files.cert.as_ref()), (KEY, files.key.as_ref()), read)?;
        let roots = Arc::new(roots(CA, files.ca.as_ref(), read)?.1);
        let of_remote_requesters = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        let lenient = planted::is("node-certificate-not-asked");
        let of_remote_requesters =
            if lenient { of_remote_requesters.allow_unauthenticated() } else { of_remote_requesters };
        let of_remote_requesters = of_remote_requesters.build().expect("there is a root");
        let of_dialed = WebPkiServerVerifier::builder_with_provider(roots, provider());
        let of_dialed = of_dialed.build().expect("there is a root");

        let (cert, chain, now) = (&own.cert[0], &own.cert[1..], UnixTime::now());
        let judged = of_remote_requesters.verify_client_cert(cert, chain, now).and_then(|_| {
            node.map(|at| of_dialed.verify_server_cert(cert, chain, &server_name(at)?, &[], now)).transpose()
        });
        if let Err(error) = judged {
            let path = files.cert.as_ref().expect("it was read");
            return Err(refuse(CERT, path, format!("other nodes would reject it: {}", explain(&error))));
        }

        let expiry = expiry_of(&own.cert);
        let own = Arc::new(SingleCertAndKey::from(own));
        let mut accepting = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has suites for it")
            .with_client_cert_verifier(of_remote_requesters)
            .with_cert_resolver(own.clone());
        accepting.send_tls13_tickets = 0;
        let mut dialing = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has suites for it")
            .with_webpki_verifier(of_dialed)
            .with_client_cert_resolver(own);
        dialing.resumption = Resumption::disabled();
        Ok(Self { accepting: Identity(Arc::new(accepting), expiry), dialing: Arc::new(dialing) })
    }

    /// What those who connect are shown and asked for.
    #[must_use]
    pub const fn accepting(&self) -> &Identity {
        &self.accepting
    }

    /// What a connection to the node at `endpoint` is made with.
    pub fn dialing_to(&self, endpoint: &Endpoint) -> Result<(Arc<ClientConfig>, ServerName<'static>), Error> {
        Ok((self.dialing.clone(), server_name(endpoint)?))
    }
}

/// What the certificate of the node at `endpoint` must be valid for.
pub(super) fn server_name(endpoint: &Endpoint) -> Result<ServerName<'static>, Error> {
    match endpoint {
        Endpoint::Ip(address) => Ok(address.ip().into()),
        Endpoint::Name(name, _) => ServerName::try_from(name.as_str().trim_end_matches('.').to_owned())
            .map_err(|_| Error::General(format!("a certificate cannot have the name {name}"))),
    }
}

/// Why there is no TLS with another node, and what to do.
#[must_use]
pub fn explain(error: &Error) -> String {
    match error {
        Error::InvalidMessage(_) => {
            format!("the peer does not use TLS: set --{CERT} on all nodes and tools, or on none")
        }
        Error::NoCertificatesPresented => {
            format!("the peer sent no certificate: give it one signed by a CA in {CA}")
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            format!("the certificate is not signed by a CA in {CA}: have the node CA sign it")
        }
        Error::InvalidCertificate(why) => format!(
            "{}. A node needs a certificate that is valid now, for its IP address or host name in --node, for serverAuth and clientAuth",
            super::advice::describe_certificate(why)
        ),
        Error::AlertReceived(alert) => {
            format!(
                "the peer rejected our certificate ({alert:?}): check that its {CA} contains the CA that \
                 signed it"
            )
        }
        other => super::describe(other),
    }
}
