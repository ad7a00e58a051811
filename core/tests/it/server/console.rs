//! The HTTP interface of the web console. `tools/console` tests the page in a browser.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::admin::{admin_of, get};
use super::process::{Client, Scratch, Server, outcome, pinion};

const HOST: &str = "Host: localhost:1\r\n";
const JSON: &str = "Content-Type: application/json\r\n";

struct Console {
    address: SocketAddr,
    client: Client,
    server: Server,
    _scratch: Scratch,
}

impl Console {
    /// Starts a server with the users `admin` and `reader`, whose password is `secret`.
    fn start(name: &str, flags: &[&str]) -> Self {
        let (scratch, cpus) = (Scratch::new(name), super::cpus(1).expect("a CPU"));
        let common = ["--cores", &cpus, "--memory", "256MiB", "--groups", "1", "--admin-port", "0"];
        let server = Server::start(&scratch, &[&common, flags].concat());
        let mut client = server.connect();
        assert_eq!(client.ask(&["ACL", "SETUSER", "admin", "on", ">secret", "~*", "+@all"]), "OK");
        assert_eq!(client.ask(&["ACL", "SETUSER", "reader", "on", ">secret", "~open:*", "+@read"]), "OK");
        Self { address: admin_of(&server), client, server, _scratch: scratch }
    }

    /// The status, headers and body of the response.
    fn request(&self, line: &str, headers: &str, body: &str) -> (u16, String, String) {
        let request = format!("{line} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
        let (status, rest) = get(self.address, &request);
        let (headers, body) = rest.split_once("\r\n\r\n").expect("the headers end");
        (status[9..12].parse().expect("a status"), headers.to_owned(), body.to_owned())
    }

    fn post(&self, path: &str, token: &str, body: &Value) -> (u16, String) {
        let headers = format!("{HOST}{JSON}Authorization: Bearer {token}\r\n");
        let (status, _, body) = self.request(&format!("POST /console/{path}"), &headers, &body.to_string());
        (status, body)
    }

    fn log_in(&self, user: &str) -> String {
        let (status, token) = self.post("login", "", &json!({"user": user, "password": "secret"}));
        assert_eq!(status, 200, "{token}");
        token
    }

    fn is_logged_in(&self, token: &str) -> bool {
        match self.post("run", token, &json!([["TYPE", "open:1"]])) {
            (200, _) => true,
            (401, _) => false,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn commands_run_with_the_rights_of_the_user() {
    let mut console = Console::start("console-rights", &[]);
    assert_eq!(console.client.ask(&["MSET", "open:é", "a\r\nb", "closed", "x"]), "OK");
    let token = console.log_in("reader");
    let commands =
        json!([["GETRANGE", "open:\u{c3}\u{a9}", "0", "9"], ["STRLEN", "closed"], ["PINION", "CATALOG"]]);
    let (status, replies) = console.post("run", &token, &commands);
    assert_eq!(status, 200);
    assert!(replies.starts_with("$4\r\na\r\nb\r\n-NOPERM"), "{replies}");
    assert_eq!(replies.matches("-NOPERM").count(), 2, "{replies}");
    assert!(console.client.ask(&["CLIENT", "LIST"]).contains("addr=console:0"));

    assert_eq!(console.client.ask(&["ACL", "SETUSER", "reader", "~closed"]), "OK");
    assert_eq!(console.post("run", &token, &json!([["STRLEN", "closed"]])), (200, ":1\r\n".to_owned()));
    assert_eq!(console.client.ask(&["ACL", "DELUSER", "reader"]), "1");
    assert!(!console.is_logged_in(&token));
}

#[test]
fn login_needs_a_user_with_a_password() {
    let console = Console::start("console-login", &[]);
    for (user, password, status) in [("admin", "wrong", 401), ("absent", "secret", 401), ("default", "", 403)]
    {
        assert_eq!(
            console.post("login", "", &json!({"user": user, "password": password})).0,
            status,
            "{user}"
        );
    }
    assert!(!console.is_logged_in("") && !console.is_logged_in(&"0".repeat(32)));
    let token = console.log_in("admin");
    assert!(console.is_logged_in(&token));
    assert_eq!(console.post("logout", &token, &json!({})).0, 200);
    assert!(!console.is_logged_in(&token));
}

#[test]
fn session_ends_when_its_password_is_no_longer_valid() {
    let mut console = Console::start("console-revoked", &[]);
    for (rule, stays) in
        [(">another", true), ("off", false), ("<secret", false), ("resetpass", false), ("nopass", false)]
    {
        assert_eq!(console.client.ask(&["ACL", "SETUSER", "reader", "on", ">secret"]), "OK");
        let token = console.log_in("reader");
        assert_eq!(console.client.ask(&["ACL", "SETUSER", "reader", rule]), "OK");
        assert_eq!(console.is_logged_in(&token), stays, "{rule}");
    }
}

#[test]
fn failed_logins_are_throttled_and_do_not_flood_the_log() {
    const ATTEMPTS: usize = 200;
    let console = Console::start("console-log", &[]);
    let token = console.log_in("admin");
    let guess = json!({"user": "admin", "password": "hunter2"});
    let statuses = [(); ATTEMPTS].map(|()| console.post("login", "", &guess).0);
    assert!(statuses[..10] == [401; 10] && statuses.contains(&429), "{statuses:?}");
    assert!(console.is_logged_in(&token));
    let (_, log) = console.server.stop();
    let lines = log.matches("a login to the console failed").count();
    assert!((1..ATTEMPTS).contains(&lines) && !log.contains("hunter2"), "{log}");
}

#[test]
fn unlisted_command_refuses_the_whole_request() {
    let mut console = Console::start("console-commands", &[]);
    let token = console.log_in("admin");
    for command in [
        json!(["RESET"]),
        json!(["AUTH", "default", ""]),
        json!(["SET", "k", "v"]),
        json!(["CONFIG", "SET", "drained", "no", "requirepass", "x"]),
        json!(["PINION", "JOB", "START", "1", r#"{"abandon":{"job":1}}"#]),
        json!([]),
    ] {
        let commands = json!([["CONFIG", "SET", "drained", "yes"], command]);
        assert_eq!(console.post("run", &token, &commands).0, 403, "{command}");
    }
    assert_eq!(console.client.ask(&["CONFIG", "GET", "drained"]), "2");
    assert_eq!([(); 2].map(|()| console.client.receive().expect("a reply")), ["drained", "no"]);
}

#[test]
fn other_sites_are_refused_even_with_a_token() {
    let console = Console::start("console-sites", &["--console-hosts", "db1.example.com,192.0.2.1"]);
    let token = console.log_in("admin");
    for (headers, status) in [
        (format!("{HOST}{JSON}Origin: http://localhost:1\r\nSec-Fetch-Site: same-origin\r\n"), 200),
        (format!("Host: db1.example.com\r\n{JSON}Origin: https://db1.example.com\r\n"), 200),
        (format!("{HOST}{JSON}Origin: http://localhost:2\r\n"), 403),
        (format!("{HOST}{JSON}Origin: null\r\n"), 403),
        (format!("{HOST}{JSON}Sec-Fetch-Site: same-site\r\n"), 403),
        (format!("{HOST}Content-Type: text/plain\r\n"), 415),
        (format!("Host: other.example.com\r\n{JSON}Origin: http://other.example.com\r\n"), 403),
    ] {
        let headers = format!("{headers}Authorization: Bearer {token}\r\n");
        assert_eq!(console.request("POST /console/run", &headers, "[]").0, status, "{headers}");
    }
    for (line, status) in [
        ("GET /console/", 200),
        ("GET /console", 307),
        ("GET /console/absent", 404),
        ("GET /console/run", 405),
        ("OPTIONS /console/run", 405),
    ] {
        let (found, headers, _) = console.request(line, HOST, "");
        assert_eq!(found, status, "{line}");
        assert!(headers.contains("default-src 'none'") && !headers.contains("access-control"), "{headers}");
    }
}

#[test]
fn bad_and_large_requests_leave_the_session_usable() {
    let mut console = Console::start("console-limits", &[]);
    assert_eq!(console.client.ask(&["SET", "large", &"x".repeat(1 << 20)]), "OK");
    let token = console.log_in("admin");
    for (body, status) in [
        (json!({"commands": 1}), 400),
        (json!([["TYPE", "\u{100}"]]), 400),
        (json!(vec![["INFO"]; 257]), 413),
        // One byte too many, so that the server has read the whole body when it closes the connection.
        (json!([["TYPE", "k".repeat((256 << 10) - 12)]]), 413),
        (json!(vec![["GETRANGE", "large", "0", "-1"]; 3]), 200),
        (json!(vec![["GETRANGE", "large", "0", "-1"]; 5]), 502),
    ] {
        assert_eq!(console.post("run", &token, &body).0, status);
        assert_eq!(console.post("run", &token, &json!([["TYPE", "large"]])), (200, "+string\r\n".to_owned()));
    }
}

#[test]
fn repeated_logins_displace_only_sessions_of_the_same_user() {
    let console = Console::start("console-sessions", &[]);
    let admin = console.log_in("admin");
    let readers: Vec<String> = (0..20).map(|_| console.log_in("reader")).collect();
    assert!(console.is_logged_in(&admin));
    let kept: Vec<bool> = readers.iter().map(|token| console.is_logged_in(token)).collect();
    assert_eq!(kept, [&[false; 5][..], &[true; 15]].concat());
}

#[test]
fn sessions_count_towards_maxclients() {
    let console = Console::start("console-maxclients", &["--maxclients", "2"]);
    console.log_in("admin");
    let (status, message) = console.post("login", "", &json!({"user": "admin", "password": "secret"}));
    assert!(status == 503 && message.contains("maxclients"), "{status} {message}");
}

#[test]
fn host_with_a_port_is_refused_at_the_start() {
    let scratch = Scratch::new("console-hosts");
    let (code, text) = outcome(pinion(&scratch).args(["--console-hosts", "db1.example.com:9477"]));
    assert!(code == Some(2) && text.contains("without ports"), "{text}");
}
