//! S3 objects beside crashes, hand-overs, splits of their routes, lifecycle rules and a rotation of the encryption key.

use bytes::Bytes;
use futures_util::future::{Either, join3};
use http_body_util::{BodyExt as _, Full};
use pinion_gateway::Server;
use pinion_gateway::access::Open;
use pinion_gateway::blobs::memory::Network;
use pinion_gateway::s3::S3;

use super::*;

const COUNTERS: usize = 6;
/// The objects that only the rotation touches.
const KEPT: u64 = 20;
/// Long enough for the grace period and both phases of the collector. Each phase can wait for a round of 24 seconds.
const COLLECTION_MS: u64 = 60_000;

struct Answer {
    status: u16,
    etag: String,
    body: Bytes,
}

/// The bounds of a counter in real time.
#[derive(Debug, Default)]
struct Counter {
    /// The highest value that a finished request has read or written.
    seen: Cell<u64>,
    /// The increments that were acknowledged.
    acknowledged: Cell<u64>,
    /// The increments that have begun and were not refused.
    possible: Cell<u64>,
}

/// Two of three values are blobs, and the third is stored in its record.
fn content_of(count: u64) -> Vec<u8> {
    count.to_be_bytes().repeat(if count % 3 == 1 { 1 } else { 1100 })
}

async fn ask_s3(s3: &Rc<S3>, method: &str, path: &str, header: Option<[&str; 2]>, body: Vec<u8>) -> Answer {
    let mut head = hyper::Request::builder().method(method).uri(format!("/counters/{path}"));
    head = head.header("host", "localhost").header("authorization", "any");
    if let Some([name, value]) = header {
        head = head.header(name, value);
    }
    let (head, body) =
        s3.handle(head.body(Full::new(Bytes::from(body))).expect("it is valid")).await.into_parts();
    let etag = head.headers.get("etag").and_then(|etag| etag.to_str().ok()).unwrap_or_default().to_owned();
    Answer {
        status: head.status.as_u16(),
        etag,
        body: body.collect().await.expect("it is one piece").to_bytes(),
    }
}

impl Counter {
    /// Reads and checks the value, and returns it with its ETag. `None` if the cluster is unavailable.
    async fn read(&self, s3: &Rc<S3>, path: &str) -> Option<(u64, String)> {
        let least = self.seen.get().max(self.acknowledged.get());
        let Answer { status, etag, body } = ask_s3(s3, "GET", path, None, Vec::new()).await;
        if status >= 500 {
            return None;
        }
        assert_eq!(status, 200, "{body:?}");
        let count = u64::from_be_bytes(*body.first_chunk().expect("it has a number"));
        assert!((least..=self.possible.get()).contains(&count), "{count} was read after {least}: {self:?}");
        assert!(body == content_of(count), "the content of {count} is damaged");
        self.seen.update(|seen| seen.max(count));
        Some((count, etag))
    }

    async fn increment(&self, s3: &Rc<S3>, path: &str) {
        let Some((count, etag)) = self.read(s3, path).await else { return };
        self.possible.update(|possible| possible + 1);
        match ask_s3(s3, "PUT", path, Some(["if-match", &etag]), content_of(count + 1)).await.status {
            200 => {
                self.acknowledged.update(|acknowledged| acknowledged + 1);
                self.seen.update(|seen| seen.max(count + 1));
            }
            412 | 503 => self.possible.update(|possible| possible - 1),
            other => assert_eq!(other, 500),
        }
    }
}

#[test]
fn s3_objects_are_linearizable_and_keep_their_blobs_under_faults() {
    let (world, network) = (World::new(620), Network::new(3));
    let blobs = [0, 1, 2].map(|node: usize| network.start(node as u64, world.store(node)));
    let nodes = [0, 1, 2].map(|node: usize| {
        S3::new(world.store(node), blobs[node].clone(), Vec::new(), Box::new(Open), Box::new(|_, _, _| {}))
    });
    nodes.iter().for_each(|s3| s3.ordered.piece_records.set(4));
    let (clock, counters) = (world.store(0), <[Counter; COUNTERS]>::default());
    let create = async |node: usize, path: &str, body: Vec<u8>| {
        while ask_s3(&nodes[node], "PUT", path, None, body.clone()).await.status >= 500 {
            clock.sleep(100).await;
        }
    };
    let increment = async |node: usize| {
        while !world.is_calm.get() {
            let index = clock.random_below(COUNTERS as u64) as usize;
            counters[index].increment(&nodes[node], &index.to_string()).await;
            clock.sleep(1 + clock.random_below(20)).await;
        }
    };
    // Further objects between the counters make their routes split.
    let fill = async {
        let mut count = 0;
        while !world.is_calm.get() || count < 30 {
            create(count % 3, &format!("{}-{count}", count % COUNTERS), Vec::new()).await;
            count += 1;
            clock.sleep(20).await;
        }
        count
    };
    let verify = async || {
        for s3 in &nodes {
            for (index, counter) in counters.iter().enumerate() {
                let mut failures = 0;
                while counter.read(s3, &index.to_string()).await.is_none() {
                    failures += 1;
                    assert!(failures < 100, "counter {index} cannot be read");
                    clock.sleep(50).await;
                }
            }
        }
    };
    let work = async {
        create(0, "", Vec::new()).await;
        for index in 0..COUNTERS {
            create(index % 3, &index.to_string(), content_of(0)).await;
        }
        for index in 0..KEPT {
            create(0, &format!("kept-{index}"), content_of(3 * index)).await;
        }
        until(|| network.is_rekeyed("none").then_some(())).await;
        let old = network.files.borrow().clone();
        network.use_key(0..3, "new");
        until(|| network.files.borrow().keys().any(|file| !old.contains_key(file)).then_some(())).await;
        network.failure_percent.set(2);
        let ((), _, filled) = join3(world.disturb(), join_all((0..3).map(increment)), fill).await;
        network.failure_percent.set(0);
        until(|| network.is_rekeyed("new").then_some(())).await;
        // The blobs of refused writes stay for over a minute, so this waits only for the released ones.
        clock.sleep(COLLECTION_MS).await;
        verify().await;
        for (_, file) in old.keys() {
            // A node that has missed the deletion keeps its copy until its next pass.
            let copies = (0..3).filter(|node| network.files.borrow().contains_key(&(*node, *file))).count();
            assert!(copies < 3, "{file:x?} was not collected");
        }
        network.files.borrow_mut().retain(|file, _| !old.contains_key(file));
        for index in 0..KEPT {
            let kept = ask_s3(&nodes[2], "GET", &format!("kept-{index}"), None, Vec::new()).await;
            assert!(kept.body == content_of(3 * index), "object {index} has changed");
        }
        let listed = ask_s3(&nodes[1], "GET", "", None, Vec::new()).await.body;
        assert_eq!(
            String::from_utf8_lossy(&listed).matches("<Key>").count(),
            COUNTERS + KEPT as usize + filled
        );
        assert!(
            nodes[0].ordered.routes().await.expect("the cluster is whole").1.len() > 1,
            "no route has split"
        );
    };
    let maintain =
        join_all(nodes.iter().zip(&blobs).map(|(s3, blobs)| join(Server::maintain(&**s3), blobs.maintain())));
    drop(world.run(select(Box::pin(work), maintain)));
    assert!(counters.iter().map(|counter| counter.acknowledged.get()).sum::<u64>() > 10, "{counters:?}");
}

/// A third of the objects has no tag, a third keeps it, and a third is replaced by an object without it.
#[test]
fn a_lifecycle_rule_deletes_only_tagged_objects_under_faults() {
    const OBJECTS: usize = 600;
    const RULES: &str = "<LifecycleConfiguration><Rule><Status>Enabled</Status>\
        <Filter><Tag><Key>old</Key><Value>yes</Value></Tag></Filter>\
        <Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>";
    let (world, network) = (World::new(621), Network::new(3));
    world.shortens_pauses.set(true);
    let nodes = [0, 1, 2].map(|node: usize| {
        let blobs = network.start(node as u64, world.store(node));
        S3::new(world.store(node), blobs, Vec::new(), Box::new(Open), Box::new(|_, _, _| {}))
    });
    nodes.iter().for_each(|s3| s3.ordered.piece_records.set(64));
    let clock = world.store(0);
    let insist = async |method: &str, path: &str, header: Option<[&str; 2]>, body: &str| loop {
        let answer = ask_s3(&nodes[clock.random_below(3) as usize], method, path, header, body.into()).await;
        if answer.status < 500 {
            assert_eq!(answer.status, 200, "{method} {path}: {:?}", answer.body);
            return String::from_utf8_lossy(&answer.body).into_owned();
        }
        clock.sleep(50).await;
    };
    let create = async |index: usize| {
        let tag = (!index.is_multiple_of(3)).then_some(["x-amz-tagging", "old=yes"]);
        insist("PUT", &format!("{index:03}"), tag, "first").await;
    };
    let replace = async |index: usize| {
        clock.sleep(clock.random_below(700)).await;
        insist("PUT", &format!("{index:03}"), None, "second").await;
    };
    let work = async {
        insist("PUT", "", None, "").await;
        for first in (0..OBJECTS).step_by(50) {
            join_all((first..first + 50).map(create)).await;
        }
        insist("PUT", "?lifecycle", None, RULES).await;
        join(world.disturb(), join_all((2..OBJECTS).step_by(3).map(replace))).await;
        clock.sleep(3000).await;
        insist("GET", "", None, "").await
    };
    let maintain = join_all(nodes.iter().map(|s3| Server::maintain(&**s3)));
    let Either::Left((listed, _)) = world.run(select(Box::pin(work), maintain)) else { unreachable!() };
    let keys = Vec::from_iter(listed.split("<Key>").skip(1).map(|rest| rest[..3].parse::<usize>().unwrap()));
    assert_eq!(keys, Vec::from_iter((0..OBJECTS).filter(|index| index % 3 != 1)));
}
