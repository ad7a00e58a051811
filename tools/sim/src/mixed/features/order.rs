//! Rounds in which one client waits for, or watches, what another one writes.

use crate::mixed::client::{Outcome, World};

/// Blocks on two keys, which are mostly in different groups.
pub(super) async fn blocking(world: &World, round: u64) -> Outcome {
    let (mut consumer, mut producer) = (world.connect()?, world.connect()?);
    let pop = format!("BLPOP left:{round} right:{round}");
    for _ in 0..3 {
        consumer.expect(&format!("{pop} 0.05"), "[]").await?;
    }
    consumer.send(&format!("{pop} 0"));
    world.pause(300).await;
    producer.expect(&format!("RPUSH right:{round} a b"), "2").await?;
    consumer.expect_replies(&format!("[right:{round} a]")).await?;
    world.add_fact(format!("LRANGE right:{round} 0 -1"), "[b]");
    Ok(())
}

/// Stores jobs and announces them in one pipeline. A consumer must find each job that it hears of.
pub(super) async fn announcement(world: &World, round: u64) -> Outcome {
    let (mut consumer, mut producer) = (world.connect()?, world.connect()?);
    let queue = format!("jobs:{round}");
    let (announce, read) = match world.draw(..3) {
        0 => (format!("RPUSH {queue}"), "LLEN"),
        1 => (format!("ZADD {queue} 1"), "ZCARD"),
        _ => (format!("XADD {queue} * job"), "XLEN"),
    };
    let jobs = world.draw(1..=6);
    let pairs = (1..=jobs).map(|job| format!("HSET job:{round}:{job} data x; {announce} {job}"));
    producer.send(&Vec::from_iter(pairs).join("; "));
    for attempt in 0..10 {
        let job = consumer.call(&format!("{read} {queue}")).await?;
        if job != "0" && consumer.call(&format!("EXISTS job:{round}:{job}")).await? == "0" {
            return Err(consumer.violation("announced before it was stored"));
        }
        if job == jobs.to_string() {
            break;
        }
        world.pause(1 << attempt).await;
    }
    producer.call("PING").await?;
    world.add_fact(format!("{read} {queue}; EXISTS job:{round}:{jobs}"), format!("{jobs}; 1"));
    Ok(())
}

/// Pipelines reads of a counter while commands and transactions increment it.
pub(super) async fn monotonic_reads(world: &World, round: u64) -> Outcome {
    let (mut reader, mut writers) = (world.connect()?, Vec::new());
    let (reads, pause_ms) = [(12, 1), (12, 4), (40, 2), (12, 300)][world.draw(..4) as usize];
    // A replica refuses the read of a locked key, so that it is sent again.
    reader.call(if reads > 12 || world.draw(..2) == 0 { "PINION READS REPLICA" } else { "PING" }).await?;
    for _ in 0..reads {
        reader.send("GET counter");
        let mut writer = world.connect()?;
        writer.send(&match world.draw(..4) {
            0 => format!("MULTI; INCR counter; SET counted:{round} {round:064}; EXEC"),
            _ => "INCR counter".to_owned(),
        });
        writers.push(writer);
        world.pause(pause_ms).await;
    }
    let mut last = 0;
    for _ in 0..reads {
        let value: u64 = reader.reply().await?.parse().unwrap_or(0);
        if value < last {
            return Err(reader.violation(&format!("a read went back from {last} to {value}")));
        }
        last = value;
    }
    Ok(())
}
