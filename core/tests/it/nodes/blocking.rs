//! Blocking commands through all nodes and cores of a cluster.

use std::collections::BTreeMap;

use pinion_io::Mono;

use super::leadership::{groups, keys_led, spread};
use super::*;

/// Named clients of a cluster. They connect to the nodes and cores in turn.
struct Clients {
    cluster: Cluster,
    cores: usize,
    named: BTreeMap<String, ClusterClient>,
}

impl Clients {
    fn start(seed: u64) -> Self {
        let mut cluster = start(seed, 2, 4);
        cluster.run_until(MILLIS, |_| false);
        Self { cluster, cores: 2, named: BTreeMap::new() }
    }

    fn client(&mut self, name: &str) -> ClusterClient {
        let number = self.named.len();
        let connect = || self.cluster.connect(number % 3, number / 3 % self.cores);
        *self.named.entry(name.to_owned()).or_insert_with(connect)
    }

    /// What a client has received, without the framing of arrays and bulk strings.
    fn received(&mut self, name: &str) -> String {
        let client = self.client(name);
        let bytes = self.cluster.take_received(client).unwrap_or_default();
        let is_content = |line: &&str| !line.starts_with(['*', '$']) || line.ends_with("-1");
        String::from_utf8(bytes).expect("it is text").lines().filter(is_content).collect::<Vec<_>>().join(" ")
    }

    /// Runs lines such as `a: GET k => v`. Without an arrow, the client must get no reply. Without a
    /// command, the line only checks what the client has received.
    #[track_caller]
    fn run(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (name, rest) = line.split_once(':').expect("a line names a client");
            let (commands, expected) = rest.split_once("=>").unwrap_or((rest, ""));
            let (client, expected) = (self.client(name), expected.trim());
            let commands = commands.split(';').map(str::trim).filter(|command| !command.is_empty());
            self.cluster.send(client, &commands.flat_map(words).collect::<Vec<_>>());
            // The next line runs as soon as the reply is there.
            let (mut received, begun) = (String::new(), self.cluster.now());
            while self.cluster.now() < begun.plus_millis(100)
                && (expected.is_empty() || received.len() < expected.len())
            {
                self.cluster.step();
                received = format!("{received} {}", self.received(name)).trim().to_owned();
            }
            assert_eq!(received, expected, "{line}");
        }
    }

    fn wait(&mut self, millis: u64) {
        self.cluster.run_until(millis, |_| false);
    }

    fn vanish(&mut self, name: &str) {
        let client = self.client(name);
        self.cluster.vanish(client);
    }
}

#[test]
fn waiters_are_served_in_the_order_in_which_they_came() {
    let mut clients = Clients::start(301);
    (0..12).for_each(|number| clients.run(&format!("w{number}: BLPOP k 0")));
    // Leaders send the requests back several times meanwhile.
    clients.wait(MILLIS + 500);
    clients.run("p: RPUSH k 0 => :1\n p: RPUSH k 1 2 3 => :3\n p: LLEN k => :0");
    // The leader cannot tell how many elements a RENAME brings.
    clients.run(
        "p: RPUSH {k}new 4 5 6 7 8 9 10 11 12 => :9\n p: RENAME {k}new k => +OK\n late: BLPOP k 0 => k 12",
    );
    (0..12).for_each(|number| clients.run(&format!("w{number}: => k {number}")));
}

#[test]
fn a_push_serves_its_waiters_before_it_is_answered() {
    Clients::start(302).run(
        "a: BLMOVE {k}1 {k}2 RIGHT LEFT 0
         b: BRPOPLPUSH {k}2 {k}3 0
         p: RPUSH {k}1 x => :1
         p: LLEN {k}1; LLEN {k}2; LRANGE {k}3 0 -1 => :0 :0 x
         a: => x
         b: => x
         a: BRPOPLPUSH {k}1 {k}2 0
         b: BRPOPLPUSH {k}2 {k}1 0
         p: RPUSH {k}1 y => :1
         p: LRANGE {k}1 0 -1; LLEN {k}2 => y :0",
    );
}

#[test]
fn only_an_element_of_the_right_type_and_database_ends_the_wait() {
    Clients::start(303).run(
        "a: SELECT 3; BLMPOP 0 2 {k}1 {k}2 RIGHT COUNT 2; PING => +OK
         z: BZPOPMAX {k}2 0
         p: RPUSH {k}1 other => :1
         p: SELECT 3; SET {k}1 text => +OK +OK
         p: MULTI; RPUSH {k}2 gone; DEL {k}2; EXEC => +OK +QUEUED +QUEUED :1 :1
         a:
         p: BLPOP {k}1 0 => -WRONGTYPE Operation against a key holding the wrong kind of value
         p: RPUSH {k}2 1 2 3 => :3
         a: => {k}2 3 2 +PONG
         z:
         p: DEL {k}2; ZADD {k}2 1 low 2 high; MOVE {k}2 0 => :1 :2 :1
         z: => {k}2 high 2
         p: MULTI; BLPOP none 0; BLMOVE none none LEFT LEFT 0; EXEC => +OK +QUEUED +QUEUED *-1 $-1",
    );
}

#[test]
fn stream_readers_all_get_an_entry_and_a_group_gets_it_once() {
    let mut clients = Clients::start(304);
    clients.run(
        "p: XADD s 1-0 f old; XGROUP CREATE s g $ => 1-0 +OK
         a: XREAD BLOCK 0 STREAMS s $
         b: XREAD BLOCK 0 STREAMS s 2-0
         c: XREADGROUP GROUP g c BLOCK 0 STREAMS s >
         d: XREADGROUP GROUP g d BLOCK 0 STREAMS s >",
    );
    clients.wait(4_000);
    clients.run(
        "p: XADD s 2-0 f two => 2-0
         a: => s 2-0 f two
         c: => s 2-0 f two
         b:
         d:
         p: XADD s 3-0 f three => 3-0
         b: => s 3-0 f three
         d: => s 3-0 f three
         d: XREADGROUP GROUP g d BLOCK 0 STREAMS s >
         p: FLUSHALL => +OK
         d: => -UNBLOCKED the stream key no longer exists",
    );
}

#[test]
fn a_client_that_has_stopped_waiting_takes_nothing() {
    let mut clients = Clients::start(305);
    for number in 0..6 {
        clients.run(&format!("gone{number}: BLPOP k 0"));
        clients.vanish(&format!("gone{number}"));
    }
    clients.run("timed: BLPOP k 0.3");
    clients.wait(150);
    clients.run("timed: => *-1");
    for (option, reply) in [("TIMEOUT", "*-1"), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")] {
        let [blocked, admin] = [0, 1].map(|core| clients.cluster.connect(1, core));
        let id = settled(&mut clients.cluster, blocked, "CLIENT ID");
        clients.named.extend([("blocked".to_owned(), blocked), ("admin".to_owned(), admin)]);
        let unblock = format!("admin: CLIENT UNBLOCK {} {option}", id[1..].trim());
        clients.run(&format!("blocked: BLPOP k 0\n {unblock} => :1\n blocked: => {reply}\n {unblock} => :0"));
    }
    clients.run("p: RPUSH k x => :1\n p: LLEN k => :1");
}

#[test]
fn an_element_that_races_with_a_timeout_is_delivered_or_stays() {
    let mut clients = Clients::start(306);
    let (mut delivered, pusher) = (0, clients.client("p"));
    for round in 0..60 {
        let name = format!("w{}", round % 6);
        let waiter = clients.client(&name);
        clients.cluster.send(waiter, &words("BLPOP k 0.01"));
        let at = Mono(clients.cluster.now().0 + 7_000_000 + round * 80_000);
        clients.cluster.run_until(100, |cluster| cluster.now() >= at);
        clients.cluster.send(pusher, &words("RPUSH k x"));
        clients.wait(100);
        let was_delivered = clients.received(&name) == "k x";
        delivered += u32::from(was_delivered);
        clients.run(&format!("p: DEL k => :1 :{}", u8::from(!was_delivered)));
    }
    assert!((1..60).contains(&delivered), "there was no race: {delivered}");
}

#[test]
fn a_waiter_survives_a_transfer_and_the_waiters_of_a_crashed_node_take_nothing() {
    let mut cluster = spread(307);
    let key = keys_led(&mut cluster, 0).remove(0);
    let mut clients = Clients { cluster, cores: 1, named: BTreeMap::new() };
    clients.run(&format!("p: PING => +PONG\n doomed: BLPOP {key} 0\n a: BLPOP {key} 0"));
    groups(&mut clients.cluster, 0).set_leading(true, true);
    assert!(clients.cluster.run_until(MILLIS, |cluster| keys_led(cluster, 0).is_empty()));
    clients.wait(500);
    clients.run(&format!("doomed:\n a:\n p: RPUSH {key} 1 2 => :2\n doomed: => {key} 1\n a: => {key} 2"));
    groups(&mut clients.cluster, 0).set_leading(false, true);
    clients.wait(3 * MILLIS);

    let key = keys_led(&mut clients.cluster, 0).remove(0);
    clients.run(&format!("doomed: BLPOP {key} 0\n a: BLPOP {key} 0"));
    clients.cluster.reset(1);
    clients.cluster.crash(1, Pattern::Nothing);
    clients.wait(20);
    let pusher = clients.client("p");
    assert_eq!(settled(&mut clients.cluster, pusher, &format!("RPUSH {key} 3")), ":1\r\n");
    clients.run(&format!("a: => {key} 3"));
}

#[test]
fn when_the_leader_crashes_a_reader_and_a_pop_keep_waiting() {
    let mut cluster = spread(308);
    let key = keys_led(&mut cluster, 0).remove(0);
    let mut clients = Clients { cluster, cores: 1, named: BTreeMap::new() };
    clients
        .run(&format!("x: PING => +PONG\n reader: XREAD BLOCK 0 STREAMS {key} $\n pop: BLPOP {{{key}}}l 0"));
    clients.cluster.crash(0, Pattern::Nothing);
    clients.wait(MILLIS);
    let pusher = clients.cluster.connect(1, 0);
    assert_eq!(settled(&mut clients.cluster, pusher, &format!("RPUSH {{{key}}}l e")), ":1\r\n");
    clients.run(&format!("pop: => {{{key}}}l e"));
    clients.run(&format!("reader:\n pop: XADD {key} 1-0 f v => 1-0\n reader: => {key} 1-0 f v"));
}
