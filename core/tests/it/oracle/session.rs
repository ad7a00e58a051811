//! What is answered without any group: errors and local commands, of one connection held in memory.

use pinion_command::acl::Users;
use pinion_command::{Action, Client, CommandId, Server, Verdict, answer, resolve};
use pinion_protocol::resp::{Arguments, Encoder, Limits, Next, Parser, Protocol};
use pinion_testkit::fuzz::Rounds;
use pinion_testkit::seeds;

use super::compare::{checks_types_first, differs_by_design, shown};
use super::generate::Generator;
use super::process;
use super::reference::Reference;
use super::wire::{Connection, Peer, Value, request};

/// A server as the oracle is configured.
struct Plain {
    users: Users,
}

impl Server for Plain {
    fn users(&self) -> &Users {
        &self.users
    }

    fn time_us(&self) -> u64 {
        0
    }

    fn databases(&self) -> u16 {
        16
    }

    fn set(&self, _: &[(&str, &str)], _: Option<&[u8]>) -> Result<(), String> {
        Err("nothing changes here".to_owned())
    }

    fn settings(&self, each: &mut dyn FnMut(&str, &str)) {
        each("appendonly", "no");
        each("save", "");
    }
}

/// What a session said to a request.
pub(super) enum Said {
    /// The reply.
    Reply,
    /// Nothing: the connection is closed without a word.
    Hung,
    /// Nothing: an owner would answer, to this command.
    Owner(CommandId),
    /// Nothing: it depends on a key which of these is answered.
    Judged(Verdict),
}

pub(super) struct Session {
    parser: Parser,
    arguments: Arguments,
    server: Plain,
    client: Client,
    pub(super) out: Vec<u8>,
}

impl Session {
    pub(super) fn new(password: Option<&'static str>) -> Session {
        let server = Plain { users: Users::new(password.map(str::as_bytes)) };
        let client = Client::new(1, &server.users);
        Session { parser: Parser::new(), arguments: Arguments::new(), server, client, out: Vec::new() }
    }

    /// Runs the whole stream; what was said, request by request, and whether the connection is closed.
    pub(super) fn run(&mut self, bytes: &[u8]) -> (Vec<Said>, bool) {
        let (mut said, mut start) = (Vec::new(), 0);
        loop {
            let limits =
                Limits { authenticated: self.client.identity.is_authenticated(), ..Limits::default() };
            let (request, consumed) = match self.parser.next(&bytes[start..], &mut self.arguments, &limits) {
                Next::Request { request, consumed } => (request, consumed),
                Next::Incomplete { .. } => return (said, false),
                Next::Broken { error } => {
                    Encoder::new(&mut self.out, self.client.protocol).protocol_error(error);
                    said.push(Said::Reply);
                    return (said, true);
                }
            };
            start += consumed;
            match resolve(request, &self.client.identity) {
                Ok((_, Action::Local(local))) => {
                    let done = answer(local, &request, &mut self.client, &self.server, &mut self.out);
                    said.push(Said::Reply);
                    if done == pinion_command::Done::Close {
                        return (said, true);
                    }
                }
                Ok((_, Action::Judge { verdict, .. })) => said.push(Said::Judged(*verdict)),
                Ok((id, _)) => said.push(Said::Owner(id)),
                Err(error) => {
                    error.encode(&mut Encoder::new(&mut self.out, self.client.protocol));
                    if error.closes() {
                        said.push(Said::Hung);
                        return (said, true);
                    }
                    said.push(Said::Reply);
                }
            }
        }
    }
}

/// Errors that depend on rows: a command without one of its own may still meet these at the oracle.
const ROW_ERRORS: &[&str] = &[
    "ERR One or more scores",
    "WRONGTYPE Operation against a key holding the wrong kind of value",
    "ERR value is not an integer or out of range",
    "ERR value is not a valid float",
    "ERR no such key",
    "ERR index out of range",
    // MOVE and COPY find these when they know the selected database.
    "ERR DB index is out of range",
    "ERR value is out of range, value must between",
    "ERR source and destination objects are the same",
    "ERR hash value is not ",
    "ERR The specified keys must contain string values",
    "ERR DEBUG command not allowed",
    "ERR Bad data format",
    "WRONGTYPE Key is not a valid HyperLogLog string value.",
    "INVALIDOBJ Corrupted HLL object detected",
    "ERR The specified key does not exist",
    "ERR HLL encoding is not sparse",
    "ERR Unknown PFDEBUG subcommand",
    "BUSYKEY Target key name already exists.",
    "ERR increment would produce NaN or Infinity",
    "ERR increment or decrement would overflow",
    "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
    "ERR invalid expire time in ",
];

fn is_row_error(value: &Value) -> bool {
    matches!(value, Value::Error(text) if ROW_ERRORS.iter().any(|known| text.starts_with(known)))
}

#[test]
fn local_replies_and_errors_are_those_of_the_oracle() {
    let Some(redis) = process::Server::redis(&[]) else { return };
    let (seed, count) = (seeds::seed(1), seeds::size("PINION_ORACLE_COMMANDS", 20_000));
    let mut generator = Generator::new(seed);
    let (mut oracle, mut session) =
        (Connection::open(redis.address).expect("it answers"), Session::new(None));
    let (mut compared, mut left_to_owners) = (0, 0);
    for number in 0..count {
        if number % 1000 == 0 {
            let version = if generator.below(2) == 0 { "2" } else { "3" };
            let hello = [b"hello".to_vec(), version.as_bytes().to_vec()];
            oracle.ask(&hello);
            let (_, closed) = session.run(&request(&hello));
            assert!(!closed && session.client.protocol >= Protocol::Resp2);
        }
        let command = generator.command();
        if differs_by_design(&command) || Reference::Redis7.differs(&command) {
            continue;
        }
        session.out.clear();
        let (said, closed) = session.run(&request(&command));
        assert!(!closed, "{}", shown(&command));
        let expected = Reference::Redis7.comparable(&command, oracle.ask(&command));
        match said.as_slice() {
            [Said::Reply] => {
                let got = Value::read(&mut session.out.as_slice()).expect("there is a reply");
                if checks_types_first(&expected) && matches!(got, Value::Error(_)) {
                    continue;
                }
                assert_eq!(
                    Reference::Redis7.comparable(&command, got),
                    expected,
                    "seed {seed} command {number}: {}",
                    shown(&command)
                );
                compared += 1;
            }
            [Said::Judged(verdict)] => {
                let answers = [true, false].map(|is_there| {
                    let mut out = Vec::new();
                    verdict.encode(is_there, &mut Encoder::new(&mut out, session.client.protocol));
                    Value::read(&mut out.as_slice()).expect("there is a reply")
                });
                let is_wrong_type = matches!(&expected, Value::Error(text) if text.starts_with("WRONGTYPE"));
                let is_possible = is_wrong_type || answers.contains(&expected);
                assert!(is_possible, "{}: {expected:?}, not {answers:?}", shown(&command));
            }
            [Said::Owner(id)] => {
                // What has no key is refused where the answer is made.
                let error = matches!(expected, Value::Error(_)) && id.spec().keys.is_some();
                // COPY with DB parses its options when it knows the selected database.
                let is_parsed_later =
                    id.spec().name == "copy" && expected == Value::Error("ERR syntax error".into());
                // The operations of these families report invalid arguments too. The differential test covers them.
                let is_parsed_later =
                    is_parsed_later || ["sorted-set", "geo", "stream"].contains(&id.spec().group);
                assert!(
                    !error || is_parsed_later || is_row_error(&expected),
                    "{}: {expected:?} after {id:?}",
                    shown(&command)
                );
                left_to_owners += 1;
            }
            _ => panic!("one request, one reply: {}", shown(&command)),
        }
    }
    println!("{compared} compared, {left_to_owners} left to owners");
    assert!(compared > count / 10 && left_to_owners > count / 10);
}

/// Streams of requests that no owner sees, some broken.
fn stream(generator: &mut Generator) -> Vec<u8> {
    const PARTS: &[&[u8]] = &[
        b"*1\r\n$4\r\nPING\r\n",
        b"*2\r\n$4\r\nECHO\r\n$5\r\nab\r\nc\r\n",
        b"PING 'a b' \r\n",
        b"ECHO \"\\x41\\n'\"\r\n",
        b"\r\n*0\r\n*-3\r\n",
        b"*2\r\n$4\r\nECHO\r\n$12\r\n0123456789ab\r\n",
        b"*3\r\n$4\r\nAUTH\r\n$1\r\na\r\n$6\r\nsecret\r\n",
        b"*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n",
        b"CLIENT GETNAME\nCLIENT SETNAME me\n",
        b"QUIT\r\n",
        b"HELLO 3 AUTH default secret\r\nRESET\r\n",
        b"*11\r\n$4\r\nECHO\r\n$1\r\n1\r\n$1\r\n2\r\n$1\r\n3\r\n$1\r\n4\r\n$1\r\n5\r\n$1\r\n6\r\n$1\r\n7\r\n$1\r\n8\r\n$1\r\n9\r\n$1\r\n0\r\n",
        b"*1\r\n$16385\r\n",
        b"POST / HTTP/1.1\r\n",
    ];
    const MARKS: &[u8] = b"\r\n$*-019 \"'x\0\xff";
    let mut bytes = Vec::new();
    for _ in 0..1 + generator.below(5) {
        // The last two break nearly everything: they are rare.
        let rare = if generator.below(8) == 0 { 0 } else { 5 };
        bytes.extend_from_slice(PARTS[generator.below(PARTS.len() - rare)]);
    }
    for _ in 0..generator.below(3) {
        let (at, mark) = (generator.below(bytes.len()), MARKS[generator.below(MARKS.len())]);
        match generator.below(3) {
            0 => bytes[at] = mark,
            1 => bytes.insert(at, mark),
            _ => drop(bytes.remove(at)),
        }
        if bytes.is_empty() {
            bytes.push(mark);
        }
    }
    bytes
}

/// Numbers of connections are the only thing in these replies that differs.
fn without_ids(bytes: &[u8]) -> Vec<u8> {
    let mark = b"$2\r\nid\r\n:";
    let mut out = Vec::new();
    let mut rest = bytes;
    while let Some(at) = rest.windows(mark.len()).position(|window| window == mark) {
        out.extend_from_slice(&rest[..at + mark.len()]);
        rest = &rest[at + mark.len()..];
        rest = &rest[rest.iter().position(|byte| *byte == b'\r').expect("a number has an end")..];
    }
    out.extend_from_slice(rest);
    out
}

/// At least so many streams, and for `PINION_FUZZ_SECONDS` if that is longer.
#[test]
fn fuzzed_streams_end_as_they_do_at_the_oracle() {
    let Some(open) = process::Server::redis(&[]) else { return };
    let Some(locked) = process::Server::redis(&["--requirepass", "secret"]) else { return };
    let (mut number, mut errors, mut skipped) = (0, 0, 0);
    for mut rng in &mut Rounds::new("fuzzed_streams", seeds::size("PINION_ORACLE_STREAMS", 2_000)) {
        number += 1;
        let bytes = stream(&mut Generator::new(rng.u64(..)));
        let (server, password) = if rng.bool() { (&open, None) } else { (&locked, Some("secret")) };
        let mut session = Session::new(password);
        let (said, _) = session.run(&bytes);
        if said.iter().any(|said| matches!(said, Said::Owner(_) | Said::Judged(_))) {
            skipped += 1;
            continue;
        }
        let expected = Connection::open(server.address).expect("it answers").exchange(&bytes);
        if matches!(said.last(), Some(Said::Hung)) {
            // The oracle also forgets replies that it has not sent.
            assert!(expected.is_empty() || session.out.starts_with(&expected), "{}", bytes.escape_ascii());
            continue;
        }
        errors += u64::from(expected.windows(14).any(|window| window == b"Protocol error"));
        assert_eq!(
            without_ids(&session.out).escape_ascii().to_string(),
            without_ids(&expected).escape_ascii().to_string().replace(r"$6\r\n7.0.15", r"$5\r\n7.2.4"),
            "{}",
            bytes.escape_ascii()
        );
    }
    println!("{number} streams, {errors} with protocol errors, {skipped} skipped");
    assert!(errors > number / 20 && skipped < number / 10);
}
