//! `pinionctl latency` names what was planted in a real server: a stall of its disk, of one core, of one client.
//!
//! A busy machine has stalls of its own, which may hide a planted one. So nothing is asked to be fast, and each is planted until it was named.
#![expect(unsafe_code, reason = "only ptrace stops one thread of another process")]

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pinion_protocol::resp::reply::Value;
use pinion_testkit::disk::Image;
use pinion_tools::client::Client;
use pinion_tools::faults::power_cut::disk::{DEVICE, Disk};
use pinion_tools::latency::record::{REPORT, log_name};
use pinion_tools::process::{Running, Server, free_port};
use serde_json::Value as Json;

use crate::{built, oracle};

const STALL: Duration = Duration::from_millis(300);
const TRIES: usize = 30;
const TIMEOUT: Duration = Duration::from_secs(120);

/// A server of two cores, if the machine has as many.
struct Watched {
    running: Running,
    address: String,
    dir: PathBuf,
}

impl Watched {
    fn start(name: &str, disk: Option<&Disk>) -> Option<Self> {
        let (program, dir) = (built::program("pinion")?, oracle::fresh_dir(name));
        let (data_dir, port) =
            (disk.map_or(dir.clone(), Disk::path).join("data"), free_port().expect("one is free"));
        let server =
            Server { program, data_dir, port, arguments: ["--memory", "256MiB"].map(str::to_owned).into() };
        let cpus: Vec<String> =
            pinion_runtime::pin::available().iter().take(2).map(usize::to_string).collect();
        let mut running = server.start_with_log(&cpus.join(","), dir.join("log")).expect("it starts");
        running.wait_until_ready(TIMEOUT).expect("it serves");
        Some(Self { running, address: format!("127.0.0.1:{port}"), dir })
    }

    fn connect(&self) -> Client {
        Client::connect(&self.address, TIMEOUT).expect("it listens")
    }

    /// What `pinionctl latency` prints.
    fn latency(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinionctl"));
        let output =
            command.args(["latency", "--address", &self.address]).args(arguments).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("it is text")
    }

    fn plant_until_named(&self, mut plant: impl FnMut(&mut Client), is_named: impl Fn(&Json) -> bool) {
        let (mut client, mut told) = (self.connect(), Json::Null);
        for _ in 0..TRIES {
            say(&mut client, "PINION SLOWEST RESET");
            say(&mut client, "PINION STAGES RESET");
            plant(&mut client);
            told = serde_json::from_str(&self.latency(&["--json", "--since-start"])).expect("it is JSON");
            if is_named(&told) {
                return;
            }
        }
        panic!("it was not named: {told:#}");
    }

    /// The thread of this name.
    fn thread(&self, name: &str) -> Option<libc::pid_t> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.running.id())).expect("it runs");
        let is_it =
            |path: &PathBuf| std::fs::read_to_string(path.join("comm")).is_ok_and(|comm| comm.trim() == name);
        threads.flatten().map(|thread| thread.path()).find(is_it)?.file_name()?.to_str()?.parse().ok()
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        let _ = self.running.signal(rustix::process::Signal::KILL);
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

fn say(client: &mut Client, line: &str) {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    assert_eq!(client.call(&words).expect("it answers"), Value::Simple("OK".into()));
}

/// The series of a family in which something took about as long as a planted stall, or longer.
fn long<'a>(told: &'a Json, family: &str) -> Vec<&'a str> {
    let series = told["series"].as_object().expect("they have names").iter();
    let long =
        series.filter(|(_, series)| series["max_ns"].as_u64() >= Some(STALL.as_nanos() as u64 * 9 / 10));
    long.filter_map(|(name, _)| name.strip_prefix(family)).collect()
}

/// Keeps a thread of a child from running for the time of a stall.
fn hold(thread: libc::pid_t) {
    let request = |request| {
        // SAFETY: none of the three requests reads or writes memory.
        let code = unsafe { libc::ptrace(request, thread, 0usize, 0usize) };
        assert_eq!(code, 0, "ptrace: {}", std::io::Error::last_os_error());
    };
    request(libc::PTRACE_SEIZE);
    request(libc::PTRACE_INTERRUPT);
    // SAFETY: without a place for the status nothing is written.
    assert_eq!(unsafe { libc::waitpid(thread, std::ptr::null_mut(), libc::__WALL) }, thread);
    std::thread::sleep(STALL);
    request(libc::PTRACE_DETACH);
}

#[test]
fn a_stall_of_the_disk_is_named() {
    let disk = match Disk::serve(Image::default()) {
        Ok(disk) => disk,
        Err(error) => {
            return pinion_testkit::skip::not_run(&format!("cannot use {DEVICE}: {error}. Run it as root"));
        }
    };
    let Some(server) = Watched::start("stalled-disk", Some(&disk)) else { return };
    let plant = |client: &mut Client| {
        disk.trouble.delay_ms.store(STALL.as_millis() as u64, Ordering::Relaxed);
        // Whatever the answer: the clock needs the disk, too.
        client.call(&[b"SET", b"slow", b"1"]).expect("it answers");
        disk.trouble.delay_ms.store(0, Ordering::Relaxed);
    };
    server.plant_until_named(plant, |told| {
        long(told, "stage/") == ["persist", "total"] && long(told, "stall/") == ["disk"]
    });
    let slowest = server.latency(&["--slowest", "10"]);
    assert!(slowest.contains("SET slow") && slowest.contains("persist"), "{slowest}");
}

#[test]
fn a_stall_of_one_core_is_named() {
    let scope = std::fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope").unwrap_or_default();
    if pinion_runtime::pin::available().len() < 2 {
        return pinion_testkit::skip::not_run("needs 2 CPUs. Run it on a machine with more");
    }
    if matches!(scope.trim(), "2" | "3") {
        return pinion_testkit::skip::not_run("needs ptrace. Set kernel.yama.ptrace_scope to 0 or 1");
    }
    let Some(server) = Watched::start("stalled-core", None) else { return };
    let thread = server.thread("pinion-1").expect("cores have names");
    server.plant_until_named(
        |client| {
            // Both cores answer it: one that is out of use sleeps without a deadline, and misses nothing.
            say(client, "PINION STAGES RESET");
            std::thread::sleep(Duration::from_millis(1));
            hold(thread);
        },
        |told| {
            let [other, held] = [0, 1].map(|core| long(&told["cores"][core], "stall/"));
            other.is_empty() && (held == ["overslept"] || held == ["preempted"])
        },
    );
}

#[test]
fn a_stall_of_one_client_is_named_and_a_recording_is_written() {
    let Some(server) = Watched::start("stalled-client", None) else { return };
    let mut idler = server.connect();
    say(&mut idler, "CLIENT SETNAME idler");
    say(&mut idler, &format!("SET long {}", "x".repeat(1 << 20)));
    (0..32).for_each(|_| idler.push(&[b"GET", b"long"]));
    idler.flush().expect("it listens");
    server.plant_until_named(
        |_| std::thread::sleep(STALL),
        |told| told["untaken"][0]["name"] == "idler" && long(told, "stage/").is_empty(),
    );
    server.latency(&["record", "--seconds", "1", "--output", &server.dir.display().to_string()]);
    let read = |name: &str| std::fs::read_to_string(server.dir.join(name)).expect("it was written");
    assert!(read(REPORT).contains("<svg") && read(&log_name(0)).contains("#[StartTime"));
}
