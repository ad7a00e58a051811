//! What tools that manage tables set and read back.

use super::*;
use crate::memory::run;

fn tags(pairs: &[(&str, &str)]) -> Json {
    json!({ "Tags": Json::from_iter(pairs.iter().map(|(key, value)| json!({ "Key": key, "Value": value }))) })
}

fn tagging(pairs: &[(&str, &str)]) -> Json {
    with(tags(pairs), json!({ "ResourceArn": ARN }))
}

async fn describe(node: &Node) -> Json {
    node.ok("DescribeTable", json!({ "TableName": "tab" })).await["Table"].take()
}

#[test]
fn tags_are_changed_within_limits_and_end_with_their_table() {
    run(async {
        let memory = Memory::new(1);
        let (node, resource) = (Node::new(&memory), json!({ "ResourceArn": ARN }));
        node.fails("ListTagsOfResource", resource.clone(), Kind::ResourceNotFound, "tab").await;
        node.ok("CreateTable", with(plain_table(), tags(&[("a", "1"), ("b", "2")]))).await;
        node.ok("TagResource", tagging(&[("b", ""), ("é", "3")])).await;
        node.ok("UntagResource", json!({ "ResourceArn": ARN, "TagKeys": ["a", "missing"] })).await;
        let keys = Vec::from_iter((0..49).map(|number| number.to_string()));
        for (pairs, words) in [
            (Vec::from_iter(keys.iter().map(|key| (&**key, ""))), "At most 50"),
            (vec![("", "")], "1 to 128"),
            (vec![("a", &"x".repeat(257))], "at most 256"),
            (vec![("a", "1"), ("a", "2")], "repeated"),
            (vec![("aws:a", "")], "reserved"),
        ] {
            node.fails("TagResource", tagging(&pairs), Kind::Validation, words).await;
        }
        assert_eq!(node.ok("ListTagsOfResource", resource).await, tags(&[("b", ""), ("é", "3")]));
        node.ok("DeleteTable", json!({ "TableName": "tab" })).await;
        node.maintain();
        node.sleep(10_000).await;
        assert_eq!(memory.records(), 0);
    });
}

#[test]
fn settings_without_effect_are_reported_and_backups_stay_off() {
    run(async {
        let node = Node::new(&Memory::new(1));
        node.ok(
            "CreateTable",
            with(indexed_table(), json!({ "OnDemandThroughput": { "MaxReadRequestUnits": 5 } })),
        )
        .await;
        let table = describe(&node).await;
        assert_eq!(table["WarmThroughput"]["Status"], "ACTIVE");
        assert_eq!(table["GlobalSecondaryIndexes"][0]["WarmThroughput"], table["WarmThroughput"]);
        let warm = json!({ "IndexName": "global", "WarmThroughput": { "ReadUnitsPerSecond": 13_000 } });
        for change in [
            json!({ "TableClass": "STANDARD_INFREQUENT_ACCESS" }),
            json!({ "OnDemandThroughput": { "MaxWriteRequestUnits": 7 } }),
            json!({ "OnDemandThroughput": { "MaxReadRequestUnits": -1 } }),
            json!({ "StreamSpecification": { "StreamEnabled": false } }),
            json!({ "GlobalSecondaryIndexUpdates": [{ "Update": warm }] }),
        ] {
            node.ok("UpdateTable", with(change, json!({ "TableName": "tab" }))).await;
        }
        let table = describe(&node).await;
        assert_eq!(table["TableClassSummary"]["TableClass"], "STANDARD_INFREQUENT_ACCESS");
        assert_eq!(table["OnDemandThroughput"], json!({ "MaxWriteRequestUnits": 7 }));
        assert_eq!(table["GlobalSecondaryIndexes"][0]["WarmThroughput"]["ReadUnitsPerSecond"], 13_000);

        let backups = node.ok("DescribeContinuousBackups", json!({ "TableName": "tab" })).await;
        assert_eq!(node.ok("UpdateContinuousBackups", set_recovery(false)).await, backups);
        node.fails("UpdateContinuousBackups", set_recovery(true), Kind::Validation, "pinionctl backup").await;
    });
}

#[test]
fn a_small_table_is_counted_at_once_and_a_large_one_in_the_background() {
    run(async {
        let memory = Memory::new(1);
        let node = Node::new(&memory);
        node.maintain();
        node.ok("CreateTable", indexed_table()).await;
        node.put(key("a", 1)).await;
        node.put(with(key("b", 1), json!({ "g": s("x"), "v": s("12345") }))).await;
        let table = describe(&node).await;
        let [local, global] = ["Local", "Global"].map(|kind| &table[format!("{kind}SecondaryIndexes")][0]);
        assert_eq!([&table["ItemCount"], &local["ItemCount"], &global["ItemCount"]], [2, 1, 1]);
        assert_eq!(
            [&table["TableSizeBytes"], &local["IndexSizeBytes"], &global["IndexSizeBytes"]],
            [18, 7, 13]
        );

        // A description does not fail with the reads of the items.
        let cached = node.0.catalog.load("tab").await.unwrap();
        memory.failure_percent.set(100);
        node.0.counts(&cached).await;
        memory.failure_percent.set(0);
        node.sleep(5_000).await;

        for number in 0..14 {
            node.put(with(key("large", number), json!({ "v": s("x".repeat(400_000)) }))).await;
        }
        assert!((11..16).contains(&describe(&node).await["ItemCount"].as_u64().unwrap()));
        node.sleep(5_000).await;
        node.put(key("c", 1)).await;
        memory.requests.set(0);
        assert_eq!(describe(&node).await["ItemCount"], 16);
        assert!(memory.requests.get() < 4);
        node.sleep(60_000).await;
        describe(&node).await;
        node.sleep(5_000).await;
        assert_eq!(describe(&node).await["ItemCount"], 17);
    });
}
