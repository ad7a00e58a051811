//! Certificates and private keys in PEM, for the server and the tools. Errors name the cause and a remedy.

use rustls::pki_types::pem::{Error, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::text::excerpt;

/// Parses all certificates in `text`.
///
/// # Errors
/// When there is none, or a section is malformed.
pub fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = tidy(text);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(format!("it contains no certificate in PEM format{}", found_instead(&text))),
        Err(error) => Err(malformed(&error)),
    }
}

/// Parses the first private key in `text`.
///
/// # Errors
/// When there is none, it is encrypted, or a section is malformed.
pub fn private_key(text: &str) -> Result<PrivateKeyDer<'static>, String> {
    let text = tidy(text);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        _ if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") => {
            "the private key is encrypted: remove its passphrase with `openssl pkey -in FILE -out NEW`"
                .to_owned()
        }
        Error::NoItemsFound => {
            format!("it contains no unencrypted private key in PEM format{}", found_instead(&text))
        }
        error => malformed(&error),
    })
}

/// Removes indentation, trailing blanks and comments. Separates sections that were concatenated
/// without a line break. The parser would skip some of these sections silently.
fn tidy(text: &str) -> String {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let text: String = lines.flat_map(|line| [line, "\n"]).collect();
    text.replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ")
}

fn found_instead(text: &str) -> String {
    let label = text.lines().find_map(|line| line.strip_prefix("-----BEGIN ")?.split('-').next());
    let remedy = match label {
        None => return ": no line starts with -----BEGIN".to_owned(),
        Some("CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST") => "have a CA sign the request",
        Some("TRUSTED CERTIFICATE") => "convert it with `openssl x509 -in FILE`",
        Some("PKCS7") => "convert it with `openssl pkcs7 -print_certs -in FILE`",
        Some(_) => "check that the files are not swapped",
    };
    format!(", but a section {}: {remedy}", excerpt(label.unwrap_or_default()))
}

/// The parser's own messages repeat the line, which may hold a private key.
fn malformed(error: &Error) -> String {
    let cause = match error {
        Error::MissingSectionEnd { .. } => "a section has no matching -----END line",
        Error::IllegalSectionStart { .. } => "a -----BEGIN line is malformed",
        _ => "a section is not valid base64",
    };
    format!("it is not valid PEM: {cause}. Check that the file is complete and has its line breaks")
}

#[cfg(test)]
mod tests {
    use super::super::testing::Authority;
    use super::*;

    #[test]
    fn pem_as_people_paste_it_gives_the_same_certificates_and_key() {
        let authority = Authority::new("ours");
        let own = authority.issue("localhost");
        let clean = format!("{}{}{}", own.cert, authority.pem(), own.key);
        let expected = (certificates(&clean).unwrap(), private_key(&clean).unwrap());
        assert_eq!(expected.0.len(), 2);
        for text in [
            clean.replace('\n', "\r\n"),
            clean.replace('\n', " \t\n"),
            clean.replace('\n', "\n\n"),
            clean.replace('\n', "\n    "),
            clean.replace('\n', "\n# a comment\n"),
            clean.replace("-----BEGIN", "Bag Attributes\n  friendlyName: x\n-----BEGIN"),
            clean.replace("-----\n-----BEGIN", "----------BEGIN"),
            clean.replace("-----\n-----BEGIN", "-----\u{feff}-----BEGIN"),
        ] {
            assert_eq!((certificates(&text).unwrap(), private_key(&text).unwrap()), expected, "{text}");
        }
    }

    #[test]
    fn unusable_pem_is_refused_with_its_cause() {
        let section =
            |label: &str, body: &str| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
        let key = Authority::new("ours").issue("localhost").key;
        for (text, cause) in [
            (section("ENCRYPTED PRIVATE KEY", "AAAA"), "remove its passphrase"),
            (section("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\n\nAAAA"), "remove its passphrase"),
            (section("PUBLIC KEY", "AAAA"), "but a section PUBLIC KEY"),
            (section("PRIVATE KEY", "AA!A"), "not valid base64"),
            (key.replace('\n', "\\n"), "has its line breaks"),
            (key.replace('\n', " "), "has its line breaks"),
            (String::new(), "no line starts with -----BEGIN"),
        ] {
            let error = private_key(&text).unwrap_err();
            assert!(error.contains(cause) && error.len() < 200, "{error}");
        }
        assert!(
            certificates(&section("CERTIFICATE REQUEST", "AAAA")).unwrap_err().contains("have a CA sign")
        );
    }
}
