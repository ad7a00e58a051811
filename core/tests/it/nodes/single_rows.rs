//! The commands on one row that a session runs in place give the results that their group gives.

use super::scripts::{ask, start_alone};
use super::*;

/// `@` stands for the key.
const COMMANDS: [&str; 22] = [
    "SET @ 7",
    "SET @ text",
    "SET @ 1 NX",
    "SET @ 2 XX GET",
    "SET @ 3 KEEPTTL",
    "INCR @",
    "INCRBYFLOAT @ 0.5",
    "APPEND @ 1",
    "SETRANGE @ 2000000 x",
    "BITFIELD @ INCRBY u8 0 1",
    "GETRANGE @ 0 9",
    "STRLEN @",
    "TYPE @",
    "BITFIELD_RO @ GET u8 0",
    "EXPIREAT @ 4000000000",
    "EXPIREAT @ 1",
    "EXPIRETIME @",
    "PERSIST @",
    "RPUSH @ item",
    "DEL @",
    "EXISTS @",
    "OBJECT REFCOUNT @",
];

/// Its arguments are commands. Their replies must be short.
const RUN_ALL: &str = "local replies = {}
    for index, command in ipairs(ARGV) do
        local words = {}
        for word in command:gmatch('[^ ]+') do words[#words + 1] = word end
        replies[index] = redis.pcall(unpack(words))
    end
    return replies";

fn compare_with_plain_commands(mut cluster: Cluster) {
    let (client, mut rng) = (cluster.connect(0, 0), fastrand::Rng::with_seed(seed(930)));
    for round in 0..150 {
        // A swap renames the rows, and a flush hides them.
        match round % 50 {
            20 => assert_eq!(ask(&mut cluster, client, &["SWAPDB", "0", "1"]), "+OK\r\n"),
            40 => assert_eq!(ask(&mut cluster, client, &["FLUSHALL"]), "+OK\r\n"),
            _ => {}
        }
        let mut steps = Vec::new();
        for _ in 0..rng.usize(1..6) {
            let (command, key) = (
                rng.choice(COMMANDS).expect("there are some"),
                rng.choice(["a", "b", "c\0"]).expect("there are some"),
            );
            // This would reply with a whole divided string.
            if command.ends_with("GET") {
                steps.push(("DEL @", key));
                steps.push(("SET @ 5", key));
            }
            steps.push((command, key));
        }
        let spell = |prefix: &str| {
            Vec::from_iter(
                steps.iter().map(|(command, key)| command.replace('@', &format!("{prefix}:{key}"))),
            )
        };
        let mut expected = format!("*{}\r\n", steps.len());
        for command in spell("plain") {
            expected += &ask(&mut cluster, client, &Vec::from_iter(command.split(' ')));
        }
        let (commands, mut request) = (spell("script"), vec!["EVAL", RUN_ALL, "1", "script:a"]);
        request.extend(commands.iter().map(String::as_str));
        assert_eq!(ask(&mut cluster, client, &request), expected, "round {round}: {steps:?}");
    }
}

#[test]
fn scripts_on_lent_rows_agree_with_plain_commands() {
    compare_with_plain_commands(start_alone(930, 1));
}

#[test]
fn scripts_on_fetched_rows_agree_with_plain_commands() {
    compare_with_plain_commands(start_alone(931, 3));
}

#[cfg(debug_assertions)]
#[test]
fn a_write_without_its_lock_is_caught() {
    let test = "nodes::single_rows::scripts_on_lent_rows_agree_with_plain_commands";
    pinion_io::planted::assert_caught("unlocked-key-set", &[test]);
}
