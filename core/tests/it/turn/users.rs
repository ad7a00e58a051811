//! Users through connections: the rules hold on every core, and secrets are shown nowhere.

use std::net::Ipv4Addr;

use pinion_config::Live;
use pinion_mesh::publish::Published;
use pinion_protocol::resp::limits::{ARGUMENTS_UNAUTHENTICATED_MAX, BULK_UNAUTHENTICATED_BYTES_MAX};

use super::databases::ask;
use super::node::fresh;
use super::*;

const NO_PERMISSION: &str = "-NOPERM this user has no permissions to run the";
const NO_KEY: &str = "-NOPERM this user has no permissions to access one of the keys used as arguments\r\n";
const NO_AUTH: &str = "-NOAUTH Authentication required.\r\n";

fn node(seed_default: u64) -> Node {
    plain_node(seed(seed_default), 2, 4, World::default(), |_| {})
}

fn login(host: &mut Node, core: usize, name: &str, password: &str) -> ClientId {
    let client = host.connect(core);
    expect(host, client, &words(&format!("AUTH {name} {password}")), "+OK\r\n");
    client
}

/// O6: rules are judged by the core that has the connection, whichever core changed them, from the answer on.
#[test]
fn a_change_of_a_user_holds_on_all_cores_from_its_reply_on() {
    let mut host = node(71);
    let admin = host.connect(0);
    expect(&mut host, admin, &words("ACL SETUSER bob on >pw ~a* +set +get"), "+OK\r\n");
    let clients = [login(&mut host, 0, "bob", "pw"), login(&mut host, 1, "bob", "pw")];
    for client in clients {
        let pipeline = ["SET a 1", "GET a", "GET b", "DEL a", "ACL WHOAMI"].map(words).concat();
        let refused = format!("{NO_PERMISSION} 'del' command\r\n{NO_PERMISSION} 'acl|whoami' command\r\n");
        expect(&mut host, client, &pipeline, &format!("+OK\r\n$1\r\n1\r\n{NO_KEY}{refused}"));
    }
    // What follows in the same pipeline is judged by the new rules, too.
    let change =
        ["ACL SETUSER default -get", "GET a", "ACL SETUSER default +get", "GET a"].map(words).concat();
    let refused = format!("{NO_PERMISSION} 'get' command\r\n");
    expect(&mut host, admin, &change, &format!("+OK\r\n{refused}+OK\r\n$1\r\n1\r\n"));
    expect(&mut host, admin, &words("ACL SETUSER bob -get +acl|whoami"), "+OK\r\n");
    for client in clients {
        expect(&mut host, client, &words("GET a"), &refused);
        expect(&mut host, client, &words("ACL WHOAMI"), "$3\r\nbob\r\n");
    }
}

/// O6: the connections of a deleted user end on every core, before the answer; a user of the same name does not inherit them.
#[test]
fn the_connections_of_a_deleted_user_end() {
    let mut host = node(72);
    let admin = host.connect(0);
    let rules = words("ACL SETUSER bob on >pw ~* +@all");
    expect(&mut host, admin, &rules, "+OK\r\n");
    let clients = [login(&mut host, 0, "bob", "pw"), login(&mut host, 1, "bob", "pw")];
    let pipeline = [words("ACL DELUSER bob nobody"), rules].concat();
    expect(&mut host, admin, &pipeline, ":1\r\n+OK\r\n");
    assert!(host.run_until(MILLIS, |host| clients.iter().all(|&client| host.is_closed(client))));
    let again = login(&mut host, 1, "bob", "pw");
    // Who deletes its own user is told so, and nothing more.
    host.send(again, &["ACL DELUSER bob", "PING"].map(words).concat());
    assert!(host.run_until(MILLIS, |host| host.is_closed(again)));
    assert_eq!(host.take_received(again), b":1\r\n");
    expect(
        &mut host,
        admin,
        &words("ACL DELUSER x default"),
        "-ERR The 'default' user cannot be removed\r\n",
    );
    expect(&mut host, admin, &words("ACL USERS"), "*1\r\n$7\r\ndefault\r\n");
    host.machines().for_each(Core::check);
}

/// O6
#[test]
fn a_blocked_client_that_loses_a_right_gets_noperm_and_takes_nothing() {
    let mut node = fresh(&roomy(2, 4, seed(77)));
    let admin = node.connect(0);
    assert_eq!(ask(&mut node, admin, "XGROUP CREATE s g $ MKSTREAM"), "+OK");
    for (wait, rules, write, replies) in [
        ("BLPOP a 0", "-@all", "RPUSH a x; LPOP a", ":1 x"),
        ("BLPOP a b c d 0", "resetkeys ~b ~c ~d", "RPUSH a x; LPOP a", ":1 x"),
        ("BLMOVE {a} {a}b LEFT LEFT 0", "resetkeys ~{a}", "RPUSH {a} x; LPOP {a}", ":1 x"),
        ("BZPOPMIN z 0", "resetkeys %R~z", "ZADD z 1 x; ZREM z x", ":1 :1"),
        ("XREAD BLOCK 0 STREAMS t $", "-xread", "XADD t 1 f v", "1-0"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "-@stream", "XADD s 1 f v; XACK s g 1", "1-0 :0"),
    ] {
        assert_eq!(ask(&mut node, admin, "ACL SETUSER bob on >pw allkeys +@all"), "+OK");
        let clients = [0, 1].map(|core| node.connect(core));
        for client in clients {
            expect(&mut node, client, &words("AUTH bob pw"), "+OK\r\n");
            node.send(client, &words(wait));
        }
        node.run_until(100, |_| false);
        assert_eq!(ask(&mut node, admin, "ACL SETUSER bob -flushall"), "+OK");
        assert!(clients.iter().all(|&client| node.received(client).is_empty()), "{wait} is still allowed");
        let pipeline = format!("ACL SETUSER bob {rules}; {write}");
        assert_eq!(ask(&mut node, admin, &pipeline), format!("+OK {replies}"), "{wait}");
        node.run_until(100, |_| false);
        for client in clients {
            assert!(node.take_received(client).starts_with(b"-NOPERM"), "{wait}");
            expect(&mut node, client, &words("AUTH bob pw"), "+OK\r\n");
        }
    }
    assert!(ask(&mut node, admin, "ACL LOG").contains("xreadgroup"));
}

/// O6
#[test]
fn a_listener_is_disconnected_when_it_loses_the_command_that_started_it() {
    let mut host = node(78);
    let admin = host.connect(0);
    for (line, rule) in [
        ("MONITOR", "-monitor"),
        ("CLIENT TRACKING ON BCAST", "-client|tracking"),
        ("SUBSCRIBE news", "-subscribe"),
        ("PSUBSCRIBE *", "-psubscribe"),
        ("SSUBSCRIBE news", "-ssubscribe"),
    ] {
        expect(&mut host, admin, &words("ACL SETUSER bob on >pw allkeys allchannels +@all"), "+OK\r\n");
        let client = login(&mut host, 1, "bob", "pw");
        assert!(!call(&mut host, client, line, |reply| reply.ends_with(b"\r\n")).starts_with('-'));
        for (rule, is_closed) in [("-flushall", false), (rule, true)] {
            expect(&mut host, admin, &words(&format!("ACL SETUSER bob {rule}")), "+OK\r\n");
            assert_eq!(host.run_until(100, |host| host.is_closed(client)), is_closed, "{line}, {rule}");
        }
    }
}

/// O6: who has not authenticated may send ten arguments of 16 KiB and no more: at first, after RESET, after a wrong password,
/// however the bytes are cut, and whoever locked it out.
#[test]
fn little_is_read_before_authentication_on_every_path() {
    let many = vec![&b"x"[..]; ARGUMENTS_UNAUTHENTICATED_MAX + 1];
    let long = vec![b'x'; BULK_UNAUTHENTICATED_BYTES_MAX + 1];
    let cases = [
        (request(&many), "-ERR Protocol error: unauthenticated multibulk length\r\n"),
        (request(&[b"ECHO", &long]), "-ERR Protocol error: unauthenticated bulk length\r\n"),
        (
            [&many.join(&b' ')[..], b"\r\n"].concat(),
            "-ERR Protocol error: unauthenticated multibulk length\r\n",
        ),
        ([b"ECHO ", &long[..], b"\r\n"].concat(), "-ERR Protocol error: unauthenticated bulk length\r\n"),
    ];
    let ways: [(&str, String); 5] = [
        ("PING", NO_AUTH.to_owned()),
        ("AUTH wrong", "-WRONGPASS invalid username-password pair or user is disabled.\r\n".to_owned()),
        ("AUTH secret\r\nRESET", "+OK\r\n+RESET\r\n".to_owned()),
        ("AUTH secret\r\nRESET\r\nGET k", format!("+OK\r\n+RESET\r\n{NO_AUTH}")),
        ("AUTH bob pw\r\nRESET", "+OK\r\n+RESET\r\n".to_owned()),
    ];
    let mut host = plain_node(seed(73), 2, 4, World::default(), |settings| {
        let users = Users::new(Some(b"secret"));
        let rules = ["on", ">pw", "+@all"].map(str::as_bytes);
        settings.users = Published::new(users.with(b"bob", rules).expect("they are rules"));
    });
    for (bytes, error) in &cases {
        for (before, said) in &ways {
            for pieces in [1, 7] {
                let client = host.connect(pieces % 2);
                expect(&mut host, client, format!("{before}\r\n").as_bytes(), said);
                for piece in bytes.chunks(bytes.len().div_ceil(pieces)) {
                    host.send(client, piece);
                    host.run_until(1, |_| false);
                }
                assert!(host.run_until(MILLIS, |host| host.is_closed(client)), "{before}: it goes on");
                assert_eq!(String::from_utf8_lossy(&host.take_received(client)), *error, "{before}");
            }
        }
        // The same is read of who has proven who it is.
        let client = host.connect(0);
        expect(&mut host, client, &words("AUTH secret"), "+OK\r\n");
        host.send(client, bytes);
        host.run_until(MILLIS, |host| !host.received(client).is_empty());
        assert!(!host.is_closed(client));
    }
    // At the limit it is a command like any other.
    let client = host.connect(0);
    let (most, longest) = (&many[1..], &long[1..]);
    expect(&mut host, client, &request(&[b"ECHO", longest]), NO_AUTH);
    let unknown = format!("-ERR unknown command 'x', with args beginning with: {}\r\n", "'x' ".repeat(9));
    expect(&mut host, client, &request(most), &unknown);
}

/// O6: while the default user needs no password nobody from another machine is let in, whenever the password went.
#[test]
fn strangers_are_refused_while_no_password_is_asked() {
    let mut host = node(74);
    let address = Ipv4Addr::new(192, 0, 2, 7);
    let admin = host.connect(0);
    let refused = |host: &mut Node| {
        let stranger = host.connect_from(1, address);
        host.send(stranger, &words("GET k"));
        host.run_until(100, |host| !host.received(stranger).is_empty());
        host.take_received(stranger).starts_with(b"-DENIED Redis is running in protected mode")
            && host.is_closed(stranger)
    };
    assert!(refused(&mut host));
    expect(&mut host, admin, &words("CONFIG SET requirepass secret"), "+OK\r\n");
    let stranger = host.connect_from(1, address);
    expect(
        &mut host,
        stranger,
        &["GET k", "AUTH secret", "GET k"].map(words).concat(),
        &format!("{NO_AUTH}+OK\r\n$-1\r\n"),
    );
    let lurker = host.connect_from(1, address);
    expect(&mut host, lurker, &words("GET k"), NO_AUTH);
    expect(&mut host, admin, &words("ACL SETUSER default nopass"), "+OK\r\n");
    host.send(lurker, &words("GET k"));
    assert!(refused(&mut host));
    assert!(host.run_until(100, |host| host.is_closed(lurker)) && host.received(lurker).is_empty());
    expect(&mut host, stranger, &words("GET k"), "$-1\r\n");
    let mut open = plain_node(seed(74), 1, 1, World::default(), |settings| settings.protected = false);
    let stranger = open.connect_from(0, address);
    expect(&mut open, stranger, &words("GET k"), "$-1\r\n");
}

/// ACL LOG tells of all cores, newest first; the same within a minute is counted; INFO counts everything.
#[test]
fn refusals_of_all_cores_are_logged_and_counted() {
    let mut host = node(75);
    let admin = host.connect(0);
    expect(&mut host, admin, &words("ACL SETUSER bob on >pw ~a +get"), "+OK\r\n");
    for core in [0, 1] {
        let client = login(&mut host, core, "bob", "pw");
        expect(&mut host, client, &words("GET secret:key"), NO_KEY);
        host.run_until(2, |_| false);
        expect(&mut host, client, &words("DEL a"), &format!("{NO_PERMISSION} 'del' command\r\n"));
        let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
        host.run_until(2, |_| false);
        expect(&mut host, client, &words("HELLO 3 AUTH eve pw"), wrong);
        host.run_until(2, |_| false);
    }
    let log = call(&mut host, admin, "ACL LOG", |reply| reply.matches_lines(3));
    let entry = |reason: &str, object: &str, name: &str| {
        format!(
            "*14\r\n$5\r\ncount\r\n:2\r\n$6\r\nreason\r\n${}\r\n{reason}\r\n$7\r\ncontext\r\n$8\r\ntoplevel\r\n$6\r\nobject\r\n${}\r\n{object}\r\n$8\r\nusername\r\n$3\r\n{name}\r\n",
            reason.len(),
            object.len()
        )
    };
    let entries =
        [entry("auth", "HELLO", "eve"), entry("command", "del", "bob"), entry("key", "secret:key", "bob")];
    let places: Vec<_> = entries.iter().map(|entry| log.find(entry.as_str())).collect();
    assert!(log.starts_with("*3\r\n") && places.iter().all(Option::is_some) && places.is_sorted(), "{log}");
    assert!(log.contains("user=bob"), "{log}");
    let info = call(&mut host, admin, "INFO stats", |reply| reply.ends_with(b"\r\n"));
    for (field, count) in [("auth", 2), ("cmd", 2), ("key", 2), ("channel", 0)] {
        assert!(info.contains(&format!("acl_access_denied_{field}:{count}\r\n")), "{info}");
    }
    expect(&mut host, admin, &words("ACL LOG 0"), "*0\r\n");
    expect(&mut host, admin, &words("ACL LOG x"), "-ERR value is not an integer or out of range\r\n");
    expect(&mut host, admin, &words("ACL LOG RESET"), "+OK\r\n");
    expect(&mut host, admin, &words("ACL LOG"), "*0\r\n");
}

/// How many entries of a log are there whole.
trait Lines {
    fn matches_lines(&self, entries: usize) -> bool;
}

impl Lines for [u8] {
    fn matches_lines(&self, entries: usize) -> bool {
        self.ends_with(b"\r\n")
            && self.windows(7).filter(|part| part == b" resp=2" || part == b" resp=3").count() == entries
    }
}

/// O6: a secret that comes in on any way is seen on none of those that lead out, of any core, nor in what a panic may print.
#[test]
fn secrets_come_out_nowhere() {
    let mark = "MARKED";
    let users = Published::new(Users::default());
    let mut host = plain_node(seed(76), 2, 4, World::default(), |settings| {
        let shown = ["requirepass", "slowlog-max-len"].map(|name| (name.to_owned(), String::new()));
        let live =
            Live { slowlog_above_micros: 0, slowlog_max: 4_096, shown: shown.into(), ..Live::default() };
        settings.live = Published::new(live);
        settings.users = users.clone();
        assert!(!format!("{settings:?}").contains(mark));
    });
    let monitor = host.connect(1);
    expect(&mut host, monitor, &words("MONITOR"), "+OK\r\n");
    let ways_in = [
        "CONFIG SET requirepass MARKED1",
        "config set SlowLog-max-len 4096 RequirePass MARKED2",
        "AUTH MARKED2",
        "AUTH MARKED3",
        "auth default MARKED2",
        "auth default MARKED4",
        "HELLO 2 AUTH default MARKED2",
        "HELLO 2 SETNAME me AUTH default MARKED5",
        "ACL SETUSER bob on >MARKED6 +@all ~*",
        "acl setuser bob <MARKED6 >MARKED7",
        "ACL SETUSER bob <MARKED8",
        "ACL SETUSER bob (>MARKED9",
        "AUTH bob MARKED7",
        "AUTH bob MARKED7 MARKED10",
        "AUTH default MARKED2",
    ];
    let ways_out = [
        "SLOWLOG GET -1",
        "PINION SLOWEST 1000",
        "ACL LOG 100",
        "ACL LIST",
        "ACL GETUSER bob",
        "CONFIG GET *",
        "CONFIG GET requirepass",
        "CLIENT INFO",
        "CLIENT LIST",
        "LATENCY DOCTOR",
        "INFO everything",
    ];
    for core in [0, 1] {
        let client = host.connect(core);
        let reader = host.connect(1 - core);
        expect(
            &mut host,
            reader,
            &words("CLIENT SETNAME reader"),
            if core == 0 { "+OK\r\n" } else { NO_AUTH },
        );
        for line in ways_in {
            // The first round begins without a password, the second one with the last.
            host.send(client, &words(line));
            assert!(host.run_until(MILLIS, |host| host.received(client).ends_with(b"\r\n")), "{line}");
            host.take_received(client);
        }
        for line in ways_out {
            let reply = call(&mut host, client, line, |reply| reply.ends_with(b"\r\n"));
            assert!(!reply.starts_with('-') && !reply.contains(mark), "{line}: {reply}");
        }
    }
    let monitored = String::from_utf8_lossy(host.received(monitor)).into_owned();
    assert!(monitored.contains("(redacted)") && !monitored.contains(mark), "{monitored}");
    assert!(users.newest().authenticate(b"bob", b"MARKED7").is_some(), "the passwords came in");
    let connections = host.machines().flat_map(|core| core.conns().iter());
    let printed = format!("{:?} {:?}", users, connections.map(|conn| &conn.session).collect::<Vec<_>>());
    assert!(printed.contains("user 'bob'") && !printed.contains(mark), "{printed}");
    // The hashes are what an attacker would begin with.
    let hash = users.newest().get(b"bob").expect("it is there").passwords()[0].to_string();
    assert!(!printed.contains(&hash), "{printed}");
}
