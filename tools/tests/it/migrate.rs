//! Migration between a real Redis and a real Pinion. The first `redis-server` in `PATH` is used.

mod files;
mod proxy;

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use pinion_protocol::resp::reply::Value;
use pinion_tools::client::Client;
use pinion_tools::process::{Running, Server, free_port};

use crate::{built, oracle};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A child process that is killed when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Both servers, each with a password of its own for the tools.
struct Servers {
    dir: PathBuf,
    old: String,
    new: String,
    redis: Process,
    pinion: Running,
}

impl Servers {
    fn start(name: &str) -> Option<Self> {
        let program = built::program("pinion").filter(|_| oracle::installed())?;
        let (dir, port) = (oracle::fresh_dir(name), free_port().expect("a port is free"));
        let arguments = ["--memory", "256MiB"].map(str::to_owned).to_vec();
        let server = Server { program, data_dir: dir.join("data"), port, arguments };
        let mut pinion = server.start(&pinion_runtime::pin::available()[0].to_string()).expect("it starts");
        let (redis, old) = start_redis(&dir, "dump.rdb", free_port().expect("a port is free"));
        pinion.wait_until_ready(TIMEOUT).expect("it serves");
        let this = Self { dir, old, new: format!("127.0.0.1:{port}"), redis, pinion };
        ok(&mut connect(&this.old), "ACL SETUSER mover on >old-secret ~* &* +@all");
        ok(&mut connect(&this.new), "ACL SETUSER mover on >new-secret ~* &* +@all");
        Some(this)
    }

    fn restart_redis_empty(&mut self) {
        self.redis.0.kill().and_then(|()| self.redis.0.wait()).expect("it ends");
        let port = self.old.rsplit(':').next().and_then(|port| port.parse().ok()).expect("it has a port");
        self.redis = start_redis(&self.dir, "absent.rdb", port).0;
        ok(&mut connect(&self.old), "ACL SETUSER mover on >old-secret ~* &* +@all");
    }

    /// A `pinionctl` command in the test's directory. `OLD` and `NEW` stand for the addresses.
    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinionctl"));
        command.args(arguments.replace("OLD", &self.old).replace("NEW", &self.new).split(' '));
        command.envs([("PINION_USER", "mover"), ("PINION_PASSWORD", "new-secret")]);
        command.envs([("PINION_OLD_USER", "mover"), ("PINION_OLD_PASSWORD", "old-secret")]);
        command.current_dir(&self.dir);
        command
    }

    /// Runs `pinionctl`, checks whether it succeeds, and returns its output.
    #[track_caller]
    fn ctl(&self, arguments: &str, succeeds: bool) -> String {
        let output = self.command(arguments).output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.success(), succeeds, "{arguments}: {text}");
        text
    }

    /// Starts `pinionctl`, and waits until it has logged `text`.
    fn spawn(&self, arguments: &str, log: &str, text: &str) -> Process {
        let file = std::fs::File::create(self.dir.join(log)).expect("the log is writable");
        let child = self.command(arguments).stdout(Stdio::null()).stderr(file).spawn();
        let process = Process(child.expect("it starts"));
        wait_for(text, || self.log(log));
        process
    }

    fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.join(name)).expect("the log is readable")
    }

    #[track_caller]
    fn assert_equal(&self) {
        assert!(self.ctl("compare --old OLD --address NEW", true).contains("no differences"));
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

fn start_redis(dir: &std::path::Path, file: &str, port: u16) -> (Process, String) {
    let port = port.to_string();
    let mut command = Command::new("redis-server");
    command.args(["--bind", "127.0.0.1", "--port", &port, "--save", "", "--dbfilename", file]);
    command.args(["--repl-diskless-sync-delay", "0"]).current_dir(dir).stdout(Stdio::null());
    let (redis, address) = (Process(command.spawn().expect("it starts")), format!("127.0.0.1:{port}"));
    let ping = || Client::connect(&address, TIMEOUT).and_then(|mut client| client.call(&[b"PING"]));
    wait_for("PONG", || format!("{:?}", ping()));
    (redis, address)
}

#[track_caller]
fn wait_for(text: &str, mut look: impl FnMut() -> String) {
    let end = Instant::now() + TIMEOUT;
    while let seen = look()
        && !seen.contains(text)
    {
        assert!(Instant::now() < end, "{text:?} did not appear in: {seen}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn connect(address: &str) -> Client {
    Client::connect(address, TIMEOUT).expect("the server listens")
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

/// Sends a command whose words are separated by spaces. The reply must not be an error.
#[track_caller]
fn ok(client: &mut Client, line: &str) -> Value {
    let reply = client.call(&words(line)).expect("the server answers");
    assert!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
    reply
}

/// Writes every type in its small and its large encoding, to two databases.
pub fn fill(client: &mut Client) {
    let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    assert!(client.call(&[b"FUNCTION", b"LOAD", library.as_bytes()]).expect("it answers").text().is_some());
    client.call(&[b"SET", b"\xff\0\r\n", &[7; 5000]]).expect("it answers");
    for (db, len) in [(3, 600), (0, 3)] {
        ok(client, &format!("SELECT {db}"));
        let repeat = |item: &dyn Fn(u32) -> String| (1..=len).map(item).collect::<Vec<_>>().join(" ");
        ok(client, &format!("RPUSH list {}", repeat(&|n| format!("e{n}"))));
        ok(client, &format!("SADD set {}", repeat(&|n| format!("m{n}"))));
        ok(client, &format!("SADD numbers {}", repeat(&|n| n.to_string())));
        ok(client, &format!("ZADD zset -inf low {}", repeat(&|n| format!("{n}.1 m{n}"))));
        ok(client, &format!("HSET hash {}", repeat(&|n| format!("f{n} {n}"))));
        if db == 3 {
            let long = "long".repeat(10_000);
            ok(client, &format!("SADD set {long}"));
            ok(client, &format!("ZADD zset 0 {long}b 0 {long}a"));
            ok(client, &format!("HSET hash {long} v"));
        }
        ok(client, &format!("PFADD visitors {}", repeat(&|n| n.to_string())));
        for line in [
            "SET number -12345",
            "SET session abc EX 1000",
            "EXPIRE hash 2000",
            "XADD stream 1-1 a 1",
            "XADD stream 2-1 b 2",
            "XADD stream 3-1 a 3",
            "XGROUP CREATE stream group 0",
            "XREADGROUP GROUP group worker COUNT 2 STREAMS stream >",
            "XDEL stream 3-1",
        ] {
            ok(client, line);
        }
    }
}
