//! The TLS settings for clients and between nodes: the files, and the identities loaded from them.

use std::path::{Path, PathBuf};

use pinion_protocol::tls::{ClientAuth, Files, Identity, NodeFiles, NodeIdentity};

/// The settings that name files. A change of them reads the files again, also when the names stay: certificates are renewed
/// in place.
pub const TLS_FILES: [&str; 7] = [
    "tls-cert-file",
    "tls-key-file",
    "tls-ca-cert-file",
    "tls-auth-clients",
    "nodes-tls-cert-file",
    "nodes-tls-key-file",
    "nodes-tls-ca-cert-file",
];

/// What clients and nodes that speak TLS are shown and asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsRules {
    /// Where it is read from.
    pub files: Files,
    /// What was read; `None`: there is no port for TLS.
    pub identity: Option<Identity>,
    /// Where that for other nodes is read from.
    pub node_files: NodeFiles,
    /// What was read; `None`: nodes speak plain bytes. Only a start decides whether they do.
    pub node_identity: Option<NodeIdentity>,
}

/// Whether clients show certificates.
pub fn parse_auth(text: &str) -> Result<ClientAuth, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "no" => Ok(ClientAuth::No),
        "optional" => Ok(ClientAuth::Optional),
        "yes" => Ok(ClientAuth::Yes),
        _ => Err("no, optional or yes".to_owned()),
    }
}

/// The same, as it was read.
#[must_use]
pub const fn show_auth(auth: ClientAuth) -> &'static str {
    match auth {
        ClientAuth::No => "no",
        ClientAuth::Optional => "optional",
        ClientAuth::Yes => "yes",
    }
}

/// A path, as it was read; empty: none.
pub fn show_path(path: Option<&PathBuf>) -> String {
    path.map(|path| path.display().to_string()).unwrap_or_default()
}

impl TlsRules {
    /// Changes one of them; answers how it is shown from then on. `None`: it is no setting of these. What the files say is not
    /// looked at: whoever may touch files does, and replaces the identity.
    pub fn change(&mut self, name: &str, value: &str) -> Option<Result<String, String>> {
        let path = (!value.is_empty()).then(|| Path::new(value).to_owned());
        match name {
            "tls-cert-file" => self.files.cert = path,
            "tls-key-file" => self.files.key = path,
            "tls-ca-cert-file" => self.files.ca = path,
            "nodes-tls-cert-file" => self.node_files.cert = path,
            "nodes-tls-key-file" => self.node_files.key = path,
            "nodes-tls-ca-cert-file" => self.node_files.ca = path,
            "tls-auth-clients" => match parse_auth(value) {
                Ok(auth) => {
                    self.files.auth = auth;
                    return Some(Ok(show_auth(auth).to_owned()));
                }
                Err(_) => {
                    // In the words of redis-server.
                    let expected = "argument(s) must be one of the following: no, yes, optional";
                    return Some(Err(expected.to_owned()));
                }
            },
            _ => return None,
        }
        Some(Ok(value.to_owned()))
    }
}
