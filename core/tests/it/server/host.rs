//! The real server under the limits, environment and command lines that hosts give it.

use std::process::Command;

use super::process::{Scratch, Server, outcome, pinion};

/// The server, started by a shell after `ulimit` with these arguments.
pub fn under_ulimit(limit: &str, scratch: &Scratch) -> Command {
    let (server, mut shell) = (pinion(scratch), Command::new("sh"));
    shell.arg("-c").arg(format!("ulimit {limit} && exec \"$0\" \"$@\""));
    shell.arg(server.get_program()).args(server.get_args());
    for (name, value) in server.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}

fn setting(server: &Server, name: &str) -> String {
    let mut client = server.connect();
    assert_eq!(client.ask(&["CONFIG", "GET", name]), "2");
    assert_eq!(client.receive().as_deref(), Some(name));
    client.receive().expect("the value follows the name")
}

#[test]
fn a_low_open_file_limit_lowers_maxclients() {
    let scratch = Scratch::new("open-files");
    let Some(cpus) = super::cpus(1) else { return };
    let flags = ["--cores", &cpus, "--memory", "128MiB"];
    let mut server = Server::spawn(under_ulimit("-n 1024", &scratch).args(flags));
    assert!(server.said.contains("maxclients is lowered from 10000 to 512"), "{}", server.said);
    super::reload::hang_up(&server);
    let line = server.await_line("the configuration was");
    assert!(line.contains("reloaded: no live setting changed"), "{line}");
    assert_eq!(setting(&server, "maxclients"), "512");
    let (code, text) = outcome(under_ulimit("-n 64", &scratch).args(flags));
    assert!(code == Some(1) && text.contains("needs at least 128"), "{text}");
}

#[test]
fn the_default_budget_fits_an_address_space_limit() {
    let scratch = Scratch::new("address-space");
    let server = Server::spawn(&mut under_ulimit("-v 1048576", &scratch));
    assert_eq!(setting(&server, "memory").parse::<u64>().unwrap() >> 20, 409);
    assert_eq!(server.connect().ask(&["SET", "k", "v"]), "OK");
}

#[test]
fn a_small_server_reserves_little_address_space() {
    let scratch = Scratch::new("reserved-space");
    let server = Server::start(&scratch, &["--cores", &super::cpus(1).unwrap(), "--memory", "256MiB"]);
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.process_id())).unwrap();
    let size = status.lines().find_map(|line| line.strip_prefix("VmSize:")).unwrap();
    let kib: u64 = size.trim_end_matches("kB").trim().parse().unwrap();
    assert!(kib < 1 << 20, "{} MiB", kib >> 10);
}

/// `isolcpus` takes CPUs out of the inherited affinity mask, as `taskset` does.
#[test]
fn a_cpu_outside_the_affinity_mask_can_be_used() {
    let scratch = Scratch::new("isolated");
    let Some(cpus) = super::cpus(2) else { return };
    let (inherited, isolated) = cpus.split_once(',').unwrap();
    let start = || {
        pinion_runtime::pin::pin(inherited.parse().unwrap()).unwrap();
        Server::start(&scratch, &["--cores", isolated, "--memory", "128MiB"])
    };
    let server = std::thread::scope(|scope| scope.spawn(start).join().unwrap());
    assert_eq!(server.connect().ask(&["SET", "k", "v"]), "OK");
    let mut threads = std::fs::read_dir(format!("/proc/{}/task", server.process_id())).unwrap();
    assert!(threads.any(|thread| {
        let status = std::fs::read_to_string(thread.unwrap().path().join("status")).unwrap_or_default();
        status.contains(&format!("Cpus_allowed_list:\t{isolated}\n"))
    }));
}

#[test]
fn a_kubernetes_environment_and_redis_flags_start_a_server() {
    let scratch = Scratch::new("kubernetes");
    let Some(cpus) = super::cpus(1) else { return };
    let environment = [
        ("PINION_SERVICE_HOST", "10.0.0.11"),
        ("PINION_PORT", "tcp://10.0.0.11:6379"),
        ("PINION_ADMIN_PORT", "tcp://10.0.0.12:9477"),
        ("PINION_VERSION", "1"),
    ];
    let own = ["--cores", &cpus, "--port", "0", "--memory", "0.125GiB"];
    let of_redis = ["--appendonly", "yes", "--save", "", "--logfile", "", "--slowlog-log-slower-than", "-1"];
    let server = Server::start_in(&scratch, &[&own[..], &of_redis].concat(), &environment);
    for warning in ["PINION_PORT is ignored", "PINION_VERSION is not a setting"] {
        assert!(server.said.contains(warning), "{}", server.said);
    }
    assert_eq!(setting(&server, "memory"), "134217728");
    assert_eq!(setting(&server, "admin-port"), "");
    assert_eq!(setting(&server, "slowlog-log-slower-than"), "-1");
    let (code, text) = outcome(pinion(&scratch).args(["--dir", "/data"]));
    assert!(code == Some(2) && text.contains("use data-dir"), "{text}");
}
