//! Real processes that speak TLS to each other.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use pinion_node::{members, remove_member};
use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::handshake::Handshake;
use pinion_protocol::packet::{Kind, put};
use pinion_protocol::tls::{NodeFiles, NodeIdentity};
use rustls::{ClientConnection, StreamOwned};

use super::super::listen_sockets::free_port;
use super::super::listen_sockets::testing::{Authority, Issued};
use super::*;

/// More than shake hands at a time, and than the memory for TLS of these servers holds.
const SILENT_CLIENTS: usize = 900;

impl Nodes {
    fn address(&self, node: usize) -> SocketAddr {
        self.addresses[node].parse().expect("an address")
    }

    fn file(&self, node: usize, name: &str) -> String {
        self.scratches[node].path().join(name).display().to_string()
    }

    /// Gives a node a certificate of this authority, and lets it trust no other.
    fn certify(&self, node: usize, authority: &Authority) {
        let Issued { cert, key } = authority.issue(&self.address(node).ip().to_string());
        for (name, text) in [("cert", cert), ("key", key), ("ca", authority.pem())] {
            self.scratches[node].write(name, &text);
        }
    }

    /// What a tool shows that has the files of a node.
    fn identity(&self, node: usize) -> NodeIdentity {
        let [cert, key, ca] = ["cert", "key", "ca"].map(|name| Some(self.file(node, name).into()));
        let read = |path: &std::path::Path| std::fs::read_to_string(path);
        NodeIdentity::load(&NodeFiles { cert, key, ca }, None, &read).expect("they fit")
    }

    /// The first two found the cluster, the third joins it.
    fn start_secure(&self, node: usize, cpus: &str, more: &[&str]) -> Server {
        let [cert, key, ca] = ["cert", "key", "ca"].map(|name| self.file(node, name));
        let (list, join) =
            if node < 2 { (self.addresses[..2].join(" "), "no") } else { (self.list.clone(), "yes") };
        let flags = [
            &["--cores", cpus, "--memory", "96MiB", "--groups", "2"][..],
            &["--nodes", &list, "--node", &self.addresses[node], "--join", join],
            &["--nodes-tls-cert-file", &cert, "--nodes-tls-key-file", &key, "--nodes-tls-ca-cert-file", &ca],
            more,
        ];
        Server::start(&self.scratches[node], &flags.concat())
    }
}

/// Whether a node answers a greeting of somebody who trusts `authority` and shows `own`.
fn answers(node: SocketAddr, authority: &Authority, own: Option<&Issued>) -> bool {
    let tls = ClientConnection::new(authority.client(&rustls::version::TLS13, own), node.ip().into());
    let mut stream = StreamOwned::new(tls.expect("a client"), TcpStream::connect(node).expect("it listens"));
    let mut hello = Vec::new();
    put(&mut hello, Kind::Hello, |out| out.extend(Handshake::of_nobody(Vec::new(), None).to_bytes()));
    stream.write_all(&hello).and_then(|()| stream.read_exact(&mut [0])).is_ok()
}

/// Asserts that a tool is refused the member list for the reason `why`. The tool's timeout is
/// short, so a busy machine may need several tries.
fn is_refused(node: SocketAddr, tls: Option<&NodeIdentity>, why: &str) {
    let refusal = || members(&[node.into()], tls).expect_err("it does not belong").to_string();
    assert!((0..100).any(|_| refusal().contains(why)), "{}", refusal());
}

/// Files that would let the wrong ones in, or keep the right ones out, do not replace those in force.
fn wrong_files_are_not_taken(nodes: &Nodes, client: &mut Client) {
    let [cert, key] = ["cert", "key"].map(|name| nodes.file(1, name));
    for (change, why) in [
        (&["tls-ca-cert-file", &nodes.file(0, "ca")][..], "an authority of their own"),
        (&["nodes-tls-cert-file", &cert, "nodes-tls-key-file", &key], "for its IP address"),
        (&["nodes-tls-cert-file", "", "nodes-tls-key-file", "", "nodes-tls-ca-cert-file", ""], "not set"),
    ] {
        let refusal = client.ask(&[&["CONFIG", "SET"], change].concat());
        assert!(refusal.contains(why), "{refusal}");
    }
}

/// M8, O6: a cluster is bootstrapped, joined, asked and shrunk over TLS, with another authority
/// half way, and beside clients that use up what there is for theirs. A peer without a certificate
/// of the nodes' authority gets no answer, and the log says why.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn only_who_has_a_certificate_of_nodes_is_heard_at_their_ports() {
    let Some(cpus) = cpus(1) else { return };
    pinion_node::make_room_for(2 * SILENT_CLIENTS).expect("so many files may be open");
    let nodes = Nodes::new("tls", 9);
    let [old, new, of_clients] = ["old", "new", "clients"].map(Authority::new);
    [&old, &old, &new].into_iter().enumerate().for_each(|(node, authority)| nodes.certify(node, authority));
    nodes.scratches[0].write("clients", &of_clients.pem());
    let [cert, key, ca] = ["cert", "key", "clients"].map(|name| nodes.file(0, name));
    let (port, tls_port) = (free_port(), free_port());
    let files = ["--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-ca-cert-file", &ca];
    let for_clients = [&["--port", &port, "--tls-port", &tls_port], &files[..]].concat();
    let (first, mut second) = std::thread::scope(|scope| {
        let second = scope.spawn(|| nodes.start_secure(1, &cpus, &[]));
        (nodes.start_secure(0, &cpus, &for_clients), second.join().expect("it starts"))
    });
    let (mut client, listen_socket, tool) = (first.connect(), nodes.address(0), nodes.identity(2));
    wrong_files_are_not_taken(&nodes, &mut client);
    assert!(answers(listen_socket, &old, Some(&old.issue("tool"))));
    for own in
        [None, Some(of_clients.issue("client")), Some(new.issue("tool")), Some(old.issue_until("tool", 2000))]
    {
        assert!(!answers(listen_socket, &old, own.as_ref()));
    }
    is_refused(listen_socket, None, "it speaks TLS and this end does not");
    is_refused(listen_socket, Some(&tool), "not signed by a CA");
    let long = "v".repeat(600_000);
    assert_eq!(settled(&mut client, &["SET", "key", &long]), "OK");

    (0..2).for_each(|node| nodes.certify(node, &new));
    assert_eq!(client.ask(&["CONFIG", "SET", "nodes-tls-cert-file", &cert]), "OK");
    super::super::reload::hang_up(&second);
    second.await_line("the configuration was reloaded");
    assert!(!answers(listen_socket, &new, Some(&old.issue("tool"))));
    let connect = |_| TcpStream::connect(format!("127.0.0.1:{tls_port}")).expect("it listens");
    let mut silent: Vec<TcpStream> = (0..SILENT_CLIENTS).map(connect).collect();
    assert_eq!(silent[SILENT_CLIENTS - 1].read(&mut [0]).unwrap_or(0), 0);
    assert!(answers(listen_socket, &new, Some(&new.issue("tool"))), "clients keep nodes out");

    let third = nodes.start_secure(2, &cpus, &[]);
    assert!(settled(&mut third.connect(), &["GET", "key"]) == long);
    let all = [0, 1, 2].map(|node| nodes.address(node));
    let id = u64::from_str_radix(&info(&mut second.connect(), "node"), 16).expect("an id");
    let all = Endpoint::join(&all, &[]);
    let mistyped = remove_member(&all, Some(&tool), id ^ 1, false).expect_err("there is no such member");
    assert!(mistyped.to_string().contains("nothing was changed"), "{mistyped}");
    remove_member(&all, Some(&tool), id, false).expect("the tool is heard");
    assert!((0..100).any(|_| members(&all, Some(&tool)).is_ok_and(|members| members.len() == 2)));
    first.stop_having_said(&["does not use TLS", "sent no certificate", "not signed by a CA", "expired"]);
}
