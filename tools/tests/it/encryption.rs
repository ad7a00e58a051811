//! Encryption at rest with a real server and the real tools.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use pinion_protocol::resp::reply::Value;
use pinion_tools::client::Client;
use pinion_tools::cluster::survey::within;
use pinion_tools::process::{Running, Server, free_port};
use rustix::process::Signal;

use crate::discard::contents;
use crate::{built, oracle};

const TIMEOUT: Duration = Duration::from_secs(60);
const SECONDS: u64 = 60;
const MARKER: &str = "s3cr3t";

struct Store {
    dir: PathBuf,
    program: PathBuf,
    key_file: String,
    data: String,
    port: u16,
}

fn pinionctl(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(env!("CARGO_BIN_EXE_pinionctl")).args(arguments).output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Runs `pinionctl key`, and returns the first word of its output, which is a key id.
fn key(arguments: &[&str]) -> String {
    pinionctl(&[&["key"], arguments].concat())
        .expect("it succeeds")
        .split_whitespace()
        .next()
        .expect("it prints")
        .to_owned()
}

fn call(client: &mut Client, words: &[&str]) -> Value {
    let reply =
        client.call(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()).expect("it answers");
    assert!(!matches!(reply, Value::Error(_)), "{}: {reply:?}", words[0]);
    reply
}

/// Whether a file with this suffix has contents. Files may come and go meanwhile.
fn is_written(path: &Path, suffix: &str) -> bool {
    let mut within = std::fs::read_dir(path).into_iter().flatten().flatten();
    path.to_string_lossy().ends_with(suffix) && path.metadata().is_ok_and(|file| file.len() > 0)
        || within.any(|entry| is_written(&entry.path(), suffix))
}

impl Store {
    fn new(name: &str) -> Option<Self> {
        let (dir, program) = (oracle::fresh_dir(name), built::program("pinion")?);
        let [key_file, data] = ["keys", "data"].map(|name| dir.join(name).display().to_string());
        Some(Self { dir, program, key_file, data, port: free_port().expect("a port is free") })
    }

    fn start(&self, key_file: Option<&str>) -> Result<(Running, Client), String> {
        let flag = key_file.into_iter().flat_map(|file| ["--encryption-key-file", file]);
        let arguments =
            ["--memory", "128MiB", "--groups", "2"].into_iter().chain(flag).map(str::to_owned).collect();
        let server = Server {
            program: self.program.clone(),
            data_dir: self.data.clone().into(),
            port: self.port,
            arguments,
        };
        let mut running = server.start(&pinion_runtime::pin::available()[0].to_string()).expect("it starts");
        running.wait_until_ready(TIMEOUT).map_err(|error| error.to_string())?;
        Ok((running, Client::connect(("127.0.0.1", self.port), TIMEOUT).expect("it listens")))
    }

    /// Writes markers until tables, blob files, the log and the load history have them.
    fn fill(&self, client: &mut Client) {
        let has = |suffix: &str| {
            is_written(Path::new(&self.data), suffix).then_some(()).ok_or(format!("no {suffix}"))
        };
        call(client, &["SET", "s3cr3t-key", "s3cr3t-value"]);
        call(client, &["SET", "s3cr3t-large", &large()]);
        call(client, &["HSET", "s3cr3t-hash", "s3cr3t-field", &large()[..2_000]]);
        call(client, &["SCRIPT", "LOAD", "return 's3cr3t-script'"]);
        call(client, &["PINION", "FLUSH"]);
        let load_until_stored = || {
            (0..500).for_each(|_| client.push(&[b"GET", b"s3cr3t-hot"]));
            client.flush().expect("it listens");
            (0..500).for_each(|_| _ = client.reply().expect("it answers"));
            has(".blobs").and_then(|()| has("traffic-0000"))
        };
        within(SECONDS, load_until_stored).expect("it happens in time");
        call(client, &["SET", "s3cr3t-logged", "s3cr3t-logged-value"]);
    }

    fn files_with_markers(&self) -> String {
        let files = contents(Path::new(&self.data)).into_iter();
        files
            .filter(|(_, bytes)| memchr::memmem::find(bytes, MARKER.as_bytes()).is_some())
            .map(|(path, _)| path + "\n")
            .collect()
    }

    fn await_status(&self, expected: &str) {
        let address = format!("127.0.0.1:{}", self.port);
        let status = || pinionctl(&["key", "status", "--address", &address]);
        within(SECONDS, || {
            status().and_then(|text| if text.contains(expected) { Ok(()) } else { Err(text) })
        })
        .expect("it happens in time");
    }

    fn reload(&self, server: &Running, expected: &str) {
        server.signal(Signal::HUP).expect("it runs");
        let log = || std::fs::read_to_string(self.dir.join("data.log")).expect("it has a log");
        within(SECONDS, || if log().contains(expected) { Ok(()) } else { Err(log()) })
            .expect("it happens in time");
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// A value that still needs a blob file after compression.
fn large() -> String {
    let mut rng = fastrand::Rng::with_seed(1);
    (0..500).map(|_| format!("{MARKER}{}", rng.u64(..))).collect()
}

fn assert_values(client: &mut Client) {
    let expected = ["s3cr3t-value", &large(), "s3cr3t-logged-value"];
    for (key, value) in ["s3cr3t-key", "s3cr3t-large", "s3cr3t-logged"].into_iter().zip(expected) {
        assert_eq!(call(client, &["GET", key]), Value::Bulk(Some(value.into())));
    }
    assert_eq!(call(client, &["HSTRLEN", "s3cr3t-hash", "s3cr3t-field"]), Value::Int(2_000));
}

/// D9: no marker is in any file, and neither the server nor a tool goes on without the key.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn encrypted_store_shows_no_marker_and_opens_only_with_its_key() {
    let Some(store) = Store::new("encrypted") else { return };
    let (file, data, other) = (&*store.key_file, &*store.data, &*format!("{}-other", store.key_file));
    let id = key(&["create", file]);
    key(&["create", other]);
    let (server, mut client) = store.start(Some(file)).unwrap();
    store.fill(&mut client);
    server.kill().expect("it ran");
    assert_eq!(store.files_with_markers(), "");

    let without_lock =
        || contents(Path::new(data)).into_iter().filter(|(path, _)| !path.ends_with(pinion_node::LOCK_FILE));
    let before: Vec<_> = without_lock().collect();
    let no_file = format!("encrypted with key {id}, but no key file was given");
    let wrong_file = format!("encrypted with key {id}, which is not in the key file");
    for (key_file, why) in
        [(None, &*no_file), (Some(other), &wrong_file), (Some(data), "cannot read the key file")]
    {
        let refusal = store.start(key_file).err().expect("it refuses");
        assert!(refusal.contains(why), "{refusal}");
    }
    let tools: [&[&str]; 6] = [
        &["log", "verify", data],
        &["log", "dump", data, "--values"],
        &["table", "verify", data],
        &["table", "dump", data, "--values"],
        &["discard", data],
        &["recover", data, "--dry-run"],
    ];
    for tool in tools {
        let refusal = pinionctl(tool).unwrap_err();
        assert!(refusal.contains(&no_file) && !refusal.contains("BAD"), "{tool:?}: {refusal}");
        let text = pinionctl(&[tool, &["--encryption-key-file", file]].concat()).unwrap();
        assert!(tool[1] != "dump" || text.contains(&large()), "{tool:?}");
    }
    assert!(without_lock().eq(before), "a refusal has changed files");
    assert_values(&mut store.start(Some(file)).unwrap().1);
}

/// D9: a conversion removes the markers that a plain store has in every kind of file.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn plain_store_is_converted_and_its_key_rotates_online() {
    let Some(store) = Store::new("converted") else { return };
    let (server, mut client) = store.start(None).unwrap();
    store.fill(&mut client);
    server.kill().expect("it ran");
    let exposed = store.files_with_markers();
    let kinds = [".table", ".blobs", "MANIFEST", "segment-", "traffic-"];
    assert!(kinds.iter().all(|kind| exposed.contains(kind)), "{exposed}");

    let file = &*store.key_file;
    let old = key(&["create", file]);
    let (server, mut client) = store.start(Some(file)).unwrap();
    store.await_status(&format!("all data is under key {old}"));
    assert_eq!(store.files_with_markers(), "");

    let new = key(&["add", file]);
    key(&["use", file, &new]);
    let both = std::fs::read(file).expect("it is there");
    key(&["remove", file, &old]);
    store.reload(&server, &format!("key {old} was removed, but stored data still needs it"));
    std::fs::write(file, both).expect("it is writable");
    store.reload(&server, &format!("new data is encrypted with key {new}"));
    assert_values(&mut client);
    store.await_status(&format!("all data is under key {new}"));
    key(&["remove", file, &old]);
    store.reload(&server, &format!("(keys loaded: {new})"));
    server.kill().expect("it ran");
    assert_eq!(store.files_with_markers(), "");
    assert_values(&mut store.start(Some(file)).unwrap().1);
}

#[test]
fn key_commands_never_lose_a_key() {
    let Some(store) = Store::new("key-commands") else { return };
    let file = &*store.key_file;
    let first = key(&["create", file]);
    let second = key(&["add", file]);
    let before = std::fs::read(file).expect("it is there");
    for (arguments, why) in [
        (&["create", file][..], "exists"),
        (&["remove", file, &first], "is the current"),
        (&["use", file, "00000001"], "has no key 00000001"),
        (&["use", file, "new"], "8 hexadecimal digits"),
    ] {
        let refusal = pinionctl(&[&["key"], arguments].concat()).unwrap_err();
        assert!(refusal.contains(why), "{refusal}");
    }
    assert_eq!(std::fs::read(file).expect("it is there"), before);
    key(&["remove", file, &second]);
    for (file, id) in [(file, &first), (&format!("{file}.removed-{second}"), &second)] {
        assert_eq!(pinionctl(&["key", "list", file]), Ok(format!("{id} current\n")));
        assert_eq!(std::fs::metadata(file).expect("it is there").permissions().mode() & 0o777, 0o600);
    }
}
