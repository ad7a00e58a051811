//! Clusters of two servers in this process that send clients about as a test says.

use std::net::{SocketAddr, TcpListener};
use std::sync::Mutex;

use clap::Parser;
use pinion_state::{SLOT_COUNT, Slot};

use super::{Clients, Next, Slots, Topology, Value};
use crate::load::fake::{Act, Request, serve_on};
use crate::load::mix::Choice;
use crate::load::{LoadError, Options, Report, run};

/// The first slot of the second node.
const HALF: u16 = 8192;

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    options: Options,
}

fn options(flags: &str) -> Options {
    Flags::parse_from(std::iter::once("load").chain(flags.split_whitespace())).options
}

/// One of two nodes, and what it has carried out.
struct Node {
    listener: TcpListener,
    carried_out: Mutex<Vec<Request>>,
}

impl Node {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        Self { listener, carried_out: Mutex::new(Vec::new()) }
    }

    fn port(&self) -> u16 {
        self.listener.local_addr().expect("it is bound").port()
    }

    fn requests(&self) -> Vec<Request> {
        self.carried_out.lock().expect("nobody panics").clone()
    }

    fn carry_out(&self, request: &Request) -> Act {
        self.carried_out.lock().expect("nobody panics").push(request.clone());
        Act::line("+OK")
    }
}

/// What any node says of the keys of a command, and of the slots when the second node owns those from `second` on.
fn told(request: &Request, nodes: &[Node; 2], second: u16) -> Option<Act> {
    let words: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
    let range = |first: u16, last: u16, port: u16| {
        format!("*3\r\n:{first}\r\n:{last}\r\n*3\r\n$0\r\n\r\n:{port}\r\n$1\r\nx\r\n")
    };
    match words.as_slice() {
        [b"COMMAND", b"GETKEYS", b"PING"] => Some(Act::line("-ERR The command has no key arguments")),
        [b"COMMAND", b"GETKEYS", _, key, ..] => {
            Some(Act::line(format!("*1\r\n${}\r\n{}", key.len(), String::from_utf8_lossy(key))))
        }
        [b"CLUSTER", b"SLOTS"] => {
            let mut ranges = vec![range(0, second - 1, nodes[0].port())];
            if second < SLOT_COUNT {
                ranges.push(range(second, SLOT_COUNT - 1, nodes[1].port()));
            }
            Some(Act::Say(format!("*{}\r\n{}", ranges.len(), ranges.concat()).into_bytes()))
        }
        _ => None,
    }
}

/// Loads the cluster through its first node. Both nodes answer with `act`, which is told which of them is asked.
fn load(
    flags: &str,
    nodes: &[Node; 2],
    act: impl Fn(usize, &Request) -> Act + Sync + Send,
) -> Result<Report, LoadError> {
    let act = &act;
    serve_on(
        &nodes[0].listener,
        move |request| act(0, request),
        |address| {
            let flags = format!("--address {address} --cluster {flags}");
            serve_on(&nodes[1].listener, move |request| act(1, request), |_| run(&options(&flags)))
        },
    )
}

fn slot(request: &Request) -> u16 {
    Slot::of(&request[1]).0
}

#[test]
fn every_request_goes_to_the_owner_of_its_key() {
    for flags in [
        "--requests 2000 --connections 3",
        "--requests 2000 --connections 3 --pipeline 7 --threads 2",
        "--rate 2000 --seconds 1 --connections 3",
        "--operation fill --connections 2 --pipeline 16 --keys 2000",
        "--requests 2000 --connections 1 --pipeline 4 --distribution zipfian --theta 3",
    ] {
        let nodes = [Node::new(), Node::new()];
        let report = load(flags, &nodes, |node, request| {
            told(request, &nodes, HALF).unwrap_or_else(|| nodes[node].carry_out(request))
        });
        let report = report.expect("it runs");
        assert_eq!((report.operations(), report.errors()), (2000, 0), "{flags}");
        assert_eq!(report.tally().redirections(), (0, 0), "{flags}");
        let (first, second) = (nodes[0].requests(), nodes[1].requests());
        assert_eq!(first.len() + second.len(), 2000, "{flags}");
        assert!(!first.is_empty() && first.iter().all(|request| slot(request) < HALF), "{flags}");
        assert!(!second.is_empty() && second.iter().all(|request| slot(request) >= HALF), "{flags}");
    }
}

#[test]
fn a_load_that_was_told_wrong_follows_and_asks_again() {
    for flags in ["--requests 2000", "--rate 2000 --seconds 1", "--mix rmw --requests 1000 --pipeline 4"] {
        let nodes = [Node::new(), Node::new()];
        let asked = Mutex::new(0);
        let report = load(&format!("{flags} --connections 4"), &nodes, |node, request| {
            // At first the first node claims everything.
            let mut asked = asked.lock().expect("nobody panics");
            let second = if *asked == 0 { SLOT_COUNT } else { HALF };
            if let Some(act) = told(request, &nodes, second) {
                *asked += u32::from(request[0] == b"CLUSTER");
                return act;
            }
            match slot(request) {
                slot @ HALF.. if node == 0 => Act::line(format!("-MOVED {slot} :{}", nodes[1].port())),
                _ => nodes[node].carry_out(request),
            }
        });
        let report = report.expect("it runs");
        let (moved, asking) = report.tally().redirections();
        assert_eq!((report.errors(), asking), (0, 0), "{flags}: {report}");
        assert!(moved > 0 && report.to_string().contains(&format!(" moved={moved} ")), "{flags}: {report}");
        assert!(*asked.lock().expect("nobody panics") >= 2, "{flags}: the slots are asked for again");
        assert!(nodes[1].requests().iter().all(|request| slot(request) >= HALF));
        let requests = if flags.contains("rmw") { 2 } else { 1 } * report.operations();
        assert_eq!((nodes[0].requests().len() + nodes[1].requests().len()) as u64, requests, "{flags}");
    }
}

#[test]
fn a_slot_that_moves_is_asked_for_with_leave() {
    let nodes = [Node::new(), Node::new()];
    let report = load("--mix get=1,rmw=1 --requests 1000 --connections 1", &nodes, |node, request| {
        if let Some(act) = told(request, &nodes, SLOT_COUNT) {
            return act;
        }
        let asking = || nodes[1].requests().last().is_some_and(|last| last[0] == b"ASKING");
        match (node, request[0].as_slice()) {
            (0, _) if slot(request) >= HALF => {
                Act::line(format!("-ASK {} 127.0.0.1:{}", slot(request), nodes[1].port()))
            }
            (1, b"ASKING") => nodes[1].carry_out(request),
            (1, _) if !asking() => Act::line("-ERR without leave"),
            _ => nodes[node].carry_out(request),
        }
    });
    let report = report.expect("it runs");
    assert_eq!((report.operations(), report.errors()), (1000, 0), "{report}");
    let (moved, asked) = report.tally().redirections();
    assert!(moved == 0 && asked > 300, "{report}");
}

#[test]
fn a_request_that_goes_in_a_circle_is_an_error() {
    let nodes = [Node::new(), Node::new()];
    let report = load("--requests 5 --connections 1", &nodes, |node, request| {
        told(request, &nodes, HALF)
            .unwrap_or_else(|| Act::line(format!("-MOVED {} :{}", slot(request), nodes[1 - node].port())))
    });
    let report = report.expect("it ends");
    assert_eq!((report.operations(), report.errors()), (0, 5));
    assert!(report.to_string().contains("errors_MOVED=5"), "{report}");
}

#[test]
fn keys_within_arguments_and_commands_without_keys_are_routed() {
    let nodes = [Node::new(), Node::new()];
    let mut flags = options("--cluster --requests 1000 --connections 2");
    flags.command = vec!["GET {a}__key__".into(), "SET b:__key__ __value__".into(), "PING".into()];
    flags.address = format!("127.0.0.1:{}", nodes[0].port());
    let nodes = &nodes;
    let act = |node: usize| {
        move |request: &Request| told(request, nodes, HALF).unwrap_or_else(|| nodes[node].carry_out(request))
    };
    let report = serve_on(&nodes[0].listener, act(0), |_| {
        serve_on(&nodes[1].listener, act(1), |_| run(&flags).map(|report| report.operations()))
    });
    assert_eq!(report.map_err(|e| e.to_string()), Ok(1000));
    for (node, requests) in [nodes[0].requests(), nodes[1].requests()].iter().enumerate() {
        assert!(
            requests.iter().any(|request| request[0] == b"PING"),
            "node {node} gets some of those without keys"
        );
        assert!(requests.iter().filter(|r| r.len() > 1).all(|r| usize::from(slot(r) >= HALF) == node));
    }
}

#[test]
fn what_is_no_cluster_is_refused_with_a_remedy() {
    let cases = [
        ("-ERR This instance has cluster support disabled", "leave --cluster out"),
        ("*0", "no node owns a slot"),
        ("+what", "no list of slots"),
        ("*1\r\n*1\r\n:5", "no range of slots"),
    ];
    for (answer, expected) in cases {
        let nodes = [Node::new(), Node::new()];
        let error = load("--requests 5", &nodes, |_, _| Act::line(answer)).expect_err(answer).to_string();
        assert!(error.contains(expected), "{answer}: {error}");
    }
}

#[test]
fn a_scan_asks_each_owner_for_its_keys_and_is_one_operation() {
    for flags in ["--requests 200 --pipeline 4", "--rate 200 --seconds 1"] {
        let nodes = [Node::new(), Node::new()];
        let report = load(&format!("--mix scan --connections 2 {flags}"), &nodes, |node, request| {
            told(request, &nodes, HALF).unwrap_or_else(|| nodes[node].carry_out(request))
        });
        let report = report.expect("it runs");
        assert_eq!((report.operations(), report.errors()), (200, 0), "{flags}");
        let (first, second) = (nodes[0].requests(), nodes[1].requests());
        // Of 1 to 100 keys each; five standard deviations are about 2,050.
        let keys = first.len() + second.len();
        assert!((8_050..12_150).contains(&keys), "{flags}: {keys}");
        assert!(first.iter().all(|request| slot(request) < HALF && request.len() == 2), "{flags}");
        assert!(second.iter().all(|request| slot(request) >= HALF && request.len() == 2), "{flags}");
    }
    let nodes = [Node::new(), Node::new()];
    let report = load("--mix scan --requests 100 --connections 1", &nodes, |node, request| {
        let answer = if node == 0 { "+OK" } else { "-LOADING wait" };
        told(request, &nodes, HALF).unwrap_or_else(|| Act::line(answer))
    });
    let report = report.expect("it runs");
    assert_eq!(report.operations() + report.errors(), 100, "each scan counts once: {report}");
    assert!(report.errors() > 90, "{report}");
}

/// A client that waits for each key in turn would make a scan of a hundred keys as slow as a hundred reads.
#[test]
fn the_keys_of_a_scan_are_sent_at_once_and_by_one_client() {
    let nodes = [Node::new(), Node::new()];
    let act = |request: &Request| told(request, &nodes, SLOT_COUNT).expect("only questions are asked");
    let topology = serve_on(&nodes[0].listener, act, |address| {
        Topology::ask(&options(&format!("--address {address} --cluster --mix scan")))
    });
    let topology = topology.expect("it answers");
    let (wrong, _refreshes) = std::sync::mpsc::channel();
    let mut clients = Clients::new(&topology, wrong, 2, 1, None);
    for client in [0, 1] {
        clients.connected(client, 0);
        clients.rests(client);
    }
    let scan = Choice { scanned: 30, ..Choice::default() };
    let mut keys =
        [1, 2, 3].into_iter().flat_map(|number| (0..30).map(move |place| scan.part(number, place)));
    for client in [0, 1] {
        assert_eq!(clients.next(client, || keys.next()), Next::Send(client));
        let sent: Vec<u32> = clients.batch(client).map(|choice| choice.scan).collect();
        assert_eq!(sent, [client as u32 + 1; 30]);
    }
    assert_eq!(keys.count(), 30, "nobody has begun the third");
}

/// With `--near`, what one thread sends goes to one node.
#[test]
fn a_thread_loads_the_node_at_its_place() {
    let nodes = [Node::new(), Node::new()];
    let act = |request: &Request| told(request, &nodes, HALF).expect("only questions are asked");
    let topology = serve_on(&nodes[0].listener, act, |address| {
        Topology::ask(&options(&format!("--address {address} --cluster")))
    });
    let topology = topology.expect("it answers");
    for thread in 0..4 {
        let (wrong, _refreshes) = std::sync::mpsc::channel();
        let mut clients = Clients::new(&topology, wrong, 1, 100, Some(thread));
        let node = thread % 2;
        assert_eq!(clients.wanted(), node..node + 1);
        clients.connected(0, node);
        clients.rests(0);
        let mut keys = (0..).map(|key| Choice { key, ..Choice::default() });
        assert_eq!(clients.next(0, || keys.next()), Next::Send(0));
        let sent: Vec<Choice> = clients.batch(0).collect();
        assert_eq!(sent.len(), 100);
        assert!(sent.iter().all(|choice| clients.owner(0, *choice) == node), "thread {thread}");
    }
}

#[test]
fn slots_are_read_with_their_hosts() {
    let text = "*2\r\n*3\r\n:0\r\n:99\r\n*2\r\n$9\r\n127.0.0.2\r\n:7000\r\n*3\r\n:100\r\n:16383\r\n*2\r\n_\r\n:7001\r\n";
    let answer = Value::read(&mut text.as_bytes()).expect("it is sound");
    let slots = Slots::read(&answer, "127.0.0.9:1".parse().expect("an address")).expect("it is sound");
    let expected: [SocketAddr; 2] =
        ["127.0.0.2:7000", "127.0.0.9:7001"].map(|text| text.parse().expect("an address"));
    assert_eq!(slots.nodes, expected);
    assert_eq!((slots.owners[99], slots.owners[100], slots.owners[16383]), (0, 1, 1));
}
