//! Rounds that store, move and delete data.

use crate::mixed::client::{Outcome, World};
use crate::mixed::faults::Fault;

/// The pairs that the databases 1 to 14 form.
const DATABASE_PAIRS: u64 = 7;
/// A collection of this many long elements is not stored inline.
const ELEMENTS: u64 = 140;
/// A read of this many runs in a task, which can stream its reply.
const STREAMED_ELEMENTS: u64 = 270;

fn list(count: u64, item: impl Fn(u64) -> String) -> String {
    Vec::from_iter((0..count).map(item)).join(" ")
}

/// Leaves rows in all ranges that only a flush hides.
pub(super) async fn flush_all(world: &World) -> Outcome {
    let pairs = list(16, |key| format!("flushed:{key} x"));
    world.connect()?.expect(&format!("MSET {pairs}; FLUSHALL"), "OK; OK").await?;
    (0..16).for_each(|key| world.add_fact(format!("GET flushed:{key}"), "nil"));
    Ok(())
}

/// Writes and reads several keys in one pipeline.
pub(super) async fn pipeline(world: &World, round: u64) -> Outcome {
    // A full disk shows only once the log or the budget for dirty rows is full too.
    let fills = matches!(world.scene().fault, Some(Fault::FullDisk | Fault::FullTables));
    let (mut client, bytes) = (world.connect()?, world.draw(..if fills { 16_000 } else { 300 }) as usize);
    let (value, keys) = (format!("{round:-<bytes$}"), (0..6).map(|key| format!("key:{round}:{key}")));
    client.expect(world.draw_order(), "OK").await?;
    keys.clone().for_each(|key| client.send(&format!("INCR {key}; INCR {key}; GET {key}")));
    keys.clone().for_each(|key| client.send(&format!("SET {key} {value}")));
    for _ in keys.clone() {
        client.expect_replies("1; 2; 2").await?;
    }
    for key in keys {
        client.expect_replies("OK").await?;
        world.add_fact(format!("GET {key}"), &value);
    }
    Ok(())
}

/// Fills, swaps and flushes two databases, which are empty before and after.
pub(super) async fn databases(world: &World, round: u64) -> Outcome {
    let (mut client, mut other) = (world.connect()?, world.connect()?);
    let pair = world.scene().models.spoiled_databases;
    if pair == DATABASE_PAIRS {
        return Ok(());
    }
    world.scene().models.spoiled_databases = pair + 1;
    let (first, second) = (2 * pair + 1, 2 * pair + 2);
    let (pairs, keys) =
        (list(6, |key| format!("{round}:{key} {key}")), list(6, |key| format!("{round}:{key}")));
    client
        .expect(&format!("SELECT {first}; DBSIZE; MSET {pairs}; MOVE {round}:0 {second}"), "OK; 0; OK; 1")
        .await?;
    world.pause(300).await;
    world.scene().models.has_swapped = true;
    other.expect(&format!("SWAPDB {first} {second}"), "OK").await?;
    world.pause(300).await;
    client
        .expect(&format!("MGET {keys}; FLUSHDB; GET {round}:0"), "[0 nil nil nil nil nil]; OK; nil")
        .await?;
    other
        .expect(&format!("SELECT {second}; MGET {keys}; DBSIZE; FLUSHDB"), "OK; [nil 1 2 3 4 5]; 5; OK")
        .await?;
    world.add_fact(format!("SELECT {second}; EXISTS {keys}; SELECT 0"), "OK; 0; OK");
    world.scene().models.spoiled_databases = pair;
    Ok(())
}

/// Renames, copies and deletes a large collection across groups.
pub(super) async fn collections(world: &World, round: u64) -> Outcome {
    let [first, second, third] = ["first", "second", "third"].map(|name| format!("{name}:{round}"));
    if world.draw(..4) == 0 {
        return long_string(world, &first, &second).await;
    }
    if world.draw(..4) == 0 {
        let cluster = &world.scene().patient.cluster;
        let nodes = (0..cluster.count()).filter_map(|node| cluster.node(node));
        nodes.flat_map(|node| node.machines()).for_each(|core| core.use_small_steps());
    }
    let elements = if world.draw(..2) == 0 { STREAMED_ELEMENTS } else { ELEMENTS };
    if elements == STREAMED_ELEMENTS {
        // These replies have one chunk, so no fault can break them off midway.
        let cluster = &mut world.scene().patient.cluster;
        for node in 0..cluster.count() {
            let Some(node) = cluster.node_mut(node) else { continue };
            (0..node.machines().count())
                .for_each(|core| node.machine_mut(core).owner_mut().stream_replies_above(100));
        }
    }
    let (add, store, read) = match world.draw(..6) {
        4 => ("ZADD", format!("ZUNIONSTORE {third} 2 {second} {second}"), "ZRANGE KEY 0 -1"),
        5 => ("SADD", format!("ZINTERSTORE {third} 2 {second} {second}"), "ZRANGE KEY 0 -1"),
        0 => ("SADD", format!("SUNIONSTORE {third} {second} {first}"), "SORT KEY ALPHA"),
        1 => ("ZADD", format!("ZRANGESTORE {third} {second} 0 -1"), "ZRANGE KEY 0 -1"),
        2 => ("RPUSH", format!("SORT {second} ALPHA STORE {third}"), "LRANGE KEY 0 -1"),
        _ => ("HSET", format!("COPY {second} {third}"), "HVALS KEY"),
    };
    let element = |number: u64| format!("{:032}", if add == "HSET" { round } else { number });
    let arguments = list(elements, |number| match add {
        "ZADD" | "HSET" => format!("{number} {}", element(number)),
        _ => element(number),
    });
    let mut client = world.connect()?;
    client.expect(&format!("{add} {first} {arguments}"), &elements.to_string()).await?;
    world.pause(300).await;
    client.call(&format!("RENAME {first} {second}; {store}")).await?;
    let all = format!("[{}]", list(elements, element));
    world.add_fact(read.replace("KEY", &third), &all);
    // The read must not see the DEL after it, even if it is repeated.
    let read = if add == "SADD" { "SORT KEY ALPHA" } else { read }.replace("KEY", &second);
    client
        .expect(&format!("{read}; DEL {first} {second}; RPUSH {second} new"), &format!("{all}; 1; 1"))
        .await?;
    world.add_fact(format!("EXISTS {first}; LRANGE {second} 0 -1"), "0; [new]");
    Ok(())
}

/// Changes the pieces of two strings, with single commands and in a transaction.
async fn long_string(world: &World, first: &str, second: &str) -> Outcome {
    let (mut client, len) = (world.connect()?, 3_000 + world.draw(..600));
    let value = "x".repeat(len as usize);
    client.expect(&format!("APPEND {first} {value}"), &len.to_string()).await?;
    world.pause(300).await;
    let block = format!("MULTI; COPY {first} {second}; SETRANGE {second} 511 ab; SETBIT {first} 7 1; EXEC");
    client.expect(&block, &format!("OK; QUEUED; QUEUED; QUEUED; [1 {len} 0]")).await?;
    world.pause(300).await;
    client
        .expect(&format!("APPEND {second} z; GETRANGE {second} 510 513"), &format!("{}; xabx", len + 1))
        .await?;
    world.add_fact(
        format!("MGET {first} {second}"),
        format!("[y{} {}ab{}z]", &value[1..], &value[..511], &value[513..]),
    );
    Ok(())
}

/// Changes a document and a growing filter, alone and in a transaction, and moves both across groups.
pub(super) async fn modules(world: &World, round: u64) -> Outcome {
    let [document, filter] = ["document", "filter"].map(|name| format!("{name}:{round}"));
    let (mut client, items) = (world.connect()?, list(12, |item| format!("{round}:{item}")));
    let all = format!("[{}]", list(12, |_| "1".to_owned()));
    // Every other document is stored in pages.
    let long = format!("[{}7]", "7,".repeat(5_000 * (round % 2) as usize));
    let create =
        format!("JSON.SET {document} $ [0,{long}]; BF.INSERT {filter} ERROR 1e-12 CAPACITY 2 ITEMS {items}");
    client.expect(&create, &format!("OK; {all}")).await?;
    world.pause(300).await;
    let block = format!("MULTI; JSON.NUMINCRBY {document} [0] 1; BF.ADD {filter} last; EXEC");
    client.expect(&block, "OK; QUEUED; QUEUED; [1 1]").await?;
    world.pause(300).await;
    let moves =
        format!("COPY {document} copy:{round}; RENAME {filter} moved:{round}; JSON.ARRAPPEND {document} . 2");
    client.expect(&moves, "1; OK; 3").await?;
    world
        .add_fact(format!("JSON.GET {document}; JSON.GET copy:{round}"), format!("[1,{long},2]; [1,{long}]"));
    world.add_fact(format!("BF.MEXISTS moved:{round} {items}; BF.CARD moved:{round}"), format!("{all}; 13"));
    Ok(())
}
