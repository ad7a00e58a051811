//! The web console: an embedded page, and an API that runs commands as a logged-in user.
//!
//! A session is an ordinary client connection to a core, over a socket pair. The core checks the user's
//! rights as it does for any client, and knows nothing of the console.
//!
//! | request | body | response |
//! |---|---|---|
//! | `GET /console/…` | | a file of the page |
//! | `POST /console/login` | `{"user": …, "password": …}` | the session's token |
//! | `POST /console/run` | an array of commands | their replies, in RESP2 |
//! | `POST /console/logout` | | |
//!
//! | invariant | enforced by |
//! |---|---|
//! | only a user with a password logs in | [`Console::log_in`] |
//! | a session ends when its password is no longer valid | [`session`] |
//! | a peer can guess passwords only slowly | [`throttle`] |
//! | a session never changes its user | [`commands`] |
//! | another site can neither send a request nor read a response | [`guard`] |
//! | sessions and replies have limits | [`session`], [`link`] |
//!
//! The token travels in the `Authorization` header. A cookie was rejected, because browsers attach it to
//! requests of other sites and send it to every other port of the host.

mod commands;
mod guard;
mod link;
mod session;
mod throttle;

use std::io;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, HeaderValue, LOCATION};
use hyper::{Method, Request, Response, StatusCode};
use pinion_command::acl::Users;
use pinion_mesh::publish::Published;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use self::commands::Batch;
use self::link::Link;
use self::session::{Login, Sessions};
use self::throttle::Throttle;
use super::http::text;

/// The path below which the console is served.
pub(super) const PATH: &str = "/console";
/// The size of a request body. A key of the largest size fits, even if JSON escapes every byte.
const BODY_BYTES_MAX: usize = 256 << 10;
/// The same before login.
const LOGIN_BYTES_MAX: usize = 4 << 10;
/// The time in which a request body must arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

const SCRIPT: &str = "text/javascript; charset=utf-8";
/// The path, type and content of each file of the page.
const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("console/web/index.html")),
    ("/console.css", "text/css; charset=utf-8", include_str!("console/web/console.css")),
    ("/icon.svg", "image/svg+xml", include_str!("console/web/icon.svg")),
    ("/api.js", SCRIPT, include_str!("console/web/api.js")),
    ("/cluster.js", SCRIPT, include_str!("console/web/cluster.js")),
    ("/dom.js", SCRIPT, include_str!("console/web/dom.js")),
    ("/format.js", SCRIPT, include_str!("console/web/format.js")),
    ("/gateways.js", SCRIPT, include_str!("console/web/gateways.js")),
    ("/keys.js", SCRIPT, include_str!("console/web/keys.js")),
    ("/latency.js", SCRIPT, include_str!("console/web/latency.js")),
    ("/load.js", SCRIPT, include_str!("console/web/load.js")),
    ("/main.js", SCRIPT, include_str!("console/web/main.js")),
    ("/storage.js", SCRIPT, include_str!("console/web/storage.js")),
];

/// The status and the message of a request that failed.
struct Refusal(StatusCode, String);

impl Refusal {
    fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self(status, message.into())
    }
}

#[derive(Deserialize)]
struct Credentials {
    user: String,
    password: String,
}

/// Opens a client connection to a core of this node.
pub(crate) type Connect = Box<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;

/// The console of a node.
pub(crate) struct Console {
    connect: Connect,
    /// The value of `console-hosts`.
    hosts: Vec<String>,
    sessions: Sessions,
    throttle: Throttle,
}

impl std::fmt::Debug for Console {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Console").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

impl Console {
    pub(crate) fn new(connect: Connect, users: Published<Users>, hosts: Vec<String>) -> Self {
        Self { connect, hosts, sessions: Sessions::new(users), throttle: Throttle::default() }
    }

    /// Whether `path` belongs to the console.
    pub(super) fn serves(path: &str) -> bool {
        path.strip_prefix(PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Answers a request for a path that the console [serves](Self::serves).
    pub(super) async fn respond(&self, request: Request<Incoming>, peer: IpAddr) -> Response<Full<Bytes>> {
        let outcome = self.route(request, peer).await;
        let mut response = outcome.unwrap_or_else(|Refusal(status, message)| text(status, message + "\n"));
        guard::add_headers(response.headers_mut());
        response
    }

    async fn route(
        &self,
        request: Request<Incoming>,
        peer: IpAddr,
    ) -> Result<Response<Full<Bytes>>, Refusal> {
        let (head, body) = request.into_parts();
        guard::check_host(&head.headers, peer, &self.hosts)?;
        let path = &head.uri.path()[PATH.len()..];
        let is_api = ["/login", "/run", "/logout"].contains(&path);
        let (method, name) = if is_api { (Method::POST, "POST") } else { (Method::GET, "GET") };
        if head.method != method {
            let mut response = text(StatusCode::METHOD_NOT_ALLOWED, format!("use {name} for this path\n"));
            response.headers_mut().insert(ALLOW, HeaderValue::from_static(name));
            return Ok(response);
        }
        if !is_api {
            return file(path);
        }
        guard::check_origin(&head.headers)?;
        let token =
            head.headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        let token = token.unwrap_or_default();
        match path {
            "/login" => {
                let credentials = read_json(body, LOGIN_BYTES_MAX, "an object with a user and a password");
                Ok(text(StatusCode::OK, self.log_in(credentials.await?, peer).await?))
            }
            "/run" => {
                let session = self.sessions.find(token)?;
                let commands: Vec<Vec<String>> =
                    read_json(body, BODY_BYTES_MAX, "an array of arrays of strings").await?;
                let replies = session.run(Batch::allowed(&commands)?).await?;
                Ok(typed("application/octet-stream", replies))
            }
            _ => {
                self.sessions.remove(token);
                Ok(text(StatusCode::OK, "ok\n"))
            }
        }
    }

    /// Starts a session and returns its token.
    async fn log_in(
        &self,
        Credentials { user, password }: Credentials,
        peer: IpAddr,
    ) -> Result<String, Refusal> {
        let bucket = self.throttle.take(peer, tokio::time::Instant::now()).map_err(|wait| {
            let message =
                format!("too many failed logins from this address: try again in {} s", wait.as_secs() + 1);
            Refusal(StatusCode::TOO_MANY_REQUESTS, message)
        })?;
        let unavailable = |cause| Refusal(StatusCode::SERVICE_UNAVAILABLE, format!("cannot log in: {cause}"));
        let mut link = (self.connect)().and_then(Link::new).map_err(unavailable)?;
        let reply = link.exchange(&Batch::login(&user, &password)).await.map_err(unavailable)?;
        if reply.as_deref() != Some(b"+OK\r\n") {
            tracing::warn!(%peer, "a login to the console failed");
            return Err(Refusal::new(
                StatusCode::UNAUTHORIZED,
                "wrong user or password, or the user is disabled",
            ));
        }
        self.throttle.refund(bucket);
        // A user without a password is protected only by the address, file mode or certificates of a listener.
        // The admin port must not be a way around them.
        let login = Login::new(&user, &password);
        if !self.sessions.admits(&login) {
            let message = "the console needs a user with a password. Create one with: ACL SETUSER admin on \
                           >PASSWORD ~* +@all";
            return Err(Refusal::new(StatusCode::FORBIDDEN, message));
        }
        tracing::info!(%peer, "user {user:?} logged in to the console");
        self.sessions.insert(login, link).map_err(unavailable)
    }

    /// Closes the connections of sessions that have ended. Never returns.
    pub(super) async fn expire_sessions(&self) {
        loop {
            tokio::time::sleep(Duration::from_secs(60)).await;
            self.sessions.expire();
        }
    }
}

fn file(path: &str) -> Result<Response<Full<Bytes>>, Refusal> {
    if path.is_empty() {
        let mut response = text(StatusCode::TEMPORARY_REDIRECT, "");
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("console/"));
        return Ok(response);
    }
    let found = FILES.iter().find(|(name, ..)| *name == path);
    let &(_, kind, content) = found
        .ok_or_else(|| Refusal::new(StatusCode::NOT_FOUND, "no such file: the console is at /console/"))?;
    Ok(typed(kind, content))
}

fn typed(kind: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = text(StatusCode::OK, body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

async fn read_json<T: DeserializeOwned>(
    body: Incoming,
    bytes_max: usize,
    expected: &str,
) -> Result<T, Refusal> {
    let bytes = match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(collected)) => collected.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            return Err(Refusal(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("the body exceeds {bytes_max} bytes"),
            ));
        }
        _ => return Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "the body is incomplete: send it again")),
    };
    // The parser's own message could quote a password.
    serde_json::from_slice(&bytes)
        .map_err(|_| Refusal(StatusCode::BAD_REQUEST, format!("the body must be JSON: {expected}")))
}
