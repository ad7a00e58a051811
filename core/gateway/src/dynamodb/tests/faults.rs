//! Several nodes, with races, failed requests, unknown outcomes and nodes that die in the middle of a job.

use std::cell::Cell;

use fastrand::Rng;
use futures_util::future::{join, join_all, join3};

use super::*;
use crate::dynamodb::layout::BUCKETS;
use crate::memory::run;

/// The headers, the description and the name of a table.
const TABLE_RECORDS: usize = BUCKETS as usize + 2;

fn cluster(seed: u64) -> (Rc<Memory>, [Node; 3]) {
    println!("seed {seed}");
    let memory = Memory::new(seed);
    let nodes = [(); 3].map(|()| Node::new(&memory));
    (memory, nodes)
}

/// Runs the background work of all nodes during `work`, and keeps killing and restarting one of them.
async fn with_crashes(memory: &Rc<Memory>, work: impl Future<Output = ()>) {
    let (mut tasks, is_done) = ([(); 3].map(|()| Node::new(memory).maintain()), Cell::new(false));
    let crash = async {
        let store = memory.store();
        while !is_done.get() {
            store.sleep(store.random_below(1_500)).await;
            std::mem::replace(&mut tasks[store.random_below(3) as usize], Node::new(memory).maintain())
                .abort();
        }
    };
    let work = async {
        work.await;
        is_done.set(true);
    };
    join(crash, work).await;
    tasks.iter().for_each(JoinHandle::abort);
}

/// Makes a random write, through each path that writes.
async fn write_randomly(node: &Node, rng: &mut Rng) {
    let (target, group) = (key(rng.u8(..6), rng.u8(..30)), s(rng.u8(..4)));
    let item = with(target.clone(), json!({ "g": group, "v": n(rng.u32(..)) }));
    let update = json!({
        "TableName": "tab", "Key": target, "UpdateExpression": "SET g = :g", "ExpressionAttributeValues": { ":g": group },
    });
    let (operation, request) = match rng.u8(..7) {
        0 | 1 => ("PutItem", json!({ "TableName": "tab", "Item": item })),
        2 => ("DeleteItem", json!({ "TableName": "tab", "Key": target })),
        3 => ("UpdateItem", update),
        4 => ("UpdateItem", json!({ "TableName": "tab", "Key": target, "UpdateExpression": "REMOVE g" })),
        5 => ("TransactWriteItems", json!({ "TransactItems": [{ "Update": update }] })),
        _ => ("BatchWriteItem", json!({ "RequestItems": { "tab": [{ "PutRequest": { "Item": item } }] } })),
    };
    if let Err((kind, body)) = node.call(operation, &request).await {
        assert!(kind.is_transient() || matches!(kind, Kind::Internal | Kind::ResourceNotFound), "{body}");
    }
}

/// Runs a writer on each node during `work`.
async fn with_writers(nodes: &[Node], seed: u64, work: impl Future<Output = ()>) {
    let is_done = Cell::new(false);
    let writers = nodes.iter().zip(0..).map(async |(node, number)| {
        let mut rng = Rng::with_seed(seed * 10 + number);
        while !is_done.get() {
            write_randomly(node, &mut rng).await;
            node.sleep(rng.u64(..30)).await;
        }
    });
    let work = async {
        work.await;
        is_done.set(true);
    };
    join(join_all(writers), work).await;
}

/// Repeats a change of a table until it is applied. A repetition is refused if an earlier attempt was.
async fn change(node: &Node, operation: &str, request: Json) {
    if let Err((kind, body)) = node.retry(operation, &request).await {
        assert!(matches!(kind, Kind::ResourceNotFound) || body.to_string().contains("already"), "{body}");
    }
}

async fn wait_for_backfill(node: &Node) {
    for _ in 0..600 {
        if !node.ok("DescribeTable", json!({ "TableName": "tab" })).await.to_string().contains("CREATING") {
            return;
        }
        node.sleep(100).await;
    }
    panic!("the backfill does not end");
}

fn indexed(items: &[Json]) -> Vec<Json> {
    items.iter().filter(|item| item["g"]["S"].is_string()).cloned().collect()
}

#[test]
fn transfers_keep_their_sum_and_apply_once_per_token() {
    const ACCOUNTS: usize = 5;
    for seed in 0..4 {
        run(async {
            let (memory, nodes) = cluster(seed);
            nodes[0].ok("CreateTable", plain_table()).await;
            for account in 0..ACCOUNTS {
                nodes[0].put(with(key(account, 0), json!({ "b": n(100) }))).await;
            }
            memory.failure_percent.set(10);
            let expected = [(); ACCOUNTS].map(|()| Cell::new(100));
            let transfer = async |client: u64| {
                let mut rng = Rng::with_seed(seed * 10 + client);
                for round in 0..15 {
                    let (from, amount) = (rng.usize(..ACCOUNTS), rng.i64(1..90));
                    let to = (from + rng.usize(1..ACCOUNTS)) % ACCOUNTS;
                    let update = |account, expression, condition| {
                        json!({ "Update": {
                            "TableName": "tab", "Key": key(account, 0), "UpdateExpression": expression,
                            "ConditionExpression": condition, "ExpressionAttributeValues": { ":a": n(amount) },
                        }})
                    };
                    let request = json!({
                        "ClientRequestToken": format!("{client}-{round}"),
                        "TransactItems": [update(from, "SET b = b - :a", Some("b >= :a")), update(to, "ADD b :a", None)],
                    });
                    // Two nodes get the same request at the same time.
                    let results =
                        join_all(nodes[..2].iter().map(|node| node.retry("TransactWriteItems", &request)))
                            .await;
                    assert!(
                        results
                            .iter()
                            .all(|result| matches!(result, Ok(_) | Err((Kind::TransactionCanceled, _))))
                    );
                    if results.iter().any(Result::is_ok) {
                        expected[from].update(|balance| balance - amount);
                        expected[to].update(|balance| balance + amount);
                    }
                }
            };
            let balances = async || {
                let gets = (0..ACCOUNTS)
                    .map(|account| json!({ "Get": { "TableName": "tab", "Key": key(account, 0) } }));
                let reply =
                    nodes[2].ok("TransactGetItems", json!({ "TransactItems": Json::from_iter(gets) })).await;
                let balance =
                    |found: &Json| found["Item"]["b"]["N"].as_str().unwrap().parse::<i64>().unwrap();
                Vec::from_iter(reply["Responses"].as_array().unwrap().iter().map(balance))
            };
            let audit = async {
                for _ in 0..60 {
                    let balances = balances().await;
                    assert!(
                        balances.iter().sum::<i64>() == 500 && balances.iter().min() >= Some(&0),
                        "{balances:?}"
                    );
                }
            };
            join(join_all((0..4).map(transfer)), audit).await;
            let expected = expected.map(Cell::into_inner);
            assert_eq!(balances().await, expected);
            assert_ne!(expected, [100; ACCOUNTS]);
        });
    }
}

#[test]
fn indexes_agree_with_their_table() {
    for seed in 0..3 {
        run(async {
            let (memory, nodes) = cluster(seed);
            nodes[0].ok("CreateTable", indexed_table()).await;
            memory.failure_percent.set(10);
            with_writers(&nodes, seed, nodes[0].sleep(2_500)).await;
            memory.failure_percent.set(0);
            let items = indexed(&nodes[0].scan(None).await);
            assert!(items.len() > 30);
            assert_eq!(nodes[1].scan(Some("global")).await, items);
            let keys = items.iter().map(|item| json!({ "p": item["p"], "k": item["k"], "g": item["g"] }));
            assert_eq!(nodes[2].scan(Some("local")).await, sorted(keys.collect()));
        });
    }
}

#[test]
fn a_backfill_under_writes_builds_an_exact_index_and_its_deletion_leaves_no_entry() {
    for seed in 0..2 {
        run(async {
            let (memory, nodes) = cluster(seed);
            nodes[0].ok("CreateTable", plain_table()).await;
            // Only the backfill can index these. They take several steps, and a few have the wrong type.
            for number in 0..150 {
                let group = if number % 50 == 0 { n(1) } else { s("old") };
                nodes[0].put(with(key("cold", number), json!({ "g": group }))).await;
            }
            memory.failure_percent.set(3);
            let build = async {
                nodes[0].sleep(500).await;
                change(&nodes[0], "UpdateTable", add_index()).await;
                wait_for_backfill(&nodes[0]).await;
            };
            with_crashes(&memory, with_writers(&nodes, seed, build)).await;
            memory.failure_percent.set(0);
            let items = nodes[0].scan(None).await;
            assert_eq!(nodes[1].scan(Some("late")).await, indexed(&items));

            let delete = json!([{ "Delete": { "IndexName": "late" } }]);
            nodes[0]
                .ok("UpdateTable", json!({ "TableName": "tab", "GlobalSecondaryIndexUpdates": delete }))
                .await;
            with_crashes(&memory, nodes[0].sleep(60_000)).await;
            assert_eq!(memory.records(), TABLE_RECORDS + items.len());
        });
    }
}

#[test]
fn a_deleted_table_leaves_no_records() {
    for seed in 0..4 {
        run(async {
            let (memory, nodes) = cluster(seed);
            nodes[0].ok("CreateTable", if seed % 2 == 0 { plain_table() } else { indexed_table() }).await;
            // This node keeps its cached description until the purge has ended.
            let sleeper = Node::new(&memory);
            sleeper.put(key("a", 0)).await;
            memory.failure_percent.set(3);
            let delete = async {
                if seed >= 2 {
                    change(&nodes[0], "UpdateTimeToLive", set_expiry(true)).await;
                    change(&nodes[0], "UpdateTable", add_index()).await;
                }
                nodes[0].sleep(700).await;
                assert!(memory.records() > TABLE_RECORDS + 20);
                change(&nodes[0], "DeleteTable", json!({ "TableName": "tab" })).await;
                nodes[0].sleep(1_000).await;
            };
            let work = async {
                with_writers(&nodes, seed, delete).await;
                nodes[0].sleep(90_000).await;
            };
            with_crashes(&memory, work).await;
            let late = sleeper.retry("PutItem", &json!({ "TableName": "tab", "Item": key("a", 0) })).await;
            assert!(matches!(late, Err((Kind::ResourceNotFound, _))));
            assert_eq!(memory.records(), 0);
        });
    }
}

#[test]
fn a_node_with_an_outdated_description_follows_each_change() {
    run(async {
        let (memory, [stale, other, updater]) = cluster(1);
        let put =
            async |item: Json| stale.call("PutItem", &json!({ "TableName": "tab", "Item": item })).await;
        other.ok("CreateTable", plain_table()).await;
        put(key("a", 1)).await.unwrap();
        updater.put(key("a", 1)).await;
        other.ok("UpdateTable", add_index()).await;
        let query = json!({ "TableName": "tab", "IndexName": "late" });
        other.fails("Scan", query, Kind::Validation, "backfilling").await;
        other.maintain();
        wait_for_backfill(&other).await;
        let item = with(key("b", 1), json!({ "g": s("x") }));
        put(item.clone()).await.unwrap();
        let update = json!({ "TableName": "tab", "Key": key("a", 1), "UpdateExpression": "SET g = p" });
        updater.ok("UpdateItem", update).await;
        assert_eq!(other.scan(Some("late")).await, [with(key("a", 1), json!({ "g": s("a") })), item]);

        other.ok("DeleteTable", json!({ "TableName": "tab" })).await;
        let again =
            json!({ "KeySchema": schema(&["q"]), "AttributeDefinitions": definitions(&[("q", "S")]) });
        other.ok("CreateTable", with(plain_table(), again)).await;
        put(json!({ "q": s("new") })).await.unwrap();
        assert_eq!(other.scan(None).await, [json!({ "q": s("new") })]);

        other.ok("DeleteTable", json!({ "TableName": "tab" })).await;
        stale
            .fails(
                "GetItem",
                json!({ "TableName": "tab", "Key": { "q": s("new") } }),
                Kind::ResourceNotFound,
                "tab",
            )
            .await;
        other.sleep(10_000).await;
        assert_eq!(memory.records(), 0);
    });
}

#[test]
fn a_hot_counter_loses_no_increment() {
    run(async {
        let (memory, nodes) = cluster(1);
        nodes[0].ok("CreateTable", plain_table()).await;
        let request = json!({
            "TableName": "tab", "Key": key("a", 0), "UpdateExpression": "ADD v :v", "ExpressionAttributeValues": { ":v": n(1) },
        });
        let results =
            join_all(nodes.iter().cycle().take(300).map(|node| node.call("UpdateItem", &request))).await;
        assert!(results.iter().all(Result::is_ok));
        assert!(memory.requests.get() < 300 * 5, "{} requests", memory.requests.get());
        assert_eq!(nodes[0].scan(None).await[0]["v"], n(300));
    });
}

#[test]
fn a_batch_reports_exactly_what_it_has_not_done() {
    run(async {
        let (memory, [node, ..]) = cluster(1);
        node.ok("CreateTable", plain_table()).await;
        let mut partial = 0;
        for round in 0..30 {
            let keys = Vec::from_iter((0..8).map(|number| key(round, number)));
            // Such large items are written a few at a time.
            let value = json!({ "v": s("x".repeat(if round % 3 == 0 { 300_000 } else { 0 })) });
            let items = Vec::from_iter(keys.iter().map(|key| with(key.clone(), value.clone())));
            let puts = Json::from_iter(items.iter().map(|item| json!({ "PutRequest": { "Item": item } })));
            memory.failure_percent.set(15);
            let Ok(reply) = node.call("BatchWriteItem", &json!({ "RequestItems": { "tab": puts } })).await
            else {
                continue;
            };
            let left = reply["UnprocessedItems"]["tab"].as_array().cloned().unwrap_or_default();
            let (mut found, mut rest) = (Vec::new(), json!({ "tab": { "Keys": keys } }));
            while rest != json!({}) {
                let reply = node.ok("BatchGetItem", json!({ "RequestItems": rest })).await;
                found.extend(reply["Responses"]["tab"].as_array().unwrap().clone());
                rest = reply["UnprocessedKeys"].clone();
            }
            found.extend(left.iter().map(|put| put["PutRequest"]["Item"].clone()));
            assert!(sorted(found) == items, "round {round}");
            partial += usize::from(!left.is_empty());
        }
        assert!(partial > 3);
    });
}

#[test]
fn items_expire_with_their_index_entries_unless_they_are_renewed() {
    run(async {
        let (memory, nodes) = cluster(1);
        nodes[0].ok("CreateTable", indexed_table()).await;
        let now = nodes[0].0.store.now_ms() / 1_000;
        let item = |name: &str, number, time| with(key(name, number), json!({ "g": s("x"), "e": time }));
        let mut kept =
            vec![item("future", 0, n(now + 900)), item("text", 0, s(now)), item("ancient", 0, n(1))];
        for item in kept.iter().cloned().chain((0..40).map(|number| item("old", number, n(now - 5)))) {
            nodes[0].put(item).await;
        }
        nodes[1].ok("UpdateTimeToLive", set_expiry(true)).await;
        nodes[0].put(item("soon", 0, n(now + 40))).await;
        nodes[0].put(item("renewed", 0, n(now + 40))).await;
        kept.push(item("renewed", 0, n(now + 900)));
        memory.failure_percent.set(1);
        let tasks = nodes.each_ref().map(Node::maintain);
        join3(nodes[0].put(kept[3].clone()), nodes[0].sleep(150_000), async {
            nodes[1].sleep(30_000).await;
            assert!(
                nodes[1].ok("GetItem", json!({ "TableName": "tab", "Key": key("soon", 0) })).await["Item"]
                    .is_object()
            );
        })
        .await;
        memory.failure_percent.set(0);
        assert_eq!(nodes[2].scan(None).await, sorted(kept.clone()));
        assert_eq!(nodes[2].scan(Some("global")).await, sorted(kept));
        nodes[1].ok("UpdateTimeToLive", set_expiry(false)).await;
        nodes[0].sleep(1_000_000).await;
        assert_eq!(memory.records(), TABLE_RECORDS + 3 * 4);
        tasks.iter().for_each(JoinHandle::abort);
    });
}

#[test]
fn a_fast_clock_expires_no_item() {
    run(async {
        let (memory, nodes) = cluster(1);
        memory.ahead_ms.set(86_400_000);
        nodes[0].ok("CreateTable", indexed_table()).await;
        let item = with(key("a", 0), json!({ "e": n(memory.store().now_ms() / 1_000 - 3_600) }));
        nodes[0].put(item.clone()).await;
        nodes[0].ok("UpdateTimeToLive", set_expiry(true)).await;
        let task = nodes[0].maintain();
        nodes[0].sleep(70_000).await;
        assert_eq!(nodes[0].scan(None).await, [item]);
        memory.ahead_ms.set(0);
        nodes[0].sleep(70_000).await;
        assert!(nodes[0].scan(None).await.is_empty());
        task.abort();
    });
}
