//! The rows of the scoreboard: everyday workloads in four families.
//!
//! Each row gets new servers with its own data, so its result does not depend on the other rows.

use super::rows::{ELEMENTS, Row, Suite, closed_loop};
use crate::load;

/// The template of a 64-byte value. Half of it is random.
pub const VALUE: &str = "__random____random__vvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvv";
const LARGE_VALUE_BYTES: usize = 16 << 10;
const BITMAP_BYTES: usize = 128 << 10;

const COUNTER: &str = "
    local count = redis.call('INCR', KEYS[1])
    redis.call('PEXPIRE', KEYS[1], ARGV[1])
    return count";
/// Counts the requests of the last `ARGV[1]` milliseconds.
const WINDOW: &str = "
    local time = redis.call('TIME')
    local now = time[1] * 1000 + math.floor(time[2] / 1000)
    redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - ARGV[1])
    redis.call('ZADD', KEYS[1], now, ARGV[2])
    return redis.call('ZCARD', KEYS[1])";
/// Adds a job to a queue.
const QUEUE: &str = "
    local id = redis.call('INCR', KEYS[1])
    redis.call('HSET', KEYS[2], id, ARGV[1])
    redis.call('LPUSH', KEYS[3], id)
    redis.call('ZADD', KEYS[4], id, id)
    redis.call('XADD', KEYS[5], 'MAXLEN', '~', 1000, '*', 'added', id)
    return redis.call('LLEN', KEYS[3])";
const QUEUE_KEYS: &str = "queue:id queue:jobs queue:waiting queue:due queue:events";

/// Rows that share a geometric mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    Strings,
    SeveralKeys,
    Scripts,
    Collections,
}

impl Family {
    pub const ALL: [Self; 4] = [Self::Strings, Self::SeveralKeys, Self::Scripts, Self::Collections];

    pub const fn title(self) -> &'static str {
        match self {
            Self::Strings => "Strings",
            Self::SeveralKeys => "Several keys",
            Self::Scripts => "Scripts",
            Self::Collections => "Collections",
        }
    }

    pub fn rows(self) -> Vec<Row> {
        match self {
            Self::Strings => strings(),
            Self::SeveralKeys => several_keys(),
            Self::Scripts => scripts(),
            Self::Collections => collections(),
        }
    }

    fn row(self, id: &str, title: &str, pipeline: u32, command: &str) -> Row {
        let suite = Suite::Scoreboard(self);
        let (id, title) = (format!("{}/{id}", suite.name()), format!("{title}, P{pipeline}"));
        Row::new(suite, &id, &title, closed_loop(pipeline, &[command]))
    }
}

fn strings() -> Vec<Row> {
    let set = format!("SET __key__ {VALUE}");
    let row = |id, title, p, command: &str| Family::Strings.row(id, title, p, command).filled_by(&set);
    let large = |id, title, command| {
        let row = row(id, title, 1, command).filled_by("SET __key__ __value__");
        Row { keys_divisor: 100, load: load::Options { value_bytes: LARGE_VALUE_BYTES, ..row.load }, ..row }
    };
    vec![
        row("get-p1", "GET", 1, "GET __key__").reading(),
        row("get-p16", "GET", 16, "GET __key__").reading(),
        row("set-p1", "SET", 1, &set),
        row("set-p16", "SET", 16, &set),
        row("set-ex", "SET EX", 16, &format!("{set} EX 3600")),
        large("get-16k", "GET of 16 KiB", "GET __key__").reading(),
        large("set-16k", "SET of 16 KiB", "SET __key__ __value__"),
    ]
}

fn several_keys() -> Vec<Row> {
    let set = format!("SET __key__ {VALUE}");
    let row = |id, title, p, command: String| Family::SeveralKeys.row(id, title, p, &command).filled_by(&set);
    let mget = |keys| format!("MGET{}", " __any_key__".repeat(keys));
    vec![
        row("mset", "MSET of 10", 1, format!("MSET{}", format!(" __any_key__ {VALUE}").repeat(10))),
        row("mget-p1", "MGET of 10", 1, mget(10)),
        row("mget-p16", "MGET of 10", 16, mget(10)),
        row("mget-100", "MGET of 100", 1, mget(100)),
    ]
}

fn script(id: &str, title: &str, pipeline: u32, source: &'static str, arguments: &str) -> Row {
    let command = format!("EVALSHA __sha__ {arguments}");
    Row { script: Some(source), ..Family::Scripts.row(id, title, pipeline, &command) }
}

/// All connections add jobs to one queue, whose keys are in several groups.
pub fn queue() -> Row {
    script("queue", "Queue script", 1, QUEUE, &format!("5 {QUEUE_KEYS} {VALUE}"))
}

fn scripts() -> Vec<Row> {
    let counter = |id, pipeline| {
        script(id, "INCR + PEXPIRE script", pipeline, COUNTER, "1 __key__ 3600000")
            .filled_by("SET __key__ 0 PX 3600000")
    };
    vec![
        counter("incr-p1", 1),
        counter("incr-p16", 16),
        script("window", "Sliding window script", 1, WINDOW, "1 window 100 __random__"),
        queue(),
    ]
}

fn collections() -> Vec<Row> {
    let row = |id, title, pipeline, command: &str, fill: &str| {
        Family::Collections.row(id, title, pipeline, command).filled_by(fill)
    };
    let write = |id, title, command: &str| row(id, title, 16, command, command);
    let pop =
        |id, title, command, push: &str| Row { pops: true, ..row(id, title, 16, command, push).reading() };
    // In these rows, `__key__` names a collection, and one command fills it.
    let whole = |row| Row { keys_divisor: ELEMENTS, ..row };

    let hset = format!("HSET __prefix__ __key__ {VALUE}");
    let lpush = format!("LPUSH __prefix__ {VALUE}");
    let (sadd, zadd) = ("SADD __prefix__ __random__", "ZADD __prefix__ __random__ __key__");
    let dense_sketch = format!("PFADD __key__{}", " __random__".repeat(4_000));
    let fields: Vec<String> = (0..640).map(|field| format!("field:{field:03} {VALUE}")).collect();
    let hash = format!("HSET __key__ {}", fields.join(" "));
    // Redis rejects an offset with leading zeros, so `__random__` cannot choose it.
    let mut bitfield = row("bitfield", "BITFIELD in 128 KiB", 16, "", "SET __key__ __value__");
    let increment = |offset| format!("BITFIELD __key__ INCRBY u8 #{offset} 1");
    bitfield.load.command = (0..BITMAP_BYTES).step_by(512).map(increment).collect();
    bitfield.load.value_bytes = BITMAP_BYTES;
    vec![
        write("hset", "HSET", &hset),
        row("hget", "HGET", 16, "HGET __prefix__ __key__", &hset).reading(),
        write("lpush", "LPUSH", &lpush),
        pop("rpop", "RPOP", "RPOP __prefix__", &lpush),
        write("sadd", "SADD", sadd),
        pop("spop", "SPOP", "SPOP __prefix__", sadd),
        write("zadd", "ZADD", zadd),
        row("zrevrank", "ZREVRANK", 16, "ZREVRANK __prefix__ __key__", zadd).reading(),
        pop("zpopmin", "ZPOPMIN", "ZPOPMIN __prefix__", "ZADD __prefix__ __random__ __random__"),
        write("xadd", "Capped XADD", &format!("XADD __prefix__ MAXLEN ~ {ELEMENTS} * f {VALUE}")),
        whole(row("pfadd", "PFADD", 16, "PFADD __key__ __random__", &dense_sketch)),
        whole(bitfield),
        whole(row("hgetall", "HGETALL of 640", 1, "HGETALL __key__", &hash)),
        row("lrange", "LRANGE of 100", 1, "LRANGE __prefix__ 0 99", &lpush),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::process::Command;

    use super::super::side::{Client, Side};
    use super::*;
    use crate::compare::server::Server;
    use crate::load::value::Value;

    fn redis() -> Option<Side> {
        if Command::new("redis-server").arg("--version").output().is_err() {
            pinion_testkit::skip::not_run("needs redis-server. On Debian: apt-get install redis-server");
            return None;
        }
        let line = "redis-server --port {port} --bind 127.0.0.1 --dir {dir} --save ''";
        let servers = vec![Server::new(line, "Redis", &[], None).unwrap()];
        Some(Side { name: "Redis".to_owned(), servers, client: Client::Resp, keys: 1, is_pinned: false })
    }

    #[test]
    fn every_row_finds_its_data_and_pops_restore_the_size() {
        let Some(mut side) = redis() else { return };
        for mut row in Family::ALL.into_iter().flat_map(Family::rows) {
            (side.keys, row.load.connections) = (2 * ELEMENTS / row.keys_divisor, 2);
            let say = |command: &str| side.servers[0].say(command, &[]).unwrap();
            say("FLUSHALL");
            say("CONFIG RESETSTAT");
            side.fill(&row).unwrap();
            let run = side.run(&row, 0.03, 2).unwrap_or_else(|error| panic!("{}: {error}", row.id));
            assert!(run.rate > 0.0, "{}", row.id);
            assert!(say("INFO stats").text().unwrap().contains("keyspace_misses:0\r"), "{}", row.id);
            let (query, size) = match row.id.rsplit('/').next().unwrap() {
                "get-p1" | "mset" => ("STRLEN key:000000000001", 64),
                "get-16k" => ("STRLEN key:000000000001", 16_384),
                "bitfield" => ("STRLEN key:000000000001", 131_072),
                "hgetall" => ("HLEN key:000000000001", 640),
                "queue" => ("DBSIZE", 5),
                "rpop" => ("LLEN key:000000001", 1_000),
                "spop" => ("SCARD key:000000001", 1_000),
                "zadd" | "zpopmin" => ("ZCARD key:000000001", 1_000),
                _ => continue,
            };
            assert_eq!(say(query), Value::Number(size), "{}", row.id);
        }
    }

    #[test]
    fn an_error_reply_or_a_missing_key_fails_the_run() {
        let Some(side) = redis() else { return };
        let error = || side.run(&strings()[0], 0.01, 2).unwrap_err();
        assert!(error().contains("reads found nothing"));
        side.servers[0].say("LPUSH key:000000000000 element", &[]).unwrap();
        assert!(error().contains("WRONGTYPE"));
    }

    #[test]
    fn the_queue_spans_at_least_three_of_four_groups() {
        let group = |key: &str| pinion_state::Slot::of(key.as_bytes()).0 / 4_096;
        let groups: BTreeSet<_> = QUEUE_KEYS.split(' ').map(group).collect();
        assert!(groups.len() >= 3, "{groups:?}");
    }
}
