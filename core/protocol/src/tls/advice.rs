//! The errors of the TLS library in plain words, each with a remedy.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

/// Describes a failure to load a certificate or to complete a handshake.
#[must_use]
pub fn describe(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => return describe_certificate(error),
        Error::AlertReceived(alert) => return describe_alert(*alert),
        Error::InconsistentKeys(_) => {
            "the key does not match the certificate: use the key that the certificate was issued for"
        }
        Error::General(text) if text.contains("private key") => {
            "the private key is damaged or of an unsupported type: use RSA with 2048 to 4096 bits, ECDSA \
             with P-256 or P-384, or Ed25519"
        }
        Error::NoCertificatesPresented => {
            "the peer sent no certificates: give the client one (--cert, --key), or set tls-auth-clients no"
        }
        Error::InvalidMessage(_) => "the peer does not use TLS: enable TLS on both sides, and check the port",
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::SignatureAlgorithmsExtensionRequired,
        ) => "the peer uses an old TLS version: enable TLS 1.2 or 1.3 there",
        Error::PeerIncompatible(_) => return format!("{error}: {COMMON_ALGORITHMS}"),
        _ => return error.to_string(),
    }
    .to_owned()
}

/// Describes the TLS error inside an I/O error, if there is one.
#[must_use]
pub fn describe_io(error: &io::Error) -> Option<String> {
    error.get_ref()?.downcast_ref().map(describe)
}

const COMMON_ALGORITHMS: &str = "enable TLS 1.2 or 1.3 with ECDHE and AES-GCM or ChaCha20 on the peer";

fn describe_alert(alert: AlertDescription) -> String {
    let remedy = match alert {
        AlertDescription::CertificateRequired => "it requires a client certificate: pass --cert and --key",
        AlertDescription::UnknownCA => {
            "it does not trust the CA of our certificate: add that CA to its CA file"
        }
        AlertDescription::CertificateExpired => "our certificate has expired or is not valid yet: renew it",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::DecryptError => {
            "it rejected our certificate: check its CA file, and the names and purposes in the certificate"
        }
        AlertDescription::ProtocolVersion
        | AlertDescription::HandshakeFailure
        | AlertDescription::InsufficientSecurity => COMMON_ALGORITHMS,
        _ => "see the log of the peer",
    };
    format!("the peer ended the TLS handshake ({alert:?}): {remedy}")
}

pub(super) fn describe_certificate(error: &CertificateError) -> String {
    use CertificateError as E;
    let remedy = match error {
        E::ExpiredContext { .. } => "renew it, or correct the clock",
        E::NotValidYetContext { .. } => "correct the clock of this machine or of the CA",
        E::NotValidForNameContext { .. } => {
            "connect by a name in the certificate, or reissue it with this name in subjectAltName"
        }
        E::InvalidPurposeContext { .. } => "reissue it with extendedKeyUsage=serverAuth,clientAuth",
        _ => return describe_defect(error),
    };
    format!("{error}: {remedy}")
}

/// The errors that the library prints only by their identifier.
fn describe_defect(error: &CertificateError) -> String {
    use CertificateError as E;
    use webpki::Error as W;
    let detail = match error {
        E::Other(other) => other.0.downcast_ref::<W>(),
        _ => None,
    };
    match (error, detail) {
        (_, Some(W::UnsupportedCertVersion)) => {
            "the certificate is X.509 version 1, and version 3 is required: reissue it with an extension, \
             such as subjectAltName (`openssl x509 -req -extfile FILE`, or `openssl req -x509 -addext`)"
        }
        (_, Some(W::CaUsedAsEndEntity)) => {
            "the certificate is a CA certificate, which cannot identify a server or client: reissue it \
             with `-addext basicConstraints=CA:FALSE`"
        }
        (_, Some(W::EndEntityUsedAsCa)) => {
            "the certificate is signed by one that is not a CA: reissue the signer with basicConstraints=CA:TRUE"
        }
        (_, Some(W::PathLenConstraintViolated | W::MaximumPathDepthExceeded)) => {
            "the certificate chain is too long: have a CA nearer to the root sign the certificate"
        }
        (_, Some(W::NameConstraintViolation)) => {
            "the name constraints of the CA forbid a name in the certificate: reissue it with permitted names"
        }
        (E::UnhandledCriticalExtension, _) | (_, Some(W::UnsupportedCriticalExtension)) => {
            "the certificate has an unsupported critical extension: reissue it without that extension"
        }
        (E::UnknownIssuer, _) => {
            "the certificate is not signed by a trusted CA (UnknownIssuer): add its CA to the CA file, and \
             append any intermediate certificates to the certificate file"
        }
        (E::BadSignature, _) => {
            "a signature is wrong (BadSignature): check that the peer's key matches its certificate, and \
             that the CA file does not hold another CA of the same name"
        }
        (
            E::UnsupportedSignatureAlgorithmContext { .. }
            | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
            _,
        ) => {
            "the certificate has an unsupported signature algorithm, such as SHA-1: reissue it with SHA-256 \
             and an RSA, P-256, P-384 or Ed25519 key"
        }
        (E::Expired, _) => "the validity of the certificate ends before it begins: reissue it",
        (E::BadEncoding, _) => {
            "the certificate is malformed: inspect it with `openssl x509 -text -in FILE`, and reissue it"
        }
        _ => {
            let name = detail.map_or_else(|| error.to_string(), W::to_string);
            return format!(
                "the certificate is invalid ({name}): inspect it with `openssl x509 -text -in FILE`, and reissue it"
            );
        }
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::RootCertStore;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::{ServerName, UnixTime};

    use super::super::testing::Authority;
    use super::super::{pem, provider};
    use super::*;

    #[test]
    fn rejected_certificates_are_described_with_a_remedy() {
        let authority = Authority::new("ours");
        let mut roots = RootCertStore::empty();
        roots.add(pem::certificates(&authority.pem()).unwrap().remove(0)).unwrap();
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build().unwrap();
        for (certificate, remedy) in [
            (authority.pem(), "basicConstraints=CA:FALSE"),
            (authority.issue_until("localhost", 2001).cert, "renew it"),
            (authority.issue("elsewhere").cert, "subjectAltName"),
            (Authority::new("theirs").issue("localhost").cert, "add its CA to the CA file"),
            ("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----".to_owned(), "is malformed"),
        ] {
            let (chain, name) = (pem::certificates(&certificate).unwrap(), ServerName::try_from("localhost"));
            let error = verifier.verify_server_cert(&chain[0], &[], &name.unwrap(), &[], UnixTime::now());
            let text = describe_io(&io::Error::other(error.unwrap_err())).unwrap();
            assert!(text.contains(remedy) && !text.contains("Other("), "{text}");
        }
        assert_eq!(describe_io(&io::Error::other("not TLS")), None);
        assert!(describe(&Error::AlertReceived(AlertDescription::CertificateRequired)).contains("--cert"));
    }
}
