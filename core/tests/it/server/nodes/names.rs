//! Real processes that use a host name. `localhost` needs no name server.

use pinion_node::members;
use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::tls::{NodeFiles, NodeIdentity};

use super::super::listen_sockets::free_port;
use super::super::listen_sockets::testing::{Authority, Issued};
use super::*;

/// The flags for TLS between nodes, with a certificate that is valid for `name` only.
fn certify(scratch: &Scratch, authority: &Authority, name: &str) -> Vec<String> {
    let Issued { cert, key } = authority.issue(name);
    let flag = |(file, text): (&str, String)| {
        scratch.write(file, &text);
        format!("--nodes-tls-{file}-file={}", scratch.path().join(file).display())
    };
    [("cert", cert), ("key", key), ("ca-cert", authority.pem())].map(flag).into()
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn named_nodes_bootstrap_join_and_redirect_with_certificates_for_their_name() {
    let Some(cpus) = cpus(1) else { return };
    let authority = Authority::new("nodes");
    let scratches = [0, 1, 2].map(|node| Scratch::new(&format!("named-{node}")));
    let peers = [(); 3].map(|()| format!("localhost:{}", free_port()));
    let flags = |node: usize, name: &str| {
        let (listed, join) = if node < 2 { (&peers[..2], "no") } else { (&peers[1..], "yes") };
        let common = "--memory=96MiB --groups=2 --bind=localhost --cluster-enabled=yes \
                      --cluster-announce-hostname=localhost";
        let mut flags = certify(&scratches[node], &authority, name);
        flags.extend(common.split(' ').map(str::to_owned));
        flags.extend([format!("--cores={cpus}"), format!("--join={join}")]);
        flags.extend([format!("--nodes={}", listed.join(" ")), format!("--node={}", peers[node])]);
        flags
    };
    let start = |node: usize| {
        Server::start(
            &scratches[node],
            &flags(node, "localhost").iter().map(String::as_str).collect::<Vec<_>>(),
        )
    };
    let (code, said) = outcome(pinion(&scratches[0]).args(flags(0, "127.0.0.1")));
    assert!(code == Some(2) && said.contains("localhost") && said.contains("would reject it"), "{said}");

    let mut servers = std::thread::scope(|scope| {
        let second = scope.spawn(|| start(1));
        vec![start(0), second.join().expect("it starts")]
    });
    // It is not told of the first node, and learns its name from the second.
    servers.push(start(2));
    servers.iter().for_each(follow);
    servers[0].kill();
    servers[0] = start(0);
    // Only the leader does not redirect.
    eventually(|| {
        let mut replies: Vec<String> =
            servers.iter().map(|it| it.connect().ask(&["SET", "a", "v"])).collect();
        let Some(leader) = replies.iter().position(|reply| reply == "OK") else { return false };
        replies.remove(leader);
        replies
            .iter()
            .all(|reply| *reply == format!("MOVED 15495 localhost:{}", servers[leader].address.port()))
    });

    let [cert, key, ca] = ["cert", "key", "ca-cert"].map(|file| Some(scratches[0].path().join(file)));
    let tool = NodeIdentity::load(&NodeFiles { cert, key, ca }, None, &|path| std::fs::read_to_string(path));
    let (tool, first): (_, Endpoint) = (tool.expect("they fit"), peers[0].parse().expect("an endpoint"));
    eventually(|| {
        let members = members(std::slice::from_ref(&first), Some(&tool)).unwrap_or_default();
        let found: Vec<String> =
            members.into_iter().filter_map(|it| Some(it.1?.endpoint().to_string())).collect();
        peers.iter().all(|peer| found.contains(peer))
    });
}

#[test]
fn a_single_node_announces_its_mapped_port() {
    let Some(cpus) = cpus(1) else { return };
    let scratch = Scratch::new("announced");
    let announced = ["--cluster-announce-hostname", "db1.example", "--cluster-announce-port", "30001"];
    let flags =
        [&["--cores", &cpus, "--memory", "96MiB", "--cluster-enabled", "yes"][..], &announced].concat();
    let server = Server::start(&scratch, &flags);
    let nodes = server.connect().ask(&["CLUSTER", "NODES"]);
    assert!(nodes.contains(" 127.0.0.1:30001@0,db1.example myself,master "), "{nodes}");
}
