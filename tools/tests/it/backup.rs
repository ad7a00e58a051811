//! `pinionctl backup` with real servers.

mod bank;
mod bucket;
mod files;
mod mishaps;
mod outages;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use pinion_protocol::resp::reply::Value;
use pinion_tools::client::Client;
use pinion_tools::cluster::survey::within;
use pinion_tools::faults::site::START;
use pinion_tools::process::{Running, Server, free_port};

use crate::{built, oracle};

/// A child process that is killed when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A directory in which servers and tools run.
struct TestDirectory {
    dir: PathBuf,
    program: PathBuf,
}

/// A single server, with a connection.
struct Node {
    client: Client,
    address: String,
    _running: Running,
}

impl TestDirectory {
    fn new(name: &str) -> Option<Self> {
        Some(Self { program: built::program("pinion")?, dir: oracle::fresh_dir(name) })
    }

    fn try_start(&self, data_dir: &str, more: &[&str]) -> std::io::Result<Node> {
        let (port, arguments) = (free_port()?, [&["--memory", "256MiB"], more].concat());
        let arguments = arguments.into_iter().map(str::to_owned).collect();
        let server =
            Server { program: self.program.clone(), data_dir: self.dir.join(data_dir), port, arguments };
        let mut running = server.start(&pinion_runtime::pin::available()[0].to_string())?;
        running.wait_until_ready(START)?;
        let address = format!("127.0.0.1:{port}");
        Ok(Node { client: Client::connect(&address, START)?, address, _running: running })
    }

    fn start(&self, data_dir: &str) -> Node {
        self.try_start(data_dir, &[]).expect("it starts")
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinionctl"));
        command.args(line.split(' ')).current_dir(&self.dir);
        command.envs([
            ("AWS_ACCESS_KEY_ID", "test-user"),
            ("AWS_SECRET_ACCESS_KEY", "test-secret"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ]);
        command
    }

    fn output(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Runs `pinionctl`, which must succeed and say `words`.
    #[track_caller]
    fn says(&self, line: &str, words: &str) -> String {
        let text = self.output(line).unwrap_or_else(|why| panic!("{line} failed: {why}"));
        assert!(text.contains(words), "{line}: {words:?} is missing in: {text}");
        text
    }

    #[track_caller]
    fn fails(&self, line: &str, words: &str) {
        let text = self.output(line).expect_err(line);
        assert!(text.contains(words), "{line}: {words:?} is missing in: {text}");
    }

    /// Starts `pinionctl`. Its messages go to a file.
    fn spawn(&self, line: &str, log: &str) -> Process {
        let log = std::fs::File::create(self.dir.join(log)).expect("the log is writable");
        Process(self.command(line).stdout(Stdio::null()).stderr(log).spawn().expect("it starts"))
    }

    /// Waits until a log has `count` lines with `words`, and returns the last of them.
    fn await_line(&self, log: &str, words: &str, count: usize) -> String {
        let look = || {
            let text = std::fs::read_to_string(self.dir.join(log)).expect("the log is readable");
            let line = text
                .split_inclusive('\n')
                .filter(|line| line.contains(words) && line.ends_with('\n'))
                .nth(count - 1);
            line.map(str::to_owned).ok_or(text)
        };
        within(60, look).expect("the line appears")
    }

    /// Restores into a new directory, and compares the result with a server.
    #[track_caller]
    fn assert_restores(&self, flags: &str, data_dir: &str, original: &Node) -> Node {
        self.says(&format!("backup restore {flags} --data-dir {data_dir} --groups 3"), "restored");
        let restored = self.start(data_dir);
        self.says(
            &format!("compare --old {} --address {}", original.address, restored.address),
            "no differences",
        );
        restored
    }
}

impl Drop for TestDirectory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// Sends a command until it is not refused.
#[track_caller]
fn call(client: &mut Client, line: &str) -> Value {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let attempt = || match client.call(&words).expect("it answers") {
        Value::Error(text) => Err(text),
        reply => Ok(reply),
    };
    within(30, attempt).expect("it succeeds in the end")
}

/// All files below a directory, in order.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries =
        std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("it is listed").path());
    let mut paths: Vec<_> =
        entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    paths.sort();
    paths
}

/// Writes values of 1 MiB that do not compress, so that they need several chunks.
fn write_large(client: &mut Client, count: u64) {
    for number in 0..count {
        let mut value = vec![0; 1 << 20];
        fastrand::Rng::with_seed(number).fill(&mut value);
        let reply = client.call(&[b"SET", format!("large:{number}").as_bytes(), &value]);
        assert_eq!(reply.expect("it answers"), Value::Simple("OK".into()));
    }
}
