//! SORT and SORT_RO.

use pinion_server_testkit::NodeOptions;
use pinion_testkit::seeds;

use super::compare::word;
use super::generate::Request;
use super::interruption::Interruption;
use super::process::Server;
use super::restore::{ask, text, words};
use super::simulated::Simulated;
use super::wire::{Connection, Peer, request};

const NUMBERS: &[&str] = &["", "-0", "0", "1", "01", "1.0", "+1e1", "\t2", "0x10", "inf", "-inf", "3\0x"];
const NO_NUMBERS: &[&str] = &["a", "nan", "1e999", "1e-320", "1\t", "\t"];
const OPTIONS: &[&str] = &[
    "asc",
    "DESC",
    "desc",
    "alpha",
    "limit 0 3",
    "limit 2 -1",
    "LIMIT -5 2",
    "limit 1 0",
    "limit 290 20",
    "limit 9223372036854775807 9223372036854775807",
    "by nosort",
    "by w_*",
    "BY h_*->w",
    "by text_*",
    "get #",
    "get w_*",
    "GET h_*->w",
    "get h_*->none",
    "get h_*->",
    "get h_*",
    "get w_*->w",
    "get fixed",
    "get *_*",
    "store target",
    "store target",
    "store list",
];
const INVALID: &[&str] = &["limit 1", "limit a 1", "limit 1 b", "by", "get", "store", "foo"];

/// The keys that the differential test fills for sorting. Their elements have no zero bytes.
pub(super) const LIST_KEY: &str = "{a}sortlist";
pub(super) const SET_KEY: &str = "{a}sortset";
pub(super) const SORTED_SET_KEY: &str = "{a}sortzset";

/// Whether the differential test cannot compare this SORT.
pub(super) fn is_unpredictable(command: &[Vec<u8>]) -> bool {
    let has = |option: &str| command.iter().any(|word| word.eq_ignore_ascii_case(option.as_bytes()));
    let is_on = |keys: &[&str]| keys.iter().any(|key| key.as_bytes() == word(command, 1));
    // A set has no order of its own, and ALPHA in Redis compares only up to a zero byte. STORE avoids both.
    let is_unordered = has("by") && !is_on(&[LIST_KEY, SORTED_SET_KEY])
        || has("alpha") && !is_on(&[LIST_KEY, SET_KEY, SORTED_SET_KEY]);
    has("*") || is_unordered && !has("store")
}

/// The reads that must precede a SORT. SORT in Redis does not clear `errno`, so one overflow would fail
/// later sorts. Parsing a weight clears it. The first SORT of a sorted set converts its encoding, which
/// sets `errno` for a subnormal score. So an empty SORT comes before that.
pub(super) fn prelude(command: &[Vec<u8>]) -> Vec<Request> {
    let Some(key) = command.get(1).filter(|_| word(command, 0).starts_with(b"sort")) else {
        return Vec::new();
    };
    let convert = [words("sort_ro"), vec![key.clone()], words("by nosort limit 0 0")].concat();
    vec![convert, words("zunion 1 {a}absent weights 1")]
}

fn node(groups: u32) -> Simulated {
    Simulated::start(&NodeOptions::small(2, groups, seeds::seed(1)))
}

fn check(node: &mut Simulated, transcript: &[(&str, &str)]) {
    for (command, expected) in transcript {
        let reply = ask(node, command);
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
}

#[test]
fn random_sorts_match_the_reference_server() {
    let Some(redis) = Server::redis(&[]) else { return };
    let (seed, mut sorted) = (seeds::seed(1), 0);
    let (mut redis, mut node) =
        (Connection::open(redis.address).expect("it answers"), node(1 + 3 * (seed % 2) as u32));
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut both = |line: &str| {
        for read in prelude(&words(line)) {
            redis.ask(&read);
        }
        let (left, right) = (redis.ask(&words(line)), node.ask(&words(line)));
        assert_eq!(left, right, "seed {seed}: {line}");
        text(left)
    };
    // Redis leaves the order of equal texts open, so all elements get distinct ones.
    let elements: Vec<_> = NUMBERS
        .iter()
        .chain(NO_NUMBERS)
        .map(|&word| word.to_owned())
        .chain((4..400).map(|n| n.to_string()))
        .collect();
    for (at, element) in elements.iter().enumerate() {
        let weight = at * 7_919 % 1_009;
        both(&format!("mset text_{element} t{weight} w_{element} {weight}"));
        both(&format!("hset h_{element} w -{weight}"));
    }
    // One absent weight has no equal either.
    both("del w_1 h_0");
    for round in 0..20 {
        both("del list set zset");
        let mut pool = elements.clone();
        pool.retain(|element| round % 4 == 0 || !NO_NUMBERS.contains(&element.as_str()));
        pool.truncate([8, 20, 400][round % 3]);
        rng.shuffle(&mut pool);
        pool.truncate(rng.usize(pool.len() / 2..pool.len()));
        let scored: Vec<_> = pool.iter().map(|member| format!("{} {member}", rng.u8(..9))).collect();
        both(&format!("rpush list {0} {1}", pool.join(" "), pool[0]));
        both(&format!("sadd set {}", pool.join(" ")));
        both(&format!("zadd zset {}", scored.join(" ")));
        for _ in 0..40 {
            let key = ["list", "set", "zset", "list", "set", "zset", "absent", "w_4"][rng.usize(..8)];
            let mut options: Vec<_> =
                (0..rng.usize(..5)).map(|_| OPTIONS[rng.usize(..OPTIONS.len())]).collect();
            if rng.u8(..12) == 0 {
                options.push(INVALID[rng.usize(..INVALID.len())]);
            }
            // A set has no order of its own.
            if key == "set" && options.contains(&"by nosort") {
                options.insert(0, "store target");
            }
            // Later sorts of the list need distinct weights.
            if options.iter().any(|option| option.to_lowercase().starts_with("get")) {
                options.retain(|option| *option != "store list");
            }
            let name = if rng.u8(..5) == 0 { "SORT_RO" } else { "sort" };
            let reply = both(&[&[name, key][..], &options].concat().join(" "));
            sorted += usize::from(reply.starts_with('[') && reply.contains(' '));
            if options.iter().any(|option| option.starts_with("store")) {
                both("lrange target 0 -1");
                both("lrange list 0 -1");
            }
        }
    }
    assert!(sorted > 100, "{sorted}");
    for line in [
        "command getkeysandflags sort a by store store b limit 1 2 store c",
        "command getkeys sort_ro a store b",
    ] {
        both(line);
    }
}

#[test]
fn a_stored_sort_sees_earlier_writes_to_the_keys_of_its_pattern() {
    let node = &mut node(1);
    ask(node, "rpush list a b");
    let filler = (0..300).map(|n| format!("f{n} v")).collect::<Vec<_>>().join(" ");
    let pipeline = [
        &format!("hset h_a {filler} w 2"),
        "hset h_b w 1",
        "sort list by h_*->w get h_*->w store target",
        "hset h_b w 3",
        "lrange target 0 -1",
        "sort list by h_*->w",
    ];
    node.send(&pipeline.iter().flat_map(|line| request(&words(line))).collect::<Vec<u8>>());
    assert_eq!(pipeline.map(|_| text(node.reply())), ["301", "1", "2", "0", "[1 2]", "[a b]"]);
    node.interrupt(Interruption::Kill);
    assert_eq!(ask(node, "lrange target 0 -1"), "[1 2]", "the replay sees other rows");
}

#[test]
fn a_script_gets_an_unsorted_set_in_byte_order() {
    check(
        &mut node(1),
        &[
            ("sadd set q w e r 10 9", "6"),
            ("rpush list q w e", "3"),
            ("eval return(redis.call('sort','set','by','nosort','limit',0,3)) 0", "[10 9 e]"),
            ("eval return(redis.call('sort_ro','set','by','nosort','desc')) 0", "[w r q e 9 10]"),
            ("eval return(redis.call('sort','list','by','nosort')) 0", "[q w e]"),
            ("sort set by nosort store target", "6"),
            ("lrange target 0 -1", "[10 9 e q r w]"),
        ],
    );
}

#[test]
fn patterns_read_keys_of_other_groups() {
    check(
        &mut node(4),
        &[
            ("rpush {a}list 2 1", "2"),
            ("sort {a}list get # get fixed", "[1 nil 2 nil]"),
            ("sort {a}list by nosort store {a}target", "2"),
            ("sort {a}list store b", "2"),
            ("mset w_1 20 w_2 10", "OK"),
            ("sort {a}list by w_*", "[2 1]"),
            ("sort_ro {a}list get w_*", "[20 10]"),
            ("multi", "OK"),
            ("sort {a}list get w_* store {a}target", "QUEUED"),
            ("exec", "[2]"),
            ("lrange {a}target 0 -1", "[20 10]"),
        ],
    );
}

#[test]
fn patterns_need_permission_to_read_all_keys() {
    let (by, get) = ("ERR BY option of SORT denied", "ERR GET option of SORT denied");
    check(
        &mut node(1),
        &[
            ("rpush list 1", "1"),
            ("set secret_1 hidden", "OK"),
            ("acl setuser u on nopass +@all ~list ~by %W~* (+get ~*)", "OK"),
            ("acl setuser v on nopass +@all ~list ~by", "OK"),
            ("auth u any", "OK"),
            ("sort list by nosort", "[1]"),
            ("sort list by secret_*", by),
            ("sort_ro list get secret_*", get),
            ("multi", "OK"),
            ("sort list get secret_* store list", get),
            ("exec", "EXECABORT"),
            ("acl setuser u (+sort %R~*)", "OK"),
            ("sort list get secret_*", "[hidden]"),
            ("sort list get secret_* store list", get),
            ("sort_ro list get secret_*", get),
            ("auth v any", "OK"),
            ("sort list store by store secret_1", "NOPERM"),
            ("sort list by store store by", "1"),
        ],
    );
}
