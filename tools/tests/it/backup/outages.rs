//! Backups to a mock bucket that demands checksums, and fails on request.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the mock has a socket and a thread"
)]

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use super::*;

const BUSY: (u16, &str) = (503, "SlowDown");
const TIMED_OUT: (u16, &str) = (400, "RequestTimeout");
/// Not a valid response.
const BROKEN: (u16, &str) = (0, "");

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// Requests that begin with this get the `errors`, the last one first.
    failing: &'static str,
    errors: Vec<(u16, &'static str)>,
}

impl Bucket {
    fn answer(&mut self, head: &str, body: Vec<u8>) -> Result<Vec<u8>, (u16, &'static str)> {
        if let Some(error) = self.errors.pop_if(|_| head.starts_with(self.failing)) {
            return Err(error);
        }
        let target = head.split(' ').nth(1).expect("a request has a target").replace("%2F", "/");
        let key = target.trim_start_matches("/bucket/");
        if let Some(prefix) = target.split(['?', '&']).find_map(|it| it.strip_prefix("prefix=")) {
            let entry = |key| {
                format!(
                    "<Contents><Key>{key}</Key><Size>1</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
                )
            };
            let entries =
                String::from_iter(self.objects.keys().filter(|key| key.starts_with(prefix)).map(entry));
            Ok(format!("<ListBucketResult>{entries}</ListBucketResult>").into())
        } else if head.starts_with("GET") {
            self.objects.get(key).cloned().ok_or((404, "NoSuchKey"))
        } else if head.starts_with("POST") {
            self.objects.retain(|key, _| !String::from_utf8_lossy(&body).contains(key));
            Ok("<DeleteResult><Deleted><Key>any</Key></Deleted></DeleteResult>".into())
        } else if head.contains("\nx-amz-checksum-sha256:") {
            self.objects.insert(key.to_owned(), body);
            Ok(Vec::new())
        } else {
            Err((400, "InvalidRequest"))
        }
    }
}

fn serve(bucket: &Mutex<Bucket>, mut stream: &TcpStream) -> io::Result<()> {
    let (mut input, mut head) = (BufReader::new(stream), String::new());
    while input.read_line(&mut head)? > 2 {}
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; len.unwrap_or(0)];
    input.read_exact(&mut body)?;
    let (status, body) = match bucket.lock().expect("nothing panics").answer(&head, body) {
        Ok(body) => (200, body),
        Err((status, code)) => (status, format!("<Error><Code>{code}</Code></Error>").into()),
    };
    write!(
        stream,
        "HTTP/1.1 {status} X\r\nETag: \"1\"\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    )?;
    stream.write_all(&body)
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn an_outage_of_the_bucket_is_outlasted_and_is_not_damage() {
    let Some(place) = TestDirectory::new("backup-outage") else { return };
    let (listener, bucket) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Bucket>>::default());
    let (address, served) = (listener.local_addr().unwrap(), bucket.clone());
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| drop(serve(&served, &stream)))
    });
    let fail = |failing, errors: &[_]| {
        let mut bucket = bucket.lock().unwrap();
        (bucket.failing, bucket.errors) = (failing, errors.to_vec());
    };
    let mut node = place.start("data");
    write_large(&mut node.client, 10);
    let from = format!("--from s3://bucket --s3-endpoint http://{address}");
    let create = format!("backup create {} --address {}", from.replace("--from", "--to"), node.address);

    // The first failure leaves a resume record, and the others must keep it.
    for (failing, full) in [
        ("PUT /bucket/backups", ""),
        ("GET /bucket/partial", ""),
        ("GET /bucket/partial", " --full"),
        ("GET /bucket/layers", ""),
    ] {
        fail(failing, &[BUSY]);
        place.fails(&format!("{create}{full} --s3-retry-seconds 0"), "SlowDown");
    }
    // These take over 25 seconds.
    fail("PUT", &[&[BUSY; 8][..], &[(520, ""), TIMED_OUT, BROKEN]].concat());
    let report = place.says(&create, "resuming backup");
    assert!((0..=2).any(|rows| report.contains(&format!(": {rows} rows written"))), "{report}");

    fail("GET /bucket/layers", &[BUSY]);
    place.fails(&format!("backup verify {from} --s3-retry-seconds 0"), "The check is incomplete");
    place.assert_restores(&from, "restored", &node);

    // A system without CA certificates reaches this bucket too.
    let mut verify = place.command(&format!("backup verify {from}"));
    let output = verify.env("SSL_CERT_FILE", "/dev/null").env_remove("SSL_CERT_DIR").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    bucket.lock().unwrap().objects.retain(|key, _| !key.ends_with(".values"));
    place.fails(&format!("backup verify {from}"), "cannot be restored");
}
