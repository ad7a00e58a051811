//! Servers started for a test.

#![expect(clippy::disallowed_types, reason = "a free port is found by taking one")]
#![expect(clippy::disallowed_methods, reason = "what a real server prints goes to a real file")]

use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

const REDIS: &str = "/usr/bin/redis-server";
/// The file with what a server prints, and how much of it a failing test shows.
const OUTPUT: &str = "output";
const SHOWN_BYTES_MAX: usize = 12_000;

/// A directory of one test, removed at its end.
pub(super) struct Scratch(PathBuf);

impl Scratch {
    /// An empty one.
    pub(super) fn new(name: &str) -> Scratch {
        let at = std::env::temp_dir().join(format!("pinion-oracle-{name}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&at);
        std::fs::create_dir_all(&at).expect("a directory can be made");
        Scratch(at)
    }

    /// Where it is.
    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// What `program --version` prints.
fn version_of(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output().expect("the program runs");
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

/// A server; it ends with the test.
pub(super) struct Server {
    child: Child,
    pub(super) address: SocketAddr,
    /// Holds what it prints.
    output: Scratch,
}

impl Server {
    /// The oracle; nothing where it is not installed.
    pub(super) fn redis(arguments: &[&str]) -> Option<Server> {
        if !Path::new(REDIS).exists() {
            pinion_testkit::skip::not_run(&format!(
                "needs {REDIS}. On Debian 12: apt-get install redis-server"
            ));
            return None;
        }
        let version = version_of(Path::new(REDIS));
        if !version.contains("v=7.0.15 ") {
            pinion_testkit::skip::not_run(&format!(
                "needs Redis 7.0.15 of Debian 12, but {REDIS} is {version}"
            ));
            return None;
        }
        Some(Server::redis_at(Path::new(REDIS), arguments))
    }

    /// The first program in `PATH` with this name and this minor version.
    pub(super) fn on_path(name: &str, version: &str) -> Server {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let program = std::env::split_paths(&path)
            .map(|dir| dir.join(name))
            .find(|program| program.is_file() && version_of(program).contains(&format!(" v={version}.")))
            .unwrap_or_else(|| panic!("no {name} {version} is in PATH; the stage of `.ci/run` installs one"));
        Server::redis_at(&program, &[])
    }

    /// A Redis server of any version.
    fn redis_at(program: &Path, arguments: &[&str]) -> Server {
        Server::start(|address| {
            let mut command = Command::new(program);
            // SORT ALPHA follows the locale.
            command.env("LC_ALL", "C");
            command.args(["--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--daemonize", "no"]);
            // Redis ends the timeouts of blocking commands only on the ticks of this timer.
            command.args(["--hz", "500"]);
            command.args(["--port", &address.port().to_string()]).args(arguments);
            command
        })
    }

    /// Pinion, with its data in `scratch`. `PINION_ORACLE_SERVER` can name another build of it.
    pub(super) fn pinion(scratch: &Scratch, flags: &[&str]) -> Server {
        let program = std::env::var_os("PINION_ORACLE_SERVER").unwrap_or(env!("CARGO_BIN_EXE_pinion").into());
        Server::start(|address| {
            let mut command = Command::new(&program);
            let is_setting = |name: &String| {
                name.starts_with("PINION_")
                    && !["PINION_PLANTED", "PINION_IO_BACKEND"].contains(&name.as_str())
            };
            for name in std::env::vars().map(|(name, _)| name).filter(is_setting) {
                command.env_remove(name);
            }
            command.arg("--data-dir").arg(scratch.path().join("data"));
            command.args(["--port", &address.port().to_string()]).args(flags);
            command
        })
    }

    /// Sends SIGKILL.
    pub(super) fn kill(&mut self) {
        self.child.kill().expect("it runs");
    }

    /// Waits for the end of the process, and returns whether it succeeded.
    pub(super) fn wait(&mut self) -> bool {
        self.child.wait().expect("it is our child").success()
    }

    /// Starts a server on a free port and waits until it answers.
    pub(super) fn start(command: impl Fn(SocketAddr) -> Command) -> Server {
        for _ in 0..5 {
            let free = TcpListener::bind("127.0.0.1:0").expect("loopback is there");
            let address = free.local_addr().expect("it is bound");
            drop(free);
            let output = Scratch::new(&format!("output-{}", address.port()));
            let file = File::create(output.path().join(OUTPUT)).expect("a file can be made");
            let same = file.try_clone().expect("it is open");
            let child = command(address).stdout(file).stderr(same).spawn();
            let mut server = Server { child: child.expect("the server is installed"), address, output };
            if server.answers() {
                return server;
            }
        }
        panic!("the server does not start");
    }

    /// Waits until it answers; false if it ended, as it does when somebody else took the port.
    fn answers(&mut self) -> bool {
        for _ in 0..2000 {
            if self.child.try_wait().expect("it is our child").is_some() {
                return false;
            }
            // A socket that only tests whether the port is free can accept the connection, and then resets it.
            let ping = |mut stream: TcpStream| {
                stream.set_read_timeout(Some(std::time::Duration::from_secs(20)))?;
                stream.write_all(b"PING\r\n")?;
                stream.read_exact(&mut [0])
            };
            if TcpStream::connect(self.address).and_then(ping).is_ok() {
                return true;
            }
            std::thread::park_timeout(std::time::Duration::from_millis(10));
        }
        false
    }
}

impl Drop for Server {
    /// A test that fails shows how its servers fared: the oracle has defects of its own.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let said = std::fs::read(self.output.path().join(OUTPUT)).unwrap_or_default();
            let said = String::from_utf8_lossy(&said[..said.len().min(SHOWN_BYTES_MAX)]);
            println!("the server at {} ({:?}) said:\n{said}", self.address, self.child.try_wait());
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
