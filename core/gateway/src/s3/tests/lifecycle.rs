//! Lifecycle rules. The store's clock starts on 17 March 2030, at 17:46 UTC.

use super::super::sweep::PAUSE_MS;
use super::*;

const DAY_MS: u64 = 86_400_000;
pub const RULES: &str = "<LifecycleConfiguration>\
    <Rule><ID>logs</ID><Status>Enabled</Status><Filter><Prefix>logs/</Prefix></Filter><Expiration><Days>1</Days></Expiration>\
    <AbortIncompleteMultipartUpload><DaysAfterInitiation>2</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule>\
    <Rule><Status>Enabled</Status><Filter><And><Prefix>t</Prefix><Tag><Key>a</Key><Value>1</Value></Tag>\
    <ObjectSizeGreaterThan>3</ObjectSizeGreaterThan><ObjectSizeLessThan>5</ObjectSizeLessThan></And></Filter>\
    <Expiration><Date>2030-03-18T00:00:00Z</Date></Expiration></Rule>\
    <Rule><Status>Disabled</Status><Prefix></Prefix><Expiration><Days>1</Days></Expiration></Rule>\
    <Rule><Status>Enabled</Status><Filter/><Transition><Days>0</Days><StorageClass>GLACIER</StorageClass></Transition>\
    <Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration></Rule>\
    </LifecycleConfiguration>";

/// All nodes apply the rules at once. That is quicker than waiting for their timers.
async fn apply_rules(world: &World) {
    join_all(world.nodes.iter().map(|node| join(node.expire_round(), node.sweep_once()))).await;
}

/// Moves the clocks, and applies the rules. Returns the keys of the objects and the uploads.
async fn after_days(world: &World, days: u64) -> Vec<String> {
    world.memory.start_ms.update(|start| start + days * DAY_MS);
    apply_rules(world).await;
    [world.ok("GET /bkt", &[], b"").await.all("Key"), world.ok("GET /bkt?uploads", &[], b"").await.all("Key")]
        .concat()
}

#[test]
fn rules_end_only_matching_objects_and_uploads_by_the_time_of_the_cluster() {
    run(async {
        let world = World::new(90).await;
        world.expect("GET /bkt?lifecycle", &[], b"", "NoSuchLifecycleConfiguration").await;
        world.ok("PUT /bkt?lifecycle", &[], RULES.as_bytes()).await;
        assert_eq!(world.ok("GET /bkt?lifecycle", &[], b"").await.all("Days"), ["1", "1", "0"]);
        for (key, tags, size) in [
            ("logs", "", 0),
            ("logs/a", "", 9000),
            ("t1", "a=1", 3),
            ("t2", "a=1&b=2", 4),
            ("t3", "a=2", 4),
            ("t4", "a=1", 5),
        ] {
            world.ok(&format!("PUT /bkt/{key}"), &[("x-amz-tagging", tags)], &content(size)).await;
        }
        let created = world.ok("POST /bkt/logs/up?uploads", &[], b"").await;
        assert_eq!(created.header("x-amz-abort-date"), "Wed, 20 Mar 2030 00:00:00 GMT");
        world.begin("/bkt/up", &[]).await;

        // The clocks of the nodes are wrong by 3 days, and are then corrected.
        world.memory.ahead_ms.set(3 * DAY_MS);
        assert_eq!(after_days(&world, 3).await.len(), 8);
        world.memory.start_ms.update(|start| start - 3 * DAY_MS);
        world.memory.ahead_ms.set(0);
        assert_eq!(after_days(&world, 1).await, ["logs", "logs/a", "t1", "t3", "t4", "logs/up", "up"]);
        world.ok("PUT /bkt/logs/b", &[], b"").await;
        assert_eq!(after_days(&world, 1).await, ["logs", "logs/b", "t1", "t3", "t4", "logs/up", "up"]);
        assert_eq!(after_days(&world, 1).await, ["logs", "t1", "t3", "t4", "up"]);

        // New rules do not wait for the next midnight.
        world.ok("PUT /bkt?lifecycle", &[], RULES.replace("Disabled", "Enabled").as_bytes()).await;
        world.memory.sleep(PAUSE_MS * 3 / 2).await;
        assert!(
            world.ok("GET /bkt", &[], b"").await.all("Key").is_empty()
                && world.network.files.borrow().is_empty()
        );
    });
}

#[test]
fn a_pass_spares_objects_that_are_rewritten_and_stops_with_its_rules() {
    run(async {
        let world = World::new(91).await;
        let keys = Vec::from_iter((0..600).map(|number| format!("logs/{number:03}")));
        let put = async |key: &String| drop(world.ok(&format!("PUT /bkt/{key}"), &[], b"").await);
        join_all(keys.iter().map(put)).await;
        world.memory.start_ms.update(|start| start + 2 * DAY_MS);
        world.ok("PUT /bkt?lifecycle", &[], RULES.as_bytes()).await;
        let has = async |key: &str| world.ask(&format!("HEAD /bkt/{key}"), &[], b"").await.status == 200;
        // The objects of the second step are rewritten while it runs.
        world.memory.latency_ms.set(20);
        let rewritten = &keys[300..330];
        let rewrite = async {
            while has(&keys[0]).await {}
            let pauses = (0..).map(|at| world.memory.sleep(at * 4));
            join_all(rewritten.iter().zip(pauses).map(|(key, pause)| pause.then(move |()| put(key)))).await;
        };
        join(apply_rules(&world), rewrite).await;
        assert_eq!(after_days(&world, 0).await, rewritten);

        join_all(keys.iter().map(put)).await;
        world.memory.start_ms.update(|start| start + 2 * DAY_MS);
        let remove = async {
            while has(&keys[0]).await {}
            world.memory.latency_ms.set(0);
            world.ok("DELETE /bkt?lifecycle", &[], b"").await;
            world.ok("GET /bkt", &[], b"").await.all("Key")
        };
        let ((), left) = join(apply_rules(&world), remove).await;
        assert!(!left.is_empty() && after_days(&world, 0).await == left);
    });
}

#[test]
fn a_node_whose_clock_is_behind_does_not_date_what_a_rule_could_end() {
    run(async {
        let world = World::new(93).await;
        world.ok("PUT /bkt?lifecycle", &[], RULES.as_bytes()).await;
        world.ok("PUT /plain", &[], b"").await;
        world.ok("PUT /bkt/k", &[], b"").await;
        let uri = world.begin("/bkt/logs/up", &[]).await;
        let part = world.ok(&format!("PUT {uri}&partNumber=1"), &[], b"part").await;
        let parts = completion(&[(1, part.header("etag"))]);

        world.memory.behind_ms.set(3 * DAY_MS);
        world.expect("PUT /bkt/logs/a", &[], b"", "SlowDown").await;
        world.expect("PUT /bkt/logs/a", &[("x-amz-copy-source", "bkt/k")], b"", "SlowDown").await;
        world.expect("POST /bkt/logs/a?uploads", &[], b"", "SlowDown").await;
        world.expect(&format!("POST {uri}"), &[], &parts, "SlowDown").await;
        world.ok("PUT /plain/logs/a", &[], b"").await;
        world.memory.behind_ms.set(60_000);
        world.ok(&format!("POST {uri}"), &[], &parts).await;
        world.memory.behind_ms.set(0);
        assert_eq!(after_days(&world, 1).await, ["k", "logs/up"]);
    });
}

#[test]
fn a_rule_that_could_be_misread_is_refused() {
    run(async {
        let world = World::new(92).await;
        for (from, to, code) in [
            ("<Prefix>logs/</Prefix>", "logs/", "MalformedXML"),
            ("<Prefix>logs/</Prefix>", "<Suffix>.log</Suffix>", "NotImplemented"),
            ("<Prefix>logs/</Prefix>", "<Prefix>a</Prefix><Prefix>b</Prefix>", "MalformedXML"),
            ("<Prefix>logs/</Prefix>", "<Tag><Key>a</Key></Tag>", "InvalidRequest"),
            ("<ID>logs</ID>", "<Prefix>a</Prefix>", "MalformedXML"),
            ("<Days>1<", "<Days>0<", "InvalidArgument"),
            ("<Days>1<", "<Days>99999999999999<", "InvalidArgument"),
            ("T00:", "T01:", "InvalidArgument"),
            ("<ID>logs<", "<ID>\0<", "MalformedXML"),
            ("Disabled", "disabled", "MalformedXML"),
            ("<Filter/>", "<ID>logs</ID>", "InvalidArgument"),
            ("<Filter><Prefix>logs/</Prefix></Filter>", "", "MalformedXML"),
            ("<Prefix></Prefix>", "", "MalformedXML"),
        ] {
            world.expect("PUT /bkt?lifecycle", &[], RULES.replace(from, to).as_bytes(), code).await;
        }
    });
}

#[test]
fn a_stored_rule_without_a_filter_is_disabled_and_the_others_apply() {
    run(async {
        let world = World::new(94).await;
        let (node, old) =
            (&world.nodes[0], RULES.replace("Disabled</Status><Prefix></Prefix>", "Enabled</Status>"));
        let bucket = node.catalog.id("bkt").await.unwrap();
        let store = async |transaction: &mut crate::store::Transaction| {
            LIFECYCLE.stage(transaction, bucket, Some(crate::codec::encode(&old)));
            Ok::<_, fault::Fault>(())
        };
        node.store.transact(store).await.unwrap();
        world.ok("PUT /bkt/k", &[], b"").await;
        world.ok("PUT /bkt/logs/a", &[], b"").await;
        assert_eq!(after_days(&world, 3).await, ["k"]);
        let read = world.ok("GET /bkt?lifecycle", &[], b"").await;
        assert_eq!(read.all("Status"), ["Enabled", "Enabled", "Disabled", "Enabled"]);
        let enabled = String::from_utf8_lossy(&read.body).replace("Disabled", "Enabled");
        world.ok("PUT /bkt?lifecycle", &[], enabled.as_bytes()).await;
        assert!(after_days(&world, 0).await.is_empty());
    });
}

#[test]
fn a_rule_can_keep_uploads_for_longer_than_the_default() {
    run(async {
        let world = World::new(95).await;
        world
            .ok("PUT /bkt?lifecycle", &[], RULES.replace("Initiation>2<", "Initiation>30<").as_bytes())
            .await;
        world.begin("/bkt/logs/up", &[]).await;
        world.begin("/bkt/up", &[]).await;
        assert_eq!(after_days(&world, 29).await, ["logs/up"]);
        assert!(after_days(&world, 2).await.is_empty());
    });
}
