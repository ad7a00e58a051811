//! Runs procedures of the manual as they are written, with loopback addresses.

use super::*;

const CLUSTER: &str = include_str!("../../../../../docs/operating/cluster.md");
const SCALING: &str = include_str!("../../../../../docs/operating/scaling.md");

/// The first block of commands after a heading.
fn block<'a>(page: &'a str, heading: &str) -> &'a str {
    let section = page.split_once(&format!("# {heading}\n")).expect("the heading exists").1;
    section.split("```").nth(1).and_then(|it| it.strip_prefix("sh\n")).expect("it has commands")
}

#[test]
fn a_single_server_grows_into_a_cluster() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("manual", 30);
    let (network, port) = nodes.addresses[0].split_once("1:").unwrap();
    let run = |node: usize, script: &str| {
        let script = script.replace("10.0.0.", network).replace("7400", port);
        let prelude = format!(
            "openssl() {{ echo secret; }}; pinion() {{ exec \"$0\" --port 0 --cores {cpus} --memory 128MiB \"$@\"; }}\n"
        );
        let mut shell = std::process::Command::new("sh");
        shell.args(["-ec", &(prelude + &script), env!("CARGO_BIN_EXE_pinion")]);
        Server::spawn(shell.current_dir(nodes.scratches[node].path()))
    };
    let single = run(0, "pinion");
    assert_eq!(single.connect().ask(&["SET", "greeting", "hello"]), "OK");
    single.stop();
    let _first =
        run(0, &[block(CLUSTER, "Create a cluster"), block(SCALING, "Start with one node")].concat());
    for name in ["cluster.toml", "password"] {
        std::fs::copy(nodes.scratches[0].path().join(name), nodes.scratches[1].path().join(name)).unwrap();
    }
    // The second round restarts the new member.
    for _ in 0..2 {
        let second = run(1, block(SCALING, "Add a node"));
        let mut client = second.connect();
        assert_eq!(client.ask(&["AUTH", "secret"]), "OK");
        assert_eq!(settled(&mut client, &["GET", "greeting"]), "hello");
    }
}
