//! The tools connect through every kind of listener of a real server.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use pinion_tools::process::{Server, free_port};

use crate::{built, oracle};

/// Runs a program that was built beside this one; answers whether it was content, and what it said.
fn run(program: &str, arguments: &[&str]) -> (bool, String) {
    let path = Path::new(env!("CARGO_BIN_EXE_pinionctl")).with_file_name(program);
    let output = Command::new(path).args(arguments).output().expect("it runs");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Over TLS, with and without what it takes, and through a socket file.
#[test]
fn tools_reach_a_server_through_every_listen_socket() {
    let Some(program) = built::program("pinion") else { return };
    let dir = oracle::fresh_dir("doors");
    let file = |name: &str| dir.join(name).display().to_string();
    let (cert, key, socket) = (file("cert.pem"), file("key.pem"), file("pinion.sock"));
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    std::fs::write(&cert, own.cert.pem()).expect("it can be written");
    std::fs::write(&key, own.signing_key.serialize_pem()).expect("it can be written");
    let [port, tls_port] = [(); 2].map(|()| free_port().expect("a port is free"));
    let tls = format!("localhost:{tls_port}");
    let arguments = [
        ["--memory", "128MiB"],
        ["--tls-port", &tls_port.to_string()],
        ["--tls-cert-file", &cert],
        ["--tls-key-file", &key],
        ["--tls-ca-cert-file", &cert],
        ["--unixsocket", &socket],
    ];
    let arguments = arguments.concat().into_iter().map(str::to_owned).collect();
    let server = Server { program, data_dir: dir.join("data"), port, arguments };
    let mut running = server.start(&pinion_runtime::pin::available()[0].to_string()).expect("it starts");
    running.wait_until_ready(Duration::from_secs(60)).expect("it serves");

    let trusting = ["--tls", "--cacert", &cert];
    let known = [&trusting[..], &["--cert", &cert, "--key", &key]].concat();
    let load =
        ["load", "--requests", "500", "--connections", "4", "--pipeline", "8", "--value-bytes", "20000"];
    let mix = ["--mix", "get=50,set=50", "--preload", "--keys", "100"];
    for (program, arguments) in
        [("pinionctl", &["status"][..]), ("pinion-bench", &[&load[..], &mix].concat())]
    {
        let socket_address = format!("unix:{socket}");
        let through_file =
            if program == "pinionctl" { ["--address", &socket_address] } else { ["--socket", &socket] };
        let over_tls = ["--address", &tls];
        for listen_socket in [&through_file[..], &[&over_tls[..], &known].concat()] {
            let (good, said) = run(program, &[arguments, listen_socket].concat());
            assert!(good, "{program} {listen_socket:?}: {said}");
        }
        // Without a certificate, without trust, by a name that is not the server's, and in plain text.
        let wrong_name = [&known[..], &["--sni", "elsewhere"]].concat();
        for wrong in [&trusting[..], &["--tls"], &wrong_name] {
            let (good, said) = run(program, &[arguments, &over_tls, wrong].concat());
            assert!(!good && !said.contains("panicked"), "{program} {wrong:?}: {said}");
        }
    }
    drop(running);
    let _ = std::fs::remove_dir_all(&dir);
}
