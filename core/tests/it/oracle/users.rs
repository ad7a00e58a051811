//! Random rules of users: both servers take or refuse them alike, show them alike, and allow the same commands.

use pinion_command::{TABLE, lookup};
use pinion_server_testkit::NodeOptions;
use pinion_testkit::seeds;

use super::compare::{parsed, shown, waits_long};
use super::generate::{Generator, Request};
use super::process::Server;
use super::reference::Reference;
use super::simulated::Simulated;
use super::wire::{Connection, Peer, Value};

/// What rules are made of. Those without a sign are given as they are.
const COMMANDS: &[&str] = &[
    "get",
    "set",
    "SET",
    "del",
    "mget",
    "mset",
    "incr",
    "exists",
    "bitop",
    "rename",
    "copy",
    "object",
    "object|encoding",
    "config",
    "config|get",
    "client",
    "client|id",
    "select",
    "select|0",
    "ping",
    "zadd",
    "xinfo|stream",
    "debug|x",
    "acl",
    "nonsense",
    "config|nonsense",
    "config|get|x",
    "get|",
    "",
    "@all",
];
const CATEGORIES: &[&str] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "string",
    "bitmap",
    "hash",
    "admin",
    "fast",
    "SLOW",
    "dangerous",
    "connection",
    "blocking",
    "scripting",
    "nonsense",
];
const WORDS: &[&str] = &[
    "on",
    "off",
    "ON",
    "nopass",
    "resetpass",
    ">one",
    ">two",
    "<one",
    "<two",
    "sanitize-payload",
    "skip-sanitize-payload",
    "allkeys",
    "resetkeys",
    "~*",
    "~{a}*",
    "~{a}1",
    "~b",
    "~",
    "%R~{a}*",
    "%W~{a}*",
    "%RW~b",
    "%r~{a}2",
    "%w~{a}2",
    "%R",
    "%~x",
    "%RR~x",
    "%*",
    "allchannels",
    "resetchannels",
    "&*",
    "&ch",
    "&c?",
    "allcommands",
    "nocommands",
    "clearselectors",
    "reset",
    "nonsense",
    "",
    "#1",
    "(+get ~{a}*)",
    "(%R~{a}* +@read +set)",
    "(",
    "(+get",
    "~b)",
    "()",
    "(+nonsense)",
    "(on)",
];

fn rule(generator: &mut Generator) -> Vec<u8> {
    let mut pick = |words: &[&str]| words[generator.below(words.len())].to_owned();
    let sign = pick(&["+", "+", "-"]);
    let rule = match pick(&["command", "command", "category", "word", "word"]).as_str() {
        "command" => sign + &pick(COMMANDS),
        "category" => sign + "@" + &pick(CATEGORIES),
        _ => pick(WORDS),
    };
    rule.into_bytes()
}

fn words(line: &str) -> Request {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// A description of commands without what only one of them has: an order of single commands, and commands of our own.
fn without_order(value: Value) -> Value {
    let Value::Array(values) = value else { return value };
    let mut after_commands = false;
    let values = values.into_iter().map(|value| {
        let describes = std::mem::replace(&mut after_commands, value == Value::Bulk(b"commands".to_vec()));
        match value {
            Value::Bulk(rules) if describes => {
                let rules = String::from_utf8(rules).expect("these rules are text");
                let is_newer =
                    |name: &str| lookup(name.as_bytes()).is_some_and(|id| id.spec().since > "7.0.99");
                let ours = |rule: &&str| {
                    ["pinion", "sentinel", "setinfo", "no-touch", "@json", "@bloom"]
                        .iter()
                        .any(|name| rule.contains(name))
                        || is_newer(&rule[1..])
                };
                let mut rules: Vec<&str> = rules.split(' ').filter(|rule| !ours(rule)).collect();
                rules.sort_unstable();
                Value::Bulk(rules.join(" ").into_bytes())
            }
            value => without_order(value),
        }
    });
    Value::Array(values.collect())
}

/// Whether the command is there on both sides.
fn is_served(request: &Request) -> bool {
    if Reference::Redis7.differs(request) {
        return false;
    }
    let Some(spec) = lookup(&request[0]).map(|command| command.spec()) else { return false };
    // Redis finds no key in a PFMERGE without sources, and so checks no key permission.
    if spec.name == "pfmerge" && request.len() == 2 {
        return false;
    }
    // Nor does it in some invalid commands whose key positions depend on other arguments.
    if parsed(request, |spec, request| spec.movable.is_some() && (spec.parse)(request).is_err()) == Some(true)
    {
        return false;
    }
    let named = |name: &Vec<u8>| {
        spec.subcommands.iter().any(|sub| sub.short_name().as_bytes().eq_ignore_ascii_case(name))
    };
    spec.subcommands.is_empty() || request.get(1).is_some_and(named)
}

/// O6: what users may do is decided as the oracle decides it, both when it is asked and when it is done.
#[test]
fn random_users_may_do_what_they_may_at_the_oracle() {
    // Otherwise it refuses DEBUG before it looks at the user.
    let Some(redis) = Server::redis(&["--enable-debug-command", "yes"]) else { return };
    let (seed, count) = (seeds::seed(1), seeds::size("PINION_ORACLE_COMMANDS", 4_000));
    let rounds = (count / 40).clamp(10, 2_000);
    let mut generator = Generator::new(seed);
    let mut node = Simulated::start(&NodeOptions::small(2, 4, seed));
    let mut oracle = Connection::open(redis.address).expect("it answers");
    let (mut refused, mut allowed, mut denied) = (0, 0, 0);
    let mut both = |request: &Request| [oracle.ask(request), node.ask(request)].map(without_order);
    for round in 0..rounds {
        let user = format!("u{}", round / 3);
        for _ in 0..4 {
            let mut change = words(&format!("ACL SETUSER {user}"));
            change.extend((0..1 + generator.below(6)).map(|_| rule(&mut generator)));
            // Redis drops an unclosed selector when another one opens. Pinion refuses the change.
            if change.iter().filter(|rule| rule.starts_with(b"(") && !rule.ends_with(b")")).count() > 1 {
                continue;
            }
            let [theirs, ours] = both(&change);
            assert_eq!(ours, theirs, "seed {seed}: {}", shown(&change));
            refused += u64::from(matches!(ours, Value::Error(_)));
            let [theirs, ours] = both(&words(&format!("ACL GETUSER {user}")));
            assert_eq!(ours, theirs, "seed {seed}: after {}", shown(&change));
        }
        for _ in 0..20 {
            let command = generator.command();
            if !is_served(&command) {
                continue;
            }
            let ask = [words(&format!("ACL DRYRUN {user}")), command].concat();
            let [theirs, ours] = both(&ask);
            assert_eq!(ours, theirs, "seed {seed}: {}", shown(&ask));
            match ours {
                Value::Simple(_) => allowed += 1,
                _ => denied += 1,
            }
        }
        // The same through a connection: permission is asked after the number of arguments, before anything else.
        both(&words(&format!("ACL SETUSER {user} on nopass")));
        both(&words(&format!("AUTH {user} x")));
        for _ in 0..20 {
            let command = generator.command();
            // Where DEBUG is allowed it may sleep for ever.
            if !is_served(&command) || command[0].eq_ignore_ascii_case(b"debug") || waits_long(&command) {
                continue;
            }
            let [theirs, ours] = both(&command);
            let said = |value: &Value| match value {
                Value::Error(text) if text.starts_with("NOPERM") => Some(text.clone()),
                _ => None,
            };
            assert_eq!(said(&ours), said(&theirs), "seed {seed}: {}", shown(&command));
        }
        let back = both(&words("AUTH default x"));
        assert!(back.iter().all(|reply| *reply == Value::Simple("OK".to_owned())), "{back:?}");
        both(&words("HELLO 2"));
    }
    println!("{refused} changes refused, {allowed} commands allowed, {denied} denied");
    assert!(refused > rounds / 4 && allowed > rounds && denied > rounds);
}

/// ACL CAT lists the categories of the oracle, and in each what is served here.
#[test]
fn categories_are_those_of_the_oracle() {
    let Some(redis) = Server::redis(&[]) else { return };
    let mut oracle = Connection::open(redis.address).expect("it answers");
    let mut node = Simulated::start(&NodeOptions::small(1, 1, 1));
    let categories = oracle.ask(&words("ACL CAT"));
    let Value::Array(categories) = categories else { panic!("no categories: {categories:?}") };
    let added = ["json", "bloom"].map(|name| Value::Bulk(name.into()));
    assert_eq!(node.ask(&words("ACL CAT")), Value::Array([&categories[..], &added].concat()));
    let served: Vec<&str> = TABLE
        .iter()
        .flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
        .map(|spec| spec.name)
        .collect();
    let all = oracle.ask(&words("COMMAND LIST FILTERBY PATTERN *"));
    let Value::Array(all) = all else { panic!("no commands: {all:?}") };
    for category in categories {
        let Value::Bulk(name) = category else { panic!("no name: {category:?}") };
        let ask = vec![b"ACL".to_vec(), b"CAT".to_vec(), name];
        let names = |reply: Value, common: &dyn Fn(&Vec<u8>) -> bool| {
            let Value::Array(names) = reply else { panic!("no names: {reply:?}") };
            let names = names.into_iter().map(|name| match name {
                Value::Bulk(name) => name,
                name => panic!("no name: {name:?}"),
            });
            let mut names: Vec<Vec<u8>> = names.filter(common).collect();
            names.sort();
            names
        };
        let theirs = names(oracle.ask(&ask), &|name| served.iter().any(|served| served.as_bytes() == name));
        let ours = names(node.ask(&ask), &|name| all.contains(&Value::Bulk(name.clone())));
        assert_eq!(ours, theirs, "{}", shown(&ask));
    }
}
