//! Sessions of several clients with pub/sub, keyspace notifications and tracking give the same
//! replies and pushes as on the reference server.

use pinion_server_testkit::{ClientId, Node, NodeOptions};
use pinion_testkit::disk::{Faults, SimDisk};
use pinion_testkit::seeds;

use super::process::Server;
use super::wire::{Connection, Peer, Value};
use crate::turn::words;

const CLIENTS: usize = 3;
/// A PING with this argument marks the end of what a client has received.
const MARK: &str = "end-of-step";

/// A server with three clients.
trait Clients {
    /// Sends requests through one client, and returns what each client then receives.
    fn step(&mut self, client: usize, requests: &[u8]) -> [Vec<Value>; CLIENTS];
}

impl Clients for [Connection; CLIENTS] {
    fn step(&mut self, client: usize, requests: &[u8]) -> [Vec<Value>; CLIENTS] {
        let mut received = [const { Vec::new() }; CLIENTS];
        self[client].send(requests);
        for at in std::iter::once(client).chain(0..CLIENTS) {
            self[at].send(&words(&format!("PING {MARK}")));
            let replies = std::iter::repeat_with(|| self[at].reply());
            received[at].extend(replies.take_while(|reply| !format!("{reply:?}").contains(MARK)));
        }
        received
    }
}

impl Clients for (Node, [ClientId; CLIENTS]) {
    fn step(&mut self, client: usize, requests: &[u8]) -> [Vec<Value>; CLIENTS] {
        let (node, clients) = self;
        node.send(clients[client], requests);
        node.run_until(100, |_| false);
        node.check();
        clients.map(|client| {
            let received = node.take_received(client);
            let mut rest = &received[..];
            std::iter::from_fn(|| (!rest.is_empty()).then(|| Value::read(&mut rest).expect("it is whole")))
                .collect()
        })
    }
}

/// Runs a script. A line names client A, B or C, and then its pipelined commands. `$B` is B's id.
fn transcript(server: &mut impl Clients, script: &str) -> Vec<String> {
    let [Value::Int(id)] = server.step(1, &words("CLIENT ID"))[1][..] else { panic!("it has an id") };
    let run = |line: &str| {
        let (client, commands) = line.trim().split_once(": ").expect("a line names its client");
        let commands = commands.replace("$B", &id.to_string());
        let requests: Vec<u8> = commands.split("; ").flat_map(words).collect();
        let mut received = server.step(usize::from(client.as_bytes()[0] - b'A'), &requests);
        // A push may come before or after a reply.
        received.iter_mut().for_each(|values| values.sort_by_key(|value| matches!(value, Value::Push(_))));
        let shown = format!("{received:?}").replace(&format!(":{id}"), ":$B");
        format!("{line} => {shown}")
    };
    script.lines().filter(|line| !line.trim().is_empty()).map(run).collect()
}

fn compare(script: &str) {
    let Some(redis) = Server::redis(&[]) else { return };
    let open = || Connection::open(redis.address).expect("it answers");
    // The id of B must differ from every count.
    (0..100).for_each(|_| drop(open()));
    let expected = transcript(&mut [(); CLIENTS].map(|()| open()), script);
    let options = NodeOptions::small(2, 1, seeds::seed(1));
    let disk = SimDisk::new(options.seed, Faults::default());
    let mut node = Node::start(disk, &options).map_err(|failed| failed.1).expect("the node starts");
    assert!(node.run_until(10_000, |node| node.serves()));
    let clients = [0, 1, 1].map(|core| node.connect(core));
    let got = transcript(&mut (node, clients), script);
    let differences = got.iter().zip(&expected).filter(|(got, expected)| got != expected);
    let differences: Vec<String> =
        differences.map(|(got, expected)| format!("got {got}\nnot {expected}")).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

const MESSAGES: &str = "
    A: UNSUBSCRIBE; PUNSUBSCRIBE; SUNSUBSCRIBE; UNSUBSCRIBE none
    A: SET k v; SUBSCRIBE news news sport; PSUBSCRIBE n*; SSUBSCRIBE news
    B: PSUBSCRIBE n*; SUBSCRIBE news
    A: PING; PING hello; PING a b; GET k; CLIENT GETNAME; NONSENSE; GET; SUBSCRIBE; MULTI; DISCARD
    C: PUBLISH news 1; PUBLISH sport 2; PUBLISH none 3; PUBLISH other 4; SPUBLISH news 5; SPUBLISH sport 6
    C: PUBSUB NUMSUB; PUBSUB NUMSUB news sport none; PUBSUB SHARDNUMSUB news sport; PUBSUB NUMPAT
    C: PUBSUB CHANNELS n*; PUBSUB CHANNELS x; PUBSUB SHARDCHANNELS; PUBSUB CHANNELS a b; PUBSUB NUMPAT x; PUBSUB X
    C: MULTI; PUBLISH news 7; PING; PUBSUB NUMSUB news; EXEC; PUBLISH news 8
    C: MULTI; SET k w; PUBLISH news 9; GET k; SPUBLISH news 10; EXEC; PUBLISH news 11
    C: MULTI; PUBLISH news discarded; DISCARD; MULTI; PUBLISH news aborted; NONSENSE; EXEC
    C: WATCH k; SET k x; MULTI; PUBLISH news conflict; EXEC
    C: COMMAND GETKEYS SPUBLISH news 1; COMMAND GETKEYS PUBLISH news 1
    A: UNSUBSCRIBE sport none; UNSUBSCRIBE; SUNSUBSCRIBE; PUNSUBSCRIBE; GET k
    B: RESET; GET k
    C: PUBLISH news 12; PUBSUB CHANNELS; PUBSUB NUMPAT
    C: ACL SETUSER u on nopass +@all &a* (+publish &b)
    A: AUTH u x; PUBLISH a1 m; PUBLISH b m; PUBLISH c m; SPUBLISH b m; SUBSCRIBE a1 b; PSUBSCRIBE a1*; SSUBSCRIBE c
    A: PUBSUB NUMSUB c; UNSUBSCRIBE c; MULTI; PUBLISH c m; EXEC; SSUBSCRIBE a1; PSUBSCRIBE a*
    C: ACL DRYRUN u PUBLISH c m; ACL DRYRUN u SSUBSCRIBE a1
";

#[test]
fn messages_in_resp2() {
    compare(MESSAGES);
}

#[test]
fn messages_in_resp3() {
    let hello = "CLIENT REPLY SKIP; HELLO 3";
    compare(&format!(
        "A: {hello}\nB: {hello}\nC: {hello}\n{MESSAGES}A: PUBLISH a2 self; CLIENT REPLY OFF; SUBSCRIBE a3; CLIENT REPLY ON"
    ));
}

#[test]
fn keyspace_notifications() {
    compare(
        r"
        A: PSUBSCRIBE __key*
        C: SET k silent; CONFIG SET notify-keyspace-events Q; CONFIG SET notify-keyspace-events AKE
        C: CONFIG GET notify-keyspace-events
        C: SET k 1; SET k 2 NX; SET k 3 EX 100; SET k 4 KEEPTTL; SETEX k 100 5; SETNX k 6; GETSET k 7
        C: INCR k; DECRBY k 2; INCRBYFLOAT k 1.5; APPEND k x; INCR k; SETRANGE k 1 y
        C: SETBIT b 1 1; SETBIT b 1 1; SETBIT b 1 0; BITFIELD b SET u8 0 7; BITFIELD b SET u8 0 7; BITFIELD b GET u8 0
        C: BITOP OR c b k; BITOP OR c none; BITOP OR c none
        C: EXPIRE k 100; EXPIRE k 100 NX; PERSIST k; PERSIST k; GETEX k EX 100; GETEX k PERSIST; GETEX k; EXPIRE k -1
        C: MSET z 1 a 2; MSETNX a 1 d 2; MSETNX d 1 e 2; GETDEL e; GETDEL e; GETEX d PXAT 1
        C: RENAME a r; RENAME r r; RENAMENX r z; COPY r s; COPY r s; COPY r s DB 2; MOVE r 3; DEL z none s z; UNLINK b
        C: SELECT 3; SET k v; MULTI; INCR k; APPEND k w; DEL k; EXEC; FLUSHALL; SELECT 0
        C: CONFIG SET notify-keyspace-events Egx; CONFIG GET notify-keyspace-events; SET k v; DEL k
        C: CONFIG SET notify-keyspace-events K$; CONFIG GET notify-keyspace-events; SET k v; DEL k
        C: CONFIG SET notify-keyspace-events A; SET k v
        C: CONFIG SET notify-keyspace-events nmEdg; CONFIG GET notify-keyspace-events
        C: SET n 1; SET n 2; INCR n2; MSET n 3 n3 3; RENAME n n4; HSET h f 1; HSET h g 2; MOVE h 1
        C: MULTI; DEL n2; SET n2 1; APPEND n2 x; COPY n2 n5; EXEC
        ",
    );
}

#[test]
fn keyspace_notifications_of_collections() {
    compare(
        "
        A: CONFIG SET notify-keyspace-events AKn; PSUBSCRIBE __key*
        C: HSET h a 1 b 2; HSETNX h a 2; HSETNX h c 3; HMSET h d 4; HINCRBY h a 1; HINCRBYFLOAT h a 0.5
        C: HDEL h x; HDEL h a; HDEL h b c d
        C: LPUSH l a b; RPUSH l c d e; LPUSHX none a; LINSERT l BEFORE a x; LSET l 0 y; LREM l 0 x; LTRIM l 0 3
        C: LPOP l; RPOP l; LMOVE l m LEFT RIGHT; RPOPLPUSH l m; LMPOP 1 m LEFT COUNT 5
        C: SADD s a b c; SADD s a; SREM s a; SMOVE s t b; SUNIONSTORE u s t; SINTERSTORE u s t; SPOP s
        C: ZADD z 1 a 2 b 3 c 4 d 5 e; ZADD z 1 a; ZINCRBY z 1 a; ZADD z INCR 1 a; ZREM z a; ZPOPMIN z; ZPOPMAX z
        C: ZUNIONSTORE y 1 z; ZRANGESTORE x z 0 0; ZREMRANGEBYRANK z 0 0; ZREMRANGEBYSCORE z 0 9; ZDIFFSTORE y 1 z
        C: PFADD p a; PFADD p a; PFMERGE q p; GEOADD g 1 1 a
        ",
    );
}

#[test]
fn client_tracking() {
    compare(
        "
        A: CLIENT REPLY SKIP; HELLO 3
        A: CLIENT CACHING yes; CLIENT TRACKING maybe; CLIENT TRACKING on PREFIX a; CLIENT TRACKING on REDIRECT 99999
        A: CLIENT TRACKING on REDIRECT x; CLIENT TRACKING on OPTIN OPTOUT; CLIENT TRACKING on BCAST OPTIN; CLIENT TRACKING on PREFIX
        A: CLIENT TRACKING on; CLIENT GETREDIR; CLIENT TRACKINGINFO; CLIENT CACHING yes; CLIENT CACHING no; CLIENT CACHING x
        A: CLIENT TRACKING on BCAST; GET a; MGET b c; HGET h f; INCR d
        C: SET a 1; SET a 2; DEL b; SET d 1; HSET h f v; SELECT 1; SET c 1; SELECT 0
        A: GET a
        A: SET a 3
        C: FLUSHALL
        A: CLIENT TRACKING on NOLOOP; MGET a b
        A: SET a own; MULTI; SET a again; EXEC
        C: SET b other
        A: CLIENT TRACKING off; CLIENT TRACKING on OPTIN; GET e; CLIENT CACHING yes; CLIENT TRACKINGINFO; GET f; GET g
        A: CLIENT CACHING yes; MULTI; PTTL i; GET j; EXEC; GET k; CLIENT TRACKING on OPTOUT
        C: MSET e 1 f 1 g 1; SET i 1; MSET j 1 k 1
        A: CLIENT TRACKING off; CLIENT TRACKING on OPTOUT; GET e; CLIENT CACHING no; GET f; GET g
        C: SET e 2; SET f 2; SET g 2
        A: CLIENT TRACKING off; CLIENT TRACKING on BCAST PREFIX p: PREFIX q: NOLOOP; CLIENT TRACKINGINFO
        A: CLIENT TRACKING on BCAST PREFIX p:1; CLIENT TRACKING on BCAST PREFIX xy PREFIX x; SET p:own 1
        C: MSET p:2 1 p:1 1 q:1 1 r:1 1
        B: SUBSCRIBE __redis__:invalidate
        A: RESET; CLIENT GETREDIR; CLIENT TRACKING on REDIRECT $B; CLIENT GETREDIR; GET m
        C: SET m 1; SET p:3 1
        C: FLUSHDB
        C: CONFIG SET tracking-table-max-keys 1; CONFIG GET tracking-table-max-keys
        ",
    );
}
