//! The logs of the real server.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::process::{Client, Scratch, Server, pinion};

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Waits until the file holds this.
#[expect(clippy::disallowed_methods, reason = "a real server writes in its own time")]
fn await_line(path: &Path, part: &str) {
    let end = Instant::now() + Duration::from_secs(30);
    while !read(path).contains(part) {
        assert!(Instant::now() < end, "{part:?} is not in {}: {}", path.display(), read(path));
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A server whose output nobody reads; killed when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// O6: at any level, neither what clients send nor passwords are in the log. Its level is live, its file is opened anew with
/// SIGHUP, and a storm of refused clients is a few lines and a count.
#[test]
fn logs_hold_no_secrets_and_no_floods() {
    const REFUSED: u64 = 300;
    let scratch = Scratch::new("logs");
    let Some(cpus) = super::cpus(1) else { return };
    let (file, moved) = (scratch.path().join("pinion.log"), scratch.path().join("pinion.log.1"));
    let flags =
        ["--cores", &cpus, "--memory", "128MiB", "--requirepass", "the-password", "--maxclients", "2"];
    let to_file = ["--logfile", file.to_str().expect("text"), "--log-format", "json"];
    let mut command = pinion(&scratch);
    // The port is in the log alone.
    command.args(flags).args(to_file).args(["--log-level", "trace"]);
    let mut server = Running(command.spawn().expect("it runs"));
    await_line(&file, "ready on ");
    let text = read(&file);
    let (_, rest) = text.split_once("ready on ").expect("it was awaited");
    let address =
        rest.split(": ").next().and_then(|address| address.parse::<SocketAddr>().ok()).expect("an address");
    let mut client = Client::connect(address);
    assert!(client.ask(&["AUTH", "a-wrong-password"]).contains("WRONGPASS"));
    assert_eq!(client.ask(&["AUTH", "the-password"]), "OK");
    assert_eq!(client.ask(&["SET", "the-key", "the-value"]), "OK");
    assert!(client.ask(&["SET", "the-key", "the-value", "the-option"]).contains("ERR"));
    let second = Client::connect(address);
    for _ in 0..REFUSED {
        assert!(Client::connect(address).receive().is_some_and(|why| why.contains("max number of clients")));
    }
    #[expect(clippy::disallowed_methods, reason = "as logrotate does")]
    std::fs::rename(&file, &moved).expect("it can be moved");
    let process = server.0.id().to_string();
    let signal = |name: &str| Command::new("kill").args([name, &process]).status();
    assert!(signal("-HUP").expect("kill is there").success());
    await_line(&file, "the configuration was reloaded");
    assert_eq!(client.ask(&["CONFIG", "SET", "log-level", "error"]), "OK");
    await_line(&file, "the log level is error from now on");
    assert!(signal("-TERM").expect("kill is there").success());
    drop((client, second));
    assert!(server.0.wait().expect("it ends").success());
    let text = read(&moved) + &read(&file);
    let lines: Vec<&str> = text.lines().filter(|line| line.contains("client rejected")).collect();
    let told = lines.iter().filter(|line| !line.contains("\"suppressed\":")).count() as u64;
    let suppressed = lines
        .iter()
        .filter_map(|line| line.split_once("\"suppressed\":")?.1.trim_end_matches('}').parse::<u64>().ok());
    assert_eq!(told + suppressed.sum::<u64>(), REFUSED, "{text}");
    assert!(told < REFUSED / 2, "{told}");
    assert!(text.lines().all(|line| line.starts_with("{\"time\":\"20") && line.ends_with('}')), "{text}");
    assert!(text.contains("setting") && !text.contains("stopping"), "levels mean nothing: {text}");
    for secret in ["the-password", "a-wrong-password", "the-key", "the-value", "the-option"] {
        assert!(!text.contains(secret), "{secret} is in the log: {text}");
    }
}

/// O7: a log file that cannot be opened, or not be written to, keeps nobody from being served, and is told where somebody looks.
#[test]
fn a_log_file_that_cannot_be_written_holds_up_nobody() {
    let scratch = Scratch::new("no-log");
    let Some(cpus) = super::cpus(1) else { return };
    let flags = ["--cores", &cpus, "--memory", "128MiB", "--logfile"];
    let server = Server::start(&scratch, &[&flags[..], &["/proc/no/log"]].concat());
    assert!(server.said.contains("the log file cannot be opened") && server.said.contains("/proc/no/log"));
    assert_eq!(server.connect().ask(&["PING"]), "PONG");
    assert_eq!(server.stop().0, Some(0));

    // This one can be opened, but is always full: where the server listens, its supervisor knows.
    let path = scratch.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("it can be bound");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
    let mut command = pinion(&scratch);
    command.args(flags).arg("/dev/full").env("NOTIFY_SOCKET", &path).stderr(Stdio::piped());
    let mut server = Running(command.spawn().expect("it runs"));
    let mut message = [0; 200];
    let got = socket.recv(&mut message).expect("it is told");
    let told = String::from_utf8_lossy(&message[..got]);
    let address = told.strip_prefix("READY=1\nSTATUS=serving on ").and_then(|address| address.parse().ok());
    assert_eq!(Client::connect(address.expect("an address")).ask(&["PING"]), "PONG");
    let mut said = String::new();
    let mut errors = BufReader::new(server.0.stderr.take().expect("it is piped"));
    errors.read_line(&mut said).expect("it says text");
    server.0.kill().expect("it runs");
    errors.read_to_string(&mut said).expect("it says text");
    assert_eq!(said.matches("pinion: the log cannot be written").count(), 1, "{said}");
}
