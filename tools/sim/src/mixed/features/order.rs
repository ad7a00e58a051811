//! Rounds in which one client waits for, or watches, what another one writes.

use pinion_protocol::resp::reply::Value;

use crate::mixed::client::{Client, Outcome, Stop, World};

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

/// Each of these creates the key `$`. Neighbors have different names, so the relaxed mode orders them too.
const CREATIONS: [&str; 7] = [
    "SET $ x",
    "HSET $ f x",
    "INCR $",
    "MULTI; SADD $ x; EXEC",
    "RPUSH $ x",
    "EVAL redis.call('SET',KEYS[1],1) 1 $",
    "MSET $ x $:twin x",
];

/// Connects a client that reads from the leaders. The replica read modes keep the order per key only.
async fn ordered_client(world: &World) -> Outcome<Client> {
    let mut client = world.connect()?;
    client.expect("PINION READS LEADER", "OK").await?;
    Ok(client)
}

/// T15: a pipeline creates keys. Whenever another client looks, and after any fault, a prefix of them exists.
pub(super) async fn prefix(world: &World, round: u64) -> Outcome {
    let (mut writer, mut reader) = (world.connect()?, ordered_client(world).await?);
    // Short pipelines run step by step, and long ones as jobs.
    let keys = Vec::from_iter((0..world.draw(2..24)).map(|number| format!("step:{round}:{number}")));
    let (first, stride) = (world.draw(..7) as usize, world.draw(..3) as usize);
    let commands =
        keys.iter().enumerate().map(|(at, key)| CREATIONS[(first + at * stride) % 7].replace('$', key));
    let commands = Vec::from_iter(commands).join("; ");
    if stride > 0 {
        writer.expect(world.draw_order(), "OK").await?;
    }
    writer.send(&commands);
    for attempt in 0..6 {
        world.pause(1 << attempt).await;
        if count_prefix(&mut reader, &keys).await? == keys.len() {
            break;
        }
    }
    let is_acknowledged = match all_succeed(&mut writer, commands.split("; ").count()).await {
        Err(Stop::Excused) => false,
        result => result?,
    };
    let count = count_prefix(&mut ordered_client(world).await?, &keys).await?;
    if is_acknowledged && count < keys.len() {
        return Err(writer.violation(&format!("only {count} of {} acknowledged writes exist", keys.len())));
    }
    world.add_fact(format!("EXISTS none:{round} {}", keys[..count].join(" ")).trim_end().to_owned(), count);
    Ok(())
}

/// Reads all replies of a pipeline, also those after an excused error. Returns whether there was no error.
async fn all_succeed(client: &mut Client, replies: usize) -> Outcome<bool> {
    let mut have_succeeded = true;
    for _ in 0..replies {
        have_succeeded &= !matches!(client.reply_or_error().await?, Value::Error(_));
    }
    Ok(have_succeeded)
}

/// Looks at the keys in one pipeline, from the last to the first. Returns how many exist.
async fn count_prefix(reader: &mut Client, keys: &[String]) -> Outcome<usize> {
    reader.send(&Vec::from_iter(keys.iter().rev().map(|key| format!("EXISTS {key}"))).join("; "));
    let mut count = 0;
    for key in keys.iter().rev() {
        if reader.reply().await? == "1" {
            count += 1;
        } else if count > 0 {
            return Err(reader.violation(&format!("out of order: a later key exists without {key}")));
        }
    }
    Ok(count)
}

/// T15: each of two clients writes its own key, and then reads that of the other. One of them must see a write.
pub(super) async fn crossed_pipelines(world: &World, round: u64) -> Outcome {
    let mut clients = [ordered_client(world).await?, ordered_client(world).await?];
    let padding = "PING; GET absent; ".repeat([0, 0, 8][world.draw(..3) as usize]);
    for (own, client) in clients.iter_mut().enumerate() {
        client.send(&format!("{padding}SET crossed:{round}:{own} 1; GET crossed:{round}:{}", 1 - own));
    }
    let mut misses = 0;
    for client in &mut clients {
        misses += usize::from(client.last_reply().await? == "nil");
    }
    if misses == 2 { Err(clients[0].violation("out of order: both reads missed")) } else { Ok(()) }
}

/// Pipelines reads of a counter while commands and transactions increment it.
pub(super) async fn monotonic_reads(world: &World, round: u64) -> Outcome {
    let (mut reader, mut writers) = (world.connect()?, Vec::new());
    let (reads, pause_ms) = [(12, 1), (12, 4), (40, 2), (12, 300)][world.draw(..4) as usize];
    // A replica refuses the read of a locked key, so that it is sent again.
    reader
        .call(if reads > 12 || world.draw(..2) == 0 { "PINION READS REPLICA" } else { world.draw_order() })
        .await?;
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
