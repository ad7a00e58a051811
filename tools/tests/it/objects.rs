//! The object files of a real server, on a disk that loses power or fills up.
#![expect(clippy::disallowed_types, reason = "these tests are clients of a real server")]

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use pinion_testkit::disk::{Image, PATTERNS, Pattern};
use pinion_tools::faults::power_cut::disk::{DEVICE, Dark, Disk};
use pinion_tools::process::{Running, Server, free_port};

use crate::{built, oracle};

const TIMEOUT: Duration = Duration::from_secs(120);

/// A client of the S3 gateway on this port.
#[derive(Clone, Copy)]
struct S3(u16);

/// Every third object has two chunks.
fn content(object: u64) -> Vec<u8> {
    let mut bytes = vec![0; if object % 3 == 1 { 1_100_000 } else { 20_000 }];
    fastrand::Rng::with_seed(object).fill(&mut bytes);
    bytes
}

impl S3 {
    /// Returns the status and the body of the response.
    fn ask(self, method: &str, key: &str, body: &[u8]) -> io::Result<(u16, Vec<u8>)> {
        let (mut stream, mut response) = (TcpStream::connect(("127.0.0.1", self.0))?, Vec::new());
        stream.set_read_timeout(Some(TIMEOUT))?;
        let head = format!(
            "{method} /data/{key} HTTP/1.1\r\nHost: localhost\r\nAuthorization: any\r\n\
             Connection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat())?;
        stream.read_to_end(&mut response)?;
        let end = memchr::memmem::find(&response, b"\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let status = String::from_utf8_lossy(&response[9..12]).parse().map_err(io::Error::other)?;
        Ok((status, response.split_off(end + 4)))
    }

    fn put(self, object: u64) -> Option<u16> {
        self.ask("PUT", &object.to_string(), &content(object)).ok().map(|(status, _)| status)
    }

    /// Whether an object exists. If so, it must be whole.
    fn has(self, object: u64) -> bool {
        let (status, body) = self.ask("GET", &object.to_string(), b"").expect("the server answers");
        assert!(status == 404 || body == content(object), "object {object} is damaged: status {status}");
        status == 200
    }
}

fn wait_until(what: &str, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

struct Machine {
    running: Running,
    disk: Disk,
    s3: S3,
    log_dir: PathBuf,
}

impl Machine {
    fn start(name: &str, image: Image) -> Option<Self> {
        let skip = |error: &io::Error| {
            pinion_testkit::skip::not_run(&format!("cannot use {DEVICE}: {error}. Run it as root"));
        };
        let (program, disk) = (built::program("pinion")?, Disk::serve(image).inspect_err(skip).ok()?);
        let [port, s3_port] = [(); 2].map(|()| free_port().expect("a port is free"));
        let arguments =
            ["--memory", "256MiB", "--groups", "1", "--s3-port", &s3_port.to_string()].map(str::to_owned);
        let server =
            Server { program, data_dir: disk.path().join("data"), port, arguments: arguments.into() };
        let (cpu, log_dir, s3) = (pinion_runtime::pin::available()[0], oracle::fresh_dir(name), S3(s3_port));
        let mut running = server.start_with_log(&cpu.to_string(), log_dir.join("log")).expect("it starts");
        running.wait_until_ready(TIMEOUT).expect("it serves");
        wait_until("the bucket exists", || matches!(s3.ask("PUT", "", b""), Ok((200 | 409, _))));
        Some(Self { running, disk, s3, log_dir })
    }

    fn cut_power(self, pattern: Pattern, seed: u64) -> Image {
        let Dark { mut image, device, root: _root } = self.disk.cut();
        self.running.kill_and(|| drop(device)).expect("it was running");
        std::fs::remove_dir_all(self.log_dir).expect("it exists");
        image.lose_power(pattern, seed);
        image
    }
}

/// D1: an interrupted upload is either whole or absent.
#[test]
fn acknowledged_objects_survive_power_cuts() {
    let Some(mut machine) = Machine::start("object-power", Image::default()) else { return };
    let (mut rng, mut stored, mut first) =
        (fastrand::Rng::with_seed(pinion_testkit::seeds::seed(1)), Vec::new(), 0);
    for pattern in PATTERNS {
        let (s3, (sender, acknowledged)) = (machine.s3, mpsc::channel());
        let uploader = std::thread::spawn(move || {
            (first..u64::MAX).find(|&object| s3.put(object) != Some(200) || sender.send(object).is_err())
        });
        stored.extend([(); 3].map(|()| acknowledged.recv().expect("uploads succeed")));
        std::thread::sleep(Duration::from_micros(rng.u64(..20_000)));
        let image = machine.cut_power(pattern, rng.u64(..));
        let interrupted = uploader.join().unwrap().unwrap();
        machine = Machine::start("object-power", image).unwrap();
        stored.extend(acknowledged.iter().chain(machine.s3.has(interrupted).then_some(interrupted)));
        assert_eq!(stored.iter().find(|object| !machine.s3.has(**object)), None, "lost with {pattern:?}");
        first = interrupted + 1;
    }
    machine.cut_power(Pattern::Nothing, 0);
}

#[test]
fn a_full_disk_refuses_uploads_and_keeps_its_objects() {
    let Some(machine) = Machine::start("object-space", Image::default()) else { return };
    let s3 = machine.s3;
    assert_eq!(s3.put(0), Some(200));
    machine.disk.trouble.is_full.store(true, Ordering::Relaxed);
    let (status, body) = s3.ask("PUT", "0", &content(2)).unwrap();
    let text = String::from_utf8_lossy(&body);
    assert!(status == 503 && text.contains("space"), "{status}: {text}");
    assert_eq!(s3.put(2), Some(503));
    assert!(s3.has(0) && !s3.has(2));
    machine.disk.trouble.is_full.store(false, Ordering::Relaxed);
    wait_until("uploads work again", || s3.put(1) == Some(200));
    let machine = Machine::start("object-space", machine.cut_power(Pattern::Nothing, 0)).unwrap();
    assert_eq!([0, 1, 2].map(|object| machine.s3.has(object)), [true, true, false]);
    machine.cut_power(Pattern::Nothing, 0);
}

fn missing_copies(port: u16) -> io::Result<bool> {
    let (mut stream, mut info) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
    stream.write_all(b"INFO persistence\r\nQUIT\r\n")?;
    stream.read_to_string(&mut info)?;
    Ok(info.contains("object_copies_missing:2"))
}

/// D1
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_stopped_node_with_the_only_copies_leaves_only_if_they_are_given_up() {
    let (Some(program), Some(tool)) = (built::program("pinion"), built::program("pinionctl")) else { return };
    let (dir, cpu) = (oracle::fresh_dir("object-removal"), pinion_runtime::pin::available()[0].to_string());
    let [ports, s3_ports, peers] = [(); 3].map(|()| [(); 3].map(|()| free_port().expect("a port is free")));
    let peers = peers.map(|port| format!("127.0.0.1:{port}"));
    let start = |node: usize, name: &str, more: &[&str]| {
        let flags = format!("--memory 256MiB --groups 1 --s3-port {} --node {}", s3_ports[node], peers[node]);
        let list = peers.join(" ");
        let arguments = flags.split(' ').chain(["--nodes", &list]).chain(more.iter().copied());
        let (data_dir, arguments) = (dir.join(name), arguments.map(str::to_owned).collect());
        let server = Server { program: program.clone(), data_dir, port: ports[node], arguments };
        server.start_with_log(&cpu, dir.join(format!("{name}.log"))).expect("it starts")
    };
    let cluster = |words: &[&str]| {
        let mut command = std::process::Command::new(&tool);
        let output =
            command.arg("cluster").args(words).args(["--nodes", &peers[1]]).output().expect("it runs");
        (
            output.status.success(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    };
    let mut first = [0, 1, 2].map(|node| start(node, &node.to_string(), &[]));
    first.iter_mut().for_each(|node| node.wait_until_ready(TIMEOUT).expect("it serves"));
    let s3 = S3(s3_ports[0]);
    wait_until("the bucket exists", || matches!(s3.ask("PUT", "", b""), Ok((200 | 409, _))));
    wait_until("the object is stored", || s3.put(0) == Some(200));
    let members = cluster(&["members"]).1;
    let id = &members.lines().find(|line| line.contains(&peers[0])).expect("it is listed")[..12];
    first.into_iter().for_each(|node| node.kill().expect("it was running"));

    let others = ["1", "2"].map(|name| {
        std::fs::remove_dir_all(dir.join(name).join("objects")).expect("it exists");
        start(name.parse().unwrap(), name, &[])
    });
    wait_until("both lack the file", || ports[1..].iter().all(|port| missing_copies(*port).unwrap_or(false)));
    // It asks for as long as the tool does.
    let replacement = start(0, "new", &["--join", id]);
    let (is_removed, said) = cluster(&["remove", id]);
    assert!(!is_removed && said.contains("--lose-objects"), "{said}");
    replacement.kill().expect("it still waits");
    let (is_removed, said) = cluster(&["remove", id, "--lose-objects"]);
    assert!(is_removed, "{said}");
    others.into_iter().for_each(|node| node.kill().expect("it was running"));
    std::fs::remove_dir_all(dir).expect("it exists");
}
