//! Recognizes the requests that a web page has caused.
//!
//! A page can make its browser send requests to any port that the browser reaches, including loopback. It cannot
//! set or remove the headers `Host`, `Origin` and `Sec-Fetch-Site`, and it can only withhold `Referer`.

use std::net::IpAddr;

use hyper::header::{HOST, ORIGIN, REFERER};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;

/// The host that a request names, in lowercase and without the port.
pub fn host_of(head: &Parts) -> String {
    let host = head.headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    host.as_ref().map_or("", |host| host.host().trim_matches(['[', ']'])).to_ascii_lowercase()
}

/// Whether the client has named this machine. A web page whose own name resolves to loopback has not.
pub fn is_for_loopback(head: &Parts) -> bool {
    is_loopback(&host_of(head))
}

/// Whether a host name or address always means this machine.
pub fn is_loopback(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host.rsplit('.').next() == Some("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The origin of the page that has caused a request, unless that is the gateway's own origin.
///
/// An image, a script or a link sends no `Origin`, so its `Referer` counts. A page that withholds both is `null`.
pub fn foreign_origin(head: &Parts) -> Option<&str> {
    let header = |name: &str| head.headers.get(name).map(|value| value.to_str().unwrap_or("null"));
    let origin = header(ORIGIN.as_str()).or_else(|| header(REFERER.as_str()).map(origin_of));
    match header("sec-fetch-site") {
        Some("same-origin" | "none") => None,
        Some(_) => origin.or(Some("null")),
        // The scheme may differ, because a proxy may add TLS.
        None => origin.filter(|origin| {
            origin.split_once("://").is_none_or(|(_, host)| Some(host) != header(HOST.as_str()))
        }),
    }
}

/// A URL without its path.
fn origin_of(url: &str) -> &str {
    url.match_indices('/').nth(2).map_or(url, |(at, _)| &url[..at])
}

#[cfg(all(test, feature = "sqs"))]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use crate::memory::{Memory, run};

    /// SQS and DynamoDB have the same front.
    #[test]
    fn a_server_without_keys_refuses_web_pages() {
        run(async {
            let store = Memory::new(1).store();
            let server = crate::sqs::server(store, Box::new(crate::access::Open), Box::new(|_, _, _| {}));
            for (method, headers, is_served) in [
                ("POST", "host: localhost\r\nauthorization: a", true),
                ("POST", "host: localhost\r\norigin: http://localhost:3000", false),
                ("OPTIONS", "host: localhost\r\norigin: http://localhost:3000", false),
                (
                    "POST",
                    "host: localhost\r\norigin: http://localhost:3000\r\nauthorization: Basic dTpw",
                    false,
                ),
                ("GET", "host: localhost\r\nsec-fetch-site: same-site\r\nauthorization: Basic dTpw", false),
                ("POST", "host: rebound.test\r\nsec-fetch-site: same-origin\r\nauthorization: a", false),
            ] {
                let ((mut near, far), mut response) = (tokio::io::duplex(1 << 10), String::new());
                tokio::task::spawn_local(server.clone().serve(Box::new(far), false));
                let request = format!(
                    "{method} /?Action=ListQueues HTTP/1.1\r\nconnection: close\r\n{headers}\r\n\r\n"
                );
                near.write_all(request.as_bytes()).await.unwrap();
                near.read_to_string(&mut response).await.unwrap();
                assert_eq!(response.starts_with("HTTP/1.1 200"), is_served, "{request}{response}");
                assert!(!response.contains("access-control"), "{response}");
            }
        });
    }
}
