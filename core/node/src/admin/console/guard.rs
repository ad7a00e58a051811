//! Keeps other sites out of the console.

use std::net::IpAddr;

use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderValue, ORIGIN};
use hyper::http::uri::Authority;

use super::Refusal;

/// The page runs only its own files and cannot be framed. Trusted Types forbid it to parse text as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

/// Adds the headers that every response of the console has.
pub(super) fn add_headers(headers: &mut HeaderMap) {
    for (name, value) in [
        ("content-security-policy", POLICY),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "same-origin"),
        ("cache-control", "no-store"),
        // Idle connections of browsers would take the places of health checks.
        ("connection", "close"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Accepts a host that the operator has listed, or a loopback host from a loopback peer. This defeats DNS
/// rebinding, in which a site points its own name at this server.
pub(super) fn check_host(headers: &HeaderMap, peer: IpAddr, listed: &[String]) -> Result<(), Refusal> {
    let authority = header(headers, HOST.as_str()).and_then(|host| host.parse::<Authority>().ok());
    let host = authority.as_ref().map_or("", |authority| authority.host().trim_matches(['[', ']']));
    let is_loopback = |ip: IpAddr| ip.to_canonical().is_loopback();
    let names_loopback = host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(is_loopback);
    if (names_loopback && is_loopback(peer)) || listed.iter().any(|name| name.eq_ignore_ascii_case(host)) {
        return Ok(());
    }
    let message = "the console is not served under this host name. Open it as localhost on the server or \
                   through a tunnel, or add the name to --console-hosts";
    Err(Refusal::new(StatusCode::FORBIDDEN, message))
}

/// Refuses an API request that a page of another origin has made.
pub(super) fn check_origin(headers: &HeaderMap) -> Result<(), Refusal> {
    // The scheme may differ, because a proxy may add TLS.
    let is_own =
        |origin: &str| origin.split_once("://").map(|(_, host)| host) == header(headers, HOST.as_str());
    if !header(headers, ORIGIN.as_str()).is_none_or(is_own)
        || header(headers, "sec-fetch-site").is_some_and(|site| site != "same-origin")
    {
        let message = "cross-site request refused. A proxy must pass the Host header on unchanged";
        return Err(Refusal::new(StatusCode::FORBIDDEN, message));
    }
    // A form cannot send this type. A script of another origin needs a preflight for it, which fails.
    if header(headers, CONTENT_TYPE.as_str()) != Some("application/json") {
        return Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "set Content-Type to application/json"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_peer_needs_a_listed_host() {
        let listed = ["db1.example.com".to_owned(), "2001:db8::1".to_owned()];
        for (host, peer, is_served) in [
            ("localhost:9477", "127.0.0.1", true),
            ("[::1]:9477", "::ffff:127.0.0.1", true),
            ("localhost:9477", "192.0.2.1", false),
            ("127.0.0.1", "192.0.2.1", false),
            ("localhost.example.com", "127.0.0.1", false),
            ("", "127.0.0.1", false),
            ("DB1.example.com:443", "192.0.2.1", true),
            ("[2001:db8::1]:9477", "192.0.2.1", true),
            ("db2.example.com", "192.0.2.1", false),
        ] {
            let headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))]);
            let outcome = check_host(&headers, peer.parse().unwrap(), &listed);
            assert_eq!(outcome.is_ok(), is_served, "{host} from {peer}");
        }
    }
}
