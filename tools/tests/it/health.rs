//! What real servers show an operator during an outage.
#![expect(clippy::disallowed_types, reason = "the tests have sockets")]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;

use pinion_tools::cluster::nodes::Options;
use pinion_tools::cluster::survey::within;
use pinion_tools::faults::power_cut::disk::{DEVICE, Disk};
use pinion_tools::faults::site::{START, Site};
use pinion_tools::process::Running;
use rustix::process::Signal;

use crate::{built, oracle};

/// The tests watch node 0.
struct Scene {
    running: Vec<Running>,
    site: Site,
    dir: PathBuf,
}

impl Drop for Scene {
    fn drop(&mut self) {
        self.running.clear();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

#[track_caller]
fn await_text(part: &str, mut read: impl FnMut() -> String) {
    let look = || {
        let text = read();
        if text.contains(part) { Ok(()) } else { Err(text) }
    };
    within(60, look).unwrap_or_else(|text| panic!("{part:?} is missing in: {text:.4000}"));
}

impl Scene {
    fn new(nodes: u16, test: u16) -> Option<Self> {
        let (dir, server) = (oracle::fresh_dir(&format!("health-{test}")), Some(built::program("pinion")?));
        let port = 25_000 + (std::process::id() % 16) as u16 * 200 + 10 * test;
        let site =
            Site::new(&Options { nodes, port, dir: dir.clone(), memory: "128MiB".into(), server }, None);
        Some(Self { running: Vec::new(), site: site.expect("its directory can be made"), dir })
    }

    fn start(&mut self, more: &[String]) {
        let (site, flags) = (&self.site, [more, &["--admin-port=0".to_owned()]].concat());
        self.running =
            (0..site.servers.len()).map(|node| site.start(node, &flags).expect("it starts")).collect();
        self.running
            .iter_mut()
            .enumerate()
            .for_each(|(node, it)| site.wait_for(node, it).expect("it serves"));
        // The admin port opens after the client port.
        await_text("metrics on http://", || self.log());
        self.await_metric("pinion_ready 1");
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.site.servers[0].2).expect("it has a log")
    }

    fn get(&self, path: &str) -> String {
        let (log, mut text) = (self.log(), String::new());
        let address = log.split("metrics on http://").nth(1).and_then(|rest| rest.split('/').next());
        let mut stream = TcpStream::connect(address.expect("it names the port")).expect("it listens");
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n")
            .and_then(|()| stream.read_to_string(&mut text))
            .expect("it answers");
        text
    }

    fn await_metric(&self, sample: &str) {
        await_text(&format!("\n{sample}\n"), || self.get("/metrics"));
    }

    fn value(&self, metric: &str) -> f64 {
        let text = self.get("/metrics");
        text.lines().find_map(|line| line.strip_prefix(metric)?.trim().parse().ok()).expect(metric)
    }

    fn await_outage(&self, sample: &str, words: &str) {
        self.await_metric(sample);
        self.await_metric("pinion_ready 0");
        await_text(words, || self.get("/readyz").split_once(" 503 ").unwrap_or_default().1.to_owned());
        await_text(words, || self.log());
    }
}

/// O10
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn lost_members_show_in_the_health_of_the_others() {
    let Some(mut scene) = Scene::new(3, 0) else { return };
    scene.start(&[]);
    scene.await_metric("pinion_replicas_missing 0");
    scene.running[2].signal(Signal::STOP).unwrap();
    scene.await_metric("pinion_members_unreachable 1");
    await_text("true", || (1.0..=4.0).contains(&scene.value("pinion_replicas_missing")).to_string());
    scene.await_metric("pinion_ready 1");
    scene.running[1].signal(Signal::STOP).unwrap();
    scene.await_outage(r#"pinion_outage{cause="no_majority"} 1"#, "no majority");
    scene.running.iter().for_each(|it| it.signal(Signal::CONT).unwrap());
    await_text("the outage has ended", || scene.log());
    scene.await_metric("pinion_members_unreachable 0");
    assert!((1.0..scene.value("pinion_disk_size_bytes")).contains(&scene.value("pinion_disk_free_bytes")));
}

/// O10
#[test]
fn a_removal_warns_and_the_removed_node_is_not_ready() {
    let Some(mut scene) = Scene::new(3, 1) else { return };
    scene.start(&[]);
    let (id, peers) = (scene.site.info(0, "node").unwrap(), &scene.site.servers[0].0.arguments[1]);
    let run = |program: &str, flag: &str, more: &[&str]| {
        let mut command = Command::new(program);
        command.args([flag, &format!("\"$TOOL\" cluster remove {id} --nodes {peers}")]).args(more);
        command.env("TOOL", env!("CARGO_BIN_EXE_pinionctl")).env("SHELL", "/bin/sh");
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        child.stdin.take().unwrap().write_all(b"n\n")?;
        child.wait_with_output().map(|it| String::from_utf8([it.stderr, it.stdout].concat()).unwrap())
    };
    // `script` provides a terminal.
    match run("script", "-qc", &["/dev/null"]) {
        Ok(said) => {
            assert!(said.contains("of the 3 replicas") && said.contains("[y/N]"), "{said}");
            assert!(said.contains("nothing was changed"), "{said}");
            let address = format!("127.0.0.1:{}", scene.site.servers[0].0.port);
            let set = ["cluster", "settings", "replication-factor", "5", "--address", &address];
            assert!(
                Command::new(env!("CARGO_BIN_EXE_pinionctl")).args(set).output().unwrap().status.success()
            );
            await_text("leaves 2 of the 5 replicas", || run("script", "-qc", &["/dev/null"]).unwrap());
        }
        Err(error) => pinion_testkit::skip::not_run(&format!("cannot run `script` of util-linux: {error}")),
    }
    let said = run("sh", "-c", &[]).unwrap();
    assert!(said.contains("leaves 2 of the") && said.contains("was removed"), "{said}");
    scene.await_outage(r#"pinion_outage{cause="removed"} 1"#, "was removed from the cluster");
}

/// O10
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_hung_or_full_disk_shows_in_the_health() {
    let Some(mut scene) = Scene::new(1, 2) else { return };
    let disk = match Disk::serve(Default::default()) {
        Ok(disk) => disk,
        Err(error) => {
            return pinion_testkit::skip::not_run(&format!("cannot use {DEVICE}: {error}. Run it as root"));
        }
    };
    let trouble = disk.trouble.clone();
    scene.site.put_on(0, disk);
    // Without --nodes and --node, it is a single server.
    scene.site.servers[0].0.arguments.drain(..4);
    scene.start(&["--request-timeout=2000".to_owned()]);
    let mut client = scene.site.connect(0, START).unwrap();
    trouble.delay_ms.store(12_000, Ordering::Relaxed);
    client.push(&[b"SET", b"a", b"1"]);
    client.flush().unwrap();
    scene.await_outage(r#"pinion_outage{cause="hung_disk"} 1"#, "the disk does not complete");
    await_text("true", || (scene.value("pinion_disk_stalled_seconds") > 1.0).to_string());
    let reply = format!("{:?}", client.reply().unwrap());
    assert!(reply.contains("UNKNOWN") || reply.contains("TRYAGAIN"), "{reply}");
    trouble.delay_ms.store(0, Ordering::Relaxed);
    scene.await_metric("pinion_ready 1");

    trouble.is_full.store(true, Ordering::Relaxed);
    let mut keys = 0_u64..;
    let mut set = || client.call(&[b"SET", &keys.next().unwrap().to_le_bytes(), &vec![1; 1 << 20]]).unwrap();
    await_text("NOSPACE", || format!("{:?}", set()));
    scene.await_outage(r#"pinion_cores_without_space{core="0"} 1"#, "the disk is full");
}

#[test]
fn the_expiry_of_a_certificate_is_announced_until_its_renewal() {
    let Some(mut scene) = Scene::new(1, 3) else { return };
    let (dir, key) = (scene.dir.clone(), rcgen::KeyPair::generate().unwrap());
    std::fs::write(dir.join("key"), key.serialize_pem()).unwrap();
    let issue = |days: u64| {
        let expiry = rustls::pki_types::UnixTime::now().as_secs() + days * 86_400 - 1;
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(expiry);
        std::fs::write(dir.join("cert"), params.self_signed(&key).unwrap().pem()).unwrap();
        format!(r#"pinion_certificate_expiry_timestamp_seconds{{setting="nodes-tls-cert-file"}} {expiry}"#)
    };
    let soon = issue(20);
    let files = [("cert", "cert"), ("key", "key"), ("ca-cert", "cert")];
    scene.start(&files.map(|(flag, file)| format!("--nodes-tls-{flag}-file={}", dir.join(file).display())));
    scene.await_metric(&soon);
    await_text("nodes-tls-cert-file expires within 20 days", || scene.log());
    let renewed = issue(365);
    scene.running[0].signal(Signal::HUP).unwrap();
    scene.await_metric(&renewed);
    assert_eq!(scene.log().matches("Renew it").count(), 1);
}

#[test]
fn the_admin_port_uses_tls_and_follows_a_renewal() {
    let Some(mut scene) = Scene::new(1, 4) else { return };
    let [cert, key] = ["cert", "key"].map(|name| scene.dir.join(name));
    let issue = || {
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(&cert, issued.cert.pem()).unwrap();
        std::fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
        let tls = pinion_bench::tls::Tls { cacert: Some(cert.clone()), ..Default::default() };
        tls.dialer("127.0.0.1:0").unwrap().unwrap()
    };
    let first = issue();
    let mut flags =
        Vec::from(["--admin-port=0", "--admin-tls=yes", "--tls-auth-clients=no"].map(String::from));
    flags
        .extend([format!("--tls-cert-file={}", cert.display()), format!("--tls-key-file={}", key.display())]);
    scene.running.push(scene.site.start(0, &flags).unwrap());
    await_text("ready on", || scene.log());
    let log = scene.log();
    let address = log.split("metrics on https://").nth(1).unwrap().split('/').next().unwrap();
    let get = |dialer: &pinion_bench::tls::Dialer| {
        let session = dialer.begin().unwrap();
        let (mut stream, mut text) =
            (rustls::StreamOwned::new(session, TcpStream::connect(address).unwrap()), String::new());
        let result =
            stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n").and_then(|()| stream.read_to_string(&mut text));
        format!("{text} {result:?}")
    };
    await_text("200 OK", || get(&first));
    let second = issue();
    assert!(get(&second).contains("InvalidCertificate"));
    scene.running[0].signal(Signal::HUP).unwrap();
    await_text("200 OK", || get(&second));
}
