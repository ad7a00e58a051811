//! Cluster mode against real clusters: three masters of redis-server, and a Pinion whose cores have ports of their own.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::redis::{Redis, free_port, installed};
use super::{bench, figure, figures};

/// Waits until `holds`.
fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < end, "{what}: it has not come in a minute");
        std::thread::park_timeout(Duration::from_millis(10));
    }
}

/// Three masters that know each other and share the slots.
fn masters() -> [Redis; 3] {
    let servers = [(); 3].map(|()| {
        let bus = free_port().to_string();
        let server = Redis::start(&["--cluster-enabled", "yes", "--cluster-port", &bus]);
        (server, bus)
    });
    for (place, (server, _)) in servers.iter().enumerate() {
        let (first, last) = [("0", "5460"), ("5461", "10922"), ("10923", "16383")][place];
        assert_eq!(server.say(&["CLUSTER", "ADDSLOTSRANGE", first, last]), "+OK\r\n");
        assert_eq!(server.say(&["CLUSTER", "SET-CONFIG-EPOCH", &(place + 1).to_string()]), "+OK\r\n");
    }
    // Who knows another node may not be given an epoch any more.
    for (server, _) in &servers {
        for (other, bus) in &servers {
            if other.port != server.port {
                let met = server.say(&["CLUSTER", "MEET", "127.0.0.1", &other.port.to_string(), bus]);
                assert_eq!(met, "+OK\r\n");
            }
        }
    }
    let servers = servers.map(|(server, _)| server);
    until("the cluster", || {
        servers.iter().all(|server| {
            let info = server.say(&["CLUSTER", "INFO"]);
            info.contains("cluster_state:ok") && info.contains("cluster_slots_ok:16384")
        }) && servers.iter().all(|server| server.say(&["CLUSTER", "SLOTS"]).starts_with("*3\r\n"))
    });
    servers
}

fn commands(server: &Redis, name: &str) -> u64 {
    let info = server.say(&["INFO", "commandstats"]);
    let line = info.lines().find_map(|line| line.strip_prefix(&format!("cmdstat_{name}:calls=")));
    line.and_then(|line| line.split(',').next()?.parse().ok()).unwrap_or(0)
}

#[test]
fn three_masters_are_loaded_without_a_redirection() {
    if !installed() {
        return;
    }
    let servers = masters();
    let flags = format!("load --address 127.0.0.1:{} --cluster --keys 3000", servers[1].port);
    let text = figures(&format!("{flags} --preload --mix get=90,set=10 --pipeline 8 --requests 30000"));
    for (name, expected) in
        [("ops", 30_000.0), ("errors", 0.0), ("nils", 0.0), ("moved", 0.0), ("asked", 0.0)]
    {
        assert_eq!(figure(&text, name), expected, "{text}");
    }
    // Three thousand keys are spread evenly enough for a quarter at least.
    for server in &servers {
        assert!(commands(server, "get") > 6750, "{}", commands(server, "get"));
    }
    let text = figures(&format!("{flags} --preset e --requests 500"));
    let expected = (500.0, 0.0, 0.0);
    assert_eq!((figure(&text, "ops"), figure(&text, "errors"), figure(&text, "moved")), expected, "{text}");
    let unknown = bench(&format!("{flags} --command FROBNICATE --requests 10"));
    let text = String::from_utf8_lossy(&unknown.stderr).into_owned();
    assert!(
        !unknown.status.success() && text.contains("FROBNICATE"),
        "it has no key that anybody knows: {text}"
    );
    let alone = bench(&flags.replace("--cluster", "--requests 300"));
    let text = String::from_utf8_lossy(&alone.stdout).into_owned();
    assert!(figure(&text, "errors_MOVED") > 0.0, "without --cluster nothing is followed: {text}");
    assert!(String::from_utf8_lossy(&alone.stderr).contains("give --cluster"), "and that is said");
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_slot_that_moves_under_load_costs_no_request() {
    if !installed() {
        return;
    }
    let servers = masters();
    let key = "key:000000000000";
    let slot = servers[0].say(&["CLUSTER", "KEYSLOT", key]);
    let slot = slot.trim().trim_start_matches(':');
    let number: u16 = slot.parse().expect("a slot");
    let from = &servers[usize::from(number > 5460) + usize::from(number > 10_922)];
    let to = servers.iter().find(|server| server.port != from.port).expect("there are three");
    let id = |server: &Redis| server.say(&["CLUSTER", "MYID"]).lines().nth(1).unwrap_or_default().to_owned();
    let flags = format!("load --address 127.0.0.1:{} --cluster --keys 1 --connections 4", servers[0].port);
    let text = std::thread::scope(|scope| {
        let load = scope.spawn(|| figures(&format!("{flags} --preload --mix get=1,set=1 --seconds 10")));
        let served = |server: &Redis, more: u64| {
            let before = commands(server, "get");
            until("the load", || commands(server, "get") > before + more);
        };
        served(from, 100);
        let port = to.port.to_string();
        assert_eq!(to.say(&["CLUSTER", "SETSLOT", slot, "IMPORTING", &id(from)]), "+OK\r\n");
        assert_eq!(from.say(&["CLUSTER", "SETSLOT", slot, "MIGRATING", &id(to)]), "+OK\r\n");
        assert_eq!(from.say(&["MIGRATE", "127.0.0.1", &port, key, "0", "5000"]), "+OK\r\n");
        served(to, 100);
        assert_eq!(to.say(&["CLUSTER", "SETSLOT", slot, "NODE", &id(to)]), "+OK\r\n");
        assert_eq!(from.say(&["CLUSTER", "SETSLOT", slot, "NODE", &id(to)]), "+OK\r\n");
        load.join().expect("the load succeeds")
    });
    assert_eq!((figure(&text, "errors"), figure(&text, "nils")), (0.0, 0.0), "{text}");
    assert!(figure(&text, "asked") > 100.0, "while it moves: {text}");
    assert!((1.0..100.0).contains(&figure(&text, "moved")), "once it has moved, and not for long: {text}");
}

/// A server of this workspace; dropping it ends it and removes its directory.
struct Pinion {
    child: Child,
    dir: PathBuf,
}

impl Drop for Pinion {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

#[test]
fn each_core_of_a_pinion_is_loaded_on_its_own_port() {
    let program = Path::new(env!("CARGO_BIN_EXE_pinion-bench")).with_file_name("pinion");
    if !program.exists() {
        pinion_testkit::skip::not_run("pinion is not built. Run `cargo test --workspace`");
        return;
    }
    let port = free_port();
    let dir = std::env::temp_dir().join(format!("pinion-bench-cores-{port}"));
    let flags = format!("--port {port} --cores 0,1 --memory 1GiB --cluster-enabled yes --core-ports 0");
    let mut command = Command::new(program);
    command.args(flags.split(' ')).arg("--data-dir").arg(&dir).stdout(Stdio::null()).stderr(Stdio::null());
    let _server = Pinion { child: command.spawn().expect("it starts"), dir };
    let flags = format!("load --address 127.0.0.1:{port} --cluster --keys 2000 --connections 4");
    until("the server", || bench(&format!("{flags} --requests 1")).status.success());
    let text = figures(&format!("{flags} --preload --preset a --pipeline 16 --requests 20000"));
    for (name, expected) in [("ops", 20_000.0), ("errors", 0.0), ("nils", 0.0), ("moved", 0.0)] {
        assert_eq!(figure(&text, name), expected, "{text}");
    }
}
