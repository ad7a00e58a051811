//! `pinionctl proxy`, and the procedure of `docs/operating/migration.md`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rustix::process::{Pid, Signal, kill_process};

use super::*;

fn start_proxy(servers: &Servers, flags: &str) -> (Process, String) {
    let arguments = format!("proxy run --listen 127.0.0.1:0 --old OLD --address NEW{flags}");
    let process = servers.spawn(&arguments, "proxy.log", "clients\n");
    let address = servers.log("proxy.log").split(' ').nth(2).expect("the line has the address").to_owned();
    (process, address)
}

fn wait_until_mirrored(servers: &Servers) {
    wait_for("in sync", || servers.ctl("proxy status", true));
    wait_for("queued: 0 bytes, 0 stale keys", || servers.ctl("proxy status", true));
}

/// An application whose clients write the same keys, so that their order matters.
#[derive(Default)]
struct Application {
    is_stopped: AtomicBool,
    rounds: AtomicU64,
    /// The clients pause here, because a slow machine could not keep up with Redis forever.
    rounds_max: AtomicU64,
    jobs_done: AtomicU64,
}

/// Stops the application even if the test fails.
struct Stop<'a>(&'a Application);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Application {
    fn produce(&self, address: &str, id: u32) {
        let mut client = connect(address);
        ok(&mut client, "SELECT 1");
        let script = b"return redis.call('APPEND', KEYS[1], ARGV[1])";
        let sha = client.call(&[b"SCRIPT", b"LOAD", script]).expect("it answers").text().expect("a digest");
        while !self.is_stopped.load(Ordering::Relaxed) {
            if self.rounds.load(Ordering::Relaxed) >= self.rounds_max.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(5));
                continue;
            }
            let n = ok(&mut client, "INCR rounds").number().expect("a count");
            let pipeline = [
                format!("APPEND order {id}"),
                format!("EVALSHA {sha} 1 order {id}"),
                format!("SETEX session:{} 500 {n}", n % 7),
                format!("SADD pool a{n} b{n} c{n}"),
                "SPOP pool".to_owned(),
                "SPOP pool 1".to_owned(),
                format!("XADD events MAXLEN ~ 5 * round {n}"),
                format!("ZINCRBY scores 0.1 p{}", n % 5),
                "ZRANGE scores 0 -1 WITHSCORES".to_owned(),
                "SMEMBERS pool".to_owned(),
                format!("LPUSH jobs {n}"),
            ];
            pipeline.iter().for_each(|line| client.push(&words(line)));
            client.flush().expect("the proxy listens");
            for line in pipeline {
                let reply = client.reply().expect("the proxy answers");
                assert!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
            }
            // A lost WATCH would lose an update.
            loop {
                ok(&mut client, "WATCH guarded");
                let value: u64 =
                    ok(&mut client, "GET guarded").text().map_or(0, |n| n.parse().expect("a number"));
                ok(&mut client, "MULTI");
                ok(&mut client, &format!("SET guarded {}", value + 1));
                if ok(&mut client, "EXEC") != Value::Array(Vec::new()) {
                    break;
                }
            }
            self.rounds.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn consume(&self, address: &str) {
        let mut client = connect(address);
        ok(&mut client, "SELECT 1");
        while !self.is_stopped.load(Ordering::Relaxed) {
            if ok(&mut client, "BLMOVE jobs done RIGHT LEFT 0.05").text().is_some() {
                self.jobs_done.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Waits for some rounds. The clients then continue during the next step of the test.
    fn run_a_while(&self) {
        let goal = self.rounds.load(Ordering::Relaxed) + 10;
        self.rounds_max.store(goal + 15, Ordering::Relaxed);
        wait_for("true", || (self.rounds.load(Ordering::Relaxed) >= goal).to_string());
    }
}

#[test]
fn application_under_load_moves_to_pinion_and_back() {
    let Some(servers) = Servers::start("move") else { return };
    fill(&mut connect(&servers.old));
    let (_proxy, address) = start_proxy(&servers, "");
    let application = Application::default();
    std::thread::scope(|scope| {
        let (application, address, _stop) = (&application, &address, Stop(&application));
        for id in 0..3 {
            scope.spawn(move || application.produce(address, id));
        }
        scope.spawn(|| application.consume(address));
        application.run_a_while();
        assert!(servers.ctl("proxy mode new-only", false).contains("dual-write first"));
        let mut import = servers.spawn("import --old OLD --address NEW --follow", "import.log", "following");
        for mode in ["dual-write", "shadow", "new-primary", "new-only"] {
            application.run_a_while();
            servers.ctl(&format!("proxy mode {mode}"), true);
        }
        assert!(import.0.wait().expect("it has started").success(), "{}", servers.log("import.log"));
        let status = servers.ctl("proxy status", true);
        assert!(status.contains("copied keys: 0\nlosses of sync: 0\ndifferences: 0\n"), "{status}");
        assert!(!status.contains("reads: 0 compared"), "{status}");

        ok(&mut connect(address), "DEL list");
        assert!(servers.ctl("proxy mode new-primary", false).contains("--overwrite"));
        for mode in ["new-primary --overwrite", "dual-write"] {
            application.run_a_while();
            servers.ctl(&format!("proxy mode {mode}"), true);
        }
        application.run_a_while();
        let compare = "compare --old OLD --address NEW --rechecks 0 --proxy-dir pinion-proxy";
        // On a slow machine, the proxy can fail to hold the writes for long enough.
        wait_for("true", || servers.command(compare).output().expect("it runs").status.success().to_string());
    });
    wait_until_mirrored(&servers);
    servers.assert_equal();
    servers.ctl("proxy mode old-only", true);

    let (mut old, rounds) = (connect(&servers.old), application.rounds.into_inner());
    assert_eq!(ok(&mut old, "EXISTS list"), Value::Int(0));
    ok(&mut old, "SELECT 1");
    for key in ["rounds", "guarded"] {
        assert_eq!(ok(&mut old, &format!("GET {key}")).text(), Some(rounds.to_string()), "{key}");
    }
    let mut count = |line| ok(&mut old, line).number().expect("a count");
    let jobs_done = application.jobs_done.into_inner();
    assert_eq!([count("STRLEN order"), count("SCARD pool")], [2 * rounds, rounds]);
    assert_eq!([count("LLEN done"), count("LLEN jobs")], [jobs_done, rounds - jobs_done]);
}

#[test]
fn proxy_serves_while_the_secondary_hangs_and_repairs_it_later() {
    let Some(servers) = Servers::start("hang") else { return };
    let (proxy, address) = start_proxy(&servers, " --queue-mib 1");
    let mut client = connect(&address);
    servers.ctl("proxy mode dual-write", true);
    wait_until_mirrored(&servers);
    servers.pinion.signal(Signal::STOP).expect("it runs");
    for n in 0..40 {
        let reply = client.call(&[b"SET", format!("k{}", n % 4).as_bytes(), &[n; 100_000]]);
        assert_eq!(reply.expect("the proxy answers").text().as_deref(), Some("OK"));
    }
    let status = servers.ctl("proxy status", true);
    assert!(status.contains("the queue overflowed"), "{status}");
    servers.pinion.signal(Signal::CONT).expect("it runs");
    servers.ctl("proxy mode new-primary", true);
    servers.assert_equal();

    // The mode survives a restart, and a dead secondary does not become the primary.
    drop(proxy);
    kill_process(Pid::from_child(&servers.redis.0), Signal::KILL).expect("it runs");
    let (_proxy, address) = start_proxy(&servers, "");
    assert_eq!(ok(&mut connect(&address), "APPEND k0 x"), Value::Int(100_001));
    wait_for("unavailable", || servers.ctl("proxy status", true));
    servers.ctl("proxy mode dual-write --seconds 0", false);
    assert!(servers.ctl("proxy status", true).starts_with("mode: new-primary"));
}

#[test]
fn primary_that_restarts_empty_does_not_empty_the_secondary() {
    let Some(mut servers) = Servers::start("restart") else { return };
    let (proxy, address) = start_proxy(&servers, "");
    ok(&mut connect(&address), "SET kept 1");
    servers.ctl("proxy mode dual-write", true);
    wait_until_mirrored(&servers);
    servers.restart_redis_empty();
    wait_for("halted", || servers.ctl("proxy status", true));

    drop(proxy);
    let elsewhere = "proxy run --listen 127.0.0.1:0 --old OLD --address NEW --dir other";
    assert!(servers.ctl(elsewhere, false).contains("--first-mode"));
    let (_proxy, address) = start_proxy(&servers, "");
    wait_for("halted", || servers.ctl("proxy status", true));
    assert!(servers.ctl("proxy mode shadow", false).contains("--overwrite"));
    servers.ctl("proxy mode new-primary --force --overwrite", true);
    assert_eq!(ok(&mut connect(&address), "INCR kept"), Value::Int(2));
    wait_until_mirrored(&servers);
    servers.assert_equal();
}

#[test]
fn forced_change_frees_the_keys_of_requests_to_a_hanging_primary() {
    let Some(servers) = Servers::start("force") else { return };
    let (_proxy, address) = start_proxy(&servers, "");
    servers.ctl("proxy mode dual-write", true);
    let (mut stuck, mut old) = (connect(&address), connect(&servers.old));
    ok(&mut old, "CLIENT PAUSE 600000 WRITE");
    stuck.push(&words("INCR counter"));
    stuck.flush().expect("the proxy listens");
    wait_for("blocked_clients:1", || ok(&mut old, "INFO clients").text().expect("it is text"));
    servers.ctl("proxy mode new-primary --force --overwrite", true);
    assert_eq!(ok(&mut connect(&address), "INCR counter"), Value::Int(1));
    assert!(stuck.reply().is_err(), "the outcome of its request is unknown");
}

#[test]
fn differences_are_sampled_without_values_and_repaired() {
    let Some(servers) = Servers::start("shadow") else { return };
    let (_proxy, address) = start_proxy(&servers, "");
    let mut client = connect(&address);
    ok(&mut client, "SET name private-1");
    servers.ctl("proxy mode shadow", true);
    wait_until_mirrored(&servers);
    ok(&mut connect(&servers.new), "SET name private-2");
    assert_eq!(ok(&mut client, "GET name").text().as_deref(), Some("private-1"));
    let script =
        b"return redis.call('XADD', KEYS[1], '*', 'time', redis.call('TIME')[2]) .. redis.call('TIME')[2]";
    client.call(&[b"EVAL", script, b"1", b"events"]).expect("it answers");
    wait_until_mirrored(&servers);
    let status = servers.ctl("proxy status", true);
    assert!(status.contains("GET on db 0 key \"name\": the replies differ"), "{status}");
    assert!(!(status + &servers.log("proxy.log")).contains("private"));
    servers.assert_equal();
}

#[test]
fn sessions_keep_their_state_and_rights_when_the_primary_changes() {
    let Some(servers) = Servers::start("sessions") else { return };
    for address in [&servers.old, &servers.new] {
        ok(&mut connect(address), "ACL SETUSER app on >pw ~app:* &* +@all");
    }
    let (_proxy, address) = start_proxy(&servers, "");
    let [mut client, mut subscriber, mut blocked, mut reader] = [(); 4].map(|()| connect(&address));
    servers.ctl("proxy mode dual-write", true);
    for line in ["AUTH app pw", "SELECT 4", "CLIENT SETNAME worker", "XADD app:s 1-1 a 1", "WATCH app:k"] {
        ok(&mut client, line);
    }
    ok(&mut subscriber, "SUBSCRIBE news");
    for (client, line) in [(&mut blocked, "BLPOP app:q 0"), (&mut reader, "XREAD BLOCK 0 STREAMS app:s $")] {
        ok(client, "SELECT 4");
        client.push(&words(line));
        client.flush().expect("the proxy listens");
    }
    let mut old = connect(&servers.old);
    wait_for("cmdstat_xread:", || ok(&mut old, "INFO commandstats").text().expect("it is text"));
    servers.ctl("proxy mode new-only", true);

    ok(&mut client, "MULTI");
    ok(&mut client, "SET app:k 1");
    assert_eq!(ok(&mut client, "EXEC"), Value::Array(Vec::new()), "the watch was on the other server");
    assert_eq!(ok(&mut client, "CLIENT GETNAME").text().as_deref(), Some("worker"));
    assert!(format!("{:?}", client.call(&words("SET other 1"))).contains("NOPERM"));
    ok(&mut client, "RPUSH app:q job");
    ok(&mut client, "XADD app:s 2-1 b 2");
    wait_for(":1", || format!("{:?}", ok(&mut client, "PUBLISH news hello")));
    for (client, expected) in [
        (&mut blocked, r#"["app:q", "job"]"#),
        (&mut reader, r#"[["app:s", [["2-1", ["b", "2"]]]]]"#),
        (&mut subscriber, r#"["message", "news", "hello"]"#),
    ] {
        assert_eq!(format!("{:?}", client.reply().expect("the proxy answers")), expected);
    }
    assert_eq!(ok(&mut old, "DBSIZE"), Value::Int(0));
}
