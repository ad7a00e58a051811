//! Tests of how clients connect to the real server and disconnect from it.

#[path = "../../../protocol/src/tls/testing.rs"]
pub mod testing;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use testing::{Authority, Issued};

use super::process::{Scratch, Server};

/// A port that was free a moment ago.
pub fn free_port() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
    listener.local_addr().expect("it has one").port().to_string()
}

const TIMEOUT: Duration = Duration::from_secs(120);

/// O6: one port on several addresses; one that the machine lacks may be left out only where the configuration says so.
#[test]
fn a_server_listens_on_several_addresses() {
    let scratch = Scratch::new("several");
    let Some(cpus) = super::cpus(1) else { return };
    let flags = ["--cores", &cpus, "--memory", "128MiB", "--bind"];
    let server = Server::start(&scratch, &[&flags[..], &["127.0.0.1 127.0.0.2"]].concat());
    assert!(server.said.contains(&format!("127.0.0.2:{}", server.address.port())), "{}", server.said);
    assert_eq!(server.connect().ask(&["SET", "k", "v"]), "OK");
    let mut other = TcpStream::connect(("127.0.0.2", server.address.port())).expect("it listens there, too");
    other.set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
    other.write_all(b"GET k\r\n").expect("it reads");
    let mut reply = [0; 7];
    other.read_exact(&mut reply).expect("it answers");
    assert_eq!(&reply, b"$1\r\nv\r\n");
}

/// Who sends everything, closes its sending side and then reads gets every reply.
#[test]
fn a_client_that_sends_no_more_gets_its_replies() {
    let scratch = Scratch::new("half-closed");
    let Some(cpus) = super::cpus(1) else { return };
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", "128MiB"]);
    assert_eq!(server.connect().ask(&["SET", "k", &"v".repeat(1_000)]), "OK");
    let mut client = TcpStream::connect(server.address).expect("it listens");
    client.set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
    let sets = "SET other 1\r\nGET k\r\n".repeat(3_000);
    client.write_all(sets.as_bytes()).expect("it reads");
    client.shutdown(Shutdown::Write).expect("it is open");
    let mut replies = String::new();
    client.read_to_string(&mut replies).expect("every reply, then the end");
    assert!(
        replies == format!("+OK\r\n$1000\r\n{}\r\n", "v".repeat(1_000)).repeat(3_000),
        "{} bytes",
        replies.len()
    );
}

/// `maxclients` and `timeout` hold from the moment in which they are set.
#[test]
fn rules_for_clients_change_while_the_server_runs() {
    let scratch = Scratch::new("rules");
    let Some(cpus) = super::cpus(1) else { return };
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", "128MiB", "--maxclients", "2"]);
    let (mut first, mut second) = (server.connect(), server.connect());
    assert_eq!((first.ask(&["PING"]), second.ask(&["PING"])), ("PONG".to_owned(), "PONG".to_owned()));
    assert_eq!(server.connect().receive().as_deref(), Some("ERR max number of clients reached"));
    assert_eq!(first.ask(&["CONFIG", "SET", "maxclients", "3"]), "OK");
    let mut third = server.connect();
    assert_eq!(third.ask(&["PING"]), "PONG");
    assert!(first.ask(&["INFO", "stats"]).contains("rejected_connections:1\r\n"));
    let refused = first.ask(&["CONFIG", "SET", "maxclients", "4000000000"]);
    assert!(refused.contains("not able to handle the specified number of clients, try with"), "{refused}");
    assert_eq!(first.ask(&["CONFIG", "SET", "timeout", "1"]), "OK");
    assert_eq!((first.receive(), second.receive(), third.receive()), (None, None, None));
}

/// The file of a server that is gone is replaced, that of one that runs is not; clients of both ways are shown as redis-server
/// shows them, and all cores serve them.
#[test]
fn clients_come_through_a_socket_file() {
    let scratch = Scratch::new("socket-file");
    let Some(cpus) = super::cpus(2) else { return };
    let path = scratch.path().join("pinion.sock");
    let path = path.to_str().expect("text");
    let port = free_port();
    let flags = ["--cores", &cpus, "--memory", "256MiB", "--port", &port, "--unixsocket", path];
    let mut server = Server::start(&scratch, &flags);
    let ask = |line: &str| {
        let mut client = UnixStream::connect(path).expect("it listens");
        client.set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
        client.write_all(line.as_bytes()).expect("it reads");
        client.shutdown(Shutdown::Write).expect("it is open");
        let mut reply = String::new();
        client.read_to_string(&mut reply).expect("it answers, then ends");
        reply
    };
    assert_eq!(server.connect().ask(&["SET", "k", "v"]), "OK");
    for _ in 0..4 {
        assert_eq!(ask("GET k\r\n"), "$1\r\nv\r\n");
    }
    let info = ask("CLIENT INFO\r\n");
    assert!(
        info.contains(&format!(" addr={path}:0 laddr={path}:0 ")) && info.contains(" flags=U "),
        "{info}"
    );
    let other = Scratch::new("socket-file-other");
    let (code, text) = super::outcome(super::pinion(&other).args(&flags[..4]).args(["--unixsocket", path]));
    assert!(code == Some(1) && text.contains("the socket of a running server"), "{text}");
    server.kill();
    let server = Server::start(&scratch, &flags);
    assert_eq!(ask("GET k\r\n"), "$1\r\nv\r\n");
    let (code, said) = server.stop();
    assert_eq!(code, Some(0), "{said}");
    assert!(!std::path::Path::new(path).exists(), "a server that ends takes its file with it");
}

type Secure = StreamOwned<ClientConnection, TcpStream>;

fn greet(port: &str, config: &std::sync::Arc<ClientConfig>) -> Secure {
    let name = ServerName::try_from("localhost").expect("a name");
    let tls = ClientConnection::new(config.clone(), name).expect("a client");
    let stream = TcpStream::connect(format!("127.0.0.1:{port}")).expect("it listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
    StreamOwned::new(tls, stream)
}

fn ask(client: &mut Secure, line: &str, reply: &str) -> std::io::Result<()> {
    client.write_all(format!("{line}\r\n").as_bytes())?;
    let mut got = vec![0; reply.len()];
    client.read_exact(&mut got)?;
    assert_eq!(String::from_utf8_lossy(&got), reply);
    Ok(())
}

/// O6, O7: a certificate is renewed by SIGHUP and by CONFIG SET; what does not load is named, and the old one stays.
#[test]
fn certificates_are_renewed_without_a_restart() {
    let scratch = Scratch::new("tls");
    let Some(cpus) = super::cpus(1) else { return };
    let (first, second) = (Authority::new("first"), Authority::new("second"));
    let put = |Issued { cert, key }: Issued| {
        scratch.write("cert.pem", &cert);
        scratch.write("key.pem", &key);
    };
    put(first.issue("localhost"));
    let file = |name: &str| scratch.path().join(name).display().to_string();
    let (cert, key, port, tls_port) = (file("cert.pem"), file("key.pem"), free_port(), free_port());
    let flags = ["--cores", &cpus, "--memory", "128MiB", "--port", &port, "--tls-port", &tls_port];
    let (code, text) = super::outcome(super::pinion(&scratch).args(flags).args(["--tls-cert-file", &cert]));
    assert!(code == Some(2) && text.contains("tls-key-file is not set"), "{text}");
    let files = ["--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-auth-clients", "no"];
    let mut server = Server::start(&scratch, &[&flags[..], &files[..]].concat());
    let (trusts_first, trusts_second) =
        [&first, &second].map(|authority| authority.client(&rustls::version::TLS13, None)).into();
    let mut there = greet(&tls_port, &trusts_first);
    ask(&mut there, "SET k v", "+OK\r\n").expect("it is served");
    ask(&mut there, "CONFIG GET tls-port", &format!("*2\r\n$8\r\ntls-port\r\n$5\r\n{tls_port}\r\n"))
        .expect("it is served");
    // Plain text where TLS is expected, and the other way round, cost their senders only.
    let mut plain = TcpStream::connect(format!("127.0.0.1:{tls_port}")).expect("it listens");
    plain.write_all(b"PING\r\n").expect("it reads");
    assert!(plain.read_to_end(&mut Vec::new()).is_ok());
    let mut lost = greet(&port, &trusts_first);
    lost.conn.write_tls(&mut lost.sock).expect("it reads");
    lost.sock.shutdown(Shutdown::Write).expect("it is open");
    assert!(lost.read(&mut [0; 7]).is_err(), "there is no TLS here");
    // A renewed certificate under the old name.
    put(second.issue("localhost"));
    let mut client = server.connect();
    assert!(ask(&mut greet(&tls_port, &trusts_second), "GET k", "$1\r\nv\r\n").is_err());
    assert_eq!(client.ask(&["CONFIG", "SET", "tls-cert-file", &cert]), "OK");
    ask(&mut greet(&tls_port, &trusts_second), "GET k", "$1\r\nv\r\n").expect("the new one is shown");
    // A key that is somebody else's: the pair in force stays.
    scratch.write("key.pem", &first.issue("localhost").key);
    let refused = client.ask(&["CONFIG", "SET", "tls-key-file", &key]);
    assert!(refused.contains(&key) && refused.contains("does not match the certificate"), "{refused}");
    super::reload::hang_up(&server);
    let refusal = server.await_line("not reloaded, the old one stays in force");
    assert!(refusal.contains("tls-key-file"), "{refusal}");
    assert_eq!(client.ask(&["CONFIG", "SET", "tls-cert-file", &file("absent")]).matches("absent").count(), 1);
    ask(&mut greet(&tls_port, &trusts_second), "GET k", "$1\r\nv\r\n").expect("it is still shown");
    put(first.issue("localhost"));
    assert_eq!(client.ask(&["CONFIG", "SET", "tls-key-file", &key]), "OK");
    ask(&mut greet(&tls_port, &trusts_first), "GET k", "$1\r\nv\r\n").expect("the first is back");
    // From now on clients must show one, too.
    scratch.write("ca.pem", &first.pem());
    let stricter = ["CONFIG", "SET", "tls-ca-cert-file", &file("ca.pem"), "tls-auth-clients", "yes"];
    assert_eq!(client.ask(&stricter), "OK");
    assert!(ask(&mut greet(&tls_port, &trusts_first), "GET k", "$1\r\nv\r\n").is_err());
    let known = first.client(&rustls::version::TLS13, Some(&first.issue("client")));
    ask(&mut greet(&tls_port, &known), "GET k", "$1\r\nv\r\n").expect("its certificate is ours");
    ask(&mut there, "GET k", "$1\r\nv\r\n").expect("who was there is served as before");
    let refused = client.ask(&["CONFIG", "SET", "tls-cert-file", &cert, "requirepass", "secret"]);
    assert!(refused.contains("'requirepass'") && refused.contains("by itself"), "{refused}");
    let (code, said) = server.stop();
    assert_eq!(code, Some(0), "{said}");
}

/// Sends these lines and answers everything that comes until the end.
fn say(client: &mut Secure, lines: &[&str]) -> std::io::Result<String> {
    client.write_all((lines.join("\r\n") + "\r\nQUIT\r\n").as_bytes())?;
    let mut said = String::new();
    client.read_to_string(&mut said)?;
    Ok(said)
}

/// O6: a server that is reached over TLS alone lets in who shows what it asks for, and then asks for the password. Whoever is
/// turned away is told to the operator, and no secret comes out on any way.
#[test]
fn only_who_belongs_comes_in_over_tls_and_no_secret_comes_out() {
    let scratch = Scratch::new("tls-matrix");
    let Some(cpus) = super::cpus(1) else { return };
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let own = ours.issue("localhost");
    for (name, text) in
        [("cert", &own.cert), ("key", &own.key), ("ca", &ours.pem()), ("secret", &"hunter2".to_owned())]
    {
        scratch.write(name, text);
    }
    let file = |name: &str| scratch.path().join(name).display().to_string();
    let (cert, key, ca, secret, port) = (file("cert"), file("key"), file("ca"), file("secret"), free_port());
    let flags = [
        ["--cores", &cpus],
        ["--memory", "128MiB"],
        ["--port", "0"],
        ["--tls-port", &port],
        ["--tls-cert-file", &cert],
        ["--tls-key-file", &key],
        ["--tls-ca-cert-file", &ca],
        ["--requirepass-file", &secret],
        ["--slowlog-log-slower-than", "0"],
        ["--log-level", "trace"],
        ["--admin-port", "0"],
    ]
    .concat();
    let server = Server::start(&scratch, &flags);
    assert_eq!(server.address.port().to_string(), port, "there is no plain port: {}", server.said);
    let known = ours.issue("client");
    let strangers = [
        ("none", None),
        ("of somebody else", Some(theirs.issue("client"))),
        ("expired", Some(ours.issue_until("client", 2020))),
        ("without its key", Some(Issued { cert: known.cert.clone(), key: own.key.clone() })),
    ];
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        for (what, shown) in &strangers {
            let mut client = greet(&port, &ours.client(version, shown.as_ref()));
            assert!(say(&mut client, &["PING"]).is_err(), "a certificate {what}");
        }
        let mut client = greet(&port, &theirs.client(version, Some(&known)));
        assert!(say(&mut client, &["PING"]).is_err(), "the client trusts somebody else");
        let config = ours.client(version, Some(&known));
        let refused = say(&mut greet(&port, &config), &["GET the-key"]).expect("it is let in");
        assert!(refused.starts_with("-NOAUTH"), "{refused}");
        let lines = ["AUTH wrong-one", "AUTH hunter2", "SET the-key the-value", "GET the-key"];
        let said = say(&mut greet(&port, &config), &lines).expect("it is let in");
        assert!(said.ends_with("+OK\r\n+OK\r\n$9\r\nthe-value\r\n+OK\r\n"), "{said}");
    }

    let config = ours.client(&rustls::version::TLS13, Some(&known));
    let lines =
        ["AUTH hunter2", "CONFIG GET *", "INFO everything", "SLOWLOG GET -1", "CLIENT LIST", "ACL LIST"];
    let shown = say(&mut greet(&port, &config), &lines).expect("it is let in");
    assert!(shown.contains(&key) && shown.contains("the-key"), "{shown}");
    let (_, metrics) = super::admin::path(super::admin::admin_of(&server), "/metrics");
    assert!(metrics.contains("pinion_tls_handshakes_failed"), "{metrics}");
    let (code, printed) = super::outcome(super::pinion(&scratch).args(flags).arg("--print-config"));
    assert!(code == Some(0) && printed.contains(&key), "{printed}");
    let before = server.said.clone();
    let (code, said) = server.stop();
    let log = before + &said;
    assert_eq!(code, Some(0), "{log}");
    for reason in ["sent no certificates", "UnknownIssuer", "xpired", "BadSignature", "UnknownCA"] {
        assert!(log.contains(reason), "{reason} is missing in: {log}");
    }
    let private = own.key.lines().nth(1).expect("a key has lines");
    for (what, text) in
        [("replies", &shown), ("metrics", &metrics), ("configuration", &printed), ("log", &log)]
    {
        for secret in ["hunter2", "wrong-one", private] {
            assert!(!text.contains(secret), "{secret} is in the {what}: {text}");
        }
    }
    assert!(!log.contains("the-key") && !log.contains("the-value"), "{log}");
}

/// A cluster client that speaks TLS is sent to no port where it is not understood, and one that does not neither.
#[test]
fn cluster_clients_are_told_ports_that_speak_as_they_do() {
    let scratch = Scratch::new("tls-cluster");
    let Some(cpus) = super::cpus(2) else { return };
    let authority = Authority::new("ours");
    let own = authority.issue("localhost");
    scratch.write("cert", &own.cert);
    scratch.write("key", &own.key);
    let file = |name: &str| scratch.path().join(name).display().to_string();
    let (cert, key, port) = (file("cert"), file("key"), free_port());
    let tls =
        ["--tls-port", &port, "--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-auth-clients", "no"];
    let plain = free_port();
    let flags = ["--cores", &cpus, "--memory", "256MiB", "--port", &plain, "--cluster-enabled", "yes"];
    let server = Server::start(&scratch, &[&flags[..], &tls, &["--core-ports", "0"]].concat());
    let mut secure = greet(&port, &authority.client(&rustls::version::TLS13, None));
    let nodes = say(&mut secure, &["CLUSTER NODES"]).expect("it is let in");
    assert!(
        nodes.contains(&format!(":{port}@0 myself,master")) && nodes.matches("master").count() == 1,
        "{nodes}"
    );
    let nodes = server.connect().ask(&["CLUSTER", "NODES"]);
    assert!(nodes.matches("master").count() == 2 && !nodes.contains(&format!(":{port}@")), "{nodes}");
}
